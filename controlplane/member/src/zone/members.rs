//! The members of the control plane and their addresses, as this member knows them.
//!
//! Member addresses come from the committed state once it lists members, and from the configuration before that. A
//! member that was down while others were added learns their addresses from their messages until it has caught up.

use crate::fatal::MemberError;
use crate::time::Now;
use crate::zone::Zone;
use crate::zone::notices::NoticeBoard;
use crate::zone::poison::PoisonList;
use ashlar_controlplane_core::state::cells::CellDirectory;
use ashlar_controlplane_core::state::config::ConfigMap;
use ashlar_controlplane_core::state::projects::SurvivalRecord;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_types::{InstallationId, ZoneId};
use ashlar_zone_raft::Driver;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Approximate duration of an election.
const ELECTION_WAIT: Duration = Duration::from_millis(500);
/// Most members that are known only from their own messages.
const UNLISTED_MEMBERS_MAX: usize = 16;
/// Grace period for a member that falls silent or has not yet contacted a new leader: its host may stall for some
/// seconds.
const EXPECTED_BACK: Duration = Duration::from_secs(5);

/// What this member knows of the membership beyond the committed state.
#[derive(Debug)]
pub(crate) struct LocalMembership {
    /// Addresses of members that are known only from their own messages.
    heard: BTreeMap<u64, String>,
    /// Addresses that an operator has given while this member could reach no leader, until they are committed.
    moved: BTreeMap<u64, String>,
    /// What other members run, and whether they belong to another installation.
    peer_builds: BTreeMap<u64, (v1::Build, bool)>,
    /// The addresses of members have to be announced.
    members_due: bool,
    /// This member was removed, according to a peer or the log.
    removed: bool,
}

impl LocalMembership {
    pub(crate) const fn new() -> Self {
        Self {
            heard: BTreeMap::new(),
            moved: BTreeMap::new(),
            peer_builds: BTreeMap::new(),
            members_due: true,
            removed: false,
        }
    }
}

/// The addresses of the members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberAddresses {
    /// `ip:port` of each.
    pub addresses: BTreeMap<u64, String>,
    /// Former members.
    pub removed: BTreeSet<u64>,
    /// This member has joined, and has not received the zone's state yet.
    pub joining: bool,
    /// The installation that they belong to, once the zone has its key.
    pub installation: Option<InstallationId>,
    /// Zones to which no calls are forwarded.
    pub isolated_zones: BTreeSet<ZoneId>,
    /// The members of the zones that were registered here; none if a zone was removed.
    pub other_zones: BTreeMap<ZoneId, Vec<String>>,
    /// The loss that the zone must survive.
    pub required_loss: Option<SurvivalRecord>,
    /// The zone's settings.
    pub config: ConfigMap,
    /// Those that this member's file has.
    pub file_config: ConfigMap,
    /// What operators tell users.
    pub notices: NoticeBoard,
    /// The number of the last fault that was ordered for each process.
    pub faults: BTreeMap<String, u64>,
    /// What crashes processes.
    pub poison: Arc<PoisonList>,
    /// The cells of zones, and their projects.
    pub directory: Arc<CellDirectory>,
}

impl MemberAddresses {
    /// The settings that this member uses, apart from defaults.
    #[doc(hidden)]
    #[must_use]
    pub fn settings(&self) -> ConfigMap {
        let mut settings = self.file_config.clone();
        settings.extend(self.config.clone());
        settings
    }

    /// Whether messages of a member are accepted: from known members, from those that were added
    /// while this one was away, and from all until the zone's state has arrived.
    #[must_use]
    pub fn admits(&self, peer: u64) -> bool {
        !self.removed.contains(&peer)
            && (self.addresses.contains_key(&peer) || Driver::is_added(peer) || self.joining)
    }

    /// What makes a process ask for its faults: the number of the last, and whom to ask.
    #[must_use]
    pub fn fault_hint(&self, process: &str) -> Option<String> {
        let number = self.faults.get(process)?.to_string();
        Some(self.addresses.values().fold(number, |hint, address| hint + " " + address))
    }
}

