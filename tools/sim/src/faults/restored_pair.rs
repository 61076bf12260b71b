//! Two nodes are put back to snapshots that were taken during the faults, at the same moment or at two.
//!
//! They are restored after the zone has recovered and passed its checks. Each chunk then has a *holder*: an intact
//! in-sync replica on another node, which knows every write to be committed. The final checks are repeated, so no write
//! may be lost, with two extensions for runs in which the holders are away for a while:
//! - A chunk may stop if the status names the cause. An operator then salvages it from a holder, which loses nothing.
//! - A chunk may lose writes if a node raises `CommittedDiscarded` about one of its holders.
//!
//! The known losses (docs/internals/restore-model.md) are avoided, not excused. Clients rest while the pair could serve
//! without a holder, and no third node runs meanwhile that could take a holder's place.

use crate::checker::CellVersions;
use crate::faults::kinds::FaultKind;
use crate::faults::{SimFault, both_ways};
use crate::net::SimHost;
use crate::node::ProcessExit;
use crate::node::store::Media;
use crate::run::SimOptions;
use crate::world::{SimEvent, World};
use ashlar_controlplane::member::Request;
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_proto::v1;
use ashlar_types::message::data::Network;
use ashlar_types::{ChunkConfig, ChunkId, NodeId, StoreId, Time};
use std::collections::BTreeMap;
use std::time::Duration;

/// Time in which every replica records the last commit, and longest downtime of a restored node.
const MOMENT: Duration = Duration::from_secs(1);
/// Shortest time that holders are away. A node serves without the word of its peers after a second.
const AWAY_MIN: Duration = Duration::from_secs(3);
/// How long clients go on after the restore.
const LOAD_FOR: Duration = Duration::from_secs(3);
/// How long the operator lets the zone recover by itself before each round of salvages.
const PATIENCE: Duration = Duration::from_secs(20);
/// A chunk can stop late, once the others are rebuilt.
const SALVAGE_ROUNDS: u32 = 3;

/// The disks of all nodes at one moment.
type ZoneImage = BTreeMap<StoreId, Media>;
/// Two nodes, each with the number of the image that it is put back to.
type Pair = [(NodeId, usize); 2];

/// What the pair finds when it starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Surroundings {
    /// All other nodes run.
    Holders,
    /// The other nodes are down for some seconds, so the control plane may remove the holders.
    ControlPlane,
    /// Likewise, and no member can be reached. The pair goes by the configurations on its disks.
    Nobody,
}

/// The pair of a run.
#[derive(Debug, Default)]
pub(crate) struct RestoredPair {
    images: Vec<ZoneImage>,
    /// The holders of each chunk, in a run in which they are away.
    absent_holders: BTreeMap<ChunkId, Vec<NodeId>>,
    /// The pair, while it may act on old configurations and no client uses it.
    unused: Vec<NodeId>,
    /// All other nodes stay down until then.
    alone_until: Time,
}

impl RestoredPair {
    /// Whether a node must not start yet, even if an earlier fault has scheduled that. It would be a spare.
    pub(crate) fn keeps_down(&self, node: NodeId, now: Time) -> bool {
        now < self.alone_until && !self.unused.contains(&node)
    }
}

impl World {
    /// Runs the first part of the faults, up to the last snapshot. This adds no event, so the run is the same without it.
    pub(crate) fn take_zone_images(&mut self, options: &SimOptions) {
        if !self.swarm.kinds.contains(FaultKind::RestorePair) {
            return;
        }
        let mut rng = SeededRng::stream(options.seed, "zone images");
        let half = u64::try_from(options.storm.as_micros() / 2).unwrap_or(u64::MAX);
        for _ in 0..2 {
            self.run_for(Duration::from_micros(rng.below(half)));
            self.take_zone_image();
        }
    }

    fn take_zone_image(&mut self) {
        let stores = self.nodes.values().flat_map(|node| &node.stores);
        self.pair.images.push(stores.map(|store| (store.id, store.snapshot())).collect());
    }

