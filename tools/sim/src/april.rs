//! Simulates the April 2011 outage, with and without the protections that AWS named afterwards
//! (docs/benchmarks/april-2011.md).
//!
//! ```text
//!  0 s            normal operation
//! 10 s            a third of the nodes lose the primary network and fall back to the slow replication network
//! 30 s            they lose that too and are isolated; callers start creating more volumes than fit
//! 30 s + `cut`    both networks are back
//! ```
//!
//! | file | holds |
//! |---|---|
//! | `april/protections.rs` | behaviour of a zone with protections off; counters |
//! | `april/zone.rs` | volumes and their content, before the outage |
//! | `april/outage.rs` | the steps above, and one sample per second |
//! | `april/operators.rs` | what operators did afterwards, if asked for |
//! | `april/shared_api.rs` | what the run would have done to the control plane of 2011 |
//! | `region/april.rs` | the run: this zone and two others |

mod operators;
mod outage;
pub(crate) mod protections;
mod shared_api;
mod zone;

use crate::control::lines::Lines;
use crate::faults::kinds::Kinds;
use crate::region;
use crate::run::{SimOptions, Topology};
use crate::scenario::ClientLoad;
use ashlar_node_core::NodeTiming;
use ashlar_types::limit::CHUNK_BYTES_FLOOR;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// When the traffic moves to the replication network, in seconds.
pub(crate) const SHIFTED_AT: u64 = 10;
/// When the replication network is lost too.
pub(crate) const CUT_AT: u64 = 30;
/// Seconds for which a recovered zone is observed after the outage.
const WATCHED_AT_LEAST: u64 = 60;

/// Share of the zone's capacity that is allocated to volumes at the start.
const PROMISED_PERCENT: u64 = 85;
/// Volumes that callers try to create during the outage, in percent of the existing ones: more than fit.
const CREATED_PERCENT: u64 = 20;
/// Replicas of each volume.
const COPIES: u64 = 3;
/// Volumes that every zone of a region has: its first client's, and one that callers look up by name.
const OF_EVERY_ZONE: u32 = 2;
/// Extra chunks of those volumes, beyond one each.
const MORE_CHUNKS: u64 = 2;
/// One in this many volumes has a client, and at least this many have one. Written content can distinguish 2,000
/// clients.
const USED_ONE_IN: u32 = 10;
const USED_MIN: u32 = 20;

/// Load of a client: a request each second on average, most of them writes.
pub(crate) const LOAD: ClientLoad =
    ClientLoad { depth: 4, reads: 20, per_second: Some(1), ..ClientLoad::USUAL };

/// The protections that AWS named against a recurrence. On is how Ashlar works; off reproduces the behaviour that AWS
/// described and changes nothing else.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Protections {
    /// Searches for new replicas are rate-limited per node, more strictly during a large interruption.
    pub search_budget: bool,
    /// New volumes leave headroom for rebuilding lost replicas.
    pub headroom: bool,
    /// A primary prefers former replicas to new ones, and backs off after a search that found no space.
    pub backoff: bool,
    /// A node can close any number of replication requests at once. If off, it occasionally crashes.
    pub safe_close: bool,
}

impl Protections {
    /// All of them.
    pub const ALL: Self =
        Self { search_budget: true, headroom: true, backoff: true, safe_close: true };
    /// None of them.
    pub const NONE: Self =
        Self { search_budget: false, headroom: false, backoff: false, safe_close: false };

    /// All sixteen combinations, from all on to all off.
    pub fn combinations() -> impl Iterator<Item = Self> + Clone {
        (0..16_u8).map(|off| Self {
            search_budget: off & 1 == 0,
            headroom: off & 2 == 0,
            backoff: off & 4 == 0,
            safe_close: off & 8 == 0,
        })
    }
}

/// Parameters of the zone and its outage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct April {
    /// Storage nodes, at least 8: with fewer, losing a third is not a large interruption.
    pub nodes: u32,
    /// Volumes, at least 40. At the zone limit of 10,000, none can be created during the outage.
    pub volumes: u32,
    /// How long a third of the nodes are isolated, truncated to whole seconds.
    pub cut: Duration,
    /// How long the zone is watched afterwards, unless it recovers earlier.
    pub watched: Duration,
    /// Watch for the full time even if the zone recovers.
    pub to_the_end: bool,
    /// After healing, operators act as those of AWS did. The zone is then watched for four minutes at least.
    pub operators: bool,
    /// Which protections are on.
    pub protections: Protections,
}

impl April {
    /// 30 nodes with 1,000 volumes, cut for two minutes, with all protections.
    pub const USUAL: Self = Self {
        nodes: 30,
        volumes: 1_000,
        cut: Duration::from_secs(120),
        watched: Duration::from_secs(180),
        to_the_end: false,
        operators: false,
        protections: Protections::ALL,
    };

