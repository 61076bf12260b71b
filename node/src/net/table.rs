//! All open connections of one thread: the machine's, or the beat thread's.
//!
//! Converts frames and network events to inputs of the core, and sends the core's messages on the right connection.
//!
//! Rules:
//! - A peer's newer connection on the same network replaces the older one, and nothing more is read from the older one.
//! - A connection that fails, or whose other side reads too slowly, is closed at once, and the core is told.

use super::budget::{BudgetCharge, ClientBudget};
use super::client::ConnectedClient;
use super::compression::{FrameCompressor, expand};
use super::connection::{CloseReason, DataSocket, Inbound, Outbound, SECOND_HELLO, TURN_BYTES};
use super::dial::Diallers;
use super::padding::padding;
use super::worker::ConnectedWorker;
use super::{
    AcceptedConnection, AcceptedOrigin, ConnectionNumber, NetEvent, OpenSocket, Remote, name,
};
use crate::metrics::SendSample;
use ashlar_env::poller::{ReadySource, Registry};
use ashlar_env::tcp::{self, SentPackets};
use ashlar_node_core::{ConnectionId, Endpoint, NodeInput, PeerProcess, SnapshotInput};
use ashlar_proto::drill::is_cut;
use ashlar_proto::frame::{AnyFrame, Frame, FrameQueue, push_compressed, push_extended};
use ashlar_tls::Credentials;
use ashlar_types::message::cluster::PeerAddress;
use ashlar_types::message::cut::CutMessage;
use ashlar_types::message::data::{DataMessage, Network};
use ashlar_types::message::peer::PeerMessage;
use ashlar_types::{NodeId, Time};
use socket2::SockRef;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;
use tokio::sync::oneshot;

/// Most bytes that may wait for one peer. The blocks are shared with the writes in flight, so this
/// costs little memory; it must hold everything that is sent again after a reconnect.
const PEER_OUTBOUND_BYTES_MAX: usize = 256 << 20;

/// On a connection that carries no data back, TCP acknowledges each small message with a packet of its own. With delayed
/// acknowledgements it is every second one. Linux forgets the request after a pause, so it is repeated this often.
const DELAY_ACKS_EVERY: u32 = 64;

/// How often paused clients are checked. Two checks are well within the 5 s after which a client gives up a connection
/// that is not read.
const CHECK_PAUSED_EVERY: Duration = Duration::from_secs(1);

/// All open connections. Each is watched with its number as the token.
#[derive(Debug)]
pub(crate) struct ConnectionTable {
    diallers: Diallers,
    registry: Registry,
    last: ConnectionNumber,
    clients: BTreeMap<ConnectionNumber, ConnectedClient>,
    workers: BTreeMap<ConnectionNumber, ConnectedWorker>,
    budget: ClientBudget,
    pub(crate) compressor: FrameCompressor,
    paused_checked: Time,
    credentials: Credentials,
    /// Their version when all connections were last found to hold.
    trust_checked: Option<u64>,
    /// Accepted from peers: this node only reads from them.
    accepted: BTreeMap<ConnectionNumber, InboundPeer>,
    /// Opened by this node: it only writes to them.
    links: BTreeMap<(NodeId, Network), OutboundPeer>,
    /// Connections with frames to flush.
    touched: Vec<Endpoint>,
    /// Connections whose buffer may hold frames: new ones, and clients that have credit again.
    unread: Vec<ConnectionNumber>,
}

#[derive(Debug)]
struct InboundPeer {
    socket: DataSocket,
    inbound: Inbound,
    origin: AcceptedOrigin,
    node: NodeId,
    process: PeerProcess,
    /// Counts the turns in which it was read.
    reads: u32,
}

#[derive(Debug)]
struct OutboundPeer {
    connection: ConnectionNumber,
    socket: DataSocket,
    outbound: Outbound,
    /// Tells the dialler to connect again.
    ended: oneshot::Sender<CloseReason>,
}

impl ConnectionTable {
    pub(crate) fn new(diallers: Diallers, registry: Registry) -> Self {
        Self {
            credentials: diallers.credentials(),
            trust_checked: None,
            diallers,
            registry,
            last: ConnectionNumber(0),
            clients: BTreeMap::new(),
            workers: BTreeMap::new(),
            budget: ClientBudget::default(),
            compressor: FrameCompressor::default(),
            paused_checked: Time::ZERO,
            accepted: BTreeMap::new(),
            links: BTreeMap::new(),
            touched: Vec::new(),
            unread: Vec::new(),
        }
    }

