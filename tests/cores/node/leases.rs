//! Read leases, each rule on a single node; `tools/sim/` tests several nodes together.

use crate::zone::node::*;
use ashlar_node_core::{NodeInput, PeerProcess};
use ashlar_types::message::cluster::ControlDown;
use ashlar_types::message::data::{DataMessage, Network, RequestFence};
use ashlar_types::{
    BlockRange, ChunkConfig, ChunkId, Epoch, Lsn, NodeId, RequestId, StartNumber, StoreId, Time,
};
use std::time::Duration;

type Sent = Vec<(NodeId, DataMessage)>;

fn read(id: u64, epoch: u64) -> DataMessage {
    let stamp: RequestFence = stamp(epoch);
    DataMessage::Read { id: RequestId(id), stamp, range: BlockRange::new(0, 1) }
}

fn is_read(sent: &Sent) -> bool {
    sent.iter().any(|(_, m)| matches!(m, DataMessage::ReadDone { .. }))
}

fn asks(sent: &Sent) -> bool {
    sent.iter().any(|(_, m)| matches!(m, DataMessage::Confirm { .. }))
}

/// The number of the beat sent to `peer`, and what it says about exceptions.
fn beat_to(sent: &Sent, peer: u32) -> Option<(u64, Vec<(ChunkId, Epoch)>)> {
    sent.iter().find_map(|(to, message)| match message {
        DataMessage::Beat { number, adopted, .. } if *to == NodeId(peer) => {
            Some((*number, adopted.clone()))
        }
        _ => None,
    })
}

fn grant(number: u64, start: u64, except: &[(ChunkId, Epoch)]) -> DataMessage {
    grant_at(number, start, Time::ZERO, except)
}

/// Likewise, from a granter whose clock shows `clock`.
fn grant_at(number: u64, start: u64, clock: Time, except: &[(ChunkId, Epoch)]) -> DataMessage {
    let except = except.to_vec();
    DataMessage::BeatReply { number, start: StartNumber(start), clock, granted: true, except }
}

/// A serving primary, 150 ms after its last beat; returns that beat's number.
fn beating() -> (TestNode, u64) {
    let mut node = serving(config(1));
    let sent = node.tick_after(Duration::from_millis(150));
    let (number, _) = beat_to(&sent, 2).unwrap();
    (node, number)
}

/// Likewise, with leases from both secondaries.
fn leased() -> (TestNode, u64) {
    let (mut node, number) = beating();
    node.peer_says(2, grant(number, 1, &[]));
    node.peer_says(3, grant(number, 1, &[]));
    (node, number)
}

/// A node takes its first start number from its wall clock, which may have been years ahead.
#[test]
fn leases_of_a_node_that_was_emptied_count_although_its_start_number_is_lower() {
    for (former_store, counts) in [(77, true), (2, false)] {
        let (mut node, number) = beating();
        let former =
            PeerProcess { stores: vec![StoreId(former_store)], start: StartNumber(1 << 32) };
        node.feed(NodeInput::LinkUp {
            node: NodeId(2),
            network: Network::Primary,
            process: former,
        });
        node.peer_says(2, grant(number, 1 << 32, &[]));
        node.link_up(2, 1);
        let (number, _) = beat_to(&node.tick_after(Duration::from_millis(150)), 2).unwrap();
        node.peer_says(2, grant(number, 1, &[]));
        node.peer_says(3, grant(number, 1, &[]));
        assert_eq!(!asks(&node.client_says(read(1, 1))), counts, "store {former_store}");
    }
}

#[test]
fn a_leased_primary_reads_without_asking_and_an_unleased_one_asks() {
    let (mut node, number) = beating();
    node.peer_says(2, grant(number, 1, &[]));
    let sent = node.client_says(read(1, 1));
    assert!(asks(&sent), "one of two leases is none");
    assert!(!is_read(&node.answer_reads(7)));
    // The other lease arrives while the confirmation is pending, so the read no longer needs it.
    node.peer_says(3, grant(number, 1, &[]));
    assert!(is_read(&node.tick_after(Duration::from_millis(10))));
    let sent = node.client_says(read(2, 1));
    assert!(!asks(&sent));
    assert!(is_read(&node.answer_reads(7)));
}

