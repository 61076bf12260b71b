//! The fields of CSI's messages that the driver uses. Numbers are from the specification, version 1.12
//! (<https://github.com/container-storage-interface/spec>).
//!
//! Messages of the same shape share a type, and the alternatives of a `oneof` are optional fields: the bytes are the
//! same.
#![allow(missing_docs, reason = "the specification documents them")]

pub type StringMap = std::collections::BTreeMap<String, String>;
use prost_types::Timestamp;

macro_rules! messages {
    ($($name:ident { $($tag:tt $field:ident: $rust:ident $(<$of:ident>)? [$($kind:tt)*]),* $(,)? })*) => {$(
        #[derive(Clone, PartialEq, prost::Message)]
        pub struct $name { $(#[prost($($kind)*, tag = $tag)] pub $field: $rust $(<$of>)?),* }
    )*};
}

messages! {
    Empty {}
    PluginInfo { 1 name: String [string], 2 vendor_version: String [string] }
    Kind { 1 value: i32 [int32] }
    Capability {
        1 service: Option<Kind> [message, optional],
        2 expansion: Option<Kind> [message, optional],
    }
    Capabilities { 1 capabilities: Vec<Capability> [message, repeated] }
    Id { 1 id: String [string] }
    CapacityRange { 1 required_bytes: i64 [int64], 2 limit_bytes: i64 [int64] }
    MountVolume { 1 fs_type: String [string], 2 mount_flags: Vec<String> [string, repeated] }
    VolumeCapability {
        1 block: Option<Empty> [message, optional],
        2 mount: Option<MountVolume> [message, optional],
        3 access_mode: Option<Kind> [message, optional],
    }
    ContentSource {
        1 snapshot: Option<Id> [message, optional],
        2 volume: Option<Id> [message, optional],
    }
    Topology { 1 segments: StringMap [btree_map = "string, string"] }
    TopologyRequirement {
        1 requisite: Vec<Topology> [message, repeated],
        2 preferred: Vec<Topology> [message, repeated],
    }
    Volume {
        1 capacity_bytes: u64 [uint64],
        2 volume_id: String [string],
        3 context: StringMap [btree_map = "string, string"],
        4 content_source: Option<ContentSource> [message, optional],
        5 accessible_topology: Vec<Topology> [message, repeated],
    }
    Condition { 1 abnormal: bool [bool], 2 message: String [string] }
    VolumeStatus { 2 condition: Option<Condition> [message, optional] }
    VolumeEntry {
        1 volume: Option<Volume> [message, optional],
        2 status: Option<VolumeStatus> [message, optional],
    }
    CreateVolumeRequest {
        1 name: String [string],
        2 capacity_range: Option<CapacityRange> [message, optional],
        3 capabilities: Vec<VolumeCapability> [message, repeated],
        4 parameters: StringMap [btree_map = "string, string"],
        6 source: Option<ContentSource> [message, optional],
        7 topology: Option<TopologyRequirement> [message, optional],
        8 mutable_parameters: StringMap [btree_map = "string, string"],
    }
    ControllerPublishRequest {
        1 volume_id: String [string],
        2 node_id: String [string],
        3 capability: Option<VolumeCapability> [message, optional],
        6 context: StringMap [btree_map = "string, string"],
    }
    ControllerUnpublishRequest { 1 volume_id: String [string], 2 node_id: String [string] }
    ValidateRequest {
        1 volume_id: String [string],
        2 context: StringMap [btree_map = "string, string"],
        3 capabilities: Vec<VolumeCapability> [message, repeated],
    }
    Confirmed { 2 capabilities: Vec<VolumeCapability> [message, repeated] }
    ValidateResponse {
        1 confirmed: Option<Confirmed> [message, optional],
        2 message: String [string],
    }
    ListRequest {
        1 max_entries: i32 [int32],
        2 starting_token: String [string],
        3 source_volume_id: String [string],
        4 snapshot_id: String [string],
    }
    VolumeList { 1 entries: Vec<VolumeEntry> [message, repeated], 2 next_token: String [string] }
    CapacityRequest {
        2 parameters: StringMap [btree_map = "string, string"],
        3 topology: Option<Topology> [message, optional],
    }
    Capacity { 1 bytes: u64 [uint64] }
    ExpandRequest {
        1 volume_id: String [string],
        2 capacity_range: Option<CapacityRange> [message, optional],
    }
    ExpandResponse { 1 capacity_bytes: u64 [uint64], 2 node_expansion_required: bool [bool] }
    CreateSnapshotRequest {
        1 source_volume_id: String [string],
        2 name: String [string],
        4 parameters: StringMap [btree_map = "string, string"],
    }
    Snapshot {
        1 size_bytes: u64 [uint64],
        2 snapshot_id: String [string],
        3 source_volume_id: String [string],
        4 creation_time: Option<Timestamp> [message, optional],
        5 ready_to_use: bool [bool],
        6 group_id: String [string],
    }
    SnapshotEntry { 1 snapshot: Option<Snapshot> [message, optional] }
    SnapshotList {
        1 entries: Vec<SnapshotEntry> [message, repeated],
        2 next_token: String [string],
    }
    CreateGroupRequest {
        1 name: String [string],
        2 source_volume_ids: Vec<String> [string, repeated],
        4 parameters: StringMap [btree_map = "string, string"],
    }
    GroupRequest { 1 group_id: String [string], 2 snapshot_ids: Vec<String> [string, repeated] }
    GroupSnapshot {
        1 group_id: String [string],
        2 snapshots: Vec<Snapshot> [message, repeated],
        3 creation_time: Option<Timestamp> [message, optional],
        4 ready_to_use: bool [bool],
    }
    GroupEntry { 1 group: Option<GroupSnapshot> [message, optional] }
    NodeInfo { 1 node_id: String [string], 3 topology: Option<Topology> [message, optional] }
    StageRequest {
        1 volume_id: String [string],
        3 staging_path: String [string],
        4 capability: Option<VolumeCapability> [message, optional],
        6 context: StringMap [btree_map = "string, string"],
    }
    PublishRequest {
        1 volume_id: String [string],
        3 staging_path: String [string],
        4 target_path: String [string],
        5 capability: Option<VolumeCapability> [message, optional],
        6 readonly: bool [bool],
        8 context: StringMap [btree_map = "string, string"],
    }
    VolumeAtPath { 1 volume_id: String [string], 2 path: String [string] }
    NodeExpandRequest {
        1 volume_id: String [string],
        2 path: String [string],
        3 capacity_range: Option<CapacityRange> [message, optional],
    }
    Usage {
        1 available: u64 [uint64],
        2 total: u64 [uint64],
        3 used: u64 [uint64],
        4 unit: i32 [int32],
    }
    Statistics {
        1 usage: Vec<Usage> [message, repeated],
        2 condition: Option<Condition> [message, optional],
    }
}
