//! Explains to operators why a chunk is degraded or being filled, which nodes it waits for, and what happens next.
//!
//! The same condition always yields the same text, so that chunks can be grouped by it. For blocked writes the text
//! comes from `describe.rs`.

use crate::describe::{ChunkHealth, StuckReason, health};
use crate::liveness::observe::Observations;
use crate::liveness::{Verdict, Verdicts};
use crate::place::ZoneSpace;
use crate::place::targets;
use crate::plan::space_search::replaceable_in_place;
use crate::state::ZoneState;
use crate::state::chunk::is_urgent;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use ashlar_types::message::cluster::{ReplicaState, SearchBudget};
use ashlar_types::{BLOCK_SIZE, ChunkConfig, NodeId, ReplicaId, Time};
use core::time::Duration;

pub use crate::liveness::progress::RemirrorProgress;

/// The recovery state of a chunk that is degraded or being filled (design.md section 7).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RemirrorState {
    /// The nodes of the missing replicas are expected back. Other nodes get replicas if they stay away.
    Waiting,
    /// A node with a former replica is back, and that replica catches up.
    Returning,
    /// The primary looks for another node.
    Searching,
    /// A replica is being filled.
    Filling,
    /// No other node can take a replica, or searches are limited in a large interruption or by an operator.
    Parked,
}

/// Why replicas of a chunk are missing or filled.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Remirror {
    /// Its recovery state.
    pub state: RemirrorState,
    /// In words.
    pub cause: String,
    /// Nodes that have to return, or to act.
    pub blocked_on: Vec<NodeId>,
    /// What happens next, and by whom.
    pub next_action: String,
}

/// The leader's view at the time of the request.
#[derive(Clone, Copy, Debug)]
pub struct RemirrorContext<'a> {
    /// The time of the request.
    pub now: Time,
    /// What is committed.
    pub state: &'a ZoneState,
    /// What it sees.
    pub seen: &'a Observations,
    /// Its verdicts about nodes.
    pub verdicts: &'a Verdicts,
    /// Room for more replicas.
    pub space: &'a ZoneSpace<'a>,
    /// The current search budget.
    pub search: SearchBudget,
    /// How much longer a large interruption delays non-urgent chunks, unless more nodes are lost.
    pub interrupted_for: Option<Duration>,
}

