//! Ordered reads and reads of layers, through the queue of a real store.

use super::*;
use crate::store::{Events, Owner, Store, StoreEvent, StoreOptions};
use ashlar_env::disk::EngineChoice;
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_node_core::OrderedRead;
use ashlar_types::{
    BLOCK_SIZE, BlockChecksums, BlockRange, ChunkConfig, ChunkIndex, Epoch, Generation,
    Incarnation, NodeId, ReplicaId, StartNumber, VolumeId,
};
use std::collections::BTreeMap;
use std::sync::{Arc, mpsc};
use std::time::Duration;

const CHUNK_BLOCKS: u32 = 1 << 18;

/// A real store that can pretend to be full.
#[derive(Debug)]
struct Stoppable {
    store: Store,
    is_full: bool,
}

impl Storage for Stoppable {
    fn append(&mut self, records: &mut Vec<NumberedRecord>) -> Result<(), NoSpace> {
        if self.is_full { Err(NoSpace::Soon) } else { self.store.append(records) }
    }

    fn append_using_reserve(&mut self, records: &mut Vec<NumberedRecord>) -> Result<(), NoSpace> {
        self.append(records)
    }

    fn read(&mut self, requests: Vec<ReadRequest>) -> Vec<ReadDone> {
        self.store.read(requests)
    }

    fn first_with_data(&self, chunk: ChunkId, ranges: &[BlockRange]) -> Option<BlockRange> {
        self.store.first_with_data(chunk, ranges)
    }

    fn space(&self) -> StoreUsage {
        self.store.space()
    }

    fn release_space(&mut self) {}

    fn verify(&mut self) {}
}

struct Rig {
    queue: StoreQueue<Stoppable>,
    events: mpsc::Receiver<StoreEvent>,
    inputs: Vec<NodeInput>,
    last: u64,
    /// The byte that fills each written block.
    model: BTreeMap<u32, u8>,
    /// The blocks with data that each read must still return, and how many blocks in all.
    expected: BTreeMap<u64, (BTreeMap<u32, u8>, u32)>,
    failed: usize,
    _folder: tempfile::TempDir,
}

fn chunk() -> ChunkId {
    ChunkId { volume: VolumeId { zone: "a".parse().unwrap(), uuid: 1 }, index: ChunkIndex(0) }
}

impl Rig {
    fn new() -> Self {
        let folder =
            tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
        let options = StoreOptions {
            journal_bytes: 4 << 20,
            checkpoint_bytes: 1 << 20,
            capacity_bytes: 256 << 20,
            engine: EngineChoice::Threads,
            disk_timeout: Duration::from_secs(600),
            start_above: StartNumber(0),
            allows_table: true,
            checksum_cache_bytes: 0,
        };
        let ((sender, events), owner) =
            (mpsc::channel(), Owner { zone: chunk().volume.zone, node: NodeId(1) });
        let sink: Events = Arc::new(move |event| drop(sender.send(event)));
        let opened =
            Store::open_folder(folder.path(), options, owner, &mut SeededRng::new(1), sink)
                .unwrap();
        let replica = ReplicaId { node: NodeId(1), store: opened.id, incarnation: Incarnation(1) };
        let config = ChunkConfig {
            chunk: chunk(),
            blocks: CHUNK_BLOCKS,
            epoch: Epoch(1),
            elected: Epoch(1),
            generation: Generation(1),
            primary: replica,
            in_sync: vec![replica],
            learners: vec![],
            stale: vec![],
            copies_wanted: 1,
            copies_min: 1,
        };
        let mut queue =
            StoreQueue::new(0, opened.id, Stoppable { store: opened.store, is_full: false });
        queue.records.push((JournalSeq(1), Record::Adopt { replica, config }));
        let (model, expected) = Default::default();
        Self { queue, events, inputs: vec![], last: 1, model, expected, failed: 0, _folder: folder }
    }

    /// Writes a range, or trims it if `fill` is 0.
    fn write(&mut self, range: BlockRange, fill: u8) {
        let mut data = BlockData::holes(range);
        self.model.retain(|block, _| !range.contains(*block));
        if fill > 0 {
            data.sums = BlockChecksums::Full(
                vec![crc32c::crc32c(&[fill; BLOCK_SIZE]); range.count as usize].into(),
            );
            data.data = vec![fill; range.count as usize * BLOCK_SIZE].into();
            self.model.extend(range.blocks().map(|block| (block, fill)));
        }
        self.last += 1;
        self.queue.records.push((JournalSeq(self.last), Record::Fill { chunk: chunk(), data }));
    }

