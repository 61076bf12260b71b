//! Describes nodes that are not fully up: since when, why, and what happens next. Shared by `status`, `health` and
//! `doctor`.

use std::collections::{BTreeMap, BTreeSet};

use ashlar_proto::v1;
use serde::Serialize;

use super::words::age;
use super::{hosts, space, stuck};

/// A node that is down, or unreachable from other nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct AwayNode {
    /// The node with its state, since when, and the cause.
    pub found: String,
    /// What happens next, and who acts.
    pub next: String,
    #[serde(skip)]
    node: u32,
    /// Grouping key for similar nodes: state, cause, and whether they hold replicas.
    #[serde(skip)]
    kind: (&'static str, String, bool),
}

/// In a larger group of similar nodes, only the first is described.
const DESCRIBED_MAX: usize = 3;

/// Maximum number of the remaining nodes to list by name.
const NAMED_MAX: usize = 10;

/// The remedy for a node that lacks CPU time.
pub(super) const MORE_CPU: &str =
    "give the node more CPU time: stop other work on its host, or raise its CPU limit";

/// Whether the node is drained and empty, and so may have been shut down permanently.
pub fn is_retired(node: &v1::Node) -> bool {
    node.drain.as_ref().is_some_and(|drain| drain.replicas == 0 && drain.erasing == 0)
}

/// The replicas of the volume that has most.
pub(super) fn copies_wanted(status: &v1::GetStatusResponse) -> usize {
    let most = status.volumes.iter().map(|volume| volume.copies_wanted).max();
    most.unwrap_or_else(|| space::default_copies(status.capacity.as_deref())) as usize
}

/// What the zone can do without the nodes that are down.
#[derive(Debug, Clone, Default)]
pub struct RebuildOutlook {
    /// Too few hosts are left for all replicas of some volume.
    pub(super) lacks_hosts: bool,
    /// The nodes that blocked writes wait for. No other node may have their data.
    pub(super) awaited: BTreeSet<u32>,
}

impl RebuildOutlook {
    /// By a zone's status.
    pub fn of(status: &v1::GetStatusResponse) -> Self {
        let is_left =
            |node: &&v1::Node| node.state() != v1::NodeState::Dead && node.drain.is_none();
        let stuck = status.stuck.iter().filter(|chunk| chunk.since_millis >= stuck::AFTER_MILLIS);
        Self {
            lacks_hosts: hosts::count(status.nodes.iter().filter(is_left)) < copies_wanted(status),
            awaited: stuck.flat_map(|chunk| &chunk.blocked_on).copied().collect(),
        }
    }
}

impl AwayNode {
    /// All such nodes.
    pub fn all(nodes: &[v1::Node], outlook: &RebuildOutlook) -> Vec<Self> {
        let windows = nodes.iter().map(|node| node.readopt_window_millis);
        let window = windows.filter(|millis| *millis > 0).min();
        nodes.iter().filter_map(|node| Self::of(node, window, outlook)).collect()
    }

