//! Readers alongside the attachment (docs/internals/decisions/0021): they see committed data, write nothing, and fence
//! no client.

use crate::zone::node::{
    TestNode, block, config, is_done, lsn, order, replica, serving, stamp, term, write,
};
use ashlar_types::message::cluster::ControlDown;
use ashlar_types::message::data::{DataMessage, NotReady, Refusal, RequestFence};
use ashlar_types::{BlockRange, ChunkConfig, Generation, NodeId, RequestId, SessionId};

/// A reader's stamp; its connections are numbered separately from those of the attachment.
fn reader(epoch: u64) -> RequestFence {
    RequestFence { generation: Generation::READER, session: SessionId(9), ..stamp(epoch) }
}

fn read(id: u64, stamp: RequestFence) -> DataMessage {
    DataMessage::Read { id: RequestId(id), stamp, range: BlockRange::new(3, 1) }
}

fn refused(sent: &[(NodeId, DataMessage)], request: u64) -> Option<&Refusal> {
    sent.iter().find_map(|(_, message)| match message {
        DataMessage::Refused { id, refusal } if *id == RequestId(request) => Some(refusal),
        _ => None,
    })
}

/// Whether a request is answered once the store has read it and the other replicas have confirmed.
fn is_read(node: &mut TestNode, request: u64) -> bool {
    let mut sent = node.answer_reads(7);
    for peer in [2, 3] {
        let (chunk, of) = (crate::zone::node::chunk(), term(1, 1));
        sent.extend(node.peer_says(peer, DataMessage::Confirmed { chunk, term: of, round: 1 }));
    }
    sent.iter().any(|(_, m)| matches!(m, DataMessage::ReadDone { id, .. } if id.0 == request))
}

#[test]
fn a_reader_reads_whatever_attachment_there_is() {
    for generation in [0, 1, 5] {
        let current = ChunkConfig { generation: Generation(generation), ..config(1) };
        let mut node = serving(current);
        let sent = node.client_says(read(7, reader(1)));
        assert_eq!(refused(&sent, 7), None, "generation {generation}");
        assert!(is_read(&mut node, 7), "generation {generation}");
    }
}

#[test]
fn a_reader_writes_and_trims_nothing() {
    let mut node = serving(config(1));
    let data = block(3, 1);
    let write = DataMessage::Write { id: RequestId(7), stamp: reader(1), data };
    let sent = node.client_says(write);
    assert_eq!(refused(&sent, 7), Some(&Refusal::BadRequest));
    assert_eq!(node.core.durable(crate::zone::node::chunk()).unwrap().last, lsn(term(1, 1), 0));
}

#[test]
fn a_reader_ends_no_session_of_the_attachment_and_none_of_them_ends_it() {
    // Fewer in sync than `copies_min`: writes wait, as do the requests behind them.
    let alone = ChunkConfig { in_sync: vec![replica(1)], ..config(1) };
    let mut node = serving(alone);
    assert!(node.client_says(write(7, 1, block(3, 1))).is_empty(), "it waits");
    let sent = node.client_says(read(8, reader(1)));
    assert_eq!((refused(&sent, 7), refused(&sent, 8)), (None, None));
    // The attachment's next connection.
    let newer = RequestFence { session: SessionId(2), ..stamp(1) };
    let data = block(3, 2);
    let sent = node.client_says(DataMessage::Write { id: RequestId(9), stamp: newer, data });
    assert_eq!(refused(&sent, 7), Some(&Refusal::SessionEnded));
    assert_eq!(refused(&sent, 8), None, "a reader is of no session");
    assert_eq!(refused(&node.client_says(read(10, newer)), 10), None, "the newest one speaks");
}

#[test]
fn a_newer_attachment_leaves_readers_and_gives_them_the_new_epoch() {
    let mut node = serving(config(1));
    node.client_says(read(7, reader(1)));
    let newer = ChunkConfig { generation: Generation(2), ..config(2) };
    let sent = node.feed(order(ControlDown::Configs(vec![newer])));
    assert_eq!(refused(&sent, 7), None);
    let sent = node.client_says(read(8, reader(1)));
    assert!(matches!(refused(&sent, 8), Some(Refusal::WrongEpoch(known)) if known.epoch.0 == 2));
    assert_eq!(refused(&node.client_says(read(9, reader(2))), 9), None);
}

#[test]
fn however_many_readers_ask_the_attachment_finds_a_place() {
    let mut node = serving(config(1));
    let full = |sent: &[_], id| refused(sent, id) == Some(&Refusal::NotReady(NotReady::QueueFull));
    // The store answers nothing.
    let turned_away = (100..5_000).find(|id| full(&node.client_says(read(*id, reader(1))), *id));
    assert!(turned_away.is_some(), "readers take every place");
    assert!(!full(&node.client_says(read(7, stamp(1))), 7));
    node.client_says(write(8, 1, block(5, 1)));
    let mut sent = node.sync();
    for peer in [2, 3] {
        sent.extend(node.ack(peer, lsn(term(1, 1), 1)));
    }
    assert!(is_done(&sent, 8), "the writer waits for readers");
}
