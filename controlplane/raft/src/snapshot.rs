//! Snapshot files: written under a temporary name, synced, then renamed, so that a final name always refers to a
//! complete file.
//!
//! ```text
//! byte 0..8    "ASHSNAP2"; another digit is another version (1: without learners, still read)
//! byte 8..12   CRC32C of everything after it
//! byte 12..20  length of the rest, little-endian
//! byte 20..    the snapshot (controlplane/raft/src/message.rs)
//! ```
//!
//! Path: below the log. A member starts from the newest file; the previous one is kept until the newer one is durable.
//! A local snapshot is written while Raft keeps running, and Raft may install one from the leader meanwhile. Each has
//! its own temporary file, and either may find that the other has already deleted the older files.

use crate::message::WireSnapshot;
use crate::storage::StorageError;
use ashlar_env::disk::{Disk, DiskError, DiskFile, DiskOpenOptions};
use bytes::Bytes;
use prost::Message as _;
use std::sync::Arc;

const MAGIC: &[u8; 8] = b"ASHSNAP2";
/// Magic of the previous version, which had no learners.
const MAGIC_1: &[u8; 8] = b"ASHSNAP1";
const HEAD: usize = 20;
/// Temporary file names: for a snapshot from the leader, and for a local one.
const UNFINISHED: &str = "unfinished";
const UNFINISHED_OWN: &str = "unfinished-own";
/// Attempts to read the newest file, which a newer one may replace during each attempt.
const LOOKS: usize = 5;
const PREFIX: &str = "snapshot-";

/// The snapshot files of one member.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotFiles {
    disk: Arc<dyn Disk>,
}

impl SnapshotFiles {
    /// The files in a folder of their own.
    pub(crate) fn new(disk: Arc<dyn Disk>) -> Self {
        Self { disk }
    }

    /// The newest snapshot; `None` if there never was one.
    pub(crate) fn newest(&self) -> Result<Option<WireSnapshot>, StorageError> {
        self.newest_up_to(u64::MAX)
    }

    /// The newest snapshot, if its file has at most `max` bytes.
    pub(crate) fn newest_up_to(&self, max: u64) -> Result<Option<WireSnapshot>, StorageError> {
        for _ in 1..LOOKS {
            match self.find_newest(max) {
                Err(StorageError::Disk(DiskError::NotFound { .. })) => {}
                other => return other,
            }
        }
        self.find_newest(max)
    }

    fn find_newest(&self, max: u64) -> Result<Option<WireSnapshot>, StorageError> {
        let names = self.disk.list()?;
        let newest = names.iter().filter(|name| name.starts_with(PREFIX)).max();
        let Some(name) = newest else { return Ok(None) };
        let file = self.disk.open(name, DiskOpenOptions::EXISTING)?;
        if file.size()? > max { Ok(None) } else { read(file.as_ref(), name).map(Some) }
    }

    /// Makes the existing file names durable. Nothing may depend on a snapshot before that.
    pub(crate) fn sync_directory(&self) -> Result<(), StorageError> {
        Ok(self.disk.sync_dir()?)
    }

    /// Removes unfinished snapshots left by an earlier process.
    pub(crate) fn remove_unfinished(&self) -> Result<(), StorageError> {
        let names = self.disk.list()?;
        let mut unfinished = names.iter().filter(|name| name.starts_with(UNFINISHED));
        unfinished.try_for_each(|name| self.remove(name))
    }

    /// Writes a leader's snapshot; on return it is durable and older ones are gone.
    pub(crate) fn write(&self, snapshot: &WireSnapshot) -> Result<(), StorageError> {
        self.write_via_temp_file(UNFINISHED, snapshot)
    }

    /// Like `write`, for a snapshot of this member's own state.
    pub(crate) fn write_own(&self, snapshot: &WireSnapshot) -> Result<(), StorageError> {
        self.write_via_temp_file(UNFINISHED_OWN, snapshot)
    }

