//! The thread that owns the member: waits for inputs, passes them to the member, executes its outputs.
//!
//! Raft has its own thread ([`RaftThread`]), so that the member's work never delays a heartbeat.
//!
//! This is a thread because the member blocks on disk writes. With in-memory disks, a task is enough
//! ([`MemberExecutor`]). All queues to and from the member are bounded. When one is full, calls are rejected, Raft
//! messages are dropped (Raft tolerates loss) and nodes wait; the stream of a node that does not read is closed (the
//! node then reconnects).

mod notice;
pub(crate) mod probe;
mod raft_thread;
pub(crate) mod survival;

use crate::admission::INPUTS_MAX;
use crate::clock::now;
use crate::machine::notice::RaftWakeup;
use crate::machine::probe::Probe;
use crate::machine::raft_thread::{PeerQueues, RaftThread};
use crate::member::{
    CallId, Member, MemberAddresses, MemberError, MemberInput, MemberOutput, MemberReply,
    NODE_QUEUE, NodeDetails, PublishedZone, RaftInput, Reply, Request, SessionKey, TICK_MILLIS,
    ThrottledCall, ZoneBackup,
};
use ashlar_controlplane_core::admission::caller::CallerId;
use ashlar_controlplane_member::admission::Overload;
use ashlar_env::task::{spawn_named, spawn_thread};
use ashlar_proto::drill;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::token::RelayKey;
use ashlar_proto::v1::FaultKind;
use ashlar_proto::v1::{LimitedVolume, ZoneStamp};
use ashlar_types::Time;
use ashlar_types::message::cluster::{ControlDown, ControlUp, Order, Registration};
use ashlar_zone_raft::EncodedMessage;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;
use tonic::Status;

/// Maximum inputs per batch.
const BATCH_MAX: usize = 512;
/// Capacity of the queue for node messages. Small, because each message may cover a thousand chunks, and other nodes'
/// heartbeats queue behind it. When it is full, streams wait in turn.
const NODE_MESSAGES_MAX: usize = 32;
/// Maximum chunks in node messages per batch: some ten milliseconds of work. So calls are still answered, however much
/// nodes report.
const NODE_CHUNKS_PER_BATCH: usize = 2_048;

/// Polls without a turn of the member after which it counts as stalled, for example on a hung disk. Raft counts the
/// same turns, and gives up leadership after that time.
const STALLED_AFTER_POLLS: u32 = 10;
/// Poll interval of the stall check.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Interval between the ticks of a member that they have no work for. It adds to the staleness that a follower reports.
const QUIET_TICK: Duration = Duration::from_millis(300);

/// What runs the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberExecutor {
    /// A thread of its own.
    Thread,
    /// An async task: the member must never block.
    Task,
}

/// The queue to one node. The node's stream task converts messages to the wire format, to offload the member.
pub(crate) type NodeSender = mpsc::Sender<Result<(Order, Option<ZoneStamp>, VolumeNews), Status>>;
/// What a message to a node carries besides its order.
type VolumeNews = (Vec<LimitedVolume>, Vec<ashlar_proto::v1::KeptDescriptor>, Vec<Vec<u8>>);

/// The reply channel of a call. The waiting task does the expensive part of the conversion to the wire format.
type ReplySender = oneshot::Sender<Result<MemberReply, ApiError>>;

/// What the thread receives.
enum MemberEvent {
    Input(MemberInput),
    Call(Request, CallerId, Time, ReplySender),
    Throttle(ThrottledCall, CallerId, oneshot::Sender<ApiError>),
    NodeOpened(SessionKey, Registration, NodeDetails, NodeSender),
    Backup(oneshot::Sender<ZoneBackup>),
    /// The Raft thread has output for the member.
    Raft,
    Stop,
}

