//! The on-disk structures of a store: superblock, journal group, map page. All numbers are
//! little-endian.
//!
//! `docs/internals/disk.md` shows them with byte offsets; change this file and that page together. This
//! module only encodes and decodes; it does no I/O. Every structure has a magic, a CRC32C, and the
//! id of the store. Groups lie between the content of volumes, so they also have a secret tag.

use ashlar_env::disk::{AlignedBuf, IO_ALIGN};
use ashlar_env::rng::Rng;
use ashlar_proto::checksum;
use ashlar_types::codec::{BufMut, CodecError, Reader, Wire};
use ashlar_types::{BLOCK_SIZE, ChunkId, NodeId, StartNumber, StoreId, ZoneId};
use bytes::Bytes;

use super::journal_bypass::Bits;
use super::suspects::Suspects;
use super::table::SummaryEnd;

/// Newest supported format version: that of stores with a checksum table.
pub const VERSION: u32 = 6;
/// The version of other stores whose state has outgrown the journal ([`Superblock::state`]).
pub(crate) const VERSION_OUTGROWN: u32 = 5;
/// The version written for all other stores, and the oldest that was released.
pub(crate) const VERSION_DEFAULT: u32 = 4;
/// Blocks per slot; a slot is 1 MiB.
pub const SLOT_BLOCKS: u32 = 256;
/// Bytes per slot.
pub const SLOT_BYTES: u64 = 1 << 20;
/// Size of a superblock copy, of a map page and of the journal's unit of allocation, in bytes.
pub(crate) const PAGE: usize = IO_ALIGN;
/// Size of a group's header, in bytes.
pub(crate) const GROUP_HEAD: usize = 96;
/// Bytes before the fields of an entry: the length of the fields and the number of blocks.
pub(crate) const ENTRY_HEAD: usize = 8;
/// Flag in an entry's number of blocks: the content is in slots of the data file, and the number is
/// that of the slots listed after the fields.
pub(crate) const PLACED: u32 = 1 << 31;

const SUPER_MAGIC: [u8; 8] = *b"ASHSTORE";
const GROUP_MAGIC: [u8; 8] = *b"ASHGROUP";
const MAP_MAGIC: [u8; 8] = *b"ASHMAPPG";
/// Offset of the CRC in all structures. It covers the whole structure, with itself as zero.
const CRC_AT: usize = 8;

const _: () = assert!(PAGE == BLOCK_SIZE);
const _: () = assert!(SLOT_BYTES == SLOT_BLOCKS as u64 * BLOCK_SIZE as u64);

/// Why bytes are not a valid structure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DecodeFailure {
    /// A wrong magic, a checksum mismatch, another store's id, or invalid fields.
    Damaged,
    /// Intact, but written by a newer release or before the first, with this version.
    Unsupported(u32),
}

impl From<CodecError> for DecodeFailure {
    fn from(_: CodecError) -> Self {
        Self::Damaged
    }
}

/// The starting point for opening a store. There are two copies; the newer intact one is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Superblock {
    /// Increases with every write; the copy with the higher number is newer.
    pub(crate) sequence: u64,
    pub(crate) store: StoreId,
    pub(crate) zone: ZoneId,
    pub(crate) node: NodeId,
    pub(crate) start: StartNumber,
    pub(crate) journal_bytes: u64,
    /// Position of the checkpoint at which replay begins.
    pub(crate) tail: u64,
    /// Number of the group at `tail`.
    pub(crate) tail_number: u64,
    /// CRC of the group before it.
    pub(crate) tail_chain: u32,
    /// Number of the last complete checkpoint; map pages of later ones are ignored.
    pub(crate) checkpoint: u64,
    /// Number of slots that were ever used; there are no map pages beyond them.
    pub(crate) slots_used: u32,
    /// Sum over the CRCs of all current map pages, to detect the loss of a page.
    pub(crate) map_digest: u64,
    /// Largest number of slots that the zone may reserve.
    pub(crate) capacity_slots: u32,
    /// Replicas whose state or content was found damaged and that are not marked yet.
    pub(crate) suspects: Suspects,
    /// The state of the replicas at `tail`, if it has outgrown the journal. Version 4 has a zero
    /// here.
    pub(crate) state: Option<StateEnd>,
    pub(crate) secret: JournalSecret,
    /// `None`: the store has map pages. Earlier versions have a zero here.
    pub(crate) table: Option<SummaryEnd>,
}

