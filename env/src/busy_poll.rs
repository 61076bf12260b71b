//! Busy polling: after a request, a thread or task checks its sockets for a moment instead of sleeping.
//!
//! Waking a sleeping process costs more than handling a small request, so this shortens requests at low queue depths. It
//! costs up to a core. By default a client therefore polls only while that pays (`busy_poll/window.rs`), and a node
//! does not poll. [`VARIABLE`] sets a fixed time instead (`docs/internals/decisions/0022-data-path.md`).

mod window;

use nix::sys::resource::{UsageWho, getrusage};
use std::sync::LazyLock;
use std::time::{Duration, Instant};
use window::AdaptiveWindow;

/// The environment variable that holds a fixed polling time, in microseconds.
pub const VARIABLE: &str = "ASHLAR_BUSY_POLL_MICROS";

const MICROS_MAX: u64 = 10_000;

/// A yield that takes this long has given a whole time slice to another program. A sleeping task would have preempted it.
const YIELD_MAX: Duration = Duration::from_millis(2);
/// How long polling then pauses, as a multiple of that yield. So such yields take at most 1 % of the time.
const PAUSE_PER_YIELD: u32 = 100;

/// How often other threads may take the core during one wait. The program, the loop device and a node on the same host
/// each need it once for a request. If more is waiting to run, the core is wanted for other work.
const SWITCHES_PER_WAIT_MAX: i64 = 3;

static FIXED_WINDOW: LazyLock<Option<Duration>> = LazyLock::new(|| {
    let value = std::env::var_os(VARIABLE)?;
    Some(value.to_str().and_then(parse).unwrap_or_else(|| {
        tracing::warn!("{VARIABLE} is not a number from 0 to {MICROS_MAX}; busy polling is off");
        Duration::ZERO
    }))
});

fn parse(micros: &str) -> Option<Duration> {
    micros.parse().ok().filter(|micros| *micros <= MICROS_MAX).map(Duration::from_micros)
}

/// How long to poll after a request.
#[derive(Debug)]
enum PollWindow {
    Fixed(Duration),
    Adaptive(AdaptiveWindow),
}

/// The polling state of one thread or task.
#[derive(Debug)]
pub struct BusyPoll {
    window: PollWindow,
    until: Instant,
    paused_until: Instant,
    /// The thread's count of involuntary context switches when this wait first yielded the core.
    switches_before: Option<i64>,
}

impl BusyPoll {
    /// With the polling time of [`VARIABLE`]. Without that variable, it never polls.
    #[must_use]
    pub fn from_environment() -> Self {
        Self::new(PollWindow::Fixed(FIXED_WINDOW.unwrap_or_default()))
    }

    /// With the polling time of [`VARIABLE`]. Without that variable, it polls while requests follow each other closely.
    #[must_use]
    pub fn adaptive() -> Self {
        let adaptive = || PollWindow::Adaptive(AdaptiveWindow::new(Instant::now()));
        Self::new(FIXED_WINDOW.map_or_else(adaptive, PollWindow::Fixed))
    }

    fn new(window: PollWindow) -> Self {
        let now = Instant::now();
        Self { window, until: now, paused_until: now, switches_before: None }
    }

    const fn is_off(&self) -> bool {
        matches!(self.window, PollWindow::Fixed(Duration::ZERO))
    }

    /// A request or reply was just handled, so another is likely to follow.
    pub fn note_request(&mut self) {
        if !self.is_off() {
            self.extend(Instant::now());
        }
    }

    /// So many requests are in flight that they hide the time of a wake-up. An adaptive window closes.
    pub fn note_deep_queue(&mut self) {
        if let PollWindow::Adaptive(window) = &mut self.window {
            window.close();
        }
    }

    fn extend(&mut self, now: Instant) {
        let window = match &mut self.window {
            PollWindow::Fixed(window) => *window,
            PollWindow::Adaptive(window) => window.after_request(now),
        };
        self.switches_before = None;
        if now >= self.paused_until {
            self.until = now + window;
        }
    }

    fn note_yield(&mut self, began: Instant, ended: Instant) {
        if ended - began >= YIELD_MAX {
            self.until = ended;
            self.paused_until =
                ended + (ended - began).min(Duration::from_secs(1)) * PAUSE_PER_YIELD;
        }
    }

    /// Ends the wait if the thread's count of involuntary context switches shows that the core is wanted.
    fn note_switches(&mut self, switches: i64, now: Instant) {
        if let PollWindow::Adaptive(window) = &mut self.window
            && switches - *self.switches_before.get_or_insert(switches) > SWITCHES_PER_WAIT_MAX
        {
            window.shrink();
            self.until = now;
        }
    }

    /// Whether to check the sockets again instead of sleeping.
    #[must_use]
    pub fn is_polling(&self) -> bool {
        !self.is_off() && Instant::now() < self.until
    }

    /// Lets other processes run, after a check that has brought no work.
    pub fn yield_core(&mut self) {
        let began = Instant::now();
        if let Ok(usage) = getrusage(UsageWho::RUSAGE_THREAD) {
            self.note_switches(usage.involuntary_context_switches(), began);
        }
        if began < self.until {
            std::thread::yield_now();
            self.note_yield(began, Instant::now());
        }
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
            let mut poll = BusyPoll::new(PollWindow::Fixed(window));
            assert!(!stays_awake(&mut poll));
            poll.note_request();
            stays_awake(&mut poll)
        };
        assert_eq!([0, 3_600].map(Duration::from_secs).map(after_request), [false, true]);
    }

    #[test]
    fn polling_pauses_when_another_program_keeps_the_core() {
        let mut poll = BusyPoll::new(PollWindow::Fixed(Duration::from_millis(1)));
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
    fn an_adaptive_wait_ends_when_other_threads_keep_taking_the_core() {
        let mut poll = BusyPoll::new(PollWindow::Adaptive(AdaptiveWindow::new(Instant::now())));
        let now = poll.until;
        (0..100).for_each(|_| poll.extend(now));
        poll.note_switches(70, now);
        poll.note_switches(70 + SWITCHES_PER_WAIT_MAX, now);
        assert!(poll.until > now);
        // Each wait counts anew.
        poll.extend(now);
        poll.note_switches(90, now);
        assert!(poll.until > now);
        poll.note_switches(91 + SWITCHES_PER_WAIT_MAX, now);
        assert_eq!(poll.until, now);
    }

    #[test]
    fn a_deep_queue_closes_only_an_adaptive_window() {
        let polls = |window| {
            let (mut poll, now) = (BusyPoll::new(window), Instant::now());
            (0..100).for_each(|_| poll.extend(now));
            poll.note_deep_queue();
            poll.extend(now);
            poll.until > now
        };
        assert!(!polls(PollWindow::Adaptive(AdaptiveWindow::new(Instant::now()))));
        assert!(polls(PollWindow::Fixed(Duration::from_secs(1))));
    }

    #[test]
    fn only_short_times_are_accepted() {
        assert_eq!(parse("500"), Some(Duration::from_micros(500)));
        assert_eq!(["", "-1", "10001", "5ms"].map(parse), [None; 4]);
    }
}
