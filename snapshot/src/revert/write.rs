//! Makes a volume equal to a snapshot in the repository.
//!
//! The volume is compared with the digests in the snapshot's indexes, so only the blocks that differ are fetched. That
//! also makes a second attempt cheap: what the first has written no longer differs.

use crate::SnapshotError;
use crate::progress::WorkProgress;
use crate::repository::reader::{SnapshotReader, pieces};
use crate::repository::{READ_BYTES_MAX, SEGMENT_BYTES};
use ashlar_client::device::IoError;
use ashlar_client::linked::written_parts;
use ashlar_client::{ClientError, Volume};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use std::collections::BTreeSet;
use std::ops::Range;

/// How much of the volume one query for its written parts covers.
const SURVEY_BYTES: u64 = 4 * SEGMENT_BYTES;
/// Parts of 1 MiB that are compared and written at a time.
const PARTS_AT_ONCE: usize = 8;

fn length(range: &Range<u64>) -> u32 {
    u32::try_from(range.end - range.start).unwrap_or(u32::MAX)
}

/// Writes all that differs. What the volume has beyond the snapshot's end is trimmed.
pub(super) async fn differences(
    snapshot: &SnapshotReader,
    volume: &Volume,
    progress: &WorkProgress,
) -> Result<(), SnapshotError> {
    let size = volume.geometry().size_bytes();
    for survey in pieces(0..size, SURVEY_BYTES) {
        progress.set("revert", survey.start, size);
        let written = written_parts(volume, survey.start, length(&survey)).await?;
        let written = BTreeSet::from_iter(written);
        let may_differ =
            |part: &Range<u64>| written.contains(&part.start) || snapshot.has_packs_at(part.start);
        let parts: Vec<_> = pieces(survey, READ_BYTES_MAX).filter(may_differ).collect();
        let mut done = stream::iter(parts)
            .map(|part| write_part(snapshot, volume, part).boxed())
            .buffered(PARTS_AT_ONCE);
        while let Some(end) = done.try_next().await? {
            progress.set("revert", end, size);
        }
    }
    Ok(())
}

/// Returns where the part ends.
async fn write_part(
    snapshot: &SnapshotReader,
    volume: &Volume,
    part: Range<u64>,
) -> Result<u64, SnapshotError> {
    let differing = match volume.read(part.start, length(&part)).await {
        Ok(present) => snapshot.differing(part.start, present).await?,
        // Writing is how a damaged block is mended.
        Err(IoError::Damaged) => Some(part.clone()),
        Err(error) => return Err(ClientError::from(error).into()),
    };
    let Some(range) = differing else { return Ok(part.end) };
    let written = match snapshot.read(range.clone()).await? {
        Some(data) => volume.write(range.start, data).await,
        // The whole part is trimmed if that is right, so that its space is freed.
        None if !snapshot.has_data_in(part.clone()).await? => {
            volume.discard(part.start, length(&part).into()).await
        }
        None => volume.discard(range.start, length(&range).into()).await,
    };
    written.map(|()| part.end).map_err(|error| ClientError::from(error).into())
}
