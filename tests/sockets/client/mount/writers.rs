//! Volumes with a second writer, and unmounts that fail.

use super::*;

#[test]
fn a_volume_that_a_program_writes_as_a_file_is_not_mounted() {
    if !(may_mount() && have(&["mkfs.ext4"])) {
        return;
    }
    let fixture = MountFixture::new(16 << 20);
    let (file, dir) = (fixture.file(), fixture.path("mnt"));
    let mount = || mount_volume(&file, &dir, Some(FileSystem::Ext4.into()), false);
    let writer = std::fs::File::options().write(true).open(&file).unwrap();
    let refused = mount();
    assert!(matches!(refused, Err(MountFailure::UsedAsFile(_))), "{refused:?}");
    drop(writer);
    let reader = std::fs::File::open(&file).unwrap();
    mount().unwrap();
    drop(reader);
}

/// Mocks the attach daemon of a volume that an NBD client is writing.
fn daemon_with_a_writer(folder: &Path) {
    let beginning = folder.join("control.new");
    let listener = std::os::unix::net::UnixListener::bind(&beginning).unwrap();
    std::fs::rename(beginning, folder.join("control.sock")).unwrap();
    std::thread::spawn(move || {
        for caller in listener.incoming() {
            let mut caller = std::io::BufReader::new(caller.unwrap());
            caller.read_line(&mut String::new()).unwrap();
            let status =
                ashlar_client::daemon::DaemonReport { nbd_writers: Some(1), ..Default::default() };
            writeln!(caller.get_mut(), "{}", serde_json::json!({ "status": status })).unwrap();
        }
    });
}

#[test]
fn a_daemon_that_has_ended_is_no_sign_that_no_nbd_client_writes() {
    if !(may_mount() && have(&["mkfs.ext4"])) {
        return;
    }
    let fixture = MountFixture::new(16 << 20);
    let ending = std::os::unix::net::UnixListener::bind(fixture.path("control.sock")).unwrap();
    let folder = fixture.server.dir.path().to_owned();
    let next = std::thread::spawn(move || {
        // It exits on request and leaves its socket behind.
        drop(ending.accept().unwrap());
        drop(ending);
        daemon_with_a_writer(&folder);
    });
    let make = Some(FileSystem::Ext4.into());
    let refused = mount_volume(&fixture.file(), &fixture.path("mnt"), make, false);
    next.join().unwrap();
    assert!(matches!(refused, Err(MountFailure::UsedByNbd { count: 1, .. })), "{refused:?}");
}

#[test]
fn a_read_only_mount_on_a_device_that_takes_writes_is_refused_beside_nbd_clients() {
    if !(may_mount() && have(&["mkfs.ext4", "losetup"])) {
        return;
    }
    let fixture = MountFixture::new(16 << 20);
    run(Command::new("mkfs.ext4").args(["-q", "-F", "-b", "4096"]).arg(fixture.file()));
    daemon_with_a_writer(fixture.server.dir.path());
    let mount = || mount_volume(&fixture.file(), &fixture.path("mnt"), None, true);
    // It would replay a pending journal, which writes.
    let used = device_over(&fixture.file());
    let refused = mount();
    assert!(matches!(refused, Err(MountFailure::NotShared { .. })), "{refused:?}");
    drop(used);
    mount().unwrap();
}

/// Makes a volume's file reject writes once this is set.
fn failing(fixture: &mut MountFixture) -> Arc<AtomicBool> {
    let (queue, mut submissions) = tokio::sync::mpsc::channel::<Submission>(64);
    let fails = Arc::new(AtomicBool::new(false));
    let (behind, is_failing) = (fixture.server.device.clone(), fails.clone());
    std::thread::spawn(move || {
        while let Some(submission) = submissions.blocking_recv() {
            let writes = |command: &device::Command| {
                matches!(command.io, Io::Write { .. } | Io::Zero { .. })
            };
            if is_failing.load(Ordering::Relaxed) && submission.commands.iter().any(writes) {
                let refused = submission
                    .commands
                    .iter()
                    .map(|command| Completion { tag: command.tag, result: Err(IoError::GivenUp) });
                submission.sink.complete(&mut refused.collect());
            } else {
                behind.queue.blocking_send(submission).unwrap();
            }
        }
    });
    unmount(fixture.fuse.take().unwrap());
    let device = BlockDevice { queue, ..fixture.server.device.clone() };
    fixture.fuse = Some(fuse::mount(device, &fixture.path("fuse")).unwrap());
    fails
}

#[test]
fn an_unmount_whose_last_writes_fail_says_so() {
    if !(may_mount() && have(&["mkfs.ext4"])) {
        return;
    }
    let mut fixture = MountFixture::new(16 << 20);
    let fails = failing(&mut fixture);
    let dir = fixture.path("mnt");
    mount_volume(&fixture.file(), &dir, Some(FileSystem::Ext4.into()), false).unwrap();
    std::fs::write(dir.join("f"), vec![7; 1 << 20]).unwrap();
    fails.store(true, Ordering::Relaxed);
    let said = mount::unmount(&dir);
    assert!(matches!(said, Err(MountFailure::LastWrites { .. })), "{said:?}");
    assert_eq!(mount::find(&dir), None);
}

