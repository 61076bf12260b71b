//! Flattens a linked clone (docs/internals/layers.md). The data that it copies is ciphertext.

use crate::client_token::client_token;
use crate::control::{ControlPlane, link_request, per_member_timeout};
use crate::device::Io;
use crate::error::ClientError;
use crate::volume::Volume;
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use futures::{StreamExt, TryStreamExt, stream};
use std::time::Duration;

const CALL_WITHIN: Duration = Duration::from_secs(10);
/// A flattening ends if a chunk is stuck for this long. It can be run again.
const STUCK_MAX: Duration = Duration::from_secs(60);
const SURVEY_BYTES: u32 = 256 << 20;
const COPY_BYTES: u32 = 1 << 20;
const COPIES_MAX: usize = 4;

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
        v1::AttachVolumeRequest { dry_run: true, ..link_request(clone, v1::LinkRole::Filler) };
    control.call(CALL_WITHIN, per_member_timeout(CALL_WITHIN), &check_room).await?;
    let (base, _) =
        Volume::open_linked(control.clone(), clone, v1::LinkRole::Base, STUCK_MAX).await?;
    let (filler, token) =
        Volume::open_linked(control.clone(), clone, v1::LinkRole::Filler, STUCK_MAX).await?;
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
