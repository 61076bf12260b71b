//! Which snapshots in the repository a volume may be reverted to. The library asks before a revert, and its worker again.

use crate::v1;
use ashlar_types::ByteSize;

/// Why a volume of this size cannot be reverted to a snapshot in the repository, with the way on.
#[must_use]
pub fn obstacle(snapshot: &v1::Snapshot, volume_bytes: u64) -> Option<String> {
    let id = &snapshot.id;
    let accept = format!(
        "`ashlar snapshot restore {id} NEW_VOLUME --accept-doubts` makes a new volume of it"
    );
    if snapshot.purge_unix_millis != 0 {
        Some(format!("the snapshot is deleted; `ashlar snapshot undelete {id}` brings it back"))
    } else if !snapshot.damage.is_empty() {
        Some(format!("the snapshot is damaged: {}", snapshot.damage))
    } else if snapshot.grade() != v1::SnapshotGrade::Consistent {
        Some(format!("the snapshot is not proven consistent; {accept}"))
    } else if snapshot.size_bytes > volume_bytes {
        let size = ByteSize(snapshot.size_bytes);
        Some(format!(
            "the snapshot has {size}, which is more than the volume; grow the volume first"
        ))
    } else {
        None
    }
}