#[test]
fn a_lease_counts_from_the_sending_of_its_beat_and_is_looked_at_after_the_content_was_read() {
    let (mut node, _) = leased();
    node.client_says(read(1, 1));
    node.now = node.now + Duration::from_millis(399);
    assert!(is_read(&node.answer_reads(7)));
    let (mut node, number) = leased();
    node.client_says(read(1, 1));
    node.now = node.now + Duration::from_millis(400);
    let sent = node.answer_reads(7);
    assert!(!is_read(&sent), "a pause between the request and the reply went unnoticed");
    assert!(asks(&sent), "a read without a proof must ask for one");
    // A delayed reply renews the lease from when the beat was sent, not from now.
    node.peer_says(2, grant(number, 1, &[]));
    node.peer_says(3, grant(number, 1, &[]));
    let sent = node.feed(NodeInput::BatchEnd);
    assert!(!is_read(&sent));
}

#[test]
fn only_the_answer_to_a_beat_that_was_sent_renews() {
    let (mut node, number) = beating();
    for peer in [2, 3] {
        node.peer_says(peer, grant(number + 1, 1, &[]));
    }
    assert!(asks(&node.client_says(read(1, 1))));
}

#[test]
fn a_lease_of_a_process_that_has_not_acknowledged_the_term_covers_nothing() {
    let (mut node, number) = beating();
    node.peer_says(2, grant(number, 1, &[]));
    node.peer_says(3, grant(number, 2, &[]));
    assert!(asks(&node.client_says(read(1, 1))), "node 3 restarted since it took part");
    let again = DataMessage::MirrorAck {
        chunk: chunk(),
        epoch: Epoch(1),
        lsn: Lsn::opening(term(1, 1)),
        start: StartNumber(2),
        fill: None,
    };
    node.peer_says(3, again);
    assert!(!asks(&node.client_says(read(2, 1))));
}

#[test]
fn an_excepted_chunk_is_not_covered_until_its_epoch_is_adopted_and_said_so() {
    let (mut node, number) = leased();
    node.peer_says(3, grant(number, 1, &[(chunk(), Epoch(2))]));
    // An earlier answer to the same beat arrives over the other network: it must not restore the lease.
    node.peer_says(3, grant(number, 1, &[]));
    assert!(asks(&node.client_says(read(1, 1))));
    let sent = node.tick_after(Duration::from_millis(150));
    assert_eq!(beat_to(&sent, 3).unwrap().1, [], "told of an epoch that is not adopted here");
    node.feed(order(ControlDown::Configs(vec![config(2)])));
    let sent = node.tick_after(Duration::from_millis(150));
    let (number, told) = beat_to(&sent, 3).unwrap();
    assert_eq!(told, [(chunk(), Epoch(2))]);
    node.peer_says(2, grant(number, 1, &[]));
    node.peer_says(3, grant(number, 1, &[]));
    assert!(!asks(&node.client_says(read(2, 2))));
}

/// Node 3 is primary from this epoch on, with 2.
fn taken_from_1(epoch: u64) -> ChunkConfig {
    ChunkConfig {
        elected: Epoch(epoch),
        primary: replica(3),
        in_sync: vec![replica(3), replica(2)],
        stale: vec![(replica(1), Default::default())],
        ..config(epoch)
    }
}

fn collect(config: ChunkConfig) -> DataMessage {
    let of = term(config.elected.0, 1);
    DataMessage::Collect { config: Box::new(config), term: of }
}

fn confirms(sent: &Sent) -> bool {
    sent.iter().any(|(_, m)| matches!(m, DataMessage::Collected { .. }))
}

fn granted(sent: &Sent) -> Option<Vec<(ChunkId, Epoch)>> {
    sent.iter().find_map(|(_, message)| match message {
        DataMessage::BeatReply { granted: true, except, .. } => Some(except.clone()),
        _ => None,
    })
}

/// Node 2 follows node 1 and has been up long enough for all earlier grants to expire.
fn settled_member() -> TestNode {
    let (mut node, _) = following();
    node.tick_after(Duration::from_secs(1));
    node
}

#[test]
fn an_adoption_that_takes_a_chunk_is_confirmed_only_when_the_lease_has_run_out() {
    let mut node = settled_member();
    let sent = node.peer_says(1, beat());
    assert_eq!(granted(&sent), Some(vec![]));
    node.peer_says(3, collect(taken_from_1(2)));
    node.sync();
    assert!(!confirms(&node.tick_after(Duration::from_millis(499))));
    assert!(confirms(&node.tick_after(Duration::from_millis(1))));
}

