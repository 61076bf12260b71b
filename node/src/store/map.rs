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
//! Only `apply.rs` writes the map on disk (`format::MapPage`, two copies per slot).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ashlar_env::disk::{AlignedBuf, DiskError, DiskFile};
use ashlar_types::{BlockRange, ChunkId, ChunkIndex, VolumeId, ZoneId};
use smallvec::SmallVec;

use super::OpenError;
use super::bad_sectors::BadSectors;
use super::format::{MapPage, PAGE, SLOT_BLOCKS, SlotBlocks, Superblock, as_u64, as_usize};
use super::format::{crc_of, stored_crc};
use super::journal_bypass::{Bits, Claims};
use super::map_damage::{self, DamagedPage};
use super::suspects::Suspects;

mod space;

/// A slot in use.
#[derive(Clone, Debug)]
pub(crate) struct MappedSlot {
    pub(crate) slot: u32,
    pub(crate) blocks: SlotBlocks,
}

/// The slots of a chunk by part; lists are never empty, and the blocks of their slots never overlap.
pub(crate) type ChunkSlots = BTreeMap<u32, SmallVec<[MappedSlot; 1]>>;

/// Which of the two copies of a slot's page is current, and how to recognise it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PageState {
    pub(crate) copy: u8,
    pub(crate) crc: u32,
    /// The checkpoint that wrote it.
    pub(crate) checkpoint: u64,
}

/// Maps the parts of chunks to slots of the data file.
#[derive(Debug, Default)]
pub(crate) struct SlotMap {
    /// Shared only while a checkpoint is planned, and never changed then.
    chunks: BTreeMap<ChunkId, Arc<ChunkSlots>>,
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
    /// The current page of each slot that was ever allocated.
    pages: Vec<Option<PageState>>,
    capacity: u32,
    /// Most slots that writes with a position may need.
    in_flight_max: u32,
    /// Parts for which content in memory will need a slot that is not allocated yet.
    reserved: BTreeSet<(ChunkId, u32)>,
    /// Number of slots for which the data file has space.
    grown: u32,
    /// Offsets of pages to be wiped: those of an unfinished checkpoint, or outdated ones that damage has resurrected.
    void: Vec<u64>,
    /// Pages to be wiped because they could not be loaded.
    unreadable: BadSectors,
}

/// Additional results of loading the map.
#[derive(Debug, Default)]
struct LoadFindings {
    /// For each slot in use, the checkpoint that wrote its page.
    written: BTreeMap<u32, u64>,
    damaged: Vec<DamagedPage>,
    suspects: Suspects,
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
    /// An empty map.
    pub(crate) fn new(capacity: u32) -> Self {
        Self { capacity, ..Self::default() }
    }

    /// Loads the map of a store, and marks chunks with damaged pages as suspect. The digest then
    /// differs from the superblock's, so write a new superblock before anything else.
    pub(crate) fn load(
        file: &dyn DiskFile,
        sb: &Superblock,
        suspects: &mut Suspects,
    ) -> Result<Self, OpenError> {
        const PAGES_PER_BATCH: usize = 512;
        let mut map = Self::new(sb.capacity_slots);
        let mut loading = LoadFindings { suspects: *suspects, ..LoadFindings::default() };
        let mut slot = 0u32;
        let mut buf = AlignedBuf::zeroed(PAGES_PER_BATCH * PAGE);
        let used = u64::from(sb.slots_used) * 2 * as_u64(PAGE);
        // An unfinished checkpoint may have written pages beyond the used slots. The next one does not overwrite them
        // all, because it skips a slot whose large write is superseded.
        let bytes = used.max(file.size()? / (2 * as_u64(PAGE)) * 2 * as_u64(PAGE));
        let mut at = 0u64;
        while at < bytes {
            let len = as_usize(bytes - at).min(buf.len());
            let Some(part) = buf.get_mut(..len) else { break };
            map.unreadable.read(file, part, at)?;
            for pair in part.chunks(2 * PAGE) {
                if slot < sb.slots_used {
                    map.load_slot(slot, pair, sb, &mut loading);
                } else {
                    map.invalidate_slot(slot, pair);
                }
                slot += 1;
            }
            at += as_u64(len);
        }
        let lacking = sb.map_digest.wrapping_sub(map.digest());
        if lacking != 0 {
            tracing::error!(
                undecodable = loading.damaged.len(),
                "pages of the store's map are damaged or missing"
            );
            map_damage::mark_owners_suspect(lacking, &loading.damaged, &mut loading.suspects);
        }
        *suspects = loading.suspects;
        Ok(map)
    }

