//! The executor of steps, against a backend that only records its faults.

use super::*;
use crate::region::backends::BackendKind;
use crate::region::backends::fake::FakeBackend;
use crate::region::undo::UndoFile;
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
        overloads: None,
        trace: &RefCell::default(),
    };
    tokio::select! {
        () = storm.run(Duration::ZERO) => {}
        () = enough.notified() => {}
    }
    // Ends the wait for a fault that has no effect.
    storm.faults.heal_all().unwrap();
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

#[tokio::test]
async fn steps_after_a_slow_one_keep_their_intervals() {
    let step = |at, fault| {
        format!("[[step]]\nat = \"{at}ms\"\nfault = \"{fault}\"\nof = \"node:1\"\nfor = \"1ms\"\n")
    };
    let steps = [step(0, "kill"), step(10, "pause"), step(410, "kill")].concat();
    let slow = FakeBackend::new(false).with_pause(Duration::from_millis(200));
    let injections = injections(slow, &steps, usize::MAX).await;
    assert!(injections[2].from_seconds >= 0.6, "{injections:?}");
}

#[tokio::test]
async fn a_paused_process_can_be_killed_but_not_stopped() {
    for (fault, is_possible) in [("kill", true), ("stop", false)] {
        let steps = format!(
            "[[step]]\nfault = \"pause\"\nof = \"node:1\"\nfor = \"2s\"\n\
             [[step]]\nfault = \"{fault}\"\nof = \"node:1\"\nfor = \"1ms\"\n"
        );
        let injections = injections(FakeBackend::new(false), &steps, 1).await;
        assert_eq!(injections[1].problem.is_none(), is_possible, "{injections:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_process_that_is_not_seen_working_as_the_other_release_is_a_problem() {
    let steps = "[[step]]\nfault = \"other-release\"\nof = \"node:1\"\nfor = \"3s\"\n";
    let injections = injections(FakeBackend::new(false), steps, 1).await;
    assert!(injections[0].problem.as_ref().unwrap().contains("has not joined"), "{injections:?}");
}

#[tokio::test]
async fn a_drill_injects_nothing_into_a_zone_that_is_no_longer_healthy() {
    let steps = "whole-within = \"1s\"\n\
                 [[step]]\nat = \"1s\"\nfault = \"kill\"\nof = \"node:1\"\nfor = \"100ms\"\n";
    let struck = injections_of(true, FakeBackend::new(false), steps, usize::MAX).await;
    let struck: Vec<&str> = struck.iter().map(|injection| injection.fault.as_str()).collect();
    assert_eq!(struck, ["the remaining steps"]);
}

#[tokio::test]
async fn a_drill_takes_no_second_copy_before_the_first_one_is_known_to_be_back() {
    let steps = "whole-within = \"1s\"\n\
                 [[step]]\nfault = \"kill\"\nof = \"node:1\"\nfor = \"100ms\"\n\
                 [[step]]\nat = \"300ms\"\nfault = \"pause\"\nof = \"nodes\"\nfor = \"100ms\"\n";
    for (is_drill, second) in [(false, "pause node-1"), (true, "the remaining steps")] {
        let struck = injections_of(is_drill, FakeBackend::new(false), steps, usize::MAX).await;
        let struck: Vec<&str> = struck.iter().map(|injection| injection.fault.as_str()).collect();
        assert_eq!(struck, ["kill node-1", second]);
    }
}

#[tokio::test]
async fn a_drill_strikes_its_first_target_again_only_once_the_second_one_is_back() {
    // The second step begins before the first has ended, so only the repetition has to wait.
    let steps = "whole-within = \"1s\"\n\
                 [[step]]\nfault = \"pause\"\nof = \"node:1\"\nfor = \"100ms\"\n\
                 times = 2\nevery = \"500ms\"\nsame-target = true\n\
                 [[step]]\nat = \"50ms\"\nfault = \"cut\"\nof = \"nodes\"\n\
                 network = \"both\"\nfor = \"300ms\"\n";
    let struck = injections_of(true, FakeBackend::new(false), steps, usize::MAX).await;
    assert_eq!(struck.last().unwrap().fault, "the remaining steps", "{struck:?}");
}

#[tokio::test]
async fn a_step_whose_only_target_is_its_peer_is_a_problem() {
    let steps = "[[step]]\nfault = \"loss\"\npercent = 100\nof = \"nodes\"\nwith = \"node:1\"\n\
                 network = \"both\"\nfor = \"1s\"\n";
    let struck = injections(FakeBackend::new(false), steps, usize::MAX).await;
    assert!(struck[0].problem.as_ref().unwrap().contains("the same process"), "{struck:?}");
}

#[tokio::test]
async fn a_fault_ends_in_time_while_the_next_one_has_no_effect() {
    let steps = "[[step]]\nfault = \"no-memory\"\nof = \"node:1\"\nfor = \"300ms\"\n\
                 [[step]]\nat = \"100ms\"\nfault = \"pause\"\nof = \"node:1\"\nfor = \"1s\"\n";
    let struck = injections(FakeBackend::new(false).immune_to_pauses(), steps, 1).await;
    assert_eq!(struck[1].problem, None, "it was healed only after the other one had timed out");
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
    assert!(is(FaultTarget::Primary, &ProcessRole::Node(3)) && !is(FaultTarget::Primary, &member));
    assert!(
        is(FaultTarget::Secondary, &ProcessRole::Node(1))
            && !is(FaultTarget::Secondary, &ProcessRole::Node(4))
    );
    assert!(is(FaultTarget::OtherSecondary, &ProcessRole::Node(4)));
    assert!(is(FaultTarget::Leader, &member) && !is(FaultTarget::Leader, &ProcessRole::Node(3)));
    assert!(is(FaultTarget::Members, &member) && !is(FaultTarget::Nodes, &member));
}
