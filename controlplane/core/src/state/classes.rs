//! The class of drives that a volume asks for. One without a class may use every node.
//!
//! Only the class is committed. Replicas on other nodes are moved (`plan/moves.rs`), so a new leader continues a move.

use crate::state::{Key, ZoneState};
use alloc::collections::BTreeSet;
use alloc::string::String;
use ashlar_types::{ChunkConfig, NodeId, VolumeId, codec};

/// Its id is its volume's.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct ClassRecord {
    #[prost(string, tag = "1")]
    class: String,
}

impl ZoneState {
    /// The class of a volume; empty: any.
    #[must_use]
    pub fn class_of(&self, volume: VolumeId) -> &str {
        let all = Some(&self.records.classes).filter(|all| !all.is_empty());
        all.and_then(|all| all.get(&codec::encode(&volume))).map_or("", |record| &record.class)
    }

    /// The classes that nodes have.
    #[must_use]
    pub fn classes(&self) -> BTreeSet<&str> {
        let all = self.nodes.keys().map(|node| self.labels(*node).class.as_str());
        all.filter(|class| !class.is_empty()).collect()
    }

    /// The volumes that have a class.
    pub fn classed_volumes(&self) -> impl Iterator<Item = (VolumeId, &str)> {
        let all = self.records.classes.iter();
        all.filter_map(|(id, record)| Some((codec::decode(id).ok()?, record.class.as_str())))
    }

    /// Whether a volume of this class may use a node.
    #[must_use]
    pub fn is_in_class(&self, node: NodeId, class: &str) -> bool {
        class.is_empty() || self.labels(node).class == class
    }

    /// The nodes that it may not use.
    pub(crate) fn outside_class(&self, class: &str) -> impl Iterator<Item = NodeId> {
        let nodes = self.nodes.keys().copied().take_while(|_| !class.is_empty());
        nodes.filter(|node| !self.is_in_class(*node, class))
    }

    /// A node of another class with a replica in sync; the primary last, as it has to hand over.
    pub(crate) fn stray_node(&self, config: &ChunkConfig) -> Option<NodeId> {
        let class = self.class_of(config.chunk.volume);
        let mut nodes = config.secondaries().chain([config.primary]).map(|replica| replica.node);
        nodes.find(|node| !self.is_in_class(*node, class))
    }

    pub(super) fn set_class(&mut self, id: VolumeId, class: &str, changed: &mut BTreeSet<Key>) {
        if class == self.class_of(id) {
            return;
        }
        match class {
            "" => self.remove_record::<ClassRecord>(&codec::encode(&id), changed),
            _ => self.put_record(&codec::encode(&id), ClassRecord { class: class.into() }, changed),
        }
        changed.insert(Key::Volume(id));
        self.find_misplaced(self.volume_configs(id).map(|config| config.chunk).collect());
    }
}
