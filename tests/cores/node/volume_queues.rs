//! Limits of volumes, and their windows on contended nodes.

use crate::zone::node::*;
use crate::zone::{self, volume_id};
use ashlar_node_core::{ConnectionId, NodeInput};
use ashlar_types::level::FeatureLevel;
use ashlar_types::message::cluster::ControlDown;
use ashlar_types::message::data::{DataMessage, Refusal, RequestFence};
use ashlar_types::message::load::{IoLimit, LoadReport, THROTTLED};
use ashlar_types::{
    BlockChecksums, BlockData, BlockRange, ChunkConfig, ChunkId, Epoch, NodeId, RequestId,
    SessionId,
};
use std::time::Duration;

const TICK: Duration = Duration::from_millis(50);
const MIB: u32 = 256;

fn limit(node: &mut TestNode, iops: u64, mib: u64) {
    node.feed(NodeInput::VolumeLimits(vec![(
        volume_id(1),
        IoLimit { iops, bytes_per_second: mib << 20, ..IoLimit::default() },
    )]));
}

/// The only replica of chunk `number - 1`.
fn sole_primary(number: u32) -> TestNode {
    let (chunk, primary) = (zone::chunk(number - 1), replica(number));
    let config = ChunkConfig {
        chunk,
        primary,
        in_sync: vec![primary],
        copies_wanted: 1,
        copies_min: 1,
        blocks: MIB,
        ..config(1)
    };
    let (mut node, _) = TestNode::with(number, config);
    node.feed(NodeInput::Level(FeatureLevel::HIGHEST));
    node.sync();
    node.tick_after(TICK);
    node.tick_after(TICK);
    node
}

fn read(node: &mut TestNode, id: u64, blocks: u32) -> Sent {
    let stamp = RequestFence { chunk: zone::chunk(node.number - 1), ..stamp(1) };
    node.client_says(DataMessage::Read {
        id: RequestId(id),
        stamp,
        range: BlockRange::new(0, blocks),
    })
}

fn mebibyte() -> BlockData {
    let sums = BlockChecksums::Full(vec![0; MIB as usize].into());
    BlockData { range: BlockRange::new(0, MIB), sums, data: vec![0; 1 << 20].into() }
}

fn contend(node: &mut TestNode) {
    node.feed(NodeInput::Load {
        node: NodeId(2),
        report: LoadReport { is_contended: true, ..Default::default() },
    });
}

/// Four primaries of a limited volume. They tick at once, so that each decides before it hears of the others.
struct Primaries {
    nodes: [TestNode; 4],
    /// Requests sent to each, and answered by it.
    counts: [(u64, u64); 4],
}

impl Primaries {
    fn new(iops: u64, mib: u64) -> Self {
        let mut nodes = [1, 2, 3, 4].map(sole_primary);
        nodes.iter_mut().for_each(|node| limit(node, iops, mib));
        Self { nodes, counts: [(0, 0); 4] }
    }

    /// Keeps reads in flight at the depth for a tick and node. Returns what each node serves per second.
    fn run(
        &mut self,
        seconds: usize,
        blocks: u32,
        depth: impl Fn(usize, usize) -> u64,
    ) -> [f64; 4] {
        let before = self.counts;
        for tick in 0..seconds * 20 {
            for (at, (node, (sent, done))) in
                self.nodes.iter_mut().zip(&mut self.counts).enumerate()
            {
                node.tick_after(TICK);
                while !node.reads.is_empty() || *sent - *done < depth(tick, at) {
                    *done += node.answer_reads(1).len() as u64;
                    if *sent - *done < depth(tick, at) {
                        *sent += 1;
                        read(node, *sent, blocks);
                    }
                }
            }
            for from in 0..4 {
                let node = NodeId(self.nodes[from].number);
                for (to, report) in std::mem::take(&mut self.nodes[from].loads) {
                    self.nodes[to.0 as usize - 1].feed(NodeInput::Load { node, report });
                }
            }
        }
        [0, 1, 2, 3].map(|at| (self.counts[at].1 - before[at].1) as f64 / seconds as f64)
    }
}

