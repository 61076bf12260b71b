//! Calls, commands and volumes that crash real processes. Only a test build can be poisoned.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

use ashlar_tests::cluster::Cluster;
use ashlar_tests::load::{self, VolumeLoad};
use ashlar_tests::wait;
use std::os::unix::process::CommandExt;
use std::time::Duration;

const WITHIN: Duration = Duration::from_secs(120);
const MEMBERS: [&str; 3] = ["member-1", "member-2", "member-3"];

/// Follows the advice of `health`.
pub(crate) fn release_all(cluster: &Cluster) {
    cluster.await_health("ashlar health release", true);
    wait::until_ok("nothing to be contained", WITHIN, || {
        let said = cluster.ashlar(&["health"]).1;
        if let Some(advice) = said.split('`').find(|part| part.starts_with("ashlar health release"))
        {
            drop(cluster.answer(&advice.split(' ').skip(1).collect::<Vec<_>>()));
        }
        if said.contains("ZONE_POISON") || said.contains("ZONE_ANSWERS") {
            Err(said)
        } else {
            Ok(())
        }
    });
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs a test build")]
fn a_call_or_command_that_crashes_members_costs_only_its_caller() {
    let cluster = Cluster::start(&["--nodes", "4", "--no-mount"]);
    wait::until_ok("only a warning beside `ok`", WITHIN, || {
        let (_, said, warned) = cluster.ashlar(&["health"]);
        (said == "ok\n" && warned.contains("no backup")).then_some(()).ok_or(said)
    });
    for place in ["call", "gateway", "command"] {
        let (create, before) =
            (format!("volume create bad-{place} --size 64MiB"), cluster.crashes(&MEMBERS));
        cluster.poison(&format!("{place} bad-{place}"));
        cluster.refuses_soon(&create, "POISONED");
        cluster.await_health("call/CreateVolume/", true);
        cluster.line(&format!("volume create beside-{place} --size 64MiB"));
        cluster.refuses(&create, "POISONED");
        let crashes = cluster.crashes(&MEMBERS);
        assert!(
            crashes.iter().zip(&before).all(|(now, before)| now - before <= 2),
            "{place}: {crashes:?}"
        );
        cluster.await_health("ZONE_MEMBERS", false);
        cluster.poison("");
        release_all(&cluster);
        wait::until_ok("all members to take the call", WITHIN, || {
            let (code, _, error) = cluster.answer(&create.split(' ').collect::<Vec<_>>());
            (code == 0).then_some(()).ok_or(error)
        });
    }
    cluster.poison("command many-");
    let start = |at| {
        cluster
            .command()
            .env("ASHLAR_DEV_DIR", cluster.folder())
            .args(["volume", "create", &format!("many-{at}"), "--size", "1MiB"])
            // Makes it another caller.
            .process_group(0)
            .stderr(std::process::Stdio::null())
            .spawn()
            .unwrap()
    };
    [1, 2, 3]
        .map(start)
        .into_iter()
        .for_each(|mut create| assert!(!create.wait().unwrap().success()));
    cluster.line("volume create innocent --size 1MiB");
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs a test build")]
fn members_halt_by_name_while_one_is_lost_and_a_rescue_leaves_the_entry_out() {
    let cluster = Cluster::start(&["--nodes", "3", "--no-mount"]);
    cluster.line("dev kill member-3");
    cluster.line("volume create kept --size 64MiB --wait");
    cluster.poison("command bad-name");
    cluster.refuses("--timeout 10 volume create bad-name --size 64MiB", "bad-name");
    cluster.await_health("it can be skipped only with member-3", true);
    assert_eq!(cluster.crashes(&MEMBERS), [1, 1, 0]);
    cluster.line("dev kill member-1");
    cluster.line("dev kill member-2");
    let config = cluster.folder().join("config/member-1.toml");
    cluster.line(&format!("controlplane rescue --config {} --lost 2 --lost 3", config.display()));
    cluster.line("dev start member-1");
    let listed = cluster.line("volume list");
    assert!(listed.contains("kept") && !listed.contains("bad-name"), "{listed}");
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs a test build")]
fn a_volume_crashes_only_its_own_nodes_and_keeps_its_data() {
    let cluster = Cluster::start(&["--nodes", "5", "--members", "1", "--no-mount"]);
    let nodes = [1, 2, 3, 4, 5].map(|number| format!("node-{number}"));
    let id =
        cluster.json("volume create bad --size 64MiB --wait")["id"].as_str().unwrap().to_owned();
    cluster.line("volume create good --size 640MiB --wait");
    let [bad, good] = ["bad", "good"].map(|name| VolumeLoad::attach(&cluster, name));
    for (round, place) in (1..).zip(["request", "peer", "replica"]) {
        cluster.wait_whole(WITHIN);
        wait::until("the chunk to have only three nodes", WITHIN, || {
            let chunk = cluster.chunks("bad").remove(0);
            ["stale", "learners"]
                .iter()
                .all(|key| chunk[key].as_array().unwrap().is_empty())
                .then_some(())
        });
        let (before, first) = (cluster.crashes(&nodes), u64::from(round) * 16);
        cluster.poison(&format!("{place} {id}"));
        std::thread::scope(|scope| {
            scope.spawn(|| bad.write(load::last_blocks(first..first + 16), 16, round));
            cluster.await_health("(bad) has crashed", true);
            cluster.refuses("snapshot create bad", "has crashed processes");
            good.write(load::last_blocks((first..640).step_by(64)), 4, round);
            let crashes = cluster.crashes(&nodes);
            cluster.await_health("ZONE_NODES_UP", false);
            cluster.poison("");
            release_all(&cluster);
            assert!(
                crashes.iter().zip(&before).filter(|(now, before)| now > before).count() <= 3,
                "{place}: {crashes:?}"
            );
        });
    }
    bad.assert_content();
    good.assert_content();
}
