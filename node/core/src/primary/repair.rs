//! Repairs blocks that this replica or a secondary cannot read, by rewriting them (design.md section 8).
//!
//! ```text
//!  unreadable here --> read by halves, down to single blocks --> Recall from a secondary --> write
//!  unreadable at a secondary --> read here -----------------------------------------------> write
//! ```
//! Rules:
//! - a repair is an ordinary ordered write of committed content, at a new position;
//! - writes that overlap the range get no position until the repair ends, so that it cannot undo them; all others
//!   proceed;
//! - a secondary is asked only once every write to the range is committed, for its content at that position or later,
//!   which is identical. Retries carry the same position, so that a late reply counts and a reply to an earlier repair
//!   does not;
//! - a block that no in-sync replica can read is reported as lost after a few spaced retries on the local store, as a
//!   disk error may be transient. Its content is never guessed.
//!
//! An opening that hits an unreadable range uses a secondary's content instead: the range is not known to be committed,
//! so any replica's content is valid (design.md 4.5).

use super::Primary;
use super::follower::Follower;
use super::opening::OpeningPhase;
use crate::context::{Context, PrimaryRead};
use crate::durable::ReplicaDurable;
use crate::outbox::{Alarm, NodeEffect};
use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;
use ashlar_types::message::data::{DataMessage, Refusal};
use ashlar_types::{BlockData, BlockRange, Lsn, NodeId, Time};
use core::time::Duration;

/// Maximum ranges queued for repair. Any excess is found again by the next read or scrub.
const WAITING_MAX: usize = 64;

/// Local retries for a block that no secondary has, one retry interval apart: 1 s in total by default.
const LOCAL_RETRIES_MAX: u32 = 5;

/// How long fills pause after a block was found lost, in multiples of `stall`: 5 s by default.
const FILL_PAUSE_STALLS: u32 = 10;

/// How long a block that was found lost gets only one attempt, in multiples of `stall`: 60 s by default. Otherwise a
/// client that keeps reading it would block all writes.
const LOST_STALLS: u32 = 120;

/// Why a range is repaired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RepairCause {
    /// It cannot be read here.
    Own,
    /// A secondary cannot read it, or holds other content.
    Secondary,
}

/// All repairs of a chunk, one at a time.
#[derive(Debug, Default)]
pub(super) struct Repairs {
    waiting: VecDeque<(BlockRange, RepairCause)>,
    present: Option<Repair>,
    last_number: u64,
    /// The range that an opening is to overwrite next could not be read here.
    unread: bool,
    /// Consecutive such failures with no other replica to ask.
    failed_local_reads: u32,
    /// Secondaries that were asked for it since it was last read here.
    opening: Vec<NodeId>,
    /// All secondaries ever asked, each with the first block of the range: their replies may arrive after the next
    /// local read.
    recalled: BTreeSet<(NodeId, u32)>,
    /// Ranges that were found lost, and when.
    lost: VecDeque<(BlockRange, Time)>,
    /// No fill begins until then: it would hit the same block again at once.
    rest_until: Time,
}

#[derive(Debug)]
struct Repair {
    number: u64,
    range: BlockRange,
    cause: RepairCause,
    step: RepairStep,
}

#[derive(Debug)]
enum RepairStep {
    /// The local store is reading it.
    Reading,
    /// Locally unreadable: a recall from a secondary is due or in flight.
    Recalling { asked: Option<AskedReplica>, failed: Vec<NodeId> },
    /// No other replica has it: the local read is retried a few times, each after a delay, as a disk error may be
    /// transient.
    LocalRetries { left: u32, next: Option<Time> },
}

#[derive(Clone, Copy, Debug)]
struct AskedReplica {
    source: NodeId,
    at: Lsn,
    since: Time,
}

impl Repairs {
    /// Whether a write over the range has to wait.
    pub(super) fn hold(&self, range: BlockRange) -> bool {
        let present = self.present.as_ref().map(|repair| repair.range);
        let waiting = self.waiting.iter().map(|(waiting, _)| *waiting);
        present.into_iter().chain(waiting).any(|held| held.overlaps(range))
    }

    /// These blocks can be read again.
    pub(super) fn forget_lost(&mut self, range: BlockRange) {
        self.lost.retain(|(block, _)| !block.overlaps(range));
    }

