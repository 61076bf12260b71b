//! Ordered reads, which see every earlier record and no later one. Snapshots' views depend on them.
//!
//! The store fixes where a read's blocks are when the read starts. So such a read starts at once, before the next record
//! of its chunk is appended. If an earlier record that concerns it waits for space, it starts right after that one.

use super::{StoreQueue, take_reads};
use crate::store::{NumberedRecord, ReadDone, ReadRequest};
use crate::task::Storage;
use ashlar_node_core::{NodeInput, OrderedRead, ReadTicket, Record};
use ashlar_types::limit::IO_BLOCKS_MAX;
use ashlar_types::{BlockData, BlockRange, ChunkId};
use std::collections::BTreeMap;

/// Most blocks of ordered reads in the store: 64 MiB. They take memory, and checkpoints wait for them. A read beyond
/// that fails, because no write may wait for it.
const BLOCKS_MAX: u32 = 16_384;

/// The ordered reads of one store.
#[derive(Debug, Default)]
pub(crate) struct OrderedReads {
    /// Reads behind the backlog, each with the number of its chunk's records that go first.
    waiting: Vec<(usize, OrderedRead)>,
    /// The results still to come and the blocks of each started read.
    started: BTreeMap<u64, (usize, u32)>,
    blocks: u32,
}

impl OrderedReads {
    /// Notes results of any reads.
    pub(crate) fn note_done(&mut self, done: &[ReadDone]) {
        for ReadDone { ticket, .. } in done {
            let Some((left, blocks)) = self.started.get_mut(ticket) else { continue };
            *left -= 1;
            if *left == 0 {
                self.blocks -= *blocks;
                self.started.remove(ticket);
            }
        }
    }
}

/// How many of a chunk's records must be in the store before a read starts.
fn records_ahead<'a>(
    records: impl Iterator<Item = &'a NumberedRecord>,
    read: OrderedRead,
) -> usize {
    let concerns = |record: &Record| match record.content() {
        Some(data) => data.range.overlaps(read.range),
        // A new replica is empty.
        None => matches!(record, Record::Adopt { .. } | Record::Erase { .. }),
    };
    let of_chunk = records.filter(|(_, record)| record.chunk() == read.chunk).zip(1..);
    of_chunk.filter(|((_, record), _)| concerns(record)).last().map_or(0, |(_, count)| count)
}

impl<S: Storage> StoreQueue<S> {
    /// Starts an ordered read, or queues it behind the records that it must see.
    pub(crate) fn read_ordered(&mut self, read: OrderedRead, inputs: &mut Vec<NodeInput>) {
        if records_ahead(self.records.iter(), read) > 0 {
            self.append(inputs);
        }
        match records_ahead(self.full.records.iter(), read) {
            0 => self.start_ordered(read, inputs),
            ahead => self.ordered.waiting.push((ahead, read)),
        }
    }

    /// Starts the reads that waited for the record of this chunk that has just left the backlog.
    pub(super) fn release_ordered(&mut self, chunk: ChunkId, inputs: &mut Vec<NodeInput>) {
        let is_due = |(ahead, read): &mut (usize, OrderedRead)| {
            *ahead -= usize::from(read.chunk == chunk);
            *ahead == 0
        };
        let due: Vec<_> = self.ordered.waiting.extract_if(.., is_due).collect();
        due.into_iter().for_each(|(_, read)| self.start_ordered(read, inputs));
    }

    fn start_ordered(&mut self, read: OrderedRead, inputs: &mut Vec<NodeInput>) {
        let OrderedRead { ticket, chunk, range, status_only } = read;
        let request = |range| ReadRequest { ticket: ticket.0, chunk, range, status_only };
        if status_only {
            return take_reads(self.store.read(vec![request(range)]), inputs);
        }
        let free = BLOCKS_MAX - self.ordered.blocks;
        let pieces = if range.count <= IO_BLOCKS_MAX {
            (range.count <= free).then(|| vec![range])
        } else {
            self.pieces_with_data(request(range), free, inputs)
        };
        let Some(pieces) = pieces else {
            return inputs.push(NodeInput::BlocksRead { ticket, content: None });
        };
        if pieces.is_empty() {
            return;
        }
        let blocks = pieces.iter().map(|piece| piece.count).sum();
        self.ordered.blocks += blocks;
        self.ordered.started.insert(ticket.0, (pieces.len(), blocks));
        let done = self.store.read(pieces.into_iter().map(request).collect());
        self.ordered.note_done(&done);
        take_reads(done, inputs);
    }

    /// Answers the holes of a long range, such as a trim's, and returns the rest in pieces. `None` if that is more than
    /// `free` blocks.
    fn pieces_with_data(
        &mut self,
        request: ReadRequest,
        mut free: u32,
        inputs: &mut Vec<NodeInput>,
    ) -> Option<Vec<BlockRange>> {
        let (mut pieces, mut next, end) = (Vec::new(), request.range.first, request.range.end());
        let mut answer_holes =
            |first, end: u32| {
                let content = Some(BlockData::holes(BlockRange::new(first, end - first)));
                inputs.extend((first < end).then_some(NodeInput::BlocksRead {
                    ticket: ReadTicket(request.ticket),
                    content,
                }));
            };
        while next < end {
            let range = BlockRange::new(next, end - next);
            // A block status comes from memory.
            let status = self
                .store
                .read(vec![ReadRequest { range, status_only: true, ..request }])
                .pop()?
                .result
                .ok()?;
            for run in status.written() {
                free = free.checked_sub(run.count)?;
                answer_holes(next, run.first);
                pieces.extend(run.pieces(IO_BLOCKS_MAX));
                next = run.end();
            }
            answer_holes(next, status.range.end());
            next = status.range.end();
        }
        Some(pieces)
    }
}
