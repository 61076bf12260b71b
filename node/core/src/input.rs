//! Inputs of the data core.

use crate::beats::BeatEvent;
use crate::outbox::{ConnectionId, Endpoint, ReadTicket};
use crate::peers::PeerProcess;
use crate::record::JournalSeq;
use crate::snapshots::SnapshotInput;
use alloc::boxed::Box;
use alloc::vec::Vec;
use ashlar_types::level::FeatureLevel;
use ashlar_types::message::cluster::Order;
use ashlar_types::message::data::{DataMessage, Network};
use ashlar_types::message::load::{IoLimit, LoadReport};
use ashlar_types::message::marks::MarkReport;
use ashlar_types::message::peer::PeerMessage;
use ashlar_types::message::sealed::SealedRelay;
use ashlar_types::{BlockData, BlockRange, ChunkId, NodeId, StoreId, VolumeId};

/// Everything that the data core reacts to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeInput {
    /// Timer tick, about every 50 ms. More frequent ticks are harmless.
    Tick,
    /// A frame arrived. For a peer, the endpoint names the network on which it arrived.
    Frame {
        /// The sender.
        from: Endpoint,
        /// The message.
        message: DataMessage,
    },
    /// A peer's message arrived with fields that its released form lacks.
    Extended {
        /// The peer.
        node: NodeId,
        /// Over which network.
        network: Network,
        /// The message.
        message: Box<PeerMessage>,
    },
    /// A peer's load report arrived.
    Load {
        /// The peer.
        node: NodeId,
        /// The report.
        report: LoadReport,
    },
    /// A peer's marks of stores arrived.
    Marks {
        /// The peer.
        node: NodeId,
        /// The report.
        report: MarkReport,
    },
    /// A sealed message arrived. The core ignores it: the shell has the key, and opens it or passes it on.
    Sealed {
        /// The peer.
        node: NodeId,
        /// Over which network.
        network: Network,
        /// The message.
        sealed: SealedRelay,
    },
    /// The nodes of the zone that an earlier process knew. Given before the first tick or frame.
    KnownPeers(Vec<NodeId>),
    /// An input that concerns snapshots. What follows from it may wait for [`Self::BatchEnd`].
    Snapshot(SnapshotInput),
    /// An order of the leader about layers.
    Layers(ashlar_types::message::layers::LayerOrder),
    /// The limits of some volumes. Those without a replica here are ignored.
    VolumeLimits(Vec<(VolumeId, IoLimit)>),
    /// All received frames are handled: queries that serve several of them are sent now.
    BatchEnd,
    /// A connection that this node dialled is established, and hellos are exchanged.
    LinkUp {
        /// The peer.
        node: NodeId,
        /// Over which network.
        network: Network,
        /// The process at the other end.
        process: PeerProcess,
    },
    /// A dialled connection broke or could not be made.
    LinkDown {
        /// The peer.
        node: NodeId,
        /// Over which network.
        network: Network,
        /// The connection was refused: no process listens there.
        refused: bool,
    },
    /// A client's connection ended.
    ClientGone {
        /// Which.
        connection: ConnectionId,
        /// The only volume that the connection accessed.
        volume: VolumeId,
    },
    /// All records of a store up to this one are on stable media.
    Durable {
        /// The store.
        store: StoreId,
        /// The last of them.
        seq: JournalSeq,
    },
    /// A store has failed. Records that were not durable may or may not be on its disk.
    StoreFailed {
        /// The store.
        store: StoreId,
    },
    /// A store read has completed. The content is `None` if the range cannot be read.
    BlocksRead {
        /// The read.
        ticket: ReadTicket,
        /// Content of the whole range.
        content: Option<BlockData>,
    },
    /// A message of the beat core.
    Beats(BeatEvent),
    /// A stream to the control plane was opened: the node reports all its replicas.
    ControlUp,
    /// The stream has ended.
    ControlLost,
    /// A store has found damage without a read. The scrub reads these blocks ahead of their turn.
    Damaged {
        /// The store.
        store: StoreId,
        /// Their chunk.
        chunk: ChunkId,
        /// The blocks; they may exceed the chunk.
        range: BlockRange,
    },
    /// A message of the control plane.
    Control(Order),
    /// The feature level of the zone. Until it is known, the core assumes the lowest.
    Level(FeatureLevel),
    /// In an overcommitted zone, the percentage from which a store takes no first writes.
    WriteLimit(Option<u64>),
    /// The volumes that crash nodes. See [`crate::DataCore::must_reconnect`].
    Contain(alloc::collections::BTreeSet<VolumeId>),
    /// Space usage of a store.
    Space {
        /// The store.
        store: StoreId,
        /// Capacity, in bytes.
        capacity_bytes: u64,
        /// Used space, in bytes.
        used_bytes: u64,
    },
}

impl NodeInput {
    /// The input for a message that has arrived from a peer.
    #[must_use]
    pub fn from_peer(node: NodeId, network: Network, message: PeerMessage) -> Self {
        if message.is_extended() {
            Self::Extended { node, network, message: Box::new(message) }
        } else {
            Self::Frame { from: Endpoint::Peer(node, network), message: message.released }
        }
    }
}
