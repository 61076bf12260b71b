//! Every state of the two networks between a primary and a secondary has a defined outcome, and none makes roles flap
//! (design.md section 5): at most two roles change.

use crate::size::{is_night, seeds};
use ashlar_sim::{SimOptions, network_states, run};

/// States in which the primary network carries the pair's messages. They run only nightly, because `networks.rs` tests
/// them between a node and all others, with stricter expectations.
fn is_harmless(name: &str) -> bool {
    ["networks-up-", "networks-slow-"].iter().any(|begins| name.starts_with(begins))
}

#[test]
#[ignore = "slow"]
fn whatever_two_networks_are_like_roles_do_not_flap() {
    let mut failures = Vec::new();
    let states = network_states().unwrap();
    assert_eq!(states.len(), 24);
    for scenario in states.iter().filter(|state| is_night() || !is_harmless(state.name)) {
        for seed in 1..=seeds(1, 2) {
            let options = SimOptions::of_scenario(scenario, seed);
            let replay = options.replay_command();
            let outcome = run(options);
            if let Some(violation) = outcome.violations.first() {
                let text: String = violation.to_string().chars().take(600).collect();
                failures.push(format!("{replay} --log\n    {text}"));
            }
        }
    }
    assert!(failures.is_empty(), "{} failed:\n{}", failures.len(), failures.join("\n"));
}
