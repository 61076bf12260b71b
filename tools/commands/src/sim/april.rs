//! `ashlar sim april-2011`: simulates the April 2011 outage once and reports its effect on the zone.
//!
//! `compare.rs` runs all combinations of protections; `curves.rs` plots them.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::{self, IsTerminal, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::render::{Renderer, Show, columns};
use ashlar_sim::{April, AprilReport, Protections, Sample, replay_april};
use serde::Serialize;

use super::curves::{self, Curve};
use super::run_cache::RunCache;
use super::{compare, sweep};

/// Seconds between two rows of the timeline.
const ROW_EVERY: u64 = 10;

/// Options of `ashlar sim april-2011`.
#[derive(Clone, Debug, clap::Args)]
pub struct AprilArgs {
    /// Seed of the run.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of storage nodes.
    #[arg(long, default_value_t = April::USUAL.nodes, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(8..=255))]
    nodes: u32,
    /// Number of volumes.
    #[arg(long, default_value_t = April::USUAL.volumes, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(40..=10_000))]
    volumes: u32,
    /// Simulated time for which a third of the nodes is cut off, for example 300s.
    #[arg(long, default_value = "120s", value_parser = super::span)]
    cut: Duration,
    /// Simulated time to observe the zone after healing, at least 60s (default: until it recovers, at most 180s).
    #[arg(long, value_parser = super::span)]
    watch: Option<Duration>,
    /// After healing, do what AWS's operators did: cut control traffic, stop searches, and add a fifth more nodes.
    #[arg(long)]
    operators: bool,
    /// Comma-separated protections to disable.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "PROTECTION,...")]
    without: Vec<Protection>,
    /// Compare all combinations of protections over this range of seeds, for example 0..10. Protections in --without
    /// stay disabled.
    #[arg(long, value_name = "SEEDS", value_parser = super::seed_range)]
    #[arg(conflicts_with = "seed")]
    compare: Option<Range<u64>>,
    /// Compare only these combinations: all on, each one off, and all off.
    #[arg(long, requires = "compare")]
    one_by_one: bool,
    /// Compare only the eight combinations of the three protections that AWS named; the search budget is toggled with
    /// the backoff.
    #[arg(long, requires = "compare", conflicts_with = "one_by_one")]
    three: bool,
    /// Plot stuck volumes over time to this file.
    #[arg(long, value_name = "FILE.svg", value_parser = ashlar_cli_base::output_file::plot())]
    plot: Option<PathBuf>,
    /// Cache each run's result in this folder, so that an interrupted comparison can resume.
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
}

/// Protections that can be switched off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Protection {
    /// Rate-limit placement searches, per node and during a large interruption.
    SearchBudget,
    /// Reserve free space for rebuilding lost replicas.
    Headroom,
    /// Back off searches and prefer former replicas.
    Backoff,
    /// Nodes can close any number of requests at once without crashing.
    SafeClose,
    /// All of them.
    All,
}

impl AprilArgs {
    fn april(&self) -> April {
        let is_on = |protection| {
            !self.without.iter().any(|off| [protection, Protection::All].contains(off))
        };
        let protections = Protections {
            search_budget: is_on(Protection::SearchBudget),
            headroom: is_on(Protection::Headroom),
            backoff: is_on(Protection::Backoff),
            safe_close: is_on(Protection::SafeClose),
        };
        let (nodes, volumes, cut) = (self.nodes, self.volumes, self.cut);
        let (watched, to_the_end) =
            (self.watch.unwrap_or(April::USUAL.watched), self.watch.is_some());
        April { nodes, volumes, cut, watched, to_the_end, operators: self.operators, protections }
    }
}

