//! `ListLocalSnapshots`, and the health of layers.

use crate::calls::CallStep;
use crate::calls::volumes::volume_limits;
use crate::errors::api_error;
use crate::methods::Reply;
use crate::{Member, Now};
use ashlar_controlplane_core::plan::adopt::CloneDoubt;
use ashlar_controlplane_core::plan::layers::LayerUpkeep;
use ashlar_controlplane_core::state::VolumeRecord;
use ashlar_controlplane_core::state::layers::LocalSnapshot;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use ashlar_types::layers::local_snapshot_id;
use std::time::Duration;

const PAGE_VOLUMES: usize = 64;
const FAULTS_MAX: usize = 8;
const REVERT_LATE_AFTER: Duration = Duration::from_secs(10);
const MERGE_LATE_AFTER: Duration = Duration::from_secs(6 * 3_600);

fn count(number: usize) -> u32 {
    number.try_into().unwrap_or(u32::MAX)
}

impl Member {
    fn upkeep(&self, volume: VolumeId) -> Option<&LayerUpkeep> {
        self.lead.as_ref()?.layers.upkeep(volume)
    }

    pub(super) fn shown_local(&self, volume: &VolumeRecord, one: &LocalSnapshot) -> v1::Snapshot {
        let (id, state) = (volume.id, &self.state);
        let lost = self.upkeep(id).and_then(|known| known.damaged.get(&one.number));
        v1::Snapshot {
            id: local_snapshot_id(id, one.number),
            name: one.name.clone(),
            volume_id: id.to_string(),
            volume_name: state.recycled(id).map_or(&volume.name, |kept| &kept.name).clone(),
            taken_unix_millis: one.number,
            size_bytes: one.size_bytes,
            grade: if one.is_at_risk {
                v1::SnapshotGrade::Unproven
            } else {
                v1::SnapshotGrade::Consistent
            }
            .into(),
            damage: lost
                .map(|chunk| format!("chunk {} has lost the snapshot in a salvage", chunk.0))
                .unwrap_or_default(),
            copies: state.copies_target(id).unwrap_or(volume.copies_wanted.into()),
            encryption_key: state.volume_key(id).into(),
            master_key: state.master_key(id).into(),
            chunk_bytes: volume.geometry.chunk_bytes(),
            limits: state.own_limits(id).and_then(volume_limits::shown),
            error_after_millis: state.error_after_millis(id),
            drive_class: state.class_of(id).into(),
            local: true,
            undo: one.is_undo,
            schedule: one.schedule.clone(),
            ..Default::default()
        }
    }

    pub(crate) fn list_local_snapshots(
        &mut self,
        _now: Now,
        request: &v1::ListLocalSnapshotsRequest,
    ) -> Result<CallStep, ApiError> {
        let (state, mut reply) = (&self.state, v1::ListLocalSnapshotsResponse::default());
        let snapshots =
            |volume: &VolumeRecord| state.layers(volume.id).map_or(&[][..], |it| &it.snapshots);
        let volumes: Vec<_> = if request.volume.is_empty() {
            let after = Some(&request.page_token)
                .filter(|token| !token.is_empty())
                .map(|token| token.parse())
                .transpose();
            let after = after
                .map_err(|_| api_error::invalid("page_token", "not from an earlier answer"))?;
            let listed = state.volumes_after(after).filter(|it| state.recycled(it.id).is_none());
            listed.filter(|it| !snapshots(it).is_empty()).take(PAGE_VOLUMES).collect()
        } else {
            let volume = self
                .find_recycled(&request.volume)
                .map(|(it, _)| it)
                .or_else(|_| self.find(&request.volume))?;
            if state.check_not_reverting(volume.id).is_err() {
                let open = self.lead.as_ref().and_then(|lead| lead.layers.open_chunks(volume.id));
                reply.chunks_to_revert = count(open.unwrap_or(0).max(1));
            }
            reply.merging =
                self.upkeep(volume.id).is_some_and(|known| known.unfinished_since.is_some());
            vec![volume]
        };
        reply.next_page_token =
            volumes.get(PAGE_VOLUMES - 1).map(|last| last.id.to_string()).unwrap_or_default();
        let clones = state.clones();
        for (volume, one) in
            volumes.into_iter().flat_map(|it| snapshots(it).iter().map(move |one| (it, one)))
        {
            let users = clones
                .get(&volume.id)
                .into_iter()
                .flatten()
                .filter(|(_, base)| base.number == one.number);
            let used_by: Vec<_> = users.map(|(clone, _)| clone.to_string()).collect();
            let frees_bytes =
                if used_by.is_empty() { self.freed_by(volume.id, one) } else { Some(0) };
            reply.snapshots.push(v1::Snapshot {
                used_by,
                frees_bytes,
                ..self.shown_local(volume, one)
            });
        }
        Ok(CallStep::Done(Reply::ListLocalSnapshots(reply)))
    }

    fn is_layer_lost(&self, volume: VolumeId, number: u64) -> bool {
        self.upkeep(volume).is_some_and(|it| it.damaged.contains_key(&number))
    }

    /// Why a linked clone cannot read what it shares.
    pub(crate) fn broken_link(&self, clone: VolumeId) -> Option<&'static str> {
        let base = self.state.base_of(clone)?;
        match base.parent().and_then(|it| self.state.volume(it)) {
            None => Some("is linked to a volume that the zone does not know"),
            Some(parent) => self
                .is_layer_lost(parent.id, base.number)
                .then_some("is linked to a snapshot that was lost in a salvage or rescue"),
        }
    }

    pub(crate) fn with_layers(&self, now: Now, mut health: v1::ZoneHealth) -> v1::ZoneHealth {
        let doubt = self.clone_doubt(now);
        if let CloneDoubt::Silent(node) = doubt
            && self
                .state
                .layered_volumes()
                .any(|(id, it)| it.last > 0 && doubt.covers(&self.state, id))
        {
            health.layer_faults.push(format!(
                "since the rescue, deleted local snapshots and their volumes keep their space: {}",
                super::end_of_silence(node)
            ));
        }
        if let CloneDoubt::Unlinked(clone) = doubt {
            health.layer_faults.push(super::end_of_unlinked(clone));
        }
        for (id, layers) in self.state.layered_volumes() {
            health.local_snapshots += count(layers.snapshots.len());
            health.linked_clones += u32::from(layers.base.is_some());
            let mut note = |what: &str| {
                let name =
                    self.state.volume(id).map(|it| it.name.clone()).filter(|name| !name.is_empty());
                let has_room = health.layer_faults.len() < FAULTS_MAX;
                health
                    .layer_faults
                    .extend(has_room.then(|| format!("{} {what}", name.unwrap_or(id.to_string()))));
            };
            if layers.snapshots.iter().any(|one| self.is_layer_lost(id, one.number)) {
                note("has local snapshots that were lost in a salvage or rescue");
            }
            self.broken_link(id).into_iter().for_each(&mut note);
            match self
                .upkeep(id)
                .and_then(|it| it.unfinished_since)
                .map(|since| now.time.since(since))
            {
                Some(age) if layers.reverting_to.is_some() && age >= REVERT_LATE_AFTER => {
                    note("has chunks that have not followed its revert")
                }
                Some(age) if age >= MERGE_LATE_AFTER => {
                    note("has not freed its deleted local snapshots for hours")
                }
                _ => {}
            }
        }
        health
    }
}
