//! Side loads: stress workloads that a scenario runs next to the main load, from before its first fault until the zone
//! has recovered.
//!
//! Each works in rounds, and verifies each round itself.

use std::time::Duration;

use anyhow::{Context, ensure};
use ashlar_client::Volume;
use ashlar_env::rng::SeededRng;
use ashlar_env::task::{Task, spawn_named};
use tokio::time::{Instant, timeout_at};

use crate::load::context::ScenarioRun;
use crate::load::workload::CHUNK_BYTES;
use crate::region::api::{ZoneApi, client};
use crate::region::backends::client::MountClient;
use crate::region::faults::blocking;
use crate::scenario::{ObservedCounts, SideLoad};
use crate::verdict::replicas::replicas_equal;
use crate::verdict::{CheckResult, check, seconds};

mod batches;
mod creates;
mod escape;
mod files;
mod members;
mod names;
mod progress;
mod takeovers;

pub(crate) use members::remove as remove_member;
use progress::SideLoadProgress;

/// Time allowed for the last rounds, and to compare the replicas.
const END_WITHIN: Duration = Duration::from_secs(120);

/// The side loads of a run. Each returns its number of rounds, or what went wrong.
#[derive(Debug, Default)]
pub(crate) struct SideLoads(Vec<(SideLoad, SideLoadProgress, Task<anyhow::Result<u64>>)>);

impl SideLoads {
    /// Creates their volumes, and starts them.
    pub(crate) async fn start(run: &ScenarioRun<'_>, api: &mut ZoneApi) -> anyhow::Result<Self> {
        let mut all = Vec::new();
        for load in &run.scenario.side_loads {
            let progress = SideLoadProgress::new();
            let task = start(*load, run, api, progress.clone()).await?;
            progress.restart();
            all.push((*load, progress, task.abort_on_drop()));
        }
        Ok(Self(all))
    }

    /// Stops them. Returns their check, if there were any, and what they have counted.
    pub(crate) async fn end(self, stall_max: Duration) -> (Option<CheckResult>, ObservedCounts) {
        self.0.iter().for_each(|(_, progress, _)| progress.end());
        let deadline = Instant::now() + END_WITHIN;
        let (mut found, mut problems, mut counts) = (Vec::new(), Vec::new(), ObservedCounts::new());
        for (load, progress, task) in self.0 {
            let ended = timeout_at(deadline, task).await;
            counts.extend(progress.counts());
            let (wait, waited) = (progress.longest_wait(), seconds(progress.longest_wait()));
            match ended {
                Ok(Ok(Ok(0))) => problems.push(format!("{load}: no round completed")),
                Ok(Ok(Ok(_))) if wait > stall_max => {
                    problems.push(format!("{load}: no answer for {waited}"));
                }
                Ok(Ok(Ok(rounds))) => found.push(format!("{load}: {rounds} rounds, {waited}")),
                Ok(Ok(Err(error))) => problems.push(format!("{load}: {error:#}")),
                Ok(Err(_)) | Err(_) => problems.push(format!("{load}: a round did not complete")),
            }
        }
        let promise =
            format!("side loads get correct answers, at most {} apart", seconds(stall_max));
        let were_any = !found.is_empty() || !problems.is_empty();
        (were_any.then(|| check("side-loads", promise, &problems, found.join("; "))), counts)
    }
}

async fn start(
    load: SideLoad,
    run: &ScenarioRun<'_>,
    api: &mut ZoneApi,
    progress: SideLoadProgress,
) -> anyhow::Result<Task<anyhow::Result<u64>>> {
    const TASK: &str = "chaos-side-load";
    let (place, name) = (run.place, format!("{}-{load}", run.place.volume));
    let shape = match load {
        SideLoad::OneBlock => batches::ONE_BLOCK,
        SideLoad::Overlaps => batches::OVERLAPS,
        SideLoad::Trims => batches::TRIMS,
        SideLoad::Takeovers => {
            let id = run.create(api, &name, takeovers::FIRST_BYTES).await?;
            let api = ZoneApi::new(place.zone, api.endpoints().to_vec())?;
            return Ok(spawn_named(TASK, takeovers::run(api, id, progress)));
        }
        SideLoad::Creates => {
            // In case the volume fits after all.
            place.faults.record(|undo| undo.volume(&name))?;
            let (callers, period) = (creates::callers(place)?, creates::period(run.scenario));
            return Ok(spawn_named(TASK, creates::run(callers, name, period, progress)));
        }
        SideLoad::Names => {
            let other = place.other_zone()?;
            place.faults.record(|undo| undo.crowd(&other.zone, &name))?;
            return Ok(spawn_named(TASK, names::run(other, name, progress)));
        }
        SideLoad::Escape => {
            let (other, id) = (place.other_zone()?, run.create(api, &name, CHUNK_BYTES).await?);
            place.faults.record(|undo| undo.crowd(&other.zone, &name))?;
            let volume = Volume::attach(api.endpoints(), &id, client(false)).await?;
            let other = (ZoneApi::new(&other.zone, other.endpoints)?, other.zone);
            return Ok(spawn_named(TASK, escape::run((volume, id), other, name, progress)));
        }
        SideLoad::FileSystem => {
            let (client, id) =
                (MountClient::of(place.region), run.create(api, &name, CHUNK_BYTES).await?);
            // Cleanup would miss a mount that is still being made.
            let _creating = run.creating.lock().await;
            let (client, id) =
                blocking(|| client.mount(&id, &["--mkfs", "ext4"]).map(|()| (client, id))).await?;
            return Ok(spawn_named(TASK, files::run(client, id, progress)));
        }
        SideLoad::Members => {
            let newcomers = members::Newcomers::new(place, api.clone())?;
            return Ok(spawn_named(TASK, newcomers.run(progress)));
        }
    };
    let id = run.create(api, &name, 2 * CHUNK_BYTES).await?;
    let rng = SeededRng::stream(run.seed, &format!("chaos {load}"));
    let batches = batches::Batches::attach(api.endpoints(), id, shape, rng).await;
    let batches = batches.with_context(|| format!("attach the volume {name}"))?;
    Ok(spawn_named(TASK, batches.run(progress)))
}

/// Fails unless all replicas of a volume are equal.
async fn compare(endpoints: &[String], id: &str) -> anyhow::Result<()> {
    let equal = replicas_equal(endpoints, id).await;
    ensure!(equal.passed, "{}", equal.found);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_side_load_that_fails_stalls_hangs_or_does_nothing_fails_the_check() {
        let stall_max = Duration::from_secs(5);
        let end = |waits: u64, outcome: anyhow::Result<u64>| async move {
            let progress = SideLoadProgress::new();
            let own = progress.clone();
            let task = spawn_named("test", async move {
                tokio::time::sleep(Duration::from_secs(waits)).await;
                own.answered();
                outcome
            });
            let (check, _) =
                SideLoads(vec![(SideLoad::Trims, progress, task)]).end(stall_max).await;
            check.filter(|check| !check.passed).map(|check| check.found)
        };
        assert_eq!(end(4, Ok(3)).await, None);
        assert_eq!(end(4, Err(anyhow::anyhow!("no"))).await.unwrap(), "trims: no");
        assert_eq!(end(4, Ok(0)).await.unwrap(), "trims: no round completed");
        assert!(end(6, Ok(3)).await.unwrap().contains("no answer for 6"));
        assert_eq!(end(600, Ok(3)).await.unwrap(), "trims: a round did not complete");
        assert_eq!(SideLoads::default().end(stall_max).await.0, None);
    }
}
