//! The controller's calls for snapshots. Their id is `VOLUME@NAME`, because ours is known only after the upload.

use super::layers::{LOCAL_MARK, is_local, is_relative};
use std::time::{Duration, Instant, SystemTime};

use ashlar_admin::connect::{client_token, from_status, runtime, unix_millis};
use ashlar_admin::wait::zone_of;
use ashlar_proto::rpc::Rpc;
use ashlar_proto::v1;
use prost::Message;
use tonic::{Status, Streaming};

use super::controller::{as_bad_token, page_size};
use super::groups::GROUP_PREFIX;
use super::wire::{self, Empty};
use super::{CsiDriver, is_unique, missing, own_name, required};
use crate::parameters::is_of_kubernetes;
use crate::volumes::{size_of, status, unless_missing};

/// Saves a small snapshot a second call. Its caller may keep an application frozen meanwhile.
const UPLOAD_WAIT: Duration = Duration::from_secs(2);

pub(super) fn shown(snapshot: &v1::Snapshot) -> wire::Snapshot {
    let v1::Snapshot { id, name, volume_id, .. } = snapshot;
    let taken = SystemTime::UNIX_EPOCH + Duration::from_millis(snapshot.taken_unix_millis);
    wire::Snapshot {
        size_bytes: snapshot.size_bytes,
        snapshot_id: if name.is_empty() || snapshot.local != is_local(name) {
            id.clone()
        } else {
            format!("{volume_id}@{name}")
        },
        source_volume_id: volume_id.clone(),
        creation_time: Some(taken.into()),
        ready_to_use: true,
        group_id: if name.starts_with(GROUP_PREFIX) { name.clone() } else { String::new() },
    }
}

fn of_others(name: &str) -> Status {
    Status::already_exists(format!("{name} is of other volumes"))
}

impl CsiDriver {
    pub(super) fn create_snapshot(
        &self,
        request: wire::CreateSnapshotRequest,
    ) -> Result<wire::SnapshotEntry, Status> {
        let sources = [required("the source", &request.source_volume_id)?.to_owned()];
        let mut taken =
            self.create_snapshots(("csi-", &request.name), &sources, &request.parameters)?;
        Ok(wire::SnapshotEntry { snapshot: taken.pop() })
    }

    /// One of each source, at one moment.
    pub(super) fn create_snapshots(
        &self,
        (prefix, given): (&str, &str),
        sources: &[String],
        parameters: &wire::StringMap,
    ) -> Result<Vec<wire::Snapshot>, Status> {
        let mut mark = "";
        for (key, value) in parameters.iter().filter(|(key, _)| !is_of_kubernetes(key)) {
            match (key.as_str(), value.parse()) {
                ("local", Ok(is_local)) => mark = if is_local { LOCAL_MARK } else { "" },
                _ => {
                    return Err(Status::invalid_argument(format!(
                        "parameter {key}: snapshots have only local, true or false"
                    )));
                }
            }
        }
        let name = own_name(&format!("{prefix}{mark}"), required("the name", given)?);
        if mark.is_empty() && is_local(&name) {
            return Err(Status::invalid_argument("this name needs the parameter local"));
        }
        let _turn = self.volumes.turn(&format!("snapshot {name}"))?;
        // The sources may be deleted by now.
        if let Some(found) = self.finished(sources, &name)? {
            return Ok(found);
        }
        let volumes =
            sources.iter().map(|id| self.volumes.get(id)).collect::<Result<Vec<_>, _>>()?;
        // Our names are unique only within a volume.
        let is_foreign = |one: &v1::Snapshot| volumes.iter().all(|it| it.id != one.volume_id);
        if !is_unique(given) && self.snapshots_named(&name)?.iter().any(is_foreign) {
            return Err(of_others(&name));
        }
        if is_local(&name) {
            self.take_local(sources, &name)
        } else {
            self.take_snapshots(&volumes, &name)
        }
    }

    pub(super) fn snapshots_named(&self, name: &str) -> Result<Vec<v1::Snapshot>, Status> {
        if is_local(name) {
            return self.local_named(name);
        }
        let (mut found, mut page) = (Vec::new(), Some(String::new()));
        while let Some(token) = page {
            let list = self.snapshot_page("", token)?;
            found.extend(list.snapshots.into_iter().filter(|one| one.name == name && !one.foreign));
            page = Some(list.next_page_token).filter(|token| !token.is_empty());
        }
        Ok(found)
    }

    /// The snapshots of this name, once all sources have theirs.
    fn finished(
        &self,
        sources: &[String],
        name: &str,
    ) -> Result<Option<Vec<wire::Snapshot>>, Status> {
        let mut found = Vec::new();
        for source in sources {
            found.extend(self.find_snapshot(&format!("{source}@{name}"))?);
        }
        if found.iter().any(|one| !one.local && one.group.len().max(1) != sources.len()) {
            return Err(of_others(name));
        }
        Ok((found.len() == sources.len()).then(|| found.iter().map(shown).collect()))
    }

