//! Requests of clients.

use super::DataCore;
use super::queues::prospect;
use crate::outbox::{ConnectionId, Endpoint, NodeEffect, NodeOutbox};
use crate::replica::ReplicaRole;
use crate::volume_queues::{Prospect, QueuedIo};
use alloc::boxed::Box;
use ashlar_types::Time;
use ashlar_types::layers::SnapshotSession;
use ashlar_types::message::data::{DataMessage, NotReady, Refusal, RequestFence};

impl DataCore {
    /// Admits the session of a client's request and passes the request to the chunk's primary, or queues it.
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
            DataMessage::Inspect { id, stamp, .. }
                if !self.admits(stamp.chunk.volume, "request") =>
            {
                let refusal = Refusal::NotReady(NotReady::OpeningTerm);
                return out.push(reply(DataMessage::Refused { id: *id, refusal }));
            }
            DataMessage::Inspect { id, stamp, range } => {
                self.on_inspect(now, (connection, *id), *stamp, *range, out);
                return;
            }
            // Clients send nothing else.
            _other => return,
        };
        let io = QueuedIo::new(connection, id, stamp, message);
        if !self.accepts(now, &io, out) {
            return;
        }
        // The limits of a volume do not apply to its clones.
        if SnapshotSession::decode(stamp).is_none()
            && self.queues.on_request(now, stamp.chunk.volume)
            && prospect(&self.replicas, &io) != Prospect::Refused
        {
            self.queues.push(now, io);
        } else {
            self.pass_to_replica(now, io, out);
        }
    }

    /// Refuses a request unless this node holds its chunk and admits its session.
    pub(super) fn accepts(&mut self, now: Time, io: &QueuedIo, out: &mut NodeOutbox) -> bool {
        let refusal = if !self.admits(io.stamp.chunk.volume, "request") {
            Some(Refusal::NotReady(NotReady::OpeningTerm))
        } else if !self.replicas.contains(&io.stamp.chunk) {
            Some(Refusal::UnknownChunk)
        } else if self.may_be_outdated(io.stamp.chunk) && self.is_primary_of(io.stamp.chunk) {
            Some(Refusal::NotReady(NotReady::OpeningTerm))
        } else if io.stamp.generation.is_readers() {
            // A reader has no session, and does not end another client's. One that flattens a clone writes its base.
            let has_base =
                || self.config(io.stamp.chunk).is_some_and(|config| config.layout().has_base());
            (io.is_write() && !has_base()).then_some(Refusal::BadRequest)
        } else {
            self.admit_session(now, io.stamp, out)
        };
        let Some(refusal) = refusal else { return true };
        let message = DataMessage::Refused { id: io.id, refusal };
        out.push(NodeEffect::Send { to: Endpoint::Client(io.connection), message });
        false
    }

    pub(super) fn pass_to_replica(&mut self, now: Time, io: QueuedIo, out: &mut NodeOutbox) {
        let (is_write, bytes, mut is_taken) = (io.is_write(), io.bytes, false);
        let (connection, id, stamp, mut for_layers) = (io.connection, io.id, io.stamp, None);
        self.touched.push(stamp.chunk);
        self.with_replica(now, stamp.chunk, out, |replica, context| match &mut replica.role {
            ReplicaRole::Primary(primary) => {
                is_taken = true;
                let config = &replica.durable.config;
                // The primary has the right refusal for any other epoch.
                if config.layout().lanes().is_some() && stamp.epoch == config.epoch {
                    for_layers = Some(io);
                } else {
                    primary.on_client(connection, io.message, &mut replica.durable, context);
                }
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
        if let Some(io) = for_layers {
            self.with_layers(now, stamp.chunk, out, |layers, context| {
                layers.on_request(io, context)
            });
        }
        if is_taken {
            self.io.entry(stamp.chunk.volume).or_default().count(is_write, bytes);
        }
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
            self.layers.end_requests(volume, |QueuedIo { stamp, .. }| {
                !stamp.generation.is_readers() && (stamp.generation, stamp.session) < session
            });
            self.with_primaries_of(now, volume, out, |primary, _, context| {
                primary.reject_older_sessions(session, context);
            });
            return None;
        }
        (session.0 == newest.0 && session.1 < newest.1).then_some(Refusal::SessionEnded)
    }
}
