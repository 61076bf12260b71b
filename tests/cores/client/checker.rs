//! A user with many concurrent requests, and the checker of its results.
//!
//! Each write stores a unique tag in every cell (a fraction of a block) that it covers, so a read identifies the writes
//! that it saw. Rules for each cell, regardless of other writes to its block:
//! - a read never sees a write that was overwritten by a later-submitted write that completed before the read was
//!   submitted, nor one submitted after the read completed;
//! - at the end, each cell holds the last write submitted to it;
//! - a flush completes after all writes submitted before it, except allocated zeroes.

use crate::zone::client::{BLOCKS, CELL_BYTES, CELLS, CHUNKS, ModelZone, cell, tags_in};
use ashlar_client_core::{ClientEffect, ClientInput, Content, Io, OpError, OpId};
use bytes::Bytes;
use std::collections::BTreeMap;

const ALL: u32 = CHUNKS * BLOCKS * CELLS;

#[derive(Clone, Copy, Debug)]
struct WriteRecord {
    op: u64,
    tag: u64,
    completed: Option<u64>,
}

enum UnfinishedIo {
    Read { first: u32, count: u32, submitted: u64 },
    Write { first: u32, count: u32, holds_flushes: bool },
    Flush { open_writes: Vec<u64> },
}

/// Half of the zeroings allocate space.
fn takes_space(id: u64) -> bool {
    id.is_multiple_of(2)
}

pub(super) struct User {
    /// For each cell, its writes in order of submission.
    history: Vec<Vec<WriteRecord>>,
    open: BTreeMap<u64, UnfinishedIo>,
    /// Logical clock: counts submissions and completions in the order that the user sees them.
    moment: u64,
    next: u64,
    pub(super) reads: u64,
    pub(super) errors: Vec<OpError>,
}

impl User {
    pub(super) fn new() -> Self {
        // Tag 0: the initial hole.
        let start = WriteRecord { op: 0, tag: 0, completed: Some(0) };
        let history = (0..ALL).map(|_| vec![start]).collect();
        Self { history, open: BTreeMap::new(), moment: 1, next: 1, reads: 0, errors: vec![] }
    }

    pub(super) fn is_done(&self) -> bool {
        self.open.is_empty()
    }

    pub(super) fn open_count(&self) -> usize {
        self.open.len()
    }

    pub(super) fn submit(&mut self, zone: &mut ModelZone) {
        self.moment += 1;
        let id = self.next;
        self.next += 1;
        // Half of the requests are block-aligned.
        let unit = if zone.rng.chance(50) { CELLS } else { 1 };
        let first = zone.rng.below(u64::from(ALL / unit)) as u32 * unit;
        let most = ((ALL - first) / unit).min(6 * CELLS / unit);
        let count = (1 + zone.rng.below(u64::from(most)) as u32) * unit;
        let (offset, len) = (u64::from(first) * CELL_BYTES as u64, count * CELL_BYTES as u32);
        let (open, request) = match zone.rng.below(10) {
            0..5 => {
                self.record(first, count, id, id);
                let open = UnfinishedIo::Write { first, count, holds_flushes: true };
                (open, Io::Write { offset, data: fill(id, count) })
            }
            5 => {
                self.record(first, count, id, 0);
                let open = UnfinishedIo::Write { first, count, holds_flushes: !takes_space(id) };
                (open, Io::Zero { offset, len: u64::from(len) })
            }
            6 => {
                let writes = |(id, open): (&u64, &UnfinishedIo)| {
                    matches!(open, UnfinishedIo::Write { holds_flushes: true, .. }).then_some(*id)
                };
                let open_writes = self.open.iter().filter_map(writes).collect();
                (UnfinishedIo::Flush { open_writes }, Io::Flush)
            }
            _ => {
                let submitted = self.moment;
                (UnfinishedIo::Read { first, count, submitted }, Io::Read { offset, len })
            }
        };
        self.open.insert(id, open);
        zone.handle(match request {
            Io::Zero { offset, len } if takes_space(id) => {
                ClientInput::Allocate { op: OpId(id), offset, len }
            }
            request => ClientInput::Submit { op: OpId(id), request },
        });
    }

    fn record(&mut self, first: u32, count: u32, op: u64, tag: u64) {
        for cell in first..first + count {
            self.history[cell as usize].push(WriteRecord { op, tag, completed: None });
        }
    }

    pub(super) fn take_answers(&mut self, zone: &mut ModelZone) {
        for effect in std::mem::take(&mut zone.user) {
            self.moment += 1;
            let ClientEffect::Complete { op, result } = effect else { panic!("not for the user") };
            let open = self.open.remove(&op.0).expect("answered twice, or never asked");
            match result {
                Ok(content) => self.check_reply(op.0, open, content),
                Err(error) => self.errors.push(error),
            }
        }
    }

    fn check_reply(&mut self, id: u64, open: UnfinishedIo, content: Content) {
        match open {
            UnfinishedIo::Write { first, count, .. } => {
                for cell in first..first + count {
                    let writes = &mut self.history[cell as usize];
                    writes.iter_mut().find(|w| w.op == id).unwrap().completed = Some(self.moment);
                }
            }
            UnfinishedIo::Read { first, count, submitted } => {
                self.reads += 1;
                assert_eq!(content.len(), count as usize * CELL_BYTES);
                for (cell, tag) in (first..).zip(tags_in(&content.into_bytes())) {
                    self.check_cell(cell, tag, submitted);
                }
            }
            UnfinishedIo::Flush { open_writes } => {
                for write in open_writes {
                    assert!(
                        !self.open.contains_key(&write),
                        "flushed before write {write} is done"
                    );
                }
            }
        }
    }

    fn check_cell(&self, cell: u32, tag: u64, submitted: u64) {
        let writes = &self.history[cell as usize];
        let last_settled = writes
            .iter()
            .rposition(|w| w.completed.is_some_and(|completed| completed < submitted))
            .unwrap_or(0);
        let allowed = writes[last_settled..].iter().any(|w| w.tag == tag);
        assert!(allowed, "cell {cell}: a read saw {tag}, which was overwritten: {writes:?}");
    }

    /// Checks the final content of each cell once the system is idle.
    pub(super) fn check_end(&self, zone: &ModelZone) {
        for (cell, writes) in self.history.iter().enumerate() {
            let last = writes.last().unwrap();
            assert_eq!(zone.store[cell], last.tag, "cell {cell} lost its last write");
        }
    }
}

/// `count` cells with this tag.
pub(super) fn fill(tag: u64, count: u32) -> Bytes {
    Bytes::from(cell(tag).repeat(count as usize))
}

/// A write of a whole block.
pub(super) fn write(block: u64, tag: u64) -> Io {
    Io::Write { offset: block * (CELL_BYTES as u64) * u64::from(CELLS), data: fill(tag, CELLS) }
}

/// A read of a whole block.
pub(super) fn read(block: u64) -> Io {
    let bytes = CELL_BYTES as u32 * CELLS;
    Io::Read { offset: block * u64::from(bytes), len: bytes }
}
