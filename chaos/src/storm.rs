//! Executes the steps of a scenario: resolves the targets, injects the faults, and heals them on time.
//!
//! Every fault records an [`Injection`], with a problem if it had no effect or its target was not in use. A run whose
//! faults miss proves nothing, and fails.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use ashlar_env::rng::{Rng, SeededRng};
use tokio::time::{sleep, sleep_until};

use crate::api::{NodesByRole, ZoneApi};
use crate::backends::{ProcessRole, RegionProcess, RunningRegion};
use crate::faults::{Fault, FaultGuard, Faults, ProcessFault, blocking};
use crate::record::SharedRecord;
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
        found: &[AffectedTarget],
        open: &mut Vec<ActiveFault>,
    ) -> anyhow::Result<()> {
        let steps = &self.scenario.steps;
        let is_over = |found: &AffectedTarget| {
            let lasts = steps.get(found.step).map_or(Duration::ZERO, |step| step.lasts);
            found.at.saturating_add(lasts) < at
        };
        if !self.is_drill || found.is_empty() || !found.iter().all(is_over) {
            return Ok(());
        }
        self.heal(open, None).await;
        self.wait_whole().await
    }

    async fn round(&mut self) -> anyhow::Result<()> {
        let (scenario, mut began) = (self.scenario, Instant::now());
        let mut open: Vec<ActiveFault> = Vec::new();
        let mut found: Vec<AffectedTarget> = Vec::new();
        for (at, number, step) in scenario.schedule() {
            self.heal(&mut open, Some(began + at)).await;
            sleep_until((began + at).into()).await;
            // An earlier injection of this step may have taken effect late. It still lasts its full time, and ends
            // before the next one.
            let earlier = open.iter().filter(|fault| fault.step == number);
            if let Some(last) = earlier.map(|fault| fault.until).max() {
                self.heal(&mut open, Some(last)).await;
            }
            let targets = match found.iter().find(|found| found.is_for(at, number, step)) {
                Some(found) => found.targets.clone(),
                None => {
                    let asked = Instant::now();
                    self.recover(at, &found, &mut open).await?;
                    // Shift the later steps to keep their intervals.
                    began += asked.elapsed();
                    self.find(step.of, &mut open).await?
                }
            };
            found.push(AffectedTarget { at, step: number, of: step.of, targets: targets.clone() });
            let peer = match step.with {
                Some(with) => self.find(with, &mut open).await?.pop(),
                None => None,
            };
            for target in targets.iter().filter(|target| Some(*target) != peer.as_ref()) {
                let mut hit = self.hit(number, step, target, peer.as_ref()).await;
                if step.one_by_one {
                    self.heal(&mut hit, None).await;
                    self.next_when_whole(&mut open).await?;
                }
                open.append(&mut hit);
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
        let hides = |fault| !matches!(fault, Fault::Drift(_) | Fault::OtherRelease);
        let mut needed = self.region.processes.iter().filter(needed);
        !needed.any(|one| self.faults.has(&one.name, hides))
    }

    /// Injects the fault of a step, which has this position in the file, into a process.
    async fn hit(
        &mut self,
        number: usize,
        step: &FaultStep,
        target: &RegionProcess,
        peer: Option<&RegionProcess>,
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
            let outcome = blocking(move || inject_and_verify(&faults, injury)).await;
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
                    (!in_use).then(|| "the volume was not in use".to_owned())
                }
                Err(error) => Some(format!("{error:#}")),
            };
            if let Some(injection) = self.injections.get_mut(injection) {
                injection.problem = problem;
            }
        }
        open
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
mod tests {
    use super::*;
    use crate::backends::BackendKind;
    use crate::backends::fake::FakeBackend;
    use crate::undo::UndoFile;
    use std::cell::Cell;
    use std::collections::BTreeMap;
    use std::net::TcpListener;
    use tokio::sync::Notify;

    /// Executes steps against a node 1 and a control plane that never answers, until this many faults were healed in
    /// time; returns the injections.
    async fn injections(fake: FakeBackend, steps: &str, healed_max: usize) -> Vec<Injection> {
        injections_of(false, fake, steps, healed_max).await
    }

