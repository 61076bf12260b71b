//! Balancing: what moves from full nodes to empty ones, what blocks it, and that it terminates.

mod groups;
mod locality;

use super::drain::{mark, round, spares};
use super::*;
use ashlar_controlplane_core::place::{ZoneSpace, place_volume};
use ashlar_controlplane_core::plan::balance::{
    self, BALANCE_MOVES_MAX, FillLevels, NodeBalance, SPREAD_MAX,
};
use ashlar_controlplane_core::plan::moves::MOVES_PER_NODE_MAX;
use ashlar_controlplane_core::state::command::{Placement, RemovalEvidence, StoreLocation};
use ashlar_controlplane_core::state::sharing::PEERS_PER_NODE_MAX;
use ashlar_controlplane_core::testing::looks;
use std::collections::BTreeMap;

const CHUNK: u64 = 8 * MIB;

fn in_rack(node: u32, rack: &str) -> NodeRecord {
    NodeRecord { rack: rack.into(), ..record(node) }
}

/// Creates a volume with this number and size of chunks and three replicas, with normal or given placement.
pub(super) fn fill(zone: &mut Zone, chunks: u64, chunk_bytes: u64, so: Option<&[u32]>) {
    let geometry = Geometry::new(chunks * chunk_bytes, chunk_bytes).unwrap();
    let verdicts = evaluate_nodes(zone.now, &zone.state, &zone.seen);
    let space = ZoneSpace::of(&zone.state, &zone.seen, &verdicts);
    let place =
        |node: &u32| StoreLocation { node: NodeId(*node), store: StoreId(u128::from(*node)) };
    let placement = match so {
        None => place_volume(geometry, 3, space).unwrap(),
        Some(nodes) => {
            let places: Vec<StoreLocation> = nodes.iter().map(place).collect();
            Placement((0..chunks).map(|_| places.clone()).collect())
        }
    };
    zone.create_at(geometry, placement);
}

fn join(zone: &mut Zone, node: NodeRecord) {
    let number = node.node;
    zone.apply(ZoneAction::RegisterNode { node }).answer.unwrap();
    zone.seen.on_connected(zone.now, number);
    zone.beating.insert(number.0);
    zone.run(900);
}

/// Four nodes filled to 35 %, and a fifth that has just been added.
fn with_fifth() -> Zone {
    let mut zone = Zone::new();
    fill(&mut zone, 60, CHUNK, None);
    join(&mut zone, record(5));
    zone
}

fn levels(zone: &Zone) -> Vec<u64> {
    let levels = FillLevels::of(&zone.state, &zone.seen);
    zone.state.nodes().map(|node| levels.level(node.node).ppm()).collect()
}

fn spread(zone: &Zone) -> u64 {
    let levels = levels(zone);
    levels.iter().max().unwrap() - levels.iter().min().unwrap()
}

fn shares(zone: &Zone) -> BTreeMap<NodeId, NodeBalance> {
    let verdicts = evaluate_nodes(zone.now, &zone.state, &zone.seen);
    balance::shares(zone.now, &zone.state, &zone.seen, &verdicts)
}

/// The number of racks spanned by each chunk's in-sync replicas, up to the wanted number.
fn racks_of(zone: &Zone) -> Vec<usize> {
    let rack = |replica: &ReplicaId| match zone.state.node(replica.node).unwrap().rack.as_str() {
        "" => format!("{}", replica.node),
        label => label.into(),
    };
    let racks = |config: &ChunkConfig| {
        let racks: BTreeSet<String> = config.in_sync.iter().map(rack).collect();
        racks.len().min(config.copies_wanted.into())
    };
    zone.state.configs().map(racks).collect()
}

/// The number of moves in progress, and the maximum at one node.
fn under_way(zone: &Zone) -> (usize, usize) {
    let mut busy: BTreeMap<NodeId, usize> = BTreeMap::new();
    for config in zone.state.configs_with_surplus().filter(|config| !config.learners.is_empty()) {
        *busy.entry(config.primary.node).or_default() += 1;
        *busy.entry(config.learners[0].node).or_default() += 1;
    }
    (zone.state.configs_with_surplus().count(), busy.values().copied().max().unwrap_or(0))
}

