//! The work of the journal thread: groups of records, and the checkpoint between two periods.
//!
//! A call of [`Committer::step`] writes at most one group. It never blocks on another thread, so that tests can run it
//! step by step; `threads.rs` waits where necessary. If the journal is in memory, callers of the store write small
//! groups inline ([`Committer::try_write_inline`]), which saves two wake-ups, and leave everything else to the thread.
//!
//! Waiting for the apply thread cannot deadlock: a period uses at most three eighths of the ring before it is closed,
//! plus a quarter that may be queued by then, and applying the previous period needs no journal space. After a head
//! start, the next period is throttled to the rate at which the previous one is applied, which turns one long stall
//! into many short ones.
//!
//! A checkpoint writes the replica state to the journal as long as it fits both an eighth of the ring and 4 MiB. A
//! larger state goes to the apply thread, which writes it to separate state files (`state_files.rs`) while journalling
//! continues. If the file system has no space for these files, the state stays in the journal up to a third of the
//! ring, as in earlier releases.

use std::sync::Arc;

use ashlar_env::disk::{DiskFile, IoEngine};
use ashlar_node_core::durable::DurableState;
use ashlar_node_core::record::{JournalSeq, Record};

use super::carry::carried_max;
use super::format::{ENTRY_HEAD, GROUP_HEAD, GroupKind, PAGE, as_u32, as_u64, as_usize};
use super::journal::{GROUP_BYTES, Journal, StagedGroup};
use super::journal_bypass::{QueuedRecord, write_placed};
use super::postpone::{FREED_SLOTS_MAX, HOLE_BYTES, postponed_bytes_max};
use super::shared::{ApplyJob, StoreShared};
use super::{Reporter, StoreEvent, StoreFailure};

/// Most bytes of replica states in one group of a checkpoint.
const CHECKPOINT_PART: usize = 256 << 10;

/// Most bytes of replica states in a checkpoint, however large the journal: all writes wait while they are written.
const SHARE_MAX: u64 = 4 << 20;

/// Number of records without content that closes a period, unless there are so many replicas that a checkpoint costs
/// more than replaying them. A million would fit into a period, and each node start adds some for every replica.
const SMALL_RECORDS_MAX: usize = 1 << 16;

/// How much of a period may be written before the previous one is applied at all, in thousandths.
const HEAD_START: u64 = 400;

/// Result of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CommitStep {
    /// Something was written; there may be more.
    Wrote,
    /// There is nothing to do.
    Idle,
    /// The running checkpoint must be complete before anything else can be written.
    NeedsApply,
}

/// What a period has journalled.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PeriodCounts {
    /// Content that a checkpoint has carried over counts only in a replay, or it would close each period at once.
    content_bytes: u64,
    /// Records without content.
    pub(super) small_records: usize,
}

impl PeriodCounts {
    /// Counts a record that is in the journal together with its content, if it has any.
    pub(super) fn add(&mut self, record: &Record) {
        match record.content() {
            Some(content) => self.content_bytes += as_u64(content.data.len()),
            None => self.small_records += 1,
        }
    }
}

/// Writes and syncs the journal.
#[derive(Debug)]
pub(crate) struct Committer {
    shared: Arc<StoreShared>,
    journal: Journal,
    data: Arc<dyn DiskFile>,
    engine: IoEngine,
    /// The replicas' state after the last written record.
    state: DurableState,
    reporter: Reporter,
    /// Records taken from the queue and not written yet.
    batch: Vec<QueuedRecord>,
    batch_last: JournalSeq,
    /// Whether the large writes of the batch are durable in the data file.
    batch_placed: bool,
    /// Last record written.
    written: JournalSeq,
    /// Where this period begins in the journal.
    period_start: u64,
    pub(super) period: PeriodCounts,
    /// See [`super::StoreOptions::checkpoint_bytes`].
    pub(super) content_limit: u64,
    /// Bytes that the last checkpoint has journalled. A period may take as much content, so that checkpoints never
    /// make up most of the journal.
    checkpoint_cost: u64,
    /// Largest checkpoint that is written to the journal, in bytes.
    pub(super) share: u64,
    /// The same limit while there is no space for the state files.
    pub(super) share_at_need: u64,
    /// Whether the last checkpoint exceeded the limit, so that the state is in the state files.
    outgrown: bool,
    /// Upper bound of the journal space of a checkpoint written now, in bytes.
    checkpoint_bound: u64,
    /// Upper bound of the content carried over after it, in bytes.
    carried_bound: u64,
    /// Most bytes that may be carried over now.
    carried_most: u64,
    /// See [`FREED_SLOTS_MAX`].
    pub(super) freed_slots_max: usize,
    /// The failure that stopped journal writes.
    failure: Option<StoreFailure>,
}

