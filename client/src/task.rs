//! The task of a volume: drives the client's core and executes its effects in batches.
//!
//! One task owns the core. Each turn it feeds the pending inputs (submissions, messages, connection events, the map) to
//! the core, then writes once to every connection that has output, and sends every submitter one batch of completions.

mod base;
mod node_connection;
mod point_in_time;
mod poll;
mod rare;
mod requests;
mod wake_list;

use crate::activity::Activity;
use crate::connection::ClientIdentity;
use crate::control::{Attached, ControlError, ControlPlane};
use crate::device::{Command, Completion, Io, IoError, Sink, Submission};
use crate::encryption::VolumeCipher;
use crate::restore_report::report_finished;
use ashlar_client_core::{
    ClientEffect, ClientInput, ClientOutbox, OpId, Progress, ReleasedRequests, VolumeCore,
    VolumeStatus,
};
use ashlar_env::busy_poll::BusyPoll;
use ashlar_env::clock::{Clock, SystemClock};
use ashlar_env::task::spawn_named;
use ashlar_proto::frame::push_message;
use ashlar_proto::reason::{Reason, VOLUME_DELETED};
use ashlar_proto::token::is_restoring;
use ashlar_types::layers::SnapshotSession;
use ashlar_types::message::data::DataMessage;
use ashlar_types::{ChunkConfig, ChunkIndex, NodeId, SessionId, Time};
pub(crate) use base::BaseVolume;
use node_connection::NodeConnection;
use point_in_time::CopyInProgress;
pub(crate) use point_in_time::{CopyError, CopyStarter, PointInTimeReader};
use poll::{PollUpdate, poll_control_plane};
use rare::{RareInput, RareInputs};
use requests::OpenRequests;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{mpsc, oneshot, watch};
use wake_list::WakeList;

/// Limit on the data held for requests in progress; beyond it, submitters wait. More than 256 writes of 1 MiB, so that
/// a trim can pass a queue of that depth that waits for space.
pub(crate) const BYTES_IN_PROGRESS_MAX: usize = 320 << 20;
/// Maximum number of batches per turn, so that an endless stream of input does not delay completions.
const BATCHES_PER_TURN_MAX: usize = 64;
/// With more requests in flight, polling gains nothing: others are served while one waits for a wake-up.
const POLLED_DEPTH_MAX: usize = 4;
/// Timeout of one map request. The core decides whether to retry.
const MAP_WITHIN: Duration = Duration::from_secs(4);
/// How often the attachment's token is renewed: several times within its validity of a day.
const RENEW_EVERY: Duration = Duration::from_secs(6 * 60 * 60);
const NEVER: Time = Time::from_nanos(u64::MAX);

/// Requests to the task besides I/O.
#[derive(Debug)]
pub(crate) enum TaskRequest {
    /// Return the status.
    Status(oneshot::Sender<VolumeStatus>),
    /// End once no request is pending or queued; new ones are still served until then. Answered when the task has
    /// ended.
    Close(oneshot::Sender<()>),
    /// End now: what is in progress fails. Answered when the task has ended.
    GiveUp(oneshot::Sender<()>),
    /// Start a point-in-time copy while writes continue.
    Copy(oneshot::Sender<Result<PointInTimeReader, CopyError>>),
    /// Abort the copy and release its held writes: the volume is about to be closed.
    EndCopy,
    /// The restore has finished: fetch the map, and with it a token that says so.
    Restored,
}

/// Where the volume's data is, as far as known: what a client keeps on disk.
#[derive(Clone, Debug, Default)]
pub struct CachedMap {
    /// Newest configurations known.
    pub configs: Vec<ChunkConfig>,
    /// Addresses of nodes on the primary network.
    pub addresses: BTreeMap<NodeId, SocketAddr>,
    /// Newest token of the attachment.
    pub token: Vec<u8>,
    /// `ip:port` of the members of the control plane; empty if not known.
    pub members: Vec<String>,
}

