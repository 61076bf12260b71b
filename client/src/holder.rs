//! The holder: a small process that keeps the FUSE connection of a mounted volume open while its attach daemon
//! restarts.
//!
//! The kernel ends a FUSE mount when no process has its connection open. The daemon therefore passes a second
//! descriptor to a holder. No request passes through the holder; it sleeps while a daemon serves. When the daemon
//! has ended, programs that use the mount wait, the holder starts the daemon again (unless a supervisor does), and
//! the new daemon takes over the connection. The holder ends when it is told to, when the mount is gone, or when
//! requests of a dead daemon are lost.
//!
//! It passes the connection to any process that may open its socket in the attachment's folder (mode 0600). The
//! folder's lock ensures that there is one daemon at a time, and the daemon itself checks that it has the same
//! attachment of the same volume (`client/src/daemon/held.rs`).

mod link;
mod protocol;

use crate::export::fuse;
use crate::fd_passing;
use crate::namespace::outside;
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_env::task::spawn_thread;
use ashlar_types::backoff::{Backoff, BackoffPolicy};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use protocol::{HolderReply, HolderRequest, Incoming, line};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::oneshot;
use tokio::time::Instant;

pub(crate) use link::HolderConnection;
pub use link::{HolderCommand, hurry, let_go, status};
pub(crate) use protocol::HeldConnection;
pub use protocol::HolderStatus;

/// Timeout for a client to send its request, and to read the reply. Shorter than the next client's own timeout.
const REQUEST_WITHIN: Duration = Duration::from_secs(4);
/// The same for the daemon that started this process. A busy host may delay it; if it dies, no other daemon will
/// connect.
const FIRST_WITHIN: Duration = Duration::from_secs(30);
/// Interval of checks, while there is no daemon, whether the mount still exists.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// Backoff between starts of a daemon that fails. The first start is immediate.
const AGAIN: BackoffPolicy =
    BackoffPolicy { first: Duration::from_millis(200), max: Duration::from_secs(5) };
/// A daemon that has run for this long resets the backoff.
const STEADY_AFTER: Duration = Duration::from_secs(10);

/// Keeps the connection that a daemon passes to `listener`, until its mount has ended or `until` returns.
///
/// # Errors
/// No daemon passes a connection in time, or listening fails.
pub async fn run(
    listener: std::os::unix::net::UnixListener,
    until: impl Future<Output = ()>,
) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let listener = UnixListener::from_std(listener)?;
    let first = tokio::time::timeout(FIRST_WITHIN, first_daemon(&listener)).await??;
    let Some((mut daemon, held, kernel)) = first else { return Ok(()) };
    let held = HeldConnection { holder: std::process::id(), ..held };
    daemon.reply(&HolderReply::Done, None).await?;
    let mut holder = Holder::new(held, kernel, Some(daemon));
    tokio::select! {
        () = holder.keep(&listener) => {}
        () = until => {}
    }
    // As on a loop device, I/O fails from now on.
    if holder.daemon.is_none() {
        // Only the parent is resolved: the FUSE mount does not answer.
        let dir = holder.held.dir.clone();
        let real = dir.parent().and_then(|parent| parent.canonicalize().ok()).zip(dir.file_name());
        let file =
            real.map_or(dir.clone(), |(parent, name)| parent.join(name)).join(fuse::FILE_NAME);
        outside(move || crate::export::ublk::note::end(&file));
    }
    Ok(())
}

/// The daemon that started this process, and the connection that it passes. None if a command ends the holder first.
///
/// Other commands that arrive before the daemon are disconnected, as if the holder were exiting: it holds nothing yet.
async fn first_daemon(
    listener: &UnixListener,
) -> io::Result<Option<(HolderClient, HeldConnection, OwnedFd)>> {
    let receive = |stream| async move {
        let mut caller = HolderClient::new(stream);
        (caller.receive().await, caller)
    };
    // Serve callers concurrently: a busy host may delay any of them after it has connected.
    let mut callers = FuturesUnordered::new();
    callers.push(receive(listener.accept().await?.0));
    loop {
        tokio::select! {
            accepted = listener.accept() => callers.push(receive(accepted?.0)),
            Some((heard, caller)) = callers.next() => match heard {
                Ok((HolderRequest::Keep(held), Some(kernel))) => {
                    return Ok(Some((caller, held, kernel)));
                }
                Ok((HolderRequest::End, _)) => return Ok(None),
                Ok(_) | Err(_) => {}
            },
        }
    }
}

