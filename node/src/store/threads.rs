//! The handle of a running store, and its threads.

use ashlar_types::{BlockRange, ChunkId};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ashlar_env::clock::Clock;
use ashlar_env::disk::{Disk, IoEngine, RealDisk};
use ashlar_env::rng::Rng;
use ashlar_node_core::LogLine;

use crate::log_line::log_line;
use crate::sync::{JoinHandle, Mutex, MutexGuard, PoisonError, spawn_thread};

use super::apply::Applier;
use super::commit::{CommitStep, Committer};
use super::growth::{RETRY_INTERVAL, grow_thread};
use super::open::{self, StoreComponents};
use super::reader::StoreReader;
use super::ring_reader::RingReader;
use super::shared::{ApplyJob, GROUP_DELAY_MAX, ResolvedRead, StoreShared};
use super::table::TableStatus;
use super::{
    Events, NoSpace, NumberedRecord, OpenError, OpenedStore, Owner, ReadDone, ReadRequest,
    Reporter, StoreEvent, StoreFailure, StoreOptions, StoreUsage,
};

/// Pause between two steps of a verification, which limits it to 80 MiB/s.
const VERIFY_PAUSE: Duration = Duration::from_millis(50);

/// Most blocks per call that a caller reads inline from an in-memory store: 128 KiB. Scrubs and copies for learners
/// read twice as much at a time, so they use the read thread.
const INLINE_READ_BLOCKS_MAX: u32 = 32;

/// Idle time after which the journal is sealed. Long compared to the gaps between the writes of a
/// busy client, so that it pays for no second sync, and short compared to the time in which disks
/// decay.
const SEAL_AFTER: Duration = Duration::from_millis(200);

/// A running store. Dropping it writes what is queued, then stops the threads.
#[derive(Debug)]
pub struct Store {
    shared: Arc<StoreShared>,
    /// Used by the journal thread, and by callers that write inline to an in-memory journal.
    committer: Arc<Mutex<Committer>>,
    writes_at_once: bool,
    ring: Option<Arc<RingReader>>,
    disk_timeout: Duration,
    reporter: Reporter,
    threads: Vec<JoinHandle<()>>,
    /// Holds the folder's lock.
    _disk: Arc<dyn Disk>,
}

