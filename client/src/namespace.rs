//! Isolates a process that serves volumes from the file systems that are mounted on them.
//!
//! When the last process of a mount namespace exits, the kernel unmounts its file systems during that exit, and waits
//! until everything is written. If the same process serves the volume, it deadlocks and cannot be killed. This happened
//! to every client in a container that was killed.
//!
//! Therefore only the first thread of an attach daemon or a holder stays in the original mount namespace. All other
//! threads have a namespace in which no volume is mounted, and their own file descriptor table ([`isolate`]). Work on
//! the user's mounts runs on threads started by the first one ([`outside`]), which have no FUSE connection open: if
//! they hang, the others can still exit, the connection closes, and the hung call fails.
//!
//! Without the necessary privilege the process is not isolated; only root mounts volumes.

use crate::fd_passing;
use ashlar_env::task::spawn_thread;
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{SigSet, SigmaskHow};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

type Job = Box<dyn FnOnce() + Send>;

/// Length of the queue of the first thread, which only starts jobs.
const JOBS_MAX: usize = 16;
/// Default stack size of a process's first thread.
const STACK_BYTES: usize = 8 << 20;
/// Timeout for unmounting unneeded mounts. Only the last mount of a volume takes longer, because its final writes may
/// wait for this process.
const UNMOUNTED_WITHIN: Duration = Duration::from_secs(1);
/// File systems of the kernel, which write to no disk.
const KERNEL_FILE_SYSTEMS: [&str; 3] = ["/proc", "/sys", "/dev"];

/// Files for host name resolution. In a container the first two are mount points.
const TO_FIND_HOSTS: [&str; 4] =
    ["/etc/resolv.conf", "/etc/hosts", "/etc/nsswitch.conf", "/usr/lib"];

/// Access to the original namespace, once the other threads have left it.
static OUTSIDE: OnceLock<OriginalNamespace> = OnceLock::new();

#[derive(Debug)]
struct OriginalNamespace {
    jobs: SyncSender<Option<Job>>,
    /// Receives descriptors from the other table. Both ends are open in both tables, with the same numbers.
    inner_end: Mutex<UnixStream>,
    outer_end: UnixStream,
}

