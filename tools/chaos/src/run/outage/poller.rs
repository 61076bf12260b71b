//! Polls a zone continuously: stuck volumes, and each node's searches and copied bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use ashlar_env::task::{Task, spawn_named};
use ashlar_proto::v1;
use tokio::time::sleep;

use super::load::volume_of_task;
use crate::history::record::SharedRecord;
use crate::region::api::ZoneApi;
use crate::report::april::mib;
use crate::run::observed::ZoneFacts;
use crate::verdict::CheckResult;

/// Pause between two polls.
const EVERY: Duration = Duration::from_millis(500);

/// A volume also counts as stuck if one of its requests has waited for longer: the control plane may not know.
const WAITS_MAX: Duration = Duration::from_secs(3);

const MINUTE: Duration = Duration::from_secs(60);

/// Searches per node and minute that a run allows besides those for each chunk of the zone.
const SEARCHES_MAX: u32 = 60;

/// How often in a minute a chunk may search if no search succeeds (design.md section 7).
const FUTILE_SEARCHES_PER_CHUNK: u32 = 12;

/// A zone of at most this many nodes has no spare one for a chunk with three replicas.
const NODES_WITHOUT_SPARE: usize = 3;

/// A zone at one moment.
#[derive(Clone, Debug)]
pub(crate) struct ZoneSample {
    pub(crate) at: Instant,
    /// Number of its volumes.
    pub(super) volumes: usize,
    /// Number of their chunks.
    pub(crate) chunks: u32,
    /// Ids of those whose writes cannot proceed.
    pub(super) stuck: BTreeSet<String>,
    /// Number of volumes with a chunk that lacks replicas.
    pub(super) degraded: usize,
    /// Bytes that the replicas of its fullest node use.
    used_bytes_max: u64,
    nodes: Vec<Counters>,
    pub(crate) facts: ZoneFacts,
}

/// A node's counters since its process started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Counters {
    node: u32,
    start: u64,
    done: RebuildWork,
}

/// A node's rebuild work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RebuildWork {
    /// Searches for space for a new replica.
    pub(super) searches: u64,
    /// Bytes received to fill its replicas.
    pub(super) copied_bytes: u64,
}

impl ZoneSample {
    fn new(status: &v1::GetStatusResponse) -> Self {
        let has = |volume: &v1::Volume, is_meant: fn(&v1::ChunkCounts) -> bool| {
            volume.chunks.as_ref().is_some_and(is_meant)
        };
        let stuck = status.volumes.iter().filter(|volume| has(volume, |chunks| chunks.stuck > 0));
        let degraded = status
            .volumes
            .iter()
            .filter(|volume| has(volume, |chunks| chunks.whole < chunks.total));
        let counters = |node: &v1::Node| Counters {
            node: node.id,
            start: node.start,
            done: RebuildWork { searches: node.searches, copied_bytes: node.copied_bytes },
        };
        Self {
            at: Instant::now(),
            volumes: status.volumes.len(),
            chunks: status.chunks.unwrap_or_default().total,
            stuck: stuck.map(|volume| volume.id.clone()).collect(),
            degraded: degraded.count(),
            used_bytes_max: status.nodes.iter().map(|node| node.used_bytes).max().unwrap_or(0),
            nodes: status.nodes.iter().map(counters).collect(),
            facts: status.into(),
        }
    }
}

/// A background task that polls a zone.
#[derive(Debug)]
pub(crate) struct ZonePoller {
    seen: Arc<Mutex<Vec<ZoneSample>>>,
    _task: Task<()>,
}

impl ZonePoller {
    /// Starts polling a zone, and watching the requests to these volumes.
    pub(crate) fn start(api: ZoneApi, load: SharedRecord, in_use: Vec<String>) -> Self {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let looking = poll_zone(api, load, in_use, seen.clone());
        Self { seen, _task: spawn_named("chaos-looks", looking).abort_on_drop() }
    }

