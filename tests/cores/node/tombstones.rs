//! An erased replica keeps refusing the epochs that it refused before. Found by `tools/model/`: otherwise an old primary that
//! is paused during a retirement finds its secondary empty and willing, and acknowledges writes alongside the new
//! primary.

use crate::zone::node::{TestNode, chunk, config, following, order, refusal, replica, term};
use ashlar_node_core::Record;
use ashlar_node_core::durable::DurableState;
use ashlar_types::message::cluster::ControlDown;
use ashlar_types::message::data::{DataMessage, PeerRefusal};
use ashlar_types::{
    ChunkConfig, ChunkId, ChunkIndex, Epoch, Incarnation, NodeId, ReplicaId, VolumeId,
};

/// Node 2 was a secondary of node 1, took over in epoch 2, and was later retired and erased.
fn erased() -> TestNode {
    let (mut node, _) = following();
    let elected = ChunkConfig {
        primary: replica(2),
        elected: Epoch(2),
        in_sync: vec![replica(2), replica(3)],
        stale: vec![(replica(1), Default::default())],
        ..config(2)
    };
    node.feed(order(ControlDown::Configs(vec![elected])));
    node.feed(order(ControlDown::Erase(vec![(chunk(), replica(2))])));
    node.sync();
    assert!(node.core.durable(chunk()).is_none());
    node
}

/// The primary of epoch 1 restarts and opens a term.
fn old_primary_collects(node: &mut TestNode) {
    let collect = DataMessage::Collect { config: Box::new(config(1)), term: term(1, 2) };
    let mut sent = node.peer_says(1, collect);
    sent.extend(node.sync());
    assert!(matches!(refusal(&sent), Some(PeerRefusal::NotHeld)), "{sent:?}");
    assert!(node.core.durable(chunk()).is_none(), "brought back by an old configuration");
}

#[test]
fn an_erased_replica_is_not_brought_back_by_an_older_configuration() {
    let mut node = erased();
    old_primary_collects(&mut node);
    node.feed(order(ControlDown::Configs(vec![config(1)])));
    node.peer_says(1, DataMessage::Adopt { config: Box::new(config(2)) });
    assert!(node.core.durable(chunk()).is_none());
}

/// No configuration may recreate the replica under its old identity.
fn stays_erased(node: &mut TestNode, by: ChunkConfig) {
    let collect = DataMessage::Collect { config: Box::new(by.clone()), term: term(1, 2) };
    let mut sent = node.peer_says(1, collect);
    sent.extend(node.sync());
    assert!(matches!(refusal(&sent), Some(PeerRefusal::NotHeld)), "{sent:?}");
    node.feed(order(ControlDown::Configs(vec![by])));
    assert!(node.core.durable(chunk()).is_none());
}

#[test]
fn an_erased_replica_is_not_brought_back_by_a_configuration_that_it_never_heard_of() {
    let mut node = erased();
    stays_erased(&mut node, config(3));
}

#[test]
fn what_was_erased_before_it_came_never_comes() {
    let mut node = TestNode::new(2, 1, DurableState::default()).0;
    node.feed(order(ControlDown::Erase(vec![(chunk(), replica(2))])));
    node.sync();
    node.link_up(1, 1);
    stays_erased(&mut node, config(1));
    let mut checkpoint = DurableState::default();
    for bytes in node.crash().encode() {
        checkpoint.load(&bytes).unwrap();
    }
    let mut node = TestNode::new(2, 2, checkpoint).0;
    node.link_up(1, 1);
    stays_erased(&mut node, config(2));
}

#[test]
fn the_confirmation_of_an_erasure_waits_until_it_is_durable() {
    let mut node = TestNode::new(2, 1, DurableState::default()).0;
    node.feed(order(ControlDown::Erase(vec![(chunk(), replica(2))])));
    assert_eq!(node.erasures, 0);
    node.sync();
    assert_eq!(node.erasures, 1);
    // A repeated order has nothing left to write.
    node.feed(order(ControlDown::Erase(vec![(chunk(), replica(2))])));
    assert_eq!(node.erasures, 2);
}

