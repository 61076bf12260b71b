//! Publishing for watchers: only possible changes are examined, and no change is missed.

use super::*;

/// Watches until all published volumes match the status. Returns when each last changed.
fn watch_until_equal(world: &mut World) -> Vec<u64> {
    let counts = |volume: &v1::Volume| (volume.chunks, volume.generation, volume.geometry);
    let mut changed = Vec::new();
    world.until("watchers have what the status has", |world| {
        let status = world.ask(&Request::GetStatus(v1::GetStatusRequest::default()));
        let Ok(Reply::GetStatus(status)) = status else { panic!("{status:?}") };
        world.feed(status.leader, MemberInput::Watched);
        let Some(Some(published)) = world.published_zones.last() else { return false };
        changed = published.volumes.values().map(|volume| volume.since).collect();
        let shown = published.volumes.values().map(|volume| counts(&volume.value));
        shown.eq(status.volumes.iter().map(counts))
    });
    changed
}

#[test]
fn volumes_are_published_again_when_an_entry_changes_them_or_their_chunks_are_stuck() {
    let mut world = World::new(75);
    world.settle();
    world.create("attached").unwrap();
    world.create("idle").unwrap();
    (0..20).for_each(|_| world.tick());
    let at_first = watch_until_equal(&mut world);
    world.attach("attached", "token").unwrap();
    let attached = watch_until_equal(&mut world);
    assert!(attached[0] > at_first[0] && attached[1] == at_first[1], "{at_first:?}, {attached:?}");
    // No replica is left to elect, so nothing is committed.
    (1..=NODES).for_each(|node| world.dies(NodeId(node)));
    (0..100).for_each(|_| world.tick());
    let stuck = watch_until_equal(&mut world);
    assert!(stuck[1] > attached[1]);
    world.nodes.values_mut().for_each(|node| node.dead = false);
    (0..100).for_each(|_| world.tick());
    assert!(watch_until_equal(&mut world)[1] > stuck[1]);
}
