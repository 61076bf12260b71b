//! Buffers in huge pages.
//!
//! Direct I/O from ordinary memory pins every 4 KiB, and gives the disk a segment for each. From a huge page, 1 MiB is
//! one segment.
//!
//! A fault of a huge page may wait for the kernel to compact memory. So a caller gets only what is present, and uses the
//! heap otherwise. A thread then adds pages, returns those that stay unused, and ends with the last one. Where the host
//! grants no huge pages, this is a pool of small ones.
#![allow(unsafe_code, reason = "it hands out parts of one mapping")]

use std::num::NonZeroUsize;
use std::ops::Range;
use std::ptr::NonNull;
use std::sync::{Arc, Condvar, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nix::sys::mman::{MapFlags, MmapAdvise, ProtFlags, madvise, mmap_anonymous};

use super::free_ranges::FreeRanges;
use crate::disk::IO_ALIGN;
use crate::task::spawn_thread;

const PAGE_BYTES: usize = 2 << 20;
/// 64 MiB: what a node with one store keeps until a checkpoint, and its requests in flight.
const PAGES: usize = 32;
/// A page is returned if no buffer was taken from it for this long.
const UNUSED_FOR: Duration = Duration::from_secs(10);

static ARENA: LazyLock<Option<HugeArena>> = LazyLock::new(HugeArena::map);

#[derive(Debug)]
struct HugeArena {
    /// Of a mapping that is never removed.
    address: NonZeroUsize,
    state: Mutex<ArenaPages>,
    missed: Condvar,
}

#[derive(Debug, Default)]
struct ArenaPages {
    free: FreeRanges,
    /// A bit for each page that has memory.
    present: u32,
    /// A bit for each page that has given a buffer lately.
    used: u32,
    has_missed: bool,
    has_thread: bool,
}

const fn bytes_of(page: usize) -> Range<usize> {
    page * PAGE_BYTES..(page + 1) * PAGE_BYTES
}

impl HugeArena {
    fn map() -> Option<Self> {
        let len = NonZeroUsize::new((PAGES + 1) * PAGE_BYTES)?;
        let flags = MapFlags::MAP_PRIVATE | MapFlags::MAP_NORESERVE;
        // SAFETY: the mapping is new, and this advice does not change its content.
        let start = unsafe {
            let access = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
            let start = mmap_anonymous(None, len, access, flags).ok()?;
            madvise(start, len.get(), MmapAdvise::MADV_HUGEPAGE).ok();
            start
        };
        let address = start.expose_provenance().get().next_multiple_of(PAGE_BYTES);
        let address = NonZeroUsize::new(address)?;
        Some(Self { address, state: Mutex::default(), missed: Condvar::new() })
    }

    fn lock(&self) -> MutexGuard<'_, ArenaPages> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn at(&self, offset: usize) -> NonNull<u8> {
        NonNull::with_exposed_provenance(self.address.saturating_add(offset))
    }

    fn take(&'static self, len: usize) -> Option<HugeBuf> {
        let mut state = self.lock();
        if let Some(range) = state.free.take(len) {
            state.used |= 1 << (range.start / PAGE_BYTES) | 1 << ((range.end - 1) / PAGE_BYTES);
            return Some(HugeBuf { loan: Arc::new(ArenaLoan(self, range.clone())), range });
        }
        if state.present != u32::MAX {
            state.has_missed = true;
            state.has_thread =
                state.has_thread || spawn_thread("huge-pages", || self.keep_pages()).is_ok();
            self.missed.notify_one();
        }
        None
    }

    fn keep_pages(&self) {
        loop {
            let waited =
                self.missed.wait_timeout_while(self.lock(), UNUSED_FOR, |it| !it.has_missed);
            let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
            let page = state.present.trailing_ones() as usize;
            if std::mem::take(&mut state.has_missed) && page < PAGES {
                drop(state);
                self.add(page);
            } else if state.present == 0 {
                state.has_thread = false;
                return;
            } else {
                let used = std::mem::take(&mut state.used);
                drop(state);
                self.release_except(used);
            }
            // They have stood in for these pages.
            crate::disk::drop_spare_buffers();
        }
    }

    fn add(&self, page: usize) {
        super::with_huge_pages(|| {
            for offset in bytes_of(page).step_by(IO_ALIGN) {
                // SAFETY: it lies in the mapping, and no buffer has a part of an absent page.
                unsafe { self.at(offset).write_volatile(0) };
            }
        });
        let mut state = self.lock();
        state.present |= 1 << page;
        state.free.add(bytes_of(page));
    }

    fn release_except(&self, kept: u32) {
        for page in (0..PAGES).filter(|page| kept & 1 << page == 0) {
            if self.lock().free.remove(bytes_of(page)) {
                let start = self.at(bytes_of(page).start).cast();
                // SAFETY: no buffer has a part of it, and it is added again only once its bit is cleared.
                unsafe {
                    // An attach daemon locks its memory, which refuses the second advice.
                    if libc::madvise(start.as_ptr(), PAGE_BYTES, libc::MADV_DONTNEED_LOCKED) != 0 {
                        madvise(start, PAGE_BYTES, MmapAdvise::MADV_DONTNEED).ok();
                    }
                }
                self.lock().present &= !(1 << page);
            }
        }
    }
}

