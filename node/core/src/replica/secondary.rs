//! Replication at a secondary or a learner, which follow the primary.
//!
//! Rules, each with a test in `tests/cores/node` that fails without it:
//! - a lower epoch and a lower term are refused; an epoch is adopted before anything sent under it;
//! - writes are applied strictly in order; only the contiguous durable prefix is acknowledged;
//! - an opening is accepted only if this replica is complete to the position it rests on, and its
//!   ranges are journalled as uncommitted with it;
//! - a learner never overwrites a block that a later write touched, and takes copies only for the
//!   process and the fill that they were read for;
//! - a learner ignores the opening of an earlier fill than its own, and names its fill in every acknowledgement;
//! - a learner takes no content while its store is full, unless writes wait for it.

use super::{Replica, ReplicaRole};
use crate::context::{Context, ReadPurpose};
use crate::copy_pace::HeldAck;
use crate::copy_speed::{CopyAckTiming, CopyNumber};
use crate::durable::ReplicaDurable;
use crate::gate::Acknowledge;
use crate::primary::is_question;
use crate::ranges::{NewestWrites, covers, union};
use crate::record::Record;
use crate::restores::{EarlyAnnouncement, ReplicaEvidence};
use alloc::boxed::Box;
use alloc::vec::Vec;
use ashlar_types::level::Feature;
use ashlar_types::message::data::{DataMessage, PeerRefusal};
use ashlar_types::message::history_table::HistoryTable;
use ashlar_types::{
    BlockData, BlockRange, ChunkConfig, Epoch, Lsn, NodeId, ReplicaId, StartNumber, Term,
};

/// Number of progress reports to the control plane during a full copy of a chunk.
const REPORTS_PER_FILL: u64 = 32;

/// Volatile state of a secondary or learner.
#[derive(Debug, Default)]
pub(crate) struct Secondary {
    /// A learner's view of its fill. `None` after a restart, which invalidates earlier copies.
    receiving: Option<IncomingFill>,
}

#[derive(Debug)]
struct IncomingFill {
    base: Lsn,
    /// Last write to each block since the stream began.
    touched: NewestWrites,
    blocks_done: u32,
    /// The last write that was dropped because the store was full.
    declined: Option<Lsn>,
    is_required: bool,
}

impl IncomingFill {
    /// Records a write that would be declined. True once such a write is resent while still uncommitted: the primary
    /// has then proposed the promotion, waits for this replica, and sends it only what it would send a secondary.
    fn is_waited_for(&mut self, lsn: Lsn, committed: Lsn) -> bool {
        self.is_required |= self.declined.replace(lsn) == Some(lsn) && committed < lsn;
        self.is_required
    }
}

impl Secondary {
    pub(crate) fn blocks_done(&self) -> u32 {
        self.receiving.as_ref().map_or(0, |r| r.blocks_done)
    }
}

impl Replica {
    /// Handles a request from a primary.
    pub(super) fn on_request(
        &mut self,
        from: NodeId,
        request: DataMessage,
        table: Option<Box<HistoryTable>>,
        context: &mut Context<'_>,
    ) {
        if self.durable.suspect {
            self.refuse_as_suspect(from, &request, context);
            return;
        }
        let outcome = match request {
            DataMessage::Collect { config, term } => {
                self.on_collect(from, &config, (term, table), context)
            }
            DataMessage::Fetch { epoch, term, range, .. } => {
                self.on_fetch(from, epoch, term, range, context)
            }
            DataMessage::OpenTerm { epoch, term, base, overwrite, .. } => {
                self.on_open_term(from, epoch, (term, table), base, overwrite, context)
            }
            DataMessage::OpenLearner { config, base, learner_start } => {
                self.on_open_learner(from, &config, (base, table), learner_start, context)
            }
            DataMessage::Mirror { epoch, lsn, committed, data, .. } => {
                self.on_mirror(from, epoch, lsn, committed, data, context)
            }
            DataMessage::Committed { epoch, lsn, .. } => {
                let config = &self.durable.config;
                let is_from_primary = from == config.primary.node;
                if is_from_primary && epoch == config.epoch && lsn.term == self.durable.term {
                    self.note_committed(lsn, context);
                }
                self.check_announcement(
                    Some(EarlyAnnouncement { from, epoch, committed: lsn }),
                    context,
                );
                Ok(())
            }
            DataMessage::Confirm { epoch, term, round, .. } => {
                self.on_confirm(from, epoch, term, round, context)
            }
            DataMessage::Copy { epoch, read_at, learner_start, number, data, .. } => {
                let copy = CopyFrame { read_at, learner_start, number, data };
                self.on_copy(from, epoch, copy, context)
            }
            DataMessage::Compare { epoch, at, range, digest, .. } => {
                self.on_compare(from, (epoch, at), range, digest, context)
            }
            DataMessage::Recall { epoch, at, range, .. } => {
                self.on_recall(from, epoch, at, range, context)
            }
            _other => Ok(()),
        };
        if let Err(refusal) = outcome {
            let chunk = self.durable.config.chunk;
            context.send_ungated(from, DataMessage::PeerRefused { chunk, refusal });
        }
    }