    pub(super) fn run_for(&mut self, length: Duration) {
        self.run_until(self.now + length, |_| false);
    }

    /// Restores a pair in a zone that has recovered, if one leaves every chunk a holder.
    pub(crate) fn restore_drawn_pair(&mut self, options: &SimOptions) {
        if self.pair.images.is_empty() || !self.checker.violations.is_empty() {
            return;
        }
        self.run_for(MOMENT);
        let Some(pair) = self.draw_pair() else { return };
        let surroundings = match self.fault_rng.below(3) {
            0 => Surroundings::Holders,
            1 => Surroundings::ControlPlane,
            _ => Surroundings::Nobody,
        };
        let restarts = self.fault_rng.chance(1, 2);
        self.restore_pair(pair, (surroundings, restarts), options);
    }

    /// Prefers a pair that was alone in sync in its snapshots: only such a pair can confirm itself.
    fn draw_pair(&mut self) -> Option<Pair> {
        let images = 0..self.pair.images.len();
        let choices: Vec<(NodeId, usize)> =
            self.nodes.keys().flat_map(|node| images.clone().map(|at| (*node, at))).collect();
        let all = choices.iter().flat_map(|one| choices.iter().map(|other| [*one, *other]));
        let mut pairs: Vec<Pair> =
            all.filter(|pair| pair[0].0 < pair[1].0 && self.may_restore(*pair)).collect();
        if pairs.iter().any(|pair| self.was_alone(*pair)) && self.fault_rng.chance(3, 4) {
            pairs.retain(|pair| self.was_alone(*pair));
        }
        let at = usize::try_from(self.fault_rng.below(pairs.len() as u64)).ok()?;
        pairs.get(at).copied()
    }

    /// A node's disks in an image. `None` if one was replaced since.
    fn disks_in_image(&self, (node, image): (NodeId, usize)) -> Option<Vec<(StoreId, &Media)>> {
        let stores = self.nodes.get(&node)?.stores.iter();
        stores.map(|store| Some((store.id, self.pair.images.get(image)?.get(&store.id)?))).collect()
    }

    /// With fewer than three replicas the pair could make a chunk whole, and its holder would be retired. Damage on the
    /// pair's disks could not be repaired while the holders are away.
    fn may_restore(&self, pair: Pair) -> bool {
        let has_holder = |config: &ChunkConfig| {
            config.copies_wanted >= 3
                && config.in_sync.len() >= 3
                && config.in_sync.iter().all(|replica| self.is_sound(config, *replica))
        };
        pair.iter().all(|one| self.disks_in_image(*one).is_some())
            && self.watch.configs().all(has_holder)
    }

    /// Whether the pair's snapshots have a chunk with no other in-sync replica.
    fn was_alone(&self, pair: Pair) -> bool {
        let disks = pair.into_iter().filter_map(|one| self.disks_in_image(one)).flatten();
        let mut configs = disks.flat_map(|(_, media)| media.configs());
        configs.any(|config| config.in_sync.iter().all(|one| has_node(pair, one.node)))
    }

    /// With `restarts`, the pair starts once more while the holders are away, and so forgets what it has only in memory.
    fn restore_pair(
        &mut self,
        pair: Pair,
        (surroundings, restarts): (Surroundings, bool),
        options: &SimOptions,
    ) {
        let was_alone = self.was_alone(pair);
        self.tally.add_to("pairs that were alone in sync", u64::from(was_alone));
        self.pair.unused = pair.map(|(node, _)| node).into();
        if surroundings != Surroundings::Holders {
            self.put_pair_back(pair, surroundings);
            self.keep_holders_away(pair, surroundings, restarts);
            self.salvage_stopped_chunks();
        } else if was_alone {
            self.put_pair_back(pair, surroundings);
            self.run_for(LOAD_FOR);
        } else {
            self.tally.note("pairs restored under load");
            self.pair.unused.clear();
            self.clients.iter_mut().for_each(|known| known.client.resting = false);
            self.run_for(MOMENT / 4);
            self.put_pair_back(pair, surroundings);
            self.run_for(LOAD_FOR);
            self.clients.iter_mut().for_each(|known| known.client.resting = true);
        }
        self.await_recovery(options.calm);
        self.pair.unused.clear();
        self.check_end();
        self.check_rest();
    }

