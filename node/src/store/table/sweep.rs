//! The table's part of a checkpoint: logs the changes, and sweeps the segments that are due.
//!
//! A round may log a fixed amount of changes per slot, and sweeps the segments in step with that, oldest first. This
//! bounds the summaries and what a start reads, and spreads the sweeps evenly. A segment with many changes is swept at
//! once, which bounds the index.
//!
//! The index changes before the checkpoint is durable. Reads do not notice, because its layer hides the changed blocks.
//! A read that uses the older copy of a segment ends before the next checkpoint, which may overwrite that.

use std::collections::BTreeMap;

use ashlar_env::disk::{AlignedBuf, DiskError};
use ashlar_proto::checksum;
use ashlar_types::{BlockRange, StoreId};

use super::super::bad_sectors::BadSectors;
use super::super::format::{PAGE, SLOT_BLOCKS, as_u32, as_u64, as_usize, put};
use super::super::map::SlotChange;
use super::super::plan::SlotWork;
use super::super::shared::StoreShared;
use super::index::{TableIndex, TableSegment};
use super::summary::{
    CheckpointSummary, SLOT_BYTES_MAX, SUMS_HEAD_BYTES, SummaryEnd, SummaryPosition,
};
use super::{PAGE_BLOCKS, SegmentSize, TableFiles};

/// Bytes of changes that a round logs for each slot: four random writes, which then share 1 KiB of a sweep.
const CHANGE_BYTES_PER_SLOT: u64 = 48;

/// Most bytes that one checkpoint logs for each slot of a segment, with the unused ends of pages.
const LOGGED_BYTES_PER_SLOT: u64 = 80;

/// Most checksums that the index keeps for each slot of a segment. Random writes stay below it.
const RECENT_PER_SLOT: usize = 6;

/// Segments that one checkpoint converts or renews: 8 MiB of the table, for 8 GiB of data.
const STEP_SEGMENTS: usize = if cfg!(test) { 1 } else { 32 };

/// Pages of changes after which a round ends.
fn round_pages(size: SegmentSize, segments: u32) -> u64 {
    u64::from(segments) * u64::from(size.slots()) * CHANGE_BYTES_PER_SLOT / as_u64(PAGE) + 4
}

/// Most bytes of a round: its changes, as much padding, its sweeps, and a last checkpoint that changes everything.
pub(super) fn round_bytes_max(size: SegmentSize, segments: u32) -> u64 {
    let all = u64::from(segments) * u64::from(size.slots()) * LOGGED_BYTES_PER_SLOT;
    2 * (round_pages(size, segments) * as_u64(PAGE) + all)
}

/// Writes the table and the summaries.
#[derive(Debug)]
pub(crate) struct TableWriter {
    files: TableFiles,
    end: SummaryEnd,
    /// The last sweep of each segment.
    swept: Vec<SummaryPosition>,
    /// Earlier pages may be damaged.
    renew_before: SummaryPosition,
    is_table_synced: bool,
}

impl TableWriter {
    pub(super) const fn new(
        files: TableFiles,
        end: SummaryEnd,
        swept: Vec<SummaryPosition>,
    ) -> Self {
        Self { files, end, swept, renew_before: (0, 0), is_table_synced: true }
    }

    /// For the new files of a conversion.
    pub(crate) fn empty(files: &TableFiles) -> Self {
        Self::new(files.clone(), SummaryEnd::empty(files.size), Vec::new())
    }

    /// Makes the next checkpoints sweep all segments, which verifies the table and rewrites the summaries from memory.
    pub(crate) const fn renew(&mut self, index: &mut TableIndex) {
        self.renew_before = (self.end.round, self.end.pages);
        index.is_renewing = true;
    }

