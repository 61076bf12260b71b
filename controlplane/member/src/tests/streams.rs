//! Streams of nodes: which one counts, and what peers relay for nodes without one.

use super::*;
use ashlar_controlplane_core::liveness::{Verdict, evaluate_nodes};
use ashlar_types::message::cluster::{Change, Proposal};

impl World {
    /// Why a node's new process is rejected while its previous process is still alive.
    fn refusal_while_it_speaks(&mut self, leader: u64, registration: Registration) -> ApiError {
        // The previous process may have just exited.
        let early = self.refusal_of(leader, registration.clone()).unwrap();
        assert_eq!(early.reason, Reason::NoQuorum, "{early}");
        (0..10).for_each(|_| self.tick());
        self.refusal_of(leader, registration).unwrap()
    }
}

#[test]
fn a_newer_stream_of_a_node_ends_the_older_one() {
    let mut world = World::new(10);
    world.settle();
    let leader = world.serving().unwrap();
    let old = world.nodes[&1].session.unwrap().1;
    let session = SessionKey(9_999);
    let now = world.now();
    let member = world.hosts.get_mut(&leader).unwrap().member.as_mut().unwrap();
    let mut out = Vec::new();
    let opened = MemberInput::NodeOpened { session, registration: registration(1) };
    member.handle(now, opened, &mut out).unwrap();
    assert!(out.iter().any(|output| matches!(
        output,
        MemberOutput::CloseNode { session, error }
            if *session == old && error.reason == Reason::SessionReplaced
    )));
}

#[test]
fn a_node_comes_with_another_store_only_when_the_process_with_the_one_before_is_silent() {
    let mut world = World::new(11);
    world.settle();
    let leader = world.serving().unwrap();
    let exchanged = || Registration { stores: vec![StoreId(77)], ..registration(1) };
    let error = world.refusal_while_it_speaks(leader, exchanged());
    assert_eq!(error.reason, Reason::NodeIdTaken);
    world.millis += 3_000;
    let refused = world.refusal_of(leader, exchanged());
    assert!(refused.is_none(), "an exchanged disk could never come back");
}

#[test]
fn a_node_with_copied_stores_is_refused_while_the_original_speaks() {
    let mut world = World::new(12);
    world.settle();
    let leader = world.serving().unwrap();
    let copied = |start| Registration {
        start: StartNumber(start),
        primary_address: "127.1.9.9:1".into(),
        replication_address: "127.2.9.9:1".into(),
        ..registration(1)
    };
    // The copy of a stopped node counts its starts on as the original does.
    let copies = [
        world.refusal_while_it_speaks(leader, copied(1)),
        world.refusal_of(leader, copied(2)).unwrap(),
    ];
    for error in copies {
        assert_eq!(error.reason, Reason::NodeIdTaken);
        let says = |text: &str| error.message.contains(text);
        assert!(says("127.1.1.1:1") && says("cloned"), "{error}");
    }
    // A node that has moved connects after its previous process has exited.
    world.millis += 3_000;
    assert!(world.refusal_of(leader, copied(2)).is_none(), "a node could never move");
}

/// A new leader hears thousands of reports of each node before its next heartbeat.
#[test]
fn nodes_that_only_report_for_a_while_are_not_called_dead() {
    let mut world = World::new(17);
    world.settle();
    world.create("data").unwrap();
    world.settle();
    for _ in 0..60 {
        world.millis += TICK_MILLIS;
        (1..=3).for_each(|id| world.feed(id, MemberInput::Tick));
        world.deliver();
        for number in 1..=NODES {
            let (member, session) = world.nodes[&number].session.unwrap();
            let message = ControlUp::Replicas(Vec::new());
            world.feed(member, MemberInput::NodeSaid { session, message });
        }
    }
    let leader = world.hosts[&world.serving().unwrap()].member.as_ref().unwrap();
    let lead = leader.shared().lead.as_ref().unwrap();
    let verdicts = evaluate_nodes(world.now().time, leader.state(), &lead.seen);
    assert!(verdicts.values().all(Verdict::is_usable), "{verdicts:?}");
    assert!(lead.interruption.is_on().is_none());
}

#[test]
fn a_node_without_a_stream_is_heard_and_told_through_a_peer_even_if_some_of_it_is_lost() {
    let mut world = World::new(13);
    world.settle();
    world.create("data").unwrap();
    world.relay(1, 2);
    world.lost_relays = 3;
    let attached = Generation(generation(world.attach("data", "first")));
    world.until("the node without a stream has what was committed", |world| {
        let all = &world.nodes[&1].all;
        !all.is_empty() && all.values().all(|report| report.generation == attached)
    });
    assert_eq!(world.lost_relays, 0, "nothing was lost");
    let leader = world.serving().unwrap();
    world.until("what it says through the peer counts", |world| {
        let member = world.hosts[&leader].member.as_ref().unwrap();
        let seen = &member.shared().lead.as_ref().unwrap().seen;
        let mut all = world.nodes[&1].all.values();
        all.all(|report| seen.has_adopted(report.chunk, report.replica, attached))
    });
    // It has a stream again: nothing is relayed any more.
    world.nodes.get_mut(&1).unwrap().relay = None;
    world.until("its own stream is open", |world| world.nodes[&1].session.is_some());
    let member = world.hosts[&leader].member.as_ref().unwrap();
    assert_eq!(member.streams().relay_count(), 0);
}

