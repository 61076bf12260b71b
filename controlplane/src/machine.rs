//! The one thread that owns the member: waits for input, lets the member handle all of it, carries
//! out the outputs.
//!
//! Raft has another one ([`RaftThread`]), so that no work of the member delays a heartbeat.
//!
//! It is a thread because the member writes to disk and waits for it. Where the disks are in
//! memory, a task is enough ([`Drive`]). All queues to and from the member are bounded. If one is
//! full, calls are refused, Raft messages are dropped (they may be lost) and nodes wait; the stream of a node that
//! does not read ends (it then starts anew).

use crate::errors::api_error;
use crate::member::{
    CallId, Member, MemberAddresses, MemberError, MemberInput, MemberOutput, MemberReply,
    NODE_QUEUE, Now, PublishedZone, RaftInput, Reply, Request, SessionKey, TICK_MILLIS,
};
use crate::notice::Notice;
use crate::probe::Probe;
use crate::raft_thread::{PeerQueues, RaftThread};
use ashlar_env::clock::{Clock, SystemClock};
use ashlar_env::task::{spawn_named, spawn_thread};
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_types::Time;
use ashlar_types::message::cluster::{ControlUp, Order, Registration};
use ashlar_zone_raft::EncodedMessage;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::SyncSender;
use std::time::Duration;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;
use tonic::Status;

/// Inputs that may wait for the member: about a second of its work. With more, calls would only
/// wait longer.
const INPUTS_MAX: usize = 4_096;
/// Inputs that the member handles together.
const BATCH_MAX: usize = 512;
/// Messages of nodes that may wait for the member. Few, because each may say something of a thousand chunks, and the
/// heartbeats of other nodes wait behind them. The streams wait in turn for room.
const OF_NODES_MAX: usize = 32;
/// Chunks of which nodes say something that the member handles together: some ten milliseconds' work. So however much
/// nodes have to say, calls are answered meanwhile.
const OF_NODES_AT_ONCE: usize = 2_048;

/// After so many looks without a turn of the member it counts as standing still: its disk hangs, say. Raft counts the
/// same turns, and has another member lead after that time.
const STILL_LOOKS: u32 = 10;
/// How often that is looked at.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// What runs the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Drive {
    /// A thread of its own.
    Thread,
    /// A task among others: nothing that the member does may block.
    Task,
}

/// Takes the messages for one node. Its stream converts them for the wire: the member has more to do.
pub(crate) type NodeSender = mpsc::Sender<Result<Order, Status>>;

/// Takes the answer to a call. The task that waits for it converts it for the wire, as far as that takes long.
type ReplySender = oneshot::Sender<Result<MemberReply, ApiError>>;

/// What the thread receives.
enum MemberEvent {
    Input(MemberInput),
    Call(Request, Time, ReplySender),
    NodeOpened(SessionKey, Registration, NodeSender),
    /// The thread that serves Raft has something for the member.
    Raft,
    Stop,
}

impl MemberEvent {
    /// How many chunks a node says something of, for itself or for a peer without a stream.
    fn chunks(&self) -> usize {
        let Self::Input(MemberInput::NodeSaid { message, .. }) = self else { return 1 };
        let said = match message {
            ControlUp::Relayed(relayed) => relayed.message.as_ref(),
            of_itself => of_itself,
        };
        match said {
            ControlUp::Replicas(reports) => reports.len(),
            ControlUp::Propose(proposals) => proposals.len(),
            ControlUp::Configs(configs) => configs.len(),
            ControlUp::Heartbeat(_) | ControlUp::Relayed(_) => 1,
        }
    }
}

/// Who leads, as this member knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Leadership {
    pub(crate) leader: Option<u64>,
    pub(crate) serving: bool,
}

/// A peer to connect to, until its queue ends.
#[derive(Debug)]
pub(crate) struct Dial {
    pub(crate) peer: u64,
    pub(crate) address: String,
    pub(crate) messages: mpsc::Receiver<EncodedMessage>,
}

/// Where the member's outputs go.
pub(crate) struct OutputChannels {
    pub(crate) me: u64,
    /// To the task that dials.
    pub(crate) dials: mpsc::Sender<Dial>,
    pub(crate) probes: mpsc::Sender<Probe>,
}

