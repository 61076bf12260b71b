//! Numbered crash points: a workload is recorded once, and the power is cut at each of its
//! operations.
//!
//! At every operation (each write, sync, creation, rename, removal) the store is opened with what a
//! power cut can leave: none of the unsynced changes, all of them, all with a torn sector, and
//! random subsets of sectors ([`ashlar_env::disk::mem::record`]). The blocks and state found must
//! match some prefix of the records, and that prefix must contain everything reported as durable by
//! then. So acknowledged writes are there, none is torn, and others are old or new; an erased
//! replica stays erased; adopted epochs and start numbers never go back. A second start finds the
//! same even if nothing survives that the first one did not sync, both after a power cut and after
//! a kill. A start may itself be interrupted at any operation.
//!
//! Takes a few seconds. With `ASHLAR_NIGHTLY` set there are more and longer workloads.

use ashlar_test_size::sized;
use std::collections::BTreeSet;

use ashlar_env::disk::Disk;
use ashlar_env::disk::mem::Survivors;
use ashlar_env::disk::mem::record::{CrashPoint, Recorder};
use ashlar_env::{disk::mem::record::CrashReplay, rng::Rng};
use ashlar_types::message::data::Uncommitted;
use ashlar_types::{Lsn, Term};

use super::*;

/// Space for several large records, should they be journalled; small, because each start reads all
/// of it.
const RING: StoreOptions = StoreOptions {
    journal_bytes: 512 << 10,
    capacity_bytes: 24 << 20,
    engine: EngineChoice::Inline,
    ..SMALL
};

/// What must hold at some moment of the workload.
#[derive(Clone, Copy, Debug)]
struct Promise {
    /// Number of durable records.
    durable: usize,
    /// Start number of the running process.
    start: StartNumber,
}

/// A recorded workload.
struct Recording {
    recorder: Recorder,
    /// `history[k]`: the expected content after k records.
    history: Vec<Model>,
    promises: Vec<Promise>,
    /// Number of records up to the last one that must be written without delay.
    urgent: usize,
}

/// Runs a workload step by step.
struct Load {
    disk: MemDisk,
    rig: Rig,
    rng: SeededRng,
    /// Number of records that were durable when this process started.
    base: usize,
    made: Recording,
    /// On a full file system: how often content had to wait for a slot.
    full: Option<usize>,
    /// How often the state of the replicas left the journal or returned; `None`: it stays there.
    moves: Option<usize>,
}

fn small(rng: &mut SeededRng, bound: u32) -> u32 {
    u32::try_from(rng.below(u64::from(bound))).unwrap()
}

/// A record that a core could validly issue next.
fn any_record(rng: &mut SeededRng, model: &Model, mark: u8) -> Record {
    let n = small(rng, 3);
    let chunk = chunk(n);
    let known = model.state.get(chunk);
    let pick = rng.below(100);
    let range = match rng.below(8) {
        0..4 => (small(rng, 6), 1 + small(rng, 3)),
        // Across the border of two slots.
        4 => (252 + small(rng, 4), 1 + small(rng, 6)),
        _ => (small(rng, CHUNK_BLOCKS - 8), 1 + small(rng, 4)),
    };
    let large = (small(rng, 15) * 16 + small(rng, 3), 16 + small(rng, 4));
    let Some(replica) = known else {
        let erased = model.state.erased().find(|(erased, _)| *erased == chunk);
        let epoch = erased.map_or(1, |(_, epoch)| epoch.0 + 1);
        return match pick {
            0..60 => adopt(n, epoch, epoch),
            60..64 => Record::Refuse { chunk, upto: Epoch(epoch + 1) },
            _ => fill(n, range.0, range.1, mark),
        };
    };
    let (last, epoch) = (replica.last, replica.config.epoch.0);
    let later = Term { elected: replica.term.elected, start: replica.term.start.next() };
    let write = |(first, count), mixed| Record::Write {
        chunk,
        lsn: last.next(),
        committed: if mark.is_multiple_of(3) { replica.committed } else { last },
        data: content(first, count, mark, mixed),
    };
    match pick {
        0..30 => write(range, false),
        30..36 => write(range, true),
        36..50 => write(large, false),
        50..60 => Record::Fill { chunk, data: content(range.0, range.1, mark, false) },
        60..64 => fill(n, large.0, large.1, mark),
        64..70 => zero(n, range.0, range.1 * 8),
        70..72 => zero(n, small(rng, 512), 512),
        72..78 => adopt(n, epoch + 1, replica.replica.incarnation.0),
        78..80 => adopt(n, epoch + 1, epoch + 1),
        80..83 => Record::Erase { chunk },
        83..85 => Record::Suspect { chunk },
        85..88 => Record::Committed { chunk, lsn: last },
        88..90 => Record::FollowTerm { chunk, term: later },
        90..92 => {
            let (first, count) = range;
            let entry = Uncommitted { lsn: last.next(), range: BlockRange::new(first, count) };
            Record::TakeOver { chunk, ranges: vec![entry] }
        }
        92..95 => {
            let overwrite = vec![BlockRange::new(range.0, range.1), BlockRange::new(7, 1)];
            Record::OpenTerm { chunk, term: later, base: last, overwrite }
        }
        95..97 => Record::OpenFill { chunk, base: last.max(Lsn::opening(replica.term)) },
        _ => {
            let learner = ReplicaId { node: NodeId(3), ..replica.replica };
            Record::ProposePromotion { chunk, epoch: Epoch(epoch), learner }
        }
    }
}

