//! Restored nodes, in the large scenes: the results of `restores.rs` also hold where no script guides the search.
//!
//! The nightly run selects these tests with the other scenes, by the name of this module.

use crate::restores::{
    CLASSES, avoidable_losses, classes, compared_histories, explore, regressions,
};
use ashlar_model::restore::{
    Finding, Findings, LARGE_POWER_CUT, LARGE_SCENES, Rule, Switches, check_power_cuts,
};
use std::sync::LazyLock;

/// The results with all rules on.
static PRODUCT: LazyLock<Vec<Findings>> =
    LazyLock::new(|| explore(LARGE_SCENES, Switches::RULES_ALONE));

/// A search cannot be divided, so a shorter nightly run skips it.
fn is_skipped() -> bool {
    let is_skipped = !ashlar_test_size::is_full_size();
    if is_skipped {
        ashlar_test_size::skip_until_night();
    }
    is_skipped
}

#[test]
#[ignore = "nightly"]
fn large_scenes_have_no_further_class() {
    if is_skipped() {
        return;
    }
    PRODUCT.iter().for_each(|findings| println!("{findings}"));
    for (harm, _) in classes(&PRODUCT) {
        assert!(CLASSES.iter().any(|(known, _)| *known == harm), "{harm:?}");
    }
}

#[test]
#[ignore = "nightly"]
fn the_check_of_an_announced_commit_removes_no_counterexample() {
    if is_skipped() {
        return;
    }
    let without = explore(LARGE_SCENES, Switches::RULES_ALONE.without(&[Rule::MissingCommit]));
    let worse = regressions(&without, &PRODUCT);
    assert!(worse.is_empty(), "{worse:?}");
}

#[test]
#[ignore = "nightly"]
fn comparing_histories_is_worse_than_six_rules_only_for_unrecorded_writes() {
    if is_skipped() {
        return;
    }
    let results = explore(LARGE_SCENES, compared_histories());
    results.iter().for_each(|findings| println!("{findings}"));
    assert_eq!(avoidable_losses(&results), [""; 0]);
    // The replaced rules catch some unrecorded writes by other evidence, which a comparison of committed writes lacks.
    let worse = regressions(&results, &PRODUCT);
    let is_explained =
        |finding: &&Finding| finding.faults.unrecorded_writes > 0 && finding.faults.restores == 2;
    assert!(worse.len() == 2 && worse.iter().all(is_explained), "{worse:?}");
}

#[test]
#[ignore = "nightly"]
fn a_power_cut_needs_no_operator_with_all_rules_or_with_compared_histories() {
    if is_skipped() {
        return;
    }
    for switches in [Switches::RULES_ALONE, compared_histories()] {
        let report = check_power_cuts(&LARGE_POWER_CUT, switches);
        println!("{report:?}");
        assert_eq!((report.stuck_with_all_nodes, report.stuck_with_some_nodes), (None, None));
    }
}
