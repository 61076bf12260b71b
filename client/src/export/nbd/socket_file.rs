//! Frees the path of a Unix socket. Only a socket on which nobody listens is ever removed.

use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, UnixAddr, connect, socket};
use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long the socket of a killed process may still listen, or another process may have the folder locked.
const FREE_WITHIN: Duration = Duration::from_secs(1);
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// The longest path of a socket: see unix(7).
const PATH_BYTES_MAX: usize = 107;

/// Refuses a path that is too long for a socket, with this advice.
pub(crate) fn check_length(path: &Path, advice: &str) -> io::Result<()> {
    match path.as_os_str().len() {
        ..=PATH_BYTES_MAX => Ok(()),
        bytes => {
            let why = format!(
                "the path has {bytes} bytes, and that of a socket at most {PATH_BYTES_MAX}; {advice}"
            );
            Err(io::Error::new(ErrorKind::InvalidInput, why))
        }
    }
}

/// Removes a stale socket. Keep the result until the new one listens: it locks the folder, so that of two processes
/// neither removes the other's socket.
///
/// # Errors
/// `AlreadyExists` if something else is at the path, `AddrInUse` if a process listens there.
pub(crate) fn free_socket_path(path: &Path) -> io::Result<Option<File>> {
    check_length(path, "choose a shorter one")?;
    let (path_from_root, until) = (std::path::absolute(path)?, Instant::now() + FREE_WITHIN);
    loop {
        let is_last = Instant::now() >= until;
        // Best effort: the folder may be unreadable, or locked by another program.
        let folder =
            path_from_root.parent().filter(|it| it.is_dir()).and_then(|it| File::open(it).ok());
        if is_last
            || !matches!(folder.as_ref().map(File::try_lock), Some(Err(TryLockError::WouldBlock)))
        {
            match remove_stale(path) {
                Err(error) if error.kind() == ErrorKind::AddrInUse && !is_last => {}
                outcome => return outcome.map(|()| folder),
            }
        }
        drop(folder);
        std::thread::sleep(CHECK_EVERY);
    }
}

fn remove_stale(path: &Path) -> io::Result<()> {
    let found = match path.symlink_metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        found => found?,
    };
    if !found.file_type().is_socket() {
        let why = "it exists and is not a socket; choose another path";
        return Err(io::Error::new(ErrorKind::AlreadyExists, why));
    }
    // Non-blocking, because the listener may be stopped with a full backlog.
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let probe = socket(AddressFamily::Unix, SockType::Stream, flags, None)?;
    match connect(probe.as_raw_fd(), &UnixAddr::new(path)?) {
        Err(Errno::ECONNREFUSED) => std::fs::remove_file(path),
        Err(Errno::ENOENT) => Ok(()),
        Ok(()) | Err(Errno::EAGAIN | Errno::EPROTOTYPE) => {
            let why = "another process is listening on it; choose another path";
            Err(io::Error::new(ErrorKind::AddrInUse, why))
        }
        Err(error) => Err(error.into()),
    }
}
