//! `ashlar csi` and `ashlar docker-plugin` (`containers/`).

use std::path::{Path, PathBuf};

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::{connect, logging, secrets, size};
use ashlar_client::export::nbd::Listener;
use ashlar_containers::{CsiDriver, DockerPlugin, ManagedVolumes, serve_csi, serve_docker};
use ashlar_host::process;
use ashlar_host::process::StopSignals;
use ashlar_host_base::identity::{client_name, host_zone};
use tokio::net::UnixListener;

use crate::commands::attach::AttachFolder;

#[derive(Debug, clap::Args)]
struct ManagedArgs {
    /// Create the volumes in this project.
    #[arg(long)]
    project: Option<String>,
    #[command(flatten)]
    place: AttachFolder,
}

#[derive(Debug, clap::Args)]
pub(crate) struct CsiArgs {
    /// Socket for the orchestrator: a path, or unix://PATH.
    #[arg(long, value_name = "SOCKET", value_parser = without_scheme)]
    socket: PathBuf,
    /// Unique name of this host (default: its host name).
    #[arg(long, value_name = "NAME")]
    node_name: Option<String>,
    #[command(flatten)]
    managed: ManagedArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct DockerPluginArgs {
    /// Socket for Docker; its file name is the driver's name.
    #[arg(long, value_name = "SOCKET", default_value = "/run/docker/plugins/ashlar.sock")]
    socket: PathBuf,
    /// Folder below which volumes are mounted.
    #[arg(long, value_name = "FOLDER", default_value = "/var/lib/ashlar/docker")]
    mounts: PathBuf,
    #[command(flatten)]
    managed: ManagedArgs,
}

impl ManagedArgs {
    fn start(&self, prefix: &str, global: &GlobalArgs) -> Result<ManagedVolumes, Failure> {
        process::die_with_parent();
        logging::start("info");
        secrets::keep_for(global)?;
        let control = connect::find(global)?;
        let host = connect::host(global, Some(&control)).attachments(self.place.root(global));
        let project = self.project.iter().filter(|project| !project.is_empty());
        let prefix = project.map(|project| format!("{project}.")).collect::<String>() + prefix;
        Ok(ManagedVolumes::new(control, host, prefix, size::parse))
    }
}

fn without_scheme(text: &str) -> Result<PathBuf, &'static str> {
    let path = text.strip_prefix("unix://").unwrap_or(text);
    if path.contains("://") { Err("only Unix sockets are served") } else { Ok(path.into()) }
}

fn failed<E: std::fmt::Display>(path: &Path) -> impl Fn(E) -> Failure {
    move |error| Failure::new(FailureKind::Error, format!("use {}", path.display())).because(error)
}

fn listen(socket: &Path) -> Result<UnixListener, Failure> {
    socket.parent().map_or(Ok(()), std::fs::create_dir_all).map_err(failed(socket))?;
    Listener::bind_unix(socket).map_err(failed(socket))
}

/// Serves until a signal. Calls in progress are not awaited: their callers repeat them.
fn serve(server: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let runtime = connect::runtime()?;
    let outcome = runtime.block_on(async {
        let mut signals = StopSignals::new()?;
        tokio::select! {
            outcome = server => outcome,
            () = signals.wait() => Ok(()),
        }
    });
    runtime.shutdown_background();
    outcome
}

pub(crate) fn csi(arguments: &CsiArgs, global: &GlobalArgs) -> Result<(), Failure> {
    let CsiArgs { socket, node_name, managed } = arguments;
    let driver = CsiDriver {
        volumes: managed.start("csi-", global)?,
        node_name: node_name.clone().unwrap_or_else(client_name),
        node_zone: host_zone(),
    };
    serve(async { serve_csi(driver, listen(socket)?).await.map_err(failed(socket)) })
}

pub(crate) fn docker(arguments: &DockerPluginArgs, global: &GlobalArgs) -> Result<(), Failure> {
    let DockerPluginArgs { socket, mounts, managed } = arguments;
    let volumes = managed.start("docker-", global)?;
    let folder = std::fs::create_dir_all(mounts).and_then(|()| mounts.canonicalize());
    let plugin = DockerPlugin::new(volumes, folder.map_err(failed(mounts))?);
    serve(async { serve_docker(plugin, listen(socket)?).await.map_err(failed(socket)) })
}
