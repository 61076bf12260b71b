//! The kinds of regions: their prerequisites, how they start, and how a scenario runs on one.
//!
//! All have two zones, so that the verdict also covers the zone without faults.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use serde_json::Value;

use super::containers::{self, Containers};
use super::released;
use super::table::RunOutcome;
use crate::dev::{self, DevRegion};
use crate::programs::{self, Folder, ProgramOutput};

/// Their description in the table.
pub(super) const SIZE: &str = "two zones, each with three members and four nodes";

/// Options of `ashlar dev` that some scenarios need and not every host supports.
const EQUIPMENT: [&str; 2] = ["--disks", "--clocks"];

/// Tools that inject network faults.
const NETWORK_TOOLS: [&str; 5] = ["ip", "nsenter", "nft", "tc", "iptables"];

/// A kind of region, corresponding to a backend of `ashlar chaos`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum RegionKind {
    Processes,
    Netns,
    Compose,
}

impl RegionKind {
    pub(super) const ALL: [Self; 3] = [Self::Processes, Self::Netns, Self::Compose];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Processes => "processes",
            Self::Netns => "netns",
            Self::Compose => "compose",
        }
    }

    /// The missing prerequisite on this host, if any.
    pub(super) fn missing(self) -> Option<String> {
        match self {
            Self::Processes => None,
            Self::Netns if !succeeds("unshare", &["--net", "true"]) => {
                Some("creating network namespaces requires root".to_owned())
            }
            Self::Netns => {
                let is_there = |tool: &&&str| succeeds("sh", &["-c", "command -v \"$0\"", tool]);
                let missing = NETWORK_TOOLS.iter().find(|tool| !is_there(tool));
                missing.map(|tool| format!("{tool} is not in PATH"))
            }
            Self::Compose => containers::missing().map(str::to_owned),
        }
    }
}

/// Whether a program can be run, and succeeds.
pub(super) fn succeeds(program: &str, arguments: &[&str]) -> bool {
    Command::new(program).args(arguments).output().is_ok_and(|output| output.status.success())
}

/// The equipment that this host supports, probed by starting small regions with it. With `other_release`, includes the
/// last release if the repository has it.
///
/// # Errors
/// If the user interrupts, the regions' folder cannot be created, or that release cannot be built.
pub(super) fn equipment(ashlar: &Path, other_release: bool) -> anyhow::Result<Vec<String>> {
    let mut found = Vec::new();
    if other_release && let Some(program) = released::program()? {
        found.push(format!("--other-release={}", program.display()));
    }
    for option in EQUIPMENT {
        let folder = create_folder(RegionKind::Processes)?;
        let arguments = format!("dev --zones 1 --members 1 --no-mount {option}");
        match DevRegion::start(dev::command(ashlar, &arguments), folder.path()) {
            Ok(_region) => found.push(option.to_owned()),
            Err(error) => {
                programs::check_signals()?;
                eprintln!("without {option}: {error:#}");
            }
        }
    }
    Ok(found)
}

fn create_folder(backend: RegionKind) -> anyhow::Result<Folder> {
    let name = format!("ashlar-chaos-{}-{}", std::process::id(), backend.name());
    let path = std::env::temp_dir().join(name);
    Folder::create(path.clone()).with_context(|| format!("create {}", path.display()))
}

/// A running region; stops when dropped.
#[derive(Debug)]
pub(super) struct TestRegion {
    backend: RegionKind,
    ashlar: PathBuf,
    // Fields drop in this order, so the folder is removed last.
    parts: RegionParts,
    folder: Folder,
}

/// The processes or containers of a region.
#[derive(Debug)]
enum RegionParts {
    Processes { _dev: DevRegion },
    Containers(Containers),
}

impl TestRegion {
    /// Starts a region with this equipment, or with only these options of `ashlar dev`.
    ///
    /// # Errors
    /// If it does not start.
    pub(super) fn start(
        ashlar: &Path,
        backend: RegionKind,
        own: Option<&str>,
        equipment: &[String],
    ) -> anyhow::Result<Self> {
        eprintln!("starting a region for {}", backend.name());
        let folder = create_folder(backend)?;
        let parts = match (own, backend) {
            (Some(options), RegionKind::Compose) => {
                let size = options.replace("--netns", "");
                RegionParts::Containers(Containers::start(ashlar, folder.path(), &size, &[])?)
            }
            (Some(options), _) => {
                let mut command = dev::command(ashlar, &format!("dev --no-mount {options}"));
                let lacks_networks = backend == RegionKind::Netns && !options.contains("--netns");
                command.args(lacks_networks.then_some("--netns"));
                RegionParts::Processes { _dev: DevRegion::start(command, folder.path())? }
            }
            (None, RegionKind::Processes | RegionKind::Netns) => {
                let mut command = dev::command(ashlar, "dev --zones 2 --no-mount");
                command.args(equipment).args((backend == RegionKind::Netns).then_some("--netns"));
                RegionParts::Processes { _dev: DevRegion::start(command, folder.path())? }
            }
            (None, RegionKind::Compose) => {
                let containers = Containers::start(ashlar, folder.path(), "--zones 2", equipment);
                RegionParts::Containers(containers?)
            }
        };
        Ok(Self { backend, ashlar: ashlar.to_owned(), parts, folder })
    }

    pub(super) const fn backend(&self) -> RegionKind {
        self.backend
    }

