//! Returns one replica's content to a client that compares the replicas (design.md, invariant 6).
//!
//! Client reads show only the primary's content, and peers fetch content only to write it somewhere. Here each in-sync
//! replica replies with its own, without side effects: damage is reported to the client and left to the scrub.
//!
//! Only committed content is returned, with the position of the last write. Replicas at the same position are
//! identical.

use super::DataCore;
use crate::context::ReadPurpose;
use crate::durable::ReplicaDurable;
use crate::outbox::{ConnectionId, Endpoint, NodeEffect, NodeOutbox};
use alloc::boxed::Box;
use ashlar_types::limit::INSPECT_BLOCKS_MAX;
use ashlar_types::message::data::{DataMessage, NotReady, Refusal, RequestFence};
use ashlar_types::{BlockData, BlockRange, ChunkId, Lsn, RequestId, StoreId, Time};

/// A request to inspect a replica, with the position of its last write at that time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Inspection {
    connection: ConnectionId,
    id: RequestId,
    at: Lsn,
}

impl Inspection {
    /// Rejects the request.
    pub(super) fn refuse(self, refusal: Refusal, out: &mut NodeOutbox) {
        let to = Endpoint::Client(self.connection);
        out.push(NodeEffect::Send { to, message: DataMessage::Refused { id: self.id, refusal } });
    }
}

impl DataCore {
    /// Starts reading a range of the local replica, or rejects the request.
    pub(super) fn on_inspect(
        &mut self,
        now: Time,
        (connection, id): (ConnectionId, RequestId),
        stamp: RequestFence,
        range: BlockRange,
        out: &mut NodeOutbox,
    ) {
        let refusal = match self.check_inspectable(stamp, range) {
            Ok((store, at)) => {
                let part = self.stores.get_mut(store);
                if part.is_some_and(|part| part.inspections.begin(now)) {
                    self.with_replica(now, stamp.chunk, out, |_, context| {
                        let inspection = Inspection { connection, id, at };
                        context.read(stamp.chunk, range, ReadPurpose::Inspect(inspection));
                    });
                    return;
                }
                Refusal::NotReady(NotReady::QueueFull)
            }
            Err(refusal) => refusal,
        };
        let (to, message) = (Endpoint::Client(connection), DataMessage::Refused { id, refusal });
        out.push(NodeEffect::Send { to, message });
    }

    /// Store and position of the requested replica, if it may be inspected now.
    fn check_inspectable(
        &self,
        stamp: RequestFence,
        range: BlockRange,
    ) -> Result<(StoreId, Lsn), Refusal> {
        let replica = self.replicas.get(&stamp.chunk).ok_or(Refusal::UnknownChunk)?;
        let durable = &replica.durable;
        let config = &durable.config;
        // An attached client also has a session, which an inspection must neither end nor begin.
        let is_reader = stamp.generation.is_readers();
        let fits = (1..=INSPECT_BLOCKS_MAX).contains(&range.count) && range.end() <= config.blocks;
        if !is_reader || !fits {
            return Err(Refusal::BadRequest);
        }
        if stamp.epoch < config.epoch {
            return Err(Refusal::WrongEpoch(Box::new(config.clone())));
        }
        if stamp.epoch > config.epoch {
            // The client knows a configuration that has not arrived here yet.
            return Err(Refusal::NotReady(NotReady::OpeningTerm));
        }
        if durable.suspect || !config.is_in_sync(durable.replica) {
            return Err(Refusal::UnknownChunk);
        }
        let at = position(durable).ok_or(Refusal::NotReady(NotReady::Uncommitted))?;
        Ok((replica.store(), at))
    }

    /// Completes an inspection's store read; the content is `None` if it is damaged.
    pub(super) fn on_inspected(
        &mut self,
        now: Time,
        (store, chunk, range): (StoreId, ChunkId, BlockRange),
        Inspection { connection, id, at }: Inspection,
        content: Option<BlockData>,
        out: &mut NodeOutbox,
    ) {
        if let Some(part) = self.stores.get_mut(store) {
            part.inspections.end(now, range, content.as_ref());
        }
        let message = match content {
            // The content may include part of a later write.
            _ if self.durable(chunk).and_then(position) != Some(at) => {
                let refusal = Refusal::NotReady(NotReady::Uncommitted);
                DataMessage::Refused { id, refusal }
            }
            Some(data) => DataMessage::Inspected { id, at, data },
            None => DataMessage::Refused { id, refusal: Refusal::Unreadable(range) },
        };
        out.push(NodeEffect::Send { to: Endpoint::Client(connection), message });
    }
}

/// The position of a replica's last write, if all its content is known to be committed.
fn position(durable: &ReplicaDurable) -> Option<Lsn> {
    // During a takeover a primary writes ranges before it has their positions.
    let is_committed = durable.committed >= durable.last && durable.uncommitted.is_empty();
    is_committed.then_some(durable.last)
}
