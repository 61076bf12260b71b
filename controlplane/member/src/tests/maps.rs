//! The map of a volume in a reply.

use super::*;
use std::time::Duration;

#[test]
fn whoever_waits_for_a_map_converts_its_chunks() {
    let mut world = World::new(33);
    world.settle();
    world.create("v").unwrap();
    let (now, leader) = (world.now(), world.serving().unwrap());
    let member = world.hosts.get_mut(&leader).unwrap().member.as_mut().unwrap();
    let consistency = v1::Consistency::Stale.into();
    let map = v1::GetVolumeMapRequest { volume: "v".into(), consistency, ..Default::default() };
    let (call, deadline) = (CallId(9_999), now.time + Duration::from_secs(1));
    let input = MemberInput::Call {
        call,
        caller: Default::default(),
        request: Request::GetVolumeMap(map),
        deadline,
    };
    let mut out = Vec::new();
    member.handle(now, input, &mut out).unwrap();
    let answer = out.into_iter().find_map(|output| match output {
        MemberOutput::Answer { result, .. } => Some((*result).unwrap()),
        _ => None,
    });
    let chunks = |reply: &Reply| match reply {
        Reply::GetVolumeMap(reply) => reply.map.as_ref().unwrap().chunks.len(),
        other => panic!("{other:?}"),
    };
    let answer = answer.unwrap();
    assert_eq!((chunks(&answer.reply), answer.chunk_count()), (0, 4));
    assert_eq!(chunks(&answer.finish()), 4);
}
