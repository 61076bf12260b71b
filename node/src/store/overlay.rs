//! Blocks that are in the journal, or on their way there, and not yet in the data file.
//!
//! A **layer** holds everything appended between two checkpoints. The newest layer accepts writes.
//! Older ones are frozen and wait to be applied, so that applying does not race with new writes and
//! a crash during it finds every block in the journal. Content is stored as extents (runs of blocks
//! written together), because one trim may cover millions of blocks.
//!
//! Invariant: the extents of a chunk in a layer are not empty and do not overlap.

use std::collections::BTreeMap;

use ashlar_types::{BLOCK_SIZE, BlockChecksums, BlockData, BlockRange, Checksums, ChunkId};
use bytes::Bytes;

use super::format::{SLOT_BLOCKS, as_usize, slice};
use super::map::slots_of;

/// Content of a run of blocks in memory.
#[derive(Clone, Debug)]
pub(crate) enum BlockContent {
    /// Reads as zero.
    Hole,
    /// Bytes with one checksum per block.
    Data { sums: Checksums, bytes: Bytes },
    /// A large write with its own place in the data file, starting at block `at`. The bytes stay
    /// here until they are durable there.
    Placed { sums: Checksums, at: u64, bytes: Option<Bytes> },
}

/// The checksums and the bytes of `count` blocks after the first `skip`.
fn blocks_of(
    (sums, bytes): (&Checksums, Option<&Bytes>),
    skip: u32,
    count: u32,
) -> (Checksums, Option<Bytes>) {
    let Some(sums) = sums.part(skip, count) else {
        unreachable!("blocks {skip}+{count} lie beyond a run of {}", sums.len())
    };
    let from = as_usize(u64::from(skip)) * BLOCK_SIZE;
    let to = from + sums.len() * BLOCK_SIZE;
    (sums, bytes.map(|bytes| slice(bytes, from, to)))
}

impl BlockContent {
    /// The part of `count` blocks after the first `skip`.
    pub(crate) fn part(&self, skip: u32, count: u32) -> Self {
        match self {
            Self::Hole => Self::Hole,
            Self::Data { sums, bytes } => {
                let (sums, bytes) = blocks_of((sums, Some(bytes)), skip, count);
                Self::Data { sums, bytes: bytes.unwrap_or_default() }
            }
            Self::Placed { sums, at, bytes } => {
                let (sums, bytes) = blocks_of((sums, bytes.as_ref()), skip, count);
                Self::Placed { sums, at: at + u64::from(skip), bytes }
            }
        }
    }
}

/// A run of blocks with its content; its first block is the key in the map.
#[derive(Clone, Debug)]
pub(crate) struct Extent {
    /// The block after the last.
    pub(crate) end: u32,
    pub(crate) content: BlockContent,
}

/// The changes of one chunk in one layer.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChunkLayer {
    /// Everything below this layer is outdated, because the replica was erased or replaced.
    pub(crate) cleared: bool,
    /// Although it is cleared, its checkpoint drops only the blocks under its holes (`postpone.rs`).
    pub(crate) keeps_slots: bool,
    pub(crate) extents: BTreeMap<u32, Extent>,
}

impl ChunkLayer {
    fn put(&mut self, range: BlockRange, content: BlockContent) {
        let (first, end) = (range.first, range.end());
        if self.extents.range(..end).next_back().is_some_and(|(_, last)| last.end > first) {
            self.cut_out(range);
        }
        self.extents.insert(first, Extent { end, content });
    }

    /// Removes the content of a range, and splits the extents that reach beyond it.
    pub(crate) fn cut_out(&mut self, range: BlockRange) {
        let (first, end) = (range.first, range.end());
        let before = self.extents.range_mut(..first).next_back();
        let mut tail = None;
        if let Some((start, extent)) = before
            && extent.end > first
        {
            if extent.end > end {
                let rest = extent.content.part(end - start, extent.end - end);
                tail = Some((end, Extent { end: extent.end, content: rest }));
            }
            extent.content = extent.content.part(0, first - start);
            extent.end = first;
        }
        while let Some((&start, _)) = self.extents.range(first..end).next() {
            if let Some(old) = self.extents.remove(&start)
                && old.end > end
            {
                let rest = old.content.part(end - start, old.end - end);
                tail = Some((end, Extent { end: old.end, content: rest }));
            }
        }
        self.extents.extend(tail);
    }

    /// Adds older content below what is already here.
    fn insert_older(&mut self, range: BlockRange, content: &BlockContent) {
        let mut at = range.first;
        let above: Vec<BlockRange> = self.covered(range).map(|(part, _)| part).collect();
        let end = BlockRange::new(range.end(), 0);
        for part in above.into_iter().chain([end]) {
            if at < part.first {
                let gap = BlockRange::new(at, part.first - at);
                self.put(gap, content.part(at - range.first, gap.count));
            }
            at = part.end();
        }
    }

