//! Which nodes are drained. `plan/drain.rs` decides whether one can be, and shows its progress.

use crate::state::apply::{CommandRefusal, CommandResult};
use crate::state::{Key, ZoneState};
use alloc::collections::BTreeSet;
use ashlar_types::{NodeId, wire_struct};

/// A node that is being drained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DrainRecord {
    /// The node.
    pub node: NodeId,
    /// Since when, milliseconds since 1970.
    pub since_millis: u64,
}

wire_struct! { DrainRecord { node, since_millis } }

impl ZoneState {
    /// Whether a node is being drained, or is drained.
    #[must_use]
    pub fn is_draining(&self, node: NodeId) -> bool {
        self.draining.contains_key(&node)
    }

    /// Nodes that are being drained, in order.
    pub fn draining(&self) -> impl Iterator<Item = &DrainRecord> {
        self.draining.values()
    }

    /// Sets or clears a node's drain mark. Setting it again keeps the original start time.
    pub(crate) fn drain(
        &mut self,
        node: NodeId,
        cancel: bool,
        changed: &mut BTreeSet<Key>,
    ) -> Result<CommandResult, CommandRefusal> {
        if !self.nodes.contains_key(&node) {
            return Err(CommandRefusal::UnknownNode(node));
        }
        if cancel {
            if self.draining.remove(&node).is_some() {
                changed.insert(Key::Draining(node));
            }
        } else if !self.is_draining(node) {
            let since_millis = self.clock_millis;
            self.draining.insert(node, DrainRecord { node, since_millis });
            changed.insert(Key::Draining(node));
        }
        Ok(CommandResult::Done {})
    }
}
