//! A read at the primary (design.md 4.4): content, proof of primaryship, commitment.
//!
//! A read completes when three conditions hold, in any order:
//! 1. the store has returned the content, read after the request arrived;
//! 2. every write that the content may include is committed (a write that was read is never undone);
//! 3. this node holds a read lease from every other required replica (`lease.rs`), or each of them has confirmed that
//!    it knows no later epoch or term, in a round begun after the request arrived. One round serves all pending reads.
//!
//! A round that times out is followed by another, but its replies still count: on a slow link all replies are that
//! late, and leases are useless there.
//!
//! The lease is checked when the reply is queued, after the content was read, so a pause in between is detected.

use super::Primary;
use crate::context::{Context, PrimaryRead};
use crate::durable::ReplicaDurable;
use crate::outbox::ConnectionId;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use ashlar_types::message::data::DataMessage;
use ashlar_types::{BlockData, BlockRange, Lsn, NodeId, RequestId, Time};
use core::time::Duration;

#[derive(Debug)]
struct ReadOp {
    to: (ConnectionId, RequestId),
    range: BlockRange,
    /// The ranges of lower layers that the store may read instead.
    below: Vec<BlockRange>,
    /// The client wants to know which blocks have data, not the data.
    status_only: bool,
    /// The store read failed; it is retried once, after a repair.
    failed: ReadRepair,
    /// The first confirmation round begun after this read arrived.
    round: u64,
    content: Option<BlockData>,
    /// The newest write that the content may include.
    seen: Lsn,
    /// When the store read was last issued.
    since: Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadRepair {
    Never,
    /// It waits for the repair.
    Now,
    /// It was retried.
    Once,
}

#[derive(Debug)]
struct ConfirmRound {
    number: u64,
    unanswered: Vec<NodeId>,
    asked_at: Time,
}

/// Pending reads at a primary.
#[derive(Debug, Default)]
pub(super) struct Reads {
    last_number: u64,
    ops: BTreeMap<u64, ReadOp>,
    /// Number of the last round that was begun.
    asked: u64,
    /// Number of the last round that all replicas have answered.
    confirmed: u64,
    open: Option<ConfirmRound>,
    /// The oldest round that was superseded before all replicas had answered.
    overdue: Option<ConfirmRound>,
}

impl Reads {
    /// Since when the oldest read waits, its stage, and a peer that has not confirmed it.
    pub(super) fn oldest(&self) -> Option<(Time, &'static str, Option<NodeId>)> {
        let read = self.ops.values().next()?;
        let silent = self.open.as_ref().and_then(|round| round.unanswered.first().copied());
        Some(match (read.failed, &read.content) {
            (ReadRepair::Now, _) => (read.since, "repair", None),
            (_, None) => (read.since, "disk-read", None),
            (_, Some(_)) => (read.since, "confirm-read", silent),
        })
    }

    /// Adds a read; returns the number that identifies its store read.
    pub(super) fn add(
        &mut self,
        now: Time,
        to: (ConnectionId, RequestId),
        range: BlockRange,
        status_only: bool,
    ) -> u64 {
        debug_assert!(range.count > 0, "empty read range");
        self.last_number += 1;
        let (failed, round) = (ReadRepair::Never, self.asked + 1);
        let (content, seen, since) = (None, Lsn::ZERO, now);
        let below = Vec::new();
        let op = ReadOp { to, range, below, status_only, failed, round, content, seen, since };
        self.ops.insert(self.last_number, op);
        self.last_number
    }

    pub(super) fn set_below(&mut self, number: u64, below: Vec<BlockRange>) {
        if let Some(op) = self.ops.get_mut(&number) {
            op.below = below;
        }
    }

    /// Takes the lower ranges of a read; `None` if its client is gone.
    pub(super) fn take_below(&mut self, number: u64) -> Option<Vec<BlockRange>> {
        self.ops.get_mut(&number).map(|op| core::mem::take(&mut op.below))
    }

    /// Issue time of the oldest pending store read. Reads that wait for a repair do not count.
    pub(super) fn oldest_pending_read(&self) -> Option<Time> {
        let owed = |op: &&ReadOp| op.content.is_none() && op.failed != ReadRepair::Now;
        self.ops.values().filter(owed).map(|op| op.since).min()
    }

