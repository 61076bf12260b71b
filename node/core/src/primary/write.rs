//! A write at the primary: position, mirror, commit, acknowledge (design.md 4.2, 4.3).
//!
//! The write is mirrored at once, while the journal here writes it too. The client gets its acknowledgement when every
//! required replica, this one included, has the write on stable media and at least `copies_min` are in sync.

use super::opening::OpeningPhase;
use super::{InFlight, Primary};
use crate::context::Context;
use crate::durable::ReplicaDurable;
use crate::outbox::ConnectionId;
use crate::peers::PeerProcess;
use crate::record::Record;
use ashlar_types::limit::WRITES_IN_FLIGHT_PER_CHUNK_MAX;
use ashlar_types::message::data::DataMessage;
use ashlar_types::{BlockData, Epoch, Lsn, RequestId, StartNumber};
use core::time::Duration;

/// The pause after which a chunk's commit is announced early, and the shortest interval between two such announcements
/// of a store. Each may cost the followers a sync.
const EARLY_ANNOUNCEMENT_GAP: Duration = Duration::from_millis(50);

impl Primary {
    /// Whether a client's write may get a position now.
    pub(super) fn may_assign(&self, durable: &ReplicaDurable, context: &Context<'_>) -> bool {
        let uncommitted =
            durable.last.counter.saturating_sub(match self.committed.term == self.term {
                true => self.committed.counter,
                false => 0,
            });
        durable.config.may_acknowledge()
            && uncommitted < WRITES_IN_FLIGHT_PER_CHUNK_MAX as u64
            && self.in_flight.len() < 2 * context.timing.learner_lag_max
            && self.in_flight_bytes <= context.timing.chunk_bytes_max
            && self.are_learners_within_lag(context)
    }

    /// Gives a write the next position, journals it here and mirrors it.
    pub(super) fn assign(
        &mut self,
        data: BlockData,
        reply: Option<(ConnectionId, RequestId)>,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let lsn = durable.last.next();
        let (chunk, epoch, committed) =
            (durable.config.chunk, durable.config.epoch, self.committed);
        assert!(lsn.term == self.term, "{chunk}: a write outside the open term");
        self.repairs.forget_lost(data.range);
        for follower in self.followers.iter() {
            let node = follower.replica.node;
            let is_open = follower.acked.term == self.term && follower.failback.is_none();
            if is_open && context.peers.reachable(node) {
                let data = data.clone();
                let message = DataMessage::Mirror { chunk, epoch, lsn, committed, data };
                context.send_ungated(node, message);
            }
        }
        let record = Record::Write { chunk, lsn, committed, data: data.clone() };
        let seq = context.persist(durable, record);
        context.gate.note_own_write(chunk);
        self.record_missed_write(data.range);
        self.parts.note(&data);
        self.in_flight_bytes += data.data.len();
        *context.in_flight_bytes += data.data.len();
        let (since, ahead) = (context.now, context.replication_bytes_in_flight());
        let shared_at = self.shared_clock.shows;
        self.in_flight.push_back(InFlight { lsn, data, reply, seq, since, ahead, shared_at });
    }

    /// Handles a follower's acknowledgement of a durable prefix.
    pub(super) fn on_mirror_ack(
        &mut self,
        at: usize,
        stream: (Epoch, StartNumber, Option<Lsn>),
        lsn: Lsn,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let follower = &mut self.followers[at];
        let (epoch, start, base) = stream;
        let is_present = |process: &PeerProcess| process.start == start;
        let required = durable.config.is_in_sync(follower.replica)
            || durable.proposal.is_some_and(|p| p.learner == follower.replica);
        if !required {
            let Some(fill) = follower.fill.as_deref() else {
                if context.peers.process(follower.replica.node).is_some_and(is_present) {
                    // Late, but it proves that the disk works: end the backoff.
                    follower.note_answer(context.now);
                }
                return;
            };
            if fill.learner_start != start {
                self.abort_fill(at, context);
                return;
            }
            // A learner that has not received the fill's opening may report its old position, or accept a write that
            // overtook the opening. The opening will reset it to the base.
            if base != Some(fill.base) || epoch < fill.epoch {
                return;
            }
        }
        if lsn > durable.last {
            if follower.in_sync {
                // Only this term assigns such positions, so its machine was put back to a snapshot.
                let newer = follower.replica.node;
                self.stop_as_rolled_back(OpeningPhase::MissingCommitted, newer, durable, context);
            }
            return;
        }
        let opened_now = follower.acked.term < self.term;
        if lsn >= follower.acked {
            follower.lacks_since = None;
        }
        follower.adopted = follower.adopted.max(epoch);
        if lsn > follower.acked {
            follower.note_answer(context.now);
        }
        follower.acked = follower.acked.max(lsn);
        follower.acked_by = follower.acked_by.max(start);
        let from = follower.acked;
        if opened_now {
            self.send_writes(at, from, durable, context);
        }
        self.advance_commit(durable, context);
        self.continue_filling(at, durable, context);
    }

