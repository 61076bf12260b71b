//! The rule of a regional cell that two replicas in sync are in two zones.

use super::*;
use ashlar_controlplane_core::state::command::{
    Placement, RemovalEvidence, StoreLocation, ZoneCommand,
};
use ashlar_types::{ChunkId, VolumeId, ZoneId};

#[test]
fn a_move_never_lets_one_zone_acknowledge_alone() {
    let (mut state, volume) =
        (ZoneState::new(ZoneId::REGIONAL), VolumeId { zone: ZoneId::REGIONAL, ..volume_id(1) });
    let apply = |state: &mut ZoneState, action| state.apply(&ZoneCommand { at_millis: 1, action });
    for (node, zone) in (1..).zip(["a", "b", "c", "a"]) {
        let node = NodeRecord { rack: format!("zone-{zone}"), ..record(node) };
        apply(&mut state, ZoneAction::RegisterNode { node }).answer.unwrap();
    }
    let place = |node| StoreLocation { node: NodeId(node), store: StoreId(node.into()) };
    let mut create = Zone::new().creation_at(
        "v",
        Geometry::new(64 * MIB, 64 * MIB).unwrap(),
        Placement(vec![[1, 2, 3].map(place).into()]),
    );
    if let ZoneAction::CreateVolume { volume: id, .. } = &mut create {
        *id = volume;
    }
    apply(&mut state, create).answer.unwrap();
    let chunk = ChunkId { volume, ..chunk(0) };
    let mut change = |kind: &dyn Fn(&ChunkConfig) -> ChangeKind| {
        let config = state.config(chunk).unwrap().clone();
        apply(
            &mut state,
            ZoneAction::Change {
                changes: [ChunkChange { chunk, epoch: config.epoch, kind: kind(&config) }].into(),
            },
        );
        state
            .config(chunk)
            .unwrap()
            .in_sync
            .iter()
            .map(|replica| replica.node.0)
            .collect::<Vec<_>>()
    };
    change(&|_| ChangeKind::AddSpare { place: place(4) });
    assert_eq!(
        change(&|config| ChangeKind::PromoteLearner {
            proposer: config.primary,
            replica: config.learners[0],
            durable: FILLED
        }),
        [1, 2, 3, 4]
    );
    let lose = |config: &ChunkConfig| ChangeKind::RemoveSecondary {
        proposer: config.primary,
        replica: config.in_sync[1],
        evidence: RemovalEvidence::NodeDead {},
    };
    assert_eq!((change(&lose), change(&lose)), (vec![1, 3], vec![1]));
}
