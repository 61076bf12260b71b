//! Rescue from one control-plane member: each rule is tested by a case that only that rule stops.

mod adopt;
mod follow;
mod hold;
mod keys;
mod publication;

use super::*;
use ashlar_controlplane_core::state::change::ChangeRefusal;
use ashlar_controlplane_core::state::command::{RemovalEvidence, StoreLocation};
use ashlar_controlplane_core::state::missed_growth::GrowthObstacle;
use ashlar_controlplane_core::state::rescue::descriptor::VolumeDescriptor;
use ashlar_controlplane_core::state::rescue::{RescueDeclaration, SettledChunk};
use ashlar_types::message::cluster::HeldConfig;

/// What the lost members had committed without the survivor's knowledge.
struct Rescued {
    zone: Zone,
    /// Configurations as nodes know them.
    newest: Vec<ChunkConfig>,
    /// Descriptors as nodes know them.
    described: Vec<(VolumeId, VolumeDescriptor)>,
}

impl Rescued {
    /// `behind`: changes that the survivor never received.
    fn new(fenced: &[u32], behind: impl FnOnce(&mut Zone)) -> Self {
        Self::of(Zone::with_volume(), fenced, behind)
    }

    /// The same at a feature level, after what the survivor has received too.
    fn at(level: u32, known: impl FnOnce(&mut Zone), behind: impl FnOnce(&mut Zone)) -> Self {
        let mut zone = Zone::with_volume();
        zone.apply(ZoneAction::RaiseLevel { to: level.into() });
        zone.apply(ZoneAction::MarkReady { volumes: [volume_id(1)].into() });
        known(&mut zone);
        Self::of(zone, &[], behind)
    }

    fn of(mut zone: Zone, fenced: &[u32], behind: impl FnOnce(&mut Zone)) -> Self {
        let known = zone.state.clone();
        behind(&mut zone);
        let kept =
            |id| (id, VolumeDescriptor { revision: 9, ..zone.state.descriptor(id).unwrap() });
        let described = zone.state.volumes().map(|volume| kept(volume.id)).collect();
        let newest = zone.state.configs().cloned().collect();
        zone.state = known;
        let places = fenced.iter().flat_map(|node| zone.state.places_of(NodeId(*node)));
        let fenced: BTreeSet<StoreLocation> = places.collect();
        zone.state.rescue(&RescueDeclaration {
            lost: [(2, "127.0.0.2:1".into()), (3, "127.0.0.3:1".into())].into(),
            left: (1, "127.0.0.1:1".into()),
            fenced,
            at_millis: 77,
            by: "an operator".into(),
            revision: 5,
        });
        zone.seen = Observations::new(zone.now);
        Self { zone, newest, described }
    }

    /// Returns the descriptors, and commits what follows from them.
    fn follow(&mut self) {
        for (id, found) in self.described.clone() {
            self.zone.seen.descriptors.on_returned(id, found);
        }
        for _ in 0..4 {
            self.zone.now = self.zone.now + std::time::Duration::from_nanos(1);
            let due = self.zone.seen.descriptors.due(&self.zone.state, self.zone.now.as_nanos());
            if due.is_empty() {
                return;
            }
            due.into_iter().for_each(|action| drop(self.zone.apply(action).answer.unwrap()));
        }
        panic!("the records never stop following");
    }

    /// All nodes report, and the leader commits all that follows.
    fn hear_all(&mut self) {
        (1..=4).for_each(|node| self.says(node));
        for _ in 0..2 {
            self.follow();
            self.settle();
            (1..=4).for_each(|node| self.answers(node));
        }
    }

    /// A node connects, reports its replicas, and answers all queries.
    fn says(&mut self, node: u32) {
        self.comes(node);
        self.answers(node);
    }

    /// A node opens its stream and reports its replicas.
    fn comes(&mut self, node: u32) {
        let (zone, node) = (&mut self.zone, NodeId(node));
        zone.seen.on_connected(zone.now, node);
        for config in &self.newest {
            let Some(replica) = config.replicas().find(|replica| replica.node == node) else {
                continue;
            };
            let (chunk, state) = (config.chunk, ReplicaState::Following);
            let (adopted, generation) = (config.epoch, config.generation);
            let report = ReplicaReport { chunk, replica, adopted, generation, state };
            assert!(!zone.seen.on_reports(&zone.state, node, [report].into()));
        }
    }

