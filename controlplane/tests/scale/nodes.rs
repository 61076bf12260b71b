//! Simulated nodes: ports that accept connections, and a stream to the control plane with a node's messages
//! (`proto/ashlar/v1/node.proto`). Their replicas are in `replicas.rs`.

use crate::address::free_address;
use crate::replicas::Replicas;
use ashlar_env::task::{Task, spawn_named};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_proto::v1::node_down::Message as Down;
use ashlar_proto::v1::node_service_client::NodeServiceClient;
use ashlar_proto::v1::node_up::Message as Up;
use ashlar_proto::v1::path_state;
use ashlar_types::message::cluster::CLUSTER_PROTOCOL_VERSION;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::time::{interval, sleep};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};

/// Large enough that rebalancing never considers one node fuller than another.
const CAPACITY_BYTES: u64 = 1 << 50;
/// Queue length of the stream, as in a real node.
const STREAM_QUEUE_MAX: usize = 2;
const BEAT_EVERY: Duration = Duration::from_millis(300);
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Delay before reconnecting.
const REDIAL: Duration = Duration::from_millis(50);
const CONNECT_WITHIN: Duration = Duration::from_secs(1);

/// Which nodes run; stands in for what real nodes learn from beats.
#[derive(Clone, Debug)]
pub(crate) struct Running(Arc<[AtomicBool]>);

impl Running {
    fn none_of(count: u32) -> Self {
        Self((0..count).map(|_| AtomicBool::new(false)).collect())
    }

    fn set(&self, node: u32, runs: bool) {
        self.0[node as usize - 1].store(runs, Ordering::SeqCst);
    }

    /// Whether a node runs.
    pub(crate) fn has(&self, node: u32) -> bool {
        self.0[node as usize - 1].load(Ordering::SeqCst)
    }

    /// Whether every node does.
    pub(crate) fn has_all(&self) -> bool {
        self.0.iter().all(|runs| runs.load(Ordering::SeqCst))
    }

    /// A node's report on all others: their ports answer or refuse connections.
    fn seen_by(&self, node: u32) -> Vec<v1::PeerEvidence> {
        let path = |runs: bool| {
            let up = path_state::State::Up(path_state::Up {});
            let refused = path_state::State::Refused(path_state::Refused {});
            Some(v1::PathState { state: Some(if runs { up } else { refused }) })
        };
        let peers = (1..).zip(self.0.iter()).filter(|(peer, _)| *peer != node);
        peers
            .map(|(peer, runs)| {
                let path = path(runs.load(Ordering::SeqCst));
                v1::PeerEvidence {
                    node: peer,
                    primary_net: path,
                    replication_net: path,
                    ..Default::default()
                }
            })
            .collect()
    }
}

/// The only store of a node.
pub(crate) fn store_of(node: u32) -> String {
    format!("{node:032x}")
}

/// All nodes of the zone.
pub(crate) struct Nodes {
    /// Addresses of the control plane.
    members: Vec<String>,
    running: Running,
    /// The last registration of each node.
    registrations: BTreeMap<u32, v1::Registration>,
    processes: BTreeMap<u32, Task<()>>,
}

impl Nodes {
    /// Starts the given number of nodes.
    pub(crate) fn start_all(count: u32, members: Vec<String>) -> Self {
        let registrations = (1..=count).map(|node| (node, registration(node))).collect();
        let running = Running::none_of(count);
        let mut nodes = Self { members, running, registrations, processes: BTreeMap::new() };
        (1..=count).for_each(|node| nodes.start(node));
        nodes
    }

    /// Starts or restarts a node.
    pub(crate) fn start(&mut self, node: u32) {
        let registration = self.registrations.get_mut(&node).unwrap();
        registration.start += 1;
        let life = live(registration.clone(), self.members.clone(), self.running.clone());
        self.running.set(node, true);
        self.processes.insert(node, spawn_named("node", life).abort_on_drop());
    }

    /// Kills a node: its stream breaks, and its ports refuse connections.
    pub(crate) async fn kill(&mut self, node: u32) {
        let process = self.processes.remove(&node).unwrap();
        process.abort();
        process.await.unwrap_err();
        self.running.set(node, false);
    }
}

fn registration(node: u32) -> v1::Registration {
    v1::Registration {
        build: Some(v1::Build::current()),
        version: CLUSTER_PROTOCOL_VERSION,
        zone: "a".into(),
        node,
        stores: vec![store_of(node)],
        start: 0,
        primary_address: free_address(),
        replication_address: free_address(),
        rack: String::new(),
        ..Default::default()
    }
}

/// A node's main loop: finds the leader, stays connected, finds the next one.
async fn live(me: v1::Registration, members: Vec<String>, running: Running) {
    // Probes only connect, so listening is enough.
    let _primary = TcpListener::bind(&me.primary_address).await.unwrap();
    let _replication = TcpListener::bind(&me.replication_address).await.unwrap();
    let mut replicas = Replicas::new(me.node, running.clone());
    let mut in_turn = members.iter().cycle();
    let mut leader = None;
    loop {
        let member = leader.or_else(|| in_turn.next().cloned()).unwrap();
        leader = session(&me, &member, &running, &mut replicas).await;
        sleep(REDIAL).await;
    }
}

fn channel(member: &str) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{member}")).unwrap();
    endpoint.connect_timeout(CONNECT_WITHIN).connect_lazy()
}

/// Runs one stream. Returns the leader's address if the stream ends with a redirect.
async fn session(
    me: &v1::Registration,
    member: &str,
    running: &Running,
    replicas: &mut Replicas,
) -> Option<String> {
    let (up, messages) = mpsc::channel(STREAM_QUEUE_MAX);
    let hello = Up::Registration(me.clone());
    up.send(v1::NodeUp { message: Some(hello) }).await.ok()?;
    let mut client = NodeServiceClient::new(channel(member));
    let mut down = client.session(ReceiverStream::new(messages)).await.ok()?.into_inner();
    let (mut beats, mut looks) = (interval(BEAT_EVERY), interval(CHECK_EVERY));
    let (mut is_open, mut beat_due) = (false, false);
    loop {
        tokio::select! {
            _ = beats.tick() => {
                beat_due = true;
                replicas.propose_again();
            }
            _ = looks.tick() => replicas.look_around(),
            message = down.message() => {
                let message = match message {
                    Ok(message) => message?.message,
                    Err(status) => {
                        let mut refusal = ApiError::from_status(&status)?;
                        return refusal.metadata.remove("leader_address");
                    }
                };
                // Only a leader that has accepted the registration sends anything.
                if !std::mem::replace(&mut is_open, true) {
                    replicas.tell_all();
                }
                match message {
                    Some(Down::Configs(list)) => {
                        list.configs.iter().for_each(|config| replicas.adopt(config));
                    }
                    Some(Down::Erase(list)) => {
                        list.replicas.iter().for_each(|order| replicas.erase(order));
                    }
                    _of_no_use_here => {}
                }
            }
            room = up.reserve(), if is_open && (beat_due || replicas.has_news()) => {
                let room = room.ok()?;
                let message = if std::mem::take(&mut beat_due) {
                    Some(Up::Heartbeat(heartbeat(me, running)))
                } else {
                    replicas.say()
                };
                if message.is_some() {
                    room.send(v1::NodeUp { message });
                }
            }
        }
    }
}

fn heartbeat(me: &v1::Registration, running: &Running) -> v1::Heartbeat {
    let store =
        v1::Store { id: store_of(me.node), capacity_bytes: CAPACITY_BYTES, ..Default::default() };
    v1::Heartbeat { stores: vec![store], peers: running.seen_by(me.node), ..Default::default() }
}
