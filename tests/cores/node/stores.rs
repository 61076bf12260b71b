//! A node with several stores: a message about a replica waits only for the journal of its own store, and a store
//! failure affects only that store's replicas.

use crate::zone::node::{TestNode, block, messages, order, serving};
use crate::zone::{self, chunk, replica};
use ashlar_node_core::durable::DurableState;
use ashlar_node_core::{Alarm, NodeInput, PeerProcess, Record};
use ashlar_types::message::cluster::{Change, ControlDown};
use ashlar_types::message::data::{DataMessage, Network, PeerRefusal, Refusal, RequestFence};
use ashlar_types::{
    ChunkConfig, Epoch, Generation, Incarnation, Lsn, NodeId, ReplicaId, RequestId, SessionId,
    StaleInfo, StartNumber, StoreId, Term,
};
use std::time::Duration;

/// The stores of node 1.
const A: StoreId = StoreId(10);
const B: StoreId = StoreId(11);

/// A replica of node 1 on the given store.
fn ours(store: StoreId, incarnation: u64) -> ReplicaId {
    ReplicaId { node: NodeId(1), store, incarnation: Incarnation(incarnation) }
}

fn config(index: u32, epoch: u64, in_sync: &[ReplicaId]) -> ChunkConfig {
    let (primary, in_sync) = (in_sync[0], in_sync.to_vec());
    ChunkConfig { chunk: chunk(index), primary, in_sync, ..zone::config(epoch) }
}

/// Node 1 follows node 2 in chunk 0 on store A and in chunk 1 on store B.
fn following() -> TestNode {
    let mut node = restarted([(A, DurableState::default()), (B, DurableState::default())]);
    let configs = vec![
        config(0, 1, &[replica(2), ours(A, 1), replica(3)]),
        config(1, 1, &[replica(2), ours(B, 1), replica(3)]),
    ];
    node.feed(order(ControlDown::Configs(configs)));
    node.sync_store(A);
    node.sync_store(B);
    for index in [0, 1] {
        let config = Box::new(node.core.config(chunk(index)).unwrap().clone());
        node.peer_says(2, DataMessage::Collect { config, term: term() });
        node.sync_store(A);
        node.sync_store(B);
        let open = DataMessage::OpenTerm {
            chunk: chunk(index),
            epoch: Epoch(1),
            term: term(),
            base: Lsn::ZERO,
            overwrite: vec![],
        };
        node.peer_says(2, open);
    }
    node.sync_store(A);
    node.sync_store(B);
    node
}

fn term() -> Term {
    Term { elected: Epoch(1), start: StartNumber(5) }
}

fn lsn(counter: u64) -> Lsn {
    Lsn { term: term(), counter }
}

fn mirror(index: u32, counter: u64) -> DataMessage {
    DataMessage::Mirror {
        chunk: chunk(index),
        epoch: Epoch(1),
        lsn: lsn(counter),
        committed: Lsn::ZERO,
        data: block(0, 7),
    }
}

/// Node 1 in its second start, with what it has found on its stores.
fn restarted(found: impl IntoIterator<Item = (StoreId, DurableState)>) -> TestNode {
    let (mut node, _) = TestNode::on_stores(1, 2, found);
    for peer in 2..=4 {
        node.link_up(peer, 5);
    }
    node
}

/// Acknowledged prefixes, by chunk.
fn acks(sent: &[DataMessage]) -> Vec<(u32, u64)> {
    let ack = |message: &DataMessage| match message {
        DataMessage::MirrorAck { chunk, lsn, .. } => Some((chunk.index.0, lsn.counter)),
        _ => None,
    };
    sent.iter().filter_map(ack).collect()
}

fn write(index: u32, id: u64) -> DataMessage {
    let stamp = RequestFence {
        chunk: chunk(index),
        epoch: Epoch(1),
        generation: Generation(1),
        session: SessionId(1),
    };
    DataMessage::Write { id: RequestId(id), stamp, data: block(0, 9) }
}

#[test]
fn an_acknowledgement_waits_for_the_journal_of_its_own_store_alone() {
    let mut node = following();
    let mut sent = messages(node.peer_says(2, mirror(0, 1)));
    sent.extend(messages(node.peer_says(2, mirror(1, 1))));
    assert_eq!(acks(&sent), [], "nothing is durable");
    // The disk of A hangs; that of B is unaffected.
    assert_eq!(acks(&messages(node.sync_store(B))), [(1, 1)]);
    node.peer_says(2, mirror(1, 2));
    assert_eq!(
        acks(&messages(node.sync_store(B))),
        [(1, 2)],
        "A's disk holds up its own replicas alone"
    );
    assert_eq!(acks(&messages(node.sync_store(A))), [(0, 1)]);
}

