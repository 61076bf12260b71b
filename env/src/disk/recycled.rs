//! A pool of large buffers, and of single pages. Large ones come from huge pages first (`memory/arena.rs`).
//!
//! The C library returns large blocks to the kernel when they are freed. The next allocation then takes a page fault
//! for every 4 KiB, which costs more than all processing of its content. A new page, which each small read needs, must be
//! zeroed together with its padding.

use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::{AlignedBuf, IO_ALIGN};
use crate::memory::HugeBuf;

/// Smaller buffers are not pooled, except for single pages: the C library reuses them itself.
const BYTES_MIN: usize = 64 << 10;

/// Most bytes that a process keeps in unused buffers.
const SPARE_BYTES_MAX: usize = 8 << 20;

/// Most unused pages that a process keeps: enough for one batch of a checkpoint.
const SPARE_PAGES_MAX: usize = 256;

static SPARE: Mutex<Spare> = Mutex::new(Spare { buffers: VecDeque::new(), bytes: 0 });
static SPARE_PAGES: Mutex<Vec<AlignedBuf>> = Mutex::new(Vec::new());

fn lock<T>(pool: &Mutex<T>) -> MutexGuard<'_, T> {
    // Plain data, consistent after each statement.
    pool.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn drop_spare_buffers() {
    let _freed_outside_the_lock = std::mem::take(&mut *lock(&SPARE));
}

/// Unused buffers, oldest first.
#[derive(Debug, Default)]
struct Spare {
    buffers: VecDeque<AlignedBuf>,
    bytes: usize,
}

impl Spare {
    /// Takes the newest buffer (most likely still cached) of this length or up to a quarter more. Content may occupy it
    /// until a checkpoint, so any excess is wasted for a long time.
    fn take(&mut self, len: usize) -> Option<AlignedBuf> {
        let at = self
            .buffers
            .iter()
            .rposition(|buffer| (len..=len + len / 4).contains(&buffer.len()))?;
        self.buffers.remove(at).inspect(|buffer| self.bytes -= buffer.len())
    }

    /// Adds a buffer to the pool. Returns the oldest ones if the pool is over its limit.
    fn keep(&mut self, buffer: AlignedBuf) -> Vec<AlignedBuf> {
        self.bytes += buffer.len();
        self.buffers.push_back(buffer);
        let mut surplus = Vec::new();
        while let Some(oldest) = self.buffers.pop_front_if(|_| self.bytes > SPARE_BYTES_MAX) {
            self.bytes -= oldest.len();
            surplus.push(oldest);
        }
        surplus
    }
}

/// An aligned buffer that returns to the pool when dropped. It starts with the previous user's content, which may
/// belong to another volume: expose only what has been overwritten.
#[derive(Debug)]
pub struct RecycledBuf {
    /// Taken when it is dropped.
    memory: Option<BufferMemory>,
    /// Bytes of it that are used.
    len: usize,
}

#[derive(Debug)]
enum BufferMemory {
    Huge(HugeBuf),
    Heap(AlignedBuf),
}

impl RecycledBuf {
    /// `len` bytes, rounded up to a non-zero multiple of [`IO_ALIGN`].
    #[must_use]
    pub fn new(len: usize) -> Self {
        let len = len.max(1).next_multiple_of(IO_ALIGN);
        let spare = match len {
            IO_ALIGN => lock(&SPARE_PAGES).pop(),
            BYTES_MIN.. if let Some(huge) = HugeBuf::take(len) => {
                return Self { memory: Some(BufferMemory::Huge(huge)), len };
            }
            BYTES_MIN.. => lock(&SPARE).take(len),
            _between => None,
        };
        Self {
            memory: Some(BufferMemory::Heap(spare.unwrap_or_else(|| AlignedBuf::zeroed(len)))),
            len,
        }
    }

