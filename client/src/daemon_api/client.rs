//! Asks a running attach daemon through its control socket. All functions block.

use super::error::DaemonError;
use super::protocol::{
    ANSWER_WITHIN, CLIENTS_LEAVE_WITHIN, CONTROL_SOCKET, ControlReply, ControlRequest, SearchResult,
};
use super::status::{DaemonReport, DaemonStatus, MachineOptions};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream as BlockingStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Timeout of a status request: a daemon answers within milliseconds, or within seconds on a busy host, unless it
/// hangs.
const STATUS_WITHIN: Duration = Duration::from_secs(5);
/// Longest reply that a command reads.
const ANSWER_BYTES_MAX: u64 = 1 << 20;

/// Status of this folder's daemon.
///
/// # Errors
/// There is none, or it does not answer.
pub fn status(state_dir: &Path) -> Result<DaemonStatus, DaemonError> {
    report(state_dir).map(|report| report.status)
}

/// [`status`] with the daemon's NBD clients and its progress.
///
/// # Errors
/// Those of [`status`].
pub fn report(state_dir: &Path) -> Result<DaemonReport, DaemonError> {
    request_report(state_dir, 0, STATUS_WITHIN)
}

/// The status and the completed requests, for metrics; daemons of earlier releases count none. A daemon that hangs
/// must not outlast the scrape.
///
/// # Errors
/// If the daemon does not answer within a second.
pub fn figures(
    state_dir: &Path,
) -> Result<(DaemonStatus, Vec<crate::activity::RequestCounts>), DaemonError> {
    let within = Duration::from_secs(1);
    let status = request_report(state_dir, 0, within)?.status;
    match ask(&state_dir.join(CONTROL_SOCKET), ControlRequest::Counts, within) {
        Ok(ControlReply::Counts(counts)) => Ok((status, counts)),
        _other => Ok((status, Vec::new())),
    }
}

/// What this folder's daemon does for a virtual machine now: nothing, if it does not say.
#[must_use]
pub fn machine(state_dir: &Path) -> MachineOptions {
    match ask(&state_dir.join(CONTROL_SOCKET), ControlRequest::Machine, STATUS_WITHIN) {
        Ok(ControlReply::Machine(machine)) => machine,
        _other => MachineOptions::default(),
    }
}

/// As [`report`], after waiting briefly for NBD clients with write access to disconnect. Waits for a busy daemon,
/// because the command cannot continue without the answer.
pub(crate) fn report_when_unused(state_dir: &Path) -> Result<DaemonReport, DaemonError> {
    let unused_within = CLIENTS_LEAVE_WITHIN.as_millis();
    request_report(state_dir, u64::try_from(unused_within).unwrap_or(u64::MAX), ANSWER_WITHIN)
}

/// Has the daemon provide its ublk device.
pub(crate) fn ublk_device(state_dir: &Path, sector_bytes: u32) -> Result<PathBuf, DaemonError> {
    let question = ControlRequest::Ublk { sector_bytes };
    match ask(&state_dir.join(CONTROL_SOCKET), question, ANSWER_WITHIN)? {
        ControlReply::Device(device) => Ok(device),
        ControlReply::Failed(reason) => Err(DaemonError::Refused(reason)),
        _ => Err(DaemonError::Refused("unexpected reply type".to_owned())),
    }
}

/// The first non-zero byte at or after `from` of the volume that this folder's daemon serves.
///
/// # Errors
/// There is no daemon, or it cannot read the volume.
pub(crate) fn first_content(state_dir: &Path, mut from: u64) -> Result<Option<u64>, DaemonError> {
    loop {
        let question = ControlRequest::Content { from };
        let socket = state_dir.join(CONTROL_SOCKET);
        match ask(&socket, question, ANSWER_WITHIN)? {
            ControlReply::Content(SearchResult { found: true, zero_until, .. }) => {
                return Ok(Some(zero_until));
            }
            ControlReply::Content(SearchResult { over: true, .. }) => return Ok(None),
            ControlReply::Content(SearchResult { zero_until, .. }) => from = zero_until,
            ControlReply::Failed(reason) => return Err(DaemonError::Refused(reason)),
            ControlReply::Status(_)
            | ControlReply::Counts(_)
            | ControlReply::Machine(_)
            | ControlReply::Device(_)
            | ControlReply::Ended(_)
            | ControlReply::Stuck(_)
            | ControlReply::NotFenced(_) => {
                return Err(DaemonError::Refused("unexpected reply type".to_owned()));
            }
        }
    }
}

fn request_report(
    state_dir: &Path,
    unused_within_millis: u64,
    within: Duration,
) -> Result<DaemonReport, DaemonError> {
    let question = ControlRequest::Status { unused_within_millis };
    match ask(&state_dir.join(CONTROL_SOCKET), question, within)? {
        ControlReply::Status(report) => Ok(*report),
        ControlReply::Failed(reason) => Err(DaemonError::Refused(reason)),
        ControlReply::Content(_)
        | ControlReply::Device(_)
        | ControlReply::Counts(_)
        | ControlReply::Machine(_)
        | ControlReply::Ended(_)
        | ControlReply::Stuck(_)
        | ControlReply::NotFenced(_) => {
            Err(DaemonError::Refused("unexpected reply type".to_owned()))
        }
    }
}

/// Sends a request to a daemon and waits for the reply; for commands.
pub(crate) fn ask(
    socket: &Path,
    question: ControlRequest,
    within: Duration,
) -> Result<ControlReply, DaemonError> {
    let answer = serde_json::to_string(&question)
        .map_err(io::Error::from)
        .and_then(|question| exchange(socket, &question, within))
        .and_then(|answer| Ok(serde_json::from_str(&answer)?));
    answer.map_err(|cause| DaemonError::Ask { socket: socket.to_owned(), cause })
}

/// Checks that the daemon's process is running, even if it is busy; a suspended process does not answer.
pub(crate) fn runs(socket: &Path, within: Duration) -> Result<(), DaemonError> {
    let answered = exchange(socket, "", within);
    answered.map(drop).map_err(|cause| DaemonError::Ask { socket: socket.to_owned(), cause })
}

/// Sends one line and returns the line of the reply.
fn exchange(socket: &Path, line: &str, within: Duration) -> io::Result<String> {
    let mut stream = BlockingStream::connect(socket)?;
    stream.set_read_timeout(Some(within))?;
    stream.write_all(format!("{line}\n").as_bytes())?;
    let mut answer = String::new();
    BufReader::new(stream.take(ANSWER_BYTES_MAX)).read_line(&mut answer)?;
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixListener;

    #[test]
    fn a_daemon_that_is_too_busy_for_a_status_still_says_who_uses_the_volume() {
        let folder = tempfile::tempdir().unwrap();
        let daemon = UnixListener::bind(folder.path().join(CONTROL_SOCKET)).unwrap();
        std::thread::scope(|threads| {
            let asks = threads.spawn(|| report_when_unused(folder.path()));
            let (mut busy, _) = daemon.accept().unwrap();
            assert!(status(folder.path()).is_err(), "the daemon does not answer");
            let answer = ControlReply::Status(Box::default());
            writeln!(busy, "{}", serde_json::to_string(&answer).unwrap()).unwrap();
            asks.join().unwrap().unwrap();
        });
    }
}
