//! What an attachment counts of its requests, and what it tells the control plane when they are slow or fail.

use crate::device::IoError;
use ashlar_monitor::Latencies;
use ashlar_proto::v1;
use ashlar_types::{NodeId, Time};
use serde::{Deserialize, Serialize};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;

/// A request that takes longer is logged.
const SLOW_AFTER: Duration = Duration::from_secs(1);
/// One that takes longer is reported: a failover is over by then.
const BLOCKED_AFTER: Duration = Duration::from_secs(2);
/// How long a failure is reported.
const FAILED_FOR: Duration = Duration::from_secs(15);

/// Most stalls that are kept. Later ones extend the last.
const STALLS_MAX: usize = 15;
/// A leader takes no stall from a client's first report, and may be replaced before it has recorded one.
const STALL_REPORTS: u8 = 4;

/// The completed requests of one kind.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RequestCounts {
    /// Bytes of those that succeeded.
    pub bytes: u64,
    /// Those that failed.
    pub errors: u64,
    /// Those that succeeded.
    pub latencies: Latencies,
}

/// The names of the kinds, in the order of [`Activity::counts`].
pub const REQUEST_KINDS: [&str; 3] = ["read", "write", "other"];

/// Since when a request waits, for what, and from which node.
type RequestWait = (Time, &'static str, Option<NodeId>);

#[derive(Debug, Default)]
struct ActivityState {
    counts: [RequestCounts; REQUEST_KINDS.len()],
    /// The oldest request if it is slow, and whether it is blocked.
    slow: Option<(RequestWait, bool)>,
    /// When requests began to fail, when the last did, and why.
    failed: Option<(Time, Time, IoError)>,
    /// When requests were blocked, in order, each with the number of reports that have delivered it.
    stalls: Vec<(Time, Time, u8)>,
    /// The counts at the last report.
    reported: [RequestCounts; REQUEST_KINDS.len()],
}

impl ActivityState {
    #[cold]
    fn note_stall(&mut self, mut began: Time, now: Time) {
        while let Some(&(from, to, _)) = self.stalls.last()
            && (to >= began || self.stalls.len() >= STALLS_MAX)
        {
            began = began.min(from);
            self.stalls.pop();
        }
        self.stalls.push((began, now, 0));
    }

    fn activity(&mut self, now: Time) -> v1::ClientActivity {
        let millis = |at: Time| at.since(Time::ZERO).as_millis().try_into().unwrap_or(u64::MAX);
        let lasting =
            self.slow.filter(|(_, is_blocked)| *is_blocked).map(|((since, ..), _)| (since, now, 0));
        let stalls = self.stalls.iter().copied().chain(lasting);
        let [read_before, write_before, _] = std::mem::replace(&mut self.reported, self.counts);
        let [read, write, _] = &self.counts;
        let (reads, read_micros) = read.latencies.since(&read_before.latencies);
        let (writes, write_micros) = write.latencies.since(&write_before.latencies);
        v1::ClientActivity {
            clock_millis: millis(now),
            stalls: stalls
                .map(|(from, to, _)| v1::Period {
                    from_millis: millis(from),
                    to_millis: millis(to),
                })
                .collect(),
            latency: Some(v1::LatencyTotals { reads, read_micros, writes, write_micros }),
        }
    }
}

/// Shared by a volume's task, which writes it, and those who report.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    state: Mutex<ActivityState>,
    /// A problem has begun or ended.
    pub(crate) changed: Notify,
}

fn words((_, stage, node): RequestWait) -> String {
    format!(
        "a request waits for {stage}{}",
        node.map(|node| format!(" ({node})")).unwrap_or_default()
    )
}

impl Activity {
    fn lock(&self) -> MutexGuard<'_, ActivityState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn counts(&self) -> [RequestCounts; REQUEST_KINDS.len()] {
        self.lock().counts
    }

    /// Counts a request of the kind with this index.
    pub(crate) fn on_completed(
        &self,
        (began, now): (Time, Time),
        kind: usize,
        result: Result<usize, IoError>,
    ) {
        let mut state = self.lock();
        if now.since(began) >= BLOCKED_AFTER {
            state.note_stall(began, now);
        }
        let Some(counts) = state.counts.get_mut(kind) else { unreachable!("no kind {kind}") };
        match result {
            Ok(bytes) => {
                counts.bytes += bytes as u64;
                counts.latencies.add(now.since(began));
            }
            Err(error) => {
                counts.errors += 1;
                // Other errors are the caller's own, or end the attachment.
                if matches!(error, IoError::Damaged | IoError::TimedOut) {
                    let before = state.failed.filter(|(_, last, _)| now.since(*last) < FAILED_FOR);
                    state.failed = Some((before.map_or(began, |(first, ..)| first), now, error));
                    before.is_none().then(|| self.changed.notify_one());
                }
            }
        }
    }

    /// Notes the oldest request. Returns whether it is slow.
    pub(crate) fn on_oldest(&self, now: Time, oldest: Option<RequestWait>) -> bool {
        let slow = oldest.filter(|(since, ..)| now.since(*since) >= SLOW_AFTER);
        let slow = slow.map(|wait| (wait, now.since(wait.0) >= BLOCKED_AFTER));
        let before = std::mem::replace(&mut self.lock().slow, slow);
        if let (None, Some(((since, stage, node), _))) = (before, slow) {
            tracing::warn!(waited = ?now.since(since), stage, peer = node.map(tracing::field::display), "slow request");
        }
        let is_blocked =
            |slow: Option<(RequestWait, bool)>| slow.is_some_and(|(_, is_blocked)| is_blocked);
        if is_blocked(before) != is_blocked(slow) {
            self.changed.notify_one();
        }
        slow.is_some()
    }

    /// The control plane has answered a report.
    pub(crate) fn on_delivered(&self) {
        self.lock().stalls.retain_mut(|(.., reports)| {
            *reports += 1;
            *reports < STALL_REPORTS
        });
    }

    pub(crate) fn report(&self, now: Time) -> v1::ClientReport {
        let mut state = self.lock();
        let blocked =
            state.slow.filter(|(_, is_blocked)| *is_blocked).map(|(wait, _)| (wait.0, words(wait)));
        let failed = state.failed.filter(|(_, last, _)| now.since(*last) < FAILED_FOR);
        let failed = failed.map(|(first, _, error)| (first, format!("requests fail: {error}")));
        let (since, problem) = failed.or(blocked).unwrap_or((now, String::new()));
        v1::ClientReport {
            problem,
            activity: Some(Box::new(state.activity(now))),
            since_millis: now.since(since).as_millis().try_into().unwrap_or(u64::MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocked_request_is_reported_while_it_waits_and_a_failure_for_a_time() {
        let (activity, at) =
            (Activity::default(), |second| Time::ZERO + Duration::from_secs(second));
        let problem = |second, oldest| {
            activity.on_oldest(at(second), oldest);
            activity.report(at(second)).problem
        };
        let wait = Some((at(0), "an answer", Some(NodeId(2))));
        assert_eq!(
            [problem(1, wait), problem(2, wait), problem(3, None)],
            ["", "a request waits for an answer (node-2)", ""]
        );
        activity.on_completed((at(3), at(3)), 0, Err(IoError::OutOfRange));
        assert_eq!(problem(3, None), "");
        activity.on_completed((at(3), at(8)), 0, Err(IoError::TimedOut));
        assert!(problem(9, None).starts_with("requests fail") && problem(23, None).is_empty());
    }
}
