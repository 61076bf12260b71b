//! Which slot of the data file holds which blocks, and how slots are allocated.
//!
//! A slot (1 MiB) holds blocks of one part of a chunk, and is allocated at the first write to that
//! part, so volumes are thin. Every write **reserves** the slots that it will need when it is
//! appended, so that applying it never finds the disk full (`map/space.rs`). Slots freed by a
//! checkpoint are reused only after the checkpoint is complete, because a crash before that still
//! needs them.
//!
//! A part of a chunk may lie in several slots, each of its blocks in one of them, because large
//! writes go to fresh blocks (`journal_bypass.rs`). Blocks freed by a checkpoint are **cooling** until all
//! reads that began before it have ended; only then may a large write use them.
//!
//! The checksums, and the map's form on disk, are in `table.rs`, or in `map_pages.rs` until the store is converted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ashlar_types::{BlockRange, Checksums, ChunkId};
use smallvec::SmallVec;

use super::format::SLOT_BLOCKS;
use super::journal_bypass::{Bits, Claims};
use super::suspects::Suspects;

mod sizes;
mod space;

pub(crate) use sizes::{ChunkParts, ChunkSizes};

/// A slot of a part.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MappedSlot {
    pub(crate) slot: u32,
    pub(crate) present: Bits,
}

/// What a slot holds. There are a million of these per TiB.
#[derive(Clone, Debug)]
struct SlotContent {
    chunk: Arc<ChunkId>,
    index: u32,
    present: Bits,
}

const _: () = assert!(size_of::<Option<SlotContent>>() <= 48);

/// The slots of a chunk, each after the index of its part. The blocks of a part's slots never overlap.
pub(crate) type ChunkSlots = BTreeSet<(u32, u32)>;

/// Maps the parts of chunks to slots of the data file.
#[derive(Debug, Default)]
pub(crate) struct SlotMap {
    /// Shared only while a checkpoint is planned, and never changed then.
    chunks: BTreeMap<ChunkId, (Arc<ChunkId>, Arc<ChunkSlots>)>,
    /// Which parts have slots, one bit each, by chunk and group of 64 parts. Every write asks this, and `chunks` does
    /// not fit the CPU's cache.
    allocated: BTreeMap<(ChunkId, u32), u64>,
    /// Parts of chunks that lie in more than one slot.
    split: BTreeSet<(ChunkId, u32)>,
    /// Number of slots of these parts, not counting one for each part.
    extra: u32,
    /// Freed blocks that reads may still be using.
    cooling: BTreeMap<u32, Bits>,
    /// Slots below `used` without an owner, except for the cooling ones.
    free: BTreeSet<u32>,
    /// Those that are cooling. They are kept apart, or each large write after a deletion would search through them.
    free_cooling: BTreeSet<u32>,
    /// Slots without an owner whose space the file system has got back (`shrink.rs`). They are not in `free`.
    returned: BTreeSet<u32>,
    /// Each slot that was ever allocated.
    slots: Vec<Option<SlotContent>>,
    capacity: u32,
    /// Most slots that writes with a position may need.
    in_flight_max: u32,
    /// Parts for which content in memory will need a slot that is not allocated yet.
    reserved: BTreeSet<(ChunkId, u32)>,
    /// How many of them the running checkpoint has taken a slot for.
    reserved_and_taken: u32,
    /// Number of slots for which the data file has space.
    grown: u32,
    /// Absent until sizes are asked for, so that a start does not pay for it.
    untold: Option<sizes::UntoldSizes>,
}

/// The parts that a range of blocks touches, each with its section of the range, counted from the
/// start of the part.
pub(crate) fn slots_of(range: BlockRange) -> impl Iterator<Item = (u32, BlockRange)> {
    let (first, end) = (range.first, range.end());
    (first / SLOT_BLOCKS..end.div_ceil(SLOT_BLOCKS)).map(move |index| {
        let start = index.saturating_mul(SLOT_BLOCKS);
        let from = first.max(start);
        let to = end.min(start.saturating_add(SLOT_BLOCKS));
        (index, BlockRange::new(from - start, to - from))
    })
}

