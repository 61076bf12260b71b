//! Read consistency: a deposed leader answers nothing from its state, unless stale reads are allowed.

use super::*;

fn get(consistency: v1::Consistency) -> Request {
    let consistency = consistency.into();
    Request::GetVolume(v1::GetVolumeRequest {
        volume: "v".into(),
        consistency,
        ..Default::default()
    })
}

#[test]
fn a_leader_that_was_cut_off_answers_neither_reads_nor_refusals_nor_dry_runs() {
    let mut world = World::new(40);
    world.settle();
    world.create("v").unwrap();
    world.settle();
    let old = world.serving().unwrap();
    // The old leader is partitioned, and still believes that it leads.
    world.deaf.push(old);
    world.ways.remove(&old);
    let delete = |volume: &str, dry_run| {
        let volume = volume.into();
        Request::DeleteVolume(v1::DeleteVolumeRequest { volume, dry_run, ..Default::default() })
    };
    assert!(world.status(old).is_leader);
    let asked = [get(v1::Consistency::Linearizable), delete("w", false), delete("v", true)];
    let calls = asked.map(|request| world.call(old, request, 4_000));
    world.until("another leads", |world| world.serving().is_some_and(|id| id != old));
    for call in calls {
        world.until("an answer", |world| world.answers.contains_key(&call));
        let error = world.answers.remove(&call).unwrap().unwrap_err();
        assert!(matches!(error.reason, Reason::NoQuorum | Reason::NotLeader), "{error:?}");
    }
}

#[test]
fn a_read_without_enough_time_says_so_and_nothing_of_the_members() {
    let mut world = World::new(44);
    world.settle();
    let leader = world.serving().unwrap();
    let call = world.call(leader, get(v1::Consistency::Linearizable), 20);
    // The others answer later.
    world.millis += 50;
    world.feed(leader, MemberInput::Tick);
    let error = world.answers.remove(&call).unwrap().unwrap_err();
    assert_eq!(error.reason, Reason::DeadlineExceeded, "{error:?}");
}

#[test]
fn a_member_that_is_alone_answers_stale_reads_and_knows_how_old_they_may_be() {
    let mut world = World::new(41);
    world.settle();
    world.create("v").unwrap();
    world.settle();
    let alone = (1..=3).find(|id| Some(*id) != world.serving()).unwrap();
    let behind = |world: &mut World| {
        let call = world.call(alone, get(v1::Consistency::Stale), 1_000);
        match world.answers.remove(&call) {
            Some(Ok(Reply::GetVolume(reply))) => reply.revision.unwrap().behind_millis.unwrap(),
            other => panic!("{other:?}"),
        }
    };
    // Nothing is committed for a while. Heartbeats come every 100 ms; a leader that was replaced may send
    // them for twice an election time-out of 500 ms.
    for _ in 0..100 {
        world.tick();
    }
    assert!((1_000..1_300).contains(&behind(&mut world)), "{}", behind(&mut world));
    world.deaf.push(alone);
    for _ in 0..100 {
        world.tick();
    }
    assert!((6_000..6_300).contains(&behind(&mut world)), "{}", behind(&mut world));
}

#[test]
fn a_member_that_is_alone_says_that_it_is_up_and_that_none_leads() {
    let mut world = World::new(43);
    world.settle();
    let alone = (1..=3).find(|id| Some(*id) != world.serving()).unwrap();
    (1..=3).filter(|id| *id != alone).for_each(|id| world.crash(id));
    (0..100).for_each(|_| world.tick());
    let consistency = v1::Consistency::Stale.into();
    let request = Request::GetStatus(v1::GetStatusRequest { consistency, ..Default::default() });
    let call = world.call(alone, request, 1_000);
    let Some(Ok(Reply::GetStatus(status))) = world.answers.remove(&call) else { panic!() };
    let up = status.members.iter().filter(|member| member.reachable).map(|member| member.id);
    assert_eq!((status.leader, up.collect::<Vec<_>>()), (0, vec![alone]));
}

#[test]
fn states_are_published_only_while_somebody_watches_and_mark_what_has_changed() {
    let mut world = World::new(42);
    world.settle();
    world.create("one").unwrap();
    world.settle();
    // Wait for all follow-up work of the creation.
    for _ in 0..20 {
        world.tick();
    }
    let leader = world.serving().unwrap();
    assert!(world.published_zones.is_empty());
    world.feed(leader, MemberInput::Watched);
    world.create("two").unwrap();
    world.until("it is in the published state", |world| {
        world.feed(leader, MemberInput::Watched);
        matches!(world.published_zones.last(), Some(Some(published)) if published.volumes.len() == 2)
    });
    let published_zones: Vec<Arc<PublishedZone>> =
        world.published_zones.iter().flatten().cloned().collect();
    let (first, last) = (published_zones.first().unwrap(), published_zones.last().unwrap());
    let (id, one) = first.volumes.first_key_value().unwrap();
    assert_eq!(last.volumes[id].since, one.since, "nothing of it has changed");
    assert!(last.volumes.values().any(|shown| shown.since > one.since));
    world.until("publishing stops", |world| world.published_zones.last() == Some(&None));
}
