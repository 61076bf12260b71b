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
            self.put_record(&[], to, changed);
        }
        CommandResult::Done {}
    }
}

impl From<u32> for LevelRecord {
    fn from(level: u32) -> Self {
        Self { level }
    }
}
