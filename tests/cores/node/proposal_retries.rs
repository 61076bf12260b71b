//! A refused change is proposed again with backoff, unless a client may be waiting for it.

use crate::zone::node::*;
use ashlar_node_core::NodeInput;
use ashlar_types::message::cluster::{Change, ControlDown, Order, RemovalReason, SearchBudget};
use ashlar_types::message::data::{DataMessage, History, Network};
use ashlar_types::{
    BlockRange, ChunkConfig, ChunkId, ControlTerm, Epoch, Incarnation, NodeId, ReplicaId,
    RequestId, StaleInfo, StoreId, VolumeId,
};
use std::time::Duration;

/// Proposals in ten seconds without backoff: there is one every 200 ms.
const WITHOUT_BACKOFF: usize = 48;

/// Advances time while these peers beat. Returns each proposal with its time in milliseconds.
fn pass(node: &mut TestNode, millis: u64, beating: &[u32]) -> Vec<(u64, Change)> {
    let mut proposed = vec![];
    for tick in 1..=millis / 50 {
        beating.iter().for_each(|peer| drop(node.peer_says(*peer, beat())));
        node.tick_after(Duration::from_millis(50));
        proposed.extend(node.proposed.drain(..).map(|change| (tick * 50, change)));
    }
    proposed
}

fn adopts(node: &mut TestNode, config: ChunkConfig) {
    node.feed(order(ControlDown::Configs(vec![config])));
    node.sync();
}

fn left(node: u32) -> (ReplicaId, StaleInfo) {
    (replica(node), StaleInfo { last_in_sync: Epoch(1), suspect: false })
}

fn taken_back(node: u32) -> Change {
    Change::ReadoptStale { replica: replica(node) }
}

fn without_3(epoch: u64) -> ChunkConfig {
    ChunkConfig { in_sync: vec![replica(1), replica(2)], stale: vec![left(3)], ..config(epoch) }
}

/// Node 3 left and is back. The control plane refuses to refill it.
fn refused() -> TestNode {
    let mut node = serving(config(1));
    adopts(&mut node, without_3(2));
    node
}

#[test]
fn a_change_that_is_refused_is_proposed_again_ever_more_rarely() {
    let proposed = pass(&mut refused(), 60_000, &[2, 3]);
    assert!(proposed.iter().all(|(_, change)| *change == taken_back(3)), "{proposed:?}");
    let times: Vec<u64> = proposed.iter().map(|(at, _)| *at).collect();
    let early = times.iter().filter(|at| **at <= 1_000).count();
    assert!((3..=5).contains(&early), "the first ones may be lost: {times:?}");
    let late = times.iter().filter(|at| **at > 10_000).count();
    assert!((9..=50).contains(&late), "in 50 s: {times:?}");
    let waits = times.iter().zip(times.iter().skip(1)).map(|(one, next)| next - one);
    assert!(waits.max() <= Some(5_050), "it may be granted by now: {times:?}");
}

/// When the longest wait of a minute starts.
fn long_wait() -> u64 {
    let proposed = pass(&mut refused(), 60_000, &[2, 3]);
    let waits = proposed.iter().zip(proposed.iter().skip(1));
    let (length, begins) = waits.map(|((one, _), (next, _))| (next - one, *one)).max().unwrap();
    assert!(length >= 3_000, "{length} ms");
    begins
}

/// A node that has just started that wait.
fn waiting(begins: u64) -> TestNode {
    let mut node = refused();
    pass(&mut node, begins + 500, &[2, 3]);
    node
}

fn resets(begins: u64, event: impl FnOnce(&mut TestNode)) -> bool {
    let mut node = waiting(begins);
    event(&mut node);
    !pass(&mut node, 250, &[2, 3]).is_empty()
}

