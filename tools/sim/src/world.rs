//! The simulated world: executes events in order of simulated time.
//!
//! The order depends only on the seed: there is one queue, no threads, and one RNG per purpose. Simultaneous events
//! keep the order in which they were scheduled. Events for a paused process wait (`faults/pause.rs`).

use crate::april::protections::AprilZone;
use crate::april::{April, Protections};
use crate::checker::Checker;
use crate::checker::ceilings::Ceilings;
use crate::checker::effects::Effects;
use crate::checker::erased::ReportedErasures;
use crate::checker::watch::InvariantMonitor;
use crate::client::attached::SimClients;
use crate::client::connections::SentRequest;
use crate::client::observer::Observer;
use crate::control::SimControl;
use crate::control::lines::Lines;
use crate::faults::beyond::LostHosts;
use crate::faults::budget::FaultBudget;
use crate::faults::descriptors::Descriptors;
use crate::faults::misplaced::MisplacedDisks;
use crate::faults::pause::Pauses;
use crate::faults::processor::{SimProcessors, node_micros};
use crate::faults::restore::NodeSnapshot;
use crate::faults::restored_member::MemberRestore;
use crate::faults::restored_pair::RestoredPair;
use crate::faults::swarm::Swarm;
use crate::net::{SimHost, SimNet, SimWire};
use crate::node::store::SimStore;
use crate::node::{ReadFault, SimNode};
use crate::operator::balance::CAPACITY_USUAL;
use crate::operator::drain::Drains;
use crate::operator::former::FormerClient;
use crate::operator::grow::GrowthRequests;
use crate::operator::limit::LimitRequests;
use crate::operator::renewal::Renewals;
use crate::operator::salvage::Salvages;
use crate::operator::volume_churn::VolumeChurn;
use crate::operator::volume_limits::LimitedRate;
use crate::queue::EventQueue;
use crate::run::{InjectedBug, SimOptions};
use crate::scenario::{ProtocolTrigger, Script};
use crate::snapshot::SimWorker;
use crate::tally::Tally;
use crate::trace::Trace;
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_node_core as node;
use ashlar_node_core::{CopyNumber, Endpoint, JournalSeq, ReadTicket, Record};
use ashlar_types::limit::IO_BLOCKS_MAX;
use ashlar_types::message::data::{DataMessage, Network};
use ashlar_types::{BlockChecksums, BlockData, BlockRange, ChunkId, NodeId, StoreId, Time};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(crate) use crate::event::SimEvent;

/// How often a node's shell ticks its core.
pub(crate) const NODE_TICK: Duration = Duration::from_millis(50);

/// Longest time of a slow read: longer than two elections.
const LATE_READ_MAX: Duration = Duration::from_secs(6);

/// Keeps which blocks have data, without the data.
pub(crate) fn block_status_of(content: &BlockData) -> BlockData {
    let mark = |(_, there): (u32, Option<_>)| there.map(|_| 0);
    let sums = BlockChecksums::Mixed(content.iter().map(mark).collect());
    BlockData { range: content.range, sums, data: Bytes::new() }
}