    /// Wipes invalid pages: the next checkpoint reuses the number of the unfinished one, and would
    /// make its pages valid.
    pub(crate) fn wipe_invalid_pages(&mut self, file: &dyn DiskFile) -> Result<(), DiskError> {
        std::mem::take(&mut self.unreadable).wipe(file)?;
        // A power cut may leave a part of a pair, which was not loaded, and would count once the file has grown.
        let size = file.size()?;
        let excess = size % (2 * as_u64(PAGE));
        if excess > 0 {
            file.truncate(size - excess)?;
            file.sync_data()?;
        }
        let zeros = AlignedBuf::zeroed(PAGE);
        let places = std::mem::take(&mut self.void);
        places.iter().try_for_each(|at| file.write_at(&zeros, *at))?;
        if places.is_empty() { Ok(()) } else { file.sync_data() }
    }

    /// Marks whatever is in these pages as invalid.
    fn invalidate_slot(&mut self, slot: u32, pair: &[u8]) {
        let written = pair.chunks(PAGE).zip(0..).filter(|(page, _)| !is_blank(page));
        let first = u64::from(slot) * 2 * as_u64(PAGE);
        self.void.extend(written.map(|(_, copy): (_, u64)| first + copy * as_u64(PAGE)));
    }

    /// Loads the newer intact copy of a slot's page that a complete checkpoint wrote.
    fn load_slot(&mut self, slot: u32, pair: &[u8], sb: &Superblock, loading: &mut LoadFindings) {
        let intact = pair
            .chunks(PAGE)
            .zip(0u8..)
            .filter_map(|(page, copy)| Some((MapPage::decode(page, sb.store)?, copy)))
            .filter(|((page, _), _)| page.slot == slot);
        let (complete, unfinished): (Vec<_>, Vec<_>) =
            intact.partition(|((page, _), _)| page.checkpoint <= sb.checkpoint);
        let place = |copy: u8| (u64::from(slot) * 2 + u64::from(copy)) * as_u64(PAGE);
        self.void.extend(unfinished.iter().map(|(_, copy)| place(*copy)));
        let decoded = complete.len() + unfinished.len();
        let newest = complete.into_iter().max_by_key(|((page, _), _)| page.checkpoint);
        if decoded < 2 {
            let other = newest.as_ref().map(|((p, crc), _)| (*crc, p.owner.map(|(c, _)| c)));
            for (page, copy) in pair.chunks(PAGE).zip(0u8..) {
                if self.unreadable.has(place(copy)) {
                    loading.damaged.push(DamagedPage { slot, sums: None, other });
                } else if MapPage::decode(page, sb.store).is_none() && !is_blank(page) {
                    let sums = Some([stored_crc(page), crc_of(page)]);
                    loading.damaged.push(DamagedPage { slot, sums, other });
                }
            }
        }
        let Some(((page, crc), copy)) = newest else {
            // Never written, or lost; the digest shows which.
            self.pages.push(None);
            self.free.insert(slot);
            return;
        };
        self.pages.push(Some(PageState { copy, crc, checkpoint: page.checkpoint }));
        match page.owner {
            None => {
                self.free.insert(slot);
            }
            Some((chunk, index)) => {
                let mapped = MappedSlot { slot, blocks: page.blocks };
                self.place(chunk, index, mapped, page.checkpoint, loading);
            }
        }
    }

