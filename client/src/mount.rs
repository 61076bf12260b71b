//! Mounts the file system on a volume: from its attach daemon's FUSE file, through a loop device, to a folder.
//! Where the kernel has ublk, the loop device only prepares the mount, which then uses a ublk device of the daemon.
//!
//! [`mount`] and [`umount`] are blocking functions for commands. Each step is undone if a later one fails. Mounts are
//! read from the kernel's tables; `last_place.rs` has the one exception.

mod check;
mod clients;
mod content;
mod elsewhere;
mod error;
mod failure;
mod filesystem;
mod format;
mod image;
mod last_place;
mod loopdev;
mod options;
mod partition;
mod superblock;
mod ublk;
mod unmount;
mod users;

use crate::daemon_api::client as daemon;
use crate::export::fuse;
use crate::export::ublk::note::{self, UblkNote};
use loopdev::HeldLoopDevice;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

pub use crate::namespace::isolate;
pub use elsewhere::ForeignMount;
#[doc(hidden)]
pub use elsewhere::devices_bound_from;
pub use error::MountError;
pub use failure::MountFailure;
pub use filesystem::FileSystem;
#[doc(hidden)]
pub use filesystem::find_program;
pub use format::MkfsOptions;
#[doc(hidden)]
pub use format::UNKNOWN_CONTENT;
pub(crate) use image::FILES as FORMAT_FILES;
#[doc(hidden)]
pub use image::is_half_formatted;
pub(crate) use last_place::FILE as LAST_PLACE_FILE;
#[doc(hidden)]
pub use last_place::last_place_of;
#[doc(hidden)]
pub use options::flags_of;
pub use partition::Partition;
#[doc(hidden)]
pub use ublk::abandon_ublk;
pub(crate) use unmount::flush_in_subprocess;
pub use unmount::{
    UNUSED_WITHIN, Unmounted, abandon, flush, release, try_flush, umount, unmount, unmount_by_force,
};
pub use users::users_of;

/// How long [`mount`] waits for another mount of the same volume.
const TURN_WITHIN: Duration = Duration::from_secs(60);
/// Interval between attempts to lock the volume's file, or to unmount it.
const CHECK_EVERY: Duration = Duration::from_millis(20);

/// A file system that is mounted from a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mounted {
    /// Where.
    pub dir: PathBuf,
    /// The loop device under it.
    pub device: PathBuf,
    /// The volume's file under that.
    pub file: PathBuf,
    /// Its type.
    pub file_system: FileSystem,
}

impl Mounted {
    /// Whether its journal was not replayed, so the last writes may be missing: the device is read-only, or another
    /// client writes the volume. Reads the mount table, so it is false after the unmount.
    #[must_use]
    pub fn skips_journal(&self) -> bool {
        filesystem::skips_journal(&self.dir)
    }

    /// Whether it is the mount of this partition, or of the whole volume for `None`. Reads the volume.
    #[doc(hidden)]
    #[must_use]
    pub fn is_of_partition(&self, number: Option<u32>) -> bool {
        // A ublk device always has the whole volume.
        let offset = loopdev::offset(&self.device).unwrap_or(0);
        number.map_or(offset == 0, |_| {
            find_part(&self.file, number).is_ok_and(|part| part.offset == offset)
        })
    }

    /// Whether it is an ext4 that is marked as damaged. Reads the volume.
    #[doc(hidden)]
    #[must_use]
    pub fn has_errors(&self) -> bool {
        self.file_system == FileSystem::Ext4
            && superblock::has_errors(&self.file, 0).unwrap_or(false)
    }

    /// Whether it is an ext4 with nothing in its journal. Reads the volume.
    #[doc(hidden)]
    #[must_use]
    pub fn is_clean_ext4(&self) -> bool {
        self.file_system == FileSystem::Ext4
            && matches!(superblock::needs_recovery(&self.file), Ok(false))
    }

    /// The bytes of its volume behind the end of the file system. A recent growth of that may not count yet.
    #[doc(hidden)]
    #[must_use]
    pub fn unused_bytes(&self) -> Option<u64> {
        let used = superblock::size_bytes(&self.file, self.file_system)?;
        Some(loopdev::size_bytes(&self.device)?.saturating_sub(used))
    }

