//! The queue in front of one store: records and reads that the core has issued, including those blocked on free space.
//!
//! Records go to the store in the order in which the core issued them. While the store has no space they are queued in
//! that order, and reads of their chunks queue behind them. A full store does not delay the others.
//!
//! All records already have a position, so none may be dropped, and a trim later in the queue may free the space that
//! they need. They therefore wait only until all primaries have learned that the store is full and stop assigning
//! positions to writes that need new space. Then they may use the store's reserve. If that is not enough (see
//! `docs/reference/failure-modes.md`), records that are not behind content of their own chunk move ahead
//! (`StoreBacklog::prioritize_contentless_records`).

mod ordered;

use crate::log_line::log_line;
use crate::scratch::Scratch;
use crate::store::{NoSpace, NumberedRecord, ReadDone, ReadRequest, StoreUsage};
use crate::task::Storage;
use ashlar_node_core::stats::IoCounts;
use ashlar_node_core::{DataCore, JournalSeq, LogLine, NodeInput, ReadTicket, Record};
use ashlar_types::{BLOCK_SIZE, BlockData, BlockRange, ChunkId, StoreId};
use ordered::OrderedReads;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

/// Size of a slot of the store in bytes.
const SLOT_BYTES: u64 = 1 << 20;

/// Ticks of 50 ms after which waiting records get the reserve of a full store. Primaries learn that
/// it is full by a beat that is sent at once, or by the next one; after a second of waiting the replica would
/// count as slow.
const USE_RESERVE_AFTER_TICKS: u32 = 6;

/// Interval, in ticks, at which space freed by erasures and trims is reclaimed if that has not
/// happened already.
const RECLAIM_INTERVAL_TICKS: u32 = 10;

/// Scattered writes take fewer slots between two ticks. With less left, they could use up the room for resyncs unnoticed.
const SLOTS_PER_TICK_MAX: u32 = 8_192;

/// A store, with the records and reads that wait for it.
#[derive(Debug)]
pub(crate) struct StoreQueue<S> {
    /// Index of the store in this process.
    pub(crate) number: usize,
    pub(crate) id: StoreId,
    pub(crate) store: S,
    /// Space as last reported to the core.
    space: Option<StoreUsage>,
    pub(crate) has_write_limit: bool,
    ticks: u32,
    /// Number of scrub cycles at the end of which the store last verified its metadata.
    scrubbed: u64,
    pub(crate) records: Vec<NumberedRecord>,
    reads: Vec<ReadRequest>,
    /// Reads through layers, each with its places in all layers from the top down.
    layered_reads: Vec<(ReadRequest, Vec<BlockRange>)>,
    /// Records for which the store has no space, in order, and reads that must come after them.
    pub(crate) full: StoreBacklog,
    pub(crate) ordered: OrderedReads,
    /// A store without a folder has none.
    pub(crate) scratch: Option<Scratch>,
    pub(crate) io: IoCounts,
}

#[derive(Debug, Default)]
pub(crate) struct StoreBacklog {
    pub(crate) records: VecDeque<NumberedRecord>,
    chunks: BTreeSet<ChunkId>,
    reads: Vec<ReadRequest>,
    /// Whether the "store is full" message was logged. It is logged once, and not while the store is freeing space.
    is_logged: bool,
    /// Ticks since then.
    ticks: u32,
    /// Ranges of reordered records, whose numbers differ between the store and the core.
    renumbered: VecDeque<Range<JournalSeq>>,
}

impl StoreBacklog {
    /// Moves each chunk's records before its first one with content to the front. Otherwise trims and erasures would
    /// wait forever behind content that needs their space. Returns whether any record moved.
    ///
    /// Per-chunk order is preserved, which is all that recovery relies on. The numbers do not move with the records,
    /// because a store accepts them only in order; see [`Self::durable`].
    fn prioritize_contentless_records(&mut self) -> bool {
        let mut blocked = BTreeSet::new();
        let passes = |(_, record): &NumberedRecord| {
            if record.content().is_some_and(|data| data.data_blocks() > 0) {
                blocked.insert(record.chunk());
            }
            !blocked.contains(&record.chunk())
        };
        let passes: Vec<bool> = self.records.iter().map(passes).collect();
        let (Some(false), Some(last)) = (passes.first(), passes.iter().rposition(|passes| *passes))
        else {
            return false;
        };
        let (numbers, records): (Vec<_>, Vec<_>) = self.records.drain(..).unzip();
        let mut records: Vec<_> = passes.into_iter().zip(records).collect();
        records.sort_by_key(|(passes, _)| !passes);
        self.records.extend(numbers.into_iter().zip(records.into_iter().map(|(_, record)| record)));
        let number = |at: usize| self.records.get(at).map(|(seq, _)| *seq);
        let (Some(first), Some(last)) = (number(0), number(last)) else {
            unreachable!("the number of queued records changed")
        };
        match self.renumbered.back_mut() {
            Some(before) if first <= before.end => before.end = before.end.max(last),
            _apart => self.renumbered.push_back(first..last),
        }
        true
    }

