//! Histories of concurrent reads and writes are linearizable, whatever is killed or stopped.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stderr,
    reason = "tests panic on failure and print diagnostics"
)]

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ashlar_env::rng::{Rng, SeededRng};
use ashlar_tests::cluster::Cluster;
use ashlar_tests::history::{self, HistoryEvent};
use ashlar_tests::{needs, sized, stamp, wait};
use nix::sys::signal::Signal;

const BLOCK: usize = stamp::BLOCK_BYTES;
/// Few, so that reads and writes meet; spread over the chunks.
const BLOCKS: u64 = 24;
/// Distance between the blocks: four chunks of 64 MiB hold six each.
const STRIDE: u64 = (4 << 14) / BLOCKS;
const WORKERS: u64 = 6;
const WITHIN: Duration = Duration::from_secs(120);
/// Pauses shorter and longer than every time-out: lease 400 ms, silence 1 s, heartbeats 1.5 s.
const STOPS_MILLIS: [u64; 5] = [60, 300, 700, 1_800, 6_000];

#[repr(align(4096))]
struct Aligned([u8; BLOCK]);

/// Several threads that read and write, and what they saw.
struct Workers {
    stop: Arc<AtomicBool>,
    count: Arc<AtomicU64>,
    threads: Vec<JoinHandle<Vec<HistoryEvent>>>,
}

impl Workers {
    fn start(path: &Path, seed: u64) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let count = Arc::new(AtomicU64::new(0));
        // The last version of each block; only the holder of the lock writes it.
        let versions: Arc<Vec<Mutex<u64>>> = Arc::new((0..BLOCKS).map(|_| Mutex::new(0)).collect());
        let threads = (0..WORKERS)
            .map(|worker| {
                let (stop, count, versions) = (stop.clone(), count.clone(), versions.clone());
                let file = open(path);
                let rng = SeededRng::stream(seed, &format!("worker {worker}"));
                std::thread::spawn(move || work(&file, rng, &versions, &stop, &count))
            })
            .collect();
        Self { stop, count, threads }
    }

    fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    fn finish(self) -> Vec<HistoryEvent> {
        self.stop.store(true, Ordering::Relaxed);
        self.threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    }
}

fn open(path: &Path) -> File {
    let mut options = OpenOptions::new();
    options.read(true).write(true).custom_flags(libc::O_DIRECT).open(path).unwrap()
}

fn work(
    file: &File,
    mut rng: SeededRng,
    versions: &[Mutex<u64>],
    stop: &AtomicBool,
    count: &AtomicU64,
) -> Vec<HistoryEvent> {
    let mut events = Vec::new();
    let mut buffer = Box::new(Aligned([0; BLOCK]));
    while !stop.load(Ordering::Relaxed) {
        let block = rng.below(BLOCKS);
        let offset = block * STRIDE * BLOCK as u64;
        let write = rng.chance(1, 2);
        let mut turn = None;
        if write {
            // Another worker is writing this block: pick a different one.
            let Ok(locked) = versions[usize::try_from(block).unwrap()].try_lock() else { continue };
            turn = Some(locked);
        }
        let began;
        let version;
        if let Some(last) = &mut turn {
            version = **last + 1;
            stamp::fill(&mut buffer.0, block, version);
            began = Instant::now();
            file.write_all_at(&buffer.0, offset).unwrap();
            **last = version;
        } else {
            began = Instant::now();
            file.read_exact_at(&mut buffer.0, offset).unwrap();
            version = stamp::version_of(&buffer.0, block).unwrap();
        }
        events.push(HistoryEvent { block, version, write, began, ended: Instant::now() });
        count.fetch_add(1, Ordering::Relaxed);
    }
    events
}

/// One fault, which is then healed.
fn hurt(cluster: &Cluster, rng: &mut SeededRng) -> String {
    let node = format!("node-{}", 1 + rng.below(4));
    let leader = cluster.status().and_then(|status| status["leader"].as_u64()).unwrap_or(1);
    let member = format!("member-{}", if rng.chance(2, 3) { leader } else { 1 + rng.below(3) });
    let name = if rng.chance(2, 3) { node } else { member };
    if rng.chance(1, 2) {
        cluster.kill(&name);
        return format!("{name} killed");
    }
    let millis = STOPS_MILLIS[usize::try_from(rng.below(STOPS_MILLIS.len() as u64)).unwrap()];
    cluster.signal(&name, Signal::SIGSTOP);
    // The delay itself is the fault.
    wait::throughout(Duration::from_millis(millis), || None);
    cluster.signal(&name, Signal::SIGCONT);
    format!("{name} stopped for {millis} ms")
}

/// A zone with a volume, and workers on it.
struct Scene {
    seed: u64,
    cluster: Cluster,
    workers: Workers,
    faults: Vec<String>,
}

