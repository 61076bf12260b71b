//! The beat thread. It has its own connections and its own runtime, and does nothing else.
//!
//! Beats are therefore sent and answered in time however busy the machine's task is, and never
//! wait behind data (design.md section 5). `ashlar_node_core::beats` makes the decisions.

use crate::bounded_sender::{self, BoundedReceiver, BoundedSender, DropPolicy};
use crate::net::dial::{Diallers, Sources};
use crate::net::table::ConnectionTable;
use crate::net::{BeatConnection, EVENTS_MAX, NetContext, NetEvent, connection};
use ashlar_env::clock::{Clock, SystemClock};
use ashlar_env::task::{spawn_named, spawn_thread};
use ashlar_env::tcp::SentPackets;
use ashlar_node_core::{
    BeatCore, BeatEffect, BeatEvent, BeatInput, BeatOrder, Endpoint, NodeIdentity, NodeInput,
    NodeTiming,
};
use ashlar_types::message::cluster::PeerAddress;
use ashlar_types::{StoreId, Time};
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::time::MissedTickBehavior;

/// Interval between ticks. A beat is due every 150 ms.
const TICK: Duration = Duration::from_millis(50);
/// Interval for polling the kernel's packet counters. Loss is evaluated over half a minute.
const COUNT_EVERY: Duration = Duration::from_secs(1);
/// Ticks between padding messages on a connection (`net/padding.rs`): 2 s. Staggered across peers.
const PAD_EVERY: u32 = 40;
/// Accepted connections that may wait for this thread.
const ACCEPTED_MAX: usize = 64;

/// Messages from the machine's task to this thread.
#[derive(Debug)]
pub(crate) enum ToBeats {
    /// An order of the data core.
    Order(BeatOrder),
    /// The nodes of the zone.
    Peers(Vec<PeerAddress>),
}

/// The machine's sender to this thread.
#[derive(Debug)]
pub(crate) struct BeatOrders {
    sender: BoundedSender<ToBeats>,
    /// The stores last reported as short of space.
    short_of_space: Vec<StoreId>,
}

impl BeatOrders {
    pub(crate) const fn new(sender: BoundedSender<ToBeats>) -> Self {
        Self { sender, short_of_space: Vec::new() }
    }

    /// Progress and settled exceptions are repeated, so they may be dropped, but peers must learn of a full store at
    /// once. An order to stop granting leases is sent only once, as is the end of a volume.
    pub(crate) fn send(&mut self, order: ToBeats) {
        let loss = match &order {
            ToBeats::Order(BeatOrder::Progress { short_of_space, .. })
                if *short_of_space != self.short_of_space =>
            {
                self.short_of_space.clone_from(short_of_space);
                DropPolicy::Never
            }
            ToBeats::Order(BeatOrder::Progress { .. } | BeatOrder::Settled { .. }) => {
                DropPolicy::Allowed
            }
            ToBeats::Order(BeatOrder::Except { .. } | BeatOrder::Ended(_)) | ToBeats::Peers(_) => {
                DropPolicy::Never
            }
        };
        self.sender.send(order, loss);
    }

    /// See [`BoundedSender::flush`].
    pub(crate) fn flush(&mut self) {
        self.sender.flush();
    }
}

/// The machine's side of the channels.
#[derive(Debug)]
pub(crate) struct BeatsEnd {
    pub(crate) orders: BeatOrders,
    pub(crate) news: BoundedReceiver<BeatEvent>,
}

/// The running thread. It ends when the [`BeatsEnd`] is dropped.
#[derive(Debug)]
pub(crate) struct BeatsThread(JoinHandle<()>);

impl BeatsThread {
    /// Waits until the thread has ended.
    pub(crate) fn join(self) {
        // A panic in the thread has already aborted the process.
        self.0.join().ok();
    }
}

/// Channel for beat connections that a listener has accepted.
pub(crate) fn accepted_channel() -> (mpsc::Sender<BeatConnection>, mpsc::Receiver<BeatConnection>) {
    mpsc::channel(ACCEPTED_MAX)
}

