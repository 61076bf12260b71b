//! Enforces a volume's limits across all its primaries, without a coordinator.
//!
//! Each node keeps a copy of the volume's two token buckets, and takes from them what it admits and what its peers
//! report. So the whole rate is available wherever the requests are. Tokens that two nodes take at once become a debt.
//! A node with waiting requests reserves their turn by running into debt itself, so no peer can starve it.

use super::QueuedIo;
use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;
use ashlar_types::message::load::{BucketUse, IoLimit, VolumeUse};
use ashlar_types::{NodeId, Time, VolumeId};
use core::time::Duration;

// Tokens are counted as the time in which the limit provides them.

/// Size of a bucket.
const BURST: Duration = Duration::from_millis(500);
/// What a node may take between two ticks. Otherwise each would take the whole burst before it hears of the others.
const PER_TICK_MAX: Duration = Duration::from_millis(125);
/// What a node reserves ahead: its turn, while several nodes have waiting requests.
const RESERVED_MAX: Duration = Duration::from_millis(50);
/// Less is not reported yet, which bounds a volume's reports however many primaries it has.
const REPORTED_MIN: Duration = Duration::from_millis(25);

#[derive(Debug, Default)]
struct SharedBucket {
    /// When it was empty, or will be out of debt.
    empty_at: Time,
    unreported: Duration,
}

impl SharedBucket {
    /// Takes tokens, and returns when they may be used.
    fn take(&mut self, now: Time, tokens: Duration) -> Time {
        let due = self.empty_at.max(now - BURST);
        self.empty_at = due + tokens;
        self.unreported += tokens;
        if tokens.is_zero() { now } else { due }
    }

    fn report(&mut self, now: Time) -> BucketUse {
        let micros = |time: Duration| u32::try_from(time.as_micros()).unwrap_or(u32::MAX);
        let taken_micros = micros(core::mem::take(&mut self.unreported));
        BucketUse { taken_micros, debt_micros: micros(self.empty_at.since(now)) }
    }

    /// The debt exceeds the sender's only by what it may not have heard of yet. Otherwise a slow clock, or the reports
    /// that pile up during a pause, would make a debt that the volume has long paid.
    fn on_report(&mut self, now: Time, used: BucketUse, nodes: u32) {
        let [taken, debt] = [used.taken_micros, used.debt_micros]
            .map(|micros| Duration::from_micros(micros.into()));
        let most = now + debt + taken.max(PER_TICK_MAX) * nodes;
        self.empty_at = self.empty_at.max((self.empty_at.max(now - BURST) + taken).min(most));
    }
}

#[derive(Debug, Default)]
pub(super) struct VolumeLimiter {
    limit: IoLimit,
    requests: SharedBucket,
    bytes: SharedBucket,
    /// Peers that have reported.
    peers: BTreeSet<NodeId>,
    /// Requests that have their tokens, and when each is due. They are older than those that wait.
    reserved: VecDeque<(Time, Duration, QueuedIo)>,
    reserved_tokens: Duration,
    waiting: VecDeque<QueuedIo>,
    /// What is left until the next tick.
    allowance: Duration,
}

impl VolumeLimiter {
    pub(super) fn new(limit: IoLimit) -> Self {
        Self { limit, allowance: PER_TICK_MAX, ..Self::default() }
    }

    /// Debts and turns under the former limit are void.
    pub(super) fn set_limit(&mut self, limit: IoLimit) {
        *self = Self { waiting: self.extract(|_| true).into(), ..Self::new(limit) };
    }

    pub(super) fn push(&mut self, io: QueuedIo) {
        self.waiting.push_back(io);
    }

    /// The next request, if it is due.
    pub(super) fn pop(&mut self, now: Time) -> Option<QueuedIo> {
        while self.reserved_tokens < RESERVED_MAX
            && !self.allowance.is_zero()
            && let Some(io) = self.waiting.pop_front()
        {
            let [request, bytes] = [(1, self.limit.iops), (io.bytes, self.limit.bytes_per_second)]
                .map(|(count, rate)| (count * 1_000_000_000).checked_div(rate).unwrap_or(0))
                .map(Duration::from_nanos);
            let due = self.requests.take(now, request).max(self.bytes.take(now, bytes));
            let tokens = request.max(bytes);
            self.allowance = self.allowance.saturating_sub(tokens);
            self.reserved_tokens += tokens;
            self.reserved.push_back((due, tokens, io));
        }
        let (_, tokens, io) = self.reserved.pop_front_if(|(due, ..)| *due <= now)?;
        self.reserved_tokens -= tokens;
        Some(io)
    }

    pub(super) fn queued(&self) -> impl Iterator<Item = &QueuedIo> {
        self.reserved.iter().map(|(.., io)| io).chain(&self.waiting)
    }

    /// Removes the selected requests. Their tokens are spent.
    pub(super) fn extract(&mut self, is_meant: impl Fn(&QueuedIo) -> bool) -> Vec<QueuedIo> {
        if !self.queued().any(&is_meant) {
            return Vec::new();
        }
        let (reserved, waiting);
        (reserved, self.reserved) = self.reserved.drain(..).partition(|(.., io)| is_meant(io));
        (waiting, self.waiting) = self.waiting.drain(..).partition(is_meant);
        self.reserved_tokens = self.reserved.iter().map(|(_, tokens, _)| *tokens).sum();
        reserved.into_iter().map(|(.., io)| io).chain(waiting).collect()
    }

    pub(super) fn on_tick(&mut self, since_last: Duration) {
        self.allowance = PER_TICK_MAX.max(since_last * 2);
    }

    pub(super) fn report(&mut self, now: Time, volume: VolumeId) -> Option<VolumeUse> {
        let is_due = self.requests.unreported.max(self.bytes.unreported) >= REPORTED_MIN;
        is_due.then(|| VolumeUse {
            volume,
            requests: self.requests.report(now),
            bytes: self.bytes.report(now),
        })
    }

    pub(super) fn on_report(&mut self, now: Time, from: NodeId, used: VolumeUse) {
        self.peers.insert(from);
        let nodes = u32::try_from(self.peers.len() + 1).unwrap_or(1);
        self.requests.on_report(now, used.requests, nodes);
        self.bytes.on_report(now, used.bytes, nodes);
    }
}