    /// Fills the gaps of a cleared chunk with holes. The map must have no content from block `end` on. The chunk stays
    /// cleared, so that no large write goes to an old slot: after a crash, a checkpoint may free them all.
    pub(crate) fn clear_by_holes(&mut self, end: u32) {
        self.keeps_slots = true;
        self.insert_older(BlockRange::new(0, end), &BlockContent::Hole);
    }

    /// The runs of holes of more than this many blocks, in order. A large trim arrives as many adjacent ones.
    pub(crate) fn holes_wider_than(&self, blocks: u32) -> Vec<BlockRange> {
        let mut runs: Vec<BlockRange> = Vec::new();
        for (&first, extent) in &self.extents {
            match (&extent.content, runs.last_mut()) {
                (BlockContent::Hole, Some(run)) if run.end() == first => {
                    run.count += extent.end - first
                }
                (BlockContent::Hole, _) => runs.push(BlockRange::new(first, extent.end - first)),
                (BlockContent::Data { .. } | BlockContent::Placed { .. }, _) => {}
            }
        }
        runs.retain(|run| run.count > blocks);
        runs
    }

    /// The sections of `range` that this layer covers, in order, with their content.
    fn covered(&self, range: BlockRange) -> impl Iterator<Item = (BlockRange, BlockContent)> + '_ {
        let reaching = self.extents.range(..=range.first).next_back();
        let from = match reaching {
            Some((start, extent)) if extent.end > range.first => *start,
            Some(_) | None => range.first,
        };
        self.extents.range(from..range.end()).filter_map(move |(start, extent)| {
            let whole = BlockRange::new(*start, extent.end - start);
            let common = whole.intersection(range)?;
            Some((common, extent.content.part(common.first - start, common.count)))
        })
    }
}

/// Everything appended during one checkpoint period.
#[derive(Clone, Debug, Default)]
pub(crate) struct Layer {
    pub(crate) chunks: BTreeMap<ChunkId, ChunkLayer>,
    /// Whether any chunk is cleared. Each write asks for its own, and the answer is nearly always no.
    has_cleared: bool,
}

impl Layer {
    /// Discards all content of the chunk, here and in the layers below.
    pub(crate) fn clear(&mut self, chunk: ChunkId) {
        self.has_cleared = true;
        self.chunks.insert(chunk, ChunkLayer { cleared: true, ..ChunkLayer::default() });
    }

    /// Adds new content.
    pub(crate) fn write(&mut self, chunk: ChunkId, data: &BlockData) {
        let layer = self.chunks.entry(chunk).or_default();
        runs(data).for_each(|(range, content)| layer.put(range, content));
    }

    /// Adds new content that has its own slots, one for each part of the range.
    pub(crate) fn place(&mut self, chunk: ChunkId, data: &BlockData, slots: &[u32]) {
        let BlockChecksums::Full(sums) = &data.sums else { return };
        // Content found by replay has no bytes; it is already durable in its slots.
        let bytes = Some(&data.data).filter(|bytes| !bytes.is_empty());
        let layer = self.chunks.entry(chunk).or_default();
        for ((index, part), slot) in slots_of(data.range).zip(slots) {
            let first = index * SLOT_BLOCKS + part.first;
            let (sums, bytes) = blocks_of((sums, bytes), first - data.range.first, part.count);
            let at = u64::from(*slot) * u64::from(SLOT_BLOCKS) + u64::from(part.first);
            let content = BlockContent::Placed { sums, at, bytes };
            layer.put(BlockRange::new(first, part.count), content);
        }
    }

    /// Drops the bytes of content added with [`Layer::place`], which is now durable in its slots.
    pub(crate) fn settle(&mut self, chunk: ChunkId, range: BlockRange, slots: &[u32]) {
        let Some(layer) = self.chunks.get_mut(&chunk) else { return };
        for (first, extent) in layer.extents.range_mut(range.first..range.end()) {
            let nth = first / SLOT_BLOCKS - range.first / SLOT_BLOCKS;
            let slot = slots.get(as_usize(u64::from(nth)));
            // A later write may have replaced these blocks.
            if let BlockContent::Placed { at, bytes, .. } = &mut extent.content
                && slot.is_some_and(|slot| *at / u64::from(SLOT_BLOCKS) == u64::from(*slot))
            {
                *bytes = None;
            }
        }
    }

