//! `ashlar doctor` on a zone of real processes: it finds nothing at first, then the faults that the test injects.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "tests panic on failure"
)]

use std::process::Command;
use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::{binary, wait};
use serde_json::Value;

/// Time limit for a zone to learn its own state.
const WITHIN: Duration = Duration::from_secs(60);

/// Exit code and report.
fn doctor(cluster: &Cluster) -> (i32, Value) {
    let (code, report, error) = cluster.ashlar(&["doctor", "-o", "json"]);
    let report = serde_json::from_str(&report).unwrap_or_else(|_| panic!("{report}{error}"));
    (code, report)
}

/// Outcome and text of the check of that name.
fn check<'a>(report: &'a Value, code: &str) -> (&'a str, &'a str) {
    let checks = report["checks"].as_array().unwrap();
    let check = checks.iter().find(|check| check["code"] == code);
    let check = check.unwrap_or_else(|| panic!("no check {code}: {report:#}"));
    (check["outcome"].as_str().unwrap(), check["found"].as_str().unwrap())
}

/// The doctor's report once it has this exit code and these checks have these outcomes: a zone learns its own state
/// gradually.
fn wait_for(cluster: &Cluster, code: i32, wanted: &[(&str, &str)]) -> Value {
    wait::until_ok("the doctor to see it", WITHIN, || {
        let (found, report) = doctor(cluster);
        let checks = report["checks"].as_array().unwrap();
        let is_seen = |(name, outcome): &(&str, &str)| {
            checks.iter().any(|check| check["code"] == *name && check["outcome"] == *outcome)
        };
        let is_all_seen = found == code && wanted.iter().all(is_seen);
        if is_all_seen { Ok(report) } else { Err(format!("code {found}, {report:#}")) }
    })
}

/// The doctor's report once nothing is wrong.
fn wait_until_well(cluster: &Cluster) -> Value {
    wait::until_ok("the zone to be well", WITHIN, || {
        let (code, report) = doctor(cluster);
        // Checks that depend only on this host may warn; those of the zone's state must not.
        let is_well = |check: &Value| {
            let late = check["code"] == "ZONE_HEARTBEATS";
            late || check["about"] != "zone a" || check["outcome"] == "ok"
        };
        let is_well = code == 0 && report["checks"].as_array().unwrap().iter().all(is_well);
        if is_well { Ok(report) } else { Err(format!("code {code}, {report:#}")) }
    })
}

/// Elsewhere on this host only the folder of its attachments is known.
fn see_the_daemon_from_elsewhere(cluster: &Cluster) {
    let elsewhere = tempfile::tempdir().unwrap();
    wait::until_ok("the daemon to be seen from elsewhere", WITHIN, || {
        let output = Command::new(binary::ashlar())
            .args(["doctor", "-o", "json"])
            .current_dir(elsewhere.path())
            .env("ASHLAR_ATTACH_DIR", cluster.folder().join("attach"))
            .output()
            .unwrap();
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        let is_seen = check(&report, "ATTACHED_DAEMON").0 == "ok";
        if is_seen { Ok(()) } else { Err(format!("{report:#}")) }
    });
}

