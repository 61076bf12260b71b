//! One run: a volume under load, a scenario, and a verdict. Everything is undone, whatever the outcome.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use ashlar_client::Volume;
use ashlar_env::clock::{Clock, SystemClock};
use ashlar_proto::v1;
use thiserror::Error;
use tokio::sync::Mutex;
use tokio::time::sleep;

use crate::history::record::SharedRecord;
use crate::load::context::{END_WITHIN, RunTarget, ScenarioRun};
use crate::load::crowd::Crowd;
use crate::load::overload::Overloads;
use crate::load::side::SideLoads;
use crate::load::workload::{LoadResults, VOLUME_BYTES, VerifiedLoad};
use crate::region::api::{ZoneApi, client};
use crate::region::backends::{BackendKind, Capabilities, RunningRegion, WithOperator};
use crate::region::faults::{Faults, blocking};
use crate::region::undo::UndoFile;
use crate::report::{RunDetails, RunReport, timeline};
use crate::run::clean::undo_all;
use crate::run::outage::poller::{ZonePoller, ZoneSample, copied, searches, searches_allowed};
use crate::run::storm::FaultSchedule;
use crate::scenario::Scenario;
use crate::scenario::plan::{RunPlan, new_seed};
use crate::scenario::{Observed, ObservedCounts};
use crate::verdict::crashes::CrashCounts;
use crate::verdict::neighbours::Neighbours;
use crate::verdict::replicas::{equal_after_load, not_compared};
use crate::verdict::{self, CheckResult, RunEvidence, check_run};

pub(crate) mod clean;
mod evidence;
mod observed;
mod outage;
mod storm;

pub use crate::load::context::RunNotice;
pub use crate::scenario::plan::RunOptions;

/// Time allowed for the first answer of the control plane.
const REACHED_WITHIN: Duration = Duration::from_secs(10);

/// Timeout for the zone to be healthy before a run: a freshly started zone needs some seconds.
const WHOLE_BEFORE: Duration = Duration::from_secs(60);

/// Interval between reports of the load.
const NOTICE_INTERVAL: Duration = Duration::from_millis(500);

/// Why there is no verdict.
#[derive(Debug, Error)]
pub enum ChaosError {
    /// One run at a time.
    #[error("another run is using this region")]
    Busy,
    /// [`clean`](crate::clean()) must run first.
    #[error("an earlier run was killed, and its faults are not healed")]
    NotClean,
    /// The killed run was about the containers of this other project.
    #[error("the killed run has left its faults in the Compose project {0}")]
    OtherProject(String),
    /// No control-plane member is running.
    #[error("the region is not running")]
    NotUp,
    /// The region lacks something that the scenario needs.
    #[error("the scenario {scenario} needs one of these backends: {needs}")]
    Unsupported {
        /// Name of the scenario.
        scenario: String,
        /// Backends that have it.
        needs: String,
    },
    /// The region's processes lack a capability, or this process lacks the permission to use it.
    #[error("the scenario {scenario} needs {equipment}: {why}")]
    Unequipped {
        /// Name of the scenario.
        scenario: String,
        /// What they need.
        equipment: Capabilities,
        /// What is missing.
        why: String,
    },
    /// The zone does not meet the scenario's requirements.
    #[error("the scenario {scenario} does not fit this region: {why}")]
    Unsuitable {
        /// Name of the scenario.
        scenario: String,
        /// What is missing.
        why: String,
        /// Arguments with which `ashlar dev` starts a region that meets the requirements.
        region: String,
    },
    /// The region has no such zone.
    #[error("the region has no zone {0}")]
    NoZone(String),
    /// No member answers.
    #[error("the control plane does not answer at {endpoints}: {why}")]
    Unreachable {
        /// Addresses of its members.
        endpoints: String,
        /// The error from the last one.
        why: String,
    },
    /// Replicas are missing before the first fault.
    #[error("zone {0} has nodes that are not up, or chunks with missing replicas")]
    NotWhole(String),
    /// The user stopped it. Cleanup is complete. The report shows what had happened, if the load had begun.
    #[error("stopped early; all faults are healed")]
    Stopped(Option<Box<RunReport>>),
    /// Faults or volumes remain, and there is no verdict.
    #[error("cleanup is incomplete: {0:#}")]
    Left(anyhow::Error),
    /// Anything else.
    #[error("{0:#}")]
    Other(anyhow::Error),
}

impl From<anyhow::Error> for ChaosError {
    fn from(error: anyhow::Error) -> Self {
        Self::Other(error)
    }
}

