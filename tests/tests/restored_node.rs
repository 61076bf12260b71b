//! A node is put back to a snapshot of its folders, and starts before the nodes that have the newer data.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::load::{self, VolumeLoad};
use ashlar_tests::{needs, wait};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::many_chunks::api::{self, Api};
use crate::salvage::{is_all, named, read, salvage, write};

const WITHIN: Duration = Duration::from_secs(60);

fn dev(cluster: &Cluster, verb: &str, names: &[String]) {
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    cluster.must(&[&["dev", verb], &names[..]].concat());
    wait::until("the processes to follow", WITHIN, || {
        names.iter().all(|name| cluster.pid(name).is_some() == (verb == "start")).then_some(())
    });
}

fn copy(folder: &Path, snapshot: &Path) {
    assert!(Command::new("cp").arg("-a").args([folder, snapshot]).status().unwrap().success());
}

/// With `spare` nodes, the chunk is rebuilt from the old data and written to before the others return.
fn restore(spare: usize, more: &[&str]) {
    if !needs::has_all("a restored node", &[needs::Need::Fuse]) {
        return;
    }
    let nodes = (3 + spare).to_string();
    let cluster =
        Cluster::start(&[&["--no-mount", "--members", "1", "--nodes", &nodes], more].concat());
    cluster.must(&["volume", "create", "vital", "--size", "4MiB"]);
    cluster.must(&["attach", "vital"]);
    let file = cluster.fuse_file("vital");
    write(&file, 0, 0x11);
    cluster.wait_whole(WITHIN);
    let in_sync = || named(&cluster.chunks("vital")[0], "in_sync");
    let (holders, members) = (in_sync(), ["member-1".to_owned()]);
    let (restored, others) = holders.split_at(1);
    let folder = cluster.folder().join("data").join(&restored[0]);
    let snapshot = cluster.folder().join("snapshot");
    // Without a control plane, all three stay in sync.
    dev(&cluster, "stop", &members);
    dev(&cluster, "stop", restored);
    copy(&folder, &snapshot);
    dev(&cluster, "start", restored);
    write(&file, 0, 0x22);
    write(&file, 1, 0x22);
    dev(&cluster, "stop", &holders);
    fs::remove_dir_all(&folder).unwrap();
    fs::rename(&snapshot, &folder).unwrap();

    dev(&cluster, "start", &[restored, &members].concat());
    wait::until("the restored node to go on without the others", WITHIN, || {
        let now = cluster.status().map(|_| in_sync())?;
        (now.len() == 1 + spare && others.iter().all(|other| !now.contains(other))).then_some(())
    });
    if spare > 0 {
        write(&file, 1, 0x33);
        dev(&cluster, "stop", restored);
        dev(&cluster, "start", restored);
    }
    dev(&cluster, "start", others);
    for command in ["status", "health"] {
        wait::until("the cause to be named", WITHIN, || {
            cluster.ashlar(&[command]).1.contains("restored from a snapshot").then_some(())
        });
    }
    if !more.is_empty() {
        wait::until("its resume point to be saved", WITHIN, || {
            folder.join("resumed.toml").exists().then_some(())
        });
        dev(&cluster, "stop", restored);
        let log = cluster.folder().join(format!("log/{}.log", restored[0]));
        fs::write(log, "").unwrap();
        dev(&cluster, "start", restored);
        crate::identity::wait_for_log(&cluster, &restored[0], "newer=");
    }
    let from = ["--from", &others[0]];
    wait::until("the newer replica to be ready", WITHIN, || {
        let plan = salvage(&cluster, &[&from[..], &["--dry-run"]].concat());
        (plan["chunks"][0]["step"] == "takes-over").then_some(())
    });
    assert_eq!(salvage(&cluster, &from)["revoked"].as_array().unwrap().len(), 0);
    cluster.must(&["detach", "vital"]);
    cluster.must(&["attach", "vital"]);
    let file = cluster.fuse_file("vital");
    assert!(is_all(&read(&file, 0), 0x22) && is_all(&read(&file, 1), 0x22));
    wait::until("three replicas in sync", WITHIN, || (in_sync().len() == 3).then_some(()));
    cluster.must(&["detach", "vital"]);
}

