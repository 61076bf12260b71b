//! Draining: moves all replicas off a node at an operator's request (decisions/0014).
//!
//! Only a mark is committed: the node takes no new replicas, and the leader moves its replicas away one at a time
//! (`moves.rs`). There is no list of steps to lose: the configurations show the progress, so a new leader continues
//! where the last one stopped. The mark stays until an operator cancels it, even when the node is empty.
//!
//! Before setting the mark, the leader checks that the drain can finish ([`check`]). It rejects the drain if a chunk
//! would have fewer than `copies_min` in sync without the node, or if no other node has space for a replica.

use crate::liveness::Verdicts;
use crate::liveness::observe::Observations;
use crate::place::targets;
use crate::place::{RejectedNode, WantedReplica, ZoneSpace};
use crate::plan::stages::{MoveStage, cause, copy_blocked_reason, stage};
use crate::state::ZoneState;
pub use crate::state::draining::DrainRecord;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use ashlar_types::{ByteSize, ChunkConfig, ChunkId, NodeId};
use thiserror::Error;

/// Most blocked chunks that are named with the cause.
const BLOCKED_NAMED_MAX: usize = 100;
/// Most replicas examined individually to report a drain's progress: a few milliseconds of work.
const LOOKS_MAX: usize = 1_024;

/// Why a drain is rejected.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum DrainRefusal {
    /// Too few would be in sync without it.
    #[error(
        "chunk {chunk} has {in_sync} of {copies_wanted} replicas in sync; draining {node} would \
         leave fewer than the {copies_min} needed for writes"
    )]
    BelowMinimum {
        /// The node.
        node: NodeId,
        /// The first such chunk.
        chunk: ChunkId,
        /// Replicas in sync now.
        in_sync: usize,
        /// Replicas that are wanted.
        copies_wanted: u8,
        /// Replicas that writes need.
        copies_min: u8,
    },
    /// No other node can take its replicas, or those that are missing.
    #[error("no other node can take the replica of chunk {chunk} ({}) on {node}", ByteSize(*bytes))]
    NoHome {
        /// The node.
        node: NodeId,
        /// The first chunk that finds no place.
        chunk: ChunkId,
        /// What it needs.
        bytes: u64,
        /// Why each node does not qualify.
        candidates: Vec<RejectedNode>,
    },
}

/// What a drain will move.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpectedMoves {
    /// Replicas that need a new node.
    pub copies: u32,
    /// Their total size.
    pub bytes: u64,
}

/// A replica that does not move now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockedReplica {
    /// Its chunk.
    pub chunk: ChunkId,
    /// Why, and what will let it move.
    pub cause: alloc::string::String,
}

/// The progress of a node's drain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DrainProgress {
    /// Replicas of every kind that it still holds.
    pub replicas: u32,
    /// Of these: being copied elsewhere, or about to leave.
    pub moving: u32,
    /// Of these: they cannot move now.
    pub blocked: u32,
    /// Some of those, with the reasons.
    pub named: Vec<BlockedReplica>,
    /// Dropped replicas on working stores whose erasure it has not confirmed yet.
    pub erasing: u32,
}

/// Whether a node can be drained, in this leader's view; `space` covers all nodes. Chunks on nodes that are already
/// draining, and degraded chunks, must also find space without this node, as it may be the target they are waiting for.
/// If there is ample space for all of them, no chunk is examined.
///
/// # Errors
/// The first chunk that prevents the drain.
pub fn check(
    node: NodeId,
    state: &ZoneState,
    space: ZoneSpace<'_>,
) -> Result<ExpectedMoves, DrainRefusal> {
    check_together(node, &[], state, space)
}

/// The same if other nodes are drained with it, such as the rest of its host.
///
/// # Errors
/// The first chunk that prevents the drain.
pub fn check_together(
    node: NodeId,
    others: &[NodeId],
    state: &ZoneState,
    space: ZoneSpace<'_>,
) -> Result<ExpectedMoves, DrainRefusal> {
    let (leave, space) = (leaving(node, others, state), space.without(others, "it is drained too"));
    if let Some(config) = first_below_minimum(node, state) {
        return Err(DrainRefusal::BelowMinimum {
            node,
            chunk: config.chunk,
            in_sync: config.in_sync.len(),
            copies_wanted: config.copies_wanted,
            copies_min: config.copies_min,
        });
    }
    let (expected, needed) = needs(node, &leave, state, &space);
    if !has_ample_space(node, needed.max(1), state, &space) {
        place_replicas(node, &leave, state, space)?;
    }
    Ok(expected)
}

