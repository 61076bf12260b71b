//! Copies for a learner: read locally, sent once the learner may see them, complete once they are durable there.
//!
//! Until a write is committed, another primary may have to overwrite it. So every replica that has its content must
//! know of it. A learner knows of the writes that it has journalled itself, and its stream includes all that were
//! uncommitted when the fill began. So a copy is sent once the learner has acknowledged the newest write that the copy
//! may contain. This works even while an unresponsive replica blocks all commits.
//!
//! A live connection loses nothing, and a disk may take seconds to sync. So a copy counts as lost only if the
//! connection to the learner has changed, or a later copy other than a probe is acknowledged. An acknowledgement can also
//! be lost with one of the learner's connections, unnoticed here. So after a long timeout the copy is retried, and the
//! timeout doubles if the retry was spurious.
//!
//! Copies wait until the request load allows them (`copy_pace.rs`). On a network with a ceiling they also wait for
//! spare bandwidth or their guaranteed share (`networks.rs`).
//!
//! A copy that may be lost is read again and sent under a new number. An acknowledgement of the old number still
//! counts: the learner has that content, and gets every write since the fill began.
//!
//! Long ranges are queried first: a run of holes is sent as one copy, without a disk read.

use super::Fill;
use crate::context::{Context, PrimaryRead};
use crate::copy_pace::{CopyPriority, PacedCopy};
use crate::copy_speed::{CopyAckTiming, CopyNumber, CopySpeed};
use crate::durable::ReplicaDurable;
use crate::primary::Primary;
use crate::primary::repair::RepairCause;
use crate::primary::silence::HANGS_AFTER;
use crate::timing::NodeTiming;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use ashlar_types::limit::BLOCK_STATUS_BLOCKS_MAX;
use ashlar_types::message::data::DataMessage;
use ashlar_types::{BLOCK_SIZE, BlockData, BlockRange, Lsn, ReplicaId, StartNumber, Time};
use core::time::Duration;

/// Maximum status query size in blocks, after status queries that found only holes (4 GiB).
const SPARSE_QUERY_BLOCKS_MAX: u32 = 1 << 20;
/// Growth factor from one such status query to the next.
const SPARSE_QUERY_GROWTH: u32 = 8;
/// Maximum short copies in flight in place of one full-length copy.
pub(super) const SHORT_COPIES_MAX: u32 = 8;
/// Initial acknowledgement timeout, in multiples of `stall`: 2 s by default. A loaded disk can take a second to sync.
const ANSWER_STALLS: u32 = 4;

/// All copies of a fill that the learner has not acknowledged.
#[derive(Debug)]
pub(super) struct PendingCopies {
    under_way: BTreeMap<u64, PendingCopy>,
    /// Maps the former numbers of retried copies to their current ones.
    replaced: BTreeMap<u64, u64>,
    /// Count of sent copies, which gives their send order.
    sent: u64,
    /// The latest acknowledged copy, in send order.
    acknowledged: u64,
    /// The acknowledgement timeout.
    ack_timeout: Duration,
}

/// One copy.
#[derive(Debug)]
struct PendingCopy {
    range: BlockRange,
    read_at: Lsn,
    state: CopyState,
}

#[derive(Debug)]
enum CopyState {
    /// The store is reading or querying it.
    Reading { since: Time },
    /// Read; held until the newest write that it may contain is committed, or acknowledged by the learner.
    Read { data: BlockData, seen: Lsn, read_time: Duration },
    /// Sent to the learner. `read`: since when it is known to have arrived.
    Sent { nth: u64, at: Time, read: Option<Time>, probe_read_time: Option<Duration> },
}

impl PendingCopies {
    pub(super) const fn new(timing: &NodeTiming) -> Self {
        Self {
            under_way: BTreeMap::new(),
            replaced: BTreeMap::new(),
            sent: 0,
            acknowledged: 0,
            ack_timeout: timing.stall.saturating_mul(ANSWER_STALLS),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.under_way.is_empty()
    }

    /// What they cover.
    pub(super) fn ranges(&self) -> impl Iterator<Item = BlockRange> + '_ {
        self.under_way.values().map(|copy| copy.range)
    }

    /// The weight of the pending copies, in blocks.
    fn weight(&self, copy_blocks: u32) -> u32 {
        self.ranges().map(|range| weight(range, copy_blocks)).sum()
    }

    pub(super) fn is_sent(&self) -> bool {
        self.under_way.values().any(|copy| matches!(copy.state, CopyState::Sent { .. }))
    }

    /// Whether a copy is held because it may contain writes later than `known`.
    pub(super) fn holds_copy_newer_than(&self, known: Lsn) -> bool {
        let shows_more = |copy: &PendingCopy| matches!(&copy.state, CopyState::Read { seen, .. } if *seen > known);
        self.under_way.values().any(shows_more)
    }

