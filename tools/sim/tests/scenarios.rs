//! Runs every scenario with one or more seeds: its faults must take effect, and no rule may break.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use crate::size::{is_night, seeds};
use ashlar_sim::{InjectedBug, SimOptions, SimScenario, run, scenarios};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

fn must_be_survived(scenarios: impl Iterator<Item = &'static SimScenario>) {
    let mut failures = Vec::new();
    for scenario in scenarios {
        for seed in 1..=seeds(1, 1) {
            let options = SimOptions::of_scenario(scenario, seed);
            let outcome = run(options);
            if let Some(violation) = outcome.violations.first() {
                let text: String = violation.to_string().chars().take(600).collect();
                failures.push(format!("{} --log\n    {text}", options.replay_command()));
            }
        }
    }
    assert!(failures.is_empty(), "{} failed:\n{}", failures.len(), failures.join("\n"));
}

/// Whether `ARCHITECTURE.md` cites the scenario as evidence. Those run for every change.
fn is_cited(scenario: &SimScenario) -> bool {
    include_str!("../../../ARCHITECTURE.md")
        .contains(&format!("tools/sim/scenarios/{}.toml", scenario.name))
}

/// Runs half (0 or 1) of the scenarios of one zone. They are chosen by name, so that a new one moves no other.
fn half_must_be_survived(half: usize) {
    // On several threads: alone, this test would run long after all others.
    const THREADS: usize = 4;
    let is_chosen = move |one: &&SimScenario| {
        let is_odd = one.name.bytes().map(usize::from).sum::<usize>() % 2 == 1;
        usize::from(is_odd && !is_cited(one)) == half
    };
    std::thread::scope(|threads| {
        for first in 0..THREADS {
            let scenarios = move || of_one_zone().filter(is_chosen).skip(first).step_by(THREADS);
            threads.spawn(move || must_be_survived(scenarios()));
        }
    });
}

#[test]
fn half_the_scenarios_of_a_zone_are_survived_and_their_faults_struck() {
    half_must_be_survived(0);
    must_be_survived(scenarios().unwrap().iter().filter(|one| one.has_zones() && is_cited(one)));
}

#[test]
#[ignore = "slow"]
fn the_other_scenarios_of_a_zone_are_survived_and_their_faults_struck() {
    half_must_be_survived(1);
}

fn of_one_zone() -> impl Iterator<Item = &'static SimScenario> {
    scenarios().unwrap().iter().filter(|scenario| !scenario.has_zones())
}

/// Takes twice as long as all other scenarios of a region together.
const ONLY_AT_NIGHT: &str = "n05-creates-in-a-full-zone";

#[test]
#[ignore = "slow"]
fn every_scenario_of_a_region_is_survived_and_its_faults_struck() {
    let of_regions = scenarios().unwrap().iter().filter(|scenario| scenario.has_zones());
    must_be_survived(of_regions.filter(|scenario| is_night() || scenario.name != ONLY_AT_NIGHT));
}

/// Each tests one read-lease rule. A single seed may miss it, because a stale read needs exact timing.
const OF_LEASES: [&str; 2] = ["n16-granters-restart", "n57-clocks-far-apart"];

#[test]
#[ignore = "slow"]
fn leases_outlive_a_restart_and_a_fast_clock() {
    let scenarios =
        scenarios().unwrap().iter().filter(|scenario| OF_LEASES.contains(&scenario.name));
    // Seed 1 already ran with all scenarios. `cargo xtask mutants` disables both rules and tries twelve seeds.
    let last = if is_night() { 12 } else { 4 };
    let runs: Vec<_> = scenarios
        .flat_map(|scenario| (2..=last).map(|seed| SimOptions::of_scenario(scenario, seed)))
        .collect();
    assert!(runs.len() > OF_LEASES.len());
    for options in runs {
        let replay = options.replay_command();
        assert_eq!(run(options).violations, [], "{replay}");
    }
}

/// How long a run with disabled faults continues after its last step. Steps may be delayed by a few milliseconds.
const GOES_ON: Duration = Duration::from_secs(2);

/// A scenario's expectations are useful only if they fail when its faults do nothing. Only nightly runs try all.
#[test]
#[ignore = "slow"]
fn a_scenario_whose_faults_do_nothing_is_noticed() {
    let mut unnoticed = Vec::new();
    for scenario in of_one_zone().step_by(if is_night() { 1 } else { 4 }) {
        let whole = SimOptions::of_scenario(scenario, 1);
        // Evidence of a fault is missing at any load, so a light load is enough. Nightly runs use the scenario's own
        // load, to check that it expects more than a high request count, which needs no fault.
        let storm = whole.storm.min(scenario.last_step() + GOES_ON);
        let options = if is_night() { whole } else { SimOptions { depth: 1, storm, ..whole } };
        let outcome = run(SimOptions { bug: InjectedBug::IdleFaults, ..options });
        if outcome.violations.is_empty() {
            unnoticed.push(scenario.name);
        }
    }
    assert!(unnoticed.is_empty(), "{unnoticed:?}");
}

#[test]
fn every_file_of_a_scenario_is_embedded() {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let files: BTreeSet<String> = std::fs::read_dir(here.join("scenarios"))
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .map(|name| name.strip_suffix(".toml").unwrap().to_owned())
        .collect();
    let embedded: BTreeSet<String> =
        scenarios().unwrap().iter().map(|scenario| scenario.name.to_owned()).collect();
    assert_eq!(files, embedded);
}
