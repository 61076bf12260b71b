//! Events: a watcher also gets those from before it connected.

use super::*;

#[test]
fn who_comes_to_watch_learns_who_leads_and_which_node_died_before() {
    let mut world = World::new(74);
    world.settle();
    world.dies(NodeId(4));
    (0..100).for_each(|_| world.tick());
    world.until("its death is told", |world| {
        let Some(leader) = world.serving() else { return false };
        world.feed(leader, MemberInput::Watched);
        let Some(Some(published)) = world.published_zones.last() else { return false };
        let kinds: Vec<_> = published.events.iter().map(|event| event.value.kind()).collect();
        let dead = published.events.iter().rfind(|event| event.value.node == 4);
        kinds.contains(&v1::EventKind::Leader)
            && dead.is_some_and(|event| event.value.kind() == v1::EventKind::NodeDead)
    });
}

#[test]
fn events_outlive_all_members_and_the_next_leader_does_not_repeat_them() {
    let mut world = World::settled(75);
    world.create("v").unwrap();
    world.attach("v", "once").unwrap();
    world.attach("v", "once").unwrap();
    world.dies(NodeId(4));
    let count = |world: &mut World, kind| {
        let events = ask!(world, ListEvents {}).unwrap().events;
        events.iter().filter(|event| event.kind() == kind).count()
    };
    world.until("its death is recorded", |world| count(world, v1::EventKind::NodeDead) > 0);
    (1..=3).for_each(|member| world.crash(member));
    (1..=3).for_each(|member| world.start(member));
    world.until("a second leader is recorded", |world| count(world, v1::EventKind::Leader) > 1);
    (0..1_000).for_each(|_| world.tick());
    assert_eq!(count(&mut world, v1::EventKind::NodeDead), 1);
    assert_eq!(count(&mut world, v1::EventKind::Attached), 1);
}
