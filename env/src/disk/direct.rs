//! The real disk: a folder of the file system, with O_DIRECT where it is supported.
//!
//! If the file system refuses O_DIRECT, files are opened buffered and the reason is logged once.
//! Durability is the same, because every sync is an fdatasync. On tmpfs there is no cache to bypass,
//! so it is not asked for. The folder stays locked while the value lives: two processes on one
//! store would destroy it.
//!
//! A killed process loses that lock while its io_uring writes are still in flight. So each open file also has a shared
//! lock, which the kernel keeps until the last write to it is complete, and the next owner waits for these.
#![allow(unsafe_code, reason = "pwritev2 has no safe wrapper with RWF_DSYNC")]

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, IoSlice};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nix::fcntl::{FallocateFlags, FcntlArg, OFlag, fallocate, fcntl};
use nix::sys::statfs::{TMPFS_MAGIC, fstatfs};
use smallvec::SmallVec;

use super::{Disk, DiskError, DiskFile, DiskOpenOptions, check_aligned, check_name};
use crate::syscall::retry_on_eintr;

const LOCK_NAME: &str = ".lock";
/// How long to wait for the previous process to release the lock. A store that is really in use is
/// refused after that.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for the writes of a killed process. A node's other stores do not serve meanwhile.
const WRITES_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 10 });
const LOCK_RETRY: Duration = Duration::from_millis(10);
/// Most parts of one vectored write: `IOV_MAX` of Linux.
const PARTS_MAX: usize = 1024;

/// A locked folder of files. Dropping it releases the lock.
#[derive(Debug)]
pub struct RealDisk {
    folder: PathBuf,
    handle: File,
    _lock: File,
    refused_direct: AtomicBool,
    /// See [`DiskFile::never_waits`].
    in_memory: bool,
}

impl RealDisk {
    /// Opens and locks `folder`. Creates it and its parents durably if they are missing.
    ///
    /// # Errors
    /// `Locked` if another process has it open, `WritesPending`, or the error of the operating system.
    pub fn open(folder: &Path) -> Result<Self, DiskError> {
        let shown = folder.display().to_string();
        create_folder(folder).map_err(|e| io_error("create", &shown, &e))?;
        let handle = File::open(folder).map_err(|e| io_error("open", &shown, &e))?;
        let lock = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(folder.join(LOCK_NAME))
            .map_err(|e| io_error("open the lock of", &shown, &e))?;
        if !take_lock(&lock, &shown, Instant::now() + LOCK_TIMEOUT)? {
            return Err(DiskError::Locked { folder: shown });
        }
        // A file system of unknown type counts as a disk.
        let in_memory = fstatfs(&handle).is_ok_and(|found| found.filesystem_type() == TMPFS_MAGIC);
        let disk = Self {
            folder: folder.to_owned(),
            handle,
            _lock: lock,
            refused_direct: AtomicBool::new(false),
            in_memory,
        };
        disk.await_earlier_writes()?;
        Ok(disk)
    }

    fn await_earlier_writes(&self) -> Result<(), DiskError> {
        let deadline = Instant::now() + WRITES_TIMEOUT;
        for name in self.list()? {
            let path = self.folder.join(&name);
            let file = match OpenOptions::new().write(true).open(&path) {
                // This process will not write to it either.
                Err(e) if e.kind() == io::ErrorKind::PermissionDenied => continue,
                other => other.map_err(|e| io_error("open", &name, &e))?,
            };
            if !take_lock(&file, &name, Instant::now())? {
                tracing::warn!(file = %path.display(), "waiting for writes of an earlier process");
                if !take_lock(&file, &name, deadline)? {
                    let seconds = WRITES_TIMEOUT.as_secs();
                    return Err(DiskError::WritesPending { name, seconds });
                }
            }
            // Closing is not enough while a child that was just forked has a copy of the descriptor.
            file.unlock().map_err(|e| io_error("unlock", &name, &e))?;
        }
        Ok(())
    }

