//! The outage section of a scenario: how full the zone is beforehand, and the limits that it must meet.

use std::time::Duration;

use serde::Deserialize;

use super::step::span;
use super::{FaultStep, FaultTarget};

/// The highest possible fill level: new volumes leave headroom for lost replicas.
const PROMISED_PERCENT_MAX: u8 = 88;

/// An outage of many nodes of a full zone.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Outage {
    /// Arguments with which `ashlar dev` starts a region that fits.
    pub region: String,
    /// Part of the zone's capacity that volumes are promised and have written when the faults begin, in percent.
    pub promised_percent: u8,
    /// Whether another zone is in use too, which must not notice.
    #[serde(default)]
    pub neighbour: bool,
    /// Longest that a volume may be stuck while each of its chunks has a copy on a node that is not struck.
    #[serde(deserialize_with = "span")]
    pub stuck_max: Duration,
    /// Time after healing from which almost no volume may be stuck.
    #[serde(deserialize_with = "span")]
    pub settled_after: Duration,
    /// Largest part of the volumes that may be stuck from then on, in percent.
    #[serde(default)]
    pub settled_stuck_percent: f64,
    /// Most that may be copied, in percent of what copies lack.
    pub copied_max_percent: u32,
    /// Most searches for new places that a node may begin in a minute, on average.
    pub searches_max: u32,
    /// Whether the report includes the comparison with April 2011.
    #[serde(default)]
    pub april: bool,
}

impl Outage {
    /// Validates it together with the steps.
    pub(super) fn check(&self, steps: &[FaultStep]) -> Result<(), String> {
        let is_known = |of| {
            matches!(of, FaultTarget::SomeNodes(_) | FaultTarget::Node(_) | FaultTarget::Nodes)
        };
        if let Some(step) = steps.iter().find(|step| !is_known(step.of)) {
            return Err(format!(
                "it strikes nodes that are known before, such as nodes:1/3, and no {}",
                step.of
            ));
        }
        if !(1..=PROMISED_PERCENT_MAX).contains(&self.promised_percent) {
            return Err(format!(
                "`promised-percent` is at least 1 and at most {PROMISED_PERCENT_MAX}: the rest is \
                 kept for lost copies"
            ));
        }
        if self.region.is_empty() {
            return Err("`region` names the arguments of `ashlar dev`, such as --small".to_owned());
        }
        Ok(())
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
        assert!(refused("nodes:1/3", "primary").contains("no primary"));
        assert!(refused("promised-percent = 85", "promised-percent = 95").contains("at most 88"));
        assert!(refused("nodes-min", "node-min").contains("node-min"));
        assert_eq!(known.region(), "--netns --zones 2 --nodes 12,4 --small");
        assert_eq!(Scenario::named("two-holders-cut-off").unwrap().region(), "--netns --nodes 4");
    }
}
