//! Finds the volume that a call names, and the answer that a repeated call has had.

use crate::errors::{self, api_error};
use crate::zone::Zone;
use ashlar_controlplane_core::liveness::descriptors::OutdatedRecord;
use ashlar_controlplane_core::plan::adopt;
use ashlar_controlplane_core::state::VolumeRecord;
use ashlar_controlplane_core::state::apply::CommandResult;
use ashlar_controlplane_core::state::command::TokenUse;
use ashlar_controlplane_core::state::recycle_bin::RecycledRecord;
use ashlar_proto::reason::{ApiError, ErrorReason, Reason};
use ashlar_types::{VolumeId, ZoneId};
use std::time::Duration;

impl Zone {
    pub(crate) fn find(&self, id_or_name: &str) -> Result<&VolumeRecord, ApiError> {
        let in_zone = id_or_name
            .split_once('/')
            .filter(|(zone, _)| zone.parse().is_ok_and(|zone| self.is_of_own_zone(zone)));
        if let Some(volume) = self.state.find_volume(in_zone.map_or(id_or_name, |(_, name)| name)) {
            return Ok(volume);
        }
        if let Ok(id) = id_or_name.parse::<VolumeId>()
            && id.zone != self.options.zone
        {
            let text =
                format!("{id} belongs to zone {}, this is zone {}", id.zone, self.options.zone);
            return Err(ApiError::new(Reason::UnknownZone, text).with("zone", id.zone.to_string()));
        }
        if id_or_name.is_empty() {
            return Err(api_error::invalid("volume", "an id or a name is required"));
        }
        Err(api_error::not_found(id_or_name))
    }

    /// The answer of an earlier call with the same token.
    pub(crate) fn replayed(
        &self,
        token: Option<&TokenUse>,
    ) -> Result<Option<CommandResult>, ApiError> {
        self.state.replay(token).map_err(|refusal| errors::refusal(&refusal, None))
    }

    fn is_of_own_zone(&self, cell: ZoneId) -> bool {
        self.directory.zone_of(cell) == self.directory.zone_of(self.id())
    }

    /// A snapshot of too small a size would pass for the whole volume.
    pub(crate) fn check_record(&self, volume: &VolumeRecord) -> Result<(), ApiError> {
        let checked = match self.observations() {
            Some(seen) => seen.descriptors.check(&self.state, volume),
            None => self.state.check_settled(volume.id).map_err(|_| OutdatedRecord::Unconfirmed),
        };
        checked
            .map_err(|why| rescue_pending(why.to_string()).with("volume_id", volume.id.to_string()))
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
            if may_return && id.zone == self.options.zone { rescue_pending(text) } else { error }
        })
    }

    pub(crate) fn find_recycled(
        &self,
        id: &str,
    ) -> Result<(&VolumeRecord, &RecycledRecord), ApiError> {
        let found =
            id.parse().ok().and_then(|id| self.state.volume(id).zip(self.state.recycled(id)));
        found.ok_or_else(|| {
            let text = format!("the recycle bin has no volume with the id {id:?}; see `ashlar volume list --deleted`");
            ApiError::new(Reason::VolumeNotFound, text).with("volume", id)
        })
    }
}

pub(crate) fn rescue_pending(text: String) -> ApiError {
    ErrorReason::RescuePending.error(text).retry_after(Duration::from_secs(1))
}
