//! The failures of April 2011, fact by fact: in a small zone with all protections and with none, and in the scenarios
//! that cover a single fact. Each test prints its figure.
//!
//! | fact | what happened |
//! |---|---|
//! | F01, F02 | traffic is shifted onto the small network; nodes are isolated, but have not crashed |
//! | F03, F04, F05 | all nodes search at once, without backoff, until no space is left; volumes are stuck |
//! | F06, F07 | nodes crash when they close many requests, which makes others crash |
//! | F12, F18 | the control plane is cut off, and later gets a backlog of changes |
//! | F13, F16 | searches have to be stopped, and later allowed for new nodes only |
//! | F15 | space is short, because failed nodes cannot be reused yet |
//! | F17 | volumes have their replicas, and wait for an election |
#![allow(
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "tests panic on failure and print diagnostics"
)]

use ashlar_sim::{April, AprilReport, Protections, SimOptions, replay_april, run, scenarios};
use std::sync::LazyLock;
use std::time::Duration;

const NODES: u32 = 8;
const CUT_SECONDS: u64 = 60;

static ON: LazyLock<AprilReport> = LazyLock::new(|| replay(Protections::ALL));
static OFF: LazyLock<AprilReport> = LazyLock::new(|| replay(Protections::NONE));

fn replay(protections: Protections) -> AprilReport {
    let (cut, watched) = (Duration::from_secs(CUT_SECONDS), Duration::from_secs(60));
    let report = replay_april(
        1,
        April { nodes: NODES, volumes: 40, cut, watched, protections, ..April::USUAL },
        &|_| {},
    );
    assert!(report.broken.is_empty(), "{protections:?}: {:?}", report.broken);
    report
}

/// Runs a scenario with a different seed than `scenarios.rs` uses. The scenario's file states the expectations.
fn survives(name: &str, figure: &str) {
    let scenario = scenarios().unwrap().iter().find(|scenario| scenario.name == name).unwrap();
    let options = SimOptions::of_scenario(scenario, 2);
    let outcome = run(options);
    assert_eq!(outcome.violations, [], "{}", options.replay_command());
    println!("{name}: {figure}: {}", outcome.tally.of(figure));
}

#[test]
#[ignore = "slow"]
fn f01_traffic_that_is_shifted_onto_the_small_network_goes_on() {
    survives("n02-primary-traffic-over-a-slow-replication-net", "longest without writes, ms");
}

#[test]
#[ignore = "slow"]
fn f02_nodes_that_are_isolated_are_struck_and_no_other_zone_notices() {
    let (cut, soon) = (ON.at(ON.cut_at), ON.at(ON.cut_at + 5));
    assert!(cut.stuck >= 10 && soon.degraded >= 10, "nothing was struck: {cut:?}, {soon:?}");
    assert_eq!(ON.other_zones.failed + OFF.other_zones.failed, 0);
    println!("{} volumes stuck at the cut, {} 5 s later", cut.stuck, soon.stuck);
}

#[test]
#[ignore = "slow"]
fn f03_what_space_is_left_is_kept_for_replicas_and_healing_starts_no_search() {
    let (cut, healed, later) = (ON.at(ON.cut_at), ON.at(ON.healed_at - 1), ON.at(u64::MAX));
    assert_eq!(healed.volumes, cut.volumes, "volumes that were created meanwhile");
    assert!(healed.creates_waiting > 0, "no creation was requested");
    let searches = later.searches - healed.searches;
    assert!(searches <= healed.degraded, "{searches} searches for {healed:?}");
    let without = OFF.at(u64::MAX).searches - OFF.at(OFF.healed_at).searches;
    assert!(without > 100 * searches.max(1), "without protections the storm ends: {without}");
    println!("{searches} searches after healing, for {} degraded volumes", healed.degraded);
}

#[test]
#[ignore = "slow"]
fn f04_nothing_is_stuck_a_minute_after_healing() {
    let later = ON.at(ON.healed_at + 60);
    assert_eq!((later.stuck, later.nodes_down), (0, 0), "{later:?}");
    assert_eq!(ON.missed(), [""; 0]);
    let (short, long) = (ON.stuck_seconds(), OFF.stuck_seconds());
    assert!(long > short, "stuck for {long} s without protections, for {short} s with them");
    println!("volumes were stuck for {short} s in all, without protections for {long} s");
}

#[test]
#[ignore = "slow"]
fn f05_searches_back_off() {
    let searches = |report: &AprilReport| report.at(report.healed_at).searches;
    let (few, many) = (searches(&ON), searches(&OFF));
    assert!(few <= u64::from(NODES) * CUT_SECONDS, "more than one a second of each node: {few}");
    assert!(many > 10 * few.max(1), "{many} searches without protections, {few} with them");
    println!("{few} searches, {many} without protections");
}

#[test]
#[ignore = "slow"]
fn f06_nodes_close_all_their_requests_at_once_and_none_crashes() {
    assert!(ON.timeline.iter().all(|seen| seen.nodes_down == 0));
    println!("{} crashes in {} s", ON.crashes, ON.timeline.len());
}

#[test]
#[ignore = "slow"]
fn f07_nodes_that_crash_in_the_outage_make_no_others_crash() {
    survives("n07-more-nodes-die", "elections");
}

#[test]
#[ignore = "slow"]
fn f12_f18_a_cut_of_control_traffic_its_backlog_and_new_nodes_leave_nothing_stuck() {
    let cut = Duration::from_secs(CUT_SECONDS);
    let april = April { nodes: 10, volumes: 40, cut, operators: true, ..April::USUAL };
    let report = replay_april(1, april, &|_| {});
    assert_eq!([report.broken.clone(), report.missed()].concat(), [""; 0]);
    let at = |step: &str| {
        report.at(report.moments().into_iter().find(|(_, name)| *name == step).unwrap().0)
    };
    let (joined, last) = (at("new nodes"), report.at(u64::MAX));
    assert_eq!((last.degraded, last.nodes_down), (0, 0), "{last:?}");
    assert!(last.copied_bytes > joined.copied_bytes, "the new nodes got nothing: {last:?}");
    println!("{} volumes degraded when control traffic was cut", at("control cut").degraded);
}

#[test]
#[ignore = "slow"]
fn f13_searches_can_be_stopped_while_writes_and_elections_go_on() {
    survives("searches-stopped", "longest without writes, ms");
}

#[test]
#[ignore = "slow"]
fn f15_a_zone_that_runs_out_of_space_serves_reads_and_is_whole_once_there_is_some() {
    survives("n04-full-in-the-storm", "reads judged while space is short");
}

#[test]
#[ignore = "slow"]
fn f16_new_nodes_take_replicas_while_the_old_ones_are_closed() {
    survives("only-new-nodes-take-replicas", "replicas placed under a limit");
}

#[test]
#[ignore = "slow"]
fn f17_elections_wait_for_no_other_work() {
    survives("n08-elections-by-the-dozen", "longest without writes, ms");
}
