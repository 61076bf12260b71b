//! Rebalances primaries across nodes. A node that returns leads almost nothing, and others serve its share. No election
//! corrects that, as those primaries are healthy. The same holds for a new node.
//!
//! A chunk's client waits during a hand-over, until the new primary has opened its term, so hand-overs are not rushed.
//! The rules:
//! - none starts while any replica is missing, being filled or moving, while a primary is taking over, or while
//!   searches are limited after a large interruption;
//! - only nodes that have been healthy and in sync for [`REST`] take part. A node that is dead, cut off, hidden, slow,
//!   drained or short of space is not healthy. The cooldown doubles with each relapse, as a node that fails every few
//!   minutes would otherwise keep gaining and losing primaries;
//! - the primary agrees first (`AskToFollow`, decisions/0003), so that it stays in sync, and every in-sync replica has
//!   confirmed under the current epoch that it is. A hand-over thus never costs a replica;
//! - rebalancing starts when one node leads clearly more chunks than another, and continues until hardly any difference
//!   is left. Each hand-over narrows the gap between two nodes, so none is undone and the process terminates;
//! - at most [`AT_ONCE`] are handed over at a time, idle chunks first. Chunks in use go in a batch, so that their
//!   client waits once for all of them and is then left alone for longer.
//!
//! While the nodes are balanced, a plan only compares the counts from `index.rs`. Otherwise it examines some chunks in
//! each turn. The state here is volatile: a new leader waits out the cooldown for all nodes, then continues.

use crate::command::{ChangeKind, ChunkChange, RemovalEvidence};
use crate::elect::{Elections, Primaries};
use crate::liveness::{Verdict, Verdicts};
use crate::observe::{Observations, PROPOSAL_TIMEOUT};
use crate::plan::owns;
use crate::state::ZoneState;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use ashlar_types::message::cluster::SearchBudget;
use ashlar_types::pace::Pace;
use ashlar_types::{ChunkConfig, ChunkId, Epoch, NodeId, ReplicaId, Time};
use core::cmp::Reverse;
use core::ops::Bound;
use core::time::Duration;

/// How long a node must have been healthy before it gives or takes primaries.
pub const REST: Duration = Duration::from_secs(60);
/// The longest cooldown of a node that keeps relapsing. After this long without a relapse, its cooldown is reset.
pub const COOLDOWN_MAX: Duration = Duration::from_secs(60 * 60);
/// Primaries that are handed over in one turn. There is one turn a second.
pub const AT_ONCE: u32 = 16;
/// Turns to skip after one that made clients wait, or after a fruitless scan of all chunks.
const BACKOFF_TURNS: usize = 30;
/// Chunks that are looked at in one turn: one millisecond's work.
const LOOKS: usize = 1_024;

/// The participating nodes, each with the number of chunks that it leads.
type PrimaryCounts = BTreeMap<NodeId, u32>;

/// A primary that was asked to follow another replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct HandOver {
    epoch: Epoch,
    to: ReplicaId,
    since: Time,
}

/// A node's cooldown before it may take part again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct NodeCooldown {
    until: Time,
    /// Length of the cooldown; zero if the node was never unhealthy.
    length: Duration,
}

impl NodeCooldown {
    /// The cooldown of a node that is new to this leader.
    fn new(now: Time) -> Self {
        Self { until: now + REST, length: Duration::ZERO }
    }

    /// Records that the node is unhealthy now.
    fn note_unhealthy(&mut self, now: Time) {
        if now >= self.until {
            let is_relapse = now.since(self.until) < COOLDOWN_MAX;
            let twice = if is_relapse { self.length * 2 } else { Duration::ZERO };
            self.length = twice.clamp(REST, COOLDOWN_MAX);
        }
        self.until = now + self.length.max(REST);
    }

    /// Records that the node is source or target of a fill: not a relapse, but it is out of sync or busy.
    fn note_filling(&mut self, now: Time) {
        self.until = self.until.max(now + REST);
    }
}

/// A walk through all chunks of the zone, some of them in each turn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ChunkScan {
    /// The last chunk that was looked at; none at the beginning.
    last: Option<ChunkId>,
    /// Whether chunks in use are eligible too, because a full walk found no idle ones.
    disturbs: bool,
    /// Whether anything was found on this walk.
    found: bool,
}

