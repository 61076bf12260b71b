//! How much of the state a leader examines when it plans.

use super::balance::fill;
use super::drain::{mark, progress};
use super::failures::REFUSED;
use super::*;
use ashlar_controlplane_core::describe::attach_blocked_on;
use ashlar_controlplane_core::place::ZoneSpace;
use ashlar_controlplane_core::plan::drain;
use ashlar_controlplane_core::state::command::{
    CHANGES_PER_COMMAND_MAX, Placement, RemovalEvidence, StoreLocation,
};
use ashlar_controlplane_core::state::sharing::PEERS_PER_NODE_MAX;
use ashlar_controlplane_core::testing::looks;

/// The cost of a plan depends on the work to do, not on the size of the state.
#[test]
fn what_rests_and_what_waits_for_a_node_that_is_away_is_not_looked_at() {
    let mut zone = Zone::with_volume();
    let config = zone.config(0);
    let away = config.secondaries().next().unwrap();
    zone.stop(away.node.0);
    zone.probe(away.node.0, [ProbeResult::Refused; 2]);
    let evidence = RemovalEvidence::NodeDead {};
    let kind = ChangeKind::RemoveSecondary { proposer: config.primary, replica: away, evidence };
    zone.change(0, kind).unwrap();
    zone.apply(ZoneAction::MarkReady { volumes: [volume_id(1)].into() }).answer.unwrap();
    zone.propose(0, Change::SeekLearner);
    let cost = |zone: &Zone| {
        let (state, seen) = (&zone.state, &zone.seen);
        let verdicts = evaluate_nodes(zone.now, state, seen);
        looks(|| {
            let peers_max = PEERS_PER_NODE_MAX;
            let elected = elections(zone.now, state, seen, &verdicts).changes.len();
            let plan = plan(zone.now, state, seen, &verdicts, zone.search, peers_max);
            let stuck = stuck_chunks(state, seen, &verdicts).len();
            assert!(elected <= stuck && plan.evaluated.len() == 1, "{plan:?}");
        })
    };
    let few = cost(&zone);
    // Chunks that are whole on the other nodes, and erase orders that are never confirmed.
    let nodes = zone.state.nodes().map(|record| record.node.0);
    let others: Vec<u32> = nodes.filter(|node| *node != away.node.0).collect();
    fill(&mut zone, 1_000, 64 * MIB, Some(&others[..]));
    zone.apply(ZoneAction::MarkReady { volumes: [volume_id(2)].into() }).answer.unwrap();
    for index in (0..20_000).map(ChunkIndex) {
        zone.state.force_erasure(ChunkId { volume: volume_id(9), index }, away);
    }
    assert_eq!(cost(&zone), few);
    assert!(few < 100, "{few}");
}

/// A node that merely restarts keeps its idle primaries; a volume that is looked up skips the queue.
#[test]
fn chunks_that_nobody_uses_get_another_primary_in_their_turn() {
    let mut zone = Zone::with_volume();
    let dead = zone.config(0).primary.node.0;
    let mut nodes: Vec<u32> = zone.state.nodes().map(|record| record.node.0).collect();
    nodes.sort_unstable_by_key(|node| *node != dead);
    for _ in 0..2 {
        fill(&mut zone, 1_000, 64 * MIB, Some(&nodes[..3]));
    }
    zone.stop(dead);
    zone.probe(dead, [ProbeResult::Refused; 2]);
    let elected = |zone: &Zone| {
        let verdicts = evaluate_nodes(zone.now, &zone.state, &zone.seen);
        elections(zone.now, &zone.state, &zone.seen, &verdicts).changes
    };
    assert_eq!(elected(&zone).len(), 1_024);
    zone.seen.note_idle_elections(zone.now, 1_024);
    assert_eq!(elected(&zone), []);
    zone.seen.on_map_lookup(zone.now, volume_id(3));
    let of_third = |change: &ChunkChange| change.chunk.volume == volume_id(3);
    assert_eq!(elected(&zone).iter().filter(|change| of_third(change)).count(), 1_000);
}

