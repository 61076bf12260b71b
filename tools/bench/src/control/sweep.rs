//! Fills a zone, floods it at one load after another, and empties it again.

use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use ashlar_client::{Volume, VolumeOptions};
use ashlar_proto::v1;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use tokio::time::{sleep, timeout};

use super::caller::{AT_ONCE, NamedCaller, ZoneTarget};
use super::flood::{CallMix, Flood, FloodSpec};
use super::probe::{ProbeResults, probe_attaches, recovery_time, response_time};

/// Enough callers to keep a zone busy, and too few for long queues. What they are served is its capacity.
const CALLERS_AT_CAPACITY: usize = 16;
/// The callers that share a multiple of the capacity.
const PACED_CALLERS: usize = 1_500;
/// A failover or a recovery is awaited for this long.
const AWAITED_FOR: Duration = Duration::from_secs(30);
const WHOLE_WITHIN: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The load of a step.
#[derive(Clone, Copy, Debug)]
pub enum OfferedLoad {
    /// A multiple of the zone's capacity.
    Times(f64),
    /// Callers that never pause.
    Callers(usize),
}

/// What to measure.
#[derive(Clone, Debug)]
pub struct ControlPlan {
    /// The zone, and any members of its region. An empty name means the zone of the first member.
    pub target: ZoneTarget,
    /// Idle volumes to create first.
    pub volumes: usize,
    /// The steps.
    pub loads: Vec<OfferedLoad>,
    /// Bursts in each step.
    pub bursts: u32,
    /// The length of a burst.
    pub burst: Duration,
    /// The time between two bursts.
    pub idle: Duration,
    /// Whether callers wait as long as a refusal says.
    pub obeys_retry_after: bool,
}

/// Kills the nodes whose failover is measured.
pub trait NodeSwitch {
    /// Kills a node and keeps it down, or lets it start again.
    ///
    /// # Errors
    /// If there is no such node.
    fn set_running(&self, zone: &str, node: u32, is_running: bool) -> anyhow::Result<()>;
}

/// The results at one load.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ControlStep {
    /// Number of callers.
    pub callers: usize,
    /// The rate at which they would call if they never had to wait, as a multiple of the capacity; absent if unlimited.
    pub offered_times_capacity: Option<f64>,
    /// Their calls that were executed.
    pub served_per_second: f64,
    /// Those refused because of load.
    pub shed_per_second: f64,
    /// Those that timed out, or found no leader.
    pub failed_per_second: f64,
    /// Attaches of another caller that succeeded.
    pub attaches: usize,
    /// Its errors.
    pub attach_errors: Vec<String>,
    /// Their median latency.
    pub attach_p50_millis: Option<f64>,
    /// Their highest latency.
    pub attach_max_millis: Option<f64>,
    /// New Raft terms.
    pub new_terms: u64,
    /// How long a write waited after its primary was killed; at most 30 s.
    pub failover_millis: Option<f64>,
    /// The longest time after a burst until calls were quick again; at most 30 s.
    pub recovery_millis: f64,
}

/// The results at all loads.
#[derive(Clone, Debug, Serialize)]
pub struct ControlReport {
    /// The zone.
    pub zone: String,
    /// Idle volumes that were added to it.
    pub volumes: usize,
    /// Calls per second that 16 callers were served; absent if no step needed it.
    pub capacity_per_second: Option<f64>,
    /// One for each load.
    pub steps: Vec<ControlStep>,
}

