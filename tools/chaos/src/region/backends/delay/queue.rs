//! Userspace packet verdicts (NFQUEUE).
//!
//! An `iptables` rule sends packets to a numbered queue. The process bound to the queue is notified of each packet, and
//! may accept it at any time and in any order. The payload stays in the kernel. The messages are defined in
//! `linux/netfilter/nfnetlink_queue.h`.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::time::Duration;

use anyhow::{Context, bail};
use nix::libc;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::socket::sockopt::RcvBufForce;
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, setsockopt, socket};

/// Message types: kernel subsystem and kind.
const PACKET: u16 = 0x0300;
const VERDICT: u16 = 0x0301;
const CONFIG: u16 = 0x0302;

/// The kernel's answer to a request.
const ANSWER: u16 = 2;

/// Request flags: mark a request, and ask for an acknowledgement on success.
const REQUEST: u16 = 1;
const ANSWERED: u16 = 4;

/// Attributes of a configuration.
const COMMAND: u16 = 1;
const COPY: u16 = 2;
const LENGTH: u16 = 3;
const FLAGS_MEANT: u16 = 4;
const FLAGS: u16 = 5;

/// The command that binds a queue.
const BIND: u8 = 1;

/// Copy mode: packet metadata only.
const ABOUT_IT: u8 = 1;

/// Flag that keeps large packets whole instead of segmenting them.
const KEEPS_LARGE: u32 = 4;

/// Attribute of a verdict, and the verdict that lets a packet pass.
const DECISION: u16 = 2;
const ACCEPT: u32 = 1;

/// Queue length: one second of a busy network. The kernel drops the excess.
const WAITING_MAX: u32 = 16_384;

/// Receive buffer for unread notifications.
const BUFFER_BYTES: usize = 16 << 20;

/// Read buffer size: more than the part of a message that is parsed.
const MESSAGE_BYTES: usize = 256;

/// Bytes before the attributes of a message.
const HEADER_BYTES: usize = 20;

/// A message from the kernel.
#[derive(Debug, PartialEq, Eq)]
enum KernelMessage {
    /// The packet with this id is queued.
    Packet(u32),
    /// Result of a request: 0 or a negative error code.
    Answer(i32),
}

impl KernelMessage {
    fn of(message: &[u8]) -> Option<Self> {
        match u16::from_ne_bytes(field(message, 4)?) {
            // The attribute with the id comes first.
            PACKET => Some(Self::Packet(u32::from_be_bytes(field(message, HEADER_BYTES + 4)?))),
            ANSWER => Some(Self::Answer(i32::from_ne_bytes(field(message, 16)?))),
            _ => None,
        }
    }
}

/// The bytes of a field.
fn field<const N: usize>(message: &[u8], at: usize) -> Option<[u8; N]> {
    message.get(at..)?.first_chunk().copied()
}

/// A bound queue. Once it is dropped, new packets bypass the rule, and queued ones are lost.
#[derive(Debug)]
pub(super) struct NetfilterQueue {
    socket: File,
    number: u16,
}

impl NetfilterQueue {
    /// Binds the queue with this number in the network namespace of the calling thread.
    ///
    /// # Errors
    /// If permission is denied, another process has bound the queue, or the kernel lacks support.
    pub(super) fn bind(number: u16) -> anyhow::Result<Self> {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let family = AddressFamily::Netlink;
        let opened = socket(family, SockType::Raw, flags, SockProtocol::NetlinkNetFilter);
        let opened = opened.context("open a netfilter socket")?;
        setsockopt(&opened, RcvBufForce, &BUFFER_BYTES).context("enlarge its receive buffer")?;
        let queue = Self { socket: File::from(opened), number };
        queue.configure(&attribute(COMMAND, &[BIND, 0, 0, 0]))?;
        let options = [
            attribute(COPY, &[0, 0, 0, 0, ABOUT_IT]),
            attribute(LENGTH, &WAITING_MAX.to_be_bytes()),
            attribute(FLAGS_MEANT, &KEEPS_LARGE.to_be_bytes()),
            attribute(FLAGS, &KEEPS_LARGE.to_be_bytes()),
        ];
        queue.configure(&options.concat())?;
        Ok(queue)
    }