    /// Translates the store's durable number to the core's. Reordered records count as durable only once all of them
    /// are.
    pub(crate) fn durable(&mut self, seq: JournalSeq) -> JournalSeq {
        self.renumbered.retain(|range| seq < range.end);
        self.renumbered.front().map_or(seq, |range| seq.min(JournalSeq(range.start.0 - 1)))
    }

    /// Drops the queued content of a replica that the next record erases, so that it needs no space. The replica is in
    /// no configuration any more, so nothing relies on its acknowledgements.
    fn drop_queued_content(&mut self, chunk: ChunkId) {
        for (_, record) in self.records.iter_mut().filter(|(_, record)| record.chunk() == chunk) {
            if let Record::Write { data, .. } | Record::Fill { data, .. } = record {
                *data = BlockData::holes(data.range);
            }
        }
    }
}

impl<S: Storage> StoreQueue<S> {
    pub(crate) fn new(number: usize, id: StoreId, store: S) -> Self {
        Self {
            number,
            id,
            store,
            space: None,
            has_write_limit: false,
            ticks: 0,
            scrubbed: 0,
            records: Vec::new(),
            reads: Vec::new(),
            layered_reads: Vec::new(),
            full: StoreBacklog::default(),
            ordered: OrderedReads::default(),
            scratch: None,
            io: IoCounts::default(),
        }
    }

    /// Passes the collected records to the store.
    pub(crate) fn append(&mut self, inputs: &mut Vec<NodeInput>) {
        if self.records.is_empty() {
            return;
        }
        if self.full.records.is_empty() {
            match self.store.append(&mut self.records) {
                Ok(()) if self.is_near_write_limit() => return self.report_space(inputs),
                Ok(()) => return,
                Err(full) => self.note_full(full, inputs),
            }
        }
        // The order of records is fixed, so all of them wait behind the first one that finds no
        // space.
        self.full.chunks.extend(self.records.iter().map(|(_, record)| record.chunk()));
        for (seq, record) in self.records.drain(..) {
            if let Record::Erase { chunk } = &record {
                self.full.drop_queued_content(*chunk);
            }
            self.full.records.push_back((seq, record));
        }
        self.retry_full(inputs);
    }

    fn is_near_write_limit(&self) -> bool {
        let is_near = |space: StoreUsage| {
            space.total_slots.saturating_sub(space.used_slots) < SLOTS_PER_TICK_MAX
        };
        self.has_write_limit && self.space.is_some_and(is_near)
    }

    fn note_full(&mut self, full: NoSpace, inputs: &mut Vec<NodeInput>) {
        if full != NoSpace::Soon && !core::mem::replace(&mut self.full.is_logged, true) {
            log_line!(LogLine::Full, store = %self.id, %full);
            // Report at once, because learners accept content until the core knows.
            self.report_space(inputs);
        }
    }

    /// Handles a tick: retries blocked records, and reclaims freed space.
    pub(crate) fn on_tick(&mut self, inputs: &mut Vec<NodeInput>) {
        self.ticks = self.ticks.wrapping_add(1);
        if self.ticks.is_multiple_of(RECLAIM_INTERVAL_TICKS) {
            self.store.release_space();
        }
        self.store.check_disk();
        self.full.ticks += u32::from(self.full.is_logged);
        self.retry_full(inputs);
    }

