//! A store that was restored from a snapshot: its replicas look intact, but lack committed writes.

use crate::zone::node::*;
use ashlar_node_core::durable::DurableState;
use ashlar_node_core::{NodeInput, Record, ResumePoint};
use ashlar_types::codec::{Reader, encode};
use ashlar_types::level::FeatureLevel;
use ashlar_types::message::cluster::{Change, ControlDown, RemovalReason, ReplicaState};
use ashlar_types::message::data::{DataMessage, History, Network, PeerRefusal, Uncommitted};
use ashlar_types::message::history_table::{HistoryTable, TermSpan};
use ashlar_types::message::peer::PeerMessage;
use ashlar_types::{
    ChunkConfig, Epoch, Generation, Incarnation, Lsn, ReplicaId, RequestId, StaleInfo,
};
use std::time::Duration;

/// A position in the term during which the snapshot was taken, at position 0.
fn at(counter: u64) -> Lsn {
    lsn(term(1, 1), counter)
}

fn committed_to(lsn: Lsn) -> History {
    History { last: lsn, committed: lsn, uncommitted: vec![] }
}

fn stale(node: u32, last_in_sync: u64) -> (ReplicaId, StaleInfo) {
    (replica(node), StaleInfo { last_in_sync: Epoch(last_in_sync), suspect: false })
}

/// Node 1 is primary, and nodes 2 and 3 have been removed.
fn alone(epoch: u64) -> ChunkConfig {
    ChunkConfig {
        in_sync: vec![replica(1)],
        stale: vec![stale(2, 1), stale(3, 2)],
        ..config(epoch)
    }
}

fn adopt(node: &mut TestNode, config: ChunkConfig) -> Sent {
    [node.feed(order(ControlDown::Configs(vec![config]))), node.sync()].concat()
}

/// Two seconds pass, in which only these peers are alive.
fn wait(node: &mut TestNode, peers: &[u32]) -> Sent {
    let mut sent = vec![];
    for _ in 0..20 {
        for peer in peers {
            node.peer_says(*peer, beat());
        }
        sent.extend(node.tick_after(Duration::from_millis(100)));
        sent.extend(node.sync());
    }
    sent
}

fn started(number: u32, start: u64, found: DurableState) -> TestNode {
    TestNode::new(number, start, found).0
}

fn snapshot() -> DurableState {
    serving(config(1)).crash()
}

/// Node 1 has started from its snapshot, and serves without the others.
fn serving_alone() -> TestNode {
    let mut node = started(1, 2, snapshot());
    adopt(&mut node, alone(3));
    wait(&mut node, &[]);
    assert_eq!(node.state(), ReplicaState::Serving);
    node
}

fn readopts(node: &TestNode) -> bool {
    node.proposed.iter().any(|change| matches!(change, Change::ReadoptStale { .. }))
}

/// Node 3 returns, and answers the primary's question.
fn returns_with(node: &mut TestNode, committed: Lsn) {
    node.link_up(3, 2);
    let asked = wait(node, &[3]).into_iter().find_map(|(to, message)| match message {
        DataMessage::Collect { term, .. } if to.0 == 3 => Some(term),
        _ => None,
    });
    assert!(!readopts(node), "a fill would overwrite the replica before it has answered");
    node.collected(3, asked.unwrap(), committed_to(committed));
    wait(node, &[3]);
}

#[test]
fn a_returning_replica_stops_the_chunk_only_if_it_has_committed_writes_that_the_primary_lacks() {
    for (committed, state) in [(0, ReplicaState::Serving), (1, ReplicaState::Stale)] {
        let mut node = serving_alone();
        returns_with(&mut node, at(committed));
        assert_eq!((node.state(), readopts(&node)), (state, committed == 0));
    }
}

#[test]
fn a_restored_secondary_or_empty_store_that_is_elected_alone_is_found_out_too() {
    for found in [following().0.crash(), DurableState::default()] {
        let mut node = started(2, 2, found);
        let (primary, stale) = (replica(2), vec![stale(1, 1), stale(3, 2)]);
        let (in_sync, elected) = (vec![primary], Epoch(2));
        adopt(&mut node, ChunkConfig { primary, in_sync, stale, elected, ..config(3) });
        wait(&mut node, &[]);
        returns_with(&mut node, at(1));
        assert_eq!(node.state(), ReplicaState::Stale);
    }
}

