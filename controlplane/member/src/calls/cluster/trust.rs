//! The calls about whom a zone trusts. The log has the decisions; each process enforces them from its own copy
//! (`proto/src/keeper.rs`).

use crate::calls::cluster::addresses::region;
use crate::errors::api_error;
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, configure};
use crate::time::Now;
use crate::zone::Zone;
use ashlar_controlplane_core::state::settings::{PlainRecord, RevocationRecord, SettingChange};
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_tls::{CertificateName, JoinToken, Subject};

/// Every process keeps them all.
pub(super) const REVOCATIONS_MAX: usize = 4_096;

pub(crate) fn set_trust(
    zone: &Zone,
    now: Now,
    request: &v1::SetTrustRequest,
) -> Result<CallStep, ApiError> {
    let call = (TokenNumber::SetTrust, request.client_token.as_str(), request.dry_run);
    configure(zone, now, call, (request, Reply::SetTrust(Default::default())), || {
        let name = Some(request.revoke.clone()).filter(|name| !name.is_empty());
        name.as_deref().map(|name| check_revocation(zone, name)).transpose()?;
        let revoke = name
            .map(|name| RevocationRecord { at_millis: revocation_millis(zone, now, &name), name });
        Ok(SettingChange {
            revoke,
            plain: request.allows_plain.map(|is_allowed| PlainRecord { is_allowed }),
            ..Default::default()
        })
    })
}

/// A time that covers all that was issued so far, whatever clocks have said.
fn revocation_millis(zone: &Zone, now: Now, name: &str) -> u64 {
    let issued = zone.state.certificates(name).map(|one| one.since_millis);
    let earlier = zone.state.revocations().map(|one| one.at_millis.saturating_add(1));
    issued.chain(earlier).fold(now.wall_millis, u64::max)
}

pub(super) fn check_revocation(zone: &Zone, name: &str) -> Result<(), ApiError> {
    // One command must not be able to stop all nodes.
    let is_removed =
        |zone_id: &str| zone_id.parse().is_ok_and(|zone_id| !region(zone).contains(&zone_id));
    let revoked = CertificateName::decode(name);
    let is_group =
        revoked.is_group() && (!revoked.is_server() || revoked.zone().is_some_and(is_removed));
    if name != JoinToken::REVOKED_AS {
        format!("{name}{}", if is_group { "1" } else { "" })
            .parse::<Subject>()
            .map_err(|why| api_error::invalid("revoke", why))?;
    }
    if let Some(member) = zone
        .members()
        .addresses
        .into_keys()
        .find(|id| Subject::member(zone.id(), *id).name() == name)
    {
        return Err(ApiError::new(
            Reason::IncorrectState,
            format!("it is a member: run `ashlar controlplane remove {member}` first"),
        ));
    }
    if zone.state.revocations().len() >= REVOCATIONS_MAX && zone.state.revoked_at(name).is_none() {
        return Err(ApiError::new(
            Reason::IncorrectState,
            format!("a zone revokes at most {REVOCATIONS_MAX} names"),
        ));
    }
    Ok(())
}

pub(super) fn shown_trust(zone: &Zone, with_revocations: bool) -> Option<v1::Trust> {
    let revoked = zone.state.revocations().filter(|_| with_revocations);
    Some(v1::Trust {
        allows_plain: zone.state.allows_plain(),
        revoked: revoked
            .map(|one| v1::Revocation { name: one.name.clone(), at_unix_millis: one.at_millis })
            .collect(),
        members: zone.members().addresses.into_values().collect(),
    })
}

/// Times only rise, and no name is ever removed.
pub(super) fn revoked_digest(zone: &Zone) -> u64 {
    zone.state.revocations().fold(0, |sum, one| sum.wrapping_add(one.at_millis))
}
