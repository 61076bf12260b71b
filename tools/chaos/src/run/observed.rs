//! What a zone was seen doing in a run, and the minimums that a scenario sets for it (`[at-least]`).
//!
//! A fault may take effect without causing what its scenario is about, such as a flood of elections. Such a run proves
//! nothing, and fails. The zone is sampled, so brief states can be missed.

use std::collections::BTreeMap;

use ashlar_proto::v1;

use crate::run::outage::poller::ZoneSample;
use crate::scenario::{Observed, ObservedCounts};
use crate::verdict::{CheckResult, check};

/// The part of a zone's status that these quantities come from.
#[derive(Clone, Debug, Default)]
pub(crate) struct ZoneFacts {
    nodes: BTreeMap<u32, NodeFacts>,
    nodes_in_interruption: u64,
    degraded_chunks: u64,
    lacks_space: bool,
    limit: Option<v1::RemirrorLimit>,
}

#[derive(Clone, Debug, Default)]
struct NodeFacts {
    store: String,
    copied_bytes: u64,
    is_dead: bool,
    is_quarantined: bool,
    primaries: u32,
    replicas: u32,
}

impl From<&v1::GetStatusResponse> for ZoneFacts {
    fn from(status: &v1::GetStatusResponse) -> Self {
        let node = |node: &v1::Node| {
            let facts = NodeFacts {
                store: node.store.clone(),
                copied_bytes: node.copied_bytes,
                is_dead: node.state() == v1::NodeState::Dead,
                is_quarantined: node.quarantine.is_some(),
                primaries: node.primaries,
                replicas: node.replicas,
            };
            (node.id, facts)
        };
        let (chunks, budget) = (status.chunks.unwrap_or_default(), status.remirror_budget.as_ref());
        let interruption = status.interruption.filter(|interruption| interruption.on);
        Self {
            nodes: status.nodes.iter().map(node).collect(),
            nodes_in_interruption: interruption.map_or(0, |large| large.lost.into()),
            degraded_chunks: chunks.total.saturating_sub(chunks.whole).into(),
            lacks_space: budget.is_some_and(|budget| budget.lacks_room),
            limit: budget.and_then(|budget| budget.limit.clone()),
        }
    }
}

impl ZoneFacts {
    fn count(&self, is_meant: fn(&NodeFacts) -> bool) -> u64 {
        self.nodes.values().filter(|node| is_meant(node)).count() as u64
    }

    fn are_searches_paused(&self) -> bool {
        self.limit.as_ref().is_some_and(|limit| limit.searches_per_second == Some(0))
    }

    fn is_closed(&self, node: u32) -> bool {
        self.limit.as_ref().is_some_and(|limit| limit.closed_nodes.contains(&node))
    }

    /// Each node with its facts here and in a later sample.
    fn until<'a>(
        &'a self,
        later: &'a Self,
    ) -> impl Iterator<Item = (u32, &'a NodeFacts, &'a NodeFacts)> {
        self.nodes.iter().filter_map(|(id, node)| Some((*id, node, later.nodes.get(id)?)))
    }
}

/// Consecutive samples.
fn pairs(seen: &[ZoneSample]) -> impl Iterator<Item = (&ZoneSample, &ZoneSample)> {
    seen.iter().zip(seen.iter().skip(1))
}

/// The quantities that these samples show.
pub(crate) fn of_zone(seen: &[ZoneSample]) -> ObservedCounts {
    let most = |value: fn(&ZoneFacts) -> u64| {
        seen.iter().map(|sample| value(&sample.facts)).max().unwrap_or(0)
    };
    let (mut failovers, mut copied, mut paused) = (0, 0, std::time::Duration::ZERO);
    for (first, next) in pairs(seen) {
        let (before, after) = (&first.facts, &next.facts);
        let is_limited = before.limit.is_some() && after.limit.is_some();
        for (id, before, after) in before.until(after) {
            failovers += u64::from(before.primaries.saturating_sub(after.primaries));
            let at_start = seen.first().and_then(|start| start.facts.nodes.get(&id));
            if is_limited && at_start.is_some_and(|at_start| at_start.store != after.store) {
                copied += after.copied_bytes.saturating_sub(before.copied_bytes);
            }
        }
        if [before, after].iter().all(|one| one.are_searches_paused() && one.degraded_chunks > 0) {
            paused += next.at.saturating_duration_since(first.at);
        }
    }
    ObservedCounts::from([
        (Observed::DeadNodes, most(|zone| zone.count(|node| node.is_dead))),
        (Observed::NodesInInterruption, most(|zone| zone.nodes_in_interruption)),
        (Observed::QuarantinedNodes, most(|zone| zone.count(|node| node.is_quarantined))),
        (Observed::Failovers, failovers),
        (Observed::DegradedChunks, most(|zone| zone.degraded_chunks)),
        (Observed::ChunksWithoutSpace, most(|z| if z.lacks_space { z.degraded_chunks } else { 0 })),
        (Observed::SecondsPaused, paused.as_secs()),
        (Observed::KibToNewDisks, copied >> 10),
    ])
}

