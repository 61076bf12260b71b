//! The parameters of a run. They are kept in its report, so that it can be replayed.

use std::time::Duration;

use ashlar_env::rng::{Rng, SeededRng};
use serde::{Deserialize, Serialize};

use crate::scenario::Scenario;

/// Upper bound for random seeds, so that they are easy to read out and type.
pub(crate) const SEEDS: u64 = 1_000_000_000;

/// Options of a run.
#[derive(Clone, Debug, Default)]
pub struct RunOptions {
    /// The target zone; defaults to the first one.
    pub zone: Option<String>,
    /// Repeats the scenario until the load has run for this long.
    pub at_least: Duration,
    /// Overrides the scenario's latency limit.
    pub stall_max: Option<Duration>,
    /// Seeds the load's reads and writes; random if not given.
    pub seed: Option<u64>,
    /// Every fault is injected this much later than in the scenario.
    pub delay: Duration,
    /// Damages two blocks at the end, which the verdict must notice: for tests of the verdict.
    pub wrong_block: bool,
}

/// The inputs that determine the faults, their timing and the load.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunPlan {
    /// Seeds the load's reads and writes.
    pub seed: u64,
    /// Text of the scenario's file.
    pub scenario: String,
    /// Every fault is injected this much later than in the scenario.
    pub delay_millis: u64,
    /// The scenario is repeated until the load has run for this long.
    pub at_least_millis: u64,
    /// Maximum request latency.
    pub stall_max_millis: u64,
}

impl RunPlan {
    /// The plan of a run whose load has this seed.
    pub(crate) fn of(scenario: &Scenario, options: &RunOptions, seed: u64) -> Self {
        Self {
            seed,
            scenario: scenario.text.clone(),
            delay_millis: millis(options.delay),
            at_least_millis: millis(options.at_least),
            stall_max_millis: millis(options.stall_max.unwrap_or(scenario.stall_max)),
        }
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// A random seed.
#[must_use]
pub fn new_seed() -> u64 {
    SeededRng::system().below(SEEDS)
}
