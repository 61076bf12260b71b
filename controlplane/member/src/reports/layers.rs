//! Who waits for the rounds of local snapshots, and how the attempts of schedules have fared.

use crate::ids::CallId;
use ashlar_controlplane_core::plan::layers::LayerRounds;
use ashlar_controlplane_core::state::ZoneState;
use ashlar_proto::reason::ApiError;
use ashlar_types::{Time, VolumeId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The first and the longest wait before the next attempt at the same volumes.
const RETRY_AFTER: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(60)];
/// Attempts from which a schedule shows its error. Fewer pass in an ordinary failover.
const FAILING_AFTER: u32 = 5;

pub(crate) type LeaderLayers = LayerRounds<LayerCaller>;

/// Who waits for an attempt.
#[derive(Debug)]
pub(crate) enum LayerCaller {
    /// A call, with its deadline.
    Call(CallId, Time),
    Schedule(OwedKey),
}

impl LayerCaller {
    pub(crate) fn into_call(self) -> Option<CallId> {
        match self {
            Self::Call(call, _) => Some(call),
            Self::Schedule(_) => None,
        }
    }
}

/// The name of a schedule, and the first of the volumes that it takes at one moment.
pub(crate) type OwedKey = (String, VolumeId);

/// What the leader knows of the snapshots that schedules are owed.
#[derive(Debug, Default)]
pub(crate) struct OwedSnapshots(BTreeMap<OwedKey, OwedSnapshot>);

#[derive(Debug, Default)]
struct OwedSnapshot {
    attempts: u32,
    retry_at: Time,
    /// Why the last attempt that failed did so.
    error: Option<String>,
}

impl OwedSnapshots {
    /// Forgets the snapshots that are no longer owed.
    pub(crate) fn keep_only(&mut self, keys: &BTreeSet<&OwedKey>) {
        self.0.retain(|key, _| keys.contains(key));
    }

    pub(crate) fn may_retry(&self, now: Time, key: &OwedKey) -> bool {
        self.0.get(key).is_none_or(|known| known.retry_at <= now)
    }

    /// Counts an attempt, and puts off the next one.
    pub(crate) fn on_attempt(&mut self, now: Time, key: OwedKey, outcome: Result<(), ApiError>) {
        let known = self.0.entry(key).or_default();
        let [first, longest] = RETRY_AFTER;
        known.retry_at = now + longest.min(first * (1 << known.attempts.min(16)));
        known.attempts = known.attempts.saturating_add(1);
        if let Err(error) = outcome {
            known.error = Some(error.message);
        }
    }

    pub(crate) fn on_taken(&mut self, key: &OwedKey) {
        self.0.remove(key);
    }

    pub(crate) fn on_failed(&mut self, key: &OwedKey, error: ApiError) {
        self.0.entry(key.clone()).or_default().error = Some(error.message);
    }

    /// Why a schedule keeps failing to take its local snapshots, if it does.
    pub(crate) fn error_of(&self, state: &ZoneState, schedule: &str) -> Option<String> {
        let mut failing = self
            .0
            .iter()
            .filter(|((name, _), known)| name == schedule && known.attempts >= FAILING_AFTER);
        failing.find_map(|((_, id), known)| {
            let name = state.volume(*id).map(|volume| &volume.name).filter(|name| !name.is_empty());
            let name = name.cloned().unwrap_or_else(|| id.to_string());
            Some(format!("no local snapshot of {name}: {}", known.error.as_ref()?))
        })
    }
}
