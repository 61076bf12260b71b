//! A control plane that the test scripts: the test commits configurations, and can inspect the recorded reports and
//! heartbeats.

use super::address::free_address;
use crate::wait::{Watchdog, until};
use ashlar_proto::convert::NodeMessage;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_proto::v1::node_service_server::{NodeService, NodeServiceServer};
use ashlar_types::message::cluster::{
    ControlDown, ControlUp, Heartbeat, Order, PeerAddress, Proposal, Registration, ReplicaReport,
};
use ashlar_types::{ChunkConfig, ChunkId, ControlTerm, NodeId};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

#[derive(Default)]
struct State {
    registered: BTreeMap<NodeId, Registration>,
    streams: BTreeMap<NodeId, mpsc::Sender<Result<v1::NodeDown, Status>>>,
    heartbeats: BTreeMap<NodeId, Heartbeat>,
    reports: BTreeMap<(NodeId, ChunkId), ReplicaReport>,
    proposals: Vec<Proposal>,
    configs: BTreeMap<ChunkId, ChunkConfig>,
    refuses: Option<ApiError>,
    calls: usize,
    /// Calls wait while it is set.
    silent: tokio::sync::watch::Sender<bool>,
    /// The leader term that it claims.
    term: u64,
    /// Set if it succeeds real members, whose key the nodes keep.
    has_no_key: bool,
    /// Sent with every message.
    stamp: Option<v1::ZoneStamp>,
}

impl State {
    fn tell(&self, node: NodeId, down: &ControlDown) {
        if let Some(stream) = self.streams.get(&node) {
            let order = Order { term: ControlTerm(self.term.max(1)), message: down.clone() };
            stream.try_send(Ok(v1::NodeDown { stamp: self.stamp, ..(&order).into() })).ok();
        }
    }

    fn peers(&self) -> ControlDown {
        let address = |registration: &Registration| PeerAddress {
            node: registration.node,
            store: registration.stores[0],
            primary_address: registration.primary_address.clone(),
            replication_address: registration.replication_address.clone(),
        };
        ControlDown::Peers(self.registered.values().map(address).collect())
    }

    fn configs_of(&self, node: NodeId) -> ControlDown {
        let named = |config: &&ChunkConfig| config.replicas().any(|replica| replica.node == node);
        ControlDown::Configs(self.configs.values().filter(named).cloned().collect())
    }

    fn take(&mut self, node: NodeId, up: ControlUp) {
        match up {
            ControlUp::Heartbeat(heartbeat) => {
                self.heartbeats.insert(node, heartbeat);
            }
            ControlUp::Replicas(reports) => {
                self.reports.extend(reports.into_iter().map(|r| ((node, r.chunk), r)));
            }
            ControlUp::Propose(proposals) => self.proposals.extend(proposals),
            ControlUp::Relayed(_) | ControlUp::Configs(_) => {}
        }
    }
}

struct Service(Arc<Mutex<State>>);

#[tonic::async_trait]
impl NodeService for Service {
    type SessionStream = ReceiverStream<Result<v1::NodeDown, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<v1::NodeUp>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let mut ups = request.into_inner();
        let first = ups.message().await?.ok_or_else(|| Status::aborted("no registration"))?;
        let Ok(NodeMessage::Registration(registration)) = NodeMessage::try_from(&first) else {
            return Err(Status::invalid_argument("the first message is no registration"));
        };
        let node = registration.node;
        let (down, stream) = mpsc::channel(64);
        let mut silent = {
            let mut state = self.0.lock().unwrap();
            state.calls += 1;
            state.silent.subscribe()
        };
        silent.wait_for(|silent| !silent).await.map_err(|_| Status::aborted("ends"))?;
        {
            let mut state = self.0.lock().unwrap();
            if let Some(refusal) = &state.refuses {
                return Err(refusal.to_status());
            }
            state.registered.insert(node, registration);
            state.streams.insert(node, down);
            let peers = state.peers();
            for known in state.streams.keys() {
                state.tell(*known, &peers);
            }
            if !state.has_no_key {
                state.tell(
                    node,
                    &ControlDown::ZoneKey(super::scripted_client::zone_signs().public()),
                );
            }
            state.tell(node, &state.configs_of(node));
        }
        let state = Arc::clone(&self.0);
        drop(ashlar_env::task::spawn_named("ups", async move {
            while let Ok(Some(up)) = ups.message().await {
                // Nodes of a real member relay sealed messages, which only its key opens.
                let Ok(NodeMessage::Up(up)) = NodeMessage::try_from(&up) else { continue };
                state.lock().unwrap().take(node, up);
            }
        }));
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

/// Runs until dropped.
pub(crate) struct ScriptedControlPlane {
    state: Arc<Mutex<State>>,
    address: SocketAddr,
    stop: Option<tokio::sync::oneshot::Sender<()>>,
    thread: Option<std::thread::JoinHandle<()>>,
    _watchdog: Watchdog,
}

impl Drop for ScriptedControlPlane {
    fn drop(&mut self) {
        drop(self.stop.take());
        self.thread.take().map(std::thread::JoinHandle::join);
    }
}

impl ScriptedControlPlane {
    pub(crate) fn start() -> Self {
        Self::serve(&free_address(), State::default())
    }

