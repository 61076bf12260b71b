//! Health of volumes and chunks: whole, degraded or stuck, with the cause (invariant 10).

pub mod events;
pub mod failover;
pub mod filter;
pub mod incidents;
pub mod networks;
pub mod outages;
pub mod partitions;
pub mod quarantine;
pub mod remirror;
mod rescue;

use crate::liveness::observe::Observations;
use crate::liveness::{Verdict, Verdicts};
use crate::state::index::{StoreContent, chunks_of};
use crate::state::{VolumeRecord, ZoneState};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use ashlar_types::message::cluster::ReplicaState;
use ashlar_types::{ChunkConfig, ChunkId, Generation, NodeId, VolumeId};
use core::ops::RangeBounds;

/// How chunks are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HealthCounts {
    /// All.
    pub total: u32,
    /// As many in sync as wanted.
    pub whole: u32,
    /// Fewer, but writes continue.
    pub degraded: u32,
    /// Writes cannot proceed.
    pub stuck: u32,
}

/// The health of one chunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChunkHealth {
    /// As many in sync as wanted.
    Whole,
    /// Fewer, but writes continue.
    Degraded,
    /// Writes cannot proceed.
    Stuck(StuckReason),
}

/// Why a chunk is stuck.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StuckReason {
    /// In words.
    pub cause: String,
    /// Nodes that must come back, or act.
    pub blocked_on: Vec<NodeId>,
    /// What happens next, and by whom.
    pub next_action: String,
}

fn contained() -> StuckReason {
    StuckReason {
        cause: "the volume has crashed processes, and is contained".into(),
        blocked_on: Vec::new(),
        next_action: "see ZONE_POISON in `ashlar health`".into(),
    }
}

/// The health of a chunk, as this leader sees it.
#[must_use]
pub fn health(
    config: &ChunkConfig,
    state: &ZoneState,
    seen: &Observations,
    verdicts: &Verdicts,
) -> ChunkHealth {
    if seen.contained.contains(&config.chunk.volume)
        && state.recycled(config.chunk.volume).is_none()
    {
        return ChunkHealth::Stuck(contained());
    }
    if !state.is_settled(config) {
        return ChunkHealth::Stuck(rescue::unsettled(config, state, seen));
    }
    let primary = config.primary;
    let usable = |node: NodeId| verdicts.get(&node).is_some_and(Verdict::is_usable);
    let in_sync = config.in_sync.len();
    // An unknown state does not count as stuck: a new leader has not heard from nodes yet, and a
    // node that only the control plane cannot reach goes on serving.
    if verdicts.get(&primary.node).is_none_or(Verdict::is_dead) {
        let others = intact_secondaries(config, state, seen);
        let cause = verdicts.get(&primary.node).map_or("it never registered", Verdict::cause);
        let next_action = if others.iter().any(|node| usable(*node)) {
            "failover to another in-sync replica once the primary is declared dead".into()
        } else if others.is_empty() && in_sync > 1 {
            "bring the primary back online: the other in-sync replicas have lost part of the chunk"
                .into()
        } else {
            "bring the primary or an in-sync secondary back online".into()
        };
        let cause = format!("the primary on {} is unavailable: {cause}", primary.node);
        let blocked_on = core::iter::once(primary.node).chain(others).collect();
        return ChunkHealth::Stuck(StuckReason { cause, blocked_on, next_action });
    }
    if let Some(verdict @ Verdict::Hidden { .. }) = verdicts.get(&primary.node) {
        let next_action = if in_sync > usize::from(config.copies_min) {
            "failover to an in-sync replica that clients can reach"
        } else {
            "restore the primary network, or wait until another replica is in sync for failover"
        };
        return ChunkHealth::Stuck(StuckReason {
            cause: format!("clients cannot reach the primary: {}", verdict.cause()),
            blocked_on: [primary.node].into(),
            next_action: next_action.into(),
        });
    }
    // Its node is alive, so no other cause would be reported.
    if state.is_store_gone(primary) || seen.reports_unusable(config.chunk, primary, config.epoch) {
        return ChunkHealth::Stuck(lost_primary(config, state, seen, usable));
    }
    if in_sync < usize::from(config.copies_min) {
        return ChunkHealth::Stuck(too_few_in_sync_reason(config, verdicts));
    }
    let short: Vec<NodeId> = config
        .in_sync
        .iter()
        .filter(|r| seen.store(r.node, r.store).is_some_and(|it| state.stops_first_writes(it)))
        .map(|replica| replica.node)
        .collect();
    let opening = seen
        .report(config.chunk, primary)
        .is_some_and(|report| report.state == ReplicaState::Opening);
    // Opening a term can also wait for space.
    let all_answer = config.secondaries().all(|replica| usable(replica.node));
    if !short.is_empty() && (!opening || all_answer) {
        return ChunkHealth::Stuck(no_space(short));
    }
    if opening {
        return ChunkHealth::Stuck(StuckReason {
            cause: "the primary is taking over".into(),
            blocked_on: config.secondaries().map(|replica| replica.node).collect(),
            next_action: "the primary contacts all in-sync replicas and removes unresponsive ones"
                .into(),
        });
    }
    if in_sync < usize::from(config.copies_wanted) {
        ChunkHealth::Degraded
    } else {
        ChunkHealth::Whole
    }
}

