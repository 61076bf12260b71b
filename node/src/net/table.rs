//! All open data connections of a node.
//!
//! Converts network events to inputs of the core, and sends the core's messages on the right
//! connection. Owned by the machine's task.
//!
//! Rules:
//! - A peer's newer connection on the same network replaces the older one, and nothing more that
//!   was read from the older one is handled.
//! - A connection that fails, or whose other side reads too slowly, is closed at once, and the core
//!   is told.

use super::connection::{
    CLIENT_OUTBOUND_BYTES_MAX, Credit, Outbound, PEER_OUTBOUND_BYTES_MAX, SendError, hang_up,
    request_bytes,
};
use super::dial::Diallers;
use super::padding::padding;
use super::{ClientAttachment, ConnectionNumber, DiallerNumber, NetEvent, name};
use ashlar_env::tcp::SentPackets;
use ashlar_node_core::{ConnectionId, Endpoint, NodeInput, PeerProcess};
use ashlar_proto::token::Rights;
use ashlar_types::limit::REQUESTS_PER_CONNECTION_MAX;
use ashlar_types::message::cluster::PeerAddress;
use ashlar_types::message::data::{DataMessage, Network, Refusal};
use ashlar_types::{NodeId, RequestId};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio::sync::mpsc;

/// While more than this is waiting for a client, answers return no credit: the client must not
/// request faster than it reads.
const CREDIT_HELD_ABOVE: usize = 4 << 20;

const _: () = assert!(CREDIT_HELD_ABOVE < CLIENT_OUTBOUND_BYTES_MAX);

/// All open connections.
#[derive(Debug)]
pub(crate) struct ConnectionTable {
    diallers: Diallers,
    events: mpsc::Sender<NetEvent>,
    clients: BTreeMap<ConnectionNumber, Client>,
    /// Accepted from peers: this node only reads from them.
    accepted: BTreeMap<ConnectionNumber, InboundPeer>,
    /// Opened by this node: it only writes to them.
    links: BTreeMap<(NodeId, Network), Outbound>,
    /// Connections with frames to flush.
    touched: Vec<Endpoint>,
}

#[derive(Debug)]
struct Client {
    outbound: Outbound,
    credit: Arc<Credit>,
    /// The attachment that the connection belongs to.
    attachment: ClientAttachment,
    /// Credit used by each unanswered request.
    unanswered: BTreeMap<RequestId, usize>,
    /// Credit to return once the answers have been sent.
    owed: usize,
}

#[derive(Debug)]
struct InboundPeer {
    stream: Arc<TcpStream>,
    node: NodeId,
    network: Network,
    process: PeerProcess,
}

impl Drop for Client {
    fn drop(&mut self) {
        self.credit.close();
    }
}

impl Drop for InboundPeer {
    fn drop(&mut self) {
        hang_up(&self.stream);
    }
}

