//! Hands a client over from the front to the daemon of the volume that it selected.
//!
//! The daemon gets the socket itself, so no client I/O passes through the front. The front sends one line of JSON with
//! the descriptor over the daemon's socket file, then the client's unprocessed input, then end of file.

use super::{ConnectionError, HANDSHAKE_WITHIN, READ_BYTES, Socket};
use ashlar_client_core::nbd_wire::{NegotiatedOptions, OPTION_BYTES_MAX};
use bytes::BytesMut;
use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, recvmsg, sendmsg};
use serde::{Deserialize, Serialize};
use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::path::Path;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::{TcpStream, UnixStream};

/// Version of the first line; another one is refused.
const VERSION: u32 = 1;
/// Longest first line.
const LINE_BYTES_MAX: usize = 16 << 10;
/// Maximum input that a client may have sent before the handover.
const INPUT_BYTES_MAX: u64 = OPTION_BYTES_MAX as u64 + 2 * READ_BYTES as u64;

/// The first line.
#[derive(Debug, Serialize, Deserialize)]
struct HandoverHead {
    version: u32,
    /// The client's socket is a TCP socket.
    tcp: bool,
    no_zeroes: bool,
    structured: bool,
    allocation_of: Option<Vec<u8>>,
}

/// Hands a client over to the daemon that listens at this path.
pub(super) async fn send_client(
    client: &Socket,
    greeted: NegotiatedOptions,
    input: &mut BytesMut,
    daemon: &Path,
) -> io::Result<()> {
    let NegotiatedOptions { no_zeroes, structured, allocation_of } = greeted;
    let tcp = matches!(client, Socket::Tcp(_));
    let head = HandoverHead { version: VERSION, tcp, no_zeroes, structured, allocation_of };
    let mut line = serde_json::to_vec(&head)?;
    line.push(b'\n');
    let mut stream = UnixStream::connect(daemon).await?;
    let descriptors = [client.as_raw_fd()];
    let sent = stream.async_io(Interest::WRITABLE, || {
        let with = [ControlMessage::ScmRights(&descriptors)];
        let (fd, bytes) = (stream.as_raw_fd(), [IoSlice::new(&line)]);
        Ok(sendmsg::<()>(fd, &bytes, &with, MsgFlags::MSG_NOSIGNAL, None)?)
    });
    let sent = sent.await?;
    // The descriptor has been sent: from here on the daemon owns the client, whatever happens.
    let behind = line.split_off(sent.min(line.len()));
    stream.write_all(&behind).await?;
    stream.write_all_buf(input).await
}

/// Receives a client from a front.
pub(super) async fn take(
    front: Socket,
) -> Result<(Socket, NegotiatedOptions, BytesMut), ConnectionError> {
    let Socket::Unix(stream) = front else { return Err(malformed("no socket file")) };
    let taken = tokio::time::timeout(HANDSHAKE_WITHIN, take_from(stream)).await;
    taken.map_err(|_| ConnectionError::HandshakeTime)?
}

async fn take_from(
    mut front: UnixStream,
) -> Result<(Socket, NegotiatedOptions, BytesMut), ConnectionError> {
    let mut start = vec![0; LINE_BYTES_MAX];
    let received = front.async_io(Interest::READABLE, || receive(&front, &mut start));
    let (count, descriptor) = received.await?;
    let descriptor =
        descriptor.ok_or_else(|| malformed("the client's file descriptor is missing"))?;
    start.truncate(count);
    (&mut front).take(INPUT_BYTES_MAX).read_to_end(&mut start).await?;
    let end = start.iter().position(|byte| *byte == b'\n');
    let (line, behind) = end
        .and_then(|end| start.split_at_checked(end))
        .ok_or_else(|| malformed("its first line is not terminated"))?;
    let head: HandoverHead = serde_json::from_slice(line).map_err(io::Error::from)?;
    if head.version != VERSION {
        return Err(malformed("version mismatch"));
    }
    let socket = if head.tcp {
        Socket::Tcp(TcpStream::from_std(descriptor.into())?)
    } else {
        Socket::Unix(UnixStream::from_std(descriptor.into())?)
    };
    let HandoverHead { no_zeroes, structured, allocation_of, .. } = head;
    let input = BytesMut::from(behind.get(1..).unwrap_or_default());
    Ok((socket, NegotiatedOptions { no_zeroes, structured, allocation_of }, input))
}

/// The first bytes, and the descriptor that comes with them.
fn receive(front: &UnixStream, bytes: &mut [u8]) -> io::Result<(usize, Option<OwnedFd>)> {
    let mut space = nix::cmsg_space!([std::os::fd::RawFd; 1]);
    let mut into = [IoSliceMut::new(bytes)];
    let flags = MsgFlags::MSG_CMSG_CLOEXEC;
    let message = recvmsg::<()>(front.as_raw_fd(), &mut into, Some(&mut space), flags)?;
    let mut received = None;
    for with in message.cmsgs()? {
        if let ControlMessageOwned::ScmRights(descriptors) = with {
            for descriptor in descriptors {
                #[allow(unsafe_code, reason = "SCM_RIGHTS yields raw descriptors")]
                // SAFETY: the kernel has just created the descriptor for this process, and nothing else owns it.
                let owned = unsafe { OwnedFd::from_raw_fd(descriptor) };
                received = Some(owned);
            }
        }
    }
    Ok((message.bytes, received))
}

fn malformed(why: &'static str) -> ConnectionError {
    ConnectionError::Io(io::Error::new(io::ErrorKind::InvalidData, why))
}
