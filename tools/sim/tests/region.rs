//! Three zones on one clock: a fault in one must not affect the others (I8), and the checker detects it if it does.
//! Region scenarios run in `scenarios.rs`.

use crate::size::{is_night, seeds};
use ashlar_sim::{
    InjectedBug, Kinds, SimOptions, SimOutcome, SimScenario, Topology, run, run_logged, scenario,
};
use std::cell::RefCell;
use std::rc::Rc;

/// Prefix of each zone's lines in the region's log.
const ZONES: [&str; 3] = ["a: ", "b: ", "c: "];

/// The whole log of each zone, and how the run ended.
fn logs_of(options: SimOptions) -> ([Vec<String>; 3], SimOutcome) {
    let logs = Rc::<RefCell<[Vec<String>; 3]>>::default();
    let sink = Rc::clone(&logs);
    let outcome = run_logged(options, move |_, line| {
        for (log, zone) in sink.borrow_mut().iter_mut().zip(ZONES) {
            if line.starts_with(zone) {
                log.push(line.to_owned());
            }
        }
    });
    assert!(outcome.violations.is_empty(), "{:?}", outcome.violations);
    (logs.take(), outcome)
}

/// Seeds in which the faulty zone makes no calls to the others.
fn seeds_of_silence() -> Vec<u64> {
    let silent =
        |seed: &u64| !SimOptions::of_scene(Topology::Region, *seed).zone_with_faults_asks();
    (0..40).filter(silent).collect()
}

#[test]
#[ignore = "slow"]
fn seeds_of_a_region_break_no_rule() {
    let mut failures = Vec::new();
    // In the first two seeds the faulty zone calls the others; the next test covers one in which it does not.
    for seed in 0..seeds(2, 6) {
        let options = SimOptions::of_scene(Topology::Region, seed);
        let outcome = run(options);
        if let Some(violation) = outcome.violations.first() {
            let text: String = violation.to_string().chars().take(600).collect();
            failures.push(format!("{} --log\n    {text}", options.replay_command()));
        }
        assert!(outcome.tally.of("calls answered") > 100, "{:?}", outcome.tally);
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn a_zone_is_the_same_event_by_event_whether_another_has_faults_or_not() {
    let seed = *seeds_of_silence().first().unwrap();
    let options = SimOptions { digest: true, ..SimOptions::of_scene(Topology::Region, seed) };
    let ([a, b, c], outcome) = logs_of(options);
    let ([calm_a, calm_b, calm_c], _) = logs_of(SimOptions { kinds: Kinds::NONE, ..options });
    for (zone, with, without) in [("a", a, calm_a), ("c", c, calm_c)] {
        let differs = with.iter().zip(&without).find(|(a, b)| a != b);
        assert_eq!(differs, None, "seed {seed}, zone {zone}");
        assert_eq!(with.len(), without.len());
        assert!(with.len() > 10_000, "{}", with.len());
    }
    assert!(b != calm_b, "seed {seed}: nothing struck zone b");
    if is_night() {
        assert_eq!(run(options), outcome, "the same seed gives the same region");
    }
}

/// With a bug injected into the gateways, one of the first seeds must violate the checker's rule.
fn must_break(scenario: &'static SimScenario, bug: InjectedBug, seeds: &[u64]) {
    let found = seeds.iter().any(|seed| {
        let outcome = run(SimOptions { bug, ..SimOptions::of_scenario(scenario, *seed) });
        outcome.violations.iter().any(|violation| violation.rule == "fault in another zone")
    });
    assert!(found, "{bug:?} was not noticed");
}

#[test]
fn a_bulkhead_for_all_zones_is_caught() {
    must_break(scenario("region-members-hang").unwrap(), InjectedBug::OneBulkhead, &[1, 2, 3]);
}

#[test]
fn what_another_zone_fails_at_and_this_one_remembers_is_caught() {
    let seeds = seeds_of_silence();
    must_break(scenario("region-members-hang").unwrap(), InjectedBug::SharedState, &seeds[..3]);
}

#[allow(clippy::unwrap_used, reason = "tests panic on failure")]
fn cells(seed: u64, bug: InjectedBug) -> SimOutcome {
    let kinds = "crash-member,cut-members,pause-member".parse().unwrap();
    ashlar_sim::run_cells(SimOptions { kinds, bug, ..SimOptions::of_scene(Topology::Region, seed) })
}

#[test]
fn a_project_has_one_cell_whatever_is_late_or_lost() {
    let mut tally = ashlar_sim::Tally::default();
    for seed in 0..seeds(4, 200) {
        let outcome = cells(seed, InjectedBug::None);
        assert_eq!(outcome.violations.first(), None, "seed {seed}");
        tally.add(&outcome.tally);
    }
    for what in ["projects placed", "old directories", "volumes of projects"] {
        assert!(tally.of(what) > 20, "{tally:?}");
    }
}

#[test]
fn a_cell_that_takes_a_project_early_is_caught() {
    let outcome = cells(0, InjectedBug::TakeProjectsEarly);
    assert_eq!(outcome.violations.first().map(|it| it.rule), Some("a project in two cells"));
}
