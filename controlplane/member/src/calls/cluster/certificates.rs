//! The certificates of a zone: what members and holders report of them, and which need attention.

use crate::calls::cluster::lagging::LaggingHolders;
use crate::calls::cluster::trust::{
    REVOCATIONS_MAX, check_revocation, revoked_digest, shown_trust,
};
use crate::methods::Reply;
use crate::step::CallStep;
use crate::time::Now;
use crate::zone::Zone;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::settings::RevocationRecord;
use ashlar_controlplane_core::state::trust::{
    AuthorityRecord, CertificateRecord, CertificateRefusal, TrustChange,
};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1::{self, CertificateState};
use ashlar_tls::{AuthorityList, CertificateName, JoinToken, Role, RotationStage, Subject};
use ashlar_types::Time;
use std::collections::{BTreeMap, BTreeSet};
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

/// What the leader has heard of certificates.
#[derive(Debug, Default)]
pub(crate) struct KnownHolders {
    /// The last report, and when it came.
    by_name: BTreeMap<String, (Time, v1::CertificateHolder)>,
    /// Those whose certificate is about to expire, or has.
    expiring: LaggingHolders,
    /// Clients that have not taken the last step towards a new authority.
    behind: LaggingHolders,
    /// See `TrustSummary`.
    zones_behind: Vec<String>,
    /// When the hold after a rescue was ended.
    resumed: Option<Time>,
}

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

/// The names in the certificates of its members and nodes.
fn servers(zone: &Zone) -> BTreeSet<String> {
    let members = zone.members().addresses.into_keys().map(|id| Subject::member(zone.id(), id));
    let nodes = zone.state.nodes().map(|one| Subject::node(zone.id(), one.node.0));
    members.chain(nodes).map(|subject| subject.to_string()).collect()
}

fn state_of(zone: &Zone, one: &CertificateRecord, servers: &BTreeSet<String>) -> CertificateState {
    let is_server = CertificateName::decode(&one.name).is_server();
    let is_newer = |other: &CertificateRecord| {
        other.issued_millis > one.issued_millis && !other.is_temporary()
    };
    let done =
        zone.state.authority().filter(|now| RotationStage::of(now.step) == RotationStage::Done);
    if zone.state.revokes(one)
        || done.is_some_and(|now| AuthorityList::replaces(&now.certificates, &one.authority))
    {
        CertificateState::Revoked
    } else if one.is_temporary() {
        CertificateState::Temporary
    } else if is_server && !servers.contains(&one.name) {
        CertificateState::Elsewhere
    } else if one.issued_millis > 0
        && zone.state.certificates(&format!("{} ", one.name)).any(is_newer)
    {
        CertificateState::Superseded
    } else {
        CertificateState::Current
    }
}