impl ChunkScan {
    /// The chunks of the next turn.
    fn next_chunks<'a>(&mut self, state: &'a ZoneState) -> Vec<&'a ChunkConfig> {
        let from = self.last.map_or(Bound::Unbounded, Bound::Excluded);
        let chunks = state.chunks_from(from).take(LOOKS);
        let configs: Vec<_> = chunks.filter_map(|chunk| state.config(chunk)).collect();
        let is_over = configs.len() < LOOKS;
        self.last = configs.last().filter(|_| !is_over).map(|config| config.chunk);
        configs
    }

    /// The walk after a turn. None if all chunks were examined and nothing can be done.
    fn after_turn(self, has_found: bool) -> Option<Self> {
        let found = self.found || has_found;
        if self.last.is_some() {
            return Some(Self { found, ..self });
        }
        if self.disturbs && !found {
            return None;
        }
        Some(Self { disturbs: self.disturbs || !found, ..Self::default() })
    }
}

/// A leader's volatile state for hand-overs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrimaryBalancer {
    cooldowns: BTreeMap<NodeId, NodeCooldown>,
    asked: BTreeMap<ChunkId, HandOver>,
    /// Present from the start of rebalancing until the nodes are balanced.
    walk: Option<ChunkScan>,
    pace: Pace,
}

impl Default for PrimaryBalancer {
    fn default() -> Self {
        Self {
            cooldowns: BTreeMap::new(),
            asked: BTreeMap::new(),
            walk: None,
            pace: Pace::new(AT_ONCE, AT_ONCE),
        }
    }
}

impl PrimaryBalancer {
    /// Primaries to ask now, and elections to replace those that have agreed. Call at every plan, so that it can track
    /// which nodes were unhealthy.
    #[must_use]
    pub fn hand_over(
        &mut self,
        now: Time,
        state: &ZoneState,
        seen: &Observations,
        verdicts: &Verdicts,
        search: SearchBudget,
    ) -> Elections {
        let leads = self.partners(now, state, seen, verdicts);
        let mut elections = self.elect(now, state, seen, &leads);
        let is_free = self.asked.is_empty() && has_no_urgent_work(state, seen, search);
        if !is_free || !self.is_due(now, &leads) {
            return elections;
        }
        let mut walk = self.walk.unwrap_or_default();
        let configs = walk.next_chunks(state);
        elections.looks += configs.len();
        let least = least_gain(&leads);
        let is_fit = |config: &&ChunkConfig| {
            successor(config, &leads).is_some_and(|(_, gain)| gain >= least)
                && !seen.is_proposed(config.chunk, config.epoch)
                && is_sound(config, seen)
        };
        let primaries = Primaries::new(now, state, seen, verdicts);
        let is_used = |config: &&ChunkConfig| primaries.is_used(config.chunk.volume);
        let (used, quiet): (Vec<_>, Vec<_>) = configs.into_iter().filter(is_fit).partition(is_used);
        let disturbs = walk.disturbs && quiet.is_empty() && !used.is_empty();
        let chosen = choose(if disturbs { used } else { quiet }, leads);
        for (config, to) in &chosen {
            let (chunk, epoch) = (config.chunk, config.epoch);
            elections.asks.push((config.primary.node, chunk, epoch));
            self.asked.insert(chunk, HandOver { epoch, to: *to, since: now });
        }
        self.walk = walk.after_turn(!chosen.is_empty());
        let turns = if disturbs || self.walk.is_none() { BACKOFF_TURNS } else { 1 };
        self.pace.take(now, AT_ONCE as usize * turns);
        elections
    }

    /// The nodes that may take part now.
    fn partners(
        &mut self,
        now: Time,
        state: &ZoneState,
        seen: &Observations,
        verdicts: &Verdicts,
    ) -> PrimaryCounts {
        let mut partners = PrimaryCounts::new();
        // A leader that has not listened long enough knows no node's health.
        if !seen.is_grace_period_over(now) {
            return partners;
        }
        self.cooldowns.retain(|node, _| state.node(*node).is_some());
        for node in state.nodes().map(|record| record.node) {
            let rest = self.cooldowns.entry(node).or_insert_with(|| NodeCooldown::new(now));
            if !is_healthy(now, node, state, seen, verdicts) {
                rest.note_unhealthy(now);
            } else if state.filling().contains_key(&node) {
                rest.note_filling(now);
            }
            if now >= rest.until {
                partners.insert(node, state.primaries_on(node));
            }
        }
        partners
    }

