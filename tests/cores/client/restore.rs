//! The gate of a restoring volume, with requests in any order and a crash of the client at every step.
//!
//! A cell is half a part, and holds one repeated byte: its tag. Each read must return, for each cell, a write that was
//! neither superseded when the read began nor lost in a crash before an earlier read.

use ashlar_client_core::restore::{GateEffect, GateWrite, RestoreGate};
use ashlar_client_core::{Content, Io, OpId, Piece};
use ashlar_types::restore::{Bitmap, PART_BYTES};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::LazyLock;

const CELL: u64 = PART_BYTES / 2;
/// The last part is short.
const CELLS: u64 = 13;
const SIZE: u64 = CELLS * CELL;
const REQUESTS: u64 = 14;

/// The data of each tag. Untouched pages cost nothing, so only the first byte of each cell is set.
static DATA: LazyLock<Vec<Bytes>> = LazyLock::new(|| {
    let data = |tag| {
        let mut data = vec![0; SIZE as usize];
        data.iter_mut().step_by(CELL as usize).for_each(|byte| *byte = tag);
        Bytes::from(data)
    };
    (0..32).map(data).collect()
});

/// Parts 1, 2 and 5 have no data.
fn in_snapshot(cell: u64) -> u8 {
    if [1, 2, 5].contains(&(cell / 2)) { 0 } else { 20 + (cell / 2) as u8 }
}

fn data(tag: u8, cells: u64) -> Bytes {
    DATA[tag as usize].slice(..(cells * CELL) as usize)
}

fn cells(io: &Io) -> Range<u64> {
    io.range().map_or(0..0, |(offset, len)| offset / CELL..(offset + len).div_ceil(CELL))
}

/// A request at the volume: who gets its answer, its cells that are still to do, and what it has read.
struct AtVolume(Result<OpId, GateWrite>, Io, Range<u64>, Vec<Piece>);

struct Model {
    chance: u64,
    gate: RestoreGate,
    stored: Vec<u8>,
    bitmap: Vec<u8>,
    at_volume: Vec<AtVolume>,
    fetches: Vec<Range<u64>>,
    /// Per cell: the requests that wrote it with their tags, in order; and the first that a read may still return.
    history: Vec<(Vec<(u64, u8)>, u64)>,
    /// Open requests, each with the floors of its cells when it began.
    open: BTreeMap<u64, (Io, Vec<u64>)>,
    last_op: u64,
    /// The last request before the crash.
    crashed_after: u64,
    is_full: bool,
}

impl Model {
    fn new(seed: u64) -> Self {
        let mut model = Self {
            chance: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1,
            gate: RestoreGate::new(SIZE),
            // What an earlier client may have left in absent parts.
            stored: vec![31; CELLS as usize],
            bitmap: Bitmap::all_absent(SIZE).bytes().to_vec(),
            at_volume: Vec::new(),
            fetches: Vec::new(),
            history: (0..CELLS).map(|cell| (vec![(0, in_snapshot(cell))], 0)).collect(),
            open: BTreeMap::new(),
            last_op: 0,
            crashed_after: 0,
            is_full: false,
        };
        model.crash();
        model
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.chance ^= self.chance << 13;
        self.chance ^= self.chance >> 7;
        self.chance ^= self.chance << 17;
        (self.chance >> 16) % bound
    }

    fn crash(&mut self) {
        (self.at_volume, self.fetches, self.open) = Default::default();
        self.crashed_after = self.last_op;
        self.gate = RestoreGate::new(SIZE);
        self.gate.on_bitmap(self.bitmap.clone());
    }

    fn submit(&mut self, io: Io) {
        self.last_op += 1;
        let tag = if let Io::Write { data, .. } = &io { data[0] } else { 0 };
        for cell in cells(&io).filter(|_| io.writes()) {
            self.history[cell as usize].0.push((self.last_op, tag));
        }
        let floors = cells(&io).map(|cell| self.history[cell as usize].1).collect();
        self.open.insert(self.last_op, (io.clone(), floors));
        self.gate.submit(OpId(self.last_op), io);
    }

    fn submit_any(&mut self) {
        let first = self.below(CELLS);
        let count = 1 + self.below(5.min(CELLS - first));
        let (offset, len) = (first * CELL, count * CELL);
        let io = match self.below(9) {
            0..3 => Io::Write { offset, data: data(self.last_op as u8 + 1, count) },
            3 => Io::Zero { offset, len },
            4 => Io::Flush,
            5 => Io::Survey { offset, len: len as u32 },
            _ => Io::Read { offset, len: len as u32 },
        };
        self.submit(io);
    }