    async fn injections_of(
        is_drill: bool,
        fake: FakeBackend,
        steps: &str,
        healed_max: usize,
    ) -> Vec<Injection> {
        let folder = tempfile::tempdir().unwrap();
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", silent.local_addr().unwrap());
        let (load, backend) = (fake.load.clone(), Arc::new(fake));
        let node = RegionProcess {
            name: "node-1".to_owned(),
            zone: "a".to_owned(),
            role: ProcessRole::Node(1),
            links: Vec::new(),
        };
        let region = RunningRegion {
            kind: BackendKind::Processes,
            processes: vec![node],
            backend: backend.clone(),
            undo: folder.path().join("undo"),
        };
        let (undo, _) = UndoFile::open(&region.undo).unwrap().unwrap();
        let text = format!("about = \"x\"\nstall-max = \"1s\"\n{steps}");
        let scenario = Scenario::parse("x", &text).unwrap();
        let (healed, enough) = (Cell::new(0_usize), Notify::new());
        let count = |notice: RunNotice| {
            let is_healed = matches!(notice, RunNotice::Event(what) if what.contains("healed:"));
            healed.set(healed.get() + usize::from(is_healed));
            if healed.get() == healed_max {
                enough.notify_one();
            }
        };
        let mut storm = FaultSchedule {
            region: &region,
            is_drill,
            scenario: &scenario,
            faults: Faults::new(backend, undo, BTreeMap::new()),
            load,
            api: ZoneApi::new("a", vec![endpoint]).unwrap(),
            zone: "a",
            seed: 0,
            volume: String::new(),
            began: Instant::now(),
            notice: &count,
            injections: Vec::new(),
        };
        tokio::select! {
            () = storm.run(Duration::ZERO) => {}
            () = enough.notified() => {}
        }
        std::mem::take(&mut storm.injections)
    }

    #[tokio::test]
    async fn a_fault_ends_in_time_while_the_next_target_is_looked_up() {
        let steps = "[[step]]\nfault = \"kill\"\nof = \"node:1\"\nfor = \"300ms\"\n\
                     [[step]]\nat = \"100ms\"\nfault = \"kill\"\nof = \"leader\"\nfor = \"1s\"\n";
        let injections = injections(FakeBackend::new(false), steps, 1).await;
        let lasted = injections[0].to_seconds - injections[0].from_seconds;
        assert!(lasted >= 0.3, "it was not healed: {injections:?}");
        assert_eq!(injections[0].problem, None, "the load had only paused");
    }

