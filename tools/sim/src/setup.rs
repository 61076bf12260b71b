//! Sets up a run before any fault: creates and attaches volumes as users do, with a client for each.

use crate::april;
use crate::client::SimClient;
use crate::client::attached::FIRST;
use crate::faults::kinds::FaultKind;
use crate::run::SimOptions;
use crate::scenario::ClientLoad;
use crate::world::{SimEvent, World};
use ashlar_client_core::{VolumeSettings, WaitPolicy};
use ashlar_controlplane::member::{Reply, Request};
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_proto::v1;
use ashlar_types::limit::CHUNK_BYTES_FLOOR;
use ashlar_types::{ChunkConfig, Generation, Geometry, SessionId};
use std::time::Duration;

/// Maximum number of additional volumes, in runs with several.
const OTHERS_MAX: u64 = 2;
/// Maximum chunks of each of them.
const CHUNKS_MAX: u64 = 2;
/// Name of the volume that every run has.
pub(crate) const DEMO: &str = "demo";

/// Of 100 requests of a seed, how many begin or end within a block. None in every fourth seed, because requests
/// that wait for such writes hide other orders of events.
fn unaligned_share(seed: u64) -> u64 {
    SeededRng::stream(seed, "unaligned requests").below(4) * 15
}

/// Settings and configurations of a client, from the map that came with its attachment.
pub(crate) fn settings_of(map: &v1::VolumeMap) -> Option<(VolumeSettings, Vec<ChunkConfig>)> {
    let configs: Vec<_> =
        map.chunks.iter().filter_map(|config| ChunkConfig::try_from(config).ok()).collect();
    let settings = VolumeSettings {
        volume: configs.first()?.chunk.volume,
        geometry: Geometry::try_from(map.geometry.as_ref()?).ok()?,
        generation: Generation(map.generation),
        first_session: SessionId(1),
        read_only: false,
        policy: WaitPolicy::Wait,
    };
    Some((settings, configs))
}

impl World {
    /// Creates and attaches the volumes, and starts the clients and the observer.
    pub(crate) fn set_up_volumes(&mut self, options: &SimOptions) {
        match self.set_up(options) {
            Ok(()) => self.schedule_in(Duration::from_millis(1), SimEvent::Observe),
            Err(detail) => self.checker.violated(self.now, "not alive", detail),
        }
    }

    fn set_up(&mut self, options: &SimOptions) -> Result<(), String> {
        // Waits for all nodes: otherwise the first ones would get all replicas.
        let wait_until = self.now + Duration::from_secs(2);
        let registered = |world: &Self| world.control.state().map_or(0, |s| s.nodes().count());
        let there = self.nodes.len() - self.late.len();
        while registered(self) < there && self.step(wait_until) {}
        if let Some(wait) = options.scenario.and_then(|scenario| scenario.create_after) {
            let until = self.now + wait;
            while self.step(until) {}
        }
        let (chunks, chunk_bytes) =
            options.scenario.map_or((3, self.swarm.chunk_bytes()), |scenario| {
                (scenario.chunks, scenario.chunk_bytes)
            });
        self.set_up_volume(DEMO, (chunks, chunk_bytes), options)?;
        let again = |(one, other)| [one, other].contains(&FaultKind::NameAgain);
        if self.swarm.kinds.contains(FaultKind::SeveralVolumes) || options.pair.is_some_and(again) {
            let mut rng = SeededRng::stream(options.seed, "volumes");
            for other in 1..=1 + rng.below(OTHERS_MAX) {
                let size = (1 + rng.below(CHUNKS_MAX), CHUNK_BYTES_FLOOR);
                self.set_up_volume(&format!("beside-{other}"), size, options)?;
            }
            self.tally.note("runs with several volumes");
        }
        options.april.map_or(Ok(()), |april| self.fill_zone(april, options))
    }

    /// Creates a volume with this many chunks and attaches it. Retries failed calls.
    pub(crate) fn set_up_volume(
        &mut self,
        name: &str,
        (chunks, chunk_bytes): (u64, u64),
        options: &SimOptions,
    ) -> Result<(), String> {
        let create = v1::CreateVolumeRequest {
            name: name.into(),
            size_bytes: chunks * chunk_bytes,
            copies: 3,
            chunk_bytes,
            client_token: format!("create-{name}"),
            ..Default::default()
        };
        self.ask_until_done(&Request::CreateVolume(create))?;
        let attach = v1::AttachVolumeRequest {
            volume: name.into(),
            client_name: if self.control.zone() == ashlar_types::ZoneId::REGIONAL {
                "client in zone 1"
            } else {
                "client"
            }
            .into(),
            force: false,
            client_token: format!("attach-{name}"),
            ..Default::default()
        };
        let reply = self.ask_until_done(&Request::AttachVolume(attach))?;
        let Reply::AttachVolume(v1::AttachVolumeResponse { map: Some(map), .. }) = reply else {
            return Err("no map came with the attachment".into());
        };
        let (settings, configs) = settings_of(&map).ok_or("the volume has no chunks")?;
        let usual = options.april.map_or(options.scene.load(), |_| april::LOAD);
        let usual = self.swarm.load().filter(|_| self.clients.is_empty()).unwrap_or(usual);
        let drawn = || ClientLoad { unaligned: unaligned_share(options.seed), ..usual };
        let load = options.scenario.map_or_else(drawn, |scenario| scenario.load);
        let load = ClientLoad { depth: load.depth.min(options.depth), ..load };
        let (number, volume) = (self.clients.len(), settings.volume);
        let seed = match number {
            FIRST => options.seed,
            other => SeededRng::stream(options.seed, &format!("client {other}")).next_u64(),
        };
        self.attached(name.into(), volume, SimClient::new(number, settings, configs, load, seed));
        Ok(())
    }

    /// Retries a call until it succeeds, for at most 30 simulated seconds.
    pub(crate) fn ask_until_done(&mut self, request: &Request) -> Result<Reply, String> {
        let deadline = self.now + Duration::from_secs(30);
        let mut last = String::from("no answer");
        while self.now < deadline {
            self.control.ask_leader();
            let call = self.call(request.clone());
            self.control.awaited = Some(call);
            let wait_until = self.now + Duration::from_millis(500);
            while self.control.answers.is_empty() && self.step(wait_until) {}
            match self.control.answers.pop() {
                Some(Ok(reply)) => return Ok(reply),
                Some(Err(error)) => last = error.to_string(),
                None => {}
            }
            let pause = self.now + Duration::from_millis(100);
            while self.step(pause) {}
        }
        Err(format!("{request:?}: {last}; {}", self.control.describe()))
    }
}