    /// Reads under way.
    pub(super) fn len(&self) -> usize {
        self.ops.len()
    }

    /// Whether no read is pending and no round is open.
    pub(super) fn is_idle(&self) -> bool {
        self.ops.is_empty() && self.open.is_none()
    }

    pub(super) fn filled(&mut self, number: u64, content: BlockData, seen: Lsn) {
        if let Some(op) = self.ops.get_mut(&number) {
            op.content = Some(content);
            op.seen = seen;
        }
    }

    /// Handles a failed store read. The first time, the read waits for a repair of the range; the second time, it
    /// fails.
    #[expect(clippy::type_complexity, reason = "the range, and the request to fail")]
    pub(super) fn note_failed(
        &mut self,
        number: u64,
    ) -> Result<BlockRange, Option<(BlockRange, (ConnectionId, RequestId))>> {
        let Some(op) = self.ops.get_mut(&number) else { return Err(None) };
        if op.failed == ReadRepair::Never {
            op.failed = ReadRepair::Now;
            return Ok(op.range);
        }
        Err(self.ops.remove(&number).map(|op| (op.range, op.to)))
    }

    /// Ends the reads that wait for the repair of a range that cannot be repaired.
    pub(super) fn fail_over(&mut self, range: BlockRange) -> Vec<(ConnectionId, RequestId)> {
        let hit =
            |_: &u64, op: &mut ReadOp| op.failed == ReadRepair::Now && op.range.overlaps(range);
        self.ops.extract_if(.., hit).map(|(_, op)| op.to).collect()
    }

    /// Takes the reads whose repairs have ended, to be retried.
    pub(super) fn take_failed(
        &mut self,
        now: Time,
        is_over: impl Fn(BlockRange) -> bool,
    ) -> Vec<(u64, BlockRange)> {
        let waiting =
            self.ops.iter_mut().filter(|(_, op)| op.failed == ReadRepair::Now && is_over(op.range));
        let again = waiting.map(|(number, op)| {
            op.failed = ReadRepair::Once;
            op.since = now;
            (*number, op.range)
        });
        again.collect()
    }

    pub(super) fn drain(&mut self) -> Vec<(ConnectionId, RequestId)> {
        core::mem::take(&mut self.ops).into_values().map(|op| op.to).collect()
    }

    pub(super) fn forget_client(&mut self, connection: ConnectionId) {
        self.ops.retain(|_, op| op.to.0 != connection);
    }

    /// Invalidates all rounds, because the required replicas have changed.
    pub(super) fn ask_again(&mut self) {
        (self.open, self.overdue) = (None, None);
    }

    /// Records a confirmation; returns true if it completes a round. It also counts for earlier rounds, whose requests
    /// may be lost.
    pub(super) fn on_confirmed(&mut self, from: NodeId, number: u64) -> bool {
        let before = self.confirmed;
        for known in [&mut self.overdue, &mut self.open] {
            if let Some(round) = known.as_mut().filter(|round| round.number <= number) {
                round.unanswered.retain(|node| *node != from);
            }
            if let Some(round) = known.take_if(|round| round.unanswered.is_empty()) {
                self.confirmed = self.confirmed.max(round.number);
            }
        }
        self.confirmed > before
    }

    /// Begins a new round after a timeout. Only the oldest superseded round is remembered, so a read may take two round
    /// trips.
    pub(super) fn tick(&mut self, now: Time, retry: Duration) {
        let late = self.open.take_if(|round| now.since(round.asked_at) >= retry);
        self.overdue = self.overdue.take().or(late);
    }

    /// Panics if the state of the rounds is inconsistent.
    ///
    /// # Panics
    /// On a broken invariant: a read could be answered without its proof.
    pub(super) fn check(&self) {
        assert!(self.confirmed <= self.asked, "a round was confirmed that was never started");
        assert!(
            self.open
                .as_ref()
                .is_none_or(|round| { round.number == self.asked && !round.unanswered.is_empty() }),
            "the open round is not the newest, or awaits no replica"
        );
        assert!(
            self.ops.values().all(|op| op.round <= self.asked + 1),
            "a read waits for a round beyond the next"
        );
    }

