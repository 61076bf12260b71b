//! How a daemon is configured, and how its process stops it.

use crate::holder::HolderCommand;
use crate::volume::VolumeOptions;
use ashlar_client_core::WaitPolicy;
use std::net::SocketAddr;
use std::path::PathBuf;
use tokio_util::sync::CancellationToken;

/// Configuration of a daemon.
#[derive(Clone, Debug)]
pub struct DaemonConfig {
    /// Control-plane members, `ip:port` or `http://ip:port`.
    pub endpoints: Vec<String>,
    /// Volume, by id or name.
    pub volume: String,
    /// Folder of this attachment; created if missing. Also holds the sockets.
    pub state_dir: PathBuf,
    /// NBD socket; `nbd.sock` in the folder if absent.
    pub nbd_socket: Option<PathBuf>,
    /// Optional address for NBD clients on other hosts.
    pub nbd_listen: Option<SocketAddr>,
    /// Whether `nbd_listen` may be a public address.
    pub insecure: bool,
    /// Optional folder for the FUSE file; created if missing.
    pub fuse_dir: Option<PathBuf>,
    /// Reject writes, and read while another client may have the volume attached. If the folder has a saved attachment,
    /// that one is used.
    pub read_only: bool,
    /// Take the volume from the client that has it attached.
    pub force: bool,
    /// Only resume the attachment saved in the folder; never create a new one.
    pub resume: bool,
    /// Starts the holder, which keeps the FUSE connection open between two daemons. Without one, programs lose the
    /// file when this process ends.
    pub holder: Option<HolderCommand>,
    /// The operator, if any, who asserts that the previous client will never write again.
    pub old_client_fenced_by: Option<String>,
    /// How to handle requests that are blocked for a long time; overrides the volume's policy.
    pub policy: Option<WaitPolicy>,
    /// Name of this client in the volume's status.
    pub client_name: String,
}

impl DaemonConfig {
    pub(super) fn volume_options(&self) -> VolumeOptions {
        VolumeOptions {
            client_name: self.client_name.clone(),
            force: self.force,
            read_only: self.read_only,
            reader: false,
            policy: self.policy,
        }
    }
}

/// Stops a daemon from within its process. The attachment is kept.
#[derive(Clone, Debug, Default)]
pub struct Shutdown {
    /// Stop after mounted file systems have flushed their dirty data, however long that takes.
    pub orderly: CancellationToken,
    /// Cancelled after `orderly`: stop waiting for that flush.
    pub immediate: CancellationToken,
}

impl From<CancellationToken> for Shutdown {
    fn from(orderly: CancellationToken) -> Self {
        Self { orderly, immediate: CancellationToken::new() }
    }
}
