//! The calls about whom a zone trusts. The log has the decisions; each process enforces them from its own copy
//! (`proto/src/keeper.rs`).

use super::lagging::LaggingHolders;
use crate::calls::CallStep;
use crate::errors::api_error;
use crate::methods::TokenNumber;
use crate::{Member, Now, Reply};
use ashlar_controlplane_core::state::settings::{PlainRecord, RevocationRecord, SettingChange};
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_tls::{JoinToken, Subject};
use ashlar_types::Time;
use std::collections::BTreeMap;

/// Every process keeps them all.
pub(super) const REVOCATIONS_MAX: usize = 4_096;

/// What the leader has heard of certificates.
#[derive(Debug, Default)]
pub(crate) struct KnownHolders {
    /// The last report, and when it came.
    pub(super) by_name: BTreeMap<String, (Time, v1::CertificateHolder)>,
    /// Those whose certificate is about to expire, or has.
    pub(super) expiring: LaggingHolders,
    /// Clients that have not taken the last step towards a new authority.
    pub(super) behind: LaggingHolders,
    /// See `TrustSummary`.
    pub(crate) zones_behind: Vec<String>,
    /// When the hold after a rescue was ended.
    pub(crate) resumed: Option<Time>,
}

impl Member {
    pub(crate) fn set_trust(
        &mut self,
        now: Now,
        request: &v1::SetTrustRequest,
    ) -> Result<CallStep, ApiError> {
        let call = (TokenNumber::SetTrust, request.client_token.as_str(), request.dry_run);
        self.configure(now, call, (request, Reply::SetTrust(Default::default())), || {
            let name = Some(request.revoke.clone()).filter(|name| !name.is_empty());
            name.as_deref().map(|name| self.check_revocation(name)).transpose()?;
            let revoke = name.map(|name| RevocationRecord {
                at_millis: self.revocation_millis(now, &name),
                name,
            });
            Ok(SettingChange {
                revoke,
                plain: request.allows_plain.map(|is_allowed| PlainRecord { is_allowed }),
                ..Default::default()
            })
        })
    }

    /// A time that covers all that was issued so far, whatever clocks have said.
    fn revocation_millis(&self, now: Now, name: &str) -> u64 {
        let issued = self.state.certificates(name).map(|one| one.since_millis);
        let earlier = self.state.revocations().map(|one| one.at_millis.saturating_add(1));
        issued.chain(earlier).fold(now.wall_millis, u64::max)
    }

    pub(super) fn check_revocation(&self, name: &str) -> Result<(), ApiError> {
        // One command must not be able to stop all nodes.
        let is_removed = |zone: &str| {
            zone.trim_end_matches('/').parse().is_ok_and(|zone| !self.region().contains(&zone))
        };
        let servers = name.strip_prefix("node/").or(name.strip_prefix("member/"));
        let is_group = name.ends_with('/') && servers.is_none_or(is_removed);
        if name != JoinToken::REVOKED_AS {
            format!("{name}{}", if is_group { "1" } else { "" })
                .parse::<Subject>()
                .map_err(|why| api_error::invalid("revoke", why))?;
        }
        if let Some(member) = self
            .members()
            .addresses
            .into_keys()
            .find(|id| Subject::member(self.zone(), *id).name() == name)
        {
            return Err(ApiError::new(
                Reason::IncorrectState,
                format!("it is a member: run `ashlar controlplane remove {member}` first"),
            ));
        }
        if self.state.revocations().len() >= REVOCATIONS_MAX
            && self.state.revoked_at(name).is_none()
        {
            return Err(ApiError::new(
                Reason::IncorrectState,
                format!("a zone revokes at most {REVOCATIONS_MAX} names"),
            ));
        }
        Ok(())
    }

    pub(super) fn trust(&self, with_revocations: bool) -> Option<v1::Trust> {
        let revoked = self.state.revocations().filter(|_| with_revocations);
        Some(v1::Trust {
            allows_plain: self.state.allows_plain(),
            revoked: revoked
                .map(|one| v1::Revocation { name: one.name.clone(), at_unix_millis: one.at_millis })
                .collect(),
            members: self.members().addresses.into_values().collect(),
        })
    }

    /// Times only rise, and no name is ever removed.
    pub(super) fn revoked_digest(&self) -> u64 {
        self.state.revocations().fold(0, |sum, one| sum.wrapping_add(one.at_millis))
    }

    pub(crate) fn get_trust(
        &mut self,
        now: Now,
        request: &v1::GetTrustRequest,
    ) -> Result<CallStep, ApiError> {
        let revoked_digest = Some(self.revoked_digest());
        let trust = self.trust(revoked_digest != request.revoked_digest);
        let mut reply = v1::GetTrustResponse { trust, revoked_digest, ..Default::default() };
        if request.revoked_digest.is_none() {
            [reply.holders, reply.issued] = self.certificates(now, |_, _| true);
            reply.holders = [self.lagging(now, |known| &known.behind), reply.holders].concat();
            reply.servers = self.servers().into_iter().collect();
        }
        Ok(CallStep::Done(Reply::GetTrust(reply)))
    }
}
