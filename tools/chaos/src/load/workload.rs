//! Writers and readers on the run's volume, and the record of their requests.
//!
//! Each writer owns some blocks and gives each write a higher version, so that `history.rs` can check what the readers
//! see. One more task writes each remaining block exactly once, because overwrites would hide a lost write. Requests
//! are paced: a run measures latency, not throughput, and an hour's record must fit in memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use ashlar_client::Volume;
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_env::task::{Task, spawn_named};
use bytes::Bytes;
use tokio::time::{sleep, timeout};

use crate::history::HistoryEvent;
use crate::history::record::{RunRecord, SharedRecord};
use crate::history::stamp::{self, BLOCK_BYTES};
use crate::load::idle::read_after_faults;

/// Size of the volume: more than still fits on a full disk, given that a store preallocates space.
pub(crate) const VOLUME_BYTES: u64 = 8 * CHUNK_BYTES;

/// Size of its chunks: the smallest that every zone accepts.
pub(crate) const CHUNK_BYTES: u64 = 64 << 20;

/// Blocks that are overwritten and read all the time: few, so that reads and writes collide.
pub(crate) const BLOCKS: u64 = 24;

/// Distance between them, which spreads them over all chunks.
const STRIDE_BYTES: u64 = VOLUME_BYTES / BLOCKS / BLOCK_BYTES as u64 * BLOCK_BYTES as u64;

/// All blocks, including the write-once blocks, which follow the overwritten ones.
const BLOCKS_ALL: u64 = STRIDE_BYTES / BLOCK_BYTES as u64 * BLOCKS;

/// Blocks per part of a chunk. The first write to a part allocates all of it.
const PART_BLOCKS: u64 = 256;

/// Maximum blocks per request of the final read.
const RUN_BLOCKS_MAX: u64 = 64;

/// Tasks that write, each its own blocks.
const WRITERS: u64 = 4;

/// Tasks that read all blocks.
const READERS: u64 = 4;

/// The task that writes blocks once.
const ONCE: u64 = WRITERS + READERS;

/// The final reads count as a task too.
const LAST: u64 = ONCE + 1;

/// The task of the idle client (`idle.rs`).
pub(crate) const IDLE: u64 = LAST + 1;

/// Pause of a task after each request.
pub(crate) const PACE: Duration = Duration::from_millis(5);

/// Time allowed for a block to be read when all faults are healed.
const READ_WITHIN: Duration = Duration::from_secs(30);

/// The minimum timeout, once earlier reads have used up that time.
const READ_WITHIN_LEAST: Duration = Duration::from_secs(5);

/// All observations of the volume.
#[derive(Debug)]
pub(crate) struct LoadResults {
    /// All completed requests, and writes that may yet take effect.
    pub(crate) events: Vec<HistoryEvent>,
    /// Blocks with content that no write has produced, and requests that failed.
    pub(crate) errors: Vec<String>,
    /// Version of each block at the end.
    pub(crate) last: BTreeMap<u64, u64>,
    /// The highest request latency.
    pub(crate) stall: Duration,
    /// The volume, unless a request still holds it.
    pub(crate) volume: Option<Volume>,
}

/// Running writers and readers.
#[derive(Debug)]
pub(crate) struct VerifiedLoad {
    volume: Arc<Volume>,
    shared: SharedRecord,
    tasks: Vec<Task<()>>,
}

impl VerifiedLoad {
    /// Starts them on a volume that was never written, for a run of at least this time. `idle` is the same volume for
    /// a client that only reads; `seed` draws the blocks of each task.
    pub(crate) fn start(volume: Volume, idle: Volume, at_least: Duration, seed: u64) -> Self {
        let (volume, shared) = (Arc::new(volume), SharedRecord::default());
        let mut tasks = Vec::new();
        for task in 0..WRITERS {
            let writer = write(volume.clone(), shared.clone(), task, rng_of(seed, task));
            tasks.push(spawn_named("chaos-writer", writer).abort_on_drop());
        }
        for task in WRITERS..WRITERS + READERS {
            let reader = read(volume.clone(), shared.clone(), task, rng_of(seed, task));
            tasks.push(spawn_named("chaos-reader", reader).abort_on_drop());
        }
        let once = write_once(volume.clone(), shared.clone(), pace_once(at_least));
        tasks.push(spawn_named("chaos-once", once).abort_on_drop());
        let idle = read_after_faults(idle, shared.clone());
        tasks.push(spawn_named("chaos-idle", idle).abort_on_drop());
        Self { volume, shared, tasks }
    }

    /// The shared record.
    pub(crate) fn shared(&self) -> SharedRecord {
        self.shared.clone()
    }

    /// Resets one block of each kind to its unwritten version, bypassing the record, to test that the verdict notices
    /// both.
    pub(crate) async fn damage(&self) -> anyhow::Result<()> {
        for block in [0, BLOCKS] {
            let write = self.volume.write(offset(block), content(block, 0));
            timeout(READ_WITHIN, write)
                .await
                .context("write a wrong block")?
                .context("write it")?;
        }
        Ok(())
    }

