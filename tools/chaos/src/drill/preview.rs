//! Previews a drill: its possible targets, and whether the zone is healthy enough. Changes nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use ashlar_proto::v1;
use serde::Serialize;

use super::inventory::{ReadOffsets, VolumeInventory, WatchedVolume, to_look_at};
use super::rules::Rules;
use super::scope::{Scope, is_member, is_node};
use super::{DrillError, DrillOptions};
use crate::region::backends::{BackendKind, RunningRegion};
use crate::region::faults::blocking;
use crate::run::{ChaosError, RunOptions, reach, volume_name, zone_of};
use crate::scenario::Scenario;
use crate::verdict::seconds;

/// A drill that has passed the pre-checks.
#[derive(Clone, Debug, Serialize)]
pub struct Preview {
    /// Name of the scenario, or its file.
    pub scenario: String,
    /// Its description.
    pub about: String,
    /// The region's backend.
    pub backend: BackendKind,
    /// The target zone.
    pub zone: String,
    /// Names of the processes that may be targeted.
    pub may_strike: Vec<String>,
    /// The faults, in order.
    pub faults: Vec<PlannedFault>,
    /// The watched volumes.
    pub volumes: Vec<WatchedVolume>,
    /// Other volumes with replicas on nodes that may be targeted.
    pub other_volumes: usize,
    /// Volumes that were not inspected, because there are too many.
    pub unknown_volumes: usize,
    /// Time limit of the drill, in seconds.
    pub seconds_max: f64,
    /// Maximum request latency, in seconds.
    pub stall_max_seconds: f64,
    #[serde(skip)]
    pub(super) scope: Scope,
    #[serde(skip)]
    pub(super) rules: Rules,
    #[serde(skip)]
    pub(super) places: Vec<ReadOffsets>,
}

/// A fault that a drill will inject.
#[derive(Clone, Debug, Serialize)]
pub struct PlannedFault {
    /// When it begins, in seconds since the load began.
    pub at_seconds: f64,
    /// How long it lasts, in seconds.
    pub for_seconds: f64,
    /// The fault.
    pub fault: String,
    /// The target, as the scenario names it.
    pub target: String,
    /// Names of the candidate processes.
    pub may_strike: Vec<String>,
}

/// Checks a drill against the state of the region.
///
/// # Errors
/// Why it may not start.
pub async fn preview(
    region: &RunningRegion,
    scenario: &Scenario,
    options: &DrillOptions,
) -> Result<Preview, DrillError> {
    let run = RunOptions { zone: options.zone.clone(), ..RunOptions::default() };
    let zone = zone_of(region, scenario, &run)?;
    let scope = Scope::new(region, &zone, options)?;
    let too_much = |why| DrillError::TooMuch { scenario: scenario.name.clone(), why };
    if scenario.outage.is_some() {
        return Err(too_much("fills the zone with volumes".to_owned()));
    }
    if !scenario.side_loads.is_empty() || scenario.has_overload() {
        return Err(too_much("has side loads, which affect all users of the zone".to_owned()));
    }
    if scenario.idle_volumes > 0 {
        return Err(too_much("creates idle volumes, which load the whole zone".to_owned()));
    }
    scope.check(scenario).map_err(too_much)?;
    check_time(scenario, options.lasts_max).map_err(too_much)?;
    let up = region.clone();
    if !blocking(move || up.is_up()).await? {
        return Err(ChaosError::NotUp.into());
    }
    // A zone that is already unresponsive would abort the drill at once.
    for other in region.zones().iter().filter(|other| **other != zone) {
        reach(region, other).await?;
    }
    let (api, status) = reach(region, &zone).await?;
    if let Some(why) = problem(&status, scope.away_at_once(scenario, is_member)) {
        return Err(DrillError::NotHealthy { zone, why });
    }
    let unknown = |volume| DrillError::Unknown { zone: zone.clone(), what: volume };
    let rules = Rules {
        lasts_max: options.lasts_max,
        stall_max: options.stall_max.unwrap_or(scenario.stall_max),
        nodes: scope.nodes(),
        watched: watched(&status, &options.volumes).map_err(unknown)?,
        apart: BTreeSet::new(),
        own: volume_name(),
    };
    let known = api.holders_of_each(to_look_at(&status, &rules)).await?;
    let away = scope.away_at_once(scenario, is_node);
    let inventory = VolumeInventory::new(&status, &known, &rules, away).map_err(too_much)?;
    Ok(Preview {
        scenario: scenario.name.clone(),
        about: scenario.about.clone(),
        backend: region.kind,
        zone,
        may_strike: scope.names(),
        faults: planned(scenario, &scope),
        volumes: inventory.watched,
        other_volumes: inventory.others_there,
        unknown_volumes: inventory.unknown,
        seconds_max: rules.lasts_max.as_secs_f64(),
        stall_max_seconds: rules.stall_max.as_secs_f64(),
        scope,
        rules: Rules { apart: inventory.apart, ..rules },
        places: inventory.places,
    })
}

