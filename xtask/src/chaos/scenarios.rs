//! Which scenarios run, in which order, and which of them need a dedicated region.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail};
use serde_json::Value;

use super::regions::RegionKind;
use super::table::{ChaosRow, RunOutcome};

/// Its thousand clients take two cores by themselves.
const CROWDED: &str = "ten-thousand-volumes";

/// A scenario of `ashlar chaos`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ListedScenario {
    pub(super) name: String,
    /// Options of `ashlar dev` for its dedicated region, if it affects a whole zone.
    pub(super) own_region: Option<String>,
    /// Whether some processes run another release.
    pub(super) other_release: bool,
}

impl ListedScenario {
    /// Parses an entry of `ashlar chaos list`.
    fn read(entry: &Value) -> Option<Self> {
        let text = |name: &str| Some(entry.get(name)?.as_str()?.to_owned());
        let other_release = entry.get("other_release") == Some(&Value::Bool(true));
        Some(Self { name: text("name")?, own_region: text("own_region"), other_release })
    }

    /// Whether no other run may share the host with it.
    pub(super) fn needs_whole_host(&self) -> bool {
        self.own_region.is_some() || self.name == CROWDED
    }

    /// Its table row if this kind of region cannot run it; otherwise `None`.
    pub(super) fn impossible_on(&self, backend: RegionKind) -> Option<ChaosRow> {
        let options = self.own_region.as_deref()?;
        let has_networks = options.split(' ').any(|option| option == "--netns");
        let why = "it needs networks".to_owned();
        (has_networks && backend == RegionKind::Processes).then_some(ChaosRow {
            backend,
            scenario: self.name.clone(),
            outcome: RunOutcome::Impossible(why),
            stall: None,
            took: Duration::ZERO,
        })
    }
}

/// The named scenarios, or all of this build. Those that need another release come first, those that need a dedicated
/// region last; both are skipped if time is short.
///
/// # Errors
/// If a name is unknown, or the program cannot be run.
pub(super) fn chosen(
    ashlar: &Path,
    named: &[String],
    is_short: bool,
) -> anyhow::Result<Vec<ListedScenario>> {
    let listed = Command::new(ashlar).args(["chaos", "list", "-o", "json"]).output()?;
    let listed: Value = serde_json::from_slice(&listed.stdout).context("list the scenarios")?;
    let all =
        listed.get("scenarios").and_then(Value::as_array).context("there are no scenarios")?;
    choose(all.iter().filter_map(ListedScenario::read).collect(), named, is_short)
}

fn choose(
    all: Vec<ListedScenario>,
    named: &[String],
    is_short: bool,
) -> anyhow::Result<Vec<ListedScenario>> {
    let mut chosen = Vec::new();
    for name in named {
        let Some(scenario) = all.iter().find(|scenario| scenario.name == *name) else {
            let names: Vec<&str> = all.iter().map(|scenario| scenario.name.as_str()).collect();
            bail!("no scenario `{name}`; there are {}", names.join(", "));
        };
        chosen.push(scenario.clone());
    }
    if named.is_empty() {
        chosen = all;
        chosen.retain(|scenario| {
            !is_short || (scenario.own_region.is_none() && !scenario.other_release)
        });
    }
    // The others share a region, and may make its rollback to an earlier release impossible.
    chosen.sort_by_key(|scenario| (scenario.own_region.is_some(), !scenario.other_release));
    Ok(chosen)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All scenarios that `ashlar chaos list` prints.
    fn all() -> Vec<ListedScenario> {
        let listed = serde_json::json!([
            { "name": "april", "own_region": "--netns --nodes 12,4" },
            { "name": "cut", "backends": ["netns"] },
            { "name": "few", "own_region": "--nodes 10" },
            { "name": "kill" },
            { "name": "mixed", "other_release": true },
        ]);
        listed.as_array().unwrap().iter().filter_map(ListedScenario::read).collect()
    }

    #[test]
    fn those_with_a_region_of_their_own_come_last_and_only_if_there_is_time() {
        let names = |named: &[&str], is_short| {
            let named: Vec<String> = named.iter().map(|name| (*name).to_owned()).collect();
            let chosen = choose(all(), &named, is_short).map_err(|error| error.to_string())?;
            Ok::<_, String>(chosen.into_iter().map(|scenario| scenario.name).collect::<Vec<_>>())
        };
        assert_eq!(names(&[], false).unwrap(), ["mixed", "cut", "kill", "april", "few"]);
        assert_eq!(names(&[], true).unwrap(), ["cut", "kill"]);
        assert_eq!(names(&["few", "kill"], true).unwrap(), ["kill", "few"]);
        let unknown = names(&["kill", "melt"], false).unwrap_err();
        assert_eq!(unknown, "no scenario `melt`; there are april, cut, few, kill, mixed");
    }

    #[test]
    fn plain_processes_have_no_networks_for_a_region_of_its_own() {
        let [april, cut, few, ..]: [ListedScenario; 5] = all().try_into().unwrap();
        let runs_on = |scenario: &ListedScenario| {
            let runs = |backend: &&RegionKind| scenario.impossible_on(**backend).is_none();
            RegionKind::ALL.iter().filter(runs).copied().collect::<Vec<_>>()
        };
        assert_eq!(runs_on(&april), [RegionKind::Netns, RegionKind::Compose]);
        assert_eq!(runs_on(&few), RegionKind::ALL);
        assert_eq!(runs_on(&cut), RegionKind::ALL, "`ashlar chaos run` decides where it can run");
    }
}
