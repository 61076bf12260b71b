//! What nodes remember of each other's stores, so that a store that was restored from a snapshot is found out
//! (design.md 4.10).

use crate::epoch::Epoch;
use crate::id::{ChunkId, ReplicaId, StoreId};
use crate::message::cluster::{Change, Proposal};
use alloc::vec::Vec;

/// A message between nodes. It has no answer, and is repeated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MarkReport {
    /// Of the sender's stores.
    pub own: Vec<StoreMark>,
    /// Of the receiver's stores, as the sender last heard them.
    pub remembered: Vec<StoreMark>,
}

/// How far a store has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreMark {
    /// The store.
    pub store: StoreId,
    /// Its latest durable adoption.
    pub adopted: Option<MarkedAdoption>,
    /// It was restored, and has replicas whose epoch the control plane has not confirmed.
    pub is_restored: bool,
}

/// A replica has durably adopted an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MarkedAdoption {
    /// Its chunk.
    pub chunk: ChunkId,
    /// The replica.
    pub replica: ReplicaId,
    /// The epoch.
    pub epoch: Epoch,
}

/// Asks the control plane for the configuration of a chunk. No chunk has epoch 0, so it proposes nothing.
#[must_use]
pub const fn config_request(chunk: ChunkId, proposer: ReplicaId) -> Proposal {
    Proposal { chunk, epoch: Epoch(0), proposer, change: Change::Follow }
}

/// Whether a proposal is a [`config_request`].
#[must_use]
pub fn is_config_request(proposal: &Proposal) -> bool {
    *proposal == config_request(proposal.chunk, proposal.proposer)
}

crate::wire_struct! {
    MarkReport { own, remembered }
    StoreMark { store, adopted, is_restored }
    MarkedAdoption { chunk, replica, epoch }
}
