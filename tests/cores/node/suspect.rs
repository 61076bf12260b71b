//! A replica that its store has partly lost does not participate, and returns as a new incarnation.
//!
//! Each test fails when its rule is removed.

use crate::zone::node::{TestNode, beat, chunk, config, messages, order, replica};
use ashlar_node_core::durable::DurableState;
use ashlar_node_core::{NodeInput, Record};
use ashlar_types::message::cluster::{Change, ControlDown, ReplicaState};
use ashlar_types::message::data::{
    DataMessage, History, NotReady, PeerRefusal, Refusal, RequestFence,
};
use ashlar_types::{
    BlockData, BlockRange, ChunkConfig, Epoch, Generation, Incarnation, Lsn, NodeId, ReplicaId,
    RequestId, SessionId, StartNumber, StoreId, Term,
};
use std::time::Duration;

fn incarnation(node: u32, number: u64) -> ReplicaId {
    let (node, store) = (NodeId(node), StoreId(u128::from(node)));
    ReplicaId { node, store, incarnation: Incarnation(number) }
}

/// Node 3 removed as suspect; `learner` is filled in its place.
fn refilling(epoch: u64, learner: ReplicaId) -> ChunkConfig {
    let in_sync = vec![replica(1), replica(2)];
    ChunkConfig { in_sync, learners: vec![learner], ..config(epoch) }
}

fn term(start: u64) -> Term {
    Term { elected: Epoch(1), start: StartNumber(start) }
}

/// A node in its second start, with what its store has recovered.
fn restarted(number: u32, recovered: DurableState) -> TestNode {
    let (mut node, _) = TestNode::new(number, 2, recovered);
    for peer in (1..=4).filter(|peer| *peer != number) {
        node.link_up(peer, 1);
    }
    node
}

/// Delivers a peer's message; returns all answers, including those after the journal syncs.
fn deliver(node: &mut TestNode, peer: u32, message: DataMessage) -> Vec<DataMessage> {
    messages([node.peer_says(peer, message), node.sync()].concat())
}

fn command(node: &mut TestNode, message: ControlDown) {
    node.feed(order(message));
    node.sync();
}

/// The recovered state of a store that held `replica` under `config` and marked it suspect.
fn marked(replica: ReplicaId, config: ChunkConfig) -> DurableState {
    let mut state = DurableState::default();
    state.apply(&Record::Adopt { replica, config });
    state.apply(&Record::Suspect { chunk: chunk() });
    state
}

fn stamp() -> RequestFence {
    let (generation, session) = (Generation(1), SessionId(1));
    RequestFence { chunk: chunk(), epoch: Epoch(1), generation, session }
}

fn is_not_held(sent: &[DataMessage]) -> bool {
    matches!(sent, [DataMessage::PeerRefused { refusal: PeerRefusal::NotHeld, .. }])
}

/// Every request that a primary may send to a secondary.
fn requests(config: &ChunkConfig, of: Term) -> Vec<DataMessage> {
    let (chunk, epoch) = (chunk(), config.epoch);
    let (range, lsn) = (BlockRange::new(0, 1), Lsn::opening(of));
    let data = BlockData::holes(range);
    vec![
        DataMessage::Collect { config: Box::new(config.clone()), term: of },
        DataMessage::Fetch { chunk, epoch, term: of, range },
        DataMessage::OpenTerm { chunk, epoch, term: of, base: Lsn::ZERO, overwrite: vec![] },
        DataMessage::Mirror {
            chunk,
            epoch,
            lsn: lsn.next(),
            committed: Lsn::ZERO,
            data: data.clone(),
        },
        DataMessage::Confirm { chunk, epoch, term: of, round: 1 },
        DataMessage::OpenLearner {
            config: Box::new(config.clone()),
            base: lsn,
            learner_start: StartNumber(2),
        },
        DataMessage::Copy {
            chunk,
            epoch,
            read_at: lsn,
            learner_start: StartNumber(2),
            number: 1,
            data,
        },
    ]
}

#[test]
fn a_suspect_secondary_refuses_everything_as_not_held_and_keeps_nothing_of_it() {
    let mut node = restarted(3, marked(replica(3), config(1)));
    for epoch in [1, 2] {
        for request in requests(&config(epoch), term(1)) {
            let sent = deliver(&mut node, 1, request.clone());
            assert!(is_not_held(&sent), "epoch {epoch}, {request:?}: {sent:?}");
        }
    }
    // Nor does it report epochs: its record of the adopted epoch is unreliable.
    for request in requests(&config(7), term(1)) {
        if matches!(request, DataMessage::Mirror { .. } | DataMessage::Confirm { .. }) {
            let sent = deliver(&mut node, 1, request.clone());
            assert!(is_not_held(&sent), "{request:?}: {sent:?}");
        }
    }
    assert!(node.journal.iter().all(|record| matches!(record, Record::Adopt { .. })));
    let told = DataMessage::Committed { chunk: chunk(), epoch: Epoch(2), lsn: Lsn::ZERO.next() };
    assert!(deliver(&mut node, 1, told).is_empty());
}

