//! The kernel's side of a FUSE file: the mount and its connection descriptor.

use crate::fd_passing;
use ashlar_env::syscall::retry_on_eintr;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::mount::{MntFlags, MsFlags};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

const DEVICE: &str = "/dev/fuse";
/// Selects the signal for a broken lease (`linux/fcntl.h`); missing in `libc`.
const F_SETSIG: libc::c_int = 10;
/// setuid program that mounts for users other than root.
const HELPER: &str = "fusermount3";

/// The connection to the kernel. The mount exists as long as a process has it open.
#[derive(Debug)]
pub(super) struct Kernel(pub(super) OwnedFd);

impl Kernel {
    /// Mounts the file system at `dir`; it can be used once its first message is answered.
    pub(super) fn mount(dir: &Path, source: &str, read_only: bool) -> io::Result<Self> {
        let device = OpenOptions::new().read(true).write(true).open(DEVICE)?;
        let mut flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        if read_only {
            flags |= MsFlags::MS_RDONLY;
        }
        let (user, group) = (nix::unistd::getuid(), nix::unistd::getgid());
        let number = device.as_raw_fd();
        let data = format!("fd={number},rootmode=40000,user_id={user},group_id={group}");
        let kernel = match nix::mount::mount(Some(source), dir, Some("fuse"), flags, Some(&*data)) {
            Ok(()) => Self(device.into()),
            Err(Errno::EPERM) => Self(mount_by_helper(dir, source, read_only)?),
            Err(error) => return Err(error.into()),
        };
        kernel.make_nonblocking()?;
        Ok(kernel)
    }

    /// Makes [`Self::read`] non-blocking.
    fn make_nonblocking(&self) -> io::Result<()> {
        let flags = OFlag::from_bits_retain(fcntl(&self.0, FcntlArg::F_GETFL)?);
        fcntl(&self.0, FcntlArg::F_SETFL(flags | OFlag::O_NONBLOCK))?;
        Ok(())
    }

