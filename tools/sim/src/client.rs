//! The simulated client: the real client core under a random workload.

pub(crate) mod attached;
pub(crate) mod clone;
pub(crate) mod connections;
pub(crate) mod content;
mod locality;
pub(crate) mod observer;

use crate::checker::effects::ReplyCounts;
use crate::checker::{BlockKey, CELLS, CellVersions, Checker};
use crate::client::content::{CellSpan, WrittenContent, bytes_in};
use crate::scenario::ClientLoad;
use ashlar_client_core::{
    ClientEffect, ClientInput, ClientOutbox, Content, Fence, Io, OpError, OpId, VolumeCore,
    VolumeSettings,
};
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_types::limit::{CHUNK_BYTES_MIN, IO_BLOCKS_MAX};
use ashlar_types::message::data::DataMessage;
use ashlar_types::{
    BLOCK_SIZE, BlockRange, ChunkConfig, ChunkId, ChunkIndex, Generation, Geometry, SessionId, Time,
};
use bytes::BytesMut;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum time between two submissions of a client that keeps its queue full.
const WORK_MAX: Duration = Duration::from_millis(3);

#[derive(Debug)]
enum PendingIo {
    Read { span: CellSpan, floors: Vec<CellVersions> },
    Write { span: CellSpan, versions: Vec<u64>, zeroes: bool },
    Flush,
}

impl PendingIo {
    const fn is_write(&self) -> bool {
        matches!(self, Self::Write { .. })
    }
}

/// The client and its workload.
#[derive(Debug)]
pub(crate) struct SimClient {
    /// Number of the client. It is part of all that the client writes, so no two clients write the same bytes.
    number: usize,
    core: VolumeCore,
    rng: SeededRng,
    /// Draws which requests begin or end within a block, and where. A separate RNG, so that all other random numbers
    /// of a seed are the same with and without such requests.
    cell_rng: SeededRng,
    settings: VolumeSettings,
    load: ClientLoad,
    blocks: u64,
    /// Size in blocks before the volume grew for the first time.
    first_size: Option<u64>,
    chunk_blocks: u64,
    pending: BTreeMap<OpId, PendingIo>,
    begun: BTreeMap<OpId, Time>,
    answers: ReplyCounts,
    /// Highest latency of a write.
    longest_write: Duration,
    /// Latency of each request, if it is recorded.
    took: Option<Vec<Duration>>,
    next_op: u64,
    content: WrittenContent,
    /// No further requests are submitted.
    pub(crate) resting: bool,
    /// The volume may be attached elsewhere by force: the client may be fenced.
    pub(crate) may_be_fenced: bool,
    /// Its volume is deleted, or about to be: errors are allowed, and so is older content, but not content of
    /// other clients.
    pub(crate) gone: bool,
    fenced: bool,
    /// Blocks that are damaged in every replica: reads of them may fail.
    unreadable: BTreeSet<u64>,
}

impl SimClient {
    pub(crate) fn new(
        number: usize,
        settings: VolumeSettings,
        configs: Vec<ChunkConfig>,
        load: ClientLoad,
        seed: u64,
    ) -> Self {
        let blocks = settings.geometry.size_bytes() / BLOCK_SIZE as u64;
        let chunk_blocks = u64::from(settings.geometry.chunk_blocks());
        let kept = settings.clone();
        let mut retry_rng = SeededRng::stream(seed, "client retries");
        let chance = Box::new(move || retry_rng.next_u64());
        let sums = |blocks: &[u8]| ashlar_proto::checksum::of_blocks(blocks).collect();
        let core = VolumeCore::new(settings, configs, chance, sums);
        Self {
            number,
            core,
            rng: SeededRng::stream(seed, "client workload"),
            cell_rng: SeededRng::stream(seed, "client cells"),
            settings: kept,
            load,
            blocks,
            first_size: None,
            chunk_blocks,
            pending: BTreeMap::new(),
            begun: BTreeMap::new(),
            answers: ReplyCounts::default(),
            longest_write: Duration::ZERO,
            took: None,
            next_op: 0,
            content: WrittenContent::new(number),
            resting: false,
            may_be_fenced: false,
            gone: false,
            fenced: false,
            unreadable: BTreeSet::new(),
        }
    }