/// The connection and its daemon.
#[derive(Debug)]
struct Holder {
    held: HeldConnection,
    /// The command line in `held` before the current daemon took over, in case that daemon declines.
    again_before: Vec<String>,
    kernel: OwnedFd,
    /// Open as long as the daemon runs.
    daemon: Option<HolderClient>,
    /// When the daemon connected or ended.
    since: Instant,
    /// The daemon that this process has started, if it has.
    started: Option<StartedDaemon>,
    backoff: Backoff,
    rng: SeededRng,
    /// When to start the next daemon.
    start_at: Option<Instant>,
    /// The client that waits for this process to end; disconnected last.
    ended_by: Option<HolderClient>,
}

impl Holder {
    fn new(held: HeldConnection, kernel: OwnedFd, daemon: Option<HolderClient>) -> Self {
        Self {
            held,
            again_before: Vec::new(),
            kernel,
            daemon,
            since: Instant::now(),
            started: None,
            backoff: Backoff::new(AGAIN),
            rng: SeededRng::system(),
            start_at: None,
            ended_by: None,
        }
    }

    /// Returns when there is no connection left to keep.
    async fn keep(&mut self, listener: &UnixListener) {
        loop {
            let look = self.start_at.unwrap_or_else(|| Instant::now() + CHECK_EVERY);
            let is_served = self.daemon.is_some();
            let goes_on = tokio::select! {
                accepted = listener.accept() => match accepted {
                    Ok((stream, _)) => self.on_caller(HolderClient::new(stream)).await,
                    // Out of file descriptors: connections are closed soon.
                    Err(_) => {
                        tokio::time::sleep(CHECK_EVERY).await;
                        true
                    }
                },
                said = of_daemon(&mut self.daemon) => self.on_daemon(said).await,
                () = ended(&mut self.started) => {
                    self.on_daemon_exit();
                    true
                }
                () = tokio::time::sleep_until(look), if !is_served => self.on_waiting(),
            };
            if !goes_on {
                break;
            }
        }
        // A daemon that is still starting no longer has anything to take over.
        if self.daemon.is_none()
            && let Some(started) = self.started.take()
        {
            started.kill().await;
        }
    }

    /// Serves a new client; returns whether there is still a connection to keep.
    async fn on_caller(&mut self, mut caller: HolderClient) -> bool {
        let heard = tokio::time::timeout(REQUEST_WITHIN, caller.receive()).await;
        let Ok(Ok((ask, _))) = heard else { return true };
        let (told, kernel) = match ask {
            HolderRequest::End => {
                // Its socket closes when this process has ended, which is the reply.
                self.ended_by = Some(caller);
                return false;
            }
            HolderRequest::Take { again } => {
                let held = HeldConnection { again, ..self.held.clone() };
                (HolderReply::Held(held), Some(&self.kernel))
            }
            HolderRequest::Status => (HolderReply::Status(self.status()), None),
            HolderRequest::Hurry => {
                if self.start_at.is_some() {
                    self.start_at = Some(Instant::now());
                }
                (HolderReply::Done, None)
            }
            HolderRequest::Keep(_) | HolderRequest::Rested | HolderRequest::Declined => (
                HolderReply::Refused(
                    "this holder already holds another FUSE connection".to_owned(),
                ),
                None,
            ),
        };
        let said = tokio::time::timeout(REQUEST_WITHIN, caller.reply(&told, kernel)).await;
        if let (Ok(Ok(())), HolderReply::Held(held)) = (said, told) {
            tracing::info!("an attach daemon is taking over");
            self.again_before = std::mem::take(&mut self.held.again);
            self.held = HeldConnection { is_all_answered: false, ..held };
            (self.daemon, self.since, self.start_at) = (Some(caller), Instant::now(), None);
        }
        true
    }

    /// Handles a message from the daemon, or its end; returns whether there is still a connection to keep.
    async fn on_daemon(&mut self, said: io::Result<HolderRequest>) -> bool {
        match said {
            Ok(HolderRequest::End) => return false,
            Ok(HolderRequest::Rested) => {
                self.held.is_all_answered = true;
                self.confirm().await;
                return true;
            }
            Ok(HolderRequest::Declined) => {
                self.held.again = std::mem::take(&mut self.again_before);
                self.confirm().await;
                return true;
            }
            Ok(
                HolderRequest::Keep(_)
                | HolderRequest::Take { .. }
                | HolderRequest::Status
                | HolderRequest::Hurry,
            )
            | Err(_) => {}
        }
        if self.since.elapsed() >= STEADY_AFTER {
            self.backoff.reset();
        }
        (self.daemon, self.since) = (None, Instant::now());
        if !self.held.resends && !self.held.is_all_answered {
            tracing::error!(
                "the attach daemon has died with unanswered requests, which this kernel cannot resend (Linux 6.9 \
                 can): the mount is lost"
            );
            return false;
        }
        tracing::warn!(
            "the attach daemon has exited; I/O on the mount is blocked until the next one starts"
        );
        self.plan_start();
        true
    }

