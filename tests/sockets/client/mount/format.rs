//! Volumes that are formatted, interrupted, or refused because they have content.

use super::*;

#[test]
fn content_that_nobody_knows_is_not_formatted() {
    if !(may_mount() && have(&["mkfs.ext4"])) {
        return;
    }
    let fixture = MountFixture::new(16 << 20);
    let (file, dir, at) = (fixture.file(), fixture.path("mnt"), (9 << 20) + 5);
    let write = |bytes: &[u8]| {
        let file = std::fs::File::options().write(true).open(&file).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&file, bytes, at).unwrap();
    };
    write(b"x");
    let refused = mount_volume(&file, &dir, Some(FileSystem::Ext4.into()), false);
    assert!(matches!(refused, Err(MountFailure::HasContent { at: found, .. }) if found == at));
    let overwrite = MkfsOptions { file_system: FileSystem::Ext4, overwrite: true };
    mount_volume(&file, &dir, Some(overwrite), false).unwrap();
    mount::unmount(&dir).unwrap();
    mount_volume(&file, &dir, None, true).unwrap();
    mount::unmount(&dir).unwrap();
}

#[test]
fn a_format_is_refused_if_the_volume_has_a_file_system_of_any_kind() {
    if !(may_mount() && have(&["mkfs.ext4"])) {
        return;
    }
    let fixture = MountFixture::new(16 << 20);
    let (file, dir) = (fixture.file(), fixture.path("mnt"));
    mount::mount(&file, &dir, Some(FileSystem::Ext4), false).unwrap();
    std::fs::write(dir.join("kept"), "kept").unwrap();
    mount::umount(&dir).unwrap();
    for kind in [FileSystem::Ext4, FileSystem::Xfs] {
        let refused = mount::mount(&file, &dir, Some(kind), false);
        assert!(matches!(refused, Err(MountError::NotEmpty("ext4"))), "{kind}: {refused:?}");
    }
    mount::mount(&file, &dir, None, false).unwrap();
    assert_eq!(std::fs::read_to_string(dir.join("kept")).unwrap(), "kept");
}

#[test]
fn content_that_a_device_has_in_memory_alone_is_not_formatted() {
    if !(may_mount() && have(&["mkfs.ext4", "losetup"])) {
        return;
    }
    let fixture = MountFixture::new(16 << 20);
    let (used, at) = (device_over(&fixture.file()), 9 << 20);
    std::os::unix::fs::FileExt::write_all_at(&used, b"x", at).unwrap();
    let make = Some(FileSystem::Ext4.into());
    let refused = mount_volume(&fixture.file(), &fixture.path("mnt"), make, false);
    assert!(matches!(refused, Err(MountFailure::HasContent { at: found, .. }) if found == at));
}

#[test]
fn a_read_only_mount_prepares_no_file_system() {
    if !may_mount() {
        return;
    }
    let fixture = MountFixture::new(16 << 20);
    let make = Some(FileSystem::Ext4.into());
    let refused = mount_volume(&fixture.file(), &fixture.path("mnt"), make, true);
    assert!(matches!(refused, Err(MountFailure::ReadOnlyFormat(_))), "{refused:?}");
    assert!(!fixture.path("format").exists());
}

/// Mocks an attach daemon that searches for content and finds none, but writes something before it replies. After
/// `times` requests, the caller has to search by itself.
fn daemon_that_overlooks(folder: &Path, mut times: usize, write: impl Fn() + Send + 'static) {
    let listener = std::os::unix::net::UnixListener::bind(folder.join("control.sock")).unwrap();
    std::thread::spawn(move || {
        for caller in listener.incoming() {
            let mut caller = std::io::BufReader::new(caller.unwrap());
            let mut question = String::new();
            caller.read_line(&mut question).unwrap();
            let answer = if question.contains("content") && times == 0 {
                serde_json::json!({"failed": "not a question"})
            } else if question.contains("content") {
                write();
                times -= 1;
                serde_json::json!({"content": {"zero_until": 0, "found": false, "over": true}})
            } else {
                serde_json::json!({"status": ashlar_client::daemon::DaemonStatus::default()})
            };
            caller.get_mut().write_all(format!("{answer}\n").as_bytes()).unwrap();
        }
    });
}

/// Formats a volume that is written to during the search for content, which misses the write `times` times. Returns the
/// error. The written data must survive.
fn format_beside_a_writer(at: u64, times: usize) -> MountFailure {
    make_beside_a_writer(FileSystem::Ext4.into(), at, times)
}

fn make_beside_a_writer(make: MkfsOptions, at: u64, times: usize) -> MountFailure {
    let fixture = MountFixture::new(16 << 20);
    let (file, dir) = (fixture.file(), fixture.path("mnt"));
    let written = file.clone();
    let write = move || write_at(&written, b"late", at);
    daemon_that_overlooks(fixture.server.dir.path(), times, write);
    let failed = mount_volume(&file, &dir, Some(make), false);
    let mut found = [0; 4];
    let opened = std::fs::File::open(&file).unwrap();
    std::os::unix::fs::FileExt::read_exact_at(&opened, &mut found, at).unwrap();
    assert_eq!(&found, b"late", "{failed:?}");
    assert!(!fixture.path("format.new").exists(), "it takes room on the host");
    failed.unwrap_err()
}