impl Load {
    fn new(seed: u64) -> Self {
        let (disk, recorder) = (MemDisk::new(), Recorder::new());
        recorder.watch(&disk);
        let first = Promise { durable: 0, start: StartNumber(0) };
        let history = vec![Model::default()];
        let made = Recording { recorder, history, promises: vec![first], urgent: 0 };
        let rig = Rig::try_open(&disk, &RING).unwrap();
        let rng = SeededRng::stream(seed, "points");
        let mut load = Self { disk, rig, rng, base: 0, made, full: None, moves: None };
        load.promise();
        load
    }

    /// The same on a file system with four slots for twelve parts of chunks.
    fn without_room(seed: u64) -> Self {
        let mut load = Self::new(seed);
        load.disk.set_capacity(Some((6 << 20) - 1));
        load.full = Some(0);
        load
    }

    /// The same while the state of the replicas leaves the journal and returns, as if it grew and
    /// shrank.
    fn with_a_large_state(seed: u64) -> Self {
        Self { moves: Some(0), ..Self::new(seed) }
    }

    /// Makes the next checkpoint either move the state or leave it where it is.
    fn move_state(&mut self) {
        let is_out = self.rig.parts.applier.superblock.state.is_some();
        let goes_out = self.rng.chance(3, 4);
        self.rig.outgrow_at(if goes_out { 0 } else { RING.journal_bytes / 8 });
        self.moves = self.moves.map(|moves| moves + usize::from(is_out != goes_out));
    }

    /// Records what is durable so far.
    fn promise(&mut self) {
        let durable = self.base + usize::try_from(self.rig.durable()).unwrap();
        let start = self.rig.parts.superblock.start;
        self.made.promise(Promise { durable, start });
    }

    fn append(&mut self, count: u64) {
        let mut records = Vec::new();
        for _ in 0..count {
            let model = self.made.history.last().unwrap();
            let mark = u8::try_from(self.made.history.len() % 250).unwrap() + 1;
            let record = any_record(&mut self.rng, model, mark);
            if self.full.is_some() {
                self.offer(record);
                continue;
            }
            self.made.follow(&record);
            records.push(record);
        }
        self.rig.append(records).unwrap();
    }

    /// Appends a record that got its position before the file system was full; there may be no
    /// space for it.
    fn offer(&mut self, record: Record) {
        for _ in 0..8 {
            match self.rig.append_as([record.clone()], true) {
                Ok(()) => return self.made.follow(&record),
                Err(NoSpace::Full { .. }) => return,
                Err(NoSpace::Soon) => {
                    self.rig.grow();
                    self.rig.settle().unwrap();
                }
            }
        }
        panic!("the store announced space, but there is none");
    }

    /// Kills the idle process and starts another. Only records that may wait are still queued, and they are lost.
    fn restart(&mut self) {
        self.rig.settle().unwrap();
        self.promise();
        self.base += usize::try_from(self.rig.durable()).unwrap();
        assert!(self.base >= self.made.urgent, "an idle store has not written an urgent record");
        self.made.history.truncate(self.base + 1);
        self.rig = Rig::try_open(&self.disk, &RING).unwrap();
    }

