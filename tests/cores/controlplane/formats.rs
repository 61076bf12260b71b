//! Commands as each version encodes them: every later release must read an existing log.

use super::*;
use ashlar_controlplane_core::state::command::{Placement, RemovalEvidence, StoreLocation};

/// Version 6: replicas whose store is absent.
const VERSION_6: &str = "\
    06000900000000000000060200000061000000000000000100000000000000000000000000000000\
    00000003000000000000000001000000010000000000000000000000000000000100000000000000\
    02000000020000000000000000000000000000000100000000000000046100000000000000010000\
    000000000000000000000000000100000003000000000000000a0100000001000000000000000000\
    0000000000000100000000000000020000004d000000000000000000000000000000020000000200\
    00000000000000000000000000000100000000000000";

/// Version 7: an operator's statement about an attachment.
const VERSION_7: &str = "\
    070009000000000000000e6100000000000000010000000000000000000000000000000300000000\
    00000003000000616461";

#[test]
fn statements_about_attachments_are_written_as_version_7_has_them() {
    let (volume, generation, by) = (volume_id(1), Generation(3), "ada".into());
    holds(VERSION_7, 7, ZoneAction::StateFenced { volume, generation, by });
}

/// Version 8: drain.
const VERSION_8: &str =
    "080009000000000000000f0105000000746f6b656e86b35174c4df1fc468733af8c9294e950300000001";

#[test]
fn a_drain_is_written_as_version_8_has_it() {
    let token = Some(token_use("token", "parameters"));
    holds(VERSION_8, 8, ZoneAction::Drain { token, node: NodeId(3), cancel: true });
}

/// Version 9: racks of nodes. Before, a node's encoding ended with its other stores.
const VERSION_9: &str = "\
    0900090000000000000000070000000700000000000000000000000000000001000000000000000b\
    0000003132372e312e312e373a310b0000003132372e322e312e373a31010000006b000000000000\
    000000000000000000020000007237";
const NODE_OF_VERSION_8: &str = "\
    0800090000000000000000070000000700000000000000000000000000000001000000000000000b\
    0000003132372e312e312e373a310b0000003132372e322e312e373a31010000006b000000000000\
    000000000000000000";

#[test]
fn a_node_is_written_as_version_9_has_it_and_read_as_version_8_had_it() {
    let stores = [StoreId(7), StoreId(107)].into();
    let node = NodeRecord { stores, rack: "r7".into(), ..record(7) };
    holds(VERSION_9, 9, ZoneAction::RegisterNode { node: node.clone() });
    let node = NodeRecord { rack: String::new(), ..node };
    holds(NODE_OF_VERSION_8, 8, ZoneAction::RegisterNode { node });
}

/// Version 9: the request timeout of a volume. Before, the command ended with its placement.
const CREATION_OF_VERSION_9: &str = "\
    09000900000000000000010061000000000000000100000000000000000000000000000001000000\
    76000000040000000000000004000000000201010000000200000001000000020000000100000002\
    00000001000000000000000000000000000000020000000000000000000000000000003075000000\
    000000";
const CREATION_OF_VERSION_8: &str = "\
    08000900000000000000010061000000000000000100000000000000000000000000000001000000\
    76000000040000000000000004000000000201010000000200000001000000020000000100000002\
    0000000100000000000000000000000000000002000000000000000000000000000000";

#[test]
fn a_volume_is_written_as_version_9_has_it_and_read_as_version_8_had_it() {
    let place = |node: u32| StoreLocation { node: NodeId(node), store: StoreId(node.into()) };
    let creation = |millis| ZoneAction::CreateVolume {
        token: None,
        volume: volume_id(1),
        name: "v".into(),
        geometry: Geometry::new(64 * MIB, 64 * MIB).unwrap(),
        copies_wanted: 2,
        copies_min: 1,
        placement: Placement([[place(1), place(2)].into()].into()),
        error_after: ErrorAfter { millis },
    };
    holds(CREATION_OF_VERSION_9, 9, creation(30_000));
    holds(CREATION_OF_VERSION_8, 8, creation(0));
}

/// Version 10: growth.
const GROWTH_OF_VERSION_10: &str = "\
    0a000900000000000000100061000000000000000100000000000000000000000000000000000008\
    00000000010000000200000001000000020000000100000002000000010000000000000000000000\
    0000000002000000000000000000000000000000";
