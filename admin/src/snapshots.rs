//! Takes and restores snapshots, and clones volumes. The members' workers do the work; this follows it.

use std::time::Duration;

use ashlar_proto::client::is_broken;
use ashlar_proto::reason::ApiError;
use ashlar_proto::rpc::Rpc;
use ashlar_types::VolumeId;
use futures::{Stream, TryStreamExt};
use tonic::{Status, Streaming};

use crate::connect::{ZoneClient, client_token, ensure_token, from_status};
use crate::wait::zone_of;
use crate::{Admin, ErrorReason, Failure, FailureKind, failure, v1};

/// Streams that may break, as when a member restarts, before a command gives up. The work goes on.
const BREAKS_MAX: usize = 5;
/// A snapshot is needed most when its zone is down, so no zone is waited for longer.
const LOOKUP_WITHIN: Duration = Duration::from_secs(2);

/// Shows the progress of one operation, and is dropped at its end.
pub type ProgressSink = Box<dyn FnMut(&v1::SnapshotProgress) + Send>;

/// A volume that was made from a snapshot.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct RestoredVolume {
    /// Its id.
    pub id: String,
    /// The id of the operation that fills it; empty if it was made from a local snapshot.
    pub operation: String,
    /// Its source.
    pub snapshot: v1::Snapshot,
}

/// Options of [`Admin::clone_volume`].
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct CloneOptions {
    /// Zone of the new volume; by default that of the source.
    pub zone: Option<String>,
    /// Its class of drives, or `any`; by default that of the source.
    pub class: Option<String>,
    /// Return only when the clone holds all its data.
    pub wait: bool,
}

impl Admin {
    /// Creates or replaces a snapshot schedule.
    ///
    /// # Errors
    /// If it is not valid, or the zone's release would ignore a part of it.
    pub async fn set_schedule(
        &self,
        mut request: v1::SetSnapshotScheduleRequest,
    ) -> Result<v1::SetSnapshotScheduleResponse, Failure> {
        ensure_token(&mut request.client_token);
        let wanted = request.schedule.clone().unwrap_or_default();
        let what = format!("set schedule {}", wanted.name);
        let (cells, holders) = (
            self.cells_of_schedule(&request.zone, &wanted).await?,
            self.holders_of_schedule(&request.zone, &wanted.name).await?,
        );
        request.zone = cells.first().cloned().unwrap_or_default();
        // Such a zone would delete what `thin` is to keep.
        if !wanted.thin.is_empty() || !wanted.copy_to.is_empty() {
            let trial = v1::SetSnapshotScheduleRequest { dry_run: true, ..request.clone() };
            let read = self.control.request(&what, &trial).await?.schedule.unwrap_or_default();
            if read.thin.is_empty() && read.copy_to.is_empty() {
                return Err(Failure::new(FailureKind::Conflict, what)
                    .because("the zone's release neither thins nor copies")
                    .try_next("upgrade it"));
            }
        }
        self.check_knows_schedule(&what, &request).await?;
        let set = |zone, is_trial| v1::SetSnapshotScheduleRequest {
            zone,
            dry_run: is_trial || request.dry_run,
            ..request.clone()
        };
        let answer = self.change_each(&what, &cells, set).await?;
        // It replaces the one of that name, in whichever cell.
        for zone in holders.into_iter().filter(|cell| {
            cells.len() == 1 && answer.revision.as_ref().is_some_and(|at| at.zone != *cell)
        }) {
            let delete = v1::DeleteSnapshotScheduleRequest {
                zone,
                name: wanted.name.clone(),
                client_token: request.client_token.clone(),
                dry_run: request.dry_run,
            };
            self.control.request(&what, &delete).await?;
        }
        Ok(answer)
    }

    /// Takes a snapshot of each of the volumes at one moment, and waits until they are uploaded.
    ///
    /// # Errors
    /// If a volume cannot be read, or the repository cannot be written.
    pub async fn snapshot(
        &self,
        mut request: v1::CreateSnapshotRequest,
    ) -> Result<Vec<v1::Snapshot>, Failure> {
        ensure_token(&mut request.client_token);
        let what = format!("take a snapshot of {}", request.volumes.join(" "));
        Ok(self.follow(&what, request).await?.snapshots)
    }

    /// Copies a volume, which may be in use: a snapshot, a restore, and the snapshot's purge. It continues if the
    /// future is dropped.
    ///
    /// # Errors
    /// As [`Admin::snapshot`] and [`Admin::restore`].
    pub async fn clone_volume(
        &self,
        source: &str,
        name: &str,
        options: CloneOptions,
    ) -> Result<RestoredVolume, Failure> {
        let what = &format!("clone {source}");
        let request = v1::CloneVolumeRequest {
            volume: in_zone(source.to_owned(), self.control.default_zone()),
            zone: options.zone.unwrap_or_default(),
            name: name.to_owned(),
            wait: options.wait,
            drive_class: options.class.unwrap_or_default(),
            client_token: client_token(),
            dry_run: false,
        };
        let lookup = v1::GetVolumeRequest { volume: request.volume.clone(), ..Default::default() };
        // The clone itself says what is wrong with its source.
        if let Ok(found) = self.control.call(what, self.control.within() / 2, &lookup).await {
            let source = found.volume.unwrap_or_default();
            self.warn_if_locked(&source.encryption_key, &source.master_key).await;
        }
        let mut done = match self.follow(what, request.clone()).await {
            Err(failure) if failure.is_unknown_call && request.drive_class.is_empty() => {
                return self.clone_by_steps(request).await;
            }
            done => done?,
        };
        let snapshot = done.snapshots.pop().unwrap_or_default();
        Ok(RestoredVolume { id: done.volume_id, operation: done.operation, snapshot })
    }