/// Runs `serve` in its own mount namespace, with only the mounts that lead to the `needed` paths and to the working
/// folder. Must be called by the first thread, before any other is started.
///
/// # Errors
/// A system call fails.
pub fn isolate<T: Send>(needed: &[PathBuf], serve: impl FnOnce() -> T + Send) -> io::Result<T> {
    let (inner_end, outer_end) = UnixStream::pair()?;
    let (jobs, waiting) = sync_channel(JOBS_MAX);
    // Signal handlers write to a descriptor that is only in the table of the other threads. So signals are blocked
    // on the first thread and on those that it starts.
    let signals = SigSet::all().thread_swap_mask(SigmaskHow::SIG_SETMASK)?;
    std::thread::scope(|scope| {
        let run = move || {
            signals.thread_set_mask()?;
            let outcome = leave(needed).map(|has_left| {
                if has_left {
                    let inner_end = Mutex::new(inner_end);
                    let outside = OriginalNamespace { jobs: jobs.clone(), inner_end, outer_end };
                    // It is not set yet, because this is called once.
                    drop(OUTSIDE.set(outside));
                }
                serve()
            });
            // Ends the loop of the first thread below.
            drop(jobs.send(None));
            outcome
        };
        let builder = std::thread::Builder::new().name("serve".to_owned());
        let serving = builder.stack_size(STACK_BYTES).spawn_scoped(scope, run)?;
        for job in waiting.iter().map_while(|job: Option<Job>| job) {
            start(job);
        }
        serving.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Runs a job on a new thread, or on this one if no thread can be created, because the caller waits for the job.
fn start(job: Job) {
    let job = Arc::new(Mutex::new(Some(job)));
    let run = |job: &Mutex<Option<Job>>| {
        let job = job.lock().unwrap_or_else(PoisonError::into_inner).take();
        job.into_iter().for_each(|job| job());
    };
    let same = Arc::clone(&job);
    if let Err(error) = spawn_thread("client-outside", move || run(&same)) {
        tracing::warn!(%error, "cannot start a thread for work on mounts; running it on the first thread");
        run(&job);
    }
}

/// Leaves the mount namespace; returns whether that is possible here.
fn leave(needed: &[PathBuf]) -> io::Result<bool> {
    // In a chroot the mounts cannot be made private recursively.
    if ashlar_env::mounts::at(Path::new("/")).is_none() {
        return Ok(false);
    }
    match unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_FILES) {
        Ok(()) => {}
        Err(Errno::EPERM) => return Ok(false),
        Err(error) => return Err(error.into()),
    }
    // No propagation in either direction: an unmount here does not reach the user, nor a mount there this process.
    let none = None::<&str>;
    match mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none) {
        Ok(()) => {}
        // Without this privilege no volume can be mounted either.
        Err(Errno::EPERM | Errno::EACCES) => return Ok(true),
        Err(error) => return Err(error.into()),
    }
    let mut needed = needed.to_vec();
    // The working folder may have been removed.
    needed.extend(std::env::current_dir());
    let led_to: Vec<_> = needed.iter().map(|path| leads_to(path)).collect();
    needed.extend(TO_FIND_HOSTS.map(PathBuf::from));
    // The targets of symbolic links too.
    let real: Vec<_> =
        needed.iter().flat_map(|path| existing(path, |path| path.canonicalize())).collect();
    needed.extend(real);
    let (say, said) = sync_channel(2);
    let paths = needed.clone();
    spawn_thread("client-unmount", move || {
        // This thread may hang on a volume, and must not have its FUSE connection open then.
        let apart = unshare(CloneFlags::CLONE_FILES);
        say.send(apart).ok();
        unmount_others(&paths);
        say.send(Ok(())).ok();
    })?;
    said.recv().map_err(io::Error::other)??;
    if said.recv_timeout(UNMOUNTED_WITHIN).is_err() {
        tracing::warn!("timed out waiting for inherited mounts to be unmounted");
    }
    match needed.iter().zip(led_to).find(|(_, led_to)| led_to.as_ref().is_some_and(has_moved)) {
        None => Ok(true),
        Some((path, _)) => {
            let why = "leads through symbolic links over several mounts; use its real path";
            Err(io::Error::other(format!("{} {why}", path.display())))
        }
    }
}

/// Applies `ask` to a path, or to its nearest existing parent.
fn existing<T>(path: &Path, ask: impl Fn(&Path) -> io::Result<T>) -> Option<T> {
    path.ancestors().find_map(|path| ask(path).ok())
}

/// The nearest existing folder of a path, with its device and inode. What is below may be created or replaced at any time.
fn leads_to(path: &Path) -> Option<(PathBuf, (u64, u64))> {
    path.ancestors().find_map(|path| {
        let found = std::fs::metadata(path).ok().filter(std::fs::Metadata::is_dir)?;
        Some((path.to_owned(), (found.dev(), found.ino())))
    })
}

fn has_moved(led_to: &(PathBuf, (u64, u64))) -> bool {
    leads_to(&led_to.0).as_ref() != Some(led_to)
}

/// Unmounts everything that does not lead to a `needed` path, so that this process does not keep it in use.
fn unmount_others(needed: &[PathBuf]) {
    // `thread-self`, because `/proc/self` shows the namespace of the first thread.
    let table = ashlar_env::mounts::of_process("/proc/thread-self");
    for dir in table.into_iter().rev().map(|mount| mount.dir) {
        let is_needed = needed.iter().any(|path| path.starts_with(&dir))
            || KERNEL_FILE_SYSTEMS.iter().any(|of_kernel| dir.starts_with(of_kernel));
        if !is_needed && let Err(error) = umount2(&dir, MntFlags::MNT_DETACH) {
            tracing::debug!(dir = %dir.display(), %error, "cannot unmount it in the daemon's namespace");
        }
    }
}

/// Runs `job` in the user's mount namespace and waits for it; not for an async task. The job has another table of
/// file descriptors, so neither it nor its result may contain any.
pub(crate) fn outside<T: Send + 'static>(job: impl FnOnce() -> T + Send + 'static) -> T {
    let Some(outside) = OUTSIDE.get() else { return job() };
    let (say, said) = sync_channel(1);
    let job = move || drop(say.send(job()));
    if outside.jobs.send(Some(Box::new(job))).is_ok()
        && let Ok(outcome) = said.recv()
    {
        return outcome;
    }
    // The first thread is ending the process.
    loop {
        std::thread::park();
    }
}

/// Like [`outside`] for a job that opens a file, which is passed to the caller's table.
pub(crate) fn open_outside(
    open: impl FnOnce() -> io::Result<OwnedFd> + Send + 'static,
) -> io::Result<OwnedFd> {
    let Some(way) = OUTSIDE.get() else { return open() };
    let inner_end = way.inner_end.lock().unwrap_or_else(PoisonError::into_inner);
    outside(move || {
        let opened = open()?;
        fd_passing::send(way.outer_end.as_fd(), &[0], opened.as_fd()).map(drop)
    })?;
    let (_, opened) = fd_passing::receive(inner_end.as_fd(), &mut [0])?;
    opened.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_that_another_daemon_creates_meanwhile_is_no_lost_path() {
        let root = tempfile::tempdir().unwrap();
        let state = root.path().join("state");
        let before = leads_to(&state.join("v")).unwrap();
        std::fs::create_dir(&state).unwrap();
        assert!(!has_moved(&before));
        let before = leads_to(&state.join("v")).unwrap();
        std::fs::remove_dir(&state).unwrap();
        assert!(has_moved(&before));
    }
}