#[test]
fn a_chunk_with_one_replica_left_gets_a_primary_before_thousands_of_others() {
    let mut zone = Zone::with_volume();
    let nodes: Vec<u32> = zone.state.nodes().map(|record| record.node.0).collect();
    for _ in 0..4 {
        fill(&mut zone, 1_000, 64 * MIB, Some(&nodes[..3]));
    }
    zone.apply(ZoneAction::MarkReady { volumes: (1..=5).map(volume_id).collect() });
    let chunk = ChunkId { volume: volume_id(5), index: ChunkIndex(999) };
    let config = zone.state.config(chunk).unwrap().clone();
    let (proposer, replica) = (config.primary, config.secondaries().next().unwrap());
    let kind = ChangeKind::RemoveSecondary {
        proposer,
        replica,
        evidence: RemovalEvidence::Unreachable {},
    };
    let changes = [ChunkChange { chunk, epoch: config.epoch, kind }].into();
    zone.apply(ZoneAction::Change { changes }).outcomes[0].result.unwrap();
    zone.stop(proposer.node.0);
    zone.probe(proposer.node.0, REFUSED);
    assert_eq!(elected(&zone).changes[0].chunk, chunk, "while the node may be restarting");
    zone.run(16_000);
    let changes = elected(&zone).changes;
    assert!(changes.len() > 1_000, "idle chunks no longer wait for the node");
    assert_eq!(changes[0].chunk, chunk);
}

/// Volumes with these chunk counts on three of four nodes. The first node is dead, and is primary of all.
fn led_by_the_dead(volumes: &[u64]) -> Zone {
    let mut zone = Zone::new();
    for chunks in volumes {
        fill(&mut zone, *chunks, 64 * MIB, Some(&[1, 2, 3]));
    }
    zone.stop(1);
    zone.probe(1, REFUSED);
    zone
}

/// Changes each chunk of a volume.
fn change_all(zone: &mut Zone, volume: u128, kind: impl Fn(&ChunkConfig) -> ChangeKind) {
    let change = |config: &ChunkConfig| {
        let (chunk, epoch) = (config.chunk, config.epoch);
        ChunkChange { chunk, epoch, kind: kind(config) }
    };
    let changes = zone.state.volume_configs(volume_id(volume)).map(change).collect();
    let applied = zone.apply(ZoneAction::Change { changes });
    assert!(applied.outcomes.iter().all(|outcome| outcome.result.is_ok()));
}

/// The replica on a node is lost.
fn without(config: &ChunkConfig, node: u32) -> ChangeKind {
    let replica = config.in_sync.iter().copied().find(|replica| replica.node == NodeId(node));
    let (proposer, evidence) = (config.primary, RemovalEvidence::NodeDead {});
    ChangeKind::RemoveSecondary { proposer, replica: replica.unwrap(), evidence }
}

fn planned(zone: &Zone) -> LeaderPlan {
    let verdicts = evaluate_nodes(zone.now, &zone.state, &zone.seen);
    plan(zone.now, &zone.state, &zone.seen, &verdicts, zone.search, PEERS_PER_NODE_MAX)
}

fn elected(zone: &Zone) -> Elections {
    let verdicts = evaluate_nodes(zone.now, &zone.state, &zone.seen);
    elections(zone.now, &zone.state, &zone.seen, &verdicts)
}

#[test]
fn a_dead_node_costs_elections_a_look_at_what_it_leads_and_not_at_all_that_it_holds() {
    let mut zone = led_by_the_dead(&[5]);
    fill(&mut zone, 1_000, 64 * MIB, Some(&[2, 1, 3]));
    let mut found = Elections::default();
    let cost = looks(|| found = elected(&zone));
    assert_eq!((found.changes.len(), found.looks), (5, 5));
    assert!(cost < 50, "{cost}");
}

#[test]
fn elections_that_nobody_waits_for_are_not_looked_at_beyond_the_quota_and_all_have_their_turn() {
    let mut zone = led_by_the_dead(&[5_000, 10]);
    zone.seen.on_map_lookup(zone.now, volume_id(2));
    let cost = looks(|| assert_eq!(elected(&zone).changes.len(), 1_024 + 10));
    assert!(cost < 1_100, "{cost}");
    // None of them is committed, for whatever reason; that does not block the others.
    let mut chunks = BTreeSet::new();
    for _ in 0..5 {
        chunks.extend(elected(&zone).changes.into_iter().map(|change| change.chunk));
        zone.seen.on_plan_made();
    }
    assert_eq!(chunks.len(), 5_010);
    zone.seen.note_idle_elections(zone.now, 1_024);
    let cost = looks(|| assert_eq!(elected(&zone).changes.len(), 10));
    assert!(cost < 50, "{cost}");
}

