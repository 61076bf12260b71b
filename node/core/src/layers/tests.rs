//! The layers over a primary that answers in any order, refuses, and is replaced.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]
#![allow(clippy::cast_possible_truncation, reason = "small numbers")]

use super::*;
use alloc::vec;
use ashlar_types::layers::{ChunkLayout, assemble};
use ashlar_types::message::layers::{LAYER_HOLD_MAX, LayerOutcome};
use ashlar_types::{
    BLOCK_SIZE, BlockChecksums, ChunkId, ChunkIndex, Epoch, Generation, Incarnation, NodeId,
    ReplicaId, RequestId, StoreId, VolumeId,
};
use bytes::Bytes;
use core::time::Duration;

const LANES: Lanes = Lanes { visible: 1 << 16 };
/// Around the borders of a part, of a step of a merge, and of a block of the mask.
const PLACES: [u32; 3] = [252, 4_092, 32_764];
static CONTENT: [u8; 8 * BLOCK_SIZE] = [0; 8 * BLOCK_SIZE];

/// By block. Checksums stand for content.
type Values = BTreeMap<u32, u32>;

struct LayerRig {
    layers: ChunkLayers,
    config: ChunkConfig,
    now: Time,
    random: u64,
    out: LayerEffects,
    disk: BTreeMap<u32, BlockData>,
    answers: Vec<(RequestId, DataMessage)>,
    /// By id. None overlap, and each is sent again until it succeeds.
    open: BTreeMap<u64, (RequestFence, BlockRange, DataMessage)>,
    head: Values,
    frozen: BTreeMap<u64, Values>,
    has_faults: bool,
    level: FeatureLevel,
    /// A block that cannot be read until it is written again.
    damaged: Option<u32>,
    /// The reads that the primary has served.
    reads: usize,
}