/// Tells the journal's headers from volume content that imitates them.
///
/// Releases without it ignore tags, and clear it in both superblocks before they write a group. So it needs no version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct JournalSecret {
    /// Random, and never leaves the store; 0 if there is none.
    pub(crate) tag: u64,
    /// Number of the first group that has it.
    pub(crate) from: u64,
}

impl JournalSecret {
    pub(crate) fn new(rng: &mut dyn Rng, from: u64) -> Self {
        Self { tag: rng.next_u64().max(1), from }
    }

    /// Whether the store may have written this header.
    pub(crate) const fn admits(self, head: &GroupHead) -> bool {
        self.tag == 0 || head.number < self.from || head.tag == self.tag
    }
}

/// The end of a state file's valid content (`state_files.rs`): everything from its start up to this group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StateEnd {
    /// Which of the two files.
    pub(crate) copy: u8,
    /// Size of the full snapshot at the start of the file, in bytes. Deltas follow it.
    pub(crate) whole: u64,
    /// Bytes of both.
    pub(crate) end: u64,
    /// Number of the next group; the first one is 1.
    pub(crate) number: u64,
    /// CRC of the last group.
    pub(crate) chain: u32,
}

ashlar_types::wire_struct! {
    Superblock {
        sequence, store, zone, node, start, journal_bytes, tail, tail_number, tail_chain,
        checkpoint, slots_used, map_digest, capacity_slots, suspects, state, secret, table,
    }
    JournalSecret { tag, from }
    StateEnd { copy, whole, end, number, chain }
}

impl Superblock {
    pub(crate) fn encode(&self) -> AlignedBuf {
        let mut body = Vec::with_capacity(PAGE);
        body.put_slice(&SUPER_MAGIC);
        body.put_u32_le(0);
        body.put_u32_le(match (self.table, self.state) {
            (Some(_), _) => VERSION,
            (None, Some(_)) => VERSION_OUTGROWN,
            (None, None) => VERSION_DEFAULT,
        });
        self.put(&mut body);
        sealed(&body)
    }

    pub(crate) fn decode(page: &[u8]) -> Result<Self, DecodeFailure> {
        let mut reader = Reader::new(opened(page, &SUPER_MAGIC)?);
        match u32::get(&mut reader)? {
            VERSION_DEFAULT..=VERSION => Ok(Self::get(&mut reader)?),
            other => Err(DecodeFailure::Unsupported(other)),
        }
    }
}

/// Content of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GroupKind {
    /// Records.
    Records,
    /// Part `part` of `parts` of a checkpoint: one byte string for each replica.
    Checkpoint { part: u32, parts: u32 },
}

/// Header of a journal group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GroupHead {
    /// Size of header and entries before padding, in bytes.
    pub(crate) head_bytes: u32,
    /// Number of 4 KiB blocks after the padded header.
    pub(crate) payload_blocks: u32,
    pub(crate) store: StoreId,
    /// Byte position, which only ever grows; the offset in the file is the remainder modulo its
    /// size.
    pub(crate) position: u64,
    /// End of the previous group; less than `position` where the ring wrapped around.
    pub(crate) previous_end: u64,
    pub(crate) number: u64,
    pub(crate) start: StartNumber,
    pub(crate) previous_crc: u32,
    pub(crate) entries: u32,
    pub(crate) kind: GroupKind,
    /// See [`JournalSecret`].
    pub(crate) tag: u64,
    /// See [`hash_block_ends`]; valid only with a tag.
    pub(crate) block_ends: u32,
}

