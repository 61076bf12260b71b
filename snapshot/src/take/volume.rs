//! One volume's part of a snapshot: what it builds on, what fills its gaps, and its upload.

use super::SnapshotRun;
use crate::cut::{CutRequest, VolumeCut};
use crate::overlay::OverlaidSource;
use crate::repository::ObjectName;
use crate::repository::attempt::{UploadAttempt, UploadInput};
use crate::repository::manifest::Manifest;
use crate::repository::reader::SnapshotReader;
use crate::{SnapshotError, unix_millis};
use ashlar_client_core::cut::CutGrade;
use ashlar_proto::v1::{self, DoubtKind, SnapshotGrade};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A volume is compared with its last snapshot in full this often, which checks the nodes' marks.
const COMPARE_EVERY_MILLIS: u64 = 7 * 24 * 3_600_000;

/// A volume of the group, for one cut.
pub(super) struct GroupMember<'a> {
    attempt: &'a UploadAttempt,
    volume: &'a v1::SnapshotVolume,
    /// What the upload builds on. Without a basis, every block is a candidate.
    parent: Option<Manifest>,
    /// What the volume is being restored from.
    origin: Option<Arc<SnapshotReader>>,
}

/// Puts the chunks in doubt that a salvage or rescue may have set back.
pub(super) fn add_risks<'a>(cut: &mut VolumeCut, chunks: impl Iterator<Item = &'a u32>) {
    for &chunk in chunks.collect::<BTreeSet<_>>() {
        let offset = u64::from(chunk) * cut.chunk_bytes;
        let (length, kind) =
            (cut.chunk_bytes.min(cut.size.saturating_sub(offset)), DoubtKind::Stale.into());
        cut.doubts.push(v1::DoubtfulRange { offset, length, kind, ..Default::default() });
        cut.facts.is_at_risk = true;
    }
    cut.doubts.sort_by_key(|doubt| doubt.offset);
}

impl<'a> GroupMember<'a> {
    pub(super) async fn new(
        attempt: &'a mut UploadAttempt,
        volume: &'a v1::SnapshotVolume,
        request: &v1::CreateSnapshotRequest,
    ) -> Result<Self, SnapshotError> {
        let (repository, id) = (&Arc::clone(&attempt.repository), attempt.volume);
        if volume.restore_preparing {
            return Err(SnapshotError::Cut(format!("{id} is still being created")));
        }
        if !request.name.is_empty() {
            repository.catalog(id).await?.check_name(&request.name)?;
        }
        repository.put_name(&volume.name, id).await?;
        let mut origin = None;
        if !volume.restore_source.is_empty() {
            let (source, entry) = repository.find(&volume.restore_source).await?;
            origin = Some(Arc::new(SnapshotReader::open(repository, source, &entry).await?));
        }
        let mut parent = attempt.parent().await?;
        if let Some(parent) = &mut parent {
            let is_due = unix_millis().abs_diff(parent.compared_unix_millis) > COMPARE_EVERY_MILLIS;
            if is_due || origin.is_some() {
                parent.basis.clear();
            }
        }
        Ok(Self { attempt, volume, parent, origin })
    }

    pub(super) fn cut_request(&self) -> CutRequest {
        CutRequest {
            volume: self.attempt.volume,
            parent_basis: self.parent.as_ref().map(|parent| parent.basis.clone()),
            parent_size: self.parent.as_ref().map_or(0, |parent| parent.size),
        }
    }

