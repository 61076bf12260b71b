//! Asynchronous reads over io_uring: the caller submits them, and collects the results when the ring is readable.
//!
//! This lets a thread that serves sockets read from a disk without waking another thread. The kernel does not block it
//! for the read itself, but may while the device queue is full, or for uncached metadata.
#![allow(
    unsafe_code,
    reason = "the caller of submission must guarantee that buffers outlive the operation"
)]

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::time::Instant;

use io_uring::{IoUring, opcode, types};

use super::RecycledBuf;
use super::engine::BATCH_DEPTH;
use super::lone_reads::LoneReads;
use super::uring::{enter, start_ring};

/// Reads of one file, each tagged with a `T`. Dropping it waits for the reads in flight.
pub struct ReadRing<T> {
    ring: IoUring,
    file: OwnedFd,
    /// By their number in the ring; at most [`BATCH_DEPTH`].
    in_flight: BTreeMap<u64, (T, RecycledBuf)>,
    next: u64,
    lone: LoneReads,
}

impl<T> ReadRing<T> {
    /// A ring for this file.
    ///
    /// # Errors
    /// If the kernel or the sandbox refuses io_uring.
    pub fn new(file: BorrowedFd<'_>) -> io::Result<Self> {
        let (ring, file) = (start_ring()?, file.try_clone_to_owned()?);
        Ok(Self { ring, file, in_flight: BTreeMap::new(), next: 0, lone: LoneReads::default() })
    }

    /// Submits reads, each given by offset and length, both multiples of [`IO_ALIGN`](super::IO_ALIGN). Takes only as
    /// many as fit the ring.
    ///
    /// # Panics
    /// If a length is not such a multiple.
    pub fn begin(&mut self, reads: &mut impl Iterator<Item = (T, u64, u32)>) {
        for (read, offset, len) in reads.take(BATCH_DEPTH as usize - self.in_flight.len()) {
            let buf = RecycledBuf::new(len as usize);
            assert!(
                buf.len() == len as usize,
                "the read length is not a multiple of the page size"
            );
            let (_, buf) = self.in_flight.entry(self.next).or_insert((read, buf));
            let entry = opcode::Read::new(types::Fd(self.file.as_raw_fd()), buf.as_mut_ptr(), len);
            let entry = entry.offset(offset).build().user_data(self.next);
            self.next += 1;
            // SAFETY: the buffer has this length, and stays in `in_flight` until its completion has been seen, also
            // when the ring is dropped. Moving it there does not move its memory.
            let queued = unsafe { self.ring.submission().push(&entry) };
            assert!(queued.is_ok(), "the submission queue is full");
        }
        // The kernel stops submitting at an entry that it rejects.
        while !self.ring.submission().is_empty() {
            enter(&self.ring, 0);
        }
        self.lone.on_begun(Instant::now(), self.in_flight.len());
    }

    /// Whether its only read will probably end before the caller could sleep and wake again.
    #[must_use]
    pub fn ends_soon(&self) -> bool {
        self.lone.awake_until().is_some_and(|until| Instant::now() < until)
    }

    /// Collects completed reads; never blocks. A failed or short read has no content: retry it with a plain call to get
    /// the error.
    pub fn take(&mut self) -> Vec<(T, Option<RecycledBuf>)> {
        let mut ended = Vec::new();
        for entry in self.ring.completion() {
            let Some((read, buf)) = self.in_flight.remove(&entry.user_data()) else {
                unreachable!("completion of a read never submitted")
            };
            let is_whole = usize::try_from(entry.result()) == Ok(buf.len());
            ended.push((read, is_whole.then_some(buf)));
        }
        self.lone.on_ended(Instant::now());
        ended
    }

    /// Blocks until a read completes; `false` if none is in flight.
    pub fn wait(&mut self) -> bool {
        let is_busy = !self.in_flight.is_empty();
        if is_busy {
            enter(&self.ring, 1);
        }
        is_busy
    }
}

impl<T> AsFd for ReadRing<T> {
    /// Readable while [`ReadRing::take`] has completions.
    fn as_fd(&self) -> BorrowedFd<'_> {
        // SAFETY: the ring keeps its descriptor open for as long as it is borrowed.
        unsafe { BorrowedFd::borrow_raw(self.ring.as_raw_fd()) }
    }
}

impl<T> Drop for ReadRing<T> {
    fn drop(&mut self) {
        while self.wait() {
            self.take();
        }
    }
}

impl<T> fmt::Debug for ReadRing<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ReadRing({} in flight)", self.in_flight.len())
    }
}

#[cfg(test)]
mod tests {
    use super::super::{AlignedBuf, Disk, DiskOpenOptions, RealDisk};
    use super::*;

    #[test]
    #[allow(clippy::print_stdout, reason = "reports a skipped test")]
    fn reads_are_taken_as_the_ring_has_places_and_a_short_one_has_no_content() {
        let folder = tempfile::tempdir().unwrap();
        let disk = RealDisk::open(folder.path()).unwrap();
        let file = disk.open("data", DiskOpenOptions::CREATE.direct()).unwrap();
        let content: Vec<u8> = (0..100).flat_map(|mark| [mark; 4096]).collect();
        file.write_at(&AlignedBuf::copied(&content), 0).unwrap();
        let Ok(mut ring) = ReadRing::new(file.fd().unwrap()) else {
            return ashlar_test_size::skip_outside_ci("io_uring is refused");
        };
        // The last read extends past the end of the file.
        let mut reads = (0..100_usize).map(|nth| (nth, nth as u64 * 4096, 8192));
        ring.begin(&mut reads);
        assert_eq!(reads.len(), 100 - BATCH_DEPTH as usize);
        let mut ended = BTreeMap::new();
        while ring.wait() {
            ended.extend(ring.take());
            ring.begin(&mut reads);
        }
        assert_eq!(ended.len(), 100);
        for (nth, buf) in ended {
            assert!(buf.as_deref() == content.get(nth * 4096..(nth + 2) * 4096), "read {nth}");
        }
    }
}
