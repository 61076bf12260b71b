//! Tests of unaligned requests, one rule at a time. Every run in `tests.rs` also includes many of them.

use super::checker::{fill, write};
use super::requests::{first_sent, results, write_id};
use crate::zone::client::{BLOCKS, CELL_BYTES, CELLS, CHUNKS, ModelZone, cell, config, tags_in};
use ashlar_client_core::testing::ZERO_PARTS_MAX;
use ashlar_client_core::{
    ClientEffect, ClientInput, ClientOutbox, Content, Io, OpError, OpId, VolumeStatus, WaitPolicy,
};
use ashlar_types::message::data::{DataMessage, NotReady, Refusal};
use ashlar_types::{
    BLOCK_SIZE, BlockChecksums, BlockData, BlockRange, Geometry, NodeId, RequestId, SessionId,
};
use bytes::Bytes;

/// A zone whose client has a write of block 0 in flight, and the connection to the primary.
pub(super) struct Fixture {
    zone: ModelZone,
    node: NodeId,
    session: SessionId,
    results: Vec<Result<Content, OpError>>,
}

impl Fixture {
    pub(super) fn new() -> (Self, DataMessage) {
        let mut zone = ModelZone::new(1, WaitPolicy::Wait);
        let (node, session, first) = first_sent(&mut zone);
        (Self { zone, node, session, results: vec![] }, first)
    }

    /// The reads and writes that an input causes to be sent; requested links come up.
    fn handle(&mut self, input: ClientInput) -> Vec<DataMessage> {
        let (mut sent, mut out) = (vec![], ClientOutbox::new());
        self.zone.core.handle(self.zone.now, input, &mut out);
        while !out.is_empty() {
            self.results.extend(results(&out));
            for effect in std::mem::take(&mut out) {
                match effect {
                    ClientEffect::Send { message: DataMessage::FindConfig { .. }, .. } => {}
                    ClientEffect::Send { message, .. } => sent.push(message),
                    ClientEffect::Connect { node, session } => {
                        if node == self.node {
                            self.session = session;
                        }
                        let up = ClientInput::LinkUp { node, session };
                        self.zone.core.handle(self.zone.now, up, &mut out);
                    }
                    _ => {}
                }
            }
        }
        sent
    }

    pub(super) fn submit(&mut self, op: u64, request: Io) -> Vec<DataMessage> {
        self.handle(ClientInput::Submit { op: OpId(op), request })
    }

    fn answer(&mut self, message: DataMessage) -> Vec<DataMessage> {
        let (node, session) = (self.node, self.session);
        self.handle(ClientInput::Message { node, session, message })
    }

    pub(super) fn done(&mut self, write: &DataMessage) -> Vec<DataMessage> {
        self.answer(DataMessage::WriteDone { id: write_id(write) })
    }

    /// The node rejects a write for lack of space.
    pub(super) fn refuse(&mut self, write: &DataMessage) -> Vec<DataMessage> {
        let refusal = Refusal::NotReady(NotReady::QueueFull);
        self.answer(DataMessage::Refused { id: write_id(write), refusal })
    }

    /// Moves the last replica of a chunk to another store.
    pub(super) fn move_last_replica(&mut self, index: usize) {
        let mut config = self.zone.core.configs().nth(index).unwrap().clone();
        config.epoch = config.epoch.next();
        config.in_sync.last_mut().unwrap().store.0 += 100;
        self.handle(ClientInput::Map { configs: vec![config] });
    }

    pub(super) fn tick(&mut self) -> Vec<DataMessage> {
        self.zone.now = self.zone.now + ashlar_client_core::testing::TICK;
        self.handle(ClientInput::Tick)
    }

    pub(super) fn status(&self) -> VolumeStatus {
        self.zone.core.status()
    }

    /// Grows the volume to `chunks` chunks, all with this primary. Returns its size.
    pub(super) fn grow(&mut self, chunks: u32) -> u64 {
        let chunk_bytes = u64::from(BLOCKS) * BLOCK_SIZE as u64;
        let size_bytes = u64::from(chunks) * chunk_bytes;
        self.handle(ClientInput::Grow {
            geometry: Geometry::new(size_bytes, chunk_bytes).unwrap(),
        });
        let mut configs: Vec<_> = (0..chunks).map(config).collect();
        for config in &mut configs {
            config.epoch = config.epoch.next();
            config.primary = config.in_sync[0];
        }
        self.handle(ClientInput::Map { configs });
        self.results.clear();
        size_bytes
    }
}

