//! The background scrub reads idle data and repairs replicas that differ.
//!
//! Each test fails when its rule is removed.

use crate::zone::node::*;
use ashlar_node_core::{NodeInput, NodeTiming, Record};
use ashlar_types::level::FeatureLevel;
use ashlar_types::message::cluster::ControlDown;
use ashlar_types::message::data::{DataMessage, PeerRefusal};
use ashlar_types::{
    BLOCK_SIZE, BlockChecksums, BlockData, BlockRange, ChunkConfig, Epoch, Lsn, NodeId, StoreId,
};
use bytes::Bytes;
use std::time::Duration;

type Sent = Vec<(NodeId, DataMessage)>;

const MIB: u64 = 1 << 20;

fn filled(range: BlockRange, fill: u8) -> BlockData {
    let count = range.count as usize;
    let data = Bytes::from(vec![fill; count * BLOCK_SIZE]);
    BlockData { range, sums: BlockChecksums::Full(vec![u32::from(fill); count].into()), data }
}

/// The store answers all reads; `None`: damaged.
fn answer(node: &mut TestNode, fill: Option<u8>) -> Sent {
    let mut sent = vec![];
    for (ticket, range) in std::mem::take(&mut node.reads) {
        let content = fill.map(|fill| filled(range, fill));
        sent.extend(node.feed(NodeInput::BlocksRead { ticket, content }));
    }
    sent
}

fn compares(sent: &Sent) -> Vec<(u32, Lsn, BlockRange, u64)> {
    let compare = |(to, message): &(NodeId, DataMessage)| match message {
        DataMessage::Compare { at, range, digest, .. } => Some((to.0, *at, *range, *digest)),
        _ => None,
    };
    sent.iter().filter_map(compare).collect()
}

fn damaged(sent: &Sent) -> Option<BlockRange> {
    match refusal(sent) {
        Some(PeerRefusal::Damaged(range)) => Some(*range),
        _ => None,
    }
}

/// A chunk of 128 blocks: two reads of the scrub.
fn large(epoch: u64) -> ChunkConfig {
    ChunkConfig { blocks: 128, ..config(epoch) }
}

fn scrub_at(bytes_per_second: u64, cycle: Duration) {
    let scrub = NodeTiming {
        scrub_bytes_per_second: bytes_per_second,
        scrub_cycle: cycle,
        ..NodeTiming::default()
    };
    TIMING.set(Some(scrub));
}

const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// The ranges that the store is asked for.
fn asked(node: &TestNode) -> Vec<BlockRange> {
    node.reads.iter().map(|(_, range)| *range).collect()
}

fn newest_write(node: &TestNode) -> Option<(BlockRange, Lsn)> {
    node.journal.iter().rev().find_map(|record| match record {
        Record::Write { lsn, data, .. } => Some((data.range, *lsn)),
        _ => None,
    })
}

#[test]
fn an_idle_node_reads_everything_once_in_a_cycle_and_then_rests() {
    scrub_at(MIB, Duration::from_secs(60));
    let mut node = serving(large(1));
    node.tick_after(millis(1_000));
    node.tick_after(millis(1_000));
    assert_eq!(asked(&node), [BlockRange::new(0, 64)], "one read at a time");
    answer(&mut node, Some(0));
    assert_eq!(asked(&node), [BlockRange::new(64, 64)]);
    answer(&mut node, Some(0));
    assert_eq!(node.core.scrub_cycles(StoreId(u128::from(node.number))), 1);
    for _ in 0..200 {
        node.tick_after(millis(250));
        assert!(asked(&node).is_empty(), "the next cycle is not due");
    }
    for _ in 0..60 {
        node.tick_after(millis(250));
    }
    assert_eq!(asked(&node), [BlockRange::new(0, 64)]);
}

#[test]
fn blocks_that_the_store_expects_to_be_damaged_are_read_at_the_pace_of_repairs() {
    scrub_at(0, Duration::from_secs(60));
    let mut node = serving(large(1));
    node.feed(NodeInput::Damaged {
        store: StoreId(1),
        chunk: chunk(),
        range: BlockRange::new(0, 256),
    });
    for expected in [vec![BlockRange::new(0, 64)], vec![BlockRange::new(64, 64)], vec![]] {
        node.tick_after(millis(250));
        assert_eq!(asked(&node), expected);
        answer(&mut node, Some(0));
        assert_eq!(asked(&node), []);
    }
}