#[test]
fn a_failed_store_says_nothing_more_and_the_others_go_on() {
    let mut node = following();
    node.peer_says(2, mirror(0, 1));
    node.peer_says(2, mirror(1, 1));
    let sent = messages(node.feed(NodeInput::StoreFailed { store: A }));
    assert_eq!(acks(&sent), [], "what was not durable is never acknowledged");
    let not_held = DataMessage::PeerRefused { chunk: chunk(0), refusal: PeerRefusal::NotHeld };
    assert!(sent.contains(&not_held), "the primary hears it at once: {sent:?}");
    assert_eq!(node.alarms, [Alarm::StoreLost { store: A, replicas: 1 }]);
    // The journal thread's last event arrives late.
    assert_eq!(messages(node.sync_store(A)), []);
    assert_eq!(acks(&messages(node.sync_store(B))), [(1, 1)]);
    assert_eq!(messages(node.peer_says(2, mirror(0, 2))), [not_held]);
    assert!(node.core.config(chunk(0)).is_none());
    node.peer_says(2, mirror(1, 2));
    assert_eq!(acks(&messages(node.sync_store(B))), [(1, 2)]);
    // Spurious repetition is harmless.
    node.feed(NodeInput::StoreFailed { store: A });
    assert_eq!(node.alarms.len(), 1);
    node.now = node.now + Duration::from_secs(1);
    node.feed(NodeInput::Tick);
    let told: Vec<StoreId> = node.last_heartbeat.stores.iter().map(|store| store.store).collect();
    assert_eq!(told, [B]);
}

#[test]
fn a_configuration_of_before_makes_no_replica_again_after_the_store_has_failed() {
    let mut node = following();
    let old = config(0, 1, &[replica(2), ours(A, 1), replica(3)]);
    node.feed(NodeInput::StoreFailed { store: A });
    node.feed(order(ControlDown::Configs(vec![old])));
    assert!(node.core.config(chunk(0)).is_none(), "the store is not there");
    // Nor does a configuration that names the other store under an already adopted epoch.
    node.feed(order(ControlDown::Configs(vec![config(
        0,
        1,
        &[replica(2), ours(B, 1), replica(3)],
    )])));
    assert!(node.core.config(chunk(0)).is_none());
    // A later one does: it gives the node a new replica, to be filled on the working store.
    let mut later = config(0, 4, &[replica(2), replica(3)]);
    later.learners = vec![ours(B, 4)];
    node.feed(order(ControlDown::Configs(vec![later])));
    node.sync_store(B);
    let report = node.reported.iter().rfind(|report| report.chunk == chunk(0)).unwrap();
    assert_eq!((report.replica, report.adopted), (ours(B, 4), Epoch(4)));
}

#[test]
fn a_primary_on_a_failed_store_sends_its_clients_on() {
    let mut node = restarted([(A, DurableState::default()), (B, DurableState::default())]);
    let alone = |index, store| ChunkConfig {
        copies_wanted: 1,
        copies_min: 1,
        ..config(index, 1, &[ours(store, 1)])
    };
    node.feed(order(ControlDown::Configs(vec![alone(0, A), alone(1, B)])));
    for _ in 0..3 {
        node.sync_store(A);
        node.sync_store(B);
    }
    node.now = node.now + Duration::from_secs(1);
    node.feed(NodeInput::Tick);
    node.client_says(write(0, 1));
    node.client_says(write(1, 2));
    let sent = messages(node.feed(NodeInput::StoreFailed { store: A }));
    let refused = |id| move |message: &DataMessage| matches!(message, DataMessage::Refused { id: of, .. } if *of == RequestId(id));
    assert!(sent.iter().any(refused(1)), "{sent:?}");
    let sent = messages(node.client_says(write(0, 3)));
    let refusal = Refusal::UnknownChunk;
    assert_eq!(sent, [DataMessage::Refused { id: RequestId(3), refusal }]);
    let done = DataMessage::WriteDone { id: RequestId(2) };
    assert!(
        messages(node.sync_store(B)).contains(&done),
        "the other store's chunk is written as before"
    );
}

#[test]
fn of_two_replicas_of_a_chunk_the_later_configuration_keeps_one() {
    // While store A was absent, the chunk was filled on store B and got in sync.
    let before = following();
    let mut node = restarted([(B, DurableState::default())]);
    let mut later = config(0, 6, &[replica(2), replica(3)]);
    later.learners = vec![ours(B, 6)];
    node.feed(order(ControlDown::Configs(vec![later])));
    node.sync_store(B);
    for found in [[before.found(A), node.found(B)], [node.found(B), before.found(A)]] {
        let mut both = restarted(found);
        assert_eq!(both.core.durable(chunk(0)).unwrap().replica, ours(B, 6));
        assert_eq!(both.journals[&A], [Record::Erase { chunk: chunk(0) }]);
        assert!(!both.journals.contains_key(&B));
        // Once more, with the erasure durable: nothing is left to do.
        let erased = {
            let (_, mut state) = before.found(A);
            state.apply(&Record::Erase { chunk: chunk(0) });
            state
        };
        let again = restarted([(A, erased), node.found(B)]);
        assert!(again.journals.is_empty());
        assert_eq!(again.core.durable(chunk(0)).unwrap().replica, ours(B, 6));
        // What the earlier replica refused stays refused.
        both.feed(order(ControlDown::Configs(vec![config(
            0,
            1,
            &[replica(2), ours(A, 1), replica(3)],
        )])));
        assert_eq!(both.core.durable(chunk(0)).unwrap().replica, ours(B, 6));
    }
}

