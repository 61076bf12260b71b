//! Exports a device as the only file of a FUSE file system.
//!
//! The file uses direct I/O, in parallel and asynchronously, without a page cache, so that a read returns what the
//! volume has. Punched holes free space. Each write is durable when it returns, so the kernel sends no flush.
//! [`crate::mount`] puts a loop device on the file to get a block device.
//!
//! The mount exists as long as a process has its connection to the kernel open, so it can outlive this process:
//! [`take_over`] continues with the [`Connection`] of an earlier one and has the kernel resend all unanswered
//! requests. A repeated write cannot undo a later one: nothing that depends on an unanswered request has been sent,
//! and nodes end the session of the former process before they accept writes of this one.
//!
//! `client/core/src/fuse_wire.rs` decides which operations the file supports.

mod intake;
mod kernel;
mod serve;
mod session;

pub(crate) use kernel::{
    is_connected, is_open, is_open_by_others, is_open_for_writing, unmount_dead,
};

use crate::device::BlockDevice;
use crate::namespace::{open_outside, outside};
use ashlar_client_core::fuse_wire::{self, FileAttributes, NegotiatedFeatures};
use ashlar_env::syscall::retry_on_eintr;
use ashlar_env::task::spawn_thread;
use intake::{Durability, Intake};
use kernel::Kernel;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use serve::Server;
use session::FuseSession;
use std::io::{self, IoSlice};
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::runtime::Handle;

pub use ashlar_client_core::fuse_wire::FILE_NAME;

/// Prefix of the source in the mount table; the name of the device follows.
pub const SOURCE_PREFIX: &str = "ashlar-";

/// How long the kernel may take to end the session after an unmount.
const OVER_WITHIN: Duration = Duration::from_secs(2);

/// A mounted file. Dropping it unmounts it without waiting, unless it is in use.
#[derive(Debug)]
pub struct FuseFile {
    open: Arc<FuseSession>,
    dir: PathBuf,
    terms: NegotiatedFeatures,
    stopping: Arc<AtomicBool>,
    /// See [`Self::serve_on`].
    runtime: Arc<OnceLock<Handle>>,
    /// Connected to the serving thread: closed by it when it ends, and shut down here to wake it.
    thread: UnixStream,
    /// Stays mounted when this value is dropped.
    is_left: bool,
}

/// The connection of a mounted file to the kernel, and what was negotiated.
#[derive(Debug)]
pub struct Connection {
    /// Descriptor of `/dev/fuse`.
    pub kernel: OwnedFd,
    /// Whether the kernel can resend unanswered requests (Linux 6.9).
    pub resends: bool,
    /// Whether the former server has answered all requests.
    pub is_all_answered: bool,
}

impl Connection {
    /// Whether its file system is still mounted or in use.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        is_connected(&self.kernel)
    }
}

/// Mounts the file system of one file at `dir`, an existing empty folder.
///
/// # Errors
/// No `/dev/fuse`, no right to mount, or a folder that cannot be mounted on.
pub fn mount(device: BlockDevice, dir: &Path) -> io::Result<FuseFile> {
    mount_as(device, Durability::WhenWritten, dir)
}

/// The same for a device with a volatile write cache, which no volume has: it gets a flush for each fsync.
///
/// # Errors
/// Those of [`mount`].
pub fn mount_with_write_cache(device: BlockDevice, dir: &Path) -> io::Result<FuseFile> {
    mount_as(device, Durability::WhenFlushed, dir)
}

fn mount_as(device: BlockDevice, durable: Durability, dir: &Path) -> io::Result<FuseFile> {
    let source = format!("{SOURCE_PREFIX}{}", device.info.name);
    let (place, read_only) = (dir.to_owned(), device.info.read_only);
    let kernel = open_outside(move || Ok(Kernel::mount(&place, &source, read_only)?.0))?;
    let kernel = Kernel(kernel);
    let mut message = vec![0; fuse_wire::MESSAGE_BYTES_MAX];
    // The kernel sends its first request before the mount call returns.
    let len = kernel.read(&mut message)?.unwrap_or(0);
    let (reply, terms) = fuse_wire::negotiate(message.get(..len).unwrap_or_default())
        .map_err(io::Error::other)
        .inspect_err(|_| drop(unmount(dir)))?;
    kernel.send(&[IoSlice::new(&reply)])?;
    FuseFile::serve(kernel, terms, (device, durable), dir)
}