    fn step(&mut self) {
        let mut out = Vec::new();
        match self.below(12) {
            0 if self.last_op < REQUESTS => self.submit_any(),
            1 if self.gate.wants_listing() => {
                self.gate.on_listed([0..1, 6 * CELL..10 * CELL, 12 * CELL..SIZE], u64::MAX)
            }
            2 | 3 if !self.fetches.is_empty() => {
                let at = self.below(self.fetches.len() as u64);
                let Range { start, end } = self.fetches.remove(at as usize);
                let tag = in_snapshot(start / CELL);
                let data = data(tag, if tag == 0 { 0 } else { (end - start) / CELL });
                let data = (self.below(5) > 0).then_some(data);
                self.gate.on_fetched(start, data, &mut out);
            }
            _ if !self.at_volume.is_empty() => self.step_volume(&mut out),
            _ => {}
        }
        self.gate.advance(&mut out);
        for effect in out {
            let at = |who, io: Io| AtVolume(who, io.clone(), cells(&io), Vec::new());
            match effect {
                GateEffect::Pass(op, io) => self.at_volume.push(at(Ok(op), io)),
                GateEffect::Store(write, io) => self.at_volume.push(at(Err(write), io)),
                GateEffect::Fetch(range) => self.fetches.push(range),
                GateEffect::Complete(op, content) => self.check(op.0, &content),
            }
        }
    }

    /// One cell of one request, or its answer. Only overlapping writes, and flushes, keep their order.
    fn step_volume(&mut self, out: &mut Vec<GateEffect>) {
        let at = self.below(self.at_volume.len() as u64) as usize;
        let io = self.at_volume[at].1.clone();
        let overlaps =
            |other: &Io| io.writes() && cells(other).any(|cell| cells(&io).contains(&cell));
        let is_before = |AtVolume(_, other, ..): &AtVolume| {
            other.writes() && (io == Io::Flush || overlaps(other))
        };
        if self.at_volume[..at].iter().any(is_before) || (self.is_full && io.writes()) {
            return;
        }
        let AtVolume(_, _, left, pieces) = &mut self.at_volume[at];
        match (left.next(), &io) {
            (Some(CELLS), Io::Write { data, .. }) => self.bitmap = data.to_vec(),
            (Some(cell), Io::Write { offset, data }) => {
                self.stored[cell as usize] = data[(cell * CELL - offset) as usize]
            }
            (Some(cell), Io::Zero { .. }) => self.stored[cell as usize] = 0,
            (Some(cell), _) => {
                let tag = self.stored[cell as usize];
                pieces.push(Piece { len: CELL as u32, data: (tag > 0).then(|| data(tag, 1)) });
            }
            (None, _) => match self.at_volume.remove(at) {
                AtVolume(Ok(op), _, _, pieces) => self.gate.on_passed(op, Content { pieces }, out),
                AtVolume(Err(write), ..) => self.gate.on_stored(write, out),
            },
        }
    }

    fn check(&mut self, op: u64, content: &Content) {
        let (io, floors) = self.open.remove(&op).expect("completed twice");
        if io == Io::Flush {
            assert!(
                !self.open.range(..op).any(|(_, (io, _))| io.writes()),
                "a flush overtook a write"
            );
        }
        let tags_of = |piece: &Piece| {
            let data = piece.data.clone();
            (0..piece.len as usize)
                .step_by(CELL as usize)
                .map(move |at| data.as_ref().map_or(Some(0), |data| data.get(at).copied()))
        };
        let mut tags = content.pieces.iter().flat_map(tags_of);
        for (cell, began_at) in cells(&io).zip(floors) {
            let (writes, floor) = &mut self.history[cell as usize];
            if io.writes() {
                assert!(
                    !Bitmap::new(SIZE, self.bitmap.clone()).is_absent(cell / 2),
                    "acknowledged while absent"
                );
                *floor = op.max(*floor);
                continue;
            }
            // Block status may report data anywhere.
            let Some(tag) = tags.next().unwrap() else { continue };
            let mut possible = writes.iter().filter(|write| write.0 >= began_at && write.1 == tag);
            let (first, _) = *possible
                .next()
                .unwrap_or_else(|| panic!("cell {cell}: {tag}, {writes:?} from {began_at}"));
            if possible.next().is_none() {
                *floor = first.max(*floor);
                writes.retain(|(op, _)| *op <= first || *op > self.crashed_after);
            }
        }
    }

    fn until(&mut self, is_done: impl Fn(&Self) -> bool) -> usize {
        let mut steps = 0;
        while !is_done(self) {
            self.step();
            steps += 1;
            assert!(steps < 100_000, "stuck: {:?}", self.open.keys());
        }
        steps
    }

    fn read_all(&mut self) {
        self.submit(Io::Read { offset: 0, len: SIZE as u32 });
        self.until(|model| model.open.is_empty());
    }

    fn finish(&mut self) -> usize {
        let steps = self.until(|model| {
            model.last_op >= REQUESTS
                && model.open.is_empty()
                && model.gate.absent_bytes() == Some(0)
        });
        assert_eq!(self.bitmap, [0; 4_096]);
        self.read_all();
        steps
    }
}

#[test]
fn a_crash_at_any_step_of_a_restore_loses_no_write_and_brings_back_no_old_data() {
    for seed in 0..6 {
        for crash_at in 0..Model::new(seed).finish() {
            let mut model = Model::new(seed);
            (0..crash_at).for_each(|_| model.step());
            model.crash();
            model.finish();
        }
    }
}

#[test]
fn requests_in_any_order_see_the_snapshot_under_their_own_writes() {
    (0..500).for_each(|seed| _ = Model::new(seed).finish());
}

