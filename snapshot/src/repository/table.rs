//! Where each block of a segment is: the newest pack that has it, unless the last pack says that it is a hole.

use super::pack::{FRAME_BLOCKS, PackIndex, PackRef};
use super::{BLOCK, Digest, Repository, SEGMENT_BLOCKS, compute, damaged, digest, unseal};
use crate::SnapshotError;
use ashlar_types::VolumeId;
use bytes::Bytes;
use futures::future::try_join_all;
use std::ops::Range;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BlockPlace {
    pub(super) pack: u8,
    /// Offset of its frame in the pack.
    pub(super) frame: u32,
    frame_bytes: u32,
    /// Its position in the frame.
    slot: u8,
    pub(super) digest: Digest,
}

#[derive(Debug, Default)]
pub(super) struct SegmentTable {
    pub(super) packs: Vec<PackRef>,
    /// Blocks in each pack, including those that were overwritten since.
    pub(super) stored: Vec<usize>,
    blocks: Vec<Option<BlockPlace>>,
}

impl SegmentTable {
    /// `None` if an index is malformed.
    pub(super) fn new(packs: &[PackRef], indexes: &[PackIndex]) -> Option<Self> {
        let mut blocks = vec![None; SEGMENT_BLOCKS];
        let mut stored = Vec::new();
        for ((pack, named), index) in (0..).zip(packs).zip(indexes) {
            let mut frame = 0_u32;
            for entry in &index.frames {
                let (digests, _) = entry.digests.as_chunks::<16>();
                if digests.len() != entry.blocks.len() || digests.len() > FRAME_BLOCKS {
                    return None;
                }
                for ((slot, &number), &digest) in (0..).zip(&entry.blocks).zip(digests) {
                    let place = BlockPlace { pack, frame, frame_bytes: entry.bytes, slot, digest };
                    *blocks.get_mut(number as usize)? = Some(place);
                }
                frame = frame.checked_add(entry.bytes).filter(|_| entry.bytes > 0)?;
            }
            if (index.segment, frame) != (named.segment, named.frame_bytes) {
                return None;
            }
            stored.push(index.frames.iter().map(|entry| entry.blocks.len()).sum());
        }
        let mut rest = blocks.as_mut_slice();
        for (nth, &length) in indexes.last()?.runs.iter().enumerate() {
            let run = rest.split_off_mut(..length as usize)?;
            if nth % 2 == 0 {
                run.fill(None);
            } else if run.contains(&None) {
                return None;
            }
        }
        rest.is_empty().then(|| Self { packs: packs.to_vec(), stored, blocks })
    }

    /// `None` for a hole.
    pub(super) fn place(&self, block: usize) -> Option<BlockPlace> {
        self.blocks.get(block).copied().flatten()
    }

    pub(super) fn digest(&self, block: usize) -> Option<Digest> {
        self.place(block).map(|place| place.digest)
    }
}

impl Repository {
    pub(super) async fn table(
        &self,
        volume: VolumeId,
        packs: &[PackRef],
    ) -> Result<SegmentTable, SnapshotError> {
        let Some(last) = packs.last() else { return Ok(SegmentTable::default()) };
        let indexes = try_join_all(packs.iter().map(|pack| self.index(volume, pack))).await?;
        let malformed = || damaged(&last.name.path(volume), "or a pack before it is malformed");
        SegmentTable::new(packs, &indexes).ok_or_else(malformed)
    }

    async fn index(&self, volume: VolumeId, pack: &PackRef) -> Result<PackIndex, SnapshotError> {
        let (path, start) = (pack.name.path(volume), u64::from(pack.frame_bytes));
        let range = start..start + u64::from(pack.index_bytes);
        match self.ranges(volume, pack, &[range]).await?.pop() {
            Some(index) if digest(&index) == pack.name.digest => unseal(&path, &index),
            _ => Err(damaged(&path, "has an index that fails its checksum")),
        }
    }

    async fn ranges(
        &self,
        volume: VolumeId,
        pack: &PackRef,
        ranges: &[Range<u64>],
    ) -> Result<Vec<Bytes>, SnapshotError> {
        let path = pack.name.path(volume);
        let error = match self.request("read", &path, self.store.get_ranges(&path, ranges)).await {
            Ok(found) => return found.ok_or_else(|| damaged(&path, "is missing")),
            Err(error) => error,
        };
        // Stores report a range beyond the end like any other failure.
        let size = u64::from(pack.frame_bytes) + u64::from(pack.index_bytes);
        let head = object_store::ObjectStoreExt::head(&self.store, &path);
        match self.request("read", &path, head).await? {
            Some(found) if found.size < size => Err(damaged(&path, "is truncated")),
            _ => Err(error),
        }
    }

    /// The content of these blocks, one after the other; holes are zeros. Each is checked against its digest.
    pub(super) async fn blocks(
        &self,
        volume: VolumeId,
        table: &SegmentTable,
        numbers: impl ExactSizeIterator<Item = usize>,
    ) -> Result<Vec<u8>, SnapshotError> {
        let mut content = vec![0; numbers.len() * BLOCK];
        let mut wanted: Vec<(BlockPlace, usize)> = numbers
            .enumerate()
            .filter_map(|(at, number)| Some((table.place(number)?, at)))
            .collect();
        wanted.sort_unstable();
        let mut reads = Vec::new();
        for (number, pack) in (0..).zip(&table.packs) {
            let own: Vec<_> =
                wanted.iter().filter(|(place, _)| place.pack == number).copied().collect();
            let mut frames: Vec<Range<u64>> = own
                .iter()
                .map(|(place, _)| place.frame.into()..(place.frame + place.frame_bytes).into())
                .collect();
            frames.dedup();
            if !own.is_empty() {
                reads.push(async move {
                    let frames = self.ranges(volume, pack, &frames).await?;
                    Ok::<_, SnapshotError>((pack.name, own, frames))
                });
            }
        }
        let reads = try_join_all(reads).await?;
        compute(move || {
            for (name, own, frames) in reads {
                let problem = || damaged(&name.path(volume), "has a block that fails its checksum");
                unpack(&own, &frames, &mut content).ok_or_else(problem)?;
            }
            Ok(content)
        })
        .await
    }
}

/// Copies the blocks of one pack to their positions in `content`. No frame may expand beyond its fixed size.
fn unpack(wanted: &[(BlockPlace, usize)], frames: &[Bytes], content: &mut [u8]) -> Option<()> {
    let mut decompressor = zstd::bulk::Decompressor::new().ok()?;
    let mut plain = Vec::with_capacity(FRAME_BLOCKS * BLOCK);
    let mut frames = frames.iter();
    for of_frame in wanted.chunk_by(|a, b| a.0.frame == b.0.frame) {
        decompressor.decompress_to_buffer(frames.next()?, &mut plain).ok()?;
        for (place, at) in of_frame {
            let block = plain.as_chunks::<BLOCK>().0.get(usize::from(place.slot))?;
            (digest(block) == place.digest).then_some(())?;
            content.as_chunks_mut::<BLOCK>().0.get_mut(*at)?.copy_from_slice(block);
        }
    }
    Some(())
}
