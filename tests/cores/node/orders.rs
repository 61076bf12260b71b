//! Orders of the control plane: only the highest leader term seen counts.

use crate::zone::node::{TestNode, chunk, config};
use ashlar_node_core::NodeInput;
use ashlar_types::message::cluster::{ControlDown, Order};
use ashlar_types::{ControlTerm, Epoch};

fn adopted(node: &TestNode) -> Epoch {
    node.core.config(chunk()).unwrap().epoch
}

#[test]
fn an_order_of_a_lower_term_of_the_control_plane_is_refused() {
    let (mut node, _) = TestNode::with(2, config(1));
    let says = |term, epoch| {
        let message = ControlDown::Configs(vec![config(epoch)]);
        NodeInput::Control(Order { term: ControlTerm(term), message })
    };
    node.feed(says(5, 2));
    assert_eq!(adopted(&node), Epoch(2));
    node.feed(says(4, 3));
    assert_eq!(adopted(&node), Epoch(2), "a leader that was replaced is listened to");
    node.feed(says(5, 3));
    assert_eq!(adopted(&node), Epoch(3), "the same leader speaks again");
    node.feed(says(6, 4));
    assert_eq!(adopted(&node), Epoch(4));
}
