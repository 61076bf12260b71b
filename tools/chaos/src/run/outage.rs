//! A run on a full zone that loses many nodes at once, next to a second zone.
//!
//! Before the faults, volumes fill most of the zone (`fill.rs`). Some of them are in use (`load.rs`), as are some in
//! the other zone (`neighbour.rs`). The zone's status is polled throughout (`poller.rs`). The steps run as in any other
//! run. The verdict has the usual checks, plus one for each limit of the scenario (`verdict.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tokio::time::sleep_until;

use crate::history::record::is_in_doubt;
use crate::load::concurrent::at_once;
use crate::load::context::{END_WITHIN, ScenarioRun};
use crate::load::overload::Overloads;
use crate::load::side::SideLoads;
use crate::region::api::ZoneApi;
use crate::region::backends::ProcessRole;
use crate::report::april;
use crate::report::outage::{OutageReport, VolumeStall};
use crate::report::{Injection, RunReport};
use crate::run::storm::some_nodes;
use crate::run::{ChaosError, report_load, unsuitable};
use crate::scenario::{FaultStep, FaultTarget, FaultVerb, Outage};
use crate::verdict::overload::OverloadEvidence;
use crate::verdict::replicas::{not_compared, replicas_equal};
use crate::verdict::{CheckResult, RunEvidence, check, seconds};

mod copies;
mod cores;
mod fill;
mod incident;
mod load;
mod neighbour;
pub(crate) mod poller;
mod verdict;

use copies::{ChunkContent, CopyCounts, FULL, written};
use fill::{CHUNK_BYTES, CHUNKS_IN_USE, IdleVolume, VolumeSpec};
use load::{LoadOutcome, OutageLoad, volume_of_block};
use neighbour::Neighbour;
use poller::{ZonePoller, ZoneSample};
use verdict::OutageEvidence;

/// Volumes in use in the affected zone: enough for every node to have a replica of some.
const IN_USE: u64 = 12;

/// Volumes in use in the other zone.
const IN_USE_BESIDE: u64 = 2;

/// Pause of each writer between requests, so that together they leave most of two cores to the nodes.
const PACE: Duration = Duration::from_millis(200);

/// How long the zone is watched after its settling time, which may be shorter.
const LATER: Duration = Duration::from_secs(5);

/// Time allowed for a call to the control plane.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// The volumes of a run.
#[derive(Debug)]
struct Volumes {
    /// Ids of those in use.
    in_use: Vec<String>,
    /// The others of the zone.
    idle: Vec<IdleVolume>,
    /// Ids of those in use in the other zone.
    beside: Vec<String>,
}

impl Volumes {
    /// Ids of those in the affected zone: first those in use.
    fn ids(&self) -> Vec<&str> {
        let idle = self.idle.iter().map(|one| one.id.as_str());
        self.in_use.iter().map(String::as_str).chain(idle).collect()
    }

    /// Bytes missing from their replicas, given what was written to the chunks in use.
    fn lacking_bytes(&self, placed: &[CopyCounts], written: &BTreeMap<u64, ChunkContent>) -> u64 {
        let of_volume = |(volume, copies): (usize, &CopyCounts)| {
            copies.lacking_bytes(|chunk| {
                let task = volume as u64 * CHUNKS_IN_USE + chunk as u64;
                let is_idle = volume >= self.in_use.len();
                if is_idle { FULL } else { written.get(&task).copied().unwrap_or_default() }
            })
        };
        placed.iter().enumerate().map(of_volume).sum()
    }
}

/// The state set up before the first fault.
#[derive(Debug)]
struct OutageSetup {
    /// Addresses of the zone's control plane.
    endpoints: Vec<String>,
    /// Numbers of its participating members.
    members: BTreeSet<u64>,
    volumes: Volumes,
    /// The volumes of the zone, in the order of their ids above.
    placed: Vec<CopyCounts>,
    promised_percent: f64,
    load: OutageLoad,
    /// When the load began.
    began: Instant,
    neighbour: Option<Neighbour>,
    side_loads: SideLoads,
}

