//! Simulation seeds: none may break a rule, and the checker must detect a disabled rule.

#![allow(clippy::print_stdout, reason = "tests print the seed that sufficed")]

use crate::size::{is_night, seeds};
use ashlar_sim::{
    FaultKind, InjectedBug, Kinds, SimOptions, Topology, run, run_logged, run_stepped,
};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// This many failures are enough for a diagnosis.
const FAILURES_MAX: usize = 8;

#[test]
fn no_seed_breaks_a_rule() {
    // CI runs more with `ashlar sim run`; a few are enough here to detect a broken simulator.
    let (mut failures, mut unaligned) = (Vec::new(), 0);
    for seed in 0..seeds(8, 40) {
        // Every fourth zone has two stores in each node.
        let stores = 1 + u32::from(seed % 4 == 3);
        let options = SimOptions { stores, ..SimOptions::of_many(seed) };
        let outcome = run(options);
        unaligned += outcome.tally.of("unaligned writes acknowledged");
        if let Some(violation) = outcome.violations.first() {
            let text: String = violation.to_string().chars().take(600).collect();
            failures.push(format!("{} --log\n    {text}", options.replay_command()));
        } else if outcome.writes <= 100 {
            failures.push(format!("seed {seed} wrote only {} blocks", outcome.writes));
        }
        if failures.len() == FAILURES_MAX {
            break;
        }
    }
    assert!(failures.is_empty(), "{} failed:\n{}", failures.len(), failures.join("\n"));
    assert!(unaligned > 0, "no write began or ended within a block");
}

#[test]
fn volumes_are_created_and_grown_while_one_of_three_nodes_is_down() {
    let mut tally = ashlar_sim::Tally::default();
    let all = (137_400..).map(|seed| SimOptions {
        nodes: 3,
        kinds: Kinds::UP_TO_LAYERS,
        ..SimOptions::of_many(seed)
    });
    let all = all.filter(|options| {
        let kinds = options.enabled_kinds();
        [FaultKind::Grow, FaultKind::Churn].into_iter().all(|kind| kinds.contains(kind))
            && !kinds.contains(FaultKind::AddNode)
    });
    for (options, _) in all.zip(0..seeds(8, 300)) {
        let outcome = run(options);
        assert_eq!(outcome.violations, [], "{} --log", options.replay_command());
        tally.add(&outcome.tally);
    }
    for what in ["chunks created degraded", "chunks added degraded"] {
        println!("{what}: {}", tally.of(what));
        assert!(tally.of(what) > 0, "no {what}");
    }
}

#[test]
fn replicas_move_within_hosts_and_break_no_rule() {
    let mut moves = 0;
    // In seed 22 a node registers before the zone has its level.
    for options in (21..21 + seeds(2, 100)).map(|seed| SimOptions::of_scene(Topology::Hosts, seed))
    {
        let outcome = run(options);
        assert!(outcome.violations.is_empty(), "{}", options.replay_command());
        moves += outcome.tally.of("moves within a host");
    }
    assert!(moves > 0);
}

#[test]
fn a_node_that_is_restored_from_a_snapshot_breaks_no_rule() {
    let (mut failures, mut restored) = (Vec::new(), 0);
    for seed in 0..seeds(16, 400) {
        let options =
            SimOptions { stores: 1 + u32::from(seed % 4 == 3), ..SimOptions::of_many(seed) };
        if options.enabled_kinds().contains(FaultKind::Restore) {
            let outcome = run(options);
            restored += outcome.tally.of(FaultKind::Restore.name());
            let first = outcome.violations.first();
            failures.extend(first.map(|what| format!("{}: {what}", options.replay_command())));
        }
    }
    println!("{restored} nodes were restored");
    assert!(failures.is_empty() && restored > 0, "{}", failures.join("\n"));
}

#[test]
fn snapshots_are_taken_in_the_swarm_and_break_no_rule() {
    let all = (99_950..).map(|seed| SimOptions {
        stores: 1 + u32::from(seed % 4 == 3),
        ..SimOptions::of_many(seed)
    });
    let all = all.filter(|options| options.enabled_kinds().contains(FaultKind::Snapshots));
    let mut tally = ashlar_sim::Tally::default();
    for (options, _) in all.zip(0..seeds(3, 300)) {
        let outcome = run(options);
        assert_eq!(outcome.violations, [], "{} --log", options.replay_command());
        tally.add(&outcome.tally);
    }
    for what in [
        "chunks proven",
        "checkpoints",
        "chunks read by their marks",
        "saved blocks read",
        "view reads through a relay",
    ] {
        println!("{what}: {}", tally.of(what));
        assert!(tally.of(what) > 0, "no {what}");
    }
}