pub(super) fn release_free_pages() {
    ARENA.iter().for_each(|arena| arena.release_except(0));
}

/// A range that returns to the arena with the last buffer in it.
#[derive(Debug)]
struct ArenaLoan(&'static HugeArena, Range<usize>);

impl Drop for ArenaLoan {
    fn drop(&mut self) {
        self.0.lock().free.add(self.1.clone());
    }
}

/// A buffer aligned to [`IO_ALIGN`]. It starts with the previous user's content: expose only what has been overwritten.
#[derive(Debug)]
pub struct HugeBuf {
    loan: Arc<ArenaLoan>,
    /// Within the loan. No other buffer overlaps it.
    range: Range<usize>,
}

impl HugeBuf {
    /// `len` bytes, rounded up to a non-zero multiple of [`IO_ALIGN`], if that much is ready. At most 2 MiB.
    #[must_use]
    pub fn take(len: usize) -> Option<Self> {
        ARENA.as_ref().filter(|_| len <= PAGE_BYTES)?.take(len.max(1).next_multiple_of(IO_ALIGN))
    }

    /// Splits off its first `len` bytes, if it has that many.
    pub fn split_to(&mut self, len: usize) -> Option<Self> {
        let range = (len <= self.range.len()).then(|| self.range.start..self.range.start + len)?;
        self.range.start = range.end;
        Some(Self { loan: Arc::clone(&self.loan), range })
    }

    fn bytes(&self) -> NonNull<[u8]> {
        NonNull::slice_from_raw_parts(self.loan.0.at(self.range.start), self.range.len())
    }
}

impl AsRef<[u8]> for HugeBuf {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: the range is mapped, so it is initialised, and only this buffer has it.
        unsafe { self.bytes().as_ref() }
    }
}

impl AsMut<[u8]> for HugeBuf {
    fn as_mut(&mut self) -> &mut [u8] {
        // SAFETY: as above, and the borrow is exclusive.
        unsafe { self.bytes().as_mut() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_grows_to_its_bound_and_returns_only_pages_that_no_buffer_uses() {
        let arena: &HugeArena = Box::leak(Box::new(HugeArena::map().unwrap()));
        assert!(arena.take(1 << 20).is_none(), "a caller has waited for a page");
        let mut buffers = Vec::new();
        while buffers.len() < 2 * PAGES {
            buffers.extend(arena.take(1 << 20));
            std::thread::yield_now();
        }
        assert!(arena.take(IO_ALIGN).is_none());
        buffers.iter_mut().zip(1..).for_each(|(buffer, mark)| buffer.as_mut().fill(mark));
        assert!(buffers[6].split_to(2 << 20).is_none());
        let kept = buffers[6].split_to(IO_ALIGN).unwrap();
        buffers[6].as_mut().fill(0);
        drop(buffers);
        arena.release_except(0);
        assert_eq!(kept.as_ref(), [7; IO_ALIGN]);
        assert!(arena.lock().present.count_ones() < 4);
    }
}
