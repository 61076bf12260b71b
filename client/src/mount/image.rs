//! The image of a new file system: a file in the attachment's folder that is copied to the volume.
//!
//! `mkfs` writes to the image and never to the volume, so if it fails the volume stays empty. The image is anonymous
//! until it is complete: if the command is killed, the kernel frees its space, which attach daemons also need. If the
//! copy is interrupted, the next format compares the volume with the image, and resumes only if the volume contains
//! nothing else. The first block, which identifies the file system, is written last, so a mountable file system is
//! complete. Until then it holds [`MARK`], by which other hosts recognise what was left.

use super::filesystem::{self, FileSystem, FormatTarget};
use super::superblock::{self, DeviceContent};
use super::{MountFailure, content};
use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, AtFlags};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

/// Its name in the attachment's folder.
const WHOLE: &str = "format";
/// Its name in earlier releases while `mkfs` was running; also that of a file before it is unlinked.
const UNFINISHED: &str = "format.new";
/// Both are removed when the attachment ends.
pub(crate) const FILES: [&str; 2] = [WHOLE, UNFINISHED];
/// Unit of comparison and copying: a write of this size is atomic.
const BLOCK_BYTES: usize = 4096;
/// Size of one read from the image.
const PIECE_BYTES: usize = 1 << 20;

/// The start of a volume that is being formatted; zeros follow it.
const MARK: &[u8] = b"Ashlar: unfinished format 1\n";

fn is_mark(block: &[u8]) -> bool {
    block.strip_prefix(MARK).is_some_and(is_zero)
}

/// Whether a format of this volume's file has begun, on any host, and has not ended.
#[doc(hidden)]
#[must_use]
pub fn is_half_formatted(file: &Path) -> bool {
    File::open(file).and_then(|it| read_up_to(&it, 0, BLOCK_BYTES)).is_ok_and(|it| is_mark(&it))
}

/// A complete image.
#[derive(Debug)]
pub(super) struct Image(File);

impl Image {
    /// The image that an interrupted format of this kind left, unless the volume has grown since.
    pub(super) fn left(folder: &Path, kind: FileSystem, size_bytes: u64) -> Option<Self> {
        let path = folder.join(WHOLE);
        let is_this =
            superblock::probe(&path, 0).is_ok_and(|found| found == DeviceContent::Mountable(kind));
        let left = is_this.then(|| File::open(&path).ok()).flatten()?;
        left.metadata().is_ok_and(|metadata| metadata.len() == size_bytes).then_some(Self(left))
    }

    /// Creates the image for a volume of this size; none if the host's file system does not support such a large file.
    pub(super) fn make(
        folder: &Path,
        kind: FileSystem,
        size_bytes: u64,
        turn: &File,
    ) -> Result<Option<Self>, MountFailure> {
        remove(folder)?;
        let path = folder.join(WHOLE);
        let failed = |cause| MountFailure::File { path: path.clone(), cause };
        let (file, can_have_name) = nameless(folder).map_err(failed)?;
        match file.set_len(size_bytes) {
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => return Ok(None),
            set => set.map_err(failed)?,
        }
        check_space(folder, kind, size_bytes)?;
        filesystem::make(kind, FormatTarget::File(&file, folder), turn)?;
        if can_have_name {
            // After a power failure the image must tell which blocks on the volume belong to the format.
            file.sync_all().map_err(failed)?;
            name(&file, &path).map_err(failed)?;
            File::open(folder).and_then(|folder| folder.sync_all()).map_err(failed)?;
        }
        Ok(Some(Self(file)))
    }

    /// The first byte of a volume that is neither zero nor from this image.
    pub(super) fn first_foreign(&self, volume: &Path) -> Result<Option<u64>, MountFailure> {
        let opened = File::open(volume).map_err(not_seen)?;
        let mut from = 0;
        while let Some(found) = content::first_byte(volume, from)? {
            let at = found - found % BLOCK_BYTES as u64;
            let ours = self.piece(at).map_err(not_seen)?;
            let there = read_up_to(&opened, at, PIECE_BYTES).map_err(not_seen)?;
            if let Some(foreign) = first_other(&there, &ours) {
                return Ok(Some(at + foreign));
            }
            from = at + there.len() as u64;
        }
        Ok(None)
    }

    /// Copies the image to a volume through its `device`, opened exclusively. Blocks of `volume`, its FUSE file, that
    /// have meanwhile got other content are not overwritten. `look_again` is called before the first block is written,
    /// and may abort the copy.
    pub(super) fn write(
        &self,
        volume: &Path,
        device: &Path,
        look_again: impl FnOnce() -> Result<(), MountFailure>,
    ) -> Result<(), MountFailure> {
        let write_out = |cause| MountFailure::WriteOut { device: device.to_owned(), cause };
        let to = filesystem::open_exclusively(device).map_err(write_out)?;
        let there = File::open(volume).map_err(not_seen)?;
        let mut at = 0;
        while let Some(data) = self.next_data(at).map_err(write_out)? {
            let ours = self.piece(data).map_err(write_out)?;
            let found = read_up_to(&there, data, ours.len()).map_err(not_seen)?;
            if let Some(foreign) = first_other(&found, &ours) {
                let what = "data that another program has just written";
                return Err(MountFailure::HasContent { what, at: data + foreign });
            }
            if data == 0 {
                let mut mark = MARK.to_vec();
                mark.resize(BLOCK_BYTES, 0);
                to.write_all_at(&mark, 0).and_then(|()| to.sync_all()).map_err(write_out)?;
            }
            for (index, block) in ours.chunks(BLOCK_BYTES).enumerate() {
                let place = data + (index * BLOCK_BYTES) as u64;
                if place > 0 && !is_zero(block) {
                    to.write_all_at(block, place).map_err(write_out)?;
                }
            }
            at = data + ours.len() as u64;
        }
        to.sync_all().map_err(write_out)?;
        look_again()?;
        let first = read_up_to(&self.0, 0, BLOCK_BYTES).map_err(write_out)?;
        to.write_all_at(&first, 0).and_then(|()| to.sync_all()).map_err(write_out)
    }

