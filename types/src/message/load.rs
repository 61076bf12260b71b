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

/// Most volumes in one [`LoadReport`], so that it fits a frame.
pub const REPORTED_VOLUMES_MAX: usize = 2_048;

/// The limits of a volume, for reads and writes together. 0 means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IoLimit {
    /// Requests per second.
    pub iops: u64,
    /// Bytes per second.
    pub bytes_per_second: u64,
}

/// A message between nodes. It has no answer, and may be lost.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadReport {
    /// The sender serves several volumes, and the receiver mirrors writes to it.
    pub is_contended: bool,
    /// What the sender has used of volumes' limits since its last report.
    pub volumes: Vec<VolumeUse>,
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
    LoadReport { is_contended, volumes }
    VolumeUse { volume, requests, bytes }
    BucketUse { taken_micros, debt_micros }
}
