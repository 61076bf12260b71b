//! Large hosts: the partners of each node, and the number of volumes. These tests skip the harness's checks of each step.

use super::*;
use ashlar_controlplane_core::plan::moves::wanted;
use ashlar_controlplane_core::state::REPLICAS_PER_NODE_MAX;
use ashlar_controlplane_core::state::sharing::PEERS_PER_NODE_MAX;
use ashlar_test_size::sized;

fn commit(state: &mut ZoneState, action: ZoneAction) {
    let applied = state.apply(&ZoneCommand { at_millis: 1, action });
    applied.answer.unwrap();
    applied.outcomes.into_iter().for_each(|outcome| _ = outcome.result.unwrap());
}

fn change(zone: &mut Zone, chunk: ChunkId, kind: impl Fn(&ChunkConfig) -> ChangeKind) {
    let config = zone.state.config(chunk).unwrap();
    let changes = vec![ChunkChange { chunk, epoch: config.epoch, kind: kind(config) }];
    commit(&mut zone.state, ZoneAction::Change { changes });
}

fn add_hosts(zone: &mut Zone, hosts: std::ops::Range<u32>) {
    for node in (hosts.start * 12 + 1..=hosts.end * 12).map(NodeId) {
        let labels = NodeLabels { host: format!("h{}", (node.0 - 1) / 12), class: String::new() };
        commit(&mut zone.state, ZoneAction::LabelNode { node, labels });
        commit(&mut zone.state, ZoneAction::RegisterNode { node: record(node.0) });
        zone.seen.on_connected(zone.now, node);
        zone.beating.insert(node.0);
    }
    zone.run(900);
}

fn create(zone: &mut Zone, geometry: Geometry, replicas_max: usize) {
    let placement = place_volume(geometry, 3, space(zone).with_replicas_max(replicas_max)).unwrap();
    let action = zone.creation_at("", geometry, placement);
    commit(&mut zone.state, action);
}

/// Retires and erases the stale replica.
fn finish(zone: &mut Zone, chunk: ChunkId) {
    let replica = zone.state.config(chunk).unwrap().stale[0].0;
    change(zone, chunk, |_| ChangeKind::Retire { replica });
    commit(&mut zone.state, ZoneAction::Forget { replicas: vec![(chunk, replica)] });
}

fn lose_host(zone: &mut Zone, drives: std::ops::RangeInclusive<u32>) {
    drives.clone().for_each(|node| zone.stop(node));
    let (state, seen) = (zone.state.clone(), zone.seen.clone());
    let mut room = ZoneSpace::of(&state, &seen, &verdicts(zone));
    for node in drives {
        for chunk in state.configs_of_node(NodeId(node)).map(|config| config.chunk) {
            change(zone, chunk, |config| removal(config, node));
            let place = room
                .claim_any_place(&wanted(zone.state.config(chunk).unwrap(), &state, &seen))
                .unwrap();
            change(zone, chunk, |config| ChangeKind::AddLearnerOn {
                proposer: config.primary,
                place,
            });
            change(zone, chunk, promotion);
            finish(zone, chunk);
        }
    }
}

/// Carries out the moves that the leader plans; returns their number.
fn make_moves(zone: &mut Zone) -> usize {
    let mut moves = 0;
    loop {
        let changes = plan(
            zone.now,
            &zone.state,
            &zone.seen,
            &verdicts(zone),
            zone.search,
            PEERS_PER_NODE_MAX,
        )
        .changes;
        if changes.is_empty() {
            return moves;
        }
        moves += changes.len();
        for ChunkChange { chunk, kind, .. } in changes {
            change(zone, chunk, |_| kind.clone());
            change(zone, chunk, promotion);
            let levels =
                ashlar_controlplane_core::plan::balance::FillLevels::of(&zone.state, &zone.seen);
            let (leaves, _) = levels.leaving(&zone.state, &zone.seen).next().unwrap();
            change(zone, chunk, |config| removal(config, leaves.node.0));
            finish(zone, chunk);
        }
    }
}

#[test]
fn partners_stay_bounded_through_a_lost_host_balancing_and_a_drain() {
    for hosts in [4, 20] {
        let mut zone = Zone::of([]);
        let check = |zone: &Zone, when, excess| {
            let most = zone.state.nodes().map(|one| zone.state.peers_of(one.node)).max().unwrap();
            assert!(most <= PEERS_PER_NODE_MAX + excess, "{most} partners on {hosts} hosts {when}");
        };
        let grow = |zone: &mut Zone, volumes| {
            (0..volumes)
                .for_each(|_| create(zone, Geometry::new(512 * MIB, 8 * MIB).unwrap(), usize::MAX))
        };
        add_hosts(&mut zone, 0..hosts);
        grow(&mut zone, hosts * 3);
        check(&zone, "at first", 0);
        lose_host(&mut zone, 1..=12);
        check(&zone, "after a loss", 0);
        add_hosts(&mut zone, hosts..hosts + 1);
        assert!(make_moves(&mut zone) > 100);
        check(&zone, "after balancing", 0);
        grow(&mut zone, hosts);
        check(&zone, "with more volumes", 0);
        for node in (13..=24).map(NodeId) {
            commit(&mut zone.state, ZoneAction::Drain { token: None, node, cancel: false });
        }
        make_moves(&mut zone);

        // Balancing has used the bound up, and a replica comes before it.
        check(&zone, "after a drain", 8);
        if hosts > 4 {
            lose_host(&mut zone, 25..=36);
            check(&zone, "after a second loss", 8);
        }
    }
}

#[test]
fn three_nodes_hold_4_000_volumes_of_64_gib_and_a_zone_10_000() {
    let (geometry, percent) = (Geometry::with_default_chunks(64 << 30).unwrap(), sized(1, 100));
    for (count, volumes) in [(3, 4_000), (7, 10_000)] {
        let mut zone = Zone::of((1..=count).map(record));
        assert!(zone.state.may_add(volumes, volumes * geometry.chunk_count() as usize));
        for node in 1..=count {
            let mut beat = beat_of(node, 0);
            beat.stores[0].capacity_bytes = 300 << 40;
            zone.seen.on_heartbeat(zone.now, NodeId(node), beat);
        }
        (0..volumes * percent / 100)
            .for_each(|_| create(&mut zone, geometry, REPLICAS_PER_NODE_MAX * percent / 100));
        assert_eq!(zone.state.total_chunk_count(), 64 * volumes * percent / 100);
    }
}
