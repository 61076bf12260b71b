//! The certificates that a zone has issued or seen in use, and its authorities once they have been replaced.

use crate::state::settings::{PlainRecord, RevocationRecord};
use crate::state::{Key, ZoneState};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use ashlar_types::certificate::{CertificateName, Role};

const DAY_MILLIS: u64 = 24 * 3_600_000;
/// The longest life of a token. What it was used for must be known for as long.
pub const TOKEN_MILLIS_MAX: u64 = 30 * DAY_MILLIS;
/// Tokens get half of them, so that an admin can always issue one.
const CERTIFICATES_MAX: usize = 16_384;
const OF_PROJECT_MAX: usize = 1_024;

/// Its id is its name, a blank, and the id of its key. The fields up to 9 are those of `CertificateHolder`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[allow(missing_docs, reason = "access.proto describes them")]
pub struct CertificateRecord {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub key_id: String,
    #[prost(string, repeated, tag = "3")]
    pub hosts: Vec<String>,
    #[prost(uint64, tag = "4")]
    pub since_millis: u64,
    #[prost(uint64, tag = "5")]
    pub expires_millis: u64,
    #[prost(uint64, tag = "6")]
    pub life_millis: u64,
    #[prost(bool, tag = "7")]
    pub renews: bool,
    #[prost(string, tag = "8")]
    pub authority: String,
    #[prost(uint64, tag = "9")]
    pub authority_step: u64,
    /// Empty for a renewal or a report, which keep the following fields too.
    #[prost(string, tag = "10")]
    pub issued_by: String,
    /// When it was signed. One that the zone has issued comes after all others of its name.
    #[prost(uint64, tag = "11")]
    pub issued_millis: u64,
    /// The token that it was issued for, if any.
    #[prost(string, tag = "12")]
    pub token_id: String,
    /// Tells the first user of a token for one use from others.
    #[prost(string, tag = "13")]
    pub token_secret: String,
}

impl CertificateRecord {
    fn id(&self) -> Vec<u8> {
        format!("{} {}", self.name, self.key_id).into_bytes()
    }

    const fn signed_millis(&self) -> u64 {
        self.expires_millis.saturating_sub(self.life_millis)
    }

    /// It is meant to expire.
    #[must_use]
    pub const fn is_temporary(&self) -> bool {
        !self.renews && self.life_millis <= DAY_MILLIS
    }

    /// Whether it is valid, or has expired so recently that somebody may wonder.
    #[must_use]
    pub fn is_listed(&self, at_millis: u64) -> bool {
        at_millis.saturating_sub(self.expires_millis) < (self.life_millis / 3).min(7 * DAY_MILLIS)
    }
}

/// A zone has at most one, with an empty id. The fields are those of `Authorities`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
#[allow(missing_docs, reason = "access.proto describes them")]
pub struct AuthorityRecord {
    #[prost(uint64, tag = "1")]
    pub step: u64,
    #[prost(string, tag = "2")]
    pub certificates: String,
    #[prost(string, tag = "3")]
    pub key: String,
    #[prost(string, tag = "4")]
    pub next_key: String,
}

impl core::fmt::Debug for AuthorityRecord {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("AuthorityRecord").field("step", &self.step).finish_non_exhaustive()
    }
}

/// Each part only adds to what is known, so it may be repeated or late.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct TrustChange {
    /// Skipped if the zone has a [`ZoneState::certificate_refusal`].
    #[prost(message, optional, tag = "1")]
    pub certificate: Option<CertificateRecord>,
    /// Skipped unless its step is later.
    #[prost(message, optional, tag = "2")]
    pub authority: Option<AuthorityRecord>,
    /// What the zone had missed or lost.
    #[prost(message, repeated, tag = "3")]
    pub revocations: Vec<RevocationRecord>,
    /// The zone had lost the end of its move to TLS.
    #[prost(bool, tag = "4")]
    pub requires_tls: bool,
}

/// Why a certificate is not issued.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CertificateRefusal {
    /// The holder of this name has the token, and is revoked.
    TokenRevoked(String),
    /// The token was for one use, by the holder of this name.
    TokenUsed(String),
    /// The zone or the project has this many.
    TooMany(usize),
}

