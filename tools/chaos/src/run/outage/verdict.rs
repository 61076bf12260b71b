//! Checks how a zone and its neighbour handled an outage: one check per limit of the scenario.

use std::time::Instant;

use super::copies::CopyCounts;
use super::poller::{RebuildWork, ZoneSample, longest_stuck, searches, work};
use crate::report::april::mib;
use crate::report::latency::{LatencySample, P99Comparison, compare, highest_each_second};
use crate::report::outage::{
    HighestLatencies, NeighbourReport, NodeWork, OutageReport, StuckSample,
};
use crate::scenario::Outage;
use crate::verdict::{CheckResult, check, seconds};

/// Excess copying that is always allowed, to cover requests in flight.
const COPIED_ANYWAY_BYTES: u64 = 2 << 20;

/// Allowed shortfall from the scenario's fill level, in percent: chunks are too large to get closer.
const PROMISED_LESS: f64 = 5.0;

/// The data for an outage's verdict.
#[derive(Debug)]
pub(super) struct OutageEvidence {
    pub(super) limits: Outage,
    /// When the load began.
    pub(super) began: Instant,
    /// When the first fault began, and when the last one was healed.
    pub(super) struck: Instant,
    pub(super) healed: Instant,
    /// Names of the affected nodes.
    pub(super) affected_nodes: Vec<String>,
    pub(super) nodes: usize,
    pub(super) promised_percent: f64,
    /// All samples of the zone.
    pub(super) seen: Vec<ZoneSample>,
    /// The volumes of the run there.
    pub(super) volumes: Vec<CopyCounts>,
    /// Bytes that replicas were missing because of the faults.
    pub(super) lacking_bytes: u64,
    pub(super) neighbour: Option<NeighbourEvidence>,
}

/// Observations of the neighbouring zone.
#[derive(Debug)]
pub(super) struct NeighbourEvidence {
    pub(super) zone: String,
    pub(super) calls: Vec<LatencySample>,
    pub(super) writes: Vec<LatencySample>,
    pub(super) host: Vec<LatencySample>,
    /// Why it could not have cores of its own.
    pub(super) shares_cores: Option<String>,
    /// Calls and requests that failed.
    pub(super) errors: Vec<String>,
}

impl OutageEvidence {
    /// The samples since the first fault, and the last one before it.
    fn since_injection(&self) -> &[ZoneSample] {
        let first = self.seen.partition_point(|look| look.at < self.struck).saturating_sub(1);
        self.seen.get(first..).unwrap_or_default()
    }

    /// The samples after the zone's settling time.
    fn settled(&self) -> &[ZoneSample] {
        let from = self.healed + self.limits.settled_after;
        let first = self.seen.partition_point(|look| look.at < from);
        self.seen.get(first..).unwrap_or_default()
    }

    /// The report, without the stalls and the comparison with 2011.
    pub(super) fn report(&self) -> OutageReport {
        let work = work(self.since_injection());
        let node = |(node, work): (&u32, &RebuildWork)| NodeWork {
            node: *node,
            searches: work.searches,
            copied_bytes: work.copied_bytes,
        };
        let at = |moment: Instant| moment.saturating_duration_since(self.began).as_secs_f64();
        let point = |look: &ZoneSample| StuckSample {
            seconds: at(look.at),
            stuck_percent: percent(look.stuck.len(), look.volumes),
            degraded_percent: percent(look.degraded, look.volumes),
        };
        OutageReport {
            nodes: self.nodes,
            struck: self.affected_nodes.clone(),
            volumes: self.seen.last().map_or(0, |look| look.volumes),
            promised_percent: self.promised_percent,
            struck_seconds: at(self.struck),
            healed_seconds: at(self.healed),
            stuck: self.seen.iter().map(point).collect(),
            stuck_most_percent: most_stuck(&self.seen),
            settled_stuck_percent: most_stuck(self.settled()),
            searches: work.values().map(|work| work.searches).sum(),
            copied_bytes: work.values().map(|work| work.copied_bytes).sum(),
            stalls: Vec::new(),
            work: work.iter().map(node).collect(),
            lacking_bytes: self.lacking_bytes,
            neighbour: self.neighbour.as_ref().map(|beside| beside.report(self.began, self.struck)),
            april: Vec::new(),
        }
    }

    /// One check for each limit.
    pub(super) fn check(&self, report: &OutageReport) -> Vec<CheckResult> {
        let mut checks = vec![
            self.full(),
            self.served_again(),
            self.settles(report),
            searches(self.since_injection(), self.limits.searches_max),
            self.copies(report),
        ];
        let neighbour = self.neighbour.as_ref().zip(report.neighbour.as_ref());
        checks.extend(neighbour.map(|(beside, found)| isolated(beside, found)));
        checks
    }

