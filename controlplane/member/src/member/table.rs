//! The handler of each call, and what the handler gets: the zone, and the state of the features that it needs.

use crate::calls::operations::steering::{
    cancel_operation, discard_operation, redrive_operation, start_operation,
};

use crate::calls::capacity::networks::check_networks;
use crate::calls::capacity::place::explain_placement;
use crate::calls::capacity::reservations::{reserve_capacity, set_quota};
use crate::calls::capacity::summary::get_capacity;
use crate::calls::capacity::whatif::{require_survival, what_if};
use crate::calls::cluster::addresses::{move_members, register_zone};
use crate::calls::cluster::config::{get_config, set_config};
use crate::calls::cluster::drain::drain_node;
use crate::calls::cluster::drill::{claim_faults, inject_fault};
use crate::calls::cluster::health::mute_health_check;
use crate::calls::cluster::hosts::{list_hosts, report_host};
use crate::calls::cluster::limit::limit_remirrors;
use crate::calls::cluster::maintenance::{check_stop, set_maintenance};
use crate::calls::cluster::members::{
    add_member, join_member, list_members, remove_member, report_lost_member, transfer_leader,
};
use crate::calls::cluster::network_change::stage_network_change;
use crate::calls::cluster::remirror::list_remirrors;
use crate::calls::cluster::removal::remove_node;
use crate::calls::cluster::throttles::{clear_throttles, list_throttles, set_throttle};
use crate::calls::cluster::trust::set_trust;
use crate::calls::cluster::upgrade::finalize_upgrade;
use crate::calls::cluster::witness::set_witness;
use crate::calls::operations::schedules::{
    delete_snapshot_schedule, list_snapshot_schedules, set_snapshot_schedule,
};
use crate::calls::operations::shown::{get_operation, list_operations};
use crate::calls::operations::snapshot_access::get_snapshot_access;
use ashlar_proto::reason::ApiError;

use crate::calls::operations::workers::{claim_operation, report_operation};
use crate::calls::queries::{get_volume, get_volume_map, list_nodes, list_volumes};
use crate::calls::volumes::attachments::{attach_volume, detach_volume};
use crate::calls::volumes::create::create_volume;
use crate::calls::volumes::delete::delete_volume;
use crate::calls::volumes::groups::{list_groups, set_group};
use crate::calls::volumes::grow::grow_volume;
use crate::calls::volumes::master_keys::{claim_master_key, rewrap_volume_key};
use crate::calls::volumes::publication::publish_volume;
use crate::calls::volumes::recycle_bin::{list_deleted_volumes, set_recycle_bin, undelete_volume};
use crate::calls::volumes::rename::rename_volume;
use crate::calls::volumes::restore::report_restore;
use crate::calls::volumes::salvage::{acknowledge_risk, salvage_volume};
use crate::calls::volumes::volume_limits::modify_volume;
use crate::cells::{become_cell, place_project, share_cells};
use crate::events::list_events;
use crate::incidents::notices::post_notice;
use crate::incidents::shown::{get_incident, list_incidents};
use crate::layers::clones::{create_linked_clone, finish_flatten};
use crate::layers::flatten::flatten_volume;
use crate::layers::reverts::{end_revert, revert_volume};
use crate::layers::shown::list_local_snapshots;
use crate::layers::snapshots::{create_local_snapshot, delete_local_snapshot};
use crate::member::Member;
use crate::methods::Request;
use crate::rescue::calls::{adopt_volumes, resume_zone};
use crate::step::CallStep;
use crate::time::Now;

/// Generates [`route`] from the rows. The first line names what the rows may use.
macro_rules! routes {
    (|$member:ident, $now:ident, $request:ident| $($call:ident $(if $guard:expr)? => $handler:expr,)*) => {
        /// Runs the handler of a request.
        pub(super) fn route(
            $member: &mut Member,
            $now: Now,
            request: &Request,
        ) -> Result<CallStep, ApiError> {
            match request {
                $(Request::$call($request) $(if $guard)? => {
                    // Some handlers need nothing from their request.
                    let _ = $request;
                    $handler
                })*
            }
        }
    };
}

