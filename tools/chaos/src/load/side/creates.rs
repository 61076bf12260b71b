//! Callers that continuously request a volume that does not fit, as in April 2011.
//!
//! They call another zone if there is one, which forwards the calls. This module checks only that they keep being
//! rejected: for lack of space, or by that other zone. The run's other checks show whether failovers and other zones suffer.

use std::time::Duration;

use ashlar_env::task::spawn_named;
use tokio::time::{Instant, sleep};

use super::SideLoadProgress;
use crate::load::context::RunTarget;
use crate::region::api::{CreateRejection, ZoneApi};
use crate::scenario::Observed;
use crate::scenario::Scenario;

/// Number of callers, each with its own connections.
const CALLERS: u32 = 64;

/// The maximum volume size.
const VOLUME_BYTES: u64 = 64 << 40;

/// Pause of a caller without a period after a call that was shed, which takes no time.
const PAUSE_IF_SHED: Duration = Duration::from_millis(100);

/// Time between two turns of a caller. An outage compares the other zone's latency, so its load must be steady.
pub(super) const fn period(scenario: &Scenario) -> Duration {
    if scenario.outage.is_some() { Duration::from_secs(2) } else { Duration::ZERO }
}

/// The moments at which a caller may call.
///
/// Callers that merely paused after each call would gather behind any delay, and call in bursts from then on. The load
/// would then differ before and after a fault, and so would the latency of the zone that forwards it.
#[derive(Clone, Copy, Debug)]
struct Turns {
    first: Instant,
    period: Duration,
}

impl Turns {
    /// Time until the next one. Missed turns are skipped.
    fn next_in(self, now: Instant) -> Duration {
        if now < self.first {
            return self.first - now;
        }
        let late = (now - self.first).as_nanos().checked_rem(self.period.as_nanos());
        late.map_or(Duration::ZERO, |late| self.period - Duration::from_nanos_u128(late))
    }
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
    period: Duration,
    progress: SideLoadProgress,
) -> anyhow::Result<u64> {
    let began = Instant::now();
    let start = |(number, api): (u32, ZoneApi)| {
        let turns = Turns { first: began + period * number / CALLERS, period };
        spawn_named("chaos-caller", call(api, name.clone(), turns, progress.clone()))
    };
    let tasks: Vec<_> = (0..).zip(callers).map(|caller| start(caller).abort_on_drop()).collect();
    let mut refused = 0;
    for task in tasks {
        refused += task.await??;
    }
    Ok(refused)
}

async fn call(
    mut api: ZoneApi,
    name: String,
    turns: Turns,
    progress: SideLoadProgress,
) -> anyhow::Result<u64> {
    let (mut refused, mut reaches_zone) = (0, false);
    // The other zone must not go on shedding calls once this one is back.
    while !(progress.is_ending() && reaches_zone) {
        sleep(turns.next_in(Instant::now())).await;
        let what = match api.ask_for_too_much(&name, VOLUME_BYTES).await? {
            CreateRejection::NoSpace => Observed::RejectedCreates,
            CreateRejection::Shed => Observed::ShedCalls,
            CreateRejection::Other => continue,
        };
        reaches_zone = what == Observed::RejectedCreates;
        refused += u64::from(reaches_zone);
        progress.count(what, 1);
        progress.answered();
        if !reaches_zone && turns.period.is_zero() {
            sleep(PAUSE_IF_SHED).await;
        }
    }
    progress.answered();
    Ok(refused)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callers_that_were_delayed_together_keep_their_distance() {
        let (began, millis) = (Instant::now(), Duration::from_millis);
        let turns = |first| Turns { first: began + millis(first), period: millis(500) };
        let waits = |now| [100, 350].map(|first| turns(first).next_in(began + millis(now)));
        assert_eq!(waits(0), [millis(100), millis(350)]);
        assert_eq!(waits(7_050), [millis(50), millis(300)]);
        let flood = Turns { first: began, period: Duration::ZERO };
        assert_eq!(flood.next_in(began + millis(3)), Duration::ZERO);
    }
}
