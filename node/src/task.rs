//! The loop that owns the machine of a node: collect events, let the core decide, apply the effects.
//!
//! It has a thread to itself, and reads and writes the sockets without a runtime. Each turn takes a bounded batch of what
//! is ready (frames, events of the stores and the control plane), passes it to the core with a single reading of the
//! clock, and applies the effects in batches: all records to the journal at once, all reads at once. Output is flushed
//! at the end of the turn, with one vectored write per connection, because each write wakes another process. The loop
//! makes no decisions, and never blocks on a disk (but see `ring_reads.rs`).
//!
//! When a store fails, the state of its disk is unknown: the store and its replicas are removed, and the node registers
//! again without them. When the last store fails, the loop and the process end with its error; its replicas become
//! stale because they are unreachable.

use crate::attach_tokens::AttachTokens;
use crate::beats::{BeatOrders, ToBeats};
use crate::discarded_writes::LastDiscard;
use crate::failed_stores::FailedStores;
use crate::huge_pages::HugePages;
use crate::identity::ZoneIdentity;
use crate::limits_file::LimitsFile;
use crate::log_line::log_line;
use crate::metrics::{NodeSample, SharedFigures};
use crate::net::NetEvent;
use crate::net::table::ConnectionTable;
use crate::resume_file::ResumeFile;
use crate::ring_reads;
use crate::store::{
    NoSpace, NumberedRecord, ReadDone, ReadRequest, RingReader, StoreFailure, StoreUsage,
    TableStatus,
};
use crate::store_events::{MergedEvents, StoreEvents};
use crate::store_queue::{StoreQueue, take_reads};
use ashlar_env::busy_poll::BusyPoll;
use ashlar_env::clock::Clock;
use ashlar_env::poller::{Doorbell, PolledSource, Poller};
use ashlar_env::task::spawn_thread;
use ashlar_node_core::{
    Alarm, BeatEvent, DataCore, Endpoint, NodeEffect, NodeInput, NodeOutbox, SnapshotEffect,
};
use ashlar_proto::frame::{push_load_report, push_mark_report, push_sealed};
use ashlar_proto::v1;
use ashlar_types::level::Feature;
use ashlar_types::message::cluster::{ControlDown, Order, PeerAddress};
use ashlar_types::message::data::DataMessage;
use ashlar_types::message::load::IoLimit;
use ashlar_types::message::sealed::{SealedBytes, SealedRelay};
use ashlar_types::{BlockRange, ChunkId, NodeId, StoreId, Time, VolumeId};
use idle_memory::{IdleMemory, MemoryStep};
use sealing::Sealing;
use start::StartPhase;
use std::collections::BTreeSet;
use std::fmt;
use std::mem::ManuallyDrop;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use to_control::ToControl;
use tokio::sync::{mpsc, oneshot, watch};

/// Most chunks with lost blocks that a survey names.
const LOST_CHUNKS_MAX: usize = 16;

mod idle_memory;
mod layer_sizes;
mod poison;
mod sealing;
mod start;
mod starvation;
mod to_control;

/// Interval between ticks of the core, whose shortest timer is 200 ms.
pub(crate) const TICK: Duration = Duration::from_millis(50);
/// Interval between samples for metrics: shorter than that of heartbeats, which carry the I/O.
const SAMPLE_EVERY: Duration = Duration::from_millis(200);
/// Passes over the core before the loop checks its event sources again. Answers from memory return
/// within the same round, and a long chain of them must not delay frames and heartbeats.
const PASSES_MAX: usize = 8;
/// Events of the control plane that may wait for the loop.
pub(crate) const CONTROL_EVENTS_MAX: usize = 16;

/// What the machine needs from a store. There is one real implementation; tests use others that
/// fail.
pub(crate) trait Storage: Send + fmt::Debug {
    /// Passes on records, all or none: afterwards `records` is empty, unless the store is full.
    ///
    /// # Errors
    /// If there is no space; `records` is unchanged then.
    fn append(&mut self, records: &mut Vec<NumberedRecord>) -> Result<(), NoSpace>;

    /// Like `append`, but may use the reserve. For records that no new writes follow.
    fn append_using_reserve(&mut self, records: &mut Vec<NumberedRecord>) -> Result<(), NoSpace>;