impl MemberEvent {
    /// How many chunks a node's message covers, its own or relayed for a peer without a stream.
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

/// The leader, as known to this member.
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
    /// Node messages have their own queue, so that a flood of them delays no other input.
    of_nodes: mpsc::Sender<MemberEvent>,
    /// To the thread that serves Raft, if there is one.
    raft: Option<SyncSender<RaftInput>>,
    leadership: watch::Receiver<Leadership>,
    members: watch::Receiver<Arc<MemberAddresses>>,
    published_zones: watch::Receiver<Option<Arc<PublishedZone>>>,
    numbers: Arc<AtomicU64>,
    /// How many turns the member has taken.
    turns: Arc<AtomicU64>,
    /// See [`Member::relay_key`].
    pub(crate) relay_key: Arc<OnceLock<RelayKey>>,
}

/// Answers that take seconds get one core.
static SLOW_ANSWERS: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(1);

impl MemberHandle {
    /// Sends an input to the member. False if the queue is full or the member has stopped.
    pub(crate) fn input(&self, input: MemberInput) -> bool {
        self.events.try_send(MemberEvent::Input(input)).is_ok()
    }

    /// Queues a node's input, waiting while the queue is full. False if the member has stopped.
    pub(crate) async fn of_node(&self, input: MemberInput) -> bool {
        self.of_nodes.send(MemberEvent::Input(input)).await.is_ok()
    }

    /// Hands over a message of another member. False if the queue is full or the member has stopped.
    pub(crate) fn raft(&self, peer: u64, bytes: Bytes) -> bool {
        match &self.raft {
            _ if drill::has(FaultKind::CutPrimary) => true,
            Some(raft) => {
                raft.try_send(RaftInput::Message { peer, bytes, came: now().time }).is_ok()
            }
            None => self.input(MemberInput::Raft { peer, bytes }),
        }
    }

    /// The connection to another member is interrupted.
    pub(crate) fn peer_unreachable(&self, peer: u64) {
        // Safe to drop if the queue is full: there is enough other work.
        match &self.raft {
            Some(raft) => drop(raft.try_send(RaftInput::Unreachable { peer })),
            None => drop(self.input(MemberInput::PeerUnreachable { peer })),
        }
    }

    /// Opens a node's stream.
    pub(crate) async fn node_opened(
        &self,
        registration: Registration,
        details: NodeDetails,
        sender: NodeSender,
    ) -> Result<SessionKey, ApiError> {
        let session = SessionKey(self.numbers.fetch_add(1, Ordering::Relaxed));
        let opened = MemberEvent::NodeOpened(session, registration, details, sender);
        self.of_nodes.send(opened).await.map_err(|_| shutting_down())?;
        Ok(session)
    }

    /// Makes a call. The reply comes before `within` has passed, or is a deadline error.
    pub(crate) async fn call(
        &self,
        request: Request,
        caller: CallerId,
        within: Duration,
    ) -> Result<Reply, ApiError> {
        let (sender, answer) = oneshot::channel();
        let deadline = now().time + within;
        self.send(MemberEvent::Call(request, caller, deadline, sender))?;
        let slow = match answer.await.unwrap_or_else(|_| Err(shutting_down()))? {
            answer if answer.is_slow() => Box::new(answer),
            answer => return Ok(answer.finish()),
        };
        let turn = SLOW_ANSWERS.acquire().await;
        let finish = move || (turn, slow.finish()).1;
        tokio::task::spawn_blocking(finish).await.map_err(|_| shutting_down())
    }

    /// The refusal of a throttle, if any, for a call that the member does not answer. A member that hangs stops none.
    pub(crate) async fn throttle(&self, call: ThrottledCall, caller: CallerId) -> Option<ApiError> {
        let (sender, refusal) = oneshot::channel();
        self.send(MemberEvent::Throttle(call, caller, sender)).ok()?;
        timeout(CHECK_EVERY, refusal).await.ok()?.ok()
    }

    /// The member's state. It does nothing else meanwhile.
    pub(crate) async fn backup(&self) -> Result<ZoneBackup, ApiError> {
        let (sender, backup) = oneshot::channel();
        self.send(MemberEvent::Backup(sender))?;
        backup.await.map_err(|_| shutting_down())
    }