    /// Whether a round should begin now.
    fn wants_round(&self) -> bool {
        self.open.is_none() && self.ops.values().any(|op| op.round > self.confirmed)
    }
}

impl Primary {
    /// Completes a store read that could pass over layers without data.
    pub(super) fn on_topmost_blocks(
        &mut self,
        (number, range): (u64, BlockRange),
        content: Option<BlockData>,
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let Some(below) = self.reads.take_below(number) else { return };
        let Some(data) = content else {
            // A failure does not say which layer is damaged. Reading the top one alone does, and repairs it if necessary.
            let chunk = durable.config.chunk;
            return context.read_as_primary(self.term, chunk, range, PrimaryRead::Client(number));
        };
        // The holes that the store has passed over may be as uncommitted as the data that it has read.
        let writes = below.into_iter().map(|range| self.newest_write_over(range));
        let seen = writes.fold(self.newest_write_over(range), Lsn::max);
        self.reads.filled(number, data, seen);
        self.advance_reads(durable, context);
    }

    /// Completes the reads that are ready. Begins a round if reads need a proof and no lease provides it.
    pub(super) fn advance_reads(&mut self, durable: &ReplicaDurable, context: &mut Context<'_>) {
        // Needed even without a lease: a round may have completed before the content arrived.
        self.finish_reads(durable, context);
        if !self.has_all_read_leases(durable, context) {
            self.request_confirmation(durable, context);
        }
    }

    /// Whether every other required replica currently promises that there is no other primary. True if there is none,
    /// as no other could be elected.
    fn has_all_read_leases(&self, durable: &ReplicaDurable, context: &Context<'_>) -> bool {
        let (chunk, epoch) = (durable.config.chunk, durable.config.epoch);
        self.followers.iter().filter(|follower| self.is_required(follower.replica, durable)).all(
            |follower| {
                let (node, start) = (follower.replica.node, follower.acked_by);
                follower.acked.term == self.term
                    && context.leases.covers(context.now, node, start, chunk, epoch)
            },
        )
    }

    /// Requests confirmation from all other required replicas, if reads need it and no round is open.
    pub(super) fn request_confirmation(
        &mut self,
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        if !self.reads.wants_round() {
            return;
        }
        self.reads.asked += 1;
        let round = self.reads.asked;
        let unanswered: Vec<NodeId> = self
            .followers
            .iter()
            .filter(|follower| self.is_required(follower.replica, durable))
            .map(|follower| follower.replica.node)
            .collect();
        if unanswered.is_empty() {
            // The only in-sync replica with no promotion in flight: no other one could be primary.
            self.reads.confirmed = round;
            self.finish_reads(durable, context);
            return;
        }
        let (chunk, epoch, term) = (durable.config.chunk, durable.config.epoch, self.term);
        for node in &unanswered {
            context.send_ungated(*node, DataMessage::Confirm { chunk, epoch, term, round });
        }
        self.reads.open = Some(ConfirmRound { number: round, unanswered, asked_at: context.now });
    }

    /// Completes every read for which all three conditions hold. The role needs no check: a replica that has stepped
    /// down has dropped its reads.
    pub(super) fn finish_reads(&mut self, durable: &ReplicaDurable, context: &mut Context<'_>) {
        if self.reads.ops.is_empty() {
            return;
        }
        let (committed, confirmed) = (self.committed, self.reads.confirmed);
        let leased = self.has_all_read_leases(durable, context);
        let proven = |op: &ReadOp| leased || op.round <= confirmed;
        let ready = |op: &ReadOp| proven(op) && op.seen <= committed && op.content.is_some();
        debug_assert!(
            durable.config.primary == durable.replica,
            "a replica that is not the primary serves reads"
        );
        for (_, op) in self.reads.ops.extract_if(.., |_, op| ready(op)) {
            if let ReadOp { to: (connection, id), content: Some(data), status_only, .. } = op {
                let answer = if status_only {
                    DataMessage::BlockStatusReply { id, range: data.range, written: data.written() }
                } else {
                    DataMessage::ReadDone { id, data }
                };
                context.reply(connection, answer);
            }
        }
    }
}
