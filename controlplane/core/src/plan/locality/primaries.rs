//! Chooses the primaries that go to their client's host. `plan/primary_balance.rs` hands them over, under its rules.
//!
//! A node takes them up to [`primaries_max`], which bounds the elections after its failure. They stay until it leads a
//! quarter more, so that none goes back and forth. A slow node gives them all up, even while other work is urgent.

use crate::liveness::observe::Observations;
use crate::plan::primary_balance::{LOOKS, PrimaryCounts, share};
use crate::state::ZoneState;
use alloc::vec::Vec;
use ashlar_types::{ChunkConfig, ChunkId, NodeId, ReplicaId, Time};
use core::time::Duration;

const TURN: Duration = Duration::from_secs(1);
/// Most hand-overs of a turn. Their clients wait once for all of them.
const AT_ONCE: usize = 64;
/// So many more elections delay no failover, however small the zone is.
const ABOVE_SHARE_MIN: u32 = 256;

/// The most chunks that a node comes to lead for the sake of clients, given the mean of all nodes.
#[must_use]
pub fn primaries_max(share: u32) -> u32 {
    share.saturating_add(share.max(ABOVE_SHARE_MIN))
}

/// Whether a node that leads this many chunks keeps those of its host's clients.
pub(crate) fn keeps_local(leads: u32, share: u32) -> bool {
    leads <= primaries_max(share).saturating_add(primaries_max(share) / 4)
}

/// A walk through the chunks of clients that share their host with a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LocalPrimaries {
    turn_at: Time,
    next: Option<ChunkId>,
    /// The primaries on their client's host: those of the last whole walk, and of this one.
    counted: PrimaryCounts,
    counting: PrimaryCounts,
}

impl LocalPrimaries {
    /// The chunks to hand over now, among those that `is_fit`. `leads` then counts them at their new node.
    pub(crate) fn turn<'a>(
        &mut self,
        now: Time,
        (state, seen): (&'a ZoneState, &'a Observations),
        leads: &mut PrimaryCounts,
        is_free: bool,
        is_fit: impl Fn(&ChunkConfig) -> bool,
    ) -> Vec<(&'a ChunkConfig, ReplicaId)> {
        let mut chosen = Vec::new();
        if now < self.turn_at {
            return chosen;
        }
        self.turn_at = now + TURN;
        let most = primaries_max(share(leads));
        for (looks, (host, config)) in
            seen.hosts.chunks(self.next.take(), state, |_| true).enumerate()
        {
            if looks == LOOKS || chosen.len() == AT_ONCE {
                self.next = Some(config.chunk);
                return chosen;
            }
            let has_room = |to: &ReplicaId| {
                host.nodes.contains(&to.node)
                    && leads.get(&to.node).is_some_and(|count| *count < most)
            };
            let from = config.primary.node;
            let to = if !host.nodes.contains(&from) {
                config.secondaries().find(has_room).filter(|_| is_free && now >= host.due)
            } else if seen.slow_replicas(now, from) > 0 {
                config
                    .secondaries()
                    .filter_map(|to| Some((leads.get(&to.node)?, to)))
                    .min()
                    .map(|(_, to)| to)
            } else {
                None
            };
            let to = to.filter(|_| config.learners.is_empty() && is_fit(config));
            if let Some(to) = to {
                leads.entry(from).and_modify(|count| *count -= 1);
                *leads.entry(to.node).or_default() += 1;
                chosen.push((config, to));
            }
            let leader = to.map_or(from, |to| to.node);
            *self.counting.entry(leader).or_default() += u32::from(host.nodes.contains(&leader));
        }
        self.counted = core::mem::take(&mut self.counting);
        chosen
    }

    pub(crate) fn on(&self, node: NodeId) -> u32 {
        self.counted.get(&node).copied().unwrap_or(0)
    }

    /// The counts to balance. Local primaries count only up to the level that the other nodes can reach. Otherwise a
    /// difference that cannot be mended would hide all smaller ones.
    pub(crate) fn levelled(&self, leads: &PrimaryCounts) -> PrimaryCounts {
        let (mean, mut levelled) = (share(leads), leads.clone());
        let keepers = leads.iter().filter(|(_, count)| keeps_local(**count, mean));
        let mut kept: Vec<_> =
            keepers.map(|(node, count)| (self.on(*node).min(*count), *node)).collect();
        kept.sort_unstable();
        let mut rest: u32 = leads.values().sum();
        let (mut others, mut level) = (u32::try_from(leads.len()).unwrap_or(u32::MAX), mean);
        for (local, _) in kept.iter().rev() {
            if *local > level {
                (rest, others) = (rest - local, others - 1);
                level = rest / others.max(1);
            }
        }
        for (local, node) in kept {
            levelled.entry(node).and_modify(|count| *count -= local.saturating_sub(level));
        }
        levelled
    }
}