impl LayerRig {
    fn new(seed: u64) -> Self {
        let primary = ReplicaId { node: NodeId(1), store: StoreId(1), incarnation: Incarnation(1) };
        let chunk = ChunkId {
            volume: VolumeId { zone: "a".parse().unwrap(), uuid: 1 },
            index: ChunkIndex(0),
        };
        let (learners, stale, out, disk, answers, open, head, frozen) = Default::default();
        let config = ChunkConfig {
            chunk,
            blocks: ChunkLayout::Layered(LANES).encode(),
            epoch: Epoch(1),
            elected: Epoch(1),
            generation: Generation(1),
            primary,
            in_sync: vec![primary],
            learners,
            stale,
            copies_wanted: 1,
            copies_min: 1,
        };
        Self {
            layers: ChunkLayers::new(0, LANES),
            config,
            now: Time::ZERO,
            random: seed,
            out,
            disk,
            answers,
            open,
            head,
            frozen,
            has_faults: false,
            level: FeatureLevel(4),
            damaged: None,
            reads: 0,
        }
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) as usize % bound
    }

    fn with(&mut self, act: impl FnOnce(&mut ChunkLayers, &mut LayerContext<'_>)) {
        let context = &mut LayerContext {
            now: self.now,
            config: &self.config,
            timing: &NodeTiming::default(),
            level: self.level,
            out: &mut self.out,
        };
        self.layers.may_merge = true;
        act(&mut self.layers, context);
        self.layers.advance(context);
    }

    fn send(&mut self, id: u64) {
        let (stamp, _, message) = self.open[&id].clone();
        self.with(|layers, context| {
            layers
                .on_request(QueuedIo::new(ConnectionId(1), RequestId(id), stamp, message), context)
        });
    }

    /// 0: a write, 1: a trim, 2: a read, more: a read of a snapshot.
    fn submit(&mut self, kind: usize) {
        let range =
            BlockRange::new(PLACES[self.below(3)] + self.below(6) as u32, 1 + self.below(4) as u32);
        self.submit_at(kind, range);
    }

    fn submit_at(&mut self, kind: usize, range: BlockRange) {
        let (id, ChunkConfig { chunk, epoch, generation, .. }) =
            (RequestId(self.random), self.config.clone());
        let mut stamp = RequestFence { chunk, epoch, generation, session: SessionId(1) };
        if let Some(name) = kind.checked_sub(3).and_then(|nth| self.frozen.keys().nth(nth)) {
            (stamp.generation, stamp.session) =
                (Generation::READER, SnapshotSession { name: *name }.encode());
        }
        let sums = BlockChecksums::Full(range.blocks().map(|block| block ^ id.0 as u32).collect());
        let data = Bytes::from_static(&CONTENT[..range.count as usize * BLOCK_SIZE]);
        let message = match kind {
            0 => DataMessage::Write { id, stamp, data: BlockData { range, sums, data } },
            1 => DataMessage::Write { id, stamp, data: BlockData::holes(range) },
            _ => DataMessage::Read { id, stamp, range },
        };
        if !self.open.values().any(|(_, other, _)| other.overlaps(range)) {
            self.open.insert(id.0, (stamp, range, message));
            self.send(id.0);
        }
    }

    fn serve(&mut self, request: LayerRequest) -> (RequestId, DataMessage) {
        let LayerRequest { message: mut request, below } = request;
        if let DataMessage::Read { range, .. } = &mut request {
            self.reads += 1;
            let is_empty =
                |range: BlockRange| self.disk.range(range.first..range.end()).count() == 0;
            let found =
                below.into_iter().fold(*range, |at, lower| if is_empty(at) { lower } else { at });
            // After a failure, the primary reads the top layer alone.
            if !self.damaged.is_some_and(|block| found.contains(block)) {
                *range = found;
            }
        }
        let (fault, disk) = (if self.has_faults { self.below(100) } else { 2 }, &mut self.disk);
        let found = |range: BlockRange| {
            disk.range(range.first..range.end()).map(|(_, block)| block.clone())
        };
        match request {
            DataMessage::Read { id, range, .. }
                if self.damaged.is_some_and(|block| range.contains(block)) =>
            {
                (id, DataMessage::Refused { id, refusal: Refusal::Unreadable(range) })
            }
            DataMessage::Read { id, range, .. } => {
                (id, DataMessage::ReadDone { id, data: assemble(range, found(range).collect()) })
            }
            DataMessage::BlockStatus { id, range, .. } => (
                id,
                DataMessage::BlockStatusReply {
                    id,
                    range,
                    written: found(range).map(|it| it.range).collect(),
                },
            ),
            DataMessage::Write { id, .. } if fault == 0 => {
                (id, DataMessage::Refused { id, refusal: FULL })
            }
            DataMessage::Write { id, data, .. } => {
                self.damaged.take_if(|block| data.range.contains(*block));
                disk.retain(|block, _| !data.range.contains(*block));
                disk.extend(
                    data.written()
                        .into_iter()
                        .flat_map(|run| run.pieces(1))
                        .map(|one| (one.first, data.part(one).unwrap())),
                );
                (
                    id,
                    if fault == 1 {
                        DataMessage::Refused { id, refusal: TRY_AGAIN }
                    } else {
                        DataMessage::WriteDone { id }
                    },
                )
            }
            other => panic!("{other:?}"),
        }
    }

    fn step(&mut self) {
        let (requests, answers) = (self.out.requests.len(), self.answers.len());
        let nth = self.below(requests + answers + 1);
        if nth < requests {
            let request = self.out.requests.remove(nth);
            let answer = self.serve(request);
            self.answers.push(answer);
        } else if nth < requests + answers {
            let (id, answer) = self.answers.remove(nth - requests);
            self.with(|layers, context| layers.on_answer(id.0 as u32, answer, context));
        } else if self.has_faults && self.below(150) == 0 {
            self.replace_primary();
        } else {
            self.with(|_, _| {});
        }
        core::mem::take(&mut self.out.replies).into_iter().for_each(|(_, reply)| self.judge(reply));
    }

    fn replace_primary(&mut self) {
        self.layers.refuse(|_| true, &TRY_AGAIN, &mut self.out);
        (self.layers, self.out.requests, self.answers) =
            (ChunkLayers::new(0, LANES), Vec::new(), Vec::new());
    }

    fn use_at_random(&mut self) {
        for _ in 0..self.below(150) {
            let kind = self.below(6);
            self.submit(kind);
            (0..4).for_each(|_| self.step());
        }
    }

    fn judge(&mut self, reply: DataMessage) {
        let values = |data: &BlockData| {
            Values::from_iter(data.iter().filter_map(|(block, it)| Some((block, it?.0))))
        };
        match reply {
            DataMessage::Refused { id, refusal: Refusal::NotReady(_) } => self.send(id.0),
            DataMessage::WriteDone { id } => {
                let Some((_, range, DataMessage::Write { data, .. })) = self.open.remove(&id.0)
                else {
                    panic!()
                };
                self.head.retain(|block, _| !range.contains(*block));
                self.head.extend(values(&data));
            }
            DataMessage::ReadDone { id, data } => {
                let (stamp, range, _) = self.open.remove(&id.0).unwrap();
                let mut wanted = SnapshotSession::decode(stamp)
                    .map_or(&self.head, |it| &self.frozen[&it.name])
                    .clone();
                wanted.retain(|block, _| range.contains(*block));
                assert_eq!((data.range, values(&data)), (range, wanted));
            }
            other => panic!("{other:?}"),
        }
    }

    fn drain(&mut self) {
        assert!((0..100_000).any(|_| {
            self.step();
            self.open.is_empty()
        }));
    }

    fn order(&mut self, step: &LayerStep) -> LayerOutcome {
        loop {
            if let Some(report) = self.out.reports.pop() {
                return report.outcome;
            }
            match self.layers.order {
                None => {
                    self.with(|layers, context| layers.on_order(context.now, (1, 1), step.clone()))
                }
                Some(_) => self.step(),
            }
        }
    }

    fn change_table(&mut self, name: u64) {
        self.drain();
        let (nth, before) = (self.below(4), self.head.clone());
        let outcome = match (self.frozen.keys().nth(nth).copied(), self.below(3)) {
            (Some(to), 0) => {
                self.head = self.frozen[&to].clone();
                self.order(&LayerStep::Revert {
                    name,
                    to,
                    chunks: 1,
                    generation: self.config.generation,
                })
            }
            (Some(old), _) => self.frozen.remove(&old).map(|_| LayerOutcome::Broken).unwrap(),
            (None, _) => {
                self.order(&LayerStep::Hold { name });
                self.order(&LayerStep::Freeze { name })
            }
        };
        self.frozen.extend((outcome == LayerOutcome::Done).then_some((name, before)));
        self.order(&LayerStep::Keep { names: self.frozen.keys().copied().collect(), upto: name });
    }
}

