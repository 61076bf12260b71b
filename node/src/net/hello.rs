//! The handshake of a connection: who is connecting, and whether this node accepts it.
//!
//! Limited in time and size, so that a connection that sends nothing, or too much, costs little.

use super::connection::CloseReason;
use super::{ClientAttachment, NetContext, Remote, name, ping};
use ashlar_env::clock::{Clock, SystemClock};
use ashlar_env::tcp;
use ashlar_node_core::{NodeIdentity, PeerProcess};
use ashlar_proto::frame::{Frame, FrameQueue, next_frame, push_frame};
use ashlar_types::NodeId;
use ashlar_types::limit::STORES_PER_NODE_MAX;
use ashlar_types::message::data::{
    DATA_PROTOCOL_VERSION, Hello, HelloRefusal, HelloReply, HelloRole, INSPECT_PROTOCOL_VERSION,
    Lane, Network,
};
use bytes::BytesMut;
use std::io;
use std::time::Duration;
use thiserror::Error;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Timeout for either side's hello. Even a loaded host needs only milliseconds.
const HELLO_WITHIN: Duration = Duration::from_secs(2);
/// Largest hello in bytes; a token fits many times.
const HELLO_BYTES_MAX: usize = 16 << 10;

/// Why a connection was closed during the handshake.
#[derive(Debug, Error)]
pub(crate) enum HelloError {
    /// No complete hello arrived in time.
    #[error("no hello within {} s", HELLO_WITHIN.as_secs())]
    Late,
    /// The thread that would serve the connection hangs.
    #[error("this node has been stalled for {} s", HELLO_WITHIN.as_secs())]
    Stalled,
    /// That thread has ended.
    #[error("this node is stopping")]
    Stopping,
    /// The connection was closed, or did not carry valid frames.
    #[error("{0}")]
    Read(#[from] CloseReason),
    /// The socket failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The first frame is not a hello, or a hello that is too large.
    #[error("the first frame is not a hello")]
    NotAHello,
    /// This node refused the connection.
    #[error("rejected: {0}")]
    Refused(HelloRefusal),
    /// The peer refused the connection.
    #[error("rejected by the peer: {0}")]
    RefusedByPeer(HelloRefusal),
    /// Another node is listening at the address.
    #[error("node {0} answers at this address")]
    OtherNode(NodeId),
    /// The hello contradicts itself or this node.
    #[error("{0}")]
    Invalid(&'static str),
}

impl HelloError {
    /// Whether it is worth a warning in the log: a protocol violation, a refusal, or a stall.
    pub(crate) const fn is_alarming(&self) -> bool {
        match self {
            Self::Read(end) => end.is_misbehaviour(),
            Self::Io(_) | Self::Stopping => false,
            Self::Late
            | Self::Stalled
            | Self::NotAHello
            | Self::Refused(_)
            | Self::RefusedByPeer(_)
            | Self::OtherNode(_)
            | Self::Invalid(_) => true,
        }
    }
}

/// Handles the hello of an accepted connection: returns who is connecting, and leaves in `input`
/// what arrived after the hello.
///
/// # Errors
/// If there is no valid hello, or the connection is refused; the other side has then been told.
pub(crate) async fn receive(
    stream: &TcpStream,
    net: &NetContext,
    network: Network,
    full: bool,
    input: &mut BytesMut,
) -> Result<Remote, HelloError> {
    let me = net.me;
    let Frame::Hello(hello) = first_frame(stream, input).await? else {
        return Err(HelloError::NotAHello);
    };
    let admitted = match check(&hello, me, network, full) {
        Ok(()) => identify(hello.role, net).await,
        Err(refusal) => Err(refusal),
    };
    match admitted {
        Err(refusal) => {
            send(stream, &Frame::HelloReply(HelloReply::Refused(refusal))).await?;
            Err(HelloError::Refused(refusal))
        }
        Ok(Remote::Node { node, .. }) if node == me.node => {
            Err(HelloError::Invalid("the hello has this node's own id"))
        }
        Ok(Remote::Node { network: said, .. }) if said != network => {
            Err(HelloError::Invalid("the hello is for the other network"))
        }
        Ok(Remote::Node { process, .. }) if !is_valid(&process) => {
            Err(HelloError::Invalid("the hello lists no stores, or too many"))
        }
        Ok(remote) => {
            // Peers take a welcome as proof that the node serves, and its thread may hang on a disk.
            match timeout(HELLO_WITHIN, ping(net.events(remote.lane()))).await {
                Ok(true) => {}
                Ok(false) => return Err(HelloError::Stopping),
                Err(_elapsed) => return Err(HelloError::Stalled),
            }
            let version = DATA_PROTOCOL_VERSION;
            let (node, PeerProcess { stores, start }) = (me.node, net.process());
            let welcome = HelloReply::Welcome { version, node, stores, start };
            send(stream, &Frame::HelloReply(welcome)).await?;
            Ok(remote)
        }
    }
}

/// Whether the number of stores is valid.
fn is_valid(process: &PeerProcess) -> bool {
    (1..=STORES_PER_NODE_MAX).contains(&process.stores.len())
}

/// Identifies the other side; a client proves its right by its token.
async fn identify(role: HelloRole, net: &NetContext) -> Result<Remote, HelloRefusal> {
    match role {
        HelloRole::Client { volume, generation, session, token } => {
            let now = SystemClock.wall_millis() / 1_000;
            let admitted =
                net.admission.admit_session((volume, generation), session, &token, now).await;
            let (rights, end) = admitted.map_err(HelloRefusal::Token)?;
            Ok(Remote::Client(ClientAttachment { volume, generation, session, rights }, end))
        }
        HelloRole::Node { node, stores, start, network, lane } => {
            Ok(Remote::Node { node, network, lane, process: PeerProcess { stores, start } })
        }
    }
}

fn check(
    hello: &Hello,
    me: NodeIdentity,
    network: Network,
    full: bool,
) -> Result<(), HelloRefusal> {
    let is_client = matches!(hello.role, HelloRole::Client { .. });
    let may_inspect = is_client && hello.version == INSPECT_PROTOCOL_VERSION;
    if hello.version != DATA_PROTOCOL_VERSION && !may_inspect {
        let (ours, theirs) = (DATA_PROTOCOL_VERSION, hello.version);
        return Err(HelloRefusal::Version { ours, theirs });
    }
    if hello.zone != me.zone {
        return Err(HelloRefusal::Zone);
    }
    if network == Network::Replication && is_client {
        return Err(HelloRefusal::Network);
    }
    if full { Err(HelloRefusal::Full) } else { Ok(()) }
}

/// Sends this node's hello to a peer, and returns the peer's process.
///
/// # Errors
/// If the peer does not answer, refuses, or is another node.
pub(crate) async fn introduce(
    stream: &TcpStream,
    net: &NetContext,
    peer: NodeId,
    (network, lane): (Network, Lane),
) -> Result<PeerProcess, HelloError> {
    let (me, PeerProcess { stores, start }) = (net.me, net.process());
    let role = HelloRole::Node { node: me.node, stores, start, network, lane };
    let hello = Hello { version: DATA_PROTOCOL_VERSION, zone: me.zone, role };
    send(stream, &Frame::Hello(hello)).await?;
    let mut input = BytesMut::with_capacity(256);
    match first_frame(stream, &mut input).await? {
        Frame::HelloReply(HelloReply::Welcome { node, stores, start, .. }) if node == peer => {
            let process = PeerProcess { stores, start };
            if !is_valid(&process) {
                return Err(HelloError::Invalid("the peer's reply lists no stores, or too many"));
            }
            tracing::debug!(
                node = node.0,
                network = name(network),
                start = start.0,
                "connected to a peer"
            );
            Ok(process)
        }
        Frame::HelloReply(HelloReply::Welcome { node, .. }) => Err(HelloError::OtherNode(node)),
        Frame::HelloReply(HelloReply::Refused(refusal)) => Err(HelloError::RefusedByPeer(refusal)),
        Frame::Hello(_) | Frame::Message(_) => Err(HelloError::NotAHello),
    }
}

async fn first_frame(stream: &TcpStream, input: &mut BytesMut) -> Result<Frame, HelloError> {
    let read = async {
        loop {
            if let Some(frame) = next_frame(input).map_err(CloseReason::from)? {
                return Ok(frame);
            }
            if input.len() >= HELLO_BYTES_MAX {
                return Err(HelloError::NotAHello);
            }
            stream.readable().await?;
            match tcp::read_ready(stream, input) {
                Ok(0) => return Err(CloseReason::Closed.into()),
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error.into()),
                Ok(_) | Err(_) => {}
            }
        }
    };
    timeout(HELLO_WITHIN, read).await.unwrap_or(Err(HelloError::Late))
}

async fn send(stream: &TcpStream, frame: &Frame) -> Result<(), HelloError> {
    let mut queue = FrameQueue::default();
    push_frame(frame, &mut queue);
    let write = async {
        while !queue.write(|slices| stream.try_write_vectored(slices))? {
            stream.writable().await?;
        }
        Ok(())
    };
    timeout(HELLO_WITHIN, write).await.unwrap_or(Err(HelloError::Late))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::NetEvent;
    use ashlar_types::{Generation, SessionId, StartNumber, StoreId, VolumeId};

    #[tokio::test]
    async fn a_peer_is_welcomed_only_while_the_machines_thread_runs() {
        for is_running in [true, false] {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let far = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (near, (net, mut events)) =
                (listener.accept().await.unwrap().0, NetContext::of_test());
            let peer = NetContext { me: NodeIdentity { node: NodeId(2), ..net.me }, ..net.clone() };
            let node = async move {
                receive(&near, &net, Network::Primary, false, &mut BytesMut::new()).await.is_ok()
            };
            let machine = async {
                match events.recv().await {
                    Some(NetEvent::Ping(answer)) if is_running => answer.send(()).unwrap(),
                    hanging => return hanging,
                }
                None
            };
            let dialler = introduce(&far, &peer, NodeId(1), (Network::Primary, Lane::Data));
            let (is_accepted, _unanswered, welcome) = tokio::join!(node, machine, dialler);
            assert_eq!([is_accepted, welcome.is_ok()], [is_running; 2]);
        }
    }

    #[test]
    fn what_is_wrong_is_named_in_a_fixed_order() {
        let zone = "a".parse().unwrap();
        let me = NodeIdentity { zone, node: NodeId(1), start: StartNumber(1) };
        let volume = VolumeId { zone, uuid: 1 };
        let generation = Generation(1);
        let role =
            HelloRole::Client { volume, generation, session: SessionId(1), token: Vec::new() };
        let good = Hello { version: DATA_PROTOCOL_VERSION, zone, role };
        let (primary, replication) = (Network::Primary, Network::Replication);
        assert_eq!(check(&good, me, primary, false), Ok(()));
        assert_eq!(check(&good, me, primary, true), Err(HelloRefusal::Full));
        assert_eq!(check(&good, me, replication, true), Err(HelloRefusal::Network));
        let foreign = Hello { zone: "b".parse().unwrap(), ..good };
        assert_eq!(check(&foreign, me, replication, true), Err(HelloRefusal::Zone));
        let newer = Hello { version: 9, ..foreign };
        let version = HelloRefusal::Version { ours: DATA_PROTOCOL_VERSION, theirs: 9 };
        assert_eq!(check(&newer, me, replication, true), Err(version));
    }

    #[test]
    fn a_client_may_compare_replicas_and_a_node_of_that_version_is_unknown() {
        let zone = "a".parse().unwrap();
        let me = NodeIdentity { zone, node: NodeId(1), start: StartNumber(1) };
        let (volume, generation) = (VolumeId { zone, uuid: 1 }, Generation::READER);
        let client =
            HelloRole::Client { volume, generation, session: SessionId(1), token: Vec::new() };
        let node = HelloRole::Node {
            node: NodeId(2),
            stores: vec![StoreId(2)],
            start: StartNumber(1),
            network: Network::Primary,
            lane: Lane::Data,
        };
        let (ours, theirs) = (DATA_PROTOCOL_VERSION, INSPECT_PROTOCOL_VERSION);
        let hello = |role| Hello { version: theirs, zone, role };
        assert_eq!(check(&hello(client), me, Network::Primary, false), Ok(()));
        let refusal = HelloRefusal::Version { ours, theirs };
        assert_eq!(check(&hello(node), me, Network::Primary, false), Err(refusal));
    }
}
