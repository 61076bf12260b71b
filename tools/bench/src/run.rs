//! Keeps a fixed number of operations in flight and times each of them.
//!
//! All operations run in one task, so that the generator uses little CPU compared to the device.
//! Written blocks differ from each other, so that nothing in the path can deduplicate them.

use std::future::Future;
use std::num::NonZeroU32;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Context;
use ashlar_client::Volume;
use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};
use hdrhistogram::Histogram;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::report::{BenchReport, Latency};
use crate::workload::{Operation, Sequence, Workload};

/// Number of different buffers to write, used in turn.
const BUFFERS: usize = 64;

/// The device to be measured: a volume, or any other block device.
pub trait Device {
    /// Reads `length` bytes at `offset`.
    fn read(&self, offset: u64, length: u32) -> impl Future<Output = anyhow::Result<Bytes>>;
    /// Writes `data` at `offset`.
    fn write(&self, offset: u64, data: Bytes) -> impl Future<Output = anyhow::Result<()>>;
    /// Returns when every write that was answered before is durable.
    fn flush(&self) -> impl Future<Output = anyhow::Result<()>>;
}

impl Device for Volume {
    async fn read(&self, offset: u64, length: u32) -> anyhow::Result<Bytes> {
        self.read(offset, length).await.with_context(|| self.id())
    }

    async fn write(&self, offset: u64, data: Bytes) -> anyhow::Result<()> {
        self.write(offset, data).await.with_context(|| self.id())
    }

    async fn flush(&self) -> anyhow::Result<()> {
        self.flush().await.with_context(|| self.id())
    }
}

/// Why there is no result.
#[derive(Debug)]
pub enum BenchError {
    /// The workload is invalid.
    Workload(&'static str),
    /// An operation failed. Results of a failing device would be misleading.
    Operation(anyhow::Error),
}

impl std::fmt::Display for BenchError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            BenchError::Workload(why) => write!(f, "invalid workload: {why}"),
            BenchError::Operation(error) => write!(f, "an operation failed: {error:#}"),
        }
    }
}

impl std::error::Error for BenchError {}

/// State shared by the workers, which all run in one task.
struct WorkerState {
    sequence: Sequence,
    latency: Histogram<u64>,
    buffers: Vec<Bytes>,
    next_buffer: usize,
    /// When the next operation is due at a fixed rate, from the beginning.
    due: Duration,
}

/// Runs `workload` on `device`.
///
/// # Errors
/// If the workload is invalid, or an operation fails.
pub async fn run(device: &impl Device, workload: &Workload) -> Result<BenchReport, BenchError> {
    run_at(device, workload, None).await
}

/// The same at a fixed rate per second, if one is given. An operation that must wait for a place is timed from when it
/// was due, so a stall counts for all that it delays.
///
/// # Errors
/// As [`run`].
pub async fn run_at(
    device: &impl Device,
    workload: &Workload,
    rate: Option<NonZeroU32>,
) -> Result<BenchReport, BenchError> {
    let shared = Mutex::new(WorkerState::new(workload)?);
    let began = Instant::now();
    let mut workers: FuturesUnordered<_> =
        (0..workload.depth).map(|_| work(device, workload, &shared, began, rate)).collect();
    while let Some(outcome) = workers.next().await {
        outcome.map_err(BenchError::Operation)?;
    }
    drop(workers);
    let elapsed = began.elapsed();
    let latency = shared.into_inner().unwrap_or_else(PoisonError::into_inner).latency;
    Ok(BenchReport::new(workload, latency.len(), elapsed, Latency::of(&latency)))
}

/// [`run_at`] on volumes. A generic function is compiled in its caller's crate, and the profile `quick` does not optimise
/// the commands. The box has the loop of requests compiled in this crate instead.
#[inline(never)]
pub fn run_on_volumes<'a>(
    volumes: &'a crate::ConcatDevice<Volume>,
    workload: &'a Workload,
    rate: Option<NonZeroU32>,
) -> futures::future::BoxFuture<'a, Result<BenchReport, BenchError>> {
    Box::pin(run_at(volumes, workload, rate))
}

impl WorkerState {
    fn new(workload: &Workload) -> Result<Self, BenchError> {
        if workload.block_bytes == 0 || !workload.block_bytes.is_multiple_of(4096) {
            return Err(BenchError::Workload("the block size must be a multiple of 4096 bytes"));
        }
        if workload.depth == 0 || workload.read_percent > 100 {
            return Err(BenchError::Workload(
                "the depth must be at least 1, and reads at most 100 percent",
            ));
        }
        let sequence = Sequence::new(workload)
            .ok_or(BenchError::Workload("the device is smaller than one block"))?;
        // Three significant digits; no more are printed.
        let latency =
            Histogram::new(3).map_err(|_| BenchError::Workload("cannot create the histogram"))?;
        Ok(Self {
            sequence,
            latency,
            buffers: buffers(workload),
            next_buffer: 0,
            due: Duration::ZERO,
        })
    }