/// Approximate limit of the size of a group, in bytes.
pub(super) const fn group_limit(journal_bytes: u64) -> u64 {
    let share = journal_bytes / 16;
    if share < GROUP_BYTES as u64 { share } else { GROUP_BYTES as u64 }
}

impl Committer {
    /// `data` is a separate descriptor, see [`write_placed`]. `outgrown`: the state is in the state files.
    /// `content_limit` is [`super::StoreOptions::checkpoint_bytes`].
    pub(crate) fn new(
        shared: Arc<StoreShared>,
        journal: Journal,
        (data, engine): (Arc<dyn DiskFile>, IoEngine),
        (state, outgrown): (DurableState, bool),
        content_limit: u64,
        reporter: Reporter,
    ) -> Self {
        // Replayed records count as part of the first period.
        let period_start = journal.cursor().end - journal.used();
        let (share, share_at_need) = ((journal.size() / 8).min(SHARE_MAX), journal.size() / 3);
        let mut committer = Self {
            shared,
            journal,
            data,
            engine,
            state,
            reporter,
            batch: Vec::new(),
            batch_last: JournalSeq(0),
            batch_placed: false,
            written: JournalSeq(0),
            period_start,
            period: PeriodCounts::default(),
            content_limit: content_limit.max(1),
            checkpoint_cost: 0,
            share,
            share_at_need,
            outgrown,
            checkpoint_bound: 0,
            carried_bound: 0,
            carried_most: 0,
            freed_slots_max: FREED_SLOTS_MAX,
            failure: None,
        };
        committer.checkpoint_bound = committer.measure_checkpoint();
        committer.limit_carried(0);
        committer.note_group();
        committer
    }

    /// Journal space of a checkpoint of the current state, in bytes.
    fn measure_checkpoint(&self) -> u64 {
        if self.outgrown {
            return 0;
        }
        // With many replicas, use the estimate instead of measuring each one every time.
        let about = as_u64(self.state.estimated_bytes());
        if about > 2 * self.journal_checkpoint_limit(about) {
            return self.share;
        }
        let bytes = checkpoint_bytes(self.state.encode().map(|replica| replica.len()));
        bytes.min(self.journal_checkpoint_limit(bytes))
    }

    /// Largest checkpoint that is written to the journal, for a state of `bytes`.
    fn journal_checkpoint_limit(&self, bytes: u64) -> u64 {
        let has_space = self.shared.lock().state_space >= bytes;
        if has_space { self.share } else { self.share_at_need }
    }

    /// Adjusts the limit on carried-over content: the larger the state, the lower the limit. It still covers content
    /// accepted earlier, or `carried` just now.
    fn limit_carried(&mut self, carried: u64) {
        let most = carried_max(self.journal.size(), self.checkpoint_bound + as_u64(PAGE));
        let before = std::mem::replace(&mut self.shared.lock().carried_max, most);
        self.carried_most = before.max(most).max(carried);
    }

    /// Writes one group or one checkpoint, if there is anything to write.
    pub(crate) fn step(&mut self) -> Result<CommitStep, StoreFailure> {
        self.release_applied();
        if self.batch.is_empty() {
            if let Some(boundary) = self.boundary() {
                return self.checkpoint(boundary);
            }
            if !self.take() {
                return Ok(CommitStep::Idle);
            }
        }
        self.write_batch()
    }

    /// Non-blocking [`Self::step`]: writes the queue inline if the journal is in memory, the queue is small, and no
    /// checkpoint is due first. Returns `false` if work remains for the journal thread, which must then be woken.
    pub(crate) fn try_write_inline(&mut self) -> Result<bool, StoreFailure> {
        self.release_applied();
        if self.batch.is_empty()
            && self.shared.lock().try_begin_inline()
            && self.boundary().is_none()
            && !self.is_ahead()
            && self.take()
        {
            let is_written = self.write_batch()? == CommitStep::Wrote;
            // The journal thread continues the batch, or starts a due checkpoint. A requested checkpoint may have
            // closed the period after these records.
            let is_due = !is_written || self.boundary().is_some();
            self.shared.lock().step_wanted |= is_due;
        }
        let state = self.shared.lock();
        Ok(state.queue.is_empty() && !state.journal_has_work())
    }

