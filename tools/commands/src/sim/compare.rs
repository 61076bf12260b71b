//! Replays April 2011 with all combinations of protections, on all CPU cores.

use std::io::{IsTerminal, Write};
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;

use ashlar_cli_base::render::{Show, columns};
use ashlar_sim::{April, AprilReport, Protections};
use serde::Serialize;

use super::april::{Figures, curve_of, off, on_or_off};
use super::curves::Curve;
use super::run_cache::RunCache;

/// Combinations of the protections in `most`: all of them, or only all on, each one off, and all off.
pub(super) fn combinations(most: Protections, one_by_one: bool) -> Vec<Protections> {
    let always = off(most);
    let is_wanted = |protections: &Protections| {
        let off = off(*protections);
        let is_near = off.len() <= always.len() + 1 || *protections == Protections::NONE;
        always.iter().all(|name| off.contains(name)) && (is_near || !one_by_one)
    };
    Protections::combinations().filter(is_wanted).collect()
}

/// Runs every combination with every seed. The order of the results is always the same.
pub(super) fn run(
    april: April,
    combinations: &[Protections],
    seeds: &Range<u64>,
    kept: &RunCache,
) -> Vec<AprilReport> {
    let of_seed = |seed| combinations.iter().map(move |protections| (seed, *protections));
    let wanted: Vec<(u64, Protections)> = seeds.clone().flat_map(of_seed).collect();
    let (next, done) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    let work = || {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            let Some((seed, protections)) = wanted.get(number).copied() else { return };
            let report = kept.run(seed, April { protections, ..april });
            let mut done = done.lock().unwrap_or_else(PoisonError::into_inner);
            done.push((number, report));
            show_progress(done.len(), wanted.len());
        }
    };
    let jobs = thread::available_parallelism().map_or(1, std::num::NonZero::get);
    thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(work);
        }
    });
    let mut done = done.into_inner().unwrap_or_else(PoisonError::into_inner);
    done.sort_unstable_by_key(|(number, _)| *number);
    done.into_iter().map(|(_, report)| report).collect()
}

/// Prints a line after each run if standard error is a terminal.
fn show_progress(done: usize, all: usize) {
    if std::io::stderr().is_terminal() {
        // If standard error is closed, continue without progress.
        writeln!(std::io::stderr(), "{done} of {all} runs").ok();
    }
}

/// The runs with the given protections.
fn with(protections: Protections, runs: &[AprilReport]) -> Vec<&AprilReport> {
    runs.iter().filter(|run| run.protections == protections).collect()
}

/// The combinations that were run.
fn tried(runs: &[AprilReport]) -> impl Iterator<Item = Protections> {
    Protections::combinations().filter(|protections| !with(*protections, runs).is_empty())
}

/// A curve for each combination.
pub(super) fn curves(runs: &[AprilReport]) -> Vec<Curve> {
    tried(runs).map(|protections| curve_of(&with(protections, runs))).collect()
}

/// Printable view of the comparison.
#[derive(Debug, Serialize)]
pub(super) struct CompareView {
    first_seed: u64,
    seeds: u64,
    nodes: u32,
    volumes: u32,
    cut_seconds: u64,
    combinations: Vec<CombinationView>,
}

#[derive(Debug, Serialize)]
struct CombinationView {
    protections: Protections,
    figures: Figures,
}

impl CompareView {
    pub(super) fn new(april: April, seeds: &Range<u64>, runs: &[AprilReport]) -> Self {
        let combination = |protections| CombinationView {
            protections,
            figures: Figures::of(&with(protections, runs)),
        };
        Self {
            first_seed: seeds.start,
            seeds: seeds.end - seeds.start,
            nodes: april.nodes,
            volumes: april.volumes,
            cut_seconds: april.cut.as_secs(),
            combinations: tried(runs).map(combination).collect(),
        }
    }
}

impl Show for CompareView {
    fn table(&self) -> String {
        let is_on = |on: bool| String::from(on_or_off(on));
        let row = |row: &CombinationView| {
            let (on, figures) = (row.protections, &row.figures);
            let (before, since) = figures.other_zones_p99_millis;
            [
                is_on(on.search_budget),
                is_on(on.headroom),
                is_on(on.backoff),
                is_on(on.safe_close),
                format!("{:.1} %", figures.stuck_percent_while_cut),
                format!("{:.1} %", figures.stuck_percent_minute_later),
                format!("{:.1} %", figures.stuck_percent_in_the_end),
                format!("{:.2}", figures.searches_per_node_second),
                format!("{:.1}", figures.searches_per_degraded_volume),
                format!("{:.1} MiB", figures.copied_mib),
                format!("{:.0} s", figures.longest_write_seconds),
                format!("{:.1}", figures.crashes),
                format!("{:.1}, {before:.1} -> {since:.1} ms", figures.other_zones_failed),
                format!("{:.1}", figures.shared_api_outages),
                figures.runs_with_a_broken_rule.to_string(),
            ]
        };
        let header = [
            "BUDGET",
            "HEADROOM",
            "BACKOFF",
            "CLOSE",
            "STUCK",
            "+60 S",
            "END",
            "SEARCHES",
            "PER VOLUME",
            "COPIED",
            "WRITE",
            "CRASHES",
            "OTHER ZONES",
            "API 2011",
            "BROKEN",
        ];
        let Self { seeds, nodes, volumes, cut_seconds, .. } = self;
        let table = columns(header, self.combinations.iter().map(row));
        format!(
            "{nodes} nodes, {volumes} volumes, a third cut off for {cut_seconds} s, mean of {seeds} \
             seeds.\n\n{table}"
        )
    }
}
