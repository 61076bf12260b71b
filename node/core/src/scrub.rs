//! The background scrub: reads every block of every replica once per cycle (design.md section 8).
//!
//! Reading verifies the checksums; unreadable blocks are repaired (`primary/repair.rs`). A primary also has its
//! secondaries compare their content with what it has read. If two replicas differ despite valid checksums, an ordered
//! write of the primary's content makes them equal.
//!
//! An idle node scrubs at its full rate; a busy one only fast enough to finish the cycle in time. After a cycle that
//! finishes early, the scrub pauses until the next is due. One read is in flight at a time.
//!
//! A replica that is not in use when the scrub reaches it, as is common just after startup, is read during that pause,
//! once it is in use.

use crate::timing::NodeTiming;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use ashlar_types::layers::{ChunkLayout, Lanes, LayerTable};
use ashlar_types::level::{Feature, FeatureLevel};
use ashlar_types::message::cluster::ScrubState;
use ashlar_types::{BLOCK_SIZE, BlockData, BlockRange, ChunkId, Time};

/// Blocks per read. A full frame would delay a client read queued behind it correspondingly.
pub(crate) const SCRUB_BLOCKS: u32 = 64;
/// Fixed cost per read on top of its bytes, so that the scrub of a sparse chunk is paced too.
const READ_COST: u64 = BLOCK_SIZE as u64;

/// Maximum replicas skipped as not in use in one step.
const LOOKS_MAX: usize = 256;

/// Most reads ahead of their turn: 16 GiB. The cycle finds the rest.
const URGENT_MAX: usize = 1 << 16;

/// The result of looking up a chunk for the scrub.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ScrubResult {
    /// A replica with this many blocks.
    Now(u32),
    /// A replica that is not in use.
    Later,
    /// No replica.
    Never,
}

/// The position within a cycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ScrubCursor {
    /// Continue after this chunk, or with the first.
    After(Option<ChunkId>),
    /// All replicas were visited.
    Over,
}

/// The scrub's position and read budget.
#[derive(Debug)]
pub(crate) struct Scrub {
    at: ScrubCursor,
    /// The next blocks to be read.
    next: Option<(ChunkId, u32)>,
    /// The next blocks of replicas that were skipped as not in use.
    postponed: VecDeque<(ChunkId, u32)>,
    /// Blocks that are probably damaged. Their pace is that of repairs, whatever the budget.
    urgent: VecDeque<(ChunkId, BlockRange)>,
    /// When the last of them was read, until the next is due.
    last_urgent: Option<Time>,
    reading: bool,
    /// The layered chunk that is being read, and the blocks that its table has in use.
    lanes: Option<(ChunkId, Lanes, Vec<BlockRange>)>,
    began: Time,
    last_tick: Time,
    /// Bytes that may be read. Any positive budget admits a read; the excess becomes debt.
    budget: u64,
    owed: u64,
    /// The node's count of records and reads as of the last tick, excluding the scrub's own.
    seen_work: u64,
    cycles: u64,
    /// The most recent refill rate, in bytes per second.
    rate: u64,
    /// Bytes of content read in this cycle, and the store's used bytes as of the last tick.
    done: u64,
    used: u64,
}

impl Scrub {
    pub(crate) const fn new(now: Time) -> Self {
        Self {
            at: ScrubCursor::After(None),
            next: None,
            postponed: VecDeque::new(),
            urgent: VecDeque::new(),
            last_urgent: None,
            reading: false,
            lanes: None,
            began: now,
            last_tick: now,
            budget: 0,
            owed: 0,
            seen_work: 0,
            cycles: 0,
            rate: 0,
            done: 0,
            used: 0,
        }
    }

    /// Complete cycles of this process.
    pub(crate) const fn cycles(&self) -> u64 {
        self.cycles
    }

    /// Progress for the status. It is approximate: bytes read relative to the store's used bytes. Between two cycles it
    /// is 100 %.
    pub(crate) fn state(&self) -> ScrubState {
        let share = self.done.saturating_mul(1_000) / self.used.max(1);
        let share = u32::try_from(share).unwrap_or(u32::MAX).min(999);
        let done_permille = if self.at == ScrubCursor::Over { 1_000 } else { share };
        ScrubState { cycles: self.cycles, done_permille, bytes_per_second: self.rate }
    }

    /// Refills the budget. `work` counts the node's foreground operations, and `used` is the store's used bytes.
    pub(crate) fn on_tick(&mut self, now: Time, work: u64, used: u64, timing: &NodeTiming) {
        let passed = now.since(self.last_tick);
        self.last_tick = now;
        self.last_urgent.take_if(|at| now.since(*at) >= timing.retry);
        let idle = work == self.seen_work;
        self.seen_work = work;
        let cycle = timing.scrub_cycle.as_secs().max(1);
        // Doubled, to allow for blocks read twice and for cycles that began late.
        let needed = (used / cycle).saturating_mul(2).max(READ_COST);
        let full = timing.scrub_bytes_per_second;
        let rate = if idle { full } else { needed.min(full) };
        self.rate = rate;
        self.used = used;
        let millis = u64::try_from(passed.as_millis()).unwrap_or(u64::MAX);
        let earned = rate.saturating_mul(millis) / 1_000;
        // At most one second's worth, so that a paused node does not catch up in a burst.
        let paid = earned.min(self.owed);
        self.owed -= paid;
        self.budget = self.budget.saturating_add(earned - paid).min(full);
        if self.at == ScrubCursor::Over && now.since(self.began) >= timing.scrub_cycle {
            self.began = now;
            (self.at, self.next) = (ScrubCursor::After(None), None);
            self.postponed.clear();
            self.lanes = None;
            self.done = 0;
        }
    }