    /// Applies a new list of the zone's nodes.
    pub(crate) fn update_peers(&mut self, peers: &[PeerAddress], inputs: &mut Vec<NodeInput>) {
        for (node, network) in self.diallers.update(peers) {
            if self.links.remove(&(node, network)).is_some() {
                inputs.push(NodeInput::LinkDown { node, network, refused: false });
            }
        }
    }

    /// Makes all peers reconnect, because only the handshake tells them which stores this node has. Their primaries
    /// would otherwise wait for the replicas of a failed store to return.
    pub(crate) fn close_accepted_peers(&mut self) {
        self.accepted.clear();
    }

    /// Handles a network event; adds the resulting inputs of the core to `inputs`.
    pub(crate) fn on_event(&mut self, event: NetEvent, inputs: &mut Vec<NodeInput>) {
        match event {
            NetEvent::Accepted(accepted) => self.on_accepted(accepted),
            NetEvent::Linked { dialler, stream, process, ended } => {
                if let Some((node, network)) = self.diallers.peer_of(dialler)
                    && let Some((connection, socket)) = self.watch(stream)
                {
                    let outbound = Outbound::new(PEER_OUTBOUND_BYTES_MAX);
                    let link = OutboundPeer { connection, socket, outbound, ended };
                    self.links.insert((node, network), link);
                    inputs.push(NodeInput::LinkUp { node, network, process });
                }
            }
            NetEvent::Ping(answer) => _ = answer.send(()),
            NetEvent::DialFailed { dialler, refused } => {
                if let Some((node, network)) = self.diallers.peer_of(dialler) {
                    inputs.push(NodeInput::LinkDown { node, network, refused });
                }
            }
        }
    }

    /// Numbers a new connection, and has the poller watch it.
    fn watch(
        &mut self,
        (stream, protection): OpenSocket,
    ) -> Option<(ConnectionNumber, DataSocket)> {
        self.last.0 += 1;
        // Its handshake may be older than the last check.
        self.trust_checked = None;
        let watched = self.registry.watch(stream, self.last.0);
        let watched = watched.inspect_err(|error| tracing::warn!(%error, "cannot poll a socket"));
        Some((self.last, DataSocket(watched.ok()?, protection)))
    }

    fn on_accepted(&mut self, accepted: AcceptedConnection) {
        let AcceptedConnection { stream, arrived, remote, origin, stores } = accepted;
        // The handshake may have listed a store that has failed since.
        if matches!(remote, Remote::Node { .. }) && stores.has_changed().unwrap_or(false) {
            return;
        }
        let Some((connection, socket)) = self.watch(stream) else { return };
        self.unread.push(connection);
        let inbound = Inbound::new(arrived);
        match remote {
            Remote::Client(attachment, end) => {
                self.clients.insert(
                    connection,
                    ConnectedClient::new((socket, inbound, origin), attachment, end),
                );
            }
            Remote::Worker => {
                self.workers.insert(connection, ConnectedWorker::new(socket, inbound, origin));
            }
            Remote::Node { node, process, .. } => {
                let peer = InboundPeer { socket, inbound, origin, node, process, reads: 0 };
                self.on_peer_open(connection, peer);
            }
        }
    }

    fn on_peer_open(&mut self, connection: ConnectionNumber, new: InboundPeer) {
        let known = self
            .accepted
            .iter()
            .find(|(_, old)| old.node == new.node && old.origin.network == new.origin.network)
            .map(|(number, old)| (*number, &old.process));
        if let Some((number, old)) = known {
            let same_disks = old.stores.iter().any(|store| new.process.stores.contains(store));
            if same_disks && old.start > new.process.start {
                // A connection of an earlier process of that node, which arrived late.
                return;
            }
            self.accepted.remove(&number);
        }
        self.diallers.reconnect(new.node, new.origin.network);
        self.accepted.insert(connection, new);
    }

