//! Tokens: a short-lived right to get a certificate, or to use the console. Nothing is stored about them.
//!
//! The text is `ashlar1.` and base64url of the fields (types/src/codec.rs), followed by their HMAC-SHA256.

use crate::Subject;
use ashlar_types::{codec, wire_struct};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::{digest, hmac};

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
    pub(crate) since_millis: u64,
    /// Milliseconds since 1970.
    pub expires_millis: u64,
}

wire_struct! { JoinToken { authority, scope, members, since_millis, expires_millis } }

impl JoinToken {
    /// The scope of a login. No name begins with it.
    pub const CONSOLE: &str = "console";
    /// The name whose revocation ends all tokens made until then.
    pub const REVOKED_AS: &str = "tokens";

    /// Whether a text is meant as a token.
    #[must_use]
    pub fn is_meant(text: &str) -> bool {
        text.starts_with(PREFIX)
    }

    /// Reads a token without checking it.
    #[must_use]
    pub fn read(text: &str) -> Option<Self> {
        codec::decode(&Self::split(text)?.0).ok()
    }

    /// Whether it can get a certificate for this subject.
    #[must_use]
    pub fn covers(&self, subject: &Subject) -> bool {
        subject.name().starts_with(&self.scope)
    }

    pub(crate) fn verified(text: &str, key: &hmac::Key) -> Option<Self> {
        let (fields, tag) = Self::split(text)?;
        hmac::verify(key, &fields, &tag).ok()?;
        codec::decode(&fields).ok()
    }

    pub(crate) fn text(&self, key: &hmac::Key) -> String {
        let mut bytes = codec::encode(self);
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
