//! An observer that continuously reads a volume and the status, and records the latencies and the last status.

use crate::api::Api;
use ashlar_env::task::{Task, spawn_named};
use ashlar_proto::v1;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Interval between reads.
const READ_EVERY: Duration = Duration::from_millis(20);
/// Minimum and maximum interval between status calls.
const CHECK_EVERY: Duration = Duration::from_millis(50);
const LOOK_EVERY_MAX: Duration = Duration::from_secs(2);

/// How long answers took.
#[derive(Debug, Default)]
struct Waits {
    longest: Duration,
    /// Start of the current wait.
    since: Option<Instant>,
}

#[derive(Clone, Debug, Default)]
struct Clocked(Arc<Mutex<Waits>>);

impl Clocked {
    fn waits(&self) -> MutexGuard<'_, Waits> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn wait<T>(&self, answer: impl Future<Output = T>) -> T {
        let began = Instant::now();
        self.waits().since = Some(began);
        let answer = answer.await;
        let mut waits = self.waits();
        waits.longest = waits.longest.max(began.elapsed());
        waits.since = None;
        answer
    }

    /// The longest wait since the last call, including the current one.
    fn take_longest(&self) -> Duration {
        let mut waits = self.waits();
        let present = waits.since.map_or(Duration::ZERO, |since| since.elapsed());
        std::mem::take(&mut waits.longest).max(present)
    }
}

pub(crate) struct Observer {
    /// Timeout of every wait.
    step_timeout: Duration,
    status: watch::Receiver<v1::GetStatusResponse>,
    reads: Clocked,
    looks: Clocked,
    _tasks: [Task<()>; 2],
}

impl Observer {
    /// Reads this volume.
    pub(crate) fn start(api: &Api, volume: &'static str, step_timeout: Duration) -> Self {
        let (told, status) = watch::channel(v1::GetStatusResponse::default());
        let (reads, looks) = (Clocked::default(), Clocked::default());
        let tasks = [
            spawn_named("reads", read(api.clone(), volume, reads.clone())).abort_on_drop(),
            spawn_named("looks", look(api.clone(), told, looks.clone())).abort_on_drop(),
        ];
        Self { step_timeout, status, reads, looks, _tasks: tasks }
    }

    /// The last status.
    pub(crate) fn status(&self) -> watch::Ref<'_, v1::GetStatusResponse> {
        self.status.borrow()
    }

    /// The longest waits for a read and for the status since the last call.
    pub(crate) fn longest_waits(&self) -> (Duration, Duration) {
        (self.reads.take_longest(), self.looks.take_longest())
    }

    /// Waits until the status satisfies the condition.
    pub(crate) async fn until(
        &mut self,
        what: &str,
        is_so: impl Fn(&v1::GetStatusResponse) -> bool,
    ) {
        let is_so = |status: &v1::GetStatusResponse| {
            // Only one node is lost at a time here. A new leader that hears the others late would count many as lost.
            assert!(status.interruption.is_none(), "{}", summary(status));
            is_so(status)
        };
        let told = timeout(self.step_timeout, self.status.wait_for(is_so)).await;
        let is_so = told.is_ok_and(|status| status.is_ok());
        assert!(is_so, "never: {what}: {}", summary(&self.status()));
    }
}

async fn read(mut api: Api, volume: &'static str, reads: Clocked) {
    loop {
        reads.wait(api.read(volume)).await;
        sleep(READ_EVERY).await;
    }
}

async fn look(mut api: Api, told: watch::Sender<v1::GetStatusResponse>, looks: Clocked) {
    loop {
        let began = Instant::now();
        told.send_replace(looks.wait(api.status()).await);
        // Back off, to leave the leader time for other work.
        sleep((began.elapsed() * 4).clamp(CHECK_EVERY, LOOK_EVERY_MAX)).await;
    }
}

/// Summarises the problems without listing thousands of volumes.
fn summary(status: &v1::GetStatusResponse) -> String {
    let node = |node: &v1::Node| (node.id, node.state(), node.replicas, node.primaries);
    let nodes: Vec<_> = status.nodes.iter().map(node).collect();
    let v1::GetStatusResponse { leader, term, chunks, stuck, .. } = status;
    let (volumes, stuck) = (status.volumes.len(), stuck.first());
    format!(
        "leader {leader} of term {term}; {volumes} volumes; {chunks:?}; stuck first {stuck:?}; nodes \
         (state, replicas, primaries) {nodes:?}"
    )
}
