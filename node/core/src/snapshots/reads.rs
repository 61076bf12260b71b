//! Serves a worker's `List` and `Read`: reads the replica, waits until what was overwritten is saved, and patches it in.
//!
//! These reads yield. Only a few are in a store at a time, so that clients' reads wait little. Under a network ceiling
//! they get what writes and copies leave. While the node takes part in a rebuild or is busy (`pace.rs`), their rate
//! is limited.

use super::pace::UploadPace;
use super::scratch::ScratchSpace;
use super::view::{ReplicaView, ViewPatch};
use super::{OrderedRead, ScratchJob, SnapshotEffect, Snapshots, view_of};
use crate::context::Tickets;
use crate::networks::NetworkLimiter;
use crate::outbox::{Endpoint, NodeEffect, NodeOutbox, ReadTicket};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use ashlar_types::limit::IO_BLOCKS_MAX;
use ashlar_types::message::cut::{CutBody, CutMessage, CutRefusal};
use ashlar_types::pace::Pace;
use ashlar_types::{BLOCK_SIZE, BlockData, BlockRange, ChunkId, StoreId, Time};
use bytes::Bytes;
use core::time::Duration;

/// Most unanswered requests of all workers.
const REQUESTS_MAX: usize = 256;
/// Most blocks that are being read in one store: 2 MiB.
const BLOCKS_PER_STORE_MAX: u32 = 2 * IO_BLOCKS_MAX;
/// A shorter read counts as this many blocks.
const BLOCKS_CHARGED_MIN: u32 = 16;
/// The rate during a rebuild: 32 MiB/s.
const BLOCKS_PER_SECOND_IN_REBUILD: u32 = 8_192;
/// A rebuild counts as over this long after its last copy.
const REBUILD_OVER_AFTER: Duration = Duration::from_secs(1);
/// After this time without progress a read goes before copies, which could otherwise take a whole network for hours.
const OVERDUE_AFTER: Duration = Duration::from_millis(250);
/// No read yields to clients for longer: a quarter of the worker's timeout.
const YIELD_MAX: Duration = Duration::from_secs(5);
/// Most runs in one `Listed`, so that it fits a frame.
const RUNS_MAX: usize = 16_384;
/// Most queries of the store for one `List`: a 1 GiB chunk.
const QUERIES_MAX: u32 = 64;

/// The unanswered requests, in order of arrival.
#[derive(Debug)]
pub(crate) struct ViewReads {
    open: Vec<ViewRead>,
    /// When a read last began.
    begun: Time,
    rebuild_until: Time,
    pace: Pace,
    beside_clients: UploadPace,
}

impl Default for ViewReads {
    fn default() -> Self {
        let pace = Pace::new(BLOCKS_PER_SECOND_IN_REBUILD, BLOCKS_PER_STORE_MAX);
        Self {
            open: Vec::new(),
            begun: Time::ZERO,
            rebuild_until: Time::ZERO,
            pace,
            beside_clients: UploadPace::default(),
        }
    }
}

/// One request.
#[derive(Debug)]
pub(crate) struct ViewRead {
    to: Endpoint,
    request: CutMessage,
    chunk: ChunkId,
    /// What is left to read or list.
    range: BlockRange,
    /// For a `List`: the runs so far, and the number of queries.
    listed: Option<(Vec<(BlockRange, bool)>, u32)>,
    step: ReadStep,
    /// When it was queued, and later when it went to the store.
    since: Option<Time>,
}

#[derive(Debug)]
enum ReadStep {
    Queued,
    InStore(ReadTicket),
    /// The replica's content waits for overwritten blocks to be read.
    Present(BlockData),
    InScratch(ReadTicket, BlockData, ViewPatch),
    Answered(Result<CutBody, CutRefusal>),
}

impl ViewRead {
    pub(crate) fn read(
        to: Endpoint,
        request: CutMessage,
        chunk: ChunkId,
        range: BlockRange,
    ) -> Self {
        Self { to, request, chunk, range, listed: None, step: ReadStep::Queued, since: None }
    }

    pub(crate) fn list(to: Endpoint, request: CutMessage, chunk: ChunkId, from: u32) -> Self {
        let read = Self::read(to, request, chunk, BlockRange::new(from, 0));
        Self { listed: Some((Vec::new(), 0)), ..read }
    }

