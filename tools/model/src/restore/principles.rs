//! The checks of `Principle::CompareHistories`, which follow `node/core/src/restores/history_table.rs`, and of
//! `Principle::WaitForPeers`.
//!
//! A history is a table with its last position in each term. Such a table shows whether a history contains a position,
//! but not which write is there. So the model compares the positions of writes, never their content.

use super::config::{Lsn, NODES, Place};
use super::harm::Signal;
use super::node::{Phase, Writes};
use super::rules::Principle;
use super::step::Step;

/// What a history knows about one of its writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Position {
    pub(super) lsn: Lsn,
    /// A primary that is resumed with its memory keeps its term, but needs a new epoch to continue without a secondary.
    /// The product knows of that epoch only for a replica that is stale.
    pub(super) epoch: u8,
    /// Stands for a random number that the primary draws for its term.
    pub(super) nonce: u8,
}

impl Step<'_> {
    /// Whether one node has committed a position that the history of another node lacks.
    fn has_committed_beyond(&self, id: usize, other: usize) -> bool {
        let has_departed = self.config(other).places[id].sound_stale_since().is_some();
        let positions = |writes: Writes| {
            let all = self.zone.positions.iter().enumerate();
            all.filter(move |(write, _)| writes & 1 << write != 0).map(move |(_, position)| {
                Position { epoch: if has_departed { position.epoch } else { 0 }, ..*position }
            })
        };
        self.switches.follows(Principle::CompareHistories)
            && positions(self.disk(id).committed_content())
                .any(|position| positions(self.disk(other).content).all(|held| held != position))
    }

    /// Whether another replica's table would show the primary that it lacks a committed write.
    pub(super) fn would_histories_differ(&self, primary: usize, other: usize) -> bool {
        self.has_committed_beyond(other, primary)
    }

    /// A primary compares its history with that of a secondary or a stale replica.
    pub(super) fn compare_histories(&mut self, primary: usize, other: usize) {
        let config = self.config(primary);
        let is_usable = !self.zone.nodes[other].is_unusable(other, &config);
        let (place, is_ahead) = (config.places[other], self.has_committed_beyond(other, primary));
        if place == Place::InSync && is_usable {
            let is_collecting = self.memory(primary).primary.phase == Phase::Collecting;
            if is_ahead {
                self.give_up(primary, Phase::MissingCommitted);
            } else if is_collecting && self.has_committed_beyond(primary, other) {
                self.signal(Signal::Logged);
                self.mark_rolled_back(other);
            }
        } else if place.is_stale() && is_ahead {
            let is_sound = is_usable && place.sound_stale_since().is_some();
            match (is_sound, self.disk(primary).may_be_salvaged) {
                (true, false) => self.give_up(primary, Phase::Diverged),
                (true, true) | (false, false) => self.signal(Signal::Warned),
                (false, true) => {}
            }
        }
    }

    /// A learner compares its history with the one that it is about to be filled with.
    pub(super) fn compare_before_fill(&mut self, primary: usize, learner: usize) {
        if self.has_committed_beyond(learner, primary) {
            self.signal(Signal::Warned);
        }
        self.disk_mut(learner).may_be_salvaged = self.disk(primary).may_be_salvaged;
    }

    /// Whether every replica runs that the control plane has as in sync, or as stale and not suspect.
    pub(super) fn are_sound_replicas_running(&self) -> bool {
        (0..NODES).all(|id| {
            let place = self.zone.config.places[id];
            self.is_running(id) || (place != Place::InSync && place.sound_stale_since().is_none())
        })
    }
}
