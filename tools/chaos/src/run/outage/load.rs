//! Volumes in use during an outage. Each of their chunks has a writer, which also reads.
//!
//! A writer goes through its chunk block by block, so a replica lacks exactly as much as was written while it was down.
//! All volumes of a zone share one record, in which every block has a unique number.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use ashlar_client::Volume;
use ashlar_env::task::{Task, spawn_named};
use bytes::Bytes;
use tokio::time::{sleep, timeout};

use super::fill::{CHUNK_BLOCKS, CHUNK_BYTES, CHUNKS_IN_USE};
use crate::history::HistoryEvent;
use crate::history::record::{RunRecord, SharedRecord};
use crate::history::stamp::{self, BLOCK_BYTES};
use crate::region::api::client;

/// One write in this many is read back at once.
const READ_EVERY: u64 = 4;

/// Blocks per request of the final read.
const LAST_BLOCKS: usize = 64;

/// Time allowed for such a request, once all faults are healed.
const READ_WITHIN: Duration = Duration::from_secs(30);

/// The final reads belong to a task without a chunk.
const LAST: u64 = u64::MAX;

/// The volume, by its position among those in use, that a block of the record belongs to.
pub(super) fn volume_of_block(block: u64) -> usize {
    volume_of_task(block / CHUNK_BLOCKS)
}

/// The volume that a task of the record belongs to.
pub(super) fn volume_of_task(task: u64) -> usize {
    usize::try_from(task / CHUNKS_IN_USE).unwrap_or(usize::MAX)
}

/// A chunk in use.
#[derive(Clone, Debug)]
struct ActiveChunk {
    volume: Arc<Volume>,
    /// Number of its task.
    task: u64,
}

impl ActiveChunk {
    /// Number of a block in the record.
    fn block(&self, row: u64) -> u64 {
        self.task * CHUNK_BLOCKS + row
    }

    /// Offset of the block in the volume.
    fn offset(&self, row: u64) -> u64 {
        self.task % CHUNKS_IN_USE * CHUNK_BYTES + row * BLOCK_BYTES as u64
    }
}

/// Running writers.
#[derive(Debug)]
pub(super) struct OutageLoad {
    chunks: Vec<ActiveChunk>,
    shared: SharedRecord,
    tasks: Vec<Task<()>>,
}

/// Their results.
#[derive(Debug)]
pub(super) struct LoadOutcome {
    /// All completed requests, and writes that may yet take effect.
    pub(super) events: Vec<HistoryEvent>,
    /// Requests that failed, and damaged blocks.
    pub(super) errors: Vec<String>,
    /// Version of each block at the end.
    pub(super) last: BTreeMap<u64, u64>,
}

impl OutageLoad {
    /// Attaches all volumes, then starts the load on them. Each task pauses for `pace` after a request.
    ///
    /// # Errors
    /// If one cannot be attached.
    pub(super) async fn start(
        endpoints: &[String],
        ids: &[String],
        pace: Duration,
    ) -> anyhow::Result<Self> {
        let mut chunks = Vec::new();
        for id in ids {
            let volume = Volume::attach(endpoints, id, client(false)).await;
            let volume = Arc::new(volume.with_context(|| format!("attach the volume {id}"))?);
            for _ in 0..CHUNKS_IN_USE {
                chunks.push(ActiveChunk { volume: volume.clone(), task: chunks.len() as u64 });
            }
        }
        let shared = SharedRecord::default();
        let begin = |used: &ActiveChunk| {
            let writer = write_and_read(used.clone(), shared.clone(), pace);
            spawn_named("chaos-writer", writer).abort_on_drop()
        };
        let tasks = chunks.iter().map(begin).collect();
        Ok(Self { chunks, shared, tasks })
    }

    /// The shared record.
    pub(super) fn shared(&self) -> SharedRecord {
        self.shared.clone()
    }

    /// Resets a block to its unwritten version, to test that the verdict notices.
    pub(super) async fn damage(&self) -> anyhow::Result<()> {
        let Some(used) = self.chunks.first() else { return Ok(()) };
        let written = used.volume.write(used.offset(0), content(used.block(0), 0));
        timeout(READ_WITHIN, written).await.context("write a wrong block")?.context("write it")
    }

    /// Stops the writers; a request still pending after `within` is abandoned.
    pub(super) async fn stop(&mut self, within: Duration) {
        self.shared.lock().stopped = true;
        let deadline = Instant::now() + within;
        for task in self.tasks.drain(..) {
            // Dropping a task aborts it.
            drop(timeout(deadline.saturating_duration_since(Instant::now()), task).await);
        }
    }

