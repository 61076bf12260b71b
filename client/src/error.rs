//! The one error type that a program needs: those of calls and of I/O convert to it.

use crate::control::ControlError;
use crate::device::IoError;
use ashlar_proto::reason::{ApiError, ErrorReason};
use thiserror::Error;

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
