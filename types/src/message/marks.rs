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

/// A proposal that only asks for the configuration of a chunk (docs/internals/wire.md).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConfigRequest {
    /// The chunk.
    pub chunk: ChunkId,
    /// The replica that asks. The configuration need not name it.
    pub asker: ReplicaId,
}

impl ConfigRequest {
    /// `None` unless the proposal is a [`config_request`].
    #[must_use]
    pub fn decode(proposal: &Proposal) -> Option<Self> {
        let (chunk, asker) = (proposal.chunk, proposal.proposer);
        (*proposal == config_request(chunk, asker)).then_some(Self { chunk, asker })
    }

    /// Takes the requests out of a node's message, and leaves the real proposals.
    pub fn take_from(proposals: &mut Vec<Proposal>) -> Vec<Self> {
        let mut requests = Vec::new();
        proposals.retain(|proposal| {
            let request = Self::decode(proposal);
            requests.extend(request);
            request.is_none()
        });
        requests
    }
}

crate::wire_struct! {
    MarkReport { own, remembered }
    StoreMark { store, adopted, is_restored }
    MarkedAdoption { chunk, replica, epoch }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ChunkIndex, VolumeId, ZoneId};

    #[test]
    fn only_a_proposal_to_follow_under_epoch_0_asks_for_the_configuration() {
        let volume = VolumeId { zone: ZoneId::default(), uuid: 1 };
        let (chunk, proposer) = (ChunkId { volume, index: ChunkIndex(0) }, ReplicaId::default());
        let proposal = |epoch, change| Proposal { chunk, epoch: Epoch(epoch), proposer, change };
        assert_eq!(config_request(chunk, proposer), proposal(0, Change::Follow));
        let real = [proposal(1, Change::Follow), proposal(0, Change::SeekLearner)];
        let mut received = real.to_vec();
        received.insert(1, proposal(0, Change::Follow));
        assert_eq!(
            ConfigRequest::take_from(&mut received),
            [ConfigRequest { chunk, asker: proposer }]
        );
        assert_eq!(received, real);
    }
}
