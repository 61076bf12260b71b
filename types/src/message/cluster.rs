//! Messages between a node and its zone's control plane.
//!
//! Level-triggered: configurations and reports carry the whole current state of a chunk and the
//! newest one wins, so a lost or repeated message does no harm (design.md section 9).

use crate::config::ChunkConfig;
use crate::epoch::{ControlTerm, Epoch, Generation, Lsn, StartNumber};
use crate::id::{ChunkId, NodeId, ReplicaId, StoreId, VolumeId, ZoneId};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

/// Version of the node stream that this build supports.
pub const CLUSTER_PROTOCOL_VERSION: u32 = 4;

/// First message of a node's stream to the control plane.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    /// [`CLUSTER_PROTOCOL_VERSION`] of the node.
    pub version: u32,
    /// Zone of the node.
    pub zone: ZoneId,
    /// The node.
    pub node: NodeId,
    /// Its working stores, at least one. Replicas on its other stores are unavailable. A node id
    /// whose running process has none of these stores is refused.
    pub stores: Vec<StoreId>,
    /// Start number of its process.
    pub start: StartNumber,
    /// `ip:port` of its listener on the primary network.
    pub primary_address: String,
    /// `ip:port` of its listener on the replication network.
    pub replication_address: String,
    /// Label of what fails together with the node, such as a power feed or a switch. Empty:
    /// unknown.
    pub rack: String,
}

/// Messages from a node to the control plane, after its registration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ControlUp {
    /// Periodic heartbeat, every 300 ms.
    Heartbeat(Heartbeat),
    /// State of replicas: all of them when the stream opens, then only changes.
    Replicas(Vec<ReplicaReport>),
    /// Configuration changes that this node asks for as primary.
    Propose(Vec<Proposal>),
    /// A message from another node whose own stream is down (design.md section 5). Never relayed
    /// again.
    Relayed(Relayed),
    /// Answer to [`ControlDown::TellConfigs`].
    Configs(Vec<HeldConfig>),
}

/// The configuration of a chunk that a node knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldConfig {
    /// The chunk.
    pub chunk: ChunkId,
    /// The newest one known; `None` if the node holds no replica.
    pub config: Option<ChunkConfig>,
    /// The node held a replica that was erased on order, or lost with its store.
    pub erased: bool,
}

/// A message that a node sends through another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Relayed {
    /// The node that it comes from.
    pub node: NodeId,
    /// One of that node's stores.
    pub store: StoreId,
    /// Start number of its process, if the relay knows it.
    pub start: Option<StartNumber>,
    /// The message.
    pub message: Box<ControlUp>,
}

/// A node's view of its own stores and of its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Heartbeat {
    /// Its working stores.
    pub stores: Vec<StoreState>,
    /// Reachability of each peer that shares chunks with this node.
    pub peers: Vec<PeerEvidence>,
    /// Some of the volumes of which the node remembers erased replicas. Answered by [`ControlDown::Ended`].
    pub noted: Vec<NotedVolume>,
    /// How long the node, as a primary, waits for absent replicas before rebuilding them on other nodes. Informational
    /// only. Zero: unknown.
    pub readopt_window: Duration,
    /// Durations of its searches since the process started. Informational only.
    pub search_times: Vec<SearchTime>,
    /// Searches since the process started, including unsuccessful ones.
    pub searches: u64,
    /// Bytes received to fill the node's replicas since the process started.
    pub copied_bytes: u64,
    /// Outgoing traffic on the primary network. Informational only. `None` if the node does not know that network's
    /// capacity.
    pub primary_use: Option<NetworkUse>,
    /// Likewise for the replication network.
    pub replication_use: Option<NetworkUse>,
}

/// A node's outgoing traffic on one network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NetworkUse {
    /// Data bytes sent in the last full second.
    pub bytes_per_second: u64,
    /// Its limit on data bytes sent per second.
    pub ceiling_bytes_per_second: u64,
}

/// A histogram bucket: the searches that placed a replica within a given time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SearchTime {
    /// Upper bound of the bucket. The last bucket also counts longer searches.
    pub within_millis: u32,
    /// Searches in this bucket, excluding those in lower buckets.
    pub searches: u32,
}

/// A volume of which a node remembers erased replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotedVolume {
    /// The volume.
    pub volume: VolumeId,
    /// The highest epoch up to which incarnations of any of its chunks are refused.
    pub upto: Epoch,
}

