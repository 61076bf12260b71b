//! A zone for tests that inject their faults step by step.

use crate::control::lines::Lines;
use crate::run::build;
use crate::world::World;
use crate::{Kinds, SimOptions, Tally};
use std::time::Duration;

/// Runs `steps` in a zone of three nodes whose client has written for a moment. No rule may be broken afterwards.
pub(crate) fn with_busy_zone(seed: u64, steps: impl FnOnce(&mut World, &SimOptions)) -> Tally {
    let options = SimOptions { nodes: 3, kinds: Kinds::NONE, ..SimOptions::of_many(seed) };
    let lines = Lines::default();
    lines.catch(|| {
        let mut world = build(&options, "a".parse().unwrap(), lines.clone());
        world.set_up_volumes(&options);
        world.run_for(Duration::from_millis(500));
        steps(&mut world, &options);
        assert_eq!(world.checker.violations, [], "seed {seed}");
        world.tally
    })
}
