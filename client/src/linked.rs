//! The base of a linked clone as a volume, and its flattening (docs/internals/layers.md). Both handle ciphertext.

use crate::control::{ControlError, ControlPlane, VolumeMap, per_member_timeout, read_map};
use crate::device::Io;
use crate::error::ClientError;
use crate::volume::{Attachment, Volume, VolumeOptions, client_token};
use ashlar_client_core::WaitPolicy;
use ashlar_proto::v1;
use ashlar_types::{Generation, SessionId, VolumeId};
use futures::{StreamExt, TryStreamExt, stream};
use std::time::Duration;

const CALL_WITHIN: Duration = Duration::from_secs(10);
/// A flattening ends if a chunk is stuck for this long. It can be run again.
const STUCK_MAX: Duration = Duration::from_secs(60);
const SURVEY_BYTES: u32 = 256 << 20;
const COPY_BYTES: u32 = 1 << 20;
const COPIES_MAX: usize = 4;

/// What a volume is opened as, if it serves a clone. Its maps and tokens come through that: the parent may be deleted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CloneLink {
    pub(crate) clone: VolumeId,
    pub(crate) role: v1::LinkRole,
    /// The snapshot, once the control plane has told.
    pub(crate) snapshot: u64,
}

fn request(clone: VolumeId, role: v1::LinkRole) -> v1::AttachVolumeRequest {
    v1::AttachVolumeRequest {
        volume: clone.to_string(),
        client_token: client_token(),
        read_only: true,
        link_role: role.into(),
        ..Default::default()
    }
}

impl CloneLink {
    pub(crate) async fn attach(
        &mut self,
        control: &mut ControlPlane,
        within: Duration,
    ) -> Result<Attachment, ControlError> {
        let request = request(self.clone, self.role);
        let answer = control.call(within, per_member_timeout(within), &request).await?;
        self.snapshot = answer.base_snapshot;
        let map = VolumeMap {
            generation: Generation::READER,
            ..read_map(&answer.map.unwrap_or_default())?
        };
        Ok(Attachment { map, token: answer.token, first_session: SessionId(1) })
    }
}

/// Opens the base of a clone, or its filler. Requests fail once they have waited for `patience`.
pub(crate) async fn open(
    mut control: ControlPlane,
    clone: VolumeId,
    role: v1::LinkRole,
    patience: Duration,
) -> Result<(Volume, Vec<u8>), ControlError> {
    let mut link = CloneLink { clone, role, snapshot: 0 };
    let attachment = link.attach(&mut control, CALL_WITHIN).await?;
    (control.link, control.snapshot) = (Some(link), None);
    let (geometry, token) = (attachment.map.geometry, attachment.token.clone());
    let options =
        VolumeOptions { policy: Some(WaitPolicy::EioAfter(patience)), ..Default::default() };
    Ok((Volume::open_stored(control, attachment, &options, geometry), token))
}

/// The offsets of the whole MiB in which a volume has data, within one survey.
///
/// # Errors
/// As [`Volume::read`].
pub async fn written_parts(volume: &Volume, start: u64, len: u32) -> Result<Vec<u64>, ClientError> {
    let (mut parts, mut at) = (Vec::new(), start);
    for piece in volume.call(Io::Survey { offset: start, len }).await?.pieces {
        let first = at - at % u64::from(COPY_BYTES);
        at += u64::from(piece.len);
        parts.extend((first..at).step_by(COPY_BYTES as usize).filter(|_| piece.data.is_some()));
    }
    parts.dedup();
    Ok(parts)
}

/// Copies the base of a clone into it and ends the link, while it may be in use. Calls `progress` with the bytes that
/// are done, and all.
///
/// # Errors
/// It is no linked clone, its stores lack the room, or a chunk is stuck or lost. It then stays a clone.
pub async fn flatten(
    mut control: ControlPlane,
    clone: VolumeId,
    mut progress: impl FnMut(u64, u64),
) -> Result<(), ClientError> {
    let check_room =
        v1::AttachVolumeRequest { dry_run: true, ..request(clone, v1::LinkRole::Filler) };
    control.call(CALL_WITHIN, per_member_timeout(CALL_WITHIN), &check_room).await?;
    let (base, _) = open(control.clone(), clone, v1::LinkRole::Base, STUCK_MAX).await?;
    let (filler, token) = open(control.clone(), clone, v1::LinkRole::Filler, STUCK_MAX).await?;
    let (size, base, filler) = (base.geometry().size_bytes(), &base, &filler);
    let upto = |at: u64, most: u32| u32::try_from(size - at).unwrap_or(most).min(most);
    let copy = |mut at: u64| async move {
        for piece in base.read_content(at, upto(at, COPY_BYTES)).await?.pieces {
            if let Some(data) = piece.data {
                filler.write(at, data).await?;
            }
            at += u64::from(piece.len);
        }
        Ok::<_, ClientError>(at)
    };
    for start in (0..size).step_by(SURVEY_BYTES as usize) {
        progress(start, size);
        let parts = written_parts(base, start, upto(start, SURVEY_BYTES)).await?;
        let mut copies = stream::iter(parts).map(copy).buffered(COPIES_MAX);
        while let Some(done) = copies.try_next().await? {
            progress(done, size);
        }
    }
    let finish = v1::FinishFlattenRequest {
        volume: clone.to_string(),
        token,
        client_token: client_token(),
        dry_run: false,
    };
    control.call(CALL_WITHIN, per_member_timeout(CALL_WITHIN), &finish).await?;
    Ok(())
}
