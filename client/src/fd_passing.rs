//! Passes file descriptors between processes over a Unix socket.

use ashlar_env::syscall::retry_on_eintr;
use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, recvmsg, sendmsg};
use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

/// Sends bytes with a descriptor; returns how many bytes were sent.
pub(crate) fn send(
    socket: BorrowedFd<'_>,
    bytes: &[u8],
    passed: BorrowedFd<'_>,
) -> io::Result<usize> {
    let descriptors = [passed.as_raw_fd()];
    let with = [ControlMessage::ScmRights(&descriptors)];
    let (parts, flags) = ([IoSlice::new(bytes)], MsgFlags::MSG_NOSIGNAL);
    retry_on_eintr(|| Ok(sendmsg::<()>(socket.as_raw_fd(), &parts, &with, flags, None)?))
}

/// Receives bytes, and the descriptor that came with them, if one did. Zero bytes: the other end is
/// closed.
pub(crate) fn receive(
    socket: BorrowedFd<'_>,
    bytes: &mut [u8],
) -> io::Result<(usize, Option<OwnedFd>)> {
    retry_on_eintr(|| receive_once(socket, bytes, MsgFlags::empty()))
}

/// A copy of the descriptor that comes with the next byte, which stays unread.
pub(crate) fn peek(socket: BorrowedFd<'_>) -> io::Result<Option<OwnedFd>> {
    Ok(retry_on_eintr(|| receive_once(socket, &mut [0], MsgFlags::MSG_PEEK))?.1)
}

fn receive_once(
    socket: BorrowedFd<'_>,
    bytes: &mut [u8],
    flags: MsgFlags,
) -> io::Result<(usize, Option<OwnedFd>)> {
    let mut space = nix::cmsg_space!(RawFd);
    let mut parts = [IoSliceMut::new(bytes)];
    let flags = flags | MsgFlags::MSG_CMSG_CLOEXEC;
    let message = recvmsg::<()>(socket.as_fd().as_raw_fd(), &mut parts, Some(&mut space), flags)?;
    let mut passed = None;
    for part in message.cmsgs()? {
        let ControlMessageOwned::ScmRights(descriptors) = part else { continue };
        for descriptor in descriptors {
            #[allow(unsafe_code, reason = "the kernel made these descriptors for this process")]
            // SAFETY: the descriptor was just received, so it is open and has no other owner in this process.
            let owned = unsafe { OwnedFd::from_raw_fd(descriptor) };
            // Only one descriptor is kept; any others are closed here.
            passed = passed.or(Some(owned));
        }
    }
    Ok((message.bytes, passed))
}