/// A crash may preserve the adoption of a configuration that names the node's next replica, but lose the creation of
/// that replica.
#[test]
fn an_erasure_leaves_the_incarnation_alone_that_is_still_to_come() {
    let (mut node, _) = following();
    let next = ReplicaId { incarnation: Incarnation(3), ..replica(2) };
    let named =
        ChunkConfig { in_sync: vec![replica(1), replica(3)], learners: vec![next], ..config(3) };
    node.feed(order(ControlDown::Configs(vec![named.clone()])));
    node.sync();
    let adopted = node.journal.iter().position(|record| {
        matches!(record, Record::Adopt { replica, config } if *replica != next && config.epoch == Epoch(3))
    });
    let mut kept = DurableState::default();
    node.journal.iter().take(adopted.unwrap() + 1).for_each(|record| kept.apply(record));
    let mut node = TestNode::new(2, 2, kept).0;
    node.feed(order(ControlDown::Erase(vec![(chunk(), replica(2))])));
    node.sync();
    node.feed(order(ControlDown::Configs(vec![named])));
    node.sync();
    assert_eq!(node.core.durable(chunk()).map(|durable| durable.replica), Some(next));
}

#[test]
fn a_restart_and_a_checkpoint_keep_what_an_erased_replica_refused() {
    let node = erased();
    let mut checkpoint = DurableState::default();
    for bytes in node.crash().encode() {
        checkpoint.load(&bytes).unwrap();
    }
    let (mut node, _) = TestNode::new(2, 2, checkpoint);
    old_primary_collects(&mut node);
}

#[test]
fn a_later_configuration_makes_a_new_replica_where_one_was_erased() {
    let mut node = erased();
    let new = ReplicaId { incarnation: Incarnation(7), ..replica(2) };
    let later =
        ChunkConfig { in_sync: vec![replica(1), replica(3)], learners: vec![new], ..config(7) };
    node.feed(order(ControlDown::Configs(vec![later])));
    node.sync();
    assert_eq!(node.core.durable(chunk()).map(|durable| durable.replica), Some(new));
    let found = node.crash();
    assert_eq!(found.erased().count(), 0, "the replica itself keeps its epoch from here on");
}

#[test]
fn a_checkpoint_keeps_replicas_whatever_the_number_of_their_node() {
    for node in [1, u32::MAX - 3, u32::MAX - 2, u32::MAX - 1] {
        let mut state = DurableState::default();
        let replica = ReplicaId { node: NodeId(node), ..replica(2) };
        state.apply(&Record::Adopt { replica, config: config(1) });
        let mut found = DurableState::default();
        for bytes in state.encode() {
            found.load(&bytes).unwrap();
        }
        assert_eq!(found, state, "node {node}");
    }
}

#[test]
fn what_has_changed_makes_the_new_state_out_of_the_old_one() {
    let of = |uuid, index| {
        let volume = VolumeId { uuid, ..chunk().volume };
        ChunkId { volume, index: ChunkIndex(index) }
    };
    let adopt =
        |chunk| Record::Adopt { replica: replica(2), config: ChunkConfig { chunk, ..config(1) } };
    let mut state = DurableState::default();
    for chunk in [of(1, 0), of(1, 1), of(2, 0), of(2, 1), of(3, 0)] {
        state.apply(&adopt(chunk));
    }
    state.apply(&Record::Erase { chunk: of(1, 1) });
    state.apply(&Record::Erase { chunk: of(2, 1) });
    state.apply(&Record::Refuse { chunk: of(4, 0), upto: Epoch(u64::MAX) });
    let mut found = state.clone();
    let before = state.clone();
    // One more replica is erased, one returns, and two volumes have ended.
    state.apply(&Record::Erase { chunk: of(1, 0) });
    state.apply(&adopt(of(2, 1)));
    state.apply(&Record::Erase { chunk: of(3, 0) });
    for volume in [1, 3] {
        state.apply(&Record::Refuse { chunk: of(volume, 0), upto: Epoch(u64::MAX) });
    }
    for bytes in state.encode_since(&before) {
        found.load(&bytes).unwrap();
    }
    assert_eq!(found, state);
    assert_eq!(state.erased().count(), 3);
}
