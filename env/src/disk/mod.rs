//! Disk access: named files in one folder, positioned reads and writes, explicit syncs.
//!
//! Everything that must survive a crash (journal, log, superblock) is written through [`Disk`] and
//! [`DiskFile`]. The recovery code of the real processes therefore also runs in tests and
//! simulation, over [`mem::MemDisk`], which loses and tears unsynced writes. Rules for callers and
//! implementations:
//!
//! 1. A write is durable after a later successful `sync_data` of its file, not before.
//! 2. Creating, removing and renaming files is durable after `sync_dir`, and happens in order.
//! 3. After a failed sync, writes since the last successful one may or may not be on disk, and
//!    another sync proves nothing: the caller stops using the file.
//! 4. A file opened `direct` accepts only reads and writes whose memory address, offset and length
//!    are multiples of [`IO_ALIGN`].
//!
//! All calls block. Run them on threads of their own, never on a task of the data path, except
//! where [`DiskFile::never_waits`] allows it. Such a task may read through a [`ReadRing`].

mod aligned;
mod direct;
mod engine;
mod lone_reads;
pub mod mem;
mod read_ring;
mod recycled;
mod unsynced;
mod uring;

use std::fmt;
use std::os::fd::BorrowedFd;
use std::sync::Arc;

pub use aligned::AlignedBuf;
pub use direct::RealDisk;
pub use engine::{BATCH_DEPTH, EngineChoice, IoBuf, IoEngine, IoOp};
pub use read_ring::ReadRing;
pub use recycled::RecycledBuf;
pub(crate) use recycled::drop_spare_buffers;
pub use unsynced::Unsynced;

/// Alignment of memory, offset and length for files opened `direct`. 4 KiB is a multiple of every
/// logical sector size in use; 8 KiB would waste half a page per journal header.
pub const IO_ALIGN: usize = 4096;

/// Why a disk call failed. After a failed write or sync that is no [shortage](Self::is_shortage), stop
/// using the file; do not retry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DiskError {
    /// There is no file with this name.
    #[error("file {name} does not exist")]
    NotFound {
        /// File name.
        name: String,
    },
    /// The file to be created already exists.
    #[error("file {name} already exists")]
    AlreadyExists {
        /// File name.
        name: String,
    },
    /// The file system is full.
    #[error("no space left for {name}")]
    NoSpace {
        /// File name.
        name: String,
    },
    /// A read beyond the end of the file.
    #[error("read of {len} bytes at offset {offset} is beyond the end of {name}")]
    PastEnd {
        /// File name.
        name: String,
        /// Byte offset of the read.
        offset: u64,
        /// Bytes asked for.
        len: usize,
    },
    /// A read or write of a direct file that is not aligned to [`IO_ALIGN`]. This is a bug in the
    /// caller.
    #[error("unaligned access to {name}: {len} bytes at offset {offset}")]
    Misaligned {
        /// File name.
        name: String,
        /// Byte offset of the access.
        offset: u64,
        /// Bytes asked for.
        len: usize,
    },
    /// The name is empty, starts with a dot or contains a path separator.
    #[error("{name:?} is not a valid file name")]
    BadName {
        /// The refused name.
        name: String,
    },
    /// Another process has locked the folder.
    #[error("folder {folder} is in use by another process")]
    Locked {
        /// The folder.
        folder: String,
    },
    /// The kernel still holds a file for a process that has ended.
    #[error(
        "writes of an earlier process to {name} have not completed after {seconds} s; check the disk, then start again"
    )]
    WritesPending {
        /// File name.
        name: String,
        /// How long they were awaited.
        seconds: u64,
    },
    /// The in-memory disk has lost power (tests and simulation only).
    #[error("the disk has lost power")]
    PoweredOff,
    /// Any other error of the operating system.
    #[error("cannot {what} {name}: {}", std::io::Error::from_raw_os_error(*.errno))]
    Io {
        /// The failed operation: open, read, write, sync, ...
        what: &'static str,
        /// File or folder.
        name: String,
        /// Error number of the operating system; 0 if there was none.
        errno: i32,
    },
}

