//! What a worker tells `health` about snapshots: known damage, scheduled volumes without a good snapshot, and restores
//! whose snapshot nothing keeps.

use super::{ControlCalls, SnapshotWorker};
use crate::repository::catalog::CatalogEntry;
use crate::repository::{Repository, lock};
use crate::{DamagedObject, SnapshotError, take};
use ashlar_proto::v1::{self, OperationState};
use ashlar_types::VolumeId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::timeout;

/// Interval between looks while nothing is wrong, and while something is.
const LOOK_EVERY: [Duration; 2] = [Duration::from_secs(20), Duration::from_secs(3)];
/// Volumes with damage, and scheduled volumes, whose catalogs are read in one look.
const VOLUMES_MAX: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct KnownFaults {
    /// The result of the last look.
    found: Mutex<Vec<String>>,
    /// Damage that is not in its catalog yet.
    unmarked: Mutex<BTreeMap<VolumeId, DamagedObject>>,
    /// The snapshots of the volumes that are being restored without a pin.
    unpinned: Mutex<BTreeMap<String, String>>,
    /// The repository was accepted, and may have lost objects along with its marker.
    is_unchecked: AtomicBool,
    has_changed: Notify,
}

/// Keeps a restore among those without a pin.
pub(crate) struct UnpinnedRestore<'a>(&'a KnownFaults, &'a str);

impl Drop for UnpinnedRestore<'_> {
    fn drop(&mut self) {
        lock(&self.0.unpinned).remove(self.1);
    }
}

impl KnownFaults {
    pub(super) fn sentences(&self) -> Vec<String> {
        let unpinned = |(volume, snapshot)| {
            format!(
                "{volume} is being restored from {snapshot}, which is not pinned: a purge would make it hang. Let the zone write to the repository"
            )
        };
        let unmarked = |(volume, damage)| format!("a snapshot of {volume} is damaged: {damage}");
        let mut all = lock(&self.found).clone();
        all.extend(self.is_unchecked.load(Ordering::Relaxed).then(|| {
            "the repository was accepted as it is, and its snapshots are being checked for missing objects".to_owned()
        }));
        all.extend(lock(&self.unpinned).iter().take(VOLUMES_MAX).map(unpinned));
        all.extend(lock(&self.unmarked).iter().take(VOLUMES_MAX).map(unmarked));
        all
    }

    /// A read has met damage. The next look marks the snapshots that share it.
    pub(crate) fn note_damage(&self, volume: VolumeId, damage: &DamagedObject) {
        lock(&self.unmarked).insert(volume, damage.clone());
        self.look_soon();
    }

    pub(crate) fn note_unpinned<'a>(
        &'a self,
        volume: &'a str,
        snapshot: &str,
    ) -> UnpinnedRestore<'a> {
        lock(&self.unpinned).insert(volume.to_owned(), snapshot.to_owned());
        UnpinnedRestore(self, volume)
    }

    /// The next look checks that every snapshot has all its objects.
    pub(crate) fn note_unchecked(&self) {
        self.is_unchecked.store(true, Ordering::Relaxed);
        self.look_soon();
    }

    pub(crate) fn look_soon(&self) {
        self.has_changed.notify_one();
    }
}

/// The look at scheduled volumes, which goes round them.
#[derive(Default)]
struct ScheduledVolumes {
    next: usize,
    /// Those that had no good snapshot.
    lacking: BTreeSet<String>,
}

impl SnapshotWorker {
    pub(super) async fn find_faults(&self, control: &ControlCalls) {
        let mut scheduled = ScheduledVolumes::default();
        loop {
            let is_well = match self.look_for_faults(control, &mut scheduled).await {
                Ok(is_well) => is_well,
                Err(error) => {
                    tracing::debug!(%error, "cannot look for faults of snapshots");
                    false
                }
            };
            timeout(
                if is_well { LOOK_EVERY[0] } else { LOOK_EVERY[1] },
                self.faults.has_changed.notified(),
            )
            .await
            .ok();
        }
    }