    /// Whether there is nothing to repair.
    pub(super) fn is_idle(&self) -> bool {
        self.present.is_none() && self.waiting.is_empty()
    }

    /// Whether a recall from this node is pending.
    pub(super) fn waits_for(&self, node: NodeId) -> bool {
        let is_asked = |repair: &Repair| match &repair.step {
            RepairStep::Recalling { asked, .. } => asked.is_some_and(|asked| asked.source == node),
            RepairStep::Reading | RepairStep::LocalRetries { .. } => false,
        };
        self.present.as_ref().is_some_and(is_asked)
    }

    /// Whether a learner may be filled from here.
    pub(super) fn allows_fill(&self, now: Time) -> bool {
        self.is_idle() && now >= self.rest_until
    }
}

impl Primary {
    pub(crate) fn has_lost_blocks(&self) -> bool {
        !self.repairs.lost.is_empty()
    }

    /// Queues a range for repair.
    pub(super) fn queue_repair(
        &mut self,
        range: BlockRange,
        cause: RepairCause,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let inside = range.count > 0 && range.end() <= durable.config.blocks;
        let known = self.repairs.waiting.iter().any(|(waiting, _)| *waiting == range)
            || self.repairs.present.as_ref().is_some_and(|repair| repair.range == range);
        if !inside || known || !self.is_serving() || self.repairs.waiting.len() >= WAITING_MAX {
            return;
        }
        self.repairs.waiting.push_back((range, cause));
        self.continue_repairs(durable, context);
    }

    /// Begins the next repair or continues the current one; releases the held writes after the last.
    pub(super) fn continue_repairs(
        &mut self,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        if self.repairs.present.is_some() {
            self.recall(durable, context);
            self.retry_local_read(durable, context);
            return;
        }
        let Some((range, cause)) = self.repairs.waiting.pop_front() else { return };
        self.repairs.last_number += 1;
        let number = self.repairs.last_number;
        self.repairs.present = Some(Repair { number, range, cause, step: RepairStep::Reading });
        let chunk = durable.config.chunk;
        context.read_as_primary(self.term, chunk, range, PrimaryRead::Repair(number));
    }

    /// Handles the local read of the current repair.
    pub(super) fn on_repair_blocks(
        &mut self,
        number: u64,
        content: Option<BlockData>,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let Some(repair) = self.repairs.present.as_mut().filter(|r| r.number == number) else {
            return;
        };
        let (range, cause) = (repair.range, repair.cause);
        match content {
            Some(data) if cause == RepairCause::Secondary => {
                self.write_repair(data, durable, context)
            }
            // This part of the range is intact.
            Some(_) => self.end_repair(durable, context),
            None if range.count > 1 => {
                let half = range.count / 2;
                let second = BlockRange::new(range.first + half, range.count - half);
                self.repairs.waiting.push_front((second, cause));
                self.repairs.waiting.push_front((BlockRange::new(range.first, half), cause));
                self.end_repair(durable, context);
            }
            None => match &mut repair.step {
                RepairStep::LocalRetries { left: 0, .. } => self.give_up(range, durable, context),
                RepairStep::LocalRetries { next, .. } => {
                    *next = Some(context.now + context.timing.retry)
                }
                RepairStep::Reading | RepairStep::Recalling { .. } => {
                    repair.step = RepairStep::Recalling { asked: None, failed: Vec::new() };
                    self.recall(durable, context);
                }
            },
        }
    }

    /// Retries the local read of the block when it is due.
    fn retry_local_read(&mut self, durable: &ReplicaDurable, context: &mut Context<'_>) {
        let Some(repair) = &mut self.repairs.present else { return };
        let RepairStep::LocalRetries { left, next } = &mut repair.step else { return };
        if next.is_some_and(|due| context.now >= due) {
            (*next, *left) = (None, left.saturating_sub(1));
            let (chunk, wanted) = (durable.config.chunk, PrimaryRead::Repair(repair.number));
            context.read_as_primary(self.term, chunk, repair.range, wanted);
        }
    }