#[test]
fn newer_replicas_stop_the_chunk_and_a_salvage_brings_their_writes_back() {
    restore(0, &[]);
}

#[test]
fn newer_replicas_outlast_a_rebuild_from_the_old_data_and_another_restart() {
    restore(2, &[]);
}

#[test]
fn the_chunk_stops_again_after_a_restart_in_a_zone_that_is_not_finalized() {
    restore(0, &["--other-release", ashlar_tests::binary::ashlar().to_str().unwrap()]);
}

/// A node is put back by two starts.
fn reject(is_primary: bool) {
    if !needs::has_all("a rejected node", &[needs::Need::Fuse]) {
        return;
    }
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    cluster.line("volume create vital --size 4MiB");
    cluster.line("attach vital");
    write(&cluster.fuse_file("vital"), 0, 0x11);
    cluster.wait_whole(WITHIN);
    let chunk = cluster.chunks("vital")[0].clone();
    let has_role = |node: &String| (chunk["primary"] == **node) == is_primary;
    let node = [named(&chunk, "in_sync").into_iter().find(has_role).unwrap()];
    let members = ["member-1".to_owned()];
    let folder = cluster.folder().join("data").join(&node[0]);
    let snapshot = cluster.folder().join("snapshot");
    let log = cluster.folder().join(format!("log/{}.log", node[0]));
    let logged = |words| fs::read_to_string(&log).unwrap().matches(words).count();
    // Without a control plane, it keeps its role.
    dev(&cluster, "stop", &members);
    for start in 2..=3 {
        dev(&cluster, "stop", &node);
        if start == 2 {
            copy(&folder, &snapshot);
        }
        dev(&cluster, "start", &node);
        wait::until("its start", WITHIN, || (logged("node starting") == start).then_some(()));
    }
    dev(&cluster, "start", &members);
    cluster.wait_whole(WITHIN);
    cluster.line("detach vital");
    cluster.line("attach vital");
    let file = cluster.fuse_file("vital");
    assert!(is_all(&read(&file, 0), 0x11));
    dev(&cluster, "stop", &members);
    dev(&cluster, "stop", &node);
    fs::remove_dir_all(&folder).unwrap();
    fs::rename(&snapshot, &folder).unwrap();

    dev(&cluster, "start", &node);
    dev(&cluster, "start", &members);
    wait::until("its rejection", WITHIN, || (logged("rejected this node") > 0).then_some(()));
    let process = cluster.pid(&node[0]).unwrap();
    wait::until("its removal", WITHIN, || {
        let in_sync = cluster.status().map(|_| named(&cluster.chunks("vital")[0], "in_sync"))?;
        (!in_sync.contains(&node[0])).then_some(())
    });
    assert!(is_all(&read(&file, 0), 0x11));
    cluster.line("detach vital");
    assert_eq!(cluster.pid(&node[0]), Some(process));
    assert_eq!(logged("node starting"), 4, "further starts would pass the check");
    dev(&cluster, "stop", &node);
}

#[test]
fn a_restored_primary_that_is_rejected_is_replaced() {
    reject(true);
}

#[test]
fn a_restored_secondary_that_is_rejected_blocks_no_read() {
    reject(false);
}

