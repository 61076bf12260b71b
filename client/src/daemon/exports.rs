//! The NBD listeners of a daemon, and the list of exports for `ashlar nbd`.
//!
//! A volume has three listeners: its socket file, an address if one is configured, and a socket file on which
//! `ashlar nbd` hands over clients that have chosen the volume. A fourth may speak vhost-user.

use super::config::DaemonConfig;
use super::state;
use crate::daemon_api::error::DaemonError;
use crate::daemon_api::protocol::{CLIENTS_LEAVE_WITHIN, CONTROL_SOCKET};
use crate::daemon_api::status::MachineOptions;
use crate::device::BlockDevice;
use crate::export::nbd::{self, Clients, Export, Listener, Offer};
use ashlar_env::task::{Task, spawn_named};
use std::io;
use std::path::{Path, PathBuf};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Default file name of the NBD socket in the daemon's folder.
const NBD_SOCKET: &str = "nbd.sock";
/// File name of the socket for `ashlar nbd` in the daemon's folder.
const FRONT_SOCKET: &str = "front.sock";

/// Checks that an attachment's folder can hold its sockets, of which the control socket has the longest name.
///
/// # Errors
/// Its path is too long.
pub fn check_folder(folder: &Path) -> Result<(), DaemonError> {
    let path = folder.join(CONTROL_SOCKET);
    let path = std::path::absolute(&path).unwrap_or(path);
    let advice = "choose a shorter folder with --state or ASHLAR_ATTACH_DIR";
    nbd::socket_file::check_length(&path, advice).map_err(|cause| DaemonError::Export {
        what: "a socket",
        path,
        cause,
    })
}

/// Frees the configured socket path and listens at the configured address. Called before the volume is attached, because
/// this may fail.
pub(super) fn listen(
    config: &DaemonConfig,
    machine: &MachineOptions,
) -> Result<Option<Listener>, DaemonError> {
    check_folder(&config.state_dir)?;
    if let Some(socket) = &machine.vhost_user {
        // Bound once for a trial, so that a wrong path attaches nothing.
        Listener::unix(socket).and_then(Listener::end).map_err(vhost_failed(socket))?;
    }
    if let Some(socket) = &config.nbd_socket {
        nbd::socket_file::free_socket_path(socket).map_err(failed(socket))?;
    }
    let Some(address) = config.nbd_listen else { return Ok(None) };
    let listener = Listener::tcp(address, config.insecure);
    listener.map(Some).map_err(failed(Path::new(&address.to_string())))
}

/// The listeners of a volume. Clients can connect, but wait until they are served.
#[derive(Debug)]
pub(super) struct NbdListeners {
    given: Listener,
    file: Listener,
    /// The path of `file`.
    socket: PathBuf,
    address: Option<Listener>,
    vhost: Option<(tokio::net::UnixListener, PathBuf)>,
}

impl NbdListeners {
    pub(super) fn open(
        config: &DaemonConfig,
        address: Option<Listener>,
        machine: &MachineOptions,
    ) -> Result<Self, DaemonError> {
        let socket = config.nbd_socket.clone().unwrap_or_else(|| config.state_dir.join(NBD_SOCKET));
        let front = config.state_dir.join(FRONT_SOCKET);
        let given = Listener::unix(&front).map_err(failed(&front))?;
        let file = Listener::unix(&socket).map_err(failed(&socket))?;
        let bind = |path: &PathBuf| {
            Ok::<_, DaemonError>((
                Listener::bind_unix(path).map_err(vhost_failed(path))?,
                path.clone(),
            ))
        };
        let vhost = machine.vhost_user.as_ref().map(bind).transpose()?;
        Ok(Self { given, file, socket, address, vhost })
    }

