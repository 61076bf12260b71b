//! Bounds on what callers and peers may put into names, texts and the log of this process.

use crate::errors::api_error;
use ashlar_proto::reason::ApiError;
use ashlar_types::limit::VOLUME_NAME_BYTES_MAX;

/// Maximum changes per entry, and rejected proposals per plan, that are logged individually. A node failure causes
/// hundreds of thousands, and logging one costs as much as the change itself.
pub(crate) const CHANGES_LOGGED_MAX: usize = 64;

/// Longest subject, result or error.
pub(crate) const TEXT_BYTES_MAX: usize = 1_000;
/// Longest text in a throttle.
const LINE_BYTES_MAX: usize = 200;

pub(crate) fn check_name(name: &str) -> Result<(), ApiError> {
    let good = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    if name.len() > VOLUME_NAME_BYTES_MAX || !name.bytes().all(good) || name.starts_with("vol-") {
        let problem = format!(
            "at most {VOLUME_NAME_BYTES_MAX} characters of a-z A-Z 0-9 . _ - that do not start \
             with vol-"
        );
        return Err(api_error::invalid("name", problem));
    }
    Ok(())
}

/// A text of a worker or client, short enough to keep.
pub(crate) fn cut(text: &str) -> String {
    text.get(..text.floor_char_boundary(TEXT_BYTES_MAX)).unwrap_or_default().to_owned()
}

/// Checks an operator's texts, each with the name of its field.
pub(crate) fn check_lines<const N: usize>(fields: [(&str, &str); N]) -> Result<(), ApiError> {
    match fields
        .iter()
        .find(|(_, text)| text.len() > LINE_BYTES_MAX || text.contains(char::is_control))
    {
        Some((field, _)) => {
            Err(api_error::invalid(field, format!("one line of at most {LINE_BYTES_MAX} bytes")))
        }
        None => Ok(()),
    }
}