    /// Reads the next message; none if there is none yet.
    pub(super) fn read(&self, into: &mut [u8]) -> io::Result<Option<usize>> {
        loop {
            match nix::unistd::read(&self.0, into) {
                Ok(len) => return Ok(Some(len)),
                // The request was interrupted meanwhile.
                Err(Errno::ENOENT | Errno::EINTR) => {}
                Err(Errno::EAGAIN) => return Ok(None),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Sends a reply or a notification, atomically.
    pub(super) fn send(&self, parts: &[IoSlice<'_>]) -> io::Result<()> {
        Ok(nix::sys::uio::writev(&self.0, parts).map(drop)?)
    }

    /// Waits for a message, or for the other end of `stop` to be closed.
    pub(super) fn wait(&self, stop: &UnixStream) -> io::Result<()> {
        let readable = PollFlags::POLLIN;
        let mut both = [PollFd::new(self.0.as_fd(), readable), PollFd::new(stop.as_fd(), readable)];
        match poll(&mut both, PollTimeout::NONE) {
            Ok(_) | Err(Errno::EINTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

/// Waits for the other end of `stop` to be closed, but no longer than `within`.
pub(super) fn wait_for_stop(stop: &UnixStream, within: Duration) -> io::Result<()> {
    let within = PollTimeout::try_from(within).unwrap_or(PollTimeout::MAX);
    match poll(&mut [PollFd::new(stop.as_fd(), PollFlags::POLLIN)], within) {
        Ok(_) | Err(Errno::EINTR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Whether the file system of this connection is still mounted or in use.
pub(crate) fn is_connected(connection: &OwnedFd) -> bool {
    let mut one = [PollFd::new(connection.as_fd(), PollFlags::empty())];
    // A signal interrupts even a poll with a zero timeout.
    let polled = retry_on_eintr(|| Ok(poll(&mut one, PollTimeout::ZERO)?));
    polled.is_ok()
        && one.iter().all(|fd| !fd.revents().is_some_and(|e| e.contains(PollFlags::POLLERR)))
}

fn mount_by_helper(dir: &Path, source: &str, read_only: bool) -> io::Result<OwnedFd> {
    let (ours, theirs) = UnixStream::pair()?;
    let mut options = format!("fsname={source},nosuid,nodev");
    if read_only {
        options.push_str(",ro");
    }
    // The helper sends the connection over a descriptor that is given by number: here, its standard input.
    let helper = Command::new(HELPER)
        .args(["-o", &options, "--"])
        .arg(dir)
        .env("_FUSE_COMMFD", "0")
        .stdin(Stdio::from(OwnedFd::from(theirs)))
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    let (_, connection) = fd_passing::receive(ours.as_fd(), &mut [0])?;
    let output = helper.wait_with_output()?;
    connection.ok_or_else(|| {
        let said = String::from_utf8_lossy(&output.stderr);
        io::Error::other(format!(
            "{}; `attach --no-fuse` needs no right to mount, and serves NBD",
            said.trim()
        ))
    })
}

/// Whether a program or a loop device has a file open on this host, in any mount namespace.
pub(crate) fn is_open(path: &Path) -> io::Result<bool> {
    is_open_by_others(&OpenOptions::new().read(true).open(path)?)
}

/// The same, ignoring the caller's own read-only descriptor. The kernel grants a write lease only if no other open file
/// exists.
pub(crate) fn is_open_by_others(file: &File) -> io::Result<bool> {
    is_lease_refused(file, libc::F_WRLCK)
}

/// Whether a file is open for writing anywhere on this host, in whatever mount namespace. The caller has it open
/// for reading. The kernel grants a read lease only if it is not.
pub(crate) fn is_open_for_writing(file: &File) -> io::Result<bool> {
    is_lease_refused(file, libc::F_RDLCK)
}

/// Whether the kernel denies a lease because of conflicting opens; a granted lease is released at once.
fn is_lease_refused(file: &File, kind: libc::c_int) -> io::Result<bool> {
    // An open by another process in between breaks the lease, and the kernel sends a signal. The default, SIGIO,
    // would end this process; SIGURG is ignored.
    control(file, F_SETSIG, libc::SIGURG)?;
    match control(file, libc::F_SETLEASE, kind) {
        Ok(()) => control(file, libc::F_SETLEASE, libc::F_UNLCK).map(|()| false),
        Err(error) if error.raw_os_error() == Some(libc::EAGAIN) => Ok(true),
        Err(error) => Err(error),
    }
}

fn control(file: &File, what: libc::c_int, value: libc::c_int) -> io::Result<()> {
    #[allow(unsafe_code, reason = "nix does not support file leases")]
    // SAFETY: both commands used here take a number, not a pointer; the descriptor is open.
    let done = unsafe { libc::fcntl(file.as_raw_fd(), what, value) };
    if done < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Unmounts a folder that is not in use. It is no error if nothing is mounted there.
pub(super) fn unmount(dir: &Path) -> io::Result<()> {
    match nix::mount::umount2(dir, MntFlags::empty()) {
        Ok(()) | Err(Errno::EINVAL) => Ok(()),
        Err(Errno::EPERM) => unmount_by_helper(dir, &["-u"]),
        Err(error) => Err(error.into()),
    }
}

/// Unmounts what a killed daemon has left at a folder, even if it is in use.
pub(crate) fn unmount_dead(dir: &Path) -> io::Result<()> {
    match nix::mount::umount2(dir, MntFlags::MNT_DETACH) {
        Ok(()) => Ok(()),
        Err(Errno::EPERM) => unmount_by_helper(dir, &["-u", "-z"]),
        Err(error) => Err(error.into()),
    }
}

/// Only the setuid helper may unmount for users other than root.
fn unmount_by_helper(dir: &Path, options: &[&str]) -> io::Result<()> {
    let output = Command::new(HELPER).args(options).arg("--").arg(dir).output()?;
    match output.status.success() {
        true => Ok(()),
        false => Err(io::ErrorKind::ResourceBusy.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_helper_of_users_without_root_unmounts_what_a_killed_daemon_has_left() {
        let folder = tempfile::tempdir().unwrap();
        let has_helper = Command::new(HELPER).arg("--version").output().is_ok();
        let mounted = has_helper.then(|| Kernel::mount(folder.path(), "ashlar-test", false));
        let Some(Ok(kernel)) = mounted else {
            return ashlar_test_size::skip("this user cannot mount a FUSE file system");
        };
        drop(kernel);
        let dead = std::fs::metadata(folder.path()).unwrap_err();
        assert_eq!(dead.raw_os_error(), Some(libc::ENOTCONN));
        unmount_by_helper(folder.path(), &["-u", "-z"]).unwrap();
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
