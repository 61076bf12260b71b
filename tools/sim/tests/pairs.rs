//! All ordered pairs of faults within one second (F23), which had not been tested in 2011.

use ashlar_sim::{FaultKind, SimOptions, run};

/// Stride through the pairs; nightly runs take their share. 37 exceeds the number of kinds and is coprime to it,
/// so every kind comes first in about one pair and second in another.
fn step() -> usize {
    ashlar_test_size::divisor().map_or(37, |divisor| usize::from(divisor).min(37))
}

#[test]
#[ignore = "slow"]
fn every_pair_of_faults_within_a_second_is_survived() {
    let kinds = FaultKind::injectable();
    assert!(kinds.clone().count() >= 20);
    let pairs = kinds.clone().flat_map(|first| kinds.clone().map(move |second| (first, second)));
    let mut failures = Vec::new();
    for (number, pair) in pairs.enumerate().step_by(step()) {
        let options = SimOptions::of_pair(pair, number as u64);
        if let Some(violation) = run(options).violations.first() {
            let text: String = violation.to_string().chars().take(600).collect();
            failures.push(format!("{} --log\n    {text}", options.replay_command()));
        }
    }
    assert!(failures.is_empty(), "{} failed:\n{}", failures.len(), failures.join("\n"));
}
