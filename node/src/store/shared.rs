//! State that the store's threads and callers share, behind one lock that is never held during I/O.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ashlar_env::disk::{Disk, DiskFile};
use ashlar_node_core::durable::DurableState;
use ashlar_node_core::record::{JournalSeq, Record};
use ashlar_types::limit::BLOCK_STATUS_BLOCKS_MAX;
use ashlar_types::{BLOCK_SIZE, BlockData, BlockRange, ChunkId, ReplicaId};
use smallvec::SmallVec;

use super::carry::carried_max;
use super::format::{PAGE, SLOT_BLOCKS, as_u64};
use super::growth::Growth;
use super::journal::{Mark, entry_len};
use super::journal_bypass::{Claims, NewClaim, PLACED_BYTES, QueuedRecord, void_claims};
use super::map::{SlotMap, slots_of};
use super::map_pages::MapPages;
use super::open::LoadedMap;
use super::overlay::{BlockContent, Layer, resolve};
use super::postpone::has_mapped_holes;
use super::reader::ReadJob;
use super::slabs::ContentSlabs;
use super::table::{Conversion, DiskSums, TableFiles, TableIndex};
use super::watchdog::DiskWatchdog;
use super::{NoSpace, NumberedRecord, ReadRequest, StoreFailure};
use crate::sync::{AtomicBool, Condvar, Mutex, MutexGuard, Ordering, PoisonError, sleep};

/// Deferrable records are written once this many bytes of them are queued.
const GROUP_DELAY_BYTES_MAX: u64 = 4 << 20;

/// Longest delay of a deferrable record. Bounded, because messages that depend on it are held back meanwhile; a busy
/// store has batched it with other records by then.
pub(crate) const GROUP_DELAY_MAX: Duration = Duration::from_millis(5);

/// Most bytes, by [`journal_cost`], that a caller writes inline to an in-memory journal: 42 writes of 4 KiB. Larger
/// amounts are copied in parallel with the caller's other work.
const INLINE_WRITE_BYTES_MAX: u64 = 512 << 10;

/// Slots that one turn of [`StoreShared::in_turns`] handles: less than a millisecond of work.
const TURN_SLOTS: usize = if cfg!(test) { 2 } else { 512 };

/// Pause between two turns. The lock is not fair, so a waiting thread needs the time to wake up.
const TURN_PAUSE: Duration = Duration::from_micros(if cfg!(test) { 0 } else { 100 });

/// Shared by all threads of a store.
#[derive(Debug)]
pub(crate) struct StoreShared {
    state: Mutex<LockedState>,
    /// Wakes the journal thread: records, a completed checkpoint, shutdown.
    pub(crate) journal_wake: ThreadWaker,
    /// Wakes the apply thread: a job, the end of the last old read, shutdown.
    pub(crate) apply_wake: ThreadWaker,
    /// Wakes the read thread.
    pub(crate) read_wake: ThreadWaker,
    /// Wakes the growth thread: more slots are needed, or shutdown.
    pub(super) grow_wake: ThreadWaker,
    pub(super) watchdog: DiskWatchdog,
    pub(crate) data: Arc<dyn DiskFile>,
    pub(super) disk: Arc<dyn Disk>,
    /// Until the conversion has ended.
    map_file: Mutex<Option<Arc<dyn DiskFile>>>,
    /// Since the conversion has begun.
    pub(super) table_files: OnceLock<TableFiles>,
    /// Size of the queued records, in worst-case journal bytes, at which the newest layer is
    /// closed.
    queue_limit: u64,
}

/// Wakes a single waiting thread; costs no system call while that thread is busy.
#[derive(Debug, Default)]
pub(crate) struct ThreadWaker {
    condition: Condvar,
    waiting: AtomicBool,
}

impl ThreadWaker {
    /// Waits for [`ThreadWaker::notify`]; may return early.
    pub(crate) fn wait<'s>(
        &self,
        state: MutexGuard<'s, LockedState>,
    ) -> MutexGuard<'s, LockedState> {
        // The flag is set under the lock that also protects the awaited change, so the notifier
        // sees it.
        self.waiting.store(true, Ordering::Relaxed);
        let state = self.condition.wait(state).unwrap_or_else(PoisonError::into_inner);
        self.waiting.store(false, Ordering::Relaxed);
        state
    }

    /// Like [`ThreadWaker::wait`], but with a time-out; returns `true` if it has passed.
    pub(crate) fn wait_for<'s>(
        &self,
        state: MutexGuard<'s, LockedState>,
        time: Duration,
    ) -> (MutexGuard<'s, LockedState>, bool) {
        self.waiting.store(true, Ordering::Relaxed);
        let waited = self.condition.wait_timeout(state, time);
        let (state, outcome) = waited.unwrap_or_else(PoisonError::into_inner);
        self.waiting.store(false, Ordering::Relaxed);
        (state, outcome.timed_out())
    }

    /// Wakes the thread. Call it after changing the state under the lock.
    pub(crate) fn notify(&self) {
        if self.waiting.load(Ordering::Relaxed) {
            self.condition.notify_one();
        }
    }
}

