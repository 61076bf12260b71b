//! The check that a regional cell has its three zones.

use super::check;
use ashlar_proto::v1;
use ashlar_types::regional::{CELL, zone_of_rack};
use std::collections::BTreeMap;

pub(super) fn checks(status: &v1::GetStatusResponse) -> Option<v1::HealthCheck> {
    let mut zones = BTreeMap::<&str, bool>::new();
    for node in status.nodes.iter().filter(|_| status.zone == CELL) {
        if let Some(zone) = zone_of_rack(&node.rack) {
            *zones.entry(zone).or_default() |= node.state() == v1::NodeState::Up;
        }
    }
    let lost =
        zones.iter().filter(|(_, is_up)| !**is_up).map(|(zone, _)| format!("zone {zone} is lost"));
    let few = (zones.len() < 3)
        .then(|| format!("the cell has nodes in only {} of three zones", zones.len()));
    let remedy =
        "bring that zone back, or join a host there: its replicas are never rebuilt in the others";
    (!zones.is_empty()).then(|| {
        check("ZONE_CELL", &lost.chain(few).collect::<Vec<_>>(), "all zones have a node", remedy)
    })
}
