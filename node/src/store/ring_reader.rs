//! Small reads that the store's caller submits and completes itself, over io_uring.
//!
//! Going through the read thread costs two wake-ups, which take longer than a fast disk, and a read that arrives during
//! a batch waits for the whole batch. Large reads still use the read thread, because verifying them would stall the
//! caller. So does the retry of a failed read, which yields the error.
//!
//! The kernel blocks the caller while the disk's queue is full. After such a stall, the read thread handles all reads
//! for a while.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ashlar_env::clock::Clock;
use ashlar_env::disk::{IoBuf, IoOp, ReadRing};
use ashlar_types::{BLOCK_SIZE, Time};

use super::format::as_u32;
use super::reader::{ReadJob, finish, note_ended};
use super::shared::{ReadSection, StoreShared};
use super::{Reporter, StoreEvent};
use crate::sync::{Mutex, MutexGuard, PoisonError};

/// Largest read through the ring, in blocks: 128 KiB.
const BLOCKS_MAX: u32 = 32;

/// Submitting takes a few microseconds per read. A submission that takes this long was blocked.
const SUBMIT_STALL_THRESHOLD: Duration = Duration::from_millis(10);

/// How long the ring is bypassed after a stall.
const REST: Duration = Duration::from_secs(5);

/// Performs small reads over io_uring. Call [`RingReader::complete`] whenever its descriptor is readable.
#[derive(Debug)]
pub struct RingReader {
    ring: Mutex<ReadRing<ReadJob>>,
    /// A duplicate of the ring's descriptor, which can be borrowed without the lock.
    descriptor: OwnedFd,
    clock: Arc<dyn Clock>,
    /// Until when the ring is bypassed, in nanoseconds of the clock.
    rests_until: AtomicU64,
    shared: Arc<StoreShared>,
    reporter: Reporter,
}

impl RingReader {
    /// `None` if the data file is in memory or in the page cache, or if the host refuses io_uring.
    pub(super) fn new(
        shared: Arc<StoreShared>,
        reporter: Reporter,
        clock: Arc<dyn Clock>,
    ) -> Option<Self> {
        let ring = ReadRing::new(shared.data.fd().filter(|_| shared.data.is_direct())?);
        let refused = |error: &_| tracing::info!(%error, "no io_uring for small reads; they use the read thread");
        let ring = ring.inspect_err(refused).ok()?;
        let descriptor = ring.as_fd().try_clone_to_owned().inspect_err(refused).ok()?;
        let rests_until = AtomicU64::new(0);
        Some(Self { ring: Mutex::new(ring), descriptor, clock, rests_until, shared, reporter })
    }

    /// Offset and length of a job's disk read, if it is a single small one.
    pub(super) fn single_read_extent(job: &ReadJob) -> Option<(u64, u32)> {
        let mut places = job.pieces.iter().filter_map(|(range, piece)| match piece {
            ReadSection::Disk { offset, .. } => Some((*offset, range.count * as_u32(BLOCK_SIZE))),
            ReadSection::Memory(_) => None,
        });
        let is_small = job.request.range.count <= BLOCKS_MAX;
        is_small.then(|| places.next().filter(|_| places.next().is_none())).flatten()
    }

    /// Submits jobs, each with its offset and length. Those that do not fit the ring go to the read thread.
    pub(super) fn begin(&self, jobs: Vec<(ReadJob, u64, u32)>) {
        let now = || Time::from_nanos(self.clock.now_nanos());
        let (began, mut jobs) = (now(), jobs.into_iter());
        if began.as_nanos() >= self.rests_until.load(Ordering::Relaxed) {
            self.ring().begin(&mut jobs, |job| {
                let (page, _) = job.pages.first()?;
                Some((self.shared.table_file().fd()?, page.offset))
            });
            let ended = now();
            if ended.since(began) >= SUBMIT_STALL_THRESHOLD {
                self.rests_until.store((ended + REST).as_nanos(), Ordering::Relaxed);
            }
        }
        if jobs.len() > 0 {
            self.pass_to_thread(jobs.map(|(job, ..)| job));
        }
    }

    /// Verifies completed reads, and reports them as [`StoreEvent::Read`].
    pub fn complete(&self) {
        let ended = self.ring().take();
        let (mut jobs, mut done) = (Vec::new(), Vec::new());
        for (mut job, content) in ended {
            let Some((content, page)) = content else {
                self.pass_to_thread([job]);
                continue;
            };
            let op = |buf| IoOp::new(self.shared.data.clone(), 0, IoBuf::Read(buf));
            done.push(finish(&mut job, &mut page.into_iter().chain([content]).map(op)));
            jobs.push(job);
        }
        if !jobs.is_empty() {
            note_ended(&self.shared, &mut jobs);
            self.reporter.report(StoreEvent::Read(done));
        }
    }

    /// See [`ReadRing::ends_soon`].
    pub(crate) fn ends_soon(&self) -> bool {
        self.ring().ends_soon()
    }

    /// Blocks until all reads are complete.
    pub(super) fn complete_all(&self) {
        while self.ring().wait() {
            self.complete();
        }
    }

    fn pass_to_thread(&self, jobs: impl IntoIterator<Item = ReadJob>) {
        self.shared.lock().reads.extend(jobs);
        self.shared.read_wake.notify();
    }

    fn ring(&self) -> MutexGuard<'_, ReadRing<ReadJob>> {
        // A panic while the lock is held aborts the process (`env::task`).
        self.ring.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl AsFd for RingReader {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.descriptor.as_fd()
    }
}
