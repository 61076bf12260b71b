//! The error of an operation. Zones store it as one text, which also holds its reason (docs/internals/wire.md).

use crate::reason::ErrorReason;

/// How an error says that its operation would fail again. [`OperationError::decode`] recognises it.
pub const REDRIVE_IS_USELESS: &str = "a redrive cannot help";

/// The parts of `Operation::error`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OperationError<'a> {
    /// The reason that the worker has named; `SnapshotFailed` if the text begins with none.
    pub reason: ErrorReason,
    /// The cause in words.
    pub why: &'a str,
    /// The cause itself says whether to redrive the operation, so no such advice should be added.
    pub has_redrive_advice: bool,
}

impl<'a> OperationError<'a> {
    /// Splits the text of an error.
    #[must_use]
    pub fn decode(error: &'a str) -> Self {
        let named = error
            .split_once(": ")
            .and_then(|(reason, why)| Some((ErrorReason::from_text(reason)?, why)));
        let (reason, why) = named.unwrap_or((ErrorReason::SnapshotFailed, error));
        // Workers of all released versions report only the text, and zones keep it, so the word must be searched.
        Self { reason, why, has_redrive_advice: why.contains("redrive") }
    }

    /// The text that a worker reports. A cause that already begins with the reason does not get it twice.
    #[must_use]
    pub fn encode(reason: ErrorReason, why: &str) -> String {
        let prefix = format!("{}: ", reason.text());
        format!("{prefix}{}", why.strip_prefix(&prefix).unwrap_or(why))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_released_text_of_an_error_keeps_its_reason_and_its_advice() {
        let parts = |text| {
            let error = OperationError::decode(text);
            (error.reason, error.why, error.has_redrive_advice)
        };
        for why in ["a: b", "THROTTLED: a: b"] {
            assert_eq!(OperationError::encode(ErrorReason::Throttled, why), "THROTTLED: a: b");
        }
        assert_eq!(parts("THROTTLED: a: b"), (ErrorReason::Throttled, "a: b", false));
        assert_eq!(parts("a: b"), (ErrorReason::SnapshotFailed, "a: b", false));
        assert_eq!(
            parts(REDRIVE_IS_USELESS),
            (ErrorReason::SnapshotFailed, "a redrive cannot help", true)
        );
    }
}
