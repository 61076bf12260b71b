//! Operations and the recycle bin, as an operator sees them.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::wait;
use serde_json::Value;

#[test]
fn a_drain_is_an_operation_and_a_deleted_volume_comes_back_from_the_recycle_bin() {
    let cluster = Cluster::start(&["--no-mount", "--nodes", "4"]);
    let words = |line: &'static str| line.split(' ').collect::<Vec<_>>();
    let must = |line| cluster.must(&words(line));
    let code = |line| cluster.answer(&words(line)).0;
    must("volume recycle-bin 7d");
    must("volume create db --size 256MiB --wait");
    assert!(must("volume delete db").contains("undelete"));
    assert_eq!(code("volume show db"), 3);
    let bin = must("volume list --deleted");
    assert!(bin.contains("db ") && bin.contains("7 days"), "{bin}");
    assert!(must("volume undelete db --name back").contains("256 MiB"));

    // A node that stands still erases nothing, so its drain lasts.
    cluster.signal("node-1", nix::sys::signal::Signal::SIGSTOP);
    let id = wait::until("the drain to be listed", Duration::from_secs(60), || {
        code("node drain 1");
        let list: Value = serde_json::from_str(&must("operation list -o json")).unwrap();
        list["operations"][0]["id"].as_str().map(str::to_owned)
    });
    assert!(cluster.must(&["operation", "show", &id]).contains("node-drain"));
    assert!(cluster.must(&["operation", "graph", &id, "--dot"]).contains("\"move\" -> \"erase\""));
    assert_eq!(cluster.answer(&["operation", "redrive", &id]).0, 4);
    assert_eq!(code("operation cancel op-a-1"), 3);
    cluster.signal("node-1", nix::sys::signal::Signal::SIGCONT);

    must("volume delete back");
    must("volume purge back");
    assert_eq!(code("volume undelete back"), 3);
}