    /// The same with 100 nodes and 10,000 volumes and operators, watched for ten minutes afterwards.
    pub const LARGE: Self = Self {
        nodes: 100,
        volumes: 10_000,
        watched: Duration::from_secs(600),
        to_the_end: true,
        operators: true,
        ..Self::USUAL
    };

    /// When both networks are back.
    pub(crate) fn healed_at(self) -> u64 {
        CUT_AT + self.cut.as_secs().max(1)
    }

    /// The latest end of the run.
    pub(crate) fn ends_at(self) -> u64 {
        self.healed_at() + self.watched.as_secs().max(self.watched_at_least())
    }

    const fn watched_at_least(self) -> u64 {
        if self.operators { operators::WATCHED } else { WATCHED_AT_LEAST }
    }

    /// Whether the run can end.
    pub(crate) fn is_over(self, seen: &Sample) -> bool {
        let is_whole = seen.stuck == 0 && seen.degraded == 0;
        is_whole && !self.to_the_end && seen.seconds >= self.healed_at() + self.watched_at_least()
    }

    /// Number of volume creations requested by that time.
    pub(crate) fn created_by(self, seconds: u64) -> u64 {
        let (passed, all) =
            (seconds.clamp(CUT_AT, self.healed_at()) - CUT_AT, self.healed_at() - CUT_AT);
        u64::from(self.volumes) * CREATED_PERCENT * passed / (100 * all)
    }

    /// Capacity of each node.
    pub(crate) fn capacity_bytes(self) -> u64 {
        let promised = (u64::from(self.volumes) + MORE_CHUNKS) * COPIES * CHUNK_BYTES_FLOOR;
        promised * 100 / PROMISED_PERCENT / u64::from(self.nodes.max(1))
    }

    /// Number of volumes with and without a client, excluding those that every zone has.
    fn used_and_idle(self) -> (u32, u32) {
        let all = self.volumes.saturating_sub(OF_EVERY_ZONE);
        let used = (all / USED_ONE_IN).max(USED_MIN).min(all);
        (used, all - used)
    }

    /// Node timeouts and limits: the production values.
    pub(crate) fn timing(self) -> NodeTiming {
        NodeTiming { prefers_former: self.protections.backoff, ..NodeTiming::default() }
    }
}

/// A sample of the zone's state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    /// Simulated time since the beginning.
    pub seconds: u64,
    /// Volumes.
    pub volumes: u64,
    /// Volumes that could not acknowledge a write now.
    pub stuck: u64,
    /// Volumes with fewer replicas than wanted.
    pub degraded: u64,
    /// Searches for new replicas since the beginning.
    pub searches: u64,
    /// Bytes sent to rebuild replicas since the beginning.
    pub copied_bytes: u64,
    /// Pending volume creations.
    pub creates_waiting: u64,
    /// Nodes whose process is down.
    pub nodes_down: u64,
}

/// The API of the other zones, as their callers see it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherZones {
    /// Calls that were answered.
    pub answered: u64,
    /// Calls that failed.
    pub failed: u64,
    /// p99 latency of calls before the outage, in microseconds.
    pub p99_micros_before: u64,
    /// p99 latency since the outage began.
    pub p99_micros_since: u64,
}

/// Results of one run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AprilReport {
    /// Seed of all random numbers.
    pub seed: u64,
    /// Storage nodes of the zone.
    pub nodes: u32,
    /// Which protections were on.
    pub protections: Protections,
    /// When the traffic moved to the replication network, in seconds since the beginning.
    pub shifted_at: u64,
    /// When a third of the nodes was cut off.
    pub cut_at: u64,
    /// When both networks were back.
    pub healed_at: u64,
    /// Whether operators acted afterwards.
    #[serde(default)]
    pub operators: bool,
    /// The zone, second by second.
    pub timeline: Vec<Sample>,
    /// Highest write latency in milliseconds, including writes still pending at the end.
    pub longest_write_millis: u64,
    /// Nodes that crashed when they closed requests.
    pub crashes: u64,
    /// The effect on callers of other zones.
    pub other_zones: OtherZones,
    /// Rule violations, such as a lost acknowledged write. The first one ends the run.
    pub broken: Vec<String>,
}

impl AprilReport {
    /// The sample at a given time; the last sample if the run has ended by then.
    #[must_use]
    pub fn at(&self, seconds: u64) -> Sample {
        let seen = self.timeline.iter().rev().find(|sample| sample.seconds <= seconds);
        seen.copied().unwrap_or_default()
    }

    /// The steps of the run, each with its time in seconds.
    #[must_use]
    pub fn moments(&self) -> Vec<(u64, &'static str)> {
        let outage = [
            (self.shifted_at, "traffic shifted"),
            (self.cut_at, "cut off"),
            (self.healed_at, "healed"),
        ];
        let later = operators::STEPS.map(|(after, step)| (self.healed_at + after, step));
        outage.into_iter().chain(later.into_iter().filter(|_| self.operators)).collect()
    }

