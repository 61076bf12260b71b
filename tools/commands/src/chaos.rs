//! `ashlar chaos`: injects faults into a running region and checks its behaviour.
//!
//! Faults, workload and verdict are in `tools/chaos/`. This file finds the region, shows progress and prints results.
//! See `run.rs`, `soak.rs` and `replay.rs` for runs, and `drill.rs` for drills.

use std::cell::OnceCell;
use std::fs;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ashlar_admin::{Failure, FailureKind};
use ashlar_chaos::region::backends::{
    BackendKind as RegionKind, Capabilities, RunningRegion, compose, installed, serve_disk,
};
use ashlar_chaos::region::undo::UndoLog;
use ashlar_chaos::report::{Injection, RunReport};
use ashlar_chaos::scenario::{Scenario, ScenarioError};
use ashlar_chaos::{ChaosError, CheckResult, LoadStatus, RunNotice};
use ashlar_cli_base::connect;

use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Format, Renderer, Show, columns};
use ashlar_env::span::parse_span;
use ashlar_host::process;
use clap::Subcommand;
use indicatif::ProgressBar;
use serde::Serialize;

mod cleanup_process;
mod drill;
mod notices;
mod outage;
mod own_region;
mod replay;
mod rounds;
mod run;
mod soak;

/// State file for runs against containers.
const COMPOSE_FILE: &str = "chaos-compose.jsonl";
/// The same for an installed cluster.
const INSTALLED_FILE: &str = "chaos-installed.jsonl";

/// For those who try it in a container.
const ON_THE_HOST: &str = "for containers, run it on their host, in the folder of docker-compose.yml: \
                           `docker cp $(docker-compose ps -q client):/usr/bin/ashlar .` gets the program";

/// Commands for failure injection.
#[derive(Debug, Subcommand)]
pub enum ChaosCommand {
    /// List the scenarios.
    List,
    /// Run fault scenarios against a running region. Exits with 0 if they pass, 1 if not.
    ///
    /// Creates a volume, runs I/O on it while injecting faults, reverts the faults, and deletes the volume. The faults
    /// also affect the zone's other volumes. Full-zone scenarios, such as april-2011, start their own region if none is
    /// running in `--dir`. A failed run keeps damaged volumes, and the folder of its own region.
    Run(run::ChaosRunArgs),
    /// Run a scenario against a local region in use, with safety limits. Exits with 0 if it passes, 1 if it fails or is
    /// aborted.
    ///
    /// Targets only the named nodes and members, and only if the zone is healthy. Aborts and reverts all faults within
    /// 2 s if the time limit is reached, a request stalls for too long, a volume stops accepting writes, another node
    /// or zone fails, the control plane stops responding, or you press Ctrl-C.
    Drill(drill::DrillArgs),
    /// Run random scenarios for hours. Exits with 0 if all pass, 1 at the first failure.
    ///
    /// Each round is a separate run, started at a random time on the same region. Ctrl-C stops immediately, reverts all
    /// faults, and shows the rounds so far.
    Soak(soak::SoakArgs),
    /// Replay the run in a report and show both verdicts. Exits with 0 if the replay passes, 1 if not.
    ///
    /// Injects the same faults at the same offsets, with the same workload seed. Targets are roles, so the primary may
    /// now be a different node.
    Replay(replay::ChaosReplayArgs),
    /// Clean up after a killed run: revert its faults, and delete its volumes and the region that it started.
    Clean {
        /// Kind of region (default: all that have a killed run).
        #[arg(long, value_enum)]
        backend: Option<BackendArg>,
        /// Folder of the `ashlar dev` region.
        #[arg(long, env = ashlar_dev::FOLDER_VARIABLE, default_value = ashlar_dev::FOLDER)]
        dir: PathBuf,
        /// Wait for EOF on standard input first; used by a drill's cleanup process.
        #[arg(long, hide = true)]
        after_input: bool,
    },
    /// Serve a fault-injection disk; started by `ashlar dev --disks`.
    #[command(hide = true)]
    Disk {
        /// Image file of the disk.
        image: PathBuf,
        /// Mount point.
        folder: PathBuf,
    },
}

/// Parses `--stall-max`.
fn stall_limit(text: &str) -> Result<Duration, &'static str> {
    let limit = parse_span(text).or_else(|| parse_span(&format!("{text}s")));
    limit
        .filter(|limit| limit.as_millis() > 0)
        .ok_or("use a time from 1ms to 3600s, such as 4s or 500ms")
}

