//! The attach daemon: exports one attached volume to its host by NBD, FUSE, ublk and vhost-user.
//!
//! [`run`] locks the daemon's folder, attaches the volume or resumes the attachment saved in the folder (without a
//! control plane if necessary), and serves until it is stopped. [`status`], [`stop`] and [`find`] are for commands,
//! which use the control socket in the folder.
//!
//! A stop without `detach` keeps the attachment for the next [`run`] on the same folder. `ashlar detach` is rejected
//! while the FUSE file is in use (mounted or open), or NBD clients have the volume open for writing. A daemon that
//! crashes or is stopped by a signal leaves a file that is in use to the next daemon (`held.rs`).
//!
//! Each feature keeps its state in a struct of its own module. This file starts the features, and routes events and
//! commands to them. No feature imports this file, and `xtask/src/tidy/layers.rs` orders them among each other.

mod attach;
mod claim;
mod commands;
mod config;
mod content;
mod control_socket;
mod copy;
mod drain;
#[doc(hidden)]
pub mod encrypted;
mod end;
mod exports;
mod file;
mod file_use;
mod held;
mod host;
mod kill;
mod map_saver;
mod owner;
mod reader;
mod report;
mod served;
mod standby;
mod state;
mod takeover;
mod timeouts;
mod ublk;

use crate::control::{ControlPlane, VolumeMap};
use crate::daemon_api::protocol::{CLIENTS_LEAVE_WITHIN, ControlReply, ControlRequest};
use crate::device::BlockDevice;
use crate::export::nbd::{Clients, Listener};
use crate::namespace;
use crate::volume::Volume;
use ashlar_env::task::spawn_named;
use control_socket::{ControlSocket, PendingCommand};
use end::Stopper;
use exports::{NbdExports, NbdListeners};
use file::VolumeFile;
use held::HolderSupervisor;
use map_saver::MapSaver;
use report::Reporter;
use served::ServedVolume;
use standby::Standby;
use state::StateDir;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;
use takeover::{TakenOver, Takeover};
use tokio_util::sync::CancellationToken;
use ublk::UblkDevice;

#[doc(hidden)]
pub use crate::daemon_api::client::{figures, machine};
pub use crate::daemon_api::client::{report, status};
pub use crate::daemon_api::error::{DaemonError, StateError};
#[doc(hidden)]
pub use crate::daemon_api::status::MachineOptions;
pub use crate::daemon_api::status::{
    DaemonReport, DaemonStatus, Ended, HeldBy, Waits, used_by_nbd,
};
#[doc(hidden)]
pub use commands::has_saved_reader;
pub use commands::{
    detach_kept, detach_kept_by_force, find, is_copy, is_locked, list, stop, stop_by_force,
};
pub use config::{DaemonConfig, Shutdown};
pub use copy::{CopiedRegion, CopyGrants, VolumeCopy};
#[doc(hidden)]
pub use exports::check_folder;
pub use exports::offers;
pub use host::{may_lock_memory, prepare_for_writeback};
pub use kill::kill_silent;
pub use timeouts::FORCED_WITHIN;

/// Runs `serve`, which calls [`run`], in its own mount namespace, so that this process can always be killed, whatever
/// is mounted on the volume (`client/src/namespace.rs`). Must be called by the first thread before any other is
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
    namespace::isolate(&paths, serve)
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
    let state = state::take_over(&config.state_dir).await?;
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
    daemon.exports.stop();
    // That task shares the folder's lock, which must be free when this returns.
    daemon.map_saver.stop().await;
    outcome
}

/// A running daemon. Its fields are dropped in this order.
struct Daemon {
    config: DaemonConfig,
    state: Arc<StateDir>,
    served: ServedVolume,
    file: VolumeFile,
    /// Dropped after `state`, whose lock the next daemon needs: the holder starts that daemon when this is dropped.
    holder: HolderSupervisor,
    exports: NbdExports,
    socket: ControlSocket,
    map_saver: MapSaver,
    ublk: UblkDevice,
    standby: Standby,
}

impl Daemon {
    fn export(
        (config, machine): (DaemonConfig, MachineOptions),
        state: StateDir,
        (volume, map): (Volume, VolumeMap),
        address: Option<Listener>,
        standby: Option<(ControlPlane, takeover::StandbyStart)>,
    ) -> Result<Self, DaemonError> {
        // Opened before the FUSE file, because this may fail; served after it, because the file's state decides whether
        // clients may write.
        let listeners = NbdListeners::open(&config, address, &machine)?;
        let (state, clients, stop) =
            (Arc::new(state), Clients::default(), CancellationToken::new());
        let (device, standby) = match standby {
            None => (volume.device(), Standby::default()),
            Some((control, source)) => {
                let (config, state, source) = (config.clone(), state.clone(), (map.volume, source));
                let (clients, stop) = (clients.clone(), stop.clone());
                let policy = config.policy.unwrap_or(map.policy);
                let takeover = Takeover { config, state, control, source, clients, stop, policy };
                Standby::start(takeover, volume.device())
            }
        };
        let socket = ControlSocket::new(volume.copy_starter());
        let mut daemon = Self {
            config,
            state,
            served: ServedVolume::new(volume, map, &device),
            file: VolumeFile::default(),
            holder: HolderSupervisor::new(),
            exports: listeners.serve(device.clone(), clients, stop),
            socket,
            map_saver: MapSaver::default(),
            ublk: UblkDevice::default(),
            standby,
        };
        daemon.present_file(device).inspect_err(|_| daemon.exports.stop())?;
        if !daemon.standby.is_standby() {
            daemon.map_saver.start(&daemon.served, &daemon.state);
        }
        daemon.socket.listen(&daemon.config.state_dir);
        daemon.exports.begin();
        Ok(daemon)
    }

