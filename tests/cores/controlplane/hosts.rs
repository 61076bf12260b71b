//! The host as a hard failure domain.

mod classes;
mod scale;

use super::balance::fill;
use super::drain::{mark, round};
use super::*;
use ashlar_controlplane_core::liveness::interruption::lost_nodes;
use ashlar_controlplane_core::liveness::{Verdict, Verdicts};
use ashlar_controlplane_core::place::whatif::{LossCases, Survival};
use ashlar_controlplane_core::place::{ZoneSpace, place_volume};
use ashlar_controlplane_core::plan::drain::check_together;
use ashlar_controlplane_core::plan::maintenance::blocked_without;
use ashlar_controlplane_core::state::command::{Placement, RemovalEvidence, StoreLocation};
use ashlar_controlplane_core::state::labels::NodeLabels;
use ashlar_controlplane_core::state::modify::VolumeChange;

const CHUNK: u64 = 64 * MIB;

fn label(zone: &mut Zone, node: u32, host: char, class: &str) {
    let labels = NodeLabels { host: host.into(), class: class.into() };
    zone.apply(ZoneAction::LabelNode { node: NodeId(node), labels });
}

/// One node for each letter, which names its host.
fn on_hosts(hosts: &str) -> Zone {
    let mut zone = Zone::of((1..).take(hosts.len()).map(record));
    (1..).zip(hosts.chars()).for_each(|(node, host)| label(&mut zone, node, host, ""));
    zone
}

/// The same with chunks on the first three nodes.
fn with_chunks(hosts: &str, chunks: u64) -> Zone {
    let mut zone = on_hosts(hosts);
    fill(&mut zone, chunks, CHUNK, Some(&[1, 2, 3]));
    zone
}

fn verdicts(zone: &Zone) -> Verdicts {
    evaluate_nodes(zone.now, &zone.state, &zone.seen)
}

fn space(zone: &Zone) -> ZoneSpace<'_> {
    ZoneSpace::of(&zone.state, &zone.seen, &verdicts(zone))
}

fn place(node: u32) -> StoreLocation {
    StoreLocation { node: NodeId(node), store: StoreId(node.into()) }
}

fn chunks(count: u64) -> Geometry {
    Geometry::new(count * CHUNK, CHUNK).unwrap()
}

fn nodes(replicas: &[ReplicaId]) -> Vec<u32> {
    BTreeSet::from_iter(replicas.iter().map(|replica| replica.node.0)).into_iter().collect()
}

fn replica_on(config: &ChunkConfig, node: u32) -> ReplicaId {
    config.replicas().find(|replica| replica.node.0 == node).unwrap()
}

fn removal(config: &ChunkConfig, node: u32) -> ChangeKind {
    let (proposer, replica, evidence) =
        (config.primary, replica_on(config, node), RemovalEvidence::NodeDead {});
    match config.secondaries().next().filter(|_| replica == proposer) {
        Some(primary) => ChangeKind::Elect { primary, evidence },
        None => ChangeKind::RemoveSecondary { proposer, replica, evidence },
    }
}

fn promotion(config: &ChunkConfig) -> ChangeKind {
    ChangeKind::PromoteLearner {
        proposer: config.primary,
        replica: config.learners[0],
        durable: drain::filled(config),
    }
}

fn lose(zone: &mut Zone, node: u32) {
    zone.change(0, removal(&zone.config(0), node)).unwrap();
}

fn promote(zone: &mut Zone) {
    zone.change(0, promotion(&zone.config(0))).unwrap();
}

#[track_caller]
fn refuses(zone: &mut Zone, kind: ChangeKind) {
    assert!(zone.change(0, kind).unwrap_err().contains("share a host"));
}

/// Lets all moves end. No chunk lacks a replica meanwhile.
fn settle(zone: &mut Zone) {
    for number in 0..60 {
        assert!(round(zone).changes.is_empty() || number < 50, "moves go on");
        assert!(zone.state.configs().all(ChunkConfig::is_whole));
    }
}

#[test]
fn a_chunk_neither_begins_nor_is_rebuilt_beside_another_replica() {
    assert_eq!(place_volume(chunks(1), 3, space(&on_hosts("aabb"))).unwrap_err().found, 2);
    let mut zone = with_chunks("abcabc", 1);
    let create = zone.creation_at("w", chunks(1), Placement(vec![[1, 2, 4].map(place).into()]));
    assert_eq!(zone.apply(create).answer, Err(CommandRefusal::Placement));
    lose(&mut zone, 3);
    let (proposer, replica) = (zone.config(0).primary, replica_on(&zone.config(0), 3));
    refuses(&mut zone, ChangeKind::AddLearnerOn { proposer, place: place(4) });
    refuses(&mut zone, ChangeKind::AddSpare { place: place(5) });
    zone.propose(0, Change::SeekLearner);
    zone.execute();
    assert_eq!(nodes(&zone.config(0).learners), [6], "beside the failed drive");
    refuses(&mut zone, ChangeKind::ReadoptStale { proposer, replica });
}

