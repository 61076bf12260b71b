//! The NBD listeners of a daemon, and the list of exports for `ashlar nbd`.
//!
//! A volume has three listeners: its socket file, an address if one is configured, and a socket file on which
//! `ashlar nbd` hands over clients that have chosen the volume. A fourth may speak vhost-user.

use super::{DaemonConfig, DaemonError, MachineOptions, state};
use crate::device::BlockDevice;
use crate::export::nbd::{self, Clients, Export, Listener, Offer};
use ashlar_env::task::{Task, spawn_named};
use std::io;
use std::path::{Path, PathBuf};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// File name of the socket for `ashlar nbd` in the daemon's folder.
const FRONT_SOCKET: &str = "front.sock";

/// Checks that an attachment's folder can hold its sockets, of which the control socket has the longest name.
///
/// # Errors
/// Its path is too long.
pub fn check_folder(folder: &Path) -> Result<(), DaemonError> {
    let path = folder.join(super::CONTROL_SOCKET);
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
    address: Option<Listener>,
    vhost: Option<(tokio::net::UnixListener, PathBuf)>,
}

impl NbdListeners {
    pub(super) fn open(
        folder: &Path,
        socket: &Path,
        address: Option<Listener>,
        machine: &MachineOptions,
    ) -> Result<Self, DaemonError> {
        let front = folder.join(FRONT_SOCKET);
        let given = Listener::unix(&front).map_err(failed(&front))?;
        let file = Listener::unix(socket).map_err(failed(socket))?;
        let bind = |path: &PathBuf| {
            Ok::<_, DaemonError>((
                Listener::bind_unix(path).map_err(vhost_failed(path))?,
                path.clone(),
            ))
        };
        Ok(Self { given, file, address, vhost: machine.vhost_user.as_ref().map(bind).transpose()? })
    }

    /// Serves clients from the first change of `begun`, until `stop` is cancelled.
    pub(super) fn serve(
        self,
        device: BlockDevice,
        clients: &Clients,
        stop: &CancellationToken,
        mut begun: watch::Receiver<()>,
    ) -> Task<io::Result<()>> {
        let Self { given, file, address, vhost } = self;
        let (clients, stop) = (clients.clone(), stop.clone());
        spawn_named("client-nbd-listen", async move {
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
        })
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
