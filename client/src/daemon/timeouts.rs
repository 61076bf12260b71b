//! The timeouts that several parts of a daemon share.

use std::time::Duration;

/// Timeout for confirming a saved attachment with the control plane. On timeout it is used unconfirmed.
pub(super) const CONFIRM_WITHIN: Duration = Duration::from_secs(3);
/// How long a stop waits for requests in progress.
pub(super) const CLOSE_WITHIN: Duration = Duration::from_secs(10);
/// Time limit of a forced stop, whatever is stuck.
pub const FORCED_WITHIN: Duration = Duration::from_secs(10);
/// Timeout for a daemon that was killed, or has closed its socket, to exit.
pub(super) const GONE_WITHIN: Duration = Duration::from_secs(5);
/// Interval between checks of a folder's lock or of a socket.
pub(super) const CHECK_EVERY: Duration = Duration::from_millis(20);