#[test]
fn an_election_that_leaves_no_sound_replica_is_not_taken_for_a_salvage() {
    let suspect = (replica(1), StaleInfo { last_in_sync: Epoch(3), suspect: true });
    // The former primary is damaged, or its store is gone.
    for stale in [vec![stale(3, 2), suspect], vec![stale(3, 2)]] {
        let mut node = started(2, 2, following().0.crash());
        let (primary, in_sync, elected) = (replica(2), vec![replica(2)], Epoch(4));
        adopt(&mut node, ChunkConfig { primary, in_sync, stale, elected, ..config(4) });
        wait(&mut node, &[]);
        returns_with(&mut node, at(1));
        assert_eq!(node.state(), ReplicaState::Stale);
    }
}

#[test]
fn a_sole_primary_hears_the_stale_replicas_that_it_reaches_before_it_serves() {
    let mut node = started(1, 2, snapshot());
    node.link_up(3, 2);
    adopt(&mut node, alone(3));
    assert_eq!(node.state(), ReplicaState::Opening);
    node.collected(3, term(1, 2), committed_to(at(1)));
    wait(&mut node, &[3]);
    assert!(node.reported.iter().all(|report| report.state != ReplicaState::Serving));
}

#[test]
fn a_replica_of_an_earlier_release_cannot_tell_its_position_and_is_taken_back() {
    let mut node = serving_alone();
    node.link_up(3, 2);
    wait(&mut node, &[3]);
    node.peer_says(3, DataMessage::PeerRefused { chunk: chunk(), refusal: PeerRefusal::NotHeld });
    wait(&mut node, &[3]);
    assert!(readopts(&node));
}

#[test]
fn a_stale_replica_tells_its_position_and_journals_only_the_configuration() {
    let (mut node, _) = following();
    node.peer_says(1, mirror(1, at(1), block(0, 1)));
    node.peer_says(1, DataMessage::Committed { chunk: chunk(), epoch: Epoch(1), lsn: at(1) });
    node.journal.clear();
    let (term, history) = (term(1, 2), committed_to(at(1)));
    let sent = node.peer_says(1, DataMessage::Collect { config: Box::new(alone(3)), term });
    let answer = DataMessage::Collected { chunk: chunk(), epoch: Epoch(3), term, history };
    assert_eq!(messages(sent), [answer]);
    assert!(matches!(node.journal[..], [Record::Adopt { .. }]));
}

#[test]
fn a_salvaged_replica_overwrites_newer_ones_as_the_operator_has_decided() {
    let mut node = started(1, 2, snapshot());
    node.link_up(3, 2);
    adopt(&mut node, ChunkConfig { elected: Epoch(4), generation: Generation(2), ..alone(4) });
    wait(&mut node, &[3]);
    assert!(readopts(&node));
}

/// Nodes 1 and 4 exchange messages until both are quiet.
fn exchange(primary: &mut TestNode, fourth: &mut TestNode, mut sent: Sent) {
    while !sent.is_empty() {
        for (to, message) in std::mem::take(&mut sent) {
            match to.0 {
                1 => sent.extend(primary.peer_says(4, message)),
                4 => sent.extend(fourth.peer_says(1, message)),
                _ => {}
            }
        }
        sent.extend([primary.answer_reads(0), primary.sync(), fourth.sync()].concat());
    }
}

/// The restored node has rebuilt the chunk on node 4, which makes it whole, and both have taken a write.
fn rebuilt() -> (TestNode, TestNode, ChunkConfig) {
    let (mut primary, mut fourth) = (serving_alone(), started(4, 1, DurableState::default()));
    let new = ReplicaId { incarnation: Incarnation(4), ..replica(4) };
    primary.link_up(4, 1);
    fourth.link_up(1, 2);
    let whole = ChunkConfig { in_sync: vec![replica(1), new], copies_wanted: 2, ..alone(5) };
    for config in [ChunkConfig { learners: vec![new], ..alone(4) }, whole.clone()] {
        let sent = [adopt(&mut primary, config), primary.tick_after(Duration::from_millis(50))];
        exchange(&mut primary, &mut fourth, sent.concat());
    }
    let sent = [primary.client_says(write(1, 5, block(0, 9))), primary.answer_reads(0)].concat();
    exchange(&mut primary, &mut fourth, sent);
    assert_eq!(fourth.core.durable(chunk()).unwrap().last, lsn(term(1, 2), 1));
    (primary, fourth, whole)
}