    fn put_pair_back(&mut self, pair: Pair, surroundings: Surroundings) {
        self.tally.count_injection(FaultKind::RestorePair.name());
        let remark = format!("injected: {pair:?} are restored, and find {surroundings:?}");
        self.journal.remark(self.now, &remark);
        self.lines_allowed.extend(FaultKind::Restore.lines().iter().map(|text| (*text).to_owned()));
        for one @ (node, _) in pair {
            let disks = self.disks_in_image(one).into_iter().flatten();
            let disks = disks.map(|(store, media)| (store, media.clone())).collect();
            let away = self.draw_fault_time(MOMENT);
            self.put_back(node, disks, away);
        }
    }

    fn keep_holders_away(&mut self, pair: Pair, surroundings: Surroundings, restarts: bool) {
        let holders_of = |config: &ChunkConfig| {
            let nodes = config.in_sync.iter().map(|replica| replica.node);
            (config.chunk, nodes.filter(|node| !has_node(pair, *node)).collect())
        };
        self.pair.absent_holders = self.watch.configs().map(holders_of).collect();
        let away = AWAY_MIN + self.draw_fault_time(AWAY_MIN);
        self.pair.alone_until = self.now + away;
        let others: Vec<NodeId> =
            self.nodes.keys().copied().filter(|node| !has_node(pair, *node)).collect();
        for node in others {
            self.end_node(node, ProcessExit::Stopped);
            self.schedule_in(away, SimEvent::Start { node });
        }
        if surroundings == Surroundings::Nobody {
            let members = self.control.ids().into_iter().map(SimHost::Member);
            let ends = members.flat_map(|to| pair.map(|(node, _)| (SimHost::Node(node), to)));
            let wires = ends.flat_map(|(from, to)| both_ways(from, to, Network::Primary)).collect();
            // The pair may hear the control plane or a holder first.
            let length = away - MOMENT / 2 + self.draw_fault_time(MOMENT);
            self.inject_and_log(SimFault::Cut { wires, length });
        }
        self.run_for(away - MOMENT / 2);
        for (node, _) in pair.into_iter().filter(|_| restarts) {
            self.inject_and_log(SimFault::Crash { node, away: Duration::ZERO });
        }
        self.run_for(2 * MOMENT);
    }

    /// A chunk that is stuck without a named cause is left as it is, and fails the final checks.
    fn salvage_stopped_chunks(&mut self) {
        for _ in 0..SALVAGE_ROUNDS {
            self.run_until(self.now + PATIENCE, Self::is_whole);
            if self.is_whole() || !self.checker.violations.is_empty() {
                return;
            }
            self.control.find_leader();
            for (chunk, stuck) in self.named_stuck() {
                if !stuck.cause.is_empty() && stuck.next_action.contains("volume salvage") {
                    self.journal.remark(self.now, &format!("{chunk} is stuck: {}", stuck.cause));
                    self.salvage_from_holder(chunk);
                }
            }
        }
    }

