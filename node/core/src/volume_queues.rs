//! A queue per volume in front of this node's primaries (docs/use/qos.md).
//!
//! A request waits first for its volume's limit (`limiter.rs`), then for room in its volume's window (`window.rs`).
//! Links, journals and disks serve in order of arrival. They need no scheduler, because the windows keep their queues
//! short. While a reservation is not met, other volumes also wait for their turn (`floors.rs`). Requests of a volume
//! that has no limit and no competitor (`contention.rs`) are not queued or tracked.
//!
//! To the protocol, a queued request is still on the network: it is checked when it leaves. The credit of a client's
//! connection bounds the queues.

use crate::outbox::{ConnectionId, Endpoint, NodeEffect, NodeOutbox};
use crate::stats::QueueState;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use ashlar_types::limit::IO_BLOCKS_MAX;
use ashlar_types::message::data::{DataMessage, RequestFence};
use ashlar_types::message::load::{IoLimit, LoadReport, ProjectUse, THROTTLED, VolumeUse};
use ashlar_types::{BLOCK_SIZE, NodeId, RequestId, Time, VolumeId};
use contention::Contention;
use core::time::Duration;
use floors::ReservedFloors;
use limiter::VolumeLimiter;
use window::{IoWindow, REQUEST_BYTES_MIN};

mod contention;
mod floors;
mod limiter;
mod window;

/// A request that takes longer leaves its window, so that a stuck chunk does not stop the volume's other chunks.
const OVERDUE_AFTER: Duration = Duration::from_millis(250);
/// Interval of [`THROTTLED`]: well within the 500 ms after which a client looks for another primary.
const NOTICE_EVERY: Duration = Duration::from_millis(150);
/// Unused queues and unanswered requests are forgotten after this time. Clients send a request again after 30 s.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(40);

/// A client's read, write or block status query.
#[derive(Debug)]
pub(crate) struct QueuedIo {
    pub(crate) connection: ConnectionId,
    pub(crate) id: RequestId,
    pub(crate) stamp: RequestFence,
    pub(crate) message: DataMessage,
    /// Of its content, or of its answer's.
    pub(crate) bytes: u64,
    /// When it entered its queue.
    queued: Time,
}

impl QueuedIo {
    pub(crate) fn new(
        connection: ConnectionId,
        id: RequestId,
        stamp: RequestFence,
        message: DataMessage,
    ) -> Self {
        let bytes = match &message {
            DataMessage::Read { range, .. } => range.count.min(IO_BLOCKS_MAX) as usize * BLOCK_SIZE,
            other => other.content_bytes(),
        };
        Self { connection, id, stamp, message, bytes: bytes as u64, queued: Time::ZERO }
    }

    pub(crate) const fn is_write(&self) -> bool {
        matches!(self.message, DataMessage::Write { .. })
    }
}

/// What a request's chunk would do with it now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Prospect {
    Served,
    /// It would wait for the chunk, so it needs no room in a window.
    Blocked,
    /// It can never be executed, so it needs no tokens either.
    Refused,
}

/// A request that has left its queue, and has no answer yet.
#[derive(Debug)]
struct AdmittedIo {
    volume: VolumeId,
    is_write: bool,
    since: Time,
    /// What it occupies of its window.
    bytes: u64,
    /// What the window held when it began.
    bytes_in_flight: u64,
    /// What it occupies of the window that volumes share beside reservations.
    shared_bytes: u64,
    /// Its project, if that has a reservation, and its size.
    served: (u64, u64),
}

#[derive(Debug, Default)]
struct VolumeQueue {
    limiter: VolumeLimiter,
    reads: IoWindow,
    writes: IoWindow,
    used: Time,
}

impl VolumeQueue {
    const fn window(&mut self, is_write: bool) -> &mut IoWindow {
        if is_write { &mut self.writes } else { &mut self.reads }
    }