    fn write_via_temp_file(
        &self,
        unfinished: &str,
        snapshot: &WireSnapshot,
    ) -> Result<(), StorageError> {
        let body = snapshot.encode_to_vec();
        let (crc, len) = (crc32c::crc32c(&body).to_le_bytes(), (body.len() as u64).to_le_bytes());
        let head = [&MAGIC[..], &crc, &len].concat();
        self.remove(unfinished)?;
        let file: Arc<dyn DiskFile> = self.disk.open(unfinished, DiskOpenOptions::CREATE)?;
        let written = file.write_at(&head, 0).and_then(|()| file.write_at(&body, HEAD as u64));
        if let Err(error) = written.and_then(|()| file.sync_data()) {
            // It may occupy the last free space, which the log needs.
            self.remove(unfinished)?;
            return Err(error.into());
        }
        let name = format!("{PREFIX}{:020}", snapshot.index);
        self.disk.rename(unfinished, &name)?;
        self.disk.sync_dir()?;
        for old in self.disk.list()?.iter().filter(|old| old.starts_with(PREFIX) && **old < name) {
            self.remove(old)?;
        }
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<(), StorageError> {
        match self.disk.remove(name) {
            Ok(()) | Err(DiskError::NotFound { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

fn read(file: &dyn DiskFile, name: &str) -> Result<WireSnapshot, StorageError> {
    let damaged = |why| StorageError::Snapshot { name: name.to_owned(), why };
    let size = usize::try_from(file.size()?).map_err(|_| damaged("it is too large"))?;
    let mut bytes = vec![0; size];
    file.read_at(&mut bytes, 0)?;
    let bytes = Bytes::from(bytes);
    let (head, body) = bytes.split_at_checked(HEAD).ok_or_else(|| damaged("it is truncated"))?;
    let (magic, rest) = head.split_at(MAGIC.len());
    if magic.get(..7) != MAGIC.get(..7) {
        return Err(damaged("it is not a snapshot file"));
    }
    if magic != MAGIC && magic != MAGIC_1 {
        return Err(damaged("its version is not supported by this release"));
    }
    let (crc, len) = rest.split_at(4);
    if len != (body.len() as u64).to_le_bytes() {
        return Err(damaged("its length is wrong"));
    }
    if crc != crc32c::crc32c(body).to_le_bytes() {
        return Err(damaged("checksum mismatch"));
    }
    // Not copied again: a snapshot may be as large as all else in memory.
    WireSnapshot::decode(bytes.slice(HEAD..)).map_err(|_| damaged("it cannot be decoded"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_env::disk::mem::MemDisk;
    use ashlar_env::rng::SeededRng;

    fn snapshot(index: u64) -> WireSnapshot {
        let data = Bytes::from(vec![7; 5_000]);
        WireSnapshot { index, term: 2, voters: vec![1, 2, 3], learners: vec![], data }
    }

    #[test]
    fn after_a_crash_at_any_step_the_newest_whole_snapshot_is_found() {
        for stop in 1..12 {
            let disk = MemDisk::new();
            let files = SnapshotFiles::new(Arc::new(disk.clone()));
            files.write(&snapshot(10)).unwrap();
            disk.stop_after(stop);
            let written = files.write(&snapshot(20)).is_ok();
            disk.crash(&mut SeededRng::new(stop));
            let files = SnapshotFiles::new(Arc::new(disk));
            let found = files.newest().unwrap().unwrap();
            assert!(found == snapshot(20) || (!written && found == snapshot(10)), "stop {stop}");
            files.remove_unfinished().unwrap();
            assert!(files.disk.list().unwrap().iter().all(|name| name.starts_with(PREFIX)));
        }
    }

    #[test]
    fn a_snapshot_of_version_1_is_read() {
        use prost::Message as _;
        // Without learners, the bytes match the previous release's, except for the version digit.
        let body = snapshot(10).encode_to_vec();
        let mut bytes = MAGIC_1.to_vec();
        bytes.extend(crc32c::crc32c(&body).to_le_bytes());
        bytes.extend((body.len() as u64).to_le_bytes());
        bytes.extend(body);
        let disk = MemDisk::new();
        let file = disk.open(&format!("{PREFIX}{:020}", 10), DiskOpenOptions::CREATE).unwrap();
        file.write_at(&bytes, 0).unwrap();
        let files = SnapshotFiles::new(Arc::new(disk));
        assert_eq!(files.newest().unwrap(), Some(snapshot(10)));
    }

    #[test]
    fn damage_is_named_never_taken_for_a_snapshot() {
        let disk = MemDisk::new();
        let files = SnapshotFiles::new(Arc::new(disk.clone()));
        assert_eq!(files.newest().unwrap(), None);
        files.write(&snapshot(10)).unwrap();
        let name = format!("{PREFIX}{:020}", 10);
        for offset in [0, 7, 9, 13, 21, 3_000] {
            disk.flip(&name, offset).unwrap();
            assert!(matches!(files.newest(), Err(StorageError::Snapshot { .. })), "{offset}");
            disk.flip(&name, offset).unwrap();
        }
        assert_eq!(files.newest().unwrap(), Some(snapshot(10)));
    }
}
