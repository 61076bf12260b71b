//! Tests of the whole store, run step by step over the in-memory disk.

mod at_once;
mod convert;
mod crash;
mod damage;
mod faults;
mod forged;
mod full;
mod large;
mod memory;
mod outgrown;
mod points;
mod postponed;
mod random;
mod running;
mod scale;
mod stored;
mod table;
mod turns;
mod unreadable;
mod with_map;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use ashlar_env::disk::mem::MemDisk;
use ashlar_env::disk::{AlignedBuf, Disk};
use ashlar_env::rng::SeededRng;
use ashlar_types::{
    BLOCK_SIZE, BlockChecksums, ChunkConfig, ChunkIndex, Epoch, Generation, Incarnation, ReplicaId,
    VolumeId,
};
use bytes::Bytes;

use super::commit::CommitStep;
use super::open::{self, StoreComponents};
use super::publish::Publication;
use super::shared::{ApplyJob, ResolvedRead, StoreShared};
use super::*;

/// `few` in regular runs, `many` with `ASHLAR_NIGHTLY` set.
fn nightly<T>(few: T, many: T) -> T {
    if ashlar_test_size::is_night() { many } else { few }
}

/// Blocks of a chunk in these tests: four slots.
const CHUNK_BLOCKS: u32 = 1024;

pub(super) const SMALL: StoreOptions = StoreOptions {
    journal_bytes: 256 << 10,
    checkpoint_bytes: CHECKPOINT_BYTES_DEFAULT,
    capacity_bytes: 64 << 20,
    engine: EngineChoice::Threads,
    disk_timeout: DISK_TIMEOUT_DEFAULT,
    start_above: StartNumber(0),
    allows_table: true,
    // One of the three pages that most tests use.
    checksum_cache_bytes: 4096,
};

pub(super) fn owner() -> Owner {
    Owner { zone: "a".parse().unwrap(), node: NodeId(1) }
}

pub(super) fn chunk(n: u32) -> ChunkId {
    let volume = VolumeId { zone: "a".parse().unwrap(), uuid: 1 };
    ChunkId { volume, index: ChunkIndex(n) }
}

/// Content with all bytes set to `mark`; every third block is a hole if `mixed`.
pub(super) fn content(first: u32, count: u32, mark: u8, mixed: bool) -> BlockData {
    let range = BlockRange::new(first, count);
    let sum = crc32c::crc32c(&[mark; BLOCK_SIZE]);
    let sums: Vec<_> =
        range.blocks().map(|b| (!(mixed && b.is_multiple_of(3))).then_some(sum)).collect();
    let blocks = sums.iter().flatten().count();
    // Content with an even mark is aligned, so that large content is written without a copy.
    let (skipped, bytes) = (usize::from(mark % 2), blocks * BLOCK_SIZE);
    let data = Bytes::from_owner(AlignedBuf::copied(&vec![mark; skipped + bytes]));
    let data = data.slice(skipped..skipped + bytes);
    let sums = if blocks == 0 {
        BlockChecksums::Holes
    } else if blocks == sums.len() {
        BlockChecksums::Full(sums.into_iter().flatten().collect())
    } else {
        BlockChecksums::Mixed(sums)
    };
    BlockData { range, sums, data }
}

pub(super) fn fill(n: u32, first: u32, count: u32, mark: u8) -> Record {
    Record::Fill { chunk: chunk(n), data: content(first, count, mark, false) }
}

pub(super) fn zero(n: u32, first: u32, count: u32) -> Record {
    let data = BlockData::holes(BlockRange::new(first, count));
    Record::Fill { chunk: chunk(n), data }
}

pub(super) fn adopt(n: u32, epoch: u64, incarnation: u64) -> Record {
    let replica =
        ReplicaId { node: NodeId(1), store: StoreId(7), incarnation: Incarnation(incarnation) };
    let config = ChunkConfig {
        chunk: chunk(n),
        blocks: CHUNK_BLOCKS,
        epoch: Epoch(epoch),
        elected: Epoch(1),
        generation: Generation(1),
        primary: replica,
        in_sync: vec![replica],
        learners: vec![],
        stale: vec![],
        copies_wanted: 3,
        copies_min: 2,
    };
    Record::Adopt { replica, config }
}

/// Marks by chunk and block; holes are absent.
type Blocks = BTreeMap<(u32, u32), u8>;

/// The expected content of a store.
#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    blocks: Blocks,
    state: DurableState,
}

