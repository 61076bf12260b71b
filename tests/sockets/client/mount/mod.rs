//! Mounts of a volume's FUSE file: ext4 and xfs are created, filled, unmounted and mounted again.

mod devices;
mod disks;
mod format;
mod writers;

use super::support::{MemoryServer, have, noise, output, run, unmount};
use crate::apart::{has_passed, in_turn_to_mount, test_name};
use crate::wait::TIMEOUT;
use ashlar_client::device::{self, BlockDevice, Completion, Io, IoError, Submission};
use ashlar_client::export::fuse;
use ashlar_client::mount::{self, FileSystem, MkfsOptions, MountError, MountFailure, Mounted};
use std::io::{BufRead, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

fn mount_volume(
    file: &Path,
    dir: &Path,
    make: Option<MkfsOptions>,
    read_only: bool,
) -> Result<Mounted, MountFailure> {
    mount::mount_within(TIMEOUT, file, dir, make, read_only)
}

/// Whether to run the test here: the host meets its requirements, and this is the test's own process.
fn may_mount() -> bool {
    have(&["root", "/dev/fuse", "/dev/loop-control"]) && in_turn_to_mount()
}

struct MountFixture {
    server: MemoryServer,
    fuse: Option<fuse::FuseFile>,
}

impl MountFixture {
    fn new(size: u64) -> Self {
        let server = MemoryServer::start(size, false);
        for name in ["fuse", "mnt"] {
            std::fs::create_dir(server.dir.path().join(name)).unwrap();
        }
        let fuse = fuse::mount(server.device.clone(), &server.dir.path().join("fuse")).unwrap();
        Self { server, fuse: Some(fuse) }
    }

    fn path(&self, name: &str) -> std::path::PathBuf {
        self.server.dir.path().join(name)
    }

    fn file(&self) -> std::path::PathBuf {
        self.path("fuse").join(fuse::FILE_NAME)
    }
}

impl Drop for MountFixture {
    fn drop(&mut self) {
        mount::release(&self.file()).unwrap();
        unmount(self.fuse.take().unwrap());
    }
}

fn filled_and_found_again(kind: FileSystem, size: u64, check: &[&str]) {
    let fixture = MountFixture::new(size);
    let (file, dir) = (fixture.file(), fixture.path("mnt"));
    assert!(matches!(mount_volume(&file, &dir, None, false), Err(MountFailure::Empty)));
    let mounted = mount_volume(&file, &dir, Some(kind.into()), false).unwrap();
    assert_eq!((mounted.file_system, mount::find(&dir)), (kind, Some(mounted.clone())));
    let loop_name = mounted.device.file_name().unwrap().to_string_lossy().into_owned();
    let sys = |name: &str| {
        std::fs::read_to_string(format!("/sys/block/{loop_name}/{name}")).unwrap().trim().to_owned()
    };
    assert_eq!((sys("loop/dio"), sys("queue/logical_block_size")), ("1".into(), "4096".into()));
    assert_eq!(sys("queue/discard_max_bytes"), "67108864", "trims are short");
    let again = mount_volume(&file, &dir, None, false);
    assert!(matches!(again, Err(MountFailure::Mounted(..))));

    fill(&dir);
    let busy = std::fs::File::open(dir.join("d0/f0")).unwrap();
    assert!(matches!(mount::unmount(&dir), Err(MountFailure::InUse(_))));
    assert_eq!(mount::users_of(&dir), Vec::<String>::new(), "this process is not named");
    drop(busy);
    assert_eq!(mount::unmount(&dir).unwrap().file, file);
    assert!(matches!(mount::unmount(&dir), Err(MountFailure::NotMounted(_))));

    run(Command::new(check[0]).args(&check[1..]).arg(&file));
    mount_volume(&file, &dir, None, false).unwrap();
    compare(&dir);
    std::fs::remove_dir_all(dir.join("d1")).unwrap();
    let trimmed = output(Command::new("fstrim").arg("-v").arg(&dir));
    assert!(trimmed.status.success(), "{}", String::from_utf8_lossy(&trimmed.stderr));
    // A command killed half-way leaves mounts and loop devices; `release` removes all of them.
    mount::release(&file).unwrap();
    assert_eq!(mount::find(&dir), None);
}

fn fill(dir: &Path) {
    for folder in 0..5 {
        let folder_path = dir.join(format!("d{folder}"));
        std::fs::create_dir(&folder_path).unwrap();
        for file in 0..40_u64 {
            let content = noise(folder * 100 + file, 777 * usize::try_from(file).unwrap() + 1);
            std::fs::write(folder_path.join(format!("f{file}")), content).unwrap();
        }
    }
}

fn compare(dir: &Path) {
    for folder in 0..5 {
        for file in 0..40_u64 {
            let content = noise(folder * 100 + file, 777 * usize::try_from(file).unwrap() + 1);
            let found = std::fs::read(dir.join(format!("d{folder}/f{file}"))).unwrap();
            assert!(found == content, "d{folder}/f{file}");
        }
    }
}

#[test]
fn ext4_is_made_filled_unmounted_and_found_again() {
    if may_mount() && have(&["mkfs.ext4", "fstrim", "fsck.ext4"]) {
        filled_and_found_again(FileSystem::Ext4, 64 << 20, &["fsck.ext4", "-f", "-n"]);
    }
}

#[test]
#[ignore = "slow"]
fn xfs_is_made_filled_unmounted_and_found_again() {
    if may_mount() && have(&["mkfs.xfs", "fstrim", "xfs_repair"]) {
        filled_and_found_again(FileSystem::Xfs, 320 << 20, &["xfs_repair", "-n", "-f"]);
    }
}

#[test]
fn what_a_dead_daemon_leaves_can_be_unmounted() {
    if !(may_mount() && have(&["mkfs.ext4"])) {
        return;
    }
    let fixture = MountFixture::new(16 << 20);
    let (file, dir) = (fixture.file(), fixture.path("mnt"));
    let mounted = mount_volume(&file, &dir, Some(FileSystem::Ext4.into()), false).unwrap();
    std::fs::write(dir.join("f"), b"x").unwrap();
    nix::mount::umount2(&fixture.path("fuse"), nix::mount::MntFlags::MNT_DETACH).unwrap();
    assert!(!file.exists());
    assert_eq!(mount::find(&dir).unwrap().device, mounted.device);
    mount::unmount(&dir).unwrap();
    assert_eq!(mount::find(&dir), None);
}

/// Tells the kernel that the file's name is out of date (`FUSE_NOTIFY_INVAL_ENTRY` of `linux/fuse.h`).
fn forget_name(kernel: &std::os::fd::OwnedFd) {
    let name = format!("{}\0", fuse::FILE_NAME).into_bytes();
    let len = u32::try_from(name.len()).unwrap();
    let (head, folder) = ([32 + len, 3, 0, 0], [1, 0, len - 1, 0]);
    let numbers = head.into_iter().chain(folder).flat_map(u32::to_ne_bytes);
    let message: Vec<u8> = numbers.chain(name).collect();
    nix::unistd::write(kernel, &message).unwrap();
}

#[test]
fn a_mount_whose_file_the_kernel_has_forgotten_can_be_unmounted() {
    if !(may_mount() && have(&["mkfs.ext4"])) {
        return;
    }
    let fixture = MountFixture::new(16 << 20);
    let (file, dir) = (fixture.file(), fixture.path("mnt"));
    let mounted = mount_volume(&file, &dir, Some(FileSystem::Ext4.into()), false).unwrap();
    // As with a file system that has been dead for an hour: the kernel no longer caches the name.
    fixture.fuse.as_ref().unwrap().connection().map(|kept| forget_name(&kept.kernel)).unwrap();
    let device = mounted.device.file_name().unwrap().to_string_lossy().into_owned();
    let behind = std::fs::read_to_string(format!("/sys/block/{device}/loop/backing_file")).unwrap();
    assert!(behind.ends_with(" (deleted)\n"), "{behind}");
    assert_eq!(mount::find(&dir), Some(mounted));
    mount::unmount(&dir).unwrap();
}

/// A loop device that another program has created over a volume's file and is using.
fn device_over(file: &Path) -> std::fs::File {
    let options = ["--find", "--show", "--direct-io=on", "--sector-size=4096"];
    let made = output(Command::new("losetup").args(options).arg(file));
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let device = String::from_utf8(made.stdout).unwrap();
    std::fs::File::options().read(true).write(true).open(device.trim()).unwrap()
}

/// Reruns a test in its own mount namespace, after running `prepare` there. Returns false in that namespace.
fn runs_unshared(prepare: &str) -> bool {
    const IS_UNSHARED: &str = "ASHLAR_TEST_IS_UNSHARED";
    if std::env::var_os(IS_UNSHARED).is_some() {
        return false;
    }
    let mut apart = Command::new("unshare");
    apart
        .args(["--mount", "sh", "-ec"])
        .arg(format!("{prepare}\nexec \"$0\" --include-ignored --exact \"$1\""));
    let said =
        run(apart.arg(std::env::current_exe().unwrap()).arg(test_name()).env(IS_UNSHARED, "1"));
    assert!(has_passed(&said), "{said}");
    true
}

fn write_at(file: &Path, bytes: &[u8], at: u64) {
    let file = std::fs::File::options().write(true).open(file).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, bytes, at).unwrap();
}

