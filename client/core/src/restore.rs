//! The rules for a volume that is being restored from a snapshot. [`RestoreGate`] sits between its users and its
//! [`crate::VolumeCore`], and fills absent parts on demand and in the background.
//!
//! | a request that touches an absent part | what happens |
//! |---|---|
//! | read | gets the fetched data, without waiting for it to be stored |
//! | write or zeroing of some of the part | the fetched part is stored, its bit is cleared, then the request passes |
//! | write or zeroing of all of it | passes without a fetch, and completes once the bit is cleared |
//! | block status | reports data |
//!
//! Invariants:
//! - No write is acknowledged on an absent part, and no fetched data overwrites a present one.
//! - An absent part may hold anything, because its writer may have died. So it is always written whole, also with zeros.
//! - A part has at most one claim, which lasts from the write of its content until its bit is durably cleared.
//! - Overlapping writes pass in the order of their submission.
//! - The restore has finished only once the bitmap's header is erased. Without it, nothing is absent or written there.

use crate::narrow::narrow;
use crate::{Content, Io, OpId, Piece};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use ashlar_types::BLOCK_SIZE;
use ashlar_types::restore::{Bitmap, PART_BYTES};
use bytes::Bytes;
use core::ops::Range;

/// Most fetches at once.
const FETCHES_MAX: usize = 24;
/// Most fetched parts that are being stored. Beyond that, as on a full store, reads are served and the data is dropped.
const STORES_MAX: usize = 32;
/// The background starts nothing while this many fetches and claims are in progress, so requests always find room.
const BACKGROUND_MAX: usize = 8;
/// Most parts without data that are zeroed at once. Writes to them wait for it.
const EMPTY_RUN_MAX: u64 = 4_096;
const PARTS_PER_BITMAP_BLOCK: u64 = BLOCK_SIZE as u64 * 8;

/// What the shell must do.
#[derive(Debug)]
pub enum GateEffect {
    /// Submit a user's request to the volume. Answer with [`RestoreGate::on_passed`] or [`RestoreGate::forget`].
    Pass(OpId, Io),
    /// Submit a write of the gate, again and again until it succeeds. Answer with [`RestoreGate::on_stored`].
    Store(GateWrite, Io),
    /// Read this range of the snapshot. Answer with [`RestoreGate::on_fetched`].
    Fetch(Range<u64>),
    /// A user's request has succeeded.
    Complete(OpId, Content),
}

/// Names a write of the gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GateWrite {
    /// The content of the parts from this one on.
    Parts(u64),
    /// Blocks of the bitmap, or its header.
    Bitmap,
}

/// A user's request.
#[derive(Debug)]
struct GatedRequest {
    io: Io,
    /// For a read: the snapshot's content of the parts that were absent, cut to the request. Empty: zeros.
    fetched: BTreeMap<u64, Bytes>,
}

/// Parts that are becoming present.
#[derive(Debug)]
struct PartClaim {
    end: u64,
    content: ClaimedFor,
    step: ClaimStep,
}

