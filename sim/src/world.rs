//! The simulated world: carries out events in order of simulated time.
//!
//! The order of events depends only on the seed: there is one queue, no thread, and one stream of random numbers
//! per purpose. Events of the same time keep the order in which they were scheduled. Events for a paused process
//! wait (`faults/pause.rs`).

use crate::april::protections::AprilZone;
use crate::april::{April, Protections};
use crate::client::attached::Clients;
use crate::client::connections::Asked;
use crate::client::observer::Observer;
use crate::control::SimControl;
use crate::control::lines::Lines;
use crate::faults::beyond::Lost;
use crate::faults::descriptors::Descriptors;
use crate::faults::misplaced::Misplaced;
use crate::faults::pause::Pauses;
use crate::faults::promise::Promise;
use crate::faults::swarm::Swarm;
use crate::journal::Journal;
use crate::judge::Judge;
use crate::judge::ceilings::Ceilings;
use crate::judge::effects::Effects;
use crate::judge::erased::Erased;
use crate::judge::watch::Watch;
use crate::net::{Host, Net, Wire};
use crate::node::store::SimStore;
use crate::node::{ReadFault, SimNode};
use crate::operator::balance::ROOM_USUAL;
use crate::operator::drain::Drains;
use crate::operator::former::Former;
use crate::operator::grow::Growth;
use crate::operator::limit::Limits;
use crate::operator::renewal::Renewals;
use crate::operator::salvage::Salvages;
use crate::operator::volume_churn::VolumeChurn;
use crate::queue::Queue;
use crate::run::{InjectedBug, Options};
use crate::scenario::{Moment, Script};
use crate::tally::Tally;
use ashlar_env::dice::{Dice, SeededDice};
use ashlar_node_core as node;
use ashlar_node_core::{Endpoint, JournalSeq, ReadTicket, Record};
use ashlar_types::limit::IO_BLOCKS_MAX;
use ashlar_types::message::data::{DataMessage, Network};
use ashlar_types::{BlockData, BlockRange, ChunkId, NodeId, StoreId, Sums, Time};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(crate) use crate::event::Event;

/// How often a node's shell ticks its core.
pub(crate) const NODE_TICK: Duration = Duration::from_millis(50);

/// Longest time of a slow read: longer than two elections.
const LATE_READ_MAX: Duration = Duration::from_secs(6);

/// Keeps which blocks have data, without the data.
fn surveyed(content: &BlockData) -> BlockData {
    let mark = |(_, there): (u32, Option<_>)| there.map(|_| 0);
    let sums = Sums::Mixed(content.iter().map(mark).collect());
    BlockData { range: content.range, sums, data: Bytes::new() }
}

