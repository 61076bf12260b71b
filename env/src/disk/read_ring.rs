//! Asynchronous reads over io_uring: the caller submits them, and collects the results when the ring is readable.
//!
//! This lets a thread that serves sockets read from a disk without waking another thread. The kernel does not block it
//! for the read itself, but may while the device queue is full, or for uncached metadata.
#![allow(
    unsafe_code,
    reason = "the caller of submission must guarantee that buffers outlive the operation"
)]

use std::collections::btree_map::{BTreeMap, Entry};
use std::fmt;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::time::Instant;

use io_uring::{IoUring, opcode, types};

use super::engine::BATCH_DEPTH;
use super::lone_reads::LoneReads;
use super::uring::{enter, start_ring};
use super::{IO_ALIGN, RecycledBuf};

/// Reads of one file, each tagged with a `T`. Dropping it waits for the reads in flight.
pub struct ReadRing<T> {
    ring: IoUring,
    file: OwnedFd,
    /// By their number in the ring; at most [`BATCH_DEPTH`].
    in_flight: BTreeMap<u64, RingRead<T>>,
    next: u64,
    lone: LoneReads,
}

/// The content of a read, and the page that was read with it.
type RingBuffers = (RecycledBuf, Option<RecycledBuf>);

struct RingRead<T> {
    tag: T,
    bufs: RingBuffers,
    running: u8,
    missing_bytes: usize,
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

    /// Submits reads, each given by offset and length, both multiples of [`IO_ALIGN`]. Takes only as
    /// many as fit the ring. `page_of` names a page of another file that is read at the same time.
    ///
    /// # Panics
    /// If a length is not such a multiple.
    pub fn begin<'f>(
        &mut self,
        reads: &mut impl Iterator<Item = (T, u64, u32)>,
        page_of: impl Fn(&T) -> Option<(BorrowedFd<'f>, u64)>,
    ) {
        for (tag, offset, len) in reads.take(BATCH_DEPTH as usize - self.in_flight.len()) {
            let (buf, page) = (RecycledBuf::new(len as usize), page_of(&tag));
            assert!(
                buf.len() == len as usize,
                "the read length is not a multiple of the page size"
            );
            let bufs = (buf, page.map(|_| RecycledBuf::new(IO_ALIGN)));
            let read = RingRead { tag, bufs, running: 0, missing_bytes: 0 };
            let read = self.in_flight.entry(self.next).or_insert(read);
            let first = ((self.file.as_fd(), offset), &mut read.bufs.0);
            for ((file, offset), buf) in [first].into_iter().chain(page.zip(read.bufs.1.as_mut())) {
                (read.running, read.missing_bytes) =
                    (read.running + 1, read.missing_bytes + buf.len());
                let len = u32::try_from(buf.len()).unwrap_or(0);
                let entry = opcode::Read::new(types::Fd(file.as_raw_fd()), buf.as_mut_ptr(), len);
                let entry = entry.offset(offset).build().user_data(self.next);
                // SAFETY: the buffer has this length, and stays in `in_flight` until its completion has been seen, also
                // when the ring is dropped. Moving it there does not move its memory.
                while unsafe { self.ring.submission().push(&entry) }.is_err() {
                    // The completion queue is twice as long.
                    enter(&self.ring, 0);
                }
            }
            self.next += 1;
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
    pub fn take(&mut self) -> Vec<(T, Option<RingBuffers>)> {
        let mut ended = Vec::new();
        for entry in self.ring.completion() {
            let Entry::Occupied(mut place) = self.in_flight.entry(entry.user_data()) else {
                unreachable!("completion of a read never submitted")
            };
            let read = place.get_mut();
            read.running -= 1;
            read.missing_bytes -= usize::try_from(entry.result()).unwrap_or(0);
            if read.running == 0 {
                let RingRead { tag, bufs, missing_bytes, .. } = place.remove();
                ended.push((tag, (missing_bytes == 0).then_some(bufs)));
            }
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
        let page_of = |nth: &usize| (*nth > 3).then(|| (file.fd().unwrap(), 7 * 4096));
        ring.begin(&mut reads, page_of);
        assert_eq!(reads.len(), 100 - BATCH_DEPTH as usize);
        let mut ended = BTreeMap::new();
        while ring.wait() {
            ended.extend(ring.take());
            ring.begin(&mut reads, page_of);
        }
        assert_eq!(ended.len(), 100);
        for (nth, bufs) in ended {
            let (buf, page) = bufs.unzip();
            assert_eq!(page.flatten().map(|page| page[0]), (4..99).contains(&nth).then_some(7));
            assert!(buf.as_deref() == content.get(nth * 4096..(nth + 2) * 4096), "read {nth}");
        }
    }
}
