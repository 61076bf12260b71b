//! The API calls: one row each, in the table at the end of this file, or in `direct.rs` if `Member` does not answer it.
//!
//! A row defines everything about a call except its logic. The enums [`Request`] and [`Reply`], the gRPC services and
//! the forwarding to other members are generated from the rows.
//!
//! To add a call:
//! 1. its messages and its method in `proto/ashlar/v1/*.proto`;
//! 2. a row here;
//! 3. its logic in `calls/`: a function with the name of the gRPC method. It validates the request, and returns the
//!    reply or what must be committed first;
//! 4. a row in `member/table.rs`, which gives that function the zone and the state that it needs.

pub mod direct;

use ashlar_controlplane_core::admission::caller::CallerId;
use ashlar_controlplane_core::admission::queues::CallTicket;
use ashlar_controlplane_core::region::remote_calls::CallClass;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_tls::Permission;
use ashlar_types::Time;
use tonic::Status;

/// What the gateway, the forwarding members and the leader have to know about a call.
#[derive(Clone, Copy, Debug)]
pub struct CallProperties<'a> {
    /// Its name in the API.
    pub name: &'static str,
    /// What it does.
    pub kind: CallKind<'a>,
    /// The zone that it is for.
    pub target: TargetZone<'a>,
    /// Decides its queue, its longest timeout, and its bulkhead when it goes to another zone.
    pub class: CallClass,
    /// Its work, relative to the read of one volume.
    pub cost: u32,
    /// What the caller must be allowed.
    pub permission: Permission,
}

/// What a call does, and what it must supply for that.
#[derive(Clone, Copy, Debug)]
pub enum CallKind<'a> {
    /// A mutation. The client token makes retries idempotent.
    Change(&'a str),
    /// A read, with the required consistency.
    Read(v1::Consistency),
    /// A report of a member, worker or attachment about itself. Harmless if repeated.
    Report,
}

