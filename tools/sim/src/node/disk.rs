//! Faults of a simulated node's disk.
//!
//! The store keeps checksums apart from the data (in its journal and map), so that faults of the data show when it
//! is read. `wrong` has the bytes that are on disk in place of what was written. Every read is verified, as in the
//! real store. If the bytes happen to be the same, the read succeeds.

use crate::node::blocks::Blocks;
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_types::{BlockData, BlockRange, ChunkId, Time};
use bytes::{Bytes, BytesMut};
use std::collections::BTreeMap;

/// A fault of the next write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteFault {
    /// The disk reports success, and has written nothing.
    Lost,
    /// The disk writes to another block's location.
    Misdirected,
}

/// All faults of a disk.
#[derive(Debug, Default)]
pub(crate) struct DiskFaults {
    /// Nothing is read or synced until then.
    pub(crate) stalled_until: Time,
    /// Reads fail until then.
    pub(crate) unreadable_until: Time,
    /// The disk is full until then.
    pub(crate) full_until: Time,
    /// Blocks with other content on disk than was written; `None`: zeroes.
    wrong: BTreeMap<(ChunkId, u32), Option<Bytes>>,
    next_write: Option<WriteFault>,
    /// Until then reads return the content from the beginning of the fault.
    stale: Option<(Time, Blocks)>,
}

impl DiskFaults {
    /// Nothing is read or synced until then.
    pub(crate) fn stall(&mut self, until: Time) {
        self.stalled_until = self.stalled_until.max(until);
    }

    /// Reads fail until then.
    pub(crate) fn fail_reads(&mut self, until: Time) {
        self.unreadable_until = self.unreadable_until.max(until);
    }

    /// The next data write is lost or misdirected.
    pub(crate) fn spoil_next_write(&mut self, how: WriteFault) {
        self.next_write = Some(how);
    }

    /// Lets reads return the current content until then.
    pub(crate) fn serve_stale_reads(&mut self, until: Time, now_there: &Blocks) {
        self.stale = Some((until, now_there.clone()));
    }

    /// Flips one bit of a block; false if it was never written.
    pub(crate) fn rot(&mut self, chunk: ChunkId, block: u32, there: &Blocks) -> bool {
        let Some((_, bytes)) = there.get(chunk, block) else { return false };
        let mut turned = BytesMut::from(bytes.as_ref());
        if let Some(byte) = turned.last_mut() {
            *byte ^= 1;
        }
        self.wrong.insert((chunk, block), Some(turned.freeze()));
        true
    }

    /// Applies a write's fault, if there is one; true if the write is lost or misdirected. `there` has the old content.
    pub(crate) fn on_write(
        &mut self,
        chunk: ChunkId,
        data: &BlockData,
        there: &Blocks,
        rng: &mut SeededRng,
    ) -> bool {
        let fault = self.next_write.filter(|_| data.data_blocks() > 0);
        if fault.is_some() {
            self.next_write = None;
        }
        for (block, content) in data.iter() {
            match (fault, content) {
                (Some(_), Some(_)) => {
                    let before = self.wrong.get(&(chunk, block)).cloned();
                    let before = before
                        .unwrap_or_else(|| there.get(chunk, block).map(|(_, bytes)| bytes.clone()));
                    self.wrong.insert((chunk, block), before);
                }
                _written_in_its_place => {
                    self.wrong.remove(&(chunk, block));
                }
            }
        }
        if fault == Some(WriteFault::Misdirected) {
            self.misdirect(chunk, data, there, rng);
        }
        fault.is_some()
    }

    /// The first block of a write overwrites another one.
    fn misdirect(&mut self, chunk: ChunkId, data: &BlockData, there: &Blocks, rng: &mut SeededRng) {
        let others: Vec<u32> = there
            .sums(chunk)
            .into_keys()
            .filter(|b| !data.range.blocks().any(|w| w == *b))
            .collect();
        let at = usize::try_from(rng.below(others.len() as u64)).unwrap_or(0);
        let bytes = data.iter().find_map(|(_, content)| content.map(|(_, bytes)| bytes));
        if let (Some(victim), Some(bytes)) = (others.get(at), bytes) {
            self.wrong.insert((chunk, *victim), Some(bytes));
        }
    }

    /// Whether the content on disk matches the checksums of a range.
    pub(crate) fn fits(&self, now: Time, chunk: ChunkId, range: BlockRange, live: &Blocks) -> bool {
        let stale = self.stale.as_ref().filter(|(until, _)| now < *until).map(|(_, old)| old);
        if self.wrong.is_empty() && stale.is_none() {
            return true;
        }
        range.blocks().all(|block| {
            // Holes are known from the map, without reading the disk.
            let Some((sum, _)) = live.get(chunk, block) else { return true };
            let given = match (self.wrong.get(&(chunk, block)), stale) {
                (Some(wrong), _) => wrong.as_ref(),
                (None, Some(old)) => old.get(chunk, block).map(|(_, bytes)| bytes),
                (None, None) => return true,
            };
            given.is_some_and(|bytes| crc32c::crc32c(bytes) == *sum)
        })
    }

    /// Whether reads or writes of a chunk may be corrupted.
    pub(crate) fn may_corrupt_io(&self, now: Time, chunk: ChunkId) -> bool {
        let (from, to) = ((chunk, 0), (chunk, u32::MAX));
        self.next_write.is_some()
            || self.wrong.range(from..=to).next().is_some()
            || self.stale.as_ref().is_some_and(|(until, _)| now < *until)
    }

    /// The wrong content stored in place of a block.
    pub(crate) fn given(&self, chunk: ChunkId, block: u32) -> Option<Bytes> {
        self.wrong.get(&(chunk, block)).cloned().flatten()
    }

    /// Forgets the faults of an erased replica.
    pub(crate) fn forget(&mut self, chunk: ChunkId) {
        self.wrong.retain(|(of, _), _| *of != chunk);
    }

    /// Heals all faults. Wrong content stays on disk.
    pub(crate) fn heal(&mut self) {
        self.stalled_until = Time::ZERO;
        self.unreadable_until = Time::ZERO;
        self.full_until = Time::ZERO;
        self.next_write = None;
        self.stale = None;
    }
}