    #[tokio::test]
    async fn a_strike_that_takes_effect_late_ends_before_the_next_one() {
        let steps = "[[step]]\nfault = \"pause\"\nof = \"node:1\"\nfor = \"200ms\"\n\
                     times = 2\nevery = \"250ms\"\n";
        let slow = FakeBackend::new(false).with_pause(Duration::from_millis(200));
        let load = slow.load.clone();
        let injections = injections(slow, steps, 2).await;
        assert_eq!(injections.len(), 2);
        assert_eq!(load.lock().healed, 2, "the idle client reads after each fault");
        let not_hit = |injection: &Injection| injection.to_seconds - injection.from_seconds < 0.2;
        assert!(!injections.iter().any(not_hit), "{injections:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_process_that_is_not_seen_working_as_the_other_release_is_a_problem() {
        let steps = "[[step]]\nfault = \"other-release\"\nof = \"node:1\"\nfor = \"3s\"\n";
        let injections = injections(FakeBackend::new(false), steps, 1).await;
        assert!(
            injections[0].problem.as_ref().unwrap().contains("has not joined"),
            "{injections:?}"
        );
    }

    #[tokio::test]
    async fn a_drill_takes_no_second_copy_before_the_first_one_is_known_to_be_back() {
        let steps = "whole-within = \"1s\"\n\
                     [[step]]\nfault = \"kill\"\nof = \"node:1\"\nfor = \"100ms\"\n\
                     [[step]]\nat = \"300ms\"\nfault = \"pause\"\nof = \"nodes\"\nfor = \"100ms\"\n";
        for (is_drill, second) in [(false, "pause node-1"), (true, "the remaining steps")] {
            let struck = injections_of(is_drill, FakeBackend::new(false), steps, usize::MAX).await;
            let struck: Vec<&str> =
                struck.iter().map(|injection| injection.fault.as_str()).collect();
            assert_eq!(struck, ["kill node-1", second]);
        }
    }

    #[test]
    fn steps_of_the_same_time_strike_the_same_process() {
        let is_shared = |name: &str| {
            let scenario = Scenario::named(name).unwrap();
            let schedule = scenario.schedule();
            let [(at, number, first), (then, next, second)] = [schedule[0], schedule[1]];
            let found = AffectedTarget { at, step: number, of: first.of, targets: Vec::new() };
            found.is_for(then, next, second)
        };
        assert!(is_shared("secondary-vanishes") && is_shared("mirror-over-a-slow-network"));
        assert!(is_shared("flapping-link"), "`same-target`");
        assert!(!is_shared("cut-two-nodes") && !is_shared("kill-primaries-in-a-row"));
    }

    #[test]
    fn a_process_that_may_not_be_struck_is_never_found() {
        let node = |id: u32| RegionProcess {
            name: format!("node-{id}"),
            zone: "a".to_owned(),
            role: ProcessRole::Node(id),
            links: Vec::new(),
        };
        let holders = |primary, secondaries: [u32; 2]| {
            let secondaries = secondaries.to_vec();
            NodesByRole { primary, secondaries, copies_min: 2 }
        };
        let chunks = [holders(3, [1, 4]), holders(1, [3, 4]), holders(1, [2, 4])];
        let [one, two] = [node(1), node(2)];
        let steps = Scenario::named("kill-and-cut").unwrap().steps;
        let find = |may_strike: &[&RegionProcess], target| -> Vec<String> {
            let found = find_in(chunks.to_vec(), may_strike, target, &steps, 0);
            found.into_iter().map(|process| process.name).collect()
        };
        assert_eq!(find(&[&one, &two], FaultTarget::Primary), ["node-1"]);
        assert_eq!(find(&[&one, &two], FaultTarget::Secondary), ["node-2"], "of the same chunk");
        assert_eq!(find(&[&one], FaultTarget::Secondary), ["node-1"], "of another one");
        assert_eq!(find(&[&two], FaultTarget::Primary), Vec::<String>::new());
        assert_eq!(find(&[&two], FaultTarget::Nodes), ["node-2"]);
    }

    #[test]
    fn some_nodes_are_the_same_ones_in_all_steps_of_a_run() {
        let node = |id: u32| RegionProcess {
            name: format!("node-{id}"),
            zone: if id > 9 { "b" } else { "a" }.to_owned(),
            role: ProcessRole::Node(id),
            links: Vec::new(),
        };
        let region = RunningRegion {
            kind: BackendKind::Processes,
            processes: (1..=12).map(node).collect(),
            backend: Arc::new(FakeBackend::new(false)),
            undo: std::path::PathBuf::new(),
        };
        let draw = |part, seed| -> Vec<String> {
            let drawn = some_nodes(&region, "a", part, seed).into_iter();
            drawn.map(|process| process.name).collect()
        };
        let third = draw(NodeFraction::OneIn(3), 7);
        assert_eq!(third.len(), 3);
        assert_eq!(draw(NodeFraction::OneIn(3), 7), third);
        assert!((0..50).any(|seed| draw(NodeFraction::OneIn(3), seed) != third));
        let mut all = draw(NodeFraction::Count(20), 7);
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), 9, "each once, and none of another zone");
    }

    #[test]
    fn roles_are_those_of_the_moment() {
        let holders = NodesByRole { primary: 3, secondaries: vec![1, 4], copies_min: 2 };
        let member = ProcessRole::Member { id: 3, endpoint: String::new() };
        let is = |target, role: &ProcessRole| is_meant(target, role, &holders, 3);
        assert!(
            is(FaultTarget::Primary, &ProcessRole::Node(3)) && !is(FaultTarget::Primary, &member)
        );
        assert!(
            is(FaultTarget::Secondary, &ProcessRole::Node(1))
                && !is(FaultTarget::Secondary, &ProcessRole::Node(4))
        );
        assert!(is(FaultTarget::OtherSecondary, &ProcessRole::Node(4)));
        assert!(
            is(FaultTarget::Leader, &member) && !is(FaultTarget::Leader, &ProcessRole::Node(3))
        );
        assert!(is(FaultTarget::Members, &member) && !is(FaultTarget::Nodes, &member));
    }
}
