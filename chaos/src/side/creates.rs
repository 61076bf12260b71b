//! Callers that continuously request a volume that does not fit, as in April 2011.
//!
//! They call another zone if there is one, which forwards the calls. This module checks only that they keep being
//! rejected: for lack of space, or by that other zone. The run's other checks show whether failovers and other zones suffer.

use std::time::Duration;

use ashlar_env::task::spawn_named;
use tokio::time::sleep;

use super::SideLoadProgress;
use crate::api::{CreateRejection, ZoneApi};
use crate::observed::Observed;
use crate::run::RunTarget;
use crate::scenario::Scenario;

/// Number of callers, each with its own connections.
const CALLERS: usize = 64;

/// The maximum volume size.
const VOLUME_BYTES: u64 = 64 << 40;

/// Pause of a caller after a call that was shed, which takes no time.
const PAUSE_IF_SHED: Duration = Duration::from_millis(100);

/// Pause of a caller after other calls. An outage also measures the other zone, whose cores are the same ones.
pub(super) const fn pause(scenario: &Scenario) -> Duration {
    if scenario.outage.is_some() { Duration::from_millis(500) } else { Duration::ZERO }
}

/// Callers for the zone of a run.
pub(super) fn callers(place: &RunTarget<'_>) -> anyhow::Result<Vec<ZoneApi>> {
    let other = place.region.zones().into_iter().find(|zone| zone != place.zone);
    let endpoints = place.region.endpoints(other.as_deref().unwrap_or(place.zone));
    (0..CALLERS).map(|_| ZoneApi::new(place.zone, endpoints.clone())).collect()
}

/// Calls until stopped; returns the number of rejections for lack of space.
pub(super) async fn run(
    callers: Vec<ZoneApi>,
    name: String,
    pause: Duration,
    progress: SideLoadProgress,
) -> anyhow::Result<u64> {
    let start = |api| spawn_named("chaos-caller", call(api, name.clone(), pause, progress.clone()));
    let tasks: Vec<_> = callers.into_iter().map(|api| start(api).abort_on_drop()).collect();
    let mut refused = 0;
    for task in tasks {
        refused += task.await??;
    }
    Ok(refused)
}

async fn call(
    mut api: ZoneApi,
    name: String,
    pause: Duration,
    progress: SideLoadProgress,
) -> anyhow::Result<u64> {
    let (mut refused, mut reaches_zone) = (0, false);
    // The other zone must not go on shedding calls once this one is back.
    while !(progress.is_ending() && reaches_zone) {
        let (what, pause) = match api.ask_for_too_much(&name, VOLUME_BYTES).await? {
            CreateRejection::NoSpace => (Observed::RejectedCreates, pause),
            CreateRejection::Shed => (Observed::ShedCalls, pause.max(PAUSE_IF_SHED)),
            CreateRejection::Other => {
                sleep(pause).await;
                continue;
            }
        };
        reaches_zone = what == Observed::RejectedCreates;
        refused += u64::from(reaches_zone);
        progress.count(what, 1);
        progress.answered();
        sleep(pause).await;
    }
    progress.answered();
    Ok(refused)
}