    /// Configures the queue. The kernel answers before the request returns.
    fn configure(&self, options: &[u8]) -> anyhow::Result<()> {
        let what = "configure the packet queue";
        self.send(CONFIG, REQUEST | ANSWERED, options).context(what)?;
        match self.receive_message().context(what)? {
            Some(KernelMessage::Answer(0)) => Ok(()),
            Some(KernelMessage::Answer(code)) => {
                Err(io::Error::from_raw_os_error(code.saturating_neg())).context(what)
            }
            Some(KernelMessage::Packet(_)) | None => bail!("the kernel does not answer"),
        }
    }

    /// The id of the next queued packet; `None` if there is none.
    ///
    /// # Errors
    /// If the kernel closes the connection.
    pub(super) fn next(&self) -> io::Result<Option<u32>> {
        match self.receive_message()? {
            Some(KernelMessage::Packet(id)) => Ok(Some(id)),
            // A packet to be accepted is gone, because its interface went down.
            Some(KernelMessage::Answer(_)) | None => Ok(None),
        }
    }

    /// Waits up to `at_most` for a message.
    pub(super) fn wait(&self, at_most: Duration) {
        // Round up: a timeout of 0 would cause a busy loop.
        let millis = u16::try_from(at_most.as_millis()).unwrap_or(u16::MAX).saturating_add(1);
        let mut sockets = [PollFd::new(self.socket.as_fd(), PollFlags::POLLIN)];
        // A signal only causes one extra poll by the caller.
        poll(&mut sockets, millis).ok();
    }

    /// Accepts a packet.
    ///
    /// # Errors
    /// If the kernel rejects the verdict.
    pub(super) fn release_packets(&self, id: u32) -> io::Result<()> {
        let verdict = [ACCEPT.to_be_bytes(), id.to_be_bytes()].concat();
        self.send(VERDICT, REQUEST, &attribute(DECISION, &verdict))
    }

    fn receive_message(&self) -> io::Result<Option<KernelMessage>> {
        let mut message = [0; MESSAGE_BYTES];
        match (&self.socket).read(&mut message) {
            Ok(length) => Ok(message.get(..length).and_then(KernelMessage::of)),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
            // The buffer overflowed. Those packets are lost, as on a congested link.
            Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn send(&self, kind: u16, flags: u16, attributes: &[u8]) -> io::Result<()> {
        let length = HEADER_BYTES + attributes.len();
        let message = [
            &u32::try_from(length).map_err(io::Error::other)?.to_ne_bytes()[..],
            &kind.to_ne_bytes(),
            &flags.to_ne_bytes(),
            // Sequence number and sender, which only this process would read; address family and version.
            &[0; 10],
            &self.number.to_be_bytes(),
            attributes,
        ]
        .concat();
        (&self.socket).write_all(&message)
    }
}

/// An attribute, padded to whole words.
fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = 4 + value.len();
    let shown = u16::try_from(length).unwrap_or(u16::MAX);
    let mut bytes = [&shown.to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat();
    bytes.resize(length.next_multiple_of(4), 0);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_kernel_says_is_read_and_anything_else_is_not() {
        let message = |kind: u16, rest: &[u8]| {
            let length = u32::try_from(16 + rest.len()).unwrap();
            let head = [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &[0; 10]].concat();
            [&head[..], rest].concat()
        };
        let id = [0, 0, 1, 2, 8, 0, 1, 0];
        let packet = message(PACKET, &[&[2_u8, 0, 0, 7][..], &attribute(1, &id)].concat());
        assert_eq!(KernelMessage::of(&packet), Some(KernelMessage::Packet(258)));
        let refused = message(ANSWER, &(-16_i32).to_ne_bytes());
        assert_eq!(KernelMessage::of(&refused), Some(KernelMessage::Answer(-16)));
        assert_eq!(KernelMessage::of(&message(3, &[0; 20])), None);
        for length in 0..20 {
            assert_eq!(KernelMessage::of(&packet[..length]), None, "{length}");
        }
    }

    #[test]
    fn attributes_are_padded_but_say_how_long_they_are() {
        let bytes = attribute(COPY, &[0, 0, 0, 0, ABOUT_IT]);
        let length = u16::from_ne_bytes([bytes[0], bytes[1]]);
        assert_eq!((length, bytes.len(), bytes[8]), (9, 12, ABOUT_IT));
    }
}
