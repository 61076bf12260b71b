//! The certificates of a zone: what members and holders report of them, and which need attention.

use super::lagging::LaggingHolders;
use super::trust::{KnownHolders, REVOCATIONS_MAX};
use crate::calls::CallStep;
use crate::leader::leading;
use crate::{Member, Now, Reply};
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::settings::RevocationRecord;
use ashlar_controlplane_core::state::trust::{
    AuthorityRecord, CertificateRecord, CertificateRefusal, TrustChange,
};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1::{self, CertificateState};
use ashlar_tls::{AuthorityList, JoinToken, RotationStage, Subject};
use std::collections::BTreeSet;
use std::time::Duration;

const HOLDERS_MAX: usize = 8_192;
const HOLDER_KEPT: Duration = Duration::from_secs(24 * 3_600);
/// A certificate is reported when less than this is left, and less than a third of its life.
const EXPIRING_MILLIS: u64 = 30 * 24 * 3_600_000;
const EXPIRING_NAMED_MAX: usize = 20;
/// A script may end the hold after a rescue before all nodes have reported.
const NODES_BELIEVED_FOR: Duration = Duration::from_secs(600);
/// No clock says more, and sums of such times fit.
const TIME_MILLIS_MAX: u64 = 1 << 48;

fn record_of(holder: &v1::CertificateHolder) -> CertificateRecord {
    let one = holder.clone();
    CertificateRecord {
        name: one.name,
        key_id: one.key_id,
        hosts: one.hosts,
        since_millis: one.since_unix_millis,
        expires_millis: one.expires_unix_millis.min(TIME_MILLIS_MAX),
        life_millis: one.life_millis,
        renews: one.renews,
        authority: one.authority,
        authority_step: one.authority_step,
        issued_by: one.issued_by,
        ..Default::default()
    }
}

fn is_expiring(now: Now, expires_millis: u64, life_millis: u64) -> bool {
    expires_millis.saturating_sub(now.wall_millis) < EXPIRING_MILLIS.min(life_millis / 3)
}

impl Member {
    /// The names in the certificates of its members and nodes.
    pub(super) fn servers(&self) -> BTreeSet<String> {
        let members =
            self.members().addresses.into_keys().map(|id| Subject::member(self.zone(), id));
        let nodes = self.state.nodes().map(|one| Subject::node(self.zone(), one.node.0));
        members.chain(nodes).map(|subject| subject.to_string()).collect()
    }

    fn state_of(&self, one: &CertificateRecord, servers: &BTreeSet<String>) -> CertificateState {
        let is_server = one.name.starts_with("node/") || one.name.starts_with("member/");
        let is_newer = |other: &CertificateRecord| {
            other.issued_millis > one.issued_millis && !other.is_temporary()
        };
        let done =
            self.state.authority().filter(|now| RotationStage::of(now.step) == RotationStage::Done);
        if self.state.revokes(one)
            || done.is_some_and(|now| AuthorityList::replaces(&now.certificates, &one.authority))
        {
            CertificateState::Revoked
        } else if one.is_temporary() {
            CertificateState::Temporary
        } else if is_server && !servers.contains(&one.name) {
            CertificateState::Elsewhere
        } else if one.issued_millis > 0
            && self.state.certificates(&format!("{} ", one.name)).any(is_newer)
        {
            CertificateState::Superseded
        } else {
            CertificateState::Current
        }
    }

    /// The certificates that are in use, and those on record, if they are `wanted` by their expiry and life.
    pub(super) fn certificates(
        &self,
        now: Now,
        wanted: impl Fn(u64, u64) -> bool,
    ) -> [Vec<v1::CertificateHolder>; 2] {
        let servers = std::cell::LazyCell::new(|| self.servers());
        let known = self.lead.iter().flat_map(|lead| lead.holders.by_name.values());
        let heard = known.filter_map(|(at, one)| {
            let ago = Some(now.time.since(*at)).filter(|ago| *ago < HOLDER_KEPT)?;
            let heard_millis_ago = u64::try_from(ago.as_millis()).ok()?;
            // Its holder may have renewed it since.
            wanted(one.expires_unix_millis.saturating_add(heard_millis_ago), one.life_millis).then(
                || v1::CertificateHolder {
                    heard_millis_ago,
                    state: self.state_of(&record_of(one), &servers).into(),
                    ..one.clone()
                },
            )
        });
        let listed = self.state.certificates("").filter(|one| one.is_listed(now.wall_millis));
        let issued =
            listed.filter(|one| wanted(one.expires_millis, one.life_millis)).cloned().map(|one| {
                v1::CertificateHolder {
                    state: self.state_of(&one, &servers).into(),
                    name: one.name,
                    expires_unix_millis: one.expires_millis,
                    life_millis: one.life_millis,
                    hosts: one.hosts,
                    key_id: one.key_id,
                    since_unix_millis: one.since_millis,
                    renews: one.renews,
                    authority: one.authority,
                    authority_step: one.authority_step,
                    issued_by: one.issued_by,
                    ..Default::default()
                }
            });
        [heard.collect(), issued.collect()]
    }

