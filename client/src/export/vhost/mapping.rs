//! Maps the files of a front end, and survives their truncation.
//!
//! An access to a page that its file no longer has, or has no space for, raises SIGBUS. Seals would prevent that only
//! for a memfd. So the handler puts private memory in the place of the whole mapping, and marks it as lost. The access
//! then completes, and its caller must discard the result.

use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};
use nix::sys::statfs::{HUGETLBFS_MAGIC, fstatfs};
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize, compiler_fence};
use vm_memory::{FileOffset, MmapRegion};

/// A front end has up to 256 regions, a log, and a table of requests for each of up to 256 queues.
const MAPPINGS_MAX: usize = 1024;

/// Free while `start` is 0. A signal handler can take no lock.
#[derive(Debug)]
struct GuardedRange {
    start: AtomicUsize,
    bytes: AtomicUsize,
    is_lost: AtomicBool,
}

static RANGES: [GuardedRange; MAPPINGS_MAX] = [const {
    GuardedRange {
        start: AtomicUsize::new(0),
        bytes: AtomicUsize::new(0),
        is_lost: AtomicBool::new(false),
    }
}; MAPPINGS_MAX];
/// Spares each access a look at all mappings.
static WAS_ANY_LOST: AtomicBool = AtomicBool::new(false);

#[derive(Debug)]
pub(super) struct GuardedMapping {
    pub(super) region: Arc<MmapRegion>,
    range: &'static GuardedRange,
}

impl GuardedMapping {
    #[allow(unsafe_code, reason = "std has no signal handlers, and unlocks no memory")]
    pub(super) fn new(file: File, offset: u64, bytes: u64) -> io::Result<Self> {
        let found = file.metadata()?;
        if found.is_file() && offset.checked_add(bytes).is_none_or(|end| end > found.len()) {
            return Err(io::Error::other("the shared memory is shorter than its region"));
        }
        // Huge pages are replaced only as a whole.
        let is_huge = fstatfs(&file)?.filesystem_type() == HUGETLBFS_MAGIC;
        let whole = bytes.checked_next_multiple_of(if is_huge { found.blksize() } else { 1 });
        let narrow = |bytes| usize::try_from(bytes).map_err(io::Error::other);
        let (bytes, whole) = (narrow(bytes)?, narrow(whole.unwrap_or(bytes))?);
        let region = MmapRegion::from_file(FileOffset::new(file, offset), bytes);
        let region = Arc::new(region.map_err(io::Error::other)?);
        // The daemon locks its own memory, but must not lock a guest's.
        // SAFETY: the range was just mapped, and unlocking it changes no content.
        unsafe { libc::munlock(region.as_ptr().cast(), bytes) };
        let action =
            SigAction::new(SigHandler::SigAction(on_bus_error), SaFlags::empty(), SigSet::empty());
        // SAFETY: the handler uses only atomics and system calls.
        unsafe { sigaction(Signal::SIGBUS, &action) }?;
        let start = region.as_ptr() as usize;
        let range =
            RANGES.iter().find(|it| it.start.compare_exchange(0, start, SeqCst, SeqCst).is_ok());
        let range = range.ok_or_else(|| io::Error::other("too many regions of shared memory"))?;
        range.bytes.store(whole, SeqCst);
        Ok(Self { region, range })
    }
}

impl Drop for GuardedMapping {
    fn drop(&mut self) {
        self.range.bytes.store(0, SeqCst);
        self.range.is_lost.store(false, SeqCst);
        self.range.start.store(0, SeqCst);
    }
}

/// Whether an earlier access to one of these has failed.
pub(super) fn is_any_lost<'a>(mut mappings: impl Iterator<Item = &'a GuardedMapping>) -> bool {
    compiler_fence(SeqCst);
    WAS_ANY_LOST.load(SeqCst) && mappings.any(|mapping| mapping.range.is_lost.load(SeqCst))
}

#[allow(unsafe_code, reason = "a signal handler")]
extern "C" fn on_bus_error(signal: libc::c_int, info: *mut libc::siginfo_t, _: *mut libc::c_void) {
    // SAFETY: the kernel passes a valid record.
    let address = unsafe { (*info).si_addr() } as usize;
    for range in &RANGES {
        let (start, bytes) = (range.start.load(SeqCst), range.bytes.load(SeqCst));
        // Another thread may have reused the entry between the two loads.
        if address.wrapping_sub(start) >= bytes || range.start.load(SeqCst) != start {
            continue;
        }
        range.is_lost.store(true, SeqCst);
        WAS_ANY_LOST.store(true, SeqCst);
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let flags = libc::MAP_FIXED | libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
        // SAFETY: the interrupted access keeps the mapping alive, and its content may change at any time anyway.
        if unsafe { libc::mmap(start as *mut _, bytes, access, flags, -1, 0) } != libc::MAP_FAILED {
            return;
        }
    }
    // SAFETY: both are allowed in a handler. The process ends as it would without one.
    unsafe {
        libc::signal(signal, libc::SIG_DFL);
        libc::raise(signal);
    }
}
