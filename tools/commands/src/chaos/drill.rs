//! `ashlar chaos drill`: runs a scenario against a region in use, with safety limits.

use std::path::PathBuf;
use std::time::Duration;

use ashlar_admin::{Failure, FailureKind};
use ashlar_chaos::RunNotice;
use ashlar_chaos::drill::{
    Abort, DrillError, DrillOptions, DrillReport, HEALED_WITHIN, PlannedFault, Preview,
    WatchedVolume,
};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show, columns};
use ashlar_cli_base::{completion, connect, logging};
use ashlar_host::process;
use ashlar_host::process::StopSignals;
use serde::Serialize;

use super::cleanup_process::CleanupProcess;
use super::notices::Notices;
use super::rounds::RoundsProgress;
use super::{RegionArgs, check_file, conclude, load_text, report_table, verdict, write_report};

/// Options of `ashlar chaos drill`.
#[derive(Debug, clap::Args)]
pub struct DrillArgs {
    /// Scenario name; see `ashlar chaos list`.
    #[arg(required_unless_present = "file", conflicts_with = "file")]
    name: Option<String>,
    /// Custom scenario file.
    #[arg(long, value_name = "SCENARIO.toml")]
    file: Option<PathBuf>,
    /// Nodes that may be targeted, for example node-1,node-2. Other nodes are never targeted.
    #[arg(long, value_delimiter = ',', required_unless_present = "members")]
    #[arg(add = completion::nodes())]
    nodes: Vec<String>,
    /// Control-plane members that may be targeted, for example member-1 (default: none).
    #[arg(long, value_delimiter = ',', add = completion::members())]
    members: Vec<String>,
    /// Volumes to monitor, by id or name. The drill never writes to them.
    #[arg(long, value_delimiter = ',', required = true, add = completion::volumes())]
    volumes: Vec<String>,
    /// Time limit of the drill, in minutes.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=60))]
    minutes: u64,
    /// Maximum request latency, such as 4s or 500ms (default: set by the scenario).
    #[arg(long, value_name = "TIME", value_parser = super::stall_limit)]
    stall_max: Option<Duration>,
    /// Run the checks and show the possible targets, but inject no faults.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    place: RegionArgs,
    /// Target zone (default: the first).
    #[arg(long, add = completion::zones())]
    zone: Option<String>,
    /// Also write a report to this file: HTML, or JSON if the name ends in .json.
    #[arg(long, value_name = "FILE", value_parser = ashlar_cli_base::output_file::report())]
    report: Option<PathBuf>,
}

impl DrillArgs {
    fn options(&self) -> DrillOptions {
        DrillOptions {
            zone: self.zone.clone(),
            nodes: self.nodes.clone(),
            members: self.members.clone(),
            volumes: self.volumes.clone(),
            lasts_max: Duration::from_secs(60 * self.minutes),
            stall_max: self.stall_max,
        }
    }

    fn explain(&self, what: &str, error: DrillError) -> Failure {
        let failed = |kind| Failure::new(kind, what).because(&error);
        match error {
            DrillError::Unknown { .. } => failed(FailureKind::NotFound).try_next("ashlar status"),
            DrillError::TooMuch { .. } => failed(FailureKind::Usage),
            DrillError::NotHealthy { .. } => {
                failed(FailureKind::Conflict).try_next("`ashlar health` shows what is wrong")
            }
            DrillError::Run(error) => self.place.explain(what, error),
        }
    }
}