impl Model {
    fn apply(&mut self, record: &Record) {
        let n = record.chunk().index.0;
        let gone = match record {
            Record::Erase { .. } => true,
            Record::Adopt { replica, .. } => {
                self.state.get(chunk(n)).is_none_or(|r| r.replica != *replica)
            }
            _ => false,
        };
        if gone {
            self.blocks.retain(|(c, _), _| *c != n);
        }
        for (block, bytes) in record.content().iter().flat_map(|data| data.iter()) {
            match bytes {
                None => self.blocks.remove(&(n, block)),
                Some((_, bytes)) => self.blocks.insert((n, block), bytes[0]),
            };
        }
        self.state.apply(record);
    }
}

/// `with_map.rs` runs suites again with the other format.
type Rig = RigOf<true>;

/// An open store without its threads. `TABLE` is the format of a new one.
struct RigOf<const TABLE: bool> {
    parts: StoreComponents,
    events: Arc<Mutex<Vec<StoreEvent>>>,
    next: u64,
    /// A checkpoint that found no space for the state of the replicas.
    waiting: Option<ApplyJob>,
    /// A durable checkpoint that [`Rig::apply_one_turn`] has not finished.
    publishing: Option<Publication>,
}

fn handle(disk: &MemDisk) -> Arc<dyn Disk> {
    Arc::new(disk.clone())
}

impl<const TABLE: bool> RigOf<TABLE> {
    /// The files that say what the slots hold.
    const MAP_FILES: &[&str] = if TABLE { &super::table::FILES } else { &["map"] };

    fn try_open(disk: &MemDisk, options: &StoreOptions) -> Result<Self, OpenError> {
        let events = Arc::new(Mutex::new(Vec::new()));
        let sink = events.clone();
        let reporter = Reporter(Arc::new(move |e| sink.lock().unwrap().push(e)));
        let mut rng = SeededRng::new(1);
        let options = &StoreOptions { allows_table: TABLE, ..*options };
        let parts = open::open(&handle(disk), options, owner(), &mut rng, &reporter)?;
        Ok(Self { parts, events, next: 1, waiting: None, publishing: None })
    }

    fn open(disk: &MemDisk) -> Self {
        Self::try_open(disk, &SMALL).unwrap()
    }

    /// A store with one block in each of the four parts of three chunks.
    fn with_twelve_slots(disk: &MemDisk) -> Self {
        let mut rig = Self::open(disk);
        rig.append((0..12).map(|part| fill(part / 4, part % 4 * 256, 1, 1))).unwrap();
        rig.checkpoint().unwrap();
        rig
    }

    fn append(&mut self, records: impl IntoIterator<Item = Record>) -> Result<(), NoSpace> {
        self.append_as(records, false)
    }

    /// `kept`: the records may use the reserve.
    fn append_as(
        &mut self,
        records: impl IntoIterator<Item = Record>,
        kept: bool,
    ) -> Result<(), NoSpace> {
        let mut numbered: Vec<_> =
            (self.next..).zip(records).map(|(seq, record)| (JournalSeq(seq), record)).collect();
        let count = numbered.len() as u64;
        let is_first = self.parts.shared.lock().map.grown() == 0;
        let mut taken = self.parts.shared.append(&mut numbered, kept);
        // Most tests are not about the first step of the file.
        while is_first && taken == Err(NoSpace::Soon) && self.grow() {
            taken = self.parts.shared.append(&mut numbered, kept);
        }
        taken?;
        self.next += count;
        Ok(())
    }

    fn step(&mut self) -> Result<CommitStep, StoreFailure> {
        self.parts.committer.step()
    }

    /// Checks that every slot ever allocated is either free or in use, and not both.
    fn check_slots(&self) {
        let state = self.parts.shared.lock();
        let claimed = |slot: u32| state.has_claim(slot);
        for (slot, free, mapped) in state.map.census() {
            let held = u32::from(mapped > 0 || claimed(slot)) + u32::from(free);
            // A checkpoint holds the slots that it has allocated and not published.
            let is_held = held == 1 || (held == 0 && self.publishing.is_some());
            assert!(is_held, "slot {slot}: free {free}, mapped {mapped}, {}", claimed(slot));
            assert!(mapped < 2, "slot {slot} belongs to {mapped} parts");
        }
    }

    /// Grows the data file if that was requested.
    fn grow(&mut self) -> bool {
        let sink = self.events.clone();
        let reporter = Reporter(Arc::new(move |e| sink.lock().unwrap().push(e)));
        self.parts.shared.grow_if_requested(&reporter)
    }

    /// Runs a waiting checkpoint; `false` if there is none, or no space for it.
    fn apply(&mut self) -> Result<bool, StoreFailure> {
        if self.publishing.is_some() {
            while self.apply_one_turn()? {}
            return Ok(true);
        }
        let waiting = self.waiting.take().or_else(|| self.parts.applier.take_job());
        let Some(job) = waiting else { return Ok(false) };
        let done = self.parts.applier.run(&job)?;
        self.waiting = (!done).then_some(job);
        Ok(done)
    }

