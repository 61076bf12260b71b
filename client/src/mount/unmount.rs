//! Unmounts volumes and frees their loop devices: after the last writes, or by force even if they are in use.

use super::elsewhere::{self, ForeignMount};
use super::loopdev::{self, HeldLoopDevice};
use super::{
    CHECK_EVERY, MountError, MountFailure, Mounted, filesystem, find, mounts_elsewhere, mounts_of,
};
use crate::export::ublk::note::UblkNote;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How long an unmount waits for a folder that is in use. Some users are about to leave, such as `df`, or the `sync`
/// of an attach daemon that exited while the volume was stuck.
pub const UNUSED_WITHIN: Duration = Duration::from_secs(2);
/// How long programs may take to notice that their file is gone, and the kernel to free loop devices.
const FREE_WITHIN: Duration = Duration::from_secs(2);
/// How long a busy host may take to open a loop device.
const OPEN_WITHIN: Duration = Duration::from_secs(10);
/// Attempts to reach a mount in another namespace through one of its processes, which may end at any time.
const SEARCHES_MAX: usize = 16;

/// What remains after an unmount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unmounted {
    /// The volume's file: the daemon that presents it can be stopped next, unless something below is in use.
    pub file: PathBuf,
    /// Where else it is mounted.
    pub mounts: Vec<PathBuf>,
    /// The same in other mount namespaces, as far as this process may see.
    pub elsewhere: Vec<ForeignMount>,
    /// The loop device, if it is still in use by a program or by a mount that this process cannot see, such as one
    /// of this container's host. The kernel frees it when that ends.
    pub held: Option<PathBuf>,
}

/// Unmounts `dir`, and waits until its loop device is free, unless it is also mounted elsewhere.
///
/// # Errors
/// No Ashlar volume is mounted there, or it stays in use for [`UNUSED_WITHIN`]. Or its last writes failed
/// ([`MountFailure::LastWrites`]), in which case it is still unmounted.
pub fn unmount(dir: &Path) -> Result<Unmounted, MountFailure> {
    if let Some(note) = ublk_at(dir) {
        let (synced, unmounted) = sync_and_unmount(dir, &note.device());
        let rest = unmounted.map(|()| Unmounted::of_ublk(note))?;
        return synced
            .map(|()| rest)
            .map_err(|cause| MountFailure::LastWrites { dir: dir.to_owned(), cause });
    }
    let (mounted, device) = held(dir)?;
    let (synced, unmounted) = sync_and_unmount(dir, &mounted.device);
    if let Err(error) = unmounted {
        // The kernel reports a failed write only once, so it takes precedence over this error.
        return synced.map_err(|cause| device.not_written(cause)).and(Err(error));
    }
    if let Err(cause) = synced.and_then(|()| device.sync()) {
        if !is_cut_off(&mounted.file) {
            return Err(MountFailure::LastWrites { dir: dir.to_owned(), cause });
        }
        tracing::warn!(dir = %dir.display(), "the attach daemon had crashed: unsynced writes are lost");
    }
    Ok(Unmounted::of(mounted, device))
}

/// The results of both steps, which are repeated for [`UNUSED_WITHIN`] while the folder is in use.
fn sync_and_unmount(dir: &Path, device: &Path) -> (io::Result<()>, Result<(), MountFailure>) {
    let full_path = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let mounts_before = filesystem::mounted_from(&[device]).len();
    // The outcome, if the folder no longer shows the volume: another process has unmounted, covered or moved it.
    let superseded = || {
        filesystem::mounted_at(dir).is_none_or(|(source, _)| source != device).then(|| {
            let mounts = filesystem::mounted_from(&[device]);
            let is_unmounted = mounts.len() < mounts_before && !mounts.contains(&full_path);
            if is_unmounted { Ok(()) } else { Err(MountFailure::InUse(dir.to_owned())) }
        })
    };
    let mut in_use_since = None;
    loop {
        // Otherwise another file system would be synced, and its errors reported.
        if let Some(outcome) = superseded() {
            return (Ok(()), outcome);
        }
        // Before each attempt, because umount(2) does not report failed writes, and because if this hangs, nothing has
        // changed yet.
        let synced = filesystem::sync(dir);
        // Again, because a sync may take long, and umount(2) takes only a path.
        if let Some(outcome) = superseded() {
            return (if is_gone(&synced) { Ok(()) } else { synced }, outcome);
        }
        let unmounted = filesystem::unmount(dir);
        let is_in_use = matches!(unmounted, Err(MountFailure::InUse(_)));
        let waited = in_use_since.get_or_insert_with(Instant::now).elapsed();
        if !is_in_use || synced.is_err() || waited >= UNUSED_WITHIN {
            return (synced, unmounted);
        }
        std::thread::sleep(CHECK_EVERY);
    }
}

