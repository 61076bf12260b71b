//! Finds out which chunks are affected by damaged map pages.
//!
//! The digest in the superblock shows that a current page is missing, but not which one. A page
//! torn by a crash is also undecodable, but was never current. So each undecodable page is tested:
//! if the digest matches with its stored checksum included, it was current, and all other pages are
//! intact. An unreadable page counts as the missing one if it is the only candidate, and the digest names its slot.
//!
//! Its owner follows from the other copy of the slot's page. The copies are written alternately,
//! and between two owners there is always a page that says "free". If the older page names an
//! owner, the damaged page therefore belonged to that owner, or said "free".

use ashlar_types::ChunkId;

use super::map_pages::{digest_of, slot_of_digest};
use super::suspects::Suspects;

/// A page that is neither intact nor blank.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DamagedPage {
    pub(crate) slot: u32,
    /// Its stored and its computed checksum; `None` if it is unreadable.
    pub(crate) sums: Option<[u32; 2]>,
    /// The slot's other copy, if it is valid: its checksum and owner.
    pub(crate) other: Option<(u32, Option<ChunkId>)>,
}

impl DamagedPage {
    /// The difference that the digest shows if this page was current, with either checksum.
    fn lack(&self, crc: u32) -> u64 {
        digest_of(self.slot, crc).wrapping_sub(self.instead())
    }

    fn instead(&self) -> u64 {
        self.other.map_or(0, |(crc, _)| digest_of(self.slot, crc))
    }
}

/// Marks the owners of lost pages as suspect. `lacking` is the superblock's digest minus that of
/// all valid pages.
pub(crate) fn mark_owners_suspect(lacking: u64, damaged: &[DamagedPage], suspects: &mut Suspects) {
    let add = |sum: u64, page: &DamagedPage| {
        page.sums.map(|[stored, _]| sum.wrapping_add(page.lack(stored)))
    };
    let all = damaged.iter().try_fold(0, add);
    let one = |page: &&DamagedPage| match page.sums {
        Some(sums) => sums.map(|crc| page.lack(crc)).contains(&lacking),
        // Any checksum is possible, and so could make up for a second lost page.
        None => {
            damaged.len() == 1
                && slot_of_digest(lacking.wrapping_add(page.instead())) == u64::from(page.slot)
        }
    };
    let proven: Vec<&DamagedPage> = match damaged.iter().find(one) {
        Some(page) => vec![page],
        None if all == Some(lacking) => damaged.iter().collect(),
        None => Vec::new(),
    };
    if proven.is_empty() {
        suspects.mark_all_suspect();
    }
    for page in proven {
        match page.other {
            Some((_, Some(owner))) => suspects.add(owner),
            Some((_, None)) | None => suspects.mark_all_suspect(),
        }
    }
}