#[test]
fn whatever_may_change_the_answer_resets_the_backoff() {
    let begins = long_wait();
    assert!(!resets(begins, |_| ()), "nothing has happened");
    assert!(resets(begins, |node| adopts(node, without_3(3))), "another epoch");
    let message = ControlDown::Search(SearchBudget::FULL);
    let elected = NodeInput::Control(Order { term: ControlTerm(2), message });
    assert!(resets(begins, |node| drop(node.feed(elected))), "another leader");
    let stream = |node: &mut TestNode| drop(node.feed(NodeInput::ControlUp));
    assert!(resets(begins, stream), "what was said before may be lost");
    let restart = |node: &mut TestNode| drop(node.link_up(3, 2));
    assert!(resets(begins, restart), "another process of the node");
    let silence = |node: &mut TestNode| drop(pass(node, 1_200, &[2]));
    assert!(resets(begins, silence), "the node was silent, and is not any more");
    let says = |short_of_space, has_control| DataMessage::Beat {
        number: 1,
        adopted: vec![],
        short_of_space,
        has_control,
        behind_millis: 0,
    };
    let registers = |node: &mut TestNode| drop(node.peer_says(3, says(vec![], true)));
    assert!(resets(begins, registers), "the control plane knows the node now");
    let fills_up = |node: &mut TestNode| drop(node.peer_says(2, says(vec![StoreId(2)], false)));
    assert!(resets(begins, fills_up), "the store of another replica is full");
}

#[test]
fn another_change_does_not_wait_for_the_backoff_of_the_last_one() {
    let mut node = waiting(long_wait());
    for network in [Network::Primary, Network::Replication] {
        node.feed(NodeInput::LinkDown { node: NodeId(2), network, refused: true });
    }
    let (replica, reason) = (replica(2), RemovalReason::Refused);
    let proposed = pass(&mut node, 250, &[3]);
    let removed = Change::RemoveSecondary { replica, reason };
    assert_eq!(proposed.first().map(|(_, change)| change), Some(&removed));
}

#[test]
fn a_removal_that_a_client_waits_for_has_no_backoff() {
    let (id, range) = (RequestId(1), BlockRange::new(0, 1));
    let read = DataMessage::Read { id, stamp: stamp(1), range };
    for request in [write(1, 1, block(0, 1)), read] {
        let mut node = serving(config(1));
        let idle = pass(&mut node, 30_000, &[2]);
        assert!((5..=40).contains(&idle.len()), "no request is waiting: {idle:?}");
        node.client_says(request);
        let proposed = pass(&mut node, 10_000, &[2]);
        assert!(proposed.len() >= WITHOUT_BACKOFF, "{proposed:?}");
    }
}

/// Clients that have not connected yet may be waiting for it, as may volumes that are being created.
#[test]
fn a_removal_that_the_opening_of_a_term_waits_for_has_no_backoff() {
    let (mut node, _) = TestNode::with(1, config(1));
    let proposed = pass(&mut node, 11_000, &[2]);
    assert!(proposed.iter().all(|(_, change)| removes(change)), "{proposed:?}");
    assert!(proposed.len() >= WITHOUT_BACKOFF, "{proposed:?}");
}

/// Nodes 2 and 3 were lost and are back.
fn one_left(epoch: u64, learners: Vec<ReplicaId>) -> ChunkConfig {
    let mut stale = vec![left(2), left(3)];
    stale.retain(|(replica, _)| !learners.contains(replica));
    ChunkConfig { in_sync: vec![replica(1)], learners, stale, ..config(epoch) }
}