    /// Whether `resize2fs` can fill the volume without a mount, and without moving blocks. When it has to move them, an
    /// interruption damages the file system, and version 1.47.0 may do so even without one.
    #[doc(hidden)]
    #[must_use]
    pub fn can_grow_unmounted(&self) -> bool {
        let sizes =
            loopdev::size_bytes(&self.device).zip(superblock::reserved_size_bytes(&self.file));
        self.file_system == FileSystem::Ext4 && sizes.is_some_and(|(wanted, most)| wanted <= most)
    }
}

/// Checks whether this host can mount volumes. If not, `ashlar dev` offers only the NBD socket.
///
/// # Errors
/// What is missing.
pub fn possible() -> Result<(), MountError> {
    if !nix::unistd::geteuid().is_root() {
        return Err(MountError::NotRoot);
    }
    for path in ["/dev/fuse", "/dev/loop-control"] {
        std::fs::OpenOptions::new()
            .read(true)
            .write(true)
            .open(path)
            .map_err(|cause| MountError::File { path: path.into(), cause })?;
    }
    Ok(())
}

/// Mounts a volume's file at `dir`. With `mkfs`, that file system is created first. A volume that has content is
/// then refused, even if it has that very file system, so pass `mkfs` for the first mount only.
///
/// If the volume is mounted in another mount namespace, both share one file system: a volume has one loop device on
/// a host, and the kernel has one file system for a device.
///
/// # Errors
/// What failed; nothing is left behind.
pub fn mount(
    file: &Path,
    dir: &Path,
    mkfs: Option<FileSystem>,
    read_only: bool,
) -> Result<Mounted, MountError> {
    let kind = mkfs.map_or("ext4 or xfs", FileSystem::name);
    let other =
        |cause| MountError::Mount { kind, device: file.to_owned(), dir: dir.to_owned(), cause };
    mount_within(TURN_WITHIN, file, dir, mkfs.map(MkfsOptions::from), read_only)
        .map_err(|failure| MountError::from_failure(failure, other))
}

/// [`mount`] with options for formatting, a limit on the wait for another mount of the same volume, and a more
/// detailed error.
///
/// # Errors
/// What failed; nothing is left behind.
pub fn mount_within(
    turn_within: Duration,
    file: &Path,
    dir: &Path,
    make: Option<MkfsOptions>,
    read_only: bool,
) -> Result<Mounted, MountFailure> {
    mount_part(turn_within, file, dir, None, make, (read_only, ""))
}

/// Mounts one partition of a volume that has the content of a whole disk. Only one is mounted at a time, because a
/// volume has one loop device.
///
/// # Errors
/// What failed; nothing is left behind.
pub fn mount_partition(
    turn_within: Duration,
    file: &Path,
    dir: &Path,
    number: u32,
    read_only: bool,
) -> Result<Mounted, MountFailure> {
    mount_part(turn_within, file, dir, Some(number), None, (read_only, ""))
}

