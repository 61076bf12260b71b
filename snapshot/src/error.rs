//! Why work on snapshots fails, and the reason that callers are given.

use ashlar_client::ClientError;
use ashlar_client::control::ControlError;
use ashlar_proto::reason::{ApiError, ErrorReason};
use thiserror::Error;
use tonic::{Code, Status};

/// Why work on snapshots failed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// The replica that was being read no longer has the content of the cut.
    #[error("{0}")]
    ViewLost(String),
    /// No cut was possible.
    #[error("{0}")]
    Cut(String),
    /// A call to the control plane failed.
    #[error(transparent)]
    Control(#[from] ControlError),
    /// The repository's server or file system failed a request.
    #[error("{0}")]
    Repository(String),
    /// An object is missing or not what was written.
    #[error("the repository is damaged: {0}")]
    Damaged(DamagedObject),
    /// The request cannot be served as it is.
    #[error("{1}")]
    Refused(ErrorReason, String),
}

/// An object of a repository, and what is wrong with it.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{path} {problem}")]
pub struct DamagedObject {
    pub(crate) path: object_store::path::Path,
    pub(crate) problem: &'static str,
}

impl SnapshotError {
    pub(crate) fn invalid(why: impl Into<String>) -> Self {
        Self::Refused(ErrorReason::InvalidParameter, why.into())
    }

    /// Whether a control plane did not answer, or not yet.
    pub(crate) fn is_transient(&self) -> bool {
        let code = self.reason().code();
        matches!(code, Code::Unavailable | Code::DeadlineExceeded)
            || self.reason() == ErrorReason::Throttled
    }

    /// Whether another attempt is useless.
    pub(crate) fn is_permanent(&self) -> bool {
        match self {
            Self::ViewLost(_)
            | Self::Cut(_)
            | Self::Repository(_)
            | Self::Refused(ErrorReason::NoRepository, _) => false,
            Self::Control(_) | Self::Damaged(_) | Self::Refused(..) => !self.is_transient(),
        }
    }

    /// The stable reason.
    pub(crate) fn reason(&self) -> ErrorReason {
        match self {
            Self::ViewLost(_) | Self::Cut(_) => ErrorReason::SnapshotFailed,
            Self::Control(ControlError::Refused(error)) => {
                error.exact_reason().unwrap_or(ErrorReason::SnapshotFailed)
            }
            Self::Control(_) => ErrorReason::NoQuorum,
            Self::Repository(_) => ErrorReason::RepositoryFailed,
            Self::Damaged(_) => ErrorReason::RepositoryDamaged,
            Self::Refused(reason, _) => *reason,
        }
    }
}

impl From<ClientError> for SnapshotError {
    /// Only a refusal of the control plane can be final. Another attempt may mend any failure of the nodes.
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Control(error) => Self::Control(error),
            error => Self::Cut(error.to_string()),
        }
    }
}

impl From<SnapshotError> for ApiError {
    fn from(error: SnapshotError) -> Self {
        match error {
            SnapshotError::Control(ControlError::Refused(error)) => *error,
            SnapshotError::Refused(reason @ ErrorReason::QuotaExceeded, why) => {
                reason.error(&why).quota("snapshots", why)
            }
            SnapshotError::Refused(reason @ ErrorReason::NoRepository, why) => {
                reason.error(why).with("configured", "true")
            }
            other => other.reason().error(other.to_string()),
        }
    }
}

impl From<SnapshotError> for Status {
    fn from(error: SnapshotError) -> Self {
        ApiError::from(error).into()
    }
}
