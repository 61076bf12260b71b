//! Judges a step: whether it has lost an acknowledged write or begun to serve data without one, and in which way.

use super::action::Action;
use super::config::{NODES, Place};
use super::node::Writes;
use super::step::Step;
use super::zone::Zone;

/// The loudest sign of a restore that an operator has had by the time of a harm.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Signal {
    /// Nothing has mentioned a restore.
    #[default]
    Silent,
    /// A node has logged a restore, and the chunk has continued.
    Logged,
    /// `health` has warned of discarded writes, or a node was refused.
    Warned,
    /// The chunk was stopped with a named cause at some time.
    Stopped,
}

/// A class of counterexamples. All but the first two destroy the last copy of an acknowledged write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Harm {
    /// A primary serves old data. The replicas with the missing write are down, or a partition may hide them.
    OldDataWhileHolderAway,
    /// A primary begins to serve old data although a replica with the missing write runs, and nothing was cut off.
    OldDataWhileHolderReachable,
    /// Every copy of the write is restored or damaged. No rule can prevent this.
    EveryCopyGone,
    /// A stale replica is refilled after it has reported the write as uncommitted.
    TailDiscarded,
    /// A stale replica is refilled unasked, because the election of the restored replica looked like a salvage.
    TakenForSalvage,
    /// A stale replica is refilled unasked, because the primary has no resume point for another reason.
    NoResumePoint,
    /// A stale replica is asked and refilled, because its position is not beyond the resume point.
    ResumePointTooHigh,
    /// A replica is refilled unasked, because it is suspect.
    SuspectRefilled,
    /// A replica is overwritten unasked, because it was already a learner when its primary was restored.
    LearnerRefilled,
    /// A stale replica is retired.
    Retired,
    /// An in-sync replica is overwritten with the primary's content, by an opening or by the scrub.
    InSyncOverwritten,
    /// The write was acknowledged after the restore, by a deposed primary or on top of old data, and the chunk then
    /// continues with the other history.
    ForkDiscarded,
}

impl Harm {
    /// Whether the write is gone for good. The search does not continue from such a state.
    #[must_use]
    pub const fn is_loss(self) -> bool {
        !matches!(self, Self::OldDataWhileHolderAway | Self::OldDataWhileHolderReachable)
    }
}

impl Step<'_> {
    /// The acknowledged writes that a client would miss if it read from some primary now.
    fn hidden_writes(&self) -> Writes {
        (0..NODES).fold(0, |hidden, id| {
            let missing = self.zone.observer.acknowledged & !self.disk(id).content;
            if missing != 0 && self.serves_clients(id) { hidden | missing } else { hidden }
        })
    }

    /// Judges the action that has led here.
    pub(super) fn judge(&self, before: &Step<'_>, action: Action) -> Option<Harm> {
        let lost = self.zone.lost();
        if lost != 0 {
            return Some(before.zone.way_of_loss(lost, action));
        }
        let hidden = self.hidden_writes() & !before.hidden_writes();
        let is_reachable = self.zone.spent.faults.partitions == 0
            && self.zone.holders(hidden).any(|id| self.is_running(id));
        let harm = if is_reachable {
            Harm::OldDataWhileHolderReachable
        } else {
            Harm::OldDataWhileHolderAway
        };
        (hidden != 0).then_some(harm)
    }
}

impl Zone {
    /// Why an action in this state destroys the last copy of these writes.
    fn way_of_loss(&self, lost: Writes, action: Action) -> Harm {
        match action {
            Action::Restore(_) | Action::Resume(_) | Action::Damage(_) => Harm::EveryCopyGone,
            _any if lost & !self.observer.forked == 0 => Harm::ForkDiscarded,
            Action::Retire(_) => Harm::Retired,
            Action::Fill(primary, holder) | Action::Promote(primary, holder) => {
                self.way_of_refill(lost, primary, holder)
            }
            _other if self.holders(lost).all(|id| self.config.places[id] == Place::Learner) => {
                // The replica was suspect, and has now heard of the incarnation that replaces it.
                Harm::SuspectRefilled
            }
            _other => Harm::InSyncOverwritten,
        }
    }

    fn way_of_refill(&self, lost: Writes, primary: usize, holder: usize) -> Harm {
        let disk = &self.nodes[holder].disk;
        if !disk.is_suspect && self.config.places[holder] == Place::Learner {
            return Harm::LearnerRefilled;
        } else if disk.is_suspect || self.config.places[holder].sound_stale_since().is_none() {
            return Harm::SuspectRefilled;
        }
        match self.nodes[primary].disk.resume_points[holder] {
            Some(point) if disk.last <= point.last => Harm::ResumePointTooHigh,
            _ if disk.committed_content() & lost == 0 => Harm::TailDiscarded,
            Some(_) => Harm::ResumePointTooHigh,
            None if self.observer.has_assumed_salvage => Harm::TakenForSalvage,
            None => Harm::NoResumePoint,
        }
    }
}
