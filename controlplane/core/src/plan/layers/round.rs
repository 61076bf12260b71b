//! One order to all chunks of some volumes, and their answers.

use crate::state::ZoneState;
use crate::state::layers::LayerRefusal;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use ashlar_types::layers::{BaseLink, LAYERS_MAX};
use ashlar_types::message::layers::{
    LAYER_HOLD_MAX, LayerOrder, LayerOutcome, LayerReport, LayerStep,
};
use ashlar_types::{ChunkId, ChunkIndex, NodeId, Time, VolumeId};
use core::time::Duration;

const REPEAT_EVERY: Duration = Duration::from_millis(200);
/// A round ends once no chunk has answered for this long.
const SILENCE_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct LayerRound {
    id: (u64, u64),
    pub(super) step: LayerStep,
    /// The chunks that have not answered.
    pub(super) open: BTreeSet<ChunkId>,
    /// When it was last sent, and to how many chunks.
    sent: Option<(Time, usize)>,
    until: Time,
    failure: Option<LayerOutcome>,
    pub(super) is_merging: bool,
    /// The base that a chunk has named.
    pub(super) link: Option<BaseLink>,
    /// Snapshots with the first chunk that lacks each. That is no damage if the chunk is younger.
    lacks: BTreeMap<u64, ChunkIndex>,
}

impl LayerRound {
    pub(super) fn new(
        now: Time,
        id: (u64, u64),
        state: &ZoneState,
        volumes: &[VolumeId],
        step: LayerStep,
    ) -> Self {
        let configs = volumes.iter().flat_map(|volume| state.volume_configs(*volume));
        let open = configs
            .filter(|config| config.layout().lanes().is_some())
            .map(|config| config.chunk)
            .collect();
        let until =
            now + if matches!(step, LayerStep::Hold { .. }) { LAYER_HOLD_MAX } else { SILENCE_MAX };
        Self {
            id,
            step,
            open,
            sent: None,
            until,
            failure: None,
            is_merging: false,
            link: None,
            lacks: BTreeMap::new(),
        }
    }

    pub(super) fn add_orders(
        &mut self,
        now: Time,
        state: &ZoneState,
        all: &mut BTreeMap<NodeId, Vec<LayerOrder>>,
    ) {
        if let Some((at, open)) = self.sent {
            if matches!(self.step, LayerStep::Hold { .. }) || now.since(at) < REPEAT_EVERY {
                return;
            }
            if self.open.len() < open {
                self.until = now + SILENCE_MAX;
            }
        }
        self.sent = Some((now, self.open.len()));
        for config in self.open.iter().filter_map(|chunk| state.config(*chunk)) {
            let (ChunkId { volume, index }, orders) =
                (config.chunk, all.entry(config.primary.node).or_default());
            match orders.last_mut().filter(|last| (last.round, last.volume) == (self.id, volume)) {
                Some(last) => last.chunks.push(index),
                None => orders.push(LayerOrder {
                    volume,
                    chunks: [index].into(),
                    round: self.id,
                    step: self.step.clone(),
                }),
            }
        }
    }

    pub(super) fn on_report(&mut self, report: &LayerReport) {
        if report.round != self.id || !self.open.contains(&report.chunk) {
            return;
        }
        match report.outcome {
            LayerOutcome::Done => {}
            LayerOutcome::Merging => self.is_merging = true,
            LayerOutcome::Linked { link } => self.link = Some(link),
            failure => return self.failure = Some(failure),
        }
        self.open.remove(&report.chunk);
        for name in report.lacks.iter().take(LAYERS_MAX.into()) {
            let first = self.lacks.entry(*name).or_insert(report.chunk.index);
            *first = report.chunk.index.min(*first);
        }
    }

    pub(super) fn is_over(&self, now: Time) -> bool {
        self.open.is_empty() || self.failure.is_some() || self.link.is_some() || now >= self.until
    }

    /// The snapshots of a volume, listed or only cloned, that one of their chunks lacks.
    pub(super) fn damaged(&self, state: &ZoneState, volume: VolumeId) -> BTreeMap<u64, ChunkIndex> {
        let chunks = |name: u64| match state.layers(volume)?.numbered(name) {
            Ok(listed) => Some(state.chunks_within(volume, listed.size_bytes)),
            Err(_) => Some(
                state
                    .clones_of(volume)
                    .filter_map(|it| state.base_of(it))
                    .find(|it| it.number == name)?
                    .chunks,
            ),
        };
        self.lacks
            .clone()
            .into_iter()
            .filter(|(name, first)| Some(first.0) < chunks(*name))
            .collect()
    }

    /// Whether an attempt may go on after this round.
    pub(super) fn check(
        &self,
        state: &ZoneState,
        volumes: &[VolumeId],
    ) -> Result<(), LayerRefusal> {
        use LayerRefusal::{Busy, State};
        if let Some(ChunkIndex(chunk)) =
            volumes.iter().flat_map(|it| self.damaged(state, *it).into_values()).next()
        {
            return Err(State(format!(
                "chunk {chunk} has lost this snapshot in a salvage; choose an older one"
            )));
        }
        Err(match (self.failure, self.open.first()) {
            (Some(LayerOutcome::NoLane), _) => State(format!(
                "all {LAYERS_MAX} layers are in use; deleted snapshots keep theirs until they have no clones and are merged"
            )),
            (Some(LayerOutcome::NoSpace), _) => {
                State("a store of the volume is full; see `ashlar health`".into())
            }
            (Some(_), _) => Busy("the chunks could not all pause their writes at once".into()),
            (None, Some(chunk)) => Busy(format!(
                "chunk {} of {} does not answer; see `ashlar volume show`",
                chunk.index.0, chunk.volume
            )),
            (None, None) => return Ok(()),
        })
    }
}