/// With ceilings, data queues and all small messages overtake it.
#[test]
fn no_seed_breaks_a_rule_where_networks_have_ceilings() {
    let mut waited = 0;
    for seed in 0..seeds(4, 40) {
        let options = SimOptions { ceilings: true, ..SimOptions::of_many(seed) };
        let outcome = run(options);
        let shown: Vec<String> = outcome.violations.iter().map(ToString::to_string).collect();
        assert!(shown.is_empty(), "{} --log\n{shown:#?}", options.replay_command());
        waited += u64::from(outcome.tally.of("most data in a second, % of a network") >= 60);
    }
    assert!(waited > 0, "nodes never had more to send than they may");
}

/// Our own load never causes lost beats (design.md section 12, invariant 9).
#[test]
fn load_alone_gets_nobody_removed() {
    for seed in 0..seeds(2, 16) {
        let outcome = run(SimOptions { kinds: Kinds::NONE, ..SimOptions::of_many(seed) });
        assert_eq!(outcome.violations, [], "seed {seed}");
        for what in ["elections", "removals", "placements asked for"] {
            assert_eq!(outcome.tally.of(what), 0, "seed {seed}: {what}");
        }
    }
}

/// The whole log of a run.
fn log_of(options: SimOptions) -> Vec<String> {
    let lines = Rc::new(RefCell::new(Vec::new()));
    let sink = Rc::clone(&lines);
    let outcome = run_logged(options, move |_, line| sink.borrow_mut().push(line.to_owned()));
    lines.borrow_mut().push(format!("{outcome:?}"));
    lines.take()
}

#[test]
fn the_same_seed_gives_the_same_log() {
    // The first of these has all kinds of faults.
    for seed in [13, 0, 1, 2].into_iter().take(if is_night() { 4 } else { 1 }) {
        let (first, second) = (log_of(SimOptions::new(seed)), log_of(SimOptions::new(seed)));
        let differs = first.iter().zip(&second).find(|(a, b)| a != b);
        assert_eq!(differs, None, "seed {seed}");
        assert_eq!(first.len(), second.len(), "seed {seed}");
        assert!(first.len() > 10_000, "seed {seed} told only {} lines", first.len());
    }
}

#[test]
fn what_events_change_is_told_and_telling_changes_nothing() {
    let scenario = ashlar_sim::scenario("n32-primary-before-mirror").unwrap();
    // Long enough for one fault and its election: the whole state is compared after each event.
    let storm = Duration::from_secs(3);
    let options = SimOptions { digest: true, storm, ..SimOptions::of_scenario(scenario, 1) };
    let lines = Rc::new(RefCell::new(Vec::new()));
    let sink = Rc::clone(&lines);
    let stepped = run_stepped(options, move |_, line| sink.borrow_mut().push(line.to_owned()));
    assert_eq!(stepped, run(options));
    let lines = lines.take();
    let told = |words: &[&str]| {
        let fits = |line: &&String| {
            line.starts_with("    ") && words.iter().all(|word| line.contains(word))
        };
        assert!(lines.iter().any(|line| fits(&line)), "no change with {words:?}");
    };
    told(&["node-", "process up => down"]);
    told(&["node-", "chunk 0: ", "last ", " => "]);
    told(&["committed chunk 0: ", "epoch ", " => "]);
    told(&["member-", "applied "]);
    told(&["client: ", "unanswered "]);
}

#[test]
fn processes_that_stand_still_are_part_of_the_swarm() {
    let kinds = Kinds::NONE
        .with(FaultKind::PauseNode)
        .with(FaultKind::PauseMember)
        .with(FaultKind::PauseClient);
    // Seed 3 has all three kinds, and many faults.
    let (tried, least) = if is_night() { (0..12, 20) } else { (3..4, 2) };
    let mut paused = 0;
    for seed in tried {
        let outcome = run(SimOptions { kinds, ..SimOptions::of_many(seed) });
        let shown: Vec<String> = outcome.violations.iter().map(ToString::to_string).collect();
        assert!(shown.is_empty(), "replay: ashlar sim replay {seed} --faults {kinds}\n{shown:#?}");
        paused += outcome.tally.of(FaultKind::PauseNode.name());
        assert!(outcome.tally.of("observer's reads judged") > 0, "seed {seed} observed nothing");
    }
    assert!(paused > least, "only {paused} nodes stood still");
}

