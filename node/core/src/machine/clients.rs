//! Requests of clients.

use super::DataCore;
use crate::outbox::{ConnectionId, Endpoint, NodeEffect, NodeOutbox};
use crate::replica::ReplicaRole;
use alloc::boxed::Box;
use ashlar_types::Time;
use ashlar_types::message::data::{DataMessage, NotReady, Refusal, RequestFence};

impl DataCore {
    /// Admits the session of a client's request and passes the request to the chunk's primary.
    pub(super) fn on_client(
        &mut self,
        now: Time,
        connection: ConnectionId,
        message: DataMessage,
        out: &mut NodeOutbox,
    ) {
        let reply = |message| NodeEffect::Send { to: Endpoint::Client(connection), message };
        let (id, stamp) = match &message {
            DataMessage::Read { id, stamp, .. }
            | DataMessage::BlockStatus { id, stamp, .. }
            | DataMessage::Write { id, stamp, .. } => (*id, *stamp),
            DataMessage::FindConfig { id, chunk } => {
                let answer = match self.config(*chunk) {
                    Some(config) => {
                        DataMessage::ConfigIs { id: *id, config: Box::new(config.clone()) }
                    }
                    None => DataMessage::Refused { id: *id, refusal: Refusal::UnknownChunk },
                };
                out.push(reply(answer));
                return;
            }
            DataMessage::Inspect { id, stamp, range } => {
                self.on_inspect(now, (connection, *id), *stamp, *range, out);
                return;
            }
            // Clients send nothing else.
            _other => return,
        };
        if !self.replicas.contains(&stamp.chunk) {
            out.push(reply(DataMessage::Refused { id, refusal: Refusal::UnknownChunk }));
            return;
        }
        let refusal = if stamp.generation.is_readers() {
            // A reader has no session, and does not end another client's.
            matches!(message, DataMessage::Write { .. }).then_some(Refusal::BadRequest)
        } else {
            self.admit_session(now, stamp, out)
        };
        if let Some(refusal) = refusal {
            out.push(reply(DataMessage::Refused { id, refusal }));
            return;
        }
        self.touched.push(stamp.chunk);
        self.with_replica(now, stamp.chunk, out, |replica, context| match &mut replica.role {
            ReplicaRole::Primary(primary) => {
                primary.on_client(connection, message, &mut replica.durable, context);
            }
            // If this replica was the primary, the chunk is unavailable until another one is elected.
            ReplicaRole::Suspect if replica.durable.config.primary == replica.durable.replica => {
                let refusal = Refusal::NotReady(NotReady::OpeningTerm);
                context.reply(connection, DataMessage::Refused { id, refusal });
            }
            ReplicaRole::Secondary(_) | ReplicaRole::Stale | ReplicaRole::Suspect => {
                let config = Box::new(replica.durable.config.clone());
                let refusal = Refusal::NotPrimary(config);
                context.reply(connection, DataMessage::Refused { id, refusal });
            }
        });
    }

    /// Ends older sessions before the first request of a newer one is handled. Otherwise a waiting write of an older
    /// session could be ordered behind a write of the newer one (design.md 4.8).
    pub(super) fn admit_session(
        &mut self,
        now: Time,
        stamp: RequestFence,
        out: &mut NodeOutbox,
    ) -> Option<Refusal> {
        let (volume, session) = (stamp.chunk.volume, (stamp.generation, stamp.session));
        let newest = self.sessions.entry(volume).or_default();
        if session > *newest {
            *newest = session;
            self.with_primaries_of(now, volume, out, |primary, _, context| {
                primary.reject_older_sessions(session, context);
            });
            return None;
        }
        (session.0 == newest.0 && session.1 < newest.1).then_some(Refusal::SessionEnded)
    }
}