#[test]
fn a_node_that_leads_many_chunks_may_restart_without_an_election_that_nobody_waits_for() {
    let mut zone = led_by_the_dead(&[2_000, 10, 5]);
    // The third volume is still being created.
    zone.apply(ZoneAction::MarkReady { volumes: [1, 2].map(volume_id).into() });
    zone.seen.on_map_lookup(zone.now, volume_id(2));
    zone.run(14_000);
    let cost = looks(|| assert_eq!(elected(&zone).changes.len(), 10 + 5));
    assert!(cost < 50, "{cost}");
    zone.run(1_000);
    assert_eq!(elected(&zone).changes.len(), 10 + 1_024);
}

#[test]
fn a_node_that_ends_after_each_start_is_waited_for_for_a_minute() {
    let mut zone = led_by_the_dead(&[2_000]);
    zone.apply(ZoneAction::MarkReady { volumes: [volume_id(1)].into() });
    for round in 1..=6 {
        zone.run(10_000);
        zone.seen.on_connected(zone.now, NodeId(1));
        zone.seen.on_disconnected(zone.now, NodeId(1));
        zone.run(100);
        zone.probe(1, REFUSED);
        assert_eq!(elected(&zone).changes.is_empty(), round < 6, "round {round}");
    }
}

#[test]
fn nodes_that_pause_keep_their_idle_primaries_and_lose_those_in_use() {
    let mut zone = Zone::new();
    for (chunks, nodes) in [(300, [1, 3, 4]), (300, [2, 3, 4]), (10, [1, 3, 4])] {
        fill(&mut zone, chunks, 64 * MIB, Some(&nodes));
    }
    zone.apply(ZoneAction::MarkReady { volumes: [1, 2, 3].map(volume_id).into() });
    zone.run(20_000);
    zone.seen.on_map_lookup(zone.now, volume_id(3));
    zone.beating.retain(|node| *node > 2);
    zone.down = [(3, 1), (4, 1), (3, 2), (4, 2)]
        .map(|(by, of)| (by, of, PathState::Silent { millis: 3_000 }))
        .into();
    zone.run(3_000);
    assert_eq!(elected(&zone).changes.len(), 10);
    zone.run(12_000);
    assert_eq!(elected(&zone).changes.len(), 610);
}

/// Two volumes are in use: node 2 leads the 10 chunks of the first, node 1 the 300 of the second.
fn after_pauses_of(nodes: &[u32]) -> Zone {
    let mut zone = Zone::new();
    fill(&mut zone, 10, 64 * MIB, Some(&[2, 1, 3]));
    fill(&mut zone, 300, 64 * MIB, Some(&[1, 3, 4]));
    zone.apply(ZoneAction::MarkReady { volumes: [1, 2].map(volume_id).into() });
    [1, 2].into_iter().for_each(|volume| zone.seen.on_map_lookup(zone.now, volume_id(volume)));
    for node in nodes {
        pause(&mut zone, *node, 1_500);
        zone.beating.insert(*node);
        zone.seen.on_stream_message(zone.now, NodeId(*node));
        zone.down.clear();
        zone.run(300);
    }
    zone
}

fn pause(zone: &mut Zone, node: u32, millis: u64) {
    zone.beating.remove(&node);
    zone.down = (1..=4).map(|by| (by, node, PathState::Silent { millis: 1_200 })).collect();
    zone.run(millis);
}

