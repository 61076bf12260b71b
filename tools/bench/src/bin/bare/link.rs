//! The connections of one process: frames, batched reads and writes, and the wait for input.

use std::io::{self, IoSlice, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use ashlar_env::disk::AlignedBuf;
use ashlar_proto::checksum;
use ashlar_types::limit::IO_BYTES_MAX;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::NODES;

/// How long a process that spins polls before it sleeps: several round trips.
const SPIN_FOR: Duration = Duration::from_micros(500);
/// A cache line, most of it padding, so that the kernel copies content to aligned addresses.
pub(crate) const HEAD_BYTES: usize = 64;
/// Limit on the content in a receive buffer, which is to stay in the cache.
const RECEIVED_BYTES_MAX: usize = IO_BYTES_MAX;

/// Kinds of frames. A write is mirrored unchanged.
pub(crate) const WRITE: u8 = 1;
pub(crate) const READ: u8 = 2;
pub(crate) const WRITTEN: u8 = 3;
pub(crate) const CONTENT: u8 = 4;

/// What all processes of a run know in advance.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunShape {
    /// Size of every request.
    pub(crate) bytes: usize,
    pub(crate) depth: u16,
    /// Whether processes poll for input, and yield in between, before they sleep.
    pub(crate) spins: bool,
    pub(crate) chunk_bytes: u64,
}

impl RunShape {
    /// The primary and the secondaries of an offset. As in a zone, each node mirrors to all others.
    pub(crate) fn replicas(self, offset: u64) -> [usize; 3] {
        let chunk = usize::try_from(offset / self.chunk_bytes).unwrap_or(0);
        let other = |nth: usize| (chunk + 1 + (chunk / NODES + nth) % (NODES - 1)) % NODES;
        [chunk % NODES, other(0), other(1)]
    }
}

/// The checksums of all blocks, folded into one.
pub(crate) fn digest(content: &[u8]) -> u32 {
    checksum::of_blocks(content).fold(0, u32::wrapping_add)
}

/// The start of a frame.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Head {
    pub(crate) kind: u8,
    /// Which of the requests in flight it belongs to.
    pub(crate) slot: u16,
    pub(crate) digest: u32,
    pub(crate) offset: u64,
}

impl Head {
    pub(crate) fn encode(self) -> [u8; HEAD_BYTES] {
        let Self { kind, slot, digest, offset } = self;
        let low = u64::from(kind) | u64::from(slot) << 16 | u64::from(digest) << 32;
        let (fields, mut head) = (u128::from(offset) << 64 | u128::from(low), [0; HEAD_BYTES]);
        head[..16].copy_from_slice(&fields.to_le_bytes());
        head
    }

    fn decode(bytes: [u8; 16]) -> Self {
        let [kind, _, s0, s1, d0, d1, d2, d3, offset @ ..] = bytes;
        let (slot, digest) = (u16::from_le_bytes([s0, s1]), u32::from_le_bytes([d0, d1, d2, d3]));
        Self { kind, slot, digest, offset: u64::from_le_bytes(offset) }
    }
}

/// Received bytes. Frames are used where they arrived.
pub(crate) struct Input {
    buffer: AlignedBuf,
    /// The part of it that is used: whole frames, so that none has to be moved.
    capacity: usize,
    parsed: usize,
    filled: usize,
}

impl Input {
    /// Takes the complete frames, each with all its bytes.
    pub(crate) fn frames(&mut self, shape: RunShape) -> impl Iterator<Item = (Head, &[u8])> {
        let (arrived, parsed) = (self.buffer.split_at(self.filled).0, &mut self.parsed);
        std::iter::from_fn(move || {
            let rest = arrived.get(*parsed..)?;
            let head = Head::decode(*rest.first_chunk()?);
            let content_bytes = if matches!(head.kind, WRITE | CONTENT) { shape.bytes } else { 0 };
            let frame = rest.get(..HEAD_BYTES + content_bytes)?;
            *parsed += frame.len();
            Some((head, frame))
        })
    }

    /// Returns false at the end of the connection.
    fn receive(&mut self, mut stream: &TcpStream, shape: RunShape) -> bool {
        let fits = self.parsed + HEAD_BYTES + shape.bytes <= self.capacity;
        if self.parsed == self.filled || !fits {
            self.buffer.copy_within(self.parsed..self.filled, 0);
            (self.parsed, self.filled) = (0, self.filled - self.parsed);
        }
        match stream.read(self.buffer.get_mut(self.filled..self.capacity).unwrap_or_default()) {
            Ok(count) => {
                self.filled += count;
                count > 0
            }
            Err(error) => error.kind() == io::ErrorKind::WouldBlock,
        }
    }
}

