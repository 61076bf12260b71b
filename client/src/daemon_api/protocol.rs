//! The protocol of an attach daemon's control socket: one line of JSON as the request, one as the reply.
//!
//! `{"ask":"status"}` · `{"ask":"content","from":0}` · `{"ask":"stop","detach":true,"force":false}`. `{"ask":"export"}`
//! is answered with the content of the volume: `client/src/daemon/copy.rs`.

use super::status::{DaemonReport, Ended, MachineOptions, Waits};
use crate::activity::RequestCounts;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::time::Duration;

/// File name of the control socket in the daemon's folder.
pub(crate) const CONTROL_SOCKET: &str = "control.sock";
/// How long a command waits for a daemon's reply.
pub(crate) const ANSWER_WITHIN: Duration = Duration::from_secs(40);
/// How long a disconnect of NBD clients may take. It is noticed at once, or after some seconds on a busy host.
pub(crate) const CLIENTS_LEAVE_WITHIN: Duration = Duration::from_secs(3);

/// Reply of a daemon that is ending.
pub(crate) const IS_ENDING: &str = "the daemon is ending";
/// Start of the reply to a request that this release does not know.
pub(crate) const NOT_A_QUESTION: &str = "not a question";

/// A request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "ask", rename_all = "lowercase")]
pub(crate) enum ControlRequest {
    /// Report the status.
    Status {
        /// Wait up to this long until no NBD client has the volume open for writing.
        #[serde(default)]
        unused_within_millis: u64,
    },
    /// Report the completed requests.
    Counts,
    /// Report what it does for a virtual machine.
    Machine,
    /// Find the first byte that is not zero.
    Content {
        /// Where to start.
        from: u64,
    },
    /// Provide a ublk device.
    Ublk {
        /// The size of its sectors.
        sector_bytes: u32,
    },
    /// End the daemon.
    Stop {
        /// End the attachment too.
        detach: bool,
        /// Let pending requests fail.
        #[serde(default)]
        force: bool,
    },
}

/// A reply.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ControlReply {
    /// The status.
    Status(Box<DaemonReport>),
    /// The completed requests of each kind.
    Counts(Vec<RequestCounts>),
    /// Progress of the search for content.
    Content(SearchResult),
    /// What it does for a virtual machine.
    Machine(MachineOptions),
    /// A ublk device.
    Device(PathBuf),
    /// The daemon has stopped and exits.
    Ended(Ended),
    /// Rejected, because requests are pending.
    Stuck(Waits),
    /// The daemon has stopped, but the control plane still has the attachment on record.
    NotFenced(String),
    /// Refused or failed, with the reason.
    Failed(String),
}

/// Result of a search for content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SearchResult {
    /// Everything from the start of the search to this byte is zero.
    pub(crate) zero_until: u64,
    /// That byte is not zero.
    pub(crate) found: bool,
    /// The search has reached the end of the volume.
    pub(crate) over: bool,
}