    /// For members of release 91f60c66. It always waits for the data, so that the purge needs no pin.
    async fn clone_by_steps(
        &self,
        clone: v1::CloneVolumeRequest,
    ) -> Result<RestoredVolume, Failure> {
        let volumes = vec![clone.volume];
        let take = v1::CreateSnapshotRequest { volumes, recut: true, ..Default::default() };
        let taken = self.snapshot(take).await?.pop().unwrap_or_default();
        let restore = v1::RestoreSnapshotRequest {
            snapshot: taken.id.clone(),
            zone: if clone.zone.is_empty() { zone_of(&taken.volume_id) } else { clone.zone },
            name: clone.name,
            wait: true,
            ..Default::default()
        };
        let (restored, what) = (self.restore(restore).await, format!("purge {}", taken.id));
        let purge = v1::DeleteSnapshotRequest { snapshot: taken.id, purge: true, force: false };
        if let Err(failure) = self.control.request(&what, &purge).await {
            failure::warn(&failure.to_string());
        }
        restored
    }

    /// A restore needs no key, so its lack would otherwise show only at the attach.
    pub(crate) async fn warn_if_locked(&self, wrapped: &str, needed: &str) {
        if let Err(error) = self.keys.clone().unlock(wrapped, needed).await {
            failure::warn(&format!("this host will not be able to open the new volume: {error}"));
        }
    }

    /// A snapshot in the repository, without a look at local ones.
    pub(crate) async fn find(&self, what: &str, snapshot: &str) -> Result<v1::Snapshot, Failure> {
        let zone = &self.control;
        let request = v1::GetSnapshotRequest { snapshot: qualified(zone, snapshot).await };
        Ok(zone.call(what, zone.within(), &request).await?.snapshot.unwrap_or_default())
    }

    pub(crate) async fn follow(
        &self,
        what: &str,
        request: impl Rpc<Reply = Streaming<v1::SnapshotProgress>>,
    ) -> Result<v1::SnapshotProgress, Failure> {
        let start = || self.control.call(what, self.control.within(), &request);
        follow(what, start, (self.progress)(), |_| false).await
    }
}

/// Returns the last message of long work, or the first that `is_enough` accepts.
///
/// # Errors
/// If the work fails, or its streams keep breaking.
pub async fn follow<F, S>(
    what: &str,
    start: impl Fn() -> F,
    mut show: ProgressSink,
    is_enough: impl Fn(&v1::SnapshotProgress) -> bool,
) -> Result<v1::SnapshotProgress, Failure>
where
    F: Future<Output = Result<S, Failure>>,
    S: Stream<Item = Result<v1::SnapshotProgress, Status>> + Unpin,
{
    for _ in 0..BREAKS_MAX {
        let mut stream = start().await?;
        loop {
            match stream.try_next().await {
                Ok(Some(now)) if now.phase == "done" || is_enough(&now) => return Ok(now),
                Ok(Some(now)) => show(&now),
                Err(status) if !has_broken(&status) => return Err(from_status(what, &status)),
                // The same token finds the same operation, through any member.
                Ok(None) | Err(_) => break,
            }
        }
    }
    Err(Failure::new(FailureKind::Unavailable, what)
        .because("members keep ending the call")
        .try_next("ashlar operation list"))
}

fn has_broken(status: &Status) -> bool {
    let reason = ApiError::from_status(status).map(|error| error.exact_reason());
    is_broken(status) || reason.is_none_or(|reason| reason == Some(ErrorReason::ShuttingDown))
}

/// Puts the default zone before the name of a volume that several zones have. Other names stay valid in any zone.
pub async fn qualified(client: &ZoneClient, snapshot: &str) -> String {
    if let Some((zone, (volume, _))) = client.default_zone().zip(snapshot.split_once('@'))
        && let request = (v1::GetVolumeRequest { volume: volume.into(), ..Default::default() })
        && let Err(failure) = client.call("find the volume", LOOKUP_WITHIN, &request).await
        && failure.exact_reason() == Some(ErrorReason::VolumeNameAmbiguous)
    {
        return format!("{zone}/{snapshot}");
    }
    snapshot.to_owned()
}

/// Puts the zone before a bare name.
pub fn in_zone(volume: String, zone: Option<&str>) -> String {
    match zone.filter(|_| !volume.contains('/') && volume.parse::<VolumeId>().is_err()) {
        Some(zone) => format!("{zone}/{volume}"),
        None => volume,
    }
}