#[test]
fn a_suspect_replica_says_so_under_every_epoch_that_names_it() {
    let mut node = restarted(1, marked(replica(1), config(1)));
    assert_eq!(node.state(), ReplicaState::Suspect);
    command(&mut node, ControlDown::Configs(vec![config(4)]));
    let last = node.reported.last().unwrap();
    assert_eq!((last.state, last.adopted), (ReplicaState::Suspect, Epoch(4)));
}

#[test]
fn a_suspect_primary_collects_nothing_and_serves_nothing() {
    let mut node = restarted(1, marked(replica(1), config(1)));
    node.sync();
    let of = term(2);
    for peer in [2, 3] {
        let (chunk, epoch) = (chunk(), Epoch(1));
        let history = History::default();
        deliver(&mut node, peer, DataMessage::Collected { chunk, epoch, term: of, history });
    }
    node.now = node.now + Duration::from_secs(1);
    let sent = messages(node.feed(NodeInput::Tick));
    assert!(sent.iter().all(|m| matches!(m, DataMessage::Beat { .. })), "{sent:?}");
    let read = DataMessage::Read { id: RequestId(1), stamp: stamp(), range: BlockRange::new(0, 1) };
    let sent = messages(node.client_says(read));
    let expected = Refusal::NotReady(NotReady::OpeningTerm);
    assert!(
        matches!(sent.as_slice(), [DataMessage::Refused { refusal, .. }] if *refusal == expected),
        "{sent:?}"
    );
    assert!(node.proposed.is_empty());
}

#[test]
fn a_suspect_replica_is_no_learner_under_its_own_name() {
    let mut node = restarted(3, marked(replica(3), config(1)));
    let same = refilling(5, replica(3));
    for request in requests(&same, term(1)) {
        assert!(is_not_held(&deliver(&mut node, 1, request)));
    }
    assert_eq!(node.state(), ReplicaState::Suspect);
}

#[test]
fn a_later_incarnation_takes_the_place_of_a_suspect_one_and_starts_empty() {
    let mut node = restarted(3, marked(replica(3), config(1)));
    let anew = incarnation(3, 5);
    let config = refilling(5, anew);
    let base = Lsn::opening(term(1));
    let learner_start = StartNumber(2);
    let open = DataMessage::OpenLearner { config: Box::new(config), base, learner_start };
    let sent = deliver(&mut node, 1, open);
    assert!(matches!(sent.as_slice(), [DataMessage::MirrorAck { .. }]), "{sent:?}");
    let durable = node.core.durable(chunk()).unwrap();
    assert_eq!((durable.replica, durable.suspect, durable.last), (anew, false, base));
    assert!(matches!(node.state(), ReplicaState::Filling { .. }));
    assert!(node.alarms.is_empty());
    // The former incarnation is gone: an order to erase it is confirmed and erases nothing.
    command(&mut node, ControlDown::Erase(vec![(chunk(), replica(3))]));
    let gone = node.reported.iter().find(|report| report.state == ReplicaState::Gone);
    assert_eq!(gone.map(|report| report.replica), Some(replica(3)));
    assert_eq!(node.core.durable(chunk()).map(|held| held.replica), Some(anew));
}

#[test]
fn nothing_but_a_later_learner_takes_the_place_of_a_replica() {
    let held = incarnation(3, 5);
    let in_sync = vec![replica(1), replica(2), incarnation(3, 7)];
    for contradiction in [
        refilling(9, incarnation(3, 4)),
        refilling(1, incarnation(3, 7)),
        ChunkConfig { in_sync, ..config(9) },
    ] {
        let mut node = restarted(3, marked(held, refilling(6, held)));
        command(&mut node, ControlDown::Configs(vec![contradiction.clone()]));
        let kept = node.core.durable(chunk()).unwrap().replica;
        assert_eq!(kept, held, "gave way to {contradiction:?}");
        assert_eq!(node.alarms.len(), 1);
    }
}

