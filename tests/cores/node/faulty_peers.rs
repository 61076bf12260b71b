//! Well-formed messages with content that no correct peer sends. They must not end the node or reach its journal.

use crate::zone::node::*;
use ashlar_node_core::Record;
use ashlar_types::limit::IO_BLOCKS_MAX;
use ashlar_types::message::cluster::{ControlDown, ReplicaState};
use ashlar_types::message::data::{DataMessage, History, PeerRefusal, Uncommitted};
use ashlar_types::{
    BlockRange, ChunkConfig, ChunkId, ChunkIndex, Epoch, Generation, Lsn, StartNumber,
};

/// Configurations of a later epoch that cannot follow `config(1)`.
fn impossible_configs() -> [ChunkConfig; 4] {
    [
        ChunkConfig { generation: Generation(0), ..config(2) },
        ChunkConfig { blocks: 1, ..config(2) },
        ChunkConfig { copies_min: 0, ..config(2) },
        ChunkConfig { primary: replica(9), ..config(2) },
    ]
}

fn lower_epoch(config: ChunkConfig) -> DataMessage {
    DataMessage::PeerRefused { chunk: chunk(), refusal: PeerRefusal::LowerEpoch(Box::new(config)) }
}

#[test]
fn an_impossible_configuration_is_adopted_from_no_message() {
    for wrong in impossible_configs() {
        let (mut node, of) = following();
        let records = node.journal.len();
        let config = || Box::new(wrong.clone());
        let (base, learner_start) = (lsn(of, 0), StartNumber(1));
        node.peer_says(1, DataMessage::Adopt { config: config() });
        node.peer_says(1, DataMessage::Collect { config: config(), term: of });
        node.peer_says(1, DataMessage::OpenLearner { config: config(), base, learner_start });
        node.peer_says(1, lower_epoch(wrong.clone()));
        node.feed(order(ControlDown::Configs(vec![wrong.clone()])));
        assert_eq!((node.journal.len(), node.alarms.len()), (records, 5), "{wrong:?}");
    }
}

#[test]
fn a_refusal_with_the_configuration_of_another_chunk_changes_nothing() {
    let mut node = serving(config(1));
    let other = ChunkId { index: ChunkIndex(7), ..chunk() };
    let records = node.journal.len();
    node.peer_says(2, lower_epoch(ChunkConfig { chunk: other, ..config(2) }));
    assert_eq!(node.journal.len(), records);
    node.link_up(2, 1);
    assert_eq!(node.state(), ReplicaState::Serving);
}

#[test]
fn a_secondary_is_not_reset_by_a_fill_that_calls_it_a_learner_in_its_own_epoch() {
    let (mut node, of) = following();
    let records = node.journal.len();
    let [learning, _] = without_2_in_sync();
    let config = Box::new(ChunkConfig { epoch: Epoch(1), ..learning });
    let (base, learner_start) = (lsn(of, 0), StartNumber(1));
    let sent = node.peer_says(1, DataMessage::OpenLearner { config, base, learner_start });
    assert!(matches!(refusal(&sent), Some(PeerRefusal::Gap(_))), "{sent:?}");
    assert_eq!(node.journal.len(), records);
}

#[test]
fn an_opening_with_an_empty_range_or_one_beyond_the_chunk_is_not_journalled() {
    let (mut node, _) = following();
    let term = term(1, 2);
    node.peer_says(1, DataMessage::Collect { config: Box::new(config(1)), term });
    node.sync();
    let records = node.journal.len();
    for range in [BlockRange::new(15, 2), BlockRange::new(3, 0)] {
        let (epoch, base, overwrite) = (Epoch(1), Lsn::ZERO, vec![range]);
        node.peer_says(1, DataMessage::OpenTerm { chunk: chunk(), epoch, term, base, overwrite });
        assert_eq!(node.journal.len(), records);
    }
}

