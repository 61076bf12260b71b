//! Restored nodes, in the small scenes: the ways to lose a write, what each rule prevents, and what other principles
//! would change. `docs/internals/restore-model.md` reports these results, and must change with them.
//!
//! `cargo test -p ashlar-model restores:: -- --nocapture` prints the counterexamples.

use ashlar_model::restore::Harm::{
    EveryCopyGone, ForkDiscarded, InSyncOverwritten, LearnerRefilled, NoResumePoint,
    OldDataWhileHolderAway, OldDataWhileHolderReachable, ResumePointTooHigh, Retired,
    SuspectRefilled, TailDiscarded, TakenForSalvage,
};
use ashlar_model::restore::Signal::{Logged, Silent, Warned};
use ashlar_model::restore::{
    Finding, Findings, Harm, Principle, RestoreScene, Rule, SMALL_POWER_CUT, SMALL_SCENES, Signal,
    Switches, check_power_cuts, list_harms,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

/// Every class of counterexample without history tables. Each occurs silently.
const CLASSES_WITHOUT_TABLES: [Harm; 12] = [
    OldDataWhileHolderAway,
    OldDataWhileHolderReachable,
    EveryCopyGone,
    TailDiscarded,
    TakenForSalvage,
    NoResumePoint,
    ResumePointTooHigh,
    SuspectRefilled,
    LearnerRefilled,
    Retired,
    InSyncOverwritten,
    ForkDiscarded,
];

/// The row of `docs/reference/risks.md` that a counterexample of the product belongs to, as the row's first words.
pub(crate) fn risk_of(finding: &Finding) -> Option<&'static str> {
    let is_warned = finding.signal >= Warned;
    Some(match finding.harm {
        OldDataWhileHolderAway | OldDataWhileHolderReachable => "Old data",
        EveryCopyGone => "No copy is left",
        Retired if finding.faults.restores > 1 => "The holder stays down",
        TailDiscarded if finding.faults.unrecorded_writes > 0 => "A write just before a crash",
        LearnerRefilled | SuspectRefilled | ForkDiscarded if is_warned => "The holder is rebuilt",
        TakenForSalvage if is_warned => "The election looks like a salvage",
        _any if finding.faults.with_memory > 0 => "A primary is resumed with its memory",
        _other => return None,
    })
}

/// The first words of the rows that the manual has for restored nodes.
pub(crate) fn listed_risks() -> BTreeSet<&'static str> {
    let page = include_str!("../../../docs/reference/risks.md");
    let rows = page.lines().filter_map(|line| line.strip_prefix("| **")?.split_once("**"));
    rows.map(|(name, _)| name).collect()
}

/// For each rule that no other rule covers without tables: a scene, and a loss that appears there without the rule or needs less.
const NEEDED_RULES: [(Rule, &str, Harm); 9] = [
    (Rule::StartNumber, "two restarts", LearnerRefilled),
    (Rule::StoreMarks, "deposed primary", ForkDiscarded),
    (Rule::RefereeAhead, "two replicas", ResumePointTooHigh),
    (Rule::RefereeTail, "unrecorded write, other chunk", TailDiscarded),
    (Rule::UnjournalledPromotion, "once alone", NoResumePoint),
    (Rule::UnfinishedFill, "mid-fill", InSyncOverwritten),
    (Rule::SkippedPosition, "pair, restarted", NoResumePoint),
    (Rule::AheadAtOpening, "two replicas", InSyncOverwritten),
    (Rule::AheadInAck, "memory, two writes behind", InSyncOverwritten),
];

/// The rules that prevent nothing more once every replica has a history table.
const COVERED_BY_TABLES: [Rule; 4] =
    [Rule::RefereeAhead, Rule::MissingCommit, Rule::AheadAtOpening, Rule::AheadInAck];

/// The results below feature level 5.
pub(crate) static RULES_ALONE: LazyLock<Vec<Findings>> =
    LazyLock::new(|| explore(SMALL_SCENES, Switches::RULES_ALONE));

/// The results from feature level 5.
pub(crate) static PRODUCT: LazyLock<Vec<Findings>> =
    LazyLock::new(|| explore(SMALL_SCENES, Switches::PRODUCT));

pub(crate) fn explore(scenes: &[RestoreScene], switches: Switches) -> Vec<Findings> {
    scenes.iter().map(|scene| list_harms(scene, switches)).collect()
}

/// The classes that occur in any scene, each with its quietest signal.
pub(crate) fn classes(results: &[Findings]) -> Vec<(Harm, Signal)> {
    let mut quietest = BTreeMap::new();
    for finding in results.iter().flat_map(|findings| &findings.list) {
        let signal = quietest.entry(finding.harm).or_insert(finding.signal);
        *signal = finding.signal.min(*signal);
    }
    quietest.into_iter().collect()
}

/// The counterexamples that are worse than those of another search in the same scene.
pub(crate) fn regressions<'a>(results: &'a [Findings], other: &'a [Findings]) -> Vec<&'a Finding> {
    results.iter().zip(other).flat_map(|(ours, theirs)| ours.beyond(theirs)).collect()
}

/// A small scene, and its results without tables.
fn scene_named(name: &str) -> (&'static RestoreScene, &'static Findings) {
    let found = SMALL_SCENES.iter().zip(RULES_ALONE.iter()).find(|(scene, _)| scene.name == name);
    found.unwrap_or_else(|| unreachable!("no small scene is named {name}"))
}