#[track_caller]
fn assert_rate(served: [f64; 4], limit: f64) {
    assert!(
        (0.9..=1.1).contains(&(served.iter().sum::<f64>() / limit)),
        "{served:?} under {limit}"
    );
}

#[test]
fn a_limit_holds_for_the_whole_volume_wherever_its_requests_go() {
    let depths: [fn(usize, usize) -> u64; 6] = [
        |_, at| u64::from(at == 0),
        |_, at| u64::from(at == 0) * 500,
        |_, _| 1,
        |_, _| 500,
        |tick, at| u64::from(tick % 4 == at) * 32,
        |tick, at| u64::from(tick / 20 % 4 == at) * 8,
    ];
    for depth in depths {
        assert_rate(Primaries::new(400, 100).run(10, 1, depth), 400.0);
        assert_rate(Primaries::new(400, 100).run(10, MIB, depth), 100.0);
        assert_rate(Primaries::new(0, 1).run(90, MIB, |tick, at| depth(tick, at).min(8)), 1.0);
    }
}

#[test]
fn no_primary_starves_another() {
    let served = Primaries::new(400, 0).run(10, 1, |_, at| [900, 50, 50, 1][at]);
    assert!(served[1] > 100.0 && served[2] > 100.0 && served[3] > 2.0, "{served:?}");
}

#[test]
fn a_rest_earns_a_burst_of_half_a_second_and_a_change_applies_at_once() {
    let mut zone = Primaries::new(400, 0);
    zone.run(5, 1, |_, _| 0);
    assert_rate(zone.run(1, 1, |_, at| u64::from(at == 0)), 600.0);
    zone.run(1, 1, |_, _| 200);
    zone.nodes.iter_mut().for_each(|node| limit(node, 1_000, 0));
    assert_rate(zone.run(10, 1, |_, _| 200), 1_000.0);
    let node = &mut zone.nodes[0];
    limit(node, 0, 0);
    node.tick_after(TICK);
    assert_eq!(node.reads.len(), 200);
}

#[test]
fn reports_that_pile_up_during_a_pause_leave_no_long_debt() {
    let mut zone = Primaries::new(400, 0);
    zone.run(2, 1, |_, at| u64::from(at == 0) * 64);
    zone.nodes[0].tick_after(TICK);
    let (_, report) = zone.nodes[0].loads.pop().unwrap();
    for _ in 0..1_000 {
        zone.nodes[1].feed(NodeInput::Load { node: NodeId(1), report: report.clone() });
    }
    assert!(zone.run(1, 1, |_, at| u64::from(at == 1))[1] > 100.0);
}

/// Has begun one read, and holds write 2 for its limit.
fn throttled() -> TestNode {
    let mut node = sole_primary(1);
    limit(&mut node, 0, 1);
    read(&mut node, 1, MIB);
    node.client_says(write(2, 1, block(0, 1)));
    node
}

fn run_for(node: &mut TestNode, ticks: u32) -> Vec<DataMessage> {
    messages((0..ticks).flat_map(|_| [node.tick_after(TICK), node.sync()].concat()).collect())
}

#[test]
fn a_throttled_write_never_follows_a_newer_session_or_a_closed_connection() {
    let done = DataMessage::WriteDone { id: RequestId(2) };
    assert!(run_for(&mut throttled(), 20).contains(&done));

    let mut node = throttled();
    let stamp = RequestFence { session: SessionId(2), ..stamp(1) };
    node.client_says(DataMessage::Write { id: RequestId(3), stamp, data: block(0, 2) });
    let ended = DataMessage::Refused { id: RequestId(2), refusal: Refusal::SessionEnded };
    assert!(run_for(&mut node, 20).contains(&ended));

    let mut node = throttled();
    node.feed(NodeInput::ClientGone { connection: ConnectionId(1), volume: volume_id(1) });
    assert!(!run_for(&mut node, 20).contains(&done));
}

