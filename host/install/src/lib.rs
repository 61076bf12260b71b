//! `ashlar cluster`: makes this host the first of a zone, or adds it to one.
//!
//! Each step looks at what is already there, so a command can be repeated after an interruption.

mod addresses;
mod cells;
mod certificates;
mod defaults;
pub mod drives;
mod files;
mod nodes;
pub mod pod;
mod refresh;
mod report;
pub mod secure;
mod settings;
mod setup;
mod stores;
pub mod trust;
mod witness;

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use ashlar_admin::connect::ZoneClient;
use ashlar_admin::{Failure, FailureKind};
use ashlar_tls::{JoinToken, TrustPolicy};
use ashlar_types::ZoneId;
use serde::Serialize;

use certificates::Enrolment;
pub use defaults::InstalledDefaults;
use files::HostFiles;
pub use files::config_files;
pub use nodes::node_files;
pub use refresh::refresh;
use setup::HostSetup;

const MEMBER_PORT: u16 = 7100;
const CHECK_EVERY: Duration = Duration::from_millis(200);

/// The options of `ashlar cluster init` and `join`.
#[derive(Clone, Debug, Default)]
#[allow(missing_docs, reason = "the command's help describes each")]
pub struct HostOptions {
    pub stores: Vec<PathBuf>,
    pub drives: Vec<drives::NewDrive>,
    pub address: Option<String>,
    pub replication_address: Option<String>,
    pub rack: Option<String>,
    pub repository: Option<String>,
    pub no_tls: bool,
    pub witness: bool,
}

impl HostOptions {
    fn has_disks(&self) -> bool {
        !(self.stores.is_empty() && self.drives.is_empty())
    }
}

/// What this host is in its zone.
#[derive(Debug, Serialize)]
pub struct JoinedView {
    /// The zone's name.
    pub zone: String,
    /// If the zone has several cells: its name. `zone` is then the cell's.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub part_of: String,
    /// The member that it runs.
    pub member: Option<u64>,
    /// That member is a witness.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub witness: bool,
    /// The first node that it runs.
    pub node: Option<u32>,
    /// All nodes that it runs.
    pub nodes: Vec<u32>,
    /// The addresses of the zone's members.
    pub members: Vec<String>,
    /// What other hosts pass to `cluster join`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// What `cluster init` has given the installation, if that is new.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub defaults: Option<InstalledDefaults>,
    /// `cluster init` has found no schedule that backs up to a repository.
    #[serde(skip)]
    pub lacks_backups: bool,
}

fn refusal(kind: FailureKind, why: impl std::fmt::Display) -> Failure {
    Failure::new(kind, "set up this host").because(why)
}

fn zones(control: &ZoneClient) -> Result<Vec<String>, Failure> {
    Ok(control.zones()?.with_cells().zones.into_iter().map(|zone| zone.name).collect())
}

/// Starts a new installation. `within` limits each call.
///
/// # Errors
/// If the options do not fit this host, or a step fails.
pub fn init(zone: ZoneId, host: &HostOptions, within: Duration) -> Result<JoinedView, Failure> {
    pod::refuse_commands()?;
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
    if files.member.is_none() {
        defaults::note_new_installation()?;
    }
    let joined = setup.found(zone)?;
    setup.share_settings(&joined, None)?;
    let defaults = setup.set_defaults(&joined)?;
    let lacks_backups = setup.lacks_backups(&joined)?;
    report::send(within);
    setup.invite(JoinedView { defaults, lacks_backups, ..joined })
}

/// Joins a zone or a cell of it, or starts that. `given` is a token or the address of a member.
///
/// # Errors
/// If the options do not fit this host, or a step fails.
pub fn join(
    given: &str,
    (zone, cell): (Option<ZoneId>, Option<ZoneId>),
    host: &HostOptions,
    within: Duration,
) -> Result<JoinedView, Failure> {
    pod::refuse_commands()?;
    let (files, former) = (HostFiles::read()?, certificates::of_commands());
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
        && (host.has_disks() || host.witness || !files.nodes.is_empty() || files.member.is_some())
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
    let new_cell_of =
        cell.map(|cell| cells::zone_of_new(&region, zone, cell)).transpose()?.flatten();
    let zone = cell.or(zone).or(files.nodes.first().map(|node| node.settings.zone));
    let (setup, zones) = (HostSetup { enrolment, host, own }, zones(&region)?);
    let mut joined = match zone {
        Some(zone) if !zones.contains(&zone.to_string()) => {
            setup::check_founder(zone, &setup.own, host, &files, setup.enrolment.has_tls())?;
            ashlar_admin::internal::warn(&format!(
                "starting the new {} {zone}, as the region has only {}. If that is a typo, stop this host's \
                 services and run `ashlar zone remove {zone}` on another",
                if cell.is_some() { "cell" } else { "zone" },
                zones.join(", ")
            ));
            setup.found(zone)?
        }
        zone => setup.join(
            &setup::members_of(&region, &zone.map(|zone| zone.to_string()).unwrap_or_default())?
                .join(","),
        )?,
    };
    if let Some(zone) = new_cell_of {
        setup.share_with_cell(&joined, &region.at(&setup::members_of(&region, &zone)?))?;
        ashlar_admin::connect::block_on(region.admin().add_cell(&zone, &joined.members))?;
        files::write_zone(&zone)?;
        joined.part_of = zone;
    } else if joined.member.is_some() {
        setup.share_settings(&joined, (!zones.contains(&joined.zone)).then_some(&region))?;
        setup.introduce(&joined, &region, &zones)?;
    }
    if host.witness {
        setup.fit_default_copies(&joined)?;
    }
    former
        .map(|former| setup.enrolment.revoke_if_replaced(&former, &joined.members))
        .transpose()?;
    report::send(within);
    Ok(joined)
}

/// Gives this host, which stands in `zone`, to the regional cell.
///
/// # Errors
/// See [`join`].
pub fn join_regional(
    given: &str,
    zone: ZoneId,
    host: &HostOptions,
    within: Duration,
) -> Result<JoinedView, Failure> {
    let host = HostOptions {
        rack: Some(ashlar_types::regional::rack_in(&zone.to_string())),
        ..host.clone()
    };
    join(given, (Some(ZoneId::REGIONAL), None), &host, within)
}