#[test]
fn a_pair_that_was_restored_together_gives_way_to_the_replica_that_has_joined_since() {
    if !needs::has_all("a restored pair", &[needs::Need::Fuse]) {
        return;
    }
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    cluster.line("volume delete demo --force --wait");
    cluster.line("volume create vital --size 4MiB --wait");
    cluster.line("attach vital");
    cluster.wait_whole(WITHIN);
    let chunk = cluster.chunks("vital").remove(0);
    let (all, members) = (named(&chunk, "in_sync"), ["member-1".to_owned()]);
    let third = [all.iter().find(|node| chunk["primary"] != **node).unwrap().clone()];
    let pair: Vec<String> = all.iter().filter(|node| !third.contains(node)).cloned().collect();
    let folder = |node: &str| cluster.folder().join("data").join(node);
    let snapshot = |node: &str| cluster.folder().join(format!("snapshot-{node}"));
    let file = cluster.fuse_file("vital");
    dev(&cluster, "stop", &third);
    write(&file, 0, 0x11);
    pair.iter().for_each(|node| cluster.signal(node, Signal::SIGSTOP));
    pair.iter().for_each(|node| copy(&folder(node), &snapshot(node)));
    pair.iter().for_each(|node| cluster.signal(node, Signal::SIGCONT));
    dev(&cluster, "start", &third);
    cluster.wait_whole(WITHIN);
    write(&file, 0, 0x22);
    // A client would tell the pair of the later configuration.
    cluster.line("detach vital");
    dev(&cluster, "stop", &members);
    dev(&cluster, "stop", &all);
    for node in &pair {
        fs::remove_dir_all(folder(node)).unwrap();
        fs::rename(snapshot(node), folder(node)).unwrap();
    }

    dev(&cluster, "start", &pair);
    let logged = |node: &String, words| {
        let log = cluster.folder().join(format!("log/{node}.log"));
        fs::read_to_string(log).unwrap().matches(words).count()
    };
    wait::until("the pair to listen", WITHIN, || {
        pair.iter().all(|node| logged(node, "node starting") >= 2).then_some(())
    });
    // Longer than a node waits for its peers. They then open a term of their own.
    wait::throughout(Duration::from_secs(3), || {
        let told = pair.iter().find(|node| logged(node, "restored from a snapshot") > 0);
        told.map(|node| format!("{node} has heard of the restore too early"))
    });
    dev(&cluster, "start", &third);
    dev(&cluster, "start", &members);
    cluster.line("attach vital");
    assert!(is_all(&read(&cluster.fuse_file("vital"), 0), 0x22));
    cluster.wait_whole(WITHIN);
    cluster.line("detach vital");
}

#[test]
fn a_replica_from_the_middle_of_its_fill_is_rebuilt_although_no_peer_remembers_it() {
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "4"]);
    cluster.line("volume delete demo --force --wait");
    cluster.line("volume create vital --size 64MiB --chunk-size 64MiB --wait");
    let volume = VolumeLoad::attach(&cluster, "vital");
    volume.write(load::whole(0..64), 2, 1);
    cluster.wait_whole(WITHIN);
    let nodes_that_are = |role| named(&cluster.chunks("vital")[0], role);
    let all: Vec<_> = (1..=4).map(|number| format!("node-{number}")).collect();
    let holders = nodes_that_are("in_sync");
    let at = all.iter().position(|node| !holders.contains(node)).unwrap();
    let (learner, members) = (&all[at], ["member-1".to_owned()]);
    cluster.line("remirror limit --copy-rate 1MiB");
    cluster.line(&format!("node drain {}", holders[2]));
    wait::until("the fill to begin", WITHIN, || {
        let nodes = api::run(async { Api::new(&cluster.members()).status().await }).nodes;
        (nodes[at].copied_bytes >= 2 * load::MIB).then_some(())
    });
    let folder = cluster.folder().join("data").join(learner);
    let snapshot = cluster.folder().join("snapshot");
    // The others pause too, or they would give this learner up.
    let signal_all = |signal| members.iter().chain(&all).for_each(|it| cluster.signal(it, signal));
    signal_all(Signal::SIGSTOP);
    copy(&folder, &snapshot);
    signal_all(Signal::SIGCONT);
    cluster.line("remirror limit --clear");
    wait::until("the promotion", WITHIN, || {
        nodes_that_are("in_sync").contains(learner).then_some(())
    });
    dev(&cluster, "stop", &members);
    dev(&cluster, "stop", &all);
    fs::remove_dir_all(&folder).unwrap();
    fs::rename(&snapshot, &folder).unwrap();

    dev(&cluster, "start", &[learner.clone(), members[0].clone()]);
    crate::identity::wait_for_log(&cluster, learner, "as after a restore");
    dev(&cluster, "start", &holders);
    cluster.wait_whole(WITHIN);
    volume.assert_content();
}

/// The zone's only volume is `vital`. It is attached, and its first MiB is written.
fn three_nodes_with_a_written_volume(size_options: &str) -> (Cluster, VolumeLoad) {
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    cluster.line("volume delete demo --force --wait");
    cluster.line(&format!("volume create vital {size_options} --wait"));
    let volume = VolumeLoad::attach(&cluster, "vital");
    volume.write(load::whole(0..1), 1, 1);
    cluster.wait_whole(WITHIN);
    (cluster, volume)
}

