//! Headroom: new volumes leave it free, and rebuilt replicas may use it. Also space still occupied by deleted replicas.

use super::*;
use ashlar_controlplane_core::liveness::Verdict;
use ashlar_controlplane_core::place::explain::{NodeOutcome, explain_volume};
use ashlar_controlplane_core::place::headroom::HEADROOM_PERCENT;
use ashlar_controlplane_core::place::{NoPlacement, ZoneSpace, place_growth, place_volume};

/// Each node has space for 16 such chunks.
const CHUNK: u64 = 64 * MIB;
const NODE: u64 = 16 * CHUNK;

fn nodes(count: u32) -> Zone {
    Zone::of((1..=count).map(record))
}

/// All free space while these nodes are dead.
fn space<'a>(zone: &'a Zone, dead: &[u32]) -> ZoneSpace<'a> {
    let mut verdicts = evaluate_nodes(zone.now, &zone.state, &zone.seen);
    for node in dead {
        verdicts.insert(
            NodeId(*node),
            Verdict::Dead {
                cause: "it is dead".into(),
                absence: ashlar_controlplane_core::liveness::Absence::Silent,
            },
        );
    }
    ZoneSpace::of(&zone.state, &zone.seen, &verdicts)
}

/// The headroom on node 1 while these nodes are dead.
fn kept(zone: &Zone, dead: &[u32], percent: u8) -> u64 {
    let space = space(zone, dead).without_headroom(percent);
    space.headroom_on(NodeId(1))
}

/// Creates a volume with three replicas if that much space is available to new volumes.
fn create(zone: &mut Zone, size_bytes: u64, percent: u8) -> Result<(), NoPlacement> {
    let geometry = Geometry::new(size_bytes, CHUNK).unwrap();
    let placement = place_volume(geometry, 3, space(zone, &[]).without_headroom(percent))?;
    zone.create_at(geometry, placement);
    Ok(())
}

/// Creates volumes of one chunk until one is refused.
fn fill(zone: &mut Zone, percent: u8) -> NoPlacement {
    loop {
        if let Err(refused) = create(zone, CHUNK, percent) {
            return refused;
        }
    }
}

#[test]
fn as_much_is_kept_as_the_largest_node_has_within_the_limit() {
    assert_eq!(kept(&nodes(10), &[], 20), NODE / 10);
    assert_eq!(kept(&nodes(4), &[], 20), NODE / 5);
    assert_eq!(kept(&nodes(4), &[], 50), NODE / 4);
    assert_eq!(kept(&nodes(10), &[], 0), 0);
}

#[test]
fn a_zone_full_of_volumes_has_room_for_all_copies_of_any_one_node() {
    let mut zone = nodes(8);
    let refused = fill(&mut zone, HEADROOM_PERCENT);
    // An eighth of each node.
    assert_eq!(refused.headroom_bytes, NODE);
    let promised = |node| zone.state.promised_on(NodeId(node));
    for lost in 1..=8 {
        let others = (1..=8).filter(|node| *node != lost);
        let free: u64 = others.map(|node| NODE - promised(node)).sum();
        assert!(free >= promised(lost), "node {lost}: {free} for {}", promised(lost));
    }
}

#[test]
fn the_copies_of_a_lost_node_get_the_room_that_volumes_left() {
    let homeless = |percent| {
        let mut zone = nodes(8);
        fill(&mut zone, percent);
        let mut space = space(&zone, &[8]);
        let finds_none = |config: &&ChunkConfig| {
            space
                .claim_any_place(&ashlar_controlplane_core::plan::moves::wanted(
                    config,
                    &zone.state,
                    &zone.seen,
                ))
                .is_none()
        };
        zone.state.configs_of_node(NodeId(8)).filter(finds_none).count()
    };
    // The last free space may be on nodes that already have the chunk.
    assert!(homeless(HEADROOM_PERCENT) <= 3, "{}", homeless(HEADROOM_PERCENT));
    assert!(homeless(0) >= 12, "{}", homeless(0));
}

#[test]
fn what_was_promised_on_dead_and_drained_nodes_is_kept_if_that_is_more() {
    let mut zone = nodes(10);
    create(&mut zone, 32 * CHUNK, HEADROOM_PERCENT).unwrap();
    let lost = zone.state.promised_on(NodeId(9)) + zone.state.promised_on(NodeId(10));
    assert!(lost > NODE, "{lost}");
    assert_eq!(kept(&zone, &[10], 20), NODE / 9);
    assert_eq!(kept(&zone, &[9, 10], 20), lost / 8);
    for node in [9, 10] {
        zone.apply(ZoneAction::Drain { token: None, node: NodeId(node), cancel: false })
            .answer
            .unwrap();
    }
    assert_eq!(kept(&zone, &[], 20), lost / 8);
    assert_eq!(kept(&zone, &[], 10), NODE / 10);
}

