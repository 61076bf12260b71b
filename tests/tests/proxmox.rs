//! The storage plugin for Proxmox VE against a real zone, called in the orders that Proxmox uses (docs/use/proxmox.md).
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

mod host;

use std::fs::{self, File};
use std::io::{Seek, SeekFrom};
use std::process::Command;
use std::time::Duration;

use ashlar_client::daemon;
use ashlar_tests::cluster::Cluster;
use ashlar_tests::needs::{self, Need};
use ashlar_tests::wait;
use host::{Guest, ProxmoxHost, STORAGE, text};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

const WITHIN: Duration = Duration::from_secs(60);

fn zone() -> Option<Cluster> {
    let needed = [Need::Root, Need::Fuse, Need::Loop, Need::Tool("perl"), Need::Tool("hostname")];
    needs::has_all("the Proxmox plugin", &needed)
        .then(|| Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]))
}

#[test]
fn a_disk_is_grown_rolled_back_cloned_reassigned_and_destroyed() {
    let Some(cluster) = zone() else { return };
    let [one, two] = ProxmoxHost::pair(&cluster, json!({ "ashlar-zone": "a", "ashlar-copies": 2 }));
    assert_eq!(one.call_exactly(&json!(["api"])), Ok(json!([15])));
    one.call("on_add_hook", &json!([]));
    let twin = json!(["on_add_hook", "twin", { "ashlar-project": STORAGE }]);
    assert!(one.call_exactly(&twin).unwrap_err().contains("has the project pve already"));
    one.refuses("on_update_hook_full", &json!([{ "ashlar-copies": 5 }]), "could not create");
    cluster.line("volume create other.vm-100-disk-5 --size 1MiB");
    one.refuses("alloc_image", &json!([100, "raw", "vm-101-disk-0", 8]), "begins with vm-100-");
    one.refuses("free_image", &json!(["vm-100-disk-0@x"]), "is not the name of a disk");

    let disk = &one.allocate(100, 8_190);
    let guest = one.start(disk);
    assert!(guest.write(1));
    one.call("volume_snapshot", &json!([disk, "latest"]));
    one.call("volume_resize", &json!([disk, 16 << 20, 1]));
    assert_eq!((&guest.0).seek(SeekFrom::End(0)).unwrap(), 16 << 20);
    assert!(guest.write(2));
    one.call("volume_snapshot", &json!([disk, "second"]));
    assert_eq!(one.peek(disk, Some("latest")), 1);
    one.refuses("volume_snapshot_rollback", &json!([disk, "latest"]), "could not detach");
    drop(guest);
    one.refuses("volume_rollback_is_possible", &json!([disk, "third"]), "has no snapshot 'third'");
    one.call("volume_snapshot_rollback", &json!([disk, "latest"]));
    assert_eq!(one.start(disk).read(), 1);
    for snapshot in ["latest", "second", "second"] {
        one.call("volume_snapshot_delete", &json!([disk, snapshot]));
    }
    assert_eq!(cluster.json("snapshot list --local")["snapshots"], json!([]), "no undo is left");

    let template = &text(&one.call("create_base", &json!([disk]))[0]);
    assert_eq!([one.peek(template, None), two.peek(template, None)], [1, 1]);
    let clone = &text(&two.call("clone_image", &json!([template, 101]))[0]);
    assert_eq!(one.disks(), ["pve:base-100-disk-0", "pve:vm-101-disk-0"]);
    two.call("deactivate_volume", &json!([template]));
    one.call("free_image", &json!([template, 1]));
    assert_eq!(two.start(clone).read(), 1);
    assert_eq!(two.call("rename_volume", &json!([clone, 102])), json!(["pve:vm-102-disk-0"]));
    assert_eq!(two.call("volume_size_info", &json!(["vm-102-disk-0"]))[0], 16 << 20);
    assert_eq!(cluster.json("volume show pve.vm-102-disk-0")["copies_wanted"], 2);
    two.call("free_image", &json!(["vm-102-disk-0"]));
    assert_eq!(one.disks(), [""; 0]);
    assert_eq!(daemon::list(&cluster.folder().join("one")), []);
}

