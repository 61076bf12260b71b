//! What a primary exchanges with its followers: configurations, writes, committed positions and the scrub. Follows
//! `node/core/src/primary/write.rs`, with `Rule::AheadInAck`, and `node/core/src/replica/secondary.rs`, with
//! `Rule::MissingCommit`.

use super::config::Place;
use super::node::{Phase, Process, Writes};
use super::principles::Position;
use super::rules::{Principle, Rule};
use super::step::{Step, require};

impl Step<'_> {
    /// The node with the earlier configuration adopts the later one. A suspect replica tells none.
    pub(super) fn exchange_configs(&mut self, primary: usize, other: usize) {
        self.hear_marks(primary, other);
        self.hear_marks(other, primary);
        if !self.disk(other).is_suspect {
            self.adopt(primary, self.config(other), None);
        }
        self.adopt(other, self.config(primary), None);
    }

    /// What precedes any request. Returns whether the follower then accepts requests from this primary.
    pub(super) fn connect(&mut self, primary: usize, follower: usize) -> bool {
        if !self.memory(primary).primary.is_active() || !self.is_running(follower) {
            return false;
        }
        let epoch = self.config(primary).epoch;
        self.exchange_configs(primary, follower);
        if self.config(primary).epoch != epoch {
            return false;
        }
        // While histories are collected, the terms that were left are checked first.
        if self.memory(primary).primary.phase != Phase::Collecting {
            self.compare_histories(primary, follower);
        }
        self.follows(primary, follower)
    }

    /// Whether a follower accepts requests from this primary: the fences of epoch and term.
    pub(super) fn follows(&self, primary: usize, follower: usize) -> bool {
        let (leader, node) = (&self.memory(primary).primary, &self.zone.nodes[follower]);
        leader.is_active()
            && node.is_running()
            && node.disk.config.epoch == self.config(primary).epoch
            && !node.is_unusable(follower, &node.disk.config)
            && node.disk.term <= leader.term
    }

    /// A primary sends another node what it would send on a new connection.
    pub(super) fn meet(&mut self, primary: usize, other: usize) {
        match (self.config(primary).places[other], self.memory(primary).primary.phase) {
            (Place::InSync, Phase::Collecting) => _ = self.collect(primary, other),
            (Place::InSync, Phase::Overwriting) => _ = self.send_opening(primary, other),
            (Place::InSync, Phase::Serving) => self.announce_commit(primary, other),
            (Place::Learner, _) => _ = self.connect(primary, other),
            (Place::Stale { .. }, Phase::Overwriting | Phase::Serving) => {
                self.compare_histories(primary, other);
                if self.memory(primary).primary.is_active() {
                    self.ask_referee(primary, other);
                }
            }
            _nothing_to_send => {}
        }
    }

    /// A serving primary sends its configuration, committed position and resume points to the followers that run.
    pub(super) fn tell_followers(&mut self, primary: usize) {
        for follower in self.config(primary).followers() {
            if self.zone.nodes[primary].is_serving() && self.is_running(follower) {
                self.meet(primary, follower);
                if self.follows(primary, follower) {
                    self.share_resume_points(primary, follower);
                }
            }
        }
    }

    fn announce_commit(&mut self, primary: usize, secondary: usize) {
        self.disk_mut(primary).commit_all();
        if !self.connect(primary, secondary) {
            return;
        }
        let committed = self.disk(primary).last;
        self.check_left_terms(secondary, primary, committed);
        if self.disk(secondary).is_suspect {
            return;
        }
        let theirs = *self.disk(secondary);
        // The product confirms first, and relies on the rule. Without the rule that would be a bug of its own, which
        // would make the rule look more necessary than it is.
        if committed <= theirs.last {
            self.confirm(secondary);
        }
        if self.fires(Rule::MissingCommit, committed > theirs.last) {
            self.mark_rolled_back(secondary);
        } else if committed == theirs.last {
            self.disk_mut(secondary).commit_all();
        } else if theirs.last > theirs.committed {
            // Only a secondary with uncommitted writes repeats its acknowledgement on a new connection.
            self.acknowledge_prefix(primary, secondary);
        }
    }

    /// A serving primary has shown a secondary where its history ends.
    fn confirm(&mut self, secondary: usize) {
        let memory = self.memory_mut(secondary);
        (memory.is_unconfirmed, memory.waits_for_peers) = (false, false);
    }

    /// A secondary acknowledges its last position. Returns whether the primary counts that.
    pub(super) fn acknowledge_prefix(&mut self, primary: usize, secondary: usize) -> bool {
        let (own, theirs) = (self.disk(primary).last, self.disk(secondary).last);
        if self.memory(secondary).marks.is_doubted || theirs.term != own.term {
            return false;
        }
        if self.fires(Rule::AheadInAck, theirs > own) {
            self.give_up(primary, Phase::MissingCommitted);
            return false;
        }
        true
    }

    /// Whether a read would be answered: the primary serves, and every secondary confirms its epoch and term.
    pub(super) fn serves_clients(&self, primary: usize) -> bool {
        let confirms = |secondary: usize| {
            self.follows(primary, secondary)
                && !self.memory(secondary).marks.is_doubted
                && !self.would_histories_differ(primary, secondary)
        };
        self.zone.nodes[primary].is_serving()
            && !self.memory(primary).marks.is_doubted
            && self.config(primary).secondaries().all(confirms)
    }

    /// Begins a write, if every secondary would accept it. Returns the write.
    fn submit(&mut self, primary: usize) -> Option<Writes> {
        let own = *self.disk(primary);
        for secondary in own.config.secondaries() {
            require(self.connect(primary, secondary))?;
            let theirs = self.disk(secondary).last;
            require(theirs.term == own.last.term && theirs >= own.last)?;
        }
        require(self.serves_clients(primary))?;
        require(own.config.in_sync().count() >= self.scene.copies_min())?;
        if self.switches.follows(Principle::CompareHistories) {
            let nonce = self.memory(primary).primary.nonce;
            self.zone.positions[self.zone.submitted] =
                Position { lsn: own.last.next(), epoch: own.config.epoch, nonce };
        }
        self.zone.submitted += 1;
        Some(1 << (self.zone.submitted - 1))
    }

    /// A replica journals the primary's next write, which carries the committed position. A replica that already has a
    /// write at this position takes the new one for a duplicate.
    fn journal_write(&mut self, primary: usize, id: usize, write: Writes) {
        if self.disk(id).last != self.disk(primary).last {
            return;
        }
        if id != primary {
            self.confirm(id);
        }
        let disk = self.disk_mut(id);
        disk.commit_all();
        (disk.last, disk.uncommitted) = (disk.last.next(), write);
        disk.content |= write;
    }

    pub(super) fn write(&mut self, primary: usize, is_recorded: bool) -> Option<()> {
        let write = self.submit(primary)?;
        let own = *self.disk(primary);
        for id in own.config.secondaries().chain([primary]) {
            self.journal_write(primary, id, write);
        }
        self.zone.spent.writes += 1;
        self.zone.spent.faults.unrecorded_writes += u8::from(!is_recorded);
        if !own.config.secondaries().all(|id| self.acknowledge_prefix(primary, id)) {
            return Some(());
        }
        let is_deposed =
            self.zone.config.in_sync().any(|id| own.config.places[id] != Place::InSync)
                || self.zone.config.elected != own.config.elected;
        let observer = &mut self.zone.observer;
        if is_deposed || observer.acknowledged & !own.content != 0 {
            observer.forked |= write;
        }
        observer.acknowledged |= write;
        if is_recorded {
            self.disk_mut(primary).commit_all();
            own.config.secondaries().for_each(|id| self.announce_commit(primary, id));
        }
        Some(())
    }

    pub(super) fn tear_write(&mut self, primary: usize, reached: usize) -> Option<()> {
        let write = self.submit(primary)?;
        self.journal_write(primary, reached, write);
        self.stop(primary, Process::Down);
        self.zone.spent.faults.torn_writes += 1;
        Some(())
    }

    /// Secondaries at the primary's position get its content. The write that does this is left out.
    pub(super) fn scrub(&mut self, primary: usize) -> Option<()> {
        self.tell_followers(primary);
        require(self.serves_clients(primary))?;
        let own = *self.disk(primary);
        for secondary in own.config.secondaries() {
            require(self.disk(secondary).last == own.last)?;
            self.disk_mut(secondary).content = own.content;
        }
        Some(())
    }
}
