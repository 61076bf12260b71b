//! What the loads and steps of one run share: its target, its options, and where its progress is reported.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use ashlar_bench::control::ZoneTarget;
use tokio::sync::Mutex;

use crate::history::record::{LoadStatus, SharedRecord};
use crate::load::workload::CHUNK_BYTES;
use crate::region::api::ZoneApi;
use crate::region::backends::RunningRegion;
use crate::region::faults::Faults;
use crate::scenario::Scenario;
use crate::scenario::plan::RunOptions;
use crate::verdict::Injection;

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

impl RunTarget<'_> {
    /// The first zone that has no faults.
    pub(crate) fn other_zone(&self) -> anyhow::Result<ZoneTarget> {
        let zone = self
            .region
            .zones()
            .into_iter()
            .find(|zone| zone != self.zone)
            .context("there is no second zone")?;
        Ok(ZoneTarget { endpoints: self.region.endpoints(&zone), zone })
    }
}

/// What is known about a run that ends without a verdict.
#[derive(Debug, Default)]
pub(crate) struct RunTrace {
    /// The load, and when it began.
    pub(crate) load: Option<(SharedRecord, Instant)>,
    pub(crate) injections: Vec<Injection>,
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
    pub(crate) trace: RefCell<RunTrace>,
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
