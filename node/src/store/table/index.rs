//! What memory holds of the checksum table: how to recognise its pages, the checksums that are newer, and a cache.
//!
//! All of it is by block of the data file. The checksum of a block that no part holds is meaningless.

use std::num::NonZeroUsize;
use std::ops::Range;

use ashlar_proto::checksum;
use ashlar_types::{BlockRange, Checksums, ChunkId};
use lru::LruCache;

use super::super::format::{PAGE, SLOT_BLOCKS, as_u32, as_usize};
use super::{PAGE_BLOCKS, SegmentSize};

/// Default size of the cache for each slot of the capacity: 96 MiB per TiB, which covers 9 % of the blocks.
const CACHE_BYTES_PER_SLOT: u64 = 96;

/// The least default. It covers 16 GiB.
const CACHE_BYTES_MIN: u64 = 16 << 20;

/// Reads of this size, such as those of scrubs and fills, evict nothing from the cache. They have a small one of their
/// own, which saves a stream from reading each page many times.
const STREAM_BLOCKS: u32 = 64;
const STREAM_PAGES: usize = if cfg!(test) { 1 } else { 256 };

/// What is known of one segment.
#[derive(Clone, Debug, Default)]
pub(super) struct TableSegment {
    /// Which copy is current.
    pub(super) copy: bool,
    /// The CRC of each page; none before the first sweep.
    pub(super) crcs: Vec<u32>,
    /// Checksums since the last sweep, sorted by their block in the segment.
    pub(super) recent: Vec<(u32, u32)>,
}

impl TableSegment {
    /// Where the entries of these blocks are in `recent`.
    fn entries(&self, blocks: BlockRange) -> Range<usize> {
        let before = |end| self.recent.partition_point(|(block, _)| *block < end);
        before(blocks.first)..before(blocks.end())
    }
}

/// One version of a page of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TablePage {
    number: u32,
    pub(crate) offset: u64,
    crc: u32,
}

impl TablePage {
    pub(crate) fn matches(self, bytes: &[u8]) -> bool {
        checksum::of_bytes(bytes) == self.crc
    }
}

/// The checksums of a run of blocks in the data file.
#[derive(Debug)]
pub(crate) enum DiskSums {
    Known(Checksums),
    InTable(Box<TableLookup>),
}

/// Checksums of which some have to be read.
#[derive(Debug)]
pub(crate) struct TableLookup {
    pub(crate) page: TablePage,
    /// Within the segment.
    blocks: BlockRange,
    recent: Vec<(u32, u32)>,
}

impl TableLookup {
    /// The checksums, given the verified content of the page.
    pub(crate) fn sums(&self, page: &[u8]) -> Checksums {
        combined(page, self.blocks, &self.recent)
    }
}

fn combined(page: &[u8], blocks: BlockRange, recent: &[(u32, u32)]) -> Checksums {
    let stored = page.as_chunks().0.iter().skip((blocks.first % PAGE_BLOCKS) as usize);
    let mut recent = recent.iter().peekable();
    let sums = blocks.blocks().zip(stored).map(|(block, stored)| {
        recent.next_if(|(at, _)| *at == block).map_or(u32::from_le_bytes(*stored), |(_, sum)| *sum)
    });
    sums.collect()
}

/// See the module.
#[derive(Debug)]
pub(crate) struct TableIndex {
    pub(crate) size: SegmentSize,
    pub(super) segments: Vec<TableSegment>,
    /// Current pages, by number.
    cache: LruCache<u32, Box<[u8]>>,
    streams: LruCache<u32, Box<[u8]>>,
    cache_pages: usize,
    /// Lookups that memory has answered, and those that needed the disk.
    pub(super) lookups: [u64; 2],
    /// Whether summaries are being rewritten, which takes several checkpoints.
    pub(crate) is_renewing: bool,
    /// Parts whose checksums a sweep has found lost, until the node takes them.
    pub(crate) lost: Vec<(ChunkId, BlockRange)>,
}

