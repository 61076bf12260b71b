//! The calls about whom a zone trusts. The log has the decisions; each process enforces them from its own copy
//! (`proto/src/keeper.rs`).

use super::calls::CallStep;
use super::leader::leading;
use super::{Member, Now, Reply};
use crate::errors::api_error;
use crate::methods::TokenNumber;
use ashlar_controlplane_core::state::settings::{PlainRecord, RevocationRecord, SettingChange};
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_tls::{JoinToken, Subject};
use ashlar_types::Time;
use std::collections::BTreeMap;
use std::time::Duration;

/// Every process keeps them all.
const REVOCATIONS_MAX: usize = 4_096;
const HOLDERS_MAX: usize = 8_192;
const HOLDER_KEPT: Duration = Duration::from_secs(24 * 3_600);
/// A certificate is reported when less than this is left, and less than a third of its life.
const EXPIRING_MILLIS: u64 = 30 * 24 * 3_600_000;
const EXPIRING_NAMED_MAX: usize = 20;

/// By name, the last report and when it came.
pub(super) type KnownHolders = BTreeMap<String, (Time, v1::CertificateHolder)>;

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
            let revoke = name.map(|name| RevocationRecord { name, at_millis: now.wall_millis });
            Ok(SettingChange {
                revoke,
                plain: request.allows_plain.map(|is_allowed| PlainRecord { is_allowed }),
                ..Default::default()
            })
        })
    }

    fn check_revocation(&self, name: &str) -> Result<(), ApiError> {
        // One command must not be able to stop all nodes.
        let is_group =
            name.ends_with('/') && !name.starts_with("node/") && !name.starts_with("member/");
        if name != JoinToken::REVOKED_AS {
            format!("{name}{}", if is_group { "x" } else { "" })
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
        if self.state.revocations().filter(|one| one.name != name).count() >= REVOCATIONS_MAX {
            return Err(ApiError::new(
                Reason::IncorrectState,
                format!("a zone revokes at most {REVOCATIONS_MAX} names"),
            ));
        }
        Ok(())
    }

    fn trust(&self, with_revocations: bool) -> Option<v1::Trust> {
        let revoked = self.state.revocations().filter(|_| with_revocations);
        Some(v1::Trust {
            allows_plain: self.state.allows_plain(),
            revoked: revoked
                .map(|one| v1::Revocation { name: one.name.clone(), at_unix_millis: one.at_millis })
                .collect(),
            members: self.members().addresses.into_values().collect(),
        })
    }

    fn holders(&self, now: Now) -> impl Iterator<Item = v1::CertificateHolder> {
        let known = self.lead.iter().flat_map(|lead| lead.holders.values());
        known.filter(move |(at, _)| now.time.since(*at) < HOLDER_KEPT).map(move |(at, holder)| {
            v1::CertificateHolder {
                heard_millis_ago: u64::try_from(now.time.since(*at).as_millis())
                    .unwrap_or(u64::MAX),
                ..holder.clone()
            }
        })
    }

    pub(crate) fn get_trust(
        &mut self,
        now: Now,
        _request: &v1::GetTrustRequest,
    ) -> Result<CallStep, ApiError> {
        let reply = v1::GetTrustResponse {
            trust: self.trust(true),
            holders: self.holders(now).collect(),
            revision: None,
        };
        Ok(CallStep::Done(Reply::GetTrust(reply)))
    }

    pub(crate) fn report_certificate(
        &mut self,
        now: Now,
        request: &v1::ReportCertificateRequest,
    ) -> Result<CallStep, ApiError> {
        let holders = &mut leading(&mut self.lead).holders;
        if let Some(holder) = request.holder.clone() {
            if holders.len() >= HOLDERS_MAX {
                holders.retain(|name, (at, _)| {
                    *name != holder.name && now.time.since(*at) < HOLDER_KEPT
                });
            }
            if holders.len() < HOLDERS_MAX {
                holders.insert(holder.name.clone(), (now.time, holder));
            }
        }
        // Times only rise, and no name is ever removed.
        let revoked_digest =
            self.state.revocations().fold(0, |sum: u64, one| sum.wrapping_add(one.at_millis));
        let trust = self.trust(revoked_digest != request.revoked_digest);
        Ok(CallStep::Done(Reply::ReportCertificate(v1::ReportCertificateResponse {
            trust,
            revoked_digest,
            revision: None,
        })))
    }

    pub(super) fn trust_summary(&self, now: Now) -> Option<v1::TrustSummary> {
        let is_expiring = |one: &v1::CertificateHolder| {
            let left_when_heard =
                (one.expires_unix_millis + one.heard_millis_ago).saturating_sub(now.wall_millis);
            left_when_heard < EXPIRING_MILLIS.min(one.life_millis / 3)
        };
        let expiring = self.holders(now).filter(is_expiring).take(EXPIRING_NAMED_MAX).collect();
        let allows_plain = self.state.allows_plain() == Some(true);
        (allows_plain || self.holders(now).next().is_some())
            .then_some(v1::TrustSummary { allows_plain, expiring })
    }
}