/// Everything that the task owns.
pub(crate) struct VolumeTask {
    pub(crate) core: VolumeCore,
    pub(crate) identity: ClientIdentity,
    pub(crate) addresses: BTreeMap<NodeId, SocketAddr>,
    pub(crate) control: ControlPlane,
    pub(crate) queue: mpsc::Receiver<Submission>,
    /// Size of the volume, for exports.
    pub(crate) size: watch::Sender<u64>,
    /// Newest map, for the state on disk.
    pub(crate) cached_map: watch::Sender<Arc<CachedMap>>,
    /// For callers that wait for requests to complete.
    pub(crate) progress: watch::Sender<Progress>,
    pub(crate) activity: Arc<Activity>,
    /// Of an encrypted volume. The core sees only plaintext, and connections only ciphertext.
    pub(crate) cipher: Option<Arc<VolumeCipher>>,
    /// Called if the volume is a linked clone.
    pub(crate) open_base: base::OpenBase,
}

struct Running {
    task: VolumeTask,
    clock: SystemClock,
    busy_poll: BusyPoll,
    links: BTreeMap<NodeId, NodeConnection>,
    /// The nodes whose connections have something to receive.
    woken_links: WakeList<NodeId>,
    /// What one connection has received; kept for its allocation.
    received: Vec<ClientInput>,
    touched: Vec<NodeId>,
    requests: OpenRequests,
    /// Of a linked clone.
    base: Option<base::BaseReads>,
    /// The point-in-time copy in progress, if any.
    copy: Option<CopyInProgress>,
    /// Requests released by a copy that now wait for capacity in the core. Later requests do not overtake them.
    released: ReleasedRequests,
    completions: Vec<(Arc<dyn Sink>, Vec<Completion>)>,
    maps: mpsc::Sender<Result<Attached, ControlError>>,
    /// When the token is to be renewed.
    renew_at: Time,
    /// When the core gets its next tick.
    tick_at: Time,
    effects: ClientOutbox,
    map_version: u64,
    closing: Option<oneshot::Sender<()>>,
    /// The error for all requests that are unanswered at the end.
    last_error: IoError,
    /// The oldest request was slow at the last look.
    is_slow: bool,
    /// The volume was being restored when it was attached, and that is not known to have finished.
    is_restoring: bool,
}

impl VolumeTask {
    /// Runs until closed, or until all submitters are gone.
    pub(crate) async fn run(self, asks: mpsc::Receiver<TaskRequest>) {
        let (maps, maps_in) = mpsc::channel(1);
        let clock = SystemClock;
        let renew_at = Time::from_nanos(clock.now_nanos()) + RENEW_EVERY;
        let (news, news_in) = mpsc::channel(1);
        let attached = (self.identity.volume, self.identity.generation);
        let _around = poll_control_plane(
            self.control.clone(),
            attached,
            (self.size.subscribe(), Arc::clone(&self.activity)),
            self.cached_map.subscribe(),
            news,
        );
        let mut running = Running {
            is_restoring: is_restoring(&self.identity.token),
            task: self,
            base: None,
            clock,
            busy_poll: BusyPoll::adaptive(),
            links: BTreeMap::new(),
            woken_links: WakeList::new(),
            received: Vec::new(),
            touched: Vec::new(),
            requests: OpenRequests::default(),
            copy: None,
            released: ReleasedRequests::new(),
            completions: Vec::new(),
            maps,
            renew_at,
            tick_at: NEVER,
            effects: ClientOutbox::new(),
            map_version: 0,
            closing: None,
            last_error: IoError::Closed,
            is_slow: false,
        };
        let VolumeTask { core, control, identity, open_base, .. } = &running.task;
        let is_clone = control.link.is_none() && core.has_base(ChunkIndex(0));
        running.base =
            is_clone.then(|| base::BaseReads::new(*open_base, control.clone(), identity.volume));
        running.publish();
        running.run(RareInputs::new(maps_in, news_in, asks)).await;
    }
}

/// Closes the queue, and fails the requests in it. Does not wait.
pub(crate) fn fail_queued(queue: &mut mpsc::Receiver<Submission>, error: IoError) {
    let fail_batch = move |Submission { commands, sink }| {
        let fail = |command: Command| Completion { tag: command.tag, result: Err(error) };
        sink.complete(&mut commands.into_iter().map(fail).collect());
    };
    let mut queue = std::mem::replace(queue, mpsc::channel(1).1);
    queue.close();
    loop {
        match queue.try_recv() {
            Ok(submission) => fail_batch(submission),
            Err(TryRecvError::Disconnected) => return,
            Err(TryRecvError::Empty) => break,
        }
    }
    // A submitter may have reserved a place without filling it yet. Its requests must fail too, but it may keep the
    // place for any time, so another task waits for it.
    if tokio::runtime::Handle::try_current().is_ok() {
        spawn_named("client-drain", async move {
            while let Some(submission) = queue.recv().await {
                fail_batch(submission);
            }
        });
    }
}