/// Runs a scenario until its verdict, or until `stop` completes. Call it within a tokio runtime.
///
/// # Errors
/// See [`ChaosError`]. A failed verdict is a report.
pub async fn run(
    region: &RunningRegion,
    scenario: &Scenario,
    options: &RunOptions,
    notice: &dyn Fn(RunNotice),
    stop: impl Future<Output = ()>,
) -> Result<RunReport, ChaosError> {
    let zone = zone_of(region, scenario, options)?;
    let (faults, volume) = (begin(region).await?, volume_name());
    let place = RunTarget {
        region,
        targets: region,
        is_drill: false,
        zone: &zone,
        volume: &volume,
        faults: &faults,
    };
    Box::pin(run_at(&place, scenario, options, notice, stop)).await
}

/// Locks the region for one run, if it is up and not in use by another run.
pub(crate) async fn begin(region: &RunningRegion) -> Result<Arc<Faults>, ChaosError> {
    let Some((mut undo, left)) = UndoFile::open(&region.undo)? else {
        return Err(ChaosError::Busy);
    };
    if !left.is_empty() {
        return Err(ChaosError::NotClean);
    }
    let up = region.clone();
    if !blocking(move || up.is_up()).await? {
        undo.remove()?;
        return Err(ChaosError::NotUp);
    }
    undo.region(region.backend.identity())?;
    Ok(Faults::new(Arc::new(WithOperator(region.clone())), undo, Default::default()))
}

/// Runs a scenario until its verdict, or until `stop` completes, and cleans up.
pub(crate) async fn run_at(
    place: &RunTarget<'_>,
    scenario: &Scenario,
    options: &RunOptions,
    notice: &dyn Fn(RunNotice),
    stop: impl Future<Output = ()>,
) -> Result<RunReport, ChaosError> {
    let creating = Mutex::new(());
    let run = ScenarioRun {
        place,
        scenario: &scenario.later(options.delay),
        options,
        seed: options.seed.unwrap_or_else(new_seed),
        notice,
        creating: &creating,
        trace: Default::default(),
    };
    let mut outcome = tokio::select! {
        outcome = Box::pin(run.checked_report()) => outcome,
        () = stopped(stop, &creating) => Err(ChaosError::Stopped(run.unfinished_report().map(Box::new))),
    };
    if let Ok(report) = &mut outcome {
        evidence::keep_if_damaged(report, place.faults);
    }
    notice(RunNotice::Event("cleaning up".to_owned()));
    concluded(outcome, undo_all(place.region, place.faults).await)
}

/// Completes when the user stops the run, but not while its volume is being created: cleanup could not find a volume
/// that does not exist yet.
async fn stopped(stop: impl Future<Output = ()>, creating: &Mutex<()>) {
    stop.await;
    drop(creating.lock().await);
}

/// The result of a run after cleanup. A failed cleanup does not discard the verdict.
fn concluded(
    outcome: Result<RunReport, ChaosError>,
    undone: anyhow::Result<()>,
) -> Result<RunReport, ChaosError> {
    match (outcome, undone) {
        (Ok(mut report), undone) => {
            report.add(verdict::undone(&undone, &report.details.kept_volumes));
            Ok(report)
        }
        (Err(_), Err(error)) => Err(ChaosError::Left(error)),
        (Err(error), Ok(())) => Err(error),
    }
}

/// The target zone.
///
/// # Errors
/// If the scenario cannot run there.
pub fn zone_of(
    region: &RunningRegion,
    scenario: &Scenario,
    options: &RunOptions,
) -> Result<String, ChaosError> {
    let backends = scenario.backends();
    if !scenario.runs_on(region.kind) {
        let needs: Vec<String> = backends.iter().map(BackendKind::to_string).collect();
        let needs = needs.join(", ");
        if scenario.outage.is_some() {
            return Err(unsuitable(
                scenario,
                format!("it needs the networks of one of these backends: {needs}"),
            ));
        }
        return Err(ChaosError::Unsupported { scenario: scenario.name.clone(), needs });
    }
    let zone = zone_meant(region, options)?;
    if let Some(why) = scenario.lacks_in(region, &zone) {
        return Err(unsuitable(scenario, why));
    }
    for equipment in scenario.needs() {
        region.check(&zone, equipment).map_err(|why| {
            let (scenario, why) = (scenario.name.clone(), format!("{why:#}"));
            ChaosError::Unequipped { scenario, equipment, why }
        })?;
    }
    Ok(zone)
}