    /// No in-sync replica can read the block.
    fn give_up(
        &mut self,
        range: BlockRange,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let chunk = durable.config.chunk;
        self.repairs.rest_until = context.now + context.timing.stall * FILL_PAUSE_STALLS;
        self.repairs.lost.retain(|(known, _)| *known != range);
        self.repairs.lost.truncate(WAITING_MAX - 1);
        self.repairs.lost.push_front((range, context.now));
        context.out.push(NodeEffect::Alarm(Alarm::Lost { chunk, range }));
        for (connection, id) in self.reads.fail_over(range) {
            let refusal = Refusal::Unreadable(range);
            context.reply(connection, DataMessage::Refused { id, refusal });
        }
        self.end_repair(durable, context);
    }

    /// Asks a secondary for the block once no write to it is in flight. Retries locally when all secondaries have
    /// failed.
    fn recall(&mut self, durable: &mut ReplicaDurable, context: &mut Context<'_>) {
        let at = self.committed;
        let wanted = self.repairs.present.as_ref().map(|repair| repair.range);
        if wanted.is_none_or(|range| self.newest_write_over(range) > at) {
            return;
        }
        let Some(repair) = &mut self.repairs.present else { return };
        let RepairStep::Recalling { asked, failed } = &mut repair.step else { return };
        let in_sync = |f: &&Follower| durable.config.is_in_sync(f.replica);
        let due = asked.is_none_or(|a| context.now.since(a.since) >= context.timing.retry);
        let mut left = self
            .followers
            .iter()
            .filter(in_sync)
            .map(|follower| follower.replica.node)
            .filter(|node| !failed.contains(node))
            .peekable();
        if left.peek().is_none() {
            let known = self.repairs.lost.iter().any(|(range, since)| {
                *range == repair.range
                    && context.now.since(*since) < context.timing.stall * LOST_STALLS
            });
            let (left, wait) =
                if known { (0, Duration::ZERO) } else { (LOCAL_RETRIES_MAX, context.timing.retry) };
            repair.step = RepairStep::LocalRetries { left, next: Some(context.now + wait) };
            self.retry_local_read(durable, context);
            return;
        }
        let Some(source) = left.find(|node| context.peers.reachable(*node)).filter(|_| due) else {
            return;
        };
        let at = asked.map_or(at, |first| first.at);
        *asked = Some(AskedReplica { source, at, since: context.now });
        let (chunk, epoch, range) = (durable.config.chunk, durable.config.epoch, repair.range);
        context.send_ungated(source, DataMessage::Recall { chunk, epoch, at, range });
    }

    /// A secondary's content of a block, as it was at a position.
    pub(super) fn on_recalled(
        &mut self,
        from: NodeId,
        at: Lsn,
        data: BlockData,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let Some(Repair { range, step: RepairStep::Recalling { asked: Some(asked), .. }, .. }) =
            &self.repairs.present
        else {
            return;
        };
        // A reply to an earlier repair may predate a later write.
        if asked.source == from && asked.at == at && data.range == *range {
            assert!(self.newest_write_over(data.range) <= at, "a repair would undo a write");
            self.write_repair(data, durable, context);
        }
    }

    /// A secondary cannot read a range, or holds other content than this replica.
    pub(super) fn on_secondary_damaged(
        &mut self,
        from: NodeId,
        range: BlockRange,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        match &mut self.phase {
            OpeningPhase::Overwriting { .. } if self.repairs.opening.last() == Some(&from) => {
                self.fetch_overwrite_from_secondary(range, durable, context);
                return;
            }
            // Only that secondary has the write, so it cannot be committed. It may be dropped.
            OpeningPhase::Fetching { source, .. } if *source == from => {
                if self.mark_fetched(range) {
                    self.fetch_next(durable, context);
                    return;
                }
            }
            _serving => {}
        }
        if let Some(Repair { range: wanted, step: RepairStep::Recalling { asked, failed }, .. }) =
            &mut self.repairs.present
            && asked.is_some_and(|asked| asked.source == from)
            && *wanted == range
        {
            failed.push(from);
            *asked = None;
            self.recall(durable, context);
            return;
        }
        let named = |f: &Follower| f.replica.node == from && durable.config.is_in_sync(f.replica);
        if self.followers.iter().any(named) {
            self.queue_repair(range, RepairCause::Secondary, durable, context);
        }
    }

    fn write_repair(
        &mut self,
        data: BlockData,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let (chunk, range) = (durable.config.chunk, data.range);
        context.out.push(NodeEffect::Alarm(Alarm::Repaired { chunk, range }));
        self.assign(data, None, durable, context);
        self.end_repair(durable, context);
    }