#[test]
fn a_request_that_will_be_refused_does_not_wait_for_the_limit() {
    let mut node = throttled();
    let next = ChunkConfig { epoch: Epoch(2), ..node.core.config(chunk()).unwrap().clone() };
    node.feed(order(ControlDown::Configs(vec![next.clone()])));
    let refused = |id| DataMessage::Refused {
        id: RequestId(id),
        refusal: Refusal::WrongEpoch(Box::new(next.clone())),
    };
    assert!(run_for(&mut node, 3).contains(&refused(2)));
    assert_eq!(messages(read(&mut node, 3, 1)), [refused(3)]);
}

#[test]
fn a_client_hears_that_it_is_throttled_unless_a_request_is_stuck() {
    let mut node = throttled();
    (3..9).for_each(|id| drop(read(&mut node, id, MIB)));
    assert!(run_for(&mut node, 5).contains(&THROTTLED));
    assert!(!run_for(&mut node, 10).contains(&THROTTLED));
    node.answer_reads(1);
    assert!(run_for(&mut node, 3).contains(&THROTTLED));
}

/// A contended primary with a deep queue of large reads.
fn backlogged() -> TestNode {
    let mut node = sole_primary(1);
    contend(&mut node);
    (0..2_000).for_each(|id| drop(read(&mut node, id, MIB)));
    node
}

#[test]
fn only_a_contended_volume_has_a_window_and_stuck_requests_leave_it() {
    let mut alone = sole_primary(1);
    (0..30).for_each(|id| drop(read(&mut alone, id, MIB)));
    assert_eq!(alone.reads.len(), 30);

    let mut node = backlogged();
    assert_eq!(node.reads.len(), 1);
    node.client_says(write(9_000, 1, block(0, 1)));
    assert!(is_done(&node.sync(), 9_000), "writes have a window of their own");
    run_for(&mut node, 5);
    assert_eq!(node.reads.len(), 2);
    run_for(&mut node, 40);
    assert_eq!(node.reads.len(), 2_000, "the other volume has gone quiet");
}

#[test]
fn a_window_grows_only_as_far_as_requests_are_served_in_parallel() {
    for (parallel, expected) in [(1, 1..=3), (8, 8..=20)] {
        let mut node = backlogged();
        for _ in 0..100 {
            node.now = node.now + Duration::from_millis(1);
            let later = node.reads.split_off(node.reads.len().min(parallel));
            node.answer_reads(1);
            node.reads.splice(0..0, later);
        }
        assert!(expected.contains(&node.reads.len()), "{} for {parallel}", node.reads.len());
    }
}

#[test]
fn large_writes_that_queue_beside_those_of_another_primary_are_paced() {
    for is_shared in [false, true] {
        let (mut node, of) = following();
        let (chunk, primary) = (zone::chunk(1), replica(2));
        let own = ChunkConfig {
            chunk,
            primary,
            in_sync: vec![primary],
            copies_wanted: 1,
            copies_min: 1,
            blocks: MIB,
            ..config(1)
        };
        node.feed(order(ControlDown::Configs(vec![own])));
        run_for(&mut node, 2);
        contend(&mut node);
        for id in 0..3 {
            let (id, stamp) = (RequestId(id), RequestFence { chunk, ..stamp(1) });
            node.client_says(DataMessage::Write { id, stamp, data: mebibyte() });
        }
        let is_done_after = |node: &mut TestNode, millis, id| {
            node.now = node.now + Duration::from_millis(millis);
            node.feed(NodeInput::BatchEnd);
            is_done(&node.sync(), id)
        };
        assert!(is_done_after(&mut node, 1, 0));
        if is_shared {
            node.peer_says(1, mirror(1, lsn(of, 1), block(0, 1)));
        }
        assert!(is_done_after(&mut node, 10, 1));
        assert_eq!(node.core.is_pacing(), is_shared);
        assert_eq!(is_done_after(&mut node, 9, 2), !is_shared);
        assert_eq!(is_done_after(&mut node, 1, 2), is_shared, "the rest is as long as the write");
    }
}