#[test]
fn health_warns_when_a_restored_pair_refills_the_only_replica_with_its_later_writes() {
    let (cluster, volume) = three_nodes_with_a_written_volume("--size 64MiB --chunk-size 64MiB");
    let mut pair: Vec<_> = (1..=3).map(|number| format!("node-{number}")).collect();
    let at = pair.iter().position(|node| cluster.chunks("vital")[0]["primary"] != **node).unwrap();
    let (holder, members) = ([pair.remove(at)], ["member-1".to_owned()]);
    let folder = |node: &str| cluster.folder().join("data").join(node);
    let snapshot = |node: &str| cluster.folder().join(format!("snapshot-{node}"));
    // The others pause too, or they would give the pair up.
    let all = [&pair[..], &holder, &members].concat();
    all.iter().for_each(|name| cluster.signal(name, Signal::SIGSTOP));
    pair.iter().for_each(|node| copy(&folder(node), &snapshot(node)));
    all.iter().for_each(|name| cluster.signal(name, Signal::SIGCONT));
    // The second write tells the holder that the first is committed.
    volume.write(load::whole(1..3), 1, 2);
    dev(&cluster, "stop", &holder);
    volume.write(load::whole(3..64), 2, 3);
    drop(volume);
    cluster.line("remirror limit --copy-rate 1MiB");
    dev(&cluster, "start", &holder);
    wait::until("the fill to begin", WITHIN, || {
        let nodes = api::run(async { Api::new(&cluster.members()).status().await }).nodes;
        (nodes[at].copied_bytes >= load::MIB).then_some(())
    });
    let restarted = [&members[..], &pair].concat();
    dev(&cluster, "stop", &members);
    dev(&cluster, "stop", &pair);
    for node in &pair {
        fs::remove_dir_all(folder(node)).unwrap();
        fs::rename(snapshot(node), folder(node)).unwrap();
    }

    dev(&cluster, "start", &restarted);
    for command in ["health", "events"] {
        let words = format!("{} discarded committed writes of", holder[0]);
        wait::until("the loss to be named", WITHIN, || {
            cluster.ashlar(&[command]).1.contains(&words).then_some(())
        });
    }
}

#[test]
fn the_log_and_the_plan_of_a_salvage_name_a_later_holder_that_has_more() {
    let (cluster, volume) = three_nodes_with_a_written_volume("--size 4MiB");
    let mut holders: Vec<_> = (1..=3).map(|number| format!("node-{number}")).collect();
    let at = holders.iter().position(|node| cluster.chunks("vital")[0]["primary"] == **node);
    let (restored, members) = ([holders.remove(at.unwrap())], ["member-1".to_owned()]);
    let folder = cluster.folder().join("data").join(&restored[0]);
    let snapshot = cluster.folder().join("snapshot");
    let all = [&restored[..], &holders, &members].concat();
    all.iter().for_each(|name| cluster.signal(name, Signal::SIGSTOP));
    copy(&folder, &snapshot);
    all.iter().for_each(|name| cluster.signal(name, Signal::SIGCONT));
    volume.write(load::whole(1..3), 1, 2);
    dev(&cluster, "stop", &holders[..1]);
    volume.write(load::whole(3..4), 1, 3);
    drop(volume);
    dev(&cluster, "stop", &members);
    dev(&cluster, "stop", &[&restored[..], &holders[1..]].concat());
    fs::remove_dir_all(&folder).unwrap();
    fs::rename(&snapshot, &folder).unwrap();

    dev(&cluster, "start", &[&restored[..], &members].concat());
    wait::until("the restored node to go on alone", WITHIN, || {
        let in_sync = cluster.status().map(|_| named(&cluster.chunks("vital")[0], "in_sync"))?;
        (in_sync == restored).then_some(())
    });
    for holder in &holders {
        dev(&cluster, "start", std::slice::from_ref(holder));
        crate::identity::wait_for_log(&cluster, &restored[0], &format!("newer={holder}"));
    }
    let words = format!("the replica on {} was in sync longer", holders[1]);
    wait::until("the plan to name the better holder", WITHIN, || {
        let plan =
            cluster.ashlar(&["volume", "salvage", "vital", "--dry-run", "--from", &holders[0]]);
        plan.1.contains(&words).then_some(())
    });
}

