//! The layers of a chunk at its primary (docs/internals/layers.md). It stands between clients and the primary, and is
//! itself a client of that: each step is an ordinary read or write, and begins when the step before is committed.
//!
//! - Every prefix of its writes leaves the content of each snapshot and of the head as it should be. So nothing is
//!   recovered after a failover or a salvage, and all state here ends with the primary's term.
//! - One job at a time changes masks, moves blocks or changes the table. Writes to its range wait. Reads never do.

mod copies;
mod job;
mod masks;
mod merge;
mod orders;
#[cfg(test)]
mod tests;
mod walk;

use crate::outbox::ConnectionId;
use crate::timing::NodeTiming;
use crate::volume_queues::QueuedIo;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use ashlar_types::layers::{BASE_NAME, Lanes, LayerTable, SnapshotSession};
use ashlar_types::level::{Feature, FeatureLevel};
use ashlar_types::limit::{BLOCK_STATUS_BLOCKS_MAX, IO_BLOCKS_MAX};
use ashlar_types::message::data::{DataMessage, NotReady, Refusal, RequestFence};
use ashlar_types::message::layers::{LayerReport, LayerStep};
use ashlar_types::{BlockData, BlockRange, ChunkConfig, SessionId, Time};
use job::{LayerJob, LayerWork};
use masks::MaskCache;
use merge::MergeCursor;
use walk::LayerWalk;

/// The connection under which layers use their primary.
pub(crate) const LAYERS: ConnectionId = ConnectionId(u64::MAX);
const OWN_SESSION: SessionId = SessionId(u64::MAX);
pub(crate) const TRY_AGAIN: Refusal = Refusal::NotReady(NotReady::OpeningTerm);
const FULL: Refusal = Refusal::NotReady(NotReady::QueueFull);

/// What the layers of a chunk see and do in one step.
pub(crate) struct LayerContext<'a> {
    pub(crate) now: Time,
    pub(crate) config: &'a ChunkConfig,
    pub(crate) timing: &'a NodeTiming,
    pub(crate) level: FeatureLevel,
    pub(crate) out: &'a mut LayerEffects,
}

/// A request of the layers for their primary.
#[derive(Debug)]
pub(crate) struct LayerRequest {
    pub(crate) message: DataMessage,
    /// For a read: the same blocks in the lower layers, from the top down. The answer may have the content of one of
    /// these ranges instead, if all ranges above it had no data at that moment.
    pub(crate) below: Vec<BlockRange>,
}

impl From<DataMessage> for LayerRequest {
    fn from(message: DataMessage) -> Self {
        Self { message, below: Vec::new() }
    }
}

#[derive(Debug, Default)]
pub(crate) struct LayerEffects {
    pub(crate) requests: Vec<LayerRequest>,
    pub(crate) replies: Vec<(ConnectionId, DataMessage)>,
    pub(crate) reports: Vec<LayerReport>,
}

impl LayerEffects {
    fn refuse(&mut self, io: &QueuedIo, refusal: Refusal) {
        let refusal = match refusal {
            Refusal::Unreadable(_) => Refusal::Unreadable(range_of(io)),
            other => other,
        };
        self.replies.push((io.connection, DataMessage::Refused { id: io.id, refusal }));
    }
}

#[derive(Debug)]
pub(crate) struct ChunkLayers {
    /// The upper half of the ids of its requests. The lower is the job.
    pub(crate) number: u32,
    lanes: Lanes,
    /// `None` until it is read, and after a change whose outcome is unknown.
    table: Option<LayerTable>,
    is_stored: bool,
    /// The two copies of the table may differ. Writes and merges wait until the table is stored again.
    needs_repair: bool,
    /// That repair has not been tried since the table was read.
    is_repair_due: bool,
    /// A block of a mask that was read from its copy, and is to be rewritten.
    damaged_mask: Option<BlockRange>,
    /// Counts its changes. A read that has begun under another table begins again.
    version: u64,
    masks: MaskCache,
    waiting: VecDeque<QueuedIo>,
    waiting_bytes: usize,
    jobs: BTreeMap<u32, LayerJob>,
    last_job: u32,
    /// The one job that is neither a read nor a plain write, and its range.
    lock: Option<(u32, BlockRange)>,
    order: Option<((u64, u64), LayerStep)>,
    /// A snapshot since whose `Hold` no write has begun, and until when writes wait for it.
    hold: Option<(u64, Time)>,
    merge: Option<MergeCursor>,
    /// The node lets few chunks merge at a time.
    pub(crate) may_merge: bool,
}

