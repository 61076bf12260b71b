//! The data core: holds the replicas of a node and serves them. It takes inputs and returns effects; one match
//! dispatches everything.
//!
//! It reads no clock, socket or disk. The shell (`node/src/task.rs`) and the simulator give it inputs and carry out
//! its effects in order.

use crate::allocations::Allocations;
use crate::beats::BeatEvent;
use crate::context::{Context, NodeContext, NodeIdentity, Tickets};
use crate::copy_pace::CopyPace;
use crate::discovered_replicas::FoundReplicas;
use crate::durable::{DurableState, ReplicaDurable};
use crate::erased::{ErasedReplicas, chunks_of};
use crate::input::NodeInput;
use crate::lease::Leases;
use crate::networks::NetworkLimiter;
use crate::openings::Openings;
use crate::outbox::{Alarm, Endpoint, NodeEffect, NodeOutbox};
use crate::peers::{PeerProcess, Peers, RouteChange, neighbours};
use crate::primary::Backlog;
use crate::record::{JournalSeq, Record};
use crate::relay::{Uplink, send_replica_reports};
use crate::replica::{Replica, ReplicaRole, Replicas};
use crate::restores::is_plausible;
use crate::search_limiter::SearchLimiter;
use crate::shared_chunks::{SharedChunks, peers_of};
use crate::snapshots::Snapshots;
use crate::stats::IoCounts;
use crate::stores::Stores;
use crate::tick_schedule::TickSchedule;
use crate::timing::NodeTiming;
use crate::urgency::Fills;
use crate::volume_queues::VolumeQueues;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use ashlar_types::level::{Feature, FeatureLevel};
use ashlar_types::message::cluster::ReplicaReport;
use ashlar_types::message::data::{DataMessage, Network, PeerRefusal};
use ashlar_types::message::marks::MarkedAdoption;
use ashlar_types::message::peer::PeerMessage;
use ashlar_types::pace::Pace;
use ashlar_types::{
    ChunkConfig, ChunkId, ControlTerm, Generation, NodeId, SessionId, StoreId, Time, VolumeId,
};

/// Rate at which an absent node leaves, and later rejoins, the in-sync sets of idle chunks that have two other
/// replicas. Each change costs all members and the chunk's nodes about 100 µs.
const IDLE_CHANGES_PER_SECOND: u32 = 500;
pub(crate) const IDLE_CHANGES_BURST: u32 = 256;
/// Up to this many replicas, a debug build checks the node after each input; above, after each tick.
const ALWAYS_CHECKED_MAX: usize = 32;

mod clients;
mod copies;
mod cuts;
mod first_writes;
mod inspect;
mod layers;
mod orders;
mod poison;
mod queues;
mod reads;
mod replica_lifecycle;
mod restored;
mod space;
mod stats;
mod strangers;
mod ticks;
mod validate;

pub(crate) use inspect::Inspection;
use replica_lifecycle::ConfigSource;
use restored::RestoreGuard;
use strangers::StrangerMessages;