/// Options that select the region.
#[derive(Debug, Clone, clap::Args)]
pub struct RegionArgs {
    /// Kind of region (default: that of `ashlar dev` if it runs, otherwise the containers of the current folder).
    #[arg(long, value_enum)]
    backend: Option<BackendArg>,
    #[arg(skip)]
    detected: OnceCell<BackendArg>,
    /// Folder of the `ashlar dev` region.
    #[arg(long, env = ashlar_dev::FOLDER_VARIABLE, default_value = ashlar_dev::FOLDER)]
    dir: PathBuf,
}

/// Kinds of regions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum BackendArg {
    /// The containers of docker-compose.yml in the current folder.
    Compose,
    /// The region of `ashlar dev --netns`, whose networks can be cut.
    Netns,
    /// The region of `ashlar dev`.
    Processes,
    /// The installed cluster that this host or --endpoint names. Only for `drill` and `clean`.
    Installed,
}

impl From<RegionKind> for BackendArg {
    fn from(kind: RegionKind) -> Self {
        match kind {
            RegionKind::Compose => Self::Compose,
            RegionKind::Installed => Self::Installed,
            RegionKind::Netns => Self::Netns,
            RegionKind::Processes => Self::Processes,
        }
    }
}

impl BackendArg {
    /// The command that starts such a region.
    fn start_command(self) -> &'static str {
        match self {
            Self::Compose => "docker-compose up -d",
            Self::Netns => "ashlar dev --netns",
            Self::Processes => "ashlar dev",
            Self::Installed => "ashlar cluster init",
        }
    }
}

/// Runs a command.
///
/// # Errors
/// If there is no region or scenario, or the run fails.
pub fn run(command: &ChaosCommand, global: &GlobalArgs, output: &Renderer) -> Result<(), Failure> {
    process::allow_all_descriptors();
    match command {
        ChaosCommand::List => {
            process::end_on_broken_pipe();
            let all = Scenario::all().map_err(|error| invalid(&error))?;
            output.show(&ScenarioList { scenarios: all.iter().map(ScenarioView::from).collect() })
        }
        ChaosCommand::Run(arguments) => run::run(arguments, output),
        ChaosCommand::Drill(arguments) => drill::run(arguments, global, output),
        ChaosCommand::Soak(arguments) => soak::run(arguments, output),
        ChaosCommand::Replay(arguments) => replay::run(arguments, output),
        ChaosCommand::Clean { backend, dir, after_input: false } => {
            clean(*backend, dir, global, output)
        }
        ChaosCommand::Clean { backend, dir, after_input: true } => {
            cleanup_process::clean_after_input(|| clean(*backend, dir, global, output))
        }
        ChaosCommand::Disk { image, folder } => {
            serve_disk(image, folder).map_err(|error| Failure::caused_by("serve a disk", &error))
        }
    }
}

/// Cleans up each backend, continuing after a failure.
fn clean(
    backend: Option<BackendArg>,
    dir: &Path,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let (mut cleaned, mut outcome) = (CleanView::default(), Ok(()));
    for backend in to_clean(backend, dir) {
        let place = RegionArgs::new(backend, dir.to_owned());
        match place.clean(global) {
            Ok(left) => {
                cleaned.healed.extend(left.faults.values().map(ToString::to_string));
                cleaned.deleted_volumes.extend(left.volumes);
                let crowds = left.crowds.into_iter().map(|(_, prefix)| format!("{prefix}*"));
                cleaned.deleted_volumes.extend(crowds);
                let members = left.members.into_iter();
                cleaned.healed.extend(members.map(|(_, at)| format!("add a member at {at}")));
            }
            Err(failure) => outcome = outcome.and(Err(failure)),
        }
    }
    for folder in
        own_region::abandoned(dir).into_iter().filter(|_| backend != Some(BackendArg::Compose))
    {
        match ashlar_dev::delete(&folder) {
            Ok(()) => cleaned.deleted_regions.push(folder.display().to_string()),
            Err(failure) => outcome = outcome.and(Err(failure)),
        }
    }
    if outcome.is_ok() || !cleaned.is_empty() {
        output.show(&cleaned)?;
    }
    outcome
}

