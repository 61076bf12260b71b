//! The messages that open terms. After a node starts, tens of thousands of chunks do so at once.

use crate::zone::node::*;
use ashlar_node_core::durable::DurableState;
use ashlar_node_core::{NodeInput, NodeTiming, Record};
use ashlar_types::message::cluster::ReplicaState;
use ashlar_types::message::data::{DataMessage, History, RequestFence};
use ashlar_types::{ChunkConfig, ChunkId, ChunkIndex, Lsn, NodeId, RequestId, StartNumber};
use std::time::Duration;

type Sent = Vec<(NodeId, DataMessage)>;

fn openings(sent: Sent) -> usize {
    sent.iter().filter(|(_, message)| matches!(message, DataMessage::OpenTerm { .. })).count()
}

#[test]
fn an_opening_is_sent_again_only_if_its_answer_is_overdue() {
    let (mut node, _) = TestNode::with(1, config(1));
    for peer in [2, 3] {
        node.collected(peer, term(1, 1), History::default());
    }
    assert_eq!(openings(node.sync()), 2);
    assert_eq!(openings(node.tick_after(Duration::from_millis(150))), 0, "it is on its way");
    assert_eq!(openings(node.tick_after(Duration::from_millis(50))), 2);
}

/// A primary that has just started sends its query before the others have connected to it.
#[test]
fn a_secondary_says_again_what_it_has_over_a_new_connection_until_the_term_is_open() {
    let answers = |sent: Sent| {
        sent.iter().filter(|(_, message)| matches!(message, DataMessage::Collected { .. })).count()
    };
    let (mut node, _) = TestNode::with(2, config(1));
    let collect = DataMessage::Collect { config: Box::new(config(1)), term: term(1, 1) };
    node.peer_says(1, collect);
    assert_eq!(answers(node.sync()), 1);
    assert_eq!(answers(node.link_up(3, 1)), 0, "it is not the primary");
    assert_eq!(answers(node.link_up(1, 1)), 1);
    let (mut node, _) = following();
    assert_eq!(answers(node.link_up(1, 1)), 0);
}

/// Chunks of a starting node, and how many of them may query at a time.
const CHUNKS: u32 = 60;
const AT_ONCE: usize = 3;
/// Time from a query to its answer.
const TURN: Duration = Duration::from_millis(60);

fn nth(index: u32) -> ChunkId {
    ChunkId { index: ChunkIndex(index), ..chunk() }
}

/// A freshly started primary of many chunks, connected to nodes 2 and 3. Some chunks have a replica on node 4, which is
/// down, instead of node 3. Returns the messages sent to the others.
fn started(is_with_4: fn(u32) -> bool) -> (TestNode, Sent) {
    TIMING.set(Some(NodeTiming { openings_max: AT_ONCE, ..NodeTiming::default() }));
    let mut found = DurableState::default();
    let (before, base) = (term(1, 1), Lsn::ZERO);
    for index in 0..CHUNKS {
        let chunk = nth(index);
        let other = if is_with_4(index) { replica(4) } else { replica(3) };
        let in_sync = vec![replica(1), replica(2), other];
        let config = ChunkConfig { chunk, in_sync, ..config(1) };
        found.apply(&Record::Adopt { replica: replica(1), config });
        found.apply(&Record::OpenTerm { chunk, term: before, base, overwrite: vec![] });
        found.apply(&Record::Committed { chunk, lsn: Lsn::opening(before) });
    }
    let (mut node, _) = TestNode::new(1, 2, found);
    node.sync();
    let mut sent = node.link_up(2, 1);
    sent.extend(node.link_up(3, 1));
    sent.extend(node.feed(NodeInput::BatchEnd));
    (node, sent)
}

