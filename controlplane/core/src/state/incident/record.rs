//! What a zone stores about incidents, and the changes that its log carries. Times are by the zone's clock.

use super::periods::{PeriodRecord, PeriodSet};
use crate::state::events::EventRecord;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

/// Its id is its number, big-endian. Only the last one can be open.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct IncidentRecord {
    /// Rises with the time, so that it also differs between installations.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// When it began.
    #[prost(uint64, tag = "2")]
    pub began_millis: u64,
    /// When trouble was last seen.
    #[prost(uint64, tag = "3")]
    pub troubled_millis: u64,
    /// It has not ended.
    #[prost(bool, tag = "4")]
    pub is_open: bool,
    /// Its largest fault.
    #[prost(message, required, tag = "5")]
    pub cause: CauseRecord,
    /// The first and the last events.
    #[prost(message, repeated, tag = "6")]
    pub timeline: Vec<EventRecord>,
    /// Those in between.
    #[prost(uint32, tag = "7")]
    pub omitted_events: u32,
    /// Oldest first.
    #[prost(message, repeated, tag = "8")]
    pub notices: Vec<NoticeRecord>,
    /// By name; the empty one has the volumes of no project.
    #[prost(btree_map = "string, message", tag = "9")]
    pub projects: BTreeMap<String, ImpactCounts>,
    /// Of all projects.
    #[prost(message, required, tag = "10")]
    pub all: ImpactCounts,
    /// When a leader last confirmed what is stuck and degraded.
    #[prost(uint64, tag = "11")]
    pub looked_millis: u64,
}

/// The faults of a zone at one moment.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct CauseRecord {
    /// For people.
    #[prost(string, tag = "1")]
    pub text: String,
    /// A cause replaces one that weighs less.
    #[prost(uint32, tag = "2")]
    pub weight: u32,
}

/// Numbers of volumes.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct ImpactCounts {
    /// Stuck or degraded.
    #[prost(uint32, tag = "1")]
    pub affected: u32,
    /// Stuck.
    #[prost(uint32, tag = "2")]
    pub stuck: u32,
}

/// An operator's word to users.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct NoticeRecord {
    /// The text.
    #[prost(string, tag = "1")]
    pub text: String,
    /// When it was posted.
    #[prost(uint64, tag = "2")]
    pub at_millis: u64,
    /// It is shown until then, and while its incident is open.
    #[prost(uint64, tag = "3")]
    pub until_millis: u64,
    /// Also for projects that are not affected.
    #[prost(bool, tag = "4")]
    pub is_for_all: bool,
}

/// A volume in an incident. Its id is the incident's, then the volume's.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ImpactRecord {
    /// Its name at that time.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Periods that have ended.
    #[prost(message, required, tag = "2")]
    pub stuck: PeriodSet,
    /// Periods that have ended.
    #[prost(message, required, tag = "3")]
    pub degraded: PeriodSet,
    /// If it is stuck now.
    #[prost(uint64, optional, tag = "4")]
    pub stuck_since: Option<u64>,
    /// If it is degraded now.
    #[prost(uint64, optional, tag = "5")]
    pub degraded_since: Option<u64>,
}

/// News of a volume.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ImpactChange {
    /// Its id.
    #[prost(string, tag = "1")]
    pub volume: String,
    /// If it is stuck now.
    #[prost(uint64, optional, tag = "2")]
    pub stuck_since: Option<u64>,
    /// If it is degraded now.
    #[prost(uint64, optional, tag = "3")]
    pub degraded_since: Option<u64>,
    /// The end of what no longer holds.
    #[prost(uint64, tag = "4")]
    pub ended_millis: u64,
    /// What its client has reported.
    #[prost(message, repeated, tag = "5")]
    pub stalls: Vec<PeriodRecord>,
}

/// What the leader has seen, or a notice. Trouble opens an incident if none is open.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct IncidentChange {
    /// A time in which something was wrong.
    #[prost(message, optional, tag = "1")]
    pub trouble: Option<PeriodRecord>,
    /// The faults, if any are known.
    #[prost(message, required, tag = "2")]
    pub cause: CauseRecord,
    /// Volumes with news.
    #[prost(message, repeated, tag = "3")]
    pub volumes: Vec<ImpactChange>,
    /// The open incident has ended.
    #[prost(bool, tag = "4")]
    pub closes: bool,
    /// A notice.
    #[prost(message, optional, tag = "5")]
    pub notice: Option<NoticeRecord>,
    /// Its incident, unless that is the open one.
    #[prost(uint64, optional, tag = "6")]
    pub notice_to: Option<u64>,
}
