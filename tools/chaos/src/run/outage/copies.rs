//! The replicas on the affected nodes, and the data that has to be copied as a result.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use super::fill::CHUNK_BLOCKS;
use crate::history::HistoryEvent;
use crate::history::stamp::BLOCK_BYTES;
use crate::region::api::NodesByRole;

/// Bytes written to a chunk, counting each block once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ChunkContent {
    /// In total.
    pub(super) all_bytes: u64,
    /// During the faults.
    pub(super) since_bytes: u64,
}

/// The content of a full, idle chunk.
pub(super) const FULL: ChunkContent =
    ChunkContent { all_bytes: CHUNK_BLOCKS * BLOCK_BYTES as u64, since_bytes: 0 };

/// A volume with the number of replicas of each of its chunks: on affected nodes, and on others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CopyCounts {
    pub(super) id: String,
    chunks: Vec<(usize, usize)>,
}

impl CopyCounts {
    /// Counts the replicas of a volume, given the affected nodes.
    pub(super) fn new(id: &str, chunks: &[NodesByRole], struck: &BTreeSet<u32>) -> Self {
        let count = |chunk: &NodesByRole| {
            let lost = chunk.nodes().filter(|node| struck.contains(node)).count();
            (lost, chunk.nodes().count() - lost)
        };
        Self { id: id.to_owned(), chunks: chunks.iter().map(count).collect() }
    }

    /// Whether each chunk has a replica on an unaffected node.
    pub(super) fn has_one_left(&self) -> bool {
        self.chunks.iter().all(|(_, left)| *left > 0)
    }

    /// Bytes to copy: the missed writes for each replica on an affected node, and the whole chunk to a new node if only
    /// one replica is left.
    pub(super) fn lacking_bytes(&self, content: impl Fn(usize) -> ChunkContent) -> u64 {
        let lacking = |(chunk, (lost, left)): (usize, &(usize, usize))| {
            let ChunkContent { all_bytes, since_bytes } = content(chunk);
            let new_place = if *lost > 0 && *left == 1 { all_bytes } else { 0 };
            since_bytes * *lost as u64 + new_place
        };
        self.chunks.iter().enumerate().map(lacking).sum()
    }
}

/// Bytes written to the chunks in use, keyed by writer task.
pub(super) fn written(
    events: &[HistoryEvent],
    struck: Instant,
    healed: Instant,
) -> BTreeMap<u64, ChunkContent> {
    let mut all: BTreeMap<u64, (BTreeSet<u64>, BTreeSet<u64>)> = BTreeMap::new();
    for event in events.iter().filter(|event| event.write) {
        let (blocks, since) = all.entry(event.block / CHUNK_BLOCKS).or_default();
        blocks.insert(event.block);
        if event.ended >= struck && event.began <= healed {
            since.insert(event.block);
        }
    }
    let bytes = |blocks: BTreeSet<u64>| blocks.len() as u64 * BLOCK_BYTES as u64;
    let content = |(task, (all, since))| {
        (task, ChunkContent { all_bytes: bytes(all), since_bytes: bytes(since) })
    };
    all.into_iter().map(content).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn holders(primary: u32, secondaries: [u32; 2]) -> NodesByRole {
        NodesByRole { primary, secondaries: secondaries.to_vec(), copies_min: 2 }
    }

    #[test]
    fn a_single_copy_has_to_be_copied_and_others_get_what_they_missed() {
        let chunks = [holders(1, [2, 3]), holders(1, [4, 5]), holders(4, [5, 6])];
        let copies =
            |struck: &[u32]| CopyCounts::new("mine", &chunks, &struck.iter().copied().collect());
        let lacking = |copies: &CopyCounts| {
            copies.lacking_bytes(|_| ChunkContent { all_bytes: 100, since_bytes: 10 })
        };
        let none = copies(&[7]);
        assert_eq!((none.has_one_left(), lacking(&none)), (true, 0));
        let two = copies(&[1, 2]);
        assert_eq!((two.has_one_left(), lacking(&two)), (true, 10 * 3 + 100));
        let three = copies(&[1, 2, 3]);
        assert_eq!((three.has_one_left(), lacking(&three)), (false, 10 * 4));
    }

    #[test]
    fn a_block_that_is_written_twice_counts_once() {
        let now = Instant::now();
        let at = |seconds| now + Duration::from_secs(seconds);
        let event = |block, seconds| HistoryEvent {
            block,
            version: 1,
            write: true,
            began: at(seconds),
            ended: at(seconds),
        };
        let events = [event(0, 1), event(1, 5), event(1, 6), event(CHUNK_BLOCKS, 9)];
        let written = written(&events, at(4), at(8));
        let content = |all: u64, since: u64| ChunkContent {
            all_bytes: all * 4_096,
            since_bytes: since * 4_096,
        };
        assert_eq!(written, BTreeMap::from([(0, content(2, 1)), (1, content(1, 0))]));
    }
}
