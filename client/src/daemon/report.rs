//! What a daemon reports on its control socket. Programs build and destructure the released [`DaemonStatus`] and
//! [`DaemonReport`], so they never gain a field.

use super::DaemonStatus;
use serde::{Deserialize, Serialize};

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
