//! Three hand-driven members on in-memory disks: the same inputs give the same bytes, crashes lose nothing that was
//! acknowledged, and calls get exactly one reply.

/// Asks the leader with a request of these fields, and gives the reply of the same name.
macro_rules! ask {
    ($world:expr, $call:ident { $($field:ident: $value:expr),* $(,)? }) => {{
        #[allow(unused_mut, reason = "a request may have no fields")]
        let mut request = Request::$call(Default::default());
        $(if let Request::$call(request) = &mut request { request.$field = $value.into(); })*
        $world.ask(&request).map(|reply| match reply {
            Reply::$call(reply) => reply,
            other => panic!("{other:?}"),
        })
    }};
}

mod attachments;
mod calls;
mod cells;
mod crashes;
mod damage;
mod due;
mod entries;
mod erasures;
mod events;
mod limits;
mod load;
mod maps;
mod members;
mod operations;
mod placement;
mod poison;
mod reads;
mod recycle_bin;
mod remirror;
mod removal;
mod rename;
mod rescue;
mod restore;
mod salvage;
mod stored;
mod streams;
mod stuck;
mod threads;
mod upgrade;
mod watches;

use super::*;
use ashlar_controlplane_core::admission::caller::CallerId;
use ashlar_controlplane_core::state::command::ZoneCommand;
use ashlar_controlplane_core::state::sharing::PEERS_PER_NODE_MAX;
use ashlar_controlplane_core::state::{Key, ZoneState};
use ashlar_env::disk::mem::MemDisk;
use ashlar_env::meta::{MemStore, MetaStore};
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_types::level::FeatureLevel;
use ashlar_types::message::cluster::{
    CLUSTER_PROTOCOL_VERSION, ControlDown, ControlUp, Heartbeat, HeldConfig, PathState,
    PeerEvidence, Registration, Relayed, ReplicaReport, ReplicaState, ScrubState, StoreState,
};
use ashlar_types::{ChunkConfig, ChunkId, Generation, NodeId, StartNumber, StoreId, Time};
use ashlar_zone_raft::RaftOptions;
use ashlar_zone_raft::{RaftStatus, StartMode};
use bytes::Bytes;
use std::collections::VecDeque;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

const MIB: u64 = 1 << 20;
const NODES: u32 = 4;

/// One member's process and what outlives it.
struct Host {
    member: Option<Member>,
    log: MemDisk,
    snapshots: MemDisk,
    meta: Arc<MemStore>,
    starts: u64,
    /// What a thread that serves Raft has sent.
    sent: Arc<Mutex<Vec<(u64, Bytes)>>>,
}

/// A node that adopts every configuration it receives.
#[derive(Default)]
struct Node {
    session: Option<(u64, SessionKey)>,
    reports: Vec<ReplicaReport>,
    silent: bool,
    /// Its process is gone.
    dead: bool,
    /// Its stream is gone; this peer relays for it.
    relay: Option<u32>,
    /// The last report of each replica. All are resent periodically while a peer relays.
    all: BTreeMap<ChunkId, ReplicaReport>,
    /// Where the members are, once they have changed.
    members: Vec<String>,
    /// The newest configurations received.
    configs: BTreeMap<ChunkId, ChunkConfig>,
    /// What it was asked of them.
    asked: Option<Vec<ChunkId>>,
}

