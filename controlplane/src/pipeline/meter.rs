//! Counts calls by zone and API, so that one that fails is not hidden by all that work.
//!
//! A call counts once, at the member that its caller reached, for each zone that it goes to. Where it is forwarded to, it
//! has a counter of its own.

use crate::pipeline::CallContext;
use ashlar_monitor::{Exposition, Latencies};
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_types::ZoneId;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tonic::{Code, Status};

/// `refused` is the caller's mistake; `failed` is the zone's.
const OUTCOMES: [&str; 4] = ["ok", "refused", "shed", "failed"];

/// Zones, APIs and reasons are all known to this build or its configuration, which bounds it.
#[derive(Debug, Default)]
pub(crate) struct CallMeter(Mutex<BTreeMap<(ZoneId, &'static str), ApiCounts>>);

#[derive(Clone, Debug, Default)]
struct ApiCounts {
    outcomes: BTreeMap<&'static str, u64>,
    reasons: BTreeMap<&'static str, u64>,
    latencies: Latencies,
    forwarded: u64,
}

/// The sum of the I/O that nodes have reported to this member. Nothing is decided by it, so the member never sees it.
#[derive(Debug, Default)]
pub(crate) struct ZoneIo([AtomicU64; 4]);

impl ZoneIo {
    pub(crate) fn add(&self, before: v1::IoTotals, after: v1::IoTotals) {
        let parts = |io: v1::IoTotals| [io.reads, io.writes, io.read_bytes, io.written_bytes];
        for ((sum, before), after) in self.0.iter().zip(parts(before)).zip(parts(after)) {
            sum.fetch_add(after.saturating_sub(before), Ordering::Relaxed);
        }
    }

    pub(crate) fn totals(&self) -> v1::IoTotals {
        let [reads, writes, read_bytes, written_bytes] =
            self.0.each_ref().map(|sum| sum.load(Ordering::Relaxed));
        v1::IoTotals { reads, writes, read_bytes, written_bytes }
    }
}

fn outcome_of(error: &ApiError) -> &'static str {
    match error.code() {
        _ if matches!(error.reason, Reason::Throttled | Reason::ZoneShedding) => "shed",
        Code::InvalidArgument
        | Code::OutOfRange
        | Code::NotFound
        | Code::AlreadyExists
        | Code::FailedPrecondition
        | Code::Unauthenticated
        | Code::PermissionDenied
        | Code::Aborted => "refused",
        _ => "failed",
    }
}

impl CallMeter {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<(ZoneId, &'static str), ApiCounts>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts the call that `answer` makes.
    pub(crate) async fn time<R>(
        &self,
        context: &CallContext,
        call: (ZoneId, &'static str),
        answer: impl Future<Output = Result<R, Status>>,
    ) -> Result<R, Status> {
        let began = Instant::now();
        let answer = answer.await;
        let typed = |status| {
            ApiError::from_status(status)
                .unwrap_or_else(|| ApiError::new(Reason::ZoneUnreachable, ""))
        };
        self.count(context, call, answer.as_ref().err().map(typed).as_ref(), began.elapsed());
        answer
    }

    pub(crate) fn count(
        &self,
        context: &CallContext,
        call: (ZoneId, &'static str),
        error: Option<&ApiError>,
        took: Duration,
    ) {
        let mut all = self.lock();
        let counts = all.entry(call).or_default();
        if context.hop.is_some() {
            counts.forwarded += 1;
            return;
        }
        *counts.outcomes.entry(error.map_or("ok", outcome_of)).or_default() += 1;
        match error {
            Some(error) => {
                *counts
                    .reasons
                    .entry(error.exact_reason().map_or("OTHER", |reason| reason.text()))
                    .or_default() += 1
            }
            None => counts.latencies.add(took),
        }
    }

    pub(crate) fn expose(&self, out: &mut Exposition) {
        let all = self.lock().clone();
        for ((zone, api), counts) in all {
            let zone = zone.to_string();
            let call = [("zone", zone.as_str()), ("api", api)];
            let with = |label| [call[0], call[1], label];
            // All outcomes from the first call on: Prometheus sees no increase in a series that has just appeared.
            for outcome in OUTCOMES {
                let calls = counts.outcomes.get(outcome).copied().unwrap_or(0);
                out.counter(
                    "api_calls_total",
                    "Calls, by the zone that they were for.",
                    &with(("outcome", outcome)),
                    calls,
                );
            }
            for (reason, calls) in counts.reasons {
                out.counter(
                    "api_errors_total",
                    "Calls that were not ok.",
                    &with(("reason", reason)),
                    calls,
                );
            }
            out.counter(
                "api_forwarded_total",
                "Calls that came from other members.",
                &call,
                counts.forwarded,
            );
            out.histogram(
                "api_seconds",
                "Latency of the calls that were ok.",
                &call,
                counts.latencies,
            );
        }
    }
}
