//! The task that owns the machine of a node: collect events, let the core decide, apply the effects.
//!
//! Each turn takes everything that is ready (frames of all connections, events of the stores and the control plane),
//! passes it to the core with a single reading of the clock, and applies the effects in batches: all records to the
//! journal at once, all reads at once. Output is flushed at the end of the turn, with one vectored write per
//! connection, because each write wakes another process. The task makes no decisions, and never blocks on a disk (but
//! see `ring_reads.rs`).
//!
//! When a store fails, the state of its disk is unknown: the store and its replicas are removed, and the node registers
//! again without them. When the last store fails, the task and the process end with its error; its replicas become
//! stale because they are unreachable.

use crate::admission::Admission;
use crate::beats::{BeatOrders, ToBeats};
use crate::bounded_sender::BoundedReceiver;
use crate::huge_pages::HugePages;
use crate::log_line::log_line;
use crate::net::NetEvent;
use crate::net::table::ConnectionTable;
use crate::store::{NoSpace, NumberedRecord, ReadDone, ReadRequest, StoreFailure, StoreUsage};
use crate::store_events::{MergedEvents, StoreEvents};
use crate::store_queue::{StoreQueue, take_reads};
use ashlar_env::busy_poll::BusyPoll;
use ashlar_env::clock::Clock;
use ashlar_env::task::spawn_thread;
use ashlar_node_core::{Alarm, BeatEvent, DataCore, NodeEffect, NodeInput, NodeOutbox};
use ashlar_proto::v1;
use ashlar_types::message::cluster::{ControlDown, Order, PeerAddress};
use ashlar_types::{StoreId, Time};
use start::StartPhase;
use std::fmt;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use to_control::ToControl;
use tokio::sync::{mpsc, watch};
use tokio::time::MissedTickBehavior;

mod start;
mod to_control;

/// Interval between ticks of the core, whose shortest timer is the heartbeat of 150 ms.
const TICK: Duration = Duration::from_millis(50);
/// Passes over the core before the task checks its event sources again. Answers from memory return
/// within the same round, and a long chain of them must not delay frames and heartbeats.
const PASSES_MAX: usize = 8;
/// Events of the control plane that may wait for this task.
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

    /// Space for data, minus what is reserved for content in memory.
    fn space(&self) -> StoreUsage;

    /// Reclaims the space of erased and trimmed data, if there is any.
    fn release_space(&mut self);

    /// Reserves this many slots for writes that already have a position when the file system fills up.
    fn reserve_for_writes(&mut self, _slots: usize) {}

    /// Makes the store fail if its files were deleted.
    fn check_files(&mut self) {}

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
    /// The last known nodes of the zone.
    KnownPeers(Vec<PeerAddress>),
}

/// Where the task gets its events from.
#[derive(Debug)]
pub(crate) struct EventSources {
    pub(crate) net: mpsc::Receiver<NetEvent>,
    pub(crate) control: mpsc::Receiver<ControlEvent>,
    pub(crate) store: Arc<StoreEvents>,
    pub(crate) beats: BoundedReceiver<BeatEvent>,
}

