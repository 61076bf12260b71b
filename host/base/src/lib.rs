//! What the host library shares with the commands, the installer and the doctor: the names of this host, the state of
//! its attach daemons, and the words for both.
//!
//! This crate is not a promised library, so its items may change in any release. No public signature of `ashlar-host`
//! names them. It changes no attachment and no mount: `ashlar-host` does that.

pub mod daemon_log;
pub mod daemons;
pub mod describe;
pub mod export_format;
pub mod failures;
pub mod identity;
pub mod resize;