    /// Continues the reads and writes that waited for the repair, unless another repair holds them.
    fn end_repair(&mut self, durable: &mut ReplicaDurable, context: &mut Context<'_>) {
        self.repairs.present = None;
        self.continue_repairs(durable, context);
        let repairs = &self.repairs;
        for (number, range) in self.reads.take_failed(context.now, |range| !repairs.hold(range)) {
            let chunk = durable.config.chunk;
            context.read_as_primary(self.term, chunk, range, PrimaryRead::Client(number));
        }
        self.begin_waiting(durable, context);
    }

    /// Handles an unreadable range in a client read: it is repaired, and the read is retried once.
    pub(super) fn on_unreadable(
        &mut self,
        number: u64,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        match self.reads.note_failed(number) {
            Ok(range) => self.queue_repair(range, RepairCause::Own, durable, context),
            Err(Some((range, (connection, id)))) => {
                let refusal = Refusal::Unreadable(range);
                context.reply(connection, DataMessage::Refused { id, refusal });
            }
            // Its client is gone.
            Err(None) => {}
        }
    }

    /// Asks the next secondary for a range to overwrite that is locally unreadable. Once all have failed, starts over
    /// after a delay.
    pub(super) fn fetch_overwrite_from_secondary(
        &mut self,
        range: BlockRange,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let OpeningPhase::Overwriting { ranges, begun, .. } = &self.phase else { return };
        let Some(&range) = ranges.get(*begun).filter(|next| next.overlaps(range)) else { return };
        self.repairs.unread = true;
        let next = self
            .followers
            .iter()
            .filter(|f| durable.config.is_in_sync(f.replica))
            .map(|f| f.replica.node)
            .find(|node| !self.repairs.opening.contains(node) && context.peers.reachable(*node));
        let Some(source) = next else {
            let is_alone = durable.config.in_sync.len() == 1 && durable.proposal.is_none();
            self.repairs.failed_local_reads += u32::from(is_alone);
            if self.repairs.failed_local_reads > LOCAL_RETRIES_MAX {
                self.skip_overwrite(range, durable, context);
            }
            return;
        };
        self.repairs.opening.push(source);
        self.repairs.recalled.insert((source, range.first));
        let (chunk, epoch, term) = (durable.config.chunk, durable.config.epoch, self.term);
        context.send_ungated(source, DataMessage::Fetch { chunk, epoch, term, range });
    }

    /// Skips a range that the only in-sync replica cannot read. The overwrite is needed only for the other replicas,
    /// and those that return get the content through their fills. So the chunk is served, and these blocks are lost
    /// until then.
    fn skip_overwrite(
        &mut self,
        range: BlockRange,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        (self.repairs.unread, self.repairs.failed_local_reads) = (false, 0);
        self.record_missed_write(range);
        self.skip_next_overwrite(durable, context);
        self.advance_commit(durable, context);
    }

    /// Whether a secondary's content replaces a range that this replica cannot read during the opening.
    pub(super) fn accepts_recalled_overwrite(&mut self, from: NodeId, range: BlockRange) -> bool {
        let asked = self.repairs.recalled.contains(&(from, range.first));
        if asked {
            self.repairs.recalled.retain(|(_, first)| *first != range.first);
            self.repairs.opening.clear();
        }
        asked
    }

    /// The scrub cannot read a range here.
    pub(crate) fn on_scrub_damage(
        &mut self,
        range: BlockRange,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        self.queue_repair(range, RepairCause::Own, durable, context);
    }

    /// Whether no write over the range was assigned after `at`, as far as can be told; `last` is the
    /// newest one assigned.
    pub(crate) fn untouched_since(&self, at: Lsn, range: BlockRange, last: Lsn) -> bool {
        let later = || self.after(at);
        let all_known = later().next().is_some_and(|first| first.lsn == at.next());
        last == at || (all_known && !later().any(|write| write.data.range.overlaps(range)))
    }

    /// Whether to retry the local read of an opening's unreadable range: the error may have been transient, and there
    /// may be no other in-sync replica to ask.
    pub(super) fn retry_overwrite(&mut self) -> bool {
        self.repairs.opening.clear();
        core::mem::take(&mut self.repairs.unread)
    }
}