    fn question(&mut self, node: u32) -> Vec<ChunkId> {
        let (now, state) = (self.zone.now, &self.zone.state);
        self.zone.seen.inquiry.question(now, state, NodeId(node)).unwrap_or_default()
    }

    /// Answers until no query is left.
    fn answers(&mut self, node: u32) {
        while let Some(chunks) =
            self.zone.seen.inquiry.question(self.zone.now, &self.zone.state, NodeId(node))
        {
            let held = |chunk: ChunkId| {
                let config = self.newest.iter().find(|config| config.chunk == chunk);
                let config = config.filter(|c| c.replicas().any(|r| r.node == NodeId(node)));
                let named = self.zone.state.config(chunk).is_some_and(|known| {
                    known.epoch == Epoch(1) && known.replicas().any(|r| r.node == NodeId(node))
                });
                HeldConfig { chunk, config: config.cloned(), erased: config.is_none() && named }
            };
            let told = chunks.into_iter().map(held).collect();
            self.zone.seen.inquiry.on_query_reply(&self.zone.state, NodeId(node), told, true);
        }
    }

    /// Commits the settled chunks; returns their number, and how many are at risk.
    fn settle(&mut self) -> (usize, usize) {
        let chunks = self.zone.seen.inquiry.settled(&self.zone.state);
        let found = self.zone.seen.inquiry.found();
        let at_risk = chunks.iter().filter(|chunk| chunk.at_risk).count();
        let count = chunks.len();
        self.zone.apply(ZoneAction::Settle { chunks, found }).answer.unwrap();
        (count, at_risk)
    }

    fn waits_for(&self) -> BTreeSet<NodeId> {
        self.zone.seen.inquiry.waits_for(&self.zone.state, chunk(0))
    }

    fn is_settled(&self) -> bool {
        self.zone.state.unsettled().all(|one| one != chunk(0))
    }
}

fn nothing(_: &mut Zone) {}

#[test]
fn once_all_replicas_have_spoken_every_chunk_goes_on_under_a_later_epoch() {
    let mut rescued = Rescued::new(&[], nothing);
    assert_eq!(rescued.settle(), (0, 0));
    for node in 1..=3 {
        assert!(rescued.settle().0 < 4, "node {node} and others have not spoken");
        rescued.says(node);
    }
    rescued.says(4);
    rescued.settle();
    assert_eq!(rescued.zone.state.unsettled().len(), 0);
    for (index, newest) in (0_u32..).zip(&rescued.newest) {
        let config = rescued.zone.config(index);
        assert!(config.epoch.0 > newest.epoch.0 + (1 << 31), "above all that were given");
        let expected = ChunkConfig { epoch: config.epoch, ..newest.clone() };
        assert_eq!(config, expected, "nothing else has changed");
    }
    assert_eq!(rescued.zone.state.at_risk(volume_id(1)).count(), 0);
    assert!(rescued.zone.state.is_removed(2) && rescued.zone.state.is_removed(3));
    assert!(!rescued.zone.state.is_removed(1));
}

#[test]
fn nothing_is_decided_about_a_chunk_before_that() {
    let mut rescued = Rescued::new(&[], nothing);
    let zone = &mut rescued.zone;
    let config = zone.config(0);
    let primary = config.secondaries().next().unwrap();
    let kind = ChangeKind::Elect { primary, evidence: RemovalEvidence::NodeDead {} };
    let refused = format!("{}", ChangeRefusal::Unsettled);
    assert_eq!(zone.change(0, kind), Err(refused));
    assert_eq!(zone.config(0), config);
    let volume = volume_id(1);
    let unsettled = CommandRefusal::Unsettled { volume, chunks: 4 };
    assert_eq!(zone.attach("c", true), Err(unsettled.clone()));
    for action in [
        ZoneAction::DeleteVolume { token: None, volume, force: true },
        ZoneAction::Detach { token: None, volume, generation: Generation(0), force: true },
    ] {
        assert_eq!(zone.apply(action).answer, Err(unsettled.clone()));
    }
    // Its primary is permanently down and all other nodes are up: still nothing happens.
    for node in (1..=4).filter(|node| *node != config.primary.node.0) {
        zone.seen.on_connected(zone.now, NodeId(node));
    }
    zone.beating.remove(&config.primary.node.0);
    zone.probe(config.primary.node.0, [ProbeResult::Refused; 2]);
    zone.run(3_000);
    assert_eq!(zone.plan().changes, []);
}