    /// All samples so far, in order.
    pub(crate) fn seen(&self) -> Vec<ZoneSample> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

async fn poll_zone(
    mut api: ZoneApi,
    load: SharedRecord,
    in_use: Vec<String>,
    seen: Arc<Mutex<Vec<ZoneSample>>>,
) {
    loop {
        // No sample without an answer: the members are electing a leader.
        if let Ok(status) = api.quick_status().await {
            let mut now = ZoneSample::new(&status);
            let waiting = load.waiting_for_longer(WAITS_MAX).into_iter().map(volume_of_task);
            now.stuck.extend(waiting.filter_map(|volume| in_use.get(volume).cloned()));
            seen.lock().unwrap_or_else(PoisonError::into_inner).push(now);
        }
        sleep(EVERY).await;
    }
}

/// Longest time for which one of these volumes was continuously stuck, with its id.
pub(super) fn longest_stuck(
    seen: &[ZoneSample],
    is_meant: impl Fn(&str) -> bool,
) -> Option<(Duration, String)> {
    let mut since: BTreeMap<&str, Instant> = BTreeMap::new();
    let mut longest: Option<(Duration, String)> = None;
    for look in seen {
        since.retain(|id, _| look.stuck.contains(*id));
        for id in look.stuck.iter().filter(|id| is_meant(id)) {
            let began = *since.entry(id).or_insert(look.at);
            let lasted = look.at.saturating_duration_since(began);
            if longest.as_ref().is_none_or(|(most, _)| lasted > *most) {
                longest = Some((lasted, id.clone()));
            }
        }
    }
    longest
}

/// Each node's rebuild work between the first and last sample.
pub(super) fn work(seen: &[ZoneSample]) -> BTreeMap<u32, RebuildWork> {
    let sum = |steps: Vec<(Instant, RebuildWork)>| RebuildWork {
        searches: steps.iter().map(|(_, more)| more.searches).sum(),
        copied_bytes: steps.iter().map(|(_, more)| more.copied_bytes).sum(),
    };
    steps(seen).into_iter().map(|(node, steps)| (node, sum(steps))).collect()
}

/// Each node's rebuild work between consecutive samples, with timestamps.
fn steps(seen: &[ZoneSample]) -> BTreeMap<u32, Vec<(Instant, RebuildWork)>> {
    let mut known: BTreeMap<u32, Counters> = BTreeMap::new();
    let mut all: BTreeMap<u32, Vec<(Instant, RebuildWork)>> = BTreeMap::new();
    for (at, now) in seen.iter().flat_map(|look| look.nodes.iter().map(|node| (look.at, *node))) {
        let before = known.entry(now.node).or_insert(now);
        if let Some(more) = since(*before, now) {
            all.entry(now.node).or_default().push((at, more));
            *before = now;
        }
    }
    all
}

/// Highest number of searches within a minute.
fn most_in_a_minute(steps: &[(Instant, RebuildWork)]) -> u64 {
    let from = |(first, (began, _)): (usize, &(Instant, RebuildWork))| {
        let minute = steps.iter().skip(first).take_while(|(at, _)| *at - *began < MINUTE);
        minute.map(|(_, more)| more.searches).sum()
    };
    steps.iter().enumerate().map(from).max().unwrap_or(0)
}

/// The limit of searches per node and minute for the zone of these samples.
///
/// With a spare node, a chunk's first search succeeds. Without one, all fail until the absent node returns.
pub(crate) fn searches_allowed(seen: &[ZoneSample]) -> u32 {
    let for_chunks = seen.first().map_or(0, |first| {
        let has_spare = first.nodes.len() > NODES_WITHOUT_SPARE;
        first.chunks.saturating_mul(if has_spare { 1 } else { FUTILE_SEARCHES_PER_CHUNK })
    });
    SEARCHES_MAX.saturating_add(for_chunks)
}

/// Checks that no node exceeded `max` searches in any minute of these samples.
pub(crate) fn searches(seen: &[ZoneSample], max: u32) -> CheckResult {
    let most = steps(seen).values().map(|steps| most_in_a_minute(steps)).max();
    let all: u64 = work(seen).values().map(|done| done.searches).sum();
    CheckResult {
        name: "searches",
        promise: format!("no node searches for space more than {max} times a minute"),
        passed: most.is_some_and(|most| most <= u64::from(max)),
        found: most.map_or_else(
            || "no node was observed".to_owned(),
            |most| format!("at most {most}; {all} searches in total"),
        ),
    }
}

/// Checks that each fault costs at most what rebuilding a whole node does: more means that copies start over and over.
pub(crate) fn copied(seen: &[ZoneSample], faults: usize) -> CheckResult {
    let node = seen.iter().map(|look| look.used_bytes_max).max().unwrap_or(0);
    let allowed = node.saturating_mul(faults as u64);
    let copied: u64 = work(seen).values().map(|done| done.copied_bytes).sum();
    CheckResult {
        name: "copied",
        promise: "at most the data of one node is copied per fault".to_owned(),
        passed: copied <= allowed,
        found: format!("{:.1} MiB, of {:.0} MiB allowed", mib(copied), mib(allowed)),
    }
}

/// A node's rebuild work between two samples; `None` if the second has no new data on it.
fn since(before: Counters, now: Counters) -> Option<RebuildWork> {
    if before.start != now.start {
        // Until its first heartbeat, the counters are still those of its previous process.
        return (before.done != now.done).then_some(now.done);
    }
    // A new leader has no heartbeat from the node yet.
    let searches = now.done.searches.checked_sub(before.done.searches)?;
    let copied_bytes = now.done.copied_bytes.checked_sub(before.done.copied_bytes)?;
    Some(RebuildWork { searches, copied_bytes })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A sample of a zone with two volumes and one node, some seconds after the first sample.
    pub(crate) fn look(
        first: Instant,
        seconds: u64,
        stuck: &[&str],
        (start, searches): (u64, u64),
    ) -> ZoneSample {
        let done = RebuildWork { searches, copied_bytes: searches * 10 };
        ZoneSample {
            at: first + Duration::from_secs(seconds),
            volumes: 2,
            chunks: 2,
            stuck: stuck.iter().map(|id| (*id).to_owned()).collect(),
            degraded: 0,
            used_bytes_max: 100,
            nodes: vec![Counters { node: 1, start, done }],
            facts: ZoneFacts::default(),
        }
    }

    #[test]
    fn a_volume_is_stuck_for_as_long_as_no_look_finds_it_well() {
        let now = Instant::now();
        let stuck = [&["a"][..], &["a", "b"], &["b"], &["a", "b"], &["b"]];
        let seen: Vec<ZoneSample> =
            (0..).zip(stuck).map(|(at, stuck)| look(now, at, stuck, (1, 0))).collect();
        let longest = |only: &str| longest_stuck(&seen, |id| id == only).map(|(time, _)| time);
        assert_eq!(longest("b"), Some(Duration::from_secs(3)));
        assert_eq!(longest("a"), Some(Duration::from_secs(1)));
        assert_eq!(longest("c"), None);
    }

    #[test]
    fn searches_count_in_the_worst_minute() {
        let now = Instant::now();
        let at = |seconds| look(now, seconds, &[], (1, if seconds < 300 { 5 } else { 25 }));
        let seen: Vec<ZoneSample> = (0..600).map(at).collect();
        assert_eq!([19, 20].map(|max| searches(&seen, max).passed), [false, true]);
        assert!(!searches(&[], 20).passed);
        let at = |seconds| look(now, seconds, &[], (1, if seconds == 10 { 0 } else { 500 }));
        assert!(searches(&(0..20).map(at).collect::<Vec<_>>(), 0).passed, "a new leader");
    }

    #[test]
    fn without_a_spare_node_each_chunk_may_search_as_often_as_its_backoff_allows() {
        let allowed = |nodes: usize| {
            let first = look(Instant::now(), 0, &[], (1, 0));
            let nodes = first.nodes.repeat(nodes);
            searches_allowed(&[ZoneSample { nodes, chunks: 10, ..first }])
        };
        assert_eq!([3, 4].map(allowed), [180, 70]);
    }

    #[test]
    fn more_than_a_node_per_fault_is_too_much_to_copy() {
        let now = Instant::now();
        let seen = [look(now, 0, &[], (1, 0)), look(now, 1, &[], (1, 15))];
        assert_eq!([1, 2].map(|faults| copied(&seen, faults).passed), [false, true]);
    }

    #[test]
    fn counters_go_on_over_a_restart_and_another_leader() {
        let now = Instant::now();
        let done = |told: &[(u64, u64)]| {
            let looks = (0..).zip(told).map(|(at, node)| look(now, at, &[], *node));
            let looks: Vec<ZoneSample> = looks.collect();
            work(&looks)[&1].searches
        };
        assert_eq!(done(&[(1, 5), (1, 7), (1, 7)]), 2);
        assert_eq!(done(&[(1, 5), (1, 0), (1, 9)]), 4, "a new leader");
        assert_eq!(done(&[(1, 5), (2, 5), (2, 1), (2, 3)]), 3, "a new process");
    }
}
