//! Ticks visit only replicas that have work. A replica's timers still fire on time, however long it has been idle.

use crate::zone::node::*;
use ashlar_node_core::durable::DurableState;
use ashlar_node_core::{ConnectionId, NodeInput, PeerProcess, Record};
use ashlar_types::message::cluster::{Change, ControlDown, RemovalReason};
use ashlar_types::message::data::{DataMessage, History, Network, PeerRefusal, RequestFence};
use ashlar_types::{
    BlockRange, ChunkConfig, ChunkId, ChunkIndex, Epoch, Lsn, NodeId, RequestId, SessionId,
    StartNumber, StoreId, VolumeId,
};
use std::time::Duration;

const TICK: Duration = Duration::from_millis(50);

/// Ticks for the given time, while these peers beat. Returns what was sent.
fn pass(node: &mut TestNode, millis: u64, beating: &[u32]) -> Vec<(NodeId, DataMessage)> {
    let mut sent = vec![];
    for _ in 0..millis / 50 {
        for peer in beating {
            sent.extend(node.peer_says(*peer, beat()));
        }
        sent.extend(node.tick_after(TICK));
    }
    sent
}

/// The node's replica has been idle for a minute.
fn rested(mut node: TestNode) -> TestNode {
    pass(&mut node, 60_000, &[1, 2, 3, 4]);
    let before = node.core.looks();
    pass(&mut node, 1_000, &[1, 2, 3, 4]);
    assert_eq!(node.core.looks(), before, "it does not rest");
    assert_eq!(node.proposed, []);
    node
}

/// A node with twenty thousand idle volumes, each with one chunk and a single replica.
fn with_idle_primaries() -> TestNode {
    let mut found = DurableState::default();
    let alone =
        ChunkConfig { in_sync: vec![replica(1)], copies_wanted: 1, copies_min: 1, ..config(1) };
    for uuid in 1..=20_000 {
        let chunk = ChunkId { volume: VolumeId { uuid, ..chunk().volume }, ..chunk() };
        let config = ChunkConfig { chunk, ..alone.clone() };
        found.apply(&Record::Adopt { replica: replica(1), config });
    }
    let (mut node, _) = TestNode::new(1, 1, found);
    // They serve once no lease of an earlier process can be valid.
    for _ in 0..70 {
        node.sync();
        node.tick_after(TICK);
    }
    assert!(node.core.looks() >= 20_000);
    node
}

#[test]
fn a_tick_looks_at_none_of_twenty_thousand_idle_primaries() {
    let mut node = with_idle_primaries();
    let before = node.core.looks();
    pass(&mut node, 500, &[]);
    assert_eq!(node.core.looks(), before);
    node.client_says(write(1, 1, block(0, 1)));
    node.sync();
    pass(&mut node, 500, &[]);
    let looks = node.core.looks() - before;
    assert!((1..6).contains(&looks), "{looks} looks for one write");
}

/// After a network failure, all clients reconnect at once.
#[test]
#[ignore = "slow"]
fn a_client_that_comes_and_goes_costs_no_look_at_other_volumes() {
    let mut node = with_idle_primaries();
    let before = node.core.looks();
    for session in 1..=10 {
        let stamp = RequestFence { session: SessionId(session), ..stamp(1) };
        let (id, range) = (RequestId(session), BlockRange::new(0, 1));
        node.client_says(DataMessage::Read { id, stamp, range });
        let volume = stamp.chunk.volume;
        node.feed(NodeInput::ClientGone { connection: ConnectionId(1), volume });
        assert!(node.answer_reads(1).is_empty(), "no client waits for the answer");
    }
    assert_eq!(node.core.looks() - before, 20, "one as it comes, and one as it goes");
}

/// After a failure of the node's network, all peers reconnect at once.
#[test]
#[ignore = "slow"]
fn a_peer_that_comes_and_goes_costs_no_look_at_chunks_that_it_has_no_replica_of() {
    let mut node = with_idle_primaries();
    let chunk = ChunkId { index: ChunkIndex(1), ..chunk() };
    node.feed(order(ControlDown::Configs(vec![ChunkConfig { chunk, ..config(1) }])));
    node.sync();
    let before = node.core.looks();
    for peer in 2..=9 {
        node.link_up(peer, 1);
        pass(&mut node, 50, &[]);
    }
    // All fall silent.
    pass(&mut node, 1_500, &[]);
    let looks = node.core.looks() - before;
    assert!((1..100).contains(&looks), "{looks} looks for a single chunk");
}

