//! `GetSnapshotAccess`: what a snapshot worker needs to reach the nodes. Nothing is committed.

use crate::calls::volumes::volume_limits;
use crate::errors::api_error;
use crate::nodes::sessions;
use crate::{CallStep, Member, Now, Reply};
use ashlar_controlplane_core::state::VolumeRecord;
use ashlar_controlplane_core::state::command::NodeRecord;
use ashlar_controlplane_core::state::projects::project_of;
use ashlar_proto::reason::ApiError;
use ashlar_proto::token::RelayKey;
use ashlar_proto::v1;
use ashlar_types::level::Feature;

/// Most volumes in a request or an answer.
const PAGE_SIZE: usize = 1_000;

impl Member {
    pub(crate) fn get_snapshot_access(
        &mut self,
        now: Now,
        request: &v1::GetSnapshotAccessRequest,
    ) -> Result<CallStep, ApiError> {
        let (volumes, next_page_token) = self.snapshot_volumes(request)?;
        for volume in volumes.iter().filter(|_| !request.volumes.is_empty()) {
            self.crashes.list.check_culprit(self.zone(), volume.id.to_string())?;
        }
        let signs = self.key.signs(&self.state).ok_or_else(api_error::just_elected)?;
        let level = self.state.level();
        let token =
            level.allows(Feature::Snapshots).then(|| signs.sign_snapshot(self.token_expiry(now)));
        let mut schedules = self.schedules_by_volume();
        let local = self.snapshot_use();
        let described = |volume: &VolumeRecord| {
            let mut own = schedules.remove(&volume.id).unwrap_or_default();
            let by_default = self
                .state
                .schedules()
                .filter(|one| volume.ready && one.is_default_for(&volume.name));
            own.extend(by_default.map(|one| one.name.clone()));
            let shown = self.snapshot_volume(volume, own);
            let of_project = project_of(&volume.name).and_then(|project| local.get(project));
            let counted = of_project.filter(|_| shown.snapshot_quota.is_some());
            v1::SnapshotVolume {
                project_local_snapshots: counted.map_or(0, |sum| sum.count),
                ..shown
            }
        };
        Ok(CallStep::Done(Reply::GetSnapshotAccess(v1::GetSnapshotAccessResponse {
            part_of: self.directory.part_of(self.zone()),
            zone: self.options.zone.to_string(),
            installation: self.installation().map(|id| id.to_string()).unwrap_or_default(),
            feature_level: level.0,
            nodes: sessions::peers(&self.state).iter().map(Into::into).collect(),
            token: token.unwrap_or_default(),
            volumes: volumes.into_iter().map(described).collect(),
            stores: self.state.nodes().map(|record| stores(record, self.relay_key())).collect(),
            next_page_token,
            revision: None,
        })))
    }

    /// The volumes of a page, and the token of the next.
    fn snapshot_volumes(
        &self,
        request: &v1::GetSnapshotAccessRequest,
    ) -> Result<(Vec<&VolumeRecord>, String), ApiError> {
        let is_wanted = |volume: &&VolumeRecord| {
            self.state.recycled(volume.id).is_none()
                && (!request.only_last_replica || self.state.is_on_last_replica(volume))
        };
        if request.volumes.len() > PAGE_SIZE {
            return Err(api_error::invalid("volumes", format!("at most {PAGE_SIZE}")));
        }
        if !request.volumes.is_empty() {
            let named: Result<Vec<_>, _> =
                request.volumes.iter().map(|name| self.find(name)).collect();
            let named = named?;
            named.iter().try_for_each(|volume| self.check_record(volume))?;
            return Ok((named.into_iter().filter(is_wanted).collect(), String::new()));
        }
        let after = Some(&request.page_token).filter(|token| !token.is_empty());
        let after = after.map(|token| token.parse()).transpose();
        let after =
            after.map_err(|_| api_error::invalid("page_token", "not from an earlier answer"))?;
        let mut rest = self.state.volumes_after(after).filter(is_wanted);
        let page: Vec<_> = rest.by_ref().take(PAGE_SIZE).collect();
        let token = rest.next().and(page.last()).map(|last| last.id.to_string());
        Ok((page, token.unwrap_or_default()))
    }

    fn snapshot_volume(&self, volume: &VolumeRecord, schedules: Vec<String>) -> v1::SnapshotVolume {
        let size_bytes = self.state.visible_geometry(volume).size_bytes();
        let restore = self.state.restoring(volume.id);
        v1::SnapshotVolume {
            id: volume.id.to_string(),
            name: volume.name.clone(),
            size_bytes,
            stored_bytes: restore.map_or(size_bytes, |_| volume.geometry.size_bytes()),
            chunk_bytes: volume.geometry.chunk_bytes(),
            chunks: volume.geometry.chunk_count(),
            copies: volume.copies_wanted.into(),
            copies_min: volume.copies_min.into(),
            restore_source: restore.map(|restore| restore.source.clone()).unwrap_or_default(),
            restore_preparing: restore.is_some_and(|restore| !restore.prepared),
            chunks_at_risk: self.state.at_risk(volume.id).map(|(chunk, _)| chunk.index.0).collect(),
            encryption_key: self.state.volume_key(volume.id).to_owned(),
            master_key: self.state.master_key(volume.id).to_owned(),
            snapshot_quota: project_of(&volume.name)
                .and_then(|name| self.state.project(name)?.quota.snapshots),
            linked_to: self.state.base_of(volume.id).map(|base| base.id()).unwrap_or_default(),
            revert_steps: self.state.layers(volume.id).map_or(0, |it| 2 * it.reverts)
                + u64::from(self.state.is_half_reverted(volume.id)),
            last_replica: self.state.is_on_last_replica(volume),
            limits: self.state.own_limits(volume.id).and_then(volume_limits::shown),
            error_after_millis: self.state.error_after_millis(volume.id),
            drive_class: self.state.class_of(volume.id).to_owned(),
            schedules,
            project_local_snapshots: 0,
        }
    }
}

fn stores(record: &NodeRecord, zone: Option<RelayKey>) -> v1::NodeStores {
    v1::NodeStores {
        node: record.node.0,
        cut_key: zone.map(|key| key.of_node(record.node).for_cuts().0.into()).unwrap_or_default(),
        stores: record.stores.iter().map(ToString::to_string).collect(),
    }
}
