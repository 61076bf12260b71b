//! Creates the volume of a restore or a clone, and tells the zone how much data it will get. A zone that overcommits
//! refuses a copy that would fill a store.

use crate::SnapshotError;
use crate::progress::WorkProgress;
use crate::repository::Repository;
use crate::repository::reader::SnapshotReader;
use crate::worker::ControlCalls;
use ashlar_client::control::ControlError;
use ashlar_proto::v1;
use std::sync::Arc;

/// Stores take space in parts of this size, however little of a part is written.
const PART_BYTES: u64 = 1 << 20;

/// Sends a request whose `restore_source` is a snapshot in this repository.
pub(crate) async fn create_volume(
    (repository, control): (&Arc<Repository>, &ControlCalls),
    request: v1::CreateVolumeRequest,
    progress: &WorkProgress,
) -> Result<v1::CreateVolumeResponse, SnapshotError> {
    let (volume, entry) = repository.find(&request.restore_source).await?;
    let reader = match SnapshotReader::open(repository, volume, &entry).await {
        // The fill reports the damage. This request may also repeat one whose volume has to be found again.
        Err(SnapshotError::Damaged(_)) => return control.call(&request).await,
        reader => reader?,
    };
    // The manifest alone gives an upper bound. Only if that does not fit are the indexes worth reading.
    let at_most = reader.diff(None, 0, true).await?.ranges.iter().map(|range| range.length).sum();
    match control.call(&v1::CreateVolumeRequest { data_bytes: at_most, ..request.clone() }).await {
        Err(SnapshotError::Control(ControlError::Refused(refusal)))
            if refusal.metadata.contains_key("data_bytes") =>
        {
            let data_bytes = bytes_of_parts(&reader, progress).await?;
            control.call(&v1::CreateVolumeRequest { data_bytes, ..request }).await
        }
        answer => answer,
    }
}

/// The size of all parts in which a snapshot has any data.
async fn bytes_of_parts(
    reader: &SnapshotReader,
    progress: &WorkProgress,
) -> Result<u64, SnapshotError> {
    let (mut offset, mut counted_to, mut bytes) = (0, 0, 0);
    loop {
        progress.set("count", offset, reader.manifest.size);
        let page = reader.diff(None, offset, false).await?;
        for range in page.ranges.iter().filter(|range| !range.hole) {
            let start = (range.offset / PART_BYTES * PART_BYTES).max(counted_to);
            counted_to = (range.offset + range.length).next_multiple_of(PART_BYTES);
            bytes += counted_to - start;
        }
        if page.next_offset == 0 {
            return Ok(bytes);
        }
        offset = page.next_offset;
    }
}
