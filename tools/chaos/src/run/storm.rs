//! Executes the steps of a scenario: resolves the targets, injects the faults, and heals them on time.
//!
//! Every fault records an [`Injection`], with a problem if it had no effect or its target was not in use. A run whose
//! faults miss proves nothing, and fails.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use ashlar_env::rng::{Rng, SeededRng};
use tokio::time::{sleep, sleep_until};

use crate::history::record::SharedRecord;
use crate::load::context::RunTrace;
use crate::load::overload::Overloads;
use crate::region::api::{NodesByRole, ZoneApi};
use crate::region::backends::client::CLIENT;
use crate::region::backends::{ProcessRole, RegionProcess, RunningRegion};
use crate::region::faults::{Fault, FaultGuard, Faults, ProcessFault, blocking};
use crate::report::Injection;
use crate::run::RunNotice;
use crate::scenario::{FaultStep, FaultTarget, FaultVerb, NodeFraction, Scenario};

mod inject;

use inject::injuries;

/// Time allowed for a zone to have a process with the wanted role, such as a leader.
const AIM_WITHIN: Duration = Duration::from_secs(20);

/// Polling interval for that.
const AIM_INTERVAL: Duration = Duration::from_millis(100);

/// Time allowed for a call to the control plane.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// Longer than the zone needs to detect a dead node. Until then the node counts as up, so a zone that looks healthy for
/// less time may not be.
const STEADY: Duration = Duration::from_secs(3);

/// The faults of a run.
pub(crate) struct FaultSchedule<'a> {
    /// Its processes are the only ones that may be targeted.
    pub(crate) region: &'a RunningRegion,
    /// The zone may have other processes, so a role may be resolved in any chunk where one of these has it. The zone is
    /// in use, so it must recover before each fault.
    pub(crate) is_drill: bool,
    pub(crate) scenario: &'a Scenario,
    pub(crate) faults: Arc<Faults>,
    pub(crate) load: SharedRecord,
    /// The target zone.
    pub(crate) api: ZoneApi,
    pub(crate) zone: &'a str,
    /// Selects the subset of nodes, if a step targets one.
    pub(crate) seed: u64,
    /// Id of the run's volume.
    pub(crate) volume: String,
    /// When the load began.
    pub(crate) began: Instant,
    pub(crate) notice: &'a dyn Fn(RunNotice),
    /// What was injected.
    pub(crate) injections: Vec<Injection>,
    /// They run beside the steps.
    pub(crate) overloads: Option<&'a Overloads<'a>>,
    /// Gets the injections if the run is stopped.
    pub(crate) trace: &'a RefCell<RunTrace>,
}

impl Drop for FaultSchedule<'_> {
    fn drop(&mut self) {
        self.trace.borrow_mut().injections.append(&mut self.injections);
    }
}

/// An active fault.
struct ActiveFault {
    until: Instant,
    /// Position of its step in the file.
    step: usize,
    /// Its position among the injections.
    injection: usize,
    is_of_node: bool,
    /// The process, if it was restarted with this fault and must work with it.
    restarted: Option<RegionProcess>,
    injected: FaultGuard,
}

/// The processes that had a role when a step was injected.
struct AffectedTarget {
    at: Duration,
    /// Position of the step in the file.
    step: usize,
    of: FaultTarget,
    targets: Vec<RegionProcess>,
}

impl AffectedTarget {
    /// Whether a step reuses these targets: another step at the same time, whatever the first one changed, or a
    /// repetition that keeps its target.
    fn is_for(&self, at: Duration, number: usize, step: &FaultStep) -> bool {
        (at == self.at && step.of == self.of) || (number == self.step && step.same_target)
    }
}

