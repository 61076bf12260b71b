//! Reads the part of the journal that replay may need at startup: the groups from a given number on.
//!
//! The whole file is scanned, because an intact group anywhere proves damage before it (`journal.rs`). Most of it holds
//! earlier laps of the ring and is not kept: faulting in memory for it took longer than reading the disk.

use ashlar_env::disk::{AlignedBuf, DiskError, DiskFile};
use bytes::Bytes;

use super::bad_sectors::BadSectors;
use super::format::{GroupHead, PAGE, Superblock, as_u64, as_usize};

/// Size of one read. Small in tests, so that groups span several reads.
const READ_BYTES: usize = if cfg!(test) { 3 * PAGE } else { 8 << 20 };

/// What was read of a journal.
#[derive(Debug)]
pub(super) struct JournalScan {
    /// The whole journal, with zeros wherever no wanted group can be.
    pub(super) content: Bytes,
    /// Offsets of the pages that look like the header of a wanted group, in order.
    pub(super) heads: Vec<u64>,
    pub(super) unreadable: BadSectors,
}

/// Reads the groups from the superblock's tail on.
pub(super) fn groups_from(file: &dyn DiskFile, sb: &Superblock) -> Result<JournalScan, DiskError> {
    let is_wanted = |head: &GroupHead| {
        head.store == sb.store && head.number >= sb.tail_number && sb.secret.admits(head)
    };
    let mut unreadable = BadSectors::default();
    // Untouched pages take no memory.
    let mut journal = vec![0; as_usize(sb.journal_bytes)];
    let mut buffer = AlignedBuf::zeroed(READ_BYTES);
    let (mut at, mut wanted_end, mut heads) = (0, 0, Vec::new());
    for part in journal.chunks_mut(READ_BYTES) {
        let Some(read) = buffer.get_mut(..part.len()) else {
            unreachable!("a journal piece exceeds the read buffer")
        };
        unreadable.read(file, read, at)?;
        for (to, page) in part.chunks_mut(PAGE).zip(read.chunks(PAGE)) {
            let head = GroupHead::unchecked(page);
            if let Some(head) = head.filter(is_wanted) {
                // This header may be damaged, or be content that looks like one, so it must not shorten an earlier real
                // group.
                wanted_end = wanted_end.max(at + head.len());
                heads.push(at);
            }
            if at < wanted_end {
                to.copy_from_slice(page);
            }
            at += as_u64(PAGE);
        }
    }
    Ok(JournalScan { content: journal.into(), heads, unreadable })
}