#[test]
fn a_tick_looks_at_no_secondary_that_owes_no_answer() {
    let mut found = DurableState::default();
    for index in 0..2_000 {
        let chunk = ChunkId { index: ChunkIndex(index), ..chunk() };
        let config = ChunkConfig { chunk, ..config(1) };
        found.apply(&Record::Adopt { replica: replica(2), config });
    }
    let (mut node, _) = TestNode::new(2, 1, found);
    (1..=3).filter(|peer| *peer != 2).for_each(|peer| drop(node.link_up(peer, 1)));
    node.peer_says(1, DataMessage::Adopt { config: Box::new(config(1)) });
    pass(&mut node, 500, &[1, 3]);
    assert_eq!(node.core.looks(), 0);
}

#[test]
fn a_secondary_that_falls_silent_is_proposed_for_removal_after_a_second() {
    let mut node = rested(serving(config(1)));
    pass(&mut node, 900, &[2]);
    assert_eq!(node.proposed, []);
    pass(&mut node, 150, &[2]);
    let removed = Change::RemoveSecondary {
        replica: replica(3),
        reason: RemovalReason::Silent { millis: 1_000 },
    };
    assert_eq!(node.proposed, [removed]);
    pass(&mut node, 1_000, &[2]);
    assert!(node.proposed.len() >= 3, "again and again until it is decided");
}

#[test]
fn a_secondary_whose_ports_refuse_is_proposed_for_removal_at_once() {
    let mut node = rested(serving(config(1)));
    for network in [Network::Primary, Network::Replication] {
        node.feed(NodeInput::LinkDown { node: NodeId(3), network, refused: true });
    }
    node.tick_after(TICK);
    let (replica, reason) = (replica(3), RemovalReason::Refused);
    assert_eq!(node.proposed, [Change::RemoveSecondary { replica, reason }]);
}

fn nth(index: u32) -> ChunkId {
    ChunkId { index: ChunkIndex(index), ..chunk() }
}

/// Node 1 is primary of this many chunks with these secondaries, and has detected that node 3 is gone.
fn without_node_3(chunks: u32, secondaries: &[u32], serves: bool) -> TestNode {
    let in_sync: Vec<_> = [1].iter().chain(secondaries).copied().map(replica).collect();
    let mut found = DurableState::default();
    for index in 0..chunks {
        let config = ChunkConfig { chunk: nth(index), in_sync: in_sync.clone(), ..config(1) };
        found.apply(&Record::Adopt { replica: replica(1), config });
    }
    let (mut node, _) = TestNode::new(1, 1, found);
    node.link_up(2, 1);
    if serves {
        node.link_up(3, 1);
        pass(&mut node, 600, &[2, 3]);
        let (epoch, term, start) = (Epoch(1), term(1, 1), StartNumber(1));
        let lsn = Lsn::opening(term);
        let collected =
            |chunk| DataMessage::Collected { chunk, epoch, term, history: History::default() };
        let opened = |chunk| DataMessage::MirrorAck { chunk, epoch, lsn, start, fill: None };
        for answer in [&collected as &dyn Fn(ChunkId) -> DataMessage, &opened] {
            for peer in secondaries {
                (0..chunks).for_each(|index| drop(node.peer_says(*peer, answer(nth(index)))));
            }
            node.sync();
        }
        assert_eq!(node.core.unserved(), 0);
    }
    for network in [Network::Primary, Network::Replication] {
        node.feed(NodeInput::LinkDown { node: NodeId(3), network, refused: true });
    }
    node.tick_after(TICK);
    node
}

/// Removals that no client waits for are made only a few at a time.
#[test]
fn a_removal_that_a_client_waits_for_does_not_wait_for_hundreds_of_others() {
    for (secondaries, most) in [(&[2, 3][..], 200), (&[3], 300)] {
        let mut node = without_node_3(1_000, secondaries, false);
        let at_once = node.proposed.len();
        assert!((1..most).contains(&at_once), "{at_once} of 1,000");
        node.tick_after(Duration::ZERO);
        assert_eq!(node.proposed.len(), at_once, "the others wait");
        let (id, stamp) = (RequestId(1), RequestFence { chunk: nth(999), ..stamp(1) });
        node.client_says(DataMessage::Write { id, stamp, data: block(0, 1) });
        node.tick_after(Duration::ZERO);
        assert_eq!(node.proposed.len(), at_once + 1);
    }
}

#[test]
fn a_node_with_many_replicas_may_restart_without_a_change_of_those_that_nobody_uses() {
    let mut node = without_node_3(300, &[2, 3], true);
    pass(&mut node, 14_000, &[2]);
    assert_eq!(node.proposed, []);
    let (id, stamp) = (RequestId(1), RequestFence { chunk: nth(299), ..stamp(1) });
    node.client_says(DataMessage::Write { id, stamp, data: block(0, 1) });
    pass(&mut node, 50, &[2]);
    assert_eq!(node.proposed.len(), 1, "a client waits for this one");
    pass(&mut node, 1_000, &[2]);
    assert!(node.proposed.len() > 100, "it has not come back");
}

