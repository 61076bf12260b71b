//! Node removal: rejected, executed once, published to watchers, and final.

use super::*;

fn removal(token: &str, dry_run: bool) -> Request {
    let client_token = token.into();
    Request::RemoveNode(v1::RemoveNodeRequest { node: 4, client_token, dry_run, zone: "a".into() })
}

fn listed(world: &mut World) -> Vec<u32> {
    match world.ask(&Request::ListNodes(v1::ListNodesRequest::default())).unwrap() {
        Reply::ListNodes(list) => list.nodes.iter().map(|node| node.id).collect(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_dead_node_is_removed_once_for_all_and_refused_by_name_when_it_returns() {
    let mut world = World::new(51);
    world.settle();
    let refused = world.ask(&removal("early", false)).unwrap_err();
    assert_eq!(refused.reason, Reason::NodeLives, "{refused}");
    world.dies(NodeId(4));
    // It may only be starting again.
    let unclear = world.refusal(removal("soon", true));
    assert_eq!((unclear.reason, &*unclear.metadata["nodes"]), (Reason::NoQuorum, "node-4"));
    world.until("it may be removed", |world| world.ask(&removal("try", true)).is_ok());
    assert_eq!(listed(&mut world), [1, 2, 3, 4], "a dry run changed something");

    let serving = world.serving().unwrap();
    world.feed(serving, MemberInput::Watched);
    for _ in 0..2 {
        let Reply::RemoveNode(reply) = world.ask(&removal("remove", false)).unwrap() else {
            panic!("the answer of another call")
        };
        assert_eq!((reply.node, reply.dry_run), (4, false));
    }
    assert_eq!(listed(&mut world), [1, 2, 3]);
    let gone = world.ask(&removal("again", false)).unwrap_err();
    assert_eq!(gone.reason, Reason::NodeNotFound, "{gone}");
    world.until("watchers are told", |world| {
        let last = world.published_zones.iter().flatten().next_back();
        last.is_some_and(|zone| zone.removed.iter().any(|(_, node)| *node == NodeId(4)))
    });

    world.trace.clear();
    world.nodes.get_mut(&4).unwrap().dead = false;
    world.until("it is refused", |world| {
        let is_told = |line: &String| line.contains("CloseNode") && line.contains("StoreRevoked");
        world.trace.iter().any(is_told)
    });
    // A member that starts again finds the same in its metadata store.
    let other = 1 + serving % 3;
    world.hosts.get_mut(&other).unwrap().member.as_mut().unwrap().close().unwrap();
    world.crash(other);
    world.start(other);
    let state = world.hosts[&other].member.as_ref().unwrap().state();
    assert!(state.node(NodeId(4)).is_none() && state.is_revoked(NodeId(0), StoreId(4)));
}
