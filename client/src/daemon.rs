//! The attach daemon: exports one attached volume to its host by NBD, FUSE, ublk and vhost-user.
//!
//! [`run`] locks the daemon's folder, attaches the volume or resumes the attachment saved in the folder (without a
//! control plane if necessary), and serves until it is stopped. [`status`], [`stop`] and [`find`] are for commands,
//! which use the control socket in the folder.
//!
//! A stop without `detach` keeps the attachment for the next [`run`] on the same folder. `ashlar detach` is rejected
//! while the FUSE file is in use (mounted or open), or NBD clients have the volume open for writing. A daemon that
//! crashes or is stopped by a signal leaves a file that is in use to the next daemon (`held.rs`).

mod attach;
mod claim;
mod commands;
mod content;
mod control_socket;
mod copy;
#[doc(hidden)]
pub mod encrypted;
mod end;
mod exports;
mod file_use;
mod held;
mod host;
mod owner;
mod reader;
mod report;
mod state;
mod takeover;
mod ublk;

use crate::control::{ControlError, ControlPlane, VolumeMap};
use crate::device::BlockDevice;
use crate::export::fuse;
use crate::export::fuse::FuseFile;
use crate::export::nbd::{Clients, Listener};
use crate::holder::{HolderCommand, HolderConnection};
use crate::mount::{self, outside};
use crate::task::CopyStarter;
use crate::volume::{Volume, VolumeOptions};
use ashlar_client_core::WaitPolicy;
use ashlar_env::task::{Task, spawn_named};
use control_socket::{ControlReply, ControlRequest, PendingCommand};
use exports::NbdListeners;
use futures::future::OptionFuture;
use serde::{Deserialize, Serialize};
use state::StateDir;
use std::io;
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use takeover::{TakenOver, Takeover};
use thiserror::Error;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub use commands::{
    detach_kept, detach_kept_by_force, find, is_copy, is_locked, list, report, status, stop,
    stop_by_force,
};
#[doc(hidden)]
pub use commands::{figures, has_saved_reader, machine};
pub(crate) use commands::{report_when_unused, ublk_device};
pub(crate) use content::first_content;
pub(crate) use control_socket::{IS_ENDING, NOT_A_QUESTION, has_ended};
pub use copy::{CopiedRegion, CopyGrants, VolumeCopy};
pub(crate) use end::connections;
pub use end::{Ended, FORCED_WITHIN, Waits, kill_silent, used_by_nbd};
#[doc(hidden)]
pub use exports::check_folder;
pub use exports::offers;
pub use host::{may_lock_memory, prepare_for_writeback};
pub use report::DaemonReport;
pub use state::StateError;

/// File name of the control socket in the daemon's folder.
const CONTROL_SOCKET: &str = "control.sock";
/// Default file name of the NBD socket in the daemon's folder.
const NBD_SOCKET: &str = "nbd.sock";
/// Timeout for confirming a saved attachment with the control plane. On timeout it is used unconfirmed.
const CONFIRM_WITHIN: Duration = Duration::from_secs(3);
/// How long a stop waits for requests in progress.
const CLOSE_WITHIN: Duration = Duration::from_secs(10);
/// Shortest interval between writes of the cached map.
const MAP_EVERY: Duration = Duration::from_millis(500);
/// How long a command waits for a daemon's reply.
const ANSWER_WITHIN: Duration = Duration::from_secs(40);