    fn piece(&self, at: u64) -> io::Result<Vec<u8>> {
        read_up_to(&self.0, at, PIECE_BYTES)
    }

    /// The first block with data at or after `from`.
    fn next_data(&self, from: u64) -> io::Result<Option<u64>> {
        let offset = i64::try_from(from).map_err(io::Error::other)?;
        match nix::unistd::lseek(&self.0, offset, nix::unistd::Whence::SeekData) {
            Ok(found) => {
                let found = u64::try_from(found).map_err(io::Error::other)?;
                Ok(Some(found - found % BLOCK_BYTES as u64))
            }
            Err(Errno::ENXIO) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

/// Refuses a folder without enough free space for the image, before `mkfs` fills its file system.
fn check_space(folder: &Path, kind: FileSystem, size_bytes: u64) -> Result<(), MountFailure> {
    let failed = |errno: Errno| MountFailure::File { path: folder.to_owned(), cause: errno.into() };
    let room = nix::sys::statvfs::statvfs(folder).map_err(failed)?;
    let free = room.blocks_available().saturating_mul(room.fragment_size());
    let needed = kind.image_bytes_max(size_bytes);
    if free >= needed {
        return Ok(());
    }
    let (folder, in_mib) = (folder.to_owned(), |bytes: u64| bytes.div_ceil(1 << 20));
    Err(MountFailure::NoSpace { folder, needed_mib: in_mib(needed), free_mib: in_mib(free) })
}

/// Creates an anonymous file; returns whether it can be linked later.
fn nameless(folder: &Path) -> io::Result<(File, bool)> {
    let mut options = File::options();
    options.read(true).write(true);
    match options.clone().custom_flags(libc::O_TMPFILE).mode(0o600).open(folder) {
        // NFS and overlayfs before Linux 6.1 lack O_TMPFILE: there an interrupted format cannot be resumed.
        Err(error) if matches!(error.raw_os_error(), Some(libc::EOPNOTSUPP | libc::EISDIR)) => {
            let path = folder.join(UNFINISHED);
            let file = options.create_new(true).mode(0o600).open(&path)?;
            std::fs::remove_file(&path)?;
            Ok((file, false))
        }
        opened => Ok((opened?, true)),
    }
}

/// Links a file that was created without a name.
fn name(file: &File, path: &Path) -> io::Result<()> {
    let nameless = format!("/proc/self/fd/{}", file.as_raw_fd());
    let follow = AtFlags::AT_SYMLINK_FOLLOW;
    Ok(nix::unistd::linkat(AT_FDCWD, &*nameless, AT_FDCWD, path, follow)?)
}

/// Removes images from an attachment's folder.
pub(super) fn remove(folder: &Path) -> Result<(), MountFailure> {
    for name in FILES {
        let path = folder.join(name);
        match std::fs::remove_file(&path) {
            Err(cause) if cause.kind() != io::ErrorKind::NotFound => {
                return Err(MountFailure::File { path, cause });
            }
            Ok(()) | Err(_) => {}
        }
    }
    Ok(())
}

fn not_seen(error: io::Error) -> MountFailure {
    MountFailure::NotSeen(error.to_string())
}

fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

/// The first non-zero byte of the first block that is neither zeros nor equal to the block in `ours`.
fn first_other(there: &[u8], ours: &[u8]) -> Option<u64> {
    let mut ours = ours.chunks(BLOCK_BYTES);
    let mut blocks = there.chunks(BLOCK_BYTES).map(|block| (block, ours.next())).enumerate();
    let is_other = |(_, (block, ours)): &(usize, (&[u8], Option<&[u8]>))| {
        !is_zero(block) && Some(*block) != *ours && !is_mark(block)
    };
    let (index, (block, _)) = blocks.find(is_other)?;
    let first = block.iter().position(|byte| *byte != 0).unwrap_or_default();
    Some((index * BLOCK_BYTES + first) as u64)
}

/// Reads up to `most` bytes at `at`; fewer at the end of the file.
fn read_up_to(file: &File, at: u64, most: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; most];
    let mut filled = 0;
    while let Some(rest) = bytes.get_mut(filled..).filter(|rest| !rest.is_empty()) {
        match file.read_at(rest, at + filled as u64)? {
            0 => break,
            count => filled += count,
        }
    }
    bytes.truncate(filled);
    Ok(bytes)
}
