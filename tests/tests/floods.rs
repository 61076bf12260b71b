//! Overload on real processes: `ashlar bench control`, and the scenarios of `ashlar chaos` at a small size.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "tests panic on failure"
)]

use std::fs;
use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use serde_json::Value;

const WITHIN: Duration = Duration::from_secs(120);

#[test]
fn the_control_plane_is_measured_and_so_is_a_volume_named_control() {
    let mut cluster = Cluster::start(&["--members", "1", "--no-mount"]);
    let run = |line: &str| -> Value {
        let words: Vec<&str> = line.split(' ').chain(["-o", "json"]).collect();
        serde_json::from_str(&cluster.must(&words)).unwrap()
    };
    let plot = cluster.folder().join("control.svg");
    let line = "bench control --volumes 20 --callers 8 --seconds 1 --bursts 2 --idle 0 --plot";
    let step = &run(&format!("{line} {}", plot.display()))["steps"][0];
    for measured in ["served_per_second", "attaches", "failover_millis"] {
        assert!(step[measured].as_f64() > Some(0.0), "{step}");
    }
    assert!(fs::read_to_string(plot).unwrap().contains("failover pause"));
    assert!(!run("volume list").to_string().contains("bench-"));
    cluster.wait_whole(WITHIN);
    run("volume create control --size 1MiB --wait");
    assert!(run("bench control --seconds 1 --overwrite")["operations"].as_u64() > Some(0));
    cluster.stop();
}
