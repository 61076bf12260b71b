//! The replicas of a volume in the recycle bin must confirm its deletion.

use super::*;
use ashlar_controlplane_core::liveness::purge::{
    replicas_confirm_deletion, was_attached_after_deletion,
};

fn purges(zone: &Zone) -> Vec<ZoneAction> {
    let is_confirmed = |volume| replicas_confirm_deletion(&zone.state, &zone.seen, volume);
    zone.state.due_by_time_purging(u64::MAX / 2, is_confirmed)
}

#[test]
fn an_expired_volume_is_purged_only_if_no_replica_can_know_a_later_attachment() {
    let mut zone = Zone::with_volume();
    let recycle = ZoneAction::RecycleVolume { token: None, volume: volume_id(1), force: false };
    zone.apply(recycle).answer.unwrap();
    zone.seen = Observations::new(zone.now);
    let configs: Vec<ChunkConfig> = zone.state.configs().cloned().collect();
    for config in &configs {
        for replica in &config.in_sync {
            assert_eq!(purges(&zone), [], "{replica:?} has not reported");
            zone.report_working(config.chunk.index.0, *replica);
        }
    }
    assert_eq!(purges(&zone), [ZoneAction::PurgeVolume { token: None, volume: volume_id(1) }]);

    let ChunkConfig { chunk, primary, epoch, generation, .. } = configs[0];
    let state = ReplicaState::Serving;
    let current = ReplicaReport { chunk, replica: primary, adopted: epoch, generation, state };
    let later = ReplicaReport { adopted: epoch.next(), generation: generation.next(), ..current };
    assert!(!was_attached_after_deletion(&zone.state, &current));
    assert!(was_attached_after_deletion(&zone.state, &later));
    assert!(!zone.seen.on_reports(&zone.state, primary.node, [later].into()), "it is not urgent");
    assert_eq!(purges(&zone), []);
}