/// One cell of a block.
fn write_cell(block: u64, at: u32, tag: u64) -> Io {
    let offset = (block * u64::from(CELLS) + u64::from(at)) * CELL_BYTES as u64;
    Io::Write { offset, data: fill(tag, 1) }
}

fn block_of(tags: [u64; CELLS as usize], range: BlockRange) -> BlockData {
    let data: Vec<u8> = tags.iter().flat_map(|tag| cell(*tag)).collect();
    let sums = BlockChecksums::Full(vec![crate::zone::client::checksum(&data)].into());
    BlockData { range, sums, data: Bytes::from(data) }
}

fn only_read(sent: &[DataMessage]) -> (RequestId, BlockRange) {
    let [DataMessage::Read { id, range, .. }] = sent else { panic!("{sent:?}") };
    (*id, *range)
}

fn only_write(sent: &[DataMessage]) -> (&DataMessage, Vec<u64>) {
    let [message @ DataMessage::Write { data, .. }] = sent else { panic!("{sent:?}") };
    (message, tags_in(&data.data).collect())
}

#[test]
fn a_cut_block_is_read_behind_earlier_writes_and_before_later_ones() {
    let (mut bench, first) = Fixture::new();
    assert!(bench.submit(2, write_cell(0, 1, 20)).is_empty(), "read while a write is in flight");
    let (read, range) = only_read(&bench.done(&first));
    assert_eq!(range, BlockRange::new(0, 1));
    assert!(bench.submit(3, write(0, 30)).is_empty(), "written while the block is modified");
    assert_eq!(bench.submit(4, write(1, 40)).len(), 1, "another block is free");
    let data = block_of([9, 9, 9, 9], range);
    let sent = bench.answer(DataMessage::ReadDone { id: read, data });
    let (merged, tags) = only_write(&sent);
    assert_eq!(tags, [9, 20, 9, 9]);
    let sent = bench.done(merged);
    assert_eq!(only_write(&sent).1, [30; 4]);
    assert_eq!(bench.results, [Ok(Content::default()), Ok(Content::default())]);
}

#[test]
fn a_trim_of_a_part_of_an_empty_block_needs_no_space() {
    let (mut bench, first) = Fixture::new();
    bench.submit(2, Io::Zero { offset: 512, len: 512 });
    let (read, range) = only_read(&bench.done(&first));
    let sent = bench.answer(DataMessage::ReadDone { id: read, data: BlockData::holes(range) });
    let [DataMessage::Write { data, .. }] = sent.as_slice() else { panic!("{sent:?}") };
    assert_eq!(*data, BlockData::holes(range));
}

#[test]
fn a_merged_write_is_sent_again_as_it_is_and_a_later_one_waits_for_it() {
    let (mut bench, first) = Fixture::new();
    bench.submit(2, write_cell(0, 3, 20));
    let (read, range) = only_read(&bench.done(&first));
    let data = block_of([9, 9, 9, 9], range);
    assert_eq!(bench.answer(DataMessage::ReadDone { id: read, data }).len(), 1);
    let (node, session) = (bench.node, bench.session);
    let mut sent = bench.handle(ClientInput::LinkDown { node, session });
    sent.extend(bench.submit(3, write_cell(0, 3, 30)));
    for _ in 0..300 {
        bench.zone.now = bench.zone.now + ashlar_client_core::testing::TICK;
        sent.extend(bench.handle(ClientInput::Tick));
    }
    let (again, tags) = only_write(&sent);
    assert_eq!(tags, [9, 9, 9, 20]);
    only_read(&bench.done(again));
}

