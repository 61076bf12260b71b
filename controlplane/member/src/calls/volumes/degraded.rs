//! Places the chunks of a new or growing volume, and lets them begin degraded while hosts are down.
//!
//! `controlplane/core/src/place/absent.rs` says which hosts count as absent. This file decides whether the zone allows
//! a degraded start now, and says why if it does not.

use crate::calls::capacity::overcommit::beside_overcommit;
use crate::calls::capacity::reservations::{beside_held, part_for};
use crate::calls::capacity::space::whole_space;
use crate::errors::{self, api_error};
use crate::time::Now;
use crate::view::records::host_names;
use crate::zone::Zone;
use crate::zone::leadership::Leadership;
use ashlar_controlplane_core::liveness::{self, Verdict, Verdicts};
use ashlar_controlplane_core::place::absent::AbsentHosts;
use ashlar_controlplane_core::place::{NoPlacement, ZoneSpace};
use ashlar_controlplane_core::state::command::Placement;
use ashlar_controlplane_core::state::degraded::INITIAL_COPIES_MIN_KEY;
use ashlar_proto::reason::{ABSENT_HOSTS, ApiError, Reason};
use ashlar_types::level::Feature;
use ashlar_types::{NodeId, VolumeId};
use std::collections::BTreeSet;

/// The chunks that a call wants to add.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NewChunks<'a> {
    /// The volume's name, which says whose reservation it may use.
    pub(crate) name: &'a str,
    pub(crate) class: &'a str,
    pub(crate) copies_wanted: u8,
    pub(crate) copies_min: u8,
    /// They belong to a new volume. A volume that grows is degraded already, so only its own minimum applies.
    pub(crate) is_new_volume: bool,
}

impl<'a> NewChunks<'a> {
    /// Those of a new volume. Its writes need two replicas if it has three or more, and otherwise one.
    pub(crate) const fn of_new_volume(name: &'a str, class: &'a str, copies_wanted: u8) -> Self {
        let copies_min = if copies_wanted >= 3 { 2 } else { 1 };
        Self { name, class, copies_wanted, copies_min, is_new_volume: true }
    }
}

/// Where new chunks go.
#[derive(Debug, Default)]
pub(crate) struct PlacedChunks {
    pub(crate) placement: Placement,
    /// The nodes of the placement that are down.
    pub(crate) absent: Vec<NodeId>,
}

