//! Tokens: a short-lived right to get a certificate, or to use the console.
//!
//! The text is `ashlar1.` and base64url of the fields (types/src/codec.rs), followed by their HMAC-SHA256. Version 2
//! appends `bound_to`. Earlier releases cannot read it, so only tokens that need the field have it.

use crate::{CertificateName, Role, Subject, TrustPolicy, now_millis};
use ashlar_types::{codec, wire_struct};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::{digest, hmac};
use std::time::Duration;

const PREFIX: &str = "ashlar1.";
const TEXT_BYTES_MAX: usize = 4_096;

/// SHA-256 of a certificate.
pub(crate) type Fingerprint = [u8; digest::SHA256_OUTPUT_LEN];

pub(crate) fn fingerprint(der: &[u8]) -> Fingerprint {
    digest::digest(&digest::SHA256, der).as_ref().try_into().unwrap_or_default()
}

/// The content of a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinToken {
    /// The holder shows the token only to a member with a certificate from this authority.
    pub(crate) authority: Fingerprint,
    /// How the names begin that it can get certificates for, or [`Self::CONSOLE`].
    pub scope: String,
    /// Addresses of members.
    pub members: Vec<String>,
    /// Revocations from this time on cover it.
    pub since_millis: u64,
    /// Milliseconds since 1970.
    pub expires_millis: u64,
    /// Of a login: who has asked for it. Of a token for one use: the zone that records the use. Otherwise empty.
    pub bound_to: String,
}

wire_struct! { JoinToken { authority, scope, members, since_millis, expires_millis, bound_to } }

impl JoinToken {
    /// The scope of a login. No name begins with it.
    pub const CONSOLE: &str = "console";
    /// The name whose revocation ends all tokens made until then.
    pub const REVOKED_AS: &str = "tokens";

    /// One that begins now, for [`crate::CertificateAuthority::sign_token`].
    #[must_use]
    pub fn new(scope: String, members: Vec<String>, life: Duration) -> Self {
        let (since_millis, life) =
            (now_millis(), u64::try_from(life.as_millis()).unwrap_or(u64::MAX));
        let expires_millis = since_millis.saturating_add(life);
        Self {
            authority: Fingerprint::default(),
            scope,
            members,
            since_millis,
            expires_millis,
            bound_to: String::new(),
        }
    }

    /// Names it in the records of a zone.
    #[must_use]
    pub fn id(&self) -> String {
        crate::short_digest(&codec::encode(self))
    }

    /// Why a token has ended with this name.
    #[must_use]
    pub fn revoked_words(name: &str) -> String {
        format!("the token is revoked with {name}: make a new one")
    }

    /// The revoked name that ends it. A token that does not say who has made it ends with anybody who could have.
    pub(crate) fn revoked_with<'a>(&self, policy: &'a TrustPolicy) -> Option<&'a str> {
        let may_be_maker = |name: &str| match (self.scope == Self::CONSOLE, self.bound_to.as_str())
        {
            (true, "") => true,
            (true, maker) => maker == name || (name.ends_with('/') && maker.starts_with(name)),
            (false, _) => {
                matches!(CertificateName::decode(name).role(), Some(Role::Admin | Role::Member))
            }
        };
        let later = policy.revoked.iter().filter(|(_, at)| self.since_millis <= **at);
        later
            .map(|(name, _)| name.as_str())
            .find(|name| *name == Self::REVOKED_AS || may_be_maker(name))
    }

    fn decode(fields: &[u8]) -> Option<Self> {
        let of_version_1 = |_| codec::decode(&[fields, &codec::encode(&String::new())].concat());
        codec::decode(fields).or_else(of_version_1).ok()
    }

    /// Whether a text is meant as a token.
    #[must_use]
    pub fn is_meant(text: &str) -> bool {
        text.starts_with(PREFIX)
    }

    /// Reads a token without checking it.
    #[must_use]
    pub fn read(text: &str) -> Option<Self> {
        Self::decode(&Self::split(text)?.0)
    }

    /// Whether it can get a certificate for this subject.
    #[must_use]
    pub fn covers(&self, subject: &Subject) -> bool {
        subject.name().starts_with(&self.scope)
    }

    pub(crate) fn verified(text: &str, key: &hmac::Key) -> Option<Self> {
        let (fields, tag) = Self::split(text)?;
        hmac::verify(key, &fields, &tag).ok()?;
        Self::decode(&fields)
    }

    pub(crate) fn text(&self, key: &hmac::Key) -> String {
        let mut bytes = codec::encode(self);
        if self.bound_to.is_empty() {
            bytes.truncate(bytes.len() - codec::encode(&self.bound_to).len());
        }
        bytes.extend_from_slice(hmac::sign(key, &bytes).as_ref());
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    fn split(text: &str) -> Option<(Vec<u8>, Vec<u8>)> {
        let text = text.strip_prefix(PREFIX).filter(|text| text.len() <= TEXT_BYTES_MAX)?;
        let mut fields = URL_SAFE_NO_PAD.decode(text).ok()?;
        let tag = fields.split_off(fields.len().checked_sub(digest::SHA256_OUTPUT_LEN)?);
        Some((fields, tag))
    }
}
