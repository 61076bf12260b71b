//! Zones of real processes with very many chunks and volumes (docs/benchmarks/control-plane.md, "Size").
//!
//! The zone must be whole in the end. In nightly runs it must also keep its leader, free the memory of deleted objects,
//! and write at least half as fast beside idle chunks. Other times are only printed.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stderr,
    reason = "tests panic on failure and print diagnostics"
)]

pub(crate) mod api;
mod clients;
mod elections;
mod idle;
mod leader;
mod restart;
mod volumes;

use std::time::{Duration, Instant};

use ashlar_proto::v1;
use ashlar_tests::cluster::Cluster;
use ashlar_tests::{is_night, sized, wait};
use ashlar_types::limit::{CHUNK_BYTES_MIN, CHUNKS_AT_CREATION_MAX, GROWTH_CHUNKS_MAX};

use api::{Api, run};

pub(crate) const NODES: [&str; 4] = ["node-1", "node-2", "node-3", "node-4"];
/// Capacity of a node. Every replica counts at its full size, but uses almost no space while it is empty.
const CAPACITY_BYTES: u64 = 64 << 40;
/// As in an installation. With the 30 s of `dev`, other nodes would rebuild replicas that are about to return.
const READOPT_WINDOW_SECONDS: u64 = 600;
/// As in an installation, too.
pub(crate) const JOURNAL_BYTES: u64 = 256 << 20;
/// How long a node is down: longer than every time-out.
const AWAY: Duration = Duration::from_secs(6);
/// Name prefix of short-lived volumes.
const SHORT_LIVED: &str = "short-lived-";

/// Anything that takes longer is considered hung.
fn within() -> Duration {
    Duration::from_secs(sized(120, 1_800))
}

/// A zone of this many nodes, without a volume.
pub(crate) fn empty_zone(nodes: usize) -> Cluster {
    let cluster = Cluster::start_measured(&["--no-mount", "--nodes", &nodes.to_string()]);
    cluster.must(&["volume", "delete", "demo", "--force", "--wait"]);
    cluster
}

/// Empties nodes, so that their next start creates stores with this journal size.
pub(crate) fn set_journal(cluster: &Cluster, nodes: &[&str], bytes: u64) {
    cluster.must(&[&["dev", "stop"], nodes].concat());
    for node in nodes {
        wait::until("the node to end", within(), || cluster.pid(node).is_none().then_some(()));
        cluster.configure(node, "journal_bytes", bytes);
        std::fs::remove_dir_all(cluster.folder().join("data").join(node)).unwrap();
    }
}

/// A zone whose nodes have room for very many replicas.
fn large_zone() -> Cluster {
    let cluster = empty_zone(NODES.len());
    if is_night() {
        set_journal(&cluster, &NODES, JOURNAL_BYTES);
    }
    for node in NODES {
        cluster.configure(node, "readopt_window_seconds", READOPT_WINDOW_SECONDS);
    }
    cluster.set_capacity(&NODES, CAPACITY_BYTES, within());
    cluster
}

/// Creates a volume of this many chunks, and waits until all of them serve. If it cannot start with that many, it is
/// grown.
fn create(cluster: &Cluster, volume: &str, chunks: u64) {
    let timeout = within().as_secs().to_string();
    let until_served = ["--wait", "--timeout", &timeout];
    let size = |chunks: u64| (chunks * CHUNK_BYTES_MIN).to_string();
    let mut has = chunks.min(CHUNKS_AT_CREATION_MAX);
    let creation = ["volume", "create", volume, "--size", &size(has)];
    cluster.must(&[&creation[..], &until_served].concat());
    while has < chunks {
        has = chunks.min(has + GROWTH_CHUNKS_MAX);
        let growth = ["volume", "grow", volume, &size(has)];
        cluster.must(&[&growth[..], &until_served].concat());
    }
}

/// Creates enough unused volumes to give each node this many more replicas.
fn create_idle(cluster: &Cluster, name: &str, replicas: u64) {
    for number in 0..NODES.len() {
        // Each chunk of the four volumes is on three of the four nodes.
        create(cluster, &format!("{name}-{number}"), replicas.div_ceil(3));
    }
    cluster.wait_whole(within());
}

/// Whether a node is not up, or a chunk lacks a replica or is not served. Volumes that are about to be deleted do not
/// count.
fn lacks_anything(status: &v1::GetStatusResponse) -> bool {
    let volumes = status.volumes.iter().filter(|volume| !volume.name.starts_with(SHORT_LIVED));
    volumes.filter_map(|volume| volume.chunks).any(|chunks| chunks.whole != chunks.total)
        || status.nodes.iter().any(|node| node.state() != v1::NodeState::Up)
}

/// Kills a node, and restarts it once it has been down for this long and the zone has noticed. Returns the time from
/// then until all chunks are served and have all their replicas.
fn return_of(cluster: &Cluster, node: &str, away: Duration) -> Duration {
    let members = cluster.members();
    let killed = Instant::now();
    cluster.must(&["dev", "kill", node]);
    run(async { Api::new(&members).until("the node to be missed", lacks_anything).await });
    wait::throughout(away.saturating_sub(killed.elapsed()), || None);
    let started = Instant::now();
    cluster.must(&["dev", "start", node]);
    run(async { Api::new(&members).until("its replicas", |status| !lacks_anything(status)).await });
    started.elapsed()
}