#[test]
fn only_a_migration_or_the_death_of_its_host_takes_a_disk_from_a_guest() {
    let Some(cluster) = zone() else { return };
    let [one, two] = ProxmoxHost::pair(&cluster, json!({}));
    let disk = &one.allocate(100, 8_192);
    let activation = &json!([disk]);
    one.own(disk);
    let guest = one.start(disk);
    two.refuses("activate_volume", activation, "no guest on this host has that disk");
    two.refuses("free_image", activation, "no guest on this host has that disk");
    two.call("deactivate_volume", activation);
    // A migration fails without any cleanup, and then an administrator moves the configuration by hand.
    drop(two.receive(disk, &one, true));
    two.own(disk);
    two.refuses("activate_volume", activation, "which has not given it up");
    let one_is_down = cluster.folder().join("one.down");
    fs::write(&one_is_down, "").unwrap();
    two.refuses("activate_volume", activation, "which is alive");
    fs::remove_file(&one_is_down).unwrap();
    assert!(guest.write(1));

    let arrived = two.receive(disk, &one, true);
    assert!(guest.write(2));
    assert_eq!(arrived.read(), 2);
    assert!(arrived.write(3) && !guest.write(4));
    one.stop(disk, guest);

    // Proxmox leaves the disk of a stopped guest active, and then migrates the guest.
    drop(arrived);
    one.own(disk);
    // The file is closed again: each program that any test starts would wait for the stopped daemon to close it.
    assert_eq!(one.start(disk).read(), 3);
    wait::for_started_programs();

    let daemon = Pid::from_raw(daemon::status(&one.attachment(disk)).unwrap().pid.cast_signed());
    kill(daemon, Signal::SIGSTOP).unwrap();
    fs::write(&one_is_down, "").unwrap();
    two.own(disk);
    let no_quorum = cluster.folder().join("no-quorum");
    fs::write(&no_quorum, "").unwrap();
    let without_quorum = two.try_call("activate_volume", activation);
    fs::remove_file(no_quorum).unwrap();
    let with_quorum = two.try_call("activate_volume", activation);
    kill(daemon, Signal::SIGCONT).unwrap();
    fs::remove_file(&one_is_down).unwrap();
    assert_eq!((without_quorum, with_quorum), (Err("no quorum\n".into()), Ok(json!([1]))));
    let restarted = two.start(disk);
    let guest = one.open(disk);
    assert!(restarted.write(5) && !guest.write(6));

    // The guest returns to the host that still has its fenced attachment.
    drop(guest);
    let returned = one.receive(disk, &two, true);
    assert_eq!(returned.read(), 5);
    assert!(returned.write(7));
    two.stop(disk, restarted);
    one.stop(disk, returned);
}

#[test]
fn a_disk_that_its_guest_only_reads_follows_a_migration() {
    let Some(cluster) = zone() else { return };
    let [one, two] = ProxmoxHost::pair(&cluster, json!({}));
    let disk = "vm-100-cloudinit";
    one.call("alloc_image", &json!([100, "raw", disk, 4_096]));
    let guest = one.start(disk);
    assert!(guest.write(1));
    let arrived = two.receive(disk, &one, false);
    one.stop(disk, guest);
    wait::until("the target to take over", WITHIN, || {
        let attachment = &cluster.json("volume show pve.vm-100-cloudinit")["attachment"];
        attachment["client_name"].as_str()?.starts_with("two").then_some(())
    });
    let returned = one.receive(disk, &two, false);
    assert_eq!([arrived.read(), returned.read()], [1, 1]);
    drop(arrived);
    two.call("deactivate_volume", &json!([disk]));
    one.stop(disk, returned);
}

#[test]
fn an_idle_guest_keeps_its_disk_whenever_its_source_detaches() {
    let Some(cluster) = zone() else { return };
    let [one, two] = ProxmoxHost::pair(&cluster, json!({}));
    let disk = &one.allocate(100, 8_192);
    let activation = &json!([disk]);
    // The source never detaches, and the guest is backed up and then returns.
    drop(one.start(disk));
    let arrived = two.receive(disk, &one, true);
    two.own(disk);
    two.call("activate_volume", activation);
    let returned = one.receive(disk, &two, true);
    assert!(arrived.write(1) && returned.write(2));
    two.stop(disk, arrived);

    // The source detaches, and is asked for the disk before the target has noticed that.
    let arrived = two.receive(disk, &one, true);
    one.stop(disk, returned);
    one.refuses("activate_volume", activation, "no guest on this host has that disk");
    assert!(arrived.write(3));
    two.stop(disk, arrived);
}

#[test]
fn the_name_of_a_snapshot_is_used_again_although_another_host_has_kept_it_mapped() {
    let Some(cluster) = zone() else { return };
    let [one, two] = ProxmoxHost::pair(&cluster, json!({}));
    let disk = &one.allocate(100, 8_192);
    let (guest, snapshot) = (one.start(disk), &json!([disk, "nightly"]));
    for byte in [1, 2] {
        assert!(guest.write(byte));
        one.call("volume_snapshot_delete", snapshot);
        one.call("volume_snapshot", snapshot);
        let device = text(&two.call("map_volume", snapshot)[0]);
        assert_eq!(Guest(File::open(device).unwrap()).read(), byte);
    }
    two.call("deactivate_volume", &json!([disk]));
    assert_eq!(daemon::list(&cluster.folder().join("two")), []);
    one.stop(disk, guest);
}