    fn queued(&self) -> impl Iterator<Item = &QueuedIo> {
        self.limiter.queued().chain(&self.reads.waiting).chain(&self.writes.waiting)
    }

    fn is_empty(&self) -> bool {
        self.queued().next().is_none()
    }

    /// The next request that may begin, and what it occupies of its window. While it `is_held`, none that would be served may.
    fn pop(
        &mut self,
        now: Time,
        (is_contended, is_held): (bool, bool),
        prospect: impl Fn(&QueuedIo) -> Prospect,
    ) -> Option<(QueuedIo, u64)> {
        while let Some(io) = self.limiter.pop(now) {
            if io.bytes == 0 {
                return Some((io, 0));
            }
            self.window(io.is_write()).waiting.push_back(io);
        }
        let mut windows = [&mut self.reads, &mut self.writes];
        // With one request a turn, reads would starve writes.
        windows.sort_by_key(|window| window.waiting.front().map(|io| io.queued));
        windows.into_iter().find_map(|window| {
            let is_served = prospect(window.waiting.front()?) == Prospect::Served;
            let may_begin = !is_served || !is_held && (!is_contended || window.has_room(now));
            let io = window.waiting.pop_front_if(|_| may_begin)?;
            let bytes = if is_served { io.bytes.max(REQUEST_BYTES_MIN) } else { 0 };
            Some((io, bytes))
        })
    }
}

/// The limits and queues of all volumes.
#[derive(Debug, Default)]
pub(crate) struct VolumeQueues {
    contention: Contention,
    floors: ReservedFloors,
    limits: BTreeMap<VolumeId, IoLimit>,
    limit_changes: u64,
    queues: BTreeMap<VolumeId, VolumeQueue>,
    admitted: BTreeMap<(ConnectionId, RequestId), AdmittedIo>,
    /// Volumes that may have a request to begin.
    ready: Vec<VolumeId>,
    /// Volumes whose window rests, by the end of the rest.
    resting: BTreeSet<(Time, VolumeId)>,
    last_tick: Time,
    last_notice: Time,
}

impl VolumeQueues {
    pub(crate) const fn limits(&self) -> (u64, &BTreeMap<VolumeId, IoLimit>) {
        (self.limit_changes, &self.limits)
    }

    pub(crate) fn set_limit(&mut self, volume: VolumeId, limit: IoLimit) {
        let before = if limit == IoLimit::default() {
            self.limits.remove(&volume)
        } else {
            self.limits.insert(volume, limit)
        };
        if before.unwrap_or_default() != limit {
            self.limit_changes += 1;
        }
        let rates = |limit: IoLimit| (limit.iops, limit.bytes_per_second);
        if rates(before.unwrap_or_default()) != rates(limit) {
            self.queues.entry(volume).and_modify(|queue| queue.limiter.set_limit(limit));
        }
    }

    fn queue(&mut self, now: Time, volume: VolumeId) -> &mut VolumeQueue {
        let queue = self.queues.entry(volume).or_insert_with(|| VolumeQueue {
            limiter: VolumeLimiter::new(self.limits.get(&volume).copied().unwrap_or_default()),
            ..VolumeQueue::default()
        });
        queue.used = now;
        queue
    }

    /// Notes a request, and returns whether it has to pass through its volume's queue.
    pub(crate) fn on_request(&mut self, now: Time, volume: VolumeId) -> bool {
        self.contention.on_request(now, volume);
        self.contention.is_contended(now)
            || self.limits.contains_key(&volume)
            || self.floors.has_any()
    }

    pub(crate) fn push(&mut self, now: Time, io: QueuedIo) {
        self.ready.push(io.stamp.chunk.volume);
        self.queue(now, io.stamp.chunk.volume).limiter.push(QueuedIo { queued: now, ..io });
    }

    /// All requests that wait for a limit or a window.
    pub(crate) fn state(&self) -> QueueState {
        let mut state = QueueState::default();
        self.queues
            .values()
            .flat_map(VolumeQueue::queued)
            .for_each(|io| state.add(1, Some(io.queued)));
        state
    }

