//! `ashlar nbd`: serves all attached volumes of this host at one NBD address, by name.
//!
//! Client sockets are passed to the daemons of the volumes (`client/src/export/nbd/front.rs`). Only
//! I/O with TLS goes through this process, so other clients do not notice its restart.

use std::fs::{File, Permissions};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::{connect, logging};
use ashlar_client::daemon;
use ashlar_client::export::nbd::{self, Listener};
use ashlar_host::process;
use ashlar_host::process::StopSignals;
pub(crate) use ashlar_host_base::describe::nbd_uri as uri;
use nix::unistd::{Group, User, geteuid};
use tokio_util::sync::CancellationToken;

use crate::commands::attach::AttachFolder;

/// Options of `ashlar nbd`.
#[derive(Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("address").required(true).args(["listen", "socket"])))]
pub(crate) struct NbdArgs {
    /// Listen on this address: with TLS if this host has a certificate, otherwise only on a loopback or private one.
    #[arg(long, value_name = "ADDRESS:PORT")]
    listen: Option<SocketAddr>,
    /// Listen on this Unix socket, for local clients of the same user.
    #[arg(long, value_name = "SOCKET")]
    socket: Option<PathBuf>,
    #[command(flatten)]
    place: AttachFolder,
    /// Allow public addresses with --listen without TLS. Connections are then neither encrypted nor authenticated.
    #[arg(long, requires = "listen")]
    insecure: bool,
    /// Serve only these certificates on that address, for example client/vm-1 or client/shop/ (default: all that may
    /// attach volumes). They need no master key.
    #[arg(long, value_name = "NAME", value_delimiter = ',', conflicts_with = "socket", value_parser = nbd::parse_allowed)]
    allow: Vec<String>,
}

/// Who may use a socket file.
#[derive(Clone, Debug)]
pub(crate) struct SocketOwner {
    user: u32,
    group: Option<u32>,
}

impl SocketOwner {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let (user, group) =
            text.split_once(':').map_or((text, None), |(user, group)| (user, Some(group)));
        let user_id = user.parse().ok().or_else(|| Some(User::from_name(user).ok()??.uid.as_raw()));
        let group_id = |name: &str| {
            let id = name.parse().ok().or_else(|| Some(Group::from_name(name).ok()??.gid.as_raw()));
            id.ok_or(format!("there is no group {name:?}"))
        };
        let owner = Self {
            user: user_id.ok_or(format!("there is no user {user:?}"))?,
            group: group.map(group_id).transpose()?,
        };
        if [0, owner.user].contains(&geteuid().as_raw()) {
            Ok(owner)
        } else {
            Err("only root can give a socket away".to_owned())
        }
    }

    /// Follows no link: the socket's folder may be that user's.
    pub(crate) fn take(&self, socket: &Path) -> std::io::Result<()> {
        let held = File::options()
            .read(true)
            .custom_flags(libc::O_PATH | libc::O_NOFOLLOW)
            .open(socket)?;
        if !held.metadata()?.file_type().is_socket() {
            return Err(std::io::Error::other("it has been replaced"));
        }
        // The threads of a daemon have descriptors of their own.
        let socket = format!("/proc/thread-self/fd/{}", held.as_raw_fd());
        std::os::unix::fs::chown(&socket, Some(self.user), self.group)?;
        std::fs::set_permissions(
            socket,
            Permissions::from_mode(if self.group.is_some() { 0o660 } else { 0o600 }),
        )
    }
}

impl std::fmt::Display for SocketOwner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{}{}",
            self.user,
            self.group.map(|group| format!(":{group}")).unwrap_or_default()
        )
    }
}

/// Serves until Ctrl-C.
///
/// # Errors
/// If the address or the socket file cannot be used.
pub(crate) fn run(arguments: &NbdArgs, global: &GlobalArgs) -> Result<(), Failure> {
    process::die_with_parent();
    logging::start("info");
    ashlar_cli_base::secrets::keep_for(global)?;
    nbd::allow_only(&arguments.allow);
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
        tracing::info!(target: "ashlar::nbd", %address, volumes = %root.display(), "serving NBD clients");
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