/// Starts the thread.
///
/// # Errors
/// If the host refuses a thread or a runtime.
pub(crate) fn start(
    me: NodeIdentity,
    timing: NodeTiming,
    net: &NetContext,
    sources: Sources,
    accepted: mpsc::Receiver<BeatConnection>,
) -> io::Result<(BeatsEnd, BeatsThread)> {
    let (events, received) = mpsc::channel(EVENTS_MAX);
    let net = net.for_beats(events.clone());
    let table = ConnectionTable::new(Diallers::new(net.clone(), sources), events);
    let (orders, ordered) = bounded_sender::channel();
    let (tells, news) = bounded_sender::channel();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let core = BeatCore::new(now(), me, timing);
    let beats = Beats { core, table, net, tells, turn: 0, inputs: Vec::new(), effects: Vec::new() };
    let thread = spawn_thread("beats", move || {
        runtime.block_on(beats.run(ordered, received, accepted));
    })?;
    Ok((BeatsEnd { orders: BeatOrders::new(orders), news }, BeatsThread(thread)))
}

fn now() -> Time {
    Time::from_nanos(SystemClock.now_nanos())
}

/// The thread's state.
struct Beats {
    core: BeatCore,
    table: ConnectionTable,
    net: NetContext,
    tells: BoundedSender<BeatEvent>,
    /// Counts ticks, up to [`PAD_EVERY`].
    turn: u32,
    inputs: Vec<BeatInput>,
    effects: Vec<BeatEffect>,
}

impl Beats {
    async fn run(
        mut self,
        mut orders: BoundedReceiver<ToBeats>,
        mut net: mpsc::Receiver<NetEvent>,
        mut accepted: mpsc::Receiver<BeatConnection>,
    ) {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut counts = tokio::time::interval(COUNT_EVERY);
        counts.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut events = Vec::new();
        loop {
            let mut is_tick = false;
            tokio::select! {
                () = orders.woken() => {}
                _ = net.recv_many(&mut events, EVENTS_MAX) => {}
                Some(connection) = accepted.recv() => self.take_over(connection),
                _ = ticks.tick() => is_tick = true,
                _ = counts.tick() => self.count_packets(),
            }
            // Handle all orders first: a lease requested now must respect the latest exceptions, and a beat must report
            // the latest progress.
            loop {
                match orders.try_recv() {
                    Ok(order) => self.on_order(order),
                    Err(TryRecvError::Empty) => break,
                    Err(TryRecvError::Disconnected) => return,
                }
            }
            if is_tick {
                self.on_tick();
            }
            for event in events.drain(..) {
                self.on_event(event);
            }
            self.round();
        }
    }

    fn on_tick(&mut self) {
        let (mut inputs, turn) = (Vec::new(), self.turn);
        self.turn = (turn + 1) % PAD_EVERY;
        self.table.pad(|node, _| node.0 % PAD_EVERY == turn, &mut inputs);
        self.inputs.extend(inputs.into_iter().filter_map(to_beat_input));
        self.inputs.push(BeatInput::Tick);
    }

    /// The kernel retransmits lost packets, so only its counters reveal loss.
    fn count_packets(&mut self) {
        for (node, network, packets) in self.table.sent_packets() {
            let SentPackets { all: sent, again: resent } = packets;
            self.inputs.push(BeatInput::Packets { node, network, sent, resent });
        }
    }

    fn on_order(&mut self, order: ToBeats) {
        match order {
            ToBeats::Order(order) => self.inputs.push(BeatInput::Order(order)),
            ToBeats::Peers(peers) => {
                let mut inputs = Vec::new();
                self.table.update_peers(&peers, &mut inputs);
                self.inputs.extend(inputs.into_iter().filter_map(to_beat_input));
            }
        }
    }

