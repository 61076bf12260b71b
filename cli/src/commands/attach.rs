//! `ashlar attach`: attaches a volume to this host (`host/src/attach.rs`), or is its daemon with `--foreground`.

mod repeat;

use std::net::SocketAddr;
use std::path::PathBuf;

use ashlar_admin::internal::warn;
use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show, columns};
use ashlar_cli_base::{completion, connect, duration, logging, size};
use ashlar_client::daemon::{
    self, DaemonConfig, DaemonReport, DaemonStatus, MachineOptions, Shutdown,
};
use ashlar_client::encryption::not_encrypted;
use ashlar_client::export::nbd;
use ashlar_client::snapshot_name::SnapshotName;
use ashlar_client::snapshot_reader::names_snapshot;
use ashlar_host::process::StopSignals;
use ashlar_host::{AttachOptions, FoundAttachment, Host, process};
use ashlar_host_base::daemon_log::rotate_periodically;
pub(crate) use ashlar_host_base::daemons::SilentDaemon;
use ashlar_host_base::daemons::below;
use ashlar_host_base::describe::right;
use ashlar_host_base::failures::from_daemon;
use ashlar_host_base::identity::client_name;
use ashlar_proto::v1;
use serde::Serialize;

use crate::commands::snapshot::restore::exact_local_name;

/// Environment variable that sets the folder of all attachments.
const FOLDER_VARIABLE: &str = "ASHLAR_ATTACH_DIR";

/// The folder of this host's attachments.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct AttachFolder {
    /// Folder for this host's attachments (default: inside the `dev` cluster, or /var/lib/ashlar/attach).
    #[arg(long, env = FOLDER_VARIABLE, value_name = "FOLDER")]
    state: Option<PathBuf>,
}

/// Arguments of `ashlar attach`.
#[derive(Debug, Clone, clap::Args)]
#[command(group(clap::ArgGroup::new("socket").multiple(true).args(["nbd", "vhost_user"])))]
pub(crate) struct AttachArgs {
    /// Id or name of the volume, or a local snapshot as VOLUME@NAME, which is attached read-only.
    #[arg(add = completion::volumes())]
    volume: String,
    #[command(flatten)]
    place: AttachFolder,
    /// Path of the NBD socket (default: in the attachment's folder).
    #[arg(long, value_name = "SOCKET")]
    nbd: Option<PathBuf>,
    /// Also serve a virtual machine by vhost-user-blk, on this socket.
    #[arg(long, value_name = "SOCKET")]
    vhost_user: Option<PathBuf>,
    /// Give these sockets to this user, or share them with this group, for example libvirt-qemu:kvm.
    #[arg(long, visible_alias = "socket-owner", value_name = "USER[:GROUP]", requires = "socket", value_parser = crate::commands::nbd::SocketOwner::parse)]
    nbd_owner: Option<crate::commands::nbd::SocketOwner>,
    /// Also serve NBD on this address: with TLS if this host has a certificate, otherwise only on a loopback or private
    /// one. To serve all of this host's volumes on one address, use `ashlar nbd`.
    #[arg(long, value_name = "ADDRESS:PORT")]
    nbd_listen: Option<SocketAddr>,
    /// Allow a public address for --nbd-listen without TLS. Connections are then neither encrypted nor authenticated.
    #[arg(long, requires = "nbd_listen")]
    insecure: bool,
    /// Serve only these certificates on that address, for example client/vm-1 or client/shop/ (default: all that may
    /// attach volumes). They need no master key.
    #[arg(long, value_name = "NAME", value_delimiter = ',', requires = "nbd_listen", value_parser = nbd::parse_allowed)]
    nbd_allow: Vec<String>,
    /// Refuse the volume unless it is encrypted. A host does so by itself for a name that it has seen encrypted.
    #[arg(long, env = "ASHLAR_ENCRYPTED", value_parser = clap::builder::FalseyValueParser::new())]
    encrypted: bool,
    /// Do not export the volume as a FUSE file.
    #[arg(long)]
    no_fuse: bool,
    /// Attach read-only, even if another client has the volume attached. Reads see all of its acknowledged writes.
    #[arg(long, conflicts_with_all = ["force", "old_client_fenced"])]
    read_only: bool,
    /// Take over the volume and fence its current client. Readers are not affected.
    #[arg(long)]
    force: bool,
    /// For the target of a live migration: read beside the current client, and fence it at the first write.
    #[arg(long, conflicts_with_all = ["force", "old_client_fenced", "read_only", "dry_run"])]
    standby: bool,
    /// Assert that the old client will never write again, because its host is off or cut off from the nodes. Skips
    /// waiting for the nodes to confirm this. Recorded with your name.
    #[arg(long)]
    old_client_fenced: bool,
    /// Fail blocked requests after this time, for example 30s, or `never` (default: the volume's policy).
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    error_after: Option<u64>,
    /// What moves to this host if it has a node: `primary` (the default), also a `replica` of each chunk, or `none`.
    #[arg(long, env = "ASHLAR_LOCALITY", value_name = "WHAT")]
    locality: Option<ashlar_client::Locality>,
    /// Its name in the volume's status (default: this host's name and zone).
    #[arg(long, value_name = "NAME")]
    client_name: Option<String>,
    /// Run the attach daemon in the foreground, until Ctrl-C or `ashlar detach`.
    #[arg(long)]
    foreground: bool,
    /// Have the holder restart the daemon if it dies; for daemons without a supervisor.
    #[arg(long, hide = true)]
    unattended: bool,
    /// Resume this host's saved attachment, or exit if there is none.
    #[arg(long, hide = true)]
    resume: bool,
    /// Check whether the volume can be attached and show which client would be fenced, but change nothing.
    #[arg(long, conflicts_with = "foreground")]
    dry_run: bool,
}