    /// The folder's path.
    #[must_use]
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    fn open_file(&self, name: &str, how: DiskOpenOptions) -> io::Result<(File, bool)> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(how.creates()).mode(0o640);
        let path = self.folder.join(name);
        if how.is_direct() && !self.in_memory && !self.refused_direct.load(Ordering::Relaxed) {
            match options.clone().custom_flags(libc::O_DIRECT).open(&path) {
                Ok(file) => {
                    // Otherwise a read would wait for the file system's journal to update atime. Only the file's owner
                    // may disable that.
                    let flags = FcntlArg::F_SETFL(OFlag::O_DIRECT | OFlag::O_NOATIME);
                    if let Err(error) = fcntl(&file, flags) {
                        tracing::info!(file = %path.display(), %error, "cannot turn off access times");
                    }
                    return Ok((file, true));
                }
                Err(e) if e.raw_os_error() == Some(libc::EINVAL) => {
                    tracing::info!(
                        folder = %self.folder.display(),
                        "the file system does not support O_DIRECT; using buffered I/O with \
                         fdatasync"
                    );
                    self.refused_direct.store(true, Ordering::Relaxed);
                    // Linux creates the file even when it refuses the flag.
                    return options.create_new(false).create(true).open(&path).map(|f| (f, false));
                }
                Err(e) => return Err(e),
            }
        }
        options.open(&path).map(|f| (f, false))
    }
}

/// Locks a file; `false` at the deadline. A killed process holds its locks until the kernel has cleaned it up, which may
/// be after its successor has started.
fn take_lock(lock: &File, shown: &str, deadline: Instant) -> Result<bool, DiskError> {
    loop {
        match lock.try_lock() {
            Ok(()) => return Ok(true),
            Err(TryLockError::WouldBlock) if Instant::now() < deadline => {
                std::thread::sleep(LOCK_RETRY);
            }
            Err(TryLockError::WouldBlock) => return Ok(false),
            Err(TryLockError::Error(e)) => return Err(io_error("lock", shown, &e)),
        }
    }
}

/// Creates the missing part of `folder` and syncs every parent folder that it changes.
fn create_folder(folder: &Path) -> io::Result<()> {
    if folder.is_dir() {
        return Ok(());
    }
    if let Some(parent) = folder.parent().filter(|p| !p.as_os_str().is_empty()) {
        create_folder(parent)?;
    }
    match std::fs::create_dir(folder) {
        Ok(()) => {}
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => return Ok(()),
        Err(e) => return Err(e),
    }
    match folder.parent().filter(|p| !p.as_os_str().is_empty()) {
        Some(parent) => File::open(parent)?.sync_all(),
        None => Ok(()),
    }
}

impl Disk for RealDisk {
    fn open(&self, name: &str, how: DiskOpenOptions) -> Result<Arc<dyn DiskFile>, DiskError> {
        check_name(name)?;
        let (file, direct) = self.open_file(name, how).map_err(|e| io_error("open", name, &e))?;
        file.try_lock_shared().map_err(|e| match e {
            TryLockError::WouldBlock => {
                DiskError::Locked { folder: self.folder.display().to_string() }
            }
            TryLockError::Error(e) => io_error("lock", name, &e),
        })?;
        let in_memory = self.in_memory;
        Ok(Arc::new(RealFile { name: name.to_owned(), file, direct, in_memory }))
    }

    fn remove(&self, name: &str) -> Result<(), DiskError> {
        check_name(name)?;
        std::fs::remove_file(self.folder.join(name)).map_err(|e| io_error("remove", name, &e))
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        check_name(from)?;
        check_name(to)?;
        std::fs::rename(self.folder.join(from), self.folder.join(to))
            .map_err(|e| io_error("rename", from, &e))
    }

    fn sync_dir(&self) -> Result<(), DiskError> {
        self.handle.sync_all().map_err(|e| io_error("sync", &self.folder.display().to_string(), &e))
    }

    fn list(&self) -> Result<Vec<String>, DiskError> {
        let shown = || self.folder.display().to_string();
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.folder).map_err(|e| io_error("list", &shown(), &e))? {
            let entry = entry.map_err(|e| io_error("list", &shown(), &e))?;
            if let Ok(name) = entry.file_name().into_string()
                && !name.starts_with('.')
                && entry.file_type().is_ok_and(|t| t.is_file())
            {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }
}

/// A file of a [`RealDisk`].
#[derive(Debug)]
struct RealFile {
    name: String,
    file: File,
    direct: bool,
    in_memory: bool,
}

impl RealFile {
    fn check(&self, buf: &[u8], offset: u64) -> Result<(), DiskError> {
        if self.direct { check_aligned(&self.name, buf, offset) } else { Ok(()) }
    }
}

impl DiskFile for RealFile {
    fn name(&self) -> &str {
        &self.name
    }