    /// Elections to replace primaries that have agreed. A primary stays if anything has changed since it was asked, or
    /// if it does not answer.
    fn elect(
        &mut self,
        now: Time,
        state: &ZoneState,
        seen: &Observations,
        leads: &PrimaryCounts,
    ) -> Elections {
        let mut elections = Elections { looks: self.asked.len(), ..Elections::default() };
        self.asked.retain(|chunk, asked| {
            let is_as_before = |config: &&ChunkConfig| {
                config.epoch == asked.epoch
                    && now.since(asked.since) < PROPOSAL_TIMEOUT
                    && leads.contains_key(&asked.to.node)
                    && is_sound(config, seen)
            };
            let Some(config) = state.config(*chunk).filter(is_as_before) else { return false };
            if seen.has_agreed_to_follow(config) && !seen.is_proposed(*chunk, config.epoch) {
                let evidence = RemovalEvidence::Agreed { by: config.primary };
                let kind = ChangeKind::Elect { primary: asked.to, evidence };
                elections.changes.push(ChunkChange { chunk: *chunk, epoch: config.epoch, kind });
            }
            true
        });
        elections
    }

    /// Whether the imbalance is too large and the next turn is due. The threshold to stop is lower than the one to
    /// start (hysteresis); otherwise every new difference of one chunk would cause another hand-over.
    fn is_due(&mut self, now: Time, leads: &PrimaryCounts) -> bool {
        let enough =
            if self.walk.is_some() { stop_threshold(leads) } else { start_threshold(leads) };
        if difference(leads) <= enough {
            self.walk = None;
            return false;
        }
        self.pace.left(now) >= AT_ONCE as usize
    }
}

/// Whether there is nothing more urgent to do.
fn has_no_urgent_work(state: &ZoneState, seen: &Observations, search: SearchBudget) -> bool {
    search.is_full()
        && state.degraded_configs().next().is_none()
        && state.configs_with_surplus().next().is_none()
        && state.unsettled().next().is_none()
        && seen.primaries_in_doubt(..).next().is_none()
}

/// Whether a node is healthy enough to lead more chunks.
fn is_healthy(
    now: Time,
    node: NodeId,
    state: &ZoneState,
    seen: &Observations,
    verdicts: &Verdicts,
) -> bool {
    let is_short = seen
        .node(node)
        .is_some_and(|view| view.stores.iter().any(|store| view.is_short_of_space(store.store)));
    verdicts.get(&node).is_some_and(Verdict::is_usable)
        && seen.slow_replicas(now, node) == 0
        && !state.is_draining(node)
        && !is_short
}

/// Whether each in-sync replica has confirmed its state under the current epoch.
fn is_sound(config: &ChunkConfig, seen: &Observations) -> bool {
    config.in_sync.iter().all(|replica| owns(config, *replica, seen))
}

/// The difference between the highest and the lowest primary count.
fn difference(leads: &PrimaryCounts) -> u32 {
    let (most, fewest) = (leads.values().max(), leads.values().min());
    most.copied().unwrap_or(0).saturating_sub(fewest.copied().unwrap_or(0))
}

/// The mean primary count.
fn share(leads: &PrimaryCounts) -> u32 {
    let nodes = u32::try_from(leads.len()).unwrap_or(u32::MAX);
    leads.values().sum::<u32>().checked_div(nodes).unwrap_or(0)
}

/// The largest difference that starts no rebalancing: a quarter of the mean, or what one small volume causes.
fn start_threshold(leads: &PrimaryCounts) -> u32 {
    (share(leads) / 4).max(3)
}

/// The difference that is good enough once hand-overs have begun.
fn stop_threshold(leads: &PrimaryCounts) -> u32 {
    (share(leads) / 10).max(2)
}

/// The least difference between two nodes that justifies a hand-over. Half of the total difference, so nodes in the
/// middle are left alone, yet can serve as an intermediate hop, as each is that far from one end. Below two, nothing
/// would be gained.
fn least_gain(leads: &PrimaryCounts) -> u32 {
    (difference(leads) / 2).max(2)
}

