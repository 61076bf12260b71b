//! The connection of a client: which requests it may send, and how many.
//!
//! Flow control: each request uses credit until its answer has been sent. A connection without credit is not read, so
//! TCP slows the client down. Nor is one that has used its share of the node's memory (`budget.rs`). If its writes do
//! not move then, it is read again and further writes are refused: reads and trims must get past them.

use super::budget::{BudgetCharge, ClientBudget, GUARANTEED_BYTES};
use super::connection::{CloseReason, DataSocket, Inbound, Outbound};
use super::{AcceptedOrigin, ClientAttachment};
use crate::sessions::SessionEnd;
use ashlar_proto::token::Rights;
use ashlar_types::layers::SnapshotSession;
use ashlar_types::limit::{BYTES_PER_CONNECTION_MAX, IO_BYTES_MAX, REQUESTS_PER_CONNECTION_MAX};
use ashlar_types::message::data::{DataMessage, NotReady, Refusal, RequestFence};
use ashlar_types::message::load::ReplyId;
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
pub(super) struct ConnectedClient {
    pub(super) socket: DataSocket,
    inbound: Inbound,
    pub(super) outbound: Outbound,
    pub(super) origin: AcceptedOrigin,
    /// The attachment that the connection belongs to.
    pub(super) attachment: ClientAttachment,
    end: SessionEnd,
    /// Credit used by each unanswered request, and whether it is a write with content.
    unanswered: HashMap<RequestId, (usize, bool)>,
    credit: ClientCredit,
    /// What the node's budget counts for this connection.
    pub(super) charged: BudgetCharge,
    /// It is not read.
    pub(super) is_paused: bool,
}

#[derive(Debug, Default)]
struct ClientCredit {
    /// Used by unanswered requests.
    unanswered: usize,
    /// The part of it that writes with content use.
    writes: usize,
    /// Returns once the answers have been sent.
    owed: usize,
    /// Checks that found the connection paused since one of these writes was last answered.
    stalls: u8,
    /// Answers that are still due to the requests that last waited for the volume's limit.
    throttled: usize,
}

impl ClientCredit {
    const fn held(&self, outbound: &Outbound) -> usize {
        self.unanswered + outbound.waiting_bytes()
    }

    const fn charge(&self, outbound: &Outbound) -> BudgetCharge {
        BudgetCharge { bytes: self.held(outbound), is_throttled: self.throttled > 0 }
    }

    const fn allows_reading(&self, outbound: &Outbound, share: usize) -> bool {
        let held = self.held(outbound);
        self.unanswered + self.owed < CREDIT_BYTES
            && (held < share || (self.stalls > 1 && held - self.writes < GUARANTEED_BYTES))
    }
}

impl ConnectedClient {
    pub(super) fn new(
        (socket, inbound, origin): (DataSocket, Inbound, AcceptedOrigin),
        attachment: ClientAttachment,
        end: SessionEnd,
    ) -> Self {
        Self {
            socket,
            inbound,
            outbound: Outbound::new(OUTBOUND_BYTES_MAX),
            origin,
            attachment,
            end,
            unanswered: HashMap::new(),
            credit: ClientCredit::default(),
            charged: BudgetCharge::default(),
            is_paused: false,
        }
    }

    /// Passes on the requests that have arrived, as far as credit and budget allow. Returns `true` if it has queued a
    /// refusal that is the first frame since the last flush.
    ///
    /// # Errors
    /// If the connection must be closed.
    pub(super) fn receive(
        &mut self,
        budget: &mut ClientBudget,
        mut take: impl FnMut(DataMessage),
    ) -> Result<bool, CloseReason> {
        let (mut is_touched, share) = (false, budget.share(self.charged));
        self.is_paused = !self.credit.allows_reading(&self.outbound, share);
        if !self.is_paused {
            self.inbound.receive(&mut self.socket, |message| {
                let (id, bytes) = check_request(&message, self.attachment)?;
                let is_write = message.content_bytes() > 0;
                if self.unanswered.insert(id, (bytes, is_write)).is_some() {
                    let problem = "it reused the number of an unanswered request";
                    return Err(CloseReason::Violation(problem));
                }
                let refusal = if self.end.has_come() {
                    Some(Refusal::SessionEnded)
                } else if self.unanswered.len() > REQUESTS_PER_CONNECTION_MAX {
                    Some(Refusal::BadRequest)
                } else if is_write && self.credit.held(&self.outbound) >= share {
                    Some(Refusal::NotReady(NotReady::QueueFull))
                } else {
                    None
                };
                if let Some(refusal) = refusal {
                    self.unanswered.remove(&id);
                    self.credit.owed += bytes;
                    is_touched |= self.outbound.push(&DataMessage::Refused { id, refusal })?;
                } else if matches!(message, DataMessage::FindConfig { .. }) {
                    // It is answered at once. A client asks about each chunk that is slow, and hundreds of queries
                    // must not get its next request refused.
                    self.unanswered.remove(&id);
                    self.credit.owed += bytes;
                    take(message);
                } else {
                    self.credit.unanswered += bytes;
                    self.credit.writes += if is_write { bytes } else { 0 };
                    take(message);
                }
                self.is_paused = !self.credit.allows_reading(&self.outbound, share);
                Ok(if self.is_paused { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            })?;
        }
        budget.charge(&mut self.charged, self.credit.charge(&self.outbound));
        self.socket.0.report_readable(!self.is_paused)?;
        Ok(is_touched)
    }

    /// Queues an answer, see [`Outbound::push`]. A superseded session gets refusals only.
    pub(super) fn answer(&mut self, message: &DataMessage) -> Result<bool, CloseReason> {
        let Some(id) = answered_id(message) else { return self.outbound.push(message) };
        if ReplyId::decode(id) == ReplyId::Throttled {
            (self.credit.throttled, self.credit.stalls) = (self.unanswered.len(), 0);
        } else if let Some((bytes, is_write)) = self.unanswered.remove(&id) {
            self.credit.throttled = self.credit.throttled.saturating_sub(1);
            self.credit.unanswered -= bytes;
            self.credit.owed += bytes;
            if is_write {
                self.credit.writes -= bytes;
                self.credit.stalls = 0;
            }
        }
        if self.end.has_come() {
            return self
                .outbound
                .push(&DataMessage::Refused { id, refusal: Refusal::SessionEnded });
        }
        self.outbound.push(message)
    }

    /// Sends the answers, and returns their credit. Returns `true` if its pause is over: call [`Self::receive`] then.
    ///
    /// # Errors
    /// If the connection must be closed.
    pub(super) fn flush(&mut self, budget: &mut ClientBudget) -> Result<bool, CloseReason> {
        self.outbound.flush(&mut self.socket)?;
        if self.outbound.waiting_bytes() <= CREDIT_HELD_ABOVE {
            self.credit.owed = 0;
        }
        budget.charge(&mut self.charged, self.credit.charge(&self.outbound));
        Ok(self.is_paused && self.credit.allows_reading(&self.outbound, budget.share(self.charged)))
    }

    /// Records that a periodic check has found the connection paused.
    pub(super) fn note_paused(&mut self) {
        self.credit.stalls = self.credit.stalls.saturating_add(u8::from(self.credit.writes > 0));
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
        let names_snapshot = SnapshotSession::decode(*stamp).is_some();
        (stamp.chunk.volume, stamp.generation) == (volume, generation)
            && (stamp.session == session || names_snapshot)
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
