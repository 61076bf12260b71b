//! The state file of a nightly run: day, seconds and selected stages in the first line, then a line for each
//! finished stage.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;

/// What a run is to do.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct NightlyPlan {
    /// Since 1970.
    pub(super) day: u64,
    pub(super) night: Duration,
    /// Stages to run; all, if none is named.
    pub(super) only: Vec<String>,
}

/// How a stage ended.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct StageResult {
    pub(super) name: String,
    pub(super) passed: bool,
    pub(super) took: Duration,
}

pub(super) struct NightlyState {
    path: PathBuf,
}

impl NightlyState {
    pub(super) fn in_folder(folder: &Path) -> Self {
        Self { path: folder.join("ended") }
    }

    pub(super) fn write(&self, plan: &NightlyPlan, ended: &[StageResult]) -> anyhow::Result<()> {
        let NightlyPlan { day, night, only } = plan;
        let mut text = format!("{day} {} {}\n", night.as_secs(), only.join(" "));
        for StageResult { name, passed, took } in ended {
            writeln!(text, "{name} {passed} {}", took.as_secs())?;
        }
        let new = self.path.with_extension("new");
        fs::write(&new, text)?;
        Ok(fs::rename(new, &self.path)?)
    }

    /// The plan of the run that was interrupted, and what of it has ended.
    ///
    /// # Errors
    /// If there is none.
    pub(super) fn read(&self) -> anyhow::Result<(NightlyPlan, Vec<StageResult>)> {
        let text = fs::read_to_string(&self.path).context("no run to resume: start one first")?;
        parse(&text).with_context(|| format!("{} is damaged: start anew", self.path.display()))
    }
}

fn parse(text: &str) -> Option<(NightlyPlan, Vec<StageResult>)> {
    let mut lines = text.lines();
    let mut plan = lines.next()?.split_whitespace();
    let (day, seconds) = (plan.next()?.parse().ok()?, plan.next()?.parse().ok()?);
    let only = plan.map(str::to_owned).collect();
    let plan = NightlyPlan { day, night: Duration::from_secs(seconds), only };
    let stage = |line: &str| {
        let (name, rest) = line.split_once(' ')?;
        let (passed, seconds) = rest.split_once(' ')?;
        let took = Duration::from_secs(seconds.parse().ok()?);
        Some(StageResult { name: name.to_owned(), passed: passed.parse().ok()?, took })
    };
    Some((plan, lines.map(stage).collect::<Option<_>>()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_has_ended_is_read_as_it_was_written() {
        let path = std::env::temp_dir().join(format!("ashlar-nightly-{}", std::process::id()));
        let notes = NightlyState { path: path.clone() };
        let only = vec!["seeds".to_owned(), "kills".to_owned()];
        let plan = NightlyPlan { day: 3, night: Duration::from_secs(60), only };
        let took = Duration::from_secs(7);
        let ended = vec![StageResult { name: "seeds".to_owned(), passed: false, took }];
        notes.write(&plan, &ended).unwrap();
        let read = notes.read().unwrap();
        fs::remove_file(path).unwrap();
        assert_eq!(read, (plan, ended));
        assert_eq!(parse("3 60\nseeds maybe 7"), None);
    }
}
