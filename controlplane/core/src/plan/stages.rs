//! The stage of each replica's move off its node, and the counts per node and stage.
//!
//! A node of a large zone has a quarter of a million replicas, and the progress of its drain is polled constantly. A
//! chunk's configuration determines most of the stage and seldom changes, so the counts are updated on change and no
//! full scan is needed. The rest depends on the leader's observations: whether the primary can copy, and whether there
//! is space.

use crate::liveness::Verdicts;
use crate::liveness::observe::Observations;
use crate::place::ZoneSpace;
use crate::place::targets::wanted_instead;
use crate::plan::moves::no_target_message;
use crate::state::ZoneState;
pub use crate::state::stage_counts::MoveStage;
use crate::state::stage_counts::stage_from_config;
use alloc::format;
use alloc::string::String;
use ashlar_types::{ChunkConfig, NodeId};

/// Why a primary can copy nothing now; none: it can.
pub(crate) fn copy_blocked_reason(primary: NodeId, verdicts: &Verdicts) -> Option<&str> {
    match verdicts.get(&primary) {
        Some(verdict) if verdict.is_usable() => None,
        Some(verdict) => Some(verdict.cause()),
        None => Some("it never registered"),
    }
}

/// The move stage of a node's replica of a chunk.
pub fn stage(
    config: &ChunkConfig,
    node: NodeId,
    state: &ZoneState,
    seen: &Observations,
    verdicts: &Verdicts,
    space: &ZoneSpace<'_>,
) -> MoveStage {
    let stage = stage_from_config(config, node);
    if stage != MoveStage::Due {
        return stage;
    }
    if copy_blocked_reason(config.primary.node, verdicts).is_some() {
        return MoveStage::NoSource;
    }
    let bytes = space.sizes.of_chunk(config.chunk);
    let fits = space.fits(bytes, &wanted_instead(config, Some(node), state, seen).not)
        && !is_kept(config, bytes, state, space);
    if fits { MoveStage::Due } else { MoveStage::NoSpace }
}

/// Whether a move would take space that missing replicas need.
fn is_kept(config: &ChunkConfig, bytes: u64, state: &ZoneState, space: &ZoneSpace<'_>) -> bool {
    state.lacking().smallest().is_some() && space.is_reserved_for(config.chunk.volume, bytes)
}

/// Why a replica at this stage cannot move now, and what will let it; none: it can.
pub(crate) fn cause(
    stage: MoveStage,
    config: &ChunkConfig,
    node: NodeId,
    state: &ZoneState,
    seen: &Observations,
    verdicts: &Verdicts,
    space: &ZoneSpace<'_>,
) -> Option<String> {
    match stage {
        MoveStage::Due | MoveStage::Moving => None,
        MoveStage::Filled => Some("it is still being filled, and moves once it is in sync".into()),
        MoveStage::Needed => {
            let (in_sync, wanted) = (config.in_sync.len(), config.copies_wanted);
            Some(format!(
                "{in_sync} of {wanted} replicas are in sync: the missing ones are rebuilt first"
            ))
        }
        MoveStage::NoSource => {
            let primary = config.primary.node;
            let cause = copy_blocked_reason(primary, verdicts).unwrap_or_default();
            Some(format!("its primary on {primary} cannot copy it now: {cause}"))
        }
        MoveStage::NoSpace => {
            let (bytes, not) = (
                space.sizes.of_chunk(config.chunk),
                wanted_instead(config, Some(node), state, seen).not,
            );
            let kept = || "the remaining space is reserved for rebuilding missing replicas".into();
            Some(if space.fits(bytes, &not) {
                kept()
            } else {
                no_target_message(bytes, &not, space)
            })
        }
    }
}
