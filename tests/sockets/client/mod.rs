//! The client: its library and daemon on a zone, and its exports and mounts on an in-memory device.

mod attach_daemon;
mod demo;
mod examples;
mod fuse;
mod mount;
mod nbd;
mod released_api;
mod restore;
mod snapshot_name;
mod support;
mod volume;
