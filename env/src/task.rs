//! Named tasks and threads; a panic in any of them ends the process.
//!
//! A process that has lost a task is worse than a dead one, because peers keep waiting for it. The
//! binary therefore calls [`abort_on_panic`] first, and every task or thread started here aborts
//! the process when it panics, even without that hook (in tests). The only exception is the opening
//! of a sled store, because sled panics on damaged files instead of returning an error
//! ([`exempt_from_abort`]).

use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use tokio::task::JoinHandle;

/// Environment variable that a supervisor sets for its children to its process id. A child ends with that process.
pub const PARENT_VARIABLE: &str = "ASHLAR_DIE_WITH_PARENT";

/// The name of the Helm chart's storage pod in which this process runs, also if `kubectl exec` has started it.
#[must_use]
pub fn storage_pod() -> Option<String> {
    std::env::var("ASHLAR_POD_NAME").ok()
}

/// Name prefix of sled's own threads and of the thread that opens a store.
const SLED_PREFIX: &str = "sled-";

/// Number of sled stores being opened. Only meanwhile may sled's threads panic.
static GUARDED_OPENS: AtomicUsize = AtomicUsize::new(0);

/// The task was cancelled (aborted, or its runtime shut down) before it finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("task {name} was cancelled")]
pub struct Cancelled {
    /// Name given at [`spawn_named`].
    pub name: &'static str,
}

/// A running task. It continues when this value is dropped, unless [`Task::abort_on_drop`] was
/// called.
#[derive(Debug)]
pub struct Task<T> {
    name: &'static str,
    handle: JoinHandle<T>,
    abort_on_drop: bool,
}

impl<T> Task<T> {
    /// Name of the task.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Asks the runtime to cancel the task at its next await.
    pub fn abort(&self) {
        self.handle.abort();
    }

    /// Whether the task has ended.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.handle.is_finished()
    }

    /// Cancels the task when this value is dropped.
    #[must_use]
    pub fn abort_on_drop(mut self) -> Self {
        self.abort_on_drop = true;
        self
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        if self.abort_on_drop {
            self.handle.abort();
        }
    }
}

impl<T> Future for Task<T> {
    type Output = Result<T, Cancelled>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let name = self.name;
        // A panic never gets here: it has already aborted the process.
        Pin::new(&mut self.handle).poll(cx).map(|r| r.map_err(|_| Cancelled { name }))
    }
}

/// Starts `future` on the current tokio runtime under `name`.
///
/// # Panics
/// Outside a tokio runtime. A panic of the future itself aborts the process.
pub fn spawn_named<F>(name: &'static str, future: F) -> Task<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    #[allow(clippy::disallowed_methods, reason = "the only place that spawns tasks")]
    let handle = tokio::spawn(GuardedFuture { name, future: Some(Box::pin(future)) });
    Task { name, handle, abort_on_drop: false }
}

/// Aborts the process if its future panics when polled or dropped. A panic elsewhere may drop the runtime, and this
/// future with it: that must not abort.
struct GuardedFuture<F> {
    name: &'static str,
    /// `None` only while it is being dropped.
    future: Option<Pin<Box<F>>>,
}

impl<F: Future> Future for GuardedFuture<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let name = self.name;
        let Some(future) = &mut self.future else { unreachable!("polled while being dropped") };
        abort_if_panics(name, || future.as_mut().poll(cx))
    }
}

impl<F> Drop for GuardedFuture<F> {
    fn drop(&mut self) {
        abort_if_panics(self.name, || self.future = None);
    }
}

/// Starts an operating-system thread under `name` (15 bytes are visible in `ps`).
///
/// # Errors
/// If the kernel refuses another thread.
pub fn spawn_thread<F, T>(name: &str, body: F) -> std::io::Result<std::thread::JoinHandle<T>>
where
    F: FnOnce() -> T + Send + 'static,
    T: Send + 'static,
{
    std::thread::Builder::new().name(name.to_owned()).spawn(|| abort_if_panics("thread", body))
}