#[test]
fn a_configuration_that_only_nodes_know_counts_and_names_who_is_asked_next() {
    // The last of the three in-sync replicas was elected alone, and a fourth node replaced the others.
    let mut rescued = Rescued::new(&[], |zone| {
        let config = zone.config(0);
        let [_, second, third] = config.in_sync[..] else { panic!("{config:?}") };
        let dead = RemovalEvidence::NodeDead {};
        zone.change(0, ChangeKind::Elect { primary: second, evidence: dead }).unwrap();
        zone.change(0, ChangeKind::Elect { primary: third, evidence: dead }).unwrap();
        let outsider = (1..=4).find(|node| config.in_sync.iter().all(|r| r.node.0 != *node));
        let node = NodeId(outsider.unwrap());
        let place = StoreLocation { node, store: StoreId(u128::from(node.0)) };
        zone.change(0, ChangeKind::AddLearnerOn { proposer: third, place }).unwrap();
        let replica = zone.config(0).learners[0];
        let durable =
            Lsn { term: Term { elected: zone.config(0).elected, ..FILLED.term }, ..FILLED };
        let kind = ChangeKind::PromoteLearner { proposer: third, replica, durable };
        zone.change(0, kind).unwrap();
        zone.change(0, ChangeKind::Elect { primary: replica, evidence: dead }).unwrap();
    });
    let newest = rescued.newest[0].clone();
    let last = newest.primary.node.0;
    let known = rescued.zone.config(0);
    assert!(known.replicas().all(|replica| replica.node.0 != last), "the node would not be asked");
    let others: Vec<u32> = (1..=4).filter(|node| *node != last).collect();
    others.iter().for_each(|node| rescued.says(*node));
    rescued.settle();
    assert!(!rescued.is_settled(), "the new primary is silent");
    assert_eq!(rescued.waits_for(), [NodeId(last)].into());
    assert!(!rescued.zone.state.places_of(NodeId(last)).is_empty(), "it can be stated to be lost");
    rescued.says(last);
    rescued.settle();
    let config = rescued.zone.config(0);
    assert_eq!((config.primary, config.in_sync), (newest.primary, newest.in_sync));
}

#[test]
fn a_reported_configuration_of_another_size_hides_no_true_one() {
    let mut rescued = Rescued::new(&[], nothing);
    let known = rescued.zone.config(0);
    let wrong = ChunkConfig { epoch: known.epoch.next(), blocks: 1, ..known.clone() };
    let held = HeldConfig { chunk: known.chunk, config: Some(wrong), erased: false };
    let zone = &mut rescued.zone;
    zone.seen.inquiry.on_query_reply(&zone.state, known.primary.node, [held].into(), true);
    (1..=4).for_each(|node| rescued.says(node));
    rescued.settle();
    assert!(rescued.is_settled());
}

#[test]
fn an_attachment_that_only_nodes_know_goes_on_and_is_taken_by_force_alone() {
    let mut rescued = Rescued::new(&[], |zone| {
        zone.attach("a client", false).unwrap();
    });
    (1..=4).for_each(|node| rescued.says(node));
    rescued.settle();
    let zone = &mut rescued.zone;
    let volume = zone.state.volume(volume_id(1)).unwrap().clone();
    assert_eq!(volume.generation, Generation(1));
    for index in 0..4 {
        assert_eq!(zone.config(index).generation, Generation(1), "its client goes on writing");
    }
    assert!(matches!(zone.attach("another", false), Err(CommandRefusal::Attached { .. })));
    assert_eq!(zone.attach("another", true).unwrap().generation, Generation(2));
}

#[test]
fn a_generation_that_one_chunk_knows_holds_for_all() {
    let mut rescued = Rescued::new(&[], |zone| {
        zone.attach("a client", false).unwrap();
    });
    // The nodes of the first chunks never received it.
    for index in 0..3 {
        rescued.newest[index as usize] = rescued.zone.config(index);
    }
    (1..=4).for_each(|node| rescued.says(node));
    rescued.settle();
    for index in 0..4 {
        assert_eq!(rescued.zone.config(index).generation, Generation(1), "chunk {index}");
    }
}

