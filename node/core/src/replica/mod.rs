//! A replica of a chunk on this node: its durable state and its present role.
//!
//! ```text
//!            adopt: primary          adopt: in sync or learner
//!   Primary <---------------- any ----------------------------> Secondary
//!                              | adopt: stale
//!                              v
//!                            Stale
//! ```
//! The role follows from the adopted configuration alone; a node never chooses it. The one exception is a replica
//! that its store has lost part of: it has no role (`suspect.rs`).

mod absent;
mod in_sync_history;
mod restored;
mod scrubbed;
mod secondary;
mod suspect;

use crate::chunk_pages::ChunkMap;
use crate::context::Context;
use crate::durable::ReplicaDurable;
use crate::lease::LeaseWait;
use crate::primary::{Backlog, MissedWrites, Primary};
use crate::record::Record;
use crate::restores::{PrimaryNotice, ReplicaEvidence};
use crate::tick_schedule::TickScheduleState;
use crate::urgency::{FillPermit, Urgency};
use alloc::boxed::Box;
use alloc::vec::Vec;
use ashlar_types::message::cluster::{ReplicaReport, ReplicaState};
use ashlar_types::message::data::{DataMessage, PeerRefusal};
use ashlar_types::message::peer::PeerMessage;
use ashlar_types::{ChunkConfig, Epoch, Generation, Lsn, NodeId, StoreId, Term, Time};

use in_sync_history::InSyncHistory;
pub(crate) use secondary::Secondary;

/// The replica's current role.
#[derive(Debug)]
pub(crate) enum ReplicaRole {
    /// Stale: keeps its data, but is inactive.
    Stale,
    /// The store has lost part of it: inactive, regardless of the configuration.
    Suspect,
    /// In-sync secondary or learner.
    Secondary(Secondary),
    /// The primary.
    Primary(Box<Primary>),
}

/// The replicas of a node.
pub(crate) type Replicas = ChunkMap<Replica>;

/// One replica.
#[derive(Debug)]
pub(crate) struct Replica {
    pub(crate) durable: ReplicaDurable,
    pub(crate) role: ReplicaRole,
    /// The newest durably adopted epoch, and its generation. Only these may be reported, since an attach returns based
    /// on a report.
    pub(crate) adopted_durably: (Epoch, Generation),
    /// Until then a former primary may hold a lease on the chunk, so the adoption is not confirmed and no term is
    /// opened.
    lease_wait: LeaseWait,
    /// A collect that waits for the lease to expire.
    asked: Option<(NodeId, Term)>,
    /// Its history from when it was last in sync.
    in_sync_history: InSyncHistory,
    /// Writes missed by other replicas, tracked while this one is an in-sync secondary.
    absent: Vec<MissedWrites>,
    /// What it knows about a restore of its store.
    evidence: ReplicaEvidence,
    pub(crate) due: TickScheduleState,
}

impl Replica {
    /// A replica as found in the store at start; takes up its role.
    pub(crate) fn recovered(durable: ReplicaDurable, context: &mut Context<'_>) -> Self {
        let adopted_durably = (durable.config.epoch, durable.config.generation);
        // If a term of this election was opened here, the lease wait is over. Otherwise the previous process may have
        // exited during the wait.
        let opened = durable.last.term.elected >= durable.config.elected;
        let ends =
            if opened { Time::ZERO } else { context.leases.earlier_grants_end(context.timing) };
        let lease_wait = LeaseWait::until(ends);
        let in_sync_history = InSyncHistory::of(&durable);
        let evidence = ReplicaEvidence::recovered(&durable);
        let mut replica = Self {
            durable,
            role: ReplicaRole::Stale,
            adopted_durably,
            lease_wait,
            asked: None,
            in_sync_history,
            absent: Vec::new(),
            evidence,
            due: TickScheduleState::default(),
        };
        replica.take_role(context);
        replica
    }

    /// A replica newly created on this node.
    pub(crate) fn created(durable: ReplicaDurable, context: &mut Context<'_>) -> Self {
        let (config, in_sync_history) = (durable.config.clone(), InSyncHistory::of(&durable));
        let mut replica = Self {
            durable,
            role: ReplicaRole::Stale,
            adopted_durably: Default::default(),
            lease_wait: LeaseWait::default(),
            asked: None,
            in_sync_history,
            absent: Vec::new(),
            evidence: ReplicaEvidence::default(),
            due: TickScheduleState::default(),
        };
        context.persist_adoption(&mut replica.durable, config);
        replica.take_role(context);
        replica
    }

    /// Its store.
    pub(crate) const fn store(&self) -> StoreId {
        self.durable.replica.store
    }

