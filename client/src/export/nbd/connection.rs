//! One NBD connection after its handshake: receives requests and sends replies.
//!
//! When the server stops, requests in progress are answered first. Those that can no longer be executed stay
//! unanswered, and the connection is closed: clients retry them after reconnecting, whereas an error would reach their
//! applications.

#[cfg(test)]
mod tests;

use super::clients::CountedConnection;
use super::replies::Replies;
use super::{ConnectionError, READ_BYTES, Socket};
use crate::device::{
    BlockDevice, ChannelSink, Command, Completion, Content, Io, IoError, Sink, Submission,
};
use crate::task::BYTES_IN_PROGRESS_MAX;
use ashlar_client_core::nbd_wire::PAYLOAD_BYTES_MAX;
use ashlar_client_core::nbd_wire::{
    HandshakeResult, NbdCommand, NbdErrno, NbdRequest, ParsedRequest, StatusExtent, data_head,
    error_chunk, error_reply, hole_chunk, next_request, simple_reply, status_chunk,
};
use bytes::BytesMut;
use futures::future::BoxFuture;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tokio_util::sync::CancellationToken;

/// Limit of requests in progress for one connection.
const REQUESTS_MAX: usize = 512;
/// Limit of bytes in progress for one connection (payloads of writes, results of reads).
const BYTES_MAX: usize = 64 << 20;
/// Bytes per loan from the shared write budget.
const LOAN_BYTES: usize = 52 << 20;
/// Extra write budget, shared by all connections of the process. Requests arrive in order, so without it nothing would
/// be read behind 256 writes of 1 MiB that wait for space.
static LOANS: Semaphore = Semaphore::const_new(LOANS_MAX);
const LOANS_MAX: usize = 4;

// With all loans plus the largest request, a connection still stays below its volume's limit.
const _: () = assert!(
    BYTES_MAX + LOANS_MAX * LOAN_BYTES + (PAYLOAD_BYTES_MAX as usize) < BYTES_IN_PROGRESS_MAX
);

/// Longest range of one block status reply; the client continues from its end. It takes a few dozen requests to nodes.
const STATUS_BYTES_MAX: u32 = 1 << 30;
/// Maximum number of extents per reply: 64 KiB.
const EXTENTS_MAX: usize = 8 << 10;
/// How long requests in progress may take after a stop.
const FINISH_WITHIN: Duration = Duration::from_secs(10);
/// Tag bit that marks a request for allocated zeroes.
const TAKES_SPACE: u64 = 1 << 63;

/// Serves the client until it disconnects, or until its requests are answered after `stop` was cancelled.
///
/// Boxed, so that it is compiled with this crate: the code of an `async fn` belongs to the crate that polls it, and the
/// command line is optimised for size.
pub(super) fn run<'a>(
    device: BlockDevice,
    agreed: HandshakeResult,
    connected: CountedConnection,
    socket: &'a Socket,
    input: BytesMut,
    stop: &'a CancellationToken,
) -> BoxFuture<'a, Result<(), ConnectionError>> {
    Box::pin(serve(device, agreed, connected, socket, input, stop))
}

async fn serve(
    device: BlockDevice,
    agreed: HandshakeResult,
    connected: CountedConnection,
    socket: &Socket,
    input: BytesMut,
    stop: &CancellationToken,
) -> Result<(), ConnectionError> {
    let (sink, mut done) = ChannelSink::new(REQUESTS_MAX);
    let mut connection = NbdConnection {
        agreed,
        connected,
        device,
        sink: Arc::new(CompletionSink(sink)),
        open: Requests::default(),
        replies: Replies::new(),
        bytes: 0,
        write_bytes: 0,
        loans: Vec::new(),
        leaving: false,
    };
    let late = async {
        stop.cancelled().await;
        tokio::time::sleep(FINISH_WITHIN).await;
    };
    let ended = tokio::select! {
        ended = connection.run(socket, input, &mut done, stop) => ended,
        () = late => Ok(()),
    };
    connection.send_last_replies(socket, &mut done)?;
    ended
}

struct NbdConnection {
    agreed: HandshakeResult,
    connected: CountedConnection,
    device: BlockDevice,
    sink: Arc<CompletionSink>,
    open: Requests,
    replies: Replies,
    /// Bytes of requests in progress.
    bytes: usize,
    /// Of these, the payloads of writes.
    write_bytes: usize,
    loans: Vec<SemaphorePermit<'static>>,
    /// Accepts no more requests, and ends once those in progress are answered: the client has sent NBD_CMD_DISC or
    /// closed its side, or the server or the device is stopping.
    leaving: bool,
}

/// The sink for completions. The tag tells it whether a zeroing allocates space.
#[derive(Debug)]
struct CompletionSink(Arc<ChannelSink>);

impl Sink for CompletionSink {
    fn complete(&self, completions: &mut Vec<Completion>) {
        self.0.complete(completions);
    }

    fn takes_space(&self, tag: u64) -> bool {
        tag & TAKES_SPACE != 0
    }
}

