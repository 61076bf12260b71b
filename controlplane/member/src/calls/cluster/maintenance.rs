//! `CheckStop` and `SetMaintenance`.

use crate::calls::cluster::drain::lead_for_leaving;
use crate::errors::{self, api_error};
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, configure};
use crate::text::check_lines;
use crate::time::Now;
use crate::zone::Zone;
use ashlar_controlplane_core::liveness;
use ashlar_controlplane_core::plan::maintenance::blocked_without;
use ashlar_controlplane_core::state::apply::CommandRefusal;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::settings::{MaintenanceRecord, SettingChange};
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_types::{ChunkConfig, NodeId};
use std::collections::BTreeSet;

const MAINTENANCE_MILLIS_MAX: u64 = 7 * 24 * 3_600_000;
const VOLUMES_NAMED_MAX: usize = 10;

pub(crate) fn check_stop(
    zone: &Zone,
    now: Now,
    request: &v1::CheckStopRequest,
) -> Result<CallStep, ApiError> {
    let problems = problems_without(zone, now, &request.nodes, &request.members)?;
    let replicas_behind = Some(replicas_behind(zone, now, &request.nodes)?);
    let response = v1::CheckStopResponse { problems, revision: None, replicas_behind };
    Ok(CallStep::Done(Reply::CheckStop(response)))
}

/// Counts the replicas of these nodes that their chunks are missing. A replica that is only being moved here does not
/// count, because its chunk has enough others.
fn replicas_behind(zone: &Zone, now: Now, nodes: &[u32]) -> Result<u32, ApiError> {
    let nodes: BTreeSet<NodeId> = nodes.iter().copied().map(NodeId).collect();
    let lead = lead_for_leaving(zone, now, nodes.first().copied().unwrap_or(NodeId(0)))?;
    let is_missed = |node: NodeId, config: &ChunkConfig| {
        // An idle chunk still lists a replica as in sync whose store is gone.
        let usable = config.in_sync.iter().filter(|replica| {
            !zone.state.is_store_gone(**replica)
                && !lead.seen.reports_unusable(config.chunk, **replica, config.epoch)
        });
        usable.clone().count() < config.copies_wanted.into()
            && usable.clone().all(|replica| replica.node != node)
    };
    let behind_on = |node: NodeId| {
        zone.state.configs_of_node(node).filter(|config| is_missed(node, config)).count()
    };
    Ok(u32::try_from(nodes.into_iter().map(behind_on).sum::<usize>()).unwrap_or(u32::MAX))
}

fn problems_without(
    zone: &Zone,
    now: Now,
    nodes: &[u32],
    members: &[u64],
) -> Result<Vec<String>, ApiError> {
    let nodes: BTreeSet<NodeId> = nodes.iter().copied().map(NodeId).collect();
    if let Some(unknown) = nodes.iter().find(|node| zone.state.node(**node).is_none()) {
        return Err(api_error::node_not_found(*unknown));
    }
    if let Some(unknown) = members.iter().find(|id| !zone.members().addresses.contains_key(id)) {
        return Err(errors::refusal(&CommandRefusal::UnknownMember(*unknown), None));
    }
    let lead = lead_for_leaving(zone, now, nodes.first().copied().unwrap_or(NodeId(0)))?;
    let verdicts = liveness::evaluate_nodes(now.time, &zone.state, &lead.seen);
    let blocked = blocked_without(&nodes, &zone.state, &lead.seen, &verdicts);
    let volumes = blocked.iter().filter_map(|id| zone.state.volume(*id)).take(VOLUMES_NAMED_MAX);
    let names: Vec<String> = volumes
        .map(|one| if one.name.is_empty() { one.id.to_string() } else { one.name.clone() })
        .collect();
    let mut problems = Vec::new();
    if !names.is_empty() {
        let more = if blocked.len() > names.len() {
            format!(" and {} more", blocked.len() - names.len())
        } else {
            String::new()
        };
        problems
            .push(format!("too few replicas would be left to write {}{more}", names.join(", ")));
    }
    let voters: Vec<_> = zone
        .member_views_as_leader()?
        .into_iter()
        .filter(|one| one.role() == v1::MemberRole::Voter)
        .collect();
    let left = voters
        .iter()
        .filter(|one| (one.reachable || one.leader) && !members.contains(&one.id))
        .count();
    if left <= voters.len() / 2 {
        problems.push(format!(
            "{left} of {} members would be left, which is no majority",
            voters.len()
        ));
    }
    Ok(problems)
}

pub(crate) fn set_maintenance(
    zone: &Zone,
    now: Now,
    request: &v1::SetMaintenanceRequest,
) -> Result<CallStep, ApiError> {
    let (node, at_millis) = (request.node, zone.command_millis(now));
    let call = (TokenNumber::SetMaintenance, request.client_token.as_str(), request.dry_run);
    configure(zone, now, call, (request, Reply::SetMaintenance(Default::default())), || {
        let v1::Maintenance { left_millis, reason } =
            request.maintenance.clone().unwrap_or_default();
        check_lines([("reason", &reason)])?;
        zone.state.node(NodeId(node)).ok_or_else(|| api_error::node_not_found(NodeId(node)))?;
        if left_millis > MAINTENANCE_MILLIS_MAX {
            return Err(api_error::invalid(
                "left_millis",
                "a maintenance lasts at most a week; drain the node instead",
            ));
        }
        if left_millis > 0 && !request.force && zone.state.maintenance(NodeId(node)).is_none() {
            let problems = problems_without(zone, now, &[node], &request.members)?;
            if !problems.is_empty() {
                return Err(ApiError::new(Reason::CopiesAtRisk, problems.join("; ")));
            }
        }
        let expires_millis = if left_millis == 0 { 0 } else { at_millis + left_millis };
        Ok(SettingChange {
            maintenance: Some(MaintenanceRecord { node, expires_millis, reason }),
            ..Default::default()
        })
    })
}

/// The command that ends a maintenance whose time is up.
pub(crate) fn expired_maintenance(zone: &Zone, at_millis: u64) -> Option<ZoneAction> {
    let node = zone.state.maintenances().find(|one| one.expires_millis <= at_millis)?.node;
    let maintenance = Some(MaintenanceRecord { node, ..Default::default() });
    Some(ZoneAction::Configure {
        token: None,
        change: SettingChange { maintenance, ..Default::default() },
    })
}
