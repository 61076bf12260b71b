//! The journal: a ring of groups in preallocated space, each written with one write and one sync.
//!
//! Positions grow forever; the offset in the file is the position modulo its size. A group never
//! crosses the end of the file: the next one then starts at the beginning, and names the end of the
//! previous one. Groups are numbered without gaps, and each is written only after the previous one
//! is durable. If replay finds no continuing group at position p, an intact group with a higher
//! number than expected therefore proves that durable content is lost (damage); without one, the
//! missing group was never durable (a torn tail). An idle journal gets a *seal*, a group without
//! entries, so that its last content is also followed by a group.
//!
//! Damage to blocks affects only the replicas that they belong to, because the records themselves
//! are intact. Damage to a header ends the replay: what follows is unknown, and every replica is
//! suspect. An unreadable page is damage wherever a durable group may have used it, also at the end.

use std::ops::Range;
use std::sync::Arc;

use ashlar_env::disk::{AlignedBuf, DiskError, DiskFile, IO_ALIGN};
use ashlar_node_core::record::Record;
use ashlar_types::codec::Reader;
use ashlar_types::{BLOCK_SIZE, BlockChecksums, StartNumber, StoreId};
use bytes::Bytes;
use smallvec::SmallVec;

use super::OpenError;
use super::bad_sectors::BadSectors;
use super::format::{
    ENTRY_HEAD, GROUP_HEAD, GroupHead, GroupKind, PAGE, PLACED, as_u32, as_u64, as_usize,
    first_corrupt_block, hash_block_ends, put, slice,
};
use super::journal_bypass::QueuedRecord;
use super::map::slots_of;
use super::scan::JournalScan;

/// Target size of a group, except for a single larger record. 1 MiB takes less than half a
/// millisecond to write; more would only delay its first record.
pub(crate) const GROUP_BYTES: usize = 1 << 20;

/// Where the next group goes, and what it must continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cursor {
    pub(crate) end: u64,
    pub(crate) number: u64,
    pub(crate) chain: u32,
}

/// A position at which replay can begin: a checkpoint.
pub(crate) type Mark = Cursor;

/// Writes the journal.
#[derive(Debug)]
pub(crate) struct Journal {
    file: Arc<dyn DiskFile>,
    size: u64,
    store: StoreId,
    tag: u64,
    start: StartNumber,
    cursor: Cursor,
    /// Replay begins here; nothing from here on may be overwritten.
    tail: u64,
    /// Whether the last group has no content of its own, so that none needs to follow it.
    sealed: bool,
    /// Buffers for reuse: header and entries, and their aligned copy.
    head: Vec<u8>,
    group: AlignedBuf,
}

/// Approximate size of an encoded record: its fields, and its blocks or the list of its slots.
pub(crate) fn entry_len(record: &Record, slots: &[u32]) -> usize {
    let blocks = match slots {
        [] => record.content().map_or(0, |c| c.data.len()),
        slots => size_of_val(slots),
    };
    // The fields are limited by their lists; an estimate is good enough to split groups.
    ENTRY_HEAD + 128 + record.content().map_or(0, |c| c.data_blocks() * 4) + blocks
}

impl Journal {
    pub(crate) fn new(
        file: Arc<dyn DiskFile>,
        size: u64,
        (store, tag): (StoreId, u64),
        start: StartNumber,
        cursor: Cursor,
        tail: u64,
    ) -> Self {
        let group = AlignedBuf::zeroed(IO_ALIGN);
        // Replayed groups are durable, but the last one may not be followed by another.
        let sealed = cursor.number == 1;
        Self { file, size, store, tag, start, cursor, tail, sealed, head: Vec::new(), group }
    }

    /// Bytes between tail and end.
    pub(crate) fn used(&self) -> u64 {
        self.cursor.end - self.tail
    }

    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    pub(crate) fn cursor(&self) -> Cursor {
        self.cursor
    }

    /// Whether damage to any group with content can be distinguished from a torn tail, because an
    /// intact group follows it.
    pub(crate) fn is_sealed(&self) -> bool {
        self.sealed
    }

    /// See [`DiskFile::never_waits`].
    pub(crate) fn never_waits(&self) -> bool {
        self.file.never_waits()
    }

