//! Calls to the other zones during a run: faults in one zone must not affect another.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use ashlar_env::task::{Task, spawn_named};
use tokio::time::sleep;

use crate::region::api::ZoneApi;

/// Pause between two calls to a zone.
const PACE: Duration = Duration::from_millis(250);

/// Time allowed for a call, after which it counts as an error.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// Results of the calls to the other zones.
#[derive(Clone, Debug, Default)]
pub(crate) struct NeighbourCalls {
    /// Latencies of the successful calls.
    pub(crate) took: Vec<Duration>,
    /// Failed calls, with zone and reason.
    pub(crate) errors: Vec<String>,
}

impl NeighbourCalls {
    /// The p99 latency of the calls.
    pub(crate) fn p99(&self) -> Duration {
        let mut took = self.took.clone();
        took.sort_unstable();
        let last = took.len().saturating_sub(1);
        took.get(last * 99 / 100).copied().unwrap_or_default()
    }
}

/// Running callers, one for each other zone.
#[derive(Debug)]
pub(crate) struct Neighbours {
    calls: Arc<Mutex<NeighbourCalls>>,
    _tasks: Vec<Task<()>>,
}

impl Neighbours {
    /// Starts calling these zones. A zone that cannot be called counts as a failed call.
    pub(crate) fn watch(zones: Vec<(String, anyhow::Result<ZoneApi>)>) -> Self {
        let calls = Arc::new(Mutex::new(NeighbourCalls::default()));
        let mut tasks = Vec::new();
        for (zone, api) in zones {
            match api {
                Ok(api) => {
                    let asking = ask(zone, api, calls.clone());
                    tasks.push(spawn_named("chaos-neighbour", asking).abort_on_drop());
                }
                Err(error) => {
                    let mut calls = calls.lock().unwrap_or_else(PoisonError::into_inner);
                    calls.errors.push(format!("zone {zone}: {error:#}"));
                }
            }
        }
        Self { calls, _tasks: tasks }
    }

    /// The results so far.
    pub(crate) fn calls(&self) -> NeighbourCalls {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

async fn ask(zone: String, mut api: ZoneApi, calls: Arc<Mutex<NeighbourCalls>>) {
    loop {
        let began = Instant::now();
        let outcome = api.status(ANSWER_WITHIN).await;
        let took = began.elapsed();
        {
            let mut calls = calls.lock().unwrap_or_else(PoisonError::into_inner);
            match outcome {
                Ok(_) => calls.took.push(took),
                Err(error) => calls.errors.push(format!("zone {zone}: {error:#}")),
            }
        }
        sleep(PACE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zone_without_an_address_is_an_error_of_its_own() {
        let nowhere = ZoneApi::new("b", Vec::new());
        let calls = Neighbours::watch(vec![("b".to_owned(), nowhere)]).calls();
        assert!(calls.errors[0].contains("no member of zone b has an address"), "{calls:?}");
    }

    #[test]
    fn the_slowest_hundredth_is_left_out() {
        let took = (1..=200).rev().map(Duration::from_millis).collect();
        assert_eq!(NeighbourCalls { took, errors: Vec::new() }.p99(), Duration::from_millis(198));
        assert_eq!(NeighbourCalls::default().p99(), Duration::ZERO);
    }
}