fn planned(scenario: &Scenario, scope: &Scope) -> Vec<PlannedFault> {
    let schedule = scenario.schedule().into_iter();
    let planned = schedule.map(|(at, _, step)| PlannedFault {
        at_seconds: at.as_secs_f64(),
        for_seconds: step.lasts.as_secs_f64(),
        fault: step.fault.to_string(),
        target: step.of.to_string(),
        may_strike: scope.candidates(step.of),
    });
    planned.collect()
}

/// Whether the faults end within the time limit.
fn check_time(scenario: &Scenario, lasts_max: Duration) -> Result<(), String> {
    let ends = scenario.schedule().into_iter().map(|(at, _, step)| at.saturating_add(step.lasts));
    match ends.max().unwrap_or_default() {
        end if end < lasts_max => Ok(()),
        end => Err(format!(
            "takes {}, but the drill is limited to {}",
            seconds(end),
            seconds(lasts_max)
        )),
    }
}

/// Resolves volume names or ids to ids; fails with the first unknown one.
fn watched(status: &v1::GetStatusResponse, words: &[String]) -> Result<BTreeSet<String>, String> {
    let find = |word: &String| {
        let is_meant = |volume: &&v1::Volume| volume.name == *word || volume.id == *word;
        let volume = status.volumes.iter().find(is_meant);
        volume.map(|volume| volume.id.clone()).ok_or_else(|| format!("volume {word}"))
    };
    words.iter().map(find).collect()
}

