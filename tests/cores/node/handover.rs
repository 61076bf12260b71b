//! A primary that is asked to hand over agrees if that helps, and stays in sync.

use crate::zone::node::{
    TestNode, block, chunk, config, lsn, order, replica, serving, term, write,
};
use ashlar_node_core::NodeInput;
use ashlar_types::message::cluster::{Change, ControlDown, ReplicaState};
use ashlar_types::message::data::{DataMessage, Network};
use ashlar_types::{ChunkConfig, Epoch, NodeId};

fn ask(node: &mut TestNode, epoch: u64) -> Vec<Change> {
    node.proposed.clear();
    node.feed(order(ControlDown::AskToFollow(vec![(chunk(), Epoch(epoch))])));
    std::mem::take(&mut node.proposed)
}

#[test]
fn a_primary_agrees_while_it_reaches_every_other_replica_in_sync() {
    let mut node = serving(config(1));
    assert_eq!(ask(&mut node, 2), [], "another epoch is meant");
    assert_eq!(ask(&mut node, 1), [Change::Follow]);
    let (peer, refused) = (NodeId(3), true);
    for network in [Network::Primary, Network::Replication] {
        node.feed(NodeInput::LinkDown { node: peer, network, refused });
    }
    assert_eq!(ask(&mut node, 1), [], "writes would wait for it");
    let (mut secondary, _) = TestNode::with(2, config(1));
    assert_eq!(ask(&mut secondary, 1), [], "it is no primary");
}

/// The old primary reports its uncommitted write to the new one, like any other replica.
#[test]
fn a_former_primary_that_stays_in_sync_tells_what_it_has() {
    let mut node = serving(config(1));
    node.client_says(write(1, 1, block(3, 7)));
    node.sync();
    let elected = ChunkConfig { primary: replica(2), elected: Epoch(2), ..config(2) };
    node.feed(order(ControlDown::Configs(vec![elected.clone()])));
    assert_eq!(node.state(), ReplicaState::Following);
    let mut sent = node.sync();
    let collect = DataMessage::Collect { config: Box::new(elected), term: term(2, 1) };
    sent.extend(node.peer_says(2, collect));
    sent.extend(node.sync());
    sent.extend(node.tick_after(std::time::Duration::from_secs(1)));
    let collected = sent.iter().find_map(|(to, message)| match message {
        DataMessage::Collected { history, .. } if *to == NodeId(2) => Some(history.clone()),
        _ => None,
    });
    let history = collected.expect("an answer to the new primary");
    assert_eq!(history.last, lsn(term(1, 1), 1));
    assert_eq!(history.uncommitted.len(), 1, "{history:?}");
}
