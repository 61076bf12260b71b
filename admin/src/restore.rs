//! Creates a volume from a snapshot of either kind.
//!
//! A worker restores a backup. A local snapshot becomes a linked clone, which is then flattened, so the new volume has
//! the right content from its first moment, whatever interrupts the work.

use crate::connect::{client_token, ensure_token};
use crate::volumes::check_class;
use crate::{Admin, Failure, FailureKind, RestoredVolume, v1, wait};
use ashlar_client::snapshot_name::{SnapshotUse, end_of_id};
use ashlar_proto::reason::Reason;
use ashlar_types::project::project_of;
use ashlar_types::restore::Bitmap;
use ashlar_types::{BLOCK_SIZE, Geometry};

impl Admin {
    /// Creates a volume from a snapshot of either kind: an id, `VOLUME@NAME`, `VOLUME@TIME` or `VOLUME@latest`. Returns
    /// once it is usable, or with `wait` once it is filled. The result of a dry run describes no volume.
    ///
    /// A local snapshot is restored within its own cell and project, and always as with `wait`.
    ///
    /// # Errors
    /// If there is no such snapshot, or the zone refuses the volume.
    pub async fn restore(
        &self,
        request: v1::RestoreSnapshotRequest,
    ) -> Result<RestoredVolume, Failure> {
        let what = format!("restore {}", request.snapshot);
        let snapshot = self.resolve_snapshot(&what, &request.snapshot, SnapshotUse::Read).await?;
        self.restore_found(request, snapshot, 0).await
    }

    /// [`Admin::restore`] for a snapshot that has been found. A `size_bytes` other than 0 sets the volume's size, and
    /// implies `wait`.
    #[doc(hidden)]
    pub async fn restore_found(
        &self,
        mut request: v1::RestoreSnapshotRequest,
        snapshot: v1::Snapshot,
        size_bytes: u64,
    ) -> Result<RestoredVolume, Failure> {
        ensure_token(&mut request.client_token);
        let what = &format!("restore {}", request.snapshot);
        if (1..snapshot.size_bytes).contains(&size_bytes) {
            return Err(Failure::new(FailureKind::Usage, what)
                .because(format!(
                    "the snapshot has {} bytes, which do not fit",
                    snapshot.size_bytes
                ))
                .try_next("leave out --size, or give a larger one"));
        }
        // A repeated call must mean the same snapshot.
        request.snapshot.clone_from(&snapshot.id);
        if !request.dry_run {
            self.warn_if_locked(&snapshot.encryption_key, &snapshot.master_key).await;
        }
        let restored = if snapshot.local {
            let id = Box::pin(self.restore_local(what, &request, &snapshot, size_bytes)).await;
            id.map(|id| (id, String::new()))
        } else {
            let done = Box::pin(self.restore_backup(what, request, &snapshot, size_bytes)).await;
            done.map(|done| (done.volume_id, done.operation))
        };
        let (id, operation) = restored.map_err(advise_fewer_copies)?;
        Ok(RestoredVolume { id, operation, snapshot })
    }

    async fn restore_backup(
        &self,
        what: &str,
        mut request: v1::RestoreSnapshotRequest,
        snapshot: &v1::Snapshot,
        size_bytes: u64,
    ) -> Result<v1::SnapshotProgress, Failure> {
        let must_grow = size_bytes > snapshot.size_bytes;
        // A volume grows only once it is filled.
        request.wait |= size_bytes > 0;
        if must_grow {
            self.prepare_growth(what, &mut request, snapshot, size_bytes).await?;
        }
        let (class, done) = (request.drive_class.clone(), self.follow(what, request).await?);
        let id = &done.volume_id;
        if !class.is_empty() && !id.is_empty() {
            check_class(&class, &wait::get(&self.control, id).await?.volume.unwrap_or_default())?;
        }
        if must_grow && !id.is_empty() {
            // A volume cannot end within the bitmap of its restore.
            let smallest = Bitmap::stored_bytes(snapshot.size_bytes, true) + BLOCK_SIZE as u64;
            let size_bytes = size_bytes.max(smallest);
            self.grow(id, size_bytes).await.map_err(|failure| {
                failure.try_next(format!(
                    "the volume is restored with the snapshot's size; run `ashlar volume grow {id} {size_bytes}`"
                ))
            })?;
        }
        Ok(done)
    }

    /// Chooses chunks that suit the final size, and checks before the restore that the zone would take that size.
    async fn prepare_growth(
        &self,
        what: &str,
        request: &mut v1::RestoreSnapshotRequest,
        snapshot: &v1::Snapshot,
        size_bytes: u64,
    ) -> Result<(), Failure> {
        if request.chunk_bytes == 0 {
            let usual = Geometry::for_new_volume(size_bytes).map_or(0, Geometry::chunk_bytes);
            request.chunk_bytes = usual.max(snapshot.chunk_bytes);
        }
        self.check_final_volume(what, request, snapshot, size_bytes).await
    }

    /// Asks whether the zone would take the volume as it is meant to end up.
    async fn check_final_volume(
        &self,
        what: &str,
        request: &v1::RestoreSnapshotRequest,
        snapshot: &v1::Snapshot,
        size_bytes: u64,
    ) -> Result<(), Failure> {
        let class = [&request.drive_class, &snapshot.drive_class];
        let trial = v1::CreateVolumeRequest {
            name: request.name.clone(),
            zone: request.zone.clone(),
            size_bytes,
            copies: if request.copies == 0 { snapshot.copies } else { request.copies },
            drive_class: class.into_iter().find(|one| !one.is_empty()).cloned().unwrap_or_default(),
            client_token: client_token(),
            dry_run: true,
            ..Default::default()
        };
        match self.control.request(what, &trial).await {
            // An earlier call with the same token may have made the volume. The restore knows.
            Err(failure) if failure.exact_reason() == Some(crate::ErrorReason::VolumeExists) => {
                Ok(())
            }
            outcome => outcome.map(drop),
        }
    }

