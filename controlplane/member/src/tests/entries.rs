//! What a leader plans, and the entries of the log.

use super::*;
use ashlar_controlplane_core::liveness::inquiry::SETTLED_PER_COMMAND_MAX;
use ashlar_controlplane_core::state::VOLUMES_MAX;
use ashlar_controlplane_core::state::command::{
    CHANGES_PER_COMMAND_MAX, ChangeKind, ChunkChange, StoreLocation, ZoneAction,
};
use ashlar_controlplane_core::state::rescue::SettledChunk;
use ashlar_types::limit::REPLICAS_PER_CHUNK_MAX;
use ashlar_types::{ChunkIndex, Epoch, ReplicaId, StaleInfo, VolumeId};
use ashlar_zone_raft::driver::ENTRY_BYTES_MAX;

/// An oversized command would never commit, and would be planned again forever.
#[test]
fn the_longest_commands_that_are_planned_fit_into_an_entry() {
    let volume: VolumeId = format!("vol-a-{:032x}", 1).parse().unwrap();
    let chunk = ChunkId { volume, index: ChunkIndex(0) };
    let (replica, epoch) = (ReplicaId::default(), Epoch(1));
    let config = ChunkConfig {
        chunk,
        blocks: 1,
        epoch,
        elected: epoch,
        generation: Generation(0),
        primary: replica,
        in_sync: vec![replica],
        learners: Vec::new(),
        stale: vec![(replica, StaleInfo::default()); REPLICAS_PER_CHUNK_MAX - 1],
        copies_wanted: 5,
        copies_min: 2,
    };
    let settled = SettledChunk { config: config.clone(), at_risk: true };
    let place = StoreLocation::of(replica);
    let kind = ChangeKind::AddLearnerInstead { proposer: replica, place, away: replica };
    let planned = [
        ZoneAction::Change {
            changes: vec![ChunkChange { chunk, epoch, kind }; CHANGES_PER_COMMAND_MAX],
        },
        ZoneAction::Forget { replicas: vec![(chunk, replica); CHANGES_PER_COMMAND_MAX] },
        ZoneAction::Settle {
            chunks: vec![settled; SETTLED_PER_COMMAND_MAX],
            found: vec![config; SETTLED_PER_COMMAND_MAX],
        },
        ZoneAction::MarkReady { volumes: vec![volume; VOLUMES_MAX] },
        ZoneAction::FinishGrowth { grown: vec![(volume, 0); VOLUMES_MAX] },
    ];
    for action in planned {
        let bytes = ZoneCommand { at_millis: 0, action }.encode().len();
        assert!(bytes <= ENTRY_BYTES_MAX, "{bytes} bytes");
    }
}