/// The state of a zone and everything around it.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) now: Time,
    queue: Queue,
    pub(crate) events: u64,
    pub(crate) dice: SeededDice,
    /// Random numbers for faults only, so that the effects of a fault do not change which ones follow.
    pub(crate) fault_dice: SeededDice,
    pub(crate) swarm: Swarm,
    pub(crate) net: Net,
    pub(crate) nodes: BTreeMap<NodeId, SimNode>,
    /// Number of racks; 0: nodes have no rack labels.
    pub(crate) racks: u32,
    /// Stores of each.
    pub(crate) stores_each: u32,
    /// Capacity of each store.
    pub(crate) room_bytes: u64,
    /// Nodes that have not joined yet.
    pub(crate) late: BTreeSet<NodeId>,
    pub(crate) control: SimControl,
    /// Clients, each with its own volume. Scenarios and operators use the volume of the first one.
    pub(crate) clients: Clients,
    pub(crate) observer: Observer,
    /// The former client of the first volume, if that is attached elsewhere.
    pub(crate) former: Former,
    pub(crate) salvages: Salvages,
    pub(crate) drains: Drains,
    pub(crate) growth: Growth,
    pub(crate) limits: Limits,
    pub(crate) passing: VolumeChurn,
    pub(crate) renewals: Renewals,
    pub(crate) watch: Watch,
    pub(crate) erased: Erased,
    pub(crate) effects: Effects,
    /// The remaining steps of a scenario.
    pub(crate) script: Option<Script>,
    /// Allowed warnings and errors: parts of their text.
    pub(crate) lines_allowed: Vec<String>,
    /// Captured log lines of members and their libraries.
    pub(crate) lines: Lines,
    pub(crate) pauses: Pauses,
    /// Processes without file descriptors.
    pub(crate) descriptors: Descriptors,
    /// Disks in wrong nodes.
    pub(crate) misplaced: Misplaced,
    /// Requests without an answer, by connection and id.
    pub(crate) asked: BTreeMap<(u64, u64), Asked>,
    /// Number of reads and writes sent by clients, including repetitions.
    pub(crate) requests_sent: u64,
    /// How many of them nodes have refused for now, so that they are sent again.
    pub(crate) requests_refused: u64,
    pub(crate) judge: Judge,
    pub(crate) bug: InjectedBug,
    pub(crate) journal: Journal,
    /// Counts of the run.
    pub(crate) tally: Tally,
    /// Used space that each node reports: the scrub rate depends on it.
    pub(crate) used_bytes: u64,
    /// What nodes know of their networks, and send over them.
    pub(crate) ceilings: Ceilings,
    /// Nodes whose stores are nearly full.
    pub(crate) short_of_space: BTreeSet<NodeId>,
    /// Nodes and members that never come back.
    pub(crate) lost: Lost,
    /// Keeps a swarm within the promise.
    pub(crate) promise: Promise,
    /// The zone is cut off from others until then.
    pub(crate) cut_off_until: Time,
    /// Protections that are off, in a replay of April 2011, and counts for it.
    pub(crate) april: AprilZone,
    /// Effects of a node's core, while they are carried out.
    outbox: node::Outbox,
}

impl World {
    pub(crate) fn new(options: &Options, swarm: Swarm, net: Net, control: SimControl) -> Self {
        let room_bytes = options.scenario.and_then(|scenario| scenario.room_bytes);
        let room_bytes = options.april.map(April::room_bytes).or(room_bytes);
        let protections = options.april.map_or(Protections::ALL, |april| april.protections);
        Self {
            now: Time::ZERO,
            queue: Queue::default(),
            events: 0,
            dice: SeededDice::stream(options.seed, "world"),
            fault_dice: SeededDice::stream(options.seed, "faults"),
            swarm,
            net,
            nodes: BTreeMap::new(),
            racks: options.racks,
            stores_each: options.stores,
            room_bytes: room_bytes.unwrap_or(ROOM_USUAL),
            late: options.late_nodes().collect(),
            control,
            clients: Clients::default(),
            observer: Observer::default(),
            former: Former::default(),
            salvages: Salvages::default(),
            drains: Drains::default(),
            growth: Growth::default(),
            limits: Limits::default(),
            passing: VolumeChurn::default(),
            renewals: Renewals::default(),
            watch: Watch::default(),
            erased: Erased::default(),
            effects: Effects::default(),
            script: None,
            lines_allowed: Vec::new(),
            lines: Lines::default(),
            pauses: Pauses::default(),
            descriptors: Descriptors::default(),
            misplaced: Misplaced::default(),
            asked: BTreeMap::new(),
            requests_sent: 0,
            requests_refused: 0,
            judge: Judge::default(),
            bug: options.bug,
            journal: Journal::new(options.digest),
            tally: Tally::default(),
            used_bytes: 0,
            ceilings: Ceilings::default(),
            short_of_space: BTreeSet::new(),
            lost: Lost::default(),
            promise: Promise::default(),
            cut_off_until: Time::ZERO,
            april: AprilZone::new(protections),
            outbox: node::Outbox::default(),
        }
    }

    pub(crate) fn schedule(&mut self, at: Time, event: Event) {
        self.queue.push(at.max(self.now), event);
    }