    fn present_file(&mut self, device: BlockDevice) -> Result<(), DaemonError> {
        let (Some(dir), Some(volume)) = (&self.config.fuse_dir, self.served.open()) else {
            // Its file system must not come back over what clients write meanwhile.
            ublk::end_of_folder(&self.config.state_dir);
            return Ok(());
        };
        let path = (self.holder)
            .present_file((volume, device), &self.config, dir, self.standby.is_standby())
            .and_then(|session| self.file.keep(session, dir))
            .map_err(|cause| DaemonError::Export { what: "FUSE", path: dir.clone(), cause })?;
        self.exports.clients().add_file(path);
        self.ublk.recover(&self.file, &self.served);
        Ok(())
    }

    async fn serve(
        &mut self,
        shutdown: &Shutdown,
        ready: impl FnOnce(&DaemonStatus),
    ) -> Result<(), DaemonError> {
        // The volume may have grown since the last daemon served this file.
        self.served.assume_grown();
        ready(&self.reporter().report().await.status);
        loop {
            let needs_holder = self.file.session().is_some()
                && self.config.holder.is_some()
                && !self.standby.is_standby();
            tokio::select! {
                // Check the shutdown first: a service manager stops the holder at the same time, and a new holder would
                // restart the daemon.
                biased;
                () = shutdown.orderly.cancelled() => {
                    let (mut stopper, socket) = self.stopper();
                    return stopper.leave(socket, &shutdown.immediate).await;
                }
                Some(outcome) = self.standby.outcome() => self.on_taken_over(outcome).await,
                Ok(size_bytes) = self.served.grown() => self.on_grown(size_bytes),
                () = self.holder.wait_exit_or_retry(needs_holder) => self.restart_holder().await,
                Some(request) = self.socket.commands().recv() => {
                    if self.on_request(request).await.is_break() {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// After a takeover that has succeeded, this is a daemon like any other.
    async fn on_taken_over(&mut self, outcome: TakenOver) {
        let Some((volume, map)) = self.standby.conclude(outcome) else { return };
        self.socket.copy_from(volume.copy_starter());
        self.served.replace(volume, map);
        self.map_saver.start(&self.served, &self.state);
        self.restart_holder().await;
    }

    fn on_grown(&self, size_bytes: u64) {
        if let Err(error) = self.state.save_size(size_bytes) {
            tracing::warn!(%error, "cannot save the volume's new size");
        }
        self.file.note_grown(size_bytes);
    }

    async fn restart_holder(&mut self) {
        self.holder.restart(self.file.session(), self.served.open(), &self.config).await;
    }

    /// Answers a command. Breaks when the daemon has ended.
    async fn on_request(&mut self, request: PendingCommand) -> ControlFlow<()> {
        match request.question {
            ControlRequest::Status { unused_within_millis } => {
                let within = Duration::from_millis(unused_within_millis);
                self.exports.clients().wait_no_writer(within.min(CLIENTS_LEAVE_WITHIN)).await;
                let report = self.reporter().report().await;
                request.reply(ControlReply::Status(Box::new(report)));
            }
            ControlRequest::Machine => request.reply(self.reporter().machine()),
            ControlRequest::Counts => request.reply(self.reporter().counts()),
            ControlRequest::Content { from } => {
                if let Some(volume) = self.served.open() {
                    content::spawn_search(volume.device(), from, request);
                }
            }
            ControlRequest::Ublk { sector_bytes } => {
                self.ublk.provide(&self.file, &self.served, sector_bytes, request);
            }
            ControlRequest::Stop { detach, force } => {
                let (mut stopper, socket) = self.stopper();
                let reply = stopper.stop(socket, detach, force).await;
                if self.served.open().is_none() {
                    request.reply_last(reply).await;
                    return ControlFlow::Break(());
                }
                request.reply(reply);
            }
        }
        ControlFlow::Continue(())
    }

    fn reporter(&self) -> Reporter<'_> {
        let Self { config, served, file, holder, exports, standby, .. } = self;
        Reporter { config, served, file, holder, exports, standby }
    }

    /// The features that a stop ends, and the socket on which it answers commands meanwhile.
    fn stopper(&mut self) -> (Stopper<'_>, &mut ControlSocket) {
        let Self { config, state, served, file, holder, exports, socket, ublk, standby, .. } = self;
        (Stopper { config, state, served, file, holder, exports, ublk, standby }, socket)
    }
}