/// As [`unmount`], but returns the volume's file alone.
///
/// # Errors
/// See [`unmount`]. Failed last writes are the cause of a [`MountError::Unmount`].
pub fn umount(dir: &Path) -> Result<PathBuf, MountError> {
    let other = |cause| MountError::Unmount { dir: dir.to_owned(), cause };
    Ok(unmount(dir).map_err(|failure| MountError::from_failure(failure, other))?.file)
}

/// Unmounts a folder whose attach daemon is permanently gone, even if programs use it. Unwritten data is lost.
///
/// # Errors
/// No Ashlar volume is mounted there, or the unmount fails.
pub fn unmount_by_force(dir: &Path) -> Result<Unmounted, MountFailure> {
    let failed = |cause| MountFailure::Unmount { dir: dir.to_owned(), cause };
    if let Some(note) = ublk_at(dir) {
        note.end();
        filesystem::unmount_by_force(dir).map_err(failed)?;
        return Ok(Unmounted::of_ublk(UblkNote { is_started: false, ..note }));
    }
    let (mounted, device) = held(dir)?;
    filesystem::unmount_by_force(dir).map_err(failed)?;
    Ok(Unmounted::of(mounted, device))
}

/// Whether the daemon that served this file crashed, which left the mount on it unusable.
fn is_cut_off(file: &Path) -> bool {
    file.metadata().is_err_and(|error| error.raw_os_error() == Some(libc::ENOTCONN))
}

/// The Ashlar volume that is mounted at `dir`, and its open loop device.
fn held(dir: &Path) -> Result<(Mounted, HeldLoopDevice), MountFailure> {
    let mounted = find(dir).ok_or_else(|| MountFailure::NotMounted(dir.to_owned()))?;
    let device = loopdev::hold(mounted.device.clone())?;
    // The device is open and still mounted here, so the kernel cannot reuse it for another file from now on.
    if find(dir).as_ref() != Some(&mounted) {
        return Err(MountFailure::NotMounted(dir.to_owned()));
    }
    Ok((mounted, device))
}

fn ublk_at(dir: &Path) -> Option<UblkNote> {
    UblkNote::of_device(&filesystem::mounted_at(dir)?.0)
}

impl Unmounted {
    /// A device that works stays with its daemon.
    fn of_ublk(note: UblkNote) -> Self {
        if !note.is_started {
            note.end();
        }
        let (mounts, elsewhere) =
            (filesystem::mounted_from(&[note.device()]), elsewhere::mounts_of(&note.device()));
        if mounts.is_empty() {
            super::last_place::forget(&note.file);
        }
        Self { file: note.file, mounts, elsewhere, held: None }
    }

    /// Waits until the device is free, unless it is mounted elsewhere as well.
    fn of(mounted: Mounted, device: HeldLoopDevice) -> Self {
        let mounts = filesystem::mounted_from(&[&mounted.device]);
        let elsewhere = elsewhere::mounts_of(&mounted.device);
        let is_free = mounts.is_empty() && elsewhere.is_empty();
        if mounts.is_empty() {
            super::last_place::forget(&mounted.file);
        }
        let held = if is_free { device.free() } else { None };
        Self { file: mounted.file, mounts, elsewhere, held }
    }
}

/// Syncs the mounted file system of a volume, in whichever mount namespaces it is mounted. Hangs as long as the
/// volume does.
///
/// # Errors
/// The first write that failed.
pub fn try_flush(file: &Path) -> Result<(), MountFailure> {
    flush_by(file, filesystem::sync)
}

