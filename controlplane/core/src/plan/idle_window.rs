//! Paces the elections of idle chunks by how fast nodes complete them.
//!
//! A fixed rate is too much for nodes that are short of CPU: attached volumes would wait behind thousands of openings.

use crate::liveness::observe::{Observations, PROPOSAL_TIMEOUT};
use crate::plan::elect::{Elections, is_used};
use crate::plan::owns;
use crate::state::ZoneState;
use alloc::vec::Vec;
use ashlar_types::{ChunkId, Epoch, Time};

/// Unfinished elections per node of the zone.
const OPEN_PER_NODE: usize = 32;

/// Idle chunks whose new primary does not serve yet, each with its former epoch and the time of its election.
#[derive(Debug, Default)]
pub struct IdleElectionWindow(Vec<(ChunkId, Epoch, Time)>);

impl IdleElectionWindow {
    /// Leaves those elections of idle chunks to a later plan for which there is no room.
    pub fn narrow(
        &mut self,
        now: Time,
        state: &ZoneState,
        seen: &Observations,
        due: &mut Elections,
    ) {
        if due.quiet == 0 {
            return;
        }
        // An opening may also wait for a node that is down, so each counts only for a while.
        self.0.retain(|(chunk, epoch, since)| {
            let config = state.config(*chunk).filter(|_| now.since(*since) < PROPOSAL_TIMEOUT);
            config
                .is_some_and(|config| config.epoch == *epoch || !owns(config, config.primary, seen))
        });
        let (before, most) = (self.0.len(), OPEN_PER_NODE * state.nodes().count());
        due.changes.retain(|change| {
            let is_idle = !is_used(now, change.chunk.volume, state, seen);
            let takes_room = is_idle && self.0.len() < most;
            self.0.extend(takes_room.then_some((change.chunk, change.epoch, now)));
            takes_room || !is_idle
        });
        due.quiet = self.0.len() - before;
    }
}
