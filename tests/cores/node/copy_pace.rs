//! Copies yield to requests on both source and target, and respect the zone's rate (`src/copy_pace.rs`).

use crate::zone::node::{
    TIMING, TestNode, beat, block, chunk, config, order, replica, serving, write,
};
use ashlar_node_core::{NodeInput, NodeTiming};
use ashlar_types::message::cluster::{ControlDown, SearchBudget};
use ashlar_types::message::data::DataMessage;
use ashlar_types::{BlockChecksums, BlockData, ChunkConfig, NodeId, Time};
use bytes::Bytes;
use std::collections::{BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

const BLOCK: u64 = 4096;
const BLOCKS: u32 = 128;
const STEP: Duration = Duration::from_millis(10);
/// Requests per step that fully load a node.
const REQUESTS: u64 = 40;

/// Conditions during the fill.
#[derive(Clone, Copy, Default)]
#[allow(clippy::struct_excessive_bools, reason = "the flags are independent")]
struct Scene {
    source_is_busy: bool,
    target_is_busy: bool,
    zone_blocks: u64,
    has_one_replica: bool,
    /// The second of two replicas is silent, and a write waits for it.
    is_cut_off: bool,
    /// The learner briefly receives nothing, while writes exceed its allowed lag.
    is_outrun: bool,
}

fn relay(
    sent: Vec<(NodeId, DataMessage)>,
    from: u32,
    to: &mut TestNode,
) -> Vec<(NodeId, DataMessage)> {
    let name = to.number;
    let messages = sent.into_iter().filter(|(node, _)| node.0 == name);
    let mut answers: Vec<_> = messages.flat_map(|(_, one)| to.peer_says(from, one)).collect();
    answers.extend(to.sync());
    answers
}

/// One step of a node. Its requests have an old epoch: they are refused, but count as load.
fn step(node: &mut TestNode, peers: &[u32], is_busy: bool) -> Vec<(NodeId, DataMessage)> {
    let mut sent: Vec<_> = peers.iter().flat_map(|peer| node.peer_says(*peer, beat())).collect();
    for id in (0..REQUESTS).filter(|_| is_busy) {
        sent.extend(node.client_says(write(id, 1, block(0, 1))));
    }
    sent.extend(node.tick_after(STEP));
    sent
}

/// Writes that the in-sync replicas commit but that do not reach the learner.
fn write_ahead(source: &mut TestNode) {
    for id in 0..8 {
        source.client_says(write(id, 2, block(0, 1)));
        source.sync();
        let last = source.core.durable(chunk()).map(|durable| durable.last);
        source.ack(2, last.unwrap_or_default());
    }
}

/// Blocks that node 1 sends to its learner in two seconds; a fully loaded node copies 8 per second.
fn copied(scene: Scene) -> u32 {
    TIMING.set(Some(NodeTiming {
        copy_bytes_per_second_min: 8 * BLOCK,
        copy_blocks: 1,
        learner_lag_max: 4,
        ..NodeTiming::default()
    }));
    let in_sync = (1..=if scene.has_one_replica { 1 } else { 2 }).map(replica).collect();
    let filled = ChunkConfig { blocks: BLOCKS, in_sync, learners: vec![replica(4)], ..config(2) };
    let (mut source, (mut target, _)) = (serving(filled.clone()), TestNode::with(4, filled));
    let copy_bytes_per_second = scene.zone_blocks * BLOCK;
    source.feed(order(ControlDown::Search(SearchBudget {
        copy_bytes_per_second,
        ..SearchBudget::FULL
    })));
    let (mut answers, mut blocks) = (Vec::new(), 0);
    if scene.is_cut_off {
        source.client_says(write(0, 2, block(0, 1)));
    }
    let peers: &[u32] = if scene.is_cut_off { &[4] } else { &[2, 4] };
    // The opening of the fill was lost, and is sent again after half a second.
    for nth in 0..250 {
        let mut sent = relay(answers, 4, &mut source);
        if scene.is_outrun && nth == 70 {
            write_ahead(&mut source);
        }
        sent.extend(step(&mut source, peers, scene.source_is_busy));
        // If the status query fails, every block is read.
        for (ticket, _) in
            source.reads.extract_if(.., |(_, range)| range.count > 1).collect::<Vec<_>>()
        {
            sent.extend(source.feed(NodeInput::BlocksRead { ticket, content: None }));
        }
        sent.extend(source.answer_reads(1));
        let copies = sent.iter().filter(|(_, one)| matches!(one, DataMessage::Copy { .. }));
        blocks += copies.map(|_| 1).sum::<u32>();
        answers = relay(sent, 1, &mut target);
        answers.extend(step(&mut target, &[1], scene.target_is_busy));
    }
    blocks
}

#[test]
fn idle_nodes_copy_at_once_and_either_end_slows_that_to_its_minimum_when_it_is_busy() {
    assert_eq!(copied(Scene::default()), BLOCKS);
    for (source_is_busy, target_is_busy) in [(true, false), (false, true), (true, true)] {
        let blocks = copied(Scene { source_is_busy, target_is_busy, ..Scene::default() });
        assert!((14..=24).contains(&blocks), "{blocks} blocks: {source_is_busy}, {target_is_busy}");
    }
}

#[test]
fn a_source_keeps_to_the_rate_of_the_zone() {
    let blocks = copied(Scene { zone_blocks: 16, ..Scene::default() });
    assert!((30..=44).contains(&blocks), "{blocks} blocks");
}

#[test]
fn a_chunk_with_one_replica_or_whose_writes_wait_is_copied_at_once_whatever_else_there_is() {
    let busy = Scene { target_is_busy: true, zone_blocks: 4, ..Scene::default() };
    assert_eq!(copied(Scene { source_is_busy: true, has_one_replica: true, ..busy }), BLOCKS);
    assert_eq!(copied(Scene { is_cut_off: true, ..busy }), BLOCKS);
}

#[test]
fn a_fill_that_writes_have_outrun_gives_way_to_them_no_more_but_keeps_to_the_rate_of_the_zone() {
    let outrun = Scene { source_is_busy: true, is_outrun: true, ..Scene::default() };
    for zone_blocks in [0, 1_000_000] {
        assert!(copied(Scene { zone_blocks, ..outrun }) >= BLOCKS, "{zone_blocks}");
    }
    let blocks = copied(Scene { zone_blocks: 4, ..outrun });
    assert!(blocks <= 24, "{blocks} blocks");
}

/// Two nodes with default timing, and the way between them, which carries one copy at a time.
#[derive(Clone, Copy, Debug)]
struct Way {
    /// Time for a copy in the first two seconds, and later.
    micros: [u64; 2],
    /// Copies that it passes at once after a pause, like a token bucket.
    burst: u64,
    /// Time for a read of the source's disk, which does one at a time.
    read_micros: u64,
    /// Requests per second at the source and at the target.
    requests: [u64; 2],
    /// After two seconds, each copy has only one block with data.
    becomes_sparse: bool,
}

const FULL_LOAD: u64 = 4_000;
const SHORT_STEP: Duration = Duration::from_micros(1_000_000 / FULL_LOAD);
const FAST: Way = Way {
    micros: [500; 2],
    burst: 0,
    read_micros: 0,
    requests: [FULL_LOAD; 2],
    becomes_sparse: false,
};
const BUSY_ENDS: [[u64; 2]; 3] = [[FULL_LOAD, 0], [0, FULL_LOAD], [FULL_LOAD; 2]];

/// One of [`FULL_LOAD`] steps per second.
fn short_step(node: &mut TestNode, nth: u64, requests: u64) -> Vec<(NodeId, DataMessage)> {
    let mut sent = Vec::new();
    node.now = node.now + SHORT_STEP;
    if nth.is_multiple_of(FULL_LOAD / 20) {
        let peers = [1, 2, 4].map(|peer| (peer != node.number).then_some(peer));
        sent.extend(peers.into_iter().flatten().flat_map(|peer| node.peer_says(peer, beat())));
        sent.extend(node.feed(NodeInput::Tick));
    }
    if nth * requests % FULL_LOAD < requests {
        sent.extend(node.client_says(write(nth, 1, block(0, 1))));
    }
    sent.extend(node.feed(NodeInput::BatchEnd));
    sent
}

impl Way {
    /// MiB copied in the fourth and fifth second, per second; and the percentage of these copies that met a queue.
    fn copies(self) -> (usize, usize) {
        let (in_sync, learners) = (vec![replica(1), replica(2)], vec![replica(4)]);
        let filled = ChunkConfig { blocks: 1 << 22, in_sync, learners, ..config(2) };
        let (mut source, (mut target, _)) = (serving(filled.clone()), TestNode::with(4, filled));
        let (blocks, micros) = (Bytes::from(vec![1; 256 << 10]), Duration::from_micros);
        let (mut way, mut free_at, mut read_at) = (VecDeque::new(), Time::ZERO, Time::ZERO);
        let (mut answers, mut bytes, mut copies, mut queued) = (Vec::new(), 0, 0, 0);
        let mut sent_blocks = BTreeSet::new();
        for nth in 0..5 * FULL_LOAD {
            let is_late = nth >= 2 * FULL_LOAD;
            let mut sent = short_step(&mut source, nth, self.requests[0]);
            answers.extend(short_step(&mut target, nth, self.requests[1]));
            let now = source.now;
            let arrived = std::iter::from_fn(|| way.pop_front_if(|(at, _)| *at <= now));
            answers.extend(relay(arrived.map(|(_, one)| one).collect(), 1, &mut target));
            sent.extend(relay(std::mem::take(&mut answers), 4, &mut source));
            while !source.reads.is_empty() && read_at <= now {
                let (ticket, range) = source.reads.remove(0);
                let mut content = BlockData {
                    range,
                    sums: BlockChecksums::Full(vec![1; 64].into()),
                    data: blocks.clone(),
                };
                if self.becomes_sparse && is_late {
                    content.sums =
                        BlockChecksums::Mixed((0..64).map(|at| (at == 0).then_some(1)).collect());
                    content.data.truncate(4096);
                }
                let content = (range.count == 64).then_some(content);
                sent.extend(source.feed(NodeInput::BlocksRead { ticket, content }));
                read_at = now + micros(self.read_micros);
            }
            if source.reads.is_empty() {
                // The next read begins in the next step at the earliest.
                read_at = now + SHORT_STEP + micros(self.read_micros);
            }
            for one in sent {
                let takes = self.micros[usize::from(is_late)];
                if let DataMessage::Copy { data, .. } = &one.1 {
                    assert!(sent_blocks.insert(data.range.first), "a copy was sent again");
                    if nth >= 3 * FULL_LOAD {
                        (bytes, copies) = (bytes + data.data.len(), copies + 1);
                        queued += usize::from(free_at > now);
                    }
                    free_at = free_at.max(now - micros(takes * self.burst))
                        + micros(takes * data.data.len() as u64 / blocks.len() as u64);
                }
                way.push_back((free_at, one));
            }
        }
        (bytes >> 21, 100 * queued / copies)
    }

    #[track_caller]
    fn assert_mibs(self, expected: RangeInclusive<usize>) {
        let (mibs, _) = self.copies();
        assert!(expected.contains(&mibs), "{mibs} MiB/s: {self:?}");
    }
}

#[test]
fn busy_nodes_copy_at_half_of_what_their_way_allows_and_at_least_at_their_minimum() {
    Way { requests: [0; 2], ..FAST }.assert_mibs(500..=500);
    Way { requests: [FULL_LOAD / 2; 2], ..FAST }.assert_mibs(200..=250);
    for (micros, expected) in [(500, 200..=250), (1_000, 110..=125), (5_000, 30..=34)] {
        for requests in BUSY_ENDS {
            Way { micros: [micros; 2], requests, ..FAST }.assert_mibs(expected.clone());
        }
    }
}

#[test]
fn busy_nodes_notice_within_a_second_that_their_way_has_become_slower() {
    for requests in BUSY_ENDS {
        Way { micros: [500, 4_000], requests, ..FAST }.assert_mibs(28..=40);
    }
}

#[test]
fn a_busy_source_takes_half_of_its_own_disk_however_fast_the_way_is() {
    Way { read_micros: 2_000, ..FAST }.assert_mibs(50..=63);
}

#[test]
fn the_bursts_of_a_shaped_link_leave_no_standing_queue() {
    let (mibs, queued_percent) = Way { micros: [2_000; 2], burst: 4, ..FAST }.copies();
    assert!(mibs >= 60 && queued_percent <= 15, "{mibs} MiB/s, {queued_percent} % met a queue");
}

#[test]
fn a_probe_causes_no_burst_and_no_retry_at_a_busy_target() {
    let (mibs, queued_percent) =
        Way { micros: [2_000; 2], requests: [0, FULL_LOAD], ..FAST }.copies();
    assert!(mibs >= 55 && queued_percent <= 7, "{mibs} MiB/s, {queued_percent} % met a queue");
}

#[test]
fn short_copies_keep_to_the_minimum_on_a_fast_way() {
    Way { becomes_sparse: true, ..FAST }.assert_mibs(1..=32);
}
