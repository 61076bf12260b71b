//! The outages that no leader has seen.

use super::*;
use ashlar_controlplane_core::describe::outages::{Downtime, OutageWatch, UnseenOutage};
use ashlar_controlplane_core::state::command::{Placement, RemovalEvidence, StoreLocation};
use ashlar_controlplane_core::state::incident::record::CauseRecord;
use std::time::Duration;

/// What a leader finds that begins `gap` seconds after the last command. Each node of `down` last ran, and began to
/// listen again, so many seconds after that command.
fn found(zone: &Zone, gap: u64, down: &[(u32, u64, u64)]) -> Option<UnseenOutage> {
    let (mut watch, last_command) = (OutageWatch::default(), zone.state.clock_millis());
    watch.on_serving(&zone.state);
    watch.on_node(zone.now, NodeId(4), None);
    for (node, from, to) in down {
        let (last_ran_millis, uptime) =
            (last_command + from * 1_000, Duration::from_secs(gap - to));
        watch.on_node(zone.now, NodeId(*node), Some(Downtime { last_ran_millis, uptime }));
    }
    let verdicts = evaluate_nodes(zone.now, &zone.state, &zone.seen);
    let mut look =
        || watch.look((zone.now, last_command + gap * 1_000), &zone.state, (&zone.seen, &verdicts));
    let outage = look();
    assert_eq!(look(), None, "it was found twice");
    outage
}

fn ready() -> Zone {
    let mut zone = Zone::with_volume();
    zone.apply(ZoneAction::MarkReady { volumes: vec![volume_id(1)] });
    zone
}

#[test]
fn a_power_cut_lasts_from_when_nodes_last_ran_and_not_from_the_last_command() {
    let mut zone = ready();
    let outage = found(&zone, 3_090, &[(1, 3_000, 3_080), (2, 3_001, 3_088)]).unwrap();
    assert_eq!(outage.period.end - outage.period.start, 85_500);
    assert_eq!(outage.down, [NodeId(1), NodeId(2)].into());
    for change in outage.changes(&zone.state, CauseRecord::default()) {
        let action = ZoneAction::RecordIncident { token: None, change };
        zone.state.apply(&ZoneCommand { at_millis: outage.period.end, action }).answer.unwrap();
    }
    let (_, downtime) = zone.state.downtimes().next().unwrap();
    assert_eq!(downtime.millis_in(&(0..u64::MAX)), 85_500);
}

#[test]
fn neither_an_election_nor_an_outage_of_the_control_plane_alone_stops_volumes() {
    let zone = ready();
    assert_eq!(found(&zone, 3_000, &[]), None, "no node was down");
    assert_eq!(found(&zone, 3_000, &[(1, 2_993, 3_000)]), None, "its host was the leader's");
    let empty = Zone::new();
    assert_eq!(found(&empty, 3_000, &[(1, 0, 3_000)]), None, "no write waited for that node");
}

#[test]
fn a_volume_that_had_left_the_lost_node_behind_was_not_stuck() {
    let mut zone = Zone::new();
    let at = |node: u32| StoreLocation { node: NodeId(node), store: StoreId(node.into()) };
    let [waiting, serving] = [(); 2].map(|()| {
        let geometry = Geometry::new(64 * MIB, 64 * MIB).unwrap();
        zone.create_at(geometry, Placement(vec![[1, 2, 3].map(at).into()]))
    });
    zone.apply(ZoneAction::MarkReady { volumes: vec![waiting, serving] });
    let config = zone.state.volume_configs(serving).next().unwrap();
    let kind = ChangeKind::RemoveSecondary {
        proposer: config.primary,
        replica: config.in_sync[2],
        evidence: RemovalEvidence::Unreachable {},
    };
    let changes = vec![ChunkChange { chunk: config.chunk, epoch: config.epoch, kind }];
    zone.apply(ZoneAction::Change { changes }).outcomes.remove(0).result.unwrap();
    let outage = found(&zone, 100, &[(3, 10, 90)]).unwrap();
    let changes = outage.changes(&zone.state, CauseRecord::default());
    let stuck = changes.iter().flat_map(|change| &change.volumes).map(|one| one.volume.clone());
    assert_eq!(Vec::from_iter(stuck), [waiting.to_string()]);
}

#[test]
fn the_host_that_returns_first_from_a_short_power_cut_is_named_too() {
    let zone = ready();
    let outage = found(&zone, 30, &[(1, 0, 9), (2, 0, 20), (3, 0, 28)]).unwrap();
    assert_eq!(outage.down, [1, 2, 3].map(NodeId).into());
    let outage = found(&zone, 300, &[(1, 0, 9), (2, 200, 290), (3, 200, 290)]).unwrap();
    assert_eq!(outage.down, [2, 3].map(NodeId).into(), "node 1 was back long before");
}
