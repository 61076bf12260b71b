//! Many callers that call in a loop. They have their own thread, so that they delay no measurement in this process.
//!
//! A caller has one call in flight, and repeats it until it is served. So the served calls have the same mix at any load.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ashlar_env::task::{spawn_named, spawn_thread};
use ashlar_proto::v1;
use ashlar_types::backoff::Backoff;
use ashlar_types::limit::VOLUME_BYTES_MAX;
use serde::Deserialize;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Status;

use super::caller::{NamedCaller, RETRIES, ZoneTarget, is_unanswered, shed_for};

/// Callers start at random within this time, or their connections would overflow the listen queue.
const STARTED_WITHIN: Duration = Duration::from_millis(500);

/// What the callers call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CallMix {
    /// 75 % list a page of 1,000 volumes, 20 % create and delete a volume, and 5 % ask for the status.
    #[default]
    Mixed,
    /// All create and delete volumes, under one name.
    Script,
    /// All ask for a volume that does not fit.
    Oversized,
}

/// A flood.
#[derive(Clone, Debug)]
pub struct FloodSpec {
    /// Whom it calls.
    pub target: ZoneTarget,
    /// Begins the names of its callers and volumes. Some of these are left when it ends.
    pub prefix: String,
    /// Number of callers.
    pub callers: usize,
    /// What they call.
    pub mix: CallMix,
    /// The least time between two calls of a caller.
    pub period: Duration,
    /// Whether a caller waits as long as a refusal says.
    pub obeys_retry_after: bool,
}

/// Calls by their outcome.
#[derive(Clone, Copy, Debug, Default)]
pub struct CallCounts {
    /// Executed, even if the answer is that there is no space.
    pub served: u32,
    /// Refused because of load.
    pub shed: u32,
    /// Timed out, or found no leader.
    pub failed: u32,
}

#[derive(Clone, Debug, Default)]
struct SharedCounts(Arc<Mutex<CallCounts>>);

impl SharedCounts {
    fn lock(&self) -> MutexGuard<'_, CallCounts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A running flood; it closes its connections when it is dropped.
#[derive(Debug)]
pub struct Flood {
    counts: SharedCounts,
    is_calling: watch::Sender<bool>,
}

impl Flood {
    /// Starts the callers.
    ///
    /// # Errors
    /// If an address is invalid, or there can be no further thread.
    pub async fn start(spec: FloodSpec) -> anyhow::Result<Self> {
        let (is_calling, mut switch) = watch::channel(true);
        let flood = Self { counts: SharedCounts::default(), is_calling };
        let (counts, spec, (report, started)) =
            (flood.counts.clone(), Arc::new(spec), oneshot::channel());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let callers = async move {
            let start = |number| {
                let own = if spec.mix == CallMix::Script { 0 } else { number };
                let caller =
                    NamedCaller::new(&spec.target, &format!("{}{own}", spec.prefix), number)?;
                spawn_named(
                    "flood-caller",
                    call(caller, spec.clone(), counts.clone(), switch.clone()),
                );
                anyhow::Ok(())
            };
            report.send((0..spec.callers).try_for_each(start)).ok();
            while switch.changed().await.is_ok() {}
        };
        spawn_thread("flood", move || runtime.block_on(callers))?;
        started.await?.map(|()| flood)
    }

    /// Pauses or resumes the callers. Calls in flight go on.
    pub fn set_calling(&self, is_calling: bool) {
        self.is_calling.send_replace(is_calling);
    }

    /// The calls that have ended since this was last asked.
    #[must_use]
    pub fn take_counts(&self) -> CallCounts {
        std::mem::take(&mut self.counts.lock())
    }
}

enum FloodCall {
    List,
    Status,
    Create(v1::CreateVolumeRequest),
    Delete(v1::DeleteVolumeRequest),
}

impl FloodCall {
    fn draw(caller: &NamedCaller, spec: &FloodSpec) -> Self {
        let create =
            || caller.create_request(format!("{}{:x}", spec.prefix, rand::random::<u64>()));
        match (spec.mix, rand::random_range(0..100)) {
            (CallMix::Mixed, 0..75) => Self::List,
            (CallMix::Mixed, 75..80) => Self::Status,
            (CallMix::Mixed | CallMix::Script, _) => Self::Create(create()),
            (CallMix::Oversized, _) => {
                Self::Create(v1::CreateVolumeRequest { size_bytes: VOLUME_BYTES_MAX, ..create() })
            }
        }
    }

    /// Returns the call that must follow it.
    async fn send(&self, caller: &NamedCaller) -> Result<Option<Self>, Status> {
        match self {
            Self::List => caller.list_page().await.map(|()| None),
            Self::Status => caller.poll_status().await.map(|()| None),
            Self::Delete(request) => caller.once(request.clone()).await.map(|_| None),
            Self::Create(request) => {
                let created = caller.once(request.clone()).await?.volume;
                Ok(created.map(|volume| Self::Delete(NamedCaller::delete_request(volume.id))))
            }
        }
    }
}

async fn call(
    caller: NamedCaller,
    spec: Arc<FloodSpec>,
    counts: SharedCounts,
    mut switch: watch::Receiver<bool>,
) {
    let (mut next, mut backoff) = (FloodCall::draw(&caller, &spec), Backoff::new(RETRIES));
    while switch.wait_for(|is_calling| *is_calling).await.is_ok() {
        sleep(spec.period.max(STARTED_WITHIN).mul_f64(rand::random())).await;
        while *switch.borrow() {
            let mut due = Instant::now() + spec.period;
            let outcome = next.send(&caller).await;
            if let Some(wait) = outcome.as_ref().err().and_then(shed_for) {
                counts.lock().shed += 1;
                if spec.obeys_retry_after {
                    sleep(wait).await;
                }
            } else if outcome.as_ref().is_err_and(is_unanswered) {
                counts.lock().failed += 1;
                due = due.max(Instant::now() + backoff.next_wait(rand::random()));
            } else {
                counts.lock().served += 1;
                next = outcome.ok().flatten().unwrap_or_else(|| FloodCall::draw(&caller, &spec));
                backoff = Backoff::new(RETRIES);
            }
            if due > Instant::now() {
                sleep_until(due).await;
            }
        }
    }
}