    /// Whether appending also writes the records, because the store is in memory.
    fn writes_at_once(&self) -> bool {
        false
    }

    /// Starts reads. Returns the results that are available at once; the others arrive as store
    /// events.
    fn read(&mut self, requests: Vec<ReadRequest>) -> Vec<ReadDone>;

    /// The first of these ranges that has any data, or else the last. `None` if the store cannot tell.
    fn first_with_data(&self, _chunk: ChunkId, _ranges: &[BlockRange]) -> Option<BlockRange> {
        None
    }

    /// Space for data, minus what is reserved for content in memory.
    fn space(&self) -> StoreUsage;

    /// The parts of a chunk that take space.
    fn parts_of(&self, _chunk: ChunkId) -> crate::store::ChunkParts {
        Default::default()
    }

    /// What the chunks take that have changed since the last call; `anew`, all.
    fn take_sizes(&mut self, _anew: bool, _most: usize) -> crate::store::ChunkSizes {
        Default::default()
    }

    /// Reclaims the space of erased and trimmed data, if there is any.
    fn release_space(&mut self);

    /// Starts a checkpoint, which frees the memory of journalled content.
    fn release_memory(&mut self) {}

    /// Reserves this many slots for writes that already have a position when the file system fills up.
    fn reserve_for_writes(&mut self, _slots: usize) {}

    /// Makes the store fail if its disk hangs. Called at each tick.
    fn check_disk(&mut self) {}

    /// Damage that the store has found without a read.
    fn take_damaged(&mut self) -> Vec<(ChunkId, BlockRange)> {
        Vec::new()
    }

    /// Lets the store convert itself to the checksum table.
    fn allow_table(&mut self) {}

    /// Lets the store return free space to its file system.
    fn allow_shrinking(&mut self) {}

    fn table_status(&self) -> TableStatus {
        TableStatus::default()
    }

    /// Starts to verify the store's own metadata.
    fn verify(&mut self);
}

/// Events of the stream to the control plane.
#[derive(Debug)]
pub enum ControlEvent {
    /// The stream is open; messages for it go to this sender. Dropping the sender ends the stream.
    Open(mpsc::Sender<v1::NodeUp>),
    /// The stream is closed.
    Closed,
    /// An order has arrived.
    Down(Order),
    /// An order has arrived that is to be relayed to this peer.
    ForPeer(NodeId, SealedBytes),
    /// Limits of volumes have arrived.
    VolumeLimits(Vec<(VolumeId, IoLimit)>),
    /// An order about layers.
    Layers(ashlar_types::message::layers::LayerOrder),
    /// The last known nodes of the zone.
    KnownPeers(Vec<PeerAddress>),
}

/// Where the loop gets its events from.
#[derive(Debug)]
pub(crate) struct EventSources {
    pub(crate) poller: Poller,
    /// Rings for all channels below.
    pub(crate) doorbell: Doorbell,
    pub(crate) net: mpsc::Receiver<NetEvent>,
    pub(crate) control: mpsc::Receiver<ControlEvent>,
    pub(crate) beats: mpsc::Receiver<BeatEvent>,
    /// The loop ends when the sender is dropped.
    pub(crate) stop: oneshot::Receiver<()>,
    pub(crate) store: Arc<StoreEvents>,
    /// Rings for the stores, whose events are frequent.
    pub(crate) store_doorbell: Doorbell,
    pub(crate) ring: Option<PolledSource<Arc<RingReader>>>,
}

/// What the machine is connected to, except for its stores.
#[derive(Debug)]
pub(crate) struct Links {
    pub(crate) table: ConnectionTable,
    /// To the heartbeat thread.
    pub(crate) beats: BeatOrders,
    /// Announces the ids of the working stores, for hellos and registrations.
    pub(crate) working_stores: watch::Sender<Vec<StoreId>>,
    /// The other stores.
    pub(crate) failed_stores: Arc<FailedStores>,
    /// Knows the feature level.
    pub(crate) zone: Arc<ZoneIdentity>,
    /// Accepted attachments; forgotten when their volume leaves the node.
    pub(crate) attach_tokens: Arc<AttachTokens>,
    /// To the task that connects to the control plane: orders that a peer has relayed.
    pub(crate) relayed: mpsc::Sender<ControlDown>,
    /// Rings [`EventSources::doorbell`].
    pub(crate) waker: Waker,
}

