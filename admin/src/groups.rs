//! Groups: volumes that have one health, and are snapshotted and restored together.

mod snapshots;

use crate::connect::{client_token, ensure_token};
use crate::{Admin, ErrorReason, Failure, FailureKind, RestoredVolume, failure, v1};
use ashlar_client::snapshot_name::{SnapshotUse, present_volume_name};

/// Options of [`Admin::restore_group`].
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct GroupRestoreOptions {
    /// The zone that has the group, and gets the new one; required if the region has several.
    pub zone: String,
    /// Appended to the names of the group and of its volumes.
    pub suffix: String,
    /// Return only when the volumes hold all their data.
    pub wait: bool,
}

impl Admin {
    /// Creates or replaces a group, or without volumes deletes it.
    ///
    /// # Errors
    /// If a volume belongs to another group or project.
    pub async fn set_group(&self, mut request: v1::SetGroupRequest) -> Result<(), Failure> {
        ensure_token(&mut request.client_token);
        if request.volumes.is_empty() {
            request.zone = self.cell_of_group(&request.zone, &request.name).await?;
        }
        self.control.request(&format!("change group {}", request.name), &request).await.map(drop)
    }

    /// The groups of a zone, without their health.
    ///
    /// # Errors
    /// If there is no such zone.
    pub async fn groups(&self, zone: &str) -> Result<Vec<v1::VolumeGroup>, Failure> {
        let mut all = Vec::new();
        for cell in self.cells(Some(zone)).await? {
            all.extend(self.list_groups(&cell, "").await?);
        }
        Ok(all)
    }

    async fn find_group(&self, zone: &str, name: &str) -> Result<Option<v1::VolumeGroup>, Failure> {
        Ok(self
            .list_groups(&self.cell_of_group(zone, name).await?, name)
            .await?
            .pop_if(|group| group.name == name))
    }

    async fn list_groups(&self, zone: &str, name: &str) -> Result<Vec<v1::VolumeGroup>, Failure> {
        let request = v1::ListGroupsRequest { zone: zone.into(), name: name.into() };
        Ok(self.control.request("list the groups", &request).await?.groups)
    }

    /// A group with its health.
    ///
    /// # Errors
    /// If there is no such group.
    pub async fn group(&self, zone: &str, name: &str) -> Result<v1::VolumeGroup, Failure> {
        self.find_group(zone, name).await?.ok_or_else(|| {
            Failure::new(FailureKind::NotFound, format!("find group {name}"))
                .because("the zone has no such group")
                .with_reason(ErrorReason::GroupNotFound.text())
                .try_next("ashlar group list")
        })
    }

    /// Takes a snapshot of each volume of a group, at one moment. Their `name` may be empty.
    ///
    /// # Errors
    /// As [`Admin::group`] and [`Admin::snapshot`].
    pub async fn snapshot_group(
        &self,
        zone: &str,
        group: &str,
        name: &str,
    ) -> Result<Vec<v1::Snapshot>, Failure> {
        let volumes =
            self.group(zone, group).await?.volumes.into_iter().map(|one| one.id).collect();
        self.snapshot(v1::CreateSnapshotRequest {
            volumes,
            name: name.into(),
            recut: true,
            ..Default::default()
        })
        .await
    }

