//! Finds the loop devices of a file.
//!
//! They are recognised by the device number of the FUSE file system (`st_dev`), which is the same in all mount
//! namespaces; paths are not. A loop device is held open while it is queried, because otherwise it may be reused for
//! another file at any time.

use super::super::{MountFailure, filesystem};
use super::{
    CHECK_EVERY, DETACH_WITHIN, HeldLoopDevice, LoopInfo, backing_file, status, wait_free,
};
use crate::export::fuse::{FILE_NAME, is_open_by_others, is_open_for_writing};
use ashlar_env::task::spawn_thread;
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Timeout for a device to report its backing file. The kernel may ask that file's FUSE server, which may hang unless
/// it is ours.
const STATUS_WITHIN: Duration = Duration::from_millis(500);
/// The same where a wrong guess could damage the volume: another daemon may have to start before it can answer.
const SPEAKS_WITHIN: Duration = Duration::from_secs(10);
/// How long a device that is being freed may keep the file open.
const CLOSED_WITHIN: Duration = Duration::from_secs(3);
/// Devices with a query in progress: at most one thread for each.
static ASKED: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
/// Notified when a query ends.
static ANSWERED: Condvar = Condvar::new();

fn asked() -> MutexGuard<'static, BTreeSet<PathBuf>> {
    ASKED.lock().unwrap_or_else(PoisonError::into_inner)
}

fn silent() -> io::Error {
    io::ErrorKind::TimedOut.into()
}

/// A query to a device. Its two results arrive one after the other.
struct DeviceQuery {
    opened: Receiver<io::Result<File>>,
    info: Receiver<io::Result<LoopInfo>>,
}

impl DeviceQuery {
    fn answer(self, until: Instant) -> (io::Result<File>, io::Result<LoopInfo>) {
        let left = || until.saturating_duration_since(Instant::now());
        let opened = self.opened.recv_timeout(left()).unwrap_or_else(|_| Err(silent()));
        (opened, self.info.recv_timeout(left()).unwrap_or_else(|_| Err(silent())))
    }
}

/// Opens devices and asks each for its status. In parallel, because
/// several may not answer.
fn open_and_ask(
    devices: &[PathBuf],
    within: Duration,
) -> Vec<(io::Result<File>, io::Result<LoopInfo>)> {
    let is_asked = |asked: &mut BTreeSet<PathBuf>| devices.iter().any(|one| asked.contains(one));
    let waited = ANSWERED.wait_timeout_while(asked(), within, is_asked);
    let (mut asking, _) = waited.unwrap_or_else(PoisonError::into_inner);
    // A device whose earlier query still hangs is not asked again.
    let are_free: Vec<_> = devices.iter().map(|device| asking.insert(device.clone())).collect();
    drop(asking);
    let questions: Vec<_> = devices
        .iter()
        .zip(are_free)
        .map(|(device, is_free)| is_free.then(|| ask(device)))
        .collect();
    let until = Instant::now() + within;
    let answers = questions.into_iter().map(|question| match question {
        Some(Ok(question)) => question.answer(until),
        Some(Err(error)) => (Err(io::Error::from(error.kind())), Err(error)),
        None => (Err(silent()), Err(silent())),
    });
    answers.collect()
}

/// Queries a device on its own thread, which may hang.
fn ask(device: &Path) -> io::Result<DeviceQuery> {
    let (give, opened) = sync_channel(1);
    let (say, info) = sync_channel(1);
    let path = device.to_owned();
    let ask = move || {
        let opened = File::open(&path);
        let mine = opened.as_ref().map_err(|error| io::Error::from(error.kind()));
        let mine = mine.and_then(File::try_clone);
        give.send(opened).ok();
        say.send(mine.and_then(|opened| status(&opened))).ok();
        asked().remove(&path);
        ANSWERED.notify_all();
    };
    if let Err(error) = spawn_thread("client-loop", ask) {
        asked().remove(device);
        return Err(error);
    }
    Ok(DeviceQuery { opened, info })
}

/// A loop device whose backing file has the same name as ours, as those of all volumes do.
struct SameNameDevice {
    held: Result<HeldLoopDevice, MountFailure>,
    /// Path of its backing file.
    behind: PathBuf,
    /// Whether that is our file; an error if the query failed.
    is_over: io::Result<bool>,
}

