//! Notices a thread of the store that waits for its disk and makes no progress.
//!
//! It counts the time that its caller reports, and reads no clock: a process that was stopped does not blame its disk.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// How long one thread has waited: 0 while it does no I/O, or else 1 more than the milliseconds.
#[derive(Debug, Default)]
pub(super) struct DiskWait(AtomicU64);

impl DiskWait {
    /// Runs I/O. If its amount is not bounded, it must call [`Self::note_progress`].
    pub(super) fn during<T>(&self, io: impl FnOnce() -> T) -> T {
        self.note_progress();
        let outcome = io();
        self.0.store(0, Relaxed);
        outcome
    }

    pub(super) fn note_progress(&self) {
        self.0.store(1, Relaxed);
    }

    /// Returns the time waited before `passed`, some of which may precede the I/O.
    fn add(&self, passed: Duration) -> Option<Duration> {
        let passed = u64::try_from(passed.as_millis()).unwrap_or(u64::MAX);
        let longer = |millis: u64| (millis > 0).then(|| millis.saturating_add(passed));
        let before = self.0.try_update(Relaxed, Relaxed, longer).ok()?;
        Some(Duration::from_millis(before - 1))
    }
}

/// The waits of all threads. They are separate because a frozen file system still serves reads.
#[derive(Debug, Default)]
pub(super) struct DiskWatchdog {
    pub(super) journal: DiskWait,
    pub(super) apply: DiskWait,
    pub(super) read: DiskWait,
    pub(super) grow: DiskWait,
}

impl DiskWatchdog {
    /// Lets time pass, and names an operation that has waited for `timeout`.
    pub(super) fn overdue(&self, passed: Duration, timeout: Duration) -> Option<&'static str> {
        let waits = [
            (&self.journal, "a journal write"),
            (&self.read, "a read"),
            (&self.apply, "a checkpoint or scrub"),
            (&self.grow, "growing or checking the data file"),
        ];
        waits.into_iter().find_map(|(wait, what)| (wait.add(passed)? >= timeout).then_some(what))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_wait_without_progress_is_overdue_whatever_other_threads_do() {
        let watchdog = DiskWatchdog::default();
        let check = || watchdog.overdue(Duration::from_secs(1), Duration::from_secs(2));
        assert_eq!([check(), check(), check()], [None; 3]);
        watchdog.journal.during(|| {
            assert_eq!([check(), check()], [None; 2]);
            watchdog.journal.note_progress();
            assert_eq!([check(), watchdog.read.during(check)], [None; 2]);
            assert_eq!(check(), Some("a journal write"));
        });
        assert_eq!(check(), None);
    }
}
