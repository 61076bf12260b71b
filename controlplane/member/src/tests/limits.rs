//! Request limits (docs/reference/limits.md): the largest allowed value is accepted, and the next is rejected with the
//! name of its field.

use super::*;
use crate::calls::volumes::parameters::{check_size_of_zone, copies_wanted, error_after, geometry};
use crate::calls::volumes::salvage::check_count;
use crate::text::check_name;
use ashlar_controlplane_core::state::command::{
    NodeRecord, Placement, StoreLocation, TokenUse, ZoneAction,
};
use ashlar_types::VolumeId;

/// The error for a value beyond its limit.
fn refused<T>(field: &str, result: Result<T, ApiError>) -> String {
    let Err(error) = result else { panic!("{field} is taken") };
    assert!(matches!(error.reason, Reason::InvalidParameter | Reason::UnsupportedSize), "{error}");
    let (named, problem) = error.fields.into_iter().next().unwrap();
    assert_eq!(named, field);
    problem
}

#[test]
fn a_volume_has_a_name_of_64_characters_and_5_copies() {
    check_name(&"x".repeat(64)).unwrap();
    assert!(refused("name", check_name(&"x".repeat(65))).contains("64 characters"));
    assert_eq!([1, 5].map(|copies| copies_wanted(copies).unwrap()), [1, 5]);
    assert_eq!(refused("copies", copies_wanted(6)), "1 to 5 replicas");
}

#[test]
fn a_volume_has_64_tib_and_begins_with_1024_chunks() {
    let sized = |size_bytes| geometry(size_bytes, 0, false);
    assert_eq!(sized(64 << 40).unwrap().size_bytes(), 64 << 40);
    assert!(refused("size_bytes", sized((64 << 40) + 1)).contains("64 TiB"));
    let chunks = |count: u64| geometry(count * 64 * MIB, 64 * MIB, false);
    assert_eq!(chunks(1_024).unwrap().chunk_count(), 1_024);
    assert!(
        refused("chunk_bytes", chunks(1_025)).contains("1024 chunks; specify a larger chunk size")
    );
}

#[test]
fn a_chunk_has_64_mib_to_8_tib() {
    let of = |chunk_bytes| geometry(64 << 40, chunk_bytes, false);
    assert_eq!(of(8 << 40).unwrap().chunk_count(), 8);
    assert!(refused("chunk_bytes", of(16 << 40)).contains("8 TiB"));
    assert_eq!(geometry(MIB, 64 * MIB, false).unwrap().chunk_count(), 1);
    assert!(
        refused("chunk_bytes", geometry(MIB, 32 * MIB, false))
            .contains("the minimum chunk size is 64 MiB")
    );
}

#[test]
fn blocked_requests_fail_after_5_seconds_to_24_hours() {
    let (least, most) = (5_000, 24 * 3_600_000);
    assert_eq!([least, most].map(|millis| error_after(millis).unwrap().millis), [least, most]);
    for beyond in [least - 1, most + 1] {
        let problem = refused("error_after_millis", error_after(beyond));
        assert!(problem.contains("5000") && problem.contains("86400000"), "{problem}");
    }
}

#[test]
fn a_call_salvages_4096_chunks() {
    check_count(4_096).unwrap();
    assert!(refused("chunks", check_count(4_097)).contains("specify a subset"));
}

#[test]
fn texts_and_pages_are_taken_up_to_their_limits() {
    let mut world = World::new(91);
    world.settle();
    world.create("v").unwrap();
    let list = |page_size, filter_bytes: usize| {
        let filter = format!("name={}", "x".repeat(filter_bytes - 5));
        Request::ListVolumes(v1::ListVolumesRequest { page_size, filter, ..Default::default() })
    };
    let missing_copies = |page_size| {
        Request::ListRemirrors(v1::ListRemirrorsRequest { page_size, ..Default::default() })
    };
    let delete = |token_bytes| {
        Request::DeleteVolume(v1::DeleteVolumeRequest {
            volume: "v".into(),
            client_token: "t".repeat(token_bytes),
            dry_run: true,
            ..Default::default()
        })
    };
    let attach = |operator_bytes| {
        Request::AttachVolume(v1::AttachVolumeRequest {
            volume: "v".into(),
            client_name: "client".into(),
            old_client_fenced: true,
            operator: "o".repeat(operator_bytes),
            dry_run: true,
            ..Default::default()
        })
    };
    for (field, largest, beyond) in [
        ("page_size", list(1_000, 10), list(1_001, 10)),
        ("page_size", missing_copies(1_000), missing_copies(1_001)),
        ("filter", list(0, 1_024), list(0, 1_025)),
        ("client_token", delete(64), delete(65)),
        ("operator", attach(128), attach(129)),
    ] {
        world.ask(&largest).unwrap();
        refused(field, world.ask(&beyond));
    }
}

