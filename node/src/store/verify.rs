//! Verifies the store's metadata once per scrub cycle: the checksum table or the map pages, both copies of the
//! superblock, and indirectly the journal.
//!
//! The map in memory holds the intact content of all pages. A damaged page is therefore rewritten in place with its
//! original bytes, and an interruption leaves it no worse. The live part of the journal is not read while the process
//! runs; instead a checkpoint at the end of each verification makes it obsolete. The same applies to the replica state,
//! in the journal or in the state files, and to the summaries of the table.

use ashlar_env::disk::AlignedBuf;

use super::StoreFailure;
use super::apply::{Applier, write_superblock};
use super::format::{PAGE, Superblock, as_u64};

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
        let mut to = used;
        if let Some(file) = self.current_map().filter(|_| from < used) {
            to = from.saturating_add(SLOTS_PER_READ).min(used);
            self.verify_pages(&*file, from, to)?;
        } else if let Some(table) = &mut self.table {
            table.renew(&mut self.shared.lock().table);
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
