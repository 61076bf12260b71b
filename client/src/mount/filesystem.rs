//! File systems on a device: creates and mounts them.

use super::MountFailure;
use super::loopdev::HeldLoopDevice;
use ashlar_env::mounts::{self, MountEntry};
use ashlar_env::syscall::retry_on_eintr;
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, OFlag, fallocate};
use nix::mount::{MntFlags, MsFlags};
use nix::sys::stat::Mode;
use std::fmt;
use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// How long a busy host may take to start a program.
const FREE_WITHIN: Duration = Duration::from_secs(5);

/// File systems that can be created and mounted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileSystem {
    /// ext4, by `mkfs.ext4`.
    Ext4,
    /// XFS, by `mkfs.xfs`.
    Xfs,
}

impl FileSystem {
    /// The name that `mount` knows.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ext4 => "ext4",
            Self::Xfs => "xfs",
        }
    }

    /// Space that a new file system for a volume of this size takes in a sparse file, rounded up from measurements:
    /// metadata and, for xfs, the log, which `mkfs.xfs` overwrites with zeros.
    pub(super) fn image_bytes_max(self, size_bytes: u64) -> u64 {
        let bytes = match self {
            Self::Ext4 => (8 << 20) + size_bytes / 65_536,
            Self::Xfs => (32 << 20) + (size_bytes / 2048).clamp(64 << 20, 2 << 30),
        };
        bytes.min(size_bytes)
    }

    /// Offset and value of its magic number.
    pub(super) const fn mark(self) -> (usize, &'static [u8]) {
        match self {
            Self::Ext4 => (1080, b"\x53\xef"),
            Self::Xfs => (0, b"XFSB"),
        }
    }

    /// The option with which it sends no flushes. A loop device claims a write cache, although each write is durable when
    /// it completes. Its `queue/write_cache` is no remedy: that setting outlasts the volume, and would drop the flushes
    /// of whoever uses the device next. XFS has no such option.
    const fn option_without_flushes(self) -> Option<&'static str> {
        match self {
            Self::Ext4 => Some("nobarrier"),
            Self::Xfs => None,
        }
    }

    /// Mount options to try after this error, in order.
    ///
    /// The kernel rejects a second XFS with the same UUID (EINVAL), as on a copy of a volume, because it could be the
    /// same disk by another path. Here it is not: a volume with another writer on this host was rejected earlier. So
    /// the copy is complete, and its journal need not be skipped unless the mount fails again.
    ///
    /// A read-only mount without journal replay is for a read-only device that needs a replay, and for a volume that
    /// another client writes, even on the same host. It shows only what had been written to its final location.
    const fn next_options(self, refusal: Errno, read_only: bool) -> &'static [&'static str] {
        match (self, refusal, read_only) {
            (Self::Ext4, Errno::EROFS | Errno::EINVAL, true) => &["noload"],
            (Self::Xfs, Errno::EROFS, true) => &["norecovery,nouuid"],
            (Self::Xfs, Errno::EINVAL, true) => &["nouuid", "norecovery,nouuid"],
            (Self::Xfs, Errno::EINVAL, false) => &["nouuid"],
            _ => &[],
        }
    }
}

impl fmt::Display for FileSystem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Where a file system is created; everything there reads as zero.
#[derive(Clone, Copy, Debug)]
pub(super) enum FormatTarget<'a> {
    /// An anonymous file in this folder.
    File(&'a File, &'a Path),
    /// On a device.
    Device(&'a HeldLoopDevice),
}

impl FormatTarget<'_> {
    /// A descriptor for `mkfs`, which gets it as its standard input.
    fn keep_open(&self) -> io::Result<File> {
        match self {
            Self::File(file, _) => file.try_clone(),
            Self::Device(device) => device.keep_open(),
        }
    }

    /// The path that `mkfs` is given.
    fn path(&self) -> &Path {
        match self {
            Self::File(..) => Path::new("/proc/self/fd/0"),
            Self::Device(device) => device.as_ref(),
        }
    }
}