fn assert_power_cuts_need_no_operator(switches: Switches) {
    let report = check_power_cuts(&SMALL_POWER_CUT, switches);
    println!("{report:?}");
    assert_eq!((report.stuck_with_all_nodes, report.stuck_with_some_nodes), (None, None));
}

#[test]
fn without_tables_a_restore_harms_in_exactly_these_ways() {
    RULES_ALONE.iter().for_each(|findings| println!("{findings}"));
    assert_eq!(classes(&RULES_ALONE), CLASSES_WITHOUT_TABLES.map(|harm| (harm, Silent)));
}

#[test]
fn the_manual_lists_exactly_the_counterexamples_of_the_product() {
    PRODUCT.iter().for_each(|findings| println!("{findings}"));
    let all = PRODUCT.iter().flat_map(|findings| &findings.list);
    let risk = |finding| risk_of(finding).unwrap_or_else(|| panic!("not listed: {finding}"));
    assert_eq!(all.map(risk).collect::<BTreeSet<_>>(), listed_risks());
}

#[test]
fn tables_make_nothing_worse() {
    let worse = regressions(&PRODUCT, &RULES_ALONE);
    assert!(worse.is_empty(), "{worse:?}");
}

#[test]
fn without_a_restore_nothing_is_lost_and_no_rule_sees_one() {
    for switches in [Switches::RULES_ALONE, Switches::PRODUCT] {
        let Findings { list, fired, .. } = list_harms(&SMALL_POWER_CUT, switches);
        assert!(list.is_empty(), "{list:?}");
        // The warning about a tail is the exception, because every power cut can leave a tail.
        assert!(fired.iter().all(|rule| *rule == Rule::RefereeTail), "{fired:?}");
    }
}

#[test]
fn a_power_cut_needs_no_operator() {
    assert_power_cuts_need_no_operator(Switches::RULES_ALONE);
    assert_power_cuts_need_no_operator(Switches::PRODUCT);
}

#[test]
fn without_tables_nine_rules_each_prevent_a_loss_that_no_other_prevents() {
    for (rule, name, harm) in NEEDED_RULES {
        let (scene, product) = scene_named(name);
        let without = list_harms(scene, Switches::RULES_ALONE.without(&[rule]));
        let finding = without.beyond(product).find(|finding| finding.harm == harm);
        let Some(finding) = finding else { panic!("no new {harm:?} without {rule:?}: {without}") };
        println!("without {rule:?}: {finding}");
    }
}

/// `MissingCommit` shortens the time for which a restored secondary of an idle chunk passes for a copy. The model has no
/// time, so this result is no reason to delete that rule.
#[test]
fn tables_cover_four_rules() {
    let without = explore(SMALL_SCENES, Switches::PRODUCT.without(&COVERED_BY_TABLES));
    let worse = regressions(&without, &PRODUCT);
    assert!(worse.is_empty(), "{worse:?}");
}

#[test]
fn tables_cover_none_of_the_other_six_rules() {
    for (rule, name) in [
        (Rule::StartNumber, "two restarts"),
        (Rule::StoreMarks, "deposed primary"),
        (Rule::RefereeTail, "unrecorded write"),
        (Rule::UnjournalledPromotion, "once alone"),
        (Rule::UnfinishedFill, "mid-fill"),
        (Rule::SkippedPosition, "pair"),
    ] {
        let (scene, _) = scene_named(name);
        let with = list_harms(scene, Switches::PRODUCT);
        let without = list_harms(scene, Switches::PRODUCT.without(&[rule]));
        assert!(without.beyond(&with).next().is_some(), "{rule:?}: {without}");
    }
}

#[test]
fn waiting_for_peers_still_loses_writes_and_needs_an_operator_if_a_node_stays_down() {
    let switches = Switches::RULES_ALONE.with(Principle::WaitForPeers);
    for (name, harm) in [
        ("two replicas", LearnerRefilled),
        ("damage and attach", TakenForSalvage),
        ("memory, two replicas", InSyncOverwritten),
    ] {
        let findings = list_harms(scene_named(name).0, switches);
        assert!(findings.list.iter().any(|finding| finding.harm == harm), "{findings}");
    }
    let report = check_power_cuts(&SMALL_POWER_CUT, switches);
    assert_eq!(report.stuck_with_all_nodes, None);
    assert!(report.stuck_with_some_nodes.is_some());
}

#[test]
fn stopping_on_every_tail_saves_unrecorded_writes_but_needs_an_operator_after_a_power_cut() {
    let switches = Switches::RULES_ALONE.with(Principle::StopOnTail);
    for name in ["unrecorded write", "pair, unrecorded write"] {
        let findings = list_harms(scene_named(name).0, switches);
        assert!(findings.list.iter().all(|finding| finding.harm != TailDiscarded), "{findings}");
    }
    assert!(check_power_cuts(&SMALL_POWER_CUT, switches).stuck_with_all_nodes.is_some());
}

#[test]
fn a_generation_id_that_reports_every_restore_replaces_all_rules() {
    let switches = Switches::RULES_ALONE.without(&Rule::ALL).with(Principle::GenerationId);
    assert_eq!(classes(&explore(SMALL_SCENES, switches)), [(EveryCopyGone, Logged)]);
    assert_power_cuts_need_no_operator(switches);
}