struct World {
    seed: u64,
    millis: u64,
    /// Offset added to all wall clocks.
    wall_ahead: u64,
    hosts: BTreeMap<u64, Host>,
    nodes: BTreeMap<u32, Node>,
    wire: VecDeque<(u64, u64, Bytes)>,
    rng: SeededRng,
    loss_percent: u64,
    next: u64,
    answers: BTreeMap<CallId, Result<Reply, ApiError>>,
    trace: Vec<String>,
    compact_after: usize,
    /// Members that exited on learning of their removal.
    removed: Vec<u64>,
    /// The number of relayed messages to drop.
    lost_relays: u32,
    /// Members that receive no messages.
    deaf: Vec<u64>,
    /// The used space that each node reports.
    used_bytes: u64,
    /// A node unreachable over its primary network, but still connected to the control plane.
    cut_off: Option<u32>,
    /// The peer addresses that each member announced.
    ways: BTreeMap<u64, MemberAddresses>,
    /// The states published to watchers.
    published_zones: Vec<Option<Arc<PublishedZone>>>,
    /// Members that start get a full metadata store.
    full: bool,
    /// Raft is served separately, and members collect its output at their own pace.
    apart: bool,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut world = Self {
            seed,
            millis: 1_000_000,
            wall_ahead: 0,
            hosts: BTreeMap::new(),
            nodes: (1..=NODES).map(|id| (id, Node::default())).collect(),
            wire: VecDeque::new(),
            rng: SeededRng::stream(seed, "world"),
            loss_percent: 0,
            next: 1,
            answers: BTreeMap::new(),
            trace: Vec::new(),
            compact_after: 1_000,
            removed: Vec::new(),
            lost_relays: 0,
            deaf: Vec::new(),
            used_bytes: 0,
            cut_off: None,
            ways: BTreeMap::new(),
            published_zones: Vec::new(),
            full: false,
            apart: false,
        };
        (1..=3).for_each(|id| world.host(id));
        (1..=3).for_each(|id| world.start(id));
        world
    }

    /// A settled zone at the feature level of earlier releases.
    fn at_lowest_level(seed: u64) -> Self {
        let mut world = Self::new(seed);
        for host in world.hosts.values_mut() {
            host.member.as_mut().unwrap().set_initial_level(FeatureLevel::LOWEST);
        }
        world.settle();
        world
    }

    /// A machine for a member.
    fn host(&mut self, id: u64) {
        let host = Host {
            member: None,
            log: MemDisk::new(),
            snapshots: MemDisk::new(),
            meta: Arc::new(MemStore::new()),
            starts: 0,
            sent: Arc::default(),
        };
        self.hosts.insert(id, host);
    }

    fn start(&mut self, id: u64) {
        self.try_start(id).unwrap();
    }

    fn try_start(&mut self, id: u64) -> Result<(), MemberError> {
        let host = self.hosts.get_mut(&id).unwrap();
        host.starts += 1;
        let (first, joins) = (host.starts == 1, id > 3);
        let start = if first && joins { StartMode::Join } else { StartMode::bootstrap_if(first) };
        let (options, disks) = self.opened(id, start);
        let host = self.hosts.get_mut(&id).unwrap();
        let rng = |purpose: &str| {
            Box::new(SeededRng::stream(self.seed, &format!("{purpose} {id} {}", host.starts)))
        };
        let member = Member::open(options, disks, rng("elect"), rng("ids"))?;
        if self.apart {
            host.sent = Arc::default();
            let sent = Arc::clone(&host.sent);
            member.shared_raft().serve_on_other_thread(move |to, message| {
                sent.lock().unwrap().push((to, message.into_bytes()))
            });
        }
        host.member = Some(member);
        Ok(())
    }

    /// How a member is set up, and what it keeps.
    fn opened(&self, id: u64, start: StartMode) -> (MemberOptions, MemberDisks) {
        let host = &self.hosts[&id];
        let members = if id > 3 { 0 } else { 3 };
        let options = MemberOptions {
            zone: "a".parse().unwrap(),
            raft: RaftOptions {
                id,
                voters: (1..=members).collect(),
                start,
                heartbeat_ticks: 2,
                election_ticks: 10,
                log: ashlar_log::LogOptions { segment_bytes: 256 << 10, spare_segments: 1 },
            },
            addresses: (1..=members).map(|id| (id, format!("127.0.0.{id}:1"))).collect(),
            zone_secret: [7; 32],
            small_chunks: false,
            peers_per_node_max: PEERS_PER_NODE_MAX,
            // Some tests fill the zone.
            headroom_percent: 0,
            compact_after: self.compact_after,
            keep_entries: 4,
        };
        let disks = MemberDisks {
            log: Arc::new(host.log.clone()),
            snapshots: Arc::new(host.snapshots.clone()),
            meta: match self.full {
                true => Arc::new(stored::Full(Arc::clone(&host.meta))),
                false => Arc::clone(&host.meta) as Arc<dyn MetaStore>,
            },
        };
        (options, disks)
    }

    /// The process is gone, and with it what was not durable.
    fn crash(&mut self, id: u64) {
        let host = self.hosts.get_mut(&id).unwrap();
        if let Some(member) = host.member.take() {
            // No thread outlives its process.
            member.shared_raft().stop();
        }
        host.log.crash(&mut self.rng);
        host.snapshots.crash(&mut self.rng);
        host.meta.crash();
        for node in self.nodes.values_mut() {
            node.session = node.session.filter(|(member, _)| *member != id);
        }
    }

    fn now(&self) -> Now {
        Now { time: Time::from_millis(self.millis), wall_millis: self.millis + self.wall_ahead }
    }

    fn feed(&mut self, id: u64, input: MemberInput) {
        let now = self.now();
        let input = if self.apart { self.serve(id, input) } else { Some(input) };
        let Some(input) = input else { return };
        let Some(host) = self.hosts.get_mut(&id) else { return };
        let Some(member) = host.member.as_mut() else { return };
        let mut out = Vec::new();
        match member.handle(now, input, &mut out) {
            Err(MemberError::Removed { .. }) => {
                self.removed.push(id);
                return self.crash(id);
            }
            other => other.unwrap(),
        }
        for output in out {
            self.trace.push(format!("{} {id} {output:?}", self.millis));
            self.take(id, output);
        }
        self.collect(id);
    }

    fn take(&mut self, id: u64, output: MemberOutput) {
        match output {
            MemberOutput::Raft { to, bytes } => {
                let known = self.ways.get(&id).is_some_and(|w| w.addresses.contains_key(&to));
                if known && !self.rng.chance(self.loss_percent, 100) {
                    self.wire.push_back((id, to, bytes));
                }
            }
            MemberOutput::Answer { call, result } => {
                let result = (*result).map(MemberReply::finish);
                assert!(self.answers.insert(call, result).is_none(), "answered twice");
            }
            MemberOutput::Node { message: ControlDown::Relay { to, message }, .. } => {
                if self.lost_relays > 0 {
                    self.lost_relays -= 1;
                } else if let Some(node) = self.nodes.get_mut(&to.0) {
                    node.hear(to.0, *message);
                }
            }
            MemberOutput::Node { session, message, .. } => {
                let node = self.nodes.iter_mut().find(|(_, n)| n.session == Some((id, session)));
                if let Some((number, node)) = node {
                    node.hear(*number, message);
                }
            }
            MemberOutput::CloseNode { session, .. } => {
                for node in self.nodes.values_mut() {
                    node.session = node.session.filter(|open| *open != (id, session));
                }
            }
            MemberOutput::Members(members) => {
                self.ways.insert(id, members);
            }
            MemberOutput::Published(published) => self.published_zones.push(published),
            MemberOutput::VolumeLimits { .. }
            | MemberOutput::Descriptors { .. }
            | MemberOutput::LayerOrders { .. }
            | MemberOutput::Probe { .. }
            | MemberOutput::Leader { .. } => {}
        }
    }

    /// 50 ms pass.
    fn tick(&mut self) {
        self.millis += TICK_MILLIS;
        let ids: Vec<u64> = self.hosts.keys().copied().collect();
        for id in ids {
            self.feed(id, MemberInput::Tick);
        }
        self.deliver();
        for number in 1..=NODES {
            self.node_acts(number);
        }
    }

    /// Delivers messages, and those that they trigger immediately.
    fn deliver(&mut self) {
        for _ in 0..500 {
            let Some((peer, to, bytes)) = self.wire.pop_front() else { break };
            self.arrives(peer, to, bytes);
        }
    }

    /// Like the shell: a removed member is rejected explicitly, and an added one announces its address.
    fn arrives(&mut self, peer: u64, to: u64, bytes: Bytes) {
        if self.deaf.contains(&to) {
            return;
        }
        let removed = self.ways.get(&to).is_some_and(|members| members.removed.contains(&peer));
        if removed && self.hosts.contains_key(&peer) && !self.deaf.contains(&peer) {
            return self.feed(peer, MemberInput::ToldRemoved);
        }
        let own = self.ways.get(&peer).and_then(|members| members.addresses.get(&peer)).cloned();
        if let Some(address) = own {
            self.feed(to, MemberInput::PeerAt { peer, address });
        }
        self.feed(to, MemberInput::Raft { peer, bytes });
    }

    fn node_acts(&mut self, number: u32) {
        let Some(leader) = self.serving() else { return };
        if let Some(by) = self.nodes[&number].relay {
            return self.node_acts_through(number, by);
        }
        let node = self.nodes.get_mut(&number).unwrap();
        if node.dead {
            return;
        }
        let Some((member, session)) = node.session else {
            let session = SessionKey(self.next);
            self.next += 1;
            node.session = Some((leader, session));
            let registration = registration(number);
            return self.feed(leader, MemberInput::NodeOpened { session, registration });
        };
        let reports = std::mem::take(&mut node.reports);
        let config = |chunk| node.configs.get(&chunk).cloned();
        let held = |chunk| HeldConfig { chunk, config: config(chunk), erased: false };
        let asked = node.asked.take().map(|chunks| chunks.into_iter().map(held).collect());
        let quiet = node.silent;
        if !reports.is_empty() && !quiet {
            let message = ControlUp::Replicas(reports);
            self.feed(member, MemberInput::NodeSaid { session, message });
        }
        if let Some(told) = asked.filter(|_| !quiet) {
            let message = ControlUp::Configs(told);
            self.feed(member, MemberInput::NodeSaid { session, message });
        }
        if self.millis.is_multiple_of(300) {
            let store = StoreState {
                store: StoreId(number.into()),
                capacity_bytes: 8 << 30,
                used_bytes: self.used_bytes,
                scrub: ScrubState::default(),
            };
            let peers = self.cut_off.map(|node| evidence(number, node)).unwrap_or_default();
            let beat = Heartbeat { stores: vec![store], peers, ..Default::default() };
            let message = ControlUp::Heartbeat(beat);
            self.feed(member, MemberInput::NodeSaid { session, message });
        }
    }

    /// A node without a stream is relayed by a peer, and sends a full report every 3 s.
    fn node_acts_through(&mut self, number: u32, by: u32) {
        let Some((member, session)) = self.nodes[&by].session else { return };
        let node = self.nodes.get_mut(&number).unwrap();
        let mut ups = Vec::new();
        if self.millis.is_multiple_of(300) {
            ups.push(ControlUp::Heartbeat(Heartbeat::default()));
        }
        if self.millis.is_multiple_of(3_000) {
            ups.push(ControlUp::Replicas(node.all.values().copied().collect()));
        }
        ups.push(ControlUp::Replicas(std::mem::take(&mut node.reports)));
        for up in ups {
            self.feed(member, MemberInput::NodeSaid { session, message: relayed(number, up) });
        }
    }

    /// The stream of a node ends, and a peer relays for it from now on.
    fn relay(&mut self, number: u32, by: u32) {
        let node = self.nodes.get_mut(&number).unwrap();
        node.relay = Some(by);
        if let Some((member, session)) = node.session.take() {
            self.feed(member, MemberInput::NodeClosed { session });
        }
    }

    /// The process of a node ends, and its stream with it.
    fn dies(&mut self, node: NodeId) {
        let host = self.nodes.get_mut(&node.0).unwrap();
        host.dead = true;
        if let Some((member, session)) = host.session.take() {
            self.feed(member, MemberInput::NodeClosed { session });
        }
    }

    /// Why a member rejects a node's stream with this registration; `None` if it accepts.
    fn refusal_of(&mut self, member: u64, registration: Registration) -> Option<ApiError> {
        let (now, session) = (self.now(), SessionKey(9_999));
        let member = self.hosts.get_mut(&member).unwrap().member.as_mut().unwrap();
        let mut out = Vec::new();
        member.handle(now, MemberInput::NodeOpened { session, registration }, &mut out).unwrap();
        out.into_iter().find_map(|output| match output {
            MemberOutput::CloseNode { session: closed, error } if closed == session => Some(error),
            _ => None,
        })
    }

    fn serving(&self) -> Option<u64> {
        let running = self.hosts.iter().filter_map(|(id, host)| Some((*id, host.member.as_ref()?)));
        running
            .filter(|(_, member)| member.is_serving())
            .max_by_key(|(_, member)| member.raft_status().term)
            .map(|(id, _)| id)
    }

    fn until(&mut self, what: &str, mut done: impl FnMut(&mut Self) -> bool) {
        for _ in 0..4_000 {
            if done(self) {
                return;
            }
            self.tick();
        }
        panic!("never: {what}, seed {}", self.seed);
    }

    /// All nodes are heard.
    fn settle(&mut self) {
        self.until("nodes are up", |world| {
            let Some(reply) = world.try_ask(Request::ListNodes(v1::ListNodesRequest::default()))
            else {
                return false;
            };
            let Ok(Reply::ListNodes(list)) = reply else { return false };
            let up =
                |node: &&v1::Node| node.state() == v1::NodeState::Up && node.capacity_bytes > 0;
            list.nodes.iter().filter(up).count() == NODES as usize
        });
    }

    /// Calls the leader once; `None` if there is no immediate reply.
    fn try_ask(&mut self, request: Request) -> Option<Result<Reply, ApiError>> {
        let leader = self.serving()?;
        let call = self.call(leader, request, 5_000);
        // The others confirm that it leads.
        self.deliver();
        self.answers.remove(&call)
    }

    fn call(&mut self, member: u64, request: Request, millis: u64) -> CallId {
        let call = CallId(self.next);
        self.next += 1;
        let deadline = Time::from_millis(self.millis + millis);
        self.feed(
            member,
            MemberInput::Call { call, caller: Default::default(), request, deadline },
        );
        call
    }

    /// Why the leader refuses a call now.
    fn refusal(&mut self, request: Request) -> ApiError {
        let leader = self.serving().unwrap();
        let call = self.call(leader, request, 5_000);
        self.until("an answer", |world| world.answers.contains_key(&call));
        self.answers.remove(&call).unwrap().unwrap_err()
    }

    /// Retries until the reply is not a leadership error.
    fn ask(&mut self, request: &Request) -> Result<Reply, ApiError> {
        for _ in 0..200 {
            self.until("a leader", |world| world.serving().is_some());
            let leader = self.serving().unwrap();
            let call = self.call(leader, request.clone(), 3_000);
            let answered = |world: &mut Self| {
                let running = world.hosts[&leader].member.is_some();
                world.answers.contains_key(&call) || !running
            };
            self.until("an answer", answered);
            match self.answers.remove(&call) {
                Some(Err(error)) if error.reason.is_transient() => {}
                Some(answer) => return answer,
                None => {}
            }
            self.tick();
        }
        panic!("no answer to {request:?}, seed {}", self.seed);
    }

    fn create(&mut self, name: &str) -> Result<Reply, ApiError> {
        self.ask(&Request::CreateVolume(v1::CreateVolumeRequest {
            name: name.into(),
            size_bytes: 256 * MIB,
            client_token: format!("create-{name}"),
            ..Default::default()
        }))
    }

    fn attach(&mut self, name: &str, token: &str) -> Result<Reply, ApiError> {
        self.ask(&attach(name, token))
    }

    fn status(&self, id: u64) -> RaftStatus {
        self.hosts[&id].member.as_ref().unwrap().raft_status()
    }
}