    pub(crate) fn handle(&mut self, now: Time, input: ClientInput, out: &mut ClientOutbox) {
        self.core.handle(now, input, out);
    }

    /// When the core wants its next tick, if anything is in progress.
    pub(crate) fn next_wake(&self, now: Time) -> Option<Time> {
        self.core.next_wake(now)
    }

    /// The configurations that it knows.
    pub(crate) fn configs(&self) -> Vec<ChunkConfig> {
        self.core.configs().cloned().collect()
    }

    /// Size of the volume as its core knows it.
    pub(crate) const fn geometry(&self) -> Geometry {
        self.core.geometry()
    }

    /// The volume has grown: the workload uses the new size.
    pub(crate) fn grown(&mut self) {
        self.settings.geometry = self.core.geometry();
        self.first_size.get_or_insert(self.blocks);
        self.blocks = self.settings.geometry.size_bytes() / BLOCK_SIZE as u64;
    }

    /// Generation of its attachment.
    pub(crate) const fn generation(&self) -> Generation {
        self.settings.generation
    }

    /// A client with the same load, for another volume.
    pub(crate) fn beside(
        &self,
        number: usize,
        settings: VolumeSettings,
        configs: Vec<ChunkConfig>,
        seed: u64,
    ) -> Self {
        Self { resting: self.resting, ..Self::new(number, settings, configs, self.load, seed) }
    }

    /// The next process of this client, or another client that takes over the volume. It knows what was written,
    /// and nothing about requests in progress.
    pub(crate) fn succeeded(
        &mut self,
        generation: Generation,
        first_session: SessionId,
        configs: Vec<ChunkConfig>,
        seed: u64,
    ) -> Self {
        let settings = VolumeSettings { generation, first_session, ..self.settings.clone() };
        let mut next = Self::new(self.number, settings, configs, self.load, seed);
        next.content = self.content.hand_over();
        next.unreadable = self.unreadable.clone();
        next.next_op = self.next_op;
        next.first_size = self.first_size;
        next.answers = self.answers;
        next.longest_write = self.longest_write;
        next.took = self.took.take();
        next.resting = self.resting;
        next.gone = self.gone;
        next
    }

    /// Highest write latency, including pending writes.
    pub(crate) fn longest_write(&self, now: Time) -> Duration {
        let writes = self.pending.iter().filter(|(_, pending)| pending.is_write());
        let begun = writes.filter_map(|(op, _)| self.begun.get(op));
        begun.map(|begun| now.since(*begun)).fold(self.longest_write, Duration::max)
    }

    /// Records the latency of each request from now on.
    pub(crate) fn keep_times(&mut self) {
        self.took = Some(Vec::new());
    }

    /// The recorded latencies.
    pub(crate) fn take_times(&mut self) -> Vec<Duration> {
        self.took.take().unwrap_or_default()
    }

    /// A block of its volume, as the checker knows it.
    pub(crate) const fn block(&self, number: u64) -> BlockKey {
        BlockKey { client: self.number, number }
    }

    /// Blocks of a chunk, as the checker knows them.
    pub(crate) fn blocks_of(
        &self,
        chunk: ChunkIndex,
    ) -> impl Iterator<Item = BlockKey> + Clone + use<> {
        let (client, first) = (self.number, u64::from(chunk.0) * self.chunk_blocks);
        (first..first + self.chunk_blocks).map(move |number| BlockKey { client, number })
    }

    /// Blocks of a chunk.
    pub(crate) const fn chunk_blocks(&self) -> u64 {
        self.chunk_blocks
    }

    /// Whether a write that was sent has not been acknowledged to the user.
    pub(crate) fn is_unanswered(&self, write: &DataMessage, checker: &Checker) -> bool {
        let DataMessage::Write { stamp, data, .. } = write else { return false };
        let first = u64::from(stamp.chunk.index.0) * self.chunk_blocks;
        // The unchanged part of an unaligned write may have been acknowledged before.
        let is_newer = |(version, floor): (&u64, &u64)| version > floor;
        data.iter().all(|(block, content)| {
            let Some((_, bytes)) = content else { return false };
            let block = first + u64::from(block);
            let floor = checker.read_floor(self.block(block));
            // Zeroes may be those of an older write, which was acknowledged: they prove nothing.
            let versions = self.content.versions_of(block, &[0; CELLS], Some(&bytes));
            versions.is_some_and(|versions| versions.iter().zip(&floor).any(is_newer))
        })
    }

