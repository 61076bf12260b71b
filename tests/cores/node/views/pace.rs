//! Uploads beside clients.

use super::*;
use ashlar_types::BlockChecksums;

/// A node whose store allows 64 MiB of scratch space, with a view of 9 MiB of data.
fn viewed() -> ViewedNode {
    let mut viewed = ViewedNode::new(serving(ChunkConfig { blocks: 4_096, ..config(1) }));
    viewed.feed(NodeInput::Space { store: store_of(1), capacity_bytes: 256 << 20, used_bytes: 0 });
    overwrite(&mut viewed, 0..9);
    viewed.cut(1, None);
    viewed
}

fn overwrite(viewed: &mut ViewedNode, mibs: std::ops::Range<u32>) {
    for mib in mibs {
        let next = viewed.node.core.durable(chunk()).unwrap().last.next();
        let sums =
            BlockChecksums::Full(vec![block(0, 1).iter().next().unwrap().1.unwrap().0; 256].into());
        let data = BlockData {
            range: BlockRange::new(mib * 256, 256),
            sums,
            data: vec![1; 1 << 20].into(),
        };
        viewed.node.client_says(write(next.counter, 1, data));
        viewed.node.sync();
        viewed.node.ack(2, next);
        assert!(is_done(&viewed.node.ack(3, next), next.counter));
        viewed.run_effects();
    }
}

/// How many of 40 reads of 1 MiB are answered in so many ticks of full load. The disk takes a tick for two.
fn answered_under_load(mut viewed: ViewedNode, ticks: u32) -> usize {
    for tick in 0..ticks {
        // They are refused, so they are only load.
        (0..200).for_each(|_| drop(viewed.node.client_says(write(99, 0, block(0, 1)))));
        viewed.node.tick_after(Duration::from_millis(50));
        (0..viewed.node.snapshots.len()).for_each(|_| viewed.run_effect(0));
        if tick == 1 {
            (0..40).for_each(|_| viewed.receive(CLIENT, request(1, 1, read(3_840, 256))));
        }
    }
    viewed
        .answers
        .iter()
        .filter(|(_, answer)| matches!(answer.body, CutBody::Content { .. }))
        .count()
}

#[test]
fn view_reads_yield_to_clients_but_never_until_the_worker_times_out() {
    let in_two_seconds = answered_under_load(viewed(), 40);
    assert!((4..=10).contains(&in_two_seconds), "{in_two_seconds}");
    assert_eq!(answered_under_load(viewed(), 130), 40);
}

#[test]
fn view_reads_stop_yielding_when_scratch_space_fills() {
    let mut viewed = viewed();
    overwrite(&mut viewed, 0..9);
    assert_eq!(answered_under_load(viewed, 40), 40);
}