/// Continues a hash over the last four bytes of each block. All blocks that end in their own CRC32C have the same
/// checksum, so that alone would accept such a block of an earlier lap in a torn group.
pub(crate) fn hash_block_ends(hash: u32, blocks: &[u8]) -> u32 {
    let ends = blocks.as_chunks::<BLOCK_SIZE>().0.iter().filter_map(|block| block.last_chunk());
    ends.fold(hash, |hash, end| {
        (hash.rotate_left(5) ^ u32::from_le_bytes(*end)).wrapping_mul(0x9e37_79b9)
    })
}

impl GroupHead {
    /// Size of the whole group in the journal, in bytes.
    pub(crate) fn len(&self) -> u64 {
        let head = u64::from(self.head_bytes).next_multiple_of(PAGE_U64);
        head + u64::from(self.payload_blocks) * PAGE_U64
    }

    /// Writes the header to the first [`GROUP_HEAD`] bytes of `block`, which already has the
    /// entries, and sets the checksum over `head_bytes`. Returns the CRC.
    pub(crate) fn seal(&self, block: &mut [u8]) -> u32 {
        let (mut head, _) = block.split_at_mut(GROUP_HEAD);
        head.put_slice(&GROUP_MAGIC);
        head.put_u32_le(0);
        head.put_u32_le(self.head_bytes);
        head.put_u32_le(self.payload_blocks);
        head.put_u32_le(self.entries);
        self.store.put(&mut head);
        self.position.put(&mut head);
        self.previous_end.put(&mut head);
        self.number.put(&mut head);
        self.start.put(&mut head);
        self.previous_crc.put(&mut head);
        let (part, parts) = match self.kind {
            GroupKind::Records => (0, 0),
            GroupKind::Checkpoint { part, parts } => (part, parts),
        };
        part.put(&mut head);
        parts.put(&mut head);
        self.tag.put(&mut head);
        self.block_ends.put(&mut head);
        let crc = checksum::of_bytes(block.split_at(as_usize(u64::from(self.head_bytes))).0);
        put(block, CRC_AT, &crc.to_le_bytes());
        crc
    }

    /// Parses the header at the start of `at`, which extends to the end of the journal. Also
    /// returns the bytes of the entries, and the CRC.
    pub(crate) fn open(at: &[u8], store: StoreId) -> Option<(Self, &[u8], u32)> {
        if at.first_chunk() != Some(&GROUP_MAGIC) {
            return None;
        }
        let head_bytes = u32::get(&mut Reader::new(at.get(12..16)?)).ok()?;
        let whole = at.get(..as_usize(u64::from(head_bytes)))?;
        let mut reader = Reader::new(opened(whole, &GROUP_MAGIC).ok()?);
        let crc = u32::get(&mut Reader::new(whole.get(CRC_AT..12)?)).ok()?;
        let head = Self::parse(&mut reader).ok()?;
        let entries = whole.get(GROUP_HEAD..)?;
        (head.store == store).then_some((head, entries, crc))
    }

    /// Parses a page that starts like a header, without validating it. Accepts every header that [`Self::open`]
    /// accepts.
    pub(crate) fn unchecked(page: &[u8]) -> Option<Self> {
        let fields = page.strip_prefix(&GROUP_MAGIC)?.get(size_of::<u32>()..)?;
        Self::parse(&mut Reader::new(fields)).ok()
    }

    fn parse(from: &mut Reader<'_>) -> Result<Self, CodecError> {
        let head_bytes = u32::get(from)?;
        let payload_blocks = u32::get(from)?;
        let entries = u32::get(from)?;
        let store = StoreId::get(from)?;
        let (position, previous_end) = (u64::get(from)?, u64::get(from)?);
        let (number, start) = (u64::get(from)?, StartNumber::get(from)?);
        let previous_crc = u32::get(from)?;
        let kind = match (u32::get(from)?, u32::get(from)?) {
            (0, 0) => GroupKind::Records,
            (part, parts) if part < parts => GroupKind::Checkpoint { part, parts },
            _ => return Err(CodecError::Value),
        };
        Ok(Self {
            head_bytes,
            payload_blocks,
            store,
            position,
            previous_end,
            number,
            start,
            previous_crc,
            entries,
            kind,
            tag: u64::get(from)?,
            block_ends: u32::get(from)?,
        })
    }
}

