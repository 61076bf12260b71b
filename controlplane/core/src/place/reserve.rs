//! Reserves a zone's last free space for chunks that are down to one replica, or will be after the next loss.
//!
//! If all missing replicas fit, nothing is reserved. Otherwise third replicas would take the remaining space, and
//! chunks that lose another node would block writes until an operator adds one. So third replicas cannot use
//! - the space needed by chunks that need a replica now, and
//! - one and a half times what the loss of another node would add to that: with n nodes, 2/n of the chunks that have
//!   two replicas. With three nodes or fewer, a third replica protects as much as the space it takes, so this part is
//!   not reserved.

use super::{NodeSpace, ZoneSpace};

/// At most one part in this many of the capacity is reserved: a missing replica may be too large for any node, or have
/// no source.
const RESERVED_ONE_IN: u64 = 10;

impl ZoneSpace<'_> {
    /// Whether a replica of this size would take space reserved for more urgent ones.
    #[must_use]
    pub fn is_reserved(&self, bytes: u64) -> bool {
        let hosts = || self.hosts.iter().filter(|host| !host.stores.is_empty());
        let whole = |free: u64| free - free.checked_rem(bytes).unwrap_or(0);
        let rooms = hosts().flat_map(|host| &host.stores);
        let room = rooms.fold(0, |sum: u64, room| sum.saturating_add(whole(room.left())));
        let (urgent, others) = self.state.lacking().bytes();
        let others = others.saturating_sub(bytes);
        let for_next_loss = match hosts().count() as u64 {
            0..=3 => 0,
            nodes => (others / (nodes - 1) * 3).min(others / 2),
        };
        let most = hosts().map(NodeSpace::capacity).sum::<u64>() / RESERVED_ONE_IN;
        room.saturating_sub(bytes) < urgent.saturating_add(for_next_loss).min(most)
    }
}
