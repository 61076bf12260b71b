//! Throttles: an operator's limits on calls and rebuilds, as committed data (design.md section 9).
//!
//! Those that a [`RemirrorLimit`] can express are also kept there, where the planner and earlier releases read them.
//! In turn, each part of that limit counts as a throttle.

use crate::state::apply::CommandRefusal;
use crate::state::limit::RemirrorLimit;
use crate::state::records::TaggedRecord;
use crate::state::{Key, ZoneState};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use ashlar_types::NodeId;
use ashlar_types::message::cluster::SearchBudget;

/// The class of searches for space, per node.
pub const SEARCH: &str = "search";
/// The class of bytes that rebuilds copy.
pub const COPY: &str = "copy";
/// The class of new replicas on a node.
pub const PLACEMENT: &str = "placement";
/// The class of calls that gateways forward to a zone.
pub const REGIONAL: &str = "regional";

/// A limit on whatever matches all of its keys. An empty key matches everything.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[allow(missing_docs, reason = "the fields of `Throttle` in throttle.proto")]
pub struct ThrottleRecord {
    #[prost(string, tag = "1")]
    pub class: String,
    #[prost(string, tag = "2")]
    pub api: String,
    #[prost(string, tag = "3")]
    pub caller: String,
    #[prost(string, tag = "4")]
    pub volume: String,
    #[prost(uint32, tag = "5")]
    pub node: u32,
    #[prost(string, tag = "6")]
    pub to_zone: String,
    #[prost(uint64, tag = "7")]
    pub per_second: u64,
    /// By the zone's clock; 0: never.
    #[prost(uint64, tag = "8")]
    pub expires_millis: u64,
    #[prost(string, tag = "9")]
    pub reason: String,
    #[prost(string, tag = "10")]
    pub set_by: String,
}

impl ThrottleRecord {
    /// Its keys as text.
    #[must_use]
    pub fn id(&self) -> String {
        let node = if self.node == 0 { String::new() } else { self.node.to_string() };
        let keys = [
            ("class", &self.class),
            ("api", &self.api),
            ("caller", &self.caller),
            ("volume", &self.volume),
            ("node", &node),
            ("zone", &self.to_zone),
        ];
        let keys = keys.iter().filter(|(_, value)| !value.is_empty());
        let keys: Vec<String> = keys.map(|(key, value)| format!("{key}={value}")).collect();
        if keys.is_empty() { "calls".into() } else { keys.join(",") }
    }

    /// The id in a throttle's key.
    #[must_use]
    pub fn id_in(key: &Key) -> Option<&str> {
        let Key::Record(Self::KIND, id) = key else { return None };
        core::str::from_utf8(id).ok()
    }

    /// Whether its time is up.
    #[must_use]
    pub const fn has_expired(&self, at_millis: u64) -> bool {
        self.expires_millis != 0 && self.expires_millis <= at_millis
    }

    pub(super) fn is_part_of_limit(&self) -> bool {
        matches!((self.class.as_str(), self.node), (SEARCH | COPY, 0) | (PLACEMENT, _))
    }
}

impl RemirrorLimit {
    /// Its parts.
    pub fn throttles(&self) -> impl Iterator<Item = ThrottleRecord> {
        let searches = self.searches_per_second.map(|rate| (SEARCH, 0, rate.into()));
        let copies = Some((COPY, 0, self.copy_bytes_per_second)).filter(|(.., rate)| *rate > 0);
        let closed = self.closed.iter().map(|node| (PLACEMENT, node.0, 0));
        searches.into_iter().chain(copies).chain(closed).map(|(class, node, per_second)| {
            ThrottleRecord { class: class.into(), node, per_second, ..Default::default() }
        })
    }
}

impl ZoneState {
    /// The throttles that were set as such, in order of id.
    pub fn throttle_records(&self) -> impl Iterator<Item = &ThrottleRecord> {
        self.records.throttles.values()
    }

    /// All throttles.
    pub fn throttles(&self) -> impl Iterator<Item = ThrottleRecord> {
        let parts = self.limit.iter().flat_map(RemirrorLimit::throttles);
        let is_new =
            |part: &ThrottleRecord| !self.records.throttles.contains_key(part.id().as_bytes());
        self.throttle_records().cloned().chain(parts.filter(is_new))
    }

    /// Narrows the zone's budget by the throttles of one node.
    #[must_use]
    pub fn budget_of(&self, node: NodeId, mut budget: SearchBudget) -> SearchBudget {
        for throttle in self.throttle_records().filter(|throttle| throttle.node == node.0) {
            let rate = throttle.per_second;
            if throttle.class == SEARCH {
                let own = budget.most_per_second.unwrap_or(u32::MAX);
                budget.most_per_second = Some(own.min(u32::try_from(rate).unwrap_or(own)));
            } else if throttle.class == COPY && !(1..rate).contains(&budget.copy_bytes_per_second) {
                budget.copy_bytes_per_second = rate;
            }
        }
        budget
    }

    pub(super) fn set_throttle(
        &mut self,
        throttle: &ThrottleRecord,
        changed: &mut BTreeSet<Key>,
    ) -> Result<(), CommandRefusal> {
        if throttle.node != 0 && self.node(NodeId(throttle.node)).is_none() {
            return Err(CommandRefusal::UnknownNode(NodeId(throttle.node)));
        }
        self.put_record(throttle.id().as_bytes(), throttle.clone(), changed);
        self.update_limit(throttle, Some(throttle.per_second), changed);
        Ok(())
    }

    pub(super) fn clear_throttles(
        &mut self,
        is_meant: impl Fn(&ThrottleRecord) -> bool,
        changed: &mut BTreeSet<Key>,
    ) {
        for throttle in self.throttles().filter(is_meant).collect::<Vec<_>>() {
            let id = throttle.id().into_bytes();
            self.records.throttles.remove(&id);
            changed.insert(Key::Record(ThrottleRecord::KIND, id));
            self.update_limit(&throttle, None, changed);
        }
    }

    /// Makes the parts of the limit count as changed throttles.
    pub(super) fn note_parts_of_limit(&self, changed: &mut BTreeSet<Key>) {
        let parts = self.limit.iter().flat_map(RemirrorLimit::throttles);
        changed.extend(parts.map(|part| Key::Record(ThrottleRecord::KIND, part.id().into_bytes())));
    }

    pub(super) fn expire_throttles(&mut self, changed: &mut BTreeSet<Key>) {
        let at_millis = self.clock_millis;
        if self.throttle_records().any(|throttle| throttle.has_expired(at_millis)) {
            self.clear_throttles(|throttle| throttle.has_expired(at_millis), changed);
        }
    }

    fn update_limit(
        &mut self,
        throttle: &ThrottleRecord,
        rate: Option<u64>,
        changed: &mut BTreeSet<Key>,
    ) {
        let mut limit = self.limit.clone().unwrap_or_default();
        match (throttle.class.as_str(), throttle.node) {
            (SEARCH, 0) => limit.searches_per_second = rate.and_then(|rate| rate.try_into().ok()),
            (COPY, 0) => limit.copy_bytes_per_second = rate.unwrap_or(0),
            (PLACEMENT, node) => {
                limit.closed.retain(|closed| closed.0 != node);
                limit.closed.extend(rate.map(|_| NodeId(node)));
                limit.closed.sort_unstable();
            }
            _other => return,
        }
        self.put_limit(limit, changed);
    }
}
