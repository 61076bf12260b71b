//! Outgoing connections to peers: one task per peer and network connects, and reconnects.
//!
//! All messages of this node to a peer use the connection that this node opened, so each direction
//! between two nodes is one ordered stream. After a connection breaks, the first attempt follows at
//! once, because a dead process shows itself quickly by refusing; later attempts use backoff. A
//! connection from the peer proves that it is up, and ends the wait.

use super::hello::{self, HelloError};
use super::{DiallerNumber, NetContext, NetEvent, OpenSocket, name, set_socket_options};
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_env::task::{Task, spawn_named};
use ashlar_node_core::PeerProcess;
use ashlar_proto::link::DataStream;
use ashlar_types::NodeId;
use ashlar_types::backoff::{Backoff, BackoffPolicy};
use ashlar_types::message::cluster::PeerAddress;
use ashlar_types::message::data::{HelloRefusal, Lane, Network};
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout};

/// Reconnect backoff. A restarted peer is found within a second; jitter keeps its peers from all connecting at once.
const REDIAL: BackoffPolicy =
    BackoffPolicy { first: Duration::from_millis(50), max: Duration::from_secs(1) };
/// Connect timeout: long enough for a lost packet, which is retransmitted after a second.
const CONNECT_WITHIN: Duration = Duration::from_millis(1_500);
/// A connection that lasted this long resets the backoff.
const LINK_STABLE_AFTER: Duration = Duration::from_secs(1);

/// Local addresses of outgoing connections.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sources {
    pub(crate) primary: IpAddr,
    pub(crate) replication: IpAddr,
}

/// Opens all outgoing connections of one lane. Use it in the context of the runtime.
#[derive(Debug)]
pub(crate) struct Diallers {
    net: NetContext,
    lane: Lane,
    sources: Sources,
    last: u64,
    running: BTreeMap<(NodeId, Network), Dialler>,
}

#[derive(Debug)]
struct Dialler {
    number: DiallerNumber,
    address: SocketAddr,
    reconnect: Arc<Notify>,
    _task: Task<()>,
}

impl Diallers {
    pub(crate) fn new(net: NetContext, lane: Lane, sources: Sources) -> Self {
        Self { net, lane, sources, last: 0, running: BTreeMap::new() }
    }

    pub(super) fn credentials(&self) -> ashlar_tls::Credentials {
        self.net.reach.credentials()
    }

    /// Applies the zone's list of nodes: starts, replaces and stops diallers. Returns the
    /// connections to close because their peer has moved or left.
    pub(crate) fn update(&mut self, peers: &[PeerAddress]) -> Vec<(NodeId, Network)> {
        let mut wanted = BTreeMap::new();
        for peer in peers.iter().filter(|peer| peer.node != self.net.me.node) {
            let pair = [
                (Network::Primary, &peer.primary_address),
                (Network::Replication, &peer.replication_address),
            ];
            for (network, text) in pair {
                match text.parse::<SocketAddr>() {
                    Ok(address) => {
                        wanted.insert((peer.node, network), address);
                    }
                    Err(_) => tracing::warn!(
                        node = peer.node.0,
                        network = name(network),
                        address = %text,
                        "invalid address of a peer; cannot connect to it"
                    ),
                }
            }
        }
        let ended: Vec<_> = self
            .running
            .iter()
            .filter(|(key, dialler)| wanted.get(key) != Some(&dialler.address))
            .map(|(key, _)| *key)
            .collect();
        for key in &ended {
            self.running.remove(key);
        }
        for (key, address) in wanted {
            if !self.running.contains_key(&key) {
                let dialler = self.start(key, address);
                self.running.insert(key, dialler);
            }
        }
        ended
    }

    fn start(&mut self, (peer, network): (NodeId, Network), address: SocketAddr) -> Dialler {
        self.last += 1;
        let number = DiallerNumber(self.last);
        let reconnect = Arc::new(Notify::new());
        let source = match network {
            Network::Primary => self.sources.primary,
            Network::Replication => self.sources.replication,
        };
        let target = DialTarget { number, peer, network, lane: self.lane, address, source };
        let task =
            spawn_named("dial", keep_connected(self.net.clone(), target, Arc::clone(&reconnect)));
        Dialler { number, address, reconnect, _task: task.abort_on_drop() }
    }

    /// Peer and network of a dialler; `None` if it was stopped.
    pub(crate) fn peer_of(&self, number: DiallerNumber) -> Option<(NodeId, Network)> {
        self.running.iter().find(|(_, dialler)| dialler.number == number).map(|(key, _)| *key)
    }

