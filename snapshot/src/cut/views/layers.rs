//! Reads a layered chunk from a view, by the table in that view. The base of a clone comes from a cut of its parent,
//! taken when it is first needed: a snapshot is the same at any moment, and on any replica that has it.

use super::VolumeViews;
use crate::cut::connection::NodeCallError;
use crate::error::SnapshotError;
use crate::source::{CandidateRange, UploadSource};
use ashlar_types::layers::{Lanes, LayerTable, by_mask_block, masked_runs};
use ashlar_types::message::cut::CutRefusal;
use ashlar_types::ranges::{joined, take_out, union, without};
use ashlar_types::{BLOCK_SIZE, BlockRange, ChunkId, NodeId};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Where the preserved blocks of a chunk are.
#[derive(Debug)]
pub(super) struct PreservedLayout {
    lanes: Lanes,
    preserved: Vec<BlockRange>,
    /// The runs that each lane decides. `None` stands for the base.
    data: BTreeMap<Option<u8>, Vec<BlockRange>>,
}

impl PreservedLayout {
    /// In order, each with whether it is a hole.
    pub(super) fn runs(&self) -> Vec<(BlockRange, bool)> {
        let data = union(self.data.values().flatten().copied().collect());
        let holes =
            self.preserved.iter().flat_map(|run| without(*run, &data)).map(|run| (run, true));
        let mut all: Vec<_> = holes.chain(data.iter().map(|run| (*run, false))).collect();
        all.sort_unstable();
        all
    }
}

impl VolumeViews {
    pub(super) async fn layout(
        &self,
        node: NodeId,
        chunk: ChunkId,
        (lanes, has_base): (Lanes, bool),
    ) -> Result<PreservedLayout, NodeCallError> {
        let block = async |range| {
            let mut parts = self.read_blocks(node, chunk, range).await?;
            parts.pop().map(|block| block.data).ok_or(NodeCallError::Unexpected)
        };
        let lost = || NodeCallError::Refused(CutRefusal::Unreadable);
        let is_damage =
            |error: &NodeCallError| matches!(error, NodeCallError::Refused(CutRefusal::Unreadable));
        let read_table = |bytes: Bytes| LayerTable::read(&bytes, has_base);
        let original = match block(lanes.table()).await {
            Err(error) if is_damage(&error) => None,
            original => read_table(original?),
        };
        let table = match original {
            Some(table) => table,
            None => read_table(block(lanes.table_copy()).await?)
                .filter(LayerTable::has_copies)
                .ok_or_else(lost)?,
        };
        let mask = async |range| match (block(range).await, lanes.mask_copy(range)) {
            (Err(error), Some(copy)) if is_damage(&error) && table.has_copies() => {
                Some(block(copy).await?).filter(|bytes| !bytes.is_empty()).ok_or(error)
            }
            (original, _) => original,
        };
        let mut next = Some(
            self.layers
                .snapshot
                .map_or(Some(table.head()), |name| table.named(name))
                .ok_or_else(lost)?,
        );
        let (mut layout, mut open) =
            (PreservedLayout { lanes, preserved: Vec::new(), data: BTreeMap::new() }, Vec::new());
        while let Some(lane) = next {
            let runs = self.list(node, chunk, lanes.in_lane(lane, lanes.whole())).await?;
            let listed = union(runs.iter().map(|(run, _)| lanes.seen(*run)).collect());
            if layout.data.is_empty() {
                (layout.preserved, open) = (listed.clone(), listed);
            } else if listed != layout.preserved {
                // A late `Narrow` has arrived in between.
                return Err(NodeCallError::Unexpected);
            }
            let written: Vec<_> = runs
                .into_iter()
                .filter(|(_, is_hole)| !is_hole)
                .map(|(run, _)| lanes.seen(run))
                .collect();
            layout.data.insert(Some(lane), take_out(&mut open, &written));
            next = table.parent(lane).filter(|_| !open.is_empty());
            let mut masked = Vec::new();
            for part in by_mask_block(lanes.whole()) {
                if next.is_some() && without(part, &open) != [part] {
                    masked.extend(masked_runs(&mask(lanes.mask(lane, part.first)).await?, part));
                }
            }
            take_out(&mut open, &masked);
        }
        layout.data.extend((has_base && !open.is_empty()).then_some((None, open)));
        Ok(layout)
    }

    async fn base(&self) -> Result<&Self, SnapshotError> {
        let unknown =
            || SnapshotError::ViewLost(format!("the base of {} is not known", self.volume));
        let base = self.layers.base.ok_or_else(unknown)?;
        let cut = || crate::cut::base(&self.views.links, base, self.geometry);
        Ok(self.base.get_or_try_init(cut).await?)
    }

    /// Keeps of what is left to the base only what that has.
    pub(super) async fn open_base(
        &self,
        chunk: u64,
        mut layout: PreservedLayout,
    ) -> Result<Arc<PreservedLayout>, SnapshotError> {
        if let Some(inherited) = layout.data.get_mut(&None) {
            let start = chunk * self.geometry.chunk_bytes();
            let block =
                |at: u64| u32::try_from((at - start) / BLOCK_SIZE as u64).unwrap_or(u32::MAX);
            let run = |CandidateRange { range, .. }| {
                BlockRange::new(block(range.start), block(range.end) - block(range.start))
            };
            let base = self.base().await;
            let plan = base.as_ref().ok().and_then(|base| base.plan(chunk).ok());
            let lost = inherited
                .iter()
                .copied()
                .reduce(joined)
                .filter(|_| plan.is_none_or(|(_, plan)| plan.views.is_empty()));
            let written: Vec<_> = match lost {
                Some(lost) if self.unreadable.give_up_inherited(super::bytes_of(start, lost)) => {
                    Vec::new()
                }
                _ => base?.open(chunk).await?.into_iter().map(run).collect(),
            };
            *inherited = take_out(inherited, &written);
        }
        Ok(Arc::new(layout))
    }

    /// One read for each lane that has any of the blocks.
    pub(super) async fn read_layers(
        &self,
        view: (NodeId, bool),
        chunk: ChunkId,
        layout: &PreservedLayout,
        blocks: BlockRange,
    ) -> Result<Bytes, SnapshotError> {
        let mut all = vec![0; blocks.count as usize * BLOCK_SIZE];
        for (lane, runs) in &layout.data {
            let runs = take_out(&mut vec![blocks], runs);
            let Some(span) = runs.iter().copied().reduce(joined) else { continue };
            let start = u64::from(chunk.index.0) * self.geometry.chunk_bytes();
            let content = match lane {
                Some(lane) => {
                    self.read_view(view, chunk, layout.lanes.in_lane(*lane, span)).await?
                }
                None => self.base().await?.read(super::bytes_of(start, span)).await?,
            };
            for run in runs {
                let within = |outer: BlockRange| {
                    (run.first - outer.first) as usize * BLOCK_SIZE
                        ..(run.end() - outer.first) as usize * BLOCK_SIZE
                };
                let Some((to, from)) = all.get_mut(within(blocks)).zip(content.get(within(span)))
                else {
                    unreachable!("{run} was not read")
                };
                to.copy_from_slice(from);
            }
        }
        Ok(all.into())
    }
}
