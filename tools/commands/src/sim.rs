//! `ashlar sim`: runs the deterministic simulation.
//!
//! A failing seed is reduced to a smaller case, and printed with the command that replays it. The
//! simulator is in `tools/sim/`; this folder parses options, distributes seeds over CPU cores
//! (`sweep.rs`) and prints. `april.rs` replays the outage of April 2011.

use std::io::Write;
use std::time::Duration;

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::render::{Renderer, Show, columns};
use ashlar_host::process;
use ashlar_sim::{FaultKind, Kinds, SimOptions, SimScenario, Topology, UnknownKind};
use clap::Subcommand;
use serde::Serialize;

mod april;
mod compare;
mod curves;
mod run_cache;
mod step;
mod sweep;

/// Maximum runs for minimizing a failing seed: a minute at most.
const SHRINKING_RUNS_MAX: usize = 50;

/// Name of the command and of the scenario that replay April 2011.
const APRIL: &str = "april-2011";

/// Commands for the simulation.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "clap would read a comment on a flattened field as help")]
pub enum SimCommand {
    /// Run one seed or several consecutive ones; stop at the first failure.
    Run {
        /// First seed.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Number of seeds.
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
        seeds: u64,
        #[command(flatten)]
        what: SimulationOptions,
    },
    /// Run a range of seeds, continuing after failures; show progress and how to replay each failure.
    Sweep {
        /// Range of seeds (end exclusive), for example 0..1000.
        #[arg(long, value_parser = seed_range)]
        seeds: std::ops::Range<u64>,
        /// Number of seeds to run in parallel.
        #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=256))]
        jobs: u16,
        #[command(flatten)]
        what: SimulationOptions,
    },
    /// Simulate the April 2011 outage in one zone, with and without the protections that AWS named.
    #[command(name = APRIL)]
    April(april::AprilArgs),
    /// List the scenarios.
    Scenarios,
    /// Run one seed and show what happened.
    Replay {
        /// The seed.
        seed: u64,
        /// Print every event.
        #[arg(long)]
        log: bool,
        /// Print only events up to this simulated time, for example 2.5s.
        #[arg(long, value_parser = span)]
        until: Option<Duration>,
        /// Print the host state changes after each event.
        #[arg(long)]
        diff: bool,
        /// Pause before each event and show its changes. Enter `?` for help.
        #[arg(long, conflicts_with_all = ["log", "diff", "shrink"])]
        step: bool,
        /// Minimize a failing run and show how to replay the result.
        #[arg(long)]
        shrink: bool,
        #[command(flatten)]
        what: SimulationOptions,
    },
}

/// Options that define the simulation, except for the seed.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct SimulationOptions {
    /// Cluster and workload: `busy` (4 nodes, a full queue), `hosts` (the same on 3 hosts with 2 nodes each),
    /// `zone` (5 nodes, 50 writes per second) or `region` (three
    /// zones of 4 nodes with the same workload, plus cross-zone calls; faults affect one zone).
    #[arg(long, default_value_t = Topology::Busy)]
    scene: Topology,
    /// Comma-separated kinds of faults to inject, or `all` or `none`.
    #[arg(long, default_value_t = Kinds::ALL, value_name = "KINDS")]
    faults: Kinds,
    /// Simulated time during which faults are injected, for example 10s or 1500ms (default: set by
    /// the scene).
    #[arg(long, value_parser = span)]
    storm: Option<Duration>,
    /// Maximum requests in flight (default: set by the scene).
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    depth: Option<u16>,
    /// Inject one failure per seed that exceeds the guarantees, and require a clean rejection.
    #[arg(long, conflicts_with_all = ["scenario", "pair"])]
    beyond: bool,
    /// Configure nodes with network bandwidth limits so low that data often queues.
    #[arg(long, conflicts_with_all = ["scenario", "pair"])]
    ceilings: bool,
    /// Stores per node; a disk fault affects one of them.
    #[arg(long, default_value_t = 1, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=8))]
    #[arg(conflicts_with = "scenario")]
    stores: u32,
    /// Run a scenario instead, by name (see `ashlar sim scenarios`) or from a `.toml` file. `sim run` also accepts
    /// april-2011, with 100 nodes and 10,000 volumes.
    #[arg(long, value_name = "NAME|FILE", value_parser = scenario)]
    #[arg(conflicts_with_all = ["faults", "storm", "scene", "depth"])]
    scenario: Option<ScenarioArg>,
    /// Inject only these two kinds of faults, in this order and within one second.
    #[arg(long, value_parser = pair, value_name = "KIND,KIND")]
    #[arg(conflicts_with_all = ["faults", "storm", "scenario", "scene"])]
    pair: Option<(FaultKind, FaultKind)>,
}

