//! The steps of the model, and which of them a search tries in a state.
//!
//! Nothing has to happen at any time, so a node that takes no step is slow, paused or cut off. Only a step that needs
//! a *timeout* against a running node is counted, as a partition.

use super::config::{NODES, Place};
use super::node::{Phase, Process};
use super::scene::RestoreScene;
use super::zone::Zone;

/// One step. The numbers are nodes; where there are two, the first is the primary that acts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// A write is acknowledged, and all in-sync replicas record it as committed.
    Write(usize),
    /// A write is acknowledged, and no replica has recorded that yet.
    UnrecordedWrite(usize),
    /// A write reaches the disk of the second node only, and the primary crashes. It is never acknowledged.
    TornWrite(usize, usize),
    /// The scrub gives the secondaries the content of the primary.
    Scrub(usize),
    /// The process of the node ends.
    Crash(usize),
    /// All processes end.
    PowerCut,
    /// The node starts, and hears the marks of all running peers.
    Start(usize),
    /// The node starts, and its wait for marks times out.
    StartUnheard(usize),
    /// The snapshot of a node is replaced by a new one.
    Snapshot(usize),
    /// The node is stopped, and its disk is put back to its snapshot.
    Restore(usize),
    /// The node continues from its snapshot, with its memory.
    Resume(usize),
    /// The store loses the replica's data, and reports that.
    Damage(usize),
    /// The volume is attached or detached.
    Attach,
    /// The node registers, and receives the current configuration.
    Sync(usize),
    /// A primary exchanges configurations and positions with a follower or a referee.
    Meet(usize, usize),
    /// A primary opens its term as far as it can, and asks those whom it waits for.
    Open(usize),
    /// The same, but the primary's brief waits time out.
    OpenUnheard(usize),
    /// The second node leaves the in-sync set.
    Remove(usize, usize),
    /// The node is elected, and the former primary becomes stale.
    Elect(usize),
    /// The node is elected, and the former primary has agreed to follow it.
    HandOver(usize),
    /// The second node becomes a learner, and its old content is given up.
    Fill(usize, usize),
    /// The fill ends, and the learner is promoted.
    Promote(usize, usize),
    /// The stale replica of the node is erased.
    Retire(usize),
}

impl Zone {
    /// Lists the actions that may be possible within the budget. `Step::take` has the exact conditions.
    pub(super) fn actions(&self, scene: &RestoreScene, actions: &mut Vec<Action>) {
        actions.clear();
        for id in 0..scene.nodes {
            match self.nodes[id].process {
                Process::Down | Process::Restored => {
                    actions.push(Action::Start(id));
                    actions.extend(self.may_time_out(scene).then_some(Action::StartUnheard(id)));
                }
                Process::Running => self.actions_of_node(scene, id, actions),
                Process::Refused => {}
            }
            if self.config.places[id].is_stale() && scene.nodes > scene.copies {
                actions.push(Action::Retire(id));
            }
        }
        self.fault_actions(scene, actions);
    }

    const fn may_time_out(&self, scene: &RestoreScene) -> bool {
        self.spent.faults.partitions < scene.budget.faults.partitions
    }

    fn actions_of_node(&self, scene: &RestoreScene, id: usize, actions: &mut Vec<Action>) {
        let (node, may_change) = (&self.nodes[id], self.spent.changes < scene.budget.changes);
        let is_up_to_date = node.disk.config.epoch == self.config.epoch
            && node.disk.start == self.registered[id]
            && !node.memory.marks.is_doubted;
        if !is_up_to_date {
            actions.push(Action::Sync(id));
        }
        if may_change && self.config.secondaries().any(|secondary| secondary == id) {
            actions.push(Action::Elect(id));
            if self.spent.faults.handovers < scene.budget.faults.handovers {
                actions.push(Action::HandOver(id));
            }
        }
        match node.memory.primary.phase {
            Phase::NotPrimary | Phase::MissingCommitted => return,
            Phase::Collecting | Phase::Overwriting => {
                actions.push(Action::Open(id));
                actions.extend(self.may_time_out(scene).then_some(Action::OpenUnheard(id)));
            }
            Phase::Serving => self.client_actions(scene, id, actions),
            Phase::Diverged => {}
        }
        for other in (0..scene.nodes).filter(|other| *other != id) {
            let place = node.disk.config.places[other];
            if place == Place::InSync && may_change {
                actions.push(Action::Remove(id, other));
            }
            if self.nodes[other].is_running() {
                actions.push(Action::Meet(id, other));
                if place != Place::InSync && node.is_serving() {
                    actions.extend([Action::Fill(id, other), Action::Promote(id, other)]);
                }
            }
        }
    }

    fn client_actions(&self, scene: &RestoreScene, primary: usize, actions: &mut Vec<Action>) {
        let (spent, allowed) = (self.spent.faults, scene.budget.faults);
        let disk = &self.nodes[primary].disk;
        if disk.config.secondaries().any(|id| self.nodes[id].disk.content != disk.content) {
            actions.push(Action::Scrub(primary));
        }
        if self.spent.writes < scene.budget.writes {
            actions.push(Action::Write(primary));
            if spent.unrecorded_writes < allowed.unrecorded_writes {
                actions.push(Action::UnrecordedWrite(primary));
            }
        }
        if spent.torn_writes < allowed.torn_writes {
            actions.extend(disk.config.in_sync().map(|id| Action::TornWrite(primary, id)));
        }
    }

    fn fault_actions(&self, scene: &RestoreScene, actions: &mut Vec<Action>) {
        let (spent, allowed) = (self.spent.faults, scene.budget.faults);
        let running = || (0..NODES).filter(|id| self.nodes[*id].is_running());
        let restorable = || (0..scene.nodes).filter(|id| scene.restorable.contains(id));
        if spent.crashes < allowed.crashes {
            actions.extend(running().map(Action::Crash));
            actions.extend((running().count() > 1).then_some(Action::PowerCut));
        }
        if spent.restores < allowed.restores {
            actions.extend(restorable().map(Action::Restore));
            if spent.with_memory < allowed.with_memory {
                actions.extend(restorable().map(Action::Resume));
            }
            if spent.later_snapshots < allowed.later_snapshots {
                actions.extend(restorable().map(Action::Snapshot));
            }
        }
        if spent.damages < allowed.damages {
            actions.extend(self.config.in_sync().map(Action::Damage));
        }
        if spent.attaches < allowed.attaches {
            actions.push(Action::Attach);
        }
    }
}
