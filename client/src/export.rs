//! Exports of a device to the host.

pub mod fuse;
pub mod nbd;
