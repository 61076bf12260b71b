//! Node racks, and checks that replicas are spread across them.

use crate::net::SimHost;
use crate::world::World;
use ashlar_types::{ChunkConfig, NodeId};
use std::collections::BTreeSet;

impl World {
    /// The label of a node's rack; empty if it has none.
    pub(crate) fn rack_of(&self, node: NodeId) -> String {
        match node.0.checked_rem(self.racks) {
            Some(number) if self.control.zone() == ashlar_types::ZoneId::REGIONAL => {
                format!("zone-{number}")
            }
            Some(number) => format!("rack-{number}"),
            None => String::new(),
        }
    }

    /// All nodes with the same label as `node`.
    pub(crate) fn beside(&self, node: NodeId, label: fn(&Self, NodeId) -> String) -> Vec<SimHost> {
        let own = label(self, node);
        let same = |other: &NodeId| !own.is_empty() && label(self, *other) == own;
        self.nodes.keys().copied().filter(same).map(SimHost::Node).collect()
    }

    /// Whether two in-sync replicas of a chunk are in the same rack.
    pub(crate) fn is_crowded(&self, config: &ChunkConfig) -> bool {
        let racks: BTreeSet<String> =
            config.in_sync.iter().map(|replica| self.rack_of(replica.node)).collect();
        self.racks > 0 && racks.len() < config.in_sync.len()
    }

    /// Whether every chunk has its replicas in different racks, if there are as many racks as replicas.
    pub(crate) fn is_apart(&self) -> bool {
        let allows = |config: &ChunkConfig| self.racks >= u32::from(config.copies_wanted);
        !self.control.configs().any(|config| allows(config) && self.is_crowded(config))
    }
}