impl AttachArgs {
    fn options(&self) -> AttachOptions {
        let mut options = AttachOptions::new(&self.volume);
        options.nbd = self.nbd.clone();
        options.nbd_owner = self.nbd_owner.as_ref().map(ToString::to_string);
        options.nbd_listen = self.nbd_listen;
        options.vhost_user = self.vhost_user.clone();
        options.standby = self.standby;
        options.encrypted = self.encrypted;
        options.locality = self.locality;
        options.nbd_allow = self.nbd_allow.clone();
        options.insecure = self.insecure;
        options.client_name = self.client_name.clone();
        options.no_fuse = self.no_fuse;
        options.read_only |= self.read_only;
        options.force = self.force;
        options.old_client_fenced = self.old_client_fenced;
        options.error_after = self.error_after;
        options
    }
}

impl AttachFolder {
    /// The default location, for commands without the option.
    pub(crate) fn of_host() -> Self {
        let named = std::env::var_os(FOLDER_VARIABLE).filter(|folder| !folder.is_empty());
        Self { state: named.map(PathBuf::from) }
    }

    /// The folder that holds one folder per attachment.
    pub(crate) fn root(&self, global: &GlobalArgs) -> PathBuf {
        self.state
            .clone()
            .or_else(|| ashlar_dev::attach_folder(global.endpoint.as_deref()))
            .unwrap_or_else(|| PathBuf::from(Host::ATTACHMENTS))
    }

    /// This host, with its attachments in that folder.
    pub(crate) fn host(&self, global: &GlobalArgs) -> Host {
        connect::host(global, None).attachments(self.root(global))
    }
}

/// Attaches a volume.
///
/// # Errors
/// Any error from the control plane or the host.
pub(crate) fn attach(
    arguments: &AttachArgs,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    // An unattended daemon has got an exact name from the command that started it.
    let volume = match arguments.unattended {
        true => arguments.volume.clone(),
        false => attachable_name(&arguments.volume, &arguments.place, global, output)?,
    };
    let arguments = &AttachArgs { volume, ..arguments.clone() };
    if arguments.foreground {
        // A daemon that is restarted keeps its snapshot, because I/O may be waiting.
        if !arguments.unattended && !arguments.resume {
            arguments.place.host(global).end_outdated_snapshots(&arguments.volume)?;
        }
        process::die_with_parent();
        logging::start("info");
        return run_as_daemon(arguments, global);
    }
    process::end_on_broken_pipe();
    let host = arguments.place.host(global);
    let folder = host.attachment_folder(&arguments.volume)?;
    if let Ok(report) = daemon::report(&folder)
        && host.outdated_snapshot(&arguments.volume)?.is_none()
    {
        repeat::check_is_same(arguments, &report.status, &host, &folder)?;
        let machine = daemon::machine(&folder);
        return output.show(&AttachView { report, machine, unchanged: true });
    }
    if arguments.dry_run {
        return output.show(&dry_run_attach(arguments, global)?);
    }
    let FoundAttachment { report, is_new, .. } = host.find_or_attach(&arguments.options())?;
    if !is_new {
        repeat::check_found(arguments, &report.status, &folder)?;
    }
    let machine = daemon::machine(&host.attachment_folder(&arguments.volume)?);
    if arguments.nbd_listen.is_some()
        && arguments.nbd_allow.is_empty()
        && daemon::encrypted::is_encrypting(&folder)
    {
        warn("NBD clients read this volume without its master key; name them with --nbd-allow");
    }
    output.show(&AttachView { report, machine, unchanged: false })
}

