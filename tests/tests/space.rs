//! Full stores: a volume is filled to the last block that its zone has promised, and filled again; on full file systems
//! everything that needs no space keeps working.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stderr,
    reason = "tests panic on failure and print diagnostics"
)]

use std::fs;
use std::io::Read;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use ashlar_tests::cluster::Cluster;
use ashlar_tests::load::{self, MIB, VolumeLoad};
use ashlar_tests::needs::{self, Need};
use ashlar_tests::{is_night, sized, wait};
use serde_json::Value;

/// Time limit for a busy host; each step takes a few seconds at most.
const WITHIN: Duration = Duration::from_secs(60);

const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];

/// Runs commands in a client, concurrently if they start with `aio_`; all of them must succeed.
fn begin(cluster: &Cluster, commands: impl IntoIterator<Item = String>) -> Child {
    let mut client = Command::new("qemu-io");
    client.args(["-f", "raw"]);
    for command in commands {
        client.args(["-c", &command]);
    }
    client.arg(format!("nbd+unix:///?socket={}", cluster.socket().display()));
    client.stdout(Stdio::piped()).spawn().unwrap()
}

fn finish(mut client: Child) {
    // Its output fits in the pipe's buffer.
    let status = wait::until("a client to be done", WITHIN, || client.try_wait().unwrap());
    let mut said = String::new();
    client.stdout.take().unwrap().read_to_string(&mut said).unwrap();
    assert!(status.success() && !said.contains("failed"), "{said}");
}

fn ask(cluster: &Cluster, command: &str) {
    finish(begin(cluster, [command.to_owned()]));
}

/// Stores of all nodes: capacity and used bytes.
fn stores(cluster: &Cluster) -> Option<Vec<(u64, u64)>> {
    let status = cluster.status()?;
    let bytes = |node: &Value, name: &str| node[name].as_u64().unwrap_or(0);
    let nodes = status["nodes"].as_array()?.iter();
    Some(nodes.map(|node| (bytes(node, "capacity_bytes"), bytes(node, "used_bytes"))).collect())
}

/// How a volume is filled.
#[derive(Clone, Copy, Debug)]
enum Fill {
    /// Every block, a MiB at a time.
    Sequential,
    /// One block in each MiB, which takes just as much space.
    Strided,
}

/// Fills a volume of this many MiB; a node is killed during each third of that. Returns the longest write.
fn fill(
    cluster: &Cluster,
    nodes: &[&str],
    load: &VolumeLoad,
    mibs: u64,
    (how, depth): (Fill, usize),
    version: u8,
) -> Duration {
    let times = (0..3).zip(nodes.iter().cycle()).map(|(third, node)| {
        let (part, before) = (mibs * third / 3..mibs * (third + 1) / 3, load.written());
        let half = (part.end - part.start) / 2;
        thread::scope(|threads| {
            let writer = threads.spawn(|| match how {
                Fill::Sequential => load.write(load::whole(part), depth, version),
                Fill::Strided => load.write(load::last_blocks(part), depth, version),
            });
            wait::until("half of the writes", WITHIN * sized(2, 30), || {
                (load.written() >= before + half || writer.is_finished()).then_some(())
            });
            cluster.kill(node);
            writer.join().unwrap()
        })
    });
    times.max().unwrap()
}

/// Fills stores of this many MiB to their last block, in each way, and trims them in between.
fn fill_again_and_again(mibs: u64) {
    // With its journal, map and spare slots. A host without space for three uses a zone of one node.
    let store = (mibs + mibs / 50 + 512) * MIB;
    let nodes = &NODES[..if Need::Space(3 * store).is_met() { 3 } else { 1 }];
    if !needs::has_all("space", &[Need::Space(store)]) {
        return;
    }
    let (count, size) = (nodes.len().to_string(), format!("{mibs}MiB"));
    let cluster = Cluster::start_measured(&["--no-mount", "--nodes", &count, "--members", "1"]);
    cluster.must(&["volume", "delete", "demo", "--force", "--wait"]);
    cluster.set_capacity(nodes, mibs * MIB, WITHIN);
    cluster.must(&["volume", "create", "full", "--size", &size, "--copies", &count, "--wait"]);
    let load = VolumeLoad::attach(&cluster, "full");
    let ways =
        [(Fill::Strided, 256), (Fill::Sequential, 1), (Fill::Sequential, 256), (Fill::Strided, 1)];
    for (version, (how, depth)) in (1..).zip(ways).take(if is_night() { ways.len() } else { 2 }) {
        let began = Instant::now();
        let longest = fill(&cluster, nodes, &load, mibs, (how, depth), version);
        let took = began.elapsed();
        cluster.wait_whole(WITHIN * sized(1, 10));
        wait::until("every store to say that it is full, and nothing to wait", WITHIN, || {
            let is_full = stores(&cluster)?.iter().all(|(capacity, used)| capacity == used);
            let status = cluster.status()?;
            let is_said = status["full"]["store_percent"] == 100;
            (is_full && is_said && status["chunks"]["stuck"] == 0).then_some(())
        });
        load.assert_content();
        // The space is reclaimed even without any writes.
        let began = Instant::now();
        load.discard(0..mibs);
        wait::until("the trimmed room to be back", WITHIN, || {
            stores(&cluster)?.iter().all(|(_, used)| *used == 0).then_some(())
        });
        eprintln!(
            "{count} of {mibs} MiB, {how:?} at depth {depth}: filled in {took:.1?}, longest write {longest:.2?}, \
             trimmed and empty after {:.2?}",
            began.elapsed()
        );
    }
    load.assert_content();
}

