//! Opens a connection to a node on the primary network: dials, and exchanges hellos. It knows nothing about requests.

use ashlar_proto::connector::Transport;
use ashlar_proto::frame::{Frame, FrameError, FrameQueue, next_frame, push_frame};
use ashlar_proto::link::DataStream;
use ashlar_types::message::data::{Hello, HelloRefusal, HelloReply, HelloRole};
use ashlar_types::{Generation, NodeId, SessionId, VolumeId};
use bytes::BytesMut;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::time::Duration;
use thiserror::Error;
use tokio::net::TcpStream;

/// Timeout for dialling and hellos. A busy node may be slow; the core queries other nodes meanwhile.
const DIAL_WITHIN: Duration = Duration::from_secs(3);
/// A connection is dropped when bytes stay unacknowledged this long: the host died without closing it.
const SILENT_HOST_MILLIS: i32 = 5_000;
/// Buffer space for each read of a socket.
pub(crate) const READ_BYTES: usize = 256 << 10;

/// The client's identity: how it connects, and what it sends in the hello.
#[derive(Clone, Debug)]
pub(crate) struct ClientIdentity {
    pub(crate) transport: Transport,
    /// Version of the protocol.
    pub(crate) version: u16,
    pub(crate) volume: VolumeId,
    pub(crate) generation: Generation,
    pub(crate) token: Vec<u8>,
}

/// Why a connection failed or ended.
#[derive(Debug, Error)]
pub(crate) enum ConnectError {
    #[error("the node's address is not known yet")]
    NoAddress,
    #[error("handshake timed out after {DIAL_WITHIN:?}")]
    TimedOut,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("rejected: {0}")]
    Refused(HelloRefusal),
    #[error("{0} answered at the address of another node")]
    OtherNode(NodeId),
    #[error("protocol error: unexpected frame")]
    NoHello,
    #[error("the node closed the connection")]
    Closed,
}

/// Dials a node. Once the node has admitted the client, returns the connection and any bytes received after that.
pub(crate) async fn connect(
    node: NodeId,
    session: SessionId,
    address: Option<SocketAddr>,
    identity: ClientIdentity,
) -> Result<(DataStream, BytesMut), ConnectError> {
    let address = address.ok_or(ConnectError::NoAddress)?;
    let greeted = async {
        let mut stream =
            DataStream::dial(&*identity.transport, (identity.volume.zone, node), address, None)
                .await?;
        set_dead_peer_timeout(&stream.tcp, SILENT_HOST_MILLIS)?;
        let hello = Frame::Hello(Hello {
            version: identity.version,
            zone: identity.volume.zone,
            role: HelloRole::Client {
                volume: identity.volume,
                generation: identity.generation,
                session,
                token: identity.token,
            },
        });
        let mut queue = FrameQueue::default();
        push_frame(&hello, &mut queue);
        stream.write_all(&mut queue).await?;
        let mut input = BytesMut::with_capacity(READ_BYTES);
        loop {
            if let Some(frame) = next_frame(&mut input)? {
                welcome(frame, node)?;
                return Ok((stream, input));
            }
            read_some(&mut stream, &mut input).await?;
        }
    };
    tokio::time::timeout(DIAL_WITHIN, greeted).await.map_err(|_| ConnectError::TimedOut)?
}

fn welcome(frame: Frame, dialled: NodeId) -> Result<(), ConnectError> {
    match frame {
        Frame::HelloReply(HelloReply::Welcome { node, .. }) if node == dialled => Ok(()),
        Frame::HelloReply(HelloReply::Welcome { node, .. }) => Err(ConnectError::OtherNode(node)),
        Frame::HelloReply(HelloReply::Refused(refusal)) => Err(ConnectError::Refused(refusal)),
        Frame::Hello(_) | Frame::Message(_) => Err(ConnectError::NoHello),
    }
}

/// Waits for bytes and reads what has arrived.
pub(crate) async fn read_some(
    stream: &mut DataStream,
    input: &mut BytesMut,
) -> Result<(), ConnectError> {
    if input.capacity() - input.len() < READ_BYTES / 4 {
        input.reserve(READ_BYTES);
    }
    if stream.read_some(input).await? == 0 { Err(ConnectError::Closed) } else { Ok(()) }
}

/// Makes the kernel drop the connection when the peer acknowledges nothing for this long, even while it is idle.
pub(crate) fn set_dead_peer_timeout(stream: &TcpStream, within_millis: i32) -> io::Result<()> {
    for (level, name, value) in [
        (libc::IPPROTO_TCP, libc::TCP_USER_TIMEOUT, within_millis),
        (libc::SOL_SOCKET, libc::SO_KEEPALIVE, 1),
        (libc::IPPROTO_TCP, libc::TCP_KEEPIDLE, 2),
        (libc::IPPROTO_TCP, libc::TCP_KEEPINTVL, 1),
    ] {
        set_option(stream, level, name, value)?;
    }
    Ok(())
}

#[allow(unsafe_code, reason = "neither std nor nix covers all of these socket options")]
fn set_option(stream: &TcpStream, level: i32, name: i32, value: i32) -> io::Result<()> {
    let size = libc::socklen_t::try_from(size_of::<i32>()).unwrap_or(4);
    // SAFETY: the descriptor is open as long as `stream` lives, and the pointer and size are
    // those of a live i32, which is what these options take.
    let done = unsafe {
        libc::setsockopt(stream.as_raw_fd(), level, name, (&raw const value).cast(), size)
    };
    if done == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
