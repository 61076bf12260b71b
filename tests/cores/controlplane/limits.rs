//! Zone limits (docs/reference/limits.md): the largest allowed number works, and one more is rejected.

use super::*;
use ashlar_controlplane_core::liveness::Verdict;
use ashlar_controlplane_core::liveness::interruption::lost_nodes;
use ashlar_controlplane_core::place::{ZoneSpace, place_volume};
use ashlar_controlplane_core::state::client_tokens::{TOKENS_FOR_VOLUMES_MAX, admit};
use ashlar_controlplane_core::state::grow::GrowthRefusal;
use ashlar_controlplane_core::state::{
    NODES_MAX, TOKEN_LIFE_MILLIS, TokenRecord, is_within_zone_limits,
};
use ashlar_controlplane_core::testing::looks;
use ashlar_types::message::cluster::RemovalReason;

fn geometry(chunks: u64) -> Geometry {
    Geometry::new(chunks * 64 * MIB, 64 * MIB).unwrap()
}

/// A volume's record in the state, without its chunks.
fn volume(number: u128, chunks: u64) -> VolumeRecord {
    VolumeRecord {
        id: volume_id(number),
        name: String::new(),
        geometry: geometry(chunks),
        copies_wanted: 3,
        copies_min: 2,
        ready: true,
        generation: Generation(0),
        attachment: None,
        created_millis: 0,
    }
}

/// Commits without the checks of [`Zone::apply`], which are slow in a large zone.
fn commit(
    zone: &mut Zone,
    at_millis: u64,
    action: ZoneAction,
) -> Result<CommandResult, CommandRefusal> {
    zone.state.apply(&ZoneCommand { at_millis, action }).answer
}

#[test]
fn a_zone_takes_10_000_volumes_and_another_one_when_one_is_deleted() {
    let mut zone = Zone::new();
    let last = zone.creation("last");
    (2..=10_000).for_each(|number| zone.state.force_volume(volume(number, 1)));
    commit(&mut zone, 0, last).unwrap();
    assert_eq!(zone.state.volumes().count(), 10_000);
    let another = zone.creation("another");
    assert_eq!(commit(&mut zone, 0, another.clone()), Err(CommandRefusal::TooManyVolumes));
    let delete = ZoneAction::DeleteVolume { token: None, volume: volume_id(2), force: false };
    commit(&mut zone, 0, delete).unwrap();
    commit(&mut zone, 0, another).unwrap();
}

#[test]
fn a_zone_takes_a_million_chunks() {
    // That many would take hundreds of megabytes here; controlplane/tests/scale covers them.
    assert_eq!(
        [1_000_000, 1_000_001].map(|chunks| is_within_zone_limits(10_000, chunks)),
        [true, false]
    );
}

#[test]
fn nodes_take_no_more_replicas_of_new_volumes_than_they_may_have() {
    let mut zone = Zone::of((1..=4).map(record));
    let place = |zone: &Zone, chunks| {
        let verdicts = evaluate_nodes(zone.now, &zone.state, &zone.seen);
        let space = ZoneSpace::of(&zone.state, &zone.seen, &verdicts).with_replicas_max(6);
        place_volume(geometry(chunks), 3, space)
    };
    assert_eq!(place(&zone, 9).unwrap_err().chunk, ChunkIndex(8));
    let placement = place(&zone, 8).unwrap();
    zone.create_at(geometry(8), placement);
    let refused = place(&zone, 1).unwrap_err().candidates;
    let named = refused.iter().filter(|node| node.why.contains("at most 6 replicas"));
    assert_eq!(named.count(), 4, "{refused:?}");
}

/// Plans run twenty times a second, and each of 256 nodes reports on all others three times a second.
#[test]
fn what_256_nodes_say_of_each_other_costs_as_much_as_it_changes() {
    let nodes = u32::try_from(NODES_MAX).unwrap();
    assert_eq!(nodes, 256);
    let mut zone = Zone::of((1..=4).map(record));
    for number in 5..=nodes {
        commit(&mut zone, 0, ZoneAction::RegisterNode { node: record(number) }).unwrap();
        zone.seen.on_connected(zone.now, NodeId(number));
    }
    // All nodes reach each other, except the last one, which has been silent for `millis`.
    let mut beat = |millis: u32| {
        looks(|| {
            for number in 1..nodes {
                let path = |peer: u32| match peer {
                    last if last == nodes => PathState::Silent { millis },
                    _other => PathState::Up,
                };
                let says = |peer: u32| evidence(NodeId(peer), path(peer), path(peer));
                let peers = (1..=nodes).filter(|peer| *peer != number).map(says).collect();
                let beat = Heartbeat { peers, ..Heartbeat::default() };
                zone.seen.on_heartbeat(zone.now, NodeId(number), beat);
            }
            let verdicts = evaluate_nodes(zone.now, &zone.state, &zone.seen);
            let lost = lost_nodes(zone.now, &zone.state, &zone.seen, &verdicts);
            assert!(lost.unwrap().is_empty());
            let is_cut = verdicts[&NodeId(nodes)] == Verdict::Up { cut: true };
            assert_eq!(is_cut, millis >= 1_000, "{verdicts:?}");
        })
    };
    assert!(beat(0) > 0, "all of it is new");
    assert_eq!(beat(300), 0);
    assert!(beat(1_000) > 0, "it counts as down from now on");
    assert_eq!(beat(1_300), 0);
}

