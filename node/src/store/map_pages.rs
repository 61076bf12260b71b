//! The map on disk in formats 4 and 5: two copies of a page for each slot (`format::MapPage`), all of them in memory.
//!
//! A store keeps it until it is converted (`table/convert.rs`), because earlier releases know nothing else.

use std::sync::Arc;

use ashlar_env::disk::{AlignedBuf, DiskError, DiskFile, IoBuf, IoOp, RecycledBuf};
use ashlar_types::ChunkId;

use super::apply::Applier;
use super::bad_sectors::BadSectors;
use super::format::{MapPage, NO_SUMS, PAGE, SlotBlocks, SlotSums, Superblock, as_u64, as_usize};
use super::format::{crc_of, stored_crc};
use super::journal_bypass::Bits;
use super::map::SlotMap;
use super::map_damage::{self, DamagedPage};
use super::plan::SlotWork;
use super::suspects::Suspects;
use super::{OpenError, StoreFailure};

pub(super) const MAP: &str = "map";

/// Which of the two copies of a slot's page is current, how to recognise it, and its blocks.
#[derive(Clone, Debug)]
pub(crate) struct PageState {
    copy: u8,
    crc: u32,
    /// The checkpoint that wrote it.
    checkpoint: u64,
    blocks: SlotBlocks,
}

/// The current page of each slot.
#[derive(Debug, Default)]
pub(crate) struct MapPages {
    pages: Vec<Option<PageState>>,
    /// Offsets of pages to be wiped: those of an unfinished checkpoint, or outdated ones that damage has resurrected.
    void: Vec<u64>,
    /// Pages to be wiped because they could not be loaded.
    unreadable: BadSectors,
}

/// Additional results of loading the map.
#[derive(Debug)]
struct LoadFindings<'a> {
    slots: &'a mut SlotMap,
    damaged: Vec<DamagedPage>,
    suspects: &'a mut Suspects,
}

impl MapPages {
    /// Loads the map of a store, and marks chunks with damaged pages as suspect. The digest then
    /// differs from the superblock's, so write a new superblock before anything else.
    pub(crate) fn load(
        file: &dyn DiskFile,
        sb: &Superblock,
        slots: &mut SlotMap,
        suspects: &mut Suspects,
    ) -> Result<Self, OpenError> {
        const PAGES_PER_BATCH: usize = 512;
        let mut map = Self::default();
        let mut loading = LoadFindings { slots, suspects, damaged: Vec::new() };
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
            map_damage::mark_owners_suspect(lacking, &loading.damaged, loading.suspects);
        }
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
    fn load_slot(
        &mut self,
        slot: u32,
        pair: &[u8],
        sb: &Superblock,
        loading: &mut LoadFindings<'_>,
    ) {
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
            return;
        };
        let MapPage { checkpoint, owner, blocks, .. } = page;
        let present = blocks.present();
        self.pages.push(Some(PageState { copy, crc, checkpoint, blocks }));
        if let Some(part) = owner {
            self.place(part, slot, present, loading);
        }
    }

    /// Adds a slot of a part. If another slot has some of the same blocks, damage has resurrected an outdated page: the
    /// later page wins, and the chunk becomes suspect.
    fn place(
        &mut self,
        (chunk, index): (ChunkId, u32),
        slot: u32,
        present: Bits,
        loading: &mut LoadFindings<'_>,
    ) {
        loading.slots.assign(slot, Some(((chunk, index), present)));
        let rivals =
            loading.slots.get(chunk, index).into_iter().filter(|m| m.present.meets(present));
        let mut rivals: Vec<u32> = rivals.map(|m| m.slot).collect();
        rivals.sort_by_key(|slot| self.page(*slot).map(|page| page.checkpoint));
        // The slot with the latest page stays.
        rivals.pop();
        for slot in rivals {
            tracing::error!(
                %chunk, index, slot,
                "two slots hold the same blocks of a chunk; using the newer one, the replica is \
                 suspect"
            );
            loading.suspects.add(chunk);
            loading.slots.assign(slot, None);
            self.set(slot, None);
            let first = u64::from(slot) * 2 * as_u64(PAGE);
            self.void.extend([first, first + as_u64(PAGE)]);
        }
    }

    /// Current page of a slot; `None` if there is none.
    fn page(&self, slot: u32) -> Option<&PageState> {
        self.pages.get(slot as usize)?.as_ref()
    }

    pub(crate) fn set(&mut self, slot: u32, page: Option<PageState>) {
        self.pages.resize(self.pages.len().max(slot as usize + 1), None);
        if let Some(to) = self.pages.get_mut(slot as usize) {
            *to = page;
        }
    }

    pub(crate) fn sums(&self, slot: u32) -> &SlotSums {
        self.page(slot).map_or(&NO_SUMS, |page| page.blocks.all_sums())
    }

    /// Sum over all current pages, as in the superblock.
    pub(crate) fn digest(&self) -> u64 {
        let pages = self.pages.iter().zip(0u32..);
        let digests = pages.filter_map(|(page, slot)| Some(digest_of(slot, page.as_ref()?.crc)));
        digests.fold(0, u64::wrapping_add)
    }
}

