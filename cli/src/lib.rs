//! The `ashlar` command: parses the command line and runs the command. `commands/` has one file per noun.
//!
//! This file only handles exit codes and error output. Daemons (`node run`, `controlplane run`,
//! `attach`) and commands share one binary, so that there is only one file to install. Commands
//! never touch the data path: they start processes or call the control plane.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::LazyLock;

use ashlar_admin::Failure;
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show};
use ashlar_cli_base::{completion, connect, duration, secrets};
use ashlar_host::process;
use ashlar_proto::v1::Build;
use ashlar_tool_commands::{bench, chaos, sim};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

mod commands;
mod help;
mod hints;
mod output;
mod reference;

use commands::{
    access, attach, capacity, cluster, config, containers, controlplane, detach, dev, doctor,
    drive, events, group, hold, host, incident, key, kubernetes, metrics, mount, nbd, node,
    operation, place, remirror, snapshot, standby, status, support, throttle, upgrade, volume,
    zone,
};
use output::failure;

static VERSION: LazyLock<String> = LazyLock::new(|| Build::current().to_string());

/// Ashlar: a distributed, replicated block store.
#[derive(Debug, Parser)]
#[command(name = "ashlar", version = VERSION.as_str(), propagate_version = true, after_help = failure::exit_codes())]
struct Cli {
    #[command(flatten)]
    global: GlobalArgs,
    #[command(subcommand)]
    command: TopCommand,
}

