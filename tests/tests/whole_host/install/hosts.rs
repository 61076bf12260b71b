//! `ashlar host` and `ashlar drive` on installed hosts. `second_day/remedies.sh` tries many more faults, with real systemd.

use serde_json::Value;

use super::drives::{await_output, json};
use super::*;

/// Each drive is a tmpfs that is named like a device, and this `lsblk` knows the serial numbers of those that are mounted.
const DRIVES: &str = r#"for n in 1 2; do mkdir -p /srv/disk-$n && mount -t tmpfs /dev/sd$n /srv/disk-$n; done
    printf '%s\n' '#!/bin/sh' 'for device; do :; done' 'findmnt "$device" >/dev/null && echo "$(hostname)-${device#/dev/}"' >/usr/local/bin/lsblk
    chmod +x /usr/local/bin/lsblk"#;

/// The files that an installation writes, and the processes that it starts. Those processes update their `policy`.
const STATE: &str = "find /etc/ashlar /etc/fstab -type f ! -name '.*' ! -name policy | sort | xargs sha256sum; cat /var/lib/*.started/group; findmnt /srv/db || true";

/// Runs the script of the install page twice on each host. The second run changes nothing.
fn install_twice([one, two, three, four]: &[Host; 4]) {
    let page = fs::read_to_string(binary::repository().join("docs/start/install.md")).unwrap();
    let script = page.split("```").find_map(|block| block.strip_prefix("sh\n#!/bin/sh")).unwrap();
    fs::write(one.folder.join("install.sh"), format!("{PATIENT}\n{script}")).unwrap();
    let twice = |host: &Host, arguments: &dyn Fn() -> String| {
        let run = || host.must(&format!("sh install.sh {} >&2 && {STATE}", arguments()));
        assert_eq!(run(), run(), "host {}", host.number);
    };
    let token = || token_in(&one.must("ashlar cluster token"));
    for host in [one, two, three, four] {
        host.must(DRIVES);
    }
    twice(one, &|| "init 10.1.0.11".into());
    for host in [two, three, four] {
        twice(host, &|| format!("join {}", token()));
    }
    twice(one, &|| "database".into());
}

/// Runs the commands in the first sentence of the first remedy, each on the host that it names.
fn follow_remedy(hosts: &[Host; 4]) {
    let health = json(&hosts[0], "health");
    let remedy = health["checks"][0]["remedy"].as_str().unwrap();
    for step in remedy.split(". ").next().unwrap().split("; then ") {
        let (host, command) = step.strip_prefix("on host-").unwrap().split_once(", run ").unwrap();
        hosts[host.parse::<usize>().unwrap() - 1].must(command.trim_matches('`'));
    }
    await_health(&hosts[0]);
}

fn drive(list: &Value) -> [&str; 4] {
    ["mount_point", "state", "device", "serial"]
        .map(|field| list["drives"][1][field].as_str().unwrap())
}

fn a_dead_drive_is_named_and_replaced(hosts: &[Host; 4]) {
    let [one, _, _, four] = hosts;
    four.must(
        "umount -l /srv/disk-2 && systemctl restart ashlar-node@270 && ashlar cluster refresh",
    );
    let cause =
        "cause: drive /srv/disk-2 of host-4 (/dev/sd2, serial number host-4-sd2) has failed\n";
    await_output(one, "ashlar health", cause);
    assert_eq!(one.must("ashlar health").matches("next, for").count(), 1);
    assert!(!one.must("ashlar health").contains("ZONE_HOSTS"));
    let failed = ["/srv/disk-2", "failed", "/dev/sd2", "host-4-sd2"];
    assert_eq!(drive(&json(one, "drive list --host 10.1.0.14")), failed);
    refused(one, "ashlar drive replace host-4-sd2", 3, "run this command on host-4");
    refused(one, "ashlar drive replace /srv/disk-2", 4, "run this command on host-4");

    four.must("mount -t tmpfs -o mode=755 /dev/sd3 /srv/disk-2");
    await_output(
        one,
        "ashlar health",
        "of zone a: on host-4, run `ashlar drive replace /srv/disk-2`",
    );
    follow_remedy(hosts);
    assert_eq!(
        drive(&json(one, "host show host-4")),
        ["/srv/disk-2", "up", "/dev/sd3", "host-4-sd3"]
    );
}

fn a_master_key_is_missed_until_a_second_host_has_it([one, two, _, four]: &[Host; 4]) {
    one.must(
        "ashlar volume create secret --size 1MiB --encrypted --wait && ashlar cluster refresh",
    );
    let said = two.must("ashlar health -o json");
    assert!(said.contains("from host-1 to /etc/ashlar/volume.key* on host-2"), "{said}");
    refused(two, "ashlar host retire host-1 --dry-run", 4, "attached there");
    one.must("ashlar umount --not-at-boot /srv/db && ashlar detach db && ! grep ashlar /etc/fstab");
    refused(two, "ashlar host retire host-1 --dry-run -o json", 4, "KEY_AT_RISK");
    one.must("cp /etc/ashlar/volume.key key");
    four.must("cp key /etc/ashlar/volume.key && ashlar cluster refresh");
    assert!(!two.must("ashlar health -o json").contains("ZONE_KEY_COPIES"));
    // The keys of the host that leaves do not count, also if it runs the command with another's certificate.
    one.must("ashlar cert issue admin/ada ada");
    refused(
        four,
        "ashlar --tls-dir ada host retire host-4 --dry-run",
        4,
        "run this command on another host",
    );
}