impl Zone {
    /// A member that was removed must stop.
    pub(crate) fn check_removed(&self) -> Result<(), MemberError> {
        let member = self.options.raft.id;
        if self.membership.removed || self.state.is_removed(member) {
            return Err(MemberError::Removed { member, zone: self.options.zone });
        }
        Ok(())
    }

    pub(crate) fn isolated_zones(&self) -> impl Iterator<Item = ZoneId> {
        self.state.throttle_records().filter_map(|throttle| throttle.to_zone.parse().ok())
    }

    /// The addresses of the members, as far as this one knows them.
    pub(crate) fn members(&self) -> MemberAddresses {
        let mut members = MemberAddresses {
            joining: self.is_joining(),
            installation: self.installation(),
            isolated_zones: self.isolated_zones().collect(),
            required_loss: self.state.required_survival(),
            config: self.state.zone_config(),
            notices: self.notice_board(),
            faults: self.last_faults(),
            poison: Arc::clone(&self.poison),
            directory: Arc::clone(&self.directory),
            file_config: self.config.own.file.clone(),
            other_zones: self
                .state
                .other_zones()
                .filter_map(|one| Some((one.zone.parse().ok()?, one.members.clone())))
                .collect(),
            ..MemberAddresses::default()
        };
        for record in self.state.members() {
            if record.removed {
                members.removed.insert(record.member);
            } else {
                members.addresses.insert(record.member, record.address.clone());
            }
        }
        if members.addresses.is_empty() {
            members.addresses.clone_from(&self.options.addresses);
        }
        for (peer, address) in &self.membership.heard {
            if self.state.member(*peer).is_none() {
                members.addresses.entry(*peer).or_insert_with(|| address.clone());
            }
        }
        members.addresses.extend(self.membership.moved.clone());
        members
    }

    fn is_joining(&self) -> bool {
        self.options.addresses.is_empty() && self.state.members().next().is_none()
    }

    /// A member reports its address. It matters only if the state does not have the member.
    pub(crate) fn on_peer_address(&mut self, peer: u64, address: String) {
        let joining = self.is_joining();
        let unknown = self.state.member(peer).is_none()
            && !self.options.addresses.contains_key(&peer)
            && (Driver::is_added(peer) || joining);
        let room = self.membership.heard.len() < UNLISTED_MEMBERS_MAX
            || self.membership.heard.contains_key(&peer);
        if unknown && room && self.membership.heard.get(&peer) != Some(&address) {
            tracing::info!(peer, %address, "learned the address of a newly added member");
            self.membership.heard.insert(peer, address);
            self.membership.members_due = true;
        }
    }

    /// Announces changed addresses of members.
    pub(crate) fn take_announcement(&mut self) -> Option<MemberAddresses> {
        if !std::mem::take(&mut self.membership.members_due) {
            return None;
        }
        self.follow_config();
        let known = |peer: &u64| self.state.member(*peer).is_some();
        self.membership.heard = std::mem::take(&mut self.membership.heard)
            .into_iter()
            .filter(|(peer, _)| !known(peer))
            .collect();
        let is_open = |id: &u64, at: &mut String| {
            self.state.member(*id).is_none_or(|one| !one.removed && one.address != *at)
        };
        self.membership.moved.retain(is_open);
        let members = self.members();
        self.raft.refuse(members.removed.clone());
        Some(members)
    }

    /// The member addresses to send to nodes; `None` while their configured ones are still valid.
    pub(crate) fn changed_addresses(&self) -> Option<Vec<String>> {
        let known = self.state.members().next().is_some();
        known.then(|| self.members().addresses.into_values().collect())
    }

    /// The members, for a decision that depends on which of them are reachable. Only a leader knows that, and Raft's
    /// thread can step down between two turns of the member. The call is then retried with the next leader.
    pub(crate) fn member_views_as_leader(&self) -> Result<Vec<v1::Member>, ApiError> {
        let views = self.member_views();
        if views.iter().any(|member| member.leader && member.id == self.member_id()) {
            return Ok(views);
        }
        let text = "the leader of the control plane is changing; try again";
        Err(ApiError::new(Reason::NoQuorum, text).retry_after(ELECTION_WAIT))
    }

