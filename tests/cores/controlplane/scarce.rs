//! A zone without space to rebuild all lost replicas: the reserve, the gate, an operator's limit, and quarantine.

use super::*;
use ashlar_controlplane_core::describe::quarantine::quarantine;
use ashlar_controlplane_core::place::explain::{NodeOutcome, explain_chunk};
use ashlar_controlplane_core::place::search_gate::SearchGate;
use ashlar_controlplane_core::place::{ZoneSpace, place_volume};
use ashlar_controlplane_core::state::Key;
use ashlar_controlplane_core::state::command::RemovalEvidence;
use ashlar_controlplane_core::state::limit::RemirrorLimit;

/// A node has space for 128 such chunks.
const CHUNK: u64 = 8 * MIB;

/// Ten nodes, with a volume that takes the given percentage of their space.
fn filled(percent: u64) -> Zone {
    let mut zone = Zone::of((1..=10).map(record));
    let geometry = Geometry::new(1_280 * percent / 300 * CHUNK, CHUNK).unwrap();
    let placement = place_volume(geometry, 3, space(&zone)).unwrap();
    zone.create_at(geometry, placement);
    zone
}

fn space(zone: &Zone) -> ZoneSpace<'_> {
    ZoneSpace::of(&zone.state, &zone.seen, &evaluate_nodes(zone.now, &zone.state, &zone.seen))
}

/// A node dies, and its replicas leave their in-sync sets.
fn lose(zone: &mut Zone, node: u32) {
    zone.stop(node);
    zone.probe(node, failures::REFUSED);
    let change = |config: &ChunkConfig| {
        let replica = *config.in_sync.iter().find(|replica| replica.node.0 == node)?;
        let (proposer, evidence) = (config.primary, RemovalEvidence::NodeDead {});
        let kind = match config.secondaries().next()? {
            primary if replica == proposer => ChangeKind::Elect { primary, evidence },
            _ => ChangeKind::RemoveSecondary { proposer, replica, evidence },
        };
        Some(ChunkChange { chunk: config.chunk, epoch: config.epoch, kind })
    };
    let changes = zone.state.configs().filter_map(change).collect();
    zone.apply(ZoneAction::Change { changes });
}

/// Every degraded chunk searches once. Returns how many found a place.
fn search(zone: &mut Zone) -> usize {
    let short: Vec<u32> =
        zone.state.degraded_configs().map(|config| config.chunk.index.0).collect();
    short.into_iter().for_each(|index| zone.propose(index, Change::SeekLearner));
    let plan = zone.execute();
    plan.changes
        .iter()
        .filter(|change| matches!(change.kind, ChangeKind::AddLearnerOn { .. }))
        .count()
}

/// Repeats that until no chunk finds a place, and fills the placed replicas.
fn rebuild(zone: &mut Zone) {
    while search(zone) > 0 {
        let promotion = |config: &ChunkConfig| {
            let (proposer, replica) = (config.primary, *config.learners.first()?);
            let durable = Lsn { term: Term { elected: config.elected, ..FILLED.term }, ..FILLED };
            let kind = ChangeKind::PromoteLearner { proposer, replica, durable };
            Some(ChunkChange { chunk: config.chunk, epoch: config.epoch, kind })
        };
        let changes = zone.state.configs().filter_map(promotion).collect();
        let applied = zone.apply(ZoneAction::Change { changes });
        assert!(applied.outcomes.iter().all(|one| one.result.is_ok()));
    }
}

fn limit(zone: &mut Zone, limit: RemirrorLimit) -> Result<CommandResult, CommandRefusal> {
    zone.apply(ZoneAction::LimitRemirrors { token: None, limit }).answer
}

#[test]
fn three_of_ten_nodes_that_are_lost_one_after_the_other_leave_nothing_stuck_at_85_percent() {
    let mut zone = filled(85);
    for node in [4, 7, 9] {
        lose(&mut zone, node);
        rebuild(&mut zone);
        assert_eq!(zone.state.blocked().len(), 0, "after the loss of node {node}");
        assert_eq!(zone.state.short().is_empty(), node == 4, "there is room for the first alone");
    }
}

