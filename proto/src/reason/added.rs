//! Reasons that are newer than the first release.
//!
//! [`Reason`] was released as an exhaustive enum, so another variant would break programs that match on it. They see
//! the closest released reason instead. The wire and the command line have the exact one.

use super::{ApiError, Reason};

/// The metadata key under which an [`ApiError`] holds its added reason. It is not sent.
pub(super) const KEY: &str = "exact_reason";

/// Why a call was refused, where no [`Reason`] says it exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AddedReason {
    /// The control plane was recovered from a single member, and nodes have not yet reported what they hold of the
    /// volume; RetryInfo says when to retry.
    RescuePending,
    /// The node is to be removed and still holds replicas; metadata `node` and `cause`.
    NodeHoldsCopies,
}

impl AddedReason {
    const ALL: [Self; 2] = [Self::RescuePending, Self::NodeHoldsCopies];

    /// The stable text, as in `ErrorInfo.reason`.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::RescuePending => "RESCUE_PENDING",
            Self::NodeHoldsCopies => "NODE_HOLDS_COPIES",
        }
    }

    /// The corresponding EC2 error code; empty if there is none.
    pub(super) const fn aws_code(self) -> &'static str {
        match self {
            Self::RescuePending => "Unavailable",
            Self::NodeHoldsCopies => "",
        }
    }

    pub(super) fn from_text(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.text() == text)
    }

    /// The released reason that stands in for this one, and gives it its gRPC code.
    pub(super) const fn closest(self) -> Reason {
        match self {
            Self::RescuePending => Reason::MemberChangePending,
            Self::NodeHoldsCopies => Reason::CopiesAtRisk,
        }
    }

    /// A refusal for this reason.
    #[must_use]
    pub fn error(self, message: impl Into<String>) -> ApiError {
        ApiError::new(self.closest(), message).with(KEY, self.text())
    }
}

impl ApiError {
    /// The exact reason, if [`Self::reason`] only stands in for it.
    #[must_use]
    pub fn added_reason(&self) -> Option<AddedReason> {
        AddedReason::from_text(self.metadata.get(KEY)?)
    }

    /// The stable text of the exact reason, as in `ErrorInfo.reason`.
    #[must_use]
    pub fn reason_text(&self) -> &'static str {
        self.added_reason().map_or(self.reason.text(), AddedReason::text)
    }

    /// The metadata that describes the refusal, without its reason.
    pub fn details(&self) -> impl Iterator<Item = (&String, &String)> {
        self.metadata.iter().filter(|(key, _)| *key != KEY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic_types::StatusExt;

    #[test]
    fn the_released_enum_has_no_new_variant() {
        assert_eq!(Reason::ALL.len(), 42, "add it to `AddedReason` instead");
    }

    #[test]
    fn the_wire_has_the_exact_reason_and_a_program_the_closest() {
        for reason in AddedReason::ALL {
            assert_eq!(Reason::from_text(reason.text()), None);
            let error = reason.error("not now").with("node", "node-2");
            let status = error.to_status();
            let info = status.get_details_error_info().unwrap();
            assert_eq!(info.reason, reason.text());
            assert!(!info.metadata.contains_key(KEY));
            assert_eq!(info.metadata.get("aws_code").map_or("", String::as_str), reason.aws_code());
            let received = ApiError::from_status(&status).unwrap();
            assert_eq!(
                (received.reason, received.added_reason()),
                (reason.closest(), Some(reason))
            );
            assert_eq!(received, error);
        }
    }
}