    /// Journals all that was appended, and a checkpoint after it, which is not applied yet.
    fn begin_checkpoint(&mut self) {
        self.settle().unwrap();
        self.parts.shared.lock().checkpoint_wanted = true;
        while self.step().unwrap() == CommitStep::Wrote {}
    }

    fn used_slots(&self) -> u32 {
        self.parts.shared.lock().space().used_slots
    }

    /// Makes a waiting checkpoint durable, or publishes one part of it, or finishes it. Returns whether it goes on.
    fn apply_one_turn(&mut self) -> Result<bool, StoreFailure> {
        if let Some(mut publication) = self.publishing.take() {
            if publication.install(&mut self.parts.shared.lock(), 0) {
                publication.finish(&self.parts.applier);
            } else {
                publication.install(&mut self.parts.shared.lock(), 1);
                self.publishing = Some(publication);
            }
        } else if let Some(job) = self.waiting.take().or_else(|| self.parts.applier.take_job()) {
            self.publishing = self.parts.applier.write(&job)?;
            self.waiting = self.publishing.is_none().then_some(job);
        }
        Ok(self.publishing.is_some())
    }

    /// Sets the size at which the replica state moves to the state files.
    fn outgrow_at(&mut self, bytes: u64) {
        self.parts.committer.share = bytes;
        self.parts.committer.share_at_need = bytes;
    }

    /// Writes and applies until there is nothing left to do.
    fn settle(&mut self) -> Result<(), StoreFailure> {
        loop {
            if self.step()? == CommitStep::Wrote || self.apply()? {
                continue;
            }
            return Ok(());
        }
    }

    /// Requests a checkpoint and runs everything.
    fn checkpoint(&mut self) -> Result<(), StoreFailure> {
        self.settle()?;
        self.parts.shared.lock().checkpoint_wanted = true;
        self.settle()
    }

    /// Takes a conversion or a renewal of the table one step further, like the threads. Returns whether there was one.
    fn tend_table(&mut self) -> Result<bool, StoreFailure> {
        self.parts.shared.tend_conversion()?;
        let has_work = self.parts.shared.lock().table_has_work();
        self.parts.shared.lock().checkpoint_wanted |= has_work;
        self.settle().map(|()| has_work)
    }

    fn convert(&mut self) -> Result<(), StoreFailure> {
        self.parts.shared.lock().allow_table();
        while self.tend_table()? {}
        Ok(())
    }

    fn durable(&self) -> u64 {
        let seqs = self.events.lock().unwrap();
        let seqs = seqs.iter().filter_map(|e| match e {
            StoreEvent::Durable(seq) => Some(seq.0),
            _ => None,
        });
        seqs.max().unwrap_or(0)
    }

    fn read(&mut self, n: u32, first: u32, count: u32) -> Result<BlockData, ReadError> {
        let range = BlockRange::new(first, count);
        let request = ReadRequest { ticket: 5, chunk: chunk(n), range, status_only: false };
        let status_only = ReadRequest { status_only: true, ..request };
        let ResolvedRead::Memory(status) =
            StoreShared::begin_read(&mut self.parts.shared.lock(), status_only)
        else {
            panic!("a status query needs the disk")
        };
        let resolved = StoreShared::begin_read(&mut self.parts.shared.lock(), request);
        let data = match resolved {
            ResolvedRead::Memory(data) => data,
            ResolvedRead::Disk(job) => self.parts.reader.run(vec![job]).remove(0).result?,
        };
        assert_eq!(data.range, range);
        assert_eq!(data.check(), Ok(()));
        assert_eq!(status.written(), data.written(), "the status query matches the read");
        Ok(data)
    }

    /// All blocks of three chunks; verifies every checksum.
    fn blocks(&mut self) -> Result<Blocks, ReadError> {
        let mut out = Blocks::new();
        for n in 0..3 {
            for first in (0..CHUNK_BLOCKS).step_by(256) {
                let data = self.read(n, first, 256)?;
                for (block, bytes) in data.iter() {
                    let Some((sum, bytes)) = bytes else { continue };
                    assert_eq!(crc32c::crc32c(&bytes), sum);
                    // Compare slices: single bytes would take most of a test's time.
                    assert!(bytes[1..] == bytes[..BLOCK_SIZE - 1], "a torn block");
                    out.insert((n, block), bytes[0]);
                }
            }
        }
        Ok(out)
    }
}
