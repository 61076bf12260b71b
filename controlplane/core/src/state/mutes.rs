//! Health checks that an operator has muted. A zone has few checks, so expired mutes are left until they are replaced.

use crate::state::apply::CommandResult;
use crate::state::{Key, ZoneState};
use alloc::collections::BTreeSet;
use alloc::string::String;

/// Its id is its code.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct MuteRecord {
    /// The check.
    #[prost(string, tag = "1")]
    pub code: String,
    /// By the zone's clock.
    #[prost(uint64, tag = "2")]
    pub expires_millis: u64,
    /// The operator's words.
    #[prost(string, tag = "3")]
    pub reason: String,
    /// The operator.
    #[prost(string, tag = "4")]
    pub set_by: String,
}

impl ZoneState {
    /// The mutes that hold at this time, ordered by code.
    pub fn mutes(&self, at_millis: u64) -> impl Iterator<Item = &MuteRecord> {
        self.records.mutes.values().filter(move |mute| mute.expires_millis > at_millis)
    }

    pub(super) fn mute(&mut self, mute: &MuteRecord, changed: &mut BTreeSet<Key>) -> CommandResult {
        self.put_record(mute.code.as_bytes(), mute.clone(), changed);
        CommandResult::Done {}
    }
}
