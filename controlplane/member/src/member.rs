//! [`Member`] owns the state of every feature, and hands inputs and turns to them.
//!
//! This module fixes the order of effects, and which state each feature gets. The decisions are in the features.

mod api;
mod apply;
mod calls;
mod features;
#[cfg(test)]
mod inspection;
mod nodes;
mod plan;
mod status;
mod table;
mod term;

use crate::calls::commit::expire_calls;
use crate::calls::throttling::ThrottleMeters;
use crate::calls::volumes::ids::VolumeIds;
use crate::fatal::MemberError;
use crate::layers::rounds::{continue_layers, send_layer_orders};
use crate::messages::{MemberInput, MemberOutput};
use crate::nodes::identity::TermClock;
use crate::options::MemberOptions;
use crate::poison::KnownCrashes;
use crate::raft::storage::{MemberDisks, RecoveredMember, StateStorage, open_state};
use crate::raft::{LogSize, SharedRaft};
use crate::reads::{COST_PER_TURN, KnownCommitted, expire_unconfirmed_calls};
use crate::reports::processes::NodeDetails;
use crate::time::Now;
use crate::view::catalogue::CatalogueCache;
use crate::view::published::PublishedStates;
use crate::zone::Zone;
use crate::zone::unconfirmed::WaitingCall;
use ashlar_controlplane_core::state::command::COMMAND_VERSION;
use ashlar_env::rng::Rng;
use ashlar_types::Time;
use ashlar_types::level::FeatureLevel;
use ashlar_zone_raft::{Driver, PersistentState};
use features::LeaderFeatures;
use std::collections::VecDeque;

/// Rounds of apply and propose in one step; more work waits for the next input. Bounds the time
/// that one step takes.
const ROUNDS_MAX: usize = 8;

/// One member.
#[derive(Debug)]
pub struct Member {
    /// What all features share.
    zone: Zone,
    /// The features that start afresh in each term that this member leads.
    leading: LeaderFeatures,
    /// Size of the Raft log.
    log: LogSize,
    storage: StateStorage,
    volume_ids: VolumeIds,
    crashes: KnownCrashes,
    term_clock: TermClock,
    /// Bounds the staleness of the state.
    staleness: KnownCommitted,
    /// Calls that may be answered from the state, once a turn has time for them.
    ready: VecDeque<WaitingCall>,
    catalogue: CatalogueCache,
    throttle_meters: ThrottleMeters,
    /// The states published to watchers.
    watched: PublishedStates,
    /// The feature level of a new zone.
    initial_level: FeatureLevel,
    /// Searches for new replicas are limited in a large interruption.
    limits_searches: bool,
    /// The leader, and whether this member serves, as last reported to the shell.
    reported_leadership: Option<(Option<u64>, bool)>,
}

impl Member {
    /// Handles one input. See [`Self::handle_all`].
    ///
    /// # Errors
    /// The member must stop; the outbox may still be sent.
    pub fn handle(
        &mut self,
        now: Now,
        input: MemberInput,
        out: &mut Vec<MemberOutput>,
    ) -> Result<(), MemberError> {
        self.handle_all(now, [input], out)
    }

    /// Handles all queued inputs, then persists, applies, plans and replies once for the batch.
    ///
    /// # Errors
    /// The member must stop; the outbox may still be sent.
    pub fn handle_all(
        &mut self,
        now: Now,
        inputs: impl IntoIterator<Item = MemberInput>,
        out: &mut Vec<MemberOutput>,
    ) -> Result<(), MemberError> {
        // A tick evaluates timeouts, so handle all other inputs first.
        let (mut ticks, before) = (0_u32, out.len());
        self.crashes.update_poison(&mut self.zone, &mut self.catalogue, now);
        for input in inputs {
            if input == MemberInput::Tick {
                ticks += 1;
            } else {
                self.accept(now, input, out);
            }
        }
        for _ in 0..ticks {
            self.zone.raft.tick();
        }
        self.settle(now, ticks > 0, out)?;
        self.crashes.forget_answered(out.get(before..).unwrap_or_default());
        Ok(())
    }

