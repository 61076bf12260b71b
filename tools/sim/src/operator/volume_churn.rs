//! Other volumes that are created and deleted while the zone runs. Their chunks are placed, filled, moved and erased
//! like all others. At the end nothing of a deleted volume may be left, neither in the zone's state nor on a node.

use crate::node::SimNode;
use crate::world::{SimEvent, World};
use ashlar_controlplane::member::{Reply, Request};
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use ashlar_types::limit::CHUNK_BYTES_FLOOR;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Delay between two calls.
const NEXT_CALL: Duration = Duration::from_millis(300);

/// A requested change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WantedCall {
    /// Create a volume of `chunks` chunks, and delete it after `length`.
    Create { chunks: u64, length: Duration },
    /// Delete it.
    Gone,
}

/// The other volumes.
#[derive(Debug, Default)]
pub(crate) struct VolumeChurn {
    turn: u64,
    /// Requested changes by name.
    wanted: BTreeMap<String, WantedCall>,
    deleted: BTreeSet<VolumeId>,
    /// Delay before a rejected call is retried, if not the default.
    pub(crate) pause: Option<Duration>,
}

impl VolumeChurn {
    /// How many volumes are still to be created.
    pub(crate) fn waiting(&self) -> usize {
        self.wanted.values().filter(|wanted| matches!(wanted, WantedCall::Create { .. })).count()
    }

    /// Notes that the zone has confirmed the deletion of a volume.
    pub(crate) fn note_deleted(&mut self, volume: VolumeId) {
        self.deleted.insert(volume);
    }

    /// Whether the zone has confirmed the deletion of a volume.
    pub(crate) fn is_deleted(&self, volume: VolumeId) -> bool {
        self.deleted.contains(&volume)
    }
}

impl World {
    /// Creates another volume of `chunks` chunks, to be deleted after `length`.
    pub(crate) fn begin_churn_volume(&mut self, chunks: u64, length: Duration) {
        self.passing.turn += 1;
        self.watch.reduce_scan_frequency(chunks);
        let name = format!("passing-{}", self.passing.turn);
        self.passing.wanted.insert(name.clone(), WantedCall::Create { chunks, length });
        self.retry_churn_call(name);
    }

    pub(crate) fn retry_churn_call(&mut self, name: String) {
        let Some(wanted) = self.passing.wanted.get(&name).copied() else { return };
        self.control.find_leader();
        self.ask(match wanted {
            WantedCall::Create { chunks, .. } => Request::CreateVolume(v1::CreateVolumeRequest {
                client_token: format!("create-{name}"),
                name,
                size_bytes: chunks * CHUNK_BYTES_FLOOR,
                copies: 3,
                chunk_bytes: CHUNK_BYTES_FLOOR,
                ..Default::default()
            }),
            WantedCall::Gone => Request::DeleteVolume(v1::DeleteVolumeRequest {
                client_token: format!("delete-{name}"),
                volume: name,
                ..Default::default()
            }),
        });
    }

    /// Handles the answer to a call, or its timeout. True if it was such a call.
    pub(crate) fn churn_call_answered(
        &mut self,
        request: &Request,
        result: Option<&Result<Reply, ApiError>>,
    ) -> bool {
        let name = match request {
            Request::CreateVolume(request) => request.name.clone(),
            Request::DeleteVolume(request) => request.volume.clone(),
            _another => return false,
        };
        match result {
            Some(Ok(Reply::CreateVolume(_))) => {
                if let Some(WantedCall::Create { length, .. }) =
                    self.passing.wanted.get(&name).copied()
                {
                    self.tally.note("volumes made beside");
                    self.passing.wanted.insert(name.clone(), WantedCall::Gone);
                    self.schedule_in(length, SimEvent::PassingAgain { name });
                }
            }
            Some(Ok(Reply::DeleteVolume(reply))) => {
                self.tally.note("volumes deleted");
                self.passing.wanted.remove(&name);
                if let Ok(volume) = reply.volume_id.parse::<VolumeId>() {
                    self.passing.note_deleted(volume);
                }
            }
            // A late answer to an earlier attempt of the same call.
            Some(Err(error)) if error.reason == Reason::VolumeNotFound => {
                self.passing.wanted.remove(&name);
            }
            _again => {
                let wait = self.passing.pause.unwrap_or(NEXT_CALL);
                self.schedule_in(wait, SimEvent::PassingAgain { name });
            }
        }
        true
    }

    /// Abandons creations that were not confirmed, and deletes what was created.
    pub(crate) fn abandon_churn_volumes(&mut self) {
        self.passing.wanted.retain(|_, wanted| *wanted == WantedCall::Gone);
    }

    /// Whether every such volume is deleted, and nothing of it is left.
    pub(crate) fn is_cleared(&self) -> bool {
        let deleted = |volume| self.passing.is_deleted(volume);
        let named = self.control.configs().any(|config| deleted(config.chunk.volume));
        // Replicas on a lost disk cannot be erased.
        let erasing = self.control.state().is_some_and(|state| {
            let mut erasures = state.erasures();
            erasures.any(|(chunk, replica)| deleted(chunk.volume) && !state.is_store_gone(replica))
        });
        let mut cores = self.nodes.values().filter_map(SimNode::core);
        let held = cores.any(|core| {
            core.reports()
                .map(|report| report.chunk.volume)
                .any(|volume| deleted(volume) && !self.snapshot.has_brought_back(volume))
        });
        self.passing.wanted.is_empty() && !named && !erasing && !held
    }
}
