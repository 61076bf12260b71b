//! Runs many seeds on all CPU cores, with progress, and shows how to replay each failure.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::ops::Range;
use std::panic;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::render::{Renderer, Show, columns};
use ashlar_sim::{SimOptions, SimOutcome, Tally};
use serde::Serialize;

use super::{SHRINKING_RUNS_MAX, SimulationOptions, seed_failure};

/// Largest number of failures shown in detail.
const FAILURES_SHOWN_MAX: usize = 20;
/// Interval between lines of progress.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);

/// The seeds to run.
pub(super) struct SweepRequest {
    pub(super) seeds: Range<u64>,
    pub(super) jobs: usize,
    pub(super) what: SimulationOptions,
    /// Run all seeds even if some fail.
    pub(super) keep_going: bool,
}

/// Runs the seeds.
///
/// # Errors
/// If a seed violates an invariant.
pub(super) fn run(request: &SweepRequest, output: &Renderer) -> Result<(), Failure> {
    name_case_on_panic();
    let sweep = Sweep::new(request);
    thread::scope(|scope| {
        for _ in 0..request.jobs {
            scope.spawn(|| sweep.work());
        }
    });
    let seconds = sweep.began.elapsed().as_secs_f64();
    let totals = sweep.totals.into_inner().unwrap_or_else(PoisonError::into_inner);
    match totals.failed.first_key_value() {
        None => output.show(&SweepView::new(request, &totals, seconds)),
        Some((seed, outcome)) if !request.keep_going => {
            let options = request.what.options(*seed);
            Err(seed_failure(ashlar_sim::shrink(options, SHRINKING_RUNS_MAX), outcome))
        }
        Some(_) => Err(sweep_failure(request, &totals)),
    }
}

/// The failures, each reduced and with the command that replays it.
fn sweep_failure(request: &SweepRequest, totals: &Totals) -> Failure {
    let (failed, run) = (totals.failed.len(), totals.run);
    let mut failure =
        Failure::new(FailureKind::Error, format!("{failed} of {run} seeds violate an invariant"));
    for (seed, outcome) in totals.failed.iter().take(FAILURES_SHOWN_MAX) {
        let options = ashlar_sim::shrink(request.what.options(*seed), SHRINKING_RUNS_MAX);
        let rule = outcome.violations.first().map_or("", |violation| violation.rule);
        failure = failure.because(format!("{rule}: {} --log", options.replay_command()));
    }
    failure
}

thread_local! {
    /// The command that replays what this thread is running.
    static CASE: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Prints the command that replays this thread's run if it panics.
pub(super) fn name_on_panic(command: &str) {
    begin_case(format!("{command} --log"));
    name_case_on_panic();
}

/// Records the command that replays the run this thread is starting.
pub(super) fn begin_case(command: String) {
    CASE.set(Some(command));
}

/// A core that detects an invalid state panics, which ends the process. This prints the seed that
/// led there.
pub(super) fn name_case_on_panic() {
    let end = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if let Some(command) = CASE.take() {
            let line = format!("error: assertion failed\n  try: {command}");
            // If standard error is closed, the panic message is lost too.
            writeln!(std::io::stderr(), "{line}").ok();
        }
        end(info);
    }));
}

/// Distributes the seeds over the threads, and collects the results.
struct Sweep<'a> {
    request: &'a SweepRequest,
    next: AtomicU64,
    stop: AtomicBool,
    began: Instant,
    totals: Mutex<Totals>,
}

struct Totals {
    run: u64,
    writes: u64,
    reads: u64,
    events: u64,
    simulated: Duration,
    tally: Tally,
    failed: BTreeMap<u64, SimOutcome>,
    last_progress: Instant,
}

impl<'a> Sweep<'a> {
    fn new(request: &'a SweepRequest) -> Self {
        let totals = Totals {
            run: 0,
            writes: 0,
            reads: 0,
            events: 0,
            simulated: Duration::ZERO,
            tally: Tally::default(),
            failed: BTreeMap::new(),
            last_progress: Instant::now(),
        };
        Self {
            request,
            next: AtomicU64::new(request.seeds.start),
            stop: AtomicBool::new(false),
            began: Instant::now(),
            totals: Mutex::new(totals),
        }
    }