/// Configuration of a daemon.
#[derive(Clone, Debug)]
pub struct DaemonConfig {
    /// Control-plane members, `ip:port` or `http://ip:port`.
    pub endpoints: Vec<String>,
    /// Volume, by id or name.
    pub volume: String,
    /// Folder of this attachment; created if missing. Also holds the sockets.
    pub state_dir: PathBuf,
    /// NBD socket; `nbd.sock` in the folder if absent.
    pub nbd_socket: Option<PathBuf>,
    /// Optional address for NBD clients on other hosts.
    pub nbd_listen: Option<SocketAddr>,
    /// Whether `nbd_listen` may be a public address.
    pub insecure: bool,
    /// Optional folder for the FUSE file; created if missing.
    pub fuse_dir: Option<PathBuf>,
    /// Reject writes, and read while another client may have the volume attached. If the folder has a saved attachment,
    /// that one is used.
    pub read_only: bool,
    /// Take the volume from the client that has it attached.
    pub force: bool,
    /// Only resume the attachment saved in the folder; never create a new one.
    pub resume: bool,
    /// Starts the holder, which keeps the FUSE connection open between two daemons. Without one, programs lose the
    /// file when this process ends.
    pub holder: Option<HolderCommand>,
    /// The operator, if any, who asserts that the previous client will never write again.
    pub old_client_fenced_by: Option<String>,
    /// How to handle requests that are blocked for a long time; overrides the volume's policy.
    pub policy: Option<WaitPolicy>,
    /// Name of this client in the volume's status.
    pub client_name: String,
}

impl DaemonConfig {
    fn volume_options(&self) -> VolumeOptions {
        VolumeOptions {
            client_name: self.client_name.clone(),
            force: self.force,
            read_only: self.read_only,
            reader: false,
            policy: self.policy,
        }
    }
}

/// The options of a daemon for virtual machines. The released [`DaemonConfig`] never gains a field.
#[doc(hidden)]
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MachineOptions {
    /// Socket for vhost-user-blk.
    #[serde(rename = "vhost_user_socket", skip_serializing_if = "Option::is_none")]
    pub vhost_user: Option<PathBuf>,
    /// Read beside the volume's client, and replace it at the first write.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub standby: bool,
    /// Refuse a volume that is not encrypted.
    #[serde(skip)]
    pub encrypted: bool,
    /// What moves to this host.
    #[serde(skip)]
    pub locality: crate::Locality,
}

/// Part of the protocol of the control socket, whose failures are text.
const LEFT_ATTACHED: &str = "stopped, but not detached";

impl DaemonError {
    /// Whether the daemon has stopped without ending its attachment at the control plane.
    #[doc(hidden)]
    #[must_use]
    pub fn is_left_attached(&self) -> bool {
        matches!(self, Self::Refused(why) if why.starts_with(LEFT_ATTACHED))
    }
}

/// Why a daemon or a daemon command fails.
#[derive(Debug, Error)]
pub enum DaemonError {
    /// Its folder.
    #[error(transparent)]
    State(#[from] StateError),
    /// The control plane.
    #[error(transparent)]
    Control(#[from] ControlError),
    /// The folder has a saved attachment of another volume.
    #[error("{} has a saved attachment of {kept}; detach it or use another folder", dir.display())]
    OtherVolume {
        /// Folder.
        dir: PathBuf,
        /// Volume.
        kept: String,
    },
    /// There is nothing to resume: the folder has no saved attachment, or it has ended.
    #[error("the attachment saved in {} has ended", .0.display())]
    Over(PathBuf),
    /// An export cannot be created.
    #[error("cannot export the volume by {what} at {}: {cause}", path.display())]
    Export {
        /// NBD, FUSE or the control socket.
        what: &'static str,
        /// Where.
        path: PathBuf,
        /// The OS error.
        cause: io::Error,
    },
    /// The daemon does not answer.
    #[error("no answer from the attach daemon at {}: {cause}", socket.display())]
    Ask {
        /// Its socket.
        socket: PathBuf,
        /// What went wrong.
        cause: io::Error,
    },
    /// The daemon cannot stop without losing pending requests.
    #[error("{0}")]
    Stuck(Waits),
    /// Everything on this host has ended, but the control plane did not confirm the end of the attachment.
    #[error(
        "the volume is detached from this host, but the control plane still has the attachment on record: {0}"
    )]
    NotFenced(String),
    /// The daemon refused.
    #[error("the attach daemon rejected the request: {0}")]
    Refused(String),
}