#[test]
fn heads_and_snapshots_read_as_written_and_nothing_is_left_of_deleted_ones() {
    for seed in 0..60 {
        let mut rig = LayerRig::new(seed);
        rig.has_faults = seed % 2 == 0;
        for name in 2..30 {
            rig.use_at_random();
            rig.change_table(name);
        }
        rig.has_faults = false;
        rig.order(&LayerStep::Keep { names: Vec::new(), upto: 30 });
        assert!((0..100_000).any(|_| {
            rig.step();
            rig.layers.is_idle()
        }));
        assert_eq!(rig.disk.range(..LANES.table().first).count(), rig.head.len(), "seed {seed}");
        assert_eq!(rig.disk.range(LANES.mask(0, 0).first..).count(), 0, "seed {seed}");
    }
}

#[test]
fn a_read_through_eight_layers_asks_the_primary_once() {
    let mut rig = LayerRig::new(1);
    for name in 1..=8 {
        rig.submit_at(0, BlockRange::new(name, 1));
        rig.drain();
        let name = u64::from(name) + 1;
        rig.order(&LayerStep::Hold { name });
        assert_eq!(rig.order(&LayerStep::Freeze { name }), LayerOutcome::Done);
    }
    let mut reads_for = |block| {
        rig.reads = 0;
        rig.submit_at(2, BlockRange::new(block, 1));
        rig.drain();
        rig.reads
    };
    // No layer has block 0. The first read loads the masks.
    assert_eq!(reads_for(0), 1 + 8);
    assert_eq!(Vec::from_iter((0..=8).map(reads_for)), [1; 9]);
}

/// A merge punches the parent's block, and then clears the mask that hid it.
#[test]
fn data_from_a_lower_layer_is_read_again_if_a_mask_has_changed_meanwhile() {
    let mut rig = LayerRig::new(1);
    let block = BlockRange::new(7, 1);
    rig.submit_at(0, block);
    rig.change_table(2);
    rig.submit_at(1, block);
    rig.drain();
    rig.submit_at(2, block);
    let read = rig.out.requests.pop().unwrap();
    let (id, late_answer) = rig.serve(read);
    assert!(matches!(&late_answer, DataMessage::ReadDone { data, .. } if data.range == block));
    // The first steps of the merge, before it changes the table.
    let mask = LANES.mask(1, block.first);
    rig.layers.masks.begin_change(mask);
    assert!(rig.disk.remove(&block.first).is_some() && rig.disk.remove(&mask.first).is_some());
    rig.layers.masks.end_changes();
    rig.answers.push((id, late_answer));
    rig.drain();
}