    /// Number of requests in progress.
    pub(crate) fn unfinished(&self) -> usize {
        self.pending.len()
    }

    /// Counts about its requests.
    pub(crate) const fn answers(&self) -> ReplyCounts {
        self.answers
    }

    /// The content that it has written.
    pub(crate) const fn content(&self) -> &WrittenContent {
        &self.content
    }

    /// Blocks that it has ever fully zeroed.
    pub(crate) fn zeroed_blocks(&self) -> impl Iterator<Item = (ChunkId, u32)> {
        let volume = self.settings.volume;
        let split = move |block: u64| {
            let index = ChunkIndex(u32::try_from(block / self.chunk_blocks).ok()?);
            Some((ChunkId { volume, index }, u32::try_from(block % self.chunk_blocks).ok()?))
        };
        self.content.zeroed_blocks().filter_map(split)
    }

    /// Number of pairs of writes in progress that overlap.
    pub(crate) fn overlapping_writes(&self) -> u64 {
        let writes: Vec<(u64, u64)> = self
            .pending
            .values()
            .filter_map(|pending| match pending {
                PendingIo::Write { span, .. } => Some((span.first, span.first + span.count)),
                PendingIo::Read { .. } | PendingIo::Flush => None,
            })
            .collect();
        let later = |at: usize| writes.get(at + 1..).unwrap_or_default();
        let pairs = writes.iter().enumerate().map(|(at, (first, end))| {
            later(at).iter().filter(|(other, until)| other < end && first < until).count() as u64
        });
        pairs.sum()
    }

    /// Chunks that a request in progress waits for. Requests to several chunks do not count: one chunk of them may
    /// be lost.
    pub(crate) fn waits_for(&self) -> BTreeSet<ChunkId> {
        let chunk = |span: &CellSpan| {
            let (first, last) = (span.first, span.first + span.count - 1);
            let index = ChunkIndex(u32::try_from(first / self.chunk_blocks).ok()?);
            let alone = first / self.chunk_blocks == last / self.chunk_blocks;
            alone.then_some(ChunkId { volume: self.settings.volume, index })
        };
        let pending = self.pending.values();
        pending
            .filter_map(|pending| match pending {
                PendingIo::Read { span, .. } | PendingIo::Write { span, .. } => chunk(span),
                // A flush waits for all writes.
                PendingIo::Flush => None,
            })
            .filter(|_| !self.gone)
            .collect()
    }

    /// Human-readable status of the client and its requests in flight.
    pub(crate) fn describe(&self) -> String {
        format!("{:?} {:?}", self.core.status(), self.pending)
    }

    /// Longest time until the next submission.
    pub(crate) fn pace(&self) -> Duration {
        let each =
            |per_second: u64| Duration::from_secs(2) / u32::try_from(per_second).unwrap_or(1);
        self.load.per_second.map_or(WORK_MAX, each)
    }

    /// Submits the next requests of the workload.
    pub(crate) fn work(&mut self, now: Time, checker: &mut Checker, out: &mut ClientOutbox) {
        let mut wanted = if self.load.per_second.is_some() { 1 } else { self.load.depth };
        while wanted > 0
            && !(self.resting || self.fenced)
            && self.pending.len() < self.load.depth
            && self.core.has_room()
        {
            wanted -= 1;
            self.next_op += 1;
            let op = OpId(self.next_op);
            let count = 1 + self.rng.below(self.load.blocks_max);
            // A few hot blocks, so that writes overlap often.
            let hot = self.rng.chance(1, 2);
            let span = if hot { self.load.hot_blocks } else { self.load.used_blocks };
            let starts = span.min(self.blocks).saturating_sub(count).max(1);
            let first = self.rng.below(starts);
            let is_beyond = self.first_size.is_some_and(|size| first + count > size);
            self.answers.beyond += u64::from(is_beyond);
            let span = self.draw_cells(first, count);
            let ClientLoad { reads, zeroes, .. } = self.load;
            // With clocks too far apart, reads may be stale. An unaligned write would write such content back.
            let written = if checker.clocks_apart { CellSpan::aligned(first, count) } else { span };
            let (request, pending) = match self.rng.below(100) {
                drawn if drawn < reads => self.read(span, checker),
                drawn if drawn < reads + zeroes => {
                    let trimmed = self.draw_long_trim().unwrap_or(written);
                    self.zero(trimmed, checker)
                }
                drawn if drawn >= 95 => (Io::Flush, PendingIo::Flush),
                _ => self.write(written, checker),
            };
            self.pending.insert(op, pending);
            self.begun.insert(op, now);
            self.answers.most_open = self.answers.most_open.max(self.pending.len());
            self.core.handle(now, ClientInput::Submit { op, request }, out);
        }
    }