fn intact_secondaries(config: &ChunkConfig, state: &ZoneState, seen: &Observations) -> Vec<NodeId> {
    config
        .secondaries()
        .filter(|replica| !seen.reports_unusable(config.chunk, *replica, config.epoch))
        .filter(|replica| !state.is_store_gone(*replica))
        .map(|replica| replica.node)
        .collect()
}

/// Fewer in sync than writes need.
fn too_few_in_sync_reason(config: &ChunkConfig, verdicts: &Verdicts) -> StuckReason {
    let cause = format!("{} in sync, {} needed to write", config.in_sync.len(), config.copies_min);
    let stale = config.stale.iter().map(|(replica, _)| replica.node);
    let begun: Vec<NodeId> =
        config.learners.iter().map(|replica| replica.node).chain(stale).collect();
    if !begun.is_empty() {
        let next_action = "the primary resyncs a stale replica or rebuilds a lost one".into();
        return StuckReason { cause, blocked_on: begun, next_action };
    }
    let (there, away): (Vec<_>, Vec<_>) = verdicts
        .iter()
        .filter(|(node, _)| **node != config.primary.node)
        .partition(|(_, verdict)| verdict.is_usable());
    if there.is_empty() && !away.is_empty() {
        return StuckReason {
            cause: format!("{cause}, and no other node is up"),
            blocked_on: away.into_iter().map(|(node, _)| *node).collect(),
            next_action: "bring a node back online or add one; a replica is then rebuilt on it"
                .into(),
        };
    }
    StuckReason {
        cause,
        blocked_on: [config.primary.node].into(),
        next_action: "the primary searches for a node with free space and rebuilds a replica there"
            .into(),
    }
}

/// Stores that every write needs are full (design.md section 8). Reads and overwrites continue.
fn no_space(mut short: Vec<NodeId>) -> StuckReason {
    // Sorted, so that the text does not depend on which node is primary and `status` shows one line.
    short.sort_unstable();
    let names: Vec<String> = short.iter().map(|node| format!("{node}")).collect();
    StuckReason {
        cause: format!("out of space: the disk of {} is full", names.join(", ")),
        blocked_on: short,
        next_action: "add a disk, or free space by trimming, or deleting volumes or local snapshots; writes to \
             unwritten ranges then resume"
            .into(),
    }
}