#[test]
fn nothing_is_kept_where_a_lost_copy_finds_no_other_home() {
    assert_eq!(kept(&nodes(3), &[], 20), 0);
    let mut zone = nodes(4);
    assert_eq!(kept(&zone, &[4], 20), 0, "three nodes are left for three replicas");
    create(&mut zone, 4 * CHUNK, 20).unwrap();
    assert!(kept(&zone, &[4], 20) > 0, "its replicas find a home on the node that lacks the chunk");
    // Where there are no more racks than replicas, two replicas share one.
    let in_rack = |node| NodeRecord { rack: format!("r{}", node % 3), ..record(node) };
    assert!(kept(&Zone::of((1..=6).map(in_rack)), &[], 20) > 0);
}

#[test]
fn a_refusal_names_the_headroom_only_if_that_would_be_enough() {
    // Volumes can use 12 of the 16 chunks of space on each node.
    let mut zone = nodes(4);
    let refused = create(&mut zone, 17 * CHUNK, 20).unwrap_err();
    assert_eq!(refused.headroom_bytes, 4 * (NODE / 5));
    let said = refused.to_string();
    assert!(said.ends_with("because 819.1 MiB are reserved as headroom"), "{said}");
    let refused = create(&mut zone, 22 * CHUNK, 20).unwrap_err();
    assert_eq!(refused.headroom_bytes, 0);
    assert!(refused.to_string().ends_with("of the 3 nodes it needs"), "{refused}");
    create(&mut zone, 16 * CHUNK, 20).unwrap();
    // The placement explanation gives the same reason.
    let one = Geometry::new(CHUNK, CHUNK).unwrap();
    let explanation = explain_volume(one, 3, space(&zone, &[]).without_headroom(20));
    assert!(explanation.problem.contains("reserved as headroom"), "{explanation:?}");
    let lacks_room = |why: &str| why.contains(" free excluding headroom");
    for node in explanation.nodes {
        assert!(node.outcome == NodeOutcome::Refused && lacks_room(&node.why), "{node:?}");
    }
}

#[test]
fn volumes_do_not_grow_into_the_headroom() {
    let mut zone = nodes(4);
    create(&mut zone, 12 * CHUNK - 32 * MIB, 20).unwrap();
    let volume = zone.state.volume(volume_id(1)).unwrap().clone();
    let grown = |zone: &Zone, size_bytes, percent| {
        let to = Geometry::new(size_bytes, CHUNK).unwrap();
        place_growth(&volume, to, space(zone, &[]).without_headroom(percent))
    };
    assert!(grown(&zone, 16 * CHUNK, 20).is_ok());
    assert!(grown(&zone, 17 * CHUNK, 20).unwrap_err().headroom_bytes > 0);
    assert!(grown(&zone, 17 * CHUNK, 0).is_ok());
    // Growing only the last chunk may not use the headroom either.
    for node in 1..=4 {
        zone.seen.on_heartbeat(zone.now, NodeId(node), beat_of(node, NODE - 100 * MIB));
    }
    let refused = grown(&zone, 12 * CHUNK, 20).unwrap_err();
    assert!(refused.headroom_bytes > 0 && refused.candidates[0].why.contains("last chunk"));
    assert!(grown(&zone, 12 * CHUNK, 0).is_ok());
}

#[test]
fn a_refusal_names_the_nodes_that_still_have_to_give_back_the_room_of_deleted_volumes() {
    let all_use = |zone: &mut Zone, used_bytes| {
        for node in 1..=3 {
            zone.seen.on_heartbeat(zone.now, NodeId(node), beat_of(node, used_bytes));
        }
    };
    let reclaiming_nodes = |zone: &Zone, size_bytes| {
        let geometry = Geometry::new(size_bytes, CHUNK).unwrap();
        place_volume(geometry, 3, space(zone, &[])).unwrap_err().reclaiming_nodes
    };
    let mut zone = nodes(3);
    create(&mut zone, NODE, 0).unwrap();
    all_use(&mut zone, NODE);
    assert_eq!(reclaiming_nodes(&zone, NODE), [], "it is in use");
    let delete = ZoneAction::DeleteVolume { token: None, volume: volume_id(1), force: false };
    zone.apply(delete).answer.unwrap();
    assert_eq!(reclaiming_nodes(&zone, NODE), [1, 2, 3].map(NodeId));
    assert_eq!(reclaiming_nodes(&zone, 2 * NODE), [], "it would not be enough");

    // Nodes confirm erasures before their heartbeats report the freed space.
    let replicas: Vec<_> = zone.state.erasures().collect();
    for (chunk, replica) in &replicas {
        zone.report(chunk.index.0, *replica, ReplicaState::Gone);
    }
    zone.apply(ZoneAction::Forget { replicas }).answer.unwrap();
    assert_eq!(reclaiming_nodes(&zone, NODE), [1, 2, 3].map(NodeId));
    // The wait counts from the last heartbeat that reports freed space.
    all_use(&mut zone, 0);
    zone.run(10_000);
    all_use(&mut zone, NODE);
    assert_eq!(reclaiming_nodes(&zone, NODE), [], "something else takes it");
}
