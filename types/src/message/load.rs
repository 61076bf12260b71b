//! Limits of volumes, and what nodes exchange to enforce them and to serve volumes fairly.

use crate::id::{RequestId, VolumeId};
use crate::message::data::{DataMessage, NotReady, Refusal};
use alloc::vec::Vec;

/// Tells a client that its requests on this connection wait for the volume's limit, and for nothing else. No request
/// has this id, so clients of earlier releases ignore it.
pub const THROTTLED: DataMessage =
    DataMessage::Refused { id: THROTTLED_ID, refusal: Refusal::NotReady(NotReady::QueueFull) };
/// The id in [`THROTTLED`].
pub const THROTTLED_ID: RequestId = RequestId(u64::MAX);

/// What the id in a node's message to a client stands for (docs/internals/wire.md).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyId {
    /// The message answers this request.
    Request(RequestId),
    /// The message is [`THROTTLED`], and answers no request.
    Throttled,
}

impl ReplyId {
    /// The meaning of an id.
    #[must_use]
    #[inline]
    pub const fn decode(id: RequestId) -> Self {
        match id {
            THROTTLED_ID => Self::Throttled,
            request => Self::Request(request),
        }
    }
}

/// Most volumes in one [`LoadReport`], so that it fits a frame.
pub const REPORTED_VOLUMES_MAX: usize = 2_048;

/// The size of the volumes in one unit of a reservation.
pub const UNIT_BYTES: u64 = 4 << 30;
/// The replicas of those volumes.
pub const UNIT_COPIES: u64 = 3;
/// Requests per second in one unit.
pub const UNIT_IOPS: u64 = 100;
/// Bytes per second in one unit.
pub const UNIT_BYTES_PER_SECOND: u64 = 4 << 20;

/// The units that cover all three needs.
#[must_use]
pub fn units_for(bytes: u64, iops: u64, bytes_per_second: u64) -> u64 {
    bytes
        .div_ceil(UNIT_BYTES)
        .max(iops.div_ceil(UNIT_IOPS))
        .max(bytes_per_second.div_ceil(UNIT_BYTES_PER_SECOND))
}

/// The limits of a volume, for reads and writes together. 0 means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IoLimit {
    /// Requests per second.
    pub iops: u64,
    /// Bytes per second.
    pub bytes_per_second: u64,
    /// The reservation that it shares with the other volumes of its project.
    pub reserved_units: u32,
    /// Stands for that project; 0 without a reservation.
    pub project: u64,
}

/// A message between nodes. It has no answer, and may be lost.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadReport {
    /// The sender serves several volumes, and the receiver mirrors writes to it.
    pub is_contended: bool,
    /// What the sender has used of volumes' limits since its last report.
    pub volumes: Vec<VolumeUse>,
    /// What it has served of reservations since then.
    pub projects: Vec<ProjectUse>,
}

/// The requests that a node has served for one project.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProjectUse {
    /// As in [`IoLimit`].
    pub project: u64,
    /// How many.
    pub requests: u64,
    /// Read and written.
    pub bytes: u64,
    /// The sum of the times that they took.
    pub busy_micros: u64,
}

impl ProjectUse {
    /// Adds more of the same project.
    pub const fn merge(&mut self, more: Self) {
        self.project = more.project;
        self.requests = self.requests.saturating_add(more.requests);
        self.bytes = self.bytes.saturating_add(more.bytes);
        self.busy_micros = self.busy_micros.saturating_add(more.busy_micros);
    }
}

/// A node's use of one volume's limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VolumeUse {
    /// The volume.
    pub volume: VolumeId,
    /// Of its limit on requests.
    pub requests: BucketUse,
    /// Of its limit on bytes.
    pub bytes: BucketUse,
}

/// The use of one limit, as the time in which the limit allows that much.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BucketUse {
    /// What the sender has taken.
    pub taken_micros: u32,
    /// How long a new request would wait, as far as the sender knows.
    pub debt_micros: u32,
}

crate::wire_struct! {
    LoadReport { is_contended, volumes, projects }
    ProjectUse { project, requests, bytes, busy_micros }
    VolumeUse { volume, requests, bytes }
    BucketUse { taken_micros, debt_micros }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_highest_request_id_says_that_a_connection_is_throttled() {
        let (highest, below) = (RequestId(0xffff_ffff_ffff_ffff), RequestId(0xffff_ffff_ffff_fffe));
        assert!(matches!(THROTTLED, DataMessage::Refused { id, .. } if id == highest));
        assert_eq!(ReplyId::decode(highest), ReplyId::Throttled);
        assert_eq!(ReplyId::decode(below), ReplyId::Request(below));
    }
}
