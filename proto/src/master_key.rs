//! Fingerprints of master keys, and who may replace a wrapped key (docs/operate/encryption.md).
//!
//! Zone and repository cannot tell whether a new wrapped key is sound. So they take one only from a holder of the
//! present master key. A fingerprint is a one-way function of a proof that only such a holder can compute.

use crate::reason::{ApiError, ErrorReason, Reason};
use crate::token::TokenSigner;
use crate::v1;

const FINGERPRINT_BYTES: usize = 10;
const WRAPPED_BYTES_MAX: usize = 200;

/// The fingerprint of the master key with this proof.
#[must_use]
pub fn fingerprint(proof: &[u8; 32]) -> String {
    let public = TokenSigner::from_secret(proof).public();
    public.iter().take(FINGERPRINT_BYTES).map(|byte| format!("{byte:02x}")).collect()
}

/// Checks the field `master_key` of a request.
///
/// # Errors
/// It is no fingerprint.
pub fn check_fingerprint(text: &str) -> Result<(), ApiError> {
    let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    if text.len() == 2 * FINGERPRINT_BYTES && text.bytes().all(is_digit) {
        return Ok(());
    }
    let problem = format!("a fingerprint has {} digits of 0-9 a-f", 2 * FINGERPRINT_BYTES);
    Err(ApiError::field(Reason::InvalidParameter, "master_key", problem))
}

/// Checks a change to the master key `new`, against the present wrapped key and fingerprint. A repeated one passes.
///
/// # Errors
/// It is malformed or out of date, or lacks the proof.
pub fn check_rewrap(
    change: &v1::KeyRewrap,
    new: &str,
    (wrapped, master_key): (&str, &str),
) -> Result<(), ApiError> {
    check_fingerprint(new)?;
    let is_key = |key: &str| {
        (1..=WRAPPED_BYTES_MAX).contains(&key.len()) && key.bytes().all(|it| it.is_ascii_graphic())
    };
    if !is_key(&change.from) || !is_key(&change.to) {
        let problem =
            format!("`from` and `to` have 1 to {WRAPPED_BYTES_MAX} printable ASCII characters");
        return Err(ApiError::field(Reason::InvalidParameter, "encryption_key", problem));
    }
    let proven = change.proof.as_slice().try_into().map(fingerprint).unwrap_or_default();
    if change.to == wrapped && new == master_key {
        Ok(())
    } else if change.from != wrapped {
        Err(ErrorReason::WrongKey.error("its wrapped key has changed; repeat `ashlar key rotate`"))
    } else if !master_key.is_empty() && proven != master_key {
        let why = format!("only a holder of the master key {master_key} may rewrap its key");
        Err(ErrorReason::WrongKey.error(why))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_holder_of_the_master_key_replaces_the_present_wrapped_key() {
        let (old, new) = (fingerprint(&[1; 32]), fingerprint(&[2; 32]));
        let passes = |from: &str, to: &str, proof: &[u8], present: (&str, &str)| {
            let change = v1::KeyRewrap { from: from.into(), to: to.into(), proof: proof.into() };
            check_rewrap(&change, &new, present).is_ok()
        };
        assert!(passes("a", "b", &[1; 32], ("a", &old)));
        assert!(passes("a", "b", &[1; 32], ("b", &new)), "repeated");
        assert!(passes("a", "a", &[], ("a", "")), "an unknown fingerprint is recorded");
        assert!(!passes("a", "b", &[2; 32], ("a", &old)) && !passes("a", "a", &[], ("a", &old)));
        assert!(!passes("c", "b", &[1; 32], ("a", &old)), "out of date");
        assert!(!passes("a", "", &[1; 32], ("a", &old)), "it would end the encryption");
        assert!(!passes("", "b", &[], ("", "")), "it would begin one");
    }
}
