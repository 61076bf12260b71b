//! After an attachment ends, nothing more is acknowledged to its client (design.md 4.8).

use crate::zone::node::{
    block, chunk, config, is_done, lsn, order, replica, serving, stamp, term, write,
};
use ashlar_types::message::cluster::ControlDown;
use ashlar_types::message::data::{DataMessage, Refusal, RequestFence};
use ashlar_types::{ChunkConfig, Generation, NodeId, RequestId, SessionId};

/// The newer generation that is reported to a client.
fn told(sent: &[(NodeId, DataMessage)], request: u64) -> Option<Generation> {
    sent.iter().find_map(|(_, message)| match message {
        DataMessage::Refused { id, refusal: Refusal::WrongGeneration { current } } => {
            (*id == RequestId(request)).then_some(*current)
        }
        _ => None,
    })
}

#[test]
fn a_primary_that_hears_of_a_newer_attachment_late_acknowledges_nothing_of_the_former() {
    let mut node = serving(config(1));
    node.client_says(write(7, 1, block(3, 1)));
    node.sync();
    let newer = ChunkConfig { generation: Generation(2), ..config(2) };
    let mut sent = node.feed(order(ControlDown::Configs(vec![newer])));
    assert_eq!(told(&sent, 7), Some(Generation(2)));
    sent.clear();
    // The write already has an LSN: the secondaries accept it under the new epoch.
    for peer in [2, 3] {
        sent.extend(node.ack(peer, lsn(term(1, 1), 1)));
    }
    sent.extend(node.sync());
    assert!(!is_done(&sent, 7), "the volume is another's by now");
}

#[test]
fn the_same_attachment_under_a_later_epoch_is_answered() {
    let mut node = serving(config(1));
    node.client_says(write(7, 1, block(3, 1)));
    node.sync();
    let mut sent = node.feed(order(ControlDown::Configs(vec![config(2)])));
    for peer in [2, 3] {
        sent.extend(node.ack(peer, lsn(term(1, 1), 1)));
    }
    sent.extend(node.sync());
    assert!(is_done(&sent, 7));
}

fn session_has_ended(sent: &[(NodeId, DataMessage)], request: u64) -> bool {
    sent.iter().any(|(_, message)| {
        matches!(message, DataMessage::Refused { id, refusal: Refusal::SessionEnded }
            if *id == RequestId(request))
    })
}

#[test]
fn what_waits_for_an_older_session_is_refused_before_a_newer_one_is_admitted() {
    // Fewer in sync than `copies_min`: writes wait.
    let alone = ChunkConfig { in_sync: vec![replica(1)], ..config(1) };
    let mut node = serving(alone);
    assert!(node.client_says(write(7, 1, block(3, 1))).is_empty(), "it waits");
    let newer = RequestFence { session: SessionId(2), ..stamp(1) };
    let sent =
        node.client_says(DataMessage::Write { id: RequestId(8), stamp: newer, data: block(3, 2) });
    assert!(session_has_ended(&sent, 7), "{sent:?}");
    assert!(!session_has_ended(&sent, 8), "the newer one waits");
    let sent = node.client_says(write(9, 1, block(3, 3)));
    assert!(session_has_ended(&sent, 9), "the older one has ended for good");
    assert_eq!(node.core.durable(chunk()).unwrap().last, lsn(term(1, 1), 0));
}

#[test]
fn what_an_older_session_has_a_position_for_keeps_it() {
    let mut node = serving(config(1));
    node.client_says(write(7, 1, block(3, 1)));
    let stamp = RequestFence { session: SessionId(2), ..stamp(1) };
    node.client_says(DataMessage::Write { id: RequestId(8), stamp, data: block(3, 2) });
    let mut sent = node.sync();
    for peer in [2, 3] {
        sent.extend(node.ack(peer, lsn(term(1, 1), 2)));
    }
    assert!(is_done(&sent, 8));
    assert_eq!(node.core.durable(chunk()).unwrap().last, lsn(term(1, 1), 2));
}
