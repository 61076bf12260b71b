//! A worker's state: its repository, and its way to the control plane.

mod chores;
pub(crate) mod process;

use crate::repository::reader::{RecentValues, SnapshotReader};
use crate::repository::{Repository, lock};
use crate::{SnapshotError, WorkerSettings};
use ashlar_client::control::ControlPlane;
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::rpc::Rpc;
use ashlar_types::VolumeId;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;

/// Snapshots that stay open for restores and exports.
const READERS_KEPT: usize = 16;
/// Long enough for an election, and short enough to answer a caller with the cause.
const CALL_WITHIN: Duration = Duration::from_secs(4);

/// Calls to the control plane.
#[derive(Clone, Debug)]
pub(crate) struct ControlCalls(ControlPlane, Duration);

impl ControlCalls {
    pub(crate) async fn call<R: Rpc>(&self, request: &R) -> Result<R::Reply, SnapshotError> {
        Ok(self.0.clone().call(self.1, self.1, request).await?)
    }

    /// The same with a shorter timeout, for a caller that can do without an answer.
    pub(crate) fn impatient(&self, is_impatient: bool) -> Self {
        Self(self.0.clone(), if is_impatient { self.1 / 2 } else { self.1 })
    }

    pub(crate) fn client(&self) -> &ControlPlane {
        &self.0
    }
}

/// Takes, serves and collects the snapshots in one repository.
#[derive(Debug)]
pub struct SnapshotWorker {
    pub(crate) settings: WorkerSettings,
    /// `None` in a command that works on the repository alone.
    pub(crate) control: Option<ControlCalls>,
    pub(crate) zone: String,
    /// A file that remembers the repository's id.
    remembered: Option<PathBuf>,
    /// With its id; `None` until it is open, and after it has failed.
    repository: Mutex<Option<(Arc<Repository>, String)>>,
    pub(crate) readers: RecentValues<String, SnapshotReader>,
    /// An operation may be due.
    pub(crate) has_work: Notify,
    /// Volumes that may have garbage.
    to_collect: Mutex<BTreeSet<VolumeId>>,
}

impl SnapshotWorker {
    /// A worker without a zone, for a command that names the repository.
    #[must_use]
    pub fn direct(repository: &str) -> Arc<Self> {
        Arc::new(Self::new(WorkerSettings {
            repository: repository.to_owned(),
            ..Default::default()
        }))
    }

    fn new(settings: WorkerSettings) -> Self {
        Self {
            settings,
            control: None,
            zone: String::new(),
            remembered: None,
            repository: Mutex::default(),
            readers: RecentValues::new(READERS_KEPT),
            has_work: Notify::new(),
            to_collect: Mutex::default(),
        }
    }

    pub(crate) fn control(&self, what: &str) -> Result<&ControlCalls, SnapshotError> {
        self.control.as_ref().ok_or_else(|| {
            SnapshotError::invalid(format!("{what} needs a zone: leave out --repository"))
        })
    }

    pub(crate) async fn repository(&self) -> Result<Arc<Repository>, SnapshotError> {
        if let Some((repository, _)) = &*lock(&self.repository) {
            return Ok(Arc::clone(repository));
        }
        let repository = Arc::new(Repository::at(&self.settings.repository)?);
        let id = match &self.remembered {
            Some(file) => identify(&repository, file).await?,
            None => repository.id().await?,
        };
        *lock(&self.repository) = Some((Arc::clone(&repository), id));
        Ok(repository)
    }

    /// After a failure the repository is opened again, which reads its credentials anew and tells `health`.
    pub(crate) fn note(&self, error: &SnapshotError) {
        if matches!(error.reason(), ErrorReason::RepositoryFailed | ErrorReason::NoRepository) {
            *lock(&self.repository) = None;
            self.readers.clear();
        }
    }

    /// A caller of a zone chooses among the operator's repositories, and cannot make a worker write elsewhere.
    pub(crate) fn copy_target(&self, name: &str) -> Result<Repository, SnapshotError> {
        let location = match self.settings.copy_to.get(name) {
            Some(location) => location,
            None if self.control.is_none() => name,
            None => {
                let known: Vec<&str> = self.settings.copy_to.keys().map(String::as_str).collect();
                let why = format!(
                    "`snapshots.copy_to` has no such repository, only {known:?}; with --repository, any location works"
                );
                return Err(SnapshotError::invalid(why));
            }
        };
        Repository::at(location)
    }

    pub(crate) fn collect_soon(&self, volumes: impl IntoIterator<Item = VolumeId>) {
        lock(&self.to_collect).extend(volumes);
    }
}

/// Returns the repository's id. A location that held a repository must still hold that one: an empty mount point would
/// otherwise become a second, and its snapshots would vanish with the next mount.
async fn identify(repository: &Repository, file: &Path) -> Result<String, SnapshotError> {
    let refuse = |why| SnapshotError::Refused(ErrorReason::NoRepository, why);
    let remembered = tokio::fs::read_to_string(file).await.unwrap_or_default();
    let known = remembered.strip_suffix(&format!(" {}\n", repository.location));
    if let Some(known) = known {
        let problem = match repository.id().await {
            Ok(id) if id == known => None,
            Ok(_) => Some(format!("{} holds another repository than before", repository.location)),
            Err(SnapshotError::Refused(ErrorReason::NoRepository, why)) => Some(why),
            Err(error) => return Err(error),
        };
        if let Some(problem) = problem {
            return Err(refuse(format!(
                "{problem} (to use it as it is, delete {})",
                file.display()
            )));
        }
    }
    let id = repository.initialise().await?;
    if known.is_none() {
        let written = tokio::fs::write(file, format!("{id} {}\n", repository.location)).await;
        written.map_err(|error| refuse(format!("cannot write {}: {error}", file.display())))?;
    }
    Ok(id)
}
