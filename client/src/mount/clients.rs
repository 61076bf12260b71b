//! Checks before a mount whether NBD clients have the volume open for writing.
//!
//! Only its attach daemon knows them: they may be virtual machines, or on other hosts.

use super::{MountFailure, attachment_of};
use crate::daemon_api::client as daemon;
use crate::daemon_api::error::DaemonError;
use crate::daemon_api::protocol::IS_ENDING;
use crate::peer;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

/// Longest wait for the next daemon after one has ended: its clients will connect to that one. It syncs several files
/// before it answers.
const NEXT_WITHIN: Duration = Duration::from_secs(30);
/// Interval between attempts to reach it.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// Checks that no NBD client has the volume of this file open for writing; waits a moment for those that are
/// leaving.
///
/// # Errors
/// There is one, or the daemon does not answer.
pub(super) fn wait_none(file: &Path) -> Result<(), MountFailure> {
    match ask(|| daemon::report_when_unused(attachment_of(file))) {
        Ok(report) if report.writing_clients() == 0 => Ok(()),
        Ok(report) => Err(MountFailure::UsedByNbd {
            count: report.writing_clients(),
            clients: report.nbd_clients,
        }),
        // Without a daemon there are no clients.
        Err(DaemonError::Ask { cause, .. }) if cause.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(MountFailure::UsersNotSeen(error.to_string())),
    }
}

/// Sends a request to an attach daemon. If that has ended or is ending, waits for the next one and asks again.
pub(super) fn ask<T>(question: impl Fn() -> Result<T, DaemonError>) -> Result<T, DaemonError> {
    let until = Instant::now() + NEXT_WITHIN;
    loop {
        let answer = question();
        let has_ended = match &answer {
            Err(DaemonError::Ask { cause, .. }) => peer::has_ended(cause),
            Err(DaemonError::Refused(why)) => why == IS_ENDING,
            _ => false,
        };
        if !has_ended || Instant::now() >= until {
            return answer;
        }
        std::thread::sleep(CHECK_EVERY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::io::Write;
    use std::os::unix::net::UnixStream;

    #[test]
    fn a_daemon_that_ends_before_it_is_asked_is_asked_again() {
        let (mut here, there) = UnixStream::pair().unwrap();
        drop(there);
        let cause = Cell::new(here.write_all(b"?").err());
        let answered = ask(|| match cause.take() {
            Some(cause) => Err(DaemonError::Ask { socket: "control.sock".into(), cause }),
            None => Ok("the next daemon"),
        });
        assert_eq!(answered.unwrap(), "the next daemon");
    }

    #[test]
    fn a_daemon_that_is_ending_is_followed_by_the_next_one() {
        let is_ending = Cell::new(true);
        let answered = ask(|| match is_ending.take() {
            true => Err(DaemonError::Refused(IS_ENDING.to_owned())),
            false => Ok("the next daemon"),
        });
        assert_eq!(answered.unwrap(), "the next daemon");
    }
}
