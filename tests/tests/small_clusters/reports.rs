//! What a zone says during an outage, and afterwards.

use std::time::{Duration, Instant};

use ashlar_tests::load::{VolumeLoad, whole};
use ashlar_tests::needs::{self, Need};
use ashlar_tests::wait;

use super::{WITHIN, create, hosts};

const ALL: &str = "node-1 node-2 node-3 member-1 member-2 member-3";

#[test]
fn a_power_cut_of_all_hosts_is_an_incident_of_its_length() {
    let cluster = hosts("3");
    cluster.line(&create("db", 8));
    wait::until("every node to have recorded that it runs", WITHIN, || {
        let has_record = |node| {
            let found = std::process::Command::new("find")
                .arg(cluster.folder())
                .args(["-path", &format!("*node-{node}/last-ran"), "-size", "+0"])
                .output();
            !found.unwrap().stdout.is_empty()
        };
        (1..=3).all(has_record).then_some(())
    });
    cluster.line(&format!("dev kill {ALL}"));
    let began = Instant::now();
    wait::throughout(Duration::from_secs(20), || None);
    cluster.line(&format!("dev start {ALL}"));
    let lasted = i64::try_from(began.elapsed().as_millis()).unwrap();
    let list = wait::until_ok("the outage to be recorded", WITHIN, || {
        let (_, list, _) = cluster.ashlar(&["incident", "list", "-o", "json"]);
        if list.contains("all hosts were down") { Ok(list) } else { Err(list) }
    });
    let list: serde_json::Value = serde_json::from_str(&list).unwrap();
    let id = list["incidents"][0]["id"].as_str().unwrap();
    let stuck = cluster.json(&format!("incident show {id}"))["volumes"][0]["stuck_millis"].clone();
    assert!((stuck.as_i64().unwrap() - lasted).abs() < 10_000, "{stuck} of {lasted} ms");
    assert!(!cluster.line("incident list").contains("100.000"), "{list}");
    wait::until_ok("a line in the timeline for each host", WITHIN, || {
        let shown = cluster.line(&format!("incident show {id}"));
        let lines = shown.matches(" was down, and the zone had no leader").count();
        if lines == 3 { Ok(()) } else { Err(shown) }
    });
}

#[test]
fn without_a_quorum_commands_say_who_is_silent_and_what_the_volumes_here_do() {
    if !needs::has_all("outage", &[Need::Root, Need::Fuse]) {
        return;
    }
    let cluster = hosts("3");
    cluster.line(&create("db", 8));
    cluster.line("attach db");
    let (file, members) = (cluster.fuse_file("db"), cluster.members());
    cluster.line("dev kill node-2 node-3 member-2 member-3");
    let mut write = std::process::Command::new("dd")
        .args(["if=/dev/zero", "bs=4096", "count=1", "conv=notrunc,fsync", "status=none"])
        .arg(format!("of={}", file.display()))
        .spawn()
        .unwrap();
    cluster.await_health("request waits", true);
    for command in ["health", "status", "doctor"] {
        let (code, said, error) = cluster.ashlar(&[command, "--timeout", "2"]);
        let said = said + &error;
        let silent = members[1].trim_start_matches("http://").rsplit_once(':').unwrap().0;
        assert!(
            code != 0 && said.contains("1 of 3 members answers") && said.contains(silent),
            "{said}"
        );
        assert!(said.contains("volume db") && said.contains("request waits"), "{said}");
        assert!(said.contains("systemctl restart ashlar-member"), "{said}");
        let circles = ["`ashlar health`", "`ashlar status`", "`ashlar doctor`"];
        let comforts = ["stay available", "keep working", "serve I/O meanwhile"];
        assert!(circles.iter().chain(&comforts).all(|words| !said.contains(words)), "{said}");
    }
    cluster.line("dev start node-2 node-3 member-2 member-3");
    assert!(write.wait().unwrap().success());
    cluster.line("detach db");
}

#[test]
fn a_host_that_is_down_for_maintenance_is_one_line() {
    let cluster = hosts("3");
    cluster.line(&create("db", 8));
    let db = VolumeLoad::attach(&cluster, "db");
    cluster.line("node maintenance node-3");
    cluster.line("dev stop node-3 member-3");
    db.write(whole(0..8), 2, 1);
    wait::until_ok("one warning", WITHIN, || {
        let (_, said, _) = cluster.ashlar(&["health"]);
        let rows: Vec<_> = said.lines().filter(|line| line.contains("warning  ")).collect();
        let is_one = matches!(rows[..], [row] if row.contains("node-3 is down for maintenance"));
        if is_one && said.matches("next, for").count() == 1 { Ok(()) } else { Err(said) }
    });
    assert!(!cluster.line("health -o json").contains("replace"));
    // A fault that nobody has planned is not hidden.
    cluster.line("node maintenance node-3 --end");
    cluster.await_health("ZONE_NODES_UP", true);
}

#[test]
fn when_the_only_host_with_current_data_is_down_the_advice_is_to_start_it() {
    let cluster = hosts("2");
    cluster.line("volume create db --size 4MiB --chunk-size 4MiB --copies 2 --wait");
    let db = VolumeLoad::attach(&cluster, "db");
    cluster.line("dev kill node-2");
    db.write(whole(0..4), 2, 1);
    // The next leader has no report of the replica that has confirmed the attachment.
    let leader = super::leader(&cluster);
    cluster.line(&format!("dev kill node-1 member-{leader}"));
    cluster.line("dev start node-2");
    cluster.await_health("ZONE_CHUNKS_STUCK", true);
    wait::until_ok("the advice to name only that host", WITHIN, || {
        let said = cluster.ashlar(&["health"]).1 + &cluster.ashlar(&["volume", "health", "db"]).1;
        let is_right = said.contains("start it: blocked writes wait for it")
            && !["in its place", "in their place", "previous client"]
                .iter()
                .any(|it| said.contains(it));
        if is_right { Ok(()) } else { Err(said) }
    });
    cluster.line("dev start node-1");
    db.assert_content();
}