#[test]
fn what_a_fenced_node_had_is_at_risk_unless_writes_needed_another_too() {
    let one = Rescued::new(&[], nothing).zone.config(0).primary.node.0;
    let mut rescued = Rescued::new(&[one], nothing);
    let others: Vec<u32> = (1..=4).filter(|node| *node != one).collect();
    others.iter().for_each(|node| rescued.says(*node));
    let (settled, at_risk) = rescued.settle();
    assert_eq!((settled, at_risk), (4, 0), "writes needed two, and all others have spoken");
    assert!(rescued.zone.state.is_store_gone(rescued.zone.config(0).primary));

    let in_sync = Rescued::new(&[], nothing).zone.config(0).in_sync;
    let two: Vec<u32> = in_sync[..2].iter().map(|replica| replica.node.0).collect();
    let mut rescued = Rescued::new(&two, nothing);
    let others: Vec<u32> = (1..=4).filter(|node| !two.contains(node)).collect();
    others.iter().for_each(|node| rescued.says(*node));
    let (settled, at_risk) = rescued.settle();
    assert_eq!(settled, 4);
    assert_eq!(at_risk, 4, "each chunk was on one of them");
    let risk = rescued.zone.state.at_risk(volume_id(1)).next().unwrap().1.clone();
    assert_eq!((risk.complete_to, risk.by.as_str()), (Epoch(1), "an operator"));
}

#[test]
fn a_fenced_store_that_failed_under_its_node_puts_nothing_at_risk() {
    let one = Rescued::new(&[], nothing).zone.config(0).primary.node.0;
    let mut rescued = Rescued::new(&[one], nothing);
    (1..=4).filter(|node| *node != one).for_each(|node| rescued.says(node));
    // Its node dropped the replicas with the store, and so reports them as erased.
    rescued.newest.clear();
    rescued.says(one);
    assert_eq!(rescued.settle(), (4, 0));
}

/// The primary continues with a fourth node after the two other in-sync replicas have failed.
fn alone_with_a_fourth(zone: &mut Zone) -> u32 {
    let config = zone.config(0);
    let (proposer, evidence) = (config.primary, RemovalEvidence::NodeDead {});
    for replica in config.secondaries() {
        zone.change(0, ChangeKind::RemoveSecondary { proposer, replica, evidence }).unwrap();
    }
    let outsider = (1..=4).find(|node| config.in_sync.iter().all(|r| r.node.0 != *node)).unwrap();
    let place = StoreLocation { node: NodeId(outsider), store: StoreId(u128::from(outsider)) };
    zone.change(0, ChangeKind::AddLearnerOn { proposer, place }).unwrap();
    let replica = zone.config(0).learners[0];
    zone.change(0, ChangeKind::PromoteLearner { proposer, replica, durable: FILLED }).unwrap();
    outsider
}

#[test]
fn who_took_over_with_a_fenced_node_is_heard_before_anything_is_settled() {
    let config = Zone::with_volume().config(0);
    let one = config.primary.node.0;
    let mut rescued = Rescued::new(&[one], |zone| {
        alone_with_a_fourth(zone);
    });
    let last = (1..=4).find(|node| config.in_sync.iter().all(|r| r.node.0 != *node)).unwrap();
    config.secondaries().for_each(|replica| rescued.says(replica.node.0));
    rescued.settle();
    assert!(!rescued.is_settled());
    assert!(rescued.waits_for().contains(&NodeId(last)), "{:?}", rescued.waits_for());
    // Its stream is open, and it has not answered yet.
    rescued.comes(last);
    rescued.settle();
    assert!(!rescued.is_settled());
    rescued.answers(last);
    rescued.settle();
    let settled = rescued.zone.config(0);
    assert!(rescued.is_settled());
    assert_eq!(settled.in_sync, rescued.newest[0].in_sync, "it has what was written last");
}

#[test]
fn replicas_that_were_erased_prove_that_there_was_another_configuration() {
    // The chunk has moved entirely to other nodes: here, to the fourth node alone.
    let mut rescued = Rescued::new(&[], |zone| {
        let last = alone_with_a_fourth(zone);
        let config = zone.config(0);
        let primary = config.in_sync.iter().copied().find(|r| r.node.0 == last).unwrap();
        let evidence = RemovalEvidence::NodeDead {};
        zone.change(0, ChangeKind::Elect { primary, evidence }).unwrap();
    });
    let last = rescued.newest[0].primary;
    rescued.newest[0].stale.clear();
    let others: Vec<u32> = (1..=4).filter(|node| *node != last.node.0).collect();
    others.iter().for_each(|node| rescued.says(*node));
    rescued.settle();
    assert!(!rescued.is_settled(), "all that are named have answered, and hold nothing");
    assert_eq!(rescued.waits_for(), [last.node].into());
    rescued.says(last.node.0);
    rescued.settle();
    assert!(rescued.is_settled());
    assert_eq!(rescued.zone.config(0).primary, last);
}