    /// Writes after a position. Binary search, as thousands of earlier ones may be kept for a slow learner.
    pub(super) fn after(&self, lsn: Lsn) -> impl DoubleEndedIterator<Item = &InFlight> {
        let first = self.in_flight.partition_point(|write| write.lsn <= lsn);
        self.in_flight.range(first..)
    }

    /// Commits and acknowledges what every required replica has, then resumes the work that waited for it.
    pub(super) fn advance_commit(
        &mut self,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let journalled = context.gate.durable();
        if durable.last.term != self.term || self.opening_seq > journalled {
            return;
        }
        self.own_durable = self
            .after(self.own_durable)
            .take_while(|write| write.seq <= journalled)
            .last()
            .map_or(self.own_durable.max(Lsn::opening(self.term)), |write| write.lsn);
        let reach = self
            .followers
            .iter()
            .filter(|follower| self.is_required(follower.replica, durable))
            .map(|follower| follower.acked)
            .fold(self.own_durable, Lsn::min)
            .min(context.snapshots.confirmable(durable));
        if reach.term == self.term && reach > self.committed {
            self.commit(reach);
            self.announce_after_pause(durable, context);
        }
        self.account_first_writes(durable, context);
        self.acknowledge_committed(durable, context);
        self.drop_finished(context);
        self.try_serve(durable, context);
        self.continue_repairs(durable, context);
        self.begin_waiting(durable, context);
        self.finish_reads(durable, context);
        self.send_ready_copies(durable, context);
    }

    fn commit(&mut self, reach: Lsn) {
        assert!(reach <= self.own_durable, "committed beyond this replica's durable position");
        let before = self.committed;
        self.committed = reach;
        let first = self.in_flight.partition_point(|write| write.lsn <= before);
        let newly = self.in_flight.range_mut(first..).take_while(|write| write.lsn <= reach);
        self.withheld.extend(newly.filter_map(|write| write.reply.take()));
    }

    /// Acknowledges what is committed, if enough replicas are in sync.
    fn acknowledge_committed(&mut self, durable: &ReplicaDurable, context: &mut Context<'_>) {
        if durable.config.may_acknowledge() {
            for (connection, id) in self.withheld.drain(..) {
                context.reply(connection, DataMessage::WriteDone { id });
            }
        }
    }

    /// Drops writes that are no longer needed: committed, and received by every learner.
    pub(super) fn drop_finished(&mut self, context: &mut Context<'_>) {
        let needed_from = self
            .followers
            .iter()
            .filter_map(|follower| follower.fill.as_deref().map(|f| f.base.max(follower.acked)))
            .fold(self.committed, Lsn::min);
        while let Some(write) = self.in_flight.pop_front_if(|write| write.lsn <= needed_from) {
            self.in_flight_bytes -= write.data.data.len();
            *context.in_flight_bytes -= write.data.data.len();
        }
    }

    /// Reports the committed position while no writes arrive. Otherwise the next write carries it.
    pub(super) fn announce_commit(
        &mut self,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let idle = self.committed == durable.last;
        if !idle || self.committed.term != self.term || self.committed_told == self.committed {
            return;
        }
        self.committed_told = self.committed;
        let (chunk, lsn) = (durable.config.chunk, self.committed);
        if lsn > durable.committed {
            context.persist(durable, Record::Committed { chunk, lsn });
        }
        self.send_committed(durable, context);
    }

    /// Announces the first commit after a pause at once. If all nodes crash before the tick and one is restored from a
    /// snapshot, nothing else shows that the write was acknowledged (`restores/referees.rs`).
    fn announce_after_pause(&mut self, durable: &ReplicaDurable, context: &mut Context<'_>) {
        let last = core::mem::replace(&mut self.committed_at, context.now);
        let pause = context.now.since(last.max(*context.announced_early));
        if pause >= EARLY_ANNOUNCEMENT_GAP && !self.withheld.is_empty() {
            *context.announced_early = context.now;
            self.send_committed(durable, context);
        }
    }

    fn send_committed(&self, durable: &ReplicaDurable, context: &mut Context<'_>) {
        let (chunk, epoch, lsn) = (durable.config.chunk, durable.config.epoch, self.committed);
        for follower in self.followers.iter().filter(|f| f.acked.term == self.term) {
            let message = DataMessage::Committed { chunk, epoch, lsn };
            context.send_ungated(follower.replica.node, message);
        }
    }
}
