//! Restored nodes, in the small scenes: the ways to lose a write, what each rule prevents, and what the candidate
//! principles would change. `docs/internals/restore-model.md` reports these results, and must change with them.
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
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// Every class of counterexample with all rules on, and the quietest signal with which it occurs.
pub(crate) const CLASSES: [(Harm, Signal); 12] = [
    (OldDataWhileHolderAway, Silent),
    (OldDataWhileHolderReachable, Silent),
    (EveryCopyGone, Silent),
    (TailDiscarded, Silent),
    (TakenForSalvage, Silent),
    (NoResumePoint, Silent),
    (ResumePointTooHigh, Silent),
    (SuspectRefilled, Silent),
    (LearnerRefilled, Silent),
    (Retired, Silent),
    (InSyncOverwritten, Silent),
    (ForkDiscarded, Silent),
];

/// A scene, and the class, signal and minimal faults of a counterexample in it.
type Case = (&'static str, Harm, Signal, &'static str);

/// The cases that `docs/reference/risks.md` lists, in its order.
const LISTED_CASES: &[Case] = &[
    ("deposed primary", OldDataWhileHolderAway, Silent, "1 restore, 2 partition"),
    ("deposed primary", ForkDiscarded, Silent, "1 restore, 1 crash, 1 partition"),
    ("one replica", EveryCopyGone, Silent, "1 restore"),
    ("three replicas", OldDataWhileHolderAway, Silent, "1 restore, 1 crash"),
    ("unrecorded write", TailDiscarded, Warned, "1 restore, 1 crash, 1 unrecorded"),
    ("memory, two replicas", NoResumePoint, Silent, "1 restore, 1 memory, 1 crash"),
    ("pair and spare", Retired, Silent, "2 restore, 1 crash"),
    ("damage and attach", TakenForSalvage, Silent, "1 restore, 1 crash, 1 attach, 1 damage"),
    ("damage and restart", TakenForSalvage, Logged, "1 restore, 2 crash, 1 damage"),
    ("pair, restarted", ResumePointTooHigh, Silent, "2 restore, 2 crash"),
    ("pair, restarted", SuspectRefilled, Silent, "2 restore, 2 crash"),
    ("pair, same term", InSyncOverwritten, Logged, "2 restore, 2 crash"),
    ("pair", ForkDiscarded, Silent, "2 restore, 1 crash"),
];

/// The cases that `docs/reference/risks.md` does not list.
const NEW_CASES: &[Case] = &[
    ("three replicas", LearnerRefilled, Logged, "1 restore, 1 crash"),
    ("two replicas", LearnerRefilled, Silent, "1 restore, 1 crash, 1 partition"),
    ("deposed primary", NoResumePoint, Logged, "1 restore, 1 crash, 1 partition"),
    ("memory", InSyncOverwritten, Silent, "1 restore, 1 memory"),
    ("pair, unrecorded write", TailDiscarded, Silent, "2 restore, 1 crash, 1 unrecorded"),
    ("pair and handover", SuspectRefilled, Logged, "2 restore, 1 handover"),
    ("pair, write before restart", InSyncOverwritten, Logged, "2 restore, 1 crash"),
];

/// For each rule that no other rule covers: a scene, and a loss that appears there without the rule or needs less.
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

/// The results with all rules on, which most tests compare with.
static PRODUCT: LazyLock<Vec<Findings>> =
    LazyLock::new(|| explore(SMALL_SCENES, Switches::RULES_ALONE));

/// The best candidate: two principles instead of the six rules that compare positions or promotions.
pub(crate) fn compared_histories() -> Switches {
    let replaced = [
        Rule::RefereeAhead,
        Rule::MissingCommit,
        Rule::UnjournalledPromotion,
        Rule::SkippedPosition,
        Rule::AheadAtOpening,
        Rule::AheadInAck,
    ];
    let principles =
        Switches::RULES_ALONE.with(Principle::CompareHistories).with(Principle::AskBeforeServing);
    principles.without(&replaced)
}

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

/// The counterexamples that are worse than those of the product in the same scene.
pub(crate) fn regressions<'a>(
    results: &'a [Findings],
    product: &'a [Findings],
) -> Vec<&'a Finding> {
    results.iter().zip(product).flat_map(|(ours, theirs)| ours.beyond(theirs)).collect()
}

/// The losses that comparing histories should prevent. It cannot help if no copy is left, if no replica has recorded
/// the write as committed, or if a primary continues its term with its memory beside a restored secondary.
pub(crate) fn avoidable_losses(results: &[Findings]) -> Vec<String> {
    let is_avoidable = |finding: &&Finding| {
        finding.harm.is_loss()
            && finding.harm != EveryCopyGone
            && finding.faults.unrecorded_writes == 0
            && (finding.faults.with_memory == 0 || finding.faults.restores < 2)
    };
    let all = results.iter().flat_map(|findings| &findings.list);
    all.filter(is_avoidable).map(Finding::to_string).collect()
}

/// A small scene, and its results with all rules on.
fn scene_named(name: &str) -> (&'static RestoreScene, &'static Findings) {
    let found = SMALL_SCENES.iter().zip(PRODUCT.iter()).find(|(scene, _)| scene.name == name);
    found.unwrap_or_else(|| unreachable!("no small scene is named {name}"))
}

