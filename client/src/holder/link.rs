//! Clients of a holder: its daemon, and commands.

use super::protocol::{
    HeldConnection, HolderReply, HolderRequest, HolderStatus, Incoming, SOCKET, line,
};
use crate::fd_passing;
use crate::namespace::outside;
use crate::peer::has_ended;
use ashlar_env::task::spawn_thread;
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Timeout for a holder's reply.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// The same while its process is starting.
const STARTS_WITHIN: Duration = Duration::from_secs(20);

/// How a holder is started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HolderCommand {
    /// Program.
    pub program: PathBuf,
    /// Arguments with which it runs [`super::run`].
    pub arguments: Vec<String>,
    /// Arguments with which it runs the next daemon; empty if a supervisor starts it.
    pub again: Vec<String>,
}

impl HolderCommand {
    /// The complete command line of the next daemon, for the holder.
    pub(crate) fn again(&self) -> Vec<String> {
        if self.again.is_empty() {
            return Vec::new();
        }
        let program = self.program.to_string_lossy().into_owned();
        std::iter::once(program).chain(self.again.iter().cloned()).collect()
    }
}

/// The daemon's connection to its holder. When it closes, the holder assumes that the daemon has exited.
#[derive(Debug)]
pub(crate) struct HolderConnection {
    stream: UnixStream,
    /// The holder's process, if this process has started it.
    child: Option<Child>,
    /// Process id of the holder.
    pub(crate) pid: u32,
}

impl HolderConnection {
    /// Starts a holder and passes the FUSE connection to it. Blocks, possibly for long on a busy host.
    pub(crate) fn start(
        command: &HolderCommand,
        state_dir: &Path,
        held: &HeldConnection,
        connection: &OwnedFd,
    ) -> io::Result<Self> {
        let path = state_dir.join(SOCKET);
        let (command, socket) = (command.clone(), path.clone());
        // In the user's mount namespace, because it starts daemons, which need the user's mounts.
        let child = outside(move || spawn(&command, &socket))?;
        match pass(&path, held, connection) {
            Ok(stream) => Ok(Self { stream, pid: child.id(), child: Some(child) }),
            Err(error) => {
                remove(child);
                Err(error)
            }
        }
    }

    /// Cleans up after a holder that has exited by itself.
    pub(crate) fn clean_up_exited(self) {
        self.child.into_iter().for_each(remove);
    }

    /// Takes over the FUSE connection from the holder of a folder; none if there is no holder.
    pub(crate) fn take(
        state_dir: &Path,
        again: Vec<String>,
    ) -> io::Result<Option<(Self, HeldConnection, OwnedFd)>> {
        match request_from_holder(state_dir, &HolderRequest::Take { again })? {
            None => Ok(None),
            Some((stream, HolderReply::Held(held), Some(connection))) => {
                Ok(Some((Self { stream, child: None, pid: held.holder }, held, connection)))
            }
            Some((_, other, _)) => Err(unexpected(&other)),
        }
    }

    /// Tells the holder that this daemon is ending and has answered all requests.
    pub(crate) fn report_drained(&self) -> io::Result<()> {
        ask(&self.stream, &HolderRequest::Rested).map(drop)
    }

