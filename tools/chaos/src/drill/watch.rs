//! Watches a drill: detects the first exceeded limit, and heals every fault at once.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use ashlar_proto::v1;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};

use super::rules::{AbortLimit, PassedLimit, Rules};
use crate::region::faults::{Faults, blocking};
use crate::verdict::seconds;

/// Polling interval for the zone. Together with healing, which takes milliseconds, it is well below [`HEALED_WITHIN`].
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// The control plane counts as lost after this long without an answer. An election takes some seconds if the leader
/// hangs.
const SILENT_MAX: Duration = Duration::from_secs(10);

/// Deadline for healing every fault after an exceeded limit is detected.
pub const HEALED_WITHIN: Duration = Duration::from_secs(2);

/// The abort of a drill.
#[derive(Clone, Debug, Serialize)]
pub struct Abort {
    /// Which limit was exceeded.
    pub limit: AbortLimit,
    /// What was observed.
    pub found: String,
    /// When it was detected, in seconds since the drill began.
    pub noticed_seconds: f64,
    /// When every fault was healed; `None` if one still is not.
    pub healed_seconds: Option<f64>,
    /// What could not be undone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub left: Option<String>,
}

impl Abort {
    /// Whether every fault was healed within the deadline.
    #[must_use]
    pub fn is_in_time(&self) -> bool {
        let took = self.healed_seconds.map(|healed| healed - self.noticed_seconds);
        took.is_some_and(|took| took <= HEALED_WITHIN.as_secs_f64())
    }
}

impl fmt::Display for Abort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { limit, found, noticed_seconds, .. } = self;
        write!(f, "aborted after {noticed_seconds:.1} s ({limit}): {found}")?;
        if let Some(healed) = self.healed_seconds {
            let took = Duration::try_from_secs_f64(healed - noticed_seconds).unwrap_or_default();
            write!(f, "; every fault was healed {} later", seconds(took))?;
        }
        match &self.left {
            Some(left) => write!(f, "; cleanup is incomplete: {left}"),
            None => Ok(()),
        }
    }
}

/// Heals every fault, and rejects new ones.
pub(crate) async fn heal(faults: &Arc<Faults>, began: Instant, abort: &mut Abort) {
    let all = faults.clone();
    match blocking(move || all.heal_all()).await {
        Ok(()) => abort.healed_seconds = Some(began.elapsed().as_secs_f64()),
        Err(error) => tracing::warn!("{error:#}; retrying"),
    }
}

/// Waits for the first exceeded limit. `look` polls the zone's status, `call_others` calls the other zones, and other
/// detectors send to `alarms`.
pub(crate) async fn first_exceeded_limit(
    rules: &Rules,
    look: impl AsyncFnMut() -> anyhow::Result<v1::GetStatusResponse>,
    call_others: impl AsyncFnMut() -> anyhow::Result<()>,
    alarms: &mut mpsc::Receiver<PassedLimit>,
    stop: impl Future<Output = ()>,
) -> PassedLimit {
    tokio::select! {
        () = stop => PassedLimit::new(AbortLimit::Stopped, "it was stopped"),
        () = sleep(rules.lasts_max) => {
            let found = format!("it exceeded its time limit of {}", seconds(rules.lasts_max));
            PassedLimit::new(AbortLimit::Time, found)
        }
        passed = watch_zone(rules, look) => passed,
        passed = watch_others(call_others) => passed,
        Some(passed) = alarms.recv() => passed,
    }
}

async fn watch_zone(
    rules: &Rules,
    mut look: impl AsyncFnMut() -> anyhow::Result<v1::GetStatusResponse>,
) -> PassedLimit {
    let (mut heard, mut last_error) = (Instant::now(), String::new());
    while let Ok(answer) = timeout_at(heard + SILENT_MAX, look()).await {
        match answer {
            Ok(status) => {
                (heard, last_error) = (Instant::now(), String::new());
                if let Some(passed) = rules.check(&status) {
                    return passed;
                }
            }
            // An election, most likely.
            Err(error) => last_error = format!(": {error:#}"),
        }
        if heard.elapsed() >= SILENT_MAX {
            break;
        }
        sleep(LOOK_INTERVAL).await;
    }
    let found =
        format!("the control plane has been silent for {}{last_error}", seconds(heard.elapsed()));
    PassedLimit::new(AbortLimit::ControlPlane, found)
}

