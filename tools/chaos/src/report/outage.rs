//! The effect of an outage on a zone and its neighbour, as data and as a section of the HTML report.

use std::time::Duration;

use serde::Serialize;

use crate::report::april::{AprilMilestone, mib};
use crate::report::latency::P99Comparison;
use crate::report::plot;
use crate::report::{Injection, escape};
use crate::verdict::seconds;

/// The effects of an outage.
#[derive(Clone, Debug, Default, Serialize)]
pub struct OutageReport {
    /// Nodes of the zone.
    pub nodes: usize,
    /// Names of the affected nodes.
    pub struck: Vec<String>,
    /// Volumes of the zone.
    pub volumes: usize,
    /// Percentage of the zone allocated to volumes before the outage.
    pub promised_percent: f64,
    /// When the first fault began, in seconds since the load began.
    pub struck_seconds: f64,
    /// When the last one was healed.
    pub healed_seconds: f64,
    /// Stuck volumes over time.
    pub stuck: Vec<StuckSample>,
    /// Peak percentage of stuck volumes.
    pub stuck_most_percent: f64,
    /// Likewise after the zone's settling time.
    pub settled_stuck_percent: f64,
    /// The highest latency of each volume in use.
    pub stalls: Vec<VolumeStall>,
    /// Each node's rebuild work.
    pub work: Vec<NodeWork>,
    /// Searches for space for new replicas, by all nodes.
    pub searches: u64,
    /// Bytes received by all nodes to rebuild replicas.
    pub copied_bytes: u64,
    /// Bytes that replicas were missing.
    pub lacking_bytes: u64,
    /// The neighbouring zone; absent if none was watched.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub neighbour: Option<NeighbourReport>,
    /// The comparison with April 2011; empty unless the scenario asks for it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub april: Vec<AprilMilestone>,
}

/// The volumes of a zone at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct StuckSample {
    /// Since the load began.
    pub seconds: f64,
    /// Volumes whose writes cannot proceed, in percent.
    pub stuck_percent: f64,
    /// Volumes that lack replicas, in percent.
    pub degraded_percent: f64,
}

/// The highest latency of a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct VolumeStall {
    /// Its id.
    pub volume: String,
    /// Its longest request.
    pub longest_millis: u64,
    /// Whether each of its chunks had a replica on an unaffected node.
    pub has_replica: bool,
}

impl VolumeStall {
    /// The volume, its stall, and whether it had a replica left, as cells of a table.
    #[must_use]
    pub fn cells(&self) -> [String; 3] {
        let left = if self.has_replica { "yes" } else { "no" };
        [self.volume.clone(), seconds(Duration::from_millis(self.longest_millis)), left.to_owned()]
    }
}

/// A node's rebuild work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct NodeWork {
    /// Its number.
    pub node: u32,
    /// Searches for space for new replicas.
    pub searches: u64,
    /// Bytes that it has received.
    pub copied_bytes: u64,
}

/// Results for the neighbouring zone.
#[derive(Clone, Debug, Serialize)]
pub struct NeighbourReport {
    /// Its name.
    pub zone: String,
    /// Calls to its control plane.
    pub calls: P99Comparison,
    /// Writes to its volumes.
    pub writes: P99Comparison,
    /// The host itself, which both zones share: a wake-up and a synced write.
    pub host: P99Comparison,
    /// Calls and requests that failed.
    pub errors: usize,
    /// When it was slow.
    pub highest: HighestLatencies,
}

/// The highest latency in each second, as pairs of seconds since the load began and milliseconds.
#[derive(Clone, Debug, Default, Serialize)]
pub struct HighestLatencies {
    /// Of calls to the neighbouring zone's control plane.
    pub calls: Vec<(f64, f64)>,
    /// Of writes to its volumes.
    pub writes: Vec<(f64, f64)>,
    /// Of the host.
    pub host: Vec<(f64, f64)>,
}

impl OutageReport {
    /// Its section of the page: the plots of stuck volumes and of the other zone, and the comparison with April 2011.
    pub(crate) fn content(&self, faults: &[Injection]) -> String {
        let curve = |value: fn(&StuckSample) -> f64| {
            self.stuck.iter().map(|at| (at.seconds, value(at))).collect::<Vec<_>>()
        };
        let (stuck, degraded) = (curve(|at| at.stuck_percent), curve(|at| at.degraded_percent));
        let mut page = plot::parts(&stuck, &degraded, faults);
        if let Some(NeighbourReport { zone, highest, .. }) = &self.neighbour {
            let HighestLatencies { calls, writes, host } = highest;
            page.push_str(&plot::latencies(zone, [calls, writes, host], faults));
        }
        page.push_str(&format!(
            "<p>Faults were injected into {} of {} nodes: {}.</p>\n",
            self.struck.len(),
            self.nodes,
            escape(&self.struck.join(", ")),
        ));
        page.push_str("<table><tr><th>Volume<th>Longest stall<th>Had a replica left</tr>\n");
        for cells in self.stalls.iter().map(VolumeStall::cells) {
            page.push_str(&format!(
                "<tr><td>{}</tr>\n",
                cells.map(|cell| escape(&cell)).join("<td>")
            ));
        }
        page.push_str("</table>\n<table><tr><th>Node<th>Searches for space<th>Copied to it</tr>\n");
        for NodeWork { node, searches, copied_bytes } in &self.work {
            let copied = mib(*copied_bytes);
            page.push_str(&format!("<tr><td>{node}<td>{searches}<td>{copied:.1} MiB</tr>\n"));
        }
        page.push_str("</table>\n");
        if !self.april.is_empty() {
            page.push_str("<h2>April 2011 and this run</h2>\n");
            page.push_str("<table><tr><th>April 2011<th>What happened<th>This run</tr>\n");
            for AprilMilestone { when, then, now } in &self.april {
                page.push_str(&format!("<tr><td>{when}<td>{then}<td>{}</tr>\n", escape(now)));
            }
            page.push_str("</table>\n");
        }
        page
    }
}
