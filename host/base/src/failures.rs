//! Gives the errors of daemons and mounts their kinds and exit codes.

use ashlar_admin::{Failure, FailureKind, connect};
use ashlar_client::daemon::{DaemonError, StateError};
use ashlar_client::mount::MountFailure;

/// Kind and exit code for a daemon's error.
pub fn from_daemon(what: &str, error: &DaemonError) -> Failure {
    let failed = |kind| Failure::new(kind, what.to_owned()).because(error);
    match error {
        DaemonError::Control(error) => connect::from_control(what, error),
        _ if error.is_left_attached() => failed(FailureKind::Unavailable),
        DaemonError::State(StateError::Locked(_))
        | DaemonError::OtherVolume { .. }
        | DaemonError::Over(_)
        | DaemonError::Refused(_) => failed(FailureKind::Conflict),
        DaemonError::Stuck(_) => failed(FailureKind::Conflict).with_reason("VOLUME_STUCK"),
        DaemonError::NotFenced(_) => failed(FailureKind::Unavailable).with_reason("NOT_FENCED"),
        DaemonError::Ask { .. } => failed(FailureKind::Unavailable),
        DaemonError::State(_) | DaemonError::Export { .. } => failed(FailureKind::Error),
    }
}

/// Kind and exit code for an error of a mount or unmount.
pub fn from_mount(what: &str, error: &MountFailure) -> Failure {
    let kind = match error {
        MountFailure::NotMounted(_) => FailureKind::NotFound,
        MountFailure::NoTurn(_) => FailureKind::Timeout,
        MountFailure::HasContent { .. }
        | MountFailure::NotShared { .. }
        | MountFailure::MountedElsewhere(_)
        | MountFailure::UsedByNbd { .. }
        | MountFailure::UsedAsFile(_)
        | MountFailure::ReadOnlyFormat(_)
        | MountFailure::Empty
        | MountFailure::Foreign(_)
        | MountFailure::ForeignPartition { .. }
        | MountFailure::Partitions(_)
        | MountFailure::NoPartition { .. }
        | MountFailure::Mounted(..)
        | MountFailure::InUse(_) => FailureKind::Conflict,
        MountFailure::NotRoot
        | MountFailure::File { .. }
        | MountFailure::NotSeen(_)
        | MountFailure::UsersNotSeen(_)
        | MountFailure::NoLoop(_)
        | MountFailure::NoDirectIo(_)
        | MountFailure::Detach { .. }
        | MountFailure::WriteOut { .. }
        | MountFailure::Sync { .. }
        | MountFailure::LastWrites { .. }
        | MountFailure::Wiped { .. }
        | MountFailure::NoSpace { .. }
        | MountFailure::NoProgram { .. }
        | MountFailure::Program { .. }
        | MountFailure::Mount { .. }
        | MountFailure::Unmount { .. }
        | MountFailure::Folder { .. } => FailureKind::Error,
    };
    let failure = Failure::new(kind, what.to_owned()).because(error);
    match error {
        MountFailure::Mounted(..) => failure.with_reason("ALREADY_MOUNTED"),
        _ => failure,
    }
}