/// The status of an attachment. [`DaemonReport`] has more.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DaemonStatus {
    /// Id of the volume, or of the local snapshot that is attached.
    pub volume: String,
    /// Its name; may be empty.
    pub name: String,
    /// Bytes.
    pub size_bytes: u64,
    /// Generation of the attachment.
    pub generation: u64,
    /// Process id of the daemon.
    pub pid: u32,
    /// Where NBD clients connect.
    pub nbd_socket: PathBuf,
    /// Where NBD clients on other hosts connect, if enabled.
    #[serde(default)]
    pub nbd_listen: Option<SocketAddr>,
    /// The FUSE file, if there is one.
    pub fuse_file: Option<PathBuf>,
    /// The holder of that file's FUSE connection.
    #[serde(default)]
    pub held_by: Option<HeldBy>,
    /// Where file systems on it are mounted.
    pub mounts: Vec<PathBuf>,
    /// Whether writes are refused.
    pub read_only: bool,
    /// Requests in progress.
    pub requests: usize,
    /// Age of the oldest pending request, in milliseconds.
    #[serde(default)]
    pub waiting_millis: u64,
    /// Nodes with a connection.
    pub nodes_up: Vec<u32>,
    /// Nodes that are needed and have no connection.
    pub nodes_down: Vec<u32>,
    /// Chunks whose primary is being looked up.
    pub stuck_chunks: Vec<u32>,
    /// Why the attachment was fenced, if it was.
    pub fenced: Option<String>,
}

/// The holder of a FUSE connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldBy {
    /// Process id.
    pub pid: u32,
    /// Whether mounts survive a daemon crash (Linux 6.9), and not only an orderly stop.
    pub after_crash: bool,
}

/// Runs `serve`, which calls [`run`], in its own mount namespace, so that this process can always be killed, whatever
/// is mounted on the volume (`client/src/mount/namespace.rs`). Must be called by the first thread before any other is
/// started. `config` lists the paths that `serve` uses.
///
/// # Errors
/// A system call fails.
pub fn isolate<T: Send>(config: &DaemonConfig, serve: impl FnOnce() -> T + Send) -> io::Result<T> {
    isolate_with(config, &MachineOptions::default(), serve)
}

/// [`isolate`] for [`run_with`].
///
/// # Errors
/// A system call fails.
#[doc(hidden)]
pub fn isolate_with<T: Send>(
    config: &DaemonConfig,
    machine: &MachineOptions,
    serve: impl FnOnce() -> T + Send,
) -> io::Result<T> {
    // On the first thread, where tools look for a process's settings.
    prepare_for_writeback();
    let paths =
        std::iter::once(&config.state_dir).chain(&config.nbd_socket).chain(&machine.vhost_user);
    let paths =
        paths.chain(ashlar_proto::connector::credentials().folder().map(|folder| &folder.0));
    let paths = paths.map(std::path::absolute).collect::<io::Result<Vec<_>>>()?;
    mount::isolate(&paths, serve)
}

/// Stops a daemon from within its process. The attachment is kept.
#[derive(Clone, Debug, Default)]
pub struct Shutdown {
    /// Stop after mounted file systems have flushed their dirty data, however long that takes.
    pub orderly: CancellationToken,
    /// Cancelled after `orderly`: stop waiting for that flush.
    pub immediate: CancellationToken,
}

impl From<CancellationToken> for Shutdown {
    fn from(orderly: CancellationToken) -> Self {
        Self { orderly, immediate: CancellationToken::new() }
    }
}

/// Runs a daemon until it is stopped through its control socket or by `shutdown`. `ready` is called once everything is
/// exported.
///
/// # Errors
/// The attachment, an export or an orderly stop failed.
pub async fn run(
    config: DaemonConfig,
    shutdown: impl Into<Shutdown>,
    ready: impl FnOnce(&DaemonStatus),
) -> Result<(), DaemonError> {
    run_with(config, MachineOptions::default(), shutdown, ready).await
}

