//! A per-process disk: a file system in a sparse file on this host.
//!
//! `ashlar dev --disks` creates them, so that a disk fault affects nothing else on the host. A server process with a
//! write cache sits between the file system and the file (`disk/server.rs`). The faults are in `disk/faults.rs`.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use nix::errno::Errno;
use nix::libc;
use nix::sys::stat::{major, minor};
use nix::sys::statvfs::fstatvfs;

use super::command;

mod cache;
mod faults;
mod flips;
mod foreign;
mod freeze;
mod server;

pub(super) use faults::DiskFaultInjector;
pub use server::serve_disk;

/// Offset of the ext4 UUID in an image.
const UUID_AT: u64 = 1_024 + 0x68;

/// File written to probe a disk. Stores have no hidden files.
const PROBE: &str = ".chaos-probe";

/// The folder on a disk that its process uses: a node's store, or all of a member's data.
const STORE: &str = "store";

/// A file system in a file, with the folder where it is mounted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FaultyDisk {
    /// The sparse file.
    pub image: PathBuf,
    /// The folder.
    pub folder: PathBuf,
    /// A program with its first arguments, which calls [`serve_disk`] with two more.
    pub server: Vec<String>,
}

impl FaultyDisk {
    /// The disk that is mounted at this folder, and served by this program. Its image is beside the folder.
    #[must_use]
    pub fn at(folder: PathBuf) -> Self {
        let program = std::env::current_exe().unwrap_or_else(|_| "ashlar".into());
        let server = vec![program.display().to_string(), "chaos".to_owned(), "disk".to_owned()];
        Self { image: folder.with_extension("img"), folder, server }
    }

    /// All disks in a folder, mounted or not.
    #[must_use]
    pub fn all_in(folder: &Path) -> Vec<Self> {
        let paths = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
        let images = paths.filter(|path| path.extension().is_some_and(|kind| kind == "img"));
        let mut all: Vec<Self> = images.map(|image| Self::at(image.with_extension(""))).collect();
        all.sort_unstable_by(|one, other| one.folder.cmp(&other.folder));
        all
    }

    /// The folder on it that its process uses.
    #[must_use]
    pub fn store(&self) -> PathBuf {
        self.folder.join(STORE)
    }

    /// Creates a file system of this size unless one exists. The image is sparse.
    ///
    /// # Errors
    /// If the file cannot be written, or `mkfs.ext4` is missing or fails.
    pub fn make(&self, bytes: u64) -> anyhow::Result<()> {
        if self.image.exists() {
            return Ok(());
        }
        self.replace_image(|draft| {
            File::create(draft).and_then(|file| file.set_len(bytes)).context("create it")?;
            // A store has few files. The default inode tables and journal would take more space than its content.
            let few = ["-N", "4096", "-J", "size=16"];
            let tool = ["mkfs.ext4", "-q", "-F", "-m", "0"];
            command::run(&[&tool[..], &few, &[draft]].concat(), "").map(drop)
        })
    }

    /// Writes a new image, and renames it into place when complete.
    fn replace_image(&self, write: impl FnOnce(&str) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let draft = self.image.with_extension("new");
        // A tool may have outlived a killed run, and still write to the previous temporary image.
        fs::remove_file(&draft).ok();
        let written = write(&draft.display().to_string())
            .and_then(|()| fs::rename(&draft, &self.image).context("rename it"));
        if written.is_err() {
            // The temporary image may have filled the host's disk.
            fs::remove_file(&draft).ok();
        }
        written.with_context(|| format!("write {}", self.image.display()))
    }

    /// Mounts or remounts the file system, which clears all faults.
    ///
    /// # Errors
    /// If a tool is missing or fails.
    pub fn mount(&self) -> anyhow::Result<()> {
        self.unmount()?;
        self.switch_on()?;
        self.take_own_store_back()?;
        self.free_filler_space()
    }

    /// Unmounts the file system, if it is mounted. I/O on files still open there fails afterwards.
    ///
    /// # Errors
    /// If `umount` is missing or fails.
    pub fn unmount(&self) -> anyhow::Result<()> {
        // It could not be thawed after the unmount.
        self.resume()?;
        while self.is_mounted() {
            command::run(&["umount", "-l", &self.folder.display().to_string()], "")?;
        }
        // The kernel keeps the file system alive while files are open on it or another mount namespace, such as a
        // container's, has it. It must not write to the image concurrently with the next mount.
        self.switch_off()
    }

    /// Whether the file system is mounted.
    #[must_use]
    pub fn is_mounted(&self) -> bool {
        self.open().is_ok()
    }

    /// Opens the root folder of this file system. Rejects any other file system: a fault must never hit the host's own
    /// disk.
    pub(super) fn open(&self) -> anyhow::Result<File> {
        let root = File::open(&self.folder);
        let root = root.with_context(|| format!("open {}", self.folder.display()))?;
        ensure!(self.has(&root)?, "no disk is mounted at {}", self.folder.display());
        Ok(root)
    }

