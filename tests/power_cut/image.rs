//! One power cut: suspends a process that writes to a file system image, and checks a copy of the image.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};

use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

use super::{FOLDER, SUBJECT, TIMEOUT, find};

pub(super) enum Cut {
    NotPossible(String),
    /// Number of acknowledged writes found again, or what is missing.
    Checked(Result<u64, String>),
}

/// A mounted image; unmounted when dropped.
struct MountedImage(PathBuf);

impl MountedImage {
    fn new(image: &Path, at: &Path, file_system: &str) -> Result<Self, String> {
        std::fs::create_dir_all(at).unwrap();
        // ext4's periodic commit must not hide a missing sync.
        let options = if file_system == "ext4" { "loop,commit=300" } else { "loop,nouuid" };
        run(Command::new("mount").args(["-o", options]).arg(image).arg(at))?;
        Ok(Self(at.to_owned()))
    }
}

impl Drop for MountedImage {
    fn drop(&mut self) {
        let now = run(Command::new("umount").arg(&self.0));
        // The mount may still be busy.
        if let Err(e) = now.or_else(|_| run(Command::new("umount").arg("-l").arg(&self.0))) {
            eprintln!("{e}");
        }
    }
}

/// The writer's process; killed when dropped.
struct WriterProcess {
    child: Child,
    acknowledged: Receiver<u64>,
}

impl WriterProcess {
    fn start(subject: &str, folder: &Path) -> Self {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "writer", "--nocapture"])
            .env(SUBJECT, subject)
            .env(FOLDER, folder)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let (tx, acknowledged) = channel();
        std::thread::spawn(move || {
            let numbers = lines.map_while(Result::ok);
            for n in numbers.filter_map(|l| l.strip_prefix("acknowledged ")?.parse().ok()) {
                if tx.send(n).is_err() {
                    return;
                }
            }
        });
        Self { child, acknowledged }
    }

    /// Waits for about `count` acknowledgements, then suspends the process.
    fn stop_after(&self, count: u64) -> u64 {
        let mut last = 0;
        while last < count {
            match self.acknowledged.recv_timeout(TIMEOUT) {
                Ok(n) => last = n,
                Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => break,
            }
        }
        let id = Pid::from_raw(i32::try_from(self.child.id()).unwrap());
        kill(id, Signal::SIGSTOP).unwrap();
        // The signal stops the threads one by one. A thread that still ran during the copy would make the image
        // inconsistent.
        let stopped = waitpid(id, Some(WaitPidFlag::WUNTRACED)).unwrap();
        assert!(matches!(stopped, WaitStatus::Stopped(..)), "{stopped:?}");
        // Acknowledgements printed before the copy count too.
        self.acknowledged.try_iter().last().unwrap_or(last)
    }
}

impl Drop for WriterProcess {
    fn drop(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

fn run(command: &mut Command) -> Result<(), String> {
    match command.output() {
        Ok(out) if out.status.success() => Ok(()),
        Ok(out) => Err(format!("{command:?}: {}", String::from_utf8_lossy(&out.stderr).trim())),
        Err(e) => Err(format!("{command:?}: {e}")),
    }
}

/// Cuts power under `subject` after about `writes` acknowledgements.
pub(super) fn cut_once(subject: &str, file_system: &str, writes: u64) -> Cut {
    let memory = Path::new("/dev/shm");
    let dir = if memory.is_dir() {
        tempfile::tempdir_in(memory).unwrap()
    } else {
        tempfile::tempdir().unwrap()
    };
    let (image, copy) = (dir.path().join("image"), dir.path().join("copy"));
    // xfs refuses less than 300 MB.
    std::fs::File::create(&image).unwrap().set_len(320 << 20).unwrap();
    let made = run(Command::new(format!("mkfs.{file_system}")).arg("-q").arg(&image));
    let mounted =
        made.and_then(|()| MountedImage::new(&image, &dir.path().join("live"), file_system));
    let mounted = match mounted {
        Ok(mounted) => mounted,
        Err(why) => return Cut::NotPossible(why),
    };
    let writer = WriterProcess::start(subject, &mounted.0);
    let acknowledged = writer.stop_after(writes);
    run(Command::new("cp").arg("--sparse=always").arg(&image).arg(&copy)).unwrap();
    drop(writer);
    drop(mounted);
    let after = match MountedImage::new(&copy, &dir.path().join("after"), file_system) {
        Ok(after) => after,
        Err(e) => panic!("the copy of a file system cannot be mounted: {e}"),
    };
    assert!(acknowledged >= writes, "the writer stopped after {acknowledged} of {writes}");
    let outcome = find(subject, &after.0, acknowledged);
    Cut::Checked(outcome.map(|()| acknowledged))
}