#[test]
fn a_replica_that_was_not_in_use_at_its_turn_is_read_once_it_is() {
    scrub_at(MIB, Duration::from_secs(60));
    let [learning, _] = without_2_in_sync();
    let (mut node, _) = following();
    node.feed(order(ControlDown::Configs(vec![learning])));
    node.tick_after(millis(1_000));
    assert_eq!((asked(&node), node.core.scrub_cycles(StoreId(2))), (vec![], 1));
    node.feed(order(ControlDown::Configs(vec![config(3)])));
    node.tick_after(millis(100));
    assert_eq!(asked(&node), [BlockRange::new(0, 16)]);
    answer(&mut node, Some(0));
    node.tick_after(millis(100));
    assert_eq!(asked(&node), [], "once");
}

#[test]
fn the_scrub_keeps_to_its_rate() {
    scrub_at(MIB, Duration::from_secs(60));
    let mut node = serving(ChunkConfig { blocks: 4_096, ..config(1) });
    let mut blocks = 0;
    for _ in 0..40 {
        node.tick_after(millis(100));
        while !node.reads.is_empty() {
            blocks += asked(&node).iter().map(|range| range.count).sum::<u32>();
            answer(&mut node, Some(0));
        }
    }
    // 4 s at 1 MiB/s, plus or minus one second's worth.
    assert!((768..=1_280).contains(&blocks), "{blocks} blocks");
}

#[test]
fn a_node_with_work_scrubs_only_as_fast_as_the_cycle_needs() {
    scrub_at(64 * MIB, Duration::from_secs(1_000));
    let mut node = serving(ChunkConfig { blocks: 1 << 16, ..config(1) });
    let store = StoreId(u128::from(node.number));
    node.feed(NodeInput::Space { store, capacity_bytes: 1 << 40, used_bytes: 500 * MIB });
    let mut blocks = 0;
    for id in 0..100 {
        node.client_says(write(id, 1, block(9, 1)));
        node.sync();
        node.tick_after(millis(100));
        while !node.reads.is_empty() {
            blocks += asked(&node).iter().map(|range| range.count).sum::<u32>();
            answer(&mut node, Some(0));
        }
    }
    // 10 s at twice 500 MiB in 1,000 s.
    assert!((2_000..=2_700).contains(&blocks), "{blocks} blocks");
}

#[test]
fn a_scrub_that_is_off_reads_nothing() {
    scrub_at(0, Duration::from_secs(60));
    let mut node = serving(config(1));
    for _ in 0..100 {
        node.tick_after(millis(1_000));
    }
    assert!(node.reads.is_empty());
}

#[test]
fn what_the_scrub_of_a_primary_cannot_read_is_repaired() {
    scrub_at(MIB, Duration::from_secs(60));
    let mut node = serving(ChunkConfig { blocks: 1, ..config(1) });
    node.tick_after(millis(1_000));
    answer(&mut node, None);
    let sent = answer(&mut node, None);
    let recall = |(_, m): &(NodeId, DataMessage)| matches!(m, DataMessage::Recall { .. });
    assert!(sent.iter().any(recall), "{sent:?}");
}

#[test]
fn what_the_scrub_of_a_secondary_cannot_read_its_primary_hears() {
    scrub_at(MIB, Duration::from_secs(60));
    let (mut node, _) = following();
    node.tick_after(millis(1_000));
    assert_eq!(asked(&node), [BlockRange::new(0, 16)]);
    assert_eq!(damaged(&answer(&mut node, None)), Some(BlockRange::new(0, 16)));
    // A successful read causes no messages.
    for _ in 0..61 {
        node.tick_after(millis(1_000));
    }
    assert_eq!(asked(&node).len(), 1);
    assert!(answer(&mut node, Some(3)).is_empty());
}

#[test]
fn neither_learners_nor_stale_replicas_are_scrubbed() {
    scrub_at(MIB, Duration::from_secs(60));
    for config in without_2_in_sync() {
        let (mut node, _) = following();
        node.feed(order(ControlDown::Configs(vec![config])));
        node.tick_after(millis(1_000));
        assert!(node.reads.is_empty());
    }
}