    /// Takes over the nodes of a real member that has stopped, at its address. It answers no client.
    pub(crate) fn in_place_of(member: &str) -> Self {
        Self::serve(
            member,
            State { term: u64::from(u32::MAX), has_no_key: true, ..State::default() },
        )
    }

    fn serve(address: &str, state: State) -> Self {
        let state = Arc::new(Mutex::new(state));
        let listener = until("a free port", || std::net::TcpListener::bind(address).ok());
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        let service = NodeServiceServer::new(Service(Arc::clone(&state)));
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(async {
                let incoming = TcpListenerStream::new(TcpListener::from_std(listener).unwrap());
                tokio::select! {
                    served = Server::builder().serve_with_incoming(service, incoming) => served.unwrap(),
                    _ = stopped => {}
                }
            });
        });
        let (stop, thread) = (Some(stop), Some(thread));
        Self { state, address, stop, thread, _watchdog: Watchdog::start() }
    }

    /// A control plane that redirects to a leader.
    pub(crate) fn follower_of(leader: &Self) -> Self {
        let follower = Self::start();
        let refusal = ApiError::new(Reason::NotLeader, "another member leads")
            .with("leader", "1")
            .with("leader_address", leader.address.to_string());
        follower.refuse(refusal);
        follower
    }

    /// Refuses every registration from now on.
    pub(crate) fn refuse(&self, refusal: ApiError) {
        self.state.lock().unwrap().refuses = Some(refusal);
    }

    /// Accepts calls but does not answer them, until this is switched off.
    pub(crate) fn be_silent(&self, silent: bool) {
        self.state.lock().unwrap().silent.send_replace(silent);
    }

    pub(crate) fn address(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Claims this term from now on, which may be a new or an earlier one.
    pub(crate) fn speak_for(&self, term: u64) {
        self.state.lock().unwrap().term = term;
    }

    /// Stamps all further messages with this reading of the zone's clock.
    pub(crate) fn set_clock(&self, clock_millis: u64) {
        let stamp = v1::ZoneStamp { feature_level: 1, term: 1, epoch_floor: 0, clock_millis };
        self.state.lock().unwrap().stamp = Some(stamp);
    }

    /// Sends a configuration to all its nodes, and again to those that reconnect.
    pub(crate) fn commit(&self, config: &ChunkConfig) {
        let mut state = self.state.lock().unwrap();
        state.configs.insert(config.chunk, config.clone());
        let down = ControlDown::Configs(vec![config.clone()]);
        for replica in config.replicas() {
            state.tell(replica.node, &down);
        }
    }

    pub(crate) fn registration(&self, node: NodeId) -> Option<Registration> {
        self.state.lock().unwrap().registered.get(&node).cloned()
    }

    pub(crate) fn heartbeat(&self, node: NodeId) -> Option<Heartbeat> {
        self.state.lock().unwrap().heartbeats.get(&node).cloned()
    }

    pub(crate) fn report(&self, node: NodeId, chunk: ChunkId) -> Option<ReplicaReport> {
        self.state.lock().unwrap().reports.get(&(node, chunk)).copied()
    }

    pub(crate) fn proposals(&self) -> Vec<Proposal> {
        self.state.lock().unwrap().proposals.clone()
    }

    pub(crate) fn calls(&self) -> usize {
        self.state.lock().unwrap().calls
    }
}
