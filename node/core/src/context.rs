//! The context in which a replica handles one input: the time, the peers, and methods that emit effects.

use crate::allocations::Allocations;
use crate::copy_pace::{CopyPace, PacedCopy};
use crate::durable::ReplicaDurable;
use crate::gate::{Acknowledge, DurabilityGate};
use crate::lease::Leases;
use crate::machine::Inspection;
use crate::networks::NetworkLimiter;
use crate::openings::Openings;
use crate::outbox::{Endpoint, NodeEffect, NodeOutbox, ReadTicket};
use crate::peers::Peers;
use crate::record::{JournalSeq, Record};
use crate::restores::ResumePoint;
use crate::search_limiter::SearchLimiter;
use crate::shared_chunks::SharedChunks;
use crate::shortage::Shortage;
use crate::snapshots::Snapshots;
use crate::stores::Stores;
use crate::tick_schedule::TickSchedule;
use crate::timing::NodeTiming;
use crate::urgency::{FillPermit, Fills};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use ashlar_types::level::{Feature, FeatureLevel};
use ashlar_types::message::data::{DataMessage, Network};
use ashlar_types::message::history_table::ProcessNonce;
use ashlar_types::pace::Pace;
use ashlar_types::{
    BlockRange, ChunkConfig, ChunkId, Lsn, NodeId, ReplicaId, StartNumber, StoreId, Term, Time,
    ZoneId,
};
use core::time::Duration;

/// This node's identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeIdentity {
    /// Its zone.
    pub zone: ZoneId,
    /// The node.
    pub node: NodeId,
    /// Start number of this process, durable in each store before the core is created.
    pub start: StartNumber,
    /// Tells this process from a forgotten one with the same start number.
    pub nonce: ProcessNonce,
}

/// The purpose of a primary's store read. Its numbers are valid only within the primary's term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PrimaryRead {
    /// A client's read, by its number.
    Client(u64),
    /// A client's read in which the store may pass over layers without data, by its number.
    Topmost(u64),
    /// A client's query for which blocks have data; numbered together with its reads.
    BlockStatus(u64),
    /// A query of which parts have content, for waiting writes that may need space.
    Parts,
    /// The next overwrite of an opening.
    Overwrite,
    /// A piece of a fill: learner, its process and number of the copy.
    Fill(ReplicaId, StartNumber, u64),
    /// A query of which blocks in a long piece of a fill have data.
    FillBlockStatus(ReplicaId, StartNumber, u64),
    /// A range that is being repaired, by the number of the repair.
    Repair(u64),
}

/// The purpose of a store read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadPurpose {
    /// For this replica as the primary of this term. The read may outlast the term: it returns the content at the time
    /// of the request, and is useless to a later term.
    Primary(Term, PrimaryRead),
    /// Another primary takes this range over.
    Fetch(NodeId, Term),
    /// A primary cannot read this block, and requests its content at a position.
    Recall(NodeId, Lsn),
    /// The scrub, with the end of the prefix when it issued the read.
    Scrub(Lsn),
    /// A primary wants to know whether the content has this digest.
    Compare(NodeId, u64),
    /// A client compares this replica with the others.
    Inspect(Inspection),
}

/// A pending read: store, chunk, range and purpose.
type PendingRead = (StoreId, ChunkId, BlockRange, ReadPurpose);

/// Pending store reads.
#[derive(Debug, Default)]
pub(crate) struct Tickets {
    last: ReadTicket,
    open: BTreeMap<ReadTicket, PendingRead>,
    /// How many of all reads were issued by the scrub.
    scrubbed: u64,
}

impl Tickets {
    /// Number of reads not issued by the scrub.
    pub(crate) const fn foreground(&self) -> u64 {
        self.last.0 - self.scrubbed
    }

    /// A new ticket. Views keep track of theirs themselves.
    pub(crate) const fn issue(&mut self) -> ReadTicket {
        self.last.0 += 1;
        self.last
    }

    /// Removes and returns the pending read for a ticket.
    pub(crate) fn take_pending_read(&mut self, ticket: ReadTicket) -> Option<PendingRead> {
        self.open.remove(&ticket)
    }

