//! Lazy restore: a volume is usable at once, and is filled from its snapshot by whoever has it attached.
//!
//! The rules are in `client/core/src/restore.rs`, and `volume/restore_layer.rs` carries them out. This file has the two
//! steps that a snapshot worker takes.

pub use ashlar_types::restore::{Bitmap, PART_BYTES};

use crate::control::{Attached, ControlError, ControlPlane};
use crate::device::{Content, Io, IoError, Piece};
use crate::error::ClientError;
use crate::locality::Locality;
use crate::restore_report::{CALL_WITHIN, report};
use crate::volume::{ATTACH_WITHIN, Attachment, Volume, VolumeOptions, client_token};
use ashlar_proto::reason::Reason;
use ashlar_proto::v1;
use ashlar_types::{BLOCK_SIZE, Generation, SessionId};
use bytes::Bytes;
use std::ops::Range;
use std::time::Duration;

/// Why a step of a restore failed.
pub type RestoreError = ClientError;

/// How often [`fill`] looks at the volume.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Bytes of one query for block status.
const SURVEY_BYTES: u32 = 1 << 30;

/// Marks every part of a new volume as absent, and allows attaching it. Does nothing if that is done already.
///
/// # Errors
/// The volume is gone, or cannot be written; or another worker has taken over.
pub async fn prepare(mut control: ControlPlane, volume: &str) -> Result<(), RestoreError> {
    let found = control.volume(volume, Generation::READER, CALL_WITHIN).await?;
    if found.restore.is_none_or(|restore| restore.prepared) {
        return Ok(());
    }
    let attachment = attach_filler(&mut control, &found.id).await?;
    let (volume, generation) = (found.id, attachment.map.generation.0);
    let mut report = v1::ReportRestoreRequest { volume, generation, ..Default::default() };
    // Another worker may have prepared it before this attachment, and a client may have written since.
    let Some(restore) = self::report(&mut control, &report).await?.filter(|now| !now.prepared)
    else {
        return Ok(());
    };
    let size_bytes = attachment.map.geometry.size_bytes();
    let stored = Volume::open_with_bitmap(control.clone(), attachment, &VolumeOptions::default());
    // A control plane that was restored from a backup may have forgotten that the volume was used.
    if generation == 1 || !has_data(&stored, size_bytes).await? {
        write_bitmap(&stored, size_bytes, restore.has_header).await?;
    }
    report.prepared = true;
    self::report(&mut control, &report).await?;
    Ok(())
}

async fn has_data(volume: &Volume, size_bytes: u64) -> Result<bool, IoError> {
    for offset in (0..size_bytes).step_by(SURVEY_BYTES as usize) {
        let len = u32::try_from(size_bytes - offset).unwrap_or(u32::MAX).min(SURVEY_BYTES);
        let status = volume.call(Io::Survey { offset, len }).await?;
        if status.pieces.iter().any(|piece| piece.data.is_some()) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Writes what is missing of the header and the bitmap, unless the hidden blocks show that the restore has finished.
async fn write_bitmap(volume: &Volume, size_bytes: u64, has_header: bool) -> Result<(), IoError> {
    let len = Bitmap::stored_bytes(size_bytes, has_header) - size_bytes;
    let found = volume.read_content(size_bytes, len.try_into().unwrap_or(u32::MAX)).await?;
    let (holes, is_blank) = (unwritten(&found), found.pieces.iter().all(|one| one.data.is_none()));
    let header = has_header.then(|| Bitmap::header(size_bytes, Some(volume.id())));
    if !is_blank
        && Bitmap::from_stored(size_bytes, &found.into_bytes(), header.as_deref()).is_none()
    {
        return Ok(());
    }
    if let Some(mut header) = header.filter(|_| is_blank) {
        header.resize(BLOCK_SIZE, 0);
        volume.write(Bitmap::header_location(size_bytes).start, header.into()).await?;
    }
    let all = Bytes::copy_from_slice(Bitmap::all_absent(size_bytes).bytes());
    for hole in holes {
        let bits = all.slice(hole.start..hole.end.min(all.len()));
        volume.write(size_bytes + hole.start as u64, bits).await?;
    }
    Ok(())
}

/// The holes in a bitmap. Blocks that exist stay as they are: a rescued control plane may have forgotten that the volume
/// was prepared and used.
fn unwritten(bitmap: &Content) -> Vec<Range<usize>> {
    let mut end = 0;
    let hole = |piece: &Piece| {
        let start = end;
        end += piece.len as usize;
        piece.data.is_none().then_some(start..end)
    };
    bitmap.pieces.iter().filter_map(hole).collect()
}

/// Returns when the restore has finished or the volume is deleted. Fills the volume whenever no client has it. Calls
/// `progress` with the bytes that are present, all bytes, and why it stands still, if that is known.
///
/// # Errors
/// The control plane did not answer for 10 s.
pub async fn fill(
    mut control: ControlPlane,
    volume: &str,
    mut progress: impl FnMut(u64, u64, &str),
) -> Result<(), RestoreError> {
    let (mut volume, mut filler) = (volume.to_owned(), None::<Volume>);
    loop {
        let found = match control.volume(&volume, Generation::READER, CALL_WITHIN).await {
            Err(error) if error.reason() == Some(Reason::VolumeNotFound) => return Ok(()),
            found => found?,
        };
        let Some(restore) = found.restore else { return Ok(()) };
        // Another volume may get the name.
        volume = found.id;
        let (total, mut waits_for) =
            (found.geometry.unwrap_or_default().size_bytes, restore.waits_for);
        filler.take_if(|filler| filler.generation().0 != found.generation);
        if filler.is_none() && found.attachment.is_none() && restore.prepared {
            match attach_filler(&mut control, &volume).await {
                Ok(attachment) => {
                    // The volume's user will be elsewhere.
                    control.locality = Locality::None;
                    filler =
                        Some(Volume::open(control.clone(), attachment, &VolumeOptions::default()))
                }
                // Mostly a client was quicker. The next look tells.
                Err(error) => waits_for = error.to_string(),
            }
        }
        progress(total.saturating_sub(restore.absent_bytes.unwrap_or(total)), total, &waits_for);
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

async fn attach_filler(
    control: &mut ControlPlane,
    volume: &str,
) -> Result<Attachment, ControlError> {
    let request = v1::AttachVolumeRequest {
        volume: volume.to_owned(),
        client_name: "restore".to_owned(),
        client_token: client_token(),
        restore_role: v1::RestoreRole::Filler.into(),
        ..Default::default()
    };
    let Attached { map, token } = control.attach_as(&request, ATTACH_WITHIN).await?;
    Ok(Attachment { map, token, first_session: SessionId(1) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preparing_again_leaves_written_blocks_alone_even_if_their_bits_are_clear() {
        let (hole, cleared) =
            (Piece { len: 8, data: None }, Piece { len: 4, data: Some(vec![0; 4].into()) });
        assert_eq!(
            unwritten(&Content { pieces: vec![hole.clone(), cleared, hole] }),
            [0..8, 12..20]
        );
    }
}