/// The handle by which all other tasks reach the member.
#[derive(Clone, Debug)]
pub(crate) struct MemberHandle {
    events: mpsc::Sender<MemberEvent>,
    /// What comes from nodes has its own queue: there may be very much of it, and nothing else waits behind it.
    of_nodes: mpsc::Sender<MemberEvent>,
    /// To the thread that serves Raft, if there is one.
    raft: Option<SyncSender<RaftInput>>,
    leadership: watch::Receiver<Leadership>,
    members: watch::Receiver<Arc<MemberAddresses>>,
    published_zones: watch::Receiver<Option<Arc<PublishedZone>>>,
    numbers: Arc<AtomicU64>,
    /// How many turns the member has taken.
    turns: Arc<AtomicU64>,
}

impl MemberHandle {
    /// Sends an input to the member. False if the queue is full or the member has stopped.
    pub(crate) fn input(&self, input: MemberInput) -> bool {
        self.events.try_send(MemberEvent::Input(input)).is_ok()
    }

    /// Hands over what comes from a node, once there is room for it. False if the member has stopped.
    pub(crate) async fn of_node(&self, input: MemberInput) -> bool {
        self.of_nodes.send(MemberEvent::Input(input)).await.is_ok()
    }

    /// Hands over a message of another member. False if the queue is full or the member has stopped.
    pub(crate) fn raft(&self, peer: u64, bytes: Bytes) -> bool {
        match &self.raft {
            Some(raft) => {
                raft.try_send(RaftInput::Message { peer, bytes, came: now().time }).is_ok()
            }
            None => self.input(MemberInput::Raft { peer, bytes }),
        }
    }

    /// The connection to another member is interrupted.
    pub(crate) fn peer_unreachable(&self, peer: u64) {
        // If this does not fit, there is enough to do without it.
        match &self.raft {
            Some(raft) => drop(raft.try_send(RaftInput::Unreachable { peer })),
            None => drop(self.input(MemberInput::PeerUnreachable { peer })),
        }
    }

    /// Opens a node's stream.
    pub(crate) async fn node_opened(
        &self,
        registration: Registration,
        sender: NodeSender,
    ) -> Result<SessionKey, ApiError> {
        let session = SessionKey(self.numbers.fetch_add(1, Ordering::Relaxed));
        let opened = MemberEvent::NodeOpened(session, registration, sender);
        self.of_nodes.send(opened).await.map_err(|_| shutting_down())?;
        Ok(session)
    }

    /// Makes a call. The reply comes before `within` has passed, or is a deadline error.
    pub(crate) async fn call(&self, request: Request, within: Duration) -> Result<Reply, ApiError> {
        let (sender, answer) = oneshot::channel();
        let deadline = now().time + within;
        self.send(MemberEvent::Call(request, deadline, sender))?;
        let answer = answer.await.unwrap_or_else(|_| Err(shutting_down()));
        answer.map(MemberReply::finish)
    }

    fn send(&self, event: MemberEvent) -> Result<(), ApiError> {
        self.events.try_send(event).map_err(|error| match error {
            TrySendError::Full(_) => api_error::throttled("too many calls wait for this member"),
            TrySendError::Closed(_) => shutting_down(),
        })
    }

    /// Who leads, and notice of changes.
    pub(crate) fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    /// The addresses of members, as far as this one knows them.
    pub(crate) fn members(&self) -> Arc<MemberAddresses> {
        self.members.borrow().clone()
    }

    /// The published state for watchers, as long as [`MemberInput::Watched`] comes, and notice of
    /// changes.
    pub(crate) fn published_zones(&self) -> watch::Receiver<Option<Arc<PublishedZone>>> {
        self.published_zones.clone()
    }

    /// Returns once the member stands still.
    pub(crate) async fn stands_still(&self) {
        let (mut last, mut looks) = (self.turns.load(Ordering::Relaxed), 0);
        // If this whole process has stood still, that is one look.
        while looks <= STILL_LOOKS {
            tokio::time::sleep(LOOK_EVERY).await;
            let turns = self.turns.load(Ordering::Relaxed);
            looks = if turns == last { looks + 1 } else { 0 };
            last = turns;
        }
    }

    /// Tells the thread to stop. It handles what waits first.
    pub(crate) async fn stop(&self) {
        // A full queue drains within milliseconds.
        if self.events.send(MemberEvent::Stop).await.is_err() {
            tracing::debug!("the member has stopped already");
        }
    }
}

fn shutting_down() -> ApiError {
    ApiError::new(Reason::ShuttingDown, "this member is shutting down; ask another one")
}