    /// Stops the tasks; a request still pending after `within` is abandoned.
    pub(crate) async fn stop(&mut self, within: Duration) {
        self.shared.lock().stopped = true;
        let deadline = Instant::now() + within;
        for task in self.tasks.drain(..) {
            // Dropping a task aborts it.
            drop(timeout(deadline.saturating_duration_since(Instant::now()), task).await);
        }
    }

    /// Rereads every block, and returns the results.
    pub(crate) async fn finish(self) -> LoadResults {
        let (mut last, began) = (BTreeMap::new(), Instant::now());
        for block in 0..BLOCKS {
            let read = read_block(&self.volume, &self.shared, LAST, block);
            if let Ok(Some(version)) = timeout(time_for_read(began.elapsed()), read).await {
                last.insert(block, version);
            }
        }
        let written = runs(self.shared.lock().events.iter().map(|event| event.block));
        for (first, count) in written {
            let read = read_blocks(&self.volume, &self.shared, LAST, first, count);
            // Each remaining read might time out too. Unread blocks count as lost.
            let Ok(versions) = timeout(READ_WITHIN, read).await else { break };
            last.extend(versions);
        }
        let mut record = std::mem::take(&mut *self.shared.lock());
        let stall = record.longest();
        record.close();
        let RunRecord { events, errors, .. } = record;
        LoadResults { events, errors, last, stall, volume: Arc::into_inner(self.volume) }
    }
}

/// Timeout of the next read, given the total time of the previous ones.
fn time_for_read(taken: Duration) -> Duration {
    READ_WITHIN.saturating_sub(taken).max(READ_WITHIN_LEAST)
}

fn offset(block: u64) -> u64 {
    block % BLOCKS * STRIDE_BYTES + block / BLOCKS * BLOCK_BYTES as u64
}

/// Groups the write-once blocks into contiguous runs: first block and length.
fn runs(blocks: impl Iterator<Item = u64>) -> Vec<(u64, u64)> {
    let mut once: Vec<u64> = blocks.filter(|block| *block >= BLOCKS).collect();
    once.sort_unstable_by_key(|block| offset(*block));
    once.dedup();
    let mut runs: Vec<(u64, u64)> = Vec::new();
    for block in once {
        let follows = |(first, count): &&mut (u64, u64)| {
            *first + *count * BLOCKS == block && *count < RUN_BLOCKS_MAX
        };
        if let Some((_, count)) = runs.last_mut().filter(follows) {
            *count += 1;
        } else {
            runs.push((block, 1));
        }
    }
    runs
}

/// Whether a block is the first of the write-once blocks in its part.
fn opens_part(block: u64) -> bool {
    (block / BLOCKS).is_multiple_of(PART_BLOCKS)
}

/// Pause between writes of write-once blocks, so that they last for twice this time.
fn pace_once(at_least: Duration) -> Duration {
    PACE.max(at_least * 2 / u32::try_from(BLOCKS_ALL).unwrap_or(u32::MAX))
}

pub(crate) fn content(block: u64, version: u64) -> Bytes {
    let mut bytes = vec![0; BLOCK_BYTES];
    stamp::fill(&mut bytes, block, version);
    Bytes::from(bytes)
}

fn rng_of(seed: u64, task: u64) -> SeededRng {
    SeededRng::stream(seed, &format!("chaos load {task}"))
}

/// Writes the blocks of one writer: each once, so that even a short run on a slow disk has something to
/// lose in all of them, and then in a random order.
async fn write(volume: Arc<Volume>, shared: SharedRecord, task: u64, mut rng: SeededRng) {
    let rows = BLOCKS / WRITERS;
    for version in 1_u64.. {
        let row = if version <= rows { version - 1 } else { rng.below(rows) };
        let block = row * WRITERS + task;
        if !write_block(&volume, &shared, task, block, version).await {
            return;
        }
        sleep(PACE).await;
    }
}

/// Writes each remaining block once. When a disk is full, prefers blocks that allocate space there.
async fn write_once(volume: Arc<Volume>, shared: SharedRecord, pace: Duration) {
    let mut usual = (BLOCKS..BLOCKS_ALL).filter(|block| !opens_part(*block));
    let mut apart = (BLOCKS..BLOCKS_ALL).filter(|block| opens_part(*block));
    loop {
        let needs_space = shared.lock().needs_space;
        let first = if needs_space { apart.next() } else { None };
        let Some(block) = first.or_else(|| usual.next()) else { return };
        // The version tells blocks apart whose stamps have the same number.
        if !write_block(&volume, &shared, ONCE, block, block).await {
            return;
        }
        sleep(pace).await;
    }
}