impl RemirrorContext<'_> {
    /// The explanation for a chunk; none if it has all replicas and none is being filled.
    #[must_use]
    pub fn remirror(&self, config: &ChunkConfig) -> Option<Remirror> {
        if config.is_whole() && config.learners.is_empty() {
            return None;
        }
        let (state, blocked_on, next_action) =
            if config.learners.is_empty() { self.wait(config) } else { self.fill(config) };
        if let Some(StuckReason { cause, blocked_on, next_action }) = self.stuck(config) {
            let cause = format!("writes are blocked: {cause}");
            return Some(Remirror { state, cause, blocked_on, next_action });
        }
        Some(Remirror { state, cause: self.cause(config), blocked_on, next_action })
    }

    /// Why a chunk's writes are blocked, if they are. Also reports if they wait only for replicas and no node can take
    /// one.
    #[must_use]
    pub fn stuck(&self, config: &ChunkConfig) -> Option<StuckReason> {
        let health = health(config, self.state, self.seen, self.verdicts);
        let ChunkHealth::Stuck(mut stuck) = health else { return None };
        if self.is_only_short_of_replicas(config)
            && let (RemirrorState::Parked, away, next_action) = self.wait(config)
        {
            stuck.next_action = next_action;
            if !away.is_empty() {
                stuck.blocked_on = away;
            }
        }
        Some(stuck)
    }

    /// Whether writes need more replicas, none is being filled, and nothing is wrong with the primary.
    fn is_only_short_of_replicas(&self, config: &ChunkConfig) -> bool {
        let serves = match self.verdicts.get(&config.primary.node) {
            None | Some(Verdict::Dead { .. } | Verdict::Hidden { .. }) => false,
            Some(Verdict::Up { .. } | Verdict::Relayed { .. } | Verdict::Unknown { .. }) => {
                !self.state.is_store_gone(config.primary)
                    && !self.seen.reports_unusable(config.chunk, config.primary, config.epoch)
            }
        };
        serves
            && !config.may_acknowledge()
            && config.learners.is_empty()
            && self.state.is_settled(config)
    }

    /// An estimate: how long it takes until other nodes get replicas, if the chunk waits for nodes that are away or
    /// for the end of a large interruption; or until its replicas are in sync, if they are being filled.
    #[must_use]
    pub fn left(&self, config: &ChunkConfig, state: RemirrorState) -> Option<Duration> {
        match state {
            RemirrorState::Waiting if self.state.awaits_maintenance(config) => None,
            RemirrorState::Waiting => self.window_left(config),
            RemirrorState::Filling => self.seen.remirrors.left(self.now, config),
            RemirrorState::Parked if !is_urgent(config) && !self.state.are_searches_stopped() => {
                self.interrupted_for
                    .map(|left| left.max(self.window_left(config).unwrap_or_default()))
            }
            RemirrorState::Returning | RemirrorState::Searching | RemirrorState::Parked => None,
        }
    }

    /// Upper bound on the remaining wait for absent nodes. The primary runs this timer, and restarts it with each new
    /// process.
    fn window_left(&self, config: &ChunkConfig) -> Option<Duration> {
        let primary = self.seen.node(config.primary.node)?;
        let since = self.seen.unrestored_since(config.chunk).max(primary.connection_changed);
        let window = primary.readopt_window;
        (!window.is_zero()).then(|| window.saturating_sub(self.now.since(since)))
    }

    /// Bytes that replicas being filled have received, by the last reports of their nodes. Less than the whole chunk
    /// may be enough: one that returns gets only what it lacks.
    #[must_use]
    pub fn copied_bytes(&self, config: &ChunkConfig) -> u64 {
        let blocks = |replica: &ReplicaId| match self.seen.report(config.chunk, *replica)?.state {
            ReplicaState::Filling { blocks_done } => Some(u64::from(blocks_done)),
            _other => None,
        };
        // Nodes also count retried copies, layers, and the holes after the volume's end.
        let bytes = |blocks: u64| self.state.bytes_of(config.chunk).min(blocks * BLOCK_SIZE as u64);
        config.learners.iter().filter_map(blocks).map(bytes).sum()
    }

    fn cause(&self, config: &ChunkConfig) -> String {
        if config.is_whole() {
            return "a replica is moving to another node; none is missing".into();
        }
        let (in_sync, wanted) = (config.in_sync.len(), config.copies_wanted);
        let mut lost: Vec<String> = config.stale.iter().map(|(lost, _)| self.lost(*lost)).collect();
        lost.sort();
        let others = if self.state.copies_target(config.chunk.volume).is_some() {
            "their number is changing"
        } else if in_sync + config.learners.len() >= usize::from(wanted) {
            "the others are being filled"
        } else {
            "the others are lost"
        };
        let lost = if lost.is_empty() { others.into() } else { lost.join(", ") };
        format!("{in_sync} of {wanted} replicas are in sync: {lost}")
    }

    fn has_lost_disk(&self, replica: ReplicaId) -> bool {
        self.state.is_store_gone(replica) || self.seen.is_storeless(replica.node)
    }

    fn lost(&self, replica: ReplicaId) -> String {
        let node = replica.node;
        if self.has_lost_disk(replica) {
            return format!("{node} has lost its disk");
        }
        let how = match self.verdicts.get(&node) {
            Some(Verdict::Dead { .. }) => "is dead",
            Some(Verdict::Unknown { .. }) | None => "is not responding",
            Some(Verdict::Up { cut: true }) => "is cut off from its peers",
            Some(Verdict::Up { .. } | Verdict::Hidden { .. } | Verdict::Relayed { .. }) => {
                "is behind"
            }
        };
        format!("{node} {how}")
    }

    /// A replica is being filled.
    fn fill(&self, config: &ChunkConfig) -> (RemirrorState, Vec<NodeId>, String) {
        let all: Vec<NodeId> = config.learners.iter().map(|replica| replica.node).collect();
        let silent: Vec<NodeId> = all.iter().copied().filter(|node| !self.follows(*node)).collect();
        let names: Vec<String> = all.iter().map(ToString::to_string).collect();
        let (primary, names) = (config.primary.node, names.join(", "));
        if silent.is_empty() {
            let next = format!("{primary} is copying data to {names}");
            return (RemirrorState::Filling, silent, next);
        }
        let next = format!("{primary} resumes copying to {names}, or picks another node");
        (RemirrorState::Filling, silent, next)
    }

    /// A replica is missing, but none is being filled.
    fn wait(&self, config: &ChunkConfig) -> (RemirrorState, Vec<NodeId>, String) {
        let may_return = config.stale.iter().map(|(replica, _)| *replica);
        let may_return = may_return.filter(|replica| {
            !self.has_lost_disk(*replica) && self.state.siblings_in(config, replica.node) == 0
        });
        let (back, away): (Vec<NodeId>, Vec<NodeId>) =
            may_return.map(|replica| replica.node).partition(|node| self.follows(*node));
        let primary = config.primary.node;
        if let Some(node) = back.first() {
            let next = format!("{primary} resyncs {node}");
            return (RemirrorState::Returning, Vec::new(), next);
        }
        if self.state.are_searches_stopped() {
            let next =
                "bring a node back online, or resume searches for space (`ashlar remirror limit`)";
            return (RemirrorState::Parked, away, next.into());
        }
        let not = targets::wanted(config, self.state, self.seen).not;
        let bytes = self.space.sizes.of_chunk(config.chunk);
        if self.state.awaits_maintenance(config) {
            let next = match self.space.fits(bytes, &not) {
                true => "resync when the node returns; rebuilds start when its maintenance ends",
                false => "resync when the node returns; no other node can take a replica",
            };
            return (RemirrorState::Waiting, away, next.into());
        }
        let urgent = is_urgent(config);
        if self.search.only_urgent && !urgent {
            let next =
                "waiting for the nodes to return; rebuilds start when the large interruption ends";
            return (RemirrorState::Parked, away, next.into());
        }
        let target =
            if self.space.fits(bytes, &not) || urgent && self.space.fits_in_margin(bytes, &not) {
                "another node".into()
            } else if let Some(lost) = replaceable_in_place(config, self.state, self.seen)
                .find(|lost| self.space.fits_on(lost.node, bytes))
            {
                format!("another disk of {}", lost.node)
            } else {
                let next = "no other node can take a replica (see `ashlar place explain`): bring a \
                        node back online or add one";
                return (RemirrorState::Parked, away, next.into());
            };
        if !urgent && self.space.is_reserved_for(config.chunk.volume, bytes) {
            let next = "the remaining space is reserved for chunks with a single replica: bring a \
                        node back online or add one";
            return (RemirrorState::Parked, away, next.into());
        }
        if urgent || away.is_empty() || self.window_left(config) == Some(Duration::ZERO) {
            // Only the primary knows whether it backs off now. A search that succeeds ends this state at once, so
            // whoever reads this is most likely looking at such a pause.
            let next = format!(
                "{primary} rebuilds the replica on {target}; after failed attempts it pauses for \
                 up to a minute"
            );
            return (RemirrorState::Searching, Vec::new(), next);
        }
        let next = "resync if the nodes return within `readopt_window_seconds`, otherwise rebuild \
                    on other nodes";
        (RemirrorState::Waiting, away, next.into())
    }

    fn follows(&self, node: NodeId) -> bool {
        self.verdicts.get(&node).is_some_and(Verdict::can_follow)
    }
}
