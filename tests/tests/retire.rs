//! `ashlar cluster retire` in a `dev` zone, where each process is a host. `whole_host/second_day.rs` has real ones.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

use std::time::Duration;

use ashlar_tests::cluster::Cluster;

const WITHIN: Duration = Duration::from_secs(120);

#[test]
fn hosts_are_retired_unless_the_zone_or_a_volume_needs_them() {
    let cluster = Cluster::start(&["--tls", "--no-mount", "--members", "3", "--nodes", "4"]);
    let count = |what: &str| cluster.must_status()[what].as_array().unwrap().len();
    let issue = |name: &str, host: &str| {
        let folder = cluster.folder().join(host).display().to_string();
        cluster.must(&["cert", "issue", name, &folder, "--host", host]);
        format!("--tls-dir {folder}")
    };
    cluster.refuses("cluster retire 127.9.9.9", "no node, member or certificate");
    let own = issue("admin/own", "127.9.0.1");
    cluster.refuses(&format!("{own} cluster retire 127.9.0.1"), "its own certificate");

    let web = issue("client/web", "127.9.0.2");
    cluster.line("volume create db --size 64MiB --wait");
    cluster.line("attach db --no-fuse --client-name web");
    cluster.refuses("cluster retire 127.9.0.2", "db is attached");
    cluster.line("detach db");
    assert_eq!(cluster.json("cluster retire 127.9.0.2")["certificates"][0], "client/web");
    cluster.refuses_soon(&format!("{web} volume list"), "revoked");

    cluster.wait_whole(WITHIN);
    assert!(cluster.line("cluster retire 127.1.1.4 --dry-run").contains("node/a/4"));
    assert!(cluster.json("node show node-4")["drain"].is_null());
    // As if the command had been interrupted after this step.
    cluster.line("node drain node-4");
    cluster.line("cluster retire 127.1.1.4");
    cluster.refuses_soon("cluster retire 127.1.1.3", "no other node");
    assert_eq!(count("nodes"), 3);

    cluster.line("dev kill member-3");
    cluster.refuses_soon("cluster retire 127.3.1.2 --dry-run", "QUORUM_AT_RISK");
    let retired = cluster.line("cluster retire 127.3.1.3");
    assert!(retired.contains("cert rotate") && retired.contains("`audit`"), "{retired}");
    let missing = cluster.json("audit")["missing"].to_string();
    assert!(missing.contains("member-3") && missing.contains("are not listed"), "{missing}");
    assert_eq!(count("members"), 2);
    cluster.wait_whole(WITHIN);
}

#[test]
fn a_host_does_not_leave_with_what_may_be_the_only_master_key() {
    let cluster = Cluster::start(&["--tls", "--no-mount", "--members", "1", "--nodes", "3"]);
    let path = |name: &str| cluster.folder().join(name).display().to_string();
    cluster.must(&["cert", "issue", "client/web", &path("web"), "--host", "127.9.0.2"]);
    std::fs::write(path("key-of-web"), [7; 48]).unwrap();
    let on_web = format!("--key-file {}", path("key-of-web"));
    cluster.line(&format!("{on_web} volume create db --size 64MiB --encrypted --wait"));

    let retire = "cluster retire 127.9.0.2";
    cluster.refuses(retire, "KEY_AT_RISK");
    cluster.refuses(&format!("{retire} --dry-run"), "needed by a/db");
    let forced = cluster.line(&format!("{retire} --dry-run --keys-backed-up"));
    assert!(forced.contains("before you wipe it"), "{forced}");
    // A backup needs the key for longer than its volume.
    cluster.line("snapshot create db");
    cluster.line("volume delete db --purge --wait");
    cluster.refuses(retire, "KEY_AT_RISK");

    // A list of keys that may be incomplete says so.
    std::fs::rename(path("snapshots"), path("away")).unwrap();
    let unchecked = cluster.line(&format!("{retire} --dry-run --keys-backed-up"));
    assert!(unchecked.contains("keep a copy of its /etc/ashlar/volume.key*"), "{unchecked}");
    std::fs::rename(path("away"), path("snapshots")).unwrap();

    std::fs::copy(path("key-of-web"), path("volume.key")).unwrap();
    let retired = cluster.json(retire);
    assert_eq!(retired["certificates"][0], "client/web");
    assert!(!retired["next"].to_string().contains("key"), "{retired}");
}
