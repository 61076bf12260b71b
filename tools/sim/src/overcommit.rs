//! Losses in overcommitted zones. The sizes that nodes report are drawn, not written.

use crate::control::lines::Lines;
use crate::faults::SimFault;
use crate::run::build;
use crate::world::World;
use crate::{Kinds, SimOptions};
use ashlar_controlplane::member::{MemberInput, Reply, Request};
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_proto::v1;
use ashlar_types::limit::CHUNK_BYTES_FLOOR;
use ashlar_types::overcommit::OVERCOMMIT_KEY;
use ashlar_types::{ChunkConfig, ChunkId, NodeId, ReplicaId, StoreId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const CHUNK_BYTES: u64 = 4 * CHUNK_BYTES_FLOOR;
const CAPACITY: u64 = 10 * CHUNK_BYTES;
const FOR_EVER: Duration = Duration::from_secs(100_000);

struct ThinZone {
    world: World,
    sizes: BTreeMap<ChunkId, u64>,
    /// Every replica so far.
    replicas: BTreeSet<(ChunkId, StoreId)>,
}

impl ThinZone {
    /// Promised nearly three times over.
    fn new(seed: u64, nodes: u32, stores: u32) -> Self {
        let options =
            SimOptions { nodes, stores, racks: 0, kinds: Kinds::NONE, ..SimOptions::of_many(seed) };
        let mut world = build(&options, "a".parse().unwrap(), Lines::default());
        world.capacity_bytes = CAPACITY;
        let mut zone = Self { world, sizes: BTreeMap::new(), replicas: BTreeSet::new() };
        zone.run(6, |_| false);
        let (key, value) = (OVERCOMMIT_KEY.into(), Some("300".into()));
        zone.ask(Request::SetConfig(v1::SetConfigRequest { key, value, ..Default::default() }));
        zone.ask(Request::CreateVolume(v1::CreateVolumeRequest {
            name: "v".into(),
            client_token: "v".into(),
            size_bytes: u64::from(nodes * stores) * 9 * CHUNK_BYTES,
            chunk_bytes: CHUNK_BYTES,
            ..Default::default()
        }));
        zone.run(3, |_| false);
        zone
    }

    fn ask(&mut self, request: Request) -> Reply {
        self.world.ask_until_done(&request).unwrap()
    }

    /// Fills the stores to the percentage that each chunk draws.
    fn write(&mut self, mut percent: impl FnMut(&ChunkConfig) -> u64) {
        self.sizes = self
            .world
            .control
            .configs()
            .map(|it| (it.chunk, CAPACITY * percent(it) / 27 / 100))
            .collect();
    }

    fn percent_on(&self, is_there: impl Fn(ReplicaId) -> bool) -> u64 {
        let held = self.world.control.configs().filter(|it| it.replicas().any(&is_there));
        (held.filter_map(|it| self.sizes.get(&it.chunk)).sum::<u64>() * 100).div_ceil(CAPACITY)
    }

    /// Checks each new replica against the fill limit. Returns whether the end was reached.
    fn run(&mut self, seconds: u32, is_end: impl Fn(&Self) -> bool) -> bool {
        (0..seconds * 4).any(|_| {
            if self.world.control.leader().is_some() {
                self.world.report_sizes(|chunk| self.sizes.get(&chunk).copied().unwrap_or(0));
            }
            self.world.run_until(self.world.now + Duration::from_millis(250), |_| false);
            for config in self.world.control.configs() {
                let is_urgent = config.stale.len() > 1;
                for store in config.replicas().map(|replica| replica.store) {
                    if self.replicas.insert((config.chunk, store)) {
                        let percent = self.percent_on(|replica| replica.store == store);
                        assert!(
                            percent <= if is_urgent { 100 } else { 90 },
                            "{percent} %: {config:?}"
                        );
                    }
                }
            }
            self.world.control.leader().is_some() && is_end(self)
        })
    }

    fn lose(&mut self, node: u32) {
        self.world.inject(SimFault::Crash { node: NodeId(node), away: FOR_EVER });
    }

    /// Whether every chunk has so many replicas in sync on the nodes from `first` on.
    fn has_copies(&self, copies: usize, first: u32) -> bool {
        self.world
            .control
            .configs()
            .all(|it| it.in_sync.iter().filter(|one| one.node.0 >= first).count() >= copies)
    }

    fn what_if(&mut self, loss: v1::CapacityLoss) -> v1::WhatIfResponse {
        match self
            .ask(Request::WhatIf(v1::WhatIfRequest { loss: Some(loss), ..Default::default() }))
        {
            Reply::WhatIf(answer) => answer,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_loss_ends_as_whatif_says_and_overfills_no_store_under_a_new_leader() {
    let mut verdicts = BTreeMap::<_, u32>::new();
    for seed in 0..12 {
        let mut rng = SeededRng::stream(seed, "overcommit");
        let mut draw = |count| u32::try_from(rng.below(count)).unwrap();
        let (mut zone, mean) =
            (ThinZone::new(seed, 4 + draw(4), 1 + draw(2)), 40 + u64::from(draw(50)));
        zone.write(|_| (u64::from(draw(5)) * mean) / 2);
        zone.run(30, |_| false);
        let verdict =
            zone.what_if(v1::CapacityLoss { nodes: vec![1], ..Default::default() }).verdict();
        *verdicts.entry(verdict).or_default() += 1;
        let before = zone.replicas.len();
        zone.lose(1);
        zone.run(90, |zone| zone.replicas.len() > before);
        let member = zone.world.control.leader().unwrap();
        zone.world.inject(SimFault::CrashMember { member, away: Duration::from_secs(2) });
        // The sizes reach the new leader late.
        zone.world.run_until(zone.world.now + Duration::from_secs(10), |_| false);
        let is_whole = zone.run(90, |zone| zone.has_copies(3, 2));
        let wrong = if is_whole { v1::SurvivalVerdict::No } else { v1::SurvivalVerdict::Yes };
        assert_ne!(verdict, wrong, "seed {seed}");
    }
    assert!(
        verdicts[&v1::SurvivalVerdict::Yes] > 1 && verdicts[&v1::SurvivalVerdict::No] > 1,
        "{verdicts:?}"
    );
}

#[test]
fn a_last_replica_is_copied_beyond_the_fill_limit() {
    let mut zone = ThinZone::new(1, 6, 1);
    zone.write(|_| 91);
    zone.run(1, |_| false);
    let before = zone.replicas.len();
    zone.lose(1);
    assert!(!zone.run(90, |zone| zone.replicas.len() > before));
    zone.lose(2);
    assert!(zone.run(90, |zone| zone.replicas.len() > before));
}

#[test]
fn a_full_store_is_relieved_although_its_node_is_as_full_as_the_others() {
    let mut zone = ThinZone::new(2, 4, 2);
    let full = zone.world.control.configs().next().unwrap().primary;
    zone.write(|it| match it.in_sync.iter().find(|one| one.node == full.node) {
        Some(one) if one.store == full.store => 97,
        Some(_) => 23,
        None => 60,
    });
    let level = |zone: &ThinZone| zone.percent_on(|one| one.store == full.store);
    assert!(level(&zone) > 95 && zone.run(60, |zone| level(zone) <= 92));
    zone.run(30, |_| false);
    let settled = zone.replicas.len();
    assert!(!zone.run(60, |zone| zone.replicas.len() > settled), "moves go on");
}

#[test]
fn the_forecast_names_the_minute_at_which_a_loss_is_no_longer_survived() {
    let mut zone = ThinZone::new(3, 4, 1);
    let loss = v1::CapacityLoss { any_nodes: 1, ..Default::default() };
    zone.ask(Request::RequireSurvival(v1::RequireSurvivalRequest {
        loss: Some(loss.clone()),
        ..Default::default()
    }));
    for minute in 1..=12 {
        zone.write(|_| 3 * minute);
        zone.run(60, |_| false);
    }
    let v1::WhatIfResponse { verdict, spare_bytes, .. } = zone.what_if(loss.clone());
    let summary = v1::SurvivalSummary {
        loss: Some(loss.clone()),
        verdict,
        spare_bytes,
        ..Default::default()
    };
    zone.world
        .member_input(zone.world.control.leader().unwrap(), MemberInput::Survival(summary.into()));
    let Reply::GetCapacity(answer) = zone.ask(Request::GetCapacity(Default::default())) else {
        panic!()
    };
    let left = answer.capacity.unwrap().survival.unwrap().lasts_millis.unwrap() / 60_000;
    for (minute, survives) in [(12 + left - 1, true), (12 + left + 2, false)] {
        zone.write(|_| 3 * minute);
        zone.run(1, |_| false);
        assert_eq!(
            zone.what_if(loss.clone()).verdict() == v1::SurvivalVerdict::Yes,
            survives,
            "{left}"
        );
    }
}