    pub(crate) fn schedule_in(&mut self, wait: Duration, event: Event) {
        self.schedule(self.now + wait, event);
    }

    /// Draws a duration below `max`.
    pub(crate) fn draw(&mut self, max: Duration) -> Duration {
        let nanos = u64::try_from(max.as_nanos()).unwrap_or(u64::MAX);
        Duration::from_nanos(self.dice.below(nanos))
    }

    /// Time of the next event.
    pub(crate) fn next_at(&self) -> Option<Time> {
        self.queue.next_at()
    }

    /// Carries out the next event; false when none is left before `until`.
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
        self.carry_out(event);
        self.watch();
        self.play();
        if self.journal.tells_changes() {
            let state = self.state();
            self.journal.changes(at, state);
        }
        true
    }

    /// Carries out an event, or keeps it if its process is paused.
    pub(crate) fn carry_out(&mut self, event: Event) {
        let host = event.host().or_else(|| self.caller_of(&event));
        if let Some(host) = host.filter(|host| self.is_paused(*host)) {
            self.keep_for(host, event);
            return;
        }
        match event {
            Event::NodeTick { node, life } => self.node_ticks(node, life),
            Event::Start { node } => self.start_node(node),
            Event::Dial { from, to, network, life } => self.dial(from, to, network, life),
            Event::LinkLost { wire, life } => self.link_lost(wire, life),
            Event::Deliver { wire, connection, message } => {
                if self.net.delivers(wire, connection) {
                    self.arrive(wire, connection, message);
                }
            }
            Event::Arrived { wire, connection, message } => {
                self.arrive(wire, connection, message);
            }
            Event::Synced { node, life, store, seq } => self.synced((node, life), store, seq),
            Event::BlocksRead { node, life, store, ticket, chunk, range, survey } => {
                // A store that has failed since does not answer.
                let known = self.nodes.get(&node).and_then(|node| node.store(store));
                if known.is_some_and(|store| store.reads_wait(chunk)) {
                    let again =
                        Event::BlocksRead { node, life, store, ticket, chunk, range, survey };
                    self.schedule_in(NODE_TICK, again);
                } else if self.lives(node, life)
                    && let Some(store) = known
                {
                    let read = self.read_blocks(store, chunk, range, survey);
                    if let Err(fault) = read {
                        self.read_failed(node, chunk, range, fault);
                    }
                    self.input(node, node::Input::BlocksRead { ticket, content: read.ok() });
                }
            }
            Event::ReadLate { node, life, ticket, content, asked } => {
                if self.lives(node, life) {
                    self.note_late_read(node, asked);
                    self.input(node, node::Input::BlocksRead { ticket, content });
                }
            }
            Event::ClientDial { client, process, node, session, since } => {
                self.client_dial((client, process), node, session, since);
            }
            Event::ClientLinkLost { client, node, session } => {
                self.client_link_lost(client, node, session);
            }
            Event::ClientGone { node, life, connection, volume } => {
                self.client_gone((node, life), connection, volume);
            }
            Event::ClientTick { client, process } => self.client_ticks(client, process),
            Event::Work { client, process } => self.work(client, process),
            Event::Observe => self.observe(),
            Event::Observed { node, life, message } => self.observed(node, life, message),
            Event::ObserverTold { message } => self.observer_told(&message),
            Event::FormerWrites => self.former_writes(),
            Event::FormerHeard { node, life, message } => self.former_heard(node, life, message),
            Event::AttachAgain => self.attach_again(),
            Event::SalvageAgain => self.salvage_again(),
            Event::DrainAgain { node } => self.drain_again(node),
            Event::LimitAgain => self.limit_again(),
            Event::GrowAgain => self.grow_again(),
            Event::PassingAgain { name } => self.passing_again(name),
            Event::RenewAgain => self.renew_again(),
            Event::GivenUp { wire, connection } => self.given_up(wire, connection),
            Event::Control(event) => self.control_event(event),
            Event::Fault(fault) => self.strike(fault),
            Event::Resume { host, number } => self.resume(host, number),
        }
    }

    /// Reads a range of a store, or only which of its blocks have data.
    fn read_blocks(
        &self,
        store: &SimStore,
        chunk: ChunkId,
        range: BlockRange,
        survey: bool,
    ) -> Result<BlockData, ReadFault> {
        match self.bug {
            _ if survey => Ok(surveyed(&store.live.read(chunk, range))),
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
            self.input(node, node::Input::Tick);
            self.schedule_in(NODE_TICK, Event::NodeTick { node, life });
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
    pub(crate) fn logged(&mut self, host: Host, text: &str) {
        let text = format!("{host}: {text}");
        self.journal.remark(self.now, &text);
        self.tally.note("warnings and errors logged");
        if !self.lines_allowed.iter().any(|allowed| text.contains(allowed)) {
            self.judge.violated(self.now, "logged", text);
        }
    }

    /// A node's shell logs a line of its table.
    pub(crate) fn node_logs(&mut self, node: NodeId, line: node::Line, about: &str) {
        let text = format!("{} {} {about}", line.level().name(), line.text());
        self.logged(Host::Node(node), &text);
    }

    /// Judges the lines that a member and its libraries have logged since the last call.
    pub(crate) fn member_logged(&mut self, member: u64) {
        for line in self.lines.take() {
            self.logged(Host::Member(member), &line);
        }
    }

    /// Notes moments of a write that a scenario may wait for, and how much is overwritten and copied.
    fn note_sent(&mut self, message: &DataMessage) {
        match message {
            DataMessage::Mirror { chunk, .. } => self.moment(*chunk, Moment::Mirrored),
            DataMessage::OpenTerm { chunk, overwrite, .. } => {
                self.tally.measure("most ranges of an opening", overwrite.len() as u64);
                if overwrite.iter().any(|range| range.count > IO_BLOCKS_MAX) {
                    self.tally.note("openings over a long trim");
                }
                self.moment(*chunk, Moment::Opening);
            }
            DataMessage::Copy { chunk, data, .. } => {
                self.april.copied_bytes += data.data.len() as u64;
                self.moment(*chunk, Moment::Filling);
            }
            _other => {}
        }
    }

    fn synced(&mut self, (node, life): (NodeId, u64), store: StoreId, seq: JournalSeq) {
        // A stall that began since delays this sync, too.
        let at = self.disk_done(node, store, self.now);
        if at > self.now {
            self.schedule(at, Event::Synced { node, life, store, seq });
            return;
        }
        self.note_journalled(node);
        if self.lives(node, life)
            && let Some(known) = self.nodes.get_mut(&node).and_then(|node| node.store_mut(store))
        {
            known.synced(seq);
            self.note_synced(node, store);
            self.input(node, node::Input::Durable { store, seq });
        }
    }

    /// Gives a node's core an input, and carries out the effects.
    pub(crate) fn input(&mut self, id: NodeId, input: node::Input) {
        let now = self.now;
        let mut out = core::mem::take(&mut self.outbox);
        if let Some(node) = self.nodes.get_mut(&id) {
            node.handle(now, input, &mut out);
        }
        self.effects(id, &mut out);
        // Keeps its room.
        self.outbox = out;
    }

    pub(crate) fn effects(&mut self, id: NodeId, out: &mut node::Outbox) {
        let life = self.life(id);
        let mut persisted: Vec<StoreId> = Vec::new();
        for effect in out.drain() {
            match effect {
                node::Effect::Send { to: Endpoint::Peer(to, network), message } => {
                    let wire = Wire { from: Host::Node(id), to: Host::Node(to), network };
                    if self.bug == InjectedBug::AcknowledgeEarly {
                        self.acknowledge_early(id, to, &message);
                    }
                    self.note_sent(&message);
                    self.note_mirrored(to, &message);
                    self.note_copy(id, &message);
                    self.note_to_peer(to, network, &message);
                    self.note_data(id, Endpoint::Peer(to, network), &message);
                    self.transmit(wire, message);
                }
                node::Effect::Send { to: Endpoint::Client(connection), message } => {
                    self.note_data(id, Endpoint::Client(connection), &message);
                    self.answer_client(id, connection, message);
                }
                node::Effect::Persist { store, seq, record } => {
                    if !persisted.contains(&store) {
                        persisted.push(store);
                    }
                    self.persist(id, store, seq, record);
                }
                node::Effect::Read { store, ticket, chunk, range, survey } => {
                    if self.reads_late(id, store, ticket, (chunk, range)) {
                        continue;
                    }
                    let wait = self.draw(Duration::from_micros(400));
                    let at = self.disk_done(id, store, self.now + wait);
                    let node = id;
                    let read =
                        Event::BlocksRead { node, life, store, ticket, chunk, range, survey };
                    self.schedule(at, read);
                }
                node::Effect::Control(message) => self.control_send_up(id, message),
                node::Effect::Told(message) => self.control.note_told(id, &message),
                // Tokens are checked by the shells.
                node::Effect::VolumeLeft(_) => {}
                node::Effect::Alarm(alarm) => {
                    if matches!(alarm, node::Alarm::Repaired { .. }) {
                        self.tally.note("blocks repaired");
                    }
                    self.node_logs(id, alarm.line(), &format!("{alarm:?}"));
                }
            }
        }
        for store in persisted {
            self.sync(id, store);
        }
    }

    /// Begins a slow read, which returns the present content later. False if the disk is not slow.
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
        self.schedule_in(wait, Event::ReadLate { node, life, ticket, content, asked });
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
            self.schedule(at, Event::Synced { node: id, life, store, seq });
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
        if node.append(store, seq, record, &mut self.fault_dice) {
            self.tally.note("writes gone wrong");
        }
    }

    /// The store cannot read: the shell logs it.
    fn read_failed(&mut self, id: NodeId, chunk: ChunkId, range: BlockRange, fault: ReadFault) {
        self.tally.note("reads failed");
        let about = format!("{chunk} {range}");
        if fault == ReadFault::Damaged {
            self.tally.note("damaged reads");
            self.node_logs(id, node::Line::Damaged, &about);
        }
        self.node_logs(id, node::Line::ReadFailed, &about);
    }

    /// Journals a record of a node.
    fn persist(&mut self, id: NodeId, store: StoreId, seq: JournalSeq, record: Record) {
        self.note_room(id, store, &record);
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
                self.judge.term_opened(*chunk, *term, node.end(*chunk));
                if !overwrite.is_empty() {
                    self.tally.note("terms opened over uncommitted writes");
                }
            }
        }
        let now = self.now;
        let Some(known) = node.store_mut(store) else { return };
        if !known.must_wait(now, &record) {
            self.append(id, store, seq, record);
        } else if known.wait_for_room(seq, record) {
            self.tally.note("writes waited for space");
            self.node_logs(id, node::Line::Full, "");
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
            self.moment(chunk, Moment::Journalled);
        }
    }

    /// The sabotaged primary counts a write as acknowledged when it sends it.
    fn acknowledge_early(&mut self, id: NodeId, to: NodeId, message: &DataMessage) {
        let DataMessage::Mirror { chunk, epoch, lsn, .. } = message else { return };
        let Some(start) = self.nodes.get(&to).map(|node| node.identity.start) else { return };
        let message =
            DataMessage::MirrorAck { chunk: *chunk, epoch: *epoch, lsn: *lsn, start, fill: None };
        self.input(id, node::Input::Frame { from: Endpoint::Peer(to, Network::Primary), message });
    }

    /// Removes all scheduled faults from the queue.
    pub(crate) fn drop_faults(&mut self) {
        self.queue.drop_all(|event| matches!(event, Event::Fault(_) | Event::Resume { .. }));
    }
}
