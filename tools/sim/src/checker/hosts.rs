//! The hosts and classes of nodes, and the check that no chunk counts on two replicas of one host.

use crate::faults::kinds::FaultKind;
use crate::world::World;
use ashlar_types::{ChunkConfig, NodeId};
use std::collections::BTreeSet;

impl World {
    /// The label of a node's host; empty if it has none.
    pub(crate) fn host_label(&self, node: NodeId) -> String {
        node.0
            .checked_rem(self.host_count)
            .map(|number| format!("host-{number}"))
            .unwrap_or_default()
    }

    /// In seeds with planned work, the first drive of each host has one class, and the second another. Balance is judged
    /// only without classes.
    pub(crate) fn class_label(&self, node: NodeId) -> String {
        let has_classes = self.swarm.kinds.contains(FaultKind::PlannedWork)
            && !self.swarm.kinds.contains(FaultKind::AddNode);
        let drive = (node.0 - 1).checked_div(self.host_count).filter(|_| has_classes);
        drive.map(|number| format!("class-{number}")).unwrap_or_default()
    }

    pub(crate) fn is_in_class(&self) -> bool {
        self.control.state().is_none_or(|state| state.off_class().is_empty())
    }

    pub(super) fn check_hosts(&mut self, config: &ChunkConfig) {
        let hosts: BTreeSet<_> =
            config.in_sync.iter().map(|replica| self.host_label(replica.node)).collect();
        if self.host_count > 0 && hosts.len() < config.in_sync.len() {
            self.tally.note("moves within a host");
            if hosts.len() < config.copies_wanted.into() {
                self.checker.violated(self.now, "two replicas on one host", format!("{config:?}"));
            }
        }
    }
}