#[test]
#[ignore = "slow"]
fn what_is_broken_in_a_zone_is_found_with_its_remedy() {
    let mut cluster = Cluster::start(&["--no-mount"]);
    cluster.line("snapshot schedule set daily --all-volumes --every 1d --keep 1");
    let report = wait_until_well(&cluster);
    let checks = report["checks"].as_array().unwrap();
    assert!(checks.len() >= 50, "{}", checks.len());
    see_the_daemon_from_elsewhere(&cluster);

    // While a node or the leader is silent for a moment, the outcome may be worse than a warning.
    let health = wait::until_ok("a healthy zone", WITHIN, || {
        let (code, health, error) = cluster.ashlar(&["health", "-o", "json"]);
        if code == 0 { Ok(health) } else { Err(format!("{health}{error}")) }
    });
    let health: Value = serde_json::from_str(&health).unwrap();
    assert!(health["health"] == "ok" || !health["checks"].as_array().unwrap().is_empty());

    cluster.must(&["dev", "kill", "node-4", "attach-demo"]);
    let leader = cluster.must_status()["leader"].as_u64().unwrap();
    let follower = format!("member-{}", leader % 3 + 1);
    cluster.must(&["dev", "kill", &follower]);
    let warnings = ["ZONE_NODES_UP", "ZONE_QUORUM", "REGION_MEMBERS_ANSWER", "ZONE_SPARE_NODE"];
    let mut wanted = warnings.map(|name| (name, "warning")).to_vec();
    wanted.push(("ATTACHED_DAEMON", "failure"));
    let report = wait_for(&cluster, 1, &wanted);
    assert!(check(&report, "ZONE_NODES_UP").1.contains("node-4"), "{report:#}");
    for check in report["checks"].as_array().unwrap() {
        let is_bad = check["outcome"] == "warning" || check["outcome"] == "failure";
        let remedy = check["remedy"].as_str().unwrap_or_default();
        assert_eq!(is_bad, !remedy.is_empty(), "{check}");
    }
    let (code, table, error) = cluster.ashlar(&["doctor"]);
    // Whatever else it finds now, the daemon is gone for good.
    assert_eq!(code, 1, "{table}");
    assert!(table.contains("ATTACHED_DAEMON of volume demo: run `ashlar attach demo`"), "{table}");
    assert!(error.contains("ATTACHED_DAEMON of volume demo"), "{error}");

    // While writes are blocked, until another node takes over, the outcome is worse than a warning.
    wait::until_ok("a warning for the node that is off", WITHIN, || {
        let (code, words, _) = cluster.ashlar(&["health"]);
        let is_said = words.starts_with("warning\n") && words.contains("ZONE_NODES_UP");
        if code == 0 && is_said { Ok(()) } else { Err(words) }
    });

    // One member of three is not a majority.
    cluster.must(&["dev", "kill", &format!("member-{leader}")]);
    wait::until_ok("the zone to have no leader", WITHIN, || {
        let (code, _, error) = cluster.ashlar(&["status"]);
        let is_said = code != 0 && error.contains("zone a has no leader");
        if is_said { Ok(()) } else { Err(format!("{code}: {error}")) }
    });

    // Without a control plane, the host's own checks still run.
    cluster.must(&["dev", "kill", "member-1", "member-2", "member-3"]);
    wait_for(&cluster, 1, &[("REGION_MEMBERS_ANSWER", "failure"), ("CONFIG_FILES", "ok")]);
    cluster.stop();
}

#[test]
fn health_fits_a_project_and_an_isolated_zone_and_names_print_as_text() {
    let cluster = Cluster::start_region(&[
        "--tls",
        "--no-mount",
        "--zones",
        "2",
        "--members",
        "1",
        "--nodes",
        "3",
    ]);
    let shop = cluster.folder().join("shop").display().to_string();
    cluster.must(&["cert", "issue", "client/shop/web", &shop]);
    wait::until_ok("a project to see no failure", WITHIN, || {
        let (code, said, error) = cluster.ashlar(&["--tls-dir", &shop, "health"]);
        if code == 0 && error.contains("zone a is not checked") {
            Ok(())
        } else {
            Err(said + &error)
        }
    });

    let name = "x\x1b[2J\u{202e}\nforged";
    cluster.line("volume create db --zone a --size 64MiB --wait");
    cluster.must(&["attach", "db", "--no-fuse", "--client-name", name]);
    for line in [
        "volume list",
        "volume show db",
        "volume health db",
        "volume delete db",
        "events",
        "status",
    ] {
        let (_, said, error) = cluster.answer(&line.split(' ').collect::<Vec<_>>());
        let said = said + &error;
        assert!(
            !said.contains(['\x1b', '\u{202e}']) && !said.contains("\nforged"),
            "{line}: {said:?}"
        );
    }
    assert!(cluster.line("volume list").contains(r"x\u001b[2J\u202e\nforged"));
    assert_eq!(cluster.json("volume show db")["attachment"]["client_name"], name);
    cluster.line("detach db");

    cluster.line("zone isolate b");
    wait::until_ok("the advice for an isolated zone", WITHIN, || {
        let said = cluster.ashlar(&["health"]).1;
        if said.contains("zone rejoin b") && !said.contains("start a majority") {
            Ok(())
        } else {
            Err(said)
        }
    });
}