impl SameNameDevice {
    /// The device, if it is backed by this file. If the query failed, the path decides.
    fn guess(self, file: &Path) -> Option<Result<HeldLoopDevice, MountFailure>> {
        self.is_over.unwrap_or(self.behind == file).then_some(self.held)
    }
}

/// The device number of the file system that is mounted at this file's folder. Read from the mount table, so that a
/// stuck FUSE server cannot block it.
fn mount_device_number(file: &Path) -> Option<u64> {
    file.parent().and_then(filesystem::number_of_mount).map(encode_device_number)
}

fn block_devices() -> impl Iterator<Item = PathBuf> {
    let entries = std::fs::read_dir("/sys/block").into_iter().flatten().flatten();
    entries.map(|entry| Path::new("/dev").join(entry.file_name()))
}

/// Opens the devices of raw block volumes whose files are no longer mounted.
pub(in super::super) fn open_abandoned() -> impl Iterator<Item = HeldLoopDevice> {
    // The kernel names a file relative to its mount once that is gone.
    let is_unmounted =
        |device: &PathBuf| backing_file(device) == Some(Path::new("/").join(FILE_NAME));
    let devices: Vec<_> = block_devices().filter(is_unmounted).collect();
    let answers = open_and_ask(&devices, STATUS_WITHIN);
    devices.into_iter().zip(answers).filter_map(move |(device, (opened, info))| {
        // Without its FUSE server a device may be unable to show its mark.
        let is_ours = info
            .map_or_else(|error| error.kind() == io::ErrorKind::NotConnected, |info| info.is_raw());
        // It may have been reused before it was open.
        (is_ours && is_unmounted(&device))
            .then_some(HeldLoopDevice { device, opened: opened.ok()? })
    })
}

/// Opens the loop devices whose backing files have this name, and asks each whether it is this file.
fn same_name_devices(file: &Path, within: Duration) -> impl Iterator<Item = SameNameDevice> {
    // Each of our files is alone on its file system, whose number therefore identifies the file. If nothing is
    // mounted at the folder, devices with this path belong to another mount namespace: to a container with the same
    // folders.
    let ours = mount_device_number(file);
    let behind = move |device: &Path| {
        backing_file(device).filter(|behind| behind.file_name() == file.file_name())
    };
    let devices: Vec<_> =
        block_devices().filter(|device| ours.is_some() && behind(device).is_some()).collect();
    let answers = open_and_ask(&devices, within);
    devices.into_iter().zip(answers).filter_map(move |(device, (opened, info))| {
        // It may have been reused before it was open.
        let behind = behind(&device)?;
        let is_over = match info {
            Ok(info) => Ok(Some(info.device) == ours),
            // A volume without a daemon cannot answer, but the mount table may show that it is another one.
            Err(_) if mount_device_number(&behind).is_some_and(|other| Some(other) != ours) => {
                Ok(false)
            }
            Err(error) => Err(error),
        };
        let held = match opened {
            Ok(opened) => Ok(HeldLoopDevice { device, opened }),
            Err(cause) => Err(MountFailure::Detach { device, cause }),
        };
        Some(SameNameDevice { held, behind, is_over })
    })
}

/// Opens all loop devices of this file, whichever mount namespace uses them. On a busy host this may take `within`.
/// Devices of unresponsive volumes add only a short delay.
pub(in super::super) fn open_loop_devices(
    file: &Path,
    within: Duration,
) -> Vec<Result<HeldLoopDevice, MountFailure>> {
    let is_late = |held: &Result<HeldLoopDevice, MountFailure>| {
        matches!(held, Err(MountFailure::Detach { cause, .. })
            if cause.kind() == io::ErrorKind::TimedOut)
    };
    let until = Instant::now() + within;
    loop {
        let found = same_name_devices(file, STATUS_WITHIN);
        let held: Vec<_> = found.filter_map(|found| found.guess(file)).collect();
        if !held.iter().any(is_late) || Instant::now() >= until {
            return held;
        }
    }
}

/// All loop devices of this file, whichever mount namespace uses them.
pub(in super::super) fn devices_over(file: &Path) -> Vec<PathBuf> {
    same_name_devices(file, STATUS_WITHIN).filter_map(|found| name(found.guess(file)?)).collect()
}

/// The name of a device, even if it could not be opened: a busy host may take longer than callers can wait.
fn name(held: Result<HeldLoopDevice, MountFailure>) -> Option<PathBuf> {
    match held {
        Ok(HeldLoopDevice { device, .. }) | Err(MountFailure::Detach { device, .. }) => {
            Some(device)
        }
        Err(_) => None,
    }
}

