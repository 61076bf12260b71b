//! The task between a restoring volume's users and its [`crate::task`]. It drives the [`RestoreGate`].
//!
//! It takes the place of the volume's channels, so the library and all exports pass through it, and other volumes never
//! do. It reads the bitmap only after the control plane has confirmed that the restore goes on: a saved token may be
//! older than a growth that has put data there. So may a control plane that was restored from a backup: the header tells.

use super::restore_source::{RestoreSource, SourceAnswer};
use crate::control::ControlPlane;
use crate::device::{
    BlockDevice, Command, Completion, Content, Io, IoError, SUBMISSIONS_MAX, Sink, Submission,
};
use crate::encryption::VolumeCipher;
use crate::task::{BYTES_IN_PROGRESS_MAX, CopyError, TaskRequest, fail_queued};
use ashlar_client_core::restore::{GateEffect, GateWrite, RestoreGate};
use ashlar_client_core::{OpId, PARTS_MAX, Progress, WaitPolicy};
use ashlar_env::clock::{Clock, SystemClock};
use ashlar_env::task::{Task, spawn_named};
use ashlar_types::restore::Bitmap;
use ashlar_types::{Generation, Time, VolumeId};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot, watch};

/// How often progress is reported, and timeouts are checked.
const TICK: Duration = Duration::from_secs(1);
/// No further batch is accepted while the gate holds this many requests: it looks at all of them in each turn.
const HELD_MAX: usize = 256;
/// Set in the tag of a zeroing that takes space.
const TAKES_SPACE: u64 = 1 << 63;

/// Puts the layer before a volume, whose channels it replaces.
pub(super) fn insert(
    attached: (ControlPlane, VolumeId, Generation),
    cipher: Option<Arc<VolumeCipher>>,
    policy: WaitPolicy,
    (device, asks, progress): (
        &mut BlockDevice,
        &mut mpsc::Sender<TaskRequest>,
        &mut watch::Receiver<Progress>,
    ),
) -> Task<()> {
    let stored = device.clone();
    let (queue_out, queue) = mpsc::channel(SUBMISSIONS_MAX);
    device.queue = queue_out;
    let (asks_out, asks_in) = mpsc::channel(16);
    let (progress_out, progress_in) = watch::channel(*progress.borrow());
    let sink = Arc::new(LayerSink::default());
    let layer = RestoreLayer {
        gate: RestoreGate::new(stored.size_bytes()),
        size_bytes: stored.size_bytes(),
        volume: attached.1,
        header: None,
        source: RestoreSource::new(attached, cipher),
        phase: RestorePhase::Asking,
        policy,
        queue,
        progress: progress_out,
        stored,
        stored_asks: std::mem::replace(asks, asks_out),
        stored_progress: std::mem::replace(progress, progress_in),
        sink: sink.clone(),
        outgoing: Vec::new(),
        last_tag: 0,
        requests: BTreeMap::new(),
        bytes: 0,
        own: BTreeMap::new(),
        to_repeat: Vec::new(),
        effects: Vec::new(),
        failed: None,
        closing: None,
    };
    spawn_named("client-restore", layer.run(asks_in, sink)).abort_on_drop()
}

/// Holds at most one completion for each open request.
#[derive(Debug, Default)]
struct LayerSink(Mutex<Vec<Completion>>, Notify);

impl LayerSink {
    fn lock(&self) -> MutexGuard<'_, Vec<Completion>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn next_batch(&self) -> Vec<Completion> {
        self.1.notified().await;
        std::mem::take(&mut self.lock())
    }
}

impl Sink for LayerSink {
    fn complete(&self, completions: &mut Vec<Completion>) {
        self.lock().append(completions);
        self.1.notify_one();
    }

