//! Messages that arrive after the state has moved on.

use crate::zone::node::{TestNode, chunk, config, order, replica};
use ashlar_types::message::cluster::ControlDown;
use ashlar_types::message::data::DataMessage;
use ashlar_types::{ChunkConfig, Epoch, Incarnation, ReplicaId};

#[test]
fn an_older_configuration_with_another_incarnation_is_no_alarm_an_equal_one_is() {
    let later = ReplicaId { incarnation: Incarnation(4), ..replica(4) };
    let named = |epoch, learner| ChunkConfig { learners: vec![learner], ..config(epoch) };
    let (mut node, _) = TestNode::with(4, named(4, later));
    let older = Box::new(named(3, replica(4)));
    node.peer_says(1, DataMessage::Adopt { config: older });
    assert_eq!(node.alarms.len(), 0, "it was on its way for long");
    node.feed(order(ControlDown::Configs(vec![named(4, replica(4))])));
    assert_eq!(node.alarms.len(), 1, "two configurations of one epoch");
}

/// Seed 2130 of the simulation: adopting a configuration and creating the replica that it names are two records, and a
/// crash came between them.
#[test]
fn a_replica_that_a_crash_left_behind_gives_way_to_the_one_that_its_configuration_names() {
    let named = |epoch, learner| ChunkConfig { learners: vec![learner], ..config(epoch) };
    let later = ReplicaId { incarnation: Incarnation(7), ..replica(4) };
    let (mut node, _) = TestNode::with(4, named(2, replica(4)));
    let before = node.journal.len();
    node.feed(order(ControlDown::Configs(vec![named(3, later)])));
    assert_eq!(node.core.durable(chunk()).unwrap().replica, later);
    // Only the first of these records survives.
    node.journal.truncate(before + 1);
    let (mut node, _) = TestNode::new(4, 2, node.crash());
    let left = node.core.durable(chunk()).unwrap();
    assert_eq!((left.replica, left.config.epoch), (replica(4), Epoch(3)), "the case is this one");
    node.peer_says(1, DataMessage::Adopt { config: Box::new(named(3, later)) });
    assert_eq!(node.alarms.len(), 0);
    assert_eq!(node.core.durable(chunk()).unwrap().replica, later);
}

/// Seed 18105 of the simulation: a returning node received the newest configuration in band, then the older ones from
/// the control plane in order. One of those had briefly given it a replica.
#[test]
fn an_older_configuration_with_a_later_incarnation_than_is_held_is_no_alarm() {
    let named = |epoch, learner| ChunkConfig { learners: vec![learner], ..config(epoch) };
    let (mut node, _) = TestNode::with(4, named(2, replica(4)));
    node.peer_says(1, DataMessage::Adopt { config: Box::new(config(9)) });
    let later = ReplicaId { incarnation: Incarnation(7), ..replica(4) };
    node.feed(order(ControlDown::Configs(vec![named(7, later)])));
    assert_eq!(node.alarms.len(), 0);
    let held = node.core.durable(chunk()).unwrap();
    assert_eq!((held.replica, held.config.epoch), (replica(4), Epoch(9)));
}
