//! Holds back the control plane's decisions until the node has saved the stamp that came with them (`identity.rs`).
//!
//! Without that, a node could acknowledge writes under a decision, stop, and then obey a control plane that was restored
//! from before that decision. All events that arrive during one save share the next one, so a burst of decisions is
//! delayed by two saves at most.

use crate::identity::ZoneIdentity;
use crate::task::ControlEvent;
use ashlar_types::message::cluster::ControlDown;
use ashlar_types::message::layers::LayerStep;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

/// A system disk that hangs must not stop the failover of stores on other disks. The leader's own check of the recycle
/// bin (`controlplane/core/src/liveness/purge.rs`) does not depend on the stamp.
const SAVE_WITHIN: Duration = Duration::from_secs(1);

/// Whether writes may be acknowledged, or a local snapshot kept, because of this event.
fn is_decision(event: &ControlEvent) -> bool {
    match event {
        ControlEvent::Down(order) => {
            matches!(&order.message, ControlDown::Configs(configs) if !configs.is_empty())
        }
        // Clients wait between these two steps, and the order that follows the snapshot's record is a decision.
        ControlEvent::Layers(order) => {
            !matches!(order.step, LayerStep::Hold { .. } | LayerStep::Freeze { .. })
        }
        _ => false,
    }
}

/// Passes the events of the stream to the machine, in order, until either has ended.
pub(crate) async fn pass_events(
    (zone, folder): (Arc<ZoneIdentity>, PathBuf),
    mut from_stream: mpsc::Receiver<ControlEvent>,
    to_machine: mpsc::Sender<ControlEvent>,
) {
    let (mut events, events_max) = (Vec::new(), from_stream.max_capacity());
    let mut overdue_save: Option<JoinHandle<()>> = None;
    while from_stream.recv_many(&mut events, events_max).await > 0 {
        overdue_save.take_if(|save| save.is_finished());
        if overdue_save.is_none() && events.iter().any(is_decision) {
            let (zone, folder) = (Arc::clone(&zone), folder.clone());
            let mut save = spawn_blocking(move || zone.save_stamp(&folder));
            if timeout(SAVE_WITHIN, &mut save).await.is_err() {
                tracing::warn!(
                    "the disk of `data_dir` is slow; continuing before the zone's stamp is saved"
                );
                overdue_save = Some(save);
            }
        }
        for event in events.drain(..) {
            if to_machine.send(event).await.is_err() {
                return;
            }
        }
    }
}
