//! The users of a mounted volume: a file for each id of a `Mount`, with a line for each call that has had no `Unmount`.
//!
//! `docker cp` mounts with the id of its running container. A dockerd that is killed, or whose call times out, never
//! unmounts. So the files only bridge the time until a container has the mount; from then on the kernel knows.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

/// From a `Mount` until its container runs. Docker may first copy a folder of the image.
const STARTS_WITHIN: Duration = Duration::from_secs(600);

/// Their folder. It exists from before the attach until after the detach.
pub(super) struct MountUsers(pub(super) PathBuf);

/// Other callers, such as Podman, may end while their containers start.
pub(super) fn is_engine(pid: &str) -> bool {
    fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.trim() == "dockerd")
}

impl MountUsers {
    pub(super) fn of(home: &Path) -> Self {
        Self(home.join("users"))
    }

    /// `engine` is the process id of the calling dockerd, or empty.
    pub(super) fn add(&self, id: &str, engine: &str) -> io::Result<()> {
        let file = self.0.join(id);
        fs::write(&file, format!("{engine}\n{}", fs::read_to_string(&file).unwrap_or_default()))
    }

    pub(super) fn remove(&self, id: &str) -> io::Result<()> {
        let file = self.0.join(id);
        let Ok(calls) = fs::read_to_string(&file) else { return Ok(()) };
        match calls.split_once('\n') {
            None | Some((_, "")) => fs::remove_file(file),
            Some((_, earlier)) => fs::write(file, earlier),
        }
    }

    pub(super) fn clear(&self) -> io::Result<()> {
        fs::create_dir_all(&self.0)?;
        fs::read_dir(&self.0)?.try_for_each(|user| fs::remove_file(user?.path()))
    }

    /// Whether a container may be about to use the mount.
    pub(super) fn may_be_starting(&self) -> bool {
        fs::read_dir(&self.0).into_iter().flatten().flatten().any(|user| {
            let age =
                user.metadata().and_then(|it| it.modified()).ok().and_then(|at| at.elapsed().ok());
            let calls = fs::read_to_string(user.path()).unwrap_or_default();
            let engine = calls.lines().next().filter(|pid| !pid.is_empty());
            age.is_none_or(|age| age < STARTS_WITHIN) && engine.is_none_or(is_engine)
        })
    }
}
