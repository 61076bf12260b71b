//! Remembers that a primary has discarded writes that a restore may have lost (decisions/0027). The node's registration
//! carries this, so that operators see it.

use ashlar_env::clock::{Clock, SystemClock};
use ashlar_proto::v1::DiscardedWrites;
use ashlar_types::VolumeId;
use std::sync::{Mutex, PoisonError};

/// One power cut may affect many chunks, and each report costs a new registration.
const REPORTED_EVERY_MILLIS: u64 = 3_600_000;

#[derive(Debug, Default)]
pub(crate) struct LastDiscard(Mutex<Option<DiscardedWrites>>);

impl LastDiscard {
    /// Returns whether the control plane has to be told.
    pub(crate) fn note(&self, volume: VolumeId) -> bool {
        let now = SystemClock.wall_millis();
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = last
            .as_ref()
            .is_none_or(|last| now.abs_diff(last.at_unix_millis) >= REPORTED_EVERY_MILLIS);
        if is_due {
            *last = Some(DiscardedWrites { volume: volume.to_string(), at_unix_millis: now });
        }
        is_due
    }

    pub(crate) fn get(&self) -> Option<DiscardedWrites> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
