//! The calls of the recycle bin. `volumes.rs` puts volumes into it.

use crate::calls::volumes;
use crate::calls::{self, CallStep, volume_of};
use crate::errors::{self, api_error};
use crate::methods::TokenNumber;
use crate::{Member, Now, Reply};
use ashlar_controlplane_core::liveness::purge::replicas_confirm_deletion;
use ashlar_controlplane_core::state::VolumeRecord;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::recycle_bin::{RecycleBinRecord, RecycledRecord};
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_types::VolumeId;

const KEEP_MILLIS_MAX: u64 = 366 * 24 * 60 * 60 * 1_000;

impl Member {
    pub(crate) fn set_recycle_bin(
        &mut self,
        now: Now,
        request: &v1::SetRecycleBinRequest,
    ) -> Result<CallStep, ApiError> {
        let keep_millis = request.keep_millis;
        let token = calls::token(
            &request.client_token,
            TokenNumber::SetRecycleBin,
            &[&keep_millis.to_le_bytes()],
        )?;
        let is_repeated = self.replayed(token.as_ref())?.is_some();
        if keep_millis > KEEP_MILLIS_MAX {
            return Err(api_error::invalid("keep_millis", "at most a year"));
        }
        let action = ZoneAction::SetRecycleBin { token, bin: RecycleBinRecord { keep_millis } };
        self.check_level(now, &action, false)?;
        let reply = Reply::SetRecycleBin(Default::default());
        Ok(if request.dry_run || is_repeated {
            CallStep::Done(reply)
        } else {
            CallStep::commit(action, |_, _, _| reply)
        })
    }

    pub(crate) fn list_deleted_volumes(
        &mut self,
        _now: Now,
        _request: &v1::ListDeletedVolumesRequest,
    ) -> Result<CallStep, ApiError> {
        let clones = self.state.clones();
        let volumes = self.state.recycled_volumes().map(|(volume, kept)| v1::DeletedVolume {
            id: volume.id.to_string(),
            name: kept.name.clone(),
            size_bytes: self.state.visible_geometry(volume).size_bytes(),
            purge_unix_millis: kept.purge_millis,
            linked_clones: clones.get(&volume.id).into_iter().flatten().map(|_| 1).sum(),
            encryption_key: self.state.volume_key(volume.id).to_owned(),
            master_key: self.state.master_key(volume.id).to_owned(),
        });
        let (volumes, keep_millis) = (volumes.collect(), self.state.recycle_millis());
        Ok(CallStep::Done(Reply::ListDeletedVolumes(v1::ListDeletedVolumesResponse {
            volumes,
            keep_millis,
            revision: None,
        })))
    }

    pub(crate) fn undelete_volume(
        &mut self,
        now: Now,
        request: &v1::UndeleteVolumeRequest,
    ) -> Result<CallStep, ApiError> {
        let parameters = [request.volume.as_bytes(), request.name.as_bytes()];
        let token = calls::token(&request.client_token, TokenNumber::UndeleteVolume, &parameters)?;
        if let Some(answer) = self.replayed(token.as_ref())? {
            return Ok(CallStep::Done(self.undeleted(now, &volume_of(answer))));
        }
        volumes::check_name(&request.name)?;
        let (volume, kept) = self.find_recycled(&request.volume)?;
        let name = if request.name.is_empty() { &kept.name } else { &request.name };
        let volume = self
            .state
            .undeleted(volume.id, name)
            .map_err(|refusal| errors::refusal(&refusal, None))?;
        self.check_change_of_project(now, &kept.name, &volume)?;
        if request.dry_run {
            return Ok(CallStep::Done(self.undeleted(now, &volume)));
        }
        let action = ZoneAction::UndeleteVolume { token, volume: volume.id, name: volume.name };
        Ok(CallStep::commit(action, |member, now, answer| {
            member.undeleted(now, &volume_of(answer))
        }))
    }

    fn undeleted(&self, now: Now, volume: &VolumeRecord) -> Reply {
        let volume = Some(self.view(now).volume(volume));
        Reply::UndeleteVolume(v1::UndeleteVolumeResponse { volume, revision: None })
    }

    /// Whether an expired volume may be purged unasked: nothing suggests that these records are out of date.
    pub(crate) fn may_purge(&self, now: Now, volume: VolumeId) -> bool {
        self.observations().is_some_and(|seen| replicas_confirm_deletion(&self.state, seen, volume))
            && !self.may_have_unknown_clones(now, volume)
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
