//! Seeds with more losses than Ashlar promises to survive (`tools/sim/src/faults/beyond.rs`). No client reads wrong bytes,
//! and requests that cannot be served are refused with the cause. Also tests that the checker detects violations.

use crate::regressions::Findings;
use crate::size::seeds;
use ashlar_sim::{FaultKind, InjectedBug, Kinds, SimOptions, Tally, run};
use std::time::Duration;

fn options(seed: u64) -> SimOptions {
    SimOptions { beyond: true, ..SimOptions::of_many(seed) }
}

/// This many seeds cover every case.
const FIRST: u64 = 24;
/// What the seeds must exhibit to be meaningful.
const SHOWN: [&str; 4] =
    ["chunks stuck and named", "chunks served", "all members lost", "salvages"];

#[test]
#[ignore = "slow"]
fn what_is_lost_for_ever_is_refused_with_its_cause_and_nothing_wrong_is_shown() {
    let mut failures = Vec::new();
    let mut tally = Tally::default();
    let shows_all = |tally: &Tally| SHOWN.iter().all(|what| tally.of(what) > 0);
    // The first five cover every kind of loss except block loss.
    let enough = seeds(6, FIRST);
    for seed in 0..enough.max(FIRST) {
        if seed >= enough && shows_all(&tally) {
            break;
        }
        let outcome = run(options(seed));
        if let Some(violation) = outcome.violations.first() {
            let text: String = violation.to_string().chars().take(600).collect();
            failures.push(format!("{} --log\n    {text}", options(seed).replay_command()));
        }
        tally.add(&outcome.tally);
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(shows_all(&tally), "{SHOWN:?}: {tally:?}");
}

/// Seeds that once failed, with the bug that each found.
const SEEDS: &[(u64, &str)] = &[
    (19, "service demanded of a chunk with fewer replicas than writes need"),
    (42, "service demanded of a chunk whose lost replica cannot be removed"),
    (41, "a salvage taken for a replica that is given up early"),
    (54, "an answer to another call taken for the status"),
    (61, "a chunk that had one replica, and no node for another, did not say whom it waits for"),
    (80, "a client without a map, as it started while no member answered"),
    (81, "a client without a map, as it started while no member answered"),
    (113, "service demanded of a primary that had not been told of its election"),
    (118, "a client without a map, as it started while no member answered"),
    (427, "a request taken for one to the same chunk of another volume"),
    (674, "blocks rotten in all replicas, of which one was on a disk that had just been exchanged"),
    (708, "a minute of a clock that runs apart taken for one of true time"),
    (
        2436,
        "content looked for at a primary of before, which the last member took for the present one",
    ),
    (
        1993,
        "a salvage that took the volume from a client that stood still and knew of no attachment yet",
    ),
    (3296, "a salvage that took the volume from a client that had come while it was asked for"),
    (
        5930,
        "a block that was rotten in all replicas but one, which was lost before it was repaired",
    ),
    (
        9603,
        "service demanded of a chunk whose primary had proposed a replica, which was lost, as was who decides",
    ),
    (
        11_007,
        "service demanded of a chunk whose primary had still to hear of its next configuration",
    ),
];

/// Likewise for smaller runs: seed, maximum requests in flight, milliseconds with faults.
const SMALLER: &[(u64, usize, u64, &str)] =
    &[(28_944, 1, 5_000, "a restarted client that got its map from a member that lagged behind")];

#[test]
#[ignore = "slow"]
fn no_seed_that_failed_once_fails_again() {
    let whole = SEEDS.iter().map(|(seed, found)| (options(*seed), found));
    let smaller = SMALLER.iter().map(|(seed, depth, storm, found)| {
        let (depth, storm) = (*depth, Duration::from_millis(*storm));
        (SimOptions { depth, storm, ..options(*seed) }, found)
    });
    let mut findings = Findings::default();
    for (options, found) in whole.chain(smaller) {
        if !findings.want(found) {
            continue;
        }
        // The kinds of faults that existed when these seeds were found.
        let options = SimOptions { kinds: Kinds::COMMON, ..options };
        let outcome = run(options);
        let shown: Vec<String> = outcome.violations.iter().map(ToString::to_string).collect();
        let command = options.replay_command();
        assert!(shown.is_empty(), "{found}: {command} --log\n{shown:#?}");
    }
}

/// With a bug injected, one of these seeds must violate the checker's `rule`.
fn must_break(rule: &str, bug: InjectedBug, mut tried: impl Iterator<Item = u64>) {
    let kinds = Kinds::NONE.with(FaultKind::CrashNode);
    let found = tried.any(|seed| {
        let outcome = run(SimOptions { bug, kinds, ..options(seed) });
        outcome.violations.iter().any(|violation| violation.rule == rule)
    });
    assert!(found, "{bug:?} was not noticed by «{rule}»");
}

#[test]
fn a_status_that_does_not_name_what_is_stuck_is_caught() {
    must_break("not refused", InjectedBug::HideStuck, 1..40);
}

#[test]
fn a_store_that_shows_what_has_rotten_is_caught() {
    // The seeds among the first forty in which blocks rot in all replicas.
    must_break("unknown content", InjectedBug::NoChecksums, [18, 30, 28, 37, 39].into_iter());
}
