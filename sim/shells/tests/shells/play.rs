//! Plays a story twice with one seed; nightly runs use 200 seeds.
//!
//! Each seed runs in its own process, so that other tests cannot influence it, and a panic in a task, which aborts the
//! process, fails only that seed.

use crate::stage::{Cast, STORY, Stage};
use crate::{kernel, log};
use std::future::Future;
use std::process::Command;
use std::thread;
use std::time::Duration;

/// Plays one seed in this process.
const SEED: &str = "ASHLAR_SHELLS_SEED";
/// Prefix of a seed's last output line.
const TOLD: &str = "told in";
/// Length of a host's turn. A message arrives in the receiver's next turn at the earliest.
const TURN: Duration = Duration::from_millis(5);
/// Range of message latencies.
const DELAY: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(15));
/// A story that takes longer is considered hung.
const STORY_MAX: Duration = Duration::from_secs(180);
/// Segments that may queue at the receiving end of a connection.
const WINDOW: usize = 1_024;

/// Plays a story. On failure, prints the hosts' logs and the replay command.
pub(crate) fn play<F>(cast: Cast, story: impl FnOnce(Stage) -> F + Send + 'static)
where
    F: Future<Output = ()> + 'static,
{
    if let Ok(seed) = std::env::var(SEED) {
        let seed = seed.parse().expect("a seed is a number");
        // Use a fresh thread, which has drawn no random numbers yet.
        let world = thread::spawn(move || live(seed, cast, story));
        if world.join().is_err() {
            std::process::exit(1);
        }
        return;
    }
    let current = thread::current();
    let test = current.name().expect("a test runs on a thread with its name");
    let seeds = if std::env::var_os("ASHLAR_NIGHTLY").is_some() { 200 } else { 1 };
    for seed in 1..=seeds {
        let log = in_a_process(test, seed);
        if seed == 1 {
            assert_eq!(log, in_a_process(test, seed), "the same seed, another run");
        }
    }
}

/// Plays one seed to its end, and returns the hosts' logs.
fn in_a_process(test: &str, seed: u64) -> String {
    let program = std::env::current_exe().expect("the path of this test");
    let output = Command::new(program)
        .args([test, "--exact", "--nocapture"])
        .env(SEED, seed.to_string())
        .output()
        .expect("another process");
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success(),
        "{said}\n{}\nseed {seed}: {SEED}={seed} cargo test -p ashlar-shells {test} -- --nocapture",
        String::from_utf8_lossy(&output.stderr),
    );
    let (log, _) = said.split_once(TOLD).expect("a story that ends well says so");
    log.to_owned()
}

fn live<F>(seed: u64, cast: Cast, story: impl FnOnce(Stage) -> F)
where
    F: Future<Output = ()> + 'static,
{
    kernel::begin(seed);
    let _logged = log::begin();
    let mut sim = turmoil::Builder::new()
        .rng_seed(seed)
        .tick_duration(TURN)
        .min_message_latency(DELAY.0)
        .max_message_latency(DELAY.1)
        .simulation_duration(STORY_MAX)
        .tcp_capacity(WINDOW)
        .build();
    let stage = Stage::set(&mut sim, cast);
    let told = story(stage.clone());
    sim.client(STORY, async move {
        told.await;
        Ok(())
    });
    let mut ended = false;
    while !ended {
        kernel::set_elapsed(sim.elapsed());
        stage.execute(&mut sim);
        ended = sim.step().unwrap_or_else(|error| panic!("a host has ended: {error}"));
    }
    let unexpected = log::unexpected(&stage.expected());
    assert!(unexpected.is_empty(), "unexpected log lines: {unexpected:#?}");
    log::print();
    println!("seed {seed}: {TOLD} {:?}", sim.elapsed());
}