/// The given backend, or else every backend that has a state file.
fn to_clean(backend: Option<BackendArg>, dir: &Path) -> Vec<BackendArg> {
    let files = [
        (BackendArg::Processes, ashlar_dev::CHAOS_FILE),
        (BackendArg::Compose, COMPOSE_FILE),
        (BackendArg::Installed, INSTALLED_FILE),
    ];
    let left = files.into_iter().filter(|(_, file)| dir.join(file).exists());
    backend.map_or_else(|| left.map(|(backend, _)| backend).collect(), |backend| vec![backend])
}

impl RegionArgs {
    fn new(backend: BackendArg, dir: PathBuf) -> Self {
        Self { backend: Some(backend), detected: OnceCell::new(), dir }
    }

    fn backend(&self) -> BackendArg {
        let runs = |backend| {
            Self::new(backend, self.dir.clone())
                .region()
                .is_ok_and(|region| region.is_up().unwrap_or(false))
        };
        // Whoever names a folder means its region. And Compose alone would also look in the parent folders.
        let may_be_compose = self.dir == Path::new(ashlar_dev::FOLDER)
            && (Path::new("docker-compose.yml").exists()
                || std::env::var_os("COMPOSE_FILE").is_some());
        let detect =
            || match may_be_compose && !runs(BackendArg::Processes) && runs(BackendArg::Compose) {
                true => BackendArg::Compose,
                false => BackendArg::Processes,
            };
        self.backend.unwrap_or_else(|| *self.detected.get_or_init(detect))
    }

    /// The region, running or not.
    fn region(&self) -> Result<RunningRegion, Failure> {
        let found = match self.backend() {
            BackendArg::Compose => compose::find(self.dir.join(COMPOSE_FILE)).map_err(|error| {
                Failure::caused_by("find the containers", &error).try_next(ON_THE_HOST)
            })?,
            BackendArg::Netns | BackendArg::Processes => ashlar_dev::region(&self.dir)?,
            BackendArg::Installed => {
                return Err(Failure::new(
                    FailureKind::Usage,
                    "inject faults into an installed cluster",
                )
                .because("that needs the safeguards of a drill")
                .try_next("ashlar chaos drill --backend installed"));
            }
        };
        let region = found.ok_or_else(|| self.nothing_runs("find a region"))?;
        if self.backend() == BackendArg::Netns && region.kind != RegionKind::Netns {
            return Err(Failure::new(FailureKind::Conflict, "cut networks")
                .because(format!("the region in {} was created on loopback", self.dir.display()))
                .try_next("ashlar dev --netns --dir FOLDER, and the same --dir here"));
        }
        Ok(region)
    }

    /// Cleans up after a killed run.
    /// A client for the installed cluster, if that is meant. No other backend gets this host's certificate.
    fn installed(&self, global: &GlobalArgs) -> Result<Option<connect::ZoneClient>, Failure> {
        if self.backend() != BackendArg::Installed {
            return Ok(None);
        }
        if global.secrets.tls_dir.is_none() {
            ashlar_cli_base::secrets::choose(global);
        }
        connect::find(global).map(Some)
    }

    fn clean(&self, global: &GlobalArgs) -> Result<UndoLog, Failure> {
        let region = match self.installed(global)? {
            Some(control) => installed::find(&control, None, self.dir.join(INSTALLED_FILE))?,
            None => self.region()?,
        };
        let left = connect::runtime()?.block_on(ashlar_chaos::clean(&region));
        left.map_err(|error| self.explain("clean up", error))
    }

    fn nothing_runs(&self, what: &str) -> Failure {
        let place = match self.backend() {
            BackendArg::Compose => {
                "no region is running in the current folder's containers".to_owned()
            }
            BackendArg::Installed => "no member answers".to_owned(),
            BackendArg::Netns | BackendArg::Processes => {
                format!("no `ashlar dev` is running in {}", self.dir.display())
            }
        };
        let next = format!("`{}` starts one; {ON_THE_HOST}", self.backend().start_command());
        Failure::new(FailureKind::Unavailable, what)
            .because(place)
            .because("--endpoint is not used, except by `chaos drill --backend installed`")
            .try_next(next)
    }