impl FaultSchedule<'_> {
    /// Executes the whole scenario, again and again until the load has run for `at_least`.
    pub(crate) async fn run(&mut self, at_least: Duration) {
        let mut outcome = self.round().await;
        while outcome.is_ok() && self.began.elapsed() < at_least {
            outcome = self.wait_whole().await;
            if outcome.is_ok() {
                outcome = self.round().await;
            }
        }
        if let Err(error) = outcome {
            let at = self.began.elapsed().as_secs_f64();
            self.injections.push(Injection {
                fault: "the remaining steps".to_owned(),
                role: String::new(),
                from_seconds: at,
                to_seconds: at,
                problem: Some(format!("{error:#}")),
            });
        }
    }

    /// Time from now until every chunk has had all its replicas for a while, and the members participate again; `None`
    /// if that takes longer than the scenario allows.
    pub(crate) async fn whole_after(&mut self) -> Option<Duration> {
        let healed = Instant::now();
        let since = self.api.whole(self.scenario.whole_within, STEADY).await?;
        Some(since.saturating_duration_since(healed))
    }

    async fn wait_whole(&mut self) -> anyhow::Result<()> {
        let is_whole = self.whole_after().await.is_some();
        ensure!(is_whole, "replicas or members are still missing after healing");
        Ok(())
    }

    /// Before a drill targets other processes, waits until the earlier targets are back with all replicas, unless the
    /// scenario wants them down together. Otherwise a volume could lose a second replica while the first is still being
    /// filled.
    async fn recover(
        &mut self,
        at: Duration,
        number: usize,
        found: &[AffectedTarget],
        open: &mut Vec<ActiveFault>,
    ) -> anyhow::Result<()> {
        let steps = &self.scenario.steps;
        let is_over = |found: &AffectedTarget| {
            let lasts = steps.get(found.step).map_or(Duration::ZERO, |step| step.lasts);
            found.at.saturating_add(lasts) < at
        };
        // A flapping link keeps its pace, as long as it affects nobody else.
        let keeps_target = steps.get(number).is_some_and(|step| step.same_target)
            && found.iter().all(|found| found.step == number);
        if self.is_drill && found.is_empty() && !at.is_zero() {
            // Something else may have failed since the drill began.
            let since = self.api.whole(self.scenario.whole_within, Duration::ZERO).await;
            ensure!(since.is_some(), "the zone is no longer healthy, so no fault was injected");
        }
        if !self.is_drill || found.is_empty() || keeps_target || !found.iter().all(is_over) {
            return Ok(());
        }
        self.heal(open, None).await;
        self.wait_whole().await
    }

    async fn round(&mut self) -> anyhow::Result<()> {
        let (Some(overloads), began) = (self.overloads, self.began) else {
            return self.steps().await;
        };
        let (outcome, more) = tokio::join!(Box::pin(self.steps()), overloads.round(began));
        self.injections.extend(more);
        self.injections.sort_by(|one, other| one.from_seconds.total_cmp(&other.from_seconds));
        outcome
    }

    /// Freezes the processes that the steps of this time kill together. Killing one after another takes seconds, in
    /// which the others would fail over and flush.
    async fn freeze(&mut self, at: Duration) -> anyhow::Result<Vec<FaultGuard>> {
        let mut names = BTreeSet::new();
        for (.., step) in self.scenario.schedule().into_iter().filter(|(its, ..)| *its == at) {
            let is_abrupt = matches!(
                step.fault,
                FaultVerb::Kill | FaultVerb::PowerCut | FaultVerb::DiskReplace
            );
            // Any other step may need them running.
            if !is_abrupt || step.one_by_one || step.of.is_role() {
                return Ok(Vec::new());
            }
            names.extend(self.aim(step.of).await?.into_iter().map(|process| process.name));
        }
        let faults = self.faults.clone();
        if names.len() < 2 { Ok(Vec::new()) } else { blocking(move || faults.freeze(names)).await }
    }

    async fn steps(&mut self) -> anyhow::Result<()> {
        let (scenario, mut began) = (self.scenario, Instant::now());
        let mut open: Vec<ActiveFault> = Vec::new();
        let mut found: Vec<AffectedTarget> = Vec::new();
        let (mut frozen, mut first) = (Vec::new(), 0);
        let mut schedule = scenario.schedule().into_iter().peekable();
        while let Some((at, number, step)) = schedule.next() {
            // After a slow step, the later ones keep their intervals instead of all being due at once.
            if found.last().is_some_and(|last| last.at < at) {
                began += Instant::now().saturating_duration_since(began + at);
            }
            self.heal(&mut open, Some(began + at)).await;
            sleep_until((began + at).into()).await;
            // An earlier injection of this step may have taken effect late. It still lasts its full time, and ends
            // before the next one.
            let earlier = open.iter().filter(|fault| fault.step == number);
            if let Some(last) = earlier.map(|fault| fault.until).max() {
                self.heal(&mut open, Some(last)).await;
            }
            let asked = Instant::now();
            self.recover(at, number, &found, &mut open).await?;
            // Shift the later steps to keep their intervals.
            began += asked.elapsed();
            if found.last().is_none_or(|last| last.at < at) {
                (frozen, first) = (self.freeze(at).await?, self.injections.len());
            }
            let targets = match found.iter().find(|found| found.is_for(at, number, step)) {
                Some(found) => found.targets.clone(),
                None => self.find(step.of, &mut open).await?,
            };
            found.push(AffectedTarget { at, step: number, of: step.of, targets: targets.clone() });
            let peer = match step.with {
                Some(with) => self.find(with, &mut open).await?.pop(),
                None => None,
            };
            let targets: Vec<_> =
                targets.iter().filter(|one| Some(*one) != peer.as_ref()).collect();
            if targets.is_empty() {
                let problem = "`of` and `with` are the same process".to_owned();
                self.record(step.fault.to_string(), step, Some(problem));
            }
            for target in targets {
                let mut hit = self.hit(number, step, (target, peer.as_ref()), &mut open).await;
                if step.one_by_one {
                    self.heal(&mut hit, None).await;
                    self.next_when_whole(&mut open).await?;
                }
                open.append(&mut hit);
            }
            if !frozen.is_empty() && schedule.peek().is_none_or(|(next, ..)| *next > at) {
                if let Some([first, others @ ..]) = self.injections.get_mut(first..) {
                    others.iter_mut().for_each(|other| other.from_seconds = first.from_seconds);
                }
                let frozen = std::mem::take(&mut frozen);
                blocking(|| frozen.into_iter().try_for_each(FaultGuard::heal)).await?;
            }
        }
        self.heal(&mut open, None).await;
        Ok(())
    }

    /// The processes that have a role now. Heals the faults that are due meanwhile.
    async fn find(
        &mut self,
        target: FaultTarget,
        open: &mut Vec<ActiveFault>,
    ) -> anyhow::Result<Vec<RegionProcess>> {
        loop {
            tokio::select! {
                found = self.aim(target) => return found,
                () = first_due(open) => {}
            }
            self.heal(open, Some(Instant::now())).await;
        }
    }

    /// Waits until every chunk has all its replicas. Heals the faults that are due meanwhile.
    async fn next_when_whole(&mut self, open: &mut Vec<ActiveFault>) -> anyhow::Result<()> {
        loop {
            tokio::select! {
                whole = self.wait_whole() => return whole,
                () = first_due(open) => {}
            }
            self.heal(open, Some(Instant::now())).await;
        }
    }

    /// Heals the faults that end by `limit`, each at its time; all of them if there is no limit.
    async fn heal(&mut self, open: &mut Vec<ActiveFault>, limit: Option<Instant>) {
        open.sort_by_key(|fault| Reverse(fault.until));
        let is_due = |fault: &mut ActiveFault| limit.is_none_or(|limit| fault.until <= limit);
        while let Some(ActiveFault { until, injection, is_of_node, restarted, injected, .. }) =
            open.pop_if(is_due)
        {
            sleep_until(until.into()).await;
            let works = match restarted.filter(|process| self.is_verifiable(process)) {
                Some(process) => self.api.await_part(&process.role, ANSWER_WITHIN).await,
                None => Ok(()),
            };
            let outcome = blocking(move || injected.heal()).await.and(works);
            if is_of_node && !open.iter().any(|fault| fault.is_of_node) {
                self.load.lock().healed += 1;
            }
            let at = self.began.elapsed().as_secs_f64();
            let Some(injection) = self.injections.get_mut(injection) else { continue };
            injection.to_seconds = at;
            if let Err(error) = outcome {
                injection.problem = Some(format!("{error:#}"));
            }
            (self.notice)(RunNotice::Event(format!("{at:5.1} s  healed: {}", injection.fault)));
        }
    }

    /// Whether the process and the control plane are free of other faults, which could hide that the process works.
    fn is_verifiable(&self, process: &RegionProcess) -> bool {
        let needed = |one: &&RegionProcess| {
            *one == process || matches!(one.role, ProcessRole::Member { .. })
        };
        let hides =
            |fault| !matches!(fault, Fault::Drift(_) | Fault::OtherRelease | Fault::Cores(_));
        let mut needed = self.region.processes.iter().filter(needed);
        !needed.any(|one| self.faults.has(&one.name, hides))
    }

    /// Injects the fault of a step, which has this position in the file, into a process. Heals the `earlier` faults that
    /// are due meanwhile.
    async fn hit(
        &mut self,
        number: usize,
        step: &FaultStep,
        (target, peer): (&RegionProcess, Option<&RegionProcess>),
        earlier: &mut Vec<ActiveFault>,
    ) -> Vec<ActiveFault> {
        let injuries = injuries(step, target, peer);
        if injuries.is_empty() {
            let fault = format!("{} {}", step.fault, target.name);
            self.record(fault, step, Some("it has no such network".to_owned()));
        }
        let mut open = Vec::new();
        for injury in injuries {
            let injection = self.record(injury.to_string(), step, None);
            let in_use = self.load.is_active();
            let faults = self.faults.clone();
            let is_empty = self.is_empty_node(step, target).await;
            let mut verified = pin!(blocking(move || inject_and_verify(&faults, injury)));
            let outcome = loop {
                tokio::select! {
                    biased;
                    outcome = &mut verified => break outcome,
                    () = first_due(earlier) => self.heal(earlier, Some(Instant::now())).await,
                }
            };
            let problem = match outcome {
                Ok(injected) => {
                    let is_of_node = matches!(target.role, ProcessRole::Node(_));
                    if step.fault == FaultVerb::DiskFull && is_of_node {
                        self.load.lock().needs_space = true;
                    }
                    let until = Instant::now() + step.lasts;
                    let restarted = step.fault.restarts_with_it().then(|| target.clone());
                    open.push(ActiveFault {
                        until,
                        step: number,
                        injection,
                        is_of_node,
                        restarted,
                        injected,
                    });
                    // All load tasks may have been idle if this process was briefly suspended.
                    let in_use = in_use || self.load.is_active();
                    let unused = (!in_use).then_some("the volume was not in use");
                    unused.or(is_empty.then_some("it has no replica")).map(str::to_owned)
                }
                Err(error) => Some(format!("{error:#}")),
            };
            if let Some(injection) = self.injections.get_mut(injection) {
                injection.problem = problem;
            }
        }
        open
    }

    /// Whether a step names a node for a disk fault that is known to have no replica. A role always has one.
    async fn is_empty_node(&mut self, step: &FaultStep, target: &RegionProcess) -> bool {
        if !matches!(step.of, FaultTarget::Node(_)) || step.fault.disk_fault().is_none() {
            return false;
        }
        let nodes = self.api.quick_status().await.map(|status| status.nodes).unwrap_or_default();
        nodes.iter().any(|node| target.role == ProcessRole::Node(node.id) && node.replicas == 0)
    }

    /// Records a fault that begins now; returns its position.
    fn record(&mut self, fault: String, step: &FaultStep, problem: Option<String>) -> usize {
        let (at, role) = (self.began.elapsed().as_secs_f64(), step.of.to_string());
        (self.notice)(RunNotice::Event(format!("{at:5.1} s  {fault} ({role})")));
        let injection = Injection { fault, role, from_seconds: at, to_seconds: at, problem };
        self.injections.push(injection);
        self.injections.len() - 1
    }

    /// The processes that have a role now.
    async fn aim(&mut self, target: FaultTarget) -> anyhow::Result<Vec<RegionProcess>> {
        let deadline = Instant::now() + AIM_WITHIN;
        loop {
            let found = self.find_processes(target).await?;
            if !found.is_empty() {
                return Ok(found);
            }
            if Instant::now() >= deadline {
                let among = if self.is_drill { " among the drill's allowed processes" } else { "" };
                bail!("zone {} has no {target}{among}", self.zone);
            }
            sleep(AIM_INTERVAL).await;
        }
    }

    async fn find_processes(&mut self, target: FaultTarget) -> anyhow::Result<Vec<RegionProcess>> {
        let (mut chunks, mut leader) = (vec![NodesByRole::default()], 0);
        match target {
            FaultTarget::Primary | FaultTarget::Secondary | FaultTarget::OtherSecondary => {
                chunks = self.api.holders(&self.volume).await?;
                if !self.is_drill {
                    chunks.truncate(1);
                }
            }
            FaultTarget::Leader => leader = self.api.status(ANSWER_WITHIN).await?.leader,
            FaultTarget::Client => {
                let (name, zone) = (CLIENT.to_owned(), self.zone.to_owned());
                return Ok(vec![RegionProcess {
                    name,
                    zone,
                    role: ProcessRole::Client,
                    links: Vec::new(),
                }]);
            }
            FaultTarget::SomeNodes(part) => {
                return Ok(some_nodes(self.region, self.zone, part, self.seed));
            }
            FaultTarget::Members
            | FaultTarget::Nodes
            | FaultTarget::Node(_)
            | FaultTarget::Member(_) => {}
        }
        let processes = self.region.processes.iter().filter(|process| process.zone == self.zone);
        let processes: Vec<&RegionProcess> = processes.collect();
        Ok(find_in(chunks, &processes, target, &self.scenario.steps, leader))
    }
}