/// The primary's store is gone, or the primary reports that it has lost part of the chunk.
fn lost_primary(
    config: &ChunkConfig,
    state: &ZoneState,
    seen: &Observations,
    usable: impl Fn(NodeId) -> bool,
) -> StuckReason {
    let says = seen.report(config.chunk, config.primary).map(|report| report.state);
    if config.in_sync.len() == 1 && says == Some(ReplicaState::Stale) {
        return rolled_back(config);
    }
    let whole = intact_secondaries(config, state, seen);
    let lost = if state.is_store_gone(config.primary) { "all" } else { "part" };
    let cause = format!("the store of {} has lost {lost} of the chunk", config.primary.node);
    if whole.is_empty() {
        if let Some(reason) = rescue::erased(config, state, seen) {
            return reason;
        }
        return StuckReason {
            cause: format!("{cause}, as have all other in-sync replicas"),
            blocked_on: config.in_sync.iter().map(|replica| replica.node).collect(),
            next_action: "no replica is known to be intact: see `ashlar volume salvage --dry-run`"
                .into(),
        };
    }
    let next_action = if whole.iter().any(|node| usable(*node)) {
        "failover to another in-sync replica".into()
    } else {
        "bring an in-sync secondary back online".into()
    };
    StuckReason { cause, blocked_on: whole, next_action }
}

/// The only in-sync replica has stopped, because a stale one has committed writes that it lacks (decisions/0027).
fn rolled_back(config: &ChunkConfig) -> StuckReason {
    let node = config.primary.node;
    StuckReason {
        cause: format!(
            "a stale replica has committed writes that the primary on {node} lacks: a disk was \
             restored from a snapshot or has lost writes"
        ),
        blocked_on: [node].into(),
        next_action: if config.stale.is_empty() && !config.learners.is_empty() {
            format!(
                "restart {node} to continue with its older data: a salvage cannot use the newer \
                 replica, which is listed as a learner (see docs/operate/nodes.md)"
            )
        } else {
            format!(
                "start all nodes with its stale replicas, then `ashlar volume salvage --from` the \
                 last node that the log of {node} names as newer; this drops writes made since the \
                 restore (see docs/operate/nodes.md)"
            )
        },
    }
}

/// Counts a volume's chunks by health.
#[must_use]
pub fn volume_counts(
    volume: VolumeId,
    state: &ZoneState,
    seen: &Observations,
    verdicts: &Verdicts,
) -> HealthCounts {
    let stuck = stuck_chunks_in(chunks_of(volume), state, seen, verdicts);
    volume_counts_by(volume, state, &stuck)
}

/// The same, given the stuck chunks. For many volumes at a time.
#[must_use]
pub fn volume_counts_by(
    volume: VolumeId,
    state: &ZoneState,
    stuck: &BTreeSet<ChunkId>,
) -> HealthCounts {
    let count = |chunks: usize| u32::try_from(chunks).unwrap_or(u32::MAX);
    let of_it = || stuck.range(chunks_of(volume));
    let short_and_stuck = of_it().filter(|chunk| state.is_short(**chunk)).count();
    let degraded = count(state.short_of(volume).count().saturating_sub(short_and_stuck));
    let (total, stuck) = (state.chunk_count(volume), count(of_it().count()));
    HealthCounts { total, whole: total.saturating_sub(stuck + degraded), degraded, stuck }
}

/// All chunks that are stuck.
#[must_use]
pub fn stuck_chunks(
    state: &ZoneState,
    seen: &Observations,
    verdicts: &Verdicts,
) -> BTreeSet<ChunkId> {
    stuck_chunks_in(.., state, seen, verdicts)
}

