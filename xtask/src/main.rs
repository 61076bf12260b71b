//! `cargo xtask`: repository checks, long test runs, measurements for the documentation, and the production build.
//!
//! Decides which check runs; each check has its own file under `tidy/`. It does not test the product's behaviour:
//! `cargo test --workspace` does that.
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "this developer tool prints its results"
)]

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};

mod api;
mod artifacts;
mod chaos;
mod compare;
mod dev;
mod dist;
mod figures;
mod host;
mod mutants;
mod nightly;
mod programs;
mod tidy;

const USAGE: &str = "\
usage: cargo xtask <command>
  tidy                               check the repository: imports, file sizes, documents
  reference                          write docs/cli.md from the command line's own definition
  dist                               build target/dist/ashlar for production, with profile-guided optimisation
  api [--record COMMIT]              check that the libraries keep the public API of each release, or record one
  released                           build the last release once, and print the path of its binary
  mutants [TEXT]                     take out one safety rule after another (those whose files, words or
                                     tests hold TEXT); tests or the simulation must notice each time
  mutants --generated [--minutes N]  the same with mutants that cargo-mutants makes of the cores: as many as
                                     fit into the time (20 minutes), the next ones each day
  nightly [--hours N] [--resume] [STAGE...]
                                     the long runs, in stages that fit into the time (3 hours); --resume goes
                                     on with the stages that an interrupted run has left
  compare [--turns N] [--dir FOLDER] [--binary FILE] [--json FILE] [--before FILE] [--no-ceph] [--disk] [--page]
                                     how fast Ashlar is beside nbdkit's memory plugin, and Ceph where it is
                                     installed, each load in N turns (3); replicas are in FOLDER (/dev/shm); --json
                                     keeps the result, --before fails if a ratio is 10 % worse than in such a file,
                                     --page updates docs/performance.md; --binary is measured instead of a release build;
                                     --disk: the library, a mount, vhost-user and pgbench, with FOLDER on a disk
  ladder [--turns N] [--dir FOLDER]
                                     where the CPU time of a write goes: each stage alone, beside a whole zone
  floor [--turns N] [--binary FILE] [--page]
                                     the same loads on a bare replicator without a protocol, beside a whole zone
  chaos [--backend NAME...] [--scenario NAME...] [--minutes N] [--json FILE] [--page]
                                     every scenario of `ashlar chaos` on each kind of region that this host can
                                     have (processes, netns, compose), or on those that are named: verdict, longest
                                     stall, time. Runs that fail leave their reports in target/chaos; --minutes runs
                                     as many as fit, the next ones each day, without outages; --page updates
                                     docs/failures.md";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let outcome = match arguments.as_slice() {
        ["tidy"] => run_tidy(),
        ["dist"] => dist::run(),
        ["api"] => api::check(),
        ["api", "--record", commit] => api::record(commit),
        ["released"] => print_released(),
        ["reference"] => write_reference(),
        ["mutants"] => run_mutants(""),
        ["mutants", "--generated"] => run_generated("20"),
        ["mutants", "--generated", "--minutes", minutes] => run_generated(minutes),
        ["mutants", only] if !only.starts_with('-') => run_mutants(only),
        ["nightly", options @ ..] => match nightly::NightlyOptions::parse(options) {
            Some(options) => nightly::run(&options),
            None => return not_understood(),
        },
        ["compare", options @ ..] => match compare::CompareOptions::parse(options) {
            Some(options) => compare::run(&options),
            None => return not_understood(),
        },
        ["ladder", options @ ..] => match compare::CompareOptions::parse(options) {
            Some(options) => compare::ladder::run(&options),
            None => return not_understood(),
        },
        ["floor", options @ ..] => match compare::CompareOptions::parse(options) {
            Some(options) => compare::floor::run(&options),
            None => return not_understood(),
        },
        ["chaos", options @ ..] => match chaos::ChaosOptions::parse(options) {
            Some(options) => chaos::run(&options),
            None => return not_understood(),
        },
        _ => return not_understood(),
    };
    match outcome {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn print_released() -> anyhow::Result<ExitCode> {
    let Some(program) = chaos::released::program()? else { return Ok(ExitCode::FAILURE) };
    println!("{}", program.display());
    Ok(ExitCode::SUCCESS)
}

fn not_understood() -> ExitCode {
    eprintln!("{USAGE}");
    ExitCode::from(2)
}

/// The folder that holds the workspace's `Cargo.toml`.
fn repository() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.parent().unwrap_or(here).to_path_buf()
}

fn run_tidy() -> anyhow::Result<ExitCode> {
    let report = tidy::run(&repository())?;
    for note in &report.notes {
        println!("{note}");
    }
    for problem in &report.problems {
        eprintln!("tidy: {problem}");
    }
    if report.problems.is_empty() {
        println!("tidy: ok");
        Ok(ExitCode::SUCCESS)
    } else {
        eprintln!("tidy: {} problems", report.problems.len());
        Ok(ExitCode::FAILURE)
    }
}

fn write_reference() -> anyhow::Result<ExitCode> {
    let root = repository();
    for (page, name) in tidy::reference::PAGES {
        std::fs::write(root.join(page), tidy::reference::text(&root, name)?)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn run_mutants(only: &str) -> anyhow::Result<ExitCode> {
    let wrong = mutants::run(&repository(), &target_folder(), only)?;
    for what in &wrong {
        eprintln!("mutants: {what}");
    }
    Ok(exit_code(wrong.is_empty()))
}

fn run_generated(minutes: &str) -> anyhow::Result<ExitCode> {
    let minutes: f64 = minutes.parse().context("--minutes takes a number")?;
    let time = Duration::try_from_secs_f64(minutes * 60.0)?;
    Ok(exit_code(mutants::generated::run(&repository(), &target_folder(), time)?))
}

fn exit_code(is_good: bool) -> ExitCode {
    if is_good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Builds the release binary of these sources.
fn build_release() -> anyhow::Result<PathBuf> {
    let mut cargo = programs::cargo();
    cargo.current_dir(repository()).args(["build", "--release", "--locked"]);
    ensure!(cargo.status().context("run cargo build")?.success(), "cargo build failed");
    Ok(nightly::release_binary())
}

/// Cargo's target directory.
fn target_folder() -> PathBuf {
    let named = std::env::var_os("CARGO_TARGET_DIR");
    repository().join(named.map_or_else(|| PathBuf::from("target"), PathBuf::from))
}
