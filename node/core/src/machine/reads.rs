//! Store reads for the scrub and for peers, and completion of all store reads.

use super::DataCore;
use crate::context::{PrimaryRead, ReadPurpose};
use crate::outbox::{Alarm, Endpoint, NodeEffect, NodeOutbox, ReadTicket};
use crate::replica::ReplicaRole;
use crate::scrub::{ScrubResult, has_digest};
use ashlar_types::message::data::{DataMessage, PeerRefusal};
use ashlar_types::{BlockData, BlockRange, ChunkId, StoreId, Time};
use core::ops::Bound;

impl DataCore {
    /// Starts the scrub's next read of a store, if its budget allows.
    pub(super) fn continue_scrubbing(&mut self, now: Time, store: StoreId, out: &mut NodeOutbox) {
        let replicas = &self.replicas;
        let after = |last: Option<ChunkId>| {
            let mut behind =
                replicas.range((last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
            behind.find(|(_, replica)| replica.store() == store).map(|(chunk, _)| chunk)
        };
        let look = |chunk| match replicas.get(&chunk).filter(|replica| replica.store() == store) {
            Some(_) if self.poison.volumes.contains(&chunk.volume) => ScrubResult::Never,
            Some(replica) if replica.is_scrubbed() => {
                ScrubResult::Now(replica.durable.config.blocks)
            }
            Some(_) => ScrubResult::Later,
            None => ScrubResult::Never,
        };
        let Some(part) = self.stores.get_mut(store) else { return };
        let Some((chunk, range)) = part.scrub.take(after, look) else { return };
        self.with_replica(now, chunk, out, |replica, context| {
            context.read(chunk, range, ReadPurpose::Scrub(replica.durable.last));
        });
    }

    pub(super) fn scrub_first(&mut self, store: StoreId, chunk: ChunkId, range: BlockRange) {
        if let Some(part) = self.stores.get_mut(store) {
            part.scrub.put_first(chunk, range);
        }
    }

    /// Completed scrub cycles of a store since the process started.
    #[must_use]
    pub fn scrub_cycles(&self, store: StoreId) -> u64 {
        self.stores.get(store).map_or(0, |part| part.scrub.cycles())
    }

    pub(super) fn on_blocks(
        &mut self,
        now: Time,
        ticket: ReadTicket,
        content: Option<BlockData>,
        out: &mut NodeOutbox,
    ) {
        let Some((store, chunk, range, purpose)) = self.tickets.take_pending_read(ticket) else {
            return self.on_view_blocks(ticket, content, out);
        };
        // After a read through layers has failed, reads of single layers find the damaged range.
        if content.is_none() && !matches!(purpose, ReadPurpose::Primary(_, PrimaryRead::Topmost(_)))
        {
            out.push(NodeEffect::Alarm(Alarm::Unreadable { chunk, range }));
        }
        match purpose {
            ReadPurpose::Scrub(at) => {
                if let Some(part) = self.stores.get_mut(store) {
                    part.scrub.on_read(content.as_ref());
                }
                self.with_replica(now, chunk, out, |replica, context| {
                    replica.on_scrubbed(at, range, content, context);
                });
                self.continue_scrubbing(now, store, out);
            }
            ReadPurpose::Inspect(inspection) => {
                self.on_inspected(now, (store, chunk, range), inspection, content, out);
            }
            ReadPurpose::Fetch(to, _)
            | ReadPurpose::Recall(to, _)
            | ReadPurpose::Compare(to, _) => {
                if let Some(message) = answer(chunk, range, purpose, content) {
                    let to = Endpoint::Peer(to, self.peers.network_in_use(to));
                    out.push(NodeEffect::Send { to, message });
                }
            }
            ReadPurpose::Primary(term, wanted) => {
                self.with_replica(now, chunk, out, |replica, context| {
                    if let ReplicaRole::Primary(primary) = &mut replica.role {
                        let durable = &mut replica.durable;
                        primary.on_blocks((term, wanted), range, content, durable, context);
                    }
                });
            }
        }
    }
}

/// The reply to a peer's request for content, or for a comparison with its own.
fn answer(
    chunk: ChunkId,
    range: BlockRange,
    purpose: ReadPurpose,
    content: Option<BlockData>,
) -> Option<DataMessage> {
    Some(match (purpose, content) {
        (ReadPurpose::Fetch(_, term), Some(data)) => DataMessage::Fetched { chunk, term, data },
        (ReadPurpose::Recall(_, at), Some(data)) => DataMessage::Recalled { chunk, at, data },
        (ReadPurpose::Compare(_, wanted), Some(data)) if has_digest(&data, wanted) => return None,
        _other => DataMessage::PeerRefused { chunk, refusal: PeerRefusal::Damaged(range) },
    })
}