    fn full(&self) -> CheckResult {
        let wanted = f64::from(self.limits.promised_percent);
        CheckResult {
            name: "zone-full",
            promise: format!("{wanted} % of the zone is allocated to volumes, and written"),
            passed: self.promised_percent >= wanted - PROMISED_LESS,
            found: format!("{:.0} % was allocated", self.promised_percent),
        }
    }

    fn served_again(&self) -> CheckResult {
        let (max, left) = (self.limits.stuck_max, self.volumes.iter().filter(|v| v.has_one_left()));
        let spared: Vec<&str> = left.map(|volume| volume.id.as_str()).collect();
        let longest = longest_stuck(self.since_injection(), |id| spared.contains(&id));
        let without = self.volumes.len() - spared.len();
        let found = match &longest {
            Some((time, id)) if !time.is_zero() => format!("{id} was stuck for {}", seconds(*time)),
            _ => "none was stuck for more than a moment".to_owned(),
        };
        let rest = match without {
            0 => String::new(),
            without => format!("; {without} volumes had no replica left for a while"),
        };
        CheckResult {
            name: "served-again",
            promise: format!(
                "no volume with a replica left is stuck for longer than {}",
                seconds(max)
            ),
            passed: longest.is_none_or(|(time, _)| time <= max),
            found: found + &rest,
        }
    }

    fn settles(&self, report: &OutageReport) -> CheckResult {
        let Outage { settled_after, settled_stuck_percent: max, .. } = self.limits;
        let (after, looks) = (seconds(settled_after), self.settled().len());
        CheckResult {
            name: "settled",
            promise: format!(
                "at most {max} % of the volumes are stuck {after} after healing, or later"
            ),
            passed: looks > 0 && report.settled_stuck_percent <= max,
            found: match looks {
                0 => "the zone did not answer in that period".to_owned(),
                _ => format!("{:.1} % were stuck", report.settled_stuck_percent),
            },
        }
    }

    fn copies(&self, report: &OutageReport) -> CheckResult {
        let max = self.limits.copied_max_percent;
        let allowed = self.lacking_bytes / 100 * u64::from(max) + COPIED_ANYWAY_BYTES;
        let (copied, lacking) = (mib(report.copied_bytes), mib(self.lacking_bytes));
        CheckResult {
            name: "copied",
            promise: format!("at most {max} % of the missing data is copied"),
            passed: report.copied_bytes <= allowed,
            found: format!("{copied:.1} MiB were copied, and {lacking:.1} MiB were missing"),
        }
    }
}

impl NeighbourEvidence {
    fn report(&self, began: Instant, struck: Instant) -> NeighbourReport {
        NeighbourReport {
            zone: self.zone.clone(),
            calls: compare(&self.calls, struck),
            writes: compare(&self.writes, struck),
            host: compare(&self.host, struck),
            errors: self.errors.len(),
            highest: HighestLatencies {
                calls: highest_each_second(&self.calls, began),
                writes: highest_each_second(&self.writes, began),
                host: highest_each_second(&self.host, began),
            },
        }
    }
}

/// Checks that the neighbouring zone was unaffected.
fn isolated(seen: &NeighbourEvidence, found: &NeighbourReport) -> CheckResult {
    let NeighbourReport { zone, calls, writes, host, .. } = found;
    let promise = format!(
        "no request fails in zone {zone}, and its p99 grows by at most {}",
        P99Comparison::allowed_growth()
    );
    let mut result = check("isolation", promise, &seen.errors, "none failed".to_owned());
    for (what, times) in [("calls", calls), ("writes", writes)] {
        let allowed = times.allowed_millis(host);
        result.passed &= times.count > 0 && times.since_millis <= allowed;
        result.found +=
            &format!("; {} {what}: {}, {allowed:.0} ms allowed", times.count, slow(times));
    }
    let cores = seen
        .shares_cores
        .as_ref()
        .map_or("separate cores".to_owned(), |why| format!("shared cores ({why})"));
    result.found += &format!("; host: {}; {cores}", slow(host));
    result
}

fn slow(times: &P99Comparison) -> String {
    format!("{:.0} ms, {:.0} ms before", times.since_millis, times.before_millis)
}

/// Peak percentage of stuck volumes in these samples.
fn most_stuck(seen: &[ZoneSample]) -> f64 {
    seen.iter().map(|look| percent(look.stuck.len(), look.volumes)).fold(0.0, f64::max)
}