/// What `--scenario` names.
#[derive(Clone, Copy, Debug)]
enum ScenarioArg {
    /// Steps in a file.
    Steps(&'static SimScenario),
    /// The outage of April 2011, which has a report of its own.
    April,
}

fn scenario(text: &str) -> Result<ScenarioArg, String> {
    if text == APRIL {
        Ok(ScenarioArg::April)
    } else {
        ashlar_sim::scenario(text).map(ScenarioArg::Steps)
    }
}

impl SimulationOptions {
    const fn is_april(self) -> bool {
        matches!(self.scenario, Some(ScenarioArg::April))
    }

    /// The options of a run with this seed.
    fn options(self, seed: u64) -> SimOptions {
        match (self.scenario, self.pair) {
            (Some(ScenarioArg::Steps(scenario)), _) => SimOptions::of_scenario(scenario, seed),
            (Some(ScenarioArg::April), _) => {
                unreachable!("`run` has already handled or rejected it")
            }
            (None, Some(pair)) => {
                SimOptions { stores: self.stores, ..SimOptions::of_pair(pair, seed) }
            }
            (None, None) => {
                let usual = SimOptions::of_scene(self.scene, seed);
                let storm = self.storm.unwrap_or(usual.storm);
                let Self { faults: kinds, stores, beyond, ceilings, .. } = self;
                let depth = self.depth.map_or(usual.depth, usize::from);
                SimOptions { kinds, storm, stores, beyond, ceilings, depth, ..usual }
            }
        }
    }
}

fn span(text: &str) -> Result<Duration, String> {
    ashlar_sim::parse_span(text)
        .ok_or_else(|| format!("`{text}` is not a duration; use for example 10s, 2.5s or 150ms"))
}

fn pair(text: &str) -> Result<(FaultKind, FaultKind), String> {
    let (first, second) = text.split_once(',').ok_or_else(|| {
        format!("`{text}` is not a pair of faults; use for example isolate,stall-disk")
    })?;
    let kind = |name: &str| name.parse().map_err(|error: UnknownKind| error.to_string());
    Ok((kind(first)?, kind(second)?))
}

fn seed_range(text: &str) -> Result<std::ops::Range<u64>, String> {
    let wrong = || format!("`{text}` is not a range of seeds; use for example 0..1000");
    let (first, end) = text.split_once("..").ok_or_else(wrong)?;
    let first: u64 = first.trim().parse().map_err(|_| wrong())?;
    let end: u64 = end.trim().parse().map_err(|_| wrong())?;
    if first < end { Ok(first..end) } else { Err(wrong()) }
}

/// Runs the command.
///
/// # Errors
/// If a seed violates an invariant; the text has the seed and how to run it again.
pub fn run(command: &SimCommand, output: &Renderer) -> Result<(), Failure> {
    process::end_on_broken_pipe();
    match command {
        SimCommand::Run { seed, seeds: 1, what } if what.is_april() => {
            april::run_large(*seed, output)
        }
        SimCommand::Run { what, .. }
        | SimCommand::Sweep { what, .. }
        | SimCommand::Replay { what, .. }
            if what.is_april() =>
        {
            Err(Failure::new(FailureKind::Usage, "run april-2011 except as a single seed")
                .because("it has its own command for other seeds and sizes")
                .try_next("ashlar sim april-2011 --help"))
        }
        SimCommand::Run { seed, seeds, what } => {
            let jobs = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
            let seeds = *seed..seed.saturating_add(*seeds);
            sweep::run(&sweep::SweepRequest { seeds, jobs, what: *what, keep_going: false }, output)
        }
        SimCommand::Sweep { seeds, jobs, what } => {
            let (seeds, jobs) = (seeds.clone(), usize::from(*jobs));
            sweep::run(&sweep::SweepRequest { seeds, jobs, what: *what, keep_going: true }, output)
        }
        SimCommand::April(arguments) => april::run(arguments, output),
        SimCommand::Scenarios => list(output),
        SimCommand::Replay { seed, log, until, diff, step, shrink, what } => {
            let options = SimOptions { digest: true, ..what.options(*seed) };
            let detail = match (*step, *diff, *log || until.is_some()) {
                (true, ..) => ReplayOutput::Steps,
                (_, true, _) => ReplayOutput::Changes,
                (.., true) => ReplayOutput::Events,
                (.., false) => ReplayOutput::Nothing,
            };
            replay(options, detail, *until, *shrink, output)
        }
    }
}

fn list(output: &Renderer) -> Result<(), Failure> {
    let all = ashlar_sim::scenarios()
        .map_err(|error| Failure::new(FailureKind::Error, "read the scenarios").because(error))?;
    let rows = all.iter().map(|scenario| ScenarioRow {
        name: scenario.name,
        faults: &scenario.faults,
        about: &scenario.about,
    });
    output.show(&ScenariosView { scenarios: rows.collect() })
}

/// A scenario in the list.
#[derive(Debug, Serialize)]
struct ScenarioRow {
    name: &'static str,
    faults: &'static [String],
    about: &'static str,
}

#[derive(Debug, Serialize)]
struct ScenariosView {
    scenarios: Vec<ScenarioRow>,
}

impl Show for ScenariosView {
    fn table(&self) -> String {
        let row = |row: &ScenarioRow| [row.name.into(), row.faults.join(" "), row.about.into()];
        columns(["NAME", "FAULTS", "WHAT"], self.scenarios.iter().map(row))
    }
}

/// How much a replay prints while it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReplayOutput {
    Nothing,
    Events,
    /// Events, and what each of them changed.
    Changes,
    /// The same, one event at a time.
    Steps,
}