    /// Prepares for erasure: rejects waiting clients, and excludes the chunk from leases.
    pub(crate) fn leave(&mut self, context: &mut Context<'_>) {
        self.step_down(context);
        let config = &self.durable.config;
        if config.primary.node != context.me.node {
            // If this configuration already omits the replica, there may never be a later one to end the exception.
            let is_named = config.replicas().any(|replica| replica == self.durable.replica);
            let without = if is_named { config.epoch.next() } else { config.epoch };
            context.leases.except(config.primary.node, config.chunk, without, context.out);
        }
    }

    /// Handles a store failure. The primary is notified at once, as this message depends on no record.
    pub(crate) fn lost(&mut self, context: &mut Context<'_>) {
        self.leave(context);
        let (chunk, primary) = (self.durable.config.chunk, self.durable.config.primary);
        if primary.node != context.me.node {
            let refusal = PeerRefusal::NotHeld;
            context.send_ungated(primary.node, DataMessage::PeerRefused { chunk, refusal });
        }
    }

    /// Adopts a configuration with a later epoch; an earlier or equal one changes nothing.
    pub(crate) fn adopt(&mut self, config: &ChunkConfig, context: &mut Context<'_>) {
        if config.epoch <= self.durable.config.epoch {
            return;
        }
        let former = self.durable.config.primary.node;
        if former != config.primary.node && former != context.me.node {
            let (chunk, epoch) = (config.chunk, config.epoch);
            let order = context.leases.except(former, chunk, epoch, context.out);
            self.lease_wait.ordered(context.now, order, former, epoch);
        }
        let served = matches!(&self.role, ReplicaRole::Primary(primary) if primary.is_serving());
        self.asked = None;
        if let Some(newer) = self.evidence.before_adoption(&self.durable, config) {
            self.mark_rolled_back(newer, config.primary.node, context);
        }
        self.update_missed_writes(config, context);
        context.persist_adoption(&mut self.durable, config.clone());
        self.in_sync_history.adopted(&self.durable);
        self.take_role(context);
        let early = self.evidence.take_early_announcement();
        self.check_announcement(early, context);
        context.dirty.insert(config.chunk);
        if served && config.primary.node != context.me.node {
            self.announce_step_down(context);
        }
    }

    /// Tells the replicas in sync that this one has stepped down, so that they need not wait for its leases to expire.
    fn announce_step_down(&self, context: &mut Context<'_>) {
        let (config, me) = (&self.durable.config, context.me.node);
        for replica in config.in_sync.iter().filter(|replica| replica.node != me) {
            context.send(replica.node, DataMessage::Adopt { config: Box::new(config.clone()) });
        }
    }

    /// A peer passes on a configuration that it has adopted.
    fn on_adopt(&mut self, from: NodeId, config: &ChunkConfig, context: &mut Context<'_>) {
        self.adopt(config, context);
        let has_stepped_down = config.primary.node != from;
        if has_stepped_down && self.lease_wait.stepped_down(from, config.epoch) {
            self.after_lease_wait_changed(context);
        }
    }

    fn take_role(&mut self, context: &mut Context<'_>) {
        let config = &self.durable.config;
        let me = self.durable.replica;
        if self.durable.suspect {
            self.step_down(context);
            self.role = ReplicaRole::Suspect;
        } else if config.primary == me {
            match &mut self.role {
                ReplicaRole::Primary(primary) if primary.term().elected == config.elected => {
                    // The primary tracks missed writes itself.
                    self.absent.clear();
                    primary.on_reconfigured(&mut self.durable, context);
                }
                ReplicaRole::Primary(_)
                | ReplicaRole::Secondary(_)
                | ReplicaRole::Stale
                | ReplicaRole::Suspect => {
                    self.step_down(context);
                    let absent = core::mem::take(&mut self.absent);
                    let primary = Primary::elected(
                        &mut self.durable,
                        self.lease_wait,
                        absent,
                        self.evidence.referees(),
                        context,
                    );
                    self.role = ReplicaRole::Primary(Box::new(primary));
                }
            }
        } else if config.is_in_sync(me) || config.is_learner(me) {
            // Once the replica is in sync its fill is over, and the fill's record of writes is dropped.
            let is_filled = config.is_in_sync(me);
            self.step_down(context);
            if !matches!(self.role, ReplicaRole::Secondary(_)) || is_filled {
                self.role = ReplicaRole::Secondary(Secondary::default());
            }
        } else {
            self.step_down(context);
            self.role = ReplicaRole::Stale;
        }
    }

    /// Time passes.
    pub(crate) fn on_tick(&mut self, context: &mut Context<'_>) {
        if let ReplicaRole::Primary(primary) = &mut self.role {
            primary.on_tick(&mut self.durable, context);
        }
        self.answer_collect(context);
    }

