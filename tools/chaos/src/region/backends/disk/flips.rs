//! Bit flips at rest, in blocks written by the run's load.
//!
//! These blocks are recognised by their content (`stamp.rs`), which other volumes are very unlikely to have. Only
//! blocks that reached the store's data file since the fault began count: earlier ones may belong to a deleted volume.

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt, OpenOptionsExt};

use anyhow::{Context, ensure};
use ashlar_env::rng::{Rng, SeededRng};
use nix::errno::Errno;
use nix::libc;
use nix::unistd::{Whence, lseek};

use super::FaultyDisk;
use crate::history::stamp::{self, BLOCK_BYTES};

/// The content of all replicas (docs/internals/disk.md).
pub(super) const DATA: &str = "store/data";

/// One in this many blocks is corrupted.
const ONE_IN: usize = 4;

/// Maximum size of one read.
const READ_BYTES: usize = 256 << 10;

/// Offsets of the load's blocks, with their versions.
type StampedBlocks = BTreeSet<(u64, u64)>;

/// The fault on one disk.
#[derive(Debug)]
pub(super) struct BitFlips {
    /// Opened for direct I/O, as in the store: a dirty cached page could fail the store's next sync.
    data: File,
    before: StampedBlocks,
    /// The number of corrupted blocks.
    pub(super) blocks: u64,
}

impl BitFlips {
    pub(super) fn begin(disk: &FaultyDisk) -> anyhow::Result<Self> {
        let path = disk.folder.join(DATA);
        let data =
            OpenOptions::new().read(true).write(true).custom_flags(libc::O_DIRECT).open(&path);
        let data = data.with_context(|| format!("open {}", path.display()))?;
        ensure!(disk.has(&data)?, "no disk is mounted at {}", disk.folder.display());
        Ok(Self { before: stamped(&data)?, data, blocks: 0 })
    }

    /// Flips bits if there are new blocks. Returns whether any have been flipped so far.
    pub(super) fn inject(&mut self) -> anyhow::Result<bool> {
        if self.blocks > 0 {
            return Ok(true);
        }
        let (now, mut rng) = (stamped(&self.data)?, SeededRng::system());
        let mut memory = vec![0; 2 * BLOCK_BYTES];
        let block = aligned(&mut memory, BLOCK_BYTES);
        for (at, version) in now.difference(&self.before).step_by(ONE_IN) {
            self.data.read_exact_at(block, *at).context("read a block")?;
            if stamp::any_version_of(block) != Some(*version) {
                continue;
            }
            let byte = usize::try_from(rng.below(BLOCK_BYTES as u64)).unwrap_or_default();
            block.iter_mut().skip(byte).take(1).for_each(|byte| *byte ^= 1 << rng.below(8));
            self.data.write_all_at(block, *at).context("write a block")?;
            self.blocks += 1;
        }
        Ok(self.blocks > 0)
    }
}

/// A block-aligned slice of `len` bytes. `memory` must be one block longer.
fn aligned(memory: &mut [u8], len: usize) -> &mut [u8] {
    let skipped = memory.as_ptr().align_offset(BLOCK_BYTES);
    memory.split_at_mut(skipped).1.split_at_mut(len).0
}

fn stamped(data: &File) -> anyhow::Result<StampedBlocks> {
    let (mut found, mut next) = (StampedBlocks::new(), 0);
    let mut memory = vec![0; READ_BYTES + BLOCK_BYTES];
    loop {
        let first = match lseek(data, next, Whence::SeekData) {
            Err(Errno::ENXIO) => return Ok(found),
            first => first.context("seek to the next data")?,
        };
        let end = lseek(data, first, Whence::SeekHole).context("seek to the next hole")?;
        let len = usize::try_from(end - first).unwrap_or(READ_BYTES).clamp(BLOCK_BYTES, READ_BYTES);
        let (content, from) = (aligned(&mut memory, len), first.cast_unsigned());
        data.read_exact_at(content, from).context("read the store")?;
        let blocks = (from..).step_by(BLOCK_BYTES).zip(content.chunks(BLOCK_BYTES));
        found.extend(blocks.filter_map(|(at, block)| Some((at, stamp::any_version_of(block)?))));
        next = first + (len as u64).cast_signed();
    }
}
