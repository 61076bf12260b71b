//! `Rule::SkippedPosition`: a committed position between two terms of a history proves a restore. Follows
//! `node/core/src/restores/left_terms.rs`.

use super::config::{Config, Lsn, Place, Term};
use super::node::Phase;
use super::referees::ResumePoint;
use super::rules::Rule;
use super::step::Step;

/// The product keeps four. Each needs another start of the primary, and no scene has more than three that matter.
const LEFT_TERMS_MAX: usize = 3;

/// The ends of terms that a history has left for a term of the restarted primary, each with that next term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct LeftTerms([Option<(Lsn, Term)>; LEFT_TERMS_MAX]);

impl LeftTerms {
    pub(super) fn note(&mut self, end: Lsn, next: Term) {
        if next.elected == end.term.elected
            && !self.0.contains(&Some((end, next)))
            && let Some(free) = self.0.iter_mut().find(|slot| slot.is_none())
        {
            *free = Some((end, next));
        }
    }

    /// A learner takes over what its primary tells it.
    pub(super) fn note_all(&mut self, told: Self) {
        told.0.into_iter().flatten().for_each(|(end, next)| self.note(end, next));
    }

    const fn is_empty(&self) -> bool {
        self.0[0].is_none()
    }

    /// Where the history has forked from one that has this position.
    fn fork_before(self, lsn: Lsn) -> Option<Lsn> {
        let mut left = self.0.into_iter().flatten();
        left.find(|(end, next)| *end < lsn && lsn.term < *next).map(|(end, _)| end)
    }
}

impl Step<'_> {
    /// Called before a secondary follows its primary into a term.
    pub(super) fn note_left_term(&mut self, id: usize, next: Term) {
        let (last, is_on) = (self.disk(id).last, self.switches.has(Rule::SkippedPosition));
        let memory = self.memory_mut(id);
        if is_on && (memory.is_unconfirmed || !memory.left_terms.is_empty()) {
            memory.left_terms.note(last, next);
        }
    }

    /// Called before a configuration is adopted.
    pub(super) fn review_left_terms(&mut self, id: usize, next: Config) {
        let node = &mut self.zone.nodes[id];
        let (held, place) = (node.disk.config, next.place_of(id, node.disk.incarnation));
        let is_same_fill = node.own_place(id) == Place::Learner
            && place == Place::Learner
            && held.elected == next.elected;
        if place != Place::InSync && !is_same_fill {
            node.memory.left_terms = LeftTerms::default();
        }
        node.memory.is_unconfirmed |=
            !node.memory.left_terms.is_empty() && held.joined(next).any(|other| other != id);
    }

    /// Checks a committed position that another replica has sent, before its message is handled.
    pub(super) fn check_left_terms(&mut self, id: usize, from: usize, committed: Lsn) {
        let Some(end) = self.memory(id).left_terms.fork_before(committed) else { return };
        let place = self.config(id).places[from];
        if self
            .fires(Rule::SkippedPosition, self.memory(id).is_unconfirmed && place == Place::InSync)
        {
            self.mark_rolled_back(id);
        } else if let Place::Stale { last_in_sync, .. } = place
            && self.memory(id).primary.phase != Phase::NotPrimary
        {
            self.note_resume_point(id, ResumePoint { epoch: last_in_sync + 1, last: end });
            if let Some(referee) = &mut self.memory_mut(id).primary.referees[from] {
                referee.bound = referee.bound.min(end);
            }
        }
    }
}
