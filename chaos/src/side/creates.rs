//! Callers that continuously request a volume that does not fit, as in April 2011.
//!
//! They call another zone if there is one, which forwards the calls. This module checks only that they keep being
//! rejected for lack of space. The run's other checks show whether failovers and other zones suffer.

use ashlar_env::task::spawn_named;

use super::SideLoadProgress;
use crate::api::ZoneApi;
use crate::run::RunTarget;

/// Number of callers, each with its own connections.
const CALLERS: usize = 64;

/// The maximum volume size.
const VOLUME_BYTES: u64 = 64 << 40;

/// Callers for the zone of a run.
pub(super) fn callers(place: &RunTarget<'_>) -> anyhow::Result<Vec<ZoneApi>> {
    let other = place.region.zones().into_iter().find(|zone| zone != place.zone);
    let endpoints = place.region.endpoints(other.as_deref().unwrap_or(place.zone));
    (0..CALLERS).map(|_| ZoneApi::new(place.zone, endpoints.clone())).collect()
}

/// Calls until stopped; returns the number of rejections.
pub(super) async fn run(
    callers: Vec<ZoneApi>,
    name: String,
    progress: SideLoadProgress,
) -> anyhow::Result<u64> {
    let start = |api| spawn_named("chaos-caller", call(api, name.clone(), progress.clone()));
    let tasks: Vec<_> = callers.into_iter().map(|api| start(api).abort_on_drop()).collect();
    let mut refused = 0;
    for task in tasks {
        refused += task.await??;
    }
    Ok(refused)
}

async fn call(mut api: ZoneApi, name: String, progress: SideLoadProgress) -> anyhow::Result<u64> {
    let mut refused = 0;
    while !progress.is_ending() {
        if api.ask_for_too_much(&name, VOLUME_BYTES).await? {
            refused += 1;
            progress.answered();
        }
    }
    progress.answered();
    Ok(refused)
}
