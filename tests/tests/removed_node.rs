//! A node is drained, shut down and removed: no warning mentions it any more, its old store is refused when it returns,
//! and with an empty disk it is a new node.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

use std::fs;
use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::wait;
use serde_json::Value;

const WITHIN: Duration = Duration::from_secs(90);

fn listed(cluster: &Cluster, node: &str) -> Option<Value> {
    let list: Value = serde_json::from_str(&cluster.must(&["node", "list", "-o", "json"])).unwrap();
    list["nodes"].as_array().unwrap().iter().find(|one| one["id"] == node).cloned()
}

fn wait_for_state(cluster: &Cluster, node: &str, state: &str) -> Value {
    wait::until(&format!("{node} to be {state}"), WITHIN, || {
        listed(cluster, node).filter(|one| one["state"] == state)
    })
}

fn refused(cluster: &Cluster, node: &str) -> (String, String) {
    let (code, _, error) = cluster.answer(&["node", "remove", node, "-o", "json"]);
    assert_eq!(code, 4, "{error}");
    let said: Value = serde_json::from_str(&error).unwrap();
    (said["error"]["reason"].as_str().unwrap().to_owned(), error)
}

#[test]
#[ignore = "slow"]
fn a_node_that_was_drained_and_shut_down_is_removed_and_refused_when_it_returns() {
    let cluster = Cluster::start(&["--no-mount", "--nodes", "4"]);
    cluster.must(&["volume", "create", "kept", "--size", "64MiB", "--wait", "--timeout", "60"]);
    let node = cluster.chunks("kept")[0]["primary"].as_str().unwrap().to_owned();
    let (reason, words) = refused(&cluster, &node);
    assert_eq!(reason, "NODE_HOLDS_COPIES", "{words}");
    // The refusal lists all obstacles at once, with their remedies.
    for part in ["kept", "ashlar node drain", "not declared dead"] {
        assert!(words.contains(part), "{words}");
    }
    // If a replica lags briefly, too few would remain without this node.
    cluster.wait_whole(WITHIN);
    cluster.must(&["node", "drain", &node, "--wait"]);
    let (reason, words) = refused(&cluster, &node);
    assert_eq!(reason, "NODE_LIVES", "{words}");

    cluster.must(&["dev", "stop", &node]);
    wait_for_state(&cluster, &node, "dead");
    cluster.must(&["node", "remove", &node, "--dry-run"]);
    assert!(listed(&cluster, &node).is_some(), "a dry run changed something");
    cluster.must(&["node", "remove", &node, "--timeout", "60"]);
    assert!(listed(&cluster, &node).is_none());
    wait::until("no warning of it", WITHIN, || {
        let (_, health, _) = cluster.ashlar(&["health"]);
        (!health.contains("ZONE_NODES_UP") && !health.contains(&node)).then_some(())
    });

    // It is refused with a typed reason, exits, and does not open its store again.
    cluster.must(&["dev", "start", &node]);
    let log = cluster.folder().join(format!("log/{node}.log"));
    for words in ["was removed from the zone", "the store in"] {
        wait::until("the removed node to be refused", WITHIN, || {
            fs::read_to_string(&log).ok()?.contains(words).then_some(())
        });
    }
    assert!(listed(&cluster, &node).is_none());
    cluster.must(&["dev", "kill", &node]);
    wait::until("it to have ended", WITHIN, || cluster.pid(&node).is_none().then_some(()));
    fs::remove_dir_all(cluster.folder().join(format!("data/{node}"))).unwrap();
    cluster.must(&["dev", "start", &node]);
    let new = wait_for_state(&cluster, &node, "up");
    assert!(new["drain"].is_null(), "the new one is drained: {new:#}");
}
