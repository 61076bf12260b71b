//! The id of the zone's snapshot repository. Workers use no other, whatever their own host has at its location.

use crate::state::ZoneState;
use alloc::string::String;

/// A zone has one, with an empty id, once a worker has opened a repository.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct RepositoryRecord {
    /// The id that the repository holds.
    #[prost(string, tag = "1")]
    pub id: String,
}

impl ZoneState {
    /// The id of the zone's repository; empty if it knows none.
    #[must_use]
    pub fn repository(&self) -> &str {
        self.records.repository.values().next().map_or("", |record| &record.id)
    }
}
