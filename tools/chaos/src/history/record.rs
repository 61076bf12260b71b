//! The record of a run: completed requests, pending requests, and errors.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::history::HistoryEvent;
use crate::history::stamp::{self, BLOCK_BYTES};

/// Time without a completed request after which the volume counts as unused, unless a request is pending.
const RECENT: Duration = Duration::from_secs(1);

/// A time after every run: a write that failed may take effect until then.
const FOR_EVER: Duration = Duration::from_secs(365 * 24 * 3_600);

/// What the tasks have recorded so far.
#[derive(Debug, Default)]
pub(crate) struct RunRecord {
    /// All completed requests, and writes that may yet take effect.
    pub(crate) events: Vec<HistoryEvent>,
    /// Requests that failed, and blocks with content that no write has produced.
    pub(crate) errors: Vec<String>,
    /// Pending requests by task, as events with an unknown outcome.
    waiting: BTreeMap<u64, HistoryEvent>,
    /// Highest latency of the events, excluding those with an unknown outcome.
    took_most: Duration,
    /// The tasks must stop.
    pub(crate) stopped: bool,
    /// A disk is full, so writes that allocate space should exercise it.
    pub(crate) needs_space: bool,
    /// How often the last active node fault was healed.
    pub(crate) healed: u32,
}

impl RunRecord {
    /// Highest latency, including pending requests.
    pub(crate) fn longest(&self) -> Duration {
        self.waits().fold(self.took_most, Duration::max)
    }

    /// How long each request in progress has waited.
    fn waits(&self) -> impl Iterator<Item = Duration> + '_ {
        self.waiting.values().map(|event| event.began.elapsed())
    }

    /// Abandons the pending requests.
    pub(crate) fn close(&mut self) {
        for event in std::mem::take(&mut self.waiting).into_values() {
            let (waited, block) = (event.began.elapsed().as_secs(), event.block);
            self.errors
                .push(format!("a request for block {block} has been blocked for {waited} s"));
            // Its write may still take effect, and be read.
            self.events.extend(event.write.then_some(event));
        }
    }
}

/// Whether the request failed, so that its outcome is unknown.
pub(crate) fn is_in_doubt(event: &HistoryEvent) -> bool {
    event.ended.saturating_duration_since(event.began) >= FOR_EVER
}

/// The current state of the load.
#[derive(Clone, Copy, Debug)]
pub struct LoadStatus {
    /// Completed requests.
    pub requests: usize,
    /// How long the oldest request in progress has waited.
    pub waits: Duration,
    /// Highest latency, including pending requests. A stall may begin and end between two polls.
    pub longest: Duration,
}

/// Record shared by the tasks.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedRecord(Arc<Mutex<RunRecord>>);

impl SharedRecord {
    pub(crate) fn lock(&self) -> MutexGuard<'_, RunRecord> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn load(&self) -> LoadStatus {
        let record = self.lock();
        let waits = record.waits().max().unwrap_or_default();
        LoadStatus { requests: record.events.len(), waits, longest: record.longest() }
    }

    /// Tasks whose request has waited for longer than this.
    pub(crate) fn waiting_for_longer(&self, than: Duration) -> Vec<u64> {
        let record = self.lock();
        let waiting = record.waiting.iter().filter(|(_, event)| event.began.elapsed() > than);
        waiting.map(|(task, _)| *task).collect()
    }

    /// Whether the volume is in use: a request is pending, or has just completed.
    pub(crate) fn is_active(&self) -> bool {
        let record = self.lock();
        let last = record.events.last();
        !record.waiting.is_empty() || last.is_some_and(|event| event.ended.elapsed() < RECENT)
    }

    /// Begins a request of a task. Its outcome is unknown until it completes.
    pub(crate) fn begin(&self, task: u64, block: u64, version: u64, write: bool) -> HistoryEvent {
        let began = Instant::now();
        let event = HistoryEvent { block, version, write, began, ended: began + FOR_EVER };
        self.lock().waiting.insert(task, event);
        event
    }

    /// Completes the request of a task.
    pub(crate) fn end(&self, task: u64, event: HistoryEvent) {
        let mut record = self.lock();
        record.waiting.remove(&task);
        if !is_in_doubt(&event) {
            let took = event.ended.saturating_duration_since(event.began);
            record.took_most = record.took_most.max(took);
        }
        record.events.push(event);
    }

    /// Completes the read of a task with the content of these blocks. Returns the undamaged blocks with their versions.
    pub(crate) fn end_read(
        &self,
        task: u64,
        event: HistoryEvent,
        blocks: impl Iterator<Item = u64>,
        content: &[u8],
    ) -> Vec<(u64, u64)> {
        let ended = Instant::now();
        let mut versions = Vec::new();
        for (block, bytes) in blocks.zip(content.chunks(BLOCK_BYTES)) {
            match stamp::version_of(bytes, block) {
                Ok(version) => {
                    self.end(task, HistoryEvent { block, version, ended, ..event });
                    versions.push((block, version));
                }
                Err(damage) => self.fail(task, damage.to_string()),
            }
        }
        versions
    }

    /// Fails the request of a task.
    pub(crate) fn fail(&self, task: u64, what: String) {
        let mut record = self.lock();
        record.waiting.remove(&task);
        record.errors.push(what);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_waits_counts_as_a_stall_and_as_activity() {
        let shared = SharedRecord::default();
        assert!(!shared.is_active());
        let event = shared.begin(1, 7, 3, true);
        assert!(shared.is_active());
        let began = event.began.checked_sub(Duration::from_millis(20)).unwrap();
        shared.lock().waiting.insert(1, HistoryEvent { began, ..event });
        assert!(shared.lock().longest() >= Duration::from_millis(20));
        assert_eq!(shared.waiting_for_longer(Duration::from_millis(19)), [1]);
        assert!(shared.waiting_for_longer(Duration::from_secs(3_600)).is_empty());
        shared.end(1, HistoryEvent { ended: event.began, ..event });
        assert!(shared.lock().longest().is_zero());
    }

    #[test]
    fn a_stall_that_has_ended_between_two_looks_is_in_the_load() {
        let (shared, took) = (SharedRecord::default(), Duration::from_millis(1_200));
        let event = shared.begin(1, 7, 3, true);
        shared.end(1, HistoryEvent { ended: event.began + took, ..event });
        // A request that has failed has no duration.
        shared.end(2, shared.begin(2, 8, 3, true));
        assert_eq!((shared.load().waits, shared.load().longest), (Duration::ZERO, took));
    }

    #[test]
    fn a_write_that_never_ends_is_an_error_and_may_be_read_all_the_same() {
        let mut record = RunRecord::default();
        let shared = SharedRecord::default();
        record.waiting.insert(1, shared.begin(1, 7, 3, true));
        record.waiting.insert(2, shared.begin(2, 7, 0, false));
        record.close();
        assert_eq!((record.errors.len(), record.events.len()), (2, 1));
        assert!(record.events.iter().all(|event| event.write && is_in_doubt(event)));
        assert!(record.longest().is_zero());
    }
}