#[test]
fn a_store_that_a_node_came_without_may_hold_the_newest() {
    let config = Zone::with_volume().config(0);
    let one = config.primary.node.0;
    let mut rescued = Rescued::new(&[one], nothing);
    let outsider = (1..=4).find(|node| config.in_sync.iter().all(|r| r.node.0 != *node)).unwrap();
    let mut other = record(outsider);
    other.stores = [StoreId(99)].into();
    rescued.zone.apply(ZoneAction::RegisterNode { node: other });
    (1..=4).filter(|node| *node != one).for_each(|node| rescued.says(node));
    rescued.settle();
    assert!(!rescued.is_settled());
    assert_eq!(rescued.waits_for(), [NodeId(outsider)].into());
}

#[test]
fn what_a_damaged_store_leaves_out_holds_up_nothing_else() {
    let mut rescued = Rescued::new(&[], nothing);
    let node = rescued.zone.config(0).primary.node.0;
    rescued.comes(node);
    let asked = rescued.question(node);
    assert!(asked.contains(&chunk(0)));
    rescued.zone.seen.inquiry.on_query_reply(&rescued.zone.state, NodeId(node), Vec::new(), true);
    assert_eq!(rescued.question(node), [], "it is not asked again and again");
    assert!(rescued.waits_for().contains(&NodeId(node)));
    rescued.comes(node);
    assert_eq!(rescued.question(node), asked, "a new process may know");
}

#[test]
fn an_answer_that_does_not_fit_any_more_changes_nothing() {
    let mut rescued = Rescued::new(&[], nothing);
    let good = rescued.zone.config(0);
    let floor = rescued.zone.state.floor();
    let older = ChunkConfig { epoch: Epoch(0), ..good.clone() };
    let above = ChunkConfig { epoch: floor, ..good.clone() };
    let smaller = ChunkConfig { blocks: good.blocks / 2, ..good.clone() };
    let nobody = ChunkConfig { in_sync: Vec::new(), ..good.clone() };
    for config in [older, above, smaller, nobody] {
        rescued
            .zone
            .apply(ZoneAction::Settle { chunks: [settled(config)].into(), found: Vec::new() });
        assert_eq!(rescued.zone.config(0), good);
    }
    rescued
        .zone
        .apply(ZoneAction::Settle { chunks: [settled(good.clone())].into(), found: Vec::new() });
    let once = rescued.zone.config(0);
    assert_eq!(once.epoch, floor);
    rescued.zone.apply(ZoneAction::Settle { chunks: [settled(good)].into(), found: Vec::new() });
    assert_eq!(rescued.zone.config(0), once, "a command that comes twice");
}

const fn settled(config: ChunkConfig) -> SettledChunk {
    SettledChunk { config, at_risk: false }
}

#[test]
fn new_chunks_begin_above_the_numbers_that_nodes_may_know() {
    let mut rescued = Rescued::new(&[], nothing);
    let floor = rescued.zone.state.floor();
    (1..=4).for_each(|node| rescued.zone.seen.on_connected(rescued.zone.now, NodeId(node)));
    rescued.zone.run(900);
    rescued.zone.create(None, "w").unwrap();
    let id = ChunkId { volume: volume_id(2), index: ChunkIndex(0) };
    let config = rescued.zone.state.config(id).unwrap();
    assert_eq!((config.epoch, config.elected), (floor, floor));
    assert!(config.in_sync.iter().all(|replica| replica.incarnation.0 == floor.0));
}

