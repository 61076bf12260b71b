//! Why a call to a single member has failed, as a value that checks can decide by.
//!
//! A [`Failure`] has the errors of the connection and of the TLS handshake only as text, and a member of any release
//! refuses a certificate only in words. This file reads those words once, so that no check depends on them.

use ashlar_admin::Failure;

/// The causes that have a remedy of their own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum MemberFailureKind {
    /// The member's host has refused the connection: it is up, and the member does not run.
    NotListening,
    /// The member runs, but a certificate is revoked, or is from an authority that the other side does not know.
    NotTrusted,
    /// Any other cause, such as a timeout.
    #[default]
    Other,
}

/// A failed call to a member.
#[derive(Debug, Default)]
pub(crate) struct MemberFailure {
    pub(crate) kind: MemberFailureKind,
    /// The innermost cause, for the operator.
    pub(crate) cause: String,
}

impl From<Failure> for MemberFailure {
    fn from(failure: Failure) -> Self {
        let cause = failure.innermost_cause();
        // The operating system writes a capital letter, and gRPC does not.
        let kind = if cause.contains("onnection refused") {
            MemberFailureKind::NotListening
        } else if cause.contains(" is revoked") || cause.contains("unknown authority") {
            MemberFailureKind::NotTrusted
        } else {
            MemberFailureKind::Other
        };
        Self { kind, cause }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_admin::FailureKind;
    use std::io;

    #[test]
    fn a_stopped_member_is_told_from_one_that_refuses_this_host() {
        let kind = |cause: &str| {
            let failure = Failure::new(FailureKind::Unavailable, "ask a member").because(cause);
            MemberFailure::from(failure).kind
        };
        let refused = io::Error::from(io::ErrorKind::ConnectionRefused).to_string();
        assert_eq!(kind(&refused), MemberFailureKind::NotListening);
        assert_eq!(kind("the certificate of client/h1 is revoked"), MemberFailureKind::NotTrusted);
        assert_eq!(kind("it is from an unknown authority"), MemberFailureKind::NotTrusted);
        assert_eq!(kind("no answer within 2 s"), MemberFailureKind::Other);
    }
}
