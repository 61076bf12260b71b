//! Which volumes this node leaves alone: those that the zone contains, and those that have crashed it twice. The zone
//! may not have heard of these, because the node did not live long enough, or there is no control plane.

use crate::identity::ZoneIdentity;
use ashlar_env::crash::{CrashNote, HINT_KEY, RELATED_MILLIS};
use ashlar_types::VolumeId;
use std::collections::BTreeSet;

#[derive(Debug)]
pub(super) struct PoisonWatch {
    notes: Vec<CrashNote>,
    contained: BTreeSet<VolumeId>,
}

impl PoisonWatch {
    pub(super) fn new(zone: &ZoneIdentity) -> Self {
        Self { notes: CrashNote::parse_all(&zone.crashes), contained: BTreeSet::new() }
    }

    /// The contained volumes, if they have changed.
    pub(super) fn news(
        &mut self,
        zone: &ZoneIdentity,
        wall_millis: u64,
    ) -> Option<BTreeSet<VolumeId>> {
        let config = zone.config.borrow();
        let words = || config.values.get(HINT_KEY).into_iter().flat_map(|hint| hint.split(' '));
        self.notes.retain(|note| {
            wall_millis.saturating_sub(note.at_millis) < RELATED_MILLIS
                && words().all(|released| released.parse() != Ok(note.at_millis))
        });
        let mut seen = BTreeSet::new();
        let repeated =
            self.notes.iter().map(|note| &*note.culprit).filter(|culprit| !seen.insert(*culprit));
        let now: BTreeSet<_> =
            words().chain(repeated).filter_map(|word| word.parse().ok()).collect();
        (now != self.contained).then(|| {
            tracing::warn!(volumes = ?now, "the contained volumes have changed");
            self.contained.clone_from(&now);
            now
        })
    }
}