#[test]
fn writes_wait_for_the_first_replica_that_is_taken_back_and_not_for_the_next_one() {
    let mut node = serving(config(1));
    adopts(&mut node, one_left(2, vec![]));
    node.client_says(write(1, 2, block(0, 1)));
    let first = pass(&mut node, 10_000, &[2, 3]);
    assert!(first.iter().all(|(_, change)| *change == taken_back(2)), "{first:?}");
    assert!(first.len() >= WITHOUT_BACKOFF, "{first:?}");
    // Node 2 is being filled now, and the local disk is slow.
    adopts(&mut node, one_left(3, vec![replica(2)]));
    node.tick_after(Duration::from_millis(50));
    node.sync();
    node.collected(2, term(1, 1), History::default());
    node.sync();
    let base = node.core.durable(chunk()).unwrap().last;
    node.ack_of(2, base, Some(base));
    let next = pass(&mut node, 20_000, &[2, 3]);
    assert!(next.iter().all(|(_, change)| *change == taken_back(3)), "{next:?}");
    assert!((4..=30).contains(&next.len()), "in 20 s: {next:?}");
    // Without space it may never get in sync, so the next replica takes priority.
    let mut without_room = 0;
    for _ in 0..80 {
        let full = DataMessage::Beat {
            number: 1,
            adopted: vec![],
            short_of_space: vec![StoreId(2)],
            has_control: false,
            behind_millis: 0,
        };
        node.peer_says(2, full);
        let proposed = pass(&mut node, 50, &[3]);
        without_room += proposed.iter().filter(|(_, change)| *change == taken_back(3)).count();
    }
    assert!(without_room >= 18, "{without_room} in 4 s");
}

fn promotes(change: &Change) -> bool {
    matches!(change, Change::PromoteLearner { .. })
}

fn removes(change: &Change) -> bool {
    matches!(change, Change::RemoveSecondary { .. })
}

#[test]
fn a_promotion_has_no_backoff() {
    let mut node = with_filled_learner();
    let proposed = pass(&mut node, 10_000, &[2, 4]);
    assert!(proposed.iter().all(|(_, change)| promotes(change)), "{proposed:?}");
    assert!(proposed.len() >= WITHOUT_BACKOFF, "{proposed:?}");
}

/// Node 2 is alive but unreachable from node 1. Two replicas must be in sync, so it stays until a third one is.
#[test]
fn a_removal_that_is_refused_keeps_no_promotion_back_and_is_proposed_as_often_as_before() {
    let mut node = with_filled_learner();
    node.client_says(write(1, 2, block(0, 1)));
    node.sync();
    pass(&mut node, 2_000, &[4]);
    let proposed = pass(&mut node, 10_000, &[4]);
    let times = |wanted: fn(&Change) -> bool| -> Vec<u64> {
        proposed.iter().filter(|(_, change)| wanted(change)).map(|(at, _)| *at).collect()
    };
    let (removals, promotions) = (times(removes), times(promotes));
    assert!(removals.len() >= WITHOUT_BACKOFF, "{removals:?}");
    assert!(promotions.len() >= WITHOUT_BACKOFF, "{promotions:?}");
    // The control plane evaluates only the newest proposal for a chunk.
    let apart =
        proposed.iter().zip(proposed.iter().skip(1)).map(|((one, _), (next, _))| next - one);
    assert!(apart.min() >= Some(100), "{proposed:?}");
}

/// After a node loss, tens of thousands of chunks are queued, so each is visited only every few ticks.
#[test]
fn a_removal_that_is_refused_keeps_no_promotion_back_where_both_are_due_each_time() {
    let mut node = with_filled_learner();
    node.client_says(write(1, 2, block(0, 1)));
    node.sync();
    pass(&mut node, 2_000, &[4]);
    for _ in 0..40 {
        node.peer_says(4, beat());
        node.tick_after(Duration::from_millis(250));
    }
    let removals = node.proposed.iter().filter(|change| removes(change)).count();
    let promotions = node.proposed.iter().filter(|change| promotes(change)).count();
    assert!(removals >= 19 && promotions >= 19, "{removals} and {promotions} in 10 s");
}

#[test]
fn a_removal_that_is_refused_keeps_no_replica_back_that_returns() {
    let proposed = pass(&mut refused(), 60_000, &[3]);
    let late = |wanted: &dyn Fn(&Change) -> bool| {
        proposed.iter().filter(|(at, change)| *at > 2_000 && wanted(change)).count()
    };
    let (removals, returns) = (late(&removes), late(&|change: &Change| *change == taken_back(3)));
    assert!((9..=60).contains(&removals), "no request is waiting: {proposed:?}");
    assert!((9..=60).contains(&returns), "no request is waiting: {proposed:?}");
}