    /// Draws whether a zeroing becomes a long trim, and its blocks. Half of them start at the hot blocks.
    fn draw_long_trim(&mut self) -> Option<CellSpan> {
        if self.load.long_trims == 0 || self.rng.below(100) >= self.load.long_trims {
            return None;
        }
        let blocks = self.blocks.min(self.load.used_blocks);
        let (least, most) = (u64::from(IO_BLOCKS_MAX) + 1, CHUNK_BYTES_MIN / BLOCK_SIZE as u64);
        let count = (least + self.rng.below(most - least + 1)).min(blocks);
        let first = if self.rng.chance(1, 2) { 0 } else { self.rng.below(blocks - count + 1) };
        Some(CellSpan::aligned(first, count))
    }

    /// Draws where a request to these blocks begins and ends.
    fn draw_cells(&mut self, first: u64, count: u64) -> CellSpan {
        let mut span = CellSpan::aligned(first, count);
        if self.load.unaligned > 0 && self.cell_rng.below(100) < self.load.unaligned {
            let mut cell = || usize::try_from(self.cell_rng.below(CELLS as u64)).unwrap_or(0);
            (span.from, span.to) = (cell(), cell() + 1);
            if count == 1 {
                span.to = span.to.max(span.from + 1);
            }
        }
        span
    }

    fn read(&self, span: CellSpan, checker: &Checker) -> (Io, PendingIo) {
        let floors =
            span.blocks().map(|(block, _)| checker.read_floor(self.block(block))).collect();
        let len = u32::try_from(span.len()).unwrap_or(u32::MAX);
        (Io::Read { offset: span.offset(), len }, PendingIo::Read { span, floors })
    }

    fn zero(&mut self, span: CellSpan, checker: &mut Checker) -> (Io, PendingIo) {
        let mut versions = Vec::new();
        for (block, cells) in span.blocks() {
            let version = checker.write_submitted(self.block(block));
            self.content.zero(block, cells, version);
            versions.push(version);
        }
        let request = Io::Zero { offset: span.offset(), len: span.len() };
        (request, PendingIo::Write { span, versions, zeroes: true })
    }

    fn write(&self, span: CellSpan, checker: &mut Checker) -> (Io, PendingIo) {
        let mut data = BytesMut::with_capacity(usize::try_from(span.len()).unwrap_or(0) + 8);
        let mut versions = Vec::new();
        for (block, cells) in span.blocks() {
            let version = checker.write_submitted(self.block(block));
            self.content.fill(block, cells, version, &mut data);
            versions.push(version);
        }
        let request = Io::Write { offset: span.offset(), data: data.freeze() };
        (request, PendingIo::Write { span, versions, zeroes: false })
    }