    /// Frees the space before `tail`.
    pub(crate) fn release(&mut self, tail: u64) {
        debug_assert!(tail >= self.tail && tail <= self.cursor.end);
        self.tail = tail;
    }

    /// Encodes records into the group buffer. The result tells how much of the ring the group will
    /// use, including the unused end that it may have to skip.
    pub(crate) fn stage_records(&mut self, records: &[QueuedRecord]) -> StagedGroup {
        self.head.clear();
        self.head.resize(GROUP_HEAD, 0);
        for QueuedRecord { record, slots, .. } in records {
            let at = self.head.len();
            self.head.resize(at + ENTRY_HEAD, 0);
            record.put_fields(&mut self.head);
            slots.iter().for_each(|slot| self.head.extend_from_slice(&slot.to_le_bytes()));
            let fields = as_u32(self.head.len() - at - ENTRY_HEAD);
            let count = match slots.as_slice() {
                [] => record.content().map_or(0, |c| c.data.len() / BLOCK_SIZE),
                _ => 0,
            };
            let kept = if slots.is_empty() { as_u32(count) } else { PLACED | as_u32(slots.len()) };
            put(&mut self.head, at, &fields.to_le_bytes());
            put(&mut self.head, at + 4, &kept.to_le_bytes());
        }
        let journalled = records.iter().filter(|queued| queued.slots.is_empty());
        let contents = journalled.filter_map(|queued| queued.record.content());
        let contents = contents.map(|content| &content.data).filter(|blocks| !blocks.is_empty());
        self.staged(as_u32(records.len()), contents.cloned().collect(), GroupKind::Records)
    }

    /// Encodes one part of a checkpoint.
    pub(crate) fn stage_checkpoint(&mut self, part: &[Vec<u8>], kind: GroupKind) -> StagedGroup {
        self.head.clear();
        self.head.resize(GROUP_HEAD, 0);
        for bytes in part {
            self.head.extend_from_slice(&as_u32(bytes.len()).to_le_bytes());
            self.head.extend_from_slice(&[0; 4]);
            self.head.extend_from_slice(bytes);
        }
        self.staged(as_u32(part.len()), GroupContents::new(), kind)
    }

    /// Copies header and entries into the group buffer. The contents are aligned (`slabs.rs`).
    fn staged(&mut self, entries: u32, contents: GroupContents, kind: GroupKind) -> StagedGroup {
        let padded = self.head.len().next_multiple_of(PAGE);
        if self.group.len() < padded {
            self.group = AlignedBuf::zeroed(padded.next_power_of_two());
        }
        put(&mut self.group, 0, &self.head);
        if let Some(padding) = self.group.get_mut(self.head.len()..padded) {
            padding.fill(0);
        }
        let blocks = contents.iter().map(|content| content.len() / BLOCK_SIZE).sum();
        let Cursor { end, number, chain } = self.cursor;
        let mut head = GroupHead {
            head_bytes: as_u32(self.head.len()),
            payload_blocks: as_u32(blocks),
            store: self.store,
            position: end,
            previous_end: end,
            number,
            start: self.start,
            previous_crc: chain,
            entries,
            kind,
            tag: self.tag,
            block_ends: contents.iter().fold(0, |hash, blocks| hash_block_ends(hash, blocks)),
        };
        let into = end % self.size;
        if into + head.len() > self.size {
            head.position = end - into + self.size;
        }
        StagedGroup { head, contents }
    }

    /// Whether the staged group can be written without overwriting what replay needs.
    pub(crate) fn fits(&self, staged: &StagedGroup) -> bool {
        staged.end() - self.tail <= self.size
    }

    /// Bytes left in the ring.
    pub(crate) fn free_space(&self) -> u64 {
        self.size.saturating_sub(self.used())
    }

    /// Bytes left in the ring after the staged group.
    pub(crate) fn free_space_after(&self, staged: &StagedGroup) -> u64 {
        (self.tail + self.size).saturating_sub(staged.end())
    }

