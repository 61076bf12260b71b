//! The process that emulates a disk's controller. Killing it cuts the power.
//!
//! ```text
//!  store -> ext4 -> loop device -> FUSE file -> this process: write cache (`cache.rs`) -> image
//! ```
//! It never touches the file system on its disk, so it can always be killed. It outlives its parent, and exits when
//! that file system is unmounted.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, ensure};
use ashlar_client::daemon::prepare_for_writeback;
use ashlar_client::device::{
    BlockDevice, Command, Completion, Content, DeviceInfo, Io, IoError, Piece, SUBMISSIONS_MAX,
    Submission,
};
use ashlar_client::export::fuse;
use ashlar_env::rng::SeededRng;
use ashlar_env::task::spawn_thread;
use nix::errno::Errno;
use nix::mount::{MntFlags, umount2};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, dup2_stderr, dup2_stdout};
use tokio::sync::{mpsc, watch};

use super::cache::WriteCache;
use super::{FaultyDisk, command};

/// Extension of the pid file next to the image. The server keeps it locked.
const PID: &str = "pid";

/// Attempts to take that lock: a few tens of milliseconds in total.
const LOCK_TRIES: u32 = 100_000;

/// Mounts the file system of an image at a folder, and serves its disk until it is unmounted. Closes standard output
/// and error once it is mounted.
///
/// # Errors
/// If this host has no FUSE or loop devices, or the image cannot be used.
pub fn serve_disk(image: &Path, folder: &Path) -> anyhow::Result<()> {
    prepare_for_writeback();
    let mut options = OpenOptions::new();
    options.read(true).write(true);
    let content = options.open(image).with_context(|| format!("open {}", image.display()))?;
    let pid = options.create(true).truncate(false).open(image.with_extension(PID));
    let mut pid = pid.context("create the pid file")?;
    // A check for a running server also holds the lock briefly.
    ensure!((0..LOCK_TRIES).any(|_| pid.try_lock().is_ok()), "another process serves this disk");
    pid.set_len(0)
        .and_then(|()| write!(pid, "{}", std::process::id()))
        .context("write the pid file")?;

    let (_size, size) = watch::channel(content.metadata().context("get its size")?.len());
    let (queue, submissions) = mpsc::channel(SUBMISSIONS_MAX);
    let cache = WriteCache::new(content, SeededRng::system());
    let thread = spawn_thread("chaos-disk", move || answer(submissions, cache))?;
    let info =
        Arc::new(DeviceInfo { name: "disk".to_owned(), id: String::new(), read_only: false });
    mount(BlockDevice { info, size, queue }, &image.with_extension("fuse"), folder)?;

    let nowhere = OpenOptions::new().write(true).open("/dev/null").context("open /dev/null")?;
    dup2_stdout(&nowhere).and_then(|()| dup2_stderr(&nowhere)).context("close the output")?;
    thread.join().ok().context("the disk server panicked")?.context("write the image")
}

/// Mounts the file system on a device. The FUSE file is briefly at `passing`; after that only the loop device holds it.
fn mount(device: BlockDevice, passing: &Path, folder: &Path) -> anyhow::Result<()> {
    // A process killed at this point may have left its mount behind.
    umount2(passing, MntFlags::MNT_DETACH).ok();
    for one in [passing, folder] {
        fs::create_dir_all(one).with_context(|| format!("create {}", one.display()))?;
    }
    let file = fuse::mount_with_write_cache(device, passing).context("mount a FUSE file")?;
    let [from, to] =
        [&passing.join(fuse::FILE_NAME), folder].map(|path| path.display().to_string());
    let mounted = command::run(&["mount", "-t", "ext4", "-o", "loop", &from, &to], "");
    umount2(passing, MntFlags::MNT_DETACH).context("unmount the FUSE file")?;
    // Dropping it would stop its thread.
    std::mem::forget(file);
    mounted.map(drop)
}

/// Executes requests until the file is gone.
fn answer(mut submissions: mpsc::Receiver<Submission>, mut cache: WriteCache) -> io::Result<()> {
    while let Some(Submission { commands, sink }) = submissions.blocking_recv() {
        let complete = |Command { tag, io }| {
            let result = execute(io, &mut cache).map_err(|_of_host| IoError::Damaged);
            Completion { tag, result }
        };
        sink.complete(&mut commands.into_iter().map(complete).collect());
    }
    cache.flush()
}

fn execute(io: Io, cache: &mut WriteCache) -> io::Result<Content> {
    let mut pieces = Vec::new();
    match io {
        Io::Read { offset, len } => {
            pieces.push(Piece { len, data: Some(cache.read(offset, len as usize)?.into()) });
        }
        Io::Write { offset, data } => cache.write(offset, data)?,
        Io::Zero { offset, len } => cache.zero(offset, len)?,
        Io::Flush => cache.flush()?,
        Io::Survey { .. } => return Err(io::ErrorKind::Unsupported.into()),
    }
    Ok(Content { pieces })
}

impl FaultyDisk {
    /// Starts the server, which mounts the disk.
    pub(super) fn switch_on(&self) -> anyhow::Result<()> {
        let paths = [&self.image, &self.folder].map(|path| path.display().to_string());
        let own = self.server.iter().chain(&paths).map(String::as_str);
        // `cat` ends when the process closes its output, or when the command times out.
        let apart = ["sh", "-c", "setsid -f \"$@\" 2>&1 | cat", "sh"].into_iter();
        let said = command::run(&apart.chain(own).collect::<Vec<_>>(), "")?;
        ensure!(self.is_mounted(), "mount {}: {}", self.image.display(), said.trim());
        Ok(())
    }

    /// The locked pid file, if the server is running.
    pub(super) fn process(&self) -> Option<File> {
        let file = File::open(self.image.with_extension(PID)).ok()?;
        matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)).then_some(file)
    }

    pub(super) fn has_power(&self) -> bool {
        self.process().is_some()
    }

    /// Kills the server, if running, and waits for it to exit. Unflushed writes may be lost.
    pub(super) fn switch_off(&self) -> anyhow::Result<()> {
        let Some(file) = self.process() else { return Ok(()) };
        let pid = io::read_to_string(&file).ok().and_then(|text| text.parse::<i32>().ok());
        // Zero or less would address a whole process group.
        let pid = pid.filter(|pid| *pid > 0).context("the disk server is still starting")?;
        match kill(Pid::from_raw(pid), Signal::SIGKILL) {
            Ok(()) | Err(Errno::ESRCH) => {
                file.lock_shared().context("wait for the disk server to exit")
            }
            Err(error) => Err(error).context("kill the disk server"),
        }
    }
}