#[test]
fn a_store_with_gaps_does_not_take_itself_for_an_empty_replica_in_sync() {
    let mut state = DurableState::default();
    state.note_gaps();
    let mut node = restarted(3, state.clone());
    let sent =
        deliver(&mut node, 1, DataMessage::Collect { config: Box::new(config(1)), term: term(1) });
    assert!(is_not_held(&sent), "told a primary that it has nothing: {sent:?}");
    assert!(matches!(node.journal.last(), Some(Record::Suspect { .. })), "the mark is durable");
    assert_eq!(node.state(), ReplicaState::Suspect);
    // As a learner it starts empty, whatever it held before.
    let mut node = restarted(3, state);
    command(&mut node, ControlDown::Configs(vec![refilling(5, incarnation(3, 5))]));
    assert!(matches!(node.state(), ReplicaState::Filling { .. }));
}

/// It may have been promoted and elected since, and would confirm the reads of a deposed primary.
#[test]
fn a_store_with_gaps_becomes_a_learner_on_no_peers_word() {
    for mut state in [DurableState::default(), marked(replica(3), config(1))] {
        state.note_gaps();
        let (mut node, config) = (restarted(3, state), refilling(5, incarnation(3, 5)));
        for request in requests(&config, term(1)) {
            assert!(is_not_held(&deliver(&mut node, 1, request)));
        }
        command(&mut node, ControlDown::Configs(vec![config]));
        assert!(matches!(node.state(), ReplicaState::Filling { .. }));
    }
}

/// Node 1 as a primary that serves with 2 and 3; `written` blocks are committed.
fn serving(written: u64) -> TestNode {
    let mut node = restarted(1, DurableState::default());
    command(&mut node, ControlDown::Configs(vec![config(1)]));
    let of = term(2);
    let (chunk, epoch) = (chunk(), Epoch(1));
    for peer in [2, 3] {
        let history = History::default();
        deliver(&mut node, peer, DataMessage::Collected { chunk, epoch, term: of, history });
    }
    let mut lsn = Lsn::opening(of);
    for nth in 0..=written {
        if nth > 0 {
            let data = BlockData::holes(BlockRange::new(0, 1));
            node.client_says(DataMessage::Write { id: RequestId(nth), stamp: stamp(), data });
            node.sync();
            lsn = lsn.next();
        }
        for peer in [2, 3] {
            let start = StartNumber(1);
            deliver(
                &mut node,
                peer,
                DataMessage::MirrorAck { chunk, epoch, lsn, start, fill: None },
            );
        }
    }
    assert_eq!(node.state(), ReplicaState::Serving);
    node
}

fn removals(node: &mut TestNode) -> Vec<ReplicaId> {
    node.now = node.now + Duration::from_millis(300);
    for peer in [2, 3] {
        deliver(node, peer, beat());
    }
    node.feed(NodeInput::Tick);
    let removal = |change: &Change| match change {
        Change::RemoveSecondary { replica, .. } => Some(*replica),
        _ => None,
    };
    node.proposed.iter().filter_map(removal).collect()
}

#[test]
fn a_secondary_that_lacks_what_it_acknowledged_is_removed() {
    let mut node = serving(3);
    let at = |counter| Lsn { term: term(2), counter };
    let behind =
        |last| DataMessage::PeerRefused { chunk: chunk(), refusal: PeerRefusal::Gap(last) };
    deliver(&mut node, 3, behind(at(3)));
    assert!(removals(&mut node).is_empty(), "it has all that it acknowledged");
    deliver(&mut node, 3, behind(at(2)));
    assert!(removals(&mut node).is_empty(), "the refusal may have been overtaken");
    let (start, lsn) = (StartNumber(1), at(3));
    deliver(
        &mut node,
        3,
        DataMessage::MirrorAck { chunk: chunk(), epoch: Epoch(1), lsn, start, fill: None },
    );
    removals(&mut node);
    deliver(&mut node, 3, behind(at(2)));
    assert!(removals(&mut node).is_empty(), "it has acknowledged all in between");
    removals(&mut node);
    deliver(&mut node, 3, behind(at(2)));
    assert_eq!(removals(&mut node), [replica(3)], "its store has lost a durable write");
}

#[test]
fn the_mark_is_kept_through_a_checkpoint_and_absent_in_a_store_of_before() {
    let state = marked(replica(3), config(1));
    for (cut, expected) in [(0, true), (1, false)] {
        let mut loaded = DurableState::default();
        for bytes in state.encode() {
            loaded.load(&bytes[..bytes.len() - cut]).unwrap();
        }
        assert_eq!(loaded.get(chunk()).unwrap().suspect, expected);
    }
}