/// Enables each rarely drawn feature alone, so that few seeds are enough to see it. Except in nightly runs, stops at
/// the first seed that does.
#[test]
#[ignore = "slow"]
fn volumes_members_nodes_and_names_come_and_go_in_the_swarm() {
    let several = Kinds::NONE.with(FaultKind::SeveralVolumes);
    for (kinds, shows) in [
        (several.with(FaultKind::CrashNode), "requests of other volumes answered"),
        (several.with(FaultKind::NameAgain), "names used again with requests under way"),
        (Kinds::NONE.with(FaultKind::ReplaceMember), "added member votes"),
        (Kinds::NONE.with(FaultKind::AddNode), "copies moved for balance under load"),
    ] {
        let mut seen = 0;
        let all = (0..12).map(|seed| SimOptions { kinds, ..SimOptions::of_many(seed) });
        for options in all.filter(|options| is_night() || options.enabled_kinds() == kinds) {
            let outcome = run(options);
            let shown: Vec<String> = outcome.violations.iter().map(ToString::to_string).collect();
            assert!(shown.is_empty(), "{} --log\n{shown:#?}", options.replay_command());
            seen += outcome.tally.of(shows);
            if seen > 0 && !is_night() {
                break;
            }
        }
        assert!(seen > 0, "no {shows} with {kinds}");
    }
}

/// Rarely drawn features: each runs until the first seed that shows it.
#[test]
#[ignore = "slow"]
fn loads_salvages_age_and_size_are_part_of_the_swarm() {
    for (kind, shows, least) in [
        (FaultKind::RealChunks, "zeroed blocks that are holes at the end", 10_000),
        (FaultKind::Bulk, "most requests in progress", 64),
        (FaultKind::FullStores, "requests refused for now", 100),
        (FaultKind::Salvage, "chunks salvaged", 1),
        (FaultKind::ManyChunks, "replicas erased", 3 * 64),
        (FaultKind::Churn, "deleted volumes that a node forgets", 3 * 20),
        (FaultKind::YearsWrong, "years-wrong", 2),
    ] {
        let (kinds, storm) = (Kinds::NONE.with(kind), Duration::from_secs(4));
        let all = (0..400).map(|seed| SimOptions { kinds, storm, ..SimOptions::of_many(seed) });
        let seen = all.filter(|options| options.enabled_kinds() == kinds).any(|options| {
            let outcome = run(options);
            assert_eq!(outcome.violations, [], "{} --log", options.replay_command());
            outcome.tally.of(shows) >= least
        });
        assert!(seen, "not {least} {shows} with {kinds}");
    }
}

/// Rules whose violation loses or hides data.
const RULES_OF_DATA: [&str; 4] = ["lost write", "two writers", "replicas differ", "stale read"];

/// With a bug injected, one of 200 seeds must violate one of these rules of the checker.
///
/// The search starts at `first`, a seed known to find the bug. It prints the successful seed, so that `first` can be
/// updated when the simulator changes: each unsuccessful seed costs a second or two.
fn must_break_one_of(rules: &[&str], bug: InjectedBug, kinds: Kinds, first: u64) {
    let (mut broken, mut enough) = (BTreeMap::new(), None);
    let all = (first..).map(|seed| SimOptions { bug, kinds, ..SimOptions::of_many(seed) });
    // Without any fault nothing breaks.
    for options in all.filter(|options| !options.enabled_kinds().is_empty()).take(200) {
        for violation in run(options).violations {
            *broken.entry(violation.rule).or_insert(0) += 1;
        }
        if rules.iter().any(|rule| broken.contains_key(*rule)) {
            enough = Some(options.seed);
            break;
        }
    }
    assert!(enough.is_some(), "{rules:?} were not noticed, only {broken:?}");
    println!("{rules:?} without {bug:?}: seed {enough:?} was enough");
}

fn must_break(rule: &str, bug: InjectedBug, kinds: Kinds, first: u64) {
    must_break_one_of(&[rule], bug, kinds, first);
}

#[test]
fn a_zone_without_the_epoch_check_is_caught() {
    must_break_one_of(&RULES_OF_DATA, InjectedBug::IgnoreEpochs, Kinds::UP_TO_LAYERS, 206);
}

