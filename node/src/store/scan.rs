//! Reads the part of the journal that replay may need at startup: the groups from a given number on.
//!
//! The whole file is scanned, because an intact group anywhere proves damage before it (`journal.rs`). Most of it holds
//! earlier laps of the ring and is not kept: faulting in memory for it took longer than reading the disk.

use ashlar_env::disk::{AlignedBuf, DiskError, DiskFile};
use ashlar_types::StoreId;
use bytes::Bytes;

use super::format::{GroupHead, PAGE, as_u64, as_usize};

/// Size of one read. Small in tests, so that groups span several reads.
const READ_BYTES: usize = if cfg!(test) { 3 * PAGE } else { 8 << 20 };

/// What was read of a journal.
#[derive(Debug)]
pub(super) struct JournalScan {
    /// The whole journal, with zeros wherever no wanted group can be.
    pub(super) content: Bytes,
    /// Offsets of the pages that look like the header of a wanted group, in order.
    pub(super) heads: Vec<u64>,
}

/// Reads the groups of this store with at least this number from a journal of `size` bytes.
pub(super) fn groups_from(
    file: &dyn DiskFile,
    size: u64,
    (store, number): (StoreId, u64),
) -> Result<JournalScan, DiskError> {
    // Untouched pages take no memory.
    let mut journal = vec![0; as_usize(size)];
    let mut buffer = AlignedBuf::zeroed(READ_BYTES);
    let (mut at, mut wanted_end, mut heads) = (0, 0, Vec::new());
    for part in journal.chunks_mut(READ_BYTES) {
        let Some(read) = buffer.get_mut(..part.len()) else {
            unreachable!("a journal piece exceeds the read buffer")
        };
        file.read_at(read, at)?;
        for (to, page) in part.chunks_mut(PAGE).zip(read.chunks(PAGE)) {
            let head = GroupHead::unchecked(page);
            if let Some(head) = head.filter(|head| head.store == store && head.number >= number) {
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
    Ok(JournalScan { content: journal.into(), heads })
}