    /// Runs one random operation of the store.
    fn run_one(&mut self) {
        if self.moves.is_some() && self.rng.chance(1, 4) {
            self.move_state();
        }
        match self.rng.below(100) {
            0..45 => {
                let count = if self.rng.chance(1, 4) { 1 + self.rng.below(4) } else { 1 };
                self.append(count);
            }
            45..80 => drop(self.rig.step().unwrap()),
            80..86 => drop(self.rig.apply().unwrap()),
            86..91 => self.rig.parts.committer.seal().unwrap(),
            91..95 => self.rig.checkpoint().unwrap(),
            95..98 => self.rig.parts.shared.lock().verify_at = Some(0),
            _ => self.restart(),
        }
        while self.rig.parts.shared.lock().verify_at.is_some() {
            self.rig.parts.applier.verify_some().unwrap();
        }
        self.rig.check_slots();
        let waits = self.rig.parts.shared.lock().map.overfull() > 0;
        self.full = self.full.map(|count| count + usize::from(waits));
        self.promise();
    }
}

impl Recording {
    fn promise(&mut self, promise: Promise) {
        self.recorder.note(self.promises.len() as u64);
        self.promises.push(promise);
    }

    fn follow(&mut self, record: &Record) {
        let mut next = self.history.last().unwrap().clone();
        next.apply(record);
        if !record.may_wait() {
            self.urgent = self.history.len();
        }
        self.history.push(next);
    }

    fn replay(&self) -> CrashReplay {
        self.recorder.replay()
    }

    fn promised(&self, point: &CrashPoint<'_>) -> Promise {
        self.promises[usize::try_from(point.noted).unwrap()]
    }

    /// Prints how the content differs from every allowed one, and panics.
    fn explain(&self, promise: Promise, found: &Model) -> ! {
        for (nth, model) in self.history.iter().enumerate().skip(promise.durable) {
            let differs = |key: &&(u32, u32)| model.blocks.get(key) != found.blocks.get(key);
            let all: BTreeSet<_> = model.blocks.keys().chain(found.blocks.keys()).collect();
            let blocks: Vec<_> = all.into_iter().filter(differs).collect();
            let ids = (0..3).map(chunk);
            let states: Vec<_> =
                ids.filter(|id| model.state.get(*id) != found.state.get(*id)).collect();
            eprintln!("after {nth} records: states {states:?}, blocks {blocks:?} differ");
        }
        let before = self.history.iter().position(|model| model == found);
        panic!(
            "{} of {} records are durable; found is what {before:?} of them lead to",
            promise.durable,
            self.history.len() - 1
        );
    }

    /// Opens the store from an image and finds out which prefix of the records it contains.
    fn check(&self, disk: &MemDisk, promise: Promise) -> (Rig, usize) {
        let mut rig = Rig::try_open(disk, &RING).unwrap();
        let names = disk.list().unwrap();
        assert!(!names.iter().any(|name| name.contains("damaged")), "{names:?}");
        assert!(rig.parts.superblock.start > promise.start, "the start number goes back");
        rig.check_slots();
        let blocks = rig.blocks().unwrap();
        let found = Model { blocks, state: rig.parts.state.clone() };
        let durable = promise.durable;
        let after = self.history.iter().skip(durable).position(|model| *model == found);
        let Some(after) = after else { self.explain(promise, &found) };
        (rig, durable + after)
    }
}

/// Statistics of a run.
#[derive(Debug, Default)]
struct Tried {
    operations: usize,
    /// Different images; repeated ones are skipped.
    images: usize,
    openings: usize,
}

/// How many images are tested more thoroughly: every n-th.
#[derive(Clone, Copy)]
struct Depth {
    /// Record the start, and interrupt it at each of its operations.
    opening: usize,
    /// Continue to use the store.
    going_on: usize,
}

