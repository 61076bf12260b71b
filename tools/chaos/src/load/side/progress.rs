//! State shared by a side load and its run: reply times, counts, and the stop flag.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::scenario::{Observed, ObservedCounts};

/// Shared by the tasks of one side load, and the run.
#[derive(Clone, Debug)]
pub(super) struct SideLoadProgress(Arc<Mutex<SideLoadState>>);

#[derive(Debug)]
struct SideLoadState {
    last_answer: Instant,
    longest_wait: Duration,
    is_ending: bool,
    counts: ObservedCounts,
}

impl SideLoadProgress {
    pub(super) fn new() -> Self {
        let state = SideLoadState {
            last_answer: Instant::now(),
            longest_wait: Duration::ZERO,
            is_ending: false,
            counts: ObservedCounts::new(),
        };
        Self(Arc::new(Mutex::new(state)))
    }

    fn state(&self) -> MutexGuard<'_, SideLoadState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forgets the time that the load took to start.
    pub(super) fn restart(&self) {
        self.state().last_answer = Instant::now();
    }

    /// The load has received an answer, or has stopped waiting for one.
    pub(super) fn answered(&self) {
        let mut state = self.state();
        state.longest_wait = state.longest_wait.max(state.last_answer.elapsed());
        state.last_answer = Instant::now();
    }

    /// The longest time between two answers.
    pub(super) fn longest_wait(&self) -> Duration {
        self.state().longest_wait
    }

    /// Adds to a count that a scenario can require.
    pub(super) fn count(&self, what: Observed, more: u64) {
        *self.state().counts.entry(what).or_default() += more;
    }

    pub(super) fn counts(&self) -> ObservedCounts {
        self.state().counts.clone()
    }

    /// Makes the current round the last.
    pub(super) fn end(&self) {
        self.state().is_ending = true;
    }

    pub(super) fn is_ending(&self) -> bool {
        self.state().is_ending
    }
}
