//! Fills of learners with reordered messages and restarts in the middle: cases found by `tools/model/`. Each test fails when
//! its rule is removed.

use crate::zone::node::{
    TestNode, beat, block, chunk, config, lsn, mirror, order, refusal, replica, serving, term,
    write,
};
use ashlar_node_core::{NodeInput, NodeTiming, Record};
use ashlar_types::message::cluster::{Change, ControlDown};
use ashlar_types::message::data::{DataMessage, PeerRefusal};
use ashlar_types::{
    BlockChecksums, BlockData, BlockRange, ChunkConfig, ChunkId, ChunkIndex, Epoch, Incarnation,
    Lsn, NodeId, ReplicaId, StartNumber,
};
use bytes::Bytes;
use std::time::Duration;

type Sent = Vec<(NodeId, DataMessage)>;

/// Only node 1 is in sync, and node 4 is being filled. The chunk has one block, so one copy completes the fill.
pub(super) fn one_block() -> ChunkConfig {
    ChunkConfig {
        blocks: 1,
        in_sync: vec![replica(1)],
        learners: vec![replica(4)],
        copies_min: 1,
        ..config(2)
    }
}

/// Delivers messages to a node; returns its answers, including those after its group commit.
pub(super) fn relay(sent: Sent, from: u32, to: &mut TestNode) -> Sent {
    let name = to.number;
    let mut answers = vec![];
    for (_, message) in sent.into_iter().filter(|(node, _)| node.0 == name) {
        answers.extend(to.peer_says(from, message));
    }
    answers.extend(to.sync());
    answers
}

fn opens_a_fill(sent: &Sent) -> bool {
    sent.iter().any(|(_, message)| matches!(message, DataMessage::OpenLearner { .. }))
}

/// First byte of the one block, as the journal leaves it.
fn content(node: &TestNode) -> Option<u8> {
    node.journal.iter().rev().find_map(|record| match record {
        Record::Write { data, .. } | Record::Fill { data, .. } => {
            Some(data.data.first().copied().unwrap_or_default())
        }
        _ => None,
    })
}

/// A primary whose learner receives the first write during its fill and restarts. Also returns the state that the
/// learner reports when asked.
fn learner_restarts_with_one_write() -> (TestNode, TestNode, Sent) {
    let mut primary = serving(one_block());
    let (mut learner, _) = TestNode::with(4, one_block());
    let again = primary.tick_after(Duration::from_millis(600));
    assert!(opens_a_fill(&again), "the opening is sent again");
    let answers = relay(again, 1, &mut learner);
    relay(answers, 4, &mut primary);
    primary.reads.clear();
    let mirrors = primary.client_says(write(1, 2, block(0, 1)));
    let answers = relay(mirrors, 1, &mut learner);
    relay(answers, 4, &mut primary);
    let (mut learner, _) = TestNode::new(4, 2, learner.crash());
    primary.link_up(4, 2);
    primary.sync();
    let asked = primary.tick_after(Duration::from_millis(50));
    assert!(!opens_a_fill(&asked), "what it has is asked first");
    let history = relay(asked, 1, &mut learner);
    (primary, learner, history)
}

