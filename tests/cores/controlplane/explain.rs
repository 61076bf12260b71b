//! Placement explanations match the actual placement.

use super::*;
use ashlar_controlplane_core::place::explain::{
    Explanation, NodeExplanation, NodeOutcome, explain_chunk, explain_volume,
};
use ashlar_controlplane_core::place::{ZoneSpace, place_volume};
use ashlar_controlplane_core::state::command::RemovalEvidence;

fn space(zone: &Zone) -> ZoneSpace<'_> {
    ZoneSpace::of(&zone.state, &zone.seen, &evaluate_nodes(zone.now, &zone.state, &zone.seen))
}

fn of_chunk(zone: &Zone) -> Explanation {
    let explanation = explain_chunk(&zone.config(0), &zone.seen, space(zone));
    assert_eq!(explanation.nodes.len(), zone.state.nodes().count(), "one line for each node");
    explanation
}

fn with(explanation: &Explanation, outcome: NodeOutcome) -> Vec<&NodeExplanation> {
    explanation.nodes.iter().filter(|node| node.outcome == outcome).collect()
}

#[test]
fn the_node_that_is_said_to_be_chosen_gets_the_copy_and_the_others_are_told_apart() {
    let in_rack = |(node, rack): (u32, &str)| NodeRecord { rack: rack.into(), ..record(node) };
    let racks = [(1, "x"), (2, "y"), (3, "z"), (4, "x"), (5, "y"), (6, "z")];
    let mut zone = Zone::of(racks.map(in_rack));
    zone.create(None, "v").unwrap();
    let config = zone.config(0);
    let (proposer, replica) = (config.primary, config.secondaries().next().unwrap());
    let evidence = RemovalEvidence::Unreachable {};
    zone.change(0, ChangeKind::RemoveSecondary { proposer, replica, evidence }).unwrap();
    let explanation = of_chunk(&zone);
    assert_eq!((explanation.problem.as_str(), explanation.bytes), ("", 64 * MIB));
    assert_eq!(with(&explanation, NodeOutcome::Holds).len(), 3);
    let refused = with(&explanation, NodeOutcome::Refused);
    assert!(refused.iter().all(|node| node.why.contains("its rack already has")), "{refused:?}");
    assert_eq!(refused.len(), 2, "{explanation:?}");
    let [chosen] = with(&explanation, NodeOutcome::Chosen)[..] else { panic!("{explanation:?}") };
    zone.propose(0, Change::SeekLearner);
    let plan = zone.plan();
    let placed = plan.changes.iter().find_map(|change| match &change.kind {
        ChangeKind::AddLearnerOn { place, .. } => Some(place.node),
        _other => None,
    });
    assert_eq!(placed, Some(chosen.node), "{plan:?}");
}

#[test]
fn a_node_without_room_is_named_with_the_numbers_and_one_that_is_drained_or_dead_with_that() {
    let mut zone = Zone::with_volume();
    let config = zone.config(0);
    let is_free = |node: &NodeId| config.replicas().all(|replica| replica.node != *node);
    let other = zone.state.nodes().map(|record| record.node).find(is_free).unwrap();
    let said = |zone: &Zone| {
        let explanation = of_chunk(zone);
        let node = explanation.nodes.into_iter().find(|node| node.node == other).unwrap();
        assert_eq!(explanation.problem.is_empty(), node.outcome == NodeOutcome::Chosen);
        (node.outcome, node.why)
    };
    assert_eq!(said(&zone).0, NodeOutcome::Chosen);
    zone.seen.on_heartbeat(zone.now, other, beat_of(other.0, 1_000 * MIB));
    let full = "24 MiB free, 64 MiB needed for the next chunk".into();
    assert_eq!(said(&zone), (NodeOutcome::Refused, full));
    zone.beat();
    zone.apply(ZoneAction::Drain { token: None, node: other, cancel: false }).answer.unwrap();
    assert_eq!(said(&zone), (NodeOutcome::Refused, "it is drained".into()));
    zone.apply(ZoneAction::Drain { token: None, node: other, cancel: true }).answer.unwrap();
    zone.stop(other.0);
    zone.probe(other.0, failures::REFUSED);
    let (outcome, why) = said(&zone);
    assert!(outcome == NodeOutcome::Refused && why.contains("refuse connections"), "{why}");
}

#[test]
fn a_new_volume_is_explained_by_where_it_would_go_or_by_what_it_lacks() {
    let zone = Zone::new();
    let geometry = Geometry::new(64 * MIB, 64 * MIB).unwrap();
    let explanation = explain_volume(geometry, 3, space(&zone));
    let placed = place_volume(geometry, 3, space(&zone)).unwrap();
    let mut placed: Vec<NodeId> = placed.0[0].iter().map(|place| place.node).collect();
    placed.sort_unstable();
    let chosen = with(&explanation, NodeOutcome::Chosen);
    assert_eq!(chosen.iter().map(|node| node.node).collect::<Vec<_>>(), placed);
    assert!(chosen.iter().all(|node| node.copies == 1));
    assert_eq!(with(&explanation, NodeOutcome::Possible).len(), 1);
    let explanation = explain_volume(geometry, 5, space(&zone));
    let refusal = place_volume(geometry, 5, space(&zone)).unwrap_err();
    assert_eq!(explanation.problem, refusal.to_string());
    assert_eq!(with(&explanation, NodeOutcome::Possible).len(), 4);
}
