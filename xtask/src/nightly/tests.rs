//! The tests with a nightly size, and how much of it each runs on a day.

use std::time::Duration;

use super::{Stage, StageWork};

/// A test with a larger size for the nightly run.
#[derive(Debug, PartialEq)]
pub(super) struct LongTest {
    name: &'static str,
    /// For its nightly size, on two cores.
    minutes: u64,
    pub(super) program: TestProgram,
    /// Selects the program's tests by name; empty for all.
    pub(super) filter: &'static str,
    /// Otherwise it runs at full size or not at all.
    is_divisible: bool,
}

impl LongTest {
    const fn indivisible(self) -> Self {
        Self { is_divisible: false, ..self }
    }

    /// How long it takes with its size divided by `part`.
    fn time(&self, part: u32) -> Duration {
        if part > 1 && !self.is_divisible {
            return Duration::ZERO;
        }
        SETUP + Duration::from_secs(self.minutes * 60).saturating_sub(SETUP) / part
    }
}

/// The program that holds a long test.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum TestProgram {
    /// From the workspace's test build: an integration test of the package in `folder`, or its unit tests.
    Workspace { folder: &'static str, target: Option<&'static str> },
    /// An integration test with a release build of its own.
    Release { package: &'static str, target: &'static str },
}

const fn program(folder: &'static str, target: &'static str) -> TestProgram {
    TestProgram::Workspace { folder, target: Some(target) }
}

const fn units(folder: &'static str) -> TestProgram {
    TestProgram::Workspace { folder, target: None }
}

const fn test(
    name: &'static str,
    minutes: u64,
    program: TestProgram,
    filter: &'static str,
) -> LongTest {
    LongTest { name, minutes, program, filter, is_divisible: true }
}

const LIVE: TestProgram = program("tests", "live");
const SOCKETS: TestProgram = program("tests", "sockets");

/// `docs/internals/nightly.md` says what each is about.
const TESTS: &[LongTest] = &[
    test("whole-product", 60, LIVE, "whole_product::"),
    test("kills", 100, LIVE, "histories::kills"),
    test("flips", 3, SOCKETS, "node::flips::"),
    test("store-crash-points", 60, units("node"), "store::"),
    test("linearizable", 60, LIVE, "linearizable"),
    test("power-cuts", 45, program("tests", "power_cut"), ""),
    test("pauses", 50, LIVE, "pauses::"),
    test("member-crash-points", 60, units("controlplane/raft"), "points::"),
    test("databases", 60, LIVE, "databases::"),
    test("guest", 16, LIVE, "guest::").indivisible(),
    test("containers", 15, LIVE, "calls_in_any_order"),
    test("failures", 8, LIVE, "failures::"),
    test("daemon-restarts", 8, LIVE, "daemon_restarts::"),
    test("exchanges", 4, LIVE, "exchanges::"),
    test("stopped-primary", 4, LIVE, "stopped_primary::"),
    test("outages", 22, LIVE, "outages::"),
    test("full-stores", 20, LIVE, "space::"),
    test("real-sizes", 9, LIVE, "real_sizes::"),
    test("lost-host", 3, LIVE, "drives::no_chunk"),
    test("drives", 2, LIVE, "drives::throughput"),
    test("network-table", 5, LIVE, "network_table::"),
    test("recovery", 10, LIVE, "recovery"),
    test("many-chunks", 95, LIVE, "many_chunks::"),
    test("most-replicas", 10, LIVE, "restart::nodes_with_all_the_replicas").indivisible(),
    test("short-memory", 4, LIVE, "short_memory::"),
    test("bench", 5, LIVE, "speed::every_workload"),
    test("memory", 2, LIVE, "memory::nodes_need"),
    test("fio", 5, LIVE, "speed::fio_through_nbd"),
    test("neighbours", 6, LIVE, "volume_limits::"),
    test("remirror", 4, LIVE, "remirror::"),
    test("snapshots", 6, LIVE, "snapshots::speed"),
    test("security", 5, LIVE, "security::speed"),
    test("capacity", 4, LIVE, "capacity::"),
    test("whatif", 1, program("tests/cores", "cores"), "whatif::"),
    test("repository", 10, units("snapshot"), ""),
    test("log-cases", 3, units("log"), ""),
    test("env-cases", 3, units("env"), ""),
    test("fault-injection", 5, LIVE, "chaos::"),
    test("compose", 10, LIVE, "compose::"),
    test("mounts", 3, SOCKETS, "client::mount::"),
    test("simulation", 25, program("tools/sim", "simulation"), ""),
    test("simulated-grpc", 15, SOCKETS, "simulated::"),
    test("model", 25, program("tools/model", "model"), "scenes::"),
    test("store-races", 15, program("node", "races"), ""),
    test("member-races", 15, program("controlplane", "races"), ""),
    test("log-damage", 5, units("controlplane/raft"), "damage::"),
    test("member-damage", 5, units("controlplane/member"), "damage::"),
    test("hostile", 20, LIVE, "hostile::"),
    // Optimised: otherwise the messages of a million chunks take most of the time.
    test("scale", 20, TestProgram::Release { package: "ashlar-controlplane", target: "scale" }, ""),
];

/// The largest divisor of a nightly size. Beyond it, a test is no longer than in `cargo test`.
const PARTS_MAX: u32 = 20;
/// The part of a test's time that does not shrink with its size, on average.
const SETUP: Duration = Duration::from_secs(45);

pub(super) fn names() -> impl Iterator<Item = &'static str> {
    TESTS.iter().map(|test| test.name)
}

/// Stages for the tests with these names. An indivisible one runs even if that takes longer.
pub(super) fn named(time: Duration, names: &[String]) -> Vec<Stage> {
    let tests = TESTS.iter().filter(|test| names.iter().any(|name| name == test.name));
    let (divisible, whole): (Vec<_>, Vec<_>) = tests.partition(|test| test.is_divisible);
    let taken = whole.iter().map(|test| test.time(1)).sum();
    let mut stages = sharing(taken, &whole);
    stages.extend(sharing(time.saturating_sub(taken), &divisible));
    stages
}

/// All tests: that of the whole product, and then the others, beginning with another one each day.
pub(super) fn of_the_day(day: u64) -> Vec<&'static LongTest> {
    let (always, others) = TESTS.split_at(1);
    let first = usize::try_from(day).unwrap_or_default() % others.len();
    always.iter().chain(others.iter().cycle().skip(first).take(others.len())).collect()
}

/// Stages for these tests. Each divisible one runs at least at its smallest size, because some run nowhere else; the
/// first ones get the time that is left.
pub(super) fn sharing(time: Duration, tests: &[&'static LongTest]) -> Vec<Stage> {
    let smallest = tests.iter().map(|test| test.time(PARTS_MAX)).sum();
    let mut spare = time.saturating_sub(smallest);
    let stage = |test: &&'static LongTest| {
        let extra = |part| test.time(part).saturating_sub(test.time(PARTS_MAX));
        let part = (1..PARTS_MAX).find(|part| extra(*part) <= spare).unwrap_or(PARTS_MAX);
        spare -= extra(part);
        let (time, work) = (test.time(part), StageWork::Test(test, part));
        (part == 1 || test.is_divisible).then_some(Stage { name: test.name, time, work })
    };
    tests.iter().filter_map(stage).collect()
}
