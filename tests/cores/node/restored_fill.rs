//! A store that was restored to the middle of a fill. No peer tells it so, and the chunk is idle.

use super::fills::{one_block, relay};
use crate::zone::node::*;
use ashlar_node_core::NodeInput;
use ashlar_node_core::durable::DurableState;
use ashlar_types::level::FeatureLevel;
use ashlar_types::message::cluster::{Change, ControlDown, ReplicaState};
use ashlar_types::message::data::{DataMessage, History};
use ashlar_types::{ChunkConfig, Epoch, StaleInfo, StartNumber};
use std::time::Duration;

fn is_proposed(primary: &TestNode) -> bool {
    primary.proposed.iter().any(|change| matches!(change, Change::PromoteLearner { .. }))
}

/// Fills node 4. Returns what its checkpoint would hold after each exchange, until the promotion is proposed.
fn snapshots_of_a_fill(level: FeatureLevel) -> Vec<DurableState> {
    let (mut primary, mut learner) = (serving(one_block()), TestNode::with(4, one_block()).0);
    for node in [&mut primary, &mut learner] {
        node.feed(NodeInput::Level(level));
    }
    let (mut sent, mut snapshots) = (primary.tick_after(Duration::from_millis(600)), vec![]);
    while !is_proposed(&primary) {
        assert!(snapshots.len() < 9, "the fill does not end");
        let answers = relay(sent, 1, &mut learner);
        let mut checkpoint = DurableState::default();
        let (_, found) = learner.found(replica(4).store);
        found.encode().for_each(|entry| checkpoint.load(&entry).unwrap());
        snapshots.push(checkpoint);
        sent = relay(answers, 4, &mut primary);
        sent.extend(primary.answer_reads(1));
    }
    snapshots
}

fn restored(snapshot: &DurableState, config: &ChunkConfig) -> TestNode {
    let (mut node, _) = TestNode::new(4, 2, snapshot.clone());
    node.feed(order(ControlDown::Configs(vec![config.clone()])));
    node
}

#[test]
fn a_promoted_replica_is_suspect_unless_its_journal_has_the_end_of_its_fill() {
    let later = ChunkConfig { epoch: Epoch(4), learners: vec![], ..one_block() };
    let promoted = ChunkConfig { in_sync: vec![replica(1), replica(4)], ..later.clone() };
    let elected = ChunkConfig {
        primary: replica(4),
        elected: Epoch(4),
        in_sync: vec![replica(4)],
        ..later.clone()
    };
    let left = StaleInfo { last_in_sync: Epoch(3), suspect: false };
    let left = ChunkConfig { stale: vec![(replica(4), left)], ..later };
    let snapshots = snapshots_of_a_fill(FeatureLevel::HIGHEST);
    for config in [promoted, elected, left] {
        let is_suspect = |snapshot| {
            let (again, _) = TestNode::new(4, 3, {
                let mut state = DurableState::clone(snapshot);
                restored(snapshot, &config).journal.iter().for_each(|record| state.apply(record));
                state
            });
            again.state() == ReplicaState::Suspect
        };
        let verdicts: Vec<_> = snapshots.iter().map(is_suspect).collect();
        assert_eq!(verdicts, [true, true, false], "opened, copied, ended; {config:?}");
    }
}

/// A primary that is deposed, or was restored too, fills it again.
#[test]
fn a_new_fill_hides_no_restore_and_does_not_end_with_the_end_of_another() {
    let (config, learner_start) = (Box::new(one_block()), StartNumber(2));
    let at = |counter| lsn(term(1, 1), counter);
    let in_sync = vec![replica(1), replica(4)];
    let promoted = ChunkConfig { epoch: Epoch(4), in_sync, learners: vec![], ..one_block() };
    let states = [5, 6].map(|base_of_end| {
        let mut node = restored(&snapshots_of_a_fill(FeatureLevel::HIGHEST)[0], &config);
        node.feed(NodeInput::Level(FeatureLevel::HIGHEST));
        node.link_up(1, 1);
        let opening =
            DataMessage::OpenLearner { config: config.clone(), base: at(5), learner_start };
        node.peer_says(1, opening);
        let (chunk, epoch, read_at, data) = (chunk(), Epoch(2), at(base_of_end), block(1, 0));
        let number = 3 << 62;
        node.peer_says(1, DataMessage::Copy { chunk, epoch, read_at, learner_start, number, data });
        node.feed(order(ControlDown::Configs(vec![promoted.clone()])));
        node.state()
    });
    assert_eq!(states, [ReplicaState::Following, ReplicaState::Suspect]);
}

/// Its primary may have promoted it, lost it, and taken it back since.
#[test]
fn a_learner_that_was_found_in_the_middle_of_its_fill_claims_no_content() {
    let again = ChunkConfig { epoch: Epoch(5), ..one_block() };
    let claims = |snapshot| {
        let collect = DataMessage::Collect { config: Box::new(again.clone()), term: term(1, 1) };
        let mut node = restored(snapshot, &again);
        node.link_up(1, 1);
        node.tick_after(Duration::from_secs(10));
        let mut sent = node.peer_says(1, collect);
        sent.extend(node.sync());
        sent.into_iter().find_map(|(_, message)| match message {
            DataMessage::Collected { history, .. } => Some(history != History::default()),
            _ => None,
        })
    };
    let snapshots = snapshots_of_a_fill(FeatureLevel::HIGHEST);
    assert_eq!(snapshots.iter().map(claims).collect::<Vec<_>>(), [false, false, true].map(Some));
}

#[test]
fn beside_the_previous_release_no_end_is_sent_or_journalled() {
    let snapshots = snapshots_of_a_fill(FeatureLevel(3));
    let is_filling = snapshots.iter().map(|state| state.get(chunk()).unwrap().is_filling);
    assert_eq!(is_filling.collect::<Vec<_>>(), [false, false]);
}