#[test]
fn hosts_and_drives_go_by_their_names_from_a_repeated_installation_to_their_retirement() {
    let Some(machines) = machines() else { return };
    let [one, two, _, four] = &machines.0;
    install_twice(&machines.0);
    let hosts = json(one, "host list");
    let names = Vec::from_iter(hosts["hosts"].as_array().unwrap().iter().map(|it| &it["name"]));
    assert_eq!(names, ["host-1", "host-2", "host-3", "host-4"]);
    one.must("ashlar umount /srv/db && ashlar detach db && mount /srv/db && findmnt /srv/db");
    refused(one, "ashlar mount db /srv/other --at-boot", 4, "umount --not-at-boot /srv/db");
    await_health(one);
    for name in ["host-2", "HOST-2", "10.1.0.12", "host-2-10.1.0.12"] {
        assert_eq!(json(one, &format!("host show {name}"))["name"], "host-2");
        assert!(
            one.must(&format!("ashlar host ok-to-stop {name}"))
                .contains("node-12, node-268, member-")
        );
    }
    refused(one, "ashlar host maintenance host-9", 3, "ashlar host list");
    assert_eq!(json(one, "host maintenance host-2")["state"], "maintenance");
    assert_eq!(json(one, "host maintenance host-2 --end")["state"], "up");
    assert!(
        two.must("ashlar drive remove /dev/sd2 --dry-run 2>&1")
            .contains("node-268 would be removed")
    );

    a_dead_drive_is_named_and_replaced(&machines.0);
    a_master_key_is_missed_until_a_second_host_has_it(&machines.0);

    // A leader that has never heard the host knows it too.
    four.must("systemctl disable --now ashlar-node@14 ashlar-node@270");
    one.must("ashlar controlplane transfer $(ashlar controlplane members | grep -v leader | sed -n 's/^member-\\([0-9]*\\).*/\\1/p' | head -n 1)");
    await_output(
        one,
        "ashlar health",
        "on host-4, run `systemctl restart ashlar-node@14 ashlar-node@270`",
    );
    assert_eq!(
        drive(&json(one, "host show host-4")),
        ["/srv/disk-2", "down", "/dev/sd3", "host-4-sd3"]
    );
    assert_eq!(json(one, "host retire host-4")["nodes"][1]["number"], 270);
    assert_eq!(json(one, "host retire host-4")["unchanged"], true);
    let events = one.must("ashlar events");
    for line in ["host-4: node-14 is dead", "host-4: node-270 was removed"] {
        assert!(events.contains(line), "{events}");
    }
    refused(one, "ashlar host retire host-9", 3, "no node, member or certificate");
    await_output(four, "ashlar health", "if this host was retired");
    assert!(one.must("ashlar health -o json").contains("only host-1 has the master key"));
    assert!(
        one.must("rm /etc/ashlar/volume.key && ashlar cluster refresh && ashlar health")
            .contains("no host has the master key")
    );
    one.must("cp key /etc/ashlar/volume.key && ashlar cluster refresh");
    await_health(one);
    let join = format!(
        "ashlar cluster join {} --drive /srv/disk-1",
        token_in(&one.must("ashlar cluster token"))
    );
    refused(four, &join, 4, "was removed from its zone");
}

#[test]
#[ignore = "slow"]
fn a_host_leaves_with_neither_the_only_repository_nor_what_belongs_to_its_namesake() {
    let Some(machines) = machines() else { return };
    let [one, two, three, four] = &machines.0;
    machines.0.iter().for_each(|host| drop(host.must("apt install ./ashlar.deb")));
    one.must("install -d /srv/backups");
    let init =
        "ashlar cluster init --address 10.1.0.11 --store /srv/disk-1 --repository /srv/backups";
    let (said, advice) =
        (one.must(&format!("{init} 2>&1")), "install -d -o ashlar -g ashlar /srv/backups");
    assert!(said.contains(advice), "{said}");
    one.must(advice);
    let join = format!("ashlar cluster join {} --store /srv/disk-1", token_in(&said));
    [two, three, four].into_iter().for_each(|host| drop(host.must(&join)));
    one.must("ashlar volume create db --size 1MiB --wait");
    await_output(one, "ashlar snapshot create db && echo done", "done");
    await_output(two, "ashlar host retire host-1 --dry-run -o json 2>&1", "REPOSITORY_AT_RISK");
    one.must("ashlar host retire host-2 --dry-run");

    // Host 3 takes the name of host 2, and attaches a volume.
    three.must(&format!("hostname host-2 && {join} && ashlar attach db --no-fuse"));
    await_output(one, "ashlar cert list | grep admin/host-2-10.1.0.13", "current");
    assert!(!one.must("ashlar cert list | grep admin/host-3").contains("current"));
    refused(one, "ashlar host retire 10.1.0.13 --dry-run", 4, "volume db is attached there");
    let certificates = &json(one, "host retire 10.1.0.12 --dry-run")["certificates"];
    assert!(!certificates.to_string().contains("10.1.0.13"), "{certificates}");
    refused(one, "ashlar host retire host-2", 4, "several hosts have that name");
}
