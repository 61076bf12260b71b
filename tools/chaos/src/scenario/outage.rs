//! The outage section of a scenario: how full the zone is beforehand, and the limits that it must meet.

use std::time::Duration;

use serde::Deserialize;

use super::step::span;
use super::{FaultStep, FaultTarget};

/// The highest possible fill level: new volumes leave headroom for lost replicas.
const PROMISED_PERCENT_MAX: u8 = 88;

/// The options of `ashlar dev` that a scenario may give.
const OPTIONS: [&str; 8] =
    ["--zones", "--members", "--nodes", "--stores", "--small", "--netns", "--disks", "--clocks"];

/// An outage of many nodes of a full zone.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Outage {
    /// Arguments with which `ashlar dev` starts a suitable region.
    pub region: String,
    /// Percentage of the zone's capacity that is allocated to volumes and written when the faults begin.
    pub promised_percent: u8,
    /// Whether a second zone is in use too, which must stay unaffected.
    #[serde(default)]
    pub neighbour: bool,
    /// Maximum time that a volume may be stuck while each of its chunks has a replica on an unaffected node.
    #[serde(deserialize_with = "span")]
    pub stuck_max: Duration,
    /// Time after healing from which on almost no volume may be stuck.
    #[serde(deserialize_with = "span")]
    pub settled_after: Duration,
    /// Maximum percentage of stuck volumes from then on.
    #[serde(default)]
    pub settled_stuck_percent: f64,
    /// Maximum data copied, in percent of the data that replicas are missing.
    pub copied_max_percent: u32,
    /// Maximum searches for space per node and minute, on average.
    pub searches_max: u32,
    /// Whether the report includes the comparison with April 2011.
    #[serde(default)]
    pub april: bool,
}

impl Outage {
    /// Validates it together with the steps.
    pub(super) fn check(&self, steps: &[FaultStep]) -> Result<(), String> {
        let roles = [FaultTarget::Primary, FaultTarget::Secondary, FaultTarget::OtherSecondary];
        if let Some(step) = steps.iter().find(|step| roles.contains(&step.of)) {
            return Err(format!(
                "its steps must target nodes that are known in advance, such as nodes:1/3, not {}",
                step.of
            ));
        }
        if !(1..=PROMISED_PERCENT_MAX).contains(&self.promised_percent) {
            return Err(format!(
                "`promised-percent` must be at least 1 and at most {PROMISED_PERCENT_MAX}: the \
                 rest is headroom for rebuilding replicas"
            ));
        }
        Ok(())
    }
}

/// Validates the arguments of `ashlar dev` that a scenario gives.
pub(super) fn check_region(region: &str) -> Result<(), String> {
    if region.is_empty() {
        return Err("`region` must give the arguments of `ashlar dev`, such as --small".to_owned());
    }
    // A report that is replayed may come from anybody, and other options name programs and folders.
    let is_size = |word: &str| word.chars().all(|c| c.is_ascii_digit() || c == ',');
    let is_allowed =
        |word: &&str| word.split('=').all(|part| OPTIONS.contains(&part) || is_size(part));
    match region.split_whitespace().find(|word| !is_allowed(word)) {
        Some(word) => Err(format!("`region` allows only {}, not {word}", OPTIONS.join(", "))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use crate::scenario::Scenario;

    #[test]
    fn an_outage_strikes_known_nodes_of_a_zone_that_can_be_so_full() {
        let known = Scenario::named("april-2011").unwrap();
        let refused = |before: &str, after: &str| {
            assert!(known.text.contains(before), "{before}");
            let text = known.text.replace(before, after);
            Scenario::parse("mine", &text).unwrap_err().to_string()
        };
        assert!(refused("nodes:1/3", "primary").contains("not primary"));
        assert!(refused("promised-percent = 85", "promised-percent = 95").contains("at most 88"));
        assert!(refused("--small", "--other-release ./x").contains("not --other-release"));
        assert!(refused("nodes-min", "node-min").contains("node-min"));
        assert_eq!(known.region(), "--netns --zones 2 --nodes 12,4 --small");
        assert_eq!(Scenario::named("two-holders-cut-off").unwrap().region(), "--netns --nodes 4");
    }
}
