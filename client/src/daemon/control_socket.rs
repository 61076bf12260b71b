//! Serves the attach daemon's control socket, whose protocol is in `client/src/daemon_api/protocol.rs`.
//!
//! Only the daemon's user may open the socket (mode 0600). A request is at most [`LINE_BYTES_MAX`] long. Any other line
//! gets an error at once, whatever the daemon is doing, so an empty line serves as a liveness probe.

use super::copy;
use crate::daemon_api::protocol::{
    CONTROL_SOCKET, ControlReply, ControlRequest, IS_ENDING, NOT_A_QUESTION,
};
use crate::task::CopyStarter;
use ashlar_env::task::{Task, spawn_named};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot, watch};

/// Longest request.
const LINE_BYTES_MAX: usize = 1024;
/// Pause when the process is out of file descriptors, until some are closed.
const NO_FILES_PAUSE: Duration = Duration::from_millis(100);
/// Timeout for writing the last reply before the process exits. The wait ends if the caller is gone; only a busy host
/// makes it long.
const ANSWER_OUT_WITHIN: Duration = Duration::from_secs(10);
/// Timeout for a client's request.
const REQUEST_WITHIN: Duration = Duration::from_secs(5);

/// A request, and where its reply goes.
#[derive(Debug)]
pub(super) struct PendingCommand {
    pub(super) question: ControlRequest,
    answer: oneshot::Sender<ControlReply>,
    /// Closed when the reply has been written, or cannot be.
    written: oneshot::Receiver<()>,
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

/// The control socket. It is served from [`Self::listen`] until this value is dropped.
pub(super) struct ControlSocket {
    asked: mpsc::Receiver<PendingCommand>,
    _listening: Option<Task<()>>,
    copy_starter: watch::Sender<CopyStarter>,
}

impl ControlSocket {
    /// Prepares a socket on which no command arrives yet. `copy_starter` serves the exports of the volume's content.
    pub(super) fn new(copy_starter: CopyStarter) -> Self {
        let (asked, copy_starter) = (mpsc::channel(1).1, watch::Sender::new(copy_starter));
        Self { asked, _listening: None, copy_starter }
    }

    /// Binds the socket in the daemon's folder before it returns. If that fails, no command ever arrives.
    pub(super) fn listen(&mut self, folder: &Path) {
        let (ask, asked) = mpsc::channel(16);
        self.asked = asked;
        let bound = bind(&folder.join(CONTROL_SOCKET))
            .inspect_err(|error| tracing::error!(%error, "cannot serve the control socket"));
        let Ok(listener) = bound else { return };
        let serving = serve(listener, ask, self.copy_starter.subscribe());
        self._listening = Some(spawn_named("client-control-listen", serving).abort_on_drop());
    }

    /// The commands that wait for the daemon.
    pub(super) fn commands(&mut self) -> &mut mpsc::Receiver<PendingCommand> {
        &mut self.asked
    }

    /// Takes the queue of commands. Once the queue is dropped, callers are told that the daemon is ending.
    pub(super) fn take_commands(&mut self) -> mpsc::Receiver<PendingCommand> {
        std::mem::replace(&mut self.asked, mpsc::channel(1).1)
    }

    /// Makes later exports copy another volume, because a standby has taken over.
    pub(super) fn copy_from(&self, copy_starter: CopyStarter) {
        self.copy_starter.send_replace(copy_starter);
    }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon_api::status::Ended;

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
