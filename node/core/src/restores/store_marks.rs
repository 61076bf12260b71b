//! Decides whether a store of this node was restored from a snapshot, by what its peers remember (design.md 4.10).
//!
//! ```text
//!  node -- the latest durable adoption of each store ----------------> every peer
//!  node, restarted <-- the same, with the first report of each peer --
//! ```
//! - A store that has forgotten any adoption has also forgotten the latest. A power cut forgets none: only durable ones
//!   are reported.
//! - A mark is compared with the store as it was found, because the node may adopt that epoch again meanwhile.
//! - A peer gets new marks only once it has told the old ones.
//!
//! `machine/restored.rs` decides what follows.

use crate::durable::DurableState;
use crate::erased::{ENDED, ENDED_STORED};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use ashlar_types::message::marks::{MarkReport, MarkedAdoption, StoreMark};
use ashlar_types::{ChunkId, ChunkIndex, Epoch, NodeId, StoreId, VolumeId};

/// Marks that are kept of one peer: more than a node has disks.
const STORES_MAX: usize = 256;

/// The epochs in a store when the process started. Both lists are sorted.
#[derive(Debug)]
struct FoundEpochs {
    adopted: Vec<(ChunkId, Epoch)>,
    erased: Vec<(ChunkId, Epoch)>,
    /// Up to this volume, the store may have dropped the note that it has ended.
    forgets_upto: Option<VolumeId>,
}

impl FoundEpochs {
    fn of(state: &DurableState) -> Self {
        let mut adopted: Vec<_> = state.iter().map(|(chunk, r)| (*chunk, r.config.epoch)).collect();
        let mut erased: Vec<_> = state.erased().collect();
        adopted.sort_unstable();
        erased.sort_unstable();
        let mut ended = erased.iter().filter(|(_, upto)| *upto == ENDED);
        let is_full = ended.clone().count() >= ENDED_STORED;
        let forgets_upto = ended.next().filter(|_| is_full).map(|(chunk, _)| chunk.volume);
        Self { adopted, erased, forgets_upto }
    }

    fn has(&self, MarkedAdoption { chunk, replica, epoch }: MarkedAdoption) -> bool {
        let reaches = |list: &[(ChunkId, Epoch)], chunk: ChunkId, least: Epoch| {
            let at = list.partition_point(|entry| *entry < (chunk, least));
            list.get(at).is_some_and(|(found, _)| *found == chunk)
        };
        reaches(&self.adopted, chunk, epoch)
            || reaches(&self.erased, chunk, Epoch(replica.incarnation.0))
            || reaches(&self.erased, ChunkId { index: ChunkIndex(0), ..chunk }, ENDED)
            || self.forgets_upto.is_some_and(|upto| chunk.volume <= upto)
    }
}

/// The marks of this node's stores, and those that it keeps for its peers.
#[derive(Debug, Default)]
pub(crate) struct StoreMarks {
    found: BTreeMap<StoreId, FoundEpochs>,
    own: BTreeMap<StoreId, StoreMark>,
    /// Has an entry for each peer that has reported to this process.
    remembered: BTreeMap<NodeId, BTreeMap<StoreId, StoreMark>>,
    /// Some peer has not been sent the current marks.
    pub(crate) has_news: bool,
}

impl StoreMarks {
    pub(crate) fn new(stores: &[(StoreId, DurableState)]) -> Self {
        let found = stores.iter().map(|(store, state)| (*store, FoundEpochs::of(state))).collect();
        Self { found, ..Self::default() }
    }

    /// Frees what only the first report of a peer is compared with.
    pub(crate) fn end_comparing(&mut self) {
        self.found.clear();
    }

    pub(crate) fn has_heard(&self, peer: NodeId) -> bool {
        self.remembered.contains_key(&peer)
    }

    /// The mark of a store, in order to change it.
    pub(crate) fn own_mut(&mut self, store: StoreId) -> &mut StoreMark {
        self.has_news = true;
        self.own.entry(store).or_insert(StoreMark { store, ..StoreMark::default() })
    }

    pub(crate) fn report_for(&self, peer: NodeId) -> MarkReport {
        self.remembered.get(&peer).map_or_else(MarkReport::default, |marks| MarkReport {
            own: self.own.values().copied().collect(),
            remembered: marks.values().copied().collect(),
        })
    }

    /// Takes a peer's report. Returns the stores that it shows to be restored.
    pub(crate) fn on_report(&mut self, peer: NodeId, report: &MarkReport) -> Vec<StoreId> {
        let is_first = !self.has_heard(peer);
        self.has_news |= is_first;
        let kept = self.remembered.entry(peer).or_default();
        for mark in &report.own {
            if kept.len() < STORES_MAX || kept.contains_key(&mark.store) {
                kept.insert(mark.store, *mark);
            }
        }
        let is_ahead = |mark: &&StoreMark| {
            self.found.get(&mark.store).is_some_and(|found| {
                mark.is_restored || mark.adopted.is_some_and(|adopted| !found.has(adopted))
            })
        };
        let compared = report.remembered.iter().filter(|_| is_first);
        compared.filter(is_ahead).map(|mark| mark.store).collect()
    }
}