#[test]
fn while_most_nodes_flap_a_short_pause_moves_only_primaries_that_clients_wait_for() {
    let elections = |flapping: &[u32], node, millis, then: fn(&mut Zone)| {
        let mut zone = after_pauses_of(flapping);
        pause(&mut zone, node, millis);
        then(&mut zone);
        elected(&zone).changes.len()
    };
    let most = &[2, 3, 4];
    assert_eq!(elections(most, 1, 2_000, |_| ()), 0);
    assert_eq!(elections(most, 1, 4_000, |_| ()), 300, "it stays silent");
    assert_eq!(elections(&[3, 4], 1, 2_500, |_| ()), 300, "half of the nodes are steady");
    assert_eq!(elections(most, 2, 2_000, |_| ()), 10, "it leads few");
    let waits = |zone: &mut Zone| zone.seen.on_map_lookup(zone.now, volume_id(2));
    assert_eq!(elections(most, 1, 2_000, waits), 300);
    assert_eq!(elections(most, 1, 2_000, |zone| zone.probe(1, [ProbeResult::Refused; 2])), 300);
}

#[test]
fn idle_chunks_get_primaries_as_fast_as_nodes_open_them() {
    let mut zone = led_by_the_dead(&[1_000, 200]);
    zone.seen.on_map_lookup(zone.now, volume_id(2));
    let mut window = ashlar_controlplane_core::plan::idle_window::IdleElectionWindow::default();
    let mut elect = |zone: &mut Zone| {
        let mut due = elected(zone);
        window.narrow(zone.now, &zone.state, &zone.seen, &mut due);
        zone.apply(ZoneAction::Change { changes: due.changes }).outcomes.len()
    };
    assert_eq!([elect(&mut zone), elect(&mut zone)], [200 + 128, 0]);
    zone.report_working(0, zone.config(0).primary);
    assert_eq!(elect(&mut zone), 1);
    zone.run(2_000);
    assert_eq!(elect(&mut zone), 128, "openings that hang block no others");
}

#[test]
fn a_leader_that_has_stalled_replaces_a_process_that_has_ended() {
    let mut zone = led_by_the_dead(&[5]);
    zone.now = zone.now + std::time::Duration::from_millis(400);
    zone.seen.on_tick(zone.now);
    assert_eq!(elected(&zone).changes.len(), 5);
}

#[test]
fn no_node_is_waited_for_once_a_second_one_is_dead() {
    let mut zone = led_by_the_dead(&[2_000]);
    zone.apply(ZoneAction::MarkReady { volumes: [volume_id(1)].into() });
    assert_eq!(elected(&zone).changes, []);
    zone.stop(2);
    zone.probe(2, REFUSED);
    assert_eq!(elected(&zone).changes.len(), 1_024);
}

#[test]
fn chunks_that_lack_a_copy_and_are_not_stuck_are_not_looked_at_each_second() {
    let mut zone = led_by_the_dead(&[5]);
    fill(&mut zone, 1_000, 64 * MIB, Some(&[2, 1, 3]));
    change_all(&mut zone, 2, |config| without(config, 1));
    let verdicts = evaluate_nodes(zone.now, &zone.state, &zone.seen);
    let cost = looks(|| {
        let stuck = stuck_chunks(&zone.state, &zone.seen, &verdicts);
        let counts = |volume| volume_counts_by(volume_id(volume), &zone.state, &stuck);
        assert_eq!(counts(1), HealthCounts { total: 5, stuck: 5, ..HealthCounts::default() });
        assert_eq!(
            counts(2),
            HealthCounts { total: 1_000, degraded: 1_000, ..HealthCounts::default() }
        );
    });
    assert!(cost < 10, "{cost}");
}

#[test]
fn very_many_proposals_are_judged_one_part_after_the_other_those_in_need_first() {
    let mut zone = Zone::new();
    fill(&mut zone, 5_000, 64 * MIB, Some(&[1, 2, 3]));
    for node in [2, 3] {
        let kind = without(&zone.config(4_999), node);
        zone.change(4_999, kind).unwrap();
    }
    let proposal = |config: &ChunkConfig| {
        let (chunk, epoch, proposer) = (config.chunk, config.epoch, config.primary);
        Proposal { chunk, epoch, proposer, change: Change::SeekLearner }
    };
    let proposals = zone.state.configs().map(proposal).collect();
    zone.seen.on_proposals(&zone.state, NodeId(1), proposals);
    let mut evaluated = Vec::new();
    let cost = looks(|| evaluated = planned(&zone).evaluated);
    assert_eq!((evaluated.len(), evaluated[0]), (CHANGES_PER_COMMAND_MAX, chunk(4_999)));
    assert!(cost < 4_200, "{cost}");
    zone.seen.forget_proposals(&evaluated);
    assert_eq!(planned(&zone).evaluated.len(), 5_000 - CHANGES_PER_COMMAND_MAX);
}