/// Runs the command.
///
/// # Errors
/// If an invariant was violated, such as by a lost acknowledged write, or the plot cannot be written.
pub(crate) fn run(arguments: &AprilArgs, output: &Renderer) -> Result<(), Failure> {
    arguments.plot.as_deref().map_or(Ok(()), try_file)?;
    sweep::name_case_on_panic();
    let (april, kept) = (arguments.april(), RunCache::open(arguments.keep.as_deref())?);
    let drawn = |curves: &[Curve], report: Option<&AprilReport>| {
        let (Some(file), Some(report)) = (&arguments.plot, report) else { return Ok(()) };
        write(file, &curves::svg(curves, &report.moments()))
    };
    if let Some(seeds) = &arguments.compare {
        let mut combinations = compare::combinations(april.protections, arguments.one_by_one);
        combinations.retain(|one| !arguments.three || one.search_budget == one.backoff);
        let runs = compare::run(april, &combinations, seeds, &kept);
        output.show(&compare::CompareView::new(april, seeds, &runs))?;
        drawn(&compare::curves(&runs), runs.first())?;
        return verdict(&runs);
    }
    let report = kept.run(arguments.seed, april);
    let view = AprilView { figures: Figures::of(&[&report]), report };
    output.show(&view)?;
    drawn(&[curve_of(&[&view.report])], Some(&view.report))?;
    verdict(&[view.report])
}

/// `ashlar sim run --scenario april-2011`: a large zone with all protections.
///
/// # Errors
/// If an invariant was violated or a guarantee not met.
pub(super) fn run_large(seed: u64, output: &Renderer) -> Result<(), Failure> {
    sweep::name_case_on_panic();
    let report = begin(seed, April::LARGE);
    let view = AprilView { figures: Figures::of(&[&report]), report };
    output.show(&view)?;
    verdict(&[view.report])
}

/// Interval between progress lines.
const PROGRESS_EVERY: Duration = Duration::from_secs(10);

/// Runs it once.
pub(super) fn begin(seed: u64, april: April) -> AprilReport {
    let off = off(april.protections).join(",");
    let without = if off.is_empty() { String::new() } else { format!(" --without {off}") };
    let (nodes, volumes, cut) = (april.nodes, april.volumes, april.cut.as_secs());
    let watch = april.to_the_end.then(|| format!(" --watch {}s", april.watched.as_secs()));
    let watch = watch.unwrap_or_default() + if april.operators { " --operators" } else { "" };
    sweep::begin_case(format!(
        "ashlar sim april-2011 --seed {seed} --nodes {nodes} --volumes {volumes} --cut \
         {cut}s{watch}{without}"
    ));
    // A large zone takes minutes.
    let shown = Cell::new(Instant::now());
    replay_april(seed, april, &|seen| {
        if shown.get().elapsed() >= PROGRESS_EVERY && io::stderr().is_terminal() {
            shown.set(Instant::now());
            let Sample { seconds, stuck, degraded, searches, .. } = seen;
            let line =
                format!("{seconds} s: {stuck} stuck, {degraded} degraded, {searches} searches");
            // If standard error is closed, continue without progress.
            writeln!(io::stderr(), "seed {seed}{without}, {line}").ok();
        }
    })
}

/// Protections as they are written on the command line, and whether each is on.
const fn named(protections: Protections) -> [(&'static str, bool); 4] {
    [
        ("search-budget", protections.search_budget),
        ("headroom", protections.headroom),
        ("backoff", protections.backoff),
        ("safe-close", protections.safe_close),
    ]
}

/// The disabled protections.
pub(super) fn off(protections: Protections) -> Vec<&'static str> {
    let all = named(protections).into_iter();
    all.filter(|(_, is_on)| !is_on).map(|(name, _)| name).collect()
}

pub(super) const fn on_or_off(on: bool) -> &'static str {
    if on { "on" } else { "off" }
}

/// Checks that no invariant was violated, and that runs with all protections met every guarantee.
fn verdict(runs: &[AprilReport]) -> Result<(), Failure> {
    let rules = |run: &AprilReport| [run.broken.clone(), run.missed()].concat();
    let broken = runs.iter().flat_map(|run| rules(run).into_iter().map(|rule| (run.seed, rule)));
    let failure = Failure::new(FailureKind::Error, "a replay of April 2011 violates an invariant");
    match broken.min() {
        Some((seed, rule)) => Err(failure.because(format!("seed {seed}: {rule}"))),
        None => Ok(()),
    }
}