impl NbdConnection {
    async fn run(
        &mut self,
        socket: &Socket,
        mut input: BytesMut,
        done: &mut mpsc::Receiver<Vec<Completion>>,
        stop: &CancellationToken,
    ) -> Result<(), ConnectionError> {
        let mut stopped = pin!(stop.cancelled());
        loop {
            let commands = self.parse(&mut input)?;
            if self.leaving {
                self.connected.leave();
            }
            if !commands.is_empty() {
                let submission = Submission { commands, sink: self.sink.clone() };
                let sent = self.device.queue.send(submission).await;
                sent.map_err(|_| ConnectionError::DeviceGone)?;
            }
            let written = self.replies.write(socket)?;
            if self.leaving && self.open.len == 0 && self.replies.queue.is_empty() {
                return Ok(());
            }
            let reads = !self.leaving && self.has_room();
            let borrows = !reads && self.loans.len() < self.loans_wanted();
            tokio::select! {
                biased;
                () = &mut stopped, if !self.leaving => self.leaving = true,
                Some(completions) = done.recv() => {
                    self.answer(completions);
                    while let Ok(completions) = done.try_recv() {
                        self.answer(completions);
                    }
                }
                Ok(loan) = LOANS.acquire(), if borrows => self.loans.push(loan),
                ready = socket.writable(), if !written => ready?,
                ready = socket.readable(), if reads => {
                    ready?;
                    self.leaving |= !read_some(socket, &mut input)?;
                }
            }
        }
    }

    /// When the connection ends, sends the replies of completed requests, as far as the socket accepts them without
    /// blocking.
    fn send_last_replies(
        &mut self,
        socket: &Socket,
        done: &mut mpsc::Receiver<Vec<Completion>>,
    ) -> io::Result<()> {
        while let Ok(completions) = done.try_recv() {
            self.answer(completions);
        }
        if self.open.len > 0 {
            tracing::info!(
                requests = self.open.len,
                "NBD connection closed with requests in flight"
            );
        }
        self.replies.write(socket).map(|_written| ())
    }

    fn has_room(&self) -> bool {
        let lent = self.write_bytes.min(self.loans.len() * LOAN_BYTES);
        let waiting = self.replies.queue.waiting_bytes();
        self.open.len < REQUESTS_MAX && self.bytes - lent + waiting < BYTES_MAX
    }

    /// Borrows budget for writes beyond half of the connection's own limit, and returns what it no longer needs.
    fn adjust_borrowed_budget(&mut self) {
        self.loans.truncate(self.loans_wanted());
        if self.loans.len() < self.loans_wanted() {
            self.loans.extend(LOANS.try_acquire().ok());
        }
    }

    const fn loans_wanted(&self) -> usize {
        self.write_bytes.saturating_sub(BYTES_MAX / 2).div_ceil(LOAN_BYTES)
    }

    fn parse(&mut self, input: &mut BytesMut) -> Result<Vec<Command>, ConnectionError> {
        let mut commands = Vec::new();
        while self.has_room() && !self.leaving {
            let Some(parsed) = next_request(input, &self.agreed)? else { break };
            match parsed {
                ParsedRequest::Refuse { cookie, errno, chunked } => {
                    let structured = chunked && self.agreed.structured;
                    self.replies.queue.push_head(|out| error_reply(out, cookie, errno, structured));
                }
                ParsedRequest::Request(request) => commands.extend(self.command(request)),
            }
        }
        Ok(commands)
    }

    fn command(&mut self, request: NbdRequest) -> Option<Command> {
        let mut flag = 0;
        let (io, wanted) = match request.command {
            NbdCommand::Disconnect => {
                self.leaving = true;
                return None;
            }
            // Acknowledged writes are durable. `Io::Flush` would also wait for pending ones, and on a full disk these
            // wait for a trim that a guest sends only after its flush.
            NbdCommand::Flush => {
                self.replies.head(&simple_reply(request.cookie, 0));
                return None;
            }
            NbdCommand::Zero { offset, len } => {
                (Io::Zero { offset, len: u64::from(len) }, ReplyKind::Simple)
            }
            NbdCommand::Provision { offset, len } => {
                flag = TAKES_SPACE;
                (Io::Zero { offset, len: u64::from(len) }, ReplyKind::Simple)
            }
            NbdCommand::Write { offset, data } => (Io::Write { offset, data }, ReplyKind::Simple),
            NbdCommand::Cache { offset, len } => (Io::Read { offset, len }, ReplyKind::Simple),
            NbdCommand::Read { offset, len, one_piece } => {
                (Io::Read { offset, len }, ReplyKind::Content { offset, one_piece })
            }
            NbdCommand::Status { offset, len, one } => {
                (Io::Survey { offset, len: len.min(STATUS_BYTES_MAX) }, ReplyKind::Extents { one })
            }
        };
        let bytes = match &io {
            Io::Read { len, .. } => *len as usize,
            Io::Write { data, .. } => data.len(),
            Io::Survey { .. } | Io::Zero { .. } | Io::Flush => 0,
        };
        let is_write = matches!(io, Io::Write { .. });
        self.bytes += bytes;
        self.write_bytes += if is_write { bytes } else { 0 };
        self.adjust_borrowed_budget();
        let tag = self.open.insert(OpenRequest { cookie: request.cookie, wanted, bytes, is_write });
        Some(Command { tag: tag | flag, io })
    }

