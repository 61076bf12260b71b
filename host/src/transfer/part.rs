//! An output file that gets its final name only when complete, and never replaces another file.
//!
//! Until then it is `FILE.ashlar-part`. The suffix is ours, so an existing file with it is a leftover of a killed
//! process.

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use ashlar_admin::internal::warn;
use ashlar_admin::{Failure, FailureKind};
use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, OFlag, RenameFlags, renameat2};

use super::export::exists_already;
use super::{beside, from_file};

const ENDING: &str = ".ashlar-part";

/// An empty file, locked while this value lives.
#[derive(Debug)]
pub(super) struct PartFile {
    path: PathBuf,
    _locked: File,
}

impl PartFile {
    /// The temporary path for this file.
    pub(super) fn path_of(file: &Path) -> PathBuf {
        beside(file, ENDING)
    }

    /// Creates the temporary file, or truncates a leftover one.
    ///
    /// # Errors
    /// A conflict if the final file exists, or another process is writing it.
    pub(super) fn open(what: &str, file: &Path) -> Result<Self, Failure> {
        let failed = |error: io::Error| from_file(what, file, &error);
        if file.symlink_metadata().is_ok() {
            return Err(exists_already(what, file));
        }
        let path = Self::path_of(file);
        let taken = || {
            Failure::new(FailureKind::Conflict, what)
                .because(format!("another process is writing {}", path.display()))
        };
        let opened = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .custom_flags(OFlag::O_NOFOLLOW.bits())
            .open(&path);
        let locked = opened.map_err(failed)?;
        match locked.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(taken()),
            Err(TryLockError::Error(error)) => return Err(failed(error)),
        }
        // Another process may have finished meanwhile, in which case we opened its completed file.
        if !is_at(&locked, &path).map_err(failed)? {
            return Err(taken());
        }
        locked.set_len(0).map_err(failed)?;
        Ok(Self { path, _locked: locked })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Renames the completed file to its final name.
    ///
    /// # Errors
    /// If the name is now taken, or the rename fails. The temporary file is kept.
    pub(super) fn publish(self, what: &str, file: &Path) -> Result<(), Failure> {
        rename_new(&self.path, file).map_err(|error| {
            let part = self.path.display();
            from_file(what, file, &error)
                .try_next(format!("rename {part}: it is complete and verified"))
        })?;
        // Some file systems cannot sync a folder.
        if let Err(error) = File::open(folder_of(file)).and_then(|folder| folder.sync_all())
            && error.kind() != io::ErrorKind::InvalidInput
        {
            let file = file.display();
            warn(&format!("{file} may not survive a power failure: {error}"));
        }
        Ok(())
    }
}

/// Whether the open file is the one at this path.
fn is_at(open: &File, path: &Path) -> io::Result<bool> {
    let open = open.metadata()?;
    match std::fs::metadata(path) {
        Ok(there) => Ok((there.dev(), there.ino()) == (open.dev(), open.ino())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Renames a file unless the new name is taken.
fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    match renameat2(AT_FDCWD, from, AT_FDCWD, to, RenameFlags::RENAME_NOREPLACE) {
        // Some file systems, such as NFS, do not support this flag.
        Err(Errno::EINVAL | Errno::ENOSYS | Errno::EOPNOTSUPP) => link_new(from, to),
        renamed => Ok(renamed?),
    }
}

fn link_new(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::hard_link(from, to)?;
    std::fs::remove_file(from)
}

pub(super) fn folder_of(file: &Path) -> PathBuf {
    match file.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder.to_owned(),
        _ => PathBuf::from("."),
    }
}

/// Removes a file that is not complete.
pub(super) fn remove(part: &Path) {
    if let Err(error) = std::fs::remove_file(part)
        && error.kind() != io::ErrorKind::NotFound
    {
        warn(&format!("cannot delete incomplete {}: {error}", part.display()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_others_are_neither_emptied_nor_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("disk");
        let foreign = folder.path().join("disk.part");
        std::fs::write(&foreign, "a download").unwrap();
        std::fs::write(PartFile::path_of(&file), "left by a killed process").unwrap();
        let part = PartFile::open("export", &file).unwrap();
        assert_eq!(std::fs::read(part.path()).unwrap(), b"");
        assert_eq!(PartFile::open("export", &file).unwrap_err().kind(), FailureKind::Conflict);
        std::fs::write(part.path(), "content").unwrap();
        std::fs::write(&file, "made meanwhile").unwrap();
        let refused = part.publish("export", &file).unwrap_err();
        assert!(refused.to_string().contains("disk.ashlar-part"), "{refused}");
        let read = |path: &Path| std::fs::read_to_string(path).unwrap();
        assert_eq!(read(&file), "made meanwhile");
        assert_eq!(read(&foreign), "a download");
        assert_eq!(read(&PartFile::path_of(&file)), "content");
    }

    #[test]
    fn a_complete_file_gets_its_name_with_and_without_help_of_the_file_system() {
        let folder = tempfile::tempdir().unwrap();
        for rename in [rename_new, link_new] {
            let (from, to) = (folder.path().join("from"), folder.path().join("to"));
            std::fs::write(&from, "new").unwrap();
            std::fs::write(&to, "old").unwrap();
            assert_eq!(rename(&from, &to).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
            std::fs::remove_file(&to).unwrap();
            rename(&from, &to).unwrap();
            assert!(!from.exists() && std::fs::read(&to).unwrap() == b"new");
            std::fs::remove_file(&to).unwrap();
        }
    }

    #[test]
    fn a_file_that_was_renamed_since_it_was_opened_is_known() {
        let folder = tempfile::tempdir().unwrap();
        let (part, done) = (folder.path().join("part"), folder.path().join("done"));
        let open = File::create(&part).unwrap();
        assert!(is_at(&open, &part).unwrap());
        std::fs::rename(&part, &done).unwrap();
        assert!(!is_at(&open, &part).unwrap());
        File::create(&part).unwrap();
        assert!(!is_at(&open, &part).unwrap() && is_at(&open, &done).unwrap());
    }
}
