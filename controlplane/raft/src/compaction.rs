//! A snapshot of the caller's state, written while Raft goes on.
//!
//! ```text
//! Driver::begin_compaction ─► Compaction::write ─► Driver::finish_compaction: older entries go
//!                             (takes its time; the driver is not needed for it)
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
    /// The first entry that stays.
    pub(crate) keep_from: u64,
}

/// A snapshot that is durable.
#[derive(Debug)]
pub struct WrittenSnapshot {
    pub(crate) snapshot: WireSnapshot,
    pub(crate) keep_from: u64,
}

impl Compaction {
    /// Writes the state that the caller had at the index for which this was begun.
    ///
    /// # Errors
    /// The storage failed: the member must stop, unless there was only no space.
    pub fn write(self, state: Vec<u8>) -> Result<WrittenSnapshot, StorageError> {
        let Self { files, snapshot, keep_from } = self;
        let snapshot = WireSnapshot { data: state.into(), ..snapshot };
        files.write_own(&snapshot)?;
        Ok(WrittenSnapshot { snapshot, keep_from })
    }
}