/// The course of the outage.
#[derive(Debug)]
struct OutageTimeline {
    lasted: Duration,
    injections: Vec<Injection>,
    whole_after: Option<Duration>,
    seen: Vec<ZoneSample>,
    overloads: OverloadEvidence,
}

impl ScenarioRun<'_> {
    /// The whole run, up to its verdict.
    pub(crate) async fn outage(
        &self,
        api: ZoneApi,
        limits: &Outage,
    ) -> Result<RunReport, ChaosError> {
        let scene = Box::pin(self.set_up(api, limits)).await?;
        let course = Box::pin(self.inject(limits, &scene)).await?;
        Box::pin(self.conclude(limits, scene, course)).await
    }

    /// Fills the zone, and starts the load on some volumes.
    async fn set_up(&self, mut api: ZoneApi, limits: &Outage) -> Result<OutageSetup, ChaosError> {
        let (region, zone) = (self.place.region, self.place.zone);
        let other = region.zones().into_iter().find(|other| limits.neighbour && other != zone);
        if limits.neighbour && other.is_none() {
            return Err(unsuitable(self.scenario, "it has no second zone".to_owned()));
        }
        let volumes = Box::pin(self.fill(&mut api, limits, other.as_deref())).await?;
        let promised_percent = fill::promised_percent(&api.status(ANSWER_WITHIN).await?);
        let placed = self.placed(&api, &volumes).await?;
        let side_loads = SideLoads::start(self, &mut api).await?;
        self.announce("attaching the volumes in use");
        let endpoints = api.endpoints().to_vec();
        let load = Box::pin(OutageLoad::start(&endpoints, &volumes.in_use, PACE)).await?;
        let began = Instant::now();
        let neighbour = match other {
            Some(other) => Some(Neighbour::start(self.place, other, volumes.beside.clone()).await?),
            None => None,
        };
        let members = api.members;
        Ok(OutageSetup {
            endpoints,
            members,
            volumes,
            placed,
            promised_percent,
            load,
            began,
            neighbour,
            side_loads,
        })
    }

    /// Creates all volumes, and fills the idle ones.
    async fn fill(
        &self,
        api: &mut ZoneApi,
        limits: &Outage,
        other: Option<&str>,
    ) -> Result<Volumes, ChaosError> {
        let status = api.status(ANSWER_WITHIN).await?;
        let missing = fill::missing(&status, limits.promised_percent, IN_USE);
        let missing = missing.map_err(|why| unsuitable(self.scenario, why))?;
        let planned = api.plan_volume(CHUNK_BYTES, CHUNK_BYTES, ANSWER_WITHIN).await;
        planned.map_err(|error| unsuitable(self.scenario, format!("{error:#}")))?;
        let (region, faults) = (self.place.region, self.place.faults);
        let wanted = |zone: &str, what: &str, count: u64, chunks: u64| -> Vec<VolumeSpec> {
            let one = |number| VolumeSpec {
                name: format!("{}-{what}-{number}", self.place.volume),
                zone: zone.to_owned(),
                endpoints: region.endpoints(zone),
                chunks,
            };
            (0..count).map(one).collect()
        };
        self.announce(&format!("creating {} volumes", IN_USE + missing));
        let creating = self.creating.lock().await;
        let in_use = wanted(self.place.zone, "used", IN_USE, CHUNKS_IN_USE);
        let in_use = fill::make(faults, in_use).await?;
        let in_use: Vec<String> = in_use.into_iter().collect::<Result<_, _>>()?;
        let beside = other.map(|zone| wanted(zone, "beside", IN_USE_BESIDE, CHUNKS_IN_USE));
        let beside = fill::make(faults, beside.unwrap_or_default()).await?;
        let beside: Vec<String> = beside.into_iter().collect::<Result<_, _>>()?;
        // If the last ones are rejected, the zone is full. A check reports the fill level.
        let idle = fill::make(faults, wanted(self.place.zone, "idle", missing, 1)).await?;
        drop(creating);
        let idle = (1..).zip(idle.into_iter().flatten());
        let endpoints = api.endpoints();
        let idle =
            idle.map(|(version, id)| IdleVolume { id, endpoints: endpoints.to_vec(), version });
        let idle: Vec<IdleVolume> = idle.collect();
        self.announce("writing the idle volumes");
        fill::write_all(&idle).await?;
        Ok(Volumes { in_use, idle, beside })
    }

    /// The replica placement of all volumes.
    async fn placed(&self, api: &ZoneApi, volumes: &Volumes) -> anyhow::Result<Vec<CopyCounts>> {
        let struck: BTreeSet<u32> = self.struck().into_keys().collect();
        let ids = volumes.ids();
        let holders = api.holders_of_each(ids.clone()).await?;
        let copies = |id: &str| {
            let chunks = holders.get(id).map(Vec::as_slice).unwrap_or_default();
            CopyCounts::new(id, chunks, &struck)
        };
        Ok(ids.into_iter().map(copies).collect())
    }

    /// Numbers and names of the nodes that the steps target.
    fn struck(&self) -> BTreeMap<u32, String> {
        let (region, zone) = (self.place.region, self.place.zone);
        let of_step = |step: &FaultStep| match step.of {
            FaultTarget::SomeNodes(part) => some_nodes(region, zone, part, self.seed),
            FaultTarget::Node(number) => region
                .nodes(zone)
                .filter(|node| node.role == ProcessRole::Node(number))
                .cloned()
                .collect(),
            FaultTarget::Nodes => region.nodes(zone).cloned().collect(),
            _members => Vec::new(),
        };
        // A closed node keeps its replicas.
        let struck = self.scenario.steps.iter().filter(|step| step.fault != FaultVerb::Close);
        let struck = struck.flat_map(of_step);
        let named = struck.filter_map(|process| match process.role {
            ProcessRole::Node(id) => Some((id, process.name)),
            ProcessRole::Member { .. } | ProcessRole::Client => None,
        });
        named.collect()
    }

    /// Executes the steps, and watches until the zone's settling time has passed.
    async fn inject(
        &self,
        limits: &Outage,
        scene: &OutageSetup,
    ) -> Result<OutageTimeline, ChaosError> {
        let began = scene.began;
        let api = || ZoneApi::new(self.place.zone, scene.endpoints.clone());
        let (load, in_use) = (scene.load.shared(), &scene.volumes.in_use);
        let looks = ZonePoller::start(api()?, load.clone(), in_use.clone());
        let first = in_use.first().cloned().unwrap_or_default();
        let overloads = Box::pin(Overloads::prepare(self, &mut api()?)).await?;
        let mut storm = self.storm(&overloads, api()?, load.clone(), first, began);
        storm.api.members.clone_from(&scene.members);
        let work = async {
            storm.run(self.options.at_least).await;
            self.announce("waiting until every chunk has all its replicas");
            let whole_after = storm.whole_after().await;
            self.announce("watching the zone settle");
            let (_, healed) = span_of(&storm.injections, began);
            let later = LATER.min(limits.settled_after);
            sleep_until((healed + limits.settled_after + later).into()).await;
            whole_after
        };
        let whole_after = tokio::select! {
            whole_after = work => whole_after,
            never = report_load(load, self.notice) => match never {},
        };
        let (injections, overloads) = (storm.injections.clone(), overloads.evidence.take());
        Ok(OutageTimeline {
            lasted: began.elapsed(),
            injections,
            whole_after,
            seen: looks.seen(),
            overloads,
        })
    }

    /// Reads and compares everything, and produces the verdict.
    async fn conclude(
        &self,
        limits: &Outage,
        scene: OutageSetup,
        course: OutageTimeline,
    ) -> Result<RunReport, ChaosError> {
        let OutageSetup { endpoints, volumes, placed, mut load, began, side_loads, .. } = scene;
        let (struck, healed) = span_of(&course.injections, began);
        self.announce("reading every block");
        let neighbour = match scene.neighbour {
            Some(neighbour) => Some(neighbour.end().await?),
            None => None,
        };
        load.stop(END_WITHIN).await;
        let (side_loads, mut counts) = side_loads.end(self.stall_max()).await;
        counts.extend([course.overloads.shed()]);
        let mut further: Vec<_> =
            side_loads.into_iter().chain(self.observed(&course.seen, counts)).collect();
        if self.options.wrong_block {
            load.damage().await?;
        }
        // Clients report their stalls while they are attached.
        let recorded = if limits.april {
            Some(Box::pin(incident::recorded(&endpoints, struck)).await)
        } else {
            None
        };
        let outcome = Box::pin(load.finish()).await;
        further
            .extend(recorded.map(|all| incident::compare(all, &volumes.in_use, &outcome.events)));
        let lost = Box::pin(fill::read_all(&volumes.idle)).await?;
        let replicas = if course.whole_after.is_some() {
            self.announce("comparing all replicas");
            Box::pin(compare(&endpoints, volumes.ids())).await?
        } else {
            not_compared("replicas are still missing")
        };
        let written = written(&outcome.events, struck, healed);
        let facts = OutageEvidence {
            limits: limits.clone(),
            began,
            struck,
            healed,
            affected_nodes: self.struck().into_values().collect(),
            nodes: self.place.region.nodes(self.place.zone).count(),
            promised_percent: scene.promised_percent,
            seen: course.seen,
            lacking_bytes: volumes.lacking_bytes(&placed, &written),
            volumes: placed,
            neighbour,
        };
        let stalls = stalls(&outcome, &facts.volumes);
        let (stall, stall_without_copy) = (longest(&stalls, true), longest(&stalls, false));
        let LoadOutcome { events, errors, last } = outcome;
        let (injections, whole_after) = (course.injections, course.whole_after);
        let evidence = RunEvidence {
            injections,
            events,
            errors,
            last,
            stall,
            whole_after,
            replicas,
            neighbours: None,
        };
        let mut report = self.report(evidence, began, course.lasted);
        amend(&mut report.checks, &lost, volumes.idle.len(), stall_without_copy);
        let outage = OutageReport { stalls, ..facts.report() };
        report.checks.extend(facts.check(&outage).into_iter().chain(further));
        Ok(with_outage(report, outage, limits, whole_after))
    }
}