    /// The members as operators see them.
    pub(crate) fn member_views(&self) -> Vec<v1::Member> {
        let raft = self.raft.status();
        let view = |(id, address): (u64, String)| {
            // Only a leader tracks the other members; a member always counts itself as present.
            let unheard = if id == raft.id { (raft.last, true) } else { (0, false) };
            let (matched_index, reachable) = raft.members.get(&id).copied().unwrap_or(unheard);
            let role = if raft.voters.contains(&id) {
                v1::MemberRole::Voter
            } else if raft.learners.contains(&id) {
                v1::MemberRole::Learner
            } else {
                v1::MemberRole::Unspecified
            };
            let lost = self.state.member(id).map(|record| record.lost.clone()).unwrap_or_default();
            let (build, is_foreign) = self.membership.peer_builds.get(&id).cloned().unzip();
            let forgetful = match (lost.is_empty(), raft.lost_log.contains(&id)) {
                (false, _) => lost,
                (true, true) => "it lost acknowledged log entries".to_owned(),
                (true, false) if is_foreign == Some(true) && !reachable => {
                    "its folder belongs to another installation".to_owned()
                }
                (true, false) => String::new(),
            };
            let remedy = if forgetful.is_empty() {
                String::new()
            } else {
                format!(
                    "`ashlar controlplane remove {id}`, then `ashlar controlplane add` with a new \
                     folder"
                )
            };
            let leader = raft.leader == Some(id);
            v1::Member {
                id,
                address,
                leader,
                reachable,
                matched_index,
                role: role.into(),
                forgetful,
                remedy,
                witness: self.state.is_witness(id),
                host_name: self.host_name_of(id),
                build: if id == raft.id { Some(v1::Build::current()) } else { build },
            }
        };
        self.members().addresses.into_iter().map(view).collect()
    }

    /// Whether a currently silent voter may be back shortly.
    pub(crate) fn expects_voters(&self, now: Now) -> bool {
        let Some(lead) = &self.lead else { return false };
        let members = self.raft.status().members;
        let is_silent = |id: &u64| members.get(id).is_none_or(|(_, heard)| !heard);
        let mut silent = self.raft.voters_heard().into_iter().filter(|(id, _)| is_silent(id));
        silent.any(|(_, heard)| {
            let since = heard.unwrap_or_default().max(lead.seen.leads_since());
            now.time.since(since) < EXPECTED_BACK
        })
    }

    /// Something in [`MemberAddresses`] has changed, so the shell gets them again at the end of this turn.
    pub(crate) const fn announce_soon(&mut self) {
        self.membership.members_due = true;
    }

    pub(crate) fn on_peer_build(&mut self, peer: u64, build: v1::Build, is_foreign: bool) {
        self.membership.peer_builds.insert(peer, (build, is_foreign));
    }

    /// A peer has said that this member was removed.
    pub(crate) const fn on_told_removed(&mut self) {
        self.membership.removed = true;
    }

    /// Uses these addresses until they are committed.
    pub(crate) fn assume_addresses(&mut self, addresses: BTreeMap<u64, String>) {
        self.membership.members_due |= addresses != self.members().addresses;
        self.membership.moved = addresses;
    }

    /// Whether this member dials another at an address that is not committed.
    pub(crate) fn has_assumed_address(&self, member: u64) -> bool {
        self.membership.moved.contains_key(&member)
    }

    fn last_faults(&self) -> BTreeMap<String, u64> {
        let mut faults: Vec<_> = self.state.faults(self.state.clock_millis()).collect();
        faults.sort_by_key(|fault| fault.number);
        faults.into_iter().map(|fault| (fault.process.clone(), fault.number)).collect()
    }

    /// The name that the host of a member has reported, or an empty text.
    fn host_name_of(&self, member: u64) -> String {
        let host = self.state.host_records().find(|host| host.member == member);
        host.map(|host| host.name.clone()).unwrap_or_default()
    }
}
