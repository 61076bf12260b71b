//! One connection after its handshake: the frames that arrive, and the queue of those that leave.
//!
//! The thread that owns the connection table reads and writes the socket itself, when its poller reports it ready. It
//! fills an [`Outbound`] while it handles a batch, and flushes it once with vectored writes.

use crate::metrics::SendSample;
use ashlar_env::disk::RecycledBuf;
use ashlar_env::poller::PolledSource;
use ashlar_env::tcp;
use ashlar_monitor::QueueAge;
use ashlar_proto::frame::{
    AnyFrame, Frame, FrameError, FrameInput, FrameQueue, push_cut_message, push_message,
};
use ashlar_proto::link::{read_through, write_through};
use ashlar_tls::LinkProtection;
use ashlar_types::Time;
use ashlar_types::message::cut::CutMessage;
use ashlar_types::message::data::DataMessage;
use bytes::BytesMut;
use std::cell::Cell;
use std::io::{self, IoSliceMut, Read};
use std::net::{Shutdown, TcpStream};
use std::ops::ControlFlow;
use thiserror::Error;

/// Buffer space for each read: 32 writes of 4 KiB. A deeper queue leads to more reads, not to more
/// waiting; twice the size would double the memory of an idle connection.
const READ_BYTES: usize = 128 << 10;
/// A connection is read no further in a turn once it has delivered this much, so that the others get their turn.
pub(super) const TURN_BYTES: usize = 256 << 10;

pub(super) const SECOND_HELLO: &str = "unexpected second hello";

