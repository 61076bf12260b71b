//! Replaced disks, and their leftover erase orders.
//!
//! An erase order is kept until the replica's node confirms it, because an absent store may return with the replica. A
//! replaced disk never returns, and leaves an order for each replica that it held. After a few full nodes, the snapshot
//! of the state would be too large for another member to install.
//!
//! So when more than [`ORDERS_KEPT_MAX`] orders are kept for absent stores, the leader gives up the stores with the
//! most orders. As after the removal of a node (`removal.rs`), such a store must be wiped before it is used again. Its
//! orders are then dropped, a few thousand at a time. A store is given up only if:
//! - no configuration names it, so nothing on it can ever count;
//! - no node has it now, under any number;
//! - no chunk is unsettled after a rescue, as other nodes may know of replicas there.

use crate::state::command::StoreLocation;
use crate::state::removal::NO_NODE;
use crate::state::{Key, ZoneState};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use ashlar_types::StoreId;
use core::cmp::Reverse;

/// Most orders to erase that are kept for stores that are away: those of one full node, some 30 MB of a snapshot.
pub const ORDERS_KEPT_MAX: usize = 250_000;

impl ZoneState {
    /// The stores to give up so that at most `kept_max` orders remain for absent stores.
    #[must_use]
    pub fn stores_to_abandon(&self, kept_max: usize) -> Vec<StoreLocation> {
        let mut kept: usize = self.order_counts_of_absent_stores().map(|(_, orders)| orders).sum();
        if kept <= kept_max {
            return Vec::new();
        }
        let mut useless: Vec<_> = self
            .order_counts_of_absent_stores()
            .filter(|(place, _)| self.is_obsolete_store(*place))
            .collect();
        useless.sort_by_key(|(_, orders)| Reverse(*orders));
        let is_one_too_many = |(_, orders): &(StoreLocation, usize)| {
            let is_full = kept > kept_max;
            kept -= orders;
            is_full
        };
        useless.into_iter().take_while(is_one_too_many).map(|(place, _)| place).collect()
    }

    /// Whether nothing on a store can ever count again, and no node has it.
    fn is_obsolete_store(&self, place: StoreLocation) -> bool {
        self.node(place.node).is_some()
            && self.nodes().all(|known| !known.stores.contains(&place.store))
            && self.replicas_on_store(place.node, place.store) == 0
            && self.unsettled().len() == 0
    }

    /// Whether it was given up, or its node was removed.
    pub(crate) fn is_store_abandoned(&self, store: StoreId) -> bool {
        self.revoked.contains(&StoreLocation { node: NO_NODE, store })
    }

    /// Gives up those of these stores that are no longer of any use.
    pub(crate) fn abandon_stores(&mut self, stores: &[StoreLocation], changed: &mut BTreeSet<Key>) {
        for place in stores {
            if self.is_obsolete_store(*place) {
                let given_up = StoreLocation { node: NO_NODE, store: place.store };
                self.revoked.insert(given_up);
                changed.insert(Key::Revoked(given_up));
            }
        }
    }
}
