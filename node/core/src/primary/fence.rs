//! Fences a former attachment at the primary (design.md 4.8).
//!
//! The attach call returns when one replica of each chunk has adopted the new generation, because no write of the
//! former client can be acknowledged without that replica. The primary may be the last to learn of it. Writes that have
//! a position keep it, and are committed under the new epoch like everything in flight. But they are no longer
//! acknowledged, because the volume belongs to another client by then.
//!
//! Readers (decisions/0021) have no attachment, and are not affected.

use super::{Primary, WaitingRequest};
use crate::context::Context;
use alloc::collections::VecDeque;
use ashlar_types::message::data::{DataMessage, Refusal};
use ashlar_types::{ChunkConfig, Generation, SessionId};

impl Primary {
    /// On adopting a newer generation, answers in-flight and withheld writes with `WrongGeneration`.
    pub(super) fn fence_old_generation(&mut self, config: &ChunkConfig, context: &mut Context<'_>) {
        if config.generation <= self.generation {
            return;
        }
        self.generation = config.generation;
        let in_flight = self.in_flight.iter_mut().filter_map(|write| write.reply.take());
        for (connection, id) in in_flight.chain(self.withheld.drain(..)) {
            let refusal = Refusal::WrongGeneration { current: config.generation };
            context.reply(connection, DataMessage::Refused { id, refusal });
        }
    }

    /// Rejects waiting requests of older sessions when a newer one appears. Writes that have a position keep it.
    pub(crate) fn reject_older_sessions(
        &mut self,
        newest: (Generation, SessionId),
        context: &mut Context<'_>,
    ) {
        let is_older = |WaitingRequest { stamp, .. }: &WaitingRequest| {
            !stamp.generation.is_readers() && (stamp.generation, stamp.session) < newest
        };
        if !self.waiting.iter().any(is_older) {
            return;
        }
        let (ended, kept): (VecDeque<_>, _) = self.waiting.drain(..).partition(is_older);
        self.waiting = kept;
        for WaitingRequest { connection, id, what, .. } in ended {
            self.waiting_bytes -= what.bytes();
            let refusal = Refusal::SessionEnded;
            context.reply(connection, DataMessage::Refused { id, refusal });
        }
    }
}
