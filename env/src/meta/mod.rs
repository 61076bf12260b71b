//! The metadata store: an ordered map of small keys and values with atomic batches.
//!
//! It holds applied state that can be rebuilt from a Raft log and snapshot or from a node's
//! journal, and is never the only copy of anything. Two rules for every implementation: a batch
//! becomes visible as a whole or not at all, and it carries the **applied index** of the resulting
//! state, so that state and index always match.

mod mem;
mod sled_store;

use std::fmt;
use std::path::PathBuf;

pub use mem::MemStore;
pub use sled_store::{SledOptions, SledStore, SledTuning};

/// Longest key in bytes. Keys are paths like `chunk/<id>`, far shorter than this.
pub const KEY_MAX: usize = 512;

/// Longest value in bytes. sled would put larger ones into separate files, which its flush does not
/// cover; split larger values over several keys.
pub const VALUE_MAX: usize = 64 * 1024;

/// Why a metadata call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MetaError {
    /// The storage engine failed. Do not retry; rebuild the store.
    #[error("the metadata store cannot {what}: {cause}")]
    Engine {
        /// The failed operation: read, commit, flush, open.
        what: &'static str,
        /// Error message of the engine.
        cause: String,
    },
    /// A value does not match its checksum. Rebuild the store.
    #[error("checksum mismatch in the value of metadata key {key}")]
    Damaged {
        /// The key, printable.
        key: String,
    },
    /// A value was written by a newer release.
    #[error(
        "the value of metadata key {key} has version {version}; this release supports up to \
         {supported}"
    )]
    NewerVersion {
        /// The key, printable.
        key: String,
        /// Version of the value.
        version: u8,
        /// Newest version that this release supports.
        supported: u8,
    },
    /// A key or value longer than [`KEY_MAX`] or [`VALUE_MAX`], or an empty key.
    #[error("metadata key {key} with a value of {len} bytes is rejected: {why}")]
    Refused {
        /// The key, printable.
        key: String,
        /// Length of the value.
        len: usize,
        /// The rule that it breaks.
        why: &'static str,
    },
    /// The store has reached its size limit. Removals are still accepted.
    #[error("the metadata store is full: {size} bytes, limit {limit}")]
    Full {
        /// Bytes on disk.
        size: u64,
        /// Configured limit.
        limit: u64,
    },
    /// The applied index of a batch is lower than the store's.
    #[error("the batch has applied index {offered}, but the store is already at {applied}")]
    IndexBack {
        /// Index of the batch.
        offered: u64,
        /// Index of the store.
        applied: u64,
    },
}

/// What was found when the store was opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpenedAs {
    /// A store from an earlier run.
    Existing,
    /// No store; a new, empty one was created.
    New,
    /// A damaged store. It was moved aside and replaced by an empty one, which the caller has to
    /// rebuild.
    Rebuilt {
        /// New path of the damaged store.
        moved_to: PathBuf,
        /// The damage found.
        cause: String,
    },
}

/// One change of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetaOp {
    /// Sets a key.
    Put(Vec<u8>, Vec<u8>),
    /// Removes a key; a missing key is not an error.
    Remove(Vec<u8>),
    /// Removes every key that starts with the prefix.
    RemovePrefix(Vec<u8>),
}

/// Changes that become visible together, with the applied index of the resulting state. If a key is
/// changed more than once, the last change wins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetaBatch {
    /// Changes in order.
    pub ops: Vec<MetaOp>,
    /// Index of the last command whose effects are included; never below that of the store.
    pub applied: u64,
}

impl MetaBatch {
    /// An empty batch with the given applied index.
    #[must_use]
    pub fn new(applied: u64) -> Self {
        Self { ops: Vec::new(), applied }
    }

    /// Adds a put.
    pub fn put(&mut self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> &mut Self {
        self.ops.push(MetaOp::Put(key.into(), value.into()));
        self
    }

    /// Adds a removal.
    pub fn remove(&mut self, key: impl Into<Vec<u8>>) -> &mut Self {
        self.ops.push(MetaOp::Remove(key.into()));
        self
    }

    /// Adds the removal of all keys under a prefix.
    pub fn remove_prefix(&mut self, prefix: impl Into<Vec<u8>>) -> &mut Self {
        self.ops.push(MetaOp::RemovePrefix(prefix.into()));
        self
    }
}

/// A key with its value.
pub type KeyValue = (Vec<u8>, Vec<u8>);

/// An ordered map with atomic batches. All calls block.
pub trait MetaStore: Send + Sync + fmt::Debug {
    /// The value of `key`.
    ///
    /// # Errors
    /// `Damaged`, `NewerVersion`, `Engine`.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, MetaError>;

    /// All keys that start with `prefix`, in order, with their values.
    ///
    /// # Errors
    /// `Damaged`, `NewerVersion`, `Engine`.
    fn scan_prefix(&self, prefix: &[u8]) -> Result<Vec<KeyValue>, MetaError>;

    /// Makes the batch visible atomically and sets the applied index. Durable after
    /// [`MetaStore::flush`].
    ///
    /// # Errors
    /// `Refused`, `Full`, `IndexBack`, `Engine`; nothing of the batch is visible then.
    fn commit(&self, batch: MetaBatch) -> Result<(), MetaError>;

    /// The applied index of the last batch; 0 for an empty store.
    ///
    /// # Errors
    /// `Damaged`, `Engine`.
    fn applied_index(&self) -> Result<u64, MetaError>;

    /// Makes all committed batches durable.
    ///
    /// # Errors
    /// `Engine`; stop using the store then.
    fn flush(&self) -> Result<(), MetaError>;
}

/// Printable form of a key, for errors.
pub(crate) fn shown(key: &[u8]) -> String {
    key.escape_ascii().to_string()
}

/// Checks of a batch that all implementations have in common.
pub(crate) fn check_batch(batch: &MetaBatch, applied: u64) -> Result<(), MetaError> {
    if batch.applied < applied {
        return Err(MetaError::IndexBack { offered: batch.applied, applied });
    }
    for op in &batch.ops {
        let (key, len) = match op {
            MetaOp::Put(key, value) => (key, value.len()),
            MetaOp::Remove(key) => (key, 0),
            MetaOp::RemovePrefix(_) => continue,
        };
        let why = if key.is_empty() {
            "the empty key is not allowed"
        } else if key.len() > KEY_MAX {
            "the key is too long"
        } else if len > VALUE_MAX {
            "the value is too long"
        } else {
            continue;
        };
        return Err(MetaError::Refused { key: shown(key), len, why });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