/// The state of a zone and everything around it.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) now: Time,
    queue: EventQueue,
    pub(crate) events: u64,
    pub(crate) rng: SeededRng,
    /// Random numbers for faults only, so that the effects of a fault do not change which ones follow.
    pub(crate) fault_rng: SeededRng,
    pub(crate) swarm: Swarm,
    pub(crate) net: SimNet,
    pub(crate) nodes: BTreeMap<NodeId, SimNode>,
    /// Number of racks; 0: nodes have no rack labels.
    pub(crate) racks: u32,
    /// Likewise for hosts.
    pub(crate) host_count: u32,
    /// Stores of each.
    pub(crate) stores_each: u32,
    /// Capacity of each store.
    pub(crate) capacity_bytes: u64,
    /// Nodes that have not joined yet.
    pub(crate) late: BTreeSet<NodeId>,
    pub(crate) control: SimControl,
    /// Clients, each with its own volume. Scenarios and operators use the volume of the first one.
    pub(crate) clients: SimClients,
    pub(crate) observer: Observer,
    pub(crate) worker: SimWorker,
    /// The former client of the first volume, if that is attached elsewhere.
    pub(crate) former: FormerClient,
    pub(crate) salvages: Salvages,
    pub(crate) drains: Drains,
    pub(crate) growth: GrowthRequests,
    pub(crate) layers: crate::operator::layers::AskedSnapshots,
    pub(crate) limits: LimitRequests,
    pub(crate) limited: LimitedRate,
    pub(crate) passing: VolumeChurn,
    pub(crate) renewals: Renewals,
    pub(crate) watch: InvariantMonitor,
    pub(crate) erased: ReportedErasures,
    pub(crate) effects: Effects,
    /// The remaining steps of a scenario.
    pub(crate) script: Option<Script>,
    /// Allowed warnings and errors: parts of their text.
    pub(crate) lines_allowed: Vec<String>,
    /// Captured log lines of members and their libraries.
    pub(crate) lines: Lines,
    pub(crate) pauses: Pauses,
    pub(crate) processors: SimProcessors,
    /// Processes without file descriptors.
    pub(crate) descriptors: Descriptors,
    /// Disks in wrong nodes.
    pub(crate) misplaced: MisplacedDisks,
    /// Requests without an answer, by connection and id.
    pub(crate) asked: BTreeMap<(u64, u64), SentRequest>,
    /// Number of reads and writes sent by clients, including repetitions.
    pub(crate) requests_sent: u64,
    /// How many of them nodes rejected with a retryable error.
    pub(crate) requests_refused: u64,
    pub(crate) checker: Checker,
    pub(crate) bug: InjectedBug,
    pub(crate) journal: Trace,
    /// Counts of the run.
    pub(crate) tally: Tally,
    /// Used space that each node reports: the scrub rate depends on it.
    pub(crate) used_bytes: u64,
    /// Network capacities known to nodes, and the traffic sent.
    pub(crate) ceilings: Ceilings,
    /// Nodes whose stores are nearly full.
    pub(crate) short_of_space: BTreeSet<NodeId>,
    /// Nodes and members that never come back.
    pub(crate) lost: LostHosts,
    /// Keeps a swarm within the guarantees.
    pub(crate) promise: FaultBudget,
    pub(crate) snapshot: NodeSnapshot,
    pub(crate) pair: RestoredPair,
    pub(crate) member_restore: MemberRestore,
    /// The zone is cut off from others until then.
    pub(crate) cut_off_until: Time,
    /// Protections that are off, in a replay of April 2011, and counts for it.
    pub(crate) april: AprilZone,
    /// Effects of a node's core, while they are carried out.
    outbox: node::NodeOutbox,
}

