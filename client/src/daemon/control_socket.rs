//! The attach daemon's control socket: one line of JSON as the request, one as the reply.
//!
//! `{"ask":"status"}` · `{"ask":"content","from":0}` · `{"ask":"stop","detach":true,"force":false}`. `{"ask":"export"}`
//! is answered with the content of the volume: `copy.rs`.
//!
//! Only the daemon's user may open the socket (mode 0600). A request is at most [`LINE_BYTES_MAX`] long. Any other line
//! gets an error at once, whatever the daemon is doing, so an empty line serves as a liveness probe ([`runs`]).

use super::content::SearchResult;
use super::{DaemonError, DaemonReport, Ended, Waits, copy};
use crate::task::CopyStarter;
use ashlar_env::task::{Task, spawn_named};
use serde::{Deserialize, Serialize};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream as BlockingStream;
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot, watch};

/// Longest request.
const LINE_BYTES_MAX: usize = 1024;
/// Longest reply that a command reads.
const ANSWER_BYTES_MAX: u64 = 1 << 20;
/// Pause when the process is out of file descriptors, until some are closed.
const NO_FILES_PAUSE: Duration = Duration::from_millis(100);
/// Timeout for writing the last reply before the process exits. The wait ends if the caller is gone; only a busy host
/// makes it long.
const ANSWER_OUT_WITHIN: Duration = Duration::from_secs(10);
/// Timeout for a client's request.
const REQUEST_WITHIN: Duration = Duration::from_secs(5);

/// Reply of a daemon that is ending.
pub(crate) const IS_ENDING: &str = "the daemon is ending";
/// Start of the reply to a request that this release does not know.
pub(crate) const NOT_A_QUESTION: &str = "not a question";

/// A request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "ask", rename_all = "lowercase")]
pub(super) enum ControlRequest {
    /// Report the status.
    Status {
        /// Wait up to this long until no NBD client has the volume open for writing.
        #[serde(default)]
        unused_within_millis: u64,
    },
    /// Report the completed requests.
    Counts,
    /// Report what it does for a virtual machine.
    Machine,
    /// Find the first byte that is not zero.
    Content {
        /// Where to start.
        from: u64,
    },
    /// Provide a ublk device.
    Ublk {
        /// The size of its sectors.
        sector_bytes: u32,
    },
    /// End the daemon.
    Stop {
        /// End the attachment too.
        detach: bool,
        /// Let pending requests fail.
        #[serde(default)]
        force: bool,
    },
}

/// A reply.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum ControlReply {
    /// The status.
    Status(Box<DaemonReport>),
    /// The completed requests of each kind.
    Counts(Vec<crate::activity::RequestCounts>),
    /// Progress of the search for content.
    Content(SearchResult),
    /// What it does for a virtual machine.
    Machine(super::MachineOptions),
    /// A ublk device.
    Device(std::path::PathBuf),
    /// The daemon has stopped and exits.
    Ended(Ended),
    /// Rejected, because requests are pending.
    Stuck(Waits),
    /// The daemon has stopped, but the control plane still has the attachment on record.
    NotFenced(String),
    /// Refused or failed, with the reason.
    Failed(String),
}

/// A request, and where its reply goes.
#[derive(Debug)]
pub(super) struct PendingCommand {
    pub(super) question: ControlRequest,
    pub(super) answer: oneshot::Sender<ControlReply>,
    /// Closed when the reply has been written, or cannot be.
    pub(super) written: oneshot::Receiver<()>,
}

impl PendingCommand {
    pub(super) fn reply(self, reply: ControlReply) {
        if self.answer.send(reply).is_err() {
            tracing::debug!("the caller did not wait for the answer");
        }
    }

    /// Like [`Self::reply`], but returns only when the reply has been written: the process ends next.
    pub(super) async fn reply_last(self, reply: ControlReply) {
        let Self { answer, written, .. } = self;
        if answer.send(reply).is_err() {
            tracing::debug!("the caller did not wait for the answer");
        } else if tokio::time::timeout(ANSWER_OUT_WITHIN, written).await.is_err() {
            tracing::debug!("the caller did not read the answer in time");
        }
    }
}

