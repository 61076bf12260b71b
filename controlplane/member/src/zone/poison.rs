//! The list of what has crashed processes and is refused. `poison.rs` at the root of the crate decides what is on it.

use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_env::crash::CallMark;
use ashlar_proto::reason::{ApiError, ErrorReason};
use ashlar_types::texts::ReleaseCommand;
use ashlar_types::{NodeId, VolumeId, ZoneId};
use std::collections::BTreeSet;

/// What the gateway and the streams of a member need to know.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PoisonList {
    pub(crate) culprits: BTreeSet<String>,
    /// The process and time of each crash that was released.
    pub(crate) released: Vec<(String, u64)>,
    /// The notes of this member, for its peers.
    pub own_notes: Vec<String>,
    /// Why this member applies no more entries; usually empty.
    pub halted: String,
}

impl PoisonList {
    /// # Errors
    /// If the call is contained.
    pub fn check(&self, zone: ZoneId, call: &CallMark) -> Result<(), ApiError> {
        if self.culprits.is_empty() {
            return Ok(());
        }
        call.culprits().into_iter().try_for_each(|culprit| self.check_culprit(zone, culprit))
    }

    pub(crate) fn check_culprit(&self, zone: ZoneId, culprit: String) -> Result<(), ApiError> {
        if !self.culprits.contains(&culprit) {
            return Ok(());
        }
        let command = ReleaseCommand { culprit: &culprit, zone }.encode();
        let text = format!(
            "{} has crashed processes, and is refused until an operator runs {command}",
            if culprit.starts_with("vol-") { "the volume" } else { "such a call" }
        );
        Err(ErrorReason::Poisoned.error(text).with("culprit", culprit))
    }

    pub(crate) fn volumes(&self) -> impl Iterator<Item = VolumeId> {
        self.culprits.iter().filter_map(|culprit| culprit.parse().ok())
    }

    /// See [`ashlar_env::crash::HINT_KEY`].
    #[must_use]
    pub fn hint(&self, node: NodeId) -> Option<String> {
        let released = self
            .released
            .iter()
            .filter(|(process, _)| process.parse() == Ok(node))
            .map(|(_, at)| at.to_string());
        self.volumes()
            .map(|id| id.to_string())
            .chain(released)
            .reduce(|all, word| all + " " + &word)
    }
}

/// Stands for the call of a command where that is not known, so that other calls of its kind are not blamed.
pub(crate) fn mark_of(action: &ZoneAction) -> Option<CallMark> {
    Some(CallMark::of(action.name(), &action.request_hash()?, ""))
}
