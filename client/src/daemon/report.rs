//! Answers the commands that only ask about a daemon. It changes nothing, so it also answers during a stop.

use super::config::DaemonConfig;
use super::exports::NbdExports;
use super::file::VolumeFile;
use super::held::HolderSupervisor;
use super::served::ServedVolume;
use super::standby::Standby;
use crate::daemon_api::protocol::ControlReply;
use crate::daemon_api::status::{DaemonReport, DaemonStatus, MachineOptions};
use ashlar_client_core::VolumeStatus;
use ashlar_env::clock::{Clock, SystemClock};
use ashlar_types::Time;
use std::path::Path;
use std::time::Duration;

/// The features of a daemon that its status describes.
pub(super) struct Reporter<'a> {
    pub(super) config: &'a DaemonConfig,
    pub(super) served: &'a ServedVolume,
    pub(super) file: &'a VolumeFile,
    pub(super) holder: &'a HolderSupervisor,
    pub(super) exports: &'a NbdExports,
    pub(super) standby: &'a Standby,
}

impl Reporter<'_> {
    pub(super) async fn report(self) -> DaemonReport {
        let Self { config, served, file, holder, exports, standby } = self;
        let volume = match served.open() {
            Some(volume) => volume.status().await,
            None => VolumeStatus::default(),
        };
        let mounts = file.mounts().await;
        let numbers = |nodes: Vec<ashlar_types::NodeId>| nodes.iter().map(|n| n.0).collect();
        let oldest = served.open().and_then(|volume| volume.progress().borrow().oldest);
        let takeover = standby.waiting_millis();
        let status = DaemonStatus {
            volume: served.id().to_owned(),
            name: served.map().name.clone(),
            size_bytes: served.size_bytes(),
            generation: served.map().generation.0,
            pid: std::process::id(),
            nbd_socket: exports.socket().to_owned(),
            nbd_listen: config.nbd_listen,
            mounts,
            fuse_file: file.path(),
            held_by: holder.held_by(file.session()),
            read_only: config.read_only,
            requests: volume.requests + usize::from(takeover.is_some()),
            waiting_millis: waiting_millis(&volume).max(takeover.unwrap_or(0)),
            nodes_up: numbers(volume.nodes_up),
            nodes_down: numbers(volume.nodes_down),
            stuck_chunks: volume.doubtful_chunks.iter().map(|(chunk, _)| chunk.0).collect(),
            fenced: volume
                .fenced
                .map(|fence| fence.to_string())
                .or(standby.failure().map(str::to_owned)),
        };
        DaemonReport {
            status,
            nbd_connections: exports.clients().count(),
            nbd_writers: Some(exports.clients().writers()),
            nbd_clients: exports.clients().names_of_writers(),
            oldest_request: oldest.map(|(request, _)| request.0),
        }
    }

    pub(super) fn machine(self) -> ControlReply {
        let vhost_user = self.exports.vhost_user().map(Path::to_owned);
        let standby = self.standby.is_standby();
        ControlReply::Machine(MachineOptions { vhost_user, standby, ..Default::default() })
    }

    pub(super) fn counts(self) -> ControlReply {
        ControlReply::Counts(
            self.served.open().iter().flat_map(|volume| volume.activity.counts()).collect(),
        )
    }
}

/// How long the oldest request has waited.
fn waiting_millis(status: &VolumeStatus) -> u64 {
    let now = Time::from_nanos(SystemClock.now_nanos());
    let waited = status.waiting_since.map_or(Duration::ZERO, |since| now.since(since));
    u64::try_from(waited.as_millis()).unwrap_or(u64::MAX)
}