/// Runs a plan until it is done or `stop` completes, and deletes its volumes.
///
/// # Errors
/// If the zone cannot be filled or emptied, does not become healthy, or `stop` completes.
pub async fn measure(
    plan: &ControlPlan,
    nodes: Option<&dyn NodeSwitch>,
    progress: &dyn Fn(String),
    stop: impl Future<Output = ()>,
) -> anyhow::Result<ControlReport> {
    let prefix = format!("bench-{:08x}-", rand::random::<u32>());
    let request = v1::ListMembersRequest { zone: plan.target.zone.clone(), ..Default::default() };
    let found = NamedCaller::new(&plan.target, &prefix, 0)?.once(request).await;
    let found = found.map_err(|status| anyhow!(ashlar_proto::client::root_cause(&status)))?;
    let endpoints = found.members.into_iter().map(|member| member.address).collect();
    let target = ZoneTarget { zone: found.zone, endpoints };
    let caller = |name| NamedCaller::new(&target, &format!("{prefix}{name}"), 0);
    let (setup, probe) = (caller("setup")?, caller("probe")?);
    let sweep = LoadSweep { plan, nodes, target, prefix, setup, probe };
    let outcome = tokio::select! {
        outcome = Box::pin(sweep.run(progress)) => outcome,
        () = stop => Err(anyhow!("stopped early")),
    };
    progress("deleting the volumes".to_owned());
    let deleted = sweep.setup.delete_all(&sweep.prefix).await;
    deleted.with_context(|| format!("delete the volumes {}*", sweep.prefix)).and(outcome)
}

struct LoadSweep<'a> {
    plan: &'a ControlPlan,
    nodes: Option<&'a dyn NodeSwitch>,
    target: ZoneTarget,
    prefix: String,
    setup: NamedCaller,
    probe: NamedCaller,
}

/// Restarts a node when it is dropped.
struct KilledNode<'a>(&'a dyn NodeSwitch, &'a str, u32);

impl Drop for KilledNode<'_> {
    fn drop(&mut self) {
        // The wait for a healthy zone reports a node that stays down.
        self.0.set_running(self.1, self.2, true).ok();
    }
}

