//! Finds the differences between a chunk's replicas in the content that each returned.

use ashlar_types::{BLOCK_SIZE, BlockData, BlockRange, Lsn, NodeId};
use bytes::Bytes;
use std::fmt;

/// A range of a chunk in which one replica is damaged or differs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// Position of the chunk in the volume, from 0.
    pub chunk: u32,
    /// The blocks within the chunk.
    pub range: BlockRange,
    /// Node of the replica.
    pub node: NodeId,
    /// What is wrong with these blocks on that node.
    pub flaw: Flaw,
}

/// What is wrong with blocks of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// The node cannot read them, or they fail their checksums.
    Damaged,
    /// They differ from those on this node, which has the primary or the first readable replica.
    DiffersFrom(NodeId),
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes_of = |blocks: u32| u64::from(blocks) * BLOCK_SIZE as u64;
        let (offset, bytes) = (bytes_of(self.range.first), bytes_of(self.range.count));
        write!(f, "chunk {}, offset {offset}: {bytes} bytes on {} ", self.chunk, self.node)?;
        match self.flaw {
            Flaw::Damaged => f.write_str("are damaged"),
            Flaw::DiffersFrom(other) => write!(f, "differ from {other}"),
        }
    }
}

/// A replica's content in a range.
#[derive(Debug)]
pub(super) struct ReplicaRange {
    pub(super) node: NodeId,
    /// Position of the replica, and its content; none if that is damaged.
    pub(super) content: Option<(Lsn, BlockData)>,
}

/// Whether all replicas that can be read are at the same position, so that they can be compared.
pub(super) fn are_comparable(shown: &[ReplicaRange]) -> bool {
    let mut positions = shown.iter().filter_map(|shown| Some(shown.content.as_ref()?.0));
    let first = positions.next();
    positions.all(|at| Some(at) == first)
}

/// Adds the differences between replicas in a range of their chunk. The primary comes first.
pub(super) fn compare(
    chunk: u32,
    range: BlockRange,
    shown: &[ReplicaRange],
    found: &mut Vec<Difference>,
) {
    let mut reference: Option<(NodeId, &BlockData)> = None;
    for ReplicaRange { node, content } in shown {
        let node = *node;
        let Some((_, data)) = content else {
            note(found, Difference { chunk, range, node, flaw: Flaw::Damaged });
            continue;
        };
        let Some((first, expected)) = reference else {
            reference = Some((node, data));
            continue;
        };
        if data == expected {
            continue;
        }
        let flaw = Flaw::DiffersFrom(first);
        for ((block, here), (_, there)) in data.iter().zip(expected.iter()) {
            if !blocks_equal(here.as_ref(), there.as_ref()) {
                let range = BlockRange::new(block, 1);
                note(found, Difference { chunk, range, node, flaw });
            }
        }
    }
}

/// Adds a difference, or extends the last one of the same replica.
fn note(found: &mut Vec<Difference>, new: Difference) {
    match found.iter_mut().rev().find(|known| known.node == new.node) {
        Some(known)
            if known.chunk == new.chunk
                && known.flaw == new.flaw
                && known.range.end() == new.range.first =>
        {
            known.range.count += new.range.count;
        }
        _ => found.push(new),
    }
}

/// Whether two blocks have the same bytes; a hole reads as zeros.
fn blocks_equal(one: Option<&(u32, Bytes)>, other: Option<&(u32, Bytes)>) -> bool {
    match (one, other) {
        (Some((_, one)), Some((_, other))) => one == other,
        (Some((_, bytes)), None) | (None, Some((_, bytes))) => bytes.iter().all(|byte| *byte == 0),
        (None, None) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::BlockChecksums;

    const RANGE: BlockRange = BlockRange::new(8, 4);

    /// Blocks full of these bytes.
    fn content(bytes: [u8; 4]) -> BlockData {
        let data: Vec<u8> = bytes.iter().flat_map(|byte| [*byte; BLOCK_SIZE]).collect();
        let sums = data.chunks(BLOCK_SIZE).map(crc32c::crc32c).collect();
        BlockData { range: RANGE, sums: BlockChecksums::Full(sums), data: Bytes::from(data) }
    }

    fn shown(node: u32, content: Option<BlockData>) -> ReplicaRange {
        ReplicaRange { node: NodeId(node), content: content.map(|data| (Lsn::ZERO, data)) }
    }

    fn differences(shown: &[ReplicaRange]) -> Vec<String> {
        let mut found = Vec::new();
        compare(2, RANGE, shown, &mut found);
        found.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn equal_replicas_have_no_difference_and_a_hole_reads_as_zeros() {
        let all = [1, 2, 3].map(|node| shown(node, Some(content([1, 2, 3, 4]))));
        assert_eq!(differences(&all), Vec::<String>::new());
        let zeros = shown(1, Some(content([0; 4])));
        let holes = || shown(2, Some(BlockData::holes(RANGE)));
        assert_eq!(differences(&[zeros, holes()]), Vec::<String>::new());
        let other = shown(1, Some(content([0, 0, 1, 0])));
        assert_eq!(
            differences(&[other, holes()]),
            ["chunk 2, offset 40960: 4096 bytes on node-2 differ from node-1"]
        );
    }

    #[test]
    fn a_difference_has_its_chunk_its_offset_and_its_nodes() {
        let same = |node| shown(node, Some(content([1, 2, 3, 4])));
        let other = shown(3, Some(content([1, 9, 9, 4])));
        assert_eq!(
            differences(&[same(1), same(2), other]),
            ["chunk 2, offset 36864: 8192 bytes on node-3 differ from node-1"]
        );
        assert_eq!(
            differences(&[shown(1, None), same(2), same(3)]),
            ["chunk 2, offset 32768: 16384 bytes on node-1 are damaged"]
        );
        assert_eq!(differences(&[1, 2, 3].map(|node| shown(node, None))).len(), 3);
    }

    #[test]
    fn replicas_at_different_positions_are_not_compared() {
        let at = |node, counter| {
            let at = Lsn { counter, ..Lsn::ZERO };
            ReplicaRange { node: NodeId(node), content: Some((at, BlockData::holes(RANGE))) }
        };
        assert!(are_comparable(&[at(1, 5), at(2, 5), shown(3, None)]));
        assert!(!are_comparable(&[at(1, 5), shown(2, None), at(3, 6)]));
    }
}
