//! Volumes that hold disk images created elsewhere.

use super::*;
use std::os::unix::fs::FileExt;

/// Writes a file system with 1 KiB blocks at this offset of the volume.
fn put_file_system(fixture: &MountFixture, at: u64, size_bytes: u64) {
    let image = fixture.path("image");
    std::fs::File::create(&image).unwrap().set_len(size_bytes).unwrap();
    run(Command::new("mkfs.ext4").args(["-q", "-F", "-b", "1024"]).arg(&image));
    let volume = std::fs::File::options().write(true).open(fixture.file()).unwrap();
    volume.write_all_at(&std::fs::read(&image).unwrap(), at).unwrap();
    volume.sync_all().unwrap();
}

#[test]
#[ignore = "slow"]
fn a_file_system_with_blocks_smaller_than_those_of_a_volume_is_mounted() {
    if !(may_mount() && have(&["mkfs.ext4", "fsck.ext4"])) {
        return;
    }
    let fixture = MountFixture::new(32 << 20);
    let dir = fixture.path("mnt");
    put_file_system(&fixture, 0, 32 << 20);
    mount_volume(&fixture.file(), &dir, None, false).unwrap();
    fill(&dir);
    mount::unmount(&dir).unwrap();
    run(Command::new("fsck.ext4").args(["-f", "-n"]).arg(fixture.file()));
    mount_volume(&fixture.file(), &dir, None, true).unwrap();
    compare(&dir);
}

/// A sector with a partition table of one entry.
fn table(start: u32, sectors: u32) -> [u8; 512] {
    let mut sector = [0; 512];
    sector[450] = 0x83;
    sector[454..458].copy_from_slice(&start.to_le_bytes());
    sector[458..462].copy_from_slice(&sectors.to_le_bytes());
    sector[510..].copy_from_slice(b"\x55\xaa");
    sector
}

#[test]
fn a_partition_is_mounted_and_a_whole_disk_refused_with_a_list() {
    if !(may_mount() && have(&["mkfs.ext4"])) {
        return;
    }
    let fixture = MountFixture::new(48 << 20);
    let (file, dir) = (fixture.file(), fixture.path("mnt"));
    // The offset that old partitioning tools use, which is not aligned to the volume's blocks.
    put_file_system(&fixture, 63 * 512, 32 << 20);
    let put_table = |start, sectors| {
        let volume = std::fs::File::options().write(true).open(&file).unwrap();
        volume.write_all_at(&table(start, sectors), 0).unwrap();
    };
    put_table(63, 32 << 11);
    let refused = mount_volume(&file, &dir, None, false).unwrap_err();
    assert!(refused.to_string().contains("(1: 32 MiB, Linux)"), "{refused}");
    let within = std::time::Duration::from_secs(10);
    let refused = mount::mount_partition(within, &file, &dir, 2, false).unwrap_err();
    assert!(matches!(refused, MountFailure::NoPartition { number: 2, .. }), "{refused}");
    put_table(33 << 11, 2048);
    let refused = mount::mount_partition(within, &file, &dir, 1, false).unwrap_err().to_string();
    assert!(refused.starts_with("partition 1 contains no known file system"), "{refused}");
    put_table(63, 32 << 11);
    let mounted = mount::mount_partition(within, &file, &dir, 1, false).unwrap();
    assert_eq!(mount::find(&dir), Some(mounted));
    assert_eq!(mount::mounts_of(&file), std::slice::from_ref(&dir));
    fill(&dir);
    mount::unmount(&dir).unwrap();
    mount::mount_partition(within, &file, &dir, 1, true).unwrap();
    compare(&dir);
    let mut start = [0; 512];
    std::fs::File::open(&file).unwrap().read_exact_at(&mut start, 0).unwrap();
    assert_eq!(start, table(63, 32 << 11));
}

#[test]
#[ignore = "slow"]
fn a_copy_of_an_xfs_is_mounted_beside_its_original() {
    if !(may_mount() && have(&["mkfs.xfs"])) {
        return;
    }
    const PIECE: usize = 1 << 20;
    let size = 320 << 20;
    let original = MountFixture::new(size);
    let copy = MountFixture::new(size);
    let dirs = [original.path("mnt"), copy.path("mnt")];
    mount_volume(&original.file(), &dirs[0], Some(FileSystem::Xfs.into()), false).unwrap();
    fill(&dirs[0]);
    mount::unmount(&dirs[0]).unwrap();
    let from = std::fs::File::open(original.file()).unwrap();
    let to = std::fs::File::options().write(true).open(copy.file()).unwrap();
    let mut piece = vec![0; PIECE];
    for at in (0..size).step_by(PIECE) {
        from.read_exact_at(&mut piece, at).unwrap();
        if piece.iter().any(|byte| *byte != 0) {
            to.write_all_at(&piece, at).unwrap();
        }
    }
    drop((from, to));
    mount_volume(&original.file(), &dirs[0], None, false).unwrap();
    mount_volume(&copy.file(), &dirs[1], None, false).unwrap();
    std::fs::remove_dir_all(dirs[0].join("d1")).unwrap();
    compare(&dirs[1]);
}
