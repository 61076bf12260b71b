//! How long a 4 KiB writer waits when a process that it depends on dies or falls silent.
//!
//! Each test names its goals for a quiet host. A nightly run fails at one and a half times the goal; other runs fail
//! only on a hang.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stderr,
    reason = "tests panic on failure and print diagnostics"
)]

use std::time::{Duration, Instant};

use ashlar_test_size::Scorecard;
use ashlar_tests::cluster::Cluster;
use ashlar_tests::writer::{self, Writer};
use ashlar_tests::{needs, sized, wait};
use nix::sys::signal::Signal;

/// Number of blocks that the writer cycles through.
const BLOCKS: u64 = 256;
/// How long a zone may take to be whole again after a fault.
const WHOLE_WITHIN: Duration = Duration::from_secs(120);
/// A longer pause fails the test. This detects a hang and is not the goal.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The fault to inject.
#[derive(Debug, Clone, Copy)]
enum Hurt {
    PrimaryKilled,
    PrimarySilent,
    PrimarySilentAndLeaderKilled,
    SecondaryKilled,
}

/// Primary and one secondary of the volume's only chunk.
fn roles(cluster: &Cluster) -> (String, String) {
    let chunks = cluster.chunks("paused");
    let primary = chunks[0]["primary"].as_str().unwrap().to_owned();
    let in_sync = chunks[0]["in_sync"].as_array().unwrap();
    let names = in_sync.iter().map(|name| name.as_str().unwrap());
    let secondary = names.into_iter().find(|name| *name != primary).unwrap().to_owned();
    (primary, secondary)
}

/// Injects one fault and heals it; returns the longest write in between.
fn pause(cluster: &Cluster, hurt: Hurt) -> Duration {
    let file = cluster.fuse_file("paused");
    let (primary, secondary) = roles(cluster);
    let leader = cluster.must_status()["leader"].as_u64().unwrap();
    let writer = Writer::start(&file, BLOCKS);
    wait::until("the writer to write", WHOLE_WITHIN, || (writer.count() > 50).then_some(()));
    let moment = Instant::now();
    match hurt {
        Hurt::PrimaryKilled => cluster.kill(&primary),
        Hurt::SecondaryKilled => cluster.kill(&secondary),
        Hurt::PrimarySilent => cluster.signal(&primary, Signal::SIGSTOP),
        Hurt::PrimarySilentAndLeaderKilled => {
            cluster.signal(&primary, Signal::SIGSTOP);
            cluster.kill(&format!("member-{leader}"));
        }
    }
    let hurt_at = writer.count();
    // More writes than can have been in flight: the zone is working without the lost process.
    wait::until("writes to go on", PAUSE_MAX, || (writer.count() > hurt_at + 50).then_some(()));
    let seen = writer.finish();
    if matches!(hurt, Hurt::PrimarySilent | Hurt::PrimarySilentAndLeaderKilled) {
        cluster.signal(&primary, Signal::SIGCONT);
    }
    assert_eq!(seen.error, None, "the writer saw an error");
    cluster.wait_whole(WHOLE_WITHIN);
    writer::assert_there(&file, &seen);
    seen.longest_since(moment)
}

/// `goals` are percentiles with their seconds.
fn pauses(hurt: Hurt, goals: &[(usize, f64)]) {
    let mut card = Scorecard::default();
    if !needs::has_all("pauses", &[needs::Need::Root, needs::Need::Fuse]) {
        return;
    }
    let mut cluster = Cluster::start_measured(&["--no-mount"]);
    cluster.must(&["volume", "create", "paused", "--size", "64MiB"]);
    cluster.must(&["attach", "paused"]);
    let mut times: Vec<Duration> = (0..sized(1, 50)).map(|_| pause(&cluster, hurt)).collect();
    times.sort_unstable();
    let at = |percent: usize| times[(times.len() * percent / 100).min(times.len() - 1)];
    eprintln!(
        "pauses: {hurt:?}, {} times: median {:?}, p99 {:?}, longest {:?}",
        times.len(),
        at(50),
        at(99),
        times.last().unwrap()
    );
    for (percent, goal) in goals {
        card.judge(&format!("p{percent} / goal"), at(*percent).as_secs_f64() / goal, ..1.5);
    }
    cluster.must(&["detach", "paused"]);
    cluster.stop();
}

#[test]
fn a_killed_primary() {
    pauses(Hurt::PrimaryKilled, &[(50, 1.0), (99, 2.0)]);
}

#[test]
#[ignore = "slow"]
fn a_silent_primary() {
    pauses(Hurt::PrimarySilent, &[(50, 2.0)]);
}

#[test]
#[ignore = "slow"]
fn a_silent_primary_and_a_killed_leader() {
    pauses(Hurt::PrimarySilentAndLeaderKilled, &[(99, 4.0)]);
}

#[test]
#[ignore = "slow"]
fn a_killed_secondary() {
    pauses(Hurt::SecondaryKilled, &[(99, 1.5)]);
}
