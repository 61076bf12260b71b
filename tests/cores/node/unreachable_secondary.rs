//! Two replicas are in sync, and the secondary does not answer. The control plane keeps it in sync while its node is
//! alive, so writes wait until another replica is filled and promoted. The fill must not in turn wait for those writes.

use crate::zone::node::*;
use ashlar_node_core::NodeInput;
use ashlar_types::message::cluster::{Change, ControlDown};
use ashlar_types::message::data::{DataMessage, History, Network};
use ashlar_types::{BlockRange, ChunkConfig, Lsn, NodeId, ReplicaId, RequestId, StartNumber};
use std::time::Duration;

type Sent = Vec<(NodeId, DataMessage)>;

/// A chunk of one block, so one copy completes a fill.
fn in_sync(epoch: u64, in_sync: &[u32], learners: &[u32]) -> ChunkConfig {
    let replicas =
        |nodes: &[u32]| -> Vec<ReplicaId> { nodes.iter().copied().map(replica).collect() };
    let (in_sync, learners) = (replicas(in_sync), replicas(learners));
    ChunkConfig { blocks: 1, in_sync, learners, ..config(epoch) }
}

fn adopts(node: &mut TestNode, config: ChunkConfig) -> Sent {
    let mut sent = node.feed(order(ControlDown::Configs(vec![config])));
    sent.extend(node.sync());
    sent
}

/// Positions of the writes that node 4 is sent.
fn mirrored(sent: &Sent) -> Vec<u64> {
    let mirror = |(to, message): &(NodeId, DataMessage)| match message {
        DataMessage::Mirror { lsn, .. } if to.0 == 4 => Some(lsn.counter),
        _ => None,
    };
    sent.iter().filter_map(mirror).collect()
}

/// Numbers of the copies that it is sent.
fn copies(sent: &Sent) -> Vec<u64> {
    let copy = |(to, message): &(NodeId, DataMessage)| match message {
        DataMessage::Copy { number, .. } if to.0 == 4 => Some(*number),
        _ => None,
    };
    sent.iter().filter_map(copy).collect()
}

#[test]
fn a_learner_takes_the_place_of_a_secondary_that_a_write_waits_for() {
    let mut node = serving(in_sync(1, &[1, 2], &[]));
    let (of, base) = (term(1, 1), Lsn::opening(term(1, 1)));
    node.client_says(write(1, 1, block(0, 7)));
    node.sync();
    adopts(&mut node, in_sync(2, &[1, 2], &[4]));
    let sent = node.tick_after(Duration::from_millis(50));
    let begins = sent.iter().find_map(|(_, message)| match message {
        DataMessage::OpenLearner { base, .. } => Some(*base),
        _ => None,
    });
    assert_eq!(begins, Some(base), "the write is not committed: it has to be in the stream");
    assert_eq!(mirrored(&node.ack_of(4, base, Some(base))), [1]);
    let sent = node.answer_reads(7);
    assert_eq!(copies(&sent), [0; 0], "it would not know that this may have to be overwritten");
    let [number] = copies(&node.ack_of(4, lsn(of, 1), Some(base)))[..] else {
        panic!("the copy waits for a secondary that does not answer")
    };
    let (chunk, learner_start) = (chunk(), StartNumber(1));
    node.peer_says(4, DataMessage::CopyAck { chunk, term: of, learner_start, number });
    node.sync();
    let promoted = Change::PromoteLearner { replica: replica(4), durable: lsn(of, 1) };
    assert!(node.proposed.contains(&promoted), "{:?}", node.proposed);
    assert!(!is_done(&adopts(&mut node, in_sync(3, &[1, 2, 4], &[])), 1));
    assert!(is_done(&adopts(&mut node, in_sync(4, &[1, 4], &[])), 1));
}

/// Its disk hangs before it has the pending write, so no copy may be sent to it.
#[test]
fn a_learner_that_never_gets_the_write_is_given_up_for_another_home() {
    let mut node = serving(in_sync(1, &[1, 2], &[]));
    node.client_says(write(1, 1, block(0, 7)));
    node.sync();
    adopts(&mut node, in_sync(2, &[1, 2], &[4]));
    node.tick_after(Duration::from_millis(50));
    let base = Lsn::opening(term(1, 1));
    node.ack_of(4, base, Some(base));
    assert_eq!(copies(&node.answer_reads(7)), [0; 0]);
    for _ in 0..1_600 {
        node.peer_says(4, beat());
        node.tick_after(Duration::from_millis(50));
    }
    assert!(node.proposed.contains(&Change::RemoveLearner { replica: replica(4) }));
}

/// It had the pending write while in sync, left, and is back. An old acknowledgement may still be in flight.
#[test]
fn a_replica_that_returns_is_promoted_only_with_all_that_it_has_ever_acknowledged() {
    let mut node = serving(in_sync(1, &[1, 2, 4], &[]));
    let (of, base) = (term(1, 1), Lsn::opening(term(1, 1)));
    node.client_says(write(1, 1, block(0, 7)));
    node.sync();
    node.ack(4, lsn(of, 1));
    let left =
        ChunkConfig { stale: vec![(replica(4), Default::default())], ..in_sync(2, &[1, 2], &[]) };
    adopts(&mut node, left);
    adopts(&mut node, in_sync(3, &[1, 2], &[4]));
    node.proposed.clear();
    node.tick_after(Duration::from_millis(50));
    let history = History { last: lsn(of, 1), ..History::default() };
    node.collected(4, of, history);
    node.sync();
    node.ack_of(4, base, Some(base));
    node.sync();
    assert_eq!(node.proposed, [], "it lacks nothing but the write, which its fill has taken back");
    node.ack_of(4, lsn(of, 1), Some(base));
    node.sync();
    assert!(matches!(node.proposed[..], [Change::PromoteLearner { .. }]), "{:?}", node.proposed);
}

/// Node 3 is down, and has another ten minutes to return.
#[test]
fn another_home_is_sought_at_once_only_while_a_client_waits_for_the_secondary() {
    let searches = |request: Option<DataMessage>| {
        let mut node = serving(in_sync(1, &[1, 2, 3], &[]));
        let (peer, network, refused) = (NodeId(3), Network::Primary, false);
        node.feed(NodeInput::LinkDown { node: peer, network, refused });
        let stale = vec![(replica(3), Default::default())];
        adopts(&mut node, ChunkConfig { stale, ..in_sync(2, &[1, 2], &[]) });
        if let Some(request) = request {
            node.client_says(request);
        }
        node.proposed.clear();
        (0..80).for_each(|_| drop(node.tick_after(Duration::from_millis(50))));
        node.proposed.contains(&Change::SeekLearner)
    };
    assert!(!searches(None));
    assert!(searches(Some(write(1, 2, block(0, 7)))));
    let (id, range) = (RequestId(1), BlockRange::new(0, 1));
    assert!(searches(Some(DataMessage::Read { id, stamp: stamp(2), range })));
}
