//! One authority serves all zones, so each must know what the others have revoked.
//!
//! Every member fetches the revocations of the other zones into its policy, from where its keeper reports them to its
//! own leader. So a zone that was down or restored catches up, and its members do so even without a leader.

use super::Gateway;
use crate::member::MemberInput;
use crate::methods::{Reply, Request, wrong_reply};
use crate::pipeline::CallContext;
use ashlar_proto::reason::{ApiError, ErrorReason};
use ashlar_proto::v1;
use ashlar_tls::{CertificateName, Principal, Role, Subject};
use ashlar_types::ZoneId;
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tonic::Status;

const FETCH_EVERY: Duration = Duration::from_secs(3);
/// An election fits.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// Each zone gives the same revocation a time of its own.
const SAME_COMMAND_MILLIS: u64 = 60_000;
const UNRECORDED_MAX: usize = 4_096;
const RECORDED_PER_ROUND: usize = 64;
/// A zone may have been restored or upgraded since it was told of a certificate.
const SHOWN_ROUNDS: u64 = 100;
const PLAIN_PEERS_MAX: usize = 16;

#[derive(Debug, Default)]
struct RecordQueues {
    /// By zone, then by certificate.
    queues: BTreeMap<ZoneId, BTreeMap<String, v1::RecordTrustRequest>>,
    /// The key, expiry and authority of those that were queued lately.
    shown: BTreeSet<(String, u64, String)>,
}

/// What zones have yet to hear. If it is lost, they learn of a certificate when it is next used.
#[derive(Debug, Default)]
pub(super) struct UnrecordedCertificates(Mutex<RecordQueues>);

impl UnrecordedCertificates {
    fn lock(&self) -> MutexGuard<'_, RecordQueues> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Replaces what a caller says of itself by what its connection has proven.
pub(super) fn name_caller(context: &CallContext, request: &mut Request) {
    let (subject, is_forwarded) = (context.principal.subject(), context.hop.is_some());
    match request {
        Request::SetConfig(set) if !is_forwarded => {
            set.set_by = subject.map_or("anybody", Subject::name).to_owned()
        }
        Request::GetVolume(get) if !is_forwarded && get.attached_generation != 0 => {
            get.attached_certificate = subject.map_or("", Subject::name).to_owned()
        }
        Request::ReportHost(report) if !is_forwarded => {
            report.caller = subject.map_or("", Subject::name).to_owned()
        }
        Request::ReportCertificate(report) if !is_forwarded => {
            let mut said = report.holder.take().unwrap_or_default();
            let Principal::Certified(terms) = &context.principal else { return };
            said.plain_peers.retain(|peer| peer.parse::<std::net::IpAddr>().is_ok());
            said.plain_peers.truncate(PLAIN_PEERS_MAX);
            let v1::CertificateHolder { plain_peers, allows_plain, authority_step, .. } = said;
            report.holder = Some(v1::CertificateHolder {
                plain_peers,
                allows_plain,
                authority_step,
                ..v1::CertificateHolder::of(terms)
            });
        }
        // Without TLS anybody can pose as a member, but must not get rights that outlast the move to TLS.
        Request::ReportCertificate(report) if subject.is_none() => {
            report.holder.iter_mut().for_each(|holder| holder.key_id.clear())
        }
        Request::ClaimFaults(claim) if !is_forwarded && subject.is_some() => {
            let name = CertificateName::decode(subject.map_or("", Subject::name));
            claim.process = name.process().unwrap_or_default();
        }
        Request::RecordTrust(record) if subject.is_none() => *record = Default::default(),
        _ => {}
    }
}

impl Gateway {
    /// Refuses a call whose first caller is revoked by now, or here.
    pub(crate) fn check_origin(&self, context: &CallContext) -> Result<(), ApiError> {
        match &context.origin {
            Some((name, since)) if self.credentials.policy().revokes(name, *since) => {
                Err(ErrorReason::Unauthenticated
                    .error(format!("the certificate of {name} is revoked")))
            }
            _ => Ok(()),
        }
    }