/// Mounts a volume or a partition, with options as in fstab(5).
///
/// # Errors
/// What failed; nothing is left behind.
#[doc(hidden)]
pub fn mount_part(
    turn_within: Duration,
    file: &Path,
    dir: &Path,
    partition: Option<u32>,
    make: Option<MkfsOptions>,
    (read_only, options): (bool, &str),
) -> Result<Mounted, MountFailure> {
    if !nix::unistd::geteuid().is_root() {
        return Err(MountFailure::NotRoot);
    }
    let opened = |cause| MountFailure::File { path: file.to_owned(), cause };
    let file = file.canonicalize().map_err(opened)?;
    let dir =
        dir.canonicalize().map_err(|cause| MountFailure::Folder { dir: dir.to_owned(), cause })?;
    // One mount at a time across all namespaces: otherwise two could both find no loop device, and each create one.
    let turn = acquire_mount_lock(&file, turn_within)?;
    if let Some((source, _)) = filesystem::mounted_at(&dir) {
        return Err(MountFailure::Mounted(source, dir));
    }
    if let Some(place) = mounts_of(&file).into_iter().next() {
        return Err(MountFailure::Mounted(file, place));
    }
    let part = find_part(&file, partition)?;
    // Never both kinds of device: they would be two caches of one volume.
    let has_loop = || !matches!(fuse::is_open_by_others(&turn), Ok(false));
    let needs_ublk = ublk::is_chosen().filter(|_| !read_only && partition.is_none() && !has_loop());
    let is_shared = note::is_in_use(&file);
    if is_shared && (needs_ublk.is_none() || make.is_some()) {
        return Err(used_by_ublk(&file));
    }
    // Held open until it is mounted: the kernel frees the device when its last user, the mount, ends.
    let device = loopdev::attach(&file, &turn, part, read_only)?.unless_raw()?;
    // A read-only mount replays the journal, which writes, unless its device is read-only.
    if !device.is_read_only()? {
        clients::wait_none(&file).or_else(|error| match error {
            MountFailure::UsedByNbd { .. } if read_only => device
                .refuse("is writable, as the volume is for NBD clients; disconnect them first"),
            error => Err(error),
        })?;
    }
    // Other users of the device may have written data that is still in its cache, which the file does not show.
    device.write_out()?;
    let found = superblock::probe(&file, part.offset).map_err(opened)?;
    let (file_system, make) = match format::decide(found, make) {
        Ok(decided) => decided,
        Err(error) => return Err(refused(&file, partition, device, error)),
    };
    match make {
        Some(_) if read_only => return Err(MountFailure::ReadOnlyFormat(file_system)),
        Some(make) => format::format(&file, &turn, &device, make)?,
        None if read_only || file_system != FileSystem::Ext4 => {}
        None if is_shared || !mounts_elsewhere(&file).is_empty() => {}
        None => check::preen(&device, superblock::has_errors(&file, part.offset).map_err(opened)?)?,
    }
    // The volume has the whole file system: the image that a format left on the host is no longer needed.
    if !read_only && let Err(error) = image::remove(attachment_of(&file)) {
        tracing::warn!(%error, "cannot remove the image of a finished format");
    }
    let ublk = needs_ublk.map(|must| ublk_device(&file, &device, part, must || is_shared));
    let path = ublk.transpose()?.flatten().unwrap_or_else(|| device.as_ref().to_owned());
    filesystem::mount(file_system, &path, &dir, (read_only, options)).map_err(|error| {
        // EBUSY: it is mounted in another namespace with the other mode, and all mounts of a device share one.
        let is_busy = matches!(&error, MountFailure::Mount { cause, .. }
            if cause.kind() == io::ErrorKind::ResourceBusy);
        let elsewhere = elsewhere::mounts_of(&path).into_iter().filter(|_| is_busy);
        elsewhere.map(MountFailure::MountedElsewhere).next().unwrap_or(error)
    })?;
    last_place::note(&file, &dir);
    Ok(Mounted { dir, device: path, file, file_system })
}

/// Asks the daemon for its ublk device. None if it has none to give, as that of an earlier release.
fn ublk_device(
    file: &Path,
    prepared: &HeldLoopDevice,
    part: loopdev::LoopRange,
    must: bool,
) -> Result<Option<PathBuf>, MountFailure> {
    prepared.write_out()?;
    match clients::ask(|| daemon::ublk_device(attachment_of(file), part.sector_bytes)) {
        Ok(device) => Ok(Some(device)),
        Err(error) if must => Err(MountFailure::File {
            path: "/dev/ublk-control".into(),
            cause: io::Error::other(error),
        }),
        Err(error) => {
            tracing::info!(%error, "no ublk device; using a loop device");
            Ok(None)
        }
    }
}

fn used_by_ublk(file: &Path) -> MountFailure {
    let elsewhere = mounts_elsewhere(file).into_iter().next();
    elsewhere.map_or_else(|| MountFailure::InUse(file.to_owned()), MountFailure::MountedElsewhere)
}

/// A loop device over a volume's file, without a mount. It stays until [`release`].
///
/// # Errors
/// The volume is mounted or has another writer, or there is no loop device.
#[doc(hidden)]
pub fn block_device(file: &Path, read_only: bool) -> Result<PathBuf, MountFailure> {
    let turn = acquire_mount_lock(file, TURN_WITHIN)?;
    if let Some(place) = mounts_of(file).into_iter().next() {
        return Err(MountFailure::Mounted(file.to_owned(), place));
    }
    if note::is_in_use(file) {
        return Err(used_by_ublk(file));
    }
    // Partition tables count in sectors, so their size must never change.
    let whole = loopdev::LoopRange { offset: 0, size_limit: 0, sector_bytes: 512 };
    let device = loopdev::attach(file, &turn, whole, read_only)?;
    if !read_only {
        clients::wait_none(file)?;
    }
    device.keep()
}