/// [`run`] with more options.
///
/// # Errors
/// Those of [`run`].
#[doc(hidden)]
pub async fn run_with(
    mut config: DaemonConfig,
    mut machine: MachineOptions,
    shutdown: impl Into<Shutdown>,
    ready: impl FnOnce(&DaemonStatus),
) -> Result<(), DaemonError> {
    let shutdown = shutdown.into();
    prepare_for_writeback();
    // Absolute, because processes with other working folders read them in the status.
    for path in [
        Some(&mut config.state_dir),
        config.nbd_socket.as_mut(),
        config.fuse_dir.as_mut(),
        machine.vhost_user.as_mut(),
    ]
    .into_iter()
    .flatten()
    {
        *path = std::path::absolute(&path).map_err(|cause| StateError::Io {
            what: "find",
            path: path.clone(),
            cause,
        })?;
    }
    let state = end::take_over(&config.state_dir).await?;
    let address = exports::listen(&config, &machine)?;
    // With port 0, the kernel has chosen the port.
    config.nbd_listen = address.as_ref().and_then(Listener::address);
    let mut control = ControlPlane::new(&config.endpoints)?;
    control.locality = machine.locality;
    control.keys.insists = machine.encrypted || encrypted::is_expected(&state.dir);
    let obtain = async {
        if machine.standby
            && let Some((reader, source)) =
                takeover::stand_by(&config, &state, &mut control).await?
        {
            return Ok(((reader, None), Some(source)));
        }
        attach::attach(&config, &state, &mut control).await.map(|obtained| (obtained, None))
    };
    let ((attachment, claim), source) = tokio::select! {
        biased;
        obtained = obtain => obtained.map_err(|error| encrypted::explain(error, &state.dir))?,
        () = shutdown.orderly.cancelled() => return Ok(()),
    };
    encrypted::unlock(&mut control, &attachment.token, &state.dir).await?;
    state.save_read_only(config.read_only)?;
    let map = attachment.map.clone();
    let standby = source.map(|source| (control.clone(), source));
    let volume = Volume::open(control, attachment, &config.volume_options());
    let known = volume.cached_map();
    let _claiming =
        claim.map(|claim| spawn_named("client-claim", claim.follow(known)).abort_on_drop());
    let mut daemon = Daemon::export((config, machine), state, (volume, map), address, standby)?;
    let outcome = daemon.serve(&shutdown, ready).await;
    // That task shares the folder's lock, which must be free when this returns.
    daemon.stop_keeping.cancel();
    daemon.stop_exports.cancel();
    if let Some(keeping) = daemon.keeping.take()
        && keeping.await.is_err()
    {
        tracing::debug!("the task that saves the map has failed");
    }
    outcome
}

/// A running daemon.
struct Daemon {
    config: DaemonConfig,
    state: Arc<StateDir>,
    volume: Option<Volume>,
    /// The id of the volume, or of the local snapshot that the daemon serves instead.
    id: String,
    map: VolumeMap,
    /// Size of the volume; changes are passed on to the kernel.
    size: watch::Receiver<u64>,
    fuse: Option<FuseFile>,
    /// Dropped after `state`, whose lock the next daemon needs: the holder starts it when this connection closes.
    holder: Option<HolderConnection>,
    /// When the next holder is started, if there is none.
    holder_due: Instant,
    nbd_socket: PathBuf,
    nbd_clients: Clients,
    stop_exports: CancellationToken,
    stop_keeping: CancellationToken,
    asked: mpsc::Receiver<PendingCommand>,
    nbd: Task<io::Result<()>>,
    _control: Option<Task<()>>,
    copy_starter: watch::Sender<CopyStarter>,
    keeping: Option<Task<()>>,
    vhost_user: Option<PathBuf>,
    ublk: ublk::UblkState,
    /// Present until a standby has taken over, or has failed to.
    takeover: Option<oneshot::Receiver<TakenOver>>,
    /// Why the standby could not take over.
    not_taken_over: Option<String>,
    takeover_began: Arc<OnceLock<std::time::Instant>>,
}