/// Map page: which part of which chunk a slot holds, and which of its blocks, with their checksums.
/// A free slot has no owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MapPage<B = SlotBlocks> {
    pub(crate) slot: u32,
    /// Number of the checkpoint that wrote the page.
    pub(crate) checkpoint: u64,
    /// Chunk, and index of the part within it.
    pub(crate) owner: Option<(ChunkId, u32)>,
    pub(crate) blocks: B,
}

/// The blocks that a slot holds, with their checksums.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SlotBlocks {
    present: [u64; 4],
    /// `None` if every block is a hole: one checkpoint may free a million slots.
    sums: Option<Box<SlotSums>>,
}

/// The checksum of each block of a slot, 0 for a hole.
pub(crate) type SlotSums = [u32; SLOT_BLOCKS as usize];

pub(crate) const NO_SUMS: SlotSums = [0; SLOT_BLOCKS as usize];

impl SlotBlocks {
    pub(crate) fn all_sums(&self) -> &SlotSums {
        self.sums.as_deref().unwrap_or(&NO_SUMS)
    }

    /// Sets the checksum of a block, or makes it a hole.
    pub(crate) fn set(&mut self, block: u32, sum: Option<u32>) {
        let at = as_usize(u64::from(block));
        if sum.is_some() && self.sums.is_none() {
            self.sums = Some(Box::new(NO_SUMS));
        }
        let to = self.sums.as_mut().and_then(|sums| sums.get_mut(at));
        if let (Some(word), Some(to)) = (self.present.get_mut(at / 64), to) {
            let bit = 1 << (block % 64);
            *word = if sum.is_some() { *word | bit } else { *word & !bit };
            *to = sum.unwrap_or(0);
        }
        if sum.is_none() && self.is_empty() {
            self.sums = None;
        }
    }

    /// Whether every block is a hole.
    pub(crate) fn is_empty(&self) -> bool {
        self.present == [0; 4]
    }

    /// The blocks that are not holes.
    pub(crate) fn present(&self) -> Bits {
        Bits(self.present)
    }
}

impl MapPage<&SlotBlocks> {
    /// Overwrites all of `page`, and returns its CRC. A checkpoint of random writes encodes one for almost each of them.
    pub(crate) fn encode(&self, store: StoreId, page: &mut [u8]) -> u32 {
        let mut rest = &mut *page;
        rest.put_slice(&MAP_MAGIC);
        rest.put_u32_le(0);
        self.slot.put(&mut rest);
        store.put(&mut rest);
        self.checkpoint.put(&mut rest);
        self.owner.map(|(chunk, _)| chunk).put(&mut rest);
        self.owner.map_or(0, |(_, index)| index).put(&mut rest);
        self.blocks.present.iter().for_each(|word| word.put(&mut rest));
        rest.put_slice(self.blocks.all_sums().map(u32::to_le_bytes).as_flattened());
        rest.fill(0);
        let crc = checksum::of_bytes(page);
        put(page, CRC_AT, &crc.to_le_bytes());
        crc
    }
}

impl MapPage {
    /// Parses a page; also returns its CRC.
    pub(crate) fn decode(page: &[u8], store: StoreId) -> Option<(Self, u32)> {
        let mut reader = Reader::new(opened(page, &MAP_MAGIC).ok()?);
        let crc = u32::get(&mut Reader::new(page.get(CRC_AT..12)?)).ok()?;
        let page = Self::parse(&mut reader, store).ok()??;
        Some((page, crc))
    }

    fn parse(from: &mut Reader<'_>, store: StoreId) -> Result<Option<Self>, CodecError> {
        let slot = u32::get(from)?;
        let of = StoreId::get(from)?;
        let checkpoint = u64::get(from)?;
        let chunk: Option<ChunkId> = Wire::get(from)?;
        let index = u32::get(from)?;
        let mut blocks = SlotBlocks::default();
        for word in &mut blocks.present {
            *word = u64::get(from)?;
        }
        let mut sums = NO_SUMS;
        for sum in &mut sums {
            *sum = u32::get(from)?;
        }
        blocks.sums = (!blocks.is_empty()).then(|| Box::new(sums));
        let owner = chunk.map(|chunk| (chunk, index));
        Ok((of == store).then_some(Self { slot, checkpoint, owner, blocks }))
    }
}