/// The range of a partition or of the whole volume, and the sector size that its file system needs.
fn find_part(file: &Path, partition: Option<u32>) -> Result<loopdev::LoopRange, MountFailure> {
    let opened = |cause| MountFailure::File { path: file.to_owned(), cause };
    let (offset, size_limit) = match partition {
        None => (0, 0),
        Some(number) => {
            let found = partition::read(file).map_err(opened)?;
            let chosen = found.iter().find(|partition| partition.number == number);
            let place = chosen.map(|partition| (partition.start_bytes, partition.size_bytes));
            place.ok_or(MountFailure::NoPartition { number, found })?
        }
    };
    let sector_bytes = superblock::sector_bytes(file, offset).map_err(opened)?;
    Ok(loopdev::LoopRange { offset, size_limit, sector_bytes })
}

/// The error for content that cannot be mounted. For a whole disk, it lists the partitions.
fn refused(
    file: &Path,
    partition: Option<u32>,
    device: HeldLoopDevice,
    error: MountFailure,
) -> MountFailure {
    let table = match (partition, &error) {
        (None, MountFailure::Foreign(_)) => partition::read(file).unwrap_or_default(),
        _ => Vec::new(),
    };
    if partition.is_some() || !table.is_empty() {
        // The next command will need a device over a different range.
        drop(device.free());
    }
    match (partition, error) {
        (Some(number), MountFailure::Foreign(what)) => {
            MountFailure::ForeignPartition { number, what }
        }
        (Some(number), MountFailure::Empty) => {
            MountFailure::ForeignPartition { number, what: "no known file system" }
        }
        (_, error) if table.is_empty() => error,
        (_, _) => MountFailure::Partitions(table),
    }
}

/// Waits until no other command mounts the volume. flock(2) has no timeout, so this polls.
fn acquire_mount_lock(file: &Path, within: Duration) -> Result<Flock<File>, MountFailure> {
    let failed = |cause| MountFailure::File { path: file.to_owned(), cause };
    let mut turn = File::open(file).map_err(failed)?;
    let began = Instant::now();
    loop {
        turn = match Flock::lock(turn, FlockArg::LockExclusiveNonblock) {
            Ok(turn) => return Ok(turn),
            Err((_, Errno::EWOULDBLOCK)) if began.elapsed() >= within => {
                return Err(MountFailure::NoTurn(within));
            }
            Err((turn, Errno::EWOULDBLOCK)) => turn,
            Err((_, errno)) => return Err(failed(errno.into())),
        };
        std::thread::sleep(CHECK_EVERY);
    }
}

/// The attachment's folder, from the path of its volume's file (`FOLDER/fuse/volume`).
fn attachment_of(file: &Path) -> &Path {
    file.parent().and_then(Path::parent).unwrap_or(file)
}

/// The Ashlar volume that is mounted at `dir`, if there is one, even if its attach daemon is dead and its FUSE file
/// gone.
#[must_use]
pub fn find(dir: &Path) -> Option<Mounted> {
    let (device, kind) = filesystem::mounted_at(dir)?;
    let file_system = match kind.as_str() {
        "ext4" => FileSystem::Ext4,
        "xfs" => FileSystem::Xfs,
        _ => return None,
    };
    if let Some(UblkNote { file, .. }) = UblkNote::of_device(&device) {
        return Some(Mounted { dir: dir.to_owned(), device, file, file_system });
    }
    let file = loopdev::backing_file(&device)?;
    let over_fuse = file.parent().and_then(filesystem::mounted_at).is_some_and(|(source, kind)| {
        kind.starts_with("fuse") && source.to_string_lossy().starts_with(fuse::SOURCE_PREFIX)
    });
    // For a FUSE mount that is gone the kernel gives the path within it, `/volume`. That may be another file here.
    let is_dead = || !loopdev::is_on_file_system_of(&device, &file);
    let ours = file.file_name()? == fuse::FILE_NAME && (over_fuse || is_dead());
    ours.then(|| Mounted { dir: dir.to_owned(), device, file, file_system })
}

/// Whether the volume that is mounted at `dir` has lost its FUSE file, because its attach daemon and the holder died:
/// nothing can be written there any more.
#[must_use]
pub fn is_dead(dir: &Path) -> bool {
    // The kernel gives the path within a FUSE mount that is gone.
    find(dir).is_some_and(|mounted| {
        mounted.file.parent() == Some(Path::new("/"))
            || UblkNote::of_device(&mounted.device).is_some_and(|note| !note.is_started)
    })
}

