//! The two data networks of a node: listeners, outgoing connections, accepted connections.
//!
//! This module knows frames and hellos, but nothing about chunks. Tasks of the runtime accept, dial and exchange
//! hellos. They then hand the socket, in a [`NetEvent`], to the thread that reads and writes it from then on
//! ([`table::ConnectionTable`]). There are no shared locks, and no tasks, timers or channels per request.
//!
//! The primary and the replication network have separate listeners, connections and queues, so that
//! an overload of one does not affect the other (design.md section 2).

mod budget;
mod client;
mod compression;
mod connection;
pub(crate) mod dial;
pub(crate) mod hello;
pub(crate) mod listen;
mod padding;
pub(crate) mod table;
mod worker;

use crate::attach_tokens::AttachTokens;
use crate::identity::ZoneIdentity;
use crate::sessions::SessionEnd;
use crate::startup_gate::StartupGate;
use ashlar_node_core::{NodeIdentity, PeerProcess};
use ashlar_proto::connector::Transport;
use ashlar_proto::token::Rights;
use ashlar_tls::LinkProtection;
use ashlar_types::message::data::{Lane, Network};
use ashlar_types::{Generation, NodeId, SessionId, StoreId, VolumeId};
use bytes::BytesMut;
use socket2::{SockRef, TcpKeepalive};
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};

use connection::CloseReason;

/// Events that may wait for a thread, and the most that it takes in one turn.
pub(crate) const EVENTS_MAX: usize = 64;

/// How long a peer may leave data unacknowledged before its connection is closed. Longer than any
/// pause of a loaded host, but short compared to the time-outs of clients: after a network failure,
/// TCP retransmission could back off for longer than a new connection takes.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(5);

/// Number of a connection within its table, in either direction: from 1, and never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ConnectionNumber(u64);

/// A connection on its way from the runtime to the thread that polls it.
type OpenSocket = (std::net::TcpStream, LinkProtection);

/// Events of the networks.
#[derive(Debug)]
pub(crate) enum NetEvent {
    /// A client or another node has connected, and the handshake is complete.
    Accepted(AcceptedConnection),
    /// This node has connected to a peer, and the handshake is complete. The dialler waits until `ended` is used or
    /// dropped.
    Linked {
        dialler: DiallerNumber,
        stream: OpenSocket,
        process: PeerProcess,
        ended: oneshot::Sender<CloseReason>,
    },
    /// Asks whether the thread is running.
    Ping(oneshot::Sender<()>),
    /// A connection attempt failed; `refused`: no process is listening.
    DialFailed { dialler: DiallerNumber, refused: bool },
}

/// Waits until the thread that receives these events has had a turn; `false` if it has ended.
pub(crate) async fn ping(events: &mpsc::Sender<NetEvent>) -> bool {
    let (ping, answer) = oneshot::channel();
    events.send(NetEvent::Ping(ping)).await.is_ok() && answer.await.is_ok()
}

/// Takes the waiting events. `waker` is woken when there may be more.
pub(crate) fn take_events(from: &mut mpsc::Receiver<NetEvent>, waker: &Waker) -> Vec<NetEvent> {
    let mut events = Vec::new();
    let taken = from.poll_recv_many(&mut Context::from_waker(waker), &mut events, EVENTS_MAX);
    if matches!(taken, Poll::Ready(1..)) {
        waker.wake_by_ref();
    }
    events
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
    Client(ClientAttachment, SessionEnd),
    /// A snapshot worker.
    Worker,
    Node {
        node: NodeId,
        network: Network,
        lane: Lane,
        process: PeerProcess,
    },
}

impl Remote {
    const fn lane(&self) -> Lane {
        match self {
            Self::Client(..) | Self::Worker => Lane::Data,
            Self::Node { lane, .. } => *lane,
        }
    }
}

/// An accepted connection after its handshake. This node never sends on one that another node has opened.
#[derive(Debug)]
pub(crate) struct AcceptedConnection {
    stream: OpenSocket,
    /// What arrived after the hello.
    arrived: BytesMut,
    remote: Remote,
    origin: AcceptedOrigin,
    /// This node's stores, marked as seen before the handshake.
    stores: watch::Receiver<Vec<StoreId>>,
}

/// Where an accepted connection comes from.
#[derive(Debug)]
struct AcceptedOrigin {
    address: SocketAddr,
    network: Network,
    /// Counts it among the open connections.
    _permit: OwnedSemaphorePermit,
}

impl AcceptedOrigin {
    fn log_end(&self, end: &CloseReason) {
        let (from, network) = (self.address, name(self.network));
        if end.is_misbehaviour() {
            tracing::warn!(
                %from, network, error = %end, "connection closed because of a protocol violation"
            );
        } else if matches!(end, CloseReason::TooSlow(_)) {
            tracing::warn!(%from, network, error = %end, "closing a client's connection");
        } else {
            tracing::debug!(%from, network, %end, "connection closed");
        }
    }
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
    /// Dials its peers.
    pub(crate) reach: Transport,
    /// Its working stores.
    pub(crate) stores: watch::Receiver<Vec<StoreId>>,
    /// Decides which clients may connect.
    pub(crate) attach_tokens: Arc<AttachTokens>,
    /// Decides which nodes may connect.
    pub(crate) zone: Arc<ZoneIdentity>,
    /// Makes clients wait after a start.
    pub(crate) startup_gate: StartupGate,
    /// To the machine's thread.
    pub(crate) data_events: mpsc::Sender<NetEvent>,
    /// To the beat thread.
    pub(crate) beat_events: mpsc::Sender<NetEvent>,
}

impl NetContext {
    /// To the thread that owns the connections of this kind.
    const fn events(&self, lane: Lane) -> &mpsc::Sender<NetEvent> {
        match lane {
            Lane::Data => &self.data_events,
            Lane::Beats => &self.beat_events,
        }
    }

    /// This process, as it is described in hellos now.
    pub(crate) fn process(&self) -> PeerProcess {
        PeerProcess { stores: self.stores.borrow().clone(), start: self.me.start }
    }

    /// Of node 1, and the receiver of its data connections.
    #[cfg(test)]
    pub(crate) fn of_test() -> (Self, mpsc::Receiver<NetEvent>) {
        let (zone, start) = ("t".parse().unwrap(), ashlar_types::StartNumber(1));
        let (data_events, received) = mpsc::channel(EVENTS_MAX);
        let net = Self {
            me: NodeIdentity { zone, node: NodeId(1), start, nonce: Default::default() },
            stores: watch::channel(vec![StoreId(5)]).1,
            attach_tokens: Arc::new(AttachTokens::empty()),
            zone: Arc::default(),
            reach: ashlar_proto::connector::transport(),
            startup_gate: crate::startup_gate::channel(false, Duration::ZERO).1,
            data_events,
            beat_events: mpsc::channel(1).0,
        };
        (net, received)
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