/// Why the zone is not healthy enough for a drill that takes this many members down at once; `None` if it is.
fn problem(status: &v1::GetStatusResponse, members_away: usize) -> Option<String> {
    if status.leader == 0 {
        return Some("its control plane has no leader".to_owned());
    }
    if let Some(node) = status.nodes.iter().find(|node| node.state() != v1::NodeState::Up) {
        return Some(format!("node-{} is not up: {}", node.id, node.cause));
    }
    if let Some(node) = status.nodes.iter().find(|node| node.drain.is_some()) {
        return Some(format!("node-{} is drained, or being drained", node.id));
    }
    let chunks = status.chunks.unwrap_or_default();
    if chunks.whole < chunks.total {
        let lacking = chunks.total - chunks.whole;
        return Some(format!("{lacking} of {} chunks lack replicas", chunks.total));
    }
    if status.interruption.is_some_and(|interruption| interruption.on) {
        return Some("a large interruption is in progress".to_owned());
    }
    let voters = status.members.iter().filter(|member| member.role() != v1::MemberRole::Learner);
    let (all, up) = (voters.clone().count(), voters.filter(|one| one.leader || one.reachable));
    let up = up.count();
    let left = up.saturating_sub(members_away);
    (left * 2 <= all).then(|| {
        format!(
            "{up} of {all} members of its control plane answer, and {members_away} would be down \
             at once: quorum would be lost"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::super::rules::tests::zone;
    use super::super::scope::tests::{region, scope};
    use super::*;

    #[test]
    fn a_zone_that_is_not_healthy_is_refused_with_the_reason() {
        type Change = fn(&mut v1::GetStatusResponse);
        let problem_of = |change: Change, members_away| {
            let mut zone = zone();
            change(&mut zone);
            problem(&zone, members_away).unwrap_or_default()
        };
        assert_eq!(problem_of(|_| (), 0), "");
        assert_eq!(problem_of(|_| (), 1), "");
        let changes: [(Change, &str); 6] = [
            (|zone| zone.leader = 0, "no leader"),
            (|zone| zone.nodes[2].state = v1::NodeState::Dead.into(), "node-3 is not up"),
            (|zone| zone.nodes[1].drain = Some(v1::Drain::default()), "node-2 is drained"),
            (|zone| zone.chunks = zone.chunks.map(lacks_two), "2 of 24 chunks lack replicas"),
            (|zone| zone.interruption = Some(interruption()), "a large interruption"),
            (|zone| zone.members.truncate(1), "1 of 1 members"),
        ];
        for (change, why) in changes {
            let found = problem_of(change, 1);
            assert!(found.contains(why), "{why}: {found}");
        }
        assert!(problem_of(|_| (), 2).starts_with("3 of 3 members"));
        let one_is_away: Change = |zone| zone.members[2].reachable = false;
        assert_eq!(problem_of(one_is_away, 0), "");
        assert!(problem_of(one_is_away, 1).starts_with("2 of 3 members"));
    }

    fn lacks_two(chunks: v1::ChunkCounts) -> v1::ChunkCounts {
        v1::ChunkCounts { whole: chunks.total - 2, degraded: 2, ..chunks }
    }

    fn interruption() -> v1::Interruption {
        v1::Interruption { on: true, ..Default::default() }
    }

    #[test]
    fn watched_volumes_are_found_by_name_and_id() {
        let find = |words: &[&str]| {
            let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
            watched(&zone(), &words)
        };
        let both = ["vol-a-1", "vol-a-2"].map(str::to_owned);
        assert_eq!(find(&["db", "vol-a-1", "demo"]).unwrap(), BTreeSet::from(both));
        assert_eq!(find(&["demo", "mine"]).unwrap_err(), "volume mine");
    }

    #[test]
    fn the_faults_are_shown_with_the_processes_that_they_may_strike() {
        let scenario = Scenario::named("kill-leader").unwrap();
        let planned = planned(&scenario, &scope("1", "1 3").unwrap());
        assert_eq!(planned.len(), 2);
        assert_eq!((planned[1].fault.as_str(), planned[1].target.as_str()), ("kill", "leader"));
        assert_eq!((planned[1].at_seconds, planned[1].for_seconds), (10.0, 4.0));
        assert_eq!(planned[1].may_strike, ["a-member-1", "a-member-3"]);
        let (short, long) = (Duration::from_secs(14), Duration::from_secs(15));
        let refused = check_time(&scenario, short).unwrap_err();
        assert_eq!(refused, "takes 14.0 s, but the drill is limited to 14.0 s");
        assert_eq!(check_time(&scenario, long), Ok(()));
    }

    #[tokio::test]
    async fn what_is_refused_by_name_needs_no_region_that_runs() {
        let options = |nodes: &str, minutes: u64| DrillOptions {
            zone: Some("a".to_owned()),
            nodes: vec![nodes.to_owned()],
            lasts_max: Duration::from_secs(60 * minutes),
            ..DrillOptions::default()
        };
        let refused = async |name: &str, options: DrillOptions| {
            let scenario = Scenario::named(name).unwrap();
            let refused = Box::pin(preview(&region(), &scenario, &options)).await;
            refused.unwrap_err().to_string()
        };
        let all = refused("kill-all-nodes", options("1", 1)).await;
        assert!(all.starts_with("the scenario kill-all-nodes targets nodes, but "), "{all}");
        let unknown = refused("kill-primary", options("node-9", 1)).await;
        assert_eq!(unknown, "zone a has no node node-9");
        let short = refused("kill-primary", options("1", 0)).await;
        assert!(short.contains("takes 7.0 s"), "{short}");
    }
}
