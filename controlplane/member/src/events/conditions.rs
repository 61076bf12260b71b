//! Events for the beginning and the end of conditions of members and networks.

use crate::events::record::event;
use ashlar_controlplane_core::describe::events::LeaderView;
use ashlar_controlplane_core::describe::networks::poor_networks;
use ashlar_controlplane_core::describe::partitions::partitioned_pairs;
use ashlar_controlplane_core::liveness::{self, Verdict};
use ashlar_controlplane_core::state::events::EventRecord;
use ashlar_proto::v1::{self, EventKind as Kind};
use ashlar_types::NodeId;
use ashlar_types::message::data::Network;
use ashlar_types::texts::MemberEvent;
use std::collections::{BTreeMap, BTreeSet};

/// Most pairs of nodes that are named.
const PAIRS_MAX: usize = 16;

/// The words of each condition, and those of its end.
const ENDINGS: [(&str, &str); 5] = [
    ("does not answer", "answers again"),
    ("is down", "is up again"),
    ("only through a peer", "directly again"),
    ("is slow or lossy", "is good again"),
    ("cannot reach each other", "reach each other again"),
];

/// Conditions are known by their text.
#[derive(Debug, Default)]
pub(super) struct KnownConditions {
    /// The events that have begun them.
    open: BTreeMap<String, EventRecord>,
    /// Those that began or ended at the last look. A change counts at its second look, which hides short stalls.
    changing: BTreeSet<String>,
}

impl KnownConditions {
    pub(super) fn resume(&mut self, event: &EventRecord) {
        if matches!(event.kind.try_into(), Ok(Kind::MemberDown | Kind::NetworkImpaired))
            && !event.condition.is_empty()
        {
            self.open.insert(event.condition.clone(), event.clone());
        } else {
            self.open.remove(&event.condition);
        }
    }

    pub(super) fn detect(
        &mut self,
        look: LeaderView<'_>,
        members: &[v1::Member],
    ) -> Vec<EventRecord> {
        if !look.seen.is_grace_period_over(look.now) {
            return Vec::new();
        }
        let present = present(look, members);
        let begun =
            present.values().filter(|event| !self.open.contains_key(&event.condition)).cloned();
        let ended = self.open.values().filter(|event| !present.contains_key(&event.condition)).map(
            |begun| {
                let kind = if begun.kind == i32::from(Kind::MemberDown) {
                    Kind::MemberUp
                } else {
                    Kind::NetworkRestored
                };
                EventRecord {
                    kind: kind.into(),
                    text: ENDINGS
                        .iter()
                        .fold(begun.condition.clone(), |text, (bad, good)| text.replace(bad, good)),
                    ..begun.clone()
                }
            },
        );
        let (events, new): (Vec<_>, Vec<_>) =
            begun.chain(ended).partition(|event| self.changing.contains(&event.condition));
        self.changing = new.into_iter().map(|event| event.condition).collect();
        events.iter().for_each(|event| self.resume(event));
        events
    }
}

fn present(look: LeaderView<'_>, members: &[v1::Member]) -> BTreeMap<String, EventRecord> {
    let LeaderView { now, state, seen, verdicts, .. } = look;
    let mut found = BTreeMap::new();
    for member in members.iter().filter(|member| !member.reachable) {
        let text = MemberEvent { member: member.id, what: "does not answer" }.encode();
        let (condition, host_name) = (text.clone(), member.host_name.clone());
        found.insert(
            text.clone(),
            EventRecord { condition, host_name, ..event(Kind::MemberDown, text) },
        );
    }
    let mut add = |kind, node: Option<NodeId>, text: String| {
        let node = node.map_or(0, |node| node.0);
        found.insert(
            text.clone(),
            EventRecord { node, condition: text.clone(), ..event(kind, text) },
        );
    };
    for node in liveness::nodes_without_replication_network(now, state, seen) {
        if matches!(verdicts.get(&node), Some(Verdict::Up { .. })) {
            add(
                Kind::NetworkImpaired,
                Some(node),
                format!("the replication network of {node} is down"),
            );
        }
    }
    for (node, _) in
        verdicts.iter().filter(|(_, verdict)| matches!(verdict, Verdict::Relayed { .. }))
    {
        add(
            Kind::NetworkImpaired,
            Some(*node),
            format!("{node} reaches the control plane only through a peer"),
        );
    }
    for poor in poor_networks(now, state, seen) {
        let network = if poor.network == Network::Primary { "primary" } else { "replication" };
        let place = poor.node.map_or_else(|| "all nodes".to_owned(), |node| node.to_string());
        add(
            Kind::NetworkImpaired,
            poor.node,
            format!("the {network} network is slow or lossy at {place}"),
        );
    }
    for (node, peer) in partitioned_pairs(now, seen, verdicts).into_iter().take(PAIRS_MAX) {
        add(
            Kind::NetworkImpaired,
            Some(node),
            format!("{node} and {peer} cannot reach each other"),
        );
    }
    found
}
