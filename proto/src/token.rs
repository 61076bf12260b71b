//! The signed proof of an attachment. Nodes check it without asking the control plane (design.md
//! 4.8).
//!
//! ```text
//! byte 0..2   version, little-endian; any other than TOKEN_VERSION is refused
//! then        volume, generation, rights, expiry (types/src/codec.rs)
//! last 64     Ed25519 signature (RFC 8032) over everything before, by the key of the zone
//! ```
//!
//! Rights 2 are those of a writer whose volume is being restored. A snapshot token has the version
//! [`SNAPSHOT_TOKEN_VERSION`], then only the expiry and the signature. A token of an encrypted volume has
//! version 3, and the wrapped key after the expiry. All three need feature level 3.
//!
//! With the generation of readers, rights 2 allow only the flattening of a linked clone.
//!
//! The control plane signs. Nodes know only the public key, so that a node cannot forge a token.
//! The expiry limits the first use at a node: a token that a node has accepted stays valid until
//! the node learns of a newer generation, because the I/O of an attached volume must not depend on
//! the control plane.

mod relay;

use ashlar_types::codec::{BufMut, CodecError, Reader, Wire};
use ashlar_types::message::data::TokenRefusal;
use ashlar_types::{Generation, VolumeId};
use ed25519_dalek::{SIGNATURE_LENGTH, Signature, Signer, SigningKey, VerifyingKey};

#[doc(hidden)]
pub use crate::compat::{Signs, Verifies};
#[doc(hidden)]
pub use relay::RelayKey;

/// Version of the token's bytes that this build writes and reads.
pub const TOKEN_VERSION: u16 = 1;
/// Version of a token that allows cutting and reading every volume of the zone.
pub const SNAPSHOT_TOKEN_VERSION: u16 = 2;
/// Version of a token that carries the wrapped key of its volume.
const KEYED_VERSION: u16 = 3;
/// The rights byte of a writer whose volume is being restored.
const RESTORING: u8 = 2;
/// Size in bytes of a zone's secret key and of its public key.
pub const KEY_BYTES: usize = 32;
/// How long a new token is accepted by a node that has not seen it before, in seconds: a day.
pub const TOKEN_LIFE_SECONDS: u64 = 24 * 60 * 60;

/// What an attachment may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rights {
    /// Read only.
    Read,
    /// Read, write and trim.
    ReadWrite,
}

/// The content of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The volume.
    pub volume: VolumeId,
    /// Generation of the attachment.
    pub generation: Generation,
    /// What it may do.
    pub rights: Rights,
    /// Time after which a node that has not seen the token refuses it, in seconds since 1970.
    pub expires: u64,
}

impl Grant {
    fn signed_bytes(&self, is_restoring: bool, key: &str) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u16_le(if key.is_empty() { TOKEN_VERSION } else { KEYED_VERSION });
        self.volume.put(&mut out);
        self.generation.put(&mut out);
        out.put_u8(match self.rights {
            Rights::Read => 0,
            Rights::ReadWrite if is_restoring => RESTORING,
            Rights::ReadWrite => 1,
        });
        self.expires.put(&mut out);
        out.extend(key.as_bytes());
        out
    }

    /// The grant, whether its volume is being restored, and its wrapped key.
    fn read(bytes: &[u8]) -> Result<(Self, bool, &[u8]), TokenRefusal> {
        let malformed = |_: CodecError| TokenRefusal::Malformed;
        let mut reader = Reader::new(bytes);
        let version = u16::get(&mut reader).map_err(malformed)?;
        if ![TOKEN_VERSION, KEYED_VERSION].contains(&version) {
            return Err(TokenRefusal::Version);
        }
        let volume = Wire::get(&mut reader).map_err(malformed)?;
        let generation = Wire::get(&mut reader).map_err(malformed)?;
        let byte = u8::get(&mut reader).map_err(malformed)?;
        let rights = match byte {
            0 => Rights::Read,
            1 | RESTORING => Rights::ReadWrite,
            _unknown => return Err(TokenRefusal::Malformed),
        };
        let expires = Wire::get(&mut reader).map_err(malformed)?;
        let key = reader
            .take(if version == KEYED_VERSION { reader.left() } else { 0 })
            .map_err(malformed)?;
        reader.finish().map_err(malformed)?;
        Ok((Self { volume, generation, rights, expires }, byte == RESTORING, key))
    }
}