impl DiskError {
    /// Whether a resource has run out, and the disk is not at fault: space, the size limit of a file, descriptors, or
    /// memory.
    #[must_use]
    pub const fn is_shortage(&self) -> bool {
        use libc::{EAGAIN, EFBIG, EMFILE, ENFILE, ENOMEM};
        matches!(
            self,
            Self::NoSpace { .. }
                | Self::Io { errno: EFBIG | EMFILE | ENFILE | ENOMEM | EAGAIN, .. }
        )
    }

    /// Whether a read may have hit a bad sector. Direct I/O reports a medium error as ENODATA, and a failed integrity
    /// check as EILSEQ.
    #[must_use]
    pub const fn is_medium_error(&self) -> bool {
        use libc::{EBADMSG, EILSEQ, EIO, ENODATA};
        matches!(self, Self::Io { errno: EIO | ENODATA | EILSEQ | EBADMSG, .. })
    }
}

/// How to open a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskOpenOptions {
    create: bool,
    direct: bool,
}

impl DiskOpenOptions {
    /// An existing file, buffered.
    pub const EXISTING: Self = Self { create: false, direct: false };
    /// A new file, buffered; refused if it exists.
    pub const CREATE: Self = Self { create: true, direct: false };

    /// The same with O_DIRECT, which bypasses the page cache, if the file system supports it.
    #[must_use]
    pub const fn direct(self) -> Self {
        Self { create: self.create, direct: true }
    }

    /// Whether the file is to be created.
    #[must_use]
    pub const fn creates(self) -> bool {
        self.create
    }

    /// Whether the page cache is to be bypassed.
    #[must_use]
    pub const fn is_direct(self) -> bool {
        self.direct
    }
}

/// A folder of files.
pub trait Disk: Send + Sync + fmt::Debug {
    /// Opens or creates `name`. A creation is durable after [`Disk::sync_dir`].
    ///
    /// # Errors
    /// `NotFound`, `AlreadyExists`, `BadName`, or the error of the operating system.
    fn open(&self, name: &str, how: DiskOpenOptions) -> Result<Arc<dyn DiskFile>, DiskError>;

    /// Removes `name`; open handles stay usable.
    ///
    /// # Errors
    /// `NotFound`, or the error of the operating system.
    fn remove(&self, name: &str) -> Result<(), DiskError>;

    /// Renames `from` to `to`, replacing `to` atomically.
    ///
    /// # Errors
    /// `NotFound`, or the error of the operating system.
    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError>;

    /// Makes all creations, removals and renames durable.
    ///
    /// # Errors
    /// The error of the operating system; the changes may or may not be durable then.
    fn sync_dir(&self) -> Result<(), DiskError>;

    /// All file names, sorted. Names that start with a dot are not listed.
    ///
    /// # Errors
    /// The error of the operating system.
    fn list(&self) -> Result<Vec<String>, DiskError>;
}

/// One open file.
pub trait DiskFile: Send + Sync + fmt::Debug {
    /// Its name when it was opened.
    fn name(&self) -> &str;

    /// Its size in bytes.
    ///
    /// # Errors
    /// The error of the operating system.
    fn size(&self) -> Result<u64, DiskError>;

    /// Reads exactly `buf.len()` bytes at `offset`.
    ///
    /// # Errors
    /// `PastEnd`, `Misaligned`, or the error of the operating system.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> Result<(), DiskError>;

    /// Writes all of `buf` at `offset`, growing the file where needed.
    ///
    /// # Errors
    /// `NoSpace`, `Misaligned`, or the error of the operating system; any part may have been
    /// written then.
    fn write_at(&self, buf: &[u8], offset: u64) -> Result<(), DiskError>;

    /// Makes everything written so far durable, with the size needed to read it.
    ///
    /// # Errors
    /// The error of the operating system; stop using the file then (rule 3 of the module).
    fn sync_data(&self) -> Result<(), DiskError>;