#[derive(Debug, Subcommand)]
enum TopCommand {
    /// Run a complete region on this machine, for testing and development.
    ///
    /// A new region has three zones, each with three control-plane members and four storage nodes.
    Dev(dev::DevArgs),
    /// Install this host: start a zone, or join one.
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Show an overview of all zones.
    Status(status::StatusArgs),
    /// Check this host and all zones, and suggest fixes.
    Doctor(doctor::DoctorArgs),
    /// Show overall health and any problems.
    Health(doctor::health::HealthArgs),
    /// Show recent events, such as failures and recoveries.
    ///
    /// Each zone keeps its last 1,024 events about attachments and limits of volumes, and 1,024 others.
    Events(events::EventsArgs),
    /// Show who was affected by what and for how long, and tell them.
    #[command(subcommand, alias = "incidents")]
    Incident(incident::IncidentCommand),
    /// Print or serve Prometheus metrics of the volumes that are attached to this host.
    ///
    /// Members and nodes serve their own, at their `http_listen`.
    Metrics(metrics::MetricsArgs),
    /// Manage volumes.
    #[command(subcommand, aliases = ["vol", "volumes"])]
    Volume(volume::VolumeCommand),
    /// Take, restore, inspect and delete snapshots.
    #[command(aliases = ["snap", "snapshots"])]
    Snapshot(snapshot::SnapshotArgs),
    /// Check, snapshot and restore the volumes of one application together.
    #[command(alias = "groups")]
    Group(group::GroupArgs),
    /// Attach a volume to this host for NBD, FUSE, mounts (loop or ublk) and vhost-user.
    Attach(attach::AttachArgs),
    /// Detach a volume from this host.
    Detach(detach::DetachArgs),
    /// Serve all volumes attached to this host on one NBD address, exported by name.
    Nbd(nbd::NbdArgs),
    /// Mount a volume's file system; attaches the volume if necessary.
    Mount(mount::MountArgs),
    /// Unmount a volume's file system; the volume stays attached.
    #[command(alias = "unmount")]
    Umount(mount::UnmountArgs),
    /// Run a command with its volumes on one host; another takes over if that one fails.
    Standby(standby::StandbyArgs),
    /// Run the CSI driver, for Kubernetes or Nomad.
    Csi(containers::CsiArgs),
    /// Run the volume plugin for Docker.
    DockerPlugin(containers::DockerPluginArgs),
    /// Run a pod of the Helm chart.
    #[command(subcommand, hide = true)]
    Kubernetes(kubernetes::KubernetesCommand),
    /// Run the command of a standby.
    #[command(hide = true)]
    Keep {
        /// The command.
        #[arg(last = true)]
        command: Vec<std::ffi::OsString>,
    },
    /// List hosts; maintain, drain or retire one.
    #[command(subcommand, alias = "hosts")]
    Host(host::HostCommand),
    /// List drives; add, replace or remove one.
    #[command(aliases = ["drives", "disk", "disks"])]
    Drive(drive::DriveArgs),
    /// Run and manage storage nodes.
    #[command(subcommand, alias = "nodes")]
    Node(node::NodeCommand),
    /// Explain replica placement.
    #[command(subcommand)]
    Place(place::PlaceCommand),
    /// Show replicas that are missing or being filled.
    #[command(subcommand)]
    Remirror(remirror::RemirrorCommand),
    /// Run and manage members of a zone's control plane.
    #[command(subcommand)]
    Controlplane(controlplane::ControlPlaneCommand),
    /// Show and steer long work, such as snapshots, restores and drains.
    #[command(subcommand, aliases = ["op", "operations"])]
    Operation(operation::OperationCommand),
    /// Limit calls or rebuilds in a zone.
    #[command(subcommand, alias = "throttles")]
    Throttle(throttle::ThrottleCommand),
    /// Show, reserve and plan the space and throughput of zones.
    #[command(subcommand)]
    Capacity(capacity::CapacityCommand),
    /// Limit what projects may create.
    #[command(subcommand, alias = "quotas")]
    Quota(capacity::quota::QuotaCommand),
    /// Show how close zones are to their limits.
    #[command(subcommand)]
    Limits(capacity::limits::LimitsCommand),
    /// Check a zone's networks, and change them host by host.
    #[command(subcommand, alias = "net")]
    Network(capacity::network::NetworkCommand),
    /// Show and change the settings that zones keep for all their hosts.
    Config(config::ConfigArgs),
    /// Show, isolate and remove the zones of the region.
    #[command(subcommand, alias = "zones")]
    Zone(zone::ZonesCommand),
    /// Show what each process runs, and finish an upgrade.
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    /// Issue, list, revoke and renew certificates, and replace their authority.
    #[command(subcommand, alias = "certs")]
    Cert(access::cert::CertCommand),
    /// Check and rotate the master keys of encrypted volumes.
    #[command(alias = "keys")]
    Key(key::KeyArgs),
    /// Show who changed what, and who was refused.
    Audit(access::audit::AuditArgs),
    /// Print a link that logs a browser in to the console of a zone with TLS.
    Console {
        /// How long the login lasts, up to a day.
        #[arg(long = "for", value_name = "TIME", default_value = "8h", value_parser = duration::parse_span)]
        life: u64,
        /// Write the authority for the browser to this new file. Unlike `ca.crt`, it is valid only for the members' hosts.
        #[arg(long, value_name = "FILE")]
        authority: Option<PathBuf>,
    },
    /// Collect what somebody needs to help.
    #[command(subcommand)]
    Support(support::SupportCommand),
    /// Run the deterministic simulation.
    #[command(subcommand)]
    Sim(sim::SimCommand),
    /// Measure the performance of a volume, or of the control plane.
    Bench(bench::BenchArgs),
    /// Inject faults into a running region and check its behaviour.
    #[command(subcommand)]
    Chaos(chaos::ChaosCommand),
    /// Print a completion script for a shell.
    Completions {
        /// Shell to print the script for.
        shell: completion::Shell,
    },
    /// Write man pages.
    Man {
        /// Folder to write to; created if it does not exist.
        folder: PathBuf,
    },
    /// Print the version, as --version does.
    #[command(hide = true)]
    Version,
    /// Keep a mount alive while its attach daemon is down; started by the daemon.
    #[command(hide = true)]
    Hold,
    /// Print the command-line reference (docs/reference/cli.md).
    #[command(hide = true)]
    Reference {
        /// The page.
        #[arg(default_value = "cli")]
        page: reference::ReferencePage,
    },
}

