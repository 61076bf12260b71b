//! How chunks with blocked writes are reported to operators.

use super::*;

fn stuck(world: &mut World) -> Vec<v1::StuckChunk> {
    match world.ask(&Request::GetStatus(v1::GetStatusRequest::default())).unwrap() {
        Reply::GetStatus(status) => status.stuck,
        other => panic!("{other:?}"),
    }
}

#[test]
fn chunks_that_are_stuck_for_longest_are_listed_first() {
    let mut world = World::new(63);
    world.settle();
    world.create("v").unwrap();
    (1..=4).for_each(|node| world.dies(NodeId(node)));
    world.until("several chunks are stuck", |world| stuck(world).len() > 1);
    let last = stuck(&mut world).pop().unwrap().chunk;
    let leader = world.serving().unwrap();
    let member = world.hosts.get_mut(&leader).unwrap().member.as_mut().unwrap();
    let chunks: BTreeSet<ChunkId> = member.state().configs().map(|config| config.chunk).collect();
    let oldest = *chunks.iter().find(|chunk| last == Some((**chunk).into())).unwrap();
    let seen = &mut member.shared_mut().lead.as_mut().unwrap().seen;
    seen.note_stuck(Time::from_millis(0), &BTreeSet::new());
    seen.note_stuck(Time::from_millis(0), &[oldest].into());
    seen.note_stuck(Time::from_millis(1), &chunks);
    assert_eq!(stuck(&mut world)[0].chunk, Some(oldest.into()));
}

#[test]
fn a_volume_without_nodes_is_never_ok_under_a_new_leader() {
    let mut world = World::settled(64);
    world.create("v").unwrap();
    let condition =
        |world: &mut World| ask!(world, GetVolumeHealth { volume: "v" }).unwrap().condition();
    world.until("it is ok", |world| condition(world) == v1::VolumeCondition::Ok);
    let leader = world.serving().unwrap();
    world.crash(leader);
    (1..=4).for_each(|node| world.dies(NodeId(node)));
    world.until("it is impaired", |world| {
        let condition = condition(world);
        assert_ne!(condition, v1::VolumeCondition::Ok);
        condition == v1::VolumeCondition::Impaired
    });
}