    /// Adds a slot of a part. If another slot has some of the same blocks, damage has resurrected an outdated page: the
    /// later page wins, and the chunk becomes suspect.
    fn place(
        &mut self,
        chunk: ChunkId,
        index: u32,
        mapped: MappedSlot,
        checkpoint: u64,
        loading: &mut LoadFindings,
    ) {
        loading.written.insert(mapped.slot, checkpoint);
        let present = mapped.blocks.present();
        let slots = Arc::make_mut(self.chunks.entry(chunk).or_default()).entry(index).or_default();
        let before = slots.len();
        slots.push(mapped);
        let twice = |m: &&MappedSlot| m.blocks.present().meets(present);
        let mut rivals: Vec<u32> = slots.iter().filter(twice).map(|m| m.slot).collect();
        rivals.sort_by_key(|slot| loading.written.get(slot).copied());
        // The slot with the latest page stays.
        rivals.pop();
        slots.retain(|m| !rivals.contains(&m.slot));
        let after = slots.len();
        self.note_slots((chunk, index), before, after);
        for slot in rivals {
            tracing::error!(
                %chunk, index, slot,
                "two slots hold the same blocks of a chunk; using the newer one, the replica is \
                 suspect"
            );
            loading.suspects.add(chunk);
            if let Some(page) = self.pages.get_mut(as_usize(u64::from(slot))) {
                *page = None;
            }
            self.free.insert(slot);
            let first = u64::from(slot) * 2 * as_u64(PAGE);
            self.void.extend([first, first + as_u64(PAGE)]);
        }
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
    pub(crate) fn get(&self, chunk: ChunkId, index: u32) -> &[MappedSlot] {
        self.chunks.get(&chunk).and_then(|slots| slots.get(&index)).map_or(&[], SmallVec::as_slice)
    }

    /// Whether the slot belongs to the part.
    pub(crate) fn has(&self, (chunk, index): (ChunkId, u32), slot: u32) -> bool {
        self.get(chunk, index).iter().any(|m| m.slot == slot)
    }

    /// The blocks of the part that the slot holds.
    pub(crate) fn present(&self, (chunk, index): (ChunkId, u32), slot: u32) -> Bits {
        let mapped = self.get(chunk, index).iter().find(|m| m.slot == slot);
        mapped.map_or_else(Bits::default, |m| m.blocks.present())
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
        self.chunks.get(&chunk).cloned().unwrap_or_default()
    }

    /// Indexes within `from..to` of the parts of a chunk that have slots.
    pub(crate) fn in_chunk(
        &self,
        chunk: ChunkId,
        from: u32,
        to: u32,
    ) -> impl DoubleEndedIterator<Item = u32> {
        let parts = self.chunks.get(&chunk).into_iter();
        parts.flat_map(move |slots| slots.range(from..to)).map(|(index, _)| *index)
    }

    /// Number of slots that were ever allocated.
    pub(crate) fn used(&self) -> u32 {
        super::format::as_u32(self.pages.len())
    }

    /// Number of slots up to the last one with a page.
    pub(crate) fn written(&self) -> u32 {
        let last = self.pages.iter().rposition(Option::is_some);
        last.map_or(0, |last| super::format::as_u32(last + 1))
    }

    /// Current page of a slot; `None` if there is none.
    pub(crate) fn page(&self, slot: u32) -> Option<PageState> {
        self.pages.get(as_usize(u64::from(slot))).copied().flatten()
    }

    /// Sum over all current pages, as in the superblock.
    pub(crate) fn digest(&self) -> u64 {
        self.pages
            .iter()
            .zip(0u32..)
            .filter_map(|(page, slot)| page.map(|p| digest_of(slot, p.crc)))
            .fold(0, u64::wrapping_add)
    }

    /// Reserves slots for parts. The caller has checked that there is space.
    pub(crate) fn reserve(&mut self, chunk: ChunkId, slots: impl IntoIterator<Item = u32>) {
        self.reserved.extend(slots.into_iter().map(|index| (chunk, index)));
    }

    /// Replaces all reservations after a checkpoint.
    pub(crate) fn set_reserved(&mut self, reserved: BTreeSet<(ChunkId, u32)>) {
        self.reserved = reserved;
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
                    self.pages.push(None);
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
            }
        }
    }

    /// For every slot ever allocated: whether it is free, and to how many parts it belongs.
    #[cfg(test)]
    pub(crate) fn census(&self) -> Vec<(u32, bool, usize)> {
        let mapped = |slot: u32| {
            let all = self.chunks.values().flat_map(|parts| parts.values()).flatten();
            all.filter(|m| m.slot == slot).count()
        };
        let is_free = |slot| self.free.contains(&slot) || self.free_cooling.contains(&slot);
        (0..self.used()).map(|slot| (slot, is_free(slot), mapped(slot))).collect()
    }

    /// The current content of a slot, as a no-op change.
    pub(crate) fn unchanged(&self, slot: u32, zone: ZoneId) -> SlotChange {
        let parts = self.chunks.iter().flat_map(|(chunk, slots)| {
            let slots = slots.iter().flat_map(|(index, all)| all.iter().map(move |m| (*index, m)));
            slots.map(move |(index, mapped)| (*chunk, index, mapped))
        });
        let owned = parts.into_iter().find(|(_, _, mapped)| mapped.slot == slot);
        if let Some((chunk, index, mapped)) = owned {
            return SlotChange { chunk, index, slot, blocks: mapped.blocks.clone() };
        }
        // A free slot has no owner, and no chunk has this id.
        let chunk = ChunkId { volume: VolumeId { zone, uuid: 0 }, index: ChunkIndex(0) };
        SlotChange { chunk, index: 0, slot, blocks: SlotBlocks::default() }
    }

    /// Applies the result of a completed checkpoint to one slot. Returns `true` if the slot is
    /// empty now; it becomes free only with [`SlotMap::release`].
    pub(crate) fn install(&mut self, change: SlotChange, page: PageState) -> bool {
        let SlotChange { chunk, index, slot, blocks } = change;
        if let Some(to) = self.pages.get_mut(as_usize(u64::from(slot))) {
            *to = Some(page);
        }
        let before = self.present((chunk, index), slot);
        self.defer_reuse(slot, before.without(blocks.present()));
        let parts = Arc::make_mut(self.chunks.entry(chunk).or_default());
        let slots = parts.entry(index).or_default();
        let held = slots.len();
        slots.retain(|m| m.slot != slot);
        let emptied = blocks.is_empty();
        if !emptied {
            slots.push(MappedSlot { slot, blocks });
        }
        let holds = slots.len();
        if slots.is_empty() {
            parts.remove(&index);
        }
        if parts.is_empty() {
            self.chunks.remove(&chunk);
        }
        self.note_slots((chunk, index), held, holds);
        emptied
    }
}