/// The key and the bit of a part in [`SlotMap::allocated`].
const fn allocation_bit((chunk, index): (ChunkId, u32)) -> ((ChunkId, u32), u64) {
    ((chunk, index / u64::BITS), 1 << (index % u64::BITS))
}

impl SlotMap {
    /// A map of `used` slots without owners, to be loaded.
    pub(crate) fn new(capacity: u32, used: u32) -> Self {
        let mut slots = Vec::new();
        // Saves copying them under the lock later. Untouched pages take no memory.
        let _reserved = slots.try_reserve_exact(capacity.max(used) as usize / 8 * 9);
        slots.resize(used as usize, None);
        Self { capacity, slots, ..Self::default() }
    }

    /// After loading: the slots without an owner are free.
    pub(crate) fn collect_free(&mut self) {
        self.free = (0..self.used()).filter(|slot| self.content(*slot).is_none()).collect();
    }

    /// The part that a slot belongs to, and the blocks of it that it holds.
    pub(crate) fn content(&self, slot: u32) -> Option<((ChunkId, u32), Bits)> {
        let SlotContent { chunk, index, present } = self.slots.get(slot as usize)?.as_ref()?;
        Some(((**chunk, *index), *present))
    }

    /// Sets the [`Self::content`] of a slot. That neither allocates nor frees it.
    pub(crate) fn assign(&mut self, slot: u32, content: Option<((ChunkId, u32), Bits)>) {
        if let (Some(Some(old)), Some((part, present))) =
            (self.slots.get_mut(slot as usize), content)
            && (*old.chunk, old.index) == part
        {
            old.present = present;
            return;
        }
        if let Some((part, _)) = self.content(slot) {
            self.link(part, slot, false);
        }
        let content = content.map(|(part, present)| SlotContent {
            chunk: self.link(part, slot, true),
            index: part.1,
            present,
        });
        if let Some(to) = self.slots.get_mut(slot as usize) {
            *to = content;
        }
    }

    /// Adds a slot to a part, or removes it. Returns the id that the chunk's slots share.
    fn link(&mut self, (chunk, index): (ChunkId, u32), slot: u32, adds: bool) -> Arc<ChunkId> {
        let (id, slots) =
            self.chunks.entry(chunk).or_insert_with(|| (chunk.into(), Arc::default()));
        let (id, slots) = (id.clone(), Arc::make_mut(slots));
        let before = slots.range((index, 0)..=(index, u32::MAX)).count();
        let changed = if adds { slots.insert((index, slot)) } else { slots.remove(&(index, slot)) };
        assert!(changed, "the map disagrees about the owner of slot {slot}");
        if slots.is_empty() {
            self.chunks.remove(&chunk);
        }
        self.note_slots((chunk, index), before, if adds { before + 1 } else { before - 1 });
        id
    }

    /// Updates the indexes after the number of slots of a part has changed.
    fn note_slots(&mut self, part: (ChunkId, u32), before: usize, after: usize) {
        let extra = |slots: usize| super::format::as_u32(slots.saturating_sub(1));
        self.extra = self.extra + extra(after) - extra(before);
        if after > 1 {
            self.split.insert(part);
        } else {
            self.split.remove(&part);
        }
        self.untold.iter_mut().for_each(|untold| untold.changed.extend([part.0]));
        let (group, bit) = allocation_bit(part);
        let bits = self.allocated.entry(group).or_default();
        *bits = if after > 0 { *bits | bit } else { *bits & !bit };
        if *bits == 0 {
            self.allocated.remove(&group);
        }
    }

    /// Whether the part has any slot.
    pub(crate) fn has_slot(&self, chunk: ChunkId, index: u32) -> bool {
        let (group, bit) = allocation_bit((chunk, index));
        let has_slot = self.allocated.get(&group).is_some_and(|bits| bits & bit != 0);
        debug_assert_eq!(has_slot, !self.get(chunk, index).is_empty());
        has_slot
    }

