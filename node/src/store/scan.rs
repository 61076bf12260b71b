//! Reads of the journal at a start what a replay can need: the groups from a certain number on.
//!
//! All of the file is looked through, because an intact group anywhere proves damage before it (`journal.rs`). Most of it
//! is of former rounds, and takes no memory here: to get that from the kernel took longer than to read the disk.

use ashlar_env::disk::{AlignedBuf, DiskError, DiskFile};
use ashlar_types::StoreId;
use bytes::Bytes;

use super::format::{GroupHead, PAGE, as_u64, as_usize};

/// Bytes of one read. In tests so few that groups lie in several.
const READ_BYTES: usize = if cfg!(test) { 3 * PAGE } else { 8 << 20 };

/// What was read of a journal.
#[derive(Debug)]
pub(super) struct JournalScan {
    /// All of it, with zeros wherever no wanted group can be.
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
    // Pages of it that are never written take no memory.
    let mut journal = vec![0; as_usize(size)];
    let mut buffer = AlignedBuf::zeroed(READ_BYTES);
    let (mut at, mut wanted_end, mut heads) = (0, 0, Vec::new());
    for part in journal.chunks_mut(READ_BYTES) {
        let Some(read) = buffer.get_mut(..part.len()) else { unreachable!("a part fits a read") };
        file.read_at(read, at)?;
        for (to, page) in part.chunks_mut(PAGE).zip(read.chunks(PAGE)) {
            let head = GroupHead::unchecked(page);
            if let Some(head) = head.filter(|head| head.store == store && head.number >= number) {
                // It may be damaged, or content that looks like a header: a true one before it keeps its length.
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
