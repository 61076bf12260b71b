//! Keeps the zone and the host's files in step with the addresses of the members, also if all have changed at once.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use ashlar_admin::Failure;
use ashlar_admin::connect::client_token;
use ashlar_host_core::formation::{HostNotes, member_moves};
use ashlar_install::pod::{self, PodFiles, PodService};
use ashlar_proto::v1;

use super::StoragePod;
use super::zone::{self, ZoneSurvey};

/// A member without a leader takes new addresses at once, although it refuses the call.
const TOLD_WITHIN: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct MemberTracker {
    /// A member without a leader lists these addresses already, but forgets them unless the zone commits them.
    uncommitted: BTreeMap<u64, SocketAddr>,
    /// The members that the node is known to have heard of.
    known_to_node: Vec<String>,
    /// In the last round, all members reached their leader at the addresses in their notes.
    is_calm: bool,
}

fn addresses_of(members: &[v1::Member]) -> BTreeMap<u64, SocketAddr> {
    members.iter().filter_map(|member| Some((member.id, member.address.parse().ok()?))).collect()
}

impl StoragePod {
    /// Returns the zone if it has a leader.
    pub(super) fn follow_members(
        &mut self,
        files: &PodFiles,
        notes: &HostNotes,
    ) -> Result<ZoneSurvey, Failure> {
        if self.members.known_to_node.is_empty() {
            self.members.known_to_node.clone_from(&files.members);
        }
        let was_calm = std::mem::take(&mut self.members.is_calm);
        if files.member.is_some() && !was_calm {
            let moved = self.tell_own_member(notes);
            self.log.note("tell the zone of the members' new addresses", moved);
        }
        let with_member = notes.values().filter(|note| note.member.is_some());
        let noted = with_member.filter(|_| !was_calm).map(|note| pod::member_address(note.address));
        let mut seen = BTreeSet::new();
        let candidates = Vec::from_iter(
            noted.chain(files.members.clone()).filter(|address| seen.insert(address.clone())),
        );
        let zone = ZoneSurvey::take(zone::client(&candidates)?)?;
        let addresses = zone::leader_first(&zone.members);
        pod::set_members(&addresses)?;
        self.members.is_calm = self.members.uncommitted.is_empty()
            && zone.members.iter().all(|member| member.reachable || member.leader)
            && member_moves(&addresses_of(&zone.members), notes, pod::MEMBER_PORT).is_empty();
        let is_up = zone.node(files.node).is_some_and(|node| node.state() == v1::NodeState::Up);
        let mut running = zone.members.iter().filter(|member| member.reachable || member.leader);
        let is_lost = !running.any(|member| self.members.known_to_node.contains(&member.address));
        if is_lost && !is_up {
            tracing::info!("restarting the node, which knows the address of no running member");
            self.servers.restart(PodService::Node);
        }
        if is_lost || is_up {
            self.members.known_to_node = addresses;
        }
        if let Some(own) = files.member.filter(|own| zone.members.iter().all(|it| it.id != *own)) {
            tracing::info!(member = own, "the zone has removed this host's member; stopping it");
            self.servers.member.stop();
            pod::shelve_member(own)?;
        }
        Ok(zone)
    }

    /// Each pod tells its own member, because members that have all moved cannot tell each other.
    pub(super) fn tell_own_member(&mut self, notes: &HostNotes) -> Result<(), Failure> {
        let Some(own) = self.addresses else { return Ok(()) };
        let control = zone::client(&[pod::member_address(own.primary)])?.with_timeout(TOLD_WITHIN);
        let request = v1::ListMembersRequest {
            consistency: v1::Consistency::Stale.into(),
            ..Default::default()
        };
        let v1::ListMembersResponse { zone, members, .. } =
            control.ask("list the members", &request)?;
        let mut listed = addresses_of(&members);
        let moves = member_moves(&listed, notes, pod::MEMBER_PORT);
        if moves.is_empty() && self.members.uncommitted.is_empty() {
            return Ok(());
        }
        self.members.uncommitted.extend(&moves);
        listed.extend(moves);
        let new = listed.iter().filter(|(member, _)| self.members.uncommitted.contains_key(member));
        let addresses =
            Vec::from_iter(new.map(|(member, at)| v1::MemberAddress {
                member: *member,
                address: at.to_string(),
            }));
        if !addresses.is_empty() {
            let request = v1::MoveMembersRequest {
                zone,
                addresses,
                client_token: client_token(),
                dry_run: false,
            };
            let all = Vec::from_iter(listed.values().map(ToString::to_string));
            control
                .ask("move members", &request)
                .or_else(|_| control.at(&all).ask("move members", &request))?;
        }
        self.members.uncommitted.clear();
        Ok(())
    }
}
