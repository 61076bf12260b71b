//! What a node's core tells about itself, for metrics and for the log of slow requests. No decision depends on it.

use alloc::vec::Vec;
use ashlar_types::message::cluster::{PeerEvidence, StoreState};
use ashlar_types::{ChunkId, NodeId, Time};
use core::ops::AddAssign;

/// Reads and writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IoCounts {
    /// Requests.
    pub reads: u64,
    /// Requests.
    pub writes: u64,
    /// Bytes asked for.
    pub read_bytes: u64,
    /// Bytes of content.
    pub written_bytes: u64,
}

impl IoCounts {
    /// Counts one request.
    #[inline]
    pub const fn count(&mut self, is_write: bool, bytes: u64) {
        if is_write {
            self.writes += 1;
            self.written_bytes += bytes;
        } else {
            self.reads += 1;
            self.read_bytes += bytes;
        }
    }
}

impl AddAssign for IoCounts {
    fn add_assign(&mut self, more: Self) {
        self.reads += more.reads;
        self.writes += more.writes;
        self.read_bytes += more.read_bytes;
        self.written_bytes += more.written_bytes;
    }
}

/// The oldest request of a chunk, and what it waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaitingIo {
    /// Its chunk.
    pub chunk: ChunkId,
    /// Since when.
    pub since: Time,
    /// The stage of the request.
    pub stage: &'static str,
    /// The peer that has not answered, if it is one.
    pub peer: Option<NodeId>,
}

/// The items in a queue, and when the oldest entered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueState {
    /// How many.
    pub depth: usize,
    /// Absent if that is not known.
    pub oldest: Option<Time>,
}

impl QueueState {
    pub(crate) fn add(&mut self, items: usize, since: Option<Time>) {
        self.depth += items;
        self.oldest = self.oldest.into_iter().chain(since).min();
    }
}

/// A core at one moment.
#[derive(Clone, Debug, Default)]
pub struct CoreStats {
    /// Replicas of every kind.
    pub replicas: usize,
    /// Each working store, with the records that were given to its journal and those that are durable.
    pub stores: Vec<(StoreState, u64, u64)>,
    /// The paths to its peers.
    pub peers: Vec<PeerEvidence>,
    /// Bytes received to fill its replicas.
    pub copied_bytes: u64,
    /// Searches for space.
    pub searches: u64,
    /// Queues by name.
    pub queues: Vec<(&'static str, QueueState)>,
    /// One request of each chunk that has any.
    pub waiting: Vec<WaitingIo>,
}
