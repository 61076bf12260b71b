//! Limits the data writes in flight on a connection.
//!
//! A node leaves writes unanswered while they wait for replicas or disks, and stops reading from a connection that has
//! too much outstanding. So writes never use the whole limit: reads, queries and trims still get through. A few small
//! writes, such as those of a file system's journal, may also overtake large ones.

use ashlar_types::limit::{BYTES_PER_CONNECTION_MAX, IO_BYTES_MAX, REQUESTS_PER_CONNECTION_MAX};

/// Maximum number of writes in flight.
pub(crate) const WRITES_MAX: usize = REQUESTS_PER_CONNECTION_MAX - 128;
/// Maximum bytes of writes in flight.
const BYTES_MAX: usize = 28 << 20;
/// Maximum size of a small write.
pub(crate) const SMALL_BYTES_MAX: usize = 32 << 10;
/// Small writes may overtake until this many bytes of them are in flight, so that large writes do not starve.
const OVERTAKING_BYTES_MAX: usize = 2 << 20;

// The largest read and the headers of all requests must still fit.
const _: () =
    assert!(BYTES_MAX + OVERTAKING_BYTES_MAX + 2 * IO_BYTES_MAX <= BYTES_PER_CONNECTION_MAX);
const _: () = assert!(OVERTAKING_BYTES_MAX + IO_BYTES_MAX <= BYTES_MAX);

/// The writes in flight on one connection. Parts without a payload are passed as 0 bytes, and do not count.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct WriteWindow {
    writes: usize,
    bytes: usize,
    small_bytes: usize,
}

const fn small(bytes: usize) -> usize {
    if bytes <= SMALL_BYTES_MAX { bytes } else { 0 }
}

impl WriteWindow {
    /// Whether a write at the front of the queue may be sent.
    pub(crate) const fn has_room(&self, bytes: usize) -> bool {
        self.writes < WRITES_MAX && self.bytes + bytes <= BYTES_MAX
    }

    /// Whether a small write may be sent. Only a few may overtake a waiting large one.
    pub(crate) const fn admits_small_write(&self, bytes: usize, large_waits: bool) -> bool {
        let passes = self.writes < WRITES_MAX && self.small_bytes + bytes <= OVERTAKING_BYTES_MAX;
        passes || (!large_waits && self.has_room(bytes))
    }

    /// Records that a part was sent.
    pub(crate) fn enter(&mut self, bytes: usize) {
        self.writes += usize::from(bytes > 0);
        self.bytes += bytes;
        self.small_bytes += small(bytes);
    }

    /// Records that a part is no longer in flight.
    pub(crate) fn leave(&mut self, bytes: usize) {
        self.writes -= usize::from(bytes > 0);
        self.bytes -= bytes;
        self.small_bytes -= small(bytes);
    }
}