/// Runs until nothing has moved for a long time; returns how many moves began. Checks that no chunk loses a replica or
/// a rack meanwhile, and that the rate limit holds.
fn settle(zone: &mut Zone) -> usize {
    let (mut begun, mut quiet) = (0, 0);
    for _ in 0..600 {
        let before = racks_of(zone);
        let plan = round(zone);
        begun += spares(&plan);
        assert!(zone.state.configs().all(ChunkConfig::is_whole));
        assert!(zone.state.configs().all(|config| config.in_sync.len() <= 4));
        assert!(before.iter().zip(racks_of(zone)).all(|(before, after)| after >= *before));
        let (all, at_one) = under_way(zone);
        assert!(all <= BALANCE_MOVES_MAX && at_one <= MOVES_PER_NODE_MAX, "{all} {at_one}");
        let moves = zone.state.configs_with_surplus().count() + zone.state.erasures().count();
        quiet = if spares(&plan) + moves == 0 { quiet + 1 } else { 0 };
        if quiet > 40 {
            return begun;
        }
    }
    panic!("it does not end: {:?}", levels(zone));
}

#[test]
fn a_node_that_is_added_is_filled_until_all_differ_by_a_tenth_at_most() {
    let mut zone = with_fifth();
    assert!(spread(&zone) > 3 * SPREAD_MAX);
    let due = shares(&zone);
    let coming = due[&NodeId(5)].due_in;
    assert_eq!(due.values().map(|share| share.due_out).sum::<u32>(), coming);
    let begun = settle(&mut zone);
    assert!(spread(&zone) <= SPREAD_MAX, "{:?}", levels(&zone));
    // Moving 27 chunks brings it within a tenth; few more are moved.
    assert!((27..=30).contains(&begun) && coming == 27, "{begun} {coming}");
    assert!(shares(&zone).is_empty());
    for config in zone.state.configs() {
        assert_eq!((config.in_sync.len(), config.learners.len(), config.stale.len()), (3, 0, 0));
    }
}

#[test]
#[ignore = "slow"]
fn balance_ends_whatever_the_nodes_are_like_keeps_racks_apart_and_leaves_the_bound() {
    for seed in 0..24_u32 {
        let racks = ["", "x", "y", "z"];
        let rack = |node: u32| match seed % 4 {
            0 => "",
            1 => racks[1 + (node % 3) as usize],
            2 => racks[1 + (node % 2) as usize],
            _ => racks[((node * 7 + seed) % 4) as usize],
        };
        let nodes = 4 + seed % 3;
        // Every fifth node has two stores, and so twice the capacity.
        let known = |node: u32| {
            let stores = (0..1 + u128::from(node.is_multiple_of(5)))
                .map(|n| StoreId(u128::from(node) + 100 * n));
            NodeRecord { stores: stores.collect(), ..in_rack(node, rack(node)) }
        };
        let mut zone = Zone::of((1..=nodes).map(known));
        fill(&mut zone, u64::from(50 + seed), CHUNK, None);
        for node in nodes + 1..=nodes + 1 + seed % 2 {
            join(&mut zone, known(node));
        }
        settle(&mut zone);
        let most = zone.state.nodes().map(|node| zone.state.peers_of(node.node)).max().unwrap();
        assert!(most <= PEERS_PER_NODE_MAX);
        if seed % 4 == 0 {
            assert!(spread(&zone) <= SPREAD_MAX, "{seed}: {:?}", levels(&zone));
        }
    }
}

