//! Incidents, notices, faults on order, and schedules that thin and copy.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

use std::time::Duration;

use ashlar_admin::connect::{ZoneClient, block_on};
use ashlar_proto::v1::{self, FaultKind};
use ashlar_tests::cluster::Cluster;
use ashlar_tests::load::{self, VolumeLoad};
use ashlar_tests::wait;
use serde_json::Value;

const WITHIN: Duration = Duration::from_secs(120);

fn await_json(cluster: &Cluster, line: &str, is_it: impl Fn(&Value) -> bool) -> Value {
    wait::until_ok(line, WITHIN, || {
        let (_, said, error) =
            cluster.ashlar(&line.split(' ').chain(["-o", "json"]).collect::<Vec<_>>());
        serde_json::from_str(&said).ok().filter(&is_it).ok_or(said + &error)
    })
}

#[test]
fn a_project_sees_its_own_part_of_an_incident_and_the_notice() {
    let cluster = Cluster::start(&["--tls", "--nodes", "3", "--members", "1", "--no-mount"]);
    let [shop, bank] = ["shop", "bank"].map(|project| {
        let folder = cluster.folder().join(project).display().to_string();
        cluster.line(&format!("cert issue client/{project}/web {folder}"));
        move |line: &str| format!("--tls-dir {folder} {line}")
    });
    cluster.line(&shop("volume create shop.db --size 64MiB --copies 1 --wait"));
    cluster.line(&shop("group set shop.app shop.db"));
    cluster.refuses(&bank("group set bank.app shop.db"), "PERMISSION_DENIED");
    cluster.refuses(&bank("group health shop.app"), "no such group");
    let node = format!("node-{}", cluster.json("group health shop.app")["nodes"][0]);
    cluster.line(&format!("dev kill {node}"));
    cluster.await_health(&format!("cause: {node} is down\n  warning  ZONE_NODES_UP"), true);
    let listed =
        await_json(&cluster, &shop("incident list"), |it| it["incidents"][0]["stuck_volumes"] == 1);
    let show = format!("incident show {}", listed["incidents"][0]["id"].as_str().unwrap());
    assert!(listed["availability"][0]["percent"].as_f64() < Some(100.0));
    cluster.refuses(&shop("group health shop.app"), "is impaired");

    cluster.line("incident notice back-at-noon");
    cluster.refuses(&shop("incident notice forged"), "PERMISSION_DENIED");
    await_json(&cluster, &shop("volume health shop.db"), |it| {
        it["notice"]["text"] == "back-at-noon"
    });
    cluster.refuses_soon(&shop("volume create shop.more --size 1TiB --copies 1"), "back-at-noon");
    let refusal = cluster.ashlar(
        &bank("volume create bank.db --size 1TiB --copies 1").split(' ').collect::<Vec<_>>(),
    );
    assert!(refusal.0 != 0 && !refusal.2.contains("back-at-noon"), "{refusal:?}");
    cluster.refuses(&bank(&show), "INCIDENT_NOT_FOUND");
    cluster.refuses(&bank("incident list --zone a --project shop"), "PERMISSION_DENIED");
    let own = cluster.line(&shop(&show));
    assert!(own.contains("shop.db") && !own.contains("demo") && !own.contains("node-"), "{own}");

    cluster.line(&format!("dev start {node}"));
    cluster.kill("member-1");
    let ended = await_json(&cluster, &show, |it| it["ended_unix_millis"].is_u64());
    assert!(ended["timeline"].to_string().contains(&format!("{node} is dead")), "{ended}");
}

#[test]
fn a_default_schedule_thins_and_copies_beside_a_broken_volume_and_a_pause_raises_the_alarm() {
    let cluster = Cluster::start(&["--nodes", "3", "--members", "1", "--no-mount"]);
    let far = cluster.folder().join("far");
    std::fs::create_dir(&far).unwrap();
    cluster.await_health("no backup: 1 volume is", true);
    let schedule = "snapshot schedule set all --all-volumes --every 1s --keep 2 --thin 365d:2 --copy-to far --copy-age-max 10s";
    cluster.refuses(schedule, "name a target first");
    cluster.line(&format!("config set snapshots.copy_to.far {}", far.display()));
    cluster.line(schedule);
    cluster.await_health("ZONE_BACKUP", false);
    cluster.refuses("snapshot schedule set all --all-volumes --every 1s --keep 3", "would drop");
    let id =
        cluster.json("volume create later --size 64MiB --wait")["id"].as_str().unwrap().to_owned();
    for list in [
        "snapshot list later".to_owned(),
        format!("snapshot list later --repository {}", far.display()),
    ] {
        let before =
            await_json(&cluster, &list, |it| it["snapshots"][2].is_object())["snapshots"].take();
        await_json(&cluster, &list, |it| {
            let now = &it["snapshots"];
            assert_eq!(now[0]["id"], before[0]["id"], "the first of its year stays");
            now[3].is_null()
                && now[1]["taken_unix_millis"].as_u64() > before[2]["taken_unix_millis"].as_u64()
        });
    }
    let catalog = cluster.folder().join(format!("snapshots/volumes/{id}/catalog"));
    wait::until("old versions to go", WITHIN, || {
        (!catalog.join("000000000001").exists()).then_some(())
    });
    cluster.refuses("snapshot show later@2999-01-01T00:00", "in the future");

    cluster.line("throttle set --class snapshot-copy --rate 0");
    cluster.await_health("the last copy of schedule all at far", true);
    cluster.refuses("snapshot copy later@latest --to far", "has throttled");
    cluster.line("throttle clear class=snapshot-copy");
    cluster.await_health("the last copy", false);

    // Nothing can be written to it any more.
    std::fs::write(catalog.join("999999999999"), "rubbish").unwrap();
    std::fs::write(catalog.with_file_name("floor").join("999999999999"), "").unwrap();
    cluster.line("volume create last --size 64MiB --wait");
    await_json(&cluster, "snapshot list last", |it| it["snapshots"][0].is_object());
}

