//! `ashlar nbd`: serves all attached volumes of this host at one NBD address, by name.
//!
//! Client sockets are passed to the daemons of the volumes (`client/src/export/nbd/front.rs`). No
//! I/O goes through this process, so it can be restarted without affecting clients.

use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use ashlar_client::daemon;
use ashlar_client::export::nbd::{self, Listener};
use tokio_util::sync::CancellationToken;

use crate::attach::AttachFolder;
use crate::failure::{Failure, FailureKind};
use crate::global::GlobalArgs;
use crate::process::StopSignals;
use crate::{connect, logging, process};

/// Options of `ashlar nbd`.
#[derive(Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("address").required(true).args(["listen", "socket"])))]
pub(crate) struct NbdArgs {
    /// Listen on this address, which must be loopback or private.
    #[arg(long, value_name = "ADDRESS:PORT")]
    listen: Option<SocketAddr>,
    /// Listen on this Unix socket, for local clients of the same user.
    #[arg(long, value_name = "SOCKET")]
    socket: Option<PathBuf>,
    #[command(flatten)]
    place: AttachFolder,
    /// Allow public addresses with --listen. Connections are neither encrypted nor authenticated.
    #[arg(long, requires = "listen")]
    insecure: bool,
}

/// The URI of an export. With the name in it, it never leads to another volume that gets the same socket later.
pub(crate) fn uri(export: &str, socket: &Path) -> String {
    let encoded = |byte: &u8| match byte.is_ascii_alphanumeric() || b"/-._~".contains(byte) {
        true => char::from(*byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    let socket: String = socket.as_os_str().as_bytes().iter().map(encoded).collect();
    format!("nbd+unix:///{export}?socket={socket}")
}

/// Serves until Ctrl-C.
///
/// # Errors
/// If the address or the socket file cannot be used.
pub(crate) fn run(arguments: &NbdArgs, global: &GlobalArgs) -> Result<(), Failure> {
    process::die_with_parent();
    logging::start("info");
    let at = match (&arguments.listen, &arguments.socket) {
        (Some(address), _) => address.to_string(),
        (None, socket) => socket.clone().unwrap_or_default().display().to_string(),
    };
    let failed = |error: std::io::Error| {
        Failure::new(FailureKind::Error, format!("serve NBD clients at {at}")).because(error)
    };
    let root = arguments.place.root(global);
    connect::runtime()?.block_on(async {
        let listener = match (arguments.listen, &arguments.socket) {
            (Some(address), _) => Listener::tcp(address, arguments.insecure),
            (None, socket) => Listener::unix(socket.as_deref().unwrap_or(&root)),
        };
        let listener = listener.map_err(failed)?;
        let address = listener.address().map_or_else(|| at.clone(), |address| address.to_string());
        tracing::info!(%address, volumes = %root.display(), "serving NBD clients");
        let stop = CancellationToken::new();
        let mut signals = StopSignals::new()?;
        let served = nbd::serve_front(move || daemon::offers(&root), listener, stop.clone());
        let mut served = std::pin::pin!(served);
        tokio::select! {
            ended = &mut served => return ended.map_err(failed),
            () = signals.wait() => stop.cancel(),
        }
        served.await.map_err(failed)
    })
}