#[test]
fn chunks_that_are_down_to_their_last_replica_wait_for_no_restart() {
    assert!(without_node_3(300, &[3], true).proposed.len() > 200);
}

#[test]
fn idle_chunks_wait_out_a_pause_of_both_their_secondaries() {
    let mut node = without_node_3(300, &[2, 3], true);
    node.link_up(3, 1);
    pass(&mut node, 2_500, &[]);
    assert_eq!(node.proposed, []);
    pass(&mut node, 4_000, &[]);
    assert!(node.proposed.len() > 200);
}

#[test]
fn a_node_whose_ticks_are_late_visits_few_idle_chunks() {
    let mut node = without_node_3(300, &[2, 3], false);
    let mut visits = |gap| {
        (0..14).for_each(|_| drop(node.tick_after(gap)));
        let before = node.core.looks();
        node.tick_after(gap);
        node.core.looks() - before
    };
    assert_eq!([visits(TICK * 2), visits(TICK)], [8, 300]);
}

/// Otherwise more messages would make ticks longer, during which still more messages would arrive.
#[test]
fn messages_for_thousands_of_chunks_that_nobody_uses_do_not_make_a_tick_longer() {
    let mut node = without_node_3(2_500, &[2, 3], false);
    let configs = (0..2_500).map(|index| ChunkConfig { chunk: nth(index), ..config(1) });
    pass(&mut node, 500, &[2]);
    node.feed(order(ControlDown::Configs(configs.collect())));
    let before = node.core.looks();
    node.tick_after(TICK);
    assert!(node.core.looks() - before <= 1_024);
}

#[test]
fn a_secondary_whose_node_returns_without_its_store_is_proposed_for_removal_at_once() {
    for network in [Network::Primary, Network::Replication] {
        let mut node = rested(serving(config(1)));
        let process = PeerProcess { stores: vec![StoreId(77)], start: StartNumber(2) };
        node.feed(NodeInput::LinkUp { node: NodeId(3), network, process });
        node.tick_after(TICK);
        let (replica, reason) = (replica(3), RemovalReason::ReportedGone);
        assert_eq!(node.proposed, [Change::RemoveSecondary { replica, reason }]);
    }
}

#[test]
fn a_follower_that_owes_an_answer_is_asked_and_is_slow_after_a_second() {
    let mut node = rested(serving(config(1)));
    node.client_says(write(1, 1, block(0, 1)));
    node.sync();
    node.ack(2, lsn(term(1, 1), 1));
    let asks = |sent: &[(NodeId, DataMessage)]| {
        sent.iter().any(|(to, m)| to.0 == 3 && matches!(m, DataMessage::Recall { .. }))
    };
    assert!(!asks(&pass(&mut node, 500, &[2, 3])));
    assert!(asks(&pass(&mut node, 100, &[2, 3])), "what does it lack?");
    pass(&mut node, 500, &[2, 3]);
    assert!(matches!(
        node.proposed[..],
        [Change::RemoveSecondary { reason: RemovalReason::Slow { .. }, .. }, ..]
    ));
}

#[test]
fn a_read_without_a_lease_is_proved_again_after_a_while() {
    let mut node = rested(serving(config(1)));
    let read =
        DataMessage::Read { id: RequestId(1), stamp: stamp(1), range: BlockRange::new(0, 1) };
    let asks = |sent: &[(NodeId, DataMessage)]| {
        sent.iter().filter(|(_, m)| matches!(m, DataMessage::Confirm { .. })).count()
    };
    assert_eq!(asks(&node.client_says(read)), 2);
    node.answer_reads(1);
    assert_eq!(asks(&pass(&mut node, 150, &[2, 3])), 0);
    assert_eq!(asks(&pass(&mut node, 50, &[2, 3])), 2);
}

#[test]
fn what_is_committed_is_told_with_the_next_tick() {
    let mut node = rested(serving(config(1)));
    node.client_says(write(1, 1, block(0, 1)));
    node.sync();
    node.ack(2, lsn(term(1, 1), 1));
    assert!(is_done(&node.ack(3, lsn(term(1, 1), 1)), 1));
    let sent = node.tick_after(TICK);
    let told = sent.iter().filter(|(_, m)| matches!(m, DataMessage::Committed { .. }));
    assert_eq!(told.count(), 2);
}

