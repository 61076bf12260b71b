//! The last room of a zone is for chunks that are down to one replica, or will be after the next loss.
//!
//! If there is room for all missing replicas, nothing is kept. Otherwise third replicas would take what is left, and the
//! writes of chunks that lose another node would wait until somebody adds one. So these are not placed in
//! - what chunks lack that need a replica now, and
//! - one and a half times what the loss of another node would add to that: two in so many of the chunks that have two
//!   replicas. With three nodes or fewer a third replica protects as much as the room that it takes, so this part is
//!   not kept.

use super::{NodeSpace, ZoneSpace};

/// At most one part in so many of the capacity is kept: what is missing may be too large for any node, or have no source.
const KEPT_ONE_IN: u64 = 10;

impl ZoneSpace<'_> {
    /// Whether a replica of so many bytes would take room that is kept for more urgent ones.
    #[must_use]
    pub fn is_reserved(&self, bytes: u64) -> bool {
        let homes = || self.homes.iter().filter(|home| !home.stores.is_empty());
        let whole = |free: u64| free - free.checked_rem(bytes).unwrap_or(0);
        let rooms = homes().flat_map(|home| &home.stores);
        let room = rooms.fold(0, |sum: u64, room| sum.saturating_add(whole(room.left())));
        let (urgent, others) = self.state.lacking().bytes();
        let others = others.saturating_sub(bytes);
        let for_next_loss = match homes().count() as u64 {
            0..=3 => 0,
            nodes => (others / (nodes - 1) * 3).min(others / 2),
        };
        let most = homes().map(NodeSpace::capacity).sum::<u64>() / KEPT_ONE_IN;
        room.saturating_sub(bytes) < urgent.saturating_add(for_next_loss).min(most)
    }
}