#[test]
fn a_secondary_that_serves_another_volume_tells_its_primary_if_the_level_allows() {
    for (level, volume, told) in [(3, 2, 1), (3, 1, 0), (2, 2, 0)] {
        let (mut node, of) = following();
        node.feed(NodeInput::Level(FeatureLevel(level)));
        let chunk = ChunkId { volume: volume_id(volume), ..zone::chunk(1) };
        node.feed(order(ControlDown::Configs(vec![ChunkConfig {
            chunk,
            primary: replica(2),
            ..config(1)
        }])));
        let stamp = RequestFence { chunk, ..stamp(1) };
        node.client_says(DataMessage::Write { id: RequestId(1), stamp, data: block(0, 1) });
        (1..4).for_each(|at| drop(node.peer_says(1, mirror(1, lsn(of, at), block(0, 1)))));
        assert_eq!(
            node.loads,
            vec![(NodeId(1), LoadReport { is_contended: true, ..Default::default() }); told]
        );
    }
}

/// Reads per second of volume 1 at a depth, and of nine busy others, from a disk that serves 1,000 in their order.
fn shares_of_a_disk(reserved_units: u32, depth: u64) -> (u64, u64) {
    let mut node = sole_primary(1);
    let own = node.core.config(chunk()).unwrap().clone();
    let chunk_of = |at: usize| ChunkId { volume: volume_id(at as u128 + 1), ..chunk() };
    node.feed(order(ControlDown::Configs(
        (1..10).map(|at| ChunkConfig { chunk: chunk_of(at), ..own.clone() }).collect(),
    )));
    run_for(&mut node, 2);
    node.feed(NodeInput::VolumeLimits(vec![(
        volume_id(1),
        IoLimit { reserved_units, project: 7, ..IoLimit::default() },
    )]));
    let (mut sent, mut done, mut before) = ([0; 10], [0; 10], [0; 10]);
    for millis in 0..15_000 {
        before = if millis == 5_000 { done } else { before };
        for at in 0..10 {
            while sent[at] - done[at] < if at == 0 { depth } else { 16 } {
                sent[at] += 1;
                let (id, stamp) = (
                    RequestId(sent[at] * 10 + at as u64),
                    RequestFence { chunk: chunk_of(at), ..stamp(1) },
                );
                node.client_says(DataMessage::Read { id, stamp, range: BlockRange::new(0, 1) });
            }
        }
        node.now = node.now + Duration::from_millis(1);
        let later = node.reads.split_off(node.reads.len().min(1));
        for message in messages(node.answer_reads(1)) {
            let DataMessage::ReadDone { id, .. } = message else { panic!("{message:?}") };
            done[usize::try_from(id.0 % 10).unwrap()] += 1;
        }
        node.reads.splice(0..0, later);
        if millis % 50 == 0 {
            node.feed(NodeInput::Tick);
        }
    }
    let rates: Vec<u64> =
        done.iter().zip(before).map(|(done, before)| (done - before) / 10).collect();
    assert!(rates[1..].iter().all(|rate| rate * 2 > rates[1]), "the others take turns: {rates:?}");
    (rates[0], rates[1..].iter().sum())
}

#[test]
fn a_reservation_gets_its_rate_and_others_get_all_the_rest() {
    assert!(shares_of_a_disk(0, 8).0 < 100);
    for (units, depth, expected) in [(3, 8, 270..400), (7, 8, 630..800), (7, 0, 0..1)] {
        let (own, others) = shares_of_a_disk(units, depth);
        assert!(expected.contains(&own) && own + others > 980, "{units} units: {own} and {others}");
    }
}