    /// Confirms the writes that a snapshot's hold has kept back.
    pub(crate) fn on_hold_ended(&mut self, context: &mut Context<'_>) {
        match &mut self.role {
            ReplicaRole::Primary(primary) => primary.on_durable(&mut self.durable, context),
            ReplicaRole::Secondary(_) => {
                self.acknowledge_prefix(self.durable.config.primary.node, context);
            }
            ReplicaRole::Stale | ReplicaRole::Suspect => {}
        }
    }

    /// Whether ticks may have work for it. False for most replicas of a node: secondaries that owe no reply.
    pub(crate) fn may_have_tick_work(&self) -> bool {
        matches!(self.role, ReplicaRole::Primary(_)) || self.asked.is_some()
    }

    /// Whether it is idle: ticks do nothing until it gets another input.
    pub(crate) fn is_idle(&self, context: &Context<'_>) -> bool {
        let is_idle = match &self.role {
            ReplicaRole::Primary(primary) => primary.is_idle(&self.durable, context),
            ReplicaRole::Secondary(_) | ReplicaRole::Stale | ReplicaRole::Suspect => true,
        };
        is_idle && self.asked.is_none()
    }

    /// An order to stop granting is in force.
    pub(crate) fn on_lease_exception(
        &mut self,
        number: u64,
        until: Time,
        context: &mut Context<'_>,
    ) {
        self.lease_wait.on_order_applied(number, until);
        self.after_lease_wait_changed(context);
    }

    fn after_lease_wait_changed(&mut self, context: &mut Context<'_>) {
        if let ReplicaRole::Primary(primary) = &mut self.role {
            primary.on_lease_wait(self.lease_wait, &mut self.durable, context);
        }
        self.answer_collect(context);
    }

    /// Steps down as primary: waiting clients are sent the new configuration.
    fn step_down(&mut self, context: &mut Context<'_>) {
        if let ReplicaRole::Primary(primary) = &mut self.role {
            primary.dismiss(&self.durable.config, context);
            self.role = ReplicaRole::Stale;
        }
    }

    /// Handles a message from another node about this chunk.
    pub(crate) fn on_peer(
        &mut self,
        from: NodeId,
        message: PeerMessage,
        context: &mut Context<'_>,
    ) {
        self.check_history_of(from, &message, context);
        let PeerMessage { released: message, history_table, .. } = message;
        match message {
            DataMessage::Adopt { config } => self.on_adopt(from, &config, context),
            DataMessage::PeerRefused { refusal: PeerRefusal::LowerEpoch(config), .. }
                if config.epoch > self.durable.config.epoch =>
            {
                self.adopt(&config, context);
            }
            DataMessage::Collected { epoch, term, history, .. }
                if from == self.durable.config.primary.node
                    && term.elected == self.durable.config.elected =>
            {
                let notice = PrimaryNotice::decode(epoch, &history);
                self.evidence.on_notice(notice, &mut self.durable, context);
            }
            DataMessage::Collected { .. }
            | DataMessage::Fetched { .. }
            | DataMessage::MirrorAck { .. }
            | DataMessage::Confirmed { .. }
            | DataMessage::CopyAck { .. }
            | DataMessage::Recalled { .. }
            | DataMessage::PeerRefused { .. } => {
                if let ReplicaRole::Primary(primary) = &mut self.role {
                    primary.on_answer(from, message, &mut self.durable, context);
                }
            }
            request => self.on_request(from, request, history_table, context),
        }
    }

    /// The report of this replica to the control plane.
    pub(crate) fn report(&self) -> ReplicaReport {
        let config = &self.durable.config;
        let state = match &self.role {
            ReplicaRole::Primary(primary) => primary.state(&self.durable),
            ReplicaRole::Secondary(secondary) if config.is_learner(self.durable.replica) => {
                ReplicaState::Filling { blocks_done: secondary.blocks_done() }
            }
            ReplicaRole::Secondary(_) => ReplicaState::Following,
            ReplicaRole::Stale => ReplicaState::Stale,
            ReplicaRole::Suspect => ReplicaState::Suspect,
        };
        ReplicaReport {
            chunk: config.chunk,
            replica: self.durable.replica,
            adopted: self.adopted_durably.0,
            generation: self.adopted_durably.1,
            state,
        }
    }

    /// Whether it is in sync but cannot take part. Writes and elections may wait until the control plane learns of
    /// that.
    pub(crate) fn is_unusable(&self) -> bool {
        self.durable.config.is_in_sync(self.durable.replica) && self.report().state.is_unusable()
    }

    /// Whether it is the primary of a chunk that wants more replicas than are in sync.
    pub(crate) fn lacks_replicas(&self) -> bool {
        matches!(self.role, ReplicaRole::Primary(_)) && !self.durable.config.is_whole()
    }