/// Places chunks on the hosts that are up, or else also on those that are down.
pub(super) fn place_new_chunks(
    zone: &Zone,
    now: Now,
    lead: &Leadership,
    chunks: NewChunks<'_>,
    place: impl Fn(ZoneSpace<'_>) -> Result<Placement, NoPlacement>,
) -> Result<PlacedChunks, ApiError> {
    let verdicts = liveness::evaluate_nodes(now.time, &zone.state, &lead.seen);
    let place_in = |whole| {
        let (space, held) = part_for(zone, lead, whole, chunks.name);
        place(space)
            .map_err(|error| beside_held(placement_error(zone, now, lead, &verdicts, &error), held))
    };
    let refusal = match place_in(whole_space(zone, lead, &verdicts)) {
        Ok(placement) => return Ok(PlacedChunks { placement, absent: Vec::new() }),
        Err(refusal) => refusal,
    };
    let Some((whole, absent)) = space_with_absent(zone, now, (lead, &verdicts), chunks) else {
        return Err(refusal);
    };
    if let Err(why) = check_degraded_start(zone, lead, &absent, chunks) {
        // Any other refusal asks the caller to retry, as the hosts may be back in a moment.
        if refusal.reason != Reason::InsufficientVolumeCapacity {
            return Err(refusal);
        }
        let hosts = host_names(zone, absent.nodes.iter().copied()).join(", ");
        let message = format!(
            "{} replicas need as many hosts, and only {} can take one now (down: {hosts}); {why}",
            chunks.copies_wanted, absent.hosts_up
        );
        return Err(ApiError { message, ..refusal }.with(ABSENT_HOSTS, hosts));
    }
    let placement = place_in(whole)?;
    Ok(PlacedChunks { absent: absent.used_by(&placement), placement })
}

/// The zone's space with that of the absent hosts, if these chunks cannot be placed without those hosts.
pub(crate) fn space_with_absent<'a>(
    zone: &'a Zone,
    now: Now,
    (lead, verdicts): (&'a Leadership, &Verdicts),
    chunks: NewChunks<'_>,
) -> Option<(ZoneSpace<'a>, AbsentHosts)> {
    if verdicts.values().all(Verdict::is_usable) {
        return None;
    }
    let whole = whole_space(zone, lead, verdicts);
    let wanted = (chunks.class, chunks.copies_wanted.into());
    let absent = whole.absent_hosts(now.time, (&lead.seen, verdicts), wanted)?;
    Some((whole.with_absent(&absent, &lead.seen), absent))
}

/// The error says why the chunks may not begin degraded.
pub(crate) fn check_degraded_start(
    zone: &Zone,
    lead: &Leadership,
    absent: &AbsentHosts,
    chunks: NewChunks<'_>,
) -> Result<(), String> {
    let up = absent.hosts_up;
    if up < chunks.copies_min.into() {
        return Err(format!("a write needs {}, so start a host first", chunks.copies_min));
    }
    if !zone.state.level().allows(Feature::DegradedCreation) {
        return Err("chunks can begin degraded once the zone's upgrade is finalized".into());
    }
    if lead.interruption.is_on().is_some() {
        return Err(
            "many hosts were lost at once, so the remaining space is kept for rebuilds".into()
        );
    }
    if chunks.is_new_volume && up < zone.state.initial_copies_min().into() {
        return Err(format!(
            "start a host, or let new volumes begin with fewer replicas: `ashlar config set {INITIAL_COPIES_MIN_KEY} {up}`"
        ));
    }
    Ok(())
}

/// The total size of the volumes with the default number of replicas that fit, if they would begin degraded.
pub(crate) fn fits_degraded(
    zone: &Zone,
    now: Now,
    (lead, verdicts): (&Leadership, &Verdicts),
    class: &str,
) -> Option<u64> {
    let chunks = NewChunks::of_new_volume("", class, zone.state.default_copies());
    let (whole, absent) = space_with_absent(zone, now, (lead, verdicts), chunks)?;
    check_degraded_start(zone, lead, &absent, chunks).ok()?;
    let (space, _held) = part_for(zone, lead, whole, "");
    Some(space.of_class(class).holdable_with(chunks.copies_wanted.into()))
}

/// The hosts that are down, and for whose replicas some degraded chunk of the volume waits.
pub(crate) fn absent_hosts_of(zone: &Zone, now: Now, volume: VolumeId) -> Vec<String> {
    let Some(lead) = &zone.lead else { return Vec::new() };
    let degraded = zone.state.volume_configs(volume).filter(|config| !config.is_whole());
    let stale: BTreeSet<NodeId> =
        degraded.flat_map(|config| &config.stale).map(|(replica, _)| replica.node).collect();
    if stale.is_empty() {
        return Vec::new();
    }
    let verdicts = liveness::evaluate_nodes(now.time, &zone.state, &lead.seen);
    let is_down = |node: &NodeId| !verdicts.get(node).is_some_and(Verdict::can_follow);
    host_names(zone, stale.into_iter().filter(is_down))
}

/// Does not report a lack of space if nodes will or may have some shortly.
fn placement_error(
    zone: &Zone,
    now: Now,
    lead: &Leadership,
    verdicts: &Verdicts,
    error: &NoPlacement,
) -> ApiError {
    if !error.reclaiming_nodes.is_empty() {
        return api_error::space_being_reclaimed(&error.reclaiming_nodes);
    }
    let mut settling = soon_eligible_nodes(zone, now, lead, verdicts);
    // A zone that is merely full does not hold calls for nodes that it has lost: they would pile up in an outage.
    if verdicts.values().filter(|verdict| verdict.is_usable()).count() >= error.wanted {
        settling.retain(|node| {
            liveness::is_fresh(now.time, *node, &lead.seen)
                || matches!(verdicts.get(node), Some(Verdict::Unknown { .. }))
        });
    }
    // Without these nodes, more headroom is reserved too.
    let is_for_them = error.headroom_bytes > 0 || error.found + settling.len() >= error.wanted;
    if !settling.is_empty() && is_for_them {
        return api_error::nodes_not_yet_eligible(&settling);
    }
    beside_overcommit(zone, errors::no_placement(error, &zone.options.zone.to_string()))
}

/// Nodes that are not eligible now but may have free space shortly.
pub(crate) fn soon_eligible_nodes(
    zone: &Zone,
    now: Now,
    lead: &Leadership,
    verdicts: &Verdicts,
) -> Vec<NodeId> {
    let is_settling = |node: &NodeId| {
        !zone.state.is_draining(*node)
            && liveness::is_settling(now.time, *node, &lead.seen, verdicts)
    };
    zone.state.nodes().map(|record| record.node).filter(is_settling).collect()
}
