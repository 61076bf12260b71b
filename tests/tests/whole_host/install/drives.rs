//! Hosts with a node per drive, from `cluster init` to `cluster retire`. Each drive is a tmpfs.

use std::collections::BTreeSet;

use serde_json::Value;

use super::*;

pub(super) fn json(host: &Host, command: &str) -> Value {
    serde_json::from_str(&host.must(&format!("ashlar {command} -o json"))).unwrap()
}

pub(super) fn await_output(host: &Host, command: &str, words: &str) {
    wait::until_ok(words, WITHIN, || {
        let said = String::from_utf8(host.run(command).stdout).unwrap();
        if said.contains(words) { Ok(()) } else { Err(said) }
    });
}

/// Its node ends, and is started again and again.
fn pull_drive(host: &Host, drive: &str, node: u32) {
    host.must(&format!("umount -l {drive} && systemctl restart ashlar-node@{node}"));
    await_output(host, "ashlar health", &format!("{drive} is not mounted"));
    assert_eq!(host.must(&format!("ls {drive}")), "");
}

fn found_with_two_drives(one: &Host) {
    let init = "ashlar cluster init --no-tls --address 10.1.0.11 --drive /srv/1";
    one.must("mkdir /srv/again /srv/root && mount --bind /srv/1 /srv/again && mount --bind -o ro /opt /srv/root");
    refused(one, &format!("{init} /srv/disk-1"), 2, "nothing is mounted at /srv/disk-1");
    refused(one, &format!("{init} /srv/again"), 2, "same file system as /srv/1/store");
    refused(one, &format!("{init} /srv/root"), 2, "same file system as /\n");
    refused(one, &format!("{init} 'a b=/srv/2'"), 2, "not a valid label");
    one.must("test ! -e /etc/ashlar/member.toml");
    let init = format!("{init} fast=/srv/2");
    refused(one, &format!("export ASHLAR_INITIAL_FEATURE_LEVEL=3; {init}"), 4, "feature level 4");
    one.must("ashlar --endpoint 10.1.0.11:7100 upgrade finalize");
    for _ in 0..2 {
        assert!(one.must(&init).contains("member-1 and node-11, node-267 of"));
    }
}

fn a_dead_drive_keeps_its_last_replica_and_is_replaced_in_place(one: &Host, token: &str) {
    one.must("ashlar volume create only --size 1MiB --copies 1 --class fast --wait");
    one.must("mount -t tmpfs none /srv/2");
    refused(one, "ashlar cluster drive replace /srv/2", 4, "still runs");
    one.must("umount /srv/2 && ashlar cluster drive add fast=/srv/3");
    pull_drive(one, "/srv/2", 267);
    refused(one, "command ashlar cluster drive remove /srv/2 --timeout 5", 4, "cannot copy it");
    one.must("ashlar node drain node-267 --cancel");
    refused(one, "ashlar cluster drive replace /srv/2", 2, "nothing is mounted");
    one.must(&format!("ashlar cluster join {token} && ashlar volume delete only --purge"));
    one.must("mount -t tmpfs none /srv/2");
    let drive = &json(one, "cluster drive replace /srv/2")["drives"][1];
    assert!(drive["node"] == 267 && drive["state"] == "up" && drive["class"] == "fast", "{drive}");
}

fn await_ceiling(host: &Host, node: u32, bytes: u64) {
    let command = format!("ashlar node show node-{node} -o json");
    await_output(host, &command, &format!("\"ceiling_bytes_per_second\": {bytes}"));
}

