//! The beat thread. It has its own connections, and does nothing else.
//!
//! Beats are therefore sent and answered in time however busy the machine's thread is, and never
//! wait behind data (design.md section 5). `ashlar_node_core::beats` makes the decisions.

use crate::bounded_sender::{self, BoundedSender, DropPolicy};
use crate::net::dial::Diallers;
use crate::net::table::ConnectionTable;
use crate::net::{NetEvent, take_events};
use ashlar_env::clock::{Clock, SystemClock};
use ashlar_env::poller::{Doorbell, Poller};
use ashlar_env::task::spawn_thread;
use ashlar_env::tcp::SentPackets;
use ashlar_node_core::{
    BeatCore, BeatEffect, BeatEvent, BeatInput, BeatOrder, Endpoint, NodeIdentity, NodeInput,
    NodeTiming,
};
use ashlar_types::message::cluster::PeerAddress;
use ashlar_types::{StoreId, Time};
use std::io;
use std::task::Waker;
use std::thread::JoinHandle;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TryRecvError;

/// Beats between polls of the kernel's packet counters: 1 s. Loss is evaluated over half a minute.
const COUNT_EVERY: u32 = 7;
/// Beats between padding messages on a connection (`net/padding.rs`): 2 s. Staggered across peers.
const PAD_EVERY: u32 = 2 * COUNT_EVERY;

/// Messages from the machine's thread to this thread.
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
    /// once. An order to stop granting leases is sent only once, as are the others.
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
            ToBeats::Order(
                BeatOrder::Except { .. } | BeatOrder::Ended(_) | BeatOrder::Unmonitored(_),
            )
            | ToBeats::Peers(_) => DropPolicy::Never,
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
    pub(crate) news: mpsc::Receiver<BeatEvent>,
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

/// Starts the thread. `machine` is woken for its news. Call it in the context of the runtime.
///
/// # Errors
/// If the host refuses a thread or a file descriptor.
pub(crate) fn start(
    (me, timing): (NodeIdentity, NodeTiming),
    diallers: Diallers,
    net: mpsc::Receiver<NetEvent>,
    machine: Waker,
) -> io::Result<(BeatsEnd, BeatsThread)> {
    let mut poller = Poller::new(timing.beat)?;
    let doorbell = poller.doorbell();
    let table = ConnectionTable::new(diallers, poller.registry());
    let (orders, ordered) = bounded_sender::channel(doorbell.waker());
    let (tells, news) = bounded_sender::channel(machine);
    let core = BeatCore::new(now(), me, timing);
    let beats = Beats { core, table, tells, turn: 0, inputs: Vec::new(), effects: Vec::new() };
    let runtime = Handle::current();
    let thread = spawn_thread("beats", move || {
        let _context = runtime.enter();
        beats.run((poller, &doorbell), ordered, net);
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
    tells: BoundedSender<BeatEvent>,
    /// Counts ticks, up to [`PAD_EVERY`].
    turn: u32,
    inputs: Vec<BeatInput>,
    effects: Vec<BeatEffect>,
}

impl Beats {
    fn run(
        mut self,
        (mut poller, doorbell): (Poller, &Doorbell),
        mut orders: mpsc::Receiver<ToBeats>,
        mut net: mpsc::Receiver<NetEvent>,
    ) {
        let (waker, mut frames) = (doorbell.waker(), Vec::new());
        // The channel rings only after it has been polled.
        waker.wake_by_ref();
        loop {
            let is_tick = poller.poll(!self.table.has_unread());
            if doorbell.take() {
                take_events(&mut net, &waker).into_iter().for_each(|event| self.on_event(event));
            }
            self.table.receive(poller.ready(), &mut frames);
            // Handle all orders before the frames: a lease requested now must respect the latest exceptions, and a beat
            // must report the latest progress.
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
            self.inputs.extend(frames.drain(..).filter_map(to_beat_input));
            self.round();
        }
    }

    fn on_tick(&mut self) {
        ashlar_proto::drill::stand_still();
        let (mut inputs, turn) = (Vec::new(), self.turn);
        self.turn = (turn + 1) % PAD_EVERY;
        self.table.close_untrusted(&mut inputs);
        self.table.close_cut(&mut inputs);
        self.table.pad(
            |node, _| node.0 % PAD_EVERY == turn && self.core.beats_to(now(), node),
            &mut inputs,
        );
        self.inputs.extend(inputs.into_iter().filter_map(to_beat_input));
        self.inputs.push(BeatInput::Tick);
        if turn.is_multiple_of(COUNT_EVERY) {
            self.count_packets();
        }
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

    fn round(&mut self) {
        self.tells.flush();
        let mut inputs = Vec::new();
        loop {
            let now = now();
            for input in self.inputs.drain(..) {
                self.core.handle(now, input, &mut self.effects);
            }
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
            self.inputs.extend(inputs.drain(..).filter_map(to_beat_input));
            if self.inputs.is_empty() {
                return;
            }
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

    /// Otherwise a store would acknowledge writes into its spare slots before primaries learn that it is full.
    #[test]
    fn progress_wakes_the_thread_only_when_a_store_gets_full_or_has_room_again() {
        let doorbell = Poller::new(crate::task::TICK).unwrap().doorbell();
        let (sender, _inbox) = bounded_sender::channel(doorbell.waker());
        let mut orders = BeatOrders::new(sender);
        let wakes = |short: &[StoreId]| {
            let (at, short_of_space) = (Time::ZERO, short.to_vec());
            orders.send(ToBeats::Order(BeatOrder::Progress {
                at,
                short_of_space,
                has_control: true,
            }));
            doorbell.take()
        };
        let (none, one): (&[StoreId], &[StoreId]) = (&[], &[StoreId(1)]);
        assert_eq!([none, one, one, none].map(wakes), [false, true, false, true]);
    }
}
