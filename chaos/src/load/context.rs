//! What the loads and steps of one run share: its target, its options, and where its progress is reported.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use tokio::sync::Mutex;

use crate::history::record::LoadStatus;
use crate::load::workload::CHUNK_BYTES;
use crate::region::api::ZoneApi;
use crate::region::backends::RunningRegion;
use crate::region::faults::Faults;
use crate::scenario::Scenario;
use crate::scenario::plan::RunOptions;

/// Time allowed for the last requests of the load, and for the detach call.
pub(crate) const END_WITHIN: Duration = Duration::from_secs(30);

/// Progress of a run.
#[derive(Clone, Debug)]
pub enum RunNotice {
    /// Something has happened.
    Event(String),
    /// The current load.
    Load(LoadStatus),
    /// One of several runs begins, or has ended.
    Round {
        /// Its number, starting at 1.
        number: usize,
        /// Its scenario.
        scenario: String,
        /// Whether it passed; `None` when it begins.
        passed: Option<bool>,
    },
}

/// The zone of a run, and the processes that it may target.
pub(crate) struct RunTarget<'a> {
    pub(crate) region: &'a RunningRegion,
    /// The region, restricted to the processes that may be targeted.
    pub(crate) targets: &'a RunningRegion,
    /// Whether the region may have other processes.
    pub(crate) is_drill: bool,
    pub(crate) zone: &'a str,
    /// Name of the volume that the run creates.
    pub(crate) volume: &'a str,
    pub(crate) faults: &'a Arc<Faults>,
}

pub(crate) struct ScenarioRun<'a> {
    pub(crate) place: &'a RunTarget<'a>,
    pub(crate) scenario: &'a Scenario,
    pub(crate) options: &'a RunOptions,
    /// Seeds its load and the choice of target nodes.
    pub(crate) seed: u64,
    pub(crate) notice: &'a dyn Fn(RunNotice),
    /// Held while its volumes are being created.
    pub(crate) creating: &'a Mutex<()>,
}

impl ScenarioRun<'_> {
    pub(crate) fn announce(&self, what: &str) {
        (self.notice)(RunNotice::Event(what.to_owned()));
    }

    /// Creates a volume that is deleted at the end; returns its id once it can be attached.
    pub(crate) async fn create(
        &self,
        api: &mut ZoneApi,
        name: &str,
        bytes: u64,
    ) -> anyhow::Result<String> {
        let faults = self.place.faults;
        self.announce(&format!("creating the volume {name}"));
        let creating = self.creating.lock().await;
        faults.record(|undo| undo.volume(name))?;
        let id = api.create_volume(name, bytes, CHUNK_BYTES).await;
        let id = id.with_context(|| format!("create the volume {name}"))?;
        faults.record(|undo| undo.created(name, &id))?;
        drop(creating);
        let served = api.await_volume(&id).await;
        served.with_context(|| format!("create the volume {name}"))?;
        Ok(id)
    }
}