impl Daemon {
    fn export(
        (config, machine): (DaemonConfig, MachineOptions),
        state: StateDir,
        (volume, map): (Volume, VolumeMap),
        address: Option<Listener>,
        standby: Option<(ControlPlane, takeover::StandbyStart)>,
    ) -> Result<Self, DaemonError> {
        let nbd_socket =
            config.nbd_socket.clone().unwrap_or_else(|| config.state_dir.join(NBD_SOCKET));
        // Opened before the FUSE file, because this may fail; served after it, because the file's state decides whether
        // clients may write.
        let listeners = NbdListeners::open(&config.state_dir, &nbd_socket, address, &machine)?;
        let (state, nbd_clients, stop_exports) =
            (Arc::new(state), Clients::default(), CancellationToken::new());
        let takeover_began = Arc::new(OnceLock::new());
        let (device, takeover) = match standby {
            None => (volume.device(), None),
            Some((control, source)) => {
                let (config, state, source) = (config.clone(), state.clone(), (map.volume, source));
                let (clients, stop) = (nbd_clients.clone(), stop_exports.clone());
                let (policy, began) = (config.policy.unwrap_or(map.policy), takeover_began.clone());
                let (device, outcome) =
                    Takeover { config, state, control, source, clients, stop, policy, began }
                        .relay(volume.device());
                (device, Some(outcome))
            }
        };
        let (ask, asked) = mpsc::channel(16);
        let (socket, copy_starter) =
            (config.state_dir.join(CONTROL_SOCKET), watch::Sender::new(volume.copy_starter()));
        let (begin, begun) = watch::channel(());
        let mut daemon = Self {
            config,
            state,
            size: device.size.clone(),
            id: device.info.id.clone(),
            volume: Some(volume),
            map,
            fuse: None,
            holder: None,
            holder_due: Instant::now() + held::HOLDER_AGAIN,
            nbd: listeners.serve(device.clone(), &nbd_clients, &stop_exports, begun),
            nbd_socket,
            nbd_clients,
            stop_exports,
            stop_keeping: CancellationToken::new(),
            asked,
            _control: None,
            copy_starter,
            keeping: None,
            vhost_user: machine.vhost_user,
            ublk: ublk::UblkState::default(),
            takeover,
            not_taken_over: None,
            takeover_began,
        };
        daemon.present_file(device).inspect_err(|_| daemon.stop_exports.cancel())?;
        if !daemon.is_standby() {
            daemon.save_map_on_change();
        }
        daemon._control = control_socket::start(&socket, ask, daemon.copy_starter.subscribe());
        begin.send_replace(());
        Ok(daemon)
    }

    /// Whether it has not taken over, even if it never can. It has no holder then, and saves no map.
    fn is_standby(&self) -> bool {
        self.takeover.is_some() || self.not_taken_over.is_some()
    }

    fn present_file(&mut self, device: BlockDevice) -> Result<(), DaemonError> {
        let (Some(dir), Some(volume)) = (self.config.fuse_dir.clone(), &self.volume) else {
            // Its file system must not come back over what clients write meanwhile.
            ublk::end_of_folder(&self.config.state_dir);
            return Ok(());
        };
        let failed = |cause| DaemonError::Export { what: "FUSE", path: dir.clone(), cause };
        let (file, holder) = held::present((volume, device), &self.config, &dir, self.is_standby())
            .map_err(failed)?;
        (self.fuse, self.holder) = (Some(file), holder);
        // The canonical path. Resolved now, because later this could hang if the volume is stuck.
        let dir = dir.canonicalize().map_err(failed)?;
        self.nbd_clients.add_file(dir.join(fuse::FILE_NAME));
        self.config.fuse_dir = Some(dir);
        self.recover_ublk();
        Ok(())
    }