    fn can_wait(&self, now: Time) -> bool {
        matches!(self.step, ReadStep::Queued | ReadStep::InStore(_) | ReadStep::InScratch(..))
            && self.since.is_some_and(|since| now.since(since) < YIELD_MAX)
    }

    fn charge(&self) -> u32 {
        if self.listed.is_some() { 0 } else { self.range.count.max(BLOCKS_CHARGED_MIN) }
    }

    fn begin(&self, view: &ReplicaView, tickets: &mut Tickets, out: &mut NodeOutbox) -> ReadStep {
        let (ticket, status_only) = (tickets.issue(), self.listed.is_some());
        let read = OrderedRead { ticket, chunk: self.chunk, range: self.range, status_only };
        out.push(NodeEffect::Snapshot(SnapshotEffect::Read(view.store, read)));
        ReadStep::InStore(ticket)
    }

    /// Adds the runs of a block status to a `List`, and queries the next needed blocks or answers.
    fn continue_list(
        &mut self,
        view: &ReplicaView,
        status: Option<&BlockData>,
        tickets: &mut Tickets,
        out: &mut NodeOutbox,
    ) -> ReadStep {
        let Some((runs, queries)) = &mut self.listed else { unreachable!("a read is listed") };
        let mut from = self.range.first;
        if let Some(status) = status {
            runs.extend(view.runs(status).take(RUNS_MAX - runs.len()));
            let last = runs.last().filter(|_| runs.len() == RUNS_MAX);
            from = last.map_or(status.range, |(run, _)| *run).end();
        }
        let next = view.needed_in(view.rest(self.range.first, from)).next().map(|run| run.first);
        let Some(first) = next.filter(|_| runs.len() < RUNS_MAX && *queries < QUERIES_MAX) else {
            return ReadStep::Answered(Ok(CutBody::Listed { runs: core::mem::take(runs), next }));
        };
        *queries += 1;
        self.range = view.rest(first, first);
        self.begin(view, tickets, out)
    }

    /// Continues with the replica's content, once all of it that was overwritten is saved.
    fn patch(
        &mut self,
        view: &ReplicaView,
        data: BlockData,
        tickets: &mut Tickets,
        out: &mut NodeOutbox,
    ) -> ReadStep {
        if self.listed.is_some() {
            return self.continue_list(view, Some(&data), tickets, out);
        }
        let Some(patch) = view.patch(data.range) else {
            return ReadStep::Answered(Ok(CutBody::Content { data }));
        };
        let (ticket, blocks) = (tickets.issue(), patch.saved());
        if blocks.is_empty() {
            return ReadStep::Answered(Ok(CutBody::Content { data: patch.apply(&data, &[]) }));
        }
        let job = ScratchJob::Load { ticket, blocks };
        out.push(NodeEffect::Snapshot(SnapshotEffect::Scratch(view.store, job)));
        ReadStep::InScratch(ticket, data, patch)
    }
}

impl ViewReads {
    pub(crate) const fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// This node has sent or received a copy for a learner.
    pub(crate) fn note_rebuild(&mut self, now: Time) {
        self.rebuild_until = now + REBUILD_OVER_AFTER;
    }

    pub(super) fn note_write(&mut self, blocks: u32) {
        self.beside_clients.note_write(blocks);
    }

    pub(crate) fn is_overdue(&self, now: Time) -> bool {
        now.since(self.begun) >= OVERDUE_AFTER
    }

    pub(crate) fn on_read(&mut self, ticket: ReadTicket, content: Option<BlockData>) {
        let is_meant =
            |read: &&mut ViewRead| matches!(read.step, ReadStep::InStore(known) if known == ticket);
        if let Some(read) = self.open.iter_mut().find(is_meant) {
            read.step =
                content.map_or(ReadStep::Answered(Err(CutRefusal::Unreadable)), ReadStep::Present);
        }
    }

    pub(super) fn on_loaded(&mut self, ticket: ReadTicket, loaded: Option<Bytes>) {
        for read in &mut self.open {
            if let ReadStep::InScratch(known, present, patch) = &read.step
                && *known == ticket
            {
                let content = loaded
                    .as_ref()
                    .map(|loaded| CutBody::Content { data: patch.apply(present, loaded) });
                read.step = ReadStep::Answered(content.ok_or(CutRefusal::Unreadable));
            }
        }
    }
}

