//! The checks of `Principle::CompareHistories` and `Principle::WaitForPeers`. The product has neither.
//!
//! A history is a table with its last position in each term and epoch. Such a table shows whether a history contains a
//! position, but not which write is there. So the model compares the positions of writes, never their content.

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
    pub(super) epoch: u8,
    /// Stands for a random number that the primary draws for its term.
    pub(super) nonce: u8,
}

impl Step<'_> {
    /// Whether one node has committed a position that the history of another node lacks.
    fn has_committed_beyond(&self, id: usize, other: usize) -> bool {
        let positions = |writes: Writes| {
            let all = self.zone.positions.iter().enumerate();
            all.filter(move |(write, _)| writes & 1 << write != 0).map(|(_, position)| position)
        };
        positions(self.disk(id).committed_content())
            .any(|position| positions(self.disk(other).content).all(|held| held != position))
    }

    /// Whether `compare_histories` would object to another replica.
    pub(super) fn would_histories_differ(&self, primary: usize, other: usize) -> bool {
        let is_in_sync = self.config(primary).places[other] == Place::InSync;
        self.switches.follows(Principle::CompareHistories)
            && (self.has_committed_beyond(other, primary)
                || (is_in_sync && self.has_committed_beyond(primary, other)))
    }

    /// Of two in-sync replicas, one that is merely behind gives way. Any other committed write that the primary lacks
    /// stops the chunk, even if the replica that has it is suspect.
    pub(super) fn compare_histories(&mut self, primary: usize, other: usize) {
        if !self.would_histories_differ(primary, other) {
            return;
        }
        let config = self.config(primary);
        let may_be_elected = config.places[other] == Place::InSync
            && !self.zone.nodes[other].is_unusable(other, &config);
        if !self.has_committed_beyond(other, primary) {
            self.signal(Signal::Logged);
            self.mark_rolled_back(other);
        } else if may_be_elected && !self.has_committed_beyond(primary, other) {
            self.give_up(primary, Phase::MissingCommitted);
        } else {
            self.give_up(primary, Phase::Diverged);
        }
    }

    /// Whether every replica runs that the control plane has as in sync, or as stale and not suspect.
    pub(super) fn are_sound_replicas_running(&self) -> bool {
        (0..NODES).all(|id| {
            let place = self.zone.config.places[id];
            self.is_running(id) || (place != Place::InSync && place.sound_stale_since().is_none())
        })
    }
}