impl Store {
    /// Opens or creates the store in a folder of the file system.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open_folder(
        folder: &Path,
        options: StoreOptions,
        owner: Owner,
        rng: &mut dyn Rng,
        events: Events,
    ) -> Result<OpenedStore, OpenError> {
        let disk = Arc::new(RealDisk::open(folder)?);
        Self::open(disk, options, owner, rng, events)
    }

    /// Opens or creates the store on `disk`. `rng` provides the id of a new store, and the secret of its journal.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open(
        disk: Arc<dyn Disk>,
        options: StoreOptions,
        owner: Owner,
        rng: &mut dyn Rng,
        events: Events,
    ) -> Result<OpenedStore, OpenError> {
        let reporter = Reporter(events);
        let parts = open::open(&disk, &options, owner, rng, &reporter)?;
        let StoreComponents { shared, committer, applier, reader, state, superblock, new } = parts;
        let writes_at_once = committer.never_waits();
        let committer = Arc::new(Mutex::new(committer));
        let mut store = Self {
            shared: shared.clone(),
            committer: committer.clone(),
            writes_at_once,
            ring: None,
            disk_timeout: options.disk_timeout,
            reporter: reporter.clone(),
            threads: Vec::new(),
            _disk: disk,
        };
        let r = reporter.clone();
        store.start("store-journal", move || journal_thread(&committer, &r))?;
        let r = reporter.clone();
        store.start("store-apply", move || apply_thread(applier, &r))?;
        // Some FUSE file systems report a link count of 0 for every file.
        let counts_links = shared.check_data_file().is_ok();
        let (grower, r) = (shared, reporter.clone());
        store.start("store-grow", move || grow_thread(&grower, &r, counts_links))?;
        store.start("store-read", move || read_thread(reader, &reporter))?;
        let (id, start) = (superblock.store, superblock.start);
        Ok(OpenedStore { store, state, id, start, new })
    }

    fn start(&mut self, name: &str, body: impl FnOnce() + Send + 'static) -> Result<(), OpenError> {
        let thread = spawn_thread(name, body).map_err(|e| OpenError::Thread(e.to_string()))?;
        self.threads.push(thread);
        Ok(())
    }

    /// Appends records, which are numbered from 1 without gaps. They are readable on return, and
    /// durable when [`StoreEvent::Durable`] names them or a later one. Never waits for the disk. The
    /// event may come before the return, see [`Store::writes_at_once`].
    ///
    /// # Errors
    /// [`NoSpace`]: none was accepted, and `records` is unchanged. Otherwise it is empty on return.
    pub fn append(&self, records: &mut Vec<NumberedRecord>) -> Result<(), NoSpace> {
        self.append_as(records, false)
    }

    /// Like [`Store::append`], for records that have waited until new writes no longer get a
    /// position. They may use the space kept in reserve.
    ///
    /// # Errors
    /// See [`Store::append`].
    pub fn append_using_reserve(&self, records: &mut Vec<NumberedRecord>) -> Result<(), NoSpace> {
        self.append_as(records, true)
    }

    /// Whether the journal is in memory, so that [`Store::append`] writes small batches inline. That is faster than
    /// waking the journal thread and being woken by it.
    #[must_use]
    pub fn writes_at_once(&self) -> bool {
        self.writes_at_once
    }

    fn append_as(&self, records: &mut Vec<NumberedRecord>, kept: bool) -> Result<(), NoSpace> {
        if records.is_empty() || !self.shared.append(records, kept)? {
            return Ok(());
        }
        // While the journal thread is writing, it also takes what was just appended.
        if self.writes_at_once
            && let Ok(mut committer) = self.committer.try_lock()
        {
            match committer.try_write_inline() {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(failure) => {
                    drop(committer);
                    fail(&self.shared, &self.reporter, failure);
                    return Ok(());
                }
            }
        }
        self.shared.journal_wake.notify();
        Ok(())
    }

    /// Lets small reads bypass the read thread, if the disk and the host allow it. The caller of [`Store::read`] must
    /// then complete them, and may block on a hung disk.
    pub fn read_through_ring(&mut self, clock: Arc<dyn Clock>) -> Option<Arc<RingReader>> {
        let new =
            || RingReader::new(self.shared.clone(), self.reporter.clone(), clock).map(Arc::new);
        self.ring = self.ring.take().or_else(new);
        self.ring.clone()
    }

    /// Starts reads, which see every record appended before. Returns the results that are available
    /// from memory; the others arrive as [`StoreEvent::Read`].
    #[must_use]
    pub fn read(&self, requests: Vec<ReadRequest>) -> Vec<ReadDone> {
        let mut done = Vec::new();
        let mut waiting = false;
        let (mut at_once, mut for_ring) = (Vec::new(), Vec::new());
        let in_memory = self.shared.data.never_waits();
        let mut blocks_left = if in_memory { INLINE_READ_BLOCKS_MAX } else { 0 };
        let ring = self.ring.as_ref();
        let mut state = self.shared.lock();
        for request in requests {
            match StoreShared::begin_read(&mut state, request) {
                ResolvedRead::Memory(data) => {
                    done.push(ReadDone { ticket: request.ticket, result: Ok(data) });
                }
                ResolvedRead::Disk(job) if request.range.count <= blocks_left => {
                    blocks_left -= request.range.count;
                    at_once.push(job);
                }
                ResolvedRead::Disk(job) => {
                    if let Some((offset, len)) = ring.and(RingReader::single_read_extent(&job)) {
                        for_ring.push((job, offset, len));
                    } else {
                        waiting = true;
                        state.reads.push_back(job);
                    }
                }
            }
        }
        drop(state);
        if waiting {
            self.shared.read_wake.notify();
        }
        if let Some(ring) = ring.filter(|_| !for_ring.is_empty()) {
            ring.begin(for_ring);
        }
        if !at_once.is_empty() {
            let mut reader = StoreReader { shared: self.shared.clone(), engine: IoEngine::Inline };
            done.append(&mut reader.run(at_once));
        }
        done
    }

    /// The first of these ranges that has any data, or else the last. It needs no disk access.
    pub(crate) fn first_with_data(
        &self,
        chunk: ChunkId,
        ranges: &[BlockRange],
    ) -> Option<BlockRange> {
        let state = self.shared.lock();
        ranges.iter().find(|range| state.has_data(chunk, **range)).or(ranges.last()).copied()
    }

    #[cfg(test)]
    pub(super) const fn shared(&self) -> &Arc<StoreShared> {
        &self.shared
    }

    /// Space for data.
    #[must_use]
    pub fn space(&self) -> StoreUsage {
        self.shared.lock().space()
    }

    pub(crate) fn parts_of(&self, chunk: ChunkId) -> super::ChunkParts {
        let state = self.shared.lock();
        let claims = state.periods.iter().flat_map(|period| period.claims.values());
        state.map.parts_of(chunk, claims.map(|claim| claim.part))
    }

    pub(crate) fn take_sizes(&self, anew: bool, most: usize) -> super::ChunkSizes {
        let mut state = self.shared.lock();
        let claims = state.periods.iter().flat_map(|period| period.claims.values());
        let claimed = claims.map(|claim| claim.part).collect();
        state.map.take_sizes(claimed, anew, most)
    }

    /// Frees the space of erased and trimmed data, if there is any. Call it periodically; a busy store does it
    /// automatically.
    pub fn release_space(&self) {
        if self.shared.lock().release_space() {
            self.shared.journal_wake.notify();
        }
    }

    /// Starts a checkpoint if content is in memory. Not if the data file cannot grow, because the checkpoint might find
    /// no space either.
    pub fn release_memory(&self) {
        let mut state = self.shared.lock();
        let has_content = state.periods.back().is_some_and(|p| !p.layer.chunks.is_empty());
        if has_content && !state.growth.failed {
            state.checkpoint_wanted = true;
            self.shared.journal_wake.notify();
        }
    }

    /// Lets the store convert itself to the checksum table, after which no earlier release can open it. It proceeds
    /// with each call of [`Store::release_space`].
    pub fn allow_table(&self) {
        self.shared.lock().allow_table();
    }

    /// Lets the store return the space of free slots to its file system. Earlier releases count on that space.
    pub fn allow_shrinking(&self) {
        self.shared.lock().growth.shrinking.is_allowed = true;
    }

    /// The state of its checksum table.
    #[must_use]
    pub fn table_status(&self) -> TableStatus {
        self.shared.lock().table_status()
    }

    /// The blocks whose checksums it has found lost since the last call.
    pub(crate) fn take_damaged(&self) -> Vec<(ChunkId, BlockRange)> {
        std::mem::take(&mut self.shared.lock().table.lost)
    }

    /// Reserves this many slots for writes that already have a position when the file system fills up.
    pub fn reserve_for_writes(&self, slots: usize) {
        self.shared.lock().map.reserve_for_writes(u32::try_from(slots).unwrap_or(u32::MAX));
    }

    /// Fails the store if its disk hangs. Call it periodically, with the interval.
    pub fn check_disk(&self, passed: Duration) {
        if let Some(what) = self.shared.watchdog.overdue(passed, self.disk_timeout) {
            let seconds = self.disk_timeout.as_secs();
            fail(&self.shared, &self.reporter, StoreFailure::Hung { what, seconds });
        }
    }

    /// Starts to verify the store's metadata (map, superblock) and to repair it. Has no effect if a
    /// verification is running. Blocks are verified by reading them.
    pub fn verify(&self) {
        self.shared.lock().verify_at.get_or_insert(0);
        self.shared.apply_wake.notify();
    }

    /// Journal bytes waiting to be written, to apply back pressure: above a few MiB, more records
    /// only increase memory use and latency.
    #[must_use]
    pub fn queued_bytes(&self) -> u64 {
        self.shared.lock().queue_bytes()
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        // A checkpoint may be waiting for these reads.
        self.ring.iter().for_each(|ring| ring.complete_all());
        self.shared.lock().stopping = true;
        self.shared.journal_wake.notify();
        for thread in self.threads.drain(..) {
            // A panic in the thread has already aborted the process.
            let _ended = thread.join();
        }
    }
}