#[test]
fn a_write_that_overtakes_the_opening_of_a_fill_is_not_lost() {
    let (mut primary, mut learner, history) = learner_restarts_with_one_write();
    // Another chunk keeps the journal busy, so mirrors overtake messages that wait for it.
    let other = ChunkId { index: ChunkIndex(1), ..chunk() };
    let elsewhere = ChunkConfig { chunk: other, primary: replica(2), ..config(1) };
    primary.feed(order(ControlDown::Configs(vec![elsewhere])));
    for (_, message) in history.into_iter().filter(|(node, _)| node.0 == 1) {
        primary.peer_says(4, message);
    }
    assert!(!opens_a_fill(&primary.tick_after(Duration::from_millis(50))), "it waits");
    // The learner reports its state again, before it has heard of the fill.
    let mut to_primary = learner.link_up(1, 1);
    to_primary.extend(learner.sync());
    let mut late = vec![];
    for (_, message) in to_primary.into_iter().filter(|(node, _)| node.0 == 1) {
        late.extend(primary.peer_says(4, message));
    }
    late.extend(primary.answer_reads(1));
    let mirrors = primary.client_says(write(2, 2, block(0, 2)));
    let early = relay(mirrors, 1, &mut learner);
    for (_, message) in early.into_iter().filter(|(node, _)| node.0 == 1) {
        primary.peer_says(4, message);
    }
    let opening = primary.sync();
    assert!(opens_a_fill(&opening));
    let mut to_primary = relay(opening, 1, &mut learner);
    to_primary.extend(relay(late, 1, &mut learner));
    for _ in 0..8 {
        let mut to_learner = relay(to_primary, 4, &mut primary);
        to_learner.extend(primary.answer_reads(2));
        to_learner.extend(primary.tick_after(Duration::from_millis(100)));
        to_primary = relay(to_learner, 1, &mut learner);
    }
    let promoted = |change: &Change| matches!(change, Change::PromoteLearner { .. });
    assert!(primary.proposed.iter().any(promoted), "the fill ends");
    assert_eq!(content(&learner), Some(2), "promoted without the second write");
}

fn open_learner(base: Lsn) -> DataMessage {
    let config = Box::new(one_block());
    DataMessage::OpenLearner { config, base, learner_start: StartNumber(1) }
}

/// A learner whose fill began at position 2, with the write after it.
fn learner_from_two() -> TestNode {
    let of = term(1, 1);
    let (mut learner, _) = TestNode::with(4, one_block());
    learner.peer_says(1, open_learner(lsn(of, 2)));
    learner.peer_says(1, mirror(2, lsn(of, 3), block(0, 3)));
    learner.sync();
    learner
}

#[test]
fn an_older_opening_that_arrives_late_does_not_take_a_learner_back() {
    let mut learner = learner_from_two();
    learner.peer_says(1, open_learner(lsn(term(1, 1), 1)));
    learner.sync();
    assert_eq!(learner.core.durable(chunk()).unwrap().last, lsn(term(1, 1), 3));
}

#[test]
fn a_copy_read_before_the_fill_began_is_refused() {
    let of = term(1, 1);
    let (mut learner, _) = TestNode::with(4, one_block());
    learner.peer_says(1, open_learner(lsn(of, 2)));
    learner.sync();
    let copy = |read_at| DataMessage::Copy {
        chunk: chunk(),
        epoch: Epoch(2),
        read_at,
        learner_start: StartNumber(1),
        number: 1,
        data: block(0, 1),
    };
    let sent = learner.peer_says(1, copy(lsn(of, 1)));
    assert!(matches!(refusal(&sent), Some(PeerRefusal::Gap(_))));
    assert_eq!(content(&learner), None, "a write in between may not have come here");
    learner.peer_says(1, copy(lsn(of, 2)));
    assert_eq!(content(&learner), Some(1));
}

/// Numbers of the copies among what was sent.
fn copies(sent: &Sent) -> Vec<u64> {
    let number = |message: &DataMessage| match message {
        DataMessage::Copy { number, data, .. } => {
            assert_eq!(data.range, BlockRange::new(0, 1));
            Some(*number)
        }
        _ => None,
    };
    sent.iter().filter_map(|(_, message)| number(message)).collect()
}

#[test]
fn an_answer_to_a_copy_of_an_earlier_fill_ends_none_of_the_next() {
    let mut primary = serving(one_block());
    let base = Lsn::opening(term(1, 1));
    primary.ack_of(4, base, Some(base));
    let first = copies(&primary.answer_reads(1));
    assert_eq!(first.len(), 1);
    // The learner is dropped and added again, with the same process, term and base.
    let without = ChunkConfig {
        learners: vec![],
        stale: vec![(replica(4), Default::default())],
        ..ChunkConfig { epoch: Epoch(3), ..one_block() }
    };
    let again = ChunkConfig { epoch: Epoch(4), ..one_block() };
    primary.feed(order(ControlDown::Configs(vec![without])));
    primary.feed(order(ControlDown::Configs(vec![again])));
    primary.tick_after(Duration::from_millis(50));
    primary.sync();
    primary.ack_of(4, base, Some(base));
    let second = copies(&primary.answer_reads(1));
    assert_eq!(second.len(), 1);
    for number in [&first, &second] {
        let before = primary.journal.len();
        primary.peer_says(
            4,
            DataMessage::CopyAck {
                chunk: chunk(),
                term: term(1, 1),
                learner_start: StartNumber(1),
                number: number[0],
            },
        );
        let proposed = primary.journal[before..]
            .iter()
            .any(|record| matches!(record, Record::ProposePromotion { .. }));
        assert_eq!(proposed, number == &second, "only its own copy completes a fill");
    }
}