#[test]
fn a_volume_grows_to_65_536_chunks() {
    let zone = Zone::new();
    let grown = |chunks: u64| {
        let to = zone.state.check_growth(&volume(1, 65_536 - 4_096), chunks * 64 * MIB);
        to.map(|to| to.map(Geometry::chunk_count))
    };
    assert_eq!(grown(65_536), Ok(Some(65_536)));
    let (chunk_bytes, largest_bytes) = (64 * MIB, 4 << 40);
    assert_eq!(grown(65_537), Err(GrowthRefusal::TooManyChunks { chunk_bytes, largest_bytes }));
}

#[test]
fn five_copies_have_places_on_five_nodes() {
    let mut zone = Zone::of((1..=5).map(record));
    let verdicts = evaluate_nodes(zone.now, &zone.state, &zone.seen);
    let space = ZoneSpace::of(&zone.state, &zone.seen, &verdicts);
    let placement = place_volume(geometry(1), 5, space).unwrap();
    zone.create_at(geometry(1), placement);
    assert_eq!(zone.config(0).in_sync.len(), 5);
}

#[test]
fn a_zone_takes_100_000_changing_calls_in_24_hours_and_others_after_them() {
    let mut zone = Zone::with_volume();
    let begun = zone.state.clock_millis();
    let call = |zone: &mut Zone, at_millis: u64, token: &str| {
        let token = Some(token_use(token, ""));
        commit(zone, at_millis, ZoneAction::AcknowledgeSalvage { token, volume: volume_id(1) })
    };
    let expires_millis = begun + TOKEN_LIFE_MILLIS;
    let earlier = TokenRecord { request_hash: 0, answer: CommandResult::Done {}, expires_millis };
    (1..100_000).for_each(|number| zone.state.force_token(format!("{number}"), earlier.clone()));
    let last = call(&mut zone, begun, "last").unwrap();
    assert_eq!(call(&mut zone, begun, "another"), Err(CommandRefusal::TooManyTokens));
    assert_eq!(call(&mut zone, begun, "last"), Ok(last), "a repeated call is no other one");
    call(&mut zone, expires_millis, "another").unwrap();
}

/// Stores this many tokens. The first expires in 5 ms, and each next one a millisecond later.
fn remember(zone: &mut Zone, calls: u64) {
    let now = zone.state.clock_millis();
    for number in 0..calls {
        let expires_millis = now + 5 + number;
        let call = TokenRecord { request_hash: 0, answer: CommandResult::Done {}, expires_millis };
        zone.state.force_token(format!("{number}"), call);
    }
}

#[test]
fn volumes_are_made_while_fewer_than_80_000_calls_are_remembered() {
    let mut zone = Zone::with_volume();
    let now = zone.state.clock_millis();
    let wait = |zone: &Zone, at| zone.state.throttled_millis(TOKENS_FOR_VOLUMES_MAX, at);
    remember(&mut zone, 79_999);
    assert_eq!(wait(&zone, now), None);
    remember(&mut zone, 80_001);
    assert_eq!([now, now + 5, now + 6].map(|at| wait(&zone, at)), [Some(6), Some(1), None]);
}

#[test]
fn what_cannot_wait_is_taken_when_no_more_calls_can_be_remembered() {
    let mut zone = Zone::with_volume();
    let now = zone.state.clock_millis();
    remember(&mut zone, 100_000);
    let (token, volume) = (Some(token_use("t", "")), volume_id(1));
    let attach = |force| {
        let (token, client_name) = (token.clone(), "client".into());
        ZoneAction::Attach { token, volume, client_name, force }
    };
    assert_eq!(admit(attach(false), &zone.state, now, 0), Err(5));
    let (node, cancel, generation, force) = (NodeId(1), true, Generation(0), true);
    for call in [
        attach(true),
        ZoneAction::Detach { token: token.clone(), volume, generation, force },
        ZoneAction::Drain { token: token.clone(), node, cancel },
    ] {
        let admitted = admit(call, &zone.state, now, 0).unwrap();
        commit(&mut zone, now, admitted).unwrap();
    }
    assert_eq!(zone.state.volume(volume).unwrap().generation, Generation(2));
    // Calls keep their tokens while the table has room. Each call in flight takes some of it.
    let admitted = |under_way| admit(attach(true), &zone.state, now + 5, under_way);
    assert_eq!([0, 1].map(|calls| admitted(calls) == Ok(attach(true))), [true, false]);
}

/// Whether a replica is removed as slow in a zone of this size, after the given nodes were slow.
fn leaves_as_slow(nodes: u32, slow: impl FnOnce(&ChunkConfig, NodeId) -> Vec<NodeId>) -> bool {
    let mut zone = Zone::of((1..=nodes).map(record));
    zone.create(None, "v").unwrap();
    let config = zone.config(0);
    let replica = config.secondaries().next().unwrap();
    zone.seen.note_slow(zone.now, &slow(&config, replica.node));
    let reason = RemovalReason::Slow { millis: 1_500 };
    zone.propose(0, Change::RemoveSecondary { replica, reason });
    zone.execute();
    zone.config(0).is_stale(replica)
}

#[test]
fn a_node_loses_64_copies_to_slowness() {
    let after = |copies| leaves_as_slow(4, |_, node| vec![node; copies]);
    assert_eq!([63, 64].map(after), [true, false]);
}

#[test]
fn one_node_in_ten_may_be_slow() {
    let beside = |others| {
        leaves_as_slow(20, |config, _| {
            let holds = |node: &NodeId| config.replicas().any(|replica| replica.node == *node);
            (1..=20).map(NodeId).filter(|node| !holds(node)).take(others).collect()
        })
    };
    assert_eq!([1, 2].map(beside), [true, false]);
}
