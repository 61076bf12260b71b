//! A model of one block of a layered chunk (docs/internals/layers.md). Follows `node/core/src/layers/`, with the real
//! table. The primary may crash after any write, and a replica that was left behind at any moment may be salvaged.

use crate::explore::{ModelReport, check};
use ashlar_types::layers::{LayerMerge, LayerTable};
use stateright::{HasDiscoveries, Model, Property};
use std::time::Duration;

const SALVAGED_IN_MERGE: &str = "a replica is salvaged with layers that were merged since";
/// Snapshots and reverts.
const NAMES: usize = 2;
/// Writes and trims. Each write has its number as its value; a trim has 0.
const WRITES: u8 = 3;

/// A rule of layers, to be taken out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LayerRule {
    /// A trim sets the mask before it removes the data.
    MaskFirst,
    /// A merge writes the parent before it changes the child.
    CopyFirst,
    /// It clears the child's mask before it removes its data.
    UnmaskFirst,
    /// Writes wait for a step of a merge.
    Lock,
    /// A read begins again when the table has changed.
    RestartReads,
    /// A replica is read by its own table.
    OwnTable,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct LayeredBlock {
    table: LayerTable,
    /// By lane: its data, 0 for a hole, and its bit of the mask.
    lanes: [(u8, bool); NAMES + 1],
    /// What the head may read as, a bit for each value.
    allowed: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum LaneWrite {
    Data(u8, u8),
    Mask(u8, bool),
    Trimmed,
    Emptied(LayerMerge),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct LayerState {
    block: LayeredBlock,
    stale: Option<LayeredBlock>,
    /// Whether its table was another one.
    salvaged: Option<bool>,
    /// The value of each snapshot.
    frozen: Vec<u8>,
    writes: u8,
    job: Vec<LaneWrite>,
    emptied: Option<LayerMerge>,
    /// Its lane, whether it is at the mask, and the values that it may return.
    read: Option<(u8, bool, u8)>,
    has_misread: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LayerAction {
    Write,
    Trim,
    Freeze,
    Revert(u64),
    Delete(u64),
    Merge,
    Step,
    Read,
    Crash,
    FallBehind,
    Salvage,
}

impl LayeredBlock {
    fn value(&self, lane: u8) -> u8 {
        match self.lanes[usize::from(lane)] {
            (0, false) => self.table.parent(lane).map_or(0, |parent| self.value(parent)),
            (data, _) => data,
        }
    }
}

impl LayerState {
    fn step(&mut self, write: LaneWrite) {
        match write {
            LaneWrite::Data(lane, data) => self.block.lanes[usize::from(lane)].0 = data,
            LaneWrite::Mask(lane, is_set) => self.block.lanes[usize::from(lane)].1 = is_set,
            LaneWrite::Trimmed => self.block.allowed = 1,
            LaneWrite::Emptied(merge) => self.emptied = Some(merge),
        }
    }

    fn continue_read(&mut self) {
        let (lane, is_at_mask, allowed) =
            self.read.take().unwrap_or((self.block.table.head(), false, self.block.allowed));
        match (is_at_mask, self.block.lanes[usize::from(lane)], self.block.table.parent(lane)) {
            (false, (0, _), _) => self.read = Some((lane, true, allowed)),
            (false, (data, _), _) => self.has_misread = allowed & 1 << data == 0,
            (true, (_, false), Some(parent)) => self.read = Some((parent, false, allowed)),
            (true, ..) => self.has_misread = allowed & 1 == 0,
        }
    }

    fn freeze(&mut self, parent: u8) -> Option<()> {
        self.frozen.push(self.block.value(self.block.table.head()));
        self.block.table = self.block.table.frozen(self.frozen.len() as u64, Some(parent))?;
        self.block.allowed = 1 << self.block.value(parent);
        (self.frozen.len() <= NAMES).then_some(())
    }
}

#[derive(Debug)]
struct LayerModel {
    without: Option<LayerRule>,
}

impl LayerModel {
    fn in_order(&self, rule: LayerRule, first: &[LaneWrite], then: &[LaneWrite]) -> Vec<LaneWrite> {
        if self.without == Some(rule) { [then, first] } else { [first, then] }.concat()
    }

    fn merge(&self, block: &LayeredBlock, merge: LayerMerge) -> Vec<LaneWrite> {
        use LaneWrite::{Data, Emptied, Mask};
        let (data, is_masked) = block.lanes[usize::from(merge.from)];
        let mask = merge
            .into
            .filter(|_| is_masked)
            .map(|it| [Mask(it, block.table.parent(it).is_some()), Data(it, 0)]);
        let copy = merge.into.filter(|_| data > 0).map(|parent| Data(parent, data));
        let mask = self.in_order(
            LayerRule::CopyFirst,
            mask.as_slice().as_flattened(),
            &[Mask(merge.from, false)],
        );
        let data = self.in_order(LayerRule::CopyFirst, copy.as_slice(), &[Data(merge.from, 0)]);
        [self.in_order(LayerRule::UnmaskFirst, &mask, &data), vec![Emptied(merge)]].concat()
    }
}

impl Model for LayerModel {
    type State = LayerState;
    type Action = LayerAction;

    fn init_states(&self) -> Vec<LayerState> {
        let block = LayerTable::read(&[], false).map(|table| LayeredBlock {
            table,
            lanes: Default::default(),
            allowed: 1,
        });
        let (stale, salvaged, frozen, writes, job, emptied, read, has_misread) = Default::default();
        Vec::from_iter(block.map(|block| LayerState {
            block,
            stale,
            salvaged,
            frozen,
            writes,
            job,
            emptied,
            read,
            has_misread,
        }))
    }

    fn actions(&self, state: &LayerState, actions: &mut Vec<LayerAction>) {
        use LayerAction::{
            Crash, Delete, FallBehind, Freeze, Merge, Read, Revert, Salvage, Step, Trim, Write,
        };
        let may_write = state.writes < WRITES
            && (state.job.is_empty() || self.without == Some(LayerRule::Lock));
        actions.extend([Crash, if state.stale.is_some() { Salvage } else { Read }]);
        actions.extend(
            (state.stale.is_none() && state.salvaged.is_none() && state.read.is_none())
                .then_some(FallBehind),
        );
        actions.extend(may_write.then_some(Write));
        if !state.job.is_empty() {
            return actions.push(Step);
        }
        actions.extend([Freeze, Merge].into_iter().chain(may_write.then_some(Trim)));
        actions.extend((1..=NAMES as u64).flat_map(|name| [Revert(name), Delete(name)]));
    }

    fn next_state(&self, state: &LayerState, action: LayerAction) -> Option<LayerState> {
        let (mut next, table) = (state.clone(), &state.block.table);
        let lane = state
            .emptied
            .filter(|it| it.from == table.head())
            .and_then(|it| it.into)
            .unwrap_or(table.head());
        next.writes += u8::from(matches!(action, LayerAction::Write | LayerAction::Trim));
        match action {
            LayerAction::Write => {
                (next.block.lanes[usize::from(lane)].0, next.block.allowed) =
                    (next.writes, 1 << next.writes)
            }
            LayerAction::Trim => {
                let mask = LaneWrite::Mask(lane, table.parent(lane).is_some());
                next.job =
                    self.in_order(LayerRule::MaskFirst, &[mask], &[LaneWrite::Data(lane, 0)]);
                next.job.push(LaneWrite::Trimmed);
                next.block.allowed |= 1;
            }
            LayerAction::Freeze => next.freeze(table.head())?,
            LayerAction::Revert(name) => next.freeze(table.named(name)?)?,
            LayerAction::Delete(name) => next.block.table = table.keeping(|other| other != name),
            LayerAction::Merge => match state.emptied {
                Some(merge) => next.block.table = table.merged(merge),
                None => next.job = self.merge(&state.block, table.next_merge()?),
            },
            LayerAction::Step => {
                let write = next.job.remove(0);
                next.step(write);
            }
            LayerAction::Read => next.continue_read(),
            LayerAction::FallBehind => next.stale = Some(state.block.clone()),
            LayerAction::Crash => (next.job, next.emptied, next.read) = Default::default(),
            LayerAction::Salvage => {
                (next.block, next.job, next.emptied) = (next.stale.take()?, Vec::new(), None);
                next.salvaged =
                    Some(next.block.table.next_merge().is_some() && table.next_merge().is_none());
                if self.without == Some(LayerRule::OwnTable) {
                    next.block.table = table.clone();
                }
            }
        }
        next.emptied.take_if(|merge| Some(*merge) != next.block.table.next_merge());
        next.read.take_if(|_| {
            next.block.table != *table && self.without != Some(LayerRule::RestartReads)
        });
        next.read.iter_mut().for_each(|(.., allowed)| *allowed |= next.block.allowed);
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(
                "a snapshot never changes",
                |_, LayerState { block, frozen, .. }: &LayerState| {
                    (1..).zip(frozen).all(|(name, value)| {
                        block.table.named(name).is_none_or(|lane| block.value(lane) == *value)
                    })
                },
            ),
            Property::always(
                "the head has the last write",
                |_, LayerState { block, .. }: &LayerState| {
                    block.allowed & 1 << block.value(block.table.head()) != 0
                },
            ),
            Property::always(
                "a read returns what the head had meanwhile",
                |_, state: &LayerState| !state.has_misread,
            ),
            Property::sometimes(SALVAGED_IN_MERGE, |_, state: &LayerState| {
                state.salvaged == Some(true)
            }),
        ]
    }
}

/// Explores all states of a layered block, with all its rules or without one.
#[must_use]
pub fn explore_layers(without: Option<LayerRule>, at_most: Duration) -> ModelReport {
    check(
        LayerModel { without },
        ("layers", vec![SALVAGED_IN_MERGE]),
        at_most,
        HasDiscoveries::AnyFailures,
    )
}