    /// Makes the changes of a checkpoint durable. Returns what its superblock must record; `None` while a conversion has
    /// not reached the last of the `slots`. Reports how many of its sweeps are done.
    pub(crate) fn write(
        &mut self,
        shared: &StoreShared,
        (store, slots): (StoreId, u32),
        work: &[SlotWork],
        progress: &dyn Fn(usize, usize),
    ) -> Result<Option<SummaryEnd>, DiskError> {
        let (size, known) = (self.end.size, self.swept.len());
        let all = slots.div_ceil(size.slots()) as usize;
        let mut state = shared.lock();
        let segments = if state.pages.is_some() { all.min(known + STEP_SEGMENTS) } else { all };
        state.table.segments.resize_with(segments, TableSegment::default);
        drop(state);
        let mut changes: BTreeMap<u32, Vec<&SlotChange>> = BTreeMap::new();
        for SlotWork { change, .. } in work {
            changes.entry(change.slot / size.slots()).or_default().push(change);
        }
        changes.split_off(&as_u32(segments));

        let mut due = index_changes(shared, &changes);
        due.extend(self.swept_before(self.renew_before).into_iter().take(STEP_SEGMENTS));
        due.extend(as_u32(known)..as_u32(segments));
        due.sort_unstable();
        due.dedup();
        self.swept.resize(segments, (0, 0));
        let mut summary = CheckpointSummary::default();
        for (_, changes) in changes.iter().filter(|(number, _)| due.binary_search(number).is_err())
        {
            changes.iter().for_each(|change| log(change, &mut summary));
        }
        let changes_of = |number| changes.get(&number).map_or(&[][..], Vec::as_slice);
        for (nth, &number) in due.iter().enumerate() {
            self.sweep(shared, number, changes_of(number), &mut summary)?;
            progress(nth, 2 * due.len());
        }
        self.end.spent += summary.pages();
        let paced = self.paced();
        for (nth, &number) in paced.iter().enumerate() {
            self.sweep(shared, number, changes_of(number), &mut summary)?;
            progress(paced.len() + nth, 2 * paced.len());
        }
        self.commit(store, summary)?;
        let is_renewing = self.swept.iter().any(|at| *at < self.renew_before);
        shared.lock().table.is_renewing = is_renewing;
        Ok((segments == all).then_some(self.end))
    }

    /// The segments whose last sweep is before `position`, oldest first.
    fn swept_before(&self, position: SummaryPosition) -> Vec<u32> {
        let mut old: Vec<_> =
            self.swept.iter().zip(0..).filter(|(at, _)| **at < position).collect();
        old.sort();
        old.into_iter().map(|(_, number)| number).collect()
    }

    /// The segments that the round must have swept by now.
    fn paced(&self) -> Vec<u32> {
        let segments = as_u32(self.swept.len());
        let budget = round_pages(self.end.size, segments);
        let may_wait = u64::from(segments) * budget.saturating_sub(self.end.spent.into()) / budget;
        let mut old = self.swept_before((self.end.round, 0));
        old.truncate(old.len().saturating_sub(as_usize(may_wait)));
        old
    }

    fn commit(&mut self, store: StoreId, summary: CheckpointSummary) -> Result<(), DiskError> {
        let Some(&(round, from)) = self.swept.iter().min().filter(|_| summary.pages() > 0) else {
            return Ok(());
        };
        if !std::mem::replace(&mut self.is_table_synced, true) {
            self.files.table.sync_data()?;
        }
        let end = &mut self.end;
        summary.append(&self.files, store, end)?;
        let most = round_bytes_max(end.size, as_u32(self.swept.len()));
        debug_assert!(u64::from(end.pages) * as_u64(PAGE) <= most, "{end:?} exceeds its space");
        end.from = from;
        if round == end.round {
            (end.round, end.until, end.pages, end.spent) = (round + 1, end.pages, 0, 0);
        }
        Ok(())
    }

    /// Moves a segment's checksums from the index to its other copy, and logs its slots as `changes` leave them.
    fn sweep(
        &mut self,
        shared: &StoreShared,
        number: u32,
        changes: &[&SlotChange],
        summary: &mut CheckpointSummary,
    ) -> Result<(), DiskError> {
        let size = self.end.size;
        let mut segment = shared.lock().table.segment(number).clone();
        let (mut pages, is_on_disk) = self.read(shared, number, &segment)?;
        if !is_on_disk || !segment.recent.is_empty() {
            for (block, sum) in std::mem::take(&mut segment.recent) {
                put(&mut pages, block as usize * size_of_val(&sum), &sum.to_le_bytes());
            }
            segment.copy = !segment.copy;
            segment.crcs = checksum::of_blocks(&pages).collect();
            self.files.table.write_at(&pages, size.offset(number * size.pages(), segment.copy))?;
            self.is_table_synced = false;
            shared.lock().table.replace(number, segment.clone(), &pages);
        }
        summary.segment(number, &segment);
        if let Some(swept) = self.swept.get_mut(number as usize) {
            *swept = (self.end.round, self.end.pages + summary.pages() - 1);
        }
        let state = shared.lock();
        let slots = (number * size.slots()..).take(size.slots() as usize);
        let mut slots: BTreeMap<_, _> =
            slots.filter_map(|slot| Some((slot, state.map.content(slot)?))).collect();
        drop(state);
        slots.extend(changes.iter().map(|it| (it.slot, ((it.chunk, it.index), it.present))));
        slots.into_iter().for_each(|(slot, (part, present))| summary.slot(slot, part, present));
        Ok(())
    }

