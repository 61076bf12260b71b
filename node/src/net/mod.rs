//! The two data networks of a node: listeners, outgoing connections, accepted connections.
//!
//! This module knows frames and hellos, but nothing about chunks. Everything that happens here
//! reaches the machine's task as a [`NetEvent`] on one bounded channel; everything sent goes
//! through the [`connection::Outbound`] that the machine's task owns. There are no shared locks,
//! and no tasks, timers or channels per request.
//!
//! The primary and the replication network have separate listeners, connections and queues, so that
//! an overload of one does not affect the other (design.md section 2).

pub(crate) mod connection;
pub(crate) mod dial;
pub(crate) mod hello;
pub(crate) mod listen;
mod padding;
pub(crate) mod table;

use crate::admission::Admission;
use crate::startup_gate::StartupGate;
use ashlar_node_core::{NodeIdentity, PeerProcess};
use ashlar_proto::token::Rights;
use ashlar_types::message::data::{DataMessage, Lane, Network};
use ashlar_types::{Generation, NodeId, SessionId, StoreId, VolumeId};
use bytes::BytesMut;
use socket2::{SockRef, TcpKeepalive};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};

use connection::Credit;

/// Events that may wait for the machine's task. Each holds at most the result of one read, so this
/// limits what was read and is not handled yet. A reader that finds the channel full stops reading,
/// and TCP slows the sender down.
pub(crate) const EVENTS_MAX: usize = 64;

/// How long a peer may leave data unacknowledged before its connection is closed. Longer than any
/// pause of a loaded host, but short compared to the time-outs of clients: after a network failure,
/// TCP retransmission could back off for longer than a new connection takes.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(5);

/// Number of a connection within this process, in either direction; never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ConnectionNumber(pub(crate) u64);

/// Events of the networks.
#[derive(Debug)]
pub(crate) enum NetEvent {
    /// A client has connected, and the handshake is complete.
    ClientOpen {
        connection: ConnectionNumber,
        stream: Arc<TcpStream>,
        credit: Arc<Credit>,
        attachment: ClientAttachment,
    },
    /// Another node has connected; its frames follow. This node never sends on the connection.
    PeerOpen {
        connection: ConnectionNumber,
        stream: Arc<TcpStream>,
        node: NodeId,
        network: Network,
        process: PeerProcess,
    },
    /// Frames from an accepted connection, in order.
    Frames { connection: ConnectionNumber, messages: Vec<DataMessage> },
    /// A connection whose socket was full is writable again.
    Writable { connection: ConnectionNumber },
    /// A connection has ended, in either direction.
    Closed { connection: ConnectionNumber },
    /// This node has connected to a peer, and the handshake is complete.
    Linked {
        dialler: DiallerNumber,
        connection: ConnectionNumber,
        stream: Arc<TcpStream>,
        process: PeerProcess,
    },
    /// A connection attempt failed; `refused`: no process is listening.
    DialFailed { dialler: DiallerNumber, refused: bool },
}

/// The attachment of a client's connection, as stated in its hello and proven by its token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClientAttachment {
    pub(crate) volume: VolumeId,
    pub(crate) generation: Generation,
    pub(crate) session: SessionId,
    pub(crate) rights: Rights,
}

/// The other side of an accepted connection.
#[derive(Debug)]
pub(crate) enum Remote {
    Client(ClientAttachment),
    Node { node: NodeId, network: Network, lane: Lane, process: PeerProcess },
}

/// An accepted beat connection, on its way from the listener to the beat thread.
#[derive(Debug)]
pub(crate) struct BeatConnection {
    pub(crate) stream: std::net::TcpStream,
    /// What arrived after the hello.
    pub(crate) input: BytesMut,
    pub(crate) node: NodeId,
    pub(crate) network: Network,
    pub(crate) process: PeerProcess,
    /// Counts it among the open connections.
    pub(crate) permit: OwnedSemaphorePermit,
}

/// Number of a dialler within this process; never reused, so that late events of a stopped one are
/// recognised.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DiallerNumber(pub(crate) u64);

/// What all tasks of the networks share.
#[derive(Clone, Debug)]
pub(crate) struct NetContext {
    /// This node's identity.
    pub(crate) me: NodeIdentity,
    /// Its working stores.
    pub(crate) stores: watch::Receiver<Vec<StoreId>>,
    /// Decides which clients may connect.
    pub(crate) admission: Arc<Admission>,
    /// Makes clients wait after a start.
    pub(crate) startup_gate: StartupGate,
    /// The kind of connections that it opens to peers.
    pub(crate) lane: Lane,
    /// To the task that owns these connections.
    pub(crate) events: mpsc::Sender<NetEvent>,
    /// To the beat thread: its accepted connections.
    pub(crate) beat_connections: mpsc::Sender<BeatConnection>,
    numbers: Arc<AtomicU64>,
}

impl NetContext {
    pub(crate) fn new(
        me: NodeIdentity,
        stores: watch::Receiver<Vec<StoreId>>,
        admission: Arc<Admission>,
        startup_gate: StartupGate,
        events: mpsc::Sender<NetEvent>,
        beat_connections: mpsc::Sender<BeatConnection>,
    ) -> Self {
        let (lane, numbers) = (Lane::Data, Arc::new(AtomicU64::new(1)));
        Self { me, stores, admission, startup_gate, lane, events, beat_connections, numbers }
    }

    /// A copy for the beat thread, which receives the events of its own connections.
    pub(crate) fn for_beats(&self, events: mpsc::Sender<NetEvent>) -> Self {
        Self { lane: Lane::Beats, events, ..self.clone() }
    }

    /// This process, as it is described in hellos now.
    pub(crate) fn process(&self) -> PeerProcess {
        PeerProcess { stores: self.stores.borrow().clone(), start: self.me.start }
    }

    pub(crate) fn number(&self) -> ConnectionNumber {
        ConnectionNumber(self.numbers.fetch_add(1, Ordering::Relaxed))
    }
}

/// Sets the socket options of the data path: no delay, and detection of a dead peer.
fn set_socket_options(stream: &TcpStream) {
    let keepalive = TcpKeepalive::new()
        .with_time(Duration::from_secs(10))
        .with_interval(Duration::from_secs(3))
        .with_retries(3);
    let socket = SockRef::from(stream);
    let outcome = stream
        .set_nodelay(true)
        .and_then(|()| socket.set_tcp_keepalive(&keepalive))
        .and_then(|()| socket.set_tcp_user_timeout(Some(UNACKNOWLEDGED_MAX)));
    if let Err(error) = outcome {
        // The connection works without them; it is only slower, or its death is noticed later.
        tracing::debug!(%error, "cannot set a socket option");
    }
}

/// The name of a network in logs.
pub(crate) const fn name(network: Network) -> &'static str {
    match network {
        Network::Primary => "primary",
        Network::Replication => "replication",
    }
}