/// Runs the command.
///
/// # Errors
/// If the drill cannot start, is aborted, or fails.
pub(super) fn run(
    arguments: &DrillArgs,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    // Logs also go to the terminal, which may block. The report records what went wrong.
    logging::start("error");
    let scenario = super::scenario(arguments.file.as_deref(), arguments.name.as_deref())?;
    if let Some(file) = &arguments.report {
        check_file(file)?;
    }
    let mut options = arguments.options();
    let region = match arguments.place.installed(global)? {
        Some(control) => {
            let zone = options.zone.insert(control.meant(arguments.zone.clone())?);
            let longest = scenario.steps.iter().map(|step| step.lasts).max().unwrap_or_default();
            super::installed::find(
                &control,
                Some((zone, longest)),
                arguments.place.dir.join(super::INSTALLED_FILE),
            )?
        }
        None => arguments.place.region()?,
    };
    let what = format!("drill {}", scenario.name);
    let runtime = connect::runtime()?;

    let preview = runtime.block_on(ashlar_chaos::drill::preview(&region, &scenario, &options));
    let preview = PreviewView(preview.map_err(|error| arguments.explain(&what, error))?);
    if arguments.dry_run {
        return output.show(&preview);
    }
    let progress = RoundsProgress::new(output.format());
    progress.print_line(&preview.table());
    let notices = Notices::start(move |notice| match notice {
        Some(RunNotice::Event(line)) => progress.print_line(&line),
        Some(RunNotice::Load(load)) => progress.change(&load_text(load)),
        // Only multi-run commands have rounds.
        Some(RunNotice::Round { .. }) => {}
        None => progress.end(),
    });
    let notices =
        notices.map_err(|error| Failure::new(FailureKind::Error, &what).because(error))?;
    let notice = |notice| notices.push(notice);
    let guardian = CleanupProcess::start(&arguments.place, global)?;
    let report = runtime.block_on(async {
        let mut signals = StopSignals::new()?;
        // A suspended drill could not monitor the region.
        process::ignore_suspension()?;
        let stop = signals.wait();
        let drill = ashlar_chaos::drill::drill(&region, &scenario, preview.0, &notice, stop);
        drill.await.map_err(|error| arguments.explain(&what, error))
    });
    drop(guardian);
    notices.end();
    let view = DrillView(report?);
    // Print the result first, as for a run.
    let shown = output.show(&view);
    let file = arguments.report.as_deref();
    let written = file.map_or(Ok(()), |file| write_report(file, &view.0, || view.0.html()));
    shown?;
    conclude(check(&view.0, &arguments.place), written)
}

/// An aborted drill and a failed verdict are failures of the command.
fn check(report: &DrillReport, place: &RegionArgs) -> Result<(), Failure> {
    let Some(abort) = &report.aborted else {
        return report.verdict.as_ref().map_or(Ok(()), verdict);
    };
    let what = format!("the drill {} was aborted", report.preview.scenario);
    let failure = Failure::new(FailureKind::Error, what).because(abort);
    Err(match abort {
        Abort { left: Some(_), .. } => {
            failure.try_next(format!("ashlar chaos clean --dir {}", place.dir.display()))
        }
        abort if !abort.is_in_time() => {
            let limit = HEALED_WITHIN.as_secs();
            failure.because(format!("reverting the faults took more than {limit} s"))
        }
        _ => failure,
    })
}

/// Printable view of the possible targets.
#[derive(Debug, Serialize)]
#[serde(transparent)]
struct PreviewView(Preview);

impl Show for PreviewView {
    fn table(&self) -> String {
        let Preview { scenario, about, backend, zone, may_strike, .. } = &self.0;
        let row = |fault: &PlannedFault| {
            let PlannedFault { at_seconds, for_seconds, fault, target, may_strike } = fault;
            let [at, lasts] = [at_seconds, for_seconds].map(|seconds| format!("{seconds:.1} s"));
            [at, lasts, fault.clone(), target.clone(), may_strike.join(", ")]
        };
        let volume = |volume: &WatchedVolume| {
            let WatchedVolume { name, chunks, chunks_there, primaries_there } = volume;
            [
                name.clone(),
                chunks.to_string(),
                chunks_there.to_string(),
                primaries_there.to_string(),
            ]
        };
        let volumes = ["WATCHED VOLUME", "CHUNKS", "WITH COPIES THERE", "PRIMARY THERE"];
        [
            format!("{scenario} in zone {zone} ({backend}): {about}"),
            format!("faults are injected only into: {}", may_strike.join(", ")),
            String::new(),
            columns(["AT", "FOR", "FAULT", "TARGET", "MAY STRIKE"], self.0.faults.iter().map(row)),
            String::new(),
            columns(volumes, self.0.volumes.iter().map(volume)),
            String::new(),
            others(&self.0),
            format!(
                "aborted after {:.0} min, or when a request waits for {:.0} s",
                self.0.seconds_max / 60.0,
                self.0.stall_max_seconds
            ),
        ]
        .join("\n")
    }
}

/// How many other volumes the drill affects.
fn others(preview: &Preview) -> String {
    let others = format!("{} other volumes have replicas there", preview.other_volumes);
    match preview.unknown_volumes {
        0 => others,
        unknown => format!("{others}; {unknown} more were not checked"),
    }
}

/// Printable view of the result.
#[derive(Debug, Serialize)]
#[serde(transparent)]
struct DrillView(DrillReport);

impl Show for DrillView {
    fn table(&self) -> String {
        let row = |(volume, longest): (&String, &f64)| [volume.clone(), format!("{longest:.1} s")];
        let reads =
            columns(["WATCHED VOLUME", "LONGEST READ"], self.0.longest_reads.iter().map(row));
        let verdict = self.0.verdict.as_ref().map(report_table);
        let aborted = self.0.aborted.as_ref().map(Abort::to_string);
        let parts = std::iter::once(reads).chain(verdict).chain(aborted);
        parts.collect::<Vec<_>>().join("\n\n")
    }
}
