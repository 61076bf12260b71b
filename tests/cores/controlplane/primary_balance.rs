//! Rebalancing of primaries: when it starts, what it waits for, and that it ends.

mod locality;

use super::*;
use ashlar_controlplane_core::liveness::evaluate_nodes;
use ashlar_controlplane_core::plan::primary_balance::*;
use ashlar_controlplane_core::state::command::{
    Placement, RemovalEvidence, StoreLocation, ZoneAction,
};
use ashlar_controlplane_core::testing::looks;
use ashlar_types::message::cluster::{Change, PathState, Proposal, ReplicaReport, ReplicaState};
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
            zone.state.force_unsettled(chunk(0));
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

#[test]
fn no_chunk_goes_to_a_secondary_that_has_lost_the_other_one() {
    let mut play = SpreadingZone::of(4, &[[1, 2, 4]; 12]);
    play.zone.down.push((4, 2, PathState::Silent { millis: 9_000 }));
    for _ in 0..100 {
        play.second();
        assert_eq!(play.plan().asks, []);
    }
    play.zone.down.clear();
    assert!(play.asked_after() <= 60);
}
