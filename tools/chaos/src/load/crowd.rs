//! Thousands of small, idle volumes beside the volume of a run, some of them attached.
//!
//! They make every failure large for the control plane: each has replicas to remove and a primary to elect. They are
//! recorded for cleanup by the prefix of their names, not one by one.

use std::time::Duration;

use anyhow::{Context, ensure};
use ashlar_client::Volume;
use ashlar_client::control::ControlPlane;
use tokio::time::timeout;

use crate::history::stamp::{self, BLOCK_BYTES};
use crate::load::concurrent::at_once;
use crate::load::context::ScenarioRun;
use crate::load::workload::content;
use crate::region::api::{ZoneApi, client};
use crate::verdict::{CheckResult, check};

/// Size of each volume, so that thousands fit into any region.
const VOLUME_BYTES: u64 = 1 << 20;

/// Volumes created between two chances to stop the run.
const BATCH: usize = 256;

/// Clients that write a block before the faults, and read it afterwards. Each then has a connection to a node, which
/// accepts only 1,024.
const WRITERS_MAX: usize = 128;

/// Volumes whose changes of configuration are counted.
const SAMPLED: usize = 32;

/// Time allowed for all volumes to be served, and for a request.
const DONE_WITHIN: Duration = Duration::from_secs(120);

/// The idle volumes of a run.
#[derive(Debug)]
pub(crate) struct Crowd {
    volumes: usize,
    clients: Vec<Volume>,
    /// Ids of some of the volumes. Their maps are read only at the end: a lookup makes a volume count as in use.
    sample: Vec<String>,
}

impl Crowd {
    /// Creates and attaches as many as the scenario names, if any.
    pub(crate) async fn start(
        run: &ScenarioRun<'_>,
        api: &mut ZoneApi,
    ) -> anyhow::Result<Option<Self>> {
        let (volumes, attached) = (run.scenario.idle_volumes, run.scenario.idle_clients);
        if volumes == 0 {
            return Ok(None);
        }
        run.announce(&format!("creating {volumes} idle volumes"));
        let prefix = format!("{}-crowd-", run.place.volume);
        run.place.faults.record(|undo| undo.crowd(run.place.zone, &prefix))?;
        let names: Vec<String> = (0..volumes).map(|number| format!("{prefix}{number}")).collect();
        let mut ids = Vec::new();
        for batch in names.chunks(BATCH) {
            let _creating = run.creating.lock().await;
            ids.extend(many_at_once(batch, |name| create(api.clone(), name)).await?);
        }
        timeout(DONE_WITHIN, api.await_all_volumes()).await.context("create the idle volumes")?;
        run.announce(&format!("attaching {attached} of them"));
        let sample: Vec<String> = ids.iter().step_by(volumes.div_ceil(SAMPLED)).cloned().collect();
        ids.truncate(attached);
        let clients = at_once(ids, |id| attach(api.endpoints(), id)).await?;
        let crowd = Self { volumes, clients, sample };
        at_once(crowd.writers(), write).await.context("write to an idle volume")?;
        Ok(Some(crowd))
    }

    /// The clients that write, spread over all, each with the version of its block.
    fn writers(&self) -> Vec<(u64, &Volume)> {
        (1..).zip(&self.clients).step_by(self.clients.len().div_ceil(WRITERS_MAX).max(1)).collect()
    }

    /// The mean number of changes since their creation, rounded up. Too many if the zone does not say.
    pub(crate) async fn changes_per_chunk(&self, api: &ZoneApi) -> u64 {
        let sum = changes(api, &self.sample).await;
        sum.map_or(u64::MAX, |sum| sum.div_ceil(self.sample.len() as u64))
    }

    /// Checks that the clients still work, and find what they wrote.
    pub(crate) async fn end(self) -> CheckResult {
        let writers = self.writers();
        let found = format!(
            "{} volumes, {} clients, {} of them verified",
            self.volumes,
            self.clients.len(),
            writers.len()
        );
        let problem =
            at_once(writers, read_and_write).await.err().map(|error| format!("{error:#}"));
        let promise = "idle clients find their data, and can write".to_owned();
        check("idle-volumes", promise, problem.as_slice(), found)
    }
}

/// Each change raises the epoch, which starts at 1.
async fn changes(api: &ZoneApi, ids: &[String]) -> anyhow::Result<u64> {
    let (mut control, mut sum) = (ControlPlane::new(api.endpoints())?, 0);
    for id in ids {
        let chunks = control.map(id, &[], DONE_WITHIN).await?.map.configs;
        sum += chunks.iter().map(|chunk| chunk.epoch.0.saturating_sub(1)).sum::<u64>();
    }
    Ok(sum)
}

/// Deletes the volumes of a zone whose names have this prefix.
pub(crate) async fn delete(mut api: ZoneApi, prefix: &str) -> anyhow::Result<()> {
    let volumes = api.status(DONE_WITHIN).await?.volumes.into_iter();
    let ids = volumes.filter(|volume| volume.name.starts_with(prefix)).map(|volume| volume.id);
    let delete = |id: String| {
        let mut api = api.clone();
        async move { api.delete_volume(&id).await }
    };
    many_at_once(&ids.collect::<Vec<_>>(), delete).await.map(drop)
}

/// Four times as many as usual: the control plane commits concurrent calls together.
async fn many_at_once<R, F>(all: &[String], call: impl Fn(String) -> F) -> anyhow::Result<Vec<R>>
where
    F: Future<Output = anyhow::Result<R>>,
{
    let parts = all.chunks(all.len().div_ceil(4).max(1)).map(<[_]>::to_vec).collect();
    Ok(at_once(parts, |part| at_once(part, &call)).await?.into_iter().flatten().collect())
}

async fn create(mut api: ZoneApi, name: String) -> anyhow::Result<String> {
    let id = api.create_volume(&name, VOLUME_BYTES, 0).await;
    id.with_context(|| format!("create the volume {name}"))
}

async fn attach(endpoints: &[String], id: String) -> anyhow::Result<Volume> {
    let volume = Volume::attach(endpoints, &id, client(false)).await;
    volume.with_context(|| format!("attach the volume {id}"))
}

async fn write((version, volume): (u64, &Volume)) -> anyhow::Result<()> {
    Ok(timeout(DONE_WITHIN, volume.write(0, content(0, version))).await??)
}

async fn read_and_write((version, volume): (u64, &Volume)) -> anyhow::Result<()> {
    let read = timeout(DONE_WITHIN, volume.read(0, u32::try_from(BLOCK_BYTES)?)).await;
    let found = stamp::version_of(&read.context("read")?.context("read")?, 0)?;
    ensure!(found == version, "client {version} read version {found}");
    write((version, volume)).await.context("write")
}
