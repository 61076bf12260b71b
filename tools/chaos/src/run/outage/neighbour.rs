//! A zone next to the affected one: the latency of its control plane and volumes, before and since the faults.
//!
//! Callers also ask its members for volumes in the affected zone. In 2011 such calls exhausted a control plane that all
//! zones shared.
//!
//! Unlike real zones, both are on one host. Each gets half of its cores (`cores.rs`), but they share its disk. So the
//! host is measured too, on the neighbour's cores: a wake-up and a synced write.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Context;
use ashlar_env::task::{Task, spawn_named, spawn_thread};
use tokio::sync::{oneshot, watch};
use tokio::time::sleep;

use super::cores::{OF_NEIGHBOUR, SeparateCores};
use super::fill::CHUNK_BYTES;
use super::load::{LoadOutcome, OutageLoad};
use super::verdict::NeighbourEvidence;
use crate::history::record::is_in_doubt;
use crate::load::context::{END_WITHIN, RunTarget};
use crate::region::api::ZoneApi;
use crate::region::backends::{RunningRegion, cpu};
use crate::region::faults::blocking;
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

/// The thread that loads and measures the other zone.
#[derive(Debug)]
pub(super) struct Neighbour {
    /// Dropping it ends the measurement.
    running: oneshot::Sender<()>,
    evidence: oneshot::Receiver<anyhow::Result<NeighbourEvidence>>,
    cores: anyhow::Result<SeparateCores>,
}

impl Neighbour {
    /// Starts the load on these volumes of a zone, and the calls to its control plane.
    pub(super) async fn start(
        place: &RunTarget<'_>,
        zone: String,
        ids: Vec<String>,
    ) -> anyhow::Result<Self> {
        let cores = SeparateCores::begin(place, zone.clone()).await;
        let (region, struck, is_apart) =
            (place.region.clone(), place.zone.to_owned(), cores.is_ok());
        let ((running, stop), (report, evidence), (starting, started)) =
            (oneshot::channel(), oneshot::channel(), oneshot::channel::<()>());
        let work = move || {
            if is_apart {
                cpu::confine_this_thread(OF_NEIGHBOUR)?;
            }
            let until = async {
                drop(starting);
                stop.await.ok();
            };
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(observe(&region, (zone, &struck), &ids, until))
        };
        spawn_thread("chaos-neighbour", move || drop(report.send(work())))?;
        started.await.ok();
        Ok(Self { running, evidence, cores })
    }

    /// Stops the load and the calls, and returns the results.
    pub(super) async fn end(self) -> anyhow::Result<NeighbourEvidence> {
        drop(self.running);
        let evidence = self.evidence.await??;
        let shares_cores =
            blocking(|| self.cores.map(drop)).await.err().map(|why| format!("{why:#}"));
        Ok(NeighbourEvidence { shares_cores, ..evidence })
    }
}

async fn observe(
    region: &RunningRegion,
    (zone, struck): (String, &str),
    ids: &[String],
    until: impl Future<Output = ()>,
) -> anyhow::Result<NeighbourEvidence> {
    let endpoints = region.endpoints(&zone);
    let mut load = OutageLoad::start(&endpoints, ids, WRITER_PACE).await?;
    let calls = ApiLatencies::start(ZoneApi::new(&zone, endpoints.clone())?);
    let _for_the_affected_zone = ApiLatencies::start(ZoneApi::new(struck, endpoints)?);
    let host = HostMonitor::start(region.undo.parent().unwrap_or(Path::new(".")))
        .context("measure the host")?;
    until.await;
    let (calls, host, mut errors) = (calls.times(), host.times(), calls.errors());
    load.stop(END_WITHIN).await;
    let LoadOutcome { events, errors: failed, last } = load.finish().await;
    errors.extend(failed);
    let kept = check_no_lost_writes(&events, &last);
    if !kept.passed {
        errors.push(kept.found);
    }
    let writes = events.iter().filter(|event| event.write && !is_in_doubt(event));
    let writes =
        writes.map(|event| (event.began, event.ended.duration_since(event.began))).collect();
    Ok(NeighbourEvidence { zone, calls, writes, host, shares_cores: None, errors })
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
    for count in 0..u64::MAX {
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
        let host = Self { times: Samples::default(), ends: Arc::default() };
        let (times, ends) = (host.times.clone(), host.ends.clone());
        spawn_thread("chaos-host", move || measure(&file, &times, &ends))?;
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

fn measure(file: &File, times: &Samples, ends: &AtomicBool) {
    while !ends.load(Ordering::Relaxed) {
        let due = Instant::now() + PACE;
        // The wake-up delay is part of the measurement.
        std::thread::sleep(PACE);
        let written = file.write_all_at(&[0; 4096], 0).and_then(|()| file.sync_data());
        // Ignore write errors, such as a full disk.
        written.ok();
        add(times, due, due.elapsed());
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