#[test]
fn a_move_within_a_host_never_counts_as_two_replicas() {
    let moving = || {
        let mut zone = with_chunks("abcb", 1);
        zone.change(0, ChangeKind::AddSpare { place: place(4) }).unwrap();
        zone
    };
    let mut zone = moving();
    lose(&mut zone, 3);
    promote(&mut zone);
    assert_eq!(nodes(&zone.config(0).in_sync), [1, 2]);
    for (lost, left) in [(1, &[2, 3][..]), (3, &[1, 2]), (2, &[1, 3, 4])] {
        let mut zone = moving();
        promote(&mut zone);
        lose(&mut zone, lost);
        assert_eq!(nodes(&zone.config(0).in_sync), left);
    }
    let mut zone = moving();
    promote(&mut zone);
    let replica = replica_on(&zone.config(0), 3);
    refuses(&mut zone, ChangeKind::Release { replica });
    assert_eq!(
        blocked_without(&[1, 3].map(NodeId).into(), &zone.state, &zone.seen, &verdicts(&zone))
            .len(),
        1
    );
    let change = VolumeChange { copies: Some(4), ..Default::default() };
    zone.apply(ZoneAction::ModifyVolume { token: None, volume: volume_id(1), change });
    assert_eq!(nodes(&zone.config(0).in_sync), [1, 2, 3]);
}

#[test]
fn of_three_hosts_a_drive_can_be_drained_but_not_a_host() {
    let mut zone = with_chunks("abcbca", 1);
    let may = |zone: &Zone, others: &[NodeId]| {
        check_together(NodeId(1), others, &zone.state, space(zone)).is_ok()
    };
    assert!(
        may(&zone, &[])
            && !may(&zone, &[NodeId(6)])
            && may(&with_chunks("abcbda", 1), &[NodeId(6)])
    );
    mark(&mut zone, 1, false).unwrap();
    settle(&mut zone);
    assert_eq!(nodes(&zone.config(0).in_sync), [2, 3, 6]);
}

#[test]
fn the_only_place_for_a_stale_replica_that_cannot_return_is_not_drained() {
    let mut zone = with_chunks("abcd", 1);
    let may = |zone: &Zone| check_together(NodeId(4), &[], &zone.state, space(zone)).is_ok();
    lose(&mut zone, 3);
    assert!(may(&zone));
    label(&mut zone, 3, 'b', "");
    assert!(!may(&zone));
}

#[test]
fn new_drives_take_their_share_from_their_own_host() {
    let mut zone = with_chunks("abcab", 8);
    settle(&mut zone);
    assert_eq!([1, 2, 3, 4, 5].map(|node| zone.state.replicas_on(NodeId(node))), [4, 4, 8, 4, 4]);
}

#[test]
fn replicas_move_apart_when_labels_come_later() {
    let mut zone = with_chunks("abcde", 2);
    [2, 3, 4].into_iter().for_each(|node| label(&mut zone, node, 'a', ""));
    assert_eq!(zone.state.labels(NodeId(4)).host, "a", "it holds nothing");
    label(&mut zone, 4, 'd', "");
    assert_eq!(zone.state.sharing_hosts().len(), 2);
    // Its node restarts to get the label.
    lose(&mut zone, 3);
    zone.propose(0, Change::ReadoptStale { replica: replica_on(&zone.config(0), 3) });
    zone.execute();
    promote(&mut zone);
    settle(&mut zone);
    assert!(zone.state.configs().all(|config| nodes(&config.in_sync)[1..] == [4, 5]));
    assert!(zone.state.sharing_hosts().is_empty());
    label(&mut zone, 4, 'e', "");
    assert_eq!(zone.state.labels(NodeId(4)).host, "d", "two hosts would be too few");
}

#[test]
fn a_host_has_one_vote_and_is_one_loss() {
    let silent = PathState::Silent { millis: 5_000 };
    let mut zone = on_hosts("aaaabcaa");
    fill(&mut zone, 8, CHUNK, None);
    let of_a = [1, 2, 3, 4, 7, 8];
    zone.down = of_a
        .into_iter()
        .flat_map(|a| [(a, 5, silent), (5, a, silent), (a, 6, silent), (6, a, silent)])
        .collect();
    zone.run(900);
    let found = verdicts(&zone);
    assert_eq!(
        [1, 5].map(|node| found[&NodeId(node)].clone()),
        [true, false].map(|cut| Verdict::Up { cut })
    );
    assert_eq!(lost_nodes(zone.now, &zone.state, &zone.seen, &found), Some([NodeId(1)].into()));
}

#[test]
fn headroom_and_the_ledger_count_hosts() {
    let headroom = |hosts| space(&on_hosts(hosts)).without_headroom(50).totals().headroom >> 30;
    assert_eq!(["aabbccdd", "aaaabbbbcccc", "abc"].map(headroom), [2, 3, 0]);
    let zone = on_hosts("aaaabc");
    assert_eq!(space(&zone).holdable(), 1_024 * MIB);
    assert_eq!(space(&zone).holding(256 * MIB).holdable(), 768 * MIB);
}

#[test]
fn whatif_loses_whole_hosts() {
    let outcome = |hosts, cases| {
        let zone = with_chunks(hosts, 4);
        let found = space(&zone).sketch(&verdicts(&zone)).what_if(&cases, 0);
        (found.survival, found.nodes_to_add)
    };
    assert_eq!(outcome("abcabc", LossCases::AnyNodes(1)), (Survival::No, Some(1)));
    assert_eq!(outcome("abcabd", LossCases::AnyNodes(1)), (Survival::Yes, None));
    assert_eq!(outcome("abcabc", LossCases::Each(vec![[place(1)].into()])), (Survival::Yes, None));
}