#[test]
fn a_replica_that_comes_to_another_store_leaves_nothing_on_the_former_one() {
    let mut node = following();
    let mut later = config(0, 4, &[replica(2), replica(3)]);
    later.learners = vec![ours(B, 4)];
    node.feed(order(ControlDown::Configs(vec![later])));
    assert_eq!(node.core.durable(chunk(0)).unwrap().replica, ours(B, 4));
    assert!(node.journals[&A].contains(&Record::Erase { chunk: chunk(0) }));
    // Whichever records survive a crash, one replica is found.
    for kept in 0..=node.journals[&A].len() {
        let mut state = DurableState::default();
        node.journals[&A].iter().take(kept).for_each(|record| state.apply(record));
        let found = restarted([(A, state), node.found(B)]);
        assert_eq!(found.core.durable(chunk(0)).unwrap().replica, ours(B, 4), "{kept} records");
    }
}

#[test]
fn shortage_of_space_is_of_one_store() {
    let mut node = following();
    let (capacity_bytes, used_bytes) = (1 << 30, (1 << 30) + 1);
    node.feed(NodeInput::Space { store: B, capacity_bytes, used_bytes });
    node.feed(NodeInput::Space { store: A, capacity_bytes, used_bytes: 5 });
    node.now = node.now + Duration::from_secs(1);
    let sent = messages(node.feed(NodeInput::Tick));
    let short = sent.iter().find_map(|message| match message {
        DataMessage::Beat { short_of_space, .. } => Some(short_of_space.clone()),
        _ => None,
    });
    assert_eq!(short, Some(vec![B]));
    let told: Vec<(StoreId, u64)> =
        node.last_heartbeat.stores.iter().map(|store| (store.store, store.used_bytes)).collect();
    assert_eq!(told, [(A, 5), (B, (1 << 30) + 1)]);
}

#[test]
fn gaps_of_one_store_are_not_those_of_another() {
    let mut gaps = DurableState::default();
    gaps.note_gaps();
    let mut node = restarted([(A, gaps), (B, DurableState::default())]);
    node.feed(order(ControlDown::Configs(vec![
        config(0, 1, &[replica(2), ours(A, 1), replica(3)]),
        config(1, 1, &[replica(2), ours(B, 1), replica(3)]),
    ])));
    assert!(node.core.durable(chunk(0)).unwrap().suspect, "it may have held it before");
    assert!(!node.core.durable(chunk(1)).unwrap().suspect);
}

#[test]
fn an_erasure_is_confirmed_by_the_journal_of_its_store() {
    let mut node = following();
    node.feed(order(ControlDown::Erase(vec![(chunk(0), ours(A, 1))])));
    let gone = |node: &TestNode| {
        node.reported.iter().any(|report| {
            report.state == ashlar_types::message::cluster::ReplicaState::Gone
                && report.replica == ours(A, 1)
        })
    };
    node.sync_store(B);
    assert!(!gone(&node), "the other journal says nothing about it");
    node.sync_store(A);
    assert!(gone(&node));
    assert!(node.core.config(chunk(1)).is_some());
    // An order for the same chunk on another store erases nothing.
    node.feed(order(ControlDown::Erase(vec![(chunk(1), ours(A, 1))])));
    assert!(node.core.config(chunk(1)).is_some());
}

#[test]
fn a_collect_is_answered_behind_the_right_journal() {
    let mut node = following();
    let later = Term { elected: Epoch(2), start: StartNumber(9) };
    let config =
        Box::new(ChunkConfig { elected: Epoch(2), ..config(0, 2, &[replica(3), ours(A, 1)]) });
    node.peer_says(3, DataMessage::Collect { config, term: later });
    // Wait for the lease granted to the former primary to expire.
    node.now = node.now + Duration::from_secs(2);
    let mut sent = messages(node.feed(NodeInput::Tick));
    sent.extend(messages(node.sync_store(B)));
    let collected = |sent: &[DataMessage]| {
        sent.iter().any(|message| matches!(message, DataMessage::Collected { .. }))
    };
    assert!(!collected(&sent), "the adoption is not durable on its store");
    assert!(collected(&messages(node.sync_store(A))));
}

#[test]
fn a_primary_searches_at_once_when_a_running_peer_reconnects_without_a_store() {
    let info = StaleInfo { last_in_sync: Epoch(1), suspect: false };
    let mut node = serving(zone::config(1));
    let in_sync = vec![replica(1), replica(2)];
    let without = ChunkConfig { in_sync, stale: vec![(replica(3), info)], ..zone::config(2) };
    node.feed(order(ControlDown::Configs(vec![without])));
    node.sync();
    for (stores, change) in [
        (vec![replica(3).store, B], Change::ReadoptStale { replica: replica(3) }),
        (vec![B], Change::SeekLearner),
    ] {
        let process = PeerProcess { stores, start: StartNumber(1) };
        node.feed(NodeInput::LinkUp { node: NodeId(3), network: Network::Primary, process });
        node.tick_after(Duration::from_millis(250));
        assert_eq!(node.proposed.last(), Some(&change));
    }
}