impl World {
    pub(crate) fn new(
        options: &SimOptions,
        swarm: Swarm,
        net: SimNet,
        control: SimControl,
    ) -> Self {
        let capacity_bytes = options.scenario.and_then(|scenario| scenario.capacity_bytes);
        let capacity_bytes = options.april.map(April::capacity_bytes).or(capacity_bytes);
        let protections = options.april.map_or(Protections::ALL, |april| april.protections);
        Self {
            now: Time::ZERO,
            queue: EventQueue::default(),
            events: 0,
            rng: SeededRng::stream(options.seed, "world"),
            fault_rng: SeededRng::stream(options.seed, "faults"),
            swarm,
            net,
            nodes: BTreeMap::new(),
            racks: options.racks,
            host_count: options.hosts,
            stores_each: options.stores,
            capacity_bytes: capacity_bytes.unwrap_or(CAPACITY_USUAL),
            late: options.late_nodes().collect(),
            control,
            clients: SimClients::default(),
            observer: Observer::default(),
            worker: SimWorker::new(options.seed),
            former: FormerClient::default(),
            salvages: Salvages::default(),
            drains: Drains::default(),
            growth: GrowthRequests::default(),
            layers: Default::default(),
            limits: LimitRequests::default(),
            limited: LimitedRate::default(),
            passing: VolumeChurn::default(),
            renewals: Renewals::default(),
            watch: InvariantMonitor::default(),
            erased: ReportedErasures::default(),
            effects: Effects::default(),
            script: None,
            lines_allowed: Vec::new(),
            lines: Lines::default(),
            pauses: Pauses::default(),
            processors: SimProcessors::default(),
            descriptors: Descriptors::default(),
            misplaced: MisplacedDisks::default(),
            asked: BTreeMap::new(),
            requests_sent: 0,
            requests_refused: 0,
            checker: Checker::default(),
            bug: options.bug,
            journal: Trace::new(options.digest),
            tally: Tally::default(),
            used_bytes: 0,
            ceilings: Ceilings::default(),
            short_of_space: BTreeSet::new(),
            lost: LostHosts::default(),
            promise: FaultBudget::default(),
            snapshot: NodeSnapshot::default(),
            pair: RestoredPair::default(),
            member_restore: MemberRestore::default(),
            cut_off_until: Time::ZERO,
            april: AprilZone::new(protections),
            outbox: node::NodeOutbox::default(),
        }
    }

    pub(crate) fn schedule(&mut self, at: Time, event: SimEvent) {
        self.queue.push(at.max(self.now), event);
    }

    pub(crate) fn schedule_in(&mut self, wait: Duration, event: SimEvent) {
        self.schedule(self.now + wait, event);
    }

    /// Draws a duration below `max`.
    pub(crate) fn draw(&mut self, max: Duration) -> Duration {
        let nanos = u64::try_from(max.as_nanos()).unwrap_or(u64::MAX);
        Duration::from_nanos(self.rng.below(nanos))
    }

    /// Time of the next event.
    pub(crate) fn next_at(&self) -> Option<Time> {
        self.queue.next_at()
    }

    /// Executes the next event; false when none is left before `until`.
    pub(crate) fn step(&mut self, until: Time) -> bool {
        let Some(at) = self.queue.next_at() else { return false };
        if at > until {
            self.now = until;
            return false;
        }
        let Some(event) = self.queue.pop() else { return false };
        self.now = at;
        self.events += 1;
        self.journal.event(at, &event);
        self.execute(event);
        self.watch();
        self.play();
        if self.journal.logs_changes() {
            let state = self.state();
            self.journal.changes(at, state);
        }
        true
    }

    /// Executes an event, or queues it if its process is paused.
    pub(crate) fn execute(&mut self, event: SimEvent) {
        let host = event.host().or_else(|| self.caller_of(&event));
        if let Some(host) = host.filter(|host| self.is_paused(*host)) {
            self.keep_for(host, event);
        } else {
            self.dispatch(event);
        }
    }

