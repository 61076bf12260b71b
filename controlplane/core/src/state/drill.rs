//! The faults that an admin has ordered nodes and members to suffer.

use crate::state::records::TaggedRecord;
use crate::state::{Key, ZoneState};
use alloc::collections::BTreeSet;
use alloc::string::String;

/// The setting that allows faults, and bounds their time.
pub const FAULT_SECONDS_MAX: &str = "drills.fault_seconds_max";

/// Its id is its process and kind.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct FaultRecord {
    /// `node-N` or `member-N`.
    #[prost(string, tag = "1")]
    pub process: String,
    /// A `FaultKind` of drill.proto.
    #[prost(int32, tag = "2")]
    pub kind: i32,
    /// By the zone's clock.
    #[prost(uint64, tag = "3")]
    pub until_millis: u64,
    /// Set when it is ordered; it rises with each order.
    #[prost(uint64, tag = "4")]
    pub number: u64,
    /// The process has taken it.
    #[prost(bool, tag = "5")]
    pub is_claimed: bool,
}

impl ZoneState {
    /// The longest fault that the zone allows.
    #[must_use]
    pub fn fault_millis_max(&self) -> u64 {
        self.number_setting(FAULT_SECONDS_MAX).unwrap_or(0) * 1_000
    }

    /// The faults that hold. Withdrawing the permission ends them all.
    pub fn faults(&self, at_millis: u64) -> impl Iterator<Item = &FaultRecord> {
        let all = self.records.faults.values();
        all.filter(move |fault| at_millis < fault.until_millis && self.fault_millis_max() > 0)
    }

    /// Records an order, or with `is_claimed` that its process has taken all up to its number.
    pub(super) fn change_fault(&mut self, fault: &FaultRecord, changed: &mut BTreeSet<Key>) {
        let (all, now) = (&mut self.records.faults, self.clock_millis);
        let number = all.values().map(|one| one.number + 1).fold(now, u64::max);
        all.retain(|id, one| {
            one.is_claimed |=
                fault.is_claimed && one.process == fault.process && one.number <= fault.number;
            changed.insert(Key::Record(FaultRecord::KIND, id.clone()));
            now < one.until_millis
        });
        if !fault.is_claimed {
            let id = [fault.process.as_bytes(), &fault.kind.to_be_bytes()].concat();
            self.put_record(&id, FaultRecord { number, ..fault.clone() }, changed);
        }
    }
}
