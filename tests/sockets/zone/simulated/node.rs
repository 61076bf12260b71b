//! A simulated host with a scripted node.

use super::network::HostNetwork;
use crate::zone::scripted_node::NodeScript;
use crate::zone::stub_core::{self, registration};
use ashlar_types::ZoneId;
use std::cell::Cell;
use std::net::Ipv4Addr;
use std::sync::Arc;
use turmoil::net::TcpListener;

/// The nodes' ports on their two networks. A member probes them only when a node is silent.
const PORTS: [u16; 2] = [7_000, 7_001];

#[derive(Debug)]
pub(crate) struct NodeHost {
    zone: ZoneId,
    number: u32,
    members: Vec<String>,
    folder: tempfile::TempDir,
    pub(crate) network: HostNetwork,
    starts: Cell<u64>,
}

impl NodeHost {
    pub(crate) fn new(zone: ZoneId, number: u32, members: Vec<String>) -> Self {
        // Random names repeat between processes, whose clocks are simulated. After a few collisions `tempfile`
        // reseeds from the world's generator, which would change the run.
        let prefix = format!("ashlar-simulated-{}-", std::process::id());
        let folder = tempfile::TempDir::with_prefix(prefix).expect("a folder for the node's files");
        Self {
            zone,
            number,
            members,
            folder,
            network: HostNetwork::default(),
            starts: Cell::default(),
        }
    }

    /// Runs one process of the node; it never exits by itself.
    pub(crate) async fn run(&self) -> turmoil::Result {
        self.starts.set(self.starts.get() + 1);
        let me = turmoil::lookup(format!("node-{}", self.number));
        let addresses = PORTS.map(|port| format!("{me}:{port}"));
        let registration = registration((self.zone, self.number), self.starts.get(), addresses);
        let network = Arc::new(self.network.clone());
        let script = NodeScript::new(1 << 40);
        tokio::select! {
            refused = stub_core::run(registration, &self.members, network, self.folder.path(), &script) => {
                Err(refused.into())
            }
            ended = listen(PORTS[0]) => ended,
            ended = listen(PORTS[1]) => ended,
        }
    }
}

async fn listen(port: u16) -> turmoil::Result {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await?;
    loop {
        listener.accept().await?;
    }
}
