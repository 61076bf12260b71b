//! Waits until a zone of a cluster can serve: it has a leader, and heartbeats of every node.
//!
//! Uses only the public API of the control plane.

use std::time::Duration;

use ashlar_admin::connect::ZoneClient;
use ashlar_admin::{Failure, FailureKind};
use ashlar_proto::v1;

use super::layout::ZoneEntry;

/// Time limit for a cluster to start. It takes less than 5 s on two idle cores; a loaded host may
/// need more.
pub(crate) const READY_WITHIN: Duration = Duration::from_secs(60);

/// Interval between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Time limit of a single call. Members that are starting refuse calls at first.
const QUESTION_WITHIN: Duration = Duration::from_secs(2);

/// Returns once every node that is not held down has registered and sends heartbeats.
///
/// # Errors
/// If that takes longer than a minute; the text says what is missing.
pub(crate) async fn wait(entry: &ZoneEntry, held: usize) -> Result<(), Failure> {
    let zone = &ZoneClient::of(entry.endpoints());
    let wanted = entry.nodes.len().saturating_sub(held);
    let mut seen = "no member of the control plane answered".to_owned();
    let outcome = tokio::time::timeout(READY_WITHIN, async {
        loop {
            match status(zone).await {
                Ok(status) => {
                    let up = count_up(&status);
                    if up >= wanted {
                        return;
                    }
                    seen = format!("{up} of {wanted} nodes are up");
                }
                Err(failure) => seen = failure.to_string(),
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    })
    .await;
    outcome.map_err(|_elapsed| {
        Failure::new(FailureKind::Timeout, format!("wait for zone {}", entry.name))
            .because(seen)
            .try_next("see the logs in the cluster's folder")
    })
}

async fn status(zone: &ZoneClient) -> Result<v1::GetStatusResponse, Failure> {
    zone.call("get the status of the cluster", QUESTION_WITHIN, &v1::GetStatusRequest::default())
        .await
}

/// Counts nodes that have reported their capacity. A node with an open stream counts as up before
/// its first heartbeat, but volumes created then would not use it.
fn count_up(status: &v1::GetStatusResponse) -> usize {
    let can_hold = |node: &&v1::Node| node.state() == v1::NodeState::Up && node.capacity_bytes > 0;
    status.nodes.iter().filter(can_hold).count()
}