    /// Writes the staged group, durably.
    pub(crate) fn write(&mut self, staged: &StagedGroup) -> Result<(), DiskError> {
        let head = &staged.head;
        let chain = head.seal(&mut self.group);
        let padded = as_usize(u64::from(head.head_bytes)).next_multiple_of(PAGE);
        let mut parts: SmallVec<&[u8], 16> = SmallVec::new();
        parts.push(self.group.split_at(padded).0);
        parts.extend(staged.contents.iter().map(|content| &content[..]));
        debug_assert_eq!(as_u64(parts.iter().map(|part| part.len()).sum()), head.len());
        self.file.write_parts_durable(&parts, head.position % self.size)?;
        self.cursor = Cursor { end: staged.end(), number: head.number + 1, chain };
        // A seal has no entries, and a checkpoint only repeats earlier content.
        self.sealed = head.entries == 0 || head.kind != GroupKind::Records;
        Ok(())
    }
}

/// A group in the buffer that is not written yet.
#[derive(Debug)]
pub(crate) struct StagedGroup {
    head: GroupHead,
    contents: GroupContents,
}

/// The blocks of a group's records. Where latency matters, there are few.
type GroupContents = SmallVec<Bytes, 4>;

impl StagedGroup {
    /// Position after the group.
    pub(crate) fn end(&self) -> u64 {
        self.head.position + self.head.len()
    }
}

/// Items found by a replay.
#[derive(Debug)]
pub(crate) enum ReplayedItem {
    /// The state of one replica in the checkpoint.
    Replica(Vec<u8>),
    /// A record.
    Record(Record),
    /// A record whose content is in these slots, one for each part of its range.
    Placed(Record, Vec<u32>),
    /// A record whose blocks are damaged: its fields are valid, its content is not.
    Damaged(Record),
}

/// Receives what a replay finds.
pub(crate) trait Replayer {
    /// Handles the next item.
    fn take(&mut self, item: ReplayedItem) -> Result<(), OpenError>;

    /// Whether an item only repeats content that was already replayed.
    fn has(&self, item: &ReplayedItem) -> bool;
}

/// Result of a replay.
#[derive(Debug)]
pub(crate) struct ReplayEnd {
    pub(crate) cursor: Cursor,
    /// Highest start number seen.
    pub(crate) start: StartNumber,
    /// Positions of groups after `cursor`, in order: an unfinished checkpoint and the content
    /// carried over after it; a torn group; or what follows damage. They must be wiped before
    /// anything is written at `cursor`.
    pub(crate) left_over: Vec<u64>,
    /// Whether durable groups after `cursor` are lost.
    pub(crate) has_gap: bool,
}

/// Reads the journal from `mark` on, and passes on its items in order. `is_known`: the state at
/// `mark` is not in the journal.
pub(super) fn replay(
    JournalScan { content, heads, unreadable }: JournalScan,
    store: StoreId,
    (mark, is_known): (Mark, bool),
    to: &mut dyn Replayer,
) -> Result<ReplayEnd, OpenError> {
    let ring = Ring { size: as_u64(content.len()), content, heads, unreadable, store };
    let mut cursor = mark;
    let mut start = StartNumber(0);
    let mut trailing = Vec::new();
    let mut before_trailing = mark;
    let mut torn = None;
    // A replay begins with a complete checkpoint, or in a new store with nothing. Where the state is
    // known, the checkpoint is empty and may be wiped like an unfinished one.
    let mut parts_left = (is_known || mark.number == 1).then_some(0);
    while let Some((head, entries, crc)) = ring.next(&cursor) {
        let Some(items) = ring.items(&head, &entries) else { break };
        let damaged = items.iter().any(|item| matches!(item, ReplayedItem::Damaged(_)));
        if damaged
            && !ring.is_unreadable(&head)
            && ring.find_intact_group_after(head.number).is_none()
        {
            // The last group is torn, so nothing in it was durable. Its header must be wiped: after
            // the groups before it have been wiped, it would look like the rest of a gap.
            torn = Some(head.position);
            break;
        }
        // The records before the checkpoint also have the content that it carries over.
        let says_nothing_new = !trailing.is_empty() && items.iter().all(|item| to.has(item));
        parts_left = match (head.kind, parts_left) {
            (GroupKind::Checkpoint { part: 0, parts }, None) => Some(parts - 1),
            (GroupKind::Checkpoint { part, parts }, Some(left)) if part + left == parts => {
                Some(left - 1)
            }
            (GroupKind::Records, Some(0)) if !says_nothing_new => Some(0),
            // A later checkpoint that was not completed (yet). The records before it have been
            // read.
            (GroupKind::Checkpoint { .. } | GroupKind::Records, Some(0)) => {
                if trailing.is_empty() {
                    before_trailing = cursor;
                }
                trailing.push(head.position);
                cursor = after(&head, crc);
                start = start.max(head.start);
                continue;
            }
            (GroupKind::Records | GroupKind::Checkpoint { .. }, _) => {
                let why = "the journal does not begin with a complete checkpoint";
                return Err(OpenError::Damaged { what: "journal", at: head.position, why });
            }
        };
        trailing.clear();
        items.into_iter().try_for_each(|item| to.take(item))?;
        start = start.max(head.start);
        cursor = after(&head, crc);
    }
    if parts_left != Some(0) {
        let why = "the first checkpoint is unreadable";
        return Err(OpenError::Damaged { what: "journal", at: mark.end, why });
    }
    let later = ring.find_intact_group_after(cursor.number);
    let has_gap = later.is_some() || ring.may_hide_group(&cursor);
    if has_gap {
        tracing::error!(
            stopped = cursor.end,
            later,
            "durable journal groups are damaged; all replicas of this store are suspect"
        );
    }
    if !trailing.is_empty() {
        cursor = before_trailing;
    }
    trailing.extend(torn);
    let left_over = if has_gap { ring.intact_groups_from(cursor.number) } else { trailing };
    Ok(ReplayEnd { cursor, start, left_over, has_gap })
}