    /// Closes the connections that a revocation, or the move to TLS, has ended.
    pub(crate) fn close_untrusted(&mut self, inputs: &mut Vec<NodeInput>) {
        let version = self.credentials.version();
        if self.trust_checked.replace(version) == Some(version) {
            return;
        }
        self.accepted.retain(|_, peer| peer.socket.1.holds());
        let client = |number: &ConnectionNumber| Endpoint::Client(ConnectionId(number.0));
        let clients =
            self.clients.iter_mut().map(|(number, one)| (client(number), &mut one.socket));
        let workers =
            self.workers.iter_mut().map(|(number, one)| (client(number), &mut one.socket));
        let links = self
            .links
            .iter_mut()
            .map(|(&(node, network), one)| (Endpoint::Peer(node, network), &mut one.socket));
        let ended = clients
            .chain(workers)
            .chain(links)
            .filter_map(|(link, socket)| (!socket.1.holds()).then_some(link));
        for link in ended.collect::<Vec<_>>() {
            self.close(link, CloseReason::Untrusted, inputs);
        }
    }

    /// Closes the connections of a network that a drill has cut.
    pub(crate) fn close_cut(&mut self, inputs: &mut Vec<NodeInput>) {
        for cut in [Network::Primary, Network::Replication].into_iter().filter(|it| is_cut(*it)) {
            self.accepted.retain(|_, peer| peer.origin.network != cut);
            let clients =
                self.clients.keys().chain(self.workers.keys()).filter(|_| cut == Network::Primary);
            let mut ended: Vec<_> =
                clients.map(|number| Endpoint::Client(ConnectionId(number.0))).collect();
            ended.extend(
                self.links
                    .keys()
                    .filter(|(_, over)| *over == cut)
                    .map(|(node, _)| Endpoint::Peer(*node, cut)),
            );
            ended.into_iter().for_each(|link| self.close(link, CloseReason::Cut, inputs));
        }
    }

    /// Gives paused clients another turn: others may have freed memory, or their own writes may be stuck.
    pub(crate) fn on_tick(&mut self, now: Time) {
        if now.since(self.paused_checked) < CHECK_PAUSED_EVERY {
            return;
        }
        self.paused_checked = now;
        for (connection, client) in self.clients.iter_mut().filter(|(_, client)| client.is_paused) {
            client.note_paused();
            self.unread.push(*connection);
        }
    }

    /// Whether [`Self::receive`] has work that the poller does not report.
    pub(crate) const fn has_unread(&self) -> bool {
        !self.unread.is_empty()
    }

    /// Reads the connections that are ready. Those that are writable again continue with the next flush.
    pub(crate) fn receive(
        &mut self,
        ready: impl Iterator<Item = ReadySource>,
        inputs: &mut Vec<NodeInput>,
    ) {
        let unread = core::mem::take(&mut self.unread).into_iter().map(|connection| ReadySource {
            token: connection.0,
            is_readable: true,
            is_writable: false,
            is_broken: false,
        });
        for ready in unread.chain(ready) {
            self.on_ready(ready, inputs);
        }
    }

    fn on_ready(&mut self, ready: ReadySource, inputs: &mut Vec<NodeInput>) {
        let connection = ConnectionNumber(ready.token);
        if let Some(peer) = self.accepted.get_mut(&connection) {
            let from = Endpoint::Peer(peer.node, peer.origin.network);
            if peer.reads.is_multiple_of(DELAY_ACKS_EVERY) {
                // It only saves packets.
                SockRef::from(peer.socket.0.get()).set_tcp_quickack(false).ok();
            }
            peer.reads = peer.reads.wrapping_add(1);
            let (node, network) = (peer.node, peer.origin.network);
            let mut expanded = 0;
            let take = |frame| {
                inputs.push(match frame {
                    AnyFrame::Frame(Frame::Message(message)) => NodeInput::Frame { from, message },
                    AnyFrame::Frame(_) => return Err(CloseReason::Violation(SECOND_HELLO)),
                    AnyFrame::Compressed(packed) => {
                        let message = expand(&packed)?;
                        expanded += message.content_bytes();
                        NodeInput::Frame { from, message }
                    }
                    AnyFrame::Extended(message) => NodeInput::Extended { node, network, message },
                    AnyFrame::Load(report) => NodeInput::Load { node, report },
                    AnyFrame::Marks(report) => NodeInput::Marks { node, report },
                    AnyFrame::Sealed(sealed) => NodeInput::Sealed { node, network, sealed },
                    AnyFrame::Cut(message) => {
                        NodeInput::Snapshot(SnapshotInput::Message { from, message })
                    }
                });
                // One read may expand a thousandfold.
                if expanded < TURN_BYTES {
                    return Ok(ControlFlow::Continue(()));
                }
                self.unread.push(connection);
                Ok(ControlFlow::Break(()))
            };
            if let Err(end) = peer.inbound.receive_any(&mut peer.socket, take) {
                peer.origin.log_end(&end);
                self.accepted.remove(&connection);
            }
        } else if let Some(client) = self.clients.get_mut(&connection) {
            let from = Endpoint::Client(ConnectionId(connection.0));
            let is_touched = ready.is_writable && client.outbound.on_writable();
            let outcome = if ready.is_broken && client.is_paused {
                // It is not read, so nothing else would notice.
                Err(CloseReason::Closed)
            } else if ready.is_readable {
                client.receive(&mut self.budget, |message| {
                    inputs.push(NodeInput::Frame { from, message })
                })
            } else {
                Ok(false)
            };
            self.note(from, outcome.map(|has_refused| has_refused || is_touched), inputs);
        } else if let Some(worker) = self.workers.get_mut(&connection) {
            let from = Endpoint::Client(ConnectionId(connection.0));
            let is_touched = ready.is_writable && worker.outbound.on_writable();
            let take = |message| {
                inputs.push(NodeInput::Snapshot(SnapshotInput::Message { from, message }))
            };
            let outcome = worker.receive(take);
            self.note(from, outcome.map(|()| is_touched), inputs);
        } else if let Some((&(node, network), link)) =
            self.links.iter_mut().find(|(_, link)| link.connection == connection)
        {
            let outcome = if ready.is_readable { link.socket.expect_silence() } else { Ok(()) };
            let outcome = outcome.map(|()| ready.is_writable && link.outbound.on_writable());
            self.note(Endpoint::Peer(node, network), outcome, inputs);
        }
    }

