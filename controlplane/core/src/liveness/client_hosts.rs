//! Where clients run, so that their chunks can follow them (`plan/locality.rs`).
//!
//! Each says so every few seconds, so nothing is committed, and a new leader learns it anew.

use crate::state::ZoneState;
use alloc::collections::{BTreeMap, BTreeSet};
use ashlar_types::{ChunkConfig, ChunkId, ChunkIndex, Generation, NodeId, Time, VolumeId};
use core::ops::Bound;
use core::time::Duration;

/// Nothing moves for a client that stays for less.
pub const FOLLOW_AFTER: Duration = Duration::from_secs(60);
/// A client that has missed three calls must stay as long again.
const SILENT_AFTER: Duration = Duration::from_secs(20);
/// What has followed a client stays while its host reboots.
const GONE_AFTER: Duration = Duration::from_secs(600);
/// Most nodes of one host that count.
const NODES_MAX: usize = 64;

/// Where the client of a volume runs.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientHost {
    /// The nodes on its host.
    pub nodes: BTreeSet<NodeId>,
    /// It asks for a replica of each chunk there.
    pub wants_replicas: bool,
    /// When chunks begin to follow it.
    pub due: Time,
    generation: Generation,
    heard: Time,
}

impl ClientHost {
    /// The node of this host that has a chunk or is getting it; the primary first.
    pub(crate) fn holder_of(&self, config: &ChunkConfig) -> Option<NodeId> {
        let replicas = [&config.primary].into_iter().chain(&config.in_sync).chain(&config.learners);
        replicas.map(|replica| replica.node).find(|node| self.nodes.contains(node))
    }
}

/// When and where the search for chunks without a local replica goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReplicaScan {
    pub(crate) at: Time,
    pub(crate) next: Option<ChunkId>,
}

/// The hosts of all clients that share one with a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientHosts {
    pub(crate) all: BTreeMap<VolumeId, ClientHost>,
    pub(crate) scan: ReplicaScan,
}

impl ClientHosts {
    pub(crate) const NONE: Self =
        Self { all: BTreeMap::new(), scan: ReplicaScan { at: Time::ZERO, next: None } };

    /// Records what the client that has a volume attached says. A regional cell follows zones instead.
    pub fn on_report(
        &mut self,
        now: Time,
        state: &ZoneState,
        id: VolumeId,
        nodes: &[u32],
        wants_replicas: bool,
    ) {
        let nodes = nodes.iter().take(NODES_MAX).map(|node| NodeId(*node));
        let nodes: BTreeSet<_> = nodes.filter(|node| state.node(*node).is_some()).collect();
        let same = self.of(id, state).filter(|known| known.nodes == nodes);
        let due = same.map_or(now + FOLLOW_AFTER, |known| known.due);
        match state.volume(id).map(|volume| volume.generation) {
            Some(generation) if (wants_replicas || !nodes.is_empty()) && !state.is_regional() => {
                self.all
                    .insert(id, ClientHost { nodes, wants_replicas, due, generation, heard: now })
            }
            _ => self.all.remove(&id),
        };
    }

    /// Stops following clients that no longer call.
    pub fn forget_silent(&mut self, now: Time) {
        self.all.retain(|_, host| {
            if now.since(host.heard) >= SILENT_AFTER {
                host.due = now + FOLLOW_AFTER;
            }
            now.since(host.heard) < GONE_AFTER
        });
    }

    /// The host of a volume's present client. A detach raises the generation too.
    #[must_use]
    pub fn of(&self, id: VolumeId, state: &ZoneState) -> Option<&ClientHost> {
        let host = self.all.get(&id)?;
        (state.volume(id)?.generation == host.generation).then_some(host)
    }

    /// The chunks from `from` on of the volumes whose client is `wanted`.
    pub(crate) fn chunks<'a>(
        &'a self,
        from: Option<ChunkId>,
        state: &'a ZoneState,
        wanted: fn(&ClientHost) -> bool,
    ) -> impl Iterator<Item = (&'a ClientHost, &'a ChunkConfig)> {
        let first = from.map_or(Bound::Unbounded, |chunk| Bound::Included(chunk.volume));
        let hosts = self.all.range((first, Bound::Unbounded));
        hosts.filter(move |(id, host)| wanted(host) && self.of(**id, state).is_some()).flat_map(
            move |(id, host)| {
                let index = from
                    .filter(|chunk| chunk.volume == *id)
                    .map_or(ChunkIndex(0), |chunk| chunk.index);
                state.volume_configs_from(*id, index).map(move |config| (host, config))
            },
        )
    }
}