    fn explain(&self, what: &str, error: ChaosError) -> Failure {
        let failed = |kind| Failure::new(kind, what).because(&error);
        match &error {
            ChaosError::NotUp => self.nothing_runs(what),
            ChaosError::Busy => failed(FailureKind::Conflict),
            ChaosError::NotClean | ChaosError::Left(_) => {
                let dir = self.dir.display();
                failed(FailureKind::Conflict).try_next(format!("ashlar chaos clean --dir {dir}"))
            }
            ChaosError::OtherProject(project) => failed(FailureKind::Conflict)
                .try_next(format!("run it in that project's folder, or with COMPOSE_PROJECT_NAME={project}; if its containers are gone, delete {}", self.dir.join(COMPOSE_FILE).display())),
            ChaosError::Unsupported { .. }
            | ChaosError::Unequipped { equipment: Capabilities::CpuQuota | Capabilities::Mounts, .. } => failed(FailureKind::Usage),
            ChaosError::Unequipped { equipment: Capabilities::Disks | Capabilities::Clocks, .. }
                if self.backend() == BackendArg::Compose =>
            {
                failed(FailureKind::Usage).try_next(
                    "as root, start the containers from the file that `ashlar dev compose --disks --clocks` writes",
                )
            }
            ChaosError::Unequipped { equipment: Capabilities::Disks, .. } => failed(FailureKind::Usage)
                .try_next("as root, `ashlar dev --disks --dir FOLDER`, and the same --dir here"),
            ChaosError::Unequipped { equipment: Capabilities::Clocks, .. } => {
                failed(FailureKind::Usage).try_next("`ashlar dev --clocks` in the same folder")
            }
            ChaosError::Unequipped { equipment: Capabilities::Releases, .. } => failed(FailureKind::Usage)
                .try_next("pass --other-release PROGRAM to `ashlar dev` or `ashlar dev compose`"),
            ChaosError::Unequipped { equipment: Capabilities::Access, .. } => {
                failed(FailureKind::Usage).try_next("run it as root on the host of the Docker engine")
            }
            ChaosError::Unsuitable { region, .. } if self.backend() == BackendArg::Compose => {
                let size = region.replace("--netns ", "");
                failed(FailureKind::Conflict).try_next(format!("`ashlar dev compose {size}` writes the file of a suitable region"))
            }
            ChaosError::Unsuitable { region, .. } => failed(FailureKind::Conflict).try_next(format!(
                "`ashlar dev {region} --dir FOLDER` starts a suitable region; use the same --dir here"
            )),
            ChaosError::NoZone(_) => failed(FailureKind::NotFound).try_next("ashlar zone list"),
            ChaosError::Unreachable { .. } if self.backend() == BackendArg::Compose => {
                failed(FailureKind::Unavailable).try_next(
                    "run it on the host of the Docker engine, which can reach the containers' networks",
                )
            }
            ChaosError::Unreachable { .. } => failed(FailureKind::Unavailable),
            ChaosError::NotWhole(_) => failed(FailureKind::Conflict).try_next("`ashlar status` shows them"),
            ChaosError::Stopped(_) | ChaosError::Other(_) => failed(FailureKind::Error),
        }
    }
}

/// The scenario in a file, or the one with this name.
fn scenario(file: Option<&Path>, name: Option<&str>) -> Result<Scenario, Failure> {
    let scenario = match file {
        Some(file) => Scenario::from_file(file),
        None => Scenario::named(name.unwrap_or_default()),
    };
    scenario.map_err(|error| invalid(&error))
}

/// Writes a report: JSON if the file name ends in `.json`, otherwise HTML.
fn write_report(
    file: &Path,
    report: &impl Serialize,
    page: impl FnOnce() -> String,
) -> Result<(), String> {
    let text = if is_data(file) { serde_json::to_string_pretty(report) } else { Ok(page()) };
    let written = text.map_err(io::Error::from).and_then(|text| fs::write(file, text));
    written.map_err(|error| format!("cannot write {}: {error}", file.display()))
}

fn is_data(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "json")
}

/// A failed verdict takes precedence; a report write error is appended to it.
fn conclude(verdict: Result<(), Failure>, written: Result<(), String>) -> Result<(), Failure> {
    match (verdict, written) {
        (verdict, Ok(())) => verdict,
        (Err(failed), Err(why)) => Err(failed.because(why)),
        (Ok(()), Err(why)) => {
            Err(Failure::new(FailureKind::Error, "write the report (the region passed)")
                .because(why))
        }
    }
}