const END_OF_GROWTH_OF_VERSION_10: &str = "\
    0a000900000000000000110100000061000000000000000100000000000000000000000000000000\
    00000800000000";

#[test]
fn a_growth_is_written_as_version_10_has_it() {
    let place = |node: u32| StoreLocation { node: NodeId(node), store: StoreId(node.into()) };
    let placement = Placement([[place(1), place(2)].into()].into());
    let (volume, size_bytes) = (volume_id(1), 128 * MIB);
    let growth = ZoneAction::GrowVolume { token: None, volume, size_bytes, placement };
    holds(GROWTH_OF_VERSION_10, 10, growth);
    let grown = [(volume, size_bytes)].into();
    holds(END_OF_GROWTH_OF_VERSION_10, 10, ZoneAction::FinishGrowth { grown });
}

/// Version 12: removal of nodes.
const VERSION_12: &str = "\
    0c000900000000000000130105000000746f6b656e86b35174c4df1fc468733af8c9294e9503000000\
    0100000000000000";

#[test]
fn a_removal_is_written_as_version_12_has_it_and_all_else_as_before() {
    let token = Some(token_use("token", "parameters"));
    let (node, start) = (NodeId(3), StartNumber(1));
    let removal = ZoneAction::RemoveNode { token, node, start };
    holds(VERSION_12, 12, removal.clone());
    let version = |action| ZoneCommand { at_millis: 9, action }.encode()[0];
    assert_eq!(version(removal), 12);
    assert_eq!(version(ZoneAction::Settle { chunks: Vec::new(), found: Vec::new() }), 11);
    assert_eq!(version(ZoneAction::MarkReady { volumes: Vec::new() }), 10);
}

/// Version 13: disks that were replaced.
const VERSION_13: &str = "0d00090000000000000015010000000300000007000000000000000000000000000000";

#[test]
fn stores_that_are_given_up_are_written_as_version_13_has_them() {
    let stores = [StoreLocation { node: NodeId(3), store: StoreId(7) }].into();
    holds(VERSION_13, 13, ZoneAction::GiveUpStores { stores });
}

/// Version 14: an operator's limit.
const VERSION_14: &str = "0e0009000000000000001600010500000000001000000000000100000003000000";

#[test]
fn a_limit_is_written_as_version_14_has_it() {
    let limit = ashlar_controlplane_core::state::limit::RemirrorLimit {
        searches_per_second: Some(5),
        copy_bytes_per_second: MIB,
        closed: [NodeId(3)].into(),
    };
    holds(VERSION_14, 14, ZoneAction::LimitRemirrors { token: None, limit });
    let giving_up =
        ZoneCommand { at_millis: 9, action: ZoneAction::GiveUpStores { stores: Vec::new() } };
    assert_eq!(giving_up.encode()[0], 13);
}

#[test]
fn a_feature_level_is_written_as_version_15_has_it() {
    holds("0f00090000000000000017020000000802", 15, ZoneAction::RaiseLevel { to: 2.into() });
}

#[test]
fn limits_of_a_volume_are_written_as_version_17_has_them() {
    let limits = ashlar_controlplane_core::state::volume_limits::VolumeLimitRecord {
        iops: Some(100),
        bytes_per_second: Some(0),
    };
    let fixture =
        "1100090000000000000019006100000000000000010000000000000000000000000000000400000008641000";
    holds(
        fixture,
        17,
        ZoneAction::ModifyVolume { token: None, volume: volume_id(1), change: limits.into() },
    );
}

#[test]
fn replicas_that_are_away_are_written_as_version_6_has_them() {
    let replica = |node: u32| ReplicaId {
        node: NodeId(node),
        store: StoreId(u128::from(node)),
        incarnation: ashlar_types::Incarnation(1),
    };
    let (proposer, away) = (replica(1), replica(2));
    let evidence = RemovalEvidence::StoreAway {};
    let place = StoreLocation { node: NodeId(2), store: StoreId(77) };
    let changes = [
        (0, ChangeKind::RemoveSecondary { proposer, replica: away, evidence }),
        (1, ChangeKind::AddLearnerInstead { proposer, place, away }),
    ];
    let changes = changes
        .map(|(index, kind)| ChunkChange { chunk: chunk(index), epoch: Epoch(3), kind })
        .into();
    holds(VERSION_6, 6, ZoneAction::Change { changes });
}