    /// Reads a range and overwrites it, as a view does.
    fn overwrite(&mut self, range: BlockRange, fill: u8) {
        let blocks =
            self.model.range(range.first..range.end()).map(|(block, fill)| (*block, *fill));
        self.expected.insert(self.last, (blocks.collect(), range.count));
        let read = OrderedRead {
            ticket: ReadTicket(self.last),
            chunk: chunk(),
            range,
            status_only: false,
        };
        self.queue.read_ordered(read, &mut self.inputs);
        self.write(range, fill);
    }

    /// Runs until all records are in the store, and checks the results of all reads.
    fn finish(&mut self) {
        self.queue.store.is_full = false;
        self.queue.append(&mut self.inputs);
        loop {
            self.queue.retry_full(&mut self.inputs);
            for input in std::mem::take(&mut self.inputs) {
                let NodeInput::BlocksRead { ticket, content } = input else { continue };
                let (mut blocks, left) = self.expected.remove(&ticket.0).unwrap();
                let Some(data) = content else {
                    self.failed += 1;
                    continue;
                };
                let shown = data.iter().filter_map(|(block, content)| Some((block, content?.1[0])));
                assert!(
                    shown.eq(blocks.extract_if(data.range.first..data.range.end(), |_, _| true)),
                    "{data:?}"
                );
                self.expected.extend(
                    (left > data.range.count)
                        .then(|| (ticket.0, (blocks, left - data.range.count))),
                );
            }
            if self.expected.is_empty() && self.queue.full.records.is_empty() {
                return;
            }
            if let StoreEvent::Read(done) =
                self.events.recv_timeout(Duration::from_secs(60)).unwrap()
            {
                self.queue.ordered.note_done(&done);
                take_reads(done, &mut self.inputs);
            }
        }
    }
}

#[test]
fn an_ordered_read_sees_every_earlier_record_and_no_later_one_also_behind_a_backlog() {
    let (mut rig, mut rng) = (Rig::new(), SeededRng::new(7));
    let mut below = |bound: u32| u32::try_from(rng.below(bound.into())).unwrap();
    for round in 0..60 {
        rig.queue.store.is_full = round % 2 == 1;
        for fill in 1..=8 {
            // Journalled writes, writes that bypass the journal, and long trims.
            let (count, fill) = [(1, fill), (4, fill), (64, fill), (700, 0)][below(4) as usize];
            rig.overwrite(BlockRange::new(below(300), count), fill * (1 + round % 30));
        }
        rig.finish();
    }
    assert_eq!(rig.failed, 0);
}

#[test]
fn a_trim_is_saved_whatever_its_length_unless_it_has_too_much_data() {
    let (mut rig, whole) = (Rig::new(), BlockRange::new(0, CHUNK_BLOCKS));
    [0, 5_000, CHUNK_BLOCKS - 3]
        .into_iter()
        .for_each(|first| rig.write(BlockRange::new(first, 3), 1));
    rig.overwrite(whole, 0);
    rig.finish();
    assert_eq!(rig.failed, 0);
    for range in BlockRange::new(0, 65 * 256).pieces(256) {
        rig.write(range, 2);
        rig.finish();
    }
    rig.overwrite(whole, 0);
    rig.finish();
    assert_eq!(rig.failed, 1);
}

/// The range that a read of block 30, with 20 and 10 below it, returns. `before_start` runs while the read is queued.
fn range_read_through_layers(rig: &mut Rig, before_start: impl Fn(&mut Rig)) -> BlockRange {
    let [top, middle, bottom] = [30, 20, 10].map(|first| BlockRange::new(first, 1));
    let read = ReadRequest { ticket: 1, chunk: chunk(), range: top, status_only: false };
    rig.queue.append(&mut rig.inputs);
    rig.queue.add_read(read, vec![middle, bottom]);
    rig.queue.read(&mut rig.inputs);
    before_start(rig);
    let content = rig.inputs.drain(..).find_map(|input| match input {
        NodeInput::BlocksRead { content, .. } => content,
        _ => None,
    });
    content.unwrap().range
}

#[test]
fn a_read_through_layers_returns_the_topmost_with_data_and_misses_no_write_that_waits() {
    let mut rig = Rig::new();
    let block = |first| BlockRange::new(first, 1);
    assert_eq!(range_read_through_layers(&mut rig, |_| {}), block(10));
    rig.write(block(10), 1);
    rig.write(block(20), 2);
    rig.finish();
    assert_eq!(range_read_through_layers(&mut rig, |_| {}), block(20));
    rig.queue.store.is_full = true;
    rig.write(block(30), 3);
    let get_space = |rig: &mut Rig| {
        rig.queue.store.is_full = false;
        rig.queue.retry_full(&mut rig.inputs);
    };
    assert_eq!(range_read_through_layers(&mut rig, get_space), block(30));
}
