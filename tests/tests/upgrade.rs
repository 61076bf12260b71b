//! A rolling upgrade from the last release, a rollback, and the end of rollback, all under a verifying writer whose
//! client stays at that release. Each release reads the snapshots that the other has taken.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

use std::fs;
use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::needs::{self, Need};
use ashlar_tests::wait;
use ashlar_tests::writer::{self, Writer};
use serde_json::Value;

use crate::identity::{wait_for_log, wait_for_output};
use crate::released;

const WITHIN: Duration = Duration::from_secs(120);
const SERVERS: [&str; 7] =
    ["node-1", "member-1", "node-2", "member-2", "node-3", "member-3", "node-4"];

fn restart(cluster: &Cluster, process: &str, as_released: bool) {
    let mark = cluster.folder().join("run/releases").join(process);
    if as_released { fs::write(mark, "") } else { fs::remove_file(mark) }.unwrap();
    cluster.must(&["dev", "stop", process]);
    cluster.must(&["dev", "start", process]);
}

fn roll(cluster: &Cluster, processes: &[&str], as_released: bool, writer: &Writer) {
    for process in processes {
        restart(cluster, process, as_released);
        let before = writer.count();
        wait::until("writes to go on", WITHIN, || (writer.count() > before + 50).then_some(()));
        cluster.wait_whole(WITHIN);
    }
}

#[test]
fn a_zone_is_upgraded_rolled_back_and_finalized_under_a_released_client() {
    let Ok(old) = std::env::var("ASHLAR_RELEASED_BIN") else {
        return needs::skip("upgrade", "set ASHLAR_RELEASED_BIN=$(cargo xtask released)");
    };
    if !needs::has_all("upgrade", &[released::NEEDS, &[Need::Fuse]].concat()) {
        return;
    }
    let arguments = ["--no-mount", "--other-release", &old];
    let cluster = Cluster::start_stored(&arguments, |folder| released::unpack("24d60307", folder));
    let as_released = |arguments: &[&str]| {
        let mut command = cluster.netns().command(&old);
        let output =
            command.args(arguments).env("ASHLAR_DEV_DIR", cluster.folder()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    // Beside another release, `dev` configures no repository.
    for member in SERVERS.iter().filter(|process| process.starts_with("member")) {
        let file = cluster.folder().join(format!("config/{member}.toml"));
        let setting = format!("snapshots.repository = {:?}\n", cluster.folder().join("snapshots"));
        fs::write(&file, setting + &fs::read_to_string(&file).unwrap()).unwrap();
    }
    SERVERS.iter().for_each(|process| restart(&cluster, process, true));
    cluster.wait_whole(WITHIN);
    wait_for_output(&cluster, &["upgrade", "finalize"], "so it stays at feature level 4");
    as_released(&["attach", "base"]);
    let file = cluster.fuse_file("base");
    let writer = Writer::start_apart(&file, 256, 127);

    roll(&cluster, &SERVERS, false, &writer);
    cluster.line("snapshot create base --name upgraded");
    roll(&cluster, &SERVERS, true, &writer);
    as_released(&["--timeout", "60", "snapshot", "verify", "base@upgraded"]);
    as_released(&["--timeout", "60", "snapshot", "create", "base", "--name", "rolled-back"]);
    cluster.line("volume create small --size 4MiB --wait");
    cluster.line("snapshot create small --name first");
    // Below level 5 the command does this work itself, whichever release the leader runs.
    let work_in_the_command = |clone: &str| {
        assert!(cluster.line("volume revert small@first").contains("no undo was saved"));
        cluster.line(&format!("volume flatten {clone}"));
    };
    work_in_the_command("secretchild");
    roll(&cluster, &SERVERS[..6], false, &writer);
    work_in_the_command("undone");
    wait_for_output(&cluster, &["upgrade", "finalize", "--force"], "node-4 runs 0.1.0 (24d60307)");
    wait_for_output(&cluster, &["health"], "(24d60307): a-node-4");
    roll(&cluster, &["node-4"], false, &writer);
    let version: Value = serde_json::from_str(&cluster.must(&["version", "-o", "json"])).unwrap();
    wait::until_ok("all servers and the client of demo to be listed", WITHIN, || {
        let status: Value =
            serde_json::from_str(&cluster.must(&["upgrade", "status", "-o", "json"])).unwrap();
        assert_eq!(status["zones"][0]["feature_level"], 4);
        let is_new = |one: &&Value| {
            one["version"] == version["version"] && one["commit"] == version["commit"]
        };
        let new = status["zones"][0]["processes"].as_array().unwrap().iter().filter(is_new).count();
        if new == SERVERS.len() + 1 { Ok(()) } else { Err(status) }
    });
    wait_for_output(&cluster, &["upgrade", "finalize"], "is now at feature level 5");
    cluster.line("snapshot verify base@rolled-back");
    cluster.line("snapshot create base");

    restart(&cluster, "node-4", true);
    wait_for_log(&cluster, "node-4", "feature level 5: upgrade it");
    restart(&cluster, "member-3", true);
    // It stops at the level or at a new command, whichever it meets first.
    wait_for_log(&cluster, "member-3", "this release");
    roll(&cluster, &["node-4", "member-3"], false, &writer);
    let seen = writer.finish();
    assert_eq!(seen.error, None);
    as_released(&["detach", "base"]);
    cluster.line("volume flatten child");
    assert!(cluster.line("volume revert base@offsite").contains("base@undo-2"));
    as_released(&["--timeout", "60", "volume", "revert", "base@undo-2"]);
    as_released(&["attach", "base"]);
    writer::assert_there(&file, &seen);
    as_released(&["detach", "base"]);
}
