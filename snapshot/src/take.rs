//! Takes the snapshots of a group: opens an attempt for each volume, cuts, uploads, publishes.

use crate::access::{self, ZoneAccess};
use crate::cut::{self, CutRequest, GroupCut, VolumeCut};
use crate::overlay::OverlaidSource;
use crate::progress::WorkProgress;
use crate::repository::catalog::{AT_ONCE, CatalogEntry};
use crate::repository::find::{LATEST, snapshot_id};
use crate::repository::manifest::Manifest;
use crate::repository::reader::SnapshotReader;
use crate::repository::upload::{Upload, Uploaded};
use crate::repository::{ObjectName, Repository};
use crate::worker::ControlCalls;
use crate::{SnapshotError, unix_millis};
use ashlar_client::control::ControlPlane;
use ashlar_env::task::spawn_named;
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::v1::{self, DoubtKind, SnapshotGrade};
use ashlar_types::VolumeId;
use futures::future::{BoxFuture, try_join_all};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

/// Cuts after the first, if the request allows them.
const RECUTS_MAX: usize = 3;
/// A volume is compared with its last snapshot in full this often, which checks the nodes' marks.
const COMPARE_EVERY_MILLIS: u64 = 7 * 24 * 3_600_000;
const NAME_BYTES_MAX: usize = 64;

/// Cuts volumes. Tests have their own.
pub(crate) trait VolumeCutter: Sync {
    fn cut<'a>(
        &'a self,
        access: &'a ZoneAccess,
        control: Option<&'a ControlPlane>,
        volumes: &'a [CutRequest],
    ) -> BoxFuture<'a, Result<GroupCut, SnapshotError>> {
        Box::pin(cut::take(access, control, volumes))
    }
}

/// The nodes of the zone.
pub(crate) struct NodeCutter;

impl VolumeCutter for NodeCutter {}

/// One run of a request. `owner` is the same for all runs of an operation.
pub(crate) struct SnapshotRun<'a> {
    pub(crate) repository: &'a Arc<Repository>,
    pub(crate) control: Option<&'a ControlCalls>,
    pub(crate) cutter: &'a dyn VolumeCutter,
    pub(crate) request: &'a v1::CreateSnapshotRequest,
    pub(crate) owner: &'a str,
    /// An earlier run may have made a cut.
    pub(crate) is_repeated: bool,
    pub(crate) progress: &'a WorkProgress,
}

/// The attempt of a run in each volume's catalog. A run that is dropped closes them too.
struct OpenAttempts(Arc<Repository>, Vec<VolumeId>, u64);

impl OpenAttempts {
    async fn close(&mut self) {
        while let Some(&volume) = self.1.last() {
            self.0.close(volume, self.2).await;
            self.1.pop();
        }
    }
}

impl Drop for OpenAttempts {
    fn drop(&mut self) {
        let (repository, attempt) = (&self.0, self.2);
        for volume in self.1.drain(..).filter(|_| tokio::runtime::Handle::try_current().is_ok()) {
            let repository = Arc::clone(repository);
            drop(spawn_named(
                "close-attempt",
                async move { repository.close(volume, attempt).await },
            ));
        }
    }
}

/// A volume of the group.
struct GroupMember {
    id: VolumeId,
    volume: v1::SnapshotVolume,
    attempt: u64,
    /// The snapshot before, and when it was taken.
    last: Option<(Arc<SnapshotReader>, u64)>,
    /// What the upload builds on.
    parent: Manifest,
    /// See [`CutRequest::parent_basis`].
    basis: Option<Vec<u8>>,
    /// What the volume is being restored from.
    origin: Option<Arc<SnapshotReader>>,
}

pub(crate) fn volume_id(text: &str) -> Result<VolumeId, SnapshotError> {
    text.parse().map_err(|_| SnapshotError::invalid(format!("{text:?} is no volume's id")))
}

/// Checks what needs neither zone nor repository.
pub(crate) fn check(request: &v1::CreateSnapshotRequest) -> Result<(), SnapshotError> {
    let is_name = |name: &str| {
        name.len() <= NAME_BYTES_MAX
            && name.bytes().all(|c| c.is_ascii_alphanumeric() || b"._-".contains(&c))
    };
    if !is_name(&request.name) || !is_name(&request.schedule) || request.name == LATEST {
        return Err(SnapshotError::invalid(format!(
            "a name has at most {NAME_BYTES_MAX} letters, digits, '.', '_' and '-', and is not {LATEST}"
        )));
    }
    match request.keep > 0 && request.schedule.is_empty() {
        true => Err(SnapshotError::invalid("`keep` needs a `schedule`")),
        false => Ok(()),
    }
}

