//! Restored nodes, in the large scenes: the results of `restores.rs` also hold where no script guides the search.
//!
//! The nightly run selects these tests with the other scenes, by the name of this module.

use crate::restores::{explore, listed_risks, regressions, risk_of};
use ashlar_model::restore::{Findings, LARGE_POWER_CUT, LARGE_SCENES, Switches, check_power_cuts};
use std::sync::LazyLock;

/// The results from feature level 5.
static PRODUCT: LazyLock<Vec<Findings>> =
    LazyLock::new(|| explore(LARGE_SCENES, Switches::PRODUCT));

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
fn large_scenes_have_no_risk_that_the_manual_lacks() {
    if is_skipped() {
        return;
    }
    PRODUCT.iter().for_each(|findings| println!("{findings}"));
    for finding in PRODUCT.iter().flat_map(|findings| &findings.list) {
        assert!(risk_of(finding).is_some_and(|risk| listed_risks().contains(risk)), "{finding}");
    }
}

#[test]
#[ignore = "nightly"]
fn tables_make_nothing_worse() {
    if is_skipped() {
        return;
    }
    let rules_alone = explore(LARGE_SCENES, Switches::RULES_ALONE);
    let worse = regressions(&PRODUCT, &rules_alone);
    assert!(worse.is_empty(), "{worse:?}");
}

#[test]
#[ignore = "nightly"]
fn a_power_cut_needs_no_operator() {
    if is_skipped() {
        return;
    }
    for switches in [Switches::RULES_ALONE, Switches::PRODUCT] {
        let report = check_power_cuts(&LARGE_POWER_CUT, switches);
        println!("{report:?}");
        assert_eq!((report.stuck_with_all_nodes, report.stuck_with_some_nodes), (None, None));
    }
}