    fn answer(&mut self, completions: Vec<Completion>) {
        for completion in completions {
            let Some(request) = self.open.remove(completion.tag & !TAKES_SPACE) else { continue };
            self.bytes -= request.bytes;
            self.write_bytes -= if request.is_write { request.bytes } else { 0 };
            self.adjust_borrowed_budget();
            let cookie = request.cookie;
            match (completion.result, request.wanted) {
                // The client retries it on its next connection.
                (Err(IoError::Closed), _) => self.leaving = true,
                (Ok(content), ReplyKind::Content { offset, one_piece }) => {
                    self.answer_read(cookie, offset, one_piece, content);
                }
                (Ok(content), ReplyKind::Extents { one }) => {
                    let extents = extents(&content, if one { 1 } else { EXTENTS_MAX });
                    self.replies.queue.push_head(|out| status_chunk(out, cookie, &extents));
                }
                (Ok(_), ReplyKind::Simple) => self.replies.head(&simple_reply(cookie, 0)),
                (Err(error), ReplyKind::Content { .. } | ReplyKind::Extents { .. })
                    if self.agreed.structured =>
                {
                    self.replies.head(&error_chunk(cookie, errno(error)));
                }
                (Err(error), _) => {
                    self.replies.head(&simple_reply(cookie, errno(error) as u32));
                }
            }
        }
    }

    fn answer_read(&mut self, cookie: u64, mut offset: u64, one_piece: bool, content: Content) {
        if !self.agreed.structured {
            self.replies.head(&simple_reply(cookie, 0));
            return self.replies.data(content.into_bytes());
        }
        if one_piece {
            let data = content.into_bytes();
            let len = u32::try_from(data.len()).unwrap_or(u32::MAX);
            self.replies.head(&data_head(cookie, offset, len, true));
            return self.replies.data(data);
        }
        let count = content.pieces.len();
        for (index, piece) in content.pieces.into_iter().enumerate() {
            let last = index + 1 == count;
            match piece.data {
                Some(data) => {
                    self.replies.head(&data_head(cookie, offset, piece.len, last));
                    self.replies.data(data);
                }
                None => self.replies.head(&hole_chunk(cookie, offset, piece.len, last)),
            }
            offset += u64::from(piece.len);
        }
    }
}

/// The first runs of data and of holes.
fn extents(content: &Content, count_max: usize) -> Vec<StatusExtent> {
    let is_hole = |piece: &crate::device::Piece| piece.data.is_none();
    let runs = content.pieces.chunk_by(|a, b| is_hole(a) == is_hole(b)).take(count_max);
    runs.map(|run| StatusExtent {
        len: run.iter().map(|piece| piece.len).sum(),
        hole: run.iter().all(is_hole),
    })
    .collect()
}

/// The NBD error number for a device's error. [`IoError::Closed`] is not answered.
fn errno(error: IoError) -> NbdErrno {
    match error {
        IoError::OutOfRange => NbdErrno::Invalid,
        IoError::ReadOnly => NbdErrno::Perm,
        IoError::Closed
        | IoError::Fenced(_)
        | IoError::Damaged
        | IoError::TimedOut
        | IoError::GivenUp
        | IoError::Internal => NbdErrno::Io,
    }
}

/// Reads what has arrived. Returns false if the client has closed its side.
fn read_some(socket: &Socket, input: &mut BytesMut) -> io::Result<bool> {
    if input.capacity() - input.len() < READ_BYTES / 4 {
        input.reserve(READ_BYTES);
    }
    match socket.try_read_buf(input) {
        Ok(0) => Ok(false),
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(true),
        Err(error) => Err(error),
    }
}

/// Kind of the reply to a request.
#[derive(Clone, Copy, Debug)]
enum ReplyKind {
    /// Success or an error.
    Simple,
    /// The data that was read, in one chunk if the client wants that.
    Content { offset: u64, one_piece: bool },
    /// Block status, in one extent if the client wants that.
    Extents { one: bool },
}

#[derive(Debug)]
struct OpenRequest {
    cookie: u64,
    wanted: ReplyKind,
    bytes: usize,
    is_write: bool,
}

/// Requests in progress; the tag is the slot.
#[derive(Debug, Default)]
struct Requests {
    slots: Vec<Option<OpenRequest>>,
    free: Vec<usize>,
    len: usize,
}

impl Requests {
    fn insert(&mut self, request: OpenRequest) -> u64 {
        self.len += 1;
        if let Some(slot) = self.free.pop()
            && let Some(place) = self.slots.get_mut(slot)
        {
            *place = Some(request);
            return slot as u64;
        }
        self.slots.push(Some(request));
        (self.slots.len() - 1) as u64
    }

    fn remove(&mut self, tag: u64) -> Option<OpenRequest> {
        let slot = usize::try_from(tag).ok()?;
        let request = self.slots.get_mut(slot)?.take()?;
        self.free.push(slot);
        self.len -= 1;
        Some(request)
    }
}
