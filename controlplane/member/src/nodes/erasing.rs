//! Tracks how long pending erasures have made no progress.

use ashlar_types::{ChunkId, ReplicaId, Time};
use std::collections::BTreeSet;

/// Maximum replicas tracked at a time. The others follow once these are erased.
const WATCHED_MAX: usize = 1_000;

/// A replica that is to be erased.
type PendingErasure = (ChunkId, ReplicaId);

/// A sample of pending erasures.
#[derive(Debug)]
pub(crate) struct ErasureWatch {
    waiting: BTreeSet<PendingErasure>,
    /// When the sample last shrank.
    since: Time,
}

impl ErasureWatch {
    pub(crate) const fn new(now: Time) -> Self {
        Self { waiting: BTreeSet::new(), since: now }
    }

    /// Drops erased replicas from the sample. It is refilled only once empty, so that a volume deleted meanwhile cannot
    /// hide a stall.
    pub(crate) fn update(
        &mut self,
        now: Time,
        is_awaited: impl Fn(&PendingErasure) -> bool,
        awaited: impl Iterator<Item = PendingErasure>,
    ) {
        let before = self.waiting.len();
        self.waiting.retain(is_awaited);
        if before == 0 || self.waiting.len() < before {
            self.since = now;
        }
        if self.waiting.is_empty() {
            self.waiting = awaited.take(WATCHED_MAX).collect();
        }
    }

    /// Time since the last progress; 0 if there is nothing to erase.
    pub(crate) fn stalled_millis(&self, now: Time) -> u64 {
        if self.waiting.is_empty() {
            return 0;
        }
        u64::try_from(now.since(self.since).as_millis()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{ChunkIndex, NodeId, StoreId, VolumeId};

    fn erasure(index: u32) -> PendingErasure {
        let volume: VolumeId = format!("vol-a-{:032x}", 1).parse().unwrap();
        let chunk = ChunkId { volume, index: ChunkIndex(index) };
        (chunk, ReplicaId { node: NodeId(1), store: StoreId(1), ..Default::default() })
    }

    #[test]
    fn one_that_is_never_erased_is_found_among_others_that_come_and_go() {
        let mut watch = ErasureWatch::new(Time::from_millis(0));
        assert_eq!(watch.stalled_millis(Time::from_millis(9)), 0);
        for second in 0..10 {
            // The first erasure is stuck; every second adds one that completes in the next.
            let awaited: BTreeSet<PendingErasure> = [erasure(0), erasure(second + 1)].into();
            let now = Time::from_millis(u64::from(second) * 1_000);
            watch.update(now, |one| awaited.contains(one), awaited.iter().copied());
        }
        assert_eq!(watch.stalled_millis(Time::from_millis(9_000)), 8_000);
        watch.update(Time::from_millis(10_000), |_| false, std::iter::empty());
        assert_eq!(watch.stalled_millis(Time::from_millis(20_000)), 0);
    }
}