/// Completes a report that has all its checks.
fn with_outage(
    mut report: RunReport,
    mut outage: OutageReport,
    limits: &Outage,
    whole_after: Option<Duration>,
) -> RunReport {
    report.passed = report.checks.iter().all(|check| check.passed);
    if limits.april {
        let has_lost = |check: &CheckResult| check.name == "nothing-lost" && !check.passed;
        let lost_nothing = !report.checks.iter().any(has_lost);
        outage.april = april::beside(&outage, whole_after, lost_nothing);
    }
    RunReport { outage: Some(outage), ..report }
}

/// Adds the outage's own findings to the usual checks.
fn amend(checks: &mut [CheckResult], lost: &[String], idle: usize, stall_without_copy: Duration) {
    for check in checks {
        match check.name {
            "nothing-lost" if lost.is_empty() => {
                check.found.push_str(&format!(", and all blocks of {idle} idle volumes"));
            }
            "nothing-lost" => {
                check.passed = false;
                check.found = lost.join("; ");
            }
            "longest-stall" => {
                check.promise.push_str(", if its volume has a replica left");
                if !stall_without_copy.is_zero() {
                    let waited = seconds(stall_without_copy);
                    check.found.push_str(&format!("; {waited} without a replica"));
                }
            }
            "whole-again" => check.promise.push_str(", without operator action"),
            _ => {}
        }
    }
}