#[test]
fn replicas_filled_from_a_restored_one_leave_before_another_primary_could_be_elected() {
    let (mut node, _, whole) = rebuilt();
    returns_with(&mut node, at(1));
    let (replica, reason) = (whole.in_sync[1], RemovalReason::ReportedGone);
    assert_eq!(node.proposed.last(), Some(&Change::RemoveSecondary { replica, reason }));
    assert_eq!(node.state(), ReplicaState::Opening);
    adopt(&mut node, alone(6));
    assert_eq!(node.reported.last().unwrap().state, ReplicaState::Stale);
}

#[test]
fn a_replica_filled_from_a_restored_one_makes_the_same_check_as_primary() {
    let (_, mut node, whole) = rebuilt();
    let primary = whole.in_sync[1];
    let (in_sync, elected) = (vec![primary], Epoch(6));
    adopt(&mut node, ChunkConfig { primary, in_sync, elected, ..alone(6) });
    wait(&mut node, &[]);
    node.answer_reads(9);
    returns_with(&mut node, at(1));
    assert_eq!(node.state(), ReplicaState::Stale);
}

#[test]
fn a_chunk_rebuilt_from_one_restarted_replica_holds_its_stale_ones_until_they_have_answered() {
    let (mut node, ..) = rebuilt();
    for peer in [2, 3] {
        assert_eq!(node.reported.last().unwrap().state, ReplicaState::Following);
        node.link_up(peer, 2);
        node.collected(peer, term(1, 2), committed_to(at(0)));
        wait(&mut node, &[4]);
    }
    assert_eq!(node.reported.last().unwrap().state, ReplicaState::Serving);
}

#[test]
fn a_restored_secondary_of_an_idle_chunk_leaves_when_it_hears_the_committed_position() {
    let mut node = started(2, 2, following().0.crash());
    let told = DataMessage::Committed { chunk: chunk(), epoch: Epoch(1), lsn: at(1) };
    node.peer_says(3, told.clone());
    assert_eq!(node.state(), ReplicaState::Following, "node 3 is not its primary");
    assert_eq!(refusal(&node.peer_says(1, told)), Some(&PeerRefusal::NotHeld));
    assert_eq!(node.state(), ReplicaState::Suspect);
}

#[test]
fn it_also_leaves_if_it_hears_that_position_before_its_epoch_and_its_refusal_is_lost() {
    let in_sync = vec![replica(1), replica(3)];
    let learning = ChunkConfig { in_sync, learners: vec![replica(2)], ..config(9) };
    for (later, is_suspect) in [(config(9), true), (learning, false)] {
        let mut node = started(2, 2, following().0.crash());
        node.peer_says(1, DataMessage::Committed { chunk: chunk(), epoch: Epoch(9), lsn: at(1) });
        adopt(&mut node, later);
        assert_eq!(node.state() == ReplicaState::Suspect, is_suspect);
    }
}

#[test]
fn it_also_leaves_if_the_snapshot_is_older_than_the_replica() {
    let mut node = started(2, 2, DurableState::default());
    node.peer_says(1, DataMessage::Committed { chunk: chunk(), epoch: Epoch(9), lsn: at(1) });
    adopt(&mut node, config(9));
    assert_eq!(node.state(), ReplicaState::Suspect);
}

#[test]
fn a_primary_that_has_forgotten_a_promotion_is_suspect() {
    let left_again = ChunkConfig { stale: vec![stale(2, 1), stale(3, 8)], ..alone(9) };
    let succeeded = ChunkConfig { primary: replica(2), elected: Epoch(9), ..config(9) };
    for later in [config(9), left_again, succeeded] {
        let mut node = serving_alone();
        adopt(&mut node, later);
        assert_eq!(node.state(), ReplicaState::Suspect);
    }
}

#[test]
fn a_learner_that_has_forgotten_its_fill_is_suspect_once_promoted() {
    let [learning, _] = without_2_in_sync();
    let (mut node, _) = TestNode::with(2, learning);
    adopt(&mut node, config(3));
    assert_eq!(node.state(), ReplicaState::Suspect);
}

