//! One store of a simulated node: a journal, blocks, and a disk with faults.
//!
//! The journal is a list of records with a durable prefix. A crash keeps the prefix and any part of the following
//! records, in order, as a torn journal does. The real store's recovery is tested on a simulated disk of its own
//! (`node/src/store`).

use crate::node::blocks::{Block, Blocks};
use crate::node::disk::DiskFaults;
use crate::node::{ProcessExit, ReadFault};
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_node_core::durable::DurableState;
use ashlar_node_core::{JournalSeq, Record};
use ashlar_types::{BlockData, BlockRange, ChunkConfig, ChunkId, Epoch, ReplicaId, StoreId, Time};
use std::collections::VecDeque;

/// What survives a crash.
#[derive(Clone, Debug, Default)]
pub(crate) struct Media {
    state: DurableState,
    blocks: Blocks,
}

impl Media {
    /// The configurations that its replicas have adopted.
    pub(crate) fn configs(&self) -> impl Iterator<Item = &ChunkConfig> {
        self.state.iter().map(|(_, durable)| &durable.config)
    }

    fn apply(&mut self, record: &Record) {
        self.state.apply(record);
        self.blocks.apply(record);
    }
}

/// A store.
#[derive(Debug)]
pub(crate) struct SimStore {
    pub(crate) id: StoreId,
    media: Media,
    /// Journalled records that are not durable yet.
    tail: VecDeque<(JournalSeq, Record)>,
    /// Records that wait for space, and those behind them.
    waiting: VecDeque<(JournalSeq, Record)>,
    /// Replicas of which records were lost since the last start.
    lost_parts: Vec<ChunkId>,
    /// The content as the process sees it, with records that are not durable.
    pub(crate) live: Blocks,
    pub(crate) disk: DiskFaults,
    /// It has failed. The process continues without it.
    pub(crate) failed: bool,
}

impl SimStore {
    pub(crate) fn new(id: StoreId) -> Self {
        Self {
            id,
            media: Media::default(),
            tail: VecDeque::new(),
            waiting: VecDeque::new(),
            lost_parts: Vec::new(),
            live: Blocks::default(),
            disk: DiskFaults::default(),
            failed: false,
        }
    }

    /// Opens the store for a new process. Returns the durable state.
    pub(crate) fn open(&mut self) -> DurableState {
        self.failed = false;
        self.live = self.media.blocks.clone();
        self.media.state.clone()
    }

    /// Whether it has a replica of a chunk.
    pub(crate) fn knows(&self, chunk: ChunkId) -> bool {
        self.media.state.get(chunk).is_some()
    }

    /// The epoch that a replica has adopted durably, if the replica is there.
    pub(crate) fn adopted(&self, chunk: ChunkId, replica: ReplicaId) -> Option<Epoch> {
        let durable = self.media.state.get(chunk).filter(|durable| durable.replica == replica)?;
        Some(durable.config.epoch)
    }

    /// The process's replica of a chunk.
    pub(crate) fn replica(&self, chunk: ChunkId) -> Option<ReplicaId> {
        let adopted = |(_, record): &(JournalSeq, Record)| match record {
            Record::Adopt { replica, config } if config.chunk == chunk => Some(*replica),
            _another => None,
        };
        let on_its_way = self.tail.iter().rev().find_map(adopted);
        on_its_way.or_else(|| self.media.state.get(chunk).map(|durable| durable.replica))
    }

    /// The process exits, or continues without this store. Returns how many unsynced records were lost.
    pub(crate) fn end(&mut self, how: ProcessExit, rng: &mut SeededRng) -> u64 {
        self.waiting.clear();
        let waiting = self.tail.len() as u64;
        let arrived = match how {
            ProcessExit::Killed => rng.below(waiting + 1),
            ProcessExit::Stopped => waiting,
            ProcessExit::PowerCut => 0,
            ProcessExit::Torn => waiting.saturating_sub(1),
        };
        for _ in 0..arrived {
            if let Some((_, record)) = self.tail.pop_front() {
                self.media.apply(&record);
            }
        }
        self.tail.clear();
        waiting - arrived
    }

    /// A copy of the disk.
    pub(crate) fn snapshot(&self) -> Media {
        self.media.clone()
    }

    /// Puts a copy back while the process is down. Returns the replicas of both states.
    pub(crate) fn restore(&mut self, snapshot: Media) -> Vec<(ChunkId, ReplicaId)> {
        let before = core::mem::replace(&mut self.media, snapshot);
        let both = before.state.iter().chain(self.media.state.iter());
        both.map(|(chunk, durable)| (*chunk, durable.replica)).collect()
    }

    /// Replaces the disk by an empty one.
    pub(crate) fn replace(&mut self, id: StoreId) {
        self.id = id;
        self.media = Media::default();
        self.tail.clear();
        self.disk = DiskFaults::default();
    }

    /// Reads a range and verifies its checksums, as the real store does.
    pub(crate) fn read(
        &self,
        now: Time,
        chunk: ChunkId,
        range: BlockRange,
    ) -> Result<BlockData, ReadFault> {
        if now < self.disk.unreadable_until {
            return Err(ReadFault::Failed);
        }
        if !self.disk.fits(now, chunk, range, &self.live) {
            return Err(ReadFault::Damaged);
        }
        Ok(self.live.read(chunk, range))
    }

    /// The range that a read through layers reads: the topmost that has any data, or else the lowest.
    pub(crate) fn topmost_with_data(
        &self,
        chunk: ChunkId,
        top: BlockRange,
        below: &[BlockRange],
    ) -> BlockRange {
        let is_empty = |range: BlockRange| self.live.read(chunk, range).data.is_empty();
        below.iter().fold(top, |found, lower| if is_empty(found) { *lower } else { found })
    }