/// The task may be aborted before it has run.
impl Drop for VolumeTask {
    fn drop(&mut self) {
        fail_queued(&mut self.queue, IoError::Closed);
    }
}

impl Running {
    async fn run(&mut self, mut rare: RareInputs) {
        let (mut now, mut nodes) = (self.now(), Vec::new());
        loop {
            if let Some(wait) = self.sooner_tick(now) {
                rare.set_alarm(wait);
            }
            let room = self.takes_more();
            let may_copy = self.copy.is_some() && self.task.core.has_room();
            tokio::select! {
                biased;
                () = poll_fn(|context| self.woken_links.poll_take(context, &mut nodes)) => {
                    now = self.now();
                    nodes.drain(..).for_each(|node| self.receive(now, node));
                }
                // Before submissions, because writes wait for it.
                step = point_in_time::next_step(self.copy.as_mut()), if may_copy => {
                    self.on_copy_step(step);
                    now = self.now();
                }
                submission = self.task.queue.recv(), if room => {
                    let Some(submission) = submission else { break };
                    now = self.now();
                    self.on_submission(now, submission);
                    for _ in 1..BATCHES_PER_TURN_MAX {
                        if !self.takes_more() { break }
                        let Ok(submission) = self.task.queue.try_recv() else { break };
                        self.on_submission(now, submission);
                    }
                }
                inputs = base::completed(self.base.as_mut()), if self.base.is_some() => {
                    now = self.now();
                    inputs.into_iter().for_each(|input| self.deliver(now, input));
                }
                input = rare.next() => {
                    if self.on_rare(input).is_break() {
                        break;
                    }
                    now = self.now();
                }
                () = self.busy_poll.keep_awake() => {}
            }
            self.tick_if_due(now);
            self.finish_turn();
            if self.closing.is_some() && self.is_quiet() {
                break;
            }
        }
    }

    /// Breaks if the task is to end at once.
    fn on_rare(&mut self, input: RareInput) -> ControlFlow<()> {
        match input {
            RareInput::Map(map) => self.on_map(map),
            RareInput::News(news) => self.on_poll_update(&news),
            RareInput::Ask(ask) => return self.on_ask(ask),
            RareInput::Alarm => {}
        }
        ControlFlow::Continue(())
    }

    fn on_ask(&mut self, ask: Option<TaskRequest>) -> ControlFlow<()> {
        match ask {
            Some(TaskRequest::Status(answer)) => self.reply_with_status(answer),
            Some(TaskRequest::Close(answer)) => {
                self.end_copy(CopyError::Closed);
                self.closing = Some(answer);
            }
            Some(TaskRequest::Copy(answer)) => {
                if answer.send(self.begin_copy()).is_err() {
                    tracing::debug!("the caller that wanted a copy is gone");
                }
            }
            Some(TaskRequest::Restored) => {
                self.is_restoring = false;
                self.refresh_map();
            }
            Some(TaskRequest::EndCopy) => self.end_copy(CopyError::Closed),
            Some(TaskRequest::GiveUp(answer)) => {
                self.closing = Some(answer);
                self.last_error = IoError::GivenUp;
                return ControlFlow::Break(());
            }
            None => return ControlFlow::Break(()),
        }
        ControlFlow::Continue(())
    }

    fn reply_with_status(&self, answer: oneshot::Sender<VolumeStatus>) {
        if answer.send(self.task.core.status()).is_err() {
            tracing::debug!("the caller that asked for the status is gone");
        }
    }

    fn now(&self) -> Time {
        Time::from_nanos(self.clock.now_nanos())
    }

    fn next_wake(&self, now: Time) -> Time {
        // If there is capacity for waiting requests, wake at once.
        let waiting = (self.requests.has_waiting() && self.has_room()).then_some(now);
        let others = [waiting, self.copy_due()].into_iter().flatten();
        self.task.core.next_wake(now).into_iter().chain(others).fold(self.renew_at, Time::min)
    }