/// Writes a block and records it; `false` if that failed, or the tasks must stop.
async fn write_block(
    volume: &Volume,
    shared: &SharedRecord,
    task: u64,
    block: u64,
    version: u64,
) -> bool {
    let data = content(block, version);
    if shared.lock().stopped {
        return false;
    }
    let event = shared.begin(task, block, version, true);
    if let Err(error) = volume.write(offset(block), data).await {
        shared.end(task, event);
        shared.fail(task, format!("a write of block {block} failed: {error}"));
        return false;
    }
    shared.end(task, HistoryEvent { ended: Instant::now(), ..event });
    true
}

/// Reads all blocks in a random order.
async fn read(volume: Arc<Volume>, shared: SharedRecord, task: u64, mut rng: SeededRng) {
    while !shared.lock().stopped {
        if read_block(&volume, &shared, task, rng.below(BLOCKS)).await.is_none() {
            return;
        }
        sleep(PACE).await;
    }
}

/// Reads a block and records its version; `None` if that failed.
pub(crate) async fn read_block(
    volume: &Volume,
    shared: &SharedRecord,
    task: u64,
    block: u64,
) -> Option<u64> {
    let versions = read_blocks(volume, shared, task, block, 1).await;
    versions.first().map(|(_, version)| *version)
}

/// Reads `count` contiguous blocks, and records their versions. Returns those that could be read, with their blocks.
async fn read_blocks(
    volume: &Volume,
    shared: &SharedRecord,
    task: u64,
    first: u64,
    count: u64,
) -> Vec<(u64, u64)> {
    let event = shared.begin(task, first, 0, false);
    let length = u32::try_from(count * BLOCK_BYTES as u64).unwrap_or(u32::MAX);
    let bytes = match volume.read(offset(first), length).await {
        Ok(bytes) => bytes,
        Err(error) => {
            shared.fail(task, format!("a read of block {first} failed: {error}"));
            return Vec::new();
        }
    };
    shared.end_read(task, event, (0..count).map(|row| first + row * BLOCKS), &bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn blocks_lie_apart_within_the_volume_and_in_every_chunk() {
        let chunks: Vec<u64> = (0..BLOCKS).map(|block| offset(block) / CHUNK_BYTES).collect();
        let all = VOLUME_BYTES / CHUNK_BYTES;
        assert!((0..all).all(|chunk| chunks.contains(&chunk)), "{chunks:?}");
        assert!((0..BLOCKS).all(|block| offset(block).is_multiple_of(BLOCK_BYTES as u64)));
        assert!(offset(BLOCKS) <= VOLUME_BYTES);
        assert_eq!(BLOCKS % WRITERS, 0, "every block has one writer");
    }

    #[test]
    fn every_block_that_is_written_once_has_its_place_and_is_read_at_the_end() {
        let places: BTreeSet<u64> = (0..BLOCKS_ALL).map(offset).collect();
        assert_eq!(places.len() as u64, BLOCKS_ALL, "no two blocks share an offset");
        assert!(places.last().unwrap() + BLOCK_BYTES as u64 <= VOLUME_BYTES);
        for end in [0, BLOCKS, BLOCKS + 1, 5_000, BLOCKS_ALL] {
            let mut read = BTreeSet::new();
            for (first, count) in runs(0..end) {
                for row in 0..count {
                    let block = first + row * BLOCKS;
                    assert_eq!(offset(block), offset(first) + row * BLOCK_BYTES as u64);
                    assert!(read.insert(block), "block {block} is read twice");
                }
            }
            assert!(read.into_iter().eq(BLOCKS..end.max(BLOCKS)), "up to {end}");
        }
    }

    #[test]
    fn blocks_that_need_room_lie_in_parts_of_their_own() {
        let blocks: Vec<u64> = (BLOCKS..BLOCKS_ALL).filter(|block| opens_part(*block)).collect();
        let part = |block: &u64| offset(*block) / BLOCK_BYTES as u64 / PART_BLOCKS;
        let parts: BTreeSet<u64> = blocks.iter().map(part).collect();
        assert_eq!(parts.len(), blocks.len());
        // Each of four nodes holds three quarters of the parts, and its store preallocates 256.
        assert!(parts.len() * 3 / 4 > 256, "{}", parts.len());
    }

    #[test]
    fn a_volume_that_is_gone_holds_up_its_verdict_for_minutes_only() {
        let taken = (0..BLOCKS).fold(Duration::ZERO, |taken, _| taken + time_for_read(taken));
        assert!(taken < Duration::from_secs(180), "{taken:?}");
    }

    #[test]
    fn there_are_blocks_to_write_once_for_the_longest_run() {
        assert_eq!(pace_once(Duration::ZERO), PACE);
        let hour = Duration::from_secs(3_600);
        assert!(pace_once(hour) * u32::try_from(BLOCKS_ALL - BLOCKS).unwrap() > hour);
    }
}
