//! For commands: kills an attach daemon that does not answer.

use super::timeouts::{CHECK_EVERY, GONE_WITHIN};
use crate::daemon_api::protocol::CONTROL_SOCKET;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use nix::unistd::Pid;
use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Instant;

/// Kills the daemon of this folder, if there is one that does not answer, and returns when it has exited. Its FUSE
/// file must have been unmounted before: a process that waits for its own FUSE file cannot be killed.
///
/// # Errors
/// It does not exit, or is in a PID namespace that is not visible here.
pub fn kill_silent(state_dir: &Path) -> io::Result<()> {
    let until = Instant::now() + GONE_WITHIN;
    while let Ok(stream) = UnixStream::connect(state_dir.join(CONTROL_SOCKET)) {
        let listens = checked_peer_pid(getsockopt(&stream, PeerCredentials)?.pid())?;
        match kill(listens, Signal::SIGKILL) {
            Ok(()) | Err(Errno::ESRCH) => {}
            Err(error) => return Err(error.into()),
        }
        if Instant::now() >= until {
            return Err(io::ErrorKind::TimedOut.into());
        }
        std::thread::sleep(CHECK_EVERY);
    }
    Ok(())
}

/// The process at the other end of a socket. The kernel gives 0 for a process in a PID namespace that is not
/// visible here, and kill(2) with a number below 1 would signal process groups, starting with the caller's.
fn checked_peer_pid(number: i32) -> io::Result<Pid> {
    if number > 0 {
        return Ok(Pid::from_raw(number));
    }
    let why = "the attach daemon runs in a PID namespace that is not visible here; run this command in its \
               container, or on the host";
    Err(io::Error::new(io::ErrorKind::NotFound, why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_is_not_seen_is_no_group_of_processes() {
        assert_eq!(checked_peer_pid(7).unwrap(), Pid::from_raw(7));
        for number in [0, -1, -7] {
            assert!(checked_peer_pid(number).unwrap_err().to_string().contains("PID namespace"));
        }
    }
}