impl Applier {
    /// The map file, until the superblock has left it.
    pub(super) fn current_map(&self) -> Option<Arc<dyn DiskFile>> {
        self.shared.map_file().clone().filter(|_| self.superblock.table.is_none())
    }

    fn map_page(&self, slot: u32) -> Option<PageState> {
        self.shared.lock().pages.as_ref()?.page(slot).cloned()
    }

    /// Writes the changed map pages and syncs the map file. They are the last of the checkpoint's `steps`. Returns
    /// the pages, and the new digest of the map.
    pub(super) fn write_map(
        &mut self,
        work: &[SlotWork],
        steps: usize,
    ) -> Result<(Vec<PageState>, u64), DiskError> {
        let Some(file) = self.current_map() else { return Ok((Vec::new(), 0)) };
        let (store, number) = (self.superblock.store, self.superblock.checkpoint + 1);
        let (mut pages, mut digest) = (Vec::with_capacity(work.len()), self.superblock.map_digest);
        let mut ops = Vec::new();
        let first_step = steps - work.len();
        let mut most = self.report_progress(first_step, steps);
        for SlotWork { change, .. } in work {
            let slot = change.slot;
            let (copy, replaced, mut blocks) =
                self.map_page(slot).map_or_else(Default::default, |old| {
                    (old.copy ^ 1, digest_of(slot, old.crc), old.blocks)
                });
            for gone in blocks.present().without(change.present).runs() {
                gone.blocks().for_each(|block| blocks.set(block, None));
            }
            for (first, sums) in &change.sums {
                (*first..).zip(&**sums).for_each(|(block, sum)| blocks.set(block, Some(*sum)));
            }
            let owner = (!blocks.is_empty()).then_some((change.chunk, change.index));
            let mut page = RecycledBuf::new(PAGE);
            let crc = MapPage { slot, checkpoint: number, owner, blocks: &blocks }
                .encode(store, &mut page);
            pages.push(PageState { copy, crc, checkpoint: number, blocks });
            digest = digest.wrapping_sub(replaced).wrapping_add(digest_of(slot, crc));
            let offset = (u64::from(slot) * 2 + u64::from(copy)) * as_u64(PAGE);
            ops.push(IoOp::new(file.clone(), offset, IoBuf::Write(page)));
            // Write in batches: a deleted volume may have a million slots.
            if ops.len() >= most {
                self.run_batch(std::mem::take(&mut ops))?;
                most = self.report_progress(first_step + pages.len(), steps);
            }
        }
        self.run_batch(ops)?;
        if !work.is_empty() {
            file.sync_data()?;
        }
        Ok((pages, digest))
    }

    /// Rewrites damaged current pages of the slots in `from..to`, and wipes other unreadable ones. No checkpoint runs
    /// meanwhile, because this thread also does those.
    pub(super) fn verify_pages(
        &self,
        file: &dyn DiskFile,
        from: u32,
        to: u32,
    ) -> Result<(), StoreFailure> {
        let mut pages = AlignedBuf::zeroed(as_usize(u64::from(to - from)) * 2 * PAGE);
        let mut unreadable = BadSectors::default();
        let read = unreadable.read(file, &mut pages, u64::from(from) * 2 * as_u64(PAGE));
        let mut written = false;
        for (pair, slot) in pages.chunks(2 * PAGE).zip(from..to) {
            let Some(current) = self.map_page(slot) else { continue };
            let place = (u64::from(slot) * 2 + u64::from(current.copy)) * as_u64(PAGE);
            unreadable.forget(place);
            let page = pair.chunks(PAGE).nth(usize::from(current.copy)).unwrap_or_default();
            let found = MapPage::decode(page, self.superblock.store);
            let intact = found.is_some_and(|(page, crc)| page.slot == slot && crc == current.crc);
            if read.is_ok() && intact {
                continue;
            }
            let owner = self.shared.lock().map.content(slot).map(|(part, _)| part);
            let known =
                MapPage { slot, checkpoint: current.checkpoint, owner, blocks: &current.blocks };
            let mut page = AlignedBuf::zeroed(PAGE);
            if known.encode(self.superblock.store, &mut page) != current.crc {
                tracing::error!(slot, "cannot repair a damaged page of the store's map");
                continue;
            }
            tracing::warn!(slot, "repairing a damaged page of the store's map");
            file.write_at(&page, place)?;
            written = true;
        }
        if written {
            file.sync_data()?;
        }
        unreadable.wipe(file)?;
        Ok(())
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
