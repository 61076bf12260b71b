//! Disk faults: each is injected, verified with a probe write, and healed.
//!
//! | fault | method | effect on programs |
//! |---|---|---|
//! | stall | the file system is frozen (`freeze.rs`) | writes and syncs wait |
//! | full | a file takes all free space | ENOSPC on any allocation |
//! | error | the file system is shut down, as if its disk were pulled | EIO for everything |
//! | power cut | the same, and the disk loses its write cache (`cache.rs`) | lost and torn writes after it is back |
//! | flipped bits | the run's blocks are changed at rest (`flips.rs`) | wrong content, without an error |
//! | replaced | the store is deleted | an empty folder |
//! | foreign | a copy of another node's store replaces it (`foreign.rs`) | that store |

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context, ensure};
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, RenameFlags, fallocate, renameat2};
use nix::libc;

use super::flips::BitFlips;
use super::freeze::Stall;
use super::{FaultyDisk, PROBE, STORE, ask};
use crate::region::faults::DiskFault;

/// Shuts a file system down; the same for ext4 and XFS.
const SHUTDOWN: libc::Ioctl = 0x8004_587d;

/// Shut down without flushing the kernel's caches.
const WITHOUT_FLUSH: u32 = 2;

/// The file that takes all free space.
const FILLER: &str = ".chaos-full";

/// The name of a store while it is deleted.
const FORMER: &str = ".chaos-former";

/// Initial and final allocation step of the filler, in bytes.
const TAKEN_AT_ONCE: (i64, i64) = (1 << 30, 4_096);

/// Injects the faults of disks.
#[derive(Debug, Default)]
pub(in crate::region::backends) struct DiskFaultInjector {
    /// Keyed by the disk's folder.
    stalls: Mutex<BTreeMap<PathBuf, Stall>>,
    flips: Mutex<BTreeMap<PathBuf, BitFlips>>,
    flipped_blocks: AtomicU64,
}