#[test]
fn absent_parts_are_read_although_nothing_can_be_stored() {
    let mut model = Model::new(1);
    (model.is_full, model.last_op) = (true, REQUESTS);
    model.read_all();
    assert_eq!(model.gate.absent_bytes(), Some(SIZE));
}

#[test]
fn whole_parts_and_parts_without_data_are_never_fetched_and_bits_are_cleared_in_every_block() {
    let size = 100_000 * PART_BYTES;
    let (mut gate, mut stored) =
        (RestoreGate::new(size), Bitmap::all_absent(size).bytes().to_vec());
    gate.on_bitmap(stored.clone());
    gate.submit(OpId(1), Io::Zero { offset: 30_000 * PART_BYTES, len: 40_000 * PART_BYTES });
    gate.on_listed(std::iter::once(31_000 * PART_BYTES..32_000 * PART_BYTES), 50_000 * PART_BYTES);
    gate.on_listed([], u64::MAX);
    let mut out = Vec::new();
    gate.advance(&mut out);
    while let Some(effect) = out.pop() {
        match effect {
            GateEffect::Pass(op, _) => gate.on_passed(op, Content::default(), &mut out),
            GateEffect::Store(write, io) => {
                if let Io::Write { offset, data } = io {
                    stored[(offset - size) as usize..][..data.len()].copy_from_slice(&data);
                }
                gate.on_stored(write, &mut out);
            }
            GateEffect::Fetch(range) => panic!("fetched {range:?}"),
            GateEffect::Complete(..) => {}
        }
        gate.advance(&mut out);
    }
    assert_eq!((gate.absent_bytes(), stored.iter().any(|byte| *byte != 0)), (Some(0), false));
}

#[test]
fn the_background_makes_way_for_a_long_trim() {
    let size = 1_000 * PART_BYTES;
    let (mut gate, mut out) = (RestoreGate::new(size), Vec::new());
    gate.on_bitmap(Bitmap::all_absent(size).bytes().to_vec());
    gate.on_listed(std::iter::once(0..size), u64::MAX);
    gate.advance(&mut out);
    let mut fetched = 0;
    loop {
        match out.remove(0) {
            GateEffect::Fetch(range) => {
                gate.on_fetched(range.start, Some(Bytes::new()), &mut out);
                fetched += 1;
                if fetched == 4 {
                    gate.submit(OpId(1), Io::Zero { offset: 0, len: size });
                }
            }
            GateEffect::Store(write, _) => gate.on_stored(write, &mut out),
            GateEffect::Pass(..) | GateEffect::Complete(..) => break,
        }
        gate.advance(&mut out);
    }
    assert!(fetched <= 8, "{fetched} parts were fetched only to be trimmed");
}

/// A gate that has read these hidden blocks, and whose snapshot has no data.
fn gate_over(bits: &[u8], header_block: &[u8], header: Option<&[u8]>) -> RestoreGate {
    let mut gate = RestoreGate::new(SIZE);
    gate.on_hidden_blocks(&[bits, header_block].concat(), header);
    gate.on_listed([], u64::MAX);
    gate
}

fn header(volume: u128) -> Vec<u8> {
    Bitmap::header(SIZE, Some(crate::zone::volume_id(volume)))
}

/// Carries out the gate's writes. Returns the offset of each, and whether the restore had finished before it.
fn stores(gate: &mut RestoreGate) -> Vec<(u64, bool)> {
    let (mut stores, mut out) = (Vec::new(), Vec::new());
    gate.advance(&mut out);
    while let Some(GateEffect::Store(write, io)) = out.pop() {
        stores.push((io.range().unwrap().0, gate.absent_bytes() == Some(0)));
        gate.on_stored(write, &mut out);
        gate.advance(&mut out);
    }
    stores
}

#[test]
fn a_restore_finishes_only_when_its_header_is_erased_after_the_last_bit() {
    let mut gate = gate_over(Bitmap::all_absent(SIZE).bytes(), &header(1), Some(&header(1)));
    assert_eq!(stores(&mut gate), [(0, false), (SIZE, false), (SIZE + 4_096, false)]);
    assert_eq!(gate.absent_bytes(), Some(0));
}

#[test]
fn what_a_user_has_written_over_a_finished_bitmap_is_neither_obeyed_nor_changed() {
    let (absent, own) = (Bitmap::all_absent(SIZE), header(1));
    for mut gate in [
        gate_over(absent.bytes(), &[0; 4_096], Some(&own)),
        gate_over(absent.bytes(), &header(2), Some(&own)),
        gate_over(&[0x55; 4_096], &[], None),
    ] {
        assert_eq!((stores(&mut gate), gate.absent_bytes()), (vec![], Some(0)));
    }
}

#[test]
fn a_restore_that_was_begun_without_a_header_finishes_without_one() {
    let mut gate = gate_over(Bitmap::all_absent(SIZE).bytes(), &[], None);
    assert_eq!(stores(&mut gate), [(0, false), (SIZE, false)]);
    assert_eq!(gate.absent_bytes(), Some(0));
}