/// Removes what the runs of an owner have left, a group that is published in part included.
pub(crate) async fn abort(
    repository: &Repository,
    volumes: &[VolumeId],
    owner: &str,
) -> Result<(), SnapshotError> {
    for &volume in volumes {
        repository.change(volume, |catalog| catalog.abort(owner)).await?;
    }
    published(repository, volumes, owner).await.map(drop)
}

/// The owner's snapshots if they are a whole group. Otherwise purges them.
async fn published(
    repository: &Repository,
    volumes: &[VolumeId],
    owner: &str,
) -> Result<Option<Vec<String>>, SnapshotError> {
    let mut found = Vec::new();
    for &volume in volumes {
        let catalog = repository.catalog(volume).await?;
        found.extend(catalog.made_by(owner).map(|entry| (volume, entry.snapshot.id.clone())));
    }
    if found.len() == volumes.len() {
        return Ok(Some(found.into_iter().map(|(_, id)| id).collect()));
    }
    for (volume, id) in found {
        repository.update(volume, |catalog| catalog.delete(&id, AT_ONCE).map(drop)).await?;
    }
    Ok(None)
}

impl SnapshotRun<'_> {
    /// Returns the ids of the snapshots.
    pub(crate) async fn take(mut self) -> Result<Vec<String>, SnapshotError> {
        check(self.request)?;
        self.progress.begin("cut", 0);
        self.repository.id().await?;
        let (access, is_fresh) = access::find(self.control, self.repository, self.request).await?;
        self.control = self.control.filter(|_| is_fresh);
        let volumes = access.volumes.iter().map(|volume| volume_id(&volume.id));
        let volumes = volumes.collect::<Result<Vec<_>, _>>()?;
        if !self.is_repeated {
            crate::quota::check(self.repository, &access, self.request).await?;
        }
        let attempt = rand::random();
        let mut open = OpenAttempts(Arc::clone(self.repository), volumes.clone(), attempt);
        let outcome = Box::pin(self.attempt(&access, &volumes, attempt)).await;
        open.close().await;
        let is_restoring = access.volumes.iter().any(|volume| !volume.restore_source.is_empty());
        let ids = outcome.map_err(|error| match error.reason() {
            // Its restore may have ended, and the source be purged. Another run will know.
            ErrorReason::RepositoryDamaged | ErrorReason::SnapshotNotFound if is_restoring => {
                SnapshotError::Cut(error.to_string())
            }
            _ => error,
        })?;
        let v1::CreateSnapshotRequest { schedule, keep, .. } = self.request;
        for &volume in volumes.iter().filter(|_| *keep > 0) {
            self.repository.change(volume, |catalog| catalog.retain(schedule, *keep)).await?;
        }
        Ok(ids)
    }

    async fn attempt(
        &self,
        access: &ZoneAccess,
        volumes: &[VolumeId],
        attempt: u64,
    ) -> Result<Vec<String>, SnapshotError> {
        // From here on an earlier run, which may only be paused, cannot publish.
        let begin = |&id| {
            self.repository.update(id, |catalog| catalog.begin(attempt, self.owner, unix_millis()))
        };
        let parents = try_join_all(volumes.iter().map(begin).collect::<Vec<_>>()).await?;
        if self.is_repeated {
            if let Some(ids) = published(self.repository, volumes, self.owner).await? {
                return Ok(ids);
            }
            if !self.request.recut {
                let why = "the upload was interrupted, and a later moment was not allowed";
                return Err(SnapshotError::Cut(why.to_owned()));
            }
        }
        let mut members = Vec::new();
        for ((&id, volume), parent) in volumes.iter().zip(&access.volumes).zip(parents) {
            members.push(self.member(id, volume, attempt, parent).await?);
        }
        let mut recuts = if self.request.recut { RECUTS_MAX } else { 0 };
        let snapshots = loop {
            let uploads: Vec<Uploaded> = members.iter().map(|_| Uploaded::default()).collect();
            let error = match self.cut_and_upload(access, &members, &uploads).await {
                Ok(snapshots) => break snapshots,
                Err(error) if recuts == 0 => return Err(error),
                Err(error) => error,
            };
            match error {
                SnapshotError::Damaged(_) => {
                    members.iter_mut().for_each(GroupMember::forget_parent)
                }
                SnapshotError::ViewLost(_) => {
                    members.iter_mut().zip(&uploads).for_each(|(member, done)| member.keep(done))
                }
                SnapshotError::Refused(ErrorReason::SnapshotFailed, _) => {}
                _ => return Err(error),
            }
            tracing::warn!(owner = self.owner, "cutting again: {error}");
            recuts -= 1;
        };
        for (member, (snapshot, manifest)) in members.iter().zip(&snapshots) {
            self.repository
                .update(member.id, |catalog| catalog.publish(snapshot, *manifest))
                .await?;
        }
        Ok(snapshots.into_iter().map(|(snapshot, _)| snapshot.id).collect())
    }

    async fn member(
        &self,
        id: VolumeId,
        volume: &v1::SnapshotVolume,
        attempt: u64,
        parent: Option<CatalogEntry>,
    ) -> Result<GroupMember, SnapshotError> {
        if volume.restore_preparing {
            return Err(SnapshotError::Cut(format!("{id} is still being created")));
        }
        if !self.request.name.is_empty() {
            self.repository.catalog(id).await?.check_name(&self.request.name)?;
        }
        if parent.as_ref().is_none_or(|entry| entry.snapshot.volume_name != volume.name) {
            self.repository.put_name(&volume.name, id).await?;
        }
        let last = match &parent {
            Some(entry) => match SnapshotReader::open(self.repository, id, entry).await {
                Ok(reader) => Some((Arc::new(reader), entry.snapshot.taken_unix_millis)),
                Err(SnapshotError::Damaged(_)) => None,
                Err(error) => return Err(error),
            },
            None => None,
        };
        let mut origin = None;
        if !volume.restore_source.is_empty() {
            let (source, entry) = self.repository.find(&volume.restore_source).await?;
            origin = Some(Arc::new(SnapshotReader::open(self.repository, source, &entry).await?));
        }
        let parent =
            last.as_ref().filter(|_| !self.request.full).map(|(last, _)| last.manifest.clone());
        let basis = parent.as_ref().map(|parent| {
            let is_due =
                unix_millis().saturating_sub(parent.compared_unix_millis) > COMPARE_EVERY_MILLIS;
            if is_due || origin.is_some() { Vec::new() } else { parent.basis.clone() }
        });
        Ok(GroupMember {
            id,
            volume: volume.clone(),
            attempt,
            last,
            parent: parent.unwrap_or_default(),
            basis,
            origin,
        })
    }

    async fn cut_and_upload(
        &self,
        access: &ZoneAccess,
        members: &[GroupMember],
        uploads: &[Uploaded],
    ) -> Result<Vec<(v1::Snapshot, ObjectName)>, SnapshotError> {
        self.progress.begin("cut", 0);
        let request = |member: &GroupMember| CutRequest {
            volume: member.id,
            parent_basis: member.basis.clone(),
        };
        let requests: Vec<CutRequest> = members.iter().map(request).collect();
        let mut cut =
            self.cutter.cut(access, self.control.map(ControlCalls::client), &requests).await?;
        members.iter().zip(&mut cut.volumes).for_each(|(member, cut)| member.add_risks(cut));
        let doubtful = cut.volumes.iter().find(|volume| volume.grade != SnapshotGrade::Consistent);
        if let Some(volume) = doubtful.filter(|_| !self.request.from_any_committed) {
            let why = format!(
                "{} may lack acknowledged writes (see `ashlar volume show`); --from-any-committed takes what is left",
                volume.volume
            );
            return Err(SnapshotError::Refused(ErrorReason::SnapshotFailed, why));
        }
        self.progress.begin("upload", cut.volumes.iter().map(|volume| volume.size).sum());
        let tag = rand::random();
        let ids = members.iter().map(|member| snapshot_id(member.id, tag));
        let since = cut.time.duration_since(UNIX_EPOCH).unwrap_or_default();
        let common = v1::Snapshot {
            name: self.request.name.clone(),
            schedule: self.request.schedule.clone(),
            group: ids.clone().filter(|_| members.len() > 1).collect(),
            taken_unix_millis: since.as_millis().try_into().unwrap_or(u64::MAX),
            pause_micros: cut.pause.as_micros().try_into().unwrap_or(u64::MAX),
            ..Default::default()
        };
        let mut work = Vec::new();
        for (((member, uploaded), volume), id) in
            members.iter().zip(uploads).zip(cut.volumes).zip(ids)
        {
            work.push(self.upload(member, volume, uploaded, v1::Snapshot { id, ..common.clone() }));
        }
        try_join_all(work).await
    }

    async fn upload(
        &self,
        member: &GroupMember,
        cut: VolumeCut,
        uploaded: &Uploaded,
        snapshot: v1::Snapshot,
    ) -> Result<(v1::Snapshot, ObjectName), SnapshotError> {
        let mut cut = member.complete(cut, self.control.is_some()).await?;
        if self.request.from_any_committed {
            cut.unreadable.allow_below(cut.size);
        }
        let (repository, parent, progress) = (&**self.repository, &member.parent, self.progress);
        let VolumeCut { volume, size, chunk_bytes, .. } = cut;
        let (attempt, source) = (member.attempt, &*cut.source);
        Upload { repository, volume, attempt, source, size, chunk_bytes, parent, progress }
            .run(uploaded)
            .await?;
        for doubt in cut.unreadable.doubts() {
            cut.doubts.push(doubt);
            cut.grade = SnapshotGrade::Partial;
        }
        cut.doubts.sort_by_key(|doubt| doubt.offset);
        let mut manifest = uploaded.manifest(parent, size);
        (manifest.basis, manifest.doubts) = (source.basis(), cut.doubts);
        manifest.compared_unix_millis = if member.is_compared() {
            snapshot.taken_unix_millis
        } else {
            parent.compared_unix_millis
        };
        let (changed_bytes, uploaded_bytes) = uploaded.bytes();
        let snapshot = v1::Snapshot {
            volume_id: member.volume.id.clone(),
            volume_name: member.volume.name.clone(),
            copies: member.volume.copies,
            encryption_key: member.volume.encryption_key.clone(),
            size_bytes: size,
            changed_bytes,
            uploaded_bytes,
            grade: cut.grade.into(),
            ..snapshot
        };
        Ok((snapshot, repository.put_manifest(volume, attempt, &manifest).await?))
    }
}

