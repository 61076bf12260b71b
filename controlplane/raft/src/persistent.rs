//! A member's on-disk state, before it starts participating in Raft.

use crate::driver::{CommittedEntry, RaftOptions};
use crate::storage::{RaftStorage, StorageError};
use ashlar_env::disk::Disk;
use bytes::Bytes;
use std::sync::Arc;

/// The storage of a member, opened and repaired, before the member takes part.
#[derive(Debug)]
pub struct PersistentState {
    pub(crate) storage: RaftStorage,
}

impl PersistentState {
    /// Opens the log and the snapshots, or creates them if the zone is new.
    ///
    /// # Errors
    /// Damage, a newer version, an empty log of a zone that is not new.
    pub fn open(
        options: &RaftOptions,
        log_disk: Arc<dyn Disk>,
        snapshot_disk: Arc<dyn Disk>,
    ) -> Result<Self, StorageError> {
        let (log, voters) = (options.log, &options.voters);
        let storage = RaftStorage::open(log_disk, snapshot_disk, log, voters, options.start)?;
        Ok(Self { storage })
    }

    /// Position before the first entry held. A state older than that needs [`Self::newest_snapshot`] first.
    #[must_use]
    pub fn base_index(&self) -> u64 {
        self.storage.base_index()
    }

    /// Index and state of the newest snapshot.
    ///
    /// # Errors
    /// A damaged file.
    pub fn newest_snapshot(&self) -> Result<Option<(u64, Bytes)>, StorageError> {
        Ok(self.storage.newest_snapshot()?.map(|newest| (newest.index, newest.data)))
    }

    /// Members that vote.
    #[must_use]
    pub fn voters(&self) -> &[u64] {
        self.storage.voters()
    }

    /// Entries after `applied` that are known to be committed, and those of which that is not known.
    #[must_use]
    pub fn entries_after(&self, applied: u64) -> (Vec<CommittedEntry>, Vec<CommittedEntry>) {
        let entries = self.storage.entries_after(applied).map(CommittedEntry::from);
        // A single voter has committed everything that it has stored, but rarely persists its commit index.
        let alone = self.storage.voters().len() == 1;
        let commit = if alone { u64::MAX } else { self.storage.commit().max(applied) };
        entries.partition(|entry| entry.index <= commit)
    }

    /// Starts a new log with this member alone, from the state after all committed entries. For a zone whose other
    /// members are permanently lost. Index and term are raised beyond anything the lost members can have reached, so
    /// that nodes ignore former leaders and no member number is reused. Returns the index.
    ///
    /// # Errors
    /// The storage failed. It holds either the old log or the new one.
    pub fn force_new_cluster(&mut self, id: u64, state: Vec<u8>) -> Result<u64, StorageError> {
        self.storage.force_new_cluster(id, state.into())
    }
}
