//! The outage of April 2011 in the simulator, with the protections that AWS named afterwards and without them
//! (docs/april-2011.md).
//!
//! ```text
//!  0 s            calm
//! 10 s            a third of the nodes loses the primary network: their traffic takes the slow replication network
//! 30 s            they lose that, too, and reach nobody; callers begin to create volumes, more than there is room for
//! 30 s + `cut`    both networks are back
//! ```
//!
//! | file | holds |
//! |---|---|
//! | `april/protections.rs` | what becomes of a zone whose protections are off; counts |
//! | `april/zone.rs` | volumes and their content, before the outage |
//! | `april/outage.rs` | the steps above, and what is seen each second |
//! | `april/shared_api.rs` | what the run would have done to the control plane of 2011 |
//! | `region/april.rs` | the run: this zone beside two others |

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
/// When that is lost, too.
pub(crate) const CUT_AT: u64 = 30;
/// A zone that has recovered is watched for so many seconds after the outage, and no longer.
const WATCHED_AT_LEAST: u64 = 60;

/// Part of the zone's room that is promised to volumes at the beginning.
const PROMISED_PERCENT: u64 = 85;
/// Volumes that callers want to create during the outage, as a part of those that there are: more than fit.
const CREATED_PERCENT: u64 = 20;
/// Replicas of each volume.
const COPIES: u64 = 3;
/// Volumes that every zone of a region has: that of its first client, and one that callers look up by name.
const OF_EVERY_ZONE: u32 = 2;
/// Chunks that these have beyond one each.
const MORE_CHUNKS: u64 = 2;
/// One of so many volumes has a client, and at least so many have one. What clients write tells 2,000 of them apart.
const USED_ONE_IN: u32 = 10;
const USED_MIN: u32 = 20;

/// Load of a client: a request each second on average, most of them writes.
pub(crate) const LOAD: ClientLoad =
    ClientLoad { depth: 4, reads: 20, per_second: Some(1), ..ClientLoad::USUAL };

/// What AWS named as protections against a repetition. On is how Ashlar works; off is how the zone behaved that AWS
/// described, and changes nothing else.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Protections {
    /// Searches for new replicas are limited for each node, and in a large interruption more so.
    pub search_budget: bool,
    /// New volumes leave room to lost replicas.
    pub headroom: bool,
    /// A primary prefers former replicas to new ones, and a search that found no room waits before the next.
    pub backoff: bool,
    /// A node can close any number of requests for replication at once. Off, it crashes now and then.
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

/// A zone and its outage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct April {
    /// Storage nodes, 8 at least: a third of fewer is no large interruption.
    pub nodes: u32,
    /// Volumes, 40 at least. A zone has at most 10,000: with as many none can be created during the outage.
    pub volumes: u32,
    /// How long a third of the nodes reaches nobody; a part of a second does not count.
    pub cut: Duration,
    /// How long the zone is watched afterwards, unless it recovers earlier.
    pub watched: Duration,
    /// It is watched for all that time, also if it recovers.
    pub to_the_end: bool,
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
        protections: Protections::ALL,
    };

    /// The same with 100 nodes and 10,000 volumes, watched for ten minutes afterwards.
    pub const LARGE: Self = Self {
        nodes: 100,
        volumes: 10_000,
        watched: Duration::from_secs(600),
        to_the_end: true,
        ..Self::USUAL
    };

    /// When both networks are back.
    pub(crate) fn healed_at(self) -> u64 {
        CUT_AT + self.cut.as_secs().max(1)
    }

    /// When the run ends at latest.
    pub(crate) fn ends_at(self) -> u64 {
        self.healed_at() + self.watched.as_secs().max(WATCHED_AT_LEAST)
    }

    /// Whether there is nothing more to see.
    pub(crate) fn is_over(self, seen: &Sample) -> bool {
        let is_whole = seen.stuck == 0 && seen.degraded == 0;
        is_whole && !self.to_the_end && seen.seconds >= self.healed_at() + WATCHED_AT_LEAST
    }

    /// Volumes that callers have wanted to create by then.
    pub(crate) fn created_by(self, seconds: u64) -> u64 {
        let (passed, all) =
            (seconds.clamp(CUT_AT, self.healed_at()) - CUT_AT, self.healed_at() - CUT_AT);
        u64::from(self.volumes) * CREATED_PERCENT * passed / (100 * all)
    }

    /// Capacity of each node.
    pub(crate) fn room_bytes(self) -> u64 {
        let promised = (u64::from(self.volumes) + MORE_CHUNKS) * COPIES * CHUNK_BYTES_FLOOR;
        promised * 100 / PROMISED_PERCENT / u64::from(self.nodes.max(1))
    }

    /// Volumes with a client, and those without, beside those of every zone.
    fn used_and_idle(self) -> (u32, u32) {
        let all = self.volumes.saturating_sub(OF_EVERY_ZONE);
        let used = (all / USED_ONE_IN).max(USED_MIN).min(all);
        (used, all - used)
    }

    /// Durations and bounds of its nodes: those of the product.
    pub(crate) fn timing(self) -> NodeTiming {
        NodeTiming { prefers_former: self.protections.backoff, ..NodeTiming::default() }
    }
}

/// The zone at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    /// Simulated time since the beginning.
    pub seconds: u64,
    /// Volumes.
    pub volumes: u64,
    /// Those of which a write could not be acknowledged now.
    pub stuck: u64,
    /// Those with fewer replicas than wanted.
    pub degraded: u64,
    /// Searches for new replicas since the beginning.
    pub searches: u64,
    /// Bytes sent to make replicas since the beginning.
    pub copied_bytes: u64,
    /// Volumes that callers want to create and that are not created yet.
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
    /// Of a hundred calls the slowest took so long before the outage, in microseconds.
    pub p99_micros_before: u64,
    /// The same since the outage began.
    pub p99_micros_since: u64,
}

/// What was seen in one run.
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
    /// The zone, second by second.
    pub timeline: Vec<Sample>,
    /// Longest time that a write took, or had waited in the end, in milliseconds.
    pub longest_write_millis: u64,
    /// Nodes that crashed when they closed requests.
    pub crashes: u64,
    /// What callers of other zones noticed.
    pub other_zones: OtherZones,
    /// Rules that were broken, such as an acknowledged write that was lost. A run ends with the first.
    pub broken: Vec<String>,
}

impl AprilReport {
    /// The zone at a time. After the end of the run it stays as it was.
    #[must_use]
    pub fn at(&self, seconds: u64) -> Sample {
        let seen = self.timeline.iter().rev().find(|sample| sample.seconds <= seconds);
        seen.copied().unwrap_or_default()
    }

    /// What Ashlar promises with all its protections, and this run has not kept.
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
            (last.stuck > 0, format!("{} volumes are stuck in the end", last.stuck)),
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

/// Replays the outage. `progress` is shown each simulated second.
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
            let percent = promised * 100 / (april.room_bytes() * u64::from(nodes));
            assert_eq!((used + idle + OF_EVERY_ZONE, percent), (volumes, 85));
        }
    }

    /// A run without protections, with so many stuck volumes and waiting creates of a thousand in each second.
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