    /// The time until the next tick, if it is due earlier than scheduled. New requests never postpone the tick, because
    /// others may need it for a retry.
    fn sooner_tick(&mut self, now: Time) -> Option<Duration> {
        let wake = self.next_wake(now);
        (wake < self.tick_at).then(|| {
            self.tick_at = wake;
            wake.since(self.now())
        })
    }

    fn tick_if_due(&mut self, now: Time) {
        if now >= self.tick_at {
            self.tick_at = NEVER;
            self.renew_if_due(now);
            self.handle(now, ClientInput::Tick);
            self.note_oldest(now);
        }
    }

    fn note_oldest(&mut self, now: Time) {
        self.is_slow = self.task.activity.on_oldest(now, self.task.core.oldest_wait());
    }

    /// Nodes that have not admitted this attachment yet accept only a token that has not expired.
    fn renew_if_due(&mut self, now: Time) {
        if now >= self.renew_at {
            self.renew_at = now + RENEW_EVERY;
            self.refresh_map();
        }
    }

    /// Whether the core can accept another request.
    fn has_room(&self) -> bool {
        self.released.is_empty()
            && self.task.core.has_room()
            && self.requests.bytes() < BYTES_IN_PROGRESS_MAX
    }

    /// Whether another batch may be taken.
    fn takes_more(&self) -> bool {
        self.has_room() && !self.requests.has_waiting()
    }

    fn is_quiet(&self) -> bool {
        self.requests.is_empty() && self.task.queue.is_empty()
    }

    fn on_submission(&mut self, now: Time, submission: Submission) {
        self.requests.accept(submission);
        self.begin_waiting(now);
    }

    /// Submits accepted requests to the core while it has capacity: one batch may exceed it.
    fn begin_waiting(&mut self, now: Time) {
        self.requests.now = now;
        while self.has_room()
            && let Some((op, request)) = self.requests.begin_next()
        {
            if let Some(request) = self.pass(now, op, request) {
                self.submit(now, op, request);
            }
        }
    }

    /// Handles what has happened on the connection to a node.
    fn receive(&mut self, now: Time, node: NodeId) {
        let Some(link) = self.links.get_mut(&node) else { return };
        let (session, mut inputs) = (link.session, std::mem::take(&mut self.received));
        let outcome = link.receive(&mut inputs);
        for input in inputs.drain(..) {
            if let (Some(base), ClientInput::Message { message, .. }) = (&self.base, &input)
                && let Some((id, holes)) = base::holes_in(message)
                && let Some(start) =
                    self.links.get_mut(&node).and_then(|link| link.over_base.remove(&id))
                && !holes.is_empty()
            {
                base.complete(input, start, (id, holes));
            } else {
                self.deliver(now, input);
            }
        }
        self.received = inputs;
        match outcome {
            Ok(is_writable) => self.touched.extend(is_writable.then_some(node)),
            Err(error) => {
                tracing::info!(%node, %session, %error, "no connection to the node");
                self.on_link_lost(now, node, session);
            }
        }
    }

    fn deliver(&mut self, now: Time, mut input: ClientInput) {
        if let Some(cipher) = &self.task.cipher
            && let ClientInput::Message { message: DataMessage::ReadDone { id, data }, .. } =
                &mut input
            && let Some(chunk) = self.task.core.chunk_of(*id)
        {
            cipher.open(self.place_of(chunk), data);
        }
        self.handle(now, input);
    }

    fn on_link_lost(&mut self, now: Time, node: NodeId, session: SessionId) {
        // The core may have ended this connection meanwhile, and dialled another.
        if self.links.get(&node).is_some_and(|link| link.session == session) {
            self.links.remove(&node);
            self.handle(now, ClientInput::LinkDown { node, session });
        }
    }

    fn on_map(&mut self, answer: Result<Attached, ControlError>) {
        let now = self.now();
        match answer {
            Ok(Attached { map, token }) => {
                // A restore never begins again, whatever a control plane has forgotten.
                if !token.is_empty() && (self.is_restoring || !is_restoring(&token)) {
                    self.task.identity.token = token;
                }
                self.task.addresses = map.addresses;
                self.task.control.learn(&map.members);
                // Order matters: the core first grows to cover the new chunks, then learns their nodes, and only then
                // do users see the new size.
                self.handle(now, ClientInput::Grow { geometry: map.geometry });
                self.handle(now, ClientInput::Map { configs: map.configs });
                self.publish();
                self.publish_size(map.geometry.size_bytes());
            }
            Err(error) => {
                tracing::info!(%error, "cannot get the map from the control plane");
                let input = match error {
                    ControlError::Refused(it) if it.metadata.contains_key(VOLUME_DELETED) => {
                        ClientInput::Deleted
                    }
                    _ if error.reason() == Some(Reason::VolumeNotFound) => ClientInput::NoVolume,
                    _ => ClientInput::MapFailed,
                };
                self.handle(now, input);
            }
        }
    }