    fn next_due(&mut self, rate: NonZeroU32) -> Duration {
        let next = self.due + Duration::from_secs(1) / rate.get();
        std::mem::replace(&mut self.due, next)
    }

    fn buffer(&mut self) -> Bytes {
        self.next_buffer = (self.next_buffer + 1) % self.buffers.len().max(1);
        self.buffers.get(self.next_buffer).cloned().unwrap_or_default()
    }
}

fn buffers(workload: &Workload) -> Vec<Bytes> {
    let mut rng = SmallRng::seed_from_u64(workload.seed);
    (0..BUFFERS)
        .map(|_| {
            let mut bytes = vec![0; usize::try_from(workload.block_bytes).unwrap_or(0)];
            rng.fill_bytes(&mut bytes);
            Bytes::from(bytes)
        })
        .collect()
}

fn lock(shared: &Mutex<WorkerState>) -> MutexGuard<'_, WorkerState> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn work(
    device: &impl Device,
    workload: &Workload,
    shared: &Mutex<WorkerState>,
    began: Instant,
    rate: Option<NonZeroU32>,
) -> anyhow::Result<()> {
    while began.elapsed() < workload.duration {
        let (operation, offset) = lock(shared).sequence.draw();
        let mut started = Instant::now();
        if let Some(rate) = rate {
            let due = lock(shared).next_due(rate);
            if due >= workload.duration {
                tokio::time::sleep(workload.duration.saturating_sub(began.elapsed())).await;
                break;
            }
            if began + due > started {
                tokio::time::sleep_until((began + due).into()).await;
                // The timer's own delay is not the device's.
                started = Instant::now();
            } else {
                started = began + due;
            }
        }
        match operation {
            Operation::Read => {
                let data = device.read(offset, workload.block_bytes).await;
                data.with_context(|| format!("read at {offset}"))?;
            }
            Operation::Write => {
                let data = lock(shared).buffer();
                device.write(offset, data).await.with_context(|| format!("write at {offset}"))?;
                if workload.flush {
                    device.flush().await.with_context(|| format!("flush after {offset}"))?;
                }
            }
        }
        let nanos = u64::try_from(started.elapsed().as_nanos()).unwrap_or(u64::MAX);
        // The histogram grows automatically, and no latency is too large for it.
        lock(shared).latency.record(nanos).ok();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::Pattern;

    #[derive(Default)]
    struct Fake {
        in_flight: Cell<u32>,
        most: Cell<u32>,
        flushes: Cell<u64>,
        fails: bool,
    }

    impl Device for Fake {
        async fn read(&self, _offset: u64, length: u32) -> anyhow::Result<Bytes> {
            Ok(Bytes::from(vec![0; usize::try_from(length)?]))
        }

        async fn write(&self, _offset: u64, _data: Bytes) -> anyhow::Result<()> {
            anyhow::ensure!(!self.fails, "the disk is on fire");
            self.in_flight.set(self.in_flight.get() + 1);
            self.most.set(self.most.get().max(self.in_flight.get()));
            tokio::task::yield_now().await;
            self.in_flight.set(self.in_flight.get() - 1);
            Ok(())
        }

        async fn flush(&self) -> anyhow::Result<()> {
            self.flushes.set(self.flushes.get() + 1);
            Ok(())
        }
    }

    fn workload(depth: u32) -> Workload {
        Workload {
            pattern: Pattern::Random,
            read_percent: 0,
            block_bytes: 4096,
            depth,
            flush: false,
            duration: Duration::from_millis(20),
            span_bytes: 1 << 20,
            seed: 1,
        }
    }

    #[tokio::test]
    async fn as_many_operations_are_in_flight_as_asked_for() {
        let device = Fake::default();
        let report = run(&device, &workload(8)).await.unwrap();
        assert_eq!(device.most.get(), 8);
        assert!(report.operations >= 8);
        assert!(report.latency.p50_micros > 0.0);
        assert!(report.latency.p50_micros <= report.latency.max_micros);
    }

    #[tokio::test]
    async fn a_fixed_rate_is_not_exceeded() {
        let report = run_at(&Fake::default(), &workload(8), NonZeroU32::new(200)).await.unwrap();
        assert!(report.operations <= 4, "{report:?}");
    }

    #[tokio::test]
    async fn each_write_is_flushed_if_asked_for() {
        let device = Fake::default();
        let report = run(&device, &Workload { flush: true, ..workload(1) }).await.unwrap();
        assert_eq!(device.flushes.get(), report.operations);
        run(&device, &workload(1)).await.unwrap();
        assert_eq!(device.flushes.get(), report.operations, "no other write is flushed");
    }

    #[tokio::test]
    async fn a_failing_device_has_no_result() {
        let device = Fake { fails: true, ..Fake::default() };
        assert!(matches!(run(&device, &workload(1)).await, Err(BenchError::Operation(_))));
        let mut odd = workload(1);
        odd.block_bytes = 512;
        assert!(matches!(run(&device, &odd).await, Err(BenchError::Workload(_))));
    }
}
