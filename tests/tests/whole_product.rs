//! The whole product: a user and an operator take steps at random among all features and faults. A model knows every
//! byte, and `health` is held to its word (`judge.rs`).
//!
//! Each seed has a zone of its own. It fixes the steps, but not how they interleave with the zone's own work.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::print_stderr,
    clippy::cast_possible_truncation,
    reason = "tests panic on failure and print diagnostics"
)]

mod containers;
mod disasters;
mod faults;
mod incidents;
mod judge;
mod keys;
mod kinds;
mod layers;
mod local_schedules;
mod model;
mod operator;
mod reverts;
mod shared;
mod snapshots;
mod space;
mod volumes;
mod world;

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use ashlar_env::rng::{Rng, SeededRng};
use ashlar_tests::needs::{self, Need};
use ashlar_tests::{is_night, sized};

use world::World;

/// Returns `None`, before it changes anything, if the model has nothing that it could act on.
type Step = fn(&mut World) -> Option<()>;

/// A name, how often a seed takes the step, and the step.
type Row = (&'static str, usize, Step);

/// Every feature and fault.
const STEPS: &[Row] = &[
    ("write", 14, volumes::write),
    ("trim", 4, volumes::trim),
    ("create", 2, volumes::create),
    ("grow", 3, volumes::grow),
    ("change the replicas and their class", 3, volumes::change_replicas),
    ("delete", 2, volumes::delete),
    ("undelete", 3, volumes::undelete),
    ("detach", 2, volumes::detach),
    ("migrate", 2, volumes::migrate),
    ("standby", 1, volumes::standby),
    ("drain", 2, volumes::drain),
    ("snapshot", 7, snapshots::take),
    ("schedule", 3, snapshots::schedule),
    ("delete a snapshot", 2, snapshots::delete),
    ("undelete a snapshot", 2, snapshots::undelete),
    ("verify", 2, snapshots::verify),
    ("restore", 3, snapshots::restore),
    ("revert", 3, reverts::revert),
    ("rename", 1, reverts::rename),
    ("slow the repository", 2, reverts::slow_repository),
    ("clone", 2, snapshots::clone),
    ("read a local snapshot", 2, kinds::read_local),
    ("copy", 3, snapshots::copy),
    ("copy back", 2, snapshots::copy_back),
    ("rotate the master key", 2, keys::rotate),
    ("change a setting", 2, shared::change_setting),
    ("revoke", 2, shared::revoke),
    ("kill", 3, faults::kill),
    ("pause", 2, faults::pause),
    ("kill a worker", 1, faults::kill_worker),
    ("kill a client", 2, faults::kill_client),
    ("step clocks", 2, faults::step_clocks),
    ("fail the repository", 2, faults::fail_repository),
    ("damage the repository", 2, faults::damage_repository),
    ("back up", 4, disasters::back_up),
    ("restore the control plane", 2, disasters::restore_control_plane),
    ("rescue", 1, disasters::rescue),
    ("restore a node", 1, disasters::restore_node),
    ("salvage", 1, disasters::salvage),
    ("judge", 4, judge::judge),
];

/// Every seed begins with these, so that most steps have something to act on.
const OPENING: [&str; 6] = ["create", "write", "snapshot", "create", "write", "back up"];
/// A step that has nothing is put off by so many steps, and at most so often.
const POSTPONED_BY: usize = 8;
const POSTPONED_MAX: usize = 3;

/// It has TLS, and every kind of step early. A new row shuffles all seeds anew.
const CI_SEED: u64 = 9804;

#[test]
fn what_the_zone_says_is_true_whatever_happened_before() {
    let tools = ["faketime", "qemu-io", "nbdcopy", "nbdinfo", "mkfs.ext4", "perl"].map(Need::Tool);
    if !needs::has_all("whole product", &[needs::MOUNT, &tools].concat()) {
        return;
    }
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let time = Duration::from_secs;
    match (number("ASHLAR_SEED"), number("ASHLAR_SECONDS")) {
        (Some(seed), None) => run(seed, &mut time(u64::MAX)),
        (None, None) if !is_night() => run(CI_SEED, &mut time(120)),
        (seed, seconds) => {
            let mut seed = seed.unwrap_or_else(|| SeededRng::system().below(1_000_000));
            let mut left = time(seconds.unwrap_or(sized(120, 3_600)));
            while !left.is_zero() {
                run(seed, &mut left);
                seed += 1;
            }
        }
    }
}

/// Takes the steps of a seed while there is time `left`. The seed of CI goes on until it has tried every kind of step,
/// however busy the host is.
fn run(seed: u64, left: &mut Duration) {
    let _replay = Replay(seed);
    let mut world = World::start(seed);
    let mut began = Instant::now();
    let mut steps: VecDeque<_> = deal(seed).into_iter().map(|step| (step, 0)).collect();
    let mut untried: BTreeSet<_> = STEPS.iter().map(|row| row.0).collect();
    for number in 1.. {
        if number == OPENING.len() + 1 {
            judge::judge(&mut world);
            incidents::disturb(&mut world);
            judge::judge(&mut world);
            began = Instant::now();
        }
        let goes_on = began.elapsed() < *left || (seed == CI_SEED && !untried.is_empty());
        let next = steps.pop_front().filter(|_| goes_on);
        let Some((row @ (name, _, step), postponed)) = next else { break };
        eprintln!("seed {seed}, step {number} at {:.1?}: {name}", began.elapsed());
        // A step that draws more numbers than last time does not change the later ones.
        world.rng = SeededRng::stream(seed, &format!("step {number}"));
        if step(&mut world).is_none() && postponed < POSTPONED_MAX {
            steps.insert(steps.len().min(POSTPONED_BY), (row, postponed + 1));
        } else {
            untried.remove(name);
        }
    }
    eprintln!("seed {seed}, at the end: judge");
    judge::judge(&mut world);
    space::return_space(&mut world);
    judge::judge(&mut world);
    volumes::begin_degraded(&mut world);

    world.end();
    *left = left.saturating_sub(began.elapsed());
}

/// Shuffles the steps. Two seeds in three leave some kinds out, so that the others follow each other more closely.
fn deal(seed: u64) -> Vec<Row> {
    let (mut rng, mut steps) = (SeededRng::stream(seed, "steps"), Vec::new());
    for row @ (name, count, _) in STEPS.iter().copied() {
        if !rng.chance(seed % 3, 5) || OPENING.contains(&name) {
            steps.extend([row].repeat(count));
        }
    }
    steps.sort_by_cached_key(|_| rng.next_u64());
    let row = |name: &str| *STEPS.iter().find(|row| row.0 == name).unwrap();
    // To hunt a rare failure, repeat the steps before it.
    let named = std::env::var("ASHLAR_STEPS").map(|names| names.split(',').map(row).collect());
    [&OPENING.map(row), &named.unwrap_or(steps)[..]].concat()
}

struct Replay(u64);

impl Drop for Replay {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let test = "cargo test --workspace --test live whole_product -- --nocapture";
            eprintln!("seed {0} has failed. To replay it: ASHLAR_SEED={0} {test}", self.0);
        }
    }
}
