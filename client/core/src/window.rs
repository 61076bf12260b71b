//! Limits the writes with content that are in flight on a connection.
//!
//! A node keeps writes unanswered while they wait for replicas or disks, and reads nothing more from a connection that
//! has too much unanswered. So writes never take all of it: reads, questions and trims still get through. A few small
//! writes pass large ones too: those of a file system's journal.

use ashlar_types::limit::{BYTES_PER_CONNECTION_MAX, IO_BYTES_MAX, REQUESTS_PER_CONNECTION_MAX};

/// Most writes in flight.
pub(crate) const WRITES_MAX: usize = REQUESTS_PER_CONNECTION_MAX - 128;
/// Most bytes of them.
const BYTES_MAX: usize = 28 << 20;
/// Most bytes of a small write.
pub(crate) const SMALL_BYTES_MAX: usize = 32 << 10;
/// Small writes pass others until so many bytes of them are in flight: no large one waits for ever for that.
const PASSING_BYTES_MAX: usize = 2 << 20;

// The largest read fits beside them, and so do the heads of all requests.
const _: () = assert!(BYTES_MAX + PASSING_BYTES_MAX + 2 * IO_BYTES_MAX <= BYTES_PER_CONNECTION_MAX);
const _: () = assert!(PASSING_BYTES_MAX + IO_BYTES_MAX <= BYTES_MAX);

/// The writes in flight on one connection. Parts without content are given as 0 bytes, and do not count.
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
    /// Whether a write may be sent that waits behind no other.
    pub(crate) const fn has_room(&self, bytes: usize) -> bool {
        self.writes < WRITES_MAX && self.bytes + bytes <= BYTES_MAX
    }

    /// Whether a small write may be sent. While a large one waits, only a few pass.
    pub(crate) const fn lets_small_go(&self, bytes: usize, large_waits: bool) -> bool {
        let passes = self.writes < WRITES_MAX && self.small_bytes + bytes <= PASSING_BYTES_MAX;
        passes || (!large_waits && self.has_room(bytes))
    }

    /// A part is sent.
    pub(crate) fn enter(&mut self, bytes: usize) {
        self.writes += usize::from(bytes > 0);
        self.bytes += bytes;
        self.small_bytes += small(bytes);
    }

    /// A part is in flight no more.
    pub(crate) fn leave(&mut self, bytes: usize) {
        self.writes -= usize::from(bytes > 0);
        self.bytes -= bytes;
        self.small_bytes -= small(bytes);
    }
}
