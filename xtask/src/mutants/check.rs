//! Checks that must detect a mutant: package tests, simulation runs, or the chaos verdict on a region.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display, Formatter};
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, RwLockReadGuard};

use anyhow::{Context, bail};

use super::region;
use super::switched::SWITCH;
use crate::artifacts::{self, Artifact, ArtifactKind};

/// Tests count as failed after this many seconds, because a mutant may hang them.
const TESTS_SECONDS_MAX: &str = "400";
/// The same for one run of the simulation, which takes a second or a few.
const RUN_SECONDS_MAX: &str = "120";

/// Seeds of the swarm that are tried.
const SEEDS_OF_SWARM: u64 = 60;
/// Seeds of a scenario that are tried.
const SEEDS_OF_SCENARIO: u64 = 12;

/// A check that must fail when a rule is disabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum MutantCheck {
    /// Tests of the package in a folder: those of one file in its `tests`, or all.
    Tests { folder: &'static str, file: &'static str },
    /// Unit tests of a package whose names contain a string.
    Unit { folder: &'static str, name: &'static str },
    /// Tests of the program `cores` whose names contain a string, and the unit tests of the core in a folder.
    Cores { folder: &'static str, name: &'static str },
    /// Tests of the program `sockets` whose names contain a string.
    Sockets(&'static str),
    /// Seeds of the swarm, one of the first 60, with these options of `ashlar sim`: with few kinds of faults
    /// few seeds are enough.
    Swarm(&'static [&'static str]),
    /// A scenario of the simulation, with one of its first 12 seeds.
    Scenario(&'static str),
    /// A scenario of `ashlar chaos`, on a region of real processes.
    Region(&'static str),
}

impl MutantCheck {
    /// All tests of the package in a folder.
    pub(super) const fn package(folder: &'static str) -> Self {
        Self::Tests { folder, file: "" }
    }

    /// Whether it runs unit tests.
    fn runs_units(&self) -> bool {
        matches!(self, Self::Unit { .. } | Self::Cores { .. } | Self::Tests { file: "", .. })
    }

    /// The programs that cargo builds from `tests`; the others hold unit tests.
    fn programs(&self, sources: &Path) -> anyhow::Result<Vec<String>> {
        match self {
            Self::Tests { folder, file: "" } => {
                let manifest = std::fs::read_to_string(sources.join(folder).join("Cargo.toml"))?;
                if manifest.contains("autotests = false") {
                    return Ok(programs_of(&manifest));
                }
                let Ok(files) = std::fs::read_dir(sources.join(folder).join("tests")) else {
                    return Ok(Vec::new());
                };
                let paths =
                    files.map(|file| Ok(file?.path())).collect::<anyhow::Result<Vec<_>>>()?;
                let is_program = |path: &&PathBuf| path.is_file() || path.join("main.rs").exists();
                let stem = |path: &PathBuf| Some(path.file_stem()?.to_str()?.to_owned());
                Ok(paths.iter().filter(is_program).filter_map(stem).collect())
            }
            Self::Tests { file, .. } => Ok(vec![(*file).to_owned()]),
            Self::Cores { .. } => Ok(vec!["cores".to_owned()]),
            Self::Sockets(_) => Ok(vec!["sockets".to_owned()]),
            Self::Unit { .. } | Self::Swarm(_) | Self::Scenario(_) | Self::Region(_) => {
                Ok(Vec::new())
            }
        }
    }
}

/// The test programs that a manifest names.
fn programs_of(manifest: &str) -> Vec<String> {
    let tables = manifest.split("[[test]]").skip(1);
    let names = tables.filter_map(|table| table.split_once("name = \"")?.1.split_once('"'));
    names.map(|(name, _)| name.to_owned()).collect()
}

impl Display for MutantCheck {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tests { folder, file: "" } => write!(f, "all tests of {folder}"),
            Self::Tests { folder, file } => write!(f, "{folder}/tests/{file}"),
            Self::Unit { folder, name } => write!(f, "tests in {folder}/src with {name}"),
            Self::Cores { folder, name } => write!(f, "tests of {folder} with {name}"),
            Self::Sockets(name) => write!(f, "tests in tests/sockets with {name}"),
            Self::Swarm(options) => write!(f, "a swarm with {}", options.join(" ")),
            Self::Scenario(name) => write!(f, "the scenario {name}"),
            Self::Region(name) => write!(f, "a region under {name}"),
        }
    }
}