fn adopted(config: ChunkConfig) -> DataMessage {
    DataMessage::Adopt { config: Box::new(config) }
}

#[test]
fn a_primary_that_is_replaced_says_so_and_serves_no_read_by_its_leases() {
    let (mut node, _) = leased();
    node.client_says(read(1, 1));
    node.feed(order(ControlDown::Configs(vec![taken_from_1(2)])));
    let told: Vec<_> =
        node.sync().into_iter().filter(|(_, m)| *m == adopted(taken_from_1(2))).collect();
    assert_eq!(told.iter().map(|(to, _)| to.0).collect::<Vec<_>>(), [3, 2]);
    assert!(!is_read(&node.answer_reads(7)));
}

#[test]
fn the_lease_of_a_primary_that_has_stepped_down_is_not_waited_for() {
    for is_told_first in [false, true] {
        let mut node = settled_member();
        node.peer_says(1, beat());
        let mut messages = [(3, collect(taken_from_1(2))), (1, adopted(taken_from_1(2)))];
        messages.rotate_left(usize::from(is_told_first));
        for (peer, message) in messages {
            node.peer_says(peer, message);
        }
        assert!(confirms(&node.sync()), "told first: {is_told_first}");
    }
}

#[test]
fn only_the_holder_gives_a_lease_up_and_only_by_the_epoch_that_replaced_it() {
    let primary_again = ChunkConfig { elected: Epoch(3), ..config(3) };
    let others = [(3, taken_from_1(4)), (1, taken_from_1(2)), (1, primary_again.clone())];
    for (peer, config) in others {
        let mut node = settled_member();
        node.feed(order(ControlDown::Configs(vec![primary_again.clone()])));
        node.peer_says(1, beat());
        node.peer_says(3, collect(taken_from_1(4)));
        node.peer_says(peer, adopted(config.clone()));
        assert!(!confirms(&node.sync()), "node {peer} has adopted {config:?}");
    }
}

#[test]
fn a_step_down_does_not_end_the_wait_for_the_lease_of_an_earlier_primary() {
    let mut node = settled_member();
    node.peer_says(1, beat());
    node.feed(order(ControlDown::Configs(vec![taken_from_1(2)])));
    let (primary, in_sync) = (replica(2), vec![replica(2)]);
    let alone = ChunkConfig { primary, in_sync, ..taken_from_1(3) };
    node.peer_says(3, adopted(alone));
    node.sync();
    let opened =
        |node: &TestNode| node.core.durable(chunk()).unwrap().last == Lsn::opening(term(3, 1));
    assert!(!opened(&node), "opened while node 1 may read");
    node.tick_after(Duration::from_millis(500));
    assert!(opened(&node));
}

#[test]
fn without_a_lease_given_an_adoption_is_confirmed_at_once() {
    let mut node = settled_member();
    node.peer_says(3, collect(taken_from_1(2)));
    assert!(confirms(&node.sync()));
}

#[test]
fn a_chunk_that_was_taken_is_excepted_until_the_holder_has_adopted_its_epoch() {
    let mut node = settled_member();
    node.peer_says(3, collect(taken_from_1(2)));
    node.sync();
    let beat = |adopted: &[(ChunkId, Epoch)]| DataMessage::Beat {
        number: 1,
        adopted: adopted.to_vec(),
        short_of_space: vec![],
        has_control: false,
        behind_millis: 0,
    };
    let except = vec![(chunk(), Epoch(2))];
    assert_eq!(granted(&node.peer_says(1, beat(&[]))), Some(except.clone()));
    assert_eq!(granted(&node.peer_says(1, beat(&[(chunk(), Default::default())]))), Some(except));
    assert_eq!(granted(&node.peer_says(1, beat(&[(chunk(), Epoch(2))]))), Some(vec![]));
}

#[test]
fn after_a_restart_a_whole_grant_is_waited_for() {
    let mut node = settled_member();
    node.peer_says(1, beat());
    // The process exits after the adoption is durable but before its confirmation is sent.
    node.feed(order(ControlDown::Configs(vec![taken_from_1(2)])));
    node.sync();
    let (mut node, _) = TestNode::new(2, 2, node.crash());
    node.link_up(3, 1);
    node.peer_says(3, collect(taken_from_1(2)));
    node.sync();
    assert!(!confirms(&node.tick_after(Duration::from_millis(499))));
    assert!(confirms(&node.tick_after(Duration::from_millis(1))));
}

