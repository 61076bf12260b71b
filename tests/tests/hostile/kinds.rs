//! Describes a kind of hostile bytes: its target, how it ends, and which replies are allowed.

use super::frames;
use super::grpc;
use super::nbd;
use super::rng::Rng;
use ashlar_types::{Generation, VolumeId, ZoneId};
use std::path::PathBuf;

/// The target socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TargetSocket {
    /// The NBD socket.
    Nbd,
    /// A node's primary or replication network.
    Data,
    /// Only a node's primary network: client messages.
    Primary,
    /// Only a node's replication network: node messages.
    Replication,
    /// A member of the control plane: its calls, the nodes' streams and Raft share the port.
    Member,
}

/// What the sender does after sending its bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum After {
    /// Waits: the other side must close by itself.
    Waits,
    /// Shuts down its sending side, and reads to the end.
    EndsAndReads,
    /// Closes without reading anything.
    Leaves,
}

/// Checks a reply that was read to its end.
pub(crate) type ReplyCheck = fn(&[u8]) -> Result<(), String>;

/// One kind.
pub(crate) struct Kind {
    pub(crate) name: &'static str,
    pub(crate) target: TargetSocket,
    pub(crate) after: After,
    pub(crate) make: fn(&mut Rng, &World) -> Vec<u8>,
    pub(crate) check: ReplyCheck,
}

/// Inputs for generating bytes, and the target addresses.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) socket: PathBuf,
    pub(crate) size_bytes: u64,
    pub(crate) zone: ZoneId,
    pub(crate) nodes: Vec<NodePorts>,
    pub(crate) members: Vec<String>,
    /// An unused volume that was attached only for its token.
    pub(crate) bait: Bait,
}

/// A node's addresses.
#[derive(Debug)]
pub(crate) struct NodePorts {
    pub(crate) primary: String,
    pub(crate) replication: String,
}

/// A token for a volume.
#[derive(Debug)]
pub(crate) struct Bait {
    pub(crate) volume: VolumeId,
    pub(crate) generation: Generation,
    pub(crate) token: Vec<u8>,
}

/// All kinds.
pub(crate) fn all() -> Vec<Kind> {
    let mut kinds = nbd::kinds();
    kinds.extend(frames::kinds());
    kinds.extend(grpc::kinds());
    kinds
}