/// Runs the command that the process's arguments name.
pub fn main() -> ExitCode {
    ashlar_env::task::abort_on_panic();
    Build::set_current_commit(env!("ASHLAR_BUILT_FROM"));
    process::unblock_signals();
    ashlar_admin::internal::redirect_warnings(failure::warn);
    ashlar_admin::internal::redirect_information(failure::inform);
    match completion::answer(commands) {
        Ok(false) => {}
        Ok(true) => return ExitCode::SUCCESS,
        Err(error) => return failure::usage(&error),
    }
    let arguments = match parse() {
        Ok(arguments) => arguments,
        Err(error) => {
            let words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
            return failure::usage(&hints::correct(error, &Vec::from_iter(words)));
        }
    };
    let output = Renderer::new(arguments.global.output);
    match run(arguments.command, &arguments.global, &output) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure::report(&failure, output.format()),
    }
}

/// All commands with all their options.
fn commands() -> clap::Command {
    help::arrange(zone::names::with_option(Cli::command()))
}

fn parse() -> Result<Cli, clap::Error> {
    let matches = commands().try_get_matches()?;
    let mut cli = Cli::from_arg_matches(&matches)?;
    cli.global.secrets.prefer_options(&matches);
    // Servers have certificates of their own, and clusters for tests must not get that of the host.
    match (
        matches.subcommand_name(),
        matches.subcommand().and_then(|(_, rest)| rest.subcommand_name()),
    ) {
        (Some("dev" | "sim" | "hold" | "kubernetes"), _)
        | (Some("node" | "controlplane"), Some("run" | "restore"))
        | (Some("snapshot"), Some("worker")) => {}
        (Some("chaos"), _) if cli.global.secrets.tls_dir.is_none() => {}
        _ => secrets::choose(&cli.global),
    }
    let default_zone = || Some(connect::configured(&cli.global).ok()?.default_zone()?.to_owned());
    let (subject, qualified) = zone::names::subject(&matches, default_zone);
    if let Some(volume) = qualified {
        cli = Cli::from_arg_matches(
            &zone::names::with_volume(commands(), &volume).try_get_matches()?,
        )?;
    }
    cli.global.subject = subject;
    Ok(cli)
}

/// Output of `ashlar version`.
#[derive(Debug, serde::Serialize)]
struct VersionView {
    version: String,
    commit: String,
}

impl Show for VersionView {
    fn table(&self) -> String {
        format!("ashlar {}", *VERSION)
    }
}