/// A layer, with the number of its last record once it is closed.
#[derive(Debug)]
pub(crate) struct Period {
    pub(crate) layer: Arc<Layer>,
    pub(crate) closed_at: Option<JournalSeq>,
    /// Blocks of the data file that its large writes use.
    pub(crate) claims: Claims,
    /// How many slots it has claimed for parts that had one already. Claims that were undone still count.
    pub(super) overwrite_slots: usize,
    /// Whether its checkpoint may free slots, because data was erased or trimmed.
    pub(crate) frees: bool,
    /// Whether even a busy store should not wait with that: it erases a replica, or has postponed holes (`postpone.rs`).
    pub(crate) frees_soon: bool,
}

impl Period {
    fn new(layer: Layer, claims: Claims) -> Self {
        Self {
            layer: Arc::new(layer),
            closed_at: None,
            claims,
            overwrite_slots: 0,
            frees: false,
            frees_soon: false,
        }
    }
}

/// A checkpoint to be executed: applies the oldest layer.
#[derive(Clone, Debug)]
pub(crate) struct ApplyJob {
    pub(crate) layer: Arc<Layer>,
    /// Replay begins here after the checkpoint.
    pub(crate) mark: Mark,
    /// The state of the replicas there, unless it is in the journal.
    pub(crate) outgrown: Option<DurableState>,
    /// Size of the state, in bytes, for which there should be space outside the journal soon.
    pub(crate) expected: u64,
}

/// See [`StoreShared`].
#[derive(Debug)]
pub(crate) struct LockedState {
    pub(crate) queue: VecDeque<QueuedRecord>,
    /// Worst-case journal size of the queued records, and of the urgent ones.
    queue_bytes: u64,
    urgent_bytes: u64,
    /// Whether deferrable records have reached their deadline.
    pub(crate) overdue: bool,
    /// Number of groups written since the start, and whether the last one seals the journal.
    pub(crate) groups: u64,
    pub(crate) is_sealed: bool,
    /// A caller has left work for the journal thread that the queue does not show.
    pub(crate) step_wanted: bool,
    /// Queued bytes of the newest period.
    newest_bytes: u64,
    pub(crate) last: JournalSeq,
    /// Oldest first; the last one accepts writes.
    pub(crate) periods: VecDeque<Period>,
    pub(super) slabs: ContentSlabs,
    pub(crate) map: SlotMap,
    /// The checksums until the store is converted. Then they are in the table.
    pub(super) pages: Option<MapPages>,
    pub(super) table: TableIndex,
    pub(super) conversion: Conversion,
    pub(super) growth: Growth,
    /// Replicas as of the last appended record. A new incarnation starts empty.
    pub(super) replicas: BTreeMap<ChunkId, ReplicaId>,
    pub(crate) job: Option<ApplyJob>,
    /// Mark of the last completed job, until the journal thread has handled it.
    pub(crate) done: Option<Mark>,
    pub(crate) applying: bool,
    /// Progress of the running checkpoint, in thousandths.
    pub(crate) progress: u64,
    /// The journal thread waits for that progress.
    pub(crate) is_journal_held_up: bool,
    pub(crate) checkpoint_wanted: bool,
    /// The running checkpoint has no space for the replica state.
    pub(crate) lacks_state_space: bool,
    /// Largest state, in bytes, for which there is space outside the journal.
    pub(crate) state_space: u64,
    /// Number of checkpoints completed since the start.
    pub(crate) checkpoints: u64,
    /// Number of the last record at the last attempt to free space.
    pub(super) last_at_reclaim: JournalSeq,
    /// Number of completed checkpoints when the capacity was first exceeded.
    pub(super) reclaim_since: Option<u64>,
    /// Most bytes that may be carried over, see `carry.rs`.
    pub(super) carried_max: u64,
    /// The next slot whose page is to be verified, while a verification is running.
    pub(crate) verify_at: Option<u32>,
    pub(crate) failed: Option<StoreFailure>,
    /// The handle was dropped: write what is queued, then stop.
    pub(crate) stopping: bool,
    /// The journal thread has ended.
    pub(crate) finished: bool,
    pub(crate) reads: VecDeque<ReadJob>,
    /// Number of disk reads in progress, by parity of the checkpoint that has to wait for them.
    pub(crate) reading: [usize; 2],
    pub(crate) parity: usize,
}

