//! Read access for a daemon while another client may have the volume attached (docs/internals/decisions/0021).
//!
//! The control plane commits nothing for readers, so there is no attachment to resume or to end. The daemon's folder
//! keeps the token and the map for a start without a control plane.

use super::config::DaemonConfig;
use super::state::{KeptAttachment, SavedAttach, StateDir};
use super::timeouts::CONFIRM_WITHIN;
use crate::control::{Attached, ControlError, ControlPlane, SnapshotPin, VolumeMap};
use crate::daemon_api::error::DaemonError;
use crate::snapshot_reader::names_snapshot;
use crate::volume::ATTACH_WITHIN;
use ashlar_proto::reason::{ErrorReason, Reason};

/// Whether the daemon should run as a reader. If its folder has a saved attachment, it resumes that instead, and
/// rejects writes.
pub(super) fn is_wanted(config: &DaemonConfig, kept: Option<&SavedAttach>) -> bool {
    let reads = |kept: &SavedAttach| {
        kept.read_only && kept.attached.as_ref().is_none_or(KeptAttachment::is_readers)
    };
    config.read_only && kept.is_none_or(reads)
}

/// Gets the map and a read token from the control plane, or from the folder if the control plane does not answer.
pub(super) async fn attach(
    config: &DaemonConfig,
    state: &StateDir,
    control: &mut ControlPlane,
    kept: Option<SavedAttach>,
) -> Result<(KeptAttachment, VolumeMap), DaemonError> {
    let mut kept = kept.unwrap_or_else(|| SavedAttach::new(&config.volume, true));
    let known = match &mut kept.attached {
        Some(attached) => {
            let map = state.load_map(attached)?;
            control.learn(&map.members);
            Some((attached.clone(), map))
        }
        None => None,
    };
    let within = if known.is_some() { CONFIRM_WITHIN } else { ATTACH_WITHIN };
    // After a restart the snapshot stays the same, also if another one has got its name.
    let saved = known.as_ref().and_then(|(attached, map)| {
        let pin = SnapshotPin { number: attached.snapshot?, size_bytes: attached.size_bytes() };
        Some((pin, attached.id(), map.name.clone()))
    });
    let asked = match saved {
        Some((pin, id, name)) => {
            control.snapshot = Some(pin);
            let asked = control.attach_snapshot(&id, &config.client_name, within).await;
            asked.map(|attached| under_name(attached, name))
        }
        None if names_snapshot(&config.volume) => {
            control.attach_snapshot(&config.volume, &config.client_name, within).await
        }
        // Programs still have the file open, and another volume may have got its name meanwhile.
        None if let Some((attached, map)) = known.as_ref().filter(|_| config.resume) => {
            let asked = control.attach_reader(&attached.id(), &config.client_name, within).await;
            asked.map(|attached| under_name(attached, map.name.clone()))
        }
        None => control.attach_reader(&config.volume, &config.client_name, within).await,
    };
    let Attached { map, token } = match (asked, known) {
        (Ok(attached), _) => attached,
        // A daemon that resumes has programs waiting for it. They get errors from the nodes.
        (Err(ControlError::Refused(mut error)), Some(_))
            if error.exact_reason() == Some(ErrorReason::SnapshotNotFound) && !config.resume =>
        {
            error.message = format!(
                "the snapshot that this host had attached was deleted; run `ashlar detach {}` first",
                config.volume
            );
            return Err(ControlError::Refused(error).into());
        }
        (Err(error), Some(known)) if error.reason() != Some(Reason::VolumeNotFound) => {
            tracing::warn!(%error, "the control plane does not answer; reading with the saved token and map");
            return Ok(known);
        }
        (Err(error), _) => return Err(error.into()),
    };
    let mut attachment = KeptAttachment::new(&map, &token);
    attachment.snapshot = control.snapshot.map(|pin| pin.number);
    kept.attached = Some(attachment.clone());
    state.save(&kept)?;
    Ok((attachment, map))
}

/// Commands find an attachment by the name under which it began.
fn under_name(Attached { map, token }: Attached, name: String) -> Attached {
    Attached { map: VolumeMap { name, ..map }, token }
}
