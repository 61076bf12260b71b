//! Every in-sync replica lets readers inspect its own content: committed content only, and rate-limited.
//!
//! Each test fails when its rule is removed.

use crate::zone::node::{
    TestNode, block, chunk, config, following, lsn, mirror, order, replica, serving, stamp, term,
    without_2_in_sync,
};
use ashlar_node_core::NodeInput;
use ashlar_types::limit::INSPECT_BLOCKS_MAX;
use ashlar_types::message::cluster::ControlDown;
use ashlar_types::message::data::{DataMessage, NotReady, Refusal, RequestFence};
use ashlar_types::{
    BlockData, BlockRange, ChunkConfig, Epoch, Generation, Lsn, NodeId, RequestId, SessionId,
};
use std::time::Duration;

type Sent = Vec<(NodeId, DataMessage)>;

const ID: RequestId = RequestId(7);

fn inspect(epoch: u64, range: BlockRange) -> DataMessage {
    let stamp =
        RequestFence { generation: Generation::READER, session: SessionId(9), ..stamp(epoch) };
    DataMessage::Inspect { id: ID, stamp, range }
}

/// Block 3, which the tests write.
const fn written() -> BlockRange {
    BlockRange::new(3, 1)
}

fn committed(at: Lsn) -> DataMessage {
    DataMessage::Committed { chunk: chunk(), epoch: Epoch(1), lsn: at }
}

/// Node 2 as a secondary with one write, which it knows to be committed.
fn settled() -> (TestNode, Lsn) {
    let (mut node, of) = following();
    let at = lsn(of, 1);
    node.peer_says(1, mirror(1, at, block(3, 7)));
    node.sync();
    node.peer_says(1, committed(at));
    (node, at)
}

fn refused(sent: &Sent) -> Option<Refusal> {
    sent.iter().find_map(|(_, message)| match message {
        DataMessage::Refused { id: ID, refusal } => Some(refusal.clone()),
        _ => None,
    })
}

fn shown(sent: &Sent) -> Option<(Lsn, BlockData)> {
    sent.iter().find_map(|(_, message)| match message {
        DataMessage::Inspected { id: ID, at, data } => Some((*at, data.clone())),
        _ => None,
    })
}

const UNCOMMITTED: Option<Refusal> = Some(Refusal::NotReady(NotReady::Uncommitted));
const QUEUE_FULL: Option<Refusal> = Some(Refusal::NotReady(NotReady::QueueFull));

#[test]
fn a_secondary_shows_what_it_has_itself_and_at_which_position() {
    let (mut node, at) = settled();
    assert_eq!(refused(&node.client_says(inspect(1, written()))), None);
    assert_eq!(shown(&node.answer_reads(7)), Some((at, block(3, 7))));
}

#[test]
fn a_primary_shows_its_own_too_once_it_is_at_rest() {
    let mut node = serving(config(1));
    assert_eq!(refused(&node.client_says(inspect(1, written()))), UNCOMMITTED);
    node.tick_after(Duration::from_millis(50));
    assert_eq!(refused(&node.client_says(inspect(1, written()))), None);
    assert_eq!(shown(&node.answer_reads(7)), Some((Lsn::opening(term(1, 1)), block(3, 7))));
}

#[test]
fn what_is_not_known_to_be_committed_is_not_shown() {
    let (mut node, of) = following();
    node.peer_says(1, mirror(1, lsn(of, 1), block(3, 7)));
    assert_eq!(refused(&node.client_says(inspect(1, written()))), UNCOMMITTED);
    assert!(node.reads.is_empty());
    node.peer_says(1, committed(lsn(of, 1)));
    assert_eq!(refused(&node.client_says(inspect(1, written()))), None);
    // The store may have read before or after this write.
    node.peer_says(1, mirror(1, lsn(of, 2), block(3, 8)));
    let sent = node.answer_reads(8);
    assert_eq!((shown(&sent), refused(&sent)), (None, UNCOMMITTED));
}