#[test]
fn a_read_only_mount_says_that_a_journal_waits() {
    if !(may_mount() && have(&["mkfs.ext4"])) {
        return;
    }
    let (fixture, other) = (MountFixture::new(16 << 20), MountFixture::new(16 << 20));
    let (file, dir) = (fixture.file(), fixture.path("mnt"));
    let mounted = mount_volume(&file, &dir, Some(FileSystem::Ext4.into()), false).unwrap();
    assert!(!mounted.skips_journal());
    std::fs::write(dir.join("f"), b"x").unwrap();
    std::fs::File::open(dir.join("f")).unwrap().sync_all().unwrap();
    // The state after a power failure.
    write_at(&other.file(), &std::fs::read(&file).unwrap(), 0);
    let (file, dir) = (other.file(), other.path("mnt"));
    assert!(mount_volume(&file, &dir, None, true).unwrap().skips_journal());
    assert!(mount::find(&dir).unwrap().skips_journal());
    mount::unmount(&dir).unwrap();
    assert!(!mount_volume(&file, &dir, None, false).unwrap().skips_journal());
    assert_eq!(std::fs::read(dir.join("f")).unwrap(), b"x");
    mount::unmount(&dir).unwrap();
    assert!(!mount_volume(&file, &dir, None, true).unwrap().skips_journal());
}