    /// The fence: rejects messages that are not from the adopted epoch, or not from its primary.
    pub(super) fn fence_epoch(&self, from: NodeId, epoch: Epoch) -> Result<(), PeerRefusal> {
        let config = &self.durable.config;
        if epoch > config.epoch {
            return Err(PeerRefusal::NotAdopted(config.epoch));
        }
        if epoch < config.epoch || from != config.primary.node {
            return Err(PeerRefusal::LowerEpoch(Box::new(config.clone())));
        }
        if !matches!(self.role, ReplicaRole::Secondary(_)) {
            return Err(PeerRefusal::NotHeld);
        }
        Ok(())
    }

    /// Refuses a term below the one followed.
    pub(super) fn fence_term(&self, term: Term) -> Result<(), PeerRefusal> {
        if term < self.durable.term {
            return Err(PeerRefusal::LowerTerm(self.durable.term));
        }
        Ok(())
    }

    fn on_collect(
        &mut self,
        from: NodeId,
        config: &ChunkConfig,
        (term, table): (Term, Option<Box<HistoryTable>>),
        context: &mut Context<'_>,
    ) -> Result<(), PeerRefusal> {
        self.adopt(config, context);
        let (chunk, epoch) = (config.chunk, config.epoch);
        let held = &self.durable.config;
        if (epoch, from) == (held.epoch, held.primary.node)
            && config.is_sound_stale(self.durable.replica)
        {
            self.asked = Some((from, term));
            self.answer_collect(context);
            return Ok(());
        }
        self.fence_epoch(from, epoch)?;
        self.fence_term(term)?;
        if table.is_some_and(|table| ReplicaEvidence::is_behind(&self.durable, &table)) {
            self.mark_rolled_back(from, from, context);
            self.take_role(context);
            return Ok(());
        }
        if term > self.durable.term {
            context.persist(&mut self.durable, Record::FollowTerm { chunk, term });
        }
        self.asked = Some((from, term));
        self.answer_collect(context);
        Ok(())
    }

    /// Confirms adoption and term, once no former primary can hold a lease over the chunk.
    pub(super) fn answer_collect(&mut self, context: &mut Context<'_>) {
        if self.asked.is_some() && self.durable.config.is_stale(self.durable.replica) {
            return self.answer_as_referee(context);
        }
        if !self.lease_wait.is_over(context.now) {
            return;
        }
        let Some((from, term)) = self.asked.take().filter(|(_, term)| *term == self.durable.term)
        else {
            return;
        };
        let config = &self.durable.config;
        let (chunk, epoch, history) = (config.chunk, config.epoch, self.history_for(term));
        context.answer(from, chunk, DataMessage::Collected { chunk, epoch, term, history });
    }