    /// Subscribes to what [`Self::members`] returns.
    pub(crate) fn members_watch(&self) -> watch::Receiver<Arc<MemberAddresses>> {
        self.members.clone()
    }

    /// Inputs and messages of nodes that wait for the member.
    pub(crate) fn queued(&self) -> usize {
        [&self.events, &self.of_nodes]
            .iter()
            .map(|queue| queue.max_capacity() - queue.capacity())
            .sum()
    }

    fn send(&self, event: MemberEvent) -> Result<(), ApiError> {
        self.events.try_send(event).map_err(|error| match error {
            TrySendError::Full(_) => Overload::Inputs.into(),
            TrySendError::Closed(_) => shutting_down(),
        })
    }

    /// Subscribes to leadership changes.
    pub(crate) fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    /// The addresses of members, as far as this one knows them.
    pub(crate) fn members(&self) -> Arc<MemberAddresses> {
        self.members.borrow().clone()
    }

    /// Subscribes to the state for watchers, which is published while [`MemberInput::Watched`] keeps arriving.
    pub(crate) fn published_zones(&self) -> watch::Receiver<Option<Arc<PublishedZone>>> {
        self.published_zones.clone()
    }

    /// Returns once the member is stalled.
    pub(crate) async fn wait_until_stalled(&self) {
        let (mut last, mut looks) = (self.turns.load(Ordering::Relaxed), 0);
        // A pause of the whole process counts as one poll.
        while looks <= STALLED_AFTER_POLLS {
            tokio::time::sleep(CHECK_EVERY).await;
            let turns = self.turns.load(Ordering::Relaxed);
            looks = if turns == last { looks + 1 } else { 0 };
            last = turns;
        }
    }

    /// Stops the thread after it has handled the queued events.
    pub(crate) async fn stop(&self) {
        // A full queue drains within milliseconds.
        if self.events.send(MemberEvent::Stop).await.is_err() {
            tracing::debug!("the member has already stopped");
        }
    }
}

fn shutting_down() -> ApiError {
    ApiError::new(Reason::ShuttingDown, "this member is shutting down; try another one")
}

/// Starts the member. The receiver gets the result when it stops: an error if it failed.
pub(crate) fn start(
    member: Member,
    ways: OutputChannels,
    executor: MemberExecutor,
) -> std::io::Result<(MemberHandle, oneshot::Receiver<Result<(), MemberError>>)> {
    let (to_member, events) = mpsc::channel(INPUTS_MAX);
    let (from_nodes, of_nodes) = mpsc::channel(NODE_MESSAGES_MAX);
    let inbox = Inbox { events, of_nodes };
    let (leadership_sender, leadership) = watch::channel(Leadership::default());
    // Peers may send messages before the member has any output.
    let (members_sender, members) = watch::channel(Arc::new(member.members()));
    let (published_out, published_zones) = watch::channel(None);
    let (ended, end) = oneshot::channel();
    let peers = PeerQueues::default();
    let notice = Arc::new(RaftWakeup::new());
    let (raft_thread, raft) = match executor {
        MemberExecutor::Task => (None, None),
        MemberExecutor::Thread => {
            let wake = wake(to_member.downgrade(), Arc::clone(&notice));
            let (thread, raft) = RaftThread::start(member.shared_raft(), peers.clone(), wake)?;
            (Some(thread), Some(raft))
        }
    };
    let turns = member.shared_raft().turns();
    let relay_key = Arc::default();
    let machine = MemberLoop {
        member,
        executor,
        ways,
        peers,
        notice,
        leadership_sender,
        members_sender,
        published_out,
        calls: BTreeMap::new(),
        nodes: BTreeMap::new(),
        next_call: 0,
        relay_key: Arc::clone(&relay_key),
    };
    if raft_thread.is_some() {
        // Done before the member replays its log, so that Raft participates meanwhile.
        machine.update_member_queues(&machine.member.members());
    }
    let life = async move {
        let result = machine.run(inbox).await;
        if let Some(thread) = raft_thread {
            thread.stop();
        }
        if let Err(error) = &result {
            tracing::error!(%error, "fatal error; this member is stopping");
        }
        // The receiver is gone only if the server has stopped before.
        ended.send(result).ok();
    };
    match executor {
        MemberExecutor::Thread => {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
            spawn_thread("zone-member", move || runtime.block_on(life))?;
        }
        MemberExecutor::Task => drop(spawn_named("zone-member", life)),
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
        relay_key,
    };
    Ok((handle, end))
}