#[test]
fn a_new_primary_waits_for_the_lease_that_its_own_node_gave() {
    let mut node = settled_member();
    node.peer_says(1, beat());
    let alone = ChunkConfig {
        elected: Epoch(2),
        primary: replica(2),
        in_sync: vec![replica(2)],
        stale: vec![(replica(1), Default::default()), (replica(3), Default::default())],
        ..config(2)
    };
    node.feed(order(ControlDown::Configs(vec![alone])));
    let opened = |node: &TestNode| {
        let last = node.core.durable(chunk()).unwrap().last;
        last == Lsn::opening(term(2, 1))
    };
    node.sync();
    node.tick_after(Duration::from_millis(499));
    assert!(!opened(&node), "opened while the former primary may read");
    node.tick_after(Duration::from_millis(1));
    assert!(opened(&node));
}

/// Whether a primary serves reads from its leases after seven seconds of beats with a one-way delay of `way`, when node
/// 3's clock runs at `percent` of this node's.
fn reads_by_leases(percent: u64, way: Duration) -> bool {
    let mut node = serving(config(1));
    let begun = node.now;
    node.now = node.now + way * 2;
    for _ in 0..47 {
        let sent = node.tick_after(Duration::from_millis(150) - way * 2);
        let (number, _) = beat_to(&sent, 2).unwrap();
        node.now = node.now + way;
        let ours = node.now.since(begun);
        let theirs = Time::ZERO + ours * u32::try_from(percent).unwrap() / 100;
        node.now = node.now + way;
        node.peer_says(2, grant_at(number, 1, Time::ZERO + ours, &[]));
        node.peer_says(3, grant_at(number, 1, theirs, &[]));
    }
    !asks(&node.client_says(read(1, 1)))
}

#[test]
fn leases_of_a_granter_whose_clock_runs_ahead_are_not_used() {
    for way in [0, 40].map(Duration::from_millis) {
        assert!(reads_by_leases(100, way));
        assert!(reads_by_leases(50, way), "a slow granter binds itself for longer");
        assert!(reads_by_leases(122, way), "within what leases allow for");
        assert!(!reads_by_leases(130, way), "{way:?}");
    }
}

#[test]
fn what_was_erased_is_excepted_until_its_primary_has_gone_on() {
    let (mut node, _) = following();
    let excepted = |sent: &Sent| {
        sent.iter().find_map(|(_, message)| match message {
            DataMessage::BeatReply { except, .. } => Some(except.clone()),
            _ => None,
        })
    };
    assert_eq!(excepted(&node.peer_says(1, beat())), Some(vec![]));
    node.feed(order(ControlDown::Erase(vec![(chunk(), replica(2))])));
    node.sync();
    assert!(node.core.durable(chunk()).is_none());
    assert_eq!(excepted(&node.peer_says(1, beat())), Some(vec![(chunk(), Epoch(2))]));
}

/// A lease covers only what the current process has acknowledged, and a read queries the replicas without a lease.
#[test]
fn a_secondary_that_is_asked_for_a_read_acknowledges_what_it_has() {
    let (mut node, of) = following();
    let confirm = |round| DataMessage::Confirm { chunk: chunk(), epoch: Epoch(1), term: of, round };
    let acknowledges = |sent: &[(NodeId, DataMessage)]| {
        sent.iter().any(|(_, message)| matches!(message, DataMessage::MirrorAck { .. }))
    };
    assert!(acknowledges(&node.peer_says(1, confirm(1))));
    assert!(!acknowledges(&node.peer_says(1, confirm(1 << 63 | 1))), "that is about writes");
}

/// A primary's refusal, or an order that was queued before the retirement, brings the newest configuration.
#[test]
fn an_erased_replica_leaves_no_exception_for_an_epoch_that_does_not_exist() {
    let (mut node, _) = following();
    let retired = ChunkConfig { in_sync: vec![replica(1), replica(3), replica(4)], ..config(5) };
    node.feed(order(ControlDown::Configs(vec![retired])));
    node.feed(order(ControlDown::Erase(vec![(chunk(), replica(2))])));
    node.sync();
    let mut settling = beat();
    if let DataMessage::Beat { adopted, .. } = &mut settling {
        adopted.push((chunk(), Epoch(5)));
    }
    let left = node.peer_says(1, settling).into_iter().find_map(|(_, message)| match message {
        DataMessage::BeatReply { except, .. } => Some(except),
        _ => None,
    });
    assert_eq!(left, Some(vec![]));
}