routes! {
    |member, now, request|
    CreateVolume => create_volume(
        &member.zone, &mut member.leading.capacity_watch, &mut member.volume_ids, now, request
    ),
    DeleteVolume => delete_volume(&mut member.zone, &mut member.leading.vanished, now, request),
    GrowVolume => grow_volume(&member.zone, &member.leading.capacity_watch, now, request),
    ModifyVolume => modify_volume(&member.zone, now, request),
    PublishVolume => publish_volume(&member.zone, request),
    ClaimMasterKey => claim_master_key(&member.zone, now, request),
    RewrapVolumeKey => rewrap_volume_key(&member.zone, now, request),
    ListVolumes => list_volumes(&member.zone, &mut member.catalogue, now, request),
    GetVolume => get_volume(
        &mut member.zone,
        &mut member.leading.incidents,
        &mut member.leading.client_reports,
        &mut member.leading.heard_readers,
        &member.leading.standbys,
        now,
        request
    ),
    GetVolumeHealth => member.leading.client_reports.get_volume_health(
        &member.zone, &member.leading.capacity_watch, now, request
    ),
    AttachVolume => attach_volume(
        &member.zone,
        &member.leading.capacity_watch,
        &mut member.leading.heard_readers,
        now,
        request
    ),
    DetachVolume => detach_volume(&member.zone, now, request),
    GetVolumeMap => get_volume_map(&mut member.zone, now, request),
    SalvageVolume => salvage_volume(&mut member.zone, now, request),
    SetGroup => set_group(&member.zone, now, request),
    ListGroups => list_groups(
        &member.zone,
        &member.leading.capacity_watch,
        &member.leading.client_reports,
        now,
        request
    ),
    CreateLocalSnapshot => create_local_snapshot(
        &member.zone, &member.leading.capacity_watch, now, request
    ),
    ListLocalSnapshots => list_local_snapshots(
        &member.zone, &member.leading.layer_sizes, request
    ),
    DeleteLocalSnapshot => delete_local_snapshot(&member.zone, now, request),
    RevertVolume => revert_volume(&member.zone, now, request),
    EndRevert => end_revert(&member.zone, now, request),
    FlattenVolume => flatten_volume(&member.zone, &member.leading.capacity_watch, now, request),
    CreateLinkedClone => create_linked_clone(
        &member.zone, &mut member.leading.capacity_watch, &mut member.volume_ids, now, request
    ),
    FinishFlatten => finish_flatten(&member.zone, now, request),
    SetRecycleBin => set_recycle_bin(&member.zone, now, request),
    ListDeletedVolumes => list_deleted_volumes(&member.zone),
    UndeleteVolume => undelete_volume(
        &member.zone, &member.leading.capacity_watch, now, request
    ),
    RenameVolume => rename_volume(&member.zone, now, request),
    AdoptVolumes => adopt_volumes(&member.zone, now, request),
    ReportRestore => report_restore(&mut member.zone, request),
    ReportStandby => member.leading.standbys.report_standby(&member.zone, now, request),
    AcknowledgeRisk => acknowledge_risk(&member.zone, now, request),
    GetStatus => member.get_status(now),
    GetHealth => member.get_health(now),
    MuteHealthCheck => mute_health_check(&member.zone, now, request),
    ListEvents => list_events(&member.zone, &member.watched, request),
    ListIncidents => list_incidents(&member.zone, now, request),
    GetIncident => get_incident(&member.zone, now, request),
    PostNotice => post_notice(&member.zone, now, request),
    StageNetworkChange => stage_network_change(&member.zone, now, request),
    InjectFault => inject_fault(&member.zone, now, request),
    ReleasePoison => member.crashes.release_poison(&member.zone, now, request),
    PlaceProject => place_project(&member.zone, now, request),
    ShareCells => share_cells(&member.zone, now, request),
    ClaimFaults => claim_faults(&member.zone, now, request),
    ListNodes => list_nodes(&member.zone, now),
    ExplainPlacement => explain_placement(&member.zone, now, request),
    ListRemirrors => list_remirrors(&member.zone, now, request),
    LimitRemirrors => limit_remirrors(&member.zone, now, request),
    SetThrottle => set_throttle(&member.zone, now, request),
    ListThrottles => list_throttles(&member.zone, &member.throttle_meters, now),
    ClearThrottles => clear_throttles(&member.zone, now, request),
    DrainNode => drain_node(&member.zone, now, request),
    RemoveNode => remove_node(&member.zone, now, request),
    CheckStop => check_stop(&member.zone, now, request),
    SetMaintenance => set_maintenance(&member.zone, now, request),
    GetCapacity => get_capacity(&member.zone, &member.leading.capacity_watch, now, request),
    ReserveCapacity => reserve_capacity(&member.zone, now, request),
    SetQuota => set_quota(&member.zone, now, request),
    WhatIf => what_if(&member.zone, &member.leading.capacity_watch, now, request),
    RequireSurvival => require_survival(&member.zone, now, request),
    CheckNetworks => check_networks(&member.zone, &member.leading.capacity_watch, now, request),
    SetTrust => set_trust(&member.zone, now, request),
    GetTrust => member.leading.holders.get_trust(&member.zone, now, request),
    ReportCertificate => member.leading.holders.report_certificate(&member.zone, now, request),
    RecordTrust => member.leading.holders.record_trust(&member.zone, now, request),
    GetConfig => get_config(&member.zone),
    SetConfig => set_config(&member.zone, &member.leading.capacity_watch, now, request),
    RegisterZone if request.as_cell => become_cell(&member.zone, now, request),
    RegisterZone => register_zone(&member.zone, now, request),
    MoveMembers => move_members(&member.zone, now, request),
    FinalizeUpgrade => finalize_upgrade(&member.zone, now, request),
    ResumeZone => resume_zone(&member.zone, &mut member.leading.holders, now, request),
    ListMembers => list_members(&member.zone),
    AddMember => add_member(&member.zone, request),
    RemoveMember => remove_member(&member.zone, now, request),
    SetWitness => set_witness(&member.zone, now, request),
    ListHosts => list_hosts(&member.zone, now),
    ReportHost => report_host(&member.zone, now, request),
    TransferLeader => transfer_leader(&member.zone, request),
    StartOperation => start_operation(&member.zone, now, request),
    GetOperation => get_operation(&member.zone, now, request),
    ListOperations => list_operations(&member.zone, now, request),
    CancelOperation => cancel_operation(&member.zone, now, request),
    RedriveOperation => redrive_operation(&member.zone, now, request),
    DiscardOperation => discard_operation(&member.zone, now, request),
    ClaimOperation => claim_operation(
        &mut member.zone, &mut member.leading.capacity_watch, now, request
    ),
    ReportOperation => report_operation(&mut member.zone, now, request),
    GetSnapshotAccess => get_snapshot_access(&member.zone, now, request),
    SetSnapshotSchedule => set_snapshot_schedule(&member.zone, now, request),
    ListSnapshotSchedules => list_snapshot_schedules(&member.zone),
    DeleteSnapshotSchedule => delete_snapshot_schedule(&member.zone, request),
    JoinMember => join_member(&member.zone, request),
    ReportLostMember => report_lost_member(&member.zone, request),
}
