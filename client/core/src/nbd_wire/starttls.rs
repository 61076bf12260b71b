//! The options that precede TLS. After it the handshake starts anew, with the flags that the client has sent.

use super::NbdError;
use super::handshake::{
    ERROR_POLICY, OPTION_EXPORT_NAME, OPTION_STARTTLS, REPLY_ACK, next_option, reply,
};
use bytes::BytesMut;

const ERROR_TLS_REQUIRED: u32 = (1 << 31) + 5;

/// Returns whether TLS begins now; `None` if more input is needed. If it does not, the input is untouched.
///
/// # Errors
/// The client breaks the protocol, or cannot be told that TLS `is_required`.
pub fn starts_tls(
    input: &mut BytesMut,
    out: &mut BytesMut,
    is_required: bool,
) -> Result<Option<bool>, NbdError> {
    let mut rest = input.clone();
    while let Some((option, _)) = next_option(&mut rest)? {
        match option {
            // What follows it was sent without protection.
            OPTION_STARTTLS if rest.is_empty() => {
                reply(out, option, REPLY_ACK, &[]);
                input.clear();
                return Ok(Some(true));
            }
            _ if !is_required => return Ok(Some(false)),
            OPTION_STARTTLS | OPTION_EXPORT_NAME => return Err(NbdError::NoReplies(option)),
            _ => {
                reply(out, option, ERROR_TLS_REQUIRED, b"TLS with a client certificate is required")
            }
        }
    }
    *input = rest;
    Ok(None)
}

/// Refuses all options that have arrived.
///
/// # Errors
/// The client breaks the protocol, or cannot be told.
pub fn deny_options(input: &mut BytesMut, out: &mut BytesMut, why: &str) -> Result<(), NbdError> {
    while let Some((option, _)) = next_option(input)? {
        if option == OPTION_EXPORT_NAME {
            return Err(NbdError::NoReplies(option));
        }
        reply(out, option, ERROR_POLICY, why.as_bytes());
    }
    Ok(())
}