    /// Also reaches a zone that is isolated.
    async fn ask_of_trust(&self, zone: ZoneId, request: Request) -> Result<Reply, Status> {
        let context = CallContext::own(ANSWER_WITHIN);
        match self.others.now().get(&zone) {
            Some(way) => Box::pin(way.call(request, &context)).await,
            None if zone == self.zone => Box::pin(self.own.answer(request, &context)).await,
            None => Err(ErrorReason::UnknownZone.error(format!("there is no zone {zone}")).into()),
        }
    }

    pub(crate) async fn trust_of(
        &self,
        zone: ZoneId,
        revoked_digest: Option<u64>,
    ) -> Result<v1::GetTrustResponse, Status> {
        let request = v1::GetTrustRequest { zone: zone.to_string(), revoked_digest };
        match self.ask_of_trust(zone, Request::GetTrust(request)).await? {
            Reply::GetTrust(answer) => Ok(answer),
            other => Err(wrong_reply(&other)),
        }
    }

    /// Makes the call, and adopts the revocations in its answer.
    pub(crate) async fn record_in(
        &self,
        zone: ZoneId,
        request: v1::RecordTrustRequest,
    ) -> Result<v1::RecordTrustResponse, Status> {
        let request = v1::RecordTrustRequest { zone: zone.to_string(), ..request };
        match self.ask_of_trust(zone, Request::RecordTrust(request)).await? {
            Reply::RecordTrust(answer) => {
                self.adopt(answer.trust.clone().unwrap_or_default().revocations()).await;
                Ok(answer)
            }
            other => Err(wrong_reply(&other)),
        }
    }

    /// The same in all zones at once.
    pub(crate) async fn record_in_all(
        &self,
        request: &v1::RecordTrustRequest,
    ) -> BTreeMap<ZoneId, Result<v1::RecordTrustResponse, Status>> {
        let calls = self
            .all()
            .into_iter()
            .map(|zone| async move { (zone, self.record_in(zone, request.clone()).await) });
        join_all(calls).await.into_iter().collect()
    }

    /// Tells a zone of a certificate as soon as it answers.
    pub(crate) fn record_later(&self, zone: ZoneId, request: v1::RecordTrustRequest) {
        let Some(issued) = &request.issued else { return };
        let mut pending = self.unrecorded.lock();
        let queue = pending.queues.entry(zone).or_default();
        if queue.len() < UNRECORDED_MAX {
            queue
                .insert(format!("{} {} {}", issued.name, issued.key_id, issued.issued_by), request);
        }
    }

    /// Tells this zone of a caller's certificate, and all others that know its name. Members and nodes report their own.
    pub(crate) fn note_shown(&self, caller: &Principal) {
        // Its holder can no longer report, and must not vanish from `health` for that.
        if let Principal::Stranger(_, Some(expired)) = caller {
            let issued = Some(v1::CertificateHolder::of(expired));
            self.record_later(self.zone, v1::RecordTrustRequest { issued, ..Default::default() });
        }
        let Principal::Certified(terms) = caller else { return };
        let is_new = || {
            let shown = &mut self.unrecorded.lock().shown;
            shown.len() < UNRECORDED_MAX
                && shown.insert((terms.key_id(), terms.expires_millis, terms.authority.clone()))
        };
        if !matches!(terms.subject.role(), Role::Member | Role::Node) && is_new() {
            for zone in self.all() {
                let (issued, only_known) =
                    (Some(v1::CertificateHolder::of(terms)), zone != self.zone);
                self.record_later(
                    zone,
                    v1::RecordTrustRequest { issued, only_known, ..Default::default() },
                );
            }
        }
    }