#[test]
fn a_primary_that_acknowledges_before_its_secondaries_have_the_write_is_caught() {
    must_break_one_of(&RULES_OF_DATA, InjectedBug::AcknowledgeEarly, Kinds::UP_TO_LAYERS, 27);
}

#[test]
fn a_replaced_primary_that_shows_what_it_remembers_is_caught() {
    // Secondaries confirm a read regardless of the primary's epoch: the stale read of N33. It needs exact timing, which
    // about every second seed of this scenario draws.
    let (scenario, bug) =
        (ashlar_sim::scenario("n33-paused-primary").unwrap(), InjectedBug::ConfirmAlways);
    let mut runs =
        (1..=20).map(|seed| run(SimOptions { bug, ..SimOptions::of_scenario(scenario, seed) }));
    assert!(runs.any(|outcome| outcome.violations.iter().any(|found| found.rule == "stale read")));
}

#[test]
fn a_primary_that_keeps_its_leases_is_caught() {
    must_break_one_of(&RULES_OF_DATA, InjectedBug::KeepLeases, Kinds::UP_TO_LAYERS, 7);
}

#[test]
fn a_clone_that_resumes_the_attachment_of_its_original_is_caught() {
    let kinds = Kinds::NONE.with(FaultKind::CloneClient);
    must_break("fenced writer", InjectedBug::ResumeClones, kinds, 0);
}

#[test]
fn a_node_that_does_not_look_at_generations_is_caught() {
    let kinds = Kinds::NONE.with(FaultKind::Reattach);
    must_break("fenced writer", InjectedBug::IgnoreGenerations, kinds, 0);
}

#[test]
fn a_store_that_takes_chunks_of_two_volumes_for_one_is_caught() {
    let kinds = Kinds::NONE.with(FaultKind::SeveralVolumes);
    must_break("unknown content", InjectedBug::MixVolumes, kinds, 0);
}

#[test]
fn two_primaries_that_both_could_acknowledge_are_caught() {
    let kinds = Kinds::NONE.with(FaultKind::PauseNode).with(FaultKind::Isolate);
    must_break("two able to acknowledge", InjectedBug::IgnoreEpochs, kinds, 0);
}

#[test]
fn a_snapshot_from_holds_that_have_timed_out_is_caught() {
    must_break(
        "inconsistent cut",
        InjectedBug::TrustHolds,
        Kinds::NONE.with(FaultKind::Snapshots),
        0,
    );
}

#[test]
fn copies_that_were_not_kept_are_caught() {
    let kinds = Kinds::NONE.with(FaultKind::CrashNode);
    must_break("replicas differ", InjectedBug::ForgetCopies, kinds, 2);
}

#[test]
#[ignore = "slow"]
fn a_learner_that_is_never_full_is_caught() {
    let kinds = Kinds::NONE.with(FaultKind::NewDisk);
    must_break("not whole", InjectedBug::SilentLearners, kinds, 0);
}

#[test]
fn a_line_that_a_scenario_does_not_list_is_caught() {
    // With the log lines that they list, they pass like all scenarios (`scenarios.rs`).
    for name in ["n44-rot-in-the-primary", "n48-failed-sync", "n51-empty-disk"] {
        let options = SimOptions::of_scenario(ashlar_sim::scenario(name).unwrap(), 1);
        let outcome = run(SimOptions { bug: InjectedBug::ExpectNoLine, ..options });
        let logged = |v: &ashlar_sim::Violation| v.rule == "logged";
        assert!(outcome.violations.iter().any(logged), "{name}: {:?}", outcome.violations);
    }
}

#[test]
fn a_salvage_loses_writes_and_the_checker_would_tell() {
    let name = "salvage-after-all-in-sync-are-lost";
    let options = SimOptions::of_scenario(ashlar_sim::scenario(name).unwrap(), 1);
    let outcome = run(SimOptions { bug: InjectedBug::ExpectNoLoss, ..options });
    let lost = |v: &ashlar_sim::Violation| v.rule == "lost write";
    assert!(outcome.violations.iter().any(lost), "{:?}", outcome.violations);
}

#[test]
fn a_primary_that_never_opens_its_term_is_caught() {
    let kinds = Kinds::NONE.with(FaultKind::CrashNode);
    must_break("not writable", InjectedBug::SilentMembers, kinds, 13);
}