#[test]
fn a_replica_is_shown_under_its_own_configuration_alone() {
    let (mut node, _) = settled();
    let early = refused(&node.client_says(inspect(2, written())));
    assert_eq!(early, Some(Refusal::NotReady(NotReady::OpeningTerm)));
    node.feed(order(ControlDown::Configs(vec![config(2)])));
    let late = refused(&node.client_says(inspect(1, written())));
    assert_eq!(late, Some(Refusal::WrongEpoch(Box::new(config(2)))));
    assert_eq!(refused(&node.client_says(inspect(2, written()))), None);
}

#[test]
fn replicas_that_are_not_in_sync_are_not_shown() {
    for config in without_2_in_sync() {
        let (mut node, _) = settled();
        node.feed(order(ControlDown::Configs(vec![config])));
        let refusal = refused(&node.client_says(inspect(2, written())));
        assert_eq!(refusal, Some(Refusal::UnknownChunk));
    }
}

#[test]
fn attachments_and_ranges_that_are_too_long_are_refused() {
    let mut node = serving(ChunkConfig { blocks: 128, ..config(1) });
    node.tick_after(Duration::from_millis(50));
    let attached = DataMessage::Inspect { id: ID, stamp: stamp(1), range: written() };
    let long = BlockRange::new(0, INSPECT_BLOCKS_MAX + 1);
    let wrong =
        [BlockRange::new(0, 0), BlockRange::new(127, 2), BlockRange::new(u32::MAX, 1), long];
    let wrong = wrong.map(|range| inspect(1, range));
    for message in wrong.into_iter().chain([attached]) {
        assert_eq!(refused(&node.client_says(message)), Some(Refusal::BadRequest));
    }
    let longest = BlockRange::new(0, INSPECT_BLOCKS_MAX);
    assert_eq!(refused(&node.client_says(inspect(1, longest))), None);
}

#[test]
fn damage_is_told_to_whoever_asks_and_to_nobody_else() {
    let (mut node, _) = settled();
    node.client_says(inspect(1, written()));
    let (ticket, _) = node.reads.remove(0);
    let sent = node.feed(NodeInput::BlocksRead { ticket, content: None });
    assert_eq!(refused(&sent), Some(Refusal::Unreadable(written())));
    assert_eq!(sent.len(), 1, "{sent:?}");
}

#[test]
fn a_store_that_fails_meanwhile_leaves_no_request_without_an_answer() {
    let (mut node, _) = settled();
    assert_eq!(refused(&node.client_says(inspect(1, written()))), None);
    let sent = node.feed(NodeInput::StoreFailed { store: replica(2).store });
    assert_eq!(refused(&sent), Some(Refusal::UnknownChunk));
}

#[test]
fn one_read_at_a_time_and_no_more_than_the_limit_in_a_second() {
    let (mut node, _) = settled();
    assert_eq!(refused(&node.client_says(inspect(1, written()))), None);
    assert_eq!(refused(&node.client_says(inspect(1, written()))), QUEUE_FULL);
    node.answer_reads(7);
    let mut reads = 1;
    while refused(&node.client_says(inspect(1, written()))).is_none() {
        node.answer_reads(7);
        reads += 1;
    }
    // A read costs one block, plus one for each block that it finds.
    assert_eq!(reads, 512);
    node.tick_after(Duration::from_secs(1));
    assert_eq!(refused(&node.client_says(inspect(1, written()))), None);
}

#[test]
fn a_damaged_range_is_read_no_faster_than_a_whole_one() {
    let (mut node, _) = settled();
    let mut reads = 0;
    while refused(&node.client_says(inspect(1, BlockRange::new(0, 16)))).is_none() {
        let (ticket, _) = node.reads.remove(0);
        node.feed(NodeInput::BlocksRead { ticket, content: None });
        reads += 1;
    }
    // Each costs 17 blocks.
    assert_eq!(reads, 61);
}
