//! Large writes, which bypass the journal: where they go, and when this is possible.
//!
//! A write of at least [`LARGE_BLOCKS`] blocks goes to **fresh** blocks of the data file: blocks
//! that no map page on disk refers to, that no content in memory will be written to, and that no
//! read is using. They are synced before the record that names their slots is journalled, so a
//! crash leaves both the record and the content, or neither, and the previous content is untouched
//! elsewhere. The checkpoint of the period only updates the map; nothing is written twice.
//!
//! These blocks are **claimed** until the checkpoint of their period is complete. Claims exist only
//! in memory: after a crash all blocks that no map page and no replayed record refers to are free
//! again, so no slot leaks.
//!
//! As a result a part of a chunk may lie in several slots, each of its blocks in one of them. Small
//! writes bring it together again (`plan.rs`), and so does merging when space runs short
//! (`merge.rs`). A large write that would take space needed by others is journalled like a small
//! one.

use std::collections::BTreeMap;

use ashlar_env::disk::{DiskError, DiskFile, IoBuf, IoEngine, IoOp, RecycledBuf, accepts};
use ashlar_node_core::record::{JournalSeq, Record};
use ashlar_types::codec::{BufMut, CodecError, Reader, Wire};
use ashlar_types::{BLOCK_SIZE, BlockChecksums, BlockRange, ChunkId};

use super::format::{SLOT_BLOCKS, as_u64, as_usize, slice};
use super::map::slots_of;
use super::shared::LockedState;

/// Smallest size of a large write in blocks (256 KiB; less in tests). Below it a second sync costs
/// more than writing the data twice.
pub(crate) const LARGE_BLOCKS: usize = if cfg!(test) { 16 } else { 64 };

/// Most bytes of large writes that are synced with one group, since none of them is acknowledged
/// before all are durable.
pub(crate) const PLACED_BYTES: u64 = 4 << 20;

/// Slots that one period may claim. Superseded content keeps its slots until the checkpoint.
const PERIOD_SLOTS_MAX: u32 = 256;

/// Slots that one period may claim for overwrites. The slots that they supersede are free two checkpoints later, so
/// overwrites circle through three times as many. That is fewer than a store keeps ready (`shrink.rs`). So they land on
/// blocks that were written before, which is quicker on most file systems and on thin disks.
pub(super) const PERIOD_OVERWRITES_MAX: usize = 32;

/// A checkpoint writes the state of every replica. So a period may claim one more slot for each so many replicas.
const REPLICAS_PER_OVERWRITE: usize = 64;

/// A set of blocks of one slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Bits(pub(crate) [u64; 4]);

impl Wire for Bits {
    fn put(&self, out: &mut impl BufMut) {
        self.0.iter().for_each(|word| word.put(out));
    }
    fn get(from: &mut Reader<'_>) -> Result<Self, CodecError> {
        Ok(Self([u64::get(from)?, u64::get(from)?, u64::get(from)?, u64::get(from)?]))
    }
}

impl Bits {
    pub(crate) const ALL: Self = Self([u64::MAX; 4]);

    /// The blocks of `range`, which is relative to the start of the slot.
    pub(crate) fn of(range: BlockRange) -> Self {
        let mut bits = Self::default();
        for block in range.blocks() {
            if let Some(word) = bits.0.get_mut(as_usize(u64::from(block / 64))) {
                *word |= 1 << (block % 64);
            }
        }
        bits
    }

    pub(crate) fn has(&self, block: u32) -> bool {
        self.0.get(block as usize / 64).is_some_and(|word| word & (1 << (block % 64)) != 0)
    }

    pub(crate) fn count(self) -> u32 {
        self.0.iter().map(|word| word.count_ones()).sum()
    }

    /// The runs of adjacent blocks.
    pub(crate) fn runs(self) -> impl Iterator<Item = BlockRange> {
        let mut rest = if self.is_empty() { 0..0 } else { 0..SLOT_BLOCKS };
        std::iter::from_fn(move || {
            let first = rest.find(|block| self.has(*block))?;
            let end = rest.find(|block| !self.has(*block)).unwrap_or(SLOT_BLOCKS);
            Some(BlockRange::new(first, end - first))
        })
    }

    pub(crate) fn meets(self, other: Self) -> bool {
        self.0.iter().zip(other.0).any(|(a, b)| a & b != 0)
    }

    pub(crate) fn with(self, other: Self) -> Self {
        self.combined(other, |a, b| a | b)
    }

    pub(crate) fn without(self, other: Self) -> Self {
        self.combined(other, |a, b| a & !b)
    }

    pub(crate) fn is_empty(self) -> bool {
        self.0 == [0; 4]
    }

    fn combined(mut self, other: Self, how: impl Fn(u64, u64) -> u64) -> Self {
        for (a, b) in self.0.iter_mut().zip(other.0) {
            *a = how(*a, b);
        }
        self
    }
}