#[test]
fn an_acknowledgement_from_outside_the_fill_does_not_open_it() {
    let mut primary = serving(one_block());
    let base = Lsn::opening(term(1, 1));
    primary.ack_of(4, base, None);
    assert!(primary.reads.is_empty(), "it may not have heard of the fill");
    let mirrored = |sent: &Sent| sent.iter().any(|(_, m)| matches!(m, DataMessage::Mirror { .. }));
    assert!(!mirrored(&primary.client_says(write(1, 2, block(0, 1)))));
    primary.ack_of(4, base, Some(base));
    assert!(!primary.reads.is_empty());
}

/// Seed 61548 of the simulation: the node answered so late that its former replica had been erased and the next one was
/// about to be filled from the same base.
#[test]
fn an_acknowledgement_of_a_former_replica_on_the_node_does_not_open_the_fill_of_the_next() {
    let mut primary = serving(one_block());
    let base = Lsn::opening(term(1, 1));
    let next = ReplicaId { incarnation: Incarnation(4), ..replica(4) };
    let without = ChunkConfig { epoch: Epoch(3), learners: vec![], ..one_block() };
    let again = ChunkConfig { epoch: Epoch(4), learners: vec![next], ..one_block() };
    primary.feed(order(ControlDown::Configs(vec![without, again])));
    primary.sync();
    assert!(opens_a_fill(&primary.tick_after(Duration::from_millis(50))));
    let acknowledged_under = |epoch| {
        let (lsn, start, fill) = (base, StartNumber(1), Some(base));
        DataMessage::MirrorAck { chunk: chunk(), epoch, lsn, start, fill }
    };
    primary.peer_says(4, acknowledged_under(Epoch(2)));
    assert!(primary.reads.is_empty(), "nothing is copied to who may not have heard of the fill");
    assert!(opens_a_fill(&primary.tick_after(Duration::from_millis(600))), "it is told again");
    primary.peer_says(4, acknowledged_under(Epoch(4)));
    assert!(!primary.reads.is_empty());
}

/// A chunk with another index, being filled like [`one_block`].
fn another(index: u32) -> ChunkConfig {
    ChunkConfig { chunk: ChunkId { index: ChunkIndex(index), ..chunk() }, ..one_block() }
}

#[test]
fn a_primary_that_is_erased_in_the_middle_of_a_fill_leaves_its_place_to_others() {
    let fills = u32::try_from(NodeTiming::default().fills_max).unwrap();
    // Large enough to count against the limit on concurrent fills.
    let another = |index| ChunkConfig { blocks: 1_024, ..another(index) };
    let (mut node, _) = TestNode::with(1, another(0));
    let chunks: Vec<_> = (0..fills).map(another).collect();
    node.feed(order(ControlDown::Configs(chunks.clone())));
    node.sync();
    let last = order(ControlDown::Configs(vec![another(fills)]));
    node.feed(last);
    let waits = node.sync();
    assert!(!opens_a_fill(&waits), "as many fills as the node may have");
    let orders = chunks.iter().map(|config| (config.chunk, replica(1))).collect();
    node.feed(order(ControlDown::Erase(orders)));
    node.sync();
    assert!(opens_a_fill(&node.tick_after(Duration::from_millis(50))));
}

#[test]
fn a_client_of_a_primary_that_is_erased_is_told() {
    let mut primary = serving(one_block());
    primary.client_says(write(7, 2, block(0, 1)));
    let told = primary.feed(order(ControlDown::Erase(vec![(chunk(), replica(1))])));
    let refused =
        |message: &DataMessage| matches!(message, DataMessage::Refused { id, .. } if id.0 == 7);
    assert!(told.iter().any(|(_, message)| refused(message)), "{told:?}");
}