    fn dispatch(&mut self, event: SimEvent) {
        match event {
            SimEvent::NodeTick { node, life } => self.node_ticks(node, life),
            SimEvent::Start { node } if self.pair.keeps_down(node, self.now) => {}
            SimEvent::Start { node } => self.start_node(node),
            SimEvent::Dial { from, to, network, life } => self.dial(from, to, network, life),
            SimEvent::LinkLost { wire, life } => self.link_lost(wire, life),
            SimEvent::Deliver { wire, connection, message } => {
                if self.net.delivers(wire, connection) {
                    self.arrive(wire, connection, message);
                }
            }
            SimEvent::Arrived { wire, connection, message } => {
                self.arrive(wire, connection, message);
            }
            SimEvent::Synced { node, life, store, seq } => self.synced((node, life), store, seq),
            SimEvent::BlocksRead { .. } => self.answer_read(event),
            SimEvent::ReadLate { node, life, ticket, content, asked } => {
                if self.lives(node, life) {
                    self.note_late_read(node, asked);
                    self.input(node, node::NodeInput::BlocksRead { ticket, content });
                }
            }
            SimEvent::ClientDial { client, process, node, session, since } => {
                self.client_dial((client, process), node, session, since);
            }
            SimEvent::ClientLinkLost { client, node, session } => {
                self.client_link_lost(client, node, session);
            }
            SimEvent::ClientGone { node, life, connection, volume } => {
                self.client_gone((node, life), connection, volume);
            }
            SimEvent::ClientTick { client, process } => self.client_ticks(client, process),
            SimEvent::Work { client, process } => self.work(client, process),
            SimEvent::Observe => self.observe(),
            SimEvent::Observed { node, life, message } => self.observed(node, life, message),
            SimEvent::ObserverTold { message } => self.check_observer_reply(&message),
            SimEvent::FormerWrites => self.former_writes(),
            SimEvent::FormerHeard { node, life, message } => {
                self.on_former_client_write(node, life, message)
            }
            SimEvent::AttachAgain => self.attach_again(),
            SimEvent::SalvageAgain => self.retry_salvage(),
            SimEvent::DrainAgain { node } => self.retry_drain(node),
            SimEvent::Report { wire, connection, report } => {
                self.report_arrives(wire, connection, *report)
            }
            SimEvent::LimitAgain => self.retry_limit(),
            SimEvent::GrowAgain => self.grow_again(),
            SimEvent::PassingAgain { name } => self.retry_churn_call(name),
            SimEvent::RenewAgain => self.renew_again(),
            SimEvent::GivenUp { wire, connection } => self.given_up(wire, connection),
            SimEvent::Snapshot(event) => self.snapshot_event(event),
            SimEvent::Control(event) => self.control_event(event),
            SimEvent::Fault(fault) => self.inject(fault),
            SimEvent::Resume { host, number } => self.resume(host, number),
        }
    }

    /// Lets a store answer a [`SimEvent::BlocksRead`], or schedules that event again while the store's reads wait.
    fn answer_read(&mut self, event: SimEvent) {
        let SimEvent::BlocksRead {
            node,
            life,
            store,
            ticket,
            chunk,
            range,
            ref below,
            status_only,
        } = event
        else {
            unreachable!("only reads are answered");
        };
        // A store that has failed since does not answer.
        let known = self.nodes.get(&node).and_then(|node| node.store(store));
        if known.is_some_and(|store| store.reads_wait(chunk)) {
            self.schedule_in(NODE_TICK, event);
        } else if self.lives(node, life)
            && let Some(store) = known
        {
            let range = store.topmost_with_data(chunk, range, below);
            let read = self.read_blocks(store, chunk, range, status_only);
            if let Err(fault) = read {
                self.read_failed(node, chunk, range, fault);
            }
            self.input(node, node::NodeInput::BlocksRead { ticket, content: read.ok() });
        }
    }

    /// Reads a range of a store, or only which of its blocks have data.
    fn read_blocks(
        &self,
        store: &SimStore,
        chunk: ChunkId,
        range: BlockRange,
        status_only: bool,
    ) -> Result<BlockData, ReadFault> {
        match self.bug {
            _ if status_only => Ok(block_status_of(&store.live.read(chunk, range))),
            InjectedBug::NoChecksums => Ok(store.read_unchecked(chunk, range)),
            InjectedBug::MixVolumes => store.read(self.now, store.live.namesake(chunk), range),
            _ => store.read(self.now, chunk, range),
        }
    }

    fn node_ticks(&mut self, node: NodeId, life: u64) {
        if self.lives(node, life) {
            if !self.is_core_stalled(node) {
                self.retry_full(node);
            }
            self.count_packets(node);
            self.input(node, node::NodeInput::Tick);
            self.schedule_in(NODE_TICK, SimEvent::NodeTick { node, life });
        }
    }