    /// Notes a mirrored write. Returns whether to tell its primary that this node is contended.
    pub(crate) fn on_mirror(&mut self, now: Time, primary: NodeId, volume: VolumeId) -> bool {
        self.queues.entry(volume).and_modify(|queue| queue.writes.on_mirror(now));
        self.contention.on_mirror(now, primary, volume)
    }

    /// Whether no request is ready or tracked.
    pub(crate) fn is_idle(&self) -> bool {
        self.ready.is_empty() && self.admitted.is_empty() && !self.is_pacing()
    }

    pub(crate) fn is_pacing(&self) -> bool {
        !self.resting.is_empty() || self.floors.has_turn()
    }

    /// The next request that may begin.
    pub(crate) fn pop(
        &mut self,
        now: Time,
        prospect: impl Fn(&QueuedIo) -> Prospect,
    ) -> Option<QueuedIo> {
        let is_contended = self.contention.is_contended(now);
        while self.resting.first().is_some_and(|(until, _)| now >= *until) {
            self.ready.extend(self.resting.pop_first().map(|(_, volume)| volume));
        }
        loop {
            let (volume, is_turn) = match self.ready.last() {
                Some(volume) => (*volume, false),
                None => (self.floors.next_turn(now)?, true),
            };
            let project = self.limits.get(&volume).map_or(0, |limit| limit.project);
            let (is_shared, takes_turns) =
                (self.floors.is_shared(project), self.floors.must_wait(project));
            let queue = self.queue(now, volume);
            let next = queue.pop(now, (is_contended, takes_turns && !is_turn), &prospect);
            let has_more = !(queue.reads.waiting.is_empty() && queue.writes.waiting.is_empty());
            let Some((io, bytes)) = next else {
                // After a turn in vain its own window is full, and the end of a request makes it ready.
                if !is_turn && self.ready.pop().is_some() && takes_turns && has_more {
                    self.floors.await_turn(volume);
                }
                continue;
            };
            let is_write = io.is_write();
            queue.window(is_write).bytes_in_flight += bytes;
            let bytes_in_flight = queue.window(is_write).bytes_in_flight;
            self.ready.extend((is_turn && has_more).then_some(volume));
            let (shared_bytes, served) = (if is_shared { bytes } else { 0 }, (project, io.bytes));
            self.floors.begin(shared_bytes);
            let admitted = AdmittedIo {
                volume,
                is_write,
                since: now,
                bytes,
                bytes_in_flight,
                shared_bytes,
                served,
            };
            if let Some(same_id) = self.admitted.insert((io.connection, io.id), admitted) {
                self.finish(now, &same_id, false);
            }
            return Some(io);
        }
    }

    /// Ends the requests that the effects from index `from` onward answer.
    pub(crate) fn note_answers(&mut self, now: Time, from: usize, out: &mut NodeOutbox) {
        for effect in out.since(from) {
            let NodeEffect::Send { to: Endpoint::Client(connection), message } = effect else {
                continue;
            };
            let (id, is_done) = match message {
                DataMessage::ReadDone { id, .. } | DataMessage::WriteDone { id } => (*id, true),
                DataMessage::BlockStatusReply { id, .. } | DataMessage::Refused { id, .. } => {
                    (*id, false)
                }
                _never_queued => continue,
            };
            if let Some(io) = self.admitted.remove(&(*connection, id)) {
                self.finish(now, &io, is_done);
            }
        }
    }

    fn finish(&mut self, now: Time, io: &AdmittedIo, is_done: bool) {
        self.floors.end(now, io.shared_bytes, now.since(io.since));
        if is_done {
            self.floors.on_served(io.served.0, io.served.1, now.since(io.since));
        }
        let window = self.queue(now, io.volume).window(io.is_write);
        window.bytes_in_flight -= io.bytes;
        let has_waiting = !window.waiting.is_empty();
        if is_done && io.bytes > 0 {
            let took = now.since(io.since);
            window.measure(io.bytes_in_flight, took);
            if let Some(until) = window.rest(now, io.bytes, took) {
                self.resting.insert((until, io.volume));
            }
        }
        self.ready.extend(has_waiting.then_some(io.volume));
    }

