//! Whether a node and this control plane belong together: the same installation, and the same history.
//!
//! A control plane that was restored from a backup would elect replicas that have gone stale since, and erase the
//! current ones. Nodes remember how far the state had advanced, and the first one that registers stops this leader.

use crate::errors::api_error;
use crate::reports::processes::NodeDetails;
use crate::time::Now;
use crate::zone::Zone;
use crate::zone::leadership::leading;
use crate::zone::level::check_node_level;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_types::level::FeatureLevel;
use ashlar_types::{Epoch, NodeId};

/// The zone's clock around the start of the latest term. A restored control plane may use a term's number again.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TermClock {
    term: u64,
    inherited_millis: u64,
    first_command_millis: u64,
}

impl TermClock {
    /// Notes the clock after an applied entry. The first entry of a term is empty.
    pub(crate) fn on_applied(&mut self, term: u64, clock_millis: u64) {
        if term == self.term {
            self.first_command_millis = self.first_command_millis.min(clock_millis);
        } else {
            *self = Self { term, inherited_millis: clock_millis, first_command_millis: u64::MAX };
        }
    }
}

/// Checks a registering node's installation, history and build.
pub(super) fn check_identity(
    zone: &mut Zone,
    term_clock: &TermClock,
    now: Now,
    node: NodeId,
    details: &NodeDetails,
) -> Result<(), ApiError> {
    if let Some(theirs) = details.installation {
        let ours = zone.installation().ok_or_else(api_error::just_elected)?;
        if theirs != ours {
            let text = format!(
                "the node's data belongs to installation {theirs}, this control plane to {ours}: correct the \
                 node's `control`, or give the members their own folders back; to discard that data, empty the \
                 node's `data_dir` and stores"
            );
            return Err(ApiError::new(Reason::InvalidRegistration, text)
                .with("installation", ours.to_string()));
        }
        if details.stamp.is_some_and(|seen| is_behind(zone, term_clock, seen)) {
            leading(&mut zone.lead).behind_node.get_or_insert(node);
        }
    }
    // Transient for the node: a leader that was just deposed is behind too.
    if let Some(text) = zone.rolled_back() {
        return Err(ApiError::new(Reason::NoQuorum, text));
    }
    details.stamp.map(|seen| regain_level(zone, now, seen)).transpose()?;
    check_node_level(&details.build, zone.state.level())
}

fn is_behind(zone: &Zone, term_clock: &TermClock, seen: v1::ZoneStamp) -> bool {
    // This leader's own commands advance the clock, and prove nothing about those of earlier leaders.
    let is_own =
        seen.term == zone.applied.1 && seen.clock_millis >= term_clock.first_command_millis;
    let known = if is_own { zone.state.clock_millis() } else { term_clock.inherited_millis };
    (seen.epoch_floor, seen.clock_millis) > (zone.state.floor().0, known)
        || zone.state.is_rival_floor(Epoch(seen.epoch_floor))
        || (seen.epoch_floor == zone.state.floor().0 && zone.state.has_skipped(seen.clock_millis))
}

/// A backup may be from before `upgrade finalize`. The node waits until the zone has that level again, because below
/// it the zone would not follow the node's keys and sizes.
fn regain_level(zone: &mut Zone, now: Now, seen: v1::ZoneStamp) -> Result<(), ApiError> {
    let level = FeatureLevel(seen.feature_level).min(FeatureLevel::HIGHEST);
    if level <= zone.state.level()
        || zone.state.rescued().is_none()
        || !zone.member_obstacles(level, true).is_empty()
    {
        return Ok(());
    }
    zone.propose(now, ZoneAction::RaiseLevel { to: level.0.into() })?;
    Err(api_error::just_elected())
}