fn range_of(io: &QueuedIo) -> BlockRange {
    match &io.message {
        DataMessage::Read { range, .. } | DataMessage::BlockStatus { range, .. } => *range,
        DataMessage::Write { data, .. } => data.range,
        other => unreachable!("{other:?} is no request for a primary"),
    }
}

/// Whether a write of layers holds no new data of a client.
pub(crate) fn is_upkeep(stamp: RequestFence, range: BlockRange, config: &ChunkConfig) -> bool {
    stamp.session == OWN_SESSION
        || config.layout().lanes().is_some_and(|lanes| range.first >= lanes.table().first)
}

impl ChunkLayers {
    pub(crate) fn new(number: u32, lanes: Lanes) -> Self {
        Self {
            number,
            lanes,
            table: None,
            is_stored: false,
            needs_repair: false,
            is_repair_due: false,
            damaged_mask: None,
            version: 0,
            masks: MaskCache::default(),
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            jobs: BTreeMap::new(),
            last_job: 0,
            lock: None,
            order: None,
            hold: None,
            merge: None,
            may_merge: false,
        }
    }

    /// The lanes and the table, if that is loaded.
    pub(crate) fn layout(&self) -> Option<(Lanes, &LayerTable)> {
        Some((self.lanes, self.table.as_ref()?))
    }

    pub(crate) fn is_idle(&self) -> bool {
        !self.has_requests() && self.merge.is_none()
    }

    pub(crate) fn has_requests(&self) -> bool {
        !self.jobs.is_empty() || !self.waiting.is_empty()
    }

    pub(crate) fn on_request(&mut self, io: QueuedIo, context: &mut LayerContext<'_>) {
        let (range, bytes) = (range_of(&io), io.message.content_bytes());
        let blocks_max = match io.message {
            DataMessage::BlockStatus { .. } => BLOCK_STATUS_BLOCKS_MAX,
            DataMessage::Write { .. } if bytes == 0 => u32::MAX,
            _ => IO_BLOCKS_MAX,
        };
        if !(1..=blocks_max).contains(&range.count) || range.end() > self.lanes.visible {
            context.out.refuse(&io, Refusal::BadRequest);
        } else if !self.must_wait(&io, context.now) {
            self.begin(io, context);
        } else if self.waiting.len() < context.timing.waiting_max
            && self.waiting_bytes + bytes <= context.timing.chunk_bytes_max
        {
            self.waiting_bytes += bytes;
            self.waiting.push_back(io);
        } else {
            context.out.refuse(&io, FULL);
        }
    }

    fn must_wait(&self, io: &QueuedIo, now: Time) -> bool {
        let Some(table) = &self.table else { return true };
        let DataMessage::Write { data, .. } = &io.message else { return false };
        let has_holes = data.data_blocks() < data.range.count as usize;
        self.is_held(now)
            || self.needs_repair
            || self.lock.is_some_and(|(_, range)| has_holes || range.overlaps(data.range))
            // Once a clone is flattened, no table means lane 0.
            || (!self.is_stored && table.head() != 0)
    }

    fn is_held(&self, now: Time) -> bool {
        self.hold.is_some_and(|(_, until)| now < until)
    }