/// A primary that is refused proposes the same again a moment later.
#[test]
fn proposals_that_are_refused_again_and_again_hold_up_no_others() {
    // More than a plan evaluates in total, and more than it evaluates of this kind.
    for in_need in [5_000, 3_500] {
        let mut zone = Zone::new();
        for chunks in [in_need, 10] {
            fill(&mut zone, chunks, 64 * MIB, Some(&[1, 2, 3]));
        }
        // Each chunk of the first volume has a single replica left.
        for node in [2, 3] {
            change_all(&mut zone, 1, |config| without(config, node));
        }
        let nonsense = |config: &ChunkConfig| {
            let (chunk, epoch, proposer) = (config.chunk, config.epoch, config.primary);
            Proposal { chunk, epoch, proposer, change: Change::ReadoptStale { replica: proposer } }
        };
        let proposals: Vec<Proposal> = zone.state.configs().map(nonsense).collect();
        let mut evaluated = BTreeSet::new();
        for _ in 0..2 {
            zone.seen.on_proposals(&zone.state, NodeId(1), proposals.clone());
            let plan = planned(&zone);
            assert_eq!(plan.refused.len(), plan.evaluated.len());
            zone.seen.forget_proposals(&plan.evaluated);
            evaluated.extend(plan.evaluated);
        }
        assert_eq!(evaluated.len(), proposals.len());
    }
}

/// A stale replica is kept until all others have recorded that they have the chunk.
#[test]
fn stale_replicas_that_cannot_be_given_up_yet_hold_up_no_others() {
    let mut zone = Zone::new();
    zone.search = SearchBudget::of_urgent(1);
    fill(&mut zone, 5_000, 64 * MIB, Some(&[1, 2, 3]));
    let place = StoreLocation { node: NodeId(4), store: StoreId(4) };
    change_all(&mut zone, 1, |_| ChangeKind::AddSpare { place });
    change_all(&mut zone, 1, |config| {
        let (proposer, replica) = (config.primary, config.learners[0]);
        ChangeKind::PromoteLearner { proposer, replica, durable: FILLED }
    });
    change_all(&mut zone, 1, |config| ChangeKind::Release { replica: config.in_sync[1] });
    for owner in zone.config(4_999).in_sync {
        zone.report_working(4_999, owner);
    }
    let cost = looks(|| assert_eq!(planned(&zone).changes, []));
    assert!(cost < 4_200, "{cost}");
    zone.seen.on_plan_made();
    assert_eq!(planned(&zone).changes.len(), 1);
}

#[test]
fn what_is_being_filled_and_what_a_volume_had_before_it_grew_is_not_looked_at() {
    let mut zone = Zone::new();
    fill(&mut zone, 1_000, 64 * MIB, Some(&[1, 2, 3]));
    zone.apply(ZoneAction::MarkReady { volumes: [volume_id(1)].into() });
    let place = |node: u32| StoreLocation { node: NodeId(node), store: StoreId(node.into()) };
    let placement = Placement([[1, 2, 3].map(place).into()].into());
    let (volume, size_bytes) = (volume_id(1), 1_001 * 64 * MIB);
    let growth = ZoneAction::GrowVolume { token: None, volume, size_bytes, placement };
    zone.apply(growth).answer.unwrap();
    change_all(&mut zone, 1, |config| without(config, 3));
    change_all(&mut zone, 1, |config| ChangeKind::AddLearnerOn {
        proposer: config.primary,
        place: place(4),
    });
    let cost = looks(|| assert_eq!(planned(&zone).changes, []));
    assert!(cost < 20, "{cost}");
}