fn replay(
    options: SimOptions,
    detail: ReplayOutput,
    until: Option<Duration>,
    shrink: bool,
    output: &Renderer,
) -> Result<(), Failure> {
    let command = options.replay_command();
    sweep::name_on_panic(&command);
    let print = move |at: Duration, line: &str| {
        if until.is_none_or(|until| at <= until) {
            // If standard output is closed, SIGPIPE ends the process anyway.
            writeln!(std::io::stdout(), "{line}").ok();
        }
    };
    let outcome = match detail {
        ReplayOutput::Nothing => ashlar_sim::run(options),
        ReplayOutput::Events => ashlar_sim::run_logged(options, print),
        ReplayOutput::Changes => ashlar_sim::run_stepped(options, print),
        ReplayOutput::Steps => {
            let mut stepper = step::Stepper::new();
            ashlar_sim::run_stepped(options, move |at, line| stepper.line(at, line))
        }
    };
    if outcome.violations.is_empty() {
        let mut rows: Vec<(String, String)> = vec![
            ("simulated".into(), format!("{:.1} s", outcome.simulated.as_secs_f64())),
            ("events".into(), outcome.events.to_string()),
            ("blocks written".into(), outcome.writes.to_string()),
            ("blocks read and checked".into(), outcome.reads.to_string()),
            ("digest".into(), format!("{:016x}", outcome.digest)),
        ];
        rows.extend(outcome.tally.iter().map(|(what, count)| (what.into(), count.to_string())));
        return output.show(&SimReplayView { seed: options.seed, rows });
    }
    let smaller = if shrink { ashlar_sim::shrink(options, SHRINKING_RUNS_MAX) } else { options };
    Err(seed_failure(smaller, &outcome))
}

/// The failure of a run that violated invariants.
fn seed_failure(options: SimOptions, outcome: &ashlar_sim::SimOutcome) -> Failure {
    let mut failure =
        Failure::new(FailureKind::Error, format!("seed {} violates an invariant", options.seed));
    for violation in &outcome.violations {
        failure = failure.because(violation);
    }
    failure.try_next(format!("{} --log", options.replay_command()))
}

/// Printable view of a successful replay.
#[derive(Debug, Serialize)]
struct SimReplayView {
    seed: u64,
    rows: Vec<(String, String)>,
}

impl Show for SimReplayView {
    fn table(&self) -> String {
        columns(
            ["MEASURE", "VALUE"],
            self.rows.iter().map(|(name, value)| [name.clone(), value.clone()]),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_and_times_are_read_as_people_write_them() {
        assert_eq!(seed_range("3..7"), Ok(3..7));
        for wrong in ["7", "7..3", "7..7", "a..b", "..", "-1..4"] {
            assert!(seed_range(wrong).unwrap_err().contains("0..1000"), "{wrong}");
        }
        assert_eq!(span("1500ms"), Ok(Duration::from_millis(1_500)));
        assert_eq!(span("2.5s"), Ok(Duration::from_millis(2_500)));
        assert_eq!(pair("isolate,slow"), Ok((FaultKind::Isolate, FaultKind::Slow)));
        assert!(pair("isolate").is_err() && pair("isolate,meteor").unwrap_err().contains("meteor"));
        assert!(span("soon").unwrap_err().contains("150ms"));
    }
}
