//! Growth of the volume. The client must not learn of a size before all chunks for it serve, and must learn of the
//! confirmed size at the end.

use crate::client::SimClient;
use crate::client::attached::FIRST;
use crate::world::{SimEvent, World};
use ashlar_client_core::ClientInput;
use ashlar_controlplane::member::{Reply, Request};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::message::cluster::{ControlUp, ReplicaState};
use ashlar_types::{ChunkConfig, ChunkId, Geometry};
use std::collections::BTreeSet;
use std::time::Duration;

/// Delay between two calls of the operator, or of the client that polls for the new size.
const NEXT_CALL: Duration = Duration::from_millis(300);

/// Most growths in a swarm.
const GROWTHS_MAX: u64 = 4;

/// Growth that an operator has requested.
#[derive(Debug, Default)]
pub(crate) struct GrowthRequests {
    /// Requested and not confirmed yet.
    asking: Option<u64>,
    /// The size that the zone has confirmed.
    agreed: Option<u64>,
    turn: u64,
    /// Chunks that have served at some time.
    served: BTreeSet<ChunkId>,
}

impl World {
    /// Whether a swarm may grow the volume: its client is there to use the new size, and no growth is in progress.
    pub(crate) fn may_grow(&self) -> bool {
        self.client().is_some() && self.growth.asking.is_none() && self.growth.turn < GROWTHS_MAX
    }

    /// Requests to grow the volume by this many chunks.
    pub(crate) fn begin_growth(&mut self, chunks: u64) {
        let Some(geometry) = self.client().map(SimClient::geometry) else { return };
        let has = self.growth.asking.or(self.growth.agreed).unwrap_or(geometry.size_bytes());
        self.growth.turn += 1;
        self.growth.asking = Some(has + chunks * geometry.chunk_bytes());
        self.grow_again();
    }

    /// Makes the next call: the operator's, or that of the client that polls for the new size.
    pub(crate) fn grow_again(&mut self) {
        let Some(volume) = self.volume() else { return };
        if let Some(size_bytes) = self.growth.asking {
            self.control.find_leader();
            self.ask(Request::GrowVolume(v1::GrowVolumeRequest {
                volume: volume.to_string(),
                size_bytes,
                client_token: format!("grow-{}", self.growth.turn),
                dry_run: false,
            }));
        } else if !self.is_grown() {
            self.control.find_unknown_leader();
            self.refresh_map(FIRST);
            self.schedule_in(NEXT_CALL, SimEvent::GrowAgain);
        }
    }

    /// Handles the answer to a call, or its timeout. True if it was such a call.
    pub(crate) fn growth_answered(
        &mut self,
        request: &Request,
        result: Option<&Result<Reply, ApiError>>,
    ) -> bool {
        let Request::GrowVolume(request) = request else { return false };
        if self.growth.asking == Some(request.size_bytes) {
            match result {
                Some(Ok(_)) => {
                    self.tally.note("growths");
                    self.growth.agreed = self.growth.asking.take();
                }
                Some(Err(_)) => self.tally.note("growths to be asked for again"),
                None => {}
            }
            self.schedule_in(NEXT_CALL, SimEvent::GrowAgain);
        }
        true
    }

    /// A client receives the map: first the size, then the configurations of the chunks.
    pub(crate) fn client_maps(&mut self, client: usize, map: &v1::VolumeMap) {
        let configs: Vec<ChunkConfig> =
            map.chunks.iter().filter_map(|config| ChunkConfig::try_from(config).ok()).collect();
        let geometry = map.geometry.as_ref().and_then(|wire| Geometry::try_from(wire).ok());
        let known = self.clients[client].client.geometry();
        if let Some(told) = geometry
            && told.size_bytes() > known.size_bytes()
        {
            self.check_growth(known, told, &configs);
            self.client_input(client, ClientInput::Grow { geometry: told });
            self.clients[client].client.grown();
            self.tally.note("growths that the client followed");
        }
        self.client_input(client, ClientInput::Map { configs });
    }

    /// Notes the chunks that serve now: it may be for a moment only.
    pub(crate) fn note_served(&mut self, said: &ControlUp) {
        let ControlUp::Replicas(reports) = said else { return };
        if self.growth.turn > 0 {
            let serving = reports.iter().filter(|report| report.state == ReplicaState::Serving);
            self.growth.served.extend(serving.map(|report| report.chunk));
        }
    }

    /// Whether all chunks up to this size have served at some time.
    fn check_growth(&mut self, known: Geometry, told: Geometry, configs: &[ChunkConfig]) {
        for index in known.chunk_count()..told.chunk_count() {
            let config = configs.iter().find(|config| config.chunk.index.0 == index);
            let served = config.is_some_and(|config| self.growth.served.contains(&config.chunk));
            if !served {
                let detail = format!("chunk {index} has never served: {config:?}");
                self.checker.violated(self.now, "a size before its chunks", detail);
            }
        }
    }

    /// Whether the client knows the confirmed size, and no growth is in progress.
    pub(crate) fn is_grown(&self) -> bool {
        let has = self.client().map_or(0, |client| client.geometry().size_bytes());
        self.growth.asking.is_none() && self.growth.agreed.is_none_or(|agreed| has >= agreed)
    }
}
