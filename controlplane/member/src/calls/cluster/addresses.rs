//! `MoveMembers` and `RegisterZone`: where the members of this zone and of others are.

use crate::errors::{self, api_error};
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, configure};
use crate::time::Now;
use crate::zone::Zone;
use ashlar_controlplane_core::state::apply::CommandRefusal;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::settings::{OtherZoneRecord, SettingChange};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::ZoneId;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// Maximum zones in a region. Each costs connections to its members and three bulkheads.
pub const ZONES_MAX: usize = 16;
/// Maximum addresses per zone: twice the number of members it can have.
pub const ZONE_MEMBERS_MAX: usize = 10;

/// Checks an address that members are to dial.
pub(crate) fn check(field: &str, address: &str) -> Result<(), ApiError> {
    let is_wildcard = address.ends_with(":0")
        || address.parse().is_ok_and(|at: SocketAddr| at.ip().is_unspecified());
    match ashlar_env::address::is_host_and_port(address) && !is_wildcard {
        true => Ok(()),
        false => Err(api_error::invalid(
            field,
            format!("{address:?} is not an address of the form host:port"),
        )),
    }
}

/// This zone and all others that it knows.
pub(super) fn region(zone: &Zone) -> BTreeSet<ZoneId> {
    let registered = zone.members().other_zones;
    let all = registered.keys().chain(&zone.process_config().zones).copied().chain([zone.id()]);
    all.filter(|zone_id| registered.get(zone_id).is_none_or(|members| !members.is_empty()))
        .collect()
}

pub(crate) fn register_zone(
    zone: &Zone,
    now: Now,
    request: &v1::RegisterZoneRequest,
) -> Result<CallStep, ApiError> {
    let call = (TokenNumber::RegisterZone, request.client_token.as_str(), request.dry_run);
    configure(zone, now, call, (request, Reply::RegisterZone(Default::default())), || {
        if request.other.parse::<ZoneId>().is_ok_and(|other| other != zone.id()) {
            request.members.iter().try_for_each(|address| check("members", address))?;
        } else {
            return Err(api_error::invalid("other", "the name of another zone"));
        }
        let mut zones = region(zone);
        let other = zone.directory.zone_of(request.other.parse().unwrap_or_default());
        zones.retain(|zone_id| *zone_id != other && zone.directory.zone_of(*zone_id) == *zone_id);
        let is_removed = request.remove && request.members.is_empty();
        if request.members.is_empty() && zone.directory.part_of(other) == request.other {
            return Err(api_error::invalid("other", "it has other cells: remove those first"));
        }
        if is_removed {
            zone.check_level(now, &ZoneAction::ChangeTrust { change: Default::default() }, false)?;
        }
        if (zones.len() >= ZONES_MAX && !request.members.is_empty())
            || request.members.len() > ZONE_MEMBERS_MAX
        {
            return Err(api_error::invalid(
                "members",
                format!("at most {ZONES_MAX} zones with {ZONE_MEMBERS_MAX} addresses each"),
            ));
        }
        let other_zone = Some(OtherZoneRecord {
            zone: request.other.clone(),
            members: request.members.clone(),
            is_removed,
        });
        Ok(SettingChange { other_zone, ..Default::default() })
    })
}

pub(crate) fn move_members(
    zone: &Zone,
    now: Now,
    request: &v1::MoveMembersRequest,
) -> Result<CallStep, ApiError> {
    let call = (TokenNumber::MoveMembers, request.client_token.as_str(), request.dry_run);
    configure(zone, now, call, (request, Reply::MoveMembers(Default::default())), || {
        Ok(SettingChange { addresses: addresses_after(zone, request)?, ..Default::default() })
    })
}

/// Uses new addresses before they are committed, where this member could not learn them from the log. Members that have
/// all moved can elect no leader. A follower that has missed its leader's move hears that leader, but cannot answer.
pub(crate) fn move_before_commit(zone: &mut Zone, request: &v1::MoveMembersRequest) {
    let is_needed = |moved: &v1::MemberAddress| {
        // An address that was assumed earlier would otherwise hide the committed one for good.
        zone.has_assumed_address(moved.member)
            || zone
                .role
                .leader
                .is_none_or(|leader| leader == moved.member && leader != zone.member_id())
    };
    if let Ok(addresses) = addresses_after(zone, request)
        && !request.dry_run
        && request.addresses.iter().any(is_needed)
    {
        zone.assume_addresses(addresses);
    }
}

fn addresses_after(
    zone: &Zone,
    request: &v1::MoveMembersRequest,
) -> Result<BTreeMap<u64, String>, ApiError> {
    let mut all = zone.members().addresses;
    for v1::MemberAddress { member, address } in &request.addresses {
        check("addresses", address)?;
        all.get_mut(member)
            .ok_or_else(|| errors::refusal(&CommandRefusal::UnknownMember(*member), None))?
            .clone_from(address);
    }
    match all.values().collect::<BTreeSet<_>>().len() == all.len() && !request.addresses.is_empty()
    {
        true => Ok(all),
        false => {
            Err(api_error::invalid("addresses", "name at least one, and give each member its own"))
        }
    }
}