    fn on_fetch(
        &mut self,
        from: NodeId,
        epoch: Epoch,
        term: Term,
        range: BlockRange,
        context: &mut Context<'_>,
    ) -> Result<(), PeerRefusal> {
        self.fence_epoch(from, epoch)?;
        self.fence_term(term)?;
        if range.end() <= self.durable.config.blocks {
            context.read(self.durable.config.chunk, range, ReadPurpose::Fetch(from, term));
        }
        Ok(())
    }

    /// Sends a block to a primary that cannot read its own. The content is from the requested position or later; the
    /// primary holds writes to the block meanwhile. Every in-sync replica has reached the position, as it is committed.
    fn on_recall(
        &self,
        from: NodeId,
        epoch: Epoch,
        at: Lsn,
        range: BlockRange,
        context: &mut Context<'_>,
    ) -> Result<(), PeerRefusal> {
        self.fence_epoch(from, epoch)?;
        self.fence_term(at.term)?;
        let config = &self.durable.config;
        let last = self.durable.last;
        if !config.is_in_sync(self.durable.replica) || last < at || last.term != at.term {
            return Err(PeerRefusal::Gap(last));
        }
        if range.count > 0 && range.end() <= config.blocks {
            context.read(config.chunk, range, ReadPurpose::Recall(from, at));
        }
        Ok(())
    }

    fn on_open_term(
        &mut self,
        from: NodeId,
        epoch: Epoch,
        (term, table): (Term, Option<Box<HistoryTable>>),
        base: Lsn,
        overwrite: Vec<BlockRange>,
        context: &mut Context<'_>,
    ) -> Result<(), PeerRefusal> {
        self.fence_epoch(from, epoch)?;
        self.fence_term(term)?;
        let (is_new, followed) = (self.durable.last.term < term, term == self.durable.term);
        if is_new && (!followed || self.durable.last < base || !self.covered_by(&overwrite, base)) {
            return Err(PeerRefusal::Gap(self.durable.last));
        }
        ReplicaEvidence::follow_table((term, table), &mut self.durable, context);
        if is_new {
            self.evidence.note_left_term(&self.durable, term);
            overwrite.iter().for_each(|range| self.record_write_for_absent(*range));
            let chunk = self.durable.config.chunk;
            context.persist(&mut self.durable, Record::OpenTerm { chunk, term, base, overwrite });
        }
        self.acknowledge_prefix(from, context);
        Ok(())
    }

    /// Whether the opening overwrites everything that may differ here. Writes up to its base are committed, even if
    /// this replica has not been told so.
    fn covered_by(&self, overwrite: &[BlockRange], base: Lsn) -> bool {
        let overwritten = union(overwrite.to_vec());
        let mut differing = self.durable.uncommitted.iter().filter(|entry| entry.lsn > base);
        differing.all(|entry| covers(&overwritten, entry.range))
    }

    fn on_open_learner(
        &mut self,
        from: NodeId,
        config: &ChunkConfig,
        (base, table): (Lsn, Option<Box<HistoryTable>>),
        learner_start: StartNumber,
        context: &mut Context<'_>,
    ) -> Result<(), PeerRefusal> {
        self.adopt(config, context);
        self.fence_epoch(from, config.epoch)?;
        self.fence_term(base.term)?;
        if learner_start != context.me.start {
            return Err(PeerRefusal::OtherStart(context.me.start));
        }
        if !self.durable.config.is_learner(self.durable.replica) {
            return Err(PeerRefusal::Gap(self.durable.last));
        }
        let ReplicaRole::Secondary(secondary) = &mut self.role else {
            unreachable!("{}: a learner must have the secondary role", config.chunk)
        };
        // A restored primary may repeat a term, and with it the base of a fill that it has forgotten.
        let is_forgotten =
            table.as_ref().is_some_and(|table| self.durable.table.is_repeated_by(table));
        let known = secondary.receiving.as_ref().filter(|_| !is_forgotten).map(|fill| fill.base);
        if known.is_some_and(|known| base < known) {
            // A later opening has overtaken this one. Applying it would lose the writes since then.
            return Ok(());
        }
        if known != Some(base) {
            secondary.receiving = Some(IncomingFill {
                base,
                touched: NewestWrites::default(),
                blocks_done: 0,
                declined: None,
                is_required: false,
            });
            let chunk = config.chunk;
            self.evidence.begin_fill((base.term, table), &mut self.durable, context);
            self.in_sync_history.save_before_fill(&self.durable);
            if context.level.allows(Feature::FillEnds) {
                context.persist(&mut self.durable, Record::Filling { chunk, is_filling: true });
            }
            context.persist(&mut self.durable, Record::OpenFill { chunk, base });
        }
        self.acknowledge_prefix(from, context);
        Ok(())
    }

