//! Exports of a device to the host.

pub mod fuse;
pub mod nbd;
pub(crate) mod ublk;
pub(crate) mod vhost;
