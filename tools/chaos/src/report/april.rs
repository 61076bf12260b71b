//! Compares a run with the April 2011 outage, milestone by milestone.
//!
//! Times and percentages are from AWS's summary (<https://aws.amazon.com/message/65648/>).

use std::time::Duration;

use serde::Serialize;

use super::outage::{NeighbourReport, OutageReport};
use crate::verdict::seconds;

/// A milestone of April 2011, and its counterpart in this run.
#[derive(Clone, Debug, Serialize)]
pub struct AprilMilestone {
    /// Day of the outage and local time.
    pub when: &'static str,
    /// What happened then.
    pub then: &'static str,
    /// The counterpart in this run.
    pub now: String,
}

/// Times and events of 2011.
const THEN: [(&str, &str); 7] = [
    (
        "day 1, 00:47",
        "The traffic of many nodes is shifted to a low-capacity network, and they lose contact \
         with each other",
    ),
    (
        "soon after",
        "The networks are back. All nodes search for space at once, until there is none left",
    ),
    (
        "02:40",
        "Calls for this zone have exhausted the control plane that all zones share. Volume \
         creation is disabled in this zone",
    ),
    ("11:30", "Operators stop the nodes' futile searches for space"),
    ("12:04", "13 % of the zone's volumes are stuck"),
    ("day 2, 12:30", "New hardware has been added for replicas; 2.2 % are stuck"),
    ("day 4", "0.07 % of the volumes cannot be restored"),
];

/// All milestones, in order.
pub(crate) fn beside(
    report: &OutageReport,
    whole_after: Option<Duration>,
    lost_nothing: bool,
) -> Vec<AprilMilestone> {
    let (struck, nodes) = (report.struck.len(), report.nodes);
    let most = report.work.iter().map(|work| work.searches).max().unwrap_or_default();
    let now = [
        format!(
            "{:.0} s: the same with {struck} of {nodes} nodes; at most {:.1} % of the volumes are \
             stuck",
            report.struck_seconds, report.stuck_most_percent
        ),
        format!(
            "{:.0} s: all faults are healed; {} searches in total, at most {most} by one node",
            report.healed_seconds, report.searches
        ),
        report.neighbour.as_ref().map_or_else(|| "there is no other zone".to_owned(), of_neighbour),
        match whole_after {
            Some(after) => {
                format!(
                    "{} after healing all replicas are restored, without operator action",
                    seconds(after)
                )
            }
            None => "replicas are still missing".to_owned(),
        },
        format!("{:.1} % are stuck once the zone has settled", report.settled_stuck_percent),
        format!(
            "{:.0} MiB are copied; replicas were missing {:.0} MiB",
            mib(report.copied_bytes),
            mib(report.lacking_bytes)
        ),
        if lost_nothing { "no acknowledged write is lost" } else { "writes are lost" }.to_owned(),
    ];
    let moments = THEN.into_iter().zip(now);
    moments.map(|((when, then), now)| AprilMilestone { when, then, now }).collect()
}

fn of_neighbour(other: &NeighbourReport) -> String {
    let NeighbourReport { zone, calls, errors, .. } = other;
    format!(
        "zone {zone} answers {} calls, p99 {:.0} ms (before: {:.0} ms); {errors} fail",
        calls.count, calls.since_millis, calls.before_millis
    )
}

/// Bytes as MiB.
pub(crate) fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_moment_has_something_of_this_run_beside_it() {
        let report = OutageReport {
            nodes: 12,
            struck: vec!["a-node-1".to_owned(); 4],
            copied_bytes: 3 << 20,
            ..OutageReport::default()
        };
        let moments = beside(&report, Some(Duration::from_secs(3)), true);
        assert!(moments.iter().all(|moment| !moment.now.is_empty()));
        assert!(moments[0].now.contains("4 of 12 nodes"), "{}", moments[0].now);
        assert!(moments[3].now.contains("3.0 s after healing"), "{}", moments[3].now);
        assert!(moments[5].now.starts_with("3 MiB are copied"), "{}", moments[5].now);
        let worse = beside(&report, None, false);
        assert!(worse[3].now.contains("still missing") && worse[6].now.contains("lost"));
    }
}
