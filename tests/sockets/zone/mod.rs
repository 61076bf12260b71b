//! A zone in this process: real members and real nodes on loopback, with their folders.
//!
//! A peer is scripted only for tests that must control what it sends, or see what it receives: the control plane
//! (`scripted_control`), nodes (`scripted_node`) or a client (`scripted_client`). `simulated` puts members and
//! scripted nodes on a simulated network; tests make the same calls (`api`) to both.

pub(crate) mod address;
mod api;
mod members;
mod nodes;
pub(crate) mod scripted_client;
pub(crate) mod scripted_control;
mod scripted_node;
pub(crate) mod simulated;
mod stub_core;

pub(crate) use api::{ZoneCalls, reason};
pub(crate) use nodes::{BLOCKS, Node, chunk, lone_config};

use crate::wait::{TIMEOUT, Watchdog, within};
use address::free_address;
use ashlar_controlplane::{MemberTiming, ServerError};
use ashlar_node::NodeSettings;
use scripted_control::ScriptedControlPlane;
use scripted_node::NodeScript;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// Capacity of each store under real members. Only written data takes space.
const CAPACITY_BYTES: u64 = 8 << 30;

/// Runs until dropped.
pub(crate) struct Zone {
    name: String,
    /// The region map of its members.
    zones: BTreeMap<String, Vec<String>>,
    timing: MemberTiming,
    small_chunks: bool,
    addresses: BTreeMap<u64, String>,
    members: BTreeMap<u64, (CancellationToken, JoinHandle<Result<(), ServerError>>)>,
    /// Replaces the members.
    pub(crate) control: Option<ScriptedControlPlane>,
    settings: BTreeMap<u32, NodeSettings>,
    nodes: Mutex<BTreeMap<u32, Node>>,
    /// Set if the nodes are scripted.
    script: Option<Arc<NodeScript>>,
    /// The members' runtime, so that they keep running while the test's thread blocks.
    runtime: Option<Runtime>,
    folder: tempfile::TempDir,
    _watchdog: Watchdog,
}

impl Zone {
    /// Members and nodes, all up.
    pub(crate) async fn start(members: u64, nodes: u32) -> Self {
        Self::start_with(members, nodes, MemberTiming::default()).await
    }

    /// The same with other timings and sizes.
    pub(crate) async fn start_with(members: u64, nodes: u32, timing: MemberTiming) -> Self {
        let mut zone = Self::prepare("a", members);
        zone.timing = timing;
        zone.go(nodes).await;
        zone
    }

    /// One zone of a region, with addresses; nothing runs yet.
    pub(crate) fn prepare(name: &str, members: u64) -> Self {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        Self {
            name: name.into(),
            zones: BTreeMap::new(),
            timing: MemberTiming::default(),
            small_chunks: false,
            addresses: (1..=members).map(|id| (id, free_address())).collect(),
            members: BTreeMap::new(),
            control: None,
            settings: BTreeMap::new(),
            nodes: Mutex::default(),
            script: None,
            runtime: Some(runtime.worker_threads(2).enable_all().build().unwrap()),
            folder: tempfile::tempdir().unwrap(),
            _watchdog: Watchdog::start(),
        }
    }

    /// Its members will accept chunks below 64 MiB.
    pub(crate) fn with_small_chunks(mut self) -> Self {
        self.small_chunks = true;
        self
    }

    /// Its nodes will be scripted.
    pub(crate) fn with_scripted_nodes(mut self) -> Self {
        self.script = Some(Arc::new(NodeScript::new(CAPACITY_BYTES)));
        self
    }

    /// Zones of one member each that know each other, all up.
    pub(crate) async fn region(names: &[&str], nodes: u32) -> Vec<Self> {
        let mut zones: Vec<Self> = names.iter().map(|name| Self::prepare(name, 1)).collect();
        let map: BTreeMap<String, Vec<String>> =
            zones.iter().map(|zone| (zone.name.clone(), vec![zone.address(1)])).collect();
        for zone in &mut zones {
            zone.knows(map.clone());
            zone.go(nodes).await;
        }
        zones
    }

    /// Gives its members a region map.
    pub(crate) fn knows(&mut self, zones: BTreeMap<String, Vec<String>>) {
        self.zones = zones;
    }

    /// Starts members and nodes and waits until they are up.
    pub(crate) async fn go(&mut self, nodes: u32) {
        let ids: Vec<u64> = self.addresses.keys().copied().collect();
        ids.into_iter().for_each(|id| self.start_member(id));
        self.status().await;
        let control: Vec<_> = self.addresses.values().map(|at| format!("http://{at}")).collect();
        self.add_nodes(nodes, &control, CAPACITY_BYTES, "");
        self.until_up(nodes as usize).await;
    }

    /// Nodes 1 to `count`, all registered with a scripted control plane.
    pub(crate) fn under_script(count: u32) -> Self {
        Self::under_script_with(count, "")
    }

    /// The same with extra lines in the nodes' configurations; `{node}` in them is the node's number.
    pub(crate) fn under_script_with(count: u32, more: &str) -> Self {
        let mut zone = Self::prepare(nodes::SCRIPTED_ZONE, 0);
        let control = zone.control.insert(ScriptedControlPlane::start()).address();
        zone.add_nodes(count, &[control], nodes::SCRIPTED_CAPACITY_BYTES, more);
        (1..=count).for_each(|node| drop(zone.registration(node)));
        zone
    }

    pub(crate) fn control(&self) -> &ScriptedControlPlane {
        self.control.as_ref().expect("a scripted control plane")
    }

    pub(crate) fn script(&self) -> &NodeScript {
        self.script.as_ref().expect("scripted nodes")
    }

    /// Stops everything; each part must end without an error.
    pub(crate) async fn stop(&mut self) {
        let nodes: Vec<u32> = self.nodes.lock().unwrap().keys().copied().collect();
        nodes.into_iter().for_each(|node| self.stop_node(node));
        for id in self.members.keys().copied().collect::<Vec<_>>() {
            self.stop_member(id).await;
        }
    }
}

impl Drop for Zone {
    fn drop(&mut self) {
        self.nodes = Mutex::default();
        self.members.values().for_each(|(stop, _)| stop.cancel());
        within(TIMEOUT, || self.members.values().all(|(_, task)| task.is_finished()).then_some(()));
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
