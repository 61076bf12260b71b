//! What an attach daemon and its callers share: its status, its errors, and the protocol of its control socket.
//!
//! This module runs no daemon, so a mount can ask the daemon while the daemon uses the code of mounts. The public
//! items are re-exported by [`crate::daemon`].

pub(crate) mod client;
pub(crate) mod error;
pub(crate) mod protocol;
pub(crate) mod status;
