//! Progress of chunks that are degraded or being filled: since when, the fill rate of their learners, and how many were
//! restored recently. For display only.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use ashlar_types::message::cluster::{ReplicaReport, ReplicaState};
use ashlar_types::{ChunkConfig, ChunkId, ReplicaId, Time};
use core::time::Duration;

/// How long a restored chunk is remembered.
const RATE_WINDOW: Duration = Duration::from_secs(60);
/// Bucket width for counting restored chunks.
const BUCKET_WIDTH: Duration = Duration::from_secs(1);

/// What the leader knows about the progress of rebuilds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemirrorProgress {
    /// Since when each of these chunks lacks replicas or is being filled.
    since: BTreeMap<ChunkId, Time>,
    /// Fill progress of their learners, from the learners' reports.
    fills: BTreeMap<ChunkId, Vec<(ReplicaId, FillSamples)>>,
    /// Start time and number of restored chunks per bucket, oldest first.
    restored: VecDeque<(Time, u32)>,
}

/// A learner's progress at its first and its latest report. Sampling starts only once it has received data: until then
/// it may have been queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FillSamples {
    first: (Time, u32),
    last: (Time, u32),
}

impl FillSamples {
    const fn begun(now: Time, blocks: u32) -> Self {
        Self { first: (now, blocks), last: (now, blocks) }
    }

    /// How long it takes until it has as many blocks as the chunk.
    fn left(&self, now: Time, chunk_blocks: u32) -> Option<Duration> {
        let ((began, first), (told, last)) = (self.first, self.last);
        let each = told.since(began).checked_div(last.saturating_sub(first))?;
        let left = each.saturating_mul(chunk_blocks.saturating_sub(last));
        Some(left.saturating_sub(now.since(told)))
    }
}

impl RemirrorProgress {
    pub(crate) const fn new() -> Self {
        Self { since: BTreeMap::new(), fills: BTreeMap::new(), restored: VecDeque::new() }
    }

    /// A chunk has this configuration from now on.
    pub(crate) fn on_config(&mut self, now: Time, config: &ChunkConfig) {
        if config.is_whole() && config.learners.is_empty() {
            if self.since.contains_key(&config.chunk) {
                self.note_restored(now);
            }
            return self.forget(config.chunk);
        }
        self.since.entry(config.chunk).or_insert(now);
        if let Some(fills) = self.fills.get_mut(&config.chunk) {
            fills.retain(|(replica, _)| config.is_learner(*replica));
        }
    }

    fn note_restored(&mut self, now: Time) {
        while self.restored.pop_front_if(|(at, _)| now.since(*at) > RATE_WINDOW).is_some() {}
        match self.restored.back_mut().filter(|(at, _)| now.since(*at) < BUCKET_WIDTH) {
            Some((_, chunks)) => *chunks += 1,
            None => self.restored.push_back((now, 1)),
        }
    }

    /// How many chunks got all their replicas within the last minute.
    #[must_use]
    pub fn recently_restored(&self, now: Time) -> u32 {
        let lately = self.restored.iter().filter(|(at, _)| now.since(*at) <= RATE_WINDOW);
        lately.map(|(_, chunks)| chunks).sum()
    }

    /// Time to restore this many more chunks at that rate, given when this member became leader. `None` if none was
    /// restored.
    #[must_use]
    pub fn estimated_time_left(
        &self,
        now: Time,
        leads_since: Time,
        chunks: u32,
    ) -> Option<Duration> {
        let each =
            now.since(leads_since).min(RATE_WINDOW).checked_div(self.recently_restored(now))?;
        Some(each.saturating_mul(chunks))
    }

    /// The chunk is gone, or whole.
    pub(crate) fn forget(&mut self, chunk: ChunkId) {
        self.since.remove(&chunk);
        self.fills.remove(&chunk);
    }

    /// Handles the report of a replica that is not in sync.
    pub(crate) fn on_report(&mut self, now: Time, report: &ReplicaReport) {
        let ReplicaState::Filling { blocks_done: blocks @ 1.. } = report.state else { return };
        let fills = self.fills.entry(report.chunk).or_default();
        match fills.iter_mut().find(|(replica, _)| *replica == report.replica) {
            Some((_, fill)) if fill.last.1 <= blocks => fill.last = (now, blocks),
            // The fill has restarted.
            Some((_, fill)) => *fill = FillSamples::begun(now, blocks),
            None => fills.push((report.replica, FillSamples::begun(now, blocks))),
        }
    }

    /// Since when a chunk lacks replicas or is being filled.
    pub(crate) fn since(&self, chunk: ChunkId) -> Option<Time> {
        self.since.get(&chunk).copied()
    }

