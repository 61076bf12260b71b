//! A full zone of three gets more disks, and stores give space back.

use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::load::{self, MIB, VolumeLoad};
use ashlar_tests::needs::{self, Need};
use ashlar_tests::wait;
use nix::fcntl::posix_fallocate;

use super::WITHIN;

fn file_of(cluster: &Cluster, pattern: &str) -> PathBuf {
    let found = Command::new("find").arg(cluster.folder()).args(["-path", pattern]).output();
    let found = String::from_utf8(found.unwrap().stdout).unwrap();
    found.lines().next().unwrap().into()
}

fn taken_mibs(file: &Path) -> u64 {
    std::fs::metadata(file).unwrap().blocks() * 512 / MIB
}

/// Waits until most of a deleted GiB is gone from a file that took `full` MiB.
fn await_return(file: &Path, full: u64) {
    wait::until_ok("the space to return", WITHIN, || match taken_mibs(file) {
        taken if taken + 700 < full => Ok(()),
        taken => Err(format!("{taken} of {full} MiB")),
    });
}

#[test]
fn a_second_store_in_each_of_three_nodes_relieves_a_full_zone() {
    let cluster = Cluster::start(&["--no-mount", "--small", "--members", "1", "--nodes", "3"]);
    cluster.line("volume delete demo --force --wait");
    cluster.line("capacity overcommit 3");
    // Three hosts have none to rebuild on, so this must not keep volumes from being created.
    cluster.line("capacity require --lose 1");
    cluster.line("volume create v --size 192MiB --chunk-size 16MiB --wait");
    let volume = VolumeLoad::attach(&cluster, "v");
    let writes = std::thread::spawn(move || {
        volume.write(load::last_blocks(0..192), 2, 1);
        volume
    });
    cluster.await_health("at the write limit", true);
    for node in ["node-1", "node-2", "node-3"] {
        cluster.add_store(node);
        cluster.line(&format!("dev stop {node}"));
        cluster.line(&format!("dev start {node}"));
    }
    wait::until("the writes to end", WITHIN, || writes.is_finished().then_some(()));
    let volume = writes.join().unwrap();
    cluster.wait_whole(WITHIN);
    cluster.line("dev kill node-1");
    volume.assert_content();
}

/// The others take writes while a node is off to get its disk. Its old store cannot hold what it has missed.
#[test]
fn a_node_that_was_off_for_its_second_store_catches_up_on_that_store() {
    let cluster = Cluster::start(&["--no-mount", "--small", "--members", "1", "--nodes", "3"]);
    cluster.line("volume delete demo --force --wait");
    cluster.line("capacity overcommit 3");
    for node in ["node-1", "node-2"] {
        cluster.add_store(node);
        cluster.line(&format!("dev stop {node}"));
        cluster.line(&format!("dev start {node}"));
    }
    cluster.await_health("ZONE_NODES_UP", false);
    cluster.line("volume create v --size 192MiB --chunk-size 16MiB --wait");
    let volume = VolumeLoad::attach(&cluster, "v");
    let write_to_each_chunk = |mibs: Range<u64>| {
        volume.write(load::whole(0..192).filter(|it| mibs.contains(&(it.start / MIB % 16))), 2, 1)
    };
    write_to_each_chunk(0..9);
    cluster.wait_whole(WITHIN);
    cluster.line("dev stop node-3");
    write_to_each_chunk(9..14);
    // The node has to report its full store before all that it has missed is copied.
    cluster.line("remirror limit --copy-rate 24MiB");
    cluster.add_store("node-3");
    cluster.line("dev start node-3");
    cluster.wait_whole(WITHIN);
    write_to_each_chunk(14..16);
    cluster.wait_whole(WITHIN);
    cluster.line("dev kill node-1");
    volume.assert_content();
}

#[test]
fn a_store_returns_the_space_of_a_deleted_volume_and_takes_it_back() {
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    let data = file_of(&cluster, "*node-1/*/data");
    let fill = |name: &str, mibs: u64| {
        cluster.line(&format!("volume create {name} --size {mibs}MiB --wait"));
        let volume = VolumeLoad::attach(&cluster, name);
        volume.write(load::last_blocks(0..mibs), 8, 1);
        volume
    };
    // The volume that stays lies behind the other, so the file cannot just be cut.
    let (_first, kept) = (fill("first", 1_024), fill("kept", 64));
    let full = taken_mibs(&data);
    cluster.line("volume delete first --force --wait");
    await_return(&data, full);
    // A new process has to find out which slots are holes.
    let length = std::fs::metadata(&data).unwrap().len();
    cluster.kill("node-1");
    cluster.wait_whole(WITHIN);
    let again = fill("again", 768);
    wait::until("every slot to have its space", WITHIN, || {
        (taken_mibs(&data) >= 768 + 64).then_some(())
    });
    assert_eq!(std::fs::metadata(&data).unwrap().len(), length, "the file grew beside its holes");
    cluster.wait_whole(WITHIN);
    cluster.line("dev kill node-2");
    kept.assert_content();
    again.assert_content();
}

#[test]
fn a_store_that_restarts_returns_the_space_that_was_freed_before() {
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    let data = file_of(&cluster, "*node-1/*/data");
    cluster.line("volume create v --size 1GiB --wait");
    VolumeLoad::attach(&cluster, "v").write(load::last_blocks(0..1_024), 8, 1);
    let full = taken_mibs(&data);
    cluster.line("volume delete v --force --wait");
    cluster.kill("node-1");
    await_return(&data, full);
}

