//! The zone's last events, kept in its state so that they survive elections. No decision depends on them.

use crate::state::{Key, ZoneState};
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

/// Events that each of the two logs keeps.
pub const EVENTS_KEPT: usize = 1_024;

/// Its id is its log, its revision and its position in that entry.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct EventRecord {
    /// By the zone's clock.
    #[prost(uint64, tag = "1")]
    pub at_millis: u64,
    /// An `EventKind` of cluster.proto.
    #[prost(int32, tag = "2")]
    pub kind: i32,
    /// 0: none.
    #[prost(uint32, tag = "3")]
    pub node: u32,
    /// Empty: none.
    #[prost(string, tag = "4")]
    pub volume: String,
    /// For people.
    #[prost(string, tag = "5")]
    pub text: String,
    /// The log entry that holds it.
    #[prost(uint64, tag = "6")]
    pub revision: u64,
    /// The condition that it begins or ends, so that the next leader can continue; may be empty.
    #[prost(string, tag = "7")]
    pub condition: String,
    /// It happens many times a second in a busy zone. Such events have a log of their own, and displace no others.
    #[prost(bool, tag = "8")]
    pub is_routine: bool,
    /// The name that the host of the node or member has reported; empty: none. Hosts report from feature level 5.
    #[prost(string, tag = "9")]
    pub host_name: String,
}

impl ZoneState {
    /// The events of one log, oldest first.
    pub fn events(&self, is_routine: bool) -> impl DoubleEndedIterator<Item = &EventRecord> {
        let log = u8::from(is_routine);
        self.records.events.range(Vec::from([log])..Vec::from([log + 1])).map(|(_, event)| event)
    }

    /// Adds the events of the entry that was just applied. Every member must add the same.
    pub fn record_events(&mut self, events: Vec<EventRecord>, changed: &mut BTreeSet<Key>) {
        self.extend_timeline(&events, changed);
        for (position, event) in (0_u32..).zip(events) {
            let log = u8::from(event.is_routine);
            let id = [&[log][..], &event.revision.to_be_bytes(), &position.to_be_bytes()].concat();
            self.put_record(&id, event, changed);
        }
        for log in [0, 1] {
            let ids = self.records.events.range(Vec::from([log])..Vec::from([log + 1]));
            for id in ids.rev().skip(EVENTS_KEPT).map(|(id, _)| id.clone()).collect::<Vec<_>>() {
                self.remove_record::<EventRecord>(&id, changed);
            }
        }
    }
}
