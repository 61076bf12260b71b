//! Loop devices that other processes and mount namespaces share, create or reuse.

use super::*;

#[test]
fn what_a_device_has_read_before_the_volume_was_written_otherwise_is_forgotten() {
    if !(may_mount() && have(&["mkfs.ext4", "losetup"])) {
        return;
    }
    let fixture = MountFixture::new(16 << 20);
    let used = device_over(&fixture.file());
    std::os::unix::fs::FileExt::read_exact_at(&used, &mut vec![0; 1 << 20], 0).unwrap();
    run(Command::new("mkfs.ext4").args(["-q", "-F", "-b", "4096"]).arg(fixture.file()));
    mount_volume(&fixture.file(), &fixture.path("mnt"), None, false).unwrap();
}

#[test]
fn a_device_over_a_file_of_the_same_name_in_a_container_is_left_alone() {
    if !(may_mount() && have(&["losetup"])) {
        return;
    }
    // The kernel reports the file's path in the container, where a volume is mounted; here none is mounted.
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join(fuse::FILE_NAME);
    std::fs::File::create(&file).unwrap().set_len(1 << 20).unwrap();
    let device = output(Command::new("losetup").args(["--find", "--show"]).arg(&file)).stdout;
    let device = String::from_utf8(device).unwrap();
    assert_eq!(mount::abandon(&file), Vec::<std::path::PathBuf>::new());
    mount::release(&file).unwrap();
    // It fails if the device is free.
    run(Command::new("losetup").args(["--detach", device.trim()]));
}

#[test]
fn a_volume_that_nobody_serves_for_the_moment_keeps_no_other_from_being_mounted() {
    if !(may_mount() && have(&["mkfs.ext4"])) {
        return;
    }
    let (fixture, mut silent) = (MountFixture::new(16 << 20), MountFixture::new(16 << 20));
    let make = Some(FileSystem::Ext4.into());
    mount_volume(&silent.file(), &silent.path("mnt"), make, false).unwrap();
    // Keep the connection open, as the holder does while the daemon is down.
    let served = silent.fuse.take().unwrap();
    let kept = served.connection().unwrap();
    assert!(served.rest(std::time::Duration::from_secs(10)));
    let mounted = mount_volume(&fixture.file(), &fixture.path("mnt"), make, false);
    let kept = fuse::Connection { is_all_answered: true, ..kept };
    let again = fuse::take_over(silent.server.device.clone(), &silent.path("fuse"), kept);
    silent.fuse = Some(again.unwrap());
    mounted.unwrap();
}

/// Keeps unserved volumes mounted until the parent sends a message.
fn be_silent() {
    let stages: Vec<_> = (0..5).map(|_| MountFixture::new(16 << 20)).collect();
    for fixture in &stages {
        let make = Some(FileSystem::Ext4.into());
        mount_volume(&fixture.file(), &fixture.path("mnt"), make, false).unwrap();
    }
    let rest = |mut fixture: MountFixture| {
        let served = fixture.fuse.take().unwrap();
        let kept = served.connection().unwrap();
        assert!(served.rest(std::time::Duration::from_secs(10)));
        // Invalidate the kernel's cache of the file, as happens after an hour.
        nix::unistd::write(&kept.kernel, &ashlar_client_core::fuse_wire::grown()).unwrap();
        (fixture, kept)
    };
    let silent: Vec<_> = stages.into_iter().map(rest).collect();
    // Even if the parent has died: unresponsive volumes would block this process forever.
    writeln!(std::io::stdout(), "\nsilent").ok();
    std::io::stdin().read_line(&mut String::new()).ok();
    let go_on = |(mut fixture, kept): (MountFixture, fuse::Connection)| {
        let kept = fuse::Connection { is_all_answered: true, ..kept };
        let again = fuse::take_over(fixture.server.device.clone(), &fixture.path("fuse"), kept);
        fixture.fuse = Some(again.unwrap());
        fixture
    };
    drop(silent.into_iter().map(go_on).collect::<Vec<_>>());
}

#[test]
#[ignore = "slow"]
fn silent_volumes_of_another_mount_namespace_hold_up_neither_a_mount_nor_a_status() {
    const IS_SILENT: &str = "ASHLAR_TEST_IS_SILENT";
    if !(may_mount() && have(&["mkfs.ext4", "unshare"])) {
        return;
    }
    if std::env::var_os(IS_SILENT).is_some() {
        return be_silent();
    }
    let fixture = MountFixture::new(16 << 20);
    let mut other = Command::new("unshare");
    other.args(["--mount", "--propagation", "private"]).arg(std::env::current_exe().unwrap());
    other.args(["--exact", &test_name(), "--include-ignored", "--nocapture"]).env(IS_SILENT, "1");
    let mut other = other.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut says = std::io::BufReader::new(other.stdout.take().unwrap()).lines();
    assert!(says.any(|line| line.unwrap() == "silent"));

    let look = |_| {
        let began = std::time::Instant::now();
        let mounts = mount::mounts_of(&fixture.file());
        (began.elapsed(), mounts)
    };
    // A busy host may delay one of them; an unresponsive volume would delay all.
    let looks: Vec<_> = (0..3).map(look).collect();
    let make = Some(FileSystem::Ext4.into());
    let mounted = mount_volume(&fixture.file(), &fixture.path("mnt"), make, false);
    other.stdin.take().unwrap().write_all(b"\n").unwrap();
    assert_eq!(says.map(Result::unwrap).filter(|line| line.contains("FAILED")).count(), 0);
    assert!(other.wait().unwrap().success());
    mounted.unwrap();
    assert!(looks.iter().all(|(_, mounts)| mounts.is_empty()), "{looks:?}");
    // A status request to a daemon waits only a few seconds in total.
    let is_short = |took: std::time::Duration| took < std::time::Duration::from_millis(1_800);
    assert!(looks.iter().any(|(took, _)| is_short(*took)), "{looks:?}");
}

