//! Waits for conditions, each with a time limit, and a time limit for whole tests.

use ashlar_proto::reason::{ApiError, Reason};
use std::io::Write;
use std::sync::LazyLock;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};
use tonic::{Response, Status};

/// Longest wait for anything. An operation of milliseconds may need a dozen flushes in a row, each of which takes a
/// second on a loaded host.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// A test that takes longer is considered hung.
pub(crate) static TEST_TIME_MAX: LazyLock<Duration> =
    LazyLock::new(|| Duration::from_secs(if ashlar_tests::is_night() { 3_600 } else { 300 }));

/// Ends the program and names the test, unless dropped in time. This limits calls that have no timeout, such as a
/// volume's requests, tools and joins. A hung thread cannot be killed by itself.
pub(crate) struct Watchdog {
    _alive: Sender<()>,
}

impl Watchdog {
    pub(crate) fn start() -> Self {
        let (alive, dropped) = channel();
        let test = crate::apart::test_name();
        std::thread::spawn(move || {
            if dropped.recv_timeout(*TEST_TIME_MAX) == Err(RecvTimeoutError::Timeout) {
                // Not `eprintln`, whose output is captured until the test ends.
                writeln!(std::io::stderr(), "{test} hangs").ok();
                std::process::exit(101);
            }
        });
        Self { _alive: alive }
    }
}

/// Polls until there is a result or the time limit expires.
pub(crate) fn within<T>(time: Duration, mut look: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + time;
    loop {
        let found = look();
        if found.is_some() || Instant::now() >= deadline {
            return found;
        }
        std::thread::park_timeout(Duration::from_millis(2));
    }
}

/// The same, but fails on timeout.
pub(crate) fn until<T>(what: &str, look: impl FnMut() -> Option<T>) -> T {
    within(TIMEOUT, look).unwrap_or_else(|| panic!("waited too long for {what}"))
}

/// The same in a task.
pub(crate) async fn awaited<T>(what: &str, look: impl AsyncFn() -> Option<T>) -> T {
    let found = async {
        loop {
            if let Some(value) = look().await {
                return value;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, found).await.unwrap_or_else(|_| panic!("never: {what}"))
}

/// Retries a call while it is refused for a transient reason: on a busy host any member may be silent for a moment.
pub(crate) async fn repeat_while<T>(
    passing: Reason,
    call: impl AsyncFn() -> Result<Response<T>, Status>,
) -> Result<Response<T>, Status> {
    awaited(&format!("an answer other than {passing:?}"), async || {
        let answer = call().await;
        let refused = answer.as_ref().err().and_then(ApiError::from_status);
        refused.is_none_or(|error| error.reason != passing).then_some(answer)
    })
    .await
}

/// Fails unless one of a few measurements is below `limit`: on a busy host any of them may have a pause that the
/// product did not cause.
pub(crate) async fn is_quick(limit: Duration, measure: impl AsyncFn() -> Duration) {
    let mut times = Vec::<Duration>::new();
    while times.iter().all(|time| *time >= limit) {
        assert!(times.len() < 5, "{times:?}");
        times.push(measure().await);
    }
}