    fn begin(&mut self, io: QueuedIo, context: &mut LayerContext<'_>) {
        let Some(table) = &self.table else { unreachable!("a request has begun without a table") };

        let lane = match (&io.message, &mut self.merge) {
            (DataMessage::Write { .. }, _) if io.stamp.generation.is_readers() => {
                table.named(BASE_NAME)
            }
            (DataMessage::Write { data, .. }, Some(merge)) => {
                Some(merge.lane_for(table.head(), data.range))
            }
            _ => SnapshotSession::decode(io.stamp)
                .map_or(Some(table.head()), |it| table.named(it.name)),
        };
        let range = range_of(&io);
        let Some(lane) = lane else { return context.out.refuse(&io, Refusal::Unreadable(range)) };
        let work = match &io.message {
            DataMessage::Write { data, .. } => {
                self.hold = None;
                if data.data_blocks() < range.count as usize && table.parent(lane).is_some() {
                    LayerWork::Trim(lane, data.clone())
                } else {
                    LayerWork::Write(BlockData {
                        range: self.lanes.in_lane(lane, range),
                        ..data.clone()
                    })
                }
            }
            message => {
                let is_status = matches!(message, DataMessage::BlockStatus { .. });
                let walk =
                    LayerWalk::new(lane, range, is_status, context.config.layout().has_base());
                LayerWork::Read(self.version, walk)
            }
        };
        self.start(LayerJob::new(io.stamp, Some(io), range, work), context);
    }

    fn start_own(&mut self, range: BlockRange, work: LayerWork, context: &mut LayerContext<'_>) {
        let ChunkConfig { chunk, epoch, generation, .. } = *context.config;
        let stamp = RequestFence { chunk, epoch, generation, session: OWN_SESSION };
        self.start(LayerJob::new(stamp, None, range, work), context);
    }

    fn store(&mut self, table: LayerTable, is_revert: bool, context: &mut LayerContext<'_>) {
        // A chunk has no masks before its first table, so there is nothing else to copy.
        let begins_with_copies = !self.is_stored && context.level.allows(Feature::RedundantLayers);
        let table = if begins_with_copies { table.with_copies() } else { table };
        let writes = copies::table_writes(self.lanes, &table, is_revert);
        self.start_own(self.lanes.whole(), LayerWork::Store(table, writes), context);
    }

    fn set_table(&mut self, table: Option<LayerTable>) {
        let next = table.as_ref().and_then(LayerTable::next_merge);
        self.merge =
            self.merge.filter(|cursor| Some(cursor.merge) == next).or(next.map(MergeCursor::new));
        self.table = table;
        self.version += 1;
    }

    /// Begins whatever can begin now. Call it after every input.
    pub(crate) fn advance(&mut self, context: &mut LayerContext<'_>) {
        while let Some((number, range)) = self.lock {
            if self.jobs.get(&number).is_some_and(LayerJob::is_running) || self.is_written(range) {
                return;
            }
            self.run(number, context);
        }
        if self.table.is_some() {
            self.follow_order(context);
            let is_held = self.is_held(context.now);
            for io in self.take_waiting(|io| !(is_held && io.is_write())) {
                self.on_request(io, context);
            }
        }
        match &self.table {
            _ if self.lock.is_some() => {}
            None if self.waiting.is_empty() && self.order.is_none() => {}
            None => self.start_own(self.lanes.whole(), LayerWork::Load, context),
            Some(table) if (!self.is_stored || self.needs_repair) && !self.waiting.is_empty() => {
                self.store(table.clone(), false, context)
            }
            Some(_) if self.needs_repair || self.damaged_mask.is_some() => {
                self.start_repair(context)
            }
            Some(_) => self.continue_merge(context),
        }
    }

    fn take_waiting(&mut self, is_meant: impl Fn(&QueuedIo) -> bool) -> VecDeque<QueuedIo> {
        if self.waiting.is_empty() {
            return VecDeque::new();
        }
        let (taken, left) = self.waiting.drain(..).partition(is_meant);
        self.waiting = left;
        self.waiting_bytes = self.waiting.iter().map(|io| io.message.content_bytes()).sum();
        taken
    }

    /// Refuses some requests. A step that is under way keeps its place in the order, and no further one begins.
    pub(crate) fn refuse(
        &mut self,
        is_meant: impl Fn(&QueuedIo) -> bool,
        refusal: &Refusal,
        out: &mut LayerEffects,
    ) {
        let waiting = self.take_waiting(&is_meant);
        let running = self.jobs.values_mut().filter_map(|job| job.abandon_if(&is_meant));
        waiting.into_iter().chain(running).for_each(|io| out.refuse(&io, refusal.clone()));
    }
}