/// Blocks of a slot that a large write uses and the map on disk does not yet show.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Claim {
    /// Chunk, and index of the part within it.
    pub(crate) part: (ChunkId, u32),
    pub(crate) bits: Bits,
    /// The replica that made the claim is gone; nothing may use the slot until the claim ends.
    pub(crate) void: bool,
}

/// Claims by slot.
pub(crate) type Claims = BTreeMap<u32, Claim>;

/// Claims more blocks of a slot.
pub(crate) fn add_claim(claims: &mut Claims, slot: u32, part: (ChunkId, u32), bits: Bits) {
    let claim = claims.entry(slot).or_insert(Claim { part, bits: Bits::default(), void: false });
    claim.bits = claim.bits.with(bits);
}

/// Voids the claims of a replica that is gone, so that nothing else uses their slots.
pub(crate) fn void_claims(claims: &mut Claims, chunk: ChunkId) {
    let of_chunk = claims.values_mut().filter(|claim| claim.part.0 == chunk);
    of_chunk.for_each(|claim| claim.void = true);
}

/// A record waiting to be journalled.
#[derive(Debug)]
pub(crate) struct QueuedRecord {
    pub(crate) seq: JournalSeq,
    pub(crate) record: Record,
    /// The slots of a large write, one for each part of the range; empty if the content is
    /// journalled.
    pub(crate) slots: Vec<u32>,
}

impl QueuedRecord {
    /// Bytes to be written to the data file before the record is journalled.
    pub(crate) fn placed_bytes(&self) -> u64 {
        if self.slots.is_empty() {
            return 0;
        }
        as_u64(self.record.content().map_or(0, |content| content.data.len()))
    }
}

/// A new claim, to be undone if there is no space for the records appended with it.
#[derive(Debug)]
pub(crate) struct NewClaim {
    slot: u32,
    bits: Bits,
    /// Whether the slot was free before.
    pub(super) fresh: bool,
}

impl LockedState {
    /// Claims blocks for the content of a large record; `None` if it is small, or has to be
    /// journalled.
    pub(crate) fn place(&mut self, record: &Record, made: &mut Vec<NewClaim>) -> Option<Vec<u32>> {
        let content = record.content()?;
        if !matches!(content.sums, BlockChecksums::Full(_)) || content.data_blocks() < LARGE_BLOCKS
        {
            return None;
        }
        let (chunk, range) = (record.chunk(), content.range);
        let newest = self.periods.len().checked_sub(1)?;
        // Content that an earlier checkpoint will write to the slots of the part must not overwrite
        // it.
        if self.periods.iter().take(newest).any(|p| p.layer.has_data(chunk, range)) {
            return None;
        }
        let (before, used) = (made.len(), self.map.used());
        let mut slots = Vec::new();
        for (index, part) in slots_of(range) {
            let Some(slot) = self.claim((chunk, index), Bits::of(part), made) else {
                self.unclaim(made.drain(before..), used);
                return None;
            };
            slots.push(slot);
        }
        Some(slots)
    }

    /// Claims `bits` in a slot of `part`, or in a free one.
    fn claim(&mut self, part: (ChunkId, u32), bits: Bits, made: &mut Vec<NewClaim>) -> Option<u32> {
        let (known, has_any) = self.slot_of_part(part, bits);
        let slot = match known {
            Some(slot) => slot,
            None => self.allocate_fresh_slot(has_any)?,
        };
        let newest = self.periods.back_mut()?;
        add_claim(&mut newest.claims, slot, part, bits);
        newest.overwrite_slots += usize::from(known.is_none() && has_any);
        made.push(NewClaim { slot, bits, fresh: known.is_none() });
        Some(slot)
    }

    /// A slot of the part in which `bits` are fresh, and whether the part has any slot.
    fn slot_of_part(&self, part: (ChunkId, u32), bits: Bits) -> (Option<u32>, bool) {
        let cleared = self.periods.iter().any(|p| p.layer.is_cleared(part.0));
        let mapped = self.map.get(part.0, part.1).into_iter().filter(|_| !cleared);
        let mapped = mapped.map(|m| (m.slot, m.present));
        let claims = self.periods.iter().rev().flat_map(|p| p.claims.iter());
        let claimed = claims.filter(|(slot, claim)| {
            claim.part == part && !claim.void && !self.map.has(part, **slot)
        });
        let claimed = claimed.map(|(slot, _)| (*slot, Bits::default()));
        let mut has_any = false;
        let is_fresh = |(slot, present): &(u32, Bits)| {
            has_any = true;
            !present.meets(bits)
                && !self.map.is_reuse_deferred(*slot, bits)
                && !self.is_claimed(*slot, bits)
        };
        let found = mapped.chain(claimed).find(is_fresh).map(|(slot, _)| slot);
        (found, has_any)
    }

    fn is_claimed(&self, slot: u32, bits: Bits) -> bool {
        self.periods.iter().any(|p| p.claims.get(&slot).is_some_and(|c| c.bits.meets(bits)))
    }