    /// Returns once their moment has passed.
    pub(super) fn take_snapshots(
        &self,
        volumes: &[v1::Volume],
        name: &str,
    ) -> Result<Vec<wire::Snapshot>, Status> {
        let ids: Vec<String> = volumes.iter().map(|volume| volume.id.clone()).collect();
        // In this order: an upload that ends in between is then found as a snapshot.
        let begun =
            self.begun_snapshot(volumes.first().ok_or_else(|| missing("the source"))?, name)?;
        if let Some(found) = self.finished(&ids, name)? {
            return Ok(found);
        }
        let request = begun.unwrap_or_else(|| v1::CreateSnapshotRequest {
            volumes: ids.clone(),
            name: name.to_owned(),
            client_token: client_token(),
            ..Default::default()
        });
        if request.volumes != ids {
            return Err(of_others(name));
        }
        let last = self.follow("take the snapshot", &request)?;
        let uploading = |volume: &v1::Volume| wire::Snapshot {
            ready_to_use: false,
            ..shown(&v1::Snapshot {
                name: name.to_owned(),
                volume_id: volume.id.clone(),
                size_bytes: size_of(volume),
                // Members of an earlier release do not tell.
                taken_unix_millis: Some(last.taken_unix_millis)
                    .filter(|at| *at > 0)
                    .unwrap_or_else(unix_millis),
                ..Default::default()
            })
        };
        match self.finished(&ids, name)? {
            Some(found) => Ok(found),
            None if last.phase == "upload" => Ok(volumes.iter().map(uploading).collect()),
            None => Err(Status::aborted(format!("the snapshot is not cut yet: {}", last.phase))),
        }
    }

    /// The request of an earlier call whose operation still runs. Its token leads to that operation.
    pub(super) fn begun_snapshot(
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

    /// Starts long work and follows it for a while. Returns its last message.
    pub(super) fn follow<R>(&self, what: &str, request: &R) -> Result<v1::SnapshotProgress, Status>
    where
        R: Rpc<Reply = Streaming<v1::SnapshotProgress>>,
    {
        let control = &self.volumes.control;
        runtime().map_err(status)?.block_on(async {
            let mut stream = control.call(what, control.within(), request).await.map_err(status)?;
            let (mut until, mut last) =
                (Instant::now() + control.within(), v1::SnapshotProgress::default());
            while let Ok(next) = tokio::time::timeout_at(until.into(), stream.message()).await {
                let Some(now) = next.map_err(|error| status(from_status(what, &error)))? else {
                    break;
                };
                last = now;
                if last.phase == "upload" {
                    until = until.min(Instant::now() + UPLOAD_WAIT);
                }
            }
            Ok(last)
        })
    }

    pub(super) fn find_snapshot(&self, id: &str) -> Result<Option<v1::Snapshot>, Status> {
        if is_local(id) {
            return self.find_local(id);
        }
        if is_relative(id) {
            return self.find_relative(id);
        }
        let request = v1::GetSnapshotRequest { snapshot: id.to_owned() };
        let found = unless_missing(self.volumes.ask("find the snapshot", &request))?;
        Ok(found.and_then(|found| found.snapshot).filter(|one| one.purge_unix_millis == 0))
    }

    pub(super) fn delete_snapshot(&self, request: wire::Id) -> Result<Empty, Status> {
        let id = required("the snapshot", &request.id)?;
        if id.split_once('@').is_some_and(|(_, name)| name.starts_with(GROUP_PREFIX)) {
            return Err(Status::invalid_argument(format!("{id} is deleted with its group")));
        }
        // A repeated call would delete the snapshot before.
        if is_relative(id) {
            return Err(Status::invalid_argument(format!("{id} is not the name of one snapshot")));
        }
        self.check_uploaded(id)?;
        self.find_snapshot(id)?.map_or(Ok(()), |found| self.remove_snapshot(found))?;
        Ok(Empty {})
    }

    pub(super) fn check_uploaded(&self, id: &str) -> Result<(), Status> {
        let Some((volume, name)) = id.split_once('@') else { return Ok(()) };
        match self.volumes.find(volume) {
            Ok(Some(volume)) if self.begun_snapshot(&volume, name)?.is_some() => {
                Err(Status::aborted("the snapshot is still being uploaded"))
            }
            // Without its zone, only a snapshot that is listed is known not to be under way.
            Err(silent) if self.find_snapshot(id)?.is_none() => Err(silent),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    pub(super) fn remove_snapshot(&self, found: v1::Snapshot) -> Result<(), Status> {
        if found.local {
            let admin = self.volumes.control.admin();
            return unless_missing(
                ashlar_admin::connect::block_on(admin.delete_local_snapshot(&found))
                    .map_err(status),
            )
            .map(drop);
        }
        let request = v1::DeleteSnapshotRequest { snapshot: found.id, ..Default::default() };
        unless_missing(self.volumes.ask("delete the snapshot", &request)).map(drop)
    }

    fn snapshot_page(
        &self,
        volume: &str,
        page_token: String,
    ) -> Result<v1::ListSnapshotsResponse, Status> {
        let request =
            v1::ListSnapshotsRequest { volume: volume.into(), deleted: false, page_token };
        let mut page = match self.volumes.control.ask("list the snapshots", &request) {
            Err(failure) if failure.is_without_repository() => Default::default(),
            page => page.map_err(status)?,
        };
        if page.next_page_token.is_empty() {
            page.snapshots.extend(self.list_local(volume)?);
        }
        Ok(page)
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