    fn takes_space(&self, tag: u64) -> bool {
        tag & TAKES_SPACE != 0
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RestorePhase {
    /// The control plane has not said yet whether the restore goes on.
    Asking,
    Filling,
    Finished,
}

struct UserRequest {
    sink: Arc<dyn Sink>,
    tag: u64,
    since: Time,
    bytes: usize,
    takes_space: bool,
}

struct RestoreLayer {
    gate: RestoreGate,
    /// When the volume was attached.
    size_bytes: u64,
    volume: VolumeId,
    header: Option<Vec<u8>>,
    source: RestoreSource,
    phase: RestorePhase,
    policy: WaitPolicy,
    queue: mpsc::Receiver<Submission>,
    progress: watch::Sender<Progress>,
    /// The volume as it is stored. Its description and size are those that users see.
    stored: BlockDevice,
    stored_asks: mpsc::Sender<TaskRequest>,
    stored_progress: watch::Receiver<Progress>,
    sink: Arc<dyn Sink>,
    /// The next batch for the volume.
    outgoing: Vec<Command>,
    last_tag: u64,
    requests: BTreeMap<OpId, UserRequest>,
    bytes: usize,
    /// The gate's writes, and the read of the bitmap, by tag.
    own: BTreeMap<u64, (Option<GateWrite>, Io)>,
    /// Those that have failed, until the next tick.
    to_repeat: Vec<(Option<GateWrite>, Io)>,
    effects: Vec<GateEffect>,
    /// Every request fails with this.
    failed: Option<IoError>,
    closing: Option<oneshot::Sender<()>>,
}

impl RestoreLayer {
    async fn run(mut self, mut asks: mpsc::Receiver<TaskRequest>, completions: Arc<LayerSink>) {
        let (mut tick, stored) = (tokio::time::interval(TICK), self.stored.queue.clone());
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        while self.closing.is_none() || !self.requests.is_empty() || !self.queue.is_empty() {
            let has_room = self.requests.len() < PARTS_MAX
                && self.bytes < BYTES_IN_PROGRESS_MAX
                && self.gate.held().nth(HELD_MAX).is_none();
            tokio::select! {
                Ok(place) = stored.reserve(), if !self.outgoing.is_empty() => {
                    let commands = std::mem::take(&mut self.outgoing);
                    place.send(Submission { commands, sink: self.sink.clone() });
                }
                batch = completions.next_batch() => batch.into_iter().for_each(|one| self.on_completion(one)),
                Some(batch) = self.queue.recv(), if has_room => self.on_submission(batch),
                answer = self.source.next() => self.on_answer(answer),
                changed = self.stored_progress.changed() => if changed.is_err() { return },
                ask = asks.recv() => if self.on_ask(ask).await.is_break() { break },
                _ = tick.tick() => self.on_tick(),
            }
            self.finish_turn();
        }
        // Only the gate's own writes can be left, and the next attachment repeats them.
        let (answer, ended) = oneshot::channel();
        self.stored_asks.send(TaskRequest::GiveUp(answer)).await.ok();
        ended.await.ok();
    }

    async fn on_ask(&mut self, ask: Option<TaskRequest>) -> ControlFlow<()> {
        let forwarded = match ask {
            None => return ControlFlow::Break(()),
            Some(TaskRequest::GiveUp(answer)) => {
                (self.closing, self.failed) = (Some(answer), Some(IoError::GivenUp));
                return ControlFlow::Break(());
            }
            Some(TaskRequest::Close(answer)) => {
                self.closing = Some(answer);
                TaskRequest::EndCopy
            }
            Some(TaskRequest::Status(answer)) => {
                let (ask, status) = oneshot::channel();
                self.stored_asks.send(TaskRequest::Status(ask)).await.ok();
                let mut status = status.await.unwrap_or_default();
                status.requests = self.requests.len();
                let held = self.oldest_held().map(|(_, since)| since);
                let passed = status.waiting_since.filter(|_| !self.requests.is_empty());
                status.waiting_since = held.into_iter().chain(passed).min();
                if let Some(IoError::Fenced(fence)) = self.failed {
                    status.fenced.get_or_insert(fence);
                }
                answer.send(status).ok();
                return ControlFlow::Continue(());
            }
            // A copy reads what is stored.
            Some(TaskRequest::Copy(answer)) if self.gate.absent_bytes() != Some(0) => {
                answer.send(Err(CopyError::Restoring)).ok();
                return ControlFlow::Continue(());
            }
            Some(other) => other,
        };
        self.stored_asks.send(forwarded).await.ok();
        ControlFlow::Continue(())
    }

    fn on_submission(&mut self, Submission { commands, sink }: Submission) {
        let since = Time::from_nanos(SystemClock.now_nanos());
        for Command { tag, io } in commands {
            if let Some(error) = self.refusal(&io) {
                sink.complete(&mut vec![Completion { tag, result: Err(error) }]);
                continue;
            }
            let (bytes, takes_space) = match &io {
                Io::Read { len, .. } => (*len as usize, false),
                Io::Write { data, .. } => (data.len(), false),
                Io::Zero { .. } => (0, sink.takes_space(tag)),
                Io::Survey { .. } | Io::Flush => (0, false),
            };
            self.last_tag += 1;
            self.bytes += bytes;
            let request = UserRequest { sink: sink.clone(), tag, since, bytes, takes_space };
            self.requests.insert(OpId(self.last_tag), request);
            self.gate.submit(OpId(self.last_tag), io);
        }
    }

    fn refusal(&self, io: &Io) -> Option<IoError> {
        let is_outside = |(offset, len): (u64, u64)| {
            len == 0 || offset.saturating_add(len) > self.stored.size_bytes()
        };
        if io.range().is_some_and(is_outside) {
            Some(IoError::OutOfRange)
        } else if io.writes() && self.stored.info.read_only {
            Some(IoError::ReadOnly)
        } else {
            self.failed
        }
    }

    fn on_completion(&mut self, Completion { tag, result }: Completion) {
        let op = OpId(tag & !TAKES_SPACE);
        match (self.own.remove(&tag), result) {
            (None, Ok(content)) => self.gate.on_passed(op, content, &mut self.effects),
            (None, Err(error)) => self.complete(op, Err(error)),
            (Some((None, _)), Ok(content)) => {
                self.gate.on_hidden_blocks(&content.into_bytes(), self.header.as_deref());
            }
            (Some((Some(write), _)), Ok(_)) => self.gate.on_stored(write, &mut self.effects),
            (Some((write, io)), Err(IoError::TimedOut | IoError::Damaged)) => {
                self.to_repeat.push((write, io))
            }
            (Some(_), Err(error)) => self.fail(error),
        }
    }

    fn on_answer(&mut self, answer: SourceAnswer) {
        match answer {
            SourceAnswer::Fetched(offset, data) => {
                self.gate.on_fetched(offset, data, &mut self.effects)
            }
            SourceAnswer::Listed(data, end) => self.gate.on_listed(data, end),
            SourceAnswer::Restoring { has_header } if self.phase == RestorePhase::Asking => {
                self.phase = RestorePhase::Filling;
                let offset = self.size_bytes;
                self.header = has_header.then(|| Bitmap::header(offset, Some(self.volume)));
                let len = Bitmap::stored_bytes(offset, has_header) - offset;
                self.submit_own(None, Io::Read { offset, len: len.try_into().unwrap_or(u32::MAX) });
            }
            SourceAnswer::Finished => {
                self.phase = RestorePhase::Finished;
                self.gate.on_bitmap(Vec::new());
                // With the new token, a daemon resumes without this layer and without the control plane.
                self.stored_asks.try_send(TaskRequest::Restored).ok();
            }
            SourceAnswer::Ended(error) => self.fail(error),
            SourceAnswer::Restoring { .. } | SourceAnswer::Nothing => {}
        }
    }

    fn on_tick(&mut self) {
        for (write, io) in std::mem::take(&mut self.to_repeat) {
            self.submit_own(write, io);
        }
        if self.phase != RestorePhase::Finished && self.failed.is_none() {
            self.source.report(self.gate.absent_bytes());
        }
        let WaitPolicy::EioAfter(limit) = self.policy else { return };
        let now = Time::from_nanos(SystemClock.now_nanos());
        while let Some((op, _)) = self.oldest_held().filter(|(_, since)| now.since(*since) >= limit)
        {
            self.complete(op, Err(IoError::TimedOut));
        }
    }

    fn oldest_held(&self) -> Option<(OpId, Time)> {
        self.gate.held().filter_map(|op| Some((op, self.requests.get(&op)?.since))).min()
    }

    fn finish_turn(&mut self) {
        if self.failed.is_none() {
            self.gate.advance(&mut self.effects);
            if self.gate.wants_listing() {
                self.source.list();
            }
        }
        for effect in std::mem::take(&mut self.effects) {
            match effect {
                GateEffect::Complete(op, content) => self.complete(op, Ok(content)),
                _ if self.failed.is_some() => {}
                GateEffect::Pass(op, io) => {
                    let takes_space =
                        self.requests.get(&op).is_some_and(|request| request.takes_space);
                    self.outgoing.push(Command {
                        tag: op.0 | if takes_space { TAKES_SPACE } else { 0 },
                        io,
                    });
                }
                GateEffect::Store(write, io) => self.submit_own(Some(write), io),
                GateEffect::Fetch(range) => self.source.fetch(range),
            }
        }
        // The background does not count: nobody waits for it.
        let mut progress = Progress { is_settled: true, ..Progress::default() };
        if !self.requests.is_empty() {
            progress = *self.stored_progress.borrow();
            progress.oldest = self.oldest_held().or(progress.oldest);
        }
        self.progress.send_if_modified(|known| std::mem::replace(known, progress) != progress);
    }

    fn submit_own(&mut self, write: Option<GateWrite>, io: Io) {
        self.last_tag += 1;
        self.own.insert(self.last_tag, (write, io.clone()));
        self.outgoing.push(Command { tag: self.last_tag, io });
    }

    fn complete(&mut self, op: OpId, result: Result<Content, IoError>) {
        if result.is_err() {
            self.gate.forget(op);
        }
        if let Some(UserRequest { sink, tag, bytes, .. }) = self.requests.remove(&op) {
            self.bytes -= bytes;
            sink.complete(&mut vec![Completion { tag, result }]);
        }
    }

    fn fail(&mut self, error: IoError) {
        let error = *self.failed.get_or_insert(error);
        while let Some(op) = self.requests.keys().next().copied() {
            self.complete(op, Err(error));
        }
    }
}

/// Every request gets its completion, also when the task is aborted.
impl Drop for RestoreLayer {
    fn drop(&mut self) {
        self.fail(IoError::Closed);
        fail_queued(&mut self.queue, self.failed.unwrap_or(IoError::Closed));
        if let Some(closing) = self.closing.take() {
            closing.send(()).ok();
        }
    }
}