    /// Drops the pending reads of a failed store. Returns the inspection among them, if any.
    pub(crate) fn forget(&mut self, store: StoreId) -> Option<Inspection> {
        let inspection = self.open.values().find_map(|(of, .., purpose)| match purpose {
            ReadPurpose::Inspect(inspection) if *of == store => Some(*inspection),
            _other => None,
        });
        self.open.retain(|_, (of, ..)| *of != store);
        inspection
    }
}

/// State shared by all replicas of this node, borrowed for one input.
#[derive(Debug)]
pub(crate) struct NodeContext<'a> {
    pub(crate) now: Time,
    pub(crate) me: NodeIdentity,
    pub(crate) level: FeatureLevel,
    pub(crate) timing: &'a NodeTiming,
    pub(crate) peers: &'a Peers,
    pub(crate) leases: &'a mut Leases,
    pub(crate) shared: &'a mut SharedChunks,
    pub(crate) stores: &'a mut Stores,
    pub(crate) tickets: &'a mut Tickets,
    pub(crate) dirty: &'a mut BTreeSet<ChunkId>,
    pub(crate) fills: &'a mut Fills,
    pub(crate) copy_pace: &'a mut CopyPace,
    pub(crate) openings: &'a mut Openings,
    pub(crate) allocations: &'a mut Allocations,
    pub(crate) in_flight_bytes: &'a mut usize,
    pub(crate) networks: &'a mut NetworkLimiter,
    pub(crate) searches: &'a mut SearchLimiter,
    pub(crate) quiet_changes: &'a mut Pace,
    pub(crate) tick_schedule: &'a mut TickSchedule,
    pub(crate) snapshots: &'a mut Snapshots,
    /// Changes whenever the control-plane leader or the route to it changes.
    pub(crate) control_changes: u64,
    pub(crate) out: &'a mut NodeOutbox,
}

impl NodeContext<'_> {
    /// The context for a replica on that store. It exposes only that store's journal, so that none of the replica's
    /// messages can depend on another journal.
    ///
    /// # Panics
    /// If the store has failed: its replicas were dropped with it.
    pub(crate) fn at(&mut self, store: StoreId) -> Context<'_> {
        let Some(part) = self.stores.get_mut(store) else {
            unreachable!("a replica is on store {store}, which this node does not have")
        };
        Context {
            now: self.now,
            me: self.me,
            level: self.level,
            store,
            timing: self.timing,
            peers: self.peers,
            leases: self.leases,
            shared: self.shared,
            short_of_space: part.is_short_of_space(),
            takes_first_writes: part.shortage().is_none(),
            gate: &mut part.gate,
            is_rolled_back: &mut part.is_rolled_back,
            announced_early: &mut part.announced_early,
            tickets: self.tickets,
            dirty: self.dirty,
            fills: self.fills,
            copy_pace: self.copy_pace,
            openings: self.openings,
            allocations: self.allocations,
            in_flight_bytes: self.in_flight_bytes,
            networks: self.networks,
            searches: self.searches,
            quiet_changes: self.quiet_changes,
            snapshots: self.snapshots,
            control_changes: self.control_changes,
            out: self.out,
        }
    }
}

/// A replica's context for one input.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(crate) now: Time,
    pub(crate) me: NodeIdentity,
    pub(crate) level: FeatureLevel,
    /// The replica's store.
    pub(crate) store: StoreId,
    pub(crate) timing: &'a NodeTiming,
    pub(crate) peers: &'a Peers,
    pub(crate) leases: &'a mut Leases,
    /// Chunks that this node has in common with each peer.
    pub(crate) shared: &'a mut SharedChunks,
    /// Of that store.
    pub(crate) gate: &'a mut DurabilityGate,
    pub(crate) is_rolled_back: &'a mut bool,
    pub(crate) announced_early: &'a mut Time,
    pub(crate) tickets: &'a mut Tickets,
    /// Replicas whose report to the control plane has changed.
    pub(crate) dirty: &'a mut BTreeSet<ChunkId>,
    /// Fills in progress on this node, as primary.
    pub(crate) fills: &'a mut Fills,
    /// Throttle for copies and their acknowledgements.
    pub(crate) copy_pace: &'a mut CopyPace,
    /// Concurrency limit and queue for opening terms.
    pub(crate) openings: &'a mut Openings,
    /// First writes that this node, as primary, has in flight to each store.
    pub(crate) allocations: &'a mut Allocations,
    /// Bytes of content that this node, as primary, has in flight or keeps for learners.
    pub(crate) in_flight_bytes: &'a mut usize,
    /// Rate limits and queues of the networks, if their capacity is known.
    pub(crate) networks: &'a mut NetworkLimiter,
    /// This store is low on free space.
    pub(crate) short_of_space: bool,
    /// It is neither that, nor at its write limit.
    pub(crate) takes_first_writes: bool,
    /// Rate limit for searches.
    pub(crate) searches: &'a mut SearchLimiter,
    /// Rate limit for proposals that block no client.
    pub(crate) quiet_changes: &'a mut Pace,
    /// Holds, views and change marks.
    pub(crate) snapshots: &'a mut Snapshots,
    /// Changes whenever the control-plane leader or the route to it changes.
    pub(crate) control_changes: u64,
    pub(crate) out: &'a mut NodeOutbox,
}

