//! The connection of a snapshot worker. It sends only requests about cuts, and only a few at a time, so it needs no
//! share of the clients' memory.

use super::AcceptedOrigin;
use super::connection::{CloseReason, DataSocket, Inbound, Outbound};
use ashlar_proto::frame::AnyFrame;
use ashlar_types::limit::IO_BYTES_MAX;
use ashlar_types::message::cut::{CUT_REQUESTS_MAX, CutMessage};
use std::ops::ControlFlow;

/// Most bytes that may wait for a worker: the answers to all requests that it may have open.
const OUTBOUND_BYTES_MAX: usize = (CUT_REQUESTS_MAX + 1) * IO_BYTES_MAX;

/// An open connection of a worker.
#[derive(Debug)]
pub(super) struct ConnectedWorker {
    pub(super) socket: DataSocket,
    inbound: Inbound,
    pub(super) outbound: Outbound,
    pub(super) origin: AcceptedOrigin,
    unanswered: usize,
}

impl ConnectedWorker {
    pub(super) fn new(socket: DataSocket, inbound: Inbound, origin: AcceptedOrigin) -> Self {
        Self { socket, inbound, outbound: Outbound::new(OUTBOUND_BYTES_MAX), origin, unanswered: 0 }
    }

    /// Passes on the requests that have arrived.
    ///
    /// # Errors
    /// If the connection must be closed.
    pub(super) fn receive(
        &mut self,
        mut take: impl FnMut(Box<CutMessage>),
    ) -> Result<(), CloseReason> {
        self.inbound.receive_any(&mut self.socket, |frame| match frame {
            _ if self.unanswered == CUT_REQUESTS_MAX => {
                Err(CloseReason::Violation("a snapshot worker has too many requests in flight"))
            }
            AnyFrame::Cut(message) if message.body.is_request() => {
                self.unanswered += 1;
                take(message);
                Ok(ControlFlow::Continue(()))
            }
            _other => Err(CloseReason::Violation("a snapshot worker sent another kind of message")),
        })
    }

    /// Queues an answer, see [`Outbound::push`].
    pub(super) fn answer(&mut self, message: &CutMessage) -> Result<bool, CloseReason> {
        self.unanswered = self.unanswered.saturating_sub(1);
        self.outbound.push_cut(message)
    }

    /// See [`Outbound::flush`].
    pub(super) fn flush(&mut self) -> Result<(), CloseReason> {
        self.outbound.flush(&mut self.socket)
    }
}
