//! Writes that stay unanswered at a node while they wait for replicas, and the requests queued behind them.

use super::checker::{fill, read, write};
use super::unaligned::Fixture;
use crate::zone::client::{BLOCKS, CELLS};
use ashlar_client_core::Io;
use ashlar_types::BLOCK_SIZE;
use ashlar_types::limit::{BYTES_PER_CONNECTION_MAX, IO_BYTES_MAX};
use ashlar_types::message::data::DataMessage;

pub(super) const CHUNK_BYTES: u64 = BLOCKS as u64 * BLOCK_SIZE as u64;
/// 64 KiB each: 40 MiB.
pub(super) const CHUNKS: u32 = 640;

/// A client that has submitted whole-chunk writes to all chunks but the first, and the messages it sent.
pub(super) fn with_large_writes() -> (Fixture, Vec<DataMessage>) {
    let (mut bench, first) = Fixture::new();
    bench.done(&first);
    bench.grow(CHUNKS);
    let data = fill(1, BLOCKS * CELLS);
    let write = |chunk| Io::Write { offset: chunk * CHUNK_BYTES, data: data.clone() };
    let sent = (1..u64::from(CHUNKS)).flat_map(|chunk| bench.submit(10 + chunk, write(chunk)));
    let sent = sent.collect();
    (bench, sent)
}

fn trim(block: u64) -> Io {
    Io::Zero { offset: block * BLOCK_SIZE as u64, len: BLOCK_SIZE as u64 }
}

#[test]
fn a_node_reads_trims_reads_and_small_writes_however_much_content_waits_there() {
    let (mut bench, mut sent) = with_large_writes();
    for (op, request) in [(2, trim(0)), (3, read(1)), (4, write(2, 5))] {
        let passed = bench.submit(op, request);
        assert_eq!(passed.len(), 1, "request {op} waits");
        sent.extend(passed);
    }
    let bytes: usize = sent.iter().map(DataMessage::content_bytes).sum();
    assert!(
        bytes + IO_BYTES_MAX < BYTES_PER_CONNECTION_MAX,
        "the node reads nothing behind {bytes} bytes"
    );
}

#[test]
fn a_small_write_that_was_kept_back_passes_once_others_are_answered() {
    let (mut bench, _) = with_large_writes();
    let size = bench.grow(CHUNKS + 65);
    let data = fill(2, BLOCKS * CELLS / 2);
    let write = |at| Io::Write { offset: size - at * CHUNK_BYTES, data: data.clone() };
    let sent: Vec<_> = (1..=65).flat_map(|at| bench.submit(1_000 + at, write(at))).collect();
    assert_eq!(sent.len(), 64);
    assert_eq!(bench.done(&sent[0]).len(), 1);
}

#[test]
fn writes_that_were_kept_back_follow_in_order() {
    let (mut bench, mut sent) = with_large_writes();
    let mut chunks = vec![];
    while let Some(write @ DataMessage::Write { stamp, .. }) = sent.get(chunks.len()).cloned() {
        chunks.push(stamp.chunk.index.0);
        sent.extend(bench.done(&write));
    }
    assert_eq!(chunks, (1..CHUNKS).collect::<Vec<_>>());
}

#[test]
fn a_trim_is_sent_however_many_small_writes_wait_at_its_node() {
    let (mut bench, _) = Fixture::new();
    bench.grow(64);
    for block in 2..1_000 {
        bench.submit(10 + block, write(block, 1));
    }
    assert_eq!(bench.submit(2, trim(1)).len(), 1);
}