    fn on_mirror(
        &mut self,
        from: NodeId,
        epoch: Epoch,
        lsn: Lsn,
        committed: Lsn,
        data: BlockData,
        context: &mut Context<'_>,
    ) -> Result<(), PeerRefusal> {
        self.fence_epoch(from, epoch)?;
        self.fence_term(lsn.term)?;
        if lsn.term != self.durable.last.term || lsn > self.durable.last.next() {
            return Err(PeerRefusal::Gap(self.durable.last));
        }
        if data.range.end() > self.durable.config.blocks {
            return Err(PeerRefusal::NotHeld);
        }
        if lsn == self.durable.last.next() {
            let declines = self.declines(&data, context);
            if let ReplicaRole::Secondary(Secondary { receiving: Some(receiving) }) = &mut self.role
            {
                if declines && !receiving.is_waited_for(lsn, committed) {
                    return Ok(());
                }
                receiving.touched.note(data.range, lsn);
            }
            self.record_write_for_absent(data.range);
            self.evidence.confirm();
            let chunk = self.durable.config.chunk;
            context.persist(&mut self.durable, Record::Write { chunk, lsn, committed, data });
        }
        self.acknowledge_prefix(from, context);
        Ok(())
    }

    /// Whether content is dropped as if the network had lost it. Nothing limits what a learner is sent until its
    /// primary learns that the store is full, and the store's spare slots are reserved for writes to in-sync replicas.
    fn declines(&self, data: &BlockData, context: &Context<'_>) -> bool {
        context.short_of_space
            && data.data_blocks() > 0
            && self.durable.config.is_learner(self.durable.replica)
    }

    /// The acknowledgement of the prefix that is durable here once the journal is synced.
    fn prefix(&self, to: NodeId) -> Acknowledge {
        let fill = match &self.role {
            ReplicaRole::Secondary(secondary) => {
                secondary.receiving.as_ref().map(|receiving| receiving.base)
            }
            ReplicaRole::Primary(_) | ReplicaRole::Stale | ReplicaRole::Suspect => None,
        };
        Acknowledge { to, epoch: self.durable.config.epoch, lsn: self.durable.last, fill }
    }

    /// Resends the reply after a reconnect to the primary. A newly started primary sends requests before it is
    /// reachable, and would otherwise miss the reply until it retries.
    pub(crate) fn resend_replies(&mut self, context: &mut Context<'_>) {
        let ReplicaDurable { config, replica, suspect, .. } = &self.durable;
        // A restored store may hold an earlier incarnation than the one that is in sync on this node.
        let is_lost =
            |named: &ReplicaId| named.node == replica.node && (*suspect || named != replica);
        // The primary of an idle chunk would not ask again.
        if config.in_sync.iter().any(is_lost) {
            let (chunk, refusal) = (config.chunk, PeerRefusal::NotHeld);
            context.send_ungated(config.primary.node, DataMessage::PeerRefused { chunk, refusal });
        }
        if !matches!(self.role, ReplicaRole::Secondary(_)) {
            return;
        }
        if self.may_owe_acknowledgement() {
            self.acknowledge_prefix(self.durable.config.primary.node, context);
        }
        let ReplicaDurable { config, term, last, .. } = &self.durable;
        let is_opening = last.term < *term && term.elected == config.elected;
        if is_opening && config.is_in_sync(self.durable.replica) && self.asked.is_none() {
            self.asked = Some((config.primary.node, *term));
            self.answer_collect(context);
        }
    }

