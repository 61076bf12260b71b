//! Each check of a zone, with a healthy zone and with a faulty one.

use super::super::{CHECKS, evaluate};
use super::*;
use v1::HealthOutcome::{self as CheckOutcome, Failure, Ok as Fine, Warning};

fn node(id: u32) -> v1::Node {
    v1::Node {
        id,
        state: v1::NodeState::Up.into(),
        primary_address: format!("10.1.0.{id}:7"),
        replication_address: format!("10.2.0.{id}:7"),
        capacity_bytes: 1000,
        used_bytes: 100,
        stores: vec![v1::Store {
            id: "0".repeat(32),
            capacity_bytes: 1000,
            used_bytes: 100,
            scrub: Some(v1::Scrub { cycles: 0, done_permille: 10, bytes_per_second: 1 << 20 }),
            replicas: 1,
        }],
        ..Default::default()
    }
}

fn member(id: u64) -> v1::Member {
    v1::Member { id, reachable: true, leader: id == 1, matched_index: 50_000, ..Default::default() }
}

fn well() -> v1::GetStatusResponse {
    v1::GetStatusResponse {
        zone: "a".to_owned(),
        leader: 1,
        members: (1..=3).map(member).collect(),
        nodes: (1..=4).map(node).collect(),
        chunks: Some(v1::ChunkCounts { total: 2, whole: 2, degraded: 0, stuck: 0 }),
        volumes: vec![v1::Volume {
            copies_wanted: 3,
            state: v1::VolumeState::Available.into(),
            ..Default::default()
        }],
        erasing_stalled_millis: Some(0),
        ..Default::default()
    }
}

/// The outcome of one check after `change`.
fn after(code: &str, change: impl FnOnce(&mut v1::GetStatusResponse)) -> CheckOutcome {
    let mut status = well();
    change(&mut status);
    let checks = all(&status, 1 << 40);
    checks.iter().find(|check| check.code == code).unwrap().outcome()
}

#[test]
fn a_zone_that_is_well_passes_every_check_with_three_full_nodes_too() {
    let mut three = well();
    three.nodes.truncate(3);
    three.nodes.iter_mut().for_each(|node| node.promised_bytes = 900);
    for check in [well(), three].iter().flat_map(|status| all(status, 0)) {
        assert_eq!(check.outcome(), Fine, "{check:?}");
        assert!(CHECKS.iter().any(|(code, ..)| *code == check.code), "{check:?}");
    }
}

#[test]
fn risks_and_muted_checks_do_not_count_but_a_full_store_always_does() {
    let outcome = |used_bytes, muted: &str| {
        let mut status = well();
        status.members.truncate(1);
        status.nodes[0].stores[0].used_bytes = used_bytes;
        let mutes = vec![v1::HealthMute { code: muted.into(), ..Default::default() }];
        status.health = Some(v1::ZoneHealth { mutes, ..Default::default() });
        evaluate(&status, 0).outcome()
    };
    let outcomes = [(100, ""), (900, ""), (900, "ZONE_ROOM"), (960, "ZONE_ROOM")];
    assert_eq!(outcomes.map(|(used, muted)| outcome(used, muted)), [Fine, Warning, Fine, Failure]);
}

#[test]
fn members_that_are_missing_forgetful_behind_or_even_are_found() {
    assert_eq!(after("ZONE_QUORUM", |s| s.members[2].reachable = false), Warning);
    assert_eq!(after("ZONE_QUORUM", |s| s.members.truncate(1)), Warning);
    assert_eq!(after("ZONE_QUORUM", |s| s.members.push(member(4))), Warning);
    assert_eq!(after("ZONE_MEMBERS", |s| s.members[2].reachable = false), Warning);
    assert_eq!(after("ZONE_MEMBERS", |s| s.members[1].forgetful = "its log".to_owned()), Warning);
    assert_eq!(after("ZONE_MEMBERS_LEVEL", |s| s.members[1].matched_index = 9), Warning);
}

#[test]
fn nodes_that_are_away_late_or_too_few_are_found() {
    let dead = |s: &mut v1::GetStatusResponse, at: usize| {
        s.nodes[at].state = v1::NodeState::Dead.into();
    };
    assert_eq!(after("ZONE_NODES_UP", |s| dead(s, 0)), Warning);
    assert_eq!(after("ZONE_SPARE_NODE", |s| dead(s, 0)), Warning);
    assert_eq!(after("ZONE_SPARE_NODE", |s| (0..2).for_each(|at| dead(s, at))), Warning);
    let silent = |s: &mut v1::GetStatusResponse| {
        (0..2).for_each(|at| s.nodes[at].state = v1::NodeState::Unknown.into());
    };
    assert_eq!(after("ZONE_SPARE_NODE", silent), Warning);
    assert_eq!(after("ZONE_HEARTBEATS", |s| s.nodes[0].heartbeat_millis_ago = 9_000), Warning);
    assert_eq!(after("ZONE_MISSED_GROWTH", |s| s.missed_growths.push("v".into())), Failure);
    assert_eq!(after("ZONE_CLIENTS", |s| s.troubled_clients.push(Default::default())), Warning);
    assert_eq!(after("ZONE_STORES", |s| s.nodes[0].stores.clear()), Warning);
    let same = |s: &mut v1::GetStatusResponse| {
        s.nodes[0].replication_address = "10.1.0.1:8".to_owned();
    };
    assert_eq!(after("ZONE_NETWORKS_DIFFER", same), Warning);
    let slow = v1::PoorNetwork { node: 2, round_trip_millis: 500, ..Default::default() };
    assert_eq!(after("ZONE_NETWORKS", |s| s.poor_networks.push(slow)), Warning);
    let apart = v1::PartitionedPair { node: 1, peer: 2 };
    assert_eq!(after("ZONE_NETWORKS", |s| s.partitioned_pairs.push(apart)), Warning);
}

