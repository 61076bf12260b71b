//! The last hours of a zone, for the console's plots. Each member keeps them, so they survive an election, and one that
//! starts takes the leader's.

use super::local::LocalCalls;
use crate::methods::{Reply, Request};
use crate::pipeline::CallContext;
use ashlar_proto::v1;
use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

const SAMPLE_EVERY: Duration = Duration::from_secs(10);
/// Six hours.
const SAMPLES_MAX: usize = 2_160;

#[derive(Debug, Default)]
pub(crate) struct ZoneHistory {
    /// Each with the moment that its age refers to.
    samples: Mutex<VecDeque<(Instant, v1::ZoneSample)>>,
    latency: Mutex<v1::LatencyTotals>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ZoneHistory {
    /// Counts what a client has timed since its last report.
    pub(super) fn add_latency(&self, more: v1::LatencyTotals) {
        // Nonsense from one client must not leave sums that are too large for the page's arithmetic.
        let add = |sum: &mut u64, more: u64| *sum = sum.wrapping_add(more) % (1 << 52);
        let all = &mut *lock(&self.latency);
        add(&mut all.reads, more.reads);
        add(&mut all.read_micros, more.read_micros);
        add(&mut all.writes, more.writes);
        add(&mut all.write_micros, more.write_micros);
    }

    pub(super) fn present(&self, answer: &v1::GetHealthResponse) -> Option<v1::ZoneSample> {
        let status = answer.status.as_ref()?;
        let v1::ZoneLoad { classes, throttles, .. } = status.load.as_ref()?;
        Some(v1::ZoneSample {
            millis_ago: 0,
            term: status.term,
            io: answer.io,
            latency: Some(*lock(&self.latency)),
            shed: classes
                .iter()
                .map(|one| one.shed)
                .chain(throttles.iter().map(|one| one.refused))
                .sum(),
            stuck: answer.volumes.unwrap_or_default().stuck,
            rebuilds: status.remirror_budget.as_ref().map_or(0, |budget| budget.chunks),
        })
    }

    /// Oldest first.
    pub(crate) fn samples(&self) -> Vec<v1::ZoneSample> {
        let aged = |(at, sample): &(Instant, v1::ZoneSample)| v1::ZoneSample {
            millis_ago: sample
                .millis_ago
                .saturating_add(at.elapsed().as_millis().try_into().unwrap_or(0)),
            ..*sample
        };
        lock(&self.samples).iter().map(aged).collect()
    }
}

impl LocalCalls {
    /// Samples the zone for ever.
    pub(crate) async fn keep_history(&self) {
        let (mut ticks, mut is_new) = (tokio::time::interval(SAMPLE_EVERY), true);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let request = v1::GetHealthRequest {
                with_status: is_new,
                with_history: is_new,
                ..Default::default()
            };
            let answer =
                self.answer(Request::GetHealth(request), &CallContext::own(SAMPLE_EVERY / 2)).await;
            is_new &=
                answer.as_ref().is_err_and(|error| error.code() != tonic::Code::ResourceExhausted);
            let answer =
                if let Ok(Reply::GetHealth(answer)) = answer { answer } else { Default::default() };
            let (mut samples, now) = (lock(&self.history.samples), Instant::now());
            if answer.history.len() > samples.len() {
                *samples = answer.history.into_iter().map(|sample| (now, sample)).collect();
            }
            samples.push_back((now, answer.sample.unwrap_or_default()));
            let surplus = samples.len().saturating_sub(SAMPLES_MAX);
            samples.drain(..surplus);
        }
    }
}