/// Converts a failed verdict into a command failure.
fn verdict(report: &RunReport) -> Result<(), Failure> {
    if report.passed {
        return Ok(());
    }
    let failure =
        Failure::new(FailureKind::Error, format!("the region did not pass {}", report.scenario));
    let failed = report.checks.iter().filter(|check| !check.passed);
    Err(failed.fold(failure, |failure, check| {
        failure.because(format!("{}: {}", check.name, check.found))
    }))
}

/// Rejects an unwritable report path up front, because a run takes minutes.
fn check_file(file: &Path) -> Result<(), Failure> {
    if file.is_dir() {
        return Err(Failure::new(FailureKind::Usage, format!("write {}", file.display()))
            .because("it is a folder")
            .try_next(format!("--report {}", file.join("report.html").display())));
    }
    match file.parent().filter(|folder| !folder.as_os_str().is_empty()) {
        Some(folder) if !folder.is_dir() => {
            Err(Failure::new(FailureKind::Usage, format!("write {}", file.display()))
                .because(format!("there is no folder {}", folder.display())))
        }
        _ => Ok(()),
    }
}

fn invalid(error: &ScenarioError) -> Failure {
    match error {
        ScenarioError::Unknown(_) => Failure::new(FailureKind::NotFound, "find the scenario")
            .because(error)
            .try_next("ashlar chaos list"),
        ScenarioError::Invalid { .. } => {
            Failure::new(FailureKind::Usage, "read the scenario").because(error)
        }
    }
}

/// Progress display for the workload; hidden if the output is machine-readable or not a terminal.
fn progress(format: Format) -> ProgressBar {
    let is_shown = format == Format::Table && io::stderr().is_terminal();
    if is_shown { ProgressBar::new_spinner() } else { ProgressBar::hidden() }
}

/// Prints a permanent line, to a log or a terminal.
fn print_line(bar: &ProgressBar, format: Format, line: &str) {
    if !bar.is_hidden() {
        bar.println(line);
    } else if format == Format::Table {
        // If standard error is closed, the line is lost.
        drop(writeln!(io::stderr(), "{line}"));
    }
}

fn show(bar: &ProgressBar, format: Format, notice: RunNotice) {
    match notice {
        RunNotice::Event(line) => print_line(bar, format, &line),
        RunNotice::Load(load) => bar.set_message(load_text(load)),
        // Only multi-run commands have rounds.
        RunNotice::Round { .. } => {}
    }
}

fn load_text(load: LoadStatus) -> String {
    format!("{} requests, the oldest has waited {:.1} s", load.requests, load.waits.as_secs_f64())
}

/// Printable view of a scenario.
#[derive(Debug, Serialize)]
struct ScenarioView {
    name: String,
    about: String,
    backends: Vec<RegionKind>,
    /// Options of `ashlar dev` or `ashlar dev compose`, `root`, and `own region`.
    needs: Vec<String>,
    /// `ashlar dev` options for the dedicated region it needs; absent if it can share a region.
    #[serde(skip_serializing_if = "Option::is_none")]
    own_region: Option<String>,
    /// Its region needs `--other-release`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    other_release: bool,
}

impl From<&Scenario> for ScenarioView {
    fn from(scenario: &Scenario) -> Self {
        let word = |needed| match needed {
            Capabilities::Disks => "--disks",
            Capabilities::Clocks => "--clocks",
            Capabilities::Releases => "--other-release",
            Capabilities::Access | Capabilities::CpuQuota | Capabilities::Mounts => "root",
        };
        let mut needs: Vec<String> =
            scenario.needs().into_iter().map(|needed| word(needed).to_owned()).collect();
        needs.dedup();
        if scenario.own_region().is_some() {
            needs.push("own region".to_owned());
        } else if scenario.needs_second_zone() {
            needs.push("--zones 2".to_owned());
        }
        Self {
            needs,
            name: scenario.name.clone(),
            about: scenario.about.clone(),
            backends: scenario.backends(),
            own_region: scenario.own_region().map(str::to_owned),
            other_release: scenario.needs().contains(&Capabilities::Releases),
        }
    }
}

#[derive(Debug, Serialize)]
struct ScenarioList {
    scenarios: Vec<ScenarioView>,
}

impl Show for ScenarioList {
    fn table(&self) -> String {
        let row = |scenario: &ScenarioView| {
            let backends: Vec<String> =
                scenario.backends.iter().map(RegionKind::to_string).collect();
            [
                scenario.name.clone(),
                backends.join(", "),
                scenario.needs.join(", "),
                scenario.about.clone(),
            ]
        };
        columns(["SCENARIO", "BACKENDS", "NEEDS", "WHAT HAPPENS"], self.scenarios.iter().map(row))
    }
}