    /// Writes the records that were taken from the queue.
    fn write_batch(&mut self) -> Result<CommitStep, StoreFailure> {
        if self.is_ahead() {
            return Ok(CommitStep::NeedsApply);
        }
        let staged = self.journal.stage_records(&self.batch);
        if !self.has_space(&staged) {
            // The bound assumes that every record stays in the state; most do not.
            self.checkpoint_bound = self.measure_checkpoint();
            if !self.has_space(&staged) {
                if self.is_applying() {
                    return Ok(CommitStep::NeedsApply);
                }
                // The state will not fit the next checkpoint, which therefore needs no journal space for it.
                self.checkpoint_bound = 0;
                if !self.has_space(&staged) {
                    return Err(StoreFailure::JournalTooSmall { bytes: self.space_for(0) });
                }
            }
        }
        if !self.batch_placed {
            // Sync the content before the group that names its place, so that no record survives
            // without its content.
            write_placed(&self.data, &mut self.engine, &self.batch)?;
            self.batch_placed = true;
        }
        self.write_group(&staged)?;
        for QueuedRecord { record, slots, .. } in &self.batch {
            self.state.apply(record);
            if slots.is_empty() {
                self.period.add(record);
            }
            // The state grows by less than four times the fields of a record.
            self.checkpoint_bound += 4 * as_u64(record_fields_len(record));
        }
        let most =
            if self.outgrown { 0 } else { self.journal_checkpoint_limit(self.checkpoint_bound) };
        self.checkpoint_bound = self.checkpoint_bound.min(most);
        self.evict_placed_content();
        self.batch.clear();
        self.batch_placed = false;
        self.written = self.batch_last;
        self.reporter.report(StoreEvent::Durable(self.written));
        Ok(CommitStep::Wrote)
    }

    /// Writes a group without entries when the queue is idle: it proves later that the previous
    /// group was durable. Does nothing if the journal is sealed already, or has no space; then the
    /// checkpoint that makes space serves the same purpose.
    pub(crate) fn seal(&mut self) -> Result<(), StoreFailure> {
        self.release_applied();
        if self.journal.is_sealed() || !self.batch.is_empty() || self.is_ahead() {
            return Ok(());
        }
        let seal = self.journal.stage_records(&[]);
        if self.has_space(&seal) {
            self.write_group(&seal)?;
        }
        Ok(())
    }

    /// Writes a staged group, durably. Never writes again after a failure: two threads may write, and the other one may
    /// get here before it has seen the failure.
    fn write_group(&mut self, staged: &StagedGroup) -> Result<(), StoreFailure> {
        if self.failure.is_none() {
            self.failure = self.journal.write(staged).err().map(StoreFailure::from);
        }
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        self.note_group();
        Ok(())
    }

    /// Publishes the last group to the journal thread, which seals an idle journal.
    fn note_group(&self) {
        let is_sealed = self.journal.is_sealed();
        let mut state = self.shared.lock();
        state.groups += 1;
        let was_sealed = std::mem::replace(&mut state.is_sealed, is_sealed);
        drop(state);
        if was_sealed && !is_sealed {
            self.shared.journal_wake.notify();
        }
    }

    /// Whether journal writes never block on a device.
    pub(crate) fn never_waits(&self) -> bool {
        self.journal.never_waits()
    }

    /// The replicas' state after the last written record.
    #[cfg(test)]
    pub(crate) fn state(&self) -> &DurableState {
        &self.state
    }

    /// Bytes of the journal in use.
    #[cfg(test)]
    pub(crate) fn journalled(&self) -> u64 {
        self.journal.used()
    }

    #[cfg(test)]
    pub(crate) fn cursor(&self) -> super::journal::Cursor {
        self.journal.cursor()
    }

    pub(crate) fn shared(&self) -> &Arc<StoreShared> {
        &self.shared
    }

    /// Drops large content from memory once it is durable in the data file.
    fn evict_placed_content(&self) {
        if self.batch.iter().all(|queued| queued.slots.is_empty()) {
            return;
        }
        let mut state = self.shared.lock();
        for QueuedRecord { record, slots, .. } in self.batch.iter().filter(|q| !q.slots.is_empty())
        {
            if let Some(content) = record.content() {
                state.settle(record.chunk(), content.range, slots);
            }
        }
    }

    /// Frees the journal space of a completed checkpoint.
    fn release_applied(&mut self) {
        if let Some(mark) = self.shared.lock().done.take() {
            self.journal.release(mark.end);
        }
    }

