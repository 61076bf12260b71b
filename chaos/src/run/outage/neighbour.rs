//! A zone next to the affected one: the latency of its control plane and volumes, before and since the faults.
//!
//! Callers also ask its members for volumes in the affected zone. In 2011 such calls exhausted a control plane that all
//! zones shared.
//!
//! Unlike real zones, both share one host's CPUs and disk. So the host is measured too: slower wake-ups, slower synced
//! writes and saturated CPUs there are not held against the zones.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Context;
use ashlar_env::task::{Task, spawn_named, spawn_thread};
use tokio::sync::watch;
use tokio::time::sleep;

use super::fill::CHUNK_BYTES;
use super::load::{LoadOutcome, OutageLoad};
use super::saturation::{IdleTicks, Saturation};
use super::verdict::NeighbourEvidence;
use crate::history::record::is_in_doubt;
use crate::load::context::END_WITHIN;
use crate::region::api::ZoneApi;
use crate::region::backends::RunningRegion;
use crate::report::latency::LatencySample;
use crate::verdict::check_no_lost_writes;

/// Pause between two calls to the control plane, and between two measurements of the host.
const PACE: Duration = Duration::from_millis(100);

/// Pause of each writer between requests: the p99 needs enough samples within seconds.
const WRITER_PACE: Duration = Duration::from_millis(50);

/// Time allowed for a call, after which it counts as an error.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// A growing list of latency samples, which wakes waiters on each addition.
type Samples = watch::Sender<Vec<LatencySample>>;

/// What runs in the other zone, and the host that both share.
#[derive(Debug)]
pub(super) struct Neighbour {
    zone: String,
    load: OutageLoad,
    calls: ApiLatencies,
    /// Calls for the affected zone.
    _through: ApiLatencies,
    host: HostMonitor,
}

impl Neighbour {
    /// Starts the load on these volumes of a zone, and the calls to its control plane.
    ///
    /// # Errors
    /// If a volume cannot be attached, or the host cannot be measured.
    pub(super) async fn start(
        region: &RunningRegion,
        (zone, struck): (&str, &str),
        ids: &[String],
    ) -> anyhow::Result<Self> {
        let endpoints = region.endpoints(zone);
        let folder = region.undo.parent().unwrap_or(Path::new("."));
        Ok(Self {
            zone: zone.to_owned(),
            load: OutageLoad::start(&endpoints, ids, WRITER_PACE).await?,
            calls: ApiLatencies::start(ZoneApi::new(zone, endpoints.clone())?),
            _through: ApiLatencies::start(ZoneApi::new(struck, endpoints)?),
            host: HostMonitor::start(folder).context("measure the host")?,
        })
    }

    /// Stops the load and the calls, and returns the results.
    pub(super) async fn end(mut self) -> NeighbourEvidence {
        let (calls, host, mut errors) =
            (self.calls.times(), self.host.times(), self.calls.errors());
        let measured = host.first().map_or(Duration::ZERO, |(began, _)| began.elapsed());
        let saturation = Saturation { periods: all(&self.host.saturated), measured };
        self.load.stop(END_WITHIN).await;
        let LoadOutcome { events, errors: failed, last } = self.load.finish().await;
        errors.extend(failed);
        let kept = check_no_lost_writes(&events, &last);
        if !kept.passed {
            errors.push(kept.found);
        }
        let writes = events.iter().filter(|event| event.write && !is_in_doubt(event));
        let took = writes.map(|event| (event.began, event.ended.duration_since(event.began)));
        NeighbourEvidence {
            zone: self.zone,
            calls,
            writes: took.collect(),
            host,
            saturation,
            errors,
        }
    }
}

/// Calls to a control plane.
#[derive(Debug)]
struct ApiLatencies {
    times: Samples,
    errors: Arc<Mutex<Vec<String>>>,
    _task: Task<()>,
}