/// Formats and mounts the volume, and unmounts it while one of its files is open. Its user does `last` soon after the
/// unmount has begun.
fn unmount_while_used<T: Send>(
    fixture: &MountFixture,
    dir: &Path,
    last: impl FnOnce(std::fs::File) -> T + Send,
) -> (Result<mount::Unmounted, MountFailure>, T) {
    mount_volume(&fixture.file(), dir, Some(FileSystem::Ext4.into()), false).unwrap();
    std::fs::write(dir.join("f"), [1; 4096]).unwrap();
    let used = std::fs::File::options().write(true).open(dir.join("f")).unwrap();
    // So that the unmount's first sync takes no time.
    nix::unistd::syncfs(&used).unwrap();
    std::thread::scope(|scope| {
        let user = scope.spawn(move || {
            std::thread::sleep(mount::UNUSED_WITHIN / 10);
            last(used)
        });
        (mount::unmount(dir), user.join().unwrap())
    })
}

#[test]
fn an_unmount_waits_for_a_user_that_is_about_to_leave() {
    if may_mount() && have(&["mkfs.ext4"]) {
        let fixture = MountFixture::new(16 << 20);
        unmount_while_used(&fixture, &fixture.path("mnt"), drop).0.unwrap();
    }
}

#[test]
fn an_unmount_says_that_writes_failed_while_it_waited() {
    if !(may_mount() && have(&["mkfs.ext4"])) {
        return;
    }
    let mut fixture = MountFixture::new(16 << 20);
    let fails = failing(&mut fixture);
    let (said, _used) = unmount_while_used(&fixture, &fixture.path("mnt"), |mut used| {
        fails.store(true, Ordering::Relaxed);
        used.write_all(&[2; 4096]).unwrap();
        used
    });
    assert!(matches!(said, Err(MountFailure::WriteOut { .. })), "{said:?}");
}

#[test]
fn an_unmount_that_waits_succeeds_if_another_one_comes_first() {
    if !(may_mount() && have(&["mkfs.ext4"])) {
        return;
    }
    for removes_folder in [false, true] {
        let fixture = MountFixture::new(16 << 20);
        let dir = fixture.path("mnt");
        let (said, ()) = unmount_while_used(&fixture, &dir, |_used| {
            nix::mount::umount2(&dir, nix::mount::MntFlags::MNT_DETACH).unwrap();
            if removes_folder {
                std::fs::remove_dir(&dir).unwrap();
            }
        });
        said.unwrap();
    }
}

#[test]
fn an_unmount_that_waits_does_not_take_a_moved_mount_for_unmounted() {
    if !(may_mount() && have(&["mkfs.ext4"])) {
        return;
    }
    let fixture = MountFixture::new(16 << 20);
    let (parent, renamed) = (fixture.path("before"), fixture.path("after"));
    let dir = parent.join("mnt");
    std::fs::create_dir_all(&dir).unwrap();
    let (said, used) = unmount_while_used(&fixture, &dir, |used| {
        std::fs::rename(&parent, &renamed).unwrap();
        used
    });
    drop(used);
    mount::unmount(&renamed.join("mnt")).unwrap();
    assert!(matches!(said, Err(MountFailure::InUse(_))), "{said:?}");
}

#[test]
fn an_unmount_that_waits_leaves_a_later_mount_alone() {
    if !(may_mount() && have(&["mkfs.ext4"])) {
        return;
    }
    let is_left_alone = |_| {
        let fixture = MountFixture::new(16 << 20);
        let dir = fixture.path("mnt");
        let (said, _used) = unmount_while_used(&fixture, &dir, |used| {
            run(Command::new("mount").args(["-t", "tmpfs", "later"]).arg(&dir));
            used
        });
        if said.is_err() {
            nix::mount::umount(&dir).unwrap();
        }
        assert!(mount::find(&dir).is_some());
        said.is_err()
    };
    // A mount in the instant between the check and umount(2) is removed. Without the check, every one is.
    assert!((0..3).any(is_left_alone));
}

#[test]
fn a_dead_mount_that_programs_use_is_taken_off_by_force() {
    if !(may_mount() && have(&["mkfs.ext4"])) {
        return;
    }
    let mut fixture = MountFixture::new(16 << 20);
    let dir = fixture.path("mnt");
    let make = Some(FileSystem::Ext4.into());
    let device = mount_volume(&fixture.file(), &dir, make, false).unwrap().device;
    let used = std::fs::File::create(dir.join("f")).unwrap();
    // The state after a daemon and its holder have both died.
    let flags = nix::mount::MntFlags::MNT_FORCE | nix::mount::MntFlags::MNT_DETACH;
    nix::mount::umount2(&fixture.path("fuse"), flags).unwrap();
    assert!(mount::unmount(&dir).is_err());
    assert_eq!(mount::find(&dir).map(|mounted| mounted.device), Some(device.clone()));
    assert_eq!(mount::unmount_by_force(&dir).unwrap().held, Some(device));
    assert_eq!(mount::find(&dir), None);
    drop(used);
    let fuse = fuse::mount(fixture.server.device.clone(), &fixture.path("fuse")).unwrap();
    fixture.fuse.replace(fuse).unwrap().end_abandoned();
}
