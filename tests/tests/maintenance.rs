//! Planned work on a running zone: stopping nodes, changing replicas, moving and restoring members, asking for help.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::load::{VolumeLoad, whole};
use ashlar_tests::needs::{self, Need};
use ashlar_tests::wait;

const WITHIN: Duration = Duration::from_secs(120);

/// Writes throughout `work`, and checks the content.
fn under_load(cluster: &Cluster, volume: &str, work: impl FnOnce()) {
    let (load, is_done) = (VolumeLoad::attach(cluster, volume), AtomicBool::new(false));
    load.write(whole(60..68), 2, 1);
    std::thread::scope(|scope| {
        let blocks = (0..).map(|block: u64| block * 8191 % 32_768 * 4096).map(|at| at..at + 4096);
        scope.spawn(|| load.write(blocks.take_while(|_| !is_done.load(Ordering::Relaxed)), 1, 2));
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        is_done.store(true, Ordering::Relaxed);
        outcome.unwrap();
    });
    load.assert_content();
}

#[test]
fn a_node_in_maintenance_has_no_primaries_and_is_not_rebuilt_until_that_ends() {
    let cluster = Cluster::start(&["--no-mount", "--members", "1"]);
    for node in ["node-1", "node-2", "node-3", "node-4"] {
        cluster.configure(node, "readopt_window_seconds", 1);
        cluster.kill(node);
    }
    cluster.wait_whole(WITHIN);
    cluster.line("volume create db --size 512MiB --wait");
    under_load(&cluster, "db", || {
        assert_eq!(cluster.line("node ok-to-stop node-1"), "ok to stop node-1\n");
        cluster.refuses("node ok-to-stop node-1 node-2", "COPIES_AT_RISK");
        let node = cluster.json("node maintenance node-1 --for 1h --reason memory");
        assert!(
            node["primaries"] == 0
                && node["replicas"] != 0
                && node["maintenance"]["reason"] == "memory",
            "{node}"
        );
        cluster.refuses("node maintenance node-2", "COPIES_AT_RISK");
        cluster.line("dev stop node-1");
        wait::until("a rebuild to be put off", WITHIN, || {
            cluster.line("remirror list").contains("maintenance").then_some(())
        });
        wait::throughout(Duration::from_secs(4), || {
            Some(cluster.line("remirror list"))
                .filter(|list| list.contains("filling") || list.contains("searching"))
        });
        assert!(cluster.line("health -o json").contains("ZONE_MAINTENANCE"));
        cluster.line("node maintenance node-1 --for 2s --force");
        wait::until("its replicas to be rebuilt", WITHIN, || {
            let chunks = &cluster.status()?["chunks"];
            (chunks["whole"] == chunks["total"]).then_some(())
        });
        assert!(cluster.json("node show node-1")["maintenance"].is_null());
    });
}

#[test]
fn the_number_of_replicas_rises_and_falls_under_a_writer() {
    let cluster = Cluster::start(&["--no-mount", "--members", "1"]);
    cluster.line("volume create db --size 128MiB --copies 1 --wait");
    cluster.refuses("volume modify db --copies 5", "INSUFFICIENT_VOLUME_CAPACITY");
    under_load(&cluster, "db", || {
        for (copies, needed) in [(3, 2), (4, 2), (1, 1), (2, 1)] {
            cluster.line(&format!("volume modify db --copies {copies}"));
            wait::until(&format!("{copies} replicas"), WITHIN, || {
                let (volume, chunks) = (cluster.json("volume show db"), cluster.chunks("db"));
                let has_all =
                    chunks.iter().all(|chunk| chunk["in_sync"].as_array().unwrap().len() == copies);
                (has_all && volume["copies_target"] == 0 && volume["copies_min"] == needed)
                    .then_some(())
            });
        }
    });
}