/// When the first fault began, and when the last one was healed.
fn span_of(injections: &[Injection], began: Instant) -> (Instant, Instant) {
    let at = |seconds: f64| began + Duration::try_from_secs_f64(seconds).unwrap_or_default();
    let first = injections.iter().map(|injection| injection.from_seconds).fold(f64::MAX, f64::min);
    let last = injections.iter().map(|injection| injection.to_seconds).fold(0.0, f64::max);
    (at(first), at(last))
}

/// The highest latency of each volume in use.
fn stalls(outcome: &LoadOutcome, volumes: &[CopyCounts]) -> Vec<VolumeStall> {
    let mut longest: BTreeMap<usize, Duration> = BTreeMap::new();
    for event in outcome.events.iter().filter(|event| !is_in_doubt(event)) {
        let most = longest.entry(volume_of_block(event.block)).or_default();
        *most = event.ended.saturating_duration_since(event.began).max(*most);
    }
    let stall = |(volume, longest): (usize, Duration)| VolumeStall {
        volume: volumes.get(volume).map(|known| known.id.clone()).unwrap_or_default(),
        longest_millis: u64::try_from(longest.as_millis()).unwrap_or(u64::MAX),
        has_replica: volumes.get(volume).is_none_or(CopyCounts::has_one_left),
    };
    longest.into_iter().map(stall).collect()
}

