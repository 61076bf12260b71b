//! The rows of the calls that are answered beside the member's thread: watches, snapshots, access and zones.

use ashlar_controlplane_core::region::remote_calls::CallClass::{self, Change, Describe, Lookup};
use ashlar_proto::v1;
use ashlar_tls::Permission;

/// Where a call waits for its turn, with its class and cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallQueue {
    /// With the zone's other calls of its class.
    Zone(CallClass, u32),
    /// With this member's snapshot calls, after the throttles of its class.
    Snapshots(CallClass, u32),
    /// With what attached volumes read from snapshots, which no throttle stops.
    SnapshotReads(u32),
    /// It must work in an overloaded zone, and is cheap or has a bounded queue of its own.
    Unqueued,
}

/// The request of such a call.
pub trait DirectCall: std::fmt::Debug {
    /// Its name in the API.
    const NAME: &str;
    /// What the caller must be allowed.
    const PERMISSION: Permission;
    /// Where it waits.
    const QUEUE: CallQueue;
}

macro_rules! direct_calls {
    ($($request:ident: $permission:ident, $queue:ident $(($($terms:tt)*))?;)*) => {
        $(impl DirectCall for v1::$request {
            const NAME: &str = stringify!($request).split_at(stringify!($request).len() - "Request".len()).0;
            const PERMISSION: Permission = Permission::$permission;
            const QUEUE: CallQueue = CallQueue::$queue $(($($terms)*))?;
        })*

        pub(crate) const DIRECT_CALLS: &[(&str, CallQueue)] = &[$((v1::$request::NAME, v1::$request::QUEUE),)*];
    };
}

direct_calls! {
    // Opening a watch sends about as much as a status.
    WatchVolumesRequest: List, Zone(Describe, 16);
    WatchNodesRequest: View, Zone(Describe, 16);
    WatchEventsRequest: View, Zone(Describe, 16);
    ListSnapshotsRequest: List, Snapshots(Describe, 1);
    GetSnapshotRequest: List, Snapshots(Lookup, 1);
    CreateSnapshotRequest: Provision, Snapshots(Change, 1);
    DeleteSnapshotRequest: Provision, Snapshots(Change, 1);
    UndeleteSnapshotRequest: Provision, Snapshots(Change, 1);
    VerifySnapshotRequest: Provision, Snapshots(Change, 1);
    CopySnapshotRequest: Provision, Snapshots(Change, 1);
    RestoreSnapshotRequest: Provision, Snapshots(Change, 1);
    CloneVolumeRequest: Provision, Snapshots(Change, 1);
    RewrapSnapshotKeyRequest: Provision, Snapshots(Change, 1);
    AcceptRepositoryRequest: Operate, Snapshots(Change, 1);
    DiffSnapshotsRequest: Attach, SnapshotReads(1);
    ReadSnapshotRequest: Attach, SnapshotReads(1);
    ListZonesRequest: Locate, Unqueued;
    // Its calls to the zones wait there.
    EstimateCapacityRequest: List, Unqueued;
    IssueCertificateRequest: Enrol, Unqueued;
    RenewCertificateRequest: Locate, Unqueued;
    CreateTokenRequest: Enrol, Unqueued;
    RotateAuthorityRequest: Administer, Unqueued;
    ListAuditRequest: Operate, Unqueued;
    BackUpRequest: Administer, Unqueued;
}