    /// The pages of a segment, and whether the table has all that is known of them. A lost page becomes zeros, so that
    /// its blocks keep failing their checksums until they are repaired.
    fn read(
        &self,
        shared: &StoreShared,
        number: u32,
        segment: &TableSegment,
    ) -> Result<(AlignedBuf, bool), DiskError> {
        let size = self.end.size;
        let (first, mut pages) = (number * size.pages(), AlignedBuf::zeroed(size.bytes()));
        if segment.crcs.is_empty() {
            let slots = pages.chunks_mut(SLOT_BLOCKS as usize * size_of::<u32>());
            for (slot, to) in (number * size.slots()..).zip(slots) {
                let Some(map) = &shared.lock().pages else { break };
                to.copy_from_slice(map.sums(slot).map(u32::to_le_bytes).as_flattened());
            }
            return Ok((pages, false));
        }
        let offset = size.offset(first, segment.copy);
        BadSectors::default().read(&*self.files.table, &mut pages, offset)?;
        let mut is_on_disk = true;
        for ((page, bytes), crc) in (first..).zip(pages.chunks_mut(PAGE)).zip(&segment.crcs) {
            if checksum::of_bytes(bytes) == *crc {
                continue;
            }
            bytes.fill(0);
            let is_repaired = shared.lock().table.cached(page).map(|it| bytes.copy_from_slice(it));
            let is_repaired = is_repaired.is_some();
            is_on_disk &= !is_repaired;
            if !is_repaired {
                note_lost(shared, page);
            }
            tracing::warn!(page, is_repaired, "a page of the store's checksum table is damaged");
        }
        Ok((pages, is_on_disk))
    }
}

fn note_lost(shared: &StoreShared, page: u32) {
    let (mut state, slots) = (shared.lock(), PAGE_BLOCKS / SLOT_BLOCKS);
    for slot in page * slots..(page + 1) * slots {
        if let Some(((chunk, part), _)) = state.map.content(slot) {
            state.table.lost.push((chunk, BlockRange::new(part * SLOT_BLOCKS, SLOT_BLOCKS)));
        }
    }
}

/// Adds the new checksums to the index. Returns the segments with too many for it, or for the summaries.
fn index_changes(shared: &StoreShared, changes: &BTreeMap<u32, Vec<&SlotChange>>) -> Vec<u32> {
    let (mut due, mut rest) = (Vec::new(), changes.iter());
    shared.in_turns(|state, turn| {
        let (slots, mut done) = (state.table.size.slots() as usize, 0);
        while done < turn {
            let Some((&number, changes)) = rest.next() else { return true };
            let mut bytes = 0;
            for change in changes {
                bytes += if change.only_adds { 0 } else { SLOT_BYTES_MAX };
                for (first, sums) in &change.sums {
                    state.table.add(change.slot, *first, sums);
                    bytes += SUMS_HEAD_BYTES + size_of_val(&**sums);
                    done += 1;
                }
            }
            if state.table.segment(number).recent.len() > slots * RECENT_PER_SLOT
                || as_u64(bytes) > as_u64(slots) * CHANGE_BYTES_PER_SLOT
            {
                due.push(number);
            }
        }
        false
    });
    due
}

fn log(change: &SlotChange, summary: &mut CheckpointSummary) {
    if !change.only_adds {
        summary.slot(change.slot, (change.chunk, change.index), change.present);
    }
    change.sums.iter().for_each(|(first, sums)| summary.sums(change.slot, *first, sums));
}