/// What the machine is connected to, except for its stores.
#[derive(Debug)]
pub(crate) struct Links {
    pub(crate) table: ConnectionTable,
    /// To the heartbeat thread.
    pub(crate) beats: BeatOrders,
    /// Announces the ids of the working stores, for hellos and registrations.
    pub(crate) working_stores: watch::Sender<Vec<StoreId>>,
    /// Accepted attachments; forgotten when their volume leaves the node.
    pub(crate) admission: Arc<Admission>,
    /// To the task that connects to the control plane: orders that a peer has relayed.
    pub(crate) relayed: mpsc::Sender<ControlDown>,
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
    /// Accepted attachments.
    admission: Arc<Admission>,
    control: ToControl,
    /// To the task that connects to the control plane: orders that a peer has relayed.
    relayed: mpsc::Sender<ControlDown>,
    inputs: Vec<NodeInput>,
    last_tick: Time,
    /// Set until the node serves all chunks that it is primary of.
    start: Option<StartPhase>,
    huge_pages: HugePages,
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
        // Long ago, so that the first round reports the available space to the core.
        let last_tick = Time::ZERO;
        let now = Time::from_nanos(clock.now_nanos());
        let start = StartPhase::new(now, core.unserved());
        let Links { table, beats, working_stores, admission, relayed } = links;
        Self {
            core,
            out,
            clock,
            table,
            beats,
            stores,
            working_stores,
            admission,
            control: ToControl::default(),
            relayed,
            inputs: Vec::new(),
            last_tick,
            start,
            huge_pages: HugePages::new(now),
            is_alone: false,
        }
    }

    /// Runs until `shutdown`, and returns the stores so that the caller can close them.
    ///
    /// # Errors
    /// If the last store has failed; the process must stop.
    pub(crate) async fn run(
        mut self,
        mut sources: EventSources,
        shutdown: impl Future<Output = ()>,
    ) -> Result<Vec<S>, StoreFailure> {
        let mut shutdown = pin!(shutdown);
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut events, mut busy_poll) = (Vec::new(), BusyPoll::from_environment());
        let mut yielded = self.last_tick;
        loop {
            if std::mem::replace(&mut yielded, self.last_tick) != self.last_tick {
                // A round that started slightly too early would miss the tick.
                let now = Time::from_nanos(self.clock.now_nanos());
                ticks.reset_after((self.last_tick + TICK).since(now));
                // During long rounds other threads always have new events, so nothing below would ever yield, and the
                // connections would starve.
                tokio::task::yield_now().await;
            }
            if self.inputs.is_empty() {
                tokio::select! {
                    biased;
                    () = &mut shutdown => {
                        return Ok(self.stores.into_iter().map(|queue| queue.store).collect());
                    }
                    _ = sources.net.recv_many(&mut events, crate::net::EVENTS_MAX) => {}
                    () = sources.beats.woken() => {}
                    () = sources.store.notified() => {}
                    Some(event) = sources.control.recv() => self.on_control(event),
                    () = self.control.room() => self.control.flush(),
                    _ = ticks.tick() => {}
                    () = busy_poll.keep_awake() => {}
                }
            } else {
                // The last round left work; let the connection readers run first.
                tokio::task::yield_now().await;
            }
            // Handle heartbeat events before frames: they tell which peers answer and which leases
            // are valid now.
            while let Ok(news) = sources.beats.try_recv() {
                self.inputs.push(NodeInput::Beats(news));
            }
            while events.len() < crate::net::EVENTS_MAX
                && let Ok(event) = sources.net.try_recv()
            {
                events.push(event);
            }
            // One at a time, as an order may concern thousands of chunks.
            if let Ok(event) = sources.control.try_recv() {
                self.on_control(event);
            }
            for (number, events) in sources.store.take() {
                self.on_store_events(number, events)?;
            }
            self.is_alone = matches!(
                events.as_slice(),
                [NetEvent::Frames { messages, .. }] if messages.len() == 1
            );
            let has_frames = !events.is_empty();
            for event in events.drain(..) {
                self.table.on_event(event, &mut self.inputs);
            }
            self.round();
            // Acknowledge the inline writes of in-memory stores in the same flush.
            let written = sources.store.take();
            if !written.is_empty() {
                for (number, events) in written {
                    self.on_store_events(number, events)?;
                }
                self.round();
            }
            self.table.flush(&mut self.inputs);
            if has_frames {
                busy_poll.note_request();
            }
        }
    }

    /// Passes everything collected through the core, and applies the effects.
    fn round(&mut self) {
        let now = Time::from_nanos(self.clock.now_nanos());
        if now.since(self.last_tick) >= TICK {
            self.last_tick = now;
            let unserved = self.core.unserved();
            self.start.take_if(|start| start.note(now, unserved));
            self.huge_pages.on_tick(now, unserved);
            let slots_to_keep = self.core.slots_to_keep();
            for queue in &mut self.stores {
                queue.store.reserve_for_writes(slots_to_keep);
                queue.report_space(&mut self.inputs);
                queue.verify_after_scrub(&self.core);
            }
            self.inputs.push(NodeInput::Tick);
            self.beats.flush();
            self.stores.iter_mut().for_each(|queue| queue.on_tick(&mut self.inputs));
        }
        for _pass in 0..PASSES_MAX {
            if self.inputs.is_empty() && self.out.is_empty() {
                return;
            }
            let mut inputs = core::mem::take(&mut self.inputs);
            for input in inputs.drain(..) {
                self.core.handle(now, input, &mut self.out);
            }
            self.core.handle(now, NodeInput::BatchEnd, &mut self.out);
            // Reuse the allocation; applying the effects adds new inputs.
            self.inputs = inputs;
            self.apply_effects();
        }
    }

    fn apply_effects(&mut self) {
        for order in self.out.drain_orders() {
            self.beats.send(ToBeats::Order(order));
        }
        for effect in self.out.drain() {
            match effect {
                NodeEffect::Send { to, message } => self.table.send(to, &message, &mut self.inputs),
                NodeEffect::Persist { store, seq, record } => {
                    if let Some(queue) = Self::queue(&mut self.stores, store) {
                        queue.records.push((seq, record));
                    }
                }
                NodeEffect::Read { store, ticket, chunk, range, status_only } => {
                    if let Some(queue) = Self::queue(&mut self.stores, store) {
                        queue.reads.push(ReadRequest {
                            ticket: ticket.0,
                            chunk,
                            range,
                            status_only,
                        });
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
                NodeEffect::VolumeLeft(volume) => self.admission.forget(volume),
                NodeEffect::Alarm(alarm) => log_alarm(&alarm),
            }
        }
        self.control.flush();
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
            if self.stores.len() == 1 {
                return Err(failure);
            }
            let StoreQueue { id, store, .. } = self.stores.remove(at);
            self.inputs.push(NodeInput::StoreFailed { store: id });
            let ids = self.stores.iter().map(|queue| queue.id).collect();
            self.working_stores.send_replace(ids);
            // Its threads may hang on the disk, so do not wait for them.
            if spawn_thread("store-close", move || drop(store)).is_err() {
                tracing::warn!(store = %id, "cannot start a thread to close the failed store");
            }
            return Ok(());
        }
        let Some(queue) = self.stores.get_mut(at) else { return Ok(()) };
        if let Some(seq) = events.durable.map(|seq| queue.full.durable(seq)) {
            self.inputs.push(NodeInput::Durable { store: queue.id, seq });
        }
        take_reads(events.reads, &mut self.inputs);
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
            ControlEvent::KnownPeers(peers) => self.update_peers(&peers),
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