    pub(crate) fn lives(&self, node: NodeId, life: u64) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.is_up() && node.life == life)
    }

    pub(crate) fn life(&self, node: NodeId) -> u64 {
        self.nodes.get(&node).map_or(0, |node| node.life)
    }

    /// When an operation ends that a store would finish at `at`, given its stalls.
    fn disk_done(&self, node: NodeId, store: StoreId, at: Time) -> Time {
        let store = self.nodes.get(&node).and_then(|node| node.store(store));
        store.map_or(at, |store| at.max(store.disk.stalled_until))
    }

    /// A host logs a warning or an error. An unexpected one breaks a rule.
    pub(crate) fn logged(&mut self, host: SimHost, text: &str) {
        let text = format!("{host}: {text}");
        self.journal.remark(self.now, &text);
        self.tally.note("warnings and errors logged");
        if !self.lines_allowed.iter().any(|allowed| text.contains(allowed)) {
            self.checker.violated(self.now, "logged", text);
        }
    }

    /// A node's shell logs a line of its table.
    pub(crate) fn node_logs(&mut self, node: NodeId, line: node::LogLine, about: &str) {
        let text = format!("{} {} {about}", line.level().name(), line.text());
        self.logged(SimHost::Node(node), &text);
    }

    /// Checks the lines that a member and its libraries have logged since the last call.
    pub(crate) fn member_logged(&mut self, member: u64) {
        for line in self.lines.take() {
            self.logged(SimHost::Member(member), &line);
        }
    }

    /// Notes the stages of a write that a scenario may wait for, and how much is overwritten and copied.
    fn note_sent(&mut self, message: &DataMessage) {
        match message {
            DataMessage::Mirror { chunk, .. } => self.moment(*chunk, ProtocolTrigger::Mirrored),
            DataMessage::OpenTerm { chunk, overwrite, .. } => {
                self.tally.measure("most ranges of an opening", overwrite.len() as u64);
                if overwrite.iter().any(|range| range.count > IO_BLOCKS_MAX) {
                    self.tally.note("openings over a long trim");
                }
                self.moment(*chunk, ProtocolTrigger::Opening);
            }
            DataMessage::Copy { chunk, data, .. } => {
                self.april.copied_bytes += data.data.len() as u64;
                self.moment(*chunk, ProtocolTrigger::Filling);
            }
            DataMessage::CopyAck { chunk, number, .. }
                if CopyNumber::decode(*number).count >= 26 =>
            {
                self.moment(*chunk, ProtocolTrigger::FarFilled);
            }
            _other => {}
        }
    }

    fn synced(&mut self, (node, life): (NodeId, u64), store: StoreId, seq: JournalSeq) {
        // A stall that began since delays this sync, too.
        let at = self.disk_done(node, store, self.now);
        if at > self.now {
            self.schedule(at, SimEvent::Synced { node, life, store, seq });
            return;
        }
        self.note_journalled(node);
        if self.lives(node, life)
            && let Some(known) = self.nodes.get_mut(&node).and_then(|node| node.store_mut(store))
        {
            known.synced(seq);
            self.note_synced(node, store);
            self.input(node, node::NodeInput::Durable { store, seq });
        }
    }

    /// Gives a node's core an input, and executes the effects.
    pub(crate) fn input(&mut self, id: NodeId, input: node::NodeInput) {
        self.spend(SimHost::Node(id), node_micros(&input));
        let now = self.now;
        let mut out = core::mem::take(&mut self.outbox);
        if let Some(node) = self.nodes.get_mut(&id) {
            node.handle(now, input, &mut out);
        }
        self.effects(id, &mut out);
        // Reuses its allocation.
        self.outbox = out;
    }

    pub(crate) fn effects(&mut self, id: NodeId, out: &mut node::NodeOutbox) {
        let life = self.life(id);
        let mut persisted: Vec<StoreId> = Vec::new();
        for effect in out.drain() {
            match effect {
                node::NodeEffect::Send { to: Endpoint::Peer(to, network), message } => {
                    let wire = SimWire { from: SimHost::Node(id), to: SimHost::Node(to), network };
                    if self.bug == InjectedBug::AcknowledgeEarly {
                        self.acknowledge_early(id, to, &message);
                    }
                    self.note_sent(&message);
                    self.note_mirrored(to, &message);
                    self.note_copy(id, &message);
                    self.note_to_peer(to, network, &message);
                    self.note_data(id, Endpoint::Peer(to, network), &message);
                    let message = match self.nodes.get_mut(&id) {
                        Some(node) => node.complete(to, message),
                        None => message.into(),
                    };
                    self.transmit(wire, message);
                }
                node::NodeEffect::Send { to: Endpoint::Client(connection), message } => {
                    self.note_data(id, Endpoint::Client(connection), &message);
                    self.answer_client(id, connection, message);
                }
                node::NodeEffect::Load { node: to, network, report } => {
                    self.send_report((id, to), network, node::NodeInput::Load { node: id, report });
                }
                node::NodeEffect::Marks { node: to, network, report } => {
                    self.send_report(
                        (id, to),
                        network,
                        node::NodeInput::Marks { node: id, report },
                    );
                }
                node::NodeEffect::Persist { store, seq, record } => {
                    if !persisted.contains(&store) {
                        persisted.push(store);
                    }
                    self.persist(id, store, seq, record);
                }
                node::NodeEffect::Read { store, ticket, chunk, range, below, status_only } => {
                    if self.reads_late(id, store, ticket, (chunk, range)) {
                        continue;
                    }
                    let wait = self.draw(Duration::from_micros(400));
                    let at = self.disk_done(id, store, self.now + wait);
                    let node = id;
                    let read = SimEvent::BlocksRead {
                        node,
                        life,
                        store,
                        ticket,
                        chunk,
                        range,
                        below,
                        status_only,
                    };
                    self.schedule(at, read);
                }
                node::NodeEffect::Snapshot(effect) => self.snapshot_effect(id, effect),
                node::NodeEffect::Control(message) => self.send_to_control_plane(id, message),
                node::NodeEffect::RelayedOrder(message) => self.control.note_told(id, &message),
                node::NodeEffect::Layers(reports) => self.send_layer_reports(id, reports),
                // Tokens are checked by the shells.
                node::NodeEffect::VolumeLeft(_) => {}
                node::NodeEffect::Alarm(alarm) => self.on_alarm(id, &alarm),
            }
        }
        for store in persisted {
            self.sync(id, store);
        }
    }

    /// Begins a slow read, which returns the current content later. False if the disk is not slow.
    fn reads_late(
        &mut self,
        node: NodeId,
        store: StoreId,
        ticket: ReadTicket,
        (chunk, range): (ChunkId, BlockRange),
    ) -> bool {
        let asked = self.nodes.get(&node);
        let Some(read) = asked.and_then(|node| node.read_late(self.now, store, chunk, range))
        else {
            return false;
        };
        if let Err(fault) = read {
            self.read_failed(node, chunk, range, fault);
        }
        let (life, content) = (self.life(node), read.ok());
        let asked = (chunk, self.term_of(node, chunk));
        let wait = self.draw(LATE_READ_MAX);
        self.schedule_in(wait, SimEvent::ReadLate { node, life, ticket, content, asked });
        true
    }

    /// Begins a group commit of the journal.
    fn sync(&mut self, id: NodeId, store: StoreId) {
        let known = self.nodes.get(&id).and_then(|node| node.store(store));
        let newest = known.and_then(SimStore::newest_appended);
        let is_stalled = known.is_some_and(|store| self.now < store.disk.stalled_until);
        if let Some(seq) = newest {
            if is_stalled && self.script.is_some() {
                self.tally.note("syncs of a stalled disk");
            }
            let life = self.life(id);
            let wait = Duration::from_micros(80) + self.draw(Duration::from_micros(400));
            let at = self.disk_done(id, store, self.now + wait);
            self.schedule(at, SimEvent::Synced { node: id, life, store, seq });
        }
    }

    /// Offers records that wait for space to the store again, as the shell does on every tick.
    fn retry_full(&mut self, id: NodeId) {
        for store in self.nodes.get(&id).map(SimNode::living).unwrap_or_default() {
            let known = self.nodes.get_mut(&id).and_then(|node| node.store_mut(store));
            let records = known.map(|known| known.take_room(self.now)).unwrap_or_default();
            if records.is_empty() {
                continue;
            }
            for (seq, record) in records {
                self.append(id, store, seq, record);
            }
            self.sync(id, store);
        }
    }

    fn append(&mut self, id: NodeId, store: StoreId, seq: JournalSeq, record: Record) {
        if let Record::Erase { chunk } = &record {
            self.watch_erasure(id, store, *chunk);
        }
        let Some(node) = self.nodes.get_mut(&id) else { return };
        if node.append(store, seq, record, &mut self.fault_rng) {
            self.tally.note("writes gone wrong");
        }
    }

    /// The store cannot read: the shell logs it.
    fn read_failed(&mut self, id: NodeId, chunk: ChunkId, range: BlockRange, fault: ReadFault) {
        self.tally.note("reads failed");
        let about = format!("{chunk} {range}");
        if fault == ReadFault::Damaged {
            self.tally.note("damaged reads");
            self.node_logs(id, node::LogLine::Damaged, &about);
        }
        self.node_logs(id, node::LogLine::ReadFailed, &about);
    }

    /// Journals a record of a node.
    fn persist(&mut self, id: NodeId, store: StoreId, seq: JournalSeq, record: Record) {
        self.note_space(id, store, &record);
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let record = match record {
            Record::Fill { chunk, data } if self.bug == InjectedBug::ForgetCopies => {
                Record::Fill { chunk, data: BlockData::holes(data.range) }
            }
            other => other,
        };
        if let Record::OpenTerm { chunk, term, overwrite, .. } = &record {
            let config = node.core().and_then(|core| core.config(*chunk));
            if config.is_some_and(|config| config.primary.node == id) {
                self.checker.term_opened(*chunk, *term, node.end(*chunk));
                if !overwrite.is_empty() {
                    self.tally.note("terms opened over uncommitted writes");
                }
            }
        }
        let now = self.now;
        let Some(known) = node.store_mut(store) else { return };
        if !known.must_wait(now, &record) {
            self.append(id, store, seq, record);
        } else if known.wait_for_space(seq, record) {
            self.tally.note("writes waited for space");
            self.node_logs(id, node::LogLine::Full, "");
        }
    }

    /// Notes the moment at which a primary's own write becomes durable before any secondary has acknowledged it.
    fn note_journalled(&mut self, id: NodeId) {
        if self.script.is_none() {
            return;
        }
        let Some(chunk) = self.control.configs().next().map(|config| config.chunk) else { return };
        let last = |node: NodeId| self.nodes.get(&node).map(|node| node.end(chunk));
        let config = self.nodes.get(&id).and_then(SimNode::core).and_then(|c| c.config(chunk));
        let ahead = config.is_some_and(|config| {
            config.primary.node == id && config.secondaries().all(|r| last(r.node) < last(id))
        });
        if ahead {
            self.moment(chunk, ProtocolTrigger::Journalled);
        }
    }

    /// The primary with the injected bug counts a write as acknowledged when it sends it.
    fn acknowledge_early(&mut self, id: NodeId, to: NodeId, message: &DataMessage) {
        let DataMessage::Mirror { chunk, epoch, lsn, .. } = message else { return };
        let Some(start) = self.nodes.get(&to).map(|node| node.identity.start) else { return };
        let message =
            DataMessage::MirrorAck { chunk: *chunk, epoch: *epoch, lsn: *lsn, start, fill: None };
        self.input(
            id,
            node::NodeInput::Frame { from: Endpoint::Peer(to, Network::Primary), message },
        );
    }

    /// Removes all scheduled faults from the queue.
    pub(crate) fn drop_faults(&mut self) {
        self.queue.drop_all(|event| matches!(event, SimEvent::Fault(_) | SimEvent::Resume { .. }));
    }
}
