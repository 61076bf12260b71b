//! Throttles, and the work of reads in a turn.

use super::*;
use ashlar_types::message::cluster::SearchBudget;
use std::time::Duration;

fn set(throttle: v1::Throttle) -> Request {
    Request::SetThrottle(v1::SetThrottleRequest { throttle: Some(throttle), ..Default::default() })
}

fn of_class(class: &str, node: u32, per_second: u64) -> v1::Throttle {
    v1::Throttle { class: class.into(), node, per_second, ..Default::default() }
}

fn get(volume: &str, attached_generation: u64) -> Request {
    Request::GetVolume(v1::GetVolumeRequest {
        volume: volume.into(),
        attached_generation,
        ..Default::default()
    })
}

fn leader(world: &mut World) -> &mut Member {
    let leader = world.serving().unwrap();
    world.hosts.get_mut(&leader).unwrap().member.as_mut().unwrap()
}

fn served(world: &mut World, request: &Request) -> usize {
    (0..20).filter(|_| world.try_ask(request.clone()).unwrap().is_ok()).count()
}

fn world_with_volume(seed: u64) -> World {
    let mut world = World::new(seed);
    world.settle();
    world.create("v").unwrap();
    world
}

#[test]
fn a_throttle_holds_its_rate_for_its_volume_and_spares_attached_clients() {
    let mut world = world_with_volume(301);
    world.create("other").unwrap();
    world
        .ask(&set(v1::Throttle { volume: "v".into(), per_second: 5, ..Default::default() }))
        .unwrap();
    for _ in 0..2 {
        let calls = [get("v", 0), get("a/v", 0), get("other", 0), get("v", 1)];
        assert_eq!(calls.map(|call| served(&mut world, &call)), [5, 0, 20, 20]);
        (0..1_000 / TICK_MILLIS).for_each(|_| world.tick());
    }
    world.ask(&set(v1::Throttle::default())).unwrap();
    assert_eq!(served(&mut world, &get("other", 0)), 0);
    let clear = v1::ClearThrottlesRequest { ids: vec!["calls".into()], ..Default::default() };
    world.ask(&Request::ClearThrottles(clear)).unwrap();
    assert_eq!(served(&mut world, &get("other", 0)), 20);
}

#[test]
fn throttles_of_rebuilds_are_the_rebuild_limit_and_expire_in_an_idle_zone() {
    let mut world = world_with_volume(302);
    for throttle in
        [of_class("search", 0, 7), of_class("search", 2, 0), of_class("placement", 3, 0)]
    {
        world.ask(&set(v1::Throttle { left_millis: 3_000, ..throttle })).unwrap();
    }
    let state = leader(&mut world).state();
    let state = ZoneState::from_snapshot(state.zone(), &state.to_snapshot()).unwrap();
    let searches = |node| {
        state.budget_of(NodeId(node), state.within_limit(SearchBudget::FULL)).most_per_second
    };
    assert_eq!([1, 2].map(searches), [Some(7), Some(0)]);
    assert_eq!(
        (state.throttles().count(), &state.remirror_limit().unwrap().closed[..]),
        (3, &[NodeId(3)][..])
    );
    world.until("they expire", |world| leader(world).state().throttles().count() == 0);
}

#[test]
fn a_throttle_that_could_match_nothing_is_refused() {
    let mut world = world_with_volume(303);
    let api = |api: &str, class| v1::Throttle { api: api.into(), ..of_class(class, 0, 0) };
    for wrong in [
        of_class("operate", 0, 0),
        of_class("change", 1, 0),
        of_class("copy", 0, 0),
        of_class("placement", 0, 0),
        of_class("regional", 0, 0),
        api("ClearThrottles", ""),
        api("CreateVolume", "describe"),
    ] {
        assert_eq!(world.refusal(set(wrong.clone())).reason, Reason::InvalidParameter, "{wrong:?}");
    }
    let mut old = World::at_lowest_level(304);
    old.settle();
    assert!(old.refusal(set(of_class("change", 0, 0))).message.contains("upgrade finalize"));
}

#[test]
fn a_turn_answers_a_bounded_number_of_reads_and_renders_no_list() {
    let mut world = world_with_volume(305);
    let (now, mut out) = (world.now(), Vec::new());
    let list =
        v1::ListVolumesRequest { consistency: v1::Consistency::Stale.into(), ..Default::default() };
    let calls = (0..1_000).map(|number| MemberInput::Call {
        call: CallId(10_000 + number),
        caller: CallerId::default(),
        request: Request::ListVolumes(list.clone()),
        deadline: now.time + Duration::from_secs(1),
    });
    leader(&mut world).handle_all(now, calls, &mut out).unwrap();
    let is_bare_list = |output: &&MemberOutput| {
        let MemberOutput::Answer { result, .. } = output else { return false };
        matches!(&**result, Ok(MemberReply { reply: Reply::ListVolumes(list), .. }) if list.volumes.is_empty())
    };
    assert_eq!(out.iter().filter(is_bare_list).count(), 16);
    world.until("the last one", |world| world.answers.contains_key(&CallId(10_999)));
}

#[test]
fn a_list_of_many_volumes_has_every_committed_change_at_once() {
    let mut world = world_with_volume(306);
    let listed = |world: &mut World| match world.try_ask(Request::GetStatus(Default::default())) {
        Some(Ok(Reply::GetStatus(status))) => status.volumes.len(),
        other => panic!("{other:?}"),
    };
    for count in 2..=120 {
        let create = v1::CreateVolumeRequest { size_bytes: MIB, ..Default::default() };
        world.try_ask(Request::CreateVolume(create)).unwrap().unwrap();
        assert_eq!(listed(&mut world), count);
    }
    let delete = v1::DeleteVolumeRequest { volume: "v".into(), ..Default::default() };
    world.try_ask(Request::DeleteVolume(delete)).unwrap().unwrap();
    assert_eq!(listed(&mut world), 119);
}
