//! The order in which chunks get new replicas when a node cannot fill all at once (design.md section 7): chunks whose
//! clients wait, then chunks that could not accept writes, then chunks with a single replica, then the rest.

use crate::primary::{NETWORK_BYTES_PER_SECOND, TRANSIT_TIME_MAX};
use crate::timing::NodeTiming;
use ashlar_types::{BLOCK_SIZE, ChunkConfig};

/// How urgently a chunk needs another replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    /// It can lose a replica and still accept writes.
    Usual,
    /// One replica is left.
    SingleReplica,
    /// Writes cannot be acknowledged without another replica.
    Stuck,
    /// Stuck, and a client is waiting.
    WritesWait,
}

impl Urgency {
    pub(crate) fn of(config: &ChunkConfig, somebody_waits: bool) -> Self {
        if !config.may_acknowledge() {
            if somebody_waits { Self::WritesWait } else { Self::Stuck }
        } else if config.in_sync.len() <= 1 {
            Self::SingleReplica
        } else {
            Self::Usual
        }
    }

    pub(crate) const fn is_urgent(self) -> bool {
        !matches!(self, Self::Usual)
    }
}

/// Maximum blocks that small fills of equal or higher urgency copy concurrently: 8 MiB. After a node's short absence
/// all its chunks are filled at once, over the links that live writes use.
const SMALL_BLOCKS_MAX: u32 = 2_048;
/// Minimum weight of a small fill, which limits them to 128.
const SMALL_BLOCKS_MIN: u32 = 16;
/// Kinds of [`Urgency`].
const URGENCIES: usize = 4;

/// These copies delay writes by at most half of the extra time that a slow replica is allowed for the network.
const _: () = assert!(
    URGENCIES as u64 * SMALL_BLOCKS_MAX as u64 * BLOCK_SIZE as u64
        <= NETWORK_BYTES_PER_SECOND as u64 * TRANSIT_TIME_MAX.as_secs() / 2
);

/// A fill's permit: its share of the node's fill capacity. It counts against fills of equal or lower urgency.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FillPermit {
    urgency: Urgency,
    /// A small fill takes no regular permit, but this many blocks of the budget for small fills.
    small: Option<u32>,
}

impl FillPermit {
    /// The same permit at another urgency.
    pub(crate) const fn with_urgency(self, urgency: Urgency) -> Self {
        Self { urgency, ..self }
    }

    /// Whether its chunk is down to one replica, or cannot accept writes.
    pub(crate) const fn is_urgent(self) -> bool {
        self.urgency.is_urgent()
    }

    /// Whether clients are blocked until the fill ends.
    pub(crate) const fn is_awaited(self) -> bool {
        matches!(self.urgency, Urgency::WritesWait)
    }

    /// The empty permit of a fill with nothing left to copy.
    pub(crate) const fn empty_permit(self) -> Self {
        Self { small: Some(0), ..self }
    }
}

/// Fills in progress on this node, as primary, by urgency.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Fills {
    /// Blocks that small fills copy.
    small: [u32; URGENCIES],
    running: [usize; URGENCIES],
    /// Fills ended since the count was last taken.
    ended: usize,
}

impl Fills {
    const fn count(&mut self, urgency: Urgency) -> (&mut u32, &mut usize) {
        let [small_usual, small_single_replica, small_stuck, small_writes_wait] = &mut self.small;
        let [usual, single_replica, stuck, writes_wait] = &mut self.running;
        match urgency {
            Urgency::Usual => (small_usual, usual),
            Urgency::SingleReplica => (small_single_replica, single_replica),
            Urgency::Stuck => (small_stuck, stuck),
            Urgency::WritesWait => (small_writes_wait, writes_wait),
        }
    }

    /// Maximum bytes that all fills together can have in flight.
    pub(crate) fn bytes_max(&self, timing: &NodeTiming) -> usize {
        let window = timing.copies_in_flight_max.saturating_mul(timing.copy_blocks) as usize;
        let small: u32 = self.small.iter().sum();
        (small as usize + self.fills_at_least_as_urgent(Urgency::Usual) * window) * BLOCK_SIZE
    }

    /// Large fills of chunks that are at least as urgent.
    fn fills_at_least_as_urgent(&self, urgency: Urgency) -> usize {
        self.running.iter().skip(urgency as usize).sum()
    }