    /// Parts of chunks in which large writes have their own place.
    pub(crate) fn placed(&self) -> impl Iterator<Item = (ChunkId, u32)> + '_ {
        let extents = self.chunks.iter().flat_map(|(chunk, layer)| {
            layer.extents.iter().map(move |(first, extent)| (*chunk, *first, extent))
        });
        let placed = extents.filter(|(_, _, e)| matches!(e.content, BlockContent::Placed { .. }));
        // Such extents never cross a part boundary.
        placed.map(|(chunk, first, _)| (chunk, first / SLOT_BLOCKS))
    }

    /// Removes the journalled data of `range`, which uncovers the layers below.
    pub(crate) fn take_data(
        &mut self,
        chunk: ChunkId,
        range: BlockRange,
    ) -> Vec<(BlockRange, BlockContent)> {
        let Some(layer) = self.chunks.get_mut(&chunk) else { return Vec::new() };
        let mut data: Vec<_> = layer.covered(range).collect();
        data.retain(|(_, content)| matches!(content, BlockContent::Data { .. }));
        data.iter().for_each(|(part, _)| layer.cut_out(*part));
        data
    }

    /// Adds older content below what is already here.
    pub(crate) fn insert_older(
        &mut self,
        chunk: ChunkId,
        range: BlockRange,
        content: &BlockContent,
    ) {
        let layer = self.chunks.entry(chunk).or_default();
        if !layer.cleared {
            layer.insert_older(range, content);
        }
    }

    /// Whether journalled data within `range` is waiting to be written to its slots.
    pub(crate) fn has_data(&self, chunk: ChunkId, range: BlockRange) -> bool {
        let is_data =
            |(_, content): (BlockRange, BlockContent)| matches!(content, BlockContent::Data { .. });
        self.chunks.get(&chunk).is_some_and(|layer| layer.covered(range).any(is_data))
    }

    /// Whether exactly this content is here, as journalled data or as holes.
    pub(crate) fn has(&self, chunk: ChunkId, data: &BlockData) -> bool {
        let mut is_same = true;
        for (range, content) in runs(data) {
            resolve([self].into_iter(), chunk, range, &mut |part, here| {
                is_same &= match (here, content.part(part.first - range.first, part.count)) {
                    (Some(BlockContent::Hole), BlockContent::Hole) => true,
                    (
                        Some(BlockContent::Data { bytes: a, .. }),
                        BlockContent::Data { bytes: b, .. },
                    ) => a == b,
                    _different => false,
                };
            });
        }
        is_same
    }

    /// Whether content of `chunk` below this layer is outdated.
    pub(crate) fn is_cleared(&self, chunk: ChunkId) -> bool {
        self.has_cleared && self.chunks.get(&chunk).is_some_and(|c| c.cleared)
    }
}

/// Splits content into runs of data and runs of holes.
fn runs(data: &BlockData) -> impl Iterator<Item = (BlockRange, BlockContent)> {
    let (whole, several) = match &data.sums {
        BlockChecksums::Holes => (Some(BlockContent::Hole), Vec::new()),
        BlockChecksums::Full(sums) => {
            (Some(BlockContent::Data { sums: sums.clone(), bytes: data.data.clone() }), Vec::new())
        }
        BlockChecksums::Mixed(sums) => (None, mixed_runs(data, sums)),
    };
    whole.map(|content| (data.range, content)).into_iter().chain(several)
}

fn mixed_runs(data: &BlockData, sums: &[Option<u32>]) -> Vec<(BlockRange, BlockContent)> {
    let mut out = Vec::new();
    let mut first = data.range.first;
    let mut used = 0;
    for run in sums.chunk_by(|a, b| a.is_some() == b.is_some()) {
        let count = super::format::as_u32(run.len());
        let some: Vec<u32> = run.iter().copied().flatten().collect();
        let content = if some.is_empty() {
            BlockContent::Hole
        } else {
            let bytes = slice(&data.data, used, used + some.len() * BLOCK_SIZE);
            used += some.len() * BLOCK_SIZE;
            BlockContent::Data { sums: some.into(), bytes }
        };
        out.push((BlockRange::new(first, count), content));
        first += count;
    }
    out
}