fn percent(part: usize, all: usize) -> f64 {
    if all == 0 { 0.0 } else { part as f64 * 100.0 / all as f64 }
}

#[cfg(test)]
mod tests {
    use super::super::poller::tests::look;
    use super::*;
    use crate::region::api::NodesByRole;
    use crate::scenario::Scenario;
    use std::time::Duration;

    /// Samples of a zone with the volumes `a` and `b`, one per second.
    fn seen(
        began: Instant,
        stuck: fn(u64) -> &'static str,
        node: fn(u64) -> (u64, u64),
    ) -> Vec<ZoneSample> {
        let at = |second| {
            let stuck = Some(stuck(second)).filter(|id| !id.is_empty());
            look(began, second, stuck.as_slice(), node(second))
        };
        (0..140).map(at).collect()
    }

    /// A zone that survived an outage from second 10 to second 70, in which `b` had no replica left.
    fn good() -> OutageEvidence {
        let began = Instant::now();
        let at = |seconds| began + Duration::from_secs(seconds);
        let holders = NodesByRole { primary: 1, secondaries: vec![2, 3], copies_min: 2 };
        let volume = |id: &str, struck: &[u32]| {
            CopyCounts::new(id, std::slice::from_ref(&holders), &struck.iter().copied().collect())
        };
        let times =
            || vec![(at(5), Duration::from_millis(10)), (at(20), Duration::from_millis(11))];
        OutageEvidence {
            limits: Scenario::named("april-2011").unwrap().outage.unwrap(),
            began,
            struck: at(10),
            healed: at(70),
            affected_nodes: vec!["a-node-1".to_owned()],
            nodes: 12,
            promised_percent: 84.0,
            seen: seen(began, |second| if second == 12 { "a" } else { "" }, |_| (1, 0)),
            volumes: vec![volume("a", &[1]), volume("b", &[1, 2, 3])],
            lacking_bytes: 10 << 20,
            neighbour: Some(NeighbourEvidence {
                zone: "b".to_owned(),
                calls: times(),
                writes: times(),
                host: times(),
                shares_cores: None,
                errors: Vec::new(),
            }),
        }
    }

    fn failed(facts: &OutageEvidence) -> Vec<&'static str> {
        let checks = facts.check(&facts.report()).into_iter();
        checks.filter(|check| !check.passed).map(|check| check.name).collect()
    }

    #[test]
    fn a_zone_that_stands_its_outage_passes_though_a_volume_had_no_copy_left() {
        let facts = good();
        assert_eq!(failed(&facts), Vec::<&str>::new());
        let report = facts.report();
        assert_eq!((report.struck_seconds, report.healed_seconds), (10.0, 70.0));
        assert_eq!((report.stuck_most_percent, report.settled_stuck_percent), (50.0, 0.0));
        let waits = |second: u64| if (11..69).contains(&second) { "b" } else { "" };
        let seen = seen(facts.began, waits, |_| (1, 0));
        assert_eq!(failed(&OutageEvidence { seen, ..facts }), Vec::<&str>::new());
    }

    #[test]
    fn each_limit_has_its_check() {
        let with = |stuck: fn(u64) -> &'static str, node: fn(u64) -> (u64, u64)| {
            let facts = good();
            OutageEvidence { seen: seen(facts.began, stuck, node), ..facts }
        };
        let long = with(|second| if (11..40).contains(&second) { "a" } else { "" }, |_| (1, 0));
        assert_eq!(failed(&long), ["served-again"]);
        let late = with(|second| if second > 135 { "a" } else { "" }, |_| (1, 0));
        assert_eq!(failed(&late), ["settled"]);
        assert_eq!(failed(&with(|_| "", |second| (1, second * 3))), ["searches"]);
        let copied = with(|_| "", |second| (1, if second > 20 { 2 << 20 } else { 0 }));
        assert_eq!(failed(&copied), ["searches", "copied"]);
        assert_eq!(failed(&OutageEvidence { promised_percent: 70.0, ..good() }), ["zone-full"]);
        let mut slow = good();
        let beside = slow.neighbour.as_mut().unwrap();
        beside.calls.last_mut().unwrap().1 = Duration::from_millis(60);
        assert_eq!(failed(&slow), ["isolation"]);
        let found = slow.check(&slow.report()).pop().unwrap().found;
        assert!(found.contains("calls: 60 ms, 10 ms before, 24 ms allowed"), "{found}");
    }
}