    /// The slots of one part of a chunk; empty if it has no content.
    pub(crate) fn get(&self, chunk: ChunkId, index: u32) -> SmallVec<MappedSlot, 2> {
        let slots =
            self.chunks.get(&chunk).into_iter().flat_map(|(_, all)| all.range((index, 0)..));
        let slots = slots.take_while(|(of, _)| *of == index);
        slots
            .map(|&(_, slot)| MappedSlot { slot, present: self.present((chunk, index), slot) })
            .collect()
    }

    /// Whether the slot belongs to the part.
    pub(crate) fn has(&self, part: (ChunkId, u32), slot: u32) -> bool {
        !self.present(part, slot).is_empty()
    }

    /// The blocks of the part that the slot holds.
    pub(crate) fn present(&self, part: (ChunkId, u32), slot: u32) -> Bits {
        let content = self.content(slot).filter(|(owner, _)| *owner == part);
        content.map_or_else(Bits::default, |(_, present)| present)
    }

    /// Number of parts that lie in more than one slot.
    pub(crate) fn split_parts(&self) -> u32 {
        super::format::as_u32(self.split.len())
    }

    /// Parts that lie in more than one slot.
    pub(crate) fn split(&self) -> impl Iterator<Item = (ChunkId, u32)> + '_ {
        self.split.iter().copied()
    }

    /// The chunks that have slots.
    pub(crate) fn chunks(&self) -> impl Iterator<Item = ChunkId> {
        self.chunks.keys().copied()
    }

    /// All slots of a chunk. Drop them before the next [`SlotMap::install`], which would otherwise copy them.
    pub(crate) fn of_chunk(&self, chunk: ChunkId) -> Arc<ChunkSlots> {
        self.chunks.get(&chunk).map(|(_, slots)| slots.clone()).unwrap_or_default()
    }

    /// Indexes within `from..to` of the parts of a chunk that have slots.
    pub(crate) fn in_chunk(
        &self,
        chunk: ChunkId,
        from: u32,
        to: u32,
    ) -> impl DoubleEndedIterator<Item = u32> {
        self.chunks.get(&chunk).into_iter().flat_map(move |(_, slots)| {
            // A part in several slots comes once, or postponing a hole might never get past it.
            let is_first = move |at: &&(u32, u32)| slots.range((at.0, 0)..**at).next().is_none();
            slots.range((from, 0)..(to, 0)).filter(is_first).map(|(index, _)| *index)
        })
    }

    /// Number of slots that were ever allocated.
    pub(crate) fn used(&self) -> u32 {
        super::format::as_u32(self.slots.len())
    }

    /// Reserves slots for parts. The caller has checked that there is space.
    pub(crate) fn reserve(&mut self, chunk: ChunkId, slots: impl IntoIterator<Item = u32>) {
        self.reserved.extend(slots.into_iter().map(|index| (chunk, index)));
    }

    /// Replaces all reservations after a checkpoint.
    pub(crate) fn set_reserved(&mut self, reserved: BTreeSet<(ChunkId, u32)>) {
        (self.reserved, self.reserved_and_taken) = (reserved, 0);
    }

    pub(crate) fn grown(&self) -> u32 {
        self.grown
    }

    pub(crate) fn set_grown(&mut self, slots: u32) {
        self.grown = slots;
    }

    pub(crate) fn capacity(&self) -> u32 {
        self.capacity
    }

    /// Marks blocks of a slot as free, but possibly still in use by reads.
    pub(crate) fn defer_reuse(&mut self, slot: u32, bits: Bits) {
        if !bits.is_empty() {
            let known = self.cooling.entry(slot).or_default();
            *known = known.with(bits);
        }
    }

    /// Whether reads may still be using some of the blocks.
    pub(crate) fn is_reuse_deferred(&self, slot: u32, bits: Bits) -> bool {
        self.cooling.get(&slot).is_some_and(|cooling| cooling.meets(bits))
    }

    /// Ends the cooling of up to this many slots: the reads that began before the last checkpoint have ended. Returns
    /// whether none is left.
    pub(crate) fn release_deferred(&mut self, slots: usize) -> bool {
        for (slot, _) in std::iter::from_fn(|| self.cooling.pop_first()).take(slots) {
            self.free.extend(self.free_cooling.take(&slot));
        }
        self.cooling.is_empty()
    }

    /// Allocates the slots named in replayed records. If a slot cannot belong to the record, its
    /// chunk becomes suspect. The data file has `data_slots`.
    pub(crate) fn allocate_replayed_slots(
        &mut self,
        claims: &Claims,
        data_slots: u32,
        suspects: &mut Suspects,
    ) {
        for (slot, claim) in claims {
            let fits = *slot < data_slots && {
                while self.used() <= *slot {
                    self.free.insert(self.used());
                    self.slots.push(None);
                }
                let there = self.present(claim.part, *slot);
                let theirs = self.free.remove(slot) || self.has(claim.part, *slot);
                theirs && !there.meets(claim.bits)
            };
            if !fits {
                tracing::error!(
                    chunk = %claim.part.0, slot,
                    "a journal record refers to a slot that belongs to another chunk"
                );
                suspects.add(claim.part.0);
                // The next checkpoint takes the slot from one of them.
                self.content(*slot).into_iter().for_each(|((owner, _), _)| suspects.add(owner));
            }
        }
    }

    /// For every slot ever allocated: whether it is free, and to how many parts it belongs.
    #[cfg(test)]
    pub(crate) fn census(&self) -> Vec<(u32, bool, usize)> {
        let mapped = |slot: u32| {
            let all = self.chunks.values().flat_map(|(_, slots)| slots.iter());
            all.filter(|(_, held)| *held == slot).count()
        };
        let is_free = |slot| {
            [&self.free, &self.free_cooling, &self.returned].iter().any(|set| set.contains(&slot))
        };
        (0..self.used()).map(|slot| (slot, is_free(slot), mapped(slot))).collect()
    }

    /// Applies the result of a completed checkpoint to one slot. Returns `true` if the slot is
    /// empty now; it becomes free only with [`SlotMap::release`].
    pub(crate) fn install(&mut self, change: &SlotChange) -> bool {
        let &SlotChange { chunk, index, slot, present, .. } = change;
        let before = self.present((chunk, index), slot);
        self.defer_reuse(slot, before.without(present));
        self.assign(slot, (!present.is_empty()).then_some(((chunk, index), present)));
        present.is_empty()
    }
}

