//! Real node cores on a network on which the test decides who hears whom, and the control plane's rules for one chunk.

use super::host::{Host, Output};
use super::names::{chunk, host_of, node_id, store_of};
use ashlar_controlplane_core::state::Chunk;
use ashlar_controlplane_core::state::change::next;
use ashlar_controlplane_core::state::command::{ChangeKind, ChunkChange, NodeRecord};
use ashlar_node_core::{Alarm, NodeEffect, NodeInput, PeerProcess};
use ashlar_types::level::FeatureLevel;
use ashlar_types::message::cluster::{Change, ControlDown, ControlUp, Order, Proposal};
use ashlar_types::message::data::{DataMessage, Network};
use ashlar_types::message::history_table::ProcessNonce;
use ashlar_types::{ChunkConfig, ControlTerm, Epoch, Generation, Incarnation, ReplicaId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

const TICK: Duration = Duration::from_millis(50);
const NETWORK: Network = Network::Primary;

pub(super) struct Cluster {
    pub(super) hosts: Vec<Host>,
    /// The chunk in the control plane.
    pub(super) chunk: Chunk,
    pub(super) level: FeatureLevel,
    starts: u64,
    /// The hosts that run and reach each other now. The others are paused, and their connections are broken.
    awake: Vec<usize>,
    /// The connections that the first host of each pair takes to be open, and whether they are.
    links: BTreeMap<(usize, usize), bool>,
    /// Selects the messages that the network delivers.
    pub(super) passes: fn(&DataMessage) -> bool,
    pub(super) proposals: Vec<Proposal>,
    pub(super) alarms: Vec<Alarm>,
    /// The blocks whose writes were acknowledged.
    pub(super) acknowledged: BTreeSet<u32>,
}

impl Cluster {
    /// All nodes run, and none has heard of the chunk.
    pub(super) fn new(nodes: usize, (copies, copies_min): (u8, u8), level: FeatureLevel) -> Self {
        let replica = |node| ReplicaId { node, store: store_of(node), incarnation: Incarnation(1) };
        let config = ChunkConfig {
            chunk: chunk(),
            blocks: 16,
            epoch: Epoch(1),
            elected: Epoch(1),
            generation: Generation(1),
            primary: replica(node_id(0)),
            in_sync: (0..copies.into()).map(node_id).map(replica).collect(),
            learners: vec![],
            stale: vec![],
            copies_wanted: copies,
            copies_min,
        };
        let mut cluster = Self {
            hosts: (0..nodes).map(|_| Host::default()).collect(),
            chunk: Chunk { config, readopting: vec![] },
            level,
            starts: 0,
            awake: vec![],
            links: Default::default(),
            passes: |_| true,
            proposals: vec![],
            alarms: vec![],
            acknowledged: BTreeSet::new(),
        };
        (0..nodes).for_each(|host| cluster.start(host));
        cluster
    }

    pub(super) const fn config(&self) -> &ChunkConfig {
        &self.chunk.config
    }

    /// The replica that the control plane has on a host.
    pub(super) fn replica_on(&self, host: usize) -> Option<ReplicaId> {
        self.config().replicas().find(|replica| host_of(*replica) == host)
    }

    pub(super) fn running(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|host| self.hosts[*host].is_running()).collect()
    }

    pub(super) fn start(&mut self, host: usize) {
        self.starts += 1;
        self.disconnect(host);
        self.links.retain(|(from, _), _| *from != host);
        let outputs = self.hosts[host].start(node_id(host), ProcessNonce(self.starts));
        self.route(host, outputs);
        let known = NodeInput::KnownPeers((0..self.hosts.len()).map(node_id).collect());
        for input in [NodeInput::Level(self.level), known, NodeInput::ControlUp] {
            self.feed(host, input);
        }
    }

    /// Breaks all connections of a host. Both ends notice that when they are awake.
    pub(super) fn disconnect(&mut self, host: usize) {
        for ((from, to), is_open) in &mut self.links {
            *is_open &= *from != host && *to != host;
        }
    }

    /// A host that is resumed with its memory takes all its connections to be open.
    pub(super) fn resume_links(&mut self, host: usize) {
        self.disconnect(host);
        for other in (0..self.hosts.len()).filter(|other| *other != host) {
            self.links.insert((host, other), false);
        }
    }

    /// Lets these hosts run and reach each other, and pauses the others.
    pub(super) fn wake(&mut self, hosts: &[usize]) {
        self.awake = self.running().into_iter().filter(|host| hosts.contains(host)).collect();
        for host in 0..self.hosts.len() {
            if !self.awake.contains(&host) {
                self.disconnect(host);
            }
        }
        let mut news = vec![];
        for from in self.awake.clone() {
            for to in (0..self.hosts.len()).filter(|to| *to != from) {
                let (node, network, link) =
                    (node_id(to), NETWORK, self.links.get(&(from, to)).copied());
                let refused = !self.hosts[to].is_running();
                if link == Some(false) || refused {
                    self.links.remove(&(from, to));
                    news.push((from, NodeInput::LinkDown { node, network, refused }));
                }
                if link != Some(true) && self.awake.contains(&to) {
                    self.links.insert((from, to), true);
                    let (stores, start) = (vec![store_of(node)], self.hosts[to].disk.start);
                    let process = PeerProcess { stores, start };
                    news.push((from, NodeInput::LinkUp { node, network, process }));
                }
            }
        }
        // Every host learns of its connections before anything arrives over them.
        let outputs: Vec<_> =
            news.into_iter().map(|(host, input)| (host, self.hosts[host].feed(input))).collect();
        outputs.into_iter().for_each(|(host, outputs)| self.route(host, outputs));
    }

    /// Lets time pass until the condition holds. Returns whether it does so in time.
    pub(super) fn run(&mut self, millis: u64, mut is_done: impl FnMut(&mut Self) -> bool) -> bool {
        for _ in 0..Duration::from_millis(millis).as_millis() / TICK.as_millis() {
            if is_done(self) {
                return true;
            }
            for host in self.awake.clone() {
                let outputs = self.hosts[host].tick(TICK);
                self.route(host, outputs);
            }
        }
        is_done(self)
    }

    pub(super) fn feed(&mut self, host: usize, input: NodeInput) {
        let outputs = self.hosts[host].feed(input);
        self.route(host, outputs);
    }

    /// The control plane sends a host the current configuration.
    pub(super) fn sync(&mut self, host: usize) {
        let message = ControlDown::Configs(vec![self.config().clone()]);
        self.feed(host, NodeInput::Control(Order { term: ControlTerm(1), message }));
    }

    /// Delivers what a host has sent, and all that follows from it.
    fn route(&mut self, host: usize, outputs: Vec<Output>) {
        let mut queue: VecDeque<_> = outputs.into_iter().map(|output| (host, output)).collect();
        while let Some((from, output)) = queue.pop_front() {
            let (node, input) = match output {
                Output::ToPeer(to, message) if (self.passes)(&message.released) => {
                    (to, NodeInput::from_peer(node_id(from), NETWORK, message))
                }
                Output::Other(NodeEffect::Marks { node, report, .. }) => {
                    (node, NodeInput::Marks { node: node_id(from), report })
                }
                Output::Other(effect) => {
                    self.note(effect);
                    continue;
                }
                Output::ToPeer(..) => continue,
            };
            let to = node.0 as usize - 1;
            if self.links.get(&(from, to)) == Some(&true) {
                queue.extend(self.hosts[to].feed(input).into_iter().map(|output| (to, output)));
            }
        }
    }

    fn note(&mut self, effect: NodeEffect) {
        match effect {
            NodeEffect::Send { message: DataMessage::WriteDone { id }, .. } => {
                self.acknowledged.insert(id.0.try_into().unwrap());
            }
            NodeEffect::Control(ControlUp::Propose(proposals)) => self.proposals.extend(proposals),
            NodeEffect::Alarm(alarm) => self.alarms.push(alarm),
            _other => {}
        }
    }

    /// The latest proposal of the primary under the current epoch that `is_wanted` selects.
    pub(super) fn proposed(&self, is_wanted: impl Fn(&Change) -> bool) -> Option<Change> {
        let config = self.config();
        let current = self.proposals.iter().rev().filter(|proposal| {
            (proposal.epoch, proposal.proposer) == (config.epoch, config.primary)
        });
        current.map(|proposal| proposal.change.clone()).find(is_wanted)
    }

    /// Commits a change if the control plane's rules allow it, and tells the primary.
    pub(super) fn commit(&mut self, kind: ChangeKind) -> Option<()> {
        let change = ChunkChange { chunk: self.config().chunk, epoch: self.config().epoch, kind };
        let record = |host: usize| NodeRecord {
            node: node_id(host),
            stores: vec![store_of(node_id(host))],
            start: self.hosts[host].disk.start,
            primary_address: String::new(),
            replication_address: String::new(),
            rack: String::new(),
        };
        let records: Vec<_> = (0..self.hosts.len()).map(record).collect();
        let known = |node| records.iter().find(|record| record.node == node);
        let changed = next(&self.chunk, &change, known, |_| false).ok()?;
        self.chunk = changed.chunk;
        self.sync(host_of(self.config().primary));
        Some(())
    }
}
