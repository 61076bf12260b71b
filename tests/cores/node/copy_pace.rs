//! Copies yield to requests on both source and target, and respect the zone's rate (`src/copy_pace.rs`).

use crate::zone::node::{
    TIMING, TestNode, beat, block, chunk, config, order, replica, serving, write,
};
use ashlar_node_core::{NodeInput, NodeTiming};
use ashlar_types::message::cluster::{ControlDown, SearchBudget};
use ashlar_types::message::data::DataMessage;
use ashlar_types::{ChunkConfig, NodeId};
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