async fn watch_others(mut call: impl AsyncFnMut() -> anyhow::Result<()>) -> PassedLimit {
    loop {
        if let Err(error) = call().await {
            return PassedLimit::new(AbortLimit::OtherZone, format!("{error:#}"));
        }
        sleep(LOOK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::super::rules::tests::{rules, stuck, zone};
    use super::*;
    use crate::region::backends::fake::FakeBackend;
    use crate::region::faults::{Fault, ProcessFault};
    use crate::region::undo::UndoFile;
    use anyhow::bail;
    use std::collections::BTreeMap;
    use std::future::{pending, ready};

    /// The zone's status as a function of elapsed time.
    type Says = fn(Duration) -> anyhow::Result<v1::GetStatusResponse>;

    /// Runs a drill with node 1 down until a limit is exceeded. Returns the limit and the outcome.
    async fn aborted(
        says: Says,
        others: fn(Duration) -> anyhow::Result<()>,
        stop: impl Future<Output = ()>,
    ) -> Abort {
        let folder = tempfile::tempdir().unwrap();
        let (undo, _) = UndoFile::open(&folder.path().join("undo")).unwrap().unwrap();
        let fake = Arc::new(FakeBackend::new(false));
        let faults = Faults::new(fake.clone(), undo, BTreeMap::new());
        let kill = ProcessFault { process: "node-1".to_owned(), fault: Fault::Kill };
        let injected = faults.inject(kill.clone()).unwrap();
        let (began, (_alarm, mut alarms)) = (Instant::now(), mpsc::channel(1));
        let look = async || says(began.elapsed());
        let call_others = async || others(began.elapsed());
        let passed = first_exceeded_limit(&rules(), look, call_others, &mut alarms, stop).await;
        assert!(!fake.is_whole(), "healed too early");
        let PassedLimit { limit, found } = passed;
        let noticed_seconds = began.elapsed().as_secs_f64();
        let mut abort = Abort { limit, found, noticed_seconds, healed_seconds: None, left: None };
        heal(&faults, began, &mut abort).await;
        assert!(fake.is_whole());
        assert!(faults.inject(kill).is_err(), "a fault was injected after the abort");
        drop(injected);
        assert!(abort.is_in_time(), "{abort:?}");
        abort
    }

    /// Whether a drill ended for this reason, soon after this second.
    fn ended(abort: &Abort, limit: AbortLimit, second: f64) -> bool {
        let late = abort.noticed_seconds - second;
        abort.limit == limit && (0.0..1.0).contains(&late)
    }

    const FINE: fn(Duration) -> anyhow::Result<()> = |_| Ok(());

    #[tokio::test(start_paused = true)]
    async fn a_volume_that_is_stuck_ends_the_drill_which_heals_in_time() {
        let says: Says = |now| match now.as_secs() {
            0..60 => Ok(zone()),
            _ => Ok(stuck("vol-a-1", 5_000)),
        };
        let abort = aborted(says, FINE, pending()).await;
        assert!(ended(&abort, AbortLimit::WatchedVolume, 60.0), "{abort:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_drill_ends_when_its_time_is_used_up_or_the_operator_stops_it() {
        let abort = aborted(|_| Ok(zone()), FINE, pending()).await;
        assert!(ended(&abort, AbortLimit::Time, 300.0), "{abort:?}");
        assert_eq!(abort.found, "it exceeded its time limit of 300.0 s");
        let abort = aborted(|_| Ok(zone()), FINE, ready(())).await;
        assert!(ended(&abort, AbortLimit::Stopped, 0.0), "{abort:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn an_election_is_waited_for_and_a_lost_control_plane_ends_the_drill() {
        let says: Says = |now| match now.as_secs() {
            20..29 | 40.. => bail!("no leader"),
            _ => Ok(zone()),
        };
        let abort = aborted(says, FINE, pending()).await;
        assert!(ended(&abort, AbortLimit::ControlPlane, 49.5), "{abort:?}");
        assert!(abort.found.ends_with(": no leader"), "{}", abort.found);
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_hangs_does_not_delay_the_abort() {
        let began = Instant::now();
        let passed = watch_zone(&rules(), async || pending().await).await;
        assert_eq!((passed.limit, began.elapsed()), (AbortLimit::ControlPlane, SILENT_MAX));
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_to_another_zone_that_fails_ends_the_drill() {
        let others = |now: Duration| {
            anyhow::ensure!(now < Duration::from_secs(30), "zone b: no answer");
            Ok(())
        };
        let abort = aborted(|_| Ok(zone()), others, pending()).await;
        assert!(ended(&abort, AbortLimit::OtherZone, 30.0), "{abort:?}");
    }
}
