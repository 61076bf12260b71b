//! What a worker does unasked: watches its repository, saves the zone's access, protects volumes with one replica
//! left, looks for faults, and collects garbage. Every worker does all of it; none of it needs to be done only once.

use super::{ControlCalls, SnapshotWorker};
use crate::access::{self, ZoneAccess};
use crate::operations::{self, NewOperation};
use crate::repository::{location, lock};
use crate::{SnapshotError, take, unix_millis};
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::v1;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const HOUR: Duration = Duration::from_secs(3_600);
/// Interval of the quick chores.
const TICK: Duration = Duration::from_secs(1);
/// Interval between checks of a repository that works, and their timeout.
const CHECK_EVERY: Duration = Duration::from_secs(20);
/// Interval between questions to the zones of the region, once all have answered.
const REGION_EVERY: Duration = Duration::from_secs(60);
/// Interval between looks at the zone, for each thousand volumes.
const LOOK_EVERY: Duration = Duration::from_secs(3);
/// The schedule of protective snapshots, and how many are kept of a volume.
const PROTECTIVE: (&str, u32) = ("protective", 2);
/// Volumes at risk whose catalogs are read in one look.
const AT_RISK_MAX: usize = 64;

impl SnapshotWorker {
    pub(super) async fn chores(&self, control: &ControlCalls) {
        let region = async {
            for round in 0..u64::MAX {
                control
                    .learn_installations(
                        round.is_multiple_of(REGION_EVERY.as_secs() / LOOK_EVERY.as_secs()),
                    )
                    .await;
                sleep(LOOK_EVERY).await;
            }
        };
        tokio::join!(
            self.watch(),
            self.look(control),
            self.find_faults(control),
            self.collect(),
            self.count_snapshots(),
            self.remember_cells(control),
            region
        );
    }

    async fn watch(&self) {
        let mut checked = Instant::now();
        loop {
            let mut folder_fault = v1::FolderFault::Unspecified;
            let check = async {
                let opened = || lock(&self.repository).as_ref().map(|(_, id)| id.clone());
                let of_zone = lock(&self.zone_repository).clone().filter(|id| !id.is_empty());
                if of_zone.zip(opened()).is_some_and(|(of_zone, own)| of_zone != own) {
                    self.close_repository();
                }
                let repository = self.repository().await?;
                let known = opened().unwrap_or_default();
                if checked.elapsed() >= CHECK_EVERY {
                    checked = Instant::now();
                    repository.id().await?;
                }
                Ok(known)
            };
            let slow = |_| {
                Err(SnapshotError::Repository(format!(
                    "the repository did not answer in {CHECK_EVERY:?}"
                )))
            };
            let check = async {
                let outcome: Result<String, SnapshotError> = check.await;
                if outcome.as_ref().is_err_and(|error| !matches!(error, SnapshotError::Control(_)))
                {
                    folder_fault = self.folder_fault().await;
                }
                outcome
            };
            let outcome = timeout(CHECK_EVERY, check).await.unwrap_or_else(slow);
            // A zone that does not answer has its own check.
            let error =
                outcome.as_ref().err().filter(|error| !matches!(error, SnapshotError::Control(_)));
            let error = error.map(ToString::to_string).unwrap_or_default();
            if outcome.is_err() {
                *lock(&self.repository) = None;
            }
            {
                let mut status = lock(&self.status);
                if !error.is_empty() && status.error.is_empty() {
                    tracing::warn!("{error}");
                }
                (status.repository, status.error) = (outcome.unwrap_or_default(), error);
                status.folder_fault = folder_fault.into();
            }
            sleep(TICK).await;
        }
    }

    async fn folder_fault(&self) -> v1::FolderFault {
        let text = self.settings().repository.clone();
        let is_expected = lock(&self.zone_repository).as_ref().is_some_and(|id| !id.is_empty());
        let look = move || location::folder_fault(&text, is_expected);
        tokio::task::spawn_blocking(look).await.unwrap_or_default()
    }