    /// Whether it is depended on, and by no member or node: those share no name.
    fn may_lag(&self, holder: &v1::CertificateHolder) -> bool {
        !holder.key_id.is_empty()
            && self.state_of(&record_of(holder), &BTreeSet::new()) == CertificateState::Current
    }

    pub(super) fn lagging(
        &self,
        now: Now,
        kind: fn(&KnownHolders) -> &LaggingHolders,
    ) -> Vec<v1::CertificateHolder> {
        let recent = self.lead.iter().flat_map(|lead| kind(&lead.holders).recent(now.time));
        let state = CertificateState::Current.into();
        recent
            .filter(|one| self.may_lag(one))
            .map(|one| v1::CertificateHolder { state, ..one })
            .collect()
    }

    fn note_if_expiring(&mut self, now: Now, holder: &v1::CertificateHolder) {
        if is_expiring(now, holder.expires_unix_millis, holder.life_millis) && self.may_lag(holder)
        {
            leading(&mut self.lead).holders.expiring.note(now.time, holder);
        }
    }

    fn note_if_behind(&mut self, now: Now, holder: &v1::CertificateHolder) {
        let is_behind = self.state.authority().is_some_and(|latest| {
            holder.authority_step < latest.step
                || AuthorityList::replaces(&latest.certificates, &holder.authority)
        });
        if is_behind && holder.name.starts_with("client/") && self.may_lag(holder) {
            leading(&mut self.lead).holders.behind.note(now.time, holder);
        }
    }

    pub(crate) fn trust_summary(&self, now: Now) -> Option<v1::TrustSummary> {
        let (mut expiring, mut names) =
            (self.lagging(now, |known| &known.expiring), BTreeSet::new());
        // The clock may have been corrected.
        expiring.retain(|one| is_expiring(now, one.expires_unix_millis, one.life_millis));
        expiring.extend(self.certificates(now, |end, life| is_expiring(now, end, life)).concat());
        expiring.retain(|one| {
            one.state() == CertificateState::Current && names.insert(one.name.clone())
        });
        expiring.truncate(EXPIRING_NAMED_MAX);
        let (holders, allows_plain) =
            (self.lead.as_ref().map(|lead| &lead.holders), self.state.allows_plain() == Some(true));
        let has_any = holders.is_some_and(|known| !known.by_name.is_empty())
            || self.state.certificates("").next().is_some();
        let heard = holders
            .into_iter()
            .flat_map(|known| known.by_name.range("member/".to_owned().."member0".to_owned()));
        let of_members = heard.map(|(_, (_, one))| one.authority_step);
        (allows_plain || has_any).then(|| v1::TrustSummary {
            allows_plain,
            expiring,
            zones_behind: holders.map(|known| known.zones_behind.clone()).unwrap_or_default(),
            // A restored zone may know less than its members' folders.
            authority_step: of_members
                .fold(self.state.authority().map_or(0, |one| one.step), u64::max),
        })
    }

    /// While plain TCP is allowed, anybody can claim to be a member.
    fn authorities(&self, with_keys: bool) -> Option<v1::Authorities> {
        let record = self.state.authority().filter(|_| self.state.allows_plain() != Some(true));
        let AuthorityRecord { step, certificates, key, next_key } = record?.clone();
        let (key, next_key) = if with_keys { (key, next_key) } else { Default::default() };
        Some(v1::Authorities { step, certificates, key, next_key })
    }

    fn records_trust(&self) -> bool {
        self.state.level() >= ZoneAction::ChangeTrust { change: TrustChange::default() }.level()
    }

    /// Commits what is new in a change, if the zone's level allows that, and then replies.
    fn change_trust(
        &self,
        mut change: TrustChange,
        reply: impl FnOnce(&Self) -> Reply + Send + 'static,
    ) -> CallStep {
        /// Another authority may sign any number of hosts.
        const RECORD_BYTES_MAX: usize = 8 << 10;
        change.certificate.take_if(|new| {
            new.key_id.is_empty()
                || prost::Message::encoded_len(new) > RECORD_BYTES_MAX
                || self.state.certificate_after(new).is_none()
                || self.state.certificate_refusal(new).is_some()
        });
        if change == TrustChange::default() || !self.records_trust() {
            return CallStep::Done(reply(self));
        }
        CallStep::commit(ZoneAction::ChangeTrust { change }, |member, _now, _done| reply(member))
    }

