//! A replica adopts a configuration and takes its role. Follows `node/core/src/replica/mod.rs`, and has the two rules
//! of `node/core/src/restores/evidence.rs` that check a configuration.

use super::config::{Config, Lsn, NODES, Place, Term};
use super::forked::LeftTerms;
use super::node::{Disk, Memory, Phase, Primary};
use super::rules::{Principle, Rule};
use super::step::Step;

impl Step<'_> {
    /// Adopts a configuration if it is later. `proposed` is the learner whose promotion this replica has journalled.
    pub(super) fn adopt(&mut self, id: usize, next: Config, proposed: Option<usize>) {
        let held = *self.disk(id);
        let is_superseded =
            next.places[id] == Place::Learner && next.incarnations[id] > held.incarnation;
        if next.epoch <= held.config.epoch {
            return;
        } else if is_superseded || held.incarnation == 0 {
            return self.create_if_named(id, next);
        }
        if next.elected != held.config.elected {
            let is_failover = next.generation == held.config.generation;
            self.memory_mut(id).has_seen_failover = is_failover;
            self.disk_mut(id).is_failover =
                is_failover && self.switches.follows(Principle::CompareHistories);
        }
        self.check_promotions(id, next, proposed);
        self.review_left_terms(id, next);
        let disk = self.disk_mut(id);
        disk.config = next;
        disk.is_filling &= next.place_of(id, disk.incarnation) == Place::Learner;
        self.prune_resume_points(id);
        self.note_adoption(id);
    }

    /// Creates an empty replica if the configuration names one, even an in-sync one.
    fn create_if_named(&mut self, id: usize, config: Config) {
        if !config.places[id].is_in_sync_or_learner() {
            return;
        }
        let node = &mut self.zone.nodes[id];
        let (start, incarnation) = (node.disk.start, config.incarnations[id]);
        node.disk = Disk { start, incarnation, config, ..Disk::default() };
        let Memory { marks, is_rolled_back, waits_for_peers, .. } = node.memory;
        node.memory = Memory { marks, is_rolled_back, waits_for_peers, ..Memory::default() };
        self.note_adoption(id);
    }

    fn note_adoption(&mut self, id: usize) {
        if self.switches.has(Rule::StoreMarks) && self.scene.restorable.contains(&id) {
            self.memory_mut(id).marks.own = Some(self.config(id).epoch);
        }
        self.take_role(id);
    }

    /// Both sides of a promotion journal their part before it is proposed. A replica that lacks its part was restored.
    fn check_promotions(&mut self, id: usize, next: Config, proposed: Option<usize>) {
        let disk = *self.disk(id);
        let (held, place) = (disk.config, next.place_of(id, disk.incarnation));
        let was_promoted = place == Place::InSync || place.sound_stale_since().is_some();
        let was_alone = held.in_sync().eq([id])
            && proposed.is_none()
            && (was_promoted || place == Place::Learner);
        let (rule, has_evidence) =
            if was_alone || (held.primary == id && held.elected == next.elected) {
                (Rule::UnjournalledPromotion, held.joined(next).any(|node| proposed != Some(node)))
            } else {
                let is_empty = held.places[id] == Place::Learner && disk.last == Lsn::default();
                let is_unfilled =
                    (is_empty && place == Place::InSync) || (disk.is_filling && was_promoted);
                (Rule::UnfinishedFill, is_unfilled)
            };
        if self.fires(rule, has_evidence && !disk.is_suspect) {
            self.mark_rolled_back(id);
        }
    }

    pub(super) fn mark_rolled_back(&mut self, id: usize) {
        self.memory_mut(id).is_rolled_back = true;
        self.make_suspect(id);
    }

    pub(super) fn make_suspect(&mut self, id: usize) {
        self.disk_mut(id).is_suspect = true;
        let memory = self.memory_mut(id);
        (memory.primary, memory.left_terms) = (Primary::default(), LeftTerms::default());
    }

    /// The role follows from the adopted configuration alone.
    pub(super) fn take_role(&mut self, id: usize) {
        let restores = self.zone.spent.faults.restores;
        let nonce = if self.switches.follows(Principle::CompareHistories) { restores } else { 0 };
        let node = &mut self.zone.nodes[id];
        let config = node.disk.config;
        let is_primary =
            config.primary == id && node.own_place(id) == Place::InSync && !node.disk.is_suspect;
        let Memory { primary, is_unconfirmed, has_seen_failover, left_terms, .. } =
            &mut node.memory;
        if !is_primary {
            *primary = Primary::default();
        } else if primary.phase != Phase::NotPrimary && primary.term.elected == config.elected {
            for other in (0..NODES).filter(|other| !config.places[*other].is_stale()) {
                primary.referees[other] = None;
            }
        } else {
            *primary = Primary {
                phase: Phase::Collecting,
                term: Term { elected: config.elected, start: node.disk.start },
                is_unconfirmed: *is_unconfirmed,
                is_failover: *has_seen_failover,
                left_terms: *left_terms,
                referees: [None; NODES],
                nonce,
            };
            node.disk.term = node.disk.term.max(primary.term);
        }
    }
}
