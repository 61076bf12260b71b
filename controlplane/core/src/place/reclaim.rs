//! Room that deleted replicas still take. Nodes give it back a moment after they have erased them, and say so with a
//! heartbeat.
//!
//! Nothing is placed there before. It only tells a lack of room that is over soon from one that stays.

use super::{NodeSpace, ZoneSpace};
use alloc::vec::Vec;
use ashlar_types::NodeId;

impl ZoneSpace<'_> {
    /// Nodes that still have to give back room.
    #[must_use]
    pub fn giving_back(&self) -> Vec<NodeId> {
        let gives_back = |home: &&NodeSpace| home.stores.iter().any(|room| room.returning > 0);
        self.homes.iter().filter(gives_back).map(|home| home.node).collect()
    }

    /// The same space once they have.
    #[must_use]
    pub fn given_back(mut self) -> Self {
        for home in &mut self.homes {
            for room in &mut home.stores {
                room.free += core::mem::take(&mut room.returning);
            }
            home.note_best();
        }
        self
    }
}
