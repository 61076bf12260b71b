//! `CreateLocalSnapshot` and `DeleteLocalSnapshot`.

use super::refused;
use crate::calls::{self, AfterCommit, CallStep, volumes};
use crate::errors::api_error;
use crate::leader::leading;
use crate::methods::{Reply, TokenNumber};
use crate::{Member, Now};
use ashlar_controlplane_core::plan::layers::LayerAttempt;
use ashlar_controlplane_core::state::apply::CommandResult;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::layers::{
    LayerChange, LayerEvent, LayerRefusal, LocalSnapshot,
};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use ashlar_types::layers::{BASE_NAME, LOCAL_LABEL};
use prost::Message;
use std::collections::BTreeSet;

/// As many as a group has.
const VOLUMES_MAX: usize = 32;

impl Member {
    pub(super) fn find_local(
        &self,
        volume: VolumeId,
        label: &str,
    ) -> Result<&LocalSnapshot, ApiError> {
        self.state
            .layers(volume)
            .and_then(|layers| layers.labelled(label))
            .ok_or_else(|| refused(LayerRefusal::NotFound))
    }

    /// The listed local snapshots of a volume, as callers see them.
    pub(crate) fn local_snapshots_of(&self, id: VolumeId) -> Vec<v1::Snapshot> {
        let Some((volume, layers)) = self.state.volume(id).zip(self.state.layers(id)) else {
            return Vec::new();
        };
        layers.snapshots.iter().map(|snapshot| self.shown_local(volume, snapshot)).collect()
    }

    pub(crate) fn create_local_snapshot(
        &mut self,
        now: Now,
        request: &v1::CreateLocalSnapshotRequest,
    ) -> Result<CallStep, ApiError> {
        let token = calls::token(
            &request.client_token,
            TokenNumber::CreateLocalSnapshot,
            &[&request.encode_to_vec()],
        )?;
        let name = request.name.clone();
        volumes::check_name(&name)?;
        if name.starts_with(LOCAL_LABEL) || name == "latest" {
            return Err(api_error::invalid(
                "name",
                format!("not `latest`, and not beginning with `{LOCAL_LABEL}`"),
            ));
        }
        let ids = request
            .volumes
            .iter()
            .take(VOLUMES_MAX)
            .map(|name| self.find(name).map(|volume| volume.id));
        let volumes = ids.collect::<Result<Vec<_>, _>>()?;
        if volumes.is_empty() || BTreeSet::from_iter(&volumes).len() != request.volumes.len() {
            return Err(api_error::invalid(
                "volumes",
                format!("1 to {VOLUMES_MAX} different ones"),
            ));
        }
        if let Some(answer) = self.replayed(token.as_ref())? {
            return Ok(CallStep::Done(self.attempted(&volumes, &answer)));
        }
        self.check_snapshot_quota(&volumes, "")?;
        let change = LayerChange { name, ..Default::default() };
        let mut attempt = LayerAttempt { token, volumes, change };
        let begin = self.check_attempt(now, &mut attempt)?;
        self.check_room_to_freeze(now, &attempt.volumes)?;
        if request.dry_run {
            return Ok(CallStep::Done(self.attempted(&[], &CommandResult::Done {})));
        }
        self.begin_attempt(begin, attempt)
    }

    /// Gives an attempt its number and checks it. Returns the command that begins it.
    pub(super) fn check_attempt(
        &mut self,
        now: Now,
        attempt: &mut LayerAttempt,
    ) -> Result<ZoneAction, ApiError> {
        let LayerAttempt { volumes, change, .. } = attempt;
        let last = volumes
            .iter()
            .filter_map(|id| Some(self.state.layers(*id)?.last))
            .fold(BASE_NAME, u64::max);
        change.number = self.command_millis(now).max(last.saturating_add(1));
        change.total_bytes = self.state.visible_bytes(volumes);
        let begin = ZoneAction::ChangeLayers {
            token: None,
            volumes: volumes.clone(),
            change: change.clone(),
        };
        self.check_level(now, &begin, false)?;
        volumes
            .iter()
            .filter_map(|id| self.state.volume(*id))
            .try_for_each(|it| self.check_record(it))?;
        self.state.check_layers(volumes, change).map_err(refused)?;
        Ok(begin)
    }

    pub(super) fn begin_attempt(
        &mut self,
        begin: ZoneAction,
        attempt: LayerAttempt,
    ) -> Result<CallStep, ApiError> {
        if attempt.volumes.iter().any(|id| leading(&mut self.lead).layers.is_busy(*id)) {
            return Err(refused(LayerRefusal::Busy(
                "another local snapshot of the volume is being taken".into(),
            )));
        }
        Ok(CallStep::Commit(begin, AfterCommit::Layers(Box::new(attempt))))
    }

    pub(super) fn attempted(&self, volumes: &[VolumeId], answer: &CommandResult) -> Reply {
        let shown = |id: &VolumeId| {
            let CommandResult::Operation { number } = *answer else { return None };
            // A repeated call may come after its deletion.
            let known = self.state.layers(*id)?.numbered(number).cloned();
            Some(self.shown_local(
                self.state.volume(*id)?,
                &known.unwrap_or(LocalSnapshot { number, ..Default::default() }),
            ))
        };
        let mut snapshots: Vec<_> = volumes.iter().filter_map(shown).collect();
        let group: Vec<_> =
            snapshots.iter().filter(|_| volumes.len() > 1).map(|one| one.id.clone()).collect();
        snapshots.iter_mut().for_each(|one| one.group.clone_from(&group));
        Reply::CreateLocalSnapshot(v1::CreateLocalSnapshotResponse { snapshots, revision: None })
    }

    pub(crate) fn delete_local_snapshot(
        &mut self,
        now: Now,
        request: &v1::DeleteLocalSnapshotRequest,
    ) -> Result<CallStep, ApiError> {
        let token = calls::token(
            &request.client_token,
            TokenNumber::DeleteLocalSnapshot,
            &[&request.encode_to_vec()],
        )?;
        let reply = Reply::DeleteLocalSnapshot(Default::default());
        if self.replayed(token.as_ref())?.is_some() {
            return Ok(CallStep::Done(reply));
        }
        // A deleted parent can shed the snapshots that no clone needs.
        let id = self
            .find_recycled(&request.volume)
            .map(|(it, _)| it)
            .or_else(|_| self.find(&request.volume))?
            .id;
        let change =
            LayerChange::of(LayerEvent::Delete, self.find_local(id, &request.snapshot)?.number);
        self.state.check_layers(&[id], &change).map_err(refused)?;
        self.commit_unless_done(
            now,
            ZoneAction::ChangeLayers { token, volumes: vec![id], change },
            reply,
            request.dry_run,
        )
    }
}
