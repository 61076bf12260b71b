//! Whether the zone has the class and the hosts that a call asks for.

use crate::errors::api_error;
use crate::zone::Zone;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_types::level::Feature;
use ashlar_types::limit::{ANY_CLASS, is_rack_label};

/// A requested class as the state has it.
pub(super) fn stored(class: &str) -> &str {
    if class == ANY_CLASS { "" } else { class }
}

/// A requested class that some node has, or empty for any.
pub(crate) fn known_class<'a>(zone: &Zone, class: &'a str) -> Result<&'a str, ApiError> {
    if stored(class).is_empty() {
        return Ok("");
    }
    zone.check_feature(Feature::HostsAndClasses)?;
    let known = zone.state.classes();
    if known.contains(class) {
        return Ok(class);
    }
    let choices = Vec::from_iter(known.into_iter().chain([ANY_CLASS])).join(", ");
    let (zone_id, class) = (zone.id(), if is_rack_label(class) { class } else { "named so" });
    Err(api_error::invalid(
        "drive_class",
        format!(
            "no node of zone {zone_id} has the class {class}; set `class` on nodes, or choose one of: {choices}"
        ),
    ))
}

/// Placement would only say that nodes are missing.
pub(super) fn check_host_count(zone: &Zone, class: &str, copies: u8) -> Result<(), ApiError> {
    let nodes = zone.state.nodes().map(|record| record.node);
    let hosts =
        zone.state.hosts_of(nodes.filter(|node| zone.state.is_in_class(*node, class))).len();
    if hosts >= copies.into() || hosts == zone.state.nodes().count() {
        return Ok(());
    }
    let with = if class.is_empty() { String::new() } else { format!(" with class {class}") };
    let text = format!(
        "{copies} replicas need {copies} hosts{with}, and zone {} has {hosts}; add hosts, or ask for fewer replicas",
        zone.id()
    );
    Err(ApiError::new(Reason::InsufficientVolumeCapacity, text))
}
