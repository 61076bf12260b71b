//! A store that was restored from a snapshot, beside a primary that does not know yet that it is deposed.

use crate::zone::node::*;
use crate::zone::{store_of, volume_id};
use ashlar_node_core::durable::DurableState;
use ashlar_node_core::{Alarm, NodeInput, Record};
use ashlar_types::level::FeatureLevel;
use ashlar_types::message::cluster::{ControlDown, Order, ReplicaState};
use ashlar_types::message::data::{DataMessage, Network, NotReady, Refusal};
use ashlar_types::message::marks::{MarkReport, MarkedAdoption, StoreMark};
use ashlar_types::{ChunkConfig, ChunkId, ControlTerm, Epoch, NodeId, RequestId};
use std::time::Duration;

/// Node 2 starts in a zone of four. Its configuration does not name node 4.
fn started(found: DurableState) -> TestNode {
    let (mut node, _) = TestNode::new(2, 2, found);
    node.feed(NodeInput::Level(FeatureLevel::HIGHEST));
    node.feed(NodeInput::KnownPeers((1..=4).map(NodeId).collect()));
    for peer in [1, 3, 4] {
        node.link_up(peer, 1);
    }
    node
}

fn snapshot() -> DurableState {
    following().0.crash()
}

fn adopted(epoch: u64) -> StoreMark {
    let adopted = MarkedAdoption { chunk: chunk(), replica: replica(2), epoch: Epoch(epoch) };
    StoreMark { store: store_of(2), adopted: Some(adopted), is_restored: false }
}

fn remembers(node: &mut TestNode, peer: u32, remembered: &[StoreMark]) -> Sent {
    let report = MarkReport { own: vec![], remembered: remembered.to_vec() };
    node.feed(NodeInput::Marks { node: NodeId(peer), report })
}

/// Only node 4 remembers anything.
fn told(found: DurableState, mark: StoreMark) -> TestNode {
    let mut node = started(found);
    for (peer, marks) in [(1, &[][..]), (3, &[]), (4, &[mark])] {
        remembers(&mut node, peer, marks);
    }
    node
}

/// The primary of epoch 1 asks for every kind of confirmation. Returns the answers.
fn asked(node: &mut TestNode) -> Vec<DataMessage> {
    let of = term(1, 1);
    let requests = [
        mirror(1, lsn(of, 1), block(0, 1)),
        DataMessage::Confirm { chunk: chunk(), epoch: Epoch(1), term: of, round: 1 },
        DataMessage::Collect { config: Box::new(config(1)), term: of },
    ];
    let mut sent: Sent = requests.into_iter().flat_map(|one| node.peer_says(1, one)).collect();
    sent.extend(node.sync());
    messages(sent)
}

fn confirms(node: &mut TestNode) -> bool {
    asked(node).iter().any(|message| matches!(message, DataMessage::MirrorAck { .. }))
}

fn pass(node: &mut TestNode, millis: u64) -> Sent {
    (0..millis / 100).flat_map(|_| node.tick_after(Duration::from_millis(100))).collect()
}

fn configure(node: &mut TestNode, config: ChunkConfig) {
    node.feed(order(ControlDown::Configs(vec![config])));
}

/// The marks of its own that a node now sends to node 4.
fn own_marks(node: &mut TestNode) -> Vec<StoreMark> {
    pass(node, 1_000);
    node.marks[&NodeId(4)].own.clone()
}

#[test]
fn a_restarted_follower_confirms_nothing_until_every_peer_has_reported() {
    let mut node = started(snapshot());
    assert_eq!(asked(&mut node), []);
    assert_eq!([1, 3].map(|peer| remembers(&mut node, peer, &[])), [[], []]);
    assert_eq!(acked(&remembers(&mut node, 4, &[adopted(1)])), Some(lsn(term(1, 1), 1)));
}

#[test]
fn it_waits_a_second_for_a_silent_peer_and_not_at_all_for_one_that_is_down() {
    let mut node = started(snapshot());
    asked(&mut node);
    assert_eq!(acked(&pass(&mut node, 900)), None);
    assert!(acked(&pass(&mut node, 100)).is_some());

    let mut node = started(snapshot());
    for network in [Network::Primary, Network::Replication] {
        node.feed(NodeInput::LinkDown { node: NodeId(4), network, refused: true });
    }
    [1, 3].map(|peer| remembers(&mut node, peer, &[])).concat();
    assert!(confirms(&mut node));
}

#[test]
fn a_store_that_has_forgotten_an_epoch_confirms_nothing_to_its_former_primary() {
    let mut node = started(snapshot());
    asked(&mut node);
    let sent = [1, 3, 4].map(|peer| remembers(&mut node, peer, &[adopted(2)])).concat();
    assert_eq!((sent, asked(&mut node)), (vec![], vec![]));
    assert_eq!(node.alarms, [Alarm::StoreRestored { store: store_of(2), peer: NodeId(1) }]);

    node.feed(NodeInput::ControlUp);
    pass(&mut node, 100);
    assert_eq!(node.requested, [chunk()]);
    let in_sync = vec![replica(3), replica(4)];
    configure(
        &mut node,
        ChunkConfig { primary: replica(3), elected: Epoch(2), in_sync, ..config(9) },
    );
    assert!(!confirms(&mut node));
    assert_eq!(node.state(), ReplicaState::Stale);
}

