//! Reads the watched volumes during a drill, to measure their latency. Never writes them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::Context;
use ashlar_client::{Volume, VolumeOptions};
use ashlar_env::task::{Task, spawn_named};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::inventory::ReadOffsets;
use super::rules::{AbortLimit, PassedLimit};
use crate::verdict::seconds;

/// Pause between two reads of the same offset.
const PACE: Duration = Duration::from_millis(200);

/// Size of a read: the smallest unit that a node reads.
const READ_BYTES: u32 = 4_096;

/// The longest read of each volume, by name.
type Longest = Arc<Mutex<BTreeMap<String, Duration>>>;

/// Running readers. They stop when this value is dropped.
#[derive(Debug)]
pub(crate) struct Readers {
    longest: Longest,
    _tasks: Vec<Task<()>>,
}

impl Readers {
    /// Starts reading these volumes alongside their current attachments. The first read that fails or exceeds
    /// `stall_max` raises an alarm.
    ///
    /// # Errors
    /// If a volume cannot be read.
    pub(crate) async fn start(
        endpoints: &[String],
        volumes: &[ReadOffsets],
        stall_max: Duration,
        alarms: &mpsc::Sender<PassedLimit>,
    ) -> anyhow::Result<Self> {
        let (longest, mut tasks) = (Longest::default(), Vec::new());
        for ReadOffsets { id, name, offsets } in volumes {
            let options = VolumeOptions {
                client_name: "ashlar chaos drill".to_owned(),
                reader: true,
                ..VolumeOptions::default()
            };
            let volume = Volume::attach(endpoints, id, options).await;
            let volume = Arc::new(volume.with_context(|| format!("read the volume {name}"))?);
            for offset in offsets.iter().copied() {
                let (volume, name, longest) = (volume.clone(), name.clone(), longest.clone());
                let alarms = alarms.clone();
                let reading = async move {
                    let read = || volume.read(offset, READ_BYTES);
                    let passed = read_on(&name, stall_max, &longest, read).await;
                    // If another alarm is already pending, that one ends the drill.
                    alarms.try_send(passed).ok();
                };
                tasks.push(spawn_named("drill-reader", reading).abort_on_drop());
            }
        }
        Ok(Self { longest, _tasks: tasks })
    }

    /// The longest read of each volume so far in seconds, by name.
    pub(crate) fn longest(&self) -> BTreeMap<String, f64> {
        let longest = self.longest.lock().unwrap_or_else(PoisonError::into_inner);
        longest.iter().map(|(name, took)| (name.clone(), took.as_secs_f64())).collect()
    }
}

/// Reads in a loop, until a read fails or blocks for too long.
async fn read_on<R, T, E>(
    name: &str,
    stall_max: Duration,
    longest: &Longest,
    read: impl Fn() -> R,
) -> PassedLimit
where
    R: Future<Output = Result<T, E>>,
    E: std::fmt::Display,
{
    loop {
        let began = Instant::now();
        let answer = timeout(stall_max, read()).await;
        {
            let mut longest = longest.lock().unwrap_or_else(PoisonError::into_inner);
            let most = longest.entry(name.to_owned()).or_default();
            *most = began.elapsed().max(*most);
        }
        let found = match answer {
            Ok(Ok(_)) => {
                sleep(PACE).await;
                continue;
            }
            Ok(Err(error)) => format!("a read of volume {name} failed: {error}"),
            Err(_) => {
                format!("a read of volume {name} has been blocked for {}", seconds(stall_max))
            }
        };
        return PassedLimit::new(AbortLimit::Stall, found);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_read_that_waits_for_too_long_is_an_alarm_and_a_shorter_one_is_noted() {
        let (began, longest) = (Instant::now(), Longest::default());
        // Reads take 3 s in the first ten seconds, and then block forever.
        let read = || async {
            let is_over = began.elapsed() > Duration::from_secs(10);
            sleep(Duration::from_secs(if is_over { 1_000 } else { 3 })).await;
            Ok::<(), String>(())
        };
        let passed = read_on("demo", Duration::from_secs(5), &longest, read).await;
        assert_eq!(
            passed,
            PassedLimit::new(AbortLimit::Stall, "a read of volume demo has been blocked for 5.0 s")
        );
        assert!(began.elapsed() < Duration::from_secs(20), "{:?}", began.elapsed());
        let longest = longest.lock().unwrap().clone();
        assert!(longest["demo"] >= Duration::from_secs(5), "{longest:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_that_fails_is_an_alarm() {
        let failed = || async { Err::<(), _>("the data is damaged") };
        let passed = read_on("demo", Duration::from_secs(5), &Longest::default(), failed).await;
        assert_eq!(passed.found, "a read of volume demo failed: the data is damaged");
    }
}
