//! A snapshot of the caller's state, written while Raft keeps running.
//!
//! ```text
//! Driver::begin_compaction ─► Compaction::write ─► Driver::finish_compaction: drops older entries
//!                             (slow; does not need the driver)
//! ```

use crate::message::WireSnapshot;
use crate::snapshot::SnapshotFiles;
use crate::storage::StorageError;

/// A snapshot that is about to be written.
#[derive(Debug)]
pub struct Compaction {
    pub(crate) files: SnapshotFiles,
    /// Without the state.
    pub(crate) snapshot: WireSnapshot,
    /// The first entry to keep.
    pub(crate) keep_from: u64,
}

/// A snapshot that is durable.
#[derive(Debug)]
pub struct WrittenSnapshot {
    pub(crate) snapshot: WireSnapshot,
    pub(crate) keep_from: u64,
}

impl Compaction {
    /// Writes the caller's state as of the index at which this compaction began.
    ///
    /// # Errors
    /// The storage failed: the member must stop, unless the disk was merely full.
    pub fn write(self, state: Vec<u8>) -> Result<WrittenSnapshot, StorageError> {
        let Self { files, snapshot, keep_from } = self;
        let snapshot = WireSnapshot { data: state.into(), ..snapshot };
        files.write_own(&snapshot)?;
        Ok(WrittenSnapshot { snapshot, keep_from })
    }
}
