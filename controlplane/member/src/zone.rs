//! What all features share: the committed state, the options, Raft, the time, and the leader's observations.
//!
//! A feature that only reads gets `&Zone`. One that proposes commands or records observations gets `&mut Zone`, but
//! must not write to `state`, which changes only when an entry or a snapshot is applied. What a single feature
//! keeps does not belong here: it is a struct of that feature, which `Member` owns.

pub(crate) mod config;
pub(crate) mod find;
mod key;
pub(crate) mod leadership;
pub(crate) mod level;
pub(crate) mod members;
pub(crate) mod notices;
pub(crate) mod poison;
pub(crate) mod proposals;
pub(crate) mod unconfirmed;

use crate::errors::api_error;
use crate::options::MemberOptions;
use crate::raft::{RaftRole, SharedRaft};
use crate::time::Now;
use ashlar_controlplane_core::liveness::observe::Observations;
use ashlar_controlplane_core::state::ZoneState;
use ashlar_controlplane_core::state::cells::CellDirectory;
use ashlar_controlplane_core::state::clock::CommandClock;
use ashlar_proto::reason::{ApiError, ErrorReason, Reason};
use ashlar_proto::token::RelayKey;
use ashlar_proto::v1;
use ashlar_types::level::Feature;
use ashlar_types::{ControlTerm, InstallationId, Time, ZoneId};
use config::LocalConfig;
use key::ZoneKey;
use leadership::Leadership;
use members::LocalMembership;
use poison::PoisonList;
use std::cell::Cell;
use std::sync::Arc;

/// The zone as this member knows it.
#[derive(Debug)]
pub(crate) struct Zone {
    pub(crate) options: MemberOptions,
    /// Raft; another thread may serve it.
    pub(crate) raft: SharedRaft,
    /// This member's Raft role.
    pub(crate) role: RaftRole,
    pub(crate) state: ZoneState,
    /// Last applied entry, and its term.
    pub(crate) applied: (u64, u64),
    /// A copy of the state's, for the gateway.
    pub(crate) directory: Arc<CellDirectory>,
    pub(crate) key: ZoneKey,
    /// The calls, commands and volumes that are refused because they have crashed processes.
    pub(crate) poison: Arc<PoisonList>,
    /// Present while this member leads.
    pub(crate) lead: Option<Leadership>,
    /// The clock that timestamps commands. Reading it advances it, also in calls that change nothing else.
    clock: Cell<CommandClock>,
    membership: LocalMembership,
    config: LocalConfig,
}

impl Zone {
    pub(crate) fn new(
        options: MemberOptions,
        raft: SharedRaft,
        state: ZoneState,
        applied: u64,
    ) -> Self {
        Self {
            options,
            raft,
            role: RaftRole::default(),
            directory: state.directory().into(),
            state,
            // The term is learned with the next entry; until then the member cannot serve.
            applied: (applied, 0),
            key: ZoneKey::default(),
            poison: Arc::default(),
            lead: None,
            clock: Cell::default(),
            membership: LocalMembership::new(),
            config: LocalConfig::default(),
        }
    }

    /// The leader state, for code that only a leader runs.
    #[track_caller]
    pub(crate) fn leadership(&self) -> &Leadership {
        match &self.lead {
            Some(lead) => lead,
            None => unreachable!("this member must be the leader"),
        }
    }

    /// This member has become the leader.
    pub(crate) fn begin_term(&mut self, now: Time, term: u64) {
        self.clock = Cell::default();
        self.lead = Some(Leadership::new(now, term));
    }

    /// Replaces the state by a snapshot from the leader.
    pub(crate) fn install(&mut self, index: u64, state: ZoneState) {
        (self.state, self.applied) = (state, (index, 0));
        self.follow_directory();
    }

    /// Copies the directory of cells from the state, where it has changed.
    pub(crate) fn follow_directory(&mut self) {
        self.directory = self.state.directory().into();
        self.announce_soon();
    }