/// The zone that a call is for.
#[derive(Clone, Copy, Debug)]
pub enum TargetZone<'a> {
    /// The zone that has this volume.
    Volume {
        /// Id or name.
        name: &'a str,
        /// The call deletes the volume, discards some of its writes, fences its client or grows it permanently. If the
        /// name may be ambiguous, such a call needs the id.
        irreversible: bool,
    },
    /// The named zone; if empty, that of the called member.
    ZoneOrOwn(&'a str),
    /// The named zone; if empty, all zones, with their replies merged (`controlplane/src/region/lists.rs`).
    ZoneOrAll(&'a str),
    /// The named zone. May be empty only if there is no other zone, since a retry at another zone's member would make
    /// the change there too.
    NamedZone(&'a str),
    /// The zone of the member asked.
    Own,
}

impl<'a> TargetZone<'a> {
    /// The zone that has this volume; without one, this zone.
    const fn volume_or_zone(name: &'a str, zone: &'a str) -> Self {
        if name.is_empty() {
            return Self::ZoneOrOwn(zone);
        }
        Self::Volume { name, irreversible: false }
    }
}

impl Request {
    /// The client token of a mutation, empty if the caller gave none. `None` if the call is read-only or idempotent by
    /// itself.
    #[must_use]
    pub fn client_token(&self) -> Option<&str> {
        match self.properties().kind {
            CallKind::Change(client_token) => Some(client_token),
            CallKind::Read(_) | CallKind::Report => None,
        }
    }

    /// The consistency that a read requires; `None` if the call is not a read.
    #[must_use]
    pub fn consistency(&self) -> Option<v1::Consistency> {
        match self.properties().kind {
            CallKind::Read(consistency) => Some(consistency),
            CallKind::Change(_) | CallKind::Report => None,
        }
    }

    /// Whether any member may answer from its local state.
    #[must_use]
    pub fn may_be_stale(&self) -> bool {
        self.consistency() == Some(v1::Consistency::Stale)
    }

    /// What admission needs to know of the call.
    #[must_use]
    pub fn ticket(&self, caller: CallerId, deadline: Time) -> CallTicket {
        let CallProperties { class, cost, .. } = self.properties();
        CallTicket { caller, class, cost, deadline }
    }

    /// Whether the call is idempotent.
    #[must_use]
    pub fn is_repeatable(&self) -> bool {
        self.client_token().is_none_or(|token| !token.is_empty())
    }
}

/// The zone in the id of an operation; empty if it has none.
pub(crate) fn zone_of_operation(id: &str) -> &str {
    id.strip_prefix("op-").and_then(|rest| rest.rsplit_once('-')).map_or("", |(zone, _)| zone)
}

fn zone_of_incident<'a>(id: &'a str, otherwise: &'a str) -> &'a str {
    id.strip_prefix("inc-")
        .and_then(|rest| rest.rsplit_once('-'))
        .map_or(otherwise, |(zone, _)| zone)
}

/// The bulkhead of a call.
#[must_use]
pub fn call_class_of(request: &Request) -> CallClass {
    request.properties().class
}

/// The field in which a reply names its revision: once, or once per zone.
trait RevisionField {
    fn set(&mut self, revision: v1::Revision);
}

impl RevisionField for Option<v1::Revision> {
    fn set(&mut self, revision: v1::Revision) {
        *self = Some(revision);
    }
}

impl RevisionField for Vec<v1::Revision> {
    fn set(&mut self, revision: v1::Revision) {
        *self = vec![revision];
    }
}

/// A reply of the wrong type for its call: a bug, reported as such.
pub fn wrong_reply(reply: &Reply) -> Status {
    tracing::error!(?reply, "reply type does not match the call");
    ApiError::new(Reason::StorageFailed, "internal error: the reply type does not match the call")
        .into()
}

/// Generates the types of the rows. `$request` is the name by which a row reads its request.
macro_rules! calls {
    ($(service $service:ident($server:ident) {
        watches {
            $($watch:ident($watch_in:ident) -> $stream:ident of $watch_out:ident;)*
        }
        $($method:ident: $call:ident($request:ident: $in:ident) -> $out:ident {
            kind: $kind:expr,
            $(token_number: $token_number:literal,)?
            target: $target:expr,
            class: $class:ident, cost: $cost:literal, permission: $permission:ident,
            revision_field: $revision:ident,
        })*
    })*) => {
        /// A request to the control plane.
        #[derive(Clone, Debug, PartialEq)]
        #[allow(missing_docs, reason = "each is the request message of the call with that name")]
        pub enum Request { $($($call(v1::$in),)*)* }

        /// The reply to the [`Request`] with the same name.
        #[derive(Clone, Debug, PartialEq)]
        #[allow(missing_docs, reason = "each is the response message of the call with that name")]
        #[allow(clippy::large_enum_variant, reason = "the rows generate it, and a call has one")]
        pub enum Reply { $($($call(v1::$out),)*)* }

        /// Name, class and cost of each call.
        pub const CALLS: &[(&str, CallClass, u32)] =
            &[$($((stringify!($call), CallClass::$class, $cost),)*)*];

        /// Identifies a mutation in the hash that binds a client token to its request. The hashes are in the zone's
        /// log, so a number must never be changed or reused.
        #[derive(Clone, Copy, Debug)]
        #[repr(u8)]
        pub(crate) enum TokenNumber { $($($($call = $token_number,)?)*)* }

        impl Request {
            /// The row of this call.
            pub fn properties(&self) -> CallProperties<'_> {
                match self {
                    $($(Self::$call($request) => CallProperties {
                        kind: $kind,
                        target: $target,
                        name: stringify!($call),
                        class: CallClass::$class,
                        cost: $cost,
                        permission: Permission::$permission,
                    },)*)*
                }
            }
        }

        impl Reply {
            /// Sets the revision that the reply is based on.
            pub(crate) fn at_revision(mut self, revision: v1::Revision) -> Self {
                match &mut self {
                    $($(Self::$call(reply) => reply.$revision.set(revision),)*)*
                }
                self
            }
        }

        /// Passes the calls to a macro, as `method: Call`.
        #[macro_export]
        macro_rules! with_calls {
            ($user:ident) => { $user! { $($($method: $call)*)* } };
        }

        /// Passes each service to a macro, with its calls and watches.
        #[macro_export]
        macro_rules! with_services {
            ($user:ident) => {$($user! {
                $server::$service { $($method: $call($in) -> $out)* } { $($watch($watch_in) -> $stream of $watch_out)* }
            })*};
        }
        pub use {with_calls, with_services};
    };
}

calls! {
    service VolumeService(volume_service_server) {
        watches {
            watch_volumes(WatchVolumesRequest) -> WatchVolumesStream of WatchVolumesResponse;
        }
        create_volume: CreateVolume(request: CreateVolumeRequest) -> CreateVolumeResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 1,
            target: TargetZone::NamedZone(&request.zone),
            class: Change, cost: 1, permission: Provision,
            revision_field: revision,
        }
        delete_volume: DeleteVolume(request: DeleteVolumeRequest) -> DeleteVolumeResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 2,
            target: TargetZone::Volume { name: &request.volume, irreversible: !request.dry_run },
            class: Change, cost: 1, permission: Provision,
            revision_field: revision,
        }
        grow_volume: GrowVolume(request: GrowVolumeRequest) -> GrowVolumeResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 10,
            target: TargetZone::Volume { name: &request.volume, irreversible: !request.dry_run },
            class: Change, cost: 1, permission: Provision,
            revision_field: revision,
        }
        modify_volume: ModifyVolume(request: ModifyVolumeRequest) -> ModifyVolumeResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 15,
            target: TargetZone::Volume { name: &request.volume, irreversible: false },
            class: Change, cost: 1, permission: Provision,
            revision_field: revision,
        }
        publish_volume: PublishVolume(request: PublishVolumeRequest) -> PublishVolumeResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 41,
            target: TargetZone::Volume { name: &request.volume, irreversible: false },
            class: Attach, cost: 1, permission: Attach,
            revision_field: revision,
        }
        claim_master_key: ClaimMasterKey(request: ClaimMasterKeyRequest) -> ClaimMasterKeyResponse {
            kind: CallKind::Change(&request.client_token),
            target: TargetZone::Volume { name: &request.volume, irreversible: false },
            class: Change, cost: 1, permission: Provision,
            revision_field: revision,
        }
        rewrap_volume_key: RewrapVolumeKey(request: RewrapVolumeKeyRequest) -> RewrapVolumeKeyResponse {
            kind: CallKind::Change(&request.client_token),
            target: TargetZone::Volume { name: &request.volume, irreversible: false },
            class: Change, cost: 1, permission: Provision,
            revision_field: revision,
        }
        list_volumes: ListVolumes(request: ListVolumesRequest) -> ListVolumesResponse {
            kind: CallKind::Read(request.consistency()),
            target: TargetZone::ZoneOrAll(&request.zone),
            class: Describe, cost: 4, permission: List,
            revision_field: revisions,
        }
        get_volume: GetVolume(request: GetVolumeRequest) -> GetVolumeResponse {
            kind: CallKind::Read(request.consistency()),
            target: TargetZone::Volume { name: &request.volume, irreversible: false },
            class: Lookup, cost: 1, permission: List,
            revision_field: revision,
        }
        get_volume_health: GetVolumeHealth(request: GetVolumeHealthRequest) -> GetVolumeHealthResponse {
            kind: CallKind::Read(v1::Consistency::Linearizable),
            target: TargetZone::Volume { name: &request.volume, irreversible: false },
            class: Describe, cost: 4, permission: List,
            revision_field: revision,
        }
        attach_volume: AttachVolume(request: AttachVolumeRequest) -> AttachVolumeResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 3,
            target: TargetZone::Volume {
                name: &request.volume,
                irreversible: request.force && !request.dry_run,
            },
            class: Attach, cost: 1, permission: Attach,
            revision_field: revision,
        }
        detach_volume: DetachVolume(request: DetachVolumeRequest) -> DetachVolumeResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 4,
            target: TargetZone::Volume {
                name: &request.volume,
                irreversible: request.force && !request.dry_run,
            },
            class: Detach, cost: 1, permission: Attach,
            revision_field: revision,
        }
        get_volume_map: GetVolumeMap(request: GetVolumeMapRequest) -> GetVolumeMapResponse {
            kind: CallKind::Read(request.consistency()),
            target: TargetZone::Volume { name: &request.volume, irreversible: false },
            class: Attach, cost: 1, permission: List,
            revision_field: revision,
        }
        salvage_volume: SalvageVolume(request: SalvageVolumeRequest) -> SalvageVolumeResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 7,
            target: TargetZone::Volume { name: &request.volume, irreversible: !request.dry_run },
            class: Operate, cost: 1, permission: Operate,
            revision_field: revision,
        }
        set_group: SetGroup(request: SetGroupRequest) -> SetGroupResponse {
            kind: CallKind::Change(&request.client_token), token_number: 42,
            target: TargetZone::NamedZone(&request.zone),
            class: Change, cost: 4, permission: Provision, revision_field: revision,
        }
        list_groups: ListGroups(request: ListGroupsRequest) -> ListGroupsResponse {
            kind: CallKind::Read(v1::Consistency::Linearizable),
            target: TargetZone::ZoneOrOwn(&request.zone),
            class: Describe, cost: 16, permission: List, revision_field: revision,
        }
        create_local_snapshot: CreateLocalSnapshot(request: CreateLocalSnapshotRequest) -> CreateLocalSnapshotResponse {
            kind: CallKind::Change(&request.client_token), token_number: 50,
            target: TargetZone::volume_or_zone(request.volumes.first().map_or("", String::as_str), ""),
            class: Change, cost: 4, permission: Provision, revision_field: revision,
        }
        list_local_snapshots: ListLocalSnapshots(request: ListLocalSnapshotsRequest) -> ListLocalSnapshotsResponse {
            kind: CallKind::Read(v1::Consistency::Linearizable),
            target: TargetZone::volume_or_zone(&request.volume, &request.zone),
            class: Describe, cost: 4, permission: List, revision_field: revision,
        }
        delete_local_snapshot: DeleteLocalSnapshot(request: DeleteLocalSnapshotRequest) -> DeleteLocalSnapshotResponse {
            kind: CallKind::Change(&request.client_token), token_number: 51,
            target: TargetZone::Volume { name: &request.volume, irreversible: !request.dry_run },
            class: Change, cost: 4, permission: Provision, revision_field: revision,
        }
        revert_volume: RevertVolume(request: RevertVolumeRequest) -> RevertVolumeResponse {
            kind: CallKind::Change(&request.client_token), token_number: 52,
            target: TargetZone::Volume { name: &request.volume, irreversible: !request.dry_run },
            class: Change, cost: 4, permission: Provision, revision_field: revision,
        }
        end_revert: EndRevert(request: EndRevertRequest) -> EndRevertResponse {
            kind: CallKind::Report,
            target: TargetZone::Volume { name: &request.volume, irreversible: false },
            class: Operate, cost: 1, permission: Member, revision_field: revision,
        }
        flatten_volume: FlattenVolume(request: FlattenVolumeRequest) -> FlattenVolumeResponse {
            kind: CallKind::Change(&request.client_token), token_number: 57,
            target: TargetZone::Volume { name: &request.volume, irreversible: false },
            class: Change, cost: 1, permission: Provision, revision_field: revision,
        }
        create_linked_clone: CreateLinkedClone(request: CreateLinkedCloneRequest) -> CreateLinkedCloneResponse {
            kind: CallKind::Change(&request.client_token), token_number: 53,
            target: TargetZone::Volume { name: &request.volume, irreversible: false },
            class: Change, cost: 1, permission: Provision, revision_field: revision,
        }
        finish_flatten: FinishFlatten(request: FinishFlattenRequest) -> FinishFlattenResponse {
            kind: CallKind::Change(&request.client_token),
            target: TargetZone::Volume { name: &request.volume, irreversible: false },
            class: Change, cost: 1, permission: Provision, revision_field: revision,
        }
        set_recycle_bin: SetRecycleBin(request: SetRecycleBinRequest) -> SetRecycleBinResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 22,
            target: TargetZone::NamedZone(&request.zone),
            class: Change, cost: 1, permission: Operate,
            revision_field: revision,
        }
        list_deleted_volumes: ListDeletedVolumes(request: ListDeletedVolumesRequest)
            -> ListDeletedVolumesResponse {
            kind: CallKind::Read(v1::Consistency::Linearizable),
            target: TargetZone::ZoneOrOwn(&request.zone),
            class: Describe, cost: 4, permission: List,
            revision_field: revision,
        }
        undelete_volume: UndeleteVolume(request: UndeleteVolumeRequest) -> UndeleteVolumeResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 23,
            target: TargetZone::Volume { name: &request.volume, irreversible: false },
            class: Change, cost: 1, permission: Provision,
            revision_field: revision,
        }
        rename_volume: RenameVolume(request: RenameVolumeRequest) -> RenameVolumeResponse {
            kind: CallKind::Change(&request.client_token), token_number: 58,
            target: TargetZone::Volume { name: &request.volume, irreversible: !request.dry_run },
            class: Change, cost: 1, permission: Provision, revision_field: revision,
        }
        adopt_volumes: AdoptVolumes(request: AdoptVolumesRequest) -> AdoptVolumesResponse {
            kind: CallKind::Change(&request.client_token),
            target: TargetZone::NamedZone(&request.zone),
            class: Operate, cost: 16, permission: Operate,
            revision_field: revision,
        }
        report_restore: ReportRestore(request: ReportRestoreRequest)
            -> ReportRestoreResponse {
            kind: CallKind::Report,
            target: TargetZone::Volume { name: &request.volume, irreversible: false },
            class: Attach, cost: 1, permission: Attach,
            revision_field: revision,
        }
        report_standby: ReportStandby(request: ReportStandbyRequest) -> ReportStandbyResponse {
            kind: CallKind::Report,
            target: TargetZone::Volume { name: &request.volume, irreversible: false },
            class: Attach, cost: 1, permission: Attach,
            revision_field: revision,
        }
        acknowledge_risk: AcknowledgeRisk(request: AcknowledgeRiskRequest) -> AcknowledgeRiskResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 8,
            target: TargetZone::Volume { name: &request.volume, irreversible: !request.dry_run },
            class: Operate, cost: 1, permission: Operate,
            revision_field: revision,
        }
    }
    service ClusterService(cluster_service_server) {
        watches {
            watch_nodes(WatchNodesRequest) -> WatchNodesStream of WatchNodesResponse;
            watch_events(WatchEventsRequest) -> WatchEventsStream of WatchEventsResponse;
        }
        get_status: GetStatus(request: GetStatusRequest) -> GetStatusResponse {
            kind: CallKind::Read(request.consistency()),
            target: TargetZone::ZoneOrOwn(&request.zone),
            class: Describe, cost: 16, permission: View,
            revision_field: revision,
        }
        get_health: GetHealth(request: GetHealthRequest) -> GetHealthResponse {
            kind: CallKind::Read(request.consistency()),
            target: TargetZone::ZoneOrOwn(&request.zone),
            class: Lookup, cost: 8, permission: View,
            revision_field: revision,
        }
        mute_health_check: MuteHealthCheck(request: MuteHealthCheckRequest) -> MuteHealthCheckResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 24,
            target: TargetZone::NamedZone(&request.zone),
            class: Operate, cost: 1, permission: Operate,
            revision_field: revision,
        }
        list_events: ListEvents(request: ListEventsRequest) -> ListEventsResponse {
            kind: CallKind::Read(v1::Consistency::Linearizable),
            target: TargetZone::ZoneOrOwn(&request.zone),
            class: Describe, cost: 4, permission: View,
            revision_field: revision,
        }
        list_incidents: ListIncidents(request: ListIncidentsRequest) -> ListIncidentsResponse {
            kind: CallKind::Read(v1::Consistency::Linearizable),
            target: TargetZone::ZoneOrOwn(&request.zone),
            class: Describe, cost: 16, permission: List, revision_field: revision,
        }
        get_incident: GetIncident(request: GetIncidentRequest) -> GetIncidentResponse {
            kind: CallKind::Read(v1::Consistency::Linearizable),
            target: TargetZone::ZoneOrOwn(zone_of_incident(&request.incident, "")),
            class: Describe, cost: 16, permission: List, revision_field: revision,
        }
        post_notice: PostNotice(request: PostNoticeRequest) -> PostNoticeResponse {
            kind: CallKind::Change(&request.client_token), token_number: 43,
            target: TargetZone::NamedZone(zone_of_incident(&request.incident, &request.zone)),
            class: Operate, cost: 1, permission: Operate, revision_field: revision,
        }
        stage_network_change: StageNetworkChange(request: StageNetworkChangeRequest) -> StageNetworkChangeResponse {
            kind: CallKind::Change(&request.client_token), token_number: 44,
            target: TargetZone::NamedZone(&request.zone),
            class: Operate, cost: 1, permission: Operate, revision_field: revision,
        }
        inject_fault: InjectFault(request: InjectFaultRequest) -> InjectFaultResponse {
            kind: CallKind::Change(&request.client_token), token_number: 45,
            target: TargetZone::NamedZone(&request.zone),
            class: Operate, cost: 1, permission: Administer, revision_field: revision,
        }
        release_poison: ReleasePoison(request: ReleasePoisonRequest) -> ReleasePoisonResponse {
            kind: CallKind::Change(&request.client_token), token_number: 46,
            target: TargetZone::NamedZone(&request.zone),
            class: Operate, cost: 1, permission: Operate, revision_field: revision,
        }
        place_project: PlaceProject(request: PlaceProjectRequest) -> PlaceProjectResponse {
            kind: CallKind::Change(&request.client_token),
            target: TargetZone::NamedZone(&request.zone),
            class: Operate, cost: 4, permission: Operate, revision_field: revision,
        }
        share_cells: ShareCells(request: ShareCellsRequest) -> ShareCellsResponse {
            kind: CallKind::Report,
            target: TargetZone::ZoneOrOwn(&request.zone),
            class: Operate, cost: 1, permission: Member, revision_field: revision,
        }
        claim_faults: ClaimFaults(_request: ClaimFaultsRequest) -> ClaimFaultsResponse {
            kind: CallKind::Report,
            target: TargetZone::Own,
            class: Operate, cost: 1, permission: Locate, revision_field: revision,
        }
        list_nodes: ListNodes(request: ListNodesRequest) -> ListNodesResponse {
            kind: CallKind::Read(request.consistency()),
            target: TargetZone::ZoneOrAll(&request.zone),
            class: Describe, cost: 2, permission: View,
            revision_field: revisions,
        }
        explain_placement: ExplainPlacement(request: ExplainPlacementRequest)
            -> ExplainPlacementResponse {
            kind: CallKind::Read(v1::Consistency::Linearizable),
            target: TargetZone::volume_or_zone(&request.volume, &request.zone),
            class: Describe, cost: 4, permission: View,
            revision_field: revision,
        }
        list_remirrors: ListRemirrors(request: ListRemirrorsRequest) -> ListRemirrorsResponse {
            kind: CallKind::Read(v1::Consistency::Linearizable),
            target: TargetZone::volume_or_zone(&request.volume, &request.zone),
            class: Describe, cost: 4, permission: View,
            revision_field: revision,
        }
        limit_remirrors: LimitRemirrors(request: LimitRemirrorsRequest) -> LimitRemirrorsResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 12,
            target: TargetZone::NamedZone(&request.zone),
            class: Operate, cost: 1, permission: Operate,
            revision_field: revision,
        }
        set_throttle: SetThrottle(request: SetThrottleRequest) -> SetThrottleResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 13,
            target: TargetZone::NamedZone(&request.zone),
            class: Operate, cost: 1, permission: Operate,
            revision_field: revision,
        }
        list_throttles: ListThrottles(request: ListThrottlesRequest) -> ListThrottlesResponse {
            kind: CallKind::Read(v1::Consistency::Linearizable),
            target: TargetZone::ZoneOrOwn(&request.zone),
            class: Operate, cost: 1, permission: View,
            revision_field: revision,
        }
        clear_throttles: ClearThrottles(request: ClearThrottlesRequest) -> ClearThrottlesResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 14,
            target: TargetZone::NamedZone(&request.zone),
            class: Operate, cost: 1, permission: Operate,
            revision_field: revision,
        }
        drain_node: DrainNode(request: DrainNodeRequest) -> DrainNodeResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 9,
            target: TargetZone::NamedZone(&request.zone),
            class: Operate, cost: 1, permission: Operate,
            revision_field: revision,
        }
        remove_node: RemoveNode(request: RemoveNodeRequest) -> RemoveNodeResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 11,
            target: TargetZone::NamedZone(&request.zone),
            class: Operate, cost: 1, permission: Operate,
            revision_field: revision,
        }
        check_stop: CheckStop(request: CheckStopRequest) -> CheckStopResponse {
            kind: CallKind::Read(v1::Consistency::Linearizable),
            target: TargetZone::ZoneOrOwn(&request.zone),
            class: Describe, cost: 16, permission: View,
            revision_field: revision,
        }
        set_maintenance: SetMaintenance(request: SetMaintenanceRequest) -> SetMaintenanceResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 25,
            target: TargetZone::NamedZone(&request.zone),
            class: Operate, cost: 1, permission: Operate,
            revision_field: revision,
        }
        get_capacity: GetCapacity(request: GetCapacityRequest) -> GetCapacityResponse {
            kind: CallKind::Read(v1::Consistency::Linearizable),
            target: TargetZone::ZoneOrOwn(&request.zone),
            class: Describe, cost: 8, permission: List,
            revision_field: revision,
        }
        reserve_capacity: ReserveCapacity(request: ReserveCapacityRequest) -> ReserveCapacityResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 29,
            target: TargetZone::NamedZone(&request.zone),
            class: Operate, cost: 1, permission: Operate,
            revision_field: revision,
        }
        set_quota: SetQuota(request: SetQuotaRequest) -> SetQuotaResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 30,
            target: TargetZone::NamedZone(&request.zone),
            class: Operate, cost: 1, permission: Operate,
            revision_field: revision,
        }
        what_if: WhatIf(request: WhatIfRequest) -> WhatIfResponse {
            kind: CallKind::Read(v1::Consistency::Linearizable),
            target: TargetZone::ZoneOrOwn(&request.zone),
            class: Describe, cost: 64, permission: View,
            revision_field: revision,
        }
        require_survival: RequireSurvival(request: RequireSurvivalRequest) -> RequireSurvivalResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 31,
            target: TargetZone::NamedZone(&request.zone),
            class: Operate, cost: 1, permission: Operate,
            revision_field: revision,
        }
        check_networks: CheckNetworks(request: CheckNetworksRequest) -> CheckNetworksResponse {
            kind: CallKind::Read(v1::Consistency::Linearizable),
            target: TargetZone::ZoneOrOwn(&request.zone),
            class: Describe, cost: 16, permission: View,
            revision_field: revision,
        }
        set_trust: SetTrust(request: SetTrustRequest) -> SetTrustResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 26,
            target: TargetZone::NamedZone(&request.zone),
            class: Operate, cost: 1, permission: Administer,
            revision_field: revision,
        }
        get_trust: GetTrust(request: GetTrustRequest) -> GetTrustResponse {
            kind: CallKind::Read(v1::Consistency::Linearizable),
            target: TargetZone::ZoneOrOwn(&request.zone),
            class: Describe, cost: 4, permission: View,
            revision_field: revision,
        }
        report_certificate: ReportCertificate(_request: ReportCertificateRequest) -> ReportCertificateResponse {
            kind: CallKind::Report,
            target: TargetZone::Own,
            class: Lookup, cost: 1, permission: Locate,
            revision_field: revision,
        }
        record_trust: RecordTrust(request: RecordTrustRequest) -> RecordTrustResponse {
            kind: CallKind::Report,
            target: TargetZone::ZoneOrOwn(&request.zone),
            class: Operate, cost: 1, permission: Member,
            revision_field: revision,
        }
        get_config: GetConfig(request: GetConfigRequest) -> GetConfigResponse {
            kind: CallKind::Read(v1::Consistency::Linearizable),
            target: TargetZone::ZoneOrOwn(&request.zone),
            class: Describe, cost: 2, permission: View,
            revision_field: revision,
        }
        set_config: SetConfig(request: SetConfigRequest) -> SetConfigResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 40,
            target: TargetZone::NamedZone(&request.zone),
            class: Operate, cost: 1, permission: Administer,
            revision_field: revision,
        }
        register_zone: RegisterZone(request: RegisterZoneRequest) -> RegisterZoneResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 27,
            target: TargetZone::NamedZone(&request.zone),
            class: Operate, cost: 1, permission: Administer,
            revision_field: revision,
        }
        move_members: MoveMembers(request: MoveMembersRequest) -> MoveMembersResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 28,
            target: TargetZone::NamedZone(&request.zone),
            class: Operate, cost: 1, permission: Administer,
            revision_field: revision,
        }
        finalize_upgrade: FinalizeUpgrade(request: FinalizeUpgradeRequest) -> FinalizeUpgradeResponse {
            kind: CallKind::Change(&request.client_token),
            target: TargetZone::NamedZone(&request.zone),
            class: Operate, cost: 1, permission: Operate,
            revision_field: revision,
        }
        resume_zone: ResumeZone(request: ResumeZoneRequest) -> ResumeZoneResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 32,
            target: TargetZone::NamedZone(&request.zone),
            class: Operate, cost: 1, permission: Operate,
            revision_field: revision,
        }
        list_members: ListMembers(request: ListMembersRequest) -> ListMembersResponse {
            kind: CallKind::Read(request.consistency()),
            target: TargetZone::ZoneOrOwn(&request.zone),
            class: Lookup, cost: 1, permission: Locate,
            revision_field: revision,
        }
        add_member: AddMember(request: AddMemberRequest) -> AddMemberResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 5,
            target: TargetZone::NamedZone(&request.zone),
            class: Operate, cost: 1, permission: Administer,
            revision_field: revision,
        }
        remove_member: RemoveMember(request: RemoveMemberRequest) -> RemoveMemberResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 6,
            target: TargetZone::NamedZone(&request.zone),
            class: Operate, cost: 1, permission: Administer,
            revision_field: revision,
        }
        set_witness: SetWitness(request: SetWitnessRequest) -> SetWitnessResponse {
            kind: CallKind::Change(&request.client_token),
            target: TargetZone::NamedZone(&request.zone),
            class: Operate, cost: 1, permission: Administer,
            revision_field: revision,
        }
        list_hosts: ListHosts(request: ListHostsRequest) -> ListHostsResponse {
            kind: CallKind::Read(v1::Consistency::Linearizable),
            target: TargetZone::ZoneOrOwn(&request.zone),
            class: Describe, cost: 2, permission: View,
            revision_field: revision,
        }
        report_host: ReportHost(request: ReportHostRequest) -> ReportHostResponse {
            kind: CallKind::Report,
            target: TargetZone::ZoneOrOwn(&request.zone),
            class: Change, cost: 1, permission: Locate,
            revision_field: revision,
        }
        transfer_leader: TransferLeader(request: TransferLeaderRequest) -> TransferLeaderResponse {
            kind: CallKind::Change(&request.client_token),
            target: TargetZone::NamedZone(&request.zone),
            class: Operate, cost: 1, permission: Operate,
            revision_field: revision,
        }
        start_operation: StartOperation(request: StartOperationRequest)
            -> StartOperationResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 16,
            target: TargetZone::NamedZone(&request.zone),
            class: Change, cost: 1, permission: Operate,
            revision_field: revision,
        }
        get_operation: GetOperation(request: GetOperationRequest)
            -> GetOperationResponse {
            kind: CallKind::Read(v1::Consistency::Linearizable),
            target: TargetZone::ZoneOrOwn(zone_of_operation(&request.operation)),
            class: Lookup, cost: 1, permission: List,
            revision_field: revision,
        }
        list_operations: ListOperations(request: ListOperationsRequest)
            -> ListOperationsResponse {
            kind: CallKind::Read(v1::Consistency::Linearizable),
            target: TargetZone::ZoneOrOwn(&request.zone),
            class: Describe, cost: 4, permission: List,
            revision_field: revision,
        }
        cancel_operation: CancelOperation(request: CancelOperationRequest)
            -> CancelOperationResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 17,
            target: TargetZone::ZoneOrOwn(zone_of_operation(&request.operation)),
            class: Operate, cost: 1, permission: Provision,
            revision_field: revision,
        }
        redrive_operation: RedriveOperation(request: RedriveOperationRequest)
            -> RedriveOperationResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 18,
            target: TargetZone::ZoneOrOwn(zone_of_operation(&request.operation)),
            class: Operate, cost: 1, permission: Operate,
            revision_field: revision,
        }
        discard_operation: DiscardOperation(request: DiscardOperationRequest)
            -> DiscardOperationResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 19,
            target: TargetZone::ZoneOrOwn(zone_of_operation(&request.operation)),
            class: Operate, cost: 1, permission: Operate,
            revision_field: revision,
        }
        claim_operation: ClaimOperation(_request: ClaimOperationRequest)
            -> ClaimOperationResponse {
            kind: CallKind::Report,
            target: TargetZone::Own,
            class: Operate, cost: 1, permission: Member,
            revision_field: revision,
        }
        report_operation: ReportOperation(request: ReportOperationRequest)
            -> ReportOperationResponse {
            kind: CallKind::Report,
            target: TargetZone::ZoneOrOwn(zone_of_operation(&request.operation)),
            class: Operate, cost: 1, permission: Member,
            revision_field: revision,
        }
        get_snapshot_access: GetSnapshotAccess(request: GetSnapshotAccessRequest)
            -> GetSnapshotAccessResponse {
            kind: CallKind::Read(request.consistency()),
            target: TargetZone::ZoneOrOwn(&request.zone),
            class: Lookup, cost: 4, permission: Operate,
            revision_field: revision,
        }
        set_snapshot_schedule: SetSnapshotSchedule(request: SetSnapshotScheduleRequest)
            -> SetSnapshotScheduleResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 20,
            target: TargetZone::NamedZone(&request.zone),
            class: Change, cost: 1, permission: Provision,
            revision_field: revision,
        }
        list_snapshot_schedules: ListSnapshotSchedules(request: ListSnapshotSchedulesRequest)
            -> ListSnapshotSchedulesResponse {
            kind: CallKind::Read(v1::Consistency::Linearizable),
            target: TargetZone::ZoneOrOwn(&request.zone),
            class: Describe, cost: 2, permission: List,
            revision_field: revision,
        }
        delete_snapshot_schedule: DeleteSnapshotSchedule(request: DeleteSnapshotScheduleRequest)
            -> DeleteSnapshotScheduleResponse {
            kind: CallKind::Change(&request.client_token),
            token_number: 21,
            target: TargetZone::NamedZone(&request.zone),
            class: Change, cost: 1, permission: Provision,
            revision_field: revision,
        }
        join_member: JoinMember(_request: JoinMemberRequest) -> JoinMemberResponse {
            kind: CallKind::Report,
            target: TargetZone::Own,
            class: Operate, cost: 1, permission: Member,
            revision_field: revision,
        }
        report_lost_member: ReportLostMember(_request: ReportLostMemberRequest)
            -> ReportLostMemberResponse {
            kind: CallKind::Report,
            target: TargetZone::Own,
            class: Operate, cost: 1, permission: Member,
            revision_field: revision,
        }
    }
}