    /// Time until all learners of a chunk are in sync. An upper bound, because a former in-sync replica needs less than
    /// the whole chunk. `None` unless it is known for each.
    pub(crate) fn left(&self, now: Time, config: &ChunkConfig) -> Option<Duration> {
        // Most lanes of a layered chunk are empty, so its blocks say nothing about the time.
        let fills = self.fills.get(&config.chunk).filter(|_| config.layout().is_plain())?;
        let left = |learner: &ReplicaId| {
            let (_, fill) = fills.iter().find(|(replica, _)| replica == learner)?;
            fill.left(now, config.blocks)
        };
        let longest = |most: Duration, left: Option<Duration>| Some(most.max(left?));
        config.learners.iter().map(left).try_fold(Duration::ZERO, longest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{ChunkIndex, Epoch, Generation, NodeId, VolumeId};

    const LEARNERS: [ReplicaId; 2] = [replica(3), replica(4)];

    const fn replica(node: u32) -> ReplicaId {
        ReplicaId {
            node: NodeId(node),
            store: ashlar_types::StoreId(1),
            incarnation: ashlar_types::Incarnation(1),
        }
    }

    fn config(learners: &[ReplicaId]) -> ChunkConfig {
        let volume = VolumeId { zone: "a".parse().unwrap(), uuid: 1 };
        ChunkConfig {
            chunk: ChunkId { volume, index: ChunkIndex(0) },
            blocks: 1_024,
            epoch: Epoch(1),
            elected: Epoch(1),
            generation: Generation(1),
            primary: replica(1),
            in_sync: [replica(1)].into(),
            learners: learners.into(),
            stale: Vec::new(),
            copies_wanted: 3,
            copies_min: 2,
        }
    }

    fn report(progress: &mut RemirrorProgress, second: u64, learner: ReplicaId, blocks_done: u32) {
        let report = ReplicaReport {
            chunk: config(&[]).chunk,
            replica: learner,
            adopted: Epoch(1),
            generation: Generation(1),
            state: ReplicaState::Filling { blocks_done },
        };
        progress.on_report(Time::from_millis(second * 1_000), &report);
    }

    #[test]
    fn the_rest_of_a_fill_takes_as_long_as_what_came_before_and_its_turn_does_not_count() {
        let mut progress = RemirrorProgress::new();
        let [one, _] = LEARNERS;
        let config = config(&[one]);
        let left = |progress: &RemirrorProgress, second: u64| {
            progress.left(Time::from_millis(second * 1_000), &config).map(|left| left.as_secs())
        };
        progress.on_config(Time::ZERO, &config);
        report(&mut progress, 0, one, 0);
        // It waited for a minute.
        report(&mut progress, 60, one, 32);
        assert_eq!(left(&progress, 61), None);
        report(&mut progress, 64, one, 64);
        assert_eq!((left(&progress, 64), left(&progress, 70)), (Some(120), Some(114)));
        assert_eq!(left(&progress, 999), Some(0), "it is late");
        report(&mut progress, 1_000, one, 32);
        assert_eq!(left(&progress, 1_000), None, "it began anew");
    }

    #[test]
    fn a_chunk_is_as_far_as_its_last_learner_and_forgotten_when_it_is_whole() {
        let mut progress = RemirrorProgress::new();
        let [one, other] = LEARNERS;
        let (now, both) = (Time::from_millis(8_000), config(&LEARNERS));
        for (second, blocks) in [(4, 256), (8, 512)] {
            report(&mut progress, second, one, blocks);
        }
        assert_eq!(progress.left(now, &both), None);
        for (second, blocks) in [(4, 128), (8, 256)] {
            report(&mut progress, second, other, blocks);
        }
        assert_eq!(progress.left(now, &both), Some(Duration::from_secs(24)));
        progress.on_config(now, &config(&[one]));
        assert_eq!(progress.since(both.chunk), Some(now));
        assert_eq!(progress.left(now, &both), None, "the other one was given up");
        let whole = ChunkConfig { copies_wanted: 1, copies_min: 1, ..config(&[]) };
        progress.on_config(now, &whole);
        assert!(progress.since.is_empty() && progress.fills.is_empty());
    }

    #[test]
    fn the_rest_takes_as_long_as_the_chunks_of_the_last_minute() {
        let mut progress = RemirrorProgress::new();
        let at = |second: u64| Time::from_millis(second * 1_000);
        let mut restore = |second| {
            progress.on_config(at(second), &config(&LEARNERS));
            let whole = ChunkConfig { copies_wanted: 1, copies_min: 1, ..config(&[]) };
            progress.on_config(at(second), &whole);
            // That is nothing new.
            progress.on_config(at(second), &whole);
        };
        [100, 100, 110, 120].into_iter().for_each(&mut restore);
        let left = |now, chunks| progress.estimated_time_left(at(now), at(80), chunks);
        assert_eq!(progress.recently_restored(at(120)), 4);
        assert_eq!(left(120, 3), Some(Duration::from_secs(30)), "four in forty seconds");
        assert_eq!(left(170, 3), Some(Duration::from_secs(90)), "two within the last minute");
        assert_eq!(left(181, 3), None);
    }
}