/// After the loss of two nodes there are tens of thousands of such chunks.
#[test]
fn chunks_that_are_refused_together_are_not_proposed_again_together() {
    let of = |uuid| {
        let chunk = ChunkId { volume: VolumeId { uuid, ..chunk().volume }, ..chunk() };
        let (in_sync, stale) = (vec![replica(1)], vec![left(3)]);
        ChunkConfig { chunk, in_sync, stale, copies_wanted: 2, copies_min: 1, ..config(1) }
    };
    let (mut node, _) = TestNode::with(1, of(1));
    node.feed(order(ControlDown::Configs((2..=1_000).map(of).collect())));
    node.sync();
    pass(&mut node, 10_000, &[3]);
    let each_tick = (0..200).map(|_| pass(&mut node, 50, &[3]).len());
    let (all, most) = each_tick.fold((0, 0), |(all, most), now| (all + now, now.max(most)));
    assert!((2_000..=8_000).contains(&all), "{all} in 10 s");
    assert!(most <= 100, "{most} with one tick");
}

/// What a primary that has only its own replica asks for in ten seconds, while nodes 2 and 3 are back. Node 2 left
/// last. Each proposal is refused under this epoch, if any.
fn asked_for(learners: Vec<ReplicaId>, refused_under: Option<u64>) -> Vec<(u64, Change)> {
    let mut node = serving(config(1));
    let later = (replica(2), StaleInfo { last_in_sync: Epoch(2), suspect: false });
    let (in_sync, stale) = (vec![replica(1)], vec![later, left(3)]);
    adopts(&mut node, ChunkConfig { in_sync, stale, learners, ..config(3) });
    let mut asked: Vec<(u64, Change)> = Vec::new();
    for tick in 0..200 {
        for (_, change) in pass(&mut node, 50, &[2, 3, 4]) {
            if let Some(epoch) = refused_under.map(Epoch) {
                let reason = String::new();
                node.feed(order(ControlDown::ProposalRefused { chunk: chunk(), epoch, reason }));
            }
            asked.push((tick * 50, change));
        }
    }
    asked
}

#[test]
fn a_replica_that_the_control_plane_does_not_take_back_does_not_keep_another_one_out() {
    let asked = asked_for(vec![], Some(3));
    assert_eq!(asked.first().map(|(_, change)| change), Some(&taken_back(2)));
    let other = asked.iter().find(|(_, change)| *change == taken_back(3));
    assert!(other.is_some_and(|(at, _)| *at >= 3_000), "{asked:?}");
}

#[test]
fn a_replica_is_not_given_up_without_a_refusal_or_while_it_waits_for_a_learner() {
    for (learners, epoch) in [(vec![], None), (vec![], Some(2)), (vec![replica(4)], Some(3))] {
        let mut asked = asked_for(learners, epoch);
        // Later the learner is given up, as it never answers.
        asked.retain(|(at, _)| *at < 4_800);
        assert!(asked.iter().all(|(_, change)| *change == taken_back(2)), "{epoch:?}: {asked:?}");
        assert!(!asked.is_empty());
    }
}

#[test]
fn a_refused_replica_is_preferred_again_once_the_refusals_have_ended() {
    let mut node = serving(config(1));
    let later = (replica(2), StaleInfo { last_in_sync: Epoch(2), suspect: false });
    let (in_sync, stale) = (vec![replica(1)], vec![later, left(3)]);
    adopts(&mut node, ChunkConfig { in_sync, stale, ..config(3) });
    let mut ticks = 0..400;
    while let [] | [(_, Change::ReadoptStale { replica: ReplicaId { node: NodeId(2), .. } })] =
        pass(&mut node, 50, &[2, 3])[..]
    {
        let (epoch, reason) = (Epoch(3), String::new());
        node.feed(order(ControlDown::ProposalRefused { chunk: chunk(), epoch, reason }));
        assert!(ticks.next().is_some(), "it never asks for node 3");
    }
    let asked = pass(&mut node, 20_000, &[2, 3]);
    assert_eq!(asked.last().map(|(_, change)| change), Some(&taken_back(2)), "{asked:?}");
}