/// The core, and everything that its effects reach.
#[derive(Debug)]
pub(crate) struct NodeLoop<S> {
    core: DataCore,
    out: NodeOutbox,
    clock: Arc<dyn Clock>,
    table: ConnectionTable,
    /// To the heartbeat thread.
    beats: BeatOrders,
    /// The working stores; never empty.
    stores: Vec<StoreQueue<S>>,
    /// Announces their ids, for hellos and registrations.
    working_stores: watch::Sender<Vec<StoreId>>,
    failed_stores: Arc<FailedStores>,
    /// Chunks with blocks that no replica can read.
    lost_chunks: BTreeSet<ChunkId>,
    pub(crate) last_discard: Arc<LastDiscard>,
    zone: Arc<ZoneIdentity>,
    /// Accepted attachments.
    attach_tokens: Arc<AttachTokens>,
    control: ToControl,
    sealing: Sealing,
    poison: poison::PoisonWatch,
    /// To the task that connects to the control plane: orders that a peer has relayed.
    relayed: mpsc::Sender<ControlDown>,
    inputs: Vec<NodeInput>,
    last_tick: Time,
    /// The poller has reported a tick.
    has_timer_fired: bool,
    /// Set until the node serves all chunks that it is primary of.
    start: Option<StartPhase>,
    huge_pages: HugePages,
    idle_memory: IdleMemory,
    pub(crate) resume_file: Option<ResumeFile>,
    pub(crate) limits_file: Option<LimitsFile>,
    pub(crate) figures: SharedFigures,
    last_sample: Time,
    damaged_ranges: u64,
    /// The turn has a single message, so its output is flushed before a journal is written inline.
    is_alone: bool,
}