/// Wipes the unfinished checkpoint or torn group at the end of the journal, so that its space can
/// be reused however often the process crashes there; or the groups after damage, so that they are
/// not reported as damage again. Goes from last to first: each remaining group then continues an
/// intact one, and the damage stays visible until the last one is gone.
pub(crate) fn wipe(file: &dyn DiskFile, size: u64, left_over: &[u64]) -> Result<(), DiskError> {
    let zeros = AlignedBuf::zeroed(PAGE);
    left_over.iter().rev().try_for_each(|at| file.write_durable(&zeros, at % size))
}

/// Decodes a record whose content is in `count` slots.
fn placed(fields: &[u8], count: u32) -> Option<ReplayedItem> {
    let mut fields = Reader::new(fields);
    let record = Record::get_apart(&mut fields, Bytes::new()).ok()?;
    let content = record.content()?;
    let parts = slots_of(content.range).count();
    let whole = matches!(&content.sums, BlockChecksums::Full(sums) if as_u32(sums.len()) == content.range.count);
    if !whole || as_u32(parts) != count {
        return None;
    }
    let slots: Vec<u32> =
        (0..count).map(|_| fields.array().ok().map(u32::from_le_bytes)).collect::<Option<_>>()?;
    fields.finish().ok()?;
    Some(ReplayedItem::Placed(record, slots))
}

fn after(head: &GroupHead, crc: u32) -> Cursor {
    Cursor { end: head.position + head.len(), number: head.number + 1, chain: crc }
}

/// The journal in memory, without the groups before the start of the replay (`scan.rs`).
struct Ring {
    content: Bytes,
    /// Offsets of candidate headers.
    heads: Vec<u64>,
    unreadable: BadSectors,
    size: u64,
    store: StoreId,
}

impl Ring {
    /// The group that continues at `cursor`, or at the beginning of the file.
    fn next(&self, cursor: &Cursor) -> Option<(GroupHead, Range<usize>, u32)> {
        let next_round = cursor.end.next_multiple_of(self.size);
        [cursor.end, next_round].into_iter().find_map(|position| {
            let (head, entries, crc) = self.open(position)?;
            let continues = head.position == position
                && head.previous_end == cursor.end
                && head.number == cursor.number
                && head.previous_crc == cursor.chain;
            continues.then_some((head, entries, crc))
        })
    }

    /// Whether a page of the group is unreadable.
    fn is_unreadable(&self, head: &GroupHead) -> bool {
        let at = head.position % self.size;
        self.unreadable.any_in(at..at + head.len())
    }