#[test]
fn a_restored_replica_goes_on_if_the_control_plane_confirms_its_epoch_but_not_if_a_peer_does() {
    let mut node = told(snapshot(), adopted(2));
    node.peer_says(1, DataMessage::Adopt { config: Box::new(config(1)) });
    assert!(!confirms(&mut node));
    configure(&mut node, config(1));
    assert!(confirms(&mut node));
}

#[test]
fn a_restored_sole_primary_serves_nobody_until_the_control_plane_confirms_it() {
    let (primary, in_sync) = (replica(2), vec![replica(2)]);
    let alone = ChunkConfig { primary, in_sync, copies_wanted: 1, copies_min: 1, ..config(1) };
    let mut node = told(TestNode::with(2, alone.clone()).0.crash(), adopted(2));
    node.sync();
    let refusal = Refusal::NotReady(NotReady::OpeningTerm);
    let sent = messages(node.client_says(write(1, 1, block(0, 1))));
    assert_eq!(sent, [DataMessage::Refused { id: RequestId(1), refusal }]);
    configure(&mut node, alone);
    node.client_says(write(2, 1, block(0, 1)));
    assert!(is_done(&node.sync(), 2));
}

#[test]
fn a_replica_that_a_relayed_order_recreates_on_a_restored_store_confirms_nothing() {
    let mut node = told(DurableState::default(), adopted(2));
    let order = Order { term: ControlTerm(7), message: ControlDown::Configs(vec![config(1)]) };
    node.peer_says(3, DataMessage::Relayed { order: Box::new(order) });
    assert_eq!(asked(&mut node).iter().find(|m| matches!(m, DataMessage::Collected { .. })), None);
    assert!(node.core.config(chunk()).is_some());
}

#[test]
fn adopting_the_forgotten_epoch_again_does_not_hide_the_restore() {
    let mut node = started(snapshot());
    configure(&mut node, config(2));
    node.sync();
    assert_eq!(own_marks(&mut node), [], "node 4 would forget what it has not told yet");
    remembers(&mut node, 4, &[adopted(2)]);
    assert_eq!(node.alarms.len(), 1);
}

#[test]
fn the_doubt_outlasts_a_restart_until_the_confirmation_is_durable() {
    let mut node = told(snapshot(), adopted(2));
    let [mark] = own_marks(&mut node).try_into().unwrap();
    let mut node = told(node.crash(), mark);
    assert!(!confirms(&mut node));
    configure(&mut node, config(2));
    assert!(own_marks(&mut node)[0].is_restored);
    node.sync();
    assert_eq!(own_marks(&mut node), [adopted(2)]);
}

#[test]
fn a_power_cut_forgets_no_mark() {
    let mut node = told(snapshot(), adopted(1));
    configure(&mut node, config(2));
    assert_eq!(own_marks(&mut node), []);
    node.sync();
    assert_eq!(own_marks(&mut node), [adopted(2)]);
    remembers(&mut node, 4, &[adopted(2)]);
    assert_eq!(node.alarms, []);
}

#[test]
fn a_replica_that_was_erased_since_its_mark_is_no_sign_of_a_restore() {
    let ended = |volume| {
        let chunk = ChunkId { volume: volume_id(volume), ..chunk() };
        Record::Refuse { chunk, upto: Epoch(u64::MAX) }
    };
    let mut found = snapshot();
    found.apply(&Record::Erase { chunk: chunk() });
    // The note of its volume is the first to make room for others.
    for volumes in [0..0, 1..2, 2..5_000] {
        volumes.for_each(|volume| found.apply(&ended(volume)));
        assert_eq!(told(found.clone(), adopted(1)).alarms, []);
    }
}

#[test]
fn a_node_returns_the_marks_of_a_peer_as_soon_as_it_connects() {
    let (mut node, _) = TestNode::new(4, 1, DurableState::default());
    node.feed(NodeInput::Level(FeatureLevel::HIGHEST));
    for own in [vec![adopted(1)], vec![adopted(2)], vec![]] {
        let report = MarkReport { own, remembered: vec![] };
        node.feed(NodeInput::Marks { node: NodeId(2), report });
    }
    node.link_up(2, 2);
    assert_eq!(node.marks[&NodeId(2)].remembered, [adopted(2)]);
}

#[test]
fn beside_the_previous_release_nothing_is_sent_or_awaited() {
    let (mut node, _) = TestNode::new(2, 2, snapshot());
    node.feed(NodeInput::Level(FeatureLevel(3)));
    node.link_up(1, 1);
    assert!(confirms(&mut node));
    pass(&mut node, 2_000);
    assert!(node.marks.is_empty());
}
