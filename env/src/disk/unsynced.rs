//! A disk that reports some files as synced without syncing them: the control of power-cut tests.
//! Such a test proves something only if it fails without the syncs.
//!
//! All files are opened through the page cache, because its loss is what such a test observes: a
//! write that bypasses it reaches the disk image at once, synced or not. Folder changes are synced
//! normally.

use std::os::fd::BorrowedFd;
use std::sync::Arc;

use super::{Disk, DiskError, DiskFile, DiskOpenOptions};

/// Wraps a disk, and skips the syncs of some files.
#[derive(Debug)]
pub struct Unsynced {
    disk: Arc<dyn Disk>,
    /// Prefix of the names of files that are never synced.
    files: Option<String>,
}

impl Unsynced {
    /// Never syncs files whose names start with `beginning`, but reports success.
    #[must_use]
    pub fn files(disk: Arc<dyn Disk>, beginning: &str) -> Self {
        Self { disk, files: Some(beginning.to_owned()) }
    }

    /// Syncs every file: the comparison run.
    #[must_use]
    pub fn none(disk: Arc<dyn Disk>) -> Self {
        Self { disk, files: None }
    }
}

impl Disk for Unsynced {
    fn open(&self, name: &str, how: DiskOpenOptions) -> Result<Arc<dyn DiskFile>, DiskError> {
        let how = if how.creates() { DiskOpenOptions::CREATE } else { DiskOpenOptions::EXISTING };
        let file = self.disk.open(name, how)?;
        let lies = self.files.as_ref().is_some_and(|beginning| name.starts_with(beginning));
        Ok(if lies { Arc::new(UnsyncedFile(file)) } else { file })
    }

    fn remove(&self, name: &str) -> Result<(), DiskError> {
        self.disk.remove(name)
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        self.disk.rename(from, to)
    }

    fn sync_dir(&self) -> Result<(), DiskError> {
        self.disk.sync_dir()
    }

    fn list(&self) -> Result<Vec<String>, DiskError> {
        self.disk.list()
    }
}

#[derive(Debug)]
struct UnsyncedFile(Arc<dyn DiskFile>);

impl DiskFile for UnsyncedFile {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn size(&self) -> Result<u64, DiskError> {
        self.0.size()
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> Result<(), DiskError> {
        self.0.read_at(buf, offset)
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> Result<(), DiskError> {
        self.0.write_at(buf, offset)
    }

    fn sync_data(&self) -> Result<(), DiskError> {
        Ok(())
    }

    fn write_durable(&self, buf: &[u8], offset: u64) -> Result<(), DiskError> {
        self.0.write_at(buf, offset)
    }

    fn preallocate(&self, size: u64) -> Result<(), DiskError> {
        self.0.preallocate(size)
    }

    fn truncate(&self, size: u64) -> Result<(), DiskError> {
        self.0.truncate(size)
    }

    fn is_direct(&self) -> bool {
        self.0.is_direct()
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.0.fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::mem::{MemDisk, Survivors};
    use crate::rng::SeededRng;

    #[test]
    fn a_file_that_is_not_synced_is_lost_and_the_others_are_not() {
        let mem = MemDisk::new();
        let disk = Unsynced::files(Arc::new(mem.clone()), "journal");
        for name in ["journal-1", "data"] {
            let file = disk.open(name, DiskOpenOptions::CREATE.direct()).unwrap();
            assert!(!file.is_direct());
            disk.sync_dir().unwrap();
            file.write_durable(&[7; 8], 0).unwrap();
            file.sync_data().unwrap();
        }
        mem.crash_with(Survivors::Nothing, &mut SeededRng::new(1));
        let size = |name| mem.open(name, DiskOpenOptions::EXISTING).unwrap().size().unwrap();
        assert_eq!((size("journal-1"), size("data")), (0, 8));
    }
}
