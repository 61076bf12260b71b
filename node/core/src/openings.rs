//! Limits how many primaries collect the histories of their followers concurrently, the first step of opening a term.
//!
//! A node that starts opens a term for each chunk that it leads, and so do the nodes that take over from a lost one.
//! There may be tens of thousands. If all collected at once, each reply would queue behind all others: requests would
//! be retried needlessly, replicas would count as slow, and clients would wait for unused chunks. So few collect at a
//! time, and the others are queued (`primary/turn.rs`):
//! - a chunk with a client request skips the queue;
//! - a collecting primary holds a permit (a "place") until it serves, or until a reply is overdue and no other chunk
//!   has begun to serve meanwhile. It then continues without the permit, because another node may be down, or its disk
//!   may hang.

use crate::chunk_pages::ChunkSet;
use ashlar_types::{ChunkId, Time};
use core::time::Duration;

/// While more primaries than this do not serve, answers wait behind those of others.
const CROWD: usize = 256;
/// So many times as long as usual they may take then. On a busy host each repeated question would delay them more.
const CROWD_PATIENCE: u32 = 8;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Openings {
    /// Primaries that do not serve yet.
    unserved: usize,
    taken: usize,
    /// When one of them began to serve last. While some do, nodes are only busy, and more questions would not help.
    pub(crate) served: Time,
    /// Some of the chunks may have been asked for since, or be gone.
    waiting: ChunkSet,
}

impl Openings {
    /// A replica has become primary.
    pub(crate) const fn begin(&mut self) {
        self.unserved += 1;
    }

    /// It serves, or is primary no more.
    pub(crate) const fn end(&mut self) {
        self.unserved -= 1;
    }

    /// How many have begun and not ended.
    pub(crate) const fn unserved(&self) -> usize {
        self.unserved
    }

    /// When a question about a chunk that nobody uses is repeated, instead of the usual time.
    pub(crate) const fn patience(&self, usual: Duration) -> Duration {
        if self.unserved > CROWD { usual.saturating_mul(CROWD_PATIENCE) } else { usual }
    }

    /// Whether another primary may ask, if so many may at the same time.
    pub(crate) const fn has_place(&self, max: usize) -> bool {
        self.taken < max
    }

    /// A primary asks, whatever the limit says.
    pub(crate) const fn enter(&mut self) {
        self.taken += 1;
    }

    /// It serves, or goes on without a place.
    pub(crate) const fn leave(&mut self) {
        self.taken -= 1;
    }

    /// Places that are taken.
    pub(crate) const fn taken(&self) -> usize {
        self.taken
    }

    /// A primary waits for its turn.
    pub(crate) fn wait(&mut self, chunk: ChunkId) {
        self.waiting.insert(chunk);
    }

    /// The chunk whose turn it is, if there is a place.
    pub(crate) fn next(&mut self, max: usize) -> Option<ChunkId> {
        if self.has_place(max) { self.waiting.pop_first() } else { None }
    }
}
