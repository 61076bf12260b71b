//! One connection: a reader that passes on frames in batches, and the queue of outgoing bytes.
//!
//! Incoming: the reader takes what the socket has, parses all complete frames, and sends the batch
//! to the machine's task. Outgoing: the machine's task owns an [`Outbound`], fills it while it
//! handles a batch, and flushes it once with vectored writes. Only when the socket is full does a
//! separate task wait until it is writable and then notify the machine's task, which continues. No
//! queue is shared.
//!
//! Limits: bytes waiting to be sent ([`Outbound::push`]), a client's unanswered requests
//! ([`Credit`]), one batch per reader.

use super::{ConnectionNumber, NetEvent};
use ashlar_env::disk::RecycledBuf;
use ashlar_env::task::spawn_named;
use ashlar_env::tcp::{self, SentPackets};
use ashlar_proto::frame::{Frame, FrameError, FrameInput, FrameQueue, push_message};
use ashlar_types::BLOCK_SIZE;
use ashlar_types::limit::{BYTES_PER_CONNECTION_MAX, IO_BYTES_MAX, REQUESTS_PER_CONNECTION_MAX};
use ashlar_types::message::data::DataMessage;
use bytes::BytesMut;
use socket2::SockRef;
use std::io::{self, IoSlice};
use std::net::Shutdown;
use std::sync::Arc;
use thiserror::Error;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};

/// Buffer space for each read: 32 writes of 4 KiB. A deeper queue leads to more reads, not to more
/// waiting; twice the size would double the memory of an idle connection.
const READ_BYTES: usize = 128 << 10;
/// Slices per vectored write: headers and blocks of 64 writes.
const SLICES_MAX: usize = 128;
/// Most bytes that may wait for one peer. The blocks are shared with the writes in flight, so this
/// costs little memory; it must hold everything that is sent again after a reconnect.
pub(crate) const PEER_OUTBOUND_BYTES_MAX: usize = 256 << 20;
/// Most bytes that may wait for one client. Higher than its [`Credit`], so that answers to its
/// requests never reach it.
pub(crate) const CLIENT_OUTBOUND_BYTES_MAX: usize = 64 << 20;
/// Bytes of requests that a client may have unanswered. Beyond that the reader waits until answers
/// have been sent.
const CREDIT_BYTES: usize = BYTES_PER_CONNECTION_MAX;
/// Credit used by a request in addition to its content.
const REQUEST_BYTES: usize = 256;

const _: () = assert!(CREDIT_BYTES >= 4 * IO_BYTES_MAX);
const _: () = assert!(CREDIT_BYTES < CLIENT_OUTBOUND_BYTES_MAX);
const _: () = assert!(CREDIT_BYTES > REQUESTS_PER_CONNECTION_MAX * REQUEST_BYTES);

/// Why a reader stopped.
#[derive(Debug, Error)]
pub(crate) enum ReadEnd {
    /// The other side closed the connection between two frames.
    #[error("closed by the peer")]
    Closed,
    /// The socket failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// Invalid data arrived.
    #[error("{0}")]
    Frame(#[from] FrameError),
    /// A second hello arrived.
    #[error("unexpected second hello")]
    SecondHello,
    /// A message arrived on a connection on which only this node sends.
    #[error("unexpected message on an outgoing connection")]
    WrongDirection,
    /// A client sent a message that only nodes may send.
    #[error("a client sent a message reserved for nodes")]
    NotARequest,
    /// The machine's task has ended.
    #[error("the node is shutting down")]
    Stopping,
}

impl ReadEnd {
    /// Whether the other side violated the protocol, which is worth a warning in the log.
    pub(crate) const fn is_misbehaviour(&self) -> bool {
        matches!(
            self,
            Self::Frame(_) | Self::SecondHello | Self::WrongDirection | Self::NotARequest
        )
    }
}

/// Flow control: the bytes of requests that a client may still send before answers have left.
#[derive(Debug)]
pub(crate) struct Credit(Semaphore);

impl Credit {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self(Semaphore::new(CREDIT_BYTES)))
    }

    fn try_take(&self, bytes: usize) -> bool {
        u32::try_from(bytes)
            .ok()
            .and_then(|bytes| self.0.try_acquire_many(bytes).ok())
            .map(SemaphorePermit::forget)
            .is_some()
    }

    /// Waits until the request fits the credit, or the connection has ended.
    async fn take(&self, bytes: usize, stream: &TcpStream) -> Result<(), ReadEnd> {
        let bytes = u32::try_from(bytes).map_err(|_| ReadEnd::Closed)?;
        tokio::select! {
            permit = self.0.acquire_many(bytes) => permit.map_err(|_| ReadEnd::Closed)?.forget(),
            // Nothing is read meanwhile, so the end of the connection would otherwise go unnoticed.
            _ = stream.ready(Interest::ERROR) => return Err(ReadEnd::Closed),
        }
        Ok(())
    }

    /// Returns the credit of requests whose answers have been sent.
    pub(crate) fn release(&self, bytes: usize) {
        // No more is returned than was taken, so the sum stays within the credit.
        self.0.add_permits(bytes.min(CREDIT_BYTES));
    }

    /// Stops the reader, because the connection is being closed.
    pub(crate) fn close(&self) {
        self.0.close();
    }
}

