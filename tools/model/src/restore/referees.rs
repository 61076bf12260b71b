//! `Rule::RefereeAhead` and `Rule::RefereeTail`: stale replicas check a history that was resumed from a disk. Follows
//! `node/core/src/restores/referees.rs` and `node/core/src/restores/resume_points.rs`.

use super::config::{Lsn, NODES};
use super::harm::Signal;
use super::node::Phase;
use super::rules::{Principle, Rule};
use super::step::Step;

/// The end of the history on which a restarted replica opened a term, and the epoch of that opening.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct ResumePoint {
    pub(super) epoch: u8,
    pub(super) last: Lsn,
}

/// A stale replica that has not answered yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Referee {
    /// The most that the referee may know to be committed.
    pub(super) bound: Lsn,
    /// When the term opened, no second replica confirmed the bound.
    is_bound_unconfirmed: bool,
}

impl Step<'_> {
    /// Keeps a resume point for each stale replica that has no earlier one.
    pub(super) fn note_resume_point(&mut self, id: usize, point: ResumePoint) {
        if !self.switches.has(Rule::RefereeAhead) && !self.switches.has(Rule::RefereeTail) {
            return;
        }
        let disk = self.disk_mut(id);
        for (known, place) in disk.resume_points.iter_mut().zip(disk.config.places) {
            if place.sound_stale_since().is_some_and(|since| since < point.epoch) {
                *known = Some(known.map_or(point, |known| known.min(point)));
            }
        }
    }

    /// Drops the points without a referee. A replica that has become stale drops all.
    pub(super) fn prune_resume_points(&mut self, id: usize) {
        let points = std::mem::take(&mut self.disk_mut(id).resume_points);
        if !self.zone.nodes[id].own_place(id).is_stale() {
            points.into_iter().flatten().for_each(|point| self.note_resume_point(id, point));
        }
    }

    pub(super) fn share_resume_points(&mut self, primary: usize, follower: usize) {
        self.disk_mut(follower).absences = self.disk(primary).absences;
        for point in self.disk(primary).resume_points.into_iter().flatten() {
            self.note_resume_point(follower, point);
        }
    }

    /// Lists the referees when a term opens on a history that ends at `last`.
    pub(super) fn list_referees(&mut self, id: usize, last: Lsn) {
        let (config, primary) = (self.config(id), self.memory(id).primary);
        let may_be_recreated = last == Lsn::default() && config.in_sync().count() == 1;
        let mut sound_stale = config.places.iter().filter_map(|place| place.sound_stale_since());
        let may_be_salvaged = !primary.is_failover
            && last.term.elected < config.elected
            && sound_stale.all(|last_in_sync| last_in_sync + 1 < config.elected);
        if self.switches.follows(Principle::CompareHistories) {
            let disk = self.disk_mut(id);
            disk.may_be_salvaged |=
                may_be_salvaged && !disk.is_failover && config.in_sync().count() == 1;
            disk.note_absences();
        }
        if self.switches.has(Rule::SkippedPosition) {
            self.memory_mut(id).primary.left_terms.note(last, primary.term);
        }
        if primary.is_unconfirmed || may_be_recreated {
            if may_be_salvaged {
                self.zone.observer.has_assumed_salvage = true;
            } else {
                self.note_resume_point(id, ResumePoint { epoch: config.epoch, last });
            }
        }
        let disk = *self.disk(id);
        self.memory_mut(id).primary.referees = std::array::from_fn(|stale| {
            let is_bound_unconfirmed =
                disk.has_one_source(config.places[stale].sound_stale_since()?);
            Some(Referee { bound: disk.resume_points[stale]?.last, is_bound_unconfirmed })
        });
    }

    /// A primary asks a stale replica, if that is a referee. A referee that has lost its replica passes the check.
    pub(super) fn ask_referee(&mut self, primary: usize, stale: usize) {
        if self.memory(primary).primary.referees[stale].is_none() {
            return;
        }
        self.exchange_configs(primary, stale);
        let config = self.config(primary);
        let disk = *self.disk(stale);
        if !self.memory(primary).primary.is_active() || disk.config.epoch < config.epoch {
            // A node without a replica adopts nothing, and refuses.
            self.memory_mut(primary).primary.referees[stale] = None;
            return;
        }
        if !self.zone.nodes[stale].is_unusable(stale, &config) {
            if self.memory(stale).marks.is_doubted {
                return;
            }
            self.check_left_terms(primary, stale, disk.committed);
            if self.is_referee_ahead(primary, stale) {
                return self.give_up(primary, Phase::Diverged);
            }
        }
        self.memory_mut(primary).primary.referees[stale] = None;
    }

    fn is_referee_ahead(&mut self, primary: usize, stale: usize) -> bool {
        let (memory, disk) = (*self.memory(primary), *self.disk(stale));
        let Some(referee) = memory.primary.referees[stale] else { return false };
        if self.fires(Rule::RefereeAhead, disk.committed > referee.bound) {
            return true;
        }
        let has_tail = disk.uncommitted != 0 && disk.last > referee.bound;
        if has_tail && self.switches.follows(Principle::StopOnTail) {
            return true;
        }
        if !self.fires(Rule::RefereeTail, has_tail && referee.is_bound_unconfirmed) {
            return false;
        }
        self.signal(Signal::Warned);
        memory.primary.is_unconfirmed && memory.is_rolled_back
    }

    /// Whether the primary keeps stale replicas from being retired: all data has come from one disk since one left.
    pub(super) fn holds_referees(&self, primary: usize) -> bool {
        let config = self.config(primary);
        (0..NODES).any(|stale| {
            self.memory(primary).primary.referees[stale].is_some()
                && config.places[stale]
                    .sound_stale_since()
                    .is_some_and(|since| self.disk(primary).has_one_source(since))
        })
    }
}
