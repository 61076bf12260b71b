//! `ashlar cluster`: makes this host the first of a zone, or adds it to one.
//!
//! Each step looks at what is already there, so a command can be repeated after an interruption.

mod addresses;
mod certificates;
mod files;
mod secure;
mod setup;

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use ashlar_tls::{JoinToken, TrustPolicy};
use ashlar_types::ZoneId;
use serde::Serialize;

use crate::failure::{Failure, FailureKind};
use crate::global::GlobalArgs;
use crate::render::{Renderer, Show};
use crate::{access, connect, duration, watch};
use certificates::Enrolment;
use files::HostFiles;
use setup::HostSetup;

const MEMBER_PORT: u16 = 7100;
const CHECK_EVERY: Duration = Duration::from_millis(200);

/// Commands that set up a host. They need root and the package.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum ClusterCommand {
    /// Start a new installation on this host: an authority, a member and a node. Prints the command for other hosts.
    Init {
        /// Name of the zone.
        #[arg(long, default_value = "a")]
        zone: ZoneId,
        #[command(flatten)]
        host: HostOptions,
    },
    /// Add this host to a zone: as a node with --store, otherwise as a client.
    ///
    /// A host with stores also runs a member, until the zone has three. Repeat the command to refresh the host's list of
    /// members; with a token, also its certificates.
    Join {
        /// From `cluster init` or `cluster token`. A host that has a certificate, or uses --no-tls, may give the name or
        /// address of a member instead.
        #[arg(value_name = "TOKEN")]
        member: String,
        /// Join this zone of the region; it is started here if it does not exist (default: the token's).
        #[arg(long)]
        zone: Option<ZoneId>,
        /// Give this host to the regional cell instead. --zone says where it stands; the first of each zone runs a member.
        #[arg(long, requires_all = ["zone", "stores"], conflicts_with = "rack")]
        regional: bool,
        #[command(flatten)]
        host: HostOptions,
    },
    /// Tell this host's commands of members that have joined since it did. `ashlar-renew.timer` runs it.
    Refresh,
    /// Print a token for `cluster join`. Without --client or --project its holder can become an admin.
    Token {
        /// Only for hosts that use volumes.
        #[arg(long)]
        client: bool,
        /// Only for hosts that use this project's volumes.
        #[arg(long, value_name = "NAME")]
        project: Option<String>,
        /// How long it is valid, up to 30 days.
        #[arg(long = "for", value_name = "TIME", default_value = "1h", value_parser = duration::parse_span)]
        life: u64,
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

#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct HostOptions {
    /// Where a disk is mounted; repeat for each. The store is its folder `store`, with 90 % of the disk's free space.
    #[arg(long = "store", value_name = "DIR")]
    stores: Vec<PathBuf>,
    /// This host's name or address on the primary network (default: the address that reaches the member, or its only
    /// private one).
    #[arg(long, value_name = "HOST")]
    address: Option<String>,
    /// Its name or address on the replication network (default: it has only the primary one).
    #[arg(long, value_name = "HOST")]
    replication_address: Option<String>,
    /// Rack label. Replicas of a chunk are placed in different racks if possible.
    #[arg(long, value_name = "LABEL")]
    rack: Option<String>,
    /// The repository for snapshots, if this host runs a member; the same on all.
    #[arg(long, value_name = "LOCATION")]
    repository: Option<String>,
    /// Encrypt and authenticate nothing: whoever reaches a member can delete every volume.
    #[arg(long)]
    no_tls: bool,
}

#[derive(Debug, Serialize)]
struct JoinedView {
    zone: String,
    member: Option<u64>,
    node: Option<u32>,
    /// The addresses of the zone's members.
    members: Vec<String>,
    /// What other hosts pass to `cluster join`.
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
}

impl Show for JoinedView {
    fn table(&self) -> String {
        let runs = [
            self.member.map(|id| format!("member-{id}")),
            self.node.map(|id| format!("node-{id}")),
        ];
        let runs = runs.into_iter().flatten().collect::<Vec<_>>().join(" and ");
        let next = self
            .token
            .as_ref()
            .map(|token| format!("\nadd a host with: ashlar cluster join {token} --store DIR"));
        format!(
            "this host is {} of zone {}{}",
            if runs.is_empty() { "a client" } else { &runs },
            self.zone,
            next.unwrap_or_default()
        )
    }
}

fn refusal(kind: FailureKind, why: impl std::fmt::Display) -> Failure {
    Failure::new(kind, "set up this host").because(why)
}