impl ConnectionTable {
    pub(crate) fn new(diallers: Diallers, events: mpsc::Sender<NetEvent>) -> Self {
        Self {
            diallers,
            events,
            clients: BTreeMap::new(),
            accepted: BTreeMap::new(),
            links: BTreeMap::new(),
            touched: Vec::new(),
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

    /// Handles a network event; adds the resulting inputs of the core to `inputs`.
    pub(crate) fn on_event(&mut self, event: NetEvent, inputs: &mut Vec<NodeInput>) {
        match event {
            NetEvent::Frames { connection, messages } => {
                self.on_frames(connection, messages, inputs);
            }
            NetEvent::ClientOpen { connection, stream, credit, attachment } => {
                let events = self.events.clone();
                let outbound = Outbound::new(connection, stream, CLIENT_OUTBOUND_BYTES_MAX, events);
                let unanswered = BTreeMap::new();
                let client = Client { outbound, credit, attachment, unanswered, owed: 0 };
                self.clients.insert(connection, client);
            }
            NetEvent::PeerOpen { connection, stream, node, network, process } => {
                self.on_peer_open(connection, InboundPeer { stream, node, network, process });
            }
            NetEvent::Writable { connection } => self.on_writable(connection, inputs),
            NetEvent::Closed { connection } => self.on_closed(connection, inputs),
            NetEvent::Linked { dialler, connection, stream, process } => {
                self.on_linked(dialler, connection, stream, process, inputs);
            }
            NetEvent::DialFailed { dialler, refused } => {
                if let Some((node, network)) = self.diallers.peer_of(dialler) {
                    inputs.push(NodeInput::LinkDown { node, network, refused });
                }
            }
        }
    }

    fn on_frames(
        &mut self,
        connection: ConnectionNumber,
        messages: Vec<DataMessage>,
        inputs: &mut Vec<NodeInput>,
    ) {
        if let Some(peer) = self.accepted.get(&connection) {
            let from = Endpoint::Peer(peer.node, peer.network);
            inputs.extend(messages.into_iter().map(|message| NodeInput::Frame { from, message }));
            return;
        }
        let Some(client) = self.clients.get_mut(&connection) else { return };
        let from = Endpoint::Client(ConnectionId(connection.0));
        for message in messages {
            match client.admit(&message) {
                RequestAdmission::Yes => inputs.push(NodeInput::Frame { from, message }),
                RequestAdmission::TooMany(id, bytes) => {
                    client.owed += bytes;
                    let refusal = Refusal::BadRequest;
                    match client.outbound.push(&DataMessage::Refused { id, refusal }) {
                        Ok(true) => self.touched.push(from),
                        Ok(false) => {}
                        // The next answer fails in the same way and closes the connection.
                        Err(_) => break,
                    }
                }
                RequestAdmission::Never(problem) => {
                    tracing::warn!(
                        connection = connection.0,
                        problem,
                        "closing a client's connection because of a protocol violation"
                    );
                    self.close(from, inputs);
                    return;
                }
            }
        }
    }

    fn on_peer_open(&mut self, connection: ConnectionNumber, new: InboundPeer) {
        let known = self
            .accepted
            .iter()
            .find(|(_, old)| old.node == new.node && old.network == new.network)
            .map(|(number, old)| (*number, &old.process));
        if let Some((number, old)) = known {
            let same_disks = old.stores.iter().any(|store| new.process.stores.contains(store));
            if same_disks && old.start > new.process.start {
                // A connection of an earlier process of that node, which arrived late.
                return;
            }
            self.accepted.remove(&number);
        }
        self.diallers.reconnect(new.node, new.network);
        self.accepted.insert(connection, new);
    }

    fn on_linked(
        &mut self,
        dialler: DiallerNumber,
        connection: ConnectionNumber,
        stream: Arc<TcpStream>,
        process: PeerProcess,
        inputs: &mut Vec<NodeInput>,
    ) {
        let Some((node, network)) = self.diallers.peer_of(dialler) else {
            hang_up(&stream);
            return;
        };
        let events = self.events.clone();
        let link = Outbound::new(connection, stream, PEER_OUTBOUND_BYTES_MAX, events);
        self.links.insert((node, network), link);
        inputs.push(NodeInput::LinkUp { node, network, process });
    }

    fn link_of(&self, connection: ConnectionNumber) -> Option<Endpoint> {
        if self.clients.contains_key(&connection) {
            return Some(Endpoint::Client(ConnectionId(connection.0)));
        }
        let linked = self.links.iter().find(|(_, link)| link.connection() == connection);
        linked.map(|((node, network), _)| Endpoint::Peer(*node, *network))
    }

    fn on_closed(&mut self, connection: ConnectionNumber, inputs: &mut Vec<NodeInput>) {
        if self.accepted.remove(&connection).is_none()
            && let Some(link) = self.link_of(connection)
        {
            self.close(link, inputs);
        }
    }

    fn on_writable(&mut self, connection: ConnectionNumber, inputs: &mut Vec<NodeInput>) {
        let Some(link) = self.link_of(connection) else { return };
        let outcome = match link {
            Endpoint::Client(_) => self.clients.get_mut(&connection).map(Client::on_writable),
            Endpoint::Peer(node, network) => {
                self.links.get_mut(&(node, network)).map(Outbound::on_writable)
            }
        };
        if let Some(Err(error)) = outcome {
            self.close_failed(link, &error, inputs);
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
                link.push(message)
            }
        };
        match outcome {
            Ok(true) => self.touched.push(to),
            Ok(false) => {}
            Err(error) => self.close_failed(to, &error, inputs),
        }
    }

    /// Queues padding on the selected beat connections.
    pub(crate) fn pad(
        &mut self,
        is_meant: impl Fn(NodeId, Network) -> bool,
        inputs: &mut Vec<NodeInput>,
    ) {
        let meant = self.links.iter().filter(|((node, network), _)| is_meant(*node, *network));
        let padded = meant.filter_map(|(to, link)| Some((*to, padding(link.segment_bytes()?)?)));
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
                    self.clients.get_mut(&ConnectionNumber(number)).map(Client::flush)
                }
                Endpoint::Peer(node, network) => {
                    self.links.get_mut(&(node, network)).map(Outbound::flush)
                }
            };
            if let Some(Err(error)) = outcome {
                self.close_failed(to, &error, inputs);
            }
        }
        // Reuse the allocation for the next batch.
        self.touched = touched;
    }

    /// The packet counters of each connection to a peer.
    pub(crate) fn sent_packets(&self) -> impl Iterator<Item = (NodeId, Network, SentPackets)> {
        let links = self.links.iter();
        links.filter_map(|((node, network), link)| Some((*node, *network, link.sent_packets()?)))
    }

    fn close_failed(&mut self, link: Endpoint, error: &SendError, inputs: &mut Vec<NodeInput>) {
        match (link, error) {
            (Endpoint::Peer(node, network), _) => {
                tracing::warn!(
                    node = node.0, network = name(network), %error,
                    "closing the connection to a peer"
                );
            }
            (Endpoint::Client(connection), SendError::TooSlow(_)) => {
                tracing::warn!(connection = connection.0, %error, "closing a client's connection");
            }
            (Endpoint::Client(_), SendError::Io(_)) => {}
        }
        self.close(link, inputs);
    }

    fn close(&mut self, link: Endpoint, inputs: &mut Vec<NodeInput>) {
        match link {
            Endpoint::Client(connection) => {
                if let Some(client) = self.clients.remove(&ConnectionNumber(connection.0)) {
                    let volume = client.attachment.volume;
                    inputs.push(NodeInput::ClientGone { connection, volume });
                }
            }
            Endpoint::Peer(node, network) => {
                if self.links.remove(&(node, network)).is_some() {
                    inputs.push(NodeInput::LinkDown { node, network, refused: false });
                }
            }
        }
    }
}