#[derive(Debug, PartialEq, Eq)]
enum ClaimedFor {
    /// The snapshot's data. Empty: zeros.
    Snapshot(Bytes),
    Request(OpId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClaimStep {
    Storing,
    Stored,
    Clearing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HeaderState {
    Absent,
    Written,
    Erasing,
}

/// One restoring volume. Call [`Self::advance`] after any inputs.
#[derive(Debug)]
pub struct RestoreGate {
    size_bytes: u64,
    /// Bits are cleared here only once that is durable. `None` until it has been read.
    bitmap: Option<Bitmap>,
    header: HeaderState,
    /// Requests that have not passed yet, in order.
    held: VecDeque<(OpId, GatedRequest)>,
    /// Reads that have passed, and get fetched data laid over their result.
    overlaid: BTreeMap<OpId, GatedRequest>,
    /// By first part.
    claims: BTreeMap<u64, PartClaim>,
    fetching: BTreeSet<u64>,
    /// Parts that are known to have no data in the snapshot, and that the background has not come to.
    empty: VecDeque<Range<u64>>,
    /// The snapshot's data is listed for the parts before this one.
    listed: u64,
    /// Where the background looks for the next part to fetch.
    cursor: u64,
}

impl RestoreGate {
    /// A gate that holds all requests until [`Self::on_bitmap`].
    #[must_use]
    pub const fn new(size_bytes: u64) -> Self {
        Self {
            size_bytes,
            bitmap: None,
            header: HeaderState::Absent,
            held: VecDeque::new(),
            overlaid: BTreeMap::new(),
            claims: BTreeMap::new(),
            fetching: BTreeSet::new(),
            empty: VecDeque::new(),
            listed: 0,
            cursor: 0,
        }
    }

    /// The stored bitmap has been read.
    pub fn on_bitmap(&mut self, bytes: Vec<u8>) {
        self.bitmap = Some(Bitmap::new(self.size_bytes, bytes));
    }

    /// The hidden blocks have been read. `header` is that of this restore, if it was begun with one.
    #[doc(hidden)]
    pub fn on_hidden_blocks(&mut self, stored: &[u8], header: Option<&[u8]>) {
        let found = Bitmap::from_stored(self.size_bytes, stored, header);
        if found.is_some() && header.is_some() {
            self.header = HeaderState::Written;
        }
        self.bitmap = Some(found.unwrap_or_else(|| Bitmap::new(self.size_bytes, Vec::new())));
    }

    /// Bytes that are still absent, once the bitmap has been read. 0: the restore has finished.
    #[must_use]
    pub fn absent_bytes(&self) -> Option<u64> {
        let absent = self.bitmap.as_ref()?.count_absent() * PART_BYTES;
        let least = if self.header == HeaderState::Absent { 0 } else { BLOCK_SIZE as u64 };
        Some(absent.max(least).min(self.size_bytes))
    }

    /// The requests that wait for the gate rather than for the volume.
    pub fn held(&self) -> impl Iterator<Item = OpId> {
        let clearing = self.claims.values().filter_map(|claim| match claim.content {
            ClaimedFor::Request(op) if claim.step != ClaimStep::Storing => Some(op),
            _ => None,
        });
        self.held.iter().map(|(op, _)| *op).chain(clearing)
    }

    /// Whether the background is ready for [`Self::on_listed`].
    #[must_use]
    pub fn wants_listing(&self) -> bool {
        self.empty.is_empty() && self.first_absent(self.listed..u64::MAX).is_some()
    }

    /// The snapshot has data only in these ranges, which are in order, from the end of the last listing up to `end`.
    pub fn on_listed(&mut self, data: impl IntoIterator<Item = Range<u64>>, end: u64) {
        let end = if end >= self.size_bytes {
            self.size_bytes.div_ceil(PART_BYTES)
        } else {
            end / PART_BYTES
        };
        for parts in
            data.into_iter().map(|range| parts_of(&range)).chain(core::iter::once(end..end))
        {
            self.empty
                .extend(Some(self.listed..parts.start.min(end)).filter(|gap| !gap.is_empty()));
            self.listed = self.listed.max(parts.end);
        }
    }

    /// Accepts a request, which must be within the volume and not empty.
    pub fn submit(&mut self, op: OpId, io: Io) {
        self.held.push_back((op, GatedRequest { io, fetched: BTreeMap::new() }));
    }

    /// The shell has failed a request. A write that has passed may still take effect, but before any later one.
    pub fn forget(&mut self, op: OpId) {
        self.held.retain(|(held, _)| *held != op);
        self.overlaid.remove(&op);
        self.claims.retain(|_, claim| {
            claim.content != ClaimedFor::Request(op) || claim.step != ClaimStep::Storing
        });
    }

    /// A request that was passed has succeeded.
    pub fn on_passed(&mut self, op: OpId, content: Content, out: &mut Vec<GateEffect>) {
        match self.claims.values_mut().find(|claim| claim.content == ClaimedFor::Request(op)) {
            Some(claim) => claim.step = ClaimStep::Stored,
            None => out.push(GateEffect::Complete(
                op,
                match self.overlaid.remove(&op) {
                    Some(read) => read.overlay(&content.into_bytes()),
                    None => content,
                },
            )),
        }
    }

    /// A write of the gate is durable.
    pub fn on_stored(&mut self, write: GateWrite, out: &mut Vec<GateEffect>) {
        if let GateWrite::Parts(first) = write {
            return self
                .claims
                .get_mut(&first)
                .into_iter()
                .for_each(|claim| claim.step = ClaimStep::Stored);
        }
        if self.header == HeaderState::Erasing {
            self.header = HeaderState::Absent;
        }
        for (first, claim) in
            self.claims.extract_if(.., |_, claim| claim.step == ClaimStep::Clearing)
        {
            self.bitmap.iter_mut().for_each(|bitmap| bitmap.clear(first..claim.end));
            if let ClaimedFor::Request(op) = claim.content {
                out.push(GateEffect::Complete(op, Content::default()));
            }
        }
    }

    /// The fetch at this offset has ended: with all of its data, with none for zeros, or with `None` if it failed.
    pub fn on_fetched(&mut self, offset: u64, data: Option<Bytes>, out: &mut Vec<GateEffect>) {
        let part = offset / PART_BYTES;
        self.fetching.remove(&part);
        // A write may have made the part present meanwhile.
        let Some(data) = data.filter(|_| self.is_absent(part)) else { return };
        self.held.iter_mut().for_each(|(_, request)| request.take_fetched(part, &data));
        if self.claim_in(&(part..part + 1)).is_none() && self.stores() < STORES_MAX {
            self.store(part..part + 1, data, out);
        }
    }

    /// Starts whatever can start now.
    pub fn advance(&mut self, out: &mut Vec<GateEffect>) {
        if self.bitmap.is_none() {
            return;
        }
        for (op, request) in core::mem::take(&mut self.held) {
            let still_held = match request.io {
                Io::Read { .. } => self.try_read(op, request, out),
                Io::Write { .. } | Io::Zero { .. } => self.try_write(op, request, out),
                Io::Survey { len, .. } if self.first_absent(request.parts()).is_some() => {
                    let pieces = alloc::vec![Piece { len, data: Some(Bytes::new()) }];
                    out.push(GateEffect::Complete(op, Content { pieces }));
                    None
                }
                Io::Flush if self.has_writes_before(op) => Some(request),
                Io::Survey { .. } | Io::Flush => {
                    out.push(GateEffect::Pass(op, request.io));
                    None
                }
            };
            self.held.extend(still_held.map(|request| (op, request)));
        }
        self.clear_bits(out);
        self.fill_background(out);
        if self.header == HeaderState::Written && self.first_absent(0..u64::MAX).is_none() {
            self.header = HeaderState::Erasing;
            // Not a hole, which would look like a volume that was never prepared.
            let (offset, data) = (
                Bitmap::header_location(self.size_bytes).start,
                Bytes::from_static(&[0; BLOCK_SIZE]),
            );
            out.push(GateEffect::Store(GateWrite::Bitmap, Io::Write { offset, data }));
        }
    }

    /// Whether a write that the volume's own flush would not cover is unfinished.
    fn has_writes_before(&self, op: OpId) -> bool {
        let is_earlier =
            |claim: &PartClaim| matches!(claim.content, ClaimedFor::Request(other) if other < op);
        self.held.iter().any(|(_, held)| held.io.writes()) || self.claims.values().any(is_earlier)
    }

    fn try_read(
        &mut self,
        op: OpId,
        mut read: GatedRequest,
        out: &mut Vec<GateEffect>,
    ) -> Option<GatedRequest> {
        let (parts, mut is_ready) = (read.parts(), true);
        for part in parts.clone() {
            if !self.is_absent(part) || read.fetched.contains_key(&part) {
                continue;
            }
            if let Some(ClaimedFor::Snapshot(data)) =
                self.claim_in(&(part..part + 1)).map(|claim| &claim.content)
            {
                read.take_fetched(part, data);
            } else {
                is_ready = false;
                self.fetch(part, out);
            }
        }
        if !is_ready {
            return Some(read);
        }
        if read.fetched.len() as u64 == parts.end - parts.start {
            out.push(GateEffect::Complete(op, read.overlay(&Bytes::new())));
        } else {
            out.push(GateEffect::Pass(op, read.io.clone()));
            self.overlaid.extend((!read.fetched.is_empty()).then_some((op, read)));
        }
        None
    }

    fn try_write(
        &mut self,
        op: OpId,
        write: GatedRequest,
        out: &mut Vec<GateEffect>,
    ) -> Option<GatedRequest> {
        let (bytes, parts) = (write.bytes(), write.parts());
        let mut must_wait = self.held.iter().any(|(_, held)| {
            held.io.writes() && held.bytes().start < bytes.end && bytes.start < held.bytes().end
        });
        for edge in [parts.start, parts.end - 1] {
            let whole = self.bytes_of(&(edge..edge + 1));
            if self.is_absent(edge) && (whole.start < bytes.start || bytes.end < whole.end) {
                must_wait = true;
                if self.claim_in(&(edge..edge + 1)).is_none()
                    && self.stores() + self.fetching.len() < STORES_MAX
                {
                    self.fetch(edge, out);
                }
            }
        }
        let is_first = self.first_absent(parts.clone()).is_some();
        if must_wait || (is_first && self.claim_in(&parts).is_some()) {
            return Some(write);
        }
        if is_first {
            let claim = PartClaim {
                end: parts.end,
                content: ClaimedFor::Request(op),
                step: ClaimStep::Storing,
            };
            self.claims.insert(parts.start, claim);
        }
        out.push(GateEffect::Pass(op, write.io));
        None
    }

    /// Writes the bitmap's blocks for the first claim that is stored, and for all others within them. One write at a
    /// time, because each starts from the durable bits.
    fn clear_bits(&mut self, out: &mut Vec<GateEffect>) {
        let at = |step| self.claims.iter().find(|(_, claim)| claim.step == step);
        let (Some(bitmap), Some((first, claim)), None) =
            (&self.bitmap, at(ClaimStep::Stored), at(ClaimStep::Clearing))
        else {
            return;
        };
        let start = first - first % PARTS_PER_BITMAP_BLOCK;
        let end = claim.end.next_multiple_of(PARTS_PER_BITMAP_BLOCK);
        let Some(bytes) = bitmap.bytes().get(narrow(start / 8)..narrow(end / 8)) else {
            unreachable!("the bitmap has whole blocks")
        };
        let mut blocks = Bitmap::new((end - start) * PART_BYTES, bytes.to_vec());
        for (first, claim) in self.claims.range_mut(start..end) {
            if claim.step == ClaimStep::Stored && claim.end <= end {
                claim.step = ClaimStep::Clearing;
                blocks.clear(first - start..claim.end - start);
            }
        }
        let (offset, data) = (self.size_bytes + start / 8, Bytes::copy_from_slice(blocks.bytes()));
        out.push(GateEffect::Store(GateWrite::Bitmap, Io::Write { offset, data }));
    }

    fn fill_background(&mut self, out: &mut Vec<GateEffect>) {
        // A long write needs all its parts unclaimed at once, which they would never be.
        let is_long = |parts: Range<u64>| parts.end - parts.start > 2;
        if self.held.iter().any(|(_, held)| held.io.writes() && is_long(held.parts())) {
            return;
        }
        // What was skipped, or failed, is fetched in the next pass.
        if self.cursor >= self.listed && self.fetching.is_empty() {
            self.cursor = 0;
        }
        while self.fetching.len() + self.claims.len() < BACKGROUND_MAX {
            if let Some(run) = self.empty.pop_front() {
                let Some(first) = self.first_absent(run.clone()) else { continue };
                let is_free = |part: &u64| {
                    self.is_absent(*part) && self.claim_in(&(*part..part + 1)).is_none()
                };
                let end = first
                    + (first..run.end.min(first + EMPTY_RUN_MAX)).take_while(is_free).count()
                        as u64;
                self.empty.push_front(end.max(first + 1)..run.end);
                if end > first {
                    self.store(first..end, Bytes::new(), out);
                }
            } else if let Some(part) = self.first_absent(self.cursor..self.listed) {
                self.cursor = part + 1;
                match self.claim_in(&(part..part + 1)) {
                    Some(claim) => self.cursor = claim.end,
                    None => self.fetch(part, out),
                }
            } else {
                self.cursor = self.listed;
                return;
            }
        }
    }

    fn fetch(&mut self, part: u64, out: &mut Vec<GateEffect>) {
        if self.fetching.len() < FETCHES_MAX && self.fetching.insert(part) {
            out.push(GateEffect::Fetch(self.bytes_of(&(part..part + 1))));
        }
    }

    fn store(&mut self, parts: Range<u64>, data: Bytes, out: &mut Vec<GateEffect>) {
        let Range { start: offset, end } = self.bytes_of(&parts);
        let io = match data.is_empty() {
            true => Io::Zero { offset, len: end - offset },
            false => Io::Write { offset, data: data.clone() },
        };
        let claim = PartClaim {
            end: parts.end,
            content: ClaimedFor::Snapshot(data),
            step: ClaimStep::Storing,
        };
        self.claims.insert(parts.start, claim);
        out.push(GateEffect::Store(GateWrite::Parts(parts.start), io));
    }

    fn stores(&self) -> usize {
        self.claims
            .values()
            .filter(|claim| matches!(claim.content, ClaimedFor::Snapshot(_)))
            .count()
    }

    /// A claim on any of these parts.
    fn claim_in(&self, parts: &Range<u64>) -> Option<&PartClaim> {
        let (_, last) = self.claims.range(..parts.end).next_back()?;
        Some(last).filter(|claim| claim.end > parts.start)
    }

    fn is_absent(&self, part: u64) -> bool {
        self.bitmap.as_ref().is_some_and(|bitmap| bitmap.is_absent(part))
    }

    fn first_absent(&self, parts: Range<u64>) -> Option<u64> {
        self.bitmap.as_ref()?.first_absent(parts)
    }

    fn bytes_of(&self, parts: &Range<u64>) -> Range<u64> {
        parts.start * PART_BYTES..(parts.end * PART_BYTES).min(self.size_bytes)
    }
}

fn parts_of(bytes: &Range<u64>) -> Range<u64> {
    bytes.start / PART_BYTES..bytes.end.div_ceil(PART_BYTES)
}

impl GatedRequest {
    fn bytes(&self) -> Range<u64> {
        self.io.range().map_or(0..0, |(offset, len)| offset..offset + len)
    }

    fn parts(&self) -> Range<u64> {
        parts_of(&self.bytes())
    }

    /// The bytes of a part that the request covers, counted from `origin`.
    fn within(&self, part: u64, origin: u64) -> Range<usize> {
        let Range { start, end } = self.bytes();
        narrow(start.max(part * PART_BYTES) - origin)
            ..narrow(end.min((part + 1) * PART_BYTES) - origin)
    }

    fn take_fetched(&mut self, part: u64, data: &Bytes) {
        if matches!(self.io, Io::Read { .. }) && self.parts().contains(&part) {
            let cut = if data.is_empty() { 0..0 } else { self.within(part, part * PART_BYTES) };
            self.fetched.insert(part, data.slice(cut));
        }
    }

    /// The result of a read: the fetched parts, and the others from what the volume returned.
    fn overlay(&self, stored: &Bytes) -> Content {
        let piece = |part| {
            let range = self.within(part, self.bytes().start);
            let data =
                self.fetched.get(&part).cloned().unwrap_or_else(|| stored.slice(range.clone()));
            Piece { len: narrow(range.len()), data: Some(data).filter(|data| !data.is_empty()) }
        };
        Content { pieces: self.parts().map(piece).collect() }
    }
}
