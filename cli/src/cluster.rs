//! `ashlar cluster`: makes this host the first of a zone, or adds it to one.
//!
//! Each step looks at what is already there, so a command can be repeated after an interruption.

mod addresses;
mod files;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use ashlar_proto::v1;
use ashlar_types::ZoneId;
use serde::Serialize;

use crate::connect::{ZoneClient, client_token};
use crate::failure::{Failure, FailureKind};
use crate::global::GlobalArgs;
use crate::render::{Renderer, Show};
use files::{HostFiles, HostService};

const MEMBER_PORT: u16 = 7100;
/// Hosts with disks also run a member until the zone has this many.
const MEMBERS_WANTED: usize = 3;
/// A node allocates its journals before it registers.
const STARTED_WITHIN: Duration = Duration::from_secs(120);

/// Commands that set up a host. They need root and the package.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum ClusterCommand {
    /// Start a new zone on this host: configure and start a member and a node.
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
    /// members.
    Join {
        /// Name or address of a host that runs a member of the zone.
        member: String,
        #[command(flatten)]
        host: HostOptions,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct HostOptions {
    /// Where a disk is mounted; repeat for each. The store is its folder `store`, with 90 % of the free space of the
    /// smallest.
    #[arg(long = "store", value_name = "DIR")]
    stores: Vec<PathBuf>,
    /// This host's address on the primary network (default: the one that reaches the member, or its only private one).
    #[arg(long, value_name = "IP")]
    address: Option<IpAddr>,
    /// Its address on the replication network (default: it has only the primary one).
    #[arg(long, value_name = "IP")]
    replication_address: Option<IpAddr>,
    /// Rack label. Replicas of a chunk are placed in different racks if possible.
    #[arg(long, value_name = "LABEL")]
    rack: Option<String>,
    /// The repository for snapshots, if this host runs a member; the same on all.
    #[arg(long, value_name = "LOCATION")]
    repository: Option<String>,
    /// Accept that nothing is encrypted or authenticated. Required: TLS is not implemented yet.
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
}

impl Show for JoinedView {
    fn table(&self) -> String {
        let runs = [
            self.member.map(|id| format!("member-{id}")),
            self.node.map(|id| format!("node-{id}")),
        ];
        let runs = runs.into_iter().flatten().collect::<Vec<_>>().join(" and ");
        let first =
            self.members.first().map_or("HOST", |address| address.trim_end_matches(":7100"));
        format!(
            "this host is {} of zone {}\nadd a host with: ashlar cluster join {first} --no-tls --store DIR",
            if runs.is_empty() { "a client" } else { &runs },
            self.zone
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
    let (ClusterCommand::Init { host, .. } | ClusterCommand::Join { host, .. }) = command;
    if !host.no_tls {
        return Err(refusal(
            FailureKind::Usage,
            "TLS is not implemented yet: whoever reaches a member can delete every volume",
        )
        .try_next("keep both networks private, and add --no-tls"));
    }
    let files = HostFiles::read()?;
    let within = Duration::from_secs(global.timeout);
    let view = match command {
        ClusterCommand::Init { zone, .. } => init(*zone, host, files, within)?,
        ClusterCommand::Join { member, .. } => {
            let member = addresses::of_member(member)?;
            let own = host.address.map_or_else(|| addresses::towards(member), Ok)?;
            join(&ZoneClient::from_addresses(&member.to_string(), within)?, own, host, &files)?
        }
    };
    output.show(&view)
}

fn init(
    zone: ZoneId,
    host: &HostOptions,
    files: HostFiles,
    within: Duration,
) -> Result<JoinedView, Failure> {
    let listen = if let Some(member) = &files.member {
        if member.zone != zone.to_string() || !member.join.is_empty() {
            return Err(refusal(
                FailureKind::Conflict,
                format!("it already runs a member of zone {}", member.zone),
            ));
        }
        addresses::of_member(&member.listen)?
    } else if files.node.is_some() || host.stores.is_empty() {
        return Err(refusal(
            FailureKind::Usage,
            "a new zone needs --store, and a host without a node",
        ));
    } else {
        let listen =
            SocketAddr::new(host.address.map_or_else(addresses::only_private, Ok)?, MEMBER_PORT);
        // Before anything is started, so that a mistake leaves nothing behind.
        files::node_text(&zone.to_string(), 1, listen.ip(), &[listen.to_string()], host)?;
        files::write_member(&zone.to_string(), (1, listen), &[], host)?;
        listen
    };
    HostService::Member.start()?;
    let control = ZoneClient::from_addresses(&listen.to_string(), within)?;
    await_that("its member leads", HostService::Member, || {
        control.ask("ask the member", &v1::ListMembersRequest::default()).is_ok()
    })?;
    files::end_bootstrap()?;
    join(&control, listen.ip(), host, &HostFiles::read()?)
}

fn join(
    control: &ZoneClient,
    own: IpAddr,
    host: &HostOptions,
    files: &HostFiles,
) -> Result<JoinedView, Failure> {
    let members = || control.ask("list the members", &v1::ListMembersRequest::default());
    let list = members()?;
    let zone = list.zone.clone();
    let nodes = || {
        control.ask(
            "list the nodes",
            &v1::ListNodesRequest { zone: zone.clone(), ..Default::default() },
        )
    };
    let addresses = |list: v1::ListMembersResponse| -> Vec<String> {
        list.members.into_iter().map(|member| member.address).collect()
    };
    files.check_zone(&zone, &addresses(list.clone()))?;
    let mut node = files.node.as_ref().map(|node| node.node.0);
    if node.is_none() && !host.stores.is_empty() {
        let number = addresses::node_number(own, &nodes()?.nodes)?;
        files::write_node(&files::node_text(&zone, number, own, &addresses(list.clone()), host)?)?;
        node = Some(number);
    }
    let mut member = files.member.as_ref().map(|member| member.member);
    if member.is_none() && node.is_some() {
        let listen = SocketAddr::new(own, MEMBER_PORT);
        member = add_member(control, &zone, listen)?;
        let others: Vec<_> =
            addresses(list).into_iter().filter(|other| *other != listen.to_string()).collect();
        member.map(|id| files::write_member(&zone, (id, listen), &others, host)).transpose()?;
    }
    if let Some(id) = member {
        HostService::Member.start()?;
        let votes = |one: &v1::Member| one.id == id && one.role() != v1::MemberRole::Learner;
        await_that("its member votes", HostService::Member, || {
            members().is_ok_and(|list| list.members.iter().any(votes))
        })?;
    }
    if let Some(id) = node {
        HostService::Node.start()?;
        let is_up = |one: &v1::Node| one.id == id && one.state() == v1::NodeState::Up;
        await_that("its node is up", HostService::Node, || {
            nodes().is_ok_and(|list| list.nodes.iter().any(is_up))
        })?;
    }
    let members = addresses(members()?);
    files::write_endpoints(&members)?;
    Ok(JoinedView { zone, member, node, members })
}

/// The number of this host's member; `None` if the zone has enough.
fn add_member(
    control: &ZoneClient,
    zone: &str,
    listen: SocketAddr,
) -> Result<Option<u64>, Failure> {
    let members = control.ask("list the members", &v1::ListMembersRequest::default())?.members;
    match members.iter().find(|member| member.address == listen.to_string()) {
        // An interrupted command has added it.
        Some(own) if own.role() == v1::MemberRole::Learner => return Ok(Some(own.id)),
        Some(own) => {
            let why = format!("member-{} had this address, and its files are gone", own.id);
            return Err(refusal(FailureKind::Conflict, why)
                .try_next(format!("`ashlar controlplane remove {}` first", own.id)));
        }
        None if members.len() >= MEMBERS_WANTED => return Ok(None),
        None => {}
    }
    let request = v1::AddMemberRequest {
        address: listen.to_string(),
        client_token: client_token(),
        zone: zone.to_owned(),
        dry_run: false,
    };
    Ok(Some(control.ask("add a member", &request)?.member))
}

fn await_that(
    what: &str,
    service: HostService,
    mut is_so: impl FnMut() -> bool,
) -> Result<(), Failure> {
    let (began, mut has_told) = (Instant::now(), false);
    while !is_so() {
        if began.elapsed() > STARTED_WITHIN {
            let next = format!("see `journalctl -u {}`, then repeat this command", service.unit());
            return Err(refusal(FailureKind::Timeout, format!("waited in vain until {what}"))
                .try_next(next));
        }
        if began.elapsed() > Duration::from_secs(3) && !std::mem::replace(&mut has_told, true) {
            crate::failure::warn(&format!("waiting until {what}"));
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    Ok(())
}
