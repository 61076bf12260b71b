//! A disk read may outlast two elections. It returns the content from when it was issued, which the same process must
//! not use when it is primary again.

use crate::zone::node::*;
use ashlar_node_core::NodeInput;
use ashlar_types::message::cluster::{ControlDown, ReplicaState};
use ashlar_types::message::data::{DataMessage, History};
use ashlar_types::{
    BlockRange, ChunkConfig, Epoch, Incarnation, Lsn, NodeId, ReplicaId, RequestId,
};
use std::time::Duration;

fn read(id: u64, epoch: u64, at: u32) -> DataMessage {
    DataMessage::Read { id: RequestId(id), stamp: stamp(epoch), range: BlockRange::new(at, 1) }
}

/// Node 1 serves, briefly follows node 2, and serves again, all in one process. `learner` adds a learner.
fn away_and_back(node: &mut TestNode, of_two: u64, learners: Vec<ReplicaId>) {
    let elected = ChunkConfig {
        primary: replica(2),
        elected: Epoch(of_two),
        learners: learners.clone(),
        ..config(of_two)
    };
    node.feed(order(ControlDown::Configs(vec![elected.clone()])));
    node.sync();
    assert_eq!(node.state(), ReplicaState::Following);
    let t2 = term(of_two, 1);
    node.peer_says(2, DataMessage::Collect { config: Box::new(elected), term: t2 });
    node.sync();
    node.tick_after(Duration::from_secs(1));
    let before = node.core.durable(chunk()).unwrap().last;
    node.peer_says(
        2,
        DataMessage::OpenTerm {
            chunk: chunk(),
            epoch: Epoch(of_two),
            term: t2,
            base: before,
            overwrite: vec![],
        },
    );
    node.sync();
    // Node 2 gets another write acknowledged: block 3 now holds 9.
    node.peer_says(2, mirror(of_two, lsn(t2, 1), block(3, 9)));
    assert_eq!(acked(&node.sync()), Some(lsn(t2, 1)));
    let told = DataMessage::Committed { chunk: chunk(), epoch: Epoch(of_two), lsn: lsn(t2, 1) };
    node.peer_says(2, told);
    // Node 1 is elected again.
    let again = ChunkConfig { elected: Epoch(of_two + 1), learners, ..config(of_two + 1) };
    node.feed(order(ControlDown::Configs(vec![again])));
    node.sync();
    node.tick_after(Duration::from_secs(1));
    let t3 = term(of_two + 1, 1);
    let history = History { last: lsn(t2, 1), committed: lsn(t2, 1), uncommitted: vec![] };
    for peer in [2, 3] {
        node.collected(peer, t3, history.clone());
    }
    node.sync();
    for peer in [2, 3] {
        node.ack(peer, Lsn::opening(t3));
    }
    assert_eq!(node.state(), ReplicaState::Serving);
}

/// A primary whose first write, of block 3, is done.
fn block_3_written() -> TestNode {
    let mut node = serving(config(1));
    let t1 = term(1, 1);
    node.client_says(write(1, 1, block(3, 7)));
    node.sync();
    node.ack(2, lsn(t1, 1));
    assert!(is_done(&node.ack(3, lsn(t1, 1)), 1));
    node.tick_after(Duration::from_millis(50));
    node
}

#[test]
fn a_read_of_an_earlier_primaryship_is_not_shown_to_a_client() {
    let mut node = block_3_written();
    // The disk is slow to complete this read.
    node.client_says(read(2, 1, 3));
    let late = std::mem::take(&mut node.reads);
    assert_eq!(late.len(), 1);
    away_and_back(&mut node, 2, vec![]);
    let mut sent = node.client_says(read(5, 3, 3));
    // The content from when the read was issued.
    let content = Some(block(3, 7));
    sent.extend(node.feed(NodeInput::BlocksRead { ticket: late[0].0, content }));
    for peer in [2, 3] {
        let message = DataMessage::Confirmed { chunk: chunk(), term: term(3, 1), round: 1 };
        sent.extend(node.peer_says(peer, message));
    }
    let stale = sent.iter().find_map(|(_, message)| match message {
        DataMessage::ReadDone { id: RequestId(5), data } => Some(data.data[0]),
        _ => None,
    });
    assert_eq!(stale, None, "block 3 was acknowledged as 9, and is shown as it was before");
}