    /// Serves clients from [`NbdExports::begin`] on, until `stop` is cancelled.
    pub(super) fn serve(
        self,
        device: BlockDevice,
        clients: Clients,
        stop: CancellationToken,
    ) -> NbdExports {
        let Self { given, file, socket, address, vhost } = self;
        let vhost_user = vhost.as_ref().map(|(_, path)| path.clone());
        let (begin, mut begun) = watch::channel(());
        let shared = (clients.clone(), stop.clone());
        let serving = spawn_named("client-nbd-listen", async move {
            let (clients, stop) = shared;
            begun.changed().await.map_err(io::Error::other)?;
            let vhost = async {
                let Some(listener) = vhost else { return Ok(()) };
                crate::export::vhost::serve(listener, device.clone(), clients.clone(), stop.clone())
                    .await
            };
            let address = async {
                match address {
                    Some(listener) => {
                        nbd::serve_counted(device.clone(), listener, &clients, stop.clone()).await
                    }
                    None => Ok(()),
                }
            };
            let file = nbd::serve_counted(device.clone(), file, &clients, stop.clone());
            let given = nbd::serve_handed_over(device.clone(), given, &clients, stop.clone());
            tokio::try_join!(file, given, address, vhost).map(drop)
        });
        NbdExports { socket, vhost_user, clients, stop, begin, serving }
    }
}

/// The NBD and vhost-user exports of a running daemon.
pub(super) struct NbdExports {
    socket: PathBuf,
    vhost_user: Option<PathBuf>,
    clients: Clients,
    stop: CancellationToken,
    begin: watch::Sender<()>,
    serving: Task<io::Result<()>>,
}

impl NbdExports {
    /// Begins to serve the clients that have connected, and later ones.
    pub(super) fn begin(&self) {
        self.begin.send_replace(());
    }

    /// Where NBD clients connect.
    pub(super) fn socket(&self) -> &Path {
        &self.socket
    }

    /// Where a virtual machine connects, if vhost-user is served.
    pub(super) fn vhost_user(&self) -> Option<&Path> {
        self.vhost_user.as_deref()
    }

    pub(super) fn clients(&self) -> &Clients {
        &self.clients
    }

    /// Tells the exports to end, and with them the takeover of a standby.
    pub(super) fn stop(&self) {
        self.stop.cancel();
    }

    /// Waits until the exports have ended. Call it once, after [`Self::stop`], when the volume is closed.
    pub(super) async fn wait_ended(&mut self) {
        if let Ok(Err(error)) = (&mut self.serving).await {
            tracing::warn!(%error, "the NBD export failed");
        }
        // The volume has answered everything: the connections have only replies to send.
        if !self.clients.wait_none(CLIENTS_LEAVE_WITHIN).await {
            tracing::warn!("an NBD client did not read its last replies");
        }
    }
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> DaemonError + use<> {
    let path = path.to_owned();
    move |cause| DaemonError::Export { what: "NBD", path, cause }
}

fn vhost_failed(path: &Path) -> impl FnOnce(io::Error) -> DaemonError {
    move |cause| DaemonError::Export { what: "vhost-user", path: path.to_owned(), cause }
}

/// The exports of all attachments below `root`, for `ashlar nbd`. Whether a daemon runs is found out when a client
/// chooses its volume.
#[must_use]
pub fn offers(root: &Path) -> Vec<Offer> {
    let Ok(entries) = std::fs::read_dir(root) else { return Vec::new() };
    let offered = entries.filter_map(|entry| {
        let folder = entry.ok()?.path();
        let kept = state::load(&folder).ok()??;
        let attached = kept.attached?;
        let id = attached.id();
        let name = if attached.name.is_empty() { id.clone() } else { attached.name.clone() };
        let (size_bytes, read_only) = (attached.size_bytes(), kept.read_only);
        let export = Export { name, id, size_bytes, read_only };
        Some(Offer { export, daemon: folder.join(FRONT_SOCKET) })
    });
    let for_readers = |offer: &Offer| Offer { export: offer.export.for_readers(), ..offer.clone() };
    let mut offers: Vec<_> = offered.flat_map(|offer| [for_readers(&offer), offer]).collect();
    offers.sort_by(|a, b| a.export.name.cmp(&b.export.name));
    offers
}