    /// Gives the connection back, because this daemon cannot serve it. It has taken no request.
    pub(crate) fn decline(&self) -> io::Result<()> {
        // Holders of earlier releases support only `Rested`, and close the socket on `Declined`.
        self.report_drained()?;
        match ask(&self.stream, &HolderRequest::Declined) {
            Err(error) if !is_gone(&error) => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Ends the holder; returns when it has exited.
    pub(crate) fn end(mut self) -> io::Result<()> {
        match ask(&self.stream, &HolderRequest::End) {
            Ok((other, _)) => return Err(unexpected(&other)),
            Err(error) if !is_gone(&error) => return Err(error),
            Err(_its_end_is_the_answer) => {}
        }
        self.child.as_mut().map_or(Ok(()), |child| child.wait().map(drop))
    }

    /// Returns when the holder has ended: its socket becomes readable, because it never sends a message on its own.
    pub(crate) async fn over(&self) {
        let interest = Interest::READABLE;
        #[allow(unsafe_code, reason = "tokio requires the descriptor to stay open")]
        // SAFETY: the descriptor is borrowed from a socket that outlives the `AsyncFd`.
        let watched = unsafe { AsyncFd::register_with_interest(self.stream.as_fd(), interest) };
        match watched {
            Ok(stream) => drop(stream.readable().await),
            Err(error) => {
                tracing::warn!(%error, "cannot watch the holder");
                std::future::pending().await
            }
        }
    }
}

/// Status of a folder's holder; none if there is no holder.
///
/// # Errors
/// The holder does not answer.
pub fn status(state_dir: &Path) -> io::Result<Option<HolderStatus>> {
    match request_from_holder(state_dir, &HolderRequest::Status)? {
        None => Ok(None),
        Some((_, HolderReply::Status(status), _)) => Ok(Some(status)),
        Some((_, other, _)) => Err(unexpected(&other)),
    }
}

/// Makes a folder's holder start the next daemon now instead of after its backoff, if it starts daemons.
///
/// # Errors
/// The holder does not answer.
pub fn hurry(state_dir: &Path) -> io::Result<()> {
    request_from_holder(state_dir, &HolderRequest::Hurry).map(drop)
}

/// Ends a folder's holder, if there is one: the FUSE connection closes, and no daemon is started again.
///
/// # Errors
/// The holder does not end.
pub fn let_go(state_dir: &Path) -> io::Result<()> {
    // Its exit is the reply.
    request_from_holder(state_dir, &HolderRequest::End)?
        .map_or(Ok(()), |(_, other, _)| Err(unexpected(&other)))
}

/// Starts a holder with its listening socket as standard input.
fn spawn(command: &HolderCommand, path: &Path) -> io::Result<Child> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => {}
    }
    // Bound here, so that clients can connect before the holder runs.
    let listener = UnixListener::bind(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
    Command::new(&command.program)
        .args(&command.arguments)
        .stdin(Stdio::from(OwnedFd::from(listener)))
        // It outlives the daemon, and must not keep a mount in use.
        .current_dir("/")
        // Its own process group, so that Ctrl-C in the daemon's terminal does not end it.
        .process_group(0)
        .spawn()
}

/// Passes a FUSE connection to a holder that is starting; returns when the holder has it.
fn pass(path: &Path, held: &HeldConnection, connection: &OwnedFd) -> io::Result<UnixStream> {
    let stream = connect(path)?;
    let ask = line(&HolderRequest::Keep(held.clone()))?;
    let sent = fd_passing::send(stream.as_fd(), &ask, connection.as_fd())?;
    (&stream).write_all(ask.get(sent..).unwrap_or_default())?;
    stream.set_read_timeout(Some(STARTS_WITHIN))?;
    let told = receive(&stream)?;
    stream.set_read_timeout(Some(ANSWER_WITHIN))?;
    match told {
        (HolderReply::Done, _) => Ok(stream),
        (other, _) => Err(unexpected(&other)),
    }
}

/// Kills an unusable holder. One that received its connection too late would keep the mount, and start daemons in
/// competition with the next holder.
fn remove(mut holder: Child) {
    let end = move || holder.kill().and_then(|()| holder.wait());
    // On a detached thread, because the process may hang. Without the wait it would remain a zombie.
    if let Err(error) = spawn_thread("client-holder", end) {
        tracing::debug!(%error, "cannot clean up a holder process");
    }
}

fn unexpected(told: &HolderReply) -> io::Error {
    io::Error::other(format!("unexpected reply from the holder: {told:?}"))
}

/// Sends a request to a folder's holder; none if there is no holder, or if it is ending.
fn request_from_holder(
    state_dir: &Path,
    what: &HolderRequest,
) -> io::Result<Option<(UnixStream, HolderReply, Option<OwnedFd>)>> {
    let asked = connect(&state_dir.join(SOCKET)).and_then(|stream| {
        let (told, passed) = ask(&stream, what)?;
        Ok((stream, told, passed))
    });
    match asked {
        Err(error) if is_gone(&error) => Ok(None),
        asked => asked.map(Some),
    }
}

fn is_gone(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound || has_ended(error)
}

fn connect(path: &Path) -> io::Result<UnixStream> {
    let stream = UnixStream::connect(path)?;
    stream.set_read_timeout(Some(ANSWER_WITHIN))?;
    stream.set_write_timeout(Some(ANSWER_WITHIN))?;
    Ok(stream)
}

fn ask(mut stream: &UnixStream, ask: &HolderRequest) -> io::Result<(HolderReply, Option<OwnedFd>)> {
    stream.write_all(&line(ask)?)?;
    receive(stream)
}

fn receive(stream: &UnixStream) -> io::Result<(HolderReply, Option<OwnedFd>)> {
    let mut incoming = Incoming::default();
    loop {
        if let Some(told) = incoming.read(stream.as_fd())? {
            return Ok(told);
        }
    }
}
