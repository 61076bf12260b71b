//! Totals of the replicas that degraded chunks are missing, and the nodes that these chunks keep in quarantine or busy.

use crate::state::Chunk;
use alloc::collections::BTreeMap;
use ashlar_types::{ChunkConfig, NodeId, VolumeId};

/// Totals over all degraded chunks. Zero counts are not stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MissingReplicas {
    /// Number of chunks with an unplaced replica, by replica size.
    by_size: BTreeMap<u64, usize>,
    /// Bytes of unplaced replicas: the urgent ones (needed for writes, or a chunk's second replica), and the others.
    urgent_bytes: u128,
    other_bytes: u128,
    /// The same for each volume.
    by_volume: BTreeMap<VolumeId, [u128; 2]>,
    /// Per node: chunks still missing a replica that the node held.
    holding_back: BTreeMap<NodeId, usize>,
    /// Per node: non-urgent chunks in which it fills a replica as the primary.
    sources: BTreeMap<NodeId, usize>,
}

/// How many more replicas a chunk must start before it can lose one and still accept writes.
pub(crate) fn urgently_missing(config: &ChunkConfig) -> usize {
    let needed = config.copies_min.max(2).min(config.copies_wanted);
    usize::from(needed).saturating_sub(config.in_sync.len() + config.learners.len())
}

/// The nodes whose former replicas a chunk still lacks.
pub(crate) fn nodes_of_missing_replicas(chunk: &Chunk) -> impl Iterator<Item = NodeId> {
    let former = chunk.config.stale.iter().chain(&chunk.readopting);
    former.filter(|_| !chunk.config.is_whole()).map(|(replica, _)| replica.node)
}

impl MissingReplicas {
    pub(crate) const fn new() -> Self {
        Self {
            by_size: BTreeMap::new(),
            urgent_bytes: 0,
            other_bytes: 0,
            by_volume: BTreeMap::new(),
            holding_back: BTreeMap::new(),
            sources: BTreeMap::new(),
        }
    }

    /// Adds a chunk of this size to the totals.
    pub(crate) fn add(&mut self, chunk: &Chunk, bytes: u64) {
        self.count(chunk, bytes, true);
    }

    /// Removes it from the totals.
    pub(crate) fn remove(&mut self, chunk: &Chunk, bytes: u64) {
        self.count(chunk, bytes, false);
    }

    fn count(&mut self, chunk: &Chunk, bytes: u64, adds: bool) {
        let config = &chunk.config;
        let begun = config.in_sync.len() + config.learners.len();
        let (missing, urgent) =
            (usize::from(config.copies_wanted).saturating_sub(begun), urgently_missing(config));
        if missing > 0 {
            count(&mut self.by_size, bytes, adds);
            let [own_urgent, own_other] = self.by_volume.entry(config.chunk.volume).or_default();
            for (sum, replicas) in [
                (&mut *own_urgent, urgent),
                (&mut *own_other, missing - urgent),
                (&mut self.urgent_bytes, urgent),
                (&mut self.other_bytes, missing - urgent),
            ] {
                let bytes = u128::from(bytes) * replicas as u128;
                debug_assert!(adds || *sum >= bytes, "more bytes removed than were added");
                *sum = if adds { *sum + bytes } else { sum.saturating_sub(bytes) };
            }
            if *own_urgent + *own_other == 0 {
                self.by_volume.remove(&config.chunk.volume);
            }
        }
        nodes_of_missing_replicas(chunk).for_each(|node| count(&mut self.holding_back, node, adds));
        if !config.learners.is_empty() && !crate::state::chunk::is_urgent(config) {
            count(&mut self.sources, config.primary.node, adds);
        }
    }

    /// How many chunks have an unplaced replica.
    pub(crate) fn chunks(&self) -> usize {
        self.by_size.values().sum()
    }

    /// Size of the smallest unplaced replica.
    pub(crate) fn smallest(&self) -> Option<u64> {
        self.by_size.keys().next().copied()
    }

    /// Total size of unplaced replicas: the urgent ones, and the others.
    pub(crate) const fn bytes(&self) -> [u128; 2] {
        [self.urgent_bytes, self.other_bytes]
    }

    /// The same for each volume that has any.
    pub(crate) const fn by_volume(&self) -> &BTreeMap<VolumeId, [u128; 2]> {
        &self.by_volume
    }

    /// How many chunks keep a node in quarantine.
    pub(crate) fn holding_back(&self, node: NodeId) -> usize {
        self.holding_back.get(&node).copied().unwrap_or(0)
    }

    /// How many nodes are the source of a non-urgent fill.
    pub(crate) fn sources(&self) -> usize {
        self.sources.len()
    }
}

fn count<K: Ord + Copy>(counts: &mut BTreeMap<K, usize>, key: K, adds: bool) {
    let count = counts.entry(key).or_default();
    debug_assert!(adds || *count > 0, "removed, but never added");
    *count = if adds { *count + 1 } else { count.saturating_sub(1) };
    if *count == 0 {
        counts.remove(&key);
    }
}