    /// Submits a started request to the core.
    fn submit(&mut self, now: Time, op: OpId, request: Io) {
        let input = self.requests.input(op, request);
        self.handle(now, input);
    }

    /// Passes an input to the core, and executes the effects.
    fn handle(&mut self, now: Time, input: ClientInput) {
        self.requests.now = now;
        let mut effects = std::mem::take(&mut self.effects);
        let was_fenced = self.task.core.fenced().is_some();
        self.task.core.handle(now, input, &mut effects);
        if let Some(fence) = self.task.core.fenced().filter(|_| !was_fenced) {
            let volume = self.task.identity.volume;
            tracing::warn!(%volume, "the attachment has ended, and its requests fail from now on: {fence}");
        }
        for effect in effects.drain(..) {
            self.on_effect(effect);
        }
        self.effects = effects;
    }

    fn complete(&mut self, sink: Arc<dyn Sink>, completion: Completion) {
        match self.completions.iter_mut().find(|(s, _)| Arc::ptr_eq(s, &sink)) {
            Some((_, list)) => list.push(completion),
            None => self.completions.push((sink, vec![completion])),
        }
    }

    fn on_effect(&mut self, effect: ClientEffect) {
        match effect {
            ClientEffect::Send { node, session, mut message } => {
                if let (Some(cipher), DataMessage::Write { stamp, data, .. }) =
                    (&self.task.cipher, &mut message)
                {
                    cipher.seal(self.place_of(stamp.chunk.index), data);
                }
                if let Some(link) = self.links.get_mut(&node).filter(|l| l.session == session) {
                    if let DataMessage::Read { id, stamp, .. }
                    | DataMessage::BlockStatus { id, stamp, .. } = &mut message
                    {
                        let (core, index) = (&self.task.core, stamp.chunk.index);
                        if let Some(snapshot) = self.task.control.snapshot {
                            stamp.session = SnapshotSession { name: snapshot.number }.encode();
                        }
                        if let Some(of_clone) = &self.task.control.link {
                            stamp.session = SnapshotSession { name: of_clone.snapshot }.encode();
                        } else if core.has_base(index) {
                            let open = || {
                                let VolumeTask { open_base, control, .. } = &self.task;
                                base::BaseReads::new(
                                    *open_base,
                                    control.clone(),
                                    stamp.chunk.volume,
                                )
                            };
                            self.base.get_or_insert_with(open);
                            link.over_base
                                .insert(*id, u64::from(index.0) * core.geometry().chunk_bytes());
                        }
                    }
                    push_message(&message, &mut link.queue);
                    if self.touched.last() != Some(&node) {
                        self.touched.push(node);
                    }
                }
            }
            ClientEffect::Connect { node, session } => self.connect(node, session),
            ClientEffect::Disconnect { node, session } => {
                if self.links.get(&node).is_some_and(|link| link.session == session) {
                    self.links.remove(&node);
                }
            }
            ClientEffect::Complete { op, result } => {
                let result = result.map_err(IoError::from);
                let (sink, tag) =
                    self.requests.end(op, result.as_ref().err().copied(), &self.task.activity);
                self.complete(sink, Completion { tag, result });
            }
            ClientEffect::RefreshMap => self.refresh_map(),
        }
    }

    /// From the start of a chunk to the end of what users see.
    fn place_of(&self, chunk: ChunkIndex) -> Range<u64> {
        u64::from(chunk.0) * self.task.core.geometry().chunk_bytes()..*self.task.size.borrow()
    }

    fn connect(&mut self, node: NodeId, session: SessionId) {
        let (address, identity) =
            (self.task.addresses.get(&node).copied(), self.task.identity.clone());
        let waker = self.woken_links.waker(node);
        self.links.insert(node, NodeConnection::new((node, session), address, identity, waker));
    }