#[test]
fn a_copy_read_in_an_earlier_primaryship_does_not_reach_a_learner() {
    let learner = ReplicaId { incarnation: Incarnation(2), ..replica(4) };
    let with = ChunkConfig { learners: vec![learner], copies_wanted: 4, ..config(1) };
    let mut node = serving(with);
    let t1 = term(1, 1);
    node.client_says(write(1, 1, block(3, 7)));
    node.sync();
    node.ack(2, lsn(t1, 1));
    node.ack(3, lsn(t1, 1));
    node.tick_after(Duration::from_millis(50));
    node.ack_of(4, lsn(t1, 1), Some(Lsn::opening(t1)));
    node.ack_of(4, lsn(t1, 0), Some(Lsn::opening(t1)));
    let late = std::mem::take(&mut node.reads);
    assert!(!late.is_empty(), "the fill reads");
    away_and_back(&mut node, 2, vec![learner]);
    node.tick_after(Duration::from_millis(50));
    node.ack_of(4, Lsn::opening(term(3, 1)), Some(Lsn::opening(term(3, 1))));
    let content = ashlar_types::BlockData {
        range: late[0].1,
        sums: ashlar_types::BlockChecksums::Mixed(
            late[0].1.blocks().map(|b| (b == 3).then_some(7)).collect(),
        ),
        data: bytes::Bytes::from(vec![7_u8; 4096]),
    };
    let sent = node.feed(NodeInput::BlocksRead { ticket: late[0].0, content: Some(content) });
    let copied = sent.iter().find_map(|(to, message)| match message {
        DataMessage::Copy { data, .. } if *to == NodeId(4) => Some(data.data[0]),
        _ => None,
    });
    assert_eq!(copied, None, "the learner is given what block 3 was before");
}

#[test]
fn a_repair_read_in_an_earlier_primaryship_undoes_no_write() {
    use ashlar_types::message::data::PeerRefusal;
    let mut node = block_3_written();
    let damaged = |at| DataMessage::PeerRefused {
        chunk: chunk(),
        refusal: PeerRefusal::Damaged(BlockRange::new(at, 1)),
    };
    // The scrub of node 2 finds block 3 damaged; the local disk is slow.
    node.peer_says(2, damaged(3));
    let late = std::mem::take(&mut node.reads);
    assert_eq!(late.len(), 1);
    away_and_back(&mut node, 2, vec![]);
    node.reads.clear();
    // The scrub of node 3 finds block 5.
    node.peer_says(3, damaged(5));
    let sent = node.feed(NodeInput::BlocksRead { ticket: late[0].0, content: Some(block(3, 7)) });
    let undone = sent.iter().find_map(|(to, message)| match message {
        DataMessage::Mirror { data, lsn, .. } => Some((*to, data.range, data.data[0], *lsn)),
        _ => None,
    });
    assert_eq!(undone, None, "block 3 was acknowledged as 9, and is written anew as 7, everywhere");
}

#[test]
fn without_a_lease_a_read_is_answered_when_its_content_comes_after_the_confirmations() {
    let mut node = serving(config(1));
    for (to, question) in node.client_says(read(1, 1, 0)) {
        let DataMessage::Confirm { chunk, term, round, .. } = question else { continue };
        assert_eq!(node.peer_says(to.0, DataMessage::Confirmed { chunk, term, round }), []);
    }
    let sent = node.answer_reads(7);
    assert!(matches!(sent.as_slice(), [(_, DataMessage::ReadDone { .. })]), "{sent:?}");
}
