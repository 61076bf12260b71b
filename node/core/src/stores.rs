//! The stores of this node, one per disk. Each has its own journal, space and scrub (design.md section 8).
//!
//! A replica is on one store, and messages about it wait for the journal of that store alone. So a slow disk delays
//! only its own replicas. When a store fails, all messages that wait for its journal are dropped with it.

use crate::erased::ENDED;
use crate::gate::DurabilityGate;
use crate::inspections::Inspections;
use crate::outbox::{NodeEffect, NodeOutbox};
use crate::record::Record;
use crate::scrub::Scrub;
use crate::shortage::Shortage;
use alloc::vec::Vec;
use ashlar_types::limit::is_short_of_space;
use ashlar_types::message::cluster::StoreState;
use ashlar_types::overcommit::reaches;
use ashlar_types::{ChunkId, ChunkIndex, Epoch, StoreId, Time, VolumeId};

/// One store.
#[derive(Debug)]
pub(crate) struct StoreContext {
    pub(crate) id: StoreId,
    pub(crate) gate: DurabilityGate,
    pub(crate) scrub: Scrub,
    pub(crate) inspections: Inspections,
    /// Capacity and used space, in bytes.
    pub(crate) space: (u64, u64),
    /// See [`crate::NodeInput::WriteLimit`].
    pub(crate) write_limit: Option<u64>,
    /// The store has lost records. It may have had chunks that it does not know any more.
    pub(crate) has_gaps: bool,
    /// One of its replicas was found to lack committed writes, so others may too.
    pub(crate) is_rolled_back: bool,
    /// When one of its primaries last announced a commit without waiting for the tick.
    pub(crate) announced_early: Time,
}

impl StoreContext {
    /// Erases the replica of a chunk.
    pub(crate) fn erase(&mut self, chunk: ChunkId, out: &mut NodeOutbox) {
        let (store, seq) = (self.id, self.gate.number(false));
        out.push(NodeEffect::Persist { store, seq, record: Record::Erase { chunk } });
    }

    /// Records that a replica which does not exist here was to be erased.
    pub(crate) fn refuse(&mut self, chunk: ChunkId, upto: Epoch, out: &mut NodeOutbox) {
        let (store, seq) = (self.id, self.gate.number(false));
        out.push(NodeEffect::Persist { store, seq, record: Record::Refuse { chunk, upto } });
    }

    /// Records that a volume has ended: its erased replicas need not be remembered one by one.
    pub(crate) fn forget(&mut self, volume: VolumeId, out: &mut NodeOutbox) {
        self.refuse(ChunkId { volume, index: ChunkIndex(0) }, ENDED, out);
    }

    /// Whether it takes neither first writes nor fills.
    pub(crate) fn is_short_of_space(&self) -> bool {
        is_short_of_space(self.space.0, self.space.1)
            || self.write_limit.is_some() && reaches(100, self.space)
    }

    /// How beats name it while it takes no first writes.
    pub(crate) fn shortage(&self) -> Option<StoreId> {
        if self.is_short_of_space() {
            return Some(Shortage::Full.encode(self.id));
        }
        reaches(self.write_limit?, self.space).then(|| Shortage::AtWriteLimit.encode(self.id))
    }
}

/// The stores that have not failed. There are few, so a linear search is enough.
#[derive(Debug, Default)]
pub(crate) struct Stores {
    parts: Vec<StoreContext>,
}

impl Stores {
    pub(crate) fn add(&mut self, now: Time, id: StoreId, has_gaps: bool) {
        let (gate, scrub) = (DurabilityGate::default(), Scrub::new(now));
        let inspections = Inspections::new();
        self.parts.push(StoreContext {
            id,
            gate,
            scrub,
            inspections,
            space: (0, 0),
            write_limit: None,
            has_gaps,
            is_rolled_back: false,
            announced_early: now,
        });
    }

    /// Removes a failed store.
    pub(crate) fn remove(&mut self, id: StoreId) {
        self.parts.retain(|part| part.id != id);
    }

    pub(crate) fn has(&self, id: StoreId) -> bool {
        self.get(id).is_some()
    }

    pub(crate) fn get(&self, id: StoreId) -> Option<&StoreContext> {
        self.parts.iter().find(|part| part.id == id)
    }

    pub(crate) fn get_mut(&mut self, id: StoreId) -> Option<&mut StoreContext> {
        self.parts.iter_mut().find(|part| part.id == id)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut StoreContext> {
        self.parts.iter_mut()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &StoreContext> {
        self.parts.iter()
    }

    /// Any store. Its id distinguishes this node from another one with the same number.
    pub(crate) fn first(&self) -> Option<StoreId> {
        self.parts.first().map(|part| part.id)
    }

    pub(crate) fn ids(&self) -> Vec<StoreId> {
        self.parts.iter().map(|part| part.id).collect()
    }

    /// The stores that are low on free space.
    pub(crate) fn short_of_space(&self) -> Vec<StoreId> {
        self.parts.iter().filter_map(StoreContext::shortage).collect()
    }

    /// The state of all stores, as reported in a heartbeat.
    pub(crate) fn states(&self) -> Vec<StoreState> {
        let state = |part: &StoreContext| StoreState {
            store: part.id,
            capacity_bytes: part.space.0,
            used_bytes: part.space.1,
            scrub: part.scrub.state(),
        };
        self.parts.iter().map(state).collect()
    }
}