    /// Runs a scenario; returns its outcome and its longest stall in seconds. On failure, writes the report to
    /// `reports`, as a page and as JSON.
    ///
    /// # Errors
    /// If the user interrupts it, or the report cannot be written.
    pub(super) fn run(
        &self,
        scenario: &str,
        reports: &Path,
    ) -> anyhow::Result<(RunOutcome, Option<f64>)> {
        let backend = self.backend.name();
        let page = reports.join(format!("{scenario}-{backend}.html"));
        let arguments = format!("chaos run {scenario} --backend {backend} -o json --report");
        let mut command = dev::command(&self.ashlar, &arguments);
        command.arg(&page);
        if let RegionParts::Containers(_) = self.parts {
            command.envs(containers::environment());
        }
        let ended = match programs::run_to_end("chaos", &mut command, self.folder.path()) {
            Ok(ended) => ended,
            Err(error) => {
                programs::check_signals()?;
                return Ok((RunOutcome::Failed(format!("{error:#}")), None));
            }
        };
        let data = page.with_extension("json");
        let (outcome, stall) = outcome(scenario, &ended);
        // Remove the file of an earlier run, in case this run writes none.
        drop(fs::remove_file(&data));
        if !outcome.is_failure() {
            drop(fs::remove_file(&page));
        } else if !ended.output.is_empty() {
            fs::write(&data, &ended.output).with_context(|| format!("write {}", data.display()))?;
        }
        Ok((outcome, stall))
    }

    /// Saves the region's logs.
    ///
    /// # Errors
    /// If they cannot be written.
    pub(super) fn keep_logs(&self, scenario: &str, reports: &Path) -> anyhow::Result<()> {
        let logs = reports.join(format!("{scenario}-{}-logs", self.backend.name()));
        // Remove the logs of an earlier run.
        drop(fs::remove_dir_all(&logs));
        fs::create_dir(&logs).with_context(|| format!("create {}", logs.display()))?;
        match &self.parts {
            RegionParts::Processes { .. } => {
                for log in fs::read_dir(self.folder.path().join(dev::FOLDER).join("log"))? {
                    let log = log?;
                    fs::copy(log.path(), logs.join(log.file_name()))?;
                }
            }
            RegionParts::Containers(containers) => {
                fs::write(logs.join("all.log"), containers.logs())?
            }
        }
        Ok(())
    }
}

/// Parses the output of `ashlar chaos run -o json`: a report, or an error in the last line.
fn outcome(scenario: &str, ended: &ProgramOutput) -> (RunOutcome, Option<f64>) {
    let report: Option<Value> = serde_json::from_str(&ended.output).ok();
    if let Some(report) = report {
        let stall = report.get("longest_millis").and_then(Value::as_f64).map(|millis| millis / 1e3);
        let checks = report.get("checks").and_then(Value::as_array);
        let has_failed = |check: &&Value| check.get("passed") != Some(&Value::Bool(true));
        let failed = checks.into_iter().flatten().filter(has_failed);
        let failed: Vec<&str> =
            failed.filter_map(|check| check.get("name").and_then(Value::as_str)).collect();
        let has_passed = ended.status.success() && failed.is_empty();
        let outcome =
            if has_passed { RunOutcome::Passed } else { RunOutcome::Failed(failed.join(", ")) };
        return (outcome, stall);
    }
    let mut lines = ended.error.lines().rev();
    let error: Option<Value> = lines.find_map(|line| serde_json::from_str(line).ok());
    let text = |place: &str| Some(error.as_ref()?.pointer(place)?.as_str()?.to_owned());
    let why = text("/error/why/0").or_else(|| text("/error/what"));
    let why = why.unwrap_or_else(|| format!("exited without a report ({})", ended.status));
    let why = why.trim_start_matches(&format!("the scenario {scenario} ")).to_owned();
    let is_impossible = text("/error/kind").is_some_and(|kind| kind == "usage");
    (if is_impossible { RunOutcome::Impossible(why) } else { RunOutcome::Failed(why) }, None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::ExitStatusExt;
    use std::process::ExitStatus;

    fn ended(code: i32, output: &str, error: &str) -> ProgramOutput {
        let status = ExitStatus::from_raw(code << 8);
        ProgramOutput { status, output: output.to_owned(), error: error.to_owned() }
    }

    #[test]
    fn a_verdict_names_what_failed() {
        let report = |passed: bool| {
            let check = serde_json::json!({ "name": "nothing-lost", "passed": passed });
            serde_json::json!({ "longest_millis": 1500.0, "checks": [check] }).to_string()
        };
        let passed = outcome("x", &ended(0, &report(true), ""));
        assert_eq!(passed, (RunOutcome::Passed, Some(1.5)));
        let failed = outcome("x", &ended(1, &report(false), "{}"));
        assert_eq!(failed, (RunOutcome::Failed("nothing-lost".to_owned()), Some(1.5)));
    }

    #[test]
    fn what_a_region_cannot_do_is_no_failure() {
        let error = |kind: &str, why: &str| {
            let error = serde_json::json!({ "kind": kind, "what": "run x", "why": [why] });
            format!("a warning\n{}\n", serde_json::json!({ "error": error, "exit_code": 2 }))
        };
        let needs = error("usage", "the scenario x needs one of these backends: netns");
        let why = "needs one of these backends: netns".to_owned();
        assert_eq!(outcome("x", &ended(2, "", &needs)), (RunOutcome::Impossible(why), None));
        let silent = error("unavailable", "no member answers");
        let why = "no member answers".to_owned();
        assert_eq!(outcome("x", &ended(6, "", &silent)), (RunOutcome::Failed(why), None));
        let (killed, _) = outcome("x", &ended(0, "", ""));
        assert!(killed.is_failure());
    }
}