    /// Whether a group may continue at `cursor`, and was not found because of an unreadable page.
    fn may_hide_group(&self, cursor: &Cursor) -> bool {
        let end = cursor.end % self.size;
        let longer_than_any_group = (self.size / 4).min(4 * as_u64(GROUP_BYTES));
        let wrapped = (self.size - end < longer_than_any_group).then_some(0);
        std::iter::once(end).chain(wrapped).any(|at| {
            let head = self.content.get(as_usize(at)..).and_then(GroupHead::unchecked);
            self.unreadable.has(at)
                || head
                    .is_some_and(|head| head.number == cursor.number && self.is_unreadable(&head))
        })
    }

    fn open(&self, position: u64) -> Option<(GroupHead, Range<usize>, u32)> {
        self.heads.binary_search(&(position % self.size)).ok()?;
        let at = as_usize(position % self.size);
        let (head, entries, crc) = GroupHead::open(self.content.get(at..)?, self.store)?;
        let first = at + GROUP_HEAD;
        Some((head, first..first + entries.len(), crc))
    }

    /// The items of a group; `None` if an entry is invalid.
    fn items(&self, head: &GroupHead, entries: &Range<usize>) -> Option<Vec<ReplayedItem>> {
        let mut reader = Reader::new(self.content.get(entries.clone())?);
        let at = as_usize(head.position % self.size);
        let mut payload = at + as_usize(u64::from(head.head_bytes)).next_multiple_of(PAGE);
        let end = at + as_usize(head.len());
        let ends_differ =
            head.tag != 0 && hash_block_ends(0, self.content.get(payload..end)?) != head.block_ends;
        let mut items = Vec::new();
        for _ in 0..head.entries {
            let len = u32::from_le_bytes(reader.array().ok()?);
            let blocks = u32::from_le_bytes(reader.array().ok()?);
            let fields = reader.take(as_usize(u64::from(len))).ok()?;
            if head.kind != GroupKind::Records {
                items.push(ReplayedItem::Replica(fields.to_vec()));
                continue;
            }
            if blocks & PLACED != 0 {
                items.push(placed(fields, blocks & !PLACED)?);
                continue;
            }
            let bytes = as_usize(u64::from(blocks)) * BLOCK_SIZE;
            if payload + bytes > end {
                return None;
            }
            let data = slice(&self.content, payload, payload + bytes);
            payload += bytes;
            let mut fields = Reader::new(fields);
            let record = Record::get(&mut fields, data).ok()?;
            fields.finish().ok()?;
            let bad = record.content().and_then(|content| {
                let sums = content.iter().filter_map(|(_, block)| block.map(|(sum, _)| sum));
                first_corrupt_block(&content.data, sums)
            });
            items.push(match bad {
                None => ReplayedItem::Record(record),
                Some(_) => ReplayedItem::Damaged(record),
            });
        }
        reader.finish().ok()?;
        if ends_differ && !items.iter().any(|item| matches!(item, ReplayedItem::Damaged(_))) {
            // No checksum shows which block is wrong.
            let doubted = |item| match item {
                ReplayedItem::Record(record) if record.content().is_some() => {
                    ReplayedItem::Damaged(record)
                }
                other => other,
            };
            return Some(items.into_iter().map(doubted).collect());
        }
        Some(items)
    }

    /// Position of an intact group with a number above `expected`, if there is any.
    fn find_intact_group_after(&self, expected: u64) -> Option<u64> {
        self.heads().find(|head| head.number > expected).map(|head| head.position)
    }

    /// Positions of all intact groups with at least this number, ordered by number.
    fn intact_groups_from(&self, number: u64) -> Vec<u64> {
        let mut found: Vec<_> = self.heads().filter(|head| head.number >= number).collect();
        found.sort_by_key(|head| head.number);
        found.into_iter().map(|head| head.position).collect()
    }

    /// All intact group headers, wherever they are.
    fn heads(&self) -> impl Iterator<Item = GroupHead> + '_ {
        self.heads.iter().filter_map(|at| {
            let (head, _, _) = self.open(*at)?;
            (head.position % self.size == *at).then_some(head)
        })
    }
}
