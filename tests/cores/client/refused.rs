//! Writes that a node rejects because a store is full.

use super::checker::fill;
use super::unaligned::Fixture;
use super::window::{CHUNK_BYTES, CHUNKS, with_large_writes};
use crate::zone::client::{BLOCKS, CELLS};
use ashlar_client_core::Io;
use ashlar_types::message::data::DataMessage;

/// Rejects these writes, and all that immediately follow them. Returns their size in bytes.
fn refuse_all(bench: &mut Fixture, mut sent: Vec<DataMessage>) -> usize {
    let mut bytes = 0;
    while let Some(write) = sent.pop() {
        bytes += write.content_bytes();
        sent.extend(bench.refuse(&write));
    }
    bytes
}

/// A client whose writes to all chunks but the first were rejected.
fn with_refused_writes() -> Fixture {
    let (mut bench, sent) = with_large_writes();
    let bytes = refuse_all(&mut bench, sent);
    assert_eq!(bytes as u64, u64::from(CHUNKS - 1) * CHUNK_BYTES, "each once");
    bench
}

fn write_chunk(chunk: u64) -> Io {
    Io::Write { offset: chunk * CHUNK_BYTES, data: fill(2, BLOCKS * CELLS) }
}

/// The chunks that receive holes within a second, while all data writes are rejected.
fn holes_within_a_second(bench: &mut Fixture) -> Vec<u32> {
    let mut chunks = Vec::new();
    for _ in 0..100 {
        let mut sent = bench.tick();
        while let Some(write) = sent.pop() {
            let DataMessage::Write { stamp, data, .. } = &write else { panic!("{write:?}") };
            if data.data_blocks() == 0 {
                chunks.push(stamp.chunk.index.0);
                sent.extend(bench.done(&write));
            } else {
                sent.extend(bench.refuse(&write));
            }
        }
    }
    chunks.sort_unstable();
    chunks
}

#[test]
fn a_large_write_passes_any_number_that_were_refused() {
    let mut bench = with_refused_writes();
    assert_eq!(bench.submit(2, write_chunk(0)).len(), 1);
    assert_eq!(bench.status().doubtful_chunks.len(), CHUNKS as usize - 1, "status names them");
}

#[test]
fn little_is_sent_again_while_there_is_no_room() {
    let mut bench = with_refused_writes();
    let again = (0..1_000).map(|_| {
        let sent = bench.tick();
        refuse_all(&mut bench, sent)
    });
    let writes_in_10_s = again.sum::<usize>() as u64 / CHUNK_BYTES;
    assert!((40..120).contains(&writes_in_10_s), "{writes_in_10_s}");
}

#[test]
fn all_follow_within_a_few_round_trips_once_one_is_accepted_also_by_other_stores() {
    let mut bench = with_refused_writes();
    (0..CHUNKS as usize).for_each(|chunk| bench.move_last_replica(chunk));
    let (mut sent, mut done, mut round_trips) = (bench.tick(), 0, 0);
    while !sent.is_empty() {
        (done, round_trips) = (done + sent.len(), round_trips + 1);
        sent = sent.iter().flat_map(|write| bench.done(write)).collect();
    }
    assert_eq!(done, CHUNKS as usize - 1);
    assert!(round_trips <= 10, "{round_trips}");
}

#[test]
fn a_write_to_other_stores_has_its_turn_however_many_others_wait() {
    let (mut bench, sent) = with_large_writes();
    bench.move_last_replica(0);
    refuse_all(&mut bench, sent);
    let other = bench.submit(2, write_chunk(0));
    refuse_all(&mut bench, other);
    let is_other = |write: &DataMessage| matches!(write, DataMessage::Write { stamp, .. } if stamp.chunk.index.0 == 0);
    assert!(bench.tick().iter().any(is_other));
}

#[test]
fn a_trim_does_not_wait_for_space_for_what_it_erases() {
    let mut bench = with_refused_writes();
    assert_eq!(bench.submit(2, Io::Zero { offset: 5 * CHUNK_BYTES, len: 2 * CHUNK_BYTES }), []);
    assert_eq!(holes_within_a_second(&mut bench), [5, 5, 6, 6], "each write, then the trim");
    assert_eq!(bench.status().requests, CHUNKS as usize - 3);
}

#[test]
fn a_write_keeps_its_content_if_anything_of_it_outlives_the_next_request() {
    let mut bench = with_refused_writes();
    bench.submit(2, Io::Zero { offset: 5 * CHUNK_BYTES, len: CHUNK_BYTES / 2 });
    bench.submit(3, write_chunk(6));
    bench.submit(4, Io::Zero { offset: 6 * CHUNK_BYTES, len: CHUNK_BYTES });
    assert_eq!(holes_within_a_second(&mut bench), []);
}