#[test]
fn a_report_costs_one_look() {
    let mut zone = Zone::new();
    fill(&mut zone, 1_000, 64 * MIB, Some(&[1, 2, 3]));
    let serves = |config: &ChunkConfig| ReplicaReport {
        chunk: config.chunk,
        replica: config.primary,
        adopted: config.epoch,
        generation: config.generation,
        state: ReplicaState::Serving,
    };
    let reports = zone.state.configs().map(serves).collect();
    let cost = looks(|| assert!(!zone.seen.on_reports(&zone.state, NodeId(1), reports)));
    assert_eq!(cost, 1_000);
}

#[test]
fn an_attachment_waits_for_the_last_chunk_without_a_look_at_the_others() {
    let mut zone = Zone::new();
    fill(&mut zone, 1_000, 64 * MIB, Some(&[1, 2, 3]));
    let volume = zone.attach("client", false).unwrap();
    let follows = |config: &ChunkConfig| ReplicaReport {
        chunk: config.chunk,
        replica: config.in_sync[1],
        adopted: config.epoch,
        generation: config.generation,
        state: ReplicaState::Following,
    };
    let mut reports: Vec<ReplicaReport> = zone.state.configs().map(follows).collect();
    let last = reports.pop().unwrap();
    let blocked =
        |zone: &Zone| attach_blocked_on(&volume, volume.generation, &zone.state, &zone.seen).len();
    assert!(!zone.seen.on_reports(&zone.state, NodeId(2), reports));
    let cost = looks(|| assert_eq!(blocked(&zone), 3));
    assert!(cost < 10, "{cost}");
    assert!(!zone.seen.on_reports(&zone.state, NodeId(2), [last].into()));
    let cost = looks(|| assert_eq!(blocked(&zone), 0));
    assert_eq!(cost, 0);
}

#[test]
fn the_progress_of_a_drain_costs_a_bounded_look_and_counts_all_copies() {
    let mut zone = Zone::new();
    fill(&mut zone, 5_000, 64 * MIB, Some(&[1, 2, 3]));
    mark(&mut zone, 1, false).unwrap();
    let counted = |zone: &Zone| {
        let mut told = drain::DrainProgress::default();
        let cost = looks(|| told = progress(zone, 1));
        assert!(cost < 2_100, "{cost}");
        let first = told.named.first().map(|blocked| blocked.chunk);
        ([told.replicas, told.moving, told.blocked], first)
    };
    assert_eq!(counted(&zone), ([5_000, 0, 0], None));
    // The last one lacks a replica, which comes first.
    zone.change(4_999, without(&zone.config(4_999), 3)).unwrap();
    assert_eq!(counted(&zone), ([5_000, 0, 1], Some(chunk(4_999))));
    // Only the fourth node had space.
    zone.stop(4);
    zone.probe(4, REFUSED);
    assert_eq!(counted(&zone), ([5_000, 0, 5_000], Some(chunk(0))));
}

#[test]
fn whether_a_node_can_be_drained_costs_no_look_while_there_is_plenty_of_room() {
    let mut zone = Zone::of((1..=12).map(record));
    fill(&mut zone, 1_000, MIB, None);
    let verdicts = evaluate_nodes(zone.now, &zone.state, &zone.seen);
    let space = ZoneSpace::of(&zone.state, &zone.seen, &verdicts);
    let mut found = None;
    let cost = looks(|| found = drain::check(NodeId(1), &zone.state, space).ok());
    let copies = zone.state.replicas_on(NodeId(1));
    let found = found.unwrap();
    assert_eq!((found.copies as usize, found.bytes), (copies, copies as u64 * MIB));
    assert!(copies > 200 && cost == 0, "{cost}");
}

#[test]
fn a_deletion_costs_one_look_at_each_chunk_of_the_volume() {
    let mut zone = Zone::new();
    for chunks in [1_000, 10] {
        fill(&mut zone, chunks, 64 * MIB, Some(&[1, 2, 3]));
    }
    change_all(&mut zone, 1, |config| without(config, 3));
    let place = StoreLocation { node: NodeId(4), store: StoreId(4) };
    let filled = ChangeKind::AddLearnerOn { proposer: zone.config(7).primary, place };
    zone.change(7, filled).unwrap();
    let action = ZoneAction::DeleteVolume { token: None, volume: volume_id(1), force: false };
    let command = ZoneCommand { at_millis: 0, action: action.clone() };
    let mut state = zone.state.clone();
    assert_eq!(looks(|| state.apply(&command).answer.map(drop).unwrap()), 1_000);
    // This compares all indexes with those of a member that loads the state.
    zone.apply(action).answer.unwrap();
    assert_eq!((zone.state.configs().count(), zone.state.erasures().len()), (10, 3_001));
    assert_eq!(zone.state.replicas_on(NodeId(3)), 10);
}