    /// [`DiskFile::write_at`] and [`DiskFile::sync_data`] of that write in one step: on return the
    /// bytes of this write are durable. Says nothing about earlier unsynced writes.
    ///
    /// # Errors
    /// As for the two.
    fn write_durable(&self, buf: &[u8], offset: u64) -> Result<(), DiskError> {
        self.write_at(buf, offset)?;
        self.sync_data()
    }

    /// Vectored [`DiskFile::write_durable`]. Each part must be one that the file [`accepts`].
    ///
    /// # Errors
    /// As for [`DiskFile::write_durable`].
    fn write_parts_durable(&self, parts: &[&[u8]], offset: u64) -> Result<(), DiskError> {
        if self.is_direct() {
            parts.iter().try_for_each(|part| check_aligned(self.name(), part, offset))?;
        }
        let whole = parts.concat();
        let aligned = AlignedBuf::copied(&whole);
        self.write_durable(aligned.get(..whole.len()).unwrap_or_default(), offset)
    }

    /// Grows the file to at least `size` bytes of allocated, zeroed space. Never shrinks it.
    ///
    /// # Errors
    /// `NoSpace`, or the error of the operating system.
    fn preallocate(&self, size: u64) -> Result<(), DiskError>;

    /// Sets the size: truncates the file, or extends it with a hole.
    ///
    /// # Errors
    /// The error of the operating system.
    fn truncate(&self, size: u64) -> Result<(), DiskError>;

    /// Whether accesses must be aligned to [`IO_ALIGN`].
    fn is_direct(&self) -> bool;

    /// Whether the file system is in memory, so that no call blocks on a device. A thread that must not block may then
    /// read or write some 100 KiB inline, which is faster than waking another thread.
    fn never_waits(&self) -> bool {
        false
    }

    /// The file descriptor for batch I/O; `None` for files in memory.
    fn fd(&self) -> Option<BorrowedFd<'_>>;
}

/// Whether whole blocks can be written to the file directly, without an aligned copy.
#[must_use]
pub fn accepts(file: &dyn DiskFile, blocks: &[u8]) -> bool {
    !file.is_direct() || blocks.as_ptr().addr().is_multiple_of(IO_ALIGN)
}

/// Writes zeros over `from..to` (multiples of [`IO_ALIGN`]), so that later writes there need no
/// file-system metadata. Not synced.
///
/// # Errors
/// As for [`DiskFile::write_at`].
pub fn write_zeros(file: &dyn DiskFile, from: u64, to: u64) -> Result<(), DiskError> {
    const STEP: usize = 1 << 20;
    let step = |at: u64| usize::try_from(to.saturating_sub(at)).unwrap_or(STEP).min(STEP);
    let zeros = AlignedBuf::zeroed(step(from));
    let mut at = from;
    while at < to {
        let len = step(at);
        file.write_at(zeros.get(..len).unwrap_or_default(), at)?;
        at += u64::try_from(len).unwrap_or(0);
    }
    Ok(())
}

/// Refuses names that would point outside the folder or be hidden from `list`.
pub(crate) fn check_name(name: &str) -> Result<(), DiskError> {
    if name.is_empty() || name.starts_with('.') || name.contains('/') || name.contains('\0') {
        return Err(DiskError::BadName { name: name.to_owned() });
    }
    Ok(())
}

/// Checks rule 4 of the module.
pub(crate) fn check_aligned(name: &str, buf: &[u8], offset: u64) -> Result<(), DiskError> {
    let aligned = |n: usize| n.is_multiple_of(IO_ALIGN);
    // An offset that does not fit `usize` is refused as unaligned.
    let offset_low = usize::try_from(offset).unwrap_or(1);
    if aligned(buf.as_ptr().addr()) && aligned(buf.len()) && aligned(offset_low) {
        return Ok(());
    }
    Err(DiskError::Misaligned { name: name.to_owned(), offset, len: buf.len() })
}
