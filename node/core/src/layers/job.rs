//! A job: reads, one at a time, and then stages of writes. A refusal ends it.

use super::copies::{load_table, plan_first_copies, with_mask_copies};
use super::masks::mask_with;
use super::merge::MergeStep;
use super::walk::LayerWalk;
use super::{ChunkLayers, FULL, LayerContext, LayerRequest, TRY_AGAIN};
use crate::volume_queues::QueuedIo;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use ashlar_types::layers::{Lanes, LayerTable, by_mask_block};
use ashlar_types::message::data::{DataMessage, Refusal, RequestFence};
use ashlar_types::message::layers::LayerOutcome;
use ashlar_types::ranges::without;
use ashlar_types::{BlockData, BlockRange, RequestId};

/// Most writes of a job that are in flight.
const WRITES_MAX: usize = 16;

/// The read that a job needs next.
#[derive(Clone, Debug)]
pub(super) enum LayerFetch {
    Content(BlockRange),
    /// The content of a range, or of one of the ranges below it: see [`LayerRequest::below`].
    Topmost(BlockRange, Vec<BlockRange>),
    Status(BlockRange),
}

/// What a job has read.
#[derive(Debug, Default)]
pub(super) struct LayerReads {
    content: BTreeMap<BlockRange, BlockData>,
    unreadable: BTreeSet<BlockRange>,
    pub(super) written: Option<Vec<BlockRange>>,
}

impl LayerReads {
    pub(super) fn content(&self, range: BlockRange) -> Result<&BlockData, LayerFetch> {
        self.content.get(&range).ok_or(LayerFetch::Content(range))
    }

    /// For the jobs that go on after damage: `None` if the range cannot be read.
    pub(super) fn readable(&self, range: BlockRange) -> Result<Option<&BlockData>, LayerFetch> {
        if self.unreadable.contains(&range) { Ok(None) } else { self.content(range).map(Some) }
    }

    fn take(&mut self, answer: DataMessage) {
        match answer {
            DataMessage::ReadDone { data, .. } => drop(self.content.insert(data.range, data)),
            DataMessage::BlockStatusReply { written, .. } => self.written = Some(written),
            _write_done => {}
        }
    }
}

/// The writes of a stage begin once all earlier ones are committed.
pub(super) type WriteStages = VecDeque<Vec<BlockData>>;

#[derive(Debug)]
pub(super) enum LayerWork {
    /// With the version of its table.
    Read(u64, LayerWalk),
    Write(BlockData),
    /// A write with holes, to a lane that has a parent.
    Trim(u8, BlockData),
    Load,
    Store(LayerTable, WriteStages),
    /// Gives the masks their first copies, and then stores this table.
    StoreWithCopies(LayerTable),
    /// Rewrites a block of a mask from its copy.
    RepairMask(BlockRange),
    Merge(MergeStep),
}

#[derive(Debug)]
pub(super) struct LayerJob {
    /// The client's own, so that the primary fences each step.
    stamp: RequestFence,
    client: Option<QueuedIo>,
    range: BlockRange,
    work: LayerWork,
    fetched: LayerReads,
    /// The blocks whose content it waits for, and whether it has asked for their copy instead.
    reading: Option<(BlockRange, bool)>,
    /// The version of the masks when its last read began.
    read_under: u64,
    /// `None` while it reads.
    writes: Option<WriteStages>,
    unanswered: usize,
    refusal: Option<Refusal>,
}

impl LayerJob {
    pub(super) fn new(
        stamp: RequestFence,
        client: Option<QueuedIo>,
        range: BlockRange,
        work: LayerWork,
    ) -> Self {
        Self {
            stamp,
            client,
            range,
            work,
            fetched: LayerReads::default(),
            reading: None,
            read_under: 0,
            writes: None,
            unanswered: 0,
            refusal: None,
        }
    }

    pub(super) const fn is_running(&self) -> bool {
        self.unanswered > 0
    }

    pub(super) fn abandon_if(&mut self, is_meant: impl Fn(&QueuedIo) -> bool) -> Option<QueuedIo> {
        self.client.take_if(|io| is_meant(io)).inspect(|_| self.refusal = Some(TRY_AGAIN))
    }

    fn send_next_writes(&mut self, id: RequestId, out: &mut Vec<LayerRequest>) {
        let Some(stage) = self.writes.iter_mut().flatten().find(|stage| !stage.is_empty()) else {
            return;
        };
        self.unanswered = stage.len().min(WRITES_MAX);
        let stamp = self.stamp;
        let write = |data| DataMessage::Write { id, stamp, data }.into();
        out.extend(stage.drain(..self.unanswered).map(write));
    }

    fn send_read(&mut self, id: RequestId, fetch: LayerFetch, out: &mut Vec<LayerRequest>) {
        let stamp = self.stamp;
        self.unanswered = 1;
        out.push(match fetch {
            LayerFetch::Content(range) => {
                self.reading = Some((range, false));
                DataMessage::Read { id, stamp, range }.into()
            }
            LayerFetch::Topmost(range, below) => {
                LayerRequest { message: DataMessage::Read { id, stamp, range }, below }
            }
            LayerFetch::Status(range) => DataMessage::BlockStatus { id, stamp, range }.into(),
        });
    }
}