    /// Returns the id of the new volume, which is empty after a dry run.
    async fn restore_local(
        &self,
        what: &str,
        request: &v1::RestoreSnapshotRequest,
        snapshot: &v1::Snapshot,
        size_bytes: u64,
    ) -> Result<String, Failure> {
        self.check_local_restore(what, request, snapshot).await?;
        if request.copies > snapshot.copies || !request.drive_class.is_empty() {
            // These are set last, when a refusal would leave a volume behind.
            let zone = wait::zone_of(&snapshot.volume_id);
            let last = v1::RestoreSnapshotRequest { zone, ..request.clone() };
            self.check_final_volume(what, &last, snapshot, size_bytes.max(snapshot.size_bytes))
                .await?;
        }
        let link = v1::CreateLinkedCloneRequest {
            volume: snapshot.volume_id.clone(),
            snapshot: end_of_id(snapshot).to_owned(),
            name: request.name.clone(),
            size_bytes,
            client_token: request.client_token.clone(),
            dry_run: request.dry_run,
            copies: request.copies.min(snapshot.copies),
        };
        let id = self.control.request(what, &link).await?.volume_id;
        if request.dry_run {
            return Ok(id);
        }
        let flatten = async {
            let made = wait::get(&self.control, &id).await?;
            let made = (made.volume.unwrap_or_default(), made.revision);
            let is_served = |volume: &v1::Volume| volume.state() != v1::VolumeState::Creating;
            let copies = made.0.copies_wanted;
            wait::watch_volume(&self.control, what, made, is_served).await?;
            self.flatten(&id).await.map(|_| copies)
        };
        let copies = flatten.await.map_err(|failure| {
            failure.try_next(format!(
                "the volume has the snapshot's content, but still as a linked clone; run `ashlar volume flatten {id}`"
            ))
        })?;
        // Only now: a linked clone cannot have more replicas than its parent.
        let settings = v1::ModifyVolumeRequest {
            copies: Some(request.copies).filter(|wanted| ![0, copies].contains(wanted)),
            drive_class: request.drive_class.clone(),
            iops: request.iops,
            bytes_per_second: request.bytes_per_second,
            ..Default::default()
        };
        if settings != v1::ModifyVolumeRequest::default() {
            let change = v1::ModifyVolumeRequest { volume: id.clone(), ..settings };
            self.modify(change).await.map_err(|failure| {
                failure.try_next(format!(
                    "the volume is restored with the settings of its source; see `ashlar volume modify {id}`"
                ))
            })?;
        }
        Ok(id)
    }

    /// Refuses what a linked clone cannot give, before a volume is made.
    async fn check_local_restore(
        &self,
        what: &str,
        request: &v1::RestoreSnapshotRequest,
        snapshot: &v1::Snapshot,
    ) -> Result<(), Failure> {
        let (id, refusal) = (&snapshot.id, || Failure::new(FailureKind::Conflict, what));
        if snapshot.grade() != v1::SnapshotGrade::Consistent && !request.accept_doubts {
            return Err(refusal()
                .because(format!("{id} is not proven consistent"))
                .try_next("add --accept-doubts"));
        }
        let source = match wait::get(&self.control, &snapshot.volume_id).await {
            Err(failure) if failure.kind() == FailureKind::NotFound => {
                return Err(refusal()
                    .because(format!("{id} is a local snapshot of a volume in the recycle bin"))
                    .try_next(format!("ashlar volume undelete {}", snapshot.volume_id)));
            }
            found => found?.volume.unwrap_or_default(),
        };
        let cell = wait::zone_of(&source.id);
        let kept = if !["", &cell, &source.part_of].contains(&request.zone.as_str()) {
            "zone"
        } else if project_of(&request.name) != project_of(&source.name) {
            "project"
        } else if ![0, snapshot.chunk_bytes].contains(&request.chunk_bytes) {
            "chunk size"
        } else if request.error_after_millis.is_some_and(|new| new != snapshot.error_after_millis) {
            "--error-after"
        } else {
            return Ok(());
        };
        let encrypted = if snapshot.encryption_key.is_empty() { "" } else { " --encrypted" };
        Err(refusal()
            .because(format!("a volume from a local snapshot has the {kept} of its source"))
            .try_next(format!(
                "for another zone or project: ashlar snapshot export {id} - | ashlar volume import - --name NAME --zone ZONE{encrypted}"
            )))
    }
}

/// A zone that lacks hosts or space may still restore a volume with fewer replicas.
fn advise_fewer_copies(failure: Failure) -> Failure {
    match failure.has_reason(Reason::InsufficientVolumeCapacity) {
        true => failure.try_next(
            "`ashlar status` shows the nodes and their free space. Volumes in the recycle bin (`ashlar volume list \
             --deleted`) keep theirs until `ashlar volume purge VOLUME`. As a last resort, `ashlar volume create NAME \
             --from-snapshot SNAPSHOT --copies NUMBER` needs less, but survives fewer faults until `ashlar volume modify` \
             adds replicas",
        ),
        false => failure,
    }
}
