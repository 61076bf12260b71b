//! The core's effects. The shell executes them in order and makes no decisions.

use crate::beats::BeatOrder;
use crate::layers::LAYERS;
use crate::record::{JournalSeq, Record};
use crate::snapshots::SnapshotEffect;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use ashlar_types::message::cluster::{ControlDown, ControlUp};
use ashlar_types::message::data::Refusal;
use ashlar_types::message::data::{DataMessage, Network};
use ashlar_types::message::layers::LayerReport;
use ashlar_types::message::load::LoadReport;
use ashlar_types::message::marks::MarkReport;
use ashlar_types::{BlockRange, ChunkId, Lsn, NodeId, StoreId, VolumeId};

/// Number of a client's connection, given by the shell; never reused in one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

/// Number of a read that the core asked of the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadTicket(pub u64);

/// The other end of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Endpoint {
    /// A client's connection.
    Client(ConnectionId),
    /// A node, over one of the two networks. Sends use the connection that this node dialled.
    Peer(NodeId, Network),
}

/// An action for the shell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeEffect {
    /// Send a message; drop it if the connection is gone (the core learns of that separately).
    Send {
        /// The receiver.
        to: Endpoint,
        /// What.
        message: DataMessage,
    },
    /// Send a load report to a peer; drop it if the connection is gone.
    Load {
        /// The peer.
        node: NodeId,
        /// Over which network.
        network: Network,
        /// The report.
        report: LoadReport,
    },
    /// Send the marks of stores to a peer; drop them if the connection is gone.
    Marks {
        /// The peer.
        node: NodeId,
        /// Over which network.
        network: Network,
        /// The report.
        report: MarkReport,
    },
    /// Append a record to a store's journal; report [`crate::input::NodeInput::Durable`] when it and all earlier
    /// records of that journal are on stable media.
    Persist {
        /// The store of the record's replica.
        store: StoreId,
        /// Its number in the store's journal.
        seq: JournalSeq,
        /// The record.
        record: Record,
    },
    /// Read blocks from a store. The read must reflect all records persisted there before this effect.
    Read {
        /// The store.
        store: StoreId,
        /// Identifies the completion.
        ticket: ReadTicket,
        /// The chunk.
        chunk: ChunkId,
        /// The blocks.
        range: BlockRange,
        /// The same blocks in lower layers, from the top down. The store may read one of these ranges instead, if `range`
        /// and the ranges before that one have no data at the moment of the read.
        below: Vec<BlockRange>,
        /// Report only which blocks have data, without the data.
        status_only: bool,
    },
    /// An action for snapshots.
    Snapshot(SnapshotEffect),
    /// Send a message to the control plane; drop it if that is unreachable.
    Control(ControlUp),
    /// The same for answers to orders about layers.
    Layers(Vec<LayerReport>),
    /// Addresses or keys from the control plane that a peer has relayed. The shell uses them; otherwise it gets them
    /// from the node's own stream.
    RelayedOrder(ControlDown),
    /// No replica of the volume is left here, so the shell may forget its attachments.
    VolumeLeft(VolumeId),
    /// Log this for the operator.
    Alarm(Alarm),
}