/// The data core. Beats and lease grants are handled by the beat core (`beats.rs`).
#[derive(Debug)]
pub struct DataCore {
    me: NodeIdentity,
    level: FeatureLevel,
    timing: NodeTiming,
    replicas: Replicas,
    peers: Peers,
    /// Networks that a pair left while they still worked. A reconnect on any other unused network affects no chunk.
    abandoned_routes: BTreeSet<(NodeId, Network)>,
    leases: Leases,
    shared: SharedChunks,
    stores: Stores,
    tickets: Tickets,
    dirty: BTreeSet<ChunkId>,
    fills: Fills,
    copy_pace: CopyPace,
    /// Chunks with a learner that waits for a fill permit, as of the last tick, most urgent first.
    next_fills: VecDeque<ChunkId>,
    /// Concurrency limit and queue for opening terms.
    openings: Openings,
    allocations: Allocations,
    /// Bytes of content in flight, or kept for learners, of all chunks that this node is primary of.
    in_flight_bytes: usize,
    networks: NetworkLimiter,
    searches: SearchLimiter,
    /// Bytes of copies that local replicas have received since startup.
    copied_bytes: u64,
    /// Rate limit for proposals that block no client.
    quiet_changes: Pace,
    /// Newest session of each volume's attachment.
    sessions: BTreeMap<VolumeId, (Generation, SessionId)>,
    queues: VolumeQueues,
    io: BTreeMap<VolumeId, IoCounts>,
    /// Chunks that had reads or writes since the last end of a batch, once for each.
    touched: Vec<ChunkId>,
    last_tick: Time,
    last_heartbeat: Time,
    /// Replicas that were erased here or lost with their store: they are never recreated.
    erased: ErasedReplicas,
    /// Replicas that may have timer-driven work.
    tick_schedule: TickSchedule,
    /// The highest Raft term seen from the control plane. It need not survive a restart: configurations and orders to
    /// erase are committed, and stay valid however late they arrive. A new process receives everything else for the
    /// first time.
    control_term: ControlTerm,
    uplink: Uplink,
    snapshots: Snapshots,
    layers: layers::LayeredChunks,
    guard: RestoreGuard,
    strangers: StrangerMessages,
    poison: poison::ContainedVolumes,
    /// See [`Self::note_work_with`].
    note_work: fn(Option<VolumeId>, &'static str),
}

impl DataCore {
    /// Creates the core from what the stores had at the start. Replicas that are primary open a new term at once.
    #[must_use]
    pub fn new(
        now: Time,
        me: NodeIdentity,
        timing: NodeTiming,
        recovered: impl IntoIterator<Item = (StoreId, DurableState)>,
        out: &mut NodeOutbox,
    ) -> Self {
        let recovered: Vec<(StoreId, DurableState)> = recovered.into_iter().collect();
        let mut core = Self {
            me,
            level: FeatureLevel::LOWEST,
            timing,
            replicas: Replicas::default(),
            peers: Peers::default(),
            abandoned_routes: BTreeSet::new(),
            leases: Leases::new(now),
            shared: SharedChunks::default(),
            stores: Stores::default(),
            tickets: Tickets::default(),
            dirty: BTreeSet::new(),
            fills: Fills::default(),
            copy_pace: CopyPace::default(),
            next_fills: VecDeque::new(),
            openings: Openings::default(),
            allocations: Allocations::default(),
            in_flight_bytes: 0,
            networks: NetworkLimiter::new(&timing),
            searches: SearchLimiter::default(),
            copied_bytes: 0,
            quiet_changes: Pace::new(IDLE_CHANGES_PER_SECOND, IDLE_CHANGES_BURST),
            sessions: BTreeMap::new(),
            queues: VolumeQueues::default(),
            io: BTreeMap::new(),
            touched: Vec::new(),
            last_tick: now,
            last_heartbeat: now,
            erased: ErasedReplicas::default(),
            tick_schedule: TickSchedule::default(),
            control_term: ControlTerm::default(),
            uplink: Uplink::default(),
            snapshots: Snapshots::default(),
            layers: Default::default(),
            guard: RestoreGuard::new(now, &recovered),
            strangers: StrangerMessages::default(),
            poison: Default::default(),
            note_work: |_, _| {},
        };
        let mut found = FoundReplicas::default();
        for (store, state) in &recovered {
            core.stores.add(now, *store, state.has_gaps());
            found.take(*store, state);
        }
        let FoundReplicas { replicas, erased, left_over } = found;
        core.erased = ErasedReplicas::found(now, erased, &core.timing);
        core.tick_schedule.wake_all();
        for (chunk, store) in left_over {
            core.stores.get_mut(store).into_iter().for_each(|part| part.erase(chunk, out));
        }
        for (chunk, durable) in replicas {
            core.watch_replica_nodes(now, &durable.config);
            core.shared.enter(me.node, &durable.config);
            let (_, mut common) = core.split(now, out);
            let mut context = common.at(durable.replica.store);
            let replica = Replica::recovered(durable.clone(), &mut context);
            core.replicas.insert(chunk, replica);
        }
        core
    }

