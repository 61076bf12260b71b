//! The cut of a snapshot, with all its rules and without each.

use ashlar_model::{CutRule, LOG_BEFORE_PAGE, POWER_CUT, explore_cut};
use std::time::Duration;

const AT_MOST: Duration = Duration::from_secs(600);

#[test]
fn a_proven_cut_equals_a_power_cut() {
    let report = explore_cut(None, AT_MOST);
    println!("{report}");
    assert!(report.complete && report.unreached.is_empty(), "{report}");
}

#[test]
fn without_any_of_its_rules_a_cut_has_a_page_without_its_log() {
    for rule in [CutRule::Hold, CutRule::Intact, CutRule::InTime, CutRule::Proof] {
        let report = explore_cut(Some(rule), AT_MOST);
        println!("{rule:?}: {report}");
        for property in [POWER_CUT, LOG_BEFORE_PAGE] {
            assert!(
                report.broken.iter().any(|broken| broken.property == property),
                "{rule:?}: {report}"
            );
        }
    }
}