    /// From now on this is a daemon like any other.
    async fn on_taken_over(&mut self, outcome: TakenOver) {
        let (volume, map) = match outcome {
            Ok(taken) => taken,
            Err(why) => {
                tracing::error!(why, "cannot take over the volume; its requests fail");
                self.not_taken_over = Some(why);
                return;
            }
        };
        tracing::info!(generation = %map.generation, "took over the volume");
        self.copy_starter.send_replace(volume.copy_starter());
        self.map = map;
        if let Some(reader) = self.volume.replace(volume) {
            spawn_named("client-close-reader", reader.close(Duration::MAX));
        }
        self.save_map_on_change();
        self.restart_holder().await;
    }

    /// Saves the map whenever it changes.
    fn save_map_on_change(&mut self) {
        let Some(mut known) = self.volume.as_ref().map(Volume::cached_map) else { return };
        let (state, generation) = (self.state.clone(), self.map.generation);
        let stop = self.stop_keeping.clone();
        let keep = async move {
            loop {
                let newest = known.borrow_and_update().clone();
                let state = state.clone();
                // Rare, and not on the I/O path.
                let saved =
                    tokio::task::spawn_blocking(move || state.save_map(generation, &newest));
                if let Ok(Err(error)) = saved.await {
                    tracing::warn!(%error, "cannot save the map");
                }
                let next = async {
                    tokio::time::sleep(MAP_EVERY).await;
                    known.changed().await
                };
                tokio::select! {
                    () = stop.cancelled() => return,
                    changed = next => if changed.is_err() { return },
                }
            }
        };
        self.keeping = Some(spawn_named("client-keep-map", keep));
    }