/// Rejects an unwritable file up front, because a run takes minutes. Leaves the file's content intact.
fn try_file(file: &Path) -> Result<(), Failure> {
    let opened = File::options().create(true).append(true).open(file);
    opened.map(drop).map_err(|error| not_written(file, &error))
}

fn write(file: &Path, text: &str) -> Result<(), Failure> {
    fs::write(file, text).map_err(|error| not_written(file, &error))
}

fn not_written(file: &Path, error: &io::Error) -> Failure {
    Failure::new(FailureKind::Error, format!("write {}", file.display())).because(error)
}

/// Stuck volumes over time, in percent, on average over some runs.
pub(super) fn curve_of(runs: &[&AprilReport]) -> Curve {
    let protections = runs.first().map_or(Protections::ALL, |run| run.protections);
    let off = off(protections);
    let mut on = named(protections).into_iter().filter(|(_, is_on)| *is_on).map(|(name, _)| name);
    let name = match (on.next(), on.next()) {
        (None, _) => "no protections".to_owned(),
        (Some(alone), None) => format!("only {alone}"),
        _ if off.is_empty() => "all protections".to_owned(),
        _ => format!("without {}", off.join(", ")),
    };
    let last = runs.iter().filter_map(|run| run.timeline.last()).map(|seen| seen.seconds).max();
    let at = |second| mean(runs, |run| stuck_percent(&run.at(second)));
    Curve { name, values: (0..=last.unwrap_or(0)).map(at).collect() }
}

/// The results of a run, or the average of several.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Figures {
    /// Average percentage of volumes stuck while the nodes were cut off.
    pub(super) stuck_percent_while_cut: f64,
    /// The same a minute after the networks were back.
    pub(super) stuck_percent_minute_later: f64,
    /// The same at the end of the run.
    pub(super) stuck_percent_in_the_end: f64,
    /// Placement searches per node per second in the first minute after the cut.
    pub(super) searches_per_node_second: f64,
    /// Total searches per volume that was degraded at the worst moment.
    pub(super) searches_per_degraded_volume: f64,
    /// Copied to restore replicas.
    pub(super) copied_mib: f64,
    /// Longest time that a write took or waited; of several runs the longest.
    pub(super) longest_write_seconds: f64,
    /// Nodes that crashed when they closed requests.
    pub(super) crashes: f64,
    /// Calls in other zones that failed.
    pub(super) other_zones_failed: f64,
    /// 99th-percentile latency of calls in other zones, before the outage and since.
    pub(super) other_zones_p99_millis: (f64, f64),
    /// How often the 2011 API, shared by all zones, would have run out of threads.
    pub(super) shared_api_outages: f64,
    /// Runs that violated an invariant, such as by losing an acknowledged write.
    pub(super) runs_with_a_broken_rule: usize,
}

