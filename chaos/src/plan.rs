//! What a run was told to do. Its report keeps it, so that the same can be done again.

use std::time::Duration;

use ashlar_env::rng::{Rng, SeededRng};
use serde::{Deserialize, Serialize};

use crate::run::RunOptions;
use crate::scenario::Scenario;

/// Seeds that are drawn are below this: people read them out and type them.
pub(crate) const SEEDS: u64 = 1_000_000_000;

/// What decides which faults strike and when, and what the load does.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunPlan {
    /// Draws what the load reads and writes.
    pub seed: u64,
    /// Text of the scenario's file.
    pub scenario: String,
    /// Every fault strikes this much later than in the scenario.
    pub delay_millis: u64,
    /// The scenario is repeated until the load has run for this long.
    pub at_least_millis: u64,
    /// Longest time that a request may take.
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

/// A seed that nobody has chosen.
#[must_use]
pub fn new_seed() -> u64 {
    SeededRng::system().below(SEEDS)
}