fn assert_found(cases: &[Case]) {
    for (scene, harm, signal, faults) in cases {
        let (_, findings) = scene_named(scene);
        let is_case = |finding: &Finding| {
            (finding.harm, finding.signal) == (*harm, *signal)
                && finding.faults.to_string() == *faults
        };
        assert!(findings.list.iter().any(is_case), "no {harm:?} [{faults}] in {findings}");
    }
}

fn assert_power_cuts_need_no_operator(switches: Switches) {
    let report = check_power_cuts(&SMALL_POWER_CUT, switches);
    println!("{report:?}");
    assert_eq!((report.stuck_with_all_nodes, report.stuck_with_some_nodes), (None, None));
}

#[test]
fn with_all_rules_a_restore_harms_in_exactly_these_ways() {
    PRODUCT.iter().for_each(|findings| println!("{findings}"));
    assert_eq!(classes(&PRODUCT), CLASSES);
}

#[test]
fn the_model_finds_the_listed_risks() {
    assert_found(LISTED_CASES);
}

#[test]
fn the_model_finds_risks_that_are_not_listed() {
    assert_found(NEW_CASES);
}

#[test]
fn without_a_restore_nothing_is_lost_and_no_rule_sees_one() {
    let findings = list_harms(&SMALL_POWER_CUT, Switches::RULES_ALONE);
    assert!(findings.list.is_empty(), "{findings}");
    // The warning about a tail is the exception, because every power cut can leave a tail.
    assert!(findings.fired.iter().all(|rule| *rule == Rule::RefereeTail), "{:?}", findings.fired);
}

#[test]
fn with_all_rules_a_power_cut_needs_no_operator() {
    assert_power_cuts_need_no_operator(Switches::RULES_ALONE);
}

#[test]
fn nine_rules_each_prevent_a_loss_that_no_other_prevents() {
    for (rule, name, harm) in NEEDED_RULES {
        let (scene, product) = scene_named(name);
        let without = list_harms(scene, Switches::RULES_ALONE.without(&[rule]));
        let finding = without.beyond(product).find(|finding| finding.harm == harm);
        let Some(finding) = finding else { panic!("no new {harm:?} without {rule:?}: {without}") };
        println!("without {rule:?}: {finding}");
    }
}

/// The rule shortens the time for which a restored secondary passes for a copy. The model has no time, so this result
/// is no reason to delete the rule.
#[test]
fn the_check_of_an_announced_commit_acts_but_removes_no_counterexample() {
    assert!(PRODUCT.iter().any(|findings| findings.fired.contains(&Rule::MissingCommit)));
    let without = explore(SMALL_SCENES, Switches::RULES_ALONE.without(&[Rule::MissingCommit]));
    let worse = regressions(&without, &PRODUCT);
    assert!(worse.is_empty(), "{worse:?}");
}

#[test]
fn comparing_histories_replaces_six_rules_and_loses_less() {
    let results = explore(SMALL_SCENES, compared_histories());
    let worse = regressions(&results, &PRODUCT);
    assert!(worse.is_empty(), "{worse:?}");
    assert_eq!(avoidable_losses(&results), [""; 0]);
    let losses = classes(&results).into_iter().filter(|(harm, _)| harm.is_loss());
    let left = [(EveryCopyGone, Silent), (TailDiscarded, Silent), (InSyncOverwritten, Silent)];
    assert_eq!(losses.collect::<Vec<_>>(), left);
}

#[test]
fn comparing_histories_needs_no_operator_after_a_power_cut() {
    assert_power_cuts_need_no_operator(compared_histories());
}

#[test]
fn comparing_histories_does_not_replace_marks_the_end_of_a_fill_or_the_check_of_tails() {
    for (rule, name) in [
        (Rule::StoreMarks, "deposed primary"),
        (Rule::UnfinishedFill, "mid-fill"),
        (Rule::RefereeTail, "unrecorded write"),
    ] {
        let (scene, _) = scene_named(name);
        let with = list_harms(scene, compared_histories());
        let without = list_harms(scene, compared_histories().without(&[rule]));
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

#[test]
fn tmp_print() {
    let product = explore(SMALL_SCENES, Switches::PRODUCT);
    for f in &product {
        for x in &f.list {
            if x.harm.is_loss() {
                println!("{}: {x}", f.scene);
            }
        }
    }
    println!(
        "WORSE {:?}",
        regressions(&product, &PRODUCT).iter().map(|f| f.to_string()).collect::<Vec<_>>()
    );
    for rule in Rule::ALL {
        let r = explore(SMALL_SCENES, Switches::PRODUCT.without(&[rule]));
        println!(
            "without {rule:?}: {:#?}",
            regressions(&r, &product).iter().map(|f| f.to_string()).collect::<Vec<_>>()
        );
    }
    let r = explore(
        SMALL_SCENES,
        Switches::PRODUCT.without(&[
            Rule::RefereeAhead,
            Rule::SkippedPosition,
            Rule::AheadAtOpening,
            Rule::AheadInAck,
        ]),
    );
    println!(
        "without five: {:#?}",
        regressions(&r, &product).iter().map(|f| f.to_string()).collect::<Vec<_>>()
    );
}
