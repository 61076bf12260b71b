//! Makes a node or member suffer the faults that an admin has ordered. It needs no privilege and no supervisor.
//!
//! A fault is only a deadline on this process's monotonic clock, so it ends whatever else fails.

use crate::client::{CallLimits, ControlPlaneClient, FailedTry, PerMemberTimeout};
use crate::connector::transport;
use crate::rpc::Rpc;
use crate::v1::{self, FaultKind};
use ashlar_types::message::data::Network;
use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Among a node's settings: a number that changes with each order for it, and the members' addresses.
pub const HINT_KEY: &str = "drill";
/// How often a process asks whether its faults were ended early.
const ASK_EVERY: Duration = Duration::from_millis(250);
const LIMITS: CallLimits = CallLimits {
    within: Duration::from_secs(10),
    each: PerMemberTimeout::AtMost(Duration::from_secs(1)),
};

/// The kind and the end of each fault, by its number.
type FaultEnds = BTreeMap<u64, (FaultKind, Instant)>;

static FAULTS: Mutex<FaultEnds> = Mutex::new(BTreeMap::new());
static HAS_CHANGED: Condvar = Condvar::new();

fn faults() -> MutexGuard<'static, FaultEnds> {
    FAULTS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn left(faults: &FaultEnds, kind: FaultKind) -> Option<Duration> {
    faults.values().find(|(own, _)| *own == kind)?.1.checked_duration_since(Instant::now())
}

/// Whether the process has this fault now.
#[must_use]
pub fn has(kind: FaultKind) -> bool {
    left(&faults(), kind).is_some()
}

/// Whether the node must not use this network.
#[must_use]
pub fn is_cut(network: Network) -> bool {
    has(if network == Network::Primary { FaultKind::CutPrimary } else { FaultKind::CutReplication })
}

/// Blocks the thread while the process is paused.
pub fn stand_still() {
    let mut faults = faults();
    while let Some(left) = left(&faults, FaultKind::Pause) {
        faults = HAS_CHANGED.wait_timeout(faults, left).unwrap_or_else(PoisonError::into_inner).0;
    }
}

/// Asks the zone for the process's faults whenever `hint` changes, and while it has any.
pub async fn obey<T>(
    process: String,
    mut zone: watch::Receiver<T>,
    hint: impl Fn(&T) -> Option<String>,
) {
    let (request, mut known) = (v1::ClaimFaultsRequest { process }, None);
    while let Ok(new) = zone.wait_for(|now| hint(now) != known).await.map(|now| hint(&now)) {
        known = new;
        let Some(hint) = &known else { continue };
        let members: Vec<String> = hint.split(' ').skip(1).map(Into::into).collect();
        let Ok(mut client) = ControlPlaneClient::at(&members, &*transport(), ASK_EVERY * 4) else {
            continue;
        };
        loop {
            let asked =
                client.call(LIMITS, |_: &FailedTry<'_>| true, |channel| request.send(channel));
            if let Ok(answer) = asked.await {
                suffer(&answer.faults);
            }
            if faults().values().all(|(_, until)| *until <= Instant::now()) {
                break;
            }
            tokio::time::sleep(ASK_EVERY).await;
        }
    }
}

fn suffer(ordered: &[v1::DrillFault]) {
    let mut faults = faults();
    faults.retain(|number, _| ordered.iter().any(|one| one.number == *number));
    for fault in ordered {
        let (kind, left) = (fault.kind(), Duration::from_millis(fault.left_millis));
        if kind != FaultKind::Restart {
            // No later answer extends it.
            faults.entry(fault.number).or_insert_with(|| {
                tracing::warn!(?kind, ?left, "suffering a fault for a drill");
                (kind, Instant::now() + left)
            });
        } else if !fault.claimed {
            tracing::warn!("restarting for a drill");
            let error = restart();
            tracing::error!(%error, "cannot restart");
        }
    }
    HAS_CHANGED.notify_all();
}

/// Replaces the process with a new one, which loses what a crash loses.
fn restart() -> std::io::Error {
    let mut arguments = std::env::args_os();
    match std::env::current_exe() {
        Ok(program) => std::process::Command::new(program)
            .arg0(arguments.next().unwrap_or_default())
            .args(arguments)
            .exec(),
        Err(error) => error,
    }
}
