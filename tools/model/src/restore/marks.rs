//! `Rule::StoreMarks`: peers remember the latest adoption of a store. Follows `node/core/src/restores/store_marks.rs` and
//! `node/core/src/machine/restored.rs`.

use super::config::NODES;
use super::rules::Rule;
use super::step::{Step, require};

/// The mark of a store that is known to be restored. No disk reaches this epoch, so the doubt outlasts a restart.
const RESTORED: u8 = u8::MAX;

/// What one process knows about marks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Marks {
    /// The epoch that this process has last adopted: 0 if it has only been doubted, and `None` if it has no mark yet.
    pub(super) own: Option<u8>,
    /// The mark that each peer has told this process, or 0.
    remembered: [u8; NODES],
    /// The peers whose marks would show a restore, but which this process has not heard yet.
    unheard: [bool; NODES],
    /// The replica confirms and serves nothing until the control plane has sent its configuration.
    pub(super) is_doubted: bool,
}

impl Step<'_> {
    /// Compares the disk of a starting node with what its peers remember.
    pub(super) fn ask_for_marks(&mut self, id: usize, hears_peers: bool) -> Option<()> {
        let found = self.config(id).epoch;
        let is_ahead = self.zone.nodes.map(|peer| peer.memory.marks.remembered[id] > found);
        self.memory_mut(id).marks.unheard = is_ahead;
        if hears_peers {
            (0..NODES).for_each(|peer| self.hear_marks(id, peer));
            return Some(());
        }
        self.zone.spent.faults.partitions += 1;
        require(is_ahead.contains(&true))
    }

    /// A node gets the first report of a peer.
    pub(super) fn hear_marks(&mut self, id: usize, peer: usize) {
        let is_ahead = std::mem::take(&mut self.memory_mut(id).marks.unheard[peer]);
        if self.fires(Rule::StoreMarks, is_ahead) {
            let marks = &mut self.memory_mut(id).marks;
            marks.is_doubted = true;
            marks.own.get_or_insert(0);
        }
    }

    /// A peer has lost its memory before some nodes have heard it.
    pub(super) fn drop_unheard_marks(&mut self, peer: usize) {
        self.zone.nodes.iter_mut().for_each(|node| node.memory.marks.unheard[peer] = false);
    }

    /// Every node tells its mark to the running peers that it has heard. This happens at the end of each step.
    pub(super) fn share_marks(&mut self) {
        if !self.switches.has(Rule::StoreMarks) {
            return;
        }
        // Only a node that may be restored can fall behind its mark. Marks of other nodes would just multiply states.
        for id in self.scene.restorable.iter().copied() {
            let marks = self.memory(id).marks;
            let Some(adopted) = marks.own else { continue };
            let mark = if marks.is_doubted { RESTORED } else { adopted };
            for peer in (0..NODES).filter(|peer| *peer != id && !marks.unheard[*peer]) {
                if self.is_running(peer) {
                    self.memory_mut(peer).marks.remembered[id] = mark;
                }
            }
        }
    }
}