/// Found by seed 146468. The referee was restored and has opened a term alone. A salvage from it would lose writes.
#[test]
fn a_referee_that_has_only_opened_a_later_term_is_not_taken_for_the_newer_one() {
    for (opening_writes, state) in [(2, ReplicaState::Serving), (1, ReplicaState::Stale)] {
        let (mut node, committed) = (serving_alone(), lsn(term(1, 5), 2));
        node.link_up(3, 2);
        wait(&mut node, &[3]);
        let span = TermSpan { term: committed.term, process: None, opening_writes, end: 2 };
        let (epoch, history) = (Epoch(3), committed_to(committed));
        let answer = DataMessage::Collected { chunk: chunk(), epoch, term: term(1, 2), history };
        let mut answer = PeerMessage::from(answer);
        answer.history_table =
            Some(Box::new(HistoryTable { terms: vec![span], ..Default::default() }));
        node.feed(NodeInput::from_peer(replica(3).node, Network::Primary, answer));
        wait(&mut node, &[3]);
        assert_eq!((node.state(), readopts(&node)), (state, state == ReplicaState::Serving));
    }
}

/// It would otherwise take itself for a damaged store at its next election, and stop the chunk.
#[test]
fn a_replica_that_is_refilled_with_an_older_history_forgets_its_committed_position() {
    let (mut node, _) = following();
    node.peer_says(1, mirror(1, at(1), block(0, 1)));
    node.peer_says(1, DataMessage::Committed { chunk: chunk(), epoch: Epoch(1), lsn: at(1) });
    node.sync();
    let mut state = node.crash();
    for (base, committed) in [(at(1), at(1)), (at(0), Lsn::ZERO)] {
        state.apply(&Record::OpenFill { chunk: chunk(), base });
        assert_eq!(state.iter().next().unwrap().1.committed, committed);
    }
}

/// Found by seed 143941. The primary of an idle chunk asks once, before a connection leads back to it.
#[test]
fn a_forgotten_incarnation_of_a_secondary_is_refused_again_on_each_connection_to_its_primary() {
    let mut node = started(2, 2, following().0.crash());
    let later = ReplicaId { incarnation: Incarnation(4), ..replica(2) };
    let config = ChunkConfig { in_sync: vec![replica(1), later, replica(3)], ..config(5) };
    adopt(&mut node, config);
    let refused = DataMessage::PeerRefused { chunk: chunk(), refusal: PeerRefusal::NotHeld };
    assert!(messages(node.link_up(1, 1)).contains(&refused));
}

#[test]
fn a_forgotten_incarnation_is_reported_as_gone_so_that_another_is_elected() {
    let mut node = started(1, 2, snapshot());
    let primary = ReplicaId { incarnation: Incarnation(4), ..replica(1) };
    let in_sync = vec![primary, replica(2)];
    adopt(&mut node, ChunkConfig { primary, in_sync, elected: Epoch(9), ..config(9) });
    assert!(node.reported.iter().any(|r| (r.replica, r.state) == (primary, ReplicaState::Gone)));
}

#[test]
fn a_primary_resumed_with_its_memory_stops_and_keeps_the_secondaries_that_are_ahead() {
    let mut node = serving(config(1));
    node.ack(2, at(5));
    wait(&mut node, &[]);
    assert_eq!((node.state(), &node.proposed[..]), (ReplicaState::Stale, &[][..]));
}

#[test]
fn a_resume_point_is_journalled_once_the_upgrade_is_finalized_and_survives_a_checkpoint() {
    let mut node = serving_alone();
    assert!(!node.journal.iter().any(|record| matches!(record, Record::Resume { .. })));
    node.feed(NodeInput::Level(FeatureLevel::HIGHEST));
    let (mut state, mut loaded) = (snapshot(), DurableState::default());
    node.journal.iter().for_each(|record| state.apply(record));
    state.encode().for_each(|bytes| loaded.load(&bytes).unwrap());
    let mut node = started(1, 3, loaded);
    wait(&mut node, &[]);
    returns_with(&mut node, at(1));
    assert_eq!(node.state(), ReplicaState::Stale);
}

#[test]
fn a_resume_record_keeps_its_format() {
    let point = ResumePoint { epoch: Epoch(4), last: lsn(term(1, 2), 3) };
    let (record, mut written) = (Record::Resume { chunk: chunk(), point }, vec![]);
    record.put_fields(&mut written);
    let numbers = [4, 1, 2, 3].map(u64::to_le_bytes).concat();
    assert_eq!(written, [vec![13], encode(&chunk()), numbers].concat());
    assert_eq!(Record::get(&mut Reader::new(&written), Default::default()), Ok(record));
}

