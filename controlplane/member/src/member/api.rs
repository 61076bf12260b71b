//! What the shell may ask of a member between turns.

use crate::calls::throttling::ThrottledCall;
use crate::fatal::MemberError;
use crate::member::Member;
use crate::raft::SharedRaft;
use crate::rescue::backup::ZoneBackup;
use crate::time::Now;
use crate::zone::config::ProcessConfig;
use crate::zone::members::MemberAddresses;
use ashlar_controlplane_core::admission::caller::CallerId;
use ashlar_controlplane_core::liveness::observe::Observations;
use ashlar_controlplane_core::state::ZoneState;
use ashlar_proto::reason::ApiError;
use ashlar_proto::token::RelayKey;
use ashlar_proto::v1;
use ashlar_types::level::FeatureLevel;
use ashlar_types::{ControlTerm, ZoneId};

impl Member {
    /// Flushes everything for a clean shutdown, so that the next start has nothing to replay.
    ///
    /// # Errors
    /// A disk failed; the state will be rebuilt at the next start.
    pub fn close(&mut self) -> Result<(), MemberError> {
        self.storage.finish(&self.zone.state, self.zone.applied.0, self.zone.role.leads)
    }

    /// Whether ticks have work for it, other than driving Raft: it leads, or takes a snapshot.
    pub fn has_timed_work(&self) -> bool {
        self.zone.lead.is_some() || self.storage.wants_compaction(&self.zone.state, self.log)
    }

    /// The number of entries in its Raft log.
    #[must_use]
    pub const fn log_entries(&self) -> usize {
        self.log.entries
    }

    /// Raft, for a thread that serves it.
    pub fn shared_raft(&self) -> SharedRaft {
        self.zone.raft.clone()
    }

    /// Disables the search limits of a large interruption. Only for the simulator, which measures their benefit.
    pub const fn lift_search_limits(&mut self) {
        self.limits_searches = false;
    }

    /// Changes the headroom percentage. For tests and the simulator, which fill a zone first.
    pub const fn configure_headroom(&mut self, percent: u8) {
        self.zone.options.headroom_percent = percent;
    }

    /// The committed state, for tests and the simulator.
    #[must_use]
    pub const fn state(&self) -> &ZoneState {
        &self.zone.state
    }

    /// This member's Raft status.
    #[must_use]
    pub fn raft_status(&self) -> ashlar_zone_raft::RaftStatus {
        self.zone.raft.status()
    }

    /// Last applied entry.
    #[must_use]
    pub const fn applied_index(&self) -> u64 {
        self.zone.applied.0
    }

    /// Without the keys of the authority.
    pub fn backup(&self) -> ZoneBackup {
        ZoneBackup::of(&self.zone)
    }

    /// Whether the next turn has work without a new input.
    #[must_use]
    pub fn has_ready_calls(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Sets the level at which a new zone starts, for zones in which earlier releases are to run.
    pub const fn set_initial_level(&mut self, level: FeatureLevel) {
        self.initial_level = level;
    }

    /// Whether this member is the leader and has applied everything that was committed before its
    /// term.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        self.zone.is_serving()
    }

    /// Its zone.
    #[must_use]
    pub const fn zone(&self) -> ZoneId {
        self.zone.id()
    }

    /// Its number in the zone.
    #[must_use]
    pub const fn id(&self) -> u64 {
        self.zone.member_id()
    }

    /// The leader's observations, if this member leads.
    #[must_use]
    pub fn observations(&self) -> Option<&Observations> {
        self.zone.observations()
    }

    /// Gives a member that has just been opened the notes of its earlier processes.
    pub fn recall_crashes(&mut self, lines: Vec<String>) {
        self.crashes.recall_crashes(&mut self.zone, lines)
    }

    /// Holds a call that this member does not answer itself to the throttles.
    ///
    /// # Errors
    /// A throttle refuses the call.
    pub fn check_throttles_of(
        &mut self,
        now: Now,
        caller: &CallerId,
        call: &ThrottledCall,
    ) -> Result<(), ApiError> {
        self.throttle_meters.check_throttles_of(&self.zone, now, caller, call)
    }

    /// The addresses of the members, as far as this one knows them.
    pub fn members(&self) -> MemberAddresses {
        self.zone.members()
    }

    /// Tells it what its process was started with.
    pub fn set_process_config(&mut self, config: ProcessConfig) {
        self.zone.set_process_config(config)
    }

    /// The stamp for a message of this term. `None` once the state may hold commands of a later leader.
    pub fn stamp(&self, term: ControlTerm) -> Option<v1::ZoneStamp> {
        self.zone.stamp(term)
    }

    /// The zone's key for relays, once they must be sealed.
    #[must_use]
    pub fn relay_key(&self) -> Option<RelayKey> {
        self.zone.relay_key()
    }
}