/// The error for a region that does not meet the scenario's requirements.
pub(crate) fn unsuitable(scenario: &Scenario, why: String) -> ChaosError {
    ChaosError::Unsuitable { scenario: scenario.name.clone(), why, region: scenario.region() }
}

/// The zone that is named, or the first one.
pub(crate) fn zone_meant(
    region: &RunningRegion,
    options: &RunOptions,
) -> Result<String, ChaosError> {
    let zones = region.zones();
    let meant = options.zone.as_ref().or(zones.first()).cloned().unwrap_or_default();
    if zones.contains(&meant) { Ok(meant) } else { Err(ChaosError::NoZone(meant)) }
}

/// A name unique to this run.
pub(crate) fn volume_name() -> String {
    format!("chaos-{}-{}", std::process::id(), SystemClock.wall_millis())
}

/// Reports the load forever.
pub(crate) async fn report_load(load: SharedRecord, notice: &dyn Fn(RunNotice)) -> Infallible {
    loop {
        notice(RunNotice::Load(load.load()));
        sleep(NOTICE_INTERVAL).await;
    }
}

/// The control plane of a zone, with its first answer.
pub(crate) async fn reach(
    region: &RunningRegion,
    zone: &str,
) -> Result<(ZoneApi, v1::GetStatusResponse), ChaosError> {
    let mut api = ZoneApi::new(zone, region.endpoints(zone))?;
    match api.status(REACHED_WITHIN).await {
        Ok(status) => Ok((api, status)),
        Err(why) => {
            let endpoints = api.endpoints().join(", ");
            Err(ChaosError::Unreachable { endpoints, why: format!("{why:#}") })
        }
    }
}

