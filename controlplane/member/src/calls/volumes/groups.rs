//! `SetGroup` and `ListGroups`.

use crate::calls::capacity::usage::CapacityWatch;
use crate::calls::volumes::volume_health::ClientReports;
use crate::errors::{self, api_error};
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, commit_unless_done, token};
use crate::text::check_name;
use crate::time::Now;
use crate::zone::Zone;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::group::GroupRecord;
use ashlar_proto::reason::{ApiError, ErrorReason};
use ashlar_proto::v1;
use ashlar_types::{ChunkConfig, VolumeId};
use prost::Message;
use std::collections::BTreeSet;

/// As many as one snapshot takes.
const VOLUMES_MAX: usize = 32;

/// Ids of the volumes of a group, without those in the recycle bin.
pub(crate) fn find_group(zone: &Zone, name: &str) -> Result<Vec<String>, ApiError> {
    let found = zone.state.groups().remove(name);
    let all = found.ok_or_else(|| {
        ErrorReason::GroupNotFound.error("no such group; see `ashlar group list`")
    })?;
    Ok(all
        .into_iter()
        .filter_map(|id| Some(zone.state.listed_volume(id)?.id.to_string()))
        .collect())
}

pub(crate) fn set_group(
    zone: &Zone,
    now: Now,
    request: &v1::SetGroupRequest,
) -> Result<CallStep, ApiError> {
    let token = token(&request.client_token, TokenNumber::SetGroup, &[&request.encode_to_vec()])?;
    let (name, reply) = (request.name.clone(), Reply::SetGroup(Default::default()));
    if zone.replayed(token.as_ref())?.is_some() {
        return Ok(CallStep::Done(reply));
    }
    check_name(&name)?;
    match request.volumes.len() {
        _ if name.is_empty() => return Err(api_error::invalid("name", "it is required")),
        0 => drop(find_group(zone, &name)?),
        1..=VOLUMES_MAX => {}
        _ => return Err(api_error::invalid("volumes", format!("at most {VOLUMES_MAX}"))),
    }
    let ids =
        request.volumes.iter().map(|name| zone.find(name).map(|volume| volume.id.to_string()));
    let volumes = ids.collect::<Result<BTreeSet<_>, _>>()?.into_iter().collect();
    let group = GroupRecord { name, shares_nodes: request.share_nodes, volumes };
    zone.state.check_group(&group).map_err(|refusal| errors::refusal(&refusal, None))?;
    commit_unless_done(zone, now, ZoneAction::SetGroup { token, group }, reply, request.dry_run)
}

pub(crate) fn list_groups(
    zone: &Zone,
    capacity_watch: &CapacityWatch,
    client_reports: &ClientReports,
    now: Now,
    request: &v1::ListGroupsRequest,
) -> Result<CallStep, ApiError> {
    let volume = |id: &VolumeId| {
        Some(v1::GroupVolume {
            id: id.to_string(),
            name: zone.state.listed_volume(*id)?.name.clone(),
            health: None,
        })
    };
    let shown = |(name, ids): (&str, BTreeSet<VolumeId>)| v1::VolumeGroup {
        name: name.into(),
        share_nodes: ids
            .first()
            .and_then(|id| zone.state.group_of(*id))
            .is_some_and(|group| group.shares_nodes),
        volumes: ids.iter().filter_map(volume).collect(),
        ..Default::default()
    };
    let wanted =
        zone.state.groups().into_iter().filter(|(name, _)| ["", name].contains(&&*request.name));
    let mut groups: Vec<_> = wanted.map(shown).filter(|group| !group.volumes.is_empty()).collect();
    for group in groups.iter_mut().filter(|_| !request.name.is_empty()) {
        let mut nodes = BTreeSet::new();
        for volume in &mut group.volumes {
            let health = volume.health.insert(client_reports.volume_health(
                zone,
                capacity_watch,
                now,
                &volume.id,
            )?);
            group.condition = group.condition.max(health.condition);
            let replicas = zone
                .state
                .volume_configs(zone.find(&volume.id)?.id)
                .flat_map(ChunkConfig::replicas);
            nodes.extend(replicas.map(|replica| replica.node.0));
        }
        group.nodes = nodes.into_iter().collect();
    }
    Ok(CallStep::Done(Reply::ListGroups(v1::ListGroupsResponse { groups, revision: None })))
}
