//! `ashlar sim april-2011 --keep`: caches run results in a folder, because a comparison of large zones takes hours.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use ashlar_admin::{Failure, FailureKind};
use ashlar_sim::{April, AprilReport};

use super::april::{begin, off};

/// The folder, if there is one.
#[derive(Debug)]
pub(super) struct RunCache(Option<PathBuf>);

impl RunCache {
    /// Creates the folder, and checks before the first run that it is writable.
    pub(super) fn open(folder: Option<&Path>) -> Result<Self, Failure> {
        if let Some(folder) = folder {
            let trial = folder.join(format!("trial-{}", std::process::id()));
            let tried = fs::create_dir_all(folder)
                .and_then(|()| fs::write(&trial, []))
                .and_then(|()| fs::remove_file(&trial));
            let what = format!("keep results in {}", folder.display());
            tried.map_err(|error| {
                Failure::new(FailureKind::Error, what).because(error.to_string())
            })?;
        }
        Ok(Self(folder.map(Path::to_owned)))
    }

    /// Returns a run's cached result, or runs it. A truncated cache file is regenerated.
    pub(super) fn run(&self, seed: u64, april: April) -> AprilReport {
        let Some(folder) = &self.0 else { return begin(seed, april) };
        let April { nodes, volumes, cut, .. } = april;
        let without: Vec<String> =
            off(april.protections).iter().map(|off| format!("-no-{off}")).collect();
        let watch = april.to_the_end.then(|| format!("-{}s", april.watched.as_secs()));
        let (cut, watch, without) = (cut.as_secs(), watch.unwrap_or_default(), without.concat());
        let operators = if april.operators { "-operators" } else { "" };
        let name = format!("{nodes}-{volumes}-{cut}s{watch}{operators}-seed-{seed}{without}.json");
        let file = folder.join(name);
        if let Some(report) =
            fs::read(&file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok())
        {
            return report;
        }
        let report = begin(seed, april);
        let bytes = serde_json::to_vec(&report).map_err(io::Error::from);
        if let Err(error) = bytes.and_then(|bytes| fs::write(&file, bytes)) {
            // The result is still shown.
            writeln!(io::stderr(), "warning: {} not cached: {error}", file.display()).ok();
        }
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_sim::{OtherZones, Protections};

    #[test]
    fn a_result_that_is_kept_is_not_run_again() {
        let folder = tempfile::tempdir().unwrap();
        let protections = Protections { backoff: false, ..Protections::ALL };
        let report = AprilReport {
            seed: 7,
            nodes: 30,
            protections,
            shifted_at: 1,
            cut_at: 2,
            operators: false,
            healed_at: 3,
            timeline: Vec::new(),
            longest_write_millis: 4,
            crashes: 5,
            other_zones: OtherZones::default(),
            broken: Vec::new(),
        };
        let file = folder.path().join("30-1000-120s-seed-7-no-backoff.json");
        fs::write(&file, serde_json::to_vec(&report).unwrap()).unwrap();
        let kept = RunCache::open(Some(folder.path())).unwrap();
        assert_eq!(kept.run(7, April { protections, ..April::USUAL }), report);
        assert!(RunCache::open(Some(&file)).is_err(), "a file is no folder");
    }
}