    /// Tells the daemon that its message has taken effect.
    async fn confirm(&mut self) {
        if let Some(daemon) = &mut self.daemon
            && let Err(error) = daemon.reply(&HolderReply::Done, None).await
        {
            tracing::debug!(%error, "the daemon did not accept the reply");
        }
    }

    fn plan_start(&mut self) {
        if self.held.again.is_empty() {
            return;
        }
        // The first start is immediate.
        let rng = if self.backoff.attempts() == 0 { 0 } else { self.rng.next_u64() };
        let wait = self.backoff.next_wait(rng);
        self.start_at = Some(Instant::now() + wait);
    }

    /// Without a daemon: starts one if that is due; returns whether the mount still exists.
    fn on_waiting(&mut self) -> bool {
        if !fuse::is_connected(&self.kernel) {
            return false;
        }
        if self.start_at.is_none_or(|at| Instant::now() < at) {
            return true;
        }
        self.start_at = None;
        let Some((program, arguments)) = self.held.again.split_first() else { return true };
        match StartedDaemon::new(program, arguments) {
            Ok(started) => self.started = Some(started),
            Err(error) => {
                tracing::error!(%error, program, "cannot start the attach daemon");
                self.plan_start();
            }
        }
        true
    }

    /// The daemon that was started here has ended. If it had taken over, its connection has closed too.
    fn on_daemon_exit(&mut self) {
        if self.daemon.is_none() && self.start_at.is_none() {
            self.plan_start();
        }
    }

    fn status(&self) -> HolderStatus {
        let is_served = self.daemon.is_some();
        let waiting = if is_served { Duration::ZERO } else { self.since.elapsed() };
        HolderStatus {
            pid: std::process::id(),
            is_served,
            waiting_millis: u64::try_from(waiting.as_millis()).unwrap_or(u64::MAX),
            starts_again: !self.held.again.is_empty(),
            tries: self.backoff.attempts(),
        }
    }
}

/// The next message of the daemon; never returns without one.
async fn of_daemon(daemon: &mut Option<HolderClient>) -> io::Result<HolderRequest> {
    match daemon {
        Some(daemon) => daemon.receive().await.map(|(ask, _)| ask),
        None => std::future::pending().await,
    }
}

/// Returns when the started process has ended; never without one.
async fn ended(started: &mut Option<StartedDaemon>) {
    match started {
        Some(process) => {
            let status = (&mut process.over).await;
            tracing::warn!(?status, "the attach daemon started by this holder has exited");
            *started = None;
        }
        None => std::future::pending().await,
    }
}

/// A daemon that was started here.
#[derive(Debug)]
struct StartedDaemon {
    pid: Pid,
    over: oneshot::Receiver<io::Result<ExitStatus>>,
}

impl StartedDaemon {
    /// Starts it in the user's mount namespace.
    fn new(program: &str, arguments: &[String]) -> io::Result<Self> {
        let mut command = Command::new(program);
        command.args(arguments).stdin(Stdio::null());
        let mut child = outside(move || command.spawn())?;
        let pid = Pid::from_raw(i32::try_from(child.id()).map_err(io::Error::other)?);
        let (say, over) = oneshot::channel();
        // On a detached thread, because the daemon may outlive this process.
        spawn_thread("holder-child", move || drop(say.send(child.wait())))?;
        Ok(Self { pid, over })
    }

    async fn kill(mut self) {
        // The process id cannot be reused before that thread has waited for the process.
        if self.over.try_recv().is_ok() {
            return;
        }
        match kill(self.pid, Signal::SIGKILL) {
            Ok(()) => drop(self.over.await),
            Err(error) => tracing::debug!(%error, "the starting daemon has already exited"),
        }
    }
}

/// A client of the socket.
#[derive(Debug)]
struct HolderClient {
    stream: UnixStream,
    incoming: Incoming,
}

impl HolderClient {
    fn new(stream: UnixStream) -> Self {
        Self { stream, incoming: Incoming::default() }
    }

    /// Its next message. Cancel-safe: a partial message is kept.
    async fn receive(&mut self) -> io::Result<(HolderRequest, Option<OwnedFd>)> {
        loop {
            self.stream.readable().await?;
            let Self { stream, incoming } = self;
            match stream.try_io(Interest::READABLE, || incoming.read(stream.as_fd())) {
                Ok(Some(heard)) => return Ok(heard),
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                Ok(None) | Err(_) => {}
            }
        }
    }

