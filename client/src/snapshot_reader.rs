//! Lets a reader see a local snapshot of a volume instead of its present content.
//!
//! The control plane knows nothing of this: the reader has an ordinary reader's token, and names the snapshot in each
//! request, as the base of a linked clone does. A primary refuses a snapshot that its chunk no longer has, and a
//! snapshot's number is never used again, so a deletion leads to errors and never to other data.

use crate::control::{
    Attached, ControlError, ControlPlane, SnapshotPin, VolumeMap, per_member_timeout,
};
use crate::snapshot_name::SnapshotName;
use ashlar_proto::convert::ConvertError;
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::v1;
use ashlar_types::layers::parse_local_snapshot_id;
use std::time::Duration;

/// Whether the text names a snapshot. No volume has an `@` in its name.
#[must_use]
pub fn names_snapshot(text: &str) -> bool {
    text.contains('@')
}

fn refusal(reason: ErrorReason, why: String) -> ControlError {
    ControlError::Refused(Box::new(reason.error(why)))
}

impl ControlPlane {
    /// Gets read access to the local snapshot `VOLUME@NAME`. A volume that is opened with this control plane then shows
    /// that snapshot.
    ///
    /// # Errors
    /// There is no such snapshot, it is damaged, or no member answered within `within`.
    #[doc(hidden)]
    pub async fn attach_snapshot(
        &mut self,
        snapshot: &str,
        client_name: &str,
        within: Duration,
    ) -> Result<Attached, ControlError> {
        let (found, label) = self.find_local_snapshot(snapshot, within).await?;
        if !found.damage.is_empty() {
            let why = format!("{snapshot} is damaged: {}", found.damage);
            return Err(refusal(ErrorReason::IncorrectState, why));
        }
        let (_, number) =
            parse_local_snapshot_id(&found.id).ok_or(ConvertError::Missing("snapshot.id"))?;
        let pin = SnapshotPin { number, size_bytes: found.size_bytes };
        let Attached { map, token } =
            self.attach_reader(&found.volume_id, client_name, within).await?;
        let name = if map.name.is_empty() { found.id } else { format!("{}@{label}", map.name) };
        self.snapshot = Some(pin);
        Ok(Attached { map: VolumeMap { name, ..pin.confine(map)? }, token })
    }

    /// Returns the snapshot, and the label by which it was named.
    async fn find_local_snapshot<'a>(
        &mut self,
        snapshot: &'a str,
        within: Duration,
    ) -> Result<(v1::Snapshot, &'a str), ControlError> {
        let invalid = |why| refusal(ErrorReason::InvalidParameter, why);
        let name = SnapshotName::parse(snapshot).map_err(invalid)?;
        // `latest` may mean a backup, and would mean another snapshot after a restart.
        let (Some((volume, label)), false) = (snapshot.split_once('@'), name.is_relative()) else {
            return Err(invalid(format!(
                "{snapshot} is not the name or the id of a local snapshot; `ashlar snapshot show` finds those"
            )));
        };
        let request =
            v1::ListLocalSnapshotsRequest { volume: volume.to_owned(), ..Default::default() };
        let listed = self.call(within, per_member_timeout(within), &request).await?.snapshots;
        let missing = || {
            let why = format!("no local snapshot {snapshot}; see `ashlar snapshot list --local`");
            refusal(ErrorReason::SnapshotNotFound, why)
        };
        Ok((name.among_local(listed).ok_or_else(missing)?, label))
    }
}