    /// Closes the period if the journal or the memory is filling up, its replay would take long, or a checkpoint was requested.
    /// Returns the end of a closed period once all of its records are written.
    fn boundary(&mut self) -> Option<JournalSeq> {
        let mut state = self.shared.lock();
        let first = usize::from(state.is_applying());
        let filling = self.period_use().into_iter().any(|(used, limit)| used > limit);
        let is_long = self.period.small_records > SMALL_RECORDS_MAX.max(2 * self.state.len());
        let wanted = (state.checkpoint_wanted || is_long) && first == 0;
        if (filling || wanted) && state.periods.len() == first + 1 {
            state.checkpoint_wanted = false;
            state.close_period();
        }
        let end = state.periods.get(first).and_then(|p| p.closed_at)?;
        // Records of a new process are numbered from 1 again, so an empty first period ends at 0.
        (end <= self.written).then_some(end)
    }

    /// The bytes that this period uses in the journal and in memory, each with its limit.
    fn period_use(&self) -> [(u64, u64); 2] {
        [
            (self.journal.cursor().end - self.period_start, self.journal.size() / 8 * 3),
            (self.period.content_bytes, self.content_limit.max(self.checkpoint_cost)),
        ]
    }

    /// Whether this period has filled faster than the previous one is being applied. It may be full only when that is
    /// done, because then all writes wait.
    fn is_ahead(&self) -> bool {
        let state = self.shared.lock();
        if !state.is_applying() {
            return false;
        }
        let allowed = HEAD_START + state.progress * (1000 - HEAD_START) / 1000;
        let [(used, limit), content] = self.period_use();
        // The period begins with the checkpoint, which must not use up the head start.
        let [used, limit] = [used, limit].map(|bytes| bytes.saturating_sub(self.checkpoint_cost));
        [(used, limit), content]
            .into_iter()
            .any(|(used, limit)| used * 1000 / limit.max(1) > allowed)
    }

    /// Takes the next records; `false` if there are none, or all of them can still wait.
    fn take(&mut self) -> bool {
        let limit = self.group_limit();
        let mut state = self.shared.lock();
        // The content plus half as much for overhead.
        self.carried_bound = if state.map.overfull() > 0 { self.carried_most / 2 * 3 } else { 0 };
        if !state.must_write() {
            return false;
        }
        match state.take(limit, &mut self.batch) {
            Some(last) => {
                self.batch_last = last;
                true
            }
            None => false,
        }
    }

    fn group_limit(&self) -> u64 {
        group_limit(self.journal.size())
    }

    fn has_space(&self, staged: &StagedGroup) -> bool {
        let after = self.space_for(self.checkpoint_bound);
        self.journal.fits(staged) && self.journal.free_space_after(staged) >= after
    }

    /// Journal space needed for a checkpoint of this size and the content carried over after it.
    fn space_for(&self, checkpoint: u64) -> u64 {
        // It must fit on either side of the end of the ring. Carried-over content is split into
        // groups, so at most one of them can be in the way there.
        let carried = self.carried_bound + self.carried_bound.min(self.group_limit());
        2 * (checkpoint + as_u64(PAGE)) + carried
    }

    /// Whether a checkpoint is running, or has just freed space.
    fn is_applying(&self) -> bool {
        let state = self.shared.lock();
        state.is_applying() || state.done.is_some()
    }

    /// The state of all replicas as entries of a checkpoint; `None` if it has outgrown the journal.
    fn entries(&self) -> Option<Vec<Vec<u8>>> {
        // Hysteresis: the state returns to the journal only when it is much smaller, because each move rewrites all of
        // it.
        if self.outgrown && as_u64(self.state.estimated_bytes()) > self.share / 2 {
            return None;
        }
        let replicas: Vec<Vec<u8>> = self.state.encode().collect();
        let bytes = checkpoint_bytes(replicas.iter().map(Vec::len));
        let most =
            if self.outgrown { self.share / 2 } else { self.journal_checkpoint_limit(bytes) };
        (bytes <= most && self.space_for(bytes) <= self.journal.free_space()).then_some(replicas)
    }