    pub(crate) fn forget_client(&mut self, now: Time, connection: ConnectionId, volume: VolumeId) {
        if let Some(queue) = self.queues.get_mut(&volume) {
            queue.limiter.extract(|io| io.connection == connection);
            queue.reads.waiting.retain(|io| io.connection != connection);
            queue.writes.waiting.retain(|io| io.connection != connection);
        }
        let all = (connection, RequestId(0))..=(connection, RequestId(u64::MAX));
        for (_, io) in self.admitted.extract_if(all, |_, _| true).collect::<Vec<_>>() {
            self.finish(now, &io, false);
        }
    }

    /// Returns the requests that wait for a limit in vain, because they will be refused.
    pub(crate) fn on_tick(
        &mut self,
        now: Time,
        prospect: impl Fn(&QueuedIo) -> Prospect,
        out: &mut NodeOutbox,
    ) -> Vec<QueuedIo> {
        let mut overdue = BTreeSet::new();
        self.admitted.retain(|_, io| {
            if now.since(io.since) >= OVERDUE_AFTER
                && let Some(queue) = self.queues.get_mut(&io.volume)
            {
                queue.window(io.is_write).bytes_in_flight -= core::mem::take(&mut io.bytes);
                self.floors.end(now, core::mem::take(&mut io.shared_bytes), Duration::ZERO);
                overdue.insert(io.volume);
            }
            now.since(io.since) < FORGOTTEN_AFTER
        });
        let since_last = now.since(core::mem::replace(&mut self.last_tick, now));
        self.queues.retain(|volume, queue| {
            queue.limiter.on_tick(since_last);
            self.ready.extend((!queue.is_empty()).then_some(*volume));
            !queue.is_empty() || now.since(queue.used) < FORGOTTEN_AFTER
        });
        if now.since(self.last_notice) < NOTICE_EVERY {
            return Vec::new();
        }
        self.last_notice = now;
        let (mut refused, mut throttled) = (Vec::new(), BTreeSet::new());
        for (volume, queue) in &mut self.queues {
            refused.extend(queue.limiter.extract(|io| prospect(io) == Prospect::Refused));
            // The notice would keep the client from finding out that this primary is stuck or deposed.
            if !overdue.contains(volume) {
                let project = self.limits.get(volume).map_or(0, |limit| limit.project);
                match self.floors.must_wait(project) {
                    true => throttled.extend(queue.queued().map(|io| io.connection)),
                    false => throttled.extend(queue.limiter.queued().map(|io| io.connection)),
                }
            }
        }
        for connection in throttled {
            out.push(NodeEffect::Send { to: Endpoint::Client(connection), message: THROTTLED });
        }
        refused
    }

    /// What peers have to be told.
    pub(crate) fn take_uses(&mut self, now: Time) -> Vec<VolumeUse> {
        self.queues
            .iter_mut()
            .filter_map(|(volume, queue)| queue.limiter.report(now, *volume))
            .collect()
    }

    /// Judges whether reservations are met, and returns what peers have to be told.
    pub(crate) fn judge_floors(&mut self, now: Time) -> Vec<ProjectUse> {
        self.floors.judge(now, (self.limit_changes, &self.limits))
    }

    pub(crate) fn on_report(&mut self, now: Time, from: NodeId, report: LoadReport) {
        report.projects.into_iter().for_each(|used| self.floors.on_report(used));
        if report.is_contended {
            self.contention.on_contended_peer(now);
        }
        for used in report.volumes {
            if self.limits.contains_key(&used.volume) {
                self.queue(now, used.volume).limiter.on_report(now, from, used);
            }
        }
    }
}