#[test]
fn a_difference_that_one_chunk_makes_is_left_alone() {
    let mut zone = Zone::new();
    fill(&mut zone, 4, 256 * MIB, None);
    join(&mut zone, record(5));
    settle(&mut zone);
    let mut left = levels(&zone);
    left.sort_unstable();
    assert_eq!(left, [500_000, 500_000, 500_000, 750_000, 750_000]);
    // Nothing is moved for a difference of less than a tenth.
    let mut zone = Zone::new();
    fill(&mut zone, 12, CHUNK, Some(&[1, 2, 3]));
    assert!(spread(&zone) > SPREAD_MAX * 9 / 10 && spread(&zone) <= SPREAD_MAX);
    assert_eq!((settle(&mut zone), shares(&zone).len()), (0, 0));
}

#[test]
fn a_node_that_is_primary_of_all_that_it_holds_gives_some_away() {
    let mut zone = Zone::of((1..=3).map(record));
    fill(&mut zone, 80, CHUNK, Some(&[1, 2, 3]));
    assert_eq!(zone.state.primaries_on(NodeId(1)), 80);
    join(&mut zone, record(4));
    settle(&mut zone);
    assert!(spread(&zone) <= SPREAD_MAX, "{:?}", levels(&zone));
    assert!(zone.state.primaries_on(NodeId(1)) > 40, "secondaries move first");
}

#[test]
fn nothing_moves_for_balance_while_something_is_more_urgent() {
    assert_ne!(spares(&with_fifth().plan()), 0);
    // A replica is missing somewhere.
    let mut zone = with_fifth();
    let config = zone.config(0);
    let (proposer, replica) = (config.primary, config.secondaries().next().unwrap());
    let evidence = RemovalEvidence::Unreachable {};
    zone.change(0, ChangeKind::RemoveSecondary { proposer, replica, evidence }).unwrap();
    assert_eq!(spares(&zone.plan()), 0);
    // A draining node still holds replicas: only those move.
    let mut zone = with_fifth();
    mark(&mut zone, 2, false).unwrap();
    let plan = zone.plan();
    let off = |change: &ChunkChange| {
        zone.state.config(change.chunk).unwrap().replicas().any(|r| r.node == NodeId(2))
    };
    assert!(plan.moves > 0 && plan.changes.iter().all(off), "{plan:?}");
    // This holds even while none of them can start to move.
    let held: Vec<_> =
        zone.state.configs_of_node(NodeId(2)).map(|config| (config.chunk, config.epoch)).collect();
    assert!(held.len() < zone.state.configs().count());
    for (chunk, epoch) in held {
        zone.seen.on_proposed(zone.now, chunk, epoch);
    }
    assert_eq!(spares(&zone.plan()), 0);
    // Searches are bounded after a large interruption.
    let mut zone = with_fifth();
    zone.search = SearchBudget::of_all(64);
    assert_eq!(spares(&zone.plan()), 0);
    // A move is in flight in Raft.
    let mut zone = with_fifth();
    let action = ZoneAction::Change { changes: zone.plan().changes };
    zone.seen
        .on_placement_proposed(7, ashlar_controlplane_core::place::placing(&action, &zone.state));
    assert_eq!(spares(&zone.plan()), 0);
    zone.seen.on_entry_applied(7);
    assert_ne!(spares(&zone.plan()), 0);
}

#[test]
fn only_nodes_that_are_well_give_or_take() {
    // The target is silent, slow, or drained.
    let mut zone = with_fifth();
    zone.stop(5);
    zone.run(3_000);
    assert_eq!(spares(&zone.plan()), 0);
    let mut zone = with_fifth();
    zone.seen.note_slow(zone.now, &[NodeId(5)]);
    assert_eq!(spares(&zone.plan()), 0);
    let mut zone = with_fifth();
    mark(&mut zone, 5, false).unwrap();
    assert_eq!(spares(&zone.plan()), 0);
    // A chunk with a replica on a slow or silent node stays put; others move.
    let mut slow = with_fifth();
    slow.seen.note_slow(slow.now, &[NodeId(1)]);
    let mut silent = with_fifth();
    silent.stop(1);
    silent.run(900);
    for zone in [slow, silent] {
        let plan = zone.plan();
        assert!(plan.moves > 0);
        let moved = plan.changes.iter().filter(|c| matches!(c.kind, ChangeKind::AddSpare { .. }));
        for change in moved {
            let config = zone.state.config(change.chunk).unwrap();
            assert!(config.replicas().all(|replica| replica.node != NodeId(1)), "{config:?}");
        }
    }
}