fn attach(name: &str, token: &str) -> Request {
    Request::AttachVolume(v1::AttachVolumeRequest {
        volume: name.into(),
        client_name: "client".into(),
        client_token: token.into(),
        ..Default::default()
    })
}

impl Node {
    fn hear(&mut self, number: u32, message: ControlDown) {
        let mine = |config: &ChunkConfig| config.replicas().find(|r| r.node == NodeId(number));
        match message {
            ControlDown::Configs(configs) => {
                for config in configs {
                    let Some(replica) = mine(&config) else { continue };
                    self.configs.insert(config.chunk, config.clone());
                    let state = if config.primary == replica {
                        ReplicaState::Serving
                    } else {
                        ReplicaState::Following
                    };
                    let report = ReplicaReport {
                        chunk: config.chunk,
                        replica,
                        adopted: config.epoch,
                        generation: config.generation,
                        state,
                    };
                    self.all.insert(config.chunk, report);
                    self.reports.push(report);
                }
            }
            ControlDown::Erase(list) => {
                self.reports.extend(list.into_iter().map(|(chunk, replica)| ReplicaReport {
                    chunk,
                    replica,
                    adopted: ashlar_types::Epoch(0),
                    generation: Generation(0),
                    state: ReplicaState::Gone,
                }));
            }
            ControlDown::Members(members) => self.members = members,
            ControlDown::TellConfigs(chunks) => self.asked = Some(chunks),
            ControlDown::Peers(_)
            | ControlDown::ZoneKey(_)
            | ControlDown::Ended(_)
            | ControlDown::AskToFollow(_)
            | ControlDown::Relay { .. }
            | ControlDown::Search(_)
            | ControlDown::ProposalRefused { .. } => {}
        }
    }
}

