//! Exports of a device to the host.

pub mod fuse;
pub mod nbd;
pub(crate) mod ublk;
pub(crate) mod vhost;

use std::io;
use std::os::fd::OwnedFd;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Lets a task wait until a descriptor is readable. It does not change whether the descriptor blocks, because others
/// share it.
fn watch(descriptor: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    #[allow(unsafe_code, reason = "tokio cannot check that a descriptor stays the same")]
    // SAFETY: the result owns the descriptor, and nobody replaces it.
    Ok(unsafe { AsyncFd::register_with_interest(descriptor, Interest::READABLE) }?)
}
