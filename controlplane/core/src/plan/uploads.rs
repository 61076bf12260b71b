//! Keeps the replica that an upload reads.
//!
//! A snapshot's views end when their replica is erased, and a new replica has none. With a single replica, a move would
//! thus fail the snapshot. Only a drain may do that: an operator waits for it.

use crate::state::ZoneState;
use crate::state::operation::OperationStage;
use crate::state::operation::kinds::SNAPSHOT_CREATE;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use ashlar_types::{ChunkConfig, ReplicaId, VolumeId};
use core::cell::OnceCell;
use prost::Message;

/// The first field of a request for a snapshot.
#[derive(Message)]
struct SnapshotVolumes {
    #[prost(string, repeated, tag = "1")]
    ids: Vec<String>,
}

/// The volumes that are being uploaded; looked up once for a plan, if at all.
#[derive(Debug, Default)]
pub(super) struct RunningUploads(OnceCell<BTreeSet<VolumeId>>);

impl RunningUploads {
    pub(super) fn may_read(
        &self,
        config: &ChunkConfig,
        stale: ReplicaId,
        state: &ZoneState,
    ) -> bool {
        let find = || {
            let running = state.operations().filter(|one| {
                one.kind == SNAPSHOT_CREATE && one.stage() == OperationStage::Running
            });
            let requests = running.filter_map(|one| SnapshotVolumes::decode(&*one.parameters).ok());
            requests.flat_map(|request| request.ids).filter_map(|id| id.parse().ok()).collect()
        };
        config.copies_wanted == 1
            && !state.is_draining(stale.node)
            && self.0.get_or_init(find).contains(&config.chunk.volume)
    }
}
