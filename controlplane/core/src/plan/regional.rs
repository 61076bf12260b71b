//! What the leader of a regional cell plans differently (design.md section 15).

use crate::liveness::observe::Observations;
use crate::liveness::{Verdict, Verdicts};
use crate::state::ZoneState;
use ashlar_types::{ChunkConfig, NodeId, ReplicaId};

/// Whether a node reaches a working node in one of these zones.
fn reaches(
    node: NodeId,
    is_meant: impl Fn(&str) -> bool,
    state: &ZoneState,
    seen: &Observations,
    verdicts: &Verdicts,
) -> bool {
    let mut working = verdicts
        .iter()
        .filter(|(_, verdict)| Verdict::can_follow(verdict))
        .map(|(other, _)| *other);
    working.any(|other| {
        state.zone_of(other).is_some_and(&is_meant)
            && seen.node(node).is_some_and(|view| !view.has_lost(other))
    })
}

/// Whether a slow replica may leave although only `stays` is left: writes wait either way, and that one can fill another
/// in the third zone. After a partition the slow one may be unable to.
pub(crate) fn may_go_on_alone(
    config: &ChunkConfig,
    stays: NodeId,
    state: &ZoneState,
    seen: &Observations,
    verdicts: &Verdicts,
) -> bool {
    let is_third =
        |zone: &str| config.in_sync.iter().all(|replica| state.zone_of(replica.node) != Some(zone));
    state.is_regional() && reaches(stays, is_third, state, seen, verdicts)
}

/// Whether a stale replica is in a zone that has another one by now.
pub(crate) fn is_replaced(config: &ChunkConfig, replica: ReplicaId, state: &ZoneState) -> bool {
    let mut serving = config.in_sync.iter().chain(&config.learners);
    state.is_regional()
        && serving.any(|other| state.zone_of(other.node) == state.zone_of(replica.node))
}

/// A secondary that is nearer to the volume's client than the primary: in its zone, or else in touch with that zone. So
/// under a partial partition the zone in the middle serves the client, and brings the cut-off replica back.
pub(crate) fn nearer(
    config: &ChunkConfig,
    state: &ZoneState,
    seen: &Observations,
    verdicts: &Verdicts,
) -> Option<ReplicaId> {
    let home = state.home_of(config.chunk.volume)?;
    let nearness = |replica: &ReplicaId| {
        let is_home = state.zone_of(replica.node) == Some(home);
        (is_home, is_home || reaches(replica.node, |zone| zone == home, state, seen, verdicts))
    };
    let own = Some(nearness(&config.primary)).filter(|(is_home, _)| !is_home)?;
    config.secondaries().max_by_key(nearness).filter(|best| nearness(best) > own)
}