    /// Splits the borrow into the replicas and their shared context.
    fn split<'a>(
        &'a mut self,
        now: Time,
        out: &'a mut NodeOutbox,
    ) -> (&'a mut Replicas, NodeContext<'a>) {
        let common = NodeContext {
            now,
            me: self.me,
            level: self.level,
            timing: &self.timing,
            peers: &self.peers,
            leases: &mut self.leases,
            shared: &mut self.shared,
            stores: &mut self.stores,
            tickets: &mut self.tickets,
            dirty: &mut self.dirty,
            fills: &mut self.fills,
            copy_pace: &mut self.copy_pace,
            openings: &mut self.openings,
            allocations: &mut self.allocations,
            in_flight_bytes: &mut self.in_flight_bytes,
            networks: &mut self.networks,
            searches: &mut self.searches,
            quiet_changes: &mut self.quiet_changes,
            tick_schedule: &mut self.tick_schedule,
            snapshots: &mut self.snapshots,
            control_changes: self.control_term.0.wrapping_add(self.uplink.changes()),
            out,
        };
        (&mut self.replicas, common)
    }

    fn with_replica(
        &mut self,
        now: Time,
        chunk: ChunkId,
        out: &mut NodeOutbox,
        act: impl FnOnce(&mut Replica, &mut Context<'_>),
    ) -> bool {
        let note_work = self.note_work;
        let (replicas, mut common) = self.split(now, out);
        let Some(replica) = replicas.get_mut(&chunk) else { return false };
        let store = replica.store();
        note_work(Some(chunk.volume), "replica");
        act(replica, &mut common.at(store));
        note_work(None, "");
        common.tick_schedule.wake(replica);
        true
    }

    /// Calls `act` on the primaries of a volume.
    fn with_primaries_of(
        &mut self,
        now: Time,
        volume: VolumeId,
        out: &mut NodeOutbox,
        mut act: impl FnMut(&mut crate::primary::Primary, &mut ReplicaDurable, &mut Context<'_>),
    ) {
        let (replicas, mut common) = self.split(now, out);
        for replica in replicas.range_mut(chunks_of(volume)) {
            let store = replica.store();
            if let ReplicaRole::Primary(primary) = &mut replica.role {
                common.tick_schedule.count_visit();
                act(primary, &mut replica.durable, &mut common.at(store));
            }
        }
    }

    /// Calls `act` on the primaries that have a follower on a peer. Also queues them on the schedule: the peer may be
    /// down, or have different stores than before.
    fn with_followed_by(
        &mut self,
        now: Time,
        peer: NodeId,
        out: &mut NodeOutbox,
        mut act: impl FnMut(&mut crate::primary::Primary, &mut ReplicaDurable, &mut Context<'_>),
    ) {
        let shared: Vec<ChunkId> = self.shared.followed_by(peer).collect();
        let (replicas, mut common) = self.split(now, out);
        for chunk in shared {
            let Some(replica) = replicas.get_mut(&chunk) else {
                unreachable!("{chunk} is indexed as shared and has no replica")
            };
            let store = replica.store();
            if let ReplicaRole::Primary(primary) = &mut replica.role {
                common.tick_schedule.count_visit();
                act(primary, &mut replica.durable, &mut common.at(store));
                common.tick_schedule.schedule_visit(replica);
            }
        }
    }

    /// Handles one input. Spurious inputs are harmless.
    pub fn handle(&mut self, now: Time, input: NodeInput, out: &mut NodeOutbox) {
        let before = out.len();
        let is_tick = matches!(input, NodeInput::Tick);
        let is_in_batch = matches!(input, NodeInput::Frame { .. } | NodeInput::Extended { .. });
        self.dispatch(now, input, out);
        (self.note_work)(None, "");
        let mut unseen = before;
        while self.continue_layers(now, out) | self.begin_queued(now, unseen, out) {
            unseen = out.len();
            if !is_in_batch {
                self.on_batch_end(now, out);
            }
        }
        if is_tick {
            self.report_limit_use(now, out);
        }
        self.hold_confirmations(before, out);
        if let Some(store) = self.stores.first() {
            self.uplink.route(before, store, &self.peers, out);
        }
        self.networks.pace(now, before, out);
        if cfg!(debug_assertions) && (is_tick || self.replicas.len() <= ALWAYS_CHECKED_MAX) {
            self.check();
        }
    }

    fn dispatch(&mut self, now: Time, input: NodeInput, out: &mut NodeOutbox) {
        match input {
            NodeInput::Tick => self.on_tick(now, out),
            NodeInput::Frame { from: Endpoint::Client(connection), message } => {
                self.copy_pace.note_request(message.content_bytes());
                self.on_client(now, connection, message, out);
            }
            NodeInput::Frame { from: Endpoint::Peer(node, network), message } => {
                self.peers.heard(now, node, network);
                self.peers.received(now, node, message.content_bytes());
                self.on_peer(now, node, message.into(), out);
            }
            NodeInput::Extended { node, network, message } => {
                self.peers.heard(now, node, network);
                self.on_peer(now, node, *message, out);
            }
            NodeInput::Load { node, report } => self.queues.on_report(now, node, report),
            NodeInput::Marks { node, report } => self.on_marks(now, node, &report, out),
            NodeInput::Sealed { .. } => {}
            NodeInput::KnownPeers(nodes) => {
                self.peers.neighbours = neighbours(self.me.node, &nodes);
                self.guard.known_peers = nodes;
            }
            NodeInput::Snapshot(input) => self.on_snapshot(now, input, out),
            NodeInput::VolumeLimits(limits) => self.on_volume_limits(limits),
            NodeInput::Contain(volumes) => self.contain(now, volumes, out),
            NodeInput::Layers(order) => self.on_layer_order(now, &order, out),
            NodeInput::BatchEnd => self.on_batch_end(now, out),
            NodeInput::LinkUp { node, network, process } => {
                self.on_link_up(now, (node, network), process, out);
            }
            NodeInput::LinkDown { node, network, refused } => {
                self.networks.forget(Endpoint::Peer(node, network));
                self.peers.on_disconnect(now, node, network, refused);
            }
            NodeInput::ClientGone { connection, volume } => {
                self.networks.forget(Endpoint::Client(connection));
                self.queues.forget_client(now, connection, volume);
                self.layers.end_requests(volume, |io| io.connection == connection);
                self.with_primaries_of(now, volume, out, |primary, _, _| {
                    primary.forget_client(connection);
                });
            }
            NodeInput::Durable { store, seq } => self.on_durable(now, store, seq, out),
            NodeInput::StoreFailed { store } => self.on_store_failed(now, store, out),
            NodeInput::BlocksRead { ticket, content } => self.on_blocks(now, ticket, content, out),
            NodeInput::Beats(news) => self.on_beats(now, news, out),
            NodeInput::ControlUp => {
                self.uplink.opened();
                self.report_all_replicas(out);
            }
            NodeInput::ControlLost => self.uplink.lost(),
            NodeInput::Damaged { store, chunk, range } => self.scrub_first(store, chunk, range),
            NodeInput::Control(order) => self.on_order(now, order, ConfigSource::Stream, out),
            NodeInput::Level(level) => self.on_level(now, level, out),
            NodeInput::Space { store, capacity_bytes, used_bytes } => {
                self.on_space(now, store, (capacity_bytes, used_bytes), out);
            }
            NodeInput::WriteLimit(percent) => self.on_write_limit(now, percent, out),
        }
    }

    /// Panics if an invariant of the node does not hold.
    ///
    /// # Panics
    /// On a broken invariant.
    pub fn check(&self) {
        self.stores.iter().for_each(|part| part.gate.check());
        self.networks.check();
        for (chunk, replica) in self.replicas.iter() {
            assert!(
                chunk == replica.durable.config.chunk,
                "{chunk}: stored under the wrong chunk id"
            );
            assert!(self.stores.has(replica.store()), "{chunk}: is on a failed store");
            replica.check();
        }
        let peers = |replica: &Replica| peers_of(self.me.node, &replica.durable.config).count();
        let shared: usize = self.replicas.values().map(peers).sum();
        assert!(shared == self.shared.len(), "chunks that are shared with peers are miscounted");
        let bytes: usize = self.replicas.values().map(Replica::in_flight_bytes).sum();
        assert!(bytes == self.in_flight_bytes, "bytes in flight of all chunks are miscounted");
        let mut fills = Fills::default().with_ended_count_of(&self.fills);
        for place in self.replicas.values().flat_map(Replica::fills) {
            fills.enter(place);
        }
        assert!(fills == self.fills, "fills are miscounted");
        self.allocations.check(self.replicas.values().flat_map(Replica::booked));
        let places = self.replicas.values().filter(|replica| replica.has_place()).count();
        assert!(places == self.openings.taken(), "opening permits are miscounted");
        let unserved = self.replicas.values().filter(|replica| replica.is_unserved()).count();
        assert!(unserved == self.openings.unserved(), "chunks that are not served are miscounted");
    }

    /// [`Self::check`] for one chunk, if it is held here.
    ///
    /// # Panics
    /// On a broken invariant.
    pub fn check_chunk(&self, chunk: ChunkId) {
        if let Some(replica) = self.replicas.get(&chunk) {
            replica.check();
        }
    }

    /// Reports of all replicas, for the status and for the simulator's checks.
    pub fn reports(&self) -> impl Iterator<Item = ReplicaReport> + '_ {
        self.replicas.values().map(Replica::report)
    }

    /// The report of one replica.
    #[must_use]
    pub fn report(&self, chunk: ChunkId) -> Option<ReplicaReport> {
        self.replicas.get(&chunk).map(Replica::report)
    }

    /// This node and its process.
    #[must_use]
    pub const fn identity(&self) -> NodeIdentity {
        self.me
    }

    /// The network over which this node sends to a peer.
    #[must_use]
    pub fn network_to(&self, peer: NodeId) -> Network {
        self.peers.network_in_use(peer)
    }

    /// Chunks that this node is primary of and does not serve yet.
    #[must_use]
    pub const fn unserved(&self) -> usize {
        self.openings.unserved()
    }

    /// Unfinished requests of the chunks that this node is primary of.
    pub fn backlogs(&self) -> impl Iterator<Item = (ChunkId, Backlog)> + '_ {
        self.replicas.iter().map(|(chunk, replica)| (chunk, replica.backlog()))
    }

    /// The configuration that this node has adopted for a chunk.
    #[must_use]
    pub fn config(&self, chunk: ChunkId) -> Option<&ChunkConfig> {
        self.replicas.get(&chunk).map(|replica| &replica.durable.config)
    }

    /// The durable state of a replica.
    #[must_use]
    pub fn durable(&self, chunk: ChunkId) -> Option<&ReplicaDurable> {
        self.replicas.get(&chunk).map(|replica| &replica.durable)
    }

    /// The resume points that the feature level keeps out of the journal.
    #[must_use]
    pub fn unjournalled_resume_points(
        &mut self,
    ) -> Vec<((ChunkId, ashlar_types::ReplicaId), crate::ResumePoint)> {
        let mut points = Vec::new();
        if !self.level.allows(Feature::ResumePoints) {
            for Replica { durable, .. } in self.replicas.range_mut(..) {
                points.extend(
                    durable
                        .resumed
                        .all()
                        .iter()
                        .map(|point| ((durable.config.chunk, durable.replica), *point)),
                );
            }
        }
        points
    }

    /// Journals the resume points that were kept in memory at a lower level.
    fn on_level(&mut self, now: Time, level: FeatureLevel, out: &mut NodeOutbox) {
        let before = core::mem::replace(&mut self.level, level);
        if before.allows(Feature::ResumePoints) || !level.allows(Feature::ResumePoints) {
            return;
        }
        let (replicas, mut common) = self.split(now, out);
        for Replica { durable, .. } in replicas.range_mut(..) {
            let (chunk, store) = (durable.config.chunk, durable.replica.store);
            for point in durable.resumed.all().to_vec() {
                common.at(store).persist(durable, Record::Resume { chunk, point });
            }
        }
    }

    fn on_beats(&mut self, now: Time, news: BeatEvent, out: &mut NodeOutbox) {
        match news {
            BeatEvent::Excepted { number, chunk, until } => {
                self.with_replica(now, chunk, out, |replica, context| {
                    replica.on_lease_exception(number, until, context);
                });
            }
            BeatEvent::Heard { node, network, at, short_of_space, has_control } => {
                self.peers.heard(at, node, network);
                self.peers.record_low_space(node, &short_of_space);
                self.peers.record_control_stream(node, has_control);
            }
            BeatEvent::Answered { node, network, at, answer, granted, except } => {
                // This proves that the network works. Only the peer's own beats tell whether its data core is alive.
                self.peers.answered(at, node, network);
                let Some(answer) = answer else { return };
                if self.leases.on_reply(at, node, answer, granted, &except, &self.timing) {
                    out.push(NodeEffect::Alarm(Alarm::ClockRunsAhead { node }));
                }
            }
            BeatEvent::Measured { node, network, poor } => self.peers.measured(node, network, poor),
        }
    }

    fn on_peer(&mut self, now: Time, from: NodeId, whole: PeerMessage, out: &mut NodeOutbox) {
        let message = &whole.released;
        let is_valid = self.admits_from_peer(message)
            && self.is_valid_message(message, out)
            && whole.history_table.as_deref().is_none_or(is_plausible);
        if !is_valid {
            return;
        }
        self.keep_announcement(now, from, message);
        if self.must_wait(from, message) {
            return self.strangers.keep(now, from, whole);
        }
        match message {
            DataMessage::Relay { .. } | DataMessage::Relayed { .. } => {
                self.on_relay(now, from, whole.released, out);
                return;
            }
            DataMessage::Adopt { config }
            | DataMessage::Collect { config, .. }
            | DataMessage::OpenLearner { config, .. } => {
                self.create_if_named(now, config, ConfigSource::Peer, out);
            }
            DataMessage::Copy { data, .. } => {
                self.copied_bytes += data.data.len() as u64;
                self.snapshots.reads.note_rebuild(now);
            }
            DataMessage::Mirror { chunk, data, .. } => {
                self.copy_pace.note_request(data.data.len());
                self.note_mirror(now, from, chunk.volume, out);
            }
            _about_a_chunk => {}
        }
        let Some(chunk) = message.peer_chunk() else { return };
        let answer = matches!(message, DataMessage::PeerRefused { .. });
        let held = self.with_replica(now, chunk, out, |replica, context| {
            replica.on_peer(from, whole, context);
        });
        if !held && !answer {
            let refusal = PeerRefusal::NotHeld;
            let message = DataMessage::PeerRefused { chunk, refusal };
            let to = Endpoint::Peer(from, self.peers.network_in_use(from));
            out.push(NodeEffect::Send { to, message });
        }
    }

    fn on_link_up(
        &mut self,
        now: Time,
        (node, network): (NodeId, Network),
        process: PeerProcess,
        out: &mut NodeOutbox,
    ) {
        self.networks.forget(Endpoint::Peer(node, network));
        if self.peers.process(node).is_some_and(|former| process.replaces(former)) {
            self.leases.forget_peer(node);
        }
        let is_other = self.peers.process(node).is_some_and(|former| *former != process);
        self.peers.linked(now, node, network, process);
        self.tick_schedule.on_link_up(now);
        self.send_marks(node, network, out);
        if network == self.peers.network_in_use(node) {
            self.on_route(now, RouteChange { node, left: None }, out);
        } else if self.abandoned_routes.remove(&(node, network)) || is_other {
            self.with_followed_by(now, node, out, |primary, durable, context| {
                primary.on_draining_link_lost((node, network), durable, context);
            });
        }
    }

    /// Handles a new connection to a peer. Messages sent over the former one may be lost, unless it still works.
    fn on_route(&mut self, now: Time, change: RouteChange, out: &mut NodeOutbox) {
        let RouteChange { node, left } = change;
        self.abandoned_routes.extend(left.map(|network| (node, network)));
        // Drop the other network's queue, which would be slower. Followers report what they lack.
        self.networks.forget(Endpoint::Peer(node, self.peers.network_in_use(node).other()));
        self.with_followed_by(now, node, out, |primary, durable, context| match left {
            Some(left) => primary.begin_failback((node, left), durable, context),
            None => primary.on_link_up(node, durable, context),
        });
        self.resend_replies(now, node, out);
    }

    fn on_durable(&mut self, now: Time, store: StoreId, seq: JournalSeq, out: &mut NodeOutbox) {
        let Some(part) = self.stores.get_mut(store) else { return };
        let released = part.gate.release(seq);
        for effect in released.effects {
            out.push(effect);
        }
        let (mut mark, note_work) = (None, self.note_work);
        let (replicas, mut common) = self.split(now, out);
        let mut context = common.at(store);
        for (chunk, ack) in released.acks {
            let effect = context.ack_effect(chunk, ack);
            context.out.push(effect);
        }
        for chunk in released.own {
            // If the chunk has moved to another store of this node meanwhile, that is another replica.
            let here = replicas.get_mut(&chunk).filter(|replica| replica.store() == store);
            // The primary stays on the schedule while it has anything in flight.
            if let Some(Replica { role: ReplicaRole::Primary(primary), durable, .. }) = here {
                note_work(Some(chunk.volume), "replica");
                primary.on_durable(durable, &mut context);
                note_work(None, "");
            }
        }
        for (chunk, adopted) in released.adopted {
            let here = replicas.get_mut(&chunk).filter(|replica| replica.store() == store);
            if let Some(replica) = here {
                replica.adopted_durably = replica.adopted_durably.max(adopted);
                context.dirty.insert(chunk);
                // Another incarnation may have taken its place, and not be durable yet.
                let (replica, epoch) = (replica.durable.replica, adopted.0);
                if replica.incarnation.0 <= epoch.0 {
                    mark = Some(MarkedAdoption { chunk, replica, epoch });
                }
            }
        }
        if mark.is_some() {
            self.guard.marks.own_mut(store).adopted = mark;
        }
        self.begin_next_first_writes(now, out);
        self.report_changes(out);
    }

    fn on_batch_end(&mut self, now: Time, out: &mut NodeOutbox) {
        self.end_late_holds(now, out);
        let mut touched = core::mem::take(&mut self.touched);
        touched.sort_unstable();
        touched.dedup();
        let note_work = self.note_work;
        let (replicas, mut common) = self.split(now, out);
        for chunk in touched.drain(..) {
            let Some(replica) = replicas.get_mut(&chunk) else { continue };
            let store = replica.store();
            if let ReplicaRole::Primary(primary) = &mut replica.role {
                note_work(Some(chunk.volume), "replica");
                primary.end_of_batch(&replica.durable, &mut common.at(store));
                note_work(None, "");
            }
        }
        self.touched = touched;
        self.begin_next_openings(now, out);
        self.begin_next_fills(now, out);
        self.continue_copies(now, out);
        self.continue_view_reads(now, out);
        self.begin_next_first_writes(now, out);
        self.report_changes(out);
    }

    /// Lets the next queued primaries collect their followers' histories.
    fn begin_next_openings(&mut self, now: Time, out: &mut NodeOutbox) {
        let contained = self.poison.volumes.clone();
        let (replicas, mut common) = self.split(now, out);
        while let Some(chunk) = common.openings.next(common.timing.openings_max) {
            let Some(replica) =
                replicas.get_mut(&chunk).filter(|_| !contained.contains(&chunk.volume))
            else {
                continue;
            };
            let store = replica.store();
            let asks = match &mut replica.role {
                ReplicaRole::Primary(primary) => {
                    primary.on_opening_permit(&replica.durable, &mut common.at(store))
                }
                ReplicaRole::Secondary(_) | ReplicaRole::Stale | ReplicaRole::Suspect => false,
            };
            if asks {
                common.tick_schedule.wake(replica);
            }
        }
    }

    /// Resends replies after a reconnect to a primary, as they may have been lost.
    fn resend_replies(&mut self, now: Time, node: NodeId, out: &mut NodeOutbox) {
        let shared: Vec<ChunkId> = self.shared.led_by(node).collect();
        let (replicas, mut common) = self.split(now, out);
        for chunk in shared {
            let Some(replica) = replicas.get_mut(&chunk) else {
                unreachable!("{chunk} is indexed as shared and has no replica")
            };
            let store = replica.store();
            replica.resend_replies(&mut common.at(store));
            common.tick_schedule.wake(replica);
        }
    }

    /// Reports replicas whose state has changed to the control plane.
    fn report_changes(&mut self, out: &mut NodeOutbox) {
        if self.dirty.is_empty() {
            return;
        }
        let dirty = core::mem::take(&mut self.dirty);
        let reports: Vec<ReplicaReport> = dirty
            .iter()
            .filter_map(|chunk| self.replicas.get(chunk).map(Replica::report))
            .collect();
        send_replica_reports(reports, out);
    }

    fn report_all_replicas(&mut self, out: &mut NodeOutbox) {
        let reports: Vec<ReplicaReport> = self.replicas.values().map(Replica::report).collect();
        self.dirty.clear();
        send_replica_reports(reports, out);
        self.last_heartbeat = Time::ZERO;
    }
}