/// These nodes, and those that are drained already.
fn leaving(node: NodeId, others: &[NodeId], state: &ZoneState) -> BTreeSet<NodeId> {
    state.draining().map(|record| record.node).chain(others.iter().copied()).chain([node]).collect()
}

/// The first chunk that lacks a replica, and would have fewer in sync than writes need without the one on a node.
fn first_below_minimum(node: NodeId, state: &ZoneState) -> Option<&ChunkConfig> {
    let is_below = |config: &&ChunkConfig| config.in_sync.len() <= usize::from(config.copies_min);
    let first = |in_sync: &BTreeSet<ChunkId>| {
        let short = in_sync.intersection(state.short());
        short.filter_map(|chunk| state.config(*chunk)).find(is_below)
    };
    state.in_sync_on(node).filter_map(first).min_by_key(|config| config.chunk)
}

/// What a drain of the node moves, and an upper bound on the bytes that then need a new place.
fn needs(
    node: NodeId,
    leave: &BTreeSet<NodeId>,
    state: &ZoneState,
    space: &ZoneSpace<'_>,
) -> (ExpectedMoves, u64) {
    let (copies, bytes) = (count(state.replicas_on(node)), space.sizes.on_node(node));
    let mut expected = ExpectedMoves { copies, bytes };
    let mut needed: u64 = leave.iter().map(|one| space.sizes.on_node(*one)).sum();
    // Every other chunk has exactly its wanted number of replicas, and needs a new place for each that leaves.
    for config in uneven_configs(state) {
        let (hosts, bytes) =
            (placements_needed(config, leave, state), space.sizes.of_chunk(config.chunk));
        needed += bytes * hosts as u64;
        if hosts == 0 && config.replicas().any(|replica| replica.node == node) {
            expected.copies = expected.copies.saturating_sub(1);
            expected.bytes = expected.bytes.saturating_sub(bytes);
        }
    }
    (expected, needed)
}

/// Chunks that name more or fewer replicas than are wanted. A stale one whose host has another does not count.
fn uneven_configs(state: &ZoneState) -> impl Iterator<Item = &ChunkConfig> {
    let shares_a_host = |config: &&ChunkConfig| {
        let wanted = usize::from(config.copies_wanted);
        config.replicas().count() == wanted
            && state.hosts_of(config.replicas().map(|replica| replica.node)).len() < wanted
    };
    let degraded = state.has_shared_hosts().then(|| state.degraded_configs());
    state.configs_with_wrong_count().chain(degraded.into_iter().flatten().filter(shares_a_host))
}

/// Whether there is so much free space that replicas need not be placed one by one.
fn has_ample_space(node: NodeId, needed: u64, state: &ZoneState, space: &ZoneSpace<'_>) -> bool {
    let largest = state.volumes().map(|volume| volume.geometry.chunk_bytes()).max();
    let copies = state.volumes().map(|volume| usize::from(volume.copies_wanted)).max();
    let others = copies.unwrap_or(0).saturating_sub(1);
    let classes: BTreeSet<_> =
        state.classed_volumes().map(|(_, class)| class).chain([""]).collect();
    classes.into_iter().all(|class| {
        space.clone().of_class(class).has_ample_space(needed, largest.unwrap_or(0), others, node)
    })
}

/// Finds a place for each replica that needs one. Takes a second for a quarter of a million replicas.
///
/// # Errors
/// If a replica has no place.
pub fn check_replicas_placeable(
    node: NodeId,
    state: &ZoneState,
    space: ZoneSpace<'_>,
) -> Result<(), DrainRefusal> {
    place_replicas(node, &leaving(node, &[], state), state, space)
}