    /// Whether an open file is on this disk.
    pub(super) fn has(&self, file: &File) -> anyhow::Result<bool> {
        let device = file.metadata().context("get the device of a file")?.dev();
        let (major, minor) = (major(device), minor(device));
        // Only loop devices have it.
        if !Path::new(&format!("/sys/dev/block/{major}:{minor}/loop")).exists() {
            return Ok(false);
        }
        let mut uuid = [[0; 8]; 2];
        let read = File::open(&self.image)
            .and_then(|image| image.read_exact_at(uuid.as_flattened_mut(), UUID_AT));
        read.with_context(|| format!("read {}", self.image.display()))?;
        // This is how the kernel derives a file system id.
        let [low, high] = uuid.map(u64::from_le_bytes);
        Ok(fstatvfs(file).context("get the file system of a file")?.filesystem_id() == low ^ high)
    }
}

/// Issues an ioctl for the whole file system of an open folder.
fn ask(root: &File, request: libc::Ioctl, argument: u32) -> nix::Result<()> {
    #[allow(unsafe_code, reason = "these requests have no safe wrapper")]
    // SAFETY: the requests used here read 4 bytes at most, from a value that lives until the call
    // returns; the descriptor is open.
    let done = unsafe { libc::ioctl(root.as_raw_fd(), request, &raw const argument) };
    Errno::result(done).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    /// Enough for a file system with its journal.
    const BYTES: u64 = 128 << 20;

    /// When given an image and a folder as arguments, this test acts as the disk server.
    const SERVER: &str =
        "region::backends::disk::tests::the_process_of_a_disk_ends_when_it_is_unmounted";

    #[test]
    fn the_process_of_a_disk_ends_when_it_is_unmounted() {
        if let [.., name, image, folder] = &std::env::args().collect::<Vec<_>>()[..]
            && name == SERVER
            && Path::new(image).is_file()
        {
            return serve_disk(Path::new(image), Path::new(folder)).unwrap();
        }
        let Some(mounted) = Mounted::new() else { return };
        let process = mounted.disk.process().unwrap();
        command::run(&["umount", "-l", mounted.disk.folder.to_str().unwrap()], "").unwrap();
        process.lock_shared().unwrap();
        assert!(!mounted.disk.has_power());
    }

    fn disk_in(folder: &Path) -> FaultyDisk {
        let program = std::env::current_exe().unwrap().display().to_string();
        let server = [&program, "--exact", SERVER].map(str::to_owned).to_vec();
        FaultyDisk { image: folder.join("disk.img"), folder: folder.join("disk"), server }
    }

    /// A mounted disk; unmounted when it is dropped.
    pub(super) struct Mounted {
        pub(super) disk: FaultyDisk,
        _folder: tempfile::TempDir,
    }

    impl Mounted {
        /// `None` if this host cannot mount a disk.
        pub(super) fn new() -> Option<Self> {
            let is_able = nix::unistd::geteuid().is_root()
                && ["/dev/loop-control", "/dev/fuse"].iter().all(|path| Path::new(path).exists());
            if !is_able {
                ashlar_test_size::skip_outside_ci("disks: not root, or no loop devices or FUSE");
                return None;
            }
            let folder = tempfile::tempdir().unwrap();
            let mounted = Self { disk: disk_in(folder.path()), _folder: folder };
            mounted.disk.make(BYTES).unwrap();
            mounted.disk.mount().unwrap();
            Some(mounted)
        }
    }

    impl Drop for Mounted {
        fn drop(&mut self) {
            if let Err(error) = self.disk.unmount() {
                eprintln!("{error:#}");
            }
        }
    }

    #[test]
    fn an_image_is_replaced_whole_or_not_at_all() {
        let folder = tempfile::tempdir().unwrap();
        let (disk, draft) = (disk_in(folder.path()), folder.path().join("disk.new"));
        let mut former = File::create(&draft).unwrap();
        disk.replace_image(|draft| Ok(fs::write(draft, "whole")?)).unwrap();
        // Like a tool that has outlived its run.
        former.write_all(b"other").unwrap();
        assert_eq!(fs::read(&disk.image).unwrap(), b"whole");
        let full = disk.replace_image(|draft| {
            fs::write(draft, "a part")?;
            anyhow::bail!("no space left on device")
        });
        assert!(full.is_err() && !draft.exists(), "the space was not freed");
        assert_eq!(fs::read(&disk.image).unwrap(), b"whole");
    }

    #[test]
    fn no_other_file_system_is_taken_for_the_disk() {
        let folder = tempfile::tempdir().unwrap();
        let disk = disk_in(folder.path());
        assert!(disk.open().is_err(), "there is no folder");
        fs::create_dir(&disk.folder).unwrap();
        fs::write(&disk.image, [0; 4_096]).unwrap();
        assert!(disk.open().unwrap_err().to_string().starts_with("no disk is mounted at"));
        let Some(mounted) = Mounted::new() else { return };
        mounted.disk.open().unwrap();
        let other = FaultyDisk { folder: mounted.disk.folder.clone(), ..disk };
        assert!(other.open().is_err(), "another disk is mounted there");
    }
}