/// The built programs, and the checks known to pass without a mutant.
#[derive(Debug)]
pub(super) struct BuildCache {
    sources: PathBuf,
    programs: Vec<Artifact>,
    ashlar: PathBuf,
    pass: Mutex<BTreeMap<MutantCheck, Arc<OnceLock<bool>>>>,
    /// Held exclusively by timing-sensitive chaos runs, and shared by all other checks.
    cores: RwLock<()>,
}

impl BuildCache {
    /// Compiles what these checks run.
    ///
    /// # Errors
    /// If something does not compile.
    pub(super) fn new(
        sources: &Path,
        target: &Path,
        checks: &BTreeSet<MutantCheck>,
    ) -> anyhow::Result<Self> {
        let files = checks.iter().map(|check| check.programs(sources));
        let files: BTreeSet<String> =
            files.collect::<anyhow::Result<Vec<_>>>()?.into_iter().flatten().collect();
        let files: Vec<&str> = files.iter().flat_map(|file| ["--test", file]).collect();
        // Always build all packages: another selection would recompile shared dependencies with other features.
        let binary = [&["build", "--workspace", "--bin", "ashlar"], files.as_slice()].concat();
        let units = ["test", "--workspace", "--no-run", "--lib"];
        let mut built = build(sources, target, &binary)?;
        if checks.iter().any(MutantCheck::runs_units) {
            built.extend(build(sources, target, &units)?);
        }
        let (binaries, programs): (Vec<_>, Vec<_>) =
            built.into_iter().partition(|artifact| artifact.kind == ArtifactKind::Binary);
        let ashlar = binaries.into_iter().find(|binary| binary.target == "ashlar");
        let ashlar = ashlar.context("cargo built no binary")?.path;
        let (sources, pass, cores) = (sources.to_path_buf(), Mutex::default(), RwLock::default());
        Ok(Self { sources, programs, ashlar, pass, cores })
    }

    /// Whether the check fails with this mutant enabled. It must pass without any mutant to be meaningful.
    ///
    /// # Errors
    /// If it fails without a mutant, or there is no such test.
    pub(super) fn notices(&self, check: MutantCheck, mutant: usize) -> anyhow::Result<bool> {
        match check {
            MutantCheck::Region(scenario) => {
                let _alone = self.cores.write().unwrap_or_else(PoisonError::into_inner);
                region::notices(&self.ashlar, scenario, mutant)
            }
            MutantCheck::Tests { .. }
            | MutantCheck::Unit { .. }
            | MutantCheck::Cores { .. }
            | MutantCheck::Sockets(_) => {
                let _shared = self.share_cores();
                let pass = Arc::clone(
                    self.pass
                        .lock()
                        .unwrap_or_else(PoisonError::into_inner)
                        .entry(check)
                        .or_default(),
                );
                if !*pass.get_or_init(|| matches!(self.tests_pass(check, None), Ok(true))) {
                    bail!("fails without a mutant, or matches no test: {check}");
                }
                Ok(!self.tests_pass(check, Some(mutant))?)
            }
            MutantCheck::Swarm(options) => {
                let _shared = self.share_cores();
                self.simulation_notices(options, SEEDS_OF_SWARM, mutant)
            }
            MutantCheck::Scenario(name) => {
                let _shared = self.share_cores();
                // Load the scenario from its file, so that changing it needs no rebuild.
                let file = format!("tools/sim/scenarios/{name}.toml");
                self.simulation_notices(&["--scenario", &file], SEEDS_OF_SCENARIO, mutant)
            }
        }
    }

