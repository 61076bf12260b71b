//! Whether a node is still freeing the space of erased replicas.
//!
//! A node confirms an erasure at once, and its checkpoints then free the space in steps. Heartbeats show only the used
//! space of each store, so progress is a new minimum of it. Any decrease would not do: the writes and trims of other
//! volumes could then keep callers waiting for space that never comes. A new minimum counts even without a confirmation,
//! which an earlier leader may have received.

use alloc::collections::BTreeMap;
use ashlar_types::message::cluster::StoreState;
use ashlar_types::{StoreId, Time};
use core::time::Duration;

/// How long a node may report erased replicas as used space, without freeing any. The first step comes half a second
/// after the erasure unless the disk is busy, and then a heartbeat reports it.
const RECLAIMED_WITHIN: Duration = Duration::from_secs(10);

/// The progress of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FreeingProgress {
    /// When it last confirmed an erasure, or made progress.
    at: Option<Time>,
    /// The least that each store has used since the last confirmation, in bytes.
    least_used: BTreeMap<StoreId, u64>,
}

impl FreeingProgress {
    /// The node has confirmed an erasure.
    pub(super) fn on_erased(&mut self, now: Time) {
        self.at = Some(now);
        self.least_used.clear();
    }

    pub(super) fn on_heartbeat(&mut self, now: Time, stores: &[StoreState]) {
        self.least_used.retain(|known, _| stores.iter().any(|state| state.store == *known));
        for state in stores {
            let least = self.least_used.entry(state.store).or_insert(state.used_bytes);
            if state.used_bytes < *least {
                (*least, self.at) = (state.used_bytes, Some(now));
            }
        }
    }

    pub(super) fn goes_on(&self, now: Time) -> bool {
        self.at.is_some_and(|at| now.since(at) < RECLAIMED_WITHIN)
    }
}