#[test]
fn little_room_and_no_headroom_are_found() {
    let used = |percent: u64| {
        move |s: &mut v1::GetStatusResponse| s.nodes[0].stores[0].used_bytes = percent * 10
    };
    assert_eq!(after("ZONE_ROOM", used(84)), Fine);
    assert_eq!(after("ZONE_ROOM", used(85)), Warning);
    assert_eq!(after("ZONE_ROOM", used(96)), Failure);
    let full = |s: &mut v1::GetStatusResponse| s.nodes.iter_mut().for_each(|n| n.used_bytes = 800);
    assert_eq!(after("ZONE_HEADROOM", full), Warning);
}

#[test]
fn chunks_and_volumes_in_trouble_are_found() {
    let degraded = v1::ChunkCounts { total: 2, whole: 1, degraded: 1, stuck: 0 };
    assert_eq!(after("ZONE_CHUNKS_WHOLE", |s| s.chunks = Some(degraded)), Warning);
    let stuck = v1::ChunkCounts { total: 2, whole: 1, degraded: 0, stuck: 1 };
    assert_eq!(after("ZONE_CHUNKS_STUCK", |s| s.chunks = Some(stuck)), Failure);
    let on = v1::Interruption { on: true, lost: 3, ..Default::default() };
    assert_eq!(after("ZONE_INTERRUPTION", |s| s.interruption = Some(on)), Warning);
    let interruption = Some(v1::Interruption { lost: 1, ..on });
    let found = super::interruption(&v1::GetStatusResponse { interruption, ..well() }).cause;
    assert_eq!(found, "large interruption: 1 node is lost");
    let with_dead_node = |s: &mut v1::GetStatusResponse| {
        s.erasing_replicas = 2;
        s.nodes[0].state = v1::NodeState::Dead.into();
    };
    assert_eq!(after("ZONE_ERASED", with_dead_node), Warning);
    let stalled_for = |millis: Option<u64>| {
        move |s: &mut v1::GetStatusResponse| {
            (s.erasing_replicas, s.erasing_stalled_millis) = (2, millis);
        }
    };
    assert_eq!(after("ZONE_ERASED", stalled_for(Some(299_000))), Fine);
    assert_eq!(after("ZONE_ERASED", stalled_for(Some(300_000))), Warning);
    assert_eq!(after("ZONE_ERASED", stalled_for(None)), Warning, "an earlier release");
    let slow =
        |s: &mut v1::GetStatusResponse| s.volumes[0].state = v1::VolumeState::Creating.into();
    assert_eq!(after("ZONE_VOLUMES_MADE", slow), Warning);
    let off = |s: &mut v1::GetStatusResponse| s.nodes[0].stores[0].scrub = None;
    assert_eq!(after("ZONE_SCRUB", off), Warning);
}

#[test]
fn what_ends_by_itself_is_no_warning() {
    let over = v1::Interruption { on: true, lost: 0, ..Default::default() };
    assert_eq!(after("ZONE_INTERRUPTION", |s| s.interruption = Some(over)), Fine);
    assert_eq!(after("ZONE_ERASED", |s| s.erasing_replicas = 2), Fine);
    let fail_over = |s: &mut v1::GetStatusResponse| {
        s.chunks = Some(v1::ChunkCounts { total: 2, whole: 1, degraded: 0, stuck: 1 });
        s.stuck.push(v1::StuckChunk { since_millis: 900, ..Default::default() });
    };
    assert_eq!(after("ZONE_CHUNKS_STUCK", fail_over), Fine);
}

#[test]
fn a_node_that_is_up_and_cut_off_is_found_and_a_retired_one_is_not() {
    let cut = |s: &mut v1::GetStatusResponse| s.nodes[0].cause = "no peer reaches it".to_owned();
    assert_eq!(after("ZONE_NODES_UP", cut), Warning);
    let retired = |s: &mut v1::GetStatusResponse| {
        s.nodes[0].state = v1::NodeState::Dead.into();
        s.nodes[0].drain = Some(v1::Drain::default());
    };
    assert_eq!(after("ZONE_NODES_UP", retired), Fine);
}

#[test]
fn a_stuck_chunk_comes_with_its_cause_and_next_action() {
    let mut status = well();
    status.stuck.push(v1::StuckChunk {
        chunk: Some(v1::ChunkId { volume: "vol-a-1".to_owned(), index: 3 }),
        cause: "one replica left".to_owned(),
        since_millis: 2500,
        blocked_on: vec![2],
        next_action: "node-2 comes back".to_owned(),
    });
    let check = stuck(&status, 0);
    assert_eq!(
        check.cause,
        "writes to 1 chunk are blocked: vol-a-1/3 for 2 s: one replica left (waiting for node-2)"
    );
    assert_eq!(check.remedy, "node-2 comes back");
}