/// Serves a mounted file that another process served before. `device` must be the same attachment of the same
/// volume, because programs continue with what they have cached.
///
/// # Errors
/// `Unsupported`: the former process left requests unanswered, and this kernel cannot resend them.
pub fn take_over(device: BlockDevice, dir: &Path, connection: Connection) -> io::Result<FuseFile> {
    let Connection { kernel, resends, is_all_answered } = connection;
    let kernel = Kernel(kernel);
    match kernel.send(&[IoSlice::new(&fuse_wire::resend())]) {
        Ok(()) => {}
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) && is_all_answered => {}
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
            let why = "the former daemon left requests unanswered, and this kernel cannot resend them (Linux 6.9 can)";
            return Err(io::Error::new(io::ErrorKind::Unsupported, why));
        }
        Err(error) => return Err(error),
    }
    FuseFile::serve(kernel, NegotiatedFeatures { resends }, (device, Durability::WhenWritten), dir)
        .inspect(|file| file.open.mark_shared())
}

/// Unmounts a folder that is not in use. It is no error if nothing is mounted there.
fn unmount(dir: &Path) -> io::Result<()> {
    let dir = dir.to_owned();
    outside(move || kernel::unmount(&dir))
}

impl FuseFile {
    fn serve(
        kernel: Kernel,
        terms: NegotiatedFeatures,
        (device, durable): (BlockDevice, Durability),
        dir: &Path,
    ) -> io::Result<Self> {
        let open = Arc::new(FuseSession::new(kernel));
        let stopping = Arc::new(AtomicBool::new(false));
        let (thread, ours) = UnixStream::pair()?;
        let made = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let facts = FileAttributes {
            size_bytes: device.size_bytes(),
            read_only: device.info.read_only,
            user: nix::unistd::geteuid().as_raw(),
            group: nix::unistd::getegid().as_raw(),
            made_seconds: made.as_secs(),
        };
        let intake = Intake::new(open.clone(), (device, durable), facts, stopping.clone());
        let runtime = Arc::new(OnceLock::new());
        let server = Server { intake: Arc::new(intake), runtime: runtime.clone(), ours };
        drop(spawn_thread("client-fuse", move || server.run())?);
        Ok(Self { open, dir: dir.to_owned(), terms, stopping, runtime, thread, is_left: false })
    }

    /// Names the runtime of the volume's task. It then takes the requests of a busy file, which saves a wake-up for each.
    pub(crate) fn serve_on(&self, runtime: Handle) {
        self.runtime.get_or_init(|| runtime);
    }

    /// Its folder, as given to [`mount`].
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Whether the kernel can resend requests that a crashed process left unanswered.
    #[must_use]
    pub fn resends(&self) -> bool {
        self.terms.resends
    }

    /// Another descriptor of the connection, for the holder. From now on, requests that fail because the device is
    /// closed are left for the next server.
    ///
    /// # Errors
    /// No more descriptors.
    pub fn connection(&self) -> io::Result<Connection> {
        let kernel = self.open.kernel.0.try_clone()?;
        self.open.mark_shared();
        Ok(Connection { kernel, resends: self.terms.resends, is_all_answered: false })
    }

    /// No server will follow this one: from now on, requests fail if the device is closed.
    pub(crate) fn stop_sharing(&self) {
        self.open.mark_unshared();
    }