    /// Whether it blocks a client, another replica, or primaries of other chunks that need its permit.
    pub(crate) fn is_waited_for(&self) -> bool {
        self.asked.is_some()
            || self.has_place()
            || matches!(&self.role, ReplicaRole::Primary(primary) if primary.is_in_use())
    }

    /// Whether it is a primary that does not serve yet.
    pub(crate) fn is_unserved(&self) -> bool {
        matches!(&self.role, ReplicaRole::Primary(primary) if !primary.is_serving())
    }

    /// Whether it holds a permit to open its term.
    pub(crate) fn has_place(&self) -> bool {
        matches!(&self.role, ReplicaRole::Primary(primary) if primary.has_place())
    }

    /// Whether a learner is to be filled and no fill is under way.
    pub(crate) fn has_waiting_learner(&self) -> bool {
        !self.durable.config.learners.is_empty()
            && self.lacks_replicas()
            && self.fills().next().is_none()
    }

    /// How urgently the chunk needs another replica, and since when clients have waited for one.
    pub(crate) fn urgency(&self) -> (Urgency, Option<Time>) {
        let config = &self.durable.config;
        match &self.role {
            ReplicaRole::Primary(primary) => (primary.urgency(config), primary.stuck_since()),
            ReplicaRole::Secondary(_) | ReplicaRole::Stale | ReplicaRole::Suspect => {
                (Urgency::of(config, false), None)
            }
        }
    }

    /// Bytes of content that it has in flight as a primary.
    pub(crate) fn in_flight_bytes(&self) -> usize {
        match &self.role {
            ReplicaRole::Primary(primary) => primary.in_flight_bytes(),
            ReplicaRole::Secondary(_) | ReplicaRole::Stale | ReplicaRole::Suspect => 0,
        }
    }

    /// Its fills' shares of the node's fill capacity.
    pub(crate) fn fills(&self) -> impl Iterator<Item = FillPermit> + '_ {
        self.as_primary().into_iter().flat_map(Primary::fills)
    }

    /// The parts that its first writes may still have to allocate in each store.
    pub(crate) fn booked(&self) -> impl Iterator<Item = (StoreId, usize)> + '_ {
        self.as_primary().into_iter().flat_map(Primary::booked)
    }

    fn as_primary(&self) -> Option<&Primary> {
        match &self.role {
            ReplicaRole::Primary(primary) => Some(primary),
            ReplicaRole::Secondary(_) | ReplicaRole::Stale | ReplicaRole::Suspect => None,
        }
    }

    /// Its pending work as a primary.
    pub(crate) fn backlog(&self) -> Backlog {
        match &self.role {
            ReplicaRole::Primary(primary) => primary.backlog(),
            ReplicaRole::Secondary(_) | ReplicaRole::Stale | ReplicaRole::Suspect => {
                Backlog::default()
            }
        }
    }

    /// Panics if role, configuration and durable state contradict each other.
    ///
    /// # Panics
    /// On a broken invariant.
    pub(crate) fn check(&self) {
        self.durable.check();
        let config = &self.durable.config;
        let me = self.durable.replica;
        assert!(config.check().is_ok(), "{}: adopted an inconsistent configuration", config.chunk);
        assert!(
            self.adopted_durably.0 <= config.epoch,
            "{}: the durable epoch exceeds the configuration's",
            config.chunk
        );
        assert!(
            self.adopted_durably.1 <= config.generation,
            "{}: the durable generation exceeds the configuration's",
            config.chunk
        );
        assert!(
            self.durable.suspect == matches!(self.role, ReplicaRole::Suspect),
            "{}: its role does not match its suspect flag",
            config.chunk
        );
        match &self.role {
            ReplicaRole::Suspect => {}
            ReplicaRole::Primary(primary) => primary.check(&self.durable),
            ReplicaRole::Secondary(_) => {
                assert!(
                    config.primary != me,
                    "{}: the primary has the secondary role",
                    config.chunk
                );
                assert!(
                    config.is_in_sync(me) || config.is_learner(me),
                    "{}: is a secondary but not in the configuration",
                    config.chunk
                );
            }
            ReplicaRole::Stale => assert!(
                !config.is_in_sync(me) && !config.is_learner(me),
                "{}: is stale but still in the configuration",
                config.chunk
            ),
        }
    }

    /// Notes that the primary's committed position is at least `lsn`, for the next restart.
    pub(crate) fn note_committed(&mut self, lsn: Lsn, context: &mut Context<'_>) {
        if lsn > self.durable.committed && lsn <= self.durable.last {
            let chunk = self.durable.config.chunk;
            context.persist(&mut self.durable, Record::Committed { chunk, lsn });
        }
    }
}