/// Worst-case size of a record in the journal: alone in a group. The exception is the short records that arrive by the
/// ten thousand when a starting node opens a term for each chunk. They are queued together and share groups, so each
/// takes at most twice its own size, including padding. If they were counted as alone, every thousand would close a
/// period and force a checkpoint.
fn journal_cost(record: &Record, slots: &[u32]) -> u64 {
    let len = entry_len(record, slots);
    let is_short = match record {
        Record::FollowTerm { .. } | Record::Committed { .. } | Record::HistoryTable { .. } => true,
        Record::OpenTerm { overwrite, .. } => overwrite.is_empty(),
        _longer => false,
    };
    as_u64(if is_short { 2 * len } else { PAGE + len.next_multiple_of(PAGE) })
}

impl StoreShared {
    pub(crate) fn new(
        (disk, data): (Arc<dyn Disk>, Arc<dyn DiskFile>),
        LoadedMap { map, pages, table, table_files }: LoadedMap,
        replicas: BTreeMap<ChunkId, ReplicaId>,
        (layer, claims): (Layer, Claims),
        journal_bytes: u64,
    ) -> Self {
        let mut period = Period::new(layer, claims);
        // It is not known any more whether replayed records erased or trimmed anything.
        period.frees = !period.layer.chunks.is_empty();
        period.frees_soon = has_mapped_holes(&period.layer, &map);
        let (map_file, pages) = pages.unzip();
        let state = LockedState {
            queue: VecDeque::new(),
            queue_bytes: 0,
            urgent_bytes: 0,
            overdue: false,
            groups: 0,
            is_sealed: false,
            step_wanted: false,
            newest_bytes: 0,
            last: JournalSeq(0),
            periods: VecDeque::from([period]),
            slabs: ContentSlabs::default(),
            map,
            conversion: if pages.is_some() { Conversion::Forbidden } else { Conversion::Done },
            pages,
            table,
            growth: Growth::default(),
            replicas,
            job: None,
            done: None,
            applying: false,
            progress: 0,
            is_journal_held_up: false,
            checkpoint_wanted: false,
            lacks_state_space: false,
            state_space: 0,
            checkpoints: 0,
            last_at_reclaim: JournalSeq(0),
            reclaim_since: None,
            carried_max: carried_max(journal_bytes, 0),
            verify_at: None,
            failed: None,
            stopping: false,
            finished: false,
            reads: VecDeque::new(),
            reading: [0; 2],
            parity: 0,
        };
        Self {
            state: Mutex::new(state),
            journal_wake: ThreadWaker::default(),
            apply_wake: ThreadWaker::default(),
            read_wake: ThreadWaker::default(),
            grow_wake: ThreadWaker::default(),
            watchdog: DiskWatchdog::default(),
            data,
            disk,
            map_file: Mutex::new(map_file),
            table_files: table_files.map_or_else(OnceLock::new, OnceLock::from),
            queue_limit: journal_bytes / 4,
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, LockedState> {
        // A panic while the lock is held aborts the process (`env::task`).
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn map_file(&self) -> MutexGuard<'_, Option<Arc<dyn DiskFile>>> {
        self.map_file.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The file of the checksum table, for a read that needs it.
    pub(super) fn table_file(&self) -> &Arc<dyn DiskFile> {
        let Some(files) = self.table_files.get() else { unreachable!("the store has no table") };
        &files.table
    }

    /// Does work that grows with the store, without keeping the lock from callers for long. `turn` handles up to so many
    /// slots, and returns whether it is done.
    pub(super) fn in_turns(&self, mut turn: impl FnMut(&mut LockedState, usize) -> bool) {
        while !turn(&mut self.lock(), TURN_SLOTS) {
            sleep(TURN_PAUSE);
        }
    }

    /// Appends records, all or none. They are readable at once and durable later. `kept`: they may use the reserve.
    /// Returns whether the caller must write the journal or wake its thread.
    pub(crate) fn append(
        &self,
        records: &mut Vec<NumberedRecord>,
        kept: bool,
    ) -> Result<bool, NoSpace> {
        let mut state = self.lock();
        let state = &mut *state;
        if state.failed.is_some() {
            // The failure has been reported; later records are ignored.
            records.clear();
            return Ok(false);
        }
        let used = state.map.used();
        let (mut places, made) = self.place(state, records);
        if let Err(full) = self.reserve(state, records, (&places, &made), kept) {
            state.unclaim(made, used);
            if state.release_space() {
                self.journal_wake.notify();
            }
            return Err(full);
        }
        let was_empty = state.queue.is_empty();
        let mut urgent = false;
        for ((seq, mut record), slots) in records.drain(..).zip(places.drain(..)) {
            if let Record::Write { data, .. } | Record::Fill { data, .. } = &mut record
                && slots.is_empty()
            {
                state.slabs.adopt(&mut data.data);
            }
            state.note(&record, &slots);
            let cost = journal_cost(&record, &slots);
            let may_wait = record.may_wait();
            urgent |= !may_wait;
            state.queue_bytes += cost;
            state.newest_bytes += cost;
            if !may_wait {
                state.urgent_bytes += cost;
            }
            state.last = seq;
            state.queue.push_back(QueuedRecord { seq, record, slots });
            // Claims belong to the newest period, so it must stay open until their records are in
            // it.
            if state.newest_bytes > self.queue_limit && made.is_empty() {
                state.close_period();
            }
        }
        if state.newest_bytes > self.queue_limit || state.is_claim_limit_reached() {
            state.close_period();
        }
        self.grow_ahead(state);
        // The first deferrable record starts the journal thread's timer.
        Ok(urgent || was_empty || state.queue_bytes > GROUP_DELAY_BYTES_MAX)
    }

    /// Claims blocks for the large ones among records that are appended together.
    fn place(
        &self,
        state: &mut LockedState,
        records: &[NumberedRecord],
    ) -> (Vec<Vec<u32>>, Vec<NewClaim>) {
        let (used, mut made) = (state.map.used(), Vec::new());
        // A batch that adopts or erases a replica changes the ownership of slots, so claim nothing
        // for it.
        let replaces = |(_, record): &NumberedRecord| {
            matches!(record, Record::Adopt { .. } | Record::Erase { .. })
        };
        if records.iter().any(replaces) {
            return (vec![Vec::new(); records.len()], made);
        }
        let mut cost = 0;
        let mut places = Vec::with_capacity(records.len());
        for (_, record) in records {
            let slots = state.place(record, &mut made).unwrap_or_default();
            cost += journal_cost(record, &slots);
            places.push(slots);
        }
        // A period with claims stays open until its last record, so the batch must not make it much
        // longer than others.
        if !made.is_empty() && cost > self.queue_limit / 4 {
            state.unclaim(std::mem::take(&mut made), used);
            places.iter_mut().for_each(Vec::clear);
        }
        (places, made)
    }

    /// Resolves a read: its content, if all of it is in memory, or otherwise a job for the disk.
    pub(crate) fn begin_read(state: &mut LockedState, request: ReadRequest) -> ResolvedRead {
        let mut pieces = ReadSections::new();
        if request.status_only {
            // A long status query ends at the first data, because others are waiting for the lock.
            for range in request.range.pieces(BLOCK_STATUS_BLOCKS_MAX) {
                let known = pieces.len();
                state.locate(request.chunk, range, &mut pieces);
                if pieces.iter().skip(known).any(|(_, piece)| !piece.is_hole()) {
                    break;
                }
            }
            return ResolvedRead::Memory(super::reader::block_status(request.range, &pieces));
        }
        state.locate(request.chunk, request.range, &mut pieces);
        if pieces.iter().any(|(_, piece)| matches!(piece, ReadSection::Disk { .. })) {
            return ResolvedRead::Disk(state.begin_job(request, pieces));
        }
        ResolvedRead::Memory(super::reader::assemble(request.range, &pieces))
    }
}

/// Result of [`StoreShared::begin_read`].
#[derive(Debug)]
pub(crate) enum ResolvedRead {
    Memory(BlockData),
    Disk(ReadJob),
}

/// A section of a read.
#[derive(Debug)]
pub(crate) enum ReadSection {
    /// The content is in memory.
    Memory(BlockContent),
    /// The content is at `offset` of the data file; one checksum per block. Those of mapped blocks are looked up
    /// only for a job: a status query needs none.
    Disk { offset: u64, sums: Option<DiskSums> },
}

/// The sections of a read, in order. Most reads have one.
pub(crate) type ReadSections = SmallVec<(BlockRange, ReadSection), 1>;

impl ReadSection {
    pub(super) const fn is_hole(&self) -> bool {
        matches!(self, Self::Memory(BlockContent::Hole))
    }

    /// Mapped blocks of a slot, from `first` on.
    pub(super) fn on_disk(slot: u32, first: u32) -> Self {
        let block = u64::from(slot) * u64::from(SLOT_BLOCKS) + u64::from(first);
        Self::Disk { offset: block * as_u64(BLOCK_SIZE), sums: None }
    }

    /// Where to read the content of a layer.
    fn of(content: BlockContent) -> Self {
        match content {
            BlockContent::Placed { sums, bytes: Some(bytes), .. } => {
                Self::Memory(BlockContent::Data { sums, bytes })
            }
            BlockContent::Placed { sums, at, bytes: None } => {
                Self::Disk { offset: at * as_u64(BLOCK_SIZE), sums: Some(DiskSums::Known(sums)) }
            }
            content @ (BlockContent::Hole | BlockContent::Data { .. }) => Self::Memory(content),
        }
    }
}

impl LockedState {
    /// Where to read the content of a range.
    fn locate(&self, chunk: ChunkId, range: BlockRange, pieces: &mut ReadSections) {
        let layers = self.periods.iter().rev().map(|p| &*p.layer);
        resolve(layers, chunk, range, &mut |range, content| match content {
            Some(content) => pieces.push((range, ReadSection::of(content))),
            None => self.locate_on_disk(chunk, range, pieces),
        });
    }

    /// Whether any block of a range has data.
    pub(super) fn has_data(&self, chunk: ChunkId, range: BlockRange) -> bool {
        let mut pieces = ReadSections::new();
        self.locate(chunk, range, &mut pieces);
        pieces.iter().any(|(_, piece)| !piece.is_hole())
    }

    /// Worst-case journal size of all queued records.
    pub(crate) fn queue_bytes(&self) -> u64 {
        self.queue_bytes
    }

    /// Whether a checkpoint is running, or is about to.
    pub(crate) fn is_applying(&self) -> bool {
        self.applying || self.job.is_some()
    }

    /// Whether the journal thread must write now.
    pub(crate) fn must_write(&self) -> bool {
        self.urgent_bytes > 0
            || (!self.queue.is_empty()
                && (self.stopping || self.queue_bytes > GROUP_DELAY_BYTES_MAX))
            || (!self.queue.is_empty() && (self.overdue || self.periods.len() > 1))
    }

    /// Whether a caller may write the whole queue inline to an in-memory journal: it is small, and goes only to the
    /// journal. Deferrable records are included, because deferring them would wake the journal thread.
    pub(crate) fn try_begin_inline(&mut self) -> bool {
        let begins = self.failed.is_none()
            && !self.queue.is_empty()
            && self.queue_bytes <= INLINE_WRITE_BYTES_MAX
            && self.queue.iter().all(|queued| queued.slots.is_empty());
        self.overdue |= begins;
        begins
    }

    /// Whether there is any work for the journal thread.
    pub(crate) fn journal_has_work(&self) -> bool {
        let may_checkpoint = self.checkpoint_wanted && !self.is_applying();
        self.must_write()
            || self.step_wanted
            || may_checkpoint
            || self.done.is_some()
            || self.stopping
            || self.failed.is_some()
    }

    /// Makes a record visible to reads.
    pub(crate) fn note(&mut self, record: &Record, slots: &[u32]) {
        let frees = self.periods.back().is_some_and(|newest| newest.frees) || self.may_free(record);
        let erases = matches!(record, Record::Erase { .. }) && self.may_free(record);
        let Some(newest) = self.periods.back_mut() else { return };
        newest.frees = frees;
        newest.frees_soon |= erases;
        let clears = matches!(record, Record::Adopt { .. } | Record::Erase { .. });
        note_record(Arc::make_mut(&mut newest.layer), &mut self.replicas, record, slots);
        if clears && newest.layer.is_cleared(record.chunk()) {
            self.periods.iter_mut().for_each(|p| void_claims(&mut p.claims, record.chunk()));
        }
    }

    /// Drops large content from memory, which is now durable in the data file.
    pub(crate) fn settle(&mut self, chunk: ChunkId, range: BlockRange, slots: &[u32]) {
        for period in &mut self.periods {
            // A layer that is being applied needs no change: all its content is durable.
            if let Some(layer) = Arc::get_mut(&mut period.layer) {
                layer.settle(chunk, range, slots);
            }
        }
    }

    /// Closes the newest period after the last appended record, and starts a new one.
    pub(crate) fn close_period(&mut self) {
        if let Some(newest) = self.periods.back_mut() {
            newest.closed_at = Some(self.last);
        }
        self.periods.push_back(Period::new(Layer::default(), Claims::new()));
        self.newest_bytes = 0;
    }

    /// Takes records for one group: up to `limit` bytes, and not beyond the end of a period.
    pub(crate) fn take(&mut self, limit: u64, out: &mut Vec<QueuedRecord>) -> Option<JournalSeq> {
        // The oldest period that is not being applied yet.
        let first = usize::from(self.is_applying());
        let boundary = self.periods.get(first).and_then(|p| p.closed_at);
        self.overdue = false;
        // The newest period begins after the end of the previous one.
        let newest_after = self.periods.iter().rev().nth(1).and_then(|p| p.closed_at);
        let (mut taken, mut placed) = (0, 0);
        let mut last = None;
        while let Some(queued) = self.queue.front() {
            if boundary.is_some_and(|end| queued.seq > end) {
                break;
            }
            let cost = journal_cost(&queued.record, &queued.slots);
            let size = as_u64(entry_len(&queued.record, &queued.slots));
            placed += queued.placed_bytes();
            if last.is_some() && (taken + size > limit || placed > PLACED_BYTES) {
                break;
            }
            taken += size;
            self.queue_bytes -= cost;
            if !queued.record.may_wait() {
                self.urgent_bytes -= cost;
            }
            if Some(queued.seq) > newest_after {
                self.newest_bytes = self.newest_bytes.saturating_sub(cost);
            }
            last = Some(queued.seq);
            out.extend(self.queue.pop_front());
        }
        last
    }

    /// Adds the sections of `range` that are in the data file, and the holes between them.
    fn locate_on_disk(&self, chunk: ChunkId, range: BlockRange, out: &mut ReadSections) {
        for (index, part) in slots_of(range) {
            let mapped = self.map.get(chunk, index);
            let holder = |block| mapped.iter().position(|m| m.present.has(block));
            let mut first = part.first;
            while first < part.end() {
                let held_by = holder(first);
                // A status query may cover millions of parts without a slot.
                let mut rest = (first + 1..part.end()).take_while(|_| !mapped.is_empty());
                let end = rest.find(|block| holder(*block) != held_by).unwrap_or(part.end());
                let run = BlockRange::new(first, end - first);
                let piece = match held_by.and_then(|nth| mapped.get(nth)) {
                    Some(mapped) => ReadSection::on_disk(mapped.slot, first),
                    None => ReadSection::Memory(BlockContent::Hole),
                };
                out.push((BlockRange::new(index * SLOT_BLOCKS + first, run.count), piece));
                first = end;
            }
        }
    }

    /// Parts for which the layers in memory will need slots.
    pub(crate) fn reservations(&self) -> BTreeSet<(ChunkId, u32)> {
        self.without_slot(self.periods.len()).into_keys().collect()
    }
}

/// Applies one record to a layer: content, erasure, or a new incarnation.
pub(crate) fn note_record(
    layer: &mut Layer,
    replicas: &mut BTreeMap<ChunkId, ReplicaId>,
    record: &Record,
    slots: &[u32],
) {
    match record {
        Record::Write { chunk, data, .. } | Record::Fill { chunk, data } if slots.is_empty() => {
            layer.write(*chunk, data);
        }
        Record::Write { chunk, data, .. } | Record::Fill { chunk, data } => {
            layer.place(*chunk, data, slots);
        }
        Record::Adopt { replica, config } => {
            if replicas.insert(config.chunk, *replica) != Some(*replica) {
                layer.clear(config.chunk);
            }
        }
        Record::Erase { chunk } => {
            replicas.remove(chunk);
            layer.clear(*chunk);
        }
        Record::FollowTerm { .. }
        | Record::TakeOver { .. }
        | Record::OpenTerm { .. }
        | Record::OpenFill { .. }
        | Record::Filling { .. }
        | Record::HistoryTable { .. }
        | Record::Committed { .. }
        | Record::ProposePromotion { .. }
        | Record::Refuse { .. }
        | Record::Resume { .. }
        | Record::Suspect { .. } => {}
    }
}
