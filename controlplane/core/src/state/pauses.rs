//! The latest periods in which the zone applied no command.
//!
//! A node that has seen the zone's clock inside such a period has seen a history that this state lacks. So a control
//! plane that was restored from a backup is recognised even after it has committed commands of its own.

use crate::state::records::TaggedRecord;
use crate::state::{Key, ZoneState};
use alloc::collections::BTreeSet;
use ashlar_types::level::Feature;

/// Restoring a control plane and electing its leader takes longer.
const PAUSE_MILLIS_MIN: u64 = 1_000;
/// Most pauses that are kept.
const PAUSES_MAX: usize = 256;

/// The zone's clock at two consecutive commands. Its id is `from_millis`.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct PauseRecord {
    #[prost(uint64, tag = "1")]
    from_millis: u64,
    #[prost(uint64, tag = "2")]
    to_millis: u64,
}

impl ZoneState {
    /// Whether the zone's clock is known to have skipped this time.
    #[must_use]
    pub fn has_skipped(&self, millis: u64) -> bool {
        self.records
            .pauses
            .values()
            .any(|pause| pause.from_millis < millis && millis < pause.to_millis)
    }

    /// Called before the clock advances.
    pub(super) fn note_pause(&mut self, to_millis: u64, changed: &mut BTreeSet<Key>) {
        let from_millis = self.clock_millis;
        if to_millis - from_millis < PAUSE_MILLIS_MIN
            || !self.level().allows(Feature::RecordedPauses)
        {
            return;
        }
        self.put_record(
            &from_millis.to_be_bytes(),
            PauseRecord { from_millis, to_millis },
            changed,
        );
        if self.records.pauses.len() > PAUSES_MAX {
            let oldest = self.records.pauses.pop_first();
            changed.extend(oldest.map(|(id, _)| Key::Record(PauseRecord::KIND, id)));
        }
    }
}