#[test]
fn whom_an_attachment_waits_for_is_known_without_a_look_at_its_chunks() {
    let mut zone = Zone::new();
    fill(&mut zone, 1_000, 64 * MIB, Some(&[1, 2, 3]));
    fill(&mut zone, 10, 64 * MIB, Some(&[2, 3, 4]));
    let volume = zone.attach("client", false).unwrap();
    let mut nodes = BTreeSet::new();
    let cost = looks(|| {
        nodes = attach_blocked_on(&volume, volume.generation, &zone.state, &zone.seen);
    });
    assert_eq!((nodes, cost), ([1, 2, 3].map(NodeId).into(), 0));
}

#[test]
fn chunks_of_a_new_volume_that_serve_are_looked_at_again_only_when_all_may() {
    let mut zone = Zone::new();
    zone.search = SearchBudget::of_urgent(1);
    fill(&mut zone, 1_000, 64 * MIB, Some(&[1, 2, 3]));
    let say = |zone: &mut Zone, index, state| {
        let primary = zone.config(index).primary;
        zone.report(index, primary, state);
    };
    (0..999).for_each(|index| say(&mut zone, index, ReplicaState::Serving));
    assert_eq!(zone.execute().ready, []);
    let cost = looks(|| assert_eq!(planned(&zone).ready, []));
    assert!(cost < 10, "{cost}");
    // A chunk that was serving stops serving.
    say(&mut zone, 0, ReplicaState::Opening);
    say(&mut zone, 999, ReplicaState::Serving);
    assert_eq!(planned(&zone).ready, []);
    say(&mut zone, 0, ReplicaState::Serving);
    assert_eq!(planned(&zone).ready, [volume_id(1)]);
}

#[test]
fn a_starved_primary_is_replaced_only_by_a_better_node_or_once_it_is_gone() {
    let elections = |starved: &[u32], millis, is_closed| {
        let mut zone = after_pauses_of(&[]);
        starved.iter().for_each(|node| zone.seen.on_starved(zone.now, NodeId(*node)));
        pause(&mut zone, 2, millis);
        if is_closed {
            zone.probe(2, [ProbeResult::Refused; 2]);
        }
        let successor = |change: ChunkChange| match change.kind {
            ChangeKind::Elect { primary, .. } => primary.node.0,
            other => panic!("{other:?}"),
        };
        Vec::from_iter(elected(&zone).changes.into_iter().map(successor))
    };
    assert_eq!(elections(&[1, 2, 3], 10_000, false).len(), 0);
    assert_eq!(elections(&[2, 3], 5_000, false), [1; 10]);
    assert_eq!(elections(&[1, 3], 5_000, false).len(), 10, "it has not said that it is starved");
    assert_eq!(elections(&[1, 2, 3], 5_000, true).len(), 10);
    assert_eq!(elections(&[1, 2, 3], 16_000, false).len(), 10);
}

#[test]
fn a_starved_secondary_stays_in_sync_if_the_others_are_starved_too() {
    for (starved, removals) in [(&[1, 2, 3][..], 0), (&[1, 3], 1)] {
        let mut zone = after_pauses_of(&[]);
        starved.iter().for_each(|node| zone.seen.on_starved(zone.now, NodeId(*node)));
        pause(&mut zone, 3, 5_000);
        let replica = zone.config(0).secondaries().find(|one| one.node.0 == 3).unwrap();
        let reason = ashlar_types::message::cluster::RemovalReason::Silent { millis: 5_000 };
        zone.propose(0, Change::RemoveSecondary { replica, reason });
        assert_eq!(zone.plan().changes.len(), removals);
    }
}