    /// Ends the backoff, because the peer has just connected to this node.
    pub(crate) fn reconnect(&self, peer: NodeId, network: Network) {
        if let Some(dialler) = self.running.get(&(peer, network)) {
            dialler.reconnect.notify_one();
        }
    }
}

/// Where a dialler connects to.
#[derive(Clone, Copy, Debug)]
struct DialTarget {
    number: DiallerNumber,
    peer: NodeId,
    network: Network,
    lane: Lane,
    address: SocketAddr,
    source: IpAddr,
}

async fn keep_connected(net: NetContext, target: DialTarget, reconnect: Arc<Notify>) {
    let mut backoff = Backoff::new(REDIAL);
    let mut rng = SeededRng::system();
    let mut last_error = None;
    let events = net.events(target.lane);
    loop {
        let number = target.number;
        match connect(&net, target).await {
            Ok((stream, process)) => {
                let began = Instant::now();
                if last_error.take().is_some() {
                    let (node, network) = (target.peer.0, name(target.network));
                    tracing::info!(node, network, "reconnected to a peer");
                }
                let (ended, end) = oneshot::channel();
                let linked = NetEvent::Linked { dialler: number, stream, process, ended };
                if events.send(linked).await.is_err() {
                    return;
                }
                if let Ok(end) = end.await {
                    log_end(target, &end.to_string());
                }
                if began.elapsed() >= LINK_STABLE_AFTER {
                    backoff.reset();
                    continue;
                }
            }
            Err(error) => {
                log_failure(target, &error, &mut last_error);
                let failed = NetEvent::DialFailed { dialler: number, refused: error.is_refused() };
                if events.send(failed).await.is_err() {
                    return;
                }
            }
        }
        let wait = backoff.next_wait(rng.next_u64());
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            () = reconnect.notified() => {}
        }
    }
}

/// Why a connection could not be opened.
#[derive(Debug, thiserror::Error)]
enum DialError {
    #[error("cannot connect: {0}")]
    Connect(io::Error),
    #[error("no answer within {} ms", CONNECT_WITHIN.as_millis())]
    Silent,
    #[error("{0}")]
    Hello(#[from] HelloError),
}

impl DialError {
    /// Whether the port refuses connections, so that no process is listening.
    fn is_refused(&self) -> bool {
        matches!(self, Self::Connect(error) if error.kind() == io::ErrorKind::ConnectionRefused)
    }
}

/// Offers the newest version first, and the oldest if the peer runs an earlier release and the zone still allows that.
async fn connect(
    net: &NetContext,
    target: DialTarget,
) -> Result<(OpenSocket, PeerProcess), DialError> {
    if ashlar_proto::drill::is_cut(target.network) {
        return Err(DialError::Silent);
    }
    let (oldest, newest) = hello::peer_versions(net.zone.level());
    match connect_as(net, target, newest).await {
        Err(DialError::Hello(HelloError::RefusedByPeer(HelloRefusal::Version { .. })))
            if oldest != newest =>
        {
            connect_as(net, target, oldest).await
        }
        outcome => outcome,
    }
}

async fn connect_as(
    net: &NetContext,
    target: DialTarget,
    version: u16,
) -> Result<(OpenSocket, PeerProcess), DialError> {
    // Bind to this node's address on that network, so that the host routes the connection there and
    // a failure of one network affects only its own connections.
    let dial = DataStream::dial(
        &*net.reach,
        (net.me.zone, target.peer),
        target.address,
        Some(target.source),
    );
    let mut stream = timeout(CONNECT_WITHIN, dial)
        .await
        .map_err(|_elapsed| DialError::Silent)?
        .map_err(DialError::Connect)?;
    set_socket_options(&stream.tcp);
    let process =
        hello::introduce(&mut stream, net, target.peer, (target.network, target.lane), version)
            .await?;
    Ok(((stream.tcp.into_std().map_err(DialError::Connect)?, stream.protection), process))
}

fn log_end(target: DialTarget, end: &str) {
    tracing::info!(
        node = target.peer.0,
        network = name(target.network),
        end,
        "connection to a peer closed"
    );
}

/// Logs a failure when it differs from the previous one, not for every attempt.
fn log_failure(target: DialTarget, error: &DialError, last: &mut Option<String>) {
    let text = error.to_string();
    if last.as_ref() != Some(&text) {
        tracing::info!(
            node = target.peer.0,
            network = name(target.network),
            address = %target.address,
            error = %text,
            "cannot connect to a peer"
        );
        *last = Some(text);
    }
}
