//! Exports a device by vhost-user-blk: a virtual machine's queues are served directly from its memory.
//!
//! One front end is served at a time. A thread answers its messages, and a task for each queue takes the requests on
//! the volume's own thread. A front end that reconnects, also to the next daemon, brings along which requests were
//! unanswered (`queue.rs`).

mod mapping;
mod memory;
mod messages;
mod queue;
mod request;
mod session;

use super::nbd::{Clients, Listener};
use crate::device::BlockDevice;
use crate::fd_passing;
use crate::peer::name_of_process;
use ashlar_env::task::{spawn_named, spawn_thread};
use messages::VhostMessages;
use nix::sys::socket::{MsgFlags, recv};
use session::VhostSession;
use std::io;
use std::net::Shutdown;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::UnixListener;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use vhost::vhost_user::BackendReqHandler;
use vhost::vhost_user::message::FrontendReq;

/// Pause when the process is out of file descriptors, until some are closed.
const NO_FILES_PAUSE: Duration = Duration::from_millis(100);

/// Serves front ends until `stop` is cancelled; then removes the socket.
pub(crate) async fn serve(
    (listener, path): (UnixListener, PathBuf),
    device: BlockDevice,
    clients: Clients,
    stop: CancellationToken,
) -> io::Result<()> {
    let accept = async || loop {
        match listener.accept().await {
            Ok((stream, _)) => return stream,
            Err(error) => tracing::warn!(%error, "cannot accept a vhost-user client"),
        }
        tokio::time::sleep(NO_FILES_PAUSE).await;
    };
    let one_by_one = async {
        loop {
            let mut served = std::pin::pin!(serve_one(accept().await, &device, &clients));
            loop {
                tokio::select! {
                    biased;
                    ended = &mut served => {
                        ended.unwrap_or_else(|error| tracing::warn!(%error, "vhost-user connection closed"));
                        break;
                    }
                    _ = accept() => tracing::warn!("refused a second vhost-user client"),
                }
            }
        }
    };
    stop.run_until_cancelled(one_by_one).await;
    Listener::Unix(listener, path).end()
}

/// Ends a session when it is dropped, before its front end can see that.
struct VhostSessionEnd(Arc<VhostSession>, UnixStream);

impl Drop for VhostSessionEnd {
    fn drop(&mut self) {
        self.0.end();
        self.1.shutdown(Shutdown::Both).ok();
    }
}

async fn serve_one(
    stream: tokio::net::UnixStream,
    device: &BlockDevice,
    clients: &Clients,
) -> io::Result<()> {
    let peer = name_of_process(stream.peer_cred()?.pid().unwrap_or(0).unsigned_abs());
    let writes = !device.info.read_only;
    let _counted = clients.connect(writes.then(|| format!("{peer} by vhost-user")));
    if writes && clients.is_written_as_file().await != Some(false) {
        return Err(io::Error::other("the volume is mounted, or its file is open for writing"));
    }
    let stream = stream.into_std()?;
    stream.set_nonblocking(false)?;
    let session = Arc::new(VhostSession::new(device.clone()));
    let _end = VhostSessionEnd(session.clone(), stream.try_clone()?);
    let watched = super::watch(stream.try_clone()?.into())?;
    let (say, mut ended) = oneshot::channel();
    let messages = VhostMessages::new(session.clone());
    let of_thread = session.clone();
    spawn_thread("client-vhost", move || drop(say.send(answer(stream, messages, &of_thread))))?;
    let _sizes = spawn_named("client-vhost-size", session.announce_sizes()).abort_on_drop();
    loop {
        tokio::select! {
            ended = &mut ended => return ended.map_err(io::Error::other)?,
            // The thread may be waiting for a stuck volume.
            is_closed = session::is_closed_next(&watched) => if is_closed? { return Ok(()) },
        }
    }
}

/// Answers messages until the front end leaves.
fn answer(stream: UnixStream, messages: VhostMessages, session: &VhostSession) -> io::Result<()> {
    let mut handler =
        BackendReqHandler::from_stream(stream.try_clone()?, Arc::new(Mutex::new(messages)));
    loop {
        let mut code = [0; 4];
        let peek = || Ok(recv(stream.as_raw_fd(), &mut code, MsgFlags::MSG_PEEK)?);
        if ashlar_env::syscall::retry_on_eintr(peek)? == 0 {
            return Ok(());
        }
        // The library keeps this channel to itself, and cannot announce a new size on it.
        if u32::from_ne_bytes(code) == u32::from(FrontendReq::SET_BACKEND_REQ_FD) {
            session.lock().channel = fd_passing::peek(stream.as_fd())?;
        }
        handler.handle_request()?;
    }
}
