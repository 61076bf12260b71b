//! Takes one step: routes an action to the file that models it. Budgets are counted here and enforced by the search.

use super::action::Action;
use super::config::{Config, NODES};
use super::harm::Signal;
use super::node::{Disk, Memory};
use super::rules::{Rule, Switches};
use super::scene::RestoreScene;
use super::zone::Zone;

/// A state while one action changes it.
#[derive(Debug)]
pub(super) struct Step<'a> {
    pub(super) zone: Zone,
    pub(super) scene: &'a RestoreScene,
    pub(super) switches: Switches,
    /// The rules that have detected a restore in this step, one bit each.
    pub(super) fired: u16,
}

/// Ends an action that is not possible, by `?`.
pub(super) fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

impl<'a> Step<'a> {
    /// The result of an action, or `None` if the action is not possible.
    pub(super) fn take(
        zone: &Zone,
        scene: &'a RestoreScene,
        switches: Switches,
        action: Action,
    ) -> Option<Self> {
        let mut step = Self { zone: zone.clone(), scene, switches, fired: 0 };
        step.apply(action)?;
        step.share_marks();
        Some(step)
    }

    fn apply(&mut self, action: Action) -> Option<()> {
        match action {
            Action::Write(primary) => self.write(primary, true)?,
            Action::UnrecordedWrite(primary) => self.write(primary, false)?,
            Action::TornWrite(primary, reached) => self.tear_write(primary, reached)?,
            Action::Scrub(primary) => self.scrub(primary)?,
            Action::Crash(id) => self.crash(id..id + 1),
            Action::PowerCut => self.crash(0..NODES),
            Action::Start(id) => self.start(id, true)?,
            Action::StartUnheard(id) => self.start(id, false)?,
            Action::Snapshot(id) => self.take_snapshot(id)?,
            Action::Restore(id) => self.restore(id, false),
            Action::Resume(id) => self.restore(id, true),
            Action::Damage(id) => self.damage(id),
            Action::Attach => self.attach(),
            Action::Sync(id) => self.sync(id),
            Action::Meet(primary, other) => self.meet(primary, other),
            Action::Open(primary) => self.open(primary, true)?,
            Action::OpenUnheard(primary) => self.open(primary, false)?,
            Action::Remove(primary, secondary) => self.remove(primary, secondary)?,
            Action::Elect(id) => self.elect(id, false)?,
            Action::HandOver(id) => self.elect(id, true)?,
            Action::Fill(primary, learner) => self.fill(primary, learner)?,
            Action::Promote(primary, learner) => self.promote(primary, learner)?,
            Action::Retire(id) => self.retire(id)?,
        }
        Some(())
    }

    /// Whether a rule acts: it is switched on, and its evidence is there. The node then logs the restore.
    pub(super) fn fires(&mut self, rule: Rule, has_evidence: bool) -> bool {
        let fires = has_evidence && self.switches.has(rule);
        if fires {
            self.fired |= rule.bit();
            self.signal(Signal::Logged);
        }
        fires
    }

    pub(super) fn signal(&mut self, signal: Signal) {
        self.zone.observer.signal = self.zone.observer.signal.max(signal);
    }

    pub(super) fn is_running(&self, id: usize) -> bool {
        self.zone.nodes[id].is_running()
    }

    /// The configuration that a node has adopted.
    pub(super) const fn config(&self, id: usize) -> Config {
        self.zone.nodes[id].disk.config
    }

    pub(super) const fn disk(&self, id: usize) -> &Disk {
        &self.zone.nodes[id].disk
    }

    pub(super) const fn disk_mut(&mut self, id: usize) -> &mut Disk {
        &mut self.zone.nodes[id].disk
    }

    pub(super) const fn memory(&self, id: usize) -> &Memory {
        &self.zone.nodes[id].memory
    }

    pub(super) const fn memory_mut(&mut self, id: usize) -> &mut Memory {
        &mut self.zone.nodes[id].memory
    }
}