#[test]
fn a_cut_on_order_ends_by_itself_and_mirrors_are_compressed_meanwhile() {
    let cluster = Cluster::start(&["--nodes", "3", "--members", "1", "--no-mount"]);
    let admin = ZoneClient::of(cluster.members()).with_timeout(WITHIN).admin();
    let cut = |left_millis| {
        let fault = Some(v1::DrillFault {
            process: "node-1".into(),
            kind: FaultKind::CutPrimary.into(),
            left_millis,
            ..Default::default()
        });
        block_on(admin.inject_fault(v1::InjectFaultRequest { fault, ..Default::default() }))
    };
    assert!(cut(1).unwrap_err().to_string().contains("drills.fault_seconds_max"));
    cluster.line("config set drills.fault_seconds_max 600");
    cluster.line("volume create db --size 64MiB --wait");
    let load = VolumeLoad::attach(&cluster, "db");
    cut(600_000).unwrap();
    cluster.await_health("node-1 has lost a network", true);
    let has_saved = |node: &str| {
        let file =
            std::fs::read_to_string(cluster.folder().join(format!("config/{node}.toml"))).unwrap();
        let address = file
            .lines()
            .find_map(|line| line.strip_prefix("http_listen = "))
            .unwrap()
            .trim_matches('"');
        let scrape = std::process::Command::new("curl")
            .args(["-s", "--noproxy", "*", &format!("{address}/metrics")])
            .output();
        let text = String::from_utf8(scrape.unwrap().stdout).unwrap();
        text.lines().any(|line| {
            line.starts_with("ashlar_network_saved_bytes_total") && !line.ends_with(" 0")
        })
    };
    wait::until("compressed mirrors", WITHIN, || {
        load.write(load::whole(0..4).chain(load::last_blocks(4..8)), 4, 1);
        (has_saved("node-2") || has_saved("node-3")).then_some(())
    });
    cut(1_000).unwrap();
    cluster.await_health("node-1 has lost a network", false);
    cluster.wait_whole(WITHIN);
    load.assert_content();
}

#[test]
fn a_group_is_taken_together_by_default_reaches_a_new_target_and_is_restored_only_whole() {
    let cluster = Cluster::start(&["--nodes", "3", "--members", "1", "--no-mount"]);
    let set_target = |name: &str| {
        let folder = cluster.folder().join(name);
        std::fs::create_dir_all(&folder).unwrap();
        cluster.line(&format!("config set snapshots.copy_to.far {}", folder.display()));
        format!("snapshot list wal --repository {}", folder.display())
    };
    cluster.line("volume create wal --size 64MiB --wait");
    cluster.line("group set pg demo wal");
    let schedule =
        "snapshot schedule set all --all-volumes --every 1d --keep 2 --copy-to far --verify 1GiB";
    set_target("snapshots");
    cluster.refuses(schedule, "own repository");
    let list = set_target("far");
    cluster.line(schedule);
    await_json(&cluster, &list, |it| it["snapshots"][0]["group"][1].is_string());
    let list = set_target("farther");
    await_json(&cluster, "operation list", |it| it.to_string().contains("cannot copy to far"));
    cluster.line("snapshot accept-repository --zone a --to far");
    await_json(&cluster, &list, |it| it["snapshots"][0].is_object());

    cluster.line("group snapshot pg --name half");
    cluster.line("snapshot delete wal@half");
    let restored = cluster.json("group restore pg@latest --suffix -2");
    assert_eq!(restored["volumes"][1]["snapshot"]["schedule"], "all");
}

#[test]
fn a_stall_is_recorded_as_long_as_its_writer_has_waited() {
    let cluster = Cluster::start(&["--nodes", "3", "--members", "1", "--no-mount"]);
    cluster.line("volume create db --size 64MiB --copies 1 --wait");
    cluster.line("group set db db");
    let node = format!("node-{}", cluster.json("group health db")["nodes"][0]);
    let load = VolumeLoad::attach(&cluster, "db");
    load.write(load::last_blocks(0..1), 1, 1);
    cluster.line(&format!("dev kill {node}"));
    let (waited, listed) = std::thread::scope(|scope| {
        let write = scope.spawn(|| load.write(load::last_blocks(0..1), 1, 2));
        let listed =
            await_json(&cluster, "incident list", |it| it["incidents"][0]["stuck_volumes"] == 1);
        cluster.await_health("ZONE_CLIENTS", true);
        cluster.line(&format!("dev start {node}"));
        (write.join().unwrap(), listed)
    });
    assert!(waited > Duration::from_secs(2), "{waited:?}");
    await_json(
        &cluster,
        &format!("incident show {}", listed["incidents"][0]["id"].as_str().unwrap()),
        |it| {
            let mut volumes = it["volumes"].as_array().unwrap().iter();
            let stuck = volumes
                .find(|one| one["name"] == "db")
                .and_then(|one| one["stuck_millis"].as_u64());
            Duration::from_millis(stuck.unwrap_or(0)).abs_diff(waited) <= Duration::from_secs(2)
        },
    );
}
