//! The rules of a regional cell: a zone whose racks are the zones of its region (design.md section 15).
//!
//! Nodes only count replicas. So that two of them mean two zones, no change leaves an in-sync set of several in one zone.

use crate::state::ZoneState;
use crate::state::change::ChangeRefusal;
use crate::state::chunk::crowding;
use ashlar_types::regional::{zone_of_client, zone_of_rack};
use ashlar_types::{ChunkConfig, Epoch, NodeId, StaleInfo, VolumeId, ZoneId};

impl ZoneState {
    /// Whether this is a regional cell. A zone of an earlier release may have its name, but hardly its labels too.
    #[must_use]
    pub fn is_regional(&self) -> bool {
        self.zone() == ZoneId::REGIONAL
            && self.nodes().any(|record| zone_of_rack(&record.rack).is_some())
    }

    /// The zone of one of the cell's nodes.
    #[must_use]
    pub fn zone_of(&self, node: NodeId) -> Option<&str> {
        zone_of_rack(&self.node(node)?.rack)
    }

    /// The zone of a volume's client.
    pub(crate) fn home_of(&self, volume: VolumeId) -> Option<&str> {
        zone_of_client(&self.volume(volume)?.attachment.as_ref()?.client_name)
    }

    /// A zone has two replicas in sync only during a move, beside those of all other zones. Once one of those leaves, so
    /// does the second: it would make the chunk seem whole, and later let one zone acknowledge alone.
    pub(super) fn keep_zones_apart(
        &self,
        config: &mut ChunkConfig,
        last_in_sync: Epoch,
    ) -> Result<(), ChangeRefusal> {
        while self.is_regional() && config.in_sync.len() <= usize::from(config.copies_wanted) {
            let Some(second) = crowding(config, self) else { break };
            config.in_sync.retain(|replica| *replica != second);
            config.stale.push((second, StaleInfo { last_in_sync, suspect: false }));
        }
        Ok(config.check()?)
    }
}
