//! Removal of a node that is permanently off (decisions/0014).
//!
//! The zone forgets a node that is dead and named by no configuration. The data left on its disks never counts again:
//! - its stores are revoked, like those of a fenced node (`salvage.rs`): no node is admitted with one of them, under
//!   any number. They are recorded under no node, because no write was lost with them;
//! - so are its absent stores, if they still had erase orders. All its erase orders are dropped, as no node is left to
//!   execute them;
//! - its number becomes free: a node with empty stores may take it, and counts as a new node.

use crate::state::apply::{CommandRefusal, CommandResult};
use crate::state::command::StoreLocation;
use crate::state::{Key, ZoneState};
use alloc::borrow::ToOwned;
use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use ashlar_types::{ChunkId, NodeId, ReplicaId, StartNumber, StoreId, VolumeId};
use thiserror::Error;

/// Most volumes listed when reporting a node's replicas.
const VOLUMES_NAMED_MAX: usize = 5;
/// No node has this number. The revoked stores of removed nodes are noted under it.
pub(crate) const NO_NODE: NodeId = NodeId(0);

/// One reason why a node cannot be removed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RemovalObstacle {
    /// Configurations name it.
    #[error("it holds {copies} replicas of {}", .volumes.join(", "))]
    Holds {
        /// Replicas of every kind.
        copies: usize,
        /// The first volumes they belong to, and a note if there are more.
        volumes: Vec<String>,
    },
    /// It may be named by configurations that only nodes know.
    #[error("{chunks} chunks are waiting for replica reports after a rescue")]
    Unsettled {
        /// How many.
        chunks: usize,
    },
    /// It is not declared dead.
    #[error("it is not declared dead: {cause}")]
    Lives {
        /// What is known of it.
        cause: String,
    },
    /// Its process has registered since the removal was proposed.
    #[error("it has registered again")]
    Returned,
}

pub(crate) fn refuse_if_any(
    node: NodeId,
    obstacles: Vec<RemovalObstacle>,
) -> Result<(), CommandRefusal> {
    if obstacles.is_empty() { Ok(()) } else { Err(CommandRefusal::NodeNeeded { node, obstacles }) }
}

impl ZoneState {
    /// Obstacles to a node's removal in the committed state.
    pub(crate) fn obstacles(&self, node: NodeId) -> Vec<RemovalObstacle> {
        let mut obstacles = Vec::new();
        let copies = self.replicas_on(node);
        if copies > 0 {
            obstacles.push(RemovalObstacle::Holds { copies, volumes: self.volumes_on(node) });
        }
        let chunks = self.unsettled().len();
        if chunks > 0 {
            obstacles.push(RemovalObstacle::Unsettled { chunks });
        }
        obstacles
    }

    /// The first volumes with a replica on a node, by name.
    fn volumes_on(&self, node: NodeId) -> Vec<String> {
        let ids: BTreeSet<VolumeId> =
            self.configs_of_node(node).map(|config| config.chunk.volume).collect();
        let name = |id: &VolumeId| match self.volume(*id) {
            Some(volume) if !volume.name.is_empty() => volume.name.clone(),
            Some(_) | None => id.to_string(),
        };
        let mut names: Vec<String> = ids.iter().take(VOLUMES_NAMED_MAX).map(name).collect();
        if ids.len() > VOLUMES_NAMED_MAX {
            names.push("and others".to_owned());
        }
        names
    }

    /// Forgets a node. `start` is the process that was found dead.
    pub(crate) fn remove_node(
        &mut self,
        node: NodeId,
        start: StartNumber,
        changed: &mut BTreeSet<Key>,
    ) -> Result<CommandResult, CommandRefusal> {
        let known = self.nodes.get(&node).ok_or(CommandRefusal::UnknownNode(node))?;
        let mut obstacles = self.obstacles(node);
        if known.start != start {
            obstacles.push(RemovalObstacle::Returned);
        }
        refuse_if_any(node, obstacles)?;
        let unconfirmed: Vec<(ChunkId, ReplicaId)> = self.erasures_on(node).collect();
        let to_erase = unconfirmed.iter().map(|(_, replica)| replica.store);
        let stores: BTreeSet<StoreId> = known.stores.iter().copied().chain(to_erase).collect();
        for store in stores {
            let place = StoreLocation { node: NO_NODE, store };
            self.revoked.insert(place);
            changed.insert(Key::Revoked(place));
        }
        for (chunk, replica) in unconfirmed {
            self.take_erasure(chunk, replica);
            changed.insert(Key::Erase(chunk, replica));
        }
        if self.draining.remove(&node).is_some() {
            changed.insert(Key::Draining(node));
        }
        // Another node may get its number.
        self.clear_throttles(|throttle| throttle.node == node.0, changed);
        self.nodes.remove(&node);
        self.label_node(node, &Default::default(), changed);
        changed.insert(Key::Node(node));
        Ok(CommandResult::Done {})
    }
}
