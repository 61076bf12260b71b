//! The summaries: a log of which slot holds what, and of the checksums that the table lacks. A start reads only them.
//!
//! A sweep logs all about its segment, which makes the segment's earlier entries obsolete. A **round** ends when it has
//! swept every segment. Rounds alternate between two files, and each page is written twice.

use ashlar_env::disk::{AlignedBuf, DiskError};
use ashlar_types::codec::{BufMut, CodecError, Reader, Wire};
use ashlar_types::{BlockRange, ChunkId, StoreId};

use super::super::OpenError;
use super::super::bad_sectors::BadSectors;
use super::super::format::{PAGE, SLOT_BLOCKS, Superblock, as_u32, opened, sealed, stored_crc};
use super::super::journal_bypass::Bits;
use super::super::map::SlotMap;
use super::index::{TableIndex, TableSegment};
use super::sweep::TableWriter;
use super::{SegmentSize, TableFiles};

const MAGIC: [u8; 8] = *b"ASHSUMRY";

/// Room for entries in a page.
const ENTRIES_BYTES: usize = PAGE - 44;

/// The first byte of an entry; 0 ends the page.
const SEGMENT: u8 = 1;
const SUMS: u8 = 2;
const FREE: u8 = 3;
const OWNED: u8 = 4;
/// Added to [`OWNED`]: the chunk is not the last one that the page has named.
const WITH_CHUNK: u8 = 1;
/// Added to [`OWNED`]: the slot has holes.
const WITH_BITS: u8 = 2;

/// The longest entry of a slot, and an entry of checksums without them.
pub(super) const SLOT_BYTES_MAX: usize = 69;
pub(super) const SUMS_HEAD_BYTES: usize = 7;

/// A page of the summaries: its round, and its number in that.
pub(super) type SummaryPosition = (u64, u32);

/// The part of the summaries that is valid, as the superblock records it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SummaryEnd {
    pub(crate) size: SegmentSize,
    pub(crate) round: u64,
    /// The pages of the previous round that are still needed: `from..until`.
    pub(crate) from: u32,
    pub(crate) until: u32,
    /// Pages of this round.
    pub(crate) pages: u32,
    /// Those of them that make the round proceed (`sweep.rs`).
    pub(super) spent: u32,
    /// CRC of the last page.
    chain: u32,
}

ashlar_types::wire_struct! {
    SummaryEnd { size, round, from, until, pages, spent, chain }
}

impl SummaryEnd {
    pub(super) fn empty(size: SegmentSize) -> Self {
        Self { size, ..Self::default() }
    }
}

impl Wire for SegmentSize {
    fn put(&self, out: &mut impl BufMut) {
        self.0.put(out);
    }
    fn get(from: &mut Reader<'_>) -> Result<Self, CodecError> {
        let pages = u8::get(from)?;
        if (1..=Self::MAX.0).contains(&pages) { Ok(Self(pages)) } else { Err(CodecError::Value) }
    }
}

/// The entries of one checkpoint, by page. No entry spans two.
#[derive(Debug, Default)]
pub(super) struct CheckpointSummary {
    full: Vec<Vec<u8>>,
    page: Vec<u8>,
    chunk: Option<ChunkId>,
}

impl CheckpointSummary {
    pub(super) fn pages(&self) -> u32 {
        as_u32(self.full.len()) + u32::from(!self.page.is_empty())
    }

    fn make_room(&mut self, bytes: usize) {
        if self.page.len() + bytes > ENTRIES_BYTES {
            self.full.push(std::mem::take(&mut self.page));
            self.chunk = None;
        }
    }

    /// A swept segment. Its slots are free, unless later entries say otherwise.
    pub(super) fn segment(&mut self, number: u32, segment: &TableSegment) {
        self.make_room(6 + size_of_val(&*segment.crcs));
        (SEGMENT, (number, segment.copy)).put(&mut self.page);
        segment.crcs.iter().for_each(|crc| crc.put(&mut self.page));
    }

