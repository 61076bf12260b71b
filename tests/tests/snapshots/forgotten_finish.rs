//! The control plane comes back from a backup that was taken while a volume was being restored.

use super::*;
use crate::salvage::{is_all, read, write};
use std::os::unix::fs::FileExt;

/// Restores `db` as `w`, and backs up the control plane before the end. Returns the file of `w`, which is attached.
fn restore_past_a_backup(cluster: &Cluster) -> std::path::PathBuf {
    volume(cluster, "db", "8MiB").write(whole(0..8), 2, 1);
    take(cluster, "db --name first");
    let packs = data_files(&cluster.folder().join("snapshots"));
    let pack = packs.iter().max_by_key(|file| file.metadata().unwrap().len()).unwrap();
    let aside = cluster.folder().join("aside");
    fs::rename(pack, &aside).unwrap();
    json(cluster, "volume create w --from-snapshot db@first");
    json(cluster, "attach w");
    json(cluster, &format!("controlplane backup {}/backup", cluster.folder().display()));
    fs::rename(aside, pack).unwrap();
    await_finish(cluster);
    cluster.fuse_file("w")
}

fn await_finish(cluster: &Cluster) {
    wait::until("the restore to have finished", WITHIN, || {
        let (code, shown, _) = cluster.ashlar(&["volume", "show", "w"]);
        (code == 0 && !shown.contains("restoring from")).then_some(())
    });
}

fn lose_the_control_plane(cluster: &Cluster) {
    let folder = cluster.folder().display().to_string();
    cluster.line("dev stop member-1");
    fs::remove_dir_all(format!("{folder}/data/member-1")).unwrap();
    cluster.line(&format!(
        "controlplane restore {folder}/backup --config {folder}/config/member-1.toml"
    ));
    cluster.line("dev start member-1");
    cluster.wait_whole(WITHIN);
    // The old operation runs again. Releases without a hold do not know the command.
    drop(cluster.answer(&["controlplane", "resume"]));
}

fn start() -> Option<Cluster> {
    let is_possible = ashlar_tests::needs::has_all("a restore", &[ashlar_tests::needs::Need::Fuse]);
    is_possible.then(|| Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]))
}

#[test]
fn data_where_the_bitmap_was_does_not_bring_the_snapshot_back() {
    let Some(cluster) = start() else { return };
    let file = restore_past_a_backup(&cluster);
    json(&cluster, "volume grow w 16MiB --wait");
    wait::until("the client to see the growth", WITHIN, || {
        (file.metadata().unwrap().len() == 16 * MIB).then_some(())
    });
    write(&file, 0, 0x22);
    // It looks like the bitmap of eight absent parts.
    fs::File::options().write(true).open(&file).unwrap().write_all_at(&[0xff], 8 * MIB).unwrap();
    json(&cluster, "detach w");
    lose_the_control_plane(&cluster);

    let image = cluster.folder().join("image");
    if cluster.ashlar(&["snapshot", "create", "w", "--no-recut"]).0 == 0 {
        json(&cluster, &format!("snapshot export w@latest {}", image.display()));
        assert!(is_all(&fs::read(&image).unwrap()[..4_096], 0x22), "in the snapshot");
    }
    json(&cluster, "attach w --force");
    await_finish(&cluster);
    assert!(is_all(&read(&cluster.fuse_file("w"), 0), 0x22));
    json(&cluster, "detach w");
}

#[test]
fn a_client_tells_the_zone_again_that_its_restore_has_finished() {
    let Some(cluster) = start() else { return };
    let file = restore_past_a_backup(&cluster);
    write(&file, 0, 0x22);
    json(&cluster, "snapshot delete db@first --purge");
    lose_the_control_plane(&cluster);
    await_finish(&cluster);
    assert_eq!(take(&cluster, "w")["grade"], "consistent");
    assert!(is_all(&read(&file, 0), 0x22));
    json(&cluster, "detach w");
}