/// Like [`open_loop_devices`], but without guesses, for a file whose daemon is known to answer. A device of another
/// volume may not answer until the next daemon of that volume has started.
fn open_verified_loop_devices(file: &Path) -> Result<Vec<HeldLoopDevice>, MountFailure> {
    let is_ours = |found: SameNameDevice| match (found.is_over, found.held) {
        (Ok(is_over), held) => is_over.then_some(held),
        (Err(error), held) if error.kind() == io::ErrorKind::TimedOut => {
            let device = held
                .map_or_else(|_| "a device".to_owned(), |held| held.device.display().to_string());
            let why = format!("timed out checking whether {device} belongs to this volume");
            Some(Err(MountFailure::NoLoop(io::Error::new(error.kind(), why))))
        }
        (Err(_), Err(error)) => (found.behind == file).then_some(Err(error)),
        // The FUSE server of its backing file is gone, so it is not ours.
        (Err(_), Ok(_)) => None,
    };
    same_name_devices(file, SPEAKS_WITHIN).filter_map(is_ours).collect()
}

/// Opens the loop device of this file, if there is one. `opened` is the caller's descriptor of the file.
pub(super) fn open_sole_loop_device(
    file: &Path,
    opened: &File,
) -> Result<Option<HeldLoopDevice>, MountFailure> {
    // If nothing else has the file open, it has no loop device, so skip the queries: devices of other volumes may hang.
    if matches!(is_open_by_others(opened), Ok(false)) {
        return Ok(None);
    }
    let mut held = open_verified_loop_devices(file)?;
    if held.len() > 1 {
        // Two caches of one volume: free those that are not in use.
        let given = held.into_iter().map(HeldLoopDevice::release).collect::<Result<_, _>>()?;
        wait_free(given, DETACH_WITHIN);
        held = open_verified_loop_devices(file)?;
    }
    match (held.pop(), held.pop()) {
        (Some(held), Some(_)) => held.refuse("is one of several loop devices for this volume"),
        (held, _) => Ok(held),
    }
}

/// Refuses a file without a loop device that a program has open for writing: a virtual machine, for example.
/// `opened` is the caller's descriptor of the file.
pub(super) fn refuse_writers(file: &Path, opened: &File) -> Result<(), MountFailure> {
    let until = Instant::now() + CLOSED_WITHIN;
    loop {
        match is_open_for_writing(opened) {
            Ok(false) => return Ok(()),
            // The kernel has no notification for "a lease is possible again".
            Ok(true) if Instant::now() < until => std::thread::sleep(CHECK_EVERY),
            Ok(true) => return Err(MountFailure::UsedAsFile(file.to_owned())),
            // Leases are switched off (fs.leases-enable).
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                tracing::warn!(%error, "cannot determine whether the volume's file is open for writing");
                return Ok(());
            }
            Err(cause) => return Err(MountFailure::File { path: file.to_owned(), cause }),
        }
    }
}

/// Whether a device's backing file is on the same file system as `path`. If not, the kernel's path of the backing
/// file only looks like this one: it is relative to a mount that is gone.
pub(in super::super) fn is_on_file_system_of(device: &Path, path: &Path) -> bool {
    let Ok(there) = std::fs::metadata(path) else { return false };
    let number = (libc::major(there.dev()), libc::minor(there.dev()));
    let answers = open_and_ask(&[device.to_owned()], STATUS_WITHIN);
    matches!(answers.first(), Some((_, Ok(behind))) if behind.device == encode_device_number(number))
}

/// A device number in the kernel's 64-bit encoding (`huge_encode_dev`).
fn encode_device_number((major, minor): (u32, u32)) -> u64 {
    let (major, minor) = (u64::from(major), u64::from(minor));
    (minor & 0xff) | (major << 8) | ((minor & !0xff) << 12)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_that_a_busy_host_does_not_open_in_time_is_known_by_the_path_of_its_file() {
        let devices = |file: &str| {
            let held = Err(MountFailure::Detach { device: "/dev/loop7".into(), cause: silent() });
            let late = SameNameDevice { held, behind: "/a/volume".into(), is_over: Err(silent()) };
            late.guess(Path::new(file)).and_then(name)
        };
        assert_eq!(devices("/a/volume"), Some("/dev/loop7".into()));
        assert_eq!(devices("/b/volume"), None);
    }
}