    /// Checks the reply to a request.
    pub(crate) fn completed(
        &mut self,
        now: Time,
        op: OpId,
        result: Result<Content, OpError>,
        checker: &mut Checker,
    ) {
        let begun = self.begun.remove(&op);
        if let Some(begun) = begun {
            self.answers.longest = self.answers.longest.max(now.since(begun));
            self.answers.all += 1;
            if self.pending.get(&op).is_some_and(PendingIo::is_write) {
                self.longest_write = self.longest_write.max(now.since(begun));
            }
            if let Some(took) = &mut self.took {
                took.push(now.since(begun));
            }
        }
        let Some(pending) = self.pending.remove(&op) else {
            checker.violated(now, "unknown content", format!("{op:?} completed twice"));
            return;
        };
        // A paused client may hear only after a salvage of what that has given up. Such a reply raises no floor.
        let given_up = match (&pending, begun) {
            (PendingIo::Read { span, .. } | PendingIo::Write { span, .. }, Some(begun)) => span
                .blocks()
                .map(|(block, _)| self.block(block))
                .filter_map(|block| {
                    Some((checker.salvaged_after(block, begun)?, block, checker.read_floor(block)))
                })
                .collect(),
            _ => Vec::new(),
        };
        match (pending, result) {
            (PendingIo::Read { span, floors }, Ok(content)) => {
                self.check_read(now, span, &floors, content, checker);
            }
            (PendingIo::Write { span, versions, zeroes }, Ok(_)) => {
                self.answers.zeroings += u64::from(zeroes);
                self.answers.unaligned += u64::from(!span.is_aligned());
                for ((block, cells), version) in span.blocks().zip(versions) {
                    checker.write_acknowledged(self.block(block), cells, version);
                }
            }
            (PendingIo::Flush, Ok(_)) => {}
            (PendingIo::Read { span, .. }, Err(OpError::Unreadable(range)))
                if self.names_damage(span, range) =>
            {
                checker.reads_refused += 1;
            }
            // An unaligned write fails if the rest of its block cannot be read.
            (PendingIo::Write { span, .. }, Err(OpError::Unreadable(range)))
                if !span.is_aligned() && self.names_damage(span, range) =>
            {
                checker.reads_refused += 1;
            }
            (_, Err(_)) if self.gone => {}
            (_, Err(OpError::Fenced(Fence::Generation { .. }))) if self.may_be_fenced => {
                // Another client takes over as soon as the attach call returns.
                self.fenced = true;
            }
            (pending, result) => {
                let detail = format!("{pending:?} ended with {result:?}");
                checker.violated(now, "error for a transient fault", detail);
            }
        }
        for (at, block, floor) in given_up {
            checker.may_be_older(at, block, &floor);
        }
    }

    fn check_read(
        &self,
        now: Time,
        span: CellSpan,
        floors: &[CellVersions],
        content: Content,
        checker: &mut Checker,
    ) {
        let bytes = content.into_bytes();
        if bytes.len() as u64 != span.len() {
            let detail = format!("{} bytes for {span:?}", bytes.len());
            checker.violated(now, "unknown content", detail);
        }
        let mut rest = &bytes[..];
        for ((block, cells), floor) in span.blocks().zip(floors) {
            let (shown, behind) = rest.split_at(bytes_in(&cells).min(rest.len()));
            rest = behind;
            let floor = if self.gone { &[0; CELLS] } else { floor };
            let versions = self.content.versions_in(block, cells.clone(), floor, Some(shown));
            checker.read_shows(now, self.block(block), cells, floor, versions.as_ref());
        }
    }

    /// A block is damaged in every replica: reads of it may fail.
    pub(crate) fn may_not_read(&mut self, chunk: ChunkId, block: u32) {
        let block = u64::from(chunk.index.0) * self.chunk_blocks + u64::from(block);
        self.unreadable.insert(block);
    }

    /// Whether a failed request included such a block, and the range in the error (counted within a chunk)
    /// contains it.
    fn names_damage(&self, span: CellSpan, range: BlockRange) -> bool {
        self.unreadable.range(span.first..span.first + span.count).any(|block| {
            let inside = u32::try_from(block % self.chunk_blocks).unwrap_or(u32::MAX);
            range.blocks().any(|named| named == inside)
        })
    }
}

/// Removes the completions from the core's effects, and returns them.
pub(crate) fn completions(out: &mut ClientOutbox) -> Vec<(OpId, Result<Content, OpError>)> {
    let mut done = Vec::new();
    out.retain_mut(|effect| match effect {
        ClientEffect::Complete { op, result } => {
            done.push((*op, core::mem::replace(result, Ok(Content::default()))));
            false
        }
        _ => true,
    });
    done
}