impl Snapshots {
    /// Queues a request, or answers why not.
    pub(crate) fn queue_read(&mut self, mut read: ViewRead, out: &mut NodeOutbox) {
        if self.reads.open.len() >= REQUESTS_MAX {
            return reply(read.to, &read.request, Err(CutRefusal::Busy), out);
        }
        if read.listed.is_none() && !(1..=IO_BLOCKS_MAX).contains(&read.range.count) {
            read.step = ReadStep::Answered(Err(CutRefusal::BadRequest));
        }
        self.reads.open.push(read);
    }

    /// Takes every request as far as it can go now. `is_sound` tells whether a replica may still be read.
    /// `rate_left` is what the load of clients leaves for uploads, if it limits them.
    pub(crate) fn continue_reads(
        &mut self,
        now: Time,
        is_sound: impl Fn(ChunkId) -> bool,
        rate_left: Option<u64>,
        (networks, tickets): (&mut NetworkLimiter, &mut Tickets),
        out: &mut NodeOutbox,
    ) {
        let ViewReads { open, begun, rebuild_until, pace, beside_clients } = &mut self.reads;
        let rate_left = rate_left.filter(|_| !self.scratch.values().any(ScratchSpace::is_filling));
        beside_clients.refill(now, rate_left);
        // This runs after every batch of requests.
        if rate_left.is_some()
            && !beside_clients.allows_read()
            && open.iter().all(|read| read.can_wait(now))
        {
            return;
        }
        let view = |read: &ViewRead| {
            let view = view_of(&self.replicas, read.chunk, read.request.cut)?;
            // It may have been narrowed since the request came.
            let is_preserved =
                read.listed.is_some() || view.needed_in(read.range).next() == Some(read.range);
            let view = is_preserved.then_some(view).ok_or(CutRefusal::BadRequest)?;
            is_sound(read.chunk).then_some(view).ok_or(CutRefusal::NoView)
        };
        let mut busy: BTreeMap<StoreId, u32> = BTreeMap::new();
        open.retain_mut(|read| {
            let view = match view(read) {
                Ok(view) => view,
                Err(refusal) => {
                    reply(read.to, &read.request, Err(refusal), out);
                    return false;
                }
            };
            let busy = busy.entry(view.store).or_default();
            let waited = now.since(*read.since.get_or_insert(now));
            read.step = match core::mem::replace(&mut read.step, ReadStep::Queued) {
                ReadStep::Queued if read.listed.is_some() => {
                    read.continue_list(view, None, tickets, out)
                }
                ReadStep::Queued
                    if *busy + read.charge() <= BLOCKS_PER_STORE_MAX
                        && (now >= *rebuild_until || pace.left(now) > 0)
                        && (rate_left.is_none()
                            || beside_clients.allows_read()
                            || waited >= YIELD_MAX)
                        && networks.try_admit_copy(
                            now,
                            read.to,
                            (read.range.count as usize * BLOCK_SIZE, false),
                        ) =>
                {
                    (*begun, read.since) = (now, Some(now));
                    beside_clients.note_begun(read.range.count);
                    pace.take(now, if now < *rebuild_until { read.charge() as usize } else { 0 });
                    read.begin(view, tickets, out)
                }
                ReadStep::Present(data) if !view.is_saving(data.range) => {
                    beside_clients.note_ended(read.charge(), waited);
                    read.patch(view, data, tickets, out)
                }
                waiting => waiting,
            };
            if let ReadStep::Answered(answer) = &read.step {
                reply(read.to, &read.request, answer.clone(), out);
                return false;
            }
            // A read that still waits counts too, so that later ones do not overtake it for ever.
            *busy += read.charge();
            true
        });
    }
}

/// Answers a request.
pub(crate) fn reply(
    to: Endpoint,
    request: &CutMessage,
    answer: Result<CutBody, CutRefusal>,
    out: &mut NodeOutbox,
) {
    let body = answer.unwrap_or_else(|refusal| CutBody::Refused { refusal });
    let message = Box::new(CutMessage { body, ..*request });
    out.push(NodeEffect::Snapshot(SnapshotEffect::Send { to, message }));
}
