//! Why an attach daemon, or a command for one, fails.

use super::status::Waits;
use crate::error::ControlError;
use std::io;
use std::path::PathBuf;
use thiserror::Error;

/// Part of the protocol of the control socket, whose failures are text.
pub(crate) const LEFT_ATTACHED: &str = "stopped, but not detached";

/// The highest version of a daemon's files that this build reads.
pub(crate) const STATE_VERSION_MAX: u32 = 3;

/// Why a daemon or a daemon command fails.
#[derive(Debug, Error)]
pub enum DaemonError {
    /// Its folder.
    #[error(transparent)]
    State(#[from] StateError),
    /// The control plane.
    #[error(transparent)]
    Control(#[from] ControlError),
    /// The folder has a saved attachment of another volume.
    #[error("{} has a saved attachment of {kept}; detach it or use another folder", dir.display())]
    OtherVolume {
        /// Folder.
        dir: PathBuf,
        /// Volume.
        kept: String,
    },
    /// There is nothing to resume: the folder has no saved attachment, or it has ended.
    #[error("the attachment saved in {} has ended", .0.display())]
    Over(PathBuf),
    /// An export cannot be created.
    #[error("cannot export the volume by {what} at {}: {cause}", path.display())]
    Export {
        /// NBD, FUSE or the control socket.
        what: &'static str,
        /// Where.
        path: PathBuf,
        /// The OS error.
        cause: io::Error,
    },
    /// The daemon does not answer.
    #[error("no answer from the attach daemon at {}: {cause}", socket.display())]
    Ask {
        /// Its socket.
        socket: PathBuf,
        /// What went wrong.
        cause: io::Error,
    },
    /// The daemon cannot stop without losing pending requests.
    #[error("{0}")]
    Stuck(Waits),
    /// Everything on this host has ended, but the control plane did not confirm the end of the attachment.
    #[error(
        "the volume is detached from this host, but the control plane still has the attachment on record: {0}"
    )]
    NotFenced(String),
    /// The daemon refused.
    #[error("the attach daemon rejected the request: {0}")]
    Refused(String),
}

impl DaemonError {
    /// Whether the daemon has stopped without ending its attachment at the control plane.
    #[doc(hidden)]
    #[must_use]
    pub fn is_left_attached(&self) -> bool {
        matches!(self, Self::Refused(why) if why.starts_with(LEFT_ATTACHED))
    }
}

/// Why the state cannot be used.
#[derive(Debug, Error)]
pub enum StateError {
    /// Another daemon uses the folder.
    #[error("another process has {} locked", .0.display())]
    Locked(PathBuf),
    /// An I/O error.
    #[error("cannot {what} {}: {cause}", path.display())]
    Io {
        /// Verb.
        what: &'static str,
        /// File.
        path: PathBuf,
        /// The OS error.
        cause: io::Error,
    },
    /// A file has invalid content.
    #[error("{} is damaged: {problem}", path.display())]
    Damaged {
        /// File.
        path: PathBuf,
        /// What is wrong.
        problem: String,
    },
    /// Written by another version of the program.
    #[error("{} has version {found}; this build reads up to {STATE_VERSION_MAX}", path.display())]
    Version {
        /// File.
        path: PathBuf,
        /// Its version.
        found: u32,
    },
}
