//! Converts a running store from map pages to the checksum table. No block moves.
//!
//! The growth thread allocates the new files. Checkpoints then write both formats, each for some more segments, and the
//! last one switches the superblock. The growth thread then deletes the map. After a crash before the switch, the
//! conversion begins again.

use ashlar_env::disk::{Disk, DiskError, DiskOpenOptions};
use nix::sys::statvfs::fstatvfs;

use super::super::format::{SLOT_BYTES, as_u64};
use super::super::map_pages::MAP;
use super::super::shared::{LockedState, StoreShared};
use super::{FILES, TableFiles};

/// How far a store is on its way to the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Conversion {
    /// The previous release must still be able to open the store.
    Forbidden,
    Wanted,
    /// The file system lacks room for files of so many bytes.
    LacksRoom(u64),
    Running,
    Done,
}

/// The checksum table of a store, for operators.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TableStatus {
    /// Progress of the conversion, 100 once the store uses the table; `None` while it is not allowed.
    pub percent: Option<u32>,
    /// The free space that the conversion waits for; otherwise 0.
    pub awaited_bytes: u64,
    /// Lookups that memory has answered, and those that needed the disk.
    pub lookups: [u64; 2],
}

impl LockedState {
    pub(crate) fn allow_table(&mut self) {
        if self.conversion == Conversion::Forbidden {
            self.conversion = Conversion::Wanted;
        }
    }

    pub(crate) fn table_status(&self) -> TableStatus {
        let all = u64::from(self.map.used() / self.table.size.slots()) + 2;
        let (percent, awaited_bytes) = match self.conversion {
            Conversion::Forbidden => (None, 0),
            Conversion::Wanted => (Some(0), 0),
            Conversion::LacksRoom(bytes) => (Some(0), bytes),
            Conversion::Running => {
                (u32::try_from(as_u64(self.table.segments.len()) * 100 / all).ok(), 0)
            }
            Conversion::Done => (Some(100), 0),
        };
        TableStatus { percent, awaited_bytes, lookups: self.table.lookups }
    }

    /// Whether the table needs checkpoints even without writes.
    pub(crate) fn table_has_work(&self) -> bool {
        !self.is_applying() && (self.conversion == Conversion::Running || self.table.is_renewing)
    }
}

impl StoreShared {
    /// Begins or ends the conversion, if that is due. Only for the growth thread: the data file must not grow meanwhile.
    pub(crate) fn tend_conversion(&self) -> Result<(), DiskError> {
        let before = self.lock().conversion;
        let outcome = match before {
            Conversion::Wanted | Conversion::LacksRoom(_) => self.begin_conversion(before),
            Conversion::Done if self.map_file().is_some() => {
                remove(&*self.disk, &[MAP]).map(|()| {
                    // Closing it frees its space, which takes a while.
                    let file = self.map_file().take();
                    drop(file);
                    tracing::info!("converted the store to format 6");
                })
            }
            Conversion::Forbidden | Conversion::Running | Conversion::Done => Ok(()),
        };
        outcome.or_else(|error| if error.is_shortage() { Ok(()) } else { Err(error) })
    }

    fn begin_conversion(&self, before: Conversion) -> Result<(), DiskError> {
        remove(&*self.disk, &FILES)?;
        let size = self.lock().table.size;
        let slots = u32::try_from(self.data.size()? / SLOT_BYTES).unwrap_or(u32::MAX);
        let bytes = size.file_sizes(slots).into_iter().sum();
        // A hopeless attempt would fill the file system for a moment, also for others who use it.
        let space = self.data.fd().and_then(|fd| fstatvfs(fd).ok()).filter(|it| it.blocks() > 0);
        if space.is_none_or(|space| space.blocks_available() * space.fragment_size() >= bytes) {
            let create = |name| self.disk.open(name, DiskOpenOptions::CREATE.direct());
            match TableFiles::open(size, create).and_then(|it| it.reserve(slots).map(|()| it)) {
                Ok(files) => {
                    self.disk.sync_dir()?;
                    // First, because a checkpoint that finds the files may end the conversion at once.
                    self.lock().conversion = Conversion::Running;
                    self.table_files.get_or_init(|| files);
                    return Ok(());
                }
                Err(error) if error.is_shortage() => remove(&*self.disk, &FILES)?,
                Err(error) => return Err(error),
            }
        }
        if before == Conversion::Wanted {
            tracing::warn!(
                bytes,
                "the store keeps its format until its file system has free space"
            );
        }
        self.lock().conversion = Conversion::LacksRoom(bytes);
        Ok(())
    }
}

/// Removes those of the files that exist.
pub(crate) fn remove(disk: &dyn Disk, names: &[&str]) -> Result<(), DiskError> {
    let mut there = disk.list()?.into_iter().filter(|name| names.contains(&name.as_str()));
    there.try_for_each(|name| disk.remove(&name))
}
