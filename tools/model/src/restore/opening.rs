//! A primary opens its term. Follows `node/core/src/primary/opening.rs`, with `Rule::AheadAtOpening`, and the other
//! side in `node/core/src/replica/secondary.rs`.

use super::config::{Lsn, NODES};
use super::harm::Signal;
use super::node::{Phase, Writes};
use super::rules::Rule;
use super::step::{Step, require};

impl Step<'_> {
    /// Opens the term as far as the secondaries allow. Unless `is_heard`, the primary's brief waits time out.
    pub(super) fn open(&mut self, primary: usize, is_heard: bool) -> Option<()> {
        let must_hear_all = self.memory(primary).waits_for_peers;
        require(!must_hear_all || (is_heard && self.are_sound_replicas_running()))?;
        require(!must_hear_all || self.is_current(primary))?;
        let config = self.config(primary);
        require(config.secondaries().all(|id| self.is_running(id)))?;
        let awaits_referees = must_hear_all || config.in_sync().count() == 1;
        if !is_heard {
            require(awaits_referees)?;
            self.zone.spent.faults.partitions += 1;
        }
        if self.memory(primary).primary.phase == Phase::Collecting {
            if !config.secondaries().all(|id| self.collect(primary, id)) {
                return Some(());
            }
            self.open_own_term(primary);
        }
        let mut is_open = true;
        for id in config.secondaries() {
            is_open &= self.send_opening(primary, id);
        }
        if awaits_referees && is_heard {
            is_open &= self.await_referees(primary);
        }
        if is_open && self.memory(primary).primary.phase == Phase::Overwriting {
            self.memory_mut(primary).primary.phase = Phase::Serving;
            self.memory_mut(primary).waits_for_peers = false;
            self.disk_mut(primary).commit_all();
            self.tell_followers(primary);
        }
        Some(())
    }

    /// Asks the stale replicas that run. Returns whether none of them still owes an answer.
    fn await_referees(&mut self, primary: usize) -> bool {
        for stale in self.config(primary).stale() {
            if self.is_running(stale) {
                self.meet(primary, stale);
            }
        }
        let referees = self.memory(primary).primary.referees;
        (0..NODES).all(|id| referees[id].is_none() || !self.is_running(id))
    }

    /// Asks a secondary for its history. Returns whether the secondary has answered and the opening may continue.
    pub(super) fn collect(&mut self, primary: usize, secondary: usize) -> bool {
        if !self.connect(primary, secondary) {
            return false;
        }
        let own = *self.disk(primary);
        if own.last.term.elected < own.config.elected {
            self.check_left_terms(secondary, primary, own.committed);
        }
        if !self.follows(primary, secondary) {
            return false;
        }
        self.disk_mut(secondary).term = self.memory(primary).primary.term;
        if self.memory(secondary).marks.is_doubted {
            return false;
        }
        let committed = self.disk(secondary).committed;
        self.check_left_terms(primary, secondary, committed);
        if self.memory(primary).primary.is_active() {
            self.compare_histories(primary, secondary);
        }
        if !self.follows(primary, secondary) {
            return false;
        }
        let is_active = self.memory(primary).primary.is_active();
        if self.fires(Rule::AheadAtOpening, is_active && committed > own.last) {
            self.give_up(primary, Phase::MissingCommitted);
        }
        self.memory(primary).primary.is_active()
    }

    /// Takes over the uncommitted writes of the longest history, and journals the opening with its overwrites.
    fn open_own_term(&mut self, primary: usize) {
        let own = *self.disk(primary);
        let disks = || own.config.in_sync().map(|id| self.disk(id));
        let base = disks().map(|disk| disk.committed).fold(own.committed, Lsn::max);
        let beyond_base = disks().filter(|disk| disk.last > base);
        let overwrite: Writes = beyond_base.fold(0, |blocks, disk| blocks | disk.uncommitted);
        let longest =
            *disks().fold(&own, |best, disk| if disk.last > best.last { disk } else { best });
        self.list_referees(primary, longest.last);
        let term = self.memory(primary).primary.term;
        let disk = self.disk_mut(primary);
        disk.copy_blocks(longest.uncommitted & overwrite, longest.content);
        let counter = u8::try_from(overwrite.count_ones()).unwrap_or(u8::MAX);
        (disk.committed, disk.last, disk.uncommitted) = (base, Lsn { term, counter }, overwrite);
        self.memory_mut(primary).primary.phase = Phase::Overwriting;
    }

    /// Sends the opening and its overwrites to a secondary. Returns whether the secondary has acknowledged them.
    pub(super) fn send_opening(&mut self, primary: usize, secondary: usize) -> bool {
        if !self.connect(primary, secondary) {
            return false;
        }
        let own = *self.disk(primary);
        self.share_resume_points(primary, secondary);
        self.check_left_terms(secondary, primary, own.committed);
        if !self.follows(primary, secondary) {
            return false;
        }
        let theirs = *self.disk(secondary);
        // A secondary can already be in this term if the restored primary has used its start number before.
        if theirs.last.term < own.last.term {
            if theirs.term != own.last.term || theirs.last < own.committed {
                return false;
            }
            self.note_left_term(secondary, own.last.term);
        }
        if theirs.last < own.last {
            let disk = self.disk_mut(secondary);
            disk.copy_blocks(own.uncommitted, own.content);
            disk.committed = disk.committed.max(own.committed);
            (disk.last, disk.uncommitted) = (own.last, own.uncommitted);
        }
        self.acknowledge_prefix(primary, secondary)
    }

    /// The primary stops for the rest of its term. Nothing is journalled.
    pub(super) fn give_up(&mut self, primary: usize, phase: Phase) {
        let memory = self.memory_mut(primary);
        (memory.primary.phase, memory.is_rolled_back) = (phase, true);
        self.signal(if phase == Phase::Diverged { Signal::Stopped } else { Signal::Logged });
    }
}
