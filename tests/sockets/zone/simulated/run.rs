//! Runs a test twice with one seed; nightly runs use 200 seeds.
//!
//! Each seed runs in its own process, so that other tests cannot influence it, and a panic in a task, which aborts the
//! process, fails only that seed.

use super::{SimulatedZone, TESTER, ZoneLayout, libc_overrides, log};
use crate::apart::test_name;
use std::future::Future;
use std::process::Command;
use std::thread;
use std::time::Duration;

/// Runs one seed in this process.
const SEED: &str = "ASHLAR_SOCKETS_SEED";
/// Prefix of a seed's last output line.
const PASSED: &str = "passed in";
/// Length of a host's turn. A message arrives in the receiver's next turn at the earliest.
const TURN: Duration = Duration::from_millis(5);
/// Range of message latencies.
const DELAY: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(15));
/// A test that takes longer is considered hung.
const TEST_TIME_MAX: Duration = Duration::from_secs(180);
/// Segments that may queue at the receiving end of a connection.
const WINDOW: usize = 1_024;

/// Runs a test. On failure, prints the hosts' logs and the replay command.
pub(crate) fn simulate<F>(
    layout: ZoneLayout,
    test: impl FnOnce(SimulatedZone) -> F + Send + 'static,
) where
    F: Future<Output = ()> + 'static,
{
    if let Ok(seed) = std::env::var(SEED) {
        let seed = seed.parse().expect("a seed is a number");
        // Use a fresh thread, which has drawn no random numbers yet.
        let world = thread::spawn(move || run(seed, layout, test));
        if world.join().is_err() {
            std::process::exit(1);
        }
        return;
    }
    let name = &test_name();
    let seeds = ashlar_tests::sized(1, 200);
    for seed in 1..=seeds {
        let log = in_a_process(name, seed);
        if seed == 1 {
            assert_eq!(log, in_a_process(name, seed), "the same seed, another run");
        }
    }
}

/// Runs one seed to its end, and returns the hosts' logs.
fn in_a_process(name: &str, seed: u64) -> String {
    let program = std::env::current_exe().expect("the path of this test");
    let output = Command::new(program)
        .args([name, "--exact", "--include-ignored", "--nocapture"])
        .env(SEED, seed.to_string())
        .output()
        .expect("another process");
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success(),
        "{said}\n{}\nseed {seed}: {SEED}={seed} cargo test --workspace --test sockets {name} -- --nocapture",
        String::from_utf8_lossy(&output.stderr),
    );
    let (log, _) = said.split_once(PASSED).expect("a test that ends well says so");
    log.to_owned()
}

fn run<F>(seed: u64, layout: ZoneLayout, test: impl FnOnce(SimulatedZone) -> F)
where
    F: Future<Output = ()> + 'static,
{
    libc_overrides::begin(seed);
    let _logged = log::begin();
    let mut sim = turmoil::Builder::new()
        .rng_seed(seed)
        .tick_duration(TURN)
        .min_message_latency(DELAY.0)
        .max_message_latency(DELAY.1)
        .simulation_duration(TEST_TIME_MAX)
        .tcp_capacity(WINDOW)
        .build();
    let zone = SimulatedZone::new(&mut sim, layout);
    let running = test(zone.clone());
    sim.client(TESTER, async move {
        running.await;
        Ok(())
    });
    let mut ended = false;
    while !ended {
        libc_overrides::set_elapsed(sim.elapsed());
        zone.execute(&mut sim);
        ended = sim.step().unwrap_or_else(|error| panic!("a host has ended: {error}"));
    }
    let unexpected = log::unexpected(&zone.expected());
    assert!(unexpected.is_empty(), "unexpected log lines: {unexpected:#?}");
    log::print();
    println!("seed {seed}: {PASSED} {:?}", sim.elapsed());
}