/// Cuts the power at every operation of the recording.
fn crash_everywhere(made: &Recording, depth: Depth) -> Tried {
    let mut tried = Tried::default();
    let mut replay = made.replay();
    // A sync in progress often leaves the same images as the write before it.
    let mut seen = BTreeSet::new();
    while let Some(point) = replay.next_point() {
        tried.operations += 1;
        let promise = made.promised(&point);
        // A missing sync is detected without random subsets, by the case in which nothing unsynced survives.
        let fates = point.fates(nightly(2, 8)).into_iter().map(Some);
        for fate in fates.chain([None]) {
            let disks = fate.map_or_else(|| point.after_kill(), |fate| point.after_power_cut(fate));
            let image = one(disks);
            if !seen.insert((image.fingerprint(), promise.durable, promise.start)) {
                continue;
            }
            tried.images += 1;
            let what = format!("operation {}, {}: {fate:?}", point.number, point.what);
            let whole = tried.images.is_multiple_of(depth.opening);
            let again = tried.images.is_multiple_of(depth.going_on);
            tried.openings += guarded(&what, || look(made, &image, promise, whole, again));
        }
    }
    tried
}

fn one(disks: Vec<MemDisk>) -> MemDisk {
    let [disk] = <[MemDisk; 1]>::try_from(disks).unwrap();
    disk
}

/// Prints the name of the image when a check fails.
fn guarded<T>(what: &str, check: impl FnOnce() -> T) -> T {
    let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(check));
    outcome.unwrap_or_else(|cause| {
        eprintln!("at {what}");
        std::panic::resume_unwind(cause)
    })
}

/// Tests one image: opens the store, opens it again, and continues as requested. Returns the number
/// of starts.
fn look(made: &Recording, image: &MemDisk, promise: Promise, whole: bool, again: bool) -> usize {
    let before = image.fork();
    let (mut rig, found) = made.check(image, promise);
    let opened = Promise { durable: found, start: rig.parts.superblock.start };
    // What the first start has found must stay, and nothing else may appear.
    let second = image.fork();
    second.crash_with(Survivors::Nothing, &mut SeededRng::new(0));
    let (_, same) = made.check(&second, opened);
    assert!(same == found || made.history[same] == made.history[found], "another content");
    if again {
        rig.append([fill(1, 3, 2, 255)]).unwrap();
        rig.append([fill(1, 240, 16, 253), zero(1, 4, 300), adopt(2, 1_000, 1_000)]).unwrap();
        let mut after = made.history[found].clone();
        after.apply(&fill(1, 3, 2, 255));
        after.apply(&fill(1, 240, 16, 253));
        after.apply(&zero(1, 4, 300));
        after.apply(&adopt(2, 1_000, 1_000));
        rig.checkpoint().unwrap();
        rig.check_slots();
        assert_eq!(rig.blocks().unwrap(), after.blocks);
        image.crash_with(Survivors::Nothing, &mut SeededRng::new(0));
        let mut rig = Rig::try_open(image, &RING).unwrap();
        let found = Model { blocks: rig.blocks().unwrap(), state: rig.parts.state.clone() };
        assert!(found == after, "what was written after the crash is not there");
    }
    2 + usize::from(again) + if whole { cut_off_openings(made, &before, promise) } else { 0 }
}

/// Interrupts the start itself at each of its operations.
fn cut_off_openings(made: &Recording, image: &MemDisk, promise: Promise) -> usize {
    let recorder = Recorder::new();
    recorder.watch(image);
    let rig = Rig::try_open(image, &RING).unwrap();
    recorder.note(rig.parts.superblock.start.0);
    let (mut replay, mut openings) = (recorder.replay(), 0);
    while let Some(point) = replay.next_point() {
        let start = promise.start.max(StartNumber(point.noted));
        for fate in point.fates(1) {
            openings += 1;
            let image = one(point.after_power_cut(fate));
            let what =
                format!("operation {} of the opening, {}: {fate:?}", point.number, point.what);
            guarded(&what, || made.check(&image, Promise { start, ..promise }));
        }
    }
    openings
}

fn report(what: &str, tried: &Tried, began: std::time::Instant) {
    let Tried { operations, images, openings } = tried;
    println!(
        "{what}: {operations} operations, {images} images, {openings} openings, {:.1} s",
        began.elapsed().as_secs_f32()
    );
}

#[test]
fn power_may_go_at_every_operation() {
    let depth = Depth { opening: nightly(97, 11), going_on: nightly(13, 5) };
    for seed in 0..sized(2, 40) {
        let began = std::time::Instant::now();
        let mut load = Load::new(seed);
        for _ in 0..nightly(70, 300) {
            load.run_one();
        }
        let tried = crash_everywhere(&load.made, depth);
        assert!(tried.operations > 80, "{tried:?}");
        report(&format!("crash points, load {seed}"), &tried, began);
    }
}