/// How a checkpoint changes one slot. No blocks: the slot is freed.
#[derive(Clone, Debug)]
pub(crate) struct SlotChange {
    pub(crate) chunk: ChunkId,
    pub(crate) index: u32,
    pub(crate) slot: u32,
    pub(crate) blocks: SlotBlocks,
}

impl SlotChange {
    /// The map page to be written.
    pub(crate) fn page(&self, checkpoint: u64) -> MapPage<&SlotBlocks> {
        let owner = (!self.blocks.is_empty()).then_some((self.chunk, self.index));
        MapPage { slot: self.slot, checkpoint, owner, blocks: &self.blocks }
    }
}

/// Whether the page was never written, or was wiped.
fn is_blank(page: &[u8]) -> bool {
    *page == [0; PAGE]
}

/// Contribution of one page to the digest. Slot and CRC are mixed, so that swapped pages are
/// detected.
pub(crate) fn digest_of(slot: u32, crc: u32) -> u64 {
    let both = (u64::from(slot) << 32) | u64::from(crc);
    both.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29)
}

/// The slot of the page with this contribution: the inverse of [`digest_of`].
pub(crate) const fn slot_of_digest(digest: u64) -> u64 {
    digest.rotate_right(29).wrapping_mul(0xf1de_83e1_9937_733d) >> 32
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