    async fn serve(
        &mut self,
        shutdown: &Shutdown,
        ready: impl FnOnce(&DaemonStatus),
    ) -> Result<(), DaemonError> {
        // The volume may have grown since the last daemon served this file.
        self.size.mark_changed();
        ready(&self.report().await.status);
        loop {
            let next_holder = self.next_holder();
            tokio::select! {
                // Check the shutdown first: a service manager stops the holder at the same time, and a new holder would
                // restart the daemon.
                biased;
                () = shutdown.orderly.cancelled() => return self.leave(&shutdown.immediate).await,
                Some(Ok(outcome)) = OptionFuture::from(self.takeover.as_mut()) => {
                    self.takeover = None;
                    self.on_taken_over(outcome).await;
                }
                Ok(()) = self.size.changed() => self.on_grown(),
                () = Self::wait_holder_exit_or_retry(self.holder.as_ref(), next_holder) => {
                    self.restart_holder().await;
                }
                Some(request) = self.asked.recv() => {
                    if self.on_request(request).await.is_break() {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Answers a command. Breaks when the daemon has ended.
    async fn on_request(&mut self, request: PendingCommand) -> ControlFlow<()> {
        match request.question {
            ControlRequest::Status { unused_within_millis } => {
                let within = Duration::from_millis(unused_within_millis);
                self.nbd_clients.wait_no_writer(within.min(end::CLIENTS_LEAVE_WITHIN)).await;
                let report = self.report().await;
                request.reply(ControlReply::Status(Box::new(report)));
            }
            ControlRequest::Machine => request.reply(self.machine()),
            ControlRequest::Counts => request.reply(self.counts()),
            ControlRequest::Content { from } => self.spawn_content_search(from, request),
            ControlRequest::Ublk { sector_bytes } => self.provide_ublk(sector_bytes, request),
            ControlRequest::Stop { detach, force } => {
                let reply = self.stop(detach, force).await;
                if self.volume.is_none() {
                    request.reply_last(reply).await;
                    return ControlFlow::Break(());
                }
                request.reply(reply);
            }
        }
        ControlFlow::Continue(())
    }

    /// Saves the new size of the volume and tells the kernel. Loop devices are resized on another thread, because a
    /// stuck export would block this task.
    fn on_grown(&mut self) {
        let size_bytes = *self.size.borrow_and_update();
        if let Err(error) = self.state.save_size(size_bytes) {
            tracing::warn!(%error, "cannot save the volume's new size");
        }
        let file = self.fuse_file();
        if let Some(Err(error)) = self.fuse.as_ref().map(FuseFile::note_grown) {
            tracing::warn!(%error, "cannot tell the kernel the volume's new size");
        }
        let grown = move || file.as_deref().map(mount::grown).unwrap_or_default();
        let tell = move || {
            for (device, taken) in outside(grown) {
                let device = device.display();
                match taken {
                    Ok(()) => tracing::info!(
                        %device, size_bytes,
                        "the loop device has grown; use resize2fs or xfs_growfs to grow its file system"
                    ),
                    Err(error) => tracing::warn!(
                        %device, %error,
                        "cannot grow the loop device; try `losetup --set-capacity`"
                    ),
                }
            }
        };
        drop(tokio::task::spawn_blocking(tell));
    }

    /// Searches the volume for content on another task, because this one must answer other requests meanwhile.
    fn spawn_content_search(&self, from: u64, request: PendingCommand) {
        let Some(device) = self.volume.as_ref().map(Volume::device) else { return };
        spawn_named("client-content", async move {
            let looked = content::find_data(&device, from).await;
            let reply =
                looked.map_or_else(|e| ControlReply::Failed(e.to_string()), ControlReply::Content);
            request.reply(reply);
        });
    }

    async fn report(&self) -> DaemonReport {
        let volume = match &self.volume {
            Some(volume) => volume.status().await,
            None => crate::VolumeStatus::default(),
        };
        let fuse_file = self.fuse_file();
        let file = fuse_file.clone();
        let mounts = move || file.as_deref().map(mount::mounts_of).unwrap_or_default();
        // On another thread: the kernel may ask this daemon for the file's attributes.
        let mounts = tokio::task::spawn_blocking(move || outside(mounts)).await;
        let numbers = |nodes: Vec<ashlar_types::NodeId>| nodes.iter().map(|n| n.0).collect();
        let oldest = self.volume.as_ref().and_then(|volume| volume.progress().borrow().oldest);
        let takeover = self.takeover_began.get().filter(|_| self.takeover.is_some());
        let takeover = takeover.and_then(|began| u64::try_from(began.elapsed().as_millis()).ok());
        let status = DaemonStatus {
            volume: self.id.clone(),
            name: self.map.name.clone(),
            size_bytes: *self.size.borrow(),
            generation: self.map.generation.0,
            pid: std::process::id(),
            nbd_socket: self.nbd_socket.clone(),
            nbd_listen: self.config.nbd_listen,
            mounts: mounts.unwrap_or_default(),
            fuse_file,
            held_by: self.held_by(),
            read_only: self.config.read_only,
            requests: volume.requests + usize::from(takeover.is_some()),
            waiting_millis: end::waiting_millis(&volume).max(takeover.unwrap_or(0)),
            nodes_up: numbers(volume.nodes_up),
            nodes_down: numbers(volume.nodes_down),
            stuck_chunks: volume.doubtful_chunks.iter().map(|(chunk, _)| chunk.0).collect(),
            fenced: volume.fenced.map(|fence| fence.to_string()).or(self.not_taken_over.clone()),
        };
        DaemonReport {
            status,
            nbd_connections: self.nbd_clients.count(),
            nbd_writers: Some(self.nbd_clients.writers()),
            nbd_clients: self.nbd_clients.names_of_writers(),
            oldest_request: oldest.map(|(request, _)| request.0),
        }
    }

    fn machine(&self) -> ControlReply {
        let (vhost_user, standby) = (self.vhost_user.clone(), self.is_standby());
        ControlReply::Machine(MachineOptions { vhost_user, standby, ..Default::default() })
    }

    fn counts(&self) -> ControlReply {
        ControlReply::Counts(
            self.volume.iter().flat_map(|volume| volume.activity.counts()).collect(),
        )
    }

    fn fuse_file(&self) -> Option<PathBuf> {
        Some(self.config.fuse_dir.as_ref()?.join(fuse::FILE_NAME))
    }
}