#[test]
fn a_learner_that_was_promoted_keeps_nothing_of_its_fill() {
    let mut learner = learner_from_two();
    let of = term(1, 1);
    let promoted = ChunkConfig {
        in_sync: vec![replica(1), replica(4)],
        learners: vec![],
        ..ChunkConfig { epoch: Epoch(3), ..one_block() }
    };
    learner.feed(order(ControlDown::Configs(vec![promoted])));
    let mut sent = learner.peer_says(1, mirror(3, lsn(of, 4), block(0, 4)));
    sent.extend(learner.sync());
    let fill = |message: &DataMessage| match message {
        DataMessage::MirrorAck { lsn: at, fill, .. } if *at == lsn(of, 4) => Some(*fill),
        _ => None,
    };
    assert_eq!(sent.iter().find_map(|(_, message)| fill(message)), Some(None));
    // A late duplicate of a copy changes nothing.
    let before = learner.journal.len();
    learner.peer_says(
        1,
        DataMessage::Copy {
            chunk: chunk(),
            epoch: Epoch(3),
            read_at: lsn(of, 2),
            learner_start: StartNumber(1),
            number: 1,
            data: block(0, 1),
        },
    );
    assert_eq!(learner.journal.len(), before);
}

/// Writes without payload (trims) that are sent to the learner and never acknowledged.
fn trims_without_an_answer(primary: &mut TestNode, ids: std::ops::Range<u64>) {
    for id in ids {
        primary.client_says(write(id, 2, BlockData::holes(BlockRange::new(0, 1))));
        if id % 512 == 0 {
            primary.sync();
        }
    }
    primary.sync();
}

fn kept(primary: &TestNode) -> usize {
    primary.core.backlogs().map(|(_, held)| held.kept).sum()
}

#[test]
fn what_is_kept_for_a_learner_is_bounded_in_number_and_a_lagging_fill_starts_over() {
    let most = NodeTiming::default().learner_lag_max;
    let mut primary = serving(one_block());
    let (learner, _) = TestNode::with(4, one_block());
    assert!(opens_a_fill(&second_of(&mut primary)));
    drop(learner);
    trims_without_an_answer(&mut primary, 0..most as u64 + 1);
    assert_eq!(kept(&primary), most + 1);
    let at_the_tick = primary.tick_after(Duration::from_millis(50));
    assert_eq!(kept(&primary), 0, "they are not needed: the fill has ended");
    let after = primary.tick_after(Duration::from_millis(50));
    assert!(opens_a_fill(&at_the_tick) || opens_a_fill(&after), "another fill begins");
    // The bound also holds between two ticks; requests beyond it wait and continue afterwards.
    trims_without_an_answer(&mut primary, 10_000..10_000 + 3 * most as u64);
    assert_eq!(kept(&primary), 2 * most);
    // A learner that knows of its fill gets less time.
    second_of(&mut primary);
    assert!(kept(&primary) < most);
}

/// What is sent in a little more than a second.
fn second_of(primary: &mut TestNode) -> Sent {
    (0..11).flat_map(|_| primary.tick_after(Duration::from_millis(100))).collect()
}

/// Answers all reads, and makes every learner acknowledge the resulting copies.
fn copies_arrive(primary: &mut TestNode) {
    for (to, message) in primary.answer_reads(1) {
        if let DataMessage::Copy { number, .. } = message {
            let (term, learner_start) = (term(1, 1), StartNumber(1));
            let done = DataMessage::CopyAck { chunk: chunk(), term, learner_start, number };
            primary.peer_says(to.0, done);
        }
    }
}

