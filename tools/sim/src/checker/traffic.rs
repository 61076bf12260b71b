//! Counts traffic between nodes by route, and a client's writes in flight per node.
//!
//! These are counters for scenarios, not rules. Simulated connections have no size limit, so nothing here delays a
//! message.

use crate::node::SimNode;
use crate::world::World;
use ashlar_types::message::cluster::ControlDown;
use ashlar_types::message::data::{DataMessage, Network};
use ashlar_types::{BlockRange, ChunkId, NodeId, RequestId, Term};
use std::collections::{BTreeMap, BTreeSet};

/// State for the counts; only in runs with a scenario.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    /// Ranges fetched by new primaries.
    fetched: BTreeSet<(ChunkId, Term, BlockRange)>,
    /// Keyed by client connection.
    unanswered: BTreeMap<u64, UnansweredWrites>,
}

/// Data writes in flight on a client connection.
#[derive(Debug, Default)]
struct UnansweredWrites {
    writes: BTreeMap<RequestId, usize>,
    bytes: usize,
}

impl World {
    /// Counts a message of a node to another one.
    pub(crate) fn note_to_peer(&mut self, to: NodeId, network: Network, message: &DataMessage) {
        if self.script.is_none() {
            return;
        }
        match message {
            DataMessage::Fetch { chunk, term, range, .. } => {
                let is_first = self.effects.traffic.fetched.insert((*chunk, *term, *range));
                self.tally.note(if is_first { "ranges fetched" } else { "ranges fetched again" });
            }
            DataMessage::Mirror { chunk, .. } => {
                if network == Network::Replication {
                    self.tally.note("writes mirrored over the replication network");
                }
                if self.short_of_space.contains(&to) && self.is_learner_on(to, *chunk) {
                    self.tally.note("writes mirrored to a full learner");
                }
            }
            _other => {}
        }
    }

    fn is_learner_on(&self, node: NodeId, chunk: ChunkId) -> bool {
        let core = self.nodes.get(&node).and_then(SimNode::core);
        let config = core.and_then(|core| core.config(chunk));
        config.is_some_and(|config| config.learners.iter().any(|learner| learner.node == node))
    }

    /// Counts what a member sends through a peer to a node that has a stream of its own.
    pub(crate) fn note_relayed_order(&mut self, message: &ControlDown) {
        if let ControlDown::Relay { to, .. } = message
            && self.script.is_some()
            && self.control.stream_to(*to).is_some()
        {
            self.tally.note("orders relayed to a node with a stream");
        }
    }

    /// Measures the writes that are unanswered on a connection when a client sends one more.
    pub(crate) fn note_unanswered(&mut self, connection: u64, message: &DataMessage) {
        let DataMessage::Write { id, data, .. } = message else { return };
        if self.script.is_none() || data.data.is_empty() {
            return;
        }
        let open = self.effects.traffic.unanswered.entry(connection).or_default();
        open.bytes += data.data.len();
        open.bytes -= open.writes.insert(*id, data.data.len()).unwrap_or(0);
        self.tally.measure("most writes unanswered at a node", open.writes.len() as u64);
        self.tally.measure("most writes unanswered at a node, MiB", (open.bytes >> 20) as u64);
    }

    /// A node answers a client.
    pub(crate) fn note_answered(&mut self, connection: u64, message: &DataMessage) {
        if let DataMessage::WriteDone { id } | DataMessage::Refused { id, .. } = message
            && let Some(open) = self.effects.traffic.unanswered.get_mut(&connection)
        {
            open.bytes -= open.writes.remove(id).unwrap_or(0);
        }
    }
}