fn run(command: TopCommand, global: &GlobalArgs, output: &Renderer) -> Result<(), Failure> {
    match command {
        TopCommand::Dev(arguments) => dev::run(&arguments),
        TopCommand::Cluster(command) => cluster::run(&command, global, output),
        TopCommand::Status(arguments) => status::run(arguments, global, output),
        TopCommand::Doctor(arguments) => doctor::run(&arguments, global, output),
        TopCommand::Health(arguments) => doctor::health::run(arguments, global, output),
        TopCommand::Events(arguments) => events::run(arguments, global, output),
        TopCommand::Incident(command) => incident::run(command, global, output),
        TopCommand::Group(arguments) => group::run(arguments, global, output),
        TopCommand::Metrics(arguments) => metrics::run(&arguments, global),
        TopCommand::Volume(command) => volume::run(command, global, output),
        TopCommand::Snapshot(arguments) => snapshot::run(arguments, global, output),
        TopCommand::Attach(arguments) => attach::attach(&arguments, global, output),
        TopCommand::Detach(arguments) => detach::detach(&arguments, global, output),
        TopCommand::Nbd(arguments) => nbd::run(&arguments, global),
        TopCommand::Mount(arguments) => mount::mount(&arguments, global, output),
        TopCommand::Umount(arguments) => mount::unmount(&arguments, global, output),
        TopCommand::Host(command) => host::run(command, global, output),
        TopCommand::Drive(arguments) => drive::run(arguments, global, output),
        TopCommand::Node(command) => node::run(command, global, output),
        TopCommand::Place(command) => place::run(command, global, output),
        TopCommand::Remirror(command) => remirror::run(command, global, output),
        TopCommand::Controlplane(command) => controlplane::run(command, global, output),
        TopCommand::Operation(command) => operation::run(command, global, output),
        TopCommand::Throttle(command) => throttle::run(command, global, output),
        TopCommand::Standby(arguments) => standby::run(&arguments, global, output),
        TopCommand::Csi(arguments) => containers::csi(&arguments, global),
        TopCommand::DockerPlugin(arguments) => containers::docker(&arguments, global),
        TopCommand::Kubernetes(command) => kubernetes::run(command),
        TopCommand::Keep { command } => ashlar_host::standby::keep(&command),
        TopCommand::Capacity(command) => capacity::run(command, global, output),
        TopCommand::Quota(command) => capacity::quota::run(command, global, output),
        TopCommand::Limits(command) => capacity::limits::run(command, global, output),
        TopCommand::Network(command) => capacity::network::run(command, global, output),
        TopCommand::Zone(command) => zone::run(command, global, output),
        TopCommand::Upgrade(command) => upgrade::run(command, global, output),
        TopCommand::Cert(command) => access::cert::run(command, global, output),
        TopCommand::Key(arguments) => key::run(&arguments, global, output),
        TopCommand::Audit(arguments) => access::audit::run(arguments, global, output),
        TopCommand::Console { life, authority } => {
            output.show(&access::login(&connect::find(global)?, life, authority)?)
        }
        TopCommand::Config(arguments) => config::run(arguments, global, output),
        TopCommand::Support(command) => support::run(&command, global, output),
        TopCommand::Sim(command) => sim::run(&command, output),
        TopCommand::Bench(arguments) => bench::run(&arguments, global, output),
        TopCommand::Chaos(command) => chaos::run(&command, global, output),
        TopCommand::Completions { shell } => completion::print(shell),
        TopCommand::Man { folder } => reference::write_man_pages(&folder, output),
        TopCommand::Version => {
            let Build { version, commit, .. } = Build::current();
            output.show(&VersionView { version, commit })
        }
        TopCommand::Hold => hold::hold(),
        TopCommand::Reference { page } => reference::print(page),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_words_that_hands_type_lead_to_the_command() {
        for line in [
            "ashlar volume ls",
            "ashlar vol ls",
            "ashlar volume rm demo",
            "ashlar volume resize demo +10GiB",
            "ashlar volume resize demo --size 20GiB",
            "ashlar volume resize demo --wait 20GiB",
            "ashlar volume info demo",
            "ashlar node ls",
            "ashlar zone ls",
            "ashlar controlplane ls",
            "ashlar controlplane rm 3",
            "ashlar unmount /mnt",
            "ashlar version",
        ] {
            let read = Cli::try_parse_from(line.split(' '));
            assert!(read.is_ok(), "{line}: {read:?}");
        }
    }

    #[test]
    fn a_verb_without_its_noun_and_a_size_that_shrinks_are_told_what_works() {
        let said = |line: &str| {
            hints::correct(Cli::try_parse_from(line.split(' ')).unwrap_err(), &[]).to_string()
        };
        for verb in ["ls", "rm", "resize", "create"] {
            let said = said(&format!("ashlar {verb} demo"));
            assert!(said.contains(&format!("'volume {verb}'")), "{said}");
        }
        assert!(!said("ashlar zone create").contains("volume"));
        assert!(said("ashlar volume grow demo -1GiB").contains("volumes do not shrink"));
    }
}
