//! Volumes for programs and hosts: library, attach daemon, NBD, FUSE, mount (design.md section 11).
//!
//! Programs start with [`Client`], which attaches a [`Volume`]; `docs/use/library.md` is the guide.
//! [`device::BlockDevice`] is what exports use. Decisions (order of
//! writes, alignment, routing, resending, fencing, the NBD protocol) are in `ashlar-client-core`; this crate
//! has the sockets, files and threads.

#[doc(hidden)]
pub mod activity;
mod client;
mod client_token;
mod compat;
mod connection;
pub mod control;
pub mod daemon;
mod daemon_api;
pub mod device;
#[doc(hidden)]
pub mod encryption;
mod error;
pub mod export;
mod fd_passing;
pub mod holder;
#[doc(hidden)]
pub mod linked;
mod locality;
pub mod mount;
mod namespace;
#[doc(hidden)]
pub mod origin;
mod peer;
pub mod replicas;
#[doc(hidden)]
pub mod restore;
mod restore_report;
#[doc(hidden)]
pub mod revert;
#[doc(hidden)]
pub mod snapshot_name;
#[doc(hidden)]
pub mod snapshot_reader;
mod task;
pub mod volume;

pub use ashlar_client_core::{VolumeStatus, WaitPolicy};
pub use ashlar_proto::reason::ErrorReason;
pub use bytes::Bytes;
pub use client::{
    AttachBuilder, Client, ClientBuilder, CreateVolumeBuilder, ModifyVolumeBuilder, VolumeInfo,
};
#[doc(hidden)]
pub use compat::Whereabouts;
pub use error::ClientError;
pub use locality::Locality;
pub use task::CachedMap;
pub use volume::{Attachment, Volume, VolumeOptions};
