//! For tests: a count of accesses to the state, to check the cost of a call without timing it, and shortcuts to states
//! that would take many commands.

extern crate std;
use crate::state::command::StoreLocation;
use crate::state::{TokenRecord, VolumeRecord, ZoneState};
use alloc::collections::BTreeSet;
use alloc::string::String;
use ashlar_types::{ChunkId, ReplicaId};
use core::cell::Cell;

std::thread_local! {
    static LOOKS: Cell<usize> = const { Cell::new(0) };
}

pub(crate) fn count_lookup() {
    LOOKS.set(LOOKS.get() + 1);
}

/// How many entries `work` accessed.
pub fn looks(work: impl FnOnce()) -> usize {
    let before = LOOKS.get();
    work();
    LOOKS.get() - before
}

impl ZoneState {
    /// Adds a volume without chunks.
    pub fn force_volume(&mut self, volume: VolumeRecord) {
        self.put_volume(volume);
    }

    /// Adds the record of a call.
    pub fn force_token(&mut self, token: String, record: TokenRecord) {
        self.put_token(token, record);
    }

    /// Adds an order to erase a replica.
    pub fn force_erasure(&mut self, chunk: ChunkId, replica: ReplicaId) {
        self.erase(chunk, replica, &mut BTreeSet::new());
    }

    /// Marks a chunk as not yet settled after a rescue.
    pub fn force_unsettled(&mut self, chunk: ChunkId) {
        self.unsettled.insert(chunk);
    }

    /// Revokes a store.
    pub fn force_revoked(&mut self, store: StoreLocation) {
        self.revoked.insert(store);
    }

    /// Sets the zone's clock.
    pub fn force_clock(&mut self, millis: u64) {
        self.clock_millis = millis;
    }
}
