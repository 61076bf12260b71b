//! Searches for a new replica are bounded when there is no space (design.md section 7, I6).

use crate::zone::node::{TestNode, block, chunk, config, order, replica, serving, stamp, write};
use ashlar_node_core::{Endpoint, NodeInput};
use ashlar_types::message::cluster::{Change, ControlDown, SearchBudget, SearchTime};
use ashlar_types::message::data::{DataMessage, Network, RequestFence};
use ashlar_types::{
    BlockRange, ChunkConfig, ChunkId, ChunkIndex, Epoch, NodeId, RequestId, VolumeId,
};
use std::time::Duration;

const TICK: Duration = Duration::from_millis(50);

fn searches(proposed: &[Change]) -> usize {
    proposed.iter().filter(|change| **change == Change::SeekLearner).count()
}

/// One replica left, and no space for another.
fn degraded(epoch: u64) -> ChunkConfig {
    ChunkConfig { in_sync: vec![replica(1)], ..config(epoch) }
}

#[test]
fn a_search_that_finds_no_space_is_repeated_at_most_twelve_times_a_minute() {
    let mut node = serving(degraded(1));
    let mut each_tick = vec![];
    for _ in 0..3_600 {
        node.tick_after(TICK);
        each_tick.push(searches(&node.proposed));
        node.proposed.clear();
    }
    let minute = 60_000 / 50;
    let worst = each_tick.windows(minute).map(|ticks| ticks.iter().sum::<usize>()).max();
    assert!(worst <= Some(12), "{worst:?} searches within a minute");
    let first: usize = each_tick[..20].iter().sum();
    assert!((2..=6).contains(&first), "{first} searches in the first second");
    let last: usize = each_tick[minute * 2..].iter().sum();
    assert!(last >= 1, "it gave up");
}

#[test]
fn a_node_that_comes_back_lets_the_search_begin_at_once_a_later_epoch_does_not() {
    let mut node = serving(degraded(1));
    for _ in 0..600 {
        node.tick_after(TICK);
    }
    node.proposed.clear();
    node.feed(order(ControlDown::Configs(vec![degraded(2)])));
    node.tick_after(TICK);
    assert_eq!(searches(&node.proposed), 0);
    for _ in 0..1_200 {
        node.tick_after(TICK);
    }
    node.proposed.clear();
    node.link_up(4, 2);
    node.tick_after(TICK);
    assert_eq!(searches(&node.proposed), 1);
}

/// Found by seed 109604.
#[test]
fn a_search_is_kept_for_the_loss_of_the_learner_that_writes_need() {
    let mut node = serving(degraded(1));
    let filling = ChunkConfig { learners: vec![replica(2)], ..degraded(2) };
    node.feed(order(ControlDown::Configs(vec![filling])));
    // Each returning node resets the backoff of the search for a third replica.
    for returned in 4..60 {
        node.link_up(returned, 2);
        node.feed(NodeInput::Frame { from: beat_of(2), message: heard() });
        node.tick_after(TICK);
    }
    assert!(searches(&node.proposed) >= 10, "{:?}", node.proposed);
    node.proposed.clear();
    node.feed(order(ControlDown::Configs(vec![degraded(3)])));
    node.sync();
    node.tick_after(TICK);
    assert_eq!(searches(&node.proposed), 1);
}

#[test]
fn volumes_of_one_chunk_that_lose_a_replica_together_do_not_search_in_step() {
    let mut node = serving(degraded(1));
    let of = |uuid| ChunkId { volume: VolumeId { uuid, ..chunk().volume }, ..chunk() };
    let [one, other] = [1 << 70 | 0x5a17, 2 << 70 | 0xc3e9].map(of);
    let configs = [one, other].map(|chunk| ChunkConfig { chunk, ..degraded(1) });
    node.feed(order(ControlDown::Configs(configs.into())));
    let alone = (0..1_200).filter(|_| {
        node.searched.clear();
        node.sync();
        node.tick_after(TICK);
        node.searched.contains(&one) != node.searched.contains(&other)
    });
    assert!(alone.count() > 6);
}

#[test]
fn people_are_told_how_long_it_took_to_find_a_place_and_not_how_long_one_returned() {
    let told = |learner: u32, stale: Vec<u32>| {
        let stale = |at: u64| ChunkConfig {
            stale: stale.iter().map(|node| (replica(*node), Default::default())).collect(),
            ..degraded(at)
        };
        let mut node = serving(stale(1));
        let searches_now = (0..100).any(|_| {
            node.tick_after(TICK);
            searches(&node.proposed) > 0
        });
        assert!(searches_now);
        node.now = node.now + Duration::from_millis(7);
        let next = ChunkConfig { learners: vec![replica(learner)], stale: vec![], ..stale(2) };
        node.feed(order(ControlDown::Configs(vec![next])));
        (0..10).for_each(|_| drop(node.tick_after(TICK)));
        node.last_heartbeat.search_times
    };
    assert_eq!(told(4, vec![]), [SearchTime { within_millis: 10, searches: 1 }]);
    // Node 5 is new.
    assert!(told(5, vec![5]).is_empty());
}