    async fn look(&self, control: &ControlCalls) {
        let (mut saved, mut saved_at) = (ZoneAccess::default(), Instant::now());
        let mut was_at_risk = Vec::new();
        loop {
            let look = async {
                let mut access = access::of_own_zone(control).await?;
                self.project_counts.follow(&access);
                let at_risk = access.volumes.iter_mut().filter_map(|volume| {
                    std::mem::take(&mut volume.last_replica).then(|| volume.id.clone())
                });
                let at_risk: Vec<String> = at_risk.collect();
                // Each answer has a new token, which is worth saving only now and then.
                let has_changed =
                    ZoneAccess { token: saved.token.clone(), ..access.clone() } != saved;
                if !access.token.is_empty() && (has_changed || saved_at.elapsed() >= HOUR) {
                    self.repository().await?.set(&access::path(&access), &access).await?;
                    (saved, saved_at) = (access, Instant::now());
                }
                // A failover or a restart may leave one replica for a moment.
                let before = std::mem::replace(&mut was_at_risk, at_risk.clone());
                self.protect(
                    control,
                    at_risk.into_iter().filter(|id| before.binary_search(id).is_ok()).collect(),
                )
                .await
            };
            if let Err(error) = look.await {
                tracing::debug!(%error, "cannot look at the zone");
            }
            sleep(LOOK_EVERY * u32::try_from(saved.volumes.len() / 1_000 + 1).unwrap_or(1)).await;
        }
    }

    /// Starts a snapshot of one volume at risk, if the zone's budget allows it.
    async fn protect(
        &self,
        control: &ControlCalls,
        mut at_risk: Vec<String>,
    ) -> Result<(), SnapshotError> {
        let (per_hour, now) = (u64::from(self.settings().protective_per_hour), unix_millis());
        if at_risk.is_empty() || per_hour == 0 {
            return Ok(());
        }
        // One at a time in a zone: its last replicas have enough to do.
        let states =
            [v1::OperationState::Pending, v1::OperationState::Running].map(Into::into).into();
        let (kind, subject) = (operations::CREATE, PROTECTIVE.0.to_owned());
        let open = v1::ListOperationsRequest {
            kind: kind.to_owned(),
            subject: subject.clone(),
            states,
            ..Default::default()
        };
        if !control.call(&open).await?.operations.is_empty() {
            return Ok(());
        }
        rand::seq::SliceRandom::shuffle(at_risk.as_mut_slice(), &mut rand::rng());
        let (repository, mut chosen) = (self.repository().await?, None);
        for id in at_risk.into_iter().take(AT_RISK_MAX) {
            let catalog = repository.catalog(take::volume_id(&id)?).await?;
            let last =
                catalog.entries.iter().rfind(|entry| entry.is_live()).map(|entry| &entry.snapshot);
            let is_protected = last.is_some_and(|last| {
                last.schedule == subject
                    && Duration::from_millis(now.abs_diff(last.taken_unix_millis)) < HOUR
            });
            // Increments come first: they cost least.
            chosen = chosen.max((!is_protected).then_some((last.is_some(), id)));
        }
        let Some((_, id)) = chosen else { return Ok(()) };
        let request = v1::CreateSnapshotRequest {
            volumes: vec![id],
            from_any_committed: true,
            recut: true,
            schedule: subject.clone(),
            keep: PROTECTIVE.1,
            ..Default::default()
        };
        // The zone takes each token once, so its workers share the budget.
        let client_token = format!("protective-{}", now * per_hour / 3_600_000);
        let new = NewOperation::new(kind, subject, &request, &client_token);
        match self.start(control, new).await {
            Err(error) if error.reason() != ErrorReason::IdempotentParameterMismatch => Err(error),
            _ => Ok(()),
        }
    }

    /// Collects where something was deleted, and everywhere about once a day, at a random time. It then also looks for
    /// objects that are missing.
    async fn collect(&self) {
        let next_sweep = || Instant::now() + (HOUR * 48).mul_f64(rand::random());
        let mut sweep = next_sweep();
        loop {
            sleep(TICK).await;
            let Some((repository, _)) = lock(&self.repository).clone() else { continue };
            if Instant::now() >= sweep {
                self.collect_soon(repository.volumes("").await.unwrap_or_default());
                if let Err(error) = repository.mark_incomplete().await {
                    tracing::warn!("cannot check the snapshots for missing objects: {error}");
                }
                self.faults.look_soon();
                sweep = next_sweep();
            }
            let volumes = std::mem::take(&mut *lock(&self.to_collect));
            for volume in volumes {
                if let Err(error) = repository.collect(volume, unix_millis()).await {
                    tracing::warn!(%volume, "cannot free the space of deleted snapshots: {error}");
                }
            }
        }
    }
}