#[test]
fn a_throttle_is_written_as_version_16_has_it() {
    use ashlar_controlplane_core::state::throttle::ThrottleRecord;
    let [class, api, caller, volume, to_zone, reason, set_by] =
        ["c", "a", "w", "v", "z", "r", "o"].map(String::from);
    let (node, per_second, expires_millis) = (1, 2, 3);
    let set = ThrottleRecord {
        class,
        api,
        caller,
        volume,
        node,
        to_zone,
        per_second,
        expires_millis,
        reason,
        set_by,
    };
    let fixture = "100009000000000000001800010000000500000063616c6c73011b000000\
                   0a01631201611a0177220176280132017a380240034a017252016f";
    holds(
        fixture,
        16,
        ZoneAction::Throttle { token: None, clear: vec!["calls".into()], set: Some(set) },
    );
}

fn hex(record: &impl ashlar_types::codec::Wire) -> String {
    ashlar_types::codec::encode(record).iter().skip(4).map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn operations_restores_schedules_and_the_recycle_bin_are_written_as_version_18_has_them() {
    use ashlar_controlplane_core::state::{operation, recycle_bin, restore, schedule};
    let text = || String::from("t");
    let change = operation::OperationChange {
        event: 2,
        number: 3,
        attempt: 4,
        text: text(),
        bytes: vec![5],
        kind: text(),
    };
    let fixture = "120009000000000000001b000f0000000802100318042201742a0105320174";
    holds(fixture, 18, ZoneAction::Operate { token: None, change });
    let ended = operation::AttemptRecord {
        step: text(),
        attempt: 2,
        worker: text(),
        ended_millis: 4,
        error: text(),
    };
    let record = operation::OperationRecord {
        number: 1,
        kind: text(),
        subject: text(),
        parameters: vec![4],
        stage: 5,
        outputs: vec![vec![6]],
        ending: Some(4),
        attempt: 8,
        failures: 9,
        worker: text(),
        due_millis: 11,
        result: text(),
        error: text(),
        history: vec![ended],
        created_millis: 15,
        updated_millis: 16,
        ..Default::default()
    };
    let fixture = "08011201741a01742201042805320106380440084809520174580b6201746a0174\
                   720d0a017410021a017420042a0174780f800110";
    assert_eq!(hex(&record), fixture);
    let record = restore::RestoreRecord {
        source: text(),
        size_bytes: 2,
        prepared: true,
        finished: true,
        has_header: false,
        prepared_epochs: Vec::new(),
    };
    assert_eq!(hex(&record), "0a0174100218012001");
    assert_eq!(
        hex(&restore::RestoreRecord { has_header: true, ..record }),
        "0a01741002180120012801"
    );
    let record = schedule::ScheduleRecord {
        name: text(),
        volumes: vec![text()],
        interval_millis: 3,
        keep: 4,
        parameters: vec![5],
        last_millis: 6,
        last_operation: 7,
        succeeded_millis: 0,
        ..Default::default()
    };
    assert_eq!(hex(&record), "0a0174120174180320042a010530063807");
    assert_eq!(hex(&recycle_bin::RecycledRecord { name: text(), purge_millis: 2 }), "0a01741002");
}

#[test]
fn events_and_mutes_are_written_as_version_19_has_them() {
    use ashlar_controlplane_core::state::{events::EventRecord, mutes::MuteRecord};
    let text = || String::from("t");
    let event = EventRecord {
        at_millis: 1,
        kind: 2,
        node: 3,
        volume: text(),
        text: text(),
        revision: 6,
        condition: text(),
        is_routine: true,
        host_name: String::new(),
    };
    // Feature level 5 adds the host.
    let of_host = EventRecord { host_name: text(), ..Default::default() };
    assert_eq!(hex(&of_host), "4a0174");
    let fixture = "130009000000000000002401000000130000000801100218032201742a017430063a01744001";
    holds(fixture, 19, ZoneAction::Observe { events: vec![event] });
    let mute = MuteRecord { code: text(), expires_millis: 2, reason: text(), set_by: text() };
    let fixture = "1300090000000000000025000b0000000a017410021a0174220174";
    holds(fixture, 19, ZoneAction::Mute { token: None, mute });
}

/// Checks that the bytes decode to this command and, if it is still written with their version, that it encodes to them.
fn holds(fixture: &str, version: u16, action: ZoneAction) {
    let command = ZoneCommand { at_millis: 9, action };
    let written: String = command.encode().iter().map(|byte| format!("{byte:02x}")).collect();
    let digit = |at: usize| u8::from_str_radix(&fixture[2 * at..2 * at + 2], 16).unwrap();
    let bytes: Vec<u8> = (0..fixture.len() / 2).map(digit).collect();
    assert_eq!(ZoneCommand::decode(&bytes).as_ref(), Ok(&command), "{written}");
    if command.action.version() == version {
        assert_eq!(written, fixture);
    }
}

#[test]
fn settings_keys_and_replicas_are_written_as_version_20_has_them() {
    use ashlar_controlplane_core::state::{modify::VolumeChange, settings::*};
    let change = SettingChange {
        revoke: Some(RevocationRecord { name: "n".into(), at_millis: 1 }),
        plain: Some(PlainRecord { is_allowed: true }),
        other_zone: Some(OtherZoneRecord {
            zone: "z".into(),
            members: vec!["m".into()],
            is_removed: false,
        }),
        maintenance: Some(MaintenanceRecord { node: 2, expires_millis: 3, reason: "r".into() }),
        addresses: [(4, "a".into())].into(),
        ..Default::default()
    };
    let fixture = "140009000000000000002600230000000a050a016e1001120208011a060a017a12016d\
                   2207080210031a01722a050804120161";
    holds(fixture, 20, ZoneAction::Configure { token: None, change });
    let change = VolumeChange {
        key: "k".into(),
        copies: Some(1),
        second_step_at: Some(2),
        ..Default::default()
    };
    let fixture = "110009000000000000001900610000000000000001000000000000000000000000000000070000001a016b20012802";
    holds(fixture, 20, ZoneAction::ModifyVolume { token: None, volume: volume_id(1), change });
}

#[test]
fn a_publication_is_written_as_version_25_has_it() {
    let change = ashlar_controlplane_core::state::publication::PublicationChange {
        client_name: "n".into(),
        withdraw: true,
        migratable: true,
    };
    let fixture = "190009000000000000002d00610000000000000001000000000000000000000000000000070000000a016e10011801";
    holds(fixture, 25, ZoneAction::Publish { token: None, volume: volume_id(1), change });
}

#[test]
fn a_key_change_is_written_as_version_23_has_it() {
    let change = ashlar_controlplane_core::state::modify::keys::KeyChange {
        master_key: "m".into(),
        project: "p".into(),
        key: "k".into(),
        key_before: "j".into(),
        master_key_before: "l".into(),
    };
    let fixture = "170009000000000000002a000f0000000a016d1201701a016b22016a2a016c";
    holds(fixture, 23, ZoneAction::ChangeKey { volume: None, change });
}

#[test]
fn the_repository_is_written_as_version_21_has_it() {
    let repository =
        ashlar_controlplane_core::state::repository::RepositoryRecord { id: "n".into() };
    let action = ZoneAction::SetRepository { repository, instead_of: "o".into() };
    holds("1500090000000000000027030000000a016e010000006f", 21, action);
}

#[test]
fn descriptors_and_adoptions_are_written_as_version_22_has_them() {
    use ashlar_controlplane_core::state::rescue::{adopt::FoundVolume, descriptor::*};
    let descriptor = VolumeDescriptor {
        class: String::new(),
        layers: None,
        name: "n".into(),
        size_bytes: 2,
        growing_to_bytes: 3,
        chunk_bytes: 4,
        generation: 5,
        client_name: Some("c".into()),
        key: "k".into(),
        restore: Some(Default::default()),
        purge_millis: Some(9),
        limits: Some(Default::default()),
        error_after_millis: 11,
        created_millis: 12,
        revision: 13,
        master_key: String::new(),
    };
    let volume = "610000000000000001000000000000000000000000000000\
                  1d0000000a016e10021803200428053201633a016b420048095200580b600c680d";
    let found = [(volume_id(1), descriptor.clone())].into();
    holds(
        &format!("160009000000000000002801000000{volume}"),
        22,
        ZoneAction::FollowNodes { found },
    );
    let place = StoreLocation { node: NodeId(1), store: StoreId(2) };
    let found = [FoundVolume { id: volume_id(1), descriptor, configs: Vec::new(), place }].into();
    let rest = "000000000100000002000000000000000000000000000000";
    let fixture = format!("160009000000000000002901000000{volume}{rest}");
    holds(&fixture, 22, ZoneAction::AdoptVolumes { found });
}

#[test]
fn settings_and_trust_are_written_as_version_24_has_them() {
    use ashlar_controlplane_core::state::{config::*, settings::RevocationRecord, trust::*};
    let change = ConfigRecord {
        key: "k".into(),
        value: Some("v".into()),
        set_by: "w".into(),
        previous: Some("p".into()),
        at_millis: 5,
        number: 6,
    };
    let fixture = "180009000000000000002b00100000000a016b1201761a017722017028053006";
    holds(fixture, 24, ZoneAction::SetConfig { token: None, change });
    let change = TrustChange {
        certificate: Some(CertificateRecord {
            name: "n".into(),
            key_id: "k".into(),
            hosts: vec!["h".into()],
            since_millis: 4,
            expires_millis: 5,
            life_millis: 6,
            renews: true,
            authority: "a".into(),
            authority_step: 9,
            issued_by: "b".into(),
            issued_millis: 11,
            token_id: "t".into(),
            token_secret: "s".into(),
        }),
        authority: Some(AuthorityRecord {
            step: 1,
            certificates: "c".into(),
            key: "k".into(),
            next_key: "n".into(),
        }),
        revocations: vec![RevocationRecord { name: "r".into(), at_millis: 2 }],
        requires_tls: true,
    };
    let fixture = "180009000000000000002c390000000a210a016e12016b1a016820042805300638014201614809\
                   520162580b6201746a0173120b08011201631a016b22016e1a050a017210022001";
    holds(fixture, 24, ZoneAction::ChangeTrust { change });
}

#[test]
fn incidents_groups_turns_and_faults_are_written_as_version_26_has_them() {
    use ashlar_controlplane_core::state::{drill, group, incident::record, network_turn};
    let volume = record::ImpactChange {
        volume: "v".into(),
        stuck_since: Some(1),
        degraded_since: Some(2),
        ended_millis: 3,
        stalls: vec![(4..5).into()],
    };
    let change = record::IncidentChange {
        trouble: Some((1..2).into()),
        cause: record::CauseRecord { text: "c".into(), weight: 1 },
        volumes: vec![volume],
        closes: true,
        notice: Some(record::NoticeRecord {
            text: "n".into(),
            at_millis: 1,
            until_millis: 2,
            is_for_all: true,
        }),
        notice_to: Some(7),
    };
    let fixture = "1a0009000000000000002e002d0000000a040801100212050a016310011a0f0a01761001180220032a040804100520012a090a016e1001180220013007";
    holds(fixture, 26, ZoneAction::RecordIncident { token: None, change });
    let group =
        group::GroupRecord { name: "g".into(), shares_nodes: true, volumes: vec!["v".into()] };
    holds(
        "1a0009000000000000002f00080000000a016710011a0176",
        26,
        ZoneAction::SetGroup { token: None, group },
    );
    let next = network_turn::TurnRecord {
        change: 1,
        host: "h".into(),
        until_millis: Some(2),
        harm: "x".into(),
    };
    holds(
        "1a00090000000000000030000a00000008011201681802220178",
        26,
        ZoneAction::StageNetworkChange { token: None, next },
    );
    let fault = drill::FaultRecord {
        process: "p".into(),
        kind: 1,
        until_millis: 2,
        number: 3,
        is_claimed: true,
    };
    holds(
        "1a00090000000000000031000b0000000a01701001180220032801",
        26,
        ZoneAction::ChangeFault { token: None, fault },
    );
}

#[test]
fn crashes_and_cells_keep_their_bytes() {
    use ashlar_controlplane_core::state::{cells::CellChange, crashes::CrashRecord};
    let crash = CrashRecord {
        process: "p".into(),
        at_millis: 1,
        culprit: "c".into(),
        caller: "m".into(),
        entry: 2,
        is_skipped: true,
        is_released: true,
    };
    holds(
        "1b000900000000000000320001000000110000000a017010011a016322016d280230013801",
        27,
        ZoneAction::RecordCrashes { token: None, crashes: vec![crash] },
    );
    let change = CellChange {
        zone: "a".into(),
        cells: vec![Default::default()],
        projects: [("p".into(), "b".into())].into(),
        is_copy: true,
    };
    holds(
        "1b000900000000000000330f0000000a016112001a060a01701201622001",
        27,
        ZoneAction::ChangeCells { change },
    );
}

#[test]
fn labels_keep_their_bytes() {
    use ashlar_controlplane_core::state::labels::NodeLabels;
    let labels = NodeLabels { host: "h".into(), class: "c".into() };
    holds(
        "1c0009000000000000003407000000060000000a0168120163",
        28,
        ZoneAction::LabelNode { node: NodeId(7), labels },
    );
    let change = ashlar_controlplane_core::state::modify::VolumeChange {
        class: Some("c".into()),
        ..Default::default()
    };
    assert_eq!(ashlar_types::codec::encode(&change), b"\x03\0\0\0\x3a\x01c");
}

#[test]
fn the_end_of_an_adoption_keeps_its_bytes() {
    let end = ashlar_controlplane_core::state::rescue::adopt::AdoptionEndRecord { floor: 7 };
    holds("1e00090000000000000038020000000807", 30, ZoneAction::EndAdoption { end });
}

#[test]
fn a_revert_from_the_repository_keeps_its_bytes() {
    use ashlar_controlplane_core::state::layers::reverts::{
        RepositoryRevert, RevertChange, RevertStart,
    };
    use ashlar_controlplane_core::state::layers::{LayerChange, LayerRecord};
    let start =
        RevertStart { source: "s".into(), subject: "t".into(), parameters: vec![7], generation: 4 };
    let change = RevertChange { event: 1, operation: 2, generation: 3, start: Some(start.clone()) };
    let action = ZoneAction::ChangeRevert { token: None, volume: volume_id(1), change };
    holds(
        "1f000900000000000000390061000000000000000100000000000000000000000000000013000000080110021803220b0a01731201741a01072004",
        31,
        action,
    );
    let change = LayerChange {
        is_undo: true,
        starts_revert: Some(start),
        ends_revert: Some(5),
        ..Default::default()
    };
    assert_eq!(
        ashlar_types::codec::encode(&change),
        b"\x14\0\0\0\xc0\x02\x01\xca\x02\x0b\x0a\x01s\x12\x01t\x1a\x01\x07\x20\x04\xd0\x02\x05"
    );
    let listed = LayerChange { is_listed: Some(false), ..Default::default() };
    assert_eq!(ashlar_types::codec::encode(&listed), b"\x03\0\0\0\xd8\x02\0");
    let (source, undo) = ("s".into(), Some(3));
    let revert =
        RepositoryRevert { source, operation: 2, undo, has_written: true, rescue_floor: 9 };
    let record =
        LayerRecord { repository_revert: Some(revert), finished_revert: 6, ..Default::default() };
    assert_eq!(
        ashlar_types::codec::encode(&record),
        b"\x11\0\0\0\xc2\x02\x0b\x0a\x01s\x10\x02\x18\x03\x20\x01\x28\x09\xc8\x02\x06"
    );
}

#[test]
fn a_relink_and_a_table_with_copies_keep_their_bytes() {
    use ashlar_controlplane_core::state::layers::CloneBase;
    use ashlar_types::layers::{BaseLink, LayerTable};
    let base = CloneBase::new(volume_id(2), 3, 4);
    holds(
        "1f0009000000000000003c6100000000000000010000000000000000000000000000001e0000000a1861000000000000000200000000000000000000000000000010031804",
        31,
        ZoneAction::Relink { volume: volume_id(1), base },
    );
    let link = BaseLink { parent: volume_id(2), snapshot: 3, chunks: 4 };
    let table = LayerTable::read(&[], true).unwrap().linked(link).sealed();
    let bytes: String = table.block().iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(
        bytes.trim_end_matches("00"),
        "020100000000000000020000000000010100000000000000010100000161000000000000000200000000000000000000000000000003000000000000000400000001"
    );
    assert_eq!(LayerTable::read(&table.block(), true), Some(table));
}

#[test]
fn layers_keep_their_bytes() {
    use ashlar_controlplane_core::state::layers::LayerChange;
    let change = LayerChange {
        event: 1,
        number: 2,
        name: "n".into(),
        revert_to: Some(3),
        total_bytes: 4,
        ..Default::default()
    };
    let action = ZoneAction::ChangeLayers { token: None, volumes: Vec::new(), change };
    holds("1d0009000000000000003700000000000b000000080110021a016e20032804", 29, action);
    let table = ashlar_types::layers::LayerTable::read(&[], true).unwrap().block();
    assert!(
        table
            .starts_with(b"\x01\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\x01\x01\0\0\0\0\0\0\0\x01\x01\0\0")
    );
}

#[test]
fn runs_of_local_schedules_keep_their_bytes() {
    use ashlar_controlplane_core::state::schedule::local::LocalRunChange;
    let change = LocalRunChange { schedule: "s".into(), ended_millis: Some(7) };
    holds(
        "1f0009000000000000003f050000000a01731007",
        31,
        ZoneAction::AdvanceLocalSchedule { change },
    );
}

#[test]
fn a_rename_keeps_its_bytes() {
    let rename = ZoneAction::RenameVolume { token: None, volume: volume_id(1), name: "n".into() };
    holds(
        "210009000000000000004400610000000000000001000000000000000000000000000000010000006e",
        33,
        rename,
    );
}

#[test]
fn the_commands_of_small_clusters_keep_their_bytes() {
    let place = StoreLocation { node: NodeId(3), store: StoreId(4) };
    holds(
        "20000900000000000000410100000003000000040000000000000000000000000000000500000000000000",
        32,
        ZoneAction::RecordCapacities { stores: vec![(place, 5)] },
    );
    holds(
        "2000090000000000000042030000000000000001",
        32,
        ZoneAction::SetWitness { member: 3, is_witness: true },
    );
    let (volume, absent, placement) = (volume_id(1), vec![NodeId(3)], Placement(vec![vec![place]]));
    holds(
        "200009000000000000004000610000000000000001000000000000000000000000000000060000000000000001000000\
         03000000010000000100000003000000010000000100000004000000000000000000000000000000",
        32,
        ZoneAction::GrowDegraded { token: None, volume, size_bytes: 6, absent, placement },
    );
    let replica =
        ReplicaId { node: NodeId(3), store: StoreId(4), incarnation: ashlar_types::Incarnation(1) };
    let kind = ChangeKind::ChangeStore { replica, store: StoreId(5) };
    let chunk = ChunkId { volume, index: ChunkIndex(0) };
    holds(
        "0a0009000000000000000601000000610000000000000001000000000000000000000000000000000000000200000000\
         0000000d0300000004000000000000000000000000000000010000000000000005000000000000000000000000000000",
        10,
        ZoneAction::Change { changes: vec![ChunkChange { chunk, epoch: Epoch(2), kind }] },
    );
}

#[test]
fn the_report_of_a_host_keeps_its_bytes() {
    use ashlar_controlplane_core::state::host_reports::{DriveRecord, HostRecord};
    let [folder, store, mount_point, device, serial] = ["f", "s", "m", "d", "n"].map(String::from);
    let drive =
        DriveRecord { node: 3, has_own_unit: true, folder, store, mount_point, device, serial };
    let host = HostRecord {
        id: "i".into(),
        name: "h".into(),
        member: 2,
        drives: vec![drive],
        master_keys: vec!["k".into()],
        key_file: "p".into(),
        at_millis: 5,
        lost_keys: vec!["l".into()],
    };
    holds(
        "200009000000000000004328000000\
         0a01691201681802221308031001\
         1a01662201732a016d3201643a016e2a016b320170380542016c\
         010000000100000067",
        32,
        ZoneAction::RecordHost { host, forgotten: vec!["g".into()] },
    );
}

#[test]
fn a_restore_keeps_the_epochs_of_its_bitmap_in_field_6() {
    use ashlar_controlplane_core::state::restore::RestoreRecord;
    let record = RestoreRecord { prepared_epochs: vec![3, 4], ..Default::default() };
    assert_eq!(hex(&record), "32020304");
}