#[test]
fn where_no_program_formats_nothing_is_wiped() {
    let hide = "mount --bind /dev/null \"$(command -v mkfs.ext4)\"";
    if !(may_mount() && have(&["mkfs.ext4", "unshare"])) || runs_unshared(hide) {
        return;
    }
    let failed = format_beside_a_writer(5 << 20, 1);
    assert!(matches!(failed, MountFailure::NoProgram { .. }), "{failed:?}");
}

#[test]
fn a_format_that_fails_wipes_nothing() {
    let fail = "mount --bind /bin/false \"$(command -v mkfs.ext4)\"";
    if !(may_mount() && have(&["mkfs.ext4", "unshare"])) || runs_unshared(fail) {
        return;
    }
    let failed = format_beside_a_writer(5 << 20, 1);
    assert!(matches!(failed, MountFailure::Program { .. }), "{failed:?}");
}

#[test]
fn what_was_written_after_the_search_for_content_is_not_overwritten() {
    if !(may_mount() && have(&["mkfs.ext4"])) {
        return;
    }
    // The location of the group descriptors.
    let failed = format_beside_a_writer(4096, usize::MAX);
    assert!(matches!(failed, MountFailure::HasContent { at: 4096, .. }), "{failed:?}");
    // A location that a new file system leaves unused.
    let free = 13 << 20;
    let failed = format_beside_a_writer(free, 1);
    assert!(matches!(failed, MountFailure::HasContent { at, .. } if at == free), "{failed:?}");
    // The write happens while the image is being copied.
    let failed = format_beside_a_writer(free, 2);
    assert!(matches!(failed, MountFailure::HasContent { at, .. } if at == free), "{failed:?}");
    let overwrite = MkfsOptions { file_system: FileSystem::Ext4, overwrite: true };
    let failed = make_beside_a_writer(overwrite, free, 1);
    assert!(matches!(failed, MountFailure::Wiped { at } if at == free), "{failed:?}");
}

#[test]
fn a_format_that_was_cut_short_goes_on_unless_there_is_something_else() {
    if !(may_mount() && have(&["mkfs.ext4"])) {
        return;
    }
    let fixture = MountFixture::new(64 << 20);
    let (file, dir) = (fixture.file(), fixture.path("mnt"));
    let make = || mount_volume(&file, &dir, Some(FileSystem::Ext4.into()), false);
    // Leave the finished image, with half of it copied to the volume.
    let image = fixture.server.dir.path().join("format");
    std::fs::File::create(&image).unwrap().set_len(64 << 20).unwrap();
    run(Command::new("mkfs.ext4").args(["-q", "-F", "-b", "4096"]).arg(&image));
    let made = std::fs::read(&image).unwrap();
    let is_zero = |block: &[u8]| block.iter().all(|byte| *byte == 0);
    let blocks = made.chunks(4096).enumerate().filter(|(_, block)| !is_zero(block));
    for (index, block) in blocks.skip(1).step_by(2) {
        write_at(&file, block, index as u64 * 4096);
    }
    let foreign = 30 << 20;
    write_at(&file, b"somebody's", foreign);
    let refused = make();
    assert!(
        matches!(refused, Err(MountFailure::HasContent { at, .. }) if at == foreign),
        "{refused:?}"
    );
    write_at(&file, &[0; 10], foreign);
    assert!(matches!(mount_volume(&file, &dir, None, false), Err(MountFailure::Empty)));
    let set_len = |len| std::fs::File::options().write(true).open(&image).unwrap().set_len(len);
    set_len(65 << 20).unwrap();
    assert!(matches!(make(), Err(MountFailure::HasContent { .. })), "it is for another size");
    set_len(64 << 20).unwrap();
    make().unwrap();
    assert!(!image.exists(), "it is of no use any more");
    mount::unmount(&dir).unwrap();
    run(Command::new("fsck.ext4").args(["-f", "-n"]).arg(&file));
}

#[test]
#[ignore = "slow"]
fn a_volume_that_is_longer_than_any_file_of_the_host_is_formatted() {
    // The cause is a limit of its file system, or this `ulimit`.
    let few = "ulimit -f 8192; trap '' XFSZ";
    if !(may_mount() && have(&["mkfs.ext4", "unshare"])) || runs_unshared(few) {
        return;
    }
    let fixture = MountFixture::new(16 << 20);
    let (file, dir) = (fixture.file(), fixture.path("mnt"));
    mount_volume(&file, &dir, Some(FileSystem::Ext4.into()), false).unwrap();
    assert!(!fixture.path("format.new").exists());
    mount::unmount(&dir).unwrap();
    drop(fixture);
    let failed = format_beside_a_writer(2 << 20, 1);
    assert!(matches!(failed, MountFailure::HasContent { .. }), "{failed:?}");
}

#[test]
#[ignore = "slow"]
fn a_host_without_room_for_a_new_file_system_is_refused_at_once() {
    // Not the whole temporary folder: this program may be in it.
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path().display();
    let small = &format!("export TMPDIR='{folder}'; mount -t tmpfs -o size=4m small \"$TMPDIR\"");
    if !(may_mount() && have(&["mkfs.ext4", "unshare"])) || runs_unshared(small) {
        return;
    }
    let fixture = MountFixture::new(16 << 20);
    let make = Some(FileSystem::Ext4.into());
    let refused = mount_volume(&fixture.file(), &fixture.path("mnt"), make, false);
    assert!(matches!(refused, Err(MountFailure::NoSpace { free_mib: 0..=4, .. })), "{refused:?}");
}
