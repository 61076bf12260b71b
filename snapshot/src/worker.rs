//! A worker's state: its repository, and its way to the control plane.

pub(crate) mod cells;
mod chores;
pub(crate) mod faults;
pub(crate) mod process;

use crate::repository::reader::{RecentValues, SnapshotReader};
use crate::repository::{Repository, lock};
use crate::{SnapshotError, WorkerSettings};
use ashlar_client::control::ControlPlane;
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::rpc::Rpc;
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use faults::KnownFaults;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// Snapshots that stay open for restores and exports.
const READERS_KEPT: usize = 16;
/// Long enough for an election, and short enough to answer a caller with the cause.
const CALL_WITHIN: Duration = Duration::from_secs(4);

/// Calls to the control plane.
#[derive(Clone, Debug)]
pub(crate) struct ControlCalls {
    client: ControlPlane,
    within: Duration,
    /// The zones of the region, each with its installation once it has answered.
    pub(crate) installations: Arc<Mutex<BTreeMap<String, Option<String>>>>,
    /// The later cells that those zones have or have had, as [`cells::identity`] names them.
    pub(crate) recorded_cells: Arc<Mutex<BTreeSet<String>>>,
}

impl ControlCalls {
    fn new(client: ControlPlane) -> Self {
        Self {
            client,
            within: CALL_WITHIN,
            installations: Arc::default(),
            recorded_cells: Arc::default(),
        }
    }

    pub(crate) async fn call<R: Rpc>(&self, request: &R) -> Result<R::Reply, SnapshotError> {
        Ok(self.client.clone().call(self.within, self.within, request).await?)
    }

    /// The same with a shorter timeout, for a caller that can do without an answer.
    pub(crate) fn impatient(&self, is_impatient: bool) -> Self {
        Self { within: if is_impatient { self.within / 2 } else { self.within }, ..self.clone() }
    }

    pub(crate) fn client(&self) -> &ControlPlane {
        &self.client
    }
}

/// Takes, serves and collects the snapshots in one repository.
#[derive(Debug)]
pub struct SnapshotWorker {
    settings: watch::Receiver<WorkerSettings>,
    /// `None` in a command that works on the repository alone.
    pub(crate) control: Option<ControlCalls>,
    pub(crate) zone: String,
    /// A file that remembers the repository's id.
    pub(crate) remembered: Option<PathBuf>,
    /// The id that the zone knows, which may be empty; `None` until it has answered.
    pub(crate) zone_repository: Mutex<Option<String>>,
    /// What it tells the zone of itself.
    status: Mutex<v1::WorkerStatus>,
    pub(crate) faults: KnownFaults,
    pub(crate) project_counts: crate::quota::ProjectCounts,
    /// With its id; `None` until it is open, and after it has failed.
    repository: Mutex<Option<(Arc<Repository>, String)>>,
    pub(crate) readers: RecentValues<String, SnapshotReader>,
    /// An operation may be due.
    pub(crate) has_work: Notify,
    /// The tokens of the clones that a task finishes.
    pub(crate) clones: Mutex<BTreeSet<String>>,
    /// Volumes that may have garbage.
    to_collect: Mutex<BTreeSet<VolumeId>>,
}

impl SnapshotWorker {
    /// A worker without a zone, for a command that names the repository.
    #[must_use]
    pub fn direct(repository: &str) -> Arc<Self> {
        let settings = WorkerSettings { repository: repository.to_owned(), ..Default::default() };
        Arc::new(Self::new(watch::channel(settings).1))
    }

    /// All but the repository may change while the worker runs.
    pub(crate) fn settings(&self) -> WorkerSettings {
        self.settings.borrow().clone()
    }

    /// Without one, the worker only flattens clones and rolls reverts back.
    fn has_repository(&self) -> bool {
        !self.settings.borrow().repository.is_empty()
    }

    fn new(settings: watch::Receiver<WorkerSettings>) -> Self {
        Self {
            settings,
            control: None,
            zone: String::new(),
            remembered: None,
            zone_repository: Mutex::default(),
            status: Mutex::default(),
            faults: KnownFaults::default(),
            project_counts: Default::default(),
            repository: Mutex::default(),
            readers: RecentValues::new(READERS_KEPT),
            has_work: Notify::new(),
            clones: Mutex::default(),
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
        let repository = Arc::new(Repository::at(&self.settings().repository)?);
        let id = self.identify(&repository).await?;
        *lock(&self.repository) = Some((Arc::clone(&repository), id));
        Ok(repository)
    }

    /// After a failure the repository is opened again, which reads its credentials anew and tells `health`.
    pub(crate) fn note(&self, error: &SnapshotError) {
        if matches!(error.reason(), ErrorReason::RepositoryFailed | ErrorReason::NoRepository) {
            self.close_repository();
        }
    }

    pub(crate) fn close_repository(&self) {
        *lock(&self.repository) = None;
        self.readers.clear();
    }

    /// A claim with the worker's status. It leaves the work to others while only its own way to the repository may be
    /// broken.
    pub(crate) fn claim_request(&self) -> v1::ClaimOperationRequest {
        let status = v1::WorkerStatus {
            snapshot_faults: self.faults.sentences(),
            ..lock(&self.status).clone()
        };
        v1::ClaimOperationRequest {
            busy: !status.error.is_empty() || !self.has_repository(),
            has_no_repository: !self.has_repository(),
            worker: Some(status),
            project_snapshots: self.project_counts.report(),
            ..Default::default()
        }
    }

    pub(crate) async fn claim(
        &self,
        control: &ControlCalls,
        request: &v1::ClaimOperationRequest,
    ) -> Result<v1::ClaimOperationResponse, SnapshotError> {
        let answer = control.call(request).await?;
        *lock(&self.zone_repository) = Some(answer.repository.clone());
        Ok(answer)
    }

    pub(crate) fn collect_soon(&self, volumes: impl IntoIterator<Item = VolumeId>) {
        let volumes =
            volumes.into_iter().inspect(|volume| self.project_counts.note_changed(*volume));
        lock(&self.to_collect).extend(volumes);
    }
}