impl GroupMember {
    /// Whether every block is a candidate.
    fn is_compared(&self) -> bool {
        self.basis.as_ref().is_none_or(Vec::is_empty)
    }

    /// Replicas that agree prove nothing about a chunk that a salvage has set back.
    fn add_risks(&self, cut: &mut VolumeCut) {
        for &chunk in &self.volume.chunks_at_risk {
            let offset = u64::from(chunk) * cut.chunk_bytes;
            let (length, kind) =
                (cut.chunk_bytes.min(cut.size.saturating_sub(offset)), DoubtKind::Stale.into());
            cut.doubts.push(v1::DoubtfulRange { offset, length, kind, ..Default::default() });
            cut.grade = SnapshotGrade::Partial;
        }
        cut.doubts.sort_by_key(|doubt| doubt.offset);
    }

    fn forget_parent(&mut self) {
        (self.parent, self.basis, self.last) = (Manifest::default(), None, None);
    }

    /// Builds the next cut on what this one has uploaded. Marks count from the parent, so an increment cannot.
    fn keep(&mut self, uploaded: &Uploaded) {
        if self.is_compared() {
            (self.parent, self.basis) =
                (uploaded.manifest(&self.parent, u64::MAX), Some(Vec::new()));
        }
    }

    /// Fills what the replicas lack: lost chunks from the last snapshot, and absent parts from the restore's source.
    async fn complete(
        &self,
        mut cut: VolumeCut,
        is_description_fresh: bool,
    ) -> Result<VolumeCut, SnapshotError> {
        let span = |doubt: &v1::DoubtfulRange| doubt.offset..doubt.offset + doubt.length;
        let is_missing = |doubt: &v1::DoubtfulRange| doubt.kind() == DoubtKind::Missing;
        if let Some((last, taken)) =
            self.last.as_ref().filter(|_| cut.doubts.iter().any(is_missing))
        {
            let mut ranges = Vec::new();
            for doubt in cut.doubts.iter_mut().filter(|doubt| is_missing(doubt)) {
                let range = span(doubt);
                let overlaps = |old: &&v1::DoubtfulRange| {
                    old.offset < range.end && range.start < span(old).end
                };
                let older =
                    last.manifest.doubts.iter().filter(|old| is_missing(old)).filter(overlaps);
                doubt.as_of_unix_millis =
                    older.map(|old| old.as_of_unix_millis).min().unwrap_or(*taken);
                ranges.push(range);
            }
            ranges.sort_by_key(|range| range.start);
            cut.source = Box::new(OverlaidSource::new(
                cut.source,
                cut.chunk_bytes,
                Arc::clone(last),
                ranges,
            ));
        }
        let Some(origin) = &self.origin else { return Ok(cut) };
        if is_description_fresh && cut.size > self.volume.stored_bytes {
            return Err(SnapshotError::Cut(format!("{} has grown during the cut", self.id)));
        }
        cut.size = origin.manifest.size;
        // A wrong bitmap puts every part in doubt. So does an old description: the volume may have grown over it.
        let hits_bitmap = |doubt: &v1::DoubtfulRange| {
            span(doubt).end > cut.size && doubt.kind() != DoubtKind::Uncommitted
        };
        let is_unsure = !is_description_fresh || cut.doubts.iter().any(hits_bitmap);
        cut.doubts.retain(|doubt| doubt.offset < cut.size);
        if is_unsure {
            let kind = DoubtKind::Unproven.into();
            cut.doubts
                .insert(0, v1::DoubtfulRange { length: cut.size, kind, ..Default::default() });
            cut.grade = cut.grade.max(SnapshotGrade::Unproven);
        }
        cut.source = Box::new(
            OverlaidSource::restoring(cut.source, cut.chunk_bytes, Arc::clone(origin)).await?,
        );
        Ok(cut)
    }
}