/// Masks first: a hole that is not masked shows the parent.
fn plan_trim(
    lanes: Lanes,
    lane: u8,
    data: &BlockData,
    fetched: &LayerReads,
) -> Result<WriteStages, LayerFetch> {
    let mask = |part: BlockRange| Ok((part, fetched.content(lanes.mask(lane, part.first))?));
    let old = by_mask_block(data.range).map(mask).collect::<Result<Vec<_>, _>>()?;
    let written = data.written();
    let masks =
        old.into_iter().filter_map(|(part, old)| mask_with(old, &without(part, &written), true));
    let punch = BlockData { range: lanes.in_lane(lane, data.range), ..data.clone() };
    Ok([masks.collect(), [punch].into()].into())
}

impl ChunkLayers {
    /// Whether a plain write to this range is under way.
    pub(super) fn is_written(&self, range: BlockRange) -> bool {
        self.jobs
            .values()
            .any(|job| matches!(job.work, LayerWork::Write(_)) && job.range.overlaps(range))
    }

    pub(super) fn start(&mut self, job: LayerJob, context: &mut LayerContext<'_>) {
        self.last_job = self.last_job.wrapping_add(1);
        let (locks, range) =
            (!matches!(job.work, LayerWork::Read(..) | LayerWork::Write(_)), job.range);
        self.jobs.insert(self.last_job, job);
        if locks {
            assert!(
                self.lock.replace((self.last_job, range)).is_none(),
                "two jobs change layers at once"
            );
        }
        if !(locks && self.is_written(range)) {
            self.run(self.last_job, context);
        }
    }

    /// Takes the primary's answer to a request of this job.
    pub(crate) fn on_answer(
        &mut self,
        number: u32,
        answer: DataMessage,
        context: &mut LayerContext<'_>,
    ) {
        let (id, has_copies) = (self.request_id(number), self.has_copies());
        let Some(job) = self.jobs.get_mut(&number) else { return };
        let is_damage =
            matches!(answer, DataMessage::Refused { refusal: Refusal::Unreadable(_), .. });
        let answer = match (job.reading.take(), answer) {
            (Some((range, _)), _)
                if is_damage
                    && matches!(job.work, LayerWork::Load | LayerWork::StoreWithCopies(_)) =>
            {
                job.fetched.unreadable.insert(range);
                job.unanswered = 0;
                return self.run(number, context);
            }
            (Some((mask, false)), _)
                if is_damage
                    && has_copies
                    && let Some(range) = self.lanes.mask_copy(mask) =>
            {
                job.reading = Some((mask, true));
                let read = DataMessage::Read { id, stamp: job.stamp, range };
                return context.out.requests.push(read.into());
            }
            (Some((mask, true)), DataMessage::ReadDone { data, .. }) if data.data.is_empty() => {
                // If the mask was emptied between the two reads, its original can be read again.
                let is_unchanged = self.masks.is_settled() && self.masks.version == job.read_under;
                let refusal = if is_unchanged { Refusal::Unreadable(mask) } else { TRY_AGAIN };
                DataMessage::Refused { id, refusal }
            }
            (Some((mask, true)), DataMessage::ReadDone { data, .. }) => {
                if !matches!(job.work, LayerWork::RepairMask(_)) {
                    self.damaged_mask = Some(mask);
                }
                DataMessage::ReadDone { id, data: BlockData { range: mask, ..data } }
            }
            (_, answer) => answer,
        };
        match (answer, &mut job.work) {
            (DataMessage::Refused { refusal, .. }, work) => {
                let goes_on = match work {
                    LayerWork::Read(_, walk) if is_damage => walk.avoid_hidden_blocks(),
                    _ => false,
                };
                if !goes_on {
                    job.refusal = Some(refusal);
                }
            }
            (answer, LayerWork::Read(_, walk)) => walk.take(answer, self.lanes, &mut self.masks),
            (answer, _) => job.fetched.take(answer),
        }
        job.unanswered -= 1;
        if job.unanswered == 0 {
            self.run(number, context);
        }
    }

    fn request_id(&self, job: u32) -> RequestId {
        RequestId(u64::from(self.number) << 32 | u64::from(job))
    }

    fn has_copies(&self) -> bool {
        self.table.as_ref().is_some_and(LayerTable::has_copies)
    }