#[test]
fn a_learner_that_has_all_is_kept_while_another_ones_promotion_is_undecided() {
    let two = ChunkConfig { learners: vec![replica(3), replica(4)], ..one_block() };
    let mut primary = serving(two);
    let base = Lsn::opening(term(1, 1));
    (3..=4).for_each(|learner| drop(primary.ack_of(learner, base, Some(base))));
    primary.client_says(write(1, 2, block(0, 1)));
    primary.sync();
    copies_arrive(&mut primary);
    assert_eq!(primary.proposed, [], "they lack a write");
    let first = lsn(term(1, 1), 1);
    (3..=4).for_each(|learner| drop(primary.ack_of(learner, first, Some(base))));
    primary.sync();
    let promoted = |change: &Change| match change {
        Change::PromoteLearner { replica, .. } => Some(replica.node.0),
        _ => None,
    };
    assert_eq!(primary.proposed.iter().find_map(promoted), Some(3));
    // The control plane is down.
    for _ in 0..70 {
        (3..=4).for_each(|peer| drop(primary.peer_says(peer, beat())));
        primary.tick_after(Duration::from_millis(100));
    }
    let sent = primary.client_says(write(2, 2, block(0, 1)));
    let mirrored = |to| {
        let is_mirror = |(node, message): &(NodeId, DataMessage)| {
            node.0 == to && matches!(message, DataMessage::Mirror { .. })
        };
        sent.iter().any(is_mirror)
    };
    assert!(mirrored(3) && mirrored(4), "it goes on as it was");
}

/// A learner confirms that it has read everything sent before the last query.
fn has_read(primary: &mut TestNode, learner: u32, sent: &Sent) {
    let question = sent.iter().rev().find_map(|(to, message)| match message {
        DataMessage::Confirm { round, .. } if to.0 == learner => Some(*round),
        _ => None,
    });
    let (chunk, term) = (chunk(), term(1, 1));
    if let Some(round) = question {
        primary.peer_says(learner, DataMessage::Confirmed { chunk, term, round });
    }
}

#[test]
fn a_copy_that_a_slow_disk_takes_late_counts_and_is_not_sent_again() {
    let mut primary = serving(one_block());
    let base = Lsn::opening(term(1, 1));
    primary.ack_of(4, base, Some(base));
    let first = copies(&primary.answer_reads(1));
    assert_eq!(first.len(), 1);
    let mut again = vec![];
    for _ in 0..12 {
        primary.peer_says(4, beat());
        let sent = primary.tick_after(Duration::from_millis(100));
        has_read(&mut primary, 4, &sent);
        again.extend(copies(&primary.answer_reads(1)));
    }
    assert_eq!(again, [], "a sync may take a second");
    // Much later the copy may be presumed lost. If it was not, an answer to either copy counts.
    for _ in 0..40 {
        primary.peer_says(4, beat());
        let sent = primary.tick_after(Duration::from_millis(100));
        has_read(&mut primary, 4, &sent);
        again.extend(copies(&primary.answer_reads(1)));
    }
    assert!((1..=2).contains(&again.len()), "less and less often: {again:?}");
    primary.peer_says(4, copy_done(chunk(), first[0]));
    let promoted = |change: &Change| matches!(change, Change::PromoteLearner { .. });
    primary.sync();
    assert!(primary.proposed.iter().any(promoted), "{:?}", primary.proposed);
}

fn copy_done(chunk: ChunkId, number: u64) -> DataMessage {
    let (term, learner_start) = (term(1, 1), StartNumber(1));
    DataMessage::CopyAck { chunk, term, learner_start, number }
}

#[test]
fn a_learner_whose_disk_hangs_keeps_one_answer_however_often_it_is_asked() {
    let (mut learner, _) = TestNode::with(4, one_block());
    let collect = || DataMessage::Collect { config: Box::new(one_block()), term: term(1, 1) };
    let erase = || order(ControlDown::Erase(vec![(another(1).chunk, replica(4))]));
    for _ in 0..1_000 {
        let sent = learner.peer_says(1, collect());
        assert!(sent.is_empty(), "the term is not on its disk");
        learner.feed(erase());
    }
    let is_answer =
        |(_, message): &&(NodeId, DataMessage)| matches!(message, DataMessage::Collected { .. });
    let sent = learner.sync();
    assert_eq!((sent.iter().filter(is_answer).count(), learner.erasures), (1, 1));
}

#[test]
fn a_learner_that_does_not_answer_is_asked_less_and_less_often() {
    let mut primary = serving(one_block());
    let mut openings = 0;
    for _ in 0..90 {
        primary.peer_says(4, beat());
        openings += usize::from(opens_a_fill(&primary.tick_after(Duration::from_millis(100))));
    }
    assert!((3..=6).contains(&openings), "{openings} in 9 s");
}