#[test]
fn a_node_that_does_not_read_is_told_later_on_the_same_stream() {
    let mut world = World::new(15);
    world.settle();
    let (leader, session) = world.nodes[&1].session.unwrap();
    world.feed(leader, MemberInput::NodeRoom { session, messages: 0 });
    for name in ["one", "two", "three"] {
        world.create(name).unwrap();
    }
    (0..40).for_each(|_| world.tick());
    assert!(world.nodes[&1].all.is_empty());
    assert!(!world.nodes[&2].all.is_empty());
    world.feed(leader, MemberInput::NodeRoom { session, messages: 1_024 });
    world.until("it is told", |world| !world.nodes[&1].all.is_empty());
    assert_eq!(world.nodes[&1].session, Some((leader, session)));
}

/// A rejected primary soon retries the same proposal, for each of its chunks.
#[test]
fn refused_proposals_take_no_room_from_configurations() {
    let mut world = World::new(16);
    world.settle();
    let (leader, session) = world.nodes[&1].session.unwrap();
    world.feed(leader, MemberInput::NodeRoom { session, messages: 0 });
    let create = v1::CreateVolumeRequest {
        name: "v".into(),
        chunk_bytes: 64 << 20,
        size_bytes: 10 << 30,
        client_token: "create".into(),
        ..Default::default()
    };
    world.ask(&Request::CreateVolume(create)).unwrap();
    world.millis += 200;
    let now = world.now();
    let member = world.hosts.get_mut(&leader).unwrap().member.as_mut().unwrap();
    let led = member.state().configs().filter(|config| config.primary.node == NodeId(1));
    // No replica is missing.
    let seek = |config: &ChunkConfig| {
        let (chunk, epoch, proposer) = (config.chunk, config.epoch, config.primary);
        Proposal { chunk, epoch, proposer, change: Change::SeekLearner }
    };
    let message = ControlUp::Propose(led.map(seek).collect());
    let inputs = [
        MemberInput::NodeRoom { session, messages: NODE_QUEUE },
        MemberInput::NodeSaid { session, message },
    ];
    let mut out = Vec::new();
    member.handle_all(now, inputs, &mut out).unwrap();
    let told = |is_it: fn(&ControlDown) -> bool| {
        let messages = out.iter().filter_map(|output| match output {
            MemberOutput::Node { session: to, message, .. } if *to == session => Some(message),
            _other => None,
        });
        messages.filter(|message| is_it(message)).count()
    };
    let refused = told(|message| matches!(message, ControlDown::ProposalRefused { .. }));
    assert!(refused > 32, "{refused} leave room in any case");
    assert_eq!(told(|message| matches!(message, ControlDown::Configs(_))), 1);
}

#[test]
fn what_a_peer_relays_for_another_store_or_for_a_node_that_is_heard_is_void() {
    let mut world = World::new(14);
    world.settle();
    world.create("data").unwrap();
    let leader = world.serving().unwrap();
    let session = world.nodes[&2].session.unwrap().1;
    let says = |world: &mut World, message| {
        world.feed(leader, MemberInput::NodeSaid { session, message });
        let member = world.hosts[&leader].member.as_ref().unwrap();
        member.streams().relay_count()
    };
    let beat = || ControlUp::Heartbeat(Heartbeat::default());
    assert_eq!(says(&mut world, relayed(1, beat())), 0, "it has a stream of its own");
    world.relay(1, 3);
    world.millis += 3_000;
    let foreign =
        Relayed { node: NodeId(1), store: StoreId(77), start: None, message: Box::new(beat()) };
    assert_eq!(says(&mut world, ControlUp::Relayed(foreign)), 0, "that store is not registered");
    assert_eq!(says(&mut world, relayed(1, beat())), 1);
}

#[test]
fn what_a_peer_relays_for_an_earlier_process_is_void() {
    let mut world = World::new(14);
    world.settle();
    let leader = world.serving().unwrap();
    let session = world.nodes[&2].session.unwrap().1;
    world.relay(1, 3);
    world.millis += 3_000;
    let registered = registration(1).start.0;
    let mut is_heard = |later: u64| {
        let (start, store) = (StartNumber(registered + later), registration(1).stores[0]);
        let message = Box::new(ControlUp::Heartbeat(Heartbeat::default()));
        let said = Relayed { node: NodeId(1), store, start: Some(start), message };
        world.feed(leader, MemberInput::NodeSaid { session, message: ControlUp::Relayed(said) });
        let member = world.hosts.get_mut(&leader).unwrap().member.as_mut().unwrap();
        member.streams_mut().end_relay(NodeId(1))
    };
    assert_eq!([0, 2, 1, 0, 2].map(&mut is_heard), [true, true, false, false, true]);
}
