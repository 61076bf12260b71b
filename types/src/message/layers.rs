//! What the leader asks of the primaries of a layered volume, and what they answer. Neither is relayed.

use super::cut::wire_enum;
use crate::codec::{BufMut, CodecError, Reader, Wire};
use crate::layers::BaseLink;
use crate::{ChunkId, ChunkIndex, Generation, VolumeId};
use alloc::vec::Vec;
use core::time::Duration;

/// Longest pause of writes for a local snapshot.
pub const LAYER_HOLD_MAX: Duration = Duration::from_secs(1);

/// An order for some chunks of a volume. It replaces their last one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LayerOrder {
    /// The volume.
    pub volume: VolumeId,
    /// The chunks whose primary the node is.
    pub chunks: Vec<ChunkIndex>,
    /// The leader's term and a count, which reports repeat.
    pub round: (u64, u64),
    /// What to do.
    pub step: LayerStep,
}

/// What a primary does with its table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LayerStep {
    /// Drops the names up to `upto` that are not listed, and merges what is left without one.
    Keep {
        /// The names.
        names: Vec<u64>,
        /// Later ones may be unknown to the sender.
        upto: u64,
    },
    /// Stores the table, so that the steps that follow need no space.
    Prepare {
        /// The coming name. A chunk that has passed it, unknown to a rescued leader, answers `Broken`.
        name: u64,
        /// The snapshot of a revert.
        needs: Option<u64>,
    },
    /// Pauses writes. It is sent once, to one node: a second pause would pass for an unbroken one.
    Hold {
        /// The coming snapshot.
        name: u64,
    },
    /// Names the head, unless a write has begun since that pause.
    Freeze {
        /// The snapshot.
        name: u64,
    },
    /// Names the head, and begins a new one on an earlier snapshot.
    Revert {
        /// The snapshot that undoes it.
        name: u64,
        /// The earlier one.
        to: u64,
        /// How many chunks that has. Later ones become empty.
        chunks: u32,
        /// Only under this generation, which no client has.
        generation: Generation,
    },
    /// Like `Keep`. Then stores the table and the masks twice, and records the base. From feature level 5, like the steps
    /// that follow.
    KeepAndProtect {
        /// As in `Keep`.
        names: Vec<u64>,
        /// As in `Keep`.
        upto: u64,
        /// The base, if the volume is a linked clone.
        link: Option<BaseLink>,
    },
    /// Records that a flattening has copied all data of the base.
    Seal {},
    /// Answers with the base that the table records.
    FindLink {},
}

/// A chunk's answer to an order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LayerReport {
    /// The chunk.
    pub chunk: ChunkId,
    /// That of the order.
    pub round: (u64, u64),
    /// How it ended.
    pub outcome: LayerOutcome,
    /// The snapshots that the order lists and the table lacks.
    pub lacks: Vec<u64>,
}

/// How an order ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LayerOutcome {
    /// It is carried out.
    Done,
    /// The same, and layers are still to be merged or protected.
    Merging,
    /// The pause has not lasted.
    Broken,
    /// Every lane is in use.
    NoLane,
    /// A store has no space for the table.
    NoSpace,
    /// The answer to `FindLink` of a table that records a base.
    Linked {
        /// The base that the table names.
        link: BaseLink,
    },
}

wire_enum! {
    LayerStep {
        0 Keep { names, upto }
        1 Prepare { name, needs }
        2 Hold { name }
        3 Freeze { name }
        4 Revert { name, to, chunks, generation }
        5 KeepAndProtect { names, upto, link }
        6 Seal {}
        7 FindLink {}
    }
    LayerOutcome { 0 Done {} 1 Merging {} 2 Broken {} 3 NoLane {} 4 NoSpace {} 5 Linked { link } }
}

crate::wire_struct! {
    LayerOrder { volume, chunks, round, step }
    LayerReport { chunk, round, outcome, lacks }
}
