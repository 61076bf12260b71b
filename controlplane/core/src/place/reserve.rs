//! Reserves a zone's last free space for chunks that are down to one replica, or will be after the next loss.
//!
//! If all missing replicas fit, nothing is reserved. Otherwise third replicas would take the remaining space, and
//! chunks that lose another node would block writes until an operator adds one. So third replicas cannot use
//! - the space needed by chunks that need a replica now, and
//! - one and a half times what the loss of another node would add to that: with n nodes, 2/n of the chunks that have
//!   two replicas. With three nodes or fewer, a third replica protects as much as the space it takes, so this part is
//!   not reserved.
//!
//! Volumes of a class reserve only the space of that class. With overcommit, the margin is the reserve (`sizes.rs`).

use super::{NodeSpace, ZoneSpace, by_host};
use alloc::collections::BTreeMap;
use ashlar_types::VolumeId;

/// At most one part in this many of the capacity is reserved: a missing replica may be too large for any node, or have
/// no source.
const RESERVED_ONE_IN: u64 = 10;

impl<'a> ZoneSpace<'a> {
    /// Whether a replica of this size would take space reserved for more urgent ones, whatever its class.
    #[must_use]
    pub fn is_reserved(&self, bytes: u64) -> bool {
        self.is_reserved_in("", bytes)
    }

    /// The same for a replica of this volume.
    #[must_use]
    pub fn is_reserved_for(&self, volume: VolumeId, bytes: u64) -> bool {
        let class = self.state.class_of(volume);
        self.is_reserved(bytes) || (!class.is_empty() && self.is_reserved_in(class, bytes))
    }

    fn lacking_by_class(&self) -> BTreeMap<&'a str, [u128; 2]> {
        if self.state.classed_volumes().next().is_none() {
            return [("", self.state.lacking().bytes())].into();
        }
        let mut sums = BTreeMap::<_, [u128; 2]>::new();
        for (volume, [urgent, others]) in self.state.lacking().by_volume() {
            let sum = sums.entry(self.state.class_of(*volume)).or_default();
            *sum = [sum[0] + urgent, sum[1] + others];
        }
        sums
    }

    fn is_reserved_in(&self, class: &str, bytes: u64) -> bool {
        if self.sizes.is_thin {
            return false;
        }
        let Some(lacking) = self.lacking.get_or_init(|| self.lacking_by_class()).get(class) else {
            return false;
        };
        let counts =
            |one: &&NodeSpace| !one.stores.is_empty() && self.state.is_in_class(one.node, class);
        let targets = || self.targets.iter().filter(counts);
        let whole = |free: u64| free - free.checked_rem(bytes).unwrap_or(0);
        let rooms = targets().flat_map(|target| &target.stores);
        let room = rooms.fold(0, |sum: u64, room| sum.saturating_add(whole(room.left())));
        let [urgent, others] = lacking.map(|sum| u64::try_from(sum).unwrap_or(u64::MAX));
        let others = others.saturating_sub(bytes);
        let hosts = if self.state.has_shared_hosts() {
            by_host(targets(), |_| 0).len()
        } else {
            targets().count()
        };
        let for_next_loss = match hosts as u64 {
            0..=3 => 0,
            hosts => (others / (hosts - 1) * 3).min(others / 2),
        };
        let most = targets().map(NodeSpace::capacity).sum::<u64>() / RESERVED_ONE_IN;
        room.saturating_sub(bytes) < urgent.saturating_add(for_next_loss).min(most)
    }
}
