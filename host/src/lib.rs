//! Operations on the volumes of one host, for the command line and for programs such as a CSI driver.
//!
//! Attach, mount, grow, unmount and detach may be repeated: they succeed if there is nothing left to do. A transfer
//! resumes or starts over if it was interrupted, and never replaces a finished one.
//!
//! The methods block: async code calls them through `spawn_blocking`. They print nothing and handle no signals;
//! warnings go to `tracing`. `tests/tests/whole_host/host_library.rs` uses each operation.

use std::fmt;
use std::path::PathBuf;
use std::process::Child;
use std::sync::Arc;
use std::time::Duration;

mod attach;
mod detach;
mod grow;
mod mount;
#[doc(hidden)]
pub mod process;
#[doc(hidden)]
pub mod standby;
mod transfer;

use ashlar_admin::connect;
pub use ashlar_admin::{Failure, FailureKind};
pub use ashlar_client::daemon::{DaemonReport, Ended};
pub use ashlar_client::mount::FileSystem;
pub use attach::{AttachOptions, FoundAttachment};
use connect::ZoneClient;
pub use detach::DetachOptions;
pub use mount::boot::BootMount;
pub use mount::{MountOptions, MountedVolume, UnmountedVolume};
pub use transfer::FileFormat;
pub use transfer::export::{ExportOptions, Exported};
pub use transfer::import::{ImportOptions, Imported};
pub use transfer::progress::{TransferObserver, TransferProgress};

/// This host. Its state is in the attachments' folders and in the kernel, so it outlives the calling process.
#[derive(Clone)]
pub struct Host {
    program: PathBuf,
    attachments: PathBuf,
    timeout: Duration,
    lookup: Arc<dyn Fn() -> Result<ZoneClient, Failure> + Send + Sync>,
}

impl Host {
    /// The default folder of all attachments.
    pub const ATTACHMENTS: &str = "/var/lib/ashlar/attach";

    /// `program` is the absolute path of the `ashlar` binary, which runs the daemons and unmounts. `endpoints` are
    /// comma-separated addresses of control-plane members.
    ///
    /// # Errors
    /// If an address is not valid. No connection is made yet.
    pub fn new(program: impl Into<PathBuf>, endpoints: &str) -> Result<Self, Failure> {
        let zone = ZoneClient::from_addresses(endpoints, Duration::ZERO)?;
        Ok(Self::with_lookup(program.into(), move || Ok(zone.clone())))
    }

    /// For commands, some of which work without a control plane.
    #[doc(hidden)]
    pub fn with_lookup(
        program: PathBuf,
        lookup: impl Fn() -> Result<ZoneClient, Failure> + Send + Sync + 'static,
    ) -> Self {
        let (attachments, timeout) = (Self::ATTACHMENTS.into(), Duration::from_secs(10));
        Self { program, attachments, timeout, lookup: Arc::new(lookup) }
    }

    /// Sets the folder of all attachments.
    #[must_use]
    pub fn attachments(self, folder: impl Into<PathBuf>) -> Self {
        Self { attachments: folder.into(), ..self }
    }

    /// Sets how long a call to the control plane may take, and an unmount may stall. The default is 10 s.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// The same with this control plane.
    #[doc(hidden)]
    #[must_use]
    pub fn through(self, zone: ZoneClient) -> Self {
        Self { lookup: Arc::new(move || Ok(zone.clone())), ..self }
    }

    fn zone(&self) -> Result<ZoneClient, Failure> {
        Ok((self.lookup)()?.with_timeout(self.timeout))
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Host").field("attachments", &self.attachments).finish_non_exhaustive()
    }
}

/// Waits for a child in the background, so that a caller that lives long collects no zombies.
fn reap(mut child: Child) {
    drop(ashlar_env::task::spawn_thread("reap", move || drop(child.wait())));
}
