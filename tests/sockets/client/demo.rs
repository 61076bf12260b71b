//! The zone for client tests: one member, three nodes, and the volume `demo` with chunks of 1 MiB.

use crate::wait::{awaited, until};
use crate::zone::Zone;
use crate::zone::ZoneCalls;
use crate::zone::scripted_control::ScriptedControlPlane;
use ashlar_proto::v1;
use ashlar_types::{ChunkConfig, NodeId, StaleInfo};
use std::ops::{Deref, DerefMut};
use std::time::Duration;
use tonic::Code::{Cancelled, DeadlineExceeded, Unavailable};

const NODES: u32 = 3;

/// The shortest request timeout that a zone allows for a volume.
pub(super) const ERROR_AFTER_MIN: Duration = Duration::from_secs(5);

pub(super) struct Demo {
    zone: Zone,
    /// An address where nothing listens.
    nobody: String,
}

impl Deref for Demo {
    type Target = Zone;

    fn deref(&self) -> &Zone {
        &self.zone
    }
}

impl DerefMut for Demo {
    fn deref_mut(&mut self) -> &mut Zone {
        &mut self.zone
    }
}

impl Demo {
    pub(super) async fn start(size_bytes: u64) -> Self {
        Self::with_error_after(size_bytes, Duration::ZERO).await
    }

    /// Timeout of the volume's requests; zero means that they wait.
    pub(super) async fn with_error_after(size_bytes: u64, time: Duration) -> Self {
        Self::create(Zone::prepare("a", 1), size_bytes, time).await
    }

    /// For tests that inspect what the nodes receive.
    pub(super) async fn on_scripted_nodes(size_bytes: u64) -> Self {
        Self::create(Zone::prepare("a", 1).with_scripted_nodes(), size_bytes, Duration::ZERO).await
    }

    async fn create(zone: Zone, size_bytes: u64, error_after: Duration) -> Self {
        let mut zone = zone.with_small_chunks();
        zone.go(NODES).await;
        let request = v1::CreateVolumeRequest {
            name: "demo".into(),
            size_bytes,
            chunk_bytes: 1 << 20,
            error_after_millis: error_after.as_millis().try_into().unwrap(),
            client_token: "demo".into(),
            ..Default::default()
        };
        // The token makes it safe to repeat after a timeout on a loaded host.
        let create = async || match zone.volumes(1).create_volume(request.clone()).await {
            Err(status) if [Cancelled, DeadlineExceeded, Unavailable].contains(&status.code()) => {
                None
            }
            created => Some(created.unwrap()),
        };
        awaited("the volume to be created", create).await;
        zone.available("demo").await;
        Self { nobody: zone.new_address(), zone }
    }

    pub(super) fn endpoints(&self) -> Vec<String> {
        // The first address is dead, so every call must fall back to the second.
        vec![self.nobody.clone(), self.address(1)]
    }

    async fn map(&self) -> v1::VolumeMap {
        let request = v1::GetVolumeMapRequest { volume: "demo".into(), ..Default::default() };
        let ask =
            async || self.volumes(1).get_volume_map(request.clone()).await.ok()?.into_inner().map;
        awaited("the volume's map", ask).await
    }

    /// The volume's generation, as the control plane has committed it.
    pub(super) async fn generation(&self) -> u64 {
        self.map().await.generation
    }

    pub(super) fn stop_nodes(&self) {
        (1..=NODES).for_each(|node| self.stop_node(node));
    }

    pub(super) fn start_nodes(&self) {
        (1..=NODES).for_each(|node| self.start_node(node));
    }

    /// From now on clients have no control plane and nodes have a scripted one, so only nodes learn of an election.
    /// Returns the first chunk's primary, and the configurations.
    pub(super) async fn hand_nodes_to_a_script(&mut self) -> (u32, Vec<ChunkConfig>) {
        let chunks = self.map().await.chunks;
        let configs: Vec<ChunkConfig> = chunks.iter().map(|c| c.try_into().unwrap()).collect();
        self.stop_member(1).await;
        self.control = Some(ScriptedControlPlane::in_place_of(&self.address(1)));
        for node in 1..=NODES {
            until("a heartbeat", || self.control().heartbeat(NodeId(node)));
        }
        (configs[0].primary.node.0, configs)
    }

    /// Removes a node from all chunks; the chunks that it led get another primary.
    pub(super) fn elect_away_from(&self, node: u32, configs: Vec<ChunkConfig>) {
        for mut config in configs {
            let Some(at) = config.in_sync.iter().position(|r| r.node.0 == node) else { continue };
            let lost = config.in_sync.remove(at);
            config.stale.push((lost, StaleInfo { last_in_sync: config.epoch, suspect: false }));
            config.epoch = config.epoch.next();
            if config.primary == lost {
                (config.primary, config.elected) = (config.in_sync[0], config.epoch);
            }
            self.control().commit(&config);
        }
    }
}
