//! Drills: a scenario on a region in use, within limits set by the operator.
//!
//! Only the named processes are targeted (`drill/scope.rs`). A drill starts only if the zone is healthy
//! (`drill/preview.rs`), and aborts when a limit is exceeded (`drill/rules.rs`, `drill/watch.rs`), healing every fault
//! before anything else. As in every run, the load has its own volume. Other volumes are never written.

use std::cell::RefCell;
use std::time::Duration;

use thiserror::Error;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::load::context::RunTarget;
use crate::region::api::ZoneApi;
use crate::region::backends::RunningRegion;
use crate::run::{ChaosError, RunNotice, RunOptions, begin, run_at};
use crate::scenario::Scenario;
use crate::verdict::seconds;

mod inventory;
mod preview;
mod readers;
mod report;
mod rules;
mod scope;
mod watch;

pub use inventory::WatchedVolume;
pub use preview::{PlannedFault, Preview, preview};
pub use report::DrillReport;
pub use rules::AbortLimit;
pub use watch::{Abort, HEALED_WITHIN};

use readers::Readers;
use report::concluded;
use rules::PassedLimit;

/// Time allowed for another zone to answer.
const OTHER_ANSWERS_WITHIN: Duration = Duration::from_secs(3);

/// Limits set by the operator.
#[derive(Clone, Debug, Default)]
pub struct DrillOptions {
    /// The target zone; defaults to the first one.
    pub zone: Option<String>,
    /// Nodes that may be targeted, such as `node-1`, `a-node-1` or `1`.
    pub nodes: Vec<String>,
    /// Members of the control plane that may be targeted, such as `member-1`, `a-member-1` or `1`.
    pub members: Vec<String>,
    /// Volumes to watch, by name or id.
    pub volumes: Vec<String>,
    /// Time limit of the drill.
    pub lasts_max: Duration,
    /// Maximum request latency; defaults to the scenario's.
    pub stall_max: Option<Duration>,
}

/// Why a drill does not start, or has no result.
#[derive(Debug, Error)]
pub enum DrillError {
    /// The zone has no such process or volume.
    #[error("zone {zone} has no {what}")]
    Unknown {
        /// The zone.
        zone: String,
        /// What was named.
        what: String,
    },
    /// The scenario does more than the operator allows.
    #[error("the scenario {scenario} {why}")]
    TooMuch {
        /// Name of the scenario.
        scenario: String,
        /// What it does, and what is allowed.
        why: String,
    },
    /// The zone might not survive another fault.
    #[error("zone {zone} is not healthy enough: {why}")]
    NotHealthy {
        /// The zone.
        zone: String,
        /// The reason.
        why: String,
    },
    /// As for any run.
    #[error(transparent)]
    Run(#[from] ChaosError),
}

impl From<anyhow::Error> for DrillError {
    fn from(error: anyhow::Error) -> Self {
        Self::Run(ChaosError::Other(error))
    }
}

/// Runs a drill until its verdict, until a limit is exceeded, or until `stop` completes. Call it within a tokio
/// runtime.
///
/// # Errors
/// If there is no result. An aborted drill does have a result.
pub async fn drill(
    region: &RunningRegion,
    scenario: &Scenario,
    preview: Preview,
    notice: &dyn Fn(RunNotice),
    stop: impl Future<Output = ()>,
) -> Result<DrillReport, DrillError> {
    let (began, zone, rules) = (Instant::now(), preview.zone.as_str(), &preview.rules);
    let mut api = ZoneApi::new(zone, region.endpoints(zone))?;
    let mut others = others(region, zone)?;
    let (alarm, mut alarms) = mpsc::channel(1);
    let readers = Readers::start(api.endpoints(), &preview.places, rules.stall_max, &alarm);
    let readers = Box::pin(readers).await?;
    let faults = begin(region).await?;
    let targets = RunningRegion { processes: preview.scope.named.clone(), ..region.clone() };
    let place = RunTarget {
        region,
        targets: &targets,
        is_drill: true,
        zone,
        volume: &rules.own,
        faults: &faults,
    };
    let log = RefCell::new(Vec::new());
    let tell = |what: RunNotice| {
        match &what {
            RunNotice::Event(line) => log.borrow_mut().push(line.clone()),
            // The named volumes are on the same nodes: their writes wait as well.
            RunNotice::Load(load) if load.longest > rules.stall_max => {
                let waited = seconds(load.longest);
                let found =
                    format!("a request to the drill's volume has been blocked for {waited}");
                // If another alarm is already pending, that one ends the drill.
                alarm.try_send(PassedLimit::new(AbortLimit::Stall, found)).ok();
            }
            RunNotice::Load(_) | RunNotice::Round { .. } => {}
        }
        notice(what);
    };
    let mut aborted: Option<Abort> = None;
    let guard = async {
        let look = async || api.quick_status().await;
        let call = async || call_each(&mut others).await;
        let passed = watch::first_exceeded_limit(rules, look, call, &mut alarms, stop);
        let PassedLimit { limit, found } = Box::pin(passed).await;
        let noticed_seconds = began.elapsed().as_secs_f64();
        let abort = Abort { limit, found, noticed_seconds, healed_seconds: None, left: None };
        let abort = aborted.insert(abort);
        // Heal before printing anything: the terminal may block.
        watch::heal(&faults, began, abort).await;
        tell(RunNotice::Event(abort.to_string()));
    };
    let options = RunOptions { stall_max: Some(rules.stall_max), ..RunOptions::default() };
    let outcome = Box::pin(run_at(&place, scenario, &options, &tell, guard)).await;
    let seconds = began.elapsed().as_secs_f64();
    let verdict = concluded(outcome, &mut aborted, seconds)?;
    let passed = aborted.is_none() && verdict.as_ref().is_some_and(|verdict| verdict.passed);
    let (log, longest_reads) = (log.take(), readers.longest());
    Ok(DrillReport { passed, seconds, aborted, longest_reads, log, verdict, preview })
}

/// The control planes of the other zones.
fn others(region: &RunningRegion, zone: &str) -> anyhow::Result<Vec<(String, ZoneApi)>> {
    let others = region.zones().into_iter().filter(|other| other != zone);
    let api = |other: String| {
        let api = ZoneApi::new(&other, region.endpoints(&other))?;
        Ok((other, api))
    };
    others.map(api).collect()
}

/// Calls each of the other zones.
async fn call_each(others: &mut [(String, ZoneApi)]) -> anyhow::Result<()> {
    for (zone, api) in others {
        let answer = api.status(OTHER_ANSWERS_WITHIN).await;
        answer.map_err(|error| error.context(format!("zone {zone} does not answer")))?;
    }
    Ok(())
}