fn now() -> Now {
    let clock = SystemClock;
    Now { time: Time::from_nanos(clock.now_nanos()), wall_millis: clock.wall_millis() }
}

/// Starts the member. The receiver gets the result when it stops: an error if it had to.
pub(crate) fn start(
    member: Member,
    ways: OutputChannels,
    drive: Drive,
) -> std::io::Result<(MemberHandle, oneshot::Receiver<Result<(), MemberError>>)> {
    let (to_member, events) = mpsc::channel(INPUTS_MAX);
    let (from_nodes, of_nodes) = mpsc::channel(OF_NODES_MAX);
    let inbox = Inbox { events, of_nodes };
    let (told, leadership) = watch::channel(Leadership::default());
    // Peers may send messages before the member has any output.
    let (told_members, members) = watch::channel(Arc::new(member.members()));
    let (published_out, published_zones) = watch::channel(None);
    let (ended, end) = oneshot::channel();
    let peers = PeerQueues::default();
    let notice = Arc::new(Notice::new());
    let (raft_thread, raft) = match drive {
        Drive::Task => (None, None),
        Drive::Thread => {
            let wake = wake(to_member.downgrade(), Arc::clone(&notice));
            let (thread, raft) = RaftThread::start(member.shared_raft(), peers.clone(), wake)?;
            (Some(thread), Some(raft))
        }
    };
    let turns = member.shared_raft().turns();
    let machine = MemberLoop {
        member,
        ways,
        peers,
        notice,
        told,
        told_members,
        published_out,
        calls: BTreeMap::new(),
        nodes: BTreeMap::new(),
        next_call: 0,
    };
    if raft_thread.is_some() {
        // Before the member has applied again what its log has: Raft takes part meanwhile.
        machine.find_members(&machine.member.members());
    }
    let life = async move {
        let result = machine.run(inbox).await;
        if let Some(thread) = raft_thread {
            thread.stop();
        }
        if let Err(error) = &result {
            tracing::error!(%error, "this member cannot go on");
        }
        // The receiver is gone only if the server has stopped before.
        ended.send(result).ok();
    };
    match drive {
        Drive::Thread => {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
            spawn_thread("zone-member", move || runtime.block_on(life))?;
        }
        Drive::Task => drop(spawn_named("zone-member", life)),
    }
    let numbers = Arc::new(AtomicU64::new(1));
    let handle = MemberHandle {
        events: to_member,
        of_nodes: from_nodes,
        raft,
        leadership,
        members,
        published_zones,
        numbers,
        turns,
    };
    Ok((handle, end))
}

/// Has the member come for what Raft has for it, unless it is about to.
fn wake(events: mpsc::WeakSender<MemberEvent>, notice: Arc<Notice>) -> impl Fn() {
    move || {
        // If its queue is full, it comes at its next tick at the latest.
        notice.give(|| {
            events.upgrade().is_some_and(|queue| queue.try_send(MemberEvent::Raft).is_ok())
        });
    }
}

/// What waits for the member.
struct Inbox {
    events: mpsc::Receiver<MemberEvent>,
    of_nodes: mpsc::Receiver<MemberEvent>,
}

impl Inbox {
    /// Waits for events and takes those that the member handles together, what comes from nodes last. False if no
    /// sender is left.
    async fn next(&mut self, within: Duration, batch: &mut Vec<MemberEvent>) -> bool {
        let first = async {
            tokio::select! {
                biased;
                count = self.events.recv_many(batch, BATCH_MAX) => count > 0,
                event = self.of_nodes.recv() => {
                    batch.extend(event);
                    true
                }
            }
        };
        let is_open = timeout(within, first).await.unwrap_or(true);
        let mut chunks: usize = batch.iter().map(MemberEvent::chunks).sum();
        while chunks < OF_NODES_AT_ONCE
            && let Ok(event) = self.of_nodes.try_recv()
        {
            chunks += event.chunks();
            batch.push(event);
        }
        is_open
    }
}

struct MemberLoop {
    member: Member,
    ways: OutputChannels,
    peers: PeerQueues,
    /// Whether [`MemberEvent::Raft`] is in the queue.
    notice: Arc<Notice>,
    told: watch::Sender<Leadership>,
    told_members: watch::Sender<Arc<MemberAddresses>>,
    published_out: watch::Sender<Option<Arc<PublishedZone>>>,
    calls: BTreeMap<CallId, ReplySender>,
    nodes: BTreeMap<SessionKey, NodeSender>,
    next_call: u64,
}

