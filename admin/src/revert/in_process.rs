//! Reverts a volume to a snapshot in the repository where the zone is below feature level 5, and has no operation for
//! that: this process attaches the volume, and writes what differs. It saves no undo, and does not pin the snapshot.

use crate::connect::{client_token, from_control};
use crate::failure::{Failure, FailureKind};
use crate::snapshots::ProgressSink;
use crate::{Admin, v1};
use ashlar_client::ClientError;
use ashlar_client::control::Attached;
use ashlar_client::linked::written_parts;
use ashlar_client::volume::{Attachment, Volume, VolumeOptions};
use ashlar_types::SessionId;
use ashlar_types::texts::RevertClient;
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeSet;

const PART_BYTES: u32 = 1 << 20;
/// What a coarse difference lists.
const SEGMENT_BYTES: u32 = 64 << 20;
const PARTS_MAX: usize = 8;

pub(crate) fn from_client(what: &str, error: impl Into<ClientError>) -> Failure {
    match error.into() {
        ClientError::Control(error) => from_control(what, &error),
        error => Failure::new(FailureKind::Unavailable, what)
            .because(error)
            .try_next("see `ashlar health`, then run the command again"),
    }
}

pub(crate) fn show(sink: &mut ProgressSink, phase: &str, done: u64, total: u64) {
    sink(&v1::SnapshotProgress { phase: phase.to_owned(), done, total, ..Default::default() });
}

impl Admin {
    /// Refuses before anything is written. Returns how to attach.
    pub(super) async fn check_rewrite(
        &self,
        what: &str,
        found: &v1::Volume,
        to: &v1::Snapshot,
    ) -> Result<v1::AttachVolumeRequest, Failure> {
        if found.restore.is_some() {
            return Err(Failure::new(FailureKind::Conflict, what).because(
                "the volume is being restored; it can be reverted once that has finished",
            ));
        }
        let holder = found.attachment.clone().unwrap_or_default().client_name;
        let trial = v1::AttachVolumeRequest {
            volume: found.id.clone(),
            client_name: RevertClient { snapshot: &to.id }.encode(),
            force: RevertClient::decode(&holder).is_some(),
            client_token: client_token(),
            dry_run: true,
            ..Default::default()
        };
        self.control.request(what, &trial).await?;
        Ok(trial)
    }

    pub(super) async fn rewrite(
        &self,
        what: &str,
        found: &v1::Volume,
        to: &v1::Snapshot,
    ) -> Result<(), Failure> {
        let (zone, trial) = (&self.control, self.check_rewrite(what, found, to).await?);
        if found.attachment.as_ref().is_none_or(|holder| holder.client_name != trial.client_name) {
            // Damage that showed halfway would leave neither the old content nor the new.
            let verify = v1::VerifySnapshotRequest {
                snapshot: to.id.clone(),
                client_token: client_token(),
                dry_run: false,
            };
            self.follow(what, verify).await?;
        }
        let diff = v1::DiffSnapshotsRequest {
            snapshot: to.id.clone(),
            coarse: true,
            ..Default::default()
        };
        let ranges = zone.request(what, &diff).await?.ranges;
        let held: BTreeSet<u64> = ranges
            .iter()
            .flat_map(|it| (it.offset..it.offset + it.length).step_by(SEGMENT_BYTES as usize))
            .collect();
        let (mut control, mut sink) = (zone.for_data(what)?, (self.progress)());
        let attached = control
            .attach(
                &trial.volume,
                &trial.client_name,
                &trial.client_token,
                trial.force,
                None,
                zone.within(),
            )
            .await;
        let Attached { map, token } = attached.map_err(|error| from_client(what, error))?;
        let volume = Volume::open(
            control,
            Attachment { map, token, first_session: SessionId(1) },
            &VolumeOptions::default(),
        );
        let size = volume.geometry().size_bytes();
        for start in (0..size).step_by(SEGMENT_BYTES as usize) {
            show(&mut sink, "revert", start, size);
            let len = upto(start, size, SEGMENT_BYTES);
            let parts = match held.contains(&start) {
                true => (start..start + u64::from(len)).step_by(PART_BYTES as usize).collect(),
                false => written_parts(&volume, start, len)
                    .await
                    .map_err(|error| from_client(what, error))?,
            };
            let work =
                stream::iter(parts).map(|offset| self.rewrite_part(what, to, &volume, offset));
            let done = work.buffer_unordered(PARTS_MAX).try_collect::<()>().await;
            done.map_err(|failure| {
                failure.try_next(
                    "the volume is reverted in part, and stays attached: run the command again",
                )
            })?;
        }
        volume.detach(zone.within()).await.map_err(|error| from_client(what, error))
    }

    async fn rewrite_part(
        &self,
        what: &str,
        to: &v1::Snapshot,
        volume: &Volume,
        offset: u64,
    ) -> Result<(), Failure> {
        let read = v1::ReadSnapshotRequest {
            snapshot: to.id.clone(),
            offset,
            length: upto(offset, to.size_bytes, PART_BYTES).into(),
        };
        let mut wanted = if read.length == 0 {
            Vec::new()
        } else {
            self.control.request(what, &read).await?.data.to_vec()
        };
        let (len, is_hole) =
            (upto(offset, volume.geometry().size_bytes(), PART_BYTES), wanted.is_empty());
        wanted.resize(len as usize, 0);
        let written = match volume.read(offset, len).await {
            Ok(present) if present == wanted => Ok(()),
            _ if is_hole => volume.discard(offset, len.into()).await,
            _ => volume.write(offset, wanted.into()).await,
        };
        written.map_err(|error| from_client(what, error))
    }
}

fn upto(at: u64, end: u64, most: u32) -> u32 {
    u32::try_from(end.saturating_sub(at)).unwrap_or(most).min(most)
}