    fn on_event(&mut self, event: NetEvent) {
        let mut inputs = Vec::new();
        self.table.on_event(event, &mut inputs);
        // Pad before the first beat, so that a path that just failed because of padding does not appear healthy again.
        if let Some(&NodeInput::LinkUp { node, network, .. }) = inputs.last() {
            self.table.pad(|other, over| (other, over) == (node, network), &mut inputs);
        }
        self.inputs.extend(inputs.into_iter().filter_map(to_beat_input));
    }

    /// Takes over a connection from the listener, which has already read its hello.
    fn take_over(&mut self, accepted: BeatConnection) {
        let BeatConnection { stream, input, node, network, process, permit } = accepted;
        let stream = match TcpStream::from_std(stream) {
            Ok(stream) => Arc::new(stream),
            Err(error) => {
                tracing::warn!(node = node.0, %error, "cannot take over a beat connection");
                return;
            }
        };
        let (connection, events) = (self.net.number(), self.net.events.clone());
        drop(spawn_named("beats-in", async move {
            let stream_too = Arc::clone(&stream);
            let opened =
                NetEvent::PeerOpen { connection, stream: stream_too, node, network, process };
            if events.send(opened).await.is_err() {
                return;
            }
            let end = connection::read_frames(connection, &stream, input, None, &events).await;
            if end.is_misbehaviour() {
                tracing::warn!(node = node.0, error = %end, "beat connection closed");
            }
            events.send(NetEvent::Closed { connection }).await.ok();
            drop(permit);
        }));
    }

    fn round(&mut self) {
        self.tells.flush();
        while !self.inputs.is_empty() {
            let now = now();
            for input in self.inputs.drain(..) {
                self.core.handle(now, input, &mut self.effects);
            }
            let mut inputs = Vec::new();
            for effect in self.effects.drain(..) {
                match effect {
                    BeatEffect::Send(node, network, message) => {
                        self.table.send(Endpoint::Peer(node, network), &message, &mut inputs);
                    }
                    BeatEffect::Tell(news) => {
                        let loss = drop_policy_of(&news);
                        self.tells.send(news, loss);
                    }
                }
            }
            self.table.flush(&mut inputs);
            self.inputs.extend(inputs.into_iter().filter_map(to_beat_input));
        }
    }
}

/// An answer lists all exceptions, and each beat or measurement supersedes the last, so these may be dropped. The
/// confirmation that an exception is in force is sent only once.
const fn drop_policy_of(news: &BeatEvent) -> DropPolicy {
    match news {
        BeatEvent::Heard { .. } | BeatEvent::Answered { .. } | BeatEvent::Measured { .. } => {
            DropPolicy::Allowed
        }
        BeatEvent::Excepted { .. } => DropPolicy::Never,
    }
}

/// Converts an input of the data core to one of the beat core; `None` if it is irrelevant
/// there.
fn to_beat_input(input: NodeInput) -> Option<BeatInput> {
    match input {
        NodeInput::Frame { from: Endpoint::Peer(node, network), message } => {
            Some(BeatInput::Frame(node, network, message))
        }
        NodeInput::LinkUp { node, network, .. } => Some(BeatInput::LinkUp(node, network)),
        NodeInput::LinkDown { node, network, .. } => Some(BeatInput::LinkDown(node, network)),
        _of_no_connection => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::{Context, Waker};

    /// Otherwise a store would acknowledge writes into its spare slots before primaries learn that it is full.
    #[test]
    fn progress_wakes_the_thread_only_when_a_store_gets_full_or_has_room_again() {
        let (sender, inbox) = bounded_sender::channel();
        let mut orders = BeatOrders::new(sender);
        let wakes = |short: &[StoreId]| {
            let (at, short_of_space) = (Time::ZERO, short.to_vec());
            orders.send(ToBeats::Order(BeatOrder::Progress {
                at,
                short_of_space,
                has_control: true,
            }));
            std::pin::pin!(inbox.woken()).poll(&mut Context::from_waker(Waker::noop())).is_ready()
        };
        let (none, one): (&[StoreId], &[StoreId]) = (&[], &[StoreId(1)]);
        assert_eq!([none, one, one, none].map(wakes), [false, true, false, true]);
    }
}