    /// The blocks of a part that a slot holds. Without any it is free.
    pub(super) fn slot(&mut self, slot: u32, (chunk, index): (ChunkId, u32), present: Bits) {
        self.make_room(SLOT_BYTES_MAX);
        if present.is_empty() {
            return (FREE, slot).put(&mut self.page);
        }
        let (is_other, has_holes) =
            (self.chunk.replace(chunk) != Some(chunk), present != Bits::ALL);
        let kind = OWNED + WITH_CHUNK * u8::from(is_other) + WITH_BITS * u8::from(has_holes);
        (kind, (slot, index)).put(&mut self.page);
        if is_other {
            chunk.put(&mut self.page);
        }
        if has_holes {
            present.put(&mut self.page);
        }
    }

    /// Blocks that were written to a slot.
    pub(super) fn sums(&mut self, slot: u32, first: u32, sums: &[u32]) {
        self.make_room(SUMS_HEAD_BYTES + size_of_val(sums));
        let (Ok(first), Ok(more)) = (u8::try_from(first), u8::try_from(sums.len() - 1)) else {
            unreachable!("{} blocks from {first} on exceed a slot", sums.len())
        };
        ((SUMS, slot), (first, more)).put(&mut self.page);
        sums.iter().for_each(|sum| sum.put(&mut self.page));
    }

    /// Writes the entries after `end`, durably, and advances it.
    pub(super) fn append(
        self,
        files: &TableFiles,
        store: StoreId,
        end: &mut SummaryEnd,
    ) -> Result<(), DiskError> {
        let (file, last) = (files.summary(end.round), end.pages + self.pages());
        let (mut first, mut stripe) = (end.pages, Vec::new());
        for entries in self.full.into_iter().chain([self.page]) {
            let mut body = [&MAGIC[..], &[0; 4]].concat();
            ((store, (end.round, end.pages)), end.chain).put(&mut body);
            body.extend(entries);
            let page = sealed(&body);
            (end.pages, end.chain) = (end.pages + 1, stored_crc(&page));
            stripe.extend_from_slice(&page);
            if end.pages == last || end.pages.is_multiple_of(end.size.pages()) {
                let pages = AlignedBuf::copied(&std::mem::take(&mut stripe));
                for copy in [false, true] {
                    file.write_at(&pages, end.size.offset(first, copy))?;
                }
                first = end.pages;
            }
        }
        file.sync_data()
    }
}

/// Reads the summaries into an empty map and index.
pub(crate) fn load(
    files: &TableFiles,
    (sb, end): (&Superblock, SummaryEnd),
    map: &mut SlotMap,
    index: &mut TableIndex,
) -> Result<TableWriter, OpenError> {
    let segments = sb.slots_used.div_ceil(end.size.slots()) as usize;
    index.segments.resize_with(segments, TableSegment::default);
    let mut replay = SummaryReplay { map, index, swept: vec![None; segments] };
    let damaged = |at, why| OpenError::Damaged { what: "summary", at, why };
    let (mut chain, mut has_lost_a_copy) = (None, false);
    for (round, pages) in
        [(end.round.wrapping_sub(1), end.from..end.until), (end.round, 0..end.pages)]
    {
        let (file, mut first) = (files.summary(round), pages.start);
        while first < pages.end {
            let until = pages.end.min((first + 1).next_multiple_of(end.size.pages()));
            let mut stripe = AlignedBuf::zeroed((until - first) as usize * PAGE);
            let mut unreadable = BadSectors::default();
            // Whatever this leaves unread fails its check, and is read from the other copy.
            let _read = unreadable.read(file, &mut stripe, end.size.offset(first, false));
            for (number, page) in (first..).zip(stripe.chunks_mut(PAGE)) {
                let (name, at) = ((sb.store, (round, number)), end.size.offset(number, true));
                if entries(page, name, chain).is_none() {
                    tracing::warn!(
                        round,
                        number,
                        "repairing a damaged page of the store's summaries"
                    );
                    has_lost_a_copy = true;
                    file.read_at(page, at)?;
                }
                let lost = || unreadable.explain(damaged(at, "both copies of a page are damaged"));
                let taken =
                    replay.take(entries(page, name, chain).ok_or_else(lost)?, (round, number));
                taken.map_err(|_| damaged(at, "an entry is invalid"))?;
                chain = Some(stored_crc(page));
            }
            first = until;
        }
    }
    let swept: Option<Vec<_>> = replay.swept.into_iter().collect();
    let swept = swept.filter(|_| chain.is_none_or(|chain| chain == end.chain));
    let swept = swept.ok_or(damaged(0, "the superblock refers to different summaries"))?;
    let mut writer = TableWriter::new(files.clone(), end, swept);
    if has_lost_a_copy {
        writer.renew(index);
    }
    Ok(writer)
}