/// The control plane replaces a primary that is cut off from a live secondary only on the evidence of a silence.
#[test]
fn connections_that_a_firewall_keeps_rejecting_are_reported_as_silence() {
    let mut node = serving(config(1));
    for network in [Network::Primary, Network::Replication] {
        node.feed(NodeInput::LinkDown { node: NodeId(2), network, refused: true });
    }
    let reason = |(_, change): &(u64, Change)| match change {
        Change::RemoveSecondary { reason, .. } => *reason,
        other => panic!("{other:?}"),
    };
    let proposed = pass(&mut node, 3_000, &[3]);
    assert_eq!(proposed.first().map(reason), Some(RemovalReason::Refused));
    let last = proposed.last().map(reason);
    assert!(matches!(last, Some(RemovalReason::Silent { millis: 2_000.. })), "{proposed:?}");
}

/// A firewall blocks only the connections that this node opens.
#[test]
fn a_secondary_that_is_heard_but_answers_no_beat_is_reported_as_silent() {
    let mut node = serving(config(1));
    let first = (1..=80).find_map(|tick| {
        node.deaf_peer_says(2, beat());
        pass(&mut node, 50, &[3]).pop().map(|(_, change)| (tick * 50, change))
    });
    let reason = RemovalReason::Silent { millis: 3_000 };
    assert_eq!(first, Some((3_000, Change::RemoveSecondary { replica: replica(2), reason })));
}

/// Like `pass`, while the control plane refuses every proposal.
fn refuse_all(node: &mut TestNode, millis: u64, beating: &[u32]) -> Vec<Change> {
    let mut asked = vec![];
    for _ in 0..millis / 50 {
        for (_, change) in pass(node, 50, beating) {
            let (epoch, reason) = (node.core.config(chunk()).unwrap().epoch, String::new());
            node.feed(order(ControlDown::ProposalRefused { chunk: chunk(), epoch, reason }));
            asked.push(change);
        }
    }
    asked
}

/// While a learner is filled from the last replica, the control plane refuses every other replica.
#[test]
fn a_replica_that_was_refused_and_then_only_waits_displaces_a_silent_learner() {
    let mut node = serving(config(1));
    let alone = ChunkConfig { in_sync: vec![replica(1)], stale: vec![left(2)], ..config(3) };
    adopts(&mut node, alone.clone());
    refuse_all(&mut node, 6_000, &[2, 4]);
    adopts(&mut node, ChunkConfig { epoch: Epoch(4), learners: vec![replica(4)], ..alone });
    let given_up = Change::RemoveLearner { replica: replica(4) };
    assert!(
        !refuse_all(&mut node, 6_000, &[2, 4]).contains(&given_up),
        "it is still being refused"
    );
    assert!(refuse_all(&mut node, 10_000, &[2, 4]).contains(&given_up));
}

#[test]
fn a_replica_that_was_refused_does_not_hide_one_that_returns_later() {
    let mut node = serving(config(1));
    let later = (replica(2), StaleInfo { last_in_sync: Epoch(2), suspect: false });
    let alone = ChunkConfig { in_sync: vec![replica(1)], stale: vec![later, left(3)], ..config(3) };
    adopts(&mut node, alone.clone());
    refuse_all(&mut node, 6_000, &[2, 4]);
    adopts(&mut node, ChunkConfig { epoch: Epoch(4), learners: vec![replica(4)], ..alone });
    refuse_all(&mut node, 2_000, &[2, 4]);
    // Each learner starts afresh, so that none is silent for long.
    for epoch in 5..8 {
        let learner = ReplicaId { incarnation: Incarnation(epoch), ..replica(4) };
        let config = node.core.config(chunk()).unwrap().clone();
        adopts(&mut node, ChunkConfig { epoch: Epoch(epoch), learners: vec![learner], ..config });
        refuse_all(&mut node, 3_000, &[2, 4]);
    }
    let asked = refuse_all(&mut node, 1_500, &[2, 3, 4]);
    assert!(asked.contains(&taken_back(3)), "{asked:?}");
}