#[test]
fn a_block_that_cannot_be_read_is_not_written() {
    let (mut bench, first) = Fixture::new();
    bench.submit(2, write_cell(0, 0, 20));
    let mut sent = bench.done(&first);
    let range = BlockRange::new(0, 1);
    while !sent.is_empty() {
        let (id, _) = only_read(&sent);
        sent = bench.answer(DataMessage::Refused { id, refusal: Refusal::Unreadable(range) });
        while sent.is_empty() && bench.results.len() < 2 {
            bench.zone.now = bench.zone.now + ashlar_client_core::testing::TICK;
            sent = bench.handle(ClientInput::Tick);
        }
    }
    assert_eq!(bench.results[1], Err(OpError::Unreadable(range)));
    assert!(bench.zone.core.is_idle());
}

#[test]
fn a_flush_waits_for_every_step_of_a_long_zeroing() {
    let (mut bench, first) = Fixture::new();
    bench.done(&first);
    let chunks = 150;
    let len = bench.grow(chunks);
    let mut sent = bench.submit(2, Io::Zero { offset: 0, len });
    bench.submit(3, Io::Flush);
    let mut zeroed = 0;
    while let Some(message) = sent.pop() {
        assert!(bench.results.is_empty(), "done after {zeroed} of {chunks} chunks");
        zeroed += 1;
        let more = bench.done(&message);
        sent.extend(more);
    }
    assert_eq!((zeroed, bench.results.len()), (chunks, 2));
}

#[test]
fn a_flush_waits_for_no_long_allocation_but_for_the_writes_behind_it() {
    let (mut bench, first) = Fixture::new();
    bench.done(&first);
    let len = bench.grow(150);
    let mut sent = bench.handle(ClientInput::Allocate { op: OpId(2), offset: 0, len });
    bench.submit(3, Io::Flush);
    assert_eq!(bench.results.len(), 1, "the allocation is not answered");
    // It overlaps what is being zeroed.
    assert!(bench.submit(4, write(0, 40)).is_empty());
    bench.submit(5, Io::Flush);
    assert_eq!(bench.results.len(), 1);
    // The progress report lets callers wait for the allocation.
    assert_eq!(bench.zone.core.progress().allocations, Some((OpId(2), OpId(2))));
    while let Some(message) = sent.pop() {
        let more = bench.done(&message);
        sent.extend(more);
    }
    assert_eq!((bench.results.len(), bench.zone.core.progress().allocations), (4, None));
}

#[test]
fn an_allocation_stores_zeroes_and_a_zeroing_stores_nothing() {
    let (mut bench, first) = Fixture::new();
    bench.done(&first);
    let blocks_stored = |sent: &[DataMessage]| {
        let [DataMessage::Write { data, .. }] = sent else { panic!("{sent:?}") };
        assert_eq!((data.range, data.check()), (BlockRange::new(0, BLOCKS), Ok(())));
        assert!(data.data.iter().all(|byte| *byte == 0));
        data.data_blocks()
    };
    let len = u64::from(BLOCKS) * BLOCK_SIZE as u64;
    let allocated = bench.handle(ClientInput::Allocate { op: OpId(2), offset: 0, len });
    assert_eq!(blocks_stored(&allocated), BLOCKS as usize);
    assert!(bench.submit(3, Io::Zero { offset: 0, len }).is_empty(), "they have an order");
    assert_eq!(blocks_stored(&bench.done(&allocated[0])), 0);
}

#[test]
fn a_long_allocation_has_few_parts_at_a_time_and_a_write_behind_it_comes_after_its_own() {
    let (mut bench, first) = Fixture::new();
    bench.done(&first);
    let chunks = 150;
    let len = bench.grow(chunks);
    let mut sent = bench.handle(ClientInput::Allocate { op: OpId(2), offset: 0, len });
    assert_eq!(sent.len(), 16);
    let last_block = u64::from(chunks * BLOCKS) - 1;
    assert!(bench.submit(3, write(last_block, 30)).is_empty(), "zeroed after it is written");
    let mut at_the_end = vec![];
    while let Some(message) = sent.pop() {
        let DataMessage::Write { stamp, data, .. } = &message else { panic!("{message:?}") };
        if stamp.chunk.index.0 == chunks - 1 {
            at_the_end.push(data.range);
        }
        let more = bench.done(&message);
        sent.extend(more);
        assert!(sent.len() <= 17);
    }
    assert_eq!(at_the_end, [BlockRange::new(0, BLOCKS), BlockRange::new(BLOCKS - 1, 1)]);
    assert_eq!(bench.results.len(), 2);
}

