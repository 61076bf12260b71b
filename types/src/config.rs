//! The configuration of a chunk: which replicas hold it, which one may write, and its epoch.
//!
//! Committed in the zone's Raft log. Every change is a compare-and-set on the epoch and creates
//! epoch + 1 (design.md section 3). Nodes only propose changes and adopt what is committed.

use crate::epoch::{Epoch, Generation};
use crate::id::{ChunkId, ReplicaId};
use crate::limit::REPLICAS_PER_CHUNK_MAX;
use alloc::vec::Vec;
use thiserror::Error;

/// What the configuration records of a replica that left the in-sync set. The replica keeps its
/// data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StaleInfo {
    /// The last epoch in which it was in sync.
    pub last_in_sync: Epoch,
    /// Its store reported damage, so a refill must not build on its old content.
    pub suspect: bool,
}

/// The replicas of a chunk and their roles under one epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChunkConfig {
    /// The chunk.
    pub chunk: ChunkId,
    /// Size of the chunk in blocks: a power of two, the same for all chunks of a volume. A chunk with layers has an odd
    /// multiple of that.
    pub blocks: u32,
    /// Number of this configuration; every change raises it by one.
    pub epoch: Epoch,
    /// Epoch in which `primary` was elected: the first half of its term.
    pub elected: Epoch,
    /// Generation of the attachment that may write.
    pub generation: Generation,
    /// The single replica that may acknowledge writes; always a member of `in_sync`.
    pub primary: ReplicaId,
    /// Replicas that have every acknowledged write, in order of joining.
    pub in_sync: Vec<ReplicaId>,
    /// Replicas being filled.
    pub learners: Vec<ReplicaId>,
    /// Replicas that left the in-sync set and may come back.
    pub stale: Vec<(ReplicaId, StaleInfo)>,
    /// Number of in-sync replicas that re-mirroring restores.
    pub copies_wanted: u8,
    /// Writes wait while fewer replicas than this are in sync.
    pub copies_min: u8,
}

/// Why a configuration is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ConfigError {
    /// The primary is not in sync (invariant 4).
    #[error("the primary is not a member of the in-sync set")]
    PrimaryNotInSync,
    /// A node appears twice.
    #[error("a node holds two replicas of one chunk")]
    NodeTwice,
    /// Too many replicas.
    #[error("more than {REPLICAS_PER_CHUNK_MAX} replicas of one chunk")]
    TooMany,
    /// An epoch of zero, or an election later than the epoch.
    #[error("the epoch is zero, or lower than the primary's election epoch")]
    Epoch,
    /// No replicas wanted, or more needed than wanted.
    #[error("copies_min must be at least 1 and at most copies_wanted")]
    Copies,
    /// A chunk without blocks or with a size that is no power of two.
    #[error("the chunk size is not a power of two of blocks")]
    Size,
}

impl ChunkConfig {
    /// All replicas of every kind, in-sync first.
    pub fn replicas(&self) -> impl Iterator<Item = ReplicaId> + '_ {
        self.in_sync
            .iter()
            .chain(&self.learners)
            .copied()
            .chain(self.stale.iter().map(|(replica, _)| *replica))
    }

    /// In-sync replicas except the primary.
    pub fn secondaries(&self) -> impl Iterator<Item = ReplicaId> + '_ {
        let primary = self.primary;
        self.in_sync.iter().copied().filter(move |r| *r != primary)
    }

    /// Whether the replica has every acknowledged write.
    #[must_use]
    #[inline]
    pub fn is_in_sync(&self, replica: ReplicaId) -> bool {
        self.in_sync.contains(&replica)
    }

    /// Whether the replica is being filled.
    #[must_use]
    pub fn is_learner(&self, replica: ReplicaId) -> bool {
        self.learners.contains(&replica)
    }

    /// Whether the replica is remembered as stale.
    #[must_use]
    pub fn is_stale(&self, replica: ReplicaId) -> bool {
        self.stale.iter().any(|(r, _)| *r == replica)
    }

    /// Whether the replica is stale and its store has reported no damage to it.
    #[must_use]
    pub fn is_sound_stale(&self, replica: ReplicaId) -> bool {
        self.stale.iter().any(|(r, info)| *r == replica && !info.suspect)
    }

    /// Whether as many replicas are in sync as `copies_wanted`.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.in_sync.len() >= usize::from(self.copies_wanted)
    }

    /// Whether enough replicas are in sync to acknowledge writes.
    #[must_use]
    pub fn may_acknowledge(&self) -> bool {
        self.in_sync.len() >= usize::from(self.copies_min)
    }

    /// The fewest replicas that a later configuration may let acknowledge a write, while a replica still has this one.
    /// The minimum is lowered only after all have adopted a configuration that wants two.
    #[doc(hidden)]
    #[must_use]
    pub const fn copies_min_ahead(&self) -> u8 {
        if self.copies_wanted <= 2 { 1 } else { self.copies_min }
    }

    /// Checks every rule that can be judged from the configuration alone.
    ///
    /// # Errors
    /// The first rule that is broken.
    pub fn check(&self) -> Result<(), ConfigError> {
        if self.epoch == Epoch(0) || self.elected > self.epoch || self.elected == Epoch(0) {
            return Err(ConfigError::Epoch);
        }
        if matches!(self.layout(), crate::layers::ChunkLayout::Invalid { .. }) {
            return Err(ConfigError::Size);
        }
        if self.copies_min == 0 || self.copies_min > self.copies_wanted {
            return Err(ConfigError::Copies);
        }
        if !self.is_in_sync(self.primary) {
            return Err(ConfigError::PrimaryNotInSync);
        }
        let mut nodes: Vec<_> = self.replicas().map(|r| r.node).collect();
        if nodes.len() > REPLICAS_PER_CHUNK_MAX {
            return Err(ConfigError::TooMany);
        }
        nodes.sort_unstable();
        if nodes.windows(2).any(|pair| matches!(pair, [a, b] if a == b)) {
            return Err(ConfigError::NodeTwice);
        }
        Ok(())
    }
}