/// What another node answers while a term is opened.
fn answer(message: &DataMessage) -> Option<DataMessage> {
    match message {
        DataMessage::Collect { config, term: of } => {
            let last = Lsn::opening(term(1, 1));
            let history = History { last, committed: last, uncommitted: vec![] };
            let (chunk, epoch, term) = (config.chunk, config.epoch, *of);
            Some(DataMessage::Collected { chunk, epoch, term, history })
        }
        DataMessage::OpenTerm { chunk, epoch, term, .. } => {
            let (chunk, epoch, lsn) = (*chunk, *epoch, Lsn::opening(*term));
            Some(DataMessage::MirrorAck { chunk, epoch, lsn, start: StartNumber(1), fill: None })
        }
        _other => None,
    }
}

/// Node 2 answers everything. Node 3 is busy: it answers a few messages now and the rest later. `asked` holds the
/// unanswered ones.
fn pass_turn(node: &mut TestNode, asked: &mut Sent) {
    let mut sent = node.tick_after(TURN);
    let (mut answered_by_3, mut later) = (0, vec![]);
    for (peer, message) in asked.drain(..) {
        let Some(answer) = answer(&message) else { continue };
        match peer.0 {
            2 => sent.extend(node.peer_says(2, answer)),
            3 if answered_by_3 < AT_ONCE => {
                answered_by_3 += 1;
                sent.extend(node.peer_says(3, answer));
            }
            3 => later.push((peer, message)),
            _away => {}
        }
    }
    for peer in [2, 3] {
        sent.extend(node.peer_says(peer, beat()));
    }
    sent.extend(node.sync());
    sent.extend(node.feed(NodeInput::BatchEnd));
    later.extend(sent);
    *asked = later;
}

/// The chunks that the node serves.
fn served(node: &TestNode) -> Vec<ChunkId> {
    let serving = node.core.reports().filter(|report| report.state == ReplicaState::Serving);
    serving.map(|report| report.chunk).collect()
}

/// Chunks that await an answer from node 3.
fn waiting(asked: &[(NodeId, DataMessage)]) -> usize {
    let is_question = |(node, message): &&(NodeId, DataMessage)| {
        *node == NodeId(3) && matches!(message, DataMessage::Collect { .. })
    };
    asked.iter().filter(is_question).count()
}

/// If all queried at once, the last ones would wait for more than 1.5 s, and node 3 would seem slow.
#[test]
fn few_chunks_ask_at_a_time_and_nobody_seems_slow_because_there_are_many() {
    let (mut node, mut asked) = started(|_| false);
    let (began, mut questions) = (node.now, 0);
    while served(&node).len() < CHUNKS as usize {
        let now = waiting(&asked);
        assert!(now <= AT_ONCE, "{now} ask at the same time");
        questions += now;
        pass_turn(&mut node, &mut asked);
        assert!(node.now.since(began) < TURN * 2 * CHUNKS, "they do not go on");
    }
    assert_eq!(questions, CHUNKS as usize, "each asks once");
    assert!(node.now.since(began) > Duration::from_secs(2), "too fast to show anything");
    assert_eq!(node.proposed, []);
}

#[test]
fn a_chunk_that_a_client_asks_for_waits_for_no_turn() {
    let (mut node, _) = started(|_| false);
    let wanted = nth(CHUNKS - 1);
    let (id, stamp) = (RequestId(1), RequestFence { chunk: wanted, ..stamp(1) });
    let mut asked = node.client_says(DataMessage::Write { id, stamp, data: block(0, 1) });
    for _ in 0..2 {
        pass_turn(&mut node, &mut asked);
    }
    assert_eq!(served(&node), [wanted]);
}

#[test]
fn chunks_that_wait_for_a_node_that_is_away_hold_up_no_others() {
    let is_with_4 = |index: u32| index.is_multiple_of(2);
    let (mut node, mut asked) = started(is_with_4);
    for _ in 0..CHUNKS {
        pass_turn(&mut node, &mut asked);
    }
    let others = (0..CHUNKS).filter(|index| !is_with_4(*index));
    assert_eq!(served(&node), others.map(nth).collect::<Vec<_>>());
}