    /// The guarantees of Ashlar with all protections on that this run violated.
    #[must_use]
    pub fn missed(&self) -> Vec<String> {
        let (soon, last) = (self.at(self.healed_at + WATCHED_AT_LEAST), self.at(u64::MAX));
        let OtherZones { failed, p99_micros_before: before, p99_micros_since: since, .. } =
            self.other_zones;
        let promises = [
            (
                soon.stuck * 200 > soon.volumes,
                format!("{} volumes are stuck a minute after healing", soon.stuck),
            ),
            (last.stuck > 0, format!("{} volumes are stuck at the end", last.stuck)),
            (failed > 0, format!("{failed} calls have failed in other zones")),
            (
                since * 5 > before * 6,
                format!("p99 of other zones rose from {before} to {since} µs"),
            ),
        ];
        let is_promised = self.protections == Protections::ALL;
        promises
            .into_iter()
            .filter(|(missed, _)| *missed && is_promised)
            .map(|(_, what)| what)
            .collect()
    }

    /// Sum over all volumes of the seconds for which each was stuck.
    #[must_use]
    pub fn stuck_seconds(&self) -> u64 {
        self.timeline.iter().map(|sample| sample.stuck).sum()
    }
}

/// Replays the outage. Calls `progress` once per simulated second.
#[must_use]
pub fn replay_april(seed: u64, april: April, progress: &dyn Fn(&Sample)) -> AprilReport {
    let usual = SimOptions::of_scene(Topology::Region, seed);
    let options = SimOptions { kinds: Kinds::NONE, april: Some(april), ..usual };
    let lines = Lines::default();
    lines.catch(|| region::april::replay(&options, april, &lines, progress))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_are_created_throughout_the_outage_and_at_no_other_time() {
        let april = April::USUAL;
        assert_eq!(april.created_by(CUT_AT), 0);
        assert_eq!(april.created_by(april.healed_at() - 1), 198);
        assert_eq!(april.created_by(april.healed_at()), 200);
        assert_eq!(april.created_by(april.ends_at()), 200);
    }

    #[test]
    fn the_zone_is_promised_to_85_percent() {
        for (nodes, volumes) in [(8, 40), (30, 1_000), (100, 10_000)] {
            let april = April { nodes, volumes, ..April::USUAL };
            let (used, idle) = april.used_and_idle();
            let chunks = u64::from(used + idle + OF_EVERY_ZONE) + MORE_CHUNKS;
            let promised = chunks * COPIES * CHUNK_BYTES_FLOOR;
            let percent = promised * 100 / (april.capacity_bytes() * u64::from(nodes));
            assert_eq!((used + idle + OF_EVERY_ZONE, percent), (volumes, 85));
        }
    }

    /// A run without protections, with the given stuck volumes and pending creates (out of a thousand) per second.
    pub(super) fn report(seconds: &[(u64, u64)]) -> AprilReport {
        let sample = |(seconds, &(stuck, creates_waiting))| Sample {
            seconds,
            volumes: 1_000,
            stuck,
            creates_waiting,
            ..Sample::default()
        };
        AprilReport {
            seed: 1,
            nodes: 30,
            protections: Protections::NONE,
            shifted_at: 0,
            cut_at: 0,
            healed_at: 0,
            operators: false,
            timeline: (0..).zip(seconds).map(sample).collect(),
            longest_write_millis: 0,
            crashes: 0,
            other_zones: OtherZones::default(),
            broken: Vec::new(),
        }
    }

    #[test]
    fn each_promise_is_judged_if_all_protections_are_on() {
        let missed = |stuck, end, failed, p99_micros_since| {
            let other_zones =
                OtherZones { answered: 9, failed, p99_micros_before: 100, p99_micros_since };
            let off = AprilReport {
                other_zones,
                ..report(&[vec![(stuck, 0); 61], vec![(end, 0)]].concat())
            };
            assert_eq!(off.missed(), [""; 0]);
            AprilReport { protections: Protections::ALL, ..off }.missed().len()
        };
        assert_eq!(missed(5, 0, 0, 120), 0);
        let each = [
            missed(6, 0, 0, 120),
            missed(5, 1, 0, 120),
            missed(5, 0, 1, 120),
            missed(5, 0, 0, 121),
        ];
        assert_eq!(each, [1; 4]);
    }

    #[test]
    fn there_are_sixteen_combinations_from_all_on_to_all_off() {
        let all: Vec<Protections> = Protections::combinations().collect();
        assert_eq!((all.len(), all[0], all[15]), (16, Protections::ALL, Protections::NONE));
    }
}
