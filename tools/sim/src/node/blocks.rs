//! Blocks of all replicas of a simulated node.

use ashlar_node_core::Record;
use ashlar_types::ChunkConfig;
use ashlar_types::layers::{Lanes, LayerTable, masked_runs};
use ashlar_types::{BlockChecksums, BlockData, BlockRange, ChunkId};
use bytes::{Bytes, BytesMut};
use std::collections::BTreeMap;

/// Content of one block with its checksum.
pub(crate) type Block = (u32, Bytes);

/// Content of every written block.
#[derive(Clone, Debug, Default)]
pub(crate) struct Blocks {
    /// By number; blocks beyond the end were never written.
    chunks: BTreeMap<ChunkId, Vec<Option<Block>>>,
}

impl Blocks {
    /// Applies a record.
    pub(crate) fn apply(&mut self, record: &Record) {
        if let Record::Erase { chunk } = record {
            self.chunks.remove(chunk);
        }
        let Some(data) = record.content() else { return };
        let blocks = self.chunks.entry(record.chunk()).or_default();
        let end = at(data.range.end());
        if blocks.len() < end {
            blocks.resize(end, None);
        }
        for (block, content) in data.iter() {
            if let Some(slot) = blocks.get_mut(at(block)) {
                *slot = content;
            }
        }
    }

    /// Replaces a chunk by blocks that are all the same, bypassing the journal.
    pub(crate) fn fill(&mut self, chunk: ChunkId, count: u32, content: &Block) {
        self.chunks.insert(chunk, vec![Some(content.clone()); at(count)]);
    }

    /// The last chunk with this number, of any volume.
    pub(crate) fn namesake(&self, chunk: ChunkId) -> ChunkId {
        let mut same = self.chunks.keys().filter(|other| other.index == chunk.index);
        same.next_back().copied().unwrap_or(chunk)
    }

    /// A block, if it was written.
    pub(crate) fn get(&self, chunk: ChunkId, block: u32) -> Option<&Block> {
        self.chunks.get(&chunk)?.get(at(block))?.as_ref()
    }

    /// What a block reads as in the head or in a local snapshot; `None` if the chunk lacks that.
    pub(crate) fn through_layers(
        &self,
        config: &ChunkConfig,
        name: Option<u64>,
        block: u32,
    ) -> Option<Option<&Bytes>> {
        let (at, block) = (
            |range: BlockRange| self.get(config.chunk, range.first).map(|(_, bytes)| bytes),
            BlockRange::new(block, 1),
        );
        let Some((lanes, table)) = self.table(config) else {
            return name.is_none().then(|| at(block));
        };
        let top = name.map_or(Some(table.head()), |name| table.named(name))?;
        let decides = |lane: &u8| {
            at(lanes.in_lane(*lane, block)).is_some()
                || at(lanes.mask(*lane, block.first))
                    .is_some_and(|mask| !masked_runs(mask, block).is_empty())
        };
        let lane = std::iter::successors(Some(top), |lane| table.parent(*lane)).find(decides);
        Some(lane.and_then(|lane| at(lanes.in_lane(lane, block))))
    }

    pub(crate) fn table(&self, config: &ChunkConfig) -> Option<(Lanes, LayerTable)> {
        let lanes = config.layout().lanes()?;
        Some((lanes, LayerTable::read(&self.read(config.chunk, lanes.table()).data, false)?))
    }

    /// Whether any block of a range has content.
    pub(crate) fn has_any(&self, chunk: ChunkId, range: BlockRange) -> bool {
        range.blocks().any(|block| self.get(chunk, block).is_some())
    }

    /// Overwrites a block, bypassing the journal.
    pub(crate) fn put(&mut self, chunk: ChunkId, block: u32, content: Block) {
        if let Some(slot) = self.chunks.get_mut(&chunk).and_then(|all| all.get_mut(at(block))) {
            *slot = Some(content);
        }
    }

    /// Content of a range.
    pub(crate) fn read(&self, chunk: ChunkId, range: BlockRange) -> BlockData {
        let found: Vec<Option<&Block>> =
            range.blocks().map(|block| self.get(chunk, block)).collect();
        let sums = BlockChecksums::Mixed(found.iter().map(|b| b.map(|(sum, _)| *sum)).collect());
        let data = match found.as_slice() {
            [Some((_, bytes))] => bytes.clone(),
            several => {
                let bytes = several.iter().flatten().map(|(_, bytes)| bytes.len()).sum();
                let mut data = BytesMut::with_capacity(bytes);
                for (_, bytes) in several.iter().flatten() {
                    data.extend_from_slice(bytes);
                }
                data.freeze()
            }
        };
        BlockData { range, sums, data }
    }

    /// Checksums of all blocks of a chunk: equal replicas have equal ones.
    pub(crate) fn sums(&self, chunk: ChunkId) -> BTreeMap<u32, u32> {
        let blocks = self.chunks.get(&chunk).map_or(&[][..], Vec::as_slice);
        let sum = |(block, content): (u32, &Option<Block>)| {
            content.as_ref().map(|(sum, _)| (block, *sum))
        };
        (0..).zip(blocks).filter_map(sum).collect()
    }
}

fn at(block: u32) -> usize {
    usize::try_from(block).unwrap_or(usize::MAX)
}
