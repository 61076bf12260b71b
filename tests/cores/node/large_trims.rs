//! A trim may cover a whole chunk: the cost of a failover must not grow with its length.

use crate::zone::node::*;
use ashlar_node_core::{NodeInput, Record};
use ashlar_types::limit::IO_BLOCKS_MAX;
use ashlar_types::message::data::{DataMessage, History, Refusal, Uncommitted};
use ashlar_types::{
    BlockChecksums, BlockData, BlockRange, ChunkConfig, Epoch, Lsn, NodeId, StartNumber,
};
use bytes::Bytes;
use std::time::Duration;

/// 32 GiB.
const WHOLE: BlockRange = BlockRange::new(0, 1 << 23);

fn large(epoch: u64) -> ChunkConfig {
    ChunkConfig { blocks: WHOLE.count, ..config(epoch) }
}

/// The ranges that a node lists in its openings.
fn overwritten(sent: &[(NodeId, DataMessage)]) -> Option<&[BlockRange]> {
    sent.iter().find_map(|(_, message)| match message {
        DataMessage::OpenTerm { overwrite, .. } => Some(overwrite.as_slice()),
        _ => None,
    })
}

#[test]
fn a_trim_in_flight_is_one_range_and_one_write_of_the_next_term() {
    let (mut node, _) = TestNode::with(1, large(1));
    let of = term(1, 1);
    node.collected(2, of, History::default());
    // Node 3 has a trim of the whole chunk that is not known to be committed.
    let last = lsn(term(1, 0), 1);
    let uncommitted = vec![Uncommitted { lsn: last, range: WHOLE }];
    let mut sent = node.collected(3, of, History { last, uncommitted, ..History::default() });
    assert!(!sent.iter().any(|(_, m)| matches!(m, DataMessage::Fetch { .. })), "holes are known");
    sent.extend(node.sync());
    assert_eq!(overwritten(&sent), Some([WHOLE].as_slice()));
    for peer in [2, 3] {
        sent.extend(node.ack(peer, Lsn::opening(of)));
    }
    assert!(node.reads.is_empty(), "nothing is read for it");
    let writes = node.journal.iter().filter_map(|record| match record {
        Record::Write { data, .. } => Some(data.clone()),
        _ => None,
    });
    assert_eq!(writes.collect::<Vec<_>>(), [BlockData::holes(WHOLE)]);
}

/// The previous release splits a trim into frame-sized pieces in its openings.
#[test]
fn a_secondary_takes_an_opening_that_names_a_trim_piece_by_piece() {
    let (mut node, _) = TestNode::with(2, large(1));
    let of = term(1, 1);
    let open = |term, overwrite| DataMessage::OpenTerm {
        chunk: chunk(),
        epoch: Epoch(1),
        term,
        base: Lsn::ZERO,
        overwrite,
    };
    node.peer_says(1, DataMessage::Collect { config: Box::new(large(1)), term: of });
    node.sync();
    node.peer_says(1, open(of, vec![]));
    node.sync();
    node.peer_says(1, mirror(1, lsn(of, 1), BlockData::holes(WHOLE)));
    let later = term(1, 2);
    node.peer_says(1, DataMessage::Collect { config: Box::new(large(1)), term: later });
    let mut pieces: Vec<BlockRange> = WHOLE.pieces(IO_BLOCKS_MAX).collect();
    let missing = pieces.remove(77);
    let refused = node.peer_says(1, open(later, pieces.clone()));
    assert!(refusal(&refused).is_some(), "one piece would stay different");
    pieces.push(missing);
    assert!(refusal(&node.peer_says(1, open(later, pieces))).is_none());
}