#[test]
fn three_of_ten_nodes_that_are_lost_at_once_leave_nothing_stuck_however_early_some_chunks_search() {
    let mut zone = filled(85);
    [4, 7, 9].into_iter().for_each(|node| lose(&mut zone, node));
    let singles = |zone: &Zone| {
        let is_single = |config: &&ChunkConfig| config.in_sync.len() + config.learners.len() == 1;
        zone.state
            .configs()
            .filter(is_single)
            .map(|config| config.chunk.index.0)
            .collect::<Vec<_>>()
    };
    // Each chunk asks for two more replicas before the next one searches.
    for index in singles(&zone) {
        for _ in 0..2 {
            zone.propose(index, Change::SeekLearner);
            zone.execute();
        }
    }
    assert_eq!(singles(&zone), [] as [u32; 0]);
}

#[test]
fn a_drain_leaves_the_last_room_to_missing_replicas_and_says_so() {
    let mut zone = filled(85);
    drain::mark(&mut zone, 1, false).unwrap();
    [4, 7].into_iter().for_each(|node| lose(&mut zone, node));
    rebuild(&mut zone);
    let progress = drain::progress(&zone, 1);
    assert!(space(&zone).fits(CHUNK, &[]) && space(&zone).is_reserved(CHUNK));
    assert_eq!(progress.blocked + progress.moving, progress.replicas, "{progress:?}");
    assert!(
        progress.named.iter().any(|one| one.cause.contains("reserved for rebuilding")),
        "{progress:?}"
    );
}

#[test]
fn earlier_releases_read_the_entry_of_a_limit_and_so_refuse_it() {
    assert_eq!((Key::KINDS, Key::Limit.encode()), (1..=15, [15, 1].into()));
}

#[test]
fn the_gate_closes_when_room_is_gone_and_opens_by_steps_when_a_node_is_added() {
    let (mut zone, mut gate) = (filled(85), SearchGate::default());
    let mut budget = |zone: &mut Zone, millis| {
        zone.run(millis);
        gate.update(zone.now, &zone.state, || space(zone));
        gate.narrow(zone.now, SearchBudget::FULL)
    };
    lose(&mut zone, 4);
    assert_eq!(budget(&mut zone, 300), SearchBudget::FULL);
    lose(&mut zone, 7);
    rebuild(&mut zone);
    assert_eq!(budget(&mut zone, 300), SearchBudget::of_urgent(100));
    for node in [1, 2] {
        lose(&mut zone, node);
    }
    rebuild(&mut zone);
    assert_eq!(budget(&mut zone, 300).most_per_second, Some(0));
    for node in 11..=14 {
        zone.apply(ZoneAction::RegisterNode { node: record(node) }).answer.unwrap();
        zone.seen.on_connected(zone.now, NodeId(node));
        zone.beating.insert(node);
    }
    let steps: Vec<SearchBudget> = (0..8).map(|_| budget(&mut zone, 2_000)).collect();
    assert_eq!(steps, [1, 2, 4, 8, 16, 32, 64, 100].map(SearchBudget::of_all));
}

#[test]
fn an_operator_stops_searches_and_then_lets_only_new_nodes_take_replicas() {
    let mut zone = filled(30);
    let stopped = RemirrorLimit { searches_per_second: Some(0), ..Default::default() };
    limit(&mut zone, stopped).unwrap();
    lose(&mut zone, 4);
    assert_eq!(search(&mut zone), 0);
    assert_eq!(zone.state.within_limit(SearchBudget::FULL).most_per_second, Some(0));
    let closed =
        |last| RemirrorLimit { closed: (1..=last).map(NodeId).collect(), ..Default::default() };
    assert_eq!(limit(&mut zone, closed(11)), Err(CommandRefusal::UnknownNode(NodeId(11))));
    limit(&mut zone, closed(10)).unwrap();
    assert_eq!(search(&mut zone), 0);
    zone.apply(ZoneAction::RegisterNode { node: record(11) }).answer.unwrap();
    zone.seen.on_connected(zone.now, NodeId(11));
    zone.beating.insert(11);
    zone.run(600);
    rebuild(&mut zone);
    assert_eq!(zone.state.replicas_on(NodeId(11)), zone.state.replicas_on(NodeId(4)));
    limit(&mut zone, RemirrorLimit::default()).unwrap();
    assert_eq!(zone.state.value(&Key::Limit), None, "an earlier release reads the state again");
}

