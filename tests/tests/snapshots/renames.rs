//! What names mean after `volume rename`.

use super::*;
use ashlar_client::daemon;
use ashlar_tests::needs::{self, Need};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::os::unix::fs::FileExt;

/// Creates a detached volume that is filled with this byte.
fn filled(cluster: &Cluster, name: &str, byte: u8, options: &str) {
    let image = cluster.folder().join(format!("image-{byte}"));
    fs::write(&image, vec![byte; 1 << 20]).unwrap();
    cluster.line(format!("volume import {} --name {name} {options}", image.display()).trim_end());
}

/// The first byte of what an export command gives.
fn content(cluster: &Cluster, export: &str) -> u8 {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("image");
    cluster.line(&format!("{export} {}", file.display()));
    fs::read(file).unwrap()[0]
}

fn run(cluster: &Cluster, lines: &[&str]) {
    lines.iter().for_each(|line| drop(cluster.line(line)));
}

#[test]
fn snapshots_clones_and_schedules_follow_a_rename_and_the_old_name_only_reads_backups() {
    let cluster = small_zone();
    filled(&cluster, "shop.old", 1, "");
    run(
        &cluster,
        &[
            "snapshot create shop.old --name friday",
            "snapshot create shop.old --local --name near",
            "volume clone --linked shop.old@near shop.clone",
            "snapshot schedule set shop.daily shop.old --local --every 1d --keep 2",
            "quota set shop --volumes 2",
            "volume rename shop.old shop.new",
        ],
    );
    for export in ["snapshot export shop.new@friday", "snapshot export shop.new@near"] {
        assert_eq!(content(&cluster, export), 1);
    }
    assert_eq!(content(&cluster, "volume export shop.clone"), 1);
    for list in ["snapshot list", "snapshot list shop.new", "snapshot list shop.old"] {
        assert!(cluster.line(list).contains("shop.new@friday"), "{list}");
    }
    assert!(cluster.line("snapshot schedule list").contains("shop.new"));
    assert!(cluster.line("events").contains("shop.old was renamed to shop.new"));
    cluster.refuses("volume create shop.old --size 1MiB", "QUOTA_EXCEEDED");
    cluster.line("quota set shop --volumes 3");

    let check_old_name = || {
        assert!(
            refused(&cluster, "snapshot show shop.old@friday", 0).contains("named shop.new now")
        );
        refused(&cluster, "snapshot show shop.old@near", 3);
        for line in ["snapshot delete shop.old@friday --purge", "volume revert shop.old@friday"] {
            assert!(refused(&cluster, line, 4).contains("shop.new"));
        }
    };
    check_old_name();
    filled(&cluster, "shop.old", 2, "");
    check_old_name();
    cluster.line("snapshot create shop.old --name friday");
    assert_eq!(content(&cluster, "snapshot export shop.old@friday"), 2);
    cluster.line("snapshot delete shop.old@friday --purge");
    cluster.line("volume revert shop.new@friday");
    assert_eq!(content(&cluster, "volume export shop.new"), 1);
    cluster.line("snapshot delete shop.new@friday");
}

#[test]
fn two_volumes_that_swap_their_names_keep_their_backups() {
    let cluster = small_zone();
    filled(&cluster, "blue", 1, "");
    filled(&cluster, "green", 2, "");
    run(
        &cluster,
        &[
            "group set pair blue green",
            "group snapshot pair --name friday",
            "volume rename blue spare",
            "volume rename green blue",
            "volume rename spare green",
        ],
    );
    cluster.line("group restore pair@friday --suffix -back --wait");
    let restored = json(&cluster, "group restore blue@friday --suffix -again --wait");
    assert_eq!(restored["group"], "blue-again");
    for volume in restored["volumes"].as_array().unwrap() {
        let shown = json(&cluster, &format!("volume show {}", volume["id"].as_str().unwrap()));
        assert_eq!(shown["name"], volume["name"]);
    }
    for (name, byte) in [("blue", 2), ("green", 1)] {
        assert_eq!(content(&cluster, &format!("snapshot export {name}@friday")), byte);
        assert_eq!(content(&cluster, &format!("snapshot export {name}@latest")), byte);
        assert_eq!(content(&cluster, &format!("volume export {name}-back")), byte);
        assert_eq!(content(&cluster, &format!("volume export {name}-again")), byte);
    }
}

#[test]
fn a_backup_goes_by_the_new_name_while_its_zone_is_down() {
    let cluster =
        Cluster::start_region(&["--zones", "2", "--members", "1", "--nodes", "3", "--no-mount"]);
    filled(&cluster, "old", 1, "--zone a");
    run(&cluster, &["snapshot create a/old --name friday", "volume rename a/old renamed"]);
    wait::until("the repository to know the new name", WITHIN, || {
        let mut zones = fs::read_dir(cluster.folder().join("snapshots/zones")).ok()?.flatten();
        let has_name = |bytes: Vec<u8>| bytes.windows(7).any(|part| part == b"renamed");
        zones.any(|zone| fs::read(zone.path()).is_ok_and(has_name)).then_some(())
    });
    cluster.line("dev kill a-member-1");
    assert_eq!(json(&cluster, "snapshot show a/renamed@friday --timeout 20")["name"], "friday");
    let refusal = refused(&cluster, "snapshot delete a/old@friday --timeout 20", 4);
    assert!(refusal.contains("named renamed now"), "{refusal}");
}

#[test]
fn a_reader_keeps_its_renamed_volume_and_a_host_expects_encryption_under_the_new_name() {
    if !needs::has_all("readers of renamed volumes", &[Need::Root, Need::Fuse]) {
        return;
    }
    let cluster = small_zone();
    filled(&cluster, "old", 1, "");
    let reader = json(&cluster, "attach old --read-only");
    let path = std::path::Path::new(reader["fuse_file"].as_str().unwrap());
    let file = fs::File::open(path).unwrap();
    cluster.line("volume rename old new");
    filled(&cluster, "old", 2, "");
    let pid = u32::try_from(reader["pid"].as_u64().unwrap()).unwrap();
    let signal =
        if reader["held_by"]["after_crash"] == true { Signal::SIGKILL } else { Signal::SIGTERM };
    kill(Pid::from_raw(pid.cast_signed()), signal).unwrap();
    wait::until("the next daemon", WITHIN, || {
        daemon::status(path.ancestors().nth(2)?).ok().filter(|next| next.pid != pid)
    });
    let mut byte = [0];
    file.read_exact_at(&mut byte, 0).unwrap();
    assert_eq!(byte, [1]);
    cluster.refuses("attach old --read-only", "has been renamed to new");
    let place = cluster.folder().join("mounted");
    cluster
        .refuses(&format!("mount old {} --read-only", place.display()), "has been renamed to new");
    drop(file);
    let writer = VolumeLoad::attach(&cluster, "old");
    assert!(refused(&cluster, "detach old --force", 0).contains("old is still attached"));
    drop(writer);

    filled(&cluster, "vault", 3, "--encrypted");
    let id = json(&cluster, "volume show vault")["id"].as_str().unwrap().to_owned();
    run(&cluster, &["attach vault", "detach vault", &format!("volume rename {id} safe")]);
    assert_eq!(content(&cluster, "volume export safe"), 3);
    run(&cluster, &["volume delete safe", "volume rename new safe"]);
    cluster.refuses("attach safe", "NOT_ENCRYPTED");
}
