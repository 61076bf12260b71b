//! Whose turn it is to change a host's network. One change that does harm, or is not heard of again, stops all others.

use crate::state::{Key, ZoneState};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;

/// The last change. A zone has one, with an empty id.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct TurnRecord {
    /// Names the change.
    #[prost(uint64, tag = "1")]
    pub change: u64,
    /// Its host.
    #[prost(string, tag = "2")]
    pub host: String,
    /// While it has the turn: when that ends, by the zone's clock.
    #[prost(uint64, optional, tag = "3")]
    pub until_millis: Option<u64>,
    /// What has stopped all changes; may be empty.
    #[prost(string, tag = "4")]
    pub harm: String,
}

impl TurnRecord {
    /// Why no change may begin.
    #[must_use]
    pub fn stopped(&self, at_millis: u64) -> Option<String> {
        let is_late = self.until_millis.is_some_and(|until| until <= at_millis);
        let why = if is_late { "it did not report back" } else { &self.harm };
        (!why.is_empty()).then(|| format!("the change on {} has failed: {why}", self.host))
    }

    /// Whether `next` may replace it. With a time that begins a turn, with harm it stops all changes, without a change it
    /// resumes them, and otherwise it finishes a turn.
    #[must_use]
    pub fn allows(&self, next: &Self, at_millis: u64) -> bool {
        let (is_stopped, is_held) =
            (self.stopped(at_millis).is_some(), self.until_millis.is_some());
        match next {
            Self { change: 0, .. } => is_stopped,
            Self { harm, .. } if !harm.is_empty() => self.harm.is_empty(),
            Self { until_millis: Some(_), change, .. } => {
                !is_stopped && !is_held && *change != self.change
            }
            Self { change, .. } => !is_stopped && is_held && *change == self.change,
        }
    }
}

impl ZoneState {
    /// The last change of a host's network.
    #[must_use]
    pub fn network_turn(&self) -> TurnRecord {
        self.records.network_turn.values().next().cloned().unwrap_or_default()
    }

    pub(super) fn stage_network_change(&mut self, next: &TurnRecord, changed: &mut BTreeSet<Key>) {
        if self.network_turn().allows(next, self.clock_millis) {
            self.put_record(&[], next.clone(), changed);
        }
    }
}
