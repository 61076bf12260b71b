//! Final checks, after all faults have ended: everything is writable and fully replicated, and all replicas are
//! identical and hold the acknowledged content.

use crate::checker::CellVersions;
use crate::client::SimClient;
use crate::node::SimNode;
use crate::world::World;
use ashlar_controlplane::member::Member;
use ashlar_types::message::cluster::ReplicaState;
use ashlar_types::{ChunkConfig, ReplicaId};
use std::cell::RefCell;

impl World {
    /// Whether every request is answered and every chunk is served.
    pub(crate) fn is_writable(&self) -> bool {
        let idle = |client: &SimClient| client.gone || client.unfinished() == 0;
        let idle = self.clients.iter().all(|known| idle(&known.client));
        idle && !self.clients.is_empty()
            && self.control.leader().is_some()
            && self.control.configs().all(|config| self.is_served(config))
    }

    /// Whether the primary of a chunk accepts writes.
    pub(crate) fn is_served(&self, config: &ChunkConfig) -> bool {
        let primary = self.nodes.get(&config.primary.node).and_then(SimNode::core);
        config.may_acknowledge()
            && primary.is_some_and(|core| {
                core.report(config.chunk).is_some_and(|report| {
                    matches!(report.state, ReplicaState::Serving | ReplicaState::Following)
                        && report.adopted == config.epoch
                })
            })
    }

    /// Whether the zone is writable, every chunk has all its replicas, and nothing is in progress.
    pub(crate) fn is_whole(&self) -> bool {
        self.is_writable()
            && self.control.configs().all(|config| {
                let primary = self.nodes.get(&config.primary.node).and_then(SimNode::core);
                let settled = primary
                    .and_then(|core| core.durable(config.chunk))
                    .is_some_and(|durable| durable.committed == durable.last);
                // A disk that was swapped or restored a moment ago may still be listed as in sync.
                let there = config.in_sync.iter().all(|replica| {
                    self.nodes.get(&replica.node).is_some_and(|node| {
                        let durable = node.core().and_then(|core| core.durable(config.chunk));
                        node.is_up()
                            && node.has_store_of(*replica)
                            && !durable.is_some_and(|durable| durable.suspect)
                    })
                });
                config.in_sync.len() >= usize::from(config.copies_wanted) && settled && there
            })
    }

    /// Members that have applied the same entries and have different states, whether by snapshot or log.
    pub(crate) fn members_differ(&self) -> Option<String> {
        let running = || self.control.members().filter_map(|(id, m)| Some((id, m.process()?)));
        let differs = |one: &Member, other: &Member| {
            one.applied_index() == other.applied_index()
                && !one.state().entries().eq(other.state().entries())
        };
        running().find_map(|(id, one)| {
            let (other, _) = running().find(|(_, other)| differs(one, other))?;
            Some(format!("members {id} and {other} at entry {}", one.applied_index()))
        })
    }

    /// Reports something that should be finished and is not.
    pub(crate) fn check_liveness(&mut self, rule: &'static str) {
        let waits = self.clients.iter().map(|known| known.client.describe());
        let waits = waits.collect::<Vec<_>>().join("\n    and for ");
        let all = self.state().lines().join("\n    ");
        self.checker.violated(self.now, rule, format!("\n    clients wait for {waits}\n    {all}"));
    }

    pub(crate) fn check_end(&mut self) {
        if !self.checker.violations.is_empty() {
            return;
        }
        if let Some(detail) = self.members_differ() {
            self.checker.violated(self.now, "members differ", detail);
            return;
        }
        if !self.is_whole() {
            self.check_liveness("not whole");
            return;
        }
        if !self.is_drained() {
            let detail = self.describe_drain_progress();
            self.checker.violated(self.now, "not drained", detail);
            return;
        }
        if !self.is_cleared() {
            self.check_liveness("something is left of a deleted volume");
            return;
        }
        if !self.is_grown() {
            self.check_liveness("not grown");
            return;
        }
        if !self.renewals.are_done() {
            self.check_liveness("a name not used again");
            return;
        }
        if !self.control.replacements.are_done() {
            self.check_liveness("a member not replaced");
            return;
        }
        if !self.is_in_class() {
            self.check_liveness("replicas outside their class");
            return;
        }
        if !self.is_apart() {
            self.check_liveness("replicas share a rack");
            return;
        }
        if !self.is_balanced() {
            self.check_liveness("not balanced");
            return;
        }
        let compared = RefCell::new(0);
        let differing = |config: &ChunkConfig| {
            let store = |replica: &ReplicaId| self.nodes.get(&replica.node)?.store(replica.store);
            let stores = config.in_sync.iter().filter_map(store);
            let sums: Vec<_> = stores.map(|store| store.live.sums(config.chunk)).collect();
            *compared.borrow_mut() += sums.iter().map(|of| of.len() as u64).sum::<u64>();
            let differ = sums.windows(2).any(|pair| matches!(pair, [a, b] if a != b));
            differ.then(|| format!("{}: {sums:?}", config.chunk))
        };
        let details: Vec<String> = self.control.configs().filter_map(differing).collect();
        self.tally.measure("blocks compared at the end", compared.into_inner());
        self.note_holes();
        for detail in details {
            self.checker.violated(self.now, "replicas differ", detail);
        }
        self.check_content();
        self.check_layers();
    }

    /// Checks that all acknowledged or read content is present, including blocks not read since.
    pub(crate) fn check_content(&mut self) {
        let (mut looked_at, mut lost) = (0, Vec::new());
        // Use the newest configurations ever committed: if most members are lost, the survivors may lag.
        for config in self.watch.configs() {
            let Some((_, client)) = self.client_of(config.chunk.volume) else { continue };
            // After a rescue it may be erased, as all later replicas are lost.
            let is_there = !self.erased.has(config.chunk, config.primary);
            let primary = self.nodes.get(&config.primary.node).filter(|_| is_there);
            let Some(store) = primary.and_then(|node| node.store(config.primary.store)) else {
                continue;
            };
            let first = u64::from(config.chunk.index.0) * client.chunk_blocks();
            let blocks = client.block(first)..client.block(first + client.chunk_blocks());
            for (block, floor) in self.checker.settled_in(blocks) {
                let number = u32::try_from(block.number - first).unwrap_or(u32::MAX);
                let content = store.live.through_layers(config, None, number).flatten();
                let versions = client.content().versions_of(block.number, &floor, content);
                looked_at += 1;
                let is_older =
                    |versions: CellVersions| versions.iter().zip(&floor).any(|(v, f)| v < f);
                if versions.is_none_or(is_older) {
                    let held = format!("{block} holds {versions:?} at the end");
                    lost.push(format!("{held}, but {floor:?} was already acknowledged or read"));
                }
            }
        }
        self.tally.measure("blocks looked at in the end", looked_at);
        self.tally.measure("stale reads under leases", self.checker.stale_reads);
        for detail in lost {
            self.checker.violated(self.now, "lost write", detail);
        }
    }
}