/// Records the failure, and reports it once.
pub(super) fn fail(shared: &StoreShared, reporter: &Reporter, failure: StoreFailure) {
    let mut state = shared.lock();
    if state.failed.is_some() {
        return;
    }
    log_line!(LogLine::StoreEnds, error = %failure);
    state.failed = Some(failure.clone());
    drop(state);
    shared.journal_wake.notify();
    shared.apply_wake.notify();
    shared.grow_wake.notify();
    reporter.report(StoreEvent::Failed(failure));
}

fn lock(committer: &Mutex<Committer>) -> MutexGuard<'_, Committer> {
    // A panic while the lock is held aborts the process (`env::task`).
    committer.lock().unwrap_or_else(PoisonError::into_inner)
}

fn journal_thread(committer: &Mutex<Committer>, reporter: &Reporter) {
    let shared = lock(committer).shared().clone();
    while shared.lock().failed.is_none() {
        // Callers write only while the lock is free, so it is not held beyond the step.
        let step = shared.watchdog.journal.during(|| lock(committer).step());
        match step {
            Ok(CommitStep::Wrote) => {}
            Ok(CommitStep::Idle) => match idle(committer, &shared) {
                Ok(true) => {}
                Ok(false) => break,
                Err(failure) => fail(&shared, reporter, failure),
            },
            Ok(CommitStep::NeedsApply) if wait_for_apply(&shared) => {}
            Ok(CommitStep::NeedsApply) => break,
            Err(failure) => fail(&shared, reporter, failure),
        }
    }
    // The other threads end after the journal thread, which may otherwise wait for them forever.
    shared.lock().finished = true;
    shared.apply_wake.notify();
    shared.read_wake.notify();
    shared.grow_wake.notify();
}