/// State of a store, as its node reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreState {
    /// The store.
    pub store: StoreId,
    /// Bytes that replicas may use.
    pub capacity_bytes: u64,
    /// Bytes that replicas use.
    pub used_bytes: u64,
    /// Progress of its scrub.
    pub scrub: ScrubState,
}

/// Progress of a store's background scrub.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubState {
    /// Complete passes over all blocks since the process started.
    pub cycles: u64,
    /// Progress of the current pass in thousandths; 1000 between two passes.
    pub done_permille: u32,
    /// Current read limit of the scrub.
    pub bytes_per_second: u64,
}

/// Whether one node reaches another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerEvidence {
    /// The peer.
    pub node: NodeId,
    /// Over the primary network.
    pub primary_net: PathState,
    /// Over the replication network.
    pub replication_net: PathState,
    /// Degradation of the primary network while it is up. Informational only.
    pub primary_poor: Option<PoorPath>,
    /// Likewise for the replication network.
    pub replication_poor: Option<PoorPath>,
}

/// A path that is up, but was slow or lossy over the last 30 seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PoorPath {
    /// Typical beat round-trip time; 0 if the path is not slow.
    pub round_trip_millis: u32,
    /// Packets lost and retransmitted, per thousand; 0 if the path is not lossy.
    pub lost_permille: u32,
    /// How long the path has been degraded.
    pub since_millis: u32,
}

/// State of one path to a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PathState {
    /// Not tried yet.
    #[default]
    Unknown,
    /// Answers heartbeats.
    Up,
    /// No answer for this long.
    Silent {
        /// Since the last answer.
        millis: u32,
    },
    /// The port refuses connections: no process is listening.
    Refused,
}

/// State of one replica, as its node reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaReport {
    /// The chunk.
    pub chunk: ChunkId,
    /// The replica.
    pub replica: ReplicaId,
    /// Epoch that it has durably adopted.
    pub adopted: Epoch,
    /// Generation that it has durably adopted.
    pub generation: Generation,
    /// Its current role or condition.
    pub state: ReplicaState,
}

/// Role or condition of a replica, as its node reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaState {
    /// Primary that serves reads and writes.
    Serving,
    /// Primary that has not opened its term yet.
    Opening,
    /// In-sync secondary.
    Following,
    /// Being filled.
    Filling {
        /// Blocks copied so far.
        blocks_done: u32,
    },
    /// Not in the in-sync set.
    Stale,
    /// Its store has lost part of it. It does not participate, and its remaining content cannot be trusted.
    Suspect,
    /// Erased on order.
    Gone,
}

impl ReplicaState {
    /// Whether the replica can neither serve nor follow, so that the control plane has to decide
    /// about it.
    #[must_use]
    pub const fn is_unusable(self) -> bool {
        matches!(self, Self::Stale | Self::Suspect | Self::Gone)
    }
}

/// A change of a chunk's configuration that its primary asks for; a compare-and-set on the epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The chunk.
    pub chunk: ChunkId,
    /// The epoch that the proposer has adopted; the proposal is void if it is not the current one.
    pub epoch: Epoch,
    /// The proposer, which must be the primary.
    pub proposer: ReplicaId,
    /// The change.
    pub change: Change,
}

/// The changes that a primary may ask for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Mark an unresponsive in-sync secondary as stale.
    RemoveSecondary {
        /// The secondary.
        replica: ReplicaId,
        /// The evidence against it.
        reason: RemovalReason,
    },
    /// Refill a stale replica that is reachable again.
    ReadoptStale {
        /// The stale replica.
        replica: ReplicaId,
    },
    /// Find a node with space for a new replica: replicas are missing, and no stale replica is
    /// reachable.
    SeekLearner,
    /// Remove a learner that does not answer: it becomes stale, or is forgotten if it never was in
    /// sync.
    RemoveLearner {
        /// The learner.
        replica: ReplicaId,
    },
    /// Elect another primary: this one's disk is slower than those of its secondaries.
    StepDown {
        /// How long writes have waited for this disk alone.
        millis: u32,
    },
    /// Elect another in-sync replica as primary; this one stays in sync as a secondary. Sent when
    /// the control plane has asked for it ([`ControlDown::AskToFollow`]).
    Follow,
    /// Promote a fully filled learner to the in-sync set.
    PromoteLearner {
        /// The learner.
        replica: ReplicaId,
        /// Its contiguous durable prefix when this was proposed.
        durable: Lsn,
    },
}

