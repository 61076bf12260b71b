//! Cleans up after a run: heals its faults, and deletes its volume.

use std::sync::Arc;

use anyhow::Context;

use crate::load::{crowd, side};
use crate::region::api::ZoneApi;
use crate::region::backends::client::MountClient;
use crate::region::backends::{RunningRegion, WithOperator};
use crate::region::faults::{Faults, blocking};
use crate::region::undo::{UndoFile, UndoLog};
use crate::run::ChaosError;

/// Heals the faults left by a killed run, and deletes its volume. Returns what it found.
///
/// # Errors
/// [`ChaosError::Busy`] during a run; [`ChaosError::Left`] if something cannot be undone.
pub async fn clean(region: &RunningRegion) -> Result<UndoLog, ChaosError> {
    if !region.undo.exists() {
        return Ok(UndoLog::default());
    }
    let Some((undo, left)) = UndoFile::open(&region.undo)? else { return Err(ChaosError::Busy) };
    let is_other = |identity: &&String| *identity != region.backend.identity() && !left.is_empty();
    if let Some(other) = left.region.as_ref().filter(is_other) {
        return Err(ChaosError::OtherProject(other.clone()));
    }
    let faults = Faults::new(Arc::new(WithOperator(region.clone())), undo, left.faults.clone());
    undo_all(region, &faults).await.map_err(ChaosError::Left)?;
    Ok(left)
}

/// Heals all faults, deletes the volumes and the added members, and then the state file.
pub(crate) async fn undo_all(region: &RunningRegion, faults: &Arc<Faults>) -> anyhow::Result<()> {
    let all = faults.clone();
    let healed = blocking(move || all.heal_all()).await;
    let client = MountClient::of(region);
    let healed = healed.and(blocking(move || client.clean()).await);
    // Always attempted, but an unhealed fault is the more important error.
    let deleted = delete_volumes(region, faults).await;
    // After the deletions, which the log orders behind any volume or member that was being added.
    let deleted = deleted.and(delete_crowds(region, faults).await);
    let removed = remove_members(region, faults).await;
    healed.and(deleted).and(removed)?;
    faults.record(|undo| undo.remove())
}

async fn delete_crowds(region: &RunningRegion, faults: &Faults) -> anyhow::Result<()> {
    for (zone, prefix) in faults.record(|undo| Ok(undo.left().crowds.clone()))? {
        let deleted = crowd::delete(ZoneApi::new(&zone, region.endpoints(&zone))?, &prefix).await;
        deleted.with_context(|| format!("delete the volumes {prefix}*"))?;
    }
    Ok(())
}

async fn remove_members(region: &RunningRegion, faults: &Faults) -> anyhow::Result<()> {
    for (zone, address) in faults.record(|undo| Ok(undo.left().members.clone()))? {
        let api = ZoneApi::new(&zone, region.endpoints(&zone))?;
        let removed = side::remove_member(region, api, &address).await;
        removed.with_context(|| format!("remove the member at {address}"))?;
    }
    Ok(())
}

async fn delete_volumes(region: &RunningRegion, faults: &Faults) -> anyhow::Result<()> {
    let volumes = faults.record(|undo| Ok(undo.left().volumes.clone()))?;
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::region::backends::BackendKind;
    use crate::region::backends::fake::FakeBackend;
    use crate::region::faults::{Fault, ProcessFault};
    use crate::region::undo::tests::open_again;

    #[tokio::test]
    async fn the_faults_of_one_project_are_not_healed_in_another() {
        let folder = tempfile::tempdir().unwrap();
        let region = RunningRegion {
            kind: BackendKind::Compose,
            processes: Vec::new(),
            backend: Arc::new(FakeBackend::new(false)),
            undo: folder.path().join("undo"),
        };
        let (mut undo, _) = open_again(&region.undo);
        undo.region("other").unwrap();
        undo.fault(&ProcessFault { process: "a-node-1".to_owned(), fault: Fault::Kill }).unwrap();
        drop(undo);
        assert!(clean(&region).await.is_err());
        assert_eq!(open_again(&region.undo).1.faults.len(), 1, "its record is lost");
    }
}
