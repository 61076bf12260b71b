//! The space that new replicas may use, once the leader has heard enough from nodes to know it.

use crate::calls::capacity::usage::{CapacityWatch, promised_bytes};
use crate::errors::api_error;
use crate::time::Now;
use crate::zone::Zone;
use crate::zone::leadership::Leadership;
use ashlar_controlplane_core::liveness::{self, Verdicts};
use ashlar_controlplane_core::place::ZoneSpace;
use ashlar_controlplane_core::place::sizes::ReplicaSizes;
use ashlar_proto::reason::ApiError;
use ashlar_types::message::load::UNIT_COPIES;

/// The leader's knowledge, once nodes have had the time to report.
pub(super) fn informed<'a>(
    zone: &'a Zone,
    capacity_watch: &CapacityWatch,
    now: Now,
) -> Result<(&'a Leadership, Verdicts), ApiError> {
    let lead = zone.lead.as_ref().ok_or_else(|| zone.not_leader())?;
    if !lead.seen.is_grace_period_over(now.time)
        || ReplicaSizes::of(&zone.state, &lead.seen).are_awaited
        || !capacity_watch.has_heard_all(now.time, &lead.seen, &zone.state)
    {
        return Err(api_error::just_elected());
    }
    Ok((lead, liveness::evaluate_nodes(now.time, &zone.state, &lead.seen)))
}

/// The space for volumes, without that of the replicas that they have been granted and do not have yet.
pub(super) fn unpromised_space<'a>(
    zone: &'a Zone,
    lead: &'a Leadership,
    verdicts: &Verdicts,
) -> ZoneSpace<'a> {
    unpromised_part(zone, lead, whole_space(zone, lead, verdicts))
}

/// All free space on the nodes that take replicas.
pub(crate) fn whole_space<'a>(
    zone: &'a Zone,
    lead: &'a Leadership,
    verdicts: &Verdicts,
) -> ZoneSpace<'a> {
    lead.space(&zone.state, verdicts, zone.options.peers_per_node_max)
}

pub(super) fn unpromised_part<'a>(
    zone: &'a Zone,
    lead: &'a Leadership,
    whole: ZoneSpace<'a>,
) -> ZoneSpace<'a> {
    let wanted =
        zone.state.volumes().map(|one| one.geometry.size_bytes() * u64::from(one.copies_wanted));
    let owed = wanted.sum::<u64>().saturating_sub(promised_bytes(zone));
    let space = lead.for_volumes(whole, &zone.state, &zone.options).for_promises();
    let fitting = owed.div_ceil(UNIT_COPIES).min(space.holdable());
    space.holding(fitting)
}
