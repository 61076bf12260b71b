//! Decides which thread takes the requests of a FUSE file.
//!
//! The file has a thread of its own, which answers even while the volume's runtime is blocked, for example by a call
//! that opens this very file. But each request then costs a second wake-up, for the volume's task. So while small
//! requests follow each other closely, the thread lets a task on the volume's runtime take them. The thread checks on
//! that task at intervals, and takes over again as soon as the task has taken nothing.

use super::intake::{BatchEnd, Intake};
use crate::device::Submission;
use ashlar_env::task::spawn_named;
use std::io;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// Batches follow each other closely if they are at most this far apart.
const CLOSE_GAP: Duration = Duration::from_millis(2);
/// After so many close batches in a row, the runtime takes the requests.
const CLOSE_BATCHES: u32 = 32;
/// Interval at which the thread then checks on the runtime. A request waits at most twice as long for a blocked runtime.
const CHECK_EVERY: Duration = Duration::from_millis(10);

/// State of the file's thread.
#[derive(Debug)]
pub(super) struct Server {
    pub(super) intake: Arc<Intake>,
    /// The runtime of the volume's task, once it is known. Without it, this thread takes all requests.
    pub(super) runtime: Arc<OnceLock<Handle>>,
    /// Closed when this thread ends. Its other end is shut down to wake this thread, after the intake is stopped.
    pub(super) ours: UnixStream,
}

impl Server {
    /// Serves until the kernel ends the connection or the intake is stopped.
    pub(super) fn run(self) {
        if let Err(error) = self.serve() {
            tracing::error!(%error, "cannot serve the FUSE file any longer");
        }
        self.intake.stop();
        self.intake.session.close();
    }

    fn serve(&self) -> io::Result<()> {
        let Intake { session, device, .. } = &*self.intake;
        let (mut close_batches, mut last_batch) = (0_u32, Instant::now());
        loop {
            let (commands, end) = self.intake.take_batch();
            if !commands.is_empty() {
                let submission = Submission { commands, sink: session.clone() };
                // Blocks while the volume's queue is full, which makes the kernel wait too.
                if let Err(refused) = device.queue.blocking_send(submission) {
                    session.complete_refused(refused.0.commands);
                }
                let now = Instant::now();
                let gap = now - std::mem::replace(&mut last_batch, now);
                // This thread copies a large write while the volume's task sends the one before.
                let is_close = gap <= CLOSE_GAP && end != BatchEnd::Large;
                close_batches = if is_close { close_batches.saturating_add(1) } else { 0 };
            }
            match (end, self.runtime.get()) {
                (BatchEnd::Stopped, _) => return Ok(()),
                (_, Some(runtime)) if close_batches >= CLOSE_BATCHES => {
                    self.leave_to(runtime)?;
                    close_batches = 0;
                }
                (BatchEnd::Drained | BatchEnd::Alone, _) => session.kernel.wait(&self.ours)?,
                (BatchEnd::Full | BatchEnd::Large, _) => {}
            }
        }
    }

    /// Lets a task take the requests, for as long as it keeps doing so.
    fn leave_to(&self, runtime: &Handle) -> io::Result<()> {
        let has_taken = Arc::new(AtomicBool::new(false));
        let _entered = runtime.enter();
        let (intake, progress) = (self.intake.clone(), has_taken.clone());
        let take = async move {
            if let Err(error) = take_requests(&intake, &progress).await {
                tracing::debug!(%error, "the file's thread takes the FUSE requests again");
            }
        };
        let _task = spawn_named("client-fuse", take).abort_on_drop();
        loop {
            super::kernel::wait_for_stop(&self.ours, CHECK_EVERY)?;
            if !has_taken.swap(false, Ordering::Relaxed) || self.intake.is_stopped() {
                return Ok(());
            }
        }
    }
}

/// Takes requests on the volume's runtime, and sets `has_taken` for each batch of small ones. It may be cancelled at any
/// point, because it holds no request while it waits.
async fn take_requests(intake: &Intake, has_taken: &AtomicBool) -> io::Result<()> {
    // A task that was aborted may still have the file's own descriptor registered.
    let kernel = crate::export::watch(intake.session.kernel.0.try_clone()?)?;
    loop {
        let mut readiness = kernel.readable().await?;
        let place = intake.device.queue.reserve().await.map_err(io::Error::other)?;
        let (commands, end) = intake.take_batch();
        if !commands.is_empty() {
            has_taken.fetch_or(end != BatchEnd::Large, Ordering::Relaxed);
            place.send(Submission { commands, sink: intake.session.clone() });
        } else {
            drop(place);
        }
        match end {
            BatchEnd::Stopped => return Ok(()),
            BatchEnd::Drained => readiness.clear_ready(),
            // The volume's task sends this batch before the next one is read.
            BatchEnd::Alone | BatchEnd::Full | BatchEnd::Large => tokio::task::yield_now().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::device::{BlockDevice, Command, Completion, Content, DeviceInfo, Submission};
    use crate::export::fuse::{FILE_NAME, mount};
    use std::os::unix::fs::FileExt;
    use std::sync::{Arc, mpsc};
    use std::time::Duration;

    /// A device that completes each request at once, on a thread of its own.
    fn prompt_device() -> BlockDevice {
        let (queue, mut submissions) = tokio::sync::mpsc::channel(1);
        let serve = move || {
            while let Some(Submission { commands, sink }) = submissions.blocking_recv() {
                let done = |Command { tag, .. }| Completion { tag, result: Ok(Content::default()) };
                sink.complete(&mut commands.into_iter().map(done).collect());
            }
        };
        ashlar_env::task::spawn_thread("device", serve).unwrap();
        let info = DeviceInfo { name: "test".into(), id: "test".into(), read_only: false };
        BlockDevice { info: Arc::new(info), size: tokio::sync::watch::channel(4096).1, queue }
    }

    #[test]
    fn a_busy_file_still_answers_while_the_volumes_runtime_is_blocked() {
        let folder = tempfile::tempdir().unwrap();
        let Ok(mounted) = mount(prompt_device(), folder.path()) else {
            return ashlar_test_size::skip("this user cannot mount a FUSE file system");
        };
        // Nothing ever runs this runtime.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        mounted.serve_on(runtime.handle().clone());
        let (path, tasks) = (folder.path().join(FILE_NAME), runtime.metrics());
        let (finished, outcome) = mpsc::channel();
        let write = move || {
            let file = std::fs::File::options().write(true).open(&path).unwrap();
            while tasks.num_alive_tasks() < 3 {
                file.write_all_at(&[1; 4096], 0).unwrap();
            }
            drop((file, std::fs::File::open(&path).unwrap()));
            finished.send(()).unwrap();
        };
        ashlar_env::task::spawn_thread("writer", write).unwrap();
        let outcome = outcome.recv_timeout(Duration::from_secs(120));
        // The aborted tasks keep the connection to the kernel open.
        drop((mounted, runtime));
        assert_eq!(outcome, Ok(()));
    }
}