impl DiskFaultInjector {
    fn stalls(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Stall>> {
        self.stalls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn flips(&self) -> MutexGuard<'_, BTreeMap<PathBuf, BitFlips>> {
        self.flips.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The blocks that all healed faults have corrupted.
    pub(in crate::region::backends) fn flipped_blocks(&self) -> u64 {
        self.flipped_blocks.load(Ordering::Relaxed)
    }

    /// Injects the fault. `kill` kills the process that uses the disk, for the faults that need it.
    pub(in crate::region::backends) fn begin(
        &self,
        disk: &FaultyDisk,
        fault: DiskFault,
        kill: impl Fn() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        // Kill the process first: it must not report the disk failure to others.
        if fault.keeps_process_down() {
            kill()?;
        }
        match fault {
            DiskFault::Stall => {
                let stall = Stall::begin(&disk.open()?)?;
                self.stalls().insert(disk.folder.clone(), stall);
                Ok(())
            }
            DiskFault::Full => disk.fill(),
            DiskFault::Error => disk.shut_down(),
            DiskFault::PowerCut => disk.switch_off().and_then(|()| disk.shut_down()),
            // Deferred until the node has exited, since it can write until then.
            DiskFault::Replaced => disk.open().map(drop),
            DiskFault::Foreign => disk.put_in_store_of(&disk.neighbour()?, kill),
            DiskFault::FlippedBits => {
                self.flips().insert(disk.folder.clone(), BitFlips::begin(disk)?);
                Ok(())
            }
        }
    }

    /// Tries to write, to see whether the fault has taken effect.
    pub(in crate::region::backends) fn has_taken_effect(
        &self,
        disk: &FaultyDisk,
        fault: DiskFault,
    ) -> anyhow::Result<bool> {
        match fault {
            DiskFault::Stall => {
                let mut stalls = self.stalls();
                stalls.get_mut(&disk.folder).map_or(Ok(false), |stall| stall.holds_writes(disk))
            }
            DiskFault::Full => {
                if disk.write().is_err_and(|error| error.kind() == ErrorKind::StorageFull) {
                    return Ok(true);
                }
                // Some space has been freed meanwhile.
                disk.fill().map(|()| false)
            }
            DiskFault::Error => Ok(disk.has_failed()),
            DiskFault::PowerCut => Ok(!disk.has_power()),
            DiskFault::Replaced => disk.empty().map(|()| true),
            DiskFault::Foreign => Ok(disk.is_foreign_store_opened()),
            DiskFault::FlippedBits => {
                self.flips().get_mut(&disk.folder).map_or(Ok(false), BitFlips::inject)
            }
        }
    }

    /// Heals the fault. `restart` restarts the process that uses the disk: after an error, it reopens its store only at
    /// the next start.
    pub(in crate::region::backends) fn end(
        &self,
        disk: &FaultyDisk,
        fault: DiskFault,
        restart: impl Fn(),
    ) -> anyhow::Result<()> {
        match fault {
            DiskFault::Stall => {
                drop(self.stalls().remove(&disk.folder));
                // Another run may have injected it.
                disk.resume()
            }
            DiskFault::Full => disk.free_filler_space(),
            DiskFault::Foreign => {
                let was_used = disk.is_foreign_store_used();
                if disk.take_own_store_back()? {
                    restart();
                }
                ensure!(!was_used, "the node accepted another node's store as its own");
                Ok(())
            }
            // The region has to repair these.
            DiskFault::Replaced => Ok(()),
            DiskFault::FlippedBits => {
                let blocks = self.flips().remove(&disk.folder).map_or(0, |flips| flips.blocks);
                self.flipped_blocks.fetch_add(blocks, Ordering::Relaxed);
                Ok(())
            }
            DiskFault::PowerCut if disk.works() => Ok(()),
            DiskFault::Error | DiskFault::PowerCut => {
                if !disk.works() {
                    disk.mount()?;
                }
                // Even if the disk worked: the run that healed it may have been killed right afterwards.
                restart();
                Ok(())
            }
        }
    }
}

impl FaultyDisk {
    /// Writes a block, and deletes it.
    fn write(&self) -> io::Result<()> {
        let path = self.folder.join(PROBE);
        let written = fs::write(&path, [0; 4_096]);
        fs::remove_file(&path).ok();
        written
    }

    fn shut_down(&self) -> anyhow::Result<()> {
        ask(&self.open()?, SHUTDOWN, WITHOUT_FLUSH).context("shut the file system down")
    }

    /// Atomically replaces the store with an empty folder: a half-deleted store would be a different fault.
    fn empty(&self) -> anyhow::Result<()> {
        let root = self.open()?;
        let former = self.folder.join(FORMER);
        fs::remove_dir_all(&former).ok();
        fs::create_dir(&former).context("create an empty folder")?;
        let exchanged = renameat2(&root, STORE, &root, FORMER, RenameFlags::RENAME_EXCHANGE);
        exchanged.context("move the store aside")?;
        fs::remove_dir_all(former).context("delete the store")
    }

    /// Whether the disk is mounted, powered and not failed. Blocks while it is stalled.
    #[must_use]
    pub fn works(&self) -> bool {
        self.has_power() && self.is_mounted() && !self.has_failed()
    }

    /// Whether all I/O fails.
    fn has_failed(&self) -> bool {
        self.write().is_err_and(|error| error.raw_os_error() == Some(libc::EIO))
    }

    /// Takes all free space.
    fn fill(&self) -> anyhow::Result<()> {
        // Fails if the disk is not mounted.
        self.open()?;
        let path = self.folder.join(FILLER);
        let filler = OpenOptions::new().create(true).write(true).truncate(false).open(&path);
        let filler = filler.with_context(|| format!("create {}", path.display()))?;
        ensure!(self.has(&filler)?, "the disk was unmounted");
        let (mut end, (mut amount, last)) = (0, TAKEN_AT_ONCE);
        while amount >= last {
            match fallocate(&filler, FallocateFlags::empty(), end, amount) {
                Ok(()) => end += amount,
                Err(Errno::ENOSPC) => amount /= 2,
                Err(Errno::EINTR) => {}
                Err(error) => return Err(error).context("fill the disk"),
            }
        }
        Ok(())
    }

    /// Frees the space that [`Self::fill`] has taken.
    pub(super) fn free_filler_space(&self) -> anyhow::Result<()> {
        let Ok(root) = self.open() else { return Ok(()) };
        match fs::remove_file(self.folder.join(FILLER)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            deleted => deleted.context("delete the filler file")?,
        }
        // The space is free only once the deletion is on disk.
        root.sync_all().context("sync the disk")
    }
}

#[cfg(test)]
mod tests {
    use super::super::flips;
    use super::super::tests::Mounted;
    use super::*;
    use crate::history::stamp::{self, BLOCK_BYTES};
    use std::cell::Cell;
    use std::fs::File;
    use std::io::Write;
    use std::os::unix::fs::{FileExt, OpenOptionsExt};

    const MIB: usize = 1 << 20;

    #[test]
    fn a_disk_is_full_until_it_heals_or_is_mounted_anew() {
        let Some(mounted) = Mounted::new() else { return };
        let (disk, faults) = (&mounted.disk, DiskFaultInjector::default());
        let full = DiskFault::Full;
        faults.begin(disk, full, || Ok(())).unwrap();
        assert!(faults.has_taken_effect(disk, full).unwrap());
        faults.end(disk, full, || ()).unwrap();
        faults.end(disk, full, || ()).unwrap();
        disk.write().unwrap();
        faults.begin(disk, full, || Ok(())).unwrap();
        disk.mount().unwrap();
        disk.write().unwrap();
    }

    #[test]
    fn a_disk_that_has_failed_comes_back_with_what_was_synced() {
        let Some(mounted) = Mounted::new() else { return };
        let (disk, faults) = (&mounted.disk, DiskFaultInjector::default());
        let path = disk.folder.join("content");
        let mut file = File::create(&path).unwrap();
        file.write_all(b"synced").and_then(|()| file.sync_all()).unwrap();
        File::open(&disk.folder).unwrap().sync_all().unwrap();
        faults.begin(disk, DiskFault::Error, || Ok(())).unwrap();
        assert!(faults.has_taken_effect(disk, DiskFault::Error).unwrap());
        assert_eq!(file.write_all(b"!").unwrap_err().raw_os_error(), Some(libc::EIO));
        // Once while a node still has files open, and once after it has exited.
        for open in [Some(file), None] {
            let restarts = Cell::new(0);
            let restart = || restarts.set(restarts.get() + 1);
            faults.end(disk, DiskFault::Error, restart).unwrap();
            assert_eq!((fs::read(&path).unwrap(), restarts.get()), (b"synced".to_vec(), 1));
            faults.end(disk, DiskFault::Error, restart).unwrap();
            assert_eq!(restarts.get(), 2, "the first healing may have ended before its restart");
            drop(open);
            faults.begin(disk, DiskFault::Error, || Ok(())).unwrap();
        }
    }

    #[test]
    fn a_power_cut_keeps_what_was_synced_and_tears_what_was_written_since() {
        let Some(mounted) = Mounted::new() else { return };
        let (disk, faults) = (&mounted.disk, DiskFaultInjector::default());
        let (path, cut) = (disk.folder.join("content"), DiskFault::PowerCut);
        let file = File::create(&path).unwrap();
        file.write_all_at(&vec![1; 2 * MIB], 0).and_then(|()| file.sync_all()).unwrap();
        File::open(&disk.folder).unwrap().sync_all().unwrap();
        // Bypass the page cache, to reach the disk's write cache.
        let direct =
            OpenOptions::new().write(true).custom_flags(libc::O_DIRECT).open(&path).unwrap();
        let memory = vec![2; 2 * BLOCK_BYTES];
        let block = &memory[memory.as_ptr().align_offset(BLOCK_BYTES)..][..BLOCK_BYTES];
        for at in (MIB..2 * MIB).step_by(BLOCK_BYTES) {
            direct.write_all_at(block, at as u64).unwrap();
        }
        faults.begin(disk, cut, || Ok(())).unwrap();
        assert!(faults.has_taken_effect(disk, cut).unwrap());
        faults.end(disk, cut, || ()).unwrap();
        faults.end(disk, cut, || panic!("it has power")).unwrap();
        let found = fs::read(&path).unwrap();
        let (synced, later) = found.split_at(MIB);
        assert!(synced.iter().all(|byte| *byte == 1));
        assert!(later.contains(&2) && later.iter().all(|byte| [1, 2].contains(byte)));
        assert!(later.contains(&1), "nothing was lost");
    }

    #[test]
    fn bits_flip_in_blocks_that_a_load_writes_from_then_on_and_in_no_others() {
        let Some(mounted) = Mounted::new() else { return };
        let (disk, faults) = (&mounted.disk, DiskFaultInjector::default());
        let (path, flipped) = (disk.folder.join(flips::DATA), DiskFault::FlippedBits);
        fs::create_dir(path.parent().unwrap()).unwrap();
        let (file, mut content) = (File::create(&path).unwrap(), vec![7; 10 * BLOCK_BYTES]);
        let mut write = |blocks: std::ops::Range<usize>| {
            for block in blocks {
                stamp::fill(&mut content[block * BLOCK_BYTES..][..BLOCK_BYTES], block as u64, 1);
            }
            file.write_all_at(&content, 0).and_then(|()| file.sync_all()).unwrap();
        };
        write(0..4);
        faults.begin(disk, flipped, || Ok(())).unwrap();
        assert!(!faults.has_taken_effect(disk, flipped).unwrap());
        write(4..9);
        assert!((0..2).all(|_| faults.has_taken_effect(disk, flipped).unwrap()));
        let found = fs::read(&path).unwrap();
        let differs = |at: usize| (at / BLOCK_BYTES, (found[at] ^ content[at]).count_ones());
        let bits: Vec<_> = (0..found.len()).map(differs).filter(|(_, bits)| *bits > 0).collect();
        assert_eq!(bits, [(4, 1), (8, 1)]);
    }
}