    /// Send time of the oldest copy not known to have arrived.
    pub(super) fn oldest_sent(&self) -> Option<Time> {
        let sent = |copy: &PendingCopy| match &copy.state {
            CopyState::Sent { at, read: None, .. } => Some(*at),
            _other => None,
        };
        self.under_way.values().filter_map(sent).min()
    }

    /// Records that the learner has received everything sent before `before`.
    pub(super) fn note_received_before(&mut self, before: Time, now: Time) {
        for copy in self.under_way.values_mut() {
            if let CopyState::Sent { at, read: read @ None, .. } = &mut copy.state
                && *at < before
            {
                *read = Some(now);
            }
        }
    }

    /// If this is a probe: its size, and the longer of its read time and its round trip.
    fn probe_result(&self, number: u64, now: Time) -> Option<(usize, Duration)> {
        let copy = self.under_way.get(&number)?;
        let CopyState::Sent { at, probe_read_time: Some(read_time), .. } = copy.state else {
            return None;
        };
        Some((copy.range.count as usize * BLOCK_SIZE, read_time.max(now.since(at))))
    }

    /// Records that the copy sent under `number` is durable at the learner.
    fn acknowledge(&mut self, number: u64) -> Option<BlockRange> {
        let present = self.replaced.get(&number).copied();
        let copy = self.under_way.remove(&present.unwrap_or(number))?;
        match (present, copy.state) {
            // Its acknowledgement may have overtaken others.
            (None, CopyState::Sent { probe_read_time: Some(_), .. }) => {}
            (None, CopyState::Sent { nth, .. }) => {
                self.acknowledged = self.acknowledged.max(nth);
            }
            // The copy was late, not lost: raise the timeout.
            _replaced => self.ack_timeout = (self.ack_timeout * 2).min(HANGS_AFTER),
        }
        let under_way = &self.under_way;
        self.replaced.retain(|_, present| under_way.contains_key(present));
        Some(copy.range)
    }

    /// Whether a copy that was sent counts as lost.
    fn is_lost(&self, nth: u64, read: Option<Time>, context: &Context<'_>) -> bool {
        nth < self.acknowledged
            || read.is_some_and(|read| context.waited_since(read) > self.ack_timeout)
    }

    /// Numbers and ranges of the sent copies that count as lost.
    fn lost(&self, has_reconnected: bool, context: &Context<'_>) -> Vec<(u64, BlockRange)> {
        let lost = |(number, copy): (&u64, &PendingCopy)| match copy.state {
            CopyState::Sent { nth, read, .. }
                if has_reconnected || self.is_lost(nth, read, context) =>
            {
                Some((*number, copy.range))
            }
            CopyState::Sent { .. } | CopyState::Read { .. } | CopyState::Reading { .. } => None,
        };
        self.under_way.iter().filter_map(lost).collect()
    }

    /// Renumbers a copy.
    fn replace(&mut self, former: u64, present: u64) {
        self.under_way.remove(&former);
        let known = self.replaced.values_mut().filter(|number| **number == former);
        known.for_each(|number| *number = present);
        self.replaced.insert(former, present);
    }
}

impl Fill {
    /// Queues the copy that ends the fill. Its range is only what a retry reads.
    pub(super) fn queue_end(&mut self, number: u64) {
        let (range, read_at) = (BlockRange::new(0, 1), self.base);
        let (data, seen, read_time) = (BlockData::holes(range), Lsn::ZERO, Duration::ZERO);
        let state = CopyState::Read { data, seen, read_time };
        self.copies.under_way.insert(number, PendingCopy { range, read_at, state });
        self.is_ending = true;
    }

    /// Starts the store read for a copy. A long range is queried first.
    fn read(
        &mut self,
        (learner, number): (ReplicaId, u64),
        range: BlockRange,
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let state = CopyState::Reading { since: context.now };
        let copy = PendingCopy { range, read_at: durable.last, state };
        self.copies.under_way.insert(number, copy);
        let (start, is_long) = (self.learner_start, range.count > context.timing.copy_blocks);
        let wanted = if is_long {
            PrimaryRead::FillBlockStatus(learner, start, number)
        } else {
            PrimaryRead::Fill(learner, start, number)
        };
        context.read_as_primary(self.base.term, durable.config.chunk, range, wanted);
    }
}