    /// Returns whether there is none.
    async fn look_for_faults(
        &self,
        control: &ControlCalls,
        scheduled: &mut ScheduledVolumes,
    ) -> Result<bool, SnapshotError> {
        let (repository, mut has_checked) = (self.repository().await?, false);
        let (unmarked, mut marked) = (lock(&self.faults.unmarked).clone(), Vec::new());
        for (volume, damage) in unmarked {
            marked.extend(repository.mark_damage(volume, &damage).await.map(|()| volume));
        }
        let mut flags = repository.damage_flags().await?;
        if flags.is_unchecked || self.faults.is_unchecked.load(Ordering::Relaxed) {
            self.faults.is_unchecked.store(true, Ordering::Relaxed);
            repository.mark_incomplete().await?;
            if flags.is_unchecked {
                repository.clear_unchecked().await?;
            }
            flags = repository.damage_flags().await?;
            has_checked = true;
        }
        let mut flagged = flags.volumes;
        // The other zones of the region tell of their own.
        flagged.retain(|volume| {
            let zone = volume.zone.to_string();
            zone == self.zone || !lock(&control.installations).contains_key(&zone)
        });
        let mut found = Vec::new();
        for volume in flagged.into_iter().take(VOLUMES_MAX) {
            match repository.damaged_snapshots(volume).await {
                Ok(mut damaged) => {
                    damaged.iter_mut().for_each(|snapshot| self.mark_foreign(snapshot));
                    found.extend(damage_sentence(&damaged));
                }
                Err(error @ SnapshotError::Damaged(_)) => found.push(error.to_string()),
                Err(error) => return Err(error),
            }
        }
        // Without the zone, what is known of its schedules stays.
        let has_looked = scheduled.look(&repository, control).await.is_ok();
        found.extend(scheduled.lacking.iter().map(|volume| {
            format!("{volume} is scheduled, but has no good snapshot since the schedule's last run: take one with `ashlar snapshot create {volume}`")
        }));
        *lock(&self.faults.found) = found;
        // Only now, so that `health` is not ok between the check and its result.
        self.faults.is_unchecked.fetch_and(!has_checked, Ordering::Relaxed);
        lock(&self.faults.unmarked).retain(|volume, _| !marked.contains(volume));
        Ok(has_looked && self.faults.sentences().is_empty())
    }
}

fn damage_sentence(damaged: &[v1::Snapshot]) -> Option<String> {
    let (v1::Snapshot { id, volume_name, damage, foreign, .. }, older) = damaged.split_last()?;
    let others =
        if older.is_empty() { String::new() } else { format!(", with {} older", older.len()) };
    let remedy = match foreign {
        true => "It belongs to another installation: tell its operator",
        false => "Copy it back from another repository, or `ashlar snapshot delete` it",
    };
    Some(format!("{id} of {volume_name} is damaged{others}: {damage}. {remedy}"))
}

impl ScheduledVolumes {
    async fn look(
        &mut self,
        repository: &Repository,
        control: &ControlCalls,
    ) -> Result<(), SnapshotError> {
        let schedules = control.call(&v1::ListSnapshotSchedulesRequest::default()).await?.schedules;
        let begun = schedules.iter().filter(|schedule| !schedule.last_operation.is_empty());
        let all: Vec<_> =
            begun.flat_map(|one| one.volumes.iter().map(move |volume| (volume, one))).collect();
        let again =
            all.iter().filter(|(volume, _)| self.lacking.contains(*volume)).take(VOLUMES_MAX);
        let others =
            all.iter().cycle().skip(self.next % all.len().max(1)).take(VOLUMES_MAX.min(all.len()));
        let mut lacking = BTreeSet::new();
        for (volume, schedule) in again.chain(others) {
            if !lacking.contains(*volume)
                && lacks_snapshot(repository, control, volume, schedule).await?
            {
                lacking.insert((*volume).clone());
            }
        }
        (self.next, self.lacking) = (self.next + VOLUMES_MAX, lacking);
        Ok(())
    }
}

/// Whether a volume has no recent good snapshot, and its schedule is not taking one. The zone itself tells of late ones.
async fn lacks_snapshot(
    repository: &Repository,
    control: &ControlCalls,
    volume: &str,
    schedule: &v1::SnapshotSchedule,
) -> Result<bool, SnapshotError> {
    let is_good = |entry: &CatalogEntry| {
        // The first holds whatever the clocks show.
        let is_recent = entry.owner == schedule.last_operation
            || entry.snapshot.taken_unix_millis >= schedule.succeeded_unix_millis;
        is_recent && entry.is_live() && entry.is_consistent()
    };
    let has_none = async || match repository.catalog(take::volume_id(volume)?).await {
        Err(SnapshotError::Damaged(_)) => Ok(true),
        catalog => catalog.map(|catalog| !catalog.entries.iter().any(is_good)),
    };
    if !has_none().await? || control.has_volume(volume).await == Some(false) {
        return Ok(false);
    }
    let last =
        control.call(&v1::GetOperationRequest { operation: schedule.last_operation.clone() }).await;
    let state = last.ok().and_then(|last| last.operation).unwrap_or_default().state();
    // It may have succeeded since the first read.
    Ok(!matches!(state, OperationState::Pending | OperationState::Running) && has_none().await?)
}