#[test]
#[ignore = "slow"]
fn drives_are_added_replaced_and_removed_under_a_writer() {
    let Some(machines) = machines() else { return };
    let [one, two, three, four] = &machines.0;
    for host in &machines.0 {
        host.must("apt install ./ashlar.deb");
        host.must("for n in 1 2 3; do mkdir /srv/$n && mount -t tmpfs none /srv/$n; done");
    }
    found_with_two_drives(one);
    let token = token_in(&one.must("ashlar cluster secure"));
    one.must("ashlar cluster secure --finish && ashlar config set node.http_listen :7080");
    await_output(one, "ss -ltn", "10.1.0.11:7401");
    two.must(&format!("ashlar cluster join {token} --store /srv/1"));
    three.must(&format!("hostname host-1 && ashlar cluster join {token} --drive /srv/1"));
    one.must("ashlar volume create db --size 256MiB --chunk-size 64MiB --wait && ashlar attach db");
    let root = Path::new("/proc").join(&one.first).join("root");
    let file = root.join("var/lib/ashlar/attach/db/fuse/volume");
    let writer = Writer::start_apart(&file, 16, 4_096);

    two.must("echo 'primary_bytes_per_second = 100000000' >>/etc/ashlar/node.toml");
    two.must("ashlar cluster drive add /srv/2");
    let nodes = json(one, "node list");
    let hosts: BTreeSet<_> =
        nodes["nodes"].as_array().unwrap().iter().map(|node| node["host"].as_str()).collect();
    assert_eq!(
        hosts,
        ["host-1-10.1.0.11", "host-2-10.1.0.12", "host-1-10.1.0.13"].map(Some).into()
    );
    [12, 268].into_iter().for_each(|node| await_ceiling(one, node, 40_000_000));
    // As if a command had been interrupted after its first step.
    two.must("ashlar node drain node-12 && ashlar cluster drive replace /srv/1 /srv/2");
    await_ceiling(one, 268, 80_000_000);
    refused(two, "ashlar cluster drive add /srv/1", 4, "not empty");
    refused(two, "ashlar cluster drive remove /srv/2", 4, "NO_NEW_HOME");

    four.must(&format!("ashlar cluster join {token} --drive /srv/1"));
    refused(four, "ashlar cluster drive add /srv/2", 1, "--token");
    four.must(&format!("ashlar cluster drive add /srv/2 --token {token}"));
    four.must("sed -i /^host/d /etc/ashlar/nodes/14/node.toml");
    await_output(four, "ashlar doctor --config /etc/ashlar/nodes/*/node.toml", "differ in `host`");
    assert_eq!(json(one, "cluster retire 10.1.0.14 --dry-run")["nodes"][1]["number"], 270);
    pull_drive(three, "/srv/1", 13);
    three.must("ashlar cluster drive remove /srv/1 && rmdir /etc/ashlar/nodes");
    assert!(!one.must("ashlar node list").contains("node-13"));

    a_dead_drive_keeps_its_last_replica_and_is_replaced_in_place(one, &token);
    let seen = writer.finish();
    assert_eq!(seen.error, None);
    writer::assert_there(&file, &seen);
}

#[test]
#[ignore = "slow"]
fn a_reinstalled_host_returns_with_its_replicas_and_mistakes_are_named() {
    let Some(machines) = machines() else { return };
    let [one, two, three, _] = &machines.0;
    for host in [one, two, three] {
        host.must("apt install ./ashlar.deb");
        host.must("for n in 1 2 3; do mkdir /srv/$n && mount -t tmpfs none /srv/$n; done");
    }
    let init = "ashlar cluster init --address 10.1.0.11 --store /srv/1";
    let join = format!("ashlar cluster join {}", token_in(&one.must(init)));
    two.must(&format!("{join} --drive /srv/1 fast=/srv/2"));
    three.must(&format!("{join} --store /srv/1"));
    one.must("head -c 1M /dev/urandom >image && ashlar volume import image --name only --copies 1 --class fast");
    let stores = |node| {
        json(one, &format!("node show node-{node}"))["stores"][0]["id"].as_str().unwrap().to_owned()
    };
    let before = [12, 268, 13].map(stores);
    for (host, units, disks) in [
        (two, "ashlar-node@12 ashlar-node@268", "--drive /srv/3 /srv/2 /srv/1"),
        (three, "ashlar-node", "--store /srv/1"),
    ] {
        let member = host.must("sed -n 's/^member = //p' /etc/ashlar/member.toml");
        host.must(&format!(
            "systemctl disable --now ashlar-member {units} && rm -rf /etc/ashlar /var/lib/ashlar"
        ));
        host.must("chown -R 4711 /srv/*/store && apt install ./ashlar.deb");
        await_output(
            one,
            &format!("ashlar controlplane remove {} && echo gone", member.trim()),
            "gone",
        );
        await_output(host, &format!("{join} {disks} 2>&1"), "this host is");
    }
    assert_eq!([12, 268, 13].map(stores), before);
    one.must("ashlar volume export only copy && cmp image copy");

    two.must(
        "systemctl disable --now ashlar-node@12 ashlar-node@268 && mount --bind /srv/2 /srv/1",
    );
    two.must("systemctl enable --now ashlar-node@12");
    await_output(one, "ashlar health", "the store belongs to node-268");
    refused(two, "chmod 750 /srv/3 && ashlar cluster drive add /srv/3", 2, "chmod o+x /srv/3");
    assert!(one.must(&format!("{init} 2>&1")).contains("exists on this host already"));
    refused(one, &format!("rm /etc/ashlar/*.toml && {init}"), 4, "holds an earlier member");
}
