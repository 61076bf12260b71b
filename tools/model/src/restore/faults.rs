//! Crashes, starts, snapshots, restores and damage.

use super::harm::Signal;
use super::node::{Memory, Process};
use super::rules::Principle;
use super::step::{Step, require};
use super::zone::Snapshots;
use std::ops::Range;

impl Step<'_> {
    /// Crashes one node or all. A power cut counts as one crash.
    pub(super) fn crash(&mut self, ids: Range<usize>) {
        self.zone.spent.faults.crashes += 1;
        for id in ids {
            if self.is_running(id) {
                self.stop(id, Process::Down);
            }
        }
    }

    /// Ends the process of a node.
    pub(super) fn stop(&mut self, id: usize, process: Process) {
        self.zone.nodes[id].process = process;
        *self.memory_mut(id) = Memory::default();
        self.drop_unheard_marks(id);
    }

    pub(super) fn start(&mut self, id: usize, hears_peers: bool) -> Option<()> {
        let node = &mut self.zone.nodes[id];
        require(matches!(node.process, Process::Down | Process::Restored))?;
        node.memory.is_rolled_back =
            node.process == Process::Restored && self.scene.other_chunk_shows_restore;
        node.memory.is_unconfirmed = node.disk.incarnation != 0;
        node.memory.waits_for_peers = self.switches.follows(Principle::WaitForPeers);
        node.process = Process::Running;
        node.disk.start += 1;
        // A valid registration changes nothing else, so it needs no step of its own. A refusal does: the node works
        // until the refusal arrives.
        self.zone.registered[id] = self.zone.registered[id].max(node.disk.start);
        self.take_role(id);
        self.ask_for_marks(id, hears_peers)
    }

    pub(super) fn take_snapshot(&mut self, id: usize) -> Option<()> {
        let mut nodes = *self.zone.snapshots.nodes;
        require(self.is_running(id) && nodes[id].disk != *self.disk(id))?;
        nodes[id] = self.zone.nodes[id];
        self.zone.snapshots = Snapshots::of(nodes);
        self.zone.spent.faults.later_snapshots += 1;
        Some(())
    }

    pub(super) fn restore(&mut self, id: usize, with_memory: bool) {
        let snapshot = self.zone.snapshots.nodes[id];
        self.stop(id, Process::Restored);
        *self.disk_mut(id) = snapshot.disk;
        self.zone.spent.faults.restores += 1;
        if with_memory {
            self.zone.nodes[id] = snapshot;
            self.zone.spent.faults.with_memory += 1;
        }
        if self.switches.follows(Principle::GenerationId) && snapshot.disk.incarnation != 0 {
            self.signal(Signal::Logged);
            self.make_suspect(id);
        }
    }

    pub(super) fn damage(&mut self, id: usize) {
        self.disk_mut(id).content = 0;
        self.make_suspect(id);
        self.zone.spent.faults.damages += 1;
    }
}