/// Wakes the member to collect Raft's output, unless a wake-up is pending.
fn wake(events: mpsc::WeakSender<MemberEvent>, notice: Arc<RaftWakeup>) -> impl Fn() {
    move || {
        // If its queue is full, the member collects the output on its next tick at the latest.
        notice.notify(|| {
            events.upgrade().is_some_and(|queue| queue.try_send(MemberEvent::Raft).is_ok())
        });
    }
}

/// The member's input queues.
struct Inbox {
    events: mpsc::Receiver<MemberEvent>,
    of_nodes: mpsc::Receiver<MemberEvent>,
}

impl Inbox {
    /// Waits for events and takes one batch, node messages last. False if no sender is left.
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
        while chunks < NODE_CHUNKS_PER_BATCH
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
    executor: MemberExecutor,
    ways: OutputChannels,
    peers: PeerQueues,
    /// Whether [`MemberEvent::Raft`] is in the queue.
    notice: Arc<RaftWakeup>,
    leadership_sender: watch::Sender<Leadership>,
    members_sender: watch::Sender<Arc<MemberAddresses>>,
    published_out: watch::Sender<Option<Arc<PublishedZone>>>,
    calls: BTreeMap<CallId, ReplySender>,
    nodes: BTreeMap<SessionKey, NodeSender>,
    next_call: u64,
    relay_key: Arc<OnceLock<RelayKey>>,
}

impl MemberLoop {
    async fn run(mut self, mut inbox: Inbox) -> Result<(), MemberError> {
        let mut last_tick = now().time;
        let (mut events, mut inputs, mut outputs) = (Vec::new(), Vec::new(), Vec::new());
        loop {
            let next_tick = last_tick + self.tick_interval();
            let wait = if self.member.has_ready_calls() {
                Duration::ZERO
            } else {
                next_tick.since(now().time)
            };
            let mut is_running = inbox.next(wait, &mut events).await;
            drill::stand_still();
            for event in events.drain(..) {
                is_running &= self.take(event, &mut inputs);
            }
            let now = now();
            if now.time >= next_tick {
                let room = |(session, node): (&SessionKey, &NodeSender)| MemberInput::NodeRoom {
                    session: *session,
                    messages: node.capacity(),
                };
                inputs.extend(self.nodes.iter().map(room));
                inputs.push(MemberInput::Tick);
                // Only one tick after a stall: while this process was paused, the silence of others meant nothing.
                last_tick = now.time;
            }
            self.member.handle_all(now, inputs.drain(..), &mut outputs)?;
            if let Some(key) = self.member.relay_key() {
                self.relay_key.get_or_init(|| key);
            }
            // Inputs that result from an output are handled in the next round.
            for output in outputs.drain(..) {
                inputs.extend(self.execute(output));
            }
            if !is_running {
                return self.member.close();
            }
        }
    }