/// An event that is logged for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Alarm {
    /// This primary lacks writes that a secondary knows to be committed: its store lost data. It
    /// does not serve; another must be elected.
    LacksCommitted {
        /// The chunk.
        chunk: ChunkId,
        /// End of this replica's prefix.
        last: Lsn,
        /// The committed position known to a secondary.
        committed: Lsn,
    },
    /// This replica lacks what another one has committed, although no store has found damage. It is out of service.
    RolledBack {
        /// The chunk.
        chunk: ChunkId,
        /// The node of the other replica.
        newer: NodeId,
    },
    /// A store lacks an adoption that a peer remembers. Its replicas wait for the control plane.
    StoreRestored {
        /// The store.
        store: StoreId,
        /// The peer.
        peer: NodeId,
    },
    /// A returning replica has writes that the restarted one lacked, and nothing shows that they were acknowledged.
    TailDiscarded {
        /// The chunk.
        chunk: ChunkId,
        /// The node of the returning replica.
        node: NodeId,
        /// How many writes.
        writes: usize,
    },
    /// A replica has committed writes that the chunk's history lacks, and the chunk continues without them.
    CommittedDiscarded {
        /// The chunk.
        chunk: ChunkId,
        /// The node of that replica.
        node: NodeId,
    },
    /// A configuration names this node with another incarnation or contradicts itself.
    ConfigRefused {
        /// The chunk.
        chunk: ChunkId,
    },
    /// The store could not read a range.
    Unreadable {
        /// The chunk.
        chunk: ChunkId,
        /// The range.
        range: BlockRange,
    },
    /// As primary: a range that was damaged on some replica is rewritten on all.
    Repaired {
        /// The chunk.
        chunk: ChunkId,
        /// The range.
        range: BlockRange,
    },
    /// As primary: no in-sync replica can read the range.
    Lost {
        /// The chunk.
        chunk: ChunkId,
        /// The range.
        range: BlockRange,
    },
    /// A store has failed. Its replicas are gone, and the node continues with its other stores.
    StoreLost {
        /// The store.
        store: StoreId,
        /// How many replicas it held.
        replicas: usize,
    },
    /// A peer's clock runs faster than leases allow for: its leases are not used, and every read
    /// that needs one is confirmed instead.
    ClockRunsAhead {
        /// The peer.
        node: NodeId,
    },
}

/// Maximum proposals per message: well below the frame size limit, as a peer may relay them.
const PROPOSALS_MAX: usize = 1_024;

/// Effects in order.
#[derive(Debug, Default)]
pub struct NodeOutbox {
    effects: Vec<NodeEffect>,
    /// Index of the last effect with proposals.
    proposals: Option<usize>,
    orders: Vec<BeatOrder>,
    /// What primaries have answered to the layers of their chunks.
    pub(crate) for_layers: VecDeque<DataMessage>,
}

impl NodeOutbox {
    /// Adds an effect. Proposals are merged into the previous proposal message: when a node is lost, thousands of
    /// chunks each make one, and the stream's queue is short. Moving them forward is safe, as the record that a
    /// proposal depends on is already durable when it is added.
    pub fn push(&mut self, mut effect: NodeEffect) {
        if let NodeEffect::Control(ControlUp::Propose(more)) = &mut effect {
            let last = self.proposals.and_then(|at| self.effects.get_mut(at));
            if let Some(NodeEffect::Control(ControlUp::Propose(proposals))) = last
                && proposals.len() + more.len() <= PROPOSALS_MAX
            {
                return proposals.append(more);
            }
            self.proposals = Some(self.effects.len());
        }
        match effect {
            NodeEffect::Send { to: Endpoint::Client(LAYERS), message } => {
                return self.for_layers.push_back(message);
            }
            NodeEffect::Send {
                to: Endpoint::Client(_),
                message:
                    DataMessage::ConfigIs { ref mut config, .. }
                    | DataMessage::Refused {
                        refusal:
                            Refusal::WrongEpoch(ref mut config) | Refusal::NotPrimary(ref mut config),
                        ..
                    },
            } => config.blocks = config.layout().for_clients().encode(),
            _ => {}
        }
        self.effects.push(effect);
    }

    /// Adds an order to the beat core. Effects do not wait for it. Anything that depends on it waits until the beat
    /// core reports that it is in force.
    pub(crate) fn order(&mut self, order: BeatOrder) {
        self.orders.push(order);
    }

    /// Drains all orders to the beat core, in order.
    pub fn drain_orders(&mut self) -> alloc::vec::Drain<'_, BeatOrder> {
        self.orders.drain(..)
    }

    /// Drains all effects, in order.
    pub fn drain(&mut self) -> alloc::vec::Drain<'_, NodeEffect> {
        self.proposals = None;
        self.effects.drain(..)
    }

    /// The number of effects.
    pub(crate) const fn len(&self) -> usize {
        self.effects.len()
    }

    /// The effects from index `len` onward.
    pub(crate) fn since(&mut self, len: usize) -> impl Iterator<Item = &mut NodeEffect> {
        self.effects.iter_mut().skip(len)
    }

    /// Removes and returns the effects from index `len` onward.
    pub(crate) fn take_since(&mut self, len: usize) -> Vec<NodeEffect> {
        self.proposals = self.proposals.filter(|at| *at < len);
        self.effects.split_off(len)
    }

    /// Whether there is nothing to do.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.effects.is_empty() && self.orders.is_empty()
    }
}