/// The trim was committed, but the primary died before it told this replica.
#[test]
fn a_secondary_needs_no_overwriting_of_what_its_opening_knows_to_be_committed() {
    let (mut node, _) = TestNode::with(2, large(1));
    let of = term(1, 1);
    let open = |term, base| DataMessage::OpenTerm {
        chunk: chunk(),
        epoch: Epoch(1),
        term,
        base,
        overwrite: vec![],
    };
    node.peer_says(1, DataMessage::Collect { config: Box::new(large(1)), term: of });
    node.sync();
    node.peer_says(1, open(of, Lsn::ZERO));
    node.sync();
    node.peer_says(1, mirror(1, lsn(of, 1), BlockData::holes(WHOLE)));
    let later = term(1, 2);
    node.peer_says(1, DataMessage::Collect { config: Box::new(large(1)), term: later });
    assert!(refusal(&node.peer_says(1, open(later, Lsn::ZERO))).is_some());
    assert!(refusal(&node.peer_says(1, open(later, lsn(of, 1)))).is_none());
}

#[test]
fn a_learner_remembers_a_trim_as_one_write() {
    let learning = ChunkConfig {
        in_sync: vec![replica(1), replica(3)],
        learners: vec![replica(2)],
        ..large(1)
    };
    let (mut node, _) = TestNode::with(2, learning.clone());
    let base = Lsn::opening(term(1, 1));
    let learner_start = StartNumber(1);
    let config = Box::new(learning);
    node.peer_says(1, DataMessage::OpenLearner { config, base, learner_start });
    node.peer_says(1, mirror(1, lsn(term(1, 1), 1), BlockData::holes(WHOLE)));
    node.peer_says(1, mirror(1, lsn(term(1, 1), 2), block(9, 1)));
    // A copy that was read before both changes nothing.
    let before = node.journal.len();
    let data = BlockData::holes(WHOLE);
    let (epoch, number) = (Epoch(1), 1);
    let copy =
        DataMessage::Copy { chunk: chunk(), epoch, read_at: base, learner_start, number, data };
    node.peer_says(1, copy);
    assert_eq!(node.journal.len(), before);
}

#[test]
fn only_holes_may_be_longer_than_a_frame() {
    let mut node = serving(large(1));
    let range = BlockRange::new(0, IO_BLOCKS_MAX + 1);
    let mut sums = vec![None; range.count as usize];
    sums[0] = Some(1);
    let data = Bytes::from(vec![1; ashlar_types::BLOCK_SIZE]);
    let sent =
        node.client_says(write(1, 1, BlockData { range, sums: BlockChecksums::Mixed(sums), data }));
    let refused = |(_, message): &(NodeId, DataMessage)| {
        matches!(message, DataMessage::Refused { refusal: Refusal::BadRequest, .. })
    };
    assert!(sent.iter().any(refused), "{sent:?}");
    node.tick_after(Duration::from_millis(50));
    let sent = node.client_says(write(2, 1, BlockData::holes(range)));
    assert!(!sent.iter().any(refused));
}

/// Checks the reads for node 1's fill of node 3; the store finds only holes.
#[test]
fn a_chunk_without_data_is_filled_by_a_few_copies_however_long_it_is() {
    let learners = |epoch| ChunkConfig {
        in_sync: vec![replica(1), replica(2)],
        learners: vec![replica(3)],
        ..large(epoch)
    };
    let mut node = serving(learners(1));
    node.tick_after(Duration::from_millis(250));
    let base = node.core.durable(chunk()).unwrap().last;
    node.ack_of(3, base, Some(base));
    let (mut copies, mut blocks) = (0, 0);
    while node.proposed.is_empty() {
        assert!(copies < 40, "{copies} copies for {blocks} blocks");
        let reads = std::mem::take(&mut node.reads);
        let mut sent: Vec<_> = reads
            .into_iter()
            .flat_map(|(ticket, range)| {
                let content = Some(BlockData::holes(range));
                node.feed(NodeInput::BlocksRead { ticket, content })
            })
            .collect();
        sent.extend(node.sync());
        for (_, message) in sent {
            let DataMessage::Copy { number, data, .. } = message else { continue };
            (copies, blocks) = (copies + 1, blocks + data.range.count);
            let (chunk, learner_start) = (chunk(), StartNumber(1));
            let done = DataMessage::CopyAck { chunk, term: term(1, 1), learner_start, number };
            node.peer_says(3, done);
            node.sync();
        }
    }
    assert_eq!(blocks, WHOLE.count);
}