    /// Retries blocked records one by one, up to the first that still finds no space.
    pub(crate) fn retry_full(&mut self, inputs: &mut Vec<NodeInput>) {
        if self.full.records.is_empty() {
            return;
        }
        let (mut one, mut has_taken) = (Vec::with_capacity(1), false);
        while let Some(record) = self.full.records.pop_front() {
            let chunk = record.1.chunk();
            one.push(record);
            let is_overdue = self.full.ticks >= USE_RESERVE_AFTER_TICKS;
            let taken = if is_overdue {
                self.store.append_using_reserve(&mut one)
            } else {
                self.store.append(&mut one)
            };
            if let Err(full) = taken {
                self.full.records.extend(one.drain(..));
                self.full.records.rotate_right(1);
                self.note_full(full, inputs);
                if full != NoSpace::Soon && is_overdue && self.full.prioritize_contentless_records()
                {
                    continue;
                }
                if has_taken {
                    self.release_reads(inputs);
                }
                return;
            }
            has_taken = true;
            self.release_ordered(chunk, inputs);
        }
        self.full.ticks = 0;
        if core::mem::take(&mut self.full.is_logged) {
            tracing::info!(
                store = %self.id,
                "the store has space again; writes are no longer blocked"
            );
        }
        self.release_reads(inputs);
    }

    /// Starts the reads that are no longer blocked by a record of their chunk.
    fn release_reads(&mut self, inputs: &mut Vec<NodeInput>) {
        self.full.chunks = self.full.records.iter().map(|(_, record)| record.chunk()).collect();
        self.reads.append(&mut self.full.reads);
        self.read(inputs);
    }

    /// Collects a read. `below`: see [`ashlar_node_core::NodeEffect::Read`].
    pub(crate) fn add_read(&mut self, read: ReadRequest, mut below: Vec<BlockRange>) {
        if below.is_empty() {
            return self.reads.push(read);
        }
        below.insert(0, read.range);
        self.layered_reads.push((read, below));
    }

    /// Passes the collected reads to the store.
    pub(crate) fn read(&mut self, inputs: &mut Vec<NodeInput>) {
        // Only this thread appends records, so the content stays as it is until these reads start. A read that has to
        // wait for records could find data in a layer that is empty now, and therefore passes over none.
        for (read, places) in self.layered_reads.drain(..) {
            let starts_now = !self.full.chunks.contains(&read.chunk);
            let found = starts_now.then(|| self.store.first_with_data(read.chunk, &places));
            self.reads.push(ReadRequest { range: found.flatten().unwrap_or(read.range), ..read });
        }
        if self.reads.is_empty() {
            return;
        }
        let mut reads = core::mem::take(&mut self.reads);
        if !self.full.chunks.is_empty() {
            // A read must see every earlier record, and those of these chunks are not in the store
            // yet.
            let chunks = &self.full.chunks;
            let waits = |read: &mut ReadRequest| chunks.contains(&read.chunk);
            self.full.reads.extend(reads.extract_if(.., waits));
        }
        for read in reads.iter().filter(|read| !read.status_only) {
            self.io.count(false, u64::from(read.range.count) * BLOCK_SIZE as u64);
        }
        let done = self.store.read(reads);
        take_reads(done, inputs);
    }

    /// Tells the core when the available space has changed; heartbeats report it.
    pub(crate) fn report_space(&mut self, inputs: &mut Vec<NodeInput>) {
        let mut space = self.store.space();
        if self.full.is_logged {
            // The store may have a slot left, but too few for the next record. Primaries must stop before the
            // reserve is given out.
            space.used_slots = space.used_slots.max(space.total_slots.saturating_add(1));
        }
        if self.space != Some(space) {
            self.space = Some(space);
            inputs.push(NodeInput::Space {
                store: self.id,
                capacity_bytes: u64::from(space.total_slots) * SLOT_BYTES,
                used_bytes: u64::from(space.used_slots) * SLOT_BYTES,
            });
        }
    }

    /// Makes the store verify its metadata once per scrub cycle.
    pub(crate) fn verify_after_scrub(&mut self, core: &DataCore) {
        let cycles = core.scrub_cycles(self.id);
        if self.scrubbed < cycles {
            self.scrubbed = cycles;
            tracing::debug!(
                store = %self.id, cycles, "scrub cycle complete; verifying the store's metadata"
            );
            self.store.verify();
        }
    }
}

/// Passes the results of reads to the core.
pub(crate) fn take_reads(done: Vec<ReadDone>, inputs: &mut Vec<NodeInput>) {
    inputs.extend(done.into_iter().map(|ReadDone { ticket, result }| {
        let content = result.inspect_err(|error| log_line!(LogLine::ReadFailed, %error)).ok();
        NodeInput::BlocksRead { ticket: ReadTicket(ticket), content }
    }));
}

#[cfg(test)]
mod tests;