    fn size(&self) -> Result<u64, DiskError> {
        self.file.metadata().map(|m| m.len()).map_err(|e| io_error("size", &self.name, &e))
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> Result<(), DiskError> {
        self.check(buf, offset)?;
        self.file.read_exact_at(buf, offset).map_err(|e| {
            if e.kind() == io::ErrorKind::UnexpectedEof {
                DiskError::PastEnd { name: self.name.clone(), offset, len: buf.len() }
            } else {
                io_error("read", &self.name, &e)
            }
        })
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> Result<(), DiskError> {
        self.check(buf, offset)?;
        self.file.write_all_at(buf, offset).map_err(|e| io_error("write", &self.name, &e))
    }

    fn sync_data(&self) -> Result<(), DiskError> {
        self.file.sync_data().map_err(|e| io_error("sync", &self.name, &e))
    }

    fn write_durable(&self, buf: &[u8], offset: u64) -> Result<(), DiskError> {
        self.write_parts_durable(&[buf], offset)
    }

    fn write_parts_durable(&self, parts: &[&[u8]], offset: u64) -> Result<(), DiskError> {
        parts.iter().try_for_each(|part| self.check(part, offset))?;
        // One call instead of two saves a sixth of the latency of a group commit.
        match pwrite_dsync(&self.file, parts, offset) {
            Ok(n) if n == parts.iter().map(|part| part.len()).sum::<usize>() => return Ok(()),
            // A short write, or a file system without RWF_DSYNC: write and sync separately.
            Ok(_) => {}
            Err(e) if matches!(e.raw_os_error(), Some(libc::EOPNOTSUPP | libc::EINTR)) => {}
            Err(e) => return Err(io_error("write", &self.name, &e)),
        }
        let mut at = offset;
        for part in parts {
            self.write_at(part, at)?;
            at = at.saturating_add(part.len() as u64);
        }
        self.sync_data()
    }

    fn preallocate(&self, size: u64) -> Result<(), DiskError> {
        let now = self.size()?;
        if now >= size {
            return Ok(());
        }
        let out_of_range =
            || DiskError::Io { what: "preallocate", name: self.name.clone(), errno: libc::EFBIG };
        let from = i64::try_from(now).map_err(|_| out_of_range())?;
        let len = i64::try_from(size - now).map_err(|_| out_of_range())?;
        match retry_on_eintr(|| Ok(fallocate(&self.file, FallocateFlags::empty(), from, len)?)) {
            Ok(()) => Ok(()),
            // Without fallocate, space is allocated by the first write instead.
            Err(e) if e.raw_os_error() == Some(libc::EOPNOTSUPP) => self.truncate(size),
            Err(e) => {
                // Free the part that was allocated: it is of no use here, and others need the
                // space.
                let _stays = self.file.set_len(now);
                Err(io_error("preallocate", &self.name, &e))
            }
        }
    }

    fn truncate(&self, size: u64) -> Result<(), DiskError> {
        self.file.set_len(size).map_err(|e| io_error("truncate", &self.name, &e))
    }

    fn is_direct(&self) -> bool {
        self.direct
    }

    fn never_waits(&self) -> bool {
        self.in_memory
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        Some(self.file.as_fd())
    }
}

/// `pwritev2` with `RWF_DSYNC`: the bytes are durable on return. It is short if there are too many parts for one call.
fn pwrite_dsync(file: &File, parts: &[&[u8]], offset: u64) -> io::Result<usize> {
    let slices: SmallVec<IoSlice<'_>, 16> =
        parts.iter().take(PARTS_MAX).map(|part| IoSlice::new(part)).collect();
    let count = i32::try_from(slices.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    let offset = i64::try_from(offset).map_err(|_| io::ErrorKind::InvalidInput)?;
    // SAFETY: an `IoSlice` has the layout of an `iovec`. These describe `parts`, which outlive the
    // call; it only reads them.
    let n = unsafe {
        libc::pwritev2(file.as_raw_fd(), slices.as_ptr().cast(), count, offset, libc::RWF_DSYNC)
    };
    usize::try_from(n).map_err(|_| io::Error::last_os_error())
}

/// Maps an error of the operating system to a [`DiskError`].
pub(super) fn io_error(what: &'static str, name: &str, e: &io::Error) -> DiskError {
    use io::ErrorKind::{AlreadyExists, NotFound, QuotaExceeded, StorageFull};
    let (name, kind) = (name.to_owned(), e.kind());
    if kind == NotFound {
        DiskError::NotFound { name }
    } else if kind == AlreadyExists {
        DiskError::AlreadyExists { name }
    } else if kind == StorageFull || kind == QuotaExceeded {
        DiskError::NoSpace { name }
    } else {
        DiskError::Io { what, name, errno: e.raw_os_error().unwrap_or(0) }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{AlignedBuf, write_zeros};
    use super::*;

    #[test]
    fn files_are_created_written_listed_renamed_and_removed() {
        let dir = tempfile::tempdir().unwrap();
        let disk = RealDisk::open(&dir.path().join("a/b")).unwrap();
        let file = disk.open("one", DiskOpenOptions::CREATE.direct()).unwrap();
        file.preallocate(1 << 20).unwrap();
        assert_eq!(file.size().unwrap(), 1 << 20);
        write_zeros(&*file, 0, 1 << 20).unwrap();
        file.write_durable(&AlignedBuf::copied(b"hello"), 4096).unwrap();
        let mut back = AlignedBuf::zeroed(4096);
        file.read_at(&mut back, 4096).unwrap();
        assert_eq!(&back[..5], b"hello");
        assert!(matches!(
            file.read_at(&mut back, 1 << 20),
            Err(DiskError::PastEnd { offset: 1_048_576, .. })
        ));
        disk.rename("one", "two").unwrap();
        disk.sync_dir().unwrap();
        assert_eq!(disk.list().unwrap(), ["two"]);
        assert!(matches!(
            disk.open("one", DiskOpenOptions::EXISTING),
            Err(DiskError::NotFound { .. })
        ));
        assert!(matches!(
            disk.open("two", DiskOpenOptions::CREATE),
            Err(DiskError::AlreadyExists { .. })
        ));
        disk.remove("two").unwrap();
        assert!(disk.list().unwrap().is_empty());
        assert!(matches!(
            disk.open("../x", DiskOpenOptions::CREATE),
            Err(DiskError::BadName { .. })
        ));
    }

    #[test]
    fn a_direct_file_refuses_unaligned_access() {
        let dir = tempfile::tempdir().unwrap();
        let disk = RealDisk::open(dir.path()).unwrap();
        let file = disk.open("f", DiskOpenOptions::CREATE.direct()).unwrap();
        if file.is_direct() {
            assert!(matches!(file.write_at(&[0; 100], 0), Err(DiskError::Misaligned { .. })));
        }
    }

    #[test]
    fn parts_are_written_in_order_also_if_they_are_too_many_for_one_call() {
        let dir = tempfile::tempdir().unwrap();
        let disk = RealDisk::open(dir.path()).unwrap();
        let file = disk.open("f", DiskOpenOptions::CREATE.direct()).unwrap();
        for count in [3, PARTS_MAX + 5] {
            let page = |nth: usize| AlignedBuf::copied(&(count + nth).to_le_bytes());
            let pages: Vec<AlignedBuf> = (0..count).map(page).collect();
            let parts: Vec<&[u8]> = pages.iter().map(|page| &page[..]).collect();
            file.write_parts_durable(&parts, 4096).unwrap();
            let mut back = AlignedBuf::zeroed(count * 4096);
            file.read_at(&mut back, 4096).unwrap();
            assert!(back.chunks(4096).eq(parts), "{count}");
        }
    }

    #[test]
    fn a_folder_is_not_opened_while_a_file_of_its_last_owner_can_be_written() {
        let dir = tempfile::tempdir().unwrap();
        let first = RealDisk::open(dir.path()).unwrap();
        first.open("data", DiskOpenOptions::CREATE.direct()).unwrap();
        // A write in flight holds its file as this handle does.
        let in_flight = first.open("data", DiskOpenOptions::EXISTING.direct()).unwrap();
        drop(first);
        let pending = DiskError::WritesPending { name: "data".into(), seconds: 1 };
        assert_eq!(RealDisk::open(dir.path()).err(), Some(pending));
        drop(in_flight);
        RealDisk::open(dir.path()).unwrap();
    }

    #[test]
    fn a_second_owner_of_the_folder_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let first = RealDisk::open(dir.path()).unwrap();
        assert!(matches!(RealDisk::open(dir.path()), Err(DiskError::Locked { .. })));
        drop(first);
        RealDisk::open(dir.path()).unwrap();
    }
}