/// Why a connection ends.
#[derive(Debug, Error)]
pub(crate) enum CloseReason {
    /// The other side closed the connection.
    #[error("closed by the peer")]
    Closed,
    /// The socket failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// Invalid data arrived.
    #[error("{0}")]
    Frame(#[from] FrameError),
    /// A valid frame arrived that the other side must not send.
    #[error("{0}")]
    Violation(&'static str),
    /// Its certificate was revoked, or it has none and the node's demands have changed.
    #[error("the peer must be authenticated again")]
    Untrusted,
    /// An admin has ordered it.
    #[error("the network is cut for a drill")]
    Cut,
    /// The other side reads too slowly, and the queue is full.
    #[error("the peer reads too slowly: {0} bytes queued")]
    TooSlow(usize),
}

impl CloseReason {
    /// Whether the other side violated the protocol, which is worth a warning in the log.
    pub(crate) const fn is_misbehaviour(&self) -> bool {
        matches!(self, Self::Frame(_) | Self::Violation(_))
    }
}

/// A non-blocking socket that a poller watches. Dropping it closes the connection.
#[derive(Debug)]
pub(crate) struct DataSocket(pub(crate) PolledSource<TcpStream>, pub(crate) LinkProtection);

impl DataSocket {
    /// Checks a readable connection on which only this node sends.
    ///
    /// # Errors
    /// If it has ended, or anything has arrived.
    pub(crate) fn expect_silence(&mut self) -> Result<(), CloseReason> {
        let read = match &mut self.1.session {
            None => self.0.get().read(&mut [0; 64]),
            Some(session) => session.append(&mut BytesMut::with_capacity(64), |buffer| {
                tcp::receive(self.0.get(), buffer)
            }),
        };
        match read {
            Ok(0) => Err(CloseReason::Closed),
            Ok(_) => Err(CloseReason::Violation("unexpected message on an outgoing connection")),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

impl Drop for DataSocket {
    fn drop(&mut self) {
        // With unread data, closing alone would reset the connection. Fails only if it has already ended.
        self.0.get().shutdown(Shutdown::Both).ok();
    }
}

/// The incoming frames of one connection.
#[derive(Debug)]
pub(crate) struct Inbound(FrameInput<RecycledBuf>);

impl Inbound {
    /// `arrived`: what was read after the hello.
    pub(crate) fn new(arrived: BytesMut) -> Self {
        Self(FrameInput::new(arrived, READ_BYTES, RecycledBuf::new))
    }

    /// Like [`Self::receive_any`], where only data messages are allowed.
    pub(crate) fn receive(
        &mut self,
        socket: &mut DataSocket,
        mut take: impl FnMut(DataMessage) -> Result<ControlFlow<()>, CloseReason>,
    ) -> Result<(), CloseReason> {
        self.receive_any(socket, |frame| match frame {
            AnyFrame::Frame(Frame::Message(message)) => take(message),
            AnyFrame::Frame(_) => Err(CloseReason::Violation(SECOND_HELLO)),
            AnyFrame::Load(_)
            | AnyFrame::Marks(_)
            | AnyFrame::Cut(_)
            | AnyFrame::Sealed(_)
            | AnyFrame::Extended(_)
            | AnyFrame::Compressed(_) => {
                Err(CloseReason::Violation("a client sent a message reserved for others"))
            }
        })
    }

    /// Passes on the frames that have arrived, until `take` breaks or the connection has had its turn. After a break,
    /// frames may be left that the socket does not announce.
    ///
    /// # Errors
    /// If the connection must be closed. The frames before the error were passed on.
    pub(crate) fn receive_any(
        &mut self,
        socket: &mut DataSocket,
        mut take: impl FnMut(AnyFrame) -> Result<ControlFlow<()>, CloseReason>,
    ) -> Result<(), CloseReason> {
        let mut bytes_left = TURN_BYTES;
        loop {
            while let Some(frame) = self.0.next_any_frame()? {
                if take(frame)?.is_break() {
                    return Ok(());
                }
            }
            // No poller announces what TLS has taken from the socket.
            if bytes_left == 0 && !socket.1.has_unread() {
                return Ok(());
            }
            bytes_left = match self.read(socket) {
                Ok((0, _)) => return Err(CloseReason::Closed),
                Ok((_, true)) => 0,
                Ok((count, false)) => bytes_left.saturating_sub(count),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error.into()),
            };
        }
    }

    /// Reads once. Returns the bytes read, and whether the read was short, so that the socket is drained.
    fn read(
        &mut self,
        DataSocket(source, protection): &mut DataSocket,
    ) -> io::Result<(usize, bool)> {
        let (mut stream, space) = (source.get(), &Cell::new(0));
        if let Some(session) = &mut protection.session {
            let is_drained = Cell::new(false);
            let receive = |buffer: &mut BytesMut| {
                tcp::receive(stream, buffer)
                    .inspect(|_| is_drained.set(buffer.len() < buffer.capacity()))
            };
            return read_through(session, &mut self.0, receive)
                .map(|count| (count, is_drained.get()));
        }
        let append = move |buffer: &mut BytesMut| {
            space.set(buffer.capacity() - buffer.len());
            tcp::receive(stream, buffer)
        };
        let fill = move |places: &mut [IoSliceMut<'_>]| {
            space.set(places.iter().map(|place| place.len()).sum());
            stream.read_vectored(places)
        };
        self.0.read(append, fill).map(|count| (count, count < space.get()))
    }
}

/// The outgoing frames of one connection.
#[derive(Debug)]
pub(crate) struct Outbound {
    queue: FrameQueue,
    bytes_max: usize,
    /// Whether frames were added since the last flush.
    touched: bool,
    /// Whether the socket is full; the poller then reports when it is writable.
    full: bool,
    /// Bytes written, and how many of them at the last sample.
    sent_bytes: (u64, u64),
    age: QueueAge,
}

impl Outbound {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            queue: FrameQueue::default(),
            bytes_max,
            touched: false,
            full: false,
            sent_bytes: (0, 0),
            age: QueueAge::default(),
        }
    }

    /// Number of bytes waiting.
    pub(crate) const fn waiting_bytes(&self) -> usize {
        self.queue.waiting_bytes()
    }

    /// Adds what has happened since the last sample to that of its network.
    pub(crate) fn sample(&mut self, now: Time, network: &mut SendSample) {
        let (sent, waiting) = (self.sent_bytes.0, self.queue.waiting_bytes());
        network.sent_bytes += sent - std::mem::replace(&mut self.sent_bytes.1, sent);
        network.waiting_bytes += waiting;
        network.oldest = network.oldest.max(self.age.sample(now, sent + waiting as u64, sent));
    }

    /// Queues a frame for the next flush. Returns `true` if it is the first since the last flush.
    ///
    /// # Errors
    /// If too much is waiting already; the connection must be closed.
    pub(crate) fn push(&mut self, message: &DataMessage) -> Result<bool, CloseReason> {
        self.push_with(|queue| push_message(message, queue))
    }

    /// Like [`Self::push`].
    pub(crate) fn push_cut(&mut self, message: &CutMessage) -> Result<bool, CloseReason> {
        self.push_with(|queue| push_cut_message(message, queue))
    }

    pub(super) fn push_with(
        &mut self,
        push: impl FnOnce(&mut FrameQueue),
    ) -> Result<bool, CloseReason> {
        if self.queue.waiting_bytes() > self.bytes_max {
            return Err(CloseReason::TooSlow(self.queue.waiting_bytes()));
        }
        push(&mut self.queue);
        Ok(self.touch())
    }

    /// Like [`Self::push`], but drops the report if too much is waiting.
    pub(crate) fn push_report(&mut self, push: impl FnOnce(&mut FrameQueue)) -> bool {
        if self.queue.waiting_bytes() <= self.bytes_max {
            push(&mut self.queue);
        }
        self.touch()
    }

    /// Lets the next flush continue, because the socket is writable again. Returns the same as [`Self::push`].
    pub(crate) const fn on_writable(&mut self) -> bool {
        self.full = false;
        self.touch()
    }

    const fn touch(&mut self) -> bool {
        !core::mem::replace(&mut self.touched, true)
    }

    /// Writes as much as the socket accepts; the rest follows when it is writable again.
    ///
    /// # Errors
    /// If the socket failed; the connection must be closed.
    pub(crate) fn flush(&mut self, socket: &mut DataSocket) -> Result<(), CloseReason> {
        self.touched = false;
        if !self.full {
            let before = self.queue.waiting_bytes();
            self.full = !write_through(&mut socket.1, &mut self.queue, |slices| {
                tcp::send(socket.0.get(), slices)
            })?;
            self.sent_bytes.0 += (before - self.queue.waiting_bytes()) as u64;
        }
        Ok(socket.0.report_writable(self.full)?)
    }
}