    /// Reads a range without verification: wrong content gets matching checksums.
    pub(crate) fn read_unchecked(&self, chunk: ChunkId, range: BlockRange) -> BlockData {
        let mut shown = self.live.clone();
        for (block, bytes) in range.blocks().filter_map(|b| Some((b, self.disk.given(chunk, b)?))) {
            shown.put(chunk, block, (crc32c::crc32c(&bytes), bytes));
        }
        shown.read(chunk, range)
    }

    /// Corrupts a written block of a chunk; false if it has none.
    pub(crate) fn rot(&mut self, chunk: ChunkId, rng: &mut SeededRng) -> bool {
        let written: Vec<u32> = self.live.sums(chunk).into_keys().collect();
        let at = usize::try_from(rng.below(written.len() as u64)).unwrap_or(0);
        written.get(at).is_some_and(|block| self.disk.rot(chunk, *block, &self.live))
    }

    /// Corrupts this block; false if it was never written.
    pub(crate) fn rot_block(&mut self, chunk: ChunkId, block: u32) -> bool {
        self.disk.rot(chunk, block, &self.live)
    }

    /// Lets reads return the current content until then.
    pub(crate) fn serve_stale_reads(&mut self, until: Time) {
        self.disk.serve_stale_reads(until, &self.live);
    }

    /// Copies the content and checksum of a written block over another one, as if a write had been lost before it
    /// was journalled. False if fewer than two blocks are written.
    pub(crate) fn differ(&mut self, chunk: ChunkId) -> bool {
        let written: Vec<u32> = self.live.sums(chunk).into_keys().collect();
        let [.., other, last] = written.as_slice() else { return false };
        let Some(content) = self.live.get(chunk, *other).cloned() else { return false };
        self.live.put(chunk, *last, content.clone());
        self.media.blocks.put(chunk, *last, content);
        true
    }

    /// Drops synced records. The store finds the gap at its next start, and cannot know which replicas it affects.
    pub(crate) fn lose_records(&mut self) {
        self.media.state.note_gaps();
        let held: Vec<ChunkId> = self.media.state.iter().map(|(chunk, _)| *chunk).collect();
        for chunk in &held {
            self.media.state.apply(&Record::Suspect { chunk: *chunk });
        }
        self.lost_parts = held;
    }

    /// Replicas that the store finds damaged at its start.
    pub(crate) fn take_lost_parts(&mut self) -> Vec<ChunkId> {
        core::mem::take(&mut self.lost_parts)
    }

    /// Whether a record has to wait for space.
    pub(crate) fn must_wait(&self, now: Time, record: &Record) -> bool {
        let content = record.content().is_some_and(|data| data.data_blocks() > 0);
        !self.waiting.is_empty() || (content && now < self.disk.full_until)
    }

    /// Queues a record that waits for space; true for the first one.
    pub(crate) fn wait_for_space(&mut self, seq: JournalSeq, record: Record) -> bool {
        self.waiting.push_back((seq, record));
        self.waiting.len() == 1
    }

    /// Whether a read of a chunk must wait: it has to see every record before it.
    pub(crate) fn reads_wait(&self, chunk: ChunkId) -> bool {
        self.waiting.iter().any(|(_, record)| record.chunk() == chunk)
    }

    /// The content with all records so far, including those that wait for space.
    pub(crate) fn with_waiting(&self) -> Blocks {
        let mut blocks = self.live.clone();
        self.waiting.iter().for_each(|(_, record)| blocks.apply(record));
        blocks
    }

    /// Removes the records that can be written now: all of them, or those up to an erasure, for which space is
    /// reserved.
    pub(crate) fn take_room(&mut self, now: Time) -> Vec<(JournalSeq, Record)> {
        let erases = |(_, record): &(JournalSeq, Record)| matches!(record, Record::Erase { .. });
        let until = match self.waiting.iter().rposition(erases) {
            _ if now >= self.disk.full_until => self.waiting.len(),
            Some(last) => last + 1,
            None => 0,
        };
        self.waiting.drain(..until).collect()
    }

    /// Gives a chunk content, as if it had been written long ago.
    pub(crate) fn fill(&mut self, chunk: ChunkId, blocks: u32, content: &Block) {
        self.live.fill(chunk, blocks, content);
        self.media.blocks.fill(chunk, blocks, content);
    }

    /// Journals a record; true if the disk loses or misplaces its content.
    pub(crate) fn append(&mut self, seq: JournalSeq, record: Record, rng: &mut SeededRng) -> bool {
        let mut spoiled = false;
        if let Some(data) = record.content() {
            spoiled = self.disk.on_write(record.chunk(), data, &self.live, rng);
        }
        if let Record::Erase { chunk } = &record {
            self.disk.forget(*chunk);
        }
        self.live.apply(&record);
        self.tail.push_back((seq, record));
        spoiled
    }

    /// Number of journalled records that are not durable.
    pub(crate) fn unsynced(&self) -> usize {
        self.tail.len()
    }

    /// The newest journalled record, if any is not durable.
    pub(crate) fn newest_appended(&self) -> Option<JournalSeq> {
        self.tail.back().map(|(seq, _)| *seq)
    }

    /// The journal is synced up to `seq`.
    pub(crate) fn synced(&mut self, seq: JournalSeq) {
        while let Some((_, record)) = self.tail.pop_front_if(|(at, _)| *at <= seq) {
            self.media.apply(&record);
        }
    }
}
