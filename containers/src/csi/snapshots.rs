//! The controller's calls for snapshots. Their id is `VOLUME@NAME`, because ours is known only after the upload.

use std::time::{Duration, Instant, SystemTime};

use ashlar_admin::connect::{client_token, from_status, runtime};
use ashlar_admin::wait::zone_of;
use ashlar_proto::rpc::Rpc;
use ashlar_proto::v1;
use prost::Message;
use tonic::{Status, Streaming};

use super::controller::{as_bad_token, page_size};
use super::wire::{self, Empty};
use super::{CsiDriver, own_name, required};
use crate::parameters::is_of_kubernetes;
use crate::volumes::{size_of, status, unless_missing};

/// Saves a small snapshot a second call. Its caller may keep an application frozen meanwhile.
const UPLOAD_WAIT: Duration = Duration::from_secs(2);

fn shown(snapshot: &v1::Snapshot) -> wire::Snapshot {
    let v1::Snapshot { id, name, volume_id, .. } = snapshot;
    let taken = SystemTime::UNIX_EPOCH + Duration::from_millis(snapshot.taken_unix_millis);
    wire::Snapshot {
        size_bytes: snapshot.size_bytes,
        snapshot_id: if name.is_empty() { id.clone() } else { format!("{volume_id}@{name}") },
        source_volume_id: volume_id.clone(),
        creation_time: Some(taken.into()),
        ready_to_use: true,
    }
}

impl CsiDriver {
    pub(super) fn create_snapshot(
        &self,
        request: wire::CreateSnapshotRequest,
    ) -> Result<wire::SnapshotEntry, Status> {
        let name = own_name("csi-", required("the name", &request.name)?);
        let source = required("the source", &request.source_volume_id)?;
        if let Some(key) = request.parameters.keys().find(|key| !is_of_kubernetes(key)) {
            return Err(Status::invalid_argument(format!("parameter {key}: snapshots have none")));
        }
        let _turn = self.volumes.turn(&format!("snapshot {name}"))?;
        // The source may be deleted by now.
        if let Some(found) = self.find_snapshot(&format!("{source}@{name}"))? {
            return Ok(wire::SnapshotEntry { snapshot: Some(shown(&found)) });
        }
        let volume = self.volumes.get(source)?;
        // Our names are unique only within a volume. Kubernetes uses a UUID, which saves the search.
        let is_unique = request.name.trim_start_matches("snapshot-").parse::<uuid::Uuid>().is_ok();
        let mut page = (!is_unique).then(String::new);
        while let Some(token) = page {
            let list = self.snapshot_page("", token)?;
            if list.snapshots.iter().any(|one| one.name == name && one.volume_id != volume.id) {
                return Err(Status::already_exists(format!("{name} is of another volume")));
            }
            page = Some(list.next_page_token).filter(|token| !token.is_empty());
        }
        Ok(wire::SnapshotEntry { snapshot: Some(self.take_snapshot(&volume, &name)?) })
    }

    /// Returns once the snapshot's moment has passed.
    pub(super) fn take_snapshot(
        &self,
        volume: &v1::Volume,
        name: &str,
    ) -> Result<wire::Snapshot, Status> {
        // In this order: an upload that ends in between is then found as a snapshot.
        let begun = self.begun_snapshot(volume, name)?;
        let snapshot_id = format!("{}@{name}", volume.id);
        if let Some(found) = self.find_snapshot(&snapshot_id)? {
            return Ok(shown(&found));
        }
        let request = begun.unwrap_or_else(|| v1::CreateSnapshotRequest {
            volumes: vec![volume.id.clone()],
            name: name.to_owned(),
            client_token: client_token(),
            ..Default::default()
        });
        match (self.follow("take the snapshot", &request)?, self.find_snapshot(&snapshot_id)?) {
            (_, Some(found)) => Ok(shown(&found)),
            (phase, None) if phase == "upload" => Ok(wire::Snapshot {
                size_bytes: size_of(volume),
                snapshot_id,
                source_volume_id: volume.id.clone(),
                creation_time: Some(SystemTime::now().into()),
                ready_to_use: false,
            }),
            (phase, None) => Err(Status::aborted(format!("the snapshot is not cut yet: {phase}"))),
        }
    }

