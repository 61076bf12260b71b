//! Attaches a daemon's volume, or resumes the attachment saved in its folder.

use super::state::{KeptAttachment, SavedAttach, StateDir};
use super::{CONFIRM_WITHIN, DaemonConfig, DaemonError, held, reader};
use crate::control::{Attached, ControlPlane, VolumeMap};
use crate::volume::ATTACH_WITHIN;
use ashlar_proto::reason::Reason;

/// The saved attachment if it is still valid, otherwise a new one.
pub(super) async fn attach(
    config: &DaemonConfig,
    state: &StateDir,
    control: &mut ControlPlane,
) -> Result<(KeptAttachment, VolumeMap), DaemonError> {
    let kept = match state.load()? {
        Some(kept) if !kept.is(&config.volume) => {
            let (dir, kept) = (config.state_dir.clone(), kept.requested);
            return Err(DaemonError::OtherVolume { dir, kept });
        }
        kept => kept,
    };
    if reader::is_wanted(config, kept.as_ref()) {
        return reader::attach(config, state, control, kept).await;
    }
    // A reader's saved state is not an attachment.
    let is_attachment =
        |kept: &SavedAttach| !kept.attached.as_ref().is_some_and(KeptAttachment::is_readers);
    let mut kept = kept
        .filter(is_attachment)
        .unwrap_or_else(|| SavedAttach::new(&config.volume, config.read_only));
    if let Some(mut attached) = kept.attached.clone() {
        let cached = state.load_map(&mut attached)?;
        control.learn(&cached.members);
        match control.map(&attached.volume, &attached.token(), CONFIRM_WITHIN).await {
            Ok(Attached { map, token }) if map.generation == cached.generation => {
                attached.renew(token);
                // The volume may have grown while no daemon ran.
                state.save_size(map.geometry.size_bytes())?;
                return Ok((attached, map));
            }
            // A later attachment or a detach has ended ours: attach again.
            Ok(Attached { map, .. }) if map.generation > cached.generation => {
                tracing::warn!(ours = %cached.generation, now = %map.generation, "the saved attachment has ended");
                held::give_up(&config.state_dir)?;
                state.forget()?;
                kept = SavedAttach::new(&config.volume, config.read_only);
            }
            Ok(_older) => return Ok((attached, cached)),
            Err(error) if error.reason() == Some(Reason::VolumeNotFound) => {
                // The endpoint may belong to another cluster, which never had the volume.
                if cached.members.is_empty() {
                    return Err(error.into());
                }
                held::give_up(&config.state_dir)?;
                // If its own control plane has another volume of that name now, attach that one.
                let mut own = ControlPlane::new(&cached.members)?;
                if config.resume || own.map(&config.volume, &[], CONFIRM_WITHIN).await.is_err() {
                    return Err(error.into());
                }
                tracing::warn!(deleted = %attached.volume, "the volume was deleted, and another one has its name now");
                state.forget()?;
                kept = SavedAttach::new(&config.volume, config.read_only);
            }
            Err(error) => {
                tracing::warn!(%error, "the control plane does not answer; resuming the saved attachment");
                return Ok((attached, cached));
            }
        }
    }
    if config.resume {
        return Err(DaemonError::Over(config.state_dir.clone()));
    }
    // Saved before the call, so that after a crash the same token continues the same attachment.
    state.save(&kept)?;
    let (name, fenced_by) = (&config.client_name, config.old_client_fenced_by.as_deref());
    let attached = control
        .attach(&config.volume, name, &kept.client_token, config.force, fenced_by, ATTACH_WITHIN)
        .await
        .inspect_err(|error| {
            let undecided = matches!(error.reason(), None | Some(Reason::AdoptionPending));
            if !undecided && let Err(error) = state.forget() {
                tracing::warn!(%error, "cannot remove the state of a rejected attachment");
            }
        })?;
    let attachment = KeptAttachment::new(&attached.map, &attached.token);
    kept.attached = Some(attachment.clone());
    state.save(&kept)?;
    Ok((attachment, attached.map))
}
