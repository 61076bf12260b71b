//! Runs mutants in real processes under a scenario of `ashlar chaos`, whose verdict must detect the damage.
//!
//! The mutant is enabled only in the region, not in the client or the verdict. Timing checks are ignored.

use std::path::Path;

use anyhow::{Context, bail};
use serde_json::Value;

use super::switched::SWITCH;
use crate::dev::{self, DevRegion};
use crate::programs::{self, Folder};

/// Checks of the verdict that are about content.
const OF_CONTENT: [&str; 3] = ["nothing-lost", "linearizable", "replicas-equal"];

/// The one scenario here that needs disks, and root.
pub(super) const POWER_CUT: &str = "all-nodes-lose-power";

/// Whether the verdict finds damage with this mutant enabled, and none without it.
///
/// # Errors
/// If it finds damage without a mutant, or there is no verdict.
pub(super) fn notices(ashlar: &Path, scenario: &str, mutant: usize) -> anyhow::Result<bool> {
    if damaged(ashlar, scenario, Some(mutant))?.is_empty() {
        return Ok(false);
    }
    let anyway = damaged(ashlar, scenario, None)?;
    if !anyway.is_empty() {
        bail!("{scenario} fails before any rule is taken out: {}", anyway.join("; "));
    }
    Ok(true)
}

/// Runs the scenario on a new region and returns the content damage that the verdict reports.
fn damaged(ashlar: &Path, scenario: &str, mutant: Option<usize>) -> anyhow::Result<Vec<String>> {
    let path = std::env::temp_dir().join(format!("ashlar-mutant-{}", std::process::id()));
    let folder = Folder::create(path.clone());
    let folder = folder.with_context(|| format!("create {}", path.display()))?;
    let mut region = dev::command(ashlar, "dev --zones 1 --no-mount");
    region.args((scenario == POWER_CUT).then_some("--disks"));
    region.env_remove(SWITCH).envs(mutant.map(|number| (SWITCH, number.to_string())));
    let _region = DevRegion::start(region, folder.path())?;
    let mut run = dev::command(ashlar, &format!("chaos run {scenario} -o json"));
    let ended = programs::run_to_end("chaos", run.env_remove(SWITCH), folder.path())?;
    let report: Value = serde_json::from_str(&ended.output)
        .with_context(|| format!("no verdict about {scenario}: {}", ended.error.trim()))?;
    let checks = report.get("checks").and_then(Value::as_array).context("no checks")?;
    Ok(checks.iter().filter_map(damage).collect())
}

/// A check's finding, if it reports damaged content.
fn damage(check: &Value) -> Option<String> {
    let text = |name: &str| check.get(name).and_then(Value::as_str);
    let (name, found) = (text("name")?, text("found")?);
    let has_failed = check.get("passed") == Some(&Value::Bool(false));
    // Replicas that could not be compared do not count as damage.
    let is_damage = OF_CONTENT.contains(&name) && !found.starts_with("not compared");
    (has_failed && is_damage).then(|| format!("{name}: {found}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_content_that_is_wrong_counts() {
        let check = |name: &str, passed: bool, found: &str| {
            damage(&serde_json::json!({ "name": name, "passed": passed, "found": found }))
        };
        let lost = check("nothing-lost", false, "block 3 is lost");
        assert_eq!(lost.as_deref(), Some("nothing-lost: block 3 is lost"));
        assert_eq!(check("nothing-lost", true, "all are there"), None);
        assert_eq!(check("longest-stall", false, "99 s"), None);
        assert_eq!(check("replicas-equal", false, "not compared: a replica is missing"), None);
    }
}
