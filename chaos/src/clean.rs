//! Cleans up after a run: heals its faults, and deletes its volume.

use std::sync::Arc;

use anyhow::Context;

use crate::api::ZoneApi;
use crate::backends::RunningRegion;
use crate::faults::{Faults, blocking};
use crate::run::ChaosError;
use crate::undo::{UndoFile, UndoLog};

/// Heals the faults left by a killed run, and deletes its volume. Returns what it found.
///
/// # Errors
/// [`ChaosError::Busy`] during a run; [`ChaosError::Left`] if something cannot be undone.
pub async fn clean(region: &RunningRegion) -> Result<UndoLog, ChaosError> {
    if !region.undo.exists() {
        return Ok(UndoLog::default());
    }
    let Some((undo, left)) = UndoFile::open(&region.undo)? else { return Err(ChaosError::Busy) };
    let faults = Faults::new(region.backend.clone(), undo, left.faults.clone());
    undo_all(region, &faults).await.map_err(ChaosError::Left)?;
    Ok(left)
}

/// Heals all faults, deletes the volumes, and then the state file.
pub(crate) async fn undo_all(region: &RunningRegion, faults: &Arc<Faults>) -> anyhow::Result<()> {
    let all = faults.clone();
    let healed = blocking(move || all.heal_all()).await;
    // Always attempted, but an unhealed fault is the more important error.
    let deleted = delete_volumes(region, faults).await;
    healed.and(deleted)?;
    faults.record(|undo| undo.remove())
}

async fn delete_volumes(region: &RunningRegion, faults: &Arc<Faults>) -> anyhow::Result<()> {
    let volumes = faults.record(|undo| Ok(undo.volumes().to_vec()))?;
    if volumes.is_empty() {
        return Ok(());
    }
    // Any member forwards the call to the zone named in the id. Deleting by name needs every zone to answer.
    let zones = region.zones();
    let endpoints = zones.iter().flat_map(|zone| region.endpoints(zone)).collect();
    let mut api = ZoneApi::new("", endpoints)?;
    for volume in volumes {
        let id = faults.record(|undo| Ok(undo.id_or_name(&volume).to_owned()))?;
        let deleted = api.delete_volume(&id).await;
        deleted.with_context(|| format!("delete the volume {volume}"))?;
        faults.record(|undo| undo.deleted(&volume))?;
    }
    Ok(())
}