/// The name under which a volume or a local snapshot is attached. `latest` and times become the name of one snapshot.
pub(crate) fn attachable_name(
    given: &str,
    place: &AttachFolder,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<String, Failure> {
    // The host checks the name of a saved attachment, and can do without a control plane.
    let is_saved = || daemon::find(&place.root(global), given).is_some();
    if !names_snapshot(given) || is_saved() {
        return Ok(given.to_owned());
    }
    let what = format!("attach snapshot {given}");
    let exact = exact_local_name(&connect::find(global)?, &what, given, output)?;
    let is_relative = SnapshotName::parse(given).is_ok_and(|name| name.is_relative());
    Ok(if is_relative { exact } else { given.to_owned() })
}

/// For `--dry-run`: asks the control plane whether the volume could be attached.
fn dry_run_attach(arguments: &AttachArgs, global: &GlobalArgs) -> Result<WouldAttach, Failure> {
    let request = v1::AttachVolumeRequest {
        link_role: v1::LinkRole::Client.into(),
        // The reader of a snapshot is a reader of its volume.
        volume: arguments.volume.split('@').next().unwrap_or_default().to_owned(),
        client_name: client_name(),
        force: arguments.force,
        client_token: connect::client_token(),
        dry_run: true,
        old_client_fenced: arguments.old_client_fenced,
        operator: process::operator(),
        read_only: arguments.options().read_only,
        restore_role: v1::RestoreRole::Client.into(),
        encryption_key: String::new(),
        revert_operation: String::new(),
    };
    let what = format!("attach volume {}", arguments.volume);
    let answer = connect::find(global)?.ask(&what, &request)?;
    let volume = answer.map.and_then(|map| map.volume).unwrap_or_default();
    if arguments.encrypted && volume.encryption_key.is_empty() {
        return Err(connect::from_control(&what, &not_encrypted()));
    }
    Ok(WouldAttach {
        volume: volume.id,
        name: volume.name,
        read_only: answer.read_only,
        taken_from: volume
            .attachment
            .filter(|_| !answer.read_only)
            .map(|attachment| attachment.client_name),
        dry_run: answer.dry_run,
    })
}

/// The status of each attachment on this host, and the attachments whose daemons do not respond.
pub(crate) fn here(global: &GlobalArgs) -> (Vec<DaemonReport>, Vec<SilentDaemon>) {
    below(&AttachFolder::of_host().root(global))
}

/// Folder, id and name of each attachment saved on this host, whether or not its daemon is running.
pub(crate) fn kept(global: &GlobalArgs) -> Vec<(PathBuf, String, String)> {
    daemon::list(&AttachFolder::of_host().root(global))
}

fn run_as_daemon(arguments: &AttachArgs, global: &GlobalArgs) -> Result<(), Failure> {
    let what = || format!("attach volume {}", arguments.volume);
    // The command that started an unattended daemon has ordered the endpoints, and I/O may be waiting.
    let known = arguments.unattended.then(|| connect::configured(global)).transpose()?;
    let host = connect::host(global, known.as_ref()).attachments(arguments.place.root(global));
    let mut config = host.daemon_config(&arguments.options(), arguments.unattended)?;
    config.resume = arguments.resume;
    // If the holder started this daemon, no command is reading its startup output.
    let log_from_now = arguments.unattended.then_some(arguments.resume);
    let machine = MachineOptions {
        vhost_user: arguments.vhost_user.clone(),
        standby: arguments.standby,
        encrypted: arguments.encrypted,
        locality: arguments.locality.unwrap_or_default(),
    };
    nbd::allow_only(&arguments.nbd_allow);
    let serve = || {
        ashlar_cli_base::secrets::keep(config.endpoints.clone())?;
        serve(
            (config.clone(), machine.clone()),
            (log_from_now, arguments.nbd_owner.as_ref()),
            &what(),
        )
    };
    daemon::isolate_with(&config, &machine, serve)
        .map_err(|error| Failure::new(FailureKind::Error, what()).because(error))?
}

/// Runs the daemon until it exits. The first signal stops it gracefully; a second one skips the final writes of mounted
/// file systems. For a daemon with its own log file, `log_from_now` selects whether the first size check runs now or
/// later.
fn serve(
    (config, machine): (DaemonConfig, MachineOptions),
    (log_from_now, owner): (Option<bool>, Option<&crate::commands::nbd::SocketOwner>),
    what: &str,
) -> Result<(), Failure> {
    connect::runtime()?.block_on(async {
        let folder = config.state_dir.clone();
        let keep_log = async {
            match log_from_now {
                Some(at_once) => rotate_periodically(folder, at_once).await,
                None => std::future::pending().await,
            }
        };
        let stop = Shutdown::default();
        let mut signals = StopSignals::new()?;
        let told = async {
            signals.wait().await;
            stop.orderly.cancel();
            signals.wait().await;
            stop.immediate.cancel();
            std::future::pending::<std::convert::Infallible>().await
        };
        let sockets = [config.nbd_socket.clone(), machine.vhost_user.clone()];
        let ready = |status: &DaemonStatus| {
            for socket in sockets.iter().flatten() {
                if let Some(Err(error)) = owner.map(|owner| owner.take(socket)) {
                    tracing::error!(target: "ashlar::attach", %error, "cannot give {} to its owner", socket.display());
                }
            }
            tracing::info!(target: "ashlar::attach", volume = %status.volume, nbd = %status.nbd_socket.display(), "serving");
        };
        tokio::select! {
            outcome = daemon::run_with(config, machine, stop.clone(), ready) => {
                outcome.map_err(|error| from_daemon(what, &error))
            }
            never = told => match never {},
            never = keep_log => match never {},
        }
    })
}

/// Output of `ashlar attach --dry-run`.
#[derive(Debug, Serialize)]
struct WouldAttach {
    volume: String,
    name: String,
    /// The attachment would be read-only.
    read_only: bool,
    /// The client that has it attached and would be fenced.
    taken_from: Option<String>,
    dry_run: bool,
}

impl Show for WouldAttach {
    fn table(&self) -> String {
        let Self { volume, name, taken_from, .. } = self;
        match taken_from {
            None if self.read_only => format!("dry run: {name} {volume} would be opened read-only"),
            None => format!("dry run: {name} {volume} would be attached"),
            Some(client) => {
                format!(
                    "dry run: {name} {volume} would be detached from {client} and attached here"
                )
            }
        }
    }
}

/// Output of `ashlar attach`.
#[derive(Debug, Serialize)]
struct AttachView {
    #[serde(flatten)]
    report: DaemonReport,
    #[serde(flatten)]
    machine: MachineOptions,
    /// The volume was attached to this host already.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    unchanged: bool,
}

impl Show for AttachView {
    fn table(&self) -> String {
        let status = &self.report.status;
        let row = |name: &str, value: String| [name.to_owned(), value];
        let file = status.fuse_file.as_ref();
        let export = if status.name.is_empty() { &status.volume } else { &status.name };
        let scheme = if ashlar_proto::connector::credentials().is_plain() { "nbd" } else { "nbds" };
        let listen = status.nbd_listen.map(|address| format!("{scheme}://{address}/{export}"));
        columns(
            ["FIELD", "VALUE"],
            [
                row("volume", format!("{} {}", status.name, status.volume)),
                row("size", size::show(status.size_bytes)),
                row(
                    "right",
                    if self.machine.standby {
                        "standby until its first write".into()
                    } else {
                        right(status)
                    },
                ),
                row("process", status.pid.to_string()),
                row("nbd", crate::commands::nbd::uri(export, &status.nbd_socket)),
                row("nbd over TCP", listen.unwrap_or_else(|| "-".to_owned())),
                row("file", file.map_or("-".to_owned(), |file| file.display().to_string())),
            ]
            .into_iter()
            .chain(
                self.machine
                    .vhost_user
                    .iter()
                    .map(|socket| row("vhost-user", socket.display().to_string())),
            ),
        )
    }
}