/// [`try_flush`] that only logs a failure.
pub fn flush(file: &Path) {
    if let Err(error) = try_flush(file) {
        tracing::warn!(%error, "cannot sync mounted file systems");
    }
}

/// [`try_flush`] for a process that must be able to end even if the volume is stuck.
pub(crate) fn flush_in_subprocess(file: &Path) -> Result<(), MountFailure> {
    flush_by(file, filesystem::syncfs_in_subprocess)
}

/// Whether a path to a mount no longer exists.
fn is_gone(outcome: &io::Result<()>) -> bool {
    outcome.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

fn flush_by(file: &Path, sync: impl Fn(&Path) -> io::Result<()>) -> Result<(), MountFailure> {
    let mut searches = 1;
    loop {
        let mut dirs = mounts_of(file);
        // All mounts show the same file system, so those here suffice.
        if dirs.is_empty() {
            dirs.extend(mounts_elsewhere(file).iter().map(ForeignMount::way));
        }
        let synced: Vec<_> = dirs.into_iter().map(|dir| (dir.clone(), sync(&dir))).collect();
        let are_all_gone = synced.iter().all(|(_, outcome)| is_gone(outcome));
        // The processes through which it was reached have ended; others may have it mounted too.
        if !synced.is_empty() && are_all_gone && searches < SEARCHES_MAX {
            searches += 1;
            continue;
        }
        let failed = |(dir, outcome): (PathBuf, io::Result<()>)| {
            outcome.err().map(|cause| MountFailure::Sync { dir, cause })
        };
        let reported = synced.into_iter().filter(|(_, outcome)| are_all_gone || !is_gone(outcome));
        return reported.filter_map(failed).next().map_or(Ok(()), Err);
    }
}

/// Unmounts a volume's FUSE file and every file system on it by force, and frees its loop devices. Pending requests
/// fail. Never waits for the volume. Returns the loop devices that programs still have open, which the kernel frees
/// when they are closed, and those that are bound at another path, which stay.
#[must_use]
pub fn abandon(file: &Path) -> Vec<PathBuf> {
    let warn = |error: &MountFailure| tracing::warn!(%error, "cannot free a loop device");
    // Before the file is unmounted: the kernel has another path for it then.
    let held = loopdev::open_loop_devices(file, FREE_WITHIN).into_iter();
    let devices: Vec<_> = held.filter_map(|held| held.inspect_err(warn).ok()).collect();
    let mounts = filesystem::mounted_from(&devices);
    // The FUSE mount first: that aborts its connection, so that the other unmounts cannot hang.
    let source = file.parent().filter(|dir| filesystem::is_mounted(dir));
    for dir in source.into_iter().chain(mounts.iter().map(PathBuf::as_path)) {
        if let Err(error) = filesystem::unmount_by_force(dir) {
            tracing::warn!(dir = %dir.display(), %error, "cannot unmount");
        }
    }
    let release = |held: HeldLoopDevice| held.release().inspect_err(warn).ok();
    loopdev::wait_free(devices.into_iter().filter_map(release).collect(), FREE_WITHIN)
}

/// Unmounts everything on a volume's file and frees its loop devices, for example after a command was killed. It is
/// no error if there is nothing.
///
/// # Errors
/// Something is in use.
pub fn release(file: &Path) -> Result<(), MountError> {
    let other = |cause| MountError::Unmount { dir: file.to_owned(), cause };
    unmount_all(file).map_err(|failure| MountError::from_failure(failure, other))
}

fn unmount_all(file: &Path) -> Result<(), MountFailure> {
    for note in UblkNote::of_file(file) {
        // Without a daemon its unmount would wait for ever.
        if note.is_in_use() {
            return Err(MountFailure::InUse(note.device()));
        }
        filesystem::mounted_from(&[note.device()])
            .iter()
            .try_for_each(|dir| filesystem::unmount(dir))?;
        note.end();
    }
    let devices = loopdev::open_loop_devices(file, OPEN_WITHIN);
    let devices = devices.into_iter().collect::<Result<Vec<_>, _>>()?;
    for dir in filesystem::mounted_from(&devices) {
        filesystem::unmount(&dir)?;
    }
    devices.into_iter().try_for_each(HeldLoopDevice::detach)
}
