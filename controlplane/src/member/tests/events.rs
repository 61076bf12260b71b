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
        let dead = published.events.iter().find(|event| event.value.node == 4);
        kinds.first() == Some(&v1::EventKind::Leader)
            && dead.is_some_and(|event| event.value.kind() == v1::EventKind::NodeDead)
    });
}