/// Some of the nodes of a zone. The same seed always draws the same ones.
pub(crate) fn some_nodes(
    region: &RunningRegion,
    zone: &str,
    part: NodeFraction,
    seed: u64,
) -> Vec<RegionProcess> {
    let mut left: Vec<RegionProcess> = region.nodes(zone).cloned().collect();
    let mut rng = SeededRng::stream(seed, "chaos nodes");
    let mut drawn = Vec::new();
    for _ in 0..part.of(left.len()) {
        let place = usize::try_from(rng.below(left.len() as u64)).unwrap_or_default();
        drawn.push(left.remove(place));
    }
    drawn
}

/// The processes that have a role in one of the chunks. A scenario is about the roles of one chunk, so the chunk in
/// which they hold most of its roles comes first.
fn find_in(
    mut chunks: Vec<NodesByRole>,
    processes: &[&RegionProcess],
    target: FaultTarget,
    steps: &[FaultStep],
    leader: u64,
) -> Vec<RegionProcess> {
    let find = |target: FaultTarget, holders: &NodesByRole| -> Vec<RegionProcess> {
        let found = processes.iter().copied();
        found.filter(|one| is_meant(target, &one.role, holders, leader)).cloned().collect()
    };
    let roles = || steps.iter().flat_map(|step| std::iter::once(step.of).chain(step.with));
    let had =
        |holders: &NodesByRole| roles().filter(|role| !find(*role, holders).is_empty()).count();
    chunks.sort_by_key(|holders| Reverse(had(holders)));
    let mut found = chunks.iter().map(|holders| find(target, holders));
    found.find(|found| !found.is_empty()).unwrap_or_default()
}

