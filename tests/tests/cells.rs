//! Several cells behind one zone name, on real processes.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

mod stubs;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::load::{self, VolumeLoad};
use ashlar_tests::wait;
use nix::sys::signal::Signal;
use std::time::Duration;

const WITHIN: Duration = Duration::from_secs(120);
const CELLS: [&str; 3] = ["a", "a2", "a3"];

fn start(more: &[&str]) -> (Cluster, Vec<String>) {
    let cluster =
        Cluster::start(&[&["--members", "1", "--nodes", "3", "--no-mount"], more].concat());
    let cells = cluster.json("zone list")["zones"].take();
    let members = cells
        .as_array()
        .unwrap()
        .iter()
        .map(|cell| cell["members"][0].as_str().unwrap().to_owned());
    (cluster, members.collect())
}

#[test]
fn a_cell_that_is_killed_frozen_flooded_or_poisoned_costs_other_projects_nothing() {
    let (cluster, members) = start(&["--cells", "3"]);
    let loads = CELLS.map(|cell| {
        cluster.line(&format!("zone place in{cell} --cell {cell}"));
        assert!(
            cluster
                .line(&format!("volume create in{cell}.db --size 64MiB --wait"))
                .contains(&format!("vol-{cell}-"))
        );
        VolumeLoad::attach(&cluster, &format!("in{cell}.db"))
    });
    for member in &members {
        wait::until("the directory to arrive", WITHIN, || {
            (cluster.line(&format!("--endpoint {member} zone list")).matches("(1 placed)").count()
                == 3)
                .then_some(())
        });
    }
    for (at, cell) in CELLS.into_iter().enumerate() {
        let processes =
            ["member-1", "node-1", "node-2", "node-3"].map(|name| format!("{cell}-{name}"));
        // All of this ends while the fault lasts, each project's through the other's member.
        let others_work = |version| {
            for (other, gateway) in
                [(1, 2), (2, 1)].map(|(one, other)| ((at + one) % 3, (at + other) % 3))
            {
                for line in ["create NAME --size 64MiB", "list --filter name=NAME", "delete NAME"] {
                    cluster.line(&format!(
                        "--endpoint {} volume {}",
                        members[gateway],
                        line.replace("NAME", &format!("in{}.new", CELLS[other]))
                    ));
                }
                loads[other].write(load::last_blocks(0..8), 4, version);
            }
        };
        let dev = |verb| {
            processes.iter().for_each(|name| drop(cluster.line(&format!("dev {verb} {name}"))))
        };
        processes.iter().for_each(|name| cluster.signal(name, Signal::SIGSTOP));
        others_work(1);
        dev("kill");
        others_work(2);
        dev("start");
        cluster.line(&format!("--endpoint {} status --zone {cell}", members[at]));
        stubs::during_flood(&members, &format!("in{cell}"), || others_work(3));
        if ashlar_tests::binary::takes_poison() {
            cluster.poison(&format!("command in{cell}.bad"));
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    let create = format!(
                        "volume create in{cell}.bad --size 64MiB --endpoint {}",
                        members[at]
                    );
                    wait::until("its refusal", WITHIN, || {
                        errors_of(&create).contains("POISONED").then_some(())
                    });
                });
                others_work(4);
            });
            assert_eq!(cluster.crashes(&processes), [1, 0, 0, 0]);
        }
        for member in &members {
            wait::until("its breakers to close", WITHIN, || {
                let line = format!(
                    "volume create in{cell}.new --size 64MiB --dry-run --endpoint {member}"
                );
                errors_of(&line).is_empty().then_some(())
            });
        }
    }
    loads.iter().for_each(VolumeLoad::assert_content);
}

/// The errors of a command that names its endpoint.
fn errors_of(line: &str) -> String {
    let output = std::process::Command::new(ashlar_tests::binary::ashlar())
        .args(line.split(' '))
        .output()
        .unwrap();
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn features_speak_of_the_zone_and_a_project_needs_no_first_cell() {
    let (cluster, members) = start(&["--cells", "2", "--tls"]);
    cluster.line("volume create old.db --size 64MiB");
    cluster.refuses("zone place old --cell a2", "lives in cell a,");
    cluster.line("cluster token --project shop");
    assert_eq!(cluster.json("zone place shop")["cell"], "a2", "it has more room");
    let folder = cluster.folder().join("shop").display().to_string();
    cluster.line(&format!("cert issue client/shop/web {folder}"));
    cluster.line("volume recycle-bin 1h");
    cluster.line("quota set shop --volumes 9");
    cluster.line("snapshot schedule set daily --all-volumes --every 1d --keep 2");
    assert_eq!(cluster.json("snapshot schedule list --zone a")["schedules"][1]["zone"], "a2");
    cluster.line("snapshot schedule delete daily");
    assert!(!cluster.line("snapshot schedule list").contains("daily"));
    cluster.line("volume create shop.db --size 64MiB --zone a --wait");
    cluster.line("snapshot create shop.db --name one");
    assert!(
        cluster.line("volume create copy --from-snapshot a/shop.db@one --wait").contains("vol-a-")
    );
    assert_eq!(cluster.json("volume list --zone a")["volumes"].as_array().unwrap().len(), 4);
    let zone = cluster.json("capacity show")["zones"][0].take();
    assert_eq!(zone["physical_bytes"], zone["cells"][1]["physical_bytes"].as_u64().unwrap() * 2);
    assert!(cluster.line("status --zone a").contains("zone a, cell a2: "));
    cluster.refuses("volume create new.db --size 1MiB --zone a2", "belongs to cell a");
    cluster.refuses("group set both shop.db old.db", "must be in one cell");
    for volume in ["shop.db", "old.db"] {
        cluster.line(&format!("snapshot schedule set one {volume} --every 1d --keep 2"));
    }
    assert!(cluster.json("snapshot schedule list")["schedules"][1].is_null());
    cluster.line("snapshot schedule delete one");
    cluster.line("group set shop.app shop.db");
    cluster.line("group snapshot shop.app --name two");
    cluster.line("group restore shop.app@two --suffix 2 --zone a");
    cluster.line("volume create shop.secret --size 1MiB --encrypted");
    cluster.refuses(&format!("--tls-dir {folder} --key-file {folder}/none key check"), "key");
    cluster.refuses("config set snapshots.repository /own --zone a2", "share it");
    cluster.refuses("zone remove a --force", "other cells");

    cluster.line("dev kill a2-node-1");
    cluster.await_health("ZONE_NODES_UP", true);
    cluster.refuses("upgrade finalize", "cell a2 is unhealthy");
    cluster.line("dev start a2-node-1");
    cluster.await_health("ZONE_NODES_UP", false);

    cluster.line("dev kill a-member-1");
    cluster.refuses("--timeout 5 volume recycle-bin 1s", "ZONE_UNREACHABLE");
    assert_eq!(
        cluster.json("volume list --deleted --zone a2")["zones"][0]["keep_millis"],
        3_600_000
    );
    cluster.refuses("--timeout 5 volume list --zone a", "ZONE_UNREACHABLE");
    for line in [
        "volume create shop.new --size 64MiB --zone a --wait",
        "volume clone shop.db shop.clone",
        "volume delete shop.new",
        "volume undelete shop.new",
        "group set shop.app shop.db",
        "group list",
        "volume list --zone a",
        "operation list",
        "quota list",
        "snapshot list shop.db",
    ] {
        let said = cluster.line(&format!("--endpoint {} --tls-dir {folder} {line}", members[1]));
        assert!(!said.contains("missing"), "{line}: {said}");
    }
}