    /// Unmounts the file and waits for the end of the session. Blocks: not for an async task. While the file is in
    /// use, in any mount namespace, it is returned with the reason, and is still served.
    ///
    /// # Errors
    /// The file is in use, or unmounting failed.
    pub fn unmount(self) -> Result<(), (Self, io::Error)> {
        if self.is_over() {
            self.end_abandoned();
            return Ok(());
        }
        // umount(2) fails only if the file is in use in this mount namespace.
        let file = self.dir.join(FILE_NAME);
        let is_open = outside(move || is_open(&file));
        if matches!(is_open, Ok(true)) {
            return Err((self, io::ErrorKind::ResourceBusy.into()));
        }
        if let Err(error) = unmount(&self.dir) {
            return Err((self, error));
        }
        // The check failed, for example because it was already unmounted here.
        if is_open.is_err() && !self.is_over_within(OVER_WITHIN) {
            let why = "it is still mounted in another mount namespace";
            return Err((self, io::Error::new(io::ErrorKind::ResourceBusy, why)));
        }
        self.end_abandoned();
        Ok(())
    }

    /// Waits for the kernel to end the session of a file that is unmounted, also by [`crate::mount::abandon`]. If
    /// it does not, the session ends with this process.
    pub fn end_abandoned(mut self) {
        self.is_left = !self.is_over_within(OVER_WITHIN);
        if self.is_left {
            tracing::warn!("the FUSE session is still open");
        }
    }

    /// [`Self::rest`] for an async task, with `given_up` instead of a timeout.
    pub(crate) async fn rest_until(self, given_up: impl Future<Output = ()>) -> bool {
        // Ends the blocking wait, even if this future is dropped.
        let silencer = Silencer(self.open.clone());
        let mut resting = tokio::task::spawn_blocking(move || self.rest(Duration::MAX));
        tokio::select! {
            is_all_answered = &mut resting => return is_all_answered.unwrap_or(false),
            () = given_up => {}
        }
        drop(silencer);
        resting.await.unwrap_or(false)
    }

    /// Stops accepting requests and answers those already accepted; returns whether that finished in time. The file
    /// stays mounted, and programs that use it wait for the next server. Blocks: not for an async task.
    #[must_use]
    pub fn rest(mut self, within: Duration) -> bool {
        self.stop();
        let is_all_answered = self.open.wait_answered(within);
        // From now on requests would fail only because the volume is closing. Leave them unanswered, so that the next
        // server gets them.
        self.open.stop_replying();
        self.is_left = true;
        is_all_answered
    }

    fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
        if let Err(error) = self.thread.shutdown(Shutdown::Write) {
            tracing::debug!(%error, "the thread of the FUSE file has already ended");
        }
    }

    /// Tells the kernel that the file has grown, so that it asks for the new size.
    ///
    /// # Errors
    /// The session is over.
    pub(crate) fn note_grown(&self) -> io::Result<()> {
        match self.open.kernel.send(&[IoSlice::new(&fuse_wire::grown())]) {
            // No program has opened the file yet, so the kernel has no size cached.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            sent => sent,
        }
    }

    /// Whether the session has ended, for example because another process unmounted the file.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.is_over_within(Duration::ZERO)
    }

    fn is_over_within(&self, within: Duration) -> bool {
        let within = PollTimeout::try_from(within).unwrap_or(PollTimeout::MAX);
        let mut one = [PollFd::new(self.thread.as_fd(), PollFlags::POLLIN)];
        retry_on_eintr(|| Ok(poll(&mut one, within)?)).is_ok_and(|ready| ready > 0)
    }
}

/// Stops all replies of a file when dropped.
struct Silencer(Arc<FuseSession>);

impl Drop for Silencer {
    fn drop(&mut self) {
        self.0.stop_replying();
    }
}

impl Drop for FuseFile {
    fn drop(&mut self) {
        if self.is_left || self.is_over() {
            return;
        }
        if let Err(error) = unmount(&self.dir) {
            tracing::warn!(dir = %self.dir.display(), %error, "cannot unmount the FUSE file");
        }
        self.stop();
    }
}