#[test]
fn nodes_that_have_something_to_copy_share_the_rate_of_the_zone() {
    let mut zone = filled(30);
    let rate = 90 * MIB;
    limit(&mut zone, RemirrorLimit { copy_bytes_per_second: rate, ..Default::default() }).unwrap();
    let budget = |zone: &Zone| zone.state.within_limit(SearchBudget::FULL);
    assert!(budget(&zone).is_full() && budget(&zone).copy_bytes_per_second == rate);
    lose(&mut zone, 4);
    search(&mut zone);
    let filling = zone.state.configs().filter(|config| !config.learners.is_empty());
    let sources: BTreeSet<NodeId> = filling.map(|config| config.primary.node).collect();
    assert!(sources.len() > 1);
    assert_eq!(budget(&zone).copy_bytes_per_second, rate.div_ceil(sources.len() as u64));
}

#[test]
fn a_node_that_has_failed_gets_no_new_replica_until_its_chunks_have_all_theirs() {
    let mut zone = filled(30);
    let held = zone.state.replicas_on(NodeId(4));
    let held_back = |zone: &Zone| {
        quarantine(NodeId(4), &zone.state, &evaluate_nodes(zone.now, &zone.state, &zone.seen))
    };
    assert_eq!(held_back(&zone), None);
    lose(&mut zone, 4);
    assert_eq!(held_back(&zone).unwrap().chunks, held);
    zone.seen.on_connected(zone.now, NodeId(4));
    zone.beating.insert(4);
    zone.run(600);
    let found = held_back(&zone).unwrap();
    assert!(
        found.chunks == held && found.named.iter().all(|id| zone.state.is_short(*id)),
        "{found:?}"
    );
    // It has as much space as any other node.
    let geometry = Geometry::new(100 * CHUNK, CHUNK).unwrap();
    let gets_some = |zone: &Zone, copies| {
        let placement = place_volume(geometry, copies, space(zone)).unwrap();
        placement.0.iter().flatten().any(|place| place.node == NodeId(4))
    };
    assert!(!gets_some(&zone, 3));
    let other = zone.state.configs().find(|config| config.is_whole()).unwrap();
    let said = explain_chunk(other, &zone.seen, space(&zone)).nodes.remove(3);
    assert!(said.outcome == NodeOutcome::Possible && said.why.contains("quarantined"), "{said:?}");
    let closed = [1, 2, 3, 5, 6, 7].map(NodeId).into();
    limit(&mut zone, RemirrorLimit { closed, ..Default::default() }).unwrap();
    let small = Geometry::new(CHUNK, CHUNK).unwrap();
    assert!(place_volume(small, 4, space(&zone)).is_ok(), "no other node can take it");
    limit(&mut zone, RemirrorLimit::default()).unwrap();
    rebuild(&mut zone);
    assert_eq!(held_back(&zone), None);
    assert!(gets_some(&zone, 3));
}

#[test]
fn a_refusal_does_not_grow_with_the_zone() {
    let mut zone = filled(30);
    lose(&mut zone, 1);
    let closed = (1..=10).map(NodeId).collect();
    limit(&mut zone, RemirrorLimit { closed, ..RemirrorLimit::default() }).unwrap();
    let chunk = zone.state.degraded_configs().next().unwrap().chunk.index.0;
    zone.propose(chunk, Change::SeekLearner);
    let why = zone.execute().refused.remove(0).1;
    assert_eq!(why.matches("node-").count(), 5, "{why}");
    assert!(why.ends_with("`ashlar place explain` lists all nodes"), "{why}");
}
