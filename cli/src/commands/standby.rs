//! `ashlar standby`: its arguments. `host/src/standby.rs` runs it.

mod view;

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use ashlar_admin::Failure;
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::Renderer;
use ashlar_cli_base::{completion, connect, duration, logging};
use ashlar_host::standby::{self, StandbyOptions, find_all};

use crate::commands::attach::AttachFolder;
use crate::commands::mount::MakeFileSystem;

/// Arguments of `ashlar standby`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("mode").required(true).args(["mount", "status", "switch_to"]))]
pub(crate) struct StandbyArgs {
    /// The volumes, the same on every host.
    #[arg(required = true, value_name = "VOLUME", add = completion::volumes())]
    volumes: Vec<String>,
    /// Mount point. Several volumes get folders with their names in it.
    #[arg(long, value_name = "DIR", requires = "command")]
    mount: Option<PathBuf>,
    /// Create this file system on volumes that are blank.
    #[arg(long, value_enum, requires = "mount")]
    mkfs: Option<MakeFileSystem>,
    /// Take over from a host that has been silent for this time, or whose I/O has been stuck for twice as long.
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = patience)]
    after: u64,
    /// The signal that stops the command for a switchover or at the end.
    #[arg(long, value_name = "SIGNAL", default_value = "SIGTERM")]
    stop_signal: nix::sys::signal::Signal,
    /// It is killed if it still runs after this time.
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = duration::parse_span)]
    stop_within: u64,
    /// Show the hosts, and which one is active.
    #[arg(long)]
    status: bool,
    /// Have the active host stop, and this one take over: its host name or its zone.
    #[arg(long, value_name = "HOST")]
    switch_to: Option<String>,
    #[command(flatten)]
    place: AttachFolder,
    /// The command, which must stay in the foreground. If it ends, another host takes over.
    #[arg(last = true, value_name = "COMMAND", requires = "mount")]
    command: Vec<OsString>,
}

fn patience(text: &str) -> Result<u64, String> {
    Some(duration::parse_span(text)?)
        .filter(|millis| (3_000..=60_000).contains(millis))
        .ok_or_else(|| "use 3s to 1m".into())
}

pub(crate) fn run(
    arguments: &StandbyArgs,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let control = connect::find(global)?;
    let volumes = find_all(&control, &arguments.volumes)?;
    let Some(folder) = &arguments.mount else {
        return output.show(&view::run(
            &control,
            volumes.first().map(|volume| volume.id.clone()).unwrap_or_default(),
            arguments.switch_to.as_deref(),
        )?);
    };
    logging::start("info");
    let options = StandbyOptions {
        folder: folder.clone(),
        format_if_blank: arguments.mkfs.map(Into::into),
        after_millis: arguments.after,
        stop_signal: arguments.stop_signal,
        stop_within: Duration::from_millis(arguments.stop_within),
        command: arguments.command.clone(),
    };
    standby::run(control, arguments.place.host(global), volumes, &options)
}