    /// Rereads everything that was written, and returns the results.
    pub(super) async fn finish(self) -> LoadOutcome {
        for used in &self.chunks {
            // Replicas are compared next, so no write may be in flight.
            drop(timeout(READ_WITHIN, used.volume.flush()).await);
        }
        let mut last = BTreeMap::new();
        let written = rows_written(&self.shared.lock().events);
        'chunks: for used in &self.chunks {
            let rows = written.get(&used.task).copied().unwrap_or_default();
            for first in (0..rows).step_by(LAST_BLOCKS) {
                let count = (LAST_BLOCKS as u64).min(rows - first);
                let read = read(used, &self.shared, LAST, first, count);
                // Each remaining read might time out too. Unread blocks count as lost.
                let Ok(versions) = timeout(READ_WITHIN, read).await else { break 'chunks };
                last.extend(versions);
            }
        }
        let mut record = std::mem::take(&mut *self.shared.lock());
        record.close();
        let RunRecord { events, errors, .. } = record;
        LoadOutcome { events, errors, last }
    }
}

/// How many blocks of each chunk were written, from its first one on.
fn rows_written(events: &[HistoryEvent]) -> BTreeMap<u64, u64> {
    let mut rows: BTreeMap<u64, u64> = BTreeMap::new();
    for event in events.iter().filter(|event| event.write) {
        let written = rows.entry(event.block / CHUNK_BLOCKS).or_default();
        *written = (event.block % CHUNK_BLOCKS + 1).max(*written);
    }
    rows
}

/// The version of a task's write with this number. Stamps repeat in each chunk, so the version has to tell chunks and
/// volumes apart, also from the idle ones.
const fn version(task: u64, count: u64) -> u64 {
    ((task + 1) << 24) + count
}

fn content(block: u64, version: u64) -> Bytes {
    let mut bytes = vec![0; BLOCK_BYTES];
    stamp::fill(&mut bytes, block, version);
    Bytes::from(bytes)
}

/// Writes the blocks of a chunk sequentially, in a loop.
async fn write_and_read(used: ActiveChunk, shared: SharedRecord, pace: Duration) {
    for count in 0_u64.. {
        let row = count % CHUNK_BLOCKS;
        if shared.lock().stopped {
            return;
        }
        let mut goes_on = write(&used, &shared, row, version(used.task, count)).await;
        if goes_on && count.is_multiple_of(READ_EVERY) {
            goes_on = !read(&used, &shared, used.task, row, 1).await.is_empty();
        }
        if !goes_on {
            return;
        }
        sleep(pace).await;
    }
}

/// Writes a block and records it; `false` if that failed.
async fn write(used: &ActiveChunk, shared: &SharedRecord, row: u64, version: u64) -> bool {
    let block = used.block(row);
    let event = shared.begin(used.task, block, version, true);
    if let Err(error) = used.volume.write(used.offset(row), content(block, version)).await {
        shared.end(used.task, event);
        shared.fail(used.task, format!("a write of block {block} failed: {error}"));
        return false;
    }
    shared.end(used.task, HistoryEvent { ended: Instant::now(), ..event });
    true
}

/// Reads contiguous blocks, and records them. Returns the versions of those that could be read.
async fn read(
    used: &ActiveChunk,
    shared: &SharedRecord,
    task: u64,
    first: u64,
    count: u64,
) -> Vec<(u64, u64)> {
    let event = shared.begin(task, used.block(first), 0, false);
    let length = u32::try_from(count * BLOCK_BYTES as u64).unwrap_or(u32::MAX);
    let bytes = match used.volume.read(used.offset(first), length).await {
        Ok(bytes) => bytes,
        Err(error) => {
            shared.fail(task, format!("a read of block {} failed: {error}", event.block));
            return Vec::new();
        }
    };
    shared.end_read(task, event, event.block.., &bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_of_all_volumes_have_numbers_of_their_own() {
        let first_of_last_chunk = (3 * CHUNKS_IN_USE - 1) * CHUNK_BLOCKS;
        assert_eq!(volume_of_block(first_of_last_chunk), 2);
        assert_eq!(volume_of_block(0), 0);
        assert_eq!(volume_of_task(2 * CHUNKS_IN_USE), 2);
    }

    #[test]
    fn the_same_write_differs_in_every_chunk() {
        let first = |task| content(task * CHUNK_BLOCKS, version(task, 0));
        assert!(
            first(0) != first(1) && first(0) != content(0, 1),
            "the latter is an idle volume's"
        );
    }

    #[test]
    fn what_was_written_is_known_by_chunk() {
        let now = Instant::now();
        let event =
            |block, write| HistoryEvent { block, version: 1, write, began: now, ended: now };
        let events = [event(0, true), event(6, true), event(CHUNK_BLOCKS, true), event(90, false)];
        assert_eq!(rows_written(&events), BTreeMap::from([(0, 7), (1, 1)]));
    }
}