fn devices_of(file: &Path) -> Vec<PathBuf> {
    let mut devices = loopdev::devices_over(file);
    devices.extend(UblkNote::started(file).map(|note| note.device()));
    devices
}

/// Mount points of a volume's file in this mount namespace.
#[must_use]
pub fn mounts_of(file: &Path) -> Vec<PathBuf> {
    filesystem::mounted_from(&devices_of(file))
}

/// Where the device of a volume's file is bound as a file, in this mount namespace.
#[doc(hidden)]
#[must_use]
pub fn device_binds_of(file: &Path) -> Vec<PathBuf> {
    let (devices, mounts) = (devices_of(file), ashlar_env::mounts::of_process("/proc/self"));
    let binds = mounts
        .into_iter()
        .filter(|mount| mount.bound_device().is_some_and(|it| devices.contains(&it)));
    binds.map(|mount| mount.dir).collect()
}

/// Frees the devices of raw block volumes that have outlived their attachments and their binds.
#[doc(hidden)]
pub fn free_abandoned() {
    for error in loopdev::open_abandoned().filter_map(|held| held.release().err()) {
        tracing::warn!(%error, "cannot free the device of an ended attachment");
    }
}

/// Mount points of a volume's file in other mount namespaces, as far as this process may see them.
#[must_use]
pub fn mounts_elsewhere(file: &Path) -> Vec<ForeignMount> {
    devices_of(file).iter().flat_map(|device| elsewhere::mounts_of(device)).collect()
}

/// Grows the loop devices of a volume's file to its new size. The user grows their file systems (`resize2fs`,
/// `xfs_growfs`). Returns each device whose size changed or that could not be resized. A partition's device keeps the
/// partition's size.
#[must_use]
pub fn grown(file: &Path) -> Vec<(PathBuf, io::Result<()>)> {
    // This makes the kernel ask the FUSE server for the new size.
    let size_bytes = match std::fs::metadata(file) {
        Ok(metadata) => metadata.len(),
        Err(error) => return vec![(file.to_owned(), Err(error))],
    };
    let devices = devices_of(file).into_iter();
    let grow = |device: &Path| match UblkNote::of_device(device) {
        Some(note) => crate::export::ublk::control::resize(note.number, size_bytes),
        None => loopdev::refresh_capacity(device),
    };
    let others = devices.filter(|device| loopdev::size_bytes(device) != Some(size_bytes));
    others.filter_map(|device| changed(device, loopdev::size_bytes, grow)).collect()
}

/// Refreshes a device's size. None if it is unchanged.
fn changed(
    device: PathBuf,
    size: impl Fn(&Path) -> Option<u64>,
    take: impl FnOnce(&Path) -> io::Result<()>,
) -> Option<(PathBuf, io::Result<()>)> {
    let before = size(&device);
    let taken = take(&device);
    (taken.is_err() || size(&device) != before).then_some((device, taken))
}

/// Whether the loop devices of a volume's file have grown to this size. One over a partition never does.
#[must_use]
pub fn has_grown(file: &Path, size_bytes: u64) -> bool {
    let whole = loopdev::devices_over(file)
        .into_iter()
        .filter(|device| loopdev::is_over_whole_file(device));
    let can_grow = |_: &UblkNote| crate::export::ublk::control::can_grow().unwrap_or(false);
    let ublk = UblkNote::started(file).filter(can_grow).map(|note| note.device());
    whole.chain(ublk).all(|device| loopdev::size_bytes(&device).is_none_or(|has| has >= size_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[test]
    fn a_device_is_named_only_if_its_size_changes() {
        let size = Cell::new(1 << 20);
        let after = |take: &dyn Fn() -> io::Result<()>| {
            let changed = changed("/dev/loop7".into(), |_| Some(size.get()), |_| take());
            changed.map(|(_, taken)| taken.is_ok())
        };
        assert_eq!(after(&|| Ok(())), None, "a partition stays as it is");
        let grow = || {
            size.set(2 << 20);
            Ok(())
        };
        assert_eq!(after(&grow), Some(true));
        assert_eq!(after(&|| Err(io::ErrorKind::PermissionDenied.into())), Some(false));
    }
}
