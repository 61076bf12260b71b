//! How many replicas of each node are at each stage of a move, by their configurations alone.

use crate::state::chunk::has_spare;
use alloc::collections::BTreeMap;
use ashlar_types::{ChunkConfig, NodeId};

/// The stage of one replica's move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveStage {
    /// It can begin, and waits for its turn.
    Due,
    /// It is under way.
    Moving,
    /// The replica is being filled itself.
    Filled,
    /// Other replicas of the chunk are missing, and come first.
    Needed,
    /// The primary cannot copy it now.
    NoSource,
    /// No other node can take it.
    NoSpace,
}

/// The move stage of a node's replica of a chunk, from the configuration alone.
pub(crate) fn stage_from_config(config: &ChunkConfig, node: NodeId) -> MoveStage {
    let is_stale = config.stale.iter().any(|(replica, _)| replica.node == node);
    let is_filled_elsewhere = config.learners.iter().any(|replica| replica.node != node);
    if has_spare(config) || is_filled_elsewhere || (is_stale && config.is_whole()) {
        return MoveStage::Moving;
    }
    if config.learners.iter().any(|replica| replica.node == node) {
        return MoveStage::Filled;
    }
    // An absent replica is not awaited: it is the reason the chunk is degraded, and is rebuilt elsewhere.
    if config.is_whole() || is_stale { MoveStage::Due } else { MoveStage::Needed }
}

/// A node's replica counts by move stage, from the configurations alone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StageCounts {
    /// They can begin, if the primary can copy and there is room.
    pub(crate) due: u32,
    /// They are under way.
    pub(crate) moving: u32,
    /// They cannot begin.
    pub(crate) blocked: u32,
}

impl StageCounts {
    const fn of(&mut self, stage: MoveStage) -> &mut u32 {
        match stage {
            MoveStage::Due => &mut self.due,
            MoveStage::Moving => &mut self.moving,
            MoveStage::Filled | MoveStage::Needed | MoveStage::NoSource | MoveStage::NoSpace => {
                &mut self.blocked
            }
        }
    }
}

/// These counts for each node, by the node of the primary that has to copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stages(BTreeMap<(NodeId, NodeId), StageCounts>);

impl Stages {
    pub(crate) const fn new() -> Self {
        Self(BTreeMap::new())
    }

    pub(crate) fn add(&mut self, config: &ChunkConfig) {
        for node in config.replicas().map(|replica| replica.node) {
            let counts = self.0.entry((node, config.primary.node)).or_default();
            *counts.of(stage_from_config(config, node)) += 1;
        }
    }

    /// Removes empty entries, so that equal states compare equal whatever their history.
    pub(crate) fn remove(&mut self, config: &ChunkConfig) {
        for node in config.replicas().map(|replica| replica.node) {
            let pair = (node, config.primary.node);
            let Some(counts) = self.0.get_mut(&pair) else {
                unreachable!("the replica on {node} was not counted")
            };
            let count = counts.of(stage_from_config(config, node));
            debug_assert!(*count > 0, "the replica on {node} was counted in another stage");
            *count = count.saturating_sub(1);
            if *counts == StageCounts::default() {
                self.0.remove(&pair);
            }
        }
    }

    /// Those of a node, each with the node that has to copy.
    pub(crate) fn on(&self, node: NodeId) -> impl Iterator<Item = (NodeId, StageCounts)> {
        let with = |primary| (node, NodeId(primary));
        let of_node = self.0.range(with(0)..=with(u32::MAX));
        of_node.map(|((_, primary), counts)| (*primary, *counts))
    }
}
