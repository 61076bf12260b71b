//! A learner is added, filled and promoted. Follows `node/core/src/primary/fill.rs`.
//!
//! Every fill copies the whole chunk, and a learner receives no writes before its promotion. A fill is never abandoned.

use super::config::Place;
use super::step::{Step, require};

impl Step<'_> {
    /// Takes back a stale replica, or adds one on a spare node, and begins its fill.
    pub(super) fn fill(&mut self, primary: usize, learner: usize) -> Option<()> {
        let config = self.zone.config;
        let place = config.places[learner];
        require(self.is_current(primary) && self.zone.nodes[primary].is_serving())?;
        require(self.memory(primary).primary.referees[learner].is_none())?;
        require(self.is_running(learner) && self.register(learner))?;
        self.compare_histories(primary, learner);
        if !self.memory(primary).primary.is_active() {
            return Some(());
        }
        // The product first tries in vain to fill a replica that refuses, and then replaces it.
        let refuses = self.zone.nodes[learner].is_unusable(learner, &config)
            || self.disk(learner).term > self.memory(primary).primary.term;
        if place == Place::Learner {
            require(refuses)?;
        } else {
            require(config.followers().count() + 1 < self.scene.copies)?;
        }
        let next = &mut self.zone.config;
        next.epoch += 1;
        next.places[learner] = Place::Learner;
        if refuses || place.sound_stale_since().is_none() {
            next.incarnations[learner] = next.epoch;
        }
        self.receive_config(primary, None);
        self.begin_fill(primary, learner);
        Some(())
    }

    /// Returns whether the learner has accepted the fill. Its position is then the primary's, but not its content: it
    /// has given up the writes that the primary lacks, and has not yet received those that it lacks itself.
    fn begin_fill(&mut self, primary: usize, learner: usize) -> bool {
        if !self.connect(primary, learner) {
            return false;
        }
        self.compare_before_fill(primary, learner);
        let (own, leader) = (*self.disk(primary), self.memory(primary).primary);
        let disk = self.disk_mut(learner);
        (disk.term, disk.last, disk.is_filling) = (leader.term, own.last, true);
        (disk.content, disk.uncommitted) = (disk.content & own.content, 0);
        self.memory_mut(learner).left_terms.note_all(leader.left_terms);
        true
    }

    pub(super) fn promote(&mut self, primary: usize, learner: usize) -> Option<()> {
        require(self.zone.config.places[learner] == Place::Learner)?;
        require(self.is_current(primary) && self.zone.nodes[primary].is_serving())?;
        require(self.begin_fill(primary, learner) && self.register(learner))?;
        require(!self.memory(learner).marks.is_doubted)?;
        let content = self.disk(primary).content;
        let disk = self.disk_mut(learner);
        (disk.content, disk.is_filling) = (content, false);
        self.zone.config.epoch += 1;
        self.zone.config.places[learner] = Place::InSync;
        self.receive_config(primary, Some(learner));
        Some(())
    }
}