fn place_replicas(
    node: NodeId,
    leave: &BTreeSet<NodeId>,
    state: &ZoneState,
    mut space: ZoneSpace<'_>,
) -> Result<(), DrainRefusal> {
    let mut chunks: BTreeSet<ChunkId> =
        leave.iter().flat_map(|node| state.chunks_of_node(*node)).collect();
    chunks.extend(uneven_configs(state).map(|config| config.chunk));
    for config in chunks.into_iter().filter_map(|chunk| state.config(chunk)) {
        let (chunk, bytes) = (config.chunk, space.sizes.of_chunk(config.chunk));
        let mut not = state.nodes_beside(staying(config, leave));
        not.extend(targets::holders(config, state).into_iter().chain([node]));
        not.extend(state.outside_class(state.class_of(chunk.volume)));
        let mut wanted = WantedReplica { bytes, not, ..WantedReplica::default() };
        for _ in 0..placements_needed(config, leave, state) {
            let Some(place) = space.claim_any_place(&wanted) else {
                let candidates = space.rejected(bytes, &wanted.not).collect();
                return Err(DrainRefusal::NoHome { node, chunk, bytes, candidates });
            };
            wanted.not.extend(state.nodes_beside([place.node]));
        }
    }
    Ok(())
}

/// The other nodes with a replica, in whatever state: one that is away may come back.
fn staying(config: &ChunkConfig, leave: &BTreeSet<NodeId>) -> impl Iterator<Item = NodeId> {
    config.replicas().map(|replica| replica.node).filter(|node| !leave.contains(node))
}

/// How many new places a chunk needs to do without these nodes.
fn placements_needed(config: &ChunkConfig, leave: &BTreeSet<NodeId>, state: &ZoneState) -> usize {
    let stays = state.hosts_of(staying(config, leave)).len();
    usize::from(config.copies_wanted).saturating_sub(stays)
}

/// The progress of a node's drain. It is polled constantly and a node may hold a quarter of a million replicas, so the
/// totals come from counters. Only the first replicas, and some of degraded chunks, are examined to name what is
/// blocked. Whether there is space for the rest is extrapolated from these.
#[must_use]
pub fn progress(
    node: NodeId,
    state: &ZoneState,
    seen: &Observations,
    verdicts: &Verdicts,
) -> DrainProgress {
    let mut progress = DrainProgress {
        replicas: count(state.replicas_on(node)),
        // Replicas on a store that is away cannot be erased now.
        erasing: count(state.awaited_erasure_count_on(node)),
        ..DrainProgress::default()
    };
    // Replicas that move in their turn if there is room for them.
    let mut due = 0;
    for (primary, copies) in state.stages_on(node) {
        let can_copy = copy_blocked_reason(primary, verdicts).is_none();
        progress.moving += copies.moving;
        progress.blocked += copies.blocked + if can_copy { 0 } else { copies.due };
        due += if can_copy { copies.due } else { 0 };
    }
    let is_here = |config: &&ChunkConfig| config.replicas().any(|replica| replica.node == node);
    let first = state.configs_of_node(node).take(LOOKS_MAX);
    let looked_at: BTreeMap<ChunkId, &ChunkConfig> = first
        .chain(state.degraded_configs().take(LOOKS_MAX).filter(is_here))
        .map(|config| (config.chunk, config))
        .collect();
    let space = ZoneSpace::of(state, seen, verdicts);
    let (mut with_room, mut without) = (0_u32, 0_u32);
    for (chunk, config) in looked_at {
        let stage = stage(config, node, state, seen, verdicts, &space);
        with_room += u32::from(stage == MoveStage::Due);
        without += u32::from(stage == MoveStage::NoSpace);
        if progress.named.len() < BLOCKED_NAMED_MAX
            && let Some(cause) = cause(stage, config, node, state, seen, verdicts, &space)
        {
            progress.named.push(BlockedReplica { chunk, cause });
        }
    }
    let without_room = u64::from(due) * u64::from(without);
    let without_room = without_room.checked_div(u64::from(with_room + without));
    progress.blocked += u32::try_from(without_room.unwrap_or(0)).unwrap_or(u32::MAX);
    progress
}

fn count(replicas: usize) -> u32 {
    u32::try_from(replicas).unwrap_or(u32::MAX)
}
