//! The core's effects. The shell executes them in order and makes no decisions.

use crate::beats::BeatOrder;
use crate::record::{JournalSeq, Record};
use alloc::vec::Vec;
use ashlar_types::message::cluster::{ControlDown, ControlUp};
use ashlar_types::message::data::{DataMessage, Network};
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

/// One thing to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeEffect {
    /// Send a message; if the connection is gone, drop it (the core learns of that by itself).
    Send {
        /// The receiver.
        to: Endpoint,
        /// What.
        message: DataMessage,
    },
    /// Append a record to the journal of a store; report [`crate::input::NodeInput::Durable`] when it
    /// and all before it there are on stable media.
    Persist {
        /// The store of the record's replica.
        store: StoreId,
        /// Its number in the store's journal.
        seq: JournalSeq,
        /// The record.
        record: Record,
    },
    /// Read blocks from a store; all records persisted there before this effect must be seen.
    Read {
        /// The store.
        store: StoreId,
        /// Number for the answer.
        ticket: ReadTicket,
        /// The chunk.
        chunk: ChunkId,
        /// The blocks.
        range: BlockRange,
        /// Only which of them have data is wanted, not the data.
        survey: bool,
    },
    /// Tell the control plane; if it cannot be reached, drop it.
    Control(ControlUp),
    /// Addresses or keys from the control plane that a peer has relayed. The shell uses them; otherwise it gets them
    /// from the node's own stream.
    Told(ControlDown),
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
        /// What a secondary knows to be committed.
        committed: Lsn,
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
    /// As primary: a range that was damaged somewhere is written anew everywhere.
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
    /// A store has failed: its replicas are gone from this node, which goes on with its others.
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

/// Proposals in one message: well below the largest frame, in which a peer may relay them.
const PROPOSALS_MAX: usize = 1_024;

/// Effects in order.
#[derive(Debug, Default)]
pub struct NodeOutbox {
    effects: Vec<NodeEffect>,
    /// Where the last proposals are.
    proposals: Option<usize>,
    orders: Vec<BeatOrder>,
}

impl NodeOutbox {
    /// Adds an effect. Proposals are merged into the message with the proposals before them: when a node is lost,
    /// thousands of chunks make one, and the stream's queue is short. Moving them forward is safe, as the record that
    /// a proposal rests on is durable when the proposal is added.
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
        self.effects.push(effect);
    }

    /// Adds an order to the beat core. Effects do not wait for it. What has to wait does so until the beat core
    /// reports that the order is in force.
    pub(crate) fn order(&mut self, order: BeatOrder) {
        self.orders.push(order);
    }

    /// Takes all orders to the beats out, in order.
    pub fn drain_orders(&mut self) -> alloc::vec::Drain<'_, BeatOrder> {
        self.orders.drain(..)
    }

    /// Takes all effects out, in order.
    pub fn drain(&mut self) -> alloc::vec::Drain<'_, NodeEffect> {
        self.proposals = None;
        self.effects.drain(..)
    }

    /// How many there are.
    pub(crate) const fn len(&self) -> usize {
        self.effects.len()
    }

    /// Those that were added since there were so many.
    pub(crate) fn since(&mut self, len: usize) -> impl Iterator<Item = &mut NodeEffect> {
        self.effects.iter_mut().skip(len)
    }

    /// Takes out those that were added since there were so many.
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
