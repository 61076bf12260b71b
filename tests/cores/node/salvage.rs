//! A salvage makes a stale replica the only one in sync: it opens a term alone, and serves what it holds. The node has
//! no special case for this; it follows the committed configuration.

use crate::zone::node::*;
use ashlar_types::message::cluster::{ControlDown, ReplicaState};
use ashlar_types::message::data::{DataMessage, PeerRefusal};
use ashlar_types::{BlockRange, ChunkConfig, Epoch, Generation, Lsn, RequestId, StaleInfo};
use std::time::Duration;

/// Node 2 has left the in-sync set after epoch 1, with two writes: one known to be committed, one not.
fn stale() -> TestNode {
    let (mut node, of) = following();
    node.peer_says(1, mirror(1, lsn(of, 1), block(0, 1)));
    node.peer_says(1, mirror(1, lsn(of, 2), block(3, 2)));
    node.sync();
    let told = DataMessage::Committed { chunk: chunk(), epoch: Epoch(1), lsn: lsn(of, 1) };
    node.peer_says(1, told);
    node.feed(order(ControlDown::Configs(vec![left()])));
    node.sync();
    assert_eq!(node.state(), ReplicaState::Stale);
    node
}

fn left() -> ChunkConfig {
    let info = StaleInfo { last_in_sync: Epoch(1), suspect: false };
    let in_sync = vec![replica(1), replica(3)];
    ChunkConfig { in_sync, stale: vec![(replica(2), info)], ..config(2) }
}

/// What the salvage commits.
fn salvaged() -> ChunkConfig {
    ChunkConfig {
        epoch: Epoch(3),
        elected: Epoch(3),
        generation: Generation(2),
        primary: replica(2),
        in_sync: vec![replica(2)],
        copies_min: 1,
        ..config(3)
    }
}

#[test]
fn a_stale_replica_opens_a_term_alone_after_a_salvage_and_serves_what_it_holds() {
    let mut node = stale();
    let mut sent = node.feed(order(ControlDown::Configs(vec![salvaged()])));
    sent.extend(node.sync());
    // Before serving, it rewrites with its own content whatever it does not know to be committed.
    sent.extend(node.answer_reads(2));
    sent.extend(node.sync());
    for _ in 0..10 {
        sent.extend(node.tick_after(Duration::from_millis(100)));
        sent.extend(node.answer_reads(2));
        sent.extend(node.sync());
    }
    assert_eq!(node.state(), ReplicaState::Serving);
    let asked = |message: &DataMessage| matches!(message, DataMessage::Collect { .. });
    assert!(!sent.iter().any(|(_, message)| asked(message)), "it waits for those that are gone");
    let durable = node.core.durable(chunk()).unwrap();
    assert_eq!((durable.term.elected, durable.config.generation), (Epoch(3), Generation(2)));
    assert!(durable.last > Lsn::opening(term(3, 1)) || durable.uncommitted.is_empty());

    // A client of the new attachment reads and writes.
    let stamp = ashlar_types::message::data::RequestFence { generation: Generation(2), ..stamp(3) };
    let read = DataMessage::Read { id: RequestId(7), stamp, range: BlockRange::new(3, 1) };
    node.client_says(read);
    let answered = node.answer_reads(2);
    let is_read = |message: &DataMessage| matches!(message, DataMessage::ReadDone { .. });
    assert!(answered.iter().any(|(_, message)| is_read(message)), "{answered:?}");
    node.client_says(DataMessage::Write { id: RequestId(8), stamp, data: block(0, 9) });
    let written = node.sync();
    assert!(is_done(&written, 8), "{written:?}");
    // A client of the ended attachment can do neither.
    let refused = node.client_says(write(9, 3, block(0, 8)));
    assert!(!is_done(&refused, 9) && !is_done(&node.sync(), 9));
}

#[test]
fn who_was_in_sync_before_a_salvage_is_refused_by_the_one_that_took_over() {
    let mut node = stale();
    node.feed(order(ControlDown::Configs(vec![salvaged()])));
    node.sync();
    let of = term(1, 2);
    let collect = DataMessage::Collect { config: Box::new(left()), term: of };
    let sent = node.peer_says(1, collect);
    let refused = refusal(&sent);
    let knows = |refusal: &PeerRefusal| matches!(refusal, PeerRefusal::LowerEpoch(known) if known.epoch == Epoch(3));
    assert!(refused.is_some_and(knows), "{sent:?}");
}