impl ZoneState {
    /// Those whose id begins so, in order.
    pub fn certificates(&self, prefix: &str) -> impl Iterator<Item = &CertificateRecord> + use<'_> {
        let (from, to) = (prefix.as_bytes().to_vec(), [prefix.as_bytes(), &[0xff]].concat());
        self.records.certificates.range(from..to).map(|(_, one)| one)
    }

    /// The record with the same name and key.
    #[must_use]
    pub fn certificate(&self, like: &CertificateRecord) -> Option<&CertificateRecord> {
        self.records.certificates.get(&like.id())
    }

    /// `None` while the zone has its first authority, which only folders hold.
    #[must_use]
    pub fn authority(&self) -> Option<&AuthorityRecord> {
        self.records.authority.values().next()
    }

    /// When exactly this name or group was revoked.
    #[must_use]
    pub fn revoked_at(&self, name: &str) -> Option<u64> {
        self.records.revocations.get(name.as_bytes()).map(|one| one.at_millis)
    }

    /// Whether a revocation covers it.
    #[must_use]
    pub fn revokes(&self, one: &CertificateRecord) -> bool {
        let groups = one.name.match_indices('/').filter_map(|(at, _)| one.name.get(..=at));
        groups.chain([&*one.name]).any(|name| self.revoked_at(name) >= Some(one.since_millis))
    }

    /// Why it would not be recorded.
    #[must_use]
    pub fn certificate_refusal(&self, new: &CertificateRecord) -> Option<CertificateRefusal> {
        let has_token = !new.token_id.is_empty();
        let all = self.certificates("").take_while(|_| has_token);
        for earlier in all.filter(|one| one.token_id == new.token_id) {
            if self.revokes(earlier) {
                return Some(CertificateRefusal::TokenRevoked(earlier.name.clone()));
            }
            if earlier.token_secret != new.token_secret {
                return Some(CertificateRefusal::TokenUsed(earlier.name.clone()));
            }
        }
        if new.name.is_empty() || self.certificate(new).is_some() {
            return None;
        }
        let project = CertificateName::decode(&new.name).project();
        let of_project = project.map(|project| (Role::Client.group_in(project), OF_PROJECT_MAX));
        let of_zone =
            (String::new(), if has_token { CERTIFICATES_MAX / 2 } else { CERTIFICATES_MAX });
        let is_full = |(prefix, most): &(String, usize)| {
            self.certificates(prefix).filter(|one| self.keeps(one, new)).count() >= *most
        };
        of_project
            .into_iter()
            .chain([of_zone])
            .find(is_full)
            .map(|(_, most)| CertificateRefusal::TooMany(most))
    }

    /// The zone's clock never goes back, so the signer of a `new` one must agree that its time is over.
    fn keeps(&self, one: &CertificateRecord, new: &CertificateRecord) -> bool {
        let now = self.clock_millis().min(new.signed_millis());
        one.is_listed(now)
            || (!one.token_id.is_empty() && now < one.issued_millis + TOKEN_MILLIS_MAX)
    }

    /// The record after this news, unless it is too slight for an entry of the log.
    #[must_use]
    pub fn certificate_after(&self, news: &CertificateRecord) -> Option<CertificateRecord> {
        let Some(known) = self
            .certificate(news)
            .filter(|known| news.issued_by.is_empty() && known.since_millis == news.since_millis)
        else {
            let others = self
                .certificates(&format!("{} ", news.name))
                .filter(|_| !news.issued_by.is_empty());
            let issued_millis =
                others.map(|one| one.issued_millis + 1).fold(news.signed_millis(), u64::max);
            return Some(CertificateRecord { issued_millis, ..news.clone() });
        };
        let step = news.authority_step.min(self.authority().map_or(0, |one| one.step));
        let is_renewed = news.expires_millis > known.expires_millis + known.life_millis / 10
            || (news.authority != known.authority && news.expires_millis >= known.expires_millis);
        let newest = if is_renewed { news } else { known };
        (is_renewed || step > known.authority_step).then(|| CertificateRecord {
            expires_millis: newest.expires_millis,
            authority: newest.authority.clone(),
            authority_step: step.max(known.authority_step),
            ..known.clone()
        })
    }

    /// A later time replaces an earlier one.
    pub(super) fn revoke_name(&mut self, one: RevocationRecord, changed: &mut BTreeSet<Key>) {
        let at_millis = one.at_millis.max(self.revoked_at(&one.name).unwrap_or(0));
        self.put_record(
            one.name.clone().as_bytes(),
            RevocationRecord { at_millis, ..one },
            changed,
        );
    }

    pub(super) fn change_trust(&mut self, change: &TrustChange, changed: &mut BTreeSet<Key>) {
        let TrustChange { certificate, authority, revocations, requires_tls } = change.clone();
        for one in revocations {
            if self.revoked_at(&one.name) < Some(one.at_millis) {
                self.revoke_name(one, changed);
            }
        }
        if requires_tls {
            self.put_record(&[], PlainRecord { is_allowed: false }, changed);
        }
        if let Some(new) =
            authority.filter(|new| self.authority().is_none_or(|own| own.step < new.step))
        {
            self.put_record(&[], new, changed);
        }
        let allowed = certificate.filter(|new| self.certificate_refusal(new).is_none());
        if let Some(new) = allowed.and_then(|new| self.certificate_after(&new)) {
            let over = self.certificates("").filter(|one| !self.keeps(one, &new));
            for id in over.map(CertificateRecord::id).collect::<Vec<_>>() {
                self.remove_record::<CertificateRecord>(&id, changed);
            }
            self.put_record(&new.id(), new, changed);
        }
    }
}