/// The highest latency on volumes where every chunk kept a replica, or on the others.
fn longest(stalls: &[VolumeStall], has_replica: bool) -> Duration {
    let meant = stalls.iter().filter(|stall| stall.has_replica == has_replica);
    Duration::from_millis(meant.map(|stall| stall.longest_millis).max().unwrap_or(0))
}

/// Whether all replicas of these volumes are equal.
async fn compare(endpoints: &[String], ids: Vec<&str>) -> anyhow::Result<CheckResult> {
    let count = ids.len();
    let problems = at_once(ids, |id| compare_one(endpoints, id)).await?;
    let problems: Vec<String> = problems.into_iter().flatten().collect();
    let promise = "all replicas are byte-identical".to_owned();
    Ok(check(
        "replicas-equal",
        promise,
        &problems,
        format!("the replicas of {count} volumes are equal"),
    ))
}

/// What is wrong with the replicas of a volume.
async fn compare_one(endpoints: &[String], id: &str) -> anyhow::Result<Option<String>> {
    let CheckResult { passed, found, .. } = replicas_equal(endpoints, id).await;
    Ok((!passed).then(|| format!("volume {id}: {found}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::HistoryEvent;

    #[test]
    fn the_span_of_the_faults_is_from_the_first_to_the_last() {
        let began = Instant::now();
        let injection = |from_seconds, to_seconds| Injection {
            from_seconds,
            to_seconds,
            ..Injection::default()
        };
        let (first, last) = span_of(&[injection(2.0, 9.0), injection(1.0, 3.0)], began);
        let seconds = |at: Instant| at.duration_since(began).as_secs();
        assert_eq!((seconds(first), seconds(last)), (1, 9));
        assert_eq!(span_of(&[], began), (began, began));
    }

    #[test]
    fn requests_to_volumes_without_a_copy_count_apart() {
        let now = Instant::now();
        let event = |volume: u64, seconds| HistoryEvent {
            block: volume * CHUNKS_IN_USE * fill::CHUNK_BLOCKS,
            version: 1,
            write: true,
            began: now,
            ended: now + Duration::from_secs(seconds),
        };
        let events = vec![event(0, 3), event(1, 60), event(0, 2)];
        let outcome = LoadOutcome { events, errors: Vec::new(), last: BTreeMap::new() };
        let holders =
            crate::region::api::NodesByRole { primary: 1, secondaries: vec![2], copies_min: 1 };
        let copies = |struck: &[u32]| {
            CopyCounts::new("", std::slice::from_ref(&holders), &struck.iter().copied().collect())
        };
        let volumes = [copies(&[1]), copies(&[1, 2])];
        let found = stalls(&outcome, &volumes).into_iter();
        let found: Vec<_> = found.map(|stall| (stall.longest_millis, stall.has_replica)).collect();
        assert_eq!(found, [(3_000, true), (60_000, false)]);
    }
}