#[test]
fn what_is_committed_is_told_again_over_a_new_connection() {
    let mut node = rested(serving(config(1)));
    let is_told = |(to, message): &(NodeId, DataMessage)| {
        to.0 == 3 && matches!(message, DataMessage::Committed { .. })
    };
    node.link_up(3, 2);
    assert!(node.tick_after(TICK).iter().any(is_told));
    assert!(!pass(&mut node, 500, &[2, 3]).iter().any(is_told), "once is enough");
}

/// Whether node 3 is sent the configuration.
fn sends_config(sent: &[(NodeId, DataMessage)]) -> bool {
    sent.iter().any(|(to, m)| to.0 == 3 && matches!(m, DataMessage::Adopt { .. }))
}

#[test]
fn a_configuration_is_sent_again_over_a_new_connection_only_if_it_may_be_lacking() {
    let mut node = rested(serving(config(1)));
    node.link_up(3, 2);
    assert!(!sends_config(&node.tick_after(TICK)), "it has opened the term under this one");
    node.feed(order(ControlDown::Configs(vec![config(2)])));
    node.sync();
    pass(&mut node, 1_000, &[2, 3]);
    node.link_up(3, 3);
    assert!(sends_config(&node.tick_after(TICK)));
}

/// Its store has lost records. It needs the configuration to report the missing replica to the control plane.
#[test]
fn a_secondary_that_does_not_know_the_chunk_any_more_is_sent_the_configuration_once() {
    let mut node = rested(serving(config(1)));
    node.link_up(3, 2);
    assert!(!sends_config(&node.tick_after(TICK)));
    let mut refuses = || {
        let (chunk, refusal) = (chunk(), PeerRefusal::NotHeld);
        let mut sent = node.peer_says(3, DataMessage::PeerRefused { chunk, refusal });
        sent.extend(node.tick_after(TICK));
        sends_config(&sent)
    };
    assert!(refuses());
    assert!(!refuses(), "it refuses everything as long as it is damaged");
}

#[test]
fn a_lost_copy_is_sought_and_taken_back_in_time() {
    let mut node = rested(serving(config(1)));
    let two = |epoch| ChunkConfig {
        in_sync: vec![replica(1), replica(2)],
        stale: vec![(replica(3), Default::default())],
        ..config(epoch)
    };
    let network = Network::Primary;
    node.feed(NodeInput::LinkDown { node: NodeId(3), network, refused: false });
    node.feed(order(ControlDown::Configs(vec![two(2)])));
    node.sync();
    pass(&mut node, 595_000, &[2]);
    assert_eq!(node.proposed, [], "it may come back");
    pass(&mut node, 6_000, &[2]);
    assert_eq!(node.proposed.first(), Some(&Change::SeekLearner));
    node.proposed.clear();
    node.link_up(3, 2);
    node.tick_after(TICK);
    assert_eq!(node.proposed.first(), Some(&Change::ReadoptStale { replica: replica(3) }));
}

#[test]
fn a_secondary_confirms_another_primary_as_soon_as_the_former_one_has_no_lease() {
    let mut node = rested(following().0);
    let elected = ChunkConfig {
        primary: replica(3),
        elected: Epoch(2),
        in_sync: vec![replica(3), replica(2)],
        stale: vec![(replica(1), Default::default())],
        ..config(2)
    };
    let collect = DataMessage::Collect { config: Box::new(elected), term: term(2, 1) };
    let answers = |sent: &[(NodeId, DataMessage)]| {
        sent.iter().any(|(_, m)| matches!(m, DataMessage::Collected { .. }))
    };
    let mut sent = node.peer_says(3, collect);
    sent.extend(node.sync());
    assert!(!answers(&sent), "node 1 may read for another half a second");
    assert!(!answers(&pass(&mut node, 400, &[])));
    assert!(answers(&pass(&mut node, 150, &[])));
}

/// After a node loss every chunk waits for something. A tick that visited all would leave no time for messages.
#[test]
#[ignore = "slow"]
fn a_tick_looks_at_few_of_twenty_thousand_that_wait_and_at_those_with_clients_each_time() {
    let mut found = DurableState::default();
    for index in 0..20_000 {
        let chunk = ChunkId { index: ChunkIndex(index), ..chunk() };
        found.apply(&Record::Adopt {
            replica: replica(1),
            config: ChunkConfig { chunk, ..config(1) },
        });
    }
    // The primaries get no answers.
    let (mut node, _) = TestNode::new(1, 1, found);
    pass(&mut node, 3_000, &[]);
    node.client_says(write(1, 1, block(0, 1)));
    let before = node.core.looks();
    pass(&mut node, 500, &[]);
    let looks = node.core.looks() - before;
    assert!((10_000..10 * 1_100).contains(&looks), "{looks} looks in ten ticks");
}