#[test]
fn a_move_that_is_under_way_counts_as_done() {
    let mut zone = Zone::new();
    for nodes in [[2, 1, 3], [3, 1, 4], [4, 1, 2], [2, 1, 3], [3, 1, 4]] {
        fill(&mut zone, 1, 32 * MIB, Some(&nodes));
    }
    join(&mut zone, record(5));
    assert_eq!(spares(&zone.execute()), 1);
    // Nothing is copied yet, and both nodes could take part in one more.
    for _ in 0..20 {
        zone.run(900);
        assert_eq!(spares(&zone.execute()), 0, "{:?}", levels(&zone));
    }
}

#[test]
fn many_nodes_that_are_added_at_once_are_filled_at_the_pace_of_the_zone() {
    let mut zone = Zone::of((1..=6).map(record));
    fill(&mut zone, 100, CHUNK, None);
    for node in 7..=12 {
        join(&mut zone, record(node));
    }
    assert_eq!(spares(&zone.plan()), BALANCE_MOVES_MAX);
    settle(&mut zone);
    assert!(spread(&zone) <= SPREAD_MAX, "{:?}", levels(&zone));
}

#[test]
fn another_leader_goes_on_with_what_is_under_way() {
    let mut zone = with_fifth();
    for turn in 0..30 {
        round(&mut zone);
        if turn % 5 == 0 {
            zone.seen = Observations::new(zone.now);
            for node in 1..=5 {
                zone.seen.on_connected(zone.now, NodeId(node));
            }
            zone.run(900);
        }
    }
    settle(&mut zone);
    assert!(spread(&zone) <= SPREAD_MAX, "{:?}", levels(&zone));
}

#[test]
fn looks_are_paced_and_rest_longer_after_one_that_finds_nothing() {
    let mut zone = with_fifth();
    zone.execute();
    assert_eq!(zone.plan().balance, None, "not twice in one moment");
    // The only empty node is drained, so it takes no part in balancing.
    let mut zone = Zone::of([in_rack(1, "x"), in_rack(2, "y"), in_rack(3, "z")]);
    fill(&mut zone, 60, CHUNK, None);
    join(&mut zone, in_rack(4, "x"));
    mark(&mut zone, 4, true).unwrap();
    assert_eq!(zone.plan().balance, Some(balance::BALANCE_EVERY));
    let mut zone = Zone::of((1..=3).map(record));
    fill(&mut zone, 60, CHUNK, None);
    let sick = zone.beating.clone();
    join(&mut zone, record(4));
    for node in sick {
        zone.seen.note_slow(zone.now, &[NodeId(node)]);
    }
    assert_eq!(zone.plan().balance, Some(balance::BALANCE_EVERY), "one node alone is balanced");
}

#[test]
fn looks_go_on_behind_fruitless_ones_without_going_through_what_these_have_seen() {
    let mut zone = Zone::of((1..=3).map(record));
    fill(&mut zone, 3_000, 64 << 10, Some(&[1, 2, 3]));
    join(&mut zone, record(4));
    for _ in 0..40 {
        zone.seen.note_balance(zone.now, Some(balance::BALANCE_BACKOFF));
    }
    zone.run(6_000);
    let verdicts = evaluate_nodes(zone.now, &zone.state, &zone.seen);
    let (state, seen, search) = (&zone.state, &zone.seen, zone.search);
    let cost = looks(|| {
        let plan = plan(zone.now, state, seen, &verdicts, search, PEERS_PER_NODE_MAX);
        assert!(plan.moves > 0);
        // The 41st batch of 64.
        assert!(plan.changes.iter().all(|change| change.chunk.index.0 >= 40 * 64));
    });
    assert!(cost < 500, "{cost}");
}