impl Figures {
    pub(super) fn of(runs: &[&AprilReport]) -> Self {
        let millis = |micros: u64| as_f64(micros) / 1_000.0;
        let longest = runs.iter().map(|run| run.longest_write_millis).max();
        Self {
            stuck_percent_while_cut: mean(runs, |run| {
                let cut = run.cut_at..run.healed_at;
                let seen = run.timeline.iter().filter(|seen| cut.contains(&seen.seconds));
                let percents: Vec<f64> = seen.map(stuck_percent).collect();
                percents.iter().sum::<f64>() / as_f64(percents.len() as u64).max(1.0)
            }),
            stuck_percent_minute_later: mean(runs, |run| {
                stuck_percent(&run.at(run.healed_at + 60))
            }),
            stuck_percent_in_the_end: mean(runs, |run| stuck_percent(&run.at(u64::MAX))),
            searches_per_node_second: mean(runs, |run| {
                let searches = run.at(run.cut_at + 60).searches - run.at(run.cut_at).searches;
                as_f64(searches) / 60.0 / f64::from(run.nodes)
            }),
            searches_per_degraded_volume: mean(runs, |run| {
                let degraded = run.timeline.iter().map(|seen| seen.degraded).max().unwrap_or(0);
                as_f64(run.at(u64::MAX).searches) / as_f64(degraded.max(1))
            }),
            copied_mib: mean(runs, |run| mib(run.at(u64::MAX).copied_bytes)),
            longest_write_seconds: millis(longest.unwrap_or(0)),
            crashes: mean(runs, |run| as_f64(run.crashes)),
            other_zones_failed: mean(runs, |run| as_f64(run.other_zones.failed)),
            other_zones_p99_millis: (
                mean(runs, |run| millis(run.other_zones.p99_micros_before)),
                mean(runs, |run| millis(run.other_zones.p99_micros_since)),
            ),
            shared_api_outages: mean(runs, |run| as_f64(run.shared_api_outages().len() as u64)),
            runs_with_a_broken_rule: runs.iter().filter(|run| !run.broken.is_empty()).count(),
        }
    }
}

fn mean(runs: &[&AprilReport], value: impl Fn(&AprilReport) -> f64) -> f64 {
    let sum: f64 = runs.iter().copied().map(value).sum();
    sum / as_f64(runs.len() as u64).max(1.0)
}

fn stuck_percent(seen: &Sample) -> f64 {
    100.0 * as_f64(seen.stuck) / as_f64(seen.volumes.max(1))
}

fn mib(bytes: u64) -> f64 {
    as_f64(bytes) / f64::from(1 << 20)
}

#[allow(clippy::cast_precision_loss, reason = "display only: three digits are enough")]
const fn as_f64(number: u64) -> f64 {
    number as f64
}

/// Printable view of one run.
#[derive(Debug, Serialize)]
struct AprilView {
    figures: Figures,
    report: AprilReport,
}

impl AprilView {
    /// The zone's state every ten seconds, and at each notable event.
    fn timeline(&self) -> String {
        let report = &self.report;
        let what = |second| {
            let happened = report.moments().into_iter().find(|(at, _)| *at == second);
            happened.map_or("", |(_, what)| what)
        };
        let is_shown = |seen: &&Sample| {
            seen.seconds.is_multiple_of(ROW_EVERY) || !what(seen.seconds).is_empty()
        };
        let mut before = Sample::default();
        let row = |seen: &Sample| {
            let seconds = (seen.seconds - before.seconds).max(1);
            let searches = as_f64(seen.searches - before.searches) / as_f64(seconds);
            before = *seen;
            [
                format!("{} s", seen.seconds),
                seen.stuck.to_string(),
                seen.degraded.to_string(),
                format!("{:.2}", searches / f64::from(report.nodes)),
                format!("{:.1}", mib(seen.copied_bytes)),
                seen.creates_waiting.to_string(),
                seen.nodes_down.to_string(),
                what(seen.seconds).to_owned(),
            ]
        };
        let header = [
            "TIME",
            "STUCK",
            "DEGRADED",
            "SEARCHES/NODE/S",
            "COPIED MIB",
            "TO CREATE",
            "NODES DOWN",
            "WHAT HAPPENS",
        ];
        columns(header, report.timeline.iter().filter(is_shown).map(row))
    }

