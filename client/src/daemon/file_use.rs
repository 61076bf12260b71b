//! Finds the users of the volume's FUSE file: a daemon stops only if there are none.

use crate::export::fuse::{self, FuseFile};
use crate::export::ublk::note;
use crate::mount;
use crate::namespace::outside;
use ashlar_env::task::spawn_thread;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// How long udev or `ashlar status` may keep a loop device open after its unmount, or a container that is starting on a
/// busy host may keep its mount.
const TRANSIENT_USE_WITHIN: Duration = Duration::from_secs(3);
/// Interval between checks whether the file is in use.
const CHECK_EVERY: Duration = Duration::from_millis(20);
/// Timeout of [`busy_reason`]. While the volume is stuck, calls on its file may hang.
const ANSWERED_WITHIN: Duration = Duration::from_secs(5);

/// What keeps a file in use.
struct FileUse {
    reason: String,
    /// The use may be transient.
    is_brief: bool,
}

impl FileUse {
    /// Use by mounts, in any mount namespace.
    fn by_mounts(file: &Path) -> Option<Self> {
        let (of_here, of_others) = (file.to_owned(), file.to_owned());
        let here = outside(move || {
            [mount::mounts_of(&of_here), mount::device_binds_of(&of_here)].concat()
        });
        let elsewhere = outside(move || mount::mounts_elsewhere(&of_others));
        let here_named = here.iter().map(|dir| dir.display().to_string());
        let places: Vec<_> = here_named.chain(elsewhere.iter().map(ToString::to_string)).collect();
        if places.is_empty() {
            let file = file.to_owned();
            let is_busy = outside(move || note::is_in_use(&file));
            return is_busy.then(|| Self::by_a_program(&io::ErrorKind::ResourceBusy.into()));
        }
        let reason = format!("the volume is mounted on {}; unmount it first", places.join(", "));
        // A starting container briefly has all mounts of the host.
        Some(Self { reason, is_brief: here.is_empty() })
    }

    /// Use by programs and loop devices that have the file open.
    fn by_open_files(file: &Path) -> Option<Self> {
        let file = file.to_owned();
        let is_open = outside(move || fuse::is_open(&file));
        matches!(is_open, Ok(true)).then(|| Self::by_a_program(&io::ErrorKind::ResourceBusy.into()))
    }

    fn by_a_program(error: &io::Error) -> Self {
        let reason = format!(
            "the volume's file is in use by a program on this host, possibly in a container ({error}); close it first"
        );
        Self { reason, is_brief: true }
    }
}

/// Polls until the file is unused. Fails with the reason if the use is not transient.
fn until_unused(mut look: impl FnMut() -> Option<FileUse>) -> Result<(), String> {
    let until = Instant::now() + TRANSIENT_USE_WITHIN;
    while let Some(found) = look() {
        if !found.is_brief || Instant::now() >= until {
            return Err(found.reason);
        }
        std::thread::sleep(CHECK_EVERY);
    }
    Ok(())
}

/// Why [`unmount`] would fail now; none if unknown.
pub(super) async fn busy_reason(file: PathBuf) -> Option<String> {
    let (say, said) = oneshot::channel();
    let look = move || {
        let used = || FileUse::by_mounts(&file).or_else(|| FileUse::by_open_files(&file));
        drop(say.send(until_unused(used)));
    };
    // On a detached thread, because it may hang.
    if let Err(error) = spawn_thread("client-file-use", look) {
        tracing::warn!(%error, "cannot determine whether the volume's file is in use");
        return None;
    }
    tokio::time::timeout(ANSWERED_WITHIN, said).await.ok()?.ok()?.err()
}

/// Unmounts the daemon's file; returns it with the reason if it is in use.
pub(super) fn unmount(file: FuseFile) -> Result<(), (FuseFile, String)> {
    let path = file.dir().join(fuse::FILE_NAME);
    let mut kept = Some(file);
    // Check mounts first: a mount in another namespace does not make the unmount fail.
    let unused = until_unused(|| {
        FileUse::by_mounts(&path).or_else(|| {
            let (same, error) = kept.take()?.unmount().err()?;
            kept = Some(same);
            Some(FileUse::by_a_program(&error))
        })
    });
    match (unused, kept) {
        (Err(reason), Some(file)) => Err((file, reason)),
        (Ok(()), _) | (Err(_), None) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_use_that_ends_in_a_moment_is_waited_for_and_another_is_the_reason() {
        let mut left = 3;
        let looked_at = until_unused(|| {
            left -= 1;
            (left > 0).then(|| FileUse { reason: "brief".to_owned(), is_brief: true })
        });
        assert_eq!((looked_at, left), (Ok(()), 0));
        let mounted = || Some(FileUse { reason: "mounted".to_owned(), is_brief: false });
        assert_eq!(until_unused(mounted), Err("mounted".to_owned()));
    }
}
