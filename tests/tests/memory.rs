//! The memory of nodes with the default journal: under load, and after it.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stderr,
    reason = "tests panic and print diagnostics"
)]

use std::time::Duration;

use ashlar_tests::wait;
use serde_json::Value;

use crate::many_chunks::{JOURNAL_BYTES, NODES, empty_zone, set_journal};

/// The limits of `docs/benchmarks/data-path.md`, less 16 MiB for the program, which is larger in a debug build.
const LOADED_MIB_MAX: u64 = 80 - 16;
const IDLE_MIB_MAX: u64 = 40 - 16;

#[test]
#[ignore = "slow"]
fn nodes_need_little_memory_under_load_and_return_it_afterwards() {
    let mut cluster = empty_zone(NODES.len());
    set_journal(&cluster, &NODES, JOURNAL_BYTES);
    cluster.must(&[&["dev", "start"], &NODES[..]].concat());
    let run = |line: &str| cluster.must(&line.split(' ').collect::<Vec<_>>());
    cluster.wait_whole(Duration::from_secs(120));
    run("volume create scratch --size 256MiB --wait --timeout 120");
    // The most that any node has in this field of its status, without the pages of the program.
    let most_mib = |field: &str| {
        let of_node = |node| {
            let status = format!("/proc/{}/status", cluster.pid(node).unwrap());
            let status = std::fs::read_to_string(status).unwrap();
            let kib = |field: &str| {
                let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
                line.trim_end_matches("kB").trim().parse::<u64>().unwrap()
            };
            (kib(field) - kib("RssFile:")) >> 10
        };
        NODES.map(of_node).into_iter().max().unwrap()
    };
    // Each load fills at least one period of every node.
    let loads =
        [("--reads 0", 40_000), ("--reads 90", 100_000), ("--reads 0 --block 64KiB", 4_000)];
    for (load, operations_min) in loads {
        let bench = format!("bench scratch --overwrite --depth 32 --seconds 3 -o json {load}");
        let mut operations = 0;
        while operations < operations_min {
            let report: Value = serde_json::from_str(&run(&bench)).unwrap();
            operations += report["operations"].as_u64().unwrap();
        }
        let mib = most_mib("VmHWM:");
        eprintln!("{load}: {mib} MiB");
        assert!(mib <= LOADED_MIB_MAX, "{load}: {mib} MiB");
    }
    wait::until("the nodes to return their memory", Duration::from_secs(300), || {
        (most_mib("VmRSS:") <= IDLE_MIB_MAX).then_some(())
    });
    cluster.stop();
}
