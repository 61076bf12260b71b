//! The outcome for a node with impaired networks: each cell of the table in `docs/operate/networks.md`.

#![allow(
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "tests print request latencies and panic on failure"
)]

use crate::size::seeds;
use ashlar_sim::{SimOptions, SimScenario, run, truth_table, truth_table_with_ceilings};
use std::path::Path;

fn name_of((primary, replication): (&str, &str)) -> String {
    format!("node-networks-{primary}-{replication}")
}

fn holds(cell: (&str, &str)) {
    holds_in(truth_table().unwrap(), &name_of(cell));
}

fn holds_in(table: &'static [SimScenario], name: &str) {
    let scenario = table.iter().find(|scenario| scenario.name == name).unwrap();
    for seed in 1..=seeds(1, 1) {
        let options = SimOptions::of_scenario(scenario, seed);
        let outcome = run(options);
        let longest = outcome.tally.of("longest request, ms");
        println!("{name}, seed {seed}: {longest} ms at most, {} events", outcome.events);
        let broken: Vec<String> = outcome.violations.iter().map(ToString::to_string).collect();
        assert!(broken.is_empty(), "{} --log\n{broken:#?}", options.replay_command());
    }
}

macro_rules! cells {
    ($($name:ident: $primary:literal, $replication:literal;)*) => {
        $(#[test]
        fn $name() {
            holds(($primary, $replication));
        })*

        const CELLS: &[(&str, &str)] = &[$(($primary, $replication)),*];
    };
}

// The state of the primary network, then that of the replication network.
cells! {
    up_and_up: "up", "up";
    up_and_slow: "up", "slow";
    up_and_lossy: "up", "lossy";
    up_and_one_way: "up", "one-way";
    up_and_down: "up", "down";
    slow_and_up: "slow", "up";
    slow_and_slow: "slow", "slow";
    slow_and_lossy: "slow", "lossy";
    slow_and_one_way: "slow", "one-way";
    slow_and_down: "slow", "down";
    lossy_and_up: "lossy", "up";
    lossy_and_slow: "lossy", "slow";
    lossy_and_lossy: "lossy", "lossy";
    lossy_and_one_way: "lossy", "one-way";
    lossy_and_down: "lossy", "down";
    one_way_and_up: "one-way", "up";
    one_way_and_slow: "one-way", "slow";
    one_way_and_lossy: "one-way", "lossy";
    one_way_and_one_way: "one-way", "one-way";
    one_way_and_down: "one-way", "down";
    down_and_up: "down", "up";
    down_and_slow: "down", "slow";
    down_and_lossy: "down", "lossy";
    down_and_one_way: "down", "one-way";
    down_and_down: "down", "down";
}

#[test]
fn every_cell_has_a_test_and_its_outcome_on_the_page() {
    let table = truth_table().unwrap();
    let names: Vec<&str> = table.iter().map(|scenario| scenario.name).collect();
    let tested: Vec<String> = CELLS.iter().copied().map(name_of).collect();
    assert_eq!(names, tested);
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/operate/networks.md");
    let page = std::fs::read_to_string(page).unwrap();
    for (row, cells) in table.chunks(5).zip(CELLS.chunks(5)) {
        let outcomes: Vec<&str> =
            row.iter().map(|scenario| scenario.about.rsplit(": ").next().unwrap()).collect();
        let line = format!("| **{}** | {} |", cells[0].0, outcomes.join(" | "));
        assert!(page.contains(&line), "not in docs/operate/networks.md: {line}");
    }
}

/// With ceilings configured, data leaves a primary network that stays poor, and later returns.
#[test]
fn slow_and_up_with_ceilings() {
    holds_in(truth_table_with_ceilings().unwrap(), "node-networks-slow-up-ceilings");
}

#[test]
fn lossy_and_up_with_ceilings() {
    holds_in(truth_table_with_ceilings().unwrap(), "node-networks-lossy-up-ceilings");
}

#[test]
fn every_cell_that_differs_with_ceilings_is_on_the_page() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/operate/networks.md");
    let page = std::fs::read_to_string(page).unwrap();
    for scenario in truth_table_with_ceilings().unwrap() {
        let (_, outcome) = scenario.about.rsplit_once(": ").unwrap();
        let primary = scenario.name.split('-').nth(2).unwrap();
        let line = format!("| **{primary}** | {outcome} |");
        assert!(page.contains(&line), "not in docs/operate/networks.md: {line}");
    }
}
