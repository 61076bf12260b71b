//! Manages a region from a program, as the command line does: volumes, snapshots, capacity, health and zones.
//!
//! Begin with [`Admin`]. It attaches and mounts nothing for use: `ashlar-client` and `ashlar-host` do. It prints nothing;
//! warnings go to `tracing`. Hidden items are shared with the other crates, and may change in any release.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

mod capacity;
mod cells;
mod config;
#[doc(hidden)]
pub mod connect;
mod failure;
mod flatten;
mod groups;
mod hosts;
mod incidents;
mod keys;
mod layers;
mod local_content;
mod network_change;
mod operations;
mod rename;
mod restore;
mod retire;
mod revert;
mod schedules;
mod snapshot_name;
mod snapshots;
mod trust;
mod upgrade;
mod volumes;
#[doc(hidden)]
pub mod wait;
mod zones;

use ashlar_client::encryption::{KeySource, Keyring};
use ashlar_proto::connector::transport_with;
pub use ashlar_proto::reason::ErrorReason;
pub use ashlar_proto::v1;
use ashlar_tls::Credentials;
pub use capacity::RegionCapacity;
use connect::ZoneClient;
pub use failure::{Failure, FailureKind};
pub use groups::GroupRestoreOptions;
pub use hosts::HostList;
pub use keys::{KeyReport, MasterKeyUse};
pub use network_change::{NetworkChange, NetworkChangeOptions};
pub use retire::{RetireOptions, RetiredHost, RetiredServer};
pub use revert::{RevertOptions, RevertReport};
use snapshots::ProgressSink;
pub use snapshots::{CloneOptions, RestoredVolume};
pub use zones::{IsolationOptions, MissingZone};

/// The parts of the private modules that commands use.
#[doc(hidden)]
pub mod internal {
    pub use crate::failure::{
        inform, is_unknown_call, quoted, redirect_information, redirect_warnings, warn,
    };
    pub use crate::hosts::{has_name, keys_in_files};
    pub use crate::keys::{KeyScope, KeyedSnapshots, prepare_key};
    pub use crate::local_content::LocalContent;
    pub use crate::snapshots::{ProgressSink, follow, in_zone, qualified};
    pub use crate::upgrade::next_cell;
    pub use crate::volumes::{check_class, degraded_warning};
    pub use crate::zones::ask_all;
}

/// A client for the control planes of a region. It needs a tokio runtime.
///
/// A volume is named by its id, its name or `ZONE/NAME`. Build requests with `..Default::default()`; an empty
/// `client_token` is filled in. Calls are retried at all members and take effect once. Any method fails with
/// [`FailureKind::Unavailable`] or [`FailureKind::Timeout`] if none answers, and a change may then have happened.
#[derive(Clone)]
pub struct Admin {
    control: ZoneClient,
    keys: Keyring,
    progress: Arc<dyn Fn() -> ProgressSink + Send + Sync>,
}

impl Admin {
    /// `endpoints` are comma-separated addresses of control-plane members in any zone.
    ///
    /// # Errors
    /// If an address is not valid. No connection is made yet.
    pub fn new(endpoints: &str) -> Result<Self, Failure> {
        Ok(ZoneClient::from_addresses(endpoints, Duration::from_secs(10))?.admin())
    }

    /// Limits each call with its retries, and each wait; 10 s by default. Uploads and restores have no limit.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { control: self.control.with_timeout(timeout), ..self }
    }

    /// Sets the folder with `ca.crt`, `tls.crt` and `tls.key`; by default `$ASHLAR_TLS_DIR`.
    #[must_use]
    pub fn tls_dir(self, folder: impl Into<PathBuf>) -> Self {
        let reach = transport_with(Credentials::open(folder.into(), true));
        Self { control: self.control.over(reach), ..self }
    }

    /// Sets the file with the master key; by default `$ASHLAR_KEY_FILE`.
    #[must_use]
    pub fn key_file(self, file: impl Into<PathBuf>) -> Self {
        Self { keys: Keyring::with_source(Some(KeySource::File(file.into()))), ..self }
    }

    /// Sets a shell command that prints that key instead; by default `$ASHLAR_KEY_COMMAND`.
    #[must_use]
    pub fn key_command(self, command: impl Into<std::ffi::OsString>) -> Self {
        Self { keys: Keyring::with_source(Some(KeySource::Command(command.into()))), ..self }
    }

    /// Calls `progress` at the start of each upload or restore.
    #[doc(hidden)]
    #[must_use]
    pub fn showing(self, progress: impl Fn() -> ProgressSink + Send + Sync + 'static) -> Self {
        Self { progress: Arc::new(progress), ..self }
    }
}

impl ZoneClient {
    /// The library's client with these endpoints and settings.
    pub fn admin(&self) -> Admin {
        Admin {
            control: self.clone(),
            keys: Keyring::default(),
            progress: Arc::new(|| Box::new(|_| ())),
        }
    }
}

impl fmt::Debug for Admin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Admin")
            .field("endpoints", &self.control.endpoints())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_can_run_in_a_spawned_task() {
        fn is_send(_: impl Send) {}
        let admin = Admin::new("127.0.0.1:1").unwrap();
        is_send((admin.volumes(Default::default()), admin.modify(Default::default())));
        is_send((admin.grow("v", 0), admin.clone_volume("v", "w", Default::default())));
        is_send((admin.snapshot(Default::default()), admin.restore(Default::default())));
        is_send((admin.check_keys(&[]), admin.rotate_key(|_, _| ())));
        is_send((admin.retire("h", true, |_| ()), admin.hosts(None)));
        is_send((admin.zones(), admin.health("a"), admin.volume_health("v")));
        is_send((admin.isolate("a", Default::default()), admin.rejoin("a", false)));
        is_send((admin.reserve("p", None, 1, 0), admin.end_reservation("p", None)));
        is_send((admin.set_quota("p", None, |old| old), admin.estimate("p", None, 1.0)));
    }
}
