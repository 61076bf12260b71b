//! Asks small, full zones what a loss would do, and then lets it happen.

use crate::control::lines::Lines;
use crate::faults::SimFault;
use crate::run::build;
use crate::world::World;
use crate::{Kinds, SimOptions};
use ashlar_controlplane::member::{Reply, Request};
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_proto::v1;
use ashlar_types::limit::CHUNK_BYTES_FLOOR;
use ashlar_types::{ChunkConfig, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;

const FOR_EVER: Duration = Duration::from_secs(100_000);

fn filled_zone(seed: u64, rng: &mut SeededRng) -> World {
    let mut draw = |count| u32::try_from(rng.below(count)).unwrap();
    let (nodes, stores, racks) = (3 + draw(5), 1 + draw(2), [0, 0, 2, 3][draw(4) as usize]);
    let options =
        SimOptions { nodes, stores, racks, kinds: Kinds::NONE, ..SimOptions::of_many(seed) };
    let mut world = build(&options, "a".parse().unwrap(), Lines::default());
    world.capacity_bytes = (3 + rng.below(8)) * CHUNK_BYTES_FLOOR;
    world.run_until(world.now + Duration::from_secs(3), |_| false);
    let mut left = world.capacity_bytes * u64::from(nodes * stores) * (30 + rng.below(70)) / 100;
    for number in 0.. {
        let (copies, size_bytes) = (
            [3, 3, 3, 2][usize::try_from(rng.below(4)).unwrap()],
            (1 + rng.below(3)) * CHUNK_BYTES_FLOOR,
        );
        let create = v1::CreateVolumeRequest {
            name: format!("v{number}"),
            size_bytes,
            copies,
            chunk_bytes: CHUNK_BYTES_FLOOR,
            ..Default::default()
        };
        world.control.ask_leader();
        world.call(Request::CreateVolume(create));
        world.run_until(world.now + Duration::from_millis(50), |_| false);
        let Some(rest) = left.checked_sub(size_bytes * u64::from(copies)) else { break };
        left = rest;
    }
    world.run_until(world.now + Duration::from_secs(10), |world| {
        world.control.state().is_some_and(|state| state.volumes().all(|one| one.ready))
    });
    world
}

/// Whether any placement has room for all replicas: a matching by augmenting paths, which shares nothing with the product.
fn has_placement(configs: &[ChunkConfig], alive: &[NodeId], slots: usize) -> bool {
    type Holders = BTreeMap<NodeId, Vec<(usize, bool)>>;
    fn place(chunk: usize, holders: &mut Holders, slots: usize, tried: &mut Vec<NodeId>) -> bool {
        for (node, held) in holders.clone() {
            if tried.contains(&node) || held.iter().any(|(other, _)| *other == chunk) {
                continue;
            }
            tried.push(node);
            let mut moves = held.iter().filter(|(_, is_new)| *is_new);
            let gone = if held.len() < slots {
                Some(None)
            } else {
                moves.find(|(other, _)| place(*other, holders, slots, tried)).map(Some)
            };
            if let (Some(gone), Some(held)) = (gone, holders.get_mut(&node)) {
                held.retain(|one| Some(one) != gone);
                held.push((chunk, true));
                return true;
            }
        }
        false
    }
    let held = |node| {
        configs
            .iter()
            .enumerate()
            .filter(|(_, config)| config.in_sync.iter().any(|one| one.node == node))
            .map(|(at, _)| (at, false))
            .collect()
    };
    let mut holders: Holders = alive.iter().map(|node| (*node, held(*node))).collect();
    configs.iter().enumerate().all(|(at, config)| {
        let left = config.in_sync.iter().filter(|one| alive.contains(&one.node)).count();
        left > 0
            && (left..config.copies_wanted.into())
                .all(|_| place(at, &mut holders, slots, &mut Vec::new()))
    })
}

#[test]
fn every_yes_ends_whole_and_every_no_is_a_real_shortage() {
    let mut verdicts = BTreeMap::<_, u32>::new();
    for seed in 0..500 {
        let mut rng = SeededRng::stream(seed, "what if");
        let mut world = filled_zone(seed, &mut rng);
        let mut alive: Vec<NodeId> = world.nodes.keys().copied().collect();
        let lost: Vec<NodeId> = (0..=rng.below(2))
            .map(|_| alive.remove(usize::try_from(rng.below(alive.len() as u64)).unwrap()))
            .collect();
        let loss = Some(v1::CapacityLoss {
            nodes: lost.iter().map(|node| node.0).collect(),
            ..Default::default()
        });
        let Ok(Reply::WhatIf(answer)) = world
            .ask_until_done(&Request::WhatIf(v1::WhatIfRequest { loss, ..Default::default() }))
        else {
            panic!("seed {seed}: no answer")
        };
        *verdicts.entry(answer.verdict()).or_default() += 1;
        if answer.verdict() != v1::SurvivalVerdict::Yes {
            let (configs, slots): (Vec<_>, _) = (
                world.control.configs().cloned().collect(),
                world.capacity_bytes / CHUNK_BYTES_FLOOR * u64::from(world.stores_each),
            );
            let is_possible = has_placement(&configs, &alive, usize::try_from(slots).unwrap());
            assert!(
                !is_possible || answer.verdict() != v1::SurvivalVerdict::No,
                "seed {seed}: {answer:?}"
            );
            continue;
        }
        lost.iter().for_each(|node| world.inject(SimFault::Crash { node: *node, away: FOR_EVER }));
        let is_whole = |world: &World| {
            world.control.configs().all(|config| {
                config.in_sync.iter().filter(|one| alive.contains(&one.node)).count()
                    >= config.copies_wanted.into()
            })
        };
        world.run_until(world.now + Duration::from_secs(300), is_whole);
        assert!(is_whole(&world), "seed {seed}: {:?} {answer:?}", world.checker.violations);
    }
    println!("{verdicts:?}");
    assert!(
        [v1::SurvivalVerdict::Yes, v1::SurvivalVerdict::No]
            .iter()
            .all(|verdict| verdicts[verdict] > 100),
        "{verdicts:?}"
    );
}