/// Waits for the running checkpoint to make progress. Returns `false` if the store shuts down while the checkpoint
/// waits for space; records still queued were never reported as durable.
fn wait_for_apply(shared: &StoreShared) -> bool {
    let mut state = shared.lock();
    let seen = state.progress;
    while state.is_applying() && state.failed.is_none() && state.progress == seen {
        if state.stopping && state.lacks_state_space {
            return false;
        }
        state.is_journal_held_up = true;
        state = shared.journal_wake.wait(state);
        state.is_journal_held_up = false;
    }
    true
}

/// Waits for work of the journal thread, and seals the journal if there is none for a while.
/// Returns `false` when the store is shutting down.
fn idle(committer: &Mutex<Committer>, shared: &StoreShared) -> Result<bool, StoreFailure> {
    let mut state = shared.lock();
    while !state.journal_has_work() {
        let groups = state.groups;
        let (after, passed) = match (state.queue.is_empty(), state.is_sealed) {
            (true, true) => (shared.journal_wake.wait(state), false),
            (true, false) => shared.journal_wake.wait_for(state, SEAL_AFTER),
            (false, _) => shared.journal_wake.wait_for(state, GROUP_DELAY_MAX),
        };
        state = after;
        if passed && state.queue.is_empty() {
            // If the group count has changed, callers are writing inline.
            if state.groups == groups {
                drop(state);
                shared.watchdog.journal.during(|| lock(committer).seal())?;
                state = shared.lock();
            }
        } else {
            state.overdue |= passed;
        }
    }
    if std::mem::take(&mut state.step_wanted) {
        return Ok(true);
    }
    if state.stopping && state.queue.is_empty() {
        drop(state);
        lock(committer).seal()?;
        return Ok(false);
    }
    Ok(true)
}

fn apply_thread(mut applier: Applier, reporter: &Reporter) {
    let shared = applier.shared.clone();
    loop {
        let mut state = shared.lock();
        while state.job.is_none() && !state.finished && state.failed.is_none() {
            if state.verify_at.is_none() {
                state = shared.apply_wake.wait(state);
                continue;
            }
            drop(state);
            if let Err(failure) = shared.watchdog.apply.during(|| applier.verify_some()) {
                fail(&shared, reporter, failure);
            }
            state = shared.lock();
            // A job may have arrived meanwhile without a notification, because this thread was not
            // waiting.
            if state.job.is_none() && !state.finished && state.failed.is_none() {
                state = shared.apply_wake.wait_for(state, VERIFY_PAUSE).0;
            }
        }
        if state.failed.is_some() || state.job.is_none() {
            return;
        }
        drop(state);
        let Some(job) = applier.take_job() else { continue };
        let mut state = shared.lock();
        while !Applier::earlier_reads_done(&state) {
            // After a failure the read thread exits, so failed ring reads are not retried.
            if state.failed.is_some() {
                return;
            }
            // Reads in the ring have no thread that waits for them.
            state = shared.watchdog.apply.during(|| shared.apply_wake.wait(state));
        }
        drop(state);
        if let Err(failure) = run_job(&mut applier, &job, reporter) {
            fail(&shared, reporter, failure);
        }
    }
}

/// Runs a checkpoint. If there is no space for the replica state, retries until there is, or until the store stops; the
/// next start then replays from the same position as this one. Meanwhile the store serves reads, and journals the start
/// of the next period.
fn run_job(applier: &mut Applier, job: &ApplyJob, reporter: &Reporter) -> Result<(), StoreFailure> {
    let shared = applier.shared.clone();
    while !shared.watchdog.apply.during(|| applier.run(job))? {
        let mut state = shared.lock();
        if !std::mem::replace(&mut state.lacks_state_space, true) {
            tracing::error!(
                "the file system has no space for the store's replica state; writes are blocked until space is freed"
            );
            let space = state.space();
            drop(state);
            reporter.report(StoreEvent::Space(space));
            shared.journal_wake.notify();
            state = shared.lock();
        }
        if !state.finished && state.failed.is_none() {
            state = shared.apply_wake.wait_for(state, RETRY_INTERVAL).0;
        }
        if state.finished || state.failed.is_some() {
            break;
        }
    }
    Ok(())
}

fn read_thread(mut reader: StoreReader, reporter: &Reporter) {
    let shared = reader.shared.clone();
    loop {
        let mut state = shared.lock();
        while state.reads.is_empty() && !state.finished {
            state = shared.read_wake.wait(state);
        }
        if state.reads.is_empty() {
            return;
        }
        drop(state);
        let jobs = reader.take();
        let done = shared.watchdog.read.during(|| reader.run(jobs));
        reporter.report(StoreEvent::Read(done));
    }
}