/// Evidence for the removal of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemovalReason {
    /// No acknowledgement and no heartbeat on either network for this long.
    Silent {
        /// Since the last message.
        millis: u32,
    },
    /// Its ports refuse connections on both networks.
    Refused,
    /// It reports itself that it is stale, gone, or does not hold the replica.
    ReportedGone,
    /// It answers, but writes that all others have acknowledged wait for it.
    Slow {
        /// For one write.
        millis: u32,
    },
}

/// A message of the control plane with the term of the leader that sent it. A node refuses orders
/// from a deposed leader: their term is lower than one that it has seen (design.md section 9).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Order {
    /// Raft term of the sending leader.
    pub term: ControlTerm,
    /// The message itself.
    pub message: ControlDown,
}

/// Messages from the control plane to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ControlDown {
    /// Newest committed configurations of chunks of which the node holds a replica.
    Configs(Vec<ChunkConfig>),
    /// All nodes of the zone with their addresses; replaces the previous list.
    Peers(Vec<PeerAddress>),
    /// `ip:port` of the members of the control plane, sent when they change; replaces the previous
    /// list. Used by the node's shell, which connects to them.
    Members(Vec<String>),
    /// Replicas of deleted volumes, to be erased. Confirmed by [`ReplicaState::Gone`].
    Erase(Vec<(ChunkId, ReplicaId)>),
    /// Public key that verifies the zone's attachment tokens (`proto/src/token.rs`).
    ZoneKey([u8; 32]),
    /// New limits for searches for space.
    Search(SearchBudget),
    /// Asks the primary of each chunk, at the given epoch, to hand over: clients or peers do not
    /// reach it. The primary agrees with [`Change::Follow`] if it can serve as a secondary.
    AskToFollow(Vec<(ChunkId, Epoch)>),
    /// Asks which configurations of these chunks the node has, after the control plane was
    /// recovered from a single member (design.md section 9). Answered by [`ControlUp::Configs`].
    TellConfigs(Vec<ChunkId>),
    /// Volumes from the node's heartbeat that have ended: they are deleted, no node has a replica left, and their ids
    /// are never reused. The node then needs only one record for the whole volume.
    Ended(Vec<VolumeId>),
    /// To be passed on to a node whose own stream is down. Never relayed again.
    Relay {
        /// The node that it is for.
        to: NodeId,
        /// The message.
        message: Box<ControlDown>,
    },
    /// A proposal was refused; the reason is for logs and status only.
    ProposalRefused {
        /// The chunk.
        chunk: ChunkId,
        /// Epoch of the proposal.
        epoch: Epoch,
        /// The reason, as text.
        reason: String,
    },
}

/// Limits on a node's searches for space for new replicas, and on what it copies to them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SearchBudget {
    /// After a large outage: only chunks with one replica left, or with blocked writes, may search.
    pub only_urgent: bool,
    /// Searches that one node may start per second; at least 1.
    pub per_second: u32,
    /// A hard limit that overrides the other two fields, however urgent a chunk is. May be 0: an operator has stopped
    /// searches, or no node has free space.
    pub most_per_second: Option<u32>,
    /// This node's share of the zone's copy bandwidth for non-urgent chunks; 0: unlimited.
    pub copy_bytes_per_second: u64,
}

impl SearchBudget {
    /// The limits when nothing is wrong (design.md section 7).
    pub const FULL: Self = Self::of_all(100);

    /// A budget of `per_second` searches, open to all chunks of a node.
    #[must_use]
    pub const fn of_all(per_second: u32) -> Self {
        Self { only_urgent: false, per_second, most_per_second: None, copy_bytes_per_second: 0 }
    }

    /// A budget for urgent chunks only.
    #[must_use]
    pub const fn of_urgent(per_second: u32) -> Self {
        Self { only_urgent: true, ..Self::of_all(per_second) }
    }

    /// Whether searches are not limited.
    #[must_use]
    pub fn is_full(self) -> bool {
        Self { copy_bytes_per_second: 0, ..self } == Self::FULL
    }
}

/// Addresses of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddress {
    /// The node.
    pub node: NodeId,
    /// The first of its stores. Zero tells its peers that all have failed, so that they do not wait for it.
    pub store: StoreId,
    /// `ip:port` on the primary network.
    pub primary_address: String,
    /// `ip:port` on the replication network.
    pub replication_address: String,
}