#[test]
fn what_is_written_in_another_mount_namespace_is_written_out_too() {
    if !(may_mount() && have(&["mkfs.ext4", "unshare"])) {
        return;
    }
    let fixture = MountFixture::new(16 << 20);
    let (file, dir) = (fixture.file(), fixture.path("mnt"));
    mount_volume(&file, &dir, Some(FileSystem::Ext4.into()), false).unwrap();
    let mut other = Command::new("unshare");
    let script = "echo; read _; echo somebody >\"$0/f\"; echo; read _";
    other.args(["--mount", "--propagation", "private", "sh", "-c", script]).arg(&dir);
    let mut other = other.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let (mut goes_on, says) = (other.stdin.take().unwrap(), other.stdout.take().unwrap());
    let mut says = std::io::BufReader::new(says).lines();
    says.next().unwrap().unwrap();
    mount::unmount(&dir).unwrap();
    goes_on.write_all(b"\n").unwrap();
    says.next().unwrap().unwrap();
    mount::try_flush(&file).unwrap();
    let written = std::fs::read(&file).unwrap();
    drop(goes_on);
    other.wait().unwrap();
    assert!(written.windows(8).any(|bytes| bytes == b"somebody"));
}

#[test]
fn two_devices_over_a_volume_are_no_choice() {
    if !(may_mount() && have(&["mkfs.ext4", "losetup"])) {
        return;
    }
    let fixture = MountFixture::new(16 << 20);
    let (file, dir) = (fixture.file(), fixture.path("mnt"));
    let users = [device_over(&file), device_over(&file)];
    let refused = mount_volume(&file, &dir, Some(FileSystem::Ext4.into()), false);
    assert!(matches!(refused, Err(MountFailure::NotShared { .. })), "{refused:?}");
    drop(users);
    mount_volume(&file, &dir, Some(FileSystem::Ext4.into()), false).unwrap();
}

/// Unmounts a volume whose device is still open, and mounts another once it is closed. The second gets the lowest free
/// device number, which is that of the first.
fn hand_over_a_device(from: &MountFixture, to: &MountFixture) {
    let (from_dir, to_dir) = (from.path("mnt"), to.path("mnt"));
    let device = mount_volume(&from.file(), &from_dir, None, false).unwrap().device;
    let looks = std::fs::File::open(&device).unwrap();
    std::thread::scope(|threads| {
        let unmounted = threads.spawn(|| mount::unmount(&from_dir));
        while mount::find(&from_dir).is_some() {
            assert!(!unmounted.is_finished(), "{unmounted:?}");
            std::thread::yield_now();
        }
        drop(looks);
        mount_volume(&to.file(), &to_dir, None, false).unwrap();
        unmounted.join().unwrap().unwrap();
    });
    std::fs::write(to_dir.join("f"), b"x").unwrap();
    std::fs::File::open(&to_dir).unwrap().sync_all().unwrap();
    mount::unmount(&to_dir).unwrap();
}

#[test]
fn a_device_that_another_volume_has_taken_meanwhile_is_left_alone() {
    if !(may_mount() && have(&["mkfs.ext4"])) {
        return;
    }
    let (fixture, other) = (MountFixture::new(16 << 20), MountFixture::new(16 << 20));
    for fixture in [&fixture, &other] {
        mount_volume(&fixture.file(), &fixture.path("mnt"), Some(FileSystem::Ext4.into()), false)
            .unwrap();
        mount::unmount(&fixture.path("mnt")).unwrap();
    }
    let times = ashlar_tests::sized(3, 50);
    for _ in 0..times {
        hand_over_a_device(&fixture, &other);
    }
}

#[test]
fn a_loop_device_that_a_container_lacks_is_named() {
    let few = "mount -t tmpfs few /mnt\ncp -a /dev/null /dev/fuse /dev/loop-control /mnt\n\
               mount --bind /mnt /dev";
    if !(may_mount() && have(&["unshare"])) || runs_unshared(few) {
        return;
    }
    let fixture = MountFixture::new(16 << 20);
    let refused = mount_volume(&fixture.file(), &fixture.path("mnt"), None, false).unwrap_err();
    assert!(refused.to_string().contains(": /dev/loop"), "{refused}");
}