    fn tick_interval(&self) -> Duration {
        // Without a thread of its own, Raft gets the member's ticks.
        let is_quiet = self.executor == MemberExecutor::Thread && !self.member.has_timed_work();
        if is_quiet { QUIET_TICK } else { Duration::from_millis(TICK_MILLIS) }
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
            MemberEvent::Call(request, caller, deadline, answer) => {
                let call = CallId(self.next_call);
                self.next_call += 1;
                self.calls.insert(call, answer);
                inputs.push(MemberInput::Call { call, caller, request, deadline });
            }
            MemberEvent::NodeOpened(session, registration, details, sender) => {
                self.nodes.insert(session, sender);
                inputs.push(MemberInput::NodeIntroduced { session, registration, details });
                inputs.push(MemberInput::NodeRoom { session, messages: NODE_QUEUE });
            }
            MemberEvent::Throttle(call, caller, refusal) => {
                self.member
                    .check_throttles_of(now(), &caller, &call)
                    .err()
                    .map(|error| refusal.send(error));
            }
            MemberEvent::Backup(answer) => drop(answer.send(self.member.backup())),
            MemberEvent::Raft => self.notice.taken(),
            MemberEvent::Stop => return false,
        }
        true
    }

    /// Opens queues to all present members and closes those to former ones.
    fn update_member_queues(&self, members: &MemberAddresses) {
        // First, as the tasks that connect need this member's own address.
        self.members_sender.send_replace(Arc::new(members.clone()));
        self.peers.follow(self.ways.me, members, |peer, address, messages| {
            // The queue has room for twice as many members as there can be.
            self.ways.dials.try_send(Dial { peer, address: address.into(), messages }).is_ok()
        });
    }

    fn send_to_node(
        &mut self,
        session: SessionKey,
        order: Order,
        news: VolumeNews,
    ) -> Option<MemberInput> {
        let stamp = self.member.stamp(order.term);
        self.nodes.get(&session)?.try_send(Ok((order, stamp, news))).err()?;
        self.nodes.remove(&session);
        tracing::warn!("node stream closed: the node is not reading its messages");
        Some(MemberInput::NodeClosed { session })
    }

    fn execute(&mut self, output: MemberOutput) -> Option<MemberInput> {
        match output {
            MemberOutput::Raft { to, bytes } => self.peers.send(to, bytes.into()),
            MemberOutput::Answer { call, result } => {
                if let Some(answer) = self.calls.remove(&call) {
                    // The caller may have gone.
                    answer.send(*result).ok();
                }
            }
            MemberOutput::Node { session, term, message } => {
                return self.send_to_node(session, Order { term, message }, VolumeNews::default());
            }
            MemberOutput::VolumeLimits { session, term, limits } => {
                let limited = limits.into_iter().map(|(volume, limits)| LimitedVolume {
                    volume: volume.to_string(),
                    limits: Some(limits.into()),
                    reserved_units: limits.reserved_units,
                    project: limits.project,
                });
                let order = Order { term, message: ControlDown::Configs(Vec::new()) };
                return self.send_to_node(
                    session,
                    order,
                    (limited.collect(), Vec::new(), Vec::new()),
                );
            }
            MemberOutput::Descriptors { session, term, kept } => {
                let order = Order { term, message: ControlDown::Configs(Vec::new()) };
                return self.send_to_node(session, order, (Vec::new(), kept, Vec::new()));
            }
            MemberOutput::LayerOrders { session, term, orders } => {
                let order = Order { term, message: ControlDown::Configs(Vec::new()) };
                let orders = orders.iter().map(ashlar_types::codec::encode).collect();
                return self.send_to_node(session, order, (Vec::new(), Vec::new(), orders));
            }
            MemberOutput::CloseNode { session, error } => {
                if let Some(node) = self.nodes.remove(&session) {
                    // If the queue is full, the node only sees the stream end.
                    node.try_send(Err(error.to_status())).ok();
                }
            }
            MemberOutput::Probe { node, network, address } => {
                // If the queue is full, the probe is due again soon.
                self.ways.probes.try_send(Probe { node, network, address }).ok();
            }
            MemberOutput::Members(members) => self.update_member_queues(&members),
            MemberOutput::Published(published) => {
                self.published_out.send_replace(published);
            }
            MemberOutput::Leader { leader, serving } => {
                self.leadership_sender.send_replace(Leadership { leader, serving });
            }
        }
        None
    }
}

#[cfg(test)]
pub(crate) mod tests;