#[test]
fn in_a_large_interruption_only_a_chunk_with_one_copy_left_searches() {
    let within = |config: ChunkConfig, budget| {
        let mut node = serving(config);
        node.feed(order(ControlDown::Search(budget)));
        for _ in 0..400 {
            node.feed(NodeInput::Frame { from: beat_of(2), message: heard() });
            node.tick_after(TICK);
        }
        searches(&node.proposed)
    };
    let interrupted = SearchBudget::of_urgent(1);
    let two_left = ChunkConfig { in_sync: vec![replica(1), replica(2)], ..config(1) };
    assert_eq!(within(two_left.clone(), interrupted), 0);
    assert!(within(two_left, SearchBudget::FULL) > 0);
    assert!(within(degraded(1), interrupted) > 0);
}

#[test]
fn chunks_with_one_copy_left_get_the_next_search() {
    let mut node = serving(ChunkConfig { in_sync: vec![replica(1), replica(2)], ..config(1) });
    node.feed(order(ControlDown::Search(SearchBudget::of_all(1))));
    let alone = |index| ChunkConfig {
        chunk: ChunkId { index: ChunkIndex(index), ..chunk() },
        ..degraded(1)
    };
    node.feed(order(ControlDown::Configs((1..=4).map(alone).collect())));
    for _ in 0..80 {
        node.sync();
        node.feed(NodeInput::Frame { from: beat_of(2), message: heard() });
        node.tick_after(TICK);
    }
    // The first search may happen before the other chunks have opened their terms.
    let later = node.searched.get(1..).unwrap_or_default();
    assert!(later.len() >= 3 && !later.contains(&chunk()), "{:?}", node.searched);
}

/// An absent node affects thousands of chunks. If it is only restarting, few of them should be reconfigured.
#[test]
fn chunks_that_nobody_writes_to_propose_a_removal_in_their_turn_and_others_at_once() {
    const CHUNKS: u32 = 2_000;
    let mut node = serving(config(1));
    let another = |index| ChunkId { index: ChunkIndex(index), ..chunk() };
    let chunks = (1..CHUNKS).map(|index| ChunkConfig { chunk: another(index), ..config(1) });
    node.feed(order(ControlDown::Configs(chunks.collect())));
    node.sync();
    let proposed = |node: &mut TestNode, after: Duration| {
        node.proposed.clear();
        node.tick_after(after);
        node.proposed.len()
    };
    // No peer answers.
    let first = (0..30).map(|_| proposed(&mut node, TICK)).find(|count| *count > 0);
    assert_eq!(first, Some(256));
    assert_eq!(node.proposals_per_message_max, 256, "they share one message");
    assert_eq!(proposed(&mut node, Duration::ZERO), 0);
    let mut message = write(1, 1, block(0, 1));
    if let DataMessage::Write { stamp, .. } = &mut message {
        stamp.chunk = another(CHUNKS - 1);
    }
    node.client_says(message);
    assert_eq!(proposed(&mut node, Duration::ZERO), 1);
    let stamp = RequestFence { chunk: another(CHUNKS - 2), ..stamp(1) };
    let range = BlockRange::new(0, 1);
    node.client_says(DataMessage::Read { id: RequestId(2), stamp, range });
    assert_eq!(proposed(&mut node, Duration::ZERO), 1, "a read waits as well");
    node.feed(order(ControlDown::AskToFollow(vec![(another(CHUNKS - 3), Epoch(1))])));
    assert_eq!(
        proposed(&mut node, Duration::ZERO),
        1,
        "it cannot follow another primary before that"
    );
    let within_a_second: usize = (0..20).map(|_| proposed(&mut node, TICK)).sum();
    assert!((450..=560).contains(&within_a_second), "{within_a_second}");
}

/// A second node failure may leave some chunks with one replica while thousands of others are still queued.
#[test]
fn chunks_of_which_one_copy_answers_do_not_wait_behind_those_with_two() {
    let mut node = serving(config(1));
    let another = |index| ChunkId { index: ChunkIndex(index), ..chunk() };
    let of = |index| ChunkConfig { chunk: another(index), ..config(1) };
    let last = ChunkConfig { in_sync: vec![replica(1), replica(4), replica(3)], ..of(1_999) };
    node.feed(order(ControlDown::Configs((1..1_999).map(of).chain([last]).collect())));
    node.sync();
    // Only node 2 answers, and the last chunk has no replica there. Half of the budget is reserved for such chunks.
    let is_of_last = |change: &Change| match change {
        Change::RemoveSecondary { replica, .. } => replica.node == NodeId(4),
        _other => false,
    };
    let before = (0..60).find_map(|_| {
        node.feed(NodeInput::Frame { from: beat_of(2), message: heard() });
        node.tick_after(TICK);
        node.proposed.iter().position(is_of_last)
    });
    assert!(before.is_some_and(|others| others < 400), "{before:?} of 2,000 came before it");
}

fn beat_of(node: u32) -> Endpoint {
    Endpoint::Peer(NodeId(node), Network::Primary)
}

fn heard() -> DataMessage {
    DataMessage::Beat {
        number: 1,
        adopted: vec![],
        short_of_space: vec![],
        has_control: false,
        behind_millis: 0,
    }
}
