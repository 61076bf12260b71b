//! The tests with a nightly size, and which of them run on a day.

use std::time::Duration;

use super::{Stage, StageWork};

/// A test that is worth more than its size in `cargo test`.
#[derive(Debug, PartialEq)]
pub(super) struct LongTest {
    name: &'static str,
    /// For its nightly size, on two cores.
    minutes: u64,
    /// For `cargo test`.
    pub(super) arguments: &'static [&'static str],
}

const fn test(name: &'static str, minutes: u64, arguments: &'static [&'static str]) -> LongTest {
    LongTest { name, minutes, arguments }
}

/// `CONTRIBUTING.md` says what each is about.
const TESTS: &[LongTest] = &[
    test("kills", 100, &["-p", "ashlar-tests", "--test", "live", "histories::kills"]),
    test("flips", 3, &["-p", "ashlar-tests", "--test", "sockets", "node::flips::"]),
    test("store-crash-points", 60, &["-p", "ashlar-node", "--lib", "store::tests::"]),
    test("linearizable", 60, &["-p", "ashlar-tests", "--test", "live", "linearizable"]),
    test("store-power-cuts", 40, &["-p", "ashlar-node", "--test", "power_cut"]),
    test("pauses", 50, &["-p", "ashlar-tests", "--test", "live", "pauses::"]),
    test("member-power-cuts", 5, &["-p", "ashlar-controlplane", "--test", "power_cut"]),
    test("member-crash-points", 60, &["-p", "ashlar-zone-raft", "--lib", "points::"]),
    test("databases", 60, &["-p", "ashlar-tests", "--test", "live", "databases::"]),
    test("guest", 30, &["-p", "ashlar-tests", "--test", "live", "guest::"]),
    test("failures", 8, &["-p", "ashlar-tests", "--test", "live", "failures::"]),
    test("daemon-restarts", 8, &["-p", "ashlar-tests", "--test", "live", "daemon_restarts::"]),
    test("exchanges", 4, &["-p", "ashlar-tests", "--test", "live", "exchanges::"]),
    test("stopped-primary", 4, &["-p", "ashlar-tests", "--test", "live", "stopped_primary::"]),
    test("outages", 12, &["-p", "ashlar-tests", "--test", "live", "outages::"]),
    test("full-stores", 20, &["-p", "ashlar-tests", "--test", "live", "space::"]),
    test("real-sizes", 9, &["-p", "ashlar-tests", "--test", "live", "real_sizes::"]),
    test("network-table", 5, &["-p", "ashlar-tests", "--test", "live", "network_table::"]),
    test("recovery", 8, &["-p", "ashlar-tests", "--test", "live", "recovery"]),
    test("many-chunks", 95, &["-p", "ashlar-tests", "--test", "live", "many_chunks::"]),
    test("compose", 10, &["-p", "ashlar-tests", "--test", "live", "compose::"]),
    test("mounts", 3, &["-p", "ashlar-tests", "--test", "sockets", "client::mount::"]),
    test("simulation", 25, &["-p", "ashlar-sim", "--test", "simulation"]),
    test("shells", 15, &["-p", "ashlar-shells", "--test", "shells"]),
    test("model", 20, &["-p", "ashlar-model", "--test", "scenes"]),
    test("store-races", 15, &["-p", "ashlar-node", "--test", "races"]),
    test("member-races", 15, &["-p", "ashlar-controlplane", "--test", "races"]),
    test("log-damage", 5, &["-p", "ashlar-zone-raft", "--lib", "damage::"]),
    test("member-damage", 5, &["-p", "ashlar-controlplane", "--lib", "damage::"]),
    test("hostile", 20, &["-p", "ashlar-tests", "--test", "live", "hostile::"]),
    // Optimised: otherwise the messages of a million chunks take most of the time.
    test("scale", 20, &["--release", "-p", "ashlar-controlplane", "--test", "scale"]),
];

/// With smaller parts a test is no longer than in `cargo test`.
const PARTS_MAX: u32 = 20;
/// Less than this is not worth the beginning of a test.
const TIME_MIN: Duration = Duration::from_secs(3 * 60);

pub(super) fn names() -> impl Iterator<Item = &'static str> {
    TESTS.iter().map(|test| test.name)
}

/// The tests that somebody has named.
pub(super) fn named(names: &[String]) -> Vec<&'static LongTest> {
    TESTS.iter().filter(|test| names.iter().any(|name| name == test.name)).collect()
}

/// Tests that fill the time. Each day begins with another one.
pub(super) fn of_the_day(time: Duration, day: u64) -> Vec<Stage> {
    let first = usize::try_from(day).unwrap_or_default() % TESTS.len();
    filling(time, TESTS.iter().cycle().skip(first).take(TESTS.len()))
}

/// Of these as many as the time allows; of the last one only the part that fits.
pub(super) fn filling(
    mut time: Duration,
    tests: impl Iterator<Item = &'static LongTest>,
) -> Vec<Stage> {
    let mut stages = Vec::new();
    for test in tests {
        let whole = Duration::from_secs(test.minutes * 60);
        let Some(part) = (1..=PARTS_MAX).find(|part| whole / *part <= time) else { continue };
        if whole / part >= TIME_MIN {
            time -= whole / part;
            let work = StageWork::Test(test, part);
            stages.push(Stage { name: test.name, time: whole / part, work });
        }
    }
    stages
}
