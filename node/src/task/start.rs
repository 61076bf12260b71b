//! Logs when a restarted node serves all chunks that it is primary of. It must first open a term for each, which takes
//! a while if there are very many.

use ashlar_types::Time;
use std::time::Duration;

/// Startup progress.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct StartPhase {
    began: Time,
    /// Chunks that the node was primary of at startup.
    chunks: usize,
    /// Time until the first chunk, and half of the chunks, were served.
    first: Option<Duration>,
    half: Option<Duration>,
}

impl StartPhase {
    /// `None` if there is nothing to serve.
    pub(super) fn new(now: Time, unserved: usize) -> Option<Self> {
        (unserved > 0).then_some(Self { began: now, chunks: unserved, first: None, half: None })
    }

    /// Records the number of chunks not served yet. Returns whether startup is complete.
    pub(super) fn note(&mut self, now: Time, unserved: usize) -> bool {
        let since = now.since(self.began);
        if unserved < self.chunks {
            self.first.get_or_insert(since);
        }
        if unserved <= self.chunks / 2 {
            self.half.get_or_insert(since);
        }
        if unserved > 0 {
            return false;
        }
        let millis = |since: Duration| u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
        let [first_ms, half_ms] = [self.first, self.half].map(|at| millis(at.unwrap_or(since)));
        let all_ms = millis(since);
        tracing::info!(
            chunks = self.chunks,
            first_ms,
            half_ms,
            all_ms,
            "all primaries on this node are serving"
        );
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_is_over_when_all_chunks_are_served() {
        let at = Time::from_millis;
        assert_eq!(StartPhase::new(at(1_000), 0), None);
        let mut start = StartPhase::new(at(1_000), 10).unwrap();
        assert!(!start.note(at(1_050), 10));
        assert!(!start.note(at(1_100), 9));
        assert!(!start.note(at(1_150), 5));
        assert!(!start.note(at(1_200), 1));
        let after = |millis| Some(Duration::from_millis(millis));
        assert_eq!((start.first, start.half), (after(100), after(150)));
        assert!(start.note(at(1_250), 0));
    }
}