#[test]
#[ignore = "slow"]
fn power_may_go_while_the_state_is_written_beside_the_journal() {
    let depth = Depth { opening: nightly(97, 11), going_on: nightly(13, 5) };
    for seed in 0..sized(2, 40) {
        let began = std::time::Instant::now();
        let mut load = Load::with_a_large_state(seed);
        for _ in 0..nightly(70, 300) {
            load.run_one();
        }
        assert!(load.moves > Some(3), "{:?}", load.moves);
        let tried = crash_everywhere(&load.made, depth);
        report(&format!("crash points with a large state, load {seed}"), &tried, began);
    }
}

#[test]
fn power_may_go_while_content_waits_for_a_slot() {
    let depth = Depth { opening: nightly(97, 11), going_on: usize::MAX };
    for seed in 0..sized(2, 40) {
        let began = std::time::Instant::now();
        let mut load = Load::without_room(seed);
        for _ in 0..nightly(60, 300) {
            load.run_one();
        }
        assert!(load.full > Some(5), "{:?}", load.full);
        let tried = crash_everywhere(&load.made, depth);
        report(&format!("crash points without room, load {seed}"), &tried, began);
    }
}

/// A store that has the table already renews it instead.
#[test]
fn power_may_go_at_every_step_of_a_conversion_under_writes() {
    for seed in 0..sized(1, 40) {
        let mut load = Load::new(seed);
        for part in 0..12 {
            load.offer(fill(part / 4, part % 4 * 256, 1, 1));
        }
        load.rig.checkpoint().unwrap();
        load.rig.parts.shared.lock().verify_at = Some(0);
        loop {
            (0..nightly(4, 12)).for_each(|_| load.run_one());
            load.rig.settle().unwrap();
            load.rig.parts.shared.lock().allow_table();
            if !load.rig.tend_table().unwrap() {
                break;
            }
        }
        load.disk.sync_dir().unwrap();
        assert!(load.rig.parts.applier.superblock.table.is_some());
        crash_everywhere(&load.made, Depth { opening: nightly(97, 11), going_on: nightly(13, 5) });
    }
}

#[test]
fn a_store_whose_maker_was_killed_before_it_synced_the_folder_stays() {
    let disk = MemDisk::new();
    let recorder = Recorder::new();
    recorder.watch(&disk);
    drop(Rig::open(&disk));
    let mut replay = recorder.replay();
    let mut seen = false;
    while let Some(point) = replay.next_point() {
        let image = one(point.after_kill());
        // The superblock has its final name, but the folder is not synced yet.
        seen |= image.list().unwrap().contains(&"super".to_owned());
        let mut rig = Rig::open(&image);
        rig.append([adopt(0, 1, 1)]).unwrap();
        rig.settle().unwrap();
        image.crash_with(Survivors::Nothing, &mut SeededRng::new(0));
        let rig = Rig::open(&image);
        assert!(rig.parts.state.get(chunk(0)).is_some(), "operation {}", point.number);
    }
    assert!(seen);
}

#[test]
fn a_torn_group_behind_an_unfinished_checkpoint_is_not_taken_for_a_gap_later() {
    let disk = MemDisk::new();
    let mut rig = Rig::open(&disk);
    rig.append([adopt(0, 1, 1)]).unwrap();
    while rig.step().unwrap() == CommitStep::Wrote {}
    rig.parts.shared.lock().checkpoint_wanted = true;
    // In the journal, but not applied.
    while rig.step().unwrap() == CommitStep::Wrote {}
    let recorder = Recorder::new();
    recorder.watch(&disk);
    rig.append([fill(0, 0, 3, 9)]).unwrap();
    rig.step().unwrap();
    let mut replay = recorder.replay();
    let point = replay.next_point().unwrap();
    let image = one(point.after_power_cut((Survivors::Torn, 0)));
    for opening in 1..4 {
        let rig = Rig::open(&image);
        let suspect = rig.parts.state.get(chunk(0)).unwrap().suspect;
        assert!(!suspect && !rig.parts.state.has_gaps(), "opening {opening}, {}", point.what);
    }
}
