//! The overloads of a scenario, which run beside its steps: floods of calls, and a noisy neighbour.

use std::time::Duration;

use ashlar_bench::control::CallMix;
use serde::Deserialize;

use super::Scenario;
use super::step::span;

/// Callers that loop on the zone's control plane, and obey retry-after.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct FloodStep {
    /// Time since the beginning of the scenario.
    #[serde(deserialize_with = "span", default)]
    pub at: Duration,
    /// How long it lasts. A script ends earlier, once it has been slowed.
    #[serde(rename = "for", deserialize_with = "span")]
    pub lasts: Duration,
    /// Number of callers.
    pub callers: usize,
    /// What they call.
    #[serde(default)]
    pub calls: CallMix,
}

/// A client that writes 1 MiB at depth 64, by turns in another zone and in this one.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NoisyNeighbour {
    /// Its turns in each zone.
    pub turns: u8,
}

impl Scenario {
    /// Whether it has a flood or a noisy neighbour.
    pub(crate) fn has_overload(&self) -> bool {
        !self.floods.is_empty() || self.noisy_neighbour.is_some()
    }

    pub(super) fn check_overloads(&self) -> Result<(), &'static str> {
        if self
            .floods
            .iter()
            .any(|flood| !(1..=10_000).contains(&flood.callers) || flood.lasts.is_zero())
        {
            return Err("a [[flood]] needs 1 to 10000 `callers`, and some time in `for`");
        }
        if !self.floods.is_sorted_by(|one, next| one.at + one.lasts <= next.at) {
            return Err("each [[flood]] must end before the next one begins");
        }
        if self
            .noisy_neighbour
            .as_ref()
            .is_some_and(|noisy| noisy.turns == 0 || self.outage.is_some())
        {
            return Err(
                "[noisy-neighbour] needs at least one turn, and space that [outage] does not leave",
            );
        }
        Ok(())
    }
}
