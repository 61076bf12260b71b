//! The connection of a client: which requests it may send, and how many.
//!
//! Flow control: each request uses credit until its answer has been sent. A connection without credit is not read, so
//! TCP slows the client down.

use super::connection::{CloseReason, DataSocket, Inbound, Outbound};
use super::{AcceptedOrigin, ClientAttachment};
use ashlar_proto::token::Rights;
use ashlar_types::limit::{BYTES_PER_CONNECTION_MAX, IO_BYTES_MAX, REQUESTS_PER_CONNECTION_MAX};
use ashlar_types::message::data::{DataMessage, Refusal, RequestFence};
use ashlar_types::{BLOCK_SIZE, RequestId};
use std::collections::HashMap;
use std::ops::ControlFlow;

/// Bytes of requests that a client may have unanswered; the last request may exceed them.
const CREDIT_BYTES: usize = BYTES_PER_CONNECTION_MAX;
/// Credit used by a request in addition to its content.
const REQUEST_BYTES: usize = 256;
/// While more than this is waiting for a client, answers return no credit: the client must not
/// request faster than it reads.
const CREDIT_HELD_ABOVE: usize = 4 << 20;
/// Most bytes that may wait for one client. Answers to its requests never reach it.
const OUTBOUND_BYTES_MAX: usize = 64 << 20;

const _: () = assert!(CREDIT_BYTES >= 4 * IO_BYTES_MAX);
const _: () = assert!(CREDIT_HELD_ABOVE + CREDIT_BYTES + 2 * IO_BYTES_MAX < OUTBOUND_BYTES_MAX);
const _: () = assert!(CREDIT_BYTES > REQUESTS_PER_CONNECTION_MAX * REQUEST_BYTES);

/// An open connection of a client.
#[derive(Debug)]
pub(super) struct Client {
    socket: DataSocket,
    inbound: Inbound,
    pub(super) outbound: Outbound,
    pub(super) origin: AcceptedOrigin,
    /// The attachment that the connection belongs to.
    pub(super) attachment: ClientAttachment,
    /// Credit used by each unanswered request.
    unanswered: HashMap<RequestId, usize>,
    /// Credit in use.
    used: usize,
    /// The part of it that returns once the answers have been sent.
    owed: usize,
}

impl Client {
    pub(super) fn new(
        (socket, inbound, origin): (DataSocket, Inbound, AcceptedOrigin),
        attachment: ClientAttachment,
    ) -> Self {
        let (outbound, unanswered) = (Outbound::new(OUTBOUND_BYTES_MAX), HashMap::new());
        Self { socket, inbound, outbound, origin, attachment, unanswered, used: 0, owed: 0 }
    }

    pub(super) const fn has_credit(&self) -> bool {
        self.used < CREDIT_BYTES
    }

    /// Passes on the requests that have arrived, as far as the credit allows. Returns `true` if it has queued a refusal
    /// that is the first frame since the last flush.
    ///
    /// # Errors
    /// If the connection must be closed.
    pub(super) fn receive(
        &mut self,
        mut take: impl FnMut(DataMessage),
    ) -> Result<bool, CloseReason> {
        let mut is_touched = false;
        if !self.has_credit() {
            return Ok(is_touched);
        }
        self.inbound.receive(&self.socket, |message| {
            let (id, bytes) = check_request(&message, self.attachment)?;
            self.used += bytes;
            if self.unanswered.insert(id, bytes).is_some() {
                let problem = "it reused the number of an unanswered request";
                return Err(CloseReason::Violation(problem));
            }
            if self.unanswered.len() <= REQUESTS_PER_CONNECTION_MAX {
                take(message);
            } else {
                self.unanswered.remove(&id);
                self.owed += bytes;
                let refusal = Refusal::BadRequest;
                is_touched |= self.outbound.push(&DataMessage::Refused { id, refusal })?;
            }
            let has_credit = self.used < CREDIT_BYTES;
            Ok(if has_credit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        self.socket.0.report_readable(self.has_credit())?;
        Ok(is_touched)
    }

    /// Queues an answer, see [`Outbound::push`].
    pub(super) fn answer(&mut self, message: &DataMessage) -> Result<bool, CloseReason> {
        if let Some(bytes) = answered_id(message).and_then(|id| self.unanswered.remove(&id)) {
            self.owed += bytes;
        }
        self.outbound.push(message)
    }

    /// Sends the answers, and returns their credit. Returns `true` if it had none before: call [`Self::receive`] then.
    ///
    /// # Errors
    /// If the connection must be closed.
    pub(super) fn flush(&mut self) -> Result<bool, CloseReason> {
        self.outbound.flush(&mut self.socket)?;
        let had_credit = self.has_credit();
        if self.outbound.waiting_bytes() <= CREDIT_HELD_ABOVE {
            self.used -= core::mem::take(&mut self.owed);
        }
        Ok(self.has_credit() && !had_credit)
    }
}

/// The id of a request, and the credit that it uses: the size of its content, or of the content in its answer.
///
/// # Errors
/// If clients may not send this message, or it does not match the attachment and rights of the connection.
fn check_request(
    message: &DataMessage,
    ClientAttachment { volume, generation, session, rights }: ClientAttachment,
) -> Result<(RequestId, usize), CloseReason> {
    let is_own = |stamp: &RequestFence| {
        (stamp.chunk.volume, stamp.generation, stamp.session) == (volume, generation, session)
    };
    let (id, is_allowed, content) = match message {
        DataMessage::Read { id, stamp, range } | DataMessage::Inspect { id, stamp, range } => {
            (id, is_own(stamp), (range.count as usize).saturating_mul(BLOCK_SIZE))
        }
        DataMessage::Write { id, stamp, data } => {
            (id, is_own(stamp) && rights == Rights::ReadWrite, data.data.len())
        }
        // The answer lists at most one run for every second block.
        DataMessage::BlockStatus { id, stamp, range } => {
            (id, is_own(stamp), (range.count as usize).saturating_mul(4))
        }
        DataMessage::FindConfig { id, chunk } => (id, chunk.volume == volume, 0),
        _not_a_request => {
            return Err(CloseReason::Violation("a client sent a message reserved for nodes"));
        }
    };
    if !is_allowed {
        return Err(CloseReason::Violation("its attachment does not allow the request"));
    }
    Ok((*id, REQUEST_BYTES + content.min(IO_BYTES_MAX)))
}

fn answered_id(message: &DataMessage) -> Option<RequestId> {
    match message {
        DataMessage::ReadDone { id, .. }
        | DataMessage::BlockStatusReply { id, .. }
        | DataMessage::Inspected { id, .. }
        | DataMessage::WriteDone { id }
        | DataMessage::ConfigIs { id, .. }
        | DataMessage::Refused { id, .. } => Some(*id),
        _not_an_answer => None,
    }
}
