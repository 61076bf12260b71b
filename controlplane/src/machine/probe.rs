//! Probes nodes that fell silent: a refused connection is better evidence than silence.

use crate::machine::MemberHandle;
use crate::member::MemberInput;
use ashlar_controlplane_core::liveness::observe::ProbeResult;
use ashlar_env::task::spawn_named;
use ashlar_proto::connector::Connector;
use ashlar_types::NodeId;
use ashlar_types::message::data::Network;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc};

/// A live host answers or refuses within a round trip; this is many of them.
const PROBE_WITHIN: Duration = Duration::from_millis(300);
/// Most probes at a time.
const PROBES_MAX: usize = 64;

/// One try.
#[derive(Clone, Debug)]
pub(crate) struct Probe {
    pub(crate) node: NodeId,
    pub(crate) network: Network,
    pub(crate) address: String,
}

/// Carries out probes until the queue ends.
pub(crate) async fn run(
    mut probes: mpsc::Receiver<Probe>,
    reach: Arc<dyn Connector>,
    member: MemberHandle,
) {
    let slots = Arc::new(Semaphore::new(PROBES_MAX));
    while let Some(probe) = probes.recv().await {
        let Ok(slot) = Arc::clone(&slots).acquire_owned().await else { return };
        let (member, wires) = (member.clone(), Arc::clone(&reach));
        let task = spawn_named("probe", async move {
            let result = connect(wires.as_ref(), &probe.address).await;
            let Probe { node, network, .. } = probe;
            member.input(MemberInput::Probed { node, network, result });
            drop(slot);
        });
        drop(task);
    }
}

async fn connect(reach: &dyn Connector, address: &str) -> ProbeResult {
    match tokio::time::timeout(PROBE_WITHIN, reach.knock(address)).await {
        Ok(Ok(())) => ProbeResult::Connected,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => ProbeResult::Refused,
        Ok(Err(_)) | Err(_) => ProbeResult::NoAnswer,
    }
}
