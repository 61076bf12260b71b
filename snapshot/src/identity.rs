//! Which repositories a worker may use. An empty mount point would otherwise become a second repository, whose
//! snapshots vanish with the next mount.
//!
//! The zone knows the id of its repository, and that repository the ids of its copy targets. Each member also keeps the
//! first in a file, for when the zone does not answer or is below feature level 4.

use crate::repository::{Repository, lock};
use crate::worker::ControlCalls;
use crate::{SnapshotError, SnapshotWorker};
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::v1;
use object_store::path::Path;
use std::sync::Arc;

fn refusal(why: String) -> SnapshotError {
    SnapshotError::Refused(ErrorReason::NoRepository, why)
}

/// Fails unless the location holds one of these repositories. `otherwise` says how to use it all the same.
async fn check(
    repository: &Repository,
    known: &[String],
    otherwise: &str,
) -> Result<(), SnapshotError> {
    let problem = match repository.id().await {
        Ok(id) if known.contains(&id) => return Ok(()),
        Ok(_) => format!("{} holds another repository than before", repository.location),
        Err(SnapshotError::Refused(ErrorReason::NoRepository, why)) => why,
        Err(error) => return Err(error),
    };
    Err(refusal(format!("{problem} (to use it as it is, {otherwise})")))
}

async fn remember(
    file: &std::path::Path,
    repository: &Repository,
    id: &str,
) -> Result<(), SnapshotError> {
    let written = tokio::fs::write(file, format!("{id} {}\n", repository.location)).await;
    written.map_err(|error| refusal(format!("cannot write {}: {error}", file.display())))
}

impl SnapshotWorker {
    /// Returns the id of the worker's own repository. Starts one only if the zone says that it knows none.
    pub(crate) async fn identify(&self, repository: &Repository) -> Result<String, SnapshotError> {
        let Some((control, file)) = self.control.as_ref().zip(self.remembered.as_deref()) else {
            return repository.id().await;
        };
        let text = tokio::fs::read_to_string(file).await.unwrap_or_default();
        let remembered = text.strip_suffix(&format!(" {}\n", repository.location));
        if remembered.is_none() && lock(&self.zone_repository).is_none() {
            let request = v1::ClaimOperationRequest { busy: true, ..self.claim_request() };
            if let Err(silent) = self.claim(control, &request).await {
                return repository.id().await.map_err(|error| match error.reason() {
                    ErrorReason::NoRepository => silent,
                    _ => error,
                });
            }
        }
        let of_zone = lock(&self.zone_repository).clone().filter(|id| !id.is_empty());
        if let Some(id) = of_zone {
            let accept = format!("run `ashlar snapshot accept-repository --zone {}`", self.zone);
            check(repository, &[id], &accept).await?;
        } else if let Some(id) = remembered {
            check(repository, &[id.to_owned()], &format!("delete {}", file.display())).await?;
        }
        let id = repository.initialise().await?;
        if remembered != Some(&id) {
            remember(file, repository, &id).await?;
        }
        Ok(id)
    }

    /// A caller of a zone chooses among the operator's repositories, and cannot make a worker write elsewhere. Returns
    /// it with the folder of the worker's own repository that lists its ids.
    async fn locate_target(&self, name: &str) -> Result<(Repository, Path), SnapshotError> {
        let Some(control) = &self.control else {
            let target = Repository::at(name)?;
            let folder = Path::from_iter(["targets", &target.location_digest()]);
            return Ok((target, folder));
        };
        let targets = self.settings().copy_to;
        let Some(location) = targets.get(name) else {
            let known: Vec<&str> = targets.keys().map(String::as_str).collect();
            return Err(SnapshotError::invalid(format!(
                "`snapshots.copy_to` has no such repository, only {known:?}; with --repository, any location works"
            )));
        };
        let installation = control.installation_of(&self.zone).await?;
        let folder = Path::from_iter(["targets", &format!("{}-{installation}-{name}", self.zone)]);
        Ok((Repository::at(location)?, folder))
    }

    /// Fails if a copy target has held a repository, and holds no known one now. Returns where to record its first.
    pub(crate) async fn check_target(
        &self,
        name: &str,
    ) -> Result<(Repository, Option<Path>), SnapshotError> {
        let (target, folder) = self.locate_target(name).await?;
        let known = self.repository().await?.children(&folder).await?;
        if !known.is_empty() {
            let place = match self.control {
                Some(_) => format!("--zone {}", self.zone),
                None => "--repository ...".to_owned(),
            };
            let name = name.split('?').next().unwrap_or_default();
            let accept = format!("run `ashlar snapshot accept-repository {place} --to {name}`");
            check(&target, &known, &accept).await?;
        }
        Ok((target, known.is_empty().then_some(folder)))
    }

    /// Opens a copy target. Its first use makes it a repository.
    pub(crate) async fn copy_target(&self, name: &str) -> Result<Arc<Repository>, SnapshotError> {
        let (target, folder) = self.check_target(name).await?;
        let id = target.initialise().await?;
        // A repository that takes no writes can still be copied from.
        if let Some(folder) = folder
            && let Err(error) = self.repository().await?.put_flag(&folder.join(id)).await
        {
            tracing::warn!("cannot record the id of {}: {error}", target.location);
        }
        Ok(Arc::new(target))
    }

    /// Adds what a copy target holds now to its known repositories, so that disks can take turns.
    pub(crate) async fn accept_target(
        &self,
        name: &str,
    ) -> Result<v1::AcceptRepositoryResponse, SnapshotError> {
        let (target, folder) = self.locate_target(name).await?;
        let id = target.initialise().await?;
        self.repository().await?.put_flag(&folder.join(id.as_str())).await?;
        Ok(v1::AcceptRepositoryResponse { id, location: target.location })
    }

    /// Makes what the worker's location holds now the zone's repository.
    pub(crate) async fn accept_own(
        &self,
        control: &ControlCalls,
    ) -> Result<v1::AcceptRepositoryResponse, SnapshotError> {
        let repository = Repository::at(&self.settings().repository)?;
        let id = match repository.id().await {
            Err(SnapshotError::Refused(ErrorReason::NoRepository, _)) => Repository::new_id(),
            found => found?,
        };
        // The zone first: it refuses while other workers still reach the one that it knows.
        let mut request = self.claim_request();
        (request.busy, request.replace_repository) = (true, true);
        request.worker.iter_mut().for_each(|worker| worker.repository.clone_from(&id));
        self.claim(control, &request).await?;
        let id = repository.initialise_as(id).await?;
        if let Some(file) = &self.remembered {
            remember(file, &repository, &id).await?;
        }
        // What has removed the marker, such as an expiry rule, has probably removed old packs too.
        if let Err(error) = repository.flag_unchecked().await {
            tracing::warn!("only this worker knows that the repository has to be checked: {error}");
        }
        self.close_repository();
        self.faults.note_unchecked();
        Ok(v1::AcceptRepositoryResponse { id, location: repository.location })
    }
}