/// Lets a paused process run again, also if the test fails.
struct PausedDaemon(Pid);

impl Drop for PausedDaemon {
    fn drop(&mut self) {
        kill(self.0, Signal::SIGCONT).ok();
    }
}

#[test]
fn a_restored_follower_lets_no_fenced_client_write_through_a_primary_that_slept() {
    if !needs::has_all("a restored follower", &[needs::Need::Fuse]) {
        return;
    }
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    cluster.line("volume create vital --size 4MiB --copies 2 --wait");
    let first = cluster.json("attach vital");
    let old_file = cluster.fuse_file("vital");
    write(&old_file, 0, 0x11);
    cluster.wait_whole(WITHIN);
    let members = ["member-1".to_owned()];
    let chunk = cluster.chunks("vital").remove(0);
    dev(&cluster, "stop", &members);
    let primary = chunk["primary"].as_str().unwrap();
    let follower: Vec<String> =
        named(&chunk, "in_sync").into_iter().filter(|name| name != primary).collect();
    let folder = cluster.folder().join("data").join(&follower[0]);
    let snapshot = cluster.folder().join("snapshot");
    // After a restart it would ask the primary as a referee, which tells that of its end.
    cluster.signal(&follower[0], Signal::SIGSTOP);
    copy(&folder, &snapshot);
    cluster.signal(&follower[0], Signal::SIGCONT);

    // They sleep without a stream, so that no order waits in their sockets.
    let daemon = PausedDaemon(Pid::from_raw(first["pid"].as_i64().unwrap().try_into().unwrap()));
    kill(daemon.0, Signal::SIGSTOP).unwrap();
    cluster.signal(primary, Signal::SIGSTOP);
    dev(&cluster, "start", &members);
    let elsewhere = format!("--state {}/elsewhere", cluster.folder().display());
    let second = cluster.json(&format!("attach vital --force {elsewhere}"));
    let new_file = Path::new(second["fuse_file"].as_str().unwrap());
    wait::until("the third node to have replaced the primary", WITHIN, || {
        let chunk = cluster.chunks("vital").remove(0);
        let [in_sync, stale] = ["in_sync", "stale"].map(|list| named(&chunk, list));
        let is_gone = in_sync.iter().chain(&stale).all(|name| name != primary);
        (in_sync.len() == 2 && is_gone).then_some(())
    });
    dev(&cluster, "stop", &follower);
    write(new_file, 0, 0x22);
    dev(&cluster, "stop", &members);
    fs::remove_dir_all(&folder).unwrap();
    fs::rename(&snapshot, &folder).unwrap();
    dev(&cluster, "start", &follower);
    let log = cluster.folder().join(format!("log/{}.log", follower[0]));
    let logged = |words| fs::read_to_string(&log).unwrap().matches(words).count();
    wait::until("the follower to listen", WITHIN, || (logged("node starting") >= 2).then_some(()));
    cluster.signal(primary, Signal::SIGCONT);
    drop(daemon);

    let mut fenced = Command::new("dd")
        .args(["if=/dev/zero", "bs=4096", "count=1", "oflag=direct", "conv=notrunc", "status=none"])
        .arg(format!("of={}", old_file.display()))
        .spawn()
        .unwrap();
    wait::until("the restore to be noticed, or the write to end", WITHIN, || {
        (logged("restored from a snapshot") > 0 || fenced.try_wait().unwrap().is_some())
            .then_some(())
    });
    // Longer than a node waits for its peers.
    wait::throughout(Duration::from_secs(2), || {
        let is_done = fenced.try_wait().unwrap().is_some_and(|status| status.success());
        is_done.then(|| "two clients have had their writes acknowledged".to_owned())
    });
    dev(&cluster, "start", &members);
    assert!(!wait::until("the client to be told", WITHIN, || fenced.try_wait().unwrap()).success());
    wait::until("two replicas in sync", WITHIN, || {
        (named(&cluster.chunks("vital")[0], "in_sync").len() == 2).then_some(())
    });
    assert!(is_all(&read(new_file, 0), 0x22));
    cluster.line(&format!("detach vital {elsewhere}"));
    cluster.line("detach vital");
}