    /// Takes a permit for one more fill, if available; `small` is a small fill's size in blocks. Less urgent fills do
    /// not count against the limit: they yield.
    pub(crate) fn take(
        &mut self,
        urgency: Urgency,
        small: Option<u32>,
        max: usize,
    ) -> Option<FillPermit> {
        let small = small.map(|blocks| blocks.max(SMALL_BLOCKS_MIN));
        let place = FillPermit { urgency, small };
        self.has_place(urgency, small, max).then(|| self.enter(place))
    }

    /// Whether one more fill would get a permit.
    pub(crate) fn has_place(&self, urgency: Urgency, small: Option<u32>, max: usize) -> bool {
        let Some(blocks) = small else { return self.fills_at_least_as_urgent(urgency) < max };
        let copied: u32 = self.small.iter().skip(urgency as usize).sum();
        copied + blocks.max(SMALL_BLOCKS_MIN) <= SMALL_BLOCKS_MAX
    }

    /// How many have ended since the last call.
    pub(crate) const fn take_ended(&mut self) -> usize {
        core::mem::replace(&mut self.ended, 0)
    }

    /// Takes over the count of ended fills from `others`, so that the two can be compared.
    pub(crate) const fn with_ended_count_of(self, others: &Self) -> Self {
        Self { ended: others.ended, ..self }
    }

    /// Counts a fill, regardless of the limits.
    pub(crate) const fn enter(&mut self, place: FillPermit) -> FillPermit {
        let (small, running) = self.count(place.urgency);
        match place.small {
            Some(blocks) => *small += blocks,
            None => *running += 1,
        }
        place
    }

    /// A fill has ended.
    ///
    /// # Panics
    /// If it was not counted.
    pub(crate) const fn leave(&mut self, place: FillPermit) {
        let (small, running) = self.count(place.urgency);
        match place.small {
            Some(blocks) => *small -= blocks,
            None => *running -= 1,
        }
        self.ended += 1;
    }

    /// Replaces a fill's permit.
    pub(crate) fn change(&mut self, from: &mut FillPermit, to: FillPermit) {
        if *from != to {
            self.leave(*from);
            *from = self.enter(to);
        }
    }

    /// Whether a fill must slow down because more urgent ones are running.
    pub(crate) fn must_yield(&self, place: FillPermit) -> bool {
        let more_urgent = match place.urgency {
            Urgency::WritesWait => return false,
            Urgency::Stuck => Urgency::WritesWait,
            Urgency::SingleReplica => Urgency::Stuck,
            Urgency::Usual => Urgency::SingleReplica,
        };
        place.small.is_none() && self.fills_at_least_as_urgent(more_urgent) > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    #[test]
    fn urgent_fills_begin_at_once_and_others_make_way() {
        let mut fills = Fills::default();
        let usual = fills.take(Urgency::Usual, None, 2).unwrap();
        fills.take(Urgency::Usual, None, 2).unwrap();
        assert_eq!(fills.take(Urgency::Usual, None, 2), None);
        assert!(!fills.must_yield(usual));
        let urgent = fills.take(Urgency::WritesWait, None, 2).unwrap();
        fills.take(Urgency::SingleReplica, None, 2).unwrap();
        assert_eq!(fills.take(Urgency::SingleReplica, None, 2), None, "two are as urgent");
        assert!(fills.must_yield(usual) && !fills.must_yield(urgent));
        assert!(fills.take(Urgency::Usual, Some(1), 2).is_some(), "it takes no place");
    }

    #[test]
    fn a_chunk_in_which_somebody_waits_takes_no_turn_behind_those_in_which_nobody_does() {
        let mut fills = Fills::default();
        let stuck = fills.take(Urgency::Stuck, None, 1).unwrap();
        assert_eq!(fills.take(Urgency::Stuck, None, 1), None);
        assert!(fills.take(Urgency::WritesWait, None, 1).is_some());
        assert!(fills.must_yield(stuck));
    }

    #[test]
    fn small_fills_are_as_many_as_their_blocks_allow() {
        let mut fills = Fills::default();
        let places: Vec<_> =
            core::iter::from_fn(|| fills.take(Urgency::Usual, Some(256), 2)).collect();
        assert_eq!(places.len(), 8);
        let urgent = fills.take(Urgency::WritesWait, Some(1), 2).unwrap();
        fills.leave(urgent);
        places.into_iter().for_each(|place| fills.leave(place));
        assert_eq!(fills.take_ended(), 9);
        assert_eq!(fills, Fills::default());
    }
}