/// What to do with a client's request.
enum RequestAdmission {
    Yes,
    /// Too many requests are in flight: reject this one. Holds its id and the credit that it used.
    TooMany(RequestId, usize),
    /// The request violates the protocol: close the connection.
    Never(&'static str),
}

impl Client {
    fn admit(&mut self, message: &DataMessage) -> RequestAdmission {
        let (Some(id), Some(bytes)) = (request_id(message), request_bytes(message)) else {
            return RequestAdmission::Yes;
        };
        if self.unanswered.contains_key(&id) {
            return RequestAdmission::Never("it reused the number of an unanswered request");
        }
        if !self.is_allowed(message) {
            return RequestAdmission::Never("its attachment does not allow the request");
        }
        if self.unanswered.len() >= REQUESTS_PER_CONNECTION_MAX {
            return RequestAdmission::TooMany(id, bytes);
        }
        self.unanswered.insert(id, bytes);
        RequestAdmission::Yes
    }

    /// Whether the request matches the attachment and rights of the connection.
    fn is_allowed(&self, message: &DataMessage) -> bool {
        let ClientAttachment { volume, generation, session, rights } = self.attachment;
        match message {
            DataMessage::Read { stamp, .. }
            | DataMessage::BlockStatus { stamp, .. }
            | DataMessage::Inspect { stamp, .. }
            | DataMessage::Write { stamp, .. } => {
                let reads = !matches!(message, DataMessage::Write { .. });
                (stamp.chunk.volume, stamp.generation, stamp.session)
                    == (volume, generation, session)
                    && (reads || rights == Rights::ReadWrite)
            }
            DataMessage::FindConfig { chunk, .. } => chunk.volume == volume,
            _not_a_request => true,
        }
    }

    fn answer(&mut self, message: &DataMessage) -> Result<bool, SendError> {
        if let Some(bytes) = answered_id(message).and_then(|id| self.unanswered.remove(&id)) {
            self.owed += bytes;
        }
        self.outbound.push(message)
    }

    fn flush(&mut self) -> Result<(), SendError> {
        let outcome = self.outbound.flush();
        self.return_credit();
        outcome
    }

    fn on_writable(&mut self) -> Result<(), SendError> {
        let outcome = self.outbound.on_writable();
        self.return_credit();
        outcome
    }

    /// Returns the credit of answers that have been sent.
    fn return_credit(&mut self) {
        if self.outbound.waiting_bytes() <= CREDIT_HELD_ABOVE {
            self.credit.release(core::mem::take(&mut self.owed));
        }
    }
}

fn request_id(message: &DataMessage) -> Option<RequestId> {
    match message {
        DataMessage::Read { id, .. }
        | DataMessage::BlockStatus { id, .. }
        | DataMessage::Inspect { id, .. }
        | DataMessage::Write { id, .. }
        | DataMessage::FindConfig { id, .. } => Some(*id),
        _not_a_request => None,
    }
}

fn answered_id(message: &DataMessage) -> Option<RequestId> {
    match message {
        DataMessage::ReadDone { id, .. }
        | DataMessage::BlockStatusReply { id, .. }
        | DataMessage::Inspected { id, .. }
        | DataMessage::WriteDone { id }
        | DataMessage::ConfigIs { id, .. }
        | DataMessage::Refused { id, .. } => Some(*id),
        _not_an_answer => None,
    }
}

#[cfg(test)]
mod tests;