    fn work(&self) {
        while !self.stop.load(Ordering::Relaxed) {
            let seed = self.next.fetch_add(1, Ordering::Relaxed);
            if seed >= self.request.seeds.end {
                return;
            }
            let options: SimOptions = self.request.what.options(seed);
            begin_case(format!("{} --log", options.replay_command()));
            let outcome = ashlar_sim::run(options);
            let mut totals = self.totals.lock().unwrap_or_else(PoisonError::into_inner);
            totals.take(seed, outcome);
            if !totals.failed.is_empty() && !self.request.keep_going {
                // Other threads finish the lower seeds that they are running.
                self.stop.store(true, Ordering::Relaxed);
            }
            self.show_progress(&mut totals);
        }
    }

    /// Prints a line of progress from time to time if standard error is a terminal.
    fn show_progress(&self, totals: &mut Totals) {
        if totals.last_progress.elapsed() < PROGRESS_EVERY || !std::io::stderr().is_terminal() {
            return;
        }
        totals.last_progress = Instant::now();
        let seconds = self.began.elapsed().as_secs_f64();
        let all = self.request.seeds.end - self.request.seeds.start;
        let (run, failed) = (totals.run, totals.failed.len());
        let rate = rate_of(run, seconds);
        let line = format!("{run} of {all} seeds, {rate:.1}/s, {failed} failed");
        // If standard error is closed, continue without progress.
        writeln!(std::io::stderr(), "{line}").ok();
    }
}

#[allow(clippy::cast_precision_loss, reason = "display only: three digits are enough")]
fn rate_of(count: u64, seconds: f64) -> f64 {
    count as f64 / seconds.max(1e-3)
}

impl Totals {
    fn take(&mut self, seed: u64, outcome: SimOutcome) {
        self.run += 1;
        self.writes += outcome.writes;
        self.reads += outcome.reads;
        self.events += outcome.events;
        self.simulated += outcome.simulated;
        self.tally.add(&outcome.tally);
        if !outcome.violations.is_empty() {
            self.failed.insert(seed, outcome);
        }
    }
}

/// Printable view of a successful sweep.
#[derive(Debug, Serialize)]
struct SweepView {
    first_seed: u64,
    seeds: u64,
    writes: u64,
    reads: u64,
    events: u64,
    simulated_seconds: f64,
    faults: u64,
    seconds: f64,
    events_per_second: f64,
    tally: BTreeMap<String, u64>,
}

impl SweepView {
    fn new(request: &SweepRequest, totals: &Totals, seconds: f64) -> Self {
        Self {
            first_seed: request.seeds.start,
            seeds: totals.run,
            writes: totals.writes,
            reads: totals.reads,
            events: totals.events,
            simulated_seconds: totals.simulated.as_secs_f64(),
            faults: totals.tally.faults(),
            seconds,
            events_per_second: rate_of(totals.events, seconds),
            tally: totals.tally.iter().map(|(what, count)| (what.to_owned(), count)).collect(),
        }
    }
}

impl Show for SweepView {
    fn table(&self) -> String {
        let row = |name: &str, value: String| [name.to_owned(), value];
        let mut rows = vec![
            row("seeds", format!("{} from {}, no invariant violated", self.seeds, self.first_seed)),
            row("blocks written", self.writes.to_string()),
            row("blocks read and checked", self.reads.to_string()),
            row("events", self.events.to_string()),
            row("events per second", format!("{:.0}", self.events_per_second)),
            row("simulated", format!("{:.0} s", self.simulated_seconds)),
            row("faults", self.faults.to_string()),
            row("took", format!("{:.1} s", self.seconds)),
        ];
        rows.extend(self.tally.iter().map(|(what, count)| row(what, count.to_string())));
        columns(["MEASURE", "VALUE"], rows)
    }
}
