//! Whether a node and this control plane belong together: the same installation, and the same history.
//!
//! A control plane that was restored from a backup would elect replicas that have gone stale since, and erase the
//! current ones. Nodes remember how far the state had advanced, and the first one that registers stops this leader.

use super::processes::NodeDetails;
use crate::calls::cluster::upgrade;
use crate::errors::api_error;
use crate::leader::leading;
use crate::{Member, Now};
use ashlar_proto::reason::{ApiError, ErrorReason, Reason};
use ashlar_proto::v1;
use ashlar_types::{ControlTerm, Epoch, InstallationId, NodeId};

impl Member {
    /// `None` until the zone has its key.
    pub(crate) fn installation(&self) -> Option<InstallationId> {
        Some(InstallationId::of_zone_key(&self.key.signs(&self.state)?.public()))
    }

    /// The stamp for a message of this term. `None` once the state may hold commands of a later leader.
    pub fn stamp(&self, term: ControlTerm) -> Option<v1::ZoneStamp> {
        (self.applied.1 == term.0).then(|| v1::ZoneStamp {
            feature_level: self.state.level().0,
            term: term.0,
            epoch_floor: self.state.floor().0,
            clock_millis: self.state.clock_millis(),
        })
    }

    /// Checks a registering node's installation, history and build.
    pub(super) fn check_identity(
        &mut self,
        now: Now,
        node: NodeId,
        details: &NodeDetails,
    ) -> Result<(), ApiError> {
        if let Some(theirs) = details.installation {
            let ours = self.installation().ok_or_else(api_error::just_elected)?;
            if theirs != ours {
                let text = format!(
                    "the node's data belongs to installation {theirs}, this control plane to {ours}: correct the \
                     node's `control`, or give the members their own folders back; to discard that data, empty the \
                     node's `data_dir` and stores"
                );
                return Err(ApiError::new(Reason::InvalidRegistration, text)
                    .with("installation", ours.to_string()));
            }
            if details.stamp.is_some_and(|seen| self.is_behind(seen)) {
                leading(&mut self.lead).behind_node.get_or_insert(node);
            }
        }
        // Transient for the node: a leader that was just deposed is behind too.
        if let Some(text) = self.rolled_back() {
            return Err(ApiError::new(Reason::NoQuorum, text));
        }
        details.stamp.map(|seen| self.regain_level(now, seen)).transpose()?;
        upgrade::check_node_level(&details.build, self.state.level())
    }

    fn is_behind(&self, seen: v1::ZoneStamp) -> bool {
        // This leader's own commands advance the clock, and prove nothing about those of earlier leaders.
        let is_own = seen.term == self.applied.1
            && seen.clock_millis >= self.term_clock.first_command_millis;
        let known =
            if is_own { self.state.clock_millis() } else { self.term_clock.inherited_millis };
        (seen.epoch_floor, seen.clock_millis) > (self.state.floor().0, known)
            || self.state.is_rival_floor(Epoch(seen.epoch_floor))
            || (seen.epoch_floor == self.state.floor().0
                && self.state.has_skipped(seen.clock_millis))
    }

    /// The cause and the remedy, if this leader is known to lack committed changes.
    pub(crate) fn rolled_back(&self) -> Option<String> {
        let node = self.lead.as_ref()?.behind_node?;
        Some(format!(
            "{node} has seen later changes than this control plane has, as after a restore of its members from a \
             backup; start them with their current folders, or run `ashlar controlplane rescue --rolled-back`"
        ))
    }

    /// Such a leader must decide nothing. The error is transient, so that clients keep their attachments.
    pub(crate) fn check_not_rolled_back(&self) -> Result<(), ApiError> {
        self.rolled_back().map_or(Ok(()), |text| Err(ErrorReason::RescuePending.error(text)))
    }
}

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