impl Scene {
    fn start() -> Self {
        let seed = std::env::var("ASHLAR_SEED").ok().and_then(|seed| seed.parse().ok());
        let seed = seed.unwrap_or(1);
        let cluster = Cluster::start(&["--no-mount"]);
        cluster.must(&["volume", "create", "blocks", "--size", "256MiB", "--chunk-size", "64MiB"]);
        cluster.must(&["attach", "blocks"]);
        let workers = Workers::start(&cluster.fuse_file("blocks"), seed);
        Self { seed, cluster, workers, faults: Vec::new() }
    }

    /// One fault, and then this many requests.
    fn endure(&mut self, requests: u64, fault: impl FnOnce(&Cluster) -> String) {
        let before = self.workers.count();
        self.faults.push(fault(&self.cluster));
        wait::until(&format!("requests to go on ({:?})", self.faults.last()), WITHIN, || {
            (self.workers.count() > before + requests).then_some(())
        });
    }

    /// The history is linearizable, and at its end every block holds its last write.
    fn check(self, what: &str) {
        let Self { seed, mut cluster, workers, faults } = self;
        let mut events = workers.finish();
        let file = open(&cluster.fuse_file("blocks"));
        let mut buffer = Box::new(Aligned([0; BLOCK]));
        for block in 0..BLOCKS {
            let began = Instant::now();
            file.read_exact_at(&mut buffer.0, block * STRIDE * BLOCK as u64).unwrap();
            let version = stamp::version_of(&buffer.0, block).unwrap();
            events.push(HistoryEvent {
                block,
                version,
                write: false,
                began,
                ended: Instant::now(),
            });
        }
        drop(file);
        let violations = history::check(&events);
        assert!(violations.is_empty(), "seed {seed}: {violations:?}; {faults:?}");
        assert_is_noticed(&events, seed);
        let reads = events.iter().filter(|event| !event.write).count();
        eprintln!(
            "{what}: seed {seed}, {} faults, {} writes and {reads} reads, all in one order",
            faults.len(),
            events.len() - reads
        );
        cluster.wait_whole(WITHIN);
        cluster.must(&["detach", "blocks"]);
        cluster.stop();
    }
}

/// Tests the checker: it must reject the same history with one reply made illegal.
fn assert_is_noticed(events: &[HistoryEvent], seed: u64) {
    let mut rng = SeededRng::stream(seed, "falsified");
    // Take the first match from a random position: testing an event scans all events, and there are many.
    let mut any = |wanted: &dyn Fn(&HistoryEvent) -> bool| {
        let from = usize::try_from(rng.below(events.len() as u64)).unwrap();
        let found = (from..events.len()).chain(0..from).find(|at| wanted(&events[*at]));
        found.unwrap()
    };
    let falsified = |at: usize, version: u64| {
        let mut events = events.to_vec();
        events[at].version = version;
        history::check(&events)
    };
    let settled = |read: &HistoryEvent| {
        let before = |e: &&HistoryEvent| e.block == read.block && e.ended < read.began;
        events.iter().filter(before).map(|e| e.version).max().unwrap_or(0)
    };
    // A stale read: it returns the content from before the last acknowledged write.
    let stale = any(&|event| !event.write && settled(event) > 1);
    let found = falsified(stale, settled(&events[stale]) - 1);
    assert!(found.iter().any(|v| v.block == events[stale].block), "a stale read passed");
    // A lost write: no read sees it, and the last reads return the earlier content.
    let mut last_write: BTreeMap<u64, u64> = BTreeMap::new();
    for event in events.iter().filter(|event| event.write) {
        *last_write.entry(event.block).or_default() += 1;
    }
    let lost = any(&|event| event.write && last_write.get(&event.block) == Some(&event.version));
    let write = events[lost];
    let unseen = events.iter().map(|event| {
        let sees = !event.write && event.block == write.block && event.version == write.version;
        HistoryEvent { version: event.version - u64::from(sees), ..*event }
    });
    let found = history::check(&unseen.collect::<Vec<_>>());
    assert!(found.iter().any(|v| v.block == write.block), "a lost write passed");
}

#[test]
fn histories_under_kills_and_stops_are_linearizable() {
    if !needs::has_all("histories", &[needs::Need::Root, needs::Need::Fuse]) {
        return;
    }
    let mut scene = Scene::start();
    let mut rng = SeededRng::stream(scene.seed, "faults");
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(sized(30, 3_600)) {
        scene.endure(200, |cluster| hurt(cluster, &mut rng));
        if rng.chance(1, 3) {
            scene.cluster.wait_whole(WITHIN);
        }
    }
    scene.check("histories");
}

#[test]
#[ignore = "slow"]
fn kills_in_a_loop_tear_no_block_and_lose_none() {
    if !needs::has_all("kills in a loop", &[needs::Need::Root, needs::Need::Fuse]) {
        return;
    }
    let mut scene = Scene::start();
    let mut rng = SeededRng::stream(scene.seed, "kills");
    for _ in 0..sized(15, 1_000) {
        scene.endure(20, |cluster| {
            let name = format!("node-{}", 1 + rng.below(4));
            cluster.kill(&name);
            format!("{name} killed")
        });
    }
    scene.check("kills in a loop");
}
