//! The errors of calls to the control plane, and the one error type that a program needs: those of calls and of I/O
//! convert to it.

use crate::device::IoError;
use ashlar_proto::convert::ConvertError;
use ashlar_proto::reason::{ApiError, ErrorReason, Reason};
use ashlar_types::IdError;
use std::time::Duration;
use thiserror::Error;
use tonic::Code;

/// Why a call to the control plane failed.
#[derive(Clone, Debug, Error)]
pub enum ControlError {
    /// An endpoint is not a valid address.
    #[error("{0} is not a valid control-plane endpoint")]
    Endpoint(String),
    /// No member answered in time.
    #[error("no member of the control plane answered within {within:?} at {endpoints}: {last}")]
    Unreachable {
        /// How long the call was retried.
        within: Duration,
        /// Who was asked.
        endpoints: String,
        /// The last error.
        last: String,
    },
    /// Refused with a reason.
    #[error("{}: {}", .0.reason_name(), .0.message)]
    Refused(Box<ApiError>),
    /// Refused without one.
    #[error("the control plane answered {code}: {message}")]
    Status {
        /// gRPC code.
        code: Code,
        /// Its words.
        message: String,
    },
    /// The control plane runs a release that does not support readers.
    #[error(
        "the control plane runs an earlier release, which does not support readers; upgrade its members"
    )]
    NoReaders,
    /// The response is malformed.
    #[error("the control plane's answer is malformed: {0}")]
    Answer(#[from] ConvertError),
    /// The response has an invalid volume id.
    #[error("the control plane's answer is malformed: {0}")]
    Id(#[from] IdError),
}

impl ControlError {
    /// The stable reason, if the control plane gave one that [`Reason`] has or comes close to.
    /// [`crate::ClientError::reason`] is exact.
    #[must_use]
    pub fn reason(&self) -> Option<Reason> {
        match self {
            Self::Refused(error) => Some(error.reason).filter(|reason| {
                *reason != Reason::NotBuilt || reason.text() == error.reason_name()
            }),
            Self::Endpoint(_)
            | Self::Unreachable { .. }
            | Self::Status { .. }
            | Self::NoReaders
            | Self::Answer(_)
            | Self::Id(_) => None,
        }
    }
}

/// Why a call of the library failed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ClientError {
    /// A call to the control plane failed.
    #[error(transparent)]
    Control(#[from] ControlError),
    /// A read or write failed.
    #[error(transparent)]
    Io(#[from] IoError),
}

impl ClientError {
    /// Why the control plane refused the call, if it did and this build knows the reason.
    #[must_use]
    pub fn reason(&self) -> Option<ErrorReason> {
        self.refusal()?.exact_reason()
    }

    /// The control plane's refusal with all details, also for a reason that this build does not know.
    #[must_use]
    pub fn refusal(&self) -> Option<&ApiError> {
        if let Self::Control(ControlError::Refused(error)) = self { Some(error) } else { None }
    }
}
