//! `cargo xtask mutants --generated`: mutants of the cores that cargo-mutants makes up.
//!
//! There are thousands, and all of them take days. A run tries as many as its time allows, the next ones
//! each day, of the three cores in turn. Which code they are made of is in `.cargo/mutants.toml`.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use anyhow::{Context, bail};

/// Each core's package, and the prefix of its tests in `tests/cores`.
const CORES: [(&str, &str); 3] = [
    ("ashlar-node-core", "node::"),
    ("ashlar-controlplane-core", "controlplane::"),
    ("ashlar-client-core", "client::"),
];
/// On two processors, with the build and the tests of one core.
const SECONDS_PER_MUTANT: u64 = 30;
/// The first build.
const SECONDS_BEFORE: u64 = 60;
/// After which tests count as failed: a mutant may make them wait for ever.
const TESTS_SECONDS_MAX: &str = "300";

const INSTALL: &str = "cargo-mutants is not installed: cargo install --locked cargo-mutants";

/// Tries what fits into the time; whether tests notice all of it.
///
/// # Errors
/// If cargo-mutants is not installed, or cannot go through the sources.
pub(crate) fn run(repository: &Path, target: &Path, time: Duration) -> anyhow::Result<bool> {
    let (turn, core) = (days()? / 3, usize::try_from(days()? % 3)?);
    let (package, _) = CORES.get(core).context("there are three cores")?;
    let mutants = |arguments: &[&str]| {
        let mut command = Command::new(env!("CARGO"));
        command.current_dir(repository).args(["mutants", "--package", package]).args(arguments);
        command
    };
    if !mutants(&["--version"]).output()?.status.success() {
        bail!(INSTALL);
    }
    let listed = mutants(&["--list", "--colors=never"]).output()?;
    if !listed.status.success() {
        bail!("cargo mutants --list: {}", String::from_utf8_lossy(&listed.stderr));
    }
    let all = listed.stdout.iter().filter(|byte| **byte == b'\n').count() as u64;
    let (shard, shards) = shard(all, time, turn);
    println!("{package}: shard {shard} of {shards}, of {all} mutants");
    let work = target.join("mutants");
    std::fs::create_dir_all(&work)?;
    // Interrupted at the end of its time, it still tells what it has found.
    let mut command = Command::new("timeout");
    command.args(["--signal=INT", "--kill-after=60", &time.as_secs().to_string()]);
    let shard = format!("{shard}/{shards}");
    command.arg(env!("CARGO")).args(["mutants", "--package", package, "--shard", &shard]);
    command.args(["--test-package", package, "--test-package", "ashlar-core-tests"]);
    // That all tests pass without a mutant is known before a night.
    command.args(["--baseline=skip", "--timeout", TESTS_SECONDS_MAX, "--output"]);
    // Not where the usual builds are: cargo would take the mutated ones for them.
    command.arg(&work).env("CARGO_TARGET_DIR", work.join("generated"));
    let other_tests = CORES.iter().filter(|(other, _)| other != package);
    command.args(["--", "--"]).args(other_tests.flat_map(|(_, prefix)| ["--skip", prefix]));
    command.env("RUST_BACKTRACE", "0").current_dir(repository);
    command.status().context("run cargo mutants")?;
    let found = |name| std::fs::read_to_string(work.join("mutants.out").join(name));
    // Tests that never end have noticed something too.
    let (missed, caught) = (found("missed.txt")?, found("caught.txt")? + &found("timeout.txt")?);
    println!("{} noticed, {} missed", caught.lines().count(), missed.lines().count());
    print!("{missed}");
    if caught.is_empty() && missed.is_empty() {
        bail!("no mutant was tried: see {}", work.join("mutants.out/log").display());
    }
    Ok(missed.is_empty())
}

/// Which part of all mutants has its turn on this day, and how many parts there are.
fn shard(all: u64, time: Duration, day: u64) -> (u64, u64) {
    let tried = time.as_secs().saturating_sub(SECONDS_BEFORE) / SECONDS_PER_MUTANT;
    let shards = all.div_ceil(tried.max(1)).max(1);
    (day % shards, shards)
}

/// Since 1970.
pub(crate) fn days() -> anyhow::Result<u64> {
    Ok(SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?.as_secs() / 86_400)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_day_has_another_shard_until_all_had_their_turn() {
        let time = Duration::from_secs(SECONDS_BEFORE + 10 * SECONDS_PER_MUTANT);
        let turns: Vec<_> = (20..26).map(|day| shard(45, time, day)).collect();
        assert_eq!(turns, [(0, 5), (1, 5), (2, 5), (3, 5), (4, 5), (0, 5)]);
    }

    #[test]
    fn a_short_time_is_worth_one_mutant() {
        assert_eq!(shard(45, Duration::from_secs(1), 46), (1, 45));
        assert_eq!(shard(0, Duration::from_secs(1), 46), (0, 1));
    }
}