    fn share_cores(&self) -> RwLockReadGuard<'_, ()> {
        self.cores.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn tests_pass(&self, check: MutantCheck, mutant: Option<usize>) -> anyhow::Result<bool> {
        let (folder, file, name) = match check {
            MutantCheck::Tests { folder, file } => (folder, file, None),
            MutantCheck::Unit { folder, name } => (folder, "", Some(name)),
            MutantCheck::Cores { folder, name } => {
                if !self.tests_pass(MutantCheck::Unit { folder, name: "" }, mutant)? {
                    return Ok(false);
                }
                ("tests/cores", "cores", Some(name))
            }
            MutantCheck::Sockets(name) => ("tests", "sockets", Some(name)),
            MutantCheck::Swarm(_) | MutantCheck::Scenario(_) | MutantCheck::Region(_) => {
                bail!("{check} is not a test")
            }
        };
        let is_meant = |program: &&Artifact| {
            program.folder == self.sources.join(folder)
                && (file.is_empty() || program.target == file)
                && (name.is_none() || !file.is_empty() || program.kind == ArtifactKind::UnitTests)
        };
        let mut any = false;
        for program in self.programs.iter().filter(is_meant) {
            let mut command = limited(TESTS_SECONDS_MAX, &program.path, mutant);
            program.set_environment(&mut command);
            command.env("ASHLAR_BIN", &self.ashlar).arg("--include-ignored").args(name);
            let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
            let mut has_tests = true;
            for line in child.stdout.take().map(BufReader::new).into_iter().flat_map(BufRead::lines)
            {
                let line = line.unwrap_or_default();
                has_tests &= line != "running 0 tests";
                if line.ends_with("... FAILED") {
                    // Stop at the first failure: kill its process group.
                    let group = format!("-{}", child.id());
                    Command::new("kill").args(["-KILL", "--", &group]).status()?;
                    break;
                }
            }
            if !child.wait()?.success() {
                return Ok(false);
            }
            any |= has_tests;
        }
        if !any {
            bail!("no test: {check}");
        }
        Ok(true)
    }

    fn simulation_notices(&self, what: &[&str], seeds: u64, mutant: usize) -> anyhow::Result<bool> {
        for seed in 1..=seeds {
            let passes = |mutant| -> anyhow::Result<bool> {
                let mut command = limited(RUN_SECONDS_MAX, &self.ashlar, mutant);
                command.current_dir(&self.sources);
                command.args(["sim", "replay", &seed.to_string()]).args(what);
                Ok(command.stdout(Stdio::null()).stderr(Stdio::null()).status()?.success())
            };
            if !passes(Some(mutant))? {
                if !passes(None)? {
                    bail!("the simulation fails without a mutant: seed {seed} {}", what.join(" "));
                }
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// A command that is killed with its children on timeout.
fn limited(seconds: &str, program: &Path, mutant: Option<usize>) -> Command {
    let mut command = Command::new("timeout");
    command.args(["--kill-after=5", seconds]).arg(program).process_group(0);
    command.env_remove(SWITCH).envs(mutant.map(|number| (SWITCH, number.to_string())));
    command
}

/// Builds the sources that hold the mutants.
fn build(sources: &Path, target: &Path, arguments: &[&str]) -> anyhow::Result<Vec<Artifact>> {
    std::fs::create_dir_all(target)?;
    // Not shown, because the switches cause many warnings.
    let log = target.join("build.log");
    let mut cargo = crate::programs::cargo();
    cargo.current_dir(sources).args(arguments).env("CARGO_TARGET_DIR", target);
    let Some(built) = artifacts::build(cargo.stderr(File::create(&log)?))? else {
        let said = std::fs::read_to_string(&log)?;
        let errors: Vec<&str> = said.split("\n\n").filter(|text| text.contains("error")).collect();
        bail!("the sources do not compile with the mutants:\n{}", errors.join("\n\n"));
    };
    Ok(built)
}