/// A client creates and deletes volumes in a loop, and a host is lost.
#[test]
fn a_zone_that_remembers_no_more_calls_says_for_how_long_and_lets_volumes_be_taken_over() {
    let mut world = World::at_lowest_level(93);
    world.settle();
    world.create("data").unwrap();
    world.attach("data", "lost").unwrap();
    let leader = world.serving().unwrap();
    let state =
        &mut world.hosts.get_mut(&leader).unwrap().member.as_mut().unwrap().shared_mut().state;
    let at_millis = state.clock_millis();
    let taken = (0..100_000).filter(|number: &u32| {
        let token = Some(TokenUse { token: number.to_string(), request_hash: 0 });
        let action = ZoneAction::Drain { token, node: NodeId(1), cancel: true };
        state.apply(&ZoneCommand { at_millis, action }).answer.is_ok()
    });
    assert!(taken.count() > 99_000);
    let create = v1::CreateVolumeRequest {
        name: "more".into(),
        size_bytes: 256 * MIB,
        client_token: "create".into(),
        ..Default::default()
    };
    let delete = v1::DeleteVolumeRequest {
        volume: "data".into(),
        force: true,
        client_token: "delete".into(),
        ..Default::default()
    };
    for request in [Request::CreateVolume(create), Request::DeleteVolume(delete)] {
        let error = world.refusal(request);
        assert_eq!(error.reason, Reason::Throttled, "{error}");
        assert!(error.retry_after.unwrap().as_secs() > 23 * 3_600, "{error}");
    }
    let Request::AttachVolume(plain) = attach("data", "next") else { panic!() };
    let forced = v1::AttachVolumeRequest { force: true, ..plain };
    assert!(generation(world.ask(&Request::AttachVolume(forced))) > 1);
}

#[test]
fn a_zone_with_all_its_volumes_refuses_another_one_also_in_a_dry_run() {
    let mut world = World::new(95);
    world.settle();
    world.create("first").unwrap();
    let leader = world.serving().unwrap();
    let state =
        &mut world.hosts.get_mut(&leader).unwrap().member.as_mut().unwrap().shared_mut().state;
    let first = state.volumes().next().unwrap().id;
    let place = StoreLocation::of(state.configs().next().unwrap().primary);
    for uuid in 2..=10_000 {
        let action = ZoneAction::CreateVolume {
            token: None,
            volume: VolumeId { uuid, ..first },
            name: String::new(),
            geometry: geometry(64 * MIB, 0, false).unwrap(),
            copies_wanted: 1,
            copies_min: 1,
            placement: Placement(vec![vec![place]]),
            error_after: error_after(0).unwrap(),
        };
        state.apply(&ZoneCommand { at_millis: 0, action }).answer.unwrap();
    }
    let create = v1::CreateVolumeRequest { size_bytes: MIB, dry_run: true, ..Default::default() };
    assert_eq!(world.refusal(Request::CreateVolume(create)).reason, Reason::VolumeLimitExceeded);
}

#[test]
fn a_zone_refuses_by_name_what_would_make_it_more_than_a_million_chunks() {
    let mut world = World::new(96);
    world.settle();
    world.create("v").unwrap();
    let member = world.hosts[&world.serving().unwrap()].member.as_ref().unwrap();
    let left = 1_000_000 - u32::try_from(member.state().configs().count()).unwrap();
    check_size_of_zone(member.shared(), 0, left).unwrap();
    let refused = check_size_of_zone(member.shared(), 0, left + 1).unwrap_err();
    assert_eq!(refused.reason, Reason::VolumeLimitExceeded);
}

#[test]
fn a_zone_takes_256_nodes() {
    let mut world = World::new(94);
    world.settle();
    let leader = world.serving().unwrap();
    let add = |world: &mut World, numbers: std::ops::RangeInclusive<u32>| {
        let state =
            &mut world.hosts.get_mut(&leader).unwrap().member.as_mut().unwrap().shared_mut().state;
        for number in numbers {
            let action = ZoneAction::RegisterNode { node: NodeRecord::from(&registration(number)) };
            state.apply(&ZoneCommand { at_millis: 0, action }).answer.unwrap();
        }
    };
    let newcomer = |number| Registration {
        primary_address: "127.1.2.1:1".into(),
        replication_address: "127.2.2.1:1".into(),
        ..registration(number)
    };
    add(&mut world, NODES + 1..=255);
    assert_eq!(world.refusal_of(leader, newcomer(300)), None);
    add(&mut world, 256..=256);
    let error = world.refusal_of(leader, newcomer(301)).unwrap();
    assert_eq!(error.reason, Reason::InvalidRegistration);
    assert!(error.message.contains("zone a has reached its limit of 256 nodes"), "{error}");
    let restarted = Registration { start: StartNumber(2), ..registration(1) };
    assert_eq!(world.refusal_of(leader, restarted), None, "those that there are stay");
}

#[test]
fn a_node_registers_with_64_stores() {
    let mut world = World::new(92);
    world.settle();
    let leader = world.serving().unwrap();
    let mut refusal = |stores: u128| {
        let stores = (1..=stores).map(|number| StoreId(1_000 + number)).collect();
        world.refusal_of(leader, Registration { stores, ..registration(9) })
    };
    let error = refusal(65).unwrap();
    assert_eq!(error.reason, Reason::InvalidRegistration);
    assert!(error.message.contains("at most 64"), "{error}");
    assert_eq!(refusal(64), None);
}