/// Binds the socket before it returns, and serves it until the task is dropped.
pub(super) fn start(
    socket: &Path,
    asked: mpsc::Sender<PendingCommand>,
    copy_starter: watch::Receiver<CopyStarter>,
) -> Option<Task<()>> {
    let bound = bind(socket)
        .inspect_err(|error| tracing::error!(%error, "cannot serve the control socket"));
    Some(
        spawn_named("client-control-listen", serve(bound.ok()?, asked, copy_starter))
            .abort_on_drop(),
    )
}

fn bind(socket: &Path) -> io::Result<UnixListener> {
    let beginning = socket.with_extension("new");
    match std::fs::remove_file(&beginning) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => {}
    }
    let listener = UnixListener::bind(&beginning)?;
    std::fs::set_permissions(&beginning, std::fs::Permissions::from_mode(0o600))?;
    // Replace the previous daemon's socket atomically: a missing socket would imply that the volume has no clients.
    std::fs::rename(&beginning, socket)?;
    Ok(listener)
}

async fn serve(
    listener: UnixListener,
    asked: mpsc::Sender<PendingCommand>,
    copy_starter: watch::Receiver<CopyStarter>,
) {
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection on the control socket");
                tokio::time::sleep(NO_FILES_PAUSE).await;
                continue;
            }
        };
        let (asked, copy_starter) = (asked.clone(), copy_starter.borrow().clone());
        spawn_named("client-control", async move {
            if let Err(error) = answer_one(stream, asked, &copy_starter).await {
                tracing::debug!(%error, "a connection to the control socket failed");
            }
        });
    }
}

async fn answer_one(
    mut stream: UnixStream,
    asked: mpsc::Sender<PendingCommand>,
    copy_starter: &CopyStarter,
) -> io::Result<()> {
    // Dropping it at the end of this function closes the channel.
    let (_written, written_in) = oneshot::channel::<()>();
    let mut line = Vec::new();
    let read = async {
        let mut limited = (&mut stream).take(LINE_BYTES_MAX as u64);
        let mut byte = [0_u8];
        while limited.read(&mut byte).await? == 1 {
            if byte == *b"\n" {
                return Ok(());
            }
            line.extend_from_slice(&byte);
        }
        Err(io::Error::from(io::ErrorKind::InvalidData))
    };
    let whole = tokio::time::timeout(REQUEST_WITHIN, read).await.unwrap_or(Ok(()));
    if whole.is_ok() && copy::is_wanted(&line) {
        return copy::serve(stream, copy_starter).await;
    }
    let answer = match (whole, serde_json::from_slice::<ControlRequest>(&line)) {
        (Ok(()), Ok(question)) => {
            let (answer, wait) = oneshot::channel();
            let asking = PendingCommand { question, answer, written: written_in };
            let gone = || ControlReply::Failed(IS_ENDING.to_owned());
            match asked.send(asking).await {
                Ok(()) => wait.await.unwrap_or_else(|_| gone()),
                Err(_) => gone(),
            }
        }
        (Err(error), _) => ControlReply::Failed(format!("cannot read the request: {error}")),
        (_, Err(error)) => ControlReply::Failed(format!("{NOT_A_QUESTION}: {error}")),
    };
    let mut text = serde_json::to_vec(&answer)?;
    text.push(b'\n');
    stream.write_all(&text).await
}

/// Sends a request to a daemon and waits for the reply; for commands.
pub(super) fn ask(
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
pub(super) fn runs(socket: &Path, within: Duration) -> Result<(), DaemonError> {
    let answered = exchange(socket, "", within);
    answered.map(drop).map_err(|cause| DaemonError::Ask { socket: socket.to_owned(), cause })
}

/// Whether a socket exchange failed because the peer process exited, at whatever stage.
pub(crate) fn has_ended(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionRefused | ConnectionReset | UnexpectedEof)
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

    #[tokio::test(start_paused = true)]
    async fn the_last_reply_is_written_before_the_process_ends_on_a_busy_host_too() {
        let (answer, answered) = oneshot::channel();
        let (writing, written) = oneshot::channel::<()>();
        let question = ControlRequest::Stop { detach: true, force: false };
        let request = PendingCommand { question, answer, written };
        let write = async {
            drop(answered.await.unwrap());
            tokio::time::sleep(Duration::from_secs(3)).await;
            drop(writing);
        };
        tokio::select! {
            () = request.reply_last(ControlReply::Ended(Ended::default())) => {
                panic!("the process ends without its reply")
            }
            () = write => {}
        }
    }
}
