//! An operator's limit on re-mirroring is validated, set once, sent to nodes, and kept by all members.

use super::*;

fn limit(token: &str, limit: v1::RemirrorLimit, force: bool) -> Request {
    let (limit, client_token) = (Some(limit), token.into());
    Request::LimitRemirrors(v1::LimitRemirrorsRequest {
        limit,
        client_token,
        force,
        ..Default::default()
    })
}

fn stop() -> v1::RemirrorLimit {
    v1::RemirrorLimit { searches_per_second: Some(0), ..Default::default() }
}

fn is_limited(world: &World, member: u64) -> bool {
    world.hosts[&member].member.as_ref().unwrap().state().remirror_limit().is_some()
}

#[test]
fn a_limit_that_makes_no_sense_is_refused_by_name() {
    let mut world = World::new(81);
    world.settle();
    let wrong = [
        (v1::RemirrorLimit { searches_per_second: Some(101), ..stop() }, "searches_per_second"),
        (v1::RemirrorLimit { copy_bytes_per_second: 1, ..stop() }, "copy_bytes_per_second"),
        (v1::RemirrorLimit { closed_nodes: vec![1, 99], ..stop() }, "node-99"),
    ];
    for (wanted, named) in wrong {
        let refused = world.refusal(limit("wrong", wanted, false));
        assert!(refused.to_string().contains(named), "{refused}");
    }
    assert!(!is_limited(&world, world.serving().unwrap()));
}

#[test]
fn a_limit_outlives_restarts_and_a_repeated_call_does_not_bring_it_back() {
    let mut world = World::new(82);
    world.settle();
    world.trace.clear();
    world.until("the limit is set", |world| world.ask(&limit("stop", stop(), false)).is_ok());
    world.until("nodes are told", |world| {
        world.trace.iter().any(|line| line.contains("most_per_second: Some(0)"))
    });
    let other = 1 + world.serving().unwrap() % 3;
    world.until("all have it", |world| is_limited(world, other));
    world.hosts.get_mut(&other).unwrap().member.as_mut().unwrap().close().unwrap();
    world.crash(other);
    world.start(other);
    assert!(is_limited(&world, other), "it is not in the metadata store");

    world.ask(&limit("clear", v1::RemirrorLimit::default(), false)).unwrap();
    world.ask(&limit("stop", stop(), false)).unwrap();
    assert!(!is_limited(&world, world.serving().unwrap()));
}

#[test]
fn a_limit_waits_for_a_member_that_may_be_of_an_earlier_release_unless_it_is_forced() {
    let mut world = World::at_lowest_level(83);
    world.crash(1 + world.serving().unwrap() % 3);
    let dry = Request::LimitRemirrors(v1::LimitRemirrorsRequest {
        limit: Some(stop()),
        dry_run: true,
        ..Default::default()
    });
    world.until("the member is missed", |world| {
        world.ask(&dry).is_err_and(|refused| refused.reason == Reason::UnsupportedVersion)
    });
    world.ask(&limit("stop", stop(), true)).unwrap();
    assert!(is_limited(&world, world.serving().unwrap()));
}
