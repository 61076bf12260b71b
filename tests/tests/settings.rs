//! `docs/operate/settings.md`.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

use std::fs;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::wait;

const WITHIN: Duration = Duration::from_secs(120);

pub(crate) fn soon(cluster: &Cluster, line: &str) -> String {
    wait::until_ok(line, WITHIN, || {
        let (code, output, error) = cluster.ashlar(&line.split_whitespace().collect::<Vec<_>>());
        if code == 0 { Ok(output) } else { Err(error) }
    })
}

#[test]
fn the_zone_gives_every_host_its_settings_without_a_restart() {
    let cluster = Cluster::start(&["--no-mount", "--nodes", "3"]);
    let [file, repository, offsite] = ["config/member-3.toml", "snapshots", "offsite"]
        .map(|name| cluster.folder().join(name).display().to_string());
    fs::write(&file, fs::read_to_string(&file).unwrap().split("[snapshots]").next().unwrap())
        .unwrap();
    cluster.kill("member-3");
    cluster.await_health("ZONE_CONFIG", true);
    let (third, pid) = (format!("--endpoint {}", cluster.members()[2]), cluster.pid("member-3"));
    let set = format!("config set snapshots.repository {repository}");
    cluster.line(&format!("{set} --dry-run"));
    let (_, _, warning) =
        cluster.answer(&format!("{third} snapshot list").split(' ').collect::<Vec<_>>());
    assert!(warning.contains("ashlar config set"), "{warning}");
    assert!(cluster.line("config list").contains("default on member-3"));
    cluster.line(&set);
    cluster.await_health("ZONE_CONFIG", false);
    assert_eq!(cluster.line("config get snapshots.repository").trim(), repository);
    cluster.line("volume create db --size 4MiB --wait");
    soon(&cluster, &format!("{third} snapshot create db"));
    fs::create_dir(&offsite).unwrap();
    cluster.line(&format!("config set snapshots.copy_to.far {offsite}"));
    soon(&cluster, &format!("{third} snapshot copy db@latest --to far"));
    assert_eq!(cluster.pid("member-3"), pid);

    for wrong in [
        "snapshots.repository s3://id:hunter2@bucket",
        "snapshots.repository s3://bucket?secret=hunter2",
        "snapshots.repository relative",
        "placement.headroom_percent 51",
        "node.http_listen 10.0.0.1:7080",
        "listen :1",
        "snapshots.repository s3://bucket?credentials=relative&endpoint=http://127.0.0.1:1",
        &format!("node.http_listen :{}", third.rsplit(':').next().unwrap()),
    ] {
        cluster.refuses(&format!("config set {wrong}"), "INVALID_PARAMETER");
    }
    for list in ["config history", "events", "audit SetConfig"] {
        let said = cluster.line(&format!("{list} -o json"));
        assert!(said.contains("snapshots.copy_to.far") && !said.contains("hunter2"), "{said}");
    }
    assert_eq!(cluster.json("config history")["changes"].as_array().unwrap().len(), 2);
    // The throttle keeps the restore from its end.
    cluster.line("throttle set --api AttachVolume --rate 0 --for 10m");
    let (snapshot, client_token) = ("db@latest".into(), "again".into());
    let restore =
        ashlar_proto::v1::RestoreSnapshotRequest { snapshot, client_token, ..Default::default() };
    drop(crate::region_calls::client(&cluster).ask("restore", &restore).unwrap());
    cluster.refuses_soon(
        &format!("config set snapshots.repository {offsite} --dry-run"),
        "a restore still reads",
    );
    listeners_follow(&cluster);
}

fn listeners_follow(cluster: &Cluster) {
    let node = cluster.must_status()["nodes"][0]["primary_address"].as_str().unwrap().to_owned();
    let [member, node] = [("member", &cluster.members()[0]), ("node", &node)].map(|(kind, own)| {
        let free = TcpListener::bind((own.parse::<SocketAddr>().unwrap().ip(), 0))
            .unwrap()
            .local_addr()
            .unwrap();
        cluster.line(&format!("config set {kind}.http_listen :{}", free.port()));
        wait::until_ok("the listener", WITHIN, || TcpStream::connect(free));
        free
    });
    cluster.line("config set member.http_listen --unset");
    wait::until("the listener to close", WITHIN, || TcpStream::connect(member).err());
    cluster.line("dev kill member-1 member-2 member-3 node-1");
    wait::until("the node to end", WITHIN, || TcpStream::connect(node).err());
    cluster.line("dev start node-1");
    wait::until_ok("the listener, without a control plane", WITHIN, || TcpStream::connect(node));
    cluster.line("dev start member-1 member-2 member-3");
}

#[test]
fn a_zone_without_a_repository_refuses_work_that_another_zone_gives_it() {
    let shape = ["--tls", "--no-mount", "--zones", "2", "--members", "1", "--nodes", "3"];
    let cluster = Cluster::start_region(&shape);
    let file = cluster.folder().join("config/b-member-1.toml");
    let text = fs::read_to_string(&file).unwrap();
    let kept: Vec<_> = text.lines().filter(|line| !line.starts_with("repository =")).collect();
    fs::write(&file, kept.join("\n")).unwrap();
    cluster.kill("b-member-1");
    cluster.line("volume create db --size 4MiB --zone a --wait");
    soon(&cluster, "snapshot create a/db");
    let asked = format!("--endpoint {}", cluster.members()[0]);
    for work in [
        "create new --from-snapshot a/db@latest --dry-run",
        "create new --from-snapshot a/db@latest",
        "clone a/db new",
    ] {
        cluster
            .refuses_soon(&format!("{asked} volume {work} --zone b"), "zone b has no repository");
    }
}