impl ApiLatencies {
    /// Starts calling a zone's control plane: for its status, and for the placement of a volume.
    fn start(api: ZoneApi) -> Self {
        let (times, errors) = (Samples::default(), Arc::new(Mutex::new(Vec::new())));
        let calling = call(api, times.clone(), errors.clone());
        Self { times, errors, _task: spawn_named("chaos-neighbour", calling).abort_on_drop() }
    }

    /// Latencies of the successful calls.
    fn times(&self) -> Vec<LatencySample> {
        all(&self.times)
    }

    /// Failed calls, with the reason.
    fn errors(&self) -> Vec<String> {
        self.errors.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

async fn call(mut api: ZoneApi, times: Samples, errors: Arc<Mutex<Vec<String>>>) {
    for count in 0_u64.. {
        let began = Instant::now();
        let outcome = if count.is_multiple_of(2) {
            api.status(ANSWER_WITHIN).await.map(drop)
        } else {
            api.plan_volume(CHUNK_BYTES, CHUNK_BYTES, ANSWER_WITHIN).await
        };
        match outcome {
            Ok(()) => add(&times, began, began.elapsed()),
            Err(error) => {
                let mut errors = errors.lock().unwrap_or_else(PoisonError::into_inner);
                errors.push(format!("{error:#}"));
            }
        }
        sleep(PACE).await;
    }
}

/// Measures the host.
#[derive(Debug)]
struct HostMonitor {
    times: Samples,
    /// Periods in which the CPUs were saturated.
    saturated: Samples,
    ends: Arc<AtomicBool>,
}

impl HostMonitor {
    /// Starts measuring wake-up latency, and write latency on the disk of this folder.
    ///
    /// # Errors
    /// If nothing can be written there.
    fn start(folder: &Path) -> io::Result<Self> {
        let path = folder.join("chaos.probe");
        let file = File::create(&path)?;
        // The file lives as long as it is open, so it needs no cleanup.
        fs::remove_file(path)?;
        let host =
            Self { times: Samples::default(), saturated: Samples::default(), ends: Arc::default() };
        let (times, saturated, ends) =
            (host.times.clone(), host.saturated.clone(), host.ends.clone());
        spawn_thread("chaos-host", move || measure(&file, &times, &saturated, &ends))?;
        Ok(host)
    }

    fn times(&self) -> Vec<LatencySample> {
        all(&self.times)
    }
}

impl Drop for HostMonitor {
    fn drop(&mut self) {
        self.ends.store(true, Ordering::Relaxed);
    }
}

fn measure(file: &File, times: &Samples, saturated: &Samples, ends: &AtomicBool) {
    let mut last = (Instant::now(), IdleTicks::now());
    while !ends.load(Ordering::Relaxed) {
        let due = Instant::now() + PACE;
        // The wake-up delay is part of the measurement.
        std::thread::sleep(PACE);
        let written = file.write_all_at(&[0; 4096], 0).and_then(|()| file.sync_data());
        // Ignore write errors, such as a full disk.
        written.ok();
        add(times, due, due.elapsed());
        let (began, before) = std::mem::replace(&mut last, (Instant::now(), IdleTicks::now()));
        if last.1.zip(before).is_some_and(|(now, before)| now.is_saturated_since(before)) {
            add(saturated, began, last.0 - began);
        }
    }
}

fn add(times: &Samples, began: Instant, took: Duration) {
    times.send_modify(|times| times.push((began, took)));
}

fn all(times: &Samples) -> Vec<LatencySample> {
    times.borrow().clone()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::timeout;

    #[tokio::test]
    async fn the_host_is_measured_without_a_trace() {
        let folder = tempfile::tempdir().unwrap();
        let host = HostMonitor::start(folder.path()).unwrap();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
        let mut times = host.times.subscribe();
        let measured = times.wait_for(|times| !times.is_empty());
        assert!(timeout(Duration::from_secs(10), measured).await.unwrap().is_ok());
    }
}