fn abort_if_panics<T>(name: &'static str, body: impl FnOnce() -> T) -> T {
    // Unwind safety does not matter: nothing runs after a panic.
    catch_unwind(AssertUnwindSafe(body)).unwrap_or_else(|_| {
        tracing::error!(task = name, "task panicked; aborting");
        std::process::abort()
    })
}

/// Installs the panic hook: print the usual report, then abort. Call it first in `main`.
pub fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        crate::crash::report_panic();
        report(info);
        if !exempt_now(GUARDED_OPENS.load(Ordering::SeqCst)) {
            std::process::abort();
        }
    }));
}

/// Allows threads whose name starts with `sled-` to panic until the returned value is dropped.
#[must_use]
pub(crate) fn exempt_from_abort() -> Exemption {
    GUARDED_OPENS.fetch_add(1, Ordering::SeqCst);
    Exemption(())
}

/// See [`exempt_from_abort`].
#[derive(Debug)]
pub(crate) struct Exemption(());

impl Drop for Exemption {
    fn drop(&mut self) {
        GUARDED_OPENS.fetch_sub(1, Ordering::SeqCst);
    }
}

fn exempt_now(guarded_opens: usize) -> bool {
    guarded_opens > 0 && std::thread::current().name().is_some_and(|n| n.starts_with(SLED_PREFIX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_task_returns_its_value_and_knows_its_name() {
        let task = spawn_named("answer", async { 42 });
        assert_eq!(task.name(), "answer");
        assert_eq!(task.await, Ok(42));
    }

    #[tokio::test]
    async fn an_aborted_task_says_cancelled() {
        let task = spawn_named("forever", std::future::pending::<()>());
        task.abort();
        assert_eq!(task.await, Err(Cancelled { name: "forever" }));
    }

    #[tokio::test]
    #[should_panic(expected = "the caller's own panic")]
    async fn a_panic_that_drops_the_runtime_does_not_abort_the_process() {
        let (started, has_started) = tokio::sync::oneshot::channel();
        spawn_named("forever", async move {
            started.send(()).unwrap();
            std::future::pending::<()>().await;
        });
        has_started.await.unwrap();
        panic!("the caller's own panic");
    }

    /// Runs `body` in a process of its own, which must abort.
    async fn assert_aborts(body: impl Future<Output = ()>) {
        const IS_CHILD: &str = "ASHLAR_TEST_PANICS";
        if std::env::var_os(IS_CHILD).is_some() {
            return body.await;
        }
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        child.args(["--exact", std::thread::current().name().unwrap()]).env(IS_CHILD, "1");
        // A core dump would be written to the working folder.
        let folder = tempfile::tempdir().unwrap();
        let status = child.current_dir(&folder).output().unwrap().status;
        assert_eq!(std::os::unix::process::ExitStatusExt::signal(&status), Some(libc::SIGABRT));
    }

    #[tokio::test]
    async fn a_panic_in_a_task_aborts_the_process() {
        assert_aborts(async {
            let ended: Result<(), _> = spawn_named("panics", async { panic!("in a task") }).await;
            assert!(ended.is_err());
        })
        .await;
    }

    #[tokio::test]
    async fn a_panic_in_the_destructor_of_a_cancelled_task_aborts_the_process() {
        struct PanicsOnDrop;
        impl Drop for PanicsOnDrop {
            fn drop(&mut self) {
                panic!("in a destructor");
            }
        }
        assert_aborts(async {
            let owned = PanicsOnDrop;
            let task = spawn_named("cancelled", async move { drop(owned) });
            task.abort();
            assert!(task.await.is_err());
        })
        .await;
    }

    #[test]
    fn only_sled_threads_are_exempt_and_only_while_opening() {
        let on = |name: &str, opens: usize| {
            let body = move || exempt_now(opens);
            std::thread::Builder::new().name(name.to_owned()).spawn(body).unwrap().join().unwrap()
        };
        assert!(!on("sled-open", 0));
        assert!(on("sled-open", 1));
        assert!(on("sled-io-3", 1));
        assert!(!on("other", 1));
    }
}