/// Whether the volume was being restored when this token was signed. The token tells its holder, because every client
/// keeps it with the attachment. The signature is not checked.
#[must_use]
pub fn is_restoring(token: &[u8]) -> bool {
    matches!(split(token).and_then(|(signed, _)| Grant::read(signed)), Ok((_, true, _)))
}

/// The wrapped key of the token's volume, if that is encrypted. The signature is not checked.
#[doc(hidden)]
#[must_use]
pub fn wrapped_key(token: &[u8]) -> Option<String> {
    let (_, _, key) = split(token).and_then(|(signed, _)| Grant::read(signed)).ok()?;
    (!key.is_empty()).then(|| String::from_utf8_lossy(key).into_owned())
}

/// What is signed, and the signature.
fn split(token: &[u8]) -> Result<(&[u8], &[u8]), TokenRefusal> {
    if token.is_empty() {
        return Err(TokenRefusal::Missing);
    }
    let at = token.len().checked_sub(SIGNATURE_LENGTH);
    at.and_then(|at| token.split_at_checked(at)).ok_or(TokenRefusal::Malformed)
}

/// The secret key of a zone. Only its control plane has it.
#[derive(Clone, Debug)]
pub struct TokenSigner(SigningKey);

impl TokenSigner {
    /// The key with these bytes; any 32 bytes are valid.
    #[must_use]
    pub fn from_secret(secret: &[u8; KEY_BYTES]) -> Self {
        Self(SigningKey::from_bytes(secret))
    }

    /// The public key, as nodes know it.
    #[must_use]
    pub fn public(&self) -> [u8; KEY_BYTES] {
        self.0.verifying_key().to_bytes()
    }

    /// Signs a token.
    #[must_use]
    pub fn sign(&self, grant: &Grant) -> Vec<u8> {
        self.sign_with(grant, false, "")
    }

    /// Signs a token for which [`is_restoring`] holds, if it allows writing.
    #[must_use]
    pub fn sign_restoring(&self, grant: &Grant) -> Vec<u8> {
        self.sign_with(grant, true, "")
    }

    /// Signs a token that also tells its holder the wrapped key, unless that is empty.
    #[doc(hidden)]
    #[must_use]
    pub fn sign_with(&self, grant: &Grant, is_restoring: bool, key: &str) -> Vec<u8> {
        self.with_signature(grant.signed_bytes(is_restoring, key))
    }

    /// Signs a snapshot token that expires at this time, in seconds since 1970.
    #[must_use]
    pub fn sign_snapshot(&self, expires: u64) -> Vec<u8> {
        self.with_signature(ashlar_types::codec::encode(&(SNAPSHOT_TOKEN_VERSION, expires)))
    }

    fn with_signature(&self, mut token: Vec<u8>) -> Vec<u8> {
        let signature = self.0.sign(&token);
        token.extend(signature.to_bytes());
        token
    }
}

/// The public key of a zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenVerifier(VerifyingKey);

impl TokenVerifier {
    /// The key with these bytes; `None` if they are not a valid key.
    #[must_use]
    pub fn from_public(public: &[u8; KEY_BYTES]) -> Option<Self> {
        VerifyingKey::from_bytes(public).ok().map(Self)
    }