const PAGE_U64: u64 = 4096;

/// Copies `body` into a page and sets its CRC.
pub(crate) fn sealed(body: &[u8]) -> AlignedBuf {
    let mut page = AlignedBuf::copied(body);
    debug_assert_eq!(page.len(), PAGE, "the structure must fit one page");
    let crc = crc_of(&page);
    put(&mut page, CRC_AT, &crc.to_le_bytes());
    page
}

/// Checks magic and CRC of `bytes`, and returns what follows them.
pub(crate) fn opened<'a>(bytes: &'a [u8], magic: &[u8; 8]) -> Result<&'a [u8], DecodeFailure> {
    if bytes.first_chunk() != Some(magic) {
        return Err(DecodeFailure::Damaged);
    }
    let stored = bytes.get(CRC_AT..12).ok_or(DecodeFailure::Damaged)?;
    if stored != crc_of(bytes).to_le_bytes() {
        return Err(DecodeFailure::Damaged);
    }
    bytes.get(12..).ok_or(DecodeFailure::Damaged)
}

/// CRC32C of `bytes`, with the four bytes at [`CRC_AT`] taken as zero.
pub(crate) fn crc_of(bytes: &[u8]) -> u32 {
    let crc = crc32c::crc32c(bytes.get(..CRC_AT).unwrap_or_default());
    let crc = crc32c::crc32c_append(crc, &[0; 4]);
    crc32c::crc32c_append(crc, bytes.get(CRC_AT + 4..).unwrap_or_default())
}

/// The checksum stored in a structure.
pub(crate) fn stored_crc(bytes: &[u8]) -> u32 {
    let stored = bytes.get(CRC_AT..).and_then(|b| b.first_chunk()).copied().unwrap_or_default();
    u32::from_le_bytes(stored)
}

pub(crate) fn put(buf: &mut [u8], at: usize, bytes: &[u8]) {
    if let Some(to) = buf.get_mut(at..at + bytes.len()) {
        to.copy_from_slice(bytes);
    }
}

/// Saturates; for lengths that are limited elsewhere.
pub(crate) fn as_usize(n: u64) -> usize {
    usize::try_from(n).unwrap_or(usize::MAX)
}

/// Saturates; see [`as_usize`].
pub(crate) fn as_u64(n: usize) -> u64 {
    u64::try_from(n).unwrap_or(u64::MAX)
}

/// Saturates; see [`as_usize`].
pub(crate) fn as_u32(n: usize) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX)
}

/// Verifies the blocks of `bytes` against `sums`; returns the index of the first damaged block, if
/// any.
pub(crate) fn first_corrupt_block(bytes: &[u8], sums: impl Iterator<Item = u32>) -> Option<usize> {
    let blocks = bytes.chunks(BLOCK_SIZE).zip(checksum::of_blocks(bytes));
    blocks.zip(sums).position(|((block, found), sum)| block.len() != BLOCK_SIZE || found != sum)
}