    fn measures(&self) -> String {
        let (figures, report) = (&self.figures, &self.report);
        let is_on = |on: bool| String::from(on_or_off(on));
        let on = report.protections;
        let (before, since) = figures.other_zones_p99_millis;
        let broken: Option<String> =
            report.broken.first().map(|rule| rule.chars().take(200).collect());
        let outages = report.shared_api_outages().into_iter();
        let outages: Vec<String> =
            outages.map(|it| format!("{} to {} s", it.start, it.end)).collect();
        let outages = if outages.is_empty() { "never".to_owned() } else { outages.join(", ") };
        let rows = [
            ("search budget", is_on(on.search_budget)),
            ("headroom", is_on(on.headroom)),
            ("backoff, former replicas first", is_on(on.backoff)),
            ("safe close", is_on(on.safe_close)),
            ("stuck while cut off", format!("{:.1} %", figures.stuck_percent_while_cut)),
            ("stuck a minute later", format!("{:.1} %", figures.stuck_percent_minute_later)),
            ("stuck at the end", format!("{:.1} %", figures.stuck_percent_in_the_end)),
            (
                "searches per node per second",
                format!("{:.2} in the first minute", figures.searches_per_node_second),
            ),
            (
                "searches per degraded volume",
                format!("{:.2}", figures.searches_per_degraded_volume),
            ),
            ("copied", format!("{:.1} MiB", figures.copied_mib)),
            ("longest write stall", format!("{:.1} s", figures.longest_write_seconds)),
            ("nodes crashed", report.crashes.to_string()),
            ("failed calls in other zones", report.other_zones.failed.to_string()),
            ("p99 of calls there", format!("{before:.1} ms before, {since:.1} ms since")),
            ("the API of 2011 would fail", outages),
            (
                "violated invariants",
                broken.unwrap_or_else(|| "none: no acknowledged write was lost".into()),
            ),
        ];
        columns(["MEASURE", "VALUE"], rows.map(|(name, value)| [name.to_owned(), value]))
    }
}

impl Show for AprilView {
    fn table(&self) -> String {
        format!("{}\n\n{}", self.timeline(), self.measures())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(stuck: [u64; 4]) -> AprilReport {
        let sample = |(seconds, stuck)| Sample { seconds, volumes: 10, stuck, ..Sample::default() };
        AprilReport {
            seed: 1,
            nodes: 8,
            protections: Protections::NONE,
            shifted_at: 0,
            cut_at: 1,
            operators: false,
            healed_at: 3,
            timeline: (0..).zip(stuck).map(sample).collect(),
            longest_write_millis: 1_500,
            crashes: 2,
            other_zones: ashlar_sim::OtherZones::default(),
            broken: Vec::new(),
        }
    }

    #[test]
    fn figures_are_those_of_the_run_and_the_mean_of_several() {
        let (one, other) = (report([0, 4, 2, 1]), report([0, 8, 8, 3]));
        let figures = Figures::of(&[&one]);
        assert!((figures.stuck_percent_while_cut - 30.0).abs() < 1e-9);
        assert!((figures.stuck_percent_minute_later - 10.0).abs() < 1e-9);
        let both = Figures::of(&[&one, &other]);
        assert!((both.stuck_percent_while_cut - 55.0).abs() < 1e-9);
        assert!((both.longest_write_seconds - 1.5).abs() < 1e-9);
        assert_eq!(curve_of(&[&one, &other]).values.len(), 4);
        assert_eq!(curve_of(&[&one]).name, "no protections");
        let name = |protections| curve_of(&[&AprilReport { protections, ..one.clone() }]).name;
        assert_eq!(name(Protections::ALL), "all protections");
        assert_eq!(name(Protections { headroom: true, ..Protections::NONE }), "only headroom");
        assert_eq!(name(Protections { headroom: false, ..Protections::ALL }), "without headroom");
    }

    #[test]
    fn a_drawing_stays_until_there_is_another_one() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("april.svg");
        try_file(&file).unwrap();
        write(&file, "drawn").unwrap();
        try_file(&file).unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "drawn");
        try_file(folder.path()).unwrap_err();
    }

    #[test]
    fn a_replay_is_shown_with_its_moments_and_protections() {
        let report = report([0, 4, 2, 1]);
        let figures = Figures::of(&[&report]);
        let shown = AprilView { figures, report }.table();
        for wanted in ["traffic shifted", "cut off", "healed", "headroom", "1.5 s"] {
            assert!(shown.contains(wanted), "{wanted}: {shown}");
        }
    }
}