    fn refresh_map(&self) {
        let mut control = self.task.control.clone();
        let volume = self.task.identity.volume.to_string();
        let token = self.task.identity.token.clone();
        let known_epoch = self.task.core.configs().map(|config| config.epoch.0).max().unwrap_or(0);
        let maps = self.maps.clone();
        spawn_named("client-map", async move {
            let map = control.map_after(&volume, (&token, known_epoch), MAP_WITHIN).await;
            if maps.send(map).await.is_err() {
                tracing::debug!("ignoring a map received after close");
            }
        });
    }

    fn on_poll_update(&mut self, news: &PollUpdate) {
        match news {
            PollUpdate::Members(members) if self.task.control.learn(members) => self.publish(),
            PollUpdate::Members(_) => {}
            PollUpdate::Changed if self.task.core.fenced().is_some() => {}
            PollUpdate::Changed => self.refresh_map(),
            PollUpdate::Restoring => {
                let ClientIdentity { volume, generation, .. } = self.task.identity;
                if !self.is_restoring && !generation.is_readers() {
                    let control = self.task.control.clone();
                    spawn_named("client-restored", report_finished(control, volume, generation));
                }
            }
            PollUpdate::Credentials => {
                let ended: Vec<_> = self
                    .links
                    .iter_mut()
                    .filter_map(|(node, link)| (!link.holds()).then_some((*node, link.session)))
                    .collect();
                ended
                    .into_iter()
                    .for_each(|(node, session)| self.on_link_lost(self.now(), node, session));
            }
        }
    }

    /// Starts the requests that now fit, writes once to every connection that has output, and sends every submitter one
    /// batch of completions.
    fn finish_turn(&mut self) {
        self.resume_after_copies();
        if self.requests.has_waiting() {
            self.begin_waiting(self.now());
        }
        let mut touched = std::mem::take(&mut self.touched);
        if !touched.is_empty() || !self.completions.is_empty() {
            if self.requests.len() > POLLED_DEPTH_MAX {
                self.busy_poll.note_deep_queue();
            }
            self.busy_poll.note_request();
        }
        touched.sort_unstable();
        touched.dedup();
        for node in touched.drain(..) {
            self.write(node);
        }
        // A connection lost while writing may have given others something to send.
        if self.touched.is_empty() {
            self.touched = touched;
        }
        if self.is_slow && !self.completions.is_empty() {
            self.note_oldest(self.requests.now);
        }
        // Publish progress before completions: a caller may read it right after its request completes.
        let progress = self.task.core.progress();
        self.task.progress.send_if_modified(|known| std::mem::replace(known, progress) != progress);
        for (sink, mut list) in self.completions.drain(..) {
            sink.complete(&mut list);
        }
        if self.task.core.map_version() != self.map_version {
            self.publish();
        }
    }

    fn write(&mut self, node: NodeId) {
        let Some(link) = self.links.get_mut(&node) else { return };
        if let Err(error) = link.flush() {
            let session = link.session;
            tracing::info!(%node, %error, "connection lost while writing");
            self.on_link_lost(self.now(), node, session);
        }
    }

    fn publish(&mut self) {
        self.map_version = self.task.core.map_version();
        let cached_map = CachedMap {
            configs: self.task.core.configs().cloned().collect(),
            addresses: self.task.addresses.clone(),
            token: self.task.identity.token.clone(),
            members: self.task.control.members(),
        };
        self.task.cached_map.send_replace(Arc::new(cached_map));
    }

    /// The core's size may include the bitmap of a restore, which users do not see.
    fn publish_size(&self, visible_bytes: u64) {
        let size_bytes = self.task.core.geometry().size_bytes().min(visible_bytes);
        let is_news = self.task.size.send_if_modified(|known| {
            let is_larger = size_bytes > *known;
            *known = size_bytes.max(*known);
            is_larger
        });
        if is_news {
            tracing::info!(volume = %self.task.identity.volume, size_bytes, "the volume has grown");
        }
    }
}

/// Every request gets its completion, also when the task is aborted.
impl Drop for Running {
    fn drop(&mut self) {
        for (sink, tag) in self.requests.take_all() {
            sink.complete(&mut vec![Completion { tag, result: Err(self.last_error) }]);
        }
        fail_queued(&mut self.task.queue, self.last_error);
        if let Some(closing) = self.closing.take()
            && closing.send(()).is_err()
        {
            tracing::debug!("the caller that closed the volume is gone");
        }
    }
}
