//! Queries of which blocks have data follow the rules of a read: only committed content, and only from a confirmed
//! primary.

use crate::zone::node::{TestNode, block, chunk, config, lsn, serving, stamp, term, write};
use ashlar_node_core::NodeInput;
use ashlar_types::limit::BLOCK_STATUS_BLOCKS_MAX;
use ashlar_types::message::data::{DataMessage, Refusal};
use ashlar_types::{BlockChecksums, BlockData, BlockRange, NodeId, RequestId};
use bytes::Bytes;

fn block_status(id: u64, range: BlockRange) -> DataMessage {
    DataMessage::BlockStatus { id: RequestId(id), stamp: stamp(1), range }
}

/// The store finds data in every second block.
fn found(node: &mut TestNode) -> Vec<(NodeId, DataMessage)> {
    let mut sent = vec![];
    for (ticket, range) in std::mem::take(&mut node.reads) {
        let sums = range.blocks().map(|block| (block % 2 == 1).then_some(0)).collect();
        let content =
            Some(BlockData { range, sums: BlockChecksums::Mixed(sums), data: Bytes::new() });
        sent.extend(node.feed(NodeInput::BlocksRead { ticket, content }));
    }
    sent
}

fn confirmed(node: &mut TestNode, round: u64) -> Vec<(NodeId, DataMessage)> {
    let confirmed = DataMessage::Confirmed { chunk: chunk(), term: term(1, 1), round };
    [2, 3].into_iter().flat_map(|peer| node.peer_says(peer, confirmed.clone())).collect()
}

fn told(sent: &[(NodeId, DataMessage)]) -> Option<Vec<BlockRange>> {
    sent.iter().find_map(|(_, message)| match message {
        DataMessage::BlockStatusReply { written, .. } => Some(written.clone()),
        _ => None,
    })
}

#[test]
fn a_survey_names_the_runs_of_blocks_with_data() {
    let mut node = serving(config(1));
    node.client_says(block_status(7, BlockRange::new(0, 4)));
    let mut sent = found(&mut node);
    assert_eq!(told(&sent), None, "another may be primary by now");
    sent.extend(confirmed(&mut node, 1));
    assert_eq!(told(&sent), Some(vec![BlockRange::new(1, 1), BlockRange::new(3, 1)]));
}

#[test]
fn a_survey_waits_until_what_it_may_show_is_committed() {
    let mut node = serving(config(1));
    node.client_says(write(7, 1, block(3, 1)));
    node.client_says(block_status(8, BlockRange::new(0, 4)));
    let mut sent = found(&mut node);
    sent.extend(confirmed(&mut node, 1));
    assert_eq!(told(&sent), None, "it shows a write that may be lost");
    sent.extend(node.sync());
    for peer in [2, 3] {
        sent.extend(node.ack(peer, lsn(term(1, 1), 1)));
    }
    assert!(told(&sent).is_some());
}

#[test]
fn a_survey_of_more_than_the_limit_is_refused() {
    let mut node = serving(config(1));
    for count in [0, BLOCK_STATUS_BLOCKS_MAX + 1] {
        let sent = node.client_says(block_status(7, BlockRange::new(0, count)));
        let refusal = sent.iter().find_map(|(_, message)| match message {
            DataMessage::Refused { refusal, .. } => Some(refusal),
            _ => None,
        });
        assert_eq!(refusal, Some(&Refusal::BadRequest), "{count} blocks");
    }
}