    /// Queues a message; drops it if the connection is gone.
    pub(crate) fn send(
        &mut self,
        to: Endpoint,
        message: &DataMessage,
        inputs: &mut Vec<NodeInput>,
    ) {
        let outcome = match to {
            Endpoint::Client(ConnectionId(number)) => {
                let Some(client) = self.clients.get_mut(&ConnectionNumber(number)) else { return };
                client.answer(message)
            }
            Endpoint::Peer(node, network) => {
                let Some(link) = self.links.get_mut(&(node, network)) else { return };
                match (network == Network::Replication)
                    .then(|| self.compressor.compress(message))
                    .flatten()
                {
                    Some(packed) => {
                        link.outbound.push_with(|queue| push_compressed(&packed, queue))
                    }
                    None => link.outbound.push(message),
                }
            }
        };
        self.note(to, outcome, inputs);
    }

    /// Queues a message for a peer, in its released frame if that has all its fields.
    pub(crate) fn send_to_peer(
        &mut self,
        (node, network): (NodeId, Network),
        message: &PeerMessage,
        inputs: &mut Vec<NodeInput>,
    ) {
        let to = Endpoint::Peer(node, network);
        if !message.is_extended() {
            return self.send(to, &message.released, inputs);
        }
        let Some(link) = self.links.get_mut(&(node, network)) else { return };
        let outcome = link.outbound.push_with(|queue| push_extended(message, queue));
        self.note(to, outcome, inputs);
    }

    /// Queues a message for a snapshot worker or a relay; drops it if the connection is gone.
    pub(crate) fn send_cut(
        &mut self,
        to: Endpoint,
        message: &CutMessage,
        inputs: &mut Vec<NodeInput>,
    ) {
        let outcome = match to {
            Endpoint::Client(ConnectionId(number)) => {
                self.workers.get_mut(&ConnectionNumber(number)).map(|worker| worker.answer(message))
            }
            Endpoint::Peer(node, network) => {
                self.links.get_mut(&(node, network)).map(|link| link.outbound.push_cut(message))
            }
        };
        self.note(to, outcome.unwrap_or(Ok(false)), inputs);
    }

    /// Queues a report that may be lost; drops it if the connection is gone.
    pub(crate) fn send_report(
        &mut self,
        node: NodeId,
        network: Network,
        push: impl FnOnce(&mut FrameQueue),
    ) {
        if self.links.get_mut(&(node, network)).is_some_and(|link| link.outbound.push_report(push))
        {
            self.touched.push(Endpoint::Peer(node, network));
        }
    }

    /// Notes that a connection now needs a flush (`Ok(true)`), or closes it.
    fn note(
        &mut self,
        link: Endpoint,
        outcome: Result<bool, CloseReason>,
        inputs: &mut Vec<NodeInput>,
    ) {
        match outcome {
            Ok(true) => self.touched.push(link),
            Ok(false) => {}
            Err(end) => self.close(link, end, inputs),
        }
    }