#[test]
fn a_write_commits_nothing_of_a_later_term() {
    let (mut node, of) = following();
    let records = node.journal.len();
    let (lsn, committed, data) = (lsn(of, 1), lsn(term(9, 1), 0), block(0, 1));
    node.peer_says(
        1,
        DataMessage::Mirror { chunk: chunk(), epoch: Epoch(1), lsn, committed, data },
    );
    assert_eq!(node.journal.len(), records);
}

#[test]
fn a_history_with_blocks_beyond_the_chunk_is_not_taken_over() {
    let (mut node, _) = TestNode::with(1, config(1));
    let (term, last) = (term(1, 1), lsn(term(1, 0), 1));
    let records = node.journal.len();
    for peer in [2, 3] {
        let uncommitted = vec![Uncommitted { lsn: last, range: BlockRange::new(15, 2) }];
        let history = History { last, committed: Lsn::ZERO, uncommitted };
        let message = DataMessage::Collected { chunk: chunk(), epoch: Epoch(1), term, history };
        assert_eq!(node.peer_says(peer, message), []);
    }
    assert_eq!(node.journal.len(), records);
    assert_eq!(node.sync(), []);
}

#[test]
fn no_replica_becomes_primary_without_a_term_above_the_one_it_follows() {
    for (elected, start) in [(2, 1), (1, 5), (1, 1)] {
        let (mut node, _) = TestNode::with(2, config(1));
        let followed = Box::new(ChunkConfig { elected: Epoch(elected), ..config(2) });
        node.peer_says(1, DataMessage::Collect { config: followed, term: term(elected, start) });
        let records = node.journal.len();
        let config = Box::new(ChunkConfig { primary: replica(2), ..config(3) });
        node.peer_says(1, DataMessage::Adopt { config });
        assert_eq!((node.journal.len(), node.alarms.len()), (records, 1));
    }
}

#[test]
fn a_term_of_a_future_election_is_not_followed() {
    let future = term(9, 1);
    let [learning, _] = without_2_in_sync();
    let (base, learner_start) = (lsn(future, 0), StartNumber(1));
    for message in [
        DataMessage::Collect { config: Box::new(config(1)), term: future },
        DataMessage::OpenLearner { config: Box::new(learning), base, learner_start },
    ] {
        let (mut node, followed) = following();
        node.peer_says(1, message);
        assert_eq!(node.core.durable(chunk()).unwrap().term, followed);
    }
}

#[test]
fn a_peer_cannot_ask_for_more_blocks_than_one_answer_holds() {
    let (mut node, term) = following();
    let mut state = node.found(replica(2).store).1;
    let held = state.get(chunk()).unwrap().last;
    let large = ChunkConfig { blocks: 1 << 16, ..config(2) };
    state.apply(&Record::Adopt { replica: replica(2), config: large });
    (node, _) = TestNode::new(2, 2, state);
    node.link_up(1, 1);
    let (chunk, epoch) = (chunk(), Epoch(2));
    for (blocks, reads) in [(IO_BLOCKS_MAX + 1, 0), (IO_BLOCKS_MAX, 1)] {
        let range = BlockRange::new(0, blocks);
        for message in [
            DataMessage::Fetch { chunk, epoch, term, range },
            DataMessage::Recall { chunk, epoch, at: held, range },
            DataMessage::Compare { chunk, epoch, at: held, range, digest: 0 },
        ] {
            node.peer_says(1, message.clone());
            assert_eq!(node.reads.len(), reads, "{message:?}");
            node.answer_reads(0);
        }
    }
}

#[test]
fn a_secondary_cannot_make_its_primary_read_a_whole_chunk() {
    let mut node = serving(ChunkConfig { blocks: 1 << 16, ..config(1) });
    for (blocks, reads) in [(1 << 16, 0), (IO_BLOCKS_MAX, 1)] {
        let refusal = PeerRefusal::Damaged(BlockRange::new(0, blocks));
        node.peer_says(2, DataMessage::PeerRefused { chunk: chunk(), refusal });
        assert_eq!(node.reads.len(), reads);
    }
}