/// Checks the minimums of a scenario, if it has any.
pub(crate) fn check_minimums(
    wanted: &ObservedCounts,
    found: &ObservedCounts,
) -> Option<CheckResult> {
    let found = |what: &Observed| found.get(what).copied().unwrap_or(0);
    let missed = wanted.iter().filter(|(what, least)| found(what) < **least);
    let problems: Vec<String> =
        missed.map(|(what, least)| format!("{what}: {}, not {least}", found(what))).collect();
    let all: Vec<String> = wanted.keys().map(|what| format!("{what}: {}", found(what))).collect();
    let promise = "the faults cause what the scenario is about".to_owned();
    (!wanted.is_empty()).then(|| check("at-least", promise, &problems, all.join(", ")))
}

/// Checks its maximums, if it has any.
pub(crate) fn check_maximums(
    allowed: &ObservedCounts,
    found: &ObservedCounts,
) -> Option<CheckResult> {
    let found = |what: &Observed| found.get(what).copied().unwrap_or(0);
    let all: Vec<String> = allowed
        .iter()
        .map(|(what, most)| format!("{what}: {} of {most} allowed", found(what)))
        .collect();
    (!allowed.is_empty()).then(|| CheckResult {
        name: "at-most",
        promise: "the zone does not overreact".to_owned(),
        passed: allowed.iter().all(|(what, most)| found(what) <= *most),
        found: all.join(", "),
    })
}

/// Checks that no closed node got a replica, if a node was closed. Paused searches show in
/// [`Observed::SecondsPaused`] instead: they do not keep a node from getting back its own replicas.
pub(crate) fn check_closed_nodes(seen: &[ZoneSample]) -> Option<CheckResult> {
    let (mut was_any_closed, mut problems) = (false, Vec::new());
    for (first, next) in pairs(seen) {
        let closed = first.facts.until(&next.facts);
        let closed =
            closed.filter(|(id, ..)| first.facts.is_closed(*id) && next.facts.is_closed(*id));
        for (id, before, after) in closed {
            was_any_closed = true;
            if after.replicas > before.replicas {
                problems.push(format!("node-{id} got {}", after.replicas - before.replicas));
            }
        }
    }
    let promise = "a closed node gets no new replica".to_owned();
    was_any_closed.then(|| check("closed-nodes", promise, &problems, "none did".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::outage::poller::tests::look;
    use std::time::Instant;

    /// One sample per second of node 1: its primaries and replicas, and whether it is closed and searches are paused.
    fn seen(node: &[(u32, u32, bool)]) -> Vec<ZoneSample> {
        let first = Instant::now();
        let sample = |(second, &(primaries, replicas, is_limited)): (u64, &(u32, u32, bool))| {
            let limit = v1::RemirrorLimit {
                searches_per_second: Some(0),
                closed_nodes: vec![1],
                ..Default::default()
            };
            let mut sample = look(first, second, &[], (1, 0));
            sample.facts = ZoneFacts {
                nodes: [(1, NodeFacts { primaries, replicas, ..NodeFacts::default() })].into(),
                degraded_chunks: 3,
                limit: is_limited.then_some(limit),
                ..ZoneFacts::default()
            };
            sample
        };
        (0..).zip(node).map(sample).collect()
    }

    #[test]
    fn a_scenario_fails_if_the_zone_did_less_than_it_is_about() {
        let found = of_zone(&seen(&[(9, 9, false), (2, 9, true), (5, 9, true), (4, 12, false)]));
        let passes = |what, least| check_minimums(&[(what, least)].into(), &found).unwrap().passed;
        assert!(passes(Observed::Failovers, 8) && !passes(Observed::Failovers, 9));
        assert!(passes(Observed::SecondsPaused, 1) && !passes(Observed::SecondsPaused, 2));
        assert!(passes(Observed::DegradedChunks, 3) && !passes(Observed::ChunksWithoutSpace, 1));
        assert!(!passes(Observed::ShedCalls, 1), "nothing has counted them");
        let allows =
            |most| check_maximums(&[(Observed::Failovers, most)].into(), &found).unwrap().passed;
        assert!(allows(8) && !allows(7));
        assert_eq!(check_minimums(&ObservedCounts::new(), &found), None);
    }

    #[test]
    fn only_copies_to_a_new_disk_under_a_limit_count() {
        let copied = |store: &str| {
            let mut seen = seen(&[(0, 0, true), (0, 0, true), (0, 0, false)]);
            for (sample, kib) in seen.iter_mut().skip(1).zip([2, 9]) {
                let node = sample.facts.nodes.get_mut(&1).unwrap();
                (node.store, node.copied_bytes) = (store.to_owned(), kib << 10);
            }
            of_zone(&seen)[&Observed::KibToNewDisks]
        };
        assert_eq!([copied(""), copied("another")], [0, 2]);
    }

    #[test]
    fn a_replica_on_a_closed_node_fails_the_run() {
        let passed = |node| check_closed_nodes(&seen(node)).map(|check| check.passed);
        assert_eq!(passed(&[(0, 1, false), (0, 2, true), (0, 2, true), (0, 3, false)]), Some(true));
        assert_eq!(passed(&[(0, 1, true), (0, 2, true)]), Some(false));
        assert_eq!(passed(&[(0, 1, false), (0, 2, false)]), None);
    }
}
