//! A read through layers, for which the store may answer with the blocks of a lower layer.

use crate::zone::node::*;
use ashlar_node_core::{Alarm, NodeInput, ReadTicket, Record};
use ashlar_types::layers::{ChunkLayout, Lanes, LayerTable, assemble};
use ashlar_types::message::data::DataMessage;
use ashlar_types::message::layers::{LayerOrder, LayerStep};
use ashlar_types::{BlockData, BlockRange, ChunkConfig, RequestId};
use std::time::Duration;

const LANES: Lanes = Lanes { visible: 8_192 };
const BLOCK: BlockRange = BlockRange::new(3, 1);

/// Lane 0 is snapshot 2, and lane 1 the head.
fn table() -> LayerTable {
    LayerTable::read(&[], false).unwrap().frozen(2, Some(0)).unwrap()
}

/// Answers reads from a store that has only its table. Those of the second half of the head stay unanswered.
fn answer_with_holes(node: &mut TestNode) -> Sent {
    let mut sent = Sent::new();
    let second_half = LANES.in_lane(1, BlockRange::new(4_096, 4_096));
    while let Some((ticket, range)) = node.reads.pop().filter(|(_, range)| *range != second_half) {
        let table = BlockData { data: table().block().into(), ..block(LANES.table().first, 0) };
        let stored = Vec::from_iter(range.overlaps(table.range).then_some(table));
        sent.extend(answer(node, ticket, Some(assemble(range, stored))));
    }
    sent
}

fn answer(node: &mut TestNode, ticket: ReadTicket, content: Option<BlockData>) -> Sent {
    let sent = node.feed(NodeInput::BlocksRead { ticket, content });
    confirm(node, sent)
}

/// Makes all writes so far durable on all replicas.
fn commit(node: &mut TestNode) -> Sent {
    let last = node.core.durable(chunk()).unwrap().last;
    let sent = [node.sync(), node.ack(2, last), node.ack(3, last)].concat();
    confirm(node, sent)
}

/// The secondaries answer each question whether node 1 is still the primary. Returns the other messages.
fn confirm(node: &mut TestNode, mut sent: Sent) -> Sent {
    let mut others = Sent::new();
    sent.extend(node.feed(NodeInput::BatchEnd));
    while let Some((peer, message)) = sent.pop() {
        let DataMessage::Confirm { chunk, term, round, .. } = message else {
            others.push((peer, message));
            continue;
        };
        sent.extend(node.peer_says(peer.0, DataMessage::Confirmed { chunk, term, round }));
        sent.extend(node.feed(NodeInput::BatchEnd));
    }
    others
}

fn read(node: &mut TestNode, id: u64) {
    let sent =
        node.client_says(DataMessage::Read { id: RequestId(id), stamp: stamp(1), range: BLOCK });
    confirm(node, sent);
}

fn answer_of(sent: &Sent, wanted: u64) -> Option<&BlockData> {
    sent.iter().find_map(|(_, message)| match message {
        DataMessage::ReadDone { id, data } if id.0 == wanted => Some(data),
        _ => None,
    })
}

/// A primary that has loaded the table and the mask.
fn layered() -> TestNode {
    let mut node =
        serving(ChunkConfig { blocks: ChunkLayout::Layered(LANES).encode(), ..config(1) });
    read(&mut node, 1);
    assert_eq!(answer_of(&answer_with_holes(&mut node), 1), Some(&BlockData::holes(BLOCK)));
    node
}

#[test]
fn a_write_to_a_lower_layer_is_not_read_before_it_is_committed() {
    let mut node = layered();
    // While the head is merged into its parent, writes to the part that is merged go to the parent's lane.
    let step = LayerStep::Keep { names: Vec::new(), upto: 2 };
    let (volume, chunks) = (chunk().volume, vec![chunk().index]);
    node.feed(NodeInput::Layers(LayerOrder { volume, chunks, round: (1, 1), step }));
    commit(&mut node);
    let sent = node.tick_after(Duration::from_millis(50));
    confirm(&mut node, sent);
    answer_with_holes(&mut node);
    node.client_says(write(2, 1, block(3, 7)));
    answer_with_holes(&mut node);
    assert!(matches!(node.journal.last(), Some(Record::Write { data, .. }) if data.range == BLOCK));

    read(&mut node, 3);
    let (ticket, top) = node.reads.pop().unwrap();
    assert_eq!(top, LANES.in_lane(1, BLOCK));
    assert_eq!(answer_of(&answer(&mut node, ticket, Some(block(3, 7))), 3), None);
    assert_eq!(answer_of(&commit(&mut node), 3), Some(&block(3, 7)));
}

#[test]
fn after_a_failed_read_through_layers_only_the_damaged_layer_is_repaired() {
    let mut node = layered();
    read(&mut node, 2);
    let mut asked = Vec::new();
    // The head's lane has a hole, and the block of the lane below is damaged.
    for content in [None, Some(BlockData::holes(LANES.in_lane(1, BLOCK))), None] {
        assert_eq!(node.alarms, []);
        let (ticket, range) = node.reads.pop().unwrap();
        asked.push(range);
        answer(&mut node, ticket, content);
    }
    assert_eq!(asked, [1, 1, 0].map(|lane| LANES.in_lane(lane, BLOCK)));
    assert_eq!(node.alarms, [Alarm::Unreadable { chunk: chunk(), range: BLOCK }]);
}