#[test]
fn a_small_write_waits_for_its_part_of_a_long_zeroing_and_not_for_the_whole() {
    let (mut bench, first) = Fixture::new();
    bench.done(&first);
    bench.zone.core.set_zero_step(1, BLOCK_SIZE as u64);
    let only = |sent: &[DataMessage], block: u32, zeroes: bool| {
        let [message @ DataMessage::Write { data, .. }] = sent else { panic!("{sent:?}") };
        assert_eq!((data.range, data.data_blocks() == 0), (BlockRange::new(block, 1), zeroes));
        message.clone()
    };
    let len = u64::from(BLOCKS) * BLOCK_SIZE as u64;
    let zeroed = only(&bench.submit(2, Io::Zero { offset: 0, len }), 0, true);
    assert!(bench.submit(3, write(9, 30)).is_empty(), "written before it is zeroed");
    // Elsewhere: the first block of the next chunk.
    only(&bench.submit(4, write(u64::from(BLOCKS), 40)), 0, false);
    // The range that a write waits for is zeroed next.
    let zeroed = only(&bench.done(&zeroed), 9, true);
    only(&bench.submit(5, write(0, 50)), 0, false);
    let sent = bench.done(&zeroed);
    only(&sent[..1], 9, false);
    only(&sent[1..], 1, true);
}

#[test]
fn a_trim_of_any_length_begins_with_64_parts_of_64_mib() {
    let (mut bench, first) = Fixture::new();
    bench.done(&first);
    bench.zone.core.settings_mut().geometry = Geometry::new(8 << 40, 8 << 40).unwrap();
    let sent = bench.submit(2, Io::Zero { offset: 0, len: 8 << 40 });
    let blocks = |message: &DataMessage| match message {
        DataMessage::Write { data, .. } => data.range.count as usize,
        other => panic!("{other:?}"),
    };
    assert_eq!(sent.iter().map(blocks).collect::<Vec<_>>(), [(64 << 20) / BLOCK_SIZE; 64]);
}

#[test]
fn many_long_zeroings_leave_room_for_other_requests() {
    let (mut bench, first) = Fixture::new();
    bench.done(&first);
    bench.zone.core.set_zero_step(ZERO_PARTS_MAX, BLOCK_SIZE as u64);
    let len = u64::from(CHUNKS * BLOCKS) * BLOCK_SIZE as u64;
    let mut op = 2;
    while bench.zone.core.has_room() {
        bench.submit(op, Io::Zero { offset: 0, len });
        op += 1;
    }
    // Each has 48 blocks. With one part per block, only 75 would fit.
    assert!(op > 100, "there is room for {op}");
}

#[test]
fn holes_stay_holes_up_to_the_user() {
    let mut zone = ModelZone::new(1, WaitPolicy::Wait);
    zone.calm = true;
    let mut ask = |op: u64, request: Io| {
        zone.handle(ClientInput::Submit { op: OpId(op), request });
        while zone.user.is_empty() {
            zone.step();
        }
        let Some(ClientEffect::Complete { result, .. }) = zone.user.pop() else {
            panic!("no answer")
        };
        let content = result.unwrap();
        content.pieces.iter().map(|piece| (piece.len, piece.data.is_some())).collect::<Vec<_>>()
    };
    ask(1, write(1, 5));
    let (all, block) = (2 * BLOCKS * 4096, 4096);
    let wanted = [(block, false), (block, true), (all - 2 * block, false)];
    assert_eq!(ask(2, Io::Read { offset: 0, len: all }), wanted);
    // A status query returns the same pieces as a read, without the bytes.
    assert_eq!(ask(3, Io::Survey { offset: 0, len: all }), wanted);
    assert_eq!(ask(4, Io::Survey { offset: 5_000, len: 100 }), [(100, true)]);
    let cut = [(96, false), (4_096, true), (8, false)];
    assert_eq!(ask(5, Io::Survey { offset: 4_000, len: 4_200 }), cut);
    assert_eq!(ask(6, Io::Read { offset: 4_000, len: 4_200 }), cut);
}