    /// The bytes of the key.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; KEY_BYTES] {
        self.0.to_bytes()
    }

    /// The content of a token that the zone has signed. The caller checks the expiry.
    ///
    /// # Errors
    /// What is wrong with the token.
    pub fn read(&self, token: &[u8]) -> Result<Grant, TokenRefusal> {
        let (signed, signature) = split(token)?;
        // Check the version first: a later one may be signed in another way.
        let (grant, ..) = Grant::read(signed)?;
        self.verify(signed, signature).map(|()| grant)
    }

    /// The expiry of a snapshot token that the zone has signed, in seconds since 1970. The caller checks it.
    ///
    /// # Errors
    /// What is wrong with the token.
    pub fn read_snapshot(&self, token: &[u8]) -> Result<u64, TokenRefusal> {
        let (signed, signature) = split(token)?;
        let expires = signed.strip_prefix(&SNAPSHOT_TOKEN_VERSION.to_le_bytes());
        let expires = expires.ok_or(TokenRefusal::Version)?.try_into();
        let expires = expires.map(u64::from_le_bytes).map_err(|_| TokenRefusal::Malformed)?;
        self.verify(signed, signature).map(|()| expires)
    }

    fn verify(&self, signed: &[u8], signature: &[u8]) -> Result<(), TokenRefusal> {
        let signature = Signature::from_slice(signature).map_err(|_| TokenRefusal::Malformed)?;
        self.0.verify_strict(signed, &signature).map_err(|_| TokenRefusal::Signature)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant() -> Grant {
        Grant {
            volume: VolumeId { zone: "a".parse().unwrap(), uuid: 7 },
            generation: Generation(3),
            rights: Rights::ReadWrite,
            expires: 1_000,
        }
    }

    #[test]
    fn a_token_says_what_was_signed_and_only_to_the_zone_s_key() {
        let signs = TokenSigner::from_secret(&[7; KEY_BYTES]);
        let key = TokenVerifier::from_public(&signs.public()).unwrap();
        assert_eq!(key.read(&signs.sign(&grant())), Ok(grant()));
        let other = TokenSigner::from_secret(&[8; KEY_BYTES]).sign(&grant());
        assert_eq!(key.read(&other), Err(TokenRefusal::Signature));
        assert_eq!(key.read(&[]), Err(TokenRefusal::Missing));
    }

    #[test]
    fn a_snapshot_token_and_an_attachment_s_do_not_pass_for_each_other() {
        let signs = TokenSigner::from_secret(&[7; KEY_BYTES]);
        let key = TokenVerifier::from_public(&signs.public()).unwrap();
        assert_eq!(key.read_snapshot(&signs.sign_snapshot(1_000)), Ok(1_000));
        assert_eq!(key.read(&signs.sign_snapshot(1_000)), Err(TokenRefusal::Version));
        assert_eq!(key.read_snapshot(&signs.sign(&grant())), Err(TokenRefusal::Version));
        let other = TokenSigner::from_secret(&[8; KEY_BYTES]).sign_snapshot(1_000);
        assert_eq!(key.read_snapshot(&other), Err(TokenRefusal::Signature));
    }

    #[test]
    fn a_token_tells_its_holder_of_a_restore_and_a_node_the_same_rights() {
        let signs = TokenSigner::from_secret(&[7; KEY_BYTES]);
        let key = TokenVerifier::from_public(&signs.public()).unwrap();
        assert_eq!(key.read(&signs.sign_restoring(&grant())), Ok(grant()));
        assert!(is_restoring(&signs.sign_restoring(&grant())));
        assert!(!is_restoring(&signs.sign(&grant())) && !is_restoring(&[]));
    }

    #[test]
    fn a_token_tells_its_holder_the_wrapped_key_and_a_node_the_same_rights() {
        let signs = TokenSigner::from_secret(&[7; KEY_BYTES]);
        let token = signs.sign_with(&grant(), true, "wrapped");
        assert_eq!(TokenVerifier::from_public(&signs.public()).unwrap().read(&token), Ok(grant()));
        assert_eq!(
            (wrapped_key(&token).unwrap().as_str(), is_restoring(&token)),
            ("wrapped", true)
        );
        assert_eq!(wrapped_key(&signs.sign(&grant())), None);
    }

    #[test]
    fn no_bit_of_a_token_can_be_changed() {
        let signs = TokenSigner::from_secret(&[7; KEY_BYTES]);
        let key = TokenVerifier::from_public(&signs.public()).unwrap();
        let token = signs.sign(&grant());
        for bit in 0..token.len() * 8 {
            let mut changed = token.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(key.read(&changed).is_err(), "bit {bit}");
        }
        for length in 0..token.len() {
            assert!(key.read(&token[..length]).is_err(), "{length} bytes");
        }
    }

    #[test]
    fn the_bytes_of_version_1_stay_as_they_are() {
        let token = TokenSigner::from_secret(&[7; KEY_BYTES]).sign(&grant());
        let text: String = token.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(text, include_str!("token.fixture").trim());
    }
}
