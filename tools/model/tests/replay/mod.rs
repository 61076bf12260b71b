//! Replays each of the model's counterexamples on the cores of real nodes, with the control plane's real rules for a
//! chunk. That shows whether the model tells the truth, and what the history tables change.
//!
//! `cargo test -p ashlar-model replay:: -- --nocapture` prints the outcome of each.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

mod cluster;
mod host;
mod names;
mod steps;

use crate::restores::{PRODUCT, RULES_ALONE};
use ashlar_model::restore::{Finding, Findings, Harm, SMALL_SCENES, Signal};
use ashlar_types::level::FeatureLevel;
use std::collections::BTreeSet;
use steps::{Outcome, Replay};

const WITHOUT_TABLES: FeatureLevel = FeatureLevel(4);
const WITH_TABLES: FeatureLevel = FeatureLevel(5);

/// The losses of the model that do not occur on real cores without tables: the chunk stops, or keeps the write.
const TOO_PESSIMISTIC: [(&str, Harm); 5] = [
    ("deposed primary", Harm::NoResumePoint),
    ("deposed primary", Harm::ResumePointTooHigh),
    ("deposed primary", Harm::ForkDiscarded),
    ("pair and handover", Harm::SuspectRefilled),
    ("pair, write before restart", Harm::InSyncOverwritten),
];

/// Each loss in these results of the small scenes, with its scene and its outcome on real cores.
fn replayed(results: &[Findings], level: FeatureLevel) -> Vec<(&'static str, &Finding, Outcome)> {
    let mut all = vec![];
    for (scene, findings) in SMALL_SCENES.iter().zip(results) {
        for finding in findings.list.iter().filter(|finding| finding.harm.is_loss()) {
            let mut replay = Replay::of(scene, level);
            let taken = replay.follow(&finding.trace);
            let outcome = replay.finish();
            println!("{outcome:?} after {taken} steps in {}: {finding}", scene.name);
            all.push((scene.name, finding, outcome));
        }
    }
    all
}

#[test]
fn without_tables_the_counterexamples_lose_writes_on_real_cores() {
    let all = replayed(&RULES_ALONE, WITHOUT_TABLES).into_iter();
    let harmless = all.filter(|(_, _, outcome)| *outcome <= Outcome::Stopped);
    let harmless: BTreeSet<_> = harmless.map(|(scene, finding, _)| (scene, finding.harm)).collect();
    assert_eq!(harmless, TOO_PESSIMISTIC.into());
}

#[test]
fn with_tables_those_histories_lose_no_more_than_the_model_says() {
    for (scene, finding, outcome) in replayed(&RULES_ALONE, WITH_TABLES) {
        let left = PRODUCT.iter().filter(|findings| findings.scene == scene);
        let losses = left.flat_map(|findings| &findings.list).filter(|known| known.harm.is_loss());
        let within = losses.filter(|known| known.faults.is_within(finding.faults));
        let same_kind = |known: &&Finding| {
            (known.harm == Harm::EveryCopyGone) == (finding.harm == Harm::EveryCopyGone)
        };
        let worst = match within.filter(same_kind).map(|known| known.signal).min() {
            None if SAME_TERM_TWICE == scene => Outcome::Warned,
            None => Outcome::Stopped,
            Some(signal) => outcome_with(signal),
        };
        assert!(outcome <= worst, "{outcome:?} in {scene}: {finding}");
    }
}

/// If both sides have taken writes, the model stops the chunk. A real primary gives way to the other side, with a
/// warning.
const SAME_TERM_TWICE: &str = "pair, same term";

#[test]
fn with_tables_each_remaining_counterexample_ends_as_in_the_model() {
    for (scene, finding, outcome) in replayed(&PRODUCT, WITH_TABLES) {
        assert_eq!(outcome, outcome_with(finding.signal), "{scene}: {finding}");
    }
}

fn outcome_with(signal: Signal) -> Outcome {
    if signal >= Signal::Warned { Outcome::Warned } else { Outcome::Silent }
}
