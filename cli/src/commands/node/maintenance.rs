//! `ashlar node ok-to-stop` and `ashlar node maintenance`.

use std::time::Instant;

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::connect::{self, ZoneClient, client_token};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show};
use ashlar_cli_base::{completion, duration};
use ashlar_env::address::resolve;
use ashlar_proto::v1;
use serde::Serialize;

use super::hosts::{self, NodeOrHost};
use super::{NodeSelector, NodeView, wait};
use crate::output::consistency::ReadOptions;

#[derive(Debug, clap::Args)]
pub(crate) struct OkToStopArgs {
    /// Nodes of one zone whose hosts would stop together, by name or number. A host without a node, such as a witness, is
    /// named by its member: member-3.
    #[arg(required_unless_present = "host", add = completion::nodes())]
    nodes: Vec<String>,
    /// A host that would stop, by its name or address; repeat for several.
    #[arg(long, add = completion::hosts())]
    host: Vec<String>,
    /// Their zone, if several zones have nodes with these numbers.
    #[arg(long, add = completion::zones())]
    zone: Option<String>,
}

impl OkToStopArgs {
    pub(crate) const fn of_hosts(host: Vec<String>, zone: Option<String>) -> Self {
        Self { nodes: Vec::new(), host, zone }
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct MaintenanceArgs<Which: clap::Args = NodeOrHost> {
    #[command(flatten)]
    pub(crate) which: Which,
    /// How long it lasts, up to a week. Repeat the command to extend it.
    #[arg(long = "for", value_name = "TIME", default_value = "1h", value_parser = duration::parse_span)]
    left: u64,
    /// Shown with the node.
    #[arg(long, default_value = "")]
    reason: String,
    /// Begin although volumes would stop or the zone would lose its quorum, and do not wait for the primaries.
    #[arg(long)]
    force: bool,
    /// End it now.
    #[arg(long, conflicts_with_all = ["left", "reason", "force"])]
    end: bool,
}

#[derive(Debug, Serialize)]
pub(super) struct MaintenanceView {
    left_millis: u64,
    reason: String,
}

impl MaintenanceView {
    pub(super) fn of(node: &v1::Node) -> Option<Self> {
        node.maintenance
            .clone()
            .map(|v1::Maintenance { left_millis, reason }| Self { left_millis, reason })
    }

    pub(super) fn sentence(&self, node: &str) -> String {
        let reason =
            if self.reason.is_empty() { String::new() } else { format!(": {}", self.reason) };
        format!("{node} is in maintenance for another {}{reason}", duration::age(self.left_millis))
    }
}

#[derive(Debug, Serialize)]
struct MayStopView {
    /// The nodes, and the members on their hosts.
    may_stop: Vec<String>,
}

impl Show for MayStopView {
    fn table(&self) -> String {
        format!("ok to stop {}", self.may_stop.join(", "))
    }
}

/// The members that have the IP address of one of these nodes.
fn members_beside(
    control: &ZoneClient,
    zone: &str,
    nodes: &[NodeView],
) -> Result<Vec<u64>, Failure> {
    let host = |address: &str| resolve(address).ok().map(|address| address.ip());
    let hosts: Vec<_> = nodes.iter().filter_map(|node| host(&node.primary_address)).collect();
    let members = control
        .ask(
            "list members",
            &v1::ListMembersRequest { zone: zone.to_owned(), ..Default::default() },
        )?
        .members;
    Ok(members
        .iter()
        .filter(|member| host(&member.address).is_some_and(|ip| hosts.contains(&ip)))
        .map(|member| member.id)
        .collect())
}

pub(crate) fn ok_to_stop(
    arguments: OkToStopArgs,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let (mut zone, mut nodes, mut members) = (arguments.zone, Vec::new(), Vec::new());
    for node in arguments.nodes {
        if let Some(member) = node.strip_prefix("member-").and_then(|id| id.parse().ok()) {
            members.push(member);
            continue;
        }
        let node = NodeSelector { node, zone }.find("check", ReadOptions::default(), global)?;
        zone = Some(node.zone.clone());
        nodes.push(node);
    }
    for host in &arguments.host {
        match hosts::nodes_of(host, &mut zone, global) {
            Err(failure) if failure.kind() == FailureKind::NotFound => {
                members.push(hosts::member_of(host, &mut zone, global).or(Err(failure))?);
            }
            found => nodes.extend(found?),
        }
    }
    let control = connect::find(global)?;
    let nodes = if nodes.is_empty() { nodes } else { hosts::beside(&nodes, global)? };
    output.show(&check_stop(&control, &control.meant(zone)?, &nodes, members)?)
}

/// `members` are those that would stop besides the ones on the hosts of the nodes.
fn check_stop(
    control: &ZoneClient,
    zone: &str,
    nodes: &[NodeView],
    mut members: Vec<u64>,
) -> Result<MayStopView, Failure> {
    let zone = nodes.first().map_or(zone, |node| &node.zone).to_owned();
    members.extend(members_beside(control, &zone, nodes)?);
    members.sort_unstable();
    members.dedup();
    let may_stop: Vec<_> = nodes
        .iter()
        .map(|node| node.id.clone())
        .chain(members.iter().map(|id| format!("member-{id}")))
        .collect();
    let what = format!("stop {} safely", may_stop.join(", "));
    let request = v1::CheckStopRequest {
        zone,
        nodes: nodes.iter().map(|node| node.number).collect(),
        members,
    };
    match &control.ask(&what, &request)?.problems[..] {
        [] => Ok(MayStopView { may_stop }),
        problems => Err(problems.iter().fold(
            Failure::new(FailureKind::Conflict, what).with_reason("COPIES_AT_RISK").try_next("`ashlar health` shows what is down, in maintenance or still being rebuilt; wait until that has ended"),
            Failure::because,
        )),
    }
}

pub(super) fn run(
    arguments: MaintenanceArgs,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let which = arguments.which.clone();
    which.show(apply(arguments, global)?, output)
}

/// Begins or ends the maintenance, and returns the nodes once they have handed their primaries over.
pub(crate) fn apply(
    arguments: MaintenanceArgs<impl clap::Args + Into<NodeOrHost>>,
    global: &GlobalArgs,
) -> Result<Vec<NodeView>, Failure> {
    let MaintenanceArgs { which, left, reason, force, end } = arguments;
    let which: NodeOrHost = which.into();
    let (nodes, control) = (which.find("maintain", global)?, connect::find(global)?);
    // Otherwise a refusal would leave half of a host in maintenance.
    if nodes.len() > 1 && !end && !force && nodes.iter().any(|node| node.maintenance.is_none()) {
        check_stop(&control, "", &nodes, Vec::new())?;
    }
    for node in &nodes {
        let what = format!("{} the maintenance of {}", if end { "end" } else { "begin" }, node.id);
        let request = v1::SetMaintenanceRequest {
            zone: node.zone.clone(),
            node: node.number,
            maintenance: (!end)
                .then_some(v1::Maintenance { left_millis: left, reason: reason.clone() }),
            members: members_beside(&control, &node.zone, std::slice::from_ref(node))?,
            force,
            client_token: client_token(),
            dry_run: false,
        };
        control.ask(&what, &request)?;
    }
    nodes.into_iter().map(|node| await_handover(node, force, &control, global)).collect()
}

fn await_handover(
    node: NodeView,
    force: bool,
    control: &ZoneClient,
    global: &GlobalArgs,
) -> Result<NodeView, Failure> {
    let node = NodeSelector { node: node.id, zone: Some(node.zone) }.find(
        "show",
        ReadOptions::default(),
        global,
    )?;
    let mut fewest = (u32::MAX, Instant::now());
    wait::with_progress(node, global, |node| {
        if node.primaries < fewest.0 {
            fewest = (node.primaries, Instant::now());
        }
        let text = format!("{} is still the primary of {} chunks", node.id, node.primaries);
        match node.primaries > 0 && node.maintenance.is_some() && node.state == "up" && !force {
            true if fewest.1.elapsed() > control.within() => Err(Failure::new(
                FailureKind::Timeout,
                format!("hand over the primaries of {}", node.id),
            )
            .because(text)
            .try_next("repeat the command")),
            waits => Ok(waits.then_some(text)),
        }
    })
}