/// Looks up `range` of `chunk` in `layers`, newest first. Passes `out` every section in order,
/// with its content if a layer has it.
pub(crate) fn resolve<'l>(
    mut layers: impl Iterator<Item = &'l Layer> + Clone,
    chunk: ChunkId,
    range: BlockRange,
    out: &mut dyn FnMut(BlockRange, Option<BlockContent>),
) {
    let Some(layer) = layers.next() else { return out(range, None) };
    let Some(of_chunk) = layer.chunks.get(&chunk) else {
        return resolve(layers, chunk, range, out);
    };
    let mut at = range.first;
    let gap = |from: u32, to: u32, out: &mut dyn FnMut(_, _)| {
        if from < to {
            let gap = BlockRange::new(from, to - from);
            if of_chunk.cleared {
                out(gap, Some(BlockContent::Hole));
            } else {
                resolve(layers.clone(), chunk, gap, out);
            }
        }
    };
    for (part, content) in of_chunk.covered(range) {
        gap(at, part.first, out);
        at = part.end();
        out(part, Some(content));
    }
    gap(at, range.end(), out);
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{ChunkIndex, VolumeId};
    use proptest::prelude::*;

    fn chunk() -> ChunkId {
        let volume = VolumeId { zone: "a".parse().unwrap(), uuid: 1 };
        ChunkId { volume, index: ChunkIndex(0) }
    }

    /// Content with all bytes set to `mark`; every third block is a hole if `mixed`.
    fn content(first: u32, count: u32, mark: u8, mixed: bool) -> BlockData {
        let hole = |block: u32| mixed && block.is_multiple_of(3);
        let range = BlockRange::new(first, count);
        let sums = range.blocks().map(|b| (!hole(b)).then_some(u32::from(mark))).collect();
        let blocks = range.blocks().filter(|b| !hole(*b)).count();
        let data = Bytes::from(vec![mark; blocks * BLOCK_SIZE]);
        BlockData { range, sums: BlockChecksums::Mixed(sums), data }
    }

    #[derive(Clone, Debug)]
    enum Op {
        Write(u32, u32, bool),
        /// A large write with its own slot; with `true` it is already durable there.
        Place(u32, u32, bool),
        Zero(u32, u32),
        Clear,
        Freeze,
    }

    proptest! {
        #[test]
        fn layers_behave_like_an_array_of_blocks(
            ops in prop::collection::vec(
                prop_oneof![
                    6 => (0u32..40, 1u32..20, any::<bool>()).prop_map(|(f, c, m)| Op::Write(f, c, m)),
                    3 => (0u32..40, 1u32..20, any::<bool>()).prop_map(|(f, c, s)| Op::Place(f, c, s)),
                    3 => (0u32..40, 1u32..30).prop_map(|(f, c)| Op::Zero(f, c)),
                    1 => Just(Op::Clear),
                    2 => Just(Op::Freeze),
                ],
                1..30,
            ),
        ) {
            // 255: not in any layer; 0: hole.
            let mut model = [255u8; 80];
            let mut layers = vec![Layer::default()];
            for (mark, op) in (1u8..).zip(ops) {
                let top = layers.last_mut().unwrap();
                match op {
                    Op::Write(first, count, mixed) => {
                        top.write(chunk(), &content(first, count, mark, mixed));
                        for b in first..first + count {
                            model[b as usize] = if mixed && b.is_multiple_of(3) { 0 } else { mark };
                        }
                    }
                    Op::Place(first, count, settle) => {
                        let range = BlockRange::new(first, count);
                        let data = content(first, count, mark, false);
                        let sums = BlockChecksums::Full(vec![u32::from(mark); count as usize].into());
                        top.place(chunk(), &BlockData { sums, ..data }, &[u32::from(mark)]);
                        if settle {
                            top.settle(chunk(), range, &[u32::from(mark)]);
                        }
                        // 254 stands for content whose bytes are still in memory.
                        let found = if settle { mark } else { 254 };
                        model[first as usize..(first + count) as usize].fill(found);
                    }
                    Op::Zero(first, count) => {
                        let range = BlockRange::new(first, count);
                        top.write(chunk(), &BlockData::holes(range));
                        model[first as usize..(first + count) as usize].fill(0);
                    }
                    Op::Clear => {
                        top.clear(chunk());
                        model.fill(0);
                    }
                    Op::Freeze => layers.push(Layer::default()),
                }
                let mut parts = Vec::new();
                let mut add = |range, content| parts.push((range, content));
                resolve(layers.iter().rev(), chunk(), BlockRange::new(0, 80), &mut add);
                let mut at = 0;
                for (range, content) in parts {
                    prop_assert_eq!(range.first, at);
                    at = range.end();
                    for (nth, b) in range.blocks().enumerate() {
                        let found = match &content {
                            None => 255,
                            Some(BlockContent::Hole) => 0,
                            Some(BlockContent::Placed { sums, at, bytes: None }) => {
                                prop_assert_eq!(*at % 256, u64::from(range.first));
                                u8::try_from(sums[nth]).unwrap()
                            }
                            Some(BlockContent::Placed { bytes: Some(_), .. }) => 254,
                            Some(BlockContent::Data { sums, bytes }) => {
                                prop_assert_eq!(bytes.len(), range.count as usize * BLOCK_SIZE);
                                prop_assert_eq!(sums[nth], u32::from(bytes[nth * BLOCK_SIZE]));
                                bytes[nth * BLOCK_SIZE]
                            }
                        };
                        prop_assert_eq!(found, model[b as usize], "block {}", b);
                    }
                }
                prop_assert_eq!(at, 80);
            }
        }
    }
}
