//! How much of a volume is on the host of its client.

use crate::time::millis;
use ashlar_controlplane_core::liveness::client_hosts::ClientHosts;
use ashlar_controlplane_core::state::ZoneState;
use ashlar_proto::v1;
use ashlar_types::{ReplicaId, Time, VolumeId};

pub(crate) fn shown(
    now: Time,
    id: VolumeId,
    state: &ZoneState,
    hosts: &ClientHosts,
) -> Option<v1::VolumeLocality> {
    let host = hosts.of(id, state)?;
    let nodes = host.nodes.iter().map(|node| node.0).collect();
    let mut shown = v1::VolumeLocality {
        client: Some(v1::ClientLocality { nodes, wants_replicas: host.wants_replicas }),
        begins_in_millis: millis(host.due.since(now)),
        ..Default::default()
    };
    let is_local = |replica: &ReplicaId| host.nodes.contains(&replica.node);
    for config in state.volume_configs(id) {
        shown.primaries += u32::from(is_local(&config.primary));
        shown.replicas += u32::from(config.in_sync.iter().any(is_local));
    }
    Some(shown)
}
