//! `ashlar cluster`: the arguments and output of the installer (`host/install/`).

use std::path::PathBuf;
use std::time::Duration;

use ashlar_admin::Failure;
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show};
use ashlar_cli_base::{connect, duration};
use ashlar_install::drives::NewDrive;
use ashlar_install::{HostOptions, JoinedView, init, join, join_regional, refresh, secure};
use ashlar_tls::Role;
use ashlar_types::ZoneId;
use serde::Serialize;

use crate::commands::{access, drive, host};

/// Commands that set up a host. They need root and the package.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum ClusterCommand {
    /// Start a new installation on this host: an authority, a member and a node. Prints the command for other hosts.
    ///
    /// It gets a recycle bin of one day, and with --repository a daily backup of all volumes.
    Init {
        /// Name of the zone.
        #[arg(long, default_value = "a")]
        zone: ZoneId,
        #[command(flatten)]
        host: HostArgs,
    },
    /// Add this host to a zone: with nodes if it has --store or --drive, as a --witness, or else as a client.
    ///
    /// A host with stores also runs a member, until the zone has three. Repeat the command to refresh the host's list of
    /// members; with a token, also certificates that have expired or were revoked.
    Join {
        /// From `cluster init` or `cluster token`. A host that has a certificate, or uses --no-tls, may give the name or
        /// address of a member instead.
        #[arg(value_name = "TOKEN")]
        member: String,
        /// Join this zone of the region; it is started here if it does not exist (default: the token's).
        #[arg(long)]
        zone: Option<ZoneId>,
        /// Join this cell of the zone; it is started here if it does not exist. Its name is unique in the region.
        #[arg(long, conflicts_with = "regional")]
        cell: Option<ZoneId>,
        /// Give this host to the regional cell instead. --zone says where it stands; the first of each zone runs a member.
        #[arg(long, requires_all = ["zone", "disks"], conflicts_with = "rack")]
        regional: bool,
        /// Run only a member here, without drives, so that two data hosts survive the loss of either. With fewer than
        /// three data hosts, this also makes two replicas the zone's default.
        #[arg(long, conflicts_with_all = ["disks", "regional", "rack", "replication_address"])]
        witness: bool,
        #[command(flatten)]
        host: HostArgs,
    },
    /// `ashlar drive`, which lists only this host's drives here.
    #[command(hide = true)]
    Drive(drive::LocalDriveArgs),
    /// Tell this host of members that have joined or left, and the zone of this host's name, drives and master keys.
    ///
    /// `ashlar-renew.timer` runs it every few minutes.
    Refresh,
    /// `ashlar host retire`.
    #[command(hide = true)]
    Retire(host::RetireArgs),
    /// Print a token for `cluster join`. Without --client or --project its holder can become an admin.
    Token {
        /// Only for hosts that use volumes.
        #[arg(long)]
        client: bool,
        /// Only for hosts that use this project's volumes. Gives a new project a cell, as `ashlar zone place` does.
        #[arg(long, value_name = "NAME")]
        project: Option<String>,
        /// How long it is valid, up to 30 days.
        #[arg(long = "for", value_name = "TIME", default_value = "1h", value_parser = duration::parse_span)]
        life: u64,
        /// Only one host can join with it.
        #[arg(long)]
        once: bool,
    },
    /// Move a running region to TLS, without unmounting.
    ///
    /// Run it on one host with a member, then the `cluster join` that it prints on every other host, then --finish.
    Secure {
        /// Require TLS from now on. Refuses while a node, member or client would be cut off.
        #[arg(long)]
        finish: bool,
        /// Finish although some would.
        #[arg(long, requires = "finish")]
        force: bool,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct HostArgs {
    /// Where a disk is mounted; repeat for each. The store is its folder `store`, with 90 % of the disk's free space.
    #[arg(long = "store", value_name = "DIR", group = "disks")]
    stores: Vec<PathBuf>,
    /// Like --store, but each mount point gets a node of its own, so throughput grows with the drives. Takes several,
    /// each with an optional class: nvme=/srv/disk-1.
    #[arg(long = "drive", value_name = "[CLASS=]DIR", num_args = 1.., group = "disks")]
    drives: Vec<NewDrive>,
    /// This host's name or address on the primary network (default: the address that reaches the member, or its only
    /// private IPv4 address, or its only stable IPv6 address).
    #[arg(long, value_name = "HOST")]
    address: Option<String>,
    /// Its name or address on the replication network (default: it has only the primary one).
    #[arg(long, value_name = "HOST")]
    replication_address: Option<String>,
    /// Rack label. Replicas of a chunk are placed in different racks if possible.
    #[arg(long, value_name = "LABEL")]
    rack: Option<String>,
    /// The zone's repository for snapshots, if it has none and this host runs a member. Later hosts need not name it.
    #[arg(long, value_name = "LOCATION")]
    repository: Option<String>,
    /// Encrypt and authenticate nothing: whoever reaches a member can delete every volume.
    #[arg(long)]
    no_tls: bool,
}

impl HostArgs {
    fn options(&self) -> HostOptions {
        HostOptions {
            stores: self.stores.clone(),
            drives: self.drives.clone(),
            address: self.address.clone(),
            replication_address: self.replication_address.clone(),
            rack: self.rack.clone(),
            repository: self.repository.clone(),
            no_tls: self.no_tls,
            witness: false,
        }
    }
}

const NO_BACKUP: &str = "the zone has no backup yet: run `ashlar config set snapshots.repository LOCATION`, then \
    `ashlar snapshot schedule set daily --all-volumes --every 1d --keep 7`";

/// A host that has started or joined a zone, and the options with which another would join like it.
#[derive(Debug, Serialize)]
struct InstalledView {
    #[serde(flatten)]
    joined: JoinedView,
    #[serde(skip)]
    options: String,
}

impl InstalledView {
    fn of(joined: JoinedView, host: &HostArgs) -> Self {
        let disks = if host.drives.is_empty() { "--store DIR" } else { "--drive DIR" };
        let network =
            if host.replication_address.is_some() { " --replication-address ADDRESS" } else { "" };
        Self { joined, options: format!(" {disks}{network}") }
    }
}

impl Show for InstalledView {
    fn table(&self) -> String {
        let runs = [
            self.joined.member.map(|id| match self.joined.witness {
                true => format!("member-{id}, the witness"),
                false => format!("member-{id}"),
            }),
            self.joined
                .nodes
                .iter()
                .map(|id| format!("node-{id}"))
                .reduce(|all, one| format!("{all}, {one}")),
        ];
        let runs = runs.into_iter().flatten().collect::<Vec<_>>().join(" and ");
        let next =
            self.joined.token.as_ref().map(|token| {
                format!("\nadd a host with: ashlar cluster join {token}{}", self.options)
            });
        let defaults = self.joined.defaults.as_ref().map(|defaults| {
            let bin = format!(
                "\ndeleted volumes stay in the recycle bin for {}; change that with `ashlar volume recycle-bin`",
                duration::age(defaults.recycle_bin_millis)
            );
            let schedule = defaults.schedule.as_ref().zip(defaults.keep).map(|(name, keep)| {
                format!(
                    "\nschedule {name} backs up all volumes once a day, and keeps {keep}; see `ashlar snapshot schedule list`"
                )
            });
            bin + &schedule.unwrap_or_default()
        });
        format!(
            "this host is {} of {}{}{}",
            if runs.is_empty() { "a client" } else { &runs },
            ashlar_proto::v1::Zone::title(&self.joined.zone, &self.joined.part_of),
            defaults.unwrap_or_default(),
            next.unwrap_or_default()
        )
    }
}

#[derive(Debug, Serialize)]
struct SecuredView {
    zones: Vec<String>,
}

impl Show for SecuredView {
    fn table(&self) -> String {
        format!("TLS is required in zone {}", self.zones.join(", "))
    }
}

pub(crate) fn run(
    command: &ClusterCommand,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let within = Duration::from_secs(global.timeout);
    match command {
        ClusterCommand::Init { zone, host } => {
            let view = InstalledView::of(init(*zone, &host.options(), within)?, host);
            output.show(&view)?;
            if view.joined.lacks_backups {
                crate::output::failure::warn(NO_BACKUP);
            }
            Ok(())
        }
        ClusterCommand::Join { member, zone: Some(zone), regional: true, host, .. } => output
            .show(&InstalledView::of(join_regional(member, *zone, &host.options(), within)?, host)),
        ClusterCommand::Join { member, zone, cell, host, witness, .. } => {
            let options = HostOptions { witness: *witness, ..host.options() };
            output.show(&InstalledView::of(join(member, (*zone, *cell), &options, within)?, host))
        }
        ClusterCommand::Drive(arguments) => drive::run_here(arguments, global, output),
        ClusterCommand::Refresh => refresh(within),
        ClusterCommand::Retire(arguments) => host::retire(arguments, global, output),
        ClusterCommand::Secure { finish: false, .. } => {
            output.show(&InstalledView { joined: secure::begin(within)?, options: String::new() })
        }
        ClusterCommand::Secure { force, .. } => {
            output.show(&SecuredView { zones: secure::finish(&connect::find(global)?, *force)? })
        }
        ClusterCommand::Token { client, project, life, once } => {
            let of_project = project.as_ref().map(|project| Role::Client.group_in(project));
            let scope = of_project.or_else(|| client.then(|| Role::Client.group()));
            let request = ashlar_proto::v1::CreateTokenRequest {
                scope: scope.unwrap_or_default(),
                life_millis: *life,
                once: *once,
            };
            let control = connect::find(global)?;
            let token = access::token(&control, &request)?;
            if let Some(project) = project
                && let Err(failure) = connect::block_on(control.admin().place_everywhere(project))
            {
                crate::output::failure::warn(&format!(
                    "if {project} is new, run `ashlar zone place {project}` before it has volumes: {}",
                    failure.outermost_cause()
                ));
            }
            output.show(&token)
        }
    }
}