/// Waits until one of the faults is due to be healed; forever if there is none.
async fn first_due(open: &[ActiveFault]) {
    match open.iter().map(|fault| fault.until).min() {
        Some(until) => sleep_until(until.into()).await,
        None => std::future::pending().await,
    }
}

fn is_meant(target: FaultTarget, role: &ProcessRole, holders: &NodesByRole, leader: u64) -> bool {
    match (target, role) {
        (FaultTarget::Primary, ProcessRole::Node(id)) => *id == holders.primary,
        (FaultTarget::Secondary, ProcessRole::Node(id)) => holders.secondaries.first() == Some(id),
        (FaultTarget::OtherSecondary, ProcessRole::Node(id)) => {
            holders.secondaries.get(1) == Some(id)
        }
        (FaultTarget::Node(number), ProcessRole::Node(id)) => number == *id,
        (FaultTarget::Leader, ProcessRole::Member { id, .. }) => *id == leader,
        (FaultTarget::Member(number), ProcessRole::Member { id, .. }) => number == *id,
        (FaultTarget::Nodes, ProcessRole::Node(_))
        | (FaultTarget::Members, ProcessRole::Member { .. }) => true,
        _ => false,
    }
}

/// Injects a fault, and waits until it has taken effect.
fn inject_and_verify(faults: &Arc<Faults>, injury: ProcessFault) -> anyhow::Result<FaultGuard> {
    let injected = faults.inject(injury)?;
    injected.verify()?;
    Ok(injected)
}

#[cfg(test)]
mod tests;
