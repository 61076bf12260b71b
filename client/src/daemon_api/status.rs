//! What a daemon reports on its control socket. Programs build and destructure the released [`DaemonStatus`] and
//! [`DaemonReport`], so they never gain a field.

use crate::locality::Locality;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// The status of an attachment. [`DaemonReport`] has more.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DaemonStatus {
    /// Id of the volume, or of the local snapshot that is attached.
    pub volume: String,
    /// Its name; may be empty.
    pub name: String,
    /// Bytes.
    pub size_bytes: u64,
    /// Generation of the attachment.
    pub generation: u64,
    /// Process id of the daemon.
    pub pid: u32,
    /// Where NBD clients connect.
    pub nbd_socket: PathBuf,
    /// Where NBD clients on other hosts connect, if enabled.
    #[serde(default)]
    pub nbd_listen: Option<SocketAddr>,
    /// The FUSE file, if there is one.
    pub fuse_file: Option<PathBuf>,
    /// The holder of that file's FUSE connection.
    #[serde(default)]
    pub held_by: Option<HeldBy>,
    /// Where file systems on it are mounted.
    pub mounts: Vec<PathBuf>,
    /// Whether writes are refused.
    pub read_only: bool,
    /// Requests in progress.
    pub requests: usize,
    /// Age of the oldest pending request, in milliseconds.
    #[serde(default)]
    pub waiting_millis: u64,
    /// Nodes with a connection.
    pub nodes_up: Vec<u32>,
    /// Nodes that are needed and have no connection.
    pub nodes_down: Vec<u32>,
    /// Chunks whose primary is being looked up.
    pub stuck_chunks: Vec<u32>,
    /// Why the attachment was fenced, if it was.
    pub fenced: Option<String>,
}

/// The holder of a FUSE connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldBy {
    /// Process id.
    pub pid: u32,
    /// Whether mounts survive a daemon crash (Linux 6.9), and not only an orderly stop.
    pub after_crash: bool,
}

/// The status of an attachment, with its NBD clients and its progress. In JSON it is one flat object.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DaemonReport {
    /// What daemons of every release report.
    #[serde(flatten)]
    pub status: DaemonStatus,
    /// NBD connections.
    #[serde(default)]
    pub nbd_connections: usize,
    /// Number of NBD connections that may write; not reported by daemons of earlier releases.
    #[serde(default)]
    pub nbd_writers: Option<usize>,
    /// Their peers: local processes, or addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nbd_clients: Vec<String>,
    /// Id of the oldest pending request: a different id means that it has completed. Not reported by daemons of earlier
    /// releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_request: Option<u64>,
}

impl DaemonReport {
    /// NBD connections that may write. They prevent a writable mount and a detach.
    #[must_use]
    pub fn writing_clients(&self) -> usize {
        self.nbd_writers.unwrap_or(self.nbd_connections)
    }
}

/// The options of a daemon for virtual machines. The released [`crate::daemon::DaemonConfig`] never gains a field.
#[doc(hidden)]
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MachineOptions {
    /// Socket for vhost-user-blk.
    #[serde(rename = "vhost_user_socket", skip_serializing_if = "Option::is_none")]
    pub vhost_user: Option<PathBuf>,
    /// Read beside the volume's client, and replace it at the first write.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub standby: bool,
    /// Refuse a volume that is not encrypted.
    #[serde(skip)]
    pub encrypted: bool,
    /// What moves to this host.
    #[serde(skip)]
    pub locality: Locality,
}

/// The pending requests that prevent an orderly stop.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waits {
    /// Requests in progress.
    pub requests: usize,
    /// How long the oldest has waited.
    pub millis: u64,
    /// Chunks whose primary is being looked up.
    pub chunks: Vec<u32>,
    /// Nodes that do not answer.
    pub nodes_down: Vec<u32>,
}

impl Waits {
    /// The same from a daemon's status.
    #[must_use]
    pub fn of(status: &DaemonStatus) -> Self {
        Self {
            requests: status.requests,
            millis: status.waiting_millis,
            chunks: status.stuck_chunks.clone(),
            nodes_down: status.nodes_down.clone(),
        }
    }
}

impl fmt::Display for Waits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let numbers = |of: &[u32]| of.iter().map(u32::to_string).collect::<Vec<_>>().join(", ");
        let seconds = Duration::from_millis(self.millis).as_secs_f64();
        write!(f, "{} requests are blocked, the oldest for {seconds:.1} s", self.requests)?;
        if !self.nodes_down.is_empty() {
            write!(f, "; no connection to node {}", numbers(&self.nodes_down))?;
        }
        if !self.chunks.is_empty() {
            write!(f, "; no primary answers for chunk {}", numbers(&self.chunks))?;
        }
        Ok(())
    }
}

/// How an attachment has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ended {
    /// Requests that failed because of a forced stop.
    pub given_up: usize,
    /// Loop devices that programs still have open; the kernel frees them when they are closed.
    pub held: Vec<PathBuf>,
}

/// Why a volume that NBD clients have open for writing is not detached.
#[must_use]
pub fn used_by_nbd(count: usize, clients: &[String]) -> String {
    let connections = connections(count, clients);
    format!("NBD clients have the volume open for writing ({connections}); disconnect them first")
}

/// Describes the NBD connections that may write, with their peers if known.
pub(crate) fn connections(count: usize, clients: &[String]) -> String {
    match clients {
        [] => format!("connections: {count}"),
        clients => format!("connections: {count}, of {}", clients.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_str, to_string};

    #[test]
    fn a_report_and_a_status_are_read_from_each_others_json() {
        let nbd_listen = "127.0.0.1:10809".parse().ok();
        let status = DaemonStatus { size_bytes: u64::MAX, nbd_listen, ..Default::default() };
        let report: DaemonReport = from_str(&to_string(&status).unwrap()).unwrap();
        assert_eq!((report.status.nbd_listen, report.nbd_writers), (nbd_listen, None));
        let status: DaemonStatus = from_str(&to_string(&report).unwrap()).unwrap();
        assert_eq!(status.size_bytes, u64::MAX);
    }
}