    /// `window`: how long other nodes wait for missing replicas to return, if reported.
    fn of(node: &v1::Node, window: Option<u64>, outlook: &RebuildOutlook) -> Option<Self> {
        let is_healthy = node.state() == v1::NodeState::Up && node.cause.is_empty();
        if is_healthy || is_retired(node) {
            return None;
        }
        let anew = rebuild_time_text(node.heartbeat_millis_ago, window);
        let has_failed = |id: &str| node.failed_stores.iter().any(|failed| failed.store == id);
        let (state, next) = match node.state() {
            v1::NodeState::Up if node.starting => {
                ("starting", "wait a few seconds, until its peers have connected")
            }
            v1::NodeState::Up if node.starved || node.short_of_cpu => {
                ("up, but starved of CPU", MORE_CPU)
            }
            v1::NodeState::Up => {
                ("up, but cut off", "restore its network (cables, switches, firewall)")
            }
            v1::NodeState::Dead if node.replicas == 0 => {
                ("dead", "start it, or remove it (`ashlar node remove`): no replica is missing")
            }
            v1::NodeState::Dead
                if node.stores.iter().all(|store| has_failed(&store.id))
                    && !node.stores.is_empty() =>
            {
                match !outlook.lacks_hosts {
                    true => (
                        "dead",
                        "mount or replace its disks; its replicas are rebuilt without delay",
                    ),
                    false => ("dead", "mount or replace its disks, and start it"),
                }
            }
            v1::NodeState::Dead if outlook.awaited.contains(&node.id) => {
                ("dead", "start it: blocked writes wait for it")
            }
            v1::NodeState::Dead if outlook.lacks_hosts && node.maintenance.is_some() => {
                ("dead", "start it when its maintenance is done")
            }
            v1::NodeState::Dead if outlook.lacks_hosts => ("dead", NO_HOST_LEFT),
            v1::NodeState::Dead if node.maintenance.is_some() => {
                ("dead", "start it before its maintenance ends, when its replicas are rebuilt")
            }
            v1::NodeState::Dead => ("dead", anew.as_str()),
            v1::NodeState::Unspecified | v1::NodeState::Unknown => {
                ("silent", "within seconds it sends a heartbeat again or is declared dead")
            }
        };
        // 0: no heartbeat since this member became leader.
        let since = match node.heartbeat_millis_ago / 1000 {
            0 => String::new(),
            seconds => format!(", last heartbeat {seconds} s ago"),
        };
        let cause = if node.cause.is_empty() { "cause unknown" } else { &node.cause };
        let found = format!("{} is {state}{since}: {cause}", hosts::node_title(node));
        let kind = (state, cause.to_owned(), node.replicas > 0);
        Some(Self { found, next: next.to_owned(), node: node.id, kind })
    }

    /// Collapses each large group of similar nodes into one entry.
    pub fn collapse_similar(all: &[Self]) -> Vec<Self> {
        let mut short = Vec::new();
        for away in all {
            let alike: Vec<&Self> = all.iter().filter(|other| other.kind == away.kind).collect();
            match alike.split_first() {
                Some((first, others)) if alike.len() > DESCRIBED_MAX => {
                    short.extend((*first == away).then(|| away.for_all(others)));
                }
                Some(_) | None => short.push(away.clone()),
            }
        }
        short
    }

    fn for_all(&self, others: &[&Self]) -> Self {
        let named = others.iter().take(NAMED_MAX).map(|other| format!("node-{}", other.node));
        let named = named.collect::<Vec<_>>().join(", ");
        let rest = if others.len() > NAMED_MAX { ", ..." } else { "" };
        let found =
            format!("{}; {} more in the same state: {named}{rest}", self.found, others.len());
        Self { found, ..self.clone() }
    }

    /// The next steps for all these nodes. Each begins with its nodes, as it may stand beside the remedy of another check.
    pub(super) fn next_steps(all: &[Self]) -> String {
        let mut alike: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for away in all {
            alike.entry(&away.next).or_default().push(format!("node-{}", away.node));
        }
        let step = |(next, nodes): (&&str, &Vec<String>)| {
            let rest = if nodes.len() > NAMED_MAX { ", ..." } else { "" };
            let named: Vec<&str> = nodes.iter().take(NAMED_MAX).map(String::as_str).collect();
            format!("{}{rest}: {next}", named.join(", "))
        };
        alike.iter().map(step).collect::<Vec<_>>().join("; ")
    }

    /// One sentence per group of nodes with the same next step.
    pub fn sentences(all: &[Self]) -> Vec<String> {
        let mut alike: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        let all = Self::collapse_similar(all);
        for away in &all {
            alike.entry(&away.next).or_default().push(&away.found);
        }
        alike.iter().map(|(next, found)| format!("{}; next: {next}", found.join("; "))).collect()
    }
}

/// The next step in a zone without a spare host.
const NO_HOST_LEFT: &str =
    "start it, or add a host in its place: too few hosts are up to rebuild all its replicas";

/// The next step if no node reports its wait window.
const UNKNOWN_WINDOW: &str = "start it; if it is unavailable for `readopt_window_seconds` (600 by default), \
    its replicas are rebuilt on other nodes";

/// The next step once the wait window has expired.
const WINDOW_OVER: &str = "start it; meanwhile its replicas are rebuilt on other nodes with free space \
    (`ashlar remirror list`)";