/// The sending side of a connection.
pub(crate) struct Output {
    stream: TcpStream,
    /// What the socket did not take. To block instead could deadlock two nodes.
    backlog: Vec<u8>,
    sent: usize,
}

impl Output {
    /// Sends the parts with one system call, if the socket has room.
    pub(crate) fn send(&mut self, mut parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        IoSlice::advance_slices(&mut parts, 0);
        if self.backlog.is_empty() && !parts.is_empty() {
            let count = unless_full(self.stream.write_vectored(parts))?;
            IoSlice::advance_slices(&mut parts, count);
        }
        parts.iter().for_each(|part| self.backlog.extend_from_slice(part));
        Ok(())
    }

    fn resume(&mut self) -> io::Result<()> {
        self.sent += unless_full(self.stream.write(self.backlog.split_at(self.sent).1))?;
        if self.sent == self.backlog.len() {
            self.backlog.clear();
            self.sent = 0;
        }
        Ok(())
    }
}

fn unless_full(written: io::Result<usize>) -> io::Result<usize> {
    written
        .or_else(|error| if error.kind() == io::ErrorKind::WouldBlock { Ok(0) } else { Err(error) })
}

/// One connection to each other process, in the order of their start. Both directions share it.
pub(crate) struct BareLinks {
    pub(crate) shape: RunShape,
    pub(crate) inputs: Vec<Input>,
    pub(crate) outputs: Vec<Output>,
}

impl BareLinks {
    /// Connects to the nodes that have started earlier.
    pub(crate) fn connect(shape: RunShape, ports: &[u16]) -> io::Result<Self> {
        let mut links = Self { shape, inputs: Vec::new(), outputs: Vec::new() };
        for port in ports {
            links.add(TcpStream::connect((Ipv4Addr::LOCALHOST, *port))?)?;
        }
        Ok(links)
    }

    /// Accepts the later nodes, and then the client.
    pub(crate) fn accept(&mut self, listener: &TcpListener) -> io::Result<()> {
        (self.inputs.len()..NODES).try_for_each(|_| self.add(listener.accept()?.0))
    }

    fn add(&mut self, stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        let frames = (usize::from(self.shape.depth) + 1).min(RECEIVED_BYTES_MAX / self.shape.bytes);
        let capacity = frames * (HEAD_BYTES + self.shape.bytes);
        self.inputs.push(Input {
            buffer: AlignedBuf::zeroed(capacity),
            capacity,
            parsed: 0,
            filled: 0,
        });
        self.outputs.push(Output { stream, backlog: Vec::new(), sent: 0 });
        Ok(())
    }

    /// Waits until a socket is ready, and reads each that is. Returns false if a connection has ended.
    pub(crate) fn wait(&mut self) -> io::Result<bool> {
        let mut is_open = true;
        let sides = self.ready()?.into_iter().zip(&mut self.inputs).zip(&mut self.outputs);
        for ((ready, input), output) in sides {
            if ready.contains(PollFlags::POLLOUT) {
                output.resume()?;
            }
            if !ready.difference(PollFlags::POLLOUT).is_empty() {
                is_open &= input.receive(&output.stream, self.shape);
            }
        }
        Ok(is_open)
    }

    fn ready(&self) -> io::Result<Vec<PollFlags>> {
        let wanted = self.outputs.iter().map(|output| {
            let room =
                if output.backlog.is_empty() { PollFlags::empty() } else { PollFlags::POLLOUT };
            PollFd::new(output.stream.as_fd(), PollFlags::POLLIN | room)
        });
        let mut wanted: Vec<_> = wanted.collect();
        let spins_until = self.shape.spins.then(|| Instant::now() + SPIN_FOR);
        loop {
            let spins = spins_until.is_some_and(|until| Instant::now() < until);
            if poll(&mut wanted, if spins { PollTimeout::ZERO } else { PollTimeout::NONE })? > 0 {
                return Ok(wanted
                    .iter()
                    .map(|one| one.revents().unwrap_or(PollFlags::POLLERR))
                    .collect());
            }
            std::thread::yield_now();
        }
    }
}