    /// Overwrites the whole buffer with the concatenated parts.
    ///
    /// # Panics
    /// If their total length differs from the buffer's, which would leak old content.
    pub fn copy_from<'a>(&mut self, parts: impl IntoIterator<Item = &'a [u8]>) {
        let mut rest = &mut self[..];
        for part in parts {
            let (next, after) = rest.split_at_mut(part.len());
            next.copy_from_slice(part);
            rest = after;
        }
        assert!(rest.is_empty(), "{} bytes of a recycled buffer were not overwritten", rest.len());
    }
}

impl From<AlignedBuf> for RecycledBuf {
    fn from(buffer: AlignedBuf) -> Self {
        Self { len: buffer.len(), memory: Some(BufferMemory::Heap(buffer)) }
    }
}

impl Drop for RecycledBuf {
    fn drop(&mut self) {
        let Some(BufferMemory::Heap(buffer)) = self.memory.take() else { return };
        if buffer.len() >= BYTES_MIN {
            let surplus = lock(&SPARE).keep(buffer);
            // Free them outside the lock: it may take a system call.
            drop(surplus);
        } else if buffer.len() == IO_ALIGN {
            let mut pages = lock(&SPARE_PAGES);
            if pages.len() < SPARE_PAGES_MAX {
                pages.push(buffer);
            }
        }
    }
}

impl Deref for RecycledBuf {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match &self.memory {
            Some(BufferMemory::Huge(memory)) => memory.as_ref(),
            Some(BufferMemory::Heap(memory)) => memory.split_at(self.len).0,
            None => &[],
        }
    }
}

impl DerefMut for RecycledBuf {
    fn deref_mut(&mut self) -> &mut [u8] {
        match &mut self.memory {
            Some(BufferMemory::Huge(memory)) => memory.as_mut(),
            Some(BufferMemory::Heap(memory)) => memory.split_at_mut(self.len).0,
            None => &mut [],
        }
    }
}

impl AsRef<[u8]> for RecycledBuf {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl AsMut<[u8]> for RecycledBuf {
    fn as_mut(&mut self) -> &mut [u8] {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_buffer_that_fits_is_used_again() {
        let mut spare = Spare::default();
        for (mark, len) in [(1, BYTES_MIN), (2, BYTES_MIN), (3, 2 * BYTES_MIN)] {
            assert!(spare.keep(AlignedBuf::copied(&vec![mark; len])).is_empty());
        }
        assert!(spare.take(BYTES_MIN + IO_ALIGN).is_none());
        let marks = [(); 3].map(|()| spare.take(BYTES_MIN).map(|buffer| buffer[0]));
        assert_eq!((marks, spare.bytes), ([Some(2), Some(1), None], 2 * BYTES_MIN));
    }

    #[test]
    fn a_longer_buffer_that_is_used_again_has_the_length_that_was_asked_for() {
        let longer = 100 * IO_ALIGN;
        drop(RecycledBuf::new(longer));
        let buffer = RecycledBuf::new(longer - 2 * IO_ALIGN + 1);
        assert_eq!((buffer.len(), buffer.as_ptr().addr() % IO_ALIGN), (longer - IO_ALIGN, 0));
    }

    #[test]
    fn only_a_limited_number_of_pages_is_kept() {
        drop((0..4 * SPARE_PAGES_MAX).map(|_| RecycledBuf::new(IO_ALIGN)).collect::<Vec<_>>());
        assert!(lock(&SPARE_PAGES).len() <= SPARE_PAGES_MAX);
    }

    #[test]
    #[should_panic(expected = "were not overwritten")]
    fn a_copy_leaves_nothing_of_the_last_user() {
        RecycledBuf::new(2 * IO_ALIGN).copy_from([&[7; IO_ALIGN][..]]);
    }

    #[test]
    fn lengths_that_nobody_asks_for_any_more_make_room() {
        let mut spare = Spare::default();
        for pages in 16..300 {
            spare.keep(AlignedBuf::zeroed(pages * IO_ALIGN));
            let bytes: usize = spare.buffers.iter().map(|buffer| buffer.len()).sum();
            assert!(bytes == spare.bytes && bytes <= SPARE_BYTES_MAX, "{bytes}");
        }
        assert!(spare.take(16 * IO_ALIGN).is_none() && spare.take(299 * IO_ALIGN).is_some());
    }
}