impl Primary {
    /// Starts reads until the learner's window is full.
    pub(super) fn read_next_copies(
        &mut self,
        at: usize,
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let follower = &mut self.followers[at];
        let learner = follower.replica;
        let Some(fill) = &mut follower.fill else {
            unreachable!("{}: copies are read for a follower without a fill", durable.config.chunk)
        };
        let must_yield = context.fills.must_yield(fill.place);
        let copies_max = if must_yield { 1 } else { context.timing.copies_in_flight_max };
        // Many short copies take no longer than a few long ones.
        let copy_blocks = context.timing.copy_blocks;
        let window = copies_max.saturating_mul(copy_blocks);
        let mut window_left = window.saturating_sub(fill.copies.weight(copy_blocks));
        while window_left > 0 {
            if fill.place.is_awaited() {
                // Clients are waiting: latency matters more than bytes.
                fill.missing.close_first_gaps();
            }
            let known = fill.known_data.pop_front();
            let next = || fill.missing.take(fill.block_status_blocks, durable.config.blocks);
            let Some(range) = known.or_else(next) else { return };
            window_left = window_left.saturating_sub(weight(range, copy_blocks));
            self.copies += 1;
            fill.read((learner, self.copies), range, durable, context);
        }
    }

    /// Retries the sent copies after the connection to a learner has changed.
    pub(super) fn retry_sent_copies(
        &mut self,
        at: usize,
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        self.retry_copies(at, true, durable, context);
    }

    /// Time has passed.
    pub(super) fn retry_overdue_copies(
        &mut self,
        at: usize,
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        self.retry_copies(at, false, durable, context);
    }

    fn retry_copies(
        &mut self,
        at: usize,
        has_reconnected: bool,
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let follower = &mut self.followers[at];
        let Some(fill) = &mut follower.fill else { return };
        for (number, range) in fill.copies.lost(has_reconnected, context) {
            self.copies += 1;
            fill.copies.replace(number, self.copies);
            fill.read((follower.replica, self.copies), range, durable, context);
        }
    }

    /// The follower and copy that a store read was for, if its fill is still running.
    fn copy_of(
        &mut self,
        (learner, start, number): (ReplicaId, StartNumber, u64),
    ) -> Option<(usize, &mut Fill)> {
        let mut all = self.followers.iter_mut().enumerate();
        let (at, follower) = all.find(|(_, follower)| follower.replica == learner)?;
        let fill = follower.fill.as_deref_mut()?;
        let is_wanted = fill.learner_start == start && fill.copies.under_way.contains_key(&number);
        is_wanted.then_some((at, fill))
    }

    /// The store has read a piece.
    pub(in crate::primary) fn on_fill_blocks(
        &mut self,
        of: (ReplicaId, StartNumber, u64),
        content: Option<BlockData>,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let Some((at, fill)) = self.copy_of(of) else { return };
        let Some(copy) = fill.copies.under_way.get_mut(&of.2) else { return };
        match content {
            Some(data) => {
                let read_time = match copy.state {
                    CopyState::Reading { since } => context.now.since(since),
                    CopyState::Read { .. } | CopyState::Sent { .. } => Duration::ZERO,
                };
                copy.state = CopyState::Read { data, seen: durable.last, read_time };
                self.send_ready_copies(durable, context);
            }
            // Unreadable here: the fill continues after the repair.
            None => {
                let range = copy.range;
                self.abort_fill(at, context);
                self.queue_repair(range, RepairCause::Own, durable, context);
            }
        }
    }

    /// Handles the status query of a long range: its data is read piece by piece, and the rest is sent as holes.
    pub(in crate::primary) fn on_fill_block_status(
        &mut self,
        of: (ReplicaId, StartNumber, u64),
        content: Option<BlockData>,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let (seen, size) = (durable.last, context.timing.copy_blocks);
        let mut number = self.copies;
        let Some((at, fill)) = self.copy_of(of) else { return };
        let Some(PendingCopy { range, read_at, .. }) = fill.copies.under_way.remove(&of.2) else {
            return;
        };
        match content {
            // Reading the pieces will show which of them are unreadable.
            None => fill.known_data.extend(range.pieces(size)),
            Some(content) => {
                // A long status query ends before the first data: the remainder is queried again.
                let told = content.range;
                fill.missing.note(BlockRange::new(told.end(), range.end() - told.end()));
                let written = content.written();
                fill.block_status_blocks = if written.is_empty() {
                    (fill.block_status_blocks * SPARSE_QUERY_GROWTH).min(SPARSE_QUERY_BLOCKS_MAX)
                } else {
                    BLOCK_STATUS_BLOCKS_MAX
                };
                let (data, holes) = split(told, &written, size);
                fill.known_data.extend(data);
                for hole in holes {
                    number += 1;
                    let (data, read_time) = (BlockData::holes(hole), Duration::ZERO);
                    let state = CopyState::Read { data, seen, read_time };
                    fill.copies
                        .under_way
                        .insert(number, PendingCopy { range: hole, read_at, state });
                }
            }
        }
        self.copies = number;
        self.send_ready_copies(durable, context);
        self.continue_filling(at, durable, context);
    }

