//! Keys of the entries of a zone's state (`state.rs`), and their encoding.
//!
//! ```text
//! byte 0  kind: 1 clock, 2 volume, 3 chunk, 4 node, 5 token, 6 erasure, 7 member, 8 zone key, 9 revoked
//!         store, 10 salvaged chunk, 11 statement about an attachment, 12 drained node, 13 request timeout of a
//!         volume, 14 growth of a volume, 15 rescue, or with a second byte 1 the limit of re-mirroring, from 2
//!         a row of `records.rs`
//! then    the id, big-endian so that keys sort as ids do
//! ```

use crate::state::command::StoreLocation;
use crate::state::volume_limits::VolumeLimitRecord;
use alloc::string::String;
use alloc::vec::Vec;
use ashlar_types::{ChunkId, NodeId, ReplicaId, VolumeId};

/// Names an entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// The zone's name and the latest wall time that a command carried.
    Clock,
    /// A volume.
    Volume(VolumeId),
    /// A chunk.
    Chunk(ChunkId),
    /// A node.
    Node(NodeId),
    /// A client token.
    Token(String),
    /// A replica to be erased.
    Erase(ChunkId, ReplicaId),
    /// The zone's key.
    ZoneKey,
    /// A member of the control plane.
    Member(u64),
    /// A store that is revoked.
    Revoked(StoreLocation),
    /// What the salvage of a chunk may have lost.
    Salvaged(ChunkId),
    /// An operator's fencing statement for a volume's attachment.
    Fenced(VolumeId),
    /// A node that is drained.
    Draining(NodeId),
    /// A volume's request timeout, if it has one.
    ErrorAfter(VolumeId),
    /// A growth in progress.
    Growth(VolumeId),
    /// The latest rescue of the control plane.
    Rescue,
    /// The operator's limit on re-mirroring.
    Limit,
    /// A record with tagged fields: its kind and id.
    Record(u8, Vec<u8>),
}

impl Key {
    /// The range of first key bytes. A store of entries reads and clears this whole range, and keeps its own data under
    /// other bytes. Earlier releases read no further kinds, and would miss such an entry instead of rejecting its
    /// version. So new kinds use 15 followed by a second byte.
    pub const KINDS: core::ops::RangeInclusive<u8> = 1..=15;

    /// Whether its kind can have hundreds of thousands of entries, or sorts between such kinds. These keys sort in the
    /// same order as their bytes.
    pub(crate) const fn is_bulk_kind(&self) -> bool {
        matches!(self, Self::Chunk(_) | Self::Node(_) | Self::Token(_) | Self::Erase(..))
    }

    /// The volume that the entry belongs to.
    #[must_use]
    pub fn volume(&self) -> Option<VolumeId> {
        match self {
            Self::Volume(id) | Self::Fenced(id) | Self::ErrorAfter(id) | Self::Growth(id) => {
                Some(*id)
            }
            Self::Chunk(chunk) | Self::Erase(chunk, _) | Self::Salvaged(chunk) => {
                Some(chunk.volume)
            }
            Self::Clock
            | Self::Node(_)
            | Self::Token(_)
            | Self::ZoneKey
            | Self::Member(_)
            | Self::Revoked(_)
            | Self::Draining(_)
            | Self::Rescue
            | Self::Limit => None,
            Self::Record(..) => VolumeLimitRecord::volume_of(self),
        }
    }

    /// The key's bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.put(&mut out);
        out
    }

    /// Appends them.
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        fn volume(out: &mut Vec<u8>, id: VolumeId) {
            out.extend(id.zone.to_bytes());
            out.extend(id.uuid.to_be_bytes());
        }
        fn chunk(out: &mut Vec<u8>, id: ChunkId) {
            volume(out, id.volume);
            out.extend(id.index.0.to_be_bytes());
        }
        match self {
            Self::Clock => out.push(1),
            Self::Volume(id) => {
                out.push(2);
                volume(out, *id);
            }
            Self::Chunk(id) => {
                out.push(3);
                chunk(out, *id);
            }
            Self::Node(id) => {
                out.push(4);
                out.extend(id.0.to_be_bytes());
            }
            Self::Token(token) => {
                out.push(5);
                out.extend(token.as_bytes());
            }
            Self::Erase(id, replica) => {
                out.push(6);
                chunk(out, *id);
                out.extend(replica.node.0.to_be_bytes());
                out.extend(replica.store.0.to_be_bytes());
                out.extend(replica.incarnation.0.to_be_bytes());
            }
            Self::ZoneKey => out.push(8),
            Self::Member(id) => {
                out.push(7);
                out.extend(id.to_be_bytes());
            }
            Self::Revoked(place) => {
                out.push(9);
                out.extend(place.node.0.to_be_bytes());
                out.extend(place.store.0.to_be_bytes());
            }
            Self::Salvaged(id) => {
                out.push(10);
                chunk(out, *id);
            }
            Self::Fenced(id) => {
                out.push(11);
                volume(out, *id);
            }
            Self::Draining(id) => {
                out.push(12);
                out.extend(id.0.to_be_bytes());
            }
            Self::ErrorAfter(id) => {
                out.push(13);
                volume(out, *id);
            }
            Self::Growth(id) => {
                out.push(14);
                volume(out, *id);
            }
            Self::Rescue => out.push(15),
            Self::Limit => out.extend([15, 1]),
            Self::Record(kind, id) => out.extend([15, *kind].iter().chain(id)),
        }
    }
}