    async fn adopt(&self, mut revoked: BTreeMap<String, u64>) {
        let (credentials, members) = (self.credentials.clone(), self.own.member().members());
        let policy = credentials.policy();
        // Another zone must not stop this one, whose leader would refuse these too.
        let own = members.addresses.keys().map(|id| Subject::member(self.zone, *id).to_string());
        let own: Vec<_> = own.chain(Role::SERVERS.map(|role| role.group_in(self.zone))).collect();
        revoked.retain(|name, at| policy.revoked.get(name) < Some(at) && !own.contains(name));
        if !revoked.is_empty() {
            let save = move || credentials.adopt(|policy| policy.revoke(revoked));
            if let Ok(Err(error)) = tokio::task::spawn_blocking(save).await {
                tracing::warn!(%error, "cannot save the revocations");
            }
        }
    }

    /// Fetches a zone's revocations unless they are `known`, and tells it what it has yet to hear.
    async fn exchange_with(
        &self,
        zone: ZoneId,
        (digest, known): &mut (u64, BTreeMap<String, u64>),
    ) {
        if zone != self.zone {
            let Ok(answer) = self.trust_of(zone, Some(*digest)).await else { return };
            if answer.revoked_digest != Some(*digest) {
                (*digest, *known) =
                    (answer.revoked_digest(), answer.trust.unwrap_or_default().revocations());
            }
            self.adopt(known.clone()).await;
        }
        for _ in 0..RECORDED_PER_ROUND {
            let next = self.unrecorded.lock().queues.entry(zone).or_default().pop_first();
            let Some((key, request)) = next else { return };
            match self.record_in(zone, request.clone()).await {
                Ok(answer) if !answer.records && zone == self.zone => {
                    self.unrecorded.lock().shown.clear()
                }
                Ok(_) => {}
                Err(_) => {
                    self.unrecorded
                        .lock()
                        .queues
                        .entry(zone)
                        .or_default()
                        .entry(key)
                        .or_insert(request);
                    return;
                }
            }
        }
    }

    /// Runs until it is dropped.
    pub(crate) async fn share_trust(self) {
        let (mut known, mut settled) = (BTreeMap::new(), self.credentials.policy());
        for round in (0_u64..).take_while(|_| self.credentials.folder().is_some()) {
            if round.is_multiple_of(SHOWN_ROUNDS) {
                self.unrecorded.lock().shown.clear();
            }
            if !self.credentials.is_plain() {
                // Not every cell with every other: a first cell passes on what it has learned.
                let (directory, own) = (self.directory(), self.zone);
                let is_peer = |cell: &ZoneId| {
                    [*cell, own].contains(&directory.zone_of(*cell))
                        || *cell == own
                        || self
                            .unrecorded
                            .lock()
                            .queues
                            .get(cell)
                            .is_some_and(|queue| !queue.is_empty())
                };
                known = self
                    .all()
                    .into_iter()
                    .filter(is_peer)
                    .map(|zone| (zone, known.remove(&zone).unwrap_or_default()))
                    .collect();
                join_all(known.iter_mut().map(|(zone, known)| self.exchange_with(*zone, known)))
                    .await;
                let lacks = |zone: &ZoneId, theirs: &BTreeMap<String, u64>| {
                    let zone = zone.to_string();
                    let mut ours = settled
                        .revoked
                        .iter()
                        .filter(|(name, _)| CertificateName::decode(name).zone() != Some(&zone));
                    ours.any(|(name, at)| {
                        theirs
                            .get(name)
                            .is_none_or(|theirs| at.saturating_sub(*theirs) > SAME_COMMAND_MILLIS)
                    })
                };
                let behind = known
                    .iter()
                    .filter(|(zone, (_, theirs))| **zone != self.zone && lacks(zone, theirs));
                self.own.member().input(MemberInput::ZonesBehind(
                    behind.map(|(zone, _)| zone.to_string()).collect(),
                ));
                settled = self.credentials.policy();
            }
            tokio::time::sleep(FETCH_EVERY).await;
        }
    }
}