    /// Whether the primary may have missed an acknowledgement: this replica does not know yet that all it acknowledged
    /// is committed.
    fn may_owe_acknowledgement(&self) -> bool {
        let is_filled = matches!(&self.role, ReplicaRole::Secondary(secondary) if secondary.receiving.is_some());
        is_filled || self.durable.last > self.durable.committed
    }

    pub(super) fn acknowledge_prefix(&self, to: NodeId, context: &mut Context<'_>) {
        let lsn = context.snapshots.confirmable(&self.durable);
        context.acknowledge(self.durable.config.chunk, Acknowledge { lsn, ..self.prefix(to) });
    }

    /// Confirms that this replica knows no later epoch or term, so that the sender is still the primary.
    fn on_confirm(
        &mut self,
        from: NodeId,
        epoch: Epoch,
        term: Term,
        round: u64,
        context: &mut Context<'_>,
    ) -> Result<(), PeerRefusal> {
        self.fence_epoch(from, epoch)?;
        self.fence_term(term)?;
        let chunk = self.durable.config.chunk;
        context.send_ungated(from, DataMessage::Confirmed { chunk, term, round });
        if !is_question(round) {
            // A read needs confirmation only without a lease, and a lease covers only what this process has
            // acknowledged.
            self.acknowledge_prefix(from, context);
        }
        Ok(())
    }

    fn on_copy(
        &mut self,
        from: NodeId,
        epoch: Epoch,
        copy: CopyFrame,
        context: &mut Context<'_>,
    ) -> Result<(), PeerRefusal> {
        self.fence_epoch(from, epoch)?;
        self.fence_term(copy.read_at.term)?;
        if copy.learner_start != context.me.start {
            return Err(PeerRefusal::OtherStart(context.me.start));
        }
        let config = &self.durable.config;
        if config.is_in_sync(self.durable.replica) {
            // A late duplicate: the fill is over.
            return Ok(());
        }
        if self.declines(&copy.data, context) {
            return Ok(());
        }
        let (chunk, blocks) = (config.chunk, config.blocks);
        let ReplicaRole::Secondary(Secondary { receiving: Some(receiving) }) = &mut self.role
        else {
            return Err(PeerRefusal::Gap(self.durable.last));
        };
        // Read before this fill began: a write in between may not have reached this replica.
        let former = copy.read_at < receiving.base;
        let is_end = CopyNumber::decode(copy.number).ack == CopyAckTiming::End;
        // An end names the base of its fill.
        let is_outside =
            if is_end { copy.read_at != receiving.base } else { copy.data.range.end() > blocks };
        if is_outside || receiving.base.term != copy.read_at.term || former {
            return Err(PeerRefusal::Gap(self.durable.last));
        }
        let (term, learner_start, number) = (copy.read_at.term, copy.learner_start, copy.number);
        let message = DataMessage::CopyAck { chunk, term, learner_start, number };
        if is_end {
            context.persist(&mut self.durable, Record::Filling { chunk, is_filling: false });
            context.send(from, message);
            return Ok(());
        }
        let shares = |done: u32| u64::from(done) * REPORTS_PER_FILL / u64::from(blocks.max(1));
        let before = shares(receiving.blocks_done);
        receiving.blocks_done = receiving.blocks_done.saturating_add(copy.data.range.count);
        if shares(receiving.blocks_done) > before {
            context.dirty.insert(chunk);
        }
        let untouched = receiving.touched.untouched(copy.data.range, copy.read_at);
        for data in untouched.into_iter().filter_map(|range| copy.data.part(range)) {
            context.persist(&mut self.durable, Record::Fill { chunk, data });
        }
        let ack = HeldAck { chunk, replica: self.durable.replica, to: from, message };
        let taken = (copy.data.data.len(), CopyNumber::decode(number));
        for ack in context.copy_pace.hold(context.now, ack, taken, context.timing) {
            context.send(ack.to, ack.message);
        }
        Ok(())
    }
}

/// The parts of a copy that matter to a learner.
struct CopyFrame {
    read_at: Lsn,
    learner_start: StartNumber,
    number: u64,
    data: BlockData,
}