/// A node's evidence about its peers, when it or one of them has lost the primary network.
fn evidence(by: u32, cut_off: u32) -> Vec<PeerEvidence> {
    let of = |peer: u32| {
        let is_cut = [by, peer].contains(&cut_off);
        let silent = PathState::Silent { millis: 5_000 };
        PeerEvidence {
            node: NodeId(peer),
            primary_net: if is_cut { silent } else { PathState::Up },
            replication_net: PathState::Up,
            primary_poor: None,
            replication_poor: None,
        }
    };
    (1..=NODES).filter(|peer| *peer != by).map(of).collect()
}

fn relayed(number: u32, message: ControlUp) -> ControlUp {
    let (node, store) = (NodeId(number), registration(number).stores[0]);
    ControlUp::Relayed(Relayed { node, store, start: None, message: Box::new(message) })
}

fn registration(number: u32) -> Registration {
    Registration {
        version: CLUSTER_PROTOCOL_VERSION,
        zone: "a".parse().unwrap(),
        node: NodeId(number),
        stores: vec![StoreId(number.into())],
        start: StartNumber(1),
        primary_address: format!("127.1.1.{number}:1"),
        replication_address: format!("127.2.1.{number}:1"),
        rack: String::new(),
    }
}

/// Generation of an attachment's answer.
fn generation(reply: Result<Reply, ApiError>) -> u64 {
    match reply {
        Ok(Reply::AttachVolume(reply)) => reply.map.unwrap().generation,
        other => panic!("{other:?}"),
    }
}