impl<S: Storage + 'static> NodeLoop<S> {
    /// A machine around a core. `out` holds the effects of the core's creation.
    pub(crate) fn new(
        core: DataCore,
        out: NodeOutbox,
        clock: Arc<dyn Clock>,
        links: Links,
        stores: Vec<StoreQueue<S>>,
    ) -> Self {
        let now = Time::from_nanos(clock.now_nanos());
        let start = StartPhase::new(now, core.unserved());
        let Links {
            table,
            beats,
            working_stores,
            failed_stores,
            zone,
            attach_tokens,
            relayed,
            waker,
        } = links;
        Self {
            poison: poison::PoisonWatch::new(&zone),
            sealing: Sealing {
                me: core.identity(),
                zone: Arc::clone(&zone),
                keys: Arc::clone(&attach_tokens),
            },
            core,
            out,
            clock,
            table,
            beats,
            stores,
            working_stores,
            failed_stores,
            zone,
            attach_tokens,
            last_discard: Arc::default(),
            lost_chunks: BTreeSet::new(),
            control: ToControl::new(waker),
            relayed,
            inputs: Vec::new(),
            // Long ago, so that the first round reports the available space to the core.
            last_tick: Time::ZERO,
            has_timer_fired: false,
            start,
            huge_pages: HugePages::new(now),
            idle_memory: IdleMemory::default(),
            resume_file: None,
            limits_file: None,
            figures: SharedFigures::default(),
            last_sample: Time::ZERO,
            damaged_ranges: 0,
            is_alone: false,
        }
    }

    /// Runs until it is stopped, and returns the stores so that the caller can close them.
    ///
    /// # Errors
    /// If the last store has failed; the process must stop.
    pub(crate) fn run(mut self, mut sources: EventSources) -> Result<Vec<S>, StoreFailure> {
        let mut busy_poll = BusyPoll::from_environment();
        self.core.note_work_with(ashlar_env::crash::note_volume);
        // Channels ring only after they have been polled.
        sources.doorbell.waker().wake();
        loop {
            let has_work = !self.inputs.is_empty()
                || self.table.has_unread()
                || sources.ring.as_ref().is_some_and(|ring| ring.get().ends_soon());
            let is_polling = busy_poll.is_polling();
            let is_pacing = self.core.is_pacing();
            let poll = if is_pacing { Poller::poll_briefly } else { Poller::poll };
            self.has_timer_fired |= poll(&mut sources.poller, !has_work && !is_polling);
            let left_over = self.inputs.len();
            if sources.doorbell.take() && self.poll_channels(&mut sources).is_break() {
                return Ok(self.stores.into_iter().map(|queue| queue.store).collect());
            }
            if let Some(ring) = &sources.ring
                && sources.poller.ready().any(|ready| ready.token == ring_reads::TOKEN)
            {
                ring.get().complete();
            }
            self.take_store_events(&sources)?;
            let before = self.inputs.len();
            self.table.receive(sources.poller.ready(), &mut self.inputs);
            let frames = self.inputs.len() - before;
            // Heartbeat events are taken after frames and handled before them: they tell which peers answer and which
            // leases are valid now.
            if !sources.beats.is_empty() {
                let news = std::iter::from_fn(|| sources.beats.try_recv().ok());
                self.inputs.splice(left_over..left_over, news.map(NodeInput::Beats));
            }
            if is_polling && self.inputs.is_empty() {
                busy_poll.yield_core();
            }
            if is_pacing && self.inputs.is_empty() {
                self.inputs.push(NodeInput::BatchEnd);
            }
            self.is_alone = frames == 1;
            self.round();
            // Acknowledge the inline writes of in-memory stores in the same flush.
            if self.take_store_events(&sources)? {
                self.round();
            }
            self.table.flush(&mut self.inputs);
            if frames > 0 {
                busy_poll.note_request();
            }
        }
    }

    /// Takes the rare events. Breaks if the loop is to end.
    fn poll_channels(&mut self, sources: &mut EventSources) -> ControlFlow<()> {
        let waker = sources.doorbell.waker();
        let mut context = Context::from_waker(&waker);
        if Pin::new(&mut sources.stop).poll(&mut context).is_ready() {
            return ControlFlow::Break(());
        }
        self.control.flush();
        // One at a time, as an order may concern thousands of chunks.
        if let Poll::Ready(Some(event)) = sources.control.poll_recv(&mut context) {
            self.on_control(event);
            waker.wake_by_ref();
        }
        for event in crate::net::take_events(&mut sources.net, &waker) {
            self.table.on_event(event, &mut self.inputs);
        }
        ControlFlow::Continue(())
    }

    /// Handles the events of all stores. Returns whether there may have been any.
    fn take_store_events(&mut self, sources: &EventSources) -> Result<bool, StoreFailure> {
        let has_events = sources.store_doorbell.take();
        // Backwards, because a failed store is removed.
        for at in (0..self.stores.len()).rev().filter(|_| has_events) {
            let Some(number) = self.stores.get(at).map(|queue| queue.number) else { continue };
            self.on_store_events(number, sources.store.take(number))?;
        }
        Ok(has_events)
    }

    /// Does the periodic work, and adds the core's tick to the inputs.
    fn tick(&mut self, now: Time) {
        ashlar_proto::drill::stand_still();
        self.last_tick = now;
        self.table.on_tick(now);
        self.table.close_untrusted(&mut self.inputs);
        self.table.close_cut(&mut self.inputs);
        self.follow_poison(now);
        self.table.compressor.on_tick(now, &self.sealing.zone);
        if now.since(self.last_sample) >= SAMPLE_EVERY {
            self.sample(now);
        }
        if let Some(file) = &mut self.resume_file {
            file.on_tick(now, &mut self.core);
        }
        if let Some(file) = &mut self.limits_file {
            file.on_tick(&self.core);
        }
        let unserved = self.core.unserved();
        self.start.take_if(|start| start.note(now, unserved));
        self.huge_pages.on_tick(now, unserved);
        match self.idle_memory.on_tick() {
            Some(MemoryStep::Checkpoint) => {
                self.stores.iter_mut().for_each(|queue| queue.store.release_memory());
            }
            Some(MemoryStep::Release) => ashlar_env::memory::release_free_pages(),
            None => {}
        }
        let write_limit = self.zone.config.borrow().write_limit();
        let slots_to_keep = self.core.slots_to_keep();
        for queue in &mut self.stores {
            queue.store.reserve_for_writes(slots_to_keep);
            if self.zone.level().allows(Feature::ChecksumTable) {
                queue.store.allow_table();
            }
            if self.zone.level().allows(Feature::StoreRelief) {
                queue.store.allow_shrinking();
            }
            queue.has_write_limit = write_limit.is_some();
            queue.report_space(&mut self.inputs);
            queue.verify_after_scrub(&self.core);
            for (chunk, range) in queue.store.take_damaged() {
                self.inputs.push(NodeInput::Damaged { store: queue.id, chunk, range });
            }
        }
        self.control.prepare_sizes(&mut self.stores, &self.core);
        self.inputs.push(NodeInput::WriteLimit(write_limit));
        self.inputs.extend([NodeInput::Level(self.zone.level()), NodeInput::Tick]);
        self.beats.flush();
        self.stores.iter_mut().for_each(|queue| queue.on_tick(&mut self.inputs));
    }

    fn follow_poison(&mut self, now: Time) {
        let Some(volumes) = self.poison.news(&self.zone, self.clock.wall_millis()) else { return };
        if self.core.must_reconnect(&volumes) {
            self.table.close_accepted_peers();
            self.inputs.retain(|input| {
                !matches!(
                    input,
                    NodeInput::Frame { from: Endpoint::Peer(..), .. } | NodeInput::Extended { .. }
                )
            });
        }
        // Ahead of this turn's inputs, which may hold the poison.
        self.core.handle(now, NodeInput::Contain(volumes), &mut self.out);
    }

    fn on_alarm(&mut self, alarm: &Alarm) {
        log_alarm(alarm);
        match alarm {
            Alarm::Unreadable { .. } => self.damaged_ranges += 1,
            Alarm::Lost { chunk, .. } => self.lost_chunks.extend([*chunk]),
            Alarm::TailDiscarded { chunk, .. } | Alarm::CommittedDiscarded { chunk, .. } => {
                let is_committed = matches!(alarm, Alarm::CommittedDiscarded { .. });
                // The node then registers again.
                let is_due = self.last_discard.note(chunk.volume, is_committed);
                self.working_stores.send_if_modified(|_| is_due);
            }
            _ => {}
        }
    }

    /// Updates the metrics, unless a scrape is copying them.
    fn sample(&mut self, now: Time) {
        let Ok(mut figures) = self.figures.try_lock() else { return };
        self.last_sample = now;
        let io = self.core.take_io();
        io.values().for_each(|more| self.control.io += *more);
        self.lost_chunks.retain(|chunk| self.core.has_lost_blocks(*chunk));
        let sample = NodeSample {
            lost_chunks: self.lost_chunks.iter().take(LOST_CHUNKS_MAX).copied().collect(),
            now,
            core: self.core.stats(now),
            disks: self.stores.iter().map(|queue| (queue.id, queue.io)).collect(),
            networks: self.table.sample(now),
            tables: self
                .stores
                .iter()
                .map(|queue| (queue.id, queue.store.table_status()))
                .collect(),
            failed_stores: self.failed_stores.list().len(),
            has_control_plane: self.control.is_open(),
            connections: self.table.connections(),
        };
        if core::mem::take(&mut figures.wants_paths) {
            figures.paths = self.table.paths().collect();
        }
        self.control.survey = figures.survey.take().or(self.control.survey.take());
        figures.damaged_ranges = self.damaged_ranges;
        figures.add(sample, io);
    }

    /// Passes everything collected through the core, and applies the effects.
    fn round(&mut self) {
        let now = Time::from_nanos(self.clock.now_nanos());
        // The timer waits for its turn among hundreds of busy sockets, so the clock counts too. Just after a late tick
        // it is ignored: rates measured over such a short time would be noise.
        let least =
            if core::mem::take(&mut self.has_timer_fired) { TICK / 4 } else { TICK * 3 / 2 };
        if now.since(self.last_tick) >= least {
            self.tick(now);
        }
        for _pass in 0..PASSES_MAX {
            if self.inputs.is_empty() && self.out.is_empty() {
                return;
            }
            let mut inputs = core::mem::take(&mut self.inputs);
            for input in inputs.drain(..) {
                if !sealing::is_relayed(&input) {
                    self.core.handle(now, input, &mut self.out);
                } else if let Some(opened) = self.sealing.open(input, &mut self.control) {
                    self.core.handle(now, opened, &mut self.out);
                }
            }
            self.core.handle(now, NodeInput::BatchEnd, &mut self.out);
            // Reuse the allocation; applying the effects adds new inputs.
            self.inputs = inputs;
            self.apply_effects();
            self.core.on_compressed(self.table.compressor.take_saved());
        }
    }

    fn apply_effects(&mut self) {
        for order in self.out.drain_orders() {
            self.beats.send(ToBeats::Order(order));
        }
        let mut alarms = Vec::new();
        for effect in self.out.drain() {
            match effect {
                NodeEffect::Send {
                    to: Endpoint::Peer(node, network),
                    message: DataMessage::Relay { store, message },
                } if self.sealing.is_required() => {
                    self.table.send_report(node, network, |queue| {
                        self.sealing.push_up(store, message, queue)
                    });
                }
                NodeEffect::Send { to: Endpoint::Peer(node, network), message } => {
                    let message = self.core.complete(node, message);
                    self.table.send_to_peer((node, network), &message, &mut self.inputs);
                }
                NodeEffect::Send { to, message } => self.table.send(to, &message, &mut self.inputs),
                NodeEffect::Load { node, network, report } => {
                    self.table.send_report(node, network, |queue| push_load_report(&report, queue));
                }
                NodeEffect::Marks { node, network, report } => {
                    self.table.send_report(node, network, |queue| push_mark_report(&report, queue));
                }
                NodeEffect::Persist { store, seq, record } => {
                    let bytes = record.content().map(|content| content.data.len());
                    bytes.inspect(|bytes| self.idle_memory.note_content(*bytes));
                    if let Some(queue) = Self::queue(&mut self.stores, store) {
                        queue.io.count(true, bytes.unwrap_or(0) as u64);
                        queue.records.push((seq, record));
                    }
                }
                NodeEffect::Read { store, ticket, chunk, range, below, status_only } => {
                    if let Some(queue) = Self::queue(&mut self.stores, store) {
                        let ticket = ticket.0;
                        queue.add_read(ReadRequest { ticket, chunk, range, status_only }, below);
                    }
                }
                NodeEffect::Snapshot(SnapshotEffect::Send { to, message }) => {
                    self.table.send_cut(to, &self.sealing.cut_for(to, *message), &mut self.inputs);
                }
                NodeEffect::Snapshot(SnapshotEffect::Read(store, read)) => {
                    if let Some(queue) = Self::queue(&mut self.stores, store) {
                        queue.read_ordered(read, &mut self.inputs);
                    }
                }
                NodeEffect::Snapshot(SnapshotEffect::Scratch(store, job)) => {
                    let queue = Self::queue(&mut self.stores, store);
                    if let Some(StoreQueue { scratch: Some(scratch), .. }) = queue {
                        scratch.submit(job);
                    }
                }
                NodeEffect::Control(up) => self.control.enqueue(up),
                NodeEffect::RelayedOrder(message) => {
                    if let ControlDown::Peers(peers) = &message {
                        self.table.update_peers(peers, &mut self.inputs);
                        self.beats.send(ToBeats::Peers(peers.clone()));
                    }
                    // Safe to drop: the order is repeated while there is no stream.
                    let _full = self.relayed.try_send(message);
                }
                NodeEffect::Layers(reports) => self.control.enqueue_layers(reports, &self.core),
                NodeEffect::VolumeLeft(volume) => self.attach_tokens.forget(volume),
                NodeEffect::Alarm(alarm) => alarms.push(alarm),
            }
        }
        alarms.iter().for_each(|alarm| self.on_alarm(alarm));
        self.control.flush();
        self.submit_to_stores();
    }

    fn submit_to_stores(&mut self) {
        let by_threads = self.stores.iter_mut().filter(|queue| !queue.store.writes_at_once());
        by_threads.for_each(|queue| queue.append(&mut self.inputs));
        // In-memory journals are written inline here. Mirror a single write first, so that all replicas write it in
        // parallel. Under load, sending fewer messages matters more.
        if self.is_alone {
            self.table.flush(&mut self.inputs);
        }
        self.stores.iter_mut().for_each(|queue| queue.append(&mut self.inputs));
        self.stores.iter_mut().for_each(|queue| queue.read(&mut self.inputs));
    }

    /// Handles the events of a store. A failed store is removed, and the node continues with the
    /// others; if it was the last one, the process must stop.
    fn on_store_events(&mut self, number: usize, events: MergedEvents) -> Result<(), StoreFailure> {
        let Some(at) = self.stores.iter().position(|queue| queue.number == number) else {
            return Ok(());
        };
        if let Some(failure) = events.failed {
            let id = self.stores.get(at).map(|queue| queue.id);
            self.failed_stores.add(number, id, v1::StoreFault::Broken, &failure);
            if self.stores.len() == 1 {
                if matches!(failure, StoreFailure::Hung { .. }) {
                    // Closing it would hang too, before the node has told the control plane.
                    std::mem::forget(self.stores.pop());
                }
                return Err(failure);
            }
            let StoreQueue { id, store, .. } = self.stores.remove(at);
            self.inputs.push(NodeInput::StoreFailed { store: id });
            let ids = self.stores.iter().map(|queue| queue.id).collect();
            self.working_stores.send_replace(ids);
            self.table.close_accepted_peers();
            // Its threads may hang on the disk, so do not wait for them, even if no other thread can.
            let store = ManuallyDrop::new(store);
            if spawn_thread("store-close", move || drop(ManuallyDrop::into_inner(store))).is_err() {
                tracing::warn!(store = %id, "cannot start a thread to close the failed store");
            }
            return Ok(());
        }
        let Some(queue) = self.stores.get_mut(at) else { return Ok(()) };
        if let Some(seq) = events.durable.map(|seq| queue.full.durable(seq)) {
            self.inputs.push(NodeInput::Durable { store: queue.id, seq });
        }
        queue.ordered.note_done(&events.reads);
        take_reads(events.reads, &mut self.inputs);
        self.inputs.extend(events.scratch.into_iter().map(NodeInput::Snapshot));
        if events.space {
            queue.retry_full(&mut self.inputs);
        }
        Ok(())
    }

    /// The queue of a store; `None` if the store has failed since.
    fn queue(stores: &mut [StoreQueue<S>], id: StoreId) -> Option<&mut StoreQueue<S>> {
        stores.iter_mut().find(|queue| queue.id == id)
    }

    pub(crate) fn on_control(&mut self, event: ControlEvent) {
        match event {
            ControlEvent::Open(sender) => {
                self.control.open(sender);
                self.inputs.push(NodeInput::ControlUp);
            }
            ControlEvent::Closed => {
                self.control.close();
                self.inputs.push(NodeInput::ControlLost);
            }
            ControlEvent::Down(order) => {
                if let ControlDown::Peers(peers) = &order.message {
                    self.update_peers(peers);
                }
                self.inputs.push(NodeInput::Control(order));
            }
            ControlEvent::ForPeer(node, bytes) => {
                let (network, order) = (self.core.network_to(node), SealedRelay::Order { bytes });
                self.table.send_report(node, network, |queue| push_sealed(&order, queue));
            }
            ControlEvent::Layers(order) => self.inputs.push(NodeInput::Layers(order)),
            ControlEvent::VolumeLimits(limits) => self.inputs.push(NodeInput::VolumeLimits(limits)),
            ControlEvent::KnownPeers(peers) => {
                self.inputs.push(NodeInput::KnownPeers(peers.iter().map(|p| p.node).collect()));
                self.core.share_networks(&peers);
                self.update_peers(&peers);
            }
        }
    }

    fn update_peers(&mut self, peers: &[PeerAddress]) {
        self.table.update_peers(peers, &mut self.inputs);
        self.beats.send(ToBeats::Peers(peers.to_vec()));
    }
}

fn log_alarm(alarm: &Alarm) {
    let line = alarm.line();
    match alarm {
        Alarm::LacksCommitted { chunk, last, committed } => {
            log_line!(line, %chunk, %last, %committed);
        }
        Alarm::RolledBack { chunk, newer } => log_line!(line, %chunk, %newer),
        Alarm::StoreRestored { store, peer } => log_line!(line, %store, %peer),
        Alarm::TailDiscarded { chunk, node, writes } => log_line!(line, %chunk, %node, writes),
        Alarm::CommittedDiscarded { chunk, node } => log_line!(line, %chunk, %node),
        Alarm::ConfigRefused { chunk } => log_line!(line, %chunk),
        Alarm::ClockRunsAhead { node } => log_line!(line, node = node.0),
        Alarm::StoreLost { store, replicas } => log_line!(line, %store, replicas),
        Alarm::Unreadable { chunk, range }
        | Alarm::Repaired { chunk, range }
        | Alarm::Lost { chunk, range } => log_line!(line, %chunk, %range),
    }
}

#[cfg(test)]
mod tests;
