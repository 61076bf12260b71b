//! Limits how many primaries collect the histories of their followers concurrently, the first step of opening a term.
//!
//! A node that starts opens a term for each chunk that it leads, and so do the nodes that take over from a lost one.
//! There may be tens of thousands. If all collected at once, each reply would queue behind all others: requests would
//! be retried needlessly, replicas would count as slow, and clients would wait for unused chunks. So few collect at a
//! time, and the others are queued (`primary/opening_queue.rs`):
//! - a chunk with a client request skips the queue;
//! - a collecting primary holds a permit (a "place") until it serves, or until a reply is overdue and no other chunk
//!   has begun to serve meanwhile. It then continues without the permit, because another node may be down, or its disk
//!   may hang.

use crate::chunk_pages::ChunkSet;
use ashlar_types::{ChunkId, Time};
use core::time::Duration;

/// With more primaries than this not yet serving, replies queue behind each other.
const CONGESTION_THRESHOLD: usize = 256;
/// The timeout multiplier in that case. On a busy host each retry would delay the replies further.
const CONGESTION_TIMEOUT_FACTOR: u32 = 8;

/// The permits and the queue for opening terms.
#[derive(Debug, Default)]
pub(crate) struct Openings {
    /// Primaries that do not serve yet.
    unserved: usize,
    taken: usize,
    /// When a primary last began to serve. While that keeps happening, nodes are merely busy, and more requests would
    /// not help.
    pub(crate) served: Time,
    /// May contain chunks that have since skipped the queue, or are gone.
    waiting: ChunkSet,
}

impl Openings {
    /// A replica has become primary.
    pub(crate) const fn begin(&mut self) {
        self.unserved += 1;
    }

    /// A primary has begun to serve, or has stepped down before that.
    pub(crate) const fn end(&mut self) {
        self.unserved -= 1;
    }

    /// Number of primaries that do not serve yet.
    pub(crate) const fn unserved(&self) -> usize {
        self.unserved
    }

    /// The retry interval for an unused chunk, given the usual one.
    pub(crate) const fn retry_interval(&self, usual: Duration) -> Duration {
        if self.unserved > CONGESTION_THRESHOLD {
            usual.saturating_mul(CONGESTION_TIMEOUT_FACTOR)
        } else {
            usual
        }
    }

    /// Whether a permit is free, out of `max`.
    pub(crate) const fn has_place(&self, max: usize) -> bool {
        self.taken < max
    }

    /// Takes a permit, regardless of the limit.
    pub(crate) const fn enter(&mut self) {
        self.taken += 1;
    }

    /// Releases a permit: the primary serves, or continues without one.
    pub(crate) const fn leave(&mut self) {
        self.taken -= 1;
    }

    /// Number of permits in use.
    pub(crate) const fn taken(&self) -> usize {
        self.taken
    }

    /// Queues a primary for a permit.
    pub(crate) fn wait(&mut self, chunk: ChunkId) {
        self.waiting.insert(chunk);
    }

    /// The next queued chunk, if a permit is free.
    pub(crate) fn next(&mut self, max: usize) -> Option<ChunkId> {
        if self.has_place(max) { self.waiting.pop_first() } else { None }
    }
}
