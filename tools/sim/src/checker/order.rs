//! Counts searches and elections that are due together, and those that overtake a more urgent one (design.md sections 6
//! and 7).
//!
//! The order affects timing only with hundreds or thousands of chunks, so it is read from the messages. These are
//! counters for scenarios, not rules: a leader may learn of a death later than the simulator does.

use crate::node::SimNode;
use crate::world::World;
use ashlar_controlplane_core::state::command::{ChangeKind, ChunkChange, ZoneAction, ZoneCommand};
use ashlar_types::NodeId;
use ashlar_types::message::cluster::{Change, Proposal};
use bytes::Bytes;
use prost::Message as _;

/// The entries of a Raft message, with the tags of `controlplane/raft/src/message.rs`.
#[derive(Clone, PartialEq, prost::Message)]
struct Entries {
    #[prost(message, repeated, tag = "7")]
    entries: Vec<RaftEntry>,
}

/// The command of an entry.
#[derive(Clone, PartialEq, prost::Message)]
struct RaftEntry {
    #[prost(bytes = "bytes", tag = "4")]
    data: Bytes,
}

/// Counts the non-urgent items before and after the last urgent one.
fn ahead_and_behind(are_urgent: &[bool]) -> (u64, u64) {
    let Some(last) = are_urgent.iter().rposition(|is_urgent| *is_urgent) else { return (0, 0) };
    let ahead = are_urgent.iter().take(last).filter(|is_urgent| !**is_urgent).count();
    (ahead as u64, (are_urgent.len() - last - 1) as u64)
}

impl World {
    /// Counts the searches that a node begins in one step.
    pub(crate) fn note_order_of_searches(&mut self, node: NodeId, proposals: &[Proposal]) {
        let core = self.nodes.get(&node).and_then(SimNode::core);
        let Some(core) = core.filter(|_| self.script.is_some()) else { return };
        let searches = proposals.iter().filter(|proposal| proposal.change == Change::SeekLearner);
        let configs = searches.filter_map(|proposal| core.config(proposal.chunk));
        let are_stuck: Vec<bool> = configs.map(|config| !config.may_acknowledge()).collect();
        let (ahead, behind) = ahead_and_behind(&are_stuck);
        self.tally.add_to("searches ahead of a stuck chunk", ahead);
        self.tally.add_to("searches behind a stuck chunk", behind);
    }

    /// Counts the elections in a message of a member to another one.
    pub(crate) fn note_order_of_elections(&mut self, message: &Bytes) {
        if self.script.is_none() {
            return;
        }
        for entry in Entries::decode(message.clone()).unwrap_or_default().entries {
            if let Ok(ZoneCommand { action: ZoneAction::Change { changes }, .. }) =
                ZoneCommand::decode(&entry.data)
            {
                self.note_elections(&changes);
            }
        }
    }

    fn note_elections(&mut self, changes: &[ChunkChange]) {
        let is_election = |change: &&ChunkChange| matches!(change.kind, ChangeKind::Elect { .. });
        let chunks = changes.iter().filter(is_election).map(|change| change.chunk);
        let (mut are_used, mut are_single) = (Vec::new(), Vec::new());
        for config in chunks.filter_map(|chunk| self.watch.config(chunk)) {
            let is_used = self.client_of(config.chunk.volume).is_some();
            are_used.push(is_used);
            if !is_used {
                let is_up = |node| self.nodes.get(&node).is_some_and(SimNode::is_up);
                are_single.push(config.secondaries().filter(|r| is_up(r.node)).count() == 1);
            }
        }
        let (ahead, behind) = ahead_and_behind(&are_used);
        self.tally.add_to("elections ahead of a chunk in use", ahead);
        self.tally.add_to("elections behind a chunk in use", behind);
        let (ahead, behind) = ahead_and_behind(&are_single);
        self.tally.add_to("idle elections ahead of a single replica", ahead);
        self.tally.add_to("idle elections behind a single replica", behind);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn others_are_counted_only_beside_an_urgent_one() {
        assert_eq!(ahead_and_behind(&[false, false]), (0, 0));
        assert_eq!(ahead_and_behind(&[true, true, false]), (0, 1));
        assert_eq!(ahead_and_behind(&[false, true, false, true, false]), (2, 1));
    }
}