/// Credit that a client's request uses: the size of its content, or of the content in its answer.
/// `None` if clients may not send this message.
pub(crate) fn request_bytes(message: &DataMessage) -> Option<usize> {
    let content = match message {
        DataMessage::Read { range, .. } | DataMessage::Inspect { range, .. } => {
            (range.count as usize).saturating_mul(BLOCK_SIZE)
        }
        DataMessage::Write { data, .. } => data.data.len(),
        // The answer lists at most one run for every second block.
        DataMessage::BlockStatus { range, .. } => (range.count as usize).saturating_mul(4),
        DataMessage::FindConfig { .. } => 0,
        _not_a_request => return None,
    };
    Some(REQUEST_BYTES + content.min(IO_BYTES_MAX))
}

/// Reads what the socket has into `input`; waits until there is something.
///
/// # Errors
/// If the socket failed, or the other side closed it.
pub(crate) async fn read_some(stream: &TcpStream, input: &mut BytesMut) -> Result<(), ReadEnd> {
    read_when_ready(stream, || tcp::read_ready(stream, input)).await
}

/// Waits until `read` gets data from the socket.
async fn read_when_ready(
    stream: &TcpStream,
    mut read: impl FnMut() -> io::Result<usize>,
) -> Result<(), ReadEnd> {
    loop {
        stream.readable().await?;
        match read() {
            Ok(0) => return Err(ReadEnd::Closed),
            Ok(_) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Reads an accepted connection until it ends, and sends its frames on in batches. `input` contains
/// what arrived after the hello.
pub(crate) async fn read_frames(
    connection: ConnectionNumber,
    stream: &TcpStream,
    input: BytesMut,
    credit: Option<&Credit>,
    events: &mpsc::Sender<NetEvent>,
) -> ReadEnd {
    let mut input = FrameInput::new(input, READ_BYTES, RecycledBuf::new);
    loop {
        let (messages, end) = parse(&mut input);
        let batch = Batch { connection, messages, events };
        let handed = match credit {
            Some(credit) => batch.forward_within_credit(credit, stream).await,
            None => batch.hand_over().await,
        };
        if let Err(end) = handed {
            return end;
        }
        if let Some(end) = end {
            return end;
        }
        let append = |buffer: &mut BytesMut| tcp::read_ready(stream, buffer);
        let read = || input.read(append, |places| tcp::read_ready_into(stream, places));
        if let Err(end) = read_when_ready(stream, read).await {
            return end;
        }
    }
}

/// Frames to be sent to the machine's task.
struct Batch<'a> {
    connection: ConnectionNumber,
    messages: Vec<DataMessage>,
    events: &'a mpsc::Sender<NetEvent>,
}

impl Batch<'_> {
    async fn hand_over(self) -> Result<(), ReadEnd> {
        if self.messages.is_empty() {
            return Ok(());
        }
        let Self { connection, messages, events } = self;
        let frames = NetEvent::Frames { connection, messages };
        events.send(frames).await.map_err(|_| ReadEnd::Stopping)
    }

    /// Forwards a client's requests, as many at a time as its credit allows.
    async fn forward_within_credit(
        mut self,
        credit: &Credit,
        stream: &TcpStream,
    ) -> Result<(), ReadEnd> {
        let all: Option<usize> = self.messages.iter().map(request_bytes).sum();
        if credit.try_take(all.ok_or(ReadEnd::NotARequest)?) {
            return self.hand_over().await;
        }
        let (connection, events) = (self.connection, self.events);
        let mut messages = Vec::new();
        for message in core::mem::take(&mut self.messages) {
            let bytes = request_bytes(&message).ok_or(ReadEnd::NotARequest)?;
            if !credit.try_take(bytes) {
                // Forward the requests collected so far before waiting for their answers.
                let messages = core::mem::take(&mut messages);
                Self { connection, messages, events }.hand_over().await?;
                credit.take(bytes, stream).await?;
            }
            messages.push(message);
        }
        Self { connection, messages, events }.hand_over().await
    }
}

/// Parses all complete frames at the front of `input`; also returns why reading must stop, if it
/// must.
fn parse(input: &mut FrameInput<RecycledBuf>) -> (Vec<DataMessage>, Option<ReadEnd>) {
    let mut messages = Vec::new();
    loop {
        match input.next_frame() {
            Ok(Some(Frame::Message(message))) => messages.push(message),
            Ok(Some(Frame::Hello(_) | Frame::HelloReply(_))) => {
                return (messages, Some(ReadEnd::SecondHello));
            }
            Ok(None) => return (messages, None),
            Err(error) => return (messages, Some(error.into())),
        }
    }
}

/// Waits for the end of a connection on which only this node sends.
pub(crate) async fn read_to_end(stream: &TcpStream) -> ReadEnd {
    let mut input = BytesMut::with_capacity(64);
    match read_some(stream, &mut input).await {
        Ok(()) => ReadEnd::WrongDirection,
        Err(end) => end,
    }
}

/// Why a connection is closed while sending.
#[derive(Debug, Error)]
pub(crate) enum SendError {
    /// The other side reads too slowly, and the queue is full.
    #[error("the peer reads too slowly: {0} bytes queued")]
    TooSlow(usize),
    /// The socket failed.
    #[error("{0}")]
    Io(#[from] io::Error),
}

/// The outgoing frames of one connection. Dropping it closes the connection.
#[derive(Debug)]
pub(crate) struct Outbound {
    connection: ConnectionNumber,
    stream: Arc<TcpStream>,
    queue: FrameQueue,
    bytes_max: usize,
    /// Whether frames were added since the last flush.
    touched: bool,
    /// Whether the socket is full; a task then waits and sends [`NetEvent::Writable`].
    full: bool,
    events: mpsc::Sender<NetEvent>,
}

impl Outbound {
    pub(crate) fn new(
        connection: ConnectionNumber,
        stream: Arc<TcpStream>,
        bytes_max: usize,
        events: mpsc::Sender<NetEvent>,
    ) -> Self {
        let queue = FrameQueue::default();
        Self { connection, stream, queue, bytes_max, touched: false, full: false, events }
    }

    pub(crate) const fn connection(&self) -> ConnectionNumber {
        self.connection
    }

    /// Number of bytes waiting.
    pub(crate) const fn waiting_bytes(&self) -> usize {
        self.queue.waiting_bytes()
    }

    /// The connection's packet counters, if the kernel provides them.
    pub(crate) fn sent_packets(&self) -> Option<SentPackets> {
        tcp::sent_packets(&self.stream).ok()
    }

    /// The connection's maximum segment size (MSS), in bytes.
    pub(crate) fn segment_bytes(&self) -> Option<u32> {
        SockRef::from(&*self.stream).tcp_mss().ok()
    }

    /// Queues a frame for the next flush. Returns `true` if it is the first since the last flush.
    ///
    /// # Errors
    /// If too much is waiting already; the connection must be closed.
    pub(crate) fn push(&mut self, message: &DataMessage) -> Result<bool, SendError> {
        if self.queue.waiting_bytes() > self.bytes_max {
            return Err(SendError::TooSlow(self.queue.waiting_bytes()));
        }
        push_message(message, &mut self.queue);
        Ok(!core::mem::replace(&mut self.touched, true))
    }

    /// Writes as much as the socket accepts; the rest follows when it is writable again.
    ///
    /// # Errors
    /// If the socket failed; the connection must be closed.
    pub(crate) fn flush(&mut self) -> Result<(), SendError> {
        self.touched = false;
        while !self.full && !self.queue.is_empty() {
            let mut slices = [IoSlice::new(&[]); SLICES_MAX];
            let used = self.queue.io_slices(&mut slices);
            let some = slices.get(..used).unwrap_or_default();
            match self.stream.try_write_vectored(some) {
                Ok(0) => return Err(SendError::Io(io::ErrorKind::WriteZero.into())),
                Ok(count) => self.queue.advance(count),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.wait_for_space(),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Continues after the socket has become writable again.
    ///
    /// # Errors
    /// As [`Self::flush`].
    pub(crate) fn on_writable(&mut self) -> Result<(), SendError> {
        self.full = false;
        self.flush()
    }

    fn wait_for_space(&mut self) {
        self.full = true;
        let (stream, events) = (Arc::clone(&self.stream), self.events.clone());
        let connection = self.connection;
        // The task ends with the connection at the latest: a closed socket counts as writable.
        drop(spawn_named("wait-for-room", async move {
            // An error is reported again by the next write.
            stream.writable().await.ok();
            events.send(NetEvent::Writable { connection }).await.ok();
        }));
    }
}

impl Drop for Outbound {
    fn drop(&mut self) {
        hang_up(&self.stream);
    }
}

/// Closes a connection; its reader then ends.
pub(crate) fn hang_up(stream: &TcpStream) {
    // Fails only if the connection is already closed.
    SockRef::from(stream).shutdown(Shutdown::Both).ok();
}
