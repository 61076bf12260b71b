//! Small reads that the store's caller begins and completes itself, over io_uring.
//!
//! The way through the read thread costs two wake-ups, which take longer than a fast disk does, and a read that comes
//! while that thread runs a batch waits for all of it. Large reads stay there, because to verify them would hold the
//! caller up. So does the second attempt of a read that has failed: that thread says why.
//!
//! The kernel holds the caller up while the queue of the disk is full. Once it has, the read thread does all for a while.

use std::os::fd::{AsFd, AsRawFd, RawFd};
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
use crate::seam::{Mutex, MutexGuard, PoisonError};

/// Most blocks of such a read: 128 KiB.
const BLOCKS_MAX: u32 = 32;

/// To begin reads takes some microseconds each. A caller that needed this long was held up.
const HELD_UP: Duration = Duration::from_millis(10);

/// For how long the ring gets no new reads then.
const REST: Duration = Duration::from_secs(5);

/// See the module. Whenever its descriptor is readable, [`RingReader::complete`] has to be called.
#[derive(Debug)]
pub struct RingReader {
    ring: Mutex<ReadRing<ReadJob>>,
    descriptor: RawFd,
    clock: Arc<dyn Clock>,
    /// In nanoseconds of the clock.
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
        let (descriptor, rests_until) = (ring.as_fd().as_raw_fd(), AtomicU64::new(0));
        Some(Self { ring: Mutex::new(ring), descriptor, clock, rests_until, shared, reporter })
    }

    /// Offset and length of what a job needs from the disk, if that is one small piece.
    pub(super) fn place_of(job: &ReadJob) -> Option<(u64, u32)> {
        let mut places = job.pieces.iter().filter_map(|(range, piece)| match piece {
            ReadSection::Disk { offset, .. } => Some((*offset, range.count * as_u32(BLOCK_SIZE))),
            ReadSection::Memory(_) => None,
        });
        let is_small = job.request.range.count <= BLOCKS_MAX;
        is_small.then(|| places.next().filter(|_| places.next().is_none())).flatten()
    }

    /// Begins jobs, each with its place. The read thread gets those for which the ring has no room.
    pub(super) fn begin(&self, jobs: Vec<(ReadJob, u64, u32)>) {
        let now = || Time::from_nanos(self.clock.now_nanos());
        let (began, mut jobs) = (now(), jobs.into_iter());
        if began.as_nanos() >= self.rests_until.load(Ordering::Relaxed) {
            self.ring().begin(&mut jobs);
            let ended = now();
            if ended.since(began) >= HELD_UP {
                self.rests_until.store((ended + REST).as_nanos(), Ordering::Relaxed);
            }
        }
        if jobs.len() > 0 {
            self.pass_to_thread(jobs.map(|(job, ..)| job));
        }
    }

    /// Verifies the reads that have ended, and reports them as [`StoreEvent::Read`].
    pub fn complete(&self) {
        let ended = self.ring().take();
        let (mut jobs, mut done) = (Vec::new(), Vec::new());
        for (mut job, content) in ended {
            let Some(content) = content else {
                self.pass_to_thread([job]);
                continue;
            };
            let read = IoOp::new(self.shared.data.clone(), 0, IoBuf::Read(content));
            done.push(finish(&mut job, &mut std::iter::once(read)));
            jobs.push(job);
        }
        if !jobs.is_empty() {
            note_ended(&self.shared, &jobs);
            self.reporter.report(StoreEvent::Read(done));
        }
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

impl AsRawFd for RingReader {
    fn as_raw_fd(&self) -> RawFd {
        self.descriptor
    }
}