/// The writes amount to half of a chunk's in-flight limit.
#[test]
fn writes_that_are_not_committed_cut_no_fill_off() {
    let chunk_bytes_max = 16 * ashlar_types::BLOCK_SIZE;
    crate::zone::node::TIMING.set(Some(NodeTiming { chunk_bytes_max, ..NodeTiming::default() }));
    let mut primary = serving(one_block());
    let base = Lsn::opening(term(1, 1));
    primary.ack_of(4, base, Some(base));
    primary.client_says(write(1, 2, block(0, 1)));
    primary.sync();
    (2..11).for_each(|id| drop(primary.client_says(write(id, 2, block(0, 1)))));
    for _ in 0..20 {
        primary.peer_says(4, beat());
        primary.tick_after(Duration::from_millis(100));
        assert_eq!(kept(&primary), 1, "the learner will need it");
    }
}

/// Chunks whose only in-sync replica is on node 1, each with a learner on node 4.
fn many(count: u32, blocks: u32) -> TestNode {
    let configs = (0..count).map(|index| ChunkConfig { blocks, ..another(index) }).collect();
    let (mut node, _) = TestNode::with(1, another(count));
    node.feed(order(ControlDown::Configs(configs)));
    node.sync();
    node.reads.clear();
    node
}

/// After a short absence all chunks of a node are filled at once, and live writes share the link with the fills.
#[test]
fn small_fills_are_bounded_by_what_they_copy() {
    let mut node = many(256, 256);
    let base = Lsn::opening(term(1, 1));
    let opened = |node: &mut TestNode, index| {
        let chunk = another(index).chunk;
        let (epoch, start, fill) = (Epoch(2), StartNumber(1), Some(base));
        node.peer_says(4, DataMessage::MirrorAck { chunk, epoch, lsn: base, start, fill });
    };
    let (mut most, mut copied) = (0, 0);
    for _ in 0..200 {
        (0..256).for_each(|index| opened(&mut node, index));
        // The status queries find data everywhere.
        for (ticket, range) in std::mem::take(&mut node.reads) {
            let sums = BlockChecksums::Mixed(range.blocks().map(|_| Some(0)).collect());
            let content = Some(BlockData { range, sums, data: Bytes::new() });
            node.feed(NodeInput::BlocksRead { ticket, content });
        }
        let reading: u32 = node.reads.iter().map(|(_, range)| range.count).sum();
        most = most.max(reading);
        for (_, message) in node.answer_reads(1) {
            if let DataMessage::Copy { chunk, number, data, .. } = message {
                copied += data.range.count;
                // The control plane commits no promotion; the other chunks are still filled.
                node.peer_says(4, copy_done(chunk, number));
            }
        }
        node.peer_says(4, beat());
        node.tick_after(Duration::from_millis(50));
        node.sync();
    }
    assert!(most > 0 && most <= 2_048, "{most} blocks at once");
    assert_eq!(copied, 256 * 256, "all get their turn");
}

/// Two learners never open their fills; the others complete as soon as it is their turn.
#[test]
fn learners_that_hang_do_not_pass_the_places_on_among_themselves() {
    crate::zone::node::TIMING.set(Some(NodeTiming { fills_max: 1, ..NodeTiming::default() }));
    let mut node = many(8, 1_024);
    let mut filled = 0;
    for _ in 0..550 {
        node.peer_says(4, beat());
        let mut sent = node.tick_after(Duration::from_millis(100));
        sent.extend(node.sync());
        for (_, message) in sent {
            if let DataMessage::OpenLearner { config, .. } = message
                && (2..8).contains(&config.chunk.index.0)
            {
                let in_sync = vec![replica(1), replica(4)];
                let whole = ChunkConfig { epoch: Epoch(3), in_sync, learners: vec![], ..*config };
                node.feed(order(ControlDown::Configs(vec![whole])));
                filled += 1;
            }
        }
    }
    assert_eq!(filled, 6, "after two turns of each that hangs");
}
