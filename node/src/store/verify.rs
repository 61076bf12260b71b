//! Verifies the store's metadata once per scrub cycle: the current map page of every slot, both copies of the
//! superblock, and indirectly the journal.
//!
//! The map in memory holds the intact content of all pages. A damaged page is therefore rewritten in place with its
//! original bytes, and an interruption leaves it no worse. The live part of the journal is not read while the process
//! runs; instead a checkpoint at the end of each verification makes it obsolete. The same applies to the replica state,
//! in the journal or in the state files.

use ashlar_env::disk::AlignedBuf;

use super::StoreFailure;
use super::apply::{Applier, write_superblock};
use super::bad_sectors::BadSectors;
use super::format::{MapPage, PAGE, Superblock, as_u64, as_usize};

/// Number of slots whose pages are read at once (4 MiB).
const SLOTS_PER_READ: u32 = 512;

impl Applier {
    /// Verifies the next section, if a verification is running.
    pub(crate) fn verify_some(&mut self) -> Result<(), StoreFailure> {
        let (from, used) = {
            let state = self.shared.lock();
            let Some(from) = state.verify_at else { return Ok(()) };
            (from, state.map.used())
        };
        let to = from.saturating_add(SLOTS_PER_READ).min(used);
        if from < to {
            self.verify_pages(from, to)?;
        }
        let done = to >= used;
        if done {
            self.repair_superblock()?;
            self.state_files.renew = true;
        }
        let mut state = self.shared.lock();
        state.verify_at = (!done).then_some(to);
        state.checkpoint_wanted |= done;
        drop(state);
        self.shared.journal_wake.notify();
        Ok(())
    }

    /// Rewrites damaged current pages of the slots in `from..to`, and wipes other unreadable ones. No checkpoint runs
    /// meanwhile, because this thread also does those.
    fn verify_pages(&self, from: u32, to: u32) -> Result<(), StoreFailure> {
        let file = &self.shared.map_file;
        let mut pages = AlignedBuf::zeroed(as_usize(u64::from(to - from)) * 2 * PAGE);
        let mut unreadable = BadSectors::default();
        let read = unreadable.read(&**file, &mut pages, u64::from(from) * 2 * as_u64(PAGE));
        let mut written = false;
        for (pair, slot) in pages.chunks(2 * PAGE).zip(from..to) {
            let Some(current) = self.shared.lock().map.page(slot) else { continue };
            let place = (u64::from(slot) * 2 + u64::from(current.copy)) * as_u64(PAGE);
            unreadable.forget(place);
            let page = pair.chunks(PAGE).nth(usize::from(current.copy)).unwrap_or_default();
            let found = MapPage::decode(page, self.superblock.store);
            let intact = found.is_some_and(|(page, crc)| page.slot == slot && crc == current.crc);
            if read.is_ok() && intact {
                continue;
            }
            let change = self.shared.lock().map.unchanged(slot, self.superblock.zone);
            let mut page = AlignedBuf::zeroed(PAGE);
            if change.page(current.checkpoint).encode(self.superblock.store, &mut page)
                != current.crc
            {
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
        unreadable.wipe(&**file)?;
        Ok(())
    }

    /// Rewrites both copies of the superblock if one of them is damaged.
    fn repair_superblock(&mut self) -> Result<(), StoreFailure> {
        let intact = (0..2u64).all(|copy| {
            let mut page = AlignedBuf::zeroed(PAGE);
            self.super_file.read_at(&mut page, copy * as_u64(PAGE)).is_ok()
                && Superblock::decode(&page).is_ok_and(|sb| sb.store == self.superblock.store)
        });
        if intact {
            return Ok(());
        }
        tracing::warn!("repairing a damaged copy of the store's superblock");
        for _ in 0..2 {
            let superblock =
                Superblock { sequence: self.superblock.sequence + 1, ..self.superblock };
            write_superblock(&*self.super_file, &superblock)?;
            self.superblock = superblock;
        }
        Ok(())
    }
}