    pub(crate) fn put_first(&mut self, chunk: ChunkId, range: BlockRange) {
        self.urgent.extend(range.pieces(SCRUB_BLOCKS).map(|piece| (chunk, piece)));
        self.urgent.truncate(URGENT_MAX);
    }

    fn take_urgent(
        &mut self,
        look: impl Fn(ChunkId) -> ScrubResult,
    ) -> Option<(ChunkId, BlockRange)> {
        if self.reading || self.last_urgent.is_some() {
            return None;
        }
        let (chunk, range) = self.urgent.pop_front()?;
        match look(chunk) {
            ScrubResult::Now(blocks) => {
                let range = range.intersection(BlockRange::new(0, blocks))?;
                (self.reading, self.last_urgent) = (true, Some(self.last_tick));
                return Some((chunk, range));
            }
            ScrubResult::Later => self.urgent.push_back((chunk, range)),
            ScrubResult::Never => {}
        }
        None
    }

    /// The next read, if any. `after` returns the store's first chunk after the given one, or its first chunk overall.
    pub(crate) fn take(
        &mut self,
        after: impl Fn(Option<ChunkId>) -> Option<ChunkId>,
        look: impl Fn(ChunkId) -> ScrubResult,
    ) -> Option<(ChunkId, BlockRange)> {
        if let Some(read) = self.take_urgent(&look) {
            return Some(read);
        }
        if self.reading || self.budget < READ_COST {
            return None;
        }
        let is_resting = self.at == ScrubCursor::Over;
        let looks = if is_resting { LOOKS_MAX.min(self.postponed.len() + 1) } else { LOOKS_MAX };
        for _ in 0..looks {
            let (chunk, first) = self.next.take().or_else(|| self.next_replica(&after))?;
            match look(chunk) {
                ScrubResult::Now(blocks) if first < blocks => {
                    let rest = BlockRange::new(first, blocks - first);
                    let rest = match (ChunkLayout::decode(blocks).lanes(), &self.lanes) {
                        (None, _) => Some(rest),
                        (_, Some((known, _, used))) if *known == chunk => {
                            used.iter().find_map(|lane| lane.intersection(rest))
                        }
                        (Some(lanes), _) => {
                            self.lanes = Some((chunk, lanes, Vec::new()));
                            (self.next, self.reading) = (Some((chunk, first)), true);
                            return Some((chunk, lanes.table()));
                        }
                    };
                    let Some(range) = rest.and_then(|rest| rest.pieces(SCRUB_BLOCKS).next()) else {
                        continue;
                    };
                    self.next = (range.end() < blocks).then_some((chunk, range.end()));
                    self.reading = true;
                    return Some((chunk, range));
                }
                ScrubResult::Later => self.postponed.push_back((chunk, first)),
                ScrubResult::Now(_) | ScrubResult::Never => {}
            }
        }
        None
    }

    fn next_replica(
        &mut self,
        after: impl Fn(Option<ChunkId>) -> Option<ChunkId>,
    ) -> Option<(ChunkId, u32)> {
        let ScrubCursor::After(last) = self.at else { return self.postponed.pop_front() };
        let chunk = after(last);
        self.at = if chunk.is_some() { ScrubCursor::After(chunk) } else { ScrubCursor::Over };
        self.cycles += u64::from(chunk.is_none());
        chunk.map(|chunk| (chunk, 0))
    }

    /// Accounts for a completed read.
    pub(crate) fn on_read(&mut self, content: Option<&BlockData>) {
        self.reading = false;
        if let Some((_, lanes, used)) = self.lanes.as_mut().filter(|(.., used)| used.is_empty()) {
            used.extend(
                lanes.used(content.and_then(|table| LayerTable::read(&table.data, false)).as_ref()),
            );
        }
        let bytes = content.map_or(0, |data| u64::try_from(data.data.len()).unwrap_or(u64::MAX));
        let cost = READ_COST.saturating_add(bytes);
        self.done = self.done.saturating_add(bytes);
        self.owed = self.owed.saturating_add(cost.saturating_sub(self.budget));
        self.budget = self.budget.saturating_sub(cost);
    }
}

/// The digest that a primary sends for its content of a range.
pub(crate) fn digest(data: &BlockData, level: FeatureLevel) -> u64 {
    if level.allows(Feature::ContentDigests) { content_digest(data) } else { checksum_digest(data) }
}

/// Whether content has a primary's digest, of either kind: nodes learn a new feature level at different times.
pub(crate) fn has_digest(data: &BlockData, digest: u64) -> bool {
    checksum_digest(data) == digest || content_digest(data) == digest
}

/// A digest of the bytes. Checksums do not suffice: all blocks that end in their own CRC32C, as pages of file systems
/// and databases do, have the same one. Each step is a bijection, and four lanes keep the multiplier busy.
fn content_digest(data: &BlockData) -> u64 {
    let step = |hash: u64, word: u64| {
        let mixed = (hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        mixed ^ (mixed >> 29)
    };
    let mut lanes = [1, 2, 3, 4];
    for row in data.data.as_chunks::<8>().0.as_chunks::<4>().0 {
        for (lane, word) in lanes.iter_mut().zip(row) {
            *lane = step(*lane, u64::from_le_bytes(*word));
        }
    }
    lanes.into_iter().fold(checksum_digest(data), step)
}

/// The digest of feature level 1: FNV-1a over the checksums, with holes distinct from zeros.
fn checksum_digest(data: &BlockData) -> u64 {
    const PRIME: u64 = 0x0100_0000_01b3;
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(PRIME);
    data.iter().fold(0xcbf2_9ce4_8422_2325, |hash, (_, content)| {
        let there = step(hash, u8::from(content.is_some()));
        let sum = content.map_or(0, |(sum, _)| sum);
        sum.to_le_bytes().into_iter().fold(there, step)
    })
}
