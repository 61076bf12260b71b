//! The handshake of a connection: who is connecting, and whether this node accepts it.
//!
//! Limited in time and size, so that a connection that sends nothing, or too much, costs little.

use super::connection::CloseReason;
use super::{ClientAttachment, NetContext, Remote, name, ping};
use ashlar_env::clock::{Clock, SystemClock};
use ashlar_node_core::{NodeIdentity, PeerProcess};
use ashlar_proto::frame::{Frame, FrameQueue, next_frame, push_frame};
use ashlar_proto::link::DataStream;
use ashlar_tls::{Permission, Principal, Subject};
use ashlar_types::level::{Feature, FeatureLevel};
use ashlar_types::limit::STORES_PER_NODE_MAX;
use ashlar_types::message::cut::CUT_PROTOCOL_VERSION;
use ashlar_types::message::data::{
    DATA_PROTOCOL_VERSION, Hello, HelloRefusal, HelloReply, HelloRole, INSPECT_PROTOCOL_VERSION,
    INSTALLATION_PROTOCOL_VERSION, Lane, Network,
};
use ashlar_types::{InstallationId, NodeId};
use bytes::{Buf, BytesMut};
use std::io;
use std::time::Duration;
use thiserror::Error;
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
    /// Its certificate does not allow what the hello asks for.
    #[error("denied: {0}")]
    Denied(String),
    /// The peer refused the connection.
    #[error("rejected by the peer: {0}")]
    RefusedByPeer(HelloRefusal),
    /// The peer belongs to a zone of the same name.
    #[error("rejected: the peer belongs to installation {0}, not to this node's")]
    Foreign(InstallationId),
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
            | Self::Denied(_)
            | Self::RefusedByPeer(_)
            | Self::OtherNode(_)
            | Self::Foreign(_)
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
    stream: &mut DataStream,
    net: &NetContext,
    network: Network,
    full: bool,
    input: &mut BytesMut,
) -> Result<Remote, HelloError> {
    let me = net.me;
    let Frame::Hello(hello) = first_frame(stream, input).await? else {
        return Err(HelloError::NotAHello);
    };
    authorise(stream.protection.peer(), &hello).map_err(HelloError::Denied)?;
    if hello.version == INSTALLATION_PROTOCOL_VERSION
        && matches!(hello.role, HelloRole::Node { .. })
    {
        let theirs = read_until(stream, input, |input| Ok(input.try_get_u128_le().ok())).await?;
        if theirs != 0 && net.zone.installation().is_some_and(|ours| ours.0 != theirs) {
            send(stream, &Frame::HelloReply(HelloReply::Refused(HelloRefusal::Zone))).await?;
            return Err(HelloError::Foreign(InstallationId(theirs)));
        }
    }
    let checked = check_version(&hello, net.zone.level());
    let admitted = match checked.and_then(|()| check(&hello, me, network, full)) {
        Ok(()) => identify(hello, net).await,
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

/// A node speaks only as itself. A client needs a token too, which names its volume.
fn authorise(peer: &Principal, hello: &Hello) -> Result<(), String> {
    match hello.role {
        HelloRole::Node { node, .. } => peer.is(&Subject::node(hello.zone, node.0)),
        HelloRole::Client { .. } if hello.version == CUT_PROTOCOL_VERSION => {
            peer.may(Permission::Operate)
        }
        HelloRole::Client { .. } => peer.may(Permission::Attach),
    }
}

/// Whether the number of stores is valid.
fn is_valid(process: &PeerProcess) -> bool {
    (1..=STORES_PER_NODE_MAX).contains(&process.stores.len())
}

/// Identifies the other side; a client proves its right by its token.
async fn identify(hello: Hello, net: &NetContext) -> Result<Remote, HelloRefusal> {
    let now = SystemClock.wall_millis() / 1_000;
    match hello.role {
        HelloRole::Client { token, .. } if hello.version == CUT_PROTOCOL_VERSION => {
            net.attach_tokens.admit_worker(&token, now).map_err(HelloRefusal::Token)?;
            Ok(Remote::Worker)
        }
        HelloRole::Client { volume, generation, session, token } => {
            let admitted =
                net.attach_tokens.admit_session((volume, generation), session, &token, now).await;
            let (rights, end) = admitted.map_err(HelloRefusal::Token)?;
            Ok(Remote::Client(ClientAttachment { volume, generation, session, rights }, end))
        }
        HelloRole::Node { node, stores, start, network, lane } => {
            Ok(Remote::Node { node, network, lane, process: PeerProcess { stores, start } })
        }
    }
}

/// The oldest and the newest hello that nodes exchange in a zone at this level.
pub(super) const fn peer_versions(level: FeatureLevel) -> (u16, u16) {
    let newest = INSTALLATION_PROTOCOL_VERSION;
    (if level.allows(Feature::IdentifiedPeers) { newest } else { DATA_PROTOCOL_VERSION }, newest)
}

/// Clients of every release are accepted at every level.
fn check_version(hello: &Hello, level: FeatureLevel) -> Result<(), HelloRefusal> {
    let (oldest, newest) = match hello.role {
        HelloRole::Client { .. }
            if hello.version == CUT_PROTOCOL_VERSION && level.allows(Feature::Snapshots) =>
        {
            return Ok(());
        }
        HelloRole::Client { .. } => (DATA_PROTOCOL_VERSION, INSPECT_PROTOCOL_VERSION),
        HelloRole::Node { .. } => peer_versions(level),
    };
    if [oldest, newest].contains(&hello.version) {
        return Ok(());
    }
    Err(HelloRefusal::Version { ours: oldest, theirs: hello.version })
}

fn check(
    hello: &Hello,
    me: NodeIdentity,
    network: Network,
    full: bool,
) -> Result<(), HelloRefusal> {
    let is_client = matches!(hello.role, HelloRole::Client { .. });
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
    stream: &mut DataStream,
    net: &NetContext,
    peer: NodeId,
    (network, lane): (Network, Lane),
    version: u16,
) -> Result<PeerProcess, HelloError> {
    let (me, PeerProcess { stores, start }) = (net.me, net.process());
    let role = HelloRole::Node { node: me.node, stores, start, network, lane };
    let mut queue = FrameQueue::default();
    push_frame(&Frame::Hello(Hello { version, zone: me.zone, role }), &mut queue);
    if version == INSTALLATION_PROTOCOL_VERSION {
        let installation = net.zone.installation().map_or(0, |id| id.0);
        queue.push_head(|out| out.extend(installation.to_le_bytes()));
    }
    flush(stream, queue).await?;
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

async fn first_frame(stream: &mut DataStream, input: &mut BytesMut) -> Result<Frame, HelloError> {
    read_until(stream, input, |input| Ok(next_frame(input)?)).await
}

/// Reads until `take` finds what it needs in the input.
async fn read_until<T>(
    stream: &mut DataStream,
    input: &mut BytesMut,
    take: impl Fn(&mut BytesMut) -> Result<Option<T>, CloseReason>,
) -> Result<T, HelloError> {
    let read = async {
        loop {
            if let Some(taken) = take(input)? {
                return Ok(taken);
            }
            if input.len() >= HELLO_BYTES_MAX {
                return Err(HelloError::NotAHello);
            }
            if stream.read_some(input).await? == 0 {
                return Err(CloseReason::Closed.into());
            }
        }
    };
    timeout(HELLO_WITHIN, read).await.unwrap_or(Err(HelloError::Late))
}

async fn send(stream: &mut DataStream, frame: &Frame) -> Result<(), HelloError> {
    let mut queue = FrameQueue::default();
    push_frame(frame, &mut queue);
    flush(stream, queue).await
}

async fn flush(stream: &mut DataStream, mut queue: FrameQueue) -> Result<(), HelloError> {
    Ok(timeout(HELLO_WITHIN, stream.write_all(&mut queue))
        .await
        .map_err(|_| HelloError::Late)??)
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
            let mut far = DataStream::from(
                tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await.unwrap(),
            );
            let (mut near, (net, mut events)) =
                (DataStream::from(listener.accept().await.unwrap().0), NetContext::of_test());
            let peer = NetContext { me: NodeIdentity { node: NodeId(2), ..net.me }, ..net.clone() };
            let node = async move {
                receive(&mut near, &net, Network::Primary, false, &mut BytesMut::new())
                    .await
                    .is_ok()
            };
            let machine = async {
                match events.recv().await {
                    Some(NetEvent::Ping(answer)) if is_running => answer.send(()).unwrap(),
                    hanging => return hanging,
                }
                None
            };
            let dialler = introduce(
                &mut far,
                &peer,
                NodeId(1),
                (Network::Primary, Lane::Data),
                INSTALLATION_PROTOCOL_VERSION,
            );
            let machine = timeout(HELLO_WITHIN * 5, machine);
            let (is_accepted, _unanswered, welcome) = tokio::join!(node, machine, dialler);
            assert_eq!([is_accepted, welcome.is_ok()], [is_running; 2]);
        }
    }

    #[test]
    fn what_is_wrong_is_named_in_a_fixed_order() {
        let zone = "a".parse().unwrap();
        let me = NodeIdentity {
            zone,
            node: NodeId(1),
            start: StartNumber(1),
            nonce: Default::default(),
        };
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
        let worker = Hello { version: CUT_PROTOCOL_VERSION, ..foreign };
        assert_eq!(check_version(&worker, FeatureLevel::HIGHEST), Ok(()));
        assert!(check_version(&worker, FeatureLevel(2)).is_err());
        let newer = Hello { version: 10, ..worker };
        let version = HelloRefusal::Version { ours: DATA_PROTOCOL_VERSION, theirs: 10 };
        assert_eq!(check_version(&newer, FeatureLevel::HIGHEST), Err(version));
    }

    #[test]
    fn a_client_may_compare_replicas_and_a_node_of_that_version_is_unknown() {
        let zone = "a".parse().unwrap();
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
        assert_eq!(check_version(&hello(client), FeatureLevel::HIGHEST), Ok(()));
        let refusal = HelloRefusal::Version { ours, theirs };
        assert_eq!(check_version(&hello(node.clone()), FeatureLevel::LOWEST), Err(refusal));
        let released = Hello { version: DATA_PROTOCOL_VERSION, zone, role: node };
        assert_eq!(check_version(&released, FeatureLevel::LOWEST), Ok(()));
        assert!(check_version(&released, FeatureLevel(2)).is_err());
    }

    #[tokio::test]
    async fn a_peer_of_another_installation_is_refused() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut far = DataStream::from(
            tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await.unwrap(),
        );
        let mut near = DataStream::from(listener.accept().await.unwrap().0);
        let (net, mut peer) = (NetContext::of_test().0, NetContext::of_test().0);
        peer.me.node = NodeId(2);
        net.zone.join(InstallationId(1)).unwrap();
        peer.zone.join(InstallationId(2)).unwrap();
        let mut input = BytesMut::new();
        let (accepted, dialled) = tokio::join!(
            receive(&mut near, &net, Network::Primary, false, &mut input),
            introduce(
                &mut far,
                &peer,
                NodeId(1),
                (Network::Primary, Lane::Data),
                INSTALLATION_PROTOCOL_VERSION
            )
        );
        assert!(matches!(accepted, Err(HelloError::Foreign(InstallationId(2)))));
        assert!(matches!(dialled, Err(HelloError::RefusedByPeer(HelloRefusal::Zone))));
    }
}
