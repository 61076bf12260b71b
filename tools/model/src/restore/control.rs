//! The control plane: registration with `Rule::StartNumber`, elections, removals and retirement. Follows
//! `controlplane/core/src/state/change.rs` and `controlplane/core/src/plan/elect.rs`.

use super::config::Place;
use super::harm::Signal;
use super::node::{Disk, Memory, Phase, Process};
use super::rules::Rule;
use super::step::{Step, require};

impl Step<'_> {
    /// A node opens its stream to the control plane. Returns whether the node is accepted.
    pub(super) fn register(&mut self, id: usize) -> bool {
        let start = self.disk(id).start;
        if self.fires(Rule::StartNumber, start < self.zone.registered[id]) {
            self.signal(Signal::Warned);
            self.stop(id, Process::Refused);
            return false;
        }
        self.zone.registered[id] = start;
        true
    }

    pub(super) fn sync(&mut self, id: usize) {
        if self.register(id) {
            self.receive_config(id, None);
        }
    }

    /// A node's own stream brings the current configuration, which ends any doubt.
    pub(super) fn receive_config(&mut self, id: usize, proposed: Option<usize>) {
        let is_news = self.config(id).epoch < self.zone.config.epoch;
        self.adopt(id, self.zone.config, proposed);
        self.memory_mut(id).marks.is_doubted = false;
        if is_news {
            self.tell_followers(id);
        }
    }

    /// Whether a node is registered and has the current epoch, so that the control plane takes its proposals.
    pub(super) fn is_current(&self, id: usize) -> bool {
        self.is_running(id)
            && self.config(id).epoch == self.zone.config.epoch
            && self.disk(id).start == self.zone.registered[id]
    }

    pub(super) const fn attach(&mut self) {
        self.zone.config.epoch += 1;
        self.zone.config.generation += 1;
        self.zone.spent.faults.attaches += 1;
    }

    /// Takes a replica out of the in-sync set, in the change that `actor` depends on. One that has not reported itself
    /// gone is dead, or else is cut off.
    fn move_to_stale(&mut self, id: usize, is_gone: bool, actor: usize) -> Option<()> {
        let is_cut_off = self.is_running(id) && !is_gone;
        if self.memory(actor).waits_for_peers {
            require(!is_cut_off && self.are_sound_replicas_running())?;
        }
        self.zone.spent.faults.partitions += u8::from(is_cut_off);
        let last_in_sync = self.zone.config.epoch;
        self.zone.config.places[id] = Place::Stale { last_in_sync, is_suspect: is_gone };
        Some(())
    }

    pub(super) fn remove(&mut self, primary: usize, secondary: usize) -> Option<()> {
        let (config, phase) = (self.zone.config, self.memory(primary).primary.phase);
        require(self.is_current(primary) && config.primary == primary)?;
        require(phase != Phase::NotPrimary && phase != Phase::MissingCommitted)?;
        let node = &self.zone.nodes[secondary];
        // A secondary that lacks committed writes refuses later ones, and counts as gone after a while.
        let has_gap = phase != Phase::Collecting && node.disk.last < self.disk(primary).committed;
        let is_gone = phase == Phase::Diverged
            || (node.is_running() && (node.is_unusable(secondary, &config) || has_gap));
        self.move_to_stale(secondary, is_gone, primary)?;
        self.zone.config.epoch += 1;
        self.zone.spent.changes += 1;
        self.receive_config(primary, None);
        Some(())
    }

    pub(super) fn elect(&mut self, id: usize, is_agreed: bool) -> Option<()> {
        let config = self.zone.config;
        require(config.secondaries().any(|secondary| secondary == id) && self.is_running(id))?;
        require(!self.zone.nodes[id].is_unusable(id, &config) && self.register(id))?;
        let former = &self.zone.nodes[config.primary];
        if is_agreed {
            require(self.is_current(config.primary) && former.memory.primary.is_active())?;
            require(config.secondaries().all(|secondary| self.is_running(secondary)))?;
            self.zone.spent.faults.handovers += 1;
        } else {
            let has_given_up = former.memory.primary.phase == Phase::MissingCommitted
                && self.is_current(config.primary);
            let is_gone = former.is_running()
                && (former.is_unusable(config.primary, &config) || has_given_up);
            self.move_to_stale(config.primary, is_gone, id)?;
        }
        let next = &mut self.zone.config;
        (next.epoch, next.elected, next.primary) = (config.epoch + 1, config.epoch + 1, id);
        self.zone.spent.changes += 1;
        self.receive_config(id, None);
        Some(())
    }

    /// Drops a stale replica of a whole chunk. Its data counts as erased, because the erase order awaits its node.
    pub(super) fn retire(&mut self, stale: usize) -> Option<()> {
        let (config, primary) = (self.zone.config, self.zone.config.primary);
        require(config.in_sync().count() >= self.scene.copies)?;
        require(config.in_sync().all(|id| self.is_current(id)))?;
        require(self.zone.nodes[primary].is_serving() && !self.holds_referees(primary))?;
        if self.is_running(stale) {
            // A referee answers long before another replica is filled.
            require(self.memory(primary).primary.referees[stale].is_none())?;
            self.compare_histories(primary, stale);
            require(self.zone.nodes[primary].is_serving())?;
        }
        self.zone.config.places[stale] = Place::Absent;
        self.zone.config.epoch += 1;
        let node = &mut self.zone.nodes[stale];
        node.disk = Disk { start: node.disk.start, ..Disk::default() };
        node.memory = Memory { marks: node.memory.marks, ..Memory::default() };
        self.receive_config(primary, None);
        Some(())
    }
}
