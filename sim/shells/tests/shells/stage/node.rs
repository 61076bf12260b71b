//! A host with a node: its real stream to the control plane, and a stub in place of the core that adopts and reports
//! every configuration at once and stores nothing.

use crate::wires::Wires;
use ashlar_node::stream::{Control, ControlEvent, keep};
use ashlar_proto::v1::NodeUp;
use ashlar_types::message::cluster::{
    CLUSTER_PROTOCOL_VERSION, ControlDown, ControlUp, Heartbeat, Order, Registration,
    ReplicaReport, ReplicaState, ScrubState, StoreState,
};
use ashlar_types::{
    ChunkConfig, ChunkId, ControlTerm, Epoch, Generation, NodeId, StartNumber, StoreId, ZoneId,
};
use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::{self, error::TrySendError};
use tokio::time::interval;
use turmoil::net::TcpListener;

/// The nodes' ports on their two networks. A member probes them only when a node is silent.
const PORTS: [u16; 2] = [7_000, 7_001];
/// Heartbeat interval.
const BEAT: Duration = Duration::from_millis(300);

#[derive(Debug)]
pub(crate) struct NodeHost {
    zone: ZoneId,
    number: u32,
    members: Vec<String>,
    folder: tempfile::TempDir,
    pub(crate) wires: Wires,
    starts: Cell<u64>,
}

impl NodeHost {
    pub(crate) fn new(zone: ZoneId, number: u32, members: Vec<String>) -> Self {
        // Random names repeat between processes, whose clocks are simulated. After a few collisions `tempfile`
        // reseeds from the world's generator, which would change the run.
        let prefix = format!("ashlar-shells-{}-", std::process::id());
        let folder = tempfile::TempDir::with_prefix(prefix).expect("a folder for the node's files");
        Self { zone, number, members, folder, wires: Wires::default(), starts: Cell::default() }
    }

    /// Runs one process of the node; it never exits by itself.
    pub(crate) async fn live(&self) -> turmoil::Result {
        self.starts.set(self.starts.get() + 1);
        let me = turmoil::lookup(format!("node-{}", self.number));
        let [primary, replication] = PORTS.map(|port| format!("{me}:{port}"));
        let registration = Registration {
            version: CLUSTER_PROTOCOL_VERSION,
            zone: self.zone,
            node: NodeId(self.number),
            stores: vec![StoreId(u128::from(self.number))],
            start: StartNumber(self.starts.get()),
            primary_address: primary,
            replication_address: replication,
            rack: String::new(),
        };
        let (events, news) = mpsc::channel(16);
        let network = Arc::new(self.wires.clone());
        let folder = self.folder.path();
        let stream = Control::alone(registration, &self.members, network, folder, events);
        tokio::select! {
            refused = keep(stream) => Err(refused.into()),
            () = self.answer(news) => Err("the stream has gone".into()),
            ended = listen(PORTS[0]) => ended,
            ended = listen(PORTS[1]) => ended,
        }
    }

    async fn answer(&self, mut news: mpsc::Receiver<ControlEvent>) {
        let mut machine = Machine::new(self.number);
        let mut beats = interval(BEAT);
        loop {
            tokio::select! {
                event = news.recv() => match event {
                    Some(event) => machine.hear(event),
                    None => return,
                },
                () = machine.room() => machine.flush(),
                _ = beats.tick() => machine.beat(),
            }
        }
    }
}

async fn listen(port: u16) -> turmoil::Result {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await?;
    loop {
        listener.accept().await?;
    }
}

/// The stub that replaces the core.
struct Machine {
    me: NodeId,
    up: Option<mpsc::Sender<NodeUp>>,
    /// Messages waiting for room in the stream.
    waiting: VecDeque<NodeUp>,
    held: BTreeMap<ChunkId, ReplicaReport>,
    term: ControlTerm,
}

impl Machine {
    fn new(number: u32) -> Self {
        let (me, term) = (NodeId(number), ControlTerm::default());
        Self { me, up: None, waiting: VecDeque::new(), held: BTreeMap::new(), term }
    }

    fn hear(&mut self, event: ControlEvent) {
        match event {
            ControlEvent::Open(up) => {
                self.up = Some(up);
                self.waiting.clear();
                self.beat();
                self.say(ControlUp::Replicas(self.held.values().copied().collect()));
            }
            ControlEvent::Closed => self.up = None,
            ControlEvent::Down(Order { term, message }) => {
                assert!(term >= self.term, "{}: a leader of {term} speaks again", self.me);
                self.term = term;
                let news = match message {
                    ControlDown::Configs(configs) => self.adopt(&configs),
                    ControlDown::Erase(replicas) => self.erase(&replicas),
                    _ => return,
                };
                self.say(ControlUp::Replicas(news));
            }
            ControlEvent::KnownPeers(_) => {}
        }
    }

    fn adopt(&mut self, configs: &[ChunkConfig]) -> Vec<ReplicaReport> {
        let mine = |config: &ChunkConfig| {
            let replica = config.replicas().find(|replica| replica.node == self.me)?;
            let state = match replica {
                _ if config.primary == replica => ReplicaState::Serving,
                _ if config.is_in_sync(replica) => ReplicaState::Following,
                _ => ReplicaState::Stale,
            };
            let (adopted, generation) = (config.epoch, config.generation);
            Some(ReplicaReport { chunk: config.chunk, replica, adopted, generation, state })
        };
        let news: Vec<ReplicaReport> = configs.iter().filter_map(mine).collect();
        self.held.extend(news.iter().map(|report| (report.chunk, *report)));
        news
    }

    fn erase(&mut self, replicas: &[(ChunkId, ashlar_types::ReplicaId)]) -> Vec<ReplicaReport> {
        let gone = |&(chunk, replica)| {
            self.held.remove(&chunk);
            let (adopted, generation) = (Epoch::default(), Generation::default());
            ReplicaReport { chunk, replica, adopted, generation, state: ReplicaState::Gone }
        };
        replicas.iter().map(gone).collect()
    }

    fn beat(&mut self) {
        let store = StoreState {
            store: StoreId(u128::from(self.me.0)),
            capacity_bytes: 1 << 40,
            used_bytes: 0,
            scrub: ScrubState::default(),
        };
        self.say(ControlUp::Heartbeat(Heartbeat { stores: vec![store], ..Default::default() }));
    }

    fn say(&mut self, message: ControlUp) {
        if self.up.is_some() {
            self.waiting.push_back(NodeUp::from(&message));
            self.flush();
        }
    }

    /// Waits until a queued message can be sent; for ever if none is queued.
    async fn room(&self) {
        match &self.up {
            Some(up) if !self.waiting.is_empty() => drop(up.reserve().await),
            _ => std::future::pending().await,
        }
    }

    fn flush(&mut self) {
        let Some(up) = &self.up else { return };
        while let Some(message) = self.waiting.pop_front() {
            match up.try_send(message) {
                Ok(()) => {}
                Err(TrySendError::Full(message)) => return self.waiting.push_front(message),
                Err(TrySendError::Closed(_)) => {
                    self.waiting.clear();
                    self.up = None;
                    return;
                }
            }
        }
    }
}