#[test]
fn a_write_waits_for_a_pause_and_breaks_one_that_has_lasted_too_long() {
    for (lasts, outcome) in
        [(Duration::ZERO, LayerOutcome::Done), (LAYER_HOLD_MAX, LayerOutcome::Broken)]
    {
        let mut rig = LayerRig::new(1);
        assert_eq!(rig.order(&LayerStep::Hold { name: 2 }), LayerOutcome::Done);
        rig.submit(0);
        rig.now = Time::ZERO + lasts;
        (0..100).for_each(|_| rig.step());
        assert_eq!(rig.open.is_empty(), outcome == LayerOutcome::Broken);
        assert_eq!(rig.order(&LayerStep::Freeze { name: 2 }), outcome);
        rig.drain();
    }
}

#[test]
fn a_late_order_neither_reverts_again_nor_drops_a_later_snapshot() {
    let mut rig = LayerRig::new(1);
    rig.change_table(2);
    let revert = LayerStep::Revert { name: 3, to: 2, chunks: 1, generation: Generation(1) };
    rig.order(&revert);
    let table = rig.layers.table.clone();
    rig.order(&revert);
    rig.order(&LayerStep::Keep { names: vec![2], upto: 2 });
    let fenced = LayerStep::Revert { name: 4, to: 2, chunks: 1, generation: Generation(0) };
    rig.with(|layers, _| layers.on_order(Time::ZERO, (1, 1), fenced));
    assert_eq!(rig.order(&LayerStep::Prepare { name: 3, needs: None }), LayerOutcome::Broken);
    assert_eq!(rig.layers.table, table);
}

#[test]
fn one_damaged_block_of_the_table_or_of_a_mask_costs_no_data_once_the_chunk_has_copies() {
    for seed in 0..60 {
        let mut rig = LayerRig::new(seed);
        rig.has_faults = seed % 2 == 0;
        for name in 2..8 {
            rig.use_at_random();
            rig.change_table(name);
        }
        assert!(rig.disk.range(LANES.masks().end()..).next().is_none(), "copies at level 4");
        rig.level = FeatureLevel(5);
        let names = rig.frozen.keys().copied().collect();
        let protect = LayerStep::KeepAndProtect { names, upto: 8, link: None };
        while rig.order(&protect) != LayerOutcome::Done {
            rig.now = rig.now + Duration::from_secs(1);
            (0..100).for_each(|_| rig.step());
        }
        for name in 8..30 {
            rig.drain();
            rig.replace_primary();
            let stored: Vec<u32> =
                rig.disk.range(LANES.table().first..).map(|(at, _)| *at).collect();
            rig.damaged = Some(stored[rig.below(stored.len())]);
            rig.use_at_random();
            rig.change_table(name);
        }
    }
}

#[test]
fn a_damaged_mask_can_be_read_after_each_write_that_empties_it() {
    for steps in 0..150 {
        let mut rig = LayerRig::new(steps);
        rig.level = FeatureLevel(5);
        let block = BlockRange::new(7, 1);
        rig.submit_at(0, block);
        rig.change_table(2);
        rig.submit_at(1, block);
        rig.drain();
        // The merge ends with its primary, at a different step each time.
        rig.order(&LayerStep::Keep { names: Vec::new(), upto: 2 });
        (0..steps / 5).for_each(|_| rig.step());
        rig.replace_primary();
        let mask = LANES.mask(1, block.first).first;
        rig.damaged = rig.disk.contains_key(&mask).then_some(mask);
        rig.submit_at(2, block);
        rig.drain();
    }
}

#[test]
fn a_damaged_block_that_an_upper_layer_hides_fails_no_read_of_its_neighbours() {
    for hide in [0, 1] {
        let mut rig = LayerRig::new(1);
        rig.submit_at(0, BlockRange::new(4, 5));
        rig.change_table(2);
        for block in [5, 7] {
            rig.submit_at(hide, BlockRange::new(block, 1));
            rig.drain();
        }
        rig.damaged = Some(7);
        rig.submit_at(2, BlockRange::new(3, 7));
        rig.drain();
    }
}