impl ScenarioRun<'_> {
    /// The control plane of the zone, once the zone is healthy.
    async fn whole_zone(&self) -> Result<ZoneApi, ChaosError> {
        let (mut api, _) = reach(self.place.region, self.place.zone).await?;
        self.announce(&format!("waiting until zone {} is healthy", self.place.zone));
        match api.whole(WHOLE_BEFORE, Duration::ZERO).await {
            Some(_) => Ok(api),
            None => Err(ChaosError::NotWhole(self.place.zone.to_owned())),
        }
    }

    /// Creates and attaches the volume; returns it with its id.
    async fn volume(&self, api: &mut ZoneApi) -> anyhow::Result<(Volume, String)> {
        let name = self.place.volume;
        let id = self.create(api, name, VOLUME_BYTES).await?;
        let volume = Volume::attach(api.endpoints(), &id, client(false)).await;
        Ok((volume.with_context(|| format!("attach the volume {name}"))?, id))
    }

    /// The volume for a second client, which only reads.
    async fn reader(&self, api: &ZoneApi, id: &str) -> anyhow::Result<Volume> {
        let volume = Volume::attach(api.endpoints(), id, client(true)).await;
        volume.with_context(|| format!("read the volume {}", self.place.volume))
    }

    fn neighbours(&self) -> Option<Neighbours> {
        let others = self.place.region.zones().into_iter().filter(|zone| zone != self.place.zone);
        let api = |zone: String| {
            let api = ZoneApi::new(&zone, self.place.region.endpoints(&zone));
            (zone, api)
        };
        let others: Vec<(String, anyhow::Result<ZoneApi>)> = others.map(api).collect();
        (!others.is_empty()).then(|| Neighbours::watch(others))
    }

    /// The executor of the steps. Roles refer to the volume with this id.
    pub(crate) fn storm<'a>(
        &'a self,
        overloads: &'a Overloads<'a>,
        api: ZoneApi,
        load: SharedRecord,
        volume: String,
        began: Instant,
    ) -> FaultSchedule<'a> {
        self.trace.borrow_mut().load = Some((load.clone(), began));
        FaultSchedule {
            region: self.place.targets,
            is_drill: self.place.is_drill,
            scenario: self.scenario,
            faults: self.place.faults.clone(),
            load,
            api,
            zone: self.place.zone,
            seed: self.seed,
            volume,
            began,
            notice: self.notice,
            injections: Vec::new(),
            overloads: Some(overloads),
            trace: &self.trace,
        }
    }

    /// The whole run, up to its verdict.
    async fn checked_report(&self) -> Result<RunReport, ChaosError> {
        let api = self.whole_zone().await?;
        let crashes = match self.place.region.kind {
            BackendKind::Installed => None,
            _ => Some(CrashCounts::of(self.place.region).await?),
        };
        let (mut observer, status) = reach(self.place.region, self.place.zone).await?;
        let flipped = self.place.region.backend.flipped_blocks();
        let mut report = match &self.scenario.outage {
            Some(outage) => Box::pin(self.outage(api, outage)).await?,
            None => Box::pin(self.on_one_volume(api)).await?,
        };
        evidence::add_flips(&mut report, self.place.region.backend.flipped_blocks() - flipped);
        report.details.add_zone(&status, observer.events(status.applied_index).await);
        if let Some(crashes) = crashes {
            report.add(crashes.check_since(self.place.region, self.place.faults).await);
        }
        Ok(report)
    }

    /// A run that is not an outage.
    async fn on_one_volume(&self, mut api: ZoneApi) -> Result<RunReport, ChaosError> {
        // First, so that the volume in use gains nothing from being the oldest.
        let crowd = Box::pin(Crowd::start(self, &mut api)).await?;
        let (volume, id) = self.volume(&mut api).await?;
        let idle = self.reader(&api, &id).await?;
        let overloads = Box::pin(Overloads::prepare(self, &mut api)).await?;
        let side_loads = SideLoads::start(self, &mut api).await?;
        let neighbours = self.neighbours();
        let mut workload = VerifiedLoad::start(volume, idle, self.options.at_least, self.seed);
        let observer = ZoneApi::new(self.place.zone, api.endpoints().to_vec())?;
        let looks = ZonePoller::start(observer, workload.shared(), Vec::new());
        let began = Instant::now();
        let mut storm = self.storm(&overloads, api, workload.shared(), id, began);
        let work = async {
            storm.run(self.options.at_least).await;
            self.announce("waiting until every chunk has all its replicas");
            storm.whole_after().await
        };
        let whole_after = tokio::select! {
            whole_after = work => whole_after,
            never = report_load(workload.shared(), self.notice) => match never {},
        };
        let (lasted, injections) = (began.elapsed(), storm.injections.clone());
        self.announce("reading every block");
        workload.stop(END_WITHIN).await;
        let (side_loads, mut counts) = side_loads.end(self.stall_max()).await;
        counts.extend([overloads.evidence.borrow().shed()]);
        let crowd = match crowd {
            Some(crowd) => {
                let changes = Box::pin(crowd.changes_per_chunk(&storm.api)).await;
                counts.insert(Observed::ChangesPerIdleChunk, changes);
                Some(Box::pin(crowd.end()).await)
            }
            None => None,
        };
        if self.options.wrong_block {
            workload.damage().await?;
        }
        let neighbours = neighbours.map(|neighbours| neighbours.calls());
        let LoadResults { events, errors, last, stall, volume } = workload.finish().await;
        let replicas = self.compare_and_detach(volume, &storm.api, whole_after.is_some()).await;
        let of_overloads = overloads.evidence.borrow().check(&events, &injections, began);
        let evidence = RunEvidence {
            injections,
            events,
            errors,
            last,
            stall,
            whole_after,
            replicas,
            neighbours,
        };
        let mut report = self.report(evidence, began, lasted);
        let seen = looks.seen();
        report.add(searches(&seen, searches_allowed(&seen)));
        report.add(copied(&seen, report.faults.len()));
        let further = side_loads.into_iter().chain(crowd).chain(self.observed(&seen, counts));
        further.chain(of_overloads).for_each(|check| report.add(check));
        Ok(report)
    }

    async fn compare_and_detach(
        &self,
        volume: Option<Volume>,
        api: &ZoneApi,
        is_whole: bool,
    ) -> CheckResult {
        let replicas = match &volume {
            _ if !is_whole => not_compared("replicas are still missing"),
            None => not_compared("a request of the load is still pending"),
            Some(volume) => {
                self.announce("comparing all replicas");
                equal_after_load(volume, api.endpoints(), self.scenario.repaired_within()).await
            }
        };
        if let Some(volume) = volume
            && let Err(error) = volume.detach(END_WITHIN).await
        {
            tracing::warn!("deleting the volume while it is still attached: {error}");
        }
        replicas
    }

    /// Checks what the zone was seen doing. `counts` are those of the side loads.
    pub(crate) fn observed(
        &self,
        seen: &[ZoneSample],
        mut counts: ObservedCounts,
    ) -> impl Iterator<Item = CheckResult> {
        counts.extend(observed::of_zone(seen));
        let minimums = observed::check_minimums(&self.scenario.at_least, &counts);
        observed::check_closed_nodes(seen)
            .into_iter()
            .chain(minimums)
            .chain(observed::check_maximums(&self.scenario.at_most, &counts))
    }

    pub(crate) fn stall_max(&self) -> Duration {
        self.options.stall_max.unwrap_or(self.scenario.stall_max)
    }

    pub(crate) fn report(
        &self,
        evidence: RunEvidence,
        began: Instant,
        lasted: Duration,
    ) -> RunReport {
        let checks = check_run(&evidence, self.stall_max(), self.scenario.whole_within);
        RunReport {
            scenario: self.scenario.name.clone(),
            about: self.scenario.about.clone(),
            backend: self.place.region.kind,
            zone: self.place.zone.to_owned(),
            passed: checks.iter().all(|check| check.passed),
            seconds: lasted.as_secs_f64(),
            requests: evidence.events.len(),
            longest_millis: evidence.stall.as_secs_f64() * 1e3,
            checks,
            timeline: timeline(&evidence.events, began, lasted),
            faults: evidence.injections,
            outage: None,
            plan: RunPlan::of(self.scenario, self.options, self.seed),
            details: RunDetails::since(began),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::region::backends::local::LocalBackend;
    use crate::region::backends::{ProcessRole, RegionProcess};
    use std::path::PathBuf;
    use tokio::time::timeout;

    fn region(kind: BackendKind) -> RunningRegion {
        let process = |zone: &str| RegionProcess {
            name: format!("{zone}-node-1"),
            zone: zone.to_owned(),
            role: ProcessRole::Node(1),
            links: Vec::new(),
        };
        RunningRegion {
            kind,
            processes: vec![process("b"), process("a")],
            backend: Arc::new(LocalBackend::new(Default::default())),
            undo: PathBuf::from("/nonexistent/chaos"),
        }
    }

    #[test]
    fn what_cannot_be_undone_fails_a_check_and_leaves_the_verdict() {
        let report = || RunReport {
            scenario: "mine".to_owned(),
            about: String::new(),
            backend: BackendKind::Processes,
            zone: "a".to_owned(),
            passed: true,
            seconds: 1.0,
            requests: 1,
            longest_millis: 1.0,
            checks: Vec::new(),
            faults: Vec::new(),
            timeline: Vec::new(),
            outage: None,
            plan: RunPlan::default(),
            details: RunDetails::default(),
        };
        let whole = concluded(Ok(report()), Ok(())).unwrap();
        assert!(whole.passed && whole.checks.iter().all(|check| check.passed));
        let left = concluded(Ok(report()), Err(anyhow::anyhow!("zone b is silent"))).unwrap();
        assert!(!left.passed && left.checks[0].name == "undone", "{:?}", left.checks);
        assert!(left.checks[0].found.contains("zone b is silent"), "{:?}", left.checks);
        let none =
            concluded(Err(ChaosError::Stopped(None)), Err(anyhow::anyhow!("zone b is silent")));
        assert!(matches!(none, Err(ChaosError::Left(_))));
    }

    #[tokio::test]
    async fn a_run_is_not_stopped_while_its_volume_is_being_created() {
        let creating = Mutex::new(());
        let held = creating.lock().await;
        let mut stopped = Box::pin(stopped(std::future::ready(()), &creating));
        assert!(timeout(Duration::ZERO, &mut stopped).await.is_err());
        drop(held);
        stopped.await;
    }

    #[test]
    fn a_run_hits_the_first_zone_or_the_one_that_is_named() {
        let kill = Scenario::named("kill-primary").unwrap();
        let zone = |zone: Option<&str>, kind| {
            let options = RunOptions { zone: zone.map(str::to_owned), ..RunOptions::default() };
            zone_of(&region(kind), &kill, &options).map_err(|error| error.to_string())
        };
        assert_eq!(zone(None, BackendKind::Processes).unwrap(), "a");
        assert_eq!(zone(Some("b"), BackendKind::Processes).unwrap(), "b");
        assert!(zone(Some("c"), BackendKind::Processes).unwrap_err().contains("no zone c"));
        let cut = Scenario::named("cut-primary-network").unwrap();
        let error =
            zone_of(&region(BackendKind::Processes), &cut, &RunOptions::default()).unwrap_err();
        assert!(error.to_string().contains("compose, netns"), "{error}");
        // A lone member and a new one have no quorum once the run is stopped.
        let members = Scenario::named("snapshots-cut-off").unwrap();
        let error = zone_of(&region(BackendKind::Processes), &members, &RunOptions::default());
        assert!(error.unwrap_err().to_string().contains("fewer than 3 members"));
        let disk = Scenario::named("primary-disk-fails").unwrap();
        let error =
            zone_of(&region(BackendKind::Processes), &disk, &RunOptions::default()).unwrap_err();
        assert!(matches!(error, ChaosError::Unequipped { .. }), "{error}");
    }
}
