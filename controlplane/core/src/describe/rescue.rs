//! Why a chunk is stuck after a rescue: its nodes have not reported, or have gone on since its record.

use super::StuckReason;
use crate::liveness::observe::Observations;
use crate::state::ZoneState;
use alloc::format;
use alloc::vec::Vec;
use ashlar_types::message::cluster::ReplicaState;
use ashlar_types::{ChunkConfig, ReplicaId};

/// The chunk is not settled yet, so anything that needs a control-plane decision waits.
pub(super) fn unsettled(
    config: &ChunkConfig,
    state: &ZoneState,
    seen: &Observations,
) -> StuckReason {
    if seen.inquiry.vanished.contains(&config.chunk) {
        return gone(
            config,
            "start the nodes that were added since; if its nodes are lost, end the hold",
        );
    }
    let blocked_on: Vec<_> = seen.inquiry.waits_for(state, config.chunk).into_iter().collect();
    let missing = blocked_on.iter().flat_map(|node| state.unfenced_missing_stores(*node));
    let options: Vec<_> = missing.map(|store| format!("--fenced-store {store}")).collect();
    let next_action = if options.is_empty() {
        "bring those nodes back online; if they are permanently lost, rescue the control plane \
         again with `--fenced` for each"
            .into()
    } else {
        format!(
            "start those nodes with all their disks; if the missing disks were replaced or are \
             permanently lost, rescue the control plane again with `{}`",
            options.join(" ")
        )
    };
    let cause = "nodes have not reported their replicas since the control plane was rescued".into();
    StuckReason { cause, blocked_on, next_action }
}

/// No in-sync replica is left, and a node has erased its own by an order that the rescued control plane has missed.
pub(super) fn erased(
    config: &ChunkConfig,
    state: &ZoneState,
    seen: &Observations,
) -> Option<StuckReason> {
    let is_erased = |replica: &ReplicaId| {
        let report = seen.report(config.chunk, *replica);
        !state.is_store_gone(*replica) && report.is_some_and(|it| it.state == ReplicaState::Gone)
    };
    let is_from_rescue = state.salvaged.get(&config.chunk)?.epoch == state.rescued()?.floor;
    (is_from_rescue && config.in_sync.iter().any(is_erased))
        .then(|| gone(config, "see `ashlar volume salvage --dry-run`"))
}

/// Only an operator knows whether the chunk has moved, or its volume was deleted.
fn gone(config: &ChunkConfig, otherwise: &str) -> StuckReason {
    StuckReason {
        cause: "it is no longer on the nodes that the rescued control plane knows".into(),
        blocked_on: config.in_sync.iter().map(|replica| replica.node).collect(),
        next_action: format!(
            "if the volume was deleted, repeat that: `ashlar volume delete {} --force --purge`; otherwise {otherwise}",
            config.chunk.volume
        ),
    }
}
