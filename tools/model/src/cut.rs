//! A model of a snapshot's cut (design.md section 14). Follows `node/core/src/machine/cuts.rs` and
//! `client/core/src/cut.rs`.
//!
//! A client writes a log to one chunk and then, once that is acknowledged, a page to another. Of each chunk, the model
//! has the one replica that the worker reaches. The others confirm at once, which is the worst case. Every message may
//! take any time, and a hold may time out at any moment.

use crate::explore::{ModelReport, check};
use stateright::{HasDiscoveries, Model, Property};
use std::time::Duration;

/// The snapshot has every write acknowledged before T, and none submitted after it.
pub const POWER_CUT: &str = "a proven cut equals a power cut";
/// What an application relies on.
pub const LOG_BEFORE_PAGE: &str = "a proven cut has no page without its log";
const PROVEN_UNDER_LOAD: &str = "a cut is proven while a write is held";

/// Writes of the client, to the log and the page in turn.
const WRITES: u8 = 4;

/// A rule of the cut, to be taken out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CutRule {
    /// A held replica confirms nothing beyond its view.
    Hold,
    /// Only views count whose hold was intact.
    Intact,
    /// Only views count that were answered before T.
    InTime,
    /// The map, read after T, must have the view's epoch.
    Proof,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct HeldChunk {
    /// Numbers of writes.
    submitted: u8,
    acknowledged: u8,
    /// The replica's position, and how far it has confirmed.
    last: u8,
    confirmed: u8,
    /// The control plane has committed the next epoch, with or without this replica.
    next_epoch: Option<bool>,
    has_adopted: bool,
    /// Position and epoch.
    view: Option<(u8, bool)>,
    is_held: bool,
    is_answered: bool,
    /// The answer to the release.
    is_intact: Option<bool>,
    /// Writes that were acknowledged and submitted at T.
    at_cut: (u8, u8),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct CutState {
    chunks: [HeldChunk; 2],
    is_after_cut: bool,
    is_proven: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CutAction {
    Submit(usize),
    Mirror(usize),
    Confirm(usize),
    Acknowledge(usize),
    Reconfigure {
        chunk: usize,
        keeps_replica: bool,
    },
    /// The replica adopts an election, or else a change of other replicas.
    Adopt(usize),
    Follow(usize),
    Hold(usize),
    TimeOut(usize),
    Answer(usize),
    Cut,
    Release(usize),
    Judge,
}

#[derive(Debug)]
struct CutModel {
    without: Option<CutRule>,
}

impl CutModel {
    fn has(&self, rule: CutRule) -> bool {
        self.without != Some(rule)
    }

    fn step(&self, chunk: &mut HeldChunk, is_after_cut: bool, action: CutAction) {
        let is_removed = chunk.next_epoch == Some(false);
        let bound = chunk
            .view
            .filter(|(_, epoch)| *epoch == chunk.has_adopted)
            .map(|(position, _)| position);
        match action {
            CutAction::Mirror(_) if !is_removed => chunk.last = chunk.submitted,
            CutAction::Confirm(_) => {
                chunk.confirmed = bound
                    .filter(|_| chunk.is_held && self.has(CutRule::Hold))
                    .unwrap_or(chunk.last);
            }
            CutAction::Acknowledge(_) => {
                chunk.acknowledged = if is_removed { chunk.submitted } else { chunk.confirmed };
            }
            CutAction::Reconfigure { keeps_replica, .. } => {
                _ = chunk.next_epoch.get_or_insert(keeps_replica)
            }
            CutAction::Adopt(_) => chunk.has_adopted = chunk.next_epoch == Some(true),
            CutAction::Follow(_) if chunk.next_epoch == Some(true) && !chunk.has_adopted => {
                chunk.has_adopted = true;
                chunk.view = chunk.view.map(|(position, _)| (position, true));
            }
            CutAction::Hold(_) if chunk.view.is_none() => {
                (chunk.view, chunk.is_held) = (Some((chunk.last, chunk.has_adopted)), true);
            }
            CutAction::TimeOut(_) => chunk.is_held = false,
            CutAction::Answer(_) if !is_after_cut || !self.has(CutRule::InTime) => {
                chunk.is_answered = chunk.view.is_some();
            }
            CutAction::Release(_) if is_after_cut && chunk.view.is_some() => {
                chunk
                    .is_intact
                    .get_or_insert(bound.is_some_and(|view| chunk.is_held || chunk.last == view));
                chunk.is_held = false;
            }
            _impossible => {}
        }
    }

    fn is_proven(&self, chunk: &HeldChunk) -> bool {
        let is_mapped = chunk.view.is_some_and(|(_, epoch)| epoch == chunk.next_epoch.is_some());
        chunk.is_answered
            && chunk.is_intact.is_some_and(|is_intact| is_intact || !self.has(CutRule::Intact))
            && (is_mapped || !self.has(CutRule::Proof))
    }
}

impl CutState {
    /// The positions of the views of a proven cut.
    fn snapshot(&self) -> Option<[u8; 2]> {
        let [log, page] = self.chunks.map(|chunk| chunk.view.filter(|_| self.is_proven));
        Some([log?.0, page?.0])
    }
}

impl Model for CutModel {
    type State = CutState;
    type Action = CutAction;

    fn init_states(&self) -> Vec<CutState> {
        vec![CutState::default()]
    }

    fn actions(&self, state: &CutState, actions: &mut Vec<CutAction>) {
        use CutAction::{
            Acknowledge, Adopt, Answer, Confirm, Follow, Hold, Mirror, Release, Submit, TimeOut,
        };
        if state.is_proven {
            return;
        }
        for chunk in 0..2 {
            actions.extend(
                [Mirror, Confirm, Acknowledge, Adopt, Follow, Hold, TimeOut, Answer, Release]
                    .map(|act| act(chunk)),
            );
            actions.extend(
                [true, false].map(|keeps_replica| CutAction::Reconfigure { chunk, keeps_replica }),
            );
        }
        let written: u8 = state.chunks.iter().map(|chunk| chunk.submitted).sum();
        if written < WRITES
            && state.chunks.iter().all(|chunk| chunk.acknowledged == chunk.submitted)
        {
            actions.push(Submit(usize::from(written % 2)));
        }
        actions.push(if state.is_after_cut { CutAction::Judge } else { CutAction::Cut });
    }

    fn next_state(&self, state: &CutState, action: CutAction) -> Option<CutState> {
        let mut next = *state;
        match action {
            CutAction::Submit(chunk) => next.chunks[chunk].submitted += 1,
            CutAction::Cut => {
                next.is_after_cut = true;
                next.chunks
                    .iter_mut()
                    .for_each(|chunk| chunk.at_cut = (chunk.acknowledged, chunk.submitted));
            }
            CutAction::Judge => {
                next.is_proven = state.chunks.iter().all(|chunk| self.is_proven(chunk))
            }
            CutAction::Mirror(chunk)
            | CutAction::Confirm(chunk)
            | CutAction::Acknowledge(chunk)
            | CutAction::Reconfigure { chunk, .. }
            | CutAction::Adopt(chunk)
            | CutAction::Follow(chunk)
            | CutAction::Hold(chunk)
            | CutAction::TimeOut(chunk)
            | CutAction::Answer(chunk)
            | CutAction::Release(chunk) => {
                self.step(&mut next.chunks[chunk], state.is_after_cut, action)
            }
        }
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(POWER_CUT, |_, state: &CutState| {
                let mut views = state.snapshot().into_iter().flatten().zip(&state.chunks);
                views.all(|(view, chunk)| (chunk.at_cut.0..=chunk.at_cut.1).contains(&view))
            }),
            Property::always(LOG_BEFORE_PAGE, |_, state: &CutState| {
                state.snapshot().is_none_or(|[log, page]| page <= log)
            }),
            Property::sometimes(PROVEN_UNDER_LOAD, |_, state: &CutState| {
                state.snapshot().is_some_and(|[log, page]| page > 0 && log < state.chunks[0].last)
            }),
        ]
    }
}

/// Explores all states of a cut, with all its rules or without one.
#[must_use]
pub fn explore_cut(without: Option<CutRule>, at_most: Duration) -> ModelReport {
    check(CutModel { without }, ("cut", vec![PROVEN_UNDER_LOAD]), at_most, HasDiscoveries::All)
}
