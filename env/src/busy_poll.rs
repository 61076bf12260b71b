//! Busy polling: after a request, a thread or task checks its sockets for a moment instead of sleeping.
//!
//! Waking a sleeping process costs more than handling a small request, so this shortens requests at low queue depths. It
//! costs up to a core, and is therefore off unless [`VARIABLE`] is set (`docs/internals/decisions/0022-data-path.md`).

use std::sync::LazyLock;
use std::time::{Duration, Instant};

/// The environment variable that holds the polling time, in microseconds.
pub const VARIABLE: &str = "ASHLAR_BUSY_POLL_MICROS";

const MICROS_MAX: u64 = 10_000;

/// A yield that takes this long has given a whole time slice to another program. A sleeping task would have preempted it.
const YIELD_MAX: Duration = Duration::from_millis(2);
/// How long polling then pauses, as a multiple of that yield. So such yields take at most 1 % of the time.
const PAUSE_PER_YIELD: u32 = 100;

static WINDOW: LazyLock<Duration> = LazyLock::new(|| {
    let Some(value) = std::env::var_os(VARIABLE) else { return Duration::ZERO };
    value.to_str().and_then(parse).unwrap_or_else(|| {
        tracing::warn!("{VARIABLE} is not a number from 0 to {MICROS_MAX}; busy polling is off");
        Duration::ZERO
    })
});

fn parse(micros: &str) -> Option<Duration> {
    micros.parse().ok().filter(|micros| *micros <= MICROS_MAX).map(Duration::from_micros)
}

/// The polling state of one thread or task.
#[derive(Debug)]
pub struct BusyPoll {
    window: Duration,
    until: Instant,
    paused_until: Instant,
}

impl BusyPoll {
    /// With the polling time of [`VARIABLE`].
    #[must_use]
    pub fn from_environment() -> Self {
        Self::new(*WINDOW)
    }

    fn new(window: Duration) -> Self {
        let now = Instant::now();
        Self { window, until: now, paused_until: now }
    }

    /// A request or reply was just handled, so another is likely to follow.
    pub fn note_request(&mut self) {
        if !self.window.is_zero() {
            self.extend(Instant::now());
        }
    }

    fn extend(&mut self, now: Instant) {
        if now >= self.paused_until {
            self.until = now + self.window;
        }
    }

    fn note_yield(&mut self, began: Instant, ended: Instant) {
        if ended - began >= YIELD_MAX {
            self.until = ended;
            self.paused_until =
                ended + (ended - began).min(Duration::from_secs(1)) * PAUSE_PER_YIELD;
        }
    }

    /// Whether to check the sockets again instead of sleeping.
    #[must_use]
    pub fn is_polling(&self) -> bool {
        !self.window.is_zero() && Instant::now() < self.until
    }

    /// Lets other processes run, after a check that has brought no work.
    pub fn yield_core(&mut self) {
        let began = Instant::now();
        std::thread::yield_now();
        self.note_yield(began, Instant::now());
    }

    /// Never completes. As the last branch of a biased `select!`, it keeps the runtime from sleeping for a while.
    pub async fn keep_awake(&mut self) {
        while self.is_polling() {
            // The runtime polls the sockets and runs its other tasks.
            tokio::task::yield_now().await;
            self.yield_core();
        }
        std::future::pending().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::{Context, Wake, Waker};

    #[derive(Default)]
    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    fn stays_awake(poll: &mut BusyPoll) -> bool {
        let woken = Arc::new(Woken::default());
        let waker = Waker::from(woken.clone());
        assert!(
            std::pin::pin!(poll.keep_awake()).poll(&mut Context::from_waker(&waker)).is_pending()
        );
        woken.0.load(Ordering::Relaxed)
    }

    #[test]
    fn a_task_stays_awake_only_after_a_request_and_if_that_is_wanted() {
        let after_request = |window| {
            let mut poll = BusyPoll::new(window);
            assert!(!stays_awake(&mut poll));
            poll.note_request();
            stays_awake(&mut poll)
        };
        assert_eq!([0, 3_600].map(Duration::from_secs).map(after_request), [false, true]);
    }

    #[test]
    fn polling_pauses_when_another_program_keeps_the_core() {
        let mut poll = BusyPoll::new(Duration::from_millis(1));
        let began = poll.until;
        let at = |millis| began + Duration::from_millis(millis);
        poll.note_yield(at(0), at(1));
        poll.extend(at(1));
        assert_eq!(poll.until, at(2));
        poll.note_yield(at(1), at(5));
        poll.extend(at(404));
        assert_eq!(poll.until, at(5));
        poll.extend(at(405));
        assert_eq!(poll.until, at(406));
    }

    #[test]
    fn only_short_times_are_accepted() {
        assert_eq!(parse("500"), Some(Duration::from_micros(500)));
        assert_eq!(["", "-1", "10001", "5ms"].map(parse), [None; 4]);
    }
}