#[test]
fn another_mount_of_the_volume_is_not_waited_for_without_limit() {
    if !may_mount() {
        return;
    }
    let fixture = MountFixture::new(16 << 20);
    let turn = std::fs::File::open(fixture.file()).unwrap();
    turn.lock().unwrap();
    let within = std::time::Duration::from_millis(100);
    let refused = mount::mount_within(within, &fixture.file(), &fixture.path("mnt"), None, false);
    assert!(matches!(refused, Err(MountFailure::NoTurn(_))), "{refused:?}");
}

#[test]
fn a_volume_is_mounted_once_at_a_time() {
    if !(may_mount() && have(&["mkfs.ext4"])) {
        return;
    }
    let fixture = MountFixture::new(16 << 20);
    let (file, dir, other) = (fixture.file(), fixture.path("mnt"), fixture.path("an other"));
    std::fs::create_dir(&other).unwrap();
    mount_volume(&file, &dir, Some(FileSystem::Ext4.into()), false).unwrap();
    for read_only in [false, true] {
        let second = mount_volume(&file, &other, None, read_only);
        let Err(MountFailure::Mounted(_, place)) = second else { panic!("{second:?}") };
        assert_eq!(place, dir);
    }
    mount::unmount(&dir).unwrap();
    mount_volume(&file, &other, None, false).unwrap();
    assert_eq!(mount::mounts_of(&file), [other]);
    mount::release(&file).unwrap();
    assert!(mount::mounts_of(&file).is_empty());
}

#[test]
fn a_volume_that_is_bound_to_another_folder_too_is_unmounted_folder_by_folder() {
    if !(may_mount() && have(&["mkfs.ext4"])) {
        return;
    }
    let fixture = MountFixture::new(16 << 20);
    let (file, dir, other) = (fixture.file(), fixture.path("mnt"), fixture.path("other"));
    std::fs::create_dir(&other).unwrap();
    mount_volume(&file, &dir, Some(FileSystem::Ext4.into()), false).unwrap();
    let bind = nix::mount::MsFlags::MS_BIND;
    nix::mount::mount(Some(&dir), &other, None::<&str>, bind, None::<&str>).unwrap();
    mount::unmount(&dir).unwrap();
    assert_eq!(mount::mounts_of(&file), std::slice::from_ref(&other));
    mount::unmount(&other).unwrap();
}

#[test]
fn a_read_only_mount_refuses_writes() {
    if !(may_mount() && have(&["mkfs.ext4"])) {
        return;
    }
    let fixture = MountFixture::new(16 << 20);
    let (file, dir) = (fixture.file(), fixture.path("mnt"));
    mount_volume(&file, &dir, Some(FileSystem::Ext4.into()), false).unwrap();
    std::fs::write(dir.join("f"), b"").unwrap();
    mount::unmount(&dir).unwrap();
    mount_volume(&file, &dir, None, true).unwrap();
    assert_eq!(std::fs::read(dir.join("f")).unwrap(), b"");
    let refused = std::fs::write(dir.join("g"), b"x").unwrap_err();
    assert_eq!(refused.kind(), std::io::ErrorKind::ReadOnlyFilesystem);
    mount::unmount(&dir).unwrap();
}

#[test]
fn what_is_missing_is_named() {
    let dir = tempfile::tempdir().unwrap();
    if have(&["root"]) {
        let absent = dir.path().join("absent");
        let refused = mount_volume(&absent, dir.path(), None, false);
        assert!(matches!(refused, Err(MountFailure::File { .. })));
        let file = dir.path().join("file");
        std::fs::write(&file, b"").unwrap();
        let refused = mount_volume(&file, &absent, None, false);
        assert!(matches!(refused, Err(MountFailure::Folder { .. })));
    }
    assert!(matches!(mount::unmount(dir.path()), Err(MountFailure::NotMounted(_))));
}