    /// Returns the snapshot with its stored manifest.
    pub(super) async fn upload(
        &self,
        run: &SnapshotRun<'_>,
        cut: VolumeCut,
        snapshot: v1::Snapshot,
    ) -> Result<(v1::Snapshot, ObjectName), SnapshotError> {
        let mut cut = self.complete(cut, run.control.is_some()).await?;
        if run.request.from_any_committed {
            cut.unreadable.allow_below(cut.size);
        }
        let (VolumeCut { volume, size, chunk_bytes, .. }, none) = (&cut, Manifest::default());
        let (volume, size, chunk_bytes) = (*volume, *size, *chunk_bytes);
        let (source, parent) = (&*cut.source, self.parent.as_ref().unwrap_or(&none));
        let input = UploadInput { source, size, chunk_bytes, parent, progress: run.progress };
        let (mut manifest, (changed_bytes, uploaded_bytes)) = self.attempt.upload(&input).await?;
        let lost = cut.unreadable.doubts();
        cut.facts.has_lost_blocks = !lost.is_empty();
        manifest.doubts = cut.doubts.into_iter().chain(lost).collect();
        manifest.doubts.sort_by_key(|doubt| doubt.offset);
        manifest.basis = source.basis();
        manifest.compared_unix_millis = match parent.basis.is_empty() {
            true => snapshot.taken_unix_millis,
            false => parent.compared_unix_millis,
        };
        drop(cut.source);
        let mut reader = SnapshotReader::over(run.repository, volume, manifest);
        if cut.least_size < size && !reader.has_data_from(cut.least_size).await? {
            reader.manifest.shorten(cut.least_size);
        }
        if run.request.verify_bytes > 0 {
            reader.manifest.verified_to =
                reader.verify_some(run.request.verify_bytes, run.progress).await?;
        }
        let grade = match cut.facts.grade() {
            CutGrade::Consistent => SnapshotGrade::Consistent,
            CutGrade::Unproven => SnapshotGrade::Unproven,
            CutGrade::Partial => SnapshotGrade::Partial,
        };
        let snapshot = v1::Snapshot {
            volume_id: self.volume.id.clone(),
            volume_name: self.volume.name.clone(),
            copies: self.volume.copies,
            encryption_key: self.volume.encryption_key.clone(),
            master_key: self.volume.master_key.clone(),
            chunk_bytes,
            limits: self.volume.limits,
            error_after_millis: self.volume.error_after_millis,
            drive_class: self.volume.drive_class.clone(),
            volume_schedules: self.volume.schedules.clone(),
            size_bytes: reader.manifest.size,
            changed_bytes,
            uploaded_bytes,
            grade: grade.into(),
            ..snapshot
        };
        Ok((
            snapshot,
            run.repository.put_manifest(volume, self.attempt.id, &reader.manifest).await?,
        ))
    }

    /// Fills what the replicas lack: lost chunks from the last snapshot, and absent parts from the restore's source.
    async fn complete(
        &self,
        mut cut: VolumeCut,
        is_description_fresh: bool,
    ) -> Result<VolumeCut, SnapshotError> {
        let (repository, id) = (&self.attempt.repository, self.attempt.volume);
        let span = |doubt: &v1::DoubtfulRange| doubt.offset..doubt.offset + doubt.length;
        let is_missing = |doubt: &v1::DoubtfulRange| doubt.kind() == DoubtKind::Missing;
        if cut.doubts.iter().any(is_missing)
            && let Some(entry) = repository.catalog(id).await?.last_readable()
        {
            let last = SnapshotReader::open(repository, id, entry).await?;
            let mut ranges = Vec::new();
            for doubt in cut.doubts.iter_mut().filter(|doubt| is_missing(doubt)) {
                let range = span(doubt);
                let overlaps = |old: &&v1::DoubtfulRange| {
                    old.offset < range.end && range.start < span(old).end
                };
                let older =
                    last.manifest.doubts.iter().filter(|old| is_missing(old)).filter(overlaps);
                doubt.as_of_unix_millis = older
                    .map(|old| old.as_of_unix_millis)
                    .min()
                    .unwrap_or(entry.snapshot.taken_unix_millis);
                ranges.push(range);
            }
            ranges.sort_by_key(|range| range.start);
            cut.source =
                Box::new(OverlaidSource::new(cut.source, cut.chunk_bytes, Arc::new(last), ranges));
        }
        let Some(origin) = &self.origin else { return Ok(cut) };
        if is_description_fresh && cut.size > self.volume.stored_bytes {
            return Err(SnapshotError::Cut(format!("{id} has grown during the cut")));
        }
        (cut.size, cut.least_size) = (origin.manifest.size, origin.manifest.size);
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
            cut.facts.is_extent_proven = false;
        }
        cut.source = Box::new(
            OverlaidSource::restoring(
                cut.source,
                cut.chunk_bytes,
                Arc::clone(origin),
                (id, self.volume),
            )
            .await?,
        );
        Ok(cut)
    }
}