    pub(crate) fn set_poison(&mut self, list: PoisonList) {
        self.poison = list.into();
        self.announce_soon();
    }

    /// The revision of a reply that is known not to be stale.
    pub(crate) fn revision(&self) -> v1::Revision {
        v1::Revision {
            zone: self.options.zone.to_string(),
            index: self.applied.0,
            behind_millis: None,
        }
    }

    /// The zone's clock, for answers.
    pub(crate) fn zone_millis(&self, now: Now) -> u64 {
        self.clock.get().millis(now.time, now.wall_millis, &self.state)
    }

    /// The timestamp for a command.
    pub(crate) fn command_millis(&self, now: Now) -> u64 {
        let mut clock = self.clock.get();
        let millis = clock.millis(now.time, now.wall_millis, &self.state);
        self.clock.set(clock);
        millis
    }

    /// Whether this member is the leader and has applied everything that was committed before its
    /// term.
    pub(crate) fn is_serving(&self) -> bool {
        self.lead.as_ref().is_some_and(|lead| lead.term == self.applied.1)
    }

    /// The error that redirects a caller to the leader.
    pub(crate) fn not_leader(&self) -> ApiError {
        let leader = self.role.leader.filter(|leader| *leader != self.options.raft.id);
        match leader {
            Some(leader) => {
                let address = self.members().addresses.remove(&leader).unwrap_or_default();
                let id = self.options.raft.id;
                let text =
                    format!("member {id} is not the leader; member {leader} at {address} is");
                ApiError::new(Reason::NotLeader, text)
                    .with("leader", leader.to_string())
                    .with("leader_address", address)
            }
            None if self.poison.halted.is_empty() => api_error::no_quorum(),
            None => ApiError { message: self.poison.halted.clone(), ..api_error::no_quorum() },
        }
    }

    /// Its zone.
    pub(crate) const fn id(&self) -> ZoneId {
        self.options.zone
    }

    /// Its number in the zone.
    pub(crate) const fn member_id(&self) -> u64 {
        self.options.raft.id
    }

    /// The leader's observations, if this member leads.
    pub(crate) fn observations(&self) -> Option<&Observations> {
        self.lead.as_ref().map(|lead| &lead.seen)
    }

    /// `None` until the zone has its key.
    pub(crate) fn installation(&self) -> Option<InstallationId> {
        Some(InstallationId::of_zone_key(&self.key.signs(&self.state)?.public()))
    }

    /// The stamp for a message of this term. `None` once the state may hold commands of a later leader.
    pub(crate) fn stamp(&self, term: ControlTerm) -> Option<v1::ZoneStamp> {
        (self.applied.1 == term.0).then(|| v1::ZoneStamp {
            feature_level: self.state.level().0,
            term: term.0,
            epoch_floor: self.state.floor().0,
            clock_millis: self.state.clock_millis(),
        })
    }

    /// The cause and the remedy, if this leader is known to lack committed changes.
    pub(crate) fn rolled_back(&self) -> Option<String> {
        let node = self.lead.as_ref()?.behind_node?;
        Some(format!(
            "{node} has seen later changes than this control plane has, as after a restore of its members from a \
             backup; start them with their current folders, or run `ashlar controlplane rescue --rolled-back`"
        ))
    }

    /// Such a leader must decide nothing. The error is transient, so that clients keep their attachments.
    pub(crate) fn check_not_rolled_back(&self) -> Result<(), ApiError> {
        self.rolled_back().map_or(Ok(()), |text| Err(ErrorReason::RescuePending.error(text)))
    }

    /// The zone's key for relays, once they must be sealed.
    pub(crate) fn relay_key(&self) -> Option<RelayKey> {
        let is_sealed = self.state.level().allows(Feature::DistrustedPeers);
        self.state.zone_key().filter(|_| is_sealed).copied().map(RelayKey)
    }
}