    /// The request of an earlier call whose operation still runs. Its token leads to that operation.
    fn begun_snapshot(
        &self,
        volume: &v1::Volume,
        name: &str,
    ) -> Result<Option<v1::CreateSnapshotRequest>, Status> {
        let what = "look for a running snapshot";
        let running = v1::ListOperationsRequest {
            zone: zone_of(&volume.id),
            kind: "snapshot-create".to_owned(),
            subject: if volume.name.is_empty() { &volume.id } else { &volume.name }.clone(),
            states: vec![v1::OperationState::Pending.into(), v1::OperationState::Running.into()],
        };
        for v1::Operation { id, .. } in self.volumes.ask(what, &running)?.operations {
            let found = self.volumes.ask(what, &v1::GetOperationRequest { operation: id })?;
            let parameters = found.operation.unwrap_or_default().parameters;
            let request = v1::CreateSnapshotRequest::decode(parameters.as_slice()).ok();
            if let Some(request) = request.filter(|request| request.name == name) {
                return Ok(Some(request));
            }
        }
        Ok(None)
    }

    /// Starts long work and follows it for a while. Returns its last phase.
    pub(super) fn follow<R>(&self, what: &str, request: &R) -> Result<String, Status>
    where
        R: Rpc<Reply = Streaming<v1::SnapshotProgress>>,
    {
        let control = &self.volumes.control;
        runtime().map_err(status)?.block_on(async {
            let mut stream = control.call(what, control.within(), request).await.map_err(status)?;
            let (mut until, mut phase) = (Instant::now() + control.within(), String::new());
            while let Ok(next) = tokio::time::timeout_at(until.into(), stream.message()).await {
                let Some(now) = next.map_err(|error| status(from_status(what, &error)))? else {
                    break;
                };
                phase = now.phase;
                if phase == "upload" {
                    until = until.min(Instant::now() + UPLOAD_WAIT);
                }
            }
            Ok(phase)
        })
    }

    pub(super) fn find_snapshot(&self, id: &str) -> Result<Option<v1::Snapshot>, Status> {
        let request = v1::GetSnapshotRequest { snapshot: id.to_owned() };
        let found = unless_missing(self.volumes.ask("find the snapshot", &request))?;
        Ok(found.and_then(|found| found.snapshot).filter(|one| one.purge_unix_millis == 0))
    }

    pub(super) fn delete_snapshot(&self, request: wire::Id) -> Result<Empty, Status> {
        let id = required("the snapshot", &request.id)?;
        if let Some((volume, name)) = id.split_once('@')
            && let Ok(Some(volume)) = self.volumes.find(volume)
            && self.begun_snapshot(&volume, name)?.is_some()
        {
            return Err(Status::aborted("the snapshot is still being uploaded"));
        }
        if let Some(found) = self.find_snapshot(id)? {
            let request = v1::DeleteSnapshotRequest { snapshot: found.id, ..Default::default() };
            unless_missing(self.volumes.ask("delete the snapshot", &request))?;
        }
        Ok(Empty {})
    }

    fn snapshot_page(
        &self,
        volume: &str,
        page_token: String,
    ) -> Result<v1::ListSnapshotsResponse, Status> {
        let request =
            v1::ListSnapshotsRequest { volume: volume.into(), deleted: false, page_token };
        self.volumes.ask("list the snapshots", &request)
    }

    /// A token is the number of entries to skip in one of our pages, and that page's token.
    pub(super) fn list_snapshots(
        &self,
        request: wire::ListRequest,
    ) -> Result<wire::SnapshotList, Status> {
        let (size, volume) = (page_size(&request, 1_000)? as usize, &request.source_volume_id);
        let entry = |one: &v1::Snapshot| wire::SnapshotEntry { snapshot: Some(shown(one)) };
        let mut list = wire::SnapshotList::default();
        if !request.snapshot_id.is_empty() {
            let found = self.find_snapshot(&request.snapshot_id)?;
            let found = found.filter(|one| volume.is_empty() || one.volume_id == *volume);
            list.entries.extend(found.as_ref().map(entry));
            return Ok(list);
        }
        let (mut skip, mut token) = match request.starting_token.as_str() {
            "" => (0, String::new()),
            given => given
                .split_once(':')
                .and_then(|(skip, token)| Some((skip.parse().ok()?, token.to_owned())))
                .ok_or_else(|| Status::aborted("the token is not valid"))?,
        };
        loop {
            let page = self.snapshot_page(volume, token.clone());
            let page = if token.is_empty() { unless_missing(page) } else { page.map(Some) };
            let page = page.map_err(as_bad_token)?.unwrap_or_default();
            for (place, one) in page.snapshots.iter().enumerate().skip(skip) {
                if list.entries.len() == size {
                    return Ok(wire::SnapshotList {
                        next_token: format!("{place}:{token}"),
                        ..list
                    });
                }
                list.entries.push(entry(one));
            }
            (skip, token) = (0, page.next_page_token);
            if token.is_empty() {
                return Ok(list);
            }
        }
    }
}