#[test]
fn an_encrypted_container_disk_is_a_block_device_and_travels_as_a_stream() {
    let Some(cluster) = zone() else { return };
    let [one, _] = ProxmoxHost::pair(&cluster, json!({ "ashlar-encrypted": 1 }));
    let disk = &one.allocate(100, 8_192);
    assert_eq!(cluster.json("volume show pve.vm-100-disk-0")["encrypted"], true);
    let device = text(&one.call("map_volume", &json!([disk]))[0]);
    assert_eq!(one.call("map_volume", &json!([disk]))[0], device);
    let container = Guest(File::options().read(true).write(true).open(device).unwrap());
    assert!(container.write(9));
    container.0.sync_all().unwrap();
    one.call("volume_resize", &json!([disk, 9 << 20, 0]));
    assert_eq!((&container.0).seek(SeekFrom::End(0)).unwrap(), 9 << 20);
    one.refuses("deactivate_volume", &json!([disk]), "could not detach");
    drop(container);

    let path = cluster.folder().join("stream");
    let stream = |mode| json!({ "mode": mode, "path": path });
    one.call("deactivate_volume", &json!([disk]));
    one.call("volume_export", &json!([stream(">"), disk, "raw+size"]));
    assert_eq!(cluster.json("volume show pve.vm-100-disk-0")["attachment"], json!(null));
    let import = |may_rename| json!([stream("<"), disk, "raw+size", null, null, 0, may_rename]);
    one.refuses("volume_import", &import(0), "exists already");
    assert_eq!(one.call("volume_import", &import(1)), json!(["pve:vm-100-disk-1"]));
    let copy = one.start("vm-100-disk-1");
    assert_eq!((copy.read(), copy.0.metadata().unwrap().len()), (9, 9 << 20));
    one.stop("vm-100-disk-1", copy);
    File::options().write(true).open(&path).unwrap().set_len(5 << 20).unwrap();
    one.refuses("volume_import", &import(1), "has ended early");
    assert_eq!(one.disks(), ["pve:vm-100-disk-0", "pve:vm-100-disk-1"]);
}

#[test]
fn status_follows_the_quota_and_gives_up_without_a_control_plane_while_guests_run() {
    let Some(cluster) = zone() else { return };
    let [one, _] = ProxmoxHost::pair(&cluster, json!({}));
    let disk = &one.allocate(100, 8_192);
    let guest = one.start(disk);
    let allocated = cluster.json("capacity show")["zones"][0]["allocated_bytes"].as_u64().unwrap();
    assert_eq!(one.call("status", &json!([]))[2], allocated / 3);
    cluster.line("quota set pve --size 32MiB");
    assert_eq!(one.call("status", &json!([])), json!([32 << 20, 24 << 20, 8 << 20, 1]));
    let too_large = json!([100, "raw", "vm-100-disk-1", 32_768]);
    one.refuses("alloc_image", &too_large, "quota");
    cluster.line("quota set pve --size 1TiB");
    cluster.configure("node-1", "capacity_bytes", 1 << 30);
    cluster.line("dev stop node-1");
    cluster.line("dev start node-1");
    wait::until("a smaller host", WITHIN, || {
        let nodes = cluster.status()?["nodes"].clone();
        nodes.as_array()?.iter().any(|node| node["capacity_bytes"] == 1 << 30).then_some(())
    });
    cluster.wait_whole(WITHIN);
    let free = one.call("status", &json!([]))[1].as_u64().unwrap();
    assert!(
        free < 1 << 30,
        "each disk needs the smallest host, but {free} bytes are shown as free"
    );

    cluster.signal("member-1", Signal::SIGSTOP);
    let answers = ["status", "list_images"].map(|method| one.try_call(method, &json!([])));
    let activated = one.try_call("activate_volume", &json!([disk]));
    let is_written = guest.write(1);
    cluster.signal("member-1", Signal::SIGCONT);
    for answer in answers {
        assert!(
            answer.as_ref().is_err_and(|error| error.contains("ashlar could not")),
            "{answer:?}"
        );
    }
    assert_eq!((activated, is_written), (Ok(json!([1])), true));
    one.stop(disk, guest);
}

#[test]
fn blocked_writes_keep_a_disk_from_its_deletion_only_while_their_guest_lives() {
    let Some(cluster) = zone() else { return };
    let [one, _] = ProxmoxHost::pair(&cluster, json!({}));
    let disk = &one.allocate(100, 8_192);
    assert!(one.start(disk).write(1));
    cluster.line("dev kill node-2 node-3");
    let attachment = one.attachment(disk);
    let target = format!("of={}", attachment.join("fuse/volume").display());
    let mut guest = Command::new("dd");
    let mut guest = guest.args(["if=/dev/zero", &target, "bs=4k", "conv=notrunc"]).spawn().unwrap();
    wait::until("a blocked write", WITHIN, || {
        (daemon::status(&attachment).ok()?.waiting_millis > 2_000).then_some(())
    });
    let while_alive = one.try_call("free_image", &json!([disk]));
    guest.kill().unwrap();
    assert!(while_alive.is_err_and(|error| error.contains("could not detach")));
    one.call("free_image", &json!([disk]));
    guest.wait().unwrap();
    assert_eq!(one.disks(), [""; 0]);
}