/// A slice of a shared buffer; empty if out of range.
pub(crate) fn slice(bytes: &Bytes, from: usize, to: usize) -> Bytes {
    if from <= to && to <= bytes.len() { bytes.slice(from..to) } else { Bytes::new() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{ChunkIndex, VolumeId};

    fn superblock() -> Superblock {
        Superblock {
            sequence: 3,
            store: StoreId(77),
            zone: "a".parse().unwrap(),
            node: NodeId(2),
            start: StartNumber(5),
            journal_bytes: 1 << 20,
            tail: 8192,
            tail_number: 4,
            tail_chain: 9,
            checkpoint: 2,
            slots_used: 8,
            map_digest: 1234,
            capacity_slots: 100,
            suspects: Suspects::default(),
            state: None,
            secret: JournalSecret { tag: 11, from: 2 },
            table: None,
        }
    }

    #[test]
    fn a_superblock_reads_back_and_a_newer_one_is_named() {
        let page = superblock().encode();
        assert_eq!(Superblock::decode(&page), Ok(superblock()));
        for at in [0, 9, 13, 40, 100, 4000] {
            let mut bad = page.to_vec();
            bad[at] ^= 1;
            assert_eq!(Superblock::decode(&bad), Err(DecodeFailure::Damaged), "byte {at}");
        }
        let outgrown = Superblock {
            state: Some(StateEnd { copy: 1, whole: 4096, end: 8192, number: 3, chain: 7 }),
            ..superblock()
        };
        let page_of_it = outgrown.encode();
        assert_eq!(Superblock::decode(&page_of_it), Ok(outgrown));
        assert_eq!(
            (page[12], page_of_it[12]),
            (4, 5),
            "only stores that need it are refused by older releases"
        );
        for version in [3, 7] {
            let mut other = page.to_vec();
            other[12] = version;
            let crc = crc_of(&other);
            other[8..12].copy_from_slice(&crc.to_le_bytes());
            assert_eq!(Superblock::decode(&other), Err(DecodeFailure::Unsupported(version.into())));
        }
    }

    #[test]
    fn a_map_page_reads_back_and_belongs_to_its_store() {
        let mut blocks = SlotBlocks::default();
        assert!(blocks.is_empty());
        blocks.set(0, Some(5));
        blocks.set(255, Some(0));
        blocks.set(7, Some(1));
        blocks.set(7, None);
        assert_eq!((blocks.present(), blocks.all_sums()[0]), (Bits([1, 0, 0, 1 << 63]), 5));
        let volume = VolumeId { zone: "a".parse().unwrap(), uuid: 1 };
        let owner = Some((ChunkId { volume, index: ChunkIndex(3) }, 9));
        let page = MapPage { slot: 4, checkpoint: 8, owner, blocks };
        let encode = |MapPage { slot, checkpoint, owner, blocks }: &MapPage| {
            let (slot, checkpoint, owner, mut bytes) = (*slot, *checkpoint, *owner, [0xff; PAGE]);
            let crc = MapPage { slot, checkpoint, owner, blocks }.encode(StoreId(7), &mut bytes);
            assert!(crc == crc_of(&bytes) && bytes.ends_with(&[0; PAGE / 2]));
            bytes
        };
        let bytes = encode(&page);
        assert_eq!(MapPage::decode(&bytes, StoreId(7)).unwrap().0, page);
        assert_eq!(MapPage::decode(&bytes, StoreId(8)), None);
        let free = MapPage { owner: None, blocks: SlotBlocks::default(), ..page };
        assert_eq!(MapPage::decode(&encode(&free), StoreId(7)).unwrap().0, free);
    }

    #[test]
    fn a_group_head_reads_back_only_for_its_store_and_whole() {
        let mut block = vec![0; PAGE];
        block[GROUP_HEAD..GROUP_HEAD + 3].copy_from_slice(b"abc");
        let head = GroupHead {
            head_bytes: as_u32(GROUP_HEAD + 3),
            payload_blocks: 2,
            store: StoreId(1),
            position: 4096,
            previous_end: 4096,
            number: 6,
            start: StartNumber(1),
            previous_crc: 3,
            entries: 1,
            kind: GroupKind::Checkpoint { part: 0, parts: 2 },
            tag: 11,
            block_ends: 12,
        };
        let crc = head.seal(&mut block);
        assert_eq!(head.len(), 3 * 4096);
        assert_eq!(GroupHead::open(&block, StoreId(1)), Some((head, &b"abc"[..], crc)));
        assert_eq!(GroupHead::open(&block, StoreId(2)), None);
        for at in 0..GROUP_HEAD + 3 {
            let mut bad = block.clone();
            bad[at] ^= 0x40;
            assert_eq!(GroupHead::open(&bad, StoreId(1)), None, "byte {at}");
        }
    }
}