    fn accept(&mut self, now: Now, input: MemberInput, out: &mut Vec<MemberOutput>) {
        match input {
            MemberInput::Tick => {}
            // Ignore a removed member's votes and messages, however late they arrive.
            MemberInput::Raft { peer, .. } if self.zone.state.is_removed(peer) => {
                tracing::debug!(peer, "ignored a Raft message from a removed member");
            }
            MemberInput::PeerAt { peer, address } => self.zone.on_peer_address(peer, address),
            MemberInput::PeerRuns { peer, build, is_foreign } => {
                self.zone.on_peer_build(peer, build, is_foreign);
            }
            MemberInput::PeerConfig { peer, file } => self.zone.on_peer_config(peer, file),
            MemberInput::ZonesBehind(zones) => {
                self.leading.holders.on_zones_behind(&self.zone, zones)
            }
            MemberInput::PeerCrashed { peer, notes } => {
                self.crashes.on_peer_crashes(&mut self.zone, &mut self.catalogue, now, peer, &notes)
            }
            MemberInput::CellsBehind(cells) => {
                self.leading.cells_behind.on_cells_behind(&self.zone, cells)
            }
            MemberInput::ToldRemoved => self.zone.on_told_removed(),
            MemberInput::Raft { peer, bytes } => {
                if let Err(error) = self.zone.raft.step(now.time, peer, bytes) {
                    tracing::warn!(peer, %error, "malformed Raft message");
                }
            }
            MemberInput::Watched => self.watched.on_watched(now),
            MemberInput::PeerUnreachable { peer } => self.zone.raft.report_unreachable(peer),
            MemberInput::Call { call, caller, request, deadline } => {
                self.accept_call(now, call, deadline, &caller, request, out)
            }
            MemberInput::NodeOpened { session, registration } => {
                self.on_node_opened(now, session, registration, NodeDetails::default(), out);
            }
            MemberInput::NodeIntroduced { session, registration, details } => {
                self.on_node_opened(now, session, registration, details, out);
            }
            MemberInput::NodeSaid { session, message } => {
                self.leading.streams.on_node_message(&mut self.zone, now, session, message, out);
            }
            MemberInput::NodeRoom { session, messages } => {
                self.leading.streams.on_node_queue_capacity(session, messages)
            }
            MemberInput::NodeSized { session, sizes } => self.on_node_sizes(session, &sizes),
            MemberInput::NodeSurveyed { session, survey } => {
                self.on_node_survey(now, session, *survey)
            }
            MemberInput::NodeCrashed { session, notes } => self.on_node_crash(now, session, &notes),
            MemberInput::NodeStarved { session } => {
                self.leading.streams.on_starved(&mut self.zone, now, session)
            }
            MemberInput::NodeCpuWait { session, percent } => {
                self.leading.streams.on_cpu(&mut self.zone, now, session, percent)
            }
            MemberInput::NodeDescribed { session, kept } => self.on_node_descriptors(session, kept),
            MemberInput::LayerReports { session, reports } => {
                self.on_node_layers(session, &reports)
            }
            MemberInput::Survival(summary) => {
                self.leading.capacity_watch.on_survival(&self.zone, *summary)
            }
            MemberInput::NodeClosed { session } => {
                self.leading.streams.drop_session(&mut self.zone, now, session)
            }
            MemberInput::Probed { node, network, result } => {
                self.on_probed(now, node, network, result)
            }
        }
    }

    fn settle(
        &mut self,
        now: Now,
        tick: bool,
        out: &mut Vec<MemberOutput>,
    ) -> Result<(), MemberError> {
        self.zone.check_removed()?;
        if let Some(lead) = self.zone.lead.as_mut().filter(|_| tick) {
            lead.seen.on_tick(now.time);
            lead.plan_due = true;
        }
        let mut read_budget = COST_PER_TURN;
        for _ in 0..ROUNDS_MAX {
            self.zone.begin_leadership_check();
            let raft = self.zone.raft.settle()?;
            (self.zone.role, self.log) = (raft.role, raft.log);
            self.staleness.on_leader_contact(raft.leader_contact);
            for (to, message) in raft.messages {
                out.push(MemberOutput::Raft { to, bytes: message.into_bytes() });
            }
            if let Some((index, data)) = raft.snapshot {
                self.install(index, &data)?;
            }
            self.apply_all(now, raft.committed, out)?;
            self.zone.check_own_level()?;
            self.track_raft_role(now, out);
            let sure = self.zone.take_confirmed_calls(raft.confirmed);
            let confirmed = !sure.is_empty();
            self.ready.extend(sure);
            self.crashes.update_poison(&mut self.zone, &mut self.catalogue, now);
            let proposed = self.crashes.seek_verdict(&mut self.zone, now)
                || (self.plan_and_propose(now, out)
                    | continue_layers(
                        &mut self.zone,
                        &mut self.leading.adoptions,
                        &mut self.leading.local_runs,
                        now,
                        out,
                    ));
            if !self.answer_ready_calls(now, &mut read_budget, out) && !proposed && !confirmed {
                break;
            }
        }
        self.staleness.note_caught_up(&self.zone);
        expire_calls(&mut self.zone, &mut self.leading.adoptions, now, out);
        expire_unconfirmed_calls(&mut self.zone, now, out);
        self.leading.adoptions.finish_attachments(&mut self.zone, now, out);
        self.leading.streams.flush_sessions(&mut self.zone, now, out);
        send_layer_orders(&mut self.zone, &mut self.leading.streams, now, out);
        out.extend(self.zone.take_announcement().map(MemberOutput::Members));
        out.extend(self.watched.publish_state(&self.zone, now).map(MemberOutput::Published));
        self.zone.check_removed()?;
        self.storage.compact_if_due(&self.zone.state, self.zone.applied.0, self.log)
    }

    /// Opens a member. `election_rng` and `id_rng` are independent RNG streams.
    ///
    /// # Errors
    /// Corruption, a newer version, a lost store ([`ashlar_zone_raft::StorageError::Empty`]).
    pub fn open(
        options: MemberOptions,
        disks: MemberDisks,
        election_rng: Box<dyn Rng>,
        id_rng: Box<dyn Rng>,
    ) -> Result<Self, MemberError> {
        let persistent = PersistentState::open(&options.raft, disks.log, disks.snapshots)?;
        let meta = disks.meta;
        let RecoveredMember { state, applied, is_stored } =
            open_state(options.zone, &persistent, meta.as_ref())?;

        let mut driver = Driver::start(&options.raft, persistent, applied, election_rng)?;
        driver.set_readable_version(COMMAND_VERSION.into());
        let raft = SharedRaft::new(driver);
        let storage = StateStorage::new(&options, meta, raft.clone(), is_stored);
        let mut watched = PublishedStates::default();
        watched.begin_after(applied);
        Ok(Self {
            zone: Zone::new(options, raft, state, applied),
            leading: LeaderFeatures::new(Time::default(), 0),
            log: LogSize::default(),
            storage,
            volume_ids: VolumeIds::new(id_rng),
            crashes: KnownCrashes::default(),
            term_clock: TermClock::default(),
            staleness: KnownCommitted::default(),
            ready: VecDeque::new(),
            catalogue: CatalogueCache::default(),
            throttle_meters: ThrottleMeters::default(),
            watched,
            initial_level: FeatureLevel::HIGHEST,
            limits_searches: true,
            reported_leadership: None,
        })
    }
}
