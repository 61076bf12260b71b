//! The error of the released mount functions. Programs match it exhaustively, so it never gains a variant or a field:
//! those go to [`MountFailure`].

use super::MountFailure;
use std::io;
use std::path::PathBuf;
use thiserror::Error;

/// Why [`super::possible`], [`super::mount`], [`super::umount`] or [`super::release`] failed.
#[derive(Debug, Error)]
pub enum MountError {
    /// Mounting needs root.
    #[error("mounting needs root")]
    NotRoot,
    /// A file cannot be opened or created.
    #[error("cannot open {}: {cause}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The OS error.
        cause: io::Error,
    },
    /// The host has no usable loop device.
    #[error("no loop device is available: {0}")]
    NoLoop(io::Error),
    /// The kernel does not use direct I/O on the file. Without it the device would keep a second cache and cost
    /// four times as much.
    #[error("loop device {} does not use direct I/O, which a mounted volume needs", .0.display())]
    NoDirectIo(PathBuf),
    /// A loop device cannot be detached from its file.
    #[error("cannot detach loop device {}: {cause}", device.display())]
    Detach {
        /// The device.
        device: PathBuf,
        /// The OS error.
        cause: io::Error,
    },
    /// A file system was to be created on a volume that has this content.
    #[error("the volume is not empty: {0}; it was not formatted")]
    NotEmpty(&'static str),
    /// The volume is empty or has content of an unknown kind, and `--mkfs` was not given.
    #[error(
        "the volume has no file system that this command recognises; if it is new, pass --mkfs ext4 or \
         --mkfs xfs to make one"
    )]
    Empty,
    /// The volume has content that cannot be mounted here.
    #[error("the volume contains {0}, and this command mounts ext4 and XFS only")]
    Foreign(&'static str),
    /// `mkfs` cannot be run.
    #[error("cannot run {program}: {cause}")]
    NoProgram {
        /// The program.
        program: &'static str,
        /// The OS error.
        cause: io::Error,
    },
    /// `mkfs` failed.
    #[error("{program} failed ({status}): {said}")]
    Program {
        /// The program.
        program: &'static str,
        /// Exit status.
        status: String,
        /// Its error output.
        said: String,
    },
    /// mount(2) failed.
    #[error("cannot mount {} as {kind} at {}: {cause}", device.display(), dir.display())]
    Mount {
        /// File system.
        kind: &'static str,
        /// Device.
        device: PathBuf,
        /// Folder.
        dir: PathBuf,
        /// The OS error.
        cause: io::Error,
    },
    /// The folder is a mount point already, or the volume is mounted in another folder.
    #[error("{} is already mounted at {}", .0.display(), .1.display())]
    Mounted(PathBuf, PathBuf),
    /// Programs use the mounted file system.
    #[error("{} is in use; close what uses it and try again", .0.display())]
    InUse(PathBuf),
    /// umount(2) failed.
    #[error("cannot unmount {}: {cause}", dir.display())]
    Unmount {
        /// Folder.
        dir: PathBuf,
        /// The OS error.
        cause: io::Error,
    },
    /// No Ashlar volume is mounted at the folder.
    #[error("no volume is mounted at {}", .0.display())]
    NotMounted(PathBuf),
    /// The mount point does not exist.
    #[error("cannot mount on {}: {cause}", dir.display())]
    Folder {
        /// Folder.
        dir: PathBuf,
        /// The OS error.
        cause: io::Error,
    },
}

impl MountError {
    /// Converts a failure. One that has no variant here becomes the cause of the error that `other` builds.
    pub(super) fn from_failure(
        failure: MountFailure,
        other: impl FnOnce(io::Error) -> Self,
    ) -> Self {
        match failure {
            MountFailure::NotRoot => Self::NotRoot,
            MountFailure::File { path, cause } => Self::File { path, cause },
            MountFailure::NoLoop(cause) => Self::NoLoop(cause),
            MountFailure::NoDirectIo(device) => Self::NoDirectIo(device),
            MountFailure::Detach { device, cause } => Self::Detach { device, cause },
            MountFailure::HasContent { what, .. } => Self::NotEmpty(what),
            MountFailure::Empty => Self::Empty,
            MountFailure::Foreign(what) | MountFailure::ForeignPartition { what, .. } => {
                Self::Foreign(what)
            }
            MountFailure::Partitions(_) => Self::Foreign("a partition table"),
            MountFailure::NoProgram { program, cause } => Self::NoProgram { program, cause },
            MountFailure::Program { program, status, said, .. } => {
                Self::Program { program, status, said }
            }
            MountFailure::Mount { kind, device, dir, cause } => {
                Self::Mount { kind, device, dir, cause }
            }
            MountFailure::Mounted(source, dir) => Self::Mounted(source, dir),
            MountFailure::InUse(path) | MountFailure::UsedAsFile(path) => Self::InUse(path),
            MountFailure::Unmount { dir, cause } => Self::Unmount { dir, cause },
            MountFailure::NotMounted(dir) => Self::NotMounted(dir),
            MountFailure::Folder { dir, cause } => Self::Folder { dir, cause },
            MountFailure::WriteOut { .. }
            | MountFailure::Sync { .. }
            | MountFailure::LastWrites { .. }
            | MountFailure::NotShared { .. }
            | MountFailure::NotSeen(_)
            | MountFailure::Wiped { .. }
            | MountFailure::ReadOnlyFormat(_)
            | MountFailure::MountedElsewhere(_)
            | MountFailure::UsedByNbd { .. }
            | MountFailure::UsersNotSeen(_)
            | MountFailure::NoPartition { .. }
            | MountFailure::NoSpace { .. }
            | MountFailure::NoTurn(_) => other(io::Error::other(failure)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_without_a_released_variant_is_kept_as_the_cause() {
        let failure = MountFailure::UsedByNbd { count: 1, clients: Vec::new() };
        let error = MountError::from_failure(failure, MountError::NoLoop);
        let MountError::NoLoop(cause) = error else { panic!("{error:?}") };
        assert!(matches!(cause.downcast(), Ok(MountFailure::UsedByNbd { count: 1, .. })));
    }
}
