//! Decides whether the attachment saved in a folder is this host's to resume or to end, and names the cause if not.

use super::claim::AttachmentClaim;
use super::config::DaemonConfig;
use super::state::{SavedAttach, StateDir};
use crate::control::{ControlError, ControlPlane, VolumeMap};
use crate::daemon_api::error::DaemonError;
use crate::holder;
use crate::origin::Provenance;
use ashlar_proto::address::Address;
use ashlar_proto::connector::Transport;
use ashlar_proto::reason::{ApiError, Reason};
use std::time::Duration;

/// Timeout for endpoints that are not known as members. They may all have been replaced.
const STRANGER_WITHIN: Duration = Duration::from_secs(1);

pub(super) const OUTDATED: &str =
    "is out of date: it was rolled back, or a clone of it has resumed the attachment";
pub(super) const RUNS_ELSEWHERE: &str =
    "is a clone: the attachment's client is running on another host";

/// How the folder's state relates to this process.
pub(super) fn provenance(state: &StateDir, kept: &SavedAttach) -> Provenance {
    match state.origin.provenance(kept.origin.as_ref()) {
        _ if kept.superseded => Provenance::Copy(OUTDATED.to_owned()),
        // A holder does not outlive a boot, and its mount needs the same generation.
        Provenance::OtherBoot if matches!(holder::status(&state.dir), Ok(Some(_))) => {
            Provenance::SameLock
        }
        provenance => provenance,
    }
}

/// The refusal of a folder; `cause` completes "it ...".
pub(super) fn in_use(state: &StateDir, cause: &str) -> DaemonError {
    let message = format!(
        "the state in {} {cause}; delete that folder to leave the volume to its client, or use --force to \
         fence that client",
        state.dir.display()
    );
    ControlError::Refused(Box::new(ApiError::new(Reason::VolumeInUse, message))).into()
}

/// Records that a later process has the attachment. Otherwise repeated starts would count past it.
pub(super) fn note_superseded(state: &StateDir, kept: &SavedAttach) -> Result<(), DaemonError> {
    Ok(state.save(&SavedAttach { superseded: true, ..kept.clone() })?)
}

/// Refuses an attachment of another installation than that of the endpoints: its volume is not the one asked for.
/// Only warns if the attachment's own members do not confirm that, because a restart must not depend on them.
pub(super) async fn check_installation(
    config: &DaemonConfig,
    saved: &VolumeMap,
) -> Result<(), DaemonError> {
    let is_member =
        |at: &String| saved.members.iter().any(|member| member == Address::new(at).authority());
    if config.resume || saved.members.is_empty() || config.endpoints.iter().any(is_member) {
        return Ok(());
    }
    let asked = ControlPlane::new(&config.endpoints)?.size(saved.volume, STRANGER_WITHIN).await;
    if !asked.is_err_and(|error| {
        matches!(error.reason(), Some(Reason::VolumeNotFound | Reason::UnknownZone))
    }) {
        return Ok(());
    }
    let kept =
        format!("{} in another installation (at {})", saved.volume, saved.members.join(", "));
    let error = DaemonError::OtherVolume { dir: config.state_dir.clone(), kept };
    match ControlPlane::new(&saved.members)?.size(saved.volume, STRANGER_WITHIN).await {
        Ok(_) => return Err(error),
        // Through another zone, a deleted volume looks the same.
        Err(own) if own.reason() == Some(Reason::VolumeNotFound) => {}
        Err(_) => tracing::warn!("unless its volume was deleted, {error}"),
    }
    Ok(())
}

/// Refuses to end an attachment that is in force and belongs to another copy of the folder.
pub(super) async fn check_detach(
    state: &StateDir,
    kept: &SavedAttach,
    control: &mut ControlPlane,
    within: Duration,
) -> Result<(), DaemonError> {
    let Some(saved) = &kept.attached else { return Ok(()) };
    let now = match control.map(&saved.volume, &saved.token(), within).await {
        Ok(now) if now.map.generation.0 == saved.generation => now,
        Err(error) if error.reason() != Some(Reason::VolumeNotFound) => return Err(error.into()),
        Ok(_) | Err(_) => return Ok(()),
    };
    match provenance(state, kept) {
        Provenance::Copy(cause) => return Err(in_use(state, &cause)),
        Provenance::OtherBoot if control.is_client_running(&saved.volume).await? => {
            return Err(in_use(state, RUNS_ELSEWHERE));
        }
        Provenance::OtherBoot | Provenance::SameLock => {}
    }
    if is_superseded(control.transport(), state, &now.map, now.token).await {
        note_superseded(state, kept)?;
        return Err(in_use(state, OUTDATED));
    }
    Ok(())
}

/// Whether a node knows a later process than the folder does. Ends the sessions of the folder's own processes.
pub(super) async fn is_superseded(
    transport: Transport,
    state: &StateDir,
    map: &VolumeMap,
    token: Vec<u8>,
) -> bool {
    // A full disk must not prevent a detach.
    let Ok(start) = state.next_sessions() else { return false };
    AttachmentClaim::begin(transport, map, token, start).await.is_superseded
}