/// The given chunks that [`health`] finds stuck. Most causes apply to all chunks in which a store has a given role, so
/// few chunks are examined individually. This runs every second, and for each status request.
fn stuck_chunks_in(
    range: impl RangeBounds<ChunkId> + Clone,
    state: &ZoneState,
    seen: &Observations,
    verdicts: &Verdicts,
) -> BTreeSet<ChunkId> {
    let mut stuck: Vec<ChunkId> = Vec::new();
    let mut add = |chunks: &BTreeSet<ChunkId>| stuck.extend(chunks.range(range.clone()));
    for (node, store, held) in state.held() {
        let is_away = match verdicts.get(&node) {
            None | Some(Verdict::Dead { .. } | Verdict::Hidden { .. }) => true,
            Some(Verdict::Up { .. } | Verdict::Relayed { .. } | Verdict::Unknown { .. }) => {
                state.is_gone(node, store)
            }
        };
        let is_full = seen.store(node, store).is_some_and(|it| state.stops_first_writes(it));
        if is_away || is_full {
            add(&held.leads);
        }
        if is_full {
            add(&held.follows);
        }
    }
    add(&state.unsettled);
    add(state.blocked());
    let is_unusable = |chunk: ChunkId| {
        let config = state.config(chunk);
        config.is_some_and(|config| seen.reports_unusable(chunk, config.primary, config.epoch))
    };
    let contained = seen.contained.iter().filter(|id| state.recycled(**id).is_none());
    let first = |id: VolumeId| ChunkId { volume: id, index: ashlar_types::ChunkIndex(0) };
    stuck.extend(
        contained
            .filter(|id| range.contains(&first(**id)))
            .flat_map(|id| state.volume_configs(*id))
            .map(|config| config.chunk),
    );
    let unready = seen.unready_primaries(range);
    let unready = unready.filter(|(c, says)| *says == ReplicaState::Opening || is_unusable(*c));
    stuck.extend(unready.map(|(chunk, _)| chunk));
    stuck.into_iter().collect()
}

/// Whether an attachment is safe: in each chunk an in-sync replica has durably adopted its generation, and every write
/// needs all of these; or an operator has stated that no other client writes.
#[must_use]
pub fn is_attach_safe(
    volume: &VolumeRecord,
    generation: Generation,
    state: &ZoneState,
    seen: &Observations,
) -> bool {
    state.fenced(volume.id).is_some()
        || seen.without_adoption(state, volume.id, generation).next().is_none()
}

/// Nodes that an attach call waits for until it is safe: those with in-sync replicas of chunks of which none has
/// durably adopted the generation yet.
#[must_use]
pub fn attach_blocked_on(
    volume: &VolumeRecord,
    generation: Generation,
    state: &ZoneState,
    seen: &Observations,
) -> BTreeSet<NodeId> {
    if is_attach_safe(volume, generation, state, seen) {
        return BTreeSet::new();
    }
    // There may be 65,536, none yet reported to a new leader, so derive the nodes from the per-store index.
    let waiting: BTreeSet<ChunkId> = seen.without_adoption(state, volume.id, generation).collect();
    let is_waited_for = |held: &StoreContent| {
        let in_sync = [&held.leads, &held.follows].into_iter();
        let mut of_volume = in_sync.flat_map(|chunks| chunks.range(chunks_of(volume.id)));
        of_volume.any(|chunk| waiting.contains(chunk))
    };
    state.held().filter_map(|(node, _, held)| is_waited_for(held).then_some(node)).collect()
}

/// What blocks the current attachment of a volume, and what to do about it.
#[must_use]
pub fn attach_stuck(
    volume: &VolumeRecord,
    state: &ZoneState,
    seen: &Observations,
) -> Option<StuckReason> {
    volume.attachment.as_ref()?;
    let blocked_on = attach_blocked_on(volume, volume.generation, state, seen);
    if blocked_on.is_empty() {
        return None;
    }
    let chunks = seen.without_adoption(state, volume.id, volume.generation).count();
    let name = if volume.name.is_empty() { format!("{}", volume.id) } else { volume.name.clone() };
    Some(StuckReason {
        cause: format!(
            "no in-sync replica of {chunks} chunks has confirmed generation {}: a previous client \
             could still write there",
            volume.generation
        ),
        blocked_on: blocked_on.into_iter().collect(),
        next_action: format!(
            "bring those nodes back online; or, if the previous client can never write again, \
             `ashlar attach {name} --force --old-client-fenced`; or, if the nodes are permanently \
             lost, `ashlar volume salvage {name}`"
        ),
    })
}