impl TableIndex {
    /// An empty index. `cache_bytes` 0: by the capacity.
    pub(crate) fn new(size: SegmentSize, cache_bytes: u64, capacity_slots: u32) -> Self {
        let default = (u64::from(capacity_slots) * CACHE_BYTES_PER_SLOT).max(CACHE_BYTES_MIN);
        Self {
            size,
            segments: Vec::new(),
            // A bounded one would allocate for its whole size at once.
            cache: LruCache::unbounded(),
            streams: LruCache::new(NonZeroUsize::MIN.saturating_add(STREAM_PAGES - 1)),
            cache_pages: as_usize(if cache_bytes == 0 { default } else { cache_bytes }) / PAGE,
            lookups: [0; 2],
            is_renewing: false,
            lost: Vec::new(),
        }
    }

    pub(super) fn segment(&mut self, number: u32) -> &mut TableSegment {
        let Some(segment) = self.segments.get_mut(number as usize) else {
            unreachable!("segment {number} is beyond the table")
        };
        segment
    }

    /// The segment of blocks of a slot, and their place in it.
    fn locate(&self, slot: u32, blocks: BlockRange) -> (u32, BlockRange) {
        let first = slot % self.size.slots() * SLOT_BLOCKS + blocks.first;
        (slot / self.size.slots(), BlockRange::new(first, blocks.count))
    }

    /// The current version of a page.
    fn page(&mut self, number: u32) -> TablePage {
        let size = self.size;
        let segment = self.segment(number / size.pages());
        let Some(&crc) = segment.crcs.get((number % size.pages()) as usize) else {
            unreachable!("page {number} of the table was never written")
        };
        TablePage { number, offset: size.offset(number, segment.copy), crc }
    }

    /// Notes the new checksums of a slot's blocks from `first` on.
    pub(super) fn add(&mut self, slot: u32, first: u32, sums: &[u32]) {
        let (number, blocks) = self.locate(slot, BlockRange::new(first, as_u32(sums.len())));
        let segment = self.segment(number);
        let (replaced, recent) = (segment.entries(blocks), &mut segment.recent);
        // Doubling would waste a third of the index.
        if recent.capacity() < recent.len() + sums.len() {
            recent.reserve_exact(sums.len() + recent.len() / 4 + 8);
        }
        recent.splice(replaced, blocks.blocks().zip(sums.iter().copied()));
    }

    /// The checksums of blocks that a slot holds.
    pub(crate) fn sums(&mut self, slot: u32, blocks: BlockRange) -> DiskSums {
        let (number, blocks) = self.locate(slot, blocks);
        let page = self.page(slot / (PAGE_BLOCKS / SLOT_BLOCKS));
        let segment = self.segments.get(number as usize);
        let recent = segment.and_then(|it| it.recent.get(it.entries(blocks))).unwrap_or_default();
        let [hits, misses] = &mut self.lookups;
        let sums = if as_u32(recent.len()) == blocks.count {
            recent.iter().map(|(_, sum)| *sum).collect()
        } else if let Some(bytes) =
            self.cache.get(&page.number).or_else(|| self.streams.get(&page.number))
        {
            combined(bytes, blocks, recent)
        } else {
            *misses += 1;
            let recent = recent.to_vec();
            return DiskSums::InTable(Box::new(TableLookup { page, blocks, recent }));
        };
        *hits += 1;
        DiskSums::Known(sums)
    }

    /// Caches a verified page that a read of so many blocks has fetched, unless a sweep has replaced it meanwhile.
    pub(crate) fn keep(&mut self, page: TablePage, bytes: Box<[u8]>, blocks: u32) {
        if self.page(page.number) != page {
            return;
        }
        if blocks >= STREAM_BLOCKS && self.cache.len() >= self.cache_pages {
            self.streams.put(page.number, bytes);
            return;
        }
        self.cache.put(page.number, bytes);
        if self.cache.len() > self.cache_pages {
            self.cache.pop_lru();
        }
    }

    pub(super) fn cached(&self, page: u32) -> Option<&[u8]> {
        self.cache.peek(&page).map(|bytes| &**bytes)
    }

    /// Replaces a segment by what a sweep has written.
    pub(super) fn replace(&mut self, number: u32, segment: TableSegment, pages: &[u8]) {
        *self.segment(number) = segment;
        for (page, bytes) in (number * self.size.pages()..).zip(pages.chunks(PAGE)) {
            self.streams.pop(&page);
            if let Some(cached) = self.cache.peek_mut(&page) {
                cached.copy_from_slice(bytes);
            } else if self.cache.len() < self.cache_pages {
                self.cache.put(page, bytes.into());
                self.cache.demote(&page);
            }
        }
    }
}