    /// Restores snapshots that were taken together, as new volumes in a new group. Returns its name, and the volumes.
    ///
    /// `from` is `GROUP@LABEL`. If the group is gone or has changed, name the snapshot of any one of its volumes.
    ///
    /// # Errors
    /// If one of them cannot be restored. The volumes that were made for the others are then deleted.
    pub async fn restore_group(
        &self,
        from: &str,
        options: GroupRestoreOptions,
    ) -> Result<(String, Vec<RestoredVolume>), Failure> {
        let (what, GroupRestoreOptions { zone, suffix, wait }) =
            (&format!("restore {from}"), options);
        let group = match from.split_once('@') {
            Some((name, _)) => self.find_group(&zone, name).await?,
            None => None,
        };
        let group = group.as_ref();
        let mut first = self.resolve_group_snapshot(what, from, group).await?;
        self.note_rename(&mut first).await;
        let name =
            format!("{}{suffix}", group.map_or(present_volume_name(&first), |group| &group.name));
        if name.is_empty() || self.find_group(&zone, &name).await?.is_some() {
            return Err(Failure::new(FailureKind::Conflict, what)
                .because(format!("the name {name:?} is not free for the new group"))
                .try_next("give another --suffix"));
        }
        let mut requests = Vec::new();
        for snapshot in if first.group.is_empty() { vec![first.id] } else { first.group } {
            let mut found = self.resolve_snapshot(what, &snapshot, SnapshotUse::Read).await?;
            self.note_rename(&mut found).await;
            let old = present_volume_name(&found).to_owned();
            let (name, zone) = (if old.is_empty() { old } else { old + &suffix }, zone.clone());
            let request =
                v1::RestoreSnapshotRequest { snapshot, zone, name, wait, ..Default::default() };
            self.restore(v1::RestoreSnapshotRequest { dry_run: true, ..request.clone() }).await?;
            requests.push((request, found.volume_renamed_to));
        }
        let mut restored = Vec::new();
        for (request, renamed_to) in requests {
            match self.restore(request).await {
                Ok(mut volume) => {
                    volume.snapshot.volume_renamed_to = renamed_to;
                    restored.push(volume);
                }
                Err(failure) => return Err(self.discard(restored, failure).await),
            }
        }
        let (volumes, share_nodes) = (
            restored.iter().map(|one| one.id.clone()).collect(),
            group.is_some_and(|it| it.share_nodes),
        );
        let set = self.set_group(v1::SetGroupRequest {
            zone,
            name: name.clone(),
            volumes,
            share_nodes,
            ..Default::default()
        });
        set.await.map_err(|failure| {
            failure.try_next("the volumes are restored; `ashlar group set` makes them a group")
        })?;
        Ok((name, restored))
    }

    /// One backup of the set that `from` means. A time or `latest` passes over those that lack a volume.
    async fn last_common(
        &self,
        what: &str,
        from: &str,
        group: Option<&v1::VolumeGroup>,
    ) -> Result<v1::Snapshot, Failure> {
        let (volumes, label) = (
            group.map_or(&[][..], |group| &group.volumes),
            from.split_once('@').map_or("", |it| it.1),
        );
        let found = self
            .find(what, &volumes.first().map_or(from.into(), |one| format!("{}@{label}", one.id)))
            .await?;
        let is_whole = |one: &v1::Snapshot| {
            let has = |volume: &v1::GroupVolume| {
                volume.id == one.volume_id
                    || one.group.iter().any(|id| id.contains(volume.id.trim_start_matches("vol")))
            };
            volumes.iter().all(has) && (group.is_some() || !one.group.is_empty())
        };
        let request =
            v1::ListSnapshotsRequest { volume: found.volume_id.clone(), ..Default::default() };
        let mut earlier = self.control.request(what, &request).await?.snapshots;
        let is_time = label == "latest" || label.contains(':');
        earlier.truncate(earlier.iter().position(|one| is_time && one.id == found.id).unwrap_or(0));
        let warnings = found.warnings.clone();
        earlier.push(found);
        while let Some(last) = earlier.pop() {
            if is_whole(&last) && (!is_time || self.are_good(what, &last).await?) {
                if let Some(larger) = earlier.iter().rfind(|one| one.group.len() > last.group.len())
                {
                    failure::warn(&format!(
                        "the group had more volumes before; `ashlar group restore {}` restores those",
                        larger.id
                    ));
                }
                return Ok(v1::Snapshot { warnings, ..last });
            }
        }
        Err(Failure::new(FailureKind::NotFound, what)
.because("no such snapshot has all volumes of the group")
.try_next("if the group had other volumes then, give the id of a snapshot from `ashlar snapshot list`"))
    }

    /// Whether a snapshot and those of its group can be restored.
    async fn are_good(&self, what: &str, snapshot: &v1::Snapshot) -> Result<bool, Failure> {
        for id in snapshot.group.iter().chain(snapshot.group.is_empty().then_some(&snapshot.id)) {
            match self.find(what, id).await {
                Ok(one)
                    if one.grade() == v1::SnapshotGrade::Consistent
                        && one.damage.is_empty()
                        && one.purge_unix_millis == 0 => {}
                Err(failure) if failure.kind() != FailureKind::NotFound => return Err(failure),
                _ => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Deletes the part of a group that was restored, unless somebody has attached it.
    async fn discard(&self, restored: Vec<RestoredVolume>, cause: Failure) -> Failure {
        for RestoredVolume { id, .. } in restored {
            let what = format!("delete {id}, which is only a part of the group");
            let request = v1::DeleteVolumeRequest {
                volume: id,
                client_token: client_token(),
                ..Default::default()
            };
            if let Err(left) = self.control.request(&what, &request).await {
                failure::warn(&left.to_string());
            }
        }
        cause
    }
}
