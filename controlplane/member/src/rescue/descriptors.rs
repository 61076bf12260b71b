//! Sends nodes the descriptors of their volumes, and takes them back after a rescue. The rules are in
//! `controlplane/core/src/liveness/descriptors.rs`.

use crate::leader::leading;
use crate::{Member, Now, SessionKey};
use ashlar_controlplane_core::liveness::descriptors::OutdatedRecord;
use ashlar_controlplane_core::liveness::observe::Observations;
use ashlar_controlplane_core::plan::adopt;
use ashlar_controlplane_core::state::rescue::descriptor::VolumeDescriptor;
use ashlar_controlplane_core::state::{VolumeRecord, ZoneState};
use ashlar_proto::reason::{ApiError, ErrorReason};
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use prost::Message;
use std::time::Duration;

/// Longest descriptor. Most of it is the names of local snapshots.
const CONTENT_BYTES_MAX: usize = 6 << 10;

/// What nodes are to keep of these volumes.
pub(crate) fn for_nodes(
    volumes: Vec<VolumeId>,
    revision: u64,
    state: &ZoneState,
    seen: &Observations,
) -> Vec<v1::KeptDescriptor> {
    let kept = |id: VolumeId| {
        let content = seen.descriptors.for_nodes(state, id)?.encode_to_vec();
        Some(v1::KeptDescriptor { volume: id.to_string(), revision, content })
    };
    volumes.into_iter().filter_map(kept).collect()
}

pub(super) fn pending(text: String) -> ApiError {
    ErrorReason::RescuePending.error(text).retry_after(Duration::from_secs(1))
}

impl Member {
    pub(crate) fn on_descriptors(&mut self, session: SessionKey, kept: Vec<v1::KeptDescriptor>) {
        let Some(lead) = self.lead.as_mut().filter(|_| self.state.rescued().is_some()) else {
            return;
        };
        if !lead.sessions.get(&session).is_some_and(|session| session.active) {
            return;
        }
        for one in kept.into_iter().filter(|one| one.content.len() <= CONTENT_BYTES_MAX) {
            if let (Ok(id), Some(found)) =
                (one.volume.parse(), VolumeDescriptor::read(one.revision, &one.content))
            {
                lead.seen.descriptors.on_returned(id, found);
            }
        }
        lead.plan_due = true;
    }

    /// Proposes what follows from the descriptors. `None` once nothing does; otherwise whether it has proposed anything.
    pub(super) fn follow_nodes(&mut self, now: Now) -> Option<bool> {
        let (lead, applied) = (leading(&mut self.lead), self.applied.0);
        if applied < lead.following_until {
            return Some(false);
        }
        let actions = lead.seen.descriptors.due(&self.state, applied);
        actions.first()?;
        let last = actions.into_iter().filter_map(|action| self.propose(now, action).ok()).max();
        leading(&mut self.lead).following_until = last.unwrap_or(0);
        Some(last.is_some())
    }

    /// A snapshot of too small a size would pass for the whole volume.
    pub(crate) fn check_record(&self, volume: &VolumeRecord) -> Result<(), ApiError> {
        let checked = match self.observations() {
            Some(seen) => seen.descriptors.check(&self.state, volume),
            None => self.state.check_settled(volume.id).map_err(|_| OutdatedRecord::Unconfirmed),
        };
        checked.map_err(|why| pending(why.to_string()).with("volume_id", volume.id.to_string()))
    }

    /// Like `find`, for a client. It takes an unknown volume for deleted and gives up, so it is told to wait as long as
    /// the volume may return.
    pub(crate) fn find_attached(&self, name: &str) -> Result<&VolumeRecord, ApiError> {
        self.find(name).map_err(|error| {
            let Some((id, seen)) = name.parse::<VolumeId>().ok().zip(self.observations()) else {
                return error;
            };
            let may_return = match self.state.volume(id) {
                Some(kept) => kept.attachment.is_some() || self.state.check_settled(id).is_err(),
                None => {
                    adopt::unknown_volumes(seen).any(|unknown| unknown == id)
                        || (self.state.is_on_hold()
                            && !adopt::silent_nodes(&self.state, seen).is_empty())
                }
            };
            let text =
                format!("the rescued control plane does not have {id} yet; see `ashlar health`");
            if may_return && id.zone == self.options.zone { pending(text) } else { error }
        })
    }
}
