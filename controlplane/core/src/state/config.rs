//! The settings that a zone keeps for all its hosts, as the log of their changes. The leader has checked the values.

use crate::state::{Key, ZoneState};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use ashlar_types::limit::is_short_of_space;
use ashlar_types::message::cluster::StoreState;
use ashlar_types::overcommit::{OVERCOMMIT_KEY, WRITE_LIMIT_PERCENT, reaches, write_limit};

/// Older changes are kept only while they hold.
const CHANGES_KEPT: usize = 256;

/// Values by key.
pub type ConfigMap = BTreeMap<String, String>;

/// Its id is its number, big-endian.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ConfigRecord {
    /// The setting.
    #[prost(string, tag = "1")]
    pub key: String,
    /// Absent: it is unset.
    #[prost(string, optional, tag = "2")]
    pub value: Option<String>,
    /// The caller.
    #[prost(string, tag = "3")]
    pub set_by: String,
    /// Set when it is applied, as are the following.
    #[prost(string, optional, tag = "4")]
    pub previous: Option<String>,
    /// By the zone's clock.
    #[prost(uint64, tag = "5")]
    pub at_millis: u64,
    /// Orders the changes.
    #[prost(uint64, tag = "6")]
    pub number: u64,
}

impl ZoneState {
    /// Oldest first.
    pub fn config_history(&self) -> impl DoubleEndedIterator<Item = &ConfigRecord> {
        self.records.config.values()
    }

    /// The keys that are set.
    #[must_use]
    pub fn zone_config(&self) -> ConfigMap {
        let mut values = ConfigMap::new();
        for ConfigRecord { key, value, .. } in self.config_history() {
            match value {
                Some(value) => values.insert(key.clone(), value.clone()),
                None => values.remove(key),
            };
        }
        values
    }

    /// How much may be promised on a store, in percent of its capacity, if that is more than all.
    #[must_use]
    pub fn overcommit_percent(&self) -> Option<u64> {
        self.number_setting(OVERCOMMIT_KEY).filter(|percent| *percent > 100)
    }

    /// Whether writes that need new space wait for a store.
    #[must_use]
    pub fn stops_first_writes(&self, store: &StoreState) -> bool {
        let space = (store.capacity_bytes, store.used_bytes);
        let limit = || write_limit(|key| self.number_setting(key));
        is_short_of_space(space.0, space.1)
            || reaches(WRITE_LIMIT_PERCENT, space) && limit().is_some_and(|it| reaches(it, space))
    }

    pub(super) fn number_setting(&self, key: &str) -> Option<u64> {
        self.config_history().rfind(|one| one.key == key)?.value.as_ref()?.parse().ok()
    }

    pub(super) fn set_config(&mut self, change: &ConfigRecord, changed: &mut BTreeSet<Key>) {
        let previous = self.zone_config().remove(&change.key);
        if previous == change.value {
            return;
        }
        let number = self.config_history().next_back().map_or(1, |last| last.number + 1);
        let record =
            ConfigRecord { previous, at_millis: self.clock_millis(), number, ..change.clone() };
        self.put_record(&number.to_be_bytes(), record, changed);
        self.copy_again(&change.key, changed);
        let (mut keys, mut outdated) = (BTreeSet::new(), Vec::new());
        for (age, one) in self.config_history().rev().enumerate() {
            let holds = keys.insert(&one.key) && one.value.is_some();
            outdated.extend((age >= CHANGES_KEPT && !holds).then_some(one.number));
        }
        for number in outdated {
            self.remove_record::<ConfigRecord>(&number.to_be_bytes(), changed);
        }
    }
}