    /// Queues padding on the selected beat connections.
    pub(crate) fn pad(
        &mut self,
        is_meant: impl Fn(NodeId, Network) -> bool,
        inputs: &mut Vec<NodeInput>,
    ) {
        let segment_bytes = |link: &OutboundPeer| SockRef::from(link.socket.0.get()).tcp_mss().ok();
        let meant = self.links.iter().filter(|((node, network), _)| is_meant(*node, *network));
        let padded = meant.filter_map(|(to, link)| Some((*to, padding(segment_bytes(link)?)?)));
        for ((node, network), message) in padded.collect::<Vec<_>>() {
            self.send(Endpoint::Peer(node, network), &message, inputs);
        }
    }

    /// Writes the queued messages, with one vectored write per connection if the socket accepts it
    /// all.
    pub(crate) fn flush(&mut self, inputs: &mut Vec<NodeInput>) {
        let mut touched = core::mem::take(&mut self.touched);
        for to in touched.drain(..) {
            let outcome = match to {
                Endpoint::Client(ConnectionId(number)) => {
                    let connection = ConnectionNumber(number);
                    match self.clients.get_mut(&connection) {
                        Some(client) => client
                            .flush(&mut self.budget)
                            .map(|resumes| self.unread.extend(resumes.then_some(connection))),
                        None => {
                            self.workers.get_mut(&connection).map_or(Ok(()), ConnectedWorker::flush)
                        }
                    }
                }
                Endpoint::Peer(node, network) => {
                    let Some(link) = self.links.get_mut(&(node, network)) else { continue };
                    link.outbound.flush(&mut link.socket)
                }
            };
            if let Err(end) = outcome {
                self.close(to, end, inputs);
            }
        }
        // Reuse the allocation for the next batch.
        self.touched = touched;
    }

    /// The traffic of the primary and of the replication network since the last sample.
    pub(crate) fn sample(&mut self, now: Time) -> [SendSample; 2] {
        let [mut primary, mut replication] = [SendSample::default(); 2];
        self.clients.values_mut().for_each(|client| client.outbound.sample(now, &mut primary));
        self.workers.values_mut().for_each(|worker| worker.outbound.sample(now, &mut primary));
        for ((_, network), link) in &mut self.links {
            link.outbound.sample(
                now,
                if *network == Network::Primary { &mut primary } else { &mut replication },
            );
        }
        replication.saved_bytes = self.compressor.saved_in_all;
        [primary, replication]
    }

    pub(crate) fn connections(&self) -> usize {
        self.clients.len() + self.workers.len()
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = crate::survey::PeerPath> {
        self.links.iter().filter_map(|((_, network), link)| {
            let socket = link.socket.0.get();
            let (mtu, round_trip_micros) = tcp::mtu_and_round_trip(socket).ok()?;
            Some(crate::survey::PeerPath {
                network: *network,
                to: socket.peer_addr().ok()?,
                mtu,
                round_trip_micros,
            })
        })
    }

    /// The packet counters of each connection to a peer, if the kernel provides them.
    pub(crate) fn sent_packets(&self) -> impl Iterator<Item = (NodeId, Network, SentPackets)> {
        self.links.iter().filter_map(|((node, network), link)| {
            Some((*node, *network, tcp::sent_packets(link.socket.0.get()).ok()?))
        })
    }

    #[cold]
    fn close(&mut self, link: Endpoint, end: CloseReason, inputs: &mut Vec<NodeInput>) {
        match link {
            Endpoint::Client(connection) => {
                if let Some(mut client) = self.clients.remove(&ConnectionNumber(connection.0)) {
                    self.budget.charge(&mut client.charged, BudgetCharge::default());
                    client.origin.log_end(&end);
                    let volume = client.attachment.volume;
                    inputs.push(NodeInput::ClientGone { connection, volume });
                } else if let Some(worker) = self.workers.remove(&ConnectionNumber(connection.0)) {
                    // Its views stay: it may connect again.
                    worker.origin.log_end(&end);
                }
            }
            Endpoint::Peer(node, network) => {
                if let Some(link) = self.links.remove(&(node, network)) {
                    if matches!(end, CloseReason::TooSlow(_)) {
                        tracing::warn!(
                            node = node.0, network = name(network), error = %end,
                            "closing the connection to a peer"
                        );
                    }
                    // Without a dialler the node is stopping.
                    link.ended.send(end).ok();
                    inputs.push(NodeInput::LinkDown { node, network, refused: false });
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