    async fn reply(&mut self, told: &HolderReply, kernel: Option<&OwnedFd>) -> io::Result<()> {
        let line = line(told)?;
        let mut sent = 0;
        if let Some(kernel) = kernel {
            let send = || fd_passing::send(self.stream.as_fd(), &line, kernel.as_fd());
            sent = self.stream.async_io(Interest::WRITABLE, send).await?;
        }
        self.stream.write_all(line.get(sent..).unwrap_or_default()).await
    }
}

#[cfg(test)]
mod tests {
    use super::protocol::SOCKET;
    use super::*;
    use std::io::Read;
    use std::os::unix::net::UnixStream as BlockingStream;
    use std::path::Path;

    fn holder(again: &str) -> Holder {
        let held = HeldConnection {
            holder: 1,
            volume: "vol-1".to_owned(),
            generation: 1,
            read_only: false,
            dir: "/nowhere".into(),
            resends: true,
            is_all_answered: true,
            again: vec![again.to_owned()],
        };
        // Any descriptor will do: it is never served.
        Holder::new(held, std::fs::File::open("/dev/null").unwrap().into(), None)
    }

    /// Passes a connection like a daemon that has started a holder; returns when the holder has it.
    fn pass_to(path: &Path) -> io::Result<BlockingStream> {
        let Holder { held, kernel, .. } = holder("/nowhere");
        let mut daemon = BlockingStream::connect(path)?;
        fd_passing::send(daemon.as_fd(), &line(&HolderRequest::Keep(held))?, kernel.as_fd())?;
        daemon.read_exact(&mut [0])?;
        Ok(daemon)
    }

    #[tokio::test]
    async fn a_refused_daemon_does_not_change_how_the_next_one_is_started() {
        let folder = tempfile::tempdir().unwrap();
        let listener = UnixListener::bind(folder.path().join(SOCKET)).unwrap();
        for (is_refused, left) in [(true, "/nowhere/former"), (false, "/nowhere/next")] {
            let mut holder = holder("/nowhere/former");
            let place = folder.path().to_owned();
            let daemon = tokio::task::spawn_blocking(move || {
                let taken = HolderConnection::take(&place, vec!["/nowhere/next".to_owned()]);
                let (link, _, _) = taken.unwrap().unwrap();
                if is_refused { link.decline() } else { link.report_drained() }
            });
            tokio::select! {
                () = holder.keep(&listener) => panic!("the connection is still there"),
                ended = daemon => ended.unwrap().unwrap(),
            }
            assert_eq!(holder.held.again, [left]);
        }
    }

    #[test]
    fn a_holder_that_does_not_take_its_connection_leaves_no_process() {
        let folder = tempfile::tempdir().unwrap();
        let Holder { held, kernel, .. } = holder("/nowhere");
        let number = folder.path().join("number");
        // It closes its socket, but keeps running.
        let script = format!("echo $$ >'{}'; exec sleep 600 <&-", number.display());
        let arguments = vec!["-c".to_owned(), script];
        let command = HolderCommand { program: "sh".into(), arguments, again: Vec::new() };
        HolderConnection::start(&command, folder.path(), &held, &kernel).unwrap_err();
        let number = std::fs::read_to_string(number).unwrap();
        let process = Path::new("/proc").join(number.trim());
        let until = std::time::Instant::now() + Duration::from_secs(30);
        while process.exists() {
            assert!(std::time::Instant::now() < until, "{} is left over", process.display());
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_daemon_that_a_busy_host_holds_up_passes_its_connection_later() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(SOCKET);
        let listener = std::os::unix::net::UnixListener::bind(&path).unwrap();
        // The clock is paused while this runs.
        let pass = move || pass_to(&path);
        let (tell, told) = oneshot::channel();
        let late = async {
            tokio::time::sleep(Duration::from_secs(5)).await;
            tell.send(tokio::task::spawn_blocking(pass).await.unwrap().unwrap()).unwrap();
        };
        let until = async { drop(told.await) };
        let (kept, ()) = tokio::join!(run(listener, until), late);
        kept.unwrap();
    }

    #[tokio::test]
    async fn commands_that_are_faster_than_the_daemon_find_no_holder_and_do_not_end_it() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(SOCKET);
        let listener = std::os::unix::net::UnixListener::bind(&path).unwrap();
        let callers = tokio::task::spawn_blocking(move || {
            let _says_nothing = BlockingStream::connect(&path).unwrap();
            assert_eq!(status(folder.path()).unwrap(), None);
            pass_to(&path).unwrap()
        });
        let until = async { drop(callers.await.unwrap()) };
        run(listener, until).await.unwrap();
    }
}