impl MemberLoop {
    async fn run(mut self, mut inbox: Inbox) -> Result<(), MemberError> {
        let tick = Duration::from_millis(TICK_MILLIS);
        let mut next_tick = now().time + tick;
        let (mut events, mut inputs, mut outputs) = (Vec::new(), Vec::new(), Vec::new());
        loop {
            let wait = next_tick.since(now().time);
            let mut go_on = inbox.next(wait, &mut events).await;
            for event in events.drain(..) {
                go_on &= self.take(event, &mut inputs);
            }
            let now = now();
            if now.time >= next_tick {
                let room = |(session, node): (&SessionKey, &NodeSender)| MemberInput::NodeRoom {
                    session: *session,
                    messages: node.capacity(),
                };
                inputs.extend(self.nodes.iter().map(room));
                inputs.push(MemberInput::Tick);
                // One tick after a stall, not many: while this process stood still, silence of
                // others means nothing.
                next_tick = now.time + tick;
            }
            self.member.handle_all(now, inputs.drain(..), &mut outputs)?;
            // Inputs that result from an output are handled in the next round.
            for output in outputs.drain(..) {
                inputs.extend(self.carry_out(output));
            }
            if !go_on {
                return self.member.close();
            }
        }
    }

    /// Turns an event into an input. False when the thread has to stop.
    fn take(&mut self, event: MemberEvent, inputs: &mut Vec<MemberInput>) -> bool {
        match event {
            MemberEvent::Input(input) => {
                if let MemberInput::NodeClosed { session } = &input {
                    self.nodes.remove(session);
                }
                inputs.push(input);
            }
            MemberEvent::Call(request, deadline, answer) => {
                let call = CallId(self.next_call);
                self.next_call += 1;
                self.calls.insert(call, answer);
                inputs.push(MemberInput::Call { call, request, deadline });
            }
            MemberEvent::NodeOpened(session, registration, sender) => {
                self.nodes.insert(session, sender);
                inputs.push(MemberInput::NodeOpened { session, registration });
                inputs.push(MemberInput::NodeRoom { session, messages: NODE_QUEUE });
            }
            MemberEvent::Raft => self.notice.taken(),
            MemberEvent::Stop => return false,
        }
        true
    }

    /// Opens queues to all present members and closes those to former ones.
    fn find_members(&self, members: &MemberAddresses) {
        // First, as the tasks that connect need this member's own address.
        self.told_members.send_replace(Arc::new(members.clone()));
        self.peers.follow(self.ways.me, members, |peer, address, messages| {
            // The queue has room for twice as many members as there can be.
            self.ways.dials.try_send(Dial { peer, address: address.into(), messages }).is_ok()
        });
    }

    fn carry_out(&mut self, output: MemberOutput) -> Option<MemberInput> {
        match output {
            MemberOutput::Raft { to, bytes } => self.peers.send(to, bytes.into()),
            MemberOutput::Answer { call, result } => {
                if let Some(answer) = self.calls.remove(&call) {
                    // The caller may have gone.
                    answer.send(*result).ok();
                }
            }
            MemberOutput::Node { session, term, message } => {
                let order = Order { term, message };
                let node = self.nodes.get(&session);
                let sent = node.is_some_and(|node| node.try_send(Ok(order)).is_ok());
                if !sent && self.nodes.remove(&session).is_some() {
                    tracing::warn!("node stream closed: the node does not read its messages");
                    return Some(MemberInput::NodeClosed { session });
                }
            }
            MemberOutput::CloseNode { session, error } => {
                if let Some(node) = self.nodes.remove(&session) {
                    // If the queue is full, the end of the stream has to suffice.
                    node.try_send(Err(error.to_status())).ok();
                }
            }
            MemberOutput::Probe { node, network, address } => {
                // If the queue is full, the probe is due again soon.
                self.ways.probes.try_send(Probe { node, network, address }).ok();
            }
            MemberOutput::Members(members) => self.find_members(&members),
            MemberOutput::Published(published) => {
                self.published_out.send_replace(published);
            }
            MemberOutput::Leader { leader, serving } => {
                self.told.send_replace(Leadership { leader, serving });
            }
        }
        None
    }
}

#[cfg(test)]
pub(crate) mod tests;
