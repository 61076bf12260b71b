//! The layers of a chunk, with all their rules and without each.

use ashlar_model::{LayerRule, explore_layers};
use std::time::Duration;

const AT_MOST: Duration = Duration::from_secs(600);

#[test]
fn no_merge_crash_or_salvage_changes_what_a_layer_reads_as() {
    let report = explore_layers(None, AT_MOST);
    println!("{report}");
    assert!(report.complete && report.broken.is_empty() && report.unreached.is_empty(), "{report}");
}

#[test]
fn layers_need_each_of_their_rules() {
    use LayerRule::{CopyFirst, Lock, MaskFirst, OwnTable, RestartReads, UnmaskFirst};
    for rule in [MaskFirst, CopyFirst, UnmaskFirst, Lock, RestartReads, OwnTable] {
        assert!(!explore_layers(Some(rule), AT_MOST).broken.is_empty(), "{rule:?}");
    }
}