fn run(program: &str, arguments: &[&str], path: &Path) {
    assert!(Command::new(program).args(arguments).arg(path).status().unwrap().success());
}

/// Takes all but 4 MiB of the file system for a file that is not the store's.
fn fill_file_system(foreign: &Path) {
    let file = std::fs::File::options().create(true).append(true).open(foreign).unwrap();
    // The store may take or return space meanwhile.
    wait::until_ok("the file system to be full", WITHIN, || {
        let disk = nix::sys::statvfs::fstatvfs(&file).unwrap();
        let bytes = (disk.blocks_available() * disk.fragment_size()).saturating_sub(4 * MIB);
        let end = file.metadata().unwrap().len().cast_signed();
        match bytes {
            0 => Ok(()),
            _ => posix_fallocate(&file, end, bytes.cast_signed()).map_err(|why| why.to_string()),
        }
    });
}

/// Returns the zone, and the folder on which its only store's file system is mounted.
fn one_node_on_xfs() -> (Cluster, PathBuf) {
    let mut cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "1"]);
    cluster.stop();
    std::fs::remove_dir_all(cluster.folder()).unwrap();
    let (disk, image) =
        (cluster.folder().join("data/node-1/store"), cluster.folder().join("image"));
    std::fs::create_dir_all(&disk).unwrap();
    std::fs::File::create(&image).unwrap().set_len(1_400 * MIB).unwrap();
    run("mkfs.xfs", &["-q"], &image);
    run("mount", &["-o", "loop", image.to_str().unwrap()], &disk);
    cluster.start_again();
    (cluster, disk)
}

fn single_replica(cluster: &Cluster, name: &str, mibs: u64) -> VolumeLoad {
    cluster.line(&format!("volume create {name} --size {mibs}MiB --copies 1 --wait"));
    VolumeLoad::attach(cluster, name)
}

/// XFS refuses to allocate even a range that has its space, unless as much again is free.
#[test]
fn a_store_on_a_full_xfs_starts_and_serves_whether_or_not_it_has_returned_space() {
    if !needs::has_all("full XFS", &[Need::Root, Need::Loop, Need::Tool("mkfs.xfs")]) {
        return;
    }
    let (cluster, disk) = one_node_on_xfs();
    let (data, foreign) = (disk.join("data"), disk.join("foreign"));
    let volume = |name: &str, mibs: u64| single_replica(&cluster, name, mibs);
    let restart = || ["stop", "start"].map(|verb| cluster.line(&format!("dev {verb} node-1")));
    let (kept, large, new) = (volume("kept", 16), volume("large", 768), volume("new", 512));
    kept.write(load::whole(0..8), 2, 1);
    fill_file_system(&foreign);
    restart();
    kept.write(load::whole(8..16), 2, 1);
    std::fs::remove_file(&foreign).unwrap();

    large.write(load::last_blocks(0..768), 8, 1);
    let full = taken_mibs(&data);
    cluster.line("volume delete large --force --wait");
    wait::until("the space to return", WITHIN, || (taken_mibs(&data) + 600 < full).then_some(()));
    fill_file_system(&foreign);
    let writes = std::thread::spawn(move || {
        new.write(load::last_blocks(0..512), 8, 1);
        new.assert_content();
    });
    cluster.await_health("out of space", true);
    kept.write(load::last_blocks(0..16), 2, 2);
    restart();
    kept.assert_content();
    std::fs::remove_file(&foreign).unwrap();
    wait::until("the writes to end", WITHIN, || writes.is_finished().then_some(()));
    writes.join().unwrap();
}

/// The free slots that have their space hold the content of the journal at the next checkpoint, and the store's reserve.
#[test]
fn a_store_with_holes_keeps_its_free_space_when_it_restarts_beside_a_file_that_takes_all() {
    if !needs::has_all("full XFS", &[Need::Root, Need::Loop, Need::Tool("mkfs.xfs")]) {
        return;
    }
    let (cluster, disk) = one_node_on_xfs();
    let (data, foreign) = (disk.join("data"), disk.join("foreign"));
    // The writes below may fill the file system for a moment, and the zone then creates no volume until it hears otherwise.
    let new = single_replica(&cluster, "new", 48);
    single_replica(&cluster, "large", 768).write(load::last_blocks(0..768), 8, 1);
    let full = taken_mibs(&data);
    cluster.line("volume delete large --force --wait");
    wait::until("the space to return", WITHIN, || (taken_mibs(&data) + 600 < full).then_some(()));
    fill_file_system(&foreign);
    new.write(load::last_blocks(0..24), 8, 1);
    cluster.line("dev kill node-1");
    cluster.line("dev start node-1");
    let writes = std::thread::spawn(move || {
        new.write(load::last_blocks(24..48), 8, 1);
        new.assert_content();
    });
    let mut least = taken_mibs(&data);
    wait::until("the writes to end", WITHIN, || {
        fill_file_system(&foreign);
        least = least.min(taken_mibs(&data));
        writes.is_finished().then_some(())
    });
    writes.join().unwrap();
    assert!(least >= 144, "the store has given its reserve away, and took only {least} MiB");
}