#[test]
fn suspect_replicas_count_as_fenced_for_their_chunk_alone() {
    for (suspects, at_risk) in [(1, 0), (2, 1)] {
        let mut rescued = Rescued::new(&[], nothing);
        let in_sync = rescued.zone.config(0).in_sync;
        for replica in &in_sync[..suspects] {
            rescued.comes(replica.node.0);
            rescued.zone.report(0, *replica, ReplicaState::Suspect);
            let intact = rescued.question(replica.node.0).into_iter().filter(|c| *c != chunk(0));
            let held = intact.map(|chunk| HeldConfig { chunk, config: None, erased: false });
            let zone = &mut rescued.zone;
            zone.seen.inquiry.on_query_reply(&zone.state, replica.node, held.collect(), true);
        }
        in_sync[suspects..].iter().for_each(|replica| rescued.says(replica.node.0));
        rescued.settle();
        assert!(!rescued.is_settled(), "the fourth node may know what the suspect one knew");
        rescued.says((1..=4).find(|node| in_sync.iter().all(|r| r.node.0 != *node)).unwrap());
        assert_eq!(rescued.settle().1, at_risk);
        assert_eq!(rescued.zone.state.unsettled().len(), 0);
    }
}

fn grow_to_six_chunks(zone: &mut Zone) {
    zone.apply(ZoneAction::MarkReady { volumes: [volume_id(1)].into() });
    zone.grow(None, 6 * zone.volume().geometry.chunk_bytes()).unwrap();
}

#[test]
fn chunks_of_a_growth_that_only_nodes_know_return_to_their_volume() {
    let mut rescued = Rescued::new(&[], grow_to_six_chunks);
    rescued.zone.apply(ZoneAction::RaiseLevel { to: 2.into() });
    // Their nodes may report them long after all known chunks were settled.
    let added = rescued.newest.split_off(4);
    (1..=4).for_each(|node| rescued.says(node));
    assert_eq!([rescued.settle(), rescued.settle()], [(4, 0), (0, 0)]);
    rescued.newest.extend(added.clone());
    (1..=4).for_each(|node| rescued.says(node));
    assert!(
        rescued
            .zone
            .seen
            .inquiry
            .has_missed_growth(rescued.zone.state.volume(volume_id(1)).unwrap())
    );
    rescued.settle();
    (1..=4).for_each(|node| rescued.answers(node));
    assert_eq!(rescued.settle(), (2, 0));
    let zone = &mut rescued.zone;
    for config in added {
        let (epoch, generation) = (zone.state.floor(), zone.volume().generation);
        assert_eq!(zone.config(config.chunk.index.0), ChunkConfig { epoch, generation, ..config });
    }
    zone.serve(4..6);
    zone.finish();
    assert_eq!(zone.volume().geometry.chunk_count(), 6);
}

#[test]
fn a_generation_that_only_its_client_knows_is_not_issued_again() {
    let mut rescued = Rescued::new(&[], nothing);
    rescued.zone.apply(ZoneAction::RaiseLevel { to: 2.into() });
    (1..=4).for_each(|node| rescued.says(node));
    rescued.settle();
    let first = rescued.zone.attach("a client", false).unwrap().generation;
    assert!(first.0 > 1 << 31, "{first}");
    assert_eq!(rescued.zone.attach("another", true).unwrap().generation, first.next());
}

#[test]
fn no_growth_reuses_the_id_of_a_chunk_that_nodes_hold_or_may_hold() {
    let check = |Rescued { zone, .. }: &Rescued| {
        let volume = VolumeRecord { created_millis: 0, ..zone.volume() };
        let bytes = volume.geometry.chunk_bytes();
        zone.seen.inquiry.check_growth(
            &zone.state,
            &volume,
            Geometry::new(5 * bytes, bytes).unwrap(),
        )
    };
    let mut rescued = Rescued::new(&[], nothing);
    (1..=2).for_each(|node| rescued.says(node));
    assert_eq!(check(&rescued), Err(GrowthObstacle::Silent(NodeId(3))));
    rescued.says(3);
    assert_eq!(check(&rescued), Ok(()), "one node alone acknowledges no write");

    // Members of the previous release would not adopt the chunks.
    let mut rescued = Rescued::new(&[], grow_to_six_chunks);
    (1..=4).for_each(|node| rescued.says(node));
    assert_eq!([rescued.settle(), rescued.settle()], [(4, 0), (0, 0)]);
    assert_eq!(check(&rescued), Err(GrowthObstacle::Exists(4)));
    rescued.zone.apply(ZoneAction::RaiseLevel { to: 2.into() });
    rescued.settle();
    assert_eq!(rescued.zone.state.chunk_count(volume_id(1)), 6);
}