/// The entries of a page, if it is intact, has this name, and follows the page with the CRC `chain`.
fn entries(
    page: &[u8],
    name: (StoreId, SummaryPosition),
    chain: Option<u32>,
) -> Option<Reader<'_>> {
    let mut from = Reader::new(opened(page, &MAGIC).ok()?);
    let (found, previous): (_, u32) = Wire::get(&mut from).ok()?;
    (name == found && chain.is_none_or(|chain| chain == previous)).then_some(from)
}

struct SummaryReplay<'a> {
    map: &'a mut SlotMap,
    index: &'a mut TableIndex,
    /// The last sweep of each segment.
    swept: Vec<Option<SummaryPosition>>,
}

impl SummaryReplay<'_> {
    /// Applies the entries of one page.
    fn take(&mut self, mut from: Reader<'_>, at: SummaryPosition) -> Result<(), CodecError> {
        let (from, size, mut chunk) = (&mut from, self.index.size, None);
        let list = |from: &mut Reader<'_>, count| -> Result<Vec<u32>, _> {
            (0..count).map(|_| u32::get(from)).collect()
        };
        while let Ok(kind @ 1..) = u8::get(from) {
            let number = u32::get(from)?;
            match kind {
                SEGMENT => {
                    *self.swept.get_mut(number as usize).ok_or(CodecError::Value)? = Some(at);
                    let (copy, crcs) = (bool::get(from)?, list(from, size.pages())?);
                    *self.index.segment(number) = TableSegment { copy, crcs, recent: Vec::new() };
                    let slots =
                        (number * size.slots()..self.map.used()).take(size.slots() as usize);
                    slots.for_each(|slot| self.map.assign(slot, None));
                }
                _ if number >= self.map.used() => return Err(CodecError::Value),
                SUMS => {
                    let (first, more): (u8, u8) = Wire::get(from)?;
                    let blocks = BlockRange::new(first.into(), u32::from(more) + 1);
                    if blocks.end() > SLOT_BLOCKS {
                        return Err(CodecError::Value);
                    }
                    let sums = list(from, blocks.count)?;
                    // Without an owner, the entry is older than the sweep of its segment.
                    if let Some((part, present)) = self.map.content(number) {
                        self.index.add(number, blocks.first, &sums);
                        self.map.assign(number, Some((part, present.with(Bits::of(blocks)))));
                    }
                }
                FREE => self.map.assign(number, None),
                _ if kind & !(WITH_CHUNK | WITH_BITS) == OWNED => {
                    let index = u32::get(from)?;
                    if kind & WITH_CHUNK != 0 {
                        chunk = Some(ChunkId::get(from)?);
                    }
                    let present = if kind & WITH_BITS == 0 { Bits::ALL } else { Bits::get(from)? };
                    self.map
                        .assign(number, Some(((chunk.ok_or(CodecError::Value)?, index), present)));
                }
                other => return Err(CodecError::Case(other)),
            }
        }
        Ok(())
    }
}