#[test]
fn secondaries_compare_what_the_primary_has_read() {
    scrub_at(MIB, Duration::from_secs(60));
    let of = term(1, 1);
    let mut primary = serving(config(1));
    primary.tick_after(millis(1_000));
    let sent = answer(&mut primary, Some(7));
    let compared = compares(&sent);
    let to: Vec<u32> = compared.iter().map(|compare| compare.0).collect();
    assert_eq!(to, [2, 3]);
    let (_, at, range, digest) = compared[0];
    assert_eq!((at, range), (Lsn::opening(of), BlockRange::new(0, 16)));
    let compare = |epoch, at, range| DataMessage::Compare {
        chunk: chunk(),
        epoch: Epoch(epoch),
        at,
        range,
        digest,
    };
    for (content, differs) in [(Some(7), false), (Some(8), true), (None, true)] {
        TIMING.set(None);
        let (mut secondary, _) = following();
        assert!(secondary.peer_says(1, compare(1, at, range)).is_empty());
        assert_eq!(damaged(&answer(&mut secondary, content)), differs.then_some(range));
        // At another position its content may legitimately differ.
        secondary.peer_says(1, mirror(1, lsn(of, 1), block(3, 1)));
        secondary.peer_says(1, compare(1, at, range));
        secondary.peer_says(1, compare(1, lsn(of, 1), BlockRange::new(8, 16)));
        assert!(secondary.reads.is_empty(), "compared with what was before a write");
        assert!(refusal(&secondary.peer_says(1, compare(2, lsn(of, 1), range))).is_some());
    }
}

/// All blocks that end in their own CRC32C have this one checksum.
fn answer_with_equal_checksums(node: &mut TestNode, fill: u8) -> Sent {
    let (ticket, range) = node.reads.remove(0);
    let sums = BlockChecksums::Full(vec![0x4867_4bc7; range.count as usize].into());
    let content = Some(BlockData { sums, ..filled(range, fill) });
    node.feed(NodeInput::BlocksRead { ticket, content })
}

#[test]
fn blocks_that_differ_under_equal_checksums_are_found() {
    scrub_at(MIB, Duration::from_secs(60));
    let mut primary = serving(config(1));
    primary.feed(NodeInput::Level(FeatureLevel::HIGHEST));
    primary.tick_after(millis(1_000));
    let (_, compare) = answer_with_equal_checksums(&mut primary, 7).remove(0);
    for fill in [7, 8] {
        let (mut secondary, _) = following();
        secondary.peer_says(1, compare.clone());
        let sent = answer_with_equal_checksums(&mut secondary, fill);
        assert_eq!(damaged(&sent).is_some(), fill == 8);
    }
}

#[test]
fn the_digest_is_that_of_earlier_releases_until_the_upgrade_is_finalized() {
    scrub_at(MIB, Duration::from_secs(60));
    let mut primary = serving(config(1));
    primary.tick_after(millis(1_000));
    assert_eq!(compares(&answer(&mut primary, Some(7)))[0].3, 0x628c_0b05_70c3_f7c5);
}

#[test]
fn replicas_that_differ_with_good_checksums_get_the_content_of_the_primary() {
    let mut node = serving(config(1));
    let range = BlockRange::new(0, 16);
    let refusal = PeerRefusal::Damaged(range);
    node.peer_says(3, DataMessage::PeerRefused { chunk: chunk(), refusal });
    answer(&mut node, Some(7));
    assert_eq!(newest_write(&node), Some((range, lsn(term(1, 1), 1))));
}

#[test]
fn content_that_a_write_may_have_changed_meanwhile_is_not_compared() {
    scrub_at(MIB, Duration::from_secs(60));
    let mut node = serving(config(1));
    node.tick_after(millis(1_000));
    node.client_says(write(1, 1, block(3, 1)));
    assert!(compares(&answer(&mut node, Some(7))).is_empty());
    // A write elsewhere in the chunk does not affect this.
    scrub_at(MIB, Duration::from_secs(60));
    let mut node = serving(large(1));
    node.tick_after(millis(1_000));
    node.client_says(write(1, 1, block(100, 1)));
    let at = lsn(term(1, 1), 1);
    assert_eq!(compares(&answer(&mut node, Some(7))).first().map(|c| c.1), Some(at));
}

#[test]
fn holes_and_zeros_are_different_contents() {
    scrub_at(MIB, Duration::from_secs(60));
    let digests: Vec<u64> =
        [BlockData::holes(BlockRange::new(0, 16)), filled(BlockRange::new(0, 16), 0)]
            .into_iter()
            .map(|content| {
                let mut node = serving(config(1));
                node.tick_after(millis(1_000));
                let (ticket, _) = node.reads.remove(0);
                let sent = node.feed(NodeInput::BlocksRead { ticket, content: Some(content) });
                compares(&sent)[0].3
            })
            .collect();
    assert_ne!(digests[0], digests[1]);
}
