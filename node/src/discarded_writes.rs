//! Remembers that a primary has discarded writes that a restore may have lost (decisions/0027). The node's registration
//! carries this, so that operators see it.

use ashlar_env::clock::{Clock, SystemClock};
use ashlar_proto::v1::DiscardedWrites;
use ashlar_types::VolumeId;
use std::sync::{Mutex, PoisonError};

/// One power cut may affect many chunks, and each report costs a new registration.
const REPORTED_EVERY_MILLIS: u64 = 3_600_000;
/// How long `health` shows a report.
const SHOWN_MILLIS: u64 = 24 * 3_600_000;

#[derive(Debug, Default)]
pub(crate) struct LastDiscard(Mutex<Option<DiscardedWrites>>);

impl LastDiscard {
    /// Returns whether the control plane has to be told. Writes that a power cut can explain never hide committed ones.
    pub(crate) fn note(&self, volume: VolumeId, committed: bool) -> bool {
        let now = SystemClock.wall_millis();
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = last.as_ref().is_none_or(|last| {
            let is_hidden = last.committed && !committed;
            let kept_for = if is_hidden { SHOWN_MILLIS } else { REPORTED_EVERY_MILLIS };
            (committed && !last.committed) || now.abs_diff(last.at_unix_millis) >= kept_for
        });
        if is_due {
            let volume = volume.to_string();
            *last = Some(DiscardedWrites { volume, at_unix_millis: now, committed });
        }
        is_due
    }

    pub(crate) fn get(&self) -> Option<DiscardedWrites> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn committed_writes_are_reported_at_once_and_are_not_hidden_by_a_later_tail() {
        let volume = VolumeId { zone: "a".parse().unwrap(), uuid: 7 };
        let last = LastDiscard::default();
        let told = [false, false, true, true, false].map(|committed| last.note(volume, committed));
        assert_eq!(told, [true, false, true, false, false]);
        assert!(last.get().unwrap().committed);
    }
}