impl KnownHolders {
    /// The certificates that are in use, and those on record, if they are `wanted` by their expiry and life.
    fn certificates(
        &self,
        zone: &Zone,
        now: Now,
        wanted: impl Fn(u64, u64) -> bool,
    ) -> [Vec<v1::CertificateHolder>; 2] {
        let servers = std::cell::LazyCell::new(|| servers(zone));
        let known = self.by_name.values();
        let heard = known.filter_map(|(at, one)| {
            let ago = Some(now.time.since(*at)).filter(|ago| *ago < HOLDER_KEPT)?;
            let heard_millis_ago = u64::try_from(ago.as_millis()).ok()?;
            // Its holder may have renewed it since.
            wanted(one.expires_unix_millis.saturating_add(heard_millis_ago), one.life_millis).then(
                || v1::CertificateHolder {
                    heard_millis_ago,
                    state: state_of(zone, &record_of(one), &servers).into(),
                    ..one.clone()
                },
            )
        });
        let listed = zone.state.certificates("").filter(|one| one.is_listed(now.wall_millis));
        let issued =
            listed.filter(|one| wanted(one.expires_millis, one.life_millis)).cloned().map(|one| {
                v1::CertificateHolder {
                    state: state_of(zone, &one, &servers).into(),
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

    fn lagging(
        &self,
        zone: &Zone,
        now: Now,
        kind: fn(&KnownHolders) -> &LaggingHolders,
    ) -> Vec<v1::CertificateHolder> {
        let recent = kind(self).recent(now.time);
        let state = CertificateState::Current.into();
        recent
            .filter(|one| may_lag(zone, one))
            .map(|one| v1::CertificateHolder { state, ..one })
            .collect()
    }

    fn note_if_expiring(&mut self, zone: &Zone, now: Now, holder: &v1::CertificateHolder) {
        if is_expiring(now, holder.expires_unix_millis, holder.life_millis) && may_lag(zone, holder)
        {
            self.expiring.note(now.time, holder);
        }
    }

    fn note_if_behind(&mut self, zone: &Zone, now: Now, holder: &v1::CertificateHolder) {
        let is_behind = zone.state.authority().is_some_and(|latest| {
            holder.authority_step < latest.step
                || AuthorityList::replaces(&latest.certificates, &holder.authority)
        });
        if is_behind
            && CertificateName::decode(&holder.name).is(Role::Client)
            && may_lag(zone, holder)
        {
            self.behind.note(now.time, holder);
        }
    }

    pub(crate) fn trust_summary(&self, zone: &Zone, now: Now) -> Option<v1::TrustSummary> {
        let (mut expiring, mut names) =
            (self.lagging(zone, now, |known| &known.expiring), BTreeSet::new());
        // The clock may have been corrected.
        expiring.retain(|one| is_expiring(now, one.expires_unix_millis, one.life_millis));
        expiring
            .extend(self.certificates(zone, now, |end, life| is_expiring(now, end, life)).concat());
        expiring.retain(|one| {
            one.state() == CertificateState::Current && names.insert(one.name.clone())
        });
        expiring.truncate(EXPIRING_NAMED_MAX);
        let allows_plain = zone.state.allows_plain() == Some(true);
        let has_any = !self.by_name.is_empty() || zone.state.certificates("").next().is_some();
        let heard = self
            .by_name
            .range(Role::Member.group()..)
            .take_while(|(name, _)| CertificateName::decode(name).is(Role::Member));
        let of_members = heard.map(|(_, (_, one))| one.authority_step);
        (allows_plain || has_any).then(|| v1::TrustSummary {
            allows_plain,
            expiring,
            zones_behind: self.zones_behind.clone(),
            // A restored zone may know less than its members' folders.
            authority_step: of_members
                .fold(zone.state.authority().map_or(0, |one| one.step), u64::max),
        })
    }

    pub(crate) fn record_trust(
        &mut self,
        zone: &Zone,
        now: Now,
        request: &v1::RecordTrustRequest,
    ) -> Result<CallStep, ApiError> {
        let v1::RecordTrustRequest {
            issued, only_known, token_id, token_secret, authorities, ..
        } = request.clone();
        let issued = issued.unwrap_or_default();
        let is_shown = issued.issued_by.is_empty();
        if is_shown && !only_known {
            self.note_if_expiring(zone, now, &issued);
        }
        let new = CertificateRecord { token_id, token_secret, ..record_of(&issued) };
        let is_expired = is_shown && new.expires_millis < now.wall_millis;
        let change = TrustChange {
            certificate: (!is_expired).then(|| new.clone()).filter(|new| {
                !only_known || zone.state.certificates(&format!("{} ", new.name)).next().is_some()
            }),
            authority: authorities.map(|v1::Authorities { step, certificates, key, next_key }| {
                AuthorityRecord { step, certificates, key, next_key }
            }),
            ..Default::default()
        };
        Ok(change_trust(zone, change, move |zone| {
            let refusal = zone.state.certificate_refusal(&new).map(|refusal| match refusal {
                CertificateRefusal::TokenRevoked(name) => JoinToken::revoked_words(&name),
                CertificateRefusal::TokenUsed(name) => {
                    format!("the token was for one use, and {name} has used it: make a new one")
                }
                CertificateRefusal::TooMany(most) => {
                    format!("the limit of {most} certificates is reached: see `ashlar cert list`")
                }
            });
            Reply::RecordTrust(v1::RecordTrustResponse {
                trust: shown_trust(zone, true),
                refusal: refusal.unwrap_or_default(),
                authorities: shown_authorities(zone, true),
                records: records_trust(zone),
                revision: None,
            })
        }))
    }

    pub(crate) fn report_certificate(
        &mut self,
        zone: &Zone,
        now: Now,
        request: &v1::ReportCertificateRequest,
    ) -> Result<CallStep, ApiError> {
        let holder = request.holder.clone().unwrap_or_default();
        self.note_if_expiring(zone, now, &holder);
        self.note_if_behind(zone, now, &holder);

        if self.by_name.len() >= HOLDERS_MAX {
            self.by_name
                .retain(|name, (at, _)| *name != holder.name && now.time.since(*at) < HOLDER_KEPT);
        }
        if request.holder.is_some() && self.by_name.len() < HOLDERS_MAX {
            self.by_name.insert(holder.name.clone(), (now.time, holder.clone()));
        }
        let is_rescued = zone.state.is_on_hold()
            || self.resumed.is_some_and(|at| now.time.since(at) < NODES_BELIEVED_FOR);
        let name = CertificateName::decode(&holder.name);
        let (is_member, is_node) = (name.is(Role::Member), name.is(Role::Node));
        let is_believed = is_member || (is_node && is_rescued);
        let is_news = |one: &&v1::Revocation| {
            zone.state.revoked_at(&one.name) < Some(one.at_unix_millis)
                && one.at_unix_millis < TIME_MILLIS_MAX
                && check_revocation(zone, &one.name).is_ok()
        };
        let room = if is_believed {
            REVOCATIONS_MAX.saturating_sub(zone.state.revocations().len())
        } else {
            0
        };
        let missing = request.missing.iter().take(REVOCATIONS_MAX).filter(is_news).take(room);
        let is_moving = is_rescued && zone.state.allows_plain() == Some(true);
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
        Ok(change_trust(zone, change, move |zone| {
            let revoked_digest = revoked_digest(zone);
            let mut trust = shown_trust(zone, revoked_digest != known_digest);
            // The move may have ended after the backup.
            trust.iter_mut().filter(|_| is_moving).for_each(|trust| trust.allows_plain = None);
            let authorities =
                shown_authorities(zone, is_member).filter(|new| new.step > holder.authority_step);
            Reply::ReportCertificate(v1::ReportCertificateResponse {
                trust,
                revoked_digest,
                authorities,
                revision: None,
            })
        }))
    }

    /// See [`crate::MemberInput::ZonesBehind`].
    pub(crate) fn on_zones_behind(&mut self, zone: &Zone, zones: Vec<String>) {
        if zone.lead.is_some() {
            self.zones_behind = zones;
        }
    }

    /// The hold after a rescue is being ended.
    pub(crate) const fn on_resumed(&mut self, now: Time) {
        self.resumed = Some(now);
    }

    pub(crate) fn get_trust(
        &self,
        zone: &Zone,
        now: Now,
        request: &v1::GetTrustRequest,
    ) -> Result<CallStep, ApiError> {
        let revoked_digest = Some(revoked_digest(zone));
        let trust = shown_trust(zone, revoked_digest != request.revoked_digest);
        let mut reply = v1::GetTrustResponse { trust, revoked_digest, ..Default::default() };
        if request.revoked_digest.is_none() {
            [reply.holders, reply.issued] = self.certificates(zone, now, |_, _| true);
            reply.holders =
                [self.lagging(zone, now, |known| &known.behind), reply.holders].concat();
            reply.servers = servers(zone).into_iter().collect();
        }
        Ok(CallStep::Done(Reply::GetTrust(reply)))
    }
}

/// Whether it is depended on, and by no member or node: those share no name.
fn may_lag(zone: &Zone, holder: &v1::CertificateHolder) -> bool {
    !holder.key_id.is_empty()
        && state_of(zone, &record_of(holder), &BTreeSet::new()) == CertificateState::Current
}

/// While plain TCP is allowed, anybody can claim to be a member.
fn shown_authorities(zone: &Zone, with_keys: bool) -> Option<v1::Authorities> {
    let record = zone.state.authority().filter(|_| zone.state.allows_plain() != Some(true));
    let AuthorityRecord { step, certificates, key, next_key } = record?.clone();
    let (key, next_key) = if with_keys { (key, next_key) } else { Default::default() };
    Some(v1::Authorities { step, certificates, key, next_key })
}

fn records_trust(zone: &Zone) -> bool {
    zone.state.level() >= ZoneAction::ChangeTrust { change: TrustChange::default() }.level()
}

/// Commits what is new in a change, if the zone's level allows that, and then replies.
fn change_trust(
    zone: &Zone,
    mut change: TrustChange,
    reply: impl FnOnce(&Zone) -> Reply + Send + 'static,
) -> CallStep {
    /// Another authority may sign any number of hosts.
    const RECORD_BYTES_MAX: usize = 8 << 10;
    change.certificate.take_if(|new| {
        new.key_id.is_empty()
            || prost::Message::encoded_len(new) > RECORD_BYTES_MAX
            || zone.state.certificate_after(new).is_none()
            || zone.state.certificate_refusal(new).is_some()
    });
    if change == TrustChange::default() || !records_trust(zone) {
        return CallStep::Done(reply(zone));
    }
    CallStep::commit(ZoneAction::ChangeTrust { change }, |zone, _now, _done| reply(zone))
}