/// When a dead node's replicas will be rebuilt on other nodes. A large interruption can delay that.
fn rebuild_time_text(silent_millis: u64, window: Option<u64>) -> String {
    match window {
        None => UNKNOWN_WINDOW.to_owned(),
        // No heartbeat since this member became leader.
        Some(window) if silent_millis == 0 => {
            let window = age(window);
            format!(
                "start it; if it is unavailable for {window}, its replicas are rebuilt on other nodes"
            )
        }
        Some(window) if silent_millis < window => {
            let left = age(window - silent_millis);
            format!(
                "start it; if it remains unavailable, its replicas are rebuilt on other nodes, in {left} at the \
                 earliest"
            )
        }
        Some(_over) => WINDOW_OVER.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u32, state: v1::NodeState, cause: &str) -> v1::Node {
        v1::Node {
            id,
            state: state.into(),
            cause: cause.to_owned(),
            heartbeat_millis_ago: 95_400,
            replicas: 12,
            ..Default::default()
        }
    }

    #[test]
    fn a_dead_node_has_since_cause_and_what_comes_next() {
        let dead = [1, 2].map(|id| node(id, v1::NodeState::Dead, "its ports refuse"));
        let said = AwayNode::sentences(&AwayNode::all(&dead, &RebuildOutlook::default()));
        assert_eq!(said.len(), 1, "{said:?}");
        let begin = "node-1 is dead, last heartbeat 95 s ago: its ports refuse; node-2 is dead, ";
        assert!(said[0].starts_with(begin), "{said:?}");
        assert!(said[0].contains("; next: start it; if it is unavailable"), "{said:?}");
    }

    #[test]
    fn a_node_without_a_network_is_named_although_it_is_up() {
        assert_eq!(
            AwayNode::of(&node(1, v1::NodeState::Up, ""), None, &RebuildOutlook::default()),
            None
        );
        let cut = AwayNode::of(
            &node(1, v1::NodeState::Up, "the replication network"),
            None,
            &RebuildOutlook::default(),
        )
        .unwrap();
        assert!(cut.found.starts_with("node-1 is up, but cut off"), "{cut:?}");
    }

    #[test]
    fn a_drained_node_may_be_off_for_good() {
        let mut off = node(4, v1::NodeState::Dead, "its ports refuse");
        off.drain = Some(v1::Drain::default());
        assert_eq!(AwayNode::of(&off, None, &RebuildOutlook::default()), None);
        off.drain = Some(v1::Drain { replicas: 1, ..Default::default() });
        assert!(AwayNode::of(&off, None, &RebuildOutlook::default()).is_some());
    }

    #[test]
    fn it_is_said_when_other_nodes_get_the_copies_of_a_dead_one() {
        let next = |silent_millis, window_millis| {
            let dead = node(1, v1::NodeState::Dead, "its ports refuse");
            let dead = v1::Node { heartbeat_millis_ago: silent_millis, ..dead };
            let up = node(2, v1::NodeState::Up, "");
            let up = v1::Node { readopt_window_millis: window_millis, ..up };
            AwayNode::all(&[dead, up], &RebuildOutlook::default()).remove(0).next
        };
        assert!(next(95_400, 600_000).ends_with("other nodes, in 8 min at the earliest"));
        assert!(next(0, 600_000).contains("is unavailable for 10 min, its replicas"));
        assert!(
            next(600_000, 600_000).contains("meanwhile its replicas are rebuilt on other nodes")
        );
        assert!(next(95_400, 0).contains("readopt_window_seconds"));
    }

    #[test]
    fn a_hundred_nodes_that_died_alike_are_one_short_line() {
        let dead = (1..=100).map(|id| {
            let dead = node(id, v1::NodeState::Dead, "its ports refuse");
            v1::Node {
                heartbeat_millis_ago: u64::from(id) * 1_000,
                readopt_window_millis: 110_000,
                ..dead
            }
        });
        let said = AwayNode::sentences(&AwayNode::all(
            &dead.collect::<Vec<_>>(),
            &RebuildOutlook::default(),
        ));
        assert!(said.len() == 1 && said[0].len() < 300, "{said:?}");
        assert!(
            said[0].contains("its ports refuse; 99 more in the same state: node-2, node-3, "),
            "{said:?}"
        );
    }
}