/// Runs `mkfs`. If this process is killed, `mkfs` continues, and keeps both the target and the lock `turn` open until
/// it exits: no other command can create a file system there meanwhile.
pub(super) fn make(
    kind: FileSystem,
    place: FormatTarget<'_>,
    turn: &File,
) -> Result<(), MountFailure> {
    // Forced, because mkfs rejects a file that is not a device. The check for existing content was done earlier.
    let (program, arguments): (_, &[&str]) = match (kind, place) {
        // The file reads as zero, so the journal need not be written, which would take space.
        (FileSystem::Ext4, FormatTarget::File(..)) => {
            ("mkfs.ext4", &["-q", "-F", "-b", "4096", "-E", "lazy_journal_init=1"])
        }
        // Without a discard, which would erase what another program has just written.
        (FileSystem::Ext4, FormatTarget::Device(_)) => {
            ("mkfs.ext4", &["-q", "-F", "-b", "4096", "-E", "nodiscard"])
        }
        // The sector size of our loop devices, which mkfs cannot see in a file.
        (FileSystem::Xfs, _) => ("mkfs.xfs", &["-q", "-f", "-K", "-s", "size=4096"]),
    };
    let run = || {
        let mut command = Command::new(find_program(program)?);
        // mkfs uses neither stream; they only keep the target and the lock open.
        command.stdin(place.keep_open()?).stdout(turn.try_clone()?);
        // Its own process group, which Ctrl-C in a terminal does not reach.
        command.args(arguments).arg(place.path()).process_group(0).stderr(Stdio::piped()).output()
    };
    let output = run().map_err(|cause| MountFailure::NoProgram { program, cause })?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    let place = match place {
        FormatTarget::File(_, folder) => folder.to_owned(),
        FormatTarget::Device(device) => device.as_ref().to_owned(),
    };
    Err(MountFailure::Program { program, place, status: output.status.to_string(), said })
}

/// Whether the file system at a folder is mounted without journal replay.
pub(super) fn skips_journal(dir: &Path) -> bool {
    // Both file systems show this name, whichever option was given.
    mounts::at(dir).is_some_and(|mount| mount.has_option("norecovery"))
}

/// Discards the whole device and its page cache: it reads as zero. Refused while another process, `mkfs` included,
/// has the device open exclusively.
pub(super) fn wipe(device: &Path) -> io::Result<()> {
    let opened = open_exclusively(device)?;
    let bytes = super::loopdev::size_bytes(device).ok_or(io::ErrorKind::NotFound)?;
    let flags = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
    let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
    retry_on_eintr(|| Ok(fallocate(&opened, flags, 0, bytes)?))
}

pub(super) fn open_exclusively(device: &Path) -> io::Result<File> {
    let flags = OFlag::O_WRONLY | OFlag::O_EXCL | OFlag::O_CLOEXEC;
    Ok(when_free(device, || nix::fcntl::open(device, flags, Mode::empty()))?.into())
}

/// Repeats a claim of a device that is busy but not mounted. A child that another thread has forked shares an
/// earlier claim until it executes its program.
fn when_free<T>(device: &Path, claim: impl Fn() -> nix::Result<T>) -> nix::Result<T> {
    let mut outcome = claim();
    let is_busy = |outcome: &nix::Result<T>| matches!(outcome, Err(Errno::EBUSY));
    if is_busy(&outcome) && super::elsewhere::mounts_of(device).is_empty() {
        let began = Instant::now();
        while is_busy(&outcome) && began.elapsed() < FREE_WITHIN {
            std::thread::sleep(super::CHECK_EVERY);
            outcome = claim();
        }
    }
    outcome
}

/// Finds a program in PATH, or in /usr/sbin, /sbin and /usr/bin, which the PATH of some users lacks.
///
/// # Errors
/// It is in none of them.
#[doc(hidden)]
pub fn find_program(name: &str) -> io::Result<PathBuf> {
    let searched = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&searched)
        .chain(["/usr/sbin".into(), "/sbin".into(), "/usr/bin".into()])
        .map(|folder| folder.join(name))
        .find(|path| path.is_file())
        .ok_or_else(|| io::ErrorKind::NotFound.into())
}

pub(super) fn mount(
    kind: FileSystem,
    device: &Path,
    dir: &Path,
    (read_only, options): (bool, &str),
) -> Result<(), MountFailure> {
    let (mut flags, own) = super::options::split(options);
    flags.set(MsFlags::MS_RDONLY, read_only);
    let mount = |more: Option<&str>| {
        // The user's options come later, so `barrier` still turns flushes on.
        let all = kind.option_without_flushes().into_iter().chain(own.iter().copied()).chain(more);
        let text = all.collect::<Vec<_>>().join(",");
        when_free(device, || {
            nix::mount::mount(Some(device), dir, Some(kind.name()), flags, Some(text.as_str()))
        })
    };
    let mut mounted = mount(None);
    if let Err(refusal) = mounted {
        for options in kind.next_options(refusal, read_only) {
            mounted = mount(Some(*options));
            if mounted.is_ok() {
                break;
            }
        }
    }
    mounted.map_err(|errno| {
        let (device, dir) = (device.to_owned(), dir.to_owned());
        let cause = match errno {
            Errno::EINVAL if !own.is_empty() => io::Error::other(format!(
                "it refuses one of the options {}, or is damaged; `dmesg` says which",
                own.join(",")
            )),
            _ => errno.into(),
        };
        MountFailure::Mount { kind: kind.name(), device, dir, cause }
    })
}

