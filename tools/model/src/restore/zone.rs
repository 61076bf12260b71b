//! The whole state of the model: the nodes, the control plane, the snapshots, and what an observer knows.

use super::budget::Budget;
use super::config::{Config, NODES};
use super::harm::Signal;
use super::node::{Node, Writes};
use super::principles::Position;
use super::search::fingerprint;
use std::hash::{Hash, Hasher};
use std::rc::Rc;

/// The most writes in a history, including those of the scene's past.
pub(super) const WRITES_MAX: usize = 6;

/// The snapshot of each node. Most states have the same snapshots, so states share them and their fingerprint.
#[derive(Clone, Debug)]
pub(super) struct Snapshots {
    pub(super) nodes: Rc<[Node; NODES]>,
    fingerprint: u64,
}

impl Snapshots {
    pub(super) fn of(nodes: [Node; NODES]) -> Self {
        Self { fingerprint: fingerprint(&nodes), nodes: Rc::new(nodes) }
    }
}

impl Hash for Snapshots {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u64(self.fingerprint);
    }
}

/// What has really happened. No rule reads this.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct Observer {
    pub(super) acknowledged: Writes,
    /// The writes that were acknowledged by a deposed primary, or by one that lacked an acknowledged write.
    pub(super) forked: Writes,
    /// The loudest sign of a restore so far.
    pub(super) signal: Signal,
    /// A primary has recorded no resume point because its election looked like a salvage.
    pub(super) has_assumed_salvage: bool,
}

/// One state of the model.
#[derive(Clone, Debug, Hash)]
pub(super) struct Zone {
    pub(super) nodes: [Node; NODES],
    /// The configuration in the control plane, which is never restored.
    pub(super) config: Config,
    /// The start number under which each node has last registered.
    pub(super) registered: [u8; NODES],
    pub(super) snapshots: Snapshots,
    /// The number of writes that clients have submitted.
    pub(super) submitted: usize,
    /// Under `Principle::CompareHistories`, the position of each write.
    pub(super) positions: [Position; WRITES_MAX],
    pub(super) observer: Observer,
    pub(super) spent: Budget,
}

impl Zone {
    /// The acknowledged writes that are on no disk.
    pub(super) fn lost(&self) -> Writes {
        self.nodes.iter().fold(self.observer.acknowledged, |lost, node| lost & !node.disk.content)
    }

    /// The nodes that have some of these writes.
    pub(super) fn holders(&self, writes: Writes) -> impl Iterator<Item = usize> {
        (0..NODES).filter(move |id| self.nodes[*id].disk.content & writes != 0)
    }
}
