//! `RotateAuthority`: replaces the authority in all zones, one step for each call.
//!
//! A step is taken only when every holder has taken the one before, so any two can always connect. The zones are told
//! in the order of their names, each what the one before has committed, so that of two callers one wins everywhere.

use super::{AccessDesk, needs_level};
use crate::errors::api_error;
use crate::pipeline::CallContext;
use ashlar_proto::reason::{ApiError, ErrorReason};
use ashlar_proto::v1::{self, CertificateState};
use ashlar_tls::{AuthorityList, CertificateAuthority, CertificateName, Role, RotationStage};
use ashlar_types::ZoneId;
use std::collections::BTreeSet;
use tonic::Status;

/// Three turns of an attach daemon.
const SILENT_AFTER_MILLIS: u64 = 30_000;

fn silent(zone: ZoneId) -> impl Fn(Status) -> ApiError {
    move |status| api_error::zone_unreachable(zone, status.message())
}

fn advanced(now: v1::Authorities) -> std::io::Result<v1::Authorities> {
    let new = CertificateAuthority::generate()?;
    let list = AuthorityList::read(&now.certificates).advanced(&new.certificates);
    let (key, next_key) = match RotationStage::of(list.step) {
        RotationStage::Trusting => (now.key, new.key),
        RotationStage::Signing => (now.next_key, String::new()),
        RotationStage::Done => (now.key, String::new()),
    };
    Ok(v1::Authorities { step: list.step, certificates: list.to_string(), key, next_key })
}

/// The names that the next step would lock out. With `force`, only those that follow by themselves.
fn behind(zones: &[v1::GetTrustResponse], list: &AuthorityList, force: bool) -> Vec<String> {
    let now = crate::clock::now().wall_millis;
    let counts = |one: &&v1::CertificateHolder| {
        one.state() == CertificateState::Current && one.expires_unix_millis > now
    };
    let follows = |one: &&v1::CertificateHolder| {
        one.authority_step >= list.step && !list.has_replaced(&one.authority)
    };
    let heard = zones
        .iter()
        .flat_map(|zone| &zone.holders)
        .filter(counts)
        .filter(|one| one.heard_millis_ago < SILENT_AFTER_MILLIS);
    let issued = zones.iter().flat_map(|zone| &zone.issued).filter(counts);
    let ready: BTreeSet<_> = issued.clone().filter(follows).map(|one| &one.name).collect();
    let ready_keys: BTreeSet<_> =
        zones.iter().flat_map(|zone| &zone.issued).filter(follows).map(|one| &one.key_id).collect();
    let known = issued.map(|one| &one.name).chain(zones.iter().flat_map(|zone| &zone.servers));
    // A member or node that is gone for good must be removed.
    let known = known.filter(|name| {
        !ready.contains(name) && (!force || CertificateName::decode(name).is_server())
    });
    // Another copy of its folder may be ready.
    let is_late_copy = |one: &&v1::CertificateHolder| {
        !force && CertificateName::decode(&one.name).is(Role::Client) && !follows(one)
    };
    let running = heard
        .filter(|one| {
            (!ready_keys.contains(&one.key_id) && (one.renews || !force)) || is_late_copy(one)
        })
        .map(|one| &one.name);
    known.chain(running).collect::<BTreeSet<_>>().into_iter().cloned().collect()
}

impl AccessDesk {
    pub(super) async fn rotate(
        &self,
        context: &CallContext,
        request: v1::RotateAuthorityRequest,
    ) -> Result<v1::RotateAuthorityResponse, ApiError> {
        let own = self.authority(&context.principal)?;
        let (certificates, key) = (own.certificates.clone(), own.key.clone());
        let mut now = v1::Authorities {
            step: AuthorityList::read(&certificates).step,
            certificates,
            key,
            next_key: String::new(),
        };
        let (mut steps, mut holders) = (Vec::new(), Vec::new());
        for (zone, answer) in self.gateway.record_in_all(&Default::default()).await {
            let answer = answer.map_err(silent(zone))?;
            if !answer.records {
                return Err(needs_level(zone));
            }
            if answer.trust.is_some_and(|trust| trust.allows_plain()) {
                return Err(
                    ErrorReason::IncorrectState.error("run `ashlar cluster secure --finish` first")
                );
            }
            steps.push((zone, answer.authorities.as_ref().map_or(0, |known| known.step)));
            now = answer.authorities.filter(|known| known.step >= now.step).unwrap_or(now);
            holders.push(self.gateway.trust_of(zone, None).await.map_err(silent(zone))?);
        }
        self.gateway.check_origin(context)?;
        let failed = |error: std::io::Error| ErrorReason::IncorrectState.error(error.to_string());
        if RotationStage::of(now.step) == RotationStage::Trusting && now.next_key.is_empty() {
            // A restore has lost the new key, so the replacement begins anew.
            let list = AuthorityList::read(&now.certificates).abandoned();
            now = advanced(v1::Authorities { certificates: list.to_string(), ..now })
                .map_err(failed)?;
        }
        let waits = |now: &v1::Authorities| match RotationStage::of(now.step) {
            RotationStage::Done => Vec::new(),
            _ => behind(&holders, &AuthorityList::read(&now.certificates), request.force),
        };
        let mut locked_out = Vec::new();
        if request.from_step == Some(now.step) && waits(&now).is_empty() {
            let passed_over = behind(&holders, &AuthorityList::read(&now.certificates), false);
            now = advanced(now).map_err(failed)?;
            if RotationStage::of(now.step) == RotationStage::Done {
                locked_out = passed_over;
            }
        }
        for (zone, step) in steps {
            if step < now.step {
                let record =
                    v1::RecordTrustRequest { authorities: Some(now.clone()), ..Default::default() };
                now = self
                    .gateway
                    .record_in(zone, record)
                    .await
                    .map_err(silent(zone))?
                    .authorities
                    .unwrap_or(now);
            }
        }
        Ok(v1::RotateAuthorityResponse { step: now.step, waits_for: waits(&now), locked_out })
    }
}