/// What was undone after a killed run.
#[derive(Debug, Default, Serialize)]
struct CleanView {
    healed: Vec<String>,
    deleted_volumes: Vec<String>,
    /// Folders of the regions that runs had started.
    deleted_regions: Vec<String>,
}

impl CleanView {
    fn is_empty(&self) -> bool {
        self.healed.is_empty() && self.deleted_volumes.is_empty() && self.deleted_regions.is_empty()
    }
}

impl Show for CleanView {
    fn table(&self) -> String {
        let healed = self.healed.iter().map(|fault| format!("healed: {fault}"));
        let deleted = self.deleted_volumes.iter().chain(&self.deleted_regions);
        let deleted = deleted.map(|name| format!("deleted: {name}"));
        let lines: Vec<String> = healed.chain(deleted).collect();
        if lines.is_empty() { "nothing to clean up".to_owned() } else { lines.join("\n") }
    }
}

fn report_table(report: &RunReport) -> String {
    let RunReport { scenario, backend, zone, requests, seconds, .. } = report;
    let result = if report.passed { "passed" } else { "failed" };
    let fault = |fault: &Injection| {
        let Injection { from_seconds, to_seconds, fault, role, .. } = fault;
        let times = [from_seconds, to_seconds].map(|at| format!("{at:.1} s"));
        let [from, to] = times;
        [from, to, fault.clone(), role.clone()]
    };
    let check = |check: &CheckResult| {
        let result = if check.passed { "passed" } else { "FAILED" };
        [result.to_owned(), check.promise.clone(), check.found.clone()]
    };
    let sections = [
        Some(columns(["FROM", "TO", "FAULT", "TARGET"], report.faults.iter().map(fault))),
        report.outage.as_ref().map(outage::tables),
        Some(columns(["RESULT", "PROMISE", "FOUND"], report.checks.iter().map(check))),
        Some(format!(
            "{scenario} {result} on zone {zone} ({backend}): {requests} requests in {seconds:.0} s"
        )),
    ];
    sections.into_iter().flatten().collect::<Vec<_>>().join("\n\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_backend_every_killed_run_of_the_folder_is_cleaned_up() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path();
        assert!(to_clean(None, dir).is_empty());
        fs::write(dir.join(COMPOSE_FILE), "").unwrap();
        assert_eq!(to_clean(None, dir), [BackendArg::Compose]);
        fs::write(dir.join("chaos.jsonl"), "").unwrap();
        assert_eq!(to_clean(None, dir), [BackendArg::Processes, BackendArg::Compose]);
        assert_eq!(to_clean(Some(BackendArg::Netns), dir), [BackendArg::Netns]);
    }

    #[test]
    fn a_stall_limit_is_a_time_or_a_number_of_seconds() {
        let millis = ["90", "0.5", "500ms", "4s", "0", "3601", "x"]
            .map(|text| stall_limit(text).map_or(0, |limit| limit.as_millis()));
        assert_eq!(millis, [90_000, 500, 500, 4_000, 0, 0, 0]);
    }

    #[test]
    fn a_report_is_a_file_in_a_folder_that_exists() {
        let folder = tempfile::tempdir().unwrap();
        let refused = |path: PathBuf| check_file(&path).map_err(|failure| failure.kind());
        assert_eq!(refused(folder.path().to_owned()), Err(FailureKind::Usage));
        assert_eq!(refused(folder.path().join("none/report.html")), Err(FailureKind::Usage));
        assert_eq!(refused(folder.path().join("report.html")), Ok(()));
    }

    #[test]
    fn a_page_that_cannot_be_written_hides_no_verdict() {
        let failed = || Err(Failure::new(FailureKind::Error, "a lost block"));
        let unwritten = || Err("no space".to_owned());
        let both = conclude(failed(), unwritten()).unwrap_err().to_string();
        assert!(both.contains("a lost block") && both.contains("no space"), "{both}");
        let passed = conclude(Ok(()), unwritten()).unwrap_err().to_string();
        assert!(passed.contains("the region passed"), "{passed}");
        assert!(conclude(failed(), Ok(())).is_err());
        assert!(conclude(Ok(()), Ok(())).is_ok());
    }
}