    /// Whether earlier records have claimed slots that no map page refers to yet.
    pub(super) fn has_other_claims(&self, made: &[NewClaim]) -> bool {
        let mut claims = self.periods.iter().flat_map(|period| &period.claims);
        claims.any(|(slot, claim)| {
            !self.map.has(claim.part, *slot)
                && !made.iter().any(|new| new.fresh && new.slot == *slot)
        })
    }

    /// Whether any period has a claim on the slot.
    pub(crate) fn has_claim(&self, slot: u32) -> bool {
        self.periods.iter().any(|p| p.claims.contains_key(&slot))
    }

    /// Allocates a free slot that can be written immediately. `beside`: the part already has a
    /// slot, so the additional one is temporary. At most an eighth of the store is used for these,
    /// and none when less than that is left.
    fn allocate_fresh_slot(&mut self, beside: bool) -> Option<u32> {
        let eighth = self.map.capacity() / 8;
        let claimed: usize = self.periods.iter().map(|p| p.claims.len()).sum();
        let lent = self.map.split_parts() + super::format::as_u32(claimed);
        let free_space = self.space_left();
        if free_space == 0 || (beside && (lent >= eighth || free_space <= eighth)) {
            return None;
        }
        // An overwrite can be journalled instead: it must not fail because the file cannot grow.
        // The same holds for content with a reservation that relies on the reserve.
        if (beside || self.growth.failed) && self.map.lacks(1) {
            return None;
        }
        self.map.take_reusable_slot()
    }

    /// Undoes claims that were just made. `used`: the number of slots ever allocated before them.
    pub(crate) fn unclaim(&mut self, made: impl IntoIterator<Item = NewClaim>, used: u32) {
        let Some(newest) = self.periods.back_mut() else { return };
        for NewClaim { slot, bits, fresh } in made {
            if let Some(claim) = newest.claims.get_mut(&slot) {
                claim.bits = claim.bits.without(bits);
            }
            if newest.claims.get(&slot).is_some_and(|claim| claim.bits.is_empty()) {
                newest.claims.remove(&slot);
            }
            if fresh {
                self.map.release(slot);
            }
        }
        self.map.forget_above(used);
    }

    /// Whether the newest period should end, because only its checkpoint releases its claims.
    pub(crate) fn is_claim_limit_reached(&self) -> bool {
        let limit = (self.map.capacity() / 32).clamp(1, PERIOD_SLOTS_MAX);
        let overwrites_max = PERIOD_OVERWRITES_MAX + self.replicas.len() / REPLICAS_PER_OVERWRITE;
        self.periods.back().is_some_and(|newest| {
            newest.claims.len() >= as_usize(u64::from(limit))
                || newest.overwrite_slots.min(newest.claims.len()) >= overwrites_max
        })
    }

    /// Ends the claims of a period whose checkpoint is complete, and frees those of their slots that have no content.
    pub(crate) fn release_claims(&mut self, claims: &Claims) {
        for (slot, claim) in claims {
            // Reads may still be using superseded content.
            let present = self.map.present(claim.part, *slot);
            self.map.defer_reuse(*slot, claim.bits.without(present));
            if !self.map.has(claim.part, *slot) {
                self.release_unless_claimed(*slot);
            }
        }
    }

    /// Frees a slot without content. If it is claimed, the checkpoint of the claim decides.
    pub(crate) fn release_unless_claimed(&mut self, slot: u32) {
        if !self.has_claim(slot) {
            self.map.release(slot);
        }
    }
}

/// Writes the content of large records to their slots and syncs it; ignores other records.
///
/// Uses a separate descriptor, because the kernel reports a failed sync only once per descriptor,
/// and the error must reach this thread rather than the apply thread, which syncs the same file.
pub(crate) fn write_placed(
    file: &std::sync::Arc<dyn DiskFile>,
    engine: &mut IoEngine,
    batch: &[QueuedRecord],
) -> Result<(), DiskError> {
    let mut ops = Vec::new();
    for queued in batch.iter().filter(|queued| !queued.slots.is_empty()) {
        let Some(content) = queued.record.content() else { continue };
        let mut from = 0;
        for ((_, part), slot) in slots_of(content.range).zip(&queued.slots) {
            let bytes = as_usize(u64::from(part.count)) * BLOCK_SIZE;
            let blocks = slice(&content.data, from, from + bytes);
            assert_eq!(blocks.len(), bytes, "a large write has no holes");
            let buf = if accepts(&**file, &blocks) {
                IoBuf::WriteShared(blocks)
            } else {
                let mut copy = RecycledBuf::new(bytes);
                copy.copy_from([&blocks[..]]);
                IoBuf::Write(copy)
            };
            from += bytes;
            let block = u64::from(*slot) * u64::from(SLOT_BLOCKS) + u64::from(part.first);
            let offset = block * as_u64(BLOCK_SIZE);
            ops.push(IoOp::new(file.clone(), offset, buf));
        }
    }
    if let [one] = ops.as_slice() {
        return one.file.write_durable(&one.buf, one.offset);
    }
    if ops.is_empty() {
        return Ok(());
    }
    for op in engine.run(ops) {
        op.result?;
    }
    file.sync_data()
}