#[test]
#[ignore = "slow"]
fn a_volume_as_large_as_its_stores_is_filled_again_and_again_while_nodes_are_killed() {
    let sizes = if is_night() {
        vec![sized(128, 512), sized(192, 4 << 10), sized(0, 64 << 10)]
    } else {
        vec![128]
    };
    sizes.into_iter().for_each(fill_again_and_again);
}

/// A zone whose nodes have file systems of 256 MiB, much less than their capacity.
fn on_small_disks() -> Cluster {
    let mut cluster = Cluster::start(&["--no-mount", "--nodes", "3", "--members", "1"]);
    cluster.stop();
    fs::remove_dir_all(cluster.folder()).unwrap();
    for node in NODES {
        let disk = cluster.folder().join(format!("data/{node}"));
        fs::create_dir_all(&disk).unwrap();
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", "size=256m", "disk"]).arg(&disk);
        assert!(mount.status().unwrap().success());
    }
    cluster.start_again();
    cluster
}

fn status_once_writes_wait(cluster: &Cluster) -> Value {
    wait::until("writes to wait for space", WITHIN, || {
        let status = cluster.status()?;
        let stuck = status["stuck"].as_array()?.first()?["cause"].as_str()?.to_owned();
        stuck.contains("out of space").then_some(status)
    })
}

#[test]
fn on_full_disks_reads_trims_and_writes_over_what_is_there_go_on() {
    let needs = [Need::Root, Need::Tool("qemu-io"), Need::Tool("mount")];
    if !needs::has_all("space", &needs) {
        return;
    }
    let cluster = on_small_disks();
    // More locations than there is space for.
    const WRITES: u64 = 300;
    let write = |place| format!("aio_write -q -P 5 {place}M 4k");
    let mut writer = begin(&cluster, (0..WRITES).map(write));
    let stuck = status_once_writes_wait(&cluster);
    assert_eq!(stuck["full"]["writes_wait"], true, "{stuck:#}");
    assert!(writer.try_wait().unwrap().is_none(), "it waits");
    ask(&cluster, "read -P 5 0 4k");
    // Includes the flush that a client sends when it exits.
    ask(&cluster, "write -P 6 0 4k");
    if Need::Fuse.is_met() {
        let file = fs::File::options().write(true).open(cluster.fuse_file("demo")).unwrap();
        let synced = thread::spawn(move || file.sync_all());
        wait::until("a sync of the file", WITHIN, || synced.is_finished().then_some(()));
        synced.join().unwrap().unwrap();
    }
    assert!(writer.try_wait().unwrap().is_none(), "it waits still");
    ask(&cluster, "discard 1M 170M");
    finish(writer);
    ask(&cluster, "read -P 6 0 4k");
    ask(&cluster, "read -P 0 1M 4k");
    ask(&cluster, &format!("read -P 5 {}M 4k", WRITES - 1));
}

/// A volume of which two chunks are written, on disks that have space for about one more.
fn nearly_full() -> Option<(Cluster, VolumeLoad)> {
    needs::has_all("space", &[Need::Root, Need::Tool("mount")]).then(|| {
        let cluster = on_small_disks();
        cluster.must(&["volume", "create", "large", "--size", "1GiB", "--wait"]);
        let load = VolumeLoad::attach(&cluster, "large");
        load.write(load::whole(0..128), 4, 1);
        (cluster, load)
    })
}

/// Writes these MiB, 256 at a time. They lie in all chunks, so that every primary is sending at its limit when the
/// disks fill up, and every chunk has waiting writes.
fn write_scattered(load: &VolumeLoad, mibs: impl Iterator<Item = u64>) {
    let mut ranges: Vec<_> = mibs.flat_map(|mib| load::whole(mib..mib + 1)).collect();
    ranges.sort_by_key(|range| range.start / MIB % 64);
    load.write(ranges.into_iter(), 256, 1);
}

#[test]
#[ignore = "slow"]
fn reads_overwrites_and_trims_get_past_256_writes_of_a_mib_that_wait_for_space() {
    let Some((cluster, load)) = nearly_full() else { return };
    thread::scope(|threads| {
        let writer = threads.spawn(|| write_scattered(&load, 128..512));
        status_once_writes_wait(&cluster);
        wait::until("256 writes to wait", WITHIN, || (load.in_progress() == 256).then_some(()));
        load.assert_content();
        load.write(load::whole(0..32), 4, 2);
        // Also in the chunks that have waiting writes.
        let new = load.written_mibs().into_iter().filter(|mib| *mib >= 128);
        load.write(new.flat_map(|mib| load::whole(mib..mib + 1)), 4, 2);
        load.assert_content();
        let (written, began) = (load.written(), Instant::now());
        load.discard(0..128);
        wait::until("the room to be used", WITHIN, || (load.written() > written).then_some(()));
        eprintln!("room was used {:.2?} after the trim began", began.elapsed());
        for node in NODES {
            let mut mount = Command::new("mount");
            mount
                .args(["-o", "remount,size=768m"])
                .arg(cluster.folder().join(format!("data/{node}")));
            assert!(mount.status().unwrap().success());
        }
        writer.join().unwrap();
    });
    load.assert_content();
}

#[test]
#[ignore = "slow"]
fn a_trim_of_the_whole_volume_ends_the_writes_that_wait_for_space() {
    let Some((cluster, load)) = nearly_full() else { return };
    thread::scope(|threads| {
        // More than the disks could hold even if they were empty.
        let writer = threads.spawn(|| write_scattered(&load, 128..384));
        status_once_writes_wait(&cluster);
        wait::until("the client to have all writes", WITHIN, || {
            (load.written() + load.in_progress() == 384).then_some(())
        });
        load.discard(0..1_024);
        writer.join().unwrap();
    });
    load.expect_zeroes(0..1_024);
    load.assert_content();
}