#[test]
fn a_replica_that_returns_from_a_term_unknown_to_the_primary_is_copied_in_full() {
    for (last, is_copied) in [(at(1), false), (lsn(term(1, 2), 0), true)] {
        let (mut node, _) = following();
        node.peer_says(1, mirror(1, at(1), block(0, 1)));
        node.peer_says(1, DataMessage::Committed { chunk: chunk(), epoch: Epoch(1), lsn: at(1) });
        let (primary, stale) = (replica(2), vec![stale(1, 1)]);
        let (in_sync, elected, learners) = (vec![primary], Epoch(2), vec![replica(1)]);
        let led = ChunkConfig { primary, in_sync, elected, ..config(2) };
        adopt(&mut node, ChunkConfig { stale, ..led.clone() });
        wait(&mut node, &[1]);
        adopt(&mut node, ChunkConfig { epoch: Epoch(3), learners, ..led });
        node.collected(1, term(2, 1), committed_to(last));
        node.reads.clear();
        node.ack_of(1, lsn(term(2, 1), 0), Some(lsn(term(2, 1), 0)));
        assert_eq!(!node.reads.is_empty(), is_copied);
    }
}

#[test]
fn the_first_commit_after_a_pause_is_announced_before_it_is_acknowledged() {
    let mut node = serving(config(1));
    wait(&mut node, &[2, 3]);
    for (number, announcements) in [(1, 2), (2, 0)] {
        node.client_says(write(number, 1, block(0, 1)));
        node.sync();
        node.ack(2, at(number));
        let mark = DataMessage::Committed { chunk: chunk(), epoch: Epoch(1), lsn: at(number) };
        let done = DataMessage::WriteDone { id: RequestId(number) };
        let expected = [vec![mark; announcements], vec![done]].concat();
        assert_eq!(messages(node.ack(3, at(number))), expected);
    }
}

/// Node 1 has restarted with two chunks, and node 3 returns. Of the first chunk, which has this configuration, it has
/// one more write that it does not know to be committed. It then answers for the other chunk.
fn returns_with_a_tail(first: ChunkConfig, other_committed: Lsn) -> TestNode {
    let (mut node, other, term) = (serving(config(1)), crate::zone::chunk(1), term(1, 2));
    adopt(&mut node, ChunkConfig { chunk: other, ..config(1) });
    let mut node = started(1, 2, node.crash());
    node.link_up(2, 1);
    adopt(&mut node, first);
    node.collected(2, term, committed_to(at(0)));
    node.sync();
    node.ack(2, Lsn::opening(term));
    adopt(&mut node, ChunkConfig { chunk: other, ..alone(3) });
    wait(&mut node, &[2]);
    node.link_up(3, 2);
    let uncommitted = vec![Uncommitted { lsn: at(1), range: block(0, 1).range }];
    let tail = History { last: at(1), committed: at(0), uncommitted };
    for _ in 0..2 {
        node.collected(3, term, tail.clone());
        let (epoch, history) = (Epoch(3), committed_to(other_committed));
        node.peer_says(3, DataMessage::Collected { chunk: other, epoch, term, history });
        wait(&mut node, &[2, 3]);
    }
    node
}

#[test]
fn a_longer_tail_stops_the_chunk_if_another_chunk_shows_that_the_store_was_restored() {
    assert_eq!(returns_with_a_tail(alone(3), at(1)).state(), ReplicaState::Stale);
}

#[test]
fn the_tail_of_a_power_cut_is_dropped_with_a_warning() {
    let node = returns_with_a_tail(alone(3), Lsn::ZERO);
    assert_eq!(node.state(), ReplicaState::Serving);
    let [alarm] = &node.alarms[..] else { panic!("{:?}", node.alarms) };
    assert!(alarm.line().text().contains("discarding"));
}

#[test]
fn a_tail_that_a_second_replica_lacks_too_stops_nothing() {
    let (in_sync, stale) = (vec![replica(1), replica(2)], vec![stale(3, 2)]);
    let node = returns_with_a_tail(ChunkConfig { in_sync, stale, ..config(3) }, at(1));
    assert_eq!((node.state(), node.alarms.len()), (ReplicaState::Serving, 1));
}
