//! The zone's nodes, each on a thread of its own, and the configurations that a scripted control plane gives them.

use super::Zone;
use super::address::free_address;
use super::scripted_client::ScriptedClient;
use super::scripted_node;
use crate::wait::{TIMEOUT, until, within};
use ashlar_node::{NodeError, NodeSettings, run_until};
use ashlar_types::message::cluster::{PathState, Registration, ReplicaState};
use ashlar_types::{
    ChunkConfig, ChunkId, ChunkIndex, Epoch, Generation, Incarnation, NodeId, ReplicaId, VolumeId,
};
use std::path::Path;
use std::thread::JoinHandle;
use tokio::sync::oneshot;

/// Name of a zone under a scripted control plane.
pub(super) const SCRIPTED_ZONE: &str = "t";
/// Capacity of each store in that zone.
pub(super) const SCRIPTED_CAPACITY_BYTES: u64 = 256 << 20;
/// Blocks per chunk in that zone.
pub(crate) const BLOCKS: u32 = 1024;

pub(crate) fn chunk(index: u32) -> ChunkId {
    ChunkId {
        volume: VolumeId { zone: SCRIPTED_ZONE.parse().unwrap(), uuid: 7 },
        index: ChunkIndex(index),
    }
}

/// A running node.
pub(crate) struct Node {
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<Result<(), NodeError>>>,
}

impl Node {
    pub(crate) fn start(config: NodeSettings) -> Self {
        Self::spawn(config.node, move |stopped| run_until(&config, async { drop(stopped.await) }))
    }

    fn spawn(
        node: NodeId,
        run: impl FnOnce(oneshot::Receiver<()>) -> Result<(), NodeError> + Send + 'static,
    ) -> Self {
        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::Builder::new().name(format!("node-{}", node.0));
        Self { stop: Some(stop), thread: Some(thread.spawn(move || run(stopped)).unwrap()) }
    }

    pub(crate) fn stop(&mut self) -> Result<(), NodeError> {
        drop(self.stop.take());
        self.join()
    }

    /// Waits for a node that exits by itself.
    pub(crate) fn join(&mut self) -> Result<(), NodeError> {
        until("the node to end", || self.thread.as_ref().unwrap().is_finished().then_some(()));
        self.thread.take().unwrap().join().unwrap()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        drop(self.stop.take());
        let Some(thread) = self.thread.take() else { return };
        let ended = within(TIMEOUT, || thread.is_finished().then_some(()));
        let is_good = ended.is_some() && thread.join().is_ok();
        assert!(is_good || std::thread::panicking(), "a node hangs or has panicked");
    }
}

fn settings(
    (zone, node): (&str, u32),
    folder: &Path,
    control: &[String],
    capacity_bytes: u64,
    more: &str,
) -> NodeSettings {
    let text = format!(
        "zone = {zone:?}\nnode = {node}\ndata_dir = {folder:?}\nprimary_address = {:?}\n\
         replication_address = {:?}\ncontrol = {control:?}\njournal_bytes = {}\n\
         capacity_bytes = {capacity_bytes}\n{more}\n",
        free_address(),
        free_address(),
        16 << 20,
    );
    text.parse().unwrap()
}

/// Settings of a lone node 1 under scripted control planes.
pub(crate) fn lone_config(folder: &Path, control: &[String]) -> NodeSettings {
    settings((SCRIPTED_ZONE, 1), folder, control, SCRIPTED_CAPACITY_BYTES, "")
}

impl Zone {
    /// Configures and starts nodes 1 to `count`.
    pub(super) fn add_nodes(&mut self, count: u32, control: &[String], capacity: u64, more: &str) {
        for node in 1..=count {
            let folder = self.folder.path().join(format!("node-{node}"));
            let more = more.replace("{node}", &node.to_string());
            let settings = settings((&self.name, node), &folder, control, capacity, &more);
            self.settings.insert(node, settings);
            self.start_node(node);
        }
    }

    /// The folder of a node's store.
    pub(crate) fn store(&self, node: u32) -> std::path::PathBuf {
        self.settings[&node].data_dir.join("store")
    }

    pub(crate) fn config(&self, node: u32) -> &NodeSettings {
        &self.settings[&node]
    }

    pub(crate) fn start_node(&self, node: u32) {
        let settings = self.settings[&node].clone();
        let started = match self.script.clone() {
            None => Node::start(settings),
            Some(script) => Node::spawn(settings.node, move |stopped| {
                scripted_node::run_until(&settings, &script, stopped);
                Ok(())
            }),
        };
        self.nodes.lock().unwrap().insert(node, started);
    }

    /// Stops the node: its ports refuse connections and its stream breaks.
    pub(crate) fn stop_node(&self, node: u32) {
        self.take_node(node).stop().unwrap();
    }

    /// Hands the node over to the caller; the zone no longer manages it.
    pub(crate) fn take_node(&self, node: u32) -> Node {
        self.nodes.lock().unwrap().remove(&node).unwrap()
    }

    pub(crate) fn registration(&self, node: u32) -> Registration {
        until("a registration", || self.control().registration(NodeId(node)))
    }

    /// The replica that a node has on the store of this number.
    pub(crate) fn replica_on(&self, node: u32, store: usize) -> ReplicaId {
        let store = self.registration(node).stores[store];
        ReplicaId { node: NodeId(node), store, incarnation: Incarnation(1) }
    }

    pub(crate) fn replica(&self, node: u32) -> ReplicaId {
        let store = self.registration(node).stores[0];
        ReplicaId { node: NodeId(node), store, incarnation: Incarnation(1) }
    }

    /// A configuration with replicas in sync on these nodes, the first as primary.
    pub(crate) fn in_sync(&self, index: u32, epoch: u64, nodes: &[u32]) -> ChunkConfig {
        let in_sync: Vec<_> = nodes.iter().map(|node| self.replica(*node)).collect();
        ChunkConfig {
            chunk: chunk(index),
            blocks: BLOCKS,
            epoch: Epoch(epoch),
            elected: Epoch(epoch),
            generation: Generation(1),
            primary: in_sync[0],
            in_sync,
            learners: Vec::new(),
            stale: Vec::new(),
            copies_wanted: 3,
            copies_min: 2,
        }
    }

    /// Commits a configuration and waits until its primary serves.
    pub(crate) fn configure(&self, config: &ChunkConfig) {
        self.control().commit(config);
        self.wait_serving(config);
    }

    pub(crate) fn wait_serving(&self, config: &ChunkConfig) {
        until("the primary to serve", || {
            let report = self.control().report(config.primary.node, config.chunk)?;
            (report.adopted == config.epoch && report.state == ReplicaState::Serving).then_some(())
        });
    }

    /// Waits until `node` reports the state of both paths to `peer`.
    pub(crate) fn wait_evidence(&self, node: u32, peer: u32, wanted: impl Fn(PathState) -> bool) {
        until("evidence about a peer", || {
            let heartbeat = self.control().heartbeat(NodeId(node))?;
            let seen = heartbeat.peers.iter().find(|seen| seen.node == NodeId(peer))?;
            (wanted(seen.primary_net) && wanted(seen.replication_net)).then_some(())
        });
    }

    pub(crate) fn client(&self, node: u32) -> ScriptedClient {
        ScriptedClient::open(self.settings[&node].primary_address)
    }
}
