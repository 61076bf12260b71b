//! When the number of a volume's replicas may change. The steps are in `state/modify.rs`; searches and releases follow
//! from the new number.

use crate::liveness::observe::Observations;
use crate::place::{ZoneSpace, targets};
use crate::plan::{moves, owns};
use crate::state::ZoneState;
use crate::state::modify::VolumeChange;
use alloc::string::String;
use ashlar_types::{ChunkConfig, VolumeId};

/// Checks that every chunk of a volume can get this many replicas.
///
/// # Errors
/// Why a node cannot be found.
pub fn check_room(
    volume: VolumeId,
    copies: usize,
    (state, seen): (&ZoneState, &Observations),
    mut space: ZoneSpace<'_>,
) -> Result<(), String> {
    for config in state.volume_configs(volume) {
        let mut wanted = targets::wanted(config, state, seen);
        // Those on a draining node need another place too.
        let staying = config.replicas().filter(|replica| !state.is_draining(replica.node)).count();
        for _ in staying..copies {
            let place = space
                .claim_any_place(&wanted)
                .ok_or_else(|| moves::no_target_message(wanted.bytes, &wanted.not, &space))?;
            wanted.not.push(place.node);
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