/// The replica that would take over from a primary (the secondary whose node leads the fewest chunks), and how many
/// fewer that node leads than the primary's.
fn successor(config: &ChunkConfig, leads: &PrimaryCounts) -> Option<(ReplicaId, u32)> {
    let led = |replica: ReplicaId| Some((*leads.get(&replica.node)?, replica));
    let (fewest, to) = config.secondaries().filter_map(led).min()?;
    let gain = leads.get(&config.primary.node)?.checked_sub(fewest)?;
    Some((to, gain))
}

/// Chooses which of these chunks to hand over, and to which replica. It always picks the one whose two nodes differ
/// most, to avoid needless hand-overs.
fn choose(mut due: Vec<&ChunkConfig>, mut leads: PrimaryCounts) -> Vec<(&ChunkConfig, ReplicaId)> {
    let mut chosen = Vec::new();
    while chosen.len() < AT_ONCE as usize && difference(&leads) > stop_threshold(&leads) {
        let least = least_gain(&leads);
        let gain = |(at, config): (usize, &&ChunkConfig)| {
            let (to, gain) = successor(config, &leads)?;
            (gain >= least).then_some((gain, Reverse(at), to))
        };
        let Some((_, Reverse(at), to)) = due.iter().enumerate().filter_map(gain).max() else {
            break;
        };
        let config = due.remove(at);
        *leads.entry(config.primary.node).or_default() -= 1;
        *leads.entry(to.node).or_default() += 1;
        chosen.push((config, to));
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Placement, StoreLocation, ZoneAction};
    use crate::index::counted::looks;
    use crate::liveness::evaluate_nodes;
    use crate::tests::{FILLED, Zone, beat_of, chunk, record};
    use ashlar_types::message::cluster::{
        Change, PathState, Proposal, ReplicaReport, ReplicaState,
    };
    use ashlar_types::{Geometry, StoreId, VolumeId};

    /// Nodes with a replica of a chunk, its primary first.
    type Holders = [u32; 3];

    /// Chunks that each have a replica on node 4 but their primary elsewhere, as after its restart.
    fn without_fourth(chunks: usize) -> Vec<Holders> {
        (0..chunks).map(|at| [[1, 2, 4], [2, 3, 4], [3, 1, 4]][at % 3]).collect()
    }

    fn create(zone: &mut Zone, holders: &[Holders]) -> VolumeId {
        let chunk_bytes = 64 << 10;
        let geometry = Geometry::new(holders.len() as u64 * chunk_bytes, chunk_bytes).unwrap();
        let place = |node: u32| StoreLocation { node: NodeId(node), store: StoreId(node.into()) };
        let places = holders.iter().copied().map(|nodes| nodes.map(place).into()).collect();
        zone.create_at(geometry, Placement(places))
    }

    /// Every in-sync replica reports under the current epoch.
    fn all_report(zone: &mut Zone) {
        let configs: Vec<ChunkConfig> = zone.state.configs().cloned().collect();
        for config in configs {
            for replica in config.in_sync.iter().copied() {
                let leads = replica == config.primary;
                let state = if leads { ReplicaState::Serving } else { ReplicaState::Following };
                let (chunk, adopted, generation) = (config.chunk, config.epoch, config.generation);
                let report = ReplicaReport { chunk, replica, adopted, generation, state };
                assert!(!zone.seen.on_reports(&zone.state, replica.node, [report].into()));
            }
        }
    }

    /// Something that happens to a zone.
    type Event = fn(&mut Zone);

    /// A zone whose leader spreads primaries.
    struct SpreadingZone {
        zone: Zone,
        spreading: PrimaryBalancer,
    }

    impl SpreadingZone {
        /// A zone with these chunks, whose nodes have just finished their cooldown.
        fn of(nodes: u32, holders: &[Holders]) -> Self {
            let mut zone = Zone::of((1..=nodes).map(record));
            create(&mut zone, holders);
            let mut play = Self { zone, spreading: PrimaryBalancer::default() };
            for _ in 0..60 {
                assert_eq!(play.plan(), Elections::default(), "they rest");
                play.zone.run(1_000);
            }
            all_report(&mut play.zone);
            play
        }

        fn plan(&mut self) -> Elections {
            let Zone { now, state, seen, search, .. } = &self.zone;
            let verdicts = evaluate_nodes(*now, state, seen);
            self.spreading.hand_over(*now, state, seen, &verdicts, *search)
        }

        fn second(&mut self) {
            self.zone.run(1_000);
            all_report(&mut self.zone);
        }

        /// After how many seconds primaries are asked to follow.
        fn asked_after(&mut self) -> u32 {
            for seconds in 0..1_000 {
                if !self.plan().asks.is_empty() {
                    return seconds;
                }
                self.second();
            }
            panic!("no node is asked: {:?}", self.leads());
        }

        fn agree(&mut self, asks: &[(NodeId, ChunkId, Epoch)]) {
            for (node, chunk, epoch) in asks.iter().copied() {
                let proposer = self.zone.state.config(chunk).unwrap().primary;
                let proposal = Proposal { chunk, epoch, proposer, change: Change::Follow };
                self.zone.seen.on_proposals(&self.zone.state, node, [proposal].into());
            }
        }

        /// Each primary that is asked agrees, and the elected one takes over within a second. Returns the chunks.
        fn turn(&mut self) -> Vec<ChunkId> {
            let asks = self.plan().asks;
            self.agree(&asks);
            let changes = self.plan().changes;
            assert_eq!(changes.len(), asks.len());
            let chunks = changes.iter().map(|change| change.chunk).collect();
            if !changes.is_empty() {
                let applied = self.zone.apply(ZoneAction::Change { changes });
                assert!(applied.outcomes.iter().all(|outcome| outcome.result.is_ok()));
            }
            self.second();
            chunks
        }

        /// How many chunks each node leads.
        fn leads(&self) -> Vec<u32> {
            let state = &self.zone.state;
            state.nodes().map(|record| state.primaries_on(record.node)).collect()
        }

        fn difference(&self) -> u32 {
            let leads = self.leads();
            leads.iter().max().unwrap() - leads.iter().min().unwrap()
        }
    }

    #[test]
    fn a_node_that_was_away_gets_its_share_back_and_no_copy_leaves_for_it() {
        let mut play = SpreadingZone::of(4, &without_fourth(24));
        assert_eq!(play.leads(), [8, 8, 8, 0]);
        assert_eq!(play.turn().len(), 5);
        let mut leads = play.leads();
        leads.sort_unstable();
        assert_eq!(leads, [5, 6, 6, 7], "no more are handed over than is needed");
        for config in play.zone.state.configs() {
            assert_eq!((config.in_sync.len(), config.stale.len()), (3, 0));
        }
        for _ in 0..100 {
            assert_eq!(play.turn(), []);
        }
    }

    #[test]
    fn a_small_difference_is_no_reason_to_begin_but_one_to_go_on() {
        let mut few = SpreadingZone::of(4, &without_fourth(9));
        assert_eq!((few.difference(), few.turn().len()), (3, 0));
        let mut more = SpreadingZone::of(4, &without_fourth(12));
        assert_eq!((more.difference(), more.turn().len()), (4, 2));
        assert_eq!(more.difference(), 2, "not 3 either");
    }

    #[test]
    fn chunks_that_nobody_uses_come_first_and_clients_have_peace_between_two_turns() {
        let mut play = SpreadingZone::of(4, &without_fourth(120));
        let quiet = create(&mut play.zone, &without_fourth(6));
        play.zone.attach("client", false).unwrap();
        all_report(&mut play.zone);
        let first = play.turn();
        assert!(first.len() == 6 && first.iter().all(|chunk| chunk.volume == quiet), "{first:?}");
        assert_eq!(play.turn(), [], "it looks whether there are more of them");
        assert_eq!(play.turn().len(), AT_ONCE as usize);
        for _ in 1..BACKOFF_TURNS {
            assert_eq!(play.turn(), []);
        }
        assert_eq!((play.turn().len(), play.difference()), (8, 2));
    }

    #[test]
    fn nothing_begins_while_something_is_more_urgent() {
        let urgent: [Event; 5] = [
            |zone| {
                let config = zone.config(0);
                let (proposer, replica) = (config.primary, config.in_sync[1]);
                let evidence = RemovalEvidence::Unreachable {};
                let lost = ChangeKind::RemoveSecondary { proposer, replica, evidence };
                zone.change(0, lost).unwrap();
            },
            |zone| {
                let place = StoreLocation { node: NodeId(3), store: StoreId(3) };
                zone.change(0, ChangeKind::AddSpare { place }).unwrap();
            },
            |zone| zone.report(0, zone.config(0).primary, ReplicaState::Opening),
            |zone| zone.search = SearchBudget::of_all(64),
            |zone| {
                zone.state.unsettled.insert(chunk(0));
            },
        ];
        for (number, begin) in urgent.into_iter().enumerate() {
            let mut play = SpreadingZone::of(4, &without_fourth(24));
            begin(&mut play.zone);
            assert_eq!(play.plan().asks, [], "{number}");
        }
    }

    #[test]
    fn a_node_that_is_not_well_gets_nothing_until_it_has_rested() {
        let drain = |zone: &mut Zone, cancel| {
            let node = NodeId(4);
            zone.apply(ZoneAction::Drain { token: None, node, cancel }).answer.unwrap();
        };
        let cases: [(&str, Event, Event, u32); 5] = [
            ("silent", |zone| zone.stop(4), come_back, 60),
            ("hidden", hide, |zone| zone.off.clear(), 60),
            ("short of space", fill_up, |_| {}, 60),
            ("filled", lose_a_replica, fill, 60),
            // It counts as slow for five minutes.
            ("slow", |zone| zone.seen.note_slow(zone.now, &[NodeId(4)]), |_| {}, 299 + 60),
        ];
        for (what, begin, end, rest) in cases {
            let mut play = SpreadingZone::of(4, &without_fourth(24));
            begin(&mut play.zone);
            assert_eq!(play.plan().asks, [], "{what}");
            end(&mut play.zone);
            play.second();
            assert_eq!(play.asked_after() + 1, rest, "{what}");
        }
        let mut play = SpreadingZone::of(4, &without_fourth(24));
        drain(&mut play.zone, false);
        for _ in 0..100 {
            assert_eq!(play.turn(), []);
        }
        drain(&mut play.zone, true);
        assert_eq!(play.asked_after(), 59);
    }

    fn come_back(zone: &mut Zone) {
        zone.seen.on_connected(zone.now, NodeId(4));
        zone.beating.insert(4);
    }

    /// Clients cannot reach node 4.
    fn hide(zone: &mut Zone) {
        let silent = PathState::Silent { millis: 1_000 };
        zone.off.extend([(1, 4, silent), (2, 4, silent), (3, 4, silent)]);
        zone.beat();
    }

    /// The disk of node 4 has no room left, until the next heartbeat.
    fn fill_up(zone: &mut Zone) {
        zone.seen.on_heartbeat(zone.now, NodeId(4), beat_of(4, (1 << 30) + 1));
    }

    /// Node 4 has missed writes of a chunk, and is filled.
    fn lose_a_replica(zone: &mut Zone) {
        let config = zone.config(0);
        let replica = config.secondaries().find(|replica| replica.node == NodeId(4)).unwrap();
        let (proposer, evidence) = (config.primary, RemovalEvidence::Unreachable {});
        zone.change(0, ChangeKind::RemoveSecondary { proposer, replica, evidence }).unwrap();
        zone.change(0, ChangeKind::ReadoptStale { proposer, replica }).unwrap();
    }

    fn fill(zone: &mut Zone) {
        let (proposer, replica) = (zone.config(0).primary, zone.config(0).learners[0]);
        let promote = ChangeKind::PromoteLearner { proposer, replica, durable: FILLED };
        zone.change(0, promote).unwrap();
    }

    #[test]
    fn a_node_that_relapses_rests_for_twice_as_long_each_time() {
        let mut play = SpreadingZone::of(4, &without_fourth(24));
        assert_eq!(play.asked_after(), 0);
        for rest in [60, 120, 240] {
            play.zone.stop(4);
            assert_eq!(play.plan().asks, []);
            come_back(&mut play.zone);
            assert_eq!(play.asked_after(), rest);
        }
        let mut node = NodeCooldown::new(Time::ZERO);
        for _ in 0..20 {
            node.note_unhealthy(node.until);
        }
        assert_eq!(node.length, COOLDOWN_MAX);
        node.note_unhealthy(node.until + COOLDOWN_MAX);
        assert_eq!(node.length, REST, "it was well for long");
    }

    #[test]
    fn without_its_agreement_a_primary_keeps_its_chunk() {
        let mut play = SpreadingZone::of(4, &without_fourth(24));
        let asks = play.plan().asks;
        assert_eq!(asks.len(), 5);
        let plan = play.plan();
        assert_eq!((plan.asks, plan.changes), (Vec::new(), Vec::new()), "it is asked once");
        assert_eq!(play.asked_after(), 2, "the question may have been lost");
        assert_eq!(play.leads(), [8, 8, 8, 0]);
    }

    #[test]
    fn what_has_changed_since_a_primary_was_asked_is_given_up() {
        let asked = || {
            let mut play = SpreadingZone::of(4, &without_fourth(24));
            let asks = play.plan().asks;
            play.agree(&asks);
            (play, asks)
        };
        let (mut play, asks) = asked();
        assert_eq!(play.plan().changes.len(), 5);
        // Another change of a chunk is in flight.
        let (_, chunk, epoch) = asks[0];
        play.zone.seen.on_proposed(play.zone.now, chunk, epoch);
        assert_eq!(play.plan().changes.len(), 4);
        // The node that would take over has died.
        play.zone.stop(4);
        assert_eq!(play.plan().changes, []);
        let (mut play, _) = asked();
        play.zone.attach("client", false).unwrap();
        assert_eq!(play.plan().changes, [], "the epochs are others");
        // A secondary has found that its replica is damaged.
        let (mut play, asks) = asked();
        let (_, chunk, _) = asks[0];
        let secondary = play.zone.state.config(chunk).unwrap().secondaries().next().unwrap();
        play.zone.report(chunk.index.0, secondary, ReplicaState::Suspect);
        assert_eq!(play.plan().changes.len(), 4);
    }

    /// A seeded RNG.
    struct Rng(u64);

    impl Rng {
        fn below(&mut self, end: u32) -> u32 {
            let next = self.0.wrapping_mul(6_364_136_223_846_793_005);
            self.0 = next.wrapping_add(1_442_695_040_888_963_407);
            u32::try_from((self.0 >> 33) % u64::from(end)).unwrap()
        }

        /// Three random nodes. Usually the first is the primary, so that the primary counts are skewed.
        fn holders(&mut self, nodes: u32) -> Holders {
            let mut holders = Vec::new();
            while holders.len() < 3 {
                let node = 1 + self.below(nodes);
                if !holders.contains(&node) {
                    holders.push(node);
                }
            }
            if self.below(4) > 0 {
                holders.sort_unstable();
            }
            [holders[0], holders[1], holders[2]]
        }
    }

    #[test]
    fn random_zones_become_even_by_hand_overs_that_all_help_and_then_stay_still() {
        for seed in 0..10 {
            let mut rng = Rng(seed);
            let nodes = 4 + rng.below(4);
            let chunks = 30 + rng.below(60);
            let holders: Vec<Holders> = (0..chunks).map(|_| rng.holders(nodes)).collect();
            let mut play = SpreadingZone::of(nodes, &holders);
            let squares =
                |play: &SpreadingZone| play.leads().iter().map(|leads| leads * leads).sum::<u32>();
            let mut handed = 0;
            for _ in 0..10 {
                let before = squares(&play);
                let chunks = play.turn().len();
                assert!(chunks == 0 || squares(&play) < before, "seed {seed}: {:?}", play.leads());
                handed += chunks;
            }
            assert!(handed > 0 && play.difference() <= 2, "seed {seed}: {:?}", play.leads());
            for _ in 0..100 {
                assert_eq!(play.turn(), [], "seed {seed}");
            }
            assert!(play.zone.state.configs().all(|config| config.in_sync.len() == 3));
        }
    }

    #[test]
    fn another_leader_lets_all_rest_and_goes_on() {
        let mut play = SpreadingZone::of(4, &without_fourth(120));
        assert_eq!(play.turn().len(), AT_ONCE as usize);
        play.spreading = PrimaryBalancer::default();
        assert_eq!(play.asked_after(), 60);
    }

    #[test]
    fn a_zone_at_rest_is_not_looked_at_and_an_uneven_one_in_parts() {
        let even = [[1, 2, 3], [2, 3, 4], [3, 4, 1], [4, 1, 2]];
        let even: Vec<Holders> = (0..3_000).map(|at| even[at % 4]).collect();
        let mut play = SpreadingZone::of(4, &even);
        assert_eq!(looks(|| assert_eq!(play.plan(), Elections::default())), 0);
        let mut play = SpreadingZone::of(4, &without_fourth(3_000));
        let cost = looks(|| assert_eq!(play.plan().asks.len(), AT_ONCE as usize));
        assert!(cost <= LOOKS, "{cost}");
    }
}