    /// Writes the state of all replicas, or an empty checkpoint if the state has outgrown the
    /// journal, and passes the period to the apply thread.
    fn checkpoint(&mut self, boundary: JournalSeq) -> Result<CommitStep, StoreFailure> {
        if self.shared.lock().is_applying() {
            return Ok(CommitStep::NeedsApply);
        }
        self.release_applied();
        debug_assert!(boundary <= self.written);
        let mark = self.journal.cursor();
        let inside = self.entries();
        let outgrown = inside.is_none().then(|| self.state.clone());
        let replicas = inside.unwrap_or_default();
        let whole = checkpoint_bytes(replicas.iter().map(Vec::len));
        let parts = cut(&replicas);
        for (part, nth) in parts.iter().zip(0u32..) {
            let kind = GroupKind::Checkpoint { part: nth, parts: as_u32(parts.len()) };
            let staged = self.journal.stage_checkpoint(part, kind);
            if !self.journal.fits(&staged) {
                return Err(StoreFailure::JournalTooSmall { bytes: whole });
            }
            self.write_group(&staged)?;
        }
        let carried = self.write_carried_over(whole)?;
        (self.period_start, self.period) = (mark.end, PeriodCounts::default());
        self.checkpoint_cost = self.journal.cursor().end - mark.end;
        self.outgrown = outgrown.is_some();
        self.checkpoint_bound = if self.outgrown { 0 } else { whole };
        // Reserve space for the state files before the state outgrows the journal.
        let expected = if whole > self.share / 2 { whole } else { 0 };
        self.limit_carried(carried);
        let mut state = self.shared.lock();
        if let Some(oldest) = state.periods.front() {
            let layer = oldest.layer.clone();
            state.job = Some(ApplyJob { layer, mark, outgrown, expected });
        }
        self.shared.apply_wake.notify();
        Ok(CommitStep::Wrote)
    }
}

impl Committer {
    /// Takes from the period that is about to be applied what has to wait for the next one: content without a slot
    /// (`carry.rs`), or else excess holes (`postpone.rs`), if the journal has space for them.
    fn take_carried_over(&self, whole: u64) -> Vec<Record> {
        let mut state = self.shared.lock();
        if state.map.overfull() > 0 {
            return state.carry();
        }
        let bytes = postponed_bytes_max(self.journal.size());
        if self.space_for(whole + bytes + 2 * as_u64(PAGE)) > self.journal.free_space() {
            return Vec::new();
        }
        state.postpone_holes(self.freed_slots_max, as_usize(bytes / HOLE_BYTES))
    }

    /// Writes that again, after the checkpoint of `whole` bytes. Returns the size of its content in bytes.
    fn write_carried_over(&mut self, whole: u64) -> Result<u64, StoreFailure> {
        let records = self.take_carried_over(whole);
        let seq = self.written;
        let again = |record| QueuedRecord { seq, record, slots: Vec::new() };
        let (limit, mut bytes, mut carried) = (self.group_limit() / 2, 0, 0);
        let mut group = Vec::new();
        let mut records = records.into_iter().map(again).peekable();
        while let Some(queued) = records.next() {
            bytes += queued.record.content().map_or(0, |content| as_u64(content.data.len()));
            group.push(queued);
            if bytes >= limit || records.peek().is_none() {
                let staged = self.journal.stage_records(&group);
                if !self.journal.fits(&staged) {
                    return Err(StoreFailure::JournalTooSmall { bytes: whole });
                }
                self.write_group(&staged)?;
                group.clear();
                carried += std::mem::take(&mut bytes);
            }
        }
        // The checkpoint is about to drop their first copy. Damage to this one must not pass for a torn tail.
        let seal = self.journal.stage_records(&[]);
        if !self.journal.is_sealed() && self.journal.fits(&seal) {
            self.write_group(&seal)?;
        }
        Ok(carried)
    }
}

/// Upper bound of the journal space of a checkpoint with replica states of these sizes.
fn checkpoint_bytes(replicas: impl Iterator<Item = usize>) -> u64 {
    let whole: usize = replicas.map(|bytes| bytes + ENTRY_HEAD).sum();
    let groups = whole / CHECKPOINT_PART + 1;
    as_u64(whole + groups * (GROUP_HEAD + PAGE))
}

/// Size of a record's fields; blocks are not part of the state.
fn record_fields_len(record: &Record) -> usize {
    // Writes are by far the most frequent and have a known size; measure anything else.
    if let Some(content) = record.content() {
        return 128 + content.data_blocks() * 4;
    }
    let mut fields = Vec::new();
    record.put_fields(&mut fields);
    fields.len()
}

/// Splits replica states into groups. There is at least one, because an empty checkpoint needs a
/// group too.
fn cut(replicas: &[Vec<u8>]) -> Vec<&[Vec<u8>]> {
    let mut parts = Vec::new();
    let (mut from, mut size) = (0, 0);
    for (at, bytes) in replicas.iter().enumerate() {
        if size > 0 && size + bytes.len() > CHECKPOINT_PART {
            parts.push(replicas.get(from..at).unwrap_or_default());
            (from, size) = (at, 0);
        }
        size += bytes.len();
    }
    parts.push(replicas.get(from..).unwrap_or_default());
    parts
}