    /// Sends the pieces that their learner may now see.
    pub(crate) fn send_ready_copies(
        &mut self,
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let (chunk, epoch, committed) =
            (durable.config.chunk, durable.config.epoch, self.committed);
        for follower in self.followers.iter_mut().filter(|follower| follower.failback.is_none()) {
            let known = committed.max(follower.acked);
            let Some(fill) = &mut follower.fill else { continue };
            let (to, learner_start) = (follower.replica.node, fill.learner_start);
            let priority = match (fill.place.is_urgent(), follower.was_outrun) {
                (true, _) => CopyPriority::Urgent,
                (false, true) => CopyPriority::Outrun,
                (false, false) => CopyPriority::CanWait,
            };
            for (number, copy) in &mut fill.copies.under_way {
                let CopyState::Read { data, seen, read_time } = &copy.state else { continue };
                // Shorter copies take much longer for each byte.
                let is_full_length = data.data_blocks() == context.timing.copy_blocks as usize;
                let speed =
                    if is_full_length { context.copy_pace.speeds.to(to) } else { CopySpeed(0) };
                let paced = PacedCopy { bytes: data.data.len(), priority, speed };
                let is_ready = *seen <= known;
                if !is_ready || !context.try_admit_copy(to, (chunk, fill.place), paced) {
                    continue;
                }
                fill.copies.sent += 1;
                let nth = fill.copies.sent;
                let is_probe = is_full_length && context.copy_pace.speeds.count_copy(to);
                let probe_read_time = is_probe.then_some(*read_time);
                let sent = CopyState::Sent { nth, at: context.now, read: None, probe_read_time };
                if let CopyState::Read { mut data, .. } = core::mem::replace(&mut copy.state, sent)
                {
                    if fill.is_ending {
                        // Beyond the chunk, so that no release can take it for content.
                        data = BlockData::holes(BlockRange::new(durable.config.blocks, 1));
                    }
                    let ack = match priority {
                        _ if fill.is_ending => CopyAckTiming::End,
                        CopyPriority::CanWait if is_probe => CopyAckTiming::Probe,
                        CopyPriority::CanWait => CopyAckTiming::Deferrable,
                        CopyPriority::Outrun | CopyPriority::Urgent => CopyAckTiming::Prompt,
                    };
                    let number = CopyNumber { count: *number, ack, speed }.encode();
                    let read_at = if fill.is_ending { fill.base } else { copy.read_at };
                    let message =
                        DataMessage::Copy { chunk, epoch, read_at, learner_start, number, data };
                    context.send_ungated(to, message);
                }
            }
        }
    }

    /// A copy is on stable media at the learner.
    pub(in crate::primary) fn on_copy_ack(
        &mut self,
        at: usize,
        learner_start: StartNumber,
        number: u64,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let follower = &mut self.followers[at];
        follower.note_answer(context.now);
        let Some(fill) = follower.fill.as_deref_mut().filter(|f| f.learner_start == learner_start)
        else {
            return;
        };
        let number = CopyNumber::decode(number).count;
        if let Some((bytes, took)) = fill.copies.probe_result(number, context.now) {
            context.copy_pace.speeds.note_probe(follower.replica.node, bytes, took);
        }
        if let Some(range) = fill.copies.acknowledge(number) {
            fill.copied.pieces.note(range);
        }
        self.continue_filling(at, durable, context);
    }
}

/// A copy's weight in the window. A long range is only queried at first, and on a disk that must seek a short read
/// takes as long as one of several more blocks.
fn weight(range: BlockRange, copy_blocks: u32) -> u32 {
    range.count.clamp(copy_blocks.div_ceil(SHORT_COPIES_MAX), copy_blocks)
}

/// Splits a range into pieces with data and the full-length holes between them.
fn split(
    range: BlockRange,
    written: &[BlockRange],
    size: u32,
) -> (Vec<BlockRange>, Vec<BlockRange>) {
    let (mut data, mut holes) = (Vec::new(), Vec::new());
    let mut runs = written.iter().peekable();
    for piece in range.pieces(size) {
        while runs.next_if(|run| run.end() <= piece.first).is_some() {}
        if runs.peek().is_some_and(|run| run.overlaps(piece)) {
            data.push(piece);
            continue;
        }
        match holes.last_mut() {
            Some(BlockRange { first, count }) if *first + *count == piece.first => {
                *count += piece.count;
            }
            _ => holes.push(piece),
        }
    }
    (data, holes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    #[test]
    fn a_surveyed_range_is_split_into_pieces_with_data_and_whole_holes() {
        let of = |first, count| BlockRange::new(first, count);
        let (data, holes) = split(of(8, 22), &[of(13, 1), of(15, 6)], 4);
        assert_eq!(data, [of(12, 4), of(16, 4), of(20, 4)]);
        assert_eq!(holes, [of(8, 4), of(24, 6)]);
        assert_eq!(split(of(0, 4_096), &[], 64), (vec![], vec![of(0, 4_096)]));
    }
}