/// Unmounts a folder. It is no error if nothing is mounted there.
pub(super) fn unmount(dir: &Path) -> Result<(), MountFailure> {
    match nix::mount::umount2(dir, MntFlags::empty()) {
        Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => Ok(()),
        Err(Errno::EBUSY) => Err(MountFailure::InUse(dir.to_owned())),
        Err(errno) => Err(MountFailure::Unmount { dir: dir.to_owned(), cause: errno.into() }),
    }
}

/// Unmounts a folder even if it is in use. The connection of a FUSE file system is aborted, so that nothing waits
/// for its daemon any more. It is no error if nothing is mounted there.
pub(super) fn unmount_by_force(dir: &Path) -> io::Result<()> {
    match nix::mount::umount2(dir, MntFlags::MNT_FORCE | MntFlags::MNT_DETACH) {
        Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => Ok(()),
        // Only the setuid helper may unmount for users other than root.
        Err(Errno::EPERM) => {
            let status = Command::new("fusermount3").args(["-u", "-z"]).arg(dir).status()?;
            if status.success() { Ok(()) } else { Err(io::ErrorKind::PermissionDenied.into()) }
        }
        Err(errno) => Err(errno.into()),
    }
}

/// syncfs(2).
pub(super) fn sync(dir: &Path) -> io::Result<()> {
    Ok(nix::unistd::syncfs(File::open(dir)?)?)
}

/// syncfs(2) in a separate process. While a volume is stuck, a process in this call cannot be killed; the caller, which
/// only waits for that process, can be.
pub(super) fn syncfs_in_subprocess(dir: &Path) -> io::Result<()> {
    // A "not found" error must refer to the folder, not to the program.
    let program = find_program("sync").map_err(|_| io::Error::other("cannot find `sync`"))?;
    let mut command = Command::new(program);
    // Opened here, because a path through /proc/PID/root ends with that process.
    command.args(["-f", "/proc/self/fd/0"]).stdin(File::open(dir)?).stdout(Stdio::null());
    // Its own process group, because Ctrl-C signals a whole group.
    let output = command.current_dir("/").process_group(0).stderr(Stdio::piped()).output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}

/// Whether something is mounted at a folder, given by its full path. Reads only the mount table, so that a stuck
/// file system cannot block it.
pub(super) fn is_mounted(dir: &Path) -> bool {
    mounts::at(dir).is_some()
}

/// Source and type of the topmost mount at a folder.
pub(super) fn mounted_at(dir: &Path) -> Option<(PathBuf, String)> {
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let found = mounts::at(&dir)?;
    Some((found.source, found.kind))
}

/// Mount points of these devices.
pub(super) fn mounted_from(devices: &[impl AsRef<Path>]) -> Vec<PathBuf> {
    let is_ours = |mount: &MountEntry| devices.iter().any(|device| device.as_ref() == mount.source);
    mounts::of_process("/proc/self").into_iter().filter(is_ours).map(|mount| mount.dir).collect()
}

/// Mount points within a folder, given by its full path.
pub(super) fn mounted_below(dir: &Path) -> Vec<PathBuf> {
    let dirs = mounts::of_process("/proc/self").into_iter().map(|mount| mount.dir);
    dirs.filter(|place| place != dir && place.starts_with(dir)).collect()
}

/// Device number (major, minor) of the file system that is mounted at a folder, given by its full path.
pub(super) fn number_of_mount(dir: &Path) -> Option<(u32, u32)> {
    let number = mounts::at(dir)?.number;
    let (major, minor) = number.split_once(':')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_file_system_takes_as_much_room_as_was_measured() {
        let mib = |kind: FileSystem, size_bytes| kind.image_bytes_max(size_bytes) >> 20;
        let measured =
            [(1 << 30, 65, 1), (100 << 30, 65, 6), (1 << 40, 513, 16), (8 << 40, 2039, 113)];
        for (size_bytes, xfs, ext4) in measured {
            assert!((xfs..xfs + 64).contains(&mib(FileSystem::Xfs, size_bytes)));
            assert!((ext4..ext4 + 64).contains(&mib(FileSystem::Ext4, size_bytes)));
        }
        assert_eq!(mib(FileSystem::Ext4, 1 << 20), 1);
    }

    #[test]
    fn a_copy_of_an_xfs_is_shown_whole_unless_its_journal_cannot_be_replayed() {
        let next = FileSystem::Xfs.next_options(Errno::EINVAL, true);
        assert_eq!(next, ["nouuid", "norecovery,nouuid"]);
        assert_eq!(FileSystem::Xfs.next_options(Errno::EROFS, true), ["norecovery,nouuid"]);
        assert_eq!(FileSystem::Xfs.next_options(Errno::EINVAL, false), ["nouuid"]);
        assert_eq!(FileSystem::Ext4.next_options(Errno::EROFS, true), ["noload"]);
        assert!(FileSystem::Ext4.next_options(Errno::EROFS, false).is_empty());
    }
}
