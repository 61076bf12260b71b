//! Outages of a full zone of real processes, as in April 2011: a small one, and in nightly runs those of
//! `ashlar chaos list`.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "tests panic on failure"
)]

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ashlar_tests::needs::Need;
use ashlar_tests::permit::ClusterPermit;
use ashlar_tests::{binary, needs, sized, wait};
use serde_json::Value;

const WITHIN: Duration = Duration::from_secs(180);

/// One of five nodes is shifted onto a small network, and cut off.
const SMALL: &str = r#"
about = "small"
stall-max = "90s"
[outage]
region = "--netns --zones 2 --nodes 5,3 --members 1 --small"
promised-percent = 70
neighbour = true
stuck-max = "60s"
settled-after = "2s"
copied-max-percent = 150
searches-max = 120
april = true
[[step]]
at = "2s"
fault = "cut"
of = "nodes:1/3"
network = "primary"
for = "8s"
[[step]]
at = "2s"
fault = "rate"
of = "nodes:1/3"
network = "replication"
mbit = 10
for = "2s"
[[step]]
at = "6s"
fault = "cut"
of = "nodes:1/3"
network = "replication"
for = "4s"
"#;

/// Checks that a briefly stalled process can fail, which may happen at any time next to other tests. They count only in
/// nightly runs.
const OF_A_CALM_HOST: [&str; 3] = ["isolation", "settled", "copied"];

/// The error of a call that timed out.
const UNANSWERED: &str = "no control-plane member answered";

/// The same at its full size, other outages, and overloads: all scenarios that need a region of their own.
fn at_night() -> Vec<String> {
    let mut list = Command::new(binary::ashlar());
    let listed = list.args(["chaos", "list", "-o", "json"]).output().unwrap().stdout;
    let listed: Value = serde_json::from_slice(&listed).unwrap();
    let all = listed["scenarios"].as_array().unwrap().iter();
    let outages = all.filter(|scenario| scenario["own_region"].is_string());
    outages.map(|scenario| scenario["name"].as_str().unwrap().to_owned()).collect()
}

/// Runs a scenario where no region runs, so that it starts its own.
fn run(folder: &Path, scenario: &[&str]) -> Value {
    let output = Command::new(binary::ashlar())
        .args(["chaos", "run", "-o", "json"])
        .args(scenario)
        .env("ASHLAR_DEV_DIR", folder.join("dev"))
        .output()
        .unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("no report: {error}"))
}

/// The checks that failed, with what they found.
fn failed(report: &Value) -> Vec<(&str, &str)> {
    fn text<'a>(check: &'a Value, name: &str) -> &'a str {
        check[name].as_str().unwrap()
    }
    let checks = report["checks"].as_array().unwrap().iter();
    let failed = checks.filter(|check| check["passed"] == false);
    failed.map(|check| (text(check, "name"), text(check, "found"))).collect()
}

/// Calls to the other zone that got no answer for three seconds. Its check names three errors at most.
fn late_calls(report: &Value) -> usize {
    let late = |(_, found): &(&str, &str)| found.matches(UNANSWERED).count();
    failed(report).iter().filter(|(name, _)| *name == "isolation").map(late).sum()
}

#[test]
#[ignore = "slow"]
fn f01_to_f05_a_full_zone_loses_nodes_as_in_april_2011_and_its_neighbour_fails_nothing() {
    if !needs::has_all("outages", &[needs::NETWORK, &[Need::Tool("tc")]].concat()) {
        return;
    }
    let (turn, folder) = (ClusterPermit::shared(), tempfile::tempdir().unwrap());
    let file = folder.path().join("small.toml");
    fs::write(&file, SMALL).unwrap();
    let report = run(folder.path(), &["--file", file.to_str().unwrap()]);
    let mut wrong = failed(&report);
    wrong.retain(|(name, _)| !OF_A_CALM_HOST.contains(name));
    assert!(wrong.is_empty(), "{wrong:?}");
    let outage = &report["outage"];
    assert_eq!(
        (outage["nodes"].as_u64(), outage["struck"].as_array().unwrap().len()),
        (Some(5), 1)
    );
    assert_eq!(outage["neighbour"]["errors"], late_calls(&report), "{:#}", report["checks"]);
    assert_eq!(outage["april"].as_array().unwrap().len(), 7);
    assert_eq!(outage["stalls"].as_array().unwrap().len(), 12, "one for each volume in use");
    assert!(outage["copied_bytes"].as_u64() > Some(0), "the node lacked nothing: {outage:#}");
    let has_two_cores = std::thread::available_parallelism().unwrap().get() > 1;
    assert!(
        !has_two_cores || report["checks"].to_string().contains("separate cores"),
        "{:#}",
        report["checks"]
    );
    fs::remove_file(file).unwrap();
    if report["passed"] == false {
        assert!(folder.path().join("dev-small/log").exists(), "the evidence is gone");
        Command::new(binary::ashlar())
            .args(["chaos", "clean", "--dir"])
            .arg(folder.path().join("dev"))
            .status()
            .unwrap();
    }
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0, "its region is still there");
    drop(turn);

    let outages = at_night();
    assert!(outages.iter().any(|name| name == "april-2011"), "{outages:?}");
    for scenario in outages.iter().take(sized(0, outages.len())) {
        let _turn = ClusterPermit::alone();
        let report = run(folder.path(), &[scenario]);
        println!("{scenario}: {:#}", report["checks"]);
        assert!(failed(&report).is_empty(), "{scenario}: {:?}", failed(&report));
    }
}

#[test]
#[ignore = "slow"]
fn the_region_of_a_killed_outage_is_cleaned_up() {
    if !needs::has_all("outages", &[needs::NETWORK, &[Need::Tool("tc")]].concat()) {
        return;
    }
    let (_turn, folder) = (ClusterPermit::shared(), tempfile::tempdir().unwrap());
    let (file, own) = (folder.path().join("small.toml"), folder.path().join("dev-small"));
    fs::write(&file, SMALL).unwrap();
    let chaos = |verb: &str| {
        let mut command = Command::new(binary::ashlar());
        command.args(["chaos", verb]).env("ASHLAR_DEV_DIR", folder.path().join("dev"));
        command
    };
    let mut run = chaos("run").arg("--file").arg(&file).spawn().unwrap();
    wait::until("the run to begin", WITHIN, || own.join("chaos.jsonl").exists().then_some(()));
    let cluster = fs::read_to_string(own.join("cluster.toml")).unwrap();
    let tag = cluster.lines().find_map(|line| line.strip_prefix("tag = ")).unwrap();
    let switch = format!("/run/netns/ashlar-{}-switch", tag.trim_matches('"'));
    assert!(chaos("clean").status().unwrap().success());
    assert!(Path::new(&switch).exists(), "the region of a running outage was deleted");
    run.kill().unwrap();
    run.wait().unwrap();
    // Its `dev` ends a moment later.
    wait::until("the region to be deleted", WITHIN, || {
        (chaos("clean").status().unwrap().success() && !own.exists()).then_some(())
    });
    assert!(!Path::new(&switch).exists());
}