    pub(crate) fn record_trust(
        &mut self,
        now: Now,
        request: &v1::RecordTrustRequest,
    ) -> Result<CallStep, ApiError> {
        let v1::RecordTrustRequest {
            issued, only_known, token_id, token_secret, authorities, ..
        } = request.clone();
        let issued = issued.unwrap_or_default();
        let is_shown = issued.issued_by.is_empty();
        if is_shown && !only_known {
            self.note_if_expiring(now, &issued);
        }
        let new = CertificateRecord { token_id, token_secret, ..record_of(&issued) };
        let is_expired = is_shown && new.expires_millis < now.wall_millis;
        let change = TrustChange {
            certificate: (!is_expired).then(|| new.clone()).filter(|new| {
                !only_known || self.state.certificates(&format!("{} ", new.name)).next().is_some()
            }),
            authority: authorities.map(|v1::Authorities { step, certificates, key, next_key }| {
                AuthorityRecord { step, certificates, key, next_key }
            }),
            ..Default::default()
        };
        Ok(self.change_trust(change, move |member| {
            let refusal = member.state.certificate_refusal(&new).map(|refusal| match refusal {
                CertificateRefusal::TokenRevoked(name) => JoinToken::revoked_words(&name),
                CertificateRefusal::TokenUsed(name) => {
                    format!("the token was for one use, and {name} has used it: make a new one")
                }
                CertificateRefusal::TooMany(most) => {
                    format!("the limit of {most} certificates is reached: see `ashlar cert list`")
                }
            });
            Reply::RecordTrust(v1::RecordTrustResponse {
                trust: member.trust(true),
                refusal: refusal.unwrap_or_default(),
                authorities: member.authorities(true),
                records: member.records_trust(),
                revision: None,
            })
        }))
    }

    pub(crate) fn report_certificate(
        &mut self,
        now: Now,
        request: &v1::ReportCertificateRequest,
    ) -> Result<CallStep, ApiError> {
        let holder = request.holder.clone().unwrap_or_default();
        self.note_if_expiring(now, &holder);
        self.note_if_behind(now, &holder);
        let known = &mut leading(&mut self.lead).holders;
        if known.by_name.len() >= HOLDERS_MAX {
            known
                .by_name
                .retain(|name, (at, _)| *name != holder.name && now.time.since(*at) < HOLDER_KEPT);
        }
        if request.holder.is_some() && known.by_name.len() < HOLDERS_MAX {
            known.by_name.insert(holder.name.clone(), (now.time, holder.clone()));
        }
        let is_rescued = self.state.is_on_hold()
            || known.resumed.is_some_and(|at| now.time.since(at) < NODES_BELIEVED_FOR);
        let (is_member, is_node) =
            (holder.name.starts_with("member/"), holder.name.starts_with("node/"));
        let is_believed = is_member || (is_node && is_rescued);
        let is_news = |one: &&v1::Revocation| {
            self.state.revoked_at(&one.name) < Some(one.at_unix_millis)
                && one.at_unix_millis < TIME_MILLIS_MAX
                && self.check_revocation(&one.name).is_ok()
        };
        let room = if is_believed {
            REVOCATIONS_MAX.saturating_sub(self.state.revocations().len())
        } else {
            0
        };
        let missing = request.missing.iter().take(REVOCATIONS_MAX).filter(is_news).take(room);
        let is_moving = is_rescued && self.state.allows_plain() == Some(true);
        let change = TrustChange {
            certificate: Some(record_of(&holder)),
            revocations: missing
                .map(|one| RevocationRecord {
                    name: one.name.clone(),
                    at_millis: one.at_unix_millis,
                })
                .collect(),
            requires_tls: is_moving && is_believed && !holder.allows_plain,
            authority: None,
        };
        let known_digest = request.revoked_digest;
        Ok(self.change_trust(change, move |member| {
            let revoked_digest = member.revoked_digest();
            let mut trust = member.trust(revoked_digest != known_digest);
            // The move may have ended after the backup.
            trust.iter_mut().filter(|_| is_moving).for_each(|trust| trust.allows_plain = None);
            let authorities =
                member.authorities(is_member).filter(|new| new.step > holder.authority_step);
            Reply::ReportCertificate(v1::ReportCertificateResponse {
                trust,
                revoked_digest,
                authorities,
                revision: None,
            })
        }))
    }
}