/// How a checkpoint changes one slot.
#[derive(Clone, Debug)]
pub(crate) struct SlotChange {
    pub(crate) chunk: ChunkId,
    pub(crate) index: u32,
    pub(crate) slot: u32,
    /// Its blocks afterwards. None: the slot is freed.
    pub(crate) present: Bits,
    /// The runs of new blocks, each with its first one.
    pub(crate) sums: SmallVec<(u32, Checksums), 1>,
    /// The part had this slot before, and loses none of its blocks there.
    pub(crate) only_adds: bool,
}

impl SlotChange {
    /// No change yet of a slot that holds `present`. Without blocks it empties the slot.
    pub(crate) fn new((chunk, index): (ChunkId, u32), slot: u32, present: Bits) -> Self {
        Self { chunk, index, slot, present, sums: SmallVec::new(), only_adds: !present.is_empty() }
    }

    pub(crate) fn put(&mut self, range: BlockRange, sums: Checksums) {
        self.present = self.present.with(Bits::of(range));
        self.sums.push((range.first, sums));
    }

    pub(crate) fn drop_blocks(&mut self, range: BlockRange) {
        let gone = Bits::of(range);
        self.only_adds &= !self.present.meets(gone);
        self.present = self.present.without(gone);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_splits_at_slot_borders() {
        let parts: Vec<_> = slots_of(BlockRange::new(250, 300)).collect();
        let expected = [
            (0, BlockRange::new(250, 6)),
            (1, BlockRange::new(0, 256)),
            (2, BlockRange::new(0, 38)),
        ];
        assert_eq!(parts, expected);
    }
}