#[test]
fn a_backup_brings_back_a_control_plane_that_was_lost_with_its_keys() {
    let cluster = Cluster::start(&["--no-mount", "--tls", "--nodes", "3"]);
    let [backup, image, copy, config] = ["backup", "image", "copy", "config/member-1.toml"]
        .map(|name| cluster.folder().join(name).display().to_string());
    fs::write(&image, "kept".repeat(1024)).unwrap();
    cluster.line(&format!("volume import {image} --name db"));
    cluster.line(&format!("controlplane backup {backup}"));
    assert_eq!(fs::metadata(&backup).unwrap().mode() & 0o777, 0o600);
    cluster.refuses(&format!("controlplane backup {image}"), "it exists");
    // The backup misses this failover.
    cluster.kill("node-1");
    cluster.wait_whole(WITHIN);
    cluster.line("dev stop member-1 member-2 member-3");
    let restore = format!("controlplane restore {backup} --config {config} --lost 2");
    cluster.refuses(&format!("{restore} --lost 3"), "has a member's data");
    for folder in ["data/member-1", "tls/member-1"] {
        fs::remove_dir_all(cluster.folder().join(folder)).unwrap();
    }
    cluster.refuses(&format!("controlplane restore {image} --config {config}"), "no backup");
    cluster.refuses(&restore, "3");
    cluster.line(&format!("{restore} --lost 3"));
    cluster.line("dev start member-1");
    cluster.wait_whole(WITHIN);
    cluster.line("volume create new --size 1MiB --wait");
    cluster.line(&format!("volume export db {copy}"));
    assert!(fs::read(copy).unwrap() == fs::read(image).unwrap());
}

#[test]
fn a_zone_forms_again_after_all_of_its_addresses_have_changed() {
    let cluster = Cluster::start(&["--no-mount", "--nodes", "3"]);
    let processes = ["member-1", "member-2", "member-3", "node-1", "node-2", "node-3"];
    let moved =
        |text: &str| text.replace("127.3.1.", "127.3.101.").replace("127.1.1.", "127.1.101.");
    let members: Vec<String> = cluster.members().iter().map(|member| moved(member)).collect();
    cluster.line("volume create db --size 128MiB --wait");
    cluster.line(&format!("dev stop {}", processes.join(" ")));
    for file in processes
        .map(|name| format!("config/{name}.toml"))
        .into_iter()
        .chain(["cluster.toml".to_owned()])
    {
        let file = cluster.folder().join(file);
        fs::write(&file, moved(&fs::read_to_string(&file).unwrap())).unwrap();
    }
    cluster.line(&format!("dev start {}", processes.join(" ")));
    cluster.line(&format!("controlplane move 1={} 2={} 3={}", members[0], members[1], members[2]));
    assert_eq!(cluster.members(), members);
    cluster.wait_whole(WITHIN);
    cluster.kill("member-1");
    under_load(&cluster, "db", || ());
}

#[test]
fn a_support_dump_has_state_and_logs_but_no_secrets_also_without_a_control_plane() {
    let cluster = Cluster::start(&["--no-mount", "--tls", "--members", "1", "--nodes", "3"]);
    cluster.line("volume create vault --size 1MiB --encrypted --wait");
    let token = cluster.line("cluster token");
    fs::write(cluster.folder().join("log/pasted.log"), format!("before {} after", token.trim()))
        .unwrap();
    let dump = |name: &str| {
        let file = cluster.folder().join(name);
        cluster.must(&["--timeout", "5", "support", "dump", file.to_str().unwrap()]);
        fs::read_to_string(file).unwrap()
    };
    let (text, key) =
        (dump("up.json"), fs::read_to_string(cluster.folder().join("volume.key")).unwrap());
    for wanted in
        ["\"vault\"", "ZONE_QUORUM", "primary_address", "node-1.log", "before (removed) after"]
    {
        assert!(text.contains(wanted), "{wanted}");
    }
    for secret in [&token[8..40], &key, "PRIVATE KEY", "ashlar-key-1"] {
        assert!(!text.contains(secret), "{secret}");
    }
    cluster.line("dev stop member-1");
    let down: serde_json::Value = serde_json::from_str(&dump("down.json")).unwrap();
    assert!(
        down["commands"]["volume list"]["exit_code"] != 0
            && down["logs"].as_object().unwrap().len() > 3
    );
    if needs::has_all("the owner of a socket", &[Need::Root]) {
        cluster.line("dev start member-1");
        let socket = cluster.folder().join("owned.sock");
        cluster.line(&format!(
            "attach vault --no-fuse --nbd {} --nbd-owner 1234:4321",
            socket.display()
        ));
        let found = fs::metadata(socket).unwrap();
        assert_eq!((found.uid(), found.gid(), found.mode() & 0o777), (1234, 4321, 0o660));
    }
}
