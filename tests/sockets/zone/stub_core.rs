//! A scripted node as members see it: a real stream to the control plane, and in place of the core a stub that adopts and
//! reports every configuration at once.

use super::scripted_node::NodeScript;
use ashlar_node::stream::{Control, ControlEvent, maintain_stream};
use ashlar_proto::connector::Connector;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1::NodeUp;
use ashlar_types::message::cluster::{
    CLUSTER_PROTOCOL_VERSION, ControlDown, ControlUp, Heartbeat, Order, Registration,
    ReplicaReport, ReplicaState, ScrubState, StoreState,
};
use ashlar_types::{
    ChunkConfig, ChunkId, ControlTerm, Epoch, Generation, NodeId, ReplicaId, StartNumber, StoreId,
    ZoneId,
};
use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::{self, error::TrySendError};
use tokio::time::interval;

/// Heartbeat interval.
const BEAT: Duration = Duration::from_millis(300);

/// The registration of a node with one store, whose id is the node's number.
pub(super) fn registration(
    (zone, number): (ZoneId, u32),
    start: u64,
    [primary_address, replication_address]: [String; 2],
) -> Registration {
    Registration {
        version: CLUSTER_PROTOCOL_VERSION,
        zone,
        node: NodeId(number),
        stores: vec![StoreId(u128::from(number))],
        start: StartNumber(start),
        primary_address,
        replication_address,
        rack: String::new(),
    }
}

/// Stays connected to the leader. Returns only if the zone refuses the node for good.
pub(super) async fn run(
    registration: Registration,
    members: &[String],
    network: Arc<dyn Connector>,
    folder: &Path,
    script: &NodeScript,
) -> ApiError {
    let core = StubCore::new(registration.node, script);
    let (sender, events) = mpsc::channel(16);
    tokio::select! {
        refused = maintain_stream(Control::alone(registration, members, network, folder, sender)) => refused,
        () = core.run(events) => unreachable!("the stream holds the sender"),
    }
}

struct StubCore<'a> {
    me: NodeId,
    up: Option<mpsc::Sender<NodeUp>>,
    /// Messages waiting for room in the stream.
    waiting: VecDeque<NodeUp>,
    held: BTreeMap<ChunkId, ReplicaReport>,
    term: ControlTerm,
    /// Whether reports were withheld, so that all are due again.
    has_withheld: bool,
    script: &'a NodeScript,
}

impl<'a> StubCore<'a> {
    fn new(me: NodeId, script: &'a NodeScript) -> Self {
        let (waiting, held, term) = Default::default();
        Self { me, up: None, waiting, held, term, has_withheld: false, script }
    }

    async fn run(mut self, mut events: mpsc::Receiver<ControlEvent>) {
        let mut beats = interval(BEAT);
        loop {
            tokio::select! {
                event = events.recv() => match event {
                    Some(event) => self.handle(event),
                    None => return,
                },
                () = self.room() => self.flush(),
                _ = beats.tick() => self.beat(),
            }
        }
    }

    fn report(&mut self, reports: Vec<ReplicaReport>) {
        if self.script.withholds_reports() {
            self.has_withheld = true;
        } else {
            self.send(ControlUp::Replicas(reports));
        }
    }

    fn handle(&mut self, event: ControlEvent) {
        match event {
            ControlEvent::Open(up) => {
                self.up = Some(up);
                self.waiting.clear();
                self.beat();
                self.report(self.held.values().copied().collect());
            }
            ControlEvent::Closed => self.up = None,
            ControlEvent::Down(Order { term, message }) => {
                assert!(term >= self.term, "{}: a leader of {term} sends orders again", self.me);
                self.term = term;
                let reports = match message {
                    ControlDown::Configs(configs) => self.adopt(&configs),
                    ControlDown::Erase(replicas) => self.erase(&replicas),
                    _ => return,
                };
                self.report(reports);
            }
            ControlEvent::KnownPeers(_)
            | ControlEvent::VolumeLimits(_)
            | ControlEvent::Layers(_)
            | ControlEvent::ForPeer(..) => {}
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
        let reports: Vec<ReplicaReport> = configs.iter().filter_map(mine).collect();
        self.held.extend(reports.iter().map(|report| (report.chunk, *report)));
        reports
    }

    fn erase(&mut self, replicas: &[(ChunkId, ReplicaId)]) -> Vec<ReplicaReport> {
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
            capacity_bytes: self.script.capacity_bytes,
            used_bytes: 0,
            scrub: ScrubState::default(),
        };
        self.send(ControlUp::Heartbeat(Heartbeat { stores: vec![store], ..Default::default() }));
        if std::mem::take(&mut self.has_withheld) {
            self.report(self.held.values().copied().collect());
        }
    }

    fn send(&mut self, message: ControlUp) {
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