pub(crate) fn run(
    command: &ClusterCommand,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let within = Duration::from_secs(global.timeout);
    match command {
        ClusterCommand::Init { zone, host } => output.show(&init(*zone, host, within)?),
        ClusterCommand::Join { member, zone: Some(zone), regional: true, host } => {
            let host = HostOptions {
                rack: Some(ashlar_types::regional::rack_in(&zone.to_string())),
                ..host.clone()
            };
            if host.repository.is_none() {
                crate::failure::warn(
                    "without --repository on its members, the cell takes no snapshots",
                );
            }
            output.show(&join(member, Some(ZoneId::REGIONAL), &host, within)?)
        }
        ClusterCommand::Join { member, zone, host, .. } => {
            output.show(&join(member, *zone, host, within)?)
        }
        ClusterCommand::Refresh => refresh(within),
        ClusterCommand::Secure { finish: false, .. } => output.show(&secure::begin(within)?),
        ClusterCommand::Secure { force, .. } => {
            output.show(&secure::finish(&connect::find(global)?, *force)?)
        }
        ClusterCommand::Token { client, project, life } => {
            let of_project = project.as_ref().map(|project| format!("client/{project}/"));
            let scope = of_project.as_deref().unwrap_or(if *client { "client/" } else { "" });
            output.show(&access::token(&connect::find(global)?, scope, *life)?)
        }
    }
}

fn refresh(within: Duration) -> Result<(), Failure> {
    let mut known = files::endpoints()?;
    let list = known.join(",");
    let mut members = setup::members_of(&Enrolment::as_before(&list, within)?.control(&list)?, "")?;
    members.retain(|member| !known.contains(member));
    if members.is_empty() {
        return Ok(());
    }
    known.extend(members);
    files::write_endpoints(&known)
}

fn init(zone: ZoneId, host: &HostOptions, within: Duration) -> Result<JoinedView, Failure> {
    let files = HostFiles::read()?;
    let known = files.member.as_ref().map(|member| addresses::host_of(&member.listen).to_owned());
    let own = known
        .or(host.address.clone())
        .map_or_else(|| addresses::only_private().map(|ip: IpAddr| ip.to_string()), Ok)?;
    let listen = addresses::with_port(&own, MEMBER_PORT);
    let before = Enrolment::as_before(&listen, within)?;
    // Before an authority is created, so that a mistake leaves nothing behind.
    setup::check_founder(zone, &own, host, &files, !host.no_tls)?;
    let enrolment = match (&files.member, before.has_tls()) {
        (None, true) if !certificates::has_authority() => {
            return Err(refusal(FailureKind::Conflict, "it is a client of another installation"));
        }
        (None, _) if !host.no_tls => Enrolment::founding(TrustPolicy::default(), within)?,
        (Some(_), false) if !host.no_tls => {
            return Err(refusal(FailureKind::Conflict, "it already runs a zone without TLS")
                .try_next("`ashlar cluster secure`, or add --no-tls"));
        }
        _ => before,
    };
    let setup = HostSetup { enrolment, host, own };
    setup.invite(setup.found(zone)?)
}

fn join(
    given: &str,
    zone: Option<ZoneId>,
    host: &HostOptions,
    within: Duration,
) -> Result<JoinedView, Failure> {
    let files = HostFiles::read()?;
    let (enrolment, members) = if JoinToken::is_meant(given) {
        Enrolment::by_token(given, within)?
    } else {
        let member = addresses::of_member(given)?.to_string();
        (Enrolment::as_before(&member, within)?, member)
    };
    if !enrolment.has_tls() && !host.no_tls {
        return Err(refusal(FailureKind::Usage, "it has no certificate").try_next(
            "pass the output of `ashlar cluster token`, or --no-tls for a zone without TLS",
        ));
    }
    if enrolment.is_for_clients()
        && (!host.stores.is_empty() || files.node.is_some() || files.member.is_some())
    {
        return Err(refusal(
            FailureKind::Usage,
            "the token is only for hosts without a node or member",
        ));
    }
    let first = members.split(',').next().unwrap_or_default();
    let towards = || Ok(addresses::towards(addresses::of_member(first)?)?.to_string());
    let (region, own) = (
        enrolment.control(&members)?,
        host.address.clone().map_or_else(towards, Ok::<_, Failure>)?,
    );
    let zone = zone.or(files.node.as_ref().map(|node| node.zone));
    let (setup, zones) = (HostSetup { enrolment, host, own }, watch::zones(&region, None)?);
    let joined = match zone {
        Some(zone) if !zones.contains(&zone.to_string()) => {
            setup::check_founder(zone, &setup.own, host, &files, setup.enrolment.has_tls())?;
            setup.found(zone)?
        }
        zone => setup.join(
            &setup::members_of(&region, &zone.map(|zone| zone.to_string()).unwrap_or_default())?
                .join(","),
        )?,
    };
    if joined.member.is_some() {
        setup.introduce(&joined, &region, &zones)?;
    }
    Ok(joined)
}
