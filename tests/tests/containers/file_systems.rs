//! Journals that were not replayed, and damage.

use super::*;

fn reader(node: &Plugin, id: &str, kind: &str) -> StageRequest {
    StageRequest { capability: Some(in_mode(kind, 3)), ..node.stage(id, kind) }
}

#[test]
fn readers_of_a_restored_snapshot_see_all_synced_files_and_those_of_a_volume_in_use_are_refused() {
    let Some(cluster) = zone() else { return };
    let (one, two) = (Plugin::csi(&cluster, "one"), Plugin::csi(&cluster, "two"));
    for kind in ["ext4", "xfs"] {
        let id = one.create(volume(kind, 300, kind, &[])).volume_id;
        let folder = one.publish(&id, kind, false);
        (0..20).for_each(|n| write(&folder.join(n.to_string()), "synced").unwrap());
        let (source, capabilities) = (one.snapshot(&id), vec![in_mode(kind, 3)]);
        let copy = CreateVolumeRequest {
            source,
            capabilities,
            ..volume(&format!("{kind}-copy"), 301, kind, &[])
        };
        let copy = one.create(copy).volume_id;
        for node in [&one, &two] {
            let seen = node.publish_as(reader(node, &copy, kind), true);
            let has = |n: &u32| fs::read(seen.join(n.to_string())).is_ok_and(|it| it == b"synced");
            assert_eq!((0..20).filter(has).count(), 20, "{kind}");
        }
        assert!(!is_attached(&cluster, &copy));
        let refusal =
            two.call::<Empty>("Node/NodeStageVolume", reader(&two, &id, kind)).unwrap_err();
        assert!(refusal.message().contains("journal"), "{refusal}");
        write(&folder.join("later"), "still its writer").unwrap();
    }
}

#[test]
fn a_reader_is_staged_again_after_a_reboot_while_the_control_plane_is_away() {
    let Some(cluster) = zone() else { return };
    let mut command = cluster.command();
    command.env("ASHLAR_HOST_ZONE", "a");
    let node = Plugin::start_as(command, &cluster, "one", "csi --node-name one");
    let id = node.create(volume("db", 16, "", &[])).volume_id;
    write(&node.publish(&id, "", false).join("file"), "kept").unwrap();
    node.unpublish(&id);
    let stage = reader(&node, &id, "");
    node.call::<Empty>("Node/NodeStageVolume", stage.clone()).unwrap();
    cut_power(&cluster.folder().join("one").join(&id));
    cluster.line("dev stop member-1");
    node.call::<Empty>("Node/NodeStageVolume", stage.clone()).unwrap();
    assert_eq!(fs::read_to_string(Path::new(&stage.staging_path).join("file")).unwrap(), "kept");
}

/// Runs a program on the file of the volume `csi-db`.
fn on_file(cluster: &Cluster, program: &str, arguments: &[&str]) {
    cluster.line("attach csi-db");
    Command::new(program).args(arguments).arg(cluster.fuse_file("csi-db")).output().unwrap();
    cluster.line("detach csi-db");
}

#[test]
fn a_damaged_ext4_is_repaired_before_a_writable_mount_or_refused_with_the_commands() {
    let Some(cluster) = zone() else { return };
    let node = Plugin::csi(&cluster, "one");
    let id = node.create(volume("db", 16, "", &[])).volume_id;
    let folder = node.publish(&id, "", false);
    write(&folder.join("file"), "kept").unwrap();
    node.unpublish(&id);
    let generation = || cluster.json("volume show csi-db")["generation"].clone();
    let (before, mut mistyped) = (generation(), reader(&node, &id, ""));
    mistyped.capability.as_mut().unwrap().mount.as_mut().unwrap().mount_flags =
        vec!["nosiud".into()];
    node.refusal("Node/NodeStageVolume", mistyped);
    assert_eq!(generation(), before, "a wrong option is no reason for a replay");
    let damage = |how| on_file(&cluster, "debugfs", &["-w", "-R", how]);
    let mount = || {
        let text = fs::read_to_string(node.publish(&id, "", false).join("file"));
        assert_eq!(text.unwrap(), "kept");
    };
    damage("ssv state 3");
    damage("set_bg 0 checksum 1");
    mount();
    let condition = || node.statistics(&id, &folder).condition.unwrap().message;
    assert_eq!(condition(), "ok");
    let device = ashlar_env::mounts::at(&folder).unwrap().source;
    let trigger =
        Path::new("/sys/fs/ext4").join(device.file_name().unwrap()).join("trigger_fs_error");
    fs::write(trigger, "test").unwrap();
    wait::until("word of the error", WITHIN, || condition().contains("has errors").then_some(()));
    node.unpublish(&id);
    mount();
    assert_eq!(condition(), "ok");
    node.unpublish(&id);

    damage("unlink lost+found");
    damage("ssv state 3");
    let read = node.publish_as(reader(&node, &id, ""), true);
    assert!(node.statistics(&id, &read).condition.unwrap().abnormal);
    node.unpublish(&id);
    cluster.refuses(&format!("mount csi-db {}", folder.display()), "`e2fsck -f ");
    for more in [&[][..], &["feature needs_recovery", "zap_block -f <8> 0"]] {
        more.iter().for_each(|how| damage(how));
        let refusal = node.call::<Empty>("Node/NodeStageVolume", node.stage(&id, "")).unwrap_err();
        assert!(refusal.message().contains("`e2fsck -f "), "{refusal}");
        on_file(&cluster, "e2fsck", &["-fy"]);
    }
    mount();
}

#[test]
fn a_file_system_that_has_shut_down_is_mounted_again_for_the_next_pod() {
    let Some(cluster) = zone() else { return };
    let node = Plugin::csi(&cluster, "one");
    let id = node.create(volume("db", 300, "xfs", &[])).volume_id;
    let (folder, publish) =
        (node.publish(&id, "xfs", false), publication(node.stage(&id, "xfs"), false));
    assert!(
        Command::new("xfs_io").args(["-xc", "shutdown"]).arg(&folder).status().unwrap().success()
    );
    assert!(node.statistics(&id, &folder).condition.unwrap().abnormal);
    assert_eq!(node.refusal("Node/NodePublishVolume", publish.clone()), Code::FailedPrecondition);
    node.twice::<Empty>(
        "Node/NodeUnpublishVolume",
        VolumeAtPath { volume_id: id, path: publish.target_path.clone() },
    );
    node.twice::<Empty>("Node/NodePublishVolume", publish);
    write(&folder.join("file"), "works").unwrap();
}

#[test]
fn a_node_refuses_a_plain_volume_whose_class_is_encrypted_and_a_class_may_name_its_file_system() {
    let Some(cluster) = zone() else { return };
    let node = Plugin::csi(&cluster, "one");
    let id = node.create(volume("db", 16, "ext4", &[("fsType", "ext4")])).volume_id;
    let context = [("encrypted".into(), "true".into())].into();
    let refusal =
        node.call::<Empty>("Node/NodeStageVolume", StageRequest { context, ..node.stage(&id, "") });
    assert!(refusal.unwrap_err().message().contains("NOT_ENCRYPTED"));
    assert!(!is_attached(&cluster, &id));
}