    /// Sends a job's next requests, or ends it.
    pub(super) fn run(&mut self, number: u32, context: &mut LayerContext<'_>) {
        let (id, has_copies, lanes) = (self.request_id(number), self.has_copies(), self.lanes);
        let Some(job) = self.jobs.get_mut(&number) else { unreachable!("job {number} has ended") };
        if job.refusal.is_none() && job.writes.is_none() {
            let plan = match (&mut job.work, &self.table) {
                (LayerWork::Read(version, walk), Some(table)) if *version == self.version => {
                    walk.next(lanes, table, &self.masks).map_or(Ok(WriteStages::new()), Err)
                }
                (LayerWork::Read(..), _) => Ok(WriteStages::new()),
                (LayerWork::Write(data), _) => Ok([[data.clone()].into()].into()),
                (LayerWork::Store(_, writes), _) => Ok(core::mem::take(writes)),
                (LayerWork::StoreWithCopies(table), _) => {
                    plan_first_copies(lanes, table, &job.fetched)
                }
                (LayerWork::RepairMask(mask), _) => {
                    job.fetched.content(*mask).map(|data| [[data.clone()].into()].into())
                }
                (LayerWork::Trim(lane, data), _) => plan_trim(lanes, *lane, data, &job.fetched),
                (LayerWork::Load, _) => {
                    load_table(lanes, false, &job.fetched).map(|_| WriteStages::new())
                }
                (LayerWork::Merge(step), _) => step.plan(lanes, job.range, &job.fetched),
            };
            match plan {
                Ok(stages) => {
                    let masks = stages
                        .iter()
                        .flatten()
                        .filter(|write| write.range.first > lanes.table().first);
                    masks.for_each(|write| self.masks.begin_change(write.range));
                    let copies_masks = has_copies && !matches!(job.work, LayerWork::Write(_));
                    job.writes =
                        Some(if copies_masks { with_mask_copies(lanes, stages) } else { stages });
                }
                Err(fetch) => {
                    job.read_under = self.masks.version;
                    return job.send_read(id, fetch, &mut context.out.requests);
                }
            }
        }
        if job.refusal.is_none() {
            job.send_next_writes(id, &mut context.out.requests);
        }
        if !job.is_running()
            && let Some(job) = self.jobs.remove(&number)
        {
            if self.lock.take_if(|(holder, _)| *holder == number).is_some() {
                self.masks.end_changes();
            }
            self.finish(job, context);
        }
    }

    fn finish(&mut self, job: LayerJob, context: &mut LayerContext<'_>) {
        match (job.work, job.client, job.refusal) {
            (_, Some(io), Some(refusal)) => context.out.refuse(&io, refusal),
            (LayerWork::Read(version, _), Some(io), None) if version != self.version => {
                self.on_request(io, context)
            }
            (LayerWork::Read(_, walk), Some(io), None) => {
                context.out.replies.push((io.connection, walk.answer(io.id, job.range)));
            }
            (_, Some(io), None) => {
                context.out.replies.push((io.connection, DataMessage::WriteDone { id: io.id }))
            }
            (LayerWork::Merge(step), _, refusal) => {
                self.on_merge_step(job.range, &step, refusal.is_none(), context.now)
            }
            (LayerWork::Load, _, None) => {
                let has_base = context.config.layout().has_base();
                let Ok(loaded) = load_table(self.lanes, has_base, &job.fetched) else {
                    unreachable!("the table was read")
                };
                (self.is_stored, self.needs_repair) = (loaded.is_stored, loaded.needs_repair);
                self.is_repair_due = loaded.needs_repair;
                self.set_table(loaded.table);
                if self.table.is_none() {
                    self.on_table_refused(&Refusal::Unreadable(self.lanes.table()), context);
                }
            }
            (LayerWork::Store(table, _) | LayerWork::StoreWithCopies(table), _, None) => {
                (self.is_stored, self.needs_repair) = (true, false);
                self.set_table(Some(table));
            }
            (LayerWork::Store(table, _), _, Some(refusal)) => {
                // The copy may have been written.
                self.needs_repair |= self.is_stored && table.has_copies();
                self.on_table_refused(&refusal, context)
            }
            (LayerWork::StoreWithCopies(_), _, Some(refusal)) => {
                self.on_table_refused(&refusal, context);
                // Only a new read tells whether the copy was written.
                self.set_table(None);
            }
            (LayerWork::Load, _, Some(refusal)) => self.on_table_refused(&refusal, context),
            (
                LayerWork::Read(..)
                | LayerWork::Write(_)
                | LayerWork::Trim(..)
                | LayerWork::RepairMask(_),
                None,
                _,
            ) => {}
        }
    }

    /// Clients and the leader try again by themselves.
    fn on_table_refused(&mut self, refusal: &Refusal, context: &mut LayerContext<'_>) {
        if *refusal != FULL {
            // A write that is refused for its generation may still be committed.
            self.set_table(None);
        } else if !self.is_stored && self.table.is_some() {
            self.report(LayerOutcome::NoSpace, context);
        }
        (self.order, self.may_merge) = (None, false);
        let is_theirs = matches!(refusal, Refusal::NotReady(_) | Refusal::Unreadable(_));
        for io in self.take_waiting(|_| true) {
            context.out.refuse(&io, if is_theirs { refusal.clone() } else { TRY_AGAIN });
        }
    }
}