    fn salvage_from_holder(&mut self, chunk: ChunkId) {
        self.tally.note("chunks stopped after a restore");
        self.lines_allowed.push("proposed a salvage".into());
        for known in self.clients.iter_mut().filter(|known| known.volume == chunk.volume) {
            known.client.may_be_fenced = true;
        }
        let holder = self.pair.absent_holders.get(&chunk).and_then(|holders| holders.first());
        let request = v1::SalvageVolumeRequest {
            volume: chunk.volume.to_string(),
            chunks: vec![chunk.index.0],
            from_node: holder.map_or(0, |node| node.0),
            operator: "operator".into(),
            client_token: format!("from-holder-{}", self.now.as_nanos()),
            ..Default::default()
        };
        self.control.find_leader();
        if let Err(detail) = self.ask_until_done(&Request::SalvageVolume(request)) {
            self.checker.violated(self.now, "not salvaged", detail);
        }
    }

    /// A node has raised `CommittedDiscarded` about the replica on `node`. If that is a holder which was away, the
    /// chunk's loss is not silent.
    pub(crate) fn excuse_announced_loss(&mut self, chunk: ChunkId, node: NodeId) {
        if !self.pair.absent_holders.get(&chunk).is_some_and(|holders| holders.contains(&node)) {
            return;
        }
        self.tally.note("holders discarded with an alarm");
        if self.volume() == Some(chunk.volume) {
            // Its local snapshots are in the same chunks.
            self.layers.clear();
        }
        let Some((_, client)) = self.client_of(chunk.volume) else { return };
        for block in client.blocks_of(chunk.index) {
            self.checker.may_be_older(self.now, block, &CellVersions::default());
        }
    }

    /// Whether the pair goes by this outdated configuration while no client uses it. It cannot know better until it hears
    /// of a later one (docs/reference/risks.md).
    pub(crate) fn is_outdated_pair(&self, config: &ChunkConfig) -> bool {
        config.in_sync.iter().all(|replica| self.pair.unused.contains(&replica.node))
            && self.watch.config(config.chunk).is_some_and(|newest| newest.epoch > config.epoch)
    }
}

fn has_node(pair: Pair, node: NodeId) -> bool {
    pair.iter().any(|(restored, _)| *restored == node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::tests::with_busy_zone;
    use crate::tally::Tally;

    /// Restores two of three nodes to a time when the third one was out of sync. It has acknowledged writes since.
    fn restored_after_a_promotion(seed: u64, how: (Surroundings, bool)) -> Tally {
        with_busy_zone(seed, |world, options| {
            let third = NodeId(3);
            world.inject(SimFault::Crash { node: third, away: 2 * MOMENT });
            world.run_for(2 * MOMENT);
            world.take_zone_image();
            world.run_for(2 * MOMENT);
            world.end_all_faults();
            world.end_healed(options);
            world.run_for(MOMENT);
            let pair = [(NodeId(1), 0), (NodeId(2), 0)];
            assert!(world.may_restore(pair) && world.was_alone(pair));
            world.restore_pair(pair, how, options);
            assert!(world.tally.of("replicas found rolled back") > 0, "seed {seed}");
            assert_eq!(world.tally.of("holders discarded with an alarm"), 0, "seed {seed}");
        })
    }

    /// The pair opens a later term than the holder's and restarts, so that only the history tables show the restore.
    #[test]
    fn a_restored_pair_that_has_run_alone_gives_way_to_the_replica_with_its_lost_writes() {
        for seed in 1..=2 {
            restored_after_a_promotion(seed, (Surroundings::Nobody, true));
        }
    }

    #[test]
    fn a_chunk_stops_when_the_replica_that_a_restored_pair_has_removed_returns() {
        let tally = with_busy_zone(1, |world, options| {
            world.take_zone_image();
            world.run_for(MOMENT);
            world.end_all_faults();
            world.end_healed(options);
            world.run_for(MOMENT);
            let pair = [(NodeId(1), 0), (NodeId(2), 0)];
            world.restore_pair(pair, (Surroundings::ControlPlane, false), options);
        });
        assert!(tally.of("chunks stopped after a restore") > 0);
        assert_eq!(tally.of("chunks salvaged"), tally.of("chunks stopped after a restore"));
        assert_eq!(tally.of("blocks that may be older"), 0);
    }
}