impl Context<'_> {
    /// Journals a record. It takes effect in memory at once, and is durable before any later message is sent.
    pub(crate) fn persist(&mut self, durable: &mut ReplicaDurable, record: Record) -> JournalSeq {
        durable.apply(&record);
        assert!(durable.replica.store == self.store, "a record for the journal of another store");
        if let Some(data) = record.content() {
            self.snapshots.before_write(record.chunk(), data.range, self.tickets, self.out);
        }
        let (store, seq) = (self.store, self.gate.number(record.may_wait()));
        self.out.push(NodeEffect::Persist { store, seq, record });
        seq
    }

    /// Journals the adoption of a configuration and notes it for the control plane.
    pub(crate) fn persist_adoption(&mut self, durable: &mut ReplicaDurable, config: ChunkConfig) {
        let (chunk, replica) = (config.chunk, durable.replica);
        let (epoch, generation) = (config.epoch, config.generation);
        self.shared.leave(self.me.node, &durable.config);
        self.shared.enter(self.me.node, &config);
        self.snapshots.before_adoption(durable, &config);
        self.persist(durable, Record::Adopt { replica, config });
        self.gate.note_adopted(chunk, epoch, generation);
    }

    /// Keeps a resume point that has a referee. It is not journalled while an earlier release may open the store.
    pub(crate) fn note_resume_point(&mut self, durable: &mut ReplicaDurable, point: ResumePoint) {
        if !durable.resumed.needs(point, &durable.config) {
            return;
        }
        let record = Record::Resume { chunk: durable.config.chunk, point };
        if self.level.allows(Feature::ResumePoints) {
            self.persist(durable, record);
        } else {
            durable.apply(&record);
        }
    }

    /// Time elapsed since `since`, or since this node last resumed if that is later: during a pause, replies may have
    /// been waiting unread.
    pub(crate) fn waited_since(&self, since: Time) -> Duration {
        self.now.since(since.max(self.peers.listening_since()))
    }

    /// Bytes that this node has in flight to others as a primary: writes, and copies for learners.
    pub(crate) fn replication_bytes_in_flight(&self) -> usize {
        *self.in_flight_bytes + self.fills.bytes_max(self.timing)
    }

    /// Whether the store of another node's replica is low on free space.
    pub(crate) fn is_short_of_space(&self, replica: ReplicaId) -> bool {
        self.has_shortage(replica, Shortage::Full)
    }

    /// Whether the store of another node's replica has this shortage.
    pub(crate) fn has_shortage(&self, replica: ReplicaId, shortage: Shortage) -> bool {
        self.peers.has_shortage(replica, shortage)
    }

    /// A sum of monotonic counters. It changes whenever this node learns anything that may change the control plane's
    /// decisions about a chunk.
    pub(crate) fn change_counter(&self, config: &ChunkConfig) -> u64 {
        let nodes = config.replicas().map(|replica| self.peers.changes(replica.node));
        self.control_changes.wrapping_add(nodes.sum())
    }

    /// Sends to a peer once everything journalled so far is durable.
    pub(crate) fn send(&mut self, to: NodeId, message: DataMessage) {
        self.effect(NodeEffect::Send { to: self.peer(to), message });
    }

    /// Replies to a request that the peer retries until answered, once everything journalled so far is durable.
    pub(crate) fn answer(&mut self, to: NodeId, chunk: ChunkId, message: DataMessage) {
        let answer = NodeEffect::Send { to: self.peer(to), message };
        let asks = ReplicaId { node: to, ..ReplicaId::default() };
        if let Some(answer) = self.gate.hold_answer((chunk, asks), answer) {
            self.out.push(answer);
        }
    }

    /// A peer's endpoint on the network that the pair uses.
    fn peer(&self, node: NodeId) -> Endpoint {
        Endpoint::Peer(node, self.peers.network_in_use(node))
    }

    /// Emits an effect once everything journalled so far is durable.
    pub(crate) fn effect(&mut self, effect: NodeEffect) {
        if let Some(effect) = self.gate.hold(effect) {
            self.out.push(effect);
        }
    }

    /// Whether a copy of this size may be sent to a learner's node now. If so, the caller must send it.
    pub(crate) fn try_admit_copy(
        &mut self,
        to: NodeId,
        (chunk, place): (ChunkId, FillPermit),
        copy: PacedCopy,
    ) -> bool {
        let (now, to, bytes) = (self.now, self.peer(to), copy.bytes);
        let is_due = bytes == 0 || self.copy_pace.may_send(now, chunk, copy, self.timing);
        let is_let = is_due && self.networks.try_admit_copy(now, to, (bytes, place.is_awaited()));
        if is_let && bytes > 0 {
            self.copy_pace.note_sent(now, copy, self.timing);
            self.snapshots.reads.note_rebuild(now);
        }
        is_let
    }

    /// Sends without waiting for the journal. Allowed only for messages that promise nothing about this node's disk:
    /// mirrors (the primary waits for its own journal separately), queries, refusals.
    pub(crate) fn send_ungated(&mut self, to: NodeId, message: DataMessage) {
        self.send_ungated_over(None, to, message);
    }

    /// Sends without waiting for the journal, over the given network if there is one.
    pub(crate) fn send_ungated_over(
        &mut self,
        network: Option<Network>,
        to: NodeId,
        message: DataMessage,
    ) {
        let to = network.map_or_else(|| self.peer(to), |network| Endpoint::Peer(to, network));
        self.out.push(NodeEffect::Send { to, message });
    }

    /// Acknowledges a prefix to the primary once it is durable.
    pub(crate) fn acknowledge(&mut self, chunk: ChunkId, ack: Acknowledge) {
        if let Some(ack) = self.gate.hold_ack(chunk, ack) {
            self.out.push(self.ack_effect(chunk, ack));
        }
    }

    /// The message of an acknowledgement.
    pub(crate) fn ack_effect(&self, chunk: ChunkId, ack: Acknowledge) -> NodeEffect {
        let Acknowledge { epoch, lsn, fill, .. } = ack;
        let message = DataMessage::MirrorAck { chunk, epoch, lsn, start: self.me.start, fill };
        NodeEffect::Send { to: self.peer(ack.to), message }
    }

    /// Asks the store for blocks, as the primary of a term.
    pub(crate) fn read_as_primary(
        &mut self,
        term: Term,
        chunk: ChunkId,
        range: BlockRange,
        wanted: PrimaryRead,
    ) {
        self.read(chunk, range, ReadPurpose::Primary(term, wanted));
    }

    /// Asks the store for blocks.
    pub(crate) fn read(&mut self, chunk: ChunkId, range: BlockRange, purpose: ReadPurpose) {
        self.read_topmost(chunk, (range, Vec::new()), purpose);
    }

    /// Asks the store for blocks, or for those below them: see [`NodeEffect::Read`].
    pub(crate) fn read_topmost(
        &mut self,
        chunk: ChunkId,
        (range, below): (BlockRange, Vec<BlockRange>),
        purpose: ReadPurpose,
    ) {
        let ticket = self.tickets.issue();
        if matches!(purpose, ReadPurpose::Scrub(_) | ReadPurpose::Compare(..)) {
            self.tickets.scrubbed += 1;
        }
        let store = self.store;
        self.tickets.open.insert(ticket, (store, chunk, range, purpose));
        let status_only = matches!(
            purpose,
            ReadPurpose::Primary(
                _,
                PrimaryRead::BlockStatus(_) | PrimaryRead::FillBlockStatus(..) | PrimaryRead::Parts
            )
        );
        self.out.push(NodeEffect::Read { store, ticket, chunk, range, below, status_only });
    }

    /// Answers a client.
    pub(crate) fn reply(&mut self, to: crate::outbox::ConnectionId, message: DataMessage) {
        self.out.push(NodeEffect::Send { to: Endpoint::Client(to), message });
    }
}