impl LoadSweep<'_> {
    async fn run(&self, progress: &dyn Fn(String)) -> anyhow::Result<ControlReport> {
        let volumes = self.plan.volumes;
        progress(format!("creating {volumes} volumes"));
        let creates = stream::iter(0..volumes).map(|number| self.create(number.to_string()));
        creates.buffer_unordered(AT_ONCE).map_ok(drop).try_collect::<()>().await?;
        let (probed, written) =
            (self.create("probed".to_owned()).await?, self.create("written".to_owned()).await?);
        self.settle().await?;
        let written =
            Volume::attach(&self.target.endpoints, &written, VolumeOptions::default()).await?;
        let (mut capacity, mut steps) = (None, Vec::new());
        for load in &self.plan.loads {
            let (callers, period, offered_times_capacity) = match *load {
                OfferedLoad::Callers(callers) => (callers, Duration::ZERO, None),
                OfferedLoad::Times(times) if times <= 0.0 => (0, Duration::ZERO, Some(0.0)),
                OfferedLoad::Times(times) => {
                    let rate = match capacity {
                        Some(rate) => rate,
                        None => *capacity.insert(self.capacity().await?),
                    };
                    let period = Duration::try_from_secs_f64(PACED_CALLERS as f64 / (rate * times));
                    (PACED_CALLERS, period.context("the zone served no call")?, Some(times))
                }
            };
            progress(offered_times_capacity.map_or(format!("{callers} callers"), |times| {
                format!("{times} times the capacity")
            }));
            let step = self.step(self.flood(callers, period), &probed, &written).await?;
            steps.push(ControlStep { offered_times_capacity, ..step });
        }
        written.close(AWAITED_FOR).await;
        Ok(ControlReport {
            zone: self.target.zone.clone(),
            volumes,
            capacity_per_second: capacity,
            steps,
        })
    }

    async fn create(&self, name: String) -> anyhow::Result<String> {
        let created =
            self.setup.retrying(self.setup.create_request(format!("{}{name}", self.prefix))).await;
        Ok(created.context("create a volume")?.volume.unwrap_or_default().id)
    }

    fn flood_prefix(&self) -> String {
        format!("{}flood-", self.prefix)
    }

    fn flood(&self, callers: usize, period: Duration) -> FloodSpec {
        let (target, obeys_retry_after) = (self.target.clone(), self.plan.obeys_retry_after);
        FloodSpec {
            target,
            prefix: self.flood_prefix(),
            callers,
            mix: CallMix::Mixed,
            period,
            obeys_retry_after,
        }
    }

    /// Waits until the zone is healthy, and deletes what a flood has left. Returns the Raft term.
    async fn settle(&self) -> anyhow::Result<u64> {
        let whole = async {
            loop {
                sleep(POLL_INTERVAL).await;
                let status = self.setup.status().await?;
                if status.chunks.is_some_and(|chunks| chunks.whole == chunks.total)
                    && status.nodes.iter().all(|node| node.state() == v1::NodeState::Up)
                    && status
                        .volumes
                        .iter()
                        .all(|volume| volume.state() != v1::VolumeState::Creating)
                {
                    return self.setup.delete_all(&self.flood_prefix()).await.map(|()| status.term);
                }
            }
        };
        timeout(WHOLE_WITHIN, whole)
            .await
            .ok()
            .context("nodes are not up, or chunks lack replicas")?
    }

    async fn capacity(&self) -> anyhow::Result<f64> {
        self.settle().await?;
        let flood = Flood::start(self.flood(CALLERS_AT_CAPACITY, Duration::ZERO)).await?;
        sleep(self.plan.burst).await;
        Ok(f64::from(flood.take_counts().served) / self.plan.burst.as_secs_f64())
    }

    async fn step(
        &self,
        spec: FloodSpec,
        probed: &str,
        written: &Volume,
    ) -> anyhow::Result<ControlStep> {
        let ControlPlan { bursts, burst, idle, .. } = *self.plan;
        let (term, prefix) = (self.settle().await?, self.flood_prefix());
        let quiet = response_time(&self.probe, &prefix).await.context("call the quiet zone")?;
        let mut step = ControlStep { callers: spec.callers, ..ControlStep::default() };
        let (flood, mut attaches) = (Flood::start(spec).await?, ProbeResults::default());
        for left in (0..bursts).rev() {
            let (began, _while_idle) = (Instant::now(), flood.take_counts());
            flood.set_calling(true);
            probe_attaches(&self.probe, probed, &mut attaches, || began.elapsed() < burst).await;
            let (counts, seconds) = (flood.take_counts(), (began.elapsed() * bursts).as_secs_f64());
            step.served_per_second += f64::from(counts.served) / seconds;
            step.shed_per_second += f64::from(counts.shed) / seconds;
            step.failed_per_second += f64::from(counts.failed) / seconds;
            let failover = match self.nodes.filter(|_| left == 0) {
                Some(nodes) => Some(self.fail_over(nodes, written).await?),
                None => None,
            };
            flood.set_calling(false);
            let rest = sleep(if left == 0 { Duration::ZERO } else { idle });
            let (recovery, ()) =
                tokio::join!(recovery_time(&self.probe, &prefix, quiet, AWAITED_FOR), rest);
            step.recovery_millis =
                millis(recovery.unwrap_or(AWAITED_FOR)).max(step.recovery_millis);
            step.failover_millis = failover.map(|(pause, _killed)| millis(pause));
        }
        if !attaches.errors.is_empty() {
            // It may still be attached.
            probe_attaches(&self.probe, probed, &mut attaches.clone(), || false).await;
        }
        Ok(ControlStep {
            attaches: attaches.took.len(),
            attach_p50_millis: attaches.percentile(50).map(millis),
            attach_max_millis: attaches.percentile(100).map(millis),
            attach_errors: attaches.errors,
            new_terms: self.setup.status().await?.term.saturating_sub(term),
            ..step
        })
    }

    /// Kills the primary of a volume, and times the next write.
    async fn fail_over<'a>(
        &'a self,
        nodes: &'a dyn NodeSwitch,
        volume: &Volume,
    ) -> anyhow::Result<(Duration, KilledNode<'a>)> {
        let write = async || {
            timeout(AWAITED_FOR, volume.write(0, Bytes::from_static(&[1; 4_096])))
                .await
                .unwrap_or(Ok(()))
        };
        // The write brings the map up to date.
        write().await?;
        let primary =
            volume.cached_map().borrow().configs.first().map(|chunk| chunk.primary.node.0);
        let killed =
            KilledNode(nodes, &self.target.zone, primary.context("the volume has no map")?);
        nodes.set_running(killed.1, killed.2, false)?;
        let began = Instant::now();
        write().await?;
        Ok((began.elapsed(), killed))
    }
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
