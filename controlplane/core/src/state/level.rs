//! The committed feature level. Releases that know no levels refuse a state that has this record.

use crate::state::apply::CommandResult;
use crate::state::records::TaggedRecord;
use crate::state::{Key, ZoneState};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use ashlar_types::level::FeatureLevel;

/// A zone has one, with an empty id, once its level was raised.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct LevelRecord {
    /// The level.
    #[prost(uint32, tag = "1")]
    pub level: u32,
    /// While the zone is on hold (`rescue/hold.rs`): its last operation before the rescue. It is here because a release
    /// of level 3 ignores a new field, but refuses a new kind of record.
    #[prost(uint64, optional, tag = "2")]
    pub(super) held_through: Option<u64>,
}

impl LevelRecord {
    /// Its key.
    pub const KEY: Key = Key::Record(Self::KIND, Vec::new());
}

impl ZoneState {
    /// The zone's feature level.
    #[must_use]
    pub fn level(&self) -> FeatureLevel {
        self.records
            .level
            .values()
            .next()
            .map_or(FeatureLevel::LOWEST, |record| FeatureLevel(record.level))
    }

    pub(super) fn raise_level(
        &mut self,
        to: LevelRecord,
        changed: &mut BTreeSet<Key>,
    ) -> CommandResult {
        if to.level > self.level().0 {
            let held_through = self.records.level.values().next().and_then(|it| it.held_through);
            self.put_record(&[], LevelRecord { held_through, ..to }, changed);
            // What a rescue at a lower level has left.
            let volumes = self.volumes().filter(|_| self.rescued().is_some()).map(|one| one.id);
            volumes.collect::<Vec<_>>().into_iter().for_each(|id| self.follow_copies(id, changed));
        }
        CommandResult::Done {}
    }
}

impl From<u32> for LevelRecord {
    fn from(level: u32) -> Self {
        Self { level, held_through: None }
    }
}
