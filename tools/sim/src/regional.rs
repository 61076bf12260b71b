//! All ordered pairs of faults of whole zones in a regional cell, the second within a second of the first.

use crate::checker::Violation;
use crate::control::lines::Lines;
use crate::faults::SimFault;
use crate::net::{SimHost, SimWire};
use crate::run::build;
use crate::world::World;
use crate::{Kinds, SimOptions, Topology};
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_types::{NodeId, ZoneId};
use std::time::Duration;

/// The zone of the client.
const HOME: u32 = 1;
const LENGTH: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ZoneFault {
    Kill,
    Isolate,
    /// From the next zone only.
    Partition,
    StallDisks,
    Pause,
    Slow,
}

const FAULTS: [ZoneFault; 6] = [
    ZoneFault::Kill,
    ZoneFault::Isolate,
    ZoneFault::Partition,
    ZoneFault::StallDisks,
    ZoneFault::Pause,
    ZoneFault::Slow,
];

fn hosts(zone: u32) -> Vec<SimHost> {
    let first = (zone + 2) % 3 + 1;
    vec![
        SimHost::Member(first.into()),
        SimHost::Node(NodeId(first)),
        SimHost::Node(NodeId(first + 3)),
    ]
}

impl World {
    fn strike(&mut self, fault: ZoneFault, zone: u32) {
        let (apart, length) = (hosts(zone), LENGTH);
        if fault == ZoneFault::Isolate {
            return self.inject(SimFault::Part { apart, client: true, length });
        }
        if fault == ZoneFault::Partition {
            let (mut wires, next) = (self.wires_between(&apart, false), hosts(zone + 1));
            wires.retain(|wire: &SimWire| next.contains(&wire.from) || next.contains(&wire.to));
            return self.inject(SimFault::Cut { wires, length });
        }
        for host in apart {
            match (fault, host) {
                (ZoneFault::Kill, SimHost::Node(node)) => {
                    self.inject(SimFault::PowerOff { node, away: length })
                }
                (ZoneFault::Kill, SimHost::Member(member)) => {
                    self.inject(SimFault::CrashMember { member, away: length })
                }
                (ZoneFault::StallDisks, SimHost::Node(node)) => {
                    self.inject(SimFault::StallDisk { node, length })
                }
                (ZoneFault::Pause, _) => self.inject(SimFault::Pause { host, length }),
                (ZoneFault::Slow, _) => self.inject(SimFault::Slow { host, factor: 20, length }),
                _ => {}
            }
        }
    }

    fn is_local(&self) -> bool {
        self.control.configs().all(|config| config.primary.node.0 % 3 == HOME)
    }
}

/// Returns when every chunk took writes again, if that was before the faults ended.
fn run(seed: u64, faults: [(ZoneFault, u32); 2]) -> Result<Option<Duration>, Vec<Violation>> {
    let options = SimOptions {
        nodes: 6,
        racks: 3,
        kinds: Kinds::NONE,
        ..SimOptions::of_scene(Topology::Zone, seed)
    };
    let (mut world, mut rng) = (
        build(&options, ZoneId::REGIONAL, Lines::default()),
        SeededRng::stream(seed, "zone faults"),
    );
    world.expect_lines_of(Kinds::ALL);
    world.set_up_volumes(&options);
    world.run_until(world.now + Duration::from_secs(15), World::is_local);
    assert!(
        world.is_local(),
        "seed {seed}: the primaries do not follow the client: {:?}",
        world.checker.violations
    );
    // A move puts two replicas into one zone for a moment.
    if seed.is_multiple_of(2) {
        world.inject(SimFault::Drain {
            node: NodeId(1 + u32::try_from(rng.below(6)).unwrap()),
            cancel: false,
        });
    }
    for (fault, zone) in faults {
        world.run_until(world.now + Duration::from_millis(rng.below(1_000)), |_| false);
        world.strike(fault, zone);
    }
    let (began, mut recovered) = (world.now, None);
    while world.now.since(began) < LENGTH - Duration::from_secs(3)
        && world.checker.violations.is_empty()
    {
        let before = world.checker.writes_acknowledged;
        world.run_until(world.now + Duration::from_secs(1), |_| false);
        recovered = recovered
            .or(Some(world.now.since(began)))
            .filter(|_| world.checker.writes_acknowledged > before);
    }
    world.end_all_faults();
    world.end_healed(&options);
    if world.checker.violations.is_empty() { Ok(recovered) } else { Err(world.checker.violations) }
}

#[test]
fn no_pair_of_zone_faults_loses_a_write_and_those_of_one_zone_leave_the_volume_writable() {
    let (mut failed, mut longest) = (Vec::new(), Duration::ZERO);
    let pairs = FAULTS.into_iter().flat_map(|first| FAULTS.map(|second| (first, second)));
    let cases = pairs.flat_map(|(first, second)| {
        [(HOME, HOME), (2, 2), (HOME, 2), (0, HOME)]
            .map(|zones| [(first, zones.0), (second, zones.1)])
    });
    for (seed, faults) in (0..).zip(cases) {
        match run(seed + seed / 4, faults) {
            Ok(Some(after)) if faults[0].1 == faults[1].1 => longest = longest.max(after),
            Ok(None) if faults[0].1 == faults[1].1 => {
                failed.push(format!("{seed} {faults:?}: stuck"))
            }
            Ok(_) => {}
            Err(violations) => failed.push(format!("{seed} {faults:?}: {}", violations[0])),
        }
    }
    println!("the longest pause ended within {longest:?}");
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}
