//! When the number of a volume's replicas may change. The steps are in `state/modify.rs`; searches and releases follow
//! from the new number.

use crate::liveness::observe::Observations;
use crate::place::{ZoneSpace, targets};
use crate::plan::{moves, owns};
use crate::state::ZoneState;
use crate::state::modify::VolumeChange;
use alloc::string::String;
use ashlar_types::{ChunkConfig, ChunkId, NodeId, VolumeId};

/// Checks that every chunk of a volume can get this many replicas in a class, after the volumes that are moving there.
///
/// # Errors
/// Why a node cannot be found.
pub fn check_room(
    volume: VolumeId,
    (copies, class): (usize, &str),
    (state, seen): (&ZoneState, &Observations),
    space: ZoneSpace<'_>,
) -> Result<(), String> {
    let mut space = space.of_class(class);
    let is_ahead =
        |chunk: &&ChunkId| chunk.volume != volume && state.class_of(chunk.volume) == class;
    let ahead = state.off_class().iter().filter(is_ahead).filter_map(|chunk| state.config(*chunk));
    let ahead = ahead.map(|config| (config, config.copies_wanted.into()));
    for (config, copies) in ahead.chain(state.volume_configs(volume).map(|one| (one, copies))) {
        // Those on a draining node need another place too.
        let stays = |node: &NodeId| !state.is_draining(*node) && state.is_in_class(*node, class);
        let staying = state.hosts_of(config.replicas().map(|replica| replica.node).filter(stays));
        let mut wanted = targets::wanted(config, state, seen);
        wanted.bytes = space.sizes.of_chunk(config.chunk);
        wanted.not = state.nodes_beside(staying.iter().copied());
        wanted.not.extend(targets::unreachable_from(config.primary.node, seen));
        for _ in staying.len()..copies {
            let place = space
                .claim_any_place(&wanted)
                .ok_or_else(|| moves::no_target_message(wanted.bytes, &wanted.not, &space))?;
            wanted.not.extend(state.nodes_beside([place.node]));
        }
    }
    Ok(())
}

/// A volume whose replicas have all adopted the first step, and the change that takes the second.
#[must_use]
pub fn second_step(state: &ZoneState, seen: &Observations) -> Option<(VolumeId, VolumeChange)> {
    let is_adopted =
        |config: &ChunkConfig| config.in_sync.iter().all(|replica| owns(config, *replica, seen));
    let volume =
        state.due_for_second_step().find(|volume| state.volume_configs(*volume).all(is_adopted))?;
    Some((
        volume,
        VolumeChange {
            second_step_at: Some(state.volume_configs(volume).next()?.epoch.0),
            ..VolumeChange::default()
        },
    ))
}
